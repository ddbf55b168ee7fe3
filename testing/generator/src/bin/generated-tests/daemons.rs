//! Asks the cluster's daemons about the calls of a case.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tracer_generator::case::{items, text};
use tracer_generator::judge::Grade;
use tracer_generator::recording::RecordedCase;
use tracer_generator::why::{find_record, grade_record, has_visible_failure};
use tracer_harness::kubectl::Kubectl;
use tracer_harness::shell;

use crate::api::{ApiServer, wait_for};
use crate::client::CallResult;

/// The slowest verdict of a daemon takes 12 s.
const VERDICT_SECONDS: f64 = 14.0;

/// Restarts the daemons without `--journal-fold`, if they have it. A fold lacks the client ports that identify the calls.
pub(crate) fn stop_folding(api: &ApiServer) -> Result<()> {
    let daemons = api.get("/apis/apps/v1/namespaces/mesh-tracer/daemonsets/mesh-tracer")?;
    let all = items(&daemons["spec"]["template"]["spec"]["containers"][0]["args"]);
    let args: Vec<_> = all.iter().filter(|arg| !text(arg).starts_with("--journal-fold=")).collect();
    let patch = json!([{ "op": "replace", "path": "/spec/template/spec/containers/0/args", "value": args }]);
    let kubectl = api.kubectl.in_namespace("mesh-tracer");
    kubectl.run(&["patch", "daemonset/mesh-tracer", "--type=json", "--patch", &patch.to_string()])?;
    kubectl.run(&["rollout", "status", "daemonset/mesh-tracer", "--timeout=180s"]).map(drop)
}

/// Waits for the record of each call, and then asks `why` about each client. Returns each call's grade and record.
pub(crate) fn grade_calls(
    program: &Path,
    kubectl: &Kubectl,
    case: &RecordedCase,
    results: &[CallResult],
) -> Result<Vec<(Grade, Value)>> {
    let since = &results.first().context("the case has no call")?.start;
    let calls = || case.calls.iter().zip(results);
    let mut ports = BTreeSet::new();
    let are_distinct = calls().all(|((call, _), result)| result.port == 0 || ports.insert((&call.from, result.port)));
    ensure!(are_distinct, "two calls of a client share a port, so their records cannot be told apart");
    let ask = |args: &[&str]| {
        let mut command = kubectl.client(program);
        command.args(args).args(["--all-nodes", "--output=json", "--since", since]);
        let output = shell::read_output(&mut command)?;
        anyhow::Ok(serde_json::Deserializer::from_str(&output).into_iter().collect::<Result<Vec<Value>, _>>()?)
    };
    let mut answers: BTreeMap<&str, Value> = case.calls.iter().map(|(call, _)| (&*call.from, Value::Null)).collect();
    let observe: Vec<_> = ["observe"].into_iter().chain(answers.keys().flat_map(|pod| ["--from-pod", pod])).collect();
    let elapsed = shell::start_stopwatch();
    let records = wait_for("the records of the calls", || {
        let records = ask(&observe)?;
        let is_complete = calls().all(|((call, truth), result)| {
            let record = find_record(call, result.port, &records);
            record.is_some_and(|record| record["class"] == "rejected" || !has_visible_failure(truth))
        });
        Ok((is_complete || elapsed() > VERDICT_SECONDS).then_some(records))
    })?;
    for (pod, answer) in &mut answers {
        *answer = ask(&["why", pod])?.pop().context("`why` printed nothing")?;
    }
    let graded = calls().map(|((call, truth), result)| {
        let record = find_record(call, result.port, &records);
        (grade_record(call, truth, record, &answers[&*call.from]), record.cloned().unwrap_or_default())
    });
    Ok(graded.collect())
}
