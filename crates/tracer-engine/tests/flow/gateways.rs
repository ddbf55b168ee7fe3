//! Flows through ingress and egress gateways.

use crate::lab::{Cluster, Lab, check, endpoint, flows, ip, key};
use crate::wire::{Connection, Process, Sender, payloads};
use std::net::Ipv4Addr;
use std::time::Duration;
use tracer_engine::record::{Attribution, FlowRecord, Record, Traffic};
use tracer_engine::socket::{
    Answer, AnswerError, CgroupOwner, Direction, History, HttpResponse, Payload, Protocol, ResponseBody, SocketChange,
    SocketEvent,
};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Fact, GatewayServer,
    HttpMatch, HttpRoute, IstioGateway, L4Route, Labels, MtlsMode, RouteDestination, RouteTimeouts, ServerTls,
    ServerTlsMode, StringMatch, Timestamp, VirtualService,
};
use tracer_istio::net::{CgroupId, Ktime, NetNs};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::Component;

const GATEWAY: &str = "istio-ingress/ingress-0";
const WEB: &str = "shop/web-0";
const PLAIN: &str = "shop/plain-0";
const TO_WEB: &str = "10.244.1.41:8080";
const TO_PLAIN: &str = "10.244.1.42:8080";
const TO_GATEWAY: &str = "10.244.1.40:8443";
const KUBELET_CGROUP: CgroupId = CgroupId(1);

fn gateway_lab(mode: MtlsMode) -> Lab {
    Lab::new(gateway_cluster(mode))
}

fn gateway_cluster(mode: MtlsMode) -> Cluster {
    Cluster::new(&["istio-system", "istio-ingress", "shop"])
        .gateway(GATEWAY, "10.244.1.40")
        .sidecar(WEB, "10.244.1.41")
        .plain(PLAIN, "10.244.1.42")
        .vip("shop/web", "10.96.0.8", &[("web-0", "10.244.1.41")], &[("http", 80, 8080)])
        .mtls(mode)
}

/// The gateway's port leads to `shop/web`. A route itself answers requests for `/admin` with 403.
fn cluster_with_routes(protocol: &str) -> Cluster {
    let mut cluster = gateway_cluster(MtlsMode::Strict).vip(
        "shop/stream",
        "10.96.0.9",
        &[("web-0", "10.244.1.41")],
        &[("tcp", 9000, 9000)],
    );
    let (hosts, created) = (vec!["*".into()], Timestamp(0));
    let (port_name, protocol) = ("main".into(), protocol.into());
    let servers = vec![GatewayServer { port: 8443, port_name, protocol, bind: None, hosts: hosts.clone(), tls: None }];
    let gateway =
        IstioGateway { key: key("shop/public"), created, selector: Labels::default(), servers, manager: None };
    let to = |host: &str| vec![RouteDestination { host: host.into(), port: None, subset: None, weight: 0 }];
    let route = |matches, route, response| HttpRoute {
        name: "".into(),
        matches,
        route,
        response,
        abort: None,
        effects: None,
        timeouts: RouteTimeouts::default(),
        delegate: None,
    };
    let admin = HttpMatch { uri: Some(StringMatch::Exact("/admin".into())), ..HttpMatch::default() };
    let routes = VirtualService {
        key: key("shop/web"),
        created,
        hosts,
        gateways: vec!["public".into()],
        export_to: None,
        http: vec![route(vec![admin], Vec::new(), Some(403)), route(Vec::new(), to("web"), None)],
        tls: Vec::new(),
        tcp: vec![L4Route { matches: Vec::new(), route: to("stream") }],
        manager: None,
    };
    cluster.facts.extend([Fact::IstioGateway(gateway), Fact::VirtualService(routes)]);
    cluster
}

/// Generates the events of a request that the gateway forwards.
fn play_request(mode: MtlsMode, to: &str, at: &str, hello: &Payload, answer: &Payload) -> Lab {
    let mut lab = gateway_lab(mode);
    let proxy = lab.proxy_process(GATEWAY, 1);
    let mut conn = lab.wire.connect(proxy, endpoint(to));
    lab.accept_at(&mut conn, at);
    lab.wire.send(&mut conn, Sender::Client, hello);
    if at == WEB && *answer == payloads::SERVER_HELLO {
        let mut local = lab.connect_local(WEB, 8080);
        lab.wire.send(&mut conn, Sender::Server, answer);
        lab.relay(&mut [&mut local], Sender::Client, &payloads::http("shop.example"));
        lab.relay(&mut [&mut local], Sender::Server, &payloads::direct_response(200));
        lab.wire.close(&local, Sender::Client);
    } else {
        lab.wire.send(&mut conn, Sender::Server, answer);
    }
    lab.wire.close(&conn, Sender::Client);
    lab
}

#[test]
fn classifies_gateway_to_pod_as_a_mesh_route() {
    let hello = payloads::mesh_tls("web.shop.svc.cluster.local", 80);
    let lab = play_request(MtlsMode::Strict, TO_WEB, WEB, &hello, &payloads::SERVER_HELLO);
    check(&lab, GATEWAY, WEB, ["mesh-routed", "from-gateway", "", "mutual-tls"]);
    for seen in [lab.records_of(&[GATEWAY]), lab.records_of(&[WEB])] {
        let flow = flows(&seen)[0];
        let service = flow.server.service.as_ref().map(ToString::to_string);
        assert_eq!(service.as_deref(), Some("shop/web"), "{flow:#?}");
        assert_eq!((flow.server.port, flow.traffic), (8080, Traffic::App), "the application's port, not the proxy's");
    }
}

#[test]
fn classifies_plaintext_from_a_gateway_to_a_pod_without_a_sidecar() {
    let lab = play_request(
        MtlsMode::Strict,
        TO_PLAIN,
        PLAIN,
        &payloads::http("shop.example"),
        &payloads::direct_response(200),
    );
    check(&lab, GATEWAY, PLAIN, ["mesh-routed", "from-gateway", "", "none"]);
}

/// Generates a connection to the gateway. A client in the network namespace 2 is outside the cluster.
fn open(lab: &mut Lab, client: Process, first: &Payload) -> Connection {
    let mut conn = lab.wire.connect(client, endpoint(TO_GATEWAY));
    lab.accept_at(&mut conn, GATEWAY);
    lab.wire.send(&mut conn, Sender::Client, first);
    conn
}

fn outsider(number: u32) -> Process {
    Process { ip: Ipv4Addr::from(0xC612_0000 + number).into(), netns: 2, uid: 0, tid: 1 }
}

/// Generates an error answer, as the probes report it at both ends.
fn answer(lab: &mut Lab, conn: &mut Connection, head: HttpResponse, is_first: bool) {
    lab.wire.send(conn, Sender::Server, &Payload::HttpResponse(head));
    let at = lab.wire.events.last().expect("the event of the answer").at;
    let error = Some(AnswerError::Response { head, grpc_status: None });
    for (socket, direction) in
        [(conn.server.expect("an accepted connection"), Direction::Sent), (conn.client, Direction::Received)]
    {
        let change = SocketChange::Answered(Answer { direction, error, waited: None, open_requests: 1, is_first });
        lab.wire.events.push(SocketEvent { at, socket, change });
    }
}

const fn own_answer(status: u16, body: Option<ResponseBody>) -> HttpResponse {
    HttpResponse { status, upstream_service_time: Some(false), envoy: true, empty_body: Some(body.is_none()), body }
}

/// Returns the reason, or else the candidates.
fn names(record: &FlowRecord) -> String {
    let candidates = record.verdict.candidates.iter().map(|candidate| candidate.reason);
    record.verdict.reason.into_iter().chain(candidates).map(Reason::code).collect::<Vec<_>>().join("|")
}

/// The facts have no Gateway here, as on a node without a gateway's pod. The tapes have the cases with routes.
#[test]
fn judges_the_answers_of_a_gateway_without_its_routes() {
    let forwarded = |head| HttpResponse { upstream_service_time: Some(true), ..head };
    for (head, expected, flag) in [
        (forwarded(own_answer(404, None)), "to-gateway", None),
        (forwarded(own_answer(500, Some(ResponseBody::Other))), "to-gateway", None),
        (own_answer(404, None), "gateway-unknown-host|no-route", Some("NR")),
        (own_answer(503, None), "no-healthy-upstream", Some("NC")),
        (own_answer(503, Some(ResponseBody::NoHealthyUpstream)), "no-healthy-upstream", Some("UH")),
        (own_answer(504, Some(ResponseBody::RequestTimeout)), "route-timeout", Some("UT")),
        (own_answer(403, Some(ResponseBody::AccessDenied)), "authorization-denied", None),
    ] {
        let mut lab = gateway_lab(MtlsMode::Strict);
        let client = lab.app_process(PLAIN);
        let mut conn = open(&mut lab, client, &payloads::http("Shop.Example:8443"));
        answer(&mut lab, &mut conn, head, true);
        lab.wire.close(&conn, Sender::Client);
        for seen in [lab.records_of(&[PLAIN]), lab.records_of(&[GATEWAY])] {
            let flow = flows(&seen)[0];
            let (failure, visit) = (flow.failure.as_deref(), flow.gateway.as_deref().unwrap());
            assert_eq!((&*names(flow), failure.and_then(|own| own.response_flag)), (expected, flag), "{flow:#?}");
            assert_eq!((visit.host.as_deref(), visit.status), (Some("shop.example"), Some(head.status)));
            assert_eq!(flow.ended_at == Some(Component::Gateway), expected != "to-gateway", "{flow:#?}");
        }
    }
}

#[test]
fn judges_the_answers_of_a_gateway_by_its_routes() {
    let (http, denial) = (payloads::http("shop.example"), own_answer(403, Some(ResponseBody::Other)));
    for (sent, head, is_delivered) in [
        (&http, denial, false),
        // The header that marks a forwarded answer was not read.
        (&http, HttpResponse { upstream_service_time: None, ..denial }, false),
        (&http, HttpResponse { upstream_service_time: Some(true), ..denial }, true),
        (&payloads::OTHER, own_answer(400, Some(ResponseBody::Other)), false),
    ] {
        let mut lab = Lab::new(cluster_with_routes("HTTP"));
        let mut conn = open(&mut lab, outsider(1), sent);
        if *sent == http {
            answer(&mut lab, &mut conn, head, true);
        } else {
            lab.wire.send(&mut conn, Sender::Server, &Payload::HttpResponse(head));
        }
        lab.wire.close(&conn, Sender::Client);
        let records = lab.records_of(&[GATEWAY]);
        let flow = flows(&records)[0];
        assert_eq!(names(flow) == "to-gateway" && flow.failure.is_none(), is_delivered, "{head:?}: {records:#?}");
    }
}

#[test]
fn a_routes_fixed_success_does_not_hide_the_gateways_later_errors() {
    let own = Some(Component::Gateway);
    for (has_routes, is_fixed, expected) in [(true, true, own), (true, false, None), (false, true, own)] {
        let mut cluster = if has_routes { cluster_with_routes("HTTP") } else { gateway_cluster(MtlsMode::Strict) };
        if let Some(Fact::VirtualService(routes)) = cluster.facts.last_mut().filter(|_| is_fixed) {
            routes.http[0].response = Some(200);
        }
        let mut lab = Lab::new(cluster);
        let mut conn = open(&mut lab, outsider(1), &payloads::http("shop.example"));
        lab.wire.send(&mut conn, Sender::Server, &Payload::HttpResponse(own_answer(200, Some(ResponseBody::Other))));
        let mut conn = open(&mut lab, outsider(2), &payloads::http("shop.example"));
        answer(&mut lab, &mut conn, own_answer(503, None), true);
        let records = lab.records_of(&[GATEWAY]);
        let writers: Vec<_> =
            flows(&records).iter().filter_map(|flow| Some(flow.failure.as_ref()?.written_by)).collect();
        assert_eq!(writers, [expected], "{records:#?}");
    }
}

#[test]
fn a_fixed_success_and_a_redirect_are_errors_for_grpc() {
    for is_redirect in [false, true] {
        let mut cluster = cluster_with_routes("HTTP");
        let [.., Fact::IstioGateway(gateway), Fact::VirtualService(routes)] = &mut cluster.facts[..] else { panic!() };
        let (mode, demand) = (ServerTlsMode::Passthrough, tracer_istio::mesh::facts::TlsDemand::Usual);
        gateway.servers[0].tls =
            is_redirect.then(|| ServerTls { mode, https_redirect: true, credentials: Vec::new(), demand });
        routes.http[0].response = (!is_redirect).then_some(200);
        let mut lab = Lab::new(cluster);
        let mut conn = open(&mut lab, outsider(1), &payloads::http("shop.example"));
        answer(&mut lab, &mut conn, own_answer(500, None), true);
        for event in &mut lab.wire.events {
            if let SocketChange::Answered(Answer { error: Some(AnswerError::Response { grpc_status, .. }), .. }) =
                &mut event.change
            {
                *grpc_status = Some(2);
            }
        }
        let records = lab.records_of(&[GATEWAY]);
        assert_eq!(names(flows(&records)[0]), "answered-by-route", "{records:#?}");
    }
}

#[test]
fn a_policy_may_deny_a_host_with_a_port_inside_tls() {
    for (allowed, expected) in [
        (&["shop.example"][..], "gateway-unknown-host|authorization-denied"),
        (&["shop.example", "shop.example:*"], "gateway-unknown-host"),
    ] {
        let mut cluster = cluster_with_routes("HTTPS");
        let [.., Fact::IstioGateway(gateway), Fact::VirtualService(routes)] = &mut cluster.facts[..] else { panic!() };
        let (mode, demand) = (ServerTlsMode::Simple, tracer_istio::mesh::facts::TlsDemand::Usual);
        gateway.servers[0].tls =
            Some(ServerTls { mode, https_redirect: false, credentials: vec!["cert".into()], demand });
        routes.hosts = vec!["other.example".into()];
        let values = allowed.iter().map(|host| (*host).into()).collect();
        let to = vec![vec![AttributeMatch { attribute: Attribute::Host, values, not_values: Vec::new() }]];
        cluster.facts.push(Fact::AuthorizationPolicy(AuthorizationPolicy {
            key: key("istio-ingress/hosts"),
            selector: None,
            targets: Vec::new(),
            action: AuthorizationAction::Allow,
            dry_run: false,
            rules: vec![AuthorizationRule { to, ..AuthorizationRule::default() }],
        }));
        let mut lab = Lab::new(cluster);
        let mut conn = open(&mut lab, outsider(1), &payloads::tls("shop.example"));
        lab.wire.send(&mut conn, Sender::Server, &payloads::SERVER_HELLO);
        lab.wire.close(&conn, Sender::Client);
        let records = lab.records_of(&[GATEWAY]);
        assert_eq!(names(flows(&records)[0]), expected, "{records:#?}");
    }
}

#[test]
fn a_stream_that_is_closed_unanswered_may_be_denied() {
    let cluster = || cluster_with_routes("TCP");
    for (cluster, closer, expected) in [
        (cluster().authorization("shop/none"), Sender::Server, "to-gateway|authorization-denied"),
        (cluster().authorization("shop/none"), Sender::Client, "to-gateway"),
        (cluster(), Sender::Server, "to-gateway"),
    ] {
        let mut lab = Lab::new(cluster);
        let conn = open(&mut lab, outsider(1), &payloads::OTHER);
        lab.wire.close(&conn, closer);
        let records = lab.records_of(&[GATEWAY]);
        assert_eq!(names(flows(&records)[0]), expected, "{records:#?}");
    }
}

#[test]
fn an_older_connection_is_unreadable_if_the_gateway_ends_its_tls() {
    for (mode, hosts, unreadable, host) in [
        (Some(ServerTlsMode::Simple), &["shop.example"][..], true, Some("shop.example")),
        (Some(ServerTlsMode::Simple), &["shop.example", "api.example"], true, None),
        (Some(ServerTlsMode::Simple), &["*.example"], true, None),
        (Some(ServerTlsMode::IstioMutual), &["shop.example"], false, None),
        (None, &["shop.example"], false, None),
    ] {
        let mut cluster = cluster_with_routes(if mode.is_some() { "HTTPS" } else { "HTTP" });
        let [.., Fact::IstioGateway(gateway), _] = &mut cluster.facts[..] else { panic!() };
        gateway.servers[0].hosts = hosts.iter().map(|name| (*name).into()).collect();
        gateway.servers[0].tls = mode.map(|mode| ServerTls {
            mode,
            https_redirect: false,
            credentials: Vec::new(),
            demand: tracer_istio::mesh::facts::TlsDemand::Usual,
        });
        let mut lab = Lab::new(cluster);
        let socket = open(&mut lab, outsider(1), &payloads::OTHER).server.unwrap();
        let protocol = Some(if mode.is_some() { Protocol::Tls } else { Protocol::Http2 });
        let history = History { client: Direction::Received, protocol, has_sent: true, has_received: true };
        lab.wire.events = vec![SocketEvent { at: lab.wire.now, socket, change: SocketChange::Found(Some(history)) }];
        let records = lab.records_of(&[GATEWAY]);
        let visit = flows(&records)[0].gateway.as_deref().unwrap();
        assert_eq!((visit.unreadable, visit.host.as_deref()), (unreadable, host), "{mode:?} {hosts:?}");
    }
}

#[test]
fn a_handshake_without_a_server_hello_is_no_success() {
    for (closer, expected) in
        [(Sender::Server, "gateway-handshake-failed|no-healthy-upstream"), (Sender::Client, "to-gateway")]
    {
        let mut lab = gateway_lab(MtlsMode::Strict);
        let conn = open(&mut lab, outsider(1), &payloads::tls("shop.example"));
        lab.wire.close(&conn, closer);
        let records = lab.records_of(&[GATEWAY]);
        assert_eq!(names(flows(&records)[0]), expected, "{records:#?}");
    }
}

#[test]
fn a_flood_of_hosts_and_clients_gets_few_simulations_and_records() {
    const CLIENTS: u32 = 3000;
    let mut lab = gateway_lab(MtlsMode::Strict);
    let mut connections = Vec::new();
    for number in 0..CLIENTS {
        let host = if number % 100 == 0 { "shop.example".to_owned() } else { format!("{number}.example") };
        let mut conn = open(&mut lab, outsider(number), &payloads::http(&host));
        lab.wire.send(&mut conn, Sender::Server, &payloads::app_response(200));
        connections.push(conn);
    }
    lab.wire.advance(Duration::from_secs(3));
    for conn in &mut connections {
        answer(&mut lab, conn, own_answer(404, None), false);
        lab.wire.close(conn, Sender::Client);
    }
    let records = lab.records_of(&[GATEWAY]);
    let visits = || flows(&records).into_iter().map(|flow| flow.gateway.as_deref().unwrap());
    assert!(visits().filter(|visit| visit.other_hosts).count() > 500, "each host was simulated");
    assert!(visits().all(|visit| visit.host.as_deref() != Some("shop.example") || !visit.other_hosts));
    let failures: Vec<_> =
        records.iter().filter_map(|record| if let Record::Failure(own) = record { Some(own) } else { None }).collect();
    assert!(failures.len() <= 128, "{} records", failures.len());
    assert_eq!(failures.iter().map(|own| own.failure.as_ref().unwrap().count).sum::<u64>(), u64::from(CLIENTS));
    let largest = failures.iter().max_by_key(|own| own.failure.as_ref().unwrap().count).unwrap();
    assert!(largest.client.ip.is_unspecified() && largest.gateway.as_ref().unwrap().host.is_none(), "{largest:#?}");
}

/// For a call to a NodePort, the node replaces the client's address with the address of the node's network bridge. No
/// Kubernetes object contains the bridge's address. But the kubelet's health checks come from this address too, and the
/// kubelet's cgroup belongs to no pod. From such a health check, the engine learns that the address belongs to the
/// node.
#[test]
fn attributes_a_client_behind_a_node_port_to_the_node() {
    let mut lab = gateway_lab(MtlsMode::Permissive);
    let bridge = endpoint("10.244.1.1:40000").ip;
    let kubelet = Process { ip: bridge, netns: 1, uid: 0, tid: 1 };
    let mut probe = lab.wire.connect(kubelet, endpoint(TO_PLAIN));
    probe.client.owner.cgroup = KUBELET_CGROUP;
    lab.accept_at(&mut probe, PLAIN);
    lab.wire.close(&probe, Sender::Client);
    lab.wire.advance(Duration::from_secs(20));
    // This client runs on another machine. Network namespace 2 stands for that machine, and the engine gets none of its
    // events.
    let outside = Process { netns: 2, ..kubelet };
    let mut call = lab.wire.connect(outside, endpoint(TO_WEB));
    lab.accept_at(&mut call, WEB);
    lab.wire.send(&mut call, Sender::Client, &payloads::http("shop.example"));
    lab.wire.send(&mut call, Sender::Server, &payloads::direct_response(200));
    lab.wire.close(&call, Sender::Client);

    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    let mut emit = |record| records.push(record);
    for delta in lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut emit);
    }
    engine.handle(Input::CgroupOwner(CgroupOwner { at: Ktime(2), cgroup: KUBELET_CGROUP, pod: None }), &mut emit);
    for event in lab.wire.events.iter().filter(|event| event.socket.owner.netns != NetNs(2)) {
        engine.handle(Input::Socket(event.clone()), &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    let [probe, call] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_eq!(probe.traffic, Traffic::Probe);
    assert_eq!((&call.client.identity, call.traffic), (&Attribution::Node("node-1".into()), Traffic::App), "{call:#?}");
    // The engine gets no event with the application's port. The sidecar accepts the call on port 15006, and the test
    // generates no connection from the sidecar to the application, as if the sidecar had reused an open one. But the
    // pod's Services have only one target port, so the engine can take the port from the facts.
    assert_eq!(call.server.port, 8080);
}

/// The number of the client that has a node's address.
const NODE: u32 = 255;

/// Plays groups of calls, a second apart: the number of a client, its host, and `+` for a call that works, `-` for one
/// with HTTP/1.0, `.` for a minute's pause, or `D` for a day's. The client 0 is a pod.
/// Returns `s` for each failure of a stray client, and `O` for an outage's.
fn judge_outsiders(cluster: Cluster, calls: &[(u32, &str, &str)]) -> String {
    let mut lab = Lab::new(cluster);
    for (client, host, signs) in calls {
        for sign in signs.chars() {
            let (sent, got) = match sign {
                '+' => (payloads::http(host), payloads::app_response(200)),
                '-' => (Payload::Http10 { host: Some((*host).into()) }, Payload::HttpResponse(own_answer(426, None))),
                pause => {
                    lab.wire.advance(Duration::from_mins(if pause == 'D' { 25 * 60 } else { 1 }));
                    continue;
                }
            };
            let client = match *client {
                0 => lab.app_process(PLAIN),
                NODE => Process { ip: ip("192.0.2.1"), ..outsider(NODE) },
                number => outsider(number),
            };
            let mut conn = open(&mut lab, client, &sent);
            lab.wire.send(&mut conn, Sender::Server, &got);
            lab.wire.close(&conn, Sender::Client);
            lab.wire.advance(Duration::from_secs(1));
        }
    }
    let records = lab.records_of(&[GATEWAY]);
    let failed = flows(&records).into_iter().filter(|flow| flow.failure.is_some());
    failed.map(|flow| if flow.find_noise().is_some() { 's' } else { 'O' }).collect()
}

#[test]
fn tells_stray_clients_from_an_outage() {
    const SHOP: &str = "shop.example";
    const MANY: &str = "++++++++++++";
    for (what, calls, expected) in [
        ("a few among users", &[(1, SHOP, "+++-+++-+++-+++-")][..], "ssss"),
        ("a pod of ours", &[(1, SHOP, MANY), (0, SHOP, "-")], "O"),
        ("one client's burst", &[(1, SHOP, "+"), (2, SHOP, "+"), (3, SHOP, "------")], "ssssss"),
        ("most users behind a load balancer", &[(1, SHOP, "+--+--+--")], "ssOOOO"),
        ("all users since before the start", &[(1, SHOP, "----")], "ssOO"),
        ("a load balancer beside health checks", &[(1, SHOP, "+"), (2, SHOP, "+"), (3, SHOP, "+----")], "ssOO"),
        (
            "a majority that lasts",
            &[(1, SHOP, "+"), (2, SHOP, "+"), (3, SHOP, "-----."), (1, SHOP, "+"), (2, SHOP, "+"), (3, SHOP, "-")],
            "sssssO",
        ),
        ("all users in a quiet time", &[(1, SHOP, MANY), (2, SHOP, ".-.-.-.-")], "ssOO"),
        ("a small host", &[(1, SHOP, "+"), (2, "big.example", MANY), (1, SHOP, "----")], "ssOO"),
        ("a host of yesterday", &[(1, SHOP, "+D"), (2, "big.example", MANY), (1, SHOP, "----")], "ssss"),
        ("a made-up host", &[(1, SHOP, MANY), (2, "other.example", "----")], "ssss"),
    ] {
        assert_eq!(judge_outsiders(cluster_with_routes("HTTP"), calls), expected, "{what}");
    }
}

#[test]
fn counts_failures_across_hosts_by_their_wildcard_or_their_addresses() {
    const BUSY: (u32, &str, &str) = (9, "shop.example", "++++++++++++");
    for (what, calls, expected) in [
        (
            "a wildcard",
            &[BUSY, (1, "a.shop.example", "-"), (2, "b.shop.example", "-"), (3, "c.d.shop.example", "-")][..],
            "ssO",
        ),
        ("a working wildcard", &[(9, "a.shop.example", "++++++++"), (1, "b.shop.example", "---")], "sss"),
        ("another suffix", &[BUSY, (1, "a.myshop.example", "---")], "sss"),
        ("many hosts and addresses", &[(1, "a.example", "-"), (2, "b.example", "-"), (3, "c.example", "-")], "ssO"),
        ("a scan of many hosts", &[(1, "a.example", "-"), (1, "b.example", "-"), (1, "c.example", "-")], "sss"),
        ("a scan of one host", &[BUSY, (1, "other.example", "------")], "ssssss"),
        ("a removed host behind a load balancer", &[(1, "shop.example", "+"), (1, "other.example", "----")], "ssOO"),
        ("the users of a removed host", &[(1, "other.example", "--"), (2, "other.example", "--")], "ssOO"),
    ] {
        let mut cluster = cluster_with_routes("HTTP");
        let Some(Fact::VirtualService(routes)) = cluster.facts.last_mut() else { unreachable!() };
        routes.hosts = vec!["shop.example".into(), "*.shop.example".into()];
        assert_eq!(judge_outsiders(cluster, calls), expected, "{what}");
    }
}

#[test]
fn a_suffix_without_a_route_has_an_outage_only_with_a_sign_of_users() {
    const BUSY: (u32, &str, &str) = (9, "www.shop.example", "++++++++");
    for (what, calls, expected) in [
        ("a node, and no host is served", &[BUSY, (NODE, "a.apps.example", "----")][..], "ssOO"),
        ("a node, beside a named host", &[BUSY, (NODE, "a.shop.example", "----")], "ssss"),
        ("one outside address", &[BUSY, (1, "a.apps.example", "----")], "ssss"),
        (
            "after a scan of the address",
            &[BUSY, (1, "203.0.113.7", "--------"), (1, "a.shop.example", "---")],
            "sssssssssss",
        ),
        ("most of the gateway's calls", &[(1, "a.shop.example", "--"), (1, "b.shop.example", "--")], "ssOO"),
    ] {
        let mut cluster = cluster_with_routes("HTTP");
        let [.., Fact::IstioGateway(gateway), Fact::VirtualService(routes)] = &mut cluster.facts[..] else {
            unreachable!()
        };
        gateway.servers[0].hosts = vec!["*.shop.example".into(), "*.apps.example".into()];
        routes.hosts = vec!["www.shop.example".into()];
        assert_eq!(judge_outsiders(cluster, calls), expected, "{what}");
    }
}

#[test]
fn a_configured_host_has_its_outage_beside_a_flood_of_other_hosts() {
    let mut cluster = cluster_with_routes("HTTP");
    let Some(Fact::VirtualService(routes)) = cluster.facts.last_mut() else { unreachable!() };
    routes.hosts = vec!["shop.example".into(), "*.made-up.example".into()];
    let hosts: Vec<_> = (0..1100).map(|number| format!("{number}.made-up.example")).collect();
    let mut calls = vec![(3, "203.0.113.7", "----")];
    calls.extend(hosts.iter().map(|host| (1, &**host, "+")).chain([(2, "shop.example", "----")]));
    assert_eq!(judge_outsiders(cluster, &calls), "ssssssOO", "the first four are a scan of the idle gateway");
}

#[test]
fn a_daemon_without_the_routes_claims_no_change_of_the_facts() {
    use tracer_istio::mesh::facts::{Delta, OnDemandChange};
    use tracer_istio::walk::outcome::{Call, CallSource, Caveat, Circumstances, ClientBytes};
    for has_routes in [true, false] {
        let mut index = tracer_istio::mesh::index::Index::new();
        let kept = Delta::OnDemand(OnDemandChange::GatewayRoutesKept(has_routes));
        for delta in cluster_with_routes("TCP").deltas().iter().chain([&kept]) {
            index.apply(Ktime(1), delta);
        }
        let (from, to) = (CallSource::Pod(key(PLAIN)), endpoint(TO_GATEWAY));
        let circumstances = Circumstances { through_gateways: true, ..Circumstances::default() };
        let call = Call { from, to, sends: ClientBytes::Other, uid: None, request: None, circumstances };
        let caveats = tracer_istio::explain::find_caveats(&index, &call, Reason::GatewayNotListening, Ktime(2));
        assert_eq!(caveats.contains(&Caveat::ChangedFacts), has_routes, "{caveats:?}");
    }
}

/// Returns the client and the count of each failure, if the application behind a gateway on its own node answers 502.
/// `seen` is the status that a plaintext client of the gateway gets at that time.
fn report_backend_error(has_tls_server: bool, seen: Option<u16>) -> Vec<(String, u64)> {
    let mut cluster = cluster_with_routes("HTTP");
    for fact in cluster.facts.iter_mut().filter(|_| has_tls_server) {
        if let Fact::IstioGateway(gateway) = fact {
            let tls = Some(ServerTls {
                mode: ServerTlsMode::Simple,
                https_redirect: false,
                credentials: Vec::new(),
                demand: tracer_istio::mesh::facts::TlsDemand::Usual,
            });
            let plain = gateway.servers[0].clone();
            gateway.servers.push(GatewayServer {
                port: 9443,
                port_name: "https".into(),
                protocol: "HTTPS".into(),
                tls,
                ..plain
            });
        }
    }
    let mut lab = Lab::new(cluster);
    let mut client = open(&mut lab, outsider(1), &payloads::http("shop.example"));
    let mut upstream = lab.connect_upstream_by(GATEWAY, TO_WEB, WEB, 1);
    lab.wire.send(&mut upstream, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 80));
    lab.wire.send(&mut upstream, Sender::Server, &payloads::SERVER_HELLO);
    let mut local = lab.connect_local(WEB, 8080);
    lab.wire.send(&mut local, Sender::Client, &payloads::http("shop.example"));
    lab.relay(&mut [&mut local, &mut client], Sender::Server, &payloads::app_response(200));
    lab.wire.advance(Duration::from_secs(20));
    let head = HttpResponse { envoy: false, ..own_answer(502, Some(ResponseBody::Other)) };
    let error = Some(AnswerError::Response { head, grpc_status: None });
    let from_app = Answer { direction: Direction::Received, error, waited: None, open_requests: 1, is_first: false };
    lab.wire.events.push(SocketEvent {
        at: lab.wire.now,
        socket: local.client,
        change: SocketChange::Answered(from_app),
    });
    if let Some(status) = seen {
        let forwarded = HttpResponse { upstream_service_time: Some(true), envoy: true, ..head };
        answer(&mut lab, &mut client, if status == 502 { forwarded } else { own_answer(status, None) }, false);
    }
    let errors = lab.records_of(&[GATEWAY, WEB]).into_iter().filter_map(|record| match record {
        Record::Failure(record) if record.symptom.is_some() => {
            Some((record.client.ip.to_string(), record.failure?.count))
        }
        _ => None,
    });
    errors.collect()
}

#[test]
fn reports_a_backends_error_once_if_the_gateways_tls_may_hide_it() {
    let once = |client: &str| [(client.to_owned(), 1)];
    assert_eq!(report_backend_error(true, None), once("10.244.1.40"));
    assert_eq!(report_backend_error(true, Some(404)), once("10.244.1.40"));
    for has_tls_server in [true, false] {
        assert_eq!(report_backend_error(has_tls_server, Some(502)), once("198.18.0.1"));
    }
    assert_eq!(report_backend_error(false, None), [], "a plaintext gateway has repeated the request");
}
