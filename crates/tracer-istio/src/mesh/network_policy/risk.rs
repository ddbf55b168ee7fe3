//! Tells two doubtful decisions on one connection apart, if only NetworkPolicies differ between them.

use super::matching::{RuleMatch, SideView};
use super::{PlacedRule, PolicyDoubt};
use crate::mesh::facts::{LabelSelector, NetworkPeer};
use ipnet::IpNet;
use rustc_hash::{FxBuildHasher, FxHashSet as HashSet};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash};

/// The denials that a connection may reach, and the uncertain parts of NetworkPolicies that may admit it first.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct DenialRisk {
    /// In the order in which the connection meets them.
    escapes: Vec<Escape>,
    /// For the hashes of each denial and of its uncertain subject, the number of escapes before it.
    denials: BTreeMap<(u64, Option<u64>), usize>,
    /// Whether a NetworkPolicy surely admits the connection. Only an earlier Pass leads to a later denial, and no
    /// NetworkPolicy changes that.
    is_admitted: bool,
}

/// What must hold for a part of a NetworkPolicy to admit the connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Escape {
    /// A hash of all but the block.
    conditions: u64,
    /// The range of the peer's unknown address, and its exceptions.
    block: Option<(IpNet, Vec<IpNet>)>,
}

impl Escape {
    fn has_wider_block(&self, old: &Self) -> bool {
        let (Some((cidr, except)), Some((old_cidr, old_except))) = (&self.block, &old.block) else { return false };
        let takes_nothing = |hole: &IpNet| {
            !hole.contains(old_cidr) && !old_cidr.contains(hole) || old_except.iter().any(|own| own.contains(hole))
        };
        self.conditions == old.conditions && cidr.contains(old_cidr) && except.iter().all(takes_nothing)
    }
}

impl DenialRisk {
    /// Returns whether each way to a denial exists in `old` too, whichever uncertain rules apply.
    pub(crate) fn is_within(&self, old: &Self) -> bool {
        self.denials.iter().all(|(&(denial, subject), count)| {
            let escapes: HashSet<_> = self.escapes[..*count].iter().collect();
            let is_kept = |old: &Escape| escapes.contains(old) || escapes.iter().any(|own| own.has_wider_block(old));
            let mut old_counts = [subject, None].into_iter().filter_map(|subject| old.denials.get(&(denial, subject)));
            old_counts.any(|count| old.escapes[..*count].iter().all(is_kept))
        })
    }

    pub(super) fn admit(&mut self) {
        self.is_admitted = true;
    }

    pub(super) fn add_denial(&mut self, name: impl Hash) {
        self.insert_denial(hash(name), None);
    }

    /// Adds a denial that holds only if a policy with this subject selects the pod.
    pub(super) fn add_denial_of_subject(&mut self, name: impl Hash, subject: impl Hash) {
        self.insert_denial(hash(name), Some(hash(subject)));
    }

    fn insert_denial(&mut self, name: u64, subject: Option<u64>) {
        if !self.is_admitted {
            self.denials.entry((name, subject)).or_insert(self.escapes.len());
        }
    }

    /// Adds a denial that holds even if a NetworkPolicy admits the connection.
    pub(super) fn add_overriding_denial(&mut self, name: impl Hash) {
        self.denials.insert((hash(name), None), 0);
    }

    pub(super) fn add_escape(&mut self, conditions: impl Hash) {
        self.escapes.push(Escape { conditions: hash(conditions), block: None });
    }

    /// Adds each peer by which a rule may admit the connection. It leaves out the parts that surely match, so that they
    /// may be edited.
    pub(super) fn add_uncertain_rule(&mut self, view: &SideView<'_>, found: PlacedRule<'_>, surely_selects: bool) {
        let PlacedRule { policy, rule, .. } = found;
        let subject = (!surely_selects).then_some(&policy.pods);
        let ports = (view.connection.match_ports(rule) != RuleMatch::Yes).then_some(&rule.ports);
        let rest = hash((subject, ports));
        let selects_peer = |pods: &LabelSelector| {
            let anywhere = NetworkPeer::Pods { namespaces: Some(LabelSelector::default()), pods: pods.clone() };
            view.match_peer(policy, &anywhere) == RuleMatch::Yes
        };
        if rule.peers.is_empty() {
            self.add_escape(rest);
        }
        for peer in &rule.peers {
            match (view.match_peer(policy, peer), peer) {
                (RuleMatch::No, _) => {}
                (RuleMatch::Yes, _) => self.add_escape((rest, "peer")),
                (RuleMatch::Maybe(PolicyDoubt::BlockCoversPod(_)), _) if view.peer.ip().is_some() => {
                    self.add_escape((rest, "block"));
                }
                (_, NetworkPeer::Block { cidr, except }) => {
                    self.escapes.push(Escape { conditions: rest, block: Some((*cidr, except.clone())) });
                }
                (_, NetworkPeer::Pods { namespaces, pods }) if selects_peer(pods) => {
                    self.add_escape((rest, namespaces));
                }
                _ => self.add_escape((rest, peer)),
            }
        }
    }
}

fn hash(value: impl Hash) -> u64 {
    FxBuildHasher.hash_one(value)
}
