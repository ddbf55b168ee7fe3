//! Decides whether a flow's record can stand for a request that succeeded. `why` calls a problem over only after such a
//! flow.

use super::calls::begins_mesh_tls;
use super::older::is_older;
use crate::flow::FlowView;
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use crate::socket::Payload;

/// The status with which a server accepts an upgrade. Other statuses below 200 precede the real answer.
const SWITCHING_PROTOCOLS: u16 = 101;

/// Returns a line if the flow does not show a success. `has_error` is set if the probes reported an error for its first
/// request, such as a gRPC status behind the HTTP status 200.
pub(super) fn doubt_success(flow: &FlowView<'_>, has_error: bool, leg: LegKind) -> Option<EvidenceLine> {
    const ERROR: &str = "the first answer was an error";
    const NO_ANSWER: &str = "no answer to a request was seen";
    // At the destination, mesh TLS hides the request until the proxy forwards it.
    let is_hidden = flow.root.client.is_none() && begins_mesh_tls(flow.root.first_from_client());
    let readable = if is_hidden { flow.local.last().map(|local| &**local) } else { Some(flow.root) };
    let text = match readable {
        _ if has_error => ERROR,
        None => NO_ANSWER,
        Some(_) if is_older(flow) && flow.root.first_from_server().is_none() => NO_ANSWER,
        Some(readable) => {
            let [request, answer] =
                [readable.first_from_client(), readable.first_from_server()].map(|first| Some(&first?.payload));
            let status = match answer {
                Some(Payload::HttpResponse(head)) => Some(head.status),
                Some(Payload::Http2Response { status }) => *status,
                _ => None,
            };
            let is_http =
                matches!(request, Some(Payload::Http1 { .. } | Payload::Http10 { .. } | Payload::Http2 { .. }));
            match status {
                Some(400..) => ERROR,
                Some(SWITCHING_PROTOCOLS | 200..) => return None,
                _ if is_http => NO_ANSWER,
                _ => return None,
            }
        }
    };
    Some(EvidenceLine { kind: EvidenceKind::NoSuccess, leg, text: text.into() })
}
