//! Two pods that connect to each other.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use tracer_harness::processes::{Daemon, DaemonBuilder, FactsSource};
use tracer_lab::AddressRange;

/// Two pods. Each test has its own addresses, because every daemon also sees the connections of the other tests.
pub(crate) struct TestPods {
    range: AddressRange,
    /// The next destination port. It is below the ephemeral ports, so a port identifies a connection.
    next_port: AtomicU16,
    /// The manifests of both pods, of istiod and of its configuration.
    pub(crate) facts: String,
}

const ISTIO: &str = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: istiod, namespace: istio-system}\n\
                     spec: {template: {spec: {containers: [{name: discovery, image: 'istio/pilot:1.30.3'}]}}}\n---\n\
                     apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\n\
                     data: {mesh: 'rootNamespace: istio-system'}\n";

impl TestPods {
    pub(crate) fn new() -> Self {
        let mut pods = Self { range: AddressRange::reserve().unwrap(), next_port: 7100.into(), facts: String::new() };
        pods.facts = [&pods.pod("caller", 1), &pods.pod("callee", 2), ISTIO].join("---\n");
        pods
    }

    /// Returns two pods, and the ready daemon of their node.
    pub(crate) fn with_daemon(args: &[&str]) -> (Self, Daemon) {
        let pods = Self::new();
        let daemon = pods.daemon().args(args).start().unwrap();
        (pods, daemon)
    }

    pub(crate) fn daemon(&self) -> DaemonBuilder<'_> {
        DaemonBuilder::new(tracer_tests::mesh_tracer(), FactsSource::Text(&self.facts)).env("NODE_NAME", "n1")
    }

    pub(crate) fn ip(&self, host: u8) -> Ipv4Addr {
        self.range.pod_ip(host)
    }

    pub(crate) fn pod(&self, name: &str, host: u8) -> String {
        let ip = self.ip(host);
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}, namespace: shop, uid: {name}}}\n\
             spec: {{nodeName: n1, containers: [{{name: c}}]}}\n\
             status: {{phase: Running, podIP: {ip}, podIPs: [{{ip: {ip}}}]}}\n"
        )
    }

    /// Opens a connection with one message in each direction. Returns the destination port.
    pub(crate) fn call(&self) -> u16 {
        self.open().0
    }

    /// Opens `count` connections, one after the other. Each has its own destination port, so the journal folds none.
    pub(crate) fn calls(&self, count: u16) {
        let first = self.next_port.fetch_add(count, Relaxed);
        self.in_network(move |client, server| {
            (first..first + count).for_each(|port| drop(exchange_messages(client, &listen(server, port))));
        });
    }

    /// Opens `count` connections to one port, one after the other.
    pub(crate) fn repeat_call(&self, count: usize) {
        // A port cannot be bound again at once: a child that another test has just forked may still hold the listener.
        self.in_network(move |client, server| {
            let listener = listen(server, 7071);
            (0..count).for_each(|_| drop(exchange_messages(client, &listener)));
        });
    }

    /// Opens a connection that stays open until the two returned sockets are dropped.
    pub(crate) fn open(&self) -> (u16, TcpStream, TcpStream) {
        let port = self.next_port.fetch_add(1, Relaxed);
        self.in_network(move |client, server| exchange_messages(client, &listen(server, port)))
    }

    /// Opens a connection without sending anything.
    pub(crate) fn open_silent(&self) -> (u16, TcpStream, TcpStream) {
        let port = self.next_port.fetch_add(1, Relaxed);
        self.in_network(move |client, server| connect(client, &listen(server, port)))
    }

    /// Opens `count` such connections. Returns both sockets of each.
    pub(crate) fn open_many_silent(&self, count: usize) -> Vec<TcpStream> {
        let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
        self.in_network(move |client, server| {
            (0..count)
                .map(|_| connect(client, &listen(server, 0)))
                .flat_map(|(_, client, server)| [client, server])
                .collect()
        })
    }

    /// Runs `job` in a new network namespace that has the addresses of both pods. The namespace exists until `job` has
    /// returned and all sockets that it opened are closed.
    fn in_network<T: Send + 'static>(&self, job: impl FnOnce(Ipv4Addr, Ipv4Addr) -> T + Send + 'static) -> T {
        let (client, server) = (self.ip(1), self.ip(2));
        std::thread::spawn(move || {
            // SAFETY: the call moves this thread to a new network namespace, and affects no other thread.
            let status = unsafe { libc::unshare(libc::CLONE_NEWNET) };
            assert_eq!(status, 0, "{}: this test needs root", std::io::Error::last_os_error());
            let up = format!("ip link set lo up && ip addr add {client}/32 dev lo && ip addr add {server}/32 dev lo");
            assert!(Command::new("sh").args(["-c", &up]).status().unwrap().success(), "{up}");
            job(client, server)
        })
        .join()
        .unwrap()
    }
}

fn listen(server: Ipv4Addr, port: u16) -> TcpListener {
    TcpListener::bind((server, port)).unwrap()
}

fn exchange_messages(client: Ipv4Addr, listener: &TcpListener) -> (u16, TcpStream, TcpStream) {
    let (port, mut client, mut accepted) = connect(client, listener);
    client.write_all(b"ping").unwrap();
    accepted.read_exact(&mut [0; 4]).unwrap();
    accepted.write_all(b"pong").unwrap();
    client.read_exact(&mut [0; 4]).unwrap();
    (port, client, accepted)
}

fn connect(client: Ipv4Addr, listener: &TcpListener) -> (u16, TcpStream, TcpStream) {
    let server = listener.local_addr().unwrap();
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((client, 0)).into()).unwrap();
    socket.connect(&server.into()).unwrap();
    let (accepted, _) = listener.accept().unwrap();
    (server.port(), TcpStream::from(socket), accepted)
}
