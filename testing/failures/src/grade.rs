//! Compares the problems that `why` lists with the truth of a scenario.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::scenario::Scenario;

/// Fails unless the answers for the client and the server name the expected reason, and nothing false. Returns a
/// summary of both answers.
pub(crate) fn grade_answers(scenario: &Scenario, failed: u64, answers: &[Vec<Value>; 2]) -> Result<String> {
    let [client, server] = answers.each_ref().map(|problems| describe_all(problems));
    let summary = format!("{failed} requests failed; client: {client}; server: {server}");
    let problems = || answers.iter().flatten().filter(|problem| !is_only_route_unknown(problem));
    let Some(expected) = &scenario.expect else {
        ensure!(problems().next().is_none(), "false alarm: {summary}");
        return Ok(summary);
    };
    ensure!(problems().next().is_some(), "silent: {summary}");
    ensure!(problems().all(|problem| can_be_true(problem, expected, &scenario.also)), "wrong: {summary}");
    let is_named = problems().filter_map(name_of).any(|name| is_within(&name, expected));
    ensure!(is_named, "{expected} is not named: {summary}");
    Ok(summary)
}

/// Fails unless the answer for one subject of a gateway's scenario has the expected reason, response and path, and shows
/// the problem as over only if a fix was pasted.
pub(crate) fn grade_subject(scenario: &Scenario, answer: &Value) -> Result<()> {
    let problems = answer["troubles"].as_array().context("the answer has no troubles")?;
    let summary = describe_all(problems);
    let (Some(expected), Some(gateway)) = (&scenario.expect, &scenario.gateway) else {
        ensure!(
            answer["flows"] != 0 && problems.iter().all(is_only_route_unknown),
            "false alarm or no flow: {summary}"
        );
        return Ok(());
    };
    let is_expected = |problem: &&Value| {
        name_of(problem).is_some_and(|name| is_within(&name, expected)) && problem["gateway"].is_object()
    };
    let problem = problems.iter().find(is_expected).with_context(|| format!("{expected} is not named: {summary}"))?;
    for (key, value, wanted) in
        [("responses", &problem["responses"], &gateway.response), ("path", &problem["gateway"]["path"], &gateway.path)]
    {
        ensure!(wanted.iter().all(|wanted| value.to_string().contains(wanted)), "{key} {value} lacks {wanted:?}");
    }
    let is_over = !problem["works_since"].is_null();
    ensure!(is_over == scenario.has_fix(), "the state is {}, works since {}", problem["state"], problem["works_since"]);
    Ok(())
}

/// Returns whether a problem stands for flows whose route is unknown, without a sign that they failed. The server's node
/// cannot tell which route led to a further connection of the client's proxy.
fn is_only_route_unknown(problem: &Value) -> bool {
    let mut candidates = problem["candidates"].as_array().into_iter().flatten();
    problem["class"] == "undetermined"
        && problem["scope"] == "flow"
        && name_of(problem).is_none()
        && candidates.all(|candidate| candidate["class"] != "rejected")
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

/// Returns whether a problem agrees with the truth. It may be less precise, because one node sees only a part of a call.
fn can_be_true(problem: &Value, expected: &str, also: &[String]) -> bool {
    let truths = || also.iter().map(String::as_str).chain([expected]);
    let agrees = |name: &str| truths().any(|truth| is_within(name, truth) || is_within(truth, name));
    let candidates = candidates_of(problem);
    match name_of(problem) {
        Some(name) => agrees(&name),
        None => candidates.is_empty() || candidates.iter().any(|name| agrees(name)),
    }
}

fn candidates_of(problem: &Value) -> Vec<String> {
    problem["candidates"].as_array().into_iter().flatten().filter_map(name_of).collect()
}

fn describe_all(problems: &[Value]) -> String {
    let describe = |problem: &Value| {
        let name = name_of(problem).unwrap_or_else(|| format!("({})", candidates_of(problem).join(" | ")));
        format!("{} {name}", problem["count"])
    };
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

    fn passes(expect: Option<&str>, problems: &[&Value]) -> bool {
        let scenario: Scenario = serde_json::from_value(json!({ "expect": expect })).unwrap();
        grade_answers(&scenario, 1, &[problems.iter().copied().cloned().collect(), Vec::new()]).is_ok()
    }

    #[test]
    fn needs_the_cause_and_accepts_vaguer_problems_beside_it() {
        let expect = Some("packets-lost/peer-silent");
        let right = json!({ "reason": "packets-lost", "cause": "peer-silent" });
        let vague = json!({ "reason": "packets-lost" });
        let open = json!({ "candidates": [{ "reason": "refused" }, { "reason": "packets-lost" }] });
        assert!(passes(expect, &[&right, &vague, &open]));
        assert!(!passes(expect, &[&vague, &open]));
        assert!(!passes(expect, &[]));
    }

    #[test]
    fn one_false_problem_fails_the_scenario() {
        let right = json!({ "reason": "packets-lost", "cause": "peer-silent" });
        for wrong in [
            json!({ "reason": "refused" }),
            json!({ "reason": "packets-lost", "cause": "large-packets-only" }),
            json!({ "candidates": [{ "reason": "refused" }] }),
            json!({ "reason": "service-vip", "symptom": "application-error" }),
        ] {
            assert!(!passes(Some("packets-lost/peer-silent"), &[&right, &wrong]), "{wrong}");
            assert!(!passes(None, &[&wrong]), "{wrong}");
        }
        assert!(passes(None, &[]));
    }

    #[test]
    fn an_unknown_route_is_no_alarm_unless_it_may_be_rejected() {
        let with = |class| json!({ "class": "undetermined", "scope": "flow", "candidates": [{ "class": "mesh-routed" }, { "class": class }] });
        assert!(passes(None, &[&with("mesh-routed")]));
        assert!(!passes(None, &[&with("rejected")]));
    }
}
