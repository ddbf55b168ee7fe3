//! The program `mesh-tracer`: parses the command line, runs the command, and returns its exit status.

use anstream::AutoStream;
use anyhow::{Context, anyhow};
use jiff::{SignedDuration, Timestamp};
use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, IsTerminal, StdoutLock, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use tokio::runtime::Builder;
use tracer_cli::cli::{
    AllNodesArgs, CheckCommandArgs, Cli, ClientProtocol, Command, ExplainArgs, FactsArgs, GlobalArgs, ImpactArgs,
    InstallArgs, ObserveArgs, PageArgs, RbacArgs, ReplayArgs, SourceArgs, StatusArgs, TimeArg, UsageError, WhyArgs,
};
use tracer_cli::command::AnswerFormat;
use tracer_cli::command::check::check_cluster;
use tracer_cli::command::explain::{CallQuestion, Explainer, explain_batch, explain_call, explain_flow};
use tracer_cli::command::facts::ClusterSnapshot;
use tracer_cli::command::impact::{
    ConnectionSource, ImpactOptions, ImpactSource, impact, impact_of_strict, impact_on_calls,
};
use tracer_cli::command::install::install;
use tracer_cli::command::observe::{ObserveOptions, observe};
use tracer_cli::command::page::{PageOptions, page};
use tracer_cli::command::relay::relay;
use tracer_cli::command::replay::replay;
use tracer_cli::command::status::status;
use tracer_cli::command::version::version;
use tracer_cli::command::why::{WhyOptions, why};
use tracer_cli::records::{Filters, RecordSource, RecordStore, StdinCopy, StreamEnd};
use tracer_kube::watch::Rbac;
use tracer_objects::{IstioInstallation, Manifests};
use tracer_program::daemon_args::CheckArgs;
use tracer_program::daemon_args::RunArgs;
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_program::socket::has_no_daemon;
use tracer_program::source::{FactsSource, api_server, own_cluster};
use tracer_system::clock;
use tracing_subscriber::EnvFilter;

/// The width of text if stdout is not a terminal.
const DEFAULT_COLUMNS: usize = 120;
/// The default length of the time range for `why` and `observe --store`.
const DEFAULT_RANGE: SignedDuration = SignedDuration::from_mins(15);
/// The default length of the time range for `page --store`.
const DEFAULT_PAGE_RANGE: SignedDuration = SignedDuration::from_hours(1);

fn main() -> ExitCode {
    let Cli { global, command } = match Cli::from_env() {
        Ok(cli) => cli,
        Err(UsageError::Clap(message)) => return print_usage(&message),
        Err(UsageError::ConfigFile(error)) => return print_error(&error, 2),
    };
    if let Err(error) = start_log(&global.log) {
        return print_error(&format_args!("{error:#}"), 2);
    }
    let result = match command {
        Command::Run(args) => run_daemon(*args),
        Command::Observe(args) => run_observe(*args, &global),
        Command::Why(args) => run_why(*args, &global),
        Command::Explain(args) => run_explain(*args, &global),
        Command::Impact(args) => run_impact(*args, &global),
        Command::Replay(args) => run_replay(&args, &global),
        Command::Install(args) => run_install(*args),
        Command::Check(args) => run_check(*args, &global),
        Command::Status(args) => run_status(args, &global),
        Command::Version(args) => run_version(args, &global),
        Command::Relay { socket } => {
            relay(&socket, BufReader::new(io::stdin()), &mut io::stdout().lock()).map(|()| CommandAnswer::Yes)
        }
        Command::Page(args) => run_page(*args, &global),
        Command::Rbac(args) => print_rbac(args),
        Command::Completions { shell } => print_completions(shell),
    };
    match result {
        Ok(CommandAnswer::Yes) | Err(CommandError::ClosedPipe) => ExitCode::SUCCESS,
        Ok(CommandAnswer::No) => ExitCode::from(1),
        Err(error @ CommandError::Input(_)) => print_error(&error, 2),
        Err(error @ CommandError::Unavailable(_)) => print_error(&error, 3),
    }
}

fn run_observe(args: ObserveArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let ObserveArgs { follow, last, since, until, all, output, source, nodes, filters, .. } = args;
    let range = resolve_range(since, until, DEFAULT_RANGE)?;
    let (since, until) = (since.map(|_| range.0), until.map(|_| range.1));
    let options = ObserveOptions {
        source: record_source(source, nodes, range, global),
        follow,
        last,
        since,
        until,
        all,
        filters: Filters(filters),
        format: output,
        columns: terminal_columns(),
    };
    let summary = block_on(observe(options, &mut stdout(global), wait_for_interrupt()))?;
    // Ignore a closed stderr: the records on stdout are a valid answer even without the summary.
    let _ = writeln!(io::stderr(), "{summary}");
    if let Some(gap) = summary.describe_gap() {
        let _ = writeln!(io::stderr(), "mesh-tracer: {gap}");
    }
    match &summary.end {
        StreamEnd::Complete => Ok(CommandAnswer::Yes),
        StreamEnd::Disconnected => Err(CommandError::unavailable(anyhow!("{}", summary.end))),
        StreamEnd::MissingNodes(_) | StreamEnd::TapeCut(_) => {
            let _ = writeln!(io::stderr(), "mesh-tracer: {}", summary.end);
            Ok(CommandAnswer::No)
        }
        StreamEnd::TapeDamaged(_) => Err(CommandError::input(anyhow!("{}", summary.end))),
    }
}

fn run_why(args: WhyArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let WhyArgs { subject, since, until, all, output, fail_on, source, nodes } = args;
    let (since, until) = resolve_range(since, until, DEFAULT_RANGE)?;
    let (source, _stdin) = copy_stdin(record_source(source, nodes, (since, until), global))?;
    let options = WhyOptions {
        subject: subject.unwrap_or_default(),
        source,
        since,
        until,
        all,
        format: output,
        columns: terminal_columns(),
        fail_on,
    };
    block_on(why(options, &mut stdout(global)))
}

fn run_explain(args: ExplainArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let ExplainArgs {
        flow,
        from,
        to,
        send,
        host,
        path,
        method,
        header,
        sni,
        alpn,
        uid,
        batch,
        output: format,
        fail_on,
        ..
    } = args;
    let out = &mut answer_stdout(global, format);
    if let Some(id) = flow {
        let is_remote = || global.as_plugin && has_no_daemon(&args.socket);
        let source = if let Some(path) = args.journal {
            RecordSource::Journal(path)
        } else if args.kube.kube.is_some() || is_remote() {
            RecordSource::AllNodes(api_server(args.kube), args.tracer_namespace)
        } else {
            RecordSource::Socket(args.socket)
        };
        return block_on(explain_flow(&source, &id, format, &fail_on, out));
    }
    let is_stdin = |path: &PathBuf| path.as_os_str() == "-";
    if batch.as_ref().is_some_and(is_stdin) && args.facts.iter().any(is_stdin) {
        return Err(CommandError::input(anyhow!(
            "--facts - and --batch - cannot both read stdin; use a file for one of them"
        )));
    }
    // Reading the facts may take a long time. Open the input file first, so that a wrong path is reported at once.
    let batch = batch.map(|path| if is_stdin(&path) { Ok(None) } else { open_batch(&path).map(Some) }).transpose()?;
    let istio = IstioInstallation { namespace: args.istio_namespace, revisions: args.revisions };
    let source = FactsSource::new(args.facts, args.kube).map_err(CommandError::input)?;
    let mut explainer = Explainer::new(block_on(ClusterSnapshot::read(source, istio))?);
    match batch {
        Some(None) => explain_batch(&mut explainer, io::stdin().lock(), format, &fail_on, out),
        Some(Some(file)) => explain_batch(&mut explainer, file, format, &fail_on, out),
        None => {
            let question = CallQuestion {
                from: from.unwrap_or_default(),
                to: to.unwrap_or_default(),
                send: send.map(ClientProtocol::code).map(str::to_owned),
                host,
                sni,
                alpn,
                path,
                method,
                headers: header,
                uid,
                unknown_fields: Vec::new(),
            };
            explain_call(&mut explainer, &question, format, &fail_on, out)
        }
    }
}

fn run_impact(args: ImpactArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let ImpactArgs {
        filename,
        delete,
        strict,
        namespace,
        calls,
        inventory,
        since,
        source,
        nodes,
        facts,
        output: format,
    } = args;
    let inputs = filename.iter().chain(&calls).chain(&facts.facts).chain(&source.journal);
    if inputs.filter(|path| path.as_os_str() == "-").count() > 1 {
        return Err(CommandError::input(anyhow!("cannot read standard input twice; use a file for one of the inputs")));
    }
    let FactsArgs { facts, istio_namespace, revisions } = facts;
    let istio = IstioInstallation { namespace: istio_namespace, revisions };
    let mut manifests = Manifests::default();
    for object in delete.chunks_exact(2) {
        manifests.delete(&object[0], &object[1], &namespace, &istio);
    }
    manifests.read(&filename, &namespace, &istio).map_err(CommandError::input)?;
    let out = &mut stdout(global);
    if let Some(calls) = calls {
        let source = FactsSource::new(facts, nodes.kube).map_err(CommandError::input)?;
        // Reading the facts may take a long time. Open the input file first, so that a wrong path is reported at once.
        let file = if calls.as_os_str() == "-" { None } else { Some(open_batch(&calls)?) };
        let mut facts = block_on(ClusterSnapshot::read(source, istio))?;
        return match file {
            Some(file) => impact_on_calls(&mut facts, &manifests, file, format, out),
            None => impact_on_calls(&mut facts, &manifests, io::stdin().lock(), format, out),
        };
    }
    let (facts, own_cluster) = (find_facts(facts, &nodes)?, own_cluster(&nodes.kube));
    let connections = match inventory {
        files if files.is_empty() => {
            let now = clock::wall();
            ConnectionSource::Records(record_source(source, nodes, (since.resolve(now), now), global))
        }
        files => ConnectionSource::Inventories(files),
    };
    let source = ImpactSource { connections, facts, own_cluster, istio };
    let options = ImpactOptions { source, format, columns: terminal_columns() };
    if strict {
        return block_on(impact_of_strict(&options, out));
    }
    block_on(impact(&manifests, &options, out))
}

/// Returns the source of the facts, or `None` if no argument names one.
fn find_facts(facts: Vec<PathBuf>, nodes: &AllNodesArgs) -> Result<Option<FactsSource>, CommandError> {
    let has_facts = !facts.is_empty() || nodes.kube.kube.is_some();
    let facts = has_facts.then(|| FactsSource::new(facts, nodes.kube.clone()));
    facts.transpose().map_err(CommandError::input)
}

fn open_batch(path: &Path) -> Result<File, CommandError> {
    File::open(path).map_err(|error| {
        let path = path.display();
        CommandError::input(anyhow!("cannot read the questions {path}: {error}; try a file, or - for stdin"))
    })
}

fn run_replay(args: &ReplayArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let out = &mut BufWriter::new(stdout(global));
    let (answer, summary) = if args.tape.as_os_str() == "-" {
        replay(io::stdin().lock(), out)?
    } else {
        let path = args.tape.display();
        let tape = File::open(&args.tape).map_err(|error| {
            CommandError::input(anyhow!(
                "cannot read the tape {path}: {error}; try a file that `run --tape FILE` wrote"
            ))
        })?;
        replay(BufReader::new(tape), out)?
    };
    let _ = writeln!(io::stderr(), "{summary}");
    Ok(answer)
}

#[cfg(target_os = "linux")]
fn run_daemon(args: RunArgs) -> Result<CommandAnswer, CommandError> {
    tracer_daemon::run::run(args).map(|()| CommandAnswer::Yes)
}

#[cfg(not(target_os = "linux"))]
fn run_daemon(_args: RunArgs) -> Result<CommandAnswer, CommandError> {
    Err(CommandError::unavailable(anyhow!(
        "cannot use `run` on this system: it needs Linux; to ask the daemons of a cluster, try `mesh-tracer status -A`"
    )))
}

#[cfg(not(target_os = "linux"))]
fn check_node(_args: CheckArgs, _global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    Err(CommandError::unavailable(anyhow!(
        "cannot use `check` on this system: it needs Linux; to check the nodes of a cluster, try `mesh-tracer check --kube`"
    )))
}

#[cfg(target_os = "linux")]
fn check_node(args: CheckArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    use tracer_daemon::check::{CheckOptions, check};
    use tracer_system::process;
    let CheckArgs { cgroup, node_name, facts } = args;
    let options = CheckOptions { cgroup2: cgroup, node: node_name.unwrap_or_else(process::host_name), facts };
    // Loading the probes needs a tokio runtime.
    block_on(async { check(&options, &mut stdout(global)) })
}

fn run_check(args: CheckCommandArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let CheckCommandArgs { node, kube, flags } = args;
    match kube.kube {
        Some(_) => block_on(check_cluster(api_server(kube), &flags, &mut stdout(global))),
        None => check_node(node, global),
    }
}

fn run_install(args: InstallArgs) -> Result<CommandAnswer, CommandError> {
    let InstallArgs { kube, offline, flags } = args;
    let target = (!offline).then(|| api_server(kube));
    block_on(install(target, &flags, &mut io::stdout().lock(), &mut io::stderr()))
}

fn run_status(args: StatusArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let (source, format) = daemon_source(args, global);
    block_on(status(&source, format, &mut stdout(global)))
}

fn run_version(args: StatusArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let (source, format) = daemon_source(args, global);
    block_on(version(&source, format, &mut stdout(global)))
}

/// Returns the daemons to ask, and the format of the answer.
fn daemon_source(args: StatusArgs, global: &GlobalArgs) -> (RecordSource, AnswerFormat) {
    let StatusArgs { socket, nodes, output } = args;
    let source = SourceArgs { socket, journal: None, tape: None, store: None, store_header: Vec::new() };
    (record_source(source, nodes, (Timestamp::MIN, Timestamp::MAX), global), output)
}

fn run_page(args: PageArgs, global: &GlobalArgs) -> Result<CommandAnswer, CommandError> {
    let PageArgs { listen, since, until, source, nodes, facts: FactsArgs { facts, istio_namespace, revisions } } = args;
    if facts.iter().any(|path| path.as_os_str() == "-") {
        return Err(CommandError::input(anyhow!(
            "cannot use --facts -, because the page reads the facts more than once; use a file"
        )));
    }
    let (facts, own_cluster) = (find_facts(facts, &nodes)?, own_cluster(&nodes.kube));
    let range = resolve_range(since, until, DEFAULT_PAGE_RANGE)?;
    let (source, _stdin) = copy_stdin(record_source(source, nodes, range, global))?;
    let istio = IstioInstallation { namespace: istio_namespace, revisions };
    let impact = ImpactSource { connections: ConnectionSource::Records(source.clone()), facts, own_cluster, istio };
    let options = PageOptions { source, impact, listen };
    block_on(page(options, &mut stdout(global), wait_for_interrupt()))
}

/// Returns the time range from `since` to `until`. If `since` is `None`, the range has the length `default`.
fn resolve_range(
    since: Option<TimeArg>,
    until: Option<TimeArg>,
    default: SignedDuration,
) -> Result<(Timestamp, Timestamp), CommandError> {
    let now = clock::wall();
    let until = until.map_or(now, |until| until.resolve(now));
    let since = since.map_or_else(|| TimeArg::Ago(default).resolve(until), |since| since.resolve(now));
    if since > until {
        return Err(CommandError::input(anyhow!("--since {since} is later than the end of the time range, {until}")));
    }
    Ok((since, until))
}

fn print_rbac(args: RbacArgs) -> Result<CommandAnswer, CommandError> {
    let RbacArgs { namespace, istio_namespace, revisions, events } = args;
    let istio = IstioInstallation { namespace: istio_namespace, revisions };
    print_all(Rbac { namespace, istio, events }.manifest().as_bytes())
}

fn print_completions(shell: clap_complete::Shell) -> Result<CommandAnswer, CommandError> {
    print_all(&Cli::completions(shell))
}

fn print_all(text: &[u8]) -> Result<CommandAnswer, CommandError> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text).and_then(|()| stdout.flush()).map_err(CommandError::output)?;
    Ok(CommandAnswer::Yes)
}

/// Returns the source that the arguments name. The default is the daemon of this machine. If this machine has no daemon
/// and the program runs as the plugin `kubectl mesh-tracer`, the default is the daemons of all nodes.
///
/// `since` and `until` are the time range to read from a store.
fn record_source(
    source: SourceArgs,
    nodes: AllNodesArgs,
    (since, until): (Timestamp, Timestamp),
    global: &GlobalArgs,
) -> RecordSource {
    let AllNodesArgs { all_nodes, tracer_namespace, kube } = nodes;
    let SourceArgs { socket, journal, tape, store, store_header: headers } = source;
    if let Some(url) = store {
        return RecordSource::Store(RecordStore { url, headers, since, until });
    }
    let has_no_source = || global.as_plugin && journal.is_none() && tape.is_none() && has_no_daemon(&socket);
    if all_nodes || has_no_source() {
        return RecordSource::AllNodes(api_server(kube), tracer_namespace);
    }
    journal.map(RecordSource::Journal).or(tape.map(RecordSource::Tape)).unwrap_or(RecordSource::Socket(socket))
}

/// Replaces stdin with a copy in a temporary file, for commands that read their source more than once.
fn copy_stdin(source: RecordSource) -> Result<(RecordSource, Option<StdinCopy>), CommandError> {
    match source {
        RecordSource::Journal(path) if path.as_os_str() == "-" => {
            let copy = StdinCopy::create().context("cannot copy stdin to a temporary file; try --journal FILE");
            let (copy, path) = copy.map_err(CommandError::unavailable)?;
            Ok((RecordSource::Journal(path), Some(copy)))
        }
        source => Ok((source, None)),
    }
}

/// Writes log lines to stderr. `filter` is a level, or `target=level` pairs.
fn start_log(filter: &str) -> anyhow::Result<()> {
    // Turn off the log of the crate `kube_client`, unless the user's filter mentions `kube`. The crate logs an error
    // whenever a stream from the API server ends. These lines would only repeat errors that the commands report
    // themselves.
    let directives = if filter.contains("kube") { filter.to_owned() } else { format!("{filter},kube_client=off") };
    let filter = EnvFilter::try_new(&directives).with_context(|| {
        format!("invalid --log {filter:?}: expected error, warn, info, debug, trace, or target=level pairs")
    })?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .with_target(false)
        .init();
    Ok(())
}

/// Runs a command on this thread. Only the daemon needs more threads.
fn block_on<T>(command: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.context("cannot start").map_err(CommandError::unavailable)?.block_on(command)
}

async fn wait_for_interrupt() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

fn stdout(global: &GlobalArgs) -> AutoStream<StdoutLock<'static>> {
    AutoStream::new(io::stdout().lock(), global.color())
}

/// Returns stdout for answers. `AutoStream` normally strips colour codes from the output if colours are off. JSON has
/// no colour codes, so for JSON we skip this work with `always_ansi`.
fn answer_stdout(global: &GlobalArgs, format: AnswerFormat) -> AutoStream<StdoutLock<'static>> {
    match format {
        AnswerFormat::Json => AutoStream::always_ansi(io::stdout().lock()),
        AnswerFormat::Text => stdout(global),
    }
}

fn terminal_columns() -> usize {
    terminal_size::terminal_size_of(io::stdout()).map_or(DEFAULT_COLUMNS, |(width, _)| width.0.into())
}

/// Prints a message of clap, which may be the text of `--help` or `--version`.
fn print_usage(message: &clap::Error) -> ExitCode {
    // A closed pipe is no error here.
    let _ = message.print();
    ExitCode::from(u8::try_from(message.exit_code()).unwrap_or(2))
}

fn print_error(error: &impl Display, status: u8) -> ExitCode {
    // If stderr is closed, the exit status alone shows the error.
    let _ = writeln!(io::stderr(), "mesh-tracer: {error}");
    ExitCode::from(status)
}
