//! The subcommands `run`, `up` and `exec`. They bring up a mesh, make the calls that are listed in its `calls.jsonl`,
//! and run programs in its pods.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use serde::Serialize;
use tracer_lab::{Call, CallResult, Mesh, MeshOptions, Platform, Pod, PodName};

/// The choice of a mesh, and the settings of its Envoys.
#[derive(Args)]
pub(crate) struct MeshArgs {
    /// Choose the mesh: ambient, basic, demo, registry-only, strict, unanswered or waypoint
    mesh: String,
    /// Run this Envoy binary [default: the one that `cargo xtask setup` installed]
    #[arg(long, value_name = "PATH", env = "TRACER_LAB_ENVOY")]
    envoy: Option<PathBuf>,
    /// Set the number of worker threads of each Envoy
    #[arg(long, value_name = "N", default_value_t = 1)]
    concurrency: u32,
    /// Read the files of the mesh from this folder [default: meshes/MESH]
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Run the mesh on this platform
    #[arg(long, default_value = "plain")]
    platform: Platform,
}

impl MeshArgs {
    pub(crate) fn up(self) -> Result<Mesh> {
        let MeshArgs { mesh, envoy, concurrency, folder, platform } = self;
        Mesh::up(&mesh, &MeshOptions { envoy, concurrency, program: None, folder, platform })
    }
}

/// Prints how to enter the pods, and blocks forever. When a signal such as Ctrl-C arrives, a thread that `Mesh::up`
/// started removes the mesh and ends the process.
pub(crate) fn leave_up(mesh: &Mesh) -> Result<bool> {
    eprintln!("mesh {} is running until Ctrl-C. To open a shell in a pod, run in another terminal:", mesh.run());
    let program = std::env::current_exe().context("cannot find the path of this program")?;
    for pod in mesh.pods() {
        eprintln!("  {} exec {:<28} # {}", program.display(), pod.name(), pod.ip());
    }
    println!("{}", mesh.run());
    loop {
        thread::park();
    }
}

#[derive(Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    mesh: MeshArgs,
    /// Start a call every MS milliseconds
    #[arg(long, value_name = "MS", default_value_t = 60)]
    interval: u64,
    /// Leave the mesh running until Ctrl-C
    #[arg(long)]
    keep: bool,
    /// With --keep, do not print how to enter the pods
    #[arg(long, requires = "keep")]
    quiet: bool,
    /// Print a JSON object per call instead of text
    #[arg(long)]
    json: bool,
}

/// The JSON output for one call.
#[derive(Serialize)]
struct CallLine<'a> {
    #[serde(flatten)]
    call: &'a Call,
    result: &'a CallResult,
}

impl RunArgs {
    pub(crate) fn run(self) -> Result<bool> {
        let RunArgs { mesh, interval, keep, quiet, json } = self;
        let mesh = mesh.up()?;
        eprintln!("mesh {}: {} pods are running, {} calls follow", mesh.run(), mesh.pods().len(), mesh.calls().len());
        let make_calls = if interval == 0 { Mesh::call_all } else { Mesh::call_in_turn };
        let results = make_calls(&mesh, mesh.calls(), Duration::from_millis(interval))?;
        let mut unexpected = 0;
        let mut out = io::stdout().lock();
        for (call, result) in mesh.calls().iter().zip(&results) {
            let as_recorded = result.accepted() == call.truth.accepted;
            unexpected += usize::from(!as_recorded);
            if json {
                writeln!(out, "{}", serde_json::to_string(&CallLine { call, result })?)?;
            } else {
                writeln!(out, "{} {}", if as_recorded { ' ' } else { '!' }, describe_call(call, result))?;
            }
        }
        drop(out);
        if unexpected > 0 {
            eprintln!("{unexpected} calls (marked !) did not end as recorded");
        }
        if quiet {
            loop {
                thread::park();
            }
        }
        if keep { leave_up(&mesh) } else { Ok(unexpected == 0) }
    }
}

fn describe_call(call: &Call, result: &CallResult) -> String {
    let Call { id, from, request, scenario: _, network_policy: _, truth } = call;
    let from_to = format!("{from} -> {}", request.to);
    let receivers: Vec<_> = result.receivers.iter().map(PodName::to_string).collect();
    let received_by = if receivers.is_empty() { "no pod".to_owned() } else { receivers.join(", ") };
    let seen_result = result.to_string();
    let verdict = format!("{}, {}", truth.class, truth.reason);
    format!("{id:<22} {from_to:<48} {seen_result:<34} received by {received_by:<16} ({verdict})")
}

#[derive(Args)]
pub(crate) struct ExecArgs {
    /// Choose the pod: namespace/pod
    pod: PodName,
    /// Choose the run, if several meshes are running
    #[arg(long)]
    run: Option<String>,
    /// Run the program with this user and group ID. With the proxy's ID (1337), the program bypasses the sidecar
    #[arg(long, default_value_t = 0)]
    uid: u32,
    /// Run this program with its arguments
    #[arg(last = true, default_value = "sh")]
    program: Vec<OsString>,
}

impl ExecArgs {
    pub(crate) fn run(self) -> Result<bool> {
        let ExecArgs { pod, run, uid, program } = self;
        let [program, args @ ..] = program.as_slice() else { bail!("no program to run") };
        let pod = Pod::find(&pod, run.as_deref())?;
        let error = pod.command(uid, program).args(args).exec();
        Err(error).context("cannot start a program in the pod")
    }
}
