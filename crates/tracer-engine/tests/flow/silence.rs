//! Connections without any payload: a stall, or an unused connection of a pool.

use crate::lab::{Cluster, Lab, flows};
use crate::wire::{Sender, payloads};
use std::time::Duration;
use tracer_engine::record::FlowRecord;
use tracer_istio::verdict::{CandidateReason, Cause, Class, Reason};

const CLIENT: &str = "shop/cart-0";

/// Returns a mesh with a Service whose port names no protocol.
fn mesh(port: u16, target_port: u16) -> Lab {
    let cluster =
        Cluster::new(&["istio-system", "shop"]).sidecar(CLIENT, "10.244.1.10").sidecar("shop/db-0", "10.244.1.20");
    Lab::new(cluster.vip("shop/db", "10.96.0.5", &[("db-0", "10.244.1.20")], &[("db", port, target_port)]))
}

/// Returns the record of a silent connection that its client closes after this many seconds.
fn stay_silent(mut lab: Lab, port: u16, seconds: u64) -> FlowRecord {
    let app = lab.connect_captured(CLIENT, &format!("10.96.0.5:{port}"));
    lab.wire.advance(Duration::from_secs(seconds));
    lab.wire.close(&app, Sender::Client);
    let records = lab.records_of_all();
    let mut own = flows(&records).into_iter().filter(|flow| flow.client.port == app.client.local.port);
    let flow = own.next().expect("a record").clone();
    assert_eq!(own.next(), None);
    flow
}

#[test]
fn the_port_shows_whether_the_client_waits_for_a_greeting() {
    use Reason::{NoPayload, ServerFirstStall};
    let rows =
        [(6379, 6379, NoPayload), (7000, 5432, NoPayload), (3307, 3306, ServerFirstStall), (80, 25, ServerFirstStall)];
    for (port, target_port, reason) in rows {
        for seconds in [8, 12, 600] {
            let flow = stay_silent(mesh(port, target_port), port, seconds);
            assert_eq!(flow.verdict.reason, Some(reason), "{port} for {seconds} s");
        }
    }
}

#[test]
fn a_client_that_gives_up_on_an_unknown_port_has_stalled() {
    let flow = stay_silent(mesh(7000, 7000), 7000, 10);
    assert_eq!((flow.verdict.class, flow.verdict.reason), (Class::Rejected, Some(Reason::ServerFirstStall)));
}

#[test]
fn a_connection_to_a_web_port_is_unused_unless_its_client_gives_up() {
    for (seconds, reason) in [(8, Reason::ServerFirstStall), (60, Reason::NoPayload)] {
        assert_eq!(stay_silent(mesh(80, 8080), 80, seconds).verdict.reason, Some(reason));
    }
}

#[test]
fn a_patient_client_on_an_unknown_port_is_undetermined_and_gets_the_fix() {
    let flow = stay_silent(mesh(7000, 7000), 7000, 60);
    let reasons: Vec<_> = flow.verdict.candidates.iter().map(|candidate| candidate.reason).collect();
    assert_eq!((flow.verdict.class, reasons), (Class::Undetermined, vec![Reason::ServerFirstStall, Reason::NoPayload]));
    let stall = CandidateReason { reason: Reason::ServerFirstStall, cause: Some(Cause::SourceSniffs) };
    assert_eq!(flow.reason_to_repair(), Some(stall));
}

/// Opens a connection on which the client speaks after this many seconds, and gets an answer.
fn speak_after(lab: &mut Lab, seconds: u64) {
    let mut app = lab.connect_captured(CLIENT, "10.96.0.5:7000");
    lab.wire.advance(Duration::from_secs(seconds));
    lab.wire.send(&mut app, Sender::Client, &payloads::OTHER);
    let mut up = lab.connect_upstream(CLIENT, "10.244.1.20:7000", "shop/db-0");
    lab.wire.send(&mut up, Sender::Client, &payloads::mesh_tls("db.shop.svc.cluster.local", 7000));
    lab.wire.send(&mut app, Sender::Server, &payloads::OTHER);
    lab.wire.advance(Duration::from_secs(3));
}

#[test]
fn a_client_that_speaks_late_is_never_rejected() {
    let delivered = Some(Reason::ServiceVipTcp);
    for (seconds, expected) in [(8, vec![delivered]), (60, vec![None, delivered])] {
        let mut lab = mesh(7000, 7000);
        speak_after(&mut lab, seconds);
        let reasons: Vec<_> = flows(&lab.records_of_all()).iter().map(|flow| flow.verdict.reason).collect();
        assert_eq!(reasons, expected);
    }
}

#[test]
fn a_client_that_speaks_first_on_another_connection_waits_for_nothing() {
    let mut lab = mesh(7000, 7000);
    speak_after(&mut lab, 0);
    assert_eq!(stay_silent(lab, 7000, 8).verdict.reason, Some(Reason::NoPayload));
}
