//! The application that answers calls on the ports of its pod. It is a separate process inside the pod, which runs
//! `ServerArgs::run`. The lab's `Mesh` controls this process through a `ServerHandle`.
//!
//! Every request carries a token: a number that identifies the call. The server remembers the tokens that it receives.

use std::collections::{BTreeMap, HashSet};
use std::convert::Infallible;
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::process::CommandExt;
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use serde::{Deserialize, Serialize};
use socket2::SockRef;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::{TOKEN_HEADER, banner, find_token};
use crate::definition::PortBehavior;
use crate::pod::{Pod, PodName};
use crate::run::Run;
use crate::tls;
use crate::traffic::grpc;

/// A query that asks the server which of these tokens it has seen in a request.
#[derive(Debug, Serialize, Deserialize)]
struct ReceivedQuery {
    tokens: Vec<u64>,
}

/// The server's reply to a query. The server also sends an empty reply when it starts to listen.
#[derive(Debug, Serialize, Deserialize)]
struct ReceivedTokens {
    tokens: Vec<u64>,
}

const SERVER_UID: u32 = 2001;

/// The mesh's handle on a server process.
pub(crate) struct ServerHandle {
    pod: PodName,
    pipes: Mutex<(ChildStdin, io::BufReader<ChildStdout>)>,
}

impl ServerHandle {
    pub(crate) fn start(run: &Run, pod: &Pod, ports: &BTreeMap<u16, PortBehavior>) -> Result<ServerHandle> {
        let mut command = pod.child_command(SERVER_UID, &pod.program);
        command.arg("pod-server").arg("--pod").arg(pod.name().to_string());
        command.arg("--ports").arg(serde_json::to_string(ports)?);
        command.args(pod.ip().is_ipv6().then_some("--ipv6"));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let process = run.spawn(command)?;
        let mut child = process.lock().unwrap_or_else(PoisonError::into_inner);
        let (Some(stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            bail!("the application of {} has no pipes", pod.name());
        };
        Ok(ServerHandle { pod: pod.name().clone(), pipes: Mutex::new((stdin, io::BufReader::new(stdout))) })
    }

    pub(crate) fn wait_until_listening(&self) -> Result<()> {
        let (_, stdout) = &mut *self.pipes.lock().unwrap_or_else(PoisonError::into_inner);
        self.read_reply(stdout).map(drop)
    }

    /// Returns those `tokens` whose requests the application received.
    pub(crate) fn received_tokens(&self, tokens: &[u64]) -> Result<Vec<u64>> {
        let (stdin, stdout) = &mut *self.pipes.lock().unwrap_or_else(PoisonError::into_inner);
        let query = serde_json::to_string(&ReceivedQuery { tokens: tokens.to_vec() })?;
        writeln!(stdin, "{query}").with_context(|| format!("the application of {} has ended", self.pod))?;
        Ok(self.read_reply(stdout)?.tokens)
    }

    pub(crate) fn pod(&self) -> &PodName {
        &self.pod
    }

    fn read_reply(&self, stdout: &mut io::BufReader<ChildStdout>) -> Result<ReceivedTokens> {
        let mut line = String::new();
        io::BufRead::read_line(stdout, &mut line)
            .with_context(|| format!("cannot read from the application of {}", self.pod))?;
        if line.is_empty() {
            bail!("the application of {} has ended; its output is above", self.pod);
        }
        serde_json::from_str(&line)
            .with_context(|| format!("unexpected output of the application of {}: {line:?}", self.pod))
    }
}

/// The maximum size, in bytes, of a request that the lab's clients send.
const MAX_REQUEST: usize = 1024;

#[derive(Args)]
pub struct ServerArgs {
    #[arg(long)]
    pod: PodName,
    /// A JSON object: what listens on which port.
    #[arg(long)]
    ports: String,
    /// Listen on IPv6 instead of IPv4.
    #[arg(long)]
    ipv6: bool,
}

/// The state that all connections of the server share.
struct ServerApp {
    pod: PodName,
    tls: TlsAcceptor,
    /// The tokens of all received requests.
    received: Mutex<HashSet<u64>>,
}

impl ServerArgs {
    /// Runs `tracer-lab pod-server` until stdin ends.
    pub fn run(self) -> Result<()> {
        let ports = serde_json::from_str(&self.ports).with_context(|| format!("--ports {:?}", self.ports))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let address = if self.ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
        runtime.block_on(serve(self.pod, address, ports))
    }
}

async fn serve(pod: PodName, address: IpAddr, ports: BTreeMap<u16, PortBehavior>) -> Result<()> {
    let tls = TlsAcceptor::from(Arc::new(tls::app_server_config()?));
    let app = Arc::new(ServerApp { pod, tls, received: Mutex::default() });
    // These listeners stay open until the server ends.
    let mut full_listeners = Vec::new();
    for (port, behavior) in ports {
        let listener = TcpListener::bind((address, port)).await;
        let listener = listener.with_context(|| format!("cannot listen on port {port}"))?;
        if behavior == PortBehavior::Full {
            fill_accept_queue(&listener, port).with_context(|| format!("cannot fill the queue of port {port}"))?;
            full_listeners.push(listener);
        } else {
            tokio::spawn(accept_connections(Arc::clone(&app), listener, behavior));
        }
    }
    println!("{}", serde_json::to_string(&ReceivedTokens { tokens: Vec::new() })?);
    let mut queries = BufReader::new(tokio::io::stdin()).lines();
    while let Some(query) = queries.next_line().await? {
        let ReceivedQuery { tokens } = serde_json::from_str(&query).context("not a query")?;
        println!("{}", serde_json::to_string(&ReceivedTokens { tokens: app.filter_received(tokens) })?);
    }
    Ok(())
}

/// Shortens the listener's accept queue, and fills it. The kernel then drops every further SYN.
fn fill_accept_queue(listener: &TcpListener, port: u16) -> io::Result<()> {
    const BACKLOG: i32 = 1;
    SockRef::from(listener).listen(BACKLOG)?;
    // The queue holds one connection more than its configured length.
    for _ in 0..=BACKLOG {
        let stream = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        // With a linger time of zero, dropping `stream` resets the connection. The connection keeps its place in the
        // queue, but leaves no open socket that a tracer could adopt.
        SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
    }
    Ok(())
}

async fn accept_connections(app: Arc<ServerApp>, listener: TcpListener, behavior: PortBehavior) {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let app = Arc::clone(&app);
                tokio::spawn(async move {
                    // An error is ignored here, because the client reports it in its result.
                    let _ignored = app.serve_connection(behavior, stream).await;
                });
            }
            Err(error) => eprintln!("{}: cannot accept: {error}", app.pod),
        }
    }
}

impl ServerApp {
    async fn serve_connection(self: Arc<Self>, behavior: PortBehavior, mut stream: TcpStream) -> Result<()> {
        match behavior {
            PortBehavior::Http => {
                // Look for the token before the HTTP parser runs. A request that is not HTTP must count as received
                // too: the parser rejects it, but it has reached the application.
                let mut first = [0; MAX_REQUEST];
                let length = stream.peek(&mut first).await?;
                self.record_token(find_token(&first[..length]));
                self.serve_http(stream).await
            }
            PortBehavior::Tls => {
                let stream = self.tls.accept(stream).await?;
                self.serve_http(stream).await
            }
            PortBehavior::Tcp => {
                let mut first = [0; MAX_REQUEST];
                let length = stream.read(&mut first).await?;
                self.record_token(find_token(&first[..length]));
                stream.write_all(&first[..length]).await?;
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await?;
                Ok(())
            }
            PortBehavior::Banner => {
                stream.write_all(banner(&self.pod).as_bytes()).await?;
                let mut first = [0; MAX_REQUEST];
                let length = stream.read(&mut first).await?;
                self.record_token(find_token(&first[..length]));
                read_to_end(stream).await
            }
            PortBehavior::Silent => read_to_end(stream).await,
            PortBehavior::Reset => {
                // The kernel sends a RST if a socket closes with unread bytes.
                let mut first = [0; MAX_REQUEST];
                let length = stream.peek(&mut first).await?;
                self.record_token(find_token(&first[..length]));
                Ok(())
            }
            PortBehavior::Close | PortBehavior::Full => Ok(()),
        }
    }

    async fn serve_http<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(self: Arc<Self>, stream: S) -> Result<()> {
        let service = service_fn(|request| {
            let response = grpc::answer(request.headers()).unwrap_or_else(|| self.respond(&request).map(Full::boxed));
            let (head, body) = request.into_parts();
            let delay = head.uri.path().strip_prefix("/sleep/").and_then(|delay| delay.parse().ok());
            async move {
                // Without this, HTTP/2 would reset a stream whose request is not complete yet.
                if head.version == hyper::Version::HTTP_2 {
                    drop(body.collect().await);
                }
                if let Some(milliseconds) = delay {
                    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
                }
                Ok::<_, Infallible>(response)
            }
        });
        let served = auto::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service).await;
        served.map_err(anyhow::Error::from_boxed)
    }

    /// Answers `/status/NNN` with that status, and every other path with 200.
    fn respond(&self, request: &Request<Incoming>) -> Response<Full<Bytes>> {
        let token = request.headers().get(TOKEN_HEADER).and_then(|token| token.to_str().ok()?.parse().ok());
        self.record_token(token);
        let requested_status = request.uri().path().strip_prefix("/status/").and_then(|status| status.parse().ok());
        let mut response = Response::new(Full::from(format!("{}\n", self.pod)));
        *response.status_mut() = requested_status.unwrap_or(StatusCode::OK);
        response
    }

    fn record_token(&self, token: Option<u64>) {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).extend(token);
    }

    fn filter_received(&self, mut tokens: Vec<u64>) -> Vec<u64> {
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        tokens.retain(|token| received.contains(token));
        tokens
    }
}

async fn read_to_end(mut stream: TcpStream) -> Result<()> {
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    Ok(())
}
