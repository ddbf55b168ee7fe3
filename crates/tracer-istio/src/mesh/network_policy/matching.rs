//! Compares the subject and the rules of one policy with a connection.

use super::{NAMESPACE_NAME_LABEL, PlacedRule, PolicyDoubt, PolicyRefusal, WireConnection, WireEnd};
use crate::assumed::{is_assumed, is_stand_in};
use crate::mesh::facts::{
    Kind, LabelOwner, LabelSelector, Labels, NamedPort, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule,
    ObjectKey, PeerClass, PeerCondition, Pod, PolicyDirection, PortSelection, TextPlace,
};
use crate::mesh::index::Index;
use crate::net::{Name, PROBE_ADDRESSES};
use ipnet::IpNet;
use std::net::IpAddr;

/// The beginnings of the labels that Cilium leaves out of a pod's identity (`defaultLabelPrefixCfg`).
const HIDDEN_LABELS: [&str; 14] = [
    "annotation",
    "apps.kubernetes.io/pod-index",
    "batch.kubernetes.io/controller-uid",
    "batch.kubernetes.io/job-completion-index",
    "controller-revision-hash",
    "controller-uid",
    "etcd_node",
    "io.kubernetes",
    "k8s.io",
    "kubernetes.io",
    "pod-template-generation",
    "pod-template-hash",
    "statefulset.kubernetes.io/pod-name",
    "topology.kubernetes.io",
];

const UNKNOWN_PEER: RuleMatch = RuleMatch::Maybe(PolicyDoubt::UnknownPeer);

/// The result of comparing a part of a rule with a connection.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum RuleMatch {
    No,
    Maybe(PolicyDoubt),
    Yes,
}

/// A connection as the policies of one of its pods see it.
pub(super) struct SideView<'v> {
    pub(super) index: &'v Index,
    pub(super) connection: &'v WireConnection,
    pub(super) direction: PolicyDirection,
    pub(super) peer: &'v WireEnd,
    /// Whether Cilium enforces the policies. It settles most cases that Kubernetes leaves to the plugin.
    pub(super) is_cilium: bool,
}

/// Returns whether a policy of the pod's namespace, or of the cluster, may select the pod.
pub(crate) fn may_select(index: &Index, policy: &NetworkPolicy, pod: &Pod) -> bool {
    let is_cilium = || policy.terms.is_of_cilium() || index.cilium().is_some();
    (policy.pods.selects(&pod.labels) || is_cilium() && selects_visible(index, &policy.pods, pod))
        && match_subject(index, policy, pod) != RuleMatch::No
}

/// Returns whether a policy that may select the pod surely does, and is enforced as it is written.
pub(crate) fn surely_selects(index: &Index, policy: &NetworkPolicy, pod: &Pod) -> bool {
    !policy.is_partial && policy.pods.selects(&pod.labels) && match_subject(index, policy, pod) == RuleMatch::Yes
}

/// Returns whether a peer in this policy may stand for the pod, by its labels and its ServiceAccount.
pub(crate) fn may_name_client(index: &Index, policy: &NetworkPolicy, peer: &NetworkPeer, pod: &Pod) -> bool {
    match peer {
        NetworkPeer::Pods { namespaces, pods } => {
            let is_home = |selector| match_namespace(index, selector, &pod.key.namespace) == RuleMatch::Yes;
            pods.selects(&pod.labels) && namespaces.as_ref().map_or(policy.key.namespace == pod.key.namespace, is_home)
        }
        NetworkPeer::Matching(condition) => match_identity(index, condition, pod) != RuleMatch::No,
        NetworkPeer::Block { .. } => false,
    }
}

/// Compares a policy with a pod that has the labels which it selects.
pub(super) fn match_subject(index: &Index, policy: &NetworkPolicy, pod: &Pod) -> RuleMatch {
    let (terms, cilium) = (&policy.terms, index.cilium());
    let is_ignored = cilium.is_some_and(|cilium| cilium.ignored_kinds.contains(&terms.kind));
    let enforced = match (is_ignored, terms.is_of_cilium()) {
        _ if pod.host_network && (terms.kind != Kind::NetworkPolicy || cilium.is_some()) => RuleMatch::No,
        (true, true) => RuleMatch::No,
        // A second plugin may enforce the kinds of Kubernetes.
        (true, false) => RuleMatch::Maybe(PolicyDoubt::IgnoredKind(terms.kind)),
        (false, false) if cilium.is_none() => RuleMatch::Yes,
        (false, _) => find_refusal(index, policy).map_or_else(
            || doubt_hidden_labels(index, &policy.pods),
            |refusal| RuleMatch::Maybe(PolicyDoubt::Refused(refusal)),
        ),
    };
    terms.subject.iter().fold(enforced, |all, one| all.and(|| match_identity(index, one, pod)))
}

/// Returns the setting for lack of which Cilium refuses a policy of a kind that it enforces.
pub(super) fn find_refusal(index: &Index, NetworkPolicy { terms, .. }: &NetworkPolicy) -> Option<PolicyRefusal> {
    let cilium = index.cilium().filter(|own| !own.ignored_kinds.contains(&terms.kind))?;
    let (setting, feature) = if terms.names_nodes && !cilium.selects_nodes {
        ("enable-node-selector-labels", "a rule on the labels of nodes")
    } else if terms.needs_proxy && !cilium.has_proxy {
        ("enable-l7-proxy", "a rule on HTTP or DNS")
    } else {
        return None;
    };
    Some(PolicyRefusal { setting, feature })
}

/// Returns whether Cilium refuses a policy for lack of a setting.
pub(crate) fn is_refused(index: &Index, policy: &NetworkPolicy) -> bool {
    find_refusal(index, policy).is_some()
}

/// Returns whether a selector selects a pod that lacks the labels which Cilium may hide.
fn selects_visible(index: &Index, selector: &LabelSelector, pod: &Pod) -> bool {
    let find = |key: &Name| pod.labels.get(key).filter(|_| doubt_hidden_label(index, key) == RuleMatch::Yes);
    !selector.match_expressions.is_empty()
        && selector.match_labels.selects(&pod.labels)
        && selector.match_expressions.iter().all(|expression| expression.accepts(find(&expression.key)))
}

fn doubt_hidden_labels(index: &Index, selector: &LabelSelector) -> RuleMatch {
    let keys = selector.match_labels.iter().map(|(key, _)| key);
    let keys = keys.chain(selector.match_expressions.iter().map(|expression| &expression.key));
    keys.fold(RuleMatch::Yes, |all, key| all.and(|| doubt_hidden_label(index, key)))
}

fn doubt_hidden_label(index: &Index, key: &Name) -> RuleMatch {
    let is_hidden = HIDDEN_LABELS.iter().any(|start| key.starts_with(start))
        || index.cilium().is_some_and(|cilium| {
            cilium.hidden_labels.iter().any(|part| key.contains(part.as_str()))
                || !cilium.kept_labels.is_empty()
                    && !cilium.kept_labels.iter().any(|start| key.starts_with(start.as_str()))
        });
    if is_hidden { RuleMatch::Maybe(PolicyDoubt::HiddenLabel(key.clone())) } else { RuleMatch::Yes }
}

/// Evaluates the operators of a condition, and leaves its tests to `match_test`.
fn evaluate(condition: &PeerCondition, match_test: &dyn Fn(&PeerCondition) -> RuleMatch) -> RuleMatch {
    match condition {
        PeerCondition::All(parts) => {
            parts.iter().fold(RuleMatch::Yes, |all, one| all.and(|| evaluate(one, match_test)))
        }
        PeerCondition::Any(parts) => RuleMatch::any(parts.iter().map(|one| evaluate(one, match_test))),
        PeerCondition::PodOrSet(parts) => match match_test(&PeerCondition::Is(PeerClass::Pod)) {
            RuleMatch::No => {
                RuleMatch::Maybe(PolicyDoubt::Unsimulated("Calico's NetworkSets and HostEndpoints".into()))
            }
            is_pod => parts.iter().fold(is_pod, |all, one| all.and(|| evaluate(one, match_test))),
        },
        PeerCondition::Not(part) => evaluate(part, match_test).negate(),
        PeerCondition::Unknown(what, _) => RuleMatch::Maybe(PolicyDoubt::Unsimulated(what.clone())),
        test => match_test(test),
    }
}

/// Compares a condition with a pod, apart from any connection.
fn match_identity(index: &Index, condition: &PeerCondition, pod: &Pod) -> RuleMatch {
    evaluate(condition, &|test| match test {
        PeerCondition::Is(class) if *class != PeerClass::Ipv4 => (*class == PeerClass::Pod).into(),
        _ => match_label(index, test, &pod.key.namespace, Some(pod)),
    })
}

/// Compares the test of a label with a pod of this namespace, which may be unknown.
fn match_label(index: &Index, test: &PeerCondition, namespace: &Name, pod: Option<&Pod>) -> RuleMatch {
    let (owner, key) = match test {
        PeerCondition::Label(owner, expression) => (owner, &expression.key),
        PeerCondition::LabelPart(owner, key, ..) => (owner, key),
        _ => return UNKNOWN_PEER,
    };
    let value = match owner {
        LabelOwner::Pod => pod.map(|pod| pod.labels.get(key)).ok_or(PolicyDoubt::UnknownPeer),
        LabelOwner::Account => pod.map(|pod| Some(&pod.template.service_account)).ok_or(PolicyDoubt::UnknownPeer),
        LabelOwner::Namespace if *key == NAMESPACE_NAME_LABEL => Ok(Some(namespace)),
        LabelOwner::Namespace => index
            .namespace(namespace)
            .map(|own| own.labels.get(key))
            .ok_or_else(|| PolicyDoubt::UnknownNamespace(namespace.clone())),
        LabelOwner::Cluster => index
            .cilium()
            .map(|cilium| Some(&cilium.cluster))
            .ok_or_else(|| PolicyDoubt::Unsimulated("the cluster's name in ConfigMap cilium-config".into())),
    };
    match (value, test) {
        (Err(doubt), _) => RuleMatch::Maybe(doubt),
        (Ok(value), PeerCondition::Label(_, expression)) => expression.accepts(value).into(),
        (Ok(Some(value)), PeerCondition::LabelPart(_, _, place, part)) => RuleMatch::from(match place {
            TextPlace::Start => value.starts_with(part.as_str()),
            TextPlace::End => value.ends_with(part.as_str()),
            TextPlace::Anywhere => value.contains(part.as_str()),
        }),
        _ => RuleMatch::No,
    }
}

impl<'v> SideView<'v> {
    pub(super) fn new(
        index: &'v Index,
        connection: &'v WireConnection,
        direction: PolicyDirection,
        probe: Option<&'v WireEnd>,
        policies: &[&NetworkPolicy],
    ) -> Self {
        let is_cilium = index.cilium().is_some() || policies.iter().any(|policy| policy.terms.is_of_cilium());
        Self {
            index,
            connection,
            direction,
            peer: probe.unwrap_or(connection.subject_and_peer(direction).1),
            is_cilium,
        }
    }

    pub(super) fn match_rule(&self, found: PlacedRule<'_>) -> RuleMatch {
        self.connection.match_ports(found.rule).and(|| self.match_peers(found))
    }

    pub(super) fn match_peers(&self, PlacedRule { policy, rule, .. }: PlacedRule<'_>) -> RuleMatch {
        if rule.peers.is_empty() {
            return RuleMatch::Yes;
        }
        let matched = RuleMatch::any(rule.peers.iter().map(|peer| self.match_peer(policy, peer)));
        let of_host =
            || self.find_host_doubt().filter(|_| self.is_plain(policy) || self.direction == PolicyDirection::Ingress);
        let doubt = || of_host().or(self.connection.node_port.is_some().then_some(PolicyDoubt::NodePort));
        matched.and(|| doubt().map_or(RuleMatch::Yes, RuleMatch::Maybe))
    }

    /// Compares one peer of a rule, without the doubts that hold for all peers.
    pub(super) fn match_peer(&self, policy: &NetworkPolicy, peer: &NetworkPeer) -> RuleMatch {
        let (end, is_plain) = (self.peer, self.is_plain(policy));
        match peer {
            NetworkPeer::Block { cidr, except } if is_plain => match_block(*cidr, except, end),
            NetworkPeer::Block { cidr, except } => except
                .iter()
                .fold(self.match_range(*cidr, end), |all, one| all.and(|| self.match_range(*one, end).negate())),
            NetworkPeer::Pods { .. } if !is_plain && end.node().is_some() => RuleMatch::No,
            NetworkPeer::Pods { namespaces, pods } => match_pods(self, policy, namespaces.as_ref(), pods)
                .and(|| if self.is_cilium { doubt_hidden_labels(self.index, pods) } else { RuleMatch::Yes }),
            NetworkPeer::Matching(condition) => evaluate(condition, &|test| self.match_test(test, end)),
        }
    }

    /// Returns whether only the rules of Kubernetes are known to apply to a policy.
    fn is_plain(&self, policy: &NetworkPolicy) -> bool {
        policy.terms.kind == Kind::NetworkPolicy && !self.is_cilium
    }

    /// Returns the doubt about a peer in a node's network.
    pub(super) fn find_host_doubt(&self) -> Option<PolicyDoubt> {
        self.peer.host_doubt().filter(|_| !self.is_cilium)
    }

    fn subject(&self) -> &WireEnd {
        self.connection.subject_and_peer(self.direction).0
    }

    fn match_test(&self, test: &PeerCondition, end: &WireEnd) -> RuleMatch {
        match (test, end) {
            (PeerCondition::Is(class), _) => self.match_class(*class, end),
            (PeerCondition::Range(range), _) => self.match_range(*range, end),
            (PeerCondition::Port(port), _) => self.connection.match_port(port),
            (PeerCondition::Subject(part), _) => evaluate(part, &|test| self.match_test(test, self.subject())),
            (PeerCondition::SelectedBy(service), _) => self.match_selection(service, end),
            (PeerCondition::EndpointOf(service), _) => {
                self.match_endpoint(service, end, std::ptr::eq(end, &raw const self.connection.to))
            }
            (_, WireEnd::Pod(pod, _)) if !pod.host_network => {
                let matched = match_label(self.index, test, &pod.key.namespace, Some(pod));
                match test {
                    PeerCondition::Label(LabelOwner::Pod, label)
                        if self.is_cilium && matched != label.accepts(None).into() =>
                    {
                        Some(doubt_hidden_label(self.index, &label.key))
                            .filter(|own| *own != RuleMatch::Yes)
                            .unwrap_or(matched)
                    }
                    _ => matched,
                }
            }
            (_, WireEnd::Unknown { namespace: Some(name), .. }) => match_label(self.index, test, name, None),
            (_, WireEnd::Unknown { .. }) => UNKNOWN_PEER,
            _ => RuleMatch::No,
        }
    }

    fn match_class(&self, class: PeerClass, end: &WireEnd) -> RuleMatch {
        match (class, end, end.node()) {
            (PeerClass::AnyForCilium, ..) => {
                RuleMatch::from(self.is_cilium).and(|| match self.match_class(PeerClass::Pod, end) {
                    RuleMatch::No => RuleMatch::Yes,
                    _ => RuleMatch::Maybe(PolicyDoubt::CiliumDiffers("match more pods than a rule names")),
                })
            }
            (PeerClass::OtherCluster, ..) if self.index.cilium().is_some_and(|own| own.is_alone) => RuleMatch::No,
            (PeerClass::OtherCluster, ..) => self
                .match_class(PeerClass::World, end)
                .and(|| RuleMatch::Maybe(PolicyDoubt::Unsimulated("the pods of other clusters".into()))),
            (PeerClass::Ipv4, ..) => end.ip().or(self.subject().ip()).map_or(UNKNOWN_PEER, |ip| ip.is_ipv4().into()),
            (_, WireEnd::Unknown { namespace: None, .. }, _) => UNKNOWN_PEER,
            (_, WireEnd::Pod(..) | WireEnd::Unknown { .. }, None) => (class == PeerClass::Pod).into(),
            (PeerClass::ApiServer, WireEnd::Outside(ip), _) if PROBE_ADDRESSES.contains(ip) => RuleMatch::No,
            (PeerClass::ApiServer, ..) => {
                let service = ObjectKey { namespace: "default".into(), name: "kubernetes".into() };
                if self.index.endpoint_slices(&service).is_empty() {
                    return RuleMatch::Maybe(PolicyDoubt::Unsimulated("the addresses of the API server".into()));
                }
                if *end == WireEnd::Unresolved { RuleMatch::No } else { self.match_endpoint(&service, end, false) }
            }
            (PeerClass::OwnNode | PeerClass::OtherNode, _, Some(node)) => {
                (self.subject().pod().is_some_and(|pod| pod.node == *node) == (class == PeerClass::OwnNode)).into()
            }
            (_, _, node) => (class == PeerClass::World && node.is_none()).into(),
        }
    }

    fn match_range(&self, range: IpNet, end: &WireEnd) -> RuleMatch {
        let has_address = match (self.index.cilium(), end.node()) {
            _ if !self.is_cilium => RuleMatch::Yes,
            (cilium, Some(_)) => cilium.is_some_and(|own| own.ranges_match_nodes).into(),
            (Some(cilium), None) if cilium.ranges_match_pods => RuleMatch::Yes,
            (_, None) => self.match_class(PeerClass::World, end),
        };
        let is_pod = || self.match_class(PeerClass::Pod, end) == RuleMatch::Yes;
        has_address.and(|| match end.ip().filter(|ip| is_real(*ip)) {
            Some(ip) => range.contains(&ip).into(),
            None if is_pod() && !can_have_pods(range) => RuleMatch::No,
            None if range.prefix_len() > 0 && is_pod() => {
                RuleMatch::Maybe(PolicyDoubt::Unsimulated("the pod's address".into()))
            }
            None if range.prefix_len() > 0 => UNKNOWN_PEER,
            None if range.addr().is_ipv4() => self.match_class(PeerClass::Ipv4, end),
            None => self.match_class(PeerClass::Ipv4, end).negate(),
        })
    }

    /// Cilium takes the selector of a Service. Without one, it takes the endpoints as ranges.
    fn match_selection(&self, key: &ObjectKey, end: &WireEnd) -> RuleMatch {
        let Some(pod) = end.pod().filter(|pod| !pod.host_network) else {
            return match end {
                WireEnd::Unknown { .. } => self.match_endpoint(key, end, false),
                _ if self.index.service(key).is_some_and(|service| !service.selector.is_empty()) => RuleMatch::No,
                _ => self
                    .match_endpoint(key, end, false)
                    .and(|| end.ip().map_or(UNKNOWN_PEER, |ip| self.match_range(ip.into(), end))),
            };
        };
        let service = self.index.service(&ObjectKey { namespace: pod.key.namespace.clone(), name: key.name.clone() });
        let service = service.filter(|_| key.namespace.is_empty() || key.namespace == pod.key.namespace);
        service.is_some_and(|own| !own.selector.is_empty() && own.selector.selects(&pod.labels)).into()
    }

    fn match_endpoint(&self, key: &ObjectKey, end: &WireEnd, needs_port: bool) -> RuleMatch {
        let is_home = |namespace: &Name| key.namespace.is_empty() || key.namespace == *namespace;
        let Some(ip) = end.ip().filter(|ip| end.pod().is_some() || is_real(*ip)) else {
            let is_elsewhere = matches!(end, WireEnd::Unknown { namespace: Some(name), .. } if !is_home(name));
            return if is_elsewhere { RuleMatch::No } else { UNKNOWN_PEER };
        };
        if !key.namespace.is_empty() {
            self.index.need_network_policies(&key.namespace);
        }
        let mut ports = self.index.services_with_endpoint(ip);
        RuleMatch::from(ports.any(|(service, _, target)| {
            service.key.name == key.name
                && is_home(&service.key.namespace)
                && (!needs_port || target == self.connection.port)
        }))
    }
}

/// Returns whether a pod whose address is unknown may be in a range. Its IPv4 address is assumed not to be public.
fn can_have_pods(range: IpNet) -> bool {
    let private = [(10, 0, 8), (100, 64, 10), (172, 16, 12), (192, 168, 16), (198, 18, 15), (240, 0, 4)];
    let mut private =
        private.into_iter().map(|(first, second, bits)| IpNet::new_assert([first, second, 0, 0].into(), bits));
    range.addr().is_ipv6() || private.any(|own| own.contains(&range) || range.contains(&own))
}

/// Returns whether an address is more than a placeholder.
fn is_real(ip: IpAddr) -> bool {
    !is_assumed(ip) && !is_stand_in(ip)
}

impl WireConnection {
    pub(super) fn match_ports(&self, rule: &NetworkRule) -> RuleMatch {
        if rule.ports.is_empty() {
            return RuleMatch::Yes;
        }
        RuleMatch::any(rule.ports.iter().map(|port| self.match_port(port)))
    }

    fn match_port(&self, NetworkPort { transport, ports }: &NetworkPort) -> RuleMatch {
        match (ports, &self.to) {
            _ if *transport != self.transport => RuleMatch::No,
            (PortSelection::All, _) => RuleMatch::Yes,
            (PortSelection::Range(first, last), _) => (*first..=*last).contains(&self.port).into(),
            (PortSelection::Named(name), WireEnd::Pod(pod, _)) => {
                let called = NamedPort { name: name.clone(), number: self.port, transport: *transport };
                pod.template.named_ports.contains(&called).into()
            }
            (PortSelection::Named(_), WireEnd::Unknown { .. }) => RuleMatch::Maybe(PolicyDoubt::UnknownPeer),
            (PortSelection::Named(_), _) => RuleMatch::No,
        }
    }
}

fn match_block(cidr: IpNet, except: &[IpNet], end: &WireEnd) -> RuleMatch {
    let contains = |ip: &IpAddr| cidr.contains(ip) && !except.iter().any(|range| range.contains(ip));
    match end {
        WireEnd::Node(_, ip) | WireEnd::Pod(_, Some(ip)) if is_assumed(*ip) => UNKNOWN_PEER,
        WireEnd::Outside(ip) | WireEnd::Node(_, ip) => contains(ip).into(),
        WireEnd::Pod(_, Some(ip)) | WireEnd::Unknown { ip: Some(ip), .. } if !contains(ip) => RuleMatch::No,
        WireEnd::Pod(..) => RuleMatch::Maybe(PolicyDoubt::BlockCoversPod(cidr)),
        // Such a block usually means the internet. Its exceptions are the private ranges.
        WireEnd::Unresolved if cidr.prefix_len() == 0 && except.is_empty() => RuleMatch::Yes,
        WireEnd::Unresolved | WireEnd::Unknown { .. } => UNKNOWN_PEER,
    }
}

fn match_pods(
    view: &SideView<'_>,
    policy: &NetworkPolicy,
    namespaces: Option<&LabelSelector>,
    pods: &LabelSelector,
) -> RuleMatch {
    let (index, end) = (view.index, view.peer);
    let match_scope = |name: &Name| match namespaces {
        None => (*name == policy.key.namespace).into(),
        Some(selector) => match_namespace(index, selector, name),
    };
    match end {
        WireEnd::Pod(pod, _) => {
            RuleMatch::from(pods.selects(&pod.labels) || view.is_cilium && selects_visible(index, pods, pod))
                .and(|| match_scope(&pod.key.namespace))
        }
        WireEnd::Unknown { namespace: Some(name), .. } if pods.is_empty() => match_scope(name),
        WireEnd::Unknown { namespace: Some(name), .. } => match_scope(name).and(|| UNKNOWN_PEER),
        WireEnd::Unknown { namespace: None, .. } => UNKNOWN_PEER,
        WireEnd::Node(..) | WireEnd::Outside(_) | WireEnd::Unresolved => RuleMatch::No,
    }
}

/// Compares a selector with a namespace. Manifests lack the label with the name, and may lack the whole Namespace.
fn match_namespace(index: &Index, selector: &LabelSelector, name: &Name) -> RuleMatch {
    let labels: Option<&Labels> = index.namespace(name).map(|namespace| &namespace.labels);
    let value_of =
        |key: &str| if key == NAMESPACE_NAME_LABEL { Some(Some(name)) } else { labels.map(|all| all.get(key)) };
    let required = selector.match_labels.iter().map(|(key, value)| value_of(key).map(|found| found == Some(value)));
    let expressions = selector.match_expressions.iter();
    let expressions = expressions.map(|expression| value_of(&expression.key).map(|found| expression.accepts(found)));
    let unknown = || RuleMatch::Maybe(PolicyDoubt::UnknownNamespace(name.clone()));
    required.chain(expressions).fold(RuleMatch::Yes, |all, one| all.and(|| one.map_or_else(unknown, RuleMatch::from)))
}

impl RuleMatch {
    pub(super) fn and(self, other: impl FnOnce() -> Self) -> Self {
        match self {
            Self::No => Self::No,
            Self::Yes => other(),
            maybe @ Self::Maybe(_) => match other() {
                Self::No => Self::No,
                _ => maybe,
            },
        }
    }

    fn negate(self) -> Self {
        match self {
            Self::No => Self::Yes,
            Self::Yes => Self::No,
            maybe @ Self::Maybe(_) => maybe,
        }
    }

    fn any(matches: impl Iterator<Item = Self>) -> Self {
        let mut best = Self::No;
        for one in matches {
            match one {
                Self::Yes => return Self::Yes,
                Self::Maybe(_) if best == Self::No => best = one,
                _ => {}
            }
        }
        best
    }
}

impl From<bool> for RuleMatch {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}
