//! Ambient mode: flows that ztunnel carries. The tests generate the same kernel events as a real ztunnel. ztunnel opens
//! its sockets in the network namespaces of the pods. A tunnel between two ztunnels carries many connections, but the
//! tunnel's events do not show which ones.

use crate::lab::{Cluster, Lab, endpoint, flows, ip, key, run_attached_at};
use crate::wire::{Connection, Process, Sender, payloads};
use std::net::Ipv4Addr;
use std::time::Duration;
use tracer_engine::Input;
use tracer_engine::record::{FlowOutcome, FlowRecord, Record, Reporter, Traffic};
use tracer_engine::socket::{ConnectError, Payload};
use tracer_istio::mesh::facts::{
    AmbientCapture, Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Enrolment,
    Fact, MtlsMode, Pod,
};
use tracer_istio::mesh::index::FactRequest;
use tracer_istio::net::Endpoint;
use tracer_istio::verdict::{Basis, Cause, Class, Reason, Security, Symptom};

const CLIENT: &str = "amb/api-0";
const SERVER: &str = "amb/db-0";
const PLAIN: &str = "amb/plain-0";
const TO_SERVER: &str = "10.244.1.81:9000";
const ZTUNNEL_MARK: u32 = 0x539;
const NODE: &str = "192.0.2.1";
/// The source address that a pod sees for connections from its own node.
const NODE_IN_POD: &str = "169.254.7.127";

fn cluster(mode: MtlsMode) -> Cluster {
    Cluster::new(&["istio-system", "amb"])
        .ambient(CLIENT, "10.244.1.80")
        .ambient(SERVER, "10.244.1.81")
        .plain(PLAIN, "10.244.1.82")
        .vip("amb/plain", "10.96.0.8", &[("plain-0", "10.244.1.82")], &[("tcp", 80, 9999)])
        .vip("amb/empty", "10.96.0.9", &[], &[("tcp", 80, 8080)])
        .mtls(mode)
}

fn lab(mode: MtlsMode) -> Lab {
    Lab::new(cluster(mode))
}

/// Returns the ztunnel process that serves a pod. `of` is the pod's name.
fn ztunnel(lab: &Lab, of: &str) -> Process {
    Process { uid: 0, ..lab.proxy_process(of, 0) }
}

/// Accepts a connection in the ztunnel of the pod `at`. ztunnel sets the socket mark `ZTUNNEL_MARK` on all sockets that
/// it accepts or opens.
fn accept(lab: &mut Lab, conn: &mut Connection, at: &str, port: u16) {
    let (process, from) = (ztunnel(lab, at), conn.client.local);
    let local = if port == 15001 || port == 15053 { Ipv4Addr::LOCALHOST.into() } else { process.ip };
    lab.wire.accept(conn, process, Endpoint::new(local, port), from);
    let accepted = lab.wire.events.last_mut().expect("an event");
    accepted.socket.owner.mark = ZTUNNEL_MARK;
    conn.server = Some(accepted.socket);
}

/// Connects from the application of the pod `from`. The pod's ztunnel accepts the connection.
pub(crate) fn connect_captured(lab: &mut Lab, from: &str, to: &str) -> Connection {
    let mut app = lab.connect(from, to);
    accept(lab, &mut app, from, 15001);
    app
}

/// Opens a connection from a ztunnel. `of` is the pod that this ztunnel serves. `from` is the pod whose IP becomes the
/// connection's source address.
pub(crate) fn connect_ztunnel(lab: &mut Lab, of: &str, from: &str, to: Endpoint) -> Connection {
    let process = Process { ip: lab.app_process(from).ip, ..ztunnel(lab, of) };
    let mut conn = lab.wire.connect(process, to);
    conn.client.owner.mark = ZTUNNEL_MARK;
    conn
}

fn open_tunnel(lab: &mut Lab) -> Connection {
    let to = Endpoint::new(lab.app_process(SERVER).ip, 15008);
    let mut conn = connect_ztunnel(lab, CLIENT, CLIENT, to);
    accept(lab, &mut conn, SERVER, 15008);
    lab.wire.send(&mut conn, Sender::Client, &payloads::tls(""));
    lab.wire.send(&mut conn, Sender::Server, &payloads::SERVER_HELLO);
    conn
}

/// Opens the connection from the server's ztunnel to the server's application. ztunnel uses the IP of the pod `client`
/// as the source address.
fn connect_to_app(lab: &mut Lab, client: &str, port: u16) -> Connection {
    let to = Endpoint::new(lab.app_process(SERVER).ip, port);
    let mut conn = connect_ztunnel(lab, SERVER, client, to);
    let (app, from) = (lab.app_process(SERVER), conn.client.local);
    lab.wire.accept(&mut conn, app, to, from);
    conn
}

/// Generates the events of one connection that uses an open tunnel.
fn play_through_tunnel(lab: &mut Lab, to: &str) {
    let mut app = connect_captured(lab, CLIENT, to);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut local = connect_to_app(lab, CLIENT, endpoint(to).port);
    lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&local, Sender::Client);
}

fn reasons(records: &[Record]) -> Vec<(u16, Option<Reason>)> {
    flows(records).iter().map(|flow| (flow.server.port, flow.verdict.reason)).collect()
}

/// Returns the only flow among the records.
#[track_caller]
pub(crate) fn only_flow(records: &[Record]) -> &FlowRecord {
    let [flow] = flows(records)[..] else { panic!("{records:#?}") };
    flow
}

#[track_caller]
fn assert_verdict(flow: &FlowRecord, reason: Reason, cause: Option<Cause>, security: Security) {
    let verdict = &flow.verdict;
    assert_eq!((verdict.reason, verdict.cause(), verdict.security), (Some(reason), cause, security), "{flow:#?}");
}

/// The probes see the application accept a connection, but no connect of ztunnel. During the tracer's start, the probes
/// may have missed that connect. After the start, a missing connect shows that the connection bypassed ztunnel.
#[test]
fn ignores_an_accept_that_may_come_from_ztunnel_at_the_start() {
    for (is_attaching, expected) in [(true, 0), (false, 1)] {
        let mut lab = lab(MtlsMode::Strict);
        let mut local = connect_to_app(&mut lab, CLIENT, 9000);
        lab.wire.send(&mut local, Sender::Client, &payloads::OTHER);
        lab.wire.events.retain(|event| event.socket.cookie != local.client.cookie);
        let attached = if is_attaching { lab.wire.now } else { lab.wire.events[0].at };
        assert_eq!(flows(&run_attached_at(attached, lab)).len(), expected, "is attaching: {is_attaching}");
    }
}

#[test]
fn recognizes_flows_in_an_open_tunnel() {
    let mut lab = lab(MtlsMode::Strict);
    let mut app = connect_captured(&mut lab, CLIENT, TO_SERVER);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let _open = open_tunnel(&mut lab);
    let mut local = connect_to_app(&mut lab, CLIENT, 9000);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&local, Sender::Client);
    play_through_tunnel(&mut lab, "10.244.1.81:9001");
    let expected = [(9000, Some(Reason::AmbientHbone)), (9001, Some(Reason::AmbientHbone))];
    for (node, reporter) in [
        (lab.records_of_all(), Reporter::Source),
        (lab.records_of(&[CLIENT]), Reporter::Source),
        (lab.records_of(&[SERVER]), Reporter::Destination),
    ] {
        assert_eq!(reasons(&node), expected, "each call must be one flow: {node:#?}");
        for flow in flows(&node) {
            assert_eq!((flow.reporter, flow.verdict.security), (reporter, Security::MutualTls));
            assert_eq!(flow.client.ip, ip("10.244.1.80"));
        }
    }
}

/// The server's ztunnel connects to the application with the client's IP as the source address. The engine must not
/// report this connection as a second flow of the client.
#[test]
fn ignores_ztunnels_connection_from_the_clients_address() {
    let mut lab = lab(MtlsMode::Permissive);
    let mut app = lab.connect(PLAIN, TO_SERVER);
    accept(&mut lab, &mut app, SERVER, 15006);
    let mut local = connect_to_app(&mut lab, PLAIN, 9000);
    lab.relay(&mut [&mut app, &mut local], Sender::Client, &payloads::OTHER);
    lab.relay(&mut [&mut local, &mut app], Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&local, Sender::Client);
    let records = lab.records_of_all();
    assert_eq!(reasons(&records), [(9000, Some(Reason::SourceUncaptured))]);
    assert_eq!(
        only_flow(&records).legs.len(),
        3,
        "the client's connection is listed as `app` and `inbound`, and ztunnel's connection as `local`"
    );
    assert_eq!(reasons(&lab.records_of(&[SERVER])), [(9000, Some(Reason::SourceUncaptured))]);
}

/// The server's application does not listen, so ztunnel's SYN to it is refused. Only the destination's node sees this
/// refusal. The source's node sees just a reset of the client's connection.
#[test]
fn finds_a_missing_listener_behind_a_tunnel() {
    let mut lab = lab(MtlsMode::Strict);
    let mut app = connect_captured(&mut lab, CLIENT, "10.244.1.81:9999");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let _open = open_tunnel(&mut lab);
    let refused = connect_ztunnel(&mut lab, SERVER, CLIENT, endpoint("10.244.1.81:9999"));
    lab.wire.fail(&refused, ConnectError::Refused);
    lab.wire.reset(&app, Sender::Server);
    assert_verdict(only_flow(&lab.records_of_all()), Reason::AppNotListening, None, Security::MutualTls);
    let at_destination = lab.records_of(&[SERVER]);
    assert_eq!(only_flow(&at_destination).reporter, Reporter::Destination);
    assert_verdict(only_flow(&at_destination), Reason::AppNotListening, None, Security::MutualTls);
    let at_source = lab.records_of(&[CLIENT]);
    let open: Vec<_> = only_flow(&at_source).verdict.candidates.iter().map(|candidate| candidate.reason).collect();
    assert!(open.contains(&Reason::AppNotListening) && open.contains(&Reason::AmbientHbone), "{open:?}");
}

#[test]
fn a_later_call_does_not_hide_the_refusal_of_a_call_that_its_client_left() {
    let mut lab = lab(MtlsMode::Strict);
    let _open = open_tunnel(&mut lab);
    lab.wire.advance(Duration::from_secs(1));
    let mut app = connect_captured(&mut lab, CLIENT, "10.244.1.81:9999");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let refused = connect_ztunnel(&mut lab, SERVER, CLIENT, endpoint("10.244.1.81:9999"));
    lab.wire.fail(&refused, ConnectError::Refused);
    lab.wire.close(&app, Sender::Client);
    lab.wire.advance(Duration::from_secs(2));
    let mut accepted = connect_ztunnel(&mut lab, SERVER, CLIENT, endpoint("10.244.1.81:9999"));
    lab.wire.establish(&mut accepted);
    let records = lab.records_of_all();
    let flow = flows(&records).into_iter().find(|flow| flow.client.port == app.client.local.port).unwrap();
    assert_eq!(flow.verdict.reason, Some(Reason::AppNotListening), "{flow:#?}");
}

/// ztunnel abandons its connect to the application: after a timeout, or at once because the client went away.
#[test]
fn does_not_count_an_unanswered_syn_of_ztunnel_as_refused() {
    for (has_waited, reason, outcome) in
        [(true, Reason::TimedOut, FlowOutcome::TimedOut), (false, Reason::Abandoned, FlowOutcome::Abandoned)]
    {
        let mut lab = lab(MtlsMode::Strict);
        let _open = open_tunnel(&mut lab);
        let local = connect_ztunnel(&mut lab, SERVER, CLIENT, endpoint(TO_SERVER));
        if has_waited {
            lab.wire.advance(Duration::from_secs(1));
            lab.wire.retransmit(&local, 1);
            lab.wire.advance(Duration::from_secs(9));
        }
        lab.wire.fail(&local, ConnectError::Abandoned);
        let records = lab.records_of(&[SERVER]);
        assert_verdict(only_flow(&records), reason, None, Security::MutualTls);
        assert_eq!(only_flow(&records).outcome, outcome);
    }
}

/// Returns a cluster whose policy denies all connections to these ports of the namespace `amb`.
fn denying(ports: &[&str]) -> Cluster {
    let values = ports.iter().map(|port| (*port).into()).collect();
    let on_ports = AttributeMatch { attribute: Attribute::DestinationPort, values, not_values: Vec::new() };
    let mut cluster = cluster(MtlsMode::Permissive);
    cluster.facts.push(Fact::AuthorizationPolicy(AuthorizationPolicy {
        key: key("amb/deny"),
        selector: None,
        targets: Vec::new(),
        action: AuthorizationAction::Deny,
        dry_run: false,
        rules: vec![AuthorizationRule { to: vec![vec![on_ports]], ..AuthorizationRule::default() }],
    }));
    cluster
}

/// Generates the events of a call that opens a tunnel and is denied, and returns the tunnel.
///
/// For each connection, the source's ztunnel sends a CONNECT request through the tunnel. If a policy denies the
/// connection, the destination's ztunnel answers 401 and does not connect to the application.
fn play_denied_in_new_tunnel(lab: &mut Lab) -> Connection {
    let mut app = connect_captured(lab, CLIENT, TO_SERVER);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let tunnel = open_tunnel(lab);
    lab.wire.reset(&app, Sender::Server);
    tunnel
}

#[test]
fn finds_out_that_a_policy_denies_a_connection_in_a_tunnel() {
    let mut lab = Lab::new(denying(&["9000"]));
    let _open = play_denied_in_new_tunnel(&mut lab);
    play_through_tunnel(&mut lab, "10.244.1.81:8080");
    let mut again = connect_captured(&mut lab, CLIENT, TO_SERVER);
    lab.wire.send(&mut again, Sender::Client, &payloads::OTHER);
    lab.wire.reset(&again, Sender::Server);
    for (records, basis) in [(lab.records_of_all(), Basis::Observed), (lab.records_of(&[CLIENT]), Basis::Predicted)] {
        let [first, allowed, second] = flows(&records)[..] else { panic!("{records:#?}") };
        assert_verdict(allowed, Reason::AmbientHbone, None, Security::MutualTls);
        for denied in [first, second] {
            assert_verdict(denied, Reason::AmbientPolicyDenied, None, Security::MutualTls);
            assert_eq!(denied.verdict.basis, basis);
        }
    }
}

#[test]
fn joins_a_tunnel_that_opens_before_the_endpoints_are_read() {
    for has_sent in [true, false] {
        let mut lab = Lab::new(denying(&["9000"]).vip(
            "amb/web",
            "10.96.0.7",
            &[(&SERVER[4..], "10.244.1.81")],
            &[("tcp", 80, 9000)],
        ));
        let mut app = connect_captured(&mut lab, CLIENT, "10.96.0.7:80");
        let _open = open_tunnel(&mut lab);
        if has_sent {
            lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        }
        lab.wire.close(&app, Sender::Server);
        let mut engine = lab.engine_on_demand(&[CLIENT]);
        for event in lab.wire.events.iter().filter(|event| event.socket.owner.netns.0 == lab.netns(CLIENT)) {
            engine.handle(Input::Socket(event.clone()), &mut |_| {});
        }
        for delta in lab.cluster.answer(&FactRequest::Namespace("amb".into())) {
            engine.handle(Input::Facts { at: lab.wire.now, delta }, &mut |_| {});
        }
        let records = lab.answer_requests(&mut engine, &[], |request, _| lab.cluster.answer(request));
        assert_verdict(only_flow(&records), Reason::AmbientPolicyDenied, None, Security::MutualTls);
        assert_eq!(only_flow(&records).handshake, only_flow(&lab.records_of(&[SERVER])).handshake);
    }
}

#[test]
fn does_not_blame_a_policy_that_allows_the_call() {
    let mut lab = Lab::new(denying(&["8080"]));
    let _open = play_denied_in_new_tunnel(&mut lab);
    for records in [lab.records_of_all(), lab.records_of(&[CLIENT])] {
        let verdict = &only_flow(&records).verdict;
        assert_eq!(verdict.reason, None);
        assert!(verdict.candidates.iter().all(|open| open.reason != Reason::AmbientPolicyDenied), "{verdict:?}");
    }
}

#[test]
fn does_not_report_a_denial_if_the_application_answered() {
    let mut lab = Lab::new(denying(&["9000"]));
    play_through_tunnel(&mut lab, TO_SERVER);
    assert_eq!(only_flow(&lab.records_of(&[CLIENT])).verdict.reason, Some(Reason::FactsContradictEvidence));
}

#[test]
fn reports_a_denial_in_a_new_tunnel_at_the_destination() {
    for (ports, reported_port) in [(&["9000"][..], 9000), (&["9000", "9001"][..], 15008)] {
        let mut lab = Lab::new(denying(ports));
        let _open = play_denied_in_new_tunnel(&mut lab);
        let records = lab.records_of(&[SERVER]);
        let flow = only_flow(&records);
        assert_verdict(flow, Reason::AmbientPolicyDenied, None, Security::MutualTls);
        assert_eq!((flow.reporter, flow.client.ip), (Reporter::Destination, ip("10.244.1.80")));
        assert_eq!((flow.server.port, flow.outcome), (reported_port, FlowOutcome::Closed));
        assert!(reported_port == 15008 || flow.simulation.calls[0].to.port == 9000, "`impact` uses the first call");
        assert!(records.iter().any(|record| matches!(record, Record::End(_))), "the flow ends before its tunnel");
        assert_eq!(only_flow(&lab.records_of_all()).reporter, Reporter::Source, "one node reports the call once");
    }
}

#[test]
fn reports_no_denial_at_the_destination_without_proof() {
    let assert_no_denial = |cluster: Cluster, case: &str, play: &dyn Fn(&mut Lab)| {
        let mut lab = Lab::new(cluster);
        play(&mut lab);
        let records = lab.records_of(&[SERVER]);
        assert!(flows(&records).iter().all(|flow| flow.verdict.class != Class::Rejected), "{case}: {records:#?}");
    };
    assert_no_denial(cluster(MtlsMode::Strict), "no policy denies the client", &|lab| {
        play_denied_in_new_tunnel(lab);
    });
    assert_no_denial(denying(&["9000"]), "the call was for another port", &|lab| {
        open_tunnel(lab);
        lab.wire.advance(Duration::from_secs(1));
        play_through_tunnel(lab, "10.244.1.81:8080");
    });
    assert_no_denial(denying(&["9000"]), "the application has not answered ztunnel's SYN yet", &|lab| {
        open_tunnel(lab);
        let waiting = connect_ztunnel(lab, SERVER, CLIENT, endpoint("10.244.1.81:8080"));
        lab.wire.retransmit(&waiting, 1);
    });
    assert_no_denial(denying(&["9000"]), "the tunnel closed, as after a failed handshake", &|lab| {
        let tunnel = open_tunnel(lab);
        lab.wire.close(&tunnel, Sender::Server);
    });
    assert_no_denial(denying(&["9000"]), "the client began no handshake", &|lab| {
        let mut scan = connect_ztunnel(lab, CLIENT, CLIENT, endpoint("10.244.1.81:15008"));
        accept(lab, &mut scan, SERVER, 15008);
    });
}

/// ztunnel accepts plaintext on its own port 15006, whichever port the client called. For a denied call, ztunnel does
/// not connect to the application, so no event on the destination's node shows the called port. The engine must infer
/// this port from the policy.
#[test]
fn finds_the_denied_port_of_plaintext_at_the_destination() {
    let mut lab = Lab::new(denying(&["9000"]));
    let mut app = lab.connect(PLAIN, TO_SERVER);
    accept(&mut lab, &mut app, SERVER, 15006);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.reset(&app, Sender::Server);
    for records in [lab.records_of_all(), lab.records_of(&[PLAIN]), lab.records_of(&[SERVER])] {
        assert_verdict(only_flow(&records), Reason::AmbientPolicyDenied, None, Security::None);
        assert_eq!(only_flow(&records).server.port, 9000);
    }
}

#[test]
fn infers_the_port_from_the_service_if_strict_denies_all_ports() {
    let service = [("tcp", 80, 9000)];
    let name = SERVER.trim_start_matches("amb/");
    let mut lab =
        Lab::new(cluster(MtlsMode::Strict).vip("amb/server", "10.96.0.10", &[(name, "10.244.1.81")], &service));
    let mut app = lab.connect(PLAIN, TO_SERVER);
    accept(&mut lab, &mut app, SERVER, 15006);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.reset(&app, Sender::Server);
    let records = lab.records_of(&[SERVER]);
    let flow = only_flow(&records);
    assert_eq!((flow.verdict.reason, flow.server.port), (Some(Reason::AmbientPolicyDenied), 9000));
}

/// After a pod has joined ambient mode, the client's ztunnel needs some time to learn of the change. During this time,
/// it connects to the pod in plaintext.
#[test]
fn distinguishes_plaintext_of_an_outdated_ztunnel_from_a_tunnel() {
    let connect = |lab: &mut Lab| {
        let mut app = connect_captured(lab, CLIENT, TO_SERVER);
        lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        let mut upstream = connect_ztunnel(lab, CLIENT, CLIENT, endpoint(TO_SERVER));
        accept(lab, &mut upstream, SERVER, 15006);
        (app, upstream)
    };
    let mut strict = lab(MtlsMode::Strict);
    let (app, upstream) = connect(&mut strict);
    strict.wire.reset(&upstream, Sender::Server);
    strict.wire.close(&app, Sender::Server);
    for (records, security) in [
        (strict.records_of_all(), Security::None),
        (strict.records_of(&[CLIENT]), Security::None),
        // The destination's ztunnel refuses the connection without reading a byte, so the security is unknown.
        (strict.records_of(&[SERVER]), Security::Unknown),
    ] {
        let flow = only_flow(&records);
        assert_verdict(flow, Reason::AmbientPolicyDenied, Some(Cause::EndpointTooNew), security);
    }

    let mut permissive = lab(MtlsMode::Permissive);
    let (mut app, mut upstream) = connect(&mut permissive);
    let mut local = connect_to_app(&mut permissive, CLIENT, 9000);
    permissive.relay(&mut [&mut upstream, &mut local], Sender::Client, &payloads::OTHER);
    permissive.relay(&mut [&mut local, &mut upstream, &mut app], Sender::Server, &payloads::OTHER);
    for conn in [&app, &upstream, &local] {
        permissive.wire.close(conn, Sender::Client);
    }
    for records in [permissive.records_of_all(), permissive.records_of(&[CLIENT]), permissive.records_of(&[SERVER])] {
        assert_verdict(only_flow(&records), Reason::Passthrough, Some(Cause::EndpointTooNew), Security::None);
    }
}

/// ztunnel chooses the endpoint of a Service itself. kube-proxy never sees the Service's address.
#[test]
fn follows_ztunnel_to_the_endpoint_of_a_service() {
    let mut lab = lab(MtlsMode::Strict);
    let mut app = connect_captured(&mut lab, CLIENT, "10.96.0.8:80");
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let refused = connect_ztunnel(&mut lab, CLIENT, CLIENT, endpoint("10.244.1.82:9999"));
    lab.wire.fail(&refused, ConnectError::Refused);
    lab.wire.reset(&app, Sender::Server);
    assert_eq!(only_flow(&lab.records_of_all()).verdict.reason, Some(Reason::AppNotListening));
}

#[test]
fn explains_a_service_without_an_endpoint_or_without_the_port() {
    for to in ["10.96.0.9:80", "10.96.0.8:81"] {
        let mut lab = lab(MtlsMode::Strict);
        let mut app = connect_captured(&mut lab, CLIENT, to);
        lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        lab.wire.reset(&app, Sender::Server);
        assert_verdict(only_flow(&lab.records_of_all()), Reason::NoHealthyUpstream, None, Security::Unknown);
    }
}

/// The client calls port 8080 of a pod that has ended. As long as ztunnel still knows the pod, it tries to open a
/// tunnel to the pod's port 15008. Once ztunnel has learned that the pod is gone, it connects directly to port 8080.
#[test]
fn recognizes_the_address_of_a_pod_that_is_gone() {
    for port in [8080, 15008] {
        let mut cluster = cluster(MtlsMode::Strict);
        cluster = cluster.ambient("amb/gone-0", "10.244.1.98");
        let mut lab = Lab::new(cluster.end("amb/gone-0"));
        let mut app = connect_captured(&mut lab, CLIENT, "10.244.1.98:8080");
        lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
        let to = Endpoint::new(ip("10.244.1.98"), port);
        let failed = connect_ztunnel(&mut lab, CLIENT, CLIENT, to);
        lab.wire.fail(&failed, ConnectError::Abandoned);
        lab.wire.reset(&app, Sender::Server);
        assert_eq!(only_flow(&lab.records_of_all()).verdict.reason, Some(Reason::StalePodIp), "{port}");
    }
}

/// ztunnel does not capture connections from the pod's own node, such as the kubelet's probes, because istio-cni
/// exempts them. In the pod, these connections have the source address `NODE_IN_POD`.
#[test]
fn lets_the_kubelet_bypass_ztunnel() {
    for mode in [MtlsMode::Strict, MtlsMode::Permissive] {
        let mut lab = lab(mode);
        let kubelet = Process { ip: ip(NODE), netns: 1, uid: 0, tid: 1 };
        let mut probe = lab.wire.connect(kubelet, endpoint("10.244.1.81:8080"));
        let seen_as = Endpoint::new(ip(NODE_IN_POD), probe.client.local.port);
        let app = lab.app_process(SERVER);
        lab.wire.accept(&mut probe, app, endpoint("10.244.1.81:8080"), seen_as);
        lab.wire.send(&mut probe, Sender::Client, &payloads::http("x"));
        lab.wire.send(&mut probe, Sender::Server, &payloads::direct_response(200));
        lab.wire.close(&probe, Sender::Client);
        let records = lab.records_of_all();
        let flow = only_flow(&records);
        assert_verdict(flow, Reason::SourceUncaptured, Some(Cause::SourceNotInMesh), Security::None);
        assert_eq!(flow.traffic, Traffic::Probe);
        assert!(flows(&lab.records_of(&[SERVER])).is_empty(), "only the kubelet's socket becomes a flow");
    }
}

/// ztunnel does not capture connections that the pod's node opens itself, but it captures those that the node only
/// forwards, such as calls to a node port.
#[test]
fn denies_plaintext_that_a_node_forwards() {
    let mut lab = lab(MtlsMode::Strict);
    let outside = Process { ip: ip(NODE), netns: 1, uid: 0, tid: 1 };
    let mut call = lab.wire.connect(outside, endpoint("10.244.1.81:8080"));
    accept(&mut lab, &mut call, SERVER, 15006);
    lab.wire.send(&mut call, Sender::Client, &payloads::http("x"));
    lab.wire.reset(&call, Sender::Server);
    let records = lab.records_of(&[SERVER]);
    assert_eq!(only_flow(&records).verdict.reason, Some(Reason::AmbientPolicyDenied));
}

#[test]
fn recognizes_the_dns_server_of_ztunnel() {
    let mut lab = lab(MtlsMode::Strict);
    let mut query = lab.connect(CLIENT, "10.96.0.10:53");
    accept(&mut lab, &mut query, CLIENT, 15053);
    lab.wire.send(&mut query, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut query, Sender::Server, &payloads::OTHER);
    lab.wire.close(&query, Sender::Client);
    let records = lab.records_of_all();
    assert_eq!(only_flow(&records).verdict.class, Class::MeshRouted);
    assert_verdict(only_flow(&records), Reason::DnsProxy, None, Security::None);

    // The annotation `ambient.istio.io/dns-capture` or a setting of istio-cni can switch off ztunnel's DNS server. In
    // that case, ztunnel forwards DNS like any other connection.
    let mut lab = self::lab(MtlsMode::Strict);
    let mut query = connect_captured(&mut lab, CLIENT, "10.244.1.82:53");
    let mut upstream = connect_ztunnel(&mut lab, CLIENT, CLIENT, endpoint("10.244.1.82:53"));
    let (app, from) = (lab.app_process(PLAIN), upstream.client.local);
    lab.wire.accept(&mut upstream, app, endpoint("10.244.1.82:53"), from);
    lab.relay(&mut [&mut query, &mut upstream], Sender::Client, &Payload::Other);
    lab.relay(&mut [&mut upstream, &mut query], Sender::Server, &Payload::Other);
    lab.wire.close(&query, Sender::Client);
    assert_eq!(only_flow(&lab.records_of_all()).verdict.reason, Some(Reason::Passthrough));
}

fn change_pod(cluster: &mut Cluster, name: &str, change: impl FnOnce(&mut Pod)) {
    let pod = cluster.facts.iter_mut().find_map(|fact| match fact {
        Fact::Pod(pod) if pod.key == key(name) => Some(pod),
        _ => None,
    });
    change(pod.expect("the pod"));
}

fn label(cluster: &mut Cluster, name: &str, key: &str, value: &str) {
    change_pod(cluster, name, |pod| pod.labels = [(key.into(), value.into())].into_iter().collect());
}

/// The same refusal on the wire has the cause that the objects show.
#[test]
fn names_why_no_ztunnel_takes_a_connection() {
    for (ztunnel_is_ready, is_pending, cause) in [
        (Some(false), false, Some(Cause::ZtunnelDown)),
        (Some(true), true, Some(Cause::EnrolmentPending)),
        (Some(true), false, Some(Cause::RedirectionLost)),
        (None, false, None),
    ] {
        let mut cluster = cluster(MtlsMode::Strict);
        if let Some(is_ready) = ztunnel_is_ready {
            cluster = cluster.plain("istio-system/ztunnel-0", "10.244.1.2");
            change_pod(&mut cluster, "istio-system/ztunnel-0", |pod| pod.ready = is_ready);
        }
        let capture = AmbientCapture { is_pending, ..AmbientCapture::default() };
        change_pod(&mut cluster, SERVER, |pod| pod.enrolment = Enrolment::Ambient(capture).into());
        let mut lab = Lab::new(cluster);
        let app = connect_captured(&mut lab, CLIENT, TO_SERVER);
        // istiod announces no tunnel for a pending pod.
        let to = endpoint(if is_pending { TO_SERVER } else { "10.244.1.81:15008" });
        let upstream = connect_ztunnel(&mut lab, CLIENT, CLIENT, to);
        lab.wire.fail(&upstream, ConnectError::Refused);
        lab.wire.reset(&app, Sender::Server);
        let records = crate::lab::run(&lab.cluster, lab.wire.events.clone());
        let verdict = &only_flow(&records).verdict;
        assert_eq!((verdict.reason, verdict.cause()), (Some(Reason::ZtunnelNotServing), cause), "{records:#?}");
    }
}

/// Without its label, the pod is leaving the mesh, and istio-cni has yet to remove the annotation.
#[test]
fn reports_a_delivered_call_that_bypassed_ztunnel() {
    for (mode, symptom) in [("ambient", Some(Symptom::ZtunnelBypassed)), ("none", None)] {
        let mut cluster = cluster(MtlsMode::Strict);
        label(&mut cluster, SERVER, "istio.io/dataplane-mode", mode);
        let mut lab = Lab::new(cluster);
        let mut call = lab.connect(PLAIN, TO_SERVER);
        let (app, from) = (lab.app_process(SERVER), call.client.local);
        lab.wire.accept(&mut call, app, endpoint(TO_SERVER), from);
        lab.wire.send(&mut call, Sender::Client, &payloads::OTHER);
        lab.wire.send(&mut call, Sender::Server, &payloads::OTHER);
        lab.wire.close(&call, Sender::Client);
        let records = crate::lab::run(&lab.cluster, lab.wire.events.clone());
        assert_eq!(only_flow(&records).symptom, symptom, "{records:#?}");
    }
}
