//! A daemon for each test, and two pods that connect to each other.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::{Child, ChildStderr, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::{Duration, Instant};

pub(crate) struct Daemon {
    pub(crate) child: ChildGuard,
    pub(crate) log: std::io::Lines<BufReader<ChildStderr>>,
    pub(crate) dir: tempfile::TempDir,
    pub(crate) listen: SocketAddr,
    pub(crate) pods: TestPods,
    _mesh_config: Option<tempfile::NamedTempFile>,
}

/// A process that is killed when the test ends, even if the test fails.
pub(crate) struct ChildGuard(pub(crate) Child);

impl Drop for ChildGuard {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Daemon {
    pub(crate) fn start(more: &[&str]) -> Self {
        Self::start_with(TestPods::new(), more)
    }

    /// Starts a daemon whose facts are complete, so that they do not fail its status.
    pub(crate) fn start_with_mesh_config(more: &[&str]) -> Self {
        let mut file = tempfile::Builder::new().suffix(".yaml").tempfile().unwrap();
        let config_map = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, \
                          data: {mesh: 'rootNamespace: istio-system'}}";
        writeln!(file, "---\n{config_map}").unwrap();
        let daemon = Self::start(&[&["--facts", file.path().to_str().unwrap()], more].concat());
        Self { _mesh_config: Some(file), ..daemon }
    }

    /// Starts a daemon for these pods, and waits until it is ready.
    pub(crate) fn start_with(pods: TestPods, more: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("cluster.yaml"), pods.facts()).unwrap();
        let listen = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let mut child = Command::new(tracer_tests::mesh_tracer())
            .args(["run", "--facts", "cluster.yaml", "--journal", "flows.jsonl", "--socket", "flows.sock"])
            .args(["--node-name", "n1", "--listen", &listen.to_string()])
            .args(more)
            .env_remove("RUST_LOG")
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let log = BufReader::new(child.stderr.take().unwrap()).lines();
        let mut daemon = Self { child: ChildGuard(child), log, dir, listen, pods, _mesh_config: None };
        daemon.wait_for("INFO ready");
        daemon
    }

    /// Waits for a line of the log that contains this text. Returns the line.
    pub(crate) fn wait_for(&mut self, text: &str) -> String {
        let mut seen = String::new();
        for line in self.log.by_ref() {
            let line = line.unwrap();
            if line.contains(text) {
                return line;
            }
            seen = seen + &line + "\n";
        }
        panic!("no line with {text:?}:\n{seen}");
    }

    pub(crate) fn get(&self, path: &str) -> String {
        let mut stream = TcpStream::connect(self.listen).unwrap();
        write!(stream, "GET {path} HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn observe(&self, args: &[&str]) -> Child {
        let mut command = Command::new(tracer_tests::mesh_tracer());
        command.args(["observe", "--all", "--socket"]).arg(self.path("flows.sock")).args(args);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    /// Checks that the daemon explains the flow of this record, and refuses an unknown id.
    pub(crate) fn check_explain(&self, record: &str) {
        let id = record.split(r#""id":""#).nth(1).unwrap().split('"').next().unwrap();
        let explain = |id: &str| {
            let mut command = Command::new(tracer_tests::mesh_tracer());
            command.args(["explain", id, "--socket"]).arg(self.path("flows.sock")).output().unwrap()
        };
        let answer = explain(id);
        let text = String::from_utf8(answer.stdout).unwrap();
        assert_eq!(answer.status.code(), Some(0), "{}", String::from_utf8_lossy(&answer.stderr));
        assert!(text.starts_with("UNMESHED  not-in-mesh  observed, security none\nshop/caller"), "{text}");
        assert!(text.contains("  1. source ") && text.contains("  seen  first-bytes on the app leg"), "{text}");
        let other = explain("n1-0-1");
        assert_eq!(other.status.code(), Some(3));
        assert!(
            String::from_utf8_lossy(&other.stderr).contains("is not a flow that this daemon on n1 reported"),
            "{other:?}"
        );
    }

    pub(crate) fn check_versions(&self) {
        let mut command = Command::new(tracer_tests::mesh_tracer());
        let answer = command.args(["version", "--socket"]).arg(self.path("flows.sock")).output().unwrap();
        let own = env!("CARGO_PKG_VERSION");
        let expected = format!("client  {own}\ndaemon  {own} on n1\nfacts   Istio 1.30.3, revision default\n");
        assert_eq!((answer.status.code(), String::from_utf8(answer.stdout).unwrap()), (Some(0), expected));
    }

    pub(crate) fn signal(&self, signal: rustix::process::Signal) {
        rustix::process::kill_process(rustix::process::Pid::from_child(&self.child.0), signal).unwrap();
    }

    #[expect(clippy::disallowed_methods, reason = "the tests measure how long a stop takes")]
    pub(crate) fn stop(mut self) -> (ExitStatus, Duration, String, tempfile::TempDir) {
        let started = Instant::now();
        self.signal(rustix::process::Signal::TERM);
        let log: String = self.log.map(|line| line.unwrap() + "\n").collect();
        let status = self.child.0.wait().unwrap();
        (status, started.elapsed(), log, self.dir)
    }
}

/// Waits until every emitted event is accounted for: `emitted = decoded + malformed + lost` for each kind. Returns the
/// number of lost events.
pub(crate) fn wait_for_complete_counts(daemon: &Daemon) -> u64 {
    let lost_events = || {
        let counts = event_counts(daemon);
        let is_complete =
            counts.iter().all(|[emitted, decoded, malformed, lost]| *emitted == decoded + malformed + lost);
        is_complete.then(|| counts.iter().map(|[_, _, _, lost]| lost).sum())
    };
    (0..500).find_map(|_| lost_events()).unwrap_or_else(|| panic!("never accounted for: {:?}", event_counts(daemon)))
}

/// Returns the numbers of emitted, decoded, malformed and lost events of each kind.
fn event_counts(daemon: &Daemon) -> Vec<[u64; 4]> {
    let mut status = Command::new(tracer_tests::mesh_tracer());
    status.args(["status", "-o", "json", "--socket"]).arg(daemon.path("flows.sock"));
    let status: serde_json::Value = serde_json::from_slice(&status.output().unwrap().stdout).unwrap();
    let kinds = status["events"].as_array().unwrap();
    let counts = |kind: &serde_json::Value| {
        ["emitted", "decoded", "malformed", "lost"].map(|stage| kind[stage].as_u64().unwrap())
    };
    kinds.iter().map(counts).collect()
}

/// Two pods. Each test has its own addresses, because every daemon also sees the connections of the other tests.
pub(crate) struct TestPods {
    pub(crate) net: u8,
}

impl TestPods {
    pub(crate) fn new() -> Self {
        static NEXT: AtomicU8 = AtomicU8::new(1);
        Self { net: NEXT.fetch_add(1, Relaxed) }
    }

    pub(crate) fn ip(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 177, self.net, host)
    }

    /// Returns the manifests of both pods and of istiod.
    pub(crate) fn facts(&self) -> String {
        let istiod = "apiVersion: apps/v1\nkind: Deployment\nmetadata: {name: istiod, namespace: istio-system}\n\
                      spec: {template: {spec: {containers: [{name: discovery, image: 'istio/pilot:1.30.3'}]}}}\n";
        [self.pod("caller", 1), self.pod("callee", 2), istiod.to_owned()].join("---\n")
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
        self.in_network(|client, server| exchange_messages(client, &listen(server, 0)).0)
    }

    /// Opens `count` connections, one after the other. Returns the destination port of the last one.
    pub(crate) fn calls(&self, count: usize) -> u16 {
        self.in_network(move |client, server| {
            (0..count).fold(0, |_, _| exchange_messages(client, &listen(server, 0)).0)
        })
    }

    /// Opens `count` connections to one port, one after the other.
    pub(crate) fn repeat_call(&self, count: usize) {
        // A port cannot be bound again at once: a child that another test has just forked may still hold the listener.
        self.in_network(move |client, server| {
            let listener = listen(server, 7071);
            (0..count).for_each(|_| drop(exchange_messages(client, &listener)));
        });
    }

    /// Opens a connection that stays open until the two returned sockets are dropped. Its destination port is 7070,
    /// which no other connection of the test uses.
    pub(crate) fn open(&self) -> (u16, TcpStream, TcpStream) {
        self.in_network(|client, server| exchange_messages(client, &listen(server, 7070)))
    }

    /// Opens a connection without sending anything.
    pub(crate) fn open_silent(&self) -> (u16, TcpStream, TcpStream) {
        self.in_network(|client, server| connect(client, &listen(server, 0)))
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
