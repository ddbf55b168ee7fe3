//! The fix for DNS questions that NetworkPolicies drop. The simulation of calls cannot reproduce them.

use super::network_policy::admit;
use super::{Fix, ObjectChange};
use crate::mesh::facts::{Fact, NetworkPort, Transport};
use crate::mesh::index::Index;
use crate::mesh::network_policy::WireConnection;

/// Returns the policies that admit these connections to a DNS server, over UDP and TCP. A resolver needs both, because
/// it repeats a question over TCP if the answer is large.
///
/// Returns `None` unless the policies surely admit every connection.
pub fn admit_lookups(index: &Index, connections: &[WireConnection]) -> Option<Fix> {
    let mut changes: Vec<ObjectChange> = Vec::new();
    for connection in connections {
        for side in connection.clone().check(index).sides.iter().filter(|side| side.may_deny()) {
            let mut object = admit(index, connection, side).filter(|_| side.is_denied())?;
            let Fact::NetworkPolicy(policy) = &mut object.fact else { return None };
            for rule in policy.ingress.iter_mut().chain(&mut policy.egress).flatten() {
                rule.ports =
                    [Transport::Udp, Transport::Tcp].map(|own| NetworkPort::single(own, connection.port)).into();
            }
            match changes.iter().find(|known| known.after.key() == object.fact.key()) {
                Some(known) if known.after == object.fact => {}
                Some(_) => return None,
                None => changes.push(ObjectChange {
                    before: None,
                    after: object.fact,
                    weakens: object.weakens.into_iter().collect(),
                }),
            }
        }
    }
    (!changes.is_empty()).then(|| Fix { changes, ..Fix::default() })
}
