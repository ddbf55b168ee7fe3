//! The texts of the rules, which a review shows above each result.

use serde_json::{Value, json};
use tracer_istio::gap::GapKind;
use tracer_istio::verdict::{Reason, reason_text};

const CHECK_EFFECT: &str = "Check that this is intended. --fail-on chooses the effects that fail the command.";
const FOLLOW_RESULT: &str = "The result names the objects, and what to change.";

/// The rules that are neither a reason nor a gap, with a description and help. Other checks share one text.
const RULES: [(&str, &str, &str); 9] = [
    ("breaks", "A call fails after the change.", FOLLOW_RESULT),
    ("unknown", "The effect of the change on a call cannot be predicted.", "Try the call before you rely on it."),
    ("decrypts", "A call loses mutual TLS.", CHECK_EFFECT),
    ("encrypts", "A call gets mutual TLS.", CHECK_EFFECT),
    ("mends", "A call that failed gets through after the change.", CHECK_EFFECT),
    ("reroutes", "A call takes another route, or reaches another destination.", CHECK_EFFECT),
    ("input", "The API server would refuse or drop a field, or the field exceeds a limit.", FOLLOW_RESULT),
    ("injection", "A pod needs the injector, but is not injected.", FOLLOW_RESULT),
    ("waypoint", "Policies are attached to a waypoint that the clients bypass.", FOLLOW_RESULT),
];

pub(super) fn describe_rule(id: &str) -> Value {
    let (full, help) = if let Some(kind) = id.strip_prefix("gap-").and_then(GapKind::from_code) {
        let [meaning, remedy] = [kind.meaning(), kind.remedy()].map(|text| text.trim_end_matches('.'));
        (format!("Not checked: {meaning}."), format!("To do: {remedy}. --allow-gaps {} accepts this gap.", kind.code()))
    } else if let Some((_, full, help)) = RULES.iter().find(|(rule, ..)| *rule == id) {
        ((*full).to_owned(), (*help).to_owned())
    } else if let Some(text) = Reason::from_code(id).map(|reason| reason_text(reason, None)) {
        (text.explanation.to_owned(), format!("{} {FOLLOW_RESULT}", text.remedy))
    } else {
        (format!("The check `{id}` found calls that fail, or that may fail."), FOLLOW_RESULT.to_owned())
    };
    let short = full.split_inclusive(". ").next().unwrap_or_default();
    let [short, full, help] = [short, &full, &help].map(|text| to_message(text.trim()));
    json!({"id": id, "shortDescription": short, "fullDescription": full, "help": help})
}

/// Escapes a text. Brackets would make links, and braces placeholders.
pub(super) fn to_message(text: &str) -> Value {
    json!({"text": text.replace('\\', "\\\\").replace('[', "\\[").replace(']', "\\]").replace('{', "{{").replace('}', "}}")})
}
