//! The JSON of the objects with which a fix lets a waypoint enforce policies.

use super::patch::{ObjectPatch, labels_to_json, merge_patch, set_operation, test_operation};
use serde_json::{Map, Value, json};
use tracer_istio::mesh::facts::{
    Attribute, AttributeMatch, AuthorizationAction, AuthorizationPolicy, AuthorizationRule, Gateway, Labels,
    PolicyTarget, RequestAuthentication, Service,
};
use tracer_istio::net::Name;

pub(super) fn new_gateway(gateway: &Gateway) -> Value {
    let listeners = gateway.listeners.iter();
    let listeners = listeners.map(|own| json!({"name": &*own.name, "port": own.port, "protocol": &*own.protocol}));
    json!({"spec": {"gatewayClassName": &*gateway.class, "listeners": listeners.collect::<Value>()}})
}

/// Returns `None` if a condition has no field.
pub(super) fn new_policy(policy: &AuthorizationPolicy) -> Option<Value> {
    let mut spec = json!({"rules": policy.rules.iter().map(write_rule).collect::<Option<Value>>()?});
    spec["action"] = match &policy.action {
        AuthorizationAction::Allow => "ALLOW",
        AuthorizationAction::Deny => "DENY",
        AuthorizationAction::Audit => "AUDIT",
        AuthorizationAction::Custom { provider } => {
            spec["provider"] = json!({"name": &**provider});
            "CUSTOM"
        }
        AuthorizationAction::Unknown => return None,
    }
    .into();
    match &policy.selector {
        Some(selector) => spec["selector"] = json!({"matchLabels": labels_to_json(selector)}),
        None => spec["targetRefs"] = write_targets(&policy.targets),
    }
    Some(json!({"spec": spec}))
}

/// Compares two AuthorizationPolicies. A fix changes only the principals of their sources.
pub(super) fn diff_policies(before: &AuthorizationPolicy, after: &AuthorizationPolicy) -> Option<ObjectPatch> {
    let mut operations = Vec::new();
    for (rule, (old, new)) in before.rules.iter().zip(&after.rules).enumerate() {
        for (item, (old, new)) in old.from.iter().zip(&new.from).enumerate().filter(|(_, (old, new))| old != new) {
            let (old, path) = (write_item(old)?, format!("/spec/rules/{rule}/from/{item}/source"));
            for (field, value) in write_item(new)?.iter().filter(|(field, value)| old.get(*field) != Some(value)) {
                let path = format!("{path}/{field}");
                operations.extend([test_operation(&path, old.get(field)?), set_operation(&path, value)]);
            }
        }
    }
    let rules = after.rules.iter().map(write_rule).collect::<Option<Value>>()?;
    Some(ObjectPatch { fields: json!({"spec": {"rules": rules}}), merge: Value::Null, operations })
}

/// Returns the patch that attaches a RequestAuthentication to a waypoint instead of pods.
pub(super) fn attach_authentication(after: &RequestAuthentication) -> ObjectPatch {
    merge_patch(json!({"spec": {"selector": null, "targetRefs": write_targets(&after.targets)}}))
}

/// Returns the labels for waypoints that `after` sets. They are null if there are none.
pub(super) fn diff_service_labels(before: &Service, after: &Service) -> Value {
    let [old, new] = [before, after].map(|service| service.waypoint.clone().unwrap_or_default());
    let mut labels = Value::Null;
    if let Some(name) = new.name.filter(|name| Some(name) != old.name.as_ref()) {
        labels["istio.io/use-waypoint"] = name.as_str().into();
    }
    if let Some(is_used) = new.for_gateways.filter(|own| Some(*own) != old.for_gateways) {
        labels["istio.io/ingress-use-waypoint"] = is_used.to_string().into();
    }
    labels
}

/// Returns the patch that sets and removes labels.
pub(super) fn diff_labels(before: &Labels, after: &Labels) -> ObjectPatch {
    let changed = before.iter().chain(after.iter()).map(|(key, _)| key).filter(|key| before.get(key) != after.get(key));
    let labels: Value = changed.map(|key| (key.to_string(), after.get(key).map(Name::as_str))).collect();
    merge_patch(json!({"metadata": {"labels": labels}}))
}

fn write_targets(targets: &[PolicyTarget]) -> Value {
    let write = |target: &PolicyTarget| match target {
        PolicyTarget::Service(name) => Some(json!({"group": "", "kind": "Service", "name": &**name})),
        _ => None,
    };
    targets.iter().filter_map(write).collect()
}

fn write_rule(AuthorizationRule { from, to, when }: &AuthorizationRule) -> Option<Value> {
    let mut rule = Map::new();
    for (list, field, items) in [("from", "source", from), ("to", "operation", to)] {
        let items = items.iter().map(|item| Some(json!({field: write_item(item)?}))).collect::<Option<Vec<_>>>()?;
        rule.extend((!items.is_empty()).then(|| (list.to_owned(), items.into())));
    }
    let write_condition = |condition: &AttributeMatch| {
        let mut fields = write_values("values", condition);
        fields.insert("key".to_owned(), name_key(&condition.attribute)?.into());
        Some(Value::Object(fields))
    };
    let when = when.iter().map(write_condition).collect::<Option<Vec<_>>>()?;
    rule.extend((!when.is_empty()).then(|| ("when".to_owned(), when.into())));
    Some(rule.into())
}

fn write_item(conditions: &[AttributeMatch]) -> Option<Map<String, Value>> {
    let fields = conditions.iter().map(|own| Some(write_values(name_attribute(&own.attribute).0?, own)));
    Some(fields.collect::<Option<Vec<_>>>()?.into_iter().flatten().collect())
}

/// Returns `field` with the values, and its opposite such as `notPorts`.
fn write_values(field: &str, condition: &AttributeMatch) -> Map<String, Value> {
    let opposite = format!("not{}{}", field[..1].to_ascii_uppercase(), &field[1..]);
    let lists = [(field.to_owned(), &condition.values), (opposite, &condition.not_values)].into_iter();
    lists
        .filter(|(_, list)| !list.is_empty())
        .map(|(key, list)| (key, list.iter().map(Name::as_str).collect()))
        .collect()
}

fn name_key(attribute: &Attribute) -> Option<String> {
    match attribute {
        Attribute::RequestHeader(name) => Some(format!("request.headers[{name}]")),
        Attribute::RequestClaim(name) => Some(format!("request.auth.claims[{name}]")),
        Attribute::FilterMetadata(name) => Some(format!("experimental.envoy.filters.{name}")),
        Attribute::Invalid(name) => Some(name.to_string()),
        other => name_attribute(other).1.map(str::to_owned),
    }
}

/// Returns the attribute's field in a source or an operation, and its fixed key in `when`.
fn name_attribute(attribute: &Attribute) -> (Option<&'static str>, Option<&'static str>) {
    use Attribute as A;
    match attribute {
        A::SourceIp => (Some("ipBlocks"), Some("source.ip")),
        A::RemoteIp => (Some("remoteIpBlocks"), Some("remote.ip")),
        A::SourceNamespace => (Some("namespaces"), Some("source.namespace")),
        A::SourceTrustDomain => (Some("trustDomains"), Some("source.trustDomain")),
        A::SourceServiceAccount => (Some("serviceAccounts"), Some("source.serviceAccount")),
        A::SourcePrincipal => (Some("principals"), Some("source.principal")),
        A::RequestPrincipal => (Some("requestPrincipals"), Some("request.auth.principal")),
        A::RequestAudiences => (None, Some("request.auth.audiences")),
        A::RequestPresenter => (None, Some("request.auth.presenter")),
        A::DestinationIp => (None, Some("destination.ip")),
        A::DestinationPort => (Some("ports"), Some("destination.port")),
        A::Sni => (None, Some("connection.sni")),
        A::Host => (Some("hosts"), None),
        A::Path => (Some("paths"), None),
        A::Method => (Some("methods"), None),
        A::RequestHeader(_) | A::RequestClaim(_) | A::FilterMetadata(_) | A::Invalid(_) => (None, None),
    }
}
