//! Starts `analyze`.

use super::process::{answer_stdout, block_on, terminal_columns};
use crate::cli::{AnalyzeArgs, GlobalArgs};
use crate::command::analyze::{analyze, require_whole_input, write_answer};
use crate::command::facts::ClusterSnapshot;
use anyhow::anyhow;
use tracer_api::GuardStatus;
use tracer_objects::{IstioInstallation, ReadOptions, SourceObjects};
use tracer_program::exit::CommandError;
use tracer_program::source::FactsSource;

pub(super) fn run_analyze(args: AnalyzeArgs, global: &GlobalArgs) -> Result<GuardStatus, CommandError> {
    let AnalyzeArgs { filename, recursive, namespace, gaps, facts, istio_namespace, revisions, kube, output: format } =
        args;
    if filename.iter().chain(&facts).filter(|path| path.as_os_str() == "-").count() > 1 {
        return Err(CommandError::input(anyhow!("cannot read standard input twice; use a file for one of the inputs")));
    }
    // A pipeline may run in a pod of any cluster, so that cluster is never the default here.
    let has_mesh = !facts.is_empty() || kube.selects_cluster();
    let source = has_mesh.then(|| FactsSource::new(facts, kube)).transpose().map_err(CommandError::input)?;
    let of_context = || match &source {
        Some(FactsSource::Cluster(target)) => target.context_namespace(),
        _ => None,
    };
    let namespace = namespace.or_else(of_context).unwrap_or_else(|| ReadOptions::default().namespace);
    let options = ReadOptions { namespace, recursive };
    let manifests = SourceObjects::read(&filename, &options).map_err(CommandError::input)?;
    // Reading the mesh may take a long time, so a mistake in the arguments is reported first.
    require_whole_input(&manifests)?;
    let istio = IstioInstallation { namespace: istio_namespace, revisions };
    let options = ReadOptions { recursive: true, ..options };
    let mesh =
        source.map(|source| block_on(ClusterSnapshot::read_incomplete(source, &options, istio.clone()))).transpose()?;
    let analysis = analyze(&manifests, mesh, &istio)?;
    write_answer(&analysis, &gaps.allow_gaps, format, terminal_columns(), &mut answer_stdout(global, format))
}
