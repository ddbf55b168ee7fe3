//! Turns a question with names into calls between pods and addresses.

use super::CallQuestion;
use super::outside_calls::{find_foreign_gaps, find_public_host};
use crate::command::facts::NOW;
use crate::names::{
    Destination, DestinationHost, DestinationPort, NameScope, OUTSIDE_ADDRESS, ObjectName, Target, Targets,
    captures_dns, find_targets, is_public_name,
};
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;
use tracer_api::Gap;
use tracer_istio::gap::GapKind;
use tracer_istio::gateway_calls::{find_entries, is_gateway_address};
use tracer_istio::mesh::dns::{NameAnswer, resolve};
use tracer_istio::mesh::facts::Pod;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::network_policy::{CutLifeline, find_cut_lifelines};
use tracer_istio::mesh::protocol::Protocol;
use tracer_istio::net::Endpoint;
use tracer_istio::net::OUTSIDE_CLIENT;
use tracer_istio::walk::outcome::{Call, CallSource, Caveat};

/// Up to this number of pairs of a client and a server, each pair becomes a call.
const ALL_PAIRS: usize = 1024;
/// The largest number of calls for one question.
const MAX_CALLS: usize = 100_000;

/// The calls that one question stands for.
#[derive(Clone, PartialEq, Debug)]
pub struct NamedCalls {
    /// At least one call. A workload or a headless Service gives calls for all of its pods.
    pub calls: Vec<Call>,
    /// How the names were understood, where an answer would not show it.
    pub notes: Vec<String>,
    /// Whether the client dials a DNS name.
    pub dials_name: bool,
    /// The gateways that may take the calls, and are not simulated.
    pub gaps: Vec<Gap>,
    /// Whether the name leads to no simulated gateway, or to another cluster.
    /// The one call then goes to a stand-in address, and has no verdict.
    pub is_unserved: bool,
}

/// The client of a call, with its pod if it is one.
type Client<'a> = (CallSource, Option<&'a Arc<Pod>>);

impl CallQuestion {
    /// Resolves the names in the question. The error describes what is wrong with the question, and what to do.
    pub fn to_calls(&self, index: &Index, scope: &NameScope) -> Result<NamedCalls, String> {
        let (question, to) = self.with_url()?;
        let mut notes = Vec::new();
        let clients = find_clients(index, scope, &question.from, &mut notes)?;
        let namespace = clients[0].1.map(|pod| &*pod.key.namespace).or(scope.namespace.as_deref());
        let targets = find_targets(index, scope, namespace, &to, NOW);
        let is_outside_client = clients[0].1.is_none();
        let public_host = find_public_host(&to).filter(|host| is_public_name(index, scope, namespace, host, NOW));
        let mut gaps = Vec::new();
        if let Some(host) = &public_host {
            let is_served = !find_entries(index, host, 443, NOW).is_empty();
            gaps = find_foreign_gaps(index, host);
            if question.from.is_empty() || is_outside_client && (is_served || !gaps.is_empty()) {
                return question.to_gateway_calls(index, &clients[0].0, &to, host);
            }
            // A ServiceEntry shows that the name is meant to lead out of the cluster.
            gaps.extend((is_served && !index.is_registered(host)).then(|| {
                let says =
                    format!("a gateway of this cluster has the host {host}, so the call may come back through it");
                Gap::new(GapKind::Gateway, says).with_remedy("ask about that part without --from")
            }));
        }
        let Targets { servers, host, notes: target_notes } = match targets {
            Ok(targets) => targets,
            Err(error) => return question.to_remote_call(index, &clients[0], &to, error),
        };
        notes.extend(target_notes);
        let request = question.request_head(index, Some(&to));
        let mut calls = Vec::new();
        for (client, server) in choose_pairs(&clients, &servers, &mut notes)? {
            let ((from, pod), (target, port)) = (&clients[client], &servers[server]);
            let to = Endpoint::new(target.address_for(index, pod.map(Arc::as_ref)), *port);
            calls.push(question.call_between(from.clone(), to, host.as_deref(), &request)?);
        }
        if question.from.is_empty() && !calls.iter().all(|call| is_gateway_address(index, call.to, NOW)) {
            return Err(
                "from is missing, and the destination is no gateway among the facts; name the client with --from"
                    .to_owned(),
            );
        }
        let dials_name = host.is_some();
        if let Some(host) = host.filter(|_| calls.iter().any(|call| call.to.ip == OUTSIDE_ADDRESS)) {
            notes.push(format!(
                "the facts have no address for {host}, so {OUTSIDE_ADDRESS} stands for a host outside the cluster; rules \
                 for its real address are not considered"
            ));
        }
        Ok(NamedCalls { calls, notes, dials_name, gaps, is_unserved: false })
    }

    /// Returns a call without a verdict if another cluster may have the name, and otherwise the resolver's `error`.
    fn to_remote_call(
        &self,
        index: &Index,
        (from, pod): &Client<'_>,
        to: &Destination,
        error: String,
    ) -> Result<NamedCalls, String> {
        let (DestinationHost::Dns(name), Some(pod)) = (&to.host, pod) else { return Err(error) };
        let resolution = resolve(index, &name.to_ascii_lowercase(), Some(&pod.key.namespace));
        let Some(clause) = resolution.describe_other_clusters(index) else { return Err(error) };
        // A name that cannot resolve, and means no Service of this cluster, is more likely mistyped.
        let is_meant = match resolution.answer {
            NameAnswer::NoAddress(..) => true,
            NameAnswer::NoService(_) => captures_dns(index, pod),
            _ => false,
        };
        let (Some(DestinationPort::Number(port)), true) = (&to.port, is_meant) else {
            return Err(format!("{error} ({clause})"));
        };
        let (address, request) = (Endpoint::new(OUTSIDE_ADDRESS, *port), self.request_head(index, Some(to)));
        let calls = vec![self.call_between(from.clone(), address, Some(name), &request)?];
        let why = resolution.describe_failure(index).unwrap_or_default();
        let gaps =
            vec![Gap::new(GapKind::Unsimulated, format!("{}: {why} here, and {clause}", Caveat::OTHER_CLUSTERS))];
        Ok(NamedCalls { calls, notes: Vec::new(), dials_name: true, gaps, is_unserved: true })
    }

    /// Returns the question with the protocol that its Service declares, and a note about this assumption. Returns
    /// `None` unless `call` dials the name of a Service with an HTTP port, and the question leaves the protocol open.
    ///
    /// `impact` assumes this only before a change: that can declare another protocol, but the client would stay the same.
    pub(in crate::command) fn with_declared_protocol(&self, index: &Index, call: &Call) -> Option<(Self, String)> {
        let to: Destination = self.send.is_none().then(|| self.to.parse().ok())??;
        if self.from.is_empty()
            || self.host.is_some()
            || to.scheme.is_some()
            || matches!(to.host, DestinationHost::Ip(_))
        {
            return None;
        }
        let AddressOwner::Service(service) = index.address_owner(call.to.ip, NOW) else { return None };
        let send = match service.port(call.to.port)?.protocol {
            Protocol::Http => "http",
            Protocol::Http2 => "http2",
            _ => return None,
        };
        let (name, port) = (service.display_name(), call.to.port);
        let note =
            format!("the client is assumed to send {send}, as {name} declares for port {port}; --send changes this");
        Some((Self { send: Some(send.to_owned()), ..self.clone() }, note))
    }

    /// Parses `to`, and returns the question with the values that its URL implies. Explicit values win.
    fn with_url(&self) -> Result<(Self, Destination), String> {
        let to: Destination = self.to.parse().map_err(|error| {
            // A URL can contain a password.
            let text = self.to.rsplit('@').next().unwrap_or_default();
            format!("to {:?} {error}", tracer_text::message(text))
        })?;
        let mut question = self.clone();
        question.send = question.send.or(to.send().map(str::to_owned));
        if super::question::is_http(question.send.as_deref()) || question.send.as_deref() == Some("tls") {
            question.path = question.path.or(to.path.clone());
        }
        if question.alpn.is_empty() && question.send.as_deref() == Some("tls") {
            question.alpn = to.alpn().iter().map(|name| (*name).to_owned()).collect();
        }
        Ok((question, to))
    }
}

/// Returns a client that cannot resolve the name that it dials, because NetworkPolicies cut it off from the cluster's
/// DNS. A proxy that captures DNS answers for the mesh's own names.
pub(in crate::command) fn find_cut_dns<'c>(
    index: &Index,
    calls: impl Iterator<Item = &'c Call>,
) -> Option<CutLifeline> {
    if !index.has_network_policies() {
        return None;
    }
    let mut seen = HashSet::new();
    calls.filter(|call| seen.insert(&call.from)).find_map(|call| {
        let pod = match &call.from {
            CallSource::Pod(key) => index.pod(key),
            CallSource::Ip(ip) => index.pod_at(ip.to_canonical(), NOW),
        }?;
        let needs_dns = call.to.ip == OUTSIDE_ADDRESS || !captures_dns(index, pod);
        find_cut_lifelines(index, pod).into_iter().find(|cut| needs_dns && !cut.is_of_istiod())
    })
}

/// Returns at least one client.
fn find_clients<'a>(
    index: &'a Index,
    scope: &NameScope,
    text: &str,
    notes: &mut Vec<String>,
) -> Result<Vec<Client<'a>>, String> {
    if let Some(ip) = text.parse::<IpAddr>().ok().or(text.is_empty().then_some(OUTSIDE_CLIENT)) {
        return Ok(vec![(CallSource::Ip(ip), index.pod_at(ip.to_canonical(), NOW))]);
    }
    let name: ObjectName = text.parse().map_err(|_| {
        let text = tracer_text::message(text);
        format!("from must be a pod, a workload or an IP, such as shop/web-0 or deploy/web, not {text:?}")
    })?;
    let found = scope.find_clients(index, &name)?;
    if found.service.is_some() {
        notes.push(format!("the clients are the pods that {} selects", found.describe()));
    }
    Ok(found.pods.into_iter().map(|pod| (CallSource::Pod(pod.key.clone()), Some(pod))).collect())
}

/// Returns the positions of the clients and servers that call each other.
///
/// A pod's call to itself is left out if there are other calls, because it takes another path than a call to a peer.
fn choose_pairs(
    clients: &[Client<'_>],
    servers: &[(Target<'_>, u16)],
    notes: &mut Vec<String>,
) -> Result<Vec<(usize, usize)>, String> {
    let (client_count, server_count) = (clients.len(), servers.len());
    let mut pairs: Vec<_> = if client_count.saturating_mul(server_count) <= ALL_PAIRS {
        (0..client_count).flat_map(|client| (0..server_count).map(move |server| (client, server))).collect()
    } else {
        let some_clients = choose_samples(clients.iter().map(|(_, pod)| *pod));
        let some_servers = choose_samples(servers.iter().map(|(target, _)| target.pod));
        if some_clients.len() * server_count + client_count * some_servers.len() > MAX_CALLS {
            return Err(format!("the question stands for more than {MAX_CALLS} calls; name one pod on either side"));
        }
        if some_clients.len() < client_count && some_servers.len() < server_count {
            notes.push(format!(
                "each of the {client_count} clients and {server_count} servers was simulated with each revision of the \
                 other side, but not with each of its pods"
            ));
        }
        let to_all = some_clients.iter().flat_map(|client| (0..server_count).map(move |server| (*client, server)));
        let from_all = some_servers.iter().flat_map(|server| (0..client_count).map(move |client| (client, *server)));
        to_all.chain(from_all).collect()
    };
    pairs.sort_unstable();
    pairs.dedup();
    let is_to_peer = |(client, server): &(usize, usize)| {
        clients[*client].1.zip(servers[*server].0.pod).is_none_or(|(client, server)| client.key != server.key)
    };
    if pairs.iter().any(is_to_peer) {
        pairs.retain(is_to_peer);
    }
    Ok(pairs)
}

/// Returns the positions of two pods of each revision. With two, each pod of the same workload has a peer among them.
fn choose_samples<'a>(pods: impl Iterator<Item = Option<&'a Arc<Pod>>>) -> Vec<usize> {
    let mut counts = HashMap::new();
    let mut is_sample = |pod: Option<&'a Arc<Pod>>| {
        let revision = pod.map(|pod| {
            let hashes = ["pod-template-hash", "controller-revision-hash"].map(|label| pod.labels.get(label));
            (&pod.workload, &pod.template, &pod.enrolment, pod.tls_mode_istio, pod.ready, hashes)
        });
        let count = counts.entry(revision).or_insert(0_usize);
        *count += 1;
        *count <= 2
    };
    pods.enumerate().filter_map(|(position, pod)| is_sample(pod).then_some(position)).collect()
}
