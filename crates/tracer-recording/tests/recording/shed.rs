//! Replays the recorded tapes as if their pods had been past their budget: seeded sets of sockets are left out, or are
//! announced only at their failure. No record may then claim what the whole tape contradicts.

use std::collections::{HashMap, HashSet};
use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};
use tracer_api::{Line, Record};
use tracer_engine::socket::{KernelEvent, ShedCounts, ShedEvent, SocketChange, SocketEvent};
use tracer_istio::net::Cookie;
use tracer_recording::replay::Replay;
use tracer_recording::tape::{TapeHeader, TapeInput, TapeReader};

const SEEDS: u64 = 4;

fn list_tapes(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let is_tape = |path: &Path| path.extension().is_some_and(|own| own == "tape") || path.ends_with("input.jsonl");
    paths
        .flat_map(|path| if path.is_dir() { list_tapes(&path) } else { Vec::from_iter(is_tape(&path).then_some(path)) })
        .collect()
}

fn replay(header: &TapeHeader, inputs: Vec<TapeInput>) -> Vec<Record> {
    let lines = Replay::new(header, inputs.into_iter().map(Ok)).map(|output| output.unwrap().line().clone());
    let to_record = |line| if let Line::Record(record) = line { Some(*record) } else { None };
    lines.filter_map(|line| to_record(tracer_api::read_line(&line).unwrap())).collect()
}

/// Returns whether the probes announce a socket at this event.
fn may_be_failure(change: &SocketChange) -> bool {
    match change {
        SocketChange::Closed(close) => close.reset.is_some() || close.timed_out,
        SocketChange::Connected { .. } | SocketChange::Accepted { .. } | SocketChange::FirstBytes { .. } => false,
        _ => true,
    }
}

/// Leaves out a share of the new sockets. With `announces`, their events come back at their first failure.
fn shed_sockets(inputs: &[TapeInput], seed: u64, announces: bool) -> Vec<TapeInput> {
    let (mut random, mut is_quiet, mut shed) = (seed, HashMap::<Cookie, bool>::new(), Vec::new());
    for input in inputs {
        let TapeInput::Kernel(KernelEvent::Socket(event @ SocketEvent { at, socket, change })) = input else {
            shed.push(input.clone());
            continue;
        };
        let is_quiet = is_quiet.entry(socket.cookie).or_insert_with(|| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let is_new = matches!(change, SocketChange::Connected { .. } | SocketChange::Accepted { .. });
            let is_quiet = is_new && (random >> 33).is_multiple_of(2 + seed % 3);
            let (netns, cgroup, ip, counts) =
                (socket.owner.netns, socket.owner.cgroup, socket.local.ip, ShedCounts::default());
            let marker = ShedEvent { at: *at, netns, cgroup, ip, counts, casts_doubt: true, hides_peers: false };
            shed.extend(is_quiet.then_some(TapeInput::Kernel(KernelEvent::Shed(marker))));
            is_quiet
        });
        if *is_quiet && announces && may_be_failure(change) {
            *is_quiet = false;
            shed.push(TapeInput::Kernel(KernelEvent::Socket(SocketEvent {
                change: SocketChange::Found(None),
                ..event.clone()
            })));
        }
        shed.extend((!*is_quiet).then(|| input.clone()));
    }
    shed
}

fn is_failed(record: &Record) -> bool {
    record.gap().is_none() && (record.class == "rejected" || record.symptom.is_some())
}

/// Returns the claims of `shed` that `whole` contradicts.
fn find_false_claims<'r>(whole: &[Record], shed: &'r [Record], has_error_answer: bool) -> Vec<&'r Record> {
    let failed_ids: HashSet<&str> = whole.iter().filter(|own| own.has_problem()).map(|own| &*own.id).collect();
    let mut by_leg: HashMap<&str, Vec<&Record>> = HashMap::new();
    for (leg, record) in whole.iter().flat_map(|record| record.legs.iter().map(move |leg| (leg, record))) {
        by_leg.entry(&leg.client).or_default().push(record);
    }
    let has_any =
        |test: fn(&Record) -> bool, like: &Record| whole.iter().any(|own| test(own) && own.traffic == like.traffic);
    let is_false = |record: &&Record| {
        let same: Vec<&Record> =
            record.legs.iter().filter_map(|leg| by_leg.get(&*leg.client)).flatten().copied().collect();
        match &*record.class {
            // The application's own answer is the evidence. Without the kubelet's socket, that to a probe gets a record too.
            _ if record.symptom.as_ref().is_some_and(|own| own.code == "application-error") => !has_error_answer,
            // A failure's record stands for several connections, and a proxy's connection serves several flows.
            _ if is_failed(record) && (record.is_failure() || same.is_empty() || record.reporter != "source") => {
                !has_any(is_failed, record)
            }
            _ if is_failed(record) => !same.iter().any(|own| failed_ids.contains(&*own.id)),
            "unmeshed" => {
                !same.iter().any(|own| own.class == "unmeshed" || own.has_problem())
                    && (!same.is_empty() || !record.is_failure())
            }
            _ => false,
        }
    };
    shed.iter().filter(|record| record.lookup.is_none()).filter(is_false).collect()
}

#[test]
fn missing_sockets_cause_no_false_failure_and_no_false_flow_outside_the_mesh() {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/data");
    let tapes: Vec<PathBuf> =
        ["tapes", "failures", "apps"].iter().flat_map(|name| list_tapes(&data.join(name))).collect();
    assert!(tapes.len() > 100, "{tapes:?}");
    let mut wrong = Vec::new();
    for path in &tapes {
        let reader = TapeReader::open(BufReader::new(File::open(path).unwrap())).unwrap();
        let header = reader.header().clone();
        let inputs: Vec<TapeInput> = reader.map(Result::unwrap).collect();
        let whole = replay(&header, inputs.clone());
        let has_error_answer = inputs.iter().any(|input| {
            matches!(
                input,
                TapeInput::Kernel(KernelEvent::Socket(SocketEvent { change: SocketChange::Answered(_), .. }))
            )
        });
        for seed in 0..SEEDS {
            let shed = replay(&header, shed_sockets(&inputs, seed, seed % 2 == 1));
            let claim = find_false_claims(&whole, &shed, has_error_answer).first().map(|record| record.to_line());
            wrong.extend(claim.map(|line| format!("{}, seed {seed}: {line}", path.display())));
        }
    }
    assert!(wrong.is_empty(), "{} replays have a false claim:\n{}", wrong.len(), wrong.concat());
}
