//! The mesh `ambient`, with the stand-in for ztunnel (`tracer_lab::ztunnel`).

use crate::mesh_run::{MeshRun, TestedCall, is_refused_in_tunnel, replay_pod, replay_pod_after_start};
use crate::{check_calls, check_run};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tracer_api::Record;
use tracer_lab::CallOrigin;

#[test]
fn usual_calls() {
    let run = MeshRun::with_all_calls("ambient");
    check_run("ambient", &run);
    check_tunnelled_calls_at_destination(&run);

    // 130 calls are open at the same time, and a tunnel carries at most 100. So they need two tunnels.
    let many = run.calls.iter().filter(|tested| tested.call.id.starts_with("many-"));
    let legs = many.flat_map(|tested| &run.record_of(tested).expect("a record").legs);
    let tunnels: BTreeSet<&str> = legs.filter(|leg| leg.kind == "upstream").map(|leg| &*leg.client).collect();
    assert_eq!(tunnels.len(), 2, "{tunnels:?}");

    for tested in run.calls.iter().filter(|tested| matches!(tested.call.from, CallOrigin::Node(_))) {
        assert_eq!(run.record_of(tested).expect("a record").traffic, "probe", "{}", tested.call.id);
    }
}

#[test]
fn calls_that_start_at_once() {
    check_calls("ambient, burst", &MeshRun::with_scenario("ambient", "burst", Duration::ZERO));
}

#[test]
fn network_policy_blocks_tunnels() {
    let run = MeshRun::with_scenario("ambient", "network-policy", Duration::from_millis(300));
    check_calls("ambient, NetworkPolicy", &run);
}

/// Shows why the source's node alone cannot report `app-not-listening` for a call in a tunnel. One call goes to a port
/// without a listener. The other goes to an application that accepts the connection and closes it at once. The two
/// calls have different verdicts, but the source's kernel shows the same for both.
#[test]
fn source_cannot_distinguish_a_refusal_in_a_tunnel_from_a_close() {
    let run = MeshRun::with_scenario("ambient", "unanswered-in-tunnel", Duration::from_millis(300));
    let [_opens_tunnel, refused, closed] = &run.calls[..] else { panic!("the scenario has three calls") };
    let reason = |tested| run.record_of(tested).and_then(|record| record.reason.as_deref());
    assert_eq!([reason(refused), reason(closed)], [Some("app-not-listening"), Some("ambient-hbone")]);

    let source = run.pods.iter().find(|pod| refused.is_from(pod)).expect("the client's pod");
    let records = replay_pod(&run.tape, source, &run.pods);
    let seen = |tested: &TestedCall| {
        let record = records.iter().find(|record| tested.has_record(record)).expect("a record");
        let evidence: Vec<&str> = record.evidence.iter().map(|seen| &*seen.says).collect();
        (&*record.class, &*record.outcome, record.bytes_sent, record.bytes_received, evidence)
    };
    assert_eq!(seen(refused), seen(closed));
    assert_eq!(seen(refused).0, "undetermined");
}

/// Checks how the destination's node reports calls that arrive through tunnels. The daemon on this node does not see
/// the sockets of the client's pod.
///
/// The other tests match a record to its call by the client's port or by the TCP handshake. A tunnel hides both from
/// the destination's node, so this function cannot match records to calls. Instead, it compares how often each client
/// has each verdict.
fn check_tunnelled_calls_at_destination(run: &MeshRun) {
    let mut expected: BTreeMap<String, usize> = BTreeMap::new();
    for tested in &run.calls {
        let TestedCall { call, result } = tested;
        let record = run.record_of(tested).expect("a record");
        // Skip calls in which a pod reaches itself through a Service. For these calls, the destination's node sees the
        // source too.
        let is_own_pod = result.receivers.iter().any(|pod| call.from == CallOrigin::Pod(pod.clone()));
        // The destination's node can recognize a denied call only by an unused tunnel: a new tunnel that leads to no
        // connection to the application. In this mesh, only the call `amb-denied-new-tunnel` leaves such a tunnel.
        let is_visible =
            call.truth.reason == "ambient-hbone" || is_refused_in_tunnel(record) || call.id == "amb-denied-new-tunnel";
        if is_visible && !is_own_pod {
            let cause = call.truth.causes.first();
            let verdict = format!("{}: {} {} {cause:?} mutual-tls", call.from, call.truth.class, call.truth.reason);
            *expected.entry(verdict).or_default() += 1;
        }
    }
    let is_tunnelled =
        |record: &Record| record.reporter == "destination" && record.evidence.iter().any(|seen| seen.kind == "hbone");
    let records = run.pods.iter().flat_map(|pod| replay_pod_after_start(&run.tape, pod, &run.pods));
    let mut found: BTreeMap<String, usize> = BTreeMap::new();
    for Record { client, class, reason, cause, security, .. } in records.filter(is_tunnelled) {
        let [namespace, pod] = [client.namespace, client.pod].map(Option::unwrap_or_default);
        let reason = reason.as_deref().unwrap_or_default();
        *found.entry(format!("{namespace}/{pod}: {class} {reason} {cause:?} {security}")).or_default() += 1;
    }
    assert_eq!(found, expected);
}
