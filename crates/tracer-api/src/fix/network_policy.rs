//! Converts a new NetworkPolicy to JSON.

use serde_json::{Value, json};
use tracer_istio::mesh::facts::{
    LabelExpression, LabelOperator, LabelSelector, NetworkPeer, NetworkPolicy, NetworkPort, NetworkRule, PortSelection,
};

/// Returns the `spec` of a policy. It always has `policyTypes`, whose default would isolate the pods for ingress.
pub(super) fn new_network_policy(policy: &NetworkPolicy) -> Value {
    let NetworkPolicy { key: _, pods, ingress, egress, is_partial: _, terms: _ } = policy;
    let (mut spec, mut types) = (json!({"podSelector": selector_to_json(pods)}), Vec::new());
    for (name, field, peers, rules) in [("Ingress", "ingress", "from", ingress), ("Egress", "egress", "to", egress)] {
        let Some(rules) = rules else { continue };
        types.push(name);
        set_list(&mut spec, field, rules.iter().map(|rule| rule_to_json(rule, peers)));
    }
    spec["policyTypes"] = types.into();
    json!({"spec": spec})
}

/// Sets a field, unless the list is empty.
fn set_list(object: &mut Value, field: &str, items: impl ExactSizeIterator<Item = Value>) {
    if items.len() > 0 {
        object[field] = items.collect();
    }
}

fn rule_to_json(NetworkRule { peers, ports, terms: _ }: &NetworkRule, peers_field: &str) -> Value {
    let mut rule = json!({});
    set_list(&mut rule, peers_field, peers.iter().map(peer_to_json));
    set_list(&mut rule, "ports", ports.iter().map(port_to_json));
    rule
}

fn peer_to_json(peer: &NetworkPeer) -> Value {
    match peer {
        // No fix has such a peer. The API server refuses an empty one, whereas a rule without peers admits all.
        NetworkPeer::Matching(_) => json!({}),
        NetworkPeer::Pods { namespaces: None, pods } => json!({"podSelector": selector_to_json(pods)}),
        NetworkPeer::Pods { namespaces: Some(namespaces), pods } => {
            json!({"namespaceSelector": selector_to_json(namespaces), "podSelector": selector_to_json(pods)})
        }
        NetworkPeer::Block { cidr, except } => {
            let mut block = json!({"cidr": cidr.to_string()});
            set_list(&mut block, "except", except.iter().map(|range| range.to_string().into()));
            json!({"ipBlock": block})
        }
    }
}

fn port_to_json(NetworkPort { transport, ports }: &NetworkPort) -> Value {
    let protocol = transport.to_string();
    match ports {
        PortSelection::All => json!({"protocol": protocol}),
        PortSelection::Range(first, last) if first == last => json!({"protocol": protocol, "port": first}),
        PortSelection::Range(first, last) => json!({"protocol": protocol, "port": first, "endPort": last}),
        PortSelection::Named(name) => json!({"protocol": protocol, "port": name.as_str()}),
    }
}

fn selector_to_json(LabelSelector { match_labels, match_expressions }: &LabelSelector) -> Value {
    let mut selector = json!({});
    for (key, value) in match_labels.iter() {
        selector["matchLabels"][key.as_str()] = value.as_str().into();
    }
    let to_json = |LabelExpression { key, operator, values }: &LabelExpression| {
        let operator = match operator {
            LabelOperator::In => "In",
            LabelOperator::NotIn => "NotIn",
            LabelOperator::Exists => "Exists",
            LabelOperator::DoesNotExist => "DoesNotExist",
        };
        let mut expression = json!({"key": key.as_str(), "operator": operator});
        set_list(&mut expression, "values", values.iter().map(|value| value.as_str().into()));
        expression
    };
    set_list(&mut selector, "matchExpressions", match_expressions.iter().map(to_json));
    selector
}
