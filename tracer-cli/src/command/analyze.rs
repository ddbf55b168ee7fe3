//! `mesh-tracer analyze`: derives the calls that manifests imply, simulates them, and reports those that fail.
//!
//! | module | job |
//! |---|---|
//! | `deploy` | applies the manifests to the user's mesh, or to an assumed one |
//! | `input` | the parts of the manifests and of the facts that are not used |
//! | `chart` | the objects and workloads of the manifests, and places in them |
//! | `settings`, `address` | the words of a container's configuration, and the addresses among them |
//! | `call` | an implied call, and the ways in which a client may make it |
//! | `named`, `peers`, `redis`, `scrapes`, `services`, `outside` | one kind of evidence each |
//! | `routes` | the calls through gateways, and the routes that attach nowhere |
//! | `relabel` | Prometheus' choice of targets |
//! | `policies` | NetworkPolicies that cut off a whole workload |
//! | `ambient` | probes that NetworkPolicies do not admit, and policies without their waypoint |
//! | `findings` | simulates the calls, and plans their fixes |

mod address;
mod ambient;
mod answer_text;
mod call;
mod chart;
mod deploy;
mod findings;
mod input;
mod named;
mod outside;
mod peers;
mod policies;
mod redis;
mod relabel;
mod report;
mod routes;
mod scrapes;
mod services;
mod settings;

use super::AnswerFormat;
use super::facts::ClusterSnapshot;
use anyhow::anyhow;
use chart::Chart;
use report::AnalysisReport;
use std::io::Write;
use tracer_api::{AnalyzeAnswer, Coverage, GuardStatus};
use tracer_istio::gap::GapKind;
use tracer_objects::{IstioInstallation, SourceObject, SourceObjects};
use tracer_program::exit::{CommandError, keep_result};

/// The facts of the user's mesh, and the workloads among them, from [`ClusterSnapshot::read_incomplete`].
pub type MeshFacts = (ClusterSnapshot, Vec<SourceObject>);

/// The findings about a set of manifests, and what they cover.
#[derive(Debug)]
pub struct Analysis {
    pub answer: AnalyzeAnswer,
    coverage: Coverage,
}

/// Returns the findings about the manifests. Without `mesh`, a mesh with injection and STRICT is assumed.
pub fn analyze(
    manifests: &SourceObjects,
    mesh: Option<MeshFacts>,
    istio: &IstioInstallation,
) -> Result<Analysis, CommandError> {
    require_whole_input(manifests)?;
    let mut report = AnalysisReport::default();
    let mut facts = deploy::deploy(&manifests.objects, mesh, istio, &mut report)?;
    let chart = Chart::new(&manifests.objects, &facts.index);
    let (index, mut calls) = (&facts.index, Vec::new());
    let settings: Vec<_> =
        chart.workloads.iter().map(|workload| settings::read_settings(&chart, workload, &mut report)).collect();
    let advertised = peers::find_advertised(&settings);
    calls.extend(named::find_calls(&chart, index, &settings, &advertised, &mut report));
    calls.extend(redis::find_calls(&chart, &settings, &mut report));
    calls.extend(peers::find_calls(&chart, index, &advertised, &mut report));
    calls.extend(scrapes::find_calls(&chart, index, &settings, &mut report));
    calls.extend(outside::find_calls(&chart, index, &mut report));
    calls.extend(services::find_calls(&chart, index, &mut report));
    calls.extend(routes::find_calls(&chart, index, &mut report));
    call::add_user_ids(&chart, index, &mut calls);
    policies::report_cut_lifelines(&chart, index, &calls, &mut report);
    ambient::report_findings(&chart, index, &mut report);
    if chart.workloads.is_empty() && calls.is_empty() && !report.has_findings() && !report.has_gap(GapKind::Gateway) {
        return Err(CommandError::input(anyhow!(
            "cannot analyze the manifests: they have no workload with pods, and imply no call; \
             to evaluate a change of policies or routes, use `mesh-tracer impact -f`"
        )));
    }
    input::report_unused_facts(&chart, &facts, &calls, &mut report);
    let simulated = findings::simulate(&chart, &mut facts.index, calls, &mut report);
    report.describe_workloads(&chart, &facts.index, &facts.assumed);
    Ok(report.into_analysis(chart.workloads.len(), simulated))
}

/// Fails if an argument of `-f` gave no object, or only a part of its objects.
pub fn require_whole_input(manifests: &SourceObjects) -> Result<(), CommandError> {
    if let Some(folder) = manifests.skipped_directories.first() {
        let folder = tracer_text::message(&folder.to_string_lossy()).into_owned();
        return Err(CommandError::input(anyhow!("cannot analyze all manifests: {folder} is a subdirectory; try -R")));
    }
    match manifests.empty.first() {
        Some(place) => Err(CommandError::input(anyhow!("cannot analyze {place}: it contains no object"))),
        None => Ok(()),
    }
}

/// Writes the answer. The guard fails for an error, and for a gap whose kind is not in `allowed`.
pub fn write_answer(
    Analysis { answer, coverage }: &Analysis,
    allowed: &[GapKind],
    format: AnswerFormat,
    columns: usize,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let status = coverage.judge(allowed, answer.errors > 0);
    let written = match format {
        AnswerFormat::Json => out.write_all(answer.to_line().as_bytes()),
        AnswerFormat::Text => out.write_all(answer_text::full_text(answer, coverage, columns).as_bytes()),
    };
    keep_result(status, written.and_then(|()| out.flush()))
}
