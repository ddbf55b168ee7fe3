//! Judges a connection that stays without any payload, while a proxy waits for the client's first bytes.
//!
//! The connection stalls only if its client waits for a greeting. An unused connection of a pool looks the same in the
//! kernel, so `server-first-stall` needs a further sign: the port of a protocol in which the server speaks first, or a
//! client that gives up.

use super::Classification;
use crate::evidence::was_closed_by_client;
use crate::flow::FlowView;
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use smallvec::SmallVec;
use std::time::Duration;
use tracer_istio::explain::find_server_first_protocol;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::verdict::{Basis, CandidateReason, Causes, Class, Reason, Security, Verdict};

/// A client that closes a silent connection within this time has given up. The limit covers the common timeout of ten
/// seconds. Pools keep their unused connections longer.
pub(super) const MAX_GREETING_WAIT: Duration = Duration::from_secs(11);

/// The client speaks first in the usual protocols of these ports, but any server can use them: LDAP, SQL Server, MQTT,
/// ZooKeeper, etcd, PostgreSQL, AMQP, Redis, Cassandra, Kafka, Elasticsearch, Memcached and MongoDB.
const CLIENT_FIRST_PORTS: [u16; 18] =
    [389, 636, 1433, 1883, 2181, 2379, 2380, 5432, 5671, 5672, 6379, 9042, 9092, 9200, 11211, 16379, 26379, 27017];

/// The ports of HTTP and TLS, in which the client speaks first too.
const WEB_PORTS: [u16; 4] = [80, 443, 8080, 8443];

const SPEAKS_FIRST: &str = "the client speaks first on its other connections to this address";

impl Classification {
    /// Keeps the verdict `server-first-stall` only if something shows that the client waits for a greeting. Returns the
    /// time until which to wait for such a sign, if the verdict is still open.
    ///
    /// `speaks_first` is set if the client speaks first on its other connections to this address.
    pub(crate) fn judge_silence(
        &mut self,
        index: &Index,
        flow: &FlowView<'_>,
        speaks_first: bool,
        now: Ktime,
        may_wait: bool,
    ) -> Option<Ktime> {
        let ports = self.server_ports(index, now);
        let deadline = flow.established_at().unwrap_or(flow.root.started_at()) + MAX_GREETING_WAIT;
        let closed_at = flow.primary_socket().and_then(|socket| Some((socket, socket.closed?.at)));
        let has_given_up =
            closed_at.is_some_and(|(socket, at)| at < deadline && was_closed_by_client(flow.root, socket));
        let is_server_first = self.calls.iter().any(|call| find_server_first_protocol(index, call.to, now).is_some());
        // The destination's node guesses several calls, and a port of one guess does not acquit the others.
        let is_known = |port: &u16| CLIENT_FIRST_PORTS.contains(port) || WEB_PORTS.contains(port);
        let is_client_first = !ports.is_empty() && ports.iter().all(is_known);
        if speaks_first && !is_server_first {
            self.mark_unused(SPEAKS_FIRST);
        } else if has_given_up || is_server_first && !speaks_first {
            return None;
        } else if may_wait && closed_at.is_none() && now < deadline {
            return Some(deadline);
        } else if speaks_first {
            self.mark_unused(SPEAKS_FIRST);
        } else if is_client_first {
            self.mark_unused("the client speaks first in the usual protocol of this port");
        } else {
            self.mark_stalled_or_unused();
        }
        None
    }

    /// Returns the ports that show the protocol. For a call to a Service, these are the ports of its endpoints, unless
    /// only the Service's own port is a well-known one.
    fn server_ports(&self, index: &Index, at: Ktime) -> SmallVec<u16, 2> {
        let is_known = |port: &u16| CLIENT_FIRST_PORTS.contains(port);
        let port_of = |to: Endpoint| {
            let forwarded = index.forwarded_port(index.address_owner(to.ip, at), to.port);
            let endpoints = forwarded.map(|(service, port)| index.kube_proxy_endpoints(service, port, at));
            endpoints.into_iter().flatten().map(|endpoint| endpoint.port).find(is_known).unwrap_or(to.port)
        };
        self.calls.iter().map(|call| port_of(call.to)).collect()
    }

    fn mark_unused(&mut self, why: &'static str) {
        self.replace_stall(Some(Reason::NoPayload), Vec::new(), why);
    }

    fn mark_stalled_or_unused(&mut self) {
        let stall = CandidateReason { reason: Reason::ServerFirstStall, cause: self.verdict.cause() };
        let candidates = vec![stall, CandidateReason { reason: Reason::NoPayload, cause: None }];
        self.replace_stall(None, candidates, "the client may wait for a greeting, or have nothing to send yet");
        self.verdict.basis = Basis::Predicted;
    }

    fn replace_stall(&mut self, reason: Option<Reason>, candidates: Vec<CandidateReason>, why: &'static str) {
        let (class, causes, security) = (Class::Undetermined, Causes::new(), Security::Unknown);
        self.verdict = Verdict { class, reason, causes, security, candidates, ..self.verdict.clone() };
        self.ended_at = None;
        self.evidence.push(EvidenceLine { kind: EvidenceKind::Silent, leg: LegKind::App, text: why.into() });
    }
}
