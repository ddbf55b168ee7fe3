//! The parts of a mesh that the simulation knows of, but does not follow, such as other clusters and proxyless gRPC.
//! A rejection that one of them can prevent gets a [`Caveat::Unsimulated`].

use super::context::{CallContext, HopEndpoint, SourceCapture, SourcePath, Trace};
use super::outcome::{CallSource, Caveat, ClientBytes};
use super::{access, ambient, gateway};
use crate::gap::GapKind;
use crate::mesh::enrolment;
use crate::mesh::facts::{Enrolment, Kind, Labels, ObjectKey, Pod};
use crate::mesh::index::AddressOwner;
use crate::mesh::registry::RegistryService;
use crate::verdict::{Class, Reason};

/// Adds the caveats of a path that ends with `reason` at one of `endpoints`.
pub(super) fn add_caveats<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &mut SourcePath<'a, T>,
    endpoints: &[&HopEndpoint<'a>],
    reason: Reason,
) {
    let has_envoy = path.decisions.capture.is_envoy()
        || endpoints
            .iter()
            .filter_map(|endpoint| endpoint.pod)
            .any(|pod| matches!(*pod.enrolment, Enrolment::Sidecar(_)));
    let withheld = |kind: Kind, can_matter: bool| {
        (can_matter && context.index.is_withheld(kind)).then(|| {
            Caveat::Gap(
                GapKind::Permission,
                format!("objects of the kind {} may change this call, but may not be read", kind.name()),
            )
        })
    };
    let caveats = [
        gateway_routes(context, endpoints, reason),
        other_clusters(context, path, reason),
        unknown_label(context, path, endpoints),
        accepted_domains(context, endpoints),
        proxyless_grpc(context, endpoints, reason),
        withheld(Kind::BackendTLSPolicy, path.decisions.cluster.is_some()),
        withheld(Kind::TrafficExtension, has_envoy),
        withheld(Kind::ProxyConfig, has_envoy),
        unready_ztunnel(context, endpoints),
        routes_past_limit(context, path),
        dropped_trailers(context, path).filter(|_| reason.class() != Class::Rejected),
    ];
    for caveat in caveats.into_iter().flatten() {
        if !path.caveats.contains(&caveat) {
            path.caveats.push(caveat);
        }
    }
}

/// Returns a caveat if a call is simulated as if ztunnel worked, although it may not. `impact` does so for all calls.
fn unready_ztunnel(context: &CallContext<'_>, endpoints: &[&HopEndpoint<'_>]) -> Option<Caveat> {
    let pods = context.source.into_iter().chain(endpoints.iter().filter_map(|endpoint| endpoint.pod));
    let mut pods = pods.filter(|pod| context.is_predicted() && ambient::is_ambient(pod));
    let pod = pods.find(|pod| {
        enrolment::may_serve_unready(context.index, &pod.node)
            || context.call.request.is_none() && enrolment::find_fault(context.index, pod).is_some()
    })?;
    let state = enrolment::describe(context.index, pod);
    Some(Caveat::Gap(
        GapKind::Unsimulated,
        format!("the call fails if ztunnel does not serve its pods. {}", state.trim_end_matches('.')),
    ))
}

/// Returns a note if a request over HTTP/1.1 announces or accepts trailers. istiod never sets `enable_trailers`.
fn dropped_trailers<T>(context: &CallContext<'_>, path: &SourcePath<'_, T>) -> Option<Caveat> {
    let is_read = path.decisions.took_http_chain && matches!(path.sends, ClientBytes::Http { http2: false, .. });
    let head = context.call.request.as_ref().filter(|_| is_read)?;
    head.header("te").filter(|codings| codings.to_ascii_lowercase().contains("trailers")).or(head.header("trailer"))?;
    let text = "the proxy drops trailers over HTTP/1.1; use HTTP/2, or set enable_trailers with an EnvoyFilter";
    Some(Caveat::Note(GapKind::Server, text.to_owned()))
}

fn routes_past_limit<'a, T>(context: &CallContext<'a>, path: &SourcePath<'a, T>) -> Option<Caveat> {
    let called = match context.destination {
        AddressOwner::Service(service) => Some(&**service),
        _ => None,
    };
    let is_full = |service: &&RegistryService| {
        let first = context.index.gateway_routes_of(service).next();
        first.is_some_and(|(kind, key)| context.index.is_route_past_limit(*kind, key))
    };
    let service =
        called.into_iter().chain(chosen_service(context, path)).filter(|_| context.is_predicted()).find(is_full)?;
    let text =
        format!("{} has more routes than are simulated, so the youngest ones are ignored", service.display_name());
    Some(Caveat::Gap(GapKind::Limit, text))
}

/// Returns a caveat if the call reaches a gateway that the simulation does not enter.
fn gateway_routes<'a>(context: &CallContext<'a>, endpoints: &[&HopEndpoint<'a>], reason: Reason) -> Option<Caveat> {
    let mut endpoints = endpoints.iter().filter(|_| reason.class() != Class::Rejected);
    let text = endpoints.find_map(|endpoint| {
        let pod = endpoint.pod?;
        let (namespace, name) = (&pod.key.namespace, &pod.workload.name);
        if *pod.enrolment == Enrolment::Gateway {
            let is_left = gateway::find_followed(context, endpoint).is_none() && !gateway::is_status_port(endpoint);
            return is_left
                .then(|| format!("the call reaches the gateway {namespace}/{name}, whose routes decide each request"));
        }
        let key = ObjectKey { namespace: namespace.clone(), name: pod.gateway_name()?.clone() };
        let class = context.index.gateway(&key).map_or_else(String::new, |own| format!(" of the class {}", own.class));
        Some(format!("the call reaches the Gateway {key}{class}, which is not Istio's own proxy and is not simulated"))
    })?;
    Some(Caveat::Gap(GapKind::Gateway, text))
}

/// Returns the Service or ServiceEntry whose endpoints a proxy uses.
fn chosen_service<'a, T>(context: &CallContext<'a>, path: &SourcePath<'a, T>) -> Option<&'a RegistryService> {
    match (&path.decisions.cluster, context.destination) {
        (Some(cluster), _) => Some(cluster.service),
        (None, AddressOwner::Service(service)) if path.decisions.capture == SourceCapture::Ztunnel => Some(service),
        _ => None,
    }
}

/// Returns a caveat if a subset or a route selects by a label that istiod adds, and the facts do not show its value.
fn unknown_label<T>(
    context: &CallContext<'_>,
    path: &SourcePath<'_, T>,
    endpoints: &[&HopEndpoint<'_>],
) -> Option<Caveat> {
    let proxy = context.source.filter(|_| context.is_predicted())?;
    let find = |selector: &Labels, pod: Option<&Pod>| {
        // Without a pod, only the added labels are in doubt: the endpoint was chosen by its own.
        let own: Labels =
            selector.iter().filter(|(key, _)| pod.is_none() && !key.starts_with("topology.")).cloned().collect();
        context.index.selects_workload(selector, pod, Some(pod.map_or(&own, |pod| &pod.labels))).err().cloned()
    };
    let unknown = "which istiod takes from Nodes or settings that the facts lack";
    // The path has no routes if the unknown label has excluded all of their rules.
    let service = chosen_service(context, path)
        .filter(|_| path.decisions.routes.is_none() && path.decisions.capture == SourceCapture::Sidecar);
    let unused = service.into_iter().flat_map(|own| context.index.virtual_services_by_host().matching(&own.hostname));
    for routes in unused.flatten().map(|own| &**own).chain(path.decisions.routes) {
        let of_http = routes.http.iter().flat_map(|route| &route.matches).map(|own| &own.source_labels);
        let of_streams =
            routes.tcp.iter().chain(&routes.tls).flat_map(|route| &route.matches).map(|own| &own.source_labels);
        if let Some(key) =
            of_http.chain(of_streams).filter(|own| !own.is_empty()).find_map(|own| find(own, Some(proxy)))
        {
            return Some(Caveat::Unsimulated(format!("{routes} selects clients by the label {key}, {unknown}")));
        }
    }
    let cluster = path.decisions.cluster.as_ref()?;
    let (name, subset) = cluster.subset.as_ref().zip(cluster.subset_labels)?;
    let mut local = endpoints.iter().filter(|own| own.pod.is_some() || own.address.ip != context.to.ip);
    let key = local.find_map(|own| find(subset, own.pod.map(AsRef::as_ref)))?;
    let (service, value) = (cluster.service.display_name(), subset.get(&key)?);
    Some(Caveat::Gap(
        GapKind::Facts,
        format!("the subset {name} of {service} needs the label {key}={value}, {unknown}"),
    ))
}

/// Returns the trust domains that a server accepts, if the client's is unknown. `impact` then reports their change.
fn accepted_domains(context: &CallContext<'_>, endpoints: &[&HopEndpoint<'_>]) -> Option<Caveat> {
    let endpoint = endpoints.first().filter(|own| context.is_predicted() && access::hides_peer(context, own))?;
    let mesh = context.index.mesh_config_of(endpoint.pod?);
    let domains: Vec<&str> = mesh.trust_domain_aliases.iter().chain([&mesh.trust_domain]).map(|own| &**own).collect();
    Some(Caveat::Gap(
        GapKind::Unsimulated,
        format!("the client's trust domain is unknown, and must be {}", domains.join(" or ")),
    ))
}

fn other_clusters<'a, T>(context: &CallContext<'a>, path: &SourcePath<'a, T>, reason: Reason) -> Option<Caveat> {
    if !context.index.may_span_clusters() {
        return None;
    }
    let is_captured = !matches!(path.decisions.capture, SourceCapture::None(_));
    let is_outside = |ip| matches!(context.owner_of(ip), AddressOwner::External);
    let mesh = context.source.map_or_else(|| context.index.mesh_config(None), |pod| context.index.mesh_config_of(pod));
    let subset = path.decisions.cluster.as_ref().and_then(|cluster| cluster.subset_labels);
    let (what, can_deliver) = match (chosen_service(context, path), &context.call.from) {
        (Some(service), _) if context.index.may_have_remote_endpoints(mesh, service, subset) => (
            format!("{} may have endpoints in other clusters", service.display_name()),
            reason == Reason::NoHealthyUpstream,
        ),
        (None, _) if is_captured && is_outside(context.to.ip) => {
            (format!("{} may belong to another cluster", context.to.ip), true)
        }
        (None, _) if matches!(reason, Reason::NoVirtualHost | Reason::NoHealthyUpstream) => {
            ("another cluster may have the Service".to_owned(), true)
        }
        (None, CallSource::Ip(ip)) if is_outside(*ip) => (format!("{ip} may be a pod of another cluster"), true),
        _ => return None,
    };
    let text = format!("{}: {what}", Caveat::OTHER_CLUSTERS);
    Some(if can_deliver { Caveat::Unsimulated(text) } else { Caveat::Gap(GapKind::Unsimulated, text) })
}

fn proxyless_grpc(context: &CallContext<'_>, endpoints: &[&HopEndpoint<'_>], reason: Reason) -> Option<Caveat> {
    let servers = endpoints.iter().filter_map(|endpoint| endpoint.pod);
    let pod: &Pod = context.source.into_iter().chain(servers).find(|pod| pod.template.is_proxyless_grpc)?;
    let text = format!(
        "{} uses proxyless gRPC: its gRPC library can apply mutual TLS, routes and policies itself, which is not simulated",
        pod.key
    );
    let depends_on_tls =
        matches!(reason, Reason::PlaintextToStrict | Reason::MtlsNotTerminated | Reason::TlsWithoutMeshCertificate);
    Some(if depends_on_tls { Caveat::Unsimulated(text) } else { Caveat::Gap(GapKind::Unsimulated, text) })
}
