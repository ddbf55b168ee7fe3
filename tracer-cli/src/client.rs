//! A client of the daemons. It reaches the daemon of this node through a socket, and the daemons of all nodes through
//! the API server.

mod fix_request;
pub(crate) mod idle_relays;
mod silent_nodes;

pub(crate) use fix_request::{FixRequest, select_flows};
pub(crate) use silent_nodes::SilentNodes;

use anyhow::{Context, anyhow};
use futures_util::stream::{self, BoxStream, FuturesOrdered, StreamExt};
use idle_relays::{ANSWER_END, IdleRelays, STAY};
use jiff::Timestamp;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, Lines};
use tokio::sync::{Mutex, Semaphore, SemaphorePermit};
use tracer_api::{
    Backlog, CallLookup, Calls, ClusterFlags, ExplainAnswer, FailedCall, FixReport, Fixes, Line, NameQuery,
    ObserveRequest, PathSurvey, PodPlaces, Record, Refusal, Request, SearchTexts, Status, SurveyQuery,
};
use tracer_istio::net::{Ktime, Name};
use tracer_kube::fleet::{ExecProcess, ExecSession, Fleet, FleetError, FleetMember};
use tracer_kube::proxies::ProxyReader;
use tracer_kube::watch::{ApiTarget, ConnectError};
use tracer_program::exit::CommandError;
use tracer_system::clock;

/// The longest wait for a one-line answer from this node's daemon.
pub(crate) const SOCKET_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest wait for an answer from the daemon of another node.
pub(crate) const NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of daemons that are asked at the same time.
const MAX_PARALLEL_REQUESTS: usize = 64;
/// The interval at which `wait_for_daemon` checks whether a node has a running daemon again.
const REPLACEMENT_INTERVAL: Duration = Duration::from_secs(2);
/// The number of daemons that are asked for a name before it counts as unknown.
const MAX_ASKED_FOR_NAMES: usize = 3;

type BoxedReader = Box<dyn AsyncRead + Send + Unpin>;
type BoxedWriter = Box<dyn AsyncWrite + Send + Unpin>;

/// The lines of a daemon's answer.
///
/// The client sends nothing during an answer, but keeps the writer open. If the writer were closed, the daemon would
/// assume that the client has disconnected.
pub(crate) struct AnswerLines {
    lines: Lines<BufReader<BoxedReader>>,
    writer: BoxedWriter,
    /// Whether the answer has ended, and its relay waits for another request.
    is_relay_idle: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("the daemon refused the request: {0}")]
struct RefusedRequest(String);

/// A client of this node's daemon, or of the daemons of all nodes.
pub(crate) enum DaemonClient {
    /// The daemon of this node, by the path of its socket.
    Local(PathBuf),
    AllNodes(Box<AllNodesClient>),
}

/// A client that reaches the daemon of each node through the API server.
pub(crate) struct AllNodesClient {
    fleet: Fleet,
    pub(crate) cluster: ClusterFlags,
    /// The daemons that existed when the client connected.
    members: Vec<FleetMember>,
    /// Limits the number of parallel requests, because all their data passes through the API server.
    slots: Semaphore,
    /// The newest list of the daemons, and the time at which it was fetched. If many daemons restart at once, all calls
    /// of `wait_for_daemon` share this list, so that the API server gets only one request.
    latest_members: Mutex<(Ktime, Vec<FleetMember>)>,
    pub(crate) silent: SilentNodes,
    pub(crate) idle: IdleRelays,
}

/// Returns the flags that make the commands of a fix act on this cluster.
pub(crate) fn cluster_flags(target: &ApiTarget) -> ClusterFlags {
    let ApiTarget::Kubeconfig { file, context } = target else { return ClusterFlags::default() };
    ClusterFlags::new(file.as_deref(), context.as_deref())
}

/// Sends a request to the daemon of this node. Returns its answer.
pub(crate) async fn send_request(socket: &Path, request: &Request) -> Result<AnswerLines, CommandError> {
    let (reader, writer) = connect(socket).await.map_err(|error| socket_error(socket, &error))?;
    AnswerLines::new(reader, writer).request(request, None).await.map_err(|error| socket_error(socket, &error))
}

#[cfg(unix)]
async fn connect(socket: &Path) -> io::Result<(BoxedReader, BoxedWriter)> {
    let (reader, writer) = tokio::net::UnixStream::connect(socket).await?.into_split();
    Ok((Box::new(reader), Box::new(writer)))
}

#[cfg(not(unix))]
fn connect(_socket: &Path) -> std::future::Ready<io::Result<(BoxedReader, BoxedWriter)>> {
    std::future::ready(Err(ErrorKind::Unsupported.into()))
}

/// Sends a request that has one line as its answer. Returns the line.
async fn request_line(socket: &Path, request: &Request) -> Result<String, CommandError> {
    let path = socket.display();
    tokio::time::timeout(SOCKET_TIMEOUT, async { send_request(socket, request).await?.next().await })
        .await
        .map_err(|_| {
            CommandError::unavailable(anyhow!("the daemon at {path} did not answer within {SOCKET_TIMEOUT:?}"))
        })??
        .ok_or_else(|| {
            CommandError::unavailable(anyhow!("the daemon at {path} closed the connection without an answer"))
        })
}

impl AnswerLines {
    fn new(reader: BoxedReader, writer: BoxedWriter) -> Self {
        Self { lines: BufReader::new(reader).lines(), writer, is_relay_idle: false }
    }

    async fn request(mut self, request: &Request, prefix: Option<char>) -> io::Result<Self> {
        let line = String::from_iter(prefix) + &request.to_line();
        self.writer.write_all(line.as_bytes()).await?;
        self.writer.flush().await?;
        Ok(Self { is_relay_idle: false, ..self })
    }

    /// Returns the error of the relay after an answer that has ended too early.
    pub(crate) async fn read_error(self, mut process: ExecProcess) -> Option<String> {
        if self.is_relay_idle { None } else { Some(process.read_errors().await).filter(|error| !error.is_empty()) }
    }

    /// Returns the next line, or `None` once the daemon has closed the stream.
    pub(crate) async fn next(&mut self) -> Result<Option<String>, CommandError> {
        if self.is_relay_idle {
            return Ok(None);
        }
        let line = match self.lines.next_line().await {
            Ok(line) => {
                self.is_relay_idle = line.as_ref().is_some_and(|line| line.ends_with(ANSWER_END));
                line.filter(|_| !self.is_relay_idle)
            }
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => None,
            Err(error) => return Err(CommandError::unavailable(anyhow!("cannot read from the daemon: {error}"))),
        };
        // Most lines are records, and the search is much faster than parsing each of them twice.
        match line.as_deref().filter(|line| line.contains(r#""error""#)).and_then(Refusal::from_line) {
            Some(Refusal { error }) => Err(CommandError::unavailable(RefusedRequest(error))),
            None => Ok(line),
        }
    }

    /// Returns the records with this id from a stream of records, up to its first end mark or error.
    async fn read_records(mut self, id: &str) -> Vec<Record> {
        let mut records = Vec::new();
        while let Ok(Ok(Some(line))) = tokio::time::timeout(NODE_TIMEOUT, self.next()).await {
            match tracer_api::read_line(&line) {
                Ok(Line::Record(record)) if record.id == id => records.push(*record),
                Ok(Line::Lost(loss)) if loss.is_zero() => break,
                _ => {}
            }
        }
        records
    }
}

impl DaemonClient {
    /// Returns the explanation of a flow, from the daemon that reported the flow.
    pub(crate) async fn explain_flow(&self, id: &str) -> Result<ExplainAnswer, CommandError> {
        let line = self.ask_reporter(id, &Request::Explain(id.to_owned())).await?;
        ExplainAnswer::from_line(&line).context("cannot read the daemon's answer").map_err(CommandError::unavailable)
    }

    /// Returns the answer of the daemon that reported the flow with this id.
    async fn ask_reporter(&self, id: &str, request: &Request) -> Result<String, CommandError> {
        match self {
            Self::Local(socket) => request_line(socket, request).await,
            Self::AllNodes(nodes) => {
                // List the daemons again, because one may have been replaced since the client connected.
                let members = nodes.fleet.members().await.map_err(fleet_error)?;
                nodes.request_line(member_of_flow(&members, id)?, request).await
            }
        }
    }

    /// Returns the records of a flow from the journal of the daemon that reported it. The result is empty if that
    /// daemon does not answer.
    pub(crate) async fn find_records(&self, id: &str) -> Vec<Record> {
        let request = Request::Observe(ObserveRequest {
            backlog: Backlog::All,
            texts: SearchTexts(vec![vec![format!("\"{id}\"")]]),
            since: Some(Timestamp::UNIX_EPOCH),
            ..ObserveRequest::default()
        });
        let (lines, _process) = match self {
            Self::Local(socket) => (send_request(socket, &request).await.ok(), None),
            Self::AllNodes(nodes) => match member_of_flow(&nodes.members, id) {
                Ok(member) => nodes.send_request(member, &request).await.ok().unzip(),
                Err(_) => (None, None),
            },
        };
        let Some(lines) = lines else { return Vec::new() };
        lines.read_records(id).await
    }

    /// Returns one result for each daemon: its status as a line of JSON, or an error.
    pub(crate) async fn statuses(&self) -> Vec<Result<String, CommandError>> {
        self.stream_statuses().await.collect().await
    }

    /// Returns the same results as [`statuses`](Self::statuses), in the same order, but as a stream. The stream yields
    /// a result as soon as that result and all earlier ones have arrived.
    pub(crate) async fn stream_statuses(&self) -> BoxStream<'_, Result<String, CommandError>> {
        match self {
            Self::Local(socket) => stream::once(request_line(socket, &Request::Status)).boxed(),
            Self::AllNodes(nodes) => match nodes.fleet.members().await {
                Ok(members) => {
                    let request = |member| async move { nodes.request_line(&member, &Request::Status).await };
                    members.into_iter().map(request).collect::<FuturesOrdered<_>>().boxed()
                }
                Err(error) => stream::iter([Err(fleet_error(error))]).boxed(),
            },
        }
    }

    /// Returns one fix for each group of flow ids. A group is, for example, the flows of one problem in `why`. Each group
    /// must begin with its most important flow, because `select_flows` leaves out the last ones first.
    ///
    /// This takes two steps. First, the daemon that reported a flow returns the flow's call. Then a single daemon
    /// computes the fixes for all calls together, so that no fix undoes another.
    pub(crate) async fn fix_flows(&self, groups: &[Vec<String>], cluster: &ClusterFlags) -> Vec<FixReport> {
        if groups.is_empty() {
            return Vec::new();
        }
        let ids = select_flows(groups);
        let lookups = self.look_up_calls(&ids).await;
        let is_at_gateway = |lookup: &CallLookup| matches!(lookup, CallLookup::Call(call) if call.through_gateways);
        let at_gateway = lookups.iter().position(is_at_gateway).and_then(|position| ids.get(position).copied());
        let (request, calls) = FixRequest::new(groups, lookups);
        let fixes = if calls.is_empty() { None } else { Some(self.fix_calls(calls, at_gateway).await) };
        request.report(fixes.as_ref(), cluster)
    }

    /// Returns where the pods with these names run, or `None` if the daemons are too old to know the request.
    pub(crate) async fn locate_pods(&self, names: Vec<NameQuery>) -> Result<Option<PodPlaces>, String> {
        match self.ask_any(&Request::Locate(names), MAX_ASKED_FOR_NAMES).await {
            Ok(line) => PodPlaces::from_line(&line).map(Some).map_err(|error| describe_invalid_answer(&error)),
            Err(error) if is_unknown_request(&error) => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Returns the answers of the daemons of these nodes, or those of all nodes if the set is empty.
    pub(crate) async fn survey(
        &self,
        query: &SurveyQuery,
        wanted: &BTreeSet<Name>,
    ) -> Vec<Result<PathSurvey, CommandError>> {
        let request = Request::Survey(query.clone());
        let lines = match self {
            Self::Local(socket) => vec![request_line(socket, &request).await],
            Self::AllNodes(nodes) => {
                let members =
                    nodes.members.iter().filter(|own| wanted.is_empty() || wanted.contains(own.node.as_str()));
                futures_util::future::join_all(members.map(|member| nodes.request_line(member, &request))).await
            }
        };
        let parse = |line: &str| PathSurvey::from_line(line).context("cannot read the daemon's answer");
        lines.into_iter().map(|line| parse(&line?).map_err(CommandError::unavailable)).collect()
    }

    /// Returns the calls of these flows, in the same order.
    async fn look_up_calls(&self, ids: &[&str]) -> Vec<CallLookup> {
        let unknown = |error: CommandError| CallLookup::Unknown(error.to_string());
        match self {
            Self::Local(socket) => {
                let answer = request_line(socket, &Request::Calls(owned_strings(ids))).await;
                parse_calls(answer, ids.len())
            }
            Self::AllNodes(nodes) => {
                let members = match nodes.fleet.members().await.map_err(fleet_error) {
                    Ok(members) => members,
                    Err(error) => return vec![CallLookup::Unknown(error.to_string()); ids.len()],
                };
                let mut calls: Vec<CallLookup> = ids
                    .iter()
                    .map(|id| member_of_flow(&members, id).map_or_else(unknown, |_| CallLookup::Open))
                    .collect();
                let request = async |member: &FleetMember| {
                    let is_own = |id: &str| member_of_flow(&members, id).is_ok_and(|owner| owner.node == member.node);
                    let (indexes, own_ids): (Vec<usize>, Vec<&str>) =
                        ids.iter().copied().enumerate().filter(|(_, id)| is_own(id)).unzip();
                    if own_ids.is_empty() {
                        return Vec::new();
                    }
                    let answer = nodes.request_line(member, &Request::Calls(owned_strings(&own_ids))).await;
                    indexes.into_iter().zip(parse_calls(answer, own_ids.len())).collect()
                };
                let answers = futures_util::future::join_all(members.iter().map(request)).await;
                for (index, call) in answers.into_iter().flatten() {
                    calls[index] = call;
                }
                calls
            }
        }
    }

    /// Returns Kubernetes and Istio objects that repair all these calls. Every daemon can read the facts of the whole
    /// cluster, so the answer of one daemon is enough. But only the daemon of a gateway's node has gateways' routes:
    /// `at_gateway` is the id of a flow that such a daemon has reported.
    async fn fix_calls(&self, calls: Vec<FailedCall>, at_gateway: Option<&str>) -> Result<Fixes, String> {
        let request = Request::Fix(calls);
        let line = match at_gateway {
            Some(id) => self.ask_reporter(id, &request).await,
            None => self.ask_any(&request, usize::MAX).await,
        };
        let line = line.map_err(|error| error.to_string())?;
        Fixes::from_line(&line).map_err(|error| describe_invalid_answer(&error))
    }

    /// Returns the answer of the first daemon that gives one. It asks at most `limit` running daemons.
    async fn ask_any(&self, request: &Request, limit: usize) -> Result<String, CommandError> {
        match self {
            Self::Local(socket) => request_line(socket, request).await,
            Self::AllNodes(nodes) => {
                let mut answer = Err(CommandError::unavailable(anyhow!("no node has a running daemon")));
                let members = nodes.fleet.members().await.map_err(fleet_error)?;
                for member in members.iter().filter(|member| member.not_running.is_none()).take(limit) {
                    answer = nodes.request_line(member, request).await;
                    if answer.is_ok() {
                        break;
                    }
                }
                answer
            }
        }
    }
}

impl AllNodesClient {
    /// Connects to the API server. Fails if no node has a daemon.
    pub(crate) async fn connect(target: &ApiTarget, namespace: &str) -> Result<Self, CommandError> {
        let fleet = Fleet::open(target, namespace.to_owned()).await.map_err(fleet_error)?;
        let members = fleet.members().await.map_err(fleet_error)?;
        let (cluster, slots) = (cluster_flags(target), Semaphore::new(MAX_PARALLEL_REQUESTS));
        let (silent, idle) = Default::default();
        Ok(Self { fleet, cluster, members, slots, latest_members: Mutex::default(), silent, idle })
    }

    /// Returns another client with the same connection and the same daemons.
    pub(crate) fn share(&self) -> Self {
        let (fleet, cluster, members) = (self.fleet.clone(), self.cluster.clone(), self.members.clone());
        let (slots, silent) = (Semaphore::new(MAX_PARALLEL_REQUESTS), self.silent.clone());
        Self { fleet, cluster, members, slots, latest_members: Mutex::default(), silent, idle: self.idle.clone() }
    }

    pub(crate) fn proxy_reader(&self) -> ProxyReader {
        self.fleet.proxy_reader()
    }

    /// Waits until another request may start. Dropping the permit frees the slot.
    pub(crate) async fn slot(&self) -> Option<SemaphorePermit<'_>> {
        // `acquire` fails only if the semaphore is closed, which never happens.
        self.slots.acquire().await.ok()
    }

    pub(crate) fn members(&self) -> &[FleetMember] {
        &self.members
    }

    /// Reorders the nodes, so that those with a pod of the subject are asked first. A pod counts if it is in
    /// `namespace`, and its name begins with `name`.
    ///
    /// The other nodes must be asked too: if a call ends at the client's proxy or in the network, only the client's
    /// node has a record of it, and the client can be on any node.
    pub(crate) async fn prefer_nodes_of(&mut self, namespace: &str, name: &str) {
        if self.members.len() > MAX_PARALLEL_REQUESTS {
            let preferred = self.fleet.find_nodes(namespace, name).await;
            self.members.sort_by_key(|member| !preferred.contains(&member.node));
        }
    }

    /// Waits until the node has a running daemon again.
    pub(crate) async fn wait_for_daemon(&self, node: &str) -> FleetMember {
        loop {
            tokio::time::sleep(REPLACEMENT_INTERVAL).await;
            let (listed_at, members) = &mut *self.latest_members.lock().await;
            if clock::ktime().since(*listed_at) >= REPLACEMENT_INTERVAL {
                // If the API server does not answer, try again later.
                *members = self.fleet.members().await.unwrap_or_default();
                *listed_at = clock::ktime();
            }
            if let Some(member) = members.iter().find(|member| member.node == node && member.not_running.is_none()) {
                return member.clone();
            }
        }
    }

    /// Sends a request to one daemon. Keep the returned [`ExecProcess`] while reading the answer: dropping it closes
    /// the connection.
    pub(crate) async fn send_request(
        &self,
        member: &FleetMember,
        request: &Request,
    ) -> Result<(AnswerLines, ExecProcess), String> {
        let answer = async {
            let prefix = self.idle.is_keeping().then_some(STAY);
            if let Some((lines, process)) = self.idle.take(&member.pod)
                && let Ok(lines) = lines.request(request, prefix).await
            {
                return Ok((lines, process));
            }
            let ExecSession { writer, reader, process } =
                self.fleet.connect(member).await.map_err(|error| error.to_string())?;
            let lines =
                AnswerLines::new(reader, writer).request(request, prefix).await.map_err(|error| error.to_string())?;
            Ok((lines, process))
        };
        self.silent.wait_for(&member.node, answer).await?
    }

    async fn request_line(&self, member: &FleetMember, request: &Request) -> Result<String, CommandError> {
        let _slot = self.slot().await;
        let (mut lines, process) =
            self.send_request(member, request).await.map_err(|why| missing_node(member, &why))?;
        let next = self.silent.wait_for(&member.node, lines.next()).await;
        // The first `?` handles a timeout, which becomes the error "node ... is missing". The second `?` returns other
        // errors unchanged, such as a refusal by the daemon.
        let Some(line) = next.map_err(|why| missing_node(member, &why))?? else {
            let error = lines.read_error(process).await;
            let why = error.as_deref().unwrap_or("its daemon closed the connection without an answer");
            return Err(missing_node(member, why));
        };
        self.idle.keep(&member.pod, lines, process).await;
        Ok(line)
    }
}

/// Returns the daemon that reported a flow. The id of a flow begins with the name of its node and a `-`. Several names
/// may match: an id that begins with `worker-1-` matches both the nodes `worker` and `worker-1`. The longest matching
/// name is used.
fn member_of_flow<'m>(members: &'m [FleetMember], id: &str) -> Result<&'m FleetMember, CommandError> {
    let is_owner = |member: &&FleetMember| id.strip_prefix(&*member.node).is_some_and(|rest| rest.starts_with('-'));
    let member = members.iter().filter(is_owner).max_by_key(|member| member.node.len());
    member.ok_or_else(|| {
        CommandError::input(anyhow!(
            "no daemon is running on the node of flow {id}; `observe -A -o json` shows all ids"
        ))
    })
}

fn owned_strings(ids: &[&str]) -> Vec<String> {
    ids.iter().map(|id| (*id).to_owned()).collect()
}

/// Parses the answer to `Request::Calls`. `count` is the number of requested flows. The result always has this length,
/// even if the answer has fewer entries or is an error.
fn parse_calls(answer: Result<String, CommandError>, count: usize) -> Vec<CallLookup> {
    let line = answer.map_err(|error| error.to_string());
    match line.and_then(|line| Calls::from_line(&line).map_err(|error| describe_invalid_answer(&error))) {
        Ok(Calls { mut calls }) => {
            calls.resize(count, CallLookup::Open);
            calls
        }
        Err(why) => vec![CallLookup::Unknown(why); count],
    }
}

/// Returns whether a daemon answered, but refused the request.
pub(crate) fn is_refusal(error: &CommandError) -> bool {
    matches!(error, CommandError::Unavailable(cause) if cause.is::<RefusedRequest>())
}

/// Returns whether a daemon could not parse the request. Every release begins that refusal with the same words.
pub(crate) fn is_unknown_request(error: &CommandError) -> bool {
    let CommandError::Unavailable(cause) = error else { return false };
    cause.downcast_ref::<RefusedRequest>().is_some_and(|refused| refused.0.starts_with("invalid request"))
}

pub(crate) fn parse_status(line: &str) -> Result<Status, CommandError> {
    Status::from_line(line).context("cannot read the daemon's answer").map_err(CommandError::unavailable)
}

fn describe_invalid_answer(error: &impl fmt::Display) -> String {
    format!("cannot read the daemon's answer: {error}")
}

pub(crate) fn describe_timeout() -> String {
    format!("no answer from its daemon within {NODE_TIMEOUT:?}")
}

/// Returns the error for a question that only a daemon can answer. A command fails with this error if it reads a
/// recording, such as a journal or a tape, and has no daemon to ask.
pub(crate) fn no_daemon() -> CommandError {
    CommandError::input(anyhow!(
        "cannot explain a flow from a recording; use `mesh-tracer explain` with --facts or --kube"
    ))
}

/// Describes why the socket of this node's daemon cannot be used, and what to do.
pub(crate) fn socket_error(path: &Path, error: &io::Error) -> CommandError {
    let path = path.display();
    CommandError::unavailable(match error.kind() {
        ErrorKind::NotFound | ErrorKind::Unsupported if cfg!(not(target_os = "linux")) => anyhow!(
            "no daemon is running at socket {path}, because the daemon needs Linux; ask the daemons of a cluster with -A \
             (`explain`: --kube), or read a recording with --journal FILE or --tape FILE"
        ),
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => anyhow!(
            "no daemon is running at socket {path} ({error}); ask the daemons of a cluster with -A (`explain` of a \
             call: --kube), start one with `mesh-tracer run --facts FILE`, set its socket with --socket PATH, or read a \
             journal with `observe --journal FILE`"
        ),
        ErrorKind::PermissionDenied => {
            anyhow!("cannot open socket {path}: {error}; only the daemon's user may open it, try sudo")
        }
        _ => anyhow!("cannot open socket {path}: {error}"),
    })
}

fn missing_node(FleetMember { node, .. }: &FleetMember, why: &str) -> CommandError {
    CommandError::unavailable(anyhow!("node {node} is missing: {why}"))
}

fn fleet_error(error: FleetError) -> CommandError {
    match error {
        FleetError::Connect(ConnectError::Target(_)) => CommandError::input(error),
        _ => CommandError::unavailable(error),
    }
}

impl fmt::Debug for AnswerLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AnswerLines").finish_non_exhaustive()
    }
}

impl fmt::Debug for DaemonClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(socket) => f.debug_tuple("Local").field(socket).finish(),
            Self::AllNodes(nodes) => f.debug_tuple("AllNodes").field(&nodes.members).finish(),
        }
    }
}
