//! Streams of records from one running daemon, or from the daemons of all nodes.

use super::merge::ReportMerger;
use super::{StreamEnd, StreamItem};
use crate::client::{AllNodesClient, AnswerLines};
use jiff::Timestamp;
use std::collections::hash_map::RandomState;
use std::collections::{BTreeMap, BTreeSet, HashSet, VecDeque};
use std::fmt;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::{Interval, MissedTickBehavior};
use tracer_api::{Backlog, Line, ObserveRequest, Record, Request, Status};
use tracer_kube::fleet::FleetMember;
use tracer_program::exit::CommandError;
use tracer_system::clock;
use tracer_why::records::SourceLine;
use tracing::{info, warn};

/// The capacity of the channel between the nodes and the merged stream. A line has one or two kilobytes, so a full
/// channel takes a few megabytes.
const CHANNEL_LINES: usize = 1024;
/// The time between two calls of `ReportMerger::end_round`. The client's node and the server's node both report a
/// connection, but not at the same time. The merger therefore holds each new report for one to two rounds. If the other
/// node's report arrives in that time, the merger keeps only the more informative report.
const ROUND: Duration = Duration::from_millis(1500);
/// The number of records to remember for each node, in order to skip duplicates after a reconnect. This is twice the
/// size of a daemon's backlog.
const MAX_SENT: usize = 4096;
/// The length of a round while some nodes have not answered.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The number of those rounds between two progress messages.
const QUIET_ROUNDS: u8 = 10;

/// The lines of one daemon.
#[derive(Debug)]
pub(crate) struct DaemonStream {
    lines: AnswerLines,
    follow: bool,
    /// Whether the next line should be the daemon's `Status`. If the request asks for the status, it is the first line
    /// of the answer.
    is_status_next: bool,
    /// The first line, if it was not a status. Older versions of the daemon do not send a status.
    first_line: Option<String>,
    is_backlog_read: bool,
    /// Whether the latest line marked the end of the stream (see `next`).
    has_end_mark: bool,
}

/// The lines of all nodes' daemons, merged into one stream. If a node cannot be reached, the others continue.
#[derive(Debug)]
pub(crate) struct AllNodesStream {
    /// Messages with the name of their node.
    messages: Receiver<(String, NodeMessage)>,
    pub(super) merger: ReportMerger,
    ready: VecDeque<SourceLine>,
    nodes: usize,
    /// The nodes that have not sent their whole backlog yet.
    pending_backlogs: BTreeSet<String>,
    /// The first message about each node that was missing.
    pub(super) missing: BTreeMap<String, String>,
    statuses: Vec<Option<Box<Status>>>,
    progress: ProgressFilter,
    /// The number of rounds until the next progress message. The first rejected flow does not wait for it.
    quiet_rounds: u8,
    has_logged_rejection: bool,
    round: Interval,
    follow: bool,
    is_backlog_returned: bool,
    /// Whether the streams of all nodes have ended.
    has_ended: bool,
}

/// The filter that selects the flows for progress messages. These messages are logged until all nodes have answered.
/// Each message names one of the rejected flows that have arrived so far, and gives the number of the others.
struct ProgressFilter(Option<Box<RecordTest>>);

type RecordTest = dyn Fn(&Record) -> bool + Send;

/// A message from the task that reads the records of one node.
#[derive(Debug)]
enum NodeMessage {
    Status(Option<Box<Status>>),
    Line(Box<SourceLine>),
    BacklogEnd,
    End,
    Failed(String),
}

impl DaemonStream {
    /// Reads `lines`, the daemon's answer to `request`.
    pub(super) fn new(lines: AnswerLines, request: &ObserveRequest) -> Self {
        let is_backlog_read = request.backlog == Backlog::None;
        Self {
            lines,
            follow: request.follow,
            is_status_next: request.status,
            first_line: None,
            is_backlog_read,
            has_end_mark: false,
        }
    }

    /// Returns whether the next line is the status. The daemon sends the status at once, so the caller can set a time
    /// limit for it. In contrast, the wait for a new record can be arbitrarily long.
    pub(super) fn is_status_next(&self) -> bool {
        self.is_status_next
    }

    /// Returns the next item. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<StreamItem, CommandError> {
        self.next_unless(|_| false).await
    }

    /// Returns the next item, but skips each line for which `take` returns `true`. Cancel safe.
    pub(super) async fn next_unless(&mut self, mut take: impl FnMut(&str) -> bool) -> Result<StreamItem, CommandError> {
        let line = loop {
            let line = match self.first_line.take() {
                Some(line) => Some(line),
                None => self.lines.next().await?,
            };
            if !line.as_deref().is_some_and(&mut take) {
                break line;
            }
            self.has_end_mark = false;
        };
        let Some(line) = line else {
            return Ok(StreamItem::End(if self.has_end_mark { StreamEnd::Complete } else { StreamEnd::Disconnected }));
        };
        if std::mem::take(&mut self.is_status_next) {
            let status = Status::from_line(&line).ok().map(Box::new);
            self.first_line = status.is_none().then_some(line);
            return Ok(StreamItem::Status(status));
        }
        let line = SourceLine::new(line);
        // The daemon marks the end of the backlog with a notice that 0 events and 0 records were lost. A second such
        // notice marks the end of the stream. If the request asks only for the backlog or only for new records, the
        // first notice already marks the end of the stream.
        let is_mark = matches!(line.parsed, Ok(Line::Lost(loss)) if loss.is_zero());
        let is_backlog_end = is_mark && !self.is_backlog_read;
        self.is_backlog_read |= is_mark;
        self.has_end_mark = is_mark && !(is_backlog_end && self.follow);
        Ok(if is_backlog_end { StreamItem::BacklogEnd } else { StreamItem::Line(line) })
    }
}

impl AllNodesStream {
    pub(super) fn open(nodes: AllNodesClient, request: &ObserveRequest) -> Self {
        let members = nodes.members().to_vec();
        // A daemon marks the end of the backlog only if the request asks for the backlog.
        let has_backlog = request.backlog == Backlog::All;
        let pending_backlogs = members.iter().filter(|_| has_backlog).map(|member| member.node.clone()).collect();
        let (nodes, node_count) = (Arc::new(nodes), members.len());
        let (sender, messages) = channel(CHANNEL_LINES);
        let follow = request.follow;
        for member in members {
            let (nodes, sender, request) = (Arc::clone(&nodes), sender.clone(), request.clone());
            tokio::spawn(async move {
                tokio::select! {
                    () = read_node(&nodes, member, request, &sender) => {}
                    // The stream was dropped.
                    () = sender.closed() => {}
                }
            });
        }
        Self {
            messages,
            merger: ReportMerger::default(),
            ready: VecDeque::new(),
            nodes: node_count,
            pending_backlogs,
            missing: BTreeMap::new(),
            statuses: Vec::new(),
            progress: ProgressFilter(None),
            quiet_rounds: QUIET_ROUNDS,
            has_logged_rejection: false,
            round: new_interval(if has_backlog { PROGRESS_INTERVAL } else { ROUND }),
            follow,
            is_backlog_returned: false,
            has_ended: false,
        }
    }

    pub(super) fn set_progress_filter(&mut self, is_wanted: Box<RecordTest>) {
        self.progress = ProgressFilter(Some(is_wanted));
    }

    /// Returns the next item. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<StreamItem, CommandError> {
        loop {
            if let Some(status) = self.statuses.pop() {
                return Ok(StreamItem::Status(status));
            }
            if let Some(line) = self.ready.pop_front() {
                return Ok(StreamItem::Line(line));
            }
            if !self.is_backlog_returned && self.pending_backlogs.is_empty() {
                let Some(line) = self.merger.pop_first() else {
                    self.is_backlog_returned = true;
                    self.round = new_interval(ROUND);
                    return Ok(StreamItem::BacklogEnd);
                };
                self.ready.push_back(line);
                continue;
            }
            if self.has_ended {
                let Some(line) = self.merger.pop_first() else { return Ok(StreamItem::End(self.take_end())) };
                return Ok(StreamItem::Line(line));
            }
            tokio::select! {
                message = self.messages.recv() => match message {
                    Some((node, message)) => self.handle(&node, message),
                    None => self.has_ended = true,
                },
                _ = self.round.tick() => {
                    if self.is_backlog_returned {
                        self.ready.extend(self.merger.end_round());
                    } else {
                        let answered = self.nodes - self.pending_backlogs.len();
                        let rejected = self.progress.0.as_ref().map(|wanted| self.merger.describe_rejected(wanted));
                        let rejected = rejected.unwrap_or_default();
                        self.quiet_rounds = self.quiet_rounds.saturating_sub(1);
                        if self.quiet_rounds == 0 || !(rejected.is_empty() || self.has_logged_rejection) {
                            (self.quiet_rounds, self.has_logged_rejection) = (QUIET_ROUNDS, !rejected.is_empty());
                            info!("{answered} of {} nodes have answered{rejected}", self.nodes);
                        }
                    }
                }
            }
        }
    }

    fn handle(&mut self, node: &str, message: NodeMessage) {
        match message {
            NodeMessage::Line(line) => {
                self.merger.add(*line);
                self.ready.extend(self.merger.pop_excess());
            }
            NodeMessage::Status(status) => self.statuses.push(status),
            NodeMessage::BacklogEnd | NodeMessage::End => drop(self.pending_backlogs.remove(node)),
            NodeMessage::Failed(why) => {
                self.pending_backlogs.remove(node);
                let missing = format!("node {node} is missing: {why}");
                // Missing nodes are normally reported at the end of the stream. With `follow`, the stream never ends,
                // so warn now.
                if self.follow {
                    warn!("{missing}");
                }
                self.missing.entry(node.to_owned()).or_insert(missing);
            }
        }
    }

    fn take_end(&mut self) -> StreamEnd {
        if self.missing.is_empty() {
            StreamEnd::Complete
        } else {
            StreamEnd::MissingNodes(std::mem::take(&mut self.missing).into_values().collect())
        }
    }
}

impl fmt::Debug for ProgressFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ProgressFilter").finish_non_exhaustive()
    }
}

/// Returns an interval whose first tick comes after one period.
fn new_interval(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval.reset();
    interval
}

/// Sends the records of one node to `sender`. With `request.follow`, reconnects whenever the node's stream ends, for
/// example because its daemon was restarted.
async fn read_node(
    nodes: &AllNodesClient,
    mut member: FleetMember,
    mut request: ObserveRequest,
    sender: &Sender<(String, NodeMessage)>,
) {
    let mut sent = SentRecords::new(request.backlog);
    loop {
        let result = read_daemon(nodes, &member, &request, sender, &mut sent).await;
        let last = result.map_or_else(NodeMessage::Failed, |()| NodeMessage::End);
        if sender.send((member.node.clone(), last)).await.is_err() || !request.follow {
            return;
        }
        member = nodes.wait_for_daemon(&member.node).await;
        // Ask for the backlog, to get the records that the daemon emitted while this program was disconnected. The
        // backlog has a limited size, so some of these records may be missing from it.
        request.backlog = Backlog::All;
        request.since = request.since.map(|since| since.max(sent.since));
        sent.is_backlog_repeated = true;
        info!("node {}: now reading from {}", member.node, member.pod);
    }
}

/// The lines that a node has already sent. After a reconnect, the node sends most of them again with its backlog.
struct SentRecords {
    /// After a reconnect, records older than this time are skipped. Either the node has already sent them, or the first
    /// request did not ask for them.
    since: Timestamp,
    /// Hashes of the newest lines.
    hashes: HashSet<u64>,
    /// The same hashes in the order of arrival, with the times of the lines. An invalid line has no time.
    order: VecDeque<(u64, Option<Timestamp>)>,
    hasher: RandomState,
    /// Whether this program has reconnected to the node. If so, the backlog can contain records that were already sent.
    is_backlog_repeated: bool,
}

impl SentRecords {
    /// `backlog` is what the first request asks for.
    fn new(backlog: Backlog) -> Self {
        Self {
            since: if backlog == Backlog::All { Timestamp::MIN } else { clock::wall() },
            hashes: HashSet::new(),
            order: VecDeque::new(),
            hasher: RandomState::new(),
            is_backlog_repeated: false,
        }
    }

    /// Adds a line. Returns whether it was sent before or is older than `since`.
    fn add(&mut self, line: &SourceLine) -> bool {
        let time = line.time();
        if let Some(time) = time
            && !self.is_backlog_repeated
            && self.order.iter().all(|(_, earlier)| earlier.is_none())
        {
            // `since` is from the clock of this machine, which may be ahead of the node's clock. New records would then
            // look too old, so move `since` back to the time of the first line.
            self.since = self.since.min(time);
        }
        let hash = self.hasher.hash_one(&line.text);
        if time.is_some_and(|time| time < self.since) || !self.hashes.insert(hash) {
            return true;
        }
        self.order.push_back((hash, time));
        if self.order.len() > MAX_SENT
            && let Some((oldest, oldest_time)) = self.order.pop_front()
        {
            self.hashes.remove(&oldest);
            self.since = self.since.max(oldest_time.unwrap_or(Timestamp::MIN));
        }
        false
    }
}

/// Sends the lines of one daemon to `sender`. After a reconnect, skips the lines of the backlog that are not new.
async fn read_daemon(
    nodes: &AllNodesClient,
    member: &FleetMember,
    request: &ObserveRequest,
    sender: &Sender<(String, NodeMessage)>,
    sent: &mut SentRecords,
) -> Result<(), String> {
    let mut slot = nodes.slot().await;
    let (lines, process) = nodes.send_request(member, &Request::Observe(request.clone())).await?;
    let mut stream = DaemonStream::new(lines, request);
    let mut is_in_backlog = request.backlog == Backlog::All;
    loop {
        // Only the backlog has a timeout, because the daemon sends it immediately. The wait for a new record can be
        // arbitrarily long.
        let next = if is_in_backlog {
            nodes.silent.wait_for(&member.node, stream.next()).await?
        } else {
            // `slot` is a semaphore permit that limits the number of parallel requests. Release it after the backlog,
            // because waiting for new records is cheap and may never end.
            drop(slot.take());
            stream.next().await
        };
        let item = next.map_err(|error| error.to_string())?;
        if let StreamItem::Line(line) = &item {
            let is_known = sent.add(line);
            if is_known && is_in_backlog && sent.is_backlog_repeated {
                continue;
            }
        }
        let message = match item {
            StreamItem::Status(status) => NodeMessage::Status(status),
            StreamItem::Line(mut line) => {
                line.write_commands(&nodes.cluster);
                NodeMessage::Line(Box::new(line))
            }
            StreamItem::BacklogEnd => {
                is_in_backlog = false;
                NodeMessage::BacklogEnd
            }
            StreamItem::End(StreamEnd::Complete) => {
                nodes.idle.keep(&member.pod, stream.lines, process).await;
                return Ok(());
            }
            StreamItem::End(end) => {
                return Err(stream.lines.read_error(process).await.unwrap_or_else(|| end.to_string()));
            }
        };
        if sender.send((member.node.clone(), message)).await.is_err() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_api::Loss;

    #[test]
    fn writes_the_commands_of_a_record_for_the_chosen_cluster() {
        let journal = include_str!("../../../testing/data/tapes/basic/expected.jsonl");
        let plain = journal.lines().next().unwrap();
        let cluster = tracer_api::ClusterFlags::new(None, Some("prod"));
        let write = |text: &str| {
            let mut line = SourceLine::new(text.to_owned());
            line.write_commands(&cluster);
            line
        };
        assert_eq!(write(plain).text, plain);
        let typed = r#""commands":[],"plan":[{"restart":{"namespace":"a","name":"deployment/b"}}]"#;
        for fix in [typed, r#""commands":["kubectl rollout restart deployment/b --namespace a"]"#] {
            let line = write(&format!(r#"{},"failure":{{"fix":{{"patch":null,{fix}}}}}}}"#, &plain[..plain.len() - 1]));
            let command = "kubectl --context=prod rollout restart deployment/b --namespace a";
            assert_eq!(line.record().unwrap().failure.as_ref().unwrap().fix.as_ref().unwrap().commands[0], command);
            assert!(line.text.contains(command) && tracer_api::split_time(line.text.as_bytes()).is_some());
        }
    }

    #[test]
    fn recognizes_records_that_a_node_sends_again() {
        let journal = include_str!("../../../testing/data/tapes/basic/expected.jsonl");
        let lines: Vec<SourceLine> = journal.lines().map(|line| SourceLine::new(line.to_owned())).collect();
        let records: Vec<&SourceLine> = lines.iter().filter(|line| line.record().is_some()).collect();
        let (before, missed) = records.split_at(records.len() / 2);
        let mut sent = SentRecords::new(Backlog::All);
        assert!(!before.iter().any(|line| sent.add(line)), "these are new");
        let new = records.iter().filter(|line| !sent.add(line)).count();
        assert_eq!(new, missed.len());
        let mut without_backlog = SentRecords::new(Backlog::None);
        without_backlog.is_backlog_repeated = true;
        assert!(records.iter().all(|line| without_backlog.add(line)), "these are older than the request");
    }

    #[test]
    fn recognizes_loss_notices_that_a_node_sends_again() {
        let [first, second] = ["2020-01-01T10:00:00Z", "2020-01-01T10:00:01Z"].map(|time| {
            let line = Loss { events: 3, records: 0 }.to_line(time.parse().unwrap(), &"n1".into());
            SourceLine::new(line.to_string())
        });
        let mut sent = SentRecords::new(Backlog::All);
        assert!(!sent.add(&first), "this is new");
        sent.is_backlog_repeated = true;
        assert!(sent.add(&first), "this was sent before");
        assert!(!sent.add(&second), "this is another loss");
        let mut without_backlog = SentRecords::new(Backlog::None);
        without_backlog.is_backlog_repeated = true;
        assert!(without_backlog.add(&first), "this is older than the request");
    }

    #[test]
    fn accepts_new_lines_of_a_node_whose_clock_is_behind() {
        let loss = Loss { events: 3, records: 0 }.to_line("2020-01-01T10:00:00Z".parse().unwrap(), &"n1".into());
        let mut sent = SentRecords::new(Backlog::None);
        assert!(!sent.add(&SourceLine::new("an invalid line".to_owned())));
        assert!(!sent.add(&SourceLine::new(loss.to_string())), "the first line with a time is always new");
    }

    #[test]
    fn recognizes_invalid_lines_that_a_node_sends_again() {
        let [first, second] = [1, 2].map(|id| SourceLine::new(format!(r#"{{"version":"v2","id":{id}}}"#)));
        let mut sent = SentRecords::new(Backlog::All);
        assert!(!sent.add(&first), "this is new");
        sent.is_backlog_repeated = true;
        assert!(sent.add(&first), "this was sent before");
        assert!(!sent.add(&second), "this is another line");
    }
}
