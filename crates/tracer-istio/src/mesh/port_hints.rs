//! What the number and the names of a port suggest about its application. These hints choose advice. The only verdict
//! that they change is that of a silent connection.

use super::facts::Pod;
use super::index::Index;
use super::registry::{RegistryPort, RegistryService};
use std::sync::Arc;

/// The protocols in which the server sends first: a name, the words in the names of its ports, and its usual ports.
const SERVER_FIRST: [(&str, &[&str], &[u16]); 10] = [
    ("MySQL", &["mysql", "mariadb"], &[3306, 3307, 6033]),
    ("Galera", &[], &[4567]),
    ("SMTP", &["smtp"], &[25, 587, 2525]),
    ("NATS", &["nats"], &[4222, 6222]),
    ("FTP", &["ftp"], &[21]),
    ("SSH", &["ssh", "sftp"], &[22]),
    ("Telnet", &["telnet"], &[23]),
    ("POP3", &["pop3"], &[110]),
    ("IMAP", &["imap"], &[143]),
    ("VNC", &["vnc"], &[5900]),
];
const METRICS_WORDS: [&str; 5] = ["metrics", "prom", "prometheus", "exporter", "telemetry"];
const HTTP_WORDS: [&str; 9] = ["http", "http2", "grpc", "web", "api", "rest", "ui", "health", "management"];
const HTTP_PORTS: [u16; 17] =
    [80, 2379, 2380, 3000, 8000, 8008, 8080, 8081, 8083, 8500, 8888, 9090, 9100, 9121, 9200, 15020, 15672];
const TLS_PORTS: [u16; 4] = [443, 6443, 8443, 9443];

/// The default ports on which the members of clustered systems call each other. Manifests often leave them out.
///
/// In ascending order: etcd, ZooKeeper, Erlang's epmd, Galera, Hazelcast, NATS, Cassandra, Spark, memberlist, Patroni,
/// Vault, Consul, Kafka, Elasticsearch, Redis Cluster, Akka, RabbitMQ, Redis Sentinel and Ignite.
const CLUSTER_PORTS: [u16; 28] = [
    2380, 2888, 3888, 4369, 4444, 4567, 4568, 5701, 6222, 7000, 7001, 7078, 7079, 7946, 8008, 8201, 8300, 8301, 9093,
    9094, 9300, 16379, 17355, 25520, 25672, 26379, 47100, 47500,
];
/// Default ports of servers in the ephemeral range: MySQL, Jenkins, HDFS and gRPC.
const HIGH_FIXED_PORTS: [u16; 9] = [33060, 33061, 33062, 50000, 50010, 50020, 50051, 50070, 50075];

/// A container port with the Services that lead to it.
pub(crate) struct PodPort<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) number: u16,
    /// The TCP ports of Services in the pod's namespace that have this port as their target, the oldest Service first.
    pub(crate) services: Vec<(&'a Arc<RegistryService>, &'a RegistryPort)>,
}

/// Returns the TCP ports of the Services in the pod's namespace that have the pod as an endpoint, each with its target
/// port. The oldest Service comes first.
pub(crate) fn find_own_services<'a>(
    index: &'a Index,
    pod: &Pod,
) -> Vec<(&'a Arc<RegistryService>, &'a RegistryPort, u16)> {
    let mut found: Vec<_> = pod.ips.iter().flat_map(|ip| index.services_with_endpoint(ip.to_canonical())).collect();
    found.retain(|(service, port, _)| service.key.namespace == pod.key.namespace && !port.is_datagram());
    found.sort_by_key(|(service, port, _)| (service.creation_order(), port.number));
    found.dedup_by_key(|(service, port, _)| (&service.key, port.number));
    found
}

/// Returns the protocol that usually has this port number, if its server sends first.
pub(crate) fn server_first_by_number(number: u16) -> Option<&'static str> {
    SERVER_FIRST.iter().find(|(.., numbers)| numbers.contains(&number)).map(|(name, ..)| *name)
}

pub(crate) fn is_usual_http_port(number: u16) -> bool {
    HTTP_PORTS.contains(&number)
}

pub(crate) fn is_usual_tls_port(number: u16) -> bool {
    TLS_PORTS.contains(&number)
}

pub(crate) fn is_cluster_port(number: u16) -> bool {
    CLUSTER_PORTS.contains(&number)
}

/// Returns whether Linux may have chosen this port for a server that asked for any (`ip_local_port_range`).
pub(crate) fn is_ephemeral(number: u16) -> bool {
    (32768..=60999).contains(&number) && !HIGH_FIXED_PORTS.contains(&number) && !is_cluster_port(number)
}

impl<'a> PodPort<'a> {
    pub(crate) fn new(index: &'a Index, pod: &'a Pod, number: u16) -> Self {
        let services = find_own_services(index, pod).into_iter().filter(|(.., target)| *target == number);
        Self { pod, number, services: services.map(|(service, port, _)| (service, port)).collect() }
    }

    /// Returns the protocol that the port seems to have, if its server sends first.
    pub(crate) fn server_first_protocol(&self) -> Option<&'static str> {
        let by_name = || SERVER_FIRST.iter().find(|(_, words, _)| self.has_word(words)).map(|(name, ..)| *name);
        server_first_by_number(self.number).or_else(|| by_name().filter(|_| !self.seems_http()))
    }

    pub(crate) fn seems_http(&self) -> bool {
        self.services.iter().any(|(_, port)| port.protocol.is_http())
            || self.has_word(&HTTP_WORDS)
            || self.is_for_metrics()
            || is_usual_http_port(self.number)
    }

    pub(crate) fn is_for_metrics(&self) -> bool {
        self.has_word(&METRICS_WORDS)
    }

    /// Returns whether one of the port's names has one of these words between its dashes.
    fn has_word(&self, words: &[&str]) -> bool {
        let own = self.pod.template.named_ports.iter().filter(|port| port.number == self.number).map(|port| &port.name);
        let names = own.chain(self.services.iter().map(|(_, port)| &port.name));
        names.flat_map(|name| name.split('-')).any(|word| words.contains(&word))
    }
}
