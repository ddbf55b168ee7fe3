//! `run-daemon PROGRAM FOLDER FACTS NODE CGROUP [FLAG...]` starts the harness's daemon for the scripts in `testing/load`.
//!
//! When the daemon is ready, it prints one line of JSON. Each of the two processes ends with the other.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use serde_json::json;
use tracer_harness::processes::{Daemon, DaemonBuilder, Deviation, FactsSource};
use tracer_harness::shell;

fn main() -> ExitCode {
    #[expect(clippy::disallowed_methods, reason = "this is the program's command line")]
    let args: Vec<String> = std::env::args().skip(1).collect();
    shell::exit_code(run_daemon(&args).map(|()| true))
}

fn run_daemon(args: &[String]) -> Result<()> {
    let [program, folder, facts, node, cgroup, flags @ ..] = args else {
        bail!("usage: run-daemon PROGRAM FOLDER FACTS NODE CGROUP [FLAG...]");
    };
    let mut builder = DaemonBuilder::new(Path::new(program), FactsSource::File(Path::new(facts)))
        .folder(Path::new(folder))
        .node_cgroup(Path::new(cgroup))
        .env("NODE_NAME", node)
        .deviate(Deviation::OlderProgram, "the program may be a released one");
    for flag in flags {
        builder = builder.deviate(Deviation::Flag(flag), "the load check sets a flag");
    }
    let daemon = builder.start()?;
    let started = json!({
        "pid": daemon.pid(), "cgroup": daemon.cgroup(), "listen": daemon.listen,
        "socket": daemon.path(Daemon::SOCKET), "journal": daemon.path(Daemon::JOURNAL),
    });
    println!("{started}");
    let status = daemon.wait()?;
    ensure!(status.success(), "{}mesh-tracer ended with {status}", daemon.log());
    Ok(())
}
