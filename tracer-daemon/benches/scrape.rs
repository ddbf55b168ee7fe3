//! Measures the time and the size of a scrape with 10,000 series. The bench scrapes by HTTP, like Prometheus, but on
//! the loopback interface.

mod flow;

use flow::flow;
use std::fmt;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tracer_daemon::lifecycle::{Readiness, Shutdown};
use tracer_daemon::server::http::HttpState;
use tracer_daemon::sink::metrics::{self, Exposition, MetricsOptions};
use tracer_engine::record::Record;
use tracer_program::http_listener::HttpListener;

/// The limit on the number of series. The bench records the same number of flows. Each flow creates at least one
/// series, so the limit is reached.
const SERIES: usize = 10_000;
const ROUNDS: usize = 101;

fn main() {
    let exposition = fill_metrics();
    let text = exposition.encode(metrics::ExpositionFormat::Classic).expect("a text");
    println!(
        "{} series, {:.2} MB",
        text.lines().filter(|line| !line.starts_with('#')).count(),
        text.len() as f64 / 1e6
    );
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let (_shutdown, stop) = Shutdown::new();
    let listener = runtime.block_on(HttpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0)))).expect("a port");
    let address = listener.address().expect("an address");
    runtime.spawn(
        HttpState { metrics: exposition, ready: Readiness::new(), live: Arc::new(|| true) }.serve(listener, stop),
    );
    for (name, headers) in [
        ("as Prometheus asks (OpenMetrics, gzip)", "accept: application/openmetrics-text\r\naccept-encoding: gzip\r\n"),
        ("plain", ""),
    ] {
        let mut scrapes: Vec<Scrape> = (0..ROUNDS).map(|_| scrape(address, headers)).collect();
        scrapes.sort_by_key(|scrape| scrape.time);
        println!("{name}: {} (worst {})", scrapes[ROUNDS / 2], scrapes[ROUNDS - 1]);
    }
}

struct Scrape {
    time: Duration,
    bytes: usize,
}

impl fmt::Display for Scrape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} ms, {:.3} MB", self.time.as_secs_f64() * 1e3, self.bytes as f64 / 1e6)
    }
}

#[expect(clippy::disallowed_methods, reason = "a bench reads a clock")]
fn scrape(address: SocketAddr, headers: &str) -> Scrape {
    let started = Instant::now();
    let mut stream = TcpStream::connect(address).expect("the server listens");
    write!(stream, "GET /metrics HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n{headers}\r\n").expect("a request");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("an answer");
    let time = started.elapsed();
    assert!(answer.starts_with(b"HTTP/1.1 200"));
    Scrape { time, bytes: answer.len() }
}

/// Creates series up to the limit.
fn fill_metrics() -> Arc<Exposition> {
    let (mut flow_metrics, _daemon_metrics, exposition) = metrics::register(&MetricsOptions {
        max_series: SERIES,
        started: "2026-11-23T09:00:00Z".parse().expect("a time"),
        kernel: "6.18.0".to_owned(),
        node: "n1".into(),
    });
    for number in 0..SERIES {
        flow_metrics.record(&Record::Flow(Box::new(flow(number))));
    }
    exposition
}
