//! Failures that only kernel events can show, such as dropped packets and refused connections. Failures that follow
//! from the configuration are in `tests/walk/reasons.rs`.

use crate::lab::{Cluster, Lab, endpoint, flows, ip};
use crate::wire::{Connection, Process, Sender, payloads};
use std::collections::BTreeSet;
use std::time::Duration;
use tracer_engine::record::{Attribution, FlowOutcome, FlowRecord, Record, Reporter};
use tracer_engine::socket::{ConnectError, DropCount, DroppedSegment, Segment, Unreachable};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Attribute, AttributeMatch, AuthorizationRule, Delta, Fact, MtlsMode};
use tracer_istio::net::{Endpoint, Ktime, NetNs};
use tracer_istio::verdict::{Basis, Cause, Class, Reason, reason_rows};

const OLD: &str = "shop/old-0";
const ES: &str = "search/es-0";
const WEB: &str = "shop/web-0";
const PLAIN: &str = "shop/plain-0";
const DESTINATION: &str = "10.244.1.20:9300";

/// A simulated cluster (`Lab`), and the TCP segments that its kernel dropped.
struct DroppingKernel {
    lab: Lab,
    dropped: Vec<DroppedSegment>,
}

impl DroppingKernel {
    fn new() -> Self {
        let cluster = Cluster::new(&["istio-system", "search", "shop"])
            .sidecar(ES, "10.244.1.20")
            .sidecar("shop/web-0", "10.244.1.40")
            .plain(OLD, "10.244.1.30")
            .plain("shop/old-1", "10.244.1.31")
            .headless("search/es", &[("es-0", "10.244.1.20")], &[("tcp-x", 9400, 9400)])
            .mtls(MtlsMode::Strict);
        Self { lab: Lab::new(cluster), dropped: Vec::new() }
    }

    fn drop_syn(&mut self, conn: &Connection, reason: &str, to: Endpoint) {
        let client_isn = conn.handshake.expect("an ISN").client_isn;
        self.drop(reason, conn.client.local, to, Segment::Syn { client_isn });
    }

    fn drop(&mut self, reason: &str, source: Endpoint, destination: Endpoint, segment: Segment) {
        self.lab.wire.advance(Duration::from_micros(10));
        let (at, netns) = (self.lab.wire.now, NetNs(1));
        self.dropped.push(DroppedSegment {
            at,
            reason: reason.into(),
            source,
            destination,
            cookie: None,
            netns,
            segment,
        });
    }

    /// Returns the records of a node that has the sockets of `pods` and sees every drop.
    fn records_of(&self, pods: &[&str]) -> Vec<Record> {
        let netns: Vec<NetNs> = pods.iter().map(|pod| NetNs(self.lab.netns(pod))).collect();
        let events = self.lab.wire.events.iter().filter(|event| netns.contains(&event.socket.owner.netns));
        let mut inputs: Vec<(Ktime, Input)> = events.map(|event| (event.at, Input::Socket(event.clone()))).collect();
        inputs.extend(self.dropped.iter().map(|dropped| (dropped.at, Input::Dropped(dropped.clone()))));
        inputs.sort_by_key(|(at, _)| *at);
        let mut engine = Engine::new(EngineConfig::default());
        let mut records = Vec::new();
        for delta in self.lab.cluster.deltas() {
            engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |record| records.push(record));
        }
        for (_, input) in inputs {
            engine.handle(input, &mut |record| records.push(record));
        }
        while let Some(due) = engine.next_tick() {
            engine.handle(Input::Tick(due), &mut |record| records.push(record));
        }
        records
    }
}

fn only(records: &[Record]) -> &FlowRecord {
    match flows(records)[..] {
        [flow] => flow,
        ref flows => panic!("not one flow: {flows:#?}"),
    }
}

fn drops(flow: &FlowRecord) -> Vec<(&str, u64)> {
    flow.drops.iter().map(|drop| (&*drop.reason, drop.count)).collect()
}

fn cause(flow: &FlowRecord) -> Option<&str> {
    flow.verdict.cause_codes().next()
}

/// Returns the records for a SYN that netfilter drops until the client times out.
pub(crate) fn dropped_syn() -> Vec<Record> {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(OLD, DESTINATION);
    for count in 1..4 {
        // The dropped SYN shows port 15006 instead of 9300, because REDIRECT has changed the port. The engine still
        // finds the connection by its sequence number, which neither DNAT nor REDIRECT changes.
        kernel.drop_syn(&app, "NETFILTER_DROP", endpoint("10.244.1.20:15006"));
        kernel.lab.wire.advance(Duration::from_secs(1 << (count - 1)));
        kernel.lab.wire.retransmit(&app, count);
    }
    kernel.lab.wire.fail(&app, ConnectError::TimedOut);
    kernel.records_of(&[OLD])
}

#[test]
fn reports_a_syn_that_netfilter_drops() {
    let records = dropped_syn();
    let flow = only(&records);
    assert_eq!((flow.verdict.class, flow.verdict.reason), (Class::Rejected, Some(Reason::Dropped)), "{flow:#?}");
    assert_eq!((cause(flow), flow.verdict.basis), (Some("NETFILTER_DROP"), Basis::Observed));
    assert_eq!(drops(flow), [("NETFILTER_DROP", 3)]);
    assert!(
        flow.verdict.text(flow.server.is_outside()).remedy.contains("NetworkPolicies"),
        "{:?}",
        flow.verdict.text(flow.server.is_outside())
    );
    let hanging = records.iter().find_map(|r| if let Record::Connecting(flow) = r { Some(flow) } else { None });
    assert_eq!(drops(hanging.expect("a record of the connect while it hangs")), [("NETFILTER_DROP", 1)]);
}

#[test]
fn reports_a_proxys_dropped_syn_once_if_it_is_sent_again_late() {
    let mut kernel = DroppingKernel::new();
    let mut app = kernel.lab.connect_captured(WEB, DESTINATION);
    kernel.lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let proxy = kernel.lab.proxy_process(WEB, 0);
    let upstream = kernel.lab.wire.connect(proxy, endpoint(DESTINATION));
    kernel.drop_syn(&upstream, "NETFILTER_DROP", upstream.client.remote);
    kernel.lab.wire.advance(Duration::from_millis(2030));
    kernel.lab.wire.retransmit(&upstream, 1);
    kernel.lab.wire.fail(&upstream, ConnectError::Abandoned);
    kernel.lab.wire.reset(&app, Sender::Server);
    assert_eq!(only(&kernel.records_of(&[WEB, ES])).verdict.reason, Some(Reason::Dropped));
}

#[test]
fn trap_07_reports_a_firewalls_reject_once() {
    for error in [ConnectError::Refused, ConnectError::RefusedByIcmp, ConnectError::Unreachable(Unreachable::Host)] {
        let mut kernel = DroppingKernel::new();
        let app = kernel.lab.connect(OLD, DESTINATION);
        kernel.drop_syn(&app, "NETFILTER_DROP", app.client.remote);
        kernel.lab.wire.fail(&app, error);
        let records = kernel.records_of(&[OLD, ES]);
        let flow = only(&records);
        assert_eq!((flow.verdict.reason, cause(flow)), (Some(Reason::Dropped), Some("NETFILTER_DROP")), "{error:?}");
    }
}

/// kube-proxy's rules reject the first SYN. But the kernel reports the error to the application only after it has
/// retransmitted the SYN. If the application gives up earlier, it gets no error, and the event has
/// `ConnectError::Abandoned`.
#[test]
fn reports_refused_for_a_service_without_endpoints() {
    for error in [ConnectError::RefusedByIcmp, ConnectError::Abandoned] {
        let mut kernel = DroppingKernel::new();
        kernel.lab.cluster = kernel.lab.cluster.vip("search/empty", "10.96.0.9", &[], &[("http", 80, 8080)]);
        let app = kernel.lab.connect(OLD, "10.96.0.9:80");
        kernel.drop_syn(&app, "NETFILTER_DROP", app.client.remote);
        kernel.lab.wire.fail(&app, error);
        let records = kernel.records_of(&[OLD]);
        let flow = only(&records);
        assert_eq!((flow.verdict.reason, cause(flow)), (Some(Reason::Refused), Some("no-ready-endpoint")), "{error:?}");
        assert_eq!(flow.outcome, FlowOutcome::Refused, "{error:?}");
    }
}

#[test]
fn treats_the_drop_reason_no_socket_as_a_refusal() {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(OLD, "10.244.1.31:9999");
    kernel.drop_syn(&app, "NO_SOCKET", app.client.remote);
    kernel.lab.wire.fail(&app, ConnectError::Refused);
    let records = kernel.records_of(&[OLD]);
    let flow = only(&records);
    assert_eq!(flow.verdict.reason, Some(Reason::AppNotListening), "{flow:#?}");
    assert_eq!((cause(flow), drops(flow)), (None, vec![("NO_SOCKET", 1)]));
}

#[test]
fn reports_the_errno_of_an_unreachable_destination() {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(OLD, "10.244.9.9:80");
    kernel.lab.wire.fail(&app, ConnectError::Unreachable(Unreachable::Network));
    let flow = kernel.records_of(&[OLD]);
    assert_eq!((only(&flow).verdict.reason, cause(only(&flow))), (Some(Reason::Unreachable), Some("ENETUNREACH")));
    kernel.drop_syn(&app, "NEIGH_FAILED", app.client.remote);
    // The SYN is dropped after the connect has failed. This drop must not become a flow of its own.
    assert_eq!(flows(&kernel.records_of(&[OLD])).len(), 1);
}

#[test]
fn trap_08_reports_a_full_accept_queue() {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(ES, "10.244.1.30:80");
    kernel.drop_syn(&app, "TCP_LISTEN_OVERFLOW", app.client.remote);
    kernel.lab.wire.advance(Duration::from_secs(1));
    kernel.lab.wire.retransmit(&app, 1);
    kernel.lab.wire.advance(Duration::from_secs(2));
    kernel.lab.wire.fail(&app, ConnectError::Abandoned);
    let records = kernel.records_of(&[ES, OLD]);
    let flow = only(&records);
    assert_eq!((flow.verdict.reason, cause(flow)), (Some(Reason::Dropped), Some("TCP_LISTEN_OVERFLOW")));
    assert!(flow.verdict.text(flow.server.is_outside()).explanation.contains("accept queue"));
}

#[test]
fn reports_a_full_accept_queue_behind_a_sidecar() {
    let full = Some("TCP_LISTEN_OVERFLOW");
    // The kernel may skip the probes at the first retransmission.
    for (drop_reason, first_seen, reason) in
        [(full, 1, Reason::Dropped), (full, 7, Reason::Dropped), (None, 1, Reason::TimedOut)]
    {
        let mut kernel = DroppingKernel::new();
        let mut app = kernel.lab.connect_captured(WEB, "10.244.1.20:9400");
        kernel.lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        let mut up = kernel.lab.connect_upstream(WEB, "10.244.1.20:9400", ES);
        kernel.lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
        let proxy = Process { ip: ip("127.0.0.6"), ..kernel.lab.proxy_process(ES, 0) };
        let local = kernel.lab.wire.connect(proxy, endpoint("10.244.1.20:9400"));
        if let Some(drop_reason) = drop_reason {
            kernel.drop_syn(&local, drop_reason, local.client.remote);
        }
        kernel.lab.wire.advance(Duration::from_secs(first_seen));
        kernel.lab.wire.retransmit(&local, 1);
        kernel.lab.wire.advance(Duration::from_secs(10 - first_seen));
        kernel.lab.wire.fail(&local, ConnectError::Abandoned);
        kernel.lab.wire.reset(&up, Sender::Server);
        kernel.lab.wire.close(&app, Sender::Server);
        let records = kernel.records_of(&[WEB, ES]);
        let flow = only(&records);
        assert_eq!((flow.verdict.reason, cause(flow)), (Some(reason), drop_reason), "{flow:#?}");
    }
}

#[test]
fn reports_a_dropped_syn_ack() {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(OLD, DESTINATION);
    let client_isn = app.handshake.expect("an ISN").client_isn;
    kernel.drop("IP_RPFILTER", app.client.remote, app.client.local, Segment::SynAnswer { client_isn });
    kernel.lab.wire.advance(Duration::from_secs(3));
    kernel.lab.wire.fail(&app, ConnectError::TimedOut);
    let records = kernel.records_of(&[OLD]);
    assert_eq!(cause(only(&records)), Some("IP_RPFILTER"));
}

#[test]
fn ignores_drops_of_another_connection_with_the_same_isn() {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(OLD, "10.244.9.9:80");
    let client_isn = app.handshake.expect("an ISN").client_isn;
    kernel.drop("NETFILTER_DROP", endpoint("192.0.2.1:4444"), endpoint("192.0.2.2:80"), Segment::Syn { client_isn });
    kernel.lab.wire.fail(&app, ConnectError::TimedOut);
    let records = kernel.records_of(&[OLD]);
    assert_eq!((only(&records).verdict.reason, drops(only(&records))), (Some(Reason::TimedOut), vec![]));
}

#[test]
fn destination_reports_a_dropped_syn_from_another_node() {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(OLD, DESTINATION);
    for _ in 0..3 {
        kernel.drop_syn(&app, "NETFILTER_DROP", app.client.remote);
        kernel.lab.wire.advance(Duration::from_millis(300));
    }
    let records = kernel.records_of(&[ES]);
    let flow = only(&records);
    assert_eq!((flow.reporter, flow.outcome), (Reporter::Destination, FlowOutcome::Dropped));
    assert_eq!((flow.verdict.reason, cause(flow)), (Some(Reason::Dropped), Some("NETFILTER_DROP")));
    assert!(matches!(&flow.client.identity, Attribution::Pod(pod) if pod.pod.to_string() == OLD));
    assert_eq!(drops(flow), [("NETFILTER_DROP", 3)]);
    assert!(records.iter().any(|record| matches!(record, Record::End(end) if end.id == flow.id)));
}

#[test]
fn destination_reports_a_refused_syn_from_another_node() {
    let mut kernel = DroppingKernel::new();
    let app = kernel.lab.connect(ES, "10.244.1.30:9999");
    kernel.drop_syn(&app, "NO_SOCKET", app.client.remote);
    let flow = kernel.records_of(&[OLD]);
    assert_eq!(
        (only(&flow).verdict.reason, only(&flow).outcome),
        (Some(Reason::AppNotListening), FlowOutcome::Refused)
    );
}

#[test]
fn reports_drop_counts_with_the_owners_of_the_addresses() {
    let kernel = DroppingKernel::new();
    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    for delta in kernel.lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |_| {});
    }
    let between = Some((endpoint("10.244.1.30:1").ip, endpoint("192.0.2.7:1").ip));
    for between in [between, None] {
        let counted = DropCount { at: Ktime(5), reason: "NETFILTER_DROP".into(), between, count: 9 };
        engine.handle(Input::DropCount(counted), &mut |record| records.push(record));
    }
    let [Record::Drops(known), Record::Drops(unknown)] = &records[..] else { panic!("{records:#?}") };
    let (source, destination) = known.between.as_ref().expect("two addresses");
    assert!(matches!(source, Attribution::Pod(pod) if pod.pod.to_string() == OLD));
    assert!(matches!(destination, Attribution::Unknown(_) | Attribution::External));
    assert_eq!((known.count, unknown.between.is_none()), (9, true));
}

/// A SYN waits in the kernel until ARP has resolved the next hop's address. If the ARP request gets no answer, the
/// kernel drops the SYN. By that time, the client may have given up.
#[test]
fn ignores_a_syn_that_is_dropped_after_the_verdict() {
    let mut kernel = DroppingKernel::new();
    let call = kernel.lab.connect(OLD, DESTINATION);
    kernel.lab.wire.advance(Duration::from_secs(1));
    kernel.lab.wire.fail(&call, ConnectError::Abandoned);
    kernel.lab.wire.advance(Duration::from_secs(2));
    kernel.drop_syn(&call, "NEIGH_FAILED", call.client.remote);
    assert_eq!(flows(&kernel.records_of(&[OLD])).len(), 1);
    assert_eq!(flows(&kernel.records_of(&[])).len(), 1, "a node that sees only the drop must report it as a flow");
}

fn cluster() -> Cluster {
    Cluster::new(&["istio-system", "search", "shop"])
        .sidecar(WEB, "10.244.1.40")
        .plain(PLAIN, "10.244.1.41")
        .sidecar(ES, "10.244.1.20")
        .headless("search/es", &[("es-0", "10.244.1.20")], &[("tcp-x", 9400, 9400)])
        .mtls(MtlsMode::Strict)
}

fn lab() -> Lab {
    Lab::new(cluster())
}

/// Returns the records of a failed connect to an address outside the cluster. The client's pod has no proxy.
fn fail_outside(error: ConnectError) -> Vec<Record> {
    let mut lab = lab();
    let app = lab.connect(PLAIN, "203.0.113.7:9400");
    lab.wire.advance(Duration::from_secs(3));
    lab.wire.fail(&app, error);
    lab.records_of(&[PLAIN])
}

fn close_without_payload() -> Vec<Record> {
    let mut lab = lab();
    let app = lab.connect_captured(WEB, "10.244.1.20:9400");
    let up = lab.connect_upstream(WEB, "10.244.1.20:9400", ES);
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&up, Sender::Client);
    lab.records_of_all()
}

/// Returns the records for a call to a TCP port that an AuthorizationPolicy denies. The destination's proxy closes the
/// connection after the TLS handshake. By that time, the proxy has already connected to the application.
fn deny_on_a_tcp_chain() -> Vec<Record> {
    let mut lab = Lab::new(cluster().authorization("search/deny"));
    let mut app = lab.connect_captured(WEB, "10.244.1.20:9400");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(WEB, "10.244.1.20:9400", ES);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    let local = lab.connect_local(ES, 9400);
    lab.wire.close(&local, Sender::Client);
    lab.wire.close(&up, Sender::Server);
    lab.wire.close(&app, Sender::Server);
    lab.records_of_all()
}

#[test]
fn the_clients_node_names_a_tcp_denial_only_if_the_policies_deny() {
    for (is_allowed, is_reset) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut lab = Lab::new(cluster().authorization("search/deny"));
        if let (Some(Fact::AuthorizationPolicy(policy)), true) = (lab.cluster.facts.last_mut(), is_allowed) {
            policy.rules.push(AuthorizationRule::default());
        }
        let mut app = lab.connect_captured(WEB, "10.244.1.20:9400");
        lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        let mut up = lab.connect_upstream(WEB, "10.244.1.20:9400", ES);
        lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
        lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
        if is_reset {
            lab.wire.reset(&up, Sender::Server);
        } else {
            lab.wire.close(&up, Sender::Server);
        }
        lab.wire.close(&app, Sender::Server);
        let reason = flows(&lab.records_of(&[WEB]))[0].verdict.reason;
        assert_eq!(reason, (!is_allowed).then_some(Reason::AuthorizationDenied), "reset: {is_reset}");
    }
}

/// A rule with a path admits no TCP connection. On an HTTP port, a denial is a 403 and not a reset.
#[test]
fn a_reset_on_an_http_port_is_no_sure_denial() {
    for (port, has_rule) in [("tcp", true), ("http", true), ("http", false)] {
        let cluster = cluster().vip("search/api", "10.96.0.7", &[("es-0", "10.244.1.20")], &[(port, 9200, 9200)]);
        let mut lab = Lab::new(cluster.authorization("search/deny"));
        if let (Some(Fact::AuthorizationPolicy(policy)), true) = (lab.cluster.facts.last_mut(), has_rule) {
            let path =
                AttributeMatch { attribute: Attribute::Path, values: vec!["/open".into()], not_values: Vec::new() };
            policy.rules.push(AuthorizationRule { to: vec![vec![path]], ..AuthorizationRule::default() });
        }
        let first = if port == "tcp" { payloads::OTHER } else { payloads::http("api.search") };
        let mut app = lab.connect_captured(WEB, "10.96.0.7:9200");
        lab.wire.send(&mut app, Sender::Client, &first);
        let mut up = lab.connect_upstream(WEB, "10.244.1.20:9200", ES);
        lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("api.search.svc.cluster.local", 9200));
        lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
        lab.wire.reset(&up, Sender::Server);
        lab.wire.close(&app, Sender::Server);
        let reason = flows(&lab.records_of(&[WEB]))[0].verdict.reason;
        assert_eq!(reason, (port == "tcp").then_some(Reason::AuthorizationDenied), "{port}, rule: {has_rule}");
    }
}

#[test]
fn an_answer_to_the_applications_tls_inside_mutual_tls_rules_out_a_denial() {
    let mut lab = Lab::new(cluster().authorization("search/deny"));
    let mut app = lab.connect_captured(WEB, "10.244.1.20:9400");
    lab.wire.send(&mut app, Sender::Client, &payloads::tls("es.example"));
    let mut up = lab.connect_upstream(WEB, "10.244.1.20:9400", ES);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.send(&mut app, Sender::Server, &payloads::SERVER_HELLO);
    let records = lab.records_of(&[WEB]);
    let verdict = &crate::lab::flows(&records)[0].verdict;
    let reasons = verdict.candidates.iter().map(|candidate| candidate.reason).chain(verdict.reason);
    assert!(reasons.into_iter().all(|reason| reason != Reason::AuthorizationDenied), "{verdict:?}");
}

fn connect_without_listener() -> Vec<Record> {
    let mut lab = lab();
    let mut app = lab.connect_captured(WEB, "10.244.1.20:9400");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(WEB, "10.244.1.20:9400", ES);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
    lab.wire.send(&mut up, Sender::Server, &payloads::SERVER_HELLO);
    lab.refuse_local(ES, 9400);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.close(&app, Sender::Server);
    lab.records_of_all()
}

fn connect_with_own_certificate() -> Vec<Record> {
    let mut lab = lab();
    let mut app = lab.connect(PLAIN, "10.244.1.20:9400");
    lab.accept_at(&mut app, ES);
    lab.wire.send(&mut app, Sender::Client, &payloads::mesh_tls("es.search.svc.cluster.local", 9400));
    lab.wire.send(&mut app, Sender::Server, &payloads::SERVER_HELLO);
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.records_of(&[PLAIN])
}

/// Returns the records for a plaintext call that the application answers, although the mode is STRICT according to the
/// facts.
fn answer_plaintext_despite_strict() -> Vec<Record> {
    let mut lab = lab();
    let mut app = lab.connect_captured(WEB, "10.244.1.20:9999");
    let mut up = lab.connect_upstream(WEB, "10.244.1.20:9999", ES);
    lab.relay(&mut [&mut app, &mut up], Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut up, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.records_of(&[WEB])
}

/// Returns the records for a connect that iptables redirects to the client's sidecar. The sidecar does not listen yet,
/// so the connect is refused.
fn refuse_in_own_pod() -> Vec<Record> {
    let mut lab = lab();
    let app = lab.connect(WEB, "10.244.1.20:9400");
    lab.wire.fail(&app, ConnectError::Refused);
    lab.records_of(&[WEB])
}

/// Returns the records of a failed connect to a Service without endpoints. The Service selects a WorkloadEntry, which
/// must not count as an endpoint here. The client's pod has no sidecar, so kube-proxy routes the call, and kube-proxy
/// ignores WorkloadEntries.
fn call_without_endpoints(error: ConnectError) -> Vec<Record> {
    let cluster = cluster().vip("search/empty", "10.96.0.9", &[], &[("http", 80, 8080)]);
    let mut lab = Lab::new(cluster.external_workload("search/empty", "10.9.0.1"));
    let app = lab.connect(PLAIN, "10.96.0.9:80");
    lab.wire.fail(&app, error);
    lab.records_of(&[PLAIN])
}

/// Returns the records of an engine that reads facts on demand, but gets no answer to its requests.
fn call_while_the_api_server_is_silent() -> Vec<Record> {
    let mut lab = Lab::new(cluster());
    let mut app = lab.connect(PLAIN, "10.244.1.20:9400");
    lab.accept_at(&mut app, ES);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("x"));
    lab.wire.reset(&app, Sender::Server);
    lab.records_on_demand(&[PLAIN], |_| Vec::new())
}

/// The verdict is due two seconds after the connection opens. The engine must request missing facts at the start of
/// these two seconds, so that the facts usually arrive in time.
#[test]
fn requests_missing_facts_as_soon_as_a_connection_opens() {
    let mut lab = lab();
    let mut app = lab.connect(PLAIN, "10.244.1.20:9400");
    lab.accept_at(&mut app, ES);
    assert_ne!(lab.first_requests(PLAIN), []);
}

/// A tape lacks what the daemon looks up between two inputs.
#[test]
fn a_look_up_between_inputs_changes_no_record() {
    let mut lab = lab();
    let mut app = lab.connect(PLAIN, "10.244.1.20:9400");
    lab.accept_at(&mut app, ES);
    let run = |look_up: fn(&Engine)| {
        let (mut engine, mut records) = (lab.engine_on_demand(&[PLAIN]), Vec::new());
        for event in &lab.wire.events {
            look_up(&engine);
            engine.handle(Input::Socket(event.clone()), &mut |record| records.push(format!("{record:?}")));
        }
        records
    };
    let undisturbed = run(|_| ());
    assert_ne!(undisturbed, [] as [String; 0]);
    assert_eq!(run(|engine| assert!(engine.index().need_pods_at(ip("10.244.1.99"), Ktime(1)))), undisturbed);
}

#[test]
fn reports_a_verdict_as_soon_as_the_missing_facts_arrive() {
    let cluster = cluster();
    let mut lab = Lab::new(cluster.clone());
    let mut app = lab.connect(PLAIN, "10.244.1.20:9400");
    lab.accept_at(&mut app, ES);
    lab.wire.send(&mut app, Sender::Client, &payloads::http("x"));
    lab.wire.reset(&app, Sender::Server);
    let arrival = lab.wire.now + Duration::from_millis(437);
    let netns = NetNs(lab.netns(PLAIN));
    let own_events = lab.wire.events.iter().filter(|event| event.socket.owner.netns == netns);
    let mut engine = lab.engine_on_demand(&[PLAIN]);
    let mut records = Vec::new();
    for event in own_events {
        engine.handle(Input::Socket(event.clone()), &mut |record| records.push(record));
    }
    while let Some(due) = engine.next_tick().filter(|due| *due < arrival) {
        engine.handle(Input::Tick(due), &mut |record| records.push(record));
    }
    assert!(flows(&records).is_empty(), "{records:?}");
    let requests = records.iter().filter_map(|record| match record {
        Record::Request { request, .. } => Some(request.clone()),
        _ => None,
    });
    for delta in requests.collect::<Vec<_>>().iter().flat_map(|request| cluster.answer(request)) {
        engine.handle(Input::Facts { at: arrival, delta }, &mut |record| records.push(record));
    }
    engine.handle(Input::Tick(arrival), &mut |record| records.push(record));
    assert_eq!(flows(&records).iter().map(|flow| flow.at).collect::<Vec<_>>(), [arrival]);
}

/// A client with a node's address is usually the kubelet, which checks the health of a pod. All pods with `hostNetwork`
/// on the node have the same address. If the engine requested facts about this address, it would have to read the
/// namespaces of all these pods.
#[test]
fn requests_nothing_about_a_client_with_the_address_of_a_node() {
    let mut lab = lab();
    let kubelet = Process { ip: ip("192.0.2.1"), netns: 1, uid: 0, tid: 1 };
    let mut probe = lab.wire.connect(kubelet, endpoint("10.244.1.20:9400"));
    lab.accept_at(&mut probe, ES);
    assert_eq!(lab.first_requests(ES), []);
}

type ObservedRow = (Reason, Option<Cause>, fn() -> Vec<Record>);

/// Each row has a reason, a cause and a function. The function generates a call that must get this reason and cause,
/// and returns the call's records.
///
/// There is a row for each entry of `TESTED_WITH_EVENTS` in `tests/walk/reasons.rs`, and an additional row for
/// `AuthorizationDenied` on a TCP port.
const ROWS: [ObservedRow; 15] = [
    (Reason::FactsMissing, None, call_while_the_api_server_is_silent),
    (Reason::NoPayload, None, close_without_payload),
    (Reason::AuthorizationDenied, None, deny_on_a_tcp_chain),
    (Reason::AppNotListening, None, connect_without_listener),
    (Reason::Refused, None, || fail_outside(ConnectError::Refused)),
    (Reason::Refused, Some(Cause::SidecarNotReady), refuse_in_own_pod),
    (Reason::Refused, Some(Cause::NoReadyEndpoint), || call_without_endpoints(ConnectError::RefusedByIcmp)),
    (Reason::Refused, Some(Cause::IcmpPortUnreachable), || fail_outside(ConnectError::RefusedByIcmp)),
    (Reason::TimedOut, None, || fail_outside(ConnectError::TimedOut)),
    (Reason::Unreachable, None, || fail_outside(ConnectError::Unreachable(Unreachable::Host))),
    (Reason::Abandoned, None, || fail_outside(ConnectError::Abandoned)),
    (Reason::Abandoned, Some(Cause::NoLocalPort), || fail_outside(ConnectError::NoLocalPort)),
    (Reason::Dropped, None, dropped_syn),
    (Reason::AppMtls, None, connect_with_own_certificate),
    (Reason::FactsContradictEvidence, None, answer_plaintext_despite_strict),
];

#[test]
fn kernel_events_lead_to_each_row() {
    for (reason, cause, records) in ROWS {
        let records = records();
        let reported = flows(&records);
        assert!(reported.iter().any(|flow| flow.verdict.reason == Some(reason)), "{reason}: {reported:#?}");
        for flow in reported.iter().filter(|flow| flow.verdict.reason.is_some()) {
            assert_eq!((flow.verdict.reason, flow.verdict.cause()), (Some(reason), cause), "{flow:#?}");
        }
    }
}

#[test]
fn each_row_has_a_text() {
    let covered: BTreeSet<_> = ROWS.iter().map(|(reason, cause, _)| (*reason, *cause)).collect();
    assert_eq!(covered.len(), ROWS.len());
    for (reason, cause) in covered {
        assert!(reason_rows().any(|(r, c, _)| (r, c) == (reason, cause)), "{reason} {cause:?} has no text");
    }
}

/// A proxy rejects an invalid request and does not forward it.
#[test]
fn reports_a_request_that_a_proxy_rejects() {
    let cluster = cluster().headless("search/web", &[("es-0", "10.244.1.20")], &[("http", 9200, 9200)]);
    for (status, reason, cause) in [
        (400, Reason::NotHttpOnHttpPort, Cause::InvalidRequest),
        (426, Reason::NotHttpOnHttpPort, Cause::Http10),
        (413, Reason::RequestTooLarge, Cause::BodyTooLarge),
        (431, Reason::RequestTooLarge, Cause::HeadersTooLarge),
    ] {
        let mut lab = Lab::new(cluster.clone());
        let mut app = lab.connect_captured(WEB, "10.244.1.20:9200");
        lab.wire.send(&mut app, Sender::Client, &payloads::http("web.search"));
        lab.wire.send(&mut app, Sender::Server, &payloads::source_proxy_response(status));
        lab.wire.close(&app, Sender::Server);
        let records = lab.records_of(&[WEB]);
        let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
        let named = (flow.verdict.reason, flow.verdict.cause());
        assert_eq!(named, (Some(reason), Some(cause)), "{status}: {flow:#?}");
    }
}

/// The destination `search/es-1` is so new that the source's proxy does not know it yet. So this proxy connects in
/// plaintext, and the destination rejects the connection.
#[test]
fn reports_an_endpoint_that_is_too_new() {
    let before = cluster();
    let late = before.clone().sidecar("search/es-1", "10.244.1.21").headless(
        "search/es",
        &[("es-0", "10.244.1.20"), ("es-1", "10.244.1.21")],
        &[("tcp-x", 9400, 9400)],
    );
    let mut lab = Lab::new(late.clone());
    let reported_at = lab.wire.now;
    lab.wire.advance(Duration::from_millis(300));
    let mut app = lab.connect_captured(WEB, "10.244.1.21:9400");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(WEB, "10.244.1.21:9400", "search/es-1");
    lab.wire.send(&mut up, Sender::Client, &payloads::OTHER);
    lab.wire.reset(&up, Sender::Server);
    lab.wire.reset(&app, Sender::Server);

    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    for delta in before.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |record| records.push(record));
    }
    let is_new = |fact: &&Fact| !before.facts.contains(fact);
    for fact in late.facts.iter().filter(is_new).cloned() {
        let delta = Delta::Upsert(Box::new(fact));
        engine.handle(Input::Facts { at: reported_at, delta }, &mut |record| records.push(record));
    }
    for event in &lab.wire.events {
        engine.handle(Input::Socket(event.clone()), &mut |record| records.push(record));
    }
    engine.drain(&mut |record| records.push(record));
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(
        (flow.verdict.reason, flow.verdict.cause()),
        (Some(Reason::PlaintextToStrict), Some(Cause::EndpointTooNew))
    );
    assert_eq!(endpoint("10.244.1.21:9400").ip, flow.server.ip);
}
