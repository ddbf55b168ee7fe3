//! The place of a socket in its flow, for as long as the socket is open.

use super::leg::Side;
use super::reported::ReportedVerdict;
use super::role::{self, SocketRole};
use super::{FlowTable, SocketState};
use crate::socket::Payload;
use tracer_istio::net::{Cookie, HBONE_PORT};

#[derive(Clone, Copy, Debug)]
pub struct SocketView {
    pub role: SocketRole,
    pub side: Side,
    /// The serial number of the flow. A proxy's own connection has a number that no record of a flow has.
    pub flow: u64,
    /// The flow's verdict, if the socket is primary and the flow has a record.
    pub verdict: Option<ReportedVerdict>,
    /// Whether the socket stands for its flow (see [`super::FlowView::primary_socket`]).
    pub is_primary: bool,
    /// Whether the table knows nothing that led to this socket: neither its client, nor an accepted leg for which a
    /// proxy opened it. This is known only until the flow has its verdict.
    pub is_alone: bool,
    pub is_adopted: bool,
}

impl FlowTable {
    pub fn socket_view(&self, cookie: Cookie) -> Option<SocketView> {
        match *self.sockets.get(&cookie)? {
            SocketState::Leg(key, side) => {
                let leg = self.leg(key)?;
                let socket = leg.socket(side)?;
                let is_alone = leg.parent.is_none() && (side == Side::Client || leg.client.is_none());
                let (local, remote) = (socket.socket.local, socket.socket.remote);
                let can_be_primary = match socket.role {
                    SocketRole::App => true,
                    SocketRole::Inbound => local.port != HBONE_PORT,
                    SocketRole::Accepted => {
                        !role::is_inbound_passthrough(remote.ip) && !role::is_nodes_own_client(remote.ip)
                    }
                    SocketRole::Local => self.is_from_other_node(leg),
                    SocketRole::Proxy | SocketRole::Capture | SocketRole::Dns => false,
                };
                Some(SocketView {
                    role: socket.role,
                    side,
                    flow: self.root_of(key).serial,
                    verdict: None,
                    is_primary: is_alone && can_be_primary,
                    is_alone: is_alone && !leg.ambiguous,
                    is_adopted: socket.adopted,
                })
            }
            SocketState::Reported(index) => Some(self.reported.get(index as usize)?.view()),
            SocketState::Detached { role, side, flow, is_adopted } => {
                Some(SocketView { role, side, flow, verdict: None, is_primary: false, is_alone: false, is_adopted })
            }
            SocketState::Shed => None,
        }
    }

    /// Returns what the client of a primary socket sent first.
    pub fn first_payload(&self, cookie: Cookie) -> Option<&Payload> {
        match *self.sockets.get(&cookie)? {
            SocketState::Leg(key, _) => self.leg(key)?.first_from_client().map(|first| &first.payload),
            SocketState::Reported(index) => self.reported.get(index as usize)?.first_payload.as_deref(),
            SocketState::Detached { .. } | SocketState::Shed => None,
        }
    }
}
