//! Lowers the kinds of `policy.networking.k8s.io`: v1alpha1's two admin policies, and v1alpha2's ClusterNetworkPolicy.

use super::spec_value::SpecValue;
use super::{TRANSPORTS, any_node, doubt_within, select_pods, set_subject};
use crate::lower::values::to_name;
use tracer_istio::mesh::facts::{
    Inspection, Kind, LabelOperator, LabelOwner, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule, PeerClass,
    PeerCondition, PolicyOrder, PolicyTier, PortSelection, RuleAction, RuleTerms, Transport,
};
use tracer_istio::net::Name;

const ACTIONS: [(&str, RuleAction); 4] = [
    ("Accept", RuleAction::Allow),
    ("Allow", RuleAction::Allow),
    ("Deny", RuleAction::Deny),
    ("Pass", RuleAction::Pass),
];
const PEER_FIELDS: [&str; 5] = ["namespaces", "pods", "nodes", "networks", "domainNames"];
const PROTOCOLS: [(&str, Transport); 4] =
    [("", Transport::Tcp), ("TCP", Transport::Tcp), ("UDP", Transport::Udp), ("SCTP", Transport::Sctp)];

pub(super) fn lower_spec(spec: &SpecValue<'_>, policy: &mut NetworkPolicy) {
    let [tier, priority, subject, ingress, egress] = spec.fields(["tier", "priority", "subject", "ingress", "egress"]);
    let terms = &mut policy.terms;
    let is_baseline = terms.kind == Kind::BaselineAdminNetworkPolicy
        || terms.kind == Kind::ClusterNetworkPolicy
            && tier.choose(&[("Admin", false), ("Baseline", true)]) == Some(true);
    terms.tier = if is_baseline { PolicyTier::Baseline } else { PolicyTier::Admin };
    terms.isolates = [false; 2];
    if terms.kind != Kind::BaselineAdminNetworkPolicy {
        terms.order = PolicyOrder::new(priority.require(priority.number(), "is missing").unwrap_or_default());
    }
    let [namespaces, pods] = subject.fields(["namespaces", "pods"]);
    set_subject(policy, subject.require(read_pods(&namespaces, &pods), "selects nothing").unwrap_or_default());
    policy.ingress = Some(ingress.items().map(|rule| lower_rule(&rule, "from")).collect());
    for (rule, position) in egress.items().zip(0..=u16::MAX) {
        let [_, _, peers, ..] = rule.fields(rule_fields("to"));
        let mut patterns = Vec::new();
        for peer in peers.items() {
            let [_, _, nodes, _, names] = peer.fields(PEER_FIELDS);
            policy.terms.names_nodes |= nodes.is_set();
            policy.terms.needs_proxy |= names.is_set();
            patterns.extend(names.items().map(|name| to_dns_pattern(name.text())));
        }
        for mut lowered in admit_lookups(patterns).into_iter().chain([lower_rule(&rule, "to")]) {
            lowered.terms.position = Some(position);
            policy.egress.get_or_insert_default().push(lowered);
        }
    }
}

/// In `domainNames`, a leading `*` stands for any number of labels.
fn to_dns_pattern(name: &str) -> Name {
    name.strip_prefix("*.").map_or_else(|| to_name(name), |domain| to_name(&format!("**.{domain}")))
}

/// For `domainNames`, Cilium adds a rule that admits only the look-ups of these names. It is an uncertain one here.
fn admit_lookups(patterns: Vec<Name>) -> Option<NetworkRule> {
    let inspection = Some(Box::new(Inspection::Dns(Some(patterns).filter(|all| !all.is_empty())?)));
    let peer = PeerCondition::All([PeerClass::Pod, PeerClass::AnyForCilium].map(PeerCondition::Is).into());
    let ports = [Transport::Udp, Transport::Tcp]
        .map(|transport| NetworkPort { transport, ports: PortSelection::Range(53, 53) });
    let terms = RuleTerms { inspection, ..RuleTerms::default() };
    Some(NetworkRule { peers: vec![NetworkPeer::Matching(peer)], ports: ports.into(), terms })
}

fn rule_fields(side: &str) -> [&str; 5] {
    ["name", "action", side, "ports", "protocols"]
}

fn read_pods(namespaces: &SpecValue<'_>, pods: &SpecValue<'_>) -> Option<Vec<PeerCondition>> {
    let [homes, members] = pods.fields(["namespaceSelector", "podSelector"]);
    let mut conditions = Vec::new();
    for (owner, selector) in
        [(LabelOwner::Namespace, namespaces), (LabelOwner::Namespace, &homes), (LabelOwner::Pod, &members)]
    {
        conditions.extend(selector.selector().into_iter().map(|label| PeerCondition::Label(owner, label)));
    }
    (namespaces.is_set() != pods.is_set()).then_some(conditions)
}

fn lower_rule(rule: &SpecValue<'_>, side: &str) -> NetworkRule {
    let [_, action, peers, ports, protocols] = rule.fields(rule_fields(side));
    let terms = RuleTerms { action: action.choose(&ACTIONS).unwrap_or_default(), ..RuleTerms::default() };
    let mut lowered = NetworkRule { terms, ..NetworkRule::default() };
    peers.require(peers.items().next(), "has no peer");
    for peer in peers.items() {
        add_peers(&peer, &mut lowered.peers);
    }
    for port in ports.items().chain(protocols.items()) {
        add_ports(&port, &mut lowered.ports);
    }
    lowered
}

fn add_peers(peer: &SpecValue<'_>, peers: &mut Vec<NetworkPeer>) {
    let [namespaces, pods, nodes, networks, names] = peer.fields(PEER_FIELDS);
    let earlier = peers.len();
    peers.extend(read_pods(&namespaces, &pods).map(|conditions| select_pods(conditions, None)));
    let mut add = |condition| peers.push(NetworkPeer::Matching(condition));
    // Cilium compares these conditions with every peer, and one without a namespace has none of the labels.
    let labels = namespaces.selector();
    if !labels.is_empty()
        && labels.iter().all(|own| matches!(own.operator, LabelOperator::NotIn | LabelOperator::DoesNotExist))
    {
        add(PeerCondition::Is(PeerClass::AnyForCilium));
    }
    networks.items().filter_map(|range| range.range()).map(PeerCondition::Range).for_each(&mut add);
    if nodes.is_set() {
        add(if nodes.selector().is_empty() {
            any_node()
        } else {
            doubt_within(any_node(), "the labels of nodes", &nodes)
        });
    }
    for name in names.items() {
        add(doubt_within(PeerCondition::Is(PeerClass::World), "the addresses behind domainNames", &name));
    }
    peer.require(peers.get(earlier), "selects nothing");
}

fn add_ports(item: &SpecValue<'_>, all: &mut Vec<NetworkPort>) {
    let [single, range, name, new_name, tcp, udp, sctp] =
        item.fields(["portNumber", "portRange", "namedPort", "destinationNamedPort", "tcp", "udp", "sctp"]);
    let earlier = all.len();
    let mut add = |transport: Option<_>, ports| {
        all.extend(transport.zip(ports).map(|(transport, ports)| NetworkPort { transport, ports }));
    };
    if single.is_set() {
        let [protocol, port] = single.fields(["protocol", "port"]);
        add(protocol.choose(&PROTOCOLS), port.ports_to(&port));
    }
    if range.is_set() {
        let [protocol, first, last] = range.fields(["protocol", "start", "end"]);
        add(protocol.choose(&PROTOCOLS), first.ports_to(&last));
    }
    let named = [name, new_name].iter().find(|name| name.is_set()).and_then(SpecValue::named_port);
    for (transport, protocol) in TRANSPORTS.into_iter().zip([tcp, udp, sctp]) {
        let [port] = protocol.fields(["destinationPort"]);
        let [number, range] = port.fields(["number", "range"]);
        let [first, last] = if range.is_set() { range.fields(["start", "end"]) } else { [number; 2] };
        let ports = if port.is_set() { first.ports_to(&last) } else { protocol.is_set().then_some(PortSelection::All) };
        add(Some(transport), ports.or_else(|| named.clone()));
    }
    item.require(all.get(earlier), "has no port");
}
