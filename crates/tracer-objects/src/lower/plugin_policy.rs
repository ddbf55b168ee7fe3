//! Lowers the policies of network plugins to the model of a NetworkPolicy (`docs/network-policy.md#kinds`).
//!
//! A field that is unknown or invalid makes the whole object partial, because the plugin may refuse it.

mod admin;
mod calico;
mod calico_selector;
mod cilium;
mod spec_value;

use super::values::{ValueParser, to_name, to_object_key};
use crate::object;
use spec_value::{SpecFaults, SpecValue};
use tracer_istio::mesh::facts::{
    Fact, Kind, LabelExpression, LabelOperator, LabelOwner, LabelSelector, NetworkPeer, NetworkPolicy, PeerClass,
    PeerCondition, PluginPolicy, PolicyTerms, PolicyTier, Transport,
};
use tracer_istio::mesh::network_policy::NAMESPACE_NAME_LABEL;

const TRANSPORTS: [Transport; 3] = [Transport::Tcp, Transport::Udp, Transport::Sctp];

pub(super) fn lower_policy(kind: Kind, policy: &object::PluginPolicy, values: &mut ValueParser) -> Option<Fact> {
    let object::PluginPolicy { api_version, metadata, spec, specs, has_rules, status } = policy;
    let (key, faults) = (to_object_key(metadata), SpecFaults::new(std::mem::take(values)));
    let (spec, specs) = (SpecValue::new("spec", spec, &faults), SpecValue::new("specs", specs, &faults));
    if !has_rules {
        spec.report("was recorded without its rules");
    }
    let is_cut = metadata.unread.iter().any(|value| value.field.starts_with("spec"));
    let listed = specs.items().zip((0..=u16::MAX).map(Some));
    let mut parts = Vec::with_capacity(1);
    for (spec, position) in (spec.is_set() || !specs.has_items()).then_some((spec, None)).into_iter().chain(listed) {
        let terms = PolicyTerms { spec: position, digest: spec.digest(), ..PolicyTerms::of_kind(kind) };
        let mut part = NetworkPolicy { terms, ..NetworkPolicy::new(key.clone(), LabelSelector::default(), None, None) };
        match kind {
            _ if is_cut => part.terms.tier = PolicyTier::Admin,
            _ if part.terms.is_of_cilium() => cilium::lower_spec(&spec, &mut part),
            Kind::CalicoNetworkPolicy | Kind::CalicoGlobalNetworkPolicy => {
                let of_nodes = part.clone();
                let guards_nodes = calico::lower_spec(&spec, api_version.starts_with("crd."), &mut part);
                parts.extend(guards_nodes.then_some(of_nodes));
            }
            _ => admin::lower_spec(&spec, &mut part),
        }
        parts.push(part);
    }
    // Cilium has refused the object, and has no earlier version to keep.
    if faults.count() > 0 && !status.conditions.is_empty() && status.is_first_version {
        parts.clear();
    } else if faults.count() == 0 && !status.conditions.is_empty() {
        spec.report("is invalid according to its status");
    }
    // Cilium refuses an object as a whole.
    let (names_nodes, needs_proxy) = parts
        .iter()
        .fold((false, false), |(nodes, proxy), own| (nodes || own.terms.names_nodes, proxy || own.terms.needs_proxy));
    for part in &mut parts {
        (part.terms.names_nodes, part.terms.needs_proxy) = (names_nodes, needs_proxy);
        part.terms.is_first_version = status.is_first_version && (names_nodes || needs_proxy);
    }
    for part in parts.iter_mut().filter(|_| is_cut || faults.count() > 0) {
        (part.is_partial, part.ingress, part.egress) = (true, Some(Vec::new()), Some(Vec::new()));
    }
    *values = faults.into_parser();
    PluginPolicy { key, parts }.into_fact(kind)
}

/// Moves the tests of this owner's labels into a selector.
fn take_selector(conditions: &mut Vec<PeerCondition>, owner: LabelOwner) -> LabelSelector {
    let (mut labels, mut match_expressions) = (Vec::new(), Vec::new());
    for condition in conditions.extract_if(.., |own| matches!(own, PeerCondition::Label(of, _) if *of == owner)) {
        let PeerCondition::Label(_, label) = condition else { continue };
        match (label.operator, &label.values[..]) {
            // Ascending keys are unique, as the labels of a selector must be.
            (LabelOperator::In, [value]) if labels.last().is_none_or(|(last, _)| *last < label.key) => {
                labels.push((label.key, value.clone()));
            }
            _ => match_expressions.push(label),
        }
    }
    LabelSelector { match_labels: labels.into_iter().collect(), match_expressions }
}

/// Lets a policy select the pods that meet all conditions.
fn set_subject(policy: &mut NetworkPolicy, mut conditions: Vec<PeerCondition>) {
    policy.pods = take_selector(&mut conditions, LabelOwner::Pod);
    policy.terms.subject = conditions.into();
}

/// Returns the peer for the pods that meet all conditions. `home` limits them to the policy's own namespace.
fn select_pods(mut conditions: Vec<PeerCondition>, home: Option<&str>) -> NetworkPeer {
    if conditions.iter().all(|own| matches!(own, PeerCondition::Label(LabelOwner::Pod | LabelOwner::Namespace, _))) {
        let namespaces = home.is_none().then(|| take_selector(&mut conditions, LabelOwner::Namespace));
        return NetworkPeer::Pods { namespaces, pods: take_selector(&mut conditions, LabelOwner::Pod) };
    }
    conditions.insert(0, home.map_or(PeerCondition::Is(PeerClass::Pod), require_namespace));
    NetworkPeer::Matching(PeerCondition::All(conditions))
}

fn require_namespace(name: &str) -> PeerCondition {
    let label =
        LabelExpression { key: NAMESPACE_NAME_LABEL.into(), operator: LabelOperator::In, values: vec![to_name(name)] };
    PeerCondition::Label(LabelOwner::Namespace, label)
}

/// Returns a condition that fails outside of `scope`, and is unknown within it.
fn doubt_within(scope: PeerCondition, what: &str, value: &SpecValue<'_>) -> PeerCondition {
    PeerCondition::All(vec![scope, PeerCondition::Unknown(what.into(), value.digest())])
}

fn any_node() -> PeerCondition {
    PeerCondition::Any([PeerClass::OwnNode, PeerClass::OtherNode].map(PeerCondition::Is).into())
}
