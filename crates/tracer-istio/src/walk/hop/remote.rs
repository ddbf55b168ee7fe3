//! The hop to an endpoint in another cluster (`docs/clusters.md`). Its address is unknown, but the facts show its port,
//! its security, and what the other cluster must accept.

use crate::gap::GapKind;
use crate::mesh::authorization::AccessDoubt;
use crate::mesh::facts::{Labels, MtlsMode};
use crate::mesh::index::{EndpointName, ServiceEndpoint, TlsModeLabel};
use crate::mesh::peer_authentication::port_mtls_mode;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::xds::client_tls::{HopEncryption, choose_for_endpoint};
use crate::mesh::xds::cluster::{EAST_WEST_PORT, OutboundCluster, UNKNOWN_PORT};
use crate::net::{Endpoint, HBONE_PORT, Name};
use crate::verdict::{Class, Reason};
use crate::walk::context::{CallContext, HopEndpoint, PolicyUse, SourcePath, Trace, VisibleTarget};
use crate::walk::outcome::{Caveat, Outcome, Outcomes};

const TO_POD: &str = "a pod of another cluster on this network";
const TO_GATEWAY: &str = "the east-west gateway of another network";

/// The ways in which a proxy may reach the other clusters' pods of one Service.
struct RemoteHop {
    encryption: HopEncryption,
    /// The peers, each with its port.
    ways: Vec<(&'static str, u16)>,
    /// What the call needs of the other cluster. `impact` reports every change of these caveats.
    needs: Vec<Caveat>,
}

/// Adds the outcomes in which a sidecar or a gateway chooses an endpoint in another cluster
/// (`EndpointsByNetworkFilter`). `out[first..]` has the outcomes of this cluster's endpoints.
pub(in crate::walk) fn add_for_envoy<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    (scope, cluster): (&ProxyScope<'a>, &OutboundCluster<'a>),
    first: usize,
    out: &mut Outcomes,
) {
    let (index, service, subset) = (context.index, cluster.service, cluster.subset_labels());
    if !index.may_have_remote_endpoints(scope.mesh, service, subset) {
        return;
    }
    let by_name = || index.endpoints(service, cluster.port, context.as_of).iter().map(|own| own.port).min();
    let port = cluster.port.target.or_else(by_name).unwrap_or(UNKNOWN_PORT);
    let labels: Labels = service.selector.iter().chain(subset.into_iter().flat_map(Labels::iter)).cloned().collect();
    let assumed = ServiceEndpoint {
        ip: context.to.ip,
        port,
        pod: None,
        labels: Some(&labels),
        ready: true,
        terminating: false,
        is_draining: false,
        tls_mode_label: TlsModeLabel::Yes,
        account: None,
        name: EndpointName::Host(&service.hostname),
    };
    let Some(choice) = choose_for_endpoint(scope, cluster, &assumed).first().copied() else { return };
    let (has_mtls, is_near) = (choice.encryption == HopEncryption::MeshTls, index.is_on_own_network(subset));
    // Without a gateway, istiod sends the pods' own addresses even for another network.
    let mut ways = vec![(TO_POD, port)];
    ways.extend((has_mtls && is_near != Some(true)).then_some((TO_GATEWAY, EAST_WEST_PORT)));
    let mut needs = Vec::new();
    if context.is_predicted() && first == out.len() {
        needs = list_needs(context, scope, (service, Some(cluster.port)), &labels, describe_endpoints(cluster));
        let mode = port_mtls_mode(index, scope.mesh, &service.key.namespace, &labels, port);
        let is_refused = !has_mtls && mode.mode == MtlsMode::Strict;
        needs.extend(is_refused.then(|| to_gap(&format!("{} refuses the call, if it applies there too", mode.source))));
    }
    let sni = cluster.policy.and_then(|policy| policy.tls?.sni.as_ref()).filter(|_| ways.len() > 1);
    needs.extend(sni.map(|name| to_gap(&format!("an east-west gateway needs a route for the server name {name}"))));
    if !has_mtls {
        needs.push(to_gap(&format!(
            "without mutual TLS, the call reaches no pod behind an east-west gateway ({choice})"
        )));
    }
    RemoteHop { encryption: choice.encryption, ways, needs }.add_outcomes(context, path, first, out);
}

/// The same for ztunnel or a waypoint, which reach other networks in a tunnel.
pub(in crate::walk) fn add_for_tunnel<'a, T: Trace>(
    context: &CallContext<'a>,
    path: &SourcePath<'a, T>,
    service: &RegistryService,
    first: usize,
    out: &mut Outcomes,
) {
    let Some(pod) = context.source.filter(|_| context.index.network().is_some()) else { return };
    let scope = ProxyScope::new(context.index, pod, context.as_of);
    let subset = path.decisions.cluster.as_ref().and_then(|cluster| cluster.subset_labels);
    if !context.index.may_have_remote_endpoints(scope.mesh, service, subset) {
        return;
    }
    let (mut path, mut needs) = (path.clone(), Vec::new());
    if path.decisions.cluster.is_none() {
        path.decisions.delivered_reason = Reason::AmbientHbone;
    }
    if context.is_predicted() && first == out.len() {
        let port = path.decisions.cluster.as_ref().map_or(context.to.port, |cluster| cluster.port.number);
        let parts = vec!["the label istio.io/global".to_owned()];
        needs = list_needs(context, &scope, (service, service.port(port)), &service.selector, parts);
    }
    let hop = RemoteHop { encryption: HopEncryption::Hbone, ways: vec![(TO_GATEWAY, HBONE_PORT)], needs };
    hop.add_outcomes(context, &path, first, out);
}

impl RemoteHop {
    /// If this cluster has endpoints, their verdict stands: the other clusters are assumed to be alike, or to have none.
    /// A difference is then a caveat.
    fn add_outcomes<'a, T: Trace>(
        self,
        context: &CallContext<'a>,
        path: &SourcePath<'a, T>,
        first: usize,
        out: &mut Outcomes,
    ) {
        let Self { encryption, ways, needs: mut caveats } = self;
        let is_delivered = |own: &Outcome| own.reason.class() != Class::Rejected;
        if first < out.len() && !out[first..].iter().any(is_delivered) {
            return;
        }
        let mut path = path.clone();
        let describe = || {
            let ways: Vec<_> = ways.iter().map(|(peer, port)| describe_way(peer, *port)).collect();
            format!("to {}", ways.join(", or to "))
        };
        path.trace.add_step(context.proxy, describe, || "istiod merges the endpoints of all clusters");
        let mut remote = Outcomes::new();
        for (peer, port) in ways {
            let (address, mut ends) = (Endpoint { port, ..context.to }, Outcomes::new());
            let endpoints =
                [HopEndpoint { address, encryption, has_external_proxy: true, ..HopEndpoint::unknown(context) }];
            super::end_at_endpoints(context, &path, VisibleTarget::Unknown, &endpoints, &mut ends);
            if ends.iter().all(|own| own.reason == Reason::NetworkPolicyDenied) {
                let way = describe_way(peer, port);
                if port == UNKNOWN_PORT {
                    caveats
                        .push(Caveat::NetworkPolicy(format!("network policies may deny the client's egress to {way}")));
                    let open = CallContext { policies: PolicyUse::Ignore, caveats: Vec::new(), ..*context };
                    ends.clear();
                    super::end_at_endpoints(&open, &path, VisibleTarget::Unknown, &endpoints, &mut ends);
                } else {
                    caveats.push(to_gap(&format!(
                        "network policies deny the client's egress to {way} ({})",
                        Caveat::SINGLE_CLUSTER
                    )));
                }
            }
            for end in ends {
                match remote.iter_mut().find(|own| own.reason == end.reason) {
                    Some(known) => add_caveats(known, &end.caveats),
                    None => remote.push(end),
                }
            }
        }
        let local = &out[first..];
        remote.retain(|own| {
            local.is_empty() || is_delivered(own) && local.iter().any(|one| one.security == own.security)
        });
        out.extend(remote);
        for outcome in &mut out[first..] {
            add_caveats(outcome, &caveats);
        }
    }
}

fn add_caveats(outcome: &mut Outcome, caveats: &[Caveat]) {
    for caveat in caveats {
        if !outcome.caveats.contains(caveat) {
            outcome.caveats.push(caveat.clone());
        }
    }
}

fn describe_way(peer: &str, port: u16) -> String {
    if port == UNKNOWN_PORT { format!("the named target port of {peer}") } else { format!("port {port} of {peer}") }
}

fn to_gap(what: &str) -> Caveat {
    Caveat::Gap(GapKind::Unsimulated, format!("{}: {what}", Caveat::OTHER_CLUSTERS))
}

/// Describes what istiod and the proxy demand of an endpoint. istiod joins the Services of all clusters by port name.
fn describe_endpoints(cluster: &OutboundCluster<'_>) -> Vec<String> {
    let mut parts = vec![format!("a port named {:?}", cluster.port.name.as_str())];
    let labels = cluster.subset_labels().into_iter().flat_map(Labels::iter);
    parts.extend(labels.map(|(key, value)| format!("the label {key}={value}")));
    if let Some(tls) = cluster.policy.and_then(|policy| policy.tls) {
        let names = &tls.subject_alt_names;
        parts.extend((!names.is_empty()).then(|| format!("the identity {}", names.join(" or "))));
    }
    parts
}

/// Describes what a Service demands of its pods.
fn describe_pods(service: &RegistryService, port: Option<&RegistryPort>) -> Option<String> {
    let labels: Vec<_> = service.selector.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let labels = (!labels.is_empty()).then(|| format!("the labels {}", labels.join(",")));
    let target = port.and_then(|own| own.target.map(|number| number.to_string().into()).or(own.target_name.clone()));
    let parts: Vec<_> =
        labels.into_iter().chain(target.map(|port: Name| format!("a listener on port {port}"))).collect();
    (!parts.is_empty()).then(|| format!("its pods need {}", parts.join(" and ")))
}

/// Returns the caveats of a call that only other clusters can serve. Their pods have at least these `labels`, and get
/// this cluster's policies if they share its istiod or its manifests.
fn list_needs(
    context: &CallContext<'_>,
    scope: &ProxyScope<'_>,
    (service, port): (&RegistryService, Option<&RegistryPort>),
    labels: &Labels,
    mut parts: Vec<String>,
) -> Vec<Caveat> {
    let (index, mesh, client, name) = (scope.index, scope.mesh, scope.proxy, service.display_name());
    let aliases = &mesh.trust_domain_aliases;
    parts.extend((!aliases.is_empty()).then(|| format!("our trust domain or {}", aliases.join(" or "))));
    let mut needs = vec![to_gap(&format!(
        "another cluster needs ready pods for {name} with {}, and must admit {}/ns/{}/sa/{}{}",
        parts.join(" and "),
        mesh.trust_domain,
        client.key.namespace,
        client.template.service_account,
        index.network().map_or_default(|network| format!(" from the network {network}")),
    ))];
    needs.extend(describe_pods(service, port).map(|pods| to_gap(&format!("if {name} is the same there, {pods}"))));
    let may_select = |selector: Option<&Labels>| {
        selector.into_iter().flat_map(Labels::iter).all(|(key, value)| labels.get(key).is_none_or(|own| own == value))
    };
    let pod = Name::from(format!("possible pods of {name} in other clusters"));
    for namespace in [&service.key.namespace, &mesh.root_namespace] {
        for own in index.authorization_policies(namespace) {
            if own.targets.is_empty() && !own.dry_run && may_select(own.selector.as_ref()) {
                let (policy, pod) = (own.key.clone(), pod.clone());
                needs.push(Caveat::AuthorizationPolicy { policy, pod, doubt: AccessDoubt::NotEvaluated });
            }
        }
        let may_have_token = context.call.request.as_ref().is_none_or(|head| head.header("authorization").is_some());
        for own in index.request_authentications(namespace) {
            if may_have_token && own.targets.is_empty() && may_select(own.selector.as_ref()) {
                needs.push(Caveat::UnknownToken { policy: own.key.clone(), pod: pod.clone() });
            }
        }
    }
    needs
}
