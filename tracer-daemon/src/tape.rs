//! Tapes: the recorded inputs of the engine, from which `replay` produces the same records again.
//!
//! A tape is a zstd frame with lines of JSON, and the first line is its header (`zstdcat TAPE | head -1`). Tapes of the
//! first version are not compressed. The last line is an end mark with the number of inputs. A reader therefore notices
//! a truncated tape, even if the cut falls exactly between two lines.
//!
//! The engine is deterministic, so a bug report needs only a tape. The tape contains Kubernetes objects, reduced to the
//! fields that mesh-tracer reads. It does not contain the first bytes of connections, but only what was parsed from
//! them.

mod line;
mod reader;
mod writer;

pub use reader::{TapeCut, TapeReader};
pub use writer::{CreateTapeError, TapeFile, TapeRecorder, TapeWriter};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;
use tracer_engine::net::Ktime;
use tracer_engine::socket::KernelEvent;
use tracer_engine::{EngineConfig, Input};
use tracer_kube::{ClusterEvent, IstioInstallation, LowerError, lower};
use tracer_text::{describe_json_error, read_json};

/// The version of the format that is written. All older versions can be read.
///
/// 1. Plain lines.
/// 2. Compressed. The header also has `started` and `first_bytes`. The wall clock is an input.
/// 3. There is an input for a socket that is gone without a close event.
pub const VERSION: u32 = 3;

/// One input of the engine, as its source delivered it.
#[derive(Clone, PartialEq, Debug)]
pub enum TapeInput {
    Kernel(KernelEvent),
    /// The Kubernetes object, not the facts that were derived from it: a newer mesh-tracer may derive more facts.
    Cluster {
        at: Ktime,
        event: ClusterEvent,
    },
    Tick(Ktime),
    Lost {
        at: Ktime,
        count: u64,
    },
    /// The system's wall clock was adjusted. The value is the wall time at which the kernel's clock was zero. The dates
    /// of all later records are calculated from it.
    Clock(Timestamp),
}

#[derive(Debug, thiserror::Error)]
pub enum TapeError {
    #[error("cannot read line {line} of the tape: {error}")]
    Unreadable { line: u64, error: io::Error },
    #[error("not a tape of `run --tape`: the first line is invalid ({0})")]
    NoTape(String),
    #[error(
        "cannot read tape format {0}, because this version knows only formats up to {VERSION}; use the mesh-tracer that wrote it"
    )]
    UnknownVersion(u32),
    #[error("line {line} of the tape is damaged: {why}")]
    Damaged { line: u64, why: String },
}

/// Where the tape was recorded, and the settings that a replay needs.
#[derive(Clone, PartialEq, Debug)]
pub struct TapeHeader {
    /// `uname -r`
    pub kernel: String,
    pub node: String,
    /// The wall time at which the kernel's monotonic clock was zero. The dates of records are calculated from it.
    pub boot: Timestamp,
    /// The start time of the daemon, which is part of the flows' ids. Tapes of the first version do not have it.
    pub started: Option<Timestamp>,
    pub istio: IstioInstallation,
    /// The engine's settings. A tape stores only `attached` and the settings that users can change. In a replay, all
    /// other settings have their defaults.
    pub engine: EngineConfig,
    /// Whether facts about other nodes were read on demand.
    pub on_demand: bool,
}

/// The version of a tape. It is read before the rest of the header, because a later format may change all other fields.
#[derive(Deserialize)]
struct HeaderVersion {
    mesh_tracer_tape: u32,
}

#[derive(Serialize, Deserialize)]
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
    istio_namespace: String,
    revisions: Vec<String>,
    verdict_deadline_ms: u64,
    stall_deadline_ms: u64,
    #[serde(default = "default_true")]
    pods_of_all_nodes: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    on_demand: bool,
}

impl TapeInput {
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
            TapeInput::Clock(_) => return Ok(None),
        }))
    }
}

impl TapeHeader {
    fn to_line(&self) -> impl Serialize + use<> {
        let Self { kernel, node, boot, started, istio: IstioInstallation { namespace, revisions }, engine, on_demand } =
            self;
        HeaderLine {
            mesh_tracer_tape: VERSION,
            recorded_by: format!("mesh-tracer {}", env!("CARGO_PKG_VERSION")),
            kernel: kernel.clone(),
            node: node.clone(),
            boot: *boot,
            started: *started,
            attached_ns: engine.attached.map(|attached| attached.0),
            first_bytes: engine.first_bytes,
            istio_namespace: namespace.clone(),
            revisions: revisions.clone(),
            verdict_deadline_ms: to_millis(engine.verdict_deadline),
            stall_deadline_ms: to_millis(engine.stall_deadline),
            pods_of_all_nodes: engine.pods_of_all_nodes,
            on_demand: *on_demand,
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
            verdict_deadline: Duration::from_millis(line.verdict_deadline_ms),
            stall_deadline: Duration::from_millis(line.stall_deadline_ms),
            first_bytes: line.first_bytes,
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

fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
