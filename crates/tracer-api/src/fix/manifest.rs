//! Writes the fields of an object as a manifest.

use serde_json::Value;
use std::collections::BTreeMap;
use tracer_istio::fix::{ObjectChange, Weakening};
use tracer_istio::mesh::facts::{Fact, Kind};

/// Whether the simulation has shown that a patch repairs its call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Applicability {
    Simulated,
    Unsimulated,
}

/// The fields that a fix writes into the manifests.
#[derive(Debug)]
pub struct ManifestPatch {
    pub fields: Value,
    pub weakens: Vec<Weakening>,
    pub applicability: Applicability,
}

impl ManifestPatch {
    /// Returns `None` for a kind of object that fixes never create or change.
    pub fn new(ObjectChange { before, after, weakens }: &ObjectChange, applicability: Applicability) -> Option<Self> {
        let fields = match before {
            Some(before) => super::patch::diff_objects(before, after)?.fields,
            None => super::patch::new_object(after)?,
        };
        Some(Self { fields: add_header(after, fields)?, weakens: weakens.clone(), applicability })
    }

    /// Returns the YAML, and one sentence for each thing that it makes less secure.
    pub(crate) fn into_texts(self) -> (String, Vec<String>) {
        let Self { fields, weakens, applicability } = self;
        let mut patch = write_comments(&weakens);
        if applicability == Applicability::Unsimulated {
            patch.push_str("# Not simulated: check the call after you apply this.\n");
        }
        // The values can come from the manifests, so each line is cleaned.
        for line in to_yaml(fields).unwrap_or_default().lines() {
            patch.extend([&*tracer_text::request_text(line), "\n"]);
        }
        let lowering = weakens.iter().filter(|weakening| !weakening.is_break());
        let lowers_protection = lowering.map(|weakening| format!("{weakening}.")).collect();
        (patch, lowers_protection)
    }
}

/// Returns the comments that precede the YAML of a change.
pub(super) fn write_comments(weakens: &[Weakening]) -> String {
    let label = |weakening: &Weakening| if weakening.is_break() { "Warning" } else { "Lowers protection" };
    weakens.iter().map(|weakening| format!("# {}: {weakening}.\n", label(weakening))).collect::<Vec<_>>().concat()
}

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
