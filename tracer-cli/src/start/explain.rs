//! Starts `explain`.

use super::process::{answer_stdout, block_on};
use super::sources::{decode_batch, is_remote, name_scope, open_batch};
use crate::cli::{ClientProtocol, ExplainArgs, GlobalArgs};
use crate::client::cluster_flags;
use crate::command::ClassGuard;
use crate::command::explain::{CallQuestion, Explainer, explain_batch, explain_call, explain_flow};
use crate::command::facts::ClusterSnapshot;
use crate::command::overlay::render_overlays;
use crate::names::Destination;
use crate::records::RecordSource;
use anyhow::anyhow;
use std::path::PathBuf;
use tracer_api::ClusterFlags;
use tracer_api::GuardStatus;
use tracer_objects::{IstioInstallation, ReadOptions};
use tracer_program::exit::CommandError;
use tracer_program::source::{FactsSource, api_server};

pub(super) fn run_explain(mut args: ExplainArgs, global: &GlobalArgs) -> Result<GuardStatus, CommandError> {
    require_protocol(&args)?;
    args.facts.extend(args.kustomize.iter().cloned());
    if args.all_nodes || (global.as_plugin && args.flow.is_none() && args.facts.is_empty()) {
        args.kube.kube.get_or_insert_default();
    }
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
        client_cert,
        batch,
        output: format,
        fail_on,
        ..
    } = args;
    let guard = ClassGuard { fail_on, allowed: args.gaps.allow_gaps };
    let out = &mut answer_stdout(global, format);
    if let Some(id) = flow {
        let source = if !args.journal.is_empty() {
            RecordSource::Journal(args.journal)
        } else if args.kube.kube.is_some() || is_remote(&args.kube, &args.socket, global) {
            RecordSource::AllNodes(api_server(args.kube), args.tracer_namespace)
        } else {
            RecordSource::Socket(args.socket)
        };
        return block_on(explain_flow(&source, &id, format, &guard, out));
    }
    let is_stdin = |path: &PathBuf| path.as_os_str() == "-";
    if batch.iter().any(is_stdin) && args.facts.iter().any(is_stdin) {
        return Err(CommandError::input(anyhow!(
            "--facts - and --batch - cannot both read stdin; use a file for one of them"
        )));
    }
    // Reading the facts may take a long time. Open the input file first, so that a wrong path is reported at once.
    let batches = batch.iter().map(|path| open_batch(path)).collect::<Result<Vec<_>, _>>()?;
    let istio = IstioInstallation { namespace: args.istio_namespace, revisions: args.revisions };
    let source = FactsSource::new(args.facts, args.kube).map_err(CommandError::input)?;
    let mut options = ReadOptions { overlays: render_overlays(&[], &args.kustomize)?, ..ReadOptions::default() };
    options.namespace = args.namespace.clone().unwrap_or(options.namespace);
    let scope = name_scope(args.namespace, &source);
    let cluster = match &source {
        FactsSource::Cluster(target) => cluster_flags(target),
        FactsSource::Files(_) => ClusterFlags::default(),
    };
    let facts = block_on(ClusterSnapshot::read_with(source, &options, istio))?;
    let mut explainer = Explainer::with_scope(facts, scope, cluster);
    // One batch after the other, because decoding waits for the first bytes of its input.
    let mut statuses =
        batches.into_iter().map(|batch| explain_batch(&mut explainer, decode_batch(batch)?, format, &guard, out));
    if let Some(first) = statuses.next() {
        return statuses.try_fold(first?, |all, status| Ok(all.and(status?)));
    }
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
        client_cert,
        unknown_fields: Vec::new(),
    };
    explain_call(&mut explainer, &question, format, &guard, out)
}

/// Fails if a flag describes the client's first bytes, and neither `--send` nor a URL names the protocol. A path, a
/// method and headers need none: they apply wherever the answer assumes HTTP.
fn require_protocol(args: &ExplainArgs) -> Result<(), CommandError> {
    let ExplainArgs { to, send, host, sni, alpn, .. } = args;
    let has_details = host.is_some() || sni.is_some() || !alpn.is_empty();
    let has_no_scheme = to.as_ref().and_then(|to| to.parse::<Destination>().ok()).is_some_and(|to| to.send().is_none());
    if has_details && send.is_none() && has_no_scheme && args.from.is_some() {
        return Err(CommandError::input(anyhow!(
            "--host, --sni and --alpn need a protocol; add --send <WHAT>, or use a URL with --to"
        )));
    }
    Ok(())
}
