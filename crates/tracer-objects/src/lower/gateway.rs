//! Lowers Istio's Gateways, the Gateway API's Gateways with their ListenerSets, classes, grants and TLS policies,
//! Ingresses, and the names of Secrets.

use super::managed_by::find_manager;
use super::values::{
    ValueParser, to_labels, to_name, to_names, to_object_key, to_optional_name, to_pattern, to_patterns,
};
use crate::object::{self, GATEWAY_API, ObjectReference};
use tracer_istio::mesh::facts::{
    AuthorityRef, BackendTlsPolicy, BackendTlsTarget, ClientCheck, ClientTls, ClientTlsMode, Gateway, GatewayClass,
    GatewayListener, GatewayServer, Ingress, IstioGateway, Kind, ListenerSet, ListenerStatus, ListenerTls, ObjectKey,
    ReferenceGrant, RouteNamespaces, SecretName, ServerTls, ServerTlsMode, TlsDemand,
};
use tracer_istio::net::Name;

const TLS_MODES: [(&str, ServerTlsMode); 7] = [
    ("", ServerTlsMode::Passthrough),
    ("PASSTHROUGH", ServerTlsMode::Passthrough),
    ("AUTO_PASSTHROUGH", ServerTlsMode::AutoPassthrough),
    ("SIMPLE", ServerTlsMode::Simple),
    ("MUTUAL", ServerTlsMode::Mutual),
    ("OPTIONAL_MUTUAL", ServerTlsMode::OptionalMutual),
    ("ISTIO_MUTUAL", ServerTlsMode::IstioMutual),
];

const ROUTE_KINDS: [Kind; 4] = [Kind::HTTPRoute, Kind::GRPCRoute, Kind::TCPRoute, Kind::TLSRoute];

pub(super) fn lower_istio_gateway(gateway: &object::IstioGateway, values: &mut ValueParser) -> IstioGateway {
    let object::IstioGateway { metadata, spec: object::IstioGatewaySpec { selector, servers } } = gateway;
    IstioGateway {
        key: to_object_key(metadata),
        created: values.parse_creation_time(metadata),
        selector: to_labels(selector),
        servers: servers.iter().enumerate().map(|(at, server)| lower_server(server, at, values)).collect(),
        manager: find_manager(metadata),
    }
}

fn lower_server(server: &object::GatewayServer, at: usize, values: &mut ValueParser) -> GatewayServer {
    let object::GatewayServer { port: object::ServerPort { number, protocol, name }, bind, hosts, tls } = server;
    // A server on a Unix socket has no port.
    let port = if *number == 0 && bind.starts_with("unix://") {
        None
    } else {
        values.check_port(format_args!("spec.servers[{at}].port.number"), *number)
    };
    let tls = tls.as_ref().map(|tls| {
        let object::ServerTls { mode, https_redirect, credential_name, credential_names, .. } = tls;
        let mode = values.parse_enum(format_args!("spec.servers[{at}].tls.mode"), mode, &TLS_MODES);
        ServerTls {
            mode: mode.unwrap_or(ServerTlsMode::Unknown),
            https_redirect: *https_redirect,
            demand: lower_demand(tls, at, values),
            credentials: match &**credential_names {
                [] => to_optional_name(credential_name).into_iter().collect(),
                names => to_names(names),
            },
        }
    });
    GatewayServer {
        port: port.unwrap_or(0),
        port_name: to_name(name),
        protocol: to_name(protocol),
        bind: to_optional_name(bind),
        hosts: to_patterns(hosts),
        tls,
    }
}

/// Judges the versions and ciphers of a server. Envoy offers TLS 1.2 and 1.3 by default, and no list of ciphers limits 1.3.
fn lower_demand(tls: &object::ServerTls, at: usize, values: &mut ValueParser) -> TlsDemand {
    let mut parse = |bound: &str, text: &str, default: u8| {
        let known =
            [("", default), ("TLS_AUTO", default), ("TLSV1_0", 0), ("TLSV1_1", 1), ("TLSV1_2", 2), ("TLSV1_3", 3)];
        values
            .parse_enum(format_args!("spec.servers[{at}].tls.{bound}ProtocolVersion"), text, &known)
            .unwrap_or(default)
    };
    let is_current = |name: &String| {
        name == "ALL"
            || name.trim_start_matches('[').starts_with("ECDHE-")
                && (name.contains("-GCM-") || name.contains("-CHACHA20-"))
    };
    // istiod drops the names that it does not know, such as those of the IANA (`FilterCipherSuites`).
    let ciphers = || tls.cipher_suites.iter().filter(|name| !name.starts_with("TLS_"));
    match (parse("min", &tls.min_protocol_version, 2), parse("max", &tls.max_protocol_version, 3)) {
        (min, max) if max < min.max(2) => TlsDemand::NoCurrentVersion,
        (3, _) => TlsDemand::Tls13,
        _ if ciphers().next().is_none() => TlsDemand::Usual,
        (_, 2) if !ciphers().any(is_current) => TlsDemand::OldCiphers,
        _ => TlsDemand::Ciphers,
    }
}

pub(super) fn lower_gateway(gateway: &object::Gateway, values: &mut ValueParser) -> Gateway {
    let object::Gateway { metadata, spec, status } = gateway;
    let is_managed = gateway.is_managed();
    let hosts = spec.addresses.iter().filter(|own| own.r#type.as_deref().is_none_or(|kind| kind == "Hostname"));
    let services = if is_managed {
        vec![to_name(&gateway.deployed_name())]
    } else {
        hosts.map(|own| to_name(&own.value)).collect()
    };
    Gateway {
        key: to_object_key(metadata),
        created: values.parse_creation_time(metadata),
        class: to_name(&spec.gateway_class_name),
        is_managed,
        services,
        listeners: lower_listeners(metadata, &spec.listeners, status, values),
        set_namespaces: lower_set_namespaces(&spec.allowed_listeners.namespaces, values),
        client_checks: lower_client_checks(&spec.tls.frontend),
        addresses: status.addresses.iter().map(|address| to_name(&address.value)).collect(),
        waypoint_for: lower_waypoint_for(metadata),
        manager: find_manager(metadata),
    }
}

fn lower_waypoint_for(metadata: &object::Metadata) -> Option<Name> {
    metadata.labels.get("istio.io/waypoint-for").and_then(|value| to_optional_name(value))
}

/// Returns `None` if the parent is no Gateway.
pub(super) fn lower_listener_set(set: &object::ListenerSet, values: &mut ValueParser) -> Option<ListenerSet> {
    let object::ListenerSet { metadata, spec: object::ListenerSetSpec { parent_ref, listeners }, status } = set;
    let is_gateway = parent_ref.kind.is_none() || find_kind(parent_ref, GATEWAY_API, &[Kind::Gateway]).is_some();
    is_gateway.then(|| ListenerSet {
        key: to_object_key(metadata),
        created: values.parse_creation_time(metadata),
        gateway: to_key(parent_ref, &metadata.namespace),
        listeners: lower_listeners(metadata, listeners, status, values),
    })
}

fn to_key(reference: &ObjectReference, default_namespace: &str) -> ObjectKey {
    ObjectKey {
        namespace: to_name(reference.namespace.as_deref().unwrap_or(default_namespace)),
        name: to_name(reference.name.as_deref().unwrap_or_default()),
    }
}

/// Lowers `allowedListeners.namespaces`, which admits none by default (`NamespaceAcceptedByAllowListeners`).
fn lower_set_namespaces(allowed: &object::AllowedNamespaces, values: &mut ValueParser) -> Option<RouteNamespaces> {
    match (&*allowed.from, &allowed.selector) {
        ("" | "None", _) | ("Selector", None) => None,
        _ => Some(lower_namespaces(allowed, "spec.allowedListeners.namespaces", values)),
    }
}

fn lower_listeners(
    owner: &object::Metadata,
    listeners: &[object::GatewayListener],
    status: &object::GatewayStatus,
    values: &mut ValueParser,
) -> Vec<GatewayListener> {
    listeners.iter().enumerate().map(|(at, listener)| lower_listener(owner, listener, at, status, values)).collect()
}

fn lower_listener(
    owner: &object::Metadata,
    listener: &object::GatewayListener,
    at: usize,
    status: &object::GatewayStatus,
    values: &mut ValueParser,
) -> GatewayListener {
    let object::GatewayListener { name, port, protocol, hostname, tls, allowed_routes } = listener;
    let object::AllowedRoutes { namespaces, kinds } = allowed_routes;
    let field = format!("spec.listeners[{at}]");
    GatewayListener {
        name: to_name(name),
        port: values.check_port(format_args!("{field}.port"), *port).unwrap_or(0),
        protocol: to_name(protocol),
        hostname: to_optional_name(hostname),
        tls: tls.as_ref().map(|tls| lower_listener_tls(owner, tls, *port, &field, values)),
        namespaces: lower_namespaces(namespaces, &format!("{field}.allowedRoutes.namespaces"), values),
        kinds: (!kinds.is_empty())
            .then(|| kinds.iter().filter_map(|own| find_kind(own, GATEWAY_API, &ROUTE_KINDS)).collect()),
        status: find_status(owner, status.listeners.iter().find(|reported| reported.name == *name)),
    }
}

/// Returns the kind of a reference, if it is among `known` and in this group. A missing group counts as this group.
fn find_kind(reference: &ObjectReference, group: &str, known: &[Kind]) -> Option<Kind> {
    let kind = known.iter().find(|kind| Some(kind.name()) == reference.kind.as_deref());
    kind.copied().filter(|_| reference.group.as_deref().is_none_or(|own| own == group))
}

/// Lowers `allowedRoutes.namespaces`. For istiod, `Selector` without a selector admits all (`namespacesFromSelector`).
fn lower_namespaces(allowed: &object::AllowedNamespaces, field: &str, values: &mut ValueParser) -> RouteNamespaces {
    let known = ["", "Same", "All", "Selector"].map(|from| (from, from));
    match (values.parse_enum(format_args!("{field}.from"), &allowed.from, &known), &allowed.selector) {
        (Some("Selector"), Some(selector)) => {
            RouteNamespaces::Selector(values.parse_selector(&format!("{field}.selector"), selector))
        }
        (Some("All" | "Selector"), _) => RouteNamespaces::All,
        _ => RouteNamespaces::Same,
    }
}

/// Returns the mode and the certificates of the server that istiod makes of a listener (`buildTLS`).
fn lower_listener_tls(
    owner: &object::Metadata,
    tls: &object::ListenerTls,
    port: i64,
    field: &str,
    values: &mut ValueParser,
) -> ListenerTls {
    let object::ListenerTls { mode, certificate_refs, options } = tls;
    let without_secrets = |mode| ListenerTls { mode, certificates: Vec::new(), demand: TlsDemand::Usual };
    let known = [("", true), ("Terminate", true), ("Passthrough", false)];
    let mode = match (values.parse_enum(format_args!("{field}.tls.mode"), mode, &known), &*options.terminate_mode) {
        (None, _) => return without_secrets(ServerTlsMode::Unknown),
        (Some(false), _) if is_auto_passthrough(owner, options, port) => {
            return without_secrets(ServerTlsMode::AutoPassthrough);
        }
        (Some(false), _) => return without_secrets(ServerTlsMode::Passthrough),
        (_, "ISTIO_SIMPLE") => return without_secrets(ServerTlsMode::Simple),
        (_, "ISTIO_MUTUAL") => return without_secrets(ServerTlsMode::IstioMutual),
        (_, "MUTUAL") => ServerTlsMode::Mutual,
        (_, "OPTIONAL_MUTUAL") => ServerTlsMode::OptionalMutual,
        _ => ServerTlsMode::Simple,
    };
    let is_secret = |own: &&ObjectReference| {
        own.kind.as_deref().is_none_or(|kind| kind == "Secret") && own.group.as_deref().is_none_or(str::is_empty)
    };
    let demand = if options.cipher_suites.is_empty() { TlsDemand::Usual } else { TlsDemand::Ciphers };
    let certificates: Vec<_> =
        certificate_refs.iter().filter(is_secret).map(|secret| to_key(secret, &owner.namespace)).collect();
    // istiod builds no server without a Secret or with more than two. An empty list would mean that none is needed.
    let is_usable = !certificates.is_empty() && certificate_refs.len() <= 2;
    ListenerTls { mode: if is_usable { mode } else { ServerTlsMode::Unknown }, certificates, demand }
}

/// Returns whether a listener passes on the calls of other networks (`IsAutoPassthrough`).
fn is_auto_passthrough(owner: &object::Metadata, options: &object::ListenerOptions, port: i64) -> bool {
    let labels = &owner.labels;
    let network_port = labels.get("networking.istio.io/gatewayPort").map_or("15443", String::as_str);
    options.listener_protocol == "auto-passthrough"
        || labels.contains_key("topology.istio.io/network") && port.to_string() == network_port
}

fn lower_client_checks(frontend: &object::FrontendTls) -> Vec<ClientCheck> {
    let of_ports = frontend.per_port.iter().map(|entry| (Some(u16::try_from(entry.port).unwrap_or(0)), &entry.tls));
    let lower = |(port, object::PortTls { validation }): (_, &object::PortTls)| ClientCheck {
        port,
        authority: match &validation.ca_certificate_refs[..] {
            [] => None,
            [only] => Some(lower_authority(only, true)),
            _ => Some(AuthorityRef::Invalid("istiod supports only one of caCertificateRefs".into())),
        },
        is_optional: validation.mode == "AllowInsecureFallback",
    };
    let default = Some((None, &frontend.default)).filter(|(_, tls)| !tls.validation.ca_certificate_refs.is_empty());
    of_ports.chain(default).map(lower).collect()
}

fn lower_authority(reference: &ObjectReference, takes_secret: bool) -> AuthorityRef {
    match (reference.group.as_deref().unwrap_or_default(), reference.kind.as_deref().unwrap_or_default()) {
        ("", "ConfigMap") => AuthorityRef::ConfigMap(to_key(reference, "")),
        ("", "Secret") if takes_secret => AuthorityRef::Secret(to_key(reference, "")),
        (_, kind) => AuthorityRef::Invalid(format!("istiod does not support the kind {} here", to_name(kind)).into()),
    }
}

/// Lowers a policy. istiod uses only its first authority (`getBackendTLSCredentialName`).
pub(super) fn lower_backend_tls_policy(
    policy: &object::BackendTLSPolicy,
    values: &mut ValueParser,
) -> BackendTlsPolicy {
    let object::BackendTLSPolicy { metadata, spec: object::BackendTlsPolicySpec { target_refs, validation }, status } =
        policy;
    let lower_target = |target: &object::BackendTlsTarget| BackendTlsTarget {
        kind: to_name(&target.kind),
        name: to_name(&target.name),
        port: to_optional_name(&target.section_name),
    };
    let names =
        validation.subject_alt_names.iter().map(|name| if name.uri.is_empty() { &name.hostname } else { &name.uri });
    // Other controllers report here too, so the status counts only if all agree.
    let is_refused = |ancestor| matches!(find_status(metadata, Some(ancestor)), ListenerStatus::BadCertificate(_));
    BackendTlsPolicy {
        key: to_object_key(metadata),
        created: values.parse_creation_time(metadata),
        targets: target_refs.iter().map(lower_target).collect(),
        tls: ClientTls {
            mode: ClientTlsMode::Simple,
            sni: to_optional_name(&validation.hostname),
            subject_alt_names: names.map(|name| to_pattern(name)).collect(),
            needs_secret: false,
        },
        authority: validation.ca_certificate_refs.first().map(|first| lower_authority(first, false)),
        is_unresolved: !status.ancestors.is_empty() && status.ancestors.iter().all(is_refused),
    }
}

fn find_status(owner: &object::Metadata, listener: Option<&object::ListenerStatus>) -> ListenerStatus {
    let is_current = |condition: &&object::ListenerCondition| {
        condition.r#type == "ResolvedRefs" && condition.observed_generation >= owner.generation
    };
    match listener.and_then(|listener| listener.conditions.iter().find(is_current)) {
        Some(condition) if condition.status == "True" => ListenerStatus::Resolved,
        // `InvalidRouteKinds` replaces a reason that concerns the certificates.
        Some(condition) if condition.status == "False" && condition.reason != "InvalidRouteKinds" => {
            ListenerStatus::BadCertificate(to_name(&condition.reason))
        }
        _ => ListenerStatus::Unknown,
    }
}

pub(super) fn lower_class(class: &object::GatewayClass) -> GatewayClass {
    let key = ObjectKey { namespace: Name::default(), name: to_name(&class.metadata.name) };
    GatewayClass {
        key,
        controller: to_name(&class.spec.controller_name),
        waypoint_for: lower_waypoint_for(&class.metadata),
    }
}

pub(super) fn lower_grant(grant: &object::ReferenceGrant) -> ReferenceGrant {
    let object::ReferenceGrant { metadata, spec: object::ReferenceGrantSpec { from, to } } = grant;
    let lower_from = |own: &ObjectReference| {
        let kind = find_kind(own, GATEWAY_API, &ROUTE_KINDS)
            .or_else(|| find_kind(own, GATEWAY_API, &[Kind::Gateway, Kind::ListenerSet]));
        Some((kind?, to_name(own.namespace.as_deref()?)))
    };
    let lower_to = |own: &ObjectReference| {
        let config_map = matches!(lower_authority(own, false), AuthorityRef::ConfigMap(_)).then_some(Kind::MeshConfig);
        Some((find_kind(own, "", &[Kind::Service, Kind::Secret]).or(config_map)?, own.name.as_deref().map(to_name)))
    };
    ReferenceGrant {
        key: to_object_key(metadata),
        from: from.iter().filter_map(lower_from).collect(),
        to: to.iter().filter_map(lower_to).collect(),
    }
}

pub(super) fn lower_ingress(ingress: &object::Ingress) -> Ingress {
    let object::Ingress { metadata, spec: object::IngressSpec { ingress_class_name, default_backend, rules } } =
        ingress;
    let annotated = || to_optional_name(metadata.annotations.get("kubernetes.io/ingress.class")?);
    let hosts = rules.iter().map(|rule| &*rule.host).chain(default_backend.map(|_| ""));
    let mut hosts: Vec<Name> =
        hosts.map(|host| to_optional_name(&host.to_ascii_lowercase()).unwrap_or_else(|| "*".into())).collect();
    hosts.sort();
    hosts.dedup();
    Ingress { key: to_object_key(metadata), class: to_optional_name(ingress_class_name).or_else(annotated), hosts }
}

pub(super) fn lower_secret(secret: &object::Secret) -> SecretName {
    SecretName { key: to_object_key(&secret.metadata), is_certificate: secret.is_certificate }
}
