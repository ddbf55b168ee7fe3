//! What a daemon has counted instead of describing it, because a pod was past its budget or memory was short (`docs/load.md`).

#[cfg(doc)]
use crate::Record;
use crate::codes::{OwnerKind, PublicCode};
use crate::line::json_line;
use crate::{Code, Gap, JsonLine, Loss, Server, VERSION};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use tracer_engine::record::{Party, ShedRecord};
use tracer_engine::socket::ShedCounts;
use tracer_istio::gap::GapKind;
use tracer_istio::net::Name;
use tracer_system::clock::Epoch;

/// The number of pods that a [`ShedTable`] keeps apart.
const MAX_PODS: usize = 256;
/// The number of pods that a gap names.
const MAX_NAMES: usize = 3;

/// A notice of loss whose loss belongs to one pod. Each container has at most one in five seconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShedNotice {
    /// As in a [`Record`].
    pub version: Code,
    /// The time of the notice.
    #[serde(with = "crate::record::time")]
    pub time: Timestamp,
    /// The node of the pod.
    pub node: Name,
    /// `events` is the sum of the counts in `shed`, with at most 1 for `untracked`. An older reader takes it for a loss that can concern any pod.
    pub lost: Loss,
    /// The pod and its counts since its previous notice.
    pub shed: Shedding,
}

/// Exact counts of what has no record. They count sockets, so one call through two sidecars can count three times at
/// each end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shedding {
    /// The pod's address. It is 0.0.0.0 if the counts are those of several pods.
    pub ip: IpAddr,
    /// The pod's namespace.
    pub namespace: Option<Name>,
    /// The pod's name. Null in an inventory.
    pub pod: Option<Name>,
    /// The pod's workload, or the name of the node for its own processes.
    pub workload: Option<Name>,
    /// Why no pod is named, as for the client of a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_unknown: Option<Code>,
    /// The start of the counted time.
    pub since: Timestamp,
    /// The end of the counted time.
    pub until: Timestamp,
    /// Connections that the pod opened.
    pub connects: u64,
    /// Connections that the pod accepted.
    pub accepts: u64,
    /// Connects that failed.
    pub failed_connects: u64,
    /// Answers that may be errors.
    pub error_answers: u64,
    /// Stalls, long waits, resets and repeated SYNs.
    pub other_failures: u64,
    /// Header blocks of HTTP/2 whose status was not read.
    pub unread: u64,
    /// The most sockets at one time whose packets were not read, because the socket table was full. There may have been more.
    #[serde(default)]
    pub untracked: u64,
    /// Some addresses may lack the record of a failure: too many had one, or an untracked socket was used.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hides_peers: bool,
}

/// The sums of a bounded number of pods. Beyond it, the oldest pods share a sum without a name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ShedTable(Vec<Shedding>);

impl ShedNotice {
    pub fn new(shed: Shedding, node: Name) -> Self {
        let ShedCounts { connects, accepts, unread, untracked, .. } = shed.counts();
        let events = [connects, accepts, unread, untracked.min(1)]
            .into_iter()
            .fold(shed.counts().failures(), u64::saturating_add);
        let lost = Loss { events, records: 0 };
        Self { version: VERSION.into(), time: shed.until, node, lost, shed }
    }

    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}

impl Shedding {
    pub fn new(ShedRecord { at, since, ip, owner, counts, hides_peers }: &ShedRecord, epoch: Epoch) -> Self {
        let ShedCounts { connects, accepts, failed_connects, error_answers, other_failures, unread, untracked } =
            *counts;
        let Server { namespace, pod, pod_unknown, workload, .. } =
            Server::from(&Party { ip: *ip, port: 0, identity: owner.clone(), service: None });
        Self {
            ip: *ip,
            namespace,
            pod,
            workload,
            pod_unknown,
            since: epoch.at(*since),
            until: epoch.at(*at),
            connects,
            accepts,
            failed_connects,
            error_answers,
            other_failures,
            unread,
            untracked,
            hides_peers: *hides_peers,
        }
    }

    pub fn counts(&self) -> ShedCounts {
        let Self { connects, accepts, failed_connects, error_answers, other_failures, unread, untracked, .. } = *self;
        ShedCounts { connects, accepts, failed_connects, error_answers, other_failures, unread, untracked }
    }

    /// Returns whether a failure may lack its record.
    pub fn may_hide_failures(&self) -> bool {
        self.counts().failures() > 0 || self.unread > 0 || self.untracked > 0
    }

    /// Returns whether the counts can be those of any pod.
    pub fn lacks_name(&self) -> bool {
        self.namespace.is_none()
            && ![OwnerKind::Node, OwnerKind::External]
                .iter()
                .any(|owner| self.pod_unknown.as_deref() == Some(owner.code()))
    }

    /// Returns `shop/web-0`, `node/n1` or the address.
    pub fn name(&self) -> String {
        match (&self.namespace, self.pod.as_ref().or(self.workload.as_ref())) {
            (Some(namespace), Some(name)) => format!("{namespace}/{name}"),
            (None, Some(node)) => format!("node/{node}"),
            (_, None) if self.ip.is_unspecified() || self.ip.is_loopback() => "an unknown pod".to_owned(),
            (_, None) => self.ip.to_string(),
        }
    }

    /// Returns the same counts for the pod's workload.
    #[must_use]
    pub fn without_pod(self) -> Self {
        Self { pod: None, ip: Ipv4Addr::UNSPECIFIED.into(), ..self }
    }

    /// Returns the counts that are not 0, such as `900 connects and 1 error answer`.
    pub fn describe_counts(&self) -> String {
        list_counts(&[self.list_connections(), self.list_failures(), self.list_untracked()].concat())
    }

    /// Returns the gap of this kind that these counts leave in an answer about their pods.
    pub fn find_gap<'s>(kind: GapKind, pods: impl Iterator<Item = &'s Self>) -> Option<Gap> {
        let (list, what): (fn(&Self) -> _, _) = match kind {
            GapKind::SocketsUntracked => (Self::list_untracked, "not read, because the socket table had no room for"),
            GapKind::OverBudget => (Self::list_connections, "only counted, past the budget of"),
            _ => (Self::list_failures, "only counted, past the budget of"),
        };
        let pods: Vec<&Self> = pods.filter(|pod| list(pod).iter().any(|(count, _)| *count > 0)).collect();
        let (first, others) = pods.split_first()?;
        let mut sum = Self::clone(first);
        for other in others {
            sum.merge(other);
        }
        let names: BTreeSet<String> = pods.iter().map(|pod| pod.name()).collect();
        let more = (names.len() > MAX_NAMES).then(|| format!("{} more", names.len() - MAX_NAMES));
        let names = join_words(names.into_iter().take(MAX_NAMES).chain(more).collect());
        let is_one_day = sum.since.strftime("%F").to_string() == sum.until.strftime("%F").to_string();
        let (since, until) = (sum.since.strftime("%F %T"), sum.until.strftime(if is_one_day { "%T" } else { "%F %T" }));
        let peers = match kind {
            GapKind::FailuresSampled if sum.hides_peers => ", with so many peers that any pod can be one",
            GapKind::SocketsUntracked if sum.hides_peers => ", which may have been used with any pod",
            _ => "",
        };
        let counts = list_counts(&list(&sum));
        Some(Gap::new(kind, format!("{what} {names} ({since} to {until} UTC): {counts}{peers}")))
    }

    fn list_connections(&self) -> Vec<(u64, &'static str)> {
        vec![(self.connects, "connect"), (self.accepts, "accept")]
    }

    fn list_untracked(&self) -> Vec<(u64, &'static str)> {
        vec![(self.untracked, "untracked socket")]
    }

    fn list_failures(&self) -> Vec<(u64, &'static str)> {
        vec![
            (self.failed_connects, "failed connect"),
            (self.error_answers, "error answer"),
            (self.other_failures, "other failure"),
            (self.unread, "unread HTTP/2 header block"),
        ]
    }

    fn merge(&mut self, other: &Self) {
        let mut counts = self.counts();
        counts += other.counts();
        ShedCounts {
            connects: self.connects,
            accepts: self.accepts,
            failed_connects: self.failed_connects,
            error_answers: self.error_answers,
            other_failures: self.other_failures,
            unread: self.unread,
            untracked: self.untracked,
        } = counts;
        (self.since, self.until) = (self.since.min(other.since), self.until.max(other.until));
        self.hides_peers |= other.hides_peers;
    }

    fn is_of_same_pod(&self, other: &Self) -> bool {
        (self.ip, &self.pod, &self.workload, &self.namespace)
            == (other.ip, &other.pod, &other.workload, &other.namespace)
            && self.lacks_name() == other.lacks_name()
    }
}

fn list_counts(counts: &[(u64, &str)]) -> String {
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    join_words(counts.map(|(count, noun)| format!("{count} {noun}{}", if *count == 1 { "" } else { "s" })).collect())
}

/// Returns `a, b and c`.
fn join_words(mut words: Vec<String>) -> String {
    let last = words.pop().unwrap_or_default();
    if words.is_empty() { last } else { format!("{} and {last}", words.join(", ")) }
}

impl ShedTable {
    pub fn add(&mut self, shed: Shedding) {
        if let Some(known) = self.0.iter_mut().find(|known| known.is_of_same_pod(&shed)) {
            return known.merge(&shed);
        }
        self.0.push(shed);
        let is_shared = |own: &Shedding| own.lacks_name() && own.ip.is_unspecified();
        let named = self.0.iter().enumerate().filter(|(_, own)| !is_shared(own));
        if named.clone().count() > MAX_PODS
            && let Some((oldest, _)) = named.min_by_key(|(_, own)| own.until)
        {
            let oldest = self.0.remove(oldest).without_pod();
            self.add(Shedding { namespace: None, workload: None, pod_unknown: None, ..oldest });
        }
    }

    /// Removes the pods whose counts ended before this time.
    pub fn expire(&mut self, before: Timestamp) {
        self.0.retain(|own| own.until >= before);
    }

    pub fn pods(&self) -> &[Shedding] {
        &self.0
    }
}

impl Extend<Shedding> for ShedTable {
    fn extend<I: IntoIterator<Item = Shedding>>(&mut self, all: I) {
        for shed in all {
            self.add(shed);
        }
    }
}
