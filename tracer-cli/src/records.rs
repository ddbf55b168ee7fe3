//! Reads records from a running daemon, from the daemons of all nodes, from a store, from a journal or from a tape.
//!
//! `observe`, `why`, `explain` and `page` share this module.

mod daemon_history;
mod daemon_stream;
mod deleted_namespaces;
mod evicted_gaps;
mod filter;
mod journal_index;
mod journal_stream;
mod journal_text;
mod lookups;
mod merge;
mod open_reports;
mod standing;
pub(crate) mod names;
mod outages;
mod peers;
mod proxy_pools;
mod recorded_gaps;
mod shed_pods;
mod source_state;
mod stdin_copy;
mod store;
pub(crate) mod tape_answers;
mod tape_stream;
mod time_spans;
mod unreadable_gateways;

pub use filter::{Filter, FilterCondition, Filters, PodName};
pub use stdin_copy::StdinCopy;
pub use store::{RecordStore, StoreUrl};

pub(crate) use deleted_namespaces::{find_client_namespace, find_deleted_namespaces};
pub(crate) use journal_index::JournalIndex;
pub(crate) use journal_text::find_empty_journals;
pub(crate) use lookups::UnreadLookups;
pub(crate) use merge::{ReportTraits, rank_gateway, shared_handshake};
pub(crate) use open_reports::OpenReports;
pub(crate) use proxy_pools::{ClientCalls, ProxyPool, find_complete_since, list_server_names};
pub(crate) use recorded_gaps::RecordedGaps;
pub(crate) use source_state::{SourceState, blind_gap, list_nodes};
pub(crate) use standing::{RecordStanding, describe_unproven};
pub(crate) use tape_stream::open_tapes;
pub(crate) use time_spans::{TimeQuestion, TimeRange};
pub(crate) use unreadable_gateways::UnreadableGateways;

use crate::client::{self, AllNodesClient, DaemonClient};
use anyhow::anyhow;
use daemon_stream::{AllNodesStream, DaemonStream};
use jiff::Timestamp;
use journal_stream::JournalStream;
use journal_text::has_failure_journals;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use store::StoreStream;
use tape_stream::TapeStream;
use tracer_api::{
    Client, ClusterFlags, FailedServer, FoldedFlow, InvalidLine, Line, ObserveRequest, Record, Request, SearchTexts,
    Server, Status,
};
use tracer_kube::watch::ApiTarget;
use tracer_program::exit::CommandError;
use tracer_recording::replay::PlayedTape;

/// The name of the client if the server's node cannot know which client sent a request.
pub(crate) const UNKNOWN_CLIENT: &str = "unknown client";

/// A place to read records from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RecordSource {
    /// The daemon of this node, identified by the path of its socket.
    Socket(PathBuf),
    /// Files that `run --journal` wrote, or `-` for stdin. Stdin can be read only once.
    Journal(Vec<PathBuf>),
    /// Files that `run --tape` wrote, or `-` for stdin.
    Tape(Vec<PathBuf>),
    Store(RecordStore),
    /// The daemons of all nodes, reached through an API server. The string is the namespace of their DaemonSet.
    AllNodes(ApiTarget, String),
}

/// The lines that a `RecordSource` provides. The lines of several daemons and of a store are merged by time.
#[derive(Debug)]
pub(crate) enum RecordStream {
    Socket(DaemonStream),
    Journal(Box<JournalStream>),
    Tape(TapeStream),
    Store(Box<StoreStream>),
    AllNodes(Box<AllNodesStream>),
}

/// The next item of a stream.
#[derive(Debug)]
pub(crate) enum StreamItem {
    /// The status of a daemon, if the `ObserveRequest` asks for it. `None` for an older daemon, which sends no status.
    Status(Option<Box<Status>>),
    Line(SourceLine),
    /// The end of the backlog. If the request has `follow`, new lines come next.
    BacklogEnd,
    End(StreamEnd),
}

/// The text of a line, and its parsed content.
#[derive(Debug)]
pub(crate) struct SourceLine {
    pub(crate) text: String,
    pub(crate) parsed: Result<Line, InvalidLine>,
}

/// How a stream ended.
#[derive(Clone, Debug, Default)]
pub enum StreamEnd {
    #[default]
    Complete,
    /// The connection closed before the daemon had marked the end of the stream. Either the daemon died, or this
    /// program read too slowly.
    Disconnected,
    /// Some nodes did not answer, or sent only a part of their answer. The list has one message for each such node.
    MissingNodes(Vec<String>),
    /// All tapes are played. Some of them may be cut off or damaged.
    Tapes(Vec<Arc<PlayedTape>>),
}

/// The client or the server of a record.
pub(crate) struct RecordEndpoint<'r> {
    pub(crate) ip: IpAddr,
    /// `None` for a client: its port is arbitrary.
    port: Option<u16>,
    pub(crate) namespace: Option<&'r str>,
    pub(crate) pod: Option<&'r str>,
    /// A code that explains why `pod` is `None`, such as `service` or `node`.
    pod_unknown: Option<&'r str>,
    pod_gone: bool,
    unconfirmed: bool,
    pub(crate) workload: Option<&'r str>,
    service: Option<&'r str>,
}

impl RecordSource {
    /// Returns a client for the daemons of this source, or `None` for a recording (a journal, a tape or a store).
    pub(crate) async fn daemons(&self) -> Result<Option<DaemonClient>, CommandError> {
        match self {
            Self::Socket(path) => Ok(Some(DaemonClient::Local(path.clone()))),
            Self::AllNodes(target, namespace) => AllNodesClient::connect(target, namespace)
                .await
                .map(|nodes| Some(DaemonClient::AllNodes(Box::new(nodes)))),
            Self::Journal(_) | Self::Tape(_) | Self::Store(_) => Ok(None),
        }
    }

    pub(crate) fn cluster_flags(&self) -> ClusterFlags {
        if let Self::AllNodes(target, _) = self { client::cluster_flags(target) } else { ClusterFlags::default() }
    }

    /// Returns the `since` of a request without a time range: a journal is read as a whole, and a daemon sends only its
    /// backlog.
    pub(crate) fn default_since(&self) -> Option<Timestamp> {
        matches!(self, Self::Journal(_)).then_some(Timestamp::UNIX_EPOCH)
    }

    /// Returns whether the records come from a file or a store, and not from a running daemon.
    pub(crate) fn is_recording(&self) -> bool {
        matches!(self, Self::Journal(_) | Self::Tape(_) | Self::Store(_))
    }
}

impl RecordStream {
    /// Opens the source. A recording always returns its existing records first, even if the request asks only for new
    /// ones. A tape or a store ends after its last record, even with `request.follow`.
    ///
    /// With `request.since`, a daemon also reads its journals, and a journal is read together with its failure journal.
    ///
    /// `request.texts` has substrings that the wanted records contain. A daemon or a store uses them to send fewer
    /// records. Unwanted records can still arrive, so filter the stream as well.
    pub(crate) async fn open(source: &RecordSource, request: ObserveRequest) -> Result<Self, CommandError> {
        Self::open_for(source, request, None).await
    }

    /// Opens the source like [`open`](Self::open). With `--all-nodes`, the nodes that run the pods of `subject` are
    /// asked first. `subject` is a namespace and the name of a pod, a workload or a Service.
    pub(crate) async fn open_for(
        source: &RecordSource,
        mut request: ObserveRequest,
        subject: Option<PodName>,
    ) -> Result<Self, CommandError> {
        if request.texts.len() > SearchTexts::MAX_TEXTS && !source.is_recording() {
            // The request has more search texts than a daemon accepts, so send it without any. The daemon then returns
            // all records, and the caller's own filter removes the unwanted ones.
            request.texts = SearchTexts::default();
        }
        match source {
            RecordSource::Store(store) => {
                StoreStream::open(store, &request.texts).await.map(|stream| Self::Store(stream.into()))
            }
            RecordSource::Journal(paths) => {
                JournalStream::open(paths, request.follow, request.since.is_some()).map(|it| Self::Journal(it.into()))
            }
            RecordSource::Tape(paths) => TapeStream::open(paths).map(Self::Tape),
            RecordSource::Socket(path) => {
                let lines = client::send_request(path, &Request::Observe(request.clone())).await?;
                Ok(Self::Socket(DaemonStream::new(lines, &request)))
            }
            RecordSource::AllNodes(target, namespace) => {
                let mut nodes = AllNodesClient::connect(target, namespace).await?;
                if let Some(subject) = &subject {
                    nodes.prefer_nodes_of(&subject.namespace, &subject.name).await;
                }
                Ok(Self::AllNodes(Box::new(AllNodesStream::open(nodes, &request))))
            }
        }
    }

    /// Sets the filter for progress messages. While an `AllNodes` stream waits for the nodes, it regularly logs how
    /// many have answered. This message also shows one of the rejected flows received so far. `is_wanted` selects the
    /// flows that the message may show.
    pub(crate) fn set_progress_filter(&mut self, is_wanted: impl Fn(&Record) -> bool + Send + 'static) {
        if let Self::AllNodes(stream) = self {
            stream.set_progress_filter(Box::new(is_wanted));
        }
    }

    /// Makes the stream return both nodes' reports of a connection, as a stream of journals or tapes does.
    pub(crate) fn keep_both_reports(&mut self) {
        if let Self::AllNodes(stream) = self {
            stream.merger.keeps_both = true;
        } else if let Self::Store(stream) = self {
            stream.merger.keeps_both = true;
        }
    }

    /// Returns a message for each node that has been missing so far.
    pub(crate) fn missing_nodes(&self) -> Vec<String> {
        if let Self::AllNodes(stream) = self { stream.missing.values().cloned().collect() } else { Vec::new() }
    }

    /// Returns the number of nodes in the facts of the played tapes that have a part of `range`.
    pub(crate) fn count_tape_nodes(&self, range: TimeRange) -> Option<u64> {
        if let Self::Tape(stream) = self { Some(stream.count_nodes(range)) } else { None }
    }

    /// Returns the next item. Cancel safe.
    pub(crate) async fn next(&mut self) -> Result<StreamItem, CommandError> {
        match self {
            Self::Journal(stream) => stream.next().await,
            Self::Store(stream) => stream.next().await,
            Self::Tape(stream) => Ok(stream.next().await),
            Self::Socket(stream) if stream.is_status_next() => {
                let next = tokio::time::timeout(client::SOCKET_TIMEOUT, stream.next()).await;
                next.map_err(|_| {
                    CommandError::unavailable(anyhow!("the daemon did not answer within {:?}", client::SOCKET_TIMEOUT))
                })?
            }
            Self::Socket(stream) => stream.next().await,
            Self::AllNodes(stream) => stream.next().await,
        }
    }

    /// Returns the next item like [`next`](Self::next), but may offer the text of a line to `take` first. If `take`
    /// returns `true`, the line is skipped without parsing.
    pub(crate) async fn next_unless(&mut self, take: impl FnMut(&str) -> bool) -> Result<StreamItem, CommandError> {
        match self {
            Self::Socket(stream) if !stream.is_status_next() => stream.next_unless(take).await,
            _ => self.next().await,
        }
    }
}

impl SourceLine {
    pub(crate) fn new(mut text: String) -> Self {
        if let std::borrow::Cow::Owned(hidden) = tracer_text::hide_passwords(&text) {
            text = hidden;
        }
        let parsed = tracer_api::read_line(&text);
        Self { text, parsed }
    }

    /// Writes the commands of the record's fix for this cluster. Any other line keeps its text.
    fn write_commands(&mut self, cluster: &ClusterFlags) {
        if let Ok(Line::Record(record)) = &mut self.parsed
            && let Some(fix) = record.failure.as_mut().and_then(|failure| failure.fix.as_mut())
            && *cluster != ClusterFlags::default()
        {
            fix.commands = fix.plan.commands(cluster);
            record.to_line().trim_end().clone_into(&mut self.text);
        }
    }

    /// Keeps only some flows of a folded record. Returns `false` if none remains. Any other line stays as it is.
    pub(crate) fn retain_folded(&mut self, is_kept: impl Fn(&FoldedFlow<'_>) -> bool) -> bool {
        let Ok(Line::Record(record)) = &mut self.parsed else { return true };
        if !record.folded_flows().all(|flow| is_kept(&flow)) {
            let Some(part) = record.select_flows(is_kept) else { return false };
            part.to_line().trim_end().clone_into(&mut self.text);
            **record = part;
        }
        true
    }

    fn record(&self) -> Option<&Record> {
        match &self.parsed {
            Ok(Line::Record(record)) => Some(record),
            _ => None,
        }
    }

    /// Returns the time of a record or of a loss notice.
    fn time(&self) -> Option<Timestamp> {
        match self.parsed.as_ref().ok()? {
            Line::Record(record) => Some(record.time),
            Line::Lost(_) | Line::Shed(_) => {
                let (time, _) = tracer_api::split_time(self.text.as_bytes())?;
                std::str::from_utf8(time).ok()?.parse().ok()
            }
        }
    }
}

impl fmt::Display for StreamEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Complete => Ok(()),
            Self::Disconnected => {
                f.write_str("the daemon closed the stream early: it stopped, or this reader was too slow")
            }
            Self::MissingNodes(messages) => f.write_str(&messages.join("; ")),
            Self::Tapes(tapes) => {
                let describe = |tape: &Arc<PlayedTape>| {
                    let damage = tape.damage.as_ref().map(ToString::to_string);
                    Some(format!("{}: {}", tape.file, damage.or(tape.cut.map(|cut| cut.to_string()))?))
                };
                f.write_str(&tapes.iter().filter_map(describe).collect::<Vec<_>>().join("; "))
            }
        }
    }
}

/// Returns whether a path stands for stdin.
fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns `dns/NAME` for the record of a DNS look-up, or `dns/*` if it is about many names.
pub(crate) fn describe_lookup(record: &Record) -> Option<String> {
    let lookup = record.lookup.as_ref()?;
    Some(format!("dns/{}", if lookup.other_names || lookup.is_unread() { "*" } else { &lookup.name }))
}

impl RecordEndpoint<'_> {
    /// Returns the client and the server.
    pub(crate) fn both(record: &Record) -> [RecordEndpoint<'_>; 2] {
        [RecordEndpoint::from(&record.client), RecordEndpoint::from(&record.server)]
    }

    /// Returns the pod behind the called Service at which a request failed. It has the Service's address.
    fn failed_server(record: &Record) -> Option<RecordEndpoint<'_>> {
        let FailedServer { namespace, pod, workload } = record.failure.as_ref()?.server.as_ref()?;
        let server = RecordEndpoint::from(&record.server);
        Some(RecordEndpoint { namespace: Some(namespace), pod: Some(pod), workload: Some(workload), ..server })
    }

    /// Returns `shop/web-0`, `svc/shop/web:80`, `node/n1` or the address. A `?` marks a client that sent a SYN but
    /// completed no handshake, so its address may be forged.
    pub(crate) fn short_name(&self) -> String {
        let Self { ip, port, namespace, pod, pod_unknown, pod_gone: _, unconfirmed, workload, service } = *self;
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let name = match (namespace, pod, pod_unknown) {
            (Some(namespace), Some(pod), _) => format!("{namespace}/{pod}"),
            (_, None, Some("service")) => format!("svc/{}", service.unwrap_or("?")),
            (_, None, Some("node")) => format!("node/{}", workload.unwrap_or("?")),
            _ if ip.is_unspecified() && port.is_empty() => return UNKNOWN_CLIENT.to_owned(),
            _ if ip.is_ipv6() && !port.is_empty() => format!("[{ip}]"),
            _ => ip.to_string(),
        };
        format!("{name}{port}{}", if unconfirmed { "?" } else { "" })
    }

    /// Returns the short name, followed by `(gone)` if the pod has ended.
    pub(crate) fn long_name(&self) -> String {
        format!("{}{}", self.short_name(), if self.pod_gone { " (gone)" } else { "" })
    }
}

impl<'r> From<&'r Client> for RecordEndpoint<'r> {
    fn from(client: &'r Client) -> Self {
        let Client { ip, port: _, namespace, pod, pod_unknown, pod_gone, unconfirmed, workload, .. } = client;
        Self {
            ip: *ip,
            port: None,
            namespace: namespace.as_deref(),
            pod: pod.as_deref(),
            pod_unknown: pod_unknown.as_deref(),
            pod_gone: *pod_gone,
            unconfirmed: *unconfirmed,
            workload: workload.as_deref(),
            service: None,
        }
    }
}

impl<'r> From<&'r Server> for RecordEndpoint<'r> {
    fn from(server: &'r Server) -> Self {
        let Server { ip, port, namespace, pod, pod_unknown, pod_gone, workload, workload_kind: _, service, mesh: _ } =
            server;
        Self {
            ip: *ip,
            port: Some(*port),
            namespace: namespace.as_deref(),
            pod: pod.as_deref(),
            pod_unknown: pod_unknown.as_deref(),
            pod_gone: *pod_gone,
            unconfirmed: false,
            workload: workload.as_deref(),
            service: service.as_deref(),
        }
    }
}
