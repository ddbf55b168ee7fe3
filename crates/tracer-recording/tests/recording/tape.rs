//! Tests that a tape returns the inputs that were written to it, and that the reader reports a damaged tape.

mod events;

use events::{any_event, drops, one_of_each};
use proptest::prelude::*;
use std::sync::LazyLock;
use std::time::Duration;
use tracer_engine::socket::KernelEvent;
use tracer_engine::{EngineConfig, Input};
use tracer_istio::mesh::facts::{Delta, Kind};
use tracer_istio::net::Ktime;
use tracer_objects::{ClusterEvent, FactFiles, IstioInstallation, ObjectKind, ObjectRef};
use tracer_recording::tape::{
    TapeCut, TapeError, TapeFile, TapeHeader, TapeInput, TapeReader, TapeRecorder, TapeWriter,
};

fn header() -> TapeHeader {
    TapeHeader {
        kernel: "6.18.0".to_owned(),
        node: "n1".to_owned(),
        boot: "2026-11-23T10:00:00.123456789Z".parse().expect("a time"),
        started: Some("2026-11-23T11:00:00Z".parse().expect("a time")),
        istio: IstioInstallation { namespace: "mesh".to_owned(), revisions: vec!["canary".to_owned()] },
        engine: EngineConfig {
            verdict_deadline: Duration::from_secs(2),
            stall_deadline: Duration::from_micros(5_500_250),
            first_bytes: false,
            pods_of_all_nodes: true,
            attached: Some(Ktime(3_603_000_000_000)),
            ..EngineConfig::default()
        },
        on_demand: false,
        fold: Some(Duration::from_millis(1500)),
    }
}

/// A tape with most kinds of inputs, and the list of its inputs.
static RECORDED: LazyLock<(Vec<u8>, Vec<TapeInput>)> = LazyLock::new(|| {
    let demo = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testing/lab/meshes/demo/cluster.yaml");
    let mut files = FactFiles::open(&[demo.into()], IstioInstallation::default()).expect("facts");
    let at = Ktime(7);
    let mut inputs: Vec<_> = files.load().expect("readable facts").into_iter().take(9).collect();
    inputs.push(ClusterEvent::deleted(ObjectRef {
        kind: ObjectKind::Node,
        namespace: String::new(),
        name: "n".into(),
    }));
    inputs.push(ClusterEvent::Synced(ObjectKind::Pod));
    let mut inputs: Vec<_> = inputs.into_iter().map(|event| TapeInput::Cluster { at, event }).collect();
    inputs.extend(one_of_each().into_iter().map(|event| TapeInput::Kernel(KernelEvent::Socket(event))));
    inputs.extend(drops().map(TapeInput::Kernel));
    inputs.push(TapeInput::Tick(Ktime(u64::MAX)));
    inputs.push(TapeInput::Lost { at, count: 3 });
    inputs.push(TapeInput::Trim { flow_memory: 256 << 20 });
    inputs.push(TapeInput::Clock("2026-11-23T10:00:07Z".parse().expect("a time")));
    (tape(&inputs), inputs)
});

/// The lines of the tape in `RECORDED`, decompressed with zstd.
static LINES: LazyLock<Vec<u8>> = LazyLock::new(|| zstd::decode_all(&*RECORDED.0).expect("a whole frame"));

fn tape(inputs: &[TapeInput]) -> Vec<u8> {
    let mut tape = TapeWriter::new(Vec::new(), &header()).expect("a write to memory works");
    for input in inputs {
        tape.write(input).expect("a write to memory works");
    }
    tape.finish().expect("a write to memory works")
}

/// Reads a tape until its end or the first error. Returns the inputs, the place where an incomplete tape was cut off,
/// and the error.
fn play(tape: &[u8]) -> (Vec<TapeInput>, Option<TapeCut>, Option<TapeError>) {
    let mut reader = TapeReader::open(tape).expect("a tape");
    let (mut inputs, mut error) = (Vec::new(), None);
    for input in &mut reader {
        match input {
            Ok(input) => inputs.push(input),
            Err(found) => error = Some(found),
        }
    }
    (inputs, reader.cut(), error)
}

fn open_error(tape: &[u8]) -> String {
    TapeReader::open(tape).expect_err("no tape").to_string()
}

#[test]
fn plays_back_what_was_recorded() {
    let (tape, inputs) = &*RECORDED;
    let (played, cut, error) = play(tape);
    assert_eq!(played, *inputs);
    assert_eq!(cut, None);
    assert!(error.is_none(), "{error:?}");
    let reader = TapeReader::open(&**tape).expect("a tape");
    assert_eq!(*reader.header(), header());
}

/// If the engine panics, the tape is never finished. It must still have all inputs, because the last input shows the
/// cause of the panic.
#[test]
fn a_tape_without_an_orderly_end_has_all_inputs_but_counts_as_cut() {
    let folder = tempfile::tempdir().expect("a folder");
    let inputs = &RECORDED.1;
    let record = |finishes: bool| {
        let path = folder.path().join("tape");
        let file = TapeFile::create(&path).expect("a new file");
        let (mut tape, thread) = TapeRecorder::start(file, &header()).expect("the header is written");
        for input in inputs {
            tape.record(input.clone());
        }
        if finishes {
            tape.finish();
        } else {
            drop(tape);
        }
        thread.join().expect("the thread writes everything");
        let (played, cut, error) = play(&std::fs::read(path).expect("the tape"));
        assert!(played == *inputs && error.is_none(), "{error:?}");
        cut.is_some()
    };
    assert_eq!((record(true), record(false)), (false, true));
}

#[test]
fn a_cut_tape_plays_up_to_its_last_complete_block() {
    let inputs = &RECORDED.1;
    // With a flush after every input, zstd compresses each input into a block of its own.
    let mut writer = TapeWriter::new(Vec::new(), &header()).expect("a write to memory works");
    for input in inputs {
        writer.write(input).and_then(|()| writer.flush()).expect("a write to memory works");
    }
    let tape = writer.finish().expect("a write to memory works");
    let mut last_count = 0;
    for end in 0..tape.len() {
        let Ok(mut reader) = TapeReader::open(&tape[..end]) else {
            assert_eq!(last_count, 0, "cut at {end}: not readable, although a shorter part was");
            continue;
        };
        let played: Vec<_> = (&mut reader).collect::<Result<_, _>>().unwrap_or_else(|error| panic!("{end}: {error}"));
        assert_eq!(played, inputs[..played.len()], "cut at {end}");
        assert!(
            played.len() >= last_count && played.len() <= last_count + 1,
            "cut at {end}: {} after {last_count}",
            played.len()
        );
        last_count = played.len();
        // If only zstd's checksum at the end is missing, all lines of the tape are complete, so the reader reports no
        // cut.
        let expected = TapeCut { inputs: last_count as u64, line: last_count as u64 + 2 };
        assert!(reader.cut() == Some(expected) || last_count == inputs.len(), "cut at {end}: {:?}", reader.cut());
    }
    assert_eq!(last_count, inputs.len());
}

#[test]
fn a_cut_tape_without_compression_plays_up_to_the_cut() {
    let (tape, inputs) = (&*LINES, &RECORDED.1);
    let first = tape.iter().position(|byte| *byte == b'\n').expect("a first line") + 1;
    for end in 0..first {
        let no_tape = TapeReader::open(&tape[..end]).expect_err("its first line is cut");
        assert!(matches!(no_tape, TapeError::NoTape(_)), "cut at {end}: {no_tape}");
    }
    for end in first..tape.len() {
        let (played, cut, error) = play(&tape[..end]);
        assert!(error.is_none(), "cut at {end}: {error:?}");
        assert_eq!(played, inputs[..played.len()], "cut at {end}");
        let lines = tape[..end].split(|byte| *byte == b'\n').count() - 1;
        assert_eq!(played.len(), lines - 1, "cut at {end}");
        assert_eq!(cut, Some(TapeCut { inputs: played.len() as u64, line: lines as u64 + 1 }), "cut at {end}");
    }
}

#[test]
fn names_a_damaged_line_and_stops_there() {
    let (tape, inputs) = (&*LINES, &RECORDED.1);
    let mut lines: Vec<_> = tape.split_inclusive(|byte| *byte == b'\n').map(<[u8]>::to_vec).collect();
    lines[3] = b"{\"socket\":{}}\n".to_vec();
    let (played, cut, error) = play(&lines.concat());
    assert_eq!((played.as_slice(), cut), (&inputs[..2], None));
    let message = error.expect("a damaged line").to_string();
    assert!(message.starts_with("line 4 of the tape is damaged: unexpected value"), "{message}");

    lines.remove(3);
    let (played, _, error) = play(&lines.concat());
    assert_eq!(played.len(), inputs.len() - 1);
    let expected = format!(
        "line {} of the tape is damaged: the tape has {} inputs instead of {}",
        lines.len(),
        inputs.len() - 1,
        inputs.len()
    );
    assert_eq!(error.expect("a line is missing").to_string(), expected);
}

#[test]
fn refuses_files_that_are_not_tapes() {
    assert_eq!(
        open_error(b""),
        "not a tape written by `run --tape`: the first line is invalid (it is incomplete; perhaps the daemon failed to start)"
    );
    for text in ["apiVersion: v1\n", "{\"class\":\"rejected\"}\n", "[]\n", "\n", "(\n", "(\u{b5}/\u{fd}\n"] {
        assert!(open_error(text.as_bytes()).starts_with("not a tape written by `run --tape`"), "{text}");
    }
    assert_eq!(
        open_error(b"{\"mesh_tracer_tape\":7,\"everything\":\"else\"}\n"),
        "cannot read tape format 7, because this version knows only formats up to 6; use the mesh-tracer that wrote it"
    );
}

#[test]
fn gives_up_on_a_small_file_that_expands_without_end() {
    let pack = |bytes: &[u8]| zstd::encode_all(bytes, 1).expect("a frame");
    let header = LINES.split_inclusive(|byte| *byte == b'\n').next().expect("a header");
    let is_refused = |error: &TapeError| error.to_string().contains("expands to more than 1000 times its size");
    // The first two stand for 10 GiB, the third for three million empty frames.
    for filler in [pack(&b"\n".repeat(1 << 20)), pack(&b"x\n".repeat(1 << 19)), pack(b"").repeat(300)] {
        let file = pack(&[pack(header), filler.repeat(10_000)].concat());
        let mut reader = TapeReader::open(&file[..]).expect("a header");
        let first = reader.find_map(Result::err).expect("an error");
        assert!(is_refused(&first) || reader.open_next().and_then(Result::err).is_some_and(|own| is_refused(&own)));
    }
    assert_eq!(play(&pack(&RECORDED.0)).0, RECORDED.1);
    // The limit grows with the file.
    let pad = |mebibytes: usize| [header, &b" ".repeat(mebibytes << 20)].concat();
    for (file, is_past_limit) in [(pack(&pad(4)), false), (pack(&pad(6)), true), (pad(12), false)] {
        assert_eq!(play(&file).2.is_some_and(|error| is_refused(&error)), is_past_limit, "{} bytes", file.len());
    }
}

#[test]
fn the_first_line_describes_the_tape() {
    let tape = zstd::decode_all(&*tape(&[])).expect("a whole frame");
    let first = tape.split(|byte| *byte == b'\n').next().expect("a first line");
    let expected = format!(
        "{{\"mesh_tracer_tape\":6,\"recorded_by\":\"mesh-tracer {}\",\"kernel\":\"6.18.0\",\"node\":\"n1\",\"boot\":\
         \"2026-11-23T10:00:00.123456789Z\",\"started\":\"2026-11-23T11:00:00Z\",\"attached_ns\":3603000000000,\
         \"first_bytes\":false,\"istio_namespace\":\"mesh\",\"revisions\":[\"canary\"],\
         \"verdict_deadline_ms\":2000,\"stall_deadline_ms\":5500,\"stall_deadline_ns\":5500250000,\
         \"pods_of_all_nodes\":true,\
         \"fold_ns\":1500000000}}",
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(String::from_utf8_lossy(first), expected);
}

#[test]
fn converts_recorded_inputs_to_inputs_of_the_engine() {
    let istio = IstioInstallation::default();
    let at = Ktime(1);
    let event = ClusterEvent::Synced(ObjectKind::ConfigMap);
    let input = TapeInput::Cluster { at, event }.into_input(&istio).expect("good values");
    assert!(matches!(input, Some(Input::Facts { at: Ktime(1), delta: Delta::Synced(Kind::MeshConfig) })), "{input:?}");
    let other = ObjectRef { kind: ObjectKind::ConfigMap, namespace: "shop".into(), name: "istio".into() };
    let chosen = IstioInstallation { namespace: "mesh".into(), ..istio.clone() };
    let input =
        TapeInput::Cluster { at, event: ClusterEvent::deleted(other) }.into_input(&chosen).expect("good values");
    assert!(input.is_none(), "{input:?}");
    let input = TapeInput::Tick(at).into_input(&istio).expect("good values");
    assert!(matches!(input, Some(Input::Tick(Ktime(1)))), "{input:?}");
}

#[test]
fn reads_a_tape_of_the_first_version() {
    let text = include_bytes!("tape/v1.jsonl");
    let reader = TapeReader::open(&text[..]).expect("a tape");
    let TapeHeader { started, engine, node, .. } = reader.header();
    assert_eq!((started, &engine.first_bytes, node.as_str()), (&None, &true, "n1"));
    let (played, cut, error) = play(text);
    assert!(error.is_none(), "{error:?}");
    assert_eq!((played.len(), cut), (text.split(|byte| *byte == b'\n').count() - 3, None));
}

proptest! {
    #[test]
    fn plays_back_any_socket_event(events in prop::collection::vec(any_event(), 0..8)) {
        let inputs: Vec<_> = events.into_iter().map(|event| TapeInput::Kernel(KernelEvent::Socket(event))).collect();
        let (played, cut, error) = play(&tape(&inputs));
        prop_assert_eq!(played, inputs);
        prop_assert_eq!(cut, None);
        prop_assert!(error.is_none());
    }

    #[test]
    fn detects_any_altered_byte_of_a_compressed_tape(
        noise in any::<u8>(),
        at in any::<prop::sample::Index>(),
    ) {
        let (mut tape, inputs) = (RECORDED.0.clone(), &RECORDED.1);
        let at = at.index(tape.len());
        tape[at] = noise;
        let Ok(mut reader) = TapeReader::open(&*tape) else { return Ok(()) };
        let played: Result<Vec<_>, _> = (&mut reader).collect();
        if let (Ok(played), None) = (&played, reader.cut()) {
            prop_assert_eq!((played, reader.header()), (inputs, &header()), "byte {}", at);
        }
    }

    #[test]
    fn never_panics_on_random_bytes_in_a_tape(
        noise in prop::collection::vec(any::<u8>(), 0..64),
        at in any::<prop::sample::Index>(),
        replaced in 0usize..64,
    ) {
        let mut tape = LINES.clone();
        let first = tape.iter().position(|byte| *byte == b'\n').expect("a first line") + 1;
        let start = first + at.index(tape.len() - first);
        let end = (start + replaced).min(tape.len());
        tape.splice(start..end, noise);
        play(&tape);
    }
}
