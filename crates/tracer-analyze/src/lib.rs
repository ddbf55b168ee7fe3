//! Derives the calls that manifests imply, simulates them, and reports those that fail.
//!
//! | module | job |
//! |---|---|
//! | `deploy` | applies the manifests to the user's mesh, or to an assumed one |
//! | `input`, `input_gaps`, `namespaces` | the parts of the manifests and of the facts that are not used |
//! | `chart` | the objects and workloads of the manifests, and places in them |
//! | `settings`, `address` | the values of a container's configuration, and the addresses among them |
//! | `members` | the containers that run an application of the table in `tracer-apps` |
//! | `evidence`, `call`, `check` | what an analyzer gets, and the calls that it returns |
//! | `analyzers` | the list of analyzers, one for each kind of evidence |
//! | `findings` | simulates the calls, and plans their fixes |
//! | `report`, `merge` | collect the findings, and join those with one cause |
//! | `baseline`, `subject`, `compare` | what a new render of the manifests changes |

mod address;
mod analyzers;
mod baseline;
mod call;
mod chart;
mod check;
mod compare;
mod deploy;
mod evidence;
mod findings;
mod input;
mod input_gaps;
mod members;
mod merge;
mod namespaces;
mod report;
mod settings;
mod subject;

pub use compare::Comparison;
pub use deploy::MeshFacts;
pub use input_gaps::InputGaps;
pub use namespaces::{KnownNamespaces, UnknownNamespace};
pub use report::Analysis;

use chart::Chart;
use compare::AnalyzedRender;
use evidence::Evidence;
use report::AnalysisReport;
use tracer_apps::Applications;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_objects::{FactsError, FactsLocation, IstioInstallation, SourceObject, SourceObjects};

/// The timestamp for all facts and simulated calls. One constant is enough, because manifests have no history.
pub const NOW: Ktime = Ktime(0);

/// All that an analysis depends on, besides the manifests.
#[derive(Clone, Copy, Debug)]
pub struct AnalysisOptions<'a> {
    /// Without a mesh, one with injection and STRICT is assumed.
    pub mesh: Option<&'a MeshFacts>,
    pub istio: &'a IstioInstallation,
    pub applications: &'a Applications,
    /// Whether the findings include guesses.
    pub shows_guesses: bool,
}

/// The reason why manifests get no answer.
#[derive(Debug, thiserror::Error)]
pub enum AnalysisError {
    #[error("cannot analyze all manifests: {0} is a subdirectory; try -R")]
    Subdirectory(FactsLocation),
    #[error("cannot analyze {0}: it contains no object")]
    Empty(FactsLocation),
    #[error(
        "cannot analyze the manifests: they have no workload with pods, and imply no call; \
         to evaluate a change of policies or routes, use `mesh-tracer impact -f`"
    )]
    NoEvidence,
    #[error(transparent)]
    Unreadable(#[from] FactsError),
}

/// Returns the findings about the manifests.
pub fn analyze(manifests: &SourceObjects, options: &AnalysisOptions<'_>) -> Result<Analysis, AnalysisError> {
    let mut report = AnalysisReport::new(options.shows_guesses);
    run_analyzers(manifests, &[], options, &mut report)?;
    if report.workloads == 0 && report.calls == 0 && !report.has_findings() && !report.has_gap(GapKind::Gateway) {
        return Err(AnalysisError::NoEvidence);
    }
    Ok(report.into_analysis())
}

/// Returns what happens to the calls if the objects of `new` replace those of `base`.
pub fn compare(
    base: &SourceObjects,
    new: &SourceObjects,
    options: &AnalysisOptions<'_>,
) -> Result<Comparison, AnalysisError> {
    let changes = compare::find_changes(&base.objects, &new.objects);
    let mut before = AnalysisReport::for_comparison(None);
    let old = run_analyzers(base, &[], options, &mut before)?;
    let mut after = AnalysisReport::for_comparison(Some(before.seen.take().unwrap_or_default()));
    let new = run_analyzers(new, &compare::list_deleted(&changes), options, &mut after)?;
    let renders = [(old, after.base.take()), (new, after.seen.take())].map(|((chart, index), seen)| AnalyzedRender {
        chart,
        index,
        seen: seen.unwrap_or_default(),
    });
    Ok(compare::judge(&changes, renders, after.into_analysis()))
}

/// Fails if an argument gave no object, or only a part of its objects.
pub fn require_whole_input(manifests: &SourceObjects) -> Result<(), AnalysisError> {
    if let Some(folder) = manifests.skipped_directories.first() {
        return Err(AnalysisError::Subdirectory(FactsLocation::Path(folder.clone())));
    }
    manifests.empty.first().map_or(Ok(()), |place| Err(AnalysisError::Empty(place.clone())))
}

/// `deleted` has the objects that leave the mesh when the manifests are applied.
fn run_analyzers<'o>(
    manifests: &'o SourceObjects,
    deleted: &[&SourceObject],
    options: &AnalysisOptions<'_>,
    report: &mut AnalysisReport,
) -> Result<(Chart<'o>, Index), AnalysisError> {
    require_whole_input(manifests)?;
    input::report_foreign_files(&manifests.foreign, report);
    let (mut index, assumed) = deploy::deploy(&manifests.objects, deleted, options.mesh, options.istio, report)?;
    let chart = Chart::new(&manifests.objects, &index);
    let read = |workload| settings::read_settings(&chart, workload, options.applications, report);
    let settings: Vec<_> = chart.workloads.iter().map(read).collect();
    let evidence = Evidence::new(&chart, &index, &settings, options.applications);
    let calls = analyzers::find_calls(&evidence, report);
    let unread = options.mesh.iter().flat_map(|mesh| mesh.left_out.iter().cloned());
    let left_out: Vec<String> = unread.chain(assumed.invalid.iter().map(ToString::to_string)).collect();
    input::report_unused_facts(&chart, &index, (&left_out, options.mesh.map(|mesh| &mesh.input_gaps)), &calls, report);
    findings::simulate(&chart, &mut index, calls, report);
    report.describe_workloads(&chart, &index, &assumed);
    Ok((chart, index))
}
