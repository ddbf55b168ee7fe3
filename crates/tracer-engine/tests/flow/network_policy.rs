//! Observed flows that NetworkPolicies deny.

use crate::lab::{Cluster, Lab, flows, key};
use crate::wire::{Connection, Sender, payloads};
use std::time::Duration;
use tracer_engine::explain::explain_flow;
use tracer_engine::record::{EvidenceKind, FlowRecord, Record, Reporter};
use tracer_engine::socket::{ConnectError, DroppedSegment, Segment};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, LabelSelector, NetworkPolicy, PolicyDirection};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::{Ktime, NetNs};
use tracer_istio::verdict::{Cause, Class, Reason};

const OLD: &str = "shop/old-0";
const WEB: &str = "shop/web-0";
const DB: &str = "data/db-0";
const DB_ADDRESS: &str = "10.244.1.20:5432";

fn deny(namespace: &str, direction: PolicyDirection) -> Fact {
    let rules = |own| (own == direction).then(Vec::new);
    let (ingress, egress) = (rules(PolicyDirection::Ingress), rules(PolicyDirection::Egress));
    let key = key(&format!("{namespace}/deny"));
    Fact::NetworkPolicy(NetworkPolicy::new(key, LabelSelector::default(), ingress, egress))
}

fn lab(policies: impl IntoIterator<Item = Fact>) -> Lab {
    let mut cluster = Cluster::new(&["istio-system", "data", "shop"])
        .plain(DB, "10.244.1.20")
        .plain(OLD, "10.244.1.30")
        .sidecar(WEB, "10.244.1.40")
        .vip("data/db", "10.96.0.5", &[("db-0", "10.244.1.20")], &[("tcp", 80, 5432)]);
    cluster.facts.extend(policies);
    Lab::new(cluster)
}

fn denying_lab() -> Lab {
    lab([deny("data", PolicyDirection::Ingress)])
}

fn drop_syn(lab: &Lab, connection: &Connection, reason: &str) -> (Ktime, Input) {
    let (at, client_isn) = (lab.wire.now, connection.handshake.expect("an ISN").client_isn);
    let (source, destination) = (connection.client.local, connection.client.remote);
    let (reason, segment) = (reason.into(), Segment::Syn { client_isn });
    (at, Input::Dropped(DroppedSegment { at, reason, source, destination, cookie: None, netns: NetNs(1), segment }))
}

/// Runs the engine of a node that has only this pod.
fn run(lab: &Lab, pod: &str, mut inputs: Vec<(Ktime, Input)>) -> (Engine, Vec<Record>) {
    let events = lab.wire.events.iter().filter(|event| event.socket.owner.netns == NetNs(lab.netns(pod)));
    inputs.splice(..0, events.map(|event| (event.at, Input::Socket(event.clone()))));
    inputs.sort_by_key(|(at, _)| *at);
    let (mut engine, mut records) = (Engine::new(EngineConfig::default()), Vec::new());
    let facts = lab.cluster.deltas().into_iter().map(|delta| Input::Facts { at: Ktime(1), delta });
    for input in facts.chain(inputs.into_iter().map(|(_, input)| input)) {
        engine.handle(input, &mut |record| records.push(record));
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut |record| records.push(record));
    }
    (engine, records)
}

fn only(records: &[Record]) -> &FlowRecord {
    let [flow] = flows(records)[..] else { panic!("not one flow: {records:#?}") };
    flow
}

fn time_out(lab: &mut Lab, connection: &Connection) {
    lab.wire.advance(Duration::from_secs(3));
    lab.wire.fail(connection, ConnectError::TimedOut);
}

fn assert_denied(records: &[Record], cause: Cause, policy: &str) {
    let flow = only(records);
    let denied_by = flow.failure.as_ref().and_then(|failure| failure.denied_by.as_ref());
    assert!(denied_by.is_some_and(|field| field.contains(policy)), "{flow:#?}");
    let codes: Vec<_> = flow.verdict.cause_codes().collect();
    assert_eq!((flow.verdict.reason, codes), (Some(Reason::NetworkPolicyDenied), vec![cause.code()]), "{flow:#?}");
    let names_policy = |text: &str| text.contains(&format!("NetworkPolicy {policy} selects"));
    assert!(flow.evidence.iter().any(|line| line.kind == EvidenceKind::NetworkPolicy && names_policy(&line.text)));
    assert!(flow.failure.as_ref().is_some_and(|failure| names_policy(&failure.details)));
    let mut ends = records.iter().filter_map(|record| if let Record::End(end) = record { Some(end) } else { None });
    assert!(ends.all(|end| end.reason == flow.verdict.reason));
}

#[test]
fn the_clients_node_alone_names_the_policy() {
    for (namespace, direction, cause) in [
        ("data", PolicyDirection::Ingress, Cause::PolicyIngress),
        ("shop", PolicyDirection::Egress, Cause::PolicyEgress),
    ] {
        for to in [DB_ADDRESS, "10.96.0.5:80"] {
            let mut lab = lab([deny(namespace, direction)]);
            let app = lab.connect(OLD, to);
            time_out(&mut lab, &app);
            let (engine, records) = run(&lab, OLD, Vec::new());
            assert_denied(&records, cause, &format!("{namespace}/deny"));
            let explanation = explain_flow(engine.index(), only(&records));
            assert!(explanation.steps.last().unwrap().because.contains("/deny"), "{explanation:#?}");
        }
    }
}

#[test]
fn names_the_policy_that_denies_the_connect_of_a_sidecar() {
    let mut lab = denying_lab();
    let mut app = lab.connect_captured(WEB, "10.96.0.5:80");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let upstream = lab.wire.connect(lab.proxy_process(WEB, 0), crate::lab::endpoint(DB_ADDRESS));
    lab.wire.advance(Duration::from_secs(10));
    lab.wire.fail(&upstream, ConnectError::Abandoned);
    lab.wire.close(&app, Sender::Server);
    assert_denied(&run(&lab, WEB, Vec::new()).1, Cause::PolicyIngress, "data/deny");
}

#[test]
fn only_a_drop_by_a_filter_confirms_a_policy() {
    for (reason, is_policy) in [("NETFILTER_DROP", true), ("TC_INGRESS", true), ("TCP_LISTEN_OVERFLOW", false)] {
        let mut lab = denying_lab();
        let app = lab.connect(OLD, DB_ADDRESS);
        let dropped = drop_syn(&lab, &app, reason);
        time_out(&mut lab, &app);
        for pod in [OLD, DB] {
            let (_, mut records) = run(&lab, pod, vec![dropped.clone()]);
            // On the client's node, the drop also has a record of the destination's side.
            let reporter = if pod == OLD { Reporter::Source } else { Reporter::Destination };
            records.retain(|record| matches!(record, Record::Flow(flow) if flow.reporter == reporter));
            if is_policy {
                assert_denied(&records, Cause::PolicyIngress, "data/deny");
            } else {
                assert_eq!(only(&records).verdict.reason, Some(Reason::Dropped));
            }
        }
    }
}

#[test]
fn a_timeout_without_a_denying_policy_keeps_its_reason() {
    let mut lab = lab([deny("data", PolicyDirection::Egress)]);
    let app = lab.connect(OLD, DB_ADDRESS);
    time_out(&mut lab, &app);
    assert_eq!(only(&run(&lab, OLD, Vec::new()).1).verdict.reason, Some(Reason::TimedOut));
}

fn talk_to_database(lab: &mut Lab) {
    let mut app = lab.connect(OLD, DB_ADDRESS);
    lab.accept_at(&mut app, DB);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
}

#[test]
fn a_denied_connection_that_works_keeps_its_verdict() {
    let mut lab = denying_lab();
    talk_to_database(&mut lab);
    let (engine, records) = run(&lab, OLD, Vec::new());
    assert_eq!(only(&records).verdict.class, Class::Unmeshed);
    assert!(engine.unenforced_policies().is_some_and(|sign| sign.count == 1 && sign.example.contains("data/deny")));

    let app = lab.connect(OLD, "10.244.1.20:9");
    time_out(&mut lab, &app);
    let (_, records) = run(&lab, OLD, Vec::new());
    assert_eq!(flows(&records)[1].verdict.reason, Some(Reason::TimedOut), "a policy without effect explains nothing");
}

#[test]
fn a_plugin_gets_time_to_enforce_a_new_policy() {
    let mut lab = lab([]);
    let (at, policy) = (lab.wire.now, Delta::Upsert(Box::new(deny("data", PolicyDirection::Ingress))));
    let facts = [Delta::Synced(Kind::NetworkPolicy), policy].map(|delta| (at, Input::Facts { at, delta }));
    lab.wire.advance(Duration::from_secs(1));
    talk_to_database(&mut lab);
    assert_eq!(run(&lab, OLD, facts.into()).0.unenforced_policies(), None);
}

#[test]
fn a_dropped_syn_requests_the_policies_of_its_destination() {
    let mut lab = lab([]);
    let app = lab.connect(OLD, DB_ADDRESS);
    let (mut engine, mut records) = (lab.engine_on_demand(&[DB]), Vec::new());
    let synced = Input::Facts { at: Ktime(1), delta: Delta::Synced(Kind::NetworkPolicy) };
    for input in [synced, drop_syn(&lab, &app, "NETFILTER_DROP").1] {
        engine.handle(input, &mut |record| records.push(record));
    }
    let wanted = FactRequest::Namespace("data".into());
    assert!(records.iter().any(|record| matches!(record, Record::Request { request, .. } if *request == wanted)));
}

#[test]
fn a_port_that_the_service_lacks_is_not_blamed_on_policies() {
    for (to, error, expected) in [
        ("10.96.0.5:5432", ConnectError::Refused, (Reason::Refused, Cause::PortNotInService)),
        ("10.96.0.5:5432", ConnectError::TimedOut, (Reason::Dropped, Cause::PortNotInService)),
        ("10.96.0.5:80", ConnectError::TimedOut, (Reason::NetworkPolicyDenied, Cause::PolicyEgress)),
    ] {
        let mut lab = lab([deny("shop", PolicyDirection::Egress)]);
        let app = lab.connect(OLD, to);
        let drops = Vec::from_iter((error == ConnectError::TimedOut).then(|| drop_syn(&lab, &app, "NETFILTER_DROP")));
        lab.wire.advance(Duration::from_millis(1));
        lab.wire.fail(&app, error);
        let records = run(&lab, OLD, drops).1;
        let verdict = &only(&records).verdict;
        assert_eq!(verdict.reason.zip(verdict.cause()), Some(expected), "{to}");
        assert_eq!(verdict.text(false).remedy.contains("Service's ports"), expected.1 == Cause::PortNotInService);
    }
}
