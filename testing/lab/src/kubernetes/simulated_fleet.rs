//! A simulated API server of a cluster with many nodes, each with a mesh-tracer daemon. These daemons are the fleet.
//!
//! With `--all-nodes`, a mesh-tracer command asks the API server for the pods of the daemons. Then it runs
//! `mesh-tracer relay` in each pod with an exec request, as `kubectl exec` does. This server answers both kinds of
//! requests itself, so tests can use more nodes than a machine can run.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use futures_util::{SinkExt, StreamExt};
use http_body_util::{Either, Empty, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::AbortHandle;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{Bytes as MessageBytes, Message};

/// The daemons of a simulated fleet.
#[derive(Clone, Debug)]
pub struct SimulatedDaemons {
    pub nodes: u32,
    /// Records as lines of JSON. The daemons of the last ten nodes each have a copy, and the other daemons have none.
    /// Each of the ten nodes also gets a replica of every destination pod in the records.
    pub records: Vec<String>,
    /// The delay before a daemon answers an exec request. It simulates the time to start a process in a pod.
    pub exec_time: Duration,
}

/// A running fleet. Dropping it closes the server.
pub struct SimulatedFleet {
    url: String,
    log: Arc<Mutex<RequestLog>>,
    server: AbortHandle,
}

/// The requests that the daemons have received.
#[derive(Clone, Default, Debug)]
pub struct RequestLog {
    /// Each request with the name of the daemon's pod, in the order of arrival.
    pub requests: Vec<(String, Value)>,
    /// The largest number of execs that waited for their answers at the same time.
    pub most_waiting: usize,
    /// The number of requests for a list of pods.
    pub lists: usize,
    /// The number of relays that were started.
    pub execs: usize,
    waiting: usize,
}

const DAEMONS_WITH_RECORDS: u32 = 10;
/// The streams of an exec are numbered. Each message begins with the number of its stream.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;

impl SimulatedFleet {
    /// Starts the server at a free port.
    pub async fn start(daemons: SimulatedDaemons) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("no free port on 127.0.0.1")?;
        let url = format!("http://{}", listener.local_addr()?);
        let shared_log = Arc::<Mutex<RequestLog>>::default();
        let (daemons, log) = (Arc::new(daemons), Arc::clone(&shared_log));
        let server = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (daemons, log) = (Arc::clone(&daemons), Arc::clone(&log));
                let service = service_fn(move |request| {
                    let response = answer_request(request, Arc::clone(&daemons), Arc::clone(&log));
                    std::future::ready(response)
                });
                let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades();
                // A client that disconnects early is not an error.
                tokio::spawn(async move { drop(connection.await) });
            }
        });
        Ok(Self { url, log: shared_log, server: server.abort_handle() })
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn log(&self) -> RequestLog {
        lock(&self.log).clone()
    }
}

fn lock(log: &Mutex<RequestLog>) -> MutexGuard<'_, RequestLog> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for SimulatedFleet {
    fn drop(&mut self) {
        self.server.abort();
    }
}

type FleetResponse = Response<Either<Full<Bytes>, Empty<Bytes>>>;

fn answer_request(
    request: Request<Incoming>,
    daemons: Arc<SimulatedDaemons>,
    log: Arc<Mutex<RequestLog>>,
) -> Result<FleetResponse> {
    let path = request.uri().path().to_owned();
    let Some((_, pod)) = path.strip_suffix("/exec").and_then(|path| path.rsplit_once('/')) else {
        lock(&log).lists += 1;
        let pods: Vec<Value> = match path.split('/').nth(4).context("the path has no namespace")? {
            "mesh-tracer" => (0..daemons.nodes).map(daemon_pod).collect(),
            namespace => daemons.server_pods(namespace),
        };
        let list = json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": pods });
        return Ok(Response::new(Either::Left(Full::from(list.to_string()))));
    };
    let key = request.headers().get(SEC_WEBSOCKET_KEY).context("the exec request does not open a WebSocket")?;
    let response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "websocket")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()))
        .header(SEC_WEBSOCKET_PROTOCOL, "v5.channel.k8s.io")
        .body(Either::Right(Empty::new()))?;
    let pod = pod.to_owned();
    tokio::spawn(async move {
        let upgraded = hyper::upgrade::on(request).await?;
        let socket = WebSocketStream::from_raw_socket(TokioIo::new(upgraded), Role::Server, None).await;
        relay(socket, &pod, &daemons, &log).await
    });
    Ok(response)
}

/// Reads requests from the stdin of one exec, and answers on its stdout. The relay of node 1 never stays, like that of
/// an older release.
async fn relay(
    mut socket: WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>,
    pod: &str,
    daemons: &SimulatedDaemons,
    log: &Mutex<RequestLog>,
) -> Result<()> {
    {
        let mut log = lock(log);
        log.waiting += 1;
        log.execs += 1;
        log.most_waiting = log.most_waiting.max(log.waiting);
    }
    tokio::time::sleep(daemons.exec_time).await;
    lock(log).waiting -= 1;
    loop {
        let mut line = Vec::new();
        while !line.ends_with(b"\n") {
            match socket.next().await.context("the client sends no request")?? {
                Message::Binary(data) if data.first() == Some(&STDIN) => line.extend_from_slice(&data[1..]),
                _ => {}
            }
        }
        let request: Value = serde_json::from_slice(&line).context("the request is not JSON")?;
        let stays = line.starts_with(b"\r") && pod != "mesh-tracer-1";
        let answer = (daemons.answer(pod, &request) + if stays { "\x04\n" } else { "" }).into_bytes();
        lock(log).requests.push((pod.to_owned(), request));
        for chunk in answer.chunks(64 << 10) {
            let message = [&[STDOUT], chunk].concat();
            socket.send(Message::Binary(MessageBytes::from(message))).await?;
        }
        if !stays {
            return Ok(socket.close(None).await?);
        }
    }
}

impl SimulatedDaemons {
    fn nodes_with_records(&self) -> Range<u32> {
        self.nodes.saturating_sub(DAEMONS_WITH_RECORDS)..self.nodes
    }

    /// Returns the pods of a namespace: for each node with records, a copy of every server that the records name.
    fn server_pods(&self, namespace: &str) -> Vec<Value> {
        let records = self.records.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let in_namespace = records.filter(|record| record["server"]["namespace"] == namespace);
        let names: BTreeSet<_> =
            in_namespace.filter_map(|record| Some(record["server"]["pod"].as_str()?.to_owned())).collect();
        let pod = |name: &str, node| {
            let spec = json!({ "nodeName": node_name(node), "containers": [] });
            json!({ "metadata": { "name": format!("{name}-{node}") }, "spec": spec })
        };
        names.iter().flat_map(|name| self.nodes_with_records().map(|node| pod(name, node))).collect()
    }

    /// Returns the lines that the daemon in this pod sends.
    fn answer(&self, pod: &str, request: &Value) -> String {
        let number: u32 = pod.trim_start_matches("mesh-tracer-").parse().unwrap_or_default();
        let node = node_name(number);
        let observe = &request["observe"];
        if observe.is_null() {
            return if request == "status" { format!("{}\n", status(&node)) } else { "{\"calls\":[]}\n".to_owned() };
        }
        let mut answer = if observe["status"] == true { format!("{}\n", status(&node)) } else { String::new() };
        // `texts` is a filter. For example, `[["a", "b"], ["c"]]` selects the records that contain `a` or `b`, and also
        // contain `c`.
        let groups = observe["texts"].as_array();
        let is_wanted = |line: &str| {
            let has = |text: &Value| text.as_str().is_some_and(|text| line.contains(text));
            groups
                .is_none_or(|groups| groups.iter().all(|group| group.as_array().is_some_and(|any| any.iter().any(has))))
        };
        if self.nodes_with_records().contains(&number) {
            for record in &self.records {
                // The records are from `node-1`. Replace this name with the name of this daemon's node, also where it
                // is the prefix of a flow's id.
                let record =
                    record.replace("\"node-1\"", &format!("\"{node}\"")).replace("\"node-1-", &format!("\"{node}-"));
                if is_wanted(&record) {
                    answer += &record;
                    answer.push('\n');
                }
            }
        }
        let end = json!({ "version": "v1", "time": TIME, "node": node, "lost": { "events": 0, "records": 0 } });
        answer + &format!("{end}\n")
    }
}

const TIME: &str = "2026-11-24T04:57:00.000000000Z";

fn node_name(number: u32) -> String {
    format!("node-{number}")
}

fn daemon_pod(number: u32) -> Value {
    json!({
        "metadata": { "name": format!("mesh-tracer-{number}"), "namespace": "mesh-tracer" },
        "spec": { "nodeName": node_name(number), "containers": [] },
        "status": { "phase": "Running" },
    })
}

/// Returns the status of a healthy daemon.
fn status(node: &str) -> Value {
    json!({
        "version": "v1", "program": "mesh-tracer", "node": node, "kernel": "6.18", "pid": 1, "started": TIME,
        "time": TIME, "ready": true, "waiting_for": [],
        "hooks": [{"name": "dns/ingress", "required": false, "attached": true, "missed": 0}],
        "events": [], "untracked_sockets": 0, "facts": [],
        "records": {
            "made": 0, "journal_written": 0, "journal_lost": 0, "readers": 0, "readers_dropped": 0, "readers_skipped": 0,
        },
        "memory": { "rss_anon_bytes": 0, "rss_bytes": 0 },
    })
}
