//! The objects that give a gateway its listeners: Istio's `Gateway`, and the Gateway API's `Gateway`, `GatewayClass` and
//! `ReferenceGrant`. Of Ingresses and Secrets, the facts have only what names a gap or a missing certificate.

use super::{Kind, LabelSelector, Labels, Manager, ObjectKey, Timestamp};
use crate::net::Name;

/// The Istio kind `Gateway`.
#[derive(Clone, PartialEq, Debug)]
pub struct IstioGateway {
    pub key: ObjectKey,
    pub created: Timestamp,
    /// Selects pods of all namespaces. If empty, it selects every gateway's pod.
    pub selector: Labels,
    /// In the order of `spec.servers`. A server without a port has the port 0.
    pub servers: Vec<GatewayServer>,
    pub manager: Option<Manager>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayServer {
    /// The port of the gateway's Service, or else of its pod.
    pub port: u16,
    pub port_name: Name,
    /// The protocol as written, such as `HTTPS`.
    pub protocol: Name,
    /// The address or Unix socket to listen on. `None`: all addresses.
    pub bind: Option<Name>,
    /// Entries `dnsName` or `namespace/dnsName`, as written.
    pub hosts: Vec<Name>,
    pub tls: Option<ServerTls>,
}

/// The `tls` of a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServerTls {
    /// `Passthrough` if the server sets no mode.
    pub mode: ServerTlsMode,
    pub https_redirect: bool,
    /// The Secrets in `credentialName` or `credentialNames`. Empty if the certificate comes from elsewhere, such as a file.
    pub credentials: Vec<Name>,
    pub demand: TlsDemand,
}

/// What the versions and ciphers of a server demand of its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TlsDemand {
    /// Nothing beyond Envoy's defaults.
    Usual,
    Tls13,
    /// One of some ciphers, unless the client has TLS 1.3. Current clients meet this demand.
    Ciphers,
    /// TLS 1.2 with a cipher that is not among Envoy's defaults.
    OldCiphers,
    /// A version below TLS 1.2, or a minimum above the maximum.
    NoCurrentVersion,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ServerTlsMode {
    Passthrough,
    AutoPassthrough,
    Simple,
    Mutual,
    OptionalMutual,
    IstioMutual,
    /// A value that this version of mesh-tracer does not know.
    Unknown,
}

/// The Gateway API's kind `Gateway`.
#[derive(Clone, PartialEq, Debug)]
pub struct Gateway {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub class: Name,
    /// Whether istiod deploys the pods and the Service (`IsManaged`).
    pub is_managed: bool,
    /// The Services in front of the pods, each as its name or its full host (`extractGatewayServices`).
    pub services: Vec<Name>,
    /// In the order of `spec.listeners`.
    pub listeners: Vec<GatewayListener>,
    /// The namespaces whose ListenerSets may add listeners. `None`: no namespace.
    pub set_namespaces: Option<RouteNamespaces>,
    /// `tls.frontend`: the entries for single ports, and then the default.
    pub client_checks: Vec<ClientCheck>,
    /// The IP addresses and DNS names in `status.addresses`.
    pub addresses: Vec<Name>,
    /// The label `istio.io/waypoint-for`.
    pub waypoint_for: Option<Name>,
    pub manager: Option<Manager>,
}

/// How the listeners of a port check the certificates of clients.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientCheck {
    /// `None`: all other ports.
    pub port: Option<u16>,
    /// `None` if clients need no certificate.
    pub authority: Option<AuthorityRef>,
    pub is_optional: bool,
}

/// A reference to the certificate of an authority. An empty namespace stands for that of the referring object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuthorityRef {
    ConfigMap(ObjectKey),
    Secret(ObjectKey),
    /// istiod refuses the reference. The text says why.
    Invalid(Name),
}

/// The Gateway API's kind `ListenerSet`: further listeners for a Gateway.
#[derive(Clone, PartialEq, Debug)]
pub struct ListenerSet {
    pub key: ObjectKey,
    pub created: Timestamp,
    pub gateway: ObjectKey,
    pub listeners: Vec<GatewayListener>,
}

impl Gateway {
    /// Returns the check of clients' certificates that applies to a listener (`resolveGatewayTLS`, `buildTLS`).
    pub(crate) fn find_client_check(&self, listener: &GatewayListener) -> Option<&ClientCheck> {
        listener.tls.as_ref().filter(|tls| !tls.certificates.is_empty())?;
        let check = self.client_checks.iter().find(|check| check.port.is_none_or(|port| port == listener.port));
        check.filter(|check| check.authority.is_some())
    }

    /// Returns how a listener of this Gateway or of its ListenerSets handles TLS.
    pub fn find_tls_mode(&self, listener: &GatewayListener) -> Option<ServerTlsMode> {
        Some(match (listener.tls.as_ref()?.mode, self.find_client_check(listener)) {
            (ServerTlsMode::Simple, Some(check)) if check.is_optional => ServerTlsMode::OptionalMutual,
            (ServerTlsMode::Simple, Some(_)) => ServerTlsMode::Mutual,
            (mode, _) => mode,
        })
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct GatewayListener {
    pub name: Name,
    pub port: u16,
    /// The protocol as written, such as `HTTPS`.
    pub protocol: Name,
    pub hostname: Option<Name>,
    pub tls: Option<ListenerTls>,
    /// `allowedRoutes.namespaces`
    pub namespaces: RouteNamespaces,
    /// The kinds in `allowedRoutes.kinds` that are read. `None` if the list is missing or empty.
    pub kinds: Option<Vec<Kind>>,
    pub status: ListenerStatus,
}

/// The `tls` of a listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenerTls {
    /// The mode that follows from `mode` and Istio's `options`. [`Gateway::find_tls_mode`] completes it.
    pub mode: ServerTlsMode,
    /// The Secrets in `certificateRefs`. Empty if the mode needs none.
    pub certificates: Vec<ObjectKey>,
    pub demand: TlsDemand,
}

/// The namespaces whose routes a listener accepts.
#[derive(Clone, PartialEq, Debug)]
pub enum RouteNamespaces {
    Same,
    All,
    Selector(LabelSelector),
}

/// What istiod has reported about the certificates of a listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListenerStatus {
    /// There is no condition `ResolvedRefs` for the Gateway's present generation.
    Unknown,
    Resolved,
    /// `ResolvedRefs` is false with this reason, such as `InvalidCertificateRef`, so istiod builds no server.
    BadCertificate(Name),
}

/// The Gateway API's kind `GatewayClass`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GatewayClass {
    /// The namespace is empty.
    pub key: ObjectKey,
    pub controller: Name,
    /// The label `istio.io/waypoint-for`, for the Gateways that lack it.
    pub waypoint_for: Option<Name>,
}

/// The Gateway API's kind `ReferenceGrant`: objects of other namespaces may refer to objects of its own.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReferenceGrant {
    pub key: ObjectKey,
    /// The kind and the namespace of the objects that may refer. Only kinds of the Gateway API are listed.
    pub from: Vec<(Kind, Name)>,
    /// `Kind::Service`, `Kind::Secret` or, for a ConfigMap, `Kind::MeshConfig`, and the object's name. `None`: all objects
    /// of the kind.
    pub to: Vec<(Kind, Option<Name>)>,
}

/// The Kubernetes kind `Ingress`. Its routes are not simulated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ingress {
    pub key: ObjectKey,
    /// `ingressClassName`, or the annotation `kubernetes.io/ingress.class`.
    pub class: Option<Name>,
    /// The hosts of the rules, in lower case. A rule without a host and a default backend count as `*`.
    pub hosts: Vec<Name>,
}

/// The name of a Secret that manifests contain or announce. Secrets are never read from a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SecretName {
    pub key: ObjectKey,
    /// Whether its type is `kubernetes.io/tls`.
    pub is_certificate: bool,
}

impl SecretName {
    /// The start of the name under which the facts list a ConfigMap with an authority's certificate. istiod serves such a
    /// ConfigMap as a secret too. No real Secret has a name with capital letters.
    pub const CONFIG_MAP: &str = "ConfigMap.";
    /// The namespace under which the facts list a ConfigMap that a controller writes into many namespaces. No real
    /// namespace has a dot.
    pub const ANY_NAMESPACE: &str = "any.namespace";

    pub fn is_config_map(&self) -> bool {
        self.key.name.starts_with(Self::CONFIG_MAP)
    }
}
