//! Tests the search for a parent leg among many waiting legs: it must find what a test of each leg finds, with a number
//! of simulations that does not grow with the legs.

use crate::lab::{Cluster, Lab, flows, run};
use crate::loads::{self, CLIENT, HTTP, LOADS, SERVER, SNIFFED, TCP, call_service, list_inputs};
use crate::wire::{Connection, Sender, payloads};
use proptest::prelude::*;
use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::Input;
use tracer_engine::classify::{Classifier, ClassifierConfig, FactsPredictor};
use tracer_engine::flow::{FlowLimits, FlowTable, FlowView, ProxySettings, RoutePredictor};
use tracer_engine::record::LegKind;
use tracer_engine::socket::{ConnectError, Payload, Socket, SocketEvent};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{CgroupId, Endpoint, Ktime};

/// A predictor that counts the questions about routes.
struct CountingPredictor<'a>(FactsPredictor<'a>, usize);

impl RoutePredictor for CountingPredictor<'_> {
    fn proxy_settings(&mut self, ip: IpAddr, at: Ktime) -> Option<ProxySettings> {
        self.0.proxy_settings(ip, at)
    }
    fn is_of_unreported_pod(&mut self, socket: &Socket, at: Ktime) -> bool {
        self.0.is_of_unreported_pod(socket, at)
    }
    fn is_opened_by_tproxy_sidecar(&mut self, socket: &Socket, at: Ktime) -> bool {
        self.0.is_opened_by_tproxy_sidecar(socket, at)
    }
    fn is_captured_by_tproxy(&mut self, to: Endpoint, at: Ktime) -> bool {
        self.0.is_captured_by_tproxy(to, at)
    }
    fn may_be_ztunnel(&mut self, socket: &Socket, at: Ktime) -> bool {
        self.0.may_be_ztunnel(socket, at)
    }
    fn is_on_other_node(&mut self, ip: IpAddr, at: Ktime) -> bool {
        self.0.is_on_other_node(ip, at)
    }
    fn are_of_different_pods(&mut self, one: CgroupId, other: CgroupId) -> bool {
        self.0.are_of_different_pods(one, other)
    }
    fn expects_sni(&mut self, flow: &FlowView<'_>, to: Endpoint, sni: &str) -> bool {
        self.0.expects_sni(flow, to, sni)
    }
    fn expects_connection(&mut self, flow: &FlowView<'_>, to: Endpoint, time: Ktime) -> bool {
        self.1 += 1;
        self.0.expects_connection(flow, to, time)
    }
    fn find_sole_destination(&mut self, flow: &FlowView<'_>) -> Option<Endpoint> {
        self.1 += 1;
        self.0.find_sole_destination(flow)
    }
    fn forwards_to_app(&mut self, flow: &FlowView<'_>, payload: Option<&Payload>, port: u16) -> bool {
        self.1 += 1;
        self.0.forwards_to_app(flow, payload, port)
    }
}

/// Returns each flow's legs with their marks, and the number of questions about routes.
fn correlate(cluster: &Cluster, events: &[SocketEvent], max_loose_legs: usize) -> (Vec<String>, usize) {
    let mut index = Index::new();
    cluster.deltas().iter().for_each(|delta| index.apply(Ktime(1), delta));
    let (settle, deadline) = (Duration::from_millis(50), Duration::from_secs(2));
    let mut classifier = Classifier::new(ClassifierConfig {
        verdict_deadline: deadline,
        attached: Ktime(0),
        stall_deadline: deadline,
        first_bytes: true,
        pods_of_all_nodes: true,
    });
    let mut predictor = CountingPredictor(classifier.predictor(&index), 0);
    let (memory, proxies_known_from) = (u64::MAX, Ktime(0));
    let mut table =
        FlowTable::new(FlowLimits { settle, verdict_deadline: deadline, memory, max_loose_legs, proxies_known_from });
    for event in events {
        table.apply(event, &mut predictor);
    }
    let mut flows = Vec::new();
    while let Some((root, _)) = table.pop_due(Ktime(u64::MAX)) {
        let flow = table.view(root).expect("a flow that is due");
        let legs =
            flow.legs().map(|leg| (leg.key(), leg.ambiguous, leg.may_have_failed, leg.unexplained && !leg.ambiguous));
        flows.push(format!("{:?}", legs.collect::<Vec<_>>()));
    }
    (flows, predictor.1)
}

fn correlate_load(load: loads::Load, flows: usize, max_loose_legs: usize) -> (Vec<String>, usize) {
    let (cluster, inputs) = list_inputs(load, flows);
    let events =
        inputs.into_iter().filter_map(|input| if let Input::Socket(event) = input { Some(event) } else { None });
    correlate(&cluster, &events.collect::<Vec<_>>(), max_loose_legs)
}

#[test]
fn ten_times_the_flows_need_no_more_simulations_for_each() {
    for load in LOADS {
        let [few, many] = [150, 1500].map(|flows| correlate_load(load, flows, 16).1);
        assert!(many <= 12 * few, "{}: {few} questions, then {many}", load.0);
    }
}

#[test]
fn the_index_finds_the_same_parents_as_a_test_of_each_leg() {
    for load in LOADS {
        let [indexed, tested] = [16, usize::MAX].map(|max_loose_legs| correlate_load(load, 60, max_loose_legs).0);
        assert_eq!(indexed, tested, "{}", load.0);
    }
}

#[test]
fn a_search_that_ends_early_leaves_no_leg_without_its_doubt() {
    let is_clear = |flow: &&String| flow.contains("false, false, false");
    let [indexed, tested] = [16, usize::MAX].map(|max_loose_legs| correlate_load(LOADS[2], 200, max_loose_legs).0);
    assert_ne!(indexed, tested);
    assert!(indexed.iter().filter(is_clear).all(|flow| tested.contains(flow)));
}

#[test]
fn calls_to_a_thousand_addresses_at_once_keep_their_own_legs() {
    let mut lab = loads::lab();
    loads::play_scan(&mut lab, 1000);
    let records = run(&lab.cluster, lab.wire.events);
    assert_eq!(flows(&records).len(), 1000);
    for flow in flows(&records) {
        let upstream = flow.legs.iter().filter(|leg| leg.kind == LegKind::Upstream).map(|leg| leg.server.ip);
        assert_eq!((upstream.collect::<Vec<_>>(), flow.legs_ambiguous), (vec![flow.server.ip], false));
    }
}

#[test]
fn a_crowd_of_silent_connections_casts_no_doubt_on_other_calls() {
    let mut lab = loads::lab();
    call_service(&mut lab, SNIFFED, None);
    let alone = flows(&run(&lab.cluster, lab.wire.events))[0].verdict.clone();
    let mut lab = loads::lab();
    loads::play_beside_silence(&mut lab, 1000);
    let records = run(&lab.cluster, lab.wire.events);
    let stalls = flows(&records).iter().filter(|flow| flow.verdict == alone).count();
    let whole = flows(&records).iter().filter(|flow| flow.legs.iter().any(|leg| leg.kind == LegKind::Local)).count();
    assert_eq!((stalls, whole), (500, 500));
    assert!(flows(&records).iter().all(|flow| !flow.legs_ambiguous));
}

/// The calls differ in their Hosts, so they are too many groups for one search.
#[test]
fn a_search_that_ends_early_names_no_parent() {
    let mut lab = loads::lab();
    for number in 0..500 {
        call_service(&mut lab, HTTP, Some(&payloads::http(&format!("{number}.example"))));
    }
    let app = call_service(&mut lab, TCP, Some(&payloads::OTHER));
    loads::forward(&mut lab, TCP);
    let records = run(&lab.cluster, lab.wire.events);
    assert_eq!(flows(&records).len(), 501);
    assert!(flows(&records).iter().all(|flow| flow.legs.iter().all(|leg| leg.kind != LegKind::Upstream)));
    assert!(flows(&records).iter().any(|flow| flow.client.port == app.client.local.port && flow.legs_ambiguous));
}

/// Plays one step of any call. The proxies' connects can end many steps after they began.
fn play_step(lab: &mut Lab, [open, connecting]: &mut [Vec<Connection>; 2], (step, pick): (u8, usize)) {
    let port = [HTTP, TCP, SNIFFED, 443][pick % 4];
    let request =
        [payloads::OTHER, payloads::http("web"), payloads::http("other"), payloads::tls("web")][pick / 4 % 4].clone();
    let (direct, count) = (format!("10.244.1.{}:{port}", 21 + pick / 4 % 2), open.len().max(1));
    match (step, open.get_mut(pick % count)) {
        (0, _) => open.push(call_service(lab, port, None)),
        (1, _) => open.push(lab.connect_captured(CLIENT, &direct)),
        (2, _) => connecting
            .push(lab.wire.connect(lab.proxy_process(CLIENT, pick as u32 / 8 % 2), crate::lab::endpoint(&direct))),
        (3, _) => open.push(lab.connect_local(SERVER, port)),
        (4, _) => lab.refuse_local(SERVER, port),
        (5 | 6, Some(connection)) => lab.wire.send(connection, Sender::Client, &request),
        (7, Some(connection)) => lab.wire.send(connection, Sender::Server, &payloads::OTHER),
        (8, Some(_)) => lab.wire.close(&open.swap_remove(pick % count), Sender::Client),
        (9, _) => lab.wire.advance(Duration::from_micros(pick as u64 * 20)),
        _ if connecting.is_empty() => {}
        _ => {
            let mut up = connecting.swap_remove(pick % connecting.len());
            if pick.is_multiple_of(3) {
                return lab.wire.fail(&up, ConnectError::Refused);
            }
            lab.accept_at(&mut up, SERVER);
            if pick.is_multiple_of(2) {
                lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", port));
            }
            open.push(up);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_index_finds_the_same_parents_for_any_steps(steps in proptest::collection::vec((0u8..11, 0usize..960), 1..200)) {
        let (mut lab, mut connections) = (loads::lab(), [Vec::new(), Vec::new()]);
        for step in steps {
            play_step(&mut lab, &mut connections, step);
        }
        let [indexed, tested] = [0, usize::MAX].map(|max_loose| correlate(&lab.cluster, &lab.wire.events, max_loose).0);
        prop_assert_eq!(indexed, tested);
    }
}
