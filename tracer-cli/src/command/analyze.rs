//! `mesh-tracer analyze`: derives the calls that manifests imply, simulates them, and reports those that fail.
//!
//! | module | job |
//! |---|---|
//! | `deploy` | applies the manifests to the user's mesh, or to an assumed one |
//! | `chart` | the objects and workloads of the manifests, and places in them |
//! | `settings`, `address` | the words of a container's configuration, and the addresses among them |
//! | `call` | an implied call, and the ways in which a client may make it |
//! | `named`, `peers`, `redis`, `scrapes`, `services`, `outside` | one kind of evidence each |
//! | `relabel` | Prometheus' choice of targets |
//! | `policies` | NetworkPolicies that cut off a whole workload |
//! | `findings` | simulates the calls, and plans their fixes |

mod address;
mod answer_text;
mod call;
mod chart;
mod deploy;
mod findings;
mod named;
mod outside;
mod peers;
mod policies;
mod redis;
mod relabel;
mod report;
mod scrapes;
mod services;
mod settings;

use super::AnswerFormat;
use super::facts::ClusterSnapshot;
use anyhow::anyhow;
use chart::Chart;
use report::AnalysisReport;
use std::io::Write;
use tracer_api::AnalyzeAnswer;
use tracer_objects::{IstioInstallation, SourceObject, SourceObjects};
use tracer_program::exit::{CommandAnswer, CommandError};

/// The facts of the user's mesh, and the workloads among them, from [`ClusterSnapshot::read_incomplete`].
pub type MeshFacts = (ClusterSnapshot, Vec<SourceObject>);

/// Returns the findings about the manifests. Without `mesh`, a mesh with injection and STRICT is assumed.
pub fn analyze(
    manifests: &SourceObjects,
    mesh: Option<MeshFacts>,
    istio: &IstioInstallation,
) -> Result<AnalyzeAnswer, CommandError> {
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
    call::add_user_ids(&chart, index, &mut calls);
    policies::report_cut_lifelines(&chart, index, &calls, &mut report);
    if chart.workloads.is_empty() && calls.is_empty() && !report.has_findings() {
        return Err(CommandError::input(anyhow!(
            "cannot analyze the manifests: they have no workload with pods, and imply no call; \
             to evaluate a change of policies or routes, use `mesh-tracer impact -f`"
        )));
    }
    let simulated = findings::simulate(&chart, &mut facts.index, calls, &mut report);
    report.describe_workloads(&chart, &facts.assumed);
    Ok(report.into_answer(chart.workloads.len(), simulated))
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

/// Writes the answer. Returns `No` if it has an error.
pub fn write_answer(
    answer: &AnalyzeAnswer,
    format: AnswerFormat,
    columns: usize,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let written = match format {
        AnswerFormat::Json => out.write_all(answer.to_line().as_bytes()),
        AnswerFormat::Text => out.write_all(answer_text::full_text(answer, columns).as_bytes()),
    };
    written.and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(if answer.errors == 0 { CommandAnswer::Yes } else { CommandAnswer::No })
}
