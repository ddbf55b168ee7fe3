//! `mesh-tracer impact`: shows what a change of the cluster's objects would do to the connections that were seen, or to
//! a list of calls. With `--strict`, it shows which namespaces can require mutual TLS today, and with which objects.

mod answer_text;
mod calls;
mod change;
mod connections;
mod doubts;
mod fail_on;
mod fixes;
mod groups;
mod network_policies;
mod restarts;
mod review;
mod strict;
mod strict_text;

pub use calls::{CallsOptions, impact_on_calls};
pub use fail_on::{FailOn, FailingEffect};
pub use network_policies::impact_of_default_deny;

use super::AnswerFormat;
use super::facts::{ClusterSnapshot, NOW};
use crate::client;
use crate::records::RecordSource;
use anyhow::anyhow;
use connections::SeenConnections;
use doubts::MeshDoubts;
use std::io::Write;
use std::path::PathBuf;
use tracer_api::{ClusterFlags, ImpactAnswer, Limitation};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::impact::{restore_ended_pods, restore_replicas};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_kube::watch::ApiTarget;
use tracer_objects::derive::Assumptions;
use tracer_objects::{FactsLocation, IstioInstallation, Manifests, ReadOptions};
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_program::source::FactsSource;

#[derive(Clone, Debug)]
pub struct ImpactOptions {
    pub source: ImpactSource,
    /// The namespace of facts without one.
    pub namespace: String,
    pub fail_on: FailOn,
    pub format: AnswerFormat,
    /// The maximum width of text output.
    pub columns: usize,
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
    /// Objects that could not be read.
    left_out: Vec<String>,
    assumed: Assumptions,
    seen: SeenConnections,
    cluster: ClusterFlags,
}

/// Writes the impact of a change. Returns `No` if the change fails the guard.
pub async fn impact(
    manifests: &Manifests,
    options: &ImpactOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let input = read_input(&options.source, &options.namespace).await?;
    let (answer, guard) = change::evaluate_change(input, manifests, &options.fail_on)?;
    let text = match options.format {
        AnswerFormat::Json => answer.to_line().to_string(),
        AnswerFormat::Text => hide_placeholders(&answer_text::full_text(&answer, options.columns)).into_owned(),
    };
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(guard)
}

/// Writes whether each namespace can be STRICT. Returns `No` if STRICT alone would or may break a connection.
pub async fn impact_of_strict(
    options: &ImpactOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let input = read_input(&options.source, &options.namespace).await?;
    let (answer, guard) = strict::find_strict_answer(input, &options.fail_on);
    let text = match options.format {
        AnswerFormat::Json => answer.to_line().to_string(),
        AnswerFormat::Text => hide_placeholders(&strict_text::strict_text(&answer, options.columns)).into_owned(),
    };
    out.write_all(text.as_bytes()).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(guard)
}

/// Evaluates the manifests that a user entered in the page of `mesh-tracer page`.
pub(super) async fn impact_of_text(
    text: &str,
    namespace: &str,
    source: &ImpactSource,
) -> Result<ImpactAnswer, CommandError> {
    let mut manifests = Manifests::default();
    manifests.add_text(&FactsLocation::Stdin, text, namespace, &source.istio).map_err(CommandError::input)?;
    let input = read_input(source, &ReadOptions::default().namespace).await?;
    Ok(change::evaluate_change(input, &manifests, &FailOn::default())?.0)
}

impl ImpactInput {
    /// Returns the reasons why any answer from this input may be incomplete.
    fn limitations(&self) -> Vec<Limitation> {
        let assumed = self.assumed.summarize().into_iter().map(|says| Limitation { code: "facts".into(), says });
        let seen = self.seen.limitations(&self.left_out);
        let withheld = network_policies::describe_withheld(&self.index);
        MeshDoubts::new(&self.index).limitations().chain(seen).chain(assumed).chain(withheld).collect()
    }

    /// Returns whether a node or an object could not be read.
    fn is_partial(&self) -> bool {
        !self.left_out.is_empty() || self.seen.lacks_nodes()
    }
}

async fn read_input(source: &ImpactSource, namespace: &str) -> Result<ImpactInput, CommandError> {
    let ImpactSource { connections, facts, own_cluster, istio } = source;
    let (seen, tape_facts) = connections::read_connections(connections).await?;
    let (mut index, as_of, left_out, assumed) = match (tape_facts, facts) {
        (Some((index, as_of)), None) => (index, as_of, Vec::new(), Assumptions::default()),
        (_, facts) => {
            let facts = match facts {
                Some(facts) => facts.clone(),
                None => find_facts(connections, own_cluster.as_ref()).await?,
            };
            let options = ReadOptions { namespace: namespace.to_owned(), ..ReadOptions::default() };
            let ClusterSnapshot { index, left_out, assumed, .. } =
                ClusterSnapshot::read_with(facts, &options, istio.clone()).await?;
            (index, NOW, left_out, assumed)
        }
    };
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
    Ok(ImpactInput { index, as_of, left_out, assumed, seen, cluster })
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
