//! The commands and warnings for the restart of clients whose open connections a fix does not reach.

use serde::{Deserialize, Serialize};
use tracer_istio::fix::{Restart, RestartMethod};
use tracer_text::{commands, shell_word};

/// Waits for istiod's push, which istiod delays by at most 10 s (`PILOT_DEBOUNCE_MAX`). A pod that starts earlier may
/// get the old configuration, and open its connections on the old route again.
pub(super) const WAIT_FOR_PUSH: &str = "sleep 10";

/// The restart of one client.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) struct ClientRestart {
    /// The client, such as `Deployment monitoring/prometheus`.
    pub(super) workload: String,
    /// Empty if the restart is left to the user.
    #[serde(deserialize_with = "commands")]
    pub(super) commands: Vec<String>,
    pub(super) warning: String,
}

impl From<&Restart> for ClientRestart {
    fn from(Restart { namespace, workload, method }: &Restart) -> Self {
        let name = format!("{} {namespace}/{}", workload.kind, workload.name);
        let target = format!("{}/{}", workload.kind.to_ascii_lowercase(), workload.name);
        let (target, namespace) = (shell_word(&target), shell_word(namespace));
        let restart = format!("kubectl rollout restart {target} --namespace {namespace}");
        let mut commands = Vec::new();
        let action = match method {
            RestartMethod::Rollout => {
                commands =
                    vec![restart, format!("kubectl rollout status {target} --namespace {namespace} --timeout 5m")];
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
                 calls still fail and the members can rejoin with new IPs, run `{restart}`."
            ),
            RestartMethod::DeletePod(pod) => format!(
                "kubectl cannot restart this kind. Restart it through its controller, or delete its pods one at a \
                 time, beginning with `kubectl delete pod {} --namespace {namespace}`.",
                shell_word(pod)
            ),
            RestartMethod::NextRun => {
                "Its next run gets the new route. Let the running pods finish, or start the Job again.".to_owned()
            }
            RestartMethod::Recreate(pod) => format!(
                "No controller replaces pod {pod}, so make its application reconnect, or create the pod again from its \
                 manifest."
            ),
        };
        Self { warning: format!("Open connections of {name} keep their old route. {action}"), workload: name, commands }
    }
}
