//! Lowers one rule of a CiliumNetworkPolicy or CiliumClusterwideNetworkPolicy, as Cilium 1.20 reads it
//! (`Rule.Sanitize`, `ParseToCiliumRule` and `RulesToPolicyEntries`).

use super::spec_value::SpecValue;
use super::{TRANSPORTS, any_node, doubt_within, require_namespace, select_pods, set_subject};
use crate::fields::digest;
use crate::lower::values::to_name;
use tracer_istio::mesh::facts::{
    Inspection, LabelExpression, LabelOperator, LabelOwner, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule,
    ObjectKey, PeerClass, PeerCondition, PolicyTerms, PortSelection, RuleAction, RuleTerms,
};
use tracer_istio::mesh::network_policy::NAMESPACE_NAME_LABEL;

/// The fields of a rule. Ingress lacks the last two.
type RuleFields = [&'static str; 12];

const INGRESS: RuleFields = [
    "toPorts",
    "icmps",
    "authentication",
    "fromRequires",
    "fromEndpoints",
    "fromNodes",
    "fromEntities",
    "fromCIDR",
    "fromCIDRSet",
    "fromGroups",
    "",
    "",
];
const EGRESS: RuleFields = [
    "toPorts",
    "icmps",
    "authentication",
    "toRequires",
    "toEndpoints",
    "toNodes",
    "toEntities",
    "toCIDR",
    "toCIDRSet",
    "toGroups",
    "toServices",
    "toFQDNs",
];

/// The largest number of items of `toPorts` with rules on the payload. Each gets a copy of its rule's peers.
const MAX_INSPECTIONS: usize = 16;
/// Cilium's limit for one item of `toPorts`.
const MAX_PORTS: usize = 40;
const WORLD: PeerCondition = PeerCondition::Is(PeerClass::World);

pub(super) fn lower_spec(spec: &SpecValue<'_>, policy: &mut NetworkPolicy) {
    let [pods, nodes, defaults, lists @ ..] = spec.fields([
        "endpointSelector",
        "nodeSelector",
        "enableDefaultDeny",
        "ingress",
        "ingressDeny",
        "egress",
        "egressDeny",
    ]);
    if pods.is_set() == nodes.is_set() {
        spec.report("needs either endpointSelector or nodeSelector");
    } else if nodes.is_set() {
        return set_subject(policy, vec![PeerCondition::NEVER]);
    }
    let home = policy.key.namespace.clone();
    let mut labels = pods.selector();
    // Cilium overwrites this label with the policy's namespace.
    labels.retain(|own| {
        home.is_empty() || own.key != "k8s:io.kubernetes.pod.namespace" || own.operator != LabelOperator::In
    });
    set_subject(policy, labels.into_iter().map(lower_label).collect());
    policy.terms.isolates = defaults.fields(["egress", "ingress"]).map(|switch| switch.switch().unwrap_or(true));
    let mut lower = |lists: &[SpecValue<'_>], fields: &RuleFields| {
        let mut rules = Vec::new();
        for (list, action) in lists.iter().zip([RuleAction::Allow, RuleAction::Deny]) {
            list.items().for_each(|rule| add_rules(&rule, fields, (action, &home), &mut policy.terms, &mut rules));
        }
        lists.iter().any(SpecValue::has_items).then_some(rules)
    };
    (policy.ingress, policy.egress) = (lower(&lists[..2], &INGRESS), lower(&lists[2..], &EGRESS));
    if policy.ingress.is_none() && policy.egress.is_none() {
        spec.report("has no rule, so Cilium refuses it and keeps any earlier version");
    }
}

fn lower_label(label: LabelExpression) -> PeerCondition {
    let (source, key) = label.key.split_once(':').unwrap_or(("any", &label.key));
    let (owner, key) = match (source, key) {
        ("k8s" | "any", "io.kubernetes.pod.namespace") => (LabelOwner::Namespace, NAMESPACE_NAME_LABEL),
        ("k8s" | "any", "io.cilium.k8s.policy.serviceaccount") => (LabelOwner::Account, "service account"),
        ("k8s" | "any", "io.cilium.k8s.policy.cluster") => (LabelOwner::Cluster, "cluster"),
        ("k8s" | "any", _) => key
            .strip_prefix("io.cilium.k8s.namespace.labels.")
            .map_or((LabelOwner::Pod, key), |key| (LabelOwner::Namespace, key)),
        _ => {
            return match find_entity(key).filter(|_| source == "reserved") {
                Some(entity) if matches!(label.operator, LabelOperator::In | LabelOperator::Exists) => entity,
                Some(entity) => entity.negate(),
                None => {
                    PeerCondition::Unknown(format!("the label {}", label.key).into(), digest(&format!("{label:?}")))
                }
            };
        }
    };
    let key = if label.key == key { label.key.clone() } else { key.into() };
    PeerCondition::Label(owner, LabelExpression { key, ..label })
}

fn find_entity(name: &str) -> Option<PeerCondition> {
    use PeerCondition::{All, Any, Is};
    let cluster = || Any(vec![WORLD.negate(), Is(PeerClass::ApiServer)]);
    Some(match name {
        "all" => PeerCondition::ALWAYS,
        "world" => WORLD,
        "world-ipv4" => All(vec![WORLD, Is(PeerClass::Ipv4)]),
        "world-ipv6" => All(vec![WORLD, Is(PeerClass::Ipv4).negate()]),
        "cluster" => cluster(),
        "cluster-mesh" => Any(vec![cluster(), Is(PeerClass::OtherCluster)]),
        "host" => Is(PeerClass::OwnNode),
        "remote-node" => Is(PeerClass::OtherNode),
        "kube-apiserver" => Is(PeerClass::ApiServer),
        "ingress" => All(vec![WORLD, PeerCondition::Unknown("the way through Cilium's own ingress".into(), 0)]),
        "health" | "init" | "none" | "unmanaged" => PeerCondition::NEVER,
        _ => return None,
    })
}

fn add_rules(
    rule: &SpecValue<'_>,
    fields: &RuleFields,
    (action, home): (RuleAction, &str),
    terms: &mut PolicyTerms,
    rules: &mut Vec<NetworkRule>,
) {
    let [to_ports, icmps, authentication, requires, lists @ ..] = rule.fields(*fields);
    if requires.has_items() {
        requires.report("is not simulated");
    }
    if lists.iter().filter(|list| list.has_items()).count() > 1 || icmps.has_items() && to_ports.has_items() {
        rule.report("combines fields that Cilium accepts only in separate rules");
    }
    let peers = lower_peers(&lists, action, home);
    terms.names_nodes |= lists[1].has_items();
    // A missing list stands for all peers, but an empty one for none. A rule without any field admits nothing.
    if lists[..5].iter().any(|list| list.is_set() && !list.has_items())
        || icmps.has_items()
        || peers.is_empty() && !to_ports.has_items()
    {
        return;
    }
    let [mode] = authentication.fields(["mode"]);
    let of_rule = (!matches!(mode.text(), "" | "disabled")).then(|| Inspection::Other("authentication", mode.digest()));
    let create = |peers, ports, inspection: Option<Inspection>| {
        let terms = RuleTerms { action, position: rule.position(), inspection: inspection.map(Box::new) };
        NetworkRule { peers, ports, terms }
    };
    let (mut plain, limit) = (Vec::new(), rules.len() + MAX_INSPECTIONS);
    for item in to_ports.items() {
        match lower_ports(&item, *fields == INGRESS, terms) {
            (ports, None) => plain.extend(ports),
            (_, Some(_)) if action == RuleAction::Deny => item.report("has more than ports, unlike a denial"),
            (_, Some(_)) if rules.len() >= limit => item.report("is one of too many items with rules"),
            (ports, Some(Inspection::Http { admits_all: true, .. })) if of_rule.is_some() => plain.extend(ports),
            (ports, inspection) => rules.extend((!ports.is_empty()).then(|| create(peers.clone(), ports, inspection))),
        }
    }
    if !plain.is_empty() || !to_ports.has_items() {
        rules.push(create(peers, plain, of_rule));
    }
}

fn lower_peers(lists: &[SpecValue<'_>; 8], action: RuleAction, home: &str) -> Vec<NetworkPeer> {
    let [endpoints, nodes, entities, ranges, sets, groups, services, names] = lists;
    let mut peers = Vec::new();
    for selector in endpoints.items() {
        let labels = selector.selector();
        let is_reserved = labels.iter().any(|label| label.key.starts_with("reserved:"));
        let conditions: Vec<_> = labels.into_iter().map(lower_label).collect();
        let names = |owner| conditions.iter().any(|own| matches!(own, PeerCondition::Label(of, _) if *of == owner));
        peers.extend(
            names(LabelOwner::Cluster).then_some(NetworkPeer::Matching(PeerCondition::Is(PeerClass::OtherCluster))),
        );
        let home = Some(home).filter(|home| !home.is_empty() && !names(LabelOwner::Namespace));
        peers.push(if is_reserved {
            NetworkPeer::Matching(PeerCondition::All(conditions))
        } else {
            select_pods(conditions, home)
        });
    }
    peers.extend(
        ranges.items().filter_map(|range| Some(NetworkPeer::Block { cidr: range.range()?, except: Vec::new() })),
    );
    for set in sets.items() {
        let [cidr, except, group, selector] = set.fields(["cidr", "except", "cidrGroupRef", "cidrGroupSelector"]);
        if group.is_set() || selector.is_set() {
            peers.push(NetworkPeer::Matching(doubt_within(WORLD, "a CiliumCIDRGroup", &set)));
        } else if let Some(cidr) = cidr.range() {
            let read =
                |hole: SpecValue<'_>| hole.require(hole.range().filter(|own| cidr.contains(own)), "is not within cidr");
            peers.push(NetworkPeer::Block { cidr, except: except.items().filter_map(read).collect() });
        }
    }
    let mut add = |condition| peers.push(NetworkPeer::Matching(condition));
    entities
        .items()
        .filter_map(|name| name.require(find_entity(name.text()), "is an unknown entity"))
        .for_each(&mut add);
    services.items().map(|service| lower_service(&service, action)).for_each(&mut add);
    for selector in nodes.items() {
        add(doubt_within(any_node(), "the labels of nodes", &selector));
    }
    for (list, what) in [(groups, "the groups of a cloud"), (names, "the addresses behind toFQDNs")] {
        for item in list.items() {
            add(doubt_within(WORLD, what, &item));
        }
    }
    peers
}

fn lower_service(service: &SpecValue<'_>, action: RuleAction) -> PeerCondition {
    let [named, selected] = service.fields(["k8sService", "k8sServiceSelector"]);
    let ([name, namespace], [_, scope]) =
        (named.fields(["serviceName", "namespace"]), selected.fields(["selector", "namespace"]));
    match scope.text() {
        // Cilium resolves Services only in the rules that admit.
        _ if action == RuleAction::Deny => {
            PeerCondition::Unknown("the effect of toServices in a denial".into(), service.digest())
        }
        _ if !selected.is_set() => {
            PeerCondition::SelectedBy(ObjectKey { namespace: to_name(namespace.text()), name: to_name(name.text()) })
        }
        "" => PeerCondition::Unknown("the labels of Services".into(), service.digest()),
        scope => {
            doubt_within(PeerCondition::Any(vec![require_namespace(scope), WORLD]), "the labels of Services", service)
        }
    }
}

/// Lowers an item of `toPorts`.
fn lower_ports(
    item: &SpecValue<'_>,
    is_ingress: bool,
    terms: &mut PolicyTerms,
) -> (Vec<NetworkPort>, Option<Inspection>) {
    const FIELDS: [&str; 6] = ["ports", "rules", "terminatingTLS", "originatingTLS", "serverNames", "listener"];
    let [ports, rules, others @ ..] = item.fields(FIELDS);
    let mut all = Vec::new();
    for entry in ports.items() {
        let [port, last, protocol] = entry.fields(["port", "endPort", "protocol"]);
        let transports = match protocol.text() {
            "" | "ANY" => &TRANSPORTS[..],
            "TCP" => &TRANSPORTS[..1],
            "UDP" => &TRANSPORTS[1..2],
            "SCTP" => &TRANSPORTS[2..],
            "AH" | "ESP" | "GRE" | "IGMP" | "IPIP" | "IPV6" | "VRRP" => continue,
            _ => protocol.require(None, "has an unknown value").unwrap_or_default(),
        };
        let ports = match port.small_number() {
            Some(_) if last.is_set() && last.small_number() != Some(0) => port.ports_to(&last),
            Some(0) => Some(PortSelection::All),
            Some(number) => Some(PortSelection::Range(number, number)),
            None => port.named_port(),
        };
        all.extend(transports.iter().filter_map(|&transport| Some(NetworkPort { transport, ports: ports.clone()? })));
    }
    let other = others
        .iter()
        .position(SpecValue::is_set)
        .map(|position| Inspection::Other(FIELDS[2 + position], item.digest()));
    let lists = rules.fields(["http", "dns", "kafka", "l7", "l7proto"]);
    let (has_http, has_dns) = (lists[0].has_items(), lists[1].has_items());
    terms.needs_proxy |= has_http || has_dns;
    let is_range = |port: &NetworkPort| matches!(port.ports, PortSelection::Range(first, last) if first != last);
    let refusals = [
        (
            has_http && all.iter().any(|port| port.transport != TRANSPORTS[0]),
            "needs the protocol TCP beside rules.http",
        ),
        (has_http && lists[0].items().any(|rule| rule.is_false()), "has an invalid regular expression"),
        (has_http && has_dns, "has rules of two protocols"),
        (has_dns && is_ingress, "has rules.dns for ingress"),
        (has_dns && (all.is_empty() || all.iter().any(is_range)), "needs single ports beside rules.dns"),
        ((has_http || has_dns) && all.iter().any(|port| port.ports == PortSelection::All), "has rules for port 0"),
        (others[3].is_set() && (is_ingress || has_http || has_dns), "has a listener beside rules or for ingress"),
        (others[2].has_items() && (has_http || has_dns) && !others[0].is_set(), "needs terminatingTLS"),
        (ports.items().nth(MAX_PORTS).is_some(), "has more than 40 ports"),
    ];
    if let Some((_, why)) = refusals.iter().find(|(applies, _)| *applies) {
        item.report(&format!("{why}, so Cilium refuses the policy"));
    }
    (all, other.or_else(|| lower_inspection(&rules, &lists)))
}

fn lower_inspection(rules: &SpecValue<'_>, [http, dns, others @ ..]: &[SpecValue<'_>; 5]) -> Option<Inspection> {
    if http.has_items() {
        return Some(Inspection::Http {
            admits_all: http.items().any(|rule| rule.is_empty_map()),
            digest: http.digest(),
        });
    }
    let mut patterns = Vec::new();
    for rule in dns.items() {
        patterns.extend(
            rule.fields(["matchName", "matchPattern"]).iter().filter(|own| own.is_set()).map(|own| to_name(own.text())),
        );
    }
    let is_filter = !patterns.is_empty() && patterns.iter().all(|pattern| !pattern.trim_matches('*').is_empty());
    others
        .iter()
        .any(SpecValue::is_set)
        .then(|| Inspection::Other("rules", rules.digest()))
        .or(is_filter.then_some(Inspection::Dns(patterns)))
}
