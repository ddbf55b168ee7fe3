//! The HTTP port (`--listen`): GET of `/metrics`, `/livez` and `/readyz`, and nothing else.
//!
//! The port may be open to the whole cluster. It therefore serves no flows; they are available only through the unix
//! socket.

mod scrape;

use super::fair::{FairStore, Ticket};
use super::metrics::Exposition;
use crate::lifecycle::{Readiness, StopSignal};
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ACCEPT, ACCEPT_ENCODING, ALLOW, CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue, VARY};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::net::listen;
use rustix::net::sockopt::set_tcp_user_timeout;
use scrape::{GunzipBody, ScrapeRenderer, accepts_gzip, preferred_format};
use std::convert::Infallible;
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot::{Receiver, Sender, channel};
use tokio::task::JoinSet;
use tracing::{debug, warn};

/// The length of the accept queue. If the queue is full, the kernel drops SYNs. A kubelet probe then takes a second
/// longer, until its SYN is repeated.
const ACCEPT_QUEUE: i32 = 4096;
/// The time in which a client must send the head of its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// A client is disconnected if it stops reading its response for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time that a connection stays open, idle or not. Prometheus reconnects automatically.
const CONNECTION_TIMEOUT: Duration = Duration::from_mins(2);
const HEAD_BYTES: usize = 16 << 10;

/// The state that `/metrics`, `/readyz` and `/livez` report.
#[derive(Clone)]
pub struct HttpState {
    pub metrics: Arc<Exposition>,
    pub ready: Readiness,
    /// Returns whether the engine is running.
    pub live: Arc<dyn Fn() -> bool + Send + Sync>,
}

#[derive(Debug)]
pub struct HttpListener {
    listener: TcpListener,
}

#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(
        "cannot listen on {0}: the address is in use; stop the program that listens there (ss -ltnp 'sport = :{port}' shows it), or choose another address with --listen ADDR:PORT",
        port = .0.port()
    )]
    InUse(SocketAddr),
    #[error("cannot listen on {0}: {1}; choose another address with --listen ADDR:PORT")]
    Io(SocketAddr, io::Error),
}

impl HttpListener {
    pub async fn bind(address: SocketAddr) -> Result<Self, ListenError> {
        let bound = TcpListener::bind(address).await;
        match bound.and_then(|listener| Ok(listen(&listener, ACCEPT_QUEUE).map(|()| listener)?)) {
            Ok(listener) => Ok(Self { listener }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(ListenError::InUse(address)),
            Err(error) => Err(ListenError::Io(address, error)),
        }
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves connections until `stop` is set.
    pub async fn serve(self, state: HttpState, stop: StopSignal) {
        let renderer = Arc::new(ScrapeRenderer::new(Arc::clone(&state.metrics)));
        let serve = |stream, slot| serve_connection(stream, slot, state.clone(), Arc::clone(&renderer));
        tokio::select! {
            () = stop.wait() => {}
            never = self.accept_each(serve) => match never {},
        }
    }

    /// Calls `serve` for every connection. The number of connections is limited, so an old connection may be closed to
    /// make room for a new one (see `ConnectionSlots`). All connections end when this future is dropped.
    pub async fn accept_each<F>(&self, serve: impl Fn(TcpStream, ConnectionSlot) -> F) -> Infallible
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let slots = ConnectionSlots::new();
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Some(_) = connections.join_next() => {}
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, peer)) => {
                        let (slot, evicted) = slots.add(peer.ip());
                        let served = serve(stream, slot);
                        connections.spawn(async move {
                            tokio::select! {
                                () = served => {}
                                _ = evicted => {}
                            }
                        });
                    }
                    Err(error) => {
                        warn!("cannot accept a connection on --listen: {error}");
                        // The usual reason is a lack of file descriptors. Without a pause, this loop would spin.
                        tokio::time::sleep(Duration::from_millis(100)).await;
                    }
                },
            }
        }
    }
}

/// Returns an HTTP/1.1 server that limits the time and the memory for the head of a request.
pub fn limited_http1() -> http1::Builder {
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES).max_headers(64);
    server
}

async fn serve_connection(stream: TcpStream, slot: ConnectionSlot, state: HttpState, renderer: Arc<ScrapeRenderer>) {
    if let Err(error) = set_tcp_user_timeout(&stream, WRITE_TIMEOUT.as_millis() as u32) {
        debug!("cannot set a write timeout for a connection on --listen: {error}");
    }
    let service = service_fn(|request| {
        slot.renew();
        let (state, renderer) = (state.clone(), Arc::clone(&renderer));
        async move { Ok::<_, Infallible>(state.answer(&request, &renderer).await) }
    });
    let serve = limited_http1().serve_connection(TokioIo::new(stream), service);
    match tokio::time::timeout(CONNECTION_TIMEOUT, serve).await {
        Ok(Ok(())) | Err(_) => {}
        Ok(Err(error)) => debug!("a connection on --listen ended: {error}"),
    }
}

type Reply = Response<Either<Full<Bytes>, GunzipBody>>;

impl HttpState {
    async fn answer(&self, request: &Request<Incoming>, renderer: &Arc<ScrapeRenderer>) -> Reply {
        match request.uri().path() {
            "/metrics" | "/livez" | "/readyz" if request.method() != Method::GET => {
                let mut response = text_reply(StatusCode::METHOD_NOT_ALLOWED, "only GET\n");
                response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
                response
            }
            "/metrics" => {
                let values =
                    |name: HeaderName| request.headers().get_all(name).iter().filter_map(|value| value.to_str().ok());
                let (format, use_gzip) = (preferred_format(values(ACCEPT)), accepts_gzip(values(ACCEPT_ENCODING)));
                let scrape = match renderer.render(format).await {
                    Ok(scrape) => scrape,
                    Err(error) => {
                        let error = format!("cannot encode the metrics: {error}\n");
                        return text_reply(StatusCode::INTERNAL_SERVER_ERROR, &error);
                    }
                };
                let body =
                    if use_gzip { Either::Left(Full::new(scrape.gzip)) } else { Either::Right(scrape.decompress()) };
                let mut response = new_reply(StatusCode::OK, format.content_type(), body);
                let headers = response.headers_mut();
                headers.insert(VARY, HeaderValue::from_static("accept, accept-encoding"));
                if use_gzip {
                    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
                }
                response
            }
            "/livez" if (self.live)() => text_reply(StatusCode::OK, "ok\n"),
            "/livez" => text_reply(StatusCode::SERVICE_UNAVAILABLE, "engine stalled\n"),
            "/readyz" => match self.ready.waiting_for().as_slice() {
                [] => text_reply(StatusCode::OK, "ok\n"),
                waiting => {
                    text_reply(StatusCode::SERVICE_UNAVAILABLE, &format!("waiting for {}\n", waiting.join(", ")))
                }
            },
            _ => text_reply(StatusCode::NOT_FOUND, "not found; available: /metrics, /livez, /readyz\n"),
        }
    }
}

impl fmt::Debug for HttpState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { metrics: _, ready, live: _ } = self;
        f.debug_struct("HttpState").field("ready", ready).finish_non_exhaustive()
    }
}

fn text_reply(status: StatusCode, body: &str) -> Reply {
    new_reply(status, "text/plain; charset=utf-8", Either::Left(Full::from(body.to_owned())))
}

fn new_reply(status: StatusCode, content_type: &'static str, body: Either<Full<Bytes>, GunzipBody>) -> Reply {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// The maximum number of open connections whose clients are not authenticated. Prometheus and the two probes of the
/// kubelet need only three.
const CONNECTIONS: usize = 256;

/// Dropping this value ends the connection.
type EvictionHandle = Sender<Infallible>;

/// The open connections of a listener. Their number is limited, because any pod may connect. At the limit, the listener
/// closes an old connection for each new one.
///
/// To choose the connection to close, the listener first finds the client address with the most connections. Among the
/// connections from this address, it closes the one that was idle longest. A pod that opens many connections therefore
/// loses only its own connections, and the probes of the kubelet can always connect.
#[derive(Debug)]
struct ConnectionSlots(Mutex<FairStore<IpAddr, EvictionHandle>>);

/// The entry of one connection in `ConnectionSlots`.
#[derive(Debug)]
pub struct ConnectionSlot {
    slots: Arc<ConnectionSlots>,
    state: Mutex<SlotState>,
}

#[derive(Debug)]
enum SlotState {
    Evictable(Ticket),
    Exempt { _handle: Option<EvictionHandle> },
}

impl ConnectionSlots {
    fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(FairStore::new(CONNECTIONS))))
    }

    /// Adds a connection. The returned receiver completes when the connection is evicted.
    fn add(self: &Arc<Self>, peer: IpAddr) -> (ConnectionSlot, Receiver<Infallible>) {
        let (handle, evicted) = channel();
        // Local processes can use any address of 127.0.0.0/8, so all of these count as one.
        let peer = if peer.is_loopback() { Ipv4Addr::LOCALHOST.into() } else { peer.to_canonical() };
        let (ticket, _) = lock(&self.0).push(peer, handle);
        (ConnectionSlot { slots: Arc::clone(self), state: Mutex::new(SlotState::Evictable(ticket)) }, evicted)
    }
}

impl ConnectionSlot {
    /// Marks the connection as recently used. Connections that were idle longer are evicted before it.
    pub fn renew(&self) {
        let mut state = lock(&self.state);
        if let SlotState::Evictable(ticket) = &mut *state
            && let Some(renewed) = lock(&self.slots.0).renew(*ticket)
        {
            *ticket = renewed;
        }
    }

    /// Exempts the connection from eviction, because its client is authenticated.
    pub fn exempt(&self) {
        let mut state = lock(&self.state);
        if let SlotState::Evictable(ticket) = *state {
            *state = SlotState::Exempt { _handle: lock(&self.slots.0).remove(ticket) };
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        if let SlotState::Evictable(ticket) = *lock(&self.state) {
            lock(&self.slots.0).remove(ticket);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
