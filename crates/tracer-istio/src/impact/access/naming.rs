//! Finds the policies of other workloads that no longer admit a workload, because its identity or its labels change.

use super::{Narrowing, ScopePair, conclude};
use crate::mesh::authorization::{matches_glob, matches_pattern};
use crate::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Enrolment, Kind,
    LabelOwner, LabelSelector, NetworkPeer, NetworkPolicy, NetworkRule, PeerCondition, PolicyDirection, RuleAction,
};
use crate::mesh::index::Index;
use crate::mesh::network_policy::may_name_client;
use crate::mesh::proxy_scope::ProxyScope;
use crate::net::Name;
use rustc_hash::{FxHashMap as HashMap, FxHashSet as HashSet};

/// A namespace and a service account. An empty part stands for all.
type AccountName<'i> = (&'i str, &'i str);

/// A rule whose conditions on identity a client meets, with the other conditions of that source.
type RuleAccess<'p> = (&'p AuthorizationRule, Vec<&'p AttributeMatch>);

/// The policies that name their peers by identity or by labels.
pub(super) struct NamingPolicies<'i> {
    by_account: HashMap<AccountName<'i>, Vec<&'i AuthorizationPolicy>>,
    /// By each key of a label in the selectors of their peers. The empty key stands for the service account.
    by_label: HashMap<(PolicyDirection, &'i str), Vec<&'i NetworkPolicy>>,
    /// For each namespace, the selectors of the NetworkPolicies that admit everything.
    opening: HashMap<(PolicyDirection, &'i str), Vec<&'i LabelSelector>>,
}

impl<'i> NamingPolicies<'i> {
    pub(super) fn new(index: &'i Index) -> Self {
        let mut names =
            Self { by_account: HashMap::default(), by_label: HashMap::default(), opening: HashMap::default() };
        let namespaces: HashSet<_> =
            index.keys(Kind::AuthorizationPolicy).into_iter().map(|key| key.namespace).collect();
        for policy in namespaces.iter().flat_map(|name| index.authorization_policies(name)).filter(|own| !own.dry_run) {
            let conditions = policy.rules.iter().flat_map(list_conditions);
            let accounts: HashSet<_> = conditions.flat_map(|own| list_accounts(policy, own)).collect();
            for account in accounts {
                names.by_account.entry(account).or_default().push(policy);
            }
        }
        for direction in PolicyDirection::ALL {
            for policy in index.all_network_policies().filter(|own| index.applies_to(own, direction)) {
                let rules = policy.rules(direction).unwrap_or_default();
                let is_open = |rule: &NetworkRule| rule.peers.is_empty() && rule.ports.is_empty();
                if policy.terms.kind == Kind::NetworkPolicy && !policy.is_partial && rules.iter().any(is_open) {
                    names.opening.entry((direction, &policy.key.namespace)).or_default().push(&policy.pods);
                }
                for peer in rules.iter().flat_map(|rule| &rule.peers) {
                    visit_labels(peer, &mut |key| names.by_label.entry((direction, key)).or_default().push(policy));
                }
            }
        }
        names
    }

    /// Returns the AuthorizationPolicies that admit the former identity of a client, and not the new one.
    pub(super) fn compare_identity(&self, scopes: ScopePair<'i>) -> Option<Narrowing> {
        let accounts = scopes.map(|ProxyScope { proxy, .. }| {
            (*proxy.enrolment != Enrolment::None).then_some((&*proxy.key.namespace, &*proxy.template.service_account))
        });
        let [old, new] = accounts;
        let any = old.or(new).filter(|_| old != new)?;
        let names = [any, new.unwrap_or(any), (any.0, ""), ("", "")];
        let candidates = names.iter().filter_map(|name| self.by_account.get(name)).flatten();
        let is_lost = |policy: &&&AuthorizationPolicy| {
            let domain = &scopes[0].mesh.trust_domain;
            let [was, is] = accounts.map(|account| list_accesses(policy, domain, account));
            match policy.action {
                AuthorizationAction::Allow => was.iter().any(|access| !is_covered(access, &is)),
                AuthorizationAction::Deny => {
                    let mut former = scopes[0].index.authorization_policies(&policy.key.namespace).iter();
                    let former = former.find(|own| {
                        // In ambient mode, an empty selector may select no pod.
                        let is_wider = own.selector.as_ref().is_none_or(|wider| {
                            let narrower = policy.selector.as_ref();
                            narrower.is_some_and(|own| own == wider || !wider.is_empty() && wider.selects(own))
                        });
                        (&own.key, &own.action, &own.targets, own.dry_run)
                            == (&policy.key, &policy.action, &policy.targets, false)
                            && is_wider
                    });
                    let denied = [was, former.map_or_default(|own| list_accesses(own, domain, old))].concat();
                    is.iter().any(|access| !is_covered(access, &denied))
                }
                _ => false,
            }
        };
        conclude(false, candidates.filter(is_lost).map(|own| (Kind::AuthorizationPolicy, own.key.clone())).collect())
    }

    /// Returns whether a NetworkPolicy admits every connection of the pods that this one selects.
    fn is_opened(&self, policy: &NetworkPolicy, direction: PolicyDirection) -> bool {
        let mut opening = self.opening.get(&(direction, policy.key.namespace.as_str())).into_iter().flatten();
        policy.terms.kind == Kind::NetworkPolicy
            && opening.any(|own| **own == policy.pods || **own == LabelSelector::default())
    }

    /// Returns the network policies whose rules of this direction admit the former labels of a peer, and not the new ones.
    pub(super) fn compare_labels(&self, scopes: ScopePair<'i>, direction: PolicyDirection) -> Option<Narrowing> {
        let home = &scopes[0].proxy.key.namespace;
        let [old, new] = scopes.map(|ProxyScope { index, proxy, .. }| {
            let of_namespace = index.namespace(home).map_or_default(|namespace| namespace.labels.clone());
            let of_account = [(Name::default(), proxy.template.service_account.clone())].into_iter().collect();
            [proxy.labels.clone(), of_namespace, of_account]
        });
        let pairs = old.iter().zip(&new).chain(new.iter().zip(&old));
        let changed = pairs.flat_map(|(one, other)| one.iter().filter(|(key, value)| other.get(key) != Some(value)));
        let is_lost = |policy: &&&NetworkPolicy| {
            let is_named_by = |is_denial: bool| {
                scopes.map(|scope| {
                    let rules = policy.rules(direction).unwrap_or_default().iter();
                    let rules = rules.filter(|rule| (rule.terms.action == RuleAction::Deny) == is_denial);
                    rules.flat_map(|own| &own.peers).any(|peer| may_name_client(scope.index, policy, peer, scope.proxy))
                })
            };
            is_named_by(false) == [true, false] && !self.is_opened(policy, direction)
                || is_named_by(true) == [false, true]
        };
        let candidates = changed.filter_map(|(key, _)| self.by_label.get(&(direction, key.as_str()))).flatten();
        conclude(false, candidates.filter(is_lost).map(|own| (own.terms.kind, own.key.clone())).collect())
    }
}

fn list_conditions(rule: &AuthorizationRule) -> impl Iterator<Item = &AttributeMatch> {
    rule.from.iter().flatten().chain(&rule.when)
}

/// Returns the accounts that the values of a condition can stand for.
fn list_accounts<'i>(
    policy: &'i AuthorizationPolicy,
    condition: &'i AttributeMatch,
) -> impl Iterator<Item = AccountName<'i>> {
    condition.values.iter().chain(&condition.not_values).filter_map(|value| {
        let name = match condition.attribute {
            Attribute::SourcePrincipal => {
                value.split_once("/ns/").and_then(|(_, rest)| rest.split_once("/sa/")).unwrap_or_default()
            }
            Attribute::SourceServiceAccount => value.split_once('/').unwrap_or((&policy.key.namespace, value)),
            Attribute::SourceNamespace => (value.as_str(), ""),
            Attribute::SourceTrustDomain => ("", ""),
            _ => return None,
        };
        Some(if name.0.contains('*') { ("", "") } else { (name.0, if name.1.contains('*') { "" } else { name.1 }) })
    })
}

fn is_covered((rule, conditions): &RuleAccess<'_>, others: &[RuleAccess<'_>]) -> bool {
    others.iter().any(|(wide, open)| {
        (wide.to.is_empty() || wide.to == rule.to) && open.iter().all(|own| conditions.contains(own))
    })
}

/// Returns the ways in which a client with this identity, or without any, can match a policy. Trust domains can have
/// aliases, so they are not compared.
fn list_accesses<'p>(
    policy: &'p AuthorizationPolicy,
    domain: &str,
    client: Option<AccountName<'_>>,
) -> Vec<RuleAccess<'p>> {
    let is_named = |attribute: &Attribute, value: &str, (namespace, account): AccountName<'_>| match attribute {
        Attribute::SourcePrincipal => {
            let domain =
                value.split_once("/ns/").map(|(own, _)| own).filter(|own| !own.contains('*')).unwrap_or(domain);
            matches_pattern(value, &format!("{domain}/ns/{namespace}/sa/{account}"))
        }
        Attribute::SourceServiceAccount => {
            value.split_once('/').unwrap_or((&policy.key.namespace, value)) == (namespace, account)
        }
        Attribute::SourceNamespace => matches_glob(value, namespace),
        _ => true,
    };
    let is_met = |own: &AttributeMatch| {
        let has = |values: &[Name]| {
            client.is_some_and(|client| values.iter().any(|value| is_named(&own.attribute, value, client)))
        };
        (own.values.is_empty() || has(&own.values)) && !has(&own.not_values)
    };
    let list_ways = |rule: &'p AuthorizationRule| {
        let sources = rule.from.iter().map(Vec::as_slice).chain(rule.from.is_empty().then_some(&[][..]));
        sources.filter_map(move |source| {
            let (of_identity, others): (Vec<_>, Vec<_>) =
                source.iter().chain(&rule.when).partition(|own| list_accounts(policy, own).next().is_some());
            of_identity.into_iter().all(is_met).then_some((rule, others))
        })
    };
    policy.rules.iter().flat_map(list_ways).collect()
}

/// Visits the key of each label by which a peer is selected.
fn visit_labels<'i>(peer: &'i NetworkPeer, visit: &mut dyn FnMut(&'i str)) {
    match peer {
        NetworkPeer::Matching(condition) => visit_condition(condition, visit),
        NetworkPeer::Pods { namespaces, pods } => {
            for selector in namespaces.iter().chain([pods]) {
                selector.match_labels.iter().for_each(|(key, _)| visit(key));
                selector.match_expressions.iter().for_each(|expression| visit(&expression.key));
            }
        }
        NetworkPeer::Block { .. } => {}
    }
}

fn visit_condition<'i>(condition: &'i PeerCondition, visit: &mut dyn FnMut(&'i str)) {
    let (owner, key) = match condition {
        PeerCondition::All(parts) | PeerCondition::Any(parts) | PeerCondition::PodOrSet(parts) => {
            return parts.iter().for_each(|part| visit_condition(part, visit));
        }
        PeerCondition::Not(part) => return visit_condition(part, visit),
        PeerCondition::Label(owner, expression) => (owner, &expression.key),
        PeerCondition::LabelPart(owner, key, ..) => (owner, key),
        _ => return,
    };
    visit(if *owner == LabelOwner::Account { "" } else { key });
}
