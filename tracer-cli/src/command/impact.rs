//! `mesh-tracer impact`: shows what a change of the cluster's objects would do to the connections that were seen, or to
//! a list of calls. With `--strict`, it shows which namespaces can require mutual TLS today, and with which objects.

mod answer_text;
mod calls;
mod calls_summary;
mod change;
mod connections;
mod coverage;
mod fixes;
mod groups;
mod guard;
mod migration;
mod network_policies;
mod renders;
mod restarts;
mod review;
mod routes;
mod sarif;
mod strict;
mod strict_text;

pub use calls::{CallsOptions, impact_on_calls};
pub use guard::{FailingEffect, ImpactGuard};
pub use migration::Change;
pub use network_policies::impact_of_default_deny;
pub use renders::impact_of_render;

use super::facts::{ClusterSnapshot, FactsWarnings, NOW};
use super::{ReviewFormat, ReviewOutput};
use crate::client;
use crate::records::RecordSource;
use anyhow::anyhow;
use connections::SeenConnections;
use coverage::FactsLimits;
use std::io::Write;
use std::path::PathBuf;
use tracer_api::{ClusterFlags, GuardStatus, ImpactAnswer, JsonLine};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::impact::{restore_ended_pods, restore_replicas};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_kube::watch::ApiTarget;
use tracer_objects::derive::Assumptions;
use tracer_objects::{FactsLocation, IstioInstallation, Manifests, ReadOptions};
use tracer_program::exit::{CommandError, keep_result};
use tracer_program::source::FactsSource;

#[derive(Clone, Debug)]
pub struct ImpactOptions {
    pub source: ImpactSource,
    /// The namespace of facts without one.
    pub namespace: String,
    pub guard: ImpactGuard,
    pub output: ReviewOutput,
}

/// The places to read the connections and the facts from.
#[derive(Clone, Debug)]
pub struct ImpactSource {
    pub connections: ConnectionSource,
    /// If `None`, the facts come from the same place as the connections: from the tape, or from the cluster or files
    /// that the daemons read.
    pub facts: Option<FactsSource>,
    /// The cluster in which this program runs, if it runs in a pod. `impact` reads the facts from this cluster if
    /// `facts` is `None`, the connections come from this node's daemon, and that daemon uses an API server.
    pub own_cluster: Option<ApiTarget>,
    pub istio: IstioInstallation,
}

/// The place to read connections from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConnectionSource {
    Records(RecordSource),
    /// Files that `run --inventory` wrote. The files of several nodes are merged.
    Inventories(Vec<PathBuf>),
}

/// The connections and the facts to evaluate them with.
struct ImpactInput {
    index: Index,
    as_of: Ktime,
    limits: FactsLimits,
    assumed: Assumptions,
    seen: SeenConnections,
    cluster: ClusterFlags,
}

/// Writes the impact of a change.
pub async fn impact(
    change: Change<'_>,
    options: &ImpactOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let (input, mut warnings) = read_input(&options.source, &options.namespace).await?;
    let (answer, coverage, status) = change::evaluate_change(input, change, &options.guard)?;
    warnings.remove_shown(&answer.gaps);
    let text = || match options.output.format {
        ReviewFormat::Sarif => sarif::write_answer(&answer, change.manifests, options.output.chart.as_deref()),
        _ => answer_text::full_text(&answer, &coverage, options.output.columns),
    };
    write_answer(status, options.output.format, || answer.to_line(), text, out)
}

/// Writes whether each namespace can be STRICT. The guard fails if STRICT alone would or may break a connection.
pub async fn impact_of_strict(
    options: &ImpactOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let (input, mut warnings) = read_input(&options.source, &options.namespace).await?;
    let (report, status) = strict::find_strict_answer(input, &options.guard);
    warnings.remove_shown(&report.coverage.gaps());
    let text = || strict_text::strict_text(&report, options.output.columns);
    write_answer(status, options.output.format, || report.answer.to_line(), text, out)
}

/// Writes an answer in one of its forms, and returns `status` even if the output is closed.
fn write_answer(
    status: GuardStatus,
    format: ReviewFormat,
    json: impl FnOnce() -> JsonLine,
    text: impl FnOnce() -> String,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let written = match format {
        ReviewFormat::Json => out.write_all(json().as_bytes()),
        ReviewFormat::Text | ReviewFormat::Sarif => out.write_all(hide_placeholders(&text()).as_bytes()),
    };
    keep_result(status, written.and_then(|()| out.flush()))
}

/// Evaluates the manifests that a user entered in the page of `mesh-tracer page`.
pub(super) async fn impact_of_text(
    text: &str,
    namespace: &str,
    source: &ImpactSource,
) -> Result<ImpactAnswer, CommandError> {
    let mut manifests = Manifests::default();
    manifests.add_text(&FactsLocation::Stdin, text, namespace, &source.istio).map_err(CommandError::input)?;
    let (input, mut warnings) = read_input(source, &ReadOptions::default().namespace).await?;
    let (answer, ..) =
        change::evaluate_change(input, Change { manifests: &manifests, ambient: None }, &ImpactGuard::default())?;
    warnings.remove_shown(&answer.gaps);
    Ok(answer)
}

async fn read_input(source: &ImpactSource, namespace: &str) -> Result<(ImpactInput, FactsWarnings), CommandError> {
    let ImpactSource { connections, facts, own_cluster, istio } = source;
    let (mut seen, tape_facts) = connections::read_connections(connections).await?;
    let (mut index, as_of, (left_out, input_gaps, assumed, warnings)) = match (tape_facts, facts) {
        (Some((index, as_of)), None) => (index, as_of, Default::default()),
        (_, facts) => {
            let facts = match facts {
                Some(facts) => facts.clone(),
                None => find_facts(connections, own_cluster.as_ref()).await?,
            };
            let options = ReadOptions { namespace: namespace.to_owned(), ..ReadOptions::default() };
            let ClusterSnapshot { index, left_out, input_gaps, assumed, warnings, .. } =
                ClusterSnapshot::read_with(facts, &options, istio.clone()).await?;
            (index, NOW, (left_out, input_gaps, assumed, warnings))
        }
    };
    seen.add_places(&index);
    // A client may have no pod in the facts any more, for example a CronJob between two runs. The inventory has kept a
    // copy of one of its pods, so add this copy to the facts.
    restore_ended_pods(&mut index, seen.inventory.lock().client_pods(), as_of);
    restore_replicas(&mut index, &seen.find_self_callers(), as_of);
    let cluster = match (facts, connections) {
        (Some(FactsSource::Cluster(target)), _) | (_, ConnectionSource::Records(RecordSource::AllNodes(target, _))) => {
            client::cluster_flags(target)
        }
        _ => ClusterFlags::default(),
    };
    let limits =
        FactsLimits::new(&index, &left_out, input_gaps, &assumed).with_translations(&index, &seen.inventory.lock());
    Ok((ImpactInput { index, as_of, limits, assumed, seen, cluster }, warnings))
}

/// Returns the place from which the daemons read their facts. Fails if the connections come from a journal, a store or
/// an inventory, because these have no facts.
async fn find_facts(source: &ConnectionSource, own_cluster: Option<&ApiTarget>) -> Result<FactsSource, CommandError> {
    let missing = |what: &str| {
        CommandError::input(anyhow!(
            "{what}; name the cluster with --kube, or use the output of `kubectl get -o yaml` with --facts FILE"
        ))
    };
    match source {
        ConnectionSource::Records(RecordSource::AllNodes(target, _)) => Ok(FactsSource::Cluster(target.clone())),
        ConnectionSource::Records(source @ RecordSource::Socket(_)) => {
            let daemons = source.daemons().await?.ok_or_else(client::no_daemon)?;
            let status = daemons.statuses().await.into_iter().next().ok_or_else(client::no_daemon)??;
            let files = client::parse_status(&status)?.facts_files;
            if let (true, Some(cluster)) = (files.is_empty(), own_cluster) {
                return Ok(FactsSource::Cluster(cluster.clone()));
            }
            // If the daemon was started with `--facts -`, it read the facts from its stdin, which this command cannot
            // read. In the daemon's status, all paths are absolute, so `-` appears as a path that ends with `/-`.
            if files.is_empty() || files.iter().any(|file| file.ends_with("/-")) {
                return Err(missing("cannot read the facts of this node's daemon"));
            }
            Ok(FactsSource::Files(files.into_iter().map(PathBuf::from).collect()))
        }
        _ => Err(missing("a journal, a store or an inventory has no facts")),
    }
}
