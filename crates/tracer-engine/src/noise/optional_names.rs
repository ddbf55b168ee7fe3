//! Marks the missing DNS names that libraries only probe (`docs/dns.md#optional-names`).

use crate::record::{EvidenceKind, EvidenceLine, FlowRecord, LegKind};
use tracer_istio::verdict::{Cause, Reason};

/// Each name, and the evidence for it.
const PROBED_NAMES: &[(&str, &str)] = &[
    // `OnGCE` in the Go package cloud.google.com/go/compute/metadata.
    ("metadata.google.internal", "libraries look up this name to find out whether they run on Google Cloud"),
];

/// Marks the record of a failed look-up if its name is optional.
pub(crate) fn mark_optional_name(record: &mut FlowRecord) {
    let Some(lookup) = &record.lookup else { return };
    let verdict = (record.verdict.reason, record.verdict.cause());
    if lookup.other_names || lookup.has_worked || verdict != (Some(Reason::DnsNameNotFound), Some(Cause::OutsideName)) {
        return;
    }
    let name = lookup.name.trim_end_matches('.');
    if let Some(&(_, text)) = PROBED_NAMES.iter().find(|(own, _)| own.eq_ignore_ascii_case(name)) {
        record.evidence.push(EvidenceLine { kind: EvidenceKind::OptionalName, leg: LegKind::App, text: text.into() });
    }
}
