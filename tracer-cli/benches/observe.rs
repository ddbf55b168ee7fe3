//! Measures how many flows per second `observe` can show. The flows go through a real socket. The result is the summary
//! that `observe` prints at its end, which includes the number of missed flows.

#[path = "../../tracer-daemon/benches/flow.rs"]
mod flow;

use flow::flow;
use std::fs::File;
use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::MissedTickBehavior;
use tracer_api::Origin;
use tracer_daemon::lifecycle::Shutdown;
use tracer_daemon::server::socket::{self, DaemonSocket, PendingAnswer, SocketState};
use tracer_daemon::sink::RecordHub;
use tracer_recording::inventory::{Inventory, SharedInventory};
use tracer_recording::output::OutputRecord;
use tracer_system::clock::Epoch;

const RATES: [usize; 3] = [20_000, 40_000, 80_000];
const DURATION: Duration = Duration::from_secs(5);
/// The interval at which flows are published.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
const WORKLOADS: usize = 500;

fn main() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    for format in ["compact", "json"] {
        for rate in RATES {
            println!("{format}, {rate} flows/s for {DURATION:?}: {}", runtime.block_on(observe_at_rate(format, rate)));
        }
    }
}

/// Returns the summary that `observe` prints.
async fn observe_at_rate(format: &str, rate: usize) -> String {
    let dir = tempfile::tempdir().expect("a folder");
    let path = dir.path().join("flows.sock");
    let origin = Arc::new(Origin { node: "n1".into(), started: "2026-11-23T09:00:00Z".parse().expect("a time") });
    let hub = RecordHub::new(Arc::clone(&origin));
    let (shutdown, stop) = Shutdown::new();
    let socket = DaemonSocket::bind(&path).expect("a socket");
    socket.file().publish().expect("the socket's name");
    let ask = Arc::new(|_| -> PendingAnswer { Box::pin(async { None }) });
    let status = Arc::new(|| unreachable!("no client asks for the status"));
    let inventory = SharedInventory::new(Inventory::new(10, jiff::Timestamp::UNIX_EPOCH));
    let served =
        tokio::spawn(socket::serve(socket, SocketState { hub: Arc::clone(&hub), inventory, status, ask }, stop));
    let shown = File::create(dir.path().join("shown")).expect("a file");
    let mut observe = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"))
        .args(["observe", "--follow", "--output", format, "--socket"])
        .arg(&path)
        .stdout(shown)
        .stderr(Stdio::piped())
        .spawn()
        .expect("observe starts");
    while hub.readers.load(Relaxed) == 0 {
        tokio::task::yield_now().await;
    }
    let mut interval = tokio::time::interval(BATCH_INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Burst);
    let batch_size = rate * usize::try_from(BATCH_INTERVAL.as_millis()).expect("a short while") / 1000;
    let epoch = Epoch::now();
    for batch in 0..DURATION.as_millis() / BATCH_INTERVAL.as_millis() {
        interval.tick().await;
        let number = |at| usize::try_from(batch).expect("a few") * batch_size + at;
        let record = |at| OutputRecord::from_flow(Box::new(flow(number(at) % WORKLOADS)), None, &origin, epoch);
        hub.publish(&(0..batch_size).map(record).collect::<Vec<_>>());
    }
    hub.close();
    drop(shutdown);
    let mut summary = String::new();
    observe.stderr.take().expect("a pipe").read_to_string(&mut summary).expect("a text");
    observe.wait().expect("observe ends");
    served.abort();
    summary.trim().replace('\n', "; ")
}
