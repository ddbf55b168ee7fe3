//! Tests how the engine finds out which process owns a socket. The socket's cgroup can identify the owner, for example
//! if several pods share an address (trap 16 in `docs/kernel.md`). Some processes only look like a proxy or like
//! ztunnel. The records of such a process contain evidence of the kind `Unconfirmed`.

use crate::lab::{Cluster, Lab, SHORT_WAIT, endpoint, flows, ip, run};
use crate::wire::{Connection, Sender, payloads};
use tracer_engine::record::{Attribution, EvidenceKind, FlowRecord, Record, Traffic};
use tracer_engine::socket::{CgroupOwner, DroppedSegment, Payload, Segment};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Fact, MtlsMode};
use tracer_istio::net::{CgroupId, Endpoint, Ktime, NetNs};
use tracer_istio::verdict::{Basis, Class, Reason, Security};

const WEB: &str = "shop/web-0";
const DB: &str = "data/db-0";
const PLAIN: &str = "data/legacy-0";
const AMBIENT: &str = "amb/api-0";
const TO_DB: &str = "10.244.1.41:9000";
const TO_PLAIN: &str = "10.244.1.42:9000";
const TO_AMBIENT: &str = "10.244.1.43:9000";
const ZTUNNEL_MARK: u32 = 0x539;
const PROXY_CGROUP: CgroupId = CgroupId(71);
const APP_CGROUP: CgroupId = CgroupId(72);
const TO_WEB: &str = "10.244.1.40:9100";
const NODE: &str = "172.18.0.2";
/// The address of the node's network bridge. It is in the node's pod CIDR, but belongs to no pod.
const BRIDGE: &str = "10.244.1.1";

fn lab() -> Lab {
    let cluster = Cluster::new(&["istio-system", "shop", "data", "amb"])
        .sidecar(WEB, "10.244.1.40")
        .sidecar(DB, "10.244.1.41")
        .plain(PLAIN, "10.244.1.42")
        .ambient(AMBIENT, "10.244.1.43")
        .headless("data/db", &[("db-0", "10.244.1.41")], &[("tcp", 9000, 9000)])
        .mtls(MtlsMode::Permissive);
    Lab::new(cluster)
}

/// Returns the texts of the flow's evidence of the kind `Unconfirmed`.
fn unconfirmed(flow: &FlowRecord) -> Vec<&str> {
    let lines = flow.evidence.iter().filter(|evidence| evidence.kind == EvidenceKind::Unconfirmed);
    lines.map(|evidence| &*evidence.text).collect()
}

#[track_caller]
fn only(records: &[Record]) -> &FlowRecord {
    let [flow] = flows(records)[..] else { panic!("one flow expected: {records:#?}") };
    flow
}

/// Returns the records for the cluster's facts and these inputs.
fn records_for_inputs(cluster: &Cluster, inputs: impl IntoIterator<Item = Input>) -> Vec<Record> {
    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    let mut emit = |record| records.push(record);
    let facts = cluster.deltas().into_iter().map(|delta| Input::Facts { at: Ktime(1), delta });
    for input in facts.chain(inputs) {
        engine.handle(input, &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    records
}

fn exchange_data(lab: &mut Lab, conn: &mut Connection) {
    lab.wire.send(conn, Sender::Client, &payloads::OTHER);
    lab.wire.send(conn, Sender::Server, &payloads::OTHER);
    lab.wire.close(conn, Sender::Client);
}

#[test]
fn reports_sockets_with_ztunnels_mark_on_pods_without_ztunnel() {
    for (from, to, at, reason) in [
        (PLAIN, TO_DB, DB, Reason::SourceUncaptured),
        (WEB, TO_PLAIN, PLAIN, Reason::Passthrough),
        (PLAIN, "10.244.1.40:15008", WEB, Reason::SourceUncaptured),
    ] {
        let mut lab = lab();
        let mut conn = if from == WEB { lab.connect_captured(from, to) } else { lab.connect(from, to) };
        conn.client.owner.mark = ZTUNNEL_MARK;
        for event in &mut lab.wire.events {
            event.socket.owner.mark = if event.socket.cookie == conn.client.cookie { ZTUNNEL_MARK } else { 0 };
        }
        if from == WEB {
            let mut up = lab.connect_upstream(from, to, at);
            lab.relay(&mut [&mut conn, &mut up], Sender::Client, &payloads::OTHER);
            lab.relay(&mut [&mut up, &mut conn], Sender::Server, &payloads::OTHER);
            lab.wire.close(&conn, Sender::Client);
        } else {
            lab.accept_at(&mut conn, at);
            exchange_data(&mut lab, &mut conn);
        }
        let records = lab.records_of(&[from]);
        let flow = only(&records);
        assert_eq!(flow.verdict.reason, Some(reason), "{from} -> {to}: {flow:#?}");
        assert_eq!(unconfirmed(flow), ["the socket has ztunnel's mark (0x539), but ztunnel did not open it"]);
    }
}

/// ztunnel sets the mark `ZTUNNEL_MARK` on its sockets, but an application can set the same mark on its own socket. If
/// the client or the server is in ambient mode, such a socket looks like a socket of ztunnel. Two things distinguish
/// the real ztunnel: it has its own cgroup, and it opens an outgoing connection only to forward one that it has
/// accepted.
#[test]
fn distinguishes_a_pods_own_socket_from_ztunnels_by_cgroup() {
    for (from, to, at) in [(PLAIN, TO_AMBIENT, AMBIENT), (AMBIENT, TO_PLAIN, PLAIN)] {
        let flows_of = |opener: CgroupId, owner: &str, accepted_before: bool| {
            let mut lab = lab();
            if accepted_before {
                lab.connect_captured(from, to);
                for event in &mut lab.wire.events {
                    event.socket.owner.cgroup = if event.socket.owner.uid == 1337 { PROXY_CGROUP } else { APP_CGROUP };
                }
            }
            let mut conn = lab.connect(from, to);
            (conn.client.owner.mark, conn.client.owner.cgroup) = (ZTUNNEL_MARK, opener);
            lab.accept_at(&mut conn, at);
            exchange_data(&mut lab, &mut conn);
            let port = conn.client.local.port;
            let owner = CgroupOwner { at: Ktime(2), cgroup: opener, pod: Some(format!("uid-of-{owner}").into()) };
            let here = NetNs(lab.netns(from));
            let events = lab.wire.events.into_iter().filter(|event| event.socket.owner.netns == here);
            let events = events.map(Input::Socket).collect::<Vec<_>>();
            let records = records_for_inputs(&lab.cluster, [Input::CgroupOwner(owner)].into_iter().chain(events));
            let own = flows(&records).into_iter().filter(|flow| flow.client.port == port).cloned();
            own.collect::<Vec<FlowRecord>>()
        };
        for own in
            [flows_of(APP_CGROUP, from, true), flows_of(APP_CGROUP, from, false), flows_of(PROXY_CGROUP, "a/z", false)]
        {
            let [flow] = &own[..] else { panic!("{from}: {own:#?}") };
            assert_eq!(unconfirmed(flow).len(), 1, "{from}: {own:#?}");
        }
        let own = flows_of(PROXY_CGROUP, "istio-system/ztunnel-x", true);
        assert_eq!(
            own.len(),
            usize::from(from == PLAIN),
            "a connection that ztunnel opens for an ambient pod is no flow of its own: {own:#?}"
        );
    }
}

#[test]
fn reports_a_process_with_the_proxys_user_and_mesh_tls_that_is_not_the_proxy() {
    let hello = payloads::mesh_tls("db.data.svc.cluster.local", 9000);
    let unconfirmed_of = |cgroup: CgroupId, calls_before: bool| {
        let mut lab = lab();
        if calls_before {
            let mut conn = lab.connect_captured(WEB, TO_DB);
            let mut up = lab.connect_upstream(WEB, TO_DB, DB);
            lab.relay(&mut [&mut conn, &mut up], Sender::Client, &payloads::OTHER);
            lab.relay(&mut [&mut up, &mut conn], Sender::Server, &payloads::OTHER);
            for event in &mut lab.wire.events {
                event.socket.owner.cgroup = if event.socket.owner.uid == 1337 { PROXY_CGROUP } else { APP_CGROUP };
            }
        }
        let mut conn = lab.wire.connect(lab.proxy_process(WEB, 5), endpoint(TO_DB));
        conn.client.owner.cgroup = cgroup;
        lab.accept_at(&mut conn, DB);
        lab.wire.send(&mut conn, Sender::Client, &hello);
        lab.wire.send(&mut conn, Sender::Server, &payloads::SERVER_HELLO);
        lab.wire.close(&conn, Sender::Client);
        let port = conn.client.local.port;
        let records = lab.records_of(&[WEB]);
        let found = flows(&records).into_iter().find(|flow| flow.client.port == port).cloned();
        found.map(|flow| unconfirmed(&flow).join("; "))
    };
    let expected = Some("the process has the proxy's user ID, but runs in another container".to_owned());
    assert_eq!(
        unconfirmed_of(APP_CGROUP, true),
        expected,
        "a process in another container is reported, even if the proxy calls the same destination"
    );
    assert_eq!(unconfirmed_of(PROXY_CGROUP, true), None, "a connection of the proxy's pool is no flow of its own");
    assert!(
        unconfirmed_of(APP_CGROUP, false).is_some(),
        "a process that has accepted no connection is not the proxy, so its connection is a flow"
    );
}

#[test]
fn does_not_count_a_client_hello_alone_as_tls() {
    let security = |hello: &Payload, answer: Option<&Payload>| {
        let mut lab = lab();
        let mut conn = lab.connect(PLAIN, "10.244.1.44:9000");
        lab.cluster = lab.cluster.clone().plain("data/other-0", "10.244.1.44");
        lab.wire.establish(&mut conn);
        lab.wire.send(&mut conn, Sender::Client, hello);
        if let Some(answer) = answer {
            lab.wire.send(&mut conn, Sender::Server, answer);
        }
        lab.wire.close(&conn, Sender::Client);
        let records = run(&lab.cluster, lab.wire.events.clone());
        only(&records).verdict.security
    };
    for hello in [payloads::mesh_tls("db.data.svc.cluster.local", 9000), payloads::tls("db")] {
        assert_eq!(security(&hello, Some(&payloads::SERVER_HELLO)), Security::AppTls);
        assert_eq!(security(&hello, Some(&payloads::OTHER)), Security::None, "the answer was not TLS");
        assert_eq!(security(&hello, None), Security::Unknown, "there was no answer");
    }
}

/// Any host can send a SYN with the address of another pod. Only a completed handshake proves the address.
#[test]
fn marks_the_client_of_a_syn_without_a_handshake_as_unconfirmed() {
    let mut lab = lab();
    let forged = |attempt: u64| DroppedSegment {
        at: Ktime(1_000_000_000 + attempt),
        reason: "NO_SOCKET".into(),
        source: Endpoint::new(lab.app_process(WEB).ip, 40_000),
        destination: endpoint("10.244.1.42:7000"),
        cookie: None,
        netns: NetNs(lab.netns(PLAIN)),
        segment: Segment::Syn { client_isn: 99 },
    };
    let records = records_for_inputs(&lab.cluster, (0..3).map(|attempt| Input::Dropped(forged(attempt))));
    let flow = only(&records);
    assert_eq!((flow.verdict.class, flow.verdict.basis), (Class::Rejected, Basis::Observed));
    assert!(
        matches!(&flow.client.identity, Attribution::Pod(pod) if pod.pod.to_string() == WEB),
        "the record names the pod to which the address belongs"
    );
    assert!(flow.client_unconfirmed);
    assert_eq!(unconfirmed(flow), ["the client's address may be forged, because the handshake was not completed"]);
    let mut conn = lab.connect(PLAIN, TO_DB);
    lab.accept_at(&mut conn, DB);
    exchange_data(&mut lab, &mut conn);
    let records = lab.records_of(&[DB]);
    assert!(!only(&records).client_unconfirmed, "a handshake proves the address");
}

/// After a pod has ended, the kernel can reuse the number of its network namespace for a new pod. The proxies of the
/// two pods have different cgroups. The engine must still recognize the new pod's proxy as a proxy.
#[test]
fn recognizes_the_proxy_of_a_pod_in_a_reused_namespace() {
    let mut lab = lab();
    let before = lab.connect_captured(WEB, TO_DB);
    lab.wire.close(&before, Sender::Client);
    lab.wire.advance(std::time::Duration::from_secs(5));
    let new_cgroup = CgroupId(81);
    let mut agent = lab.wire.connect(lab.proxy_process(WEB, 0), endpoint("169.254.169.254:80"));
    agent.client.owner.cgroup = new_cgroup;
    lab.wire.establish(&mut agent);
    lab.wire.send(&mut agent, Sender::Client, &payloads::http("metadata"));
    lab.wire.close(&agent, Sender::Client);
    let old_cgroup = CgroupId(u64::from(lab.netns(WEB)));
    let owner = |cgroup, pod: &str| Input::CgroupOwner(CgroupOwner { at: Ktime(2), cgroup, pod: Some(pod.into()) });
    let here = NetNs(lab.netns(WEB));
    let events = lab.wire.events.iter().filter(|event| event.socket.owner.netns == here).cloned().map(Input::Socket);
    let owners = [owner(old_cgroup, "uid-of-shop/ended-0"), owner(new_cgroup, &format!("uid-of-{WEB}"))];
    let records = records_for_inputs(&lab.cluster, owners.into_iter().chain(events));
    let flow = flows(&records).into_iter().find(|flow| flow.client.port == agent.client.local.port);
    let flow = flow.expect("the agent's connection");
    assert_eq!((unconfirmed(flow).len(), flow.traffic), (0, Traffic::ControlPlane), "{flow:#?}");
}

/// Any server can send a response that looks like the response of a proxy. The engine trusts such a response only if,
/// according to the facts, the destination has a proxy.
#[test]
fn ignores_proxy_responses_from_a_pod_without_a_proxy() {
    use tracer_engine::socket::ResponseBody;
    for (status, body) in [
        (403, ResponseBody::AccessDenied),
        (503, ResponseBody::UpstreamConnectionFailure),
        (400, ResponseBody::Other),
        (502, ResponseBody::UpstreamConnectError),
    ] {
        let mut lab = lab();
        lab.cluster = lab.cluster.clone().plain("data/other-0", "10.244.1.44");
        let mut lab = Lab::new(lab.cluster);
        let mut conn = lab.connect("data/other-0", TO_PLAIN);
        lab.accept_at(&mut conn, PLAIN);
        lab.wire.send(&mut conn, Sender::Client, &payloads::http("x"));
        lab.wire.send(&mut conn, Sender::Server, &payloads::response(status, Some(false), Some(body)));
        lab.wire.close(&conn, Sender::Client);
        for seen in [lab.records_of(&["data/other-0"]), lab.records_of(&[PLAIN])] {
            let verdict = &only(&seen).verdict;
            assert_eq!(verdict.reason, Some(Reason::NotInMesh), "{status}: {verdict:?}");
        }
    }
}

/// Returns the records for one connection from each client to `TO_WEB`. Each entry of `callers` describes one client
/// with two strings:
/// - Its name. A name that starts with `node/` stands for a process of the node, not for a pod.
/// - The owner of its cgroup: the UID of a pod, `-` if no pod owns the cgroup, or an empty string if the owner is
///   unknown.
fn records_for_callers(callers: &[(&str, &str)]) -> Vec<Record> {
    let mut cluster = Cluster::new(&["istio-system", "shop"]).plain(WEB, "10.244.1.40");
    for (caller, _) in callers {
        let address = match *caller {
            "node/prober" => BRIDGE,
            pod if pod.starts_with("shop/") => "10.244.1.30",
            _ => NODE,
        };
        cluster = cluster.plain(caller, address);
    }
    for fact in &mut cluster.facts {
        if let Fact::Pod(pod) = fact {
            pod.host_network = pod.ips[0] == ip(NODE);
        }
    }
    let mut lab = Lab::new(cluster);
    for (caller, _) in callers {
        let mut conn = lab.connect(caller, TO_WEB);
        lab.accept_at(&mut conn, WEB);
        lab.wire.advance(SHORT_WAIT);
    }
    lab.cluster.facts.retain(|fact| !matches!(fact, Fact::Pod(pod) if &*pod.key.namespace == "node"));
    let cgroup = |netns: u32| CgroupId(u64::from(netns));
    let mut engine = Engine::new(EngineConfig::default());
    let mut records = Vec::new();
    let mut emit = |record| records.push(record);
    for delta in lab.cluster.deltas() {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut emit);
    }
    for (caller, uid) in callers.iter().filter(|(_, uid)| !uid.is_empty()) {
        let owner = CgroupOwner {
            at: Ktime(2),
            cgroup: cgroup(lab.netns(caller)),
            pod: (*uid != "-").then_some((*uid).into()),
        };
        engine.handle(Input::CgroupOwner(owner), &mut emit);
    }
    for mut event in lab.wire.events {
        event.socket.owner.cgroup = cgroup(event.socket.owner.netns.0);
        engine.handle(Input::Socket(event), &mut emit);
    }
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut emit);
    }
    records
}

fn client_name(flow: &FlowRecord) -> String {
    match &flow.client.identity {
        Attribution::Pod(pod) => pod.pod.to_string(),
        other => format!("{other:?}"),
    }
}

#[test]
fn trap_16_distinguishes_pods_with_one_address_by_cgroup() {
    let records = records_for_callers(&[
        ("monitoring/exporter-0", "uid-of-monitoring/exporter-0"),
        ("kube-system/agent-0", "uid-of-kube-system/agent-0"),
        ("node/kubelet", ""),
    ]);
    let flows = flows(&records);
    let clients: Vec<String> = flows.iter().map(|flow| client_name(flow)).collect();
    assert_eq!(clients, ["monitoring/exporter-0", "kube-system/agent-0", "Node(\"node-1\")"]);
    // A connection from the node's address counts as a health check of the kubelet, unless its cgroup belongs to a pod.
    let traffic: Vec<Traffic> = flows.iter().map(|flow| flow.traffic).collect();
    assert_eq!(traffic, [Traffic::App, Traffic::App, Traffic::Probe]);
}

#[test]
fn trap_16_verifies_the_owner_of_an_address_by_cgroup() {
    let right = records_for_callers(&[("shop/old-0", "uid-of-shop/old-0")]);
    assert_eq!(client_name(flows(&right)[0]), "shop/old-0");
    // The facts still assign the address to `shop/old-0`, but the socket's cgroup belongs to another pod. So the
    // address must now belong to a new pod that the API server has not reported yet.
    let reused = records_for_callers(&[("shop/old-0", "uid-of-another")]);
    assert_eq!(client_name(flows(&reused)[0]), "Unknown(PodNotSeenYet)");
}

#[test]
fn trap_16_attributes_connections_from_a_bridge_to_the_node() {
    let records = records_for_callers(&[("node/prober", "-")]);
    let flow = flows(&records)[0];
    assert_eq!((client_name(flow), flow.traffic), ("Node(\"node-1\")".to_owned(), Traffic::Probe));
    // If the owner of the cgroup is unknown, the client may be a pod that was not reported yet.
    let records = records_for_callers(&[("node/prober", "")]);
    assert_eq!(client_name(flows(&records)[0]), "Unknown(PodNotSeenYet)");
}
