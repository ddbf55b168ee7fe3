//! Writes the fields of an object as a manifest.

use serde_json::Value;
use std::collections::BTreeMap;
use tracer_istio::mesh::facts::{Fact, Kind};

pub(super) fn add_header(fact: &Fact, mut body: Value) -> Option<Value> {
    let (api_version, kind) = api_kind(fact)?;
    let key = fact.key();
    body["apiVersion"] = api_version.into();
    body["kind"] = kind.into();
    body["metadata"]["name"] = key.name.as_str().into();
    if !key.namespace.is_empty() {
        body["metadata"]["namespace"] = key.namespace.as_str().into();
    }
    Some(body)
}

pub(super) fn to_yaml(body: Value) -> Option<String> {
    serde_saphyr::to_string(&sort_fields(body)).ok()
}

/// Sorts the fields by name. Their order in a `Value` depends on the features that `serde_json` is built with.
pub(super) fn sort_fields(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields: BTreeMap<String, Value> = fields.into_iter().collect();
            fields.into_iter().map(|(name, value)| (name, sort_fields(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(sort_fields).collect(),
        other => other,
    }
}

/// Returns the `apiVersion` and the kind of an object.
pub(super) fn api_kind(fact: &Fact) -> Option<(&'static str, &'static str)> {
    Some(match fact.kind() {
        Kind::Service => ("v1", "Service"),
        Kind::Pod => ("v1", "Pod"),
        Kind::Namespace => ("v1", "Namespace"),
        Kind::Gateway => ("gateway.networking.k8s.io/v1", "Gateway"),
        Kind::NetworkPolicy => ("networking.k8s.io/v1", "NetworkPolicy"),
        kind @ (Kind::PeerAuthentication | Kind::AuthorizationPolicy | Kind::RequestAuthentication) => {
            ("security.istio.io/v1", kind.name())
        }
        Kind::DestinationRule => ("networking.istio.io/v1", "DestinationRule"),
        Kind::Sidecar => ("networking.istio.io/v1", "Sidecar"),
        Kind::VirtualService => ("networking.istio.io/v1", "VirtualService"),
        kind @ (Kind::HTTPRoute | Kind::GRPCRoute | Kind::TCPRoute | Kind::TLSRoute) => {
            ("gateway.networking.k8s.io/v1", kind.name())
        }
        Kind::ReferenceGrant => ("gateway.networking.k8s.io/v1beta1", "ReferenceGrant"),
        Kind::ServiceEntry => ("networking.istio.io/v1", "ServiceEntry"),
        _ => return None,
    })
}
