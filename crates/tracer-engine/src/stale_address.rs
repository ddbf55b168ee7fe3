//! Calls to the address of a replaced pod, also if it was deleted before the daemon started.

use crate::record::{Attribution, EvidenceKind, EvidenceLine, FlowRecord, LegKind};
use std::sync::Arc;
use tracer_istio::mesh::index::Index;
use tracer_istio::verdict::{Basis, Reason};
use tracer_istio::walk::outcome::{Call, Component};
use tracer_istio::walk::walk_mesh;

const UNNOTICED: &str = "The client does not notice: its sidecar accepts the connection, answers with an error and keeps \
                         the connection open, so the client never resolves the name again.";

pub(crate) fn judge(index: &Index, knows_other_nodes: bool, record: &mut FlowRecord) {
    if matches!(record.verdict.reason, Some(Reason::Unreachable | Reason::TimedOut))
        && knows_other_nodes
        && is_former_endpoint(index, record)
    {
        let verdict = &mut record.verdict;
        (verdict.reason, verdict.kernel, verdict.basis) = (Some(Reason::StalePodIp), None, Basis::Predicted);
        let text = "no pod has this address of the pod range, and the call fits a headless Service".into();
        record.evidence.push(EvidenceLine { kind: EvidenceKind::Unconfirmed, leg: LegKind::App, text });
    }
    if (record.verdict.reason, record.verdict.cause()) == (Some(Reason::StalePodIp), None)
        && let Some(failure) = record.failure.as_mut().filter(|own| own.written_by == Some(Component::SourceProxy))
    {
        failure.details.extend([if failure.details.is_empty() { "" } else { " " }, UNNOTICED]);
    }
}

/// Nothing has answered at the address, so it is not that of a new pod, and the rule for predictions applies.
fn is_former_endpoint(index: &Index, record: &FlowRecord) -> bool {
    let (Attribution::Unknown(_), [call]) = (&record.server.identity, &record.simulation.calls[..]) else {
        return false;
    };
    let misses = index.count_misses();
    let outcomes = walk_mesh(index, &Call { request: Some(Arc::default()), ..call.clone() }, record.at);
    index.services_with_endpoint(call.to.ip).next().is_none()
        && outcomes.iter().any(|own| own.reason == Reason::StalePodIp)
        && index.count_misses() == misses
}
