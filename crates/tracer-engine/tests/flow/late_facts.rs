//! Facts that arrive late, and addresses that move to another pod.

use crate::lab::{Cluster, Lab, flows, key};
use crate::wire::{Connection, Sender, payloads};
use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::record::{Attribution, FlowRecord, Record, UnknownReason};
use tracer_engine::socket::{ConnectError, SocketEvent};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, MtlsMode, Node, OnDemandChange, Pod};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Class, Reason};

const OLD: &str = "search/old-0";
const NEW: &str = "search/new-0";
/// The address of `OLD`, and later of `NEW`.
const ADDRESS: &str = "10.244.1.30";
const CLIENT: &str = "search/es-0";

/// Returns a lab that can generate events for `CLIENT`, `OLD` and `NEW`. Its facts contain only the pod `CLIENT`. The
/// tests pass the other two pods to the engine later, as changes.
fn lab() -> Lab {
    let cluster = Cluster::new(&["search"]).plain(CLIENT, "10.244.1.20").plain(OLD, ADDRESS);
    let mut lab = Lab::new(cluster.plain(NEW, ADDRESS));
    lab.cluster.facts.retain(|fact| !matches!(fact, Fact::Pod(pod) if pod.key != key(CLIENT)));
    lab
}

fn pod(name: &str) -> Pod {
    let cluster = Cluster::new(&[]).plain(name, ADDRESS);
    let mut pods =
        cluster.facts.into_iter().filter_map(|fact| if let Fact::Pod(pod) = fact { Some(pod) } else { None });
    pods.next().expect("a pod")
}

fn pod_upsert(name: &str) -> Delta {
    Delta::Upsert(Box::new(Fact::Pod(pod(name))))
}

/// Gives an engine the events and the changes, sorted by time, and returns its records.
fn run_with_changes(
    config: EngineConfig,
    lab: &Lab,
    events: &[SocketEvent],
    changes: &[(Ktime, Delta)],
) -> Vec<Record> {
    let mut engine = Engine::new(config);
    let mut records = Vec::new();
    let mut emit = |record| records.push(record);
    let before = lab.cluster.deltas().into_iter().map(|delta| (Ktime(1), delta));
    let facts = before.chain(changes.iter().cloned()).map(|(at, delta)| (at, Input::Facts { at, delta }));
    let mut inputs: Vec<_> = facts.collect();
    inputs.extend(events.iter().cloned().map(|event| (event.at, Input::Socket(event))));
    inputs.sort_by_key(|(at, _)| *at);
    for (at, input) in inputs {
        while let Some(due) = engine.next_tick().filter(|due| *due < at) {
            engine.handle(Input::Tick(due), &mut emit);
        }
        engine.handle(input, &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    records
}

fn only(records: &[Record]) -> &FlowRecord {
    let flows = flows(records);
    assert_eq!(flows.len(), 1, "{flows:#?}");
    flows[0]
}

fn identity_name(identity: &Attribution) -> String {
    match identity {
        Attribution::Pod(pod) => format!("pod {}", pod.pod),
        Attribution::Tombstone(pod) => format!("tombstone {}", pod.pod),
        other => format!("{other:?}"),
    }
}

/// Connects `from` to `ADDRESS`. The pod `server` has this address and answers.
fn play_answered_call(lab: &mut Lab, from: &str, server: &str) -> Connection {
    let mut call = lab.connect(from, &format!("{ADDRESS}:80"));
    lab.accept_at(&mut call, server);
    lab.wire.send(&mut call, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut call, Sender::Server, &payloads::OTHER);
    lab.wire.close(&call, Sender::Client);
    call
}

fn after(start: Ktime, millis: u64) -> Ktime {
    start + Duration::from_millis(millis)
}

#[test]
fn waits_for_a_pod_that_is_reported_late() {
    for (from, at) in [(CLIENT, NEW), (NEW, CLIENT)] {
        let mut lab = lab();
        let start = lab.wire.now;
        let mut call = lab.connect(from, if at == NEW { "10.244.1.30:80" } else { "10.244.1.20:80" });
        lab.accept_at(&mut call, at);
        lab.wire.send(&mut call, Sender::Client, &payloads::OTHER);
        lab.wire.close(&call, Sender::Client);
        let records =
            run_with_changes(EngineConfig::default(), &lab, &lab.wire.events, &[(after(start, 3000), pod_upsert(NEW))]);
        let flow = only(&records);
        assert_eq!(
            [identity_name(&flow.client.identity), identity_name(&flow.server.identity)],
            [format!("pod {from}"), format!("pod {at}")]
        );
        let waited = flow.at.since(start);
        assert!((Duration::from_secs(3)..Duration::from_secs(4)).contains(&waited), "{waited:?}");
    }
}

#[test]
fn stops_waiting_for_facts_after_ten_seconds() {
    let mut lab = lab();
    let start = lab.wire.now;
    let mut call = lab.connect(CLIENT, "10.244.1.30:80");
    lab.wire.establish(&mut call);
    let records =
        run_with_changes(EngineConfig::default(), &lab, &lab.wire.events, &[(after(start, 12_000), pod_upsert(NEW))]);
    let flow = only(&records);
    assert_eq!(flow.server.identity, Attribution::Unknown(UnknownReason::PodNotSeenYet));
    assert_eq!(flow.at.since(start).as_millis(), 10_000);
    assert_eq!((flow.verdict.class, flow.verdict.reason), (Class::Undetermined, None));
    let open: Vec<_> = flow.verdict.candidates.iter().map(|candidate| candidate.reason).collect();
    assert_eq!(open, [Reason::NotInMesh]);
}

#[test]
fn waits_only_for_local_pods_if_others_are_not_watched() {
    let config = EngineConfig { pods_of_all_nodes: false, ..EngineConfig::default() };
    for (from, to, waits) in [(CLIENT, "10.244.1.30:80", false), (NEW, "10.244.1.20:80", true)] {
        let mut lab = lab();
        let start = lab.wire.now;
        let mut call = lab.connect(from, to);
        lab.wire.establish(&mut call);
        let records = run_with_changes(config, &lab, &lab.wire.events, &[]);
        assert_eq!(only(&records).at.since(start) > Duration::from_secs(9), waits, "{from}");
    }
}

#[test]
fn distinguishes_the_owners_of_a_reused_address() {
    let gone = Delta::Remove(Kind::Pod, key(OLD));
    let changes = |start: Ktime| {
        vec![(Ktime(2), pod_upsert(OLD)), (after(start, 20_000), gone.clone()), (after(start, 30_000), pod_upsert(NEW))]
    };
    // Seconds after the start, whether the server answers, and the expected identity of the server.
    for (seconds, answers, identity) in [
        (10, true, "pod search/old-0"),
        // The old pod has ended, and no other pod has its address yet. So the record names the old pod.
        (24, false, "tombstone search/old-0"),
        // The new pod answers before the API server reports this pod.
        (24, true, "pod search/new-0"),
        (40, true, "pod search/new-0"),
    ] {
        let mut lab = lab();
        let start = lab.wire.now;
        lab.wire.advance(Duration::from_secs(seconds));
        if answers {
            // The engine identifies the server only by its address, and both pods have the same address. So it does not
            // matter which pod answers in the lab, and the test uses `NEW` even when it expects `OLD`.
            play_answered_call(&mut lab, CLIENT, NEW);
        } else {
            let call = lab.connect(CLIENT, "10.244.1.30:80");
            lab.wire.fail(&call, ConnectError::TimedOut);
        }
        let records = run_with_changes(EngineConfig::default(), &lab, &lab.wire.events, &changes(start));
        let flow = only(&records);
        assert_eq!(identity_name(&flow.server.identity), identity, "after {seconds} s: {flow:#?}");
        assert_eq!(flow.verdict.reason == Some(Reason::StalePodIp), !answers, "after {seconds} s: {:?}", flow.verdict);
    }
}

#[test]
fn prefers_a_late_pod_over_the_deleted_pod_with_its_address() {
    let mut lab = lab();
    let start = lab.wire.now;
    let mut call = lab.connect(NEW, "10.244.1.20:80");
    lab.accept_at(&mut call, CLIENT);
    lab.wire.send(&mut call, Sender::Client, &payloads::OTHER);
    lab.wire.close(&call, Sender::Client);
    let changes = [
        (Ktime(2), pod_upsert(OLD)),
        (Ktime(3), Delta::Remove(Kind::Pod, key(OLD))),
        (after(start, 2000), pod_upsert(NEW)),
    ];
    let records = run_with_changes(EngineConfig::default(), &lab, &lab.wire.events, &changes);
    assert_eq!(identity_name(&only(&records).client.identity), format!("pod {NEW}"));
}

#[test]
fn forgets_an_ended_pod_after_five_minutes() {
    for (seconds, stale) in [(290, true), (310, false)] {
        let mut lab = lab();
        let start = lab.wire.now;
        lab.wire.advance(Duration::from_secs(seconds));
        let call = lab.connect(CLIENT, "10.244.1.30:80");
        lab.wire.fail(&call, ConnectError::TimedOut);
        let changes = [(Ktime(2), pod_upsert(OLD)), (start, Delta::Remove(Kind::Pod, key(OLD)))];
        let records = run_with_changes(EngineConfig::default(), &lab, &lab.wire.events, &changes);
        let flow = only(&records);
        assert_eq!(flow.verdict.reason == Some(Reason::StalePodIp), stale, "after {seconds} s: {:?}", flow.verdict);
    }
}

/// Runs an engine that reads facts on demand. Its node has only `CLIENT`, and `ADDRESS` is in the pod CIDR of another
/// node. The engine has the facts in `known` from the start. If `new_pod` is `Some((time, name))`, the pod `name`
/// appears on the API server at `time`, with the address `ADDRESS`.
fn run_on_demand(lab: &Lab, known: &[Delta], new_pod: Option<(Ktime, &str)>) -> (Engine, Vec<Record>) {
    let pod_cidrs = ["10.244.1.24/29".parse().expect("a range")].into_iter().collect();
    let node = Fact::Node(Node {
        name: pod(OLD).node,
        addresses: [].into_iter().collect(),
        pod_cidrs,
        kubelet_minor: None,
        locality: None,
    });
    let mut engine = lab.engine_on_demand(&[CLIENT]);
    for delta in [&[Delta::Upsert(Box::new(node))], known].concat() {
        let at = if matches!(delta, Delta::Remove(..)) { Ktime(100) } else { Ktime(2) };
        engine.handle(Input::Facts { at, delta }, &mut |_| {});
    }
    let records = lab.answer_requests(&mut engine, &[CLIENT], |request, at| match request {
        FactRequest::Namespace(_) => lab.cluster.answer(request),
        FactRequest::Address { ip, .. } | FactRequest::Recheck(ip) => {
            let found = new_pod.filter(|(since, _)| at >= *since).map(|(_, name)| {
                [pod_upsert(name), Delta::OnDemand(OnDemandChange::NamespaceKnown(key(name).namespace))]
            });
            found.into_iter().flatten().chain([Delta::OnDemand(OnDemandChange::AddressResolved(*ip))]).collect()
        }
    });
    (engine, records)
}

/// A pod in a namespace that the client's node does not watch.
const UNWATCHED: &str = "other/new-0";

#[test]
fn looks_a_late_pod_up_again_if_its_namespace_is_not_watched() {
    let mut lab = lab();
    let start = lab.wire.now;
    play_answered_call(&mut lab, CLIENT, NEW);
    let (_, records) = run_on_demand(&lab, &[], Some((after(start, 7000), UNWATCHED)));
    assert_eq!(identity_name(&only(&records).server.identity), format!("pod {UNWATCHED}"));
}

#[test]
fn finds_the_successor_of_a_deleted_pod_in_a_namespace_that_is_not_watched() {
    let deleted = [pod_upsert(OLD), Delta::Remove(Kind::Pod, key(OLD))];
    for (successor, identity) in [(Some(UNWATCHED), "pod other/new-0"), (None, "tombstone search/old-0")] {
        let mut lab = lab();
        let call = lab.connect(CLIENT, "10.244.1.30:80");
        lab.wire.fail(&call, ConnectError::Refused);
        let (engine, records) = run_on_demand(&lab, &deleted, successor.map(|name| (Ktime(0), name)));
        assert_eq!(identity_name(&only(&records).server.identity), identity);
        let before_deletion = engine.index().resolve(ADDRESS.parse().expect("an address"), Ktime(50));
        assert_eq!(identity_name(&before_deletion), format!("pod {OLD}"));
    }
}

#[test]
fn only_an_on_demand_engine_notes_that_a_deleted_pod_may_be_unknown() {
    let mut lab = lab();
    let call = lab.connect(CLIENT, "10.244.1.30:80");
    lab.wire.fail(&call, ConnectError::TimedOut);
    let has_note = |records: &[Record]| only(records).evidence.iter().any(|line| line.text.contains("a deleted pod"));
    assert!(has_note(&run_on_demand(&lab, &[], None).1));
    assert!(!has_note(&run_with_changes(EngineConfig::default(), &lab, &lab.wire.events, &[])));
}

/// Runs an engine that has only `CLIENT`, in a cluster without pod CIDRs. `answer` returns the facts for a look-up of an
/// address. Returns these look-ups and the records.
fn run_without_cidrs(lab: &Lab, answer: impl Fn(IpAddr, Ktime) -> Vec<Delta>) -> (Vec<FactRequest>, Vec<Record>) {
    let requests = std::cell::RefCell::new(Vec::new());
    let mut engine = lab.engine_on_demand(&[CLIENT]);
    for name in ["own".into(), pod(CLIENT).node] {
        let (addresses, pod_cidrs) = ([].into_iter().collect(), [].into_iter().collect());
        let node = Fact::Node(Node { name, addresses, pod_cidrs, kubelet_minor: None, locality: None });
        engine.handle(Input::Facts { at: Ktime(2), delta: Delta::Upsert(Box::new(node)) }, &mut |_| {});
    }
    let records = lab.answer_requests(&mut engine, &[CLIENT], |request, at| match request {
        FactRequest::Namespace(_) => lab.cluster.answer(request),
        FactRequest::Address { ip, .. } | FactRequest::Recheck(ip) => {
            requests.borrow_mut().push(request.clone());
            answer(*ip, at)
        }
    });
    (requests.into_inner(), records)
}

fn no_pod(ip: IpAddr, _: Ktime) -> Vec<Delta> {
    vec![Delta::OnDemand(OnDemandChange::AddressResolved(ip))]
}

/// Returns the seconds from `start` to each record of a flow.
fn record_seconds(records: &[Record], start: Ktime) -> Vec<u64> {
    flows(records).iter().map(|flow| flow.at.since(start).as_secs()).collect()
}

#[test]
fn failed_calls_to_an_address_without_a_pod_need_few_lookups_and_are_not_delayed() {
    let ip = [172, 20, 0, 1].into();
    for (calls, rechecks) in [(1, 0), (20, 2)] {
        let mut lab = lab();
        let start = lab.wire.now;
        for _ in 0..calls {
            let call = lab.connect(CLIENT, "172.20.0.1:9090");
            lab.wire.fail(&call, ConnectError::Refused);
            lab.wire.advance(Duration::from_secs(15));
        }
        let (requests, records) = run_without_cidrs(&lab, no_pod);
        assert_eq!(requests[0], FactRequest::Address { ip, node: None });
        assert_eq!(requests[1..], vec![FactRequest::Recheck(ip); rechecks]);
        assert_eq!(record_seconds(&records, start), (0..calls).map(|call| call * 15).collect::<Vec<_>>());
    }
}

#[test]
fn without_pod_cidrs_a_pod_that_calls_before_its_report_is_not_external() {
    for (seconds, is_refused) in [(5, false), (5, true), (40, false), (40, true)] {
        let mut lab = lab();
        let reported = after(lab.wire.now, 4000);
        let mut first = lab.connect(NEW, "10.244.1.20:80");
        lab.accept_at(&mut first, CLIENT);
        lab.wire.close(&first, Sender::Client);
        lab.wire.advance(Duration::from_secs(seconds));
        if is_refused {
            let call = lab.connect(CLIENT, "10.244.1.30:80");
            lab.wire.fail(&call, ConnectError::Refused);
        } else {
            play_answered_call(&mut lab, CLIENT, NEW);
        }
        let (requests, records) = run_without_cidrs(&lab, |ip, at| {
            let found = [pod_upsert(UNWATCHED), Delta::OnDemand(OnDemandChange::NamespaceKnown("other".into()))];
            found.into_iter().filter(|_| at >= reported).chain(no_pod(ip, at)).collect()
        });
        let ends = flows(&records).into_iter().flat_map(|flow| [&flow.client, &flow.server]);
        let names: Vec<_> =
            ends.filter(|end| end.ip.to_string() == ADDRESS).map(|end| identity_name(&end.identity)).collect();
        assert_eq!(names, ["pod other/new-0"; 2], "{seconds} {is_refused}");
        assert_eq!(requests.len(), 2, "{requests:?}");
    }
}

#[test]
fn only_the_first_calls_to_a_private_server_outside_the_cluster_wait_for_a_recheck() {
    for (server, has_rechecks, expected) in [
        ("172.20.0.1:80", true, [12, 12, 20]),
        ("172.20.0.1:80", false, [14, 14, 22]),
        ("8.8.8.8:80", true, [0, 10, 20]),
    ] {
        let mut lab = lab();
        let start = lab.wire.now;
        for _ in expected {
            let mut call = lab.connect(CLIENT, server);
            lab.wire.establish(&mut call);
            lab.wire.send(&mut call, Sender::Client, &payloads::OTHER);
            lab.wire.close(&call, Sender::Client);
            lab.wire.advance(Duration::from_secs(10));
        }
        let answer = |ip, at| if has_rechecks || at < after(start, 1000) { no_pod(ip, at) } else { Vec::new() };
        let (_, records) = run_without_cidrs(&lab, answer);
        assert_eq!(record_seconds(&records, start), expected, "{server} {has_rechecks}");
        for flow in flows(&records) {
            assert_eq!((&flow.server.identity, flow.verdict.class), (&Attribution::External, Class::Unmeshed));
        }
    }
}

/// istiod needs some time to push a change to the proxy. Until the proxy has the change, the evidence fits the previous
/// configuration.
#[test]
fn names_a_change_that_has_not_reached_the_proxy() {
    let cluster = Cluster::new(&["istio-system", "search"])
        .plain(CLIENT, "10.244.1.20")
        .sidecar("search/db-0", "10.244.1.21")
        .mtls(MtlsMode::Strict);
    let permissive = Cluster::new(&[]).mtls(MtlsMode::Permissive).facts.pop().expect("a policy");
    for (before, expected) in [(200, Reason::PlaintextToStrict), (60_000, Reason::FactsContradictEvidence)] {
        let mut lab = Lab::new(cluster.clone());
        lab.wire.advance(Duration::from_mins(2));
        let changed = Ktime(lab.wire.now.0 - Duration::from_millis(before).as_nanos() as u64);
        let mut call = lab.connect(CLIENT, "10.244.1.21:80");
        lab.accept_at(&mut call, "search/db-0");
        lab.wire.send(&mut call, Sender::Client, &payloads::http("db"));
        lab.wire.reset(&call, Sender::Server);
        let changes = [(changed, Delta::Upsert(Box::new(permissive.clone())))];
        let records = run_with_changes(EngineConfig::default(), &lab, &lab.wire.events, &changes);
        let flow = only(&records);
        assert_eq!(flow.verdict.reason, Some(expected), "{before} ms: {flow:#?}");
        let named = flow.verdict.cause() == Some(Cause::ConfigurationTooNew);
        assert_eq!(named, expected == Reason::PlaintextToStrict, "{flow:#?}");
    }
}
