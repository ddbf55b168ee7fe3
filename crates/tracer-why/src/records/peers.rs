//! Notices from the records alone that a pod runs on a node whose records are missing.

use super::names::RecordNames;
use super::time_spans::TimeRange;
use jiff::Timestamp;
use std::collections::{HashMap, HashSet};
use std::hash::BuildHasher;
use tracer_api::{PublicCode, Record};
use tracer_engine::record::{Reporter, Traffic};
use tracer_istio::verdict::{Reason, Security};

/// The largest number of peers that are remembered.
const MAX_PEERS: usize = 100_000;

/// The two ends of the applications' connections between nodes.
#[derive(Clone, Debug, Default)]
pub struct RemotePeers {
    /// The clients and servers that a record shows on another node, as `namespace/name`, by a hash of that. Each has
    /// the time of these records, or all time if one of them is in the time range of the question.
    remote: HashMap<u64, (String, TimeRange)>,
    /// The hashes of the clients and servers whose own node has reported a flow.
    local: HashSet<u64>,
}

impl RemotePeers {
    /// Adds a record of any time, because a pooled connection has its record when it opens.
    ///
    /// `bears` returns whether the remote end matters for the question. It gets the name of a server, or `None` for a
    /// client. The client's node sees every failure of its calls, so a server matters only if it is the subject.
    pub fn add_record(&mut self, record: &Record, range: TimeRange, bears: impl FnOnce(Option<&str>) -> bool) {
        let has_leg = |kind: &str| record.legs.iter().any(|leg| leg.kind == kind);
        let is_delivered = record.security == Security::MutualTls.code() && !record.has_problem();
        let leaves_node = is_delivered && has_leg("upstream") && !has_leg("inbound");
        if record.traffic == Traffic::App.code() {
            self.add_server_pod(&record.into(), || {
                has_leg("inbound") && record.reason.as_deref() != Some(Reason::HostBalanced.code())
            });
            let bears = |server: Option<&str>| (server.is_none() || leaves_node) && bears(server);
            self.add(&record.into(), &record.reporter, record.time, range, bears);
        }
    }

    /// Notes that the called pod runs on the reporting node, if its own sidecar accepted the call there. Such a pod may
    /// be the client of a connection that is older than the daemon, and that only its server's end reports.
    fn add_server_pod(&mut self, names: &RecordNames<'_>, has_accepted: impl FnOnce() -> bool) {
        let pod = names.server.namespace.zip(names.server.pod).map(|pod| self.remote.hasher().hash_one(pod));
        self.local.extend(pod.filter(|pod| !self.local.contains(pod) && has_accepted()));
    }

    fn add(
        &mut self,
        names: &RecordNames<'_>,
        reporter: &str,
        time: Timestamp,
        range: TimeRange,
        bears: impl FnOnce(Option<&str>) -> bool,
    ) {
        let by_source = reporter == Reporter::Source.code();
        let client = names.client.namespace.zip(names.client.pod);
        let servers = [names.server.namespace.zip(names.server.workload), names.service()];
        let (local, remote) = if by_source { ([client, None], servers[0].or(servers[1])) } else { (servers, client) };
        let hasher = self.remote.hasher();
        self.local.extend(local.into_iter().flatten().map(|peer| hasher.hash_one(peer)));
        let Some(peer @ (namespace, name)) = remote.filter(|_| self.remote.len() < MAX_PEERS) else { return };
        let key = hasher.hash_one(peer);
        if self.local.contains(&key) || self.remote.get(&key).is_some_and(|(_, seen)| *seen == TimeRange::ALL) {
            return;
        }
        let full_name = format!("{namespace}/{name}");
        if bears(by_source.then_some(&full_name)) {
            let time = if range.contains(time) { TimeRange::ALL } else { TimeRange::at(time) };
            let (_, seen) = self.remote.entry(key).or_insert((full_name, time));
            *seen = seen.join(time);
        }
    }

    /// Returns a peer whose own node has reported nothing. `shared` is the time that all nodes cover. Outside of it, a
    /// rotation may have removed that report.
    pub(super) fn find_unseen(&self, shared: Option<TimeRange>) -> Option<&str> {
        let counts =
            |seen: TimeRange| seen == TimeRange::ALL || shared.is_some_and(|own| own.intersect(seen).is_some());
        let unseen = self.remote.iter().filter(|(peer, (_, seen))| !self.local.contains(peer) && counts(*seen));
        unseen.map(|(_, (name, _))| &**name).min()
    }
}
