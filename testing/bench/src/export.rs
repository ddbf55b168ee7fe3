//! `cargo xtask bench export`: the cost of exporting 20,000 flows a second to an OpenTelemetry collector. Measures the
//! daemon's processor time and memory, and the bytes sent to the collector.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;

use anyhow::{Context, Result, ensure};
use tracer_harness::workspace::Workspace;

use crate::cpu_time::read_cpu_time;
use crate::environment::{BenchEnvironment, FIRST_POD, wait_until_settled};
use crate::report::{BenchReport, Bound, Figure};

const RATE: u32 = 20_000;
/// The number of connections in 70 s. Summaries are exported after a minute, so a shorter run would not measure them.
const CONNECTIONS: u32 = 70 * RATE;

/// The cost of one run.
#[derive(Clone, Copy, Debug)]
struct ExportCost {
    /// The daemon's processor time in seconds.
    cpu: f64,
    /// The daemon's anonymous memory in MB.
    memory: f64,
}

/// A server that accepts all requests and counts their bytes.
struct CountingCollector {
    address: SocketAddr,
    bytes: Arc<AtomicU64>,
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_export_bench(workspace: &Workspace, rounds: usize, json: Option<&Path>) -> Result<bool> {
    let environment = BenchEnvironment::prepare(workspace, "bench-export")?.with_pods()?;
    let collector = CountingCollector::start()?;
    let endpoint = format!("http://{}", collector.address);
    let (mut without, mut with, mut sizes) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..rounds {
        eprintln!("round {} of {rounds}", round + 1);
        let measure = |flags: &[&str]| measure_run(&environment, flags);
        let before = collector.bytes.load(Relaxed);
        // Alternate the order of the two runs, so that a gradual change in the machine's speed affects both equally.
        if round % 2 == 0 {
            without.push(measure(&[])?);
            with.push(measure(&["--otlp-endpoint", &endpoint])?);
        } else {
            with.push(measure(&["--otlp-endpoint", &endpoint])?);
            without.push(measure(&[])?);
        }
        sizes.push((collector.bytes.load(Relaxed) - before) as f64 / f64::from(CONNECTIONS));
    }
    ensure!(sizes.iter().all(|size| *size > 0.0), "the collector got nothing");
    let values = |runs: &[ExportCost], value: fn(&ExportCost) -> f64| runs.iter().map(value).collect::<Vec<_>>();
    let (cpu_without, cpu_with) = (values(&without, |run| run.cpu), values(&with, |run| run.cpu));
    let (memory_without, memory_with) = (values(&without, |run| run.memory), values(&with, |run| run.memory));
    let mut report = BenchReport::default();
    let per_flow = |cpu: &[f64]| Figure::new(cpu.iter().map(|cpu| cpu * 1e6 / f64::from(CONNECTIONS)));
    report.add("daemon time per flow, without the export", "us", per_flow(&cpu_without));
    report.add("daemon time per flow, with the export", "us", per_flow(&cpu_with));
    let ratio = Figure::from_pairs(&cpu_with, &cpu_without, |with, without| with / without);
    report.add_with_bound(
        "processor time with the export, divided by the time without it",
        "",
        ratio,
        Bound::AtMost(1.05),
    );
    let memory = Figure::from_pairs(&memory_with, &memory_without, |with, without| with - without);
    report.add_with_bound("additional memory", "MB", memory, Bound::AtMost(10.0));
    report.add("sent for each flow", "bytes", Figure::new(sizes));
    println!("\n{}", report.markdown());
    if let Some(file) = json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

fn measure_run(environment: &BenchEnvironment, flags: &[&str]) -> Result<ExportCost> {
    let daemon = environment.start_daemon(&[&["--scope", "all"], flags].concat())?;
    let before = read_cpu_time(daemon.pid())?;
    environment.run_lab(&[
        "storm",
        "--connections",
        &CONNECTIONS.to_string(),
        "--rate",
        &RATE.to_string(),
        "--address",
        FIRST_POD,
    ])?;
    let status = wait_until_settled(&daemon)?;
    let cpu = read_cpu_time(daemon.pid())?.saturating_sub(before).as_secs_f64();
    if !flags.is_empty() {
        let export = &status["export"];
        ensure!(export["lost"] == 0 && export["why"].is_null(), "the export lost records: {export}");
    }
    Ok(ExportCost { cpu, memory: daemon.rss_anon()? as f64 / 1e6 })
}

impl CountingCollector {
    fn start() -> Result<Self> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).context("no free port on 127.0.0.1")?;
        let address = listener.local_addr().context("cannot read the collector's address")?;
        let bytes = Arc::<AtomicU64>::default();
        let counted = Arc::clone(&bytes);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let counted = Arc::clone(&counted);
                // An error only means that the daemon closed the connection.
                thread::spawn(move || accept_requests(stream, &counted));
            }
        });
        Ok(Self { address, bytes })
    }
}

fn accept_requests(stream: TcpStream, counted: &AtomicU64) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let length = head.lines().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
        let length = length.unwrap_or(0);
        std::io::copy(&mut (&mut stream).take(length), &mut std::io::sink())?;
        counted.fetch_add(head.len() as u64 + length, Relaxed);
        stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
    }
}
