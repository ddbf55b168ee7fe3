//! The likely first bytes of a call whose question does not name them.

use super::traps::{find_server_first_protocol, find_server_port};
use crate::mesh::index::Index;
use crate::mesh::port_hints::{is_usual_http_port, is_usual_tls_port};
use crate::mesh::protocol::Protocol;
use crate::net::Ktime;
use crate::walk::outcome::{Call, ClientBytes};

/// The likely first bytes of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LikelyBytes {
    /// The first bytes, as the value of `--send`.
    pub send: &'static str,
    /// The assumption and its reason, such as `the client sends HTTP, as Service shop/web declares`.
    pub when: String,
}

/// Guesses the first bytes from the Services, names and number of the called port. Returns `None` if they are known.
pub fn find_likely_bytes(index: &Index, call: &Call, as_of: Ktime) -> Option<LikelyBytes> {
    if call.sends != ClientBytes::Unknown {
        return None;
    }
    let (number, port) = (call.to.port, find_server_port(index, call.to, as_of));
    let called = index.forwarded_port(index.address_owner(call.to.ip, as_of), number);
    let mut services = called.into_iter().chain(port.iter().flat_map(|port| port.services.iter().copied()));
    let declared = services.find(|(_, port)| port.protocol != Protocol::Auto);
    let http = |http2| (if http2 { "http2" } else { "http" }, "the client sends HTTP");
    let tls = ("tls", "the client sends TLS");
    let other = ("tcp", "the client sends neither HTTP nor TLS");
    let nothing = ("none", "the server sends first");
    let ((send, what), reason) = match (find_server_first_protocol(index, call.to, as_of), declared) {
        (Some(protocol), _) => (nothing, format!("as is usual for {protocol}")),
        (None, Some((service, port))) => {
            let bytes = match port.protocol {
                Protocol::Http | Protocol::HttpProxy => http(false),
                Protocol::Http2 => http(true),
                Protocol::Tls => tls,
                Protocol::MySql => nothing,
                Protocol::Tcp | Protocol::Mongo | Protocol::Udp | Protocol::Auto => other,
            };
            (bytes, format!("as {} declares", service.display_name()))
        }
        (None, None) if is_usual_tls_port(number) => (tls, format!("as is usual on port {number}")),
        (None, None) if is_usual_http_port(number) => (http(false), format!("as is usual on port {number}")),
        (None, None) if port.is_some_and(|port| port.seems_http()) => {
            (http(false), "as the pod's port suggests".to_owned())
        }
        (None, None) => (other, "since nothing suggests a protocol".to_owned()),
    };
    Some(LikelyBytes { send, when: format!("{what}, {reason}") })
}
