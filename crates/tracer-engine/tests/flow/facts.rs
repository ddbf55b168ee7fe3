//! Tests how the engine keeps facts, and what it reports about them.

#[expect(dead_code, reason = "the tests of tracer-istio use the rest")]
#[path = "../../../tracer-istio/tests/walk/mesh.rs"]
pub(crate) mod mesh;

use mesh::{Mesh, addr, config_map, key};
use std::time::Duration;
use tracer_engine::record::{Attribution, Record};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Enrolment, Fact, Kind, MeshConfig, Timestamp};
use tracer_istio::net::Ktime;

fn at(seconds: u64) -> Ktime {
    Ktime(0) + Duration::from_secs(seconds)
}

/// The index remembers which deleted pod last had an address. Without a time limit, these pods would stay in memory for
/// ever.
#[test]
fn the_engine_forgets_former_owners_after_an_hour() {
    let mut engine = Engine::new(EngineConfig::default());
    let mut apply = |seconds, delta| {
        engine.handle(Input::Facts { at: at(seconds), delta }, &mut |_| {});
        match engine.index().resolve(addr("10.0.0.5"), at(15)) {
            Attribution::Pod(identity) => format!("pod {}", identity.pod),
            other => format!("{other:?}"),
        }
    };
    let mut mesh = Mesh::new();
    mesh.pod_with("app/a", "10.0.0.5", |pod| pod.created = Timestamp(10));
    apply(10, Delta::Upsert(Box::new(mesh.facts.remove(0))));
    assert_eq!(apply(20, Delta::Remove(Kind::Pod, key("app/a"))), "pod app/a");
    assert_eq!(apply(3000, Delta::Synced(Kind::Node)), "pod app/a");
    assert!(!apply(4500, Delta::Synced(Kind::Service)).contains("app/a"));
}

#[test]
fn a_revision_is_missing_if_it_has_pods_but_no_mesh_configuration() {
    let mut engine = Engine::new(EngineConfig::default());
    let mut mesh = Mesh::new();
    for name in ["a", "b"] {
        mesh.pod_with(&format!("app/{name}"), "10.0.0.8", |pod| {
            if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
                proxy.revision = Some("canary".into());
            }
        });
    }
    let mut missing_after = |delta: Delta| {
        let mut missing = None;
        engine.handle(Input::Facts { at: Ktime(2), delta }, &mut |record| {
            if let Record::Facts(facts) = record
                && facts.kind == Kind::MeshConfig
            {
                missing = Some(facts.unread);
            }
        });
        missing
    };
    let upsert = |fact: &Fact| Delta::Upsert(Box::new(fact.clone()));
    assert_eq!(missing_after(upsert(&mesh.facts[0])), Some(1));
    assert_eq!(missing_after(upsert(&mesh.facts[1])), None, "the number of missing revisions stays the same");
    assert_eq!(missing_after(upsert(&config_map("canary", MeshConfig::default()))), Some(0));
    let config = key("istio-system/istio-canary");
    assert_eq!(missing_after(Delta::Remove(Kind::MeshConfig, config)), Some(1));
    assert_eq!(missing_after(Delta::Remove(Kind::Pod, mesh.facts[0].key())), None);
    assert_eq!(missing_after(Delta::Remove(Kind::Pod, mesh.facts[1].key())), Some(0));
}

/// Pods can name any number of revisions that do not exist. To limit its memory, the index remembers only a few of
/// these revisions.
#[test]
fn limits_the_number_of_missing_revisions() {
    let mut engine = Engine::new(EngineConfig::default());
    let mut most = 0;
    for number in 0..200 {
        let mut mesh = Mesh::new();
        mesh.pod_with(&format!("app/pod-{number}"), "10.0.0.8", |pod| {
            if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
                proxy.revision = Some(format!("invented-{number}").into());
            }
        });
        let delta = Delta::Upsert(Box::new(mesh.facts.remove(0)));
        engine.handle(Input::Facts { at: Ktime(2), delta }, &mut |record| {
            if let Record::Facts(facts) = record {
                most = most.max(facts.unread);
            }
        });
    }
    assert_eq!(most, 20);
}
