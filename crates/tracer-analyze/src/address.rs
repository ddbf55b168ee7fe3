//! Recognizes network addresses among the words of a configuration.

use tracer_apps::{Applications, FirstBytes};

/// The word that stands for the pod's own IP, and for an IP that a script looks up.
pub(crate) const POD_IP: &str = "pod-ip.invalid";
/// The text that stands for a variable whose value is unknown.
pub(crate) const UNKNOWN: &str = "x-unknown-x";

/// A word of the form `[SCHEME://][USER@]HOST[:PORT...][/PATH]`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Address {
    /// In lower case. Empty if the word has none.
    pub(crate) scheme: String,
    /// In lower case.
    pub(crate) host: String,
    /// ZooKeeper writes two ports behind a host.
    pub(crate) ports: Vec<u16>,
    /// Whether the word has a port whose number is unknown.
    pub(crate) has_unknown_port: bool,
    pub(crate) path: String,
    /// Whether the client resolves the host itself, and dials each IP: `dns+HOST` or `dnssrv+_PORT._tcp.HOST`.
    pub(crate) is_resolved: bool,
    /// The name of the port in an SRV record.
    pub(crate) port_name: Option<String>,
}

impl Address {
    pub(crate) fn parse(word: &str) -> Option<Self> {
        let (scheme, rest) = match word.split_once("://") {
            Some((scheme, rest)) => (scheme.rsplit([':', '+']).next()?, rest.trim_start_matches('/')),
            None => ("", word),
        };
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let mut parts = authority.rsplit(['@', '+']).next()?.split(':');
        let host = parts.next()?;
        let (port_name, host) = host.split_once("._tcp.").map_or((None, host), |(name, host)| (Some(name), host));
        let host = host.trim_end_matches('.');
        let is_of_host = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.');
        let is_host = host.len() <= 253 && host.starts_with(char::is_alphanumeric) && host.bytes().all(is_of_host);
        if !is_host || matches!(scheme, "file" | "unix" | "s3" | "gs" | "spiffe") {
            return None;
        }
        let (mut ports, mut has_unknown_port) = (Vec::new(), false);
        for part in parts.take(2) {
            match part.parse() {
                Ok(port @ 1..) => ports.push(port),
                _ if part == UNKNOWN => has_unknown_port = true,
                _ => return None,
            }
        }
        let path = if path.starts_with('/') { tracer_text::pattern(path).to_string() } else { String::new() };
        Some(Self {
            scheme: scheme.to_ascii_lowercase(),
            host: host.to_ascii_lowercase(),
            ports,
            has_unknown_port,
            path,
            is_resolved: ["dns+", "dnssrv+"].iter().any(|prefix| word.starts_with(prefix)),
            port_name: port_name.map(|name| name.trim_start_matches('_').to_owned()),
        })
    }

    pub(crate) fn is_pod_ip(&self) -> bool {
        self.host == POD_IP
    }

    /// Returns whether the form alone shows that the word is an address, and not a name or a key.
    pub(crate) fn is_unmistakable(&self) -> bool {
        self.has_scheme_or_port() || self.is_pod_ip() || self.host.split('.').skip(2).any(|label| label == "svc")
    }

    pub(crate) fn has_scheme_or_port(&self) -> bool {
        !self.scheme.is_empty()
            || !self.ports.is_empty()
            || self.has_unknown_port
            || self.is_resolved
            || self.port_name.is_some()
    }

    /// Returns the ports of the word, or else the default port of its scheme.
    pub(crate) fn effective_ports(&self, table: &Applications) -> Vec<u16> {
        if !self.ports.is_empty() || self.has_unknown_port {
            return self.ports.clone();
        }
        Vec::from_iter(table.find_scheme(&self.scheme).and_then(|(_, port)| port.default_number()))
    }

    /// Returns `None` for an unknown scheme, such as the name of a listener of Kafka.
    pub(crate) fn first_bytes(&self, table: &Applications) -> Option<FirstBytes> {
        table.find_scheme(&self.scheme)?.1.sends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_forms_of_common_systems() {
        for (word, scheme, host, ports) in [
            ("jdbc:postgresql://db.shop:5432/app?user", "postgresql", "db.shop", &[5432][..]),
            ("amqp://user:secret@Rabbit:5672", "amqp", "rabbit", &[5672]),
            ("0@kafka-0.kafka.data.svc.cluster.local.:9093", "", "kafka-0.kafka.data.svc.cluster.local", &[9093]),
            ("zk-0.zk:2888:3888", "", "zk-0.zk", &[2888, 3888]),
            ("dnssrv+_grpc._tcp.store.thanos.svc", "", "store.thanos.svc", &[]),
            ("dns:///querier:9095", "dns", "querier", &[9095]),
        ] {
            let address = Address::parse(word).expect(word);
            assert_eq!((&*address.scheme, &*address.host, &*address.ports), (scheme, host, ports), "{word}");
        }
        for word in ["/data/etcd", "redis:7.2", "web:latest", "unix:///run/a.sock", "--flag", "a_b", "", ":80", "é"] {
            assert_eq!(Address::parse(word), None, "{word}");
        }
    }
}
