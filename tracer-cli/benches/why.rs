//! Measures how long `mesh-tracer why` needs for a journal of one day with 1,000,000 flows. One flow in a hundred
//! belongs to the workload that `why` is asked about. Also measures the worst case: a full journal of the default size,
//! all of whose flows belong to this workload and to the last 15 minutes.

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::runtime::Builder;
use tracer_cli::command::why::{AskedTime, Detail, WhyOptions, why};
use tracer_cli::command::{AnswerFormat, ClassGuard};
use tracer_cli::records::RecordSource;

const FLOWS: u64 = 1_000_000;
/// About 256 MiB of records.
const FULL_JOURNAL: u64 = 145_000;
const DEFAULT_RANGE: Duration = Duration::from_mins(15);
const DAY: Duration = Duration::from_hours(24);
const ROUNDS: usize = 11;
/// 2026-11-23T00:00:00Z
const MIDNIGHT: i64 = 1_795_392_000;

fn main() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("flows.jsonl");
    let bytes = write_journal(&path, FULL_JOURNAL, DEFAULT_RANGE, 1);
    measure(&path, &format!("a full journal of {:.0} MB, all about the workload", bytes as f64 / 1e6), DEFAULT_RANGE);
    let bytes = write_journal(&path, FLOWS, DAY, 100);
    println!("{FLOWS} flows of a day, {:.2} GB", bytes as f64 / 1e9);
    for (name, since) in [("the last 15 minutes", DEFAULT_RANGE), ("the last 4 hours", DAY / 6), ("the whole day", DAY)]
    {
        measure(&path, name, since);
    }
}

fn measure(path: &Path, name: &str, since: Duration) {
    let mut times: Vec<Duration> = (0..ROUNDS).map(|_| run_why(path, since)).collect();
    times.sort();
    let ms = |time: Duration| time.as_secs_f64() * 1e3;
    println!("{name}: {:.1} ms ({:.1} to {:.1})", ms(times[ROUNDS / 2]), ms(times[0]), ms(times[ROUNDS - 1]));
}

fn at(since_midnight: Duration) -> jiff::Timestamp {
    jiff::Timestamp::new(MIDNIGHT, 0).expect("a time") + since_midnight
}

fn run_why(path: &Path, since: Duration) -> Duration {
    let options = WhyOptions {
        subject: "data/db".parse().expect("a name"),
        source: RecordSource::Journal(vec![path.to_owned()]),
        time: AskedTime { since: Some(at(DAY.saturating_sub(since))), until: Some(at(DAY)), ends_now: false },
        all: false,
        format: AnswerFormat::Text,
        detail: Detail::First,
        columns: 120,
        guard: ClassGuard::default(),
    };
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let mut out = Vec::new();
    let started = now();
    runtime.block_on(why(options, &mut out)).expect("an answer");
    let time = started.elapsed();
    assert!(String::from_utf8_lossy(&out).contains("REJECTED"));
    time
}

/// Writes a journal that repeats the records of a real mesh many times. Each copy gets its own time and id. The
/// times cover the last `span` of the day, and one flow in `every` belongs to `db`. Returns the size of the journal.
fn write_journal(path: &Path, flows: u64, span: Duration, every: usize) -> u64 {
    let tape = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/tapes/basic/expected.jsonl");
    let records = fs::read_to_string(tape).expect("the records of a tape");
    // The bench asks `why` about the workload `db`. The records in `others` must belong to other workloads, so `db` is
    // renamed to `xy` in them.
    let others: Vec<String> =
        records.lines().map(|line| line.replace("\"db\"", "\"xy\"").replace("/db\"", "/xy\"")).collect();
    let of_subject: Vec<&str> = records.lines().filter(|line| line.contains("\"workload\":\"db\"")).collect();
    let mut file = BufWriter::new(File::create(path).expect("a file"));
    for flow in 0..flows {
        let n = flow as usize;
        let line =
            if n.is_multiple_of(every) { of_subject[n / every % of_subject.len()] } else { &others[n % others.len()] };
        let time = at(DAY.saturating_sub(span) + span.mul_f64((flow + 1) as f64 / flows as f64));
        let (_, rest) = line.split_once("\",\"node\"").expect("a record");
        let (node, rest) = rest.split_once("\"id\":\"").expect("a record");
        let (_, rest) = rest.split_once('"').expect("a record");
        writeln!(file, "{{\"version\":\"v1\",\"time\":\"{time:.9}\",\"node\"{node}\"id\":\"n1-1-{flow}\"{rest}")
            .expect("the disk has room");
    }
    file.flush().expect("the disk has room");
    fs::metadata(path).expect("the file").len()
}

#[expect(clippy::disallowed_methods, reason = "a bench reads a clock")]
fn now() -> Instant {
    Instant::now()
}
