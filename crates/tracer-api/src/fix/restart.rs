//! The commands and warnings for the restart of clients whose open connections a fix does not reach.

use super::{ClusterFlags, FixStep, ObjectRef, Plan};
use serde::{Deserialize, Serialize};
use tracer_istio::fix::{Restart, RestartMethod};
use tracer_text::{commands, shell_word};

/// The restart of one client.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ClientRestart {
    /// The client, such as `Deployment monitoring/prometheus`.
    pub(super) workload: String,
    /// Empty if the restart is left to the user.
    #[serde(deserialize_with = "commands")]
    pub(super) commands: Vec<String>,
    #[serde(default, skip_serializing_if = "Plan::is_untyped")]
    pub(super) plan: Plan,
    pub(super) warning: String,
}

impl From<&Restart> for ClientRestart {
    fn from(Restart { namespace, workload, method }: &Restart) -> Self {
        let name = format!("{} {namespace}/{}", workload.kind, workload.name);
        let target = format!("{}/{}", workload.kind.to_ascii_lowercase(), workload.name);
        let plan = Plan::merge([FixStep::Restart(ObjectRef::new(namespace, &target))]);
        let commands = plan.commands(&ClusterFlags::default());
        let action = match method {
            RestartMethod::Rollout => {
                let on_delete = if workload.kind == "Deployment" {
                    ""
                } else {
                    " With the update strategy OnDelete, delete its pods yourself."
                };
                format!(
                    "The commands restart it, which interrupts its work and empties its emptyDir volumes.{on_delete}"
                )
            }
            RestartMethod::RolloutOfMembers => format!(
                "Its members call each other by IP, and a restart changes their IPs, so the commands leave it out. If \
                 calls still fail and the members can rejoin with new IPs, run `{}`.",
                commands[0]
            ),
            RestartMethod::DeletePod(pod) => format!(
                "kubectl cannot restart this kind. Restart it through its controller, or delete its pods one at a \
                 time, beginning with `kubectl delete pod {} --namespace {}`.",
                shell_word(pod),
                shell_word(namespace)
            ),
            RestartMethod::NextRun => {
                "Its next run gets the new route. Let the running pods finish, or start the Job again.".to_owned()
            }
            RestartMethod::Recreate(pod) => format!(
                "No controller replaces pod {pod}, so make its application reconnect, or create the pod again from its \
                 manifest."
            ),
        };
        let (commands, plan) = if *method == RestartMethod::Rollout { (commands, plan) } else { Default::default() };
        let warning = format!("Open connections of {name} keep their old route. {action}");
        Self { workload: name, commands, plan, warning }
    }
}
