//! The log of the daemon, and the warnings of the other commands.

use crate::cli::Command;
use anyhow::Context;
use std::fmt;
use std::io::{self, IsTerminal};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// The format `warning: TEXT`.
struct ClientMessage;

/// Writes log lines to stderr. `filter` is a level, or `target=level` pairs.
///
/// Only the daemon's lines have time stamps, and those of a client with the level `debug` or `trace`.
pub fn start_log(filter: &str, command: &Command) -> anyhow::Result<()> {
    // Turn off the log of the crate `kube_client`, unless the user's filter mentions `kube`. The crate logs an error
    // whenever a stream from the API server ends. These lines would only repeat errors that the commands report
    // themselves.
    let directives = if filter.contains("kube") { filter.to_owned() } else { format!("{filter},kube_client=off") };
    let filter = EnvFilter::try_new(&directives).with_context(|| {
        format!("invalid --log {filter:?}: expected error, warn, info, debug, trace, or target=level pairs")
    })?;
    let is_debugging = filter.max_level_hint().is_none_or(|level| level > Level::INFO);
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .with_target(false);
    if is_debugging || matches!(command, Command::Run(_)) {
        log.init();
    } else {
        log.event_format(ClientMessage).init();
    }
    Ok(())
}

impl<S, N> FormatEvent<S, N> for ClientMessage
where
    S: Subscriber + for<'s> LookupSpan<'s>,
    N: for<'w> FormatFields<'w> + 'static,
{
    fn format_event(&self, context: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        out.write_str(match *event.metadata().level() {
            Level::ERROR => "error: ",
            Level::WARN => "warning: ",
            _ => "note: ",
        })?;
        context.format_fields(out.by_ref(), event)?;
        writeln!(out)
    }
}
