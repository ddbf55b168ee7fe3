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
    /// The IP addresses and DNS names in `status.addresses`.
    pub addresses: Vec<Name>,
    /// The label `istio.io/waypoint-for`.
    pub waypoint_for: Option<Name>,
    pub manager: Option<Manager>,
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
    /// The mode that follows from `mode`, Istio's `options` and the Gateway's `tls.frontend` (`buildTLS`).
    pub mode: ServerTlsMode,
    /// The Secrets in `certificateRefs`. Empty if the mode needs none.
    pub certificates: Vec<ObjectKey>,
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
    /// `Kind::Service` or `Kind::Secret`, and the object's name. `None`: all objects of the kind.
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
