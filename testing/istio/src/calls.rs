//! Makes the calls of `testing/lab/istio/calls.txt`. For each call, three descriptions must agree: the client's result,
//! mesh-tracer's record, and the access log of the client's proxy (if the client has a proxy).

mod cilium;
mod network_policy;
mod nodes;
mod strict;

use std::collections::HashMap;
use std::io::Write;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use tracer_harness::processes::pause;
use tracer_harness::tally::Tally;

use crate::fixes;
use crate::mesh::{Installation, IstioMesh};

pub(crate) use cilium::check_cilium;
pub(crate) use network_policy::check_network_policies;

/// A line of `calls.txt`. An expected value may list alternatives: `503|timeout` accepts either result.
struct ExpectedCall {
    id: String,
    from: String,
    to: String,
    sends: String,
    client_gets: String,
    /// The class, reason and cause, separated by spaces. If the line omits the cause, as in `rejected no-route`, any
    /// cause is accepted.
    expected_verdict: String,
}

/// The client's result for a call.
struct ClientAnswer {
    got: String,
    /// The client's address and port. They are used to find the call in the access log and in the records.
    local: String,
}

/// The addresses of the pods, the Services and one node. A key is a name as `calls.txt` writes it, such as
/// `search/es-0`. Its value is the object's name in Kubernetes and its IP address.
type Addresses = HashMap<String, (String, String)>;

/// mesh-tracer's records by the client's address and port.
type Records = HashMap<String, Value>;

/// The value of `ExpectedCall::sends` that marks a connection from a gateway. The test does not open such a connection
/// itself: the gateway opens it when it forwards another call of `calls.txt`.
const FORWARDED: &str = "forwarded";

/// The maximum number of polls until mesh-tracer has a record of every call. The pause between two polls is half a
/// second. Some records come late, because their verdicts wait for more evidence.
const MAX_POLLS: u32 = 60;

/// Makes all calls and checks the answers. Each call counts as a test.
pub(crate) fn check_calls(mesh: &IstioMesh<'_>) -> Result<Tally> {
    let mut text = mesh.read_file("calls.txt")?;
    if mesh.installation == Installation::Custom {
        text += &mesh.read_file("custom-calls.txt")?;
    }
    let calls: Vec<ExpectedCall> = text.lines().filter_map(ExpectedCall::parse).collect();
    if calls.is_empty() {
        bail!("calls.txt has no calls");
    }
    let (forwarded, calls): (Vec<_>, Vec<_>) = calls.into_iter().partition(|call| call.sends == FORWARDED);
    replace_finished_pod(mesh)?;
    let addresses = list_addresses(mesh)?;
    let answers = make_calls(mesh, &calls.iter().collect::<Vec<_>>(), &addresses)?;
    let records = read_records(mesh, &answers)?;
    let mut tally = Tally::default();
    tally.run_item("each node reports only its own pods, and the nodes agree", || {
        nodes::check_reporters(mesh, &answers)
    });
    for call in &forwarded {
        let mismatch = call.find_forwarded(&records);
        print_result(call, mismatch.as_slice(), &mut tally);
    }
    let (mut compared_logs, mut applied) = (0, 0);
    for call in &calls {
        let answer = answers.get(&call.id).with_context(|| format!("the client has no result for {}", call.id))?;
        let log = find_access_log(mesh, call, answer, &addresses)?;
        compared_logs += u32::from(log.is_some());
        let record = records.get(&answer.local);
        let mut mismatches = call.mismatches(answer, record, log.as_deref());
        if let Some(flow) =
            record.filter(|record| record["class"] == "rejected").and_then(|record| record["id"].as_str())
        {
            let again = || {
                let answers = make_calls(mesh, &[call], &addresses)?;
                Ok(answers.get(&call.id).is_some_and(|answer| is_success(&answer.got)))
            };
            if let Some(result) = fixes::check_fix(mesh, flow, again)? {
                applied += 1;
                mismatches.extend(result.err());
            }
        }
        print_result(call, &mismatches, &mut tally);
    }
    println!("compared {compared_logs} lines of access logs, applied {applied} printed fixes");
    if compared_logs == 0 || applied == 0 {
        bail!(
            "no access log was compared, or no fix was applied; the format of the access logs or of `explain -o json` has changed"
        );
    }
    tally.run_item("the whole mesh can be STRICT with the policies of `impact --strict`", || {
        let working = strict::check_strict_plan(mesh, &calls, &addresses)?.map_err(anyhow::Error::msg)?;
        Ok(format!("{working} calls still work"))
    });
    tally
        .run_item("a drop names its NetworkPolicy, and the fix admits only that call", || check_network_policies(mesh));
    Ok(tally)
}

/// Runs the pod `shop/finished` again, now that no other pod is starting. Cilium picks addresses at random, so a pod that
/// started after the first one ended may have its address. The daemons also forget an ended pod after some minutes.
fn replace_finished_pod(mesh: &IstioMesh<'_>) -> Result<()> {
    mesh.kubectl.run(&["delete", "pod/finished", "-n", "shop"])?;
    mesh.kubectl.run(&["apply", "-f", "workloads.yaml", "--selector=app=finished"])?;
    let has_ended = "--for=jsonpath={.status.phase}=Succeeded";
    mesh.kubectl.run(&["wait", "pod/finished", "-n", "shop", has_ended, "--timeout=120s"]).map(drop)
}

fn print_result(call: &ExpectedCall, mismatches: &[String], tally: &mut Tally) {
    let status = if mismatches.is_empty() { "ok    " } else { "FAILED" };
    println!("{status}  {} {} -> {}", call.id, call.from, call.to);
    for mismatch in mismatches {
        println!("          {mismatch}");
    }
    *tally += if mismatches.is_empty() { Tally { passed: 1, failed: 0 } } else { Tally { passed: 0, failed: 1 } };
}

impl ExpectedCall {
    /// Parses a line. Columns are separated by two or more spaces.
    fn parse(line: &str) -> Option<Self> {
        if line.starts_with('#') {
            return None;
        }
        let mut columns = line.split("  ").map(str::trim).filter(|column| !column.is_empty()).map(str::to_owned);
        let mut next = || columns.next();
        let (id, from, to) = (next()?, next()?, next()?);
        Some(Self { id, from, to, sends: next()?, client_gets: next()?, expected_verdict: next()? })
    }

    /// Checks a `FORWARDED` line: at least one connection from the gateway to the destination must have a record with
    /// the expected verdict. Returns `None` if such a record exists, and otherwise a description of the mismatch.
    fn find_forwarded(&self, records: &Records) -> Option<String> {
        let (to, port) = self.to.rsplit_once(':')?;
        let is_app = |end: &Value, app: &str| {
            let name = |key: &str| end[key].as_str().unwrap_or_default();
            format!("{}/{}", name("namespace"), name("workload")) == app
        };
        let between = records.values().filter(|record| {
            is_app(&record["client"], &self.from)
                && is_app(&record["server"], to)
                && record["server"]["port"].as_u64() == port.parse().ok()
        });
        let verdicts: Vec<[&str; 3]> = between.map(verdict_of).collect();
        let found = verdicts.iter().any(|verdict| self.expects(*verdict));
        (!found).then(|| format!("mesh-tracer reports {verdicts:?} instead of {}", self.expected_verdict))
    }

    /// Returns whether the call fails only because the destination refuses plaintext.
    fn is_plaintext_to_strict(&self) -> bool {
        self.expected_verdict.starts_with("rejected plaintext-to-strict")
    }

    fn expects(&self, verdict: [&str; 3]) -> bool {
        let expected = self.expected_verdict.split(' ').zip(verdict);
        expected.into_iter().all(|(accepted, verdict)| accepted.split('|').any(|one| one == verdict))
    }

    /// Compares the client's result and mesh-tracer's verdict with the values that `calls.txt` expects. Also checks
    /// that the verdict fits the access log. Returns every difference.
    fn mismatches(&self, answer: &ClientAnswer, record: Option<&Value>, log: Option<&str>) -> Vec<String> {
        let mut mismatches = Vec::new();
        if !self.client_gets.split('|').any(|accepted| accepted == answer.got) {
            mismatches.push(format!("the client got {} instead of {}", answer.got, self.client_gets));
        }
        let Some(record) = record else {
            mismatches.push("mesh-tracer has no record of the call".to_owned());
            return mismatches;
        };
        let verdict = verdict_of(record);
        if !self.expects(verdict) {
            mismatches.push(format!("mesh-tracer reports {} instead of {}", verdict.join(" "), self.expected_verdict));
        }
        if let Some(log) = log
            && !log_agrees(verdict, log)
        {
            mismatches.push(format!("mesh-tracer reports {}, but the proxy's log has: {log}", verdict.join(" ")));
        }
        mismatches
    }
}

fn client_address(record: &Value) -> String {
    format!("{}:{}", record["client"]["ip"].as_str().unwrap_or_default(), record["client"]["port"])
}

/// Returns class, reason and cause.
fn verdict_of(record: &Value) -> [&str; 3] {
    ["class", "reason", "cause"].map(|key| record[key].as_str().unwrap_or("-"))
}

/// Returns whether an application answered, judging by the result that `testing/lab/istio/app` prints.
fn is_success(got: &str) -> bool {
    got.starts_with("200") || got == "answer"
}

/// Returns whether the Envoy cluster in the proxy's log fits the verdict.
fn log_agrees([class, reason, _]: [&str; 3], log: &str) -> bool {
    match (class, reason) {
        (_, "blackhole") => log.contains("BlackHoleCluster"),
        (_, "passthrough") => log.contains("PassthroughCluster"),
        ("mesh-routed" | "headless-fallback" | "opaque-tcp", _) => {
            !log.contains("BlackHoleCluster") && !log.contains("PassthroughCluster")
        }
        _ => true,
    }
}

/// Returns the names and addresses of the pods, the Services and one node, by these keys:
///
/// - `search/es-0` for a pod, and also `search/es` for the first pod with the label `app: es`
/// - `service:search/es` for a Service
/// - `node` for the node
fn list_addresses(mesh: &IstioMesh<'_>) -> Result<Addresses> {
    let list: Value = serde_json::from_str(&mesh.kubectl.run(&["get", "pods", "-A", "-o", "json"])?)?;
    let mut pods = HashMap::new();
    for pod in list["items"].as_array().context("kubectl lists no pods")? {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (name, namespace) = (text(&pod["metadata"]["name"]), text(&pod["metadata"]["namespace"]));
        let entry = (name.clone(), text(&pod["status"]["podIP"]));
        for name in [name, text(&pod["metadata"]["labels"]["app"])] {
            pods.entry(format!("{namespace}/{name}")).or_insert_with(|| entry.clone());
        }
        let node = (text(&pod["spec"]["nodeName"]), text(&pod["status"]["hostIP"]));
        pods.entry("node".to_owned()).or_insert(node);
    }
    let list: Value = serde_json::from_str(&mesh.kubectl.run(&["get", "services", "-A", "-o", "json"])?)?;
    for service in list["items"].as_array().context("kubectl lists no Services")? {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (name, namespace) = (text(&service["metadata"]["name"]), text(&service["metadata"]["namespace"]));
        pods.insert(format!("service:{namespace}/{name}"), (name, text(&service["spec"]["clusterIP"])));
    }
    Ok(pods)
}

/// Makes the calls. Each client makes all its calls in one `kubectl exec`. Of a call that is listed several times, the
/// first failure is returned, or else the last answer.
fn make_calls(
    mesh: &IstioMesh<'_>,
    calls: &[&ExpectedCall],
    pods: &Addresses,
) -> Result<HashMap<String, ClientAnswer>> {
    let mut answers: HashMap<String, ClientAnswer> = HashMap::new();
    let mut clients: Vec<&str> = calls.iter().map(|call| &*call.from).collect();
    clients.sort_unstable();
    clients.dedup();
    for client in clients {
        let (name, _) = pods.get(client).with_context(|| format!("no pod {client}"))?;
        let namespace = client.split('/').next().unwrap_or_default();
        let exec = ["exec", "-i", "-n", namespace, name, "-c", "app", "--", "/app", "call"];
        let mut exec = mesh.kubectl.command(&exec).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut input = exec.stdin.take().context("the stdin of kubectl is not a pipe")?;
        for call in calls.iter().filter(|call| call.from == client) {
            let (host, port) = call.to.rsplit_once(':').with_context(|| format!("{} has no port", call.to))?;
            let host = pods.get(host).map_or(host, |(_, ip)| ip);
            let (send, name) = call.sends.split_once(" Host=").unwrap_or((&call.sends, ""));
            let line = json!({ "id": call.id, "to": format!("{host}:{port}"), "send": send, "host": name });
            writeln!(input, "{line}").context("cannot write to kubectl")?;
        }
        drop(input);
        let output = exec.wait_with_output().context("cannot read the output of kubectl")?;
        let lines = String::from_utf8_lossy(&output.stdout);
        let (made, listed) = (lines.lines().count(), calls.iter().filter(|call| call.from == client).count());
        // The results of earlier repeats would hide the missing ones.
        ensure!(made == 0 || made == listed, "{client} made only {made} of {listed} calls");
        for line in lines.lines() {
            let reply: Value =
                serde_json::from_str(line).with_context(|| format!("unexpected output of {client}: {line}"))?;
            let text = |key: &str| reply[key].as_str().unwrap_or_default().to_owned();
            if answers.get(&text("id")).is_none_or(|earlier| is_success(&earlier.got)) {
                answers.insert(text("id"), ClientAnswer { got: text("got"), local: text("local") });
            }
        }
    }
    Ok(answers)
}

/// Returns mesh-tracer's records by the client's address. Polls until each call has a record, but at most `MAX_POLLS`
/// times.
fn read_records(mesh: &IstioMesh<'_>, answers: &HashMap<String, ClientAnswer>) -> Result<Records> {
    let mut records = HashMap::new();
    for _ in 0..MAX_POLLS {
        for record in nodes::read_all_records(mesh)? {
            let address = client_address(&record);
            // Prefer the record of the client's side, which knows more about the connection.
            let better = record["reporter"] == "source" || !records.contains_key(&address);
            if better && record["outcome"] != "still-connecting" {
                records.insert(address, record);
            }
        }
        let is_reported = |local: &String| records.get(local).is_some_and(|record| record["reporter"] == "source");
        if answers.values().all(|answer| is_reported(&answer.local)) {
            break;
        }
        pause();
    }
    Ok(records)
}

/// Finds the line for this connection in the access log of the client's proxy. Returns `None` if there is no proxy or
/// no line.
fn find_access_log(
    mesh: &IstioMesh<'_>,
    call: &ExpectedCall,
    answer: &ClientAnswer,
    pods: &Addresses,
) -> Result<Option<String>> {
    let (name, _) = pods.get(&call.from).with_context(|| format!("no pod {}", call.from))?;
    let namespace = call.from.split('/').next().unwrap_or_default();
    let command = ["logs", "-n", namespace, name, "--all-containers", "--tail=2000"];
    let text = mesh.kubectl.run(&command)?;
    Ok(text.lines().rfind(|line| line.contains(&format!(" {} ", answer.local))).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_every_call() {
        let text = include_str!("../../lab/istio/calls.txt");
        let calls: Vec<_> = text.lines().filter_map(ExpectedCall::parse).collect();
        let lines = text.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()).count();
        assert_eq!(calls.len(), lines);
        assert!(calls.iter().all(|call| call.expected_verdict.contains(' ') && call.to.contains(':')));
    }

    #[test]
    fn reports_different_answers() {
        let call = ExpectedCall::parse("c1  a/b  c/d:80  http  503|reset  rejected blackhole  why").expect("a call");
        let answer = |got: &str| ClientAnswer { got: got.to_owned(), local: String::new() };
        let record = |reason: &str| json!({ "class": "rejected", "reason": reason, "cause": null });
        let log = Some("- BlackHoleCluster -");
        assert_eq!(call.mismatches(&answer("reset"), Some(&record("blackhole")), log), [] as [String; 0]);
        assert_eq!(call.mismatches(&answer("200"), Some(&record("blackhole")), log).len(), 1);
        assert_eq!(call.mismatches(&answer("503"), Some(&record("refused")), log).len(), 1);
        assert_eq!(
            call.mismatches(&answer("503"), Some(&record("blackhole")), Some("- PassthroughCluster -")).len(),
            1
        );
        assert_eq!(call.mismatches(&answer("503"), None, log).len(), 1);
    }
}
