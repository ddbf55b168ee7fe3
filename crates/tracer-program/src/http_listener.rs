//! A TCP listener for HTTP with a limited number of connections, for the daemon's `--listen` and for `page`.

use hyper::server::conn::http1;
use hyper_util::rt::TokioTimer;
use socket2::SockRef;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot::{Receiver, Sender, channel};
use tokio::task::JoinSet;
use tracer_recording::fair::{FairStore, Ticket};
use tracing::warn;

/// The length of the accept queue. If the queue is full, the kernel drops SYNs. A kubelet probe then takes a second
/// longer, until its SYN is repeated.
const ACCEPT_QUEUE: i32 = 4096;

/// The time in which a client must send the head of its request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

const HEAD_BYTES: usize = 16 << 10;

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
        match bound.and_then(|listener| SockRef::from(&listener).listen(ACCEPT_QUEUE).map(|()| listener)) {
            Ok(listener) => Ok(Self { listener }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(ListenError::InUse(address)),
            Err(error) => Err(ListenError::Io(address, error)),
        }
    }

    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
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

/// The maximum number of open connections of a listener. Prometheus and the kubelet's liveness and readiness probes
/// need only three. The command `page` also uses an `HttpListener`, and exempts authenticated clients from this limit.
const CONNECTIONS: usize = 256;

/// A handle that closes a connection when the handle is dropped.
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
        // Local processes can use any address of 127.0.0.0/8, so all loopback addresses count as one client address.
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
