//! Calls that Cilium's proxy reads because of a policy's HTTP rules.

use super::first::FIRST_UNANSWERED;
use super::{CLIENT, PLAIN, Scene, VIP, details};
use crate::lab::{endpoint, flows, key};
use crate::wire::{Sender, payloads};
use tracer_engine::record::FlowRecord;
use tracer_engine::socket::{Dialogue, FinSender, HttpResponse, Payload, Protocol, ResponseBody};
use tracer_istio::mesh::facts::{
    Fact, Inspection, Kind, LabelSelector, NetworkPolicy, NetworkRule, PluginPolicy, PolicyTerms,
};
use tracer_istio::verdict::{Cause, Class};

fn scene(has_http_rule: bool) -> Scene {
    let (mut scene, mut rule) = (Scene::new(), NetworkRule::default());
    rule.terms.inspection = has_http_rule.then(|| Box::new(Inspection::Http { admits_all: false, digest: 0 }));
    let part = NetworkPolicy::new(key("shop/guard"), LabelSelector::default(), Some(vec![rule]), None);
    let parts = vec![NetworkPolicy { terms: PolicyTerms::of_kind(Kind::CiliumNetworkPolicy), ..part }];
    scene.lab.cluster.facts.push(Fact::CiliumNetworkPolicy(PluginPolicy { key: key("shop/guard"), parts }));
    scene
}

fn proxy_answer(status: u16, body: ResponseBody, is_forwarded: bool) -> Payload {
    let Payload::HttpResponse(head) = payloads::destination_proxy_response(status, body) else { panic!("no response") };
    Payload::HttpResponse(HttpResponse { upstream_service_time: Some(is_forwarded), ..head })
}

fn find_rejections(scene: &Scene, client: &str) -> Vec<FlowRecord> {
    let records = scene.records(&[client]);
    let all = flows(&records).into_iter().cloned().chain(scene.failures(&[client]));
    all.filter(|record| record.verdict.class == Class::Rejected).collect()
}

fn names_rule(record: &FlowRecord) -> bool {
    record.verdict.cause() == Some(Cause::PolicyHttpRule) && details(record).contains("CiliumNetworkPolicy shop/guard")
}

#[test]
fn a_refused_request_names_the_rule() {
    for (has_http_rule, is_forwarded, is_named) in [(true, false, true), (true, true, false), (false, false, false)] {
        for is_first in [true, false] {
            let (mut scene, refusal) =
                (scene(has_http_rule), proxy_answer(403, ResponseBody::PluginDenied, is_forwarded));
            let mut app = scene.lab.connect(PLAIN, "10.244.1.31:8080");
            scene.lab.wire.establish(&mut app);
            scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("old"));
            if is_first {
                scene.lab.wire.send(&mut app, Sender::Server, &refusal);
            } else {
                scene.lab.wire.send(&mut app, Sender::Server, &payloads::app_response(200));
                scene.lab.wire.advance(3 * super::SECOND);
            }
            scene.answer(&app, &refusal, is_first);
            let found = find_rejections(&scene, PLAIN);
            assert!(found.len() == usize::from(is_named) && found.iter().all(names_rule), "{is_first} {found:#?}");
        }
    }
}

#[test]
fn a_failed_mesh_handshake_names_the_rule() {
    for has_http_rule in [true, false] {
        let mut scene = scene(has_http_rule);
        let mut app = scene.lab.connect_captured(CLIENT, VIP);
        scene.lab.wire.send(&mut app, Sender::Client, &payloads::http("web"));
        let mut upstream = scene.lab.wire.connect(scene.lab.proxy_process(CLIENT, 0), endpoint("10.244.1.20:8080"));
        scene.lab.wire.establish(&mut upstream);
        scene.lab.wire.send(&mut upstream, Sender::Client, &payloads::mesh_tls("web.shop.svc.cluster.local", 80));
        scene.lab.wire.send(&mut upstream, Sender::Server, &proxy_answer(400, ResponseBody::Other, false));
        let dialogue =
            Dialogue { protocol: Protocol::Tls, turns: 2, first_received: 150, open_requests: 0, ..FIRST_UNANSWERED };
        scene.end(&upstream, FinSender::Peer, dialogue);
        let error = proxy_answer(503, ResponseBody::UpstreamConnectionFailure, false);
        scene.lab.wire.send(&mut app, Sender::Server, &error);
        scene.answer(&app, &error, true);
        let found = find_rejections(&scene, CLIENT);
        assert!(!found.is_empty() && found.iter().all(|record| names_rule(record) == has_http_rule), "{found:#?}");
    }
}
