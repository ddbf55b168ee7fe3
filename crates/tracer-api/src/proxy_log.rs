//! The access log of a proxy, and the command that shows its lines for a failure.

use crate::{ClusterFlags, Code};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tracer_istio::net::Name;
use tracer_text::shell_word;

/// The container of Envoy in a pod with a sidecar, in a gateway and in a waypoint.
const CONTAINER: &str = "istio-proxy";

/// A proxy whose access log can show why a call failed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ProxyLog {
    /// The place of the proxy, with the same values as `ended_at`.
    pub at: Code,
    /// The namespace of its pod.
    pub namespace: Name,
    /// Its pod. The container is `istio-proxy`.
    pub pod: Name,
    /// The time from which the log has the call.
    #[serde(with = "crate::record::time")]
    pub since: Timestamp,
    /// Whether the mesh configuration turns access logs on. A Telemetry can override that, and is not read.
    pub enabled: bool,
}

impl ProxyLog {
    /// Returns the command that shows the lines with this HTTP status. Without a status, it shows all lines but those
    /// of forwarded answers. Both filters work with Istio's text format and with JSON.
    pub fn command(&self, status: Option<u16>, ClusterFlags(flags): &ClusterFlags) -> String {
        let (pod, namespace) = (shell_word(&self.pod), shell_word(&self.namespace));
        // The clocks of two nodes differ a little.
        let since = self.since.saturating_sub(SignedDuration::from_secs(2)).unwrap_or(self.since).strftime("%FT%TZ");
        let filter = status.map_or_else(|| "-v via_upstream".to_owned(), |status| format!("-w {status}"));
        // The prefix keeps a name from being read as a flag.
        format!(
            "kubectl{flags} logs pod/{pod} --namespace={namespace} --container={CONTAINER} --since-time={since} | grep {filter}"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_keeps_hostile_names_in_one_word() {
        let since = "2026-11-23T10:00:05.5Z".parse().unwrap();
        let log =
            ProxyLog { at: "gateway".into(), namespace: "a b".into(), pod: "-f;$(id)".into(), since, enabled: true };
        assert_eq!(
            log.command(Some(503), &ClusterFlags::new(None, Some("prod"))),
            "kubectl --context=prod logs pod/'-f;$(id)' --namespace='a b' --container=istio-proxy --since-time=2026-11-23T10:00:03Z | grep -w 503"
        );
        assert!(log.command(None, &ClusterFlags::default()).ends_with("| grep -v via_upstream"));
    }
}
