//! Traffic on loopback for `cargo xtask bench`: a connect storm (many short connections), and the work of the
//! modules below. The cost of a tracer is the difference between a run with the tracer and a run without
//! it.

pub mod grpc;
pub mod keep_alive;
pub mod lookups;

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit};
use serde::{Deserialize, Serialize};

use crate::clock;

/// The number of destination addresses that a connect storm uses in turn. After a close, the client cannot reuse its
/// local port for the same destination for a minute (TIME_WAIT). Linux has about 28,000 ephemeral ports, so with a
/// single destination the client would run out of ports after that many connections.
const DESTINATIONS: u32 = 64;

/// The client limits its connection rate by sleeping once per interval. Between two sleeps, it opens a batch of
/// connections. A sleep before every connection would add so many system calls that they would distort the result.
const PACING_INTERVAL_MS: u32 = 1;

/// The maximum number of connections that wait for `accept`. At this limit, the client pauses until the server accepts
/// one of them.
const MAX_UNACCEPTED: usize = 1024;
/// The length of the accept queue. It is greater than `MAX_UNACCEPTED`, so that the queue is never full.
///
/// If the queue were full, the kernel would drop the last ACK of a handshake. The client would still consider the
/// connection open, and close it at once. The server might then never get that connection from `accept`.
const ACCEPT_QUEUE: i32 = 4096;

/// The cost of a connect storm. One process is both the client and the server.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct StormResult {
    pub connections: u32,
    /// Time on the monotonic clock from the first connect to the last accept.
    pub wall: Duration,
    /// Processor time, user and system, including the softirq work on loopback.
    pub cpu: Duration,
}

impl StormResult {
    pub fn per_second(&self) -> f64 {
        f64::from(self.connections) / self.wall.as_secs_f64()
    }
}

/// Opens and closes `connections` connections, `rate` of them per second. Without `rate`, they follow each other as
/// fast as possible.
///
/// One thread connects, and another thread accepts. The destinations are consecutive addresses, and `first` is the
/// lowest of them.
pub fn run_connect_storm(connections: u32, rate: Option<u32>, first: Ipv4Addr) -> Result<StormResult> {
    ensure!(connections > 0, "the number of connections must be at least 1");
    raise_open_files()?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).context("cannot listen on loopback")?;
    rustix::net::listen(&listener, ACCEPT_QUEUE).context("cannot lengthen the accept queue")?;
    let port = listener.local_addr().context("cannot read the port")?.port();
    let (unaccepted, accepted) = sync_channel(MAX_UNACCEPTED);

    let cpu_before = clock::cpu_time();
    let start = clock::now();
    let server = thread::spawn(move || -> std::io::Result<()> {
        for _ in 0..connections {
            drop(listener.accept()?);
            // `recv` fails only after a connect has failed. The connecting thread returns the error of that connect.
            let _ = accepted.recv();
        }
        Ok(())
    });
    for number in 0..connections {
        if let Some(rate) = rate.filter(|rate| *rate > 0 && number % (PACING_INTERVAL_MS * rate / 1000).max(1) == 0) {
            clock::sleep_until(start + u64::from(number) * 1_000_000_000 / u64::from(rate));
        }
        let destination =
            SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::from(u32::from(first) + number % DESTINATIONS), port));
        // `send` blocks while `MAX_UNACCEPTED` connections wait. It fails only if the accepting thread has failed. In
        // that case, the `connect` or the `join` below returns an error.
        let _ = unaccepted.send(());
        TcpStream::connect(destination)
            .with_context(|| format!("connection {} of {connections} to {destination} failed", number + 1))?;
    }
    server.join().expect("the accepting thread does not panic").context("cannot accept")?;
    let wall = Duration::from_nanos(clock::now() - start);
    let cpu_after = clock::cpu_time();
    Ok(StormResult { connections, wall, cpu: cpu_after.saturating_sub(cpu_before) })
}

/// Raises the limit of open files to its maximum.
fn raise_open_files() -> Result<()> {
    let Rlimit { maximum, .. } = rustix::process::getrlimit(Resource::Nofile);
    rustix::process::setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
        .context("cannot raise the limit of open files")
}

/// The cost of one stream. One process is both the client and the server.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct StreamResult {
    pub messages: u64,
    pub bytes: u64,
    pub wall: Duration,
    /// Processor time, user and system, including the softirq work on loopback.
    pub cpu: Duration,
}

const MESSAGE_SIZE: usize = 64;
