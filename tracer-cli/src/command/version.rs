//! `mesh-tracer version`: shows the versions of this program, of the running daemons and of Istio.

use super::AnswerFormat;
use crate::client;
use crate::records::RecordSource;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use tracer_api::{DaemonVersion, IstioVersion, Status, Versions};
use tracer_program::exit::{CommandAnswer, CommandError, keep_result};

/// Prints the versions, and an error for each daemon that does not answer. Returns `CommandAnswer::No` if there is such
/// an error.
pub async fn version(
    source: &RecordSource,
    format: AnswerFormat,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let (statuses, errors) = read_statuses(source).await;
    let versions = Versions {
        client: env!("CARGO_PKG_VERSION").to_owned(),
        daemons: statuses.iter().map(daemon_version).collect(),
        istio: statuses.iter().flat_map(|status| &status.istio).cloned().collect::<BTreeSet<_>>().into_iter().collect(),
    };
    let written = match format {
        AnswerFormat::Json => write!(out, "{}", versions.to_line()),
        AnswerFormat::Text => write_text(&versions, out),
    };
    keep_result((), written.and_then(|()| out.flush()))?;
    for error in &errors {
        // Ignore a failed write. Even if stderr is closed, the exit status shows that the answer is incomplete.
        let _ = writeln!(io::stderr(), "mesh-tracer: {error}");
    }
    Ok(if errors.is_empty() { CommandAnswer::Yes } else { CommandAnswer::No })
}

/// Returns the statuses of the daemons that answered, and the reasons why others did not.
async fn read_statuses(source: &RecordSource) -> (Vec<Status>, Vec<CommandError>) {
    let daemons = match source.daemons().await {
        Ok(Some(daemons)) => daemons,
        Ok(None) => return (Vec::new(), vec![client::no_daemon()]),
        Err(error) => return (Vec::new(), vec![error]),
    };
    let (mut statuses, mut errors) = (Vec::new(), Vec::new());
    for line in daemons.statuses().await {
        match line.and_then(|line| client::parse_status(&line)) {
            Ok(status) => statuses.push(status),
            Err(error) => errors.push(error),
        }
    }
    (statuses, errors)
}

fn daemon_version(status: &Status) -> DaemonVersion {
    let version = status.program.strip_prefix("mesh-tracer ").unwrap_or(&status.program);
    DaemonVersion { node: status.node.clone(), version: version.to_owned() }
}

fn write_text(Versions { client, daemons, istio }: &Versions, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    writeln!(out, "client  {client}")?;
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for DaemonVersion { node, version } in daemons {
        nodes.entry(version).or_default().push(node);
    }
    for (version, nodes) in nodes {
        writeln!(out, "daemon  {version} on {}", nodes.join(", "))?;
    }
    for IstioVersion { revision, version } in istio {
        let version = version.as_deref().unwrap_or("of an unknown version");
        writeln!(out, "facts   Istio {version}, revision {revision}")?;
    }
    Ok(())
}
