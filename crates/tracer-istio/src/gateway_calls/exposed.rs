//! The hosts that east-west gateways expose. Their callers are in other clusters, so no call to them can be derived.

use crate::mesh::facts::ServerTlsMode;
use crate::mesh::gateway::ObjectField;
use crate::mesh::gateway::server::{AnyServer, find_gateways};
use crate::mesh::hosts::list_patterns;
use crate::mesh::index::Index;
use crate::net::Name;
use std::collections::BTreeMap;

/// The field that exposes each host on each port, and whether a pod serves it.
#[derive(Clone, Debug, Default)]
pub struct ExposedHosts(BTreeMap<(u16, Name, bool), ObjectField>);

impl ExposedHosts {
    pub fn new(index: &Index) -> Self {
        let mut hosts = BTreeMap::new();
        for server in AnyServer::all(index).filter(|own| own.tls_mode() == Some(ServerTlsMode::AutoPassthrough)) {
            let is_served = match server {
                AnyServer::Istio(own, _) => find_gateways(index).iter().any(|pod| own.selector.selects(&pod.labels)),
                AnyServer::Api(..) | AnyServer::Set(..) => true,
            };
            for (_, host) in server.hosts() {
                hosts.insert((server.port(), host.into(), is_served), server.hosts_field());
            }
        }
        Self(hosts)
    }

    /// Returns a sentence for each host that is no longer exposed as a whole.
    pub fn describe_losses(&self, after: &Self) -> Vec<String> {
        let is_kept = |(port, host, was_served): &(u16, Name, bool)| {
            list_patterns(host).any(|own| {
                [*was_served, true].iter().any(|is_served| after.0.contains_key(&(*port, own.clone(), *is_served)))
            })
        };
        let lost = self.0.iter().filter(|(key, _)| !is_kept(key));
        lost.map(|((port, host, _), field)| {
            format!(
                "port {port} no longer exposes all of {host} ({field}), and the calls of other clusters are unknown"
            )
        })
        .collect()
    }
}
