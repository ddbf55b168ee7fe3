//! Clients whose address the network has rewritten, as by masquerading between nodes. No object shows this, so the
//! classifier learns it from the flows of this node.

use crate::evidence::{Evidence, EvidenceList, HopSecurity};
use crate::flow::FlowView;
use crate::record::{EvidenceKind, EvidenceLine, LegKind};
use rustc_hash::FxHashMap;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::xds::cluster::ClusterSni;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::naming::require_known_endpoints;
use tracer_istio::verdict::{Cause, Verdict};

const MAX_FORWARDERS: usize = 4096;
/// How long an address counts as a forwarder's after the last sign of it.
const FORWARDER_LIFETIME: Duration = Duration::from_hours(1);

/// What the flows so far have shown of the network's translations.
#[derive(Clone, Debug, Default)]
pub(super) struct Translations {
    /// The addresses outside the pods from which a proxy of the mesh has connected, with the latest time.
    forwarders: FxHashMap<IpAddr, Ktime>,
}

/// A translation that may have hidden the real client of one flow.
#[derive(Clone, Debug)]
pub(super) enum Translation {
    /// Proxies of the mesh connect from the client's address.
    KnownForwarder,
    /// The client's address is that of another node.
    OtherNode(Name),
}

impl Translations {
    /// Learns from a flow, and returns the translation that may concern it.
    pub(super) fn find(
        &mut self,
        index: &Index,
        flow: &FlowView<'_>,
        evidence: &EvidenceList<'_>,
        as_of: Ktime,
    ) -> Option<Translation> {
        match (&flow.root.client, &flow.root.server) {
            (None, Some(server)) => {
                self.find_forwarder(index, server.socket.remote.ip, server.socket.local.ip, evidence, as_of)
            }
            _ => None,
        }
    }

    fn find_forwarder(
        &mut self,
        index: &Index,
        client: IpAddr,
        server: IpAddr,
        evidence: &EvidenceList<'_>,
        as_of: Ktime,
    ) -> Option<Translation> {
        let node = match index.address_owner(client, as_of) {
            AddressOwner::Node(node) => Some(node),
            AddressOwner::External => None,
            _ => return None,
        };
        let is_from_proxy = |piece: &Evidence<'_>| matches!(piece, Evidence::HopSecurity(HopSecurity::MeshTls { sni: Some(sni) }) if ClusterSni::parse(sni).is_some());
        let is_recent = |seen: &Ktime| as_of.since(*seen) < FORWARDER_LIFETIME;
        if evidence.iter().any(is_from_proxy) {
            if self.forwarders.len() >= MAX_FORWARDERS && !self.forwarders.contains_key(&client) {
                self.forwarders.clear();
            }
            self.forwarders.insert(client, as_of);
            return Some(Translation::KnownForwarder);
        }
        if self.forwarders.get(&client).is_some_and(is_recent) {
            return Some(Translation::KnownForwarder);
        }
        let node = node.filter(|node| index.pod_at(server, as_of).is_some_and(|pod| pod.node != **node))?;
        Some(Translation::OtherNode(node.clone()))
    }
}

impl Translation {
    /// Removes from the verdict what it claims about a client that may be hidden.
    pub(super) fn correct(&self, mut verdict: Verdict) -> Verdict {
        verdict.causes.retain(|cause| *cause != Cause::SourceNotInMesh);
        for candidate in &mut verdict.candidates {
            candidate.cause.take_if(|cause| *cause == Cause::SourceNotInMesh);
        }
        require_known_endpoints(verdict, matches!(self, Self::KnownForwarder))
    }

    /// Returns the line for the record.
    pub(super) fn describe(&self) -> EvidenceLine {
        let (kind, text) = match self {
            Self::KnownForwarder => (
                EvidenceKind::Masqueraded,
                "the client is unknown: proxies of the mesh connect from this address, so it belongs to a node that \
                 masquerades pods, a gateway or another cluster"
                    .into(),
            ),
            Self::OtherNode(node) => (
                EvidenceKind::Masqueraded,
                format!("the client may be a pod or an outside client whose address node {node} has replaced").into(),
            ),
        };
        EvidenceLine { kind, leg: LegKind::App, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_events::{address, second};
    use tracer_istio::mesh::facts::{Delta, Kind};

    #[test]
    fn forwarders_are_learned_again_beyond_their_limit_and_expire() {
        let mut index = Index::new();
        for kind in Kind::ALL {
            index.apply(second(0), &Delta::Synced(*kind));
        }
        let sni = Name::from("outbound_.80_._.web.shop.svc.cluster.local");
        let by_proxy = EvidenceList::from_iter([Evidence::HopSecurity(HopSecurity::MeshTls { sni: Some(&sni) })]);
        let plain = EvidenceList::new();
        let mut table = Translations::default();
        let mut is_forwarder = |client, evidence, at| {
            table.find_forwarder(&index, address(client), address(0), evidence, second(at)).is_some()
        };
        assert!((1..=MAX_FORWARDERS).all(|client| is_forwarder(client, &by_proxy, 0)));
        assert!(is_forwarder(2, &by_proxy, 0) && is_forwarder(1, &plain, 0), "a known address needs no room");
        assert!(is_forwarder(MAX_FORWARDERS + 1, &by_proxy, 0) && !is_forwarder(1, &plain, 0));
        assert!(is_forwarder(1, &by_proxy, 0) && is_forwarder(1, &plain, 3599) && !is_forwarder(1, &plain, 3600));
        assert_eq!(table.forwarders.len(), 2);
    }
}
