//! The errors in the logs of the ztunnels. They are the only sign that ztunnel has ended a call.

use anyhow::Result;
use tracer_generator::case::full_name;
use tracer_generator::truth::LogLine;
use tracer_harness::shell;

use crate::api::{ApiServer, wait_for};
use crate::client::CallResult;
use crate::proxy::FollowedLog;
use crate::world::POD;

/// How long a line may take from ztunnel to this program. ztunnel has no counter of its lines.
const LOG_SECONDS: f64 = 1.5;

pub(crate) struct Ztunnels(Vec<(String, FollowedLog)>);

impl Ztunnels {
    pub(crate) fn follow(api: &ApiServer) -> Result<Self> {
        let pods = api.list(POD, "?labelSelector=app%3Dztunnel")?;
        let follow = |pod| Ok((full_name(pod), FollowedLog::start(api, pod, |line| line.contains(" error=\""))?));
        Ok(Self(pods.iter().map(follow).collect::<Result<_>>()?))
    }

    /// Returns the line with which a ztunnel has ended the call that was just made.
    pub(crate) fn find_ending(&self, result: &CallResult) -> Result<Option<LogLine>> {
        let is_answered = result.truth.signature.is_some() || result.truth.status.is_some_and(|status| status < 500);
        if self.0.is_empty() || is_answered {
            return Ok(None);
        }
        let elapsed = shell::start_stopwatch();
        wait_for("ztunnel's log", || {
            let found = self.0.iter().find_map(|(pod, log)| {
                let lines = log.lines();
                let newest = lines.iter().rev().take_while(|line| line.get(..23) >= result.start.get(..23));
                newest.into_iter().find_map(|line| LogLine::parse_ztunnel(line, pod))
            });
            Ok((found.is_some() || elapsed() > LOG_SECONDS).then_some(found))
        })
    }
}
