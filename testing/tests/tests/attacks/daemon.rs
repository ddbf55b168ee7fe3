//! The attacked daemon, and the network that it shares with a kubelet and a hostile pod.

use socket2::{Domain, Socket, Type};
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;
use tracer_api::{Line, Record};
use tracer_harness::processes::{Daemon, DaemonBuilder, Deviation, FactsSource, poll};
use tracer_lab::Mesh;

/// Even during an attack, the journal stays small, because the daemon combines similar flows of a pod into one record.
const MAX_JOURNAL: usize = 8 << 20;
/// The interval between two requests to `/livez`.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The address on which the daemon answers Prometheus and the kubelet.
pub(crate) const DAEMON: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 99, 0, 1), 9464);
/// The address of the kubelet.
const KUBELET: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 2);
/// The address of a hostile pod that can connect to the daemon.
pub(crate) const STRANGER: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 3);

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

pub(crate) fn start_daemon(mesh: &Mesh) -> Daemon {
    DaemonBuilder::new(tracer_tests::mesh_tracer(), FactsSource::File(&mesh.facts()))
        .node_cgroup(mesh.cgroup())
        .args(&["--tape", "tape"])
        .deviate(Deviation::Flag(&format!("--listen={DAEMON}")), "it has a pod's address in the test's network")
        .start()
        .unwrap()
}

/// Returns the CPU time that the daemon has used. Unlike wall time, it does not grow with other load on the machine.
fn read_cpu_time(daemon: &Daemon) -> Duration {
    let stat = fs::read_to_string(daemon.cgroup().join("cpu.stat")).unwrap();
    Duration::from_micros(stat.lines().find_map(|line| line.strip_prefix("usage_usec ")).unwrap().parse().unwrap())
}

/// Requests `/livez` as a kubelet does, with a new connection each time. Repeats the request until the channel `ended`
/// is closed. Returns the CPU time that the daemon used before each answer.
pub(crate) fn probe_until(daemon: &Daemon, ended: &Receiver<()>) -> Vec<Duration> {
    let mut durations = Vec::new();
    while ended.recv_timeout(PROBE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let before = read_cpu_time(daemon);
        let mut stream = connect(KUBELET);
        // Waiting behind idle connections takes no CPU time. The daemon closes those after 5 s.
        stream.set_read_timeout(Some(Duration::from_secs(3))).unwrap();
        stream.write_all(b"GET /livez HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n").unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        durations.push(read_cpu_time(daemon).saturating_sub(before));
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
    durations
}

/// Waits until `is_complete` accepts the backlog. Returns the backlog, and the CPU time that the daemon used meanwhile.
pub(crate) fn wait_for_backlog(daemon: &Daemon, is_complete: impl Fn(&[Record]) -> bool) -> (Vec<Record>, Duration) {
    let before = read_cpu_time(daemon);
    let backlog = || parse_records(&daemon.ask(r#"{"observe":{"backlog":"all","follow":false}}"#).unwrap());
    let found = poll(|| Some(backlog()).filter(|records| is_complete(records)));
    (found.expect("flows are missing in the backlog"), read_cpu_time(daemon).saturating_sub(before))
}

/// Stops the daemon, and checks that a replay of its tape prints the lines of its journal. Returns the records.
pub(crate) fn stop_and_read(daemon: &Daemon) -> Vec<Record> {
    daemon.stop().unwrap();
    let journal = daemon.journal().unwrap();
    assert!(journal.len() < MAX_JOURNAL, "the journal has {} bytes", journal.len());
    let replayed = Command::new(&daemon.program).arg("replay").arg(daemon.path("tape")).output().unwrap();
    assert!(replayed.stdout == journal.as_bytes(), "the replay of the tape differs from the journal");
    parse_records(&journal)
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
