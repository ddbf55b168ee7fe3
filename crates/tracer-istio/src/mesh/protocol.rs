//! The protocol of a port, from the `appProtocol` and name of its Service port (`docs/classification.md#facts`).

use super::facts::{ServicePort, Transport};

/// The protocols that Istio's rules distinguish (`protocol.Instance`).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Protocol {
    Http,
    /// HTTP/2 towards the application, such as `grpc`.
    Http2,
    /// Istio's `HTTP_PROXY`. The outbound listener assumes HTTP without inspecting the first bytes, and its HTTP codec
    /// rejects other protocols.
    HttpProxy,
    Tcp,
    /// TLS that the proxy forwards as TCP, such as `https`. The SNI may select the filter chain.
    Tls,
    /// MongoDB. Like MySQL, it cannot share a listener with another protocol.
    Mongo,
    MySql,
    Udp,
    /// The port declares no known protocol. The proxy detects the protocol from the first bytes.
    Auto,
}

/// The protocol for which istiod builds a listener.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ListenerProtocol {
    Http,
    Tcp,
    Auto,
}

/// Port numbers that Istio treats as TCP, unless `appProtocol` or the port's name declares a protocol. Protocol
/// detection could break the applications on these ports.
const WELL_KNOWN_TCP: [u16; 4] = [25, 53, 3306, 27017];

impl Protocol {
    /// Returns the protocol of a Service port. If `appProtocol` is set, the port's name is ignored
    /// (`config/kube/conversion.go ConvertProtocol`).
    pub fn of_service_port(port: &ServicePort) -> Self {
        if port.transport == Transport::Udp {
            return Protocol::Udp;
        }
        let token = match port.app_protocol.as_deref() {
            Some("kubernetes.io/h2c") => return Protocol::Http2,
            Some("kubernetes.io/ws") => return Protocol::Http,
            Some("kubernetes.io/wss") => return Protocol::Tls,
            Some(app_protocol) => app_protocol,
            None => &port.name,
        };
        if token.get(..8).is_some_and(|prefix| prefix.eq_ignore_ascii_case("grpc-web")) {
            return Protocol::Http2;
        }
        match Self::parse(token.split('-').next().unwrap_or_default()) {
            Protocol::Auto if WELL_KNOWN_TCP.contains(&port.port) => Protocol::Tcp,
            protocol => protocol,
        }
    }

    /// Parses the name of a protocol, such as the field `protocol` of a port in a ServiceEntry or `Sidecar`
    /// (`config/protocol/instance.go Parse`).
    pub fn parse(token: &str) -> Self {
        match token.to_ascii_lowercase().as_str() {
            "http" => Protocol::Http,
            "http2" | "grpc" | "grpc-web" => Protocol::Http2,
            "http_proxy" => Protocol::HttpProxy,
            "tcp" | "redis" => Protocol::Tcp,
            "tls" | "https" => Protocol::Tls,
            "mongo" => Protocol::Mongo,
            "mysql" => Protocol::MySql,
            "udp" => Protocol::Udp,
            _ => Protocol::Auto,
        }
    }

    /// Returns the protocol of the outbound listener. UDP ports have none (`networking/networking.go
    /// ModelProtocolToListenerProtocol`).
    pub fn outbound_listener(self) -> Option<ListenerProtocol> {
        match self {
            Protocol::Http | Protocol::Http2 | Protocol::HttpProxy => Some(ListenerProtocol::Http),
            Protocol::Tcp | Protocol::Tls | Protocol::Mongo | Protocol::MySql => Some(ListenerProtocol::Tcp),
            Protocol::Auto => Some(ListenerProtocol::Auto),
            Protocol::Udp => None,
        }
    }

    /// Returns the protocol of the inbound listener. For a UDP port, this is TCP (`getFilterChainMatchOptions`).
    pub fn inbound_listener(self) -> ListenerProtocol {
        self.outbound_listener().unwrap_or(ListenerProtocol::Tcp)
    }

    pub fn is_http(self) -> bool {
        self.outbound_listener() == Some(ListenerProtocol::Http)
    }

    /// Returns whether istiod builds virtual hosts for a port with this protocol (`IsHTTPOrSniffed`).
    pub fn is_http_or_sniffed(self) -> bool {
        matches!(self.outbound_listener(), Some(ListenerProtocol::Http | ListenerProtocol::Auto))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::facts::TargetPort;

    fn port(name: &str, app_protocol: Option<&str>, number: u16) -> ServicePort {
        ServicePort {
            name: name.into(),
            port: number,
            target: TargetPort::Number(number),
            node_port: None,
            transport: Transport::Tcp,
            app_protocol: app_protocol.map(Into::into),
        }
    }

    /// The protocol table of `docs/classification.md#facts`.
    #[test]
    fn derives_the_protocol_from_the_name() {
        for (name, expected) in [
            ("http", Protocol::Http),
            ("HTTP-up", Protocol::Http),
            ("http2-x", Protocol::Http2),
            ("grpc", Protocol::Http2),
            ("grpc-web-x", Protocol::Http2),
            ("gRPC-Webby", Protocol::Http2),
            ("tcp-x", Protocol::Tcp),
            ("redis", Protocol::Tcp),
            ("tls-x", Protocol::Tls),
            ("https", Protocol::Tls),
            ("mongo", Protocol::Mongo),
            ("mysql-db", Protocol::MySql),
            ("udp-x", Protocol::Udp),
            ("", Protocol::Auto),
            ("metrics", Protocol::Auto),
            ("h2c", Protocol::Auto),
            ("kafka", Protocol::Auto),
        ] {
            assert_eq!(Protocol::of_service_port(&port(name, None, 9000)), expected, "{name}");
        }
    }

    #[test]
    fn app_protocol_replaces_the_name_even_if_unknown() {
        for (app_protocol, expected) in [
            ("kubernetes.io/h2c", Protocol::Http2),
            ("kubernetes.io/ws", Protocol::Http),
            ("kubernetes.io/wss", Protocol::Tls),
            ("http_proxy", Protocol::HttpProxy),
            ("example.com/x", Protocol::Auto),
            ("tcp", Protocol::Tcp),
        ] {
            assert_eq!(Protocol::of_service_port(&port("http", Some(app_protocol), 9000)), expected, "{app_protocol}");
        }
    }

    #[test]
    fn well_known_ports_are_tcp_if_the_name_has_no_protocol() {
        for number in [25, 53, 3306, 27017] {
            assert_eq!(Protocol::of_service_port(&port("x", None, number)), Protocol::Tcp, "{number}");
            assert_eq!(Protocol::of_service_port(&port("http", None, number)), Protocol::Http, "{number}");
        }
        for number in [6379, 5432, 9092] {
            assert_eq!(Protocol::of_service_port(&port("x", None, number)), Protocol::Auto, "{number}");
        }
    }

    #[test]
    fn udp_has_no_outbound_listener_and_is_tcp_inbound() {
        let udp = ServicePort { transport: Transport::Udp, ..port("http", None, 80) };
        assert_eq!(Protocol::of_service_port(&udp), Protocol::Udp);
        assert_eq!(Protocol::Udp.outbound_listener(), None);
        assert_eq!(Protocol::Udp.inbound_listener(), ListenerProtocol::Tcp);
    }
}
