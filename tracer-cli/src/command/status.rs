//! `mesh-tracer status`: shows the state of the running daemons.

use super::AnswerFormat;
use super::text::format_age;
use crate::client::{self, DaemonClient};
use crate::records::RecordSource;
use bytesize::ByteSize;
use futures_util::StreamExt;
use jiff::Timestamp;
use std::cmp::Reverse;
use std::io::{self, Write};
use tracer_api::{EventCount, ExportStatus, FactsStatus, Hook, KubernetesEventCounts, Shedding, Status};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::Kind;
use tracer_program::exit::{CommandAnswer, CommandError, keep_result};

/// Shows the status of each daemon. Returns `CommandAnswer::No` if a daemon has a problem, or if the status of a node
/// cannot be read.
pub async fn status(
    source: &RecordSource,
    format: AnswerFormat,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let daemons = source.daemons().await?.ok_or_else(client::no_daemon)?;
    let is_local = matches!(daemons, DaemonClient::Local(_));
    let mut answer = CommandAnswer::Yes;
    let mut statuses = daemons.stream_statuses().await.enumerate();
    while let Some((number, line)) = statuses.next().await {
        if number > 0 && format == AnswerFormat::Text {
            keep_result((), writeln!(out))?;
        }
        let status = line.and_then(|line| Ok((client::parse_status(&line)?, line)));
        let is_healthy = match status {
            Ok((status, line)) => show_daemon(&status, &line, format, out)?,
            Err(error) if is_local => return Err(error),
            // With `--all-nodes`, the error of one node must not hide the status of the others.
            Err(error) => {
                let _ = writeln!(io::stderr(), "mesh-tracer: {error}");
                false
            }
        };
        if !is_healthy {
            answer = CommandAnswer::No;
        }
    }
    Ok(answer)
}

/// Shows the status of one daemon. `line` is the JSON that the daemon sent. Returns whether everything works.
fn show_daemon(
    status: &Status,
    line: &str,
    format: AnswerFormat,
    out: &mut (impl Write + ?Sized),
) -> Result<bool, CommandError> {
    let written = match format {
        // Print the original line, because a newer daemon may send more fields than this version knows.
        AnswerFormat::Json => writeln!(out, "{}", tracer_text::escape_json(line)),
        AnswerFormat::Text => write_text(status, out),
    };
    keep_result(find_problems(status).is_empty(), written.and_then(|()| out.flush()))
}

/// Returns a short text for each problem of a daemon. `status` exits with 0 only if there is none.
pub(super) fn find_problems(status: &Status) -> Vec<String> {
    let unready = (!status.ready).then(|| format!("not ready: waiting for {}", status.waiting_for.join(", ")));
    let hooks = status.hooks.iter().filter(|hook| !hook.attached && !hook.disabled);
    let hooks = hooks.map(|hook| format!("hook {} is off: {}", hook.name, hook.off_because.as_deref().unwrap_or("")));
    let facts = status.facts.iter().filter_map(|facts| facts.why.clone());
    let events = status.kubernetes_events.as_ref().and_then(|events| events.why.as_ref());
    let export = status.export.as_ref().and_then(|export| export.why.as_ref());
    let outputs = [("journal", status.journal_error.as_ref()), ("Kubernetes Events", events), ("export", export)];
    let outputs = outputs.into_iter().filter_map(|(output, why)| Some(format!("{output}: {}", why?)));
    status.cgroup_problem.iter().cloned().chain(unready).chain(hooks).chain(facts).chain(outputs).collect()
}

/// Writes a line for each of the pods that were last past their budget.
fn write_shed(shed: &[Shedding], now: Timestamp, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    const MAX_LINES: usize = 10;
    let mut pods: Vec<&Shedding> = shed.iter().collect();
    pods.sort_by_key(|pod| Reverse(pod.until));
    for pod in pods.iter().take(MAX_LINES) {
        let age = format_age(now.duration_since(pod.until).as_secs().max(0).unsigned_abs());
        let limit = if pod.untracked > 0 { "it or its share of the socket table" } else { "it" };
        writeln!(out, "budget   {} was past {limit} {age} ago; only counted: {}", pod.name(), pod.describe_counts())?;
    }
    if pods.len() > MAX_LINES {
        writeln!(out, "budget   and {} more; see -o json", pods.len() - MAX_LINES)?;
    }
    Ok(())
}

fn write_text(status: &Status, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    let Status {
        version: _,
        program,
        node,
        kernel,
        pid,
        started,
        time,
        ready,
        waiting_for,
        cgroup_problem,
        hooks,
        events,
        behind_seconds,
        untracked_sockets,
        last_untracked: _,
        late_events,
        limited_drop_events,
        shed,
        facts,
        facts_files: _,
        istio: _,
        records,
        journal_since: _,
        journal_error,
        failures_since: _,
        restarts: _,
        kubernetes_events,
        export,
        memory,
    } = status;
    let up = time.as_second().saturating_sub(started.as_second());
    writeln!(out, "{program} on {node} (kernel {kernel}), pid {pid}, up {}", format_age(up.unsigned_abs()))?;
    match waiting_for.as_slice() {
        [] if *ready => writeln!(out, "ready    yes")?,
        waiting => writeln!(out, "ready    no: waiting for {}", waiting.join(", "))?,
    }
    if let Some(seconds) = behind_seconds {
        writeln!(out, "behind   {} behind the kernel; {}", format_age(*seconds), GapKind::EventsLost.remedy())?;
    }
    if let Some(problem) = cgroup_problem {
        writeln!(out, "cgroup   {problem}; {}", GapKind::Cgroup.remedy())?;
    }
    for Hook { name, required, attached, disabled: _, off_because, missed, last_missed: _ } in hooks {
        let state = if *attached { "on " } else { "off" };
        let required = if *required { "required" } else { "optional" };
        let why = off_because.as_ref().map_or_default(|why| format!(": {why}"));
        writeln!(out, "hook     {state} {name} ({required}), missed {missed}{why}")?;
    }
    for EventCount { kind, emitted, decoded, malformed, lost } in events {
        writeln!(out, "events   {kind}: emitted {emitted}, decoded {decoded}, malformed {malformed}, lost {lost}")?;
    }
    if *late_events > 0 {
        writeln!(
            out,
            "events   {late_events} reported late, because the kernel skipped a hook or the ring buffer was full"
        )?;
    }
    if *limited_drop_events > 0 {
        writeln!(
            out,
            "drops    {limited_drop_events} counted, but not reported one by one, because there were too many"
        )?;
    }
    write_shed(shed, *time, out)?;
    if *untracked_sockets > 0 {
        writeln!(out, "sockets  {untracked_sockets} not tracked, because the socket table was full")?;
    }
    for facts in facts {
        let FactsStatus {
            kind,
            objects,
            synced,
            age_seconds,
            state,
            why,
            heard_seconds,
            malformed,
            unreadable,
            last_unreadable: _,
            partly_read,
            unread,
            commands,
            revisions,
            notes,
        } = facts;
        let is_of_plugin = Kind::ALL.iter().any(|known| known.is_of_plugin() && known.name() == kind);
        if is_of_plugin && *objects == 0 && state.as_deref().is_none_or(|state| state == "not-served") {
            continue;
        }
        let synced = if *synced { "" } else { ", not synced" };
        let ago = |what, seconds: &Option<u64>| seconds.map_or_default(|s| format!(", {what} {} ago", format_age(s)));
        let (changed, heard) = (ago("changed", age_seconds), ago("last contact", heard_seconds));
        let malformed = unreadable.unwrap_or(*malformed);
        let malformed = if malformed > 0 { format!(", {malformed} unreadable") } else { String::new() };
        let state = state.as_ref().map_or_default(|state| format!(", {state}"));
        let why = why.as_ref().map_or_default(|why| format!(": {why}"));
        let partly = if *partly_read > 0 { format!(", {partly_read} with unknown values") } else { String::new() };
        writeln!(out, "facts    {kind}: {objects}{synced}{changed}{heard}{malformed}{partly}{state}{why}")?;
        for object in unread {
            writeln!(out, "unread   {object}")?;
        }
        if kind == "MeshConfig" && facts.synced && *objects == 0 && revisions.is_empty() {
            writeln!(out, "istio    no control plane is known; Istio's defaults are assumed")?;
        }
        for revision in revisions {
            writeln!(out, "istio    {revision}")?;
        }
        for note in notes {
            writeln!(out, "note     {note}")?;
        }
        if !commands.is_empty() {
            writeln!(
                out,
                "fix      allow the daemon to read these objects; it tries again within two minutes, without a restart:"
            )?;
        }
        for command in commands {
            writeln!(out, "           {command}")?;
        }
    }
    writeln!(
        out,
        "records  {} emitted; journal: {} written, {} lost; readers: {} connected, {} disconnected because they \
         stopped reading, {} records skipped",
        records.made,
        records.journal_written,
        records.journal_lost,
        records.readers,
        records.readers_dropped,
        records.readers_skipped
    )?;
    if let Some(why) = journal_error {
        writeln!(out, "journal  {why}")?;
    }
    if let Some(KubernetesEventCounts { written, failed, why }) = kubernetes_events {
        let why = why.as_ref().map_or_default(|why| format!(": {why}"));
        writeln!(out, "events   Kubernetes Events: {written} written, {failed} failed{why}")?;
    }
    if let Some(ExportStatus { collector, sent, lost, waiting, why }) = export {
        let why = why.as_ref().map_or_default(|why| format!(": {why}"));
        if collector.is_empty() {
            writeln!(out, "export   off{why}")?;
        } else {
            writeln!(out, "export   {sent} records sent to {collector}, {waiting} waiting, {lost} lost{why}")?;
        }
    }
    writeln!(out, "memory   {} anonymous, {} resident", ByteSize(memory.rss_anon_bytes), ByteSize(memory.rss_bytes))
}
