//! Tests the daemon's Unix socket as its readers see it.

mod history;

use crate::sample::{epoch, origin, pod, rejected};
use jiff::Timestamp;
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::task::JoinHandle;
use tracer_api::{
    CallLookup, Calls, IstioVersion, Line, Loss, MemoryUsage, RecordCounts, Request, SearchTexts, Status,
};
use tracer_daemon::lifecycle::{Readiness, Shutdown};
use tracer_daemon::server::socket::{BindError, DaemonSocket, EngineQuestion, PendingAnswer, SocketState, serve};
use tracer_daemon::sink::RecordHub;
use tracer_engine::record::FlowId;
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use tracer_recording::inventory::{Inventory, SharedInventory};
use tracer_recording::output::OutputRecord;

struct Served {
    dir: tempfile::TempDir,
    hub: Arc<RecordHub>,
    shutdown: Shutdown,
    server: JoinHandle<()>,
}

impl Served {
    fn start() -> Self {
        Self::with_hub(RecordHub::new(origin()))
    }

    fn with_hub(hub: Arc<RecordHub>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (shutdown, stop) = Shutdown::new();
        let socket = DaemonSocket::bind(&dir.path().join("flows.sock")).unwrap();
        socket.file().publish().unwrap();
        let ask = Arc::new(|question: EngineQuestion| -> PendingAnswer {
            Box::pin(async move {
                Some(match question {
                    EngineQuestion::Explain(record) => format!("{{\"explained\":{}}}\n", record.flow()?.id.0).into(),
                    EngineQuestion::Fix(calls) => format!("{{\"to fix\":{}}}\n", calls.len()).into(),
                    EngineQuestion::Survey(query) => format!("{{\"to survey\":{}}}\n", query.hosts.len()).into(),
                    EngineQuestion::Locate(names) => format!("{{\"to locate\":{}}}\n", names.len()).into(),
                })
            })
        });
        let inventory = SharedInventory::new(Inventory::new(10, Timestamp::UNIX_EPOCH));
        let sources = SocketState { hub: Arc::clone(&hub), inventory, status: Arc::new(status), ask };
        let server = tokio::spawn(serve(socket, sources, stop));
        Self { dir, hub, shutdown, server }
    }

    async fn ask(&self, request: &str) -> Lines<BufReader<UnixStream>> {
        let mut stream = UnixStream::connect(self.dir.path().join("flows.sock")).await.unwrap();
        stream.write_all(format!("{request}\n").as_bytes()).await.unwrap();
        BufReader::new(stream).lines()
    }

    /// Publishes a record for each flow id.
    fn publish(&self, ids: impl IntoIterator<Item = u64>) {
        let batch: Vec<_> = ids
            .into_iter()
            .map(|id| {
                let mut record = rejected();
                record.id = FlowId(id);
                OutputRecord::from_flow(Box::new(record), None, &origin(), epoch())
            })
            .collect();
        self.hub.publish(&batch);
    }
}

fn status() -> Status {
    Status {
        version: "v1".to_owned(),
        program: "mesh-tracer".to_owned(),
        node: "n1".into(),
        kernel: "6.18.0".to_owned(),
        pid: 1,
        started: "2026-11-23T09:00:00Z".parse().unwrap(),
        time: "2026-11-23T10:00:00Z".parse().unwrap(),
        ready: Readiness::new().is_ready(),
        waiting_for: Vec::new(),
        hooks: Vec::new(),
        events: Vec::new(),
        behind_seconds: None,
        untracked_sockets: 0,
        last_untracked: None,
        shed: Vec::new(),
        late_events: 0,
        limited_drop_events: 0,
        facts: Vec::new(),
        facts_files: Vec::new(),
        istio: vec![IstioVersion { revision: "default".into(), version: Some("1.30.3".into()) }],
        records: RecordCounts::default(),
        journal_since: None,
        journal_error: None,
        cgroup_problem: None,
        failures_since: None,
        restarts: Vec::new(),
        kubernetes_events: None,
        export: None,
        memory: MemoryUsage::default(),
    }
}

/// Reads a line. Returns `Ok` with the flow's serial number for a record, `Err` for a notice of loss, and `None` when
/// the socket is closed.
async fn next(lines: &mut Lines<BufReader<UnixStream>>) -> Option<Result<u64, Loss>> {
    let line = lines.next_line().await.unwrap()?;
    Some(match tracer_api::read_line(&line).unwrap() {
        Line::Record(record) => Ok(record.id.rsplit('-').next().unwrap().parse().unwrap()),
        Line::Lost(loss) => Err(loss),
        Line::Shed(notice) => Err(notice.lost),
    })
}

/// The mark at the end of the backlog and at the end of the stream: a notice of loss in which both numbers are 0.
const END: Option<Result<u64, Loss>> = Some(Err(Loss { events: 0, records: 0 }));

#[tokio::test]
async fn sends_the_backlog_and_an_end_mark() {
    let served = Served::start();
    served.publish(1..=3);
    let mut lines = served.ask(r#"{"observe":{"backlog":"all","follow":false}}"#).await;
    for id in 1..=3 {
        assert_eq!(next(&mut lines).await, Some(Ok(id)));
    }
    assert_eq!(next(&mut lines).await, END);
    assert_eq!(next(&mut lines).await, None);
}

#[tokio::test]
async fn sends_its_status_and_leaves_out_records_without_the_texts() {
    let served = Served::start();
    served.publish(8..=12);
    served.hub.publish(&[OutputRecord::from_loss(Ktime(1), Loss { events: 7, records: 0 }, &origin(), epoch())]);
    // The filter `texts` in this request selects the records whose ids end with `-9` or `-10`.
    let request =
        r#"{"observe":{"backlog":"all","follow":false,"texts":[["-9\"","-10\""],["\"class\":"]],"status":true}}"#;
    let mut lines = served.ask(request).await;
    assert_eq!(Status::from_line(&lines.next_line().await.unwrap().unwrap()).unwrap(), status());
    for expected in [Ok(9), Ok(10), Err(Loss { events: 7, records: 0 })] {
        assert_eq!(next(&mut lines).await, Some(expected));
    }
    assert_eq!(next(&mut lines).await, END);
    let texts = vec![vec!["x"; SearchTexts::MAX_TEXTS + 1]];
    let request = json!({"observe": {"backlog": "all", "follow": false, "texts": texts}});
    let refusal = served.ask(&request.to_string()).await.next_line().await.unwrap().unwrap();
    assert!(refusal.contains("at most 64"), "{refusal}");
}

#[tokio::test]
async fn sends_new_records_after_the_backlog_until_the_daemon_ends() {
    let served = Served::start();
    served.publish([1]);
    let mut lines = served.ask(r#"{"observe":{"backlog":"all","follow":true}}"#).await;
    assert_eq!(next(&mut lines).await, Some(Ok(1)));
    assert_eq!(next(&mut lines).await, END);
    served.publish([2]);
    assert_eq!(next(&mut lines).await, Some(Ok(2)));
    // The reader still gets the records that are published after the stop signal, until the engine has ended.
    served.shutdown.begin();
    served.publish([3]);
    served.hub.close();
    assert_eq!(next(&mut lines).await, Some(Ok(3)));
    assert_eq!(next(&mut lines).await, END);
    assert_eq!(next(&mut lines).await, None);
    served.server.await.unwrap();
    assert!(!served.dir.path().join("flows.sock").exists());
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_the_number_of_missed_records() {
    let _clock = crate::stop_clock();
    let served = Served::start();
    let mut lines = served.ask(r#"{"observe":{"backlog":"none","follow":true}}"#).await;
    // Publish records one by one until the reader gets one. This proves that the reader's subscription is active.
    let mut first = 0;
    let seen = loop {
        served.publish([first]);
        first += 1;
        tokio::select! {
            biased;
            seen = next(&mut lines) => break seen,
            () = tokio::task::yield_now() => {}
        }
    };
    let Some(Ok(seen)) = seen else { panic!("a record comes first, not {seen:?}") };
    let all = 20_000;
    served.publish(first..all);
    served.hub.close();
    let (mut got, mut skipped, mut last) = (1, 0, seen);
    loop {
        match next(&mut lines).await {
            Some(Ok(id)) => {
                assert!(id > last, "in order");
                last = id;
                got += 1;
            }
            Some(Err(loss)) => skipped += loss.records,
            None => break,
        }
    }
    assert_eq!(last, all - 1);
    assert!(skipped > 0);
    assert_eq!(seen + got + skipped, all, "every record since the subscription was sent or counted");
    assert_eq!(served.hub.skipped.load(Relaxed), skipped);
}

#[tokio::test(start_paused = true)]
async fn disconnects_a_reader_that_stops_reading() {
    let served = Served::start();
    served.publish(0..2000);
    let stuck = served.ask(r#"{"observe":{"backlog":"all","follow":true}}"#).await;
    while served.hub.dropped.load(Relaxed) == 0 {
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }
    drop(stuck);
    let _clock = crate::stop_clock();
    let mut lines = served.ask(r#"{"observe":{"backlog":"all","follow":false}}"#).await;
    assert_eq!(next(&mut lines).await, Some(Ok(0)), "other readers are served");
}

#[tokio::test(start_paused = true)]
async fn sends_everything_to_each_of_many_readers() {
    let _clock = crate::stop_clock();
    let served = Served::start();
    served.publish(0..10);
    let mut readers = Vec::new();
    for _ in 0..200 {
        readers.push(served.ask(r#"{"observe":{"backlog":"all","follow":false}}"#).await);
    }
    for mut lines in readers {
        for id in 0..10 {
            assert_eq!(next(&mut lines).await, Some(Ok(id)));
        }
        assert_eq!(next(&mut lines).await, END);
    }
}

#[tokio::test(start_paused = true)]
async fn refuses_readers_beyond_the_limit() {
    let _clock = crate::stop_clock();
    // This process has both ends of each connection, and so needs many file descriptors.
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let wanted = rustix::process::Rlimit { current: limit.maximum, maximum: limit.maximum };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, wanted).unwrap();
    let served = Served::start();
    served.publish([0]);
    let request = r#"{"observe":{"backlog":"all","follow":true}}"#;
    let mut readers = Vec::new();
    for _ in 0..1024 {
        let mut lines = served.ask(request).await;
        assert_eq!((next(&mut lines).await, next(&mut lines).await), (Some(Ok(0)), END));
        readers.push(lines);
    }
    let refused = served.ask(request).await.next_line().await.unwrap().unwrap();
    assert!(refused.starts_with(r#"{"error":"1024 readers are connected already"#), "{refused}");
    served.publish([1]);
    for lines in &mut readers {
        assert_eq!(next(lines).await, Some(Ok(1)));
    }
}

#[tokio::test]
async fn answers_status_and_refuses_nonsense() {
    let served = Served::start();
    let line = served.ask(r#""status""#).await.next_line().await.unwrap().unwrap();
    assert_eq!(Status::from_line(&line).unwrap(), status());
    for nonsense in ["", "hello", r#"{"observe":{}}"#, r#"{"delete":"everything"}"#] {
        let line = served.ask(nonsense).await.next_line().await.unwrap().unwrap();
        assert!(line.starts_with(r#"{"error":""#), "{nonsense}: {line}");
    }
    let endless = "x".repeat(10_000);
    let line = served.ask(&endless).await.next_line().await;
    assert!(line.is_err() || line.unwrap().is_none_or(|line| line.starts_with(r#"{"error":""#)));
}

#[tokio::test]
async fn the_file_is_private_and_replaces_only_a_stale_socket() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("deep/er/flows.sock");
    let socket = DaemonSocket::bind(&path).unwrap();
    assert!(!path.exists(), "readers find the socket only after `publish`");
    socket.file().publish().unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(matches!(DaemonSocket::bind(&path), Err(BindError::AlreadyRunning(_))));
    drop(socket);
    assert!(!path.exists());

    // Simulate a killed daemon: dropping a `UnixListener` closes the socket, but does not delete its file.
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    assert!(path.exists());
    let socket = DaemonSocket::bind(&path).unwrap();
    socket.file().publish().unwrap();
    assert_eq!(count_files(path.parent().unwrap()), 1, "only the published socket is there");
    drop(socket);
    drop(DaemonSocket::bind(&path).unwrap());
    assert_eq!(count_files(path.parent().unwrap()), 0, "a socket that was never published leaves no file");

    std::fs::write(&path, "precious").unwrap();
    assert!(matches!(DaemonSocket::bind(&path), Err(BindError::NotASocket(_))));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
}

fn count_files(folder: &Path) -> usize {
    std::fs::read_dir(folder).unwrap().count()
}

#[tokio::test(start_paused = true)]
async fn explains_the_flows_of_the_backlog() {
    let _clock = crate::stop_clock();
    let served = Served::start();
    served.publish(0..3000);
    let ask = |flow: &str| format!(r#"{{"explain":"{flow}"}}"#);
    let answer = async |flow: String| served.ask(&ask(&flow)).await.next_line().await.unwrap().unwrap();
    let id = |serial: u64| format!("n1-{:x}-{serial}", origin().started.as_millisecond());
    assert_eq!(answer(id(2999)).await, r#"{"explained":2999}"#);
    let evicted = answer(id(5)).await;
    assert!(
        evicted.starts_with(&format!(r#"{{"error":"flow {} is no longer in the daemon's memory"#, id(5))),
        "{evicted}"
    );
    for other in ["n2-1-7", "n1-1-7", "", "nonsense"] {
        let refused = answer(other.to_owned()).await;
        assert!(refused.contains("is not a flow that this daemon on n1 reported"), "{other}: {refused}");
    }
}

/// A client gets a fix in two steps. `Request::Calls` returns the call of each flow, and `Request::Fix` then takes
/// these calls. The second request may go to any daemon, not only to the daemon that saw the flows.
#[tokio::test]
async fn returns_calls_that_a_fix_can_be_requested_for() {
    let served = Served::start();
    let mut record = rejected();
    record.id = FlowId(1);
    let call = Call {
        from: CallSource::Pod(ObjectKey { namespace: "shop".into(), name: "cart-0".into() }),
        to: Endpoint::new("fd00::7".parse().unwrap(), 8080),
        sends: ClientBytes::Http { http2: true, host: MaybeKnown::Known(Some("web".into())) },
        uid: Some(7),
        request: None,
        circumstances: Circumstances { forwarded_by_node: true, ..Circumstances::default() },
    };
    record.simulation.calls.push(call.clone());
    let (reason, cause) = (record.verdict.reason.unwrap(), record.verdict.cause());
    served.hub.publish(&[OutputRecord::from_flow(Box::new(record), None, &origin(), epoch())]);
    served.publish([2]);
    let id = |serial: u64| format!("n1-{:x}-{serial}", origin().started.as_millisecond());
    let ask =
        async |request: Request| served.ask(request.to_line().trim_end()).await.next_line().await.unwrap().unwrap();
    let Calls { calls } = Calls::from_line(&ask(Request::Calls(vec![id(1), id(2), id(3)])).await).unwrap();
    let [CallLookup::Call(failed_call), CallLookup::Open, CallLookup::Unknown(why)] = &calls[..] else {
        panic!("{calls:?}")
    };
    assert!(why.contains("is no longer in the daemon's memory"), "{why}");
    assert_eq!(
        failed_call.clone().into_call().map(|(call, reason, cause, _)| (call, reason, cause)),
        Some((call, reason, cause))
    );
    let earlier = ask(Request::Calls(vec!["n1-1-7".to_owned()])).await;
    assert!(earlier.contains("the flow is older than its node's daemon"), "{earlier}");
    assert_eq!(ask(Request::Fix(vec![failed_call.clone(); 128])).await, r#"{"to fix":128}"#);
    assert_eq!(ask(Request::Locate(vec![tracer_api::NameQuery::default()])).await, r#"{"to locate":1}"#);
    assert_eq!(ask(Request::Survey(tracer_api::SurveyQuery::default())).await, r#"{"to survey":0}"#);
}

/// One pod opens enough connections to fill the backlog many times.
#[tokio::test]
async fn keeps_flows_of_other_pods_during_a_flood() {
    let served = Served::start();
    served.publish(1..=200);
    assert_eq!(served.hub.complete_since(), None);
    let flood = |id| {
        let mut record = rejected();
        record.id = FlowId(id);
        record.client.identity = pod("shop", "flood-0", "flood");
        OutputRecord::from_flow(Box::new(record), None, &origin(), epoch())
    };
    served.hub.publish(&(1000..10_000).map(flood).collect::<Vec<_>>());
    let mut lines = served.ask(r#"{"observe":{"backlog":"all","follow":false}}"#).await;
    for id in 1..=200 {
        assert_eq!(next(&mut lines).await, Some(Ok(id)));
    }
    assert_eq!(next(&mut lines).await, Some(Ok(10_000 - (2048 - 200))), "only the newest of the flood are kept");
    assert_eq!(served.hub.complete_since(), Some(epoch().at(rejected().at)));
    let id = format!("n1-{:x}-1", origin().started.as_millisecond());
    let explained = served.ask(&format!(r#"{{"explain":"{id}"}}"#)).await.next_line().await.unwrap();
    assert_eq!(explained.as_deref(), Some(r#"{"explained":1}"#));
}
