//! The daemon's unix socket. A reader sends one request as a line of JSON, and gets lines of JSON.
//!
//! Each reader receives records at its own pace. A slow reader misses records, and gets a notice that says how many.
//! A reader that stops reading is disconnected.

use crate::lifecycle::StopSignal;
use crate::sink::RecordHub;
use jiff::Timestamp;
use rustix::fs::{Mode, chmod};
use std::fmt;
use std::fs;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tracer_api::{
    Backlog, CallLookup, Calls, FailedCall, JsonLine, NameQuery, ObserveRequest, Refusal, Request, SearchTexts, Status,
};
use tracer_engine::record::{FlowRecord, VerdictScope};
use tracer_istio::verdict::Class;
use tracer_recording::inventory::SharedInventory;
use tracer_recording::inventory::file::InventoryLines;
use tracer_recording::output::OutputRecord;
use tracer_recording::retention::Retention;
use tracer_system::clock;
use tracing::{debug, info, warn};

/// The maximum number of readers at once. Further readers are refused.
const READERS: usize = 1024;
/// The time in which a reader must send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for one write. If a reader does not take the data within this time, it is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The approximate number of bytes that are written at once.
const CHUNK: usize = 64 << 10;

/// Limits the searches of the journal that run at once, because each takes buffers and a thread. Further readers wait.
static SEARCHES: Semaphore = Semaphore::const_new(3);

/// The parts of the daemon that answer the requests of readers.
#[derive(Clone)]
pub struct SocketState {
    pub hub: Arc<RecordHub>,
    pub status: Arc<dyn Fn() -> Status + Send + Sync>,
    pub inventory: SharedInventory,
    /// Sends a question to the engine, which is the only part with all facts.
    pub ask: Arc<dyn Fn(EngineQuestion) -> PendingAnswer + Send + Sync>,
}

/// A question of a reader that only the engine can answer.
#[derive(Debug)]
pub enum EngineQuestion {
    /// Asks which decisions Istio made for a flow.
    Explain(Arc<OutputRecord>),
    /// Asks for changes that repair all of these calls together.
    Fix(Vec<FailedCall>),
    /// Asks where the pods with these names run.
    Locate(Vec<NameQuery>),
    /// Asks for the routes, the Services and the changes on a path.
    Survey(tracer_api::SurveyQuery),
}

/// The answer of the engine, or `None` if the engine has ended.
pub type PendingAnswer = Pin<Box<dyn Future<Output = Option<JsonLine>> + Send>>;

/// The listening socket. At first it has a private path, `PATH.PID`. `SocketFile::publish` renames the socket to
/// `PATH`, where readers look for it.
#[derive(Debug)]
pub struct DaemonSocket {
    listener: UnixListener,
    file: Arc<SocketFile>,
}

/// The file of the socket. Dropping this value removes the file if it still belongs to this daemon.
#[derive(Debug)]
pub struct SocketFile {
    path: PathBuf,
    private_path: PathBuf,
    inode: u64,
}

#[derive(Debug, thiserror::Error)]
pub enum BindError {
    #[error(
        "cannot use socket {}: another mesh-tracer is already running there; stop it, or choose another path with --socket PATH",
        .0.display()
    )]
    AlreadyRunning(PathBuf),
    #[error("cannot use socket {}: another file has this name; remove it, or choose another path with --socket PATH", .0.display())]
    NotASocket(PathBuf),
    #[error("cannot create socket {}: {error}; choose a writable folder with --socket PATH", path.display())]
    Io { path: PathBuf, error: io::Error },
}

/// Serves readers until `stop` is set. Then waits until all readers have received their remaining records.
pub async fn serve(socket: DaemonSocket, state: SocketState, stop: StopSignal) {
    let mut readers = JoinSet::new();
    loop {
        tokio::select! {
            () = stop.wait() => break,
            Some(_) = readers.join_next() => {}
            accepted = socket.accept() => match accepted {
                Ok(stream) if count_active(&mut readers) < READERS => {
                    readers.spawn(serve_reader(stream, state.clone()));
                }
                Ok(stream) => {
                    let refusal = Refusal { error: format!("{READERS} readers are connected already; try again later") };
                    readers.spawn(refuse_reader(stream, refusal));
                }
                Err(error) => {
                    // The usual reason is a lack of file descriptors. Without a pause, this loop would spin.
                    warn!("socket {}: cannot accept a reader: {error}", socket.file().path().display());
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            },
        }
    }
    drop(socket);
    while readers.join_next().await.is_some() {}
}

/// Removes the readers that have ended, and returns how many remain.
fn count_active(readers: &mut JoinSet<()>) -> usize {
    while readers.try_join_next().is_some() {}
    readers.len()
}

async fn serve_reader(stream: UnixStream, state: SocketState) {
    let _guard = state.hub.add_reader();
    let (read, mut write) = stream.into_split();
    let answered = match timeout(REQUEST_TIMEOUT, read_request(read)).await {
        Ok(Ok((Ok(request), read))) => answer(request, read, &mut write, &state).await,
        Ok(Ok((Err(refusal), _))) => send(&mut write, refusal.to_line().as_bytes()).await,
        Ok(Err(error)) => Err(error),
        Err(_) => {
            let error = format!("no request within {} s", REQUEST_TIMEOUT.as_secs());
            send(&mut write, Refusal { error }.to_line().as_bytes()).await
        }
    };
    match answered {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::TimedOut => {
            state.hub.dropped.fetch_add(1, Ordering::Relaxed);
            info!("disconnected a reader of the socket that read nothing for {} s", WRITE_TIMEOUT.as_secs());
        }
        Err(error) => debug!("a reader of the socket disconnected: {error}"),
    }
}

async fn refuse_reader(stream: UnixStream, refusal: Refusal) {
    let (_, mut write) = stream.into_split();
    if let Err(error) = send(&mut write, refusal.to_line().as_bytes()).await {
        debug!("a reader of the socket disconnected: {error}");
    }
}

async fn read_request(read: OwnedReadHalf) -> io::Result<(Result<Request, Refusal>, OwnedReadHalf)> {
    let mut line = String::new();
    let mut limited = BufReader::new(read).take(Request::LONGEST);
    limited.read_line(&mut line).await?;
    Ok((Request::from_line(&line), limited.into_inner().into_inner()))
}

async fn answer(
    request: Request,
    read: OwnedReadHalf,
    write: &mut OwnedWriteHalf,
    state: &SocketState,
) -> io::Result<()> {
    match request {
        Request::Status => send(write, (state.status)().to_line().as_bytes()).await,
        Request::Connections => send_inventory(write, state).await,
        Request::Explain(id) => {
            let is_failure = |record: &FlowRecord| {
                record.scope == VerdictScope::Failure && Retention::of(record) == Retention::Failure
            };
            let answer = match state.hub.find(&id, is_failure) {
                Ok(record) => (state.ask)(EngineQuestion::Explain(record)).await,
                Err(refusal) => Some(refusal.to_line()),
            };
            send(write, answer.unwrap_or_else(refuse_while_stopping).as_bytes()).await
        }
        Request::Calls(ids) => {
            let look_up = |id: &String| match state.hub.find(id, |record| record.verdict.class == Class::Rejected) {
                Ok(record) => record.flow().and_then(FailedCall::from_flow).map_or(CallLookup::Open, CallLookup::Call),
                // The ids are those of records, which an earlier daemon may have written to the journal.
                Err(_) if !state.hub.is_own_id(id) => CallLookup::Unknown(
                    "the flow is older than its node's daemon; repeat the call, and ask again".to_owned(),
                ),
                Err(Refusal { error }) => CallLookup::Unknown(error),
            };
            send(write, Calls { calls: ids.iter().map(look_up).collect() }.to_line().as_bytes()).await
        }
        Request::Fix(calls) => {
            let answer = (state.ask)(EngineQuestion::Fix(calls)).await;
            send(write, answer.unwrap_or_else(refuse_while_stopping).as_bytes()).await
        }
        Request::Survey(query) => {
            let answer = (state.ask)(EngineQuestion::Survey(query)).await;
            send(write, answer.unwrap_or_else(refuse_while_stopping).as_bytes()).await
        }
        Request::Locate(names) => {
            let answer = (state.ask)(EngineQuestion::Locate(names)).await;
            send(write, answer.unwrap_or_else(refuse_while_stopping).as_bytes()).await
        }
        Request::Observe(ObserveRequest { texts, .. }) if texts.len() > SearchTexts::MAX_TEXTS => {
            let error =
                format!("cannot search for {} texts; at most {} are possible", texts.len(), SearchTexts::MAX_TEXTS);
            send(write, Refusal { error }.to_line().as_bytes()).await
        }
        Request::Observe(ObserveRequest { backlog, follow: is_following, texts, status, since }) => {
            let receiver = match (backlog, since) {
                (Backlog::All, Some(since)) => send_history(write, state, since, &texts, status, is_following).await?,
                _ => send_backlog(write, state, backlog, &texts, status).await?,
            };
            if backlog == Backlog::All || !is_following {
                // A notice of zero lost records marks the end of the backlog.
                send(write, state.hub.loss_notice(0).as_bytes()).await?;
            }
            match receiver {
                _ if !is_following => Ok(()),
                Some(receiver) => follow(receiver, &texts, read, write, &state.hub).await,
                None => send(write, state.hub.loss_notice(0).as_bytes()).await,
            }
        }
    }
}

/// Sends the status and the backlog, as far as they are requested. Returns a receiver of all later records.
async fn send_backlog(
    write: &mut OwnedWriteHalf,
    state: &SocketState,
    backlog: Backlog,
    texts: &SearchTexts,
    with_status: bool,
) -> io::Result<Option<Receiver<Arc<OutputRecord>>>> {
    let (records, receiver) = state.hub.subscribe();
    // The status shows whether records were evicted from the backlog, so read it after `subscribe` has copied the
    // backlog. In the opposite order, a record could be evicted between the two steps. The copy would lack this record,
    // and the status would not report its eviction.
    if with_status {
        send(write, (state.status)().to_line().as_bytes()).await?;
    }
    if backlog == Backlog::All {
        send_records(write, &records, texts).await?;
    }
    Ok(receiver)
}

/// Like `send_backlog`, but sends all records since a time that the daemon still has, in memory or in its journals.
async fn send_history(
    write: &mut OwnedWriteHalf,
    state: &SocketState,
    since: Timestamp,
    texts: &SearchTexts,
    with_status: bool,
    is_following: bool,
) -> io::Result<Option<Receiver<Arc<OutputRecord>>>> {
    let _permit = SEARCHES.acquire().await.map_err(io::Error::other)?;
    let (hub, texts) = (Arc::clone(&state.hub), texts.clone());
    let (mut search, receiver) = spawn_blocking(move || hub.search(since, &texts, is_following)).await?;
    if with_status {
        send(write, (state.status)().to_line().as_bytes()).await?;
    }
    loop {
        let chunk;
        (chunk, search) = spawn_blocking(move || (search.next_chunk(CHUNK), search)).await?;
        if chunk.is_empty() {
            break;
        }
        send(write, &chunk).await?;
    }
    if search.has_failed() {
        // The number of unread records is unknown. The notice keeps the reader from trusting an incomplete answer.
        send(write, state.hub.loss_notice(1).as_bytes()).await?;
    }
    Ok(receiver)
}

/// Sends all connections of the inventory.
async fn send_inventory(write: &mut OwnedWriteHalf, state: &SocketState) -> io::Result<()> {
    let mut chunk = Vec::new();
    for line in InventoryLines::new(&state.inventory, state.hub.origin().node.clone(), clock::wall()) {
        chunk.extend_from_slice(line.as_bytes());
        if chunk.len() >= CHUNK {
            send(write, &chunk).await?;
            chunk.clear();
        }
    }
    send(write, &chunk).await
}

fn refuse_while_stopping() -> JsonLine {
    Refusal { error: "the daemon is stopping".to_owned() }.to_line()
}

/// Sends new records until the reader disconnects or `RecordHub::close` ends the stream of records.
async fn follow(
    mut receiver: Receiver<Arc<OutputRecord>>,
    texts: &SearchTexts,
    mut read: OwnedReadHalf,
    write: &mut OwnedWriteHalf,
    hub: &RecordHub,
) -> io::Result<()> {
    let mut chunk = Vec::new();
    let mut byte = [0];
    loop {
        let received = tokio::select! {
            received = receiver.recv() => received,
            // Readers send nothing after their request, so this read returns only when the connection ends.
            _ = read.read(&mut byte) => return Ok(()),
        };
        match received {
            Ok(record) => add_record(&mut chunk, &record, texts),
            Err(RecvError::Lagged(records)) => chunk.extend_from_slice(hub.loss_notice(records).as_bytes()),
            Err(RecvError::Closed) => return send(write, hub.loss_notice(0).as_bytes()).await,
        }
        while chunk.len() < CHUNK {
            match receiver.try_recv() {
                Ok(record) => add_record(&mut chunk, &record, texts),
                Err(TryRecvError::Lagged(records)) => chunk.extend_from_slice(hub.loss_notice(records).as_bytes()),
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
            }
        }
        send(write, &chunk).await?;
        chunk.clear();
    }
}

async fn send_records(
    write: &mut OwnedWriteHalf,
    records: &[Arc<OutputRecord>],
    texts: &SearchTexts,
) -> io::Result<()> {
    let mut chunk = Vec::new();
    for record in records {
        add_record(&mut chunk, record, texts);
        if chunk.len() >= CHUNK {
            send(write, &chunk).await?;
            chunk.clear();
        }
    }
    send(write, &chunk).await
}

fn add_record(chunk: &mut Vec<u8>, record: &OutputRecord, texts: &SearchTexts) {
    if texts.may_match(record.line()) {
        chunk.extend_from_slice(record.line().as_bytes());
    }
}

async fn send(write: &mut OwnedWriteHalf, bytes: &[u8]) -> io::Result<()> {
    timeout(WRITE_TIMEOUT, write.write_all(bytes)).await.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

impl DaemonSocket {
    /// Binds the socket to its private path. Must be called within a tokio runtime.
    pub fn bind(path: &Path) -> Result<Self, BindError> {
        check_path(path)?;
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{}", rustix::process::getpid().as_raw_nonzero()));
        let private_path = PathBuf::from(name);
        // A daemon that was killed before it was ready may have left this file. In a container, each new daemon has the
        // same process id, and therefore the same private path.
        let _ = fs::remove_file(&private_path);
        let bound = bind_private(&private_path);
        if bound.is_err() {
            // The failed attempt may have created the file.
            let _ = fs::remove_file(&private_path);
        }
        let (listener, inode) = bound.map_err(|error| BindError::Io { path: path.to_owned(), error })?;
        Ok(Self { listener, file: Arc::new(SocketFile { path: path.to_owned(), private_path, inode }) })
    }

    pub fn file(&self) -> &Arc<SocketFile> {
        &self.file
    }

    async fn accept(&self) -> io::Result<UnixStream> {
        self.listener.accept().await.map(|(stream, _)| stream)
    }
}

impl SocketFile {
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Moves the socket from its private path to its public path, where readers find it.
    pub fn publish(&self) -> Result<(), BindError> {
        check_path(&self.path)?;
        fs::rename(&self.private_path, &self.path).map_err(|error| BindError::Io { path: self.path.clone(), error })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        for path in [&self.path, &self.private_path] {
            if fs::symlink_metadata(path).is_ok_and(|meta| meta.ino() == self.inode) {
                // An error means that the file is already gone.
                let _ = fs::remove_file(path);
            }
        }
    }
}

/// Creates the folder of the socket. Fails if the path belongs to a file that is not a socket, or to the socket of a
/// running daemon.
fn check_path(path: &Path) -> Result<(), BindError> {
    let io_error = |error| BindError::Io { path: path.to_owned(), error };
    if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        fs::create_dir_all(folder).map_err(io_error)?;
    }
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(io_error(error)),
        Ok(meta) if !meta.file_type().is_socket() => Err(BindError::NotASocket(path.to_owned())),
        Ok(_) => match std::os::unix::net::UnixStream::connect(path) {
            Ok(_) => Err(BindError::AlreadyRunning(path.to_owned())),
            // The socket is stale: its daemon was killed. `publish` replaces it.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
            Err(error) => Err(io_error(error)),
        },
    }
}

/// Binds the socket and makes it accessible only to its owner. This happens at the private path, so the public path is
/// never open to other users.
fn bind_private(path: &Path) -> io::Result<(UnixListener, u64)> {
    let listener = UnixListener::bind(path)?;
    chmod(path, Mode::RUSR | Mode::WUSR)?;
    Ok((listener, fs::symlink_metadata(path)?.ino()))
}

impl fmt::Debug for SocketState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { hub, inventory: _, status: _, ask: _ } = self;
        f.debug_struct("SocketState").field("hub", hub).finish_non_exhaustive()
    }
}
