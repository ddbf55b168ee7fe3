//! The objects that give gateways their listeners, and the names of their certificates.

use super::kubernetes::{LabelSelector, Metadata, api_structs};
use serde_json::Value;
use std::collections::BTreeMap;
use tracer_istio::mesh::facts::SecretName;

api_structs! {
    /// The kind `Gateway` of Istio.
    IstioGateway {
        metadata: Metadata,
        spec: IstioGatewaySpec,
    }
    IstioGatewaySpec {
        selector: BTreeMap<String, String>,
        servers: Vec<GatewayServer>,
    }
    GatewayServer {
        port: ServerPort,
        bind: String,
        hosts: Vec<String>,
        tls: Option<ServerTls>,
    }
    ServerPort {
        number: i64,
        protocol: String,
        name: String,
    }
    ServerTls {
        mode: String,
        https_redirect: bool,
        credential_name: String,
        credential_names: Vec<String>,
        min_protocol_version: String,
        max_protocol_version: String,
        cipher_suites: Vec<String>,
    }

    /// The kind `Gateway` of the Gateway API.
    Gateway {
        metadata: Metadata,
        spec: GatewaySpec,
        status: GatewayStatus,
    }
    GatewaySpec {
        gateway_class_name: String,
        addresses: Vec<GatewayAddress>,
        listeners: Vec<GatewayListener>,
        allowed_listeners: AllowedRoutes,
        tls: GatewayTls,
    }
    ListenerSet {
        metadata: Metadata,
        spec: ListenerSetSpec,
        status: GatewayStatus,
    }
    ListenerSetSpec {
        parent_ref: ObjectReference,
        listeners: Vec<GatewayListener>,
    }
    GatewayAddress {
        r#type: Option<String>,
        value: String,
    }
    GatewayListener {
        name: String,
        port: i64,
        protocol: String,
        hostname: String,
        tls: Option<ListenerTls>,
        allowed_routes: AllowedRoutes,
    }
    ListenerTls {
        mode: String,
        certificate_refs: Vec<ObjectReference>,
        options: ListenerOptions,
    }
    ListenerOptions {
        #[serde(rename = "gateway.istio.io/tls-terminate-mode")]
        terminate_mode: String,
        #[serde(rename = "gateway.istio.io/listener-protocol")]
        listener_protocol: String,
        #[serde(rename = "gateway.istio.io/tls-cipher-suites")]
        cipher_suites: String,
    }
    /// A reference to one object, to the objects of a kind, or to those in one namespace.
    ObjectReference {
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: Option<String>,
    }
    AllowedRoutes {
        namespaces: AllowedNamespaces,
        kinds: Vec<ObjectReference>,
    }
    AllowedNamespaces {
        from: String,
        selector: Option<LabelSelector>,
    }
    GatewayTls {
        frontend: FrontendTls,
    }
    FrontendTls {
        default: PortTls,
        per_port: Vec<PerPortTls>,
    }
    PerPortTls {
        port: i64,
        tls: PortTls,
    }
    PortTls {
        validation: ClientValidation,
    }
    ClientValidation {
        ca_certificate_refs: Vec<ObjectReference>,
        mode: String,
    }
    GatewayStatus {
        addresses: Vec<GatewayAddress>,
        listeners: Vec<ListenerStatus>,
    }
    ListenerStatus {
        name: String,
        conditions: Vec<ListenerCondition>,
    }
    ListenerCondition {
        r#type: String,
        status: String,
        reason: String,
        observed_generation: i64,
    }

    GatewayClass {
        metadata: Metadata,
        spec: GatewayClassSpec,
    }
    GatewayClassSpec {
        controller_name: String,
    }

    ReferenceGrant {
        metadata: Metadata,
        spec: ReferenceGrantSpec,
    }
    ReferenceGrantSpec {
        from: Vec<ObjectReference>,
        to: Vec<ObjectReference>,
    }

    Ingress {
        metadata: Metadata,
        spec: IngressSpec,
    }
    IngressSpec {
        ingress_class_name: String,
        default_backend: Option<super::Present>,
        rules: Vec<IngressRule>,
    }
    IngressRule {
        host: String,
    }

    /// The name of a Secret. Only [`Secret::find_announced`] makes it from a file.
    Secret {
        metadata: Metadata,
        is_certificate: bool,
    }
}

impl Gateway {
    /// The annotation with the name of the Deployment and the Service that istiod creates.
    pub(crate) const NAME_OVERRIDE: &str = "gateway.istio.io/name-override";

    /// Returns whether istiod deploys the pods and the Service (`IsManaged`).
    pub(crate) fn is_managed(&self) -> bool {
        match &*self.spec.addresses {
            [] => true,
            [only] => only.r#type.as_deref().is_none_or(|kind| kind == "IPAddress"),
            _ => false,
        }
    }

    /// Returns the name that istiod gives to the objects that it deploys, unless an annotation has another one.
    pub(crate) fn default_name(&self) -> String {
        match &*self.spec.gateway_class_name {
            "istio-waypoint" | "istio-east-west" => self.metadata.name.clone(),
            class => format!("{}-{class}", self.metadata.name),
        }
    }

    /// Returns the name of the Deployment and of the Service that istiod creates.
    pub(crate) fn deployed_name(&self) -> String {
        let chosen = self.metadata.annotations.get(Self::NAME_OVERRIDE).filter(|name| !name.is_empty());
        chosen.map_or_else(|| self.default_name(), str::to_owned)
    }
}

/// A kind whose objects are Secrets, or make a controller write one.
struct SecretSource {
    group: &'static str,
    kind: &'static str,
    /// The JSON pointer of the Secret's name. If it has no value, the Secret has the object's name.
    name: &'static str,
    /// The JSON pointer of the Secret's type. `None`: the Secret is always a certificate.
    secret_type: Option<&'static str>,
}

const SECRET_SOURCES: [SecretSource; 4] = [
    SecretSource { group: "", kind: "Secret", name: "/metadata/name", secret_type: Some("/type") },
    SecretSource { group: "cert-manager.io", kind: "Certificate", name: "/spec/secretName", secret_type: None },
    SecretSource {
        group: "external-secrets.io",
        kind: "ExternalSecret",
        name: "/spec/target/name",
        secret_type: Some("/spec/target/template/type"),
    },
    SecretSource {
        group: "bitnami.com",
        kind: "SealedSecret",
        name: "/metadata/name",
        secret_type: Some("/spec/template/type"),
    },
];

/// The group and the kind for which trust-manager writes a ConfigMap of the same name into many namespaces.
const TRUST_BUNDLE: (&str, &str) = ("trust.cert-manager.io", "Bundle");

/// The keys of a ConfigMap under which istiod finds an authority's certificate (`ExtractRootFromString`).
const AUTHORITY_KEYS: [&str; 2] = ["ca.crt", "cacert"];

impl Secret {
    /// Returns whether the objects of this kind are Secrets, or make a controller write one.
    pub(crate) fn is_announced_by(group: &str, kind: &str) -> bool {
        (group, kind) == TRUST_BUNDLE
            || SECRET_SOURCES.iter().any(|source| (source.group, source.kind) == (group, kind))
    }

    /// Returns the name of a ConfigMap that holds the certificate of an authority.
    pub(crate) fn find_authority(config_map: &Value) -> Option<Self> {
        AUTHORITY_KEYS.iter().find(|key| config_map["data"][key].as_str().is_some_and(|text| !text.is_empty()))?;
        Self::name_authority(config_map, config_map["metadata"]["namespace"].as_str()?)
    }

    fn name_authority(object: &Value, namespace: &str) -> Option<Self> {
        let [name, namespace] = [object["metadata"]["name"].as_str()?, namespace].map(tracer_text::object_name);
        let (name, namespace) = (format!("{}{name}", SecretName::CONFIG_MAP), namespace.to_string());
        Some(Self { metadata: Metadata { name, namespace, ..Metadata::default() }, ..Self::default() })
    }

    /// Returns the Secret that an object is or announces. Its content, labels and annotations are not read.
    pub(crate) fn find_announced(group: &str, kind: &str, object: &Value) -> Option<Self> {
        if (group, kind) == TRUST_BUNDLE {
            AUTHORITY_KEYS.iter().find(|key| object["spec"]["target"]["configMap"]["key"] == **key)?;
            return Self::name_authority(object, SecretName::ANY_NAMESPACE);
        }
        let source = SECRET_SOURCES.iter().find(|source| (source.group, source.kind) == (group, kind))?;
        let text = |pointer: &str| object.pointer(pointer)?.as_str().filter(|text| !text.is_empty());
        let [namespace, name] = [text("/metadata/namespace")?, text(source.name).or_else(|| text("/metadata/name"))?]
            .map(|text| tracer_text::object_name(text).to_string());
        Some(Self {
            metadata: Metadata { name, namespace, ..Metadata::default() },
            is_certificate: source.secret_type.is_none_or(|pointer| text(pointer) == Some("kubernetes.io/tls")),
        })
    }
}
