//! `mesh-tracer check --kube`: shows what would keep the daemons from starting, or whether each node is traced.
//!
//! Before the installation, it judges the manifests that `install` prints with the same flags. Afterwards, it judges
//! the DaemonSet in the cluster. It changes nothing. `check` without `--kube` is in `tracer-daemon`.

mod admission;
mod daemons;
mod finding;
mod nodes;
mod plugin;

use super::install::plan::InstallPlan;
use super::install::survey::ClusterSurvey;
use super::install::{InstallFlags, survey_cluster};
use finding::{Finding, FindingState, write_findings};
use std::io::Write;
use tracer_kube::watch::ApiTarget;
use tracer_program::exit::{CommandAnswer, CommandError, keep_result};

/// Checks a cluster and shows the findings. Returns `No` if it finds a problem, or if one of its checks cannot run.
pub async fn check_cluster(
    target: ApiTarget,
    flags: &InstallFlags,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let (cluster, survey) = survey_cluster(target.clone(), flags, "").await?;
    let plan = InstallPlan::new(flags, Some(&survey));
    let namespace = &plan.namespace;
    let mut findings = vec![check_platform(&plan, &survey)];
    findings.extend(plugin::check_plugin(&cluster, &survey).await);
    let summary = match &survey.daemon_set {
        Ok(Some(daemon_set)) => {
            let nodes = daemons::check_daemons(&cluster, &target, &survey, daemon_set).await;
            findings.extend(admission::check_installed(&cluster, &survey, &plan, daemon_set, nodes.lacks_pods).await);
            findings.extend(nodes.findings);
            nodes.summary
        }
        Ok(None) => {
            if let Some(bound) = survey.bound_namespace.as_ref().filter(|bound| *bound != namespace) {
                let details = format!("the ClusterRole is bound to {bound}; fix: check with --namespace={bound}");
                findings.push(FindingState::Degraded.of("namespace", details));
            }
            findings.extend(admission::check_planned(&cluster, &survey, &plan).await);
            findings.extend(nodes::check_nodes(&survey));
            format!(
                "mesh-tracer is not installed in namespace {namespace}, so no node is traced. The lines above judge the \
                 output of `mesh-tracer install`."
            )
        }
        Err(why) => {
            findings.push(FindingState::Unknown.of("daemonset", why));
            format!("It is unknown whether mesh-tracer is installed in namespace {namespace}.")
        }
    };
    let written = write_findings(&findings, out).and_then(|()| writeln!(out, "\n{summary}")).and_then(|()| out.flush());
    let is_good = findings.iter().all(|finding| matches!(finding.state, FindingState::Met | FindingState::Skipped));
    keep_result(if is_good { CommandAnswer::Yes } else { CommandAnswer::No }, written)
}

fn check_platform(plan: &InstallPlan, survey: &ClusterSurvey) -> Finding {
    // If the DaemonSet exists, its pods show whether the platform exempts it.
    if let (Some(refusal), Ok(None)) = (plan.platform.describe_refusal(), &survey.daemon_set) {
        return FindingState::Unmet.of("platform", refusal);
    }
    match plan.notes.iter().find(|note| note.topic == "platform") {
        Some(note) if !note.is_guess => FindingState::Met.of("platform", &note.text),
        note => FindingState::Unknown.of("platform", note.map_or_default(|note| &*note.text)),
    }
}
