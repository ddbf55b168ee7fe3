//! Starts `impact`.

use super::process::{block_on, review_output};
use super::sources::{copy_joined_pipes, decode_batch, find_facts, is_remote, name_scope, open_batch, record_source};
use crate::cli::{FactsArgs, GlobalArgs, ImpactArgs};
use crate::command::ReviewFormat;
use crate::command::facts::ClusterSnapshot;
use crate::command::impact::{
    CallsOptions, Change, ConnectionSource, ImpactGuard, ImpactOptions, ImpactSource, impact, impact_of_default_deny,
    impact_of_strict, impact_on_calls,
};
use crate::command::overlay::render_overlays;
use anyhow::anyhow;
use tracer_api::GuardStatus;
use tracer_objects::{IstioInstallation, Manifests, ReadOptions};
use tracer_program::exit::CommandError;
use tracer_program::socket::has_no_daemon;
use tracer_program::source::{FactsSource, api_server, own_cluster};
use tracer_system::clock;

pub(super) fn run_impact(args: ImpactArgs, global: &GlobalArgs) -> Result<GuardStatus, CommandError> {
    if !args.base.is_empty() {
        return super::analyze::run_comparison(args, global);
    }
    let ImpactArgs {
        filename,
        kustomize,
        base: _,
        applications: _,
        chart,
        recursive,
        delete,
        ambient,
        strict,
        network_policies,
        fail_on,
        gaps,
        namespace,
        calls,
        inventory,
        since,
        source,
        mut nodes,
        facts,
        output: format,
    } = args;
    let inputs = filename.iter().chain(&calls).chain(&facts.facts).chain(&source.journal).chain(&source.tape);
    if inputs.filter(|path| path.as_os_str() == "-").count() > 1 {
        return Err(CommandError::input(anyhow!("cannot read standard input twice; use a file for one of the inputs")));
    }
    if format == ReviewFormat::Sarif && filename.is_empty() && kustomize.is_empty() {
        return Err(CommandError::input(anyhow!("-o sarif names the lines of manifests, so it needs -f or -k")));
    }
    let (output, mut out) = review_output(global, format, chart)?;
    let FactsArgs { facts, istio_namespace, revisions } = facts;
    let istio = IstioInstallation { namespace: istio_namespace, revisions };
    let mut manifests = Manifests::default();
    let namespace = namespace.0;
    if !calls.is_empty() && facts.is_empty() && (nodes.all_nodes || global.as_plugin) {
        nodes.kube.kube.get_or_insert_default();
    }
    let has_recording = !source.journal.is_empty() || !source.tape.is_empty() || source.store.is_some();
    let has_daemons = calls.is_empty() && inventory.is_empty() && !has_recording;
    let reads_cluster = facts.is_empty() && nodes.kube.selects_cluster()
        || has_daemons && (nodes.all_nodes || is_remote(&nodes.kube, &source.socket, global));
    let cluster = reads_cluster.then(|| api_server(nodes.kube.clone()));
    // kubectl applies an object without a namespace to that of its context.
    let default_namespace = namespace.clone().or_else(|| cluster.as_ref()?.context_namespace());
    let default_namespace = default_namespace.unwrap_or_else(|| ReadOptions::default().namespace);
    manifests.is_namespace_assumed = namespace.is_none() && default_namespace == "default";
    let read_options =
        ReadOptions { namespace: default_namespace, recursive, overlays: render_overlays(&filename, &kustomize)? };
    manifests.delete_all(&delete, &read_options.namespace, &istio).map_err(CommandError::input)?;
    manifests.read(&[filename, kustomize].concat(), &read_options, &istio).map_err(CommandError::input)?;
    let guard = ImpactGuard { fail_on, allowed: gaps.allow_gaps };
    let (out, change) = (&mut out, Change { manifests: &manifests, ambient: ambient.as_deref() });
    if !calls.is_empty() {
        if has_recording {
            tracing::warn!(
                "--calls replaces the connections that were seen, so the journal, tape or store is not read"
            );
        }
        let source = FactsSource::new(facts, nodes.kube).map_err(CommandError::input)?;
        // Reading the facts may take a long time. Open the input files first, so that a wrong path is reported at once.
        let files = calls.iter().map(|path| open_batch(path)).collect::<Result<Vec<_>, _>>()?;
        let read_options = ReadOptions { namespace: read_options.namespace, ..ReadOptions::default() };
        let options = CallsOptions { output, guard, scope: name_scope(namespace, &source) };
        let facts = block_on(ClusterSnapshot::read_with(source, &read_options, istio))?;
        let names = calls.iter().map(|path| tracer_text::message(&path.to_string_lossy()).into_owned());
        let files = names.zip(files).map(|(name, file)| Ok((name, decode_batch(file)?)));
        return impact_on_calls(facts, change, files, options, out);
    }
    // Manifests have no traffic, and the objects alone show much of a migration.
    let names_daemons =
        nodes.all_nodes || is_remote(&nodes.kube, &source.socket, global) || !has_no_daemon(&source.socket);
    let is_offline = ambient.is_some() && !facts.is_empty() && has_daemons && !names_daemons;
    let (facts, own_cluster) = (find_facts(facts, &nodes)?, own_cluster(&nodes.kube));
    let (connections, _pipes) = match inventory {
        files if files.is_empty() && !is_offline => {
            let now = clock::wall();
            let (records, pipes) = copy_joined_pipes(record_source(source, nodes, (since.resolve(now), now), global))?;
            (ConnectionSource::Records(records), pipes)
        }
        files => (ConnectionSource::Inventories(files), Vec::new()),
    };
    let source = ImpactSource { connections, facts, own_cluster, istio };
    let options = ImpactOptions { source, namespace: read_options.namespace, guard, output };
    if !network_policies.is_empty() {
        return block_on(impact_of_default_deny(&network_policies, &options, out));
    }
    if strict {
        return block_on(impact_of_strict(&options, out));
    }
    block_on(impact(change, &options, out))
}
