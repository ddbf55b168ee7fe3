//! `mesh-tracer install`: prints the manifests for a cluster. It only reads from the cluster.
//!
//! `survey` reads the cluster, `plan` combines the result with the flags, and `objects` makes the manifests.

mod flags;
pub(super) mod survey;
pub(super) mod platform;
mod prometheus;
pub(super) mod plan;
pub(super) mod objects;
pub(super) mod selector;

pub use flags::InstallFlags;
pub use platform::Platform;

use anyhow::anyhow;
use plan::{InstallPlan, PlanNote};
use std::io::Write;
use survey::ClusterSurvey;
use tracer_kube::inspect::ClusterInspector;
use tracer_kube::watch::{ApiTarget, ConnectError};
use tracer_program::exit::{CommandAnswer, CommandError};

/// Prints the manifests to `out`, and the reasons for their settings to `log`. Without `target`, only the flags count.
///
/// Returns `No` if the platform refuses the daemon, or if a setting is a guess because a part of the cluster is
/// unreadable.
pub async fn install(
    target: Option<ApiTarget>,
    flags: &InstallFlags,
    out: &mut (impl Write + ?Sized),
    log: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let hint = "; to print the manifests without a cluster, try --offline";
    let survey = match target {
        Some(target) => Some(survey_cluster(target, flags, hint).await?.1),
        None => None,
    };
    let plan = InstallPlan::new(flags, survey.as_ref());
    // Ignore a closed stderr: the manifests are a valid answer without the notes.
    if let Some(refusal) = plan.platform.describe_refusal() {
        let _ = writeln!(log, "mesh-tracer: {refusal}");
        return Ok(CommandAnswer::No);
    }
    for PlanNote { topic, text, is_guess } in &plan.notes {
        let _ = writeln!(log, "{topic:<10}  {}{text}", if *is_guess { "UNKNOWN: " } else { "" });
    }
    let objects = objects::make_objects(&plan);
    if let Some(Ok(Some(installed))) = survey.as_ref().map(|survey| &survey.daemon_set) {
        let dropped = objects::find_dropped_settings(installed, &objects);
        if !dropped.is_empty() {
            let _ = writeln!(
                log,
                "{:<10}  the installed daemon has {}, which these manifests lack",
                "upgrade",
                dropped.join(", ")
            );
        }
    }
    let manifests = objects::to_yaml(&objects);
    out.write_all(manifests.as_bytes()).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(if plan.notes.iter().any(|note| note.is_guess) { CommandAnswer::No } else { CommandAnswer::Yes })
}

/// Connects to a cluster and reads it. `hint` ends the message of an error.
pub(super) async fn survey_cluster(
    target: ApiTarget,
    flags: &InstallFlags,
    hint: &str,
) -> Result<(ClusterInspector, ClusterSurvey), CommandError> {
    let cluster = ClusterInspector::open(target).await.map_err(|error| {
        let message = anyhow!("{error}{hint}");
        match error {
            ConnectError::Target(_) => CommandError::input(message),
            _ => CommandError::unavailable(message),
        }
    })?;
    let survey = ClusterSurvey::read(&cluster, flags.namespace.as_deref()).await;
    let survey =
        survey.map_err(|error| CommandError::unavailable(anyhow!("cannot read the cluster: {error}{hint}")))?;
    Ok((cluster, survey))
}
