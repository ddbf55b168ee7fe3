//! Lowers Calico's NetworkPolicy and GlobalNetworkPolicy (`ConvertGlobalNetworkPolicyV3ToV1Value`, `RuleAPIV3ToBackend`).

use super::calico_selector::parse_selector;
use super::spec_value::SpecValue;
use super::{TRANSPORTS, require_namespace, set_subject};
use crate::lower::values::to_name;
use tracer_istio::mesh::facts::PeerCondition::{All, Any};
use tracer_istio::mesh::facts::{
    Inspection, LabelExpression, LabelOperator, LabelOwner, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule,
    ObjectKey, PeerClass, PeerCondition, PolicyOrder, PolicyTier, PortSelection, RuleAction, RuleTerms, Transport,
};

/// `Log` decides nothing.
const ACTIONS: [(&str, Option<RuleAction>); 4] = [
    ("Allow", Some(RuleAction::Allow)),
    ("Deny", Some(RuleAction::Deny)),
    ("Pass", Some(RuleAction::Pass)),
    ("Log", None),
];
const PROTOCOLS: [(&str, u16); 6] =
    [("TCP", 6), ("UDP", 17), ("SCTP", 132), ("ICMP", 1), ("ICMPv6", 58), ("UDPLite", 136)];
const END_FIELDS: [&str; 9] = [
    "ports",
    "notPorts",
    "nets",
    "notNets",
    "services",
    "selector",
    "notSelector",
    "namespaceSelector",
    "serviceAccounts",
];

/// `is_stored` is set for an object of the group `crd.projectcalico.org`, to which no API applies defaults. Returns
/// whether the policy is meant for nodes too.
pub(super) fn lower_spec(spec: &SpecValue<'_>, is_stored: bool, policy: &mut NetworkPolicy) -> bool {
    let [tier, order, types, ingress, egress, pods, namespaces, accounts, untracked, early, forwarded] = spec.fields([
        "tier",
        "order",
        "types",
        "ingress",
        "egress",
        "selector",
        "namespaceSelector",
        "serviceAccountSelector",
        "doNotTrack",
        "preDNAT",
        "applyOnForward",
    ]);
    // Such a policy applies only to the interfaces of nodes.
    if untracked.switch() == Some(true) || early.switch() == Some(true) {
        set_subject(policy, vec![PeerCondition::NEVER]);
        return true;
    }
    if !matches!(tier.text(), "" | "default") {
        policy.terms.tier = PolicyTier::Named(to_name(tier.text()));
    }
    policy.terms.order = order.number().map_or(PolicyOrder::LAST, PolicyOrder::new);
    set_subject(policy, read_selectors(&pods, &namespaces, &accounts));
    let mut applies = [ingress.has_items() || !egress.has_items(), egress.has_items()]
        .map(|has| !types.has_items() && (is_stored || has));
    for direction in types.items().filter_map(|name| name.choose(&[("Ingress", 0), ("Egress", 1)])) {
        applies[direction] = true;
    }
    let lower = |rules: SpecValue<'_>, is_ingress| {
        rules.items().filter_map(|rule| lower_rule(&rule, is_ingress, &policy.key.namespace)).collect()
    };
    (policy.ingress, policy.egress) =
        (applies[0].then(|| lower(ingress, true)), applies[1].then(|| lower(egress, false)));
    forwarded.switch() == Some(true)
}

fn read_selector(selector: &SpecValue<'_>, owner: LabelOwner) -> Vec<PeerCondition> {
    selector.require(parse_selector(selector.text(), owner), "is not a selector of Calico").unwrap_or_default()
}

fn read_selectors(pods: &SpecValue<'_>, namespaces: &SpecValue<'_>, accounts: &SpecValue<'_>) -> Vec<PeerCondition> {
    let mut all = read_selector(pods, LabelOwner::Pod);
    all.append(&mut read_selector(namespaces, LabelOwner::Namespace));
    all.append(&mut read_selector(accounts, LabelOwner::Account));
    all
}

/// Returns `None` for a rule that decides no connection.
fn lower_rule(rule: &SpecValue<'_>, is_ingress: bool, home: &str) -> Option<NetworkRule> {
    let [action, family, protocol, not_protocol, source, destination, http, _, _] = rule.fields([
        "action",
        "ipVersion",
        "protocol",
        "notProtocol",
        "source",
        "destination",
        "http",
        "icmp",
        "notICMP",
    ]);
    let [wanted, unwanted] = [protocol, not_protocol].map(|own| read_protocol(&own));
    let is_wanted = |number| wanted.is_none_or(|own| own == number) && unwanted != Some(number);
    let transports: Vec<_> = TRANSPORTS
        .into_iter()
        .zip(PROTOCOLS)
        .filter(|(_, (_, number))| is_wanted(*number))
        .map(|(own, _)| own)
        .collect();
    let action = action.choose(&ACTIONS)?.filter(|_| !transports.is_empty())?;
    let (source, destination) = (source.fields(END_FIELDS), destination.fields(END_FIELDS));
    let (peer, own) = if is_ingress { (&source, &destination) } else { (&destination, &source) };
    let (mut conditions, own) = (lower_end(peer, home), lower_end(own, home));
    conditions.extend((!own.is_empty()).then(|| PeerCondition::Subject(Box::new(All(own)))));
    if source[..2].iter().any(SpecValue::has_items) {
        conditions.push(PeerCondition::Unknown(
            "the client's port".into(),
            source[0].digest().wrapping_sub(source[1].digest()),
        ));
    }
    conditions
        .extend(lower_ports(&destination[1], &transports).into_iter().map(|port| PeerCondition::Port(port).negate()));
    match family.small_number() {
        Some(4) => conditions.push(PeerCondition::Is(PeerClass::Ipv4)),
        Some(6) => conditions.push(PeerCondition::Is(PeerClass::Ipv4).negate()),
        _ if family.is_set() => family.report("is neither 4 nor 6"),
        _ => {}
    }
    let mut ports = lower_ports(&destination[0], &transports);
    if ports.is_empty() && (wanted.is_some() || unwanted.is_some()) {
        ports.extend(transports.iter().map(|&transport| NetworkPort { transport, ports: PortSelection::All }));
    }
    let inspection =
        (http.is_set() && action == RuleAction::Allow).then(|| Box::new(Inspection::Other("http", http.digest())));
    let peers = Vec::from_iter((!conditions.is_empty()).then(|| NetworkPeer::Matching(All(conditions))));
    Some(NetworkRule { peers, ports, terms: RuleTerms { action, position: rule.position(), inspection } })
}

fn read_protocol(protocol: &SpecValue<'_>) -> Option<u16> {
    protocol.is_set().then(|| protocol.small_number().or_else(|| protocol.choose(&PROTOCOLS)))?
}

fn lower_ports(list: &SpecValue<'_>, transports: &[Transport]) -> Vec<NetworkPort> {
    let mut all = Vec::new();
    for port in list.items() {
        let read_range = || {
            let (first, last) = port.text().split_once(':')?;
            first.parse().ok().zip(last.parse().ok()).filter(|(first, last)| first <= last)
        };
        let range = port.small_number().map(|number| (number, number)).or_else(read_range);
        let ports = range.map(|(first, last)| PortSelection::Range(first, last)).or_else(|| port.named_port());
        all.extend(transports.iter().filter_map(|&transport| Some(NetworkPort { transport, ports: ports.clone()? })));
    }
    all
}

/// Returns the conditions of `source` or `destination`, apart from the ports.
fn lower_end(end: &[SpecValue<'_>; 9], home: &str) -> Vec<PeerCondition> {
    let [_, _, nets, not_nets, service, pods, not_pods, namespaces, accounts] = end;
    let [names, of_accounts] = accounts.fields(["names", "selector"]);
    let mut all = read_selectors(pods, namespaces, &of_accounts);
    if names.has_items() {
        let values = names.items().map(|name| to_name(name.text())).collect();
        let label = LabelExpression { key: "service account".into(), operator: LabelOperator::In, values };
        all.push(PeerCondition::Label(LabelOwner::Account, label));
    }
    let [has_pods, has_not_pods, has_namespaces] = [pods, not_pods, namespaces].map(|own| !own.text().is_empty());
    let has_accounts = names.has_items() || !of_accounts.text().is_empty();
    if !home.is_empty() && !has_namespaces && (has_pods || has_not_pods || has_accounts) {
        all.push(require_namespace(home));
    }
    if has_accounts {
        all.push(PeerCondition::Is(PeerClass::Pod));
    } else if has_pods || has_namespaces || !all.is_empty() {
        all = vec![PeerCondition::PodOrSet(all)];
    }
    all.extend(has_not_pods.then(|| PeerCondition::PodOrSet(read_selector(not_pods, LabelOwner::Pod)).negate()));
    let read_ranges = |list: &SpecValue<'_>| {
        list.has_items()
            .then(|| Any(list.items().filter_map(|range| range.range()).map(PeerCondition::Range).collect()))
    };
    all.extend(read_ranges(nets));
    all.extend(read_ranges(not_nets).map(PeerCondition::negate));
    if service.is_set() {
        let [name, namespace] = service.fields(["name", "namespace"]).map(|own| own.text());
        let namespace = to_name(if namespace.is_empty() { home } else { namespace });
        all.push(PeerCondition::EndpointOf(ObjectKey { namespace, name: to_name(name) }));
    }
    all
}
