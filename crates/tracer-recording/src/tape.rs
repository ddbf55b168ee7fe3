//! Writes and reads tapes: the recorded inputs of the engine, from which `replay` produces the same records again.
//!
//! A tape is a zstd frame with lines of JSON, and the first line is its header (`zstdcat TAPE | head -1`). Tapes of the
//! first version are not compressed. The last line is an end mark with the number of inputs. A truncated tape lacks
//! this mark, so `TapeReader` notices the cut even if it falls exactly between two lines.
//!
//! The engine is deterministic, so a bug report needs only a tape. The tape contains Kubernetes objects, reduced to the
//! fields that mesh-tracer reads. It contains what was parsed from the first bytes of connections, but not the bytes
//! themselves.

mod line;
mod reader;

pub use reader::{TapeCut, TapeReader};

use jiff::Timestamp;
use line::TapeLine;
use serde::{Deserialize, Serialize};
use std::fs::{File, OpenOptions};
use std::io::{self, BufWriter, Write};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tracer_engine::socket::KernelEvent;
use tracer_engine::{EngineConfig, Input};
use tracer_istio::net::Ktime;
use tracer_objects::{ClusterEvent, IstioInstallation, LowerError, lower};
use tracer_system::{clock, private_file};
use tracer_text::{describe_json_error, read_json};
use tracing::warn;
use zstd::Encoder;

/// The version of the format that is written. All older versions can be read.
///
/// 1. Plain lines.
/// 2. Compressed. The header also has `started` and `first_bytes`. A new kind of input reports an adjustment of the
///    wall clock.
/// 3. A new kind of input reports a socket that disappeared without a close event.
/// 4. New kinds of inputs report what follows a connection's first bytes.
/// 5. The objects of gateways, and an input that reports whether their routes are kept. DNS look-ups, and `dns` and
///    `fold_ns` in the header. The memory for flows.
/// 6. The past of an older socket, the count of untracked sockets, and further kinds of first bytes, answers and look-ups.
///    Connects that were translated, or failed before their SYN.
pub const VERSION: u32 = 6;

/// One input of the engine, as its source delivered it.
#[derive(Clone, PartialEq, Debug)]
pub enum TapeInput {
    Kernel(KernelEvent),
    /// An event about a Kubernetes object. The tape stores the object instead of its facts, because a newer mesh-tracer
    /// may derive more facts from the same object.
    Cluster {
        at: Ktime,
        event: ClusterEvent,
    },
    Tick(Ktime),
    Lost {
        at: Ktime,
        count: u64,
    },
    /// Whether the daemon's cgroup mount lacks pods of its node from now on.
    Blind(bool),
    /// The daemon freed unused memory, and gave the flows this many bytes from now on.
    Trim {
        flow_memory: u64,
    },
    /// The system's wall clock was adjusted. The value is the wall time at which the kernel's clock was zero. The
    /// timestamps of all later records are calculated from this value.
    Clock(Timestamp),
}

#[derive(Debug, thiserror::Error)]
pub enum TapeError {
    #[error("cannot read line {line} of the tape: {error}")]
    Unreadable { line: u64, error: io::Error },
    #[error("not a tape written by `run --tape`: the first line is invalid ({0})")]
    NoTape(String),
    #[error(
        "cannot read tape format {0}, because this version knows only formats up to {VERSION}; use the mesh-tracer that wrote it"
    )]
    UnknownVersion(u32),
    #[error("the file has something else before this tape, which was skipped: {0}")]
    Skipped(Box<TapeError>),
    #[error("line {line} of the tape is damaged: {why}")]
    Damaged { line: u64, why: String },
}

/// Where the tape was recorded, and the settings that a replay needs.
#[derive(Clone, PartialEq, Debug)]
pub struct TapeHeader {
    /// `uname -r`
    pub kernel: String,
    pub node: String,
    /// The wall time at which the kernel's monotonic clock was zero. The timestamps of records are calculated from this
    /// value.
    pub boot: Timestamp,
    /// The start time of the daemon, which is part of the flows' ids. Tapes of the first version do not have it.
    pub started: Option<Timestamp>,
    pub istio: IstioInstallation,
    /// The engine's settings. A tape stores only the settings that users can change, and the time at which the probes
    /// were attached. In a replay, all other settings have their defaults.
    pub engine: EngineConfig,
    /// Whether facts about other nodes were read on demand.
    pub on_demand: bool,
    /// The value of `--journal-fold`.
    pub fold: Option<Duration>,
}

/// The version of a tape. It is read before the rest of the header, because a later format may change all other fields.
#[derive(Deserialize)]
struct HeaderVersion {
    mesh_tracer_tape: u32,
}

#[derive(Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the keys of a stored format")]
struct HeaderLine {
    mesh_tracer_tape: u32,
    recorded_by: String,
    kernel: String,
    node: String,
    boot: Timestamp,
    #[serde(default)]
    started: Option<Timestamp>,
    /// When the probes were attached, on the kernel's monotonic clock. For older tapes, `started` is used instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    attached_ns: Option<u64>,
    #[serde(default = "default_true")]
    first_bytes: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    dns: bool,
    istio_namespace: String,
    revisions: Vec<String>,
    verdict_deadline_ms: u64,
    stall_deadline_ms: u64,
    /// The exact deadlines, unless they are whole milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    verdict_deadline_ns: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stall_deadline_ns: Option<u64>,
    #[serde(default = "default_true")]
    pods_of_all_nodes: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    on_demand: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    fold_ns: Option<u64>,
}

impl TapeInput {
    /// Returns the time of the input on the kernel's clock.
    pub(crate) fn at(&self) -> Option<Ktime> {
        match self {
            Self::Kernel(event) => Some(event.at()),
            Self::Cluster { at, .. } | Self::Tick(at) | Self::Lost { at, .. } => Some(*at),
            Self::Blind(_) | Self::Trim { .. } | Self::Clock(_) => None,
        }
    }

    /// Returns `None` for inputs that do not concern the engine.
    pub fn into_input(self, istio: &IstioInstallation) -> Result<Option<Input>, LowerError> {
        Ok(Some(match self {
            TapeInput::Kernel(event) => event.into(),
            TapeInput::Cluster { at, event } => match lower(&event, istio)? {
                Some(delta) => Input::Facts { at, delta },
                None => return Ok(None),
            },
            TapeInput::Tick(at) => Input::Tick(at),
            TapeInput::Lost { at, count } => Input::Lost { at, count },
            TapeInput::Blind(is_blind) => Input::Blind(is_blind),
            TapeInput::Trim { flow_memory } => Input::Trim { flow_memory },
            TapeInput::Clock(_) => return Ok(None),
        }))
    }
}

impl TapeHeader {
    fn to_line(&self) -> impl Serialize + use<> {
        let Self {
            kernel,
            node,
            boot,
            started,
            istio: IstioInstallation { namespace, revisions },
            engine,
            on_demand,
            fold,
        } = self;
        HeaderLine {
            mesh_tracer_tape: VERSION,
            recorded_by: format!("mesh-tracer {}", env!("CARGO_PKG_VERSION")),
            kernel: kernel.clone(),
            node: node.clone(),
            boot: *boot,
            started: *started,
            attached_ns: engine.attached.map(|attached| attached.0),
            first_bytes: engine.first_bytes,
            dns: engine.dns,
            istio_namespace: namespace.clone(),
            revisions: revisions.clone(),
            verdict_deadline_ms: to_millis(engine.verdict_deadline),
            stall_deadline_ms: to_millis(engine.stall_deadline),
            verdict_deadline_ns: to_exact_nanos(engine.verdict_deadline),
            stall_deadline_ns: to_exact_nanos(engine.stall_deadline),
            pods_of_all_nodes: engine.pods_of_all_nodes,
            on_demand: *on_demand,
            fold_ns: fold.map(|interval| (Ktime(0) + interval).0),
        }
    }

    fn from_line(line: &[u8]) -> Result<Self, TapeError> {
        let no_tape = |error| TapeError::NoTape(describe_json_error(&error));
        let HeaderVersion { mesh_tracer_tape: version } = read_json(line).map_err(no_tape)?;
        if !(1..=VERSION).contains(&version) {
            return Err(TapeError::UnknownVersion(version));
        }
        let line: HeaderLine = read_json(line).map_err(no_tape)?;
        let engine = EngineConfig {
            verdict_deadline: to_deadline(line.verdict_deadline_ms, line.verdict_deadline_ns),
            stall_deadline: to_deadline(line.stall_deadline_ms, line.stall_deadline_ns),
            first_bytes: line.first_bytes,
            dns: line.dns,
            pods_of_all_nodes: line.pods_of_all_nodes,
            attached: line.attached_ns.map(Ktime).or_else(|| to_kernel_time(line.started?, line.boot)),
            ..EngineConfig::default()
        };
        Ok(Self {
            kernel: line.kernel,
            node: line.node,
            boot: line.boot,
            started: line.started,
            istio: IstioInstallation { namespace: line.istio_namespace, revisions: line.revisions },
            on_demand: line.on_demand,
            fold: line.fold_ns.filter(|interval| *interval > 0).map(Duration::from_nanos),
            engine,
        })
    }
}

/// Converts a wall time to the kernel's monotonic clock, which was zero at `boot`. Returns `None` for an earlier time.
fn to_kernel_time(time: Timestamp, boot: Timestamp) -> Option<Ktime> {
    u64::try_from(time.as_nanosecond() - boot.as_nanosecond()).ok().map(Ktime)
}

/// Returns the default for settings that are missing in older tapes. In the daemons that wrote those tapes, these
/// settings were always on.
fn default_true() -> bool {
    true
}

fn to_exact_nanos(duration: Duration) -> Option<u64> {
    u64::try_from(duration.as_nanos()).ok().filter(|nanos| !nanos.is_multiple_of(1_000_000))
}

fn to_deadline(millis: u64, exact_nanos: Option<u64>) -> Duration {
    exact_nanos.map_or(Duration::from_millis(millis), Duration::from_nanos)
}

fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The zstd compression level. Higher levels make a tape only a fifth smaller, but need three times the work.
const LEVEL: i32 = 1;

/// The number of batches that may wait for the disk.
const BATCHES: usize = 64;
/// The maximum number of inputs that `TapeRecorder` holds back while the queue of batches is full. At this limit, the
/// recording stops.
const WAITING: usize = 65_536;
/// The minimum interval between flushes. A daemon that is killed loses about this much of its tape.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// A writer that compresses the lines of a tape in blocks of up to 128 KiB. Only complete blocks can be read back, and
/// `flush` completes the current block. A program that may be killed therefore has to call `flush` from time to time.
pub struct TapeWriter<W: Write> {
    to: Encoder<'static, W>,
    inputs: u64,
    line: Vec<u8>,
}

/// The recorder of the engine's inputs (`--tape`).
///
/// A separate thread writes the inputs, so the engine never waits for the disk. If the disk is too slow, the recorder
/// logs a warning and stops for good. It does not skip inputs, because a tape with a gap would be useless.
#[derive(Debug)]
pub struct TapeRecorder {
    batch: Vec<TapeInput>,
    /// `None` once the tape has ended.
    sender: Option<SyncSender<Vec<TapeInput>>>,
    /// Whether the tape has all inputs. Only a complete tape gets the end mark. A tape is incomplete after a panic of
    /// the engine, for example.
    is_complete: Arc<AtomicBool>,
    written: Arc<AtomicU64>,
    path: PathBuf,
}

/// The empty file of a tape. The daemon creates the file before attaching the probes, so that a wrong path is reported
/// early. The header is written later, because it contains the time at which the probes were attached.
#[derive(Debug)]
pub struct TapeFile {
    file: File,
    path: PathBuf,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the tape {}: {error}; try a file in a writable folder (--tape FILE)", path.display())]
pub struct CreateTapeError {
    path: PathBuf,
    error: io::Error,
}

impl<W: Write> TapeWriter<W> {
    /// Starts a tape, and flushes its header.
    pub fn new(to: W, header: &TapeHeader) -> io::Result<Self> {
        let mut encoder = Encoder::new(to, LEVEL)?;
        // With a checksum, `TapeReader` notices damaged data.
        encoder.include_checksum(true)?;
        let mut tape = Self { to: encoder, inputs: 0, line: Vec::new() };
        tape.write_line(&header.to_line())?;
        tape.flush()?;
        Ok(tape)
    }

    pub fn write(&mut self, input: &TapeInput) -> io::Result<()> {
        self.write_line(&TapeLine::from(input))?;
        self.inputs += 1;
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }

    /// Writes the end mark. Without this mark, `TapeReader` reports that the tape is cut off.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_line(&TapeLine::End { inputs: self.inputs })?;
        let mut to = self.to.finish()?;
        to.flush()?;
        Ok(to)
    }

    fn write_line(&mut self, line: &impl Serialize) -> io::Result<()> {
        self.line.clear();
        serde_json::to_writer(&mut self.line, line)?;
        self.line.push(b'\n');
        self.to.write_all(&self.line)
    }
}

impl TapeFile {
    /// Creates or truncates the file, with access only for its owner.
    pub fn create(path: &Path) -> Result<Self, CreateTapeError> {
        let failed = |error| CreateTapeError { path: path.to_owned(), error };
        let options = &mut OpenOptions::new();
        let file = private_file::open(path, private_file::MODE, options.create(true).write(true).truncate(true))
            .map_err(failed)?;
        #[cfg(unix)]
        if file.metadata().is_ok_and(|meta| meta.is_file()) {
            use std::fs::Permissions;
            use std::os::unix::fs::PermissionsExt;
            // If the file already existed, its old mode may give other users access.
            file.set_permissions(Permissions::from_mode(private_file::MODE)).map_err(failed)?;
        }
        Ok(Self { file, path: path.to_owned() })
    }
}

impl TapeRecorder {
    /// Writes the header and starts the thread. The thread ends when the recorder is finished or dropped.
    pub fn start(file: TapeFile, header: &TapeHeader) -> Result<(Self, JoinHandle<()>), CreateTapeError> {
        let TapeFile { file, path } = file;
        let failed = |error| CreateTapeError { path: path.clone(), error };
        let writer = TapeWriter::new(BufWriter::new(file), header).map_err(failed)?;
        let (sender, receiver) = sync_channel(BATCHES);
        let is_complete = Arc::new(AtomicBool::new(false));
        let written = Arc::new(AtomicU64::new(0));
        let (target, complete, count) = (path.clone(), Arc::clone(&is_complete), Arc::clone(&written));
        let thread = thread::Builder::new().name("tape".to_owned()).spawn(move || {
            if let Err(error) = write_batches(writer, &receiver, &complete, &count) {
                warn!("cannot write the tape {}: {error}; it ends here, and tracing continues", target.display());
            }
        });
        let tape = Self { batch: Vec::new(), sender: Some(sender), is_complete, written, path: path.clone() };
        Ok((tape, thread.map_err(failed)?))
    }

    /// Returns the counter of the inputs that the thread has written.
    pub fn written(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.written)
    }

    pub fn record(&mut self, input: TapeInput) {
        if self.sender.is_some() {
            self.batch.push(input);
        }
    }

    /// Sends the batch to the thread. If the thread is behind, the batch waits for the next flush.
    pub fn flush(&mut self) {
        let Some(sender) = self.sender.as_ref().filter(|_| !self.batch.is_empty()) else { return };
        let size = self.batch.len();
        match sender.try_send(mem::take(&mut self.batch)) {
            // The next batch will have about the same size.
            Ok(()) => self.batch.reserve(size),
            Err(TrySendError::Full(batch)) if batch.len() < WAITING => self.batch = batch,
            Err(TrySendError::Full(_)) => {
                warn!("cannot write the tape {} fast enough; it ends here, and tracing continues", self.path.display());
                self.sender = None;
            }
            Err(TrySendError::Disconnected(_)) => self.sender = None,
        }
    }

    /// Sends the last batch to the thread, and waits if the thread's queue is full.
    pub fn finish(mut self) {
        if let Some(sender) = self.sender.take() {
            // If the thread has ended, it has logged the reason.
            let _ = sender.send(mem::take(&mut self.batch));
            self.is_complete.store(true, Ordering::Release);
        }
    }
}

impl Drop for TapeRecorder {
    /// Sends the remaining inputs to the thread if `finish` was not called. This happens when the engine panics. The
    /// tape needs these inputs, because the last of them shows what caused the panic.
    fn drop(&mut self) {
        if let Some(sender) = self.sender.take() {
            let _ = sender.send(mem::take(&mut self.batch));
        }
    }
}

fn write_batches(
    mut writer: TapeWriter<impl Write>,
    batches: &Receiver<Vec<TapeInput>>,
    is_complete: &AtomicBool,
    written: &AtomicU64,
) -> io::Result<()> {
    let mut flushed = clock::ktime();
    loop {
        match batches.recv_timeout(FLUSH_INTERVAL) {
            Ok(batch) => {
                for input in &batch {
                    writer.write(input)?;
                    written.store(writer.inputs, Ordering::Relaxed);
                }
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => break,
        }
        let now = clock::ktime();
        if now.since(flushed) >= FLUSH_INTERVAL {
            writer.flush()?;
            flushed = now;
        }
    }
    // Only a complete tape gets the end mark. If the mark is missing, `TapeReader` reports that the tape is cut off.
    if is_complete.load(Ordering::Acquire) { writer.finish().map(drop) } else { writer.flush() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_delays_inputs_and_then_cuts_the_tape_without_a_hole() {
        for (held, is_whole) in [(WAITING - 1, true), (WAITING, false)] {
            let (sender, batches) = sync_channel(BATCHES);
            let is_complete = Arc::new(AtomicBool::new(false));
            let mut tape = TapeRecorder {
                batch: Vec::new(),
                sender: Some(sender),
                is_complete: Arc::clone(&is_complete),
                written: Arc::default(),
                path: PathBuf::new(),
            };
            let tick = |number: usize| TapeInput::Tick(Ktime(number as u64));
            let last = BATCHES + held;
            for number in 0..last {
                tape.record(tick(number));
                tape.flush();
            }
            let queued: Vec<_> = batches.try_iter().flatten().collect();
            assert_eq!(queued, (0..BATCHES).map(tick).collect::<Vec<_>>());
            tape.record(tick(last));
            tape.finish();
            assert!(batches.try_iter().flatten().eq((BATCHES..=last).filter(|_| is_whole).map(tick)));
            assert_eq!(is_complete.load(Ordering::Acquire), is_whole);
        }
    }
}
