//! What a gateway's listener shows about a TLS connection whose handshake was not seen.

use super::listener::PortListener;
use crate::mesh::facts::{Pod, ServerTlsMode};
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
        use ServerTlsMode::{AutoPassthrough, IstioMutual, Passthrough};
        let chains = PortListener::build(&ProxyScope::new(index, pod, at), address).chains;
        let sole_name = match &chains[..] {
            [] => return Self::UNKNOWN,
            [chain] => chain.names.first().filter(|name| chain.names.len() == 1 && !name.contains('*')),
            _ => None,
        };
        let mut modes = chains.iter().filter_map(|chain| chain.server.tls_mode());
        Self {
            sole_name: sole_name.map(|name| Name::from(*name)),
            may_end_tls: modes.any(|mode| !matches!(mode, Passthrough | AutoPassthrough | IstioMutual)),
        }
    }
}
