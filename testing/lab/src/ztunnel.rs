//! A stand-in for ztunnel, in the network namespace of a pod in ambient mode.
//!
//! The stand-in imitates everything that the kernel sees of the real ztunnel:
//! - the ports that it listens on, and the mark (`SO_MARK`) on its sockets
//! - connections to the application that have the client's IP as their source address
//! - pooled HBONE tunnels (HTTP/2 CONNECT over mutual TLS)
//! - the refusal of plaintext: ztunnel accepts the connection, and closes it without reading
//! - DNS over TCP
//! - tunnels to waypoints
//!
//! The stand-in differs from the real ztunnel in its certificates and metrics, and gets its workload data from the lab
//! instead of from istiod. Also, the lab runs one stand-in for each pod, whereas a real node has one ztunnel for all
//! its pods.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::{self, BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::capture::{DNS_PORT, HBONE_PORT, INBOUND_PORT, OUTBOUND_PORT, SOCKET_MARK};
use crate::definition::{MeshDefinition, OutdatedState, PodSpec};
use crate::pod::{Pod, PodName};
use crate::run::Run;
use crate::tls::{self, CertificateAuthority};

/// The maximum number of connections in one tunnel (ztunnel's setting `pool_max_streams_per_conn`).
const MAX_STREAMS: usize = 100;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The part of the cluster that ztunnel knows. The real ztunnel receives it from istiod.
#[derive(Serialize, Deserialize)]
pub(crate) struct ZtunnelWorkloads {
    /// The addresses of the pods that accept HBONE, as far as ztunnel knows.
    pub(crate) ambient: BTreeSet<Ipv4Addr>,
    pub(crate) services: BTreeMap<SocketAddrV4, Vec<SocketAddrV4>>,
    /// See `AmbientSettings::waypoints`.
    pub(crate) waypoints: BTreeMap<Ipv4Addr, Vec<Ipv4Addr>>,
    pub(crate) policy: PodPolicy,
}

/// The clients that the pod's ztunnel refuses.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct PodPolicy {
    /// Whether ztunnel refuses clients without a mesh certificate.
    strict: bool,
    /// The exceptions to the field `strict`: on these ports, ztunnel accepts clients without a certificate.
    permissive_ports: BTreeSet<u16>,
    /// The clients that an AuthorizationPolicy denies, by port.
    denied: BTreeMap<u16, BTreeSet<Ipv4Addr>>,
}

/// Starts the ztunnel process that serves an ambient pod, and waits until the process is listening.
///
/// The process runs in `cgroup`, the cgroup of ztunnel's own pod. Its sockets are in the ambient pod's network
/// namespace.
pub(crate) fn start_ztunnel(
    run: &Run,
    definition: &MeshDefinition,
    spec: &PodSpec,
    pod: &Pod,
    cgroup: &Path,
    authority: &CertificateAuthority,
) -> Result<()> {
    let name = pod.name();
    let certificates = pod.folder.join("certificates");
    authority.issue_identity(name.namespace(), &spec.service_account, &certificates)?;
    let workloads = ZtunnelWorkloads::of_pod(definition, name)?;
    let mut command = Pod { cgroup: cgroup.to_path_buf(), ..pod.clone() }.child_command(0, &pod.program);
    command.arg("pod-ztunnel").arg("--certificates").arg(&certificates);
    command.arg("--workloads").arg(serde_json::to_string(&workloads)?);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).process_group(0);
    let process = run.spawn(command)?;
    let stdout = process.lock().unwrap_or_else(PoisonError::into_inner).stdout.take();
    let mut line = String::new();
    BufReader::new(stdout.context("the ztunnel process has no stdout pipe")?).read_line(&mut line)?;
    if line.is_empty() {
        bail!("the ztunnel of {name} has ended; its output is above");
    }
    Ok(())
}

impl ZtunnelWorkloads {
    fn of_pod(definition: &MeshDefinition, name: &PodName) -> Result<ZtunnelWorkloads> {
        let MeshDefinition { cluster, ambient, .. } = definition;
        let mut known: BTreeSet<Ipv4Addr> =
            cluster.pods.iter().filter(|pod| pod.ambient).filter_map(|pod| to_ipv4(pod.ip)).collect();
        for (ip, state) in &ambient.outdated {
            match state {
                OutdatedState::Ambient => known.insert(*ip),
                OutdatedState::Plain => known.remove(ip),
            };
        }
        let ip_of = |name: &PodName| {
            let pod = cluster.pods.iter().find(|pod| pod.name == *name);
            pod.and_then(|pod| to_ipv4(pod.ip))
                .with_context(|| format!("cannot deny the client {name}: the mesh has no such pod"))
        };
        let denied = ambient.denied.get(name).into_iter().flatten();
        let denied = denied.map(|(port, clients)| Ok((*port, clients.iter().map(ip_of).collect::<Result<_>>()?)));
        let policy = PodPolicy {
            strict: ambient.strict.contains_key(name),
            permissive_ports: ambient.strict.get(name).cloned().unwrap_or_default(),
            denied: denied.collect::<Result<_>>()?,
        };
        let endpoint = |address: &SocketAddr| Some(SocketAddrV4::new(to_ipv4(address.ip())?, address.port()));
        let services = cluster.virtual_ips.iter();
        let services = services
            .filter_map(|ip| Some((endpoint(&ip.address)?, ip.endpoints.iter().filter_map(endpoint).collect())))
            .collect();
        Ok(ZtunnelWorkloads { ambient: known, services, waypoints: ambient.waypoints.clone(), policy })
    }
}

fn to_ipv4(ip: IpAddr) -> Option<Ipv4Addr> {
    if let IpAddr::V4(ip) = ip { Some(ip) } else { None }
}

#[derive(Args)]
pub struct ZtunnelArgs {
    /// A folder with the certificate of the pod
    #[arg(long)]
    certificates: PathBuf,
    /// A JSON object: what ztunnel knows of the cluster
    #[arg(long)]
    workloads: String,
}

impl ZtunnelArgs {
    /// Serves the pod until this process is killed. Prints a line as soon as all ports are open.
    pub fn run(self) -> Result<()> {
        let workloads: ZtunnelWorkloads =
            serde_json::from_str(&self.workloads).with_context(|| format!("--workloads {:?}", self.workloads))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let policy = Arc::new(workloads.policy.clone());
            let outbound = Arc::new(OutboundProxy::new(&self.certificates, workloads)?);
            let hbone_server = Arc::new(HboneServer::new(&self.certificates, Arc::clone(&policy))?);
            let [from_app, plain, hbone] = [OUTBOUND_PORT, INBOUND_PORT, HBONE_PORT];
            let [from_app, plain, hbone] =
                [listen_everywhere(from_app)?, listen_everywhere(plain)?, listen_everywhere(hbone)?];
            let dns = listen_marked(Domain::IPV4, (Ipv4Addr::LOCALHOST, DNS_PORT).into())?;
            println!("listening");
            tokio::try_join!(
                accept_connections(from_app, move |stream| Arc::clone(&outbound).forward(stream)),
                accept_connections(plain, move |stream| forward_plaintext(stream, Arc::clone(&policy))),
                accept_connections(hbone, move |stream| Arc::clone(&hbone_server).serve(stream)),
                accept_connections(dns, answer_dns),
            )?;
            Ok(())
        })
    }
}

/// Listens for both IPv4 and IPv6. On such a socket, IPv4 clients have IPv4-mapped IPv6 addresses.
fn listen_everywhere(port: u16) -> Result<TcpListener> {
    listen_marked(Domain::IPV6, (Ipv6Addr::UNSPECIFIED, port).into())
}

/// Listens on a socket with ztunnel's mark, which every accepted socket inherits.
fn listen_marked(domain: Domain, address: SocketAddr) -> Result<TcpListener> {
    let listen = || {
        let socket = Socket::new(domain, Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
        socket.set_mark(SOCKET_MARK)?;
        socket.set_reuse_address(true)?;
        if domain == Domain::IPV6 {
            socket.set_only_v6(false)?;
        }
        socket.bind(&address.into())?;
        socket.listen(128)?;
        TcpListener::from_std(socket.into())
    };
    listen().with_context(|| format!("cannot listen on {address}"))
}

/// Serves each connection in a task of its own. If a task fails, its error is ignored: the connection closes, so the
/// client notices the failure.
async fn accept_connections<F>(listener: TcpListener, serve: impl Fn(TcpStream) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    loop {
        let (stream, _) = listener.accept().await.context("cannot accept")?;
        tokio::spawn(serve(stream));
    }
}

/// Returns the original destination of a redirected connection.
fn original_destination(stream: &TcpStream) -> Result<SocketAddrV4> {
    match SockRef::from(stream).original_dst_v4()?.as_socket() {
        Some(SocketAddr::V4(to)) => Ok(to),
        to => bail!("the original destination is not an IPv4 address: {to:?}"),
    }
}

/// Copies bytes in both directions until both sides have closed.
async fn copy_both_ways(
    mut one: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
    mut other: impl tokio::io::AsyncRead + tokio::io::AsyncWrite + Unpin,
) -> io::Result<()> {
    tokio::io::copy_bidirectional(&mut one, &mut other).await.map(drop)
}

/// Connects to another pod, with this pod's own IP as the source address.
async fn connect_to_pod(to: SocketAddrV4) -> io::Result<TcpStream> {
    timeout(CONNECT_TIMEOUT, open_marked_socket()?.connect(to.into())).await?
}

/// Connects to this pod's application, with the client's IP as the source address.
async fn connect_to_app(client: Ipv4Addr, to: SocketAddrV4) -> io::Result<TcpStream> {
    let socket = open_marked_socket()?;
    socket2::SockRef::from(&socket).set_ip_transparent_v4(true)?;
    socket.bind(SocketAddrV4::new(client, 0).into())?;
    socket.connect(to.into()).await
}

/// Opens a socket with ztunnel's mark. The pod's capture rules do not redirect connections with this mark.
fn open_marked_socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket2::SockRef::from(&socket).set_mark(SOCKET_MARK)?;
    Ok(socket)
}

/// Forwards a plaintext connection to the application.
///
/// If the policy refuses plaintext on this port, the connection is closed after the accept and before the first read,
/// as in ztunnel's `proxy/inbound_passthrough.rs`.
async fn forward_plaintext(from: TcpStream, policy: Arc<PodPolicy>) -> Result<()> {
    let to = original_destination(&from)?;
    if policy.strict && !policy.permissive_ports.contains(&to.port()) {
        return Ok(());
    }
    let to_app = connect_to_app(client_ip(&from)?, to).await?;
    Ok(copy_both_ways(from, to_app).await?)
}

/// The server for HBONE tunnels.
struct HboneServer {
    tls: TlsAcceptor,
    policy: Arc<PodPolicy>,
}

impl HboneServer {
    fn new(certificates: &Path, policy: Arc<PodPolicy>) -> Result<HboneServer> {
        Ok(HboneServer { tls: TlsAcceptor::from(Arc::new(tls::mesh_server_config(certificates)?)), policy })
    }

    /// Serves the HBONE tunnel of another ztunnel. As in ztunnel's `proxy/inbound.rs`, each stream of the tunnel
    /// becomes a connection of its own to the application.
    async fn serve(self: Arc<Self>, from: TcpStream) -> Result<()> {
        let client_ip = client_ip(&from)?;
        let stream = self.tls.accept(from).await?;
        let service = service_fn(move |request| {
            let policy = Arc::clone(&self.policy);
            async move { Ok::<_, Infallible>(open_stream(client_ip, &policy, request).await) }
        });
        let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        Ok(server.serve_connection(TokioIo::new(stream), service).await?)
    }
}

/// Connects one stream of a tunnel to the application, unless a policy denies the client.
async fn open_stream(client_ip: Ipv4Addr, policy: &PodPolicy, request: Request<Incoming>) -> Response<Empty<Bytes>> {
    let mut response = Response::new(Empty::new());
    let to = request.uri().authority().and_then(|authority| authority.as_str().parse::<SocketAddrV4>().ok());
    if to.and_then(|to| policy.denied.get(&to.port())).is_some_and(|denied| denied.contains(&client_ip)) {
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        return response;
    }
    let to_app = match to {
        Some(to) => connect_to_app(client_ip, to).await.ok(),
        None => None,
    };
    match to_app {
        Some(to_app) => {
            tokio::spawn(async move {
                if let Ok(tunnelled) = hyper::upgrade::on(request).await {
                    // An error is ignored: the copy ends, and both sides see the end of the stream.
                    let _over = copy_both_ways(TokioIo::new(tunnelled), to_app).await;
                }
            });
        }
        None => *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE,
    }
    response
}

/// Answers each DNS query with the error "not implemented". The real ztunnel forwards the query to a DNS server. The
/// stand-in can skip that step, because mesh-tracer ignores the connections from ztunnel to the DNS server.
async fn answer_dns(mut from: TcpStream) -> Result<()> {
    loop {
        let length = from.read_u16().await?;
        let mut message = vec![0; length.into()];
        from.read_exact(&mut message).await?;
        let flags = message.get_mut(2..4).context("the DNS message has no complete header")?;
        (flags[0], flags[1]) = (flags[0] | 0x80, 4);
        from.write_u16(length).await?;
        from.write_all(&message).await?;
    }
}

fn client_ip(from: &TcpStream) -> Result<Ipv4Addr> {
    match from.peer_addr().context("cannot read the client's address")?.ip().to_canonical() {
        IpAddr::V4(ip) => Ok(ip),
        IpAddr::V6(ip) => bail!("{ip} is not an IPv4 address"),
    }
}

type HboneTunnel = SendRequest<Empty<Bytes>>;

/// The proxy for the application's outbound connections. Connections to an ambient pod, or to an address that has a
/// waypoint, use HBONE on every destination port. All other connections are forwarded without a tunnel.
struct OutboundProxy {
    workloads: ZtunnelWorkloads,
    tls: TlsConnector,
    /// The tunnels to each pod. Later connections to the pod reuse them.
    tunnels: Mutex<BTreeMap<Ipv4Addr, Arc<TunnelPool>>>,
}

/// The tunnels to one pod. Each forwarded connection holds an `Arc` of its tunnel, so the reference count shows whether
/// the tunnel has room for another connection. A task holds the mutex while it opens a tunnel, so other new connections
/// to this pod wait until that tunnel is open.
type TunnelPool = Mutex<Vec<Arc<HboneTunnel>>>;

impl OutboundProxy {
    fn new(certificates: &Path, workloads: ZtunnelWorkloads) -> Result<OutboundProxy> {
        let tls = TlsConnector::from(Arc::new(tls::mesh_client_config(certificates)?));
        Ok(OutboundProxy { workloads, tls, tunnels: Mutex::default() })
    }

    async fn forward(self: Arc<Self>, from_app: TcpStream) -> Result<()> {
        let called = original_destination(&from_app)?;
        if let Some(pods) = self.workloads.waypoints.get(called.ip()) {
            // The waypoint gets the address that the client called, and chooses the endpoint itself.
            let waypoint = pods.first().with_context(|| format!("{called}: the waypoint has no pod"))?;
            return self.forward_in_tunnel(from_app, *waypoint, called).await;
        }
        let to = self.choose_endpoint(called)?;
        if !self.workloads.ambient.contains(to.ip()) {
            return Ok(copy_both_ways(from_app, connect_to_pod(to).await?).await?);
        }
        self.forward_in_tunnel(from_app, *to.ip(), to).await
    }

    /// Forwards a connection through a tunnel to `pod`. The proxy at the tunnel's end gets `to` as the destination.
    async fn forward_in_tunnel(&self, from_app: TcpStream, pod: Ipv4Addr, to: SocketAddrV4) -> Result<()> {
        let request = hyper::Request::connect(to.to_string()).body(Empty::new())?;
        let tunnel = self.tunnel_to(pod).await?;
        let response = HboneTunnel::clone(&tunnel).send_request(request).await?;
        ensure!(response.status().is_success(), "{to}: {}", response.status());
        Ok(copy_both_ways(from_app, TokioIo::new(hyper::upgrade::on(response).await?)).await?)
    }

    /// Returns an endpoint of the Service with this address, or the address itself if it belongs to no Service.
    fn choose_endpoint(&self, to: SocketAddrV4) -> Result<SocketAddrV4> {
        let services = &self.workloads.services;
        if !services.keys().any(|address| address.ip() == to.ip()) {
            return Ok(to);
        }
        services.get(&to).and_then(|endpoints| endpoints.first()).copied().with_context(|| format!("{to}: no endpoint"))
    }

    /// Returns a tunnel to the pod. Reuses a tunnel that has room for another connection, or opens a new one.
    async fn tunnel_to(&self, pod: Ipv4Addr) -> Result<Arc<HboneTunnel>> {
        let pool = Arc::clone(self.tunnels.lock().await.entry(pod).or_default());
        let mut tunnels = pool.lock().await;
        tunnels.retain(|tunnel| !tunnel.is_closed());
        if let Some(tunnel) = tunnels.iter().find(|tunnel| Arc::strong_count(tunnel) <= MAX_STREAMS) {
            return Ok(Arc::clone(tunnel));
        }
        let stream = connect_to_pod(SocketAddrV4::new(pod, HBONE_PORT)).await?;
        let stream = self.tls.connect(ServerName::from(IpAddr::V4(pod)), stream).await?;
        let (tunnel, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        // The result of this task is not needed: if the HTTP/2 connection fails, each request on it returns an error
        // too.
        tokio::spawn(connection);
        let tunnel = Arc::new(tunnel);
        tunnels.push(Arc::clone(&tunnel));
        Ok(tunnel)
    }
}
