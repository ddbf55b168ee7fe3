//! Finds the gateways for a question about a public name, and for a question without a client.

use super::CallQuestion;
use super::named_calls::NamedCalls;
use crate::command::facts::NOW;
use crate::names::{Destination, DestinationHost, DestinationPort, OUTSIDE_ADDRESS, list_choices};
use tracer_api::Gap;
use tracer_istio::gap::GapKind;
use tracer_istio::gateway_calls::{GatewayEntry, find_entries, find_foreign_entries, list_hosts};
use tracer_istio::mesh::gateway::orphans::find_gateways_without_pod;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Endpoint;
use tracer_istio::walk::outcome::CallSource;

/// The number of similar hosts that an answer names.
const MAX_NEAREST: usize = 3;

/// The ports that a name without a port may mean, the preferred one first.
const USUAL_PORTS: [u16; 2] = [443, 80];

/// Returns the host of a destination, if a gateway may serve it: a DNS name that no Service has.
pub(super) fn find_public_host(to: &Destination) -> Option<String> {
    let DestinationHost::Dns(name) = &to.host else { return None };
    Some(name.trim_end_matches('.').to_ascii_lowercase())
}

impl CallQuestion {
    /// Returns the calls of a client outside the cluster to the gateways that serve `host`. If none does, the call goes
    /// to the gateway with the nearest host, which shows how it refuses the call.
    pub(super) fn to_gateway_calls(
        &self,
        index: &Index,
        from: &CallSource,
        to: &Destination,
        host: &str,
    ) -> Result<NamedCalls, String> {
        let ports = match &to.port {
            Some(DestinationPort::Number(port)) => vec![*port],
            Some(DestinationPort::Name(name)) => {
                return Err(format!("{host} has no port named {name}; use its number"));
            }
            None => USUAL_PORTS.to_vec(),
        };
        let find = |host: &str| {
            let of_ports = ports.iter().rev().map(|port| find_entries(index, host, *port, NOW));
            of_ports.max_by_key(|entries| entries.first().map(|entry| entry.is_routed)).unwrap_or_default()
        };
        let (mut entries, mut notes, mut gaps) = (find(host), Vec::new(), find_foreign_gaps(index, host));
        if entries.is_empty() {
            gaps.extend(find_gateways_without_pod(index, host, NOW).iter().take(MAX_NEAREST).map(|gateway| {
                Gap::new(
                    GapKind::Gateway,
                    format!("{gateway} among the facts, so its server for {host} is not simulated"),
                )
                .with_remedy("add the manifests of the gateway's Deployment and Service to the facts")
            }));
        }
        if !gaps.is_empty() {
            entries.retain(|entry| entry.is_routed);
        } else if entries.is_empty() {
            let nearest = find_nearest_hosts(index, host);
            entries = nearest.first().map_or_default(|near| find(&near.replacen('*', "any", 1)));
            let hint = if nearest.is_empty() {
                String::new()
            } else {
                format!("; the nearest hosts are {}", list_choices(&nearest))
            };
            let says = format!("no gateway among the facts serves {host}{hint}");
            match entries.first() {
                Some(entry) => notes.push(format!("{says}; this is the answer if its DNS name leads to {}", entry.pod)),
                None => gaps.push(
                    Gap::new(GapKind::UnknownName, says)
                        .with_remedy("check the name, or add --from for a call out of the cluster"),
                ),
            }
        } else {
            let pods: Vec<String> = entries.iter().map(|entry| entry.pod.to_string()).collect();
            notes.push(format!("{host} is assumed to resolve to the gateway {}", list_choices(&pods)));
        }
        let to_call = |address, send: Option<&str>| {
            let question = Self { send: self.send.clone().or(send.map(str::to_owned)), ..self.clone() };
            question.call_between(from.clone(), address, Some(host), &question.request_head(index, Some(to)))
        };
        let mut calls: Vec<_> =
            entries.iter().map(|GatewayEntry { address, send, .. }| to_call(*address, *send)).collect();
        let is_unserved = calls.is_empty();
        calls.extend(is_unserved.then(|| to_call(Endpoint::new(OUTSIDE_ADDRESS, ports[0]), None)));
        Ok(NamedCalls {
            calls: calls.into_iter().collect::<Result<_, _>>()?,
            notes,
            gaps,
            dials_name: false,
            is_unserved,
        })
    }
}

/// Returns a gap for each object that claims the host for a gateway that is not simulated.
pub(super) fn find_foreign_gaps(index: &Index, host: &str) -> Vec<Gap> {
    let to_gap = |(object, class): (_, Option<_>)| {
        let class = class.map_or_else(String::new, |class| format!(" of the class {class}"));
        Gap::new(GapKind::Gateway, format!("{object}{class} has the host {host}, and is not simulated"))
            .with_remedy("see the status of that object and the log of its controller")
    };
    find_foreign_entries(index, host).into_iter().map(to_gap).collect()
}

fn find_nearest_hosts(index: &Index, host: &str) -> Vec<String> {
    let mut hosts: Vec<_> = list_hosts(index).into_iter().map(|own| (strsim::levenshtein(own, host), own)).collect();
    hosts.sort_unstable();
    hosts.into_iter().take(MAX_NEAREST).map(|(_, own)| own.to_owned()).collect()
}
