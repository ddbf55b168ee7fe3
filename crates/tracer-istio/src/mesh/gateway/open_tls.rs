//! What a gateway's listener shows about a TLS connection whose handshake was not seen.

use super::listener::PortListener;
use super::server::{AnyServer, find_servers, find_service_targets};
use crate::mesh::facts::{ObjectKey, Pod, ServerTlsMode};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::net::{Endpoint, Ktime, Name};

/// The servers that can have accepted the connection.
#[derive(Clone, Debug)]
pub struct PossibleServers {
    /// The server name, if the port accepts no other.
    pub sole_name: Option<Name>,
    /// Whether the gateway may end an application's TLS. That includes a port whose servers are unknown.
    pub may_end_tls: bool,
}

impl PossibleServers {
    pub const UNKNOWN: Self = Self { sole_name: None, may_end_tls: true };

    /// `address` is the one at which the gateway's pod listens.
    pub fn find(index: &Index, pod: &Pod, address: Endpoint, at: Ktime) -> Self {
        let chains = PortListener::build(&ProxyScope::new(index, pod, at), address).chains;
        let sole_name = match &chains[..] {
            [] => return Self::UNKNOWN,
            [chain] => chain.names.first().filter(|name| chain.names.len() == 1 && !name.contains('*')),
            _ => None,
        };
        Self {
            sole_name: sole_name.map(|name| Name::from(*name)),
            may_end_tls: chains.iter().any(|chain| ends_application_tls(chain.server)),
        }
    }
}

/// Returns whether this pod is a gateway with a server that ends an application's TLS.
pub fn has_tls_server(index: &Index, pod: &Pod) -> bool {
    // Only endpoints depend on the time.
    let list_servers = || find_servers(&ProxyScope::new(index, pod, Ktime(0)), &find_service_targets(index, pod));
    pod.is_gateway() && list_servers().into_iter().any(ends_application_tls)
}

/// Returns the Gateway of each such server, whichever pods it selects.
pub fn list_tls_gateways(index: &Index) -> impl Iterator<Item = &ObjectKey> {
    AnyServer::all(index).filter(|server| ends_application_tls(*server)).map(|server| server.gateway().1)
}

fn ends_application_tls(server: AnyServer<'_>) -> bool {
    server.ends_tls() && server.tls_mode() != Some(ServerTlsMode::IstioMutual)
}
