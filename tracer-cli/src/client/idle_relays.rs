//! Keeps a node's `relay` for the next request. Starting a process in a pod takes far longer than most answers.

use super::{AnswerLines, MAX_PARALLEL_REQUESTS};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_kube::fleet::ExecProcess;
use tracer_system::clock;

/// Begins a request after which `relay` waits for another. It is white space in JSON, so older releases ignore it.
pub(crate) const STAY: char = '\r';
/// Ends the line after the answer to such a request. JSON never has this character.
pub(crate) const ANSWER_END: char = '\x04';
/// The time for which `relay` waits for that request.
pub(crate) const MAX_STAY: Duration = Duration::from_secs(30);
/// The longest wait for `ANSWER_END` after a whole answer.
const END_TIMEOUT: Duration = Duration::from_millis(100);

type RelaysByPod = BTreeMap<String, (AnswerLines, ExecProcess, Ktime)>;

/// Clones share the relays. The default keeps none.
#[derive(Clone, Default)]
pub(crate) struct IdleRelays(Option<Arc<Mutex<RelaysByPod>>>);

impl IdleRelays {
    /// Returns a value for the many requests of one answer.
    pub(crate) fn keeping() -> Self {
        Self(Some(Arc::default()))
    }

    pub(super) fn is_keeping(&self) -> bool {
        self.0.is_some()
    }

    pub(super) fn take(&self, pod: &str) -> Option<(AnswerLines, ExecProcess)> {
        let (lines, process, since) = self.0.as_ref()?.lock().ok()?.remove(pod)?;
        (clock::ktime().since(since) < MAX_STAY / 3).then_some((lines, process.if_running()?))
    }

    /// Keeps a relay whose answer was read, if it stays.
    pub(crate) async fn keep(&self, pod: &str, mut lines: AnswerLines, process: ExecProcess) {
        let Some(relays) = &self.0 else { return };
        drop(tokio::time::timeout(END_TIMEOUT, lines.next()).await);
        if let Ok(mut relays) = relays.lock()
            && lines.is_relay_idle
            && relays.len() < MAX_PARALLEL_REQUESTS
        {
            relays.insert(pod.to_owned(), (lines, process, clock::ktime()));
        }
    }
}
