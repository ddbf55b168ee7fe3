//! Reads facts from files or from an API server, for the commands that simulate calls.

mod assumed;
mod warnings;

pub(super) use assumed::{add_assumptions, drop_assumed_changes};
pub(super) use tracer_analyze::{InputGaps, KnownNamespaces, NOW};
pub use warnings::FactsWarnings;

use std::path::PathBuf;
use std::time::Duration;
use tracer_analyze::MeshFacts;
use tracer_istio::mesh::facts::{Delta, Kind};
use tracer_istio::mesh::index::Index;
use tracer_kube::watch::{
    ApiConnection, ApiTarget, ApiTiming, ClusterFacts, ClusterReadError, ClusterWatch, ConnectError, PodScope,
};
use tracer_objects::derive::{Assumptions, complete_facts};
use tracer_objects::{Facts, IstioInstallation, ReadOptions, read_facts_with};
use tracer_program::exit::CommandError;
use tracer_program::source::FactsSource;

/// The command gives up on an API server after this time without progress.
const API_SERVER_TIMEOUT: Duration = Duration::from_secs(30);

/// The facts of a cluster at one point in time.
#[derive(Debug)]
pub struct ClusterSnapshot {
    pub index: Index,
    /// Objects that could not be read. Each is a gap of all answers.
    pub left_out: Vec<String>,
    pub input_gaps: InputGaps,
    /// The advice that the user gets after asking about a pod that is not among the facts.
    pub missing_pod_hint: &'static str,
    /// The pods, addresses and endpoints that were derived, because files lack them.
    pub assumed: Assumptions,
    pub warnings: FactsWarnings,
}

impl ClusterSnapshot {
    pub fn new(facts: impl IntoIterator<Item = Delta>, left_out: Vec<String>, missing_pod_hint: &'static str) -> Self {
        let mut index = Index::new();
        for delta in facts {
            index.apply(NOW, &delta);
        }
        let (input_gaps, assumed, warnings) = Default::default();
        Self { index, left_out, input_gaps, missing_pod_hint, assumed, warnings }
    }

    /// Returns the facts of files, with the pods, addresses and endpoints that follow from them.
    pub fn from_files(facts: Facts) -> Self {
        let MeshFacts { deltas, workloads, left_out, input_gaps } = split(facts);
        let hint = "add it to the facts (kubectl get pods -A -o yaml), or choose another pod";
        let mut snapshot = Self { input_gaps, ..Self::new(deltas, left_out, hint) };
        snapshot.assumed = complete_facts(&mut snapshot.index, NOW, workloads.iter().map(|object| &object.value));
        snapshot.left_out.extend(snapshot.assumed.invalid.iter().map(ToString::to_string));
        snapshot
    }

    /// Reads all objects once.
    pub async fn read(source: FactsSource, istio: IstioInstallation) -> Result<Self, CommandError> {
        Self::read_with(source, &ReadOptions::default(), istio).await
    }

    /// Reads all objects once. `options` apply to files.
    pub async fn read_with(
        source: FactsSource,
        options: &ReadOptions,
        istio: IstioInstallation,
    ) -> Result<Self, CommandError> {
        let mut warnings = FactsWarnings::default();
        let snapshot = match source {
            FactsSource::Files(paths) => Self::from_files(read_files(&paths, options, &istio, &mut warnings)?),
            FactsSource::Cluster(target) => {
                let MeshFacts { deltas, left_out, .. } = read_cluster(target, istio, &mut warnings).await?;
                let hint = if deltas.contains(&Delta::Synced(Kind::Pod)) {
                    "choose a pod that exists (kubectl get pods -A)"
                } else {
                    "you need the right to list pods in all namespaces"
                };
                Self::new(deltas, left_out, hint)
            }
        };
        Ok(Self { warnings, ..snapshot })
    }
}

/// Reads all objects once, and derives nothing.
pub async fn read_mesh(
    source: FactsSource,
    options: &ReadOptions,
    istio: IstioInstallation,
    warnings: &mut FactsWarnings,
) -> Result<MeshFacts, CommandError> {
    match source {
        FactsSource::Files(paths) => read_files(&paths, options, &istio, warnings).map(split),
        FactsSource::Cluster(target) => read_cluster(target, istio, warnings).await,
    }
}

fn split(Facts { deltas, skipped, workloads, report }: Facts) -> MeshFacts {
    let left_out = skipped.iter().map(ToString::to_string).collect();
    MeshFacts { deltas, workloads, left_out, input_gaps: InputGaps::new(&report) }
}

fn read_files(
    paths: &[PathBuf],
    options: &ReadOptions,
    istio: &IstioInstallation,
    warnings: &mut FactsWarnings,
) -> Result<Facts, CommandError> {
    let facts = read_facts_with(paths, options, istio).map_err(CommandError::input)?;
    warnings.add_report(&facts.report);
    warnings.add_unread(facts.skipped.iter().map(ToString::to_string), &facts.deltas);
    Ok(facts)
}

/// Reads all objects once. Objects that cannot be read, or that the API server refuses to return, are listed in
/// `left_out`.
async fn read_cluster(
    target: ApiTarget,
    istio: IstioInstallation,
    warnings: &mut FactsWarnings,
) -> Result<MeshFacts, CommandError> {
    let timing = ApiTiming { idle_timeout: API_SERVER_TIMEOUT, ..ApiTiming::default() };
    let connection = ApiConnection::open(target, timing.clone()).await.map_err(connect_error)?;
    let watch = ClusterWatch { istio, pods: PodScope::All, timing, streaming: true, gateway_node: None };
    let facts = watch.read_once(&connection, API_SERVER_TIMEOUT).await.map_err(|error| match error {
        ClusterReadError::Connect(error) => connect_error(error),
        stalled @ ClusterReadError::Stalled { .. } => CommandError::unavailable(stalled),
    });
    let ClusterFacts { deltas, unreadable, withheld } = facts?;
    let mut left_out: Vec<_> = unreadable.into_values().collect();
    left_out.extend(withheld.into_iter().map(|(resource, why)| format!("all objects of kind {resource}: {why}")));
    warnings.add_unread(left_out.iter().cloned(), &deltas);
    Ok(MeshFacts { deltas, left_out, ..MeshFacts::default() })
}

fn connect_error(error: ConnectError) -> CommandError {
    match error {
        ConnectError::Target(error) => {
            CommandError::input(anyhow::anyhow!("{error}; without a cluster, use --facts FILE"))
        }
        other => CommandError::unavailable(other),
    }
}
