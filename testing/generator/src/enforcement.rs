//! Generates network policies and calls, and compares `explain` with what a real network plugin did to these calls.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::explain::Explainer;
use crate::grammar::Grammar;
use crate::judge::Grade;

/// The label of all generated policies, and the start of their names.
pub const POLICY_MARK: &str = "generated-policy";
/// The share of the answers that may be `undetermined`.
pub const MAX_UNDETERMINED_PERCENT: usize = 5;

/// The policies and calls of one seed.
#[derive(Clone, Serialize, Deserialize)]
pub struct PolicyCase {
    #[serde(default)]
    pub seed: u64,
    pub policies: Vec<Value>,
    pub calls: Vec<Connect>,
}

/// An attempt to open a TCP connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Connect {
    /// `NAMESPACE/POD`, or an address outside the cluster.
    pub from: String,
    pub to: String,
    /// Whether the real call got no answer.
    #[serde(default)]
    pub denied: bool,
}

impl PolicyCase {
    pub fn generate(grammar: &Grammar, seed: u64) -> Result<Self> {
        let case = grammar.start(seed).expand_rule("case")?.pop().context("the grammar wrote no case")?;
        let Self { mut policies, mut calls, .. } = serde_json::from_value(case)?;
        for (policy, position) in policies.iter_mut().zip(0_u64..) {
            policy["metadata"]["name"] = format!("{POLICY_MARK}-{seed}-{position}").into();
            policy["metadata"]["labels"] = json!({ POLICY_MARK: "true" });
            if let Some(priority) = policy.pointer_mut("/spec/priority") {
                *priority = (priority.as_u64().context("a priority is no number")? + position).into();
            }
        }
        calls.sort();
        calls.dedup();
        Ok(Self { seed, policies, calls })
    }

    /// Returns the grade of each call. Here, a gap is an `undetermined` answer.
    pub fn grade(&self, explainer: &Explainer<'_>) -> Result<Vec<Grade>> {
        let ask = |call: &Connect| json!({ "from": call.from, "to": call.to, "send": "tcp" }).to_string();
        let answers = explainer.ask(&self.policies, &self.calls.iter().map(ask).collect::<Vec<_>>())?;
        Ok(self.calls.iter().zip(&answers).map(|(call, answer)| grade_connect(call, answer)).collect())
    }
}

fn grade_connect(Connect { from, to, denied }: &Connect, answer: &Value) -> Grade {
    let [class, reason, cause] = ["class", "reason", "cause"].map(|key| answer[key].as_str().unwrap_or("-"));
    let real = if *denied { "denied" } else { "admitted" };
    let text = format!("--from {from} --to {to} was {real}, and the answer is {class} {reason} {cause}");
    match (class, reason, denied) {
        ("-", ..) => Grade::Disagrees(format!("{text}: {answer}")),
        ("undetermined", ..) => Grade::Gap(text),
        ("rejected", "network-policy-denied", true) if answer["steps"].to_string().contains(POLICY_MARK) => {
            Grade::Agrees
        }
        ("rejected", "network-policy-denied", true) => Grade::Disagrees(format!("{text}, but names no policy")),
        ("rejected", ..) | (.., true) => Grade::Disagrees(text),
        _ => Grade::Agrees,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn agrees_only_with_a_definite_and_right_answer() {
        let denial = json!({ "class": "rejected", "reason": "network-policy-denied", "steps": [POLICY_MARK] });
        for (answer, agrees_with) in [
            (denial, Some(true)),
            (json!({ "class": "unmeshed", "reason": "not-in-mesh" }), Some(false)),
            (json!({ "class": "rejected", "reason": "network-policy-denied" }), None),
            (json!({ "class": "rejected", "reason": "refused" }), None),
            (json!({ "class": "undetermined" }), None),
            (json!({ "error": "no such pod" }), None),
        ] {
            for denied in [true, false] {
                let grade = grade_connect(&Connect { from: String::new(), to: String::new(), denied }, &answer);
                assert_eq!(matches!(grade, Grade::Agrees), agrees_with == Some(denied), "{answer}");
            }
        }
    }

    #[test]
    fn a_seed_always_gives_the_same_case() {
        let grammar = Grammar::read(&[&Path::new(env!("CARGO_MANIFEST_DIR")).join("grammar/network")]).unwrap();
        let generate = |seed| json!(PolicyCase::generate(&grammar, seed).unwrap());
        for seed in 0..50 {
            assert_eq!(generate(seed), generate(seed));
            assert_ne!(generate(seed)["calls"], generate(seed + 1)["calls"]);
        }
    }
}
