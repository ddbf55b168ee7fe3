//! Lowers NetworkPolicies.

use super::values::{MAX_UNREAD, ValueParser, to_name, to_object_key};
use crate::object::{self, IntOrString, IpBlock, NetworkPolicyPeer, NetworkPolicyPort, NetworkPolicyRule};
use tracer_istio::mesh::facts::{
    Kind, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule, PolicyDirection, PolicyTerms, PortSelection,
};

pub(super) fn lower_network_policy(policy: &object::NetworkPolicy, values: &mut ValueParser) -> NetworkPolicy {
    let object::NetworkPolicy { metadata, spec } = policy;
    let object::NetworkPolicySpec { pod_selector, policy_types, ingress, egress } = spec;
    let earlier = values.count_unread();
    let is_skipped = |field: &str| metadata.unread.iter().any(|value| value.field.starts_with(field));
    let known = [("Ingress", true), ("Egress", false)];
    let types: Vec<_> = policy_types.iter().map(|name| values.parse_enum("spec.policyTypes", name, &known)).collect();
    let has_unknown_type = types.contains(&None) || is_skipped("spec.policyTypes");
    // Without `policyTypes`, a policy always isolates for ingress, and for egress only if it has an egress rule
    // (`SetDefaults_NetworkPolicy`).
    let has_ingress = has_unknown_type || types.is_empty() || types.contains(&Some(true));
    let has_egress_rules = !egress.is_empty() || is_skipped("spec.egress");
    let has_egress = has_unknown_type || types.is_empty() && has_egress_rules || types.contains(&Some(false));
    let pods = values.parse_selector("spec.podSelector", pod_selector);
    let mut unlisted = None;
    let mut lower = |is_listed: bool, rules: &[_], direction| {
        let is_ingress = direction == PolicyDirection::Ingress;
        if is_listed {
            return Some(lower_rules(rules, is_ingress, values));
        }
        unlisted = Some(rules.first().map(|_| direction)?);
        Some(lower_rules(rules, is_ingress, &mut ValueParser::default()))
    };
    let ingress = lower(has_ingress, ingress, PolicyDirection::Ingress);
    let egress = lower(has_egress, egress, PolicyDirection::Egress);
    let is_partial = values.count_unread() > earlier || values.count_unread() >= MAX_UNREAD || is_skipped("spec");
    let terms = PolicyTerms { unlisted, ..PolicyTerms::of_kind(Kind::NetworkPolicy) };
    NetworkPolicy { key: to_object_key(metadata), pods, ingress, egress, is_partial, terms }
}

fn lower_rules(rules: &[Option<NetworkPolicyRule>], is_ingress: bool, values: &mut ValueParser) -> Vec<NetworkRule> {
    let (list, own, other) = if is_ingress { ("ingress", "from", "to") } else { ("egress", "to", "from") };
    let lower = |(position, rule): (usize, &Option<NetworkPolicyRule>)| {
        let Some(NetworkPolicyRule { from, to, ports }) = rule else { return NetworkRule::default() };
        let (peers, misplaced) = if is_ingress { (from, to) } else { (to, from) };
        let field = |name: &str| format!("spec.{list}[{position}].{name}");
        if !misplaced.is_empty() {
            values.add_unread(field(other), "", &format!("is not a field of an {list} rule"));
        }
        let (peers_field, ports_field) = (field(own), field("ports"));
        NetworkRule::new(
            peers.iter().filter_map(|peer| lower_peer(&peers_field, peer, values)).collect(),
            ports.iter().filter_map(|port| lower_port(&ports_field, port, values)).collect(),
        )
    };
    rules.iter().enumerate().map(lower).collect()
}

fn lower_peer(field: &str, peer: &NetworkPolicyPeer, values: &mut ValueParser) -> Option<NetworkPeer> {
    let NetworkPolicyPeer { pod_selector, namespace_selector, ip_block } = peer;
    match (ip_block, pod_selector.is_some() || namespace_selector.is_some()) {
        (Some(IpBlock { cidr, except }), false) => {
            let mut parse = |text: &String| values.parse_range(format_args!("{field}[].ipBlock"), text);
            Some(NetworkPeer::Block { cidr: parse(cidr)?, except: except.iter().filter_map(parse).collect() })
        }
        (None, true) => {
            let mut parse = |selector: &Option<_>| selector.as_ref().map(|known| values.parse_selector(field, known));
            Some(NetworkPeer::Pods {
                namespaces: parse(namespace_selector),
                pods: parse(pod_selector).unwrap_or_default(),
            })
        }
        _ => {
            values.add_unread(field, "", "has a peer that is not either an ipBlock or selectors");
            None
        }
    }
}

fn lower_port(field: &str, port: &NetworkPolicyPort, values: &mut ValueParser) -> Option<NetworkPort> {
    let NetworkPolicyPort { protocol, port, end_port } = port;
    let transport = values.parse_transport(format_args!("{field}[].protocol"), protocol);
    let ports = match (port, end_port) {
        (None, None) => PortSelection::All,
        (Some(IntOrString::Int(first)), last) if last.is_none_or(|last| last >= *first) => PortSelection::Range(
            values.check_port(format_args!("{field}[].port"), *first)?,
            values.check_port(format_args!("{field}[].endPort"), last.unwrap_or(*first))?,
        ),
        (Some(IntOrString::String(name)), None) if name.contains(|c: char| c.is_ascii_lowercase()) => {
            PortSelection::Named(to_name(name))
        }
        (Some(IntOrString::String(name)), None) => {
            values.add_unread(format_args!("{field}[].port"), name, "is neither a number nor the name of a port");
            return None;
        }
        (_, Some(last)) => {
            values.add_unread(
                format_args!("{field}[].endPort"),
                &last.to_string(),
                "needs a port number at or below it",
            );
            return None;
        }
        (Some(IntOrString::Int(_)), None) => return None,
    };
    Some(NetworkPort { transport, ports })
}
