//! What other clusters depend on (`docs/clusters.md#changes-at-the-border`). Their objects and their callers are
//! unknown, so a change of it is a gap.

use super::access::may_admit_less;
use crate::mesh::facts::{
    FieldScope, Kind, NetworkPeer, NetworkPolicy, ObjectKey, Pod, PolicyDirection, ServerTlsMode,
};
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::certificate::list_certificates;
use crate::mesh::gateway::server::{AnyServer, find_gateways, find_service_targets};
use crate::mesh::hosts::{is_subset_of, list_patterns};
use crate::mesh::index::Index;
use crate::mesh::network_policy::{WireConnection, WireEnd};
use crate::mesh::xds::cluster::ClusterSni;
use crate::net::{Endpoint, Ktime, Name, OUTSIDE_CLIENT};
use crate::predict::predict;
use crate::verdict::Class;
use crate::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use ipnet::{IpAdd, IpNet};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

const UNKNOWN_CALLS: &str = "and the calls of other clusters are unknown";
/// The largest number of Services that one sentence names.
const MAX_NAMED: usize = 5;
/// The largest number of addresses that are tried as that of another cluster.
const MAX_TRIED: usize = 64;

/// The border in one state of the facts.
#[derive(Clone, Debug, Default)]
pub struct BorderState {
    /// The field that exposes each host on each port.
    hosts: BTreeMap<(u16, Name, Exposure), ObjectField>,
    /// The ports of Services that a call through an east-west gateway reaches.
    served: BTreeSet<(Name, u16)>,
    /// The ingress policies of each east-west gateway that do not admit all addresses.
    limits: BTreeMap<(ObjectKey, u16), Vec<NetworkPolicy>>,
    /// The digests of the settings that join clusters, for each object that can have some.
    settings: BTreeMap<(Kind, ObjectKey), BTreeMap<Name, u32>>,
    cluster_id: Option<Name>,
    network: Option<Name>,
    /// The namespace of istiod, if there may be other clusters.
    secrets_in: Option<Name>,
    /// The Secrets that gateways use.
    certificates: BTreeSet<ObjectKey>,
}

/// How far the facts show the way to a server. Files may end at any of these steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Exposure {
    Declared,
    HasPod,
    HasService,
}

impl BorderState {
    pub fn new(index: &Index, as_of: Ktime) -> Self {
        let mut state = Self {
            cluster_id: index.cluster_id().cloned(),
            network: index.network().cloned(),
            secrets_in: index.may_span_clusters().then(|| index.main_revision().istiod.key.namespace.clone()),
            certificates: list_certificates(index, as_of).into_iter().map(|(_, key)| key).collect(),
            ..Self::default()
        };
        for server in AnyServer::all(index).filter(|own| own.tls_mode() == Some(ServerTlsMode::AutoPassthrough)) {
            let mut exposure = Exposure::Declared;
            for pod in find_gateways(index) {
                let targets = find_service_targets(index, pod);
                let is_selected = !matches!(server, AnyServer::Istio(own, _) if !own.selector.selects(&pod.labels));
                let Some(port) = server.target_ports(index, &targets).pop().filter(|_| is_selected) else { continue };
                let has_service = targets.iter().any(|own| own.port == server.port());
                exposure = exposure.max(if has_service { Exposure::HasService } else { Exposure::HasPod });
                state.add_gateway(index, server, (pod, port), as_of);
            }
            for (_, host) in server.hosts() {
                state.hosts.insert((server.port(), host.into(), exposure), server.hosts_field());
            }
        }
        for kind in [Kind::ControlPlane, Kind::MeshConfig, Kind::Service] {
            for key in index.keys(kind) {
                let fields = index.left_out_of(kind, &key).into_iter().flat_map(|own| &own.unsimulated);
                let fields = fields.filter(|field| {
                    field.scope == FieldScope::PluginBalancer
                        || field.scope == FieldScope::Border && state.secrets_in.is_some()
                });
                let digests = fields.map(|field| (field.path.clone(), field.digest)).collect();
                state.settings.insert((kind, key), digests);
            }
        }
        state
    }

    fn add_gateway(&mut self, index: &Index, server: AnyServer<'_>, (pod, port): (&Arc<Pod>, u16), as_of: Ktime) {
        let is_admitted =
            |from| WireConnection::tcp(from, WireEnd::of_pod(pod, None), port).check(index).possible_denial().is_none();
        let policies = index.selecting_policies(pod, PolicyDirection::Ingress);
        if !is_admitted(WireEnd::Unresolved) {
            let workload = ObjectKey { namespace: pod.key.namespace.clone(), name: pod.workload.name.clone() };
            self.limits.insert((workload, port), policies.iter().copied().cloned().collect());
        }
        let peers = policies.iter().flat_map(|own| own.ingress.iter().flatten()).flat_map(|rule| &rule.peers);
        // Each range that remains of a block begins with the block, or right after an exception.
        let blocks = peers.filter_map(|peer| match peer {
            NetworkPeer::Block { cidr, except } => Some([cidr.network()].into_iter().chain(except.iter().map(follow))),
            _ => None,
        });
        let blocks = blocks.flatten().take(MAX_TRIED);
        let from = [OUTSIDE_CLIENT].into_iter().chain(blocks).find(|ip| is_admitted(WireEnd::Outside(*ip)));
        let (from, to) = (CallSource::Ip(from.unwrap_or(OUTSIDE_CLIENT)), Endpoint::new(pod.ips[0], port));
        for service in index.keys(Kind::Service).iter().filter_map(|key| index.service(key)) {
            let host = &service.hostname;
            let is_exposed = server.hosts().any(|(_, own)| is_subset_of(host, own));
            for own in service.ports.iter().filter(|own| is_exposed && !own.is_datagram()) {
                let sni = MaybeKnown::Known(Some(ClusterSni { port: own.number, subset: "", host }.format()));
                let alpn = [if own.protocol.is_http() { "istio-http/1.1" } else { "istio-peer-exchange" }, "istio"];
                let sends = ClientBytes::Tls { sni, alpn: alpn.into_iter().map(Name::from).collect() };
                let circumstances = Circumstances { any_request: true, ..Circumstances::default() };
                let call = Call { from: from.clone(), to, sends, uid: None, request: None, circumstances };
                if predict(index, &call, as_of).class != Class::Rejected {
                    self.served.insert((host.clone(), own.number));
                }
            }
        }
    }

    /// Returns a sentence for each difference that can break calls between clusters.
    pub fn describe_changes(&self, after: &Self) -> Vec<String> {
        let is_kept = |(port, host, was): &(u16, Name, Exposure)| {
            let enough =
                [Exposure::Declared, Exposure::HasPod, Exposure::HasService].into_iter().filter(|is| is >= was);
            list_patterns(host).any(|own| enough.clone().any(|is| after.hosts.contains_key(&(*port, own.clone(), is))))
        };
        let mut found = Vec::new();
        for ((port, host, _), field) in self.hosts.iter().filter(|(key, _)| !is_kept(key)) {
            found.push(format!("port {port} no longer exposes all of {host} ({field}), {UNKNOWN_CALLS}"));
        }
        for (id @ (gateway, port), policies) in after.limits.iter().filter(|_| !self.hosts.is_empty()) {
            let is_narrower = self.limits.get(id).is_none_or(|old| {
                let [old, new] = [old, policies].map(|all| all.iter().collect::<Vec<_>>());
                old != new && may_admit_less(&old, &new, PolicyDirection::Ingress)
            });
            found.extend(is_narrower.then(|| {
                format!("network policies may close port {port} of the east-west gateway {gateway}, {UNKNOWN_CALLS}")
            }));
        }
        let mut lost = self.served.difference(&after.served).map(|(host, port)| format!("{host}:{port}"));
        let named: Vec<_> = lost.by_ref().take(MAX_NAMED).collect();
        if found.is_empty() && !named.is_empty() {
            let more = Some(lost.count()).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
            let services = named.join(", ") + &more.unwrap_or_default();
            found.push(format!("the east-west gateway no longer reaches {services}, {UNKNOWN_CALLS}"));
        }
        let mut changed = Vec::new();
        for (id @ (kind, key), was) in &self.settings {
            let is = after.settings.get(id);
            let paths: BTreeSet<_> = was.keys().chain(is.into_iter().flat_map(BTreeMap::keys)).collect();
            let paths = paths.into_iter().filter(|path| was.get(*path) != is.and_then(|own| own.get(*path)));
            // The proxies of a deleted revision are a finding of their own.
            let paths = paths.filter(|_| is.is_some() || *kind == Kind::Service);
            changed.extend(paths.map(|path| format!("{path} in {} {key}", kind.api_name())));
        }
        let has_new_id = self.cluster_id.as_ref().zip(after.cluster_id.as_ref()).is_some_and(|(was, is)| was != is);
        changed.extend(has_new_id.then(|| "istiod's CLUSTER_ID".to_owned()));
        let has_new_network = self.secrets_in.is_some() && self.network != after.network;
        changed.extend(has_new_network.then(|| "the network of istiod's namespace".to_owned()));
        found.extend(changed.iter().map(|what| describe_setting(what)));
        found
    }

    /// Returns a sentence if istiod may reach another cluster with this Secret, or trust its workloads by it.
    pub fn describe_secret(&self, key: &ObjectKey, is_certificate: bool) -> Option<String> {
        let is_read = !is_certificate && !self.certificates.contains(key) || key.name == "cacerts";
        (is_read && self.secrets_in.as_ref() == Some(&key.namespace))
            .then(|| describe_setting(&format!("Secret {key}")))
    }
}

fn describe_setting(what: &str) -> String {
    format!("{what} may change, which can break calls between clusters and is not simulated")
}

/// Returns the first address after a range.
fn follow(range: &IpNet) -> IpAddr {
    match range {
        IpNet::V4(own) => own.broadcast().saturating_add(1).into(),
        IpNet::V6(own) => own.broadcast().saturating_add(1).into(),
    }
}
