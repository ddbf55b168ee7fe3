//! Pods whose user IDs are shifted in the kernel, although no user namespace owns their network namespace.

use crate::lab::{Cluster, Lab, endpoint, flows};
use crate::wire::{Process, Sender, payloads};
use std::time::Duration;
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::verdict::{Cause, Reason};

const CLIENT: &str = "shop/cart-0";
const SERVER: &str = "shop/db-0";
const DELIVERED: (Option<Reason>, Option<Cause>) = (Some(Reason::ServiceVipTcp), None);

fn lab() -> Lab {
    let cluster = Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar(SERVER, "10.244.1.20");
    Lab::new(
        cluster.vip("shop/db", "10.96.0.5", &[("db-0", "10.244.1.20")], &[("tcp", 7000, 7000)]).mtls(MtlsMode::Strict),
    )
}

fn call_through_sidecar(lab: &mut Lab) {
    let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:7000", SERVER);
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("db.shop.svc.cluster.local", 7000));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.close(&app, Sender::Client);
    lab.wire.close(&up, Sender::Client);
    lab.wire.advance(Duration::from_secs(3));
}

/// Returns the verdicts after `change` has replaced the user of every socket.
fn verdicts(mut lab: Lab, change: impl Fn(u32) -> u32) -> Vec<(Option<Reason>, Option<Cause>)> {
    for event in &mut lab.wire.events {
        event.socket.owner.uid = change(event.socket.owner.uid);
    }
    flows(&lab.records_of(&[CLIENT])).iter().map(|flow| (flow.verdict.reason, flow.verdict.cause())).collect()
}

#[test]
fn the_listener_of_the_sidecar_shows_its_user() {
    for shift in [0, 65_536, 100_000, 30 * 65_536] {
        let mut lab = lab();
        call_through_sidecar(&mut lab);
        let bypassing = Process { uid: 1337, ..lab.app_process(CLIENT) };
        let mut call = lab.wire.connect(bypassing, endpoint("10.244.1.20:7000"));
        lab.accept_at(&mut call, SERVER);
        lab.wire.send(&mut call, Sender::Client, &payloads::OTHER);
        lab.wire.reset(&call, Sender::Server);
        let bypassed = (Some(Reason::PlaintextToStrict), Some(Cause::ProxyUid));
        assert_eq!(verdicts(lab, |uid| uid + shift), [DELIVERED, bypassed], "shifted by {shift}");
    }
}

#[test]
fn an_application_with_the_user_of_a_shifted_sidecar_stays_an_application() {
    let mut lab = lab();
    call_through_sidecar(&mut lab);
    call_through_sidecar(&mut lab);
    assert_eq!(verdicts(lab, |uid| if uid == 1337 { uid } else { 65_536 + 1337 }), [DELIVERED; 2]);
}
