//! The attacked daemon, and the network that it shares with a kubelet and a hostile pod.

use socket2::{Domain, Socket, Type};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use tracer_api::{Line, Record, Status};

/// The size limit of the journal. The journal is rotated when it reaches half of this limit. `Daemon::stop` checks that
/// no rotation happened. Even during an attack, the journal should stay small, because the daemon combines similar
/// flows of a pod into one record.
const JOURNAL: &str = "16MiB";
/// The interval between two requests to `/livez`.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The address on which the daemon answers Prometheus and the kubelet.
pub(crate) const DAEMON: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 99, 0, 1), 9464);
/// The address of the kubelet.
const KUBELET: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 2);
/// The address of a hostile pod that can connect to the daemon.
pub(crate) const STRANGER: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 3);

pub(crate) struct Daemon {
    child: Child,
    folder: tempfile::TempDir,
}

/// Moves this thread, and all threads and processes that it starts, into a new network namespace with the three
/// addresses above.
pub(crate) fn enter_network() {
    // SAFETY: the call moves only this thread.
    let status = unsafe { libc::unshare(libc::CLONE_NEWNET) };
    assert_eq!(status, 0, "{}: this test needs root", std::io::Error::last_os_error());
    let addresses = [*DAEMON.ip(), KUBELET, STRANGER].map(|ip| format!("ip address add {ip}/32 dev lo"));
    let up = format!("ip link set lo up && {}", addresses.join(" && "));
    assert!(Command::new("sh").args(["-c", &up]).status().unwrap().success(), "{up}");
}

/// Connects to the daemon. `from` is the source address.
pub(crate) fn connect(from: Ipv4Addr) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from((from, 0)).into()).unwrap();
    socket.connect(&SocketAddr::from(DAEMON).into()).unwrap();
    socket.into()
}

impl Daemon {
    pub(crate) fn start(facts: &Path) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new(tracer_tests::mesh_tracer());
        command.args(["run", "--node-name", "node-1", "--journal", "flows.jsonl", "--journal-size", JOURNAL]);
        command.args(["--tape", "tape", "--socket", "flows.sock", "--listen", &DAEMON.to_string(), "--facts"]);
        let mut child = command.arg(facts).current_dir(&folder).stderr(Stdio::piped()).spawn().unwrap();
        let mut log = BufReader::new(child.stderr.take().unwrap());
        let mut line = String::new();
        while !line.contains("INFO ready") {
            line.clear();
            assert!(log.read_line(&mut line).unwrap() > 0, "mesh-tracer did not become ready");
        }
        // Continue to read, because the daemon would block on a full pipe.
        let mut rest = File::create(folder.path().join("log")).unwrap();
        std::thread::spawn(move || std::io::copy(&mut log, &mut rest));
        Self { child, folder }
    }

    /// Requests `/livez` as a kubelet does, with a new connection each time. Repeats the request until the channel
    /// `ended` is closed. Returns the time that each answer took.
    #[expect(clippy::disallowed_methods, reason = "the test measures how long an answer takes")]
    pub(crate) fn probe_until(ended: &Receiver<()>) -> Vec<Duration> {
        let mut durations = Vec::new();
        while ended.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let started = Instant::now();
            let mut stream = connect(KUBELET);
            stream.write_all(b"GET /livez HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n").unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).unwrap();
            durations.push(started.elapsed());
            assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        }
        durations
    }

    /// Returns the size of the daemon's anonymous memory in bytes.
    pub(crate) fn memory(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    }

    pub(crate) fn status(&self) -> Status {
        Status::from_line(&self.ask(r#""status""#)).unwrap()
    }

    pub(crate) fn explain(&self, id: &str) -> String {
        self.ask(&format!(r#"{{"explain":"{id}"}}"#))
    }

    /// Waits until `is_complete` accepts the backlog. Returns the backlog and the waiting time.
    #[expect(clippy::disallowed_methods, reason = "the test measures how late the records are")]
    pub(crate) fn wait_for_backlog(&self, is_complete: impl Fn(&[Record]) -> bool) -> (Vec<Record>, Duration) {
        let started = Instant::now();
        let backlog = || parse_records(&self.ask(r#"{"observe":{"backlog":"all","follow":false}}"#));
        let found = (0..1000).map(|_| backlog()).find(|records| is_complete(records));
        (found.expect("flows are missing in the backlog"), started.elapsed())
    }

    /// Stops the daemon, and checks that a replay of its tape prints the lines of its journal. Returns the records.
    pub(crate) fn stop(&mut self) -> Vec<Record> {
        assert!(Command::new("kill").arg(self.child.id().to_string()).status().unwrap().success());
        assert!(self.child.wait().unwrap().success());
        let journal = fs::read_to_string(self.folder.path().join("flows.jsonl")).unwrap();
        assert!(!self.folder.path().join("flows.jsonl.1").exists(), "the records filled half of the journal");
        let mut replay = Command::new(tracer_tests::mesh_tracer());
        let replayed = replay.args(["replay", "tape"]).current_dir(&self.folder).output().unwrap();
        assert!(replayed.stdout == journal.as_bytes(), "the replay of the tape differs from the journal");
        parse_records(&journal)
    }

    fn ask(&self, request: &str) -> String {
        let mut stream = UnixStream::connect(self.folder.path().join("flows.sock")).unwrap();
        writeln!(stream, "{request}").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn parse_records(lines: &str) -> Vec<Record> {
    let lines =
        lines.lines().map(|line| tracer_api::read_line(line).unwrap_or_else(|garbage| panic!("{garbage}: {line}")));
    let records = lines.filter_map(|line| match line {
        Line::Record(record) => Some(*record),
        Line::Shed(_) => None,
        Line::Lost(loss) => {
            assert!(loss.is_zero(), "{loss:?}");
            None
        }
    });
    records.collect()
}
