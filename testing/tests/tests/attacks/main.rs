//! Attacks by a hostile pod, in a mesh of the lab. During each attack, a harmless pod (the "good pod") makes calls too.
//! Each test checks that every flow of the good pod gets a record of its own with the right verdict, and can be
//! explained. The daemon must also lose no event, use little memory, and answer the probes of the kubelet.
//!
//! These tests need root, Envoy and the program `tracer-lab`, like the tests in `tests/meshes`.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod daemon;

use daemon::{DAEMON, STRANGER, connect, enter_network, probe_until, start_daemon, stop_and_read, wait_for_backlog};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::panic::resume_unwind;
use std::sync::mpsc::sync_channel;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;
use tracer_api::{Record, Status};
use tracer_harness::processes::Daemon;
use tracer_lab::{Call, CallOrigin, CallRequest, CallResult, Mesh, MeshOptions, Pod};

const SCRAPE: &[u8] = b"GET /metrics HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n";

/// The hostile pod scans ports of the good pod. Nothing listens on these ports.
#[test]
fn a_port_scan() {
    AttackedMesh::run(|lab| {
        let ip = lab.good_pod().ip();
        lab.attack(10_000..26_000, |request, port| request.to = (ip, port).into());
    });
}

/// The destination never answers.
#[test]
#[ignore = "full: 15 s"]
fn unanswered_syns() {
    AttackedMesh::run(|lab| {
        lab.attack(1..=4000, |request, port| {
            request.to = lab.mesh.translate(&format!("10.244.1.99:{port}")).parse().unwrap();
            request.connect_timeout_ms = Some(300);
        });
    });
}

#[test]
#[ignore = "full: 15 s"]
fn idle_connections() {
    AttackedMesh::run(|lab| {
        let to = (lab.good_pod().ip(), 9090).into();
        lab.attack(0..2000, |request, _| (request.to, request.hold_ms) = (to, 2000));
    });
}

/// The Host is `a.a.a.` and so on, with about a thousand DNS labels. Each of its suffixes could match a wildcard such
/// as `*.a.a`, so the search for the virtual host could be slow.
#[test]
#[ignore = "full: 20 s"]
fn a_host_of_a_thousand_labels() {
    AttackedMesh::run(|lab| {
        lab.attack_from("shop/cart-0", 0..3000, |request, _| {
            request.to = lab.mesh.translate("10.244.1.70:8080").parse().unwrap();
            request.host = Some("a.".repeat(990));
        });
    });
}

/// The test itself acts as the hostile pod, and opens many connections from the address `STRANGER` to the daemon. Half
/// of the connections stay idle, and the others send a request without reading the answer.
#[test]
fn connections_to_the_metrics_port() {
    AttackedMesh::run(|_| {
        // `connect` always connects to the daemon. Its argument is the source address.
        let idle: Vec<TcpStream> = (0..500).map(|_| connect(STRANGER)).collect();
        let unread = (0..500).map(|_| {
            let mut stream = connect(STRANGER);
            // The daemon may have closed the connection to make room for the next connection.
            let _ = stream.write_all(SCRAPE);
            stream
        });
        let unread: Vec<TcpStream> = unread.collect();
        let mut scrape = String::new();
        let mut prometheus = connect(*DAEMON.ip());
        prometheus.write_all(SCRAPE).unwrap();
        prometheus.read_to_string(&mut scrape).unwrap();
        assert!(scrape.contains("meshtracer_flows_total"), "{scrape}");
        drop((idle, unread));
    });
}

/// Under `cargo test`, the attacks take turns, because they share one process's limit of open files.
static ALONE: Mutex<()> = Mutex::new(());

/// The id of the good pod's call in the lab's mesh. The call is a Prometheus scrape that is rejected.
const GOOD_CALL: &str = "prometheus-plain";
/// The pod that attacks, unless a test names another one. It has no proxy, so it connects to each destination directly.
const HOSTILE_POD: &str = "data/legacy-0";
const CALLS: usize = 200;
const INTERVAL: Duration = Duration::from_millis(20);
/// The number of calls that the attacker makes at the same time. Each call needs a file descriptor.
const AT_ONCE: usize = 500;
const MAX_MEMORY: u64 = 128 << 20;
/// The limit for the median CPU time of the daemon until it answers `/livez`. The longest is below `KUBELET_TIMEOUT`.
const MEDIAN_LIMIT: Duration = Duration::from_millis(100);
const KUBELET_TIMEOUT: Duration = Duration::from_secs(1);
/// The most CPU time that the daemon may need after the attack, until the good pod's last record is in the backlog.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

struct AttackedMesh {
    daemon: Daemon,
    mesh: Mesh,
}

impl AttackedMesh {
    /// Runs an attack while the good pod makes its calls. The attack runs on a thread in the daemon's network
    /// namespace.
    fn run(attack: impl FnOnce(&Self) + Send) {
        let _alone = ALONE.lock().unwrap_or_else(PoisonError::into_inner);
        let ended = thread::scope(|threads| threads.spawn(|| Self::run_in_network(attack)).join());
        ended.unwrap_or_else(|panic| resume_unwind(panic));
    }

    fn run_in_network(attack: impl FnOnce(&Self)) {
        enter_network();
        let mesh = Mesh::up_in_own_range("demo", &MeshOptions::default()).unwrap_or_else(|error| panic!("{error:#}"));
        let daemon = start_daemon(&mesh);
        let lab = &Self { daemon, mesh };
        let (running, ended) = sync_channel(0);
        let (good, probes) = thread::scope(|threads| {
            let probes = threads.spawn(move || probe_until(&lab.daemon, &ended));
            let good = threads.spawn(|| lab.make_good_calls());
            attack(lab);
            let good = good.join().unwrap();
            drop(running);
            (good, probes.join().unwrap())
        });
        lab.check(&good, probes);
    }

    fn good_pod(&self) -> &Pod {
        let CallOrigin::Pod(client) = find_call(&self.mesh, GOOD_CALL).from else { panic!("the client is no pod") };
        self.mesh.pod(&client).unwrap()
    }

    /// Makes the hostile pod send one request for each number. Each request starts as a copy of the good pod's request.
    /// The closure `change` gets this copy and the number, and modifies the copy.
    fn attack(&self, numbers: impl Iterator<Item = u16>, change: impl Fn(&mut CallRequest, u16)) {
        self.attack_from(HOSTILE_POD, numbers, change);
    }

    fn attack_from(&self, pod: &str, numbers: impl Iterator<Item = u16>, change: impl Fn(&mut CallRequest, u16)) {
        let mut call = find_call(&self.mesh, GOOD_CALL);
        call.from = CallOrigin::Pod(pod.parse().unwrap());
        let calls = numbers.map(|number| {
            let mut call = call.clone();
            change(&mut call.request, number);
            call
        });
        let calls: Vec<Call> = calls.collect();
        for calls in calls.chunks(AT_ONCE) {
            self.mesh.call_all(calls, Duration::ZERO).unwrap_or_else(|error| panic!("{error:#}"));
        }
    }

    fn make_good_calls(&self) -> Vec<(Call, CallResult)> {
        let calls = vec![find_call(&self.mesh, GOOD_CALL); CALLS];
        let results = self.mesh.call_all(&calls, INTERVAL).unwrap_or_else(|error| panic!("{error:#}"));
        calls.into_iter().zip(results).collect()
    }

    fn check(&self, good: &[(Call, CallResult)], mut probes: Vec<Duration>) {
        let daemon = &self.daemon;
        let memory = daemon.rss_anon().unwrap();
        assert!(memory < MAX_MEMORY, "{memory} bytes");
        probes.sort();
        let (median, slowest) = (probes[probes.len() / 2], probes[probes.len() - 1]);
        assert!(median < MEDIAN_LIMIT && slowest < KUBELET_TIMEOUT, "/livez took {median:?}, and {slowest:?} at worst");
        let status = Status::from_line(&daemon.ask(r#""status""#).unwrap()).unwrap();
        let events = status.events.iter().map(|event| (&*event.kind, event.lost + event.malformed));
        assert_eq!(events.filter(|(_, lost)| *lost > 0).collect::<Vec<_>>(), []);
        let (records, delay) = wait_for_backlog(daemon, |records| {
            good.iter().all(|(call, result)| find_record(records, call, result).is_some())
        });
        assert!(delay < RECORD_TIMEOUT, "the last flows were recorded after {delay:?}");
        for (call, result) in good {
            let record = check_record(&records, call, result);
            let answer = daemon.ask(&format!(r#"{{"explain":"{}"}}"#, record.id)).unwrap();
            assert!(answer.contains(r#""steps":[{"#), "{answer}");
        }
        let journal = stop_and_read(daemon);
        for (call, result) in good {
            check_record(&journal, call, result);
        }
        println!(
            "{} records in the journal, {memory} bytes, /livez {median:?} to {slowest:?}, {delay:?} late",
            journal.len()
        );
    }
}

fn find_call(mesh: &Mesh, id: &str) -> Call {
    mesh.calls().iter().find(|call| call.id == id).unwrap().clone()
}

fn find_record<'r>(records: &'r [Record], call: &Call, result: &CallResult) -> Option<&'r Record> {
    records.iter().rev().find(|record| {
        let client = SocketAddr::new(record.client.ip, record.client.port);
        let server = SocketAddr::new(record.server.ip, record.server.port);
        Some(client) == result.local && server == call.request.to && record.outcome != "still-connecting"
    })
}

/// Returns the record of a good call. It must be complete, with the expected verdict.
fn check_record<'r>(records: &'r [Record], call: &Call, result: &CallResult) -> &'r Record {
    let record = find_record(records, call, result).unwrap_or_else(|| panic!("no record of {result:?}"));
    let truth = (&*call.truth.class, Some(&*call.truth.reason));
    assert_eq!((&*record.class, record.reason.as_deref()), truth, "{record:#?}");
    assert_eq!(record.repeated, None);
    record
}
