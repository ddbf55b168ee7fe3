//! Flows under the outbound policy `ALLOW_ANY_DYNAMIC_DNS`.

use crate::lab::{Cluster, Lab, check, flows, run_with};
use crate::meshes::close_all;
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::socket::ResponseBody;
use tracer_engine::{Engine, EngineConfig};
use tracer_istio::mesh::facts::OutboundPolicy;
use tracer_istio::verdict::Reason;

const CLIENT: &str = "shop/cart-0";
const DB: &str = "shop/db-0";
const WEB: &str = "shop/web-0";

fn mesh() -> Lab {
    let cluster = Cluster::new(&["shop"])
        .sidecar(CLIENT, "10.244.1.10")
        .sidecar(DB, "10.244.1.20")
        .sidecar(WEB, "10.244.1.30")
        .headless("shop/db", &[("db-0", "10.244.1.20")], &[("tcp", 3306, 3306)])
        .outbound_policy(OutboundPolicy::AllowAnyDynamicDns);
    Lab::new(cluster)
}

#[test]
fn a_silent_client_stalls_even_on_a_tcp_port() {
    let mut lab = mesh();
    let app = lab.connect_captured(CLIENT, "10.244.1.20:3306");
    lab.wire.advance(Duration::from_secs(15));
    lab.wire.close(&app, Sender::Server);
    check(&lab, CLIENT, DB, ["rejected", "server-first-stall", "source-sniffs", ""]);

    // The proxy waits 15 s for the client's first bytes, and then closes the connection. The engine must report the
    // stall even if its `stall_deadline` is longer than these 15 s.
    let config = EngineConfig { stall_deadline: Duration::from_secs(20), ..EngineConfig::default() };
    let records = run_with(Engine::new(config), &lab.cluster, lab.wire.events.clone());
    let reasons: Vec<_> = flows(&records).iter().map(|flow| flow.verdict.reason).collect();
    assert_eq!(reasons, [Some(Reason::ServerFirstStall)], "{records:#?}");
}

#[test]
fn follows_a_request_to_the_address_of_its_host() {
    let mut lab = mesh();
    let request = payloads::http("10.244.1.30:8080");
    let mut app = lab.connect_captured(CLIENT, "10.244.1.20:9000");
    lab.wire.send(&mut app, Sender::Client, &request);
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.30:8080", WEB);
    lab.wire.send(&mut up, Sender::Client, &request);
    let mut local = lab.connect_local(WEB, 8080);
    lab.wire.send(&mut local, Sender::Client, &request);
    lab.relay(&mut [&mut local, &mut up, &mut app], Sender::Server, &payloads::app_response(200));
    close_all(&mut lab, &[&app, &up, &local]);
    check(&lab, CLIENT, WEB, ["unmeshed", "passthrough", "port-undeclared", "none"]);
}

#[test]
fn reports_a_host_without_an_address() {
    // The facts have an address for `db.shop`, but the proxy's DNS look-up can fail anyway.
    for host in ["gone.shop.svc.cluster.local", "gone.example.com", "db.shop"] {
        let mut lab = mesh();
        let mut app = lab.connect_captured(CLIENT, "203.0.113.7:80");
        lab.wire.send(&mut app, Sender::Client, &payloads::http(host));
        let response = payloads::response(503, Some(false), Some(ResponseBody::DnsFailure));
        lab.wire.send(&mut app, Sender::Server, &response);
        close_all(&mut lab, &[&app]);
        check(&lab, CLIENT, CLIENT, ["rejected", "no-healthy-upstream", "host-unknown", ""]);
    }
}
