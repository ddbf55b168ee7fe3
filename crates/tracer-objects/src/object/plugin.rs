//! The policies and the settings of network plugins.
//!
//! A policy's spec stays a tree, which `lower/plugin_policy` reads. The three languages share the names of fields but
//! not their types, and the decoders of their structs would be a large part of the program.

use super::kubernetes::api_structs;
use super::{Metadata, Object, PodCondition, SkippedValue, TOO_LARGE};
use crate::fields::digest;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fmt;
use tracer_istio::mesh::request::may_be_regex;

api_structs! {
    /// A policy of Cilium, of Calico or of the group `policy.networking.k8s.io`.
    PluginPolicy {
        api_version: String,
        metadata: Metadata,
        spec: Value,
        /// Cilium's alternative to `spec`.
        specs: Value,
        /// mesh-tracer adds this field. A tape or an inventory without it has only the policy's selectors.
        has_rules: bool,
        status: PluginPolicyStatus,
    }
    PluginPolicyStatus {
        /// Only `Valid: False` is kept.
        conditions: Vec<PodCondition>,
        /// mesh-tracer adds this field to a policy with the generation 1 that Cilium may have refused.
        is_first_version: bool,
    }
    /// Cilium's ConfigMap, which has `data`, or an object of Calico, which has `spec`.
    PluginConfig {
        metadata: Metadata,
        data: PluginValues,
        spec: PluginValues,
    }
}

pub type AdminNetworkPolicy = PluginPolicy;
pub type BaselineAdminNetworkPolicy = PluginPolicy;
pub type ClusterNetworkPolicy = PluginPolicy;
pub type CiliumNetworkPolicy = PluginPolicy;
pub type CiliumClusterwideNetworkPolicy = PluginPolicy;
pub type CalicoNetworkPolicy = PluginPolicy;
pub type CalicoGlobalNetworkPolicy = PluginPolicy;
pub type CalicoTier = PluginConfig;
pub type CiliumConfig = PluginConfig;
pub type FelixConfiguration = PluginConfig;

/// The memory limit for all specs of one policy, in bytes.
const MAX_POLICY_SIZE: usize = 1 << 20;
/// The deepest valid value is at about half of this depth.
const MAX_DEPTH: usize = 20;

/// The settings that are read, as texts. All others are dropped while they are decoded.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
pub struct PluginValues(BTreeMap<String, String>);

impl PluginValues {
    const KEPT: [&str; 25] = [
        "allow-localhost",
        "bpf-lb-sock",
        "bpf-lb-sock-hostns-only",
        "bpfConnectTimeLoadBalancing",
        "bpfConnectTimeLoadBalancingEnabled",
        "bpfEnabled",
        "cluster-id",
        "cluster-name",
        "cni-exclusive",
        "defaultAction",
        "enable-bpf-masquerade",
        "enable-cilium-clusterwide-network-policy",
        "enable-cilium-network-policy",
        "enable-host-legacy-routing",
        "enable-k8s-cluster-network-policy",
        "enable-k8s-networkpolicy",
        "enable-l7-proxy",
        "enable-node-selector-labels",
        "enable-non-default-deny-policies",
        "enable-policy",
        "kube-proxy-replacement",
        "labels",
        "order",
        "policy-audit-mode",
        "policy-cidr-match-mode",
    ];

    /// Returns an empty text for a missing setting.
    pub(crate) fn get(&self, key: &str) -> &str {
        debug_assert!(Self::KEPT.contains(&key), "{key}");
        self.0.get(key).map_or("", |value| value.trim())
    }
}

impl<'de> Deserialize<'de> for PluginValues {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct SettingsVisitor;

        impl<'de> Visitor<'de> for SettingsVisitor {
            type Value = PluginValues;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of settings")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<PluginValues, A::Error> {
                let mut kept = BTreeMap::new();
                while let Some(key) = map.next_key::<String>()? {
                    if !PluginValues::KEPT.contains(&&*key) {
                        map.next_value::<IgnoredAny>()?;
                    } else if let Some(value) = map.next_value::<Option<Value>>()? {
                        kept.insert(key, value.as_str().map_or_else(|| value.to_string(), str::to_owned));
                    }
                }
                Ok(PluginValues(kept))
            }
        }

        from.deserialize_map(SettingsVisitor)
    }
}

impl Object {
    /// Removes from a decoded policy of a plugin what must not be kept.
    pub(super) fn reduce_plugin_policy(&mut self) {
        let lacks_status = matches!(self, Self::ClusterNetworkPolicy(_));
        let tracer_istio::plugin_policy!(Self(policy)) = self else { return };
        policy.has_rules = true;
        policy.status.conditions.retain(|own| own.r#type == "Valid" && own.status == "False");
        if policy.metadata.generation != 0 {
            let may_be_refused = lacks_status || !policy.status.conditions.is_empty();
            policy.status.is_first_version = may_be_refused && policy.metadata.generation == 1;
        }
        if reduce(&mut policy.spec, 0).saturating_add(reduce(&mut policy.specs, 0)) > MAX_POLICY_SIZE {
            (policy.spec, policy.specs) = (Value::Null, Value::Null);
            policy.metadata.unread.push(SkippedValue { field: "spec".to_owned(), why: TOO_LARGE.to_owned() });
        }
    }
}

/// Drops the remarks, and replaces each rule on a payload with its hash, because it may have a password. A rule with
/// an invalid regular expression becomes `false`. Returns the size of the rest.
fn reduce(value: &mut Value, depth: usize) -> usize {
    let mut size = size_of::<Value>();
    match value {
        _ if depth > MAX_DEPTH => return usize::MAX,
        Value::String(text) => size += text.len(),
        Value::Array(items) => {
            size = items.iter_mut().map(|item| reduce(item, depth + 1)).fold(size, usize::saturating_add);
        }
        Value::Object(fields) => fields.retain(|key, field| {
            let is_plain = |rule: &Value| rule.as_object().is_some_and(serde_json::Map::is_empty);
            match (&**key, &mut *field) {
                // A label can have any name.
                ("matchLabels", Value::Object(labels)) if labels.values().all(Value::is_string) => {
                    size =
                        size.saturating_add(labels.iter_mut().map(|(key, value)| key.len() + reduce(value, 0)).sum());
                    return true;
                }
                ("description" | "labels" | "log" | "metadata" | "performanceHints", _) => return false,
                ("http" | "kafka" | "l7", Value::Array(rules)) => {
                    for rule in rules.iter_mut().filter(|rule| !is_plain(rule) && !rule.is_number() && **rule != false)
                    {
                        let is_valid = ["path", "method"].iter().all(|key| rule[key].as_str().is_none_or(may_be_regex));
                        *rule = if is_valid { digest(&rule.to_string()).into() } else { false.into() };
                    }
                }
                ("http", Value::Object(_)) => *field = digest(&field.to_string()).into(),
                _ => {}
            }
            size = size.saturating_add(key.len()).saturating_add(reduce(field, depth + 1));
            true
        }),
        _ => {}
    }
    size
}
