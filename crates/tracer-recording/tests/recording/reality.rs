//! Compares predictions with what real Envoys did. The tapes `basic`, `strict` and `registry-only` have the same calls.
//!
//! The mesh `strict` differs from `basic` by one object. The test predicts the verdicts that the calls of `basic` would
//! get if this object were applied. These predictions must match the verdicts on the tape `strict`. The mesh
//! `registry-only` also differs by one object, and is tested like `strict`.

use jiff::SignedDuration;
use std::collections::HashMap;
use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use tracer_engine::record::Reporter;
use tracer_istio::impact::{ChangedFacts, DistinctConnection, WorkloadPods};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Class, Reason};
use tracer_objects::{FactsLocation, IstioInstallation, Manifests};
use tracer_recording::inventory::{Inventory, LastVerdict, SharedInventory};
use tracer_recording::replay::Replay;
use tracer_recording::tape::{TapeHeader, TapeReader};

const STRICT: &str = "
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system}
spec: {mtls: {mode: STRICT}}
";

const REGISTRY_ONLY: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: "outboundTrafficPolicy:\n  mode: REGISTRY_ONLY\n"
"#;

#[test]
fn predicts_what_happens_with_strict() {
    assert_eq!(compare("strict", STRICT), 54);
}

#[test]
fn predicts_what_happens_with_registry_only() {
    assert_eq!(compare("registry-only", REGISTRY_ONLY), 53);
}

/// Predicts the verdict that each connection of `basic` gets after the change. Compares each prediction with the
/// verdict that this connection really got on the tape `mesh`. Returns the number of comparisons.
fn compare(mesh: &str, change: &str) -> usize {
    let (before, mut index, as_of) = replay("basic");
    let (reality, ..) = replay(mesh);
    let mut manifests = Manifests::default();
    manifests.add_text(&FactsLocation::Stdin, change, "default", &IstioInstallation::default()).expect("a manifest");
    let pods = WorkloadPods::new(&index);
    let calls: Vec<_> = before
        .keys()
        .map(|connection| (connection, connection.to_call(&index, &pods, None).expect("all pods run")))
        .collect();
    let changed = ChangedFacts::new(&mut index, &manifests.deltas, as_of).expect("a valid change");
    let mut compared = 0;
    let mut wrong = Vec::new();
    for (connection, call) in calls {
        let Some(observed) = reality.get(connection).filter(|verdict| is_predictable(**verdict)) else { continue };
        compared += 1;
        let predicted = changed.predict(&call).verdict;
        let is_possible = predicted.candidates.iter().any(|candidate| Some(candidate.reason) == observed.reason);
        if predicted.reason != observed.reason && !is_possible {
            wrong.push(format!("{connection:?}\n  predicted {predicted:?}\n  observed {observed:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    compared
}

/// Returns whether this verdict can be predicted from the configuration. `AppMtls` cannot be predicted, because the
/// configuration does not show whether an application has a certificate of the mesh.
fn is_predictable(verdict: LastVerdict) -> bool {
    verdict.class != Class::Undetermined && verdict.reason != Some(Reason::AppMtls)
}

fn open_tape(mesh: &str) -> (TapeHeader, TapeReader<BufReader<File>>) {
    let tape = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/data/tapes").join(mesh).join("input.jsonl");
    let reader = TapeReader::open(BufReader::new(File::open(tape).expect("the tape"))).expect("a tape");
    (reader.header().clone(), reader)
}

/// Returns the connections of a tape with their last verdicts, the facts at the end of the tape, and the time of these
/// facts.
fn replay(mesh: &str) -> (HashMap<DistinctConnection, LastVerdict>, Index, Ktime) {
    let (header, reader) = open_tape(mesh);
    let mut replay = Replay::new(&header, reader);
    let mut inventory = Inventory::new(1000, header.boot);
    for record in &mut replay {
        let record = record.expect("a readable tape");
        record.flow().and_then(|flow| inventory.add_flow(flow, record.time()));
    }
    let seen = inventory.iter().filter(|(_, reporter, _)| *reporter == Reporter::Source);
    let verdicts = seen.map(|(connection, _, stats)| (connection, stats.verdict)).collect();
    let (index, as_of) = replay.into_facts();
    (verdicts, index, as_of)
}

/// For speed, a `SharedInventory` counts the flows of recent connections in a cache. A plain `Inventory` has no such
/// cache. Both must arrive at the same counts.
#[test]
fn counts_recent_connections_like_all_others() {
    for mesh in ["basic", "demo"] {
        let (header, reader) = open_tape(mesh);
        let records: Vec<_> = Replay::new(&header, reader).collect::<Result<_, _>>().expect("a readable tape");
        let (mut plain, shared) =
            (Inventory::new(1000, header.boot), SharedInventory::new(Inventory::new(1000, header.boot)));
        for round in 0..5 {
            for record in &records {
                let Some(flow) = record.flow() else { continue };
                let at = record.time() + SignedDuration::from_hours(round);
                let pods = (plain.add_flow(flow, at), shared.add_flow(flow, at));
                // `add_flow` returns the key of the client's pod if the inventory still needs a copy of that pod. Both
                // inventories must return the same key, except that `SharedInventory` returns `None` for a connection
                // that is in its cache.
                assert!(pods.0 == pods.1 || pods.1.is_none(), "{pods:?}");
            }
            // `lock` moves the counts from the cache to the inventory.
            if round == 2 {
                drop(shared.lock());
            }
        }
        let connections = |inventory: &Inventory| -> HashMap<_, _> {
            inventory.iter().map(|(connection, reporter, stats)| ((connection, reporter), *stats)).collect()
        };
        assert!(plain.iter().any(|(.., stats)| stats.count >= 5), "no connection was made again");
        assert_eq!(connections(&plain), connections(&shared.lock()), "{mesh}");
    }
}
