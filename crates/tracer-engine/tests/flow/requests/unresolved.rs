//! Calls to a ServiceEntry whose endpoint is a DNS name.

use super::{CLIENT, SECOND, Scene, details};
use crate::lab::{endpoint, flows, ip, key};
use crate::wire::{Connection, Sender, payloads};
use tracer_engine::socket::{Payload, ResponseBody};
use tracer_istio::explain::find_caveats;
use tracer_istio::mesh::facts::{
    Fact, IstioPort, Labels, ServiceEntry, ServiceEntryLocation, ServiceEntryResolution, Timestamp, WorkloadEntry,
};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Class, Reason};
use tracer_istio::walk::outcome::Caveat;

const HOST: &str = "partner.example";
const NAME: &str = "gone.example";
const ADDRESS: &str = "203.0.113.7";

/// Begins a call to a ServiceEntry with DNS resolution, whose only endpoint is `address`.
fn call_entry(protocol: &str, address: &str, first: &Payload) -> (Scene, Connection) {
    let mut scene = Scene::new();
    let only =
        WorkloadEntry { address: address.into(), ports: Vec::new(), labels: Labels::default(), service_account: None };
    scene.lab.cluster.facts.push(Fact::ServiceEntry(ServiceEntry {
        key: key("shop/partner"),
        created: Timestamp(1),
        hosts: vec![HOST.into()],
        addresses: vec![ip("10.96.0.13").into()],
        allocated: None,
        ports: vec![IstioPort { number: 8443, protocol: protocol.into(), name: "main".into(), target: None }],
        resolution: ServiceEntryResolution::Dns,
        location: ServiceEntryLocation::MeshExternal,
        endpoints: vec![only],
        workload_selector: None,
        export_to: None,
        subject_alt_names: Vec::new(),
        waypoint: None,
    }));
    let mut app = scene.lab.connect_captured(CLIENT, "10.96.0.13:8443");
    scene.lab.wire.send(&mut app, Sender::Client, first);
    (scene, app)
}

#[test]
fn a_close_without_a_connect_blames_dns_only_for_a_name() {
    for (address, closer, is_named) in
        [(NAME, Sender::Server, true), (NAME, Sender::Client, false), (ADDRESS, Sender::Server, false)]
    {
        let (mut scene, app) = call_entry("TLS", address, &payloads::tls(HOST));
        scene.lab.wire.close(&app, closer);
        let records = scene.records(&[CLIENT]);
        let flow = flows(&records)[0];
        assert_eq!(flow.verdict.class == Class::Rejected, is_named, "{flow:#?}");
        if is_named {
            assert_eq!(flow.verdict.cause(), Some(Cause::EndpointUnresolved));
            assert!(details(flow).contains("gone.example, the endpoint of ServiceEntry shop/partner"), "{flow:#?}");
            assert!(details(flow).ends_with("no route to the address."), "{flow:#?}");
        }
    }
}

#[test]
fn a_missing_endpoint_shows_changed_facts_only_for_an_address() {
    for (address, has_changed) in [(NAME, false), (ADDRESS, true)] {
        let (mut scene, app) = call_entry("TLS", address, &payloads::tls(HOST));
        scene.lab.wire.close(&app, Sender::Server);
        let (records, mut index) = (scene.records(&[CLIENT]), Index::new());
        for delta in scene.lab.cluster.deltas() {
            index.apply(Ktime(1), &delta);
        }
        let flow = flows(&records)[0];
        let caveats = find_caveats(&index, &flow.simulation.calls[0], Reason::NoHealthyUpstream, flow.at);
        assert_eq!(caveats.contains(&Caveat::ChangedFacts), has_changed, "{caveats:?}");
    }
}

#[test]
fn a_connect_shows_that_the_name_has_resolved() {
    let (mut scene, app) = call_entry("TLS", NAME, &payloads::tls(HOST));
    let mut up = scene.lab.wire.connect(scene.lab.proxy_process(CLIENT, 0), endpoint("203.0.113.7:8443"));
    scene.lab.wire.establish(&mut up);
    scene.lab.wire.send(&mut up, Sender::Client, &payloads::tls(HOST));
    scene.lab.wire.close(&up, Sender::Server);
    scene.lab.wire.close(&app, Sender::Server);
    let records = scene.records(&[CLIENT]);
    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert_ne!(flow.verdict.reason, Some(Reason::NoHealthyUpstream), "{flow:#?}");
}

#[test]
fn no_healthy_upstream_blames_dns_only_for_a_name() {
    for (address, cause) in [(NAME, Some(Cause::EndpointUnresolved)), (ADDRESS, None)] {
        let (mut scene, mut app) = call_entry("HTTP", address, &payloads::http(HOST));
        let response = payloads::response(503, Some(false), Some(ResponseBody::NoHealthyUpstream));
        scene.lab.wire.send(&mut app, Sender::Server, &response);
        scene.answer(&app, &response, true);
        scene.lab.wire.advance(30 * SECOND);
        scene.answer(&app, &response, false);
        let (records, later) = (scene.records(&[CLIENT]), scene.only_failure(&[CLIENT]));
        for verdict in [&flows(&records)[0].verdict, &later.verdict] {
            assert_eq!((verdict.reason, verdict.cause()), (Some(Reason::NoHealthyUpstream), cause), "{records:#?}");
        }
    }
}
