//! The first calls of a pod on a node without pod CIDRs. Until its address is reported, only the cgroup shows that the
//! client is a pod.

use crate::lab::{Cluster, Lab, flows, key};
use crate::wire::Sender;
use std::time::Duration;
use tracer_engine::record::Attribution;
use tracer_engine::socket::CgroupOwner;
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Fact};
use tracer_istio::net::{CgroupId, Ktime};
use tracer_istio::verdict::Reason;

const NEW: &str = "shop/new-0";

/// The stall begins and ends while the flow waits for the pod's address.
#[test]
fn reports_a_call_that_ended_before_its_pod_had_an_address() {
    let cluster = Cluster::new(&["shop"]).sidecar(NEW, "172.20.0.7").sidecar("shop/mail-0", "172.20.0.8");
    let endpoints = [("mail-0", "172.20.0.8")];
    let mut lab = Lab::new(cluster.headless("shop/mail", &endpoints, &[("intake", 2525, 2525)]));
    let app = lab.connect_captured(NEW, "172.20.0.8:2525");
    lab.wire.advance(Duration::from_secs(6));
    lab.wire.close(&app, Sender::Client);
    let is_new_pod = |delta: &Delta| matches!(delta.fact(), Some(Fact::Pod(pod)) if pod.key == key(NEW));
    let (late, early): (Vec<_>, Vec<_>) = lab.cluster.deltas().into_iter().partition(is_new_pod);
    let Some(Fact::Pod(mut pod)) = late[0].fact().cloned() else { panic!("{late:?}") };
    pod.uid = "new".into();

    let (at, cgroup) = (Ktime(1), CgroupId(lab.netns(NEW).into()));
    let mut inputs: Vec<_> = early.into_iter().map(|delta| Input::Facts { at, delta }).collect();
    inputs.push(Input::CgroupOwner(CgroupOwner { at, cgroup, pod: Some("new".into()) }));
    inputs.extend(lab.wire.events.iter().cloned().map(Input::Socket));
    let reported = lab.wire.events.last().expect("an event").at + Duration::from_secs(1);
    inputs.push(Input::Tick(reported));
    inputs.push(Input::Facts { at: reported, delta: Delta::Upsert(Box::new(Fact::Pod(pod))) });
    inputs.push(Input::Tick(reported + Duration::from_secs(1)));
    let (mut engine, mut records) = (Engine::new(EngineConfig::default()), Vec::new());
    for input in inputs {
        engine.handle(input, &mut |record| records.push(record));
    }

    let [flow] = flows(&records)[..] else { panic!("{records:#?}") };
    assert!(matches!(&flow.client.identity, Attribution::Pod(pod) if pod.pod == key(NEW)), "{flow:#?}");
    assert_eq!(flow.verdict.reason, Some(Reason::ServerFirstStall), "{flow:#?}");
}
