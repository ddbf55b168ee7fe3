//! Whether some rules of policies match every call that others match. The answer `false` means "not shown".

use crate::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationRule, LabelSelector, NetworkPeer, NetworkPort, NetworkRule, PortSelection,
};
use crate::net::Name;

/// Returns the alternatives of a list. `None` stands for "any", which an empty list means.
fn list_choices<T>(list: &[T]) -> impl Iterator<Item = Option<&T>> {
    list.iter().map(Some).chain(list.is_empty().then_some(None))
}

fn has_choice<T>(list: &[T], choice: Option<&T>, covers: impl Fn(&T, &T) -> bool) -> bool {
    list.is_empty() || choice.is_some_and(|choice| list.iter().any(|wide| covers(wide, choice)))
}

pub(super) fn covers_access(wide: &[&AuthorizationRule], narrow: &AuthorizationRule) -> bool {
    let covers = |wide: &Vec<AttributeMatch>, narrow: &Vec<AttributeMatch>| {
        wide.iter().all(|wide| narrow.iter().any(|narrow| covers_condition(wide, narrow)))
    };
    // On a TCP port, istiod drops an ALLOW rule with any condition on HTTP.
    let reads_http = |rule: &AuthorizationRule| {
        rule.from.iter().chain(&rule.to).flatten().chain(&rule.when).any(|condition| condition.attribute.is_http_only())
    };
    let is_covered = |from, to| {
        wide.iter().any(|wide| {
            has_choice(&wide.from, from, covers)
                && has_choice(&wide.to, to, covers)
                && covers(&wide.when, &narrow.when)
                && (reads_http(narrow) || !reads_http(wide))
        })
    };
    wide.contains(&narrow)
        || list_choices(&narrow.from).all(|from| list_choices(&narrow.to).all(|to| is_covered(from, to)))
}

fn covers_condition(wide: &AttributeMatch, narrow: &AttributeMatch) -> bool {
    let has = |patterns: &[Name], value: &str| {
        patterns
            .iter()
            .any(|pattern| pattern == value || pattern.strip_suffix('*').is_some_and(|start| value.starts_with(start)))
    };
    let has_namespace = |principal: &Name| principal.split('/').nth(2).is_some_and(|name| has(&wide.values, name));
    match (&wide.attribute, &narrow.attribute) {
        (Attribute::SourceNamespace, Attribute::SourcePrincipal) => {
            wide.not_values.is_empty() && !narrow.values.is_empty() && narrow.values.iter().all(has_namespace)
        }
        (one, other) => {
            one == other
                && list_choices(&narrow.values)
                    .all(|value| wide.values.is_empty() || value.is_some_and(|value| has(&wide.values, value)))
                && wide.not_values.iter().all(|value| has(&narrow.not_values, value))
        }
    }
}

pub(super) fn covers_connections(wide: &[&NetworkRule], narrow: &NetworkRule) -> bool {
    let is_covered = |peer, port| {
        wide.iter().any(|wide| has_choice(&wide.peers, peer, covers_peer) && has_choice(&wide.ports, port, covers_port))
    };
    wide.contains(&narrow)
        || list_choices(&narrow.peers).all(|peer| list_choices(&narrow.ports).all(|port| is_covered(peer, port)))
}

fn covers_peer(wide: &NetworkPeer, narrow: &NetworkPeer) -> bool {
    let covers = |wide: &LabelSelector, narrow: &LabelSelector| {
        wide.match_labels.selects(&narrow.match_labels)
            && wide.match_expressions.iter().all(|expression| narrow.match_expressions.contains(expression))
    };
    match (wide, narrow) {
        (NetworkPeer::Pods { namespaces, pods }, NetworkPeer::Pods { namespaces: homes, pods: members }) => {
            covers(pods, members)
                && match (namespaces, homes) {
                    (Some(wide), Some(narrow)) => covers(wide, narrow),
                    (Some(wide), None) => wide.is_empty(),
                    (None, narrow) => narrow.is_none(),
                }
        }
        (NetworkPeer::Block { cidr, except }, NetworkPeer::Block { cidr: part, except: holes }) => {
            cidr.contains(part) && except.iter().all(|hole| holes.contains(hole))
        }
        _ => wide == narrow,
    }
}

fn covers_port(wide: &NetworkPort, narrow: &NetworkPort) -> bool {
    wide.transport == narrow.transport
        && match (&wide.ports, &narrow.ports) {
            (PortSelection::All, _) => true,
            (PortSelection::Range(first, last), PortSelection::Range(from, to)) => first <= from && to <= last,
            (one, other) => one == other,
        }
}

/// The namespace of a client, and its service account. `None` stands for all accounts.
pub(super) type NamedClient<'r> = (&'r str, Option<&'r str>);

/// Returns the clients of a rule, unless a source has a wildcard or names none.
pub(super) fn list_clients(rule: &AuthorizationRule) -> Option<Vec<NamedClient<'_>>> {
    let mut clients = Vec::new();
    for source in list_choices(&rule.from) {
        let named = source?.iter().find(|condition| {
            matches!(condition.attribute, Attribute::SourceNamespace | Attribute::SourcePrincipal)
                && !condition.values.is_empty()
        })?;
        for value in &named.values {
            clients.push(match value.split('/').collect::<Vec<_>>()[..] {
                _ if value.contains('*') => return None,
                [namespace] => (namespace, None),
                [_, "ns", namespace, "sa", account] => (namespace, Some(account)),
                _ => return None,
            });
        }
    }
    Some(clients)
}

pub(super) fn can_be_same(one: NamedClient<'_>, other: NamedClient<'_>) -> bool {
    one.0 == other.0 && one.1.zip(other.1).is_none_or(|(one, other)| one == other)
}
