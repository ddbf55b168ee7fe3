//! The protocol of the daemon's socket: a client sends one request as a line of JSON and gets lines of JSON.

use crate::line::json_line;
use crate::record::LOSS_TEXT;
use crate::{FailedCall, JsonLine};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use tracer_istio::net::Name;
use tracer_text::{describe_json_error, read_json};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// `{"observe":{"backlog":"all","follow":true}}`: a stream of records. If records are lost, the stream also has a
    /// notice with their number.
    Observe(ObserveRequest),
    /// `{"explain":"n1-18b3a7c2d10-7"}`: one [`crate::ExplainAnswer`] for a flow of the backlog, or for its newest
    /// failure if it has one.
    Explain(String),
    /// `{"calls":["n1-18b3a7c2d10-7"]}`: one [`crate::Calls`] for flows of the backlog.
    Calls(Vec<String>),
    /// `{"fix":[...]}`: one [`crate::Fixes`] for the calls in the request. The client gets these calls beforehand with
    /// `Request::Calls`, from this daemon or from other daemons.
    Fix(Vec<FailedCall>),
    /// `{"locate":[{"namespace":"shop","name":"web"}]}`: one [`PodPlaces`] for the pods that have one of these names.
    /// Older daemons refuse it.
    Locate(Vec<NameQuery>),
    /// `{"survey":{"hosts":["shop.example.com"],"names":["shop/web"]}}`: one [`crate::PathSurvey`]. Older daemons refuse it.
    Survey(crate::SurveyQuery),
    /// `"connections"`: the inventory, as lines of [`crate::InventoryLine`].
    Connections,
    /// `"status"`: one [`Status`].
    Status,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ObserveRequest {
    /// The records from before the request that the daemon sends.
    pub backlog: Backlog,
    /// Whether the daemon keeps sending new records after it has sent the backlog.
    pub follow: bool,
    /// Groups of texts, with at most 64 texts in all. The daemon sends only records that contain at least one text of
    /// every group. For example, `[["a","b"],["c"]]` means (`a` or `b`) and `c`.
    #[serde(default, skip_serializing_if = "SearchTexts::is_empty")]
    pub texts: SearchTexts,
    /// Whether the answer begins with a [`Status`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub status: bool,
    /// With the backlog `all`, asks for the records from this time on. The daemon then also searches its journals and
    /// its backlog of failures. Each record comes once, oldest first; only a record with `repeated` can come late.
    /// Three such searches run at once, and further ones wait. Older daemons ignore the field and send their backlog.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Timestamp>,
}

/// The name of a pod, a workload or a Service.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NameQuery {
    /// Null stands for all namespaces.
    pub namespace: Option<Name>,
    /// Null stands for all pods.
    pub name: Option<Name>,
    /// Whether `name` can only be that of a pod.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_pod: bool,
    /// Whether `name` can only be that of a workload or a Service.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_group: bool,
}

/// Where the running pods with some names are, as far as the facts show.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct PodPlaces {
    /// The namespaces of the pods. Empty if there is no such pod.
    pub namespaces: BTreeSet<Name>,
    /// Whether a Service has one of the names.
    pub has_services: bool,
    /// The workloads with other names whose pods these Services select, as `namespace/name`.
    #[serde(default)]
    pub selected_workloads: BTreeSet<String>,
    /// The nodes of the pods. Empty for a question about all pods.
    pub nodes: BTreeSet<Name>,
    /// The nodes of likely clients: pods that are in the mesh, or in one of `namespaces`.
    pub client_nodes: BTreeSet<Name>,
    /// The namespaces of the question that the cluster does not have.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub missing_namespaces: BTreeSet<Name>,
    /// The gateways among the pods that end their clients' TLS, as `namespace/workload`. For all pods, a
    /// Gateway stands in for pods that are not known.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tls_gateways: BTreeSet<String>,
}

/// A text filter for records. A line passes if it contains at least one text of every group. For example,
/// `[["a", "b"], ["c"]]` means (`a` or `b`) and `c`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SearchTexts(pub Vec<Vec<String>>);

/// The part of the backlog that a client asks for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Backlog {
    /// No earlier records.
    #[default]
    None,
    /// All records of the backlog.
    All,
}

/// `{"error":"..."}`: the answer to a request that the daemon refuses.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Refusal {
    /// Why the request is refused.
    pub error: String,
}

/// The state of a running daemon.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The version of the JSON format: `v1`.
    pub version: String,
    /// The name and version of the program, such as `mesh-tracer 0.2.0`.
    pub program: String,
    /// The daemon's node.
    pub node: Name,
    /// The kernel's version.
    pub kernel: String,
    /// The daemon's process ID.
    pub pid: u32,
    /// The time of the daemon's start.
    #[serde(with = "crate::record::time")]
    pub started: Timestamp,
    /// The time of this status.
    #[serde(with = "crate::record::time")]
    pub time: Timestamp,
    /// Whether all parts of the daemon are ready.
    pub ready: bool,
    /// The parts of the daemon that are not ready yet, such as the facts.
    pub waiting_for: Vec<String>,
    /// Which pods the cgroup mount lacks. Absent while it holds all pods of the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cgroup_problem: Option<String>,
    /// The state of each hook.
    pub hooks: Vec<Hook>,
    /// The counts of each kind of kernel events.
    pub events: Vec<EventCount>,
    /// The age of the kernel events that the daemon handles now. Absent while it is less than two seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind_seconds: Option<u64>,
    /// Sockets that the probes do not track, because the socket maps were full.
    pub untracked_sockets: u64,
    /// When the daemon last noticed that `untracked_sockets` had grown. Absent in the status of an older daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_untracked: Option<Timestamp>,
    /// Socket events that were reported late: the kernel skipped the probe that normally reports them, and another
    /// probe reported them afterwards. These events do not count as lost.
    #[serde(default)]
    pub late_events: u64,
    /// Dropped packets that the probes counted but did not report as events, because of the rate limit.
    #[serde(default)]
    pub limited_drop_events: u64,
    /// The pods that were past their budget since the daemon's start, with the sums of their counts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shed: Vec<crate::Shedding>,
    /// The state of each kind of facts.
    pub facts: Vec<FactsStatus>,
    /// The files of `--facts`. Empty if the facts come from an API server.
    #[serde(default)]
    pub facts_files: Vec<String>,
    /// Every istiod among the facts.
    #[serde(default)]
    pub istio: Vec<IstioVersion>,
    /// The counts of records and readers.
    pub records: RecordCounts,
    /// The journal has all records from this time on. Absent if the daemon has no journal file to search.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal_since: Option<Timestamp>,
    /// Why the journal cannot be written. Absent while it works.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal_error: Option<String>,
    /// The daemon has all failures and rejected flows from this time on. Absent if it ignores `ObserveRequest::since`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures_since: Option<Timestamp>,
    /// The latest times in which no daemon wrote to this journal, the oldest first. The first can include several.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restarts: Vec<crate::Outage>,
    /// Null if `--events` is off, or if there has been no Kubernetes Event yet.
    #[serde(default)]
    pub kubernetes_events: Option<KubernetesEventCounts>,
    /// Null without a collector.
    #[serde(default)]
    pub export: Option<ExportStatus>,
    /// The daemon's memory.
    pub memory: MemoryUsage,
}

/// A place in the kernel where a probe can be attached.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Hook {
    /// The name of the hook, such as `inet_sock_set_state`.
    pub name: String,
    /// Whether the daemon cannot run without this hook.
    pub required: bool,
    /// Whether the probe is attached.
    pub attached: bool,
    /// Whether the user has turned the probe off.
    #[serde(default)]
    pub disabled: bool,
    /// Why the probe is not attached, and which information is missing as a result.
    pub off_because: Option<String>,
    /// How often the kernel could not run the probe.
    pub missed: u64,
    /// When the daemon last noticed that `missed` had grown. Absent in the status of an older daemon.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_missed: Option<Timestamp>,
}

/// Counts of one kind of kernel events: `emitted = decoded + malformed + lost`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EventCount {
    /// The kind of events, such as `connect`.
    pub kind: String,
    /// Events that the probes emitted.
    pub emitted: u64,
    /// Events that the daemon decoded.
    pub decoded: u64,
    /// Events that the daemon could not decode.
    pub malformed: u64,
    /// Events that never reached the daemon.
    pub lost: u64,
}

/// The state of the facts of one kind.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FactsStatus {
    /// The kind of facts, such as `MeshConfig`.
    pub kind: String,
    /// The number of known objects.
    pub objects: u64,
    /// Whether the initial sync is complete.
    pub synced: bool,
    /// Seconds since the last change.
    pub age_seconds: Option<u64>,
    /// The state of the watch: `watching`, `listing`, `failing`, `forbidden`, `not-served`, or `withheld` if the
    /// daemon works without the forbidden objects. Null for facts from files.
    #[serde(default)]
    pub state: Option<String>,
    /// A description of the problem, if the state is `failing` or `forbidden`, or if the mesh configuration is unknown.
    #[serde(default)]
    pub why: Option<String>,
    /// Seconds since the API server last sent anything for this kind, bookmarks included.
    #[serde(default)]
    pub heard_seconds: Option<u64>,
    /// The number of objects that could not be read, counted from the start of the daemon. An object counts again each
    /// time that the API server sends it.
    #[serde(default)]
    pub malformed: u64,
    /// The number of objects whose current version cannot be read. `null` from an older daemon.
    #[serde(default)]
    pub unreadable: Option<u64>,
    /// When an unreadable object was last corrected or deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_unreadable: Option<Timestamp>,
    /// The number of objects with values that this version cannot read.
    #[serde(default)]
    pub partly_read: u64,
    /// Examples of the objects that `partly_read` counts, each with the values that could not be read. If a command's
    /// answer depends on a partly read object, the answer names that object.
    #[serde(default)]
    pub unread: Vec<String>,
    /// The commands that grant the permissions whose lack `why` describes.
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "tracer_text::commands")]
    pub commands: Vec<String>,
    /// For the kind `MeshConfig`, a description of each revision that the daemon uses. The main revision comes first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revisions: Vec<String>,
    /// What limits the verdicts: an optional kind may not be read, or network policies seem not to be enforced.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// A revision of Istio's control plane.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct IstioVersion {
    /// The name of the revision, such as `default`.
    pub revision: Name,
    /// The tag of istiod's image, such as `1.30.3`.
    pub version: Option<Name>,
}

/// The answer of `mesh-tracer version`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Versions {
    /// The version of the program that answers.
    pub client: String,
    /// The running daemons.
    pub daemons: Vec<DaemonVersion>,
    /// The control planes that the daemons know.
    pub istio: Vec<IstioVersion>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DaemonVersion {
    /// The daemon's node.
    pub node: Name,
    /// The daemon's version.
    pub version: String,
}

/// Counts of the records since the daemon's start, and counts of the readers on its socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RecordCounts {
    /// Records that the engine has emitted.
    pub made: u64,
    /// Records that were written to the journal.
    pub journal_written: u64,
    /// Records that could not be written to the journal.
    pub journal_lost: u64,
    /// Readers that are connected.
    pub readers: u64,
    /// Readers that were disconnected because they stopped reading.
    pub readers_dropped: u64,
    /// Records that slow readers missed, summed over all readers.
    pub readers_skipped: u64,
    /// The backlog has all records after this time. Null if no record was evicted.
    #[serde(default)]
    pub complete_since: Option<Timestamp>,
    /// The time of the oldest record in the backlog.
    #[serde(default)]
    pub oldest: Option<Timestamp>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KubernetesEventCounts {
    /// Kubernetes Events that were written.
    pub written: u64,
    /// Kubernetes Events that could not be written.
    pub failed: u64,
    /// Why the last Kubernetes Event was not written, and what to do. Null if it was written.
    pub why: Option<String>,
}

/// The export of records by OpenTelemetry. A summary counts as one record.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ExportStatus {
    /// The URL that the records are sent to. Empty if the settings are invalid.
    pub collector: String,
    /// Records that were delivered.
    pub sent: u64,
    /// Records that were lost.
    pub lost: u64,
    /// Records that wait in memory to be sent.
    pub waiting: u64,
    /// Why the last records were not delivered. Null if they were delivered.
    pub why: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct MemoryUsage {
    /// Resident memory without mapped files.
    pub rss_anon_bytes: u64,
    /// Resident memory.
    pub rss_bytes: u64,
}

impl SearchTexts {
    /// The maximum number of texts that a daemon searches for.
    pub const MAX_TEXTS: usize = 64;

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(Vec::len).sum()
    }

    /// Returns whether the line passes the filter. A notice of loss always passes.
    pub fn may_match(&self, line: &str) -> bool {
        self.0.iter().all(|group| group.iter().any(|text| line.contains(&**text))) || line.contains(LOSS_TEXT)
    }
}

impl Request {
    /// Length in bytes of the longest request that a daemon reads.
    pub const LONGEST: u64 = 256 << 10;

    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &str) -> Result<Self, Refusal> {
        read_json(line.as_bytes()).map_err(|error| Refusal {
            error: format!(
                "invalid request: {}; expected \"status\", {{\"explain\":\"FLOW_ID\"}} or \
                 {{\"observe\":{{\"backlog\":\"all\",\"follow\":true}}}}",
                describe_json_error(&error)
            ),
        })
    }
}

impl Refusal {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    /// Returns the refusal, or `None` if the line is not a refusal.
    pub fn from_line(line: &str) -> Option<Self> {
        read_json(line.as_bytes()).ok()
    }
}

impl PodPlaces {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &str) -> Result<Self, serde_json::Error> {
        read_json(line.as_bytes())
    }
}

impl Versions {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}

impl Status {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }

    pub fn from_line(line: &str) -> Result<Self, serde_json::Error> {
        read_json(line.as_bytes())
    }
}
