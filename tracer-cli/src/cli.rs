//! Parses the command line. Only this module reads arguments, the environment and `--config`.
//!
//! It returns plain values, and `tracer_daemon::config` checks whether they fit together.

mod args;
mod config_file;
mod filter_args;
mod record_files;

pub use args::*;
pub use config_file::ConfigFileError;

use clap::{ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use tracer_program::daemon_args::RunArgs;
use tracer_program::otlp_args::OtelVariables;
use tracer_program::socket::DEFAULT_SOCKET;

/// Explain why a connection to a pod IP failed or succeeded in an Istio mesh
#[derive(Debug, Parser)]
#[command(
    name = "mesh-tracer",
    version,
    propagate_version = true,
    args_override_self = true,
    before_help = "  sudo mesh-tracer run --facts cluster.yaml --journal -",
    after_help = "Exit status: 0 success, 1 the answer is \"no\" or incomplete, 2 invalid arguments or input, 3 something is unavailable, such as the daemon"
)]
pub struct Cli {
    #[command(flatten)]
    pub global: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Debug, Args)]
pub struct GlobalArgs {
    /// Use colours on stdout
    #[arg(long, global = true, value_name = "WHEN", default_value = "auto", help_heading = "Global options")]
    pub color: Color,
    /// Set the log level on stderr: error, warn, info, debug, trace, or a filter such as tracer_kube=debug
    #[arg(
        long,
        global = true,
        value_name = "FILTER",
        env = "RUST_LOG",
        default_value = "info",
        help_heading = "Global options"
    )]
    pub log: String,
    /// Disable colours if set to any value (no-color.org)
    #[arg(long, hide = true, env = "NO_COLOR", value_name = "ANYTHING", global = true)]
    no_color: Option<OsString>,
    /// Whether the user ran the program as `kubectl mesh-tracer`. If so, the program uses the same cluster as kubectl.
    #[arg(skip)]
    pub as_plugin: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Color {
    Auto,
    Always,
    Never,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run the daemon, which traces the connections of this node
    #[command(before_help = "  sudo mesh-tracer run --facts cluster.yaml --journal /var/log/flows.jsonl")]
    Run(Box<RunArgs>),
    /// Show flows, live or recorded
    #[command(before_help = "  mesh-tracer observe --follow --rejected")]
    Observe(Box<ObserveArgs>),
    /// Show the route of a possible call or an observed flow, step by step, and how to fix it
    #[command(before_help = "  mesh-tracer explain --facts cluster.yaml --from shop/cart --to http://web.shop/health")]
    Explain(Box<ExplainArgs>),
    /// Explain recent failed connections of a pod, workload or Service, and suggest fixes
    #[command(before_help = "  mesh-tracer why shop/web-0")]
    Why(Box<WhyArgs>),
    /// Show which connections a change would break, before you apply it
    #[command(before_help = "  mesh-tracer impact -A -f change.yaml")]
    Impact(Box<ImpactArgs>),
    /// Check whether the calls that manifests imply will work in the mesh, before you deploy them
    #[command(before_help = "  helm template web ./chart | mesh-tracer analyze -f -")]
    Analyze(Box<AnalyzeArgs>),
    /// Replay a recorded tape, and print the same records as the daemon
    #[command(before_help = "  mesh-tracer replay incident.tape > flows.jsonl")]
    Replay(ReplayArgs),
    /// Print the manifests for a cluster, for `kubectl apply`. This changes nothing in the cluster
    #[command(
        before_help = "  mesh-tracer install --image registry.example.com/mesh-tracer:0.2.0 | kubectl apply -f -"
    )]
    Install(Box<InstallArgs>),
    /// Check whether this node can be traced, or with --kube the nodes of a cluster, and how to fix problems
    #[command(before_help = "  sudo mesh-tracer check")]
    Check(Box<CheckCommandArgs>),
    /// Show the state of the daemon: hooks, lost events, facts, memory
    #[command(before_help = "  mesh-tracer status")]
    Status(StatusArgs),
    /// Show the versions of this program, of the running daemons, and of the cluster's Istio
    #[command(before_help = "  mesh-tracer version")]
    Version(StatusArgs),
    /// Show flows in a browser: serve a page on this machine and print its address
    #[command(before_help = "  mesh-tracer page")]
    Page(Box<PageArgs>),
    /// Print the roles that `run --kube` needs, for `kubectl apply`
    #[command(before_help = "  mesh-tracer rbac --istio-namespace istio-system | kubectl apply -f -")]
    Rbac(RbacArgs),
    /// Pass requests from stdin to the daemon. `--all-nodes` runs this in the pod of each daemon
    #[command(hide = true)]
    Relay {
        /// Connect to the daemon at this path
        #[arg(long, value_name = "PATH", default_value = DEFAULT_SOCKET)]
        socket: PathBuf,
    },
    /// Print shell completions for bash, zsh or fish
    #[command(before_help = "  mesh-tracer completions bash > /etc/bash_completion.d/mesh-tracer")]
    Completions { shell: clap_complete::Shell },
}

/// The reason why the command line or the file of `--config` is invalid.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// An error of clap, or the text of `--help` or `--version`. In each case, clap decides on the exit status and on
    /// whether the text goes to stdout or stderr.
    #[error(transparent)]
    Clap(#[from] clap::Error),
    #[error(transparent)]
    ConfigFile(#[from] ConfigFileError),
}

impl Cli {
    /// Parses `args` and the arguments in the file of `--config`. The first item of `args` is the name of the program.
    pub fn parse_all(args: impl IntoIterator<Item = OsString>) -> Result<Self, UsageError> {
        let args = record_files::spread_files(args.into_iter().collect(), Self::command);
        let command = || command_for(args.first());
        let matches = command().try_get_matches_from(&args)?;
        record_files::refuse_dropped_values(&args, &matches, command)?;
        let matches = match config_file::read_arguments(&matches)? {
            Some(file_args) => command().try_get_matches_from(args.iter().cloned().chain(file_args))?,
            None => matches,
        };
        let mut cli = Self::from_arg_matches(&matches)?;
        cli.global.as_plugin = args.first().is_some_and(is_plugin);
        if let (Command::Observe(observe), Some(("observe", matches))) = (&mut cli.command, matches.subcommand()) {
            observe.filters = filter_args::read_filters(matches)?;
        }
        if let (Command::Check(check), Some((_, matches))) = (&cli.command, matches.subcommand())
            && matches.contains_id("InstallFlags")
            && !check.kube.selects_cluster()
        {
            let message = "the flags of `install` apply only to the check of a cluster; add --kube";
            return Err(usage_error(clap::error::ErrorKind::MissingRequiredArgument, message).into());
        }
        if let Command::Run(run) = &mut cli.command {
            run.otlp.variables = OtelVariables::from_env();
        }
        Ok(cli)
    }

    #[expect(clippy::disallowed_methods, reason = "only this function reads the command line")]
    pub fn from_env() -> Result<Self, UsageError> {
        Self::parse_all(std::env::args_os())
    }

    /// Returns the completion script for a shell.
    pub fn completions(shell: clap_complete::Shell) -> Vec<u8> {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut Self::command(), "mesh-tracer", &mut script);
        script
    }
}

impl GlobalArgs {
    pub fn color(&self) -> anstream::ColorChoice {
        let is_no_color = self.no_color.as_ref().is_some_and(|value| !value.is_empty());
        match self.color {
            Color::Always => anstream::ColorChoice::Always,
            Color::Never => anstream::ColorChoice::Never,
            Color::Auto if is_no_color => anstream::ColorChoice::Never,
            Color::Auto => anstream::ColorChoice::Auto,
        }
    }
}

/// Returns the parser. Its messages show the name that the user typed, which is `kubectl mesh-tracer` for a plugin.
fn command_for(program: Option<&OsString>) -> clap::Command {
    let command = Cli::command();
    if program.is_some_and(is_plugin) { command.bin_name("kubectl mesh-tracer") } else { command }
}

/// Returns whether kubectl runs the program as a plugin. As a plugin, the executable has the name
/// `kubectl-mesh_tracer`.
fn is_plugin(program: &OsString) -> bool {
    let name = Path::new(program).file_name();
    name.is_some_and(|name| name.to_string_lossy().starts_with("kubectl-"))
}

fn usage_error(kind: clap::error::ErrorKind, message: impl std::fmt::Display) -> clap::Error {
    Cli::command().error(kind, message)
}

/// Returns the arguments of `run`, or `None` if the user called another command.
fn run_matches(matches: &ArgMatches) -> Option<&ArgMatches> {
    match matches.subcommand() {
        Some(("run", run)) => Some(run),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Command, UsageError> {
        Cli::parse_all(format!("mesh-tracer {line}").split(' ').map(OsString::from)).map(|cli| cli.command)
    }

    #[test]
    fn check_examines_a_cluster_only_with_kube() {
        let context_of = |line| match parse(line) {
            Ok(Command::Check(check)) => check.kube.kube,
            other => panic!("{line}: {other:?}"),
        };
        assert_eq!(context_of("check --kubernetes-service-host=10.96.0.1 --cgroup=/host/cgroup"), None);
        assert_eq!(context_of("check --kube --platform=gke").as_deref(), Some(""));
        assert_eq!(context_of("check --kube=staging --node-name=a").as_deref(), Some("staging"));
        for line in
            ["check --platform=gke", "check --events", "check --kube --facts=a.yaml", "check --kube --cgroup=/a"]
        {
            assert!(parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn install_refuses_invalid_names() {
        assert!(parse("install --offline -n a-1 --priority-class= --revisions=default,1-30").is_ok());
        for flag in ["-n=A", "-n=a/b", "-n=", "--revisions=a,,b", "--image=", "--image=a\nb", "--platform=x", "--kube"]
        {
            assert!(parse(&format!("install --offline {flag}")).is_err(), "{flag}");
        }
    }
}
