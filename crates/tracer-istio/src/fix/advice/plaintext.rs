//! Advice for a call that cannot use mutual TLS as it is, and for a port that no patch may open.

use super::routes::describe_http_services;
use super::{CaseTexts, describe_workload};
use crate::fix::MergedScrape;
use crate::fix::context::FixContext;
use crate::fix::obstacles::{Obstacle, find_plaintext_obstacle, find_route_obstacle};
use crate::fix::phrases::describe_ports;
use crate::fix::scrapes::can_merge_metrics;
use crate::fix::side_effects::name_opaque_losses;
use crate::mesh::capture::{CaptureBypass, check_outbound};
use crate::mesh::enrolment::awaits_capture;
use crate::mesh::facts::Enrolment;
use crate::mesh::port_hints::PodPort;
use crate::verdict::{Cause, Reason};
use tracer_apps::Applications;

/// Returns the change by which this client would use mutual TLS, without a full stop. Returns `None` if the client
/// cannot join the mesh.
pub(super) fn describe_way_to_mtls(context: &FixContext<'_>) -> Option<String> {
    let pod = context.source.filter(|pod| !pod.host_network)?;
    let (client, to) = (describe_workload(pod), context.call.to);
    let server = context.destination.map(|(server, _)| server);
    let is_ambient_server = server.is_some_and(|server| matches!(*server.enrolment, Enrolment::Ambient(_)));
    let prefix = if context.sends_http() { "port" } else { "tcp" };
    let declare_port = format!("Declare the port as `{prefix}-{}` in a headless Service that selects the pod", to.port);
    Some(match &*pod.enrolment {
        Enrolment::Gateway => return None,
        Enrolment::None if awaits_capture(context.index, pod) => {
            format!("Repair Istio's CNI agent on node {}, which has not captured {client}", pod.node)
        }
        Enrolment::None if is_ambient_server => format!("Add {client} to the mesh"),
        // A sidecar uses mutual TLS to a pod's IP only on the ports of a headless Service.
        Enrolment::None if context.called_pod.is_some() && !has_route_by_ip(context) => {
            format!("Inject a sidecar into {client} and d{}", &declare_port[1..])
        }
        Enrolment::None => format!("Inject a sidecar into {client}"),
        Enrolment::Ambient(_) => {
            format!("Enable HBONE in the sidecar of {} (`ISTIO_META_ENABLE_HBONE`), or move it to ambient mode", describe_workload(server?))
        }
        Enrolment::Sidecar(proxy) => match check_outbound(pod, &proxy.capture, context.call.uid, to) {
            Err(CaptureBypass::OwnAddress) => return None,
            Err(_) if to.ip.is_loopback() => return None,
            Err(CaptureBypass::Excluded(Cause::ProxyUid)) => format!("Run {client} with another user and group ID than the proxy's (`runAsUser`, `runAsGroup`)"),
            Err(CaptureBypass::Excluded(Cause::SourcePortExcluded)) => {
                format!("Remove port {} from `traffic.sidecar.istio.io/excludeOutboundPorts` of {client}", to.port)
            }
            Err(CaptureBypass::Excluded(Cause::SourceRangeExcluded)) => {
                if proxy.capture.exclude_outbound_ranges.iter().any(|range| range.contains(&to.ip)) {
                    format!("Remove the range of {} from `excludeOutboundIPRanges` of {client}", to.ip)
                } else {
                    format!("Add the range of {} to `includeOutboundIPRanges` of {client}", to.ip)
                }
            }
            Err(CaptureBypass::Excluded(_)) => format!("Remove `sidecar.istio.io/interceptionMode: NONE` from {client}"),
            Ok(()) if context.outcome.path.hop.as_ref().is_some_and(|hop| hop.cluster.is_some()) => {
                "Make the client's proxy use mutual TLS for this Service (`tls.mode: ISTIO_MUTUAL` in a DestinationRule)".to_owned()
            }
            Ok(()) if context.called_pod.is_none() => format!("Declare port {} with its real protocol in a Service that {client} can see", to.port),
            Ok(()) => declare_port,
        },
    })
}

/// Returns whether a sidecar would have a route for the called pod's IP.
fn has_route_by_ip(context: &FixContext<'_>) -> bool {
    let mut services = context.server_port().into_iter().flat_map(|port| port.services);
    services.any(|(service, port)| port.number == context.call.to.port && service.has_listener_per_endpoint(port))
}

/// Describes a call that the destination rejects or stalls, because it arrives without mutual TLS.
pub(super) fn describe_rejection(context: &FixContext<'_>) -> Option<CaseTexts> {
    let port = context.server_port()?;
    let way = describe_way_to_mtls(context);
    let has_sidecar = context.source.is_some_and(|pod| matches!(*pod.enrolment, Enrolment::Sidecar(_)));
    let is_not_captured = context.outcome.causes.first() == Some(&Cause::SourceNotInMesh) && has_sidecar;
    let explanation = is_not_captured
        .then(|| "The client's sidecar captures nothing, so the connection left in plaintext, but the destination requires mutual TLS.".to_owned());
    let explanation = explanation.or_else(|| {
        let is_app_tls = context.outcome.path.captured && context.outcome.causes.first() == Some(&Cause::AppTls);
        let services = describe_http_services(context, &context.client_scope().filter(|_| is_app_tls)?)?;
        Some(format!("{services}, so the application's own TLS left without mutual TLS, and the destination's proxy requires a mesh certificate."))
    });
    let mtls = way.map_or_else(
        || {
            let place = if context.source.is_some() { "uses the node's network" } else { "is not a pod" };
            format!("The client {place}, so it cannot use the mesh's mutual TLS.")
        },
        |way| format!("{way}, so that the call can use mutual TLS."),
    );
    let can_mesh = context.source.is_some_and(|pod| !pod.host_network);
    let metrics = can_merge_metrics(context, &port).then(|| describe_merged_metrics(context, &port));
    // A sidecar's way to mutual TLS is a port that is declared as TCP, which may end more than the patch does.
    let ends_checks = context.outcome.path.captured && !context.sends_http() && !name_opaque_losses(context).is_empty();
    let safer = metrics.or_else(|| (can_mesh && !ends_checks).then(|| mtls.clone()));
    let obstacle = if context.outcome.path.captured { find_route_obstacle(context) } else { None };
    let remedy = match obstacle.or_else(|| find_plaintext_obstacle(context)) {
        Some(Obstacle::Undeclared) if obstacle.is_none() => {
            format!("{} {mtls}", describe_obstacle(context, &port, Obstacle::Undeclared))
        }
        Some(obstacle) => describe_obstacle(context, &port, obstacle),
        // ztunnel gives one reason for a PeerAuthentication and an AuthorizationPolicy.
        None if context.outcome.reason == Reason::AmbientPolicyDenied || can_mesh => mtls,
        None => {
            let mode = if context.outcome.reason == Reason::ServerFirstStall { "DISABLE" } else { "PERMISSIVE" };
            let (number, server) = (port.number, describe_workload(port.pod));
            format!(
                "{mtls} Port {number} of {server} needs its real protocol in every Service, and the mode {mode} in `portLevelMtls`. Any client can then send plaintext to that port; check first what that does to its other clients."
            )
        }
    };
    Some(CaseTexts { explanation, remedy: Some(remedy), safer, ..CaseTexts::default() })
}

/// Describes a call that gets through without the client's proxy.
pub(super) fn describe_uncaptured(context: &FixContext<'_>) -> Option<CaseTexts> {
    if context.call.to.ip.is_loopback() {
        let explanation =
            Some("The client called a loopback address, so the connection never left its pod.".to_owned());
        let remedy =
            Some("Nothing, if the server runs in the same pod; otherwise call its Service or its pod IP.".to_owned());
        return Some(CaseTexts { explanation, remedy, ..CaseTexts::default() });
    }
    let port = context.server_port()?;
    if context.outcome.causes.first() != Some(&Cause::SourceNotInMesh) {
        return None;
    }
    let remedy = match describe_way_to_mtls(context) {
        _ if !context.outcome.path.reaches_proxy() => {
            "Nothing: no proxy captures this port, so it accepts plaintext in every mode.".to_owned()
        }
        _ if can_merge_metrics(context, &port) => describe_merged_metrics(context, &port),
        Some(way) => format!("{way} before you set the destination to STRICT."),
        None => format!(
            "The client cannot join the mesh, so keep port {} PERMISSIVE if you set the destination to STRICT.",
            port.number
        ),
    };
    Some(CaseTexts { remedy: Some(remedy), ..CaseTexts::default() })
}

/// Returns the remedy for a port that gets no patch.
pub(super) fn describe_obstacle(context: &FixContext<'_>, port: &PodPort<'_>, obstacle: Obstacle) -> String {
    let PodPort { pod, number, .. } = port;
    let server = describe_workload(pod);
    match obstacle {
        Obstacle::NotListening => format!(
            "Correct the port in the client: no process listens on port {number} of {server}, so no patch opens it."
        ),
        Obstacle::MergedMetrics => {
            format!(
                "{} No patch opens port {number}, because it may serve more than metrics.",
                describe_merged_metrics(context, port)
            )
        }
        Obstacle::HttpRoutes => format!(
            "Correct the port or the protocol in the client. A VirtualService or HTTPRoute routes the HTTP requests for port \
             {number} of {server}, and another protocol for that port would turn these routes off. If the server \
             does not speak HTTP there, remove the routes and ask again."
        ),
        Obstacle::Ephemeral => {
            let names = || pod.labels.iter().map(|(key, _)| key).chain([&pod.workload.name]);
            let entries = Applications::built_in().entries().iter();
            let known = entries.filter(|entry| names().any(|name| entry.has_workload_name(name)));
            let random = known.flat_map(|entry| &entry.ports).filter(|own| own.number.is_none());
            let keys: Vec<String> = random.filter_map(|own| Some(format!("`{}`", own.keys.first()?.written))).collect();
            let setting = if keys.is_empty() { String::new() } else { format!(" ({})", keys.join(", ")) };
            format!(
                "Port {number} is in the ephemeral range and probably changes with each start, so no patch declares it. Give \
                 the application a fixed port{setting}, and declare that port in its container and in a headless Service that \
                 selects all its pods."
            )
        }
        Obstacle::Undeclared => {
            /// The largest number of declared ports that the text lists.
            const MAX_PORTS: usize = 8;
            let declared =
                pod.template.container_ports.as_deref().filter(|ports| (1..=MAX_PORTS).contains(&ports.len()));
            let others =
                declared.map_or_default(|ports| format!(" (it declares {})", describe_ports(ports.iter().copied())));
            format!(
                "Check the port in the client: {server} does not declare port {number}{others}, so no patch opens it. If the \
                 application does listen there, add the port to its container or to its Service, and ask again."
            )
        }
    }
}

fn describe_merged_metrics(context: &FixContext<'_>, port: &PodPort<'_>) -> String {
    MergedScrape { pod: port.pod, port: port.number, as_of: context.as_of, is_scraper_assumed: false }
        .describe(context.index, context.call)
}
