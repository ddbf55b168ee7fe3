//! The HTTP port (`--listen`) from the view of Prometheus, a kubelet and a hostile client.

use crate::sample::rejected;
use std::io::Read as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tracer_daemon::lifecycle::{Readiness, ReadinessBlock, Shutdown};
use tracer_daemon::server::http::HttpState;
use tracer_daemon::sink::metrics::{self, MetricsOptions};
use tracer_engine::record::Record;
use tracer_program::http_listener::{HttpListener, ListenError};

struct Served {
    address: SocketAddr,
    alive: Arc<AtomicBool>,
    /// Until this is dropped, `/readyz` answers 503.
    block: Option<ReadinessBlock>,
    _shutdown: Shutdown,
}

async fn served() -> Served {
    let options = MetricsOptions {
        max_series: 100,
        started: "2026-11-23T09:00:00Z".parse().unwrap(),
        kernel: String::new(),
        node: "n1".into(),
    };
    let (mut flow_metrics, _, exposition) = metrics::register(&options);
    flow_metrics.record(&Record::Flow(Box::new(rejected())));
    let ready = Readiness::new();
    let block = Some(ready.block("the facts"));
    let alive = Arc::new(AtomicBool::new(true));
    let (shutdown, stop) = Shutdown::new();
    let listener = HttpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.address().unwrap();
    let live = {
        let alive = Arc::clone(&alive);
        move || alive.load(Relaxed)
    };
    tokio::spawn(HttpState { metrics: exposition, ready, live: Arc::new(live) }.serve(listener, stop));
    Served { address, alive, block, _shutdown: shutdown }
}

/// Sends a raw request, and returns the whole answer.
async fn ask(address: SocketAddr, request: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    String::from_utf8(answer).unwrap()
}

async fn get(address: SocketAddr, path: &str, headers: &str) -> String {
    ask(address, &format!("GET {path} HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n{headers}\r\n")).await
}

#[tokio::test]
async fn the_format_follows_the_accept_header() {
    let served = served().await;
    let classic = get(served.address, "/metrics", "").await;
    assert!(classic.starts_with("HTTP/1.1 200"), "{classic}");
    assert!(classic.contains("content-type: text/plain; version=0.0.4"), "{classic}");
    assert!(classic.contains("# TYPE meshtracer_flows_total counter"));
    let open =
        get(served.address, "/metrics", "accept: application/openmetrics-text;version=1.0.0,text/plain;q=0.5\r\n")
            .await;
    assert!(open.contains("content-type: application/openmetrics-text; version=1.0.0"), "{open}");
    assert!(open.trim_end().ends_with("# EOF"));
}

#[tokio::test]
async fn compresses_a_scrape_on_request() {
    let served = served().await;
    let plain = get(served.address, "/metrics", "").await;
    let (head, body) = plain.split_once("\r\n\r\n").unwrap();
    assert!(!head.contains("content-encoding") && head.contains("vary: accept, accept-encoding"), "{head}");
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    let request = "GET /metrics HTTP/1.1\r\nhost: n1\r\naccept-encoding: gzip\r\nconnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n").unwrap() + 4;
    assert!(String::from_utf8_lossy(&answer[..end]).contains("content-encoding: gzip"));
    let mut decompressed = String::new();
    flate2::read::GzDecoder::new(&answer[end..]).read_to_string(&mut decompressed).unwrap();
    let names =
        |text: &str| text.lines().filter(|line| line.starts_with("# TYPE")).map(str::to_owned).collect::<Vec<_>>();
    assert_eq!(names(&decompressed), names(body));
    assert!(answer.len() - end < body.len() / 3, "{} of {}", answer.len() - end, body.len());
}

/// The test sends two requests, and the first has ambiguous headers about the length of its body. A proxy in front of
/// the daemon could mistake the second request for a part of this body, and forward it unchecked. So the daemon must
/// not answer the second request.
#[tokio::test]
async fn does_not_answer_smuggled_requests() {
    let served = served().await;
    let smuggled = "GET /readyz HTTP/1.1\r\nhost: n1\r\n\r\n";
    for head in [
        format!("content-length: {}\r\ntransfer-encoding: chunked\r\n", smuggled.len()),
        "content-length: 0\r\ncontent-length: 44\r\n".to_owned(),
        "transfer-encoding: chunked, identity\r\n".to_owned(),
        "transfer-encoding : chunked\r\n".to_owned(),
        "content-length: +3\r\n".to_owned(),
    ] {
        let request = format!("POST /metrics HTTP/1.1\r\nhost: n1\r\n{head}\r\n0\r\n\r\n{smuggled}");
        let mut stream = TcpStream::connect(served.address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        // Shut down the sending side, so that the server closes the connection after its answer. The test cannot use
        // the header `connection: close` for this. With that header, the server always ignores a second request, so the
        // test would prove nothing.
        stream.shutdown().await.unwrap();
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer).await;
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.matches("HTTP/1.1").count() <= 1 && !answer.contains("waiting for"), "{head}: {answer}");
    }
}

#[tokio::test]
async fn reports_readiness_and_liveness() {
    let mut served = served().await;
    let waiting = get(served.address, "/readyz", "").await;
    assert!(waiting.starts_with("HTTP/1.1 503") && waiting.contains("waiting for the facts"), "{waiting}");
    served.block = None;
    assert!(get(served.address, "/readyz", "").await.starts_with("HTTP/1.1 200"));
    assert!(get(served.address, "/livez", "").await.starts_with("HTTP/1.1 200"));
    served.alive.store(false, Relaxed);
    assert!(get(served.address, "/livez", "").await.starts_with("HTTP/1.1 503"));
}

#[tokio::test]
async fn serves_only_get_on_three_paths() {
    let served = served().await;
    for path in ["/", "/metrics/", "/flows", "/metrics/../flows", "/debug/pprof", "//metrics", "/%6detrics"] {
        assert!(get(served.address, path, "").await.starts_with("HTTP/1.1 404"), "{path}");
    }
    for method in ["POST", "PUT", "DELETE", "OPTIONS", "HEAD"] {
        let answer =
            ask(served.address, &format!("{method} /metrics HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n")).await;
        assert!(answer.starts_with("HTTP/1.1 405") && answer.contains("allow: GET"), "{method}: {answer}");
    }
}

#[tokio::test]
async fn refuses_an_oversized_head() {
    let served = served().await;
    let huge = format!("x-filler: {}\r\n", "x".repeat(64 << 10));
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    // The server may refuse the request before it is complete.
    let _ = stream.write_all(format!("GET /metrics HTTP/1.1\r\nhost: n1\r\n{huge}\r\n").as_bytes()).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert!(!answer.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&answer));
    assert!(ask(served.address, "no http at all\r\n\r\n").await.starts_with("HTTP/1.1 400"));
}

#[tokio::test(start_paused = true)]
async fn disconnects_a_client_with_an_incomplete_request() {
    let served = served().await;
    let mut stream = TcpStream::connect(served.address).await.unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: n").await.unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    assert!(!answer.starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn names_a_port_in_use_and_the_remedy() {
    let taken = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = taken.local_addr().unwrap();
    let error = HttpListener::bind(address).await.unwrap_err();
    assert!(matches!(error, ListenError::InUse(_)));
    let text = error.to_string();
    assert!(text.contains(&address.to_string()) && text.contains("--listen ADDR:PORT"), "{text}");
}

/// A hostile client opens more connections than the daemon allows, and leaves them idle. To make room, the daemon
/// closes connections of the client address with the most connections. The hostile client tries to evade this rule by
/// using many source addresses in 127.0.0.0/8. That fails, because the daemon counts all loopback addresses as one.
#[tokio::test(start_paused = true)]
async fn answers_probes_despite_many_idle_connections() {
    let _clock = crate::stop_clock();
    let served = served().await;
    let mut idle = Vec::new();
    for number in 0..600_u16 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 1, (number % 200) as u8], 0))).unwrap();
        let mut stream = socket.connect(served.address).await.unwrap();
        if number % 2 == 0 {
            stream.write_all(b"GET /livez HTTP/1.1\r\nhost: n1\r\n\r\n").await.unwrap();
        }
        idle.push(stream);
    }
    for _ in 0..20 {
        let probe = tokio::time::timeout(Duration::from_millis(100), get(served.address, "/livez", ""));
        assert!(probe.await.expect("an answer in time").starts_with("HTTP/1.1 200"));
    }
    let mut last = idle.pop().unwrap();
    last.write_all(b"GET /livez HTTP/1.1\r\nhost: n1\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    last.read_to_end(&mut answer).await.unwrap();
    assert!(answer.starts_with(b"HTTP/1.1 200"), "the connections that were idle longest are closed first");
}
