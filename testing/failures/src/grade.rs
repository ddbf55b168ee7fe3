//! Compares the answers of `why` with the truth of a scenario: the reason, the count, the status, its writer and the
//! state.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::client_log::ClientLog;
use crate::scenario::Scenario;

/// Fails unless the answers name the expected reason, and state nothing false. `ask` returns the answer for a subject.
/// Returns a summary.
pub fn grade(scenario: &Scenario, log: &ClientLog, ask: impl Fn(&str) -> Result<Value>) -> Result<String> {
    let witnesses = scenario.witnesses();
    let others = ["client", "server"].into_iter().filter(|subject| !witnesses.contains(subject));
    let (mut summary, mut faults) = (format!("{} requests failed", log.failed), Vec::new());
    for subject in witnesses.iter().copied().chain(others) {
        let answer = ask(subject)?;
        let problems = answer["troubles"].as_array().context("the answer of `why` has no troubles")?;
        summary = format!("{summary}; {subject}: {}", describe_all(problems));
        let graded = match &scenario.expect {
            None => check_silence(scenario, &answer, problems),
            Some(expected) if witnesses.contains(&subject) => check_truth(scenario, expected, log, &answer, problems)
                .and_then(|()| check_completeness(scenario, expected, log, problems)),
            Some(expected) => check_truth(scenario, expected, log, &answer, problems),
        };
        faults.extend(graded.err().map(|fault| format!("why {subject}: {fault}")));
    }
    ensure!(faults.is_empty(), "{} ({summary})", faults.join("; "));
    Ok(summary)
}

fn check_silence(scenario: &Scenario, answer: &Value, problems: &[Value]) -> Result<()> {
    ensure!(problems.is_empty(), "false alarm");
    ensure!(answer["application_flows"] != 0, "no flow");
    if scenario.has_unread_status() {
        let gaps: Vec<_> = answer["gaps"].as_array().into_iter().flatten().map(|gap| &gap["code"]).collect();
        ensure!(gaps == ["grpc-status"], "the gaps are {gaps:?}");
        return Ok(());
    }
    // A gateway that ends TLS is a gap on tapes, which lack its log.
    let is_clear = answer["conclusion"] == "clear" || scenario.gateway.is_some();
    ensure!(is_clear, "not `no problems`: {}", answer["gaps"]);
    Ok(())
}

/// Fails if the answer states something false. It may be incomplete.
fn check_truth(scenario: &Scenario, expected: &str, log: &ClientLog, answer: &Value, problems: &[Value]) -> Result<()> {
    for problem in problems {
        let name = describe(problem);
        ensure!(can_be_true(problem, expected, &scenario.also), "{name} is wrong");
        ensure!(!problem["to"].to_string().ends_with(":15006\""), "nobody called {}", problem["to"]);
        let (state, works_since) = (&problem["state"], &problem["works_since"]);
        ensure!(log.last_worked != Some(false) || works_since.is_null(), "{name} works again, but no request did");
        ensure!(state != "fixed" || scenario.has_fix(), "{name} is fixed, but nothing has changed");
        let explanation = problem["explanation"].as_str().unwrap_or_default();
        ensure!(!is_hidden(problem) || !explanation.contains("The client got"), "{name}: {explanation}");
        let has_changed = !problem["changed_facts"].is_null();
        ensure!(!has_changed || scenario.changes_facts(), "{name}: the facts have not changed");
    }
    // The flows of such a problem are not the client's failed requests.
    let count = if scenario.succeeds { 0 } else { count_failed(problems) };
    ensure!(count <= log.failed, "{count} requests failed, but the client counted {}", log.failed);
    ensure!(answer["failed_requests"].as_u64() <= Some(log.failed), "failed_requests is {}", answer["failed_requests"]);
    let statuses = statuses_of(problems);
    ensure!(statuses.is_subset(&log.statuses), "the statuses are {statuses:?}, but the client got {:?}", log.statuses);
    Ok(())
}

/// Fails unless the answer has the expected reason, and all that the client saw.
fn check_completeness(scenario: &Scenario, expected: &str, log: &ClientLog, problems: &[Value]) -> Result<()> {
    ensure!(!problems.is_empty(), "silent");
    let is_expected = |problem: &&Value| name_of(problem).is_some_and(|name| is_within(&name, expected));
    let named: Vec<_> = problems.iter().filter(is_expected).collect();
    let problem = named.first().with_context(|| format!("{expected} is not named"))?;
    ensure!(named.len() == 1, "{expected} is listed {} times", named.len());
    ensure!(is_hidden(problem) == scenario.hidden, "hidden_by_retries is {}", problem["hidden_by_retries"]);
    let count = count_failed(problems);
    ensure!(count == log.failed || scenario.succeeds, "{count} requests failed, but the client counted {}", log.failed);
    let statuses = statuses_of(problems);
    let is_readable =
        problem["gateway"]["unreadable"] != true && !scenario.uses_gateway_tls() && !scenario.has_unread_status();
    ensure!(!is_readable || statuses == log.statuses, "the statuses are {statuses:?}, not {:?}", log.statuses);
    let admits_doubt = problem["explanation"].to_string().contains("The count can include");
    ensure!(
        !scenario.has_unread_status() || statuses == log.statuses || admits_doubt,
        "an inferred count is stated as exact"
    );
    let writer = problem["written_by"].as_str().unwrap_or("nobody");
    let writers = scenario.written_by.as_deref().unwrap_or("nobody");
    ensure!(writers.split('|').any(|own| own == writer), "{writer} wrote the answer, but it was {writers}");
    let (state, is_over) = (&problem["state"], !problem["works_since"].is_null());
    ensure!(log.last_worked != Some(false) || state == "failing", "the state is {state}, but the last request failed");
    ensure!(is_over || !scenario.has_fix(), "the state is {state}, although the fix has worked");
    if let Some(gateway) = &scenario.gateway {
        ensure!(problem["gateway"].is_object(), "the gateway is missing");
        let path = &problem["gateway"]["path"];
        for (key, value, wanted) in
            [("responses", &problem["responses"], &gateway.response), ("path", path, &gateway.path)]
        {
            ensure!(wanted.iter().all(|wanted| value.to_string().contains(wanted)), "{key} {value} lacks {wanted:?}");
        }
    }
    Ok(())
}

fn is_hidden(problem: &Value) -> bool {
    problem["hidden_by_retries"] == true
}

/// Returns the number of requests and flows that failed for the client.
fn count_failed(problems: &[Value]) -> u64 {
    problems.iter().filter(|problem| !is_hidden(problem)).filter_map(|problem| problem["count"].as_u64()).sum()
}

/// Returns the error statuses in responses such as `503 UC` or `gRPC 14 UH`.
fn statuses_of(problems: &[Value]) -> BTreeSet<String> {
    let seen = problems.iter().filter(|problem| !is_hidden(problem));
    let responses = seen.filter_map(|problem| problem["responses"].as_array()).flatten().filter_map(Value::as_str);
    let mut statuses = BTreeSet::new();
    for response in responses {
        match response.split(' ').collect::<Vec<_>>()[..] {
            ["gRPC", status, ..] => statuses.insert(format!("gRPC {status}")),
            [status, ..] if status.parse::<u16>().is_ok_and(|status| status >= 300) => {
                statuses.insert(status.to_owned())
            }
            _ => false,
        };
    }
    statuses
}

/// Returns `SYMPTOM`, `REASON` or `REASON/CAUSE`.
fn name_of(problem: &Value) -> Option<String> {
    match ["symptom", "reason", "cause"].map(|key| problem[key].as_str()) {
        [None, Some(reason), Some(cause)] => Some(format!("{reason}/{cause}")),
        [symptom, reason, _] => symptom.or(reason).map(str::to_owned),
    }
}

/// Returns whether `name` is `general`, or adds a cause to it.
fn is_within(name: &str, general: &str) -> bool {
    name == general || name.split('/').next() == Some(general)
}

/// Returns whether a problem agrees with the truth. It may lack the cause, or have the truth among its candidates.
fn can_be_true(problem: &Value, expected: &str, also: &[String]) -> bool {
    let truths = || also.iter().map(String::as_str).chain([expected]);
    let agrees = |name: &str| truths().any(|truth| is_within(name, truth) || is_within(truth, name));
    match name_of(problem) {
        Some(name) => agrees(&name),
        None => candidates_of(problem).iter().any(|name| agrees(name)),
    }
}

fn candidates_of(problem: &Value) -> Vec<String> {
    problem["candidates"].as_array().into_iter().flatten().filter_map(name_of).collect()
}

fn describe(problem: &Value) -> String {
    let name = name_of(problem).unwrap_or_else(|| format!("({})", candidates_of(problem).join(" | ")));
    format!("{} {}{name}", problem["count"], if is_hidden(problem) { "hidden " } else { "" })
}

fn describe_all(problems: &[Value]) -> String {
    if problems.is_empty() {
        "nothing".to_owned()
    } else {
        problems.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const LOG: &str = "saw 3 times: 503 no healthy upstream\nok=1 failed=3 last_worked=false";

    fn right() -> Value {
        json!({
            "reason": "no-healthy-upstream", "cause": "outliers-ejected", "count": 3, "responses": ["503 UH"],
            "written_by": "source-proxy", "state": "failing", "to": "svc/shop/web:80",
        })
    }

    fn passes(expect: Option<&str>, problems: &[Value]) -> bool {
        let scenario: Scenario =
            serde_json::from_value(json!({ "expect": expect, "written_by": "source-proxy" })).unwrap();
        let answer = json!({ "troubles": problems, "conclusion": "clear" });
        grade(&scenario, &ClientLog::parse(LOG).unwrap(), |_| Ok(answer.clone())).is_ok()
    }

    #[test]
    fn one_false_statement_fails_the_scenario() {
        let expect = Some("no-healthy-upstream/outliers-ejected");
        assert!(passes(expect, &[right()]) && !passes(expect, &[]));
        for (key, value) in [
            ("reason", json!("refused")),
            ("cause", Value::Null),
            ("symptom", json!("application-error")),
            ("count", json!(2)),
            ("count", json!(9)),
            ("responses", json!([])),
            ("responses", json!(["503 UH", "504 UT"])),
            ("responses", json!(["gRPC 14 UH"])),
            ("written_by", json!("application")),
            ("state", json!("stopped")),
            ("works_since", json!("2026-11-23T10:00:00Z")),
            ("hidden_by_retries", json!(true)),
            ("changed_facts", json!("the facts have changed")),
            ("to", json!("shop/web:15006")),
        ] {
            let mut wrong = right();
            wrong[key] = value;
            assert!(!passes(expect, &[wrong]), "{key}");
        }
    }

    #[test]
    fn any_further_entry_fails_the_scenario() {
        assert!(passes(None, &[]));
        let healthy = json!([{ "class": "mesh-routed", "reason": "service-vip" }]);
        for other in [json!({ "class": "undetermined", "candidates": healthy }), json!({ "class": "undetermined" })] {
            assert!(!passes(None, std::slice::from_ref(&other)));
            assert!(!passes(Some("no-healthy-upstream"), &[right(), other]));
        }
    }
}
