//! The application that makes calls. `run_client` is the process inside the pod, and `Mesh` controls this process
//! through a `ClientHandle`.

use std::collections::HashMap;
use std::io::{self, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::pin::Pin;
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::task::{self, Poll, ready};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use http_body_util::{BodyExt, Empty};
use hyper::body::{Bytes, Incoming};
use hyper::{Response, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::io::Errno;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::call::{CallEnding, CallRequest, CallResult, ClientProtocol};
use crate::pod::{Pod, PodName};
use crate::run::Run;
use crate::{clock, tls};

/// A command to make a call.
#[derive(Debug, Serialize, Deserialize)]
struct CallCommand {
    /// A number that identifies the call. The request carries this token, and the server reports each token that it
    /// receives.
    token: u64,
    request: CallRequest,
    /// The folder with the certificate that the application presents.
    certificates: Option<PathBuf>,
}

/// The client's reply when the call has ended.
#[derive(Debug, Serialize, Deserialize)]
struct CallReply {
    token: u64,
    result: CallResult,
}

/// The calls that are waiting for a reply from one client process.
#[derive(Default)]
struct PendingResults {
    /// The channel for the result of each call in progress, by the call's token.
    senders: HashMap<u64, SyncSender<Result<CallResult>>>,
    /// The reason why no more replies will arrive. Every later call fails with this text as its error.
    failure: Option<String>,
}

/// The mesh's handle on a client process.
pub(crate) struct ClientHandle {
    pod: PodName,
    stdin: Mutex<ChildStdin>,
    pending: Arc<Mutex<PendingResults>>,
}

/// A call in progress.
pub(crate) struct PendingCall {
    pub(crate) token: u64,
    pod: PodName,
    result: Receiver<Result<CallResult>>,
    /// The result, if `wait_at_most` has received it.
    received: Option<Result<CallResult>>,
}

impl ClientHandle {
    pub(crate) fn start(run: &Run, pod: &Pod, uid: u32) -> Result<ClientHandle> {
        let mut command = pod.child_command(uid, &pod.program);
        command.arg("pod-client").stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let process = run.spawn(command)?;
        let mut child = process.lock().unwrap_or_else(PoisonError::into_inner);
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            bail!("the client of {} has no pipes", pod.name());
        };
        Ok(ClientHandle::from_pipes(pod.name().clone(), stdin, stdout))
    }

    fn from_pipes(pod: PodName, stdin: ChildStdin, stdout: ChildStdout) -> ClientHandle {
        let pending = Arc::new(Mutex::new(PendingResults::default()));
        let (name, pending_results) = (pod.clone(), Arc::clone(&pending));
        thread::spawn(move || {
            let failure = deliver_results(&name, stdout, &pending_results);
            pending_results.lock().unwrap_or_else(PoisonError::into_inner).fail_all(failure);
        });
        ClientHandle { pod, stdin: Mutex::new(stdin), pending }
    }

    pub(crate) fn start_call(
        &self,
        token: u64,
        request: CallRequest,
        certificates: Option<PathBuf>,
    ) -> Result<PendingCall> {
        let (sender, result) = sync_channel(1);
        self.pending.lock().unwrap_or_else(PoisonError::into_inner).add_call(token, sender)?;
        let command = serde_json::to_string(&CallCommand { token, request, certificates })?;
        let mut stdin = self.stdin.lock().unwrap_or_else(PoisonError::into_inner);
        writeln!(stdin, "{command}").with_context(|| format!("the client of {} has ended", self.pod))?;
        Ok(PendingCall { token, pod: self.pod.clone(), result, received: None })
    }
}

impl PendingCall {
    pub(crate) fn wait_at_most(mut self, limit: Duration) -> Self {
        self.received = self.received.or_else(|| self.result.recv_timeout(limit).ok());
        self
    }

    pub(crate) fn wait(self) -> Result<CallResult> {
        let result = self.received.or_else(|| self.result.recv().ok());
        result.ok_or_else(|| anyhow!("the client of {} has ended; its output is above", self.pod))?
    }
}

impl PendingResults {
    fn add_call(&mut self, token: u64, sender: SyncSender<Result<CallResult>>) -> Result<()> {
        if let Some(failure) = &self.failure {
            bail!("{failure}");
        }
        self.senders.insert(token, sender);
        Ok(())
    }

    /// Fails the calls in progress and all later calls.
    fn fail_all(&mut self, failure: String) {
        for (_, sender) in self.senders.drain() {
            let _given_up = sender.send(Err(anyhow!("{failure}")));
        }
        self.failure = Some(failure);
    }
}

/// Reads the client's replies, and sends each result to the `PendingCall` with the same token. Stops when the client
/// ends or prints an unreadable line, and returns the reason.
fn deliver_results(pod: &PodName, stdout: ChildStdout, pending: &Mutex<PendingResults>) -> String {
    for line in io::BufRead::lines(io::BufReader::new(stdout)) {
        let line = match line {
            Ok(line) => line,
            Err(error) => return format!("cannot read from the client of {pod}: {error}"),
        };
        let Ok(CallReply { token, result }) = serde_json::from_str(&line) else {
            return format!("cannot parse the reply of the client of {pod}: {line:?}; try rebuilding tracer-lab");
        };
        let sender = pending.lock().unwrap_or_else(PoisonError::into_inner).senders.remove(&token);
        if let Some(sender) = sender {
            // Sending fails if the `PendingCall` was dropped. In that case, the result is no longer needed.
            let _given_up = sender.send(Ok(result));
        }
    }
    format!("the client of {pod} has ended; its output is above")
}

/// Runs `tracer-lab pod-client` until stdin ends. Each line of stdin is a call, which runs in a task of its own.
pub fn run_client() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut commands = BufReader::new(tokio::io::stdin()).lines();
        while let Some(command) = commands.next_line().await? {
            let command: CallCommand = serde_json::from_str(&command).context("not a command")?;
            tokio::spawn(async move {
                let reply = CallReply { token: command.token, result: make_call(&command).await };
                match serde_json::to_string(&reply) {
                    Ok(line) => println!("{line}"),
                    Err(error) => eprintln!("cannot report call {}: {error}", reply.token),
                }
            });
        }
        Ok(())
    })
}

async fn make_call(command: &CallCommand) -> CallResult {
    let mut result = CallResult {
        local: None,
        started: clock::now(),
        connected: None,
        ended: 0,
        ending: CallEnding::TimedOut,
        status: None,
        bytes_sent: 0,
        bytes_received: 0,
        receivers: Vec::new(),
    };
    match timeout(command.request.connect_timeout(), connect(command.request.to, &mut result.local)).await {
        Ok(Ok(stream)) => {
            result.connected = Some(clock::now());
            exchange_payload(command, stream, &mut result).await;
        }
        Ok(Err(error)) => result.ending = connect_failure(&error),
        Err(_elapsed) => {}
    }
    result.ended = clock::now();
    result
}

/// Connects, and stores the local address in `local`.
///
/// The address is read while the connect is in progress, because a failed connect clears it. We could learn the address
/// earlier by calling `bind` first. But ordinary clients do not call `bind`, and the kernel chooses the local port
/// differently for a bound socket.
async fn connect(to: SocketAddr, local: &mut Option<SocketAddr>) -> io::Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM.nonblocking().cloexec(), Some(Protocol::TCP))?;
    match socket.connect(&to.into()) {
        Err(error) if error.raw_os_error() != Some(Errno::INPROGRESS.raw_os_error()) => return Err(error),
        _ => {}
    }
    *local = socket.local_addr()?.as_socket();
    let stream = TcpStream::from_std(socket.into())?;
    stream.writable().await?;
    match stream.take_error()? {
        Some(error) => Err(error),
        None => Ok(stream),
    }
}

async fn exchange_payload(command: &CallCommand, stream: TcpStream, result: &mut CallResult) {
    let (stream, stats) = CountedStream::new(stream, command.request.send == ClientProtocol::Http);
    match timeout(command.request.timeout(), exchange(command, stream)).await {
        Ok(Ok(ServerReply { status, banner_from, connection })) => {
            result.status = status;
            result.receivers.extend(banner_from);
            result.ending = CallEnding::Answered;
            hold(&command.request).await;
            drop(connection);
        }
        Ok(Err(error)) => result.ending = exchange_failure(&error, &stats),
        Err(_elapsed) => {}
    }
    result.bytes_sent = stats.sent.load(Ordering::Relaxed);
    result.bytes_received = stats.received.load(Ordering::Relaxed);
}

/// Waits for as long as an answered call keeps its connection open.
async fn hold(request: &CallRequest) {
    /// Ends the wait if one of the other calls has failed.
    const LONGEST_WAIT: Duration = Duration::from_mins(1);
    static ANSWERS: LazyLock<watch::Sender<usize>> = LazyLock::new(watch::Sender::default);
    ANSWERS.send_modify(|answers| *answers += usize::from(request.hold_for_answers > 0));
    tokio::time::sleep(Duration::from_millis(request.hold_ms)).await;
    let mut answers = ANSWERS.subscribe();
    let _given_up = timeout(LONGEST_WAIT, answers.wait_for(|answers| *answers >= request.hold_for_answers)).await;
}

/// Returns how a connect failed.
fn connect_failure(error: &io::Error) -> CallEnding {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => CallEnding::Refused,
        io::ErrorKind::ConnectionReset => CallEnding::Reset,
        io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable => CallEnding::Unreachable,
        io::ErrorKind::TimedOut => CallEnding::TimedOut,
        _ => CallEnding::Failed(error.to_string()),
    }
}

/// Returns how an established connection failed.
///
/// A TLS error takes precedence over a reset or close, because the TLS error explains why the connection ended. If the
/// server neither reset nor closed the connection, the error comes from the client itself. For example, the client
/// cannot parse the answer.
fn exchange_failure(error: &anyhow::Error, stats: &StreamStats) -> CallEnding {
    if let Some(tls) = error.chain().find_map(find_tls_error) {
        CallEnding::Failed(tls.to_string())
    } else if stats.reset.load(Ordering::Relaxed) {
        CallEnding::Reset
    } else if stats.eof.load(Ordering::Relaxed) {
        CallEnding::Eof
    } else {
        CallEnding::Failed(error.root_cause().to_string())
    }
}

/// Returns the TLS error that an `io::Error` wraps. `anyhow::Error::chain` does not list the TLS error, because
/// `io::Error::source` skips the wrapped error.
fn find_tls_error<'a>(cause: &'a (dyn std::error::Error + 'static)) -> Option<&'a rustls::Error> {
    cause.downcast_ref::<io::Error>()?.get_ref()?.downcast_ref()
}

trait AppStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send + 'static> AppStream for S {}

/// The server's answer to a request.
struct ServerReply {
    status: Option<u16>,
    /// The name of the server's pod, from the greeting (banner) that the server sends first. `None` unless the client
    /// waited for a banner.
    banner_from: Option<PodName>,
    /// The open connection. Dropping this value closes it.
    connection: Box<dyn Send>,
}

/// Sends the request of a call and reads the first answer.
async fn exchange(command: &CallCommand, stream: impl AppStream) -> Result<ServerReply> {
    match command.request.send {
        ClientProtocol::Http => send_http(command, stream).await,
        ClientProtocol::Http2 => send_http2(command, stream).await,
        ClientProtocol::Tls => send_tls(command, stream).await,
        ClientProtocol::Tcp => send_bytes(command, stream).await,
        ClientProtocol::None => await_banner(stream).await,
    }
}

async fn send_http(command: &CallCommand, stream: impl AppStream) -> Result<ServerReply> {
    let (mut sender, driver) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The result of `driver` is not needed, because `send_request` returns every error of the connection too.
    tokio::spawn(driver);
    let request = hyper::Request::get(&command.request.path)
        .header(header::HOST, required_host(command)?)
        .header(super::TOKEN_HEADER, command.token)
        .body(Empty::<Bytes>::new())?;
    let status = read_status(sender.send_request(request).await?).await?;
    Ok(ServerReply { status: Some(status), banner_from: None, connection: Box::new(sender) })
}

async fn send_http2(command: &CallCommand, stream: impl AppStream) -> Result<ServerReply> {
    let executor = TokioExecutor::new();
    let (mut sender, driver) = hyper::client::conn::http2::handshake(executor, TokioIo::new(stream)).await?;
    tokio::spawn(driver);
    let request = hyper::Request::get(format!("http://{}{}", required_host(command)?, command.request.path))
        .header(super::TOKEN_HEADER, command.token)
        .body(Empty::<Bytes>::new())?;
    let status = read_status(sender.send_request(request).await?).await?;
    Ok(ServerReply { status: Some(status), banner_from: None, connection: Box::new(sender) })
}

async fn send_tls(command: &CallCommand, stream: impl AppStream) -> Result<ServerReply> {
    let config = tls::app_client_config(&command.request.alpn, command.certificates.as_deref())?;
    let name = match &command.request.sni {
        Some(sni) => ServerName::try_from(sni.clone()).with_context(|| format!("{sni:?} is not a server name"))?,
        None => ServerName::from(command.request.to.ip()),
    };
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    if command.request.host.is_some() { send_http(command, stream).await } else { send_bytes(command, stream).await }
}

async fn send_bytes(command: &CallCommand, mut stream: impl AppStream) -> Result<ServerReply> {
    stream.write_all(&super::token_payload(command.token)).await?;
    stream.flush().await?;
    read_first_bytes(&mut stream).await?;
    Ok(ServerReply { status: None, banner_from: None, connection: Box::new(stream) })
}

async fn await_banner(mut stream: impl AppStream) -> Result<ServerReply> {
    let banner_from = super::parse_banner(&read_first_bytes(&mut stream).await?);
    Ok(ServerReply { status: None, banner_from, connection: Box::new(stream) })
}

async fn read_first_bytes(stream: &mut impl AppStream) -> Result<Vec<u8>> {
    let mut buffer = vec![0; 4096];
    let length = stream.read(&mut buffer).await?;
    if length == 0 {
        bail!("closed without an answer");
    }
    buffer.truncate(length);
    Ok(buffer)
}

/// Reads a response to its end and returns its status.
async fn read_status(response: Response<Incoming>) -> Result<u16> {
    let status = response.status().as_u16();
    response.into_body().collect().await?;
    Ok(status)
}

fn required_host(command: &CallCommand) -> Result<&str> {
    command.request.host.as_deref().with_context(|| format!("a call that sends {:?} has no host", command.request.send))
}

/// The number of bytes in each direction of a stream, and how the peer ended the stream.
#[derive(Default)]
struct StreamStats {
    sent: AtomicU64,
    received: AtomicU64,
    eof: AtomicBool,
    reset: AtomicBool,
}

/// A TCP stream that keeps statistics.
struct CountedStream {
    stream: TcpStream,
    stats: Arc<StreamStats>,
    /// Whether reading is blocked until the first write. hyper's HTTP/1 client reads before it writes, and sends no
    /// request if the server has already closed the connection. But the expected verdicts in each mesh's `calls.jsonl`
    /// were recorded with a client that always sent its request, so this client must do the same.
    writes_first: bool,
    /// The task whose read waits for the first write.
    waiting_reader: Option<task::Waker>,
}

impl CountedStream {
    fn new(stream: TcpStream, writes_first: bool) -> (CountedStream, Arc<StreamStats>) {
        let stats = Arc::new(StreamStats::default());
        (CountedStream { stream, stats: Arc::clone(&stats), writes_first, waiting_reader: None }, stats)
    }
}

impl StreamStats {
    fn record_reset<T>(&self, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result
            && matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
        {
            self.reset.store(true, Ordering::Relaxed);
        }
        result
    }
}

impl AsyncRead for CountedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.writes_first {
            self.waiting_reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let before = buf.filled().len();
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, buf));
        let read = buf.filled().len() - before;
        self.stats.received.fetch_add(read as u64, Ordering::Relaxed);
        if result.is_ok() && read == 0 {
            self.stats.eof.store(true, Ordering::Relaxed);
        }
        Poll::Ready(self.stats.record_reset(result))
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let result = ready!(Pin::new(&mut self.stream).poll_write(cx, buf));
        self.writes_first = false;
        if let Some(reader) = self.waiting_reader.take() {
            reader.wake();
        }
        self.stats.sent.fetch_add(*result.as_ref().unwrap_or(&0) as u64, Ordering::Relaxed);
        Poll::Ready(self.stats.record_reset(result))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[tokio::test]
    async fn a_held_call_waits_for_the_answers_of_its_group() {
        let parse = |text| serde_json::from_str::<CallRequest>(text).unwrap();
        let held = parse(r#"{"to": "10.0.0.1:80", "send": "tcp", "hold_for_answers": 2}"#);
        let mut first = std::pin::pin!(hold(&held));
        tokio::select! {
            biased;
            () = &mut first => panic!("the call did not wait"),
            () = async { hold(&parse(r#"{"to": "10.0.0.1:80", "send": "tcp", "hold_ms": 20}"#)).await } => {}
        }
        timeout(Duration::from_secs(30), async { tokio::join!(first, hold(&held)) }).await.unwrap();
    }

    #[test]
    fn unreadable_reply_fails_current_and_later_calls() {
        // The script keeps reading commands after its unreadable reply, as a real client does.
        let mut script = Command::new("sh");
        script.args(["-c", "read call; echo nonsense; cat >/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = script.spawn().unwrap();
        let (stdin, stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        let client = ClientHandle::from_pipes(PodName::new("shop", "cart-0"), stdin, stdout);
        let request: CallRequest = serde_json::from_str(r#"{"to": "10.0.0.1:80", "send": "tcp"}"#).unwrap();

        let current = client.start_call(1, request.clone(), None).unwrap().wait().err();
        let later = client.start_call(2, request, None).err();
        drop(client);
        child.wait().unwrap();

        let expected = r#"cannot parse the reply of the client of shop/cart-0: "nonsense"; try rebuilding tracer-lab"#;
        for error in [current, later] {
            assert_eq!(error.expect("the call must fail").to_string(), expected);
        }
    }
}
