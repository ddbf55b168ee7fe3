//! Finds the older connections that should carry HTTP, but whose payload the probes have not recognized.

use super::sign::{Sighting, Sign};
use crate::flow::SocketView;
use crate::socket::{SocketChange, SocketEvent};
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::index::Index;

/// Returns the gap that this event shows. On other ports, such a connection is most likely a database's.
pub(super) fn find_gap(index: &Index, event: &SocketEvent, view: &SocketView) -> Option<Sighting> {
    if !matches!(event.change, SocketChange::Unrecognized { .. }) || !Sighting::speaks_for_client(event, view) {
        return None;
    }
    let seen = Sighting { count: 0, ..Sighting::new(event, view, Sign::Unknown(GapKind::UnreadConnection)) };
    index.declares_http(seen.server).then_some(seen)
}
