//! Answers the request `survey`: the routes of a host, the Services on a path, and the changes that concern them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tracer_api::{
    ExplainAnswer, Fix, GatewayVisit, HostRoute, PathChange, PathObject, PathSurvey, RouteFault, SurveyQuery,
    SurveyedService,
};
use tracer_istio::explain::explain;
use tracer_istio::fix::{RejectedCall, find_fix};
use tracer_istio::gateway_calls::{RouteCall, find_host_calls, is_host_named};
use tracer_istio::mesh::facts::{ObjectKey, Pod};
use tracer_istio::mesh::gateway::find_gateways;
use tracer_istio::mesh::gateway::open_tls::has_tls_server;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::timeline::ChangeLog;
use tracer_istio::verdict::{Class, Reason, ReasonTrait};
use tracer_istio::walk::outcome::{Call, Circumstances, Component};
use tracer_istio::walk::walk;
use tracer_system::clock::Epoch;

/// The largest number of simulated routes, and of those that get a fix. Kernel events wait meanwhile.
const MAX_ROUTES: usize = 48;
const MAX_FIXES: usize = 4;
const MAX_WORKLOADS: usize = 8;
const MAX_ENDPOINTS: usize = 64;
const MAX_CHANGES: usize = 64;

/// `epoch` gives the times of the changes in `log`.
pub fn survey_path(
    index: &mut Index,
    (log, epoch): (&ChangeLog, Epoch),
    query: &SurveyQuery,
    as_of: Ktime,
) -> PathSurvey {
    let gateways = find_gateways(index).into_iter().map(|pod| (name_workload(pod), Arc::clone(pod)));
    let gateways: BTreeMap<_, _> = gateways.collect();
    let mut calls = Vec::new();
    for host in query.hosts.iter().take(SurveyQuery::MAX_HOSTS).filter(|_| !index.lacks_gateway_routes()) {
        for pod in gateways.values() {
            let own = find_host_calls(index, pod, host, as_of);
            let own = if query.paths.is_empty() { own } else { replace_paths(own.first(), host, &query.paths) };
            calls.extend(own.into_iter().map(|call| (host, pod, call)));
        }
    }
    // If not all routes can be simulated, those to a Service without a ready endpoint matter most.
    calls.sort_by_cached_key(|(.., call)| {
        call.backends.iter().all(|host| {
            let host = index.domain().resolve_short_name(host, &call.route.key.namespace);
            index.services_named(&host).iter().any(|own| !find_ready(index, own, as_of).is_empty())
        })
    });
    let more_routes = calls.len().saturating_sub(MAX_ROUTES) as u64;
    let mut routes: Vec<HostRoute> = Vec::new();
    for (host, pod, call) in calls.into_iter().take(MAX_ROUTES) {
        let may_fix = routes.iter().filter(|route| route.fault.is_some()).count() < MAX_FIXES;
        let mut route = follow_route(index, (host, pod), &call, as_of);
        judge_route(index, &call, &mut route, (!query.paths.is_empty(), may_fix), as_of);
        routes.push(route);
    }
    let names = query.names.iter().take(SurveyQuery::MAX_NAMES);
    let names: BTreeSet<_> = names.chain(routes.iter().flat_map(|route| &route.gateway.backends)).collect();
    let changes = find_changes(index, (log, epoch), &query.hosts, &names);
    let services = names.into_iter().filter_map(|name| survey_service(index, index.service(&to_key(name)?)?, as_of));
    let services = services.collect();
    let tls_gateways =
        gateways.into_iter().filter(|(_, pod)| has_tls_server(index, pod)).map(|(name, _)| name).collect();
    PathSurvey { tls_gateways, routes, more_routes, services, changes }
}

/// Returns the latest changes that concern these hosts, workloads and Services.
fn find_changes(
    index: &Index,
    (log, epoch): (&ChangeLog, Epoch),
    hosts: &[Name],
    names: &BTreeSet<&String>,
) -> Vec<PathChange> {
    let hosts = hosts.iter().take(SurveyQuery::MAX_HOSTS).map(|host| (host.to_string(), host.clone(), None));
    let names = names.iter().copied().filter_map(|name| {
        let key = to_key(name)?;
        // A daemon reads the pods of a namespace once a look-up misses one.
        index.pod(&key);
        let pod = index.pods_in(&key.namespace).find(|pod| pod.workload.name == key.name);
        Some((name.clone(), index.domain().service_host(&key), pod.cloned()))
    });
    let parts: Vec<_> = hosts.chain(names).collect();
    let changes = log.iter().rev().filter_map(|change| {
        let concerned = parts.iter().filter(|(_, host, pod)| {
            change.concerns_host(host) || pod.as_ref().is_some_and(|pod| change.concerns_pod(index, pod))
        });
        let concerns: BTreeSet<_> = concerned.map(|(name, ..)| name.clone()).collect();
        let (object, time) = (to_object(change.kind.name(), &change.key), epoch.at(change.at));
        (!concerns.is_empty()).then(|| PathChange {
            object,
            action: change.action.into(),
            time,
            manager: None,
            concerns,
        })
    });
    changes.take(MAX_CHANGES).collect()
}

/// Returns a call like `sample` for each path.
fn replace_paths(sample: Option<&RouteCall>, host: &str, paths: &[Name]) -> Vec<RouteCall> {
    let with_path = |path: &Name| {
        let mut own = sample?.clone();
        let head = Arc::make_mut(own.call.request.as_mut()?);
        (head.method, head.path, head.headers) = ("GET".into(), path.clone(), Vec::new());
        own.url = format!("{}://{host}{path}", own.url.split_once("://")?.0);
        Some(RouteCall { is_exact: true, backends: Vec::new(), ..own })
    };
    paths.iter().take(SurveyQuery::MAX_HOSTS).filter_map(with_path).collect()
}

/// Returns where a route leads.
fn follow_route(index: &Index, (host, pod): (&Name, &Arc<Pod>), call: &RouteCall, as_of: Ktime) -> HostRoute {
    let outcomes = walk(index, &call.call, as_of);
    let passages = || outcomes.iter().filter_map(|outcome| outcome.gateways.first());
    let clusters: BTreeSet<_> =
        passages().filter_map(|own| Some(own.hop.as_ref()?.cluster.as_ref()?.host.clone())).collect();
    let mut backends = Vec::new();
    for backend in &call.backends {
        let backend = index.domain().resolve_short_name(backend, &call.route.key.namespace);
        let service = index.services_named(&backend).first();
        let in_cluster = backend.strip_suffix(index.domain().suffix()).and_then(|rest| rest.split_once('.'));
        backends.extend(in_cluster.map(|(name, of)| format!("{of}/{name}")).or(service.map(|own| own.key.to_string())));
        backends.extend(
            service.and_then(|own| survey_service(index, own, as_of)).into_iter().flat_map(|own| own.workloads),
        );
    }
    backends.dedup();
    let gateway = GatewayVisit {
        namespace: pod.key.namespace.clone(),
        workload: pod.workload.name.clone(),
        host: Some(host.clone()),
        unreadable: call.url.starts_with("https:"),
        backends,
        depends_on_request: true,
        ..GatewayVisit::default()
    };
    let object = to_object(call.route.kind.name(), &call.route.key);
    let (clusters, any_host) = (clusters.into_iter().collect(), !is_host_named(index, pod, host, as_of));
    HostRoute { url: call.url.clone(), gateway, object, clusters, any_host, fault: None }
}

/// Adds the fault of a route that fails for every client. `is_real` means that clients have sent this request.
fn judge_route(
    index: &mut Index,
    call: &RouteCall,
    route: &mut HostRoute,
    (is_real, may_fix): (bool, bool),
    as_of: Ktime,
) {
    let Ok(explanation) = explain(index, &call.call, as_of) else { return };
    let Some(reason) = explanation.verdict.reason.filter(|own| own.class() == Class::Rejected && call.is_exact) else {
        return;
    };
    // Users write policies and routes in order to refuse some requests, and the sample may be one of them.
    let is_meant = reason.has_trait(ReasonTrait::Filter)
        && !matches!(reason, Reason::GatewayUnknownHost | Reason::NetworkPolicyDenied);
    let mut answer = ExplainAnswer::new(&explanation);
    let is_denied = || reason == Reason::AuthorizationDenied && is_denied_by_backend(index, &call.call, route, as_of);
    if is_meant && !is_real && !is_denied() || !answer.gaps.is_empty() {
        return;
    }
    if let Some(rejected) = RejectedCall::new(&call.call, &explanation.verdict, as_of).filter(|_| may_fix) {
        answer = answer.with_fix(&find_fix(index, &[rejected]));
    }
    let ExplainAnswer {
        cause,
        ended_at,
        gateways,
        steps,
        explanation,
        remedy,
        patch,
        patched,
        commands,
        plan,
        lowers_protection,
        warnings,
        restarts,
        ..
    } = answer;
    route.gateway.path = steps.into_iter().skip_while(|step| step.at != Component::Gateway.code()).collect();
    let at_gateway =
        gateways.into_iter().last().filter(|last| last.hop.is_none() && reason != Reason::NoHealthyUpstream);
    route.gateway.ended_by =
        at_gateway.and_then(|last| last.decided_by).or_else(|| Some(route.gateway.path.last()?.because.clone()));
    let fix = Fix { patch, patched, commands, plan, lowers_protection, warnings, restarts };
    route.fault =
        Some(Box::new(RouteFault { reason: reason.code().into(), cause, ended_at, explanation, remedy, fix }));
}

/// Returns whether the policies of the route's backends deny the gateway, whatever the request is.
fn is_denied_by_backend(index: &Index, sample: &Call, route: &HostRoute, as_of: Ktime) -> bool {
    let circumstances = Circumstances { any_request: true, through_gateways: true, ..sample.circumstances };
    let mut outcomes = walk(index, &Call { request: None, circumstances, ..sample.clone() }, as_of);
    outcomes.retain(|outcome| {
        let cluster = outcome.gateways.first().and_then(|passage| passage.hop.as_ref()?.cluster.as_ref());
        cluster.is_some_and(|cluster| route.clusters.contains(&cluster.host))
    });
    !outcomes.is_empty() && outcomes.iter().all(|outcome| outcome.reason == Reason::AuthorizationDenied)
}

/// Returns `None` for a ServiceEntry.
fn survey_service(index: &Index, service: &RegistryService, as_of: Ktime) -> Option<SurveyedService> {
    index.service(&service.key).filter(|own| own.hostname == service.hostname)?;
    index.pod(&service.key);
    let pods = index.pods_in(&service.key.namespace);
    let selected =
        pods.filter(|pod| !pod.gone && !service.selector.is_empty() && service.selector.selects(&pod.labels));
    let workloads: BTreeSet<_> = selected.map(|pod| name_workload(pod)).collect();
    let mut endpoints = find_ready(index, service, as_of);
    let is_ready = !endpoints.is_empty();
    if endpoints.len() > MAX_ENDPOINTS || service.is_headless() || service.waypoint.is_some() {
        endpoints.clear();
    }
    let (name, host) = (service.key.to_string(), service.hostname.clone());
    Some(SurveyedService {
        name,
        host,
        workloads: workloads.into_iter().take(MAX_WORKLOADS).collect(),
        is_ready,
        endpoints,
    })
}

fn find_ready(index: &Index, service: &RegistryService, as_of: Ktime) -> BTreeSet<std::net::IpAddr> {
    let all = service.ports.iter().flat_map(|port| index.kube_proxy_endpoints(service, port, as_of));
    all.filter(|own| own.ready && !own.ip.is_unspecified()).map(|own| own.ip).collect()
}

fn name_workload(pod: &Pod) -> String {
    format!("{}/{}", pod.key.namespace, pod.workload.name)
}

fn to_key(name: &str) -> Option<ObjectKey> {
    name.split_once('/').map(|(namespace, name)| ObjectKey { namespace: namespace.into(), name: name.into() })
}

fn to_object(kind: &str, key: &ObjectKey) -> PathObject {
    PathObject { kind: kind.into(), namespace: key.namespace.clone(), name: key.name.clone() }
}
