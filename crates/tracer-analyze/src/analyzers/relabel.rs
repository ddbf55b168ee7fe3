//! Prometheus' relabeling, as far as it chooses targets and their addresses.

use crate::chart::{items, text};
use regex::{Regex, RegexBuilder};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::HashMap;

/// The largest size of a compiled expression, in bytes.
const MAX_REGEX: usize = 1 << 20;

/// The starts of the labels that `scrapes` gives to a target. Any other label of the discovery is unknown.
const KNOWN_LABELS: [&str; 13] = [
    "__meta_kubernetes_namespace",
    "__meta_kubernetes_pod_annotation",
    "__meta_kubernetes_pod_container_name",
    "__meta_kubernetes_pod_container_port_",
    "__meta_kubernetes_pod_ip",
    "__meta_kubernetes_pod_label",
    "__meta_kubernetes_pod_name",
    "__meta_kubernetes_pod_phase",
    "__meta_kubernetes_service_annotation",
    "__meta_kubernetes_service_label",
    "__meta_kubernetes_service_name",
    "__meta_kubernetes_endpoint_port_name",
    "__meta_kubernetes_endpointslice_port_name",
];

type TargetLabels = HashMap<String, String>;

/// The rules of a job that choose targets or change where they are called.
pub(super) struct Relabeling {
    rules: Vec<RelabelRule>,
    /// Whether a rule that may drop targets was skipped.
    pub(super) is_partial: bool,
}

struct RelabelRule {
    action: RelabelAction,
    sources: Vec<String>,
    separator: String,
    regex: Regex,
}

enum RelabelAction {
    Keep,
    Drop,
    Replace { target: String, replacement: String },
}

impl Relabeling {
    /// Reads `relabel_configs`, or the `relabelings` of a monitor.
    pub(super) fn new(configs: &Value) -> Self {
        let mut relabeling = Self { rules: Vec::new(), is_partial: false };
        for config in items(configs) {
            let field =
                |snake: &str, camel: &str| if config[snake].is_null() { &config[camel] } else { &config[snake] };
            let scalar = |key: &str, default: &str| match &config[key] {
                Value::Null => default.to_owned(),
                // The configuration of OpenTelemetry's collector doubles each `$`.
                Value::String(text) => text.replace("$$", "$"),
                other => other.to_string(),
            };
            let target = text(field("target_label", "targetLabel")).to_owned();
            let action = match &*scalar("action", "replace").to_ascii_lowercase() {
                "keep" => RelabelAction::Keep,
                "drop" => RelabelAction::Drop,
                "replace" if matches!(&*target, "__address__" | "__scheme__" | "__metrics_path__") => {
                    RelabelAction::Replace { target, replacement: scalar("replacement", "$1") }
                }
                other => {
                    relabeling.is_partial |= other.ends_with("equal");
                    continue;
                }
            };
            let sources: Vec<String> =
                items(field("source_labels", "sourceLabels")).map(|own| text(own).to_owned()).collect();
            let is_known =
                |label: &String| label == "__address__" || KNOWN_LABELS.iter().any(|known| label.starts_with(known));
            let regex = RegexBuilder::new(&format!("^(?s:{})$", scalar("regex", "(.*)"))).size_limit(MAX_REGEX).build();
            match regex {
                Ok(regex) if sources.iter().all(is_known) => {
                    relabeling.rules.push(RelabelRule { action, sources, separator: scalar("separator", ";"), regex });
                }
                _ => relabeling.is_partial = true,
            }
        }
        relabeling
    }

    /// Returns the labels that the rules set, or `None` if they drop the target. `discovered` returns the target's label
    /// `__meta_kubernetes_NAME` for a name.
    pub(super) fn apply<'t>(
        &self,
        discovered: impl Fn(&str) -> Option<Cow<'t, str>>,
        mut changed: TargetLabels,
    ) -> Option<TargetLabels> {
        for RelabelRule { action, sources, separator, regex } in &self.rules {
            let value = |name: &String| match name.strip_prefix("__meta_kubernetes_") {
                Some(name) => discovered(name).unwrap_or_default(),
                None => changed.get(name).map_or("", String::as_str).into(),
            };
            let joined = sources.iter().map(value).collect::<Vec<_>>().join(separator);
            match action {
                RelabelAction::Keep if !regex.is_match(&joined) => return None,
                RelabelAction::Drop if regex.is_match(&joined) => return None,
                RelabelAction::Keep | RelabelAction::Drop => {}
                RelabelAction::Replace { target, replacement } => {
                    if let Some(groups) = regex.captures(&joined) {
                        let mut result = String::new();
                        groups.expand(&tracer_text::phrase(replacement), &mut result);
                        changed.insert(target.clone(), tracer_text::message(&result).into_owned());
                    }
                }
            }
        }
        Some(changed)
    }
}
