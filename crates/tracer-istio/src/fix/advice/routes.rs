//! Advice for a call that has no route, or whose port has the wrong protocol.

use super::plaintext::describe_obstacle;
use super::{CaseTexts, describe_consequence, describe_workload};
use crate::fix::context::FixContext;
use crate::fix::obstacles::find_route_obstacle;
use crate::fix::phrases::{join_with_and, name_some};
use crate::fix::routes::{find_hidden_services, service_at_called_address};
use crate::mesh::facts::Enrolment;
use crate::mesh::protocol::Protocol;
use crate::mesh::proxy_scope::{ProxyScope, is_discovered};
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::xds::inbound::{DeclaringObject, find_inbound_port};
use crate::net::{INBOUND_PORT, Name, OUTBOUND_PORT};
use crate::verdict::{Cause, Reason, reason_text};
use crate::walk::outcome::{ClientBytes, HopTarget};

/// The largest number of Services that a text names.
const MAX_NAMED_SERVICES: usize = 3;
/// The largest number of ports that a text names.
const MAX_NAMED_PORTS: usize = 3;

/// Names the setting that hides the destination's Service from the client.
pub(super) fn describe_hidden_service(context: &FixContext<'_>) -> Option<CaseTexts> {
    let scope = context.client_scope()?;
    let service = *find_hidden_services(context, &scope).first()?;
    let (name, owner, client) = (service.display_name(), &service.key.namespace, &scope.proxy.key.namespace);
    let (cause, remedy) = if !is_discovered(context.index, scope.mesh, owner) {
        (format!("the mesh's `discoverySelectors` leave out namespace {owner}"), describe_discovery(&scope, owner))
    } else if scope.export_rank(service).is_none() {
        let setting =
            if service.export_to.is_some() { "its `exportTo`" } else { "the mesh's `defaultServiceExportTo`" };
        (format!("{setting} leaves out namespace {client}"), format!("Add namespace {client} to `exportTo` of {name}."))
    } else {
        let sidecar = &scope.sidecar?.key;
        (
            format!("Sidecar {sidecar} does not import it"),
            format!("Add `{owner}/{}` to the hosts in `egress` of Sidecar {sidecar}.", service.hostname),
        )
    };
    let explanation =
        format!("{name} declares this port, but {cause}, {}.", describe_consequence(context.outcome.reason));
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), ..CaseTexts::default() })
}

fn describe_discovery(scope: &ProxyScope<'_>, namespace: &Name) -> String {
    let simple = scope.mesh.discovery_selectors.iter().find(|selector| selector.match_expressions.is_empty());
    let labels: Vec<String> = simple
        .iter()
        .flat_map(|selector| selector.match_labels.iter())
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let example = if labels.is_empty() { String::new() } else { format!(" ({})", labels.join(", ")) };
    let injects = labels.iter().any(|label| label.starts_with("istio-injection=") || label.starts_with("istio.io/"));
    let effect = if injects { " That label also adds the namespace's pods to the mesh." } else { "" };
    format!(
        "Add a selector for namespace {namespace} to `discoverySelectors` in the mesh configuration, or give the namespace the labels of an existing one{example}.{effect}"
    )
}

/// Describes a call to the address of a Service that lacks the port.
pub(super) fn describe_closed_port(context: &FixContext<'_>) -> Option<CaseTexts> {
    let to = context.call.to;
    let service = context.index.address_owner(to.ip, context.as_of).kubernetes_service()?;
    if service.port(to.port).is_some() {
        return None;
    }
    let name = service.display_name();
    let explanation = format!(
        "{name} has no port {}, so nothing forwards the connection. It times out, or some modes of kube-proxy refuse it.",
        to.port
    );
    let own = service.ports.iter().filter(|port| !port.is_datagram()).take(MAX_NAMED_PORTS);
    let own: Vec<String> = own.map(|port| port.number.to_string()).collect();
    let remedy = if own.is_empty() {
        format!("Add the port to {name}.")
    } else {
        format!("Call a port of {name}, such as {}, or add this port to it.", own.join(" or "))
    };
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), ..CaseTexts::default() })
}

/// Describes a call for which the client's proxy has no listener or no virtual host.
pub(super) fn describe_missing_route(context: &FixContext<'_>, cause: Cause) -> Option<CaseTexts> {
    let (scope, port) = (context.client_scope()?, context.server_port()?);
    let (number, consequence) = (context.call.to.port, describe_consequence(context.outcome.reason));
    let explanation = match cause {
        Cause::NonHttpOnHttpNamedPort => describe_http_services(context, &scope)
            .map(|services| format!("{services}, and the client sent something else, {consequence}.")),
        Cause::HttpNamedHeadlessPort => port
            .services
            .iter()
            .find(|(service, own)| service.is_headless() && own.number == number && own.protocol.is_http())
            .map(|(service, _)| {
                format!(
                    "The headless {} declares port {number} as HTTP, and no route matches this Host, {consequence}.",
                    service.display_name()
                )
            }),
        Cause::TargetPortDialled => port.services.iter().find(|(_, own)| own.number != number).map(|(service, own)| {
            format!(
                "The client connected to the container's port {number}, but {} declares port {} for it, {consequence}.",
                service.display_name(),
                own.number
            )
        }),
        _ => None,
    };
    let Some(pod) = context.called_pod else { return Some(CaseTexts { explanation, ..CaseTexts::default() }) };
    let goal = match cause {
        Cause::HttpNamedHeadlessPort => "Give the pod IPs routes of their own",
        Cause::NonHttpOnHttpNamedPort => "Declare the port's real protocol in a headless Service that selects the pod",
        _ => "Add the port to a headless Service that selects the pod",
    };
    let remedy = if let Some(obstacle) = find_route_obstacle(context) {
        Some(describe_obstacle(context, &port, obstacle))
    } else if !is_discovered(context.index, scope.mesh, &pod.key.namespace) {
        Some(format!(
            "{} Then declare the port in a headless Service that selects the pod.",
            describe_discovery(&scope, &pod.key.namespace)
        ))
    } else if context.outcome.reason == Reason::Passthrough && *pod.enrolment == Enrolment::None {
        Some(format!("Nothing, unless the call needs mutual TLS: {} is not in the mesh.", describe_workload(pod)))
    } else {
        let hides_namespace = |hosts: &[Name]| {
            !hosts.iter().any(|host| imports_namespace(host, &pod.key.namespace, &scope.proxy.key.namespace))
        };
        let sidecar = scope.sidecar.filter(|sidecar| {
            !sidecar.egress.is_empty() && sidecar.egress.iter().all(|egress| hides_namespace(&egress.hosts))
        });
        sidecar
            .map(|sidecar| format!("{goal}, and add that Service to the hosts in `egress` of Sidecar {}.", sidecar.key))
    };
    Some(CaseTexts { explanation, remedy, goal: Some(goal), ..CaseTexts::default() })
}

/// Returns whether an entry of `egress.hosts` imports all Services of the namespace `owner`.
fn imports_namespace(entry: &str, owner: &str, client: &str) -> bool {
    entry
        .strip_suffix("/*")
        .is_some_and(|namespace| namespace == "*" || namespace == owner || namespace == "." && owner == client)
}

/// Names the Services that make the client's proxy expect HTTP on the called port: those of the destination, or else
/// the oldest other one.
pub(super) fn describe_http_services(context: &FixContext<'_>, scope: &ProxyScope<'_>) -> Option<String> {
    let number = context.call.to.port;
    let is_http = |service: &&RegistryService| {
        service.port(number).is_some_and(|port| port.protocol.is_http()) && scope.can_see(service)
    };
    let of_pod = context.server_port().into_iter().flat_map(|port| port.services).map(|(service, _)| &**service);
    let mut own: Vec<String> =
        of_pod.filter(is_http).take(MAX_NAMED_SERVICES).map(RegistryService::display_name).collect();
    own.dedup();
    if !own.is_empty() {
        let verb = if own.len() == 1 { "declares" } else { "declare" };
        return Some(format!("{} {verb} port {number} as HTTP", join_with_and(&own)));
    }
    let all = context.index.services_on_port(number)?.by_namespace.values().flatten().map(|service| &**service);
    let other = all.filter(is_http).min_by_key(|service| service.creation_order())?;
    Some(format!(
        "The unrelated {} declares port {number} as HTTP, which applies to every address without a route of its own",
        other.display_name()
    ))
}

/// Names the reason why the client's proxy waits for the first bytes.
pub(super) fn describe_source_stall(context: &FixContext<'_>) -> Option<CaseTexts> {
    const WAITS: &str =
        "So the client's proxy waits for the client's first bytes, while the client waits for the server's.";
    let (scope, number) = (context.client_scope()?, context.call.to.port);
    if scope.uses_dynamic_dns() {
        let explanation = format!("The mesh's outbound policy is ALLOW_ANY_DYNAMIC_DNS. {WAITS}");
        let remedy = format!(
            "Set `outboundTrafficPolicy.mode: ALLOW_ANY` in a `Sidecar` for {}, and declare port {number} as TCP.",
            describe_workload(scope.proxy)
        );
        return Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), ..CaseTexts::default() });
    }
    let of_pod = context
        .index
        .services_with_endpoint(context.call.to.ip)
        .map(|(service, ..)| service)
        .filter(|service| service.is_headless());
    let mut own = service_at_called_address(context).into_iter().chain(of_pod);
    let sniffed = own.find(|service| {
        service.port(number).is_some_and(|port| port.protocol == Protocol::Auto) && scope.can_see(service)
    });
    let (cause, remedy) = if let Some(service) = sniffed {
        let name = service.display_name();
        (format!("{name} names no protocol for port {number}"), format!("Declare port {number} of {name} as TCP."))
    } else {
        let remedy = match (context.server_port(), find_route_obstacle(context)) {
            _ if service_at_called_address(context).is_some() => {
                format!("Declare port {number} of the called Service as TCP.")
            }
            (Some(port), Some(obstacle)) => describe_obstacle(context, &port, obstacle),
            _ if context.called_pod.is_some() => {
                format!("Declare the port as `tcp-{number}` in a headless Service that selects the pod.")
            }
            _ => format!("Declare this address and port {number} as TCP in a Service or a ServiceEntry."),
        };
        (describe_http_services(context, &scope)?, remedy)
    };
    let goal = Some("Declare the port as TCP, so that no proxy waits");
    Some(CaseTexts {
        explanation: Some(format!("{cause}. {WAITS}")),
        remedy: Some(remedy),
        goal,
        ..CaseTexts::default()
    })
}

/// Names the object that makes the destination's proxy expect HTTP.
pub(super) fn describe_http_port(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (pod, number) = context.destination?;
    let name = match find_inbound_port(&ProxyScope::new(context.index, pod, context.as_of), number)?.declared_by {
        DeclaringObject::Service(service) => service.display_name(),
        DeclaringObject::Sidecar(key) => format!("Sidecar {key}"),
    };
    let (problem, protocol) = match context.outcome.sends {
        ClientBytes::Tls { .. } => ("the application sent TLS, so the destination's proxy rejected it", "TLS"),
        ClientBytes::Nothing => ("the server sends first, so the destination's proxy waits for a request", "TCP"),
        ClientBytes::Other => ("the client sent something else, so the destination's proxy answered 400", "TCP"),
        ClientBytes::Http { .. } | ClientBytes::Unknown => return None,
    };
    Some(CaseTexts {
        explanation: Some(format!("{name} declares port {number} of the pod as HTTP, but {problem}.")),
        remedy: Some(format!("Declare the port as {protocol} in {name}, and in every other object that declares it.")),
        goal: Some("Declare the port's real protocol"),
        ..CaseTexts::default()
    })
}

pub(super) fn describe_blackhole(context: &FixContext<'_>) -> CaseTexts {
    let (explanation, remedy) = if context.call.to.port == OUTBOUND_PORT {
        (
            "The client called port 15001, which is its proxy's own, so the proxy closed the connection.",
            "Use another port.",
        )
    } else if context.call.to.port == INBOUND_PORT {
        (
            "Port 15006 belongs to the server's proxy, which closes every connection that is addressed to it.",
            "Use another port.",
        )
    } else {
        (
            "No route matches this address, so under REGISTRY_ONLY the client's proxy closed the connection.",
            "Declare the destination in a Service or ServiceEntry that the client can see, or set ALLOW_ANY in the client's `Sidecar`, which lets its pods call every address.",
        )
    };
    CaseTexts { explanation: Some(explanation.to_owned()), remedy: Some(remedy.to_owned()), ..CaseTexts::default() }
}

/// Names the reason why the called Service has no ready endpoint for the port.
pub(super) fn describe_missing_endpoints(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (service, port) = find_routed_port(context).filter(|(service, _)| !service.selector.is_empty())?;
    let name = service.display_name();
    let mut pods = context.index.pods_matching(&service.key.namespace, &service.selector);
    pods.retain(|pod| !pod.gone);
    pods.sort_by_key(|pod| &pod.key);
    let endpoints = context.index.endpoints(service, port, context.as_of);
    if endpoints.iter().any(|endpoint| endpoint.ready) {
        return None;
    }
    let lacks_port =
        |target: &&Name| pods.iter().all(|pod| pod.template.named_ports.iter().all(|own| own.name != **target));
    let (explanation, remedy) = if pods.is_empty() {
        let labels: Vec<String> = service.selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
        (
            format!(
                "The selector of {name} ({}) matches no known pod, so the proxy has no endpoint.",
                labels.join(",")
            ),
            "Correct the selector, or start the pods that it should select.".to_owned(),
        )
    } else if let Some(target) = port.target_name.as_ref().filter(lacks_port) {
        (
            format!(
                "{name} has `targetPort: {target}`, but its pods have no port with this name, so the proxy has no endpoint."
            ),
            format!(
                "Set that `targetPort` to the name or number of a container port, or name the container's port `{target}`."
            ),
        )
    } else if !endpoints.is_empty() || pods.iter().all(|pod| !pod.ready || pod.is_terminating()) {
        let names: Vec<String> = pods.iter().map(|pod| pod.key.name.to_string()).collect();
        let (noun, verb) = if pods.len() == 1 { ("only pod", "is") } else { ("pods", "are") };
        let state = if pods.iter().all(|pod| pod.is_terminating()) { "terminating" } else { "not ready" };
        (
            format!(
                "{name} has port {}, but its {noun} {} {verb} {state}, so the proxy has no endpoint.",
                port.number,
                name_some(&names)
            ),
            format!("Check the events, the containers and the readiness probe of pod {}.", pods[0].key),
        )
    } else {
        return None;
    };
    Some(CaseTexts { explanation: Some(explanation), remedy: Some(remedy), ..CaseTexts::default() })
}

/// Describes a call by the name of a headless Service to an address that it no longer has. Another pod may have got it.
pub(super) fn describe_old_address(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (hop, ip) = (context.outcome.path.hop.as_ref()?, context.call.to.ip);
    let service = context.index.services_named(&hop.cluster.as_ref()?.host).first()?;
    (hop.to == HopTarget::OriginalDst(context.call.to) && context.index.is_headless_without(service, ip)).then(|| CaseTexts {
        explanation: Some(format!(
            "{ip} is no endpoint of the headless {}, so the client probably holds the address of a replaced pod. Its \
             connection to the sidecar stays open, so it never resolves the name again.",
            service.display_name()
        )),
        remedy: Some(reason_text(Reason::StalePodIp, None).remedy.to_owned()),
        ..CaseTexts::default()
    })
}

/// Names the field by which a Service fails to declare its port as gRPC.
pub(super) fn describe_grpc_port(context: &FixContext<'_>) -> Option<CaseTexts> {
    let (service, port) = find_routed_port(context)?;
    let (meaning, proxy) = match port.protocol {
        Protocol::Http | Protocol::HttpProxy => ("HTTP/1.1", "a proxy"),
        // A sidecar keeps the client's version on the other ports, so another object is at fault.
        _ if port.protocol == Protocol::Http2 || !context.has_gateway() => return None,
        Protocol::Auto => ("no protocol", "the gateway"),
        _ => ("neither gRPC nor HTTP/2", "the gateway"),
    };
    let field = match &port.app_protocol {
        Some(protocol) => format!("has `appProtocol: {protocol}`"),
        None if port.name.is_empty() => "has no name".to_owned(),
        None => format!("is named `{}`", port.name),
    };
    let explanation = format!(
        "Port {} of {} {field}, which declares {meaning}. So {proxy} forwards the gRPC call as HTTP/1.1, but a gRPC \
         server needs HTTP/2.",
        port.number,
        service.display_name()
    );
    Some(CaseTexts { explanation: Some(explanation), ..CaseTexts::default() })
}

/// Returns the port of the Kubernetes Service that the routes have chosen. ztunnel has no routes, and takes the called one.
fn find_routed_port<'a>(context: &FixContext<'a>) -> Option<(&'a RegistryService, &'a RegistryPort)> {
    let (service, number) = match &context.outcome.routing.cluster {
        Some(cluster) => (context.index.services_named(&cluster.host).first()?, cluster.port),
        None => (service_at_called_address(context)?, context.call.to.port),
    };
    service.port(number).filter(|_| service.entry.is_none()).map(|port| (&**service, port))
}
