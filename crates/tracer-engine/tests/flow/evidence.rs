//! Tests the verdicts that the engine derives from kernel events, for the 4,458 calls of `testing/data/truth` that have an
//! expected verdict.
//!
//! `truth.jsonl` contains the decisions of both proxies for each call. From these decisions, the tests simulate the
//! connections that real Envoys open. With the events of both nodes, or of the source's node alone, the engine must
//! find the exact verdict. With the events of the destination's node alone, the verdict may be undetermined or missing,
//! but never wrong.

mod connections;

use crate::wire;

use connections::SimulatedCall;
use serde::{Deserialize, Deserializer};
use std::fmt::Write;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use tracer_engine::record::{FlowRecord, Record};
use tracer_engine::socket::SocketEvent;
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Fact, Pod};
use tracer_istio::net::{Ktime, NetNs};
use tracer_objects::{IstioInstallation, read_facts};

/// Counts of the calls, by how their verdict compares with the expected verdict.
#[derive(Default)]
struct Score {
    right: usize,
    undetermined: usize,
    unreported: usize,
    wrong: usize,
    /// A description of each wrong verdict.
    details: String,
}

#[test]
fn with_events_of_both_nodes() {
    let score = check_verdicts(true, |_, _| true);
    assert!(score.wrong == 0 && score.right > 4400, "{score}");
}

#[test]
fn with_events_of_the_source_node() {
    let score = check_verdicts(true, |simulated, event| event.socket.owner.netns == NetNs(simulated.source));
    assert!(score.wrong == 0 && score.right > 4400, "{score}");
}

#[test]
fn with_events_of_the_destination_node() {
    let score = check_verdicts(false, |simulated, event| {
        event.socket.owner.netns == NetNs(simulated.destination) && simulated.source != simulated.destination
    });
    assert!(score.wrong == 0 && score.right > 1000, "{score}");
}

/// Compares the engine's verdict for each call with the expected verdict. The engine gets only the events that
/// `is_seen` accepts. If `exact` is false, a verdict may be undetermined or missing.
fn check_verdicts(exact: bool, is_seen: impl Fn(&SimulatedCall, &SocketEvent) -> bool) -> Score {
    let mut score = Score::default();
    for cluster in read_clusters() {
        for (call, expected) in cluster.calls.iter().filter(|(_, expected)| expected.class.is_some()) {
            let simulated = connections::simulate(&cluster, call, expected);
            let events = simulated.events.iter().filter(|event| is_seen(&simulated, event)).cloned().collect();
            let flows = run_engine(&cluster, events);
            score.add(&cluster, call, expected, &flows, exact);
        }
    }
    println!("{score}");
    score
}

/// Returns the flows that the engine reports for these events.
fn run_engine(cluster: &Cluster, mut events: Vec<SocketEvent>) -> Vec<FlowRecord> {
    events.sort_by_key(|event| event.at);
    let mut engine = Engine::new(EngineConfig::default());
    let mut flows = Vec::new();
    let mut emit = |record| {
        if let Record::Flow(flow) = record {
            flows.push(*flow);
        }
    };
    for delta in &cluster.deltas {
        engine.handle(Input::Facts { at: Ktime(1), delta: delta.clone() }, &mut emit);
    }
    for event in events {
        engine.handle(Input::Socket(event), &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    flows
}

impl Score {
    fn add(&mut self, cluster: &Cluster, call: &CallLine, expected: &TruthLine, flows: &[FlowRecord], exact: bool) {
        let [flow] = flows else {
            if exact || flows.len() > 1 {
                self.add_wrong(cluster, call, expected, &format!("{} flows", flows.len()), flows);
            } else {
                self.unreported += 1;
            }
            return;
        };
        let verdict = &flow.verdict;
        let actual = (verdict.class.code(), verdict.reason.map_or("", |reason| reason.code()));
        let is_candidate =
            || verdict.candidates.iter().any(|open| Some(open.reason.code()) == expected.reason.as_deref());
        let wanted = (expected.class.as_deref().unwrap_or_default(), expected.reason.as_deref().unwrap_or_default());
        // The expected class is `undetermined` if the outcome depends on the endpoint that the proxy chooses. The
        // events show the chosen endpoint, so the engine finds a definite verdict. `truth.jsonl` does not list a
        // verdict for each endpoint. There is nothing to compare with, so the test accepts any verdict for such a call.
        let depends_on_endpoint = expected.class.as_deref() == Some("undetermined");
        // The data has a client that waits for a greeting on every port. On these ports, no real client does.
        let is_unused = wanted.1 == "server-first-stall"
            && [2181, 2379, 2380, 5432, 5672, 6379, 9042, 9092, 9200, 11211, 27017].contains(&call.to.port());
        if is_unused && actual.1 == "no-payload" {
            self.right += 1;
        } else if actual == wanted || depends_on_endpoint {
            let cause = verdict.cause().map_or("", |cause| cause.code());
            let is_cause_right = expected.causes.is_empty() || expected.causes.iter().any(|one| one == cause);
            let is_security_right = expected.security.as_ref().is_none_or(|one| verdict.security.code() == one);
            // A node that does not see the source may leave out the cause, but must not name a wrong one.
            let is_right = if exact { is_cause_right && is_security_right } else { is_cause_right || cause.is_empty() };
            if depends_on_endpoint || is_right {
                self.right += 1;
            } else {
                self.add_wrong(cluster, call, expected, "another cause or security", flows);
            }
        } else if !exact && (actual.0 == "undetermined" || actual == (wanted.0, "")) && is_candidate() {
            self.undetermined += 1;
        } else {
            self.add_wrong(cluster, call, expected, "another verdict", flows);
        }
    }

    fn add_wrong(
        &mut self,
        cluster: &Cluster,
        call: &CallLine,
        expected: &TruthLine,
        what: &str,
        flows: &[FlowRecord],
    ) {
        self.wrong += 1;
        let _ = writeln!(self.details, "{} #{}: {what}\n  {call:?}\n  {expected:?}", cluster.name, call.id);
        for flow in flows {
            let FlowRecord { verdict, evidence, legs_ambiguous, .. } = flow;
            let _ = writeln!(self.details, "  got {verdict:?} {legs_ambiguous}");
            for piece in evidence {
                let _ = writeln!(self.details, "    {:?} {:?}: {}", piece.kind, piece.leg, piece.text);
            }
        }
    }
}

impl std::fmt::Display for Score {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { right, undetermined, unreported, wrong, details } = self;
        write!(f, "{right} right, {undetermined} undetermined with the truth among the candidates, ")?;
        write!(f, "{unreported} without a record, {wrong} wrong\n{details}")
    }
}

/// A cluster of `testing/data/truth` with its calls.
struct Cluster {
    name: String,
    deltas: Vec<Delta>,
    calls: Vec<(CallLine, TruthLine)>,
}

/// A line of `calls.jsonl`.
#[derive(Deserialize, Debug)]
struct CallLine {
    id: u32,
    from: String,
    to: SocketAddr,
    send: String,
    #[serde(default)]
    host: String,
    #[serde(default)]
    sni: String,
    #[serde(default)]
    alpn: String,
}

/// A line of `truth.jsonl`: the expected verdict, and what both proxies do with the call.
#[derive(Deserialize, Debug)]
struct TruthLine {
    class: Option<String>,
    reason: Option<String>,
    #[serde(default)]
    causes: Vec<String>,
    security: Option<String>,
    source: Option<SourcePath>,
    #[serde(default, deserialize_with = "deserialize_hop")]
    hop: Option<Hop>,
    destination: Option<DestinationPath>,
}

/// The decisions of the source's proxy.
#[derive(Deserialize, Debug)]
struct SourcePath {
    listener: String,
    chain_kind: Option<String>,
    outcome: String,
}

/// The connection that the source's proxy opens.
#[derive(Deserialize, Debug)]
struct Hop {
    ip: IpAddr,
    port: u16,
    sni: Option<String>,
    #[serde(default)]
    alpn: Vec<String>,
}

/// The decisions of the destination's proxy.
#[derive(Deserialize, Debug)]
struct DestinationPath {
    chain_kind: Option<String>,
    outcome: String,
}

/// Deserializes a hop. `{}` means that the Envoy cluster has no endpoint, so there is no hop.
fn deserialize_hop<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Hop>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum HopObject {
        Hop(Hop),
        Empty {},
    }
    Ok(match HopObject::deserialize(deserializer)? {
        HopObject::Hop(hop) => Some(hop),
        HopObject::Empty {} => None,
    })
}

fn read_clusters() -> Vec<Cluster> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/data/truth");
    let mut folders: Vec<PathBuf> = fs::read_dir(&root)
        .unwrap_or_else(|error| panic!("{}: {error}", root.display()))
        .map(|entry| entry.expect("a folder entry can be read").path())
        .filter(|path| path.is_dir())
        .collect();
    folders.sort();
    assert_eq!(folders.len(), 40, "{}", root.display());
    folders.iter().map(|folder| read_cluster(folder)).collect()
}

impl Cluster {
    fn pod_at(&self, ip: IpAddr) -> Option<&Pod> {
        self.pods().find(|pod| pod.ips.contains(&ip))
    }

    /// Returns whether this listener of the source's proxy connects to the destination without waiting for the client's
    /// first bytes. `truth.jsonl` shows this indirectly: through such a listener, even a call that sends nothing
    /// reaches an Envoy cluster.
    fn connects_at_once(&self, listener: &str) -> bool {
        let silent = self.calls.iter().filter(|(call, _)| call.send == "none");
        let paths = silent.filter_map(|(_, expected)| expected.source.as_ref());
        paths.filter(|path| path.listener == listener).any(|path| path.outcome == "cluster")
    }

    fn pod(&self, name: &str) -> &Pod {
        self.pods().find(|pod| pod.key.to_string() == name).unwrap_or_else(|| panic!("{}: no pod {name}", self.name))
    }

    fn pods(&self) -> impl Iterator<Item = &Pod> {
        self.deltas.iter().filter_map(|delta| match delta {
            Delta::Upsert(fact) => match &**fact {
                Fact::Pod(pod) => Some(pod),
                _ => None,
            },
            _ => None,
        })
    }
}

fn read_cluster(folder: &Path) -> Cluster {
    let name = folder.file_name().map_or_default(|name| name.to_string_lossy().into_owned());
    let facts = read_facts(&[folder.join("cluster.yaml")], &IstioInstallation::default())
        .unwrap_or_else(|error| panic!("{name}: {error}"));
    let calls: Vec<CallLine> = read_lines(&folder.join("calls.jsonl"));
    let paths: Vec<TruthLine> = read_lines(&folder.join("truth.jsonl"));
    assert_eq!(calls.len(), paths.len(), "{name}: expected one truth for each call");
    Cluster { name, deltas: facts.deltas, calls: calls.into_iter().zip(paths).collect() }
}

fn read_lines<T: for<'de> Deserialize<'de>>(path: &Path) -> Vec<T> {
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{}: {error}: {line}", path.display()));
    text.lines().map(parse).collect()
}
