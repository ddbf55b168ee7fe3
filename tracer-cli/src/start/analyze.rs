//! Starts `analyze`, and `impact --base`, which compares two analyses.

use super::process::{block_on, review_output};
use crate::cli::{AnalyzeArgs, FactsArgs, GlobalArgs, ImpactArgs};
use crate::command::analyze::{read_applications, write_answer};
use crate::command::facts::{FactsWarnings, read_mesh};
use crate::command::impact::{ImpactGuard, impact_of_render};
use crate::command::overlay::render_overlays;
use anyhow::anyhow;
use std::path::PathBuf;
use tracer_analyze::{AnalysisOptions, MeshFacts, analyze, require_whole_input};
use tracer_api::GuardStatus;
use tracer_objects::{IstioInstallation, ReadOptions, SourceObjects, find_kustomization};
use tracer_program::exit::CommandError;
use tracer_program::source::{FactsSource, KubeArgs};

/// The mesh that the arguments name, and the namespace of objects without one.
struct MeshSource {
    source: Option<FactsSource>,
    namespace: String,
}

pub(super) fn run_analyze(args: AnalyzeArgs, global: &GlobalArgs) -> Result<GuardStatus, CommandError> {
    require_one_stdin([&args.filename, &args.facts, &args.applications])?;
    let applications = read_applications(&args.applications)?;
    let source = MeshSource::new(args.facts, args.kube, args.namespace)?;
    let mut manifests = source.read_manifests(&args.filename, &args.kustomize, args.recursive)?;
    source.install_mesh(&mut [&mut manifests]);
    let istio = IstioInstallation { namespace: args.istio_namespace, revisions: args.revisions };
    let mut warnings = FactsWarnings::default();
    let mesh = source.read_mesh(&istio, &mut warnings)?;
    let options = AnalysisOptions {
        mesh: mesh.as_ref(),
        istio: &istio,
        applications: &applications,
        shows_guesses: args.guesses,
    };
    let analysis = analyze(&manifests, &options).map_err(CommandError::input)?;
    let (output, mut out) = review_output(global, args.output, args.chart)?;
    warnings.remove_shown(&analysis.answer.gaps);
    write_answer((&analysis, &manifests), &args.gaps.allow_gaps, &output, &mut out)
}

pub(super) fn run_comparison(args: ImpactArgs, global: &GlobalArgs) -> Result<GuardStatus, CommandError> {
    let FactsArgs { facts, istio_namespace, revisions } = args.facts;
    require_one_stdin([&args.filename, &args.base, &facts, &args.applications])?;
    let applications = read_applications(&args.applications)?;
    let source = MeshSource::new(facts, args.nodes.kube, args.namespace.0)?;
    let mut new = source.read_manifests(&args.filename, &args.kustomize, args.recursive)?;
    let (overlays, files): (Vec<_>, Vec<_>) =
        args.base.into_iter().partition(|path| !args.kustomize.is_empty() && find_kustomization(path).is_some());
    let mut base = source.read_manifests(&files, &overlays, args.recursive)?;
    source.install_mesh(&mut [&mut base, &mut new]);
    let istio = IstioInstallation { namespace: istio_namespace, revisions };
    let mut warnings = FactsWarnings::default();
    let mesh = source.read_mesh(&istio, &mut warnings)?;
    let options =
        AnalysisOptions { mesh: mesh.as_ref(), istio: &istio, applications: &applications, shows_guesses: false };
    let guard = ImpactGuard { fail_on: args.fail_on, allowed: args.gaps.allow_gaps };
    let (output, mut out) = review_output(global, args.output, args.chart)?;
    impact_of_render([&base, &new], &options, &guard, warnings, &output, &mut out)
}

fn require_one_stdin<const N: usize>(lists: [&[PathBuf]; N]) -> Result<(), CommandError> {
    if lists.into_iter().flatten().filter(|path| path.as_os_str() == "-").count() > 1 {
        return Err(CommandError::input(anyhow!("cannot read standard input twice; use a file for one of the inputs")));
    }
    Ok(())
}

impl MeshSource {
    fn new(facts: Vec<PathBuf>, kube: KubeArgs, namespace: Option<String>) -> Result<Self, CommandError> {
        // A pipeline may run in a pod of any cluster, so that cluster is never the default here.
        let has_mesh = !facts.is_empty() || kube.selects_cluster();
        let source = has_mesh.then(|| FactsSource::new(facts, kube)).transpose().map_err(CommandError::input)?;
        let of_context = || match &source {
            Some(FactsSource::Cluster(target)) => target.context_namespace(),
            _ => None,
        };
        let namespace = namespace.or_else(of_context).unwrap_or_else(|| ReadOptions::default().namespace);
        Ok(Self { source, namespace })
    }

    fn read_manifests(
        &self,
        files: &[PathBuf],
        overlays: &[PathBuf],
        recursive: bool,
    ) -> Result<SourceObjects, CommandError> {
        let options =
            ReadOptions { namespace: self.namespace.clone(), recursive, overlays: render_overlays(files, overlays)? };
        let manifests = SourceObjects::read(&[files, overlays].concat(), &options).map_err(CommandError::input)?;
        // Reading the mesh may take a long time, so a mistake in the arguments is reported first.
        require_whole_input(&manifests).map_err(CommandError::input)?;
        Ok(manifests)
    }

    /// Lets an IstioOperator of the manifests stand for the mesh. What it does to an existing mesh is not simulated.
    fn install_mesh(&self, renders: &mut [&mut SourceObjects]) {
        if self.source.is_none() {
            SourceObjects::expand_operators(renders);
        }
    }

    fn read_mesh(
        self,
        istio: &IstioInstallation,
        warnings: &mut FactsWarnings,
    ) -> Result<Option<MeshFacts>, CommandError> {
        let options = ReadOptions { namespace: self.namespace, ..ReadOptions::default() };
        self.source.map(|source| block_on(read_mesh(source, &options, istio.clone(), warnings))).transpose()
    }
}
