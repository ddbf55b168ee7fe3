//! Lowers Istio's Gateways, the Gateway API's Gateways with their classes and grants, Ingresses, and the names of Secrets.

use super::managed_by::find_manager;
use super::values::{ValueParser, to_labels, to_name, to_names, to_object_key, to_optional_name, to_patterns};
use crate::object::{self, GATEWAY_API, ObjectReference};
use tracer_istio::mesh::facts::{
    Gateway, GatewayClass, GatewayListener, GatewayServer, Ingress, IstioGateway, Kind, ListenerStatus, ListenerTls,
    ObjectKey, ReferenceGrant, RouteNamespaces, SecretName, ServerTls, ServerTlsMode,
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
    let tls = tls.as_ref().map(|object::ServerTls { mode, https_redirect, credential_name, credential_names }| {
        let mode = values.parse_enum(format_args!("spec.servers[{at}].tls.mode"), mode, &TLS_MODES);
        ServerTls {
            mode: mode.unwrap_or(ServerTlsMode::Unknown),
            https_redirect: *https_redirect,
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
        listeners: (0..spec.listeners.len()).map(|at| lower_listener(gateway, at, values)).collect(),
        addresses: status.addresses.iter().map(|address| to_name(&address.value)).collect(),
        waypoint_for: lower_waypoint_for(metadata),
        manager: find_manager(metadata),
    }
}

fn lower_waypoint_for(metadata: &object::Metadata) -> Option<Name> {
    metadata.labels.get("istio.io/waypoint-for").and_then(|value| to_optional_name(value))
}

fn lower_listener(gateway: &object::Gateway, at: usize, values: &mut ValueParser) -> GatewayListener {
    let object::GatewayListener { name, port, protocol, hostname, tls, allowed_routes } = &gateway.spec.listeners[at];
    let object::AllowedRoutes { namespaces, kinds } = allowed_routes;
    let field = format!("spec.listeners[{at}]");
    GatewayListener {
        name: to_name(name),
        port: values.check_port(format_args!("{field}.port"), *port).unwrap_or(0),
        protocol: to_name(protocol),
        hostname: to_optional_name(hostname),
        tls: tls.as_ref().map(|tls| lower_listener_tls(gateway, tls, *port, &field, values)),
        namespaces: lower_namespaces(namespaces, &format!("{field}.allowedRoutes.namespaces"), values),
        kinds: (!kinds.is_empty())
            .then(|| kinds.iter().filter_map(|own| find_kind(own, GATEWAY_API, &ROUTE_KINDS)).collect()),
        status: find_listener_status(gateway, name),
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
    gateway: &object::Gateway,
    tls: &object::ListenerTls,
    port: i64,
    field: &str,
    values: &mut ValueParser,
) -> ListenerTls {
    let object::ListenerTls { mode, certificate_refs, options } = tls;
    let without_secrets = |mode| ListenerTls { mode, certificates: Vec::new() };
    let known = [("", true), ("Terminate", true), ("Passthrough", false)];
    let mode = match (values.parse_enum(format_args!("{field}.tls.mode"), mode, &known), &*options.terminate_mode) {
        (None, _) => return without_secrets(ServerTlsMode::Unknown),
        (Some(false), _) if is_auto_passthrough(gateway, options, port) => {
            return without_secrets(ServerTlsMode::AutoPassthrough);
        }
        (Some(false), _) => return without_secrets(ServerTlsMode::Passthrough),
        (_, "ISTIO_SIMPLE") => return without_secrets(ServerTlsMode::Simple),
        (_, "ISTIO_MUTUAL") => return without_secrets(ServerTlsMode::IstioMutual),
        (_, "MUTUAL") => ServerTlsMode::Mutual,
        (_, "OPTIONAL_MUTUAL") => ServerTlsMode::OptionalMutual,
        _ => find_frontend_mode(&gateway.spec.tls.frontend, port),
    };
    let is_secret = |own: &&ObjectReference| {
        own.kind.as_deref().is_none_or(|kind| kind == "Secret") && own.group.as_deref().is_none_or(str::is_empty)
    };
    let to_key = |own: &ObjectReference| ObjectKey {
        namespace: to_name(own.namespace.as_deref().unwrap_or(&gateway.metadata.namespace)),
        name: to_name(own.name.as_deref().unwrap_or_default()),
    };
    let certificates: Vec<_> = certificate_refs.iter().filter(is_secret).map(to_key).collect();
    // istiod builds no server without a Secret or with more than two. An empty list would mean that none is needed.
    let is_usable = !certificates.is_empty() && certificate_refs.len() <= 2;
    ListenerTls { mode: if is_usable { mode } else { ServerTlsMode::Unknown }, certificates }
}

/// Returns whether a listener passes on the calls of other networks (`IsAutoPassthrough`).
fn is_auto_passthrough(gateway: &object::Gateway, options: &object::ListenerOptions, port: i64) -> bool {
    let labels = &gateway.metadata.labels;
    let network_port = labels.get("networking.istio.io/gatewayPort").map_or("15443", String::as_str);
    options.listener_protocol == "auto-passthrough"
        || labels.contains_key("topology.istio.io/network") && port.to_string() == network_port
}

/// Returns whether the Gateway's `tls.frontend` asks the clients of a port for certificates.
fn find_frontend_mode(frontend: &object::FrontendTls, port: i64) -> ServerTlsMode {
    let of_port = frontend.per_port.iter().find(|own| own.port == port);
    let object::ClientValidation { ca_certificate_refs, mode } =
        &of_port.map_or(&frontend.default, |own| &own.tls).validation;
    match (ca_certificate_refs.len(), &**mode) {
        (0, _) => ServerTlsMode::Simple,
        (1, "AllowInsecureFallback") => ServerTlsMode::OptionalMutual,
        (1, _) => ServerTlsMode::Mutual,
        // istiod builds no server with several authorities.
        _ => ServerTlsMode::Unknown,
    }
}

fn find_listener_status(gateway: &object::Gateway, name: &str) -> ListenerStatus {
    let listener = gateway.status.listeners.iter().find(|listener| listener.name == name);
    let is_current = |condition: &&object::ListenerCondition| {
        condition.r#type == "ResolvedRefs" && condition.observed_generation >= gateway.metadata.generation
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
        let kind = find_kind(own, GATEWAY_API, &ROUTE_KINDS).or_else(|| find_kind(own, GATEWAY_API, &[Kind::Gateway]));
        Some((kind?, to_name(own.namespace.as_deref()?)))
    };
    let lower_to = |own: &ObjectReference| {
        Some((find_kind(own, "", &[Kind::Service, Kind::Secret])?, own.name.as_deref().map(to_name)))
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
