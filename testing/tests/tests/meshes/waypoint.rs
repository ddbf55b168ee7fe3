//! Calls through waypoints, which are real Envoys. A call involves up to three pods: client, waypoint and destination.
//! The test records one tape of all calls. It replays this tape several times, each time as if a different subset of
//! the pods ran on the daemon's node.

use crate::assert_none_wrong;
use crate::mesh_run::{MeshRun, PodNetns, is_cut_request, replay_node};
use crate::score::Score;
use std::collections::BTreeSet;
use std::time::Duration;
use tracer_api::Record;
use tracer_lab::MeshOptions;

/// The ID of the call whose waypoint has no pod. If the waypoint had a ready pod in the past, ztunnel closes the
/// connection. Otherwise, ztunnel bypasses the waypoint, and the call may fail later. The facts do not show which case
/// applies.
const WITHOUT_POD: &str = "idle";
/// The IDs of the calls to ports on which no application listens. The source's node sees only that the waypoint got no
/// answer.
const NOT_LISTENING: [&str; 2] = ["http-off", "tcp-off"];

const CLIENTS: [&str; 2] = ["client-0", "guest-0"];
const WAYPOINTS: [&str; 2] = ["waypoint-0", "for-pods-0"];
const DESTINATIONS: [&str; 4] = ["web-0", "next-0", "solo-0", "plain-0"];

/// The record of the waypoint's plaintext connection to `plain-0`, a pod outside the mesh. The waypoint reaches all
/// other destinations through tunnels, which get no records of their own.
const TO_PLAIN_POD: &str = "source: waypoint-0 to plain-0:8080, from-gateway, none";

/// The distinct records of a node that has the destinations, but not the clients.
const ARRIVALS: [&str; 13] = [
    "destination: waypoint-0 to web-0:8080, from-gateway, mutual-tls",
    "destination: waypoint-0 to web-0:9000, from-gateway, mutual-tls",
    "destination: waypoint-0 to web-0:2525, from-gateway, mutual-tls",
    "destination: waypoint-0 to web-0:7000, app-not-listening, mutual-tls",
    "destination: waypoint-0 to web-0:7001, app-not-listening, mutual-tls",
    "destination: waypoint-0 to next-0:8080, from-gateway, mutual-tls",
    "destination: for-pods-0 to solo-0:8080, from-gateway, mutual-tls",
    "destination: for-pods-0 to solo-0:9000, from-gateway, mutual-tls",
    // The failure of the call `http-app-503`.
    "destination: waypoint-0 to web-0:8080, application-error",
    // The call `denied-tcp` causes this record. On a TCP port, the waypoint connects to the destination before it
    // checks its policies. The waypoint then denies the call, and sends nothing on that connection.
    "destination: waypoint-0 to web-0:9000, no-payload, unknown",
    // These calls bypass the waypoints.
    "destination: guest-0 to web-0:8080, ambient-hbone, mutual-tls",
    "destination: guest-0 to solo-0:8080, ambient-hbone, mutual-tls",
    "destination: client-0 to next-0:8080, ambient-hbone, mutual-tls",
];

#[test]
fn calls_have_their_verdicts_on_every_node() {
    // In its first two seconds, a daemon does not report calls that reach an application through a tunnel (see
    // `PROXY_DISCOVERY`). To let this time pass, `calls.jsonl` begins with 16 calls that reach no application. At one
    // call every 150 ms, they take more than two seconds.
    let interval = Duration::from_millis(150);
    let mut run =
        MeshRun::with("waypoint", "waypoint", &MeshOptions::default(), interval, |mesh| mesh.calls().to_vec());
    // Alone, this call stalls. Here its client sends `auto-http` to the same address, so it looks like an unused
    // connection of a pool.
    let unused = &mut run.calls.iter_mut().find(|tested| tested.call.id == "auto-silent").unwrap().call.truth;
    (unused.class, unused.reason) = ("undetermined".to_owned(), "no-payload".to_owned());
    (unused.causes, unused.security) = (Vec::new(), None);
    let hidden_from_source = [&NOT_LISTENING[..], &[WITHOUT_POD]].concat();
    let all = replay(&run, &[&CLIENTS, &WAYPOINTS, &DESTINATIONS]);
    let source = replay(&run, &[&CLIENTS]);
    let with_waypoints = replay(&run, &[&CLIENTS, &WAYPOINTS]);
    let scores = [
        score(&run, "all pods", &all, &[WITHOUT_POD]),
        score(&run, "the source alone", &source, &hidden_from_source),
        score(&run, "the source and the waypoint", &with_waypoints, &hidden_from_source),
    ];
    assert_none_wrong(scores, &run);

    // Each call has one record at its source, and tunnels have no records. The only other record is `TO_PLAIN_POD`, on
    // a node with the waypoints.
    let of_no_call = |records: &[Record]| -> Vec<String> {
        let others = records.iter().filter(|record| !run.calls.iter().any(|tested| tested.has_record(record)));
        others.map(describe).collect()
    };
    assert_eq!(of_no_call(&all), [TO_PLAIN_POD]);
    assert_eq!(of_no_call(&source), [""; 0]);
    assert_eq!(of_no_call(&with_waypoints), [TO_PLAIN_POD]);
    assert_eq!(of_no_call(&replay(&run, &[&WAYPOINTS])), [TO_PLAIN_POD]);

    let arrivals = |pods: &[&[&str]]| BTreeSet::from_iter(of_no_call(&replay(&run, pods)));
    let expected = |last: &str| ARRIVALS.into_iter().chain([last]).map(str::to_owned).collect();
    assert_eq!(arrivals(&[&DESTINATIONS]), expected("destination: waypoint-0 to plain-0:8080, from-gateway, none"));
    assert_eq!(arrivals(&[&WAYPOINTS, &DESTINATIONS]), expected(TO_PLAIN_POD));
}

/// Returns the records of a node with these pods, the newest first. Leaves out the records of unanswered SYNs, which
/// have no verdict yet.
fn replay(run: &MeshRun, pods: &[&[&str]]) -> Vec<Record> {
    let on_node: Vec<&PodNetns> = run.pods.iter().filter(|pod| pods.concat().contains(&pod.name.pod())).collect();
    let mut records = replay_node(&run.tape, &on_node, &run.pods);
    records.retain(|record| record.outcome != "still-connecting");
    records
}

/// Checks that each call has exactly one flow record, with the expected verdict. `hidden` has the IDs of the calls whose
/// failure this node cannot explain. For these calls, it is enough that the expected verdict is among the candidates.
fn score(run: &MeshRun, perspective: &str, records: &[Record], hidden: &[&str]) -> Score {
    let mut score = Score::new("waypoint", perspective);
    for tested in &run.calls {
        let own = records.iter().filter(|record| tested.has_record(record));
        let (cut, own): (Vec<_>, Vec<_>) = own.partition(|record| is_cut_request(record));
        assert!(cut.is_empty() || tested.result.status.is_none(), "{perspective}: {}: {cut:#?}", tested.call.id);
        let (failures, own): (Vec<_>, Vec<_>) = own.into_iter().partition(|record| record.scope == "failure");
        assert!(own.len() <= 1, "{perspective}: {} has several records: {own:#?}", tested.call.id);
        // An error status that the flow's verdict does not stand for has a record of its own.
        let is_counted = own.iter().any(|flow| flow.class == "rejected" || flow.symptom.is_some());
        let expected = tested.result.status.filter(|status| *status >= 500 && !is_counted);
        let statuses: Vec<_> = failures.iter().map(|record| record.failure.as_ref()?.status).collect();
        assert_eq!(statuses, Vec::from_iter(expected.map(Some)), "{perspective}: {}: {failures:#?}", tested.call.id);
        match own.first() {
            Some(record) if expected.is_some() => score.check_not_wrong(tested, record),
            Some(record) if hidden.contains(&tested.call.id.as_str()) => score.check_not_wrong(tested, record),
            record => score.check(tested, record.copied()),
        }
    }
    score
}

fn describe(record: &Record) -> String {
    let Record { reporter, client, server, reason, security, .. } = record;
    let [from, to] = [&client.pod, &server.pod].map(|pod| pod.as_deref().unwrap_or("no pod"));
    if let Some(symptom) = record.symptom.as_ref().filter(|_| record.scope == "failure") {
        return format!("{reporter}: {from} to {to}:{}, {}", server.port, symptom.code);
    }
    format!("{reporter}: {from} to {to}:{}, {}, {security}", server.port, reason.as_deref().unwrap_or("no reason"))
}
