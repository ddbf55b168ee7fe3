//! Describes connections by their workloads instead of their pods, so that a connection can be evaluated after its pods
//! are gone. A weekly job, for example, has no pod for most of the week.

use crate::mesh::facts::{Delta, Fact, Kind, ObjectKey, Pod, PodIps, Workload};
use crate::mesh::index::{AddressOwner, Index};
use crate::mesh::index::{Attribution, DataplaneMode, PodIdentity};
use crate::net::{Endpoint, Ktime, Name};
use crate::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use rustc_hash::FxHashMap as HashMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

/// All connections of one client to one destination port with the same first bytes. Istio treats them alike.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct DistinctConnection {
    pub client: Peer,
    pub server: Peer,
    pub port: u16,
    pub sends: SentBytes,
    /// The user ID of the client's socket, as in [`Call`].
    pub uid: Option<u32>,
}

/// The client or the server of connections.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Peer {
    Workload {
        namespace: Name,
        workload: Workload,
        mesh: DataplaneMode,
    },
    /// The cluster IP of a Service.
    Service(ObjectKey),
    Node(Name),
    /// An address with an unknown owner. Also used for a destination outside the cluster if the client's first bytes
    /// contain no Host or SNI.
    Address(IpAddr),
    /// Any client outside the cluster. Also used for a destination outside the cluster if the client's first bytes
    /// contain a Host or SNI. In that case, [`SentBytes::name`] identifies the destination.
    Outside,
}

/// The first bytes of a client. This has the same content as [`ClientBytes`], but needs less memory.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct SentBytes {
    pub kind: SentKind,
    /// The Host or the SNI. If the name is the destination's IP address, the placeholder [`DESTINATION_IP`] replaces
    /// the address.
    pub name: Option<Name>,
    /// Whether the Host or SNI is unknown, because the probes read only a part of the first bytes and did not find the
    /// name there.
    pub is_name_unseen: bool,
    /// The protocols of a ClientHello, separated by commas.
    pub alpn: Option<Name>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum SentKind {
    Unknown,
    Nothing,
    Http,
    Http2,
    Tls,
    Other,
}

/// The placeholder for the destination's address in a Host. The placeholder contains a space, so it cannot be a real
/// Host.
const DESTINATION_IP: &str = "destination ip";

/// The pods of each workload.
#[derive(Debug)]
pub struct WorkloadPods {
    pods: HashMap<(Name, Workload), Vec<Arc<Pod>>>,
}

/// A client or server that is missing from the facts. Its connections cannot be evaluated.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum UnresolvedPeer {
    Client(Peer),
    Server(Peer),
    /// The connection was between two pods of this workload, but the workload has only one pod now.
    Replica(Peer),
}

impl DistinctConnection {
    /// Describes connections to the address `to`, which belongs to `server`.
    pub fn new(client: Peer, server: Peer, to: Endpoint, sends: &ClientBytes, uid: Option<u32>) -> Self {
        let sends = SentBytes::new(sends, Some(to.ip));
        // A service on the internet can have many addresses, so its name (Host or SNI) identifies it better. The
        // address identifies the server only if the client sent no name.
        let has_name = sends.name.as_deref().is_some_and(|name| !name.starts_with(DESTINATION_IP));
        let server = if server == Peer::Outside && !has_name { Peer::Address(to.ip) } else { server };
        Self { client, server, port: to.port, sends, uid }
    }

    /// Returns the call as it would be made now. `last_address` is the address that the client called most recently.
    /// The call goes to this address if the address still belongs to `self.server`.
    ///
    /// If the client and the server are the same workload, the call is between two different pods. The inventory omits
    /// a pod's calls to itself, so we know that the original connection was between two pods too.
    pub fn to_call(
        &self,
        index: &Index,
        pods: &WorkloadPods,
        last_address: Option<IpAddr>,
    ) -> Result<Call, UnresolvedPeer> {
        let no_client = || UnresolvedPeer::Client(self.client.clone());
        let no_server = || UnresolvedPeer::Server(self.server.clone());
        let server_pod = pods.find_server(&self.server, last_address);
        let from = match &self.client {
            Peer::Workload { .. } => CallSource::Pod(pods.find_client(&self.client, server_pod)?.key.clone()),
            Peer::Service(_) | Peer::Outside => CallSource::Ip(OUTSIDE),
            Peer::Node(name) => CallSource::Ip(index.node_address(name).ok_or_else(no_client)?),
            Peer::Address(ip) => CallSource::Ip(*ip),
        };
        let is_last = |ip: &IpAddr| Some(*ip) == last_address;
        let ip = match &self.server {
            Peer::Workload { .. } => {
                let pod = server_pod.ok_or_else(no_server)?;
                pod.ips.iter().copied().find(is_last).or(pod.ips.first().copied()).ok_or_else(no_server)?
            }
            Peer::Service(key) => {
                let addresses = index.service(key).map_or_default(|service| &service.addresses[..]);
                let mut addresses = addresses.iter().map(ipnet::IpNet::addr);
                addresses.clone().find(is_last).or_else(|| addresses.next()).ok_or_else(no_server)?
            }
            Peer::Node(name) => index.node_address(name).ok_or_else(no_server)?,
            Peer::Address(ip) => *ip,
            Peer::Outside => last_address.unwrap_or(OUTSIDE),
        };
        let to = Endpoint::new(ip, self.port);
        Ok(Call {
            from,
            to,
            sends: self.sends.to_client_bytes(to.ip),
            uid: self.uid,
            request: None,
            circumstances: Circumstances { any_request: true, ..Circumstances::default() },
        })
    }

    /// Returns the namespace of the server. For a call to a NodePort, this is the namespace of the port's Service.
    pub fn server_namespace<'a>(&'a self, index: &'a Index) -> Option<&'a Name> {
        match &self.server {
            Peer::Workload { namespace, .. } | Peer::Service(ObjectKey { namespace, .. }) => Some(namespace),
            Peer::Node(node) => {
                index.forwarded_port(AddressOwner::Node(node), self.port).map(|(service, _)| &service.key.namespace)
            }
            Peer::Address(_) | Peer::Outside => None,
        }
    }
}

/// An address outside of every cluster (TEST-NET-1).
const OUTSIDE: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

impl Peer {
    /// Returns the owner of an address.
    pub fn new(ip: IpAddr, owner: &Attribution) -> Self {
        match owner {
            Attribution::Pod(identity) | Attribution::Tombstone(identity) => identity.into(),
            Attribution::Service(key) => Peer::Service(key.clone()),
            Attribution::Node(name) => Peer::Node(name.clone()),
            Attribution::External => Peer::Outside,
            Attribution::Unknown(_) => Peer::Address(ip),
        }
    }

    /// Returns the namespace. For a peer without a namespace, returns `node`, `unknown` or `external`.
    pub fn namespace(&self) -> Name {
        match self {
            Peer::Workload { namespace, .. } => namespace.clone(),
            Peer::Service(key) => key.namespace.clone(),
            Peer::Node(_) => "node".into(),
            Peer::Address(_) => "unknown".into(),
            Peer::Outside => "external".into(),
        }
    }
}

impl From<&PodIdentity> for Peer {
    fn from(PodIdentity { pod, workload, mesh, node: _ }: &PodIdentity) -> Self {
        Peer::Workload { namespace: pod.namespace.clone(), workload: workload.clone(), mesh: *mesh }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Peer::Workload { namespace, workload, mesh: _ } => write!(f, "{namespace}/{}", workload.name),
            Peer::Service(key) => write!(f, "svc/{key}"),
            Peer::Node(name) => write!(f, "node/{name}"),
            Peer::Address(ip) => write!(f, "{ip}"),
            Peer::Outside => f.write_str("outside the cluster"),
        }
    }
}

impl fmt::Display for UnresolvedPeer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UnresolvedPeer::Client(peer) => write!(f, "{peer}, the client, is not among the facts"),
            UnresolvedPeer::Server(peer) => write!(f, "{peer}, the destination, does not exist any more"),
            UnresolvedPeer::Replica(peer) => write!(f, "the call was between replicas, but {peer} has only one pod"),
        }
    }
}

impl SentBytes {
    /// Describes the first bytes of a client. If the Host or SNI is the address `destination`, the placeholder
    /// `DESTINATION_IP` is stored instead of the address.
    pub fn new(sends: &ClientBytes, destination: Option<IpAddr>) -> Self {
        let of_kind = |kind| Self { kind, name: None, is_name_unseen: false, alpn: None };
        let with_name = |kind, name: &MaybeKnown<Option<Name>>| match name {
            MaybeKnown::Known(name) => {
                let hide = |name: &Name| destination.map_or_else(|| name.clone(), |ip| hide_ip(name, ip));
                Self { name: name.as_ref().map(hide), ..of_kind(kind) }
            }
            MaybeKnown::Unknown => Self { is_name_unseen: true, ..of_kind(kind) },
        };
        match sends {
            ClientBytes::Unknown => of_kind(SentKind::Unknown),
            ClientBytes::Nothing => of_kind(SentKind::Nothing),
            ClientBytes::Other => of_kind(SentKind::Other),
            ClientBytes::Http { http2, host } => with_name(if *http2 { SentKind::Http2 } else { SentKind::Http }, host),
            ClientBytes::Tls { sni, alpn } => {
                Self { alpn: (!alpn.is_empty()).then(|| alpn.join(",").into()), ..with_name(SentKind::Tls, sni) }
            }
        }
    }

    pub fn to_client_bytes(&self, destination: IpAddr) -> ClientBytes {
        let name = || match &self.name {
            _ if self.is_name_unseen => MaybeKnown::Unknown,
            name => MaybeKnown::Known(name.as_ref().map(|name| show_ip(name, destination))),
        };
        match self.kind {
            SentKind::Unknown => ClientBytes::Unknown,
            SentKind::Nothing => ClientBytes::Nothing,
            SentKind::Other => ClientBytes::Other,
            SentKind::Http | SentKind::Http2 => ClientBytes::Http { http2: self.kind == SentKind::Http2, host: name() },
            SentKind::Tls => {
                let alpn = self.alpn.as_deref().unwrap_or_default().split(',').filter(|name| !name.is_empty());
                ClientBytes::Tls { sni: name(), alpn: alpn.map(Name::from).collect() }
            }
        }
    }

    /// Returns whether the first bytes were read, including the name that decides the route.
    pub fn is_known(&self) -> bool {
        self.kind != SentKind::Unknown && !self.is_name_unseen
    }
}

impl SentKind {
    pub const ALL: [SentKind; 6] =
        [SentKind::Unknown, SentKind::Nothing, SentKind::Http, SentKind::Http2, SentKind::Tls, SentKind::Other];

    /// Returns the name of this kind, such as `http`, as it appears in the field `send` of the public JSON.
    pub const fn code(self) -> &'static str {
        match self {
            SentKind::Unknown => "unknown",
            SentKind::Nothing => "none",
            SentKind::Http => "http",
            SentKind::Http2 => "http2",
            SentKind::Tls => "tls",
            SentKind::Other => "tcp",
        }
    }
}

/// Replaces the destination's address in a Host by `DESTINATION_IP`, because the address differs between the pods of a
/// workload.
fn hide_ip(name: &Name, destination: IpAddr) -> Name {
    if !name.starts_with(|first: char| first.is_ascii_digit() || first == '[') {
        return name.clone();
    }
    let ip = match destination {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    };
    match name.strip_prefix(&*ip) {
        Some(port) if port.is_empty() || port.starts_with(':') => format!("{DESTINATION_IP}{port}").into(),
        _ => name.clone(),
    }
}

fn show_ip(name: &Name, destination: IpAddr) -> Name {
    match (name.strip_prefix(DESTINATION_IP), destination) {
        (None, _) => name.clone(),
        (Some(port), IpAddr::V4(ip)) => format!("{ip}{port}").into(),
        (Some(port), IpAddr::V6(ip)) => format!("[{ip}]{port}").into(),
    }
}

/// Restores deleted client pods in `index`, so that their connections can still be evaluated. `ended` contains the
/// copies of client pods that an inventory has kept. A copy is skipped if its name is taken, or if the cluster still
/// has a pod of its workload. Each added pod is marked as gone and has no address.
pub fn restore_ended_pods<'p>(index: &mut Index, ended: impl IntoIterator<Item = &'p Arc<Pod>>, as_of: Ktime) {
    let known = WorkloadPods::new(index);
    for pod in ended {
        let has_workload = known.pods.contains_key(&(pod.key.namespace.clone(), pod.workload.clone()));
        if !has_workload && index.known_pod(&pod.key).is_none() {
            let ended = Pod { gone: true, ready: false, ips: PodIps::default(), ..Pod::clone(pod) };
            index.apply(as_of, &Delta::Upsert(Box::new(Fact::Pod(ended))));
        }
    }
}

/// Adds a second pod to each of these workloads that has only one, so that a call between its pods can be evaluated.
/// The old and the new pod of a rollout make such calls. The copy is marked as gone and has no address.
pub fn restore_replicas<'p>(index: &mut Index, workloads: impl IntoIterator<Item = &'p Peer>, as_of: Ktime) {
    let mut workloads = workloads.into_iter().peekable();
    if workloads.peek().is_none() {
        return;
    }
    let known = WorkloadPods::new(index);
    for peer in workloads {
        let Peer::Workload { namespace, workload, .. } = peer else { continue };
        let Some([pod]) = known.pods.get(&(namespace.clone(), workload.clone())).map(Vec::as_slice) else { continue };
        // No real pod has a name with a space.
        let key = ObjectKey { namespace: namespace.clone(), name: format!("{} (replica)", pod.key.name).into() };
        let uid = key.to_string().as_str().into();
        let copy = Pod { key, uid, gone: true, ready: false, ips: PodIps::default(), ..Pod::clone(pod) };
        index.apply(as_of, &Delta::Upsert(Box::new(Fact::Pod(copy))));
    }
}

impl WorkloadPods {
    pub fn new(index: &Index) -> Self {
        let mut pods: HashMap<(Name, Workload), Vec<Arc<Pod>>> = HashMap::default();
        for pod in index.keys(Kind::Pod).iter().filter_map(|key| index.pod(key)) {
            pods.entry((pod.key.namespace.clone(), pod.workload.clone())).or_default().push(Arc::clone(pod));
        }
        for pods in pods.values_mut() {
            pods.sort_by(|a, b| (a.gone, !a.ready, &a.key.name).cmp(&(b.gone, !b.ready, &b.key.name)));
        }
        Self { pods }
    }

    /// Returns whether a pod of `peer` that existed at this time, in seconds since the epoch, still runs. Returns `true`
    /// if `peer` is no workload.
    pub fn has_pod_since(&self, peer: &Peer, time: i64) -> bool {
        !matches!(peer, Peer::Workload { .. })
            || self.find(peer, |pod| !pod.gone && i64::from(pod.created.0) <= time).is_some()
    }

    /// Returns a pod of the workload `peer` that still exists and has an address. Prefers the pod with `last_address`.
    fn find_server(&self, peer: &Peer, last_address: Option<IpAddr>) -> Option<&Arc<Pod>> {
        let called = last_address.and_then(|ip| self.find(peer, |pod| !pod.gone && pod.ips.contains(&ip)));
        called.or_else(|| self.find(peer, |pod| !pod.gone && !pod.ips.is_empty()))
    }

    /// Returns a pod of the workload `peer` other than `server`. The returned pod may have ended already (`Pod::gone`).
    fn find_client(&self, peer: &Peer, server: Option<&Arc<Pod>>) -> Result<&Arc<Pod>, UnresolvedPeer> {
        let is_server = |pod: &Pod| server.is_some_and(|server| server.key == pod.key);
        match self.find(peer, |pod| !is_server(pod)) {
            Some(pod) => Ok(pod),
            None if self.find(peer, is_server).is_some() => Err(UnresolvedPeer::Replica(peer.clone())),
            None => Err(UnresolvedPeer::Client(peer.clone())),
        }
    }

    /// Returns a suitable pod of the workload `peer`. Prefers a pod with the same data plane mode as `peer`, such as
    /// sidecar or ambient.
    fn find(&self, peer: &Peer, is_suitable: impl Fn(&Pod) -> bool) -> Option<&Arc<Pod>> {
        let Peer::Workload { namespace, workload, mesh } = peer else { return None };
        let pods = self.pods.get(&(namespace.clone(), workload.clone()))?;
        let suitable = || pods.iter().filter(|pod| is_suitable(pod));
        suitable().find(|pod| PodIdentity::of(pod).mesh == *mesh).or_else(|| suitable().next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adapts_the_host_to_the_address_of_another_pod() {
        let host = |host: &str| ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(host.into())) };
        let (one, other) = ("10.0.0.1".parse().expect("an address"), "fd00::2".parse().expect("an address"));
        for (sends, at_other) in [
            (host("10.0.0.1"), host("[fd00::2]")),
            (host("10.0.0.1:9300"), host("[fd00::2]:9300")),
            (host("10.0.0.10"), host("10.0.0.10")),
            (host("db.data:9300"), host("db.data:9300")),
            (
                ClientBytes::Http { http2: true, host: MaybeKnown::Unknown },
                ClientBytes::Http { http2: true, host: MaybeKnown::Unknown },
            ),
            (ClientBytes::Unknown, ClientBytes::Unknown),
            (ClientBytes::Nothing, ClientBytes::Nothing),
            (ClientBytes::Other, ClientBytes::Other),
        ] {
            let stored = SentBytes::new(&sends, Some(one));
            assert_eq!((stored.to_client_bytes(one), stored.to_client_bytes(other)), (sends, at_other));
        }
        let hello = ClientBytes::Tls {
            sni: MaybeKnown::Known(None),
            alpn: ["h2", "http/1.1"].map(Name::from).into_iter().collect(),
        };
        assert_eq!(SentBytes::new(&hello, Some(one)).to_client_bytes(one), hello);
    }
}
