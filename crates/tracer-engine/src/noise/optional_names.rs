//! Decides whether a pod gets along without an outside DNS name that has no address (`docs/dns.md#optional-names`).

use crate::record::{Attribution, EvidenceKind, EvidenceLine, FlowRecord, LegKind};
use std::collections::HashMap;
use std::time::Duration;
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::timeline::{PodEventKind, Timeline};
use tracer_istio::verdict::{Cause, Reason};

/// A pod that polls a name misses it within this time of its own start, or of the daemon's. A later first miss is a
/// change: a pool may have resolved the name before the daemon started.
const FIRST_POLL: Duration = Duration::from_mins(6);
/// How long a name is kept after its last miss.
const LIFETIME: Duration = Duration::from_hours(2);
/// A name without room is not optional.
const MAX_NAMES: usize = 4096;
const SWEEP_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, Default)]
pub(crate) struct OptionalNames {
    started: Option<Ktime>,
    /// The last miss of each pod's names, and whether the name has been missing from the start.
    names: HashMap<(ObjectKey, Name), (Ktime, bool)>,
    swept: Ktime,
}

impl OptionalNames {
    /// Notes the time of an input. The first one is the daemon's start.
    pub(crate) fn note_time(&mut self, at: Ktime) {
        self.started.get_or_insert(at);
    }

    /// Marks the record of a failed look-up if its name is optional.
    pub(crate) fn judge(&mut self, index: &Index, timeline: &Timeline, record: &mut FlowRecord) {
        let (Some(lookup), Attribution::Pod(client)) = (&record.lookup, &record.client.identity) else { return };
        let verdict = (record.verdict.reason, record.verdict.cause());
        if lookup.other_names || verdict != (Some(Reason::DnsNameNotFound), Some(Cause::OutsideName)) {
            return;
        }
        let (now, key) = (record.at, (client.pod.clone(), lookup.name.clone()));
        if now.since(self.swept) >= SWEEP_INTERVAL {
            self.swept = now;
            self.names.retain(|(pod, _), (last, _)| now.since(*last) < LIFETIME && index.known_pod(pod).is_some());
        }
        if self.names.len() >= MAX_NAMES && !self.names.contains_key(&key) {
            return;
        }
        let is_ready = index.known_pod(&client.pod).is_some_and(|pod| pod.ready);
        let is_first_poll = || {
            let mut events = timeline.pod_events(Ktime(now.0.saturating_sub(FIRST_POLL.as_nanos() as u64)));
            !is_ready
                || self.started.is_some_and(|started| now.since(started) < FIRST_POLL)
                || events.any(|event| event.kind == PodEventKind::Ready && event.pod.key == client.pod)
        };
        let was_always_missing = !lookup.has_worked && self.names.get(&key).map_or_else(is_first_poll, |own| own.1);
        self.names.insert(key, (now, was_always_missing));
        if was_always_missing && is_ready {
            let text = "the pod is ready, and has missed this name for as long as the daemon has watched it".into();
            record.evidence.push(EvidenceLine { kind: EvidenceKind::OptionalName, leg: LegKind::App, text });
        }
    }
}
