//! Derives a call for each rule of a route, and reports the Gateways and routes that get none.

use super::destinations::DestinationJudge;
use super::policies::{has_address_rules, has_open_rules};
use crate::NOW;
use crate::call::{
    ASSUMED_GATEWAY, CallDetail, CallWay, Certainty, Client, Dialled, ImpliedCall, MESHED_CLIENT, RuleOrigin,
    assumed_client, first_bytes_of,
};
use crate::chart::{Chart, Place, describe_object, describe_workload, text};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::report::{AnalysisReport, new_finding};
use crate::subject::Subject;
use std::collections::{BTreeMap, HashMap, HashSet};
use tracer_api::{Finding, Gap, ObjectName, Severity};
use tracer_apps::FirstBytes;
use tracer_istio::assumed::OUTSIDE_ADDRESS;
use tracer_istio::fix::denies_every_request;
use tracer_istio::gap::GapKind;
use tracer_istio::gateway_calls::{
    MeshRouteCall, RouteCall, ShadowedRule, find_mesh_route_calls, find_route_calls, find_shadowed_rules,
};
use tracer_istio::mesh::facts::{Enrolment, Kind, ObjectKey};
use tracer_istio::mesh::gateway::ObjectField;
use tracer_istio::mesh::gateway::orphans::{Orphan, OrphanFault, find_orphans};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::verdict::{Cause, Class, Reason, Security};
use tracer_istio::walk::outcome::{Call, CallSource, ClientBytes, HopTarget, Outcome};

/// The position of each Gateway, route, grant and Service of the manifests, and of a DestinationRule for each host.
struct RoutingObjects(BTreeMap<(Kind, ObjectKey), usize>, HashMap<Name, usize>);

impl RoutingObjects {
    fn new(chart: &Chart<'_>, index: &Index) -> Self {
        let objects = chart.objects.iter().enumerate().filter_map(|(at, object)| {
            let key = ObjectKey { namespace: object.namespace().into(), name: object.name().into() };
            Some(((object.fact_kind()?, key), at))
        });
        let rules = chart.objects.iter().enumerate().filter(|(_, object)| object.kind() == "DestinationRule");
        let hosts = rules.map(|(at, rule)| {
            (index.domain().resolve_short_name(text(&rule.value["spec"]["host"]), rule.namespace()), at)
        });
        Self(objects.collect(), hosts.collect())
    }

    fn find(&self, kind: Kind, key: &ObjectKey, pointer: &str) -> Option<Place> {
        self.0.get(&(kind, key.clone())).map(|at| Place::new(*at, pointer))
    }

    fn find_field(&self, ObjectField { kind, key, path }: &ObjectField) -> Option<Place> {
        let steps = path.split(['.', '[', ']']).filter(|step| !step.is_empty());
        self.find(*kind, key, &steps.flat_map(|step| ["/", step]).collect::<String>())
    }

    /// Returns the part of the manifests that a call depends on, or `None` for a call that is the business of others.
    fn find_place(&self, chart: &Chart<'_>, index: &Index, call: &RouteCall) -> Option<Place> {
        let delegate = || {
            index
                .delegates_of(&call.route.key)
                .iter()
                .find_map(|key| self.find(Kind::VirtualService, key, "/spec/http"))
        };
        let backend = || {
            let mut services = call.backends.iter().flat_map(|host| index.services_named(host));
            services.find_map(|own| self.find(Kind::Service, &own.key, "/spec/ports"))
        };
        let workload = || Some(chart.workloads[chart.find_workload(index.known_pod(&call.gateway)?)?].place(""));
        self.find_field(&call.route)
            .or_else(|| self.find_field(&call.server))
            .or_else(backend)
            .or_else(delegate)
            .or_else(workload)
    }

    /// Like [`Self::find_place`], for a rule inside the mesh.
    fn find_mesh_place(&self, chart: &Chart<'_>, index: &Index, call: &MeshRouteCall) -> Option<Place> {
        let mut hosts = [&call.host].into_iter().chain(call.destinations.iter().map(|to| &to.host));
        let of_host = |host: &Name| {
            let service = index.services_named(host).first()?;
            let of_pods = || {
                let endpoints = index.endpoints(service, service.ports.first()?, NOW);
                endpoints
                    .iter()
                    .find_map(|endpoint| Some(chart.workloads[chart.find_workload(endpoint.pod?)?].place("")))
            };
            let of_rule = self.1.get(host).map(|at| Place::new(*at, "/spec"));
            of_rule.or_else(|| self.find(Kind::Service, &service.key, "/spec/ports")).or_else(of_pods)
        };
        self.find_field(&call.route).or_else(|| hosts.find_map(of_host))
    }
}

pub(super) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let Evidence { chart, index, .. } = *evidence;
    let objects = RoutingObjects::new(chart, index);
    let destinations = DestinationJudge::new(evidence, report.has_mesh);
    let foreign = report_orphans(chart, index, &objects, report);
    report_shadowed_rules(chart, index, &objects, report);
    let (mut calls, mut inexact) = (Vec::new(), Vec::new());
    let (of_gateways, mut ports) = (find_route_calls(index, NOW), HashMap::<_, HashSet<u16>>::new());
    for derived in &of_gateways {
        ports.entry((derived.route.kind, derived.route.key.clone())).or_default().insert(derived.call.to.port);
    }
    for derived in of_gateways {
        let Some(place) = objects.find_place(chart, index, &derived) else { continue };
        if derived.is_exact {
            let is_only_port = ports[&(derived.route.kind, derived.route.key.clone())].len() == 1;
            calls.push(imply_gateway_call(index, &destinations, derived, place, is_only_port));
        } else {
            inexact.push(derived.route);
        }
    }
    let in_mesh = find_mesh_route_calls(index, &assumed_client(MESHED_CLIENT), NOW);
    let mut hidden = HashSet::new();
    for derived in in_mesh.calls {
        let Some(place) = objects.find_mesh_place(chart, index, &derived) else { continue };
        if let Some(used) = derived.hidden_by.as_ref().filter(|_| hidden.insert(derived.route.key.clone())) {
            let MeshRouteCall { route, host, .. } = &derived;
            let message = format!(
                "Sidecars ignore {} {}, because they use only {used} for the host {host}.",
                route.kind_name(),
                route.key
            );
            report.add(new_finding(
                Severity::Hint,
                FindingCheck::Route,
                chart.describe(&place),
                message,
                "Put the rules for one host into one object.",
            ));
        }
        calls.push(imply_mesh_call(&destinations, derived, place));
    }
    // The destinations of the rules without a call are checked alone.
    let mut simulated: HashSet<_> =
        calls.iter().filter_map(ImpliedCall::rule).map(|rule| (rule.route.kind, &rule.route.key)).collect();
    inexact.iter().chain(&in_mesh.inexact).for_each(|route| _ = simulated.remove(&(route.kind, &route.key)));
    for (route @ (kind, key), at) in
        objects.0.iter().filter(|((kind, key), _)| kind.is_route() && !simulated.contains(&(*kind, key)))
    {
        if !foreign.contains(route) {
            destinations.report_faults(*kind, key, &Place::new(*at, "/spec"), report);
        }
    }
    for route in in_mesh.inexact.iter().filter(|route| objects.find_field(route).is_some()) {
        report.add_note("no client or request is known, so only the destinations are checked, of", &route.to_string());
    }
    report.add_listed_gaps(
        &Gap::new(GapKind::OpenOutcome, "no request can be derived for the conditions of")
            .with_remedy("describe such a request to `explain`"),
        inexact
            .iter()
            .map(|route| (route.to_string(), (vec![ObjectName::new(route.kind, &route.key)], Vec::new())))
            .collect(),
    );
    calls.extend((0..chart.objects.len()).flat_map(|at| find_egress_calls(chart, index, at)));
    calls
}

fn describe_way(call: Call, client: Client, host: String, has_path: bool) -> CallWay {
    let wire = match &call.sends {
        ClientBytes::Http { http2: true, .. } => FirstBytes::Grpc,
        ClientBytes::Http { .. } => FirstBytes::Http,
        ClientBytes::Tls { .. } => FirstBytes::Tls,
        _ => FirstBytes::Tcp,
    };
    let path = call.request.as_ref().filter(|_| has_path).map(|head| head.path.to_string());
    CallWay { call, client, host, wire, path, has_known_request: true }
}

fn imply_gateway_call(
    index: &Index,
    judge: &DestinationJudge<'_>,
    RouteCall { call, gateway, server, route, url, wider, expressions, destinations, .. }: RouteCall,
    place: Place,
    is_only_port: bool,
) -> ImpliedCall {
    let host = url.split("://").nth(1).and_then(|rest| rest.split([':', '/']).next()).unwrap_or_default().to_owned();
    let client = Client { source: call.from.clone(), name: "a client of the gateway".to_owned(), is_assumed: false };
    let call = ImpliedCall::new(
        (FindingCheck::Route, Certainty::Sure),
        place,
        format!("{route} is a route of {} {}.", server.kind_name(), server.key),
        index.known_pod(&gateway).map_or_else(|| gateway.to_string(), |pod| describe_workload(pod)),
        vec![describe_way(call, client, host, url.starts_with("http"))],
    );
    let (wider, has_sure_fault) = (wider.and_then(|(call, _)| call.request), judge.has_sure_fault(&destinations));
    let rule = RuleOrigin { route, gateway: Some((gateway, server)), wider, expressions, has_sure_fault, is_only_port };
    ImpliedCall { detail: CallDetail::Route(Box::new(rule)), ..call }
}

fn imply_mesh_call(
    judge: &DestinationJudge<'_>,
    MeshRouteCall { calls, host, route, wider, expressions, destinations, .. }: MeshRouteCall,
    place: Place,
) -> ImpliedCall {
    let client = Client::in_mesh(calls[0].from.clone());
    let ways = calls.into_iter().map(|call| describe_way(call, client.clone(), host.to_string(), true)).collect();
    let call = ImpliedCall::new(
        (FindingCheck::Route, Certainty::Sure),
        place,
        format!("{route} is a route for {host}."),
        host.to_string(),
        ways,
    );
    let has_sure_fault = judge.has_sure_fault(&destinations);
    let rule = RuleOrigin { route, gateway: None, wider, expressions, has_sure_fault, is_only_port: false };
    ImpliedCall { detail: CallDetail::Route(Box::new(rule)), ..call }
}

/// Returns the calls of a sidecar to the outside hosts that a VirtualService sends through a gateway.
fn find_egress_calls(chart: &Chart<'_>, index: &Index, at: usize) -> Vec<ImpliedCall> {
    let object = &chart.objects[at];
    let list =
        |field: &str| object.value["spec"][field].as_array().into_iter().flatten().filter_map(|own| own.as_str());
    if object.kind() != "VirtualService" || list("gateways").count() < 2 || !list("gateways").any(|own| own == "mesh") {
        return Vec::new();
    }
    let namespace = object.namespace().into();
    let pods = index.pods_in(&namespace).filter(|pod| matches!(*pod.enrolment, Enrolment::Sidecar(_)));
    let client = pods.min_by_key(|pod| &pod.key).map(|pod| Client::of_pod(pod));
    let client = client.unwrap_or_else(|| Client::in_mesh(CallSource::Pod(assumed_client(MESHED_CLIENT))));
    let mut calls = Vec::new();
    for host in list("hosts") {
        let Some(entry) = index.services_named(host).iter().find(|service| service.mesh_external) else { continue };
        let ip = entry.addresses.first().map_or(OUTSIDE_ADDRESS, ipnet::IpNet::addr);
        for port in entry.ports.iter().filter(|port| !port.is_datagram()) {
            let name = entry.hostname.replacen('*', "any-host", 1);
            let dialled = Dialled { host: Some(name), to: Endpoint::new(ip, port.number) };
            let wire = first_bytes_of(port.protocol).unwrap_or(FirstBytes::Tcp);
            calls.push(ImpliedCall::new(
                (FindingCheck::Egress, Certainty::sure_if(!client.is_assumed)),
                Place::new(at, "/spec/hosts"),
                format!("{} sends calls to {} through a gateway.", describe_object(object), entry.hostname),
                entry.hostname.to_string(),
                client.dial(&dialled, &[wire], ""),
            ));
        }
    }
    calls
}

fn report_shadowed_rules(chart: &Chart<'_>, index: &Index, objects: &RoutingObjects, report: &mut AnalysisReport) {
    let keys = objects.0.keys().filter(|(kind, _)| *kind == Kind::VirtualService);
    let mut counts = HashMap::new();
    for ShadowedRule { rule, path, host } in keys.flat_map(|(_, key)| find_shadowed_rules(index, key)) {
        let Some(place) = objects.find_field(&rule) else { continue };
        let effect = host.map_or_else(|| "answers them itself".to_owned(), |host| format!("sends them to {host}"));
        // Without positions, the finding stays the same if a change adds a rule.
        let (key, path) = (&rule.key, path.map_or_default(|path| format!(" for {path}")));
        let about =
            format!("{path} of VirtualService {key} gets no request, because an earlier one takes them and {effect}");
        let count: &mut usize = counts.entry(about.clone()).or_default();
        *count += 1;
        let message =
            if *count == 1 { format!("A rule{about}.") } else { format!("Another rule{about} (number {count}).") };
        let remedy = "Put the narrower rule first, or delete the unused one.";
        report.add(new_finding(Severity::Hint, FindingCheck::Route, chart.describe(&place), message, remedy));
    }
}

/// Returns the routes for the gateways of other vendors.
fn report_orphans(
    chart: &Chart<'_>,
    index: &Index,
    objects: &RoutingObjects,
    report: &mut AnalysisReport,
) -> HashSet<(Kind, ObjectKey)> {
    let kinds = [Kind::IstioGateway, Kind::Gateway, Kind::GatewayClass, Kind::ReferenceGrant];
    let is_withheld = kinds.iter().any(|kind| index.is_withheld(*kind));
    let (mut unchecked, mut foreign) = (BTreeMap::new(), HashSet::new());
    for orphan in find_orphans(index, NOW) {
        let Some(place) = objects.find_field(&orphan.object) else { continue };
        let Orphan { object, gateway: (kind, key), fault } = &orphan;
        // Without the user's mesh, or with facts that lack a kind, the missing object may be elsewhere.
        let knows = |kind| report.has_mesh && !is_withheld && index.count_objects(kind) > 0;
        let (is_sure, cause, remedy) = match fault {
            // The Gateway has its own line, but a change of the route alone must reach a gap too.
            OrphanFault::NoPod if object.kind != *kind && objects.find(*kind, key, "").is_some() => {
                if report.seen.is_none() {
                    continue;
                }
                (false, Cause::GatewaySelectsNoPod, "")
            }
            OrphanFault::NoPod => (
                (report.has_mesh || report.has_control_plane) && index.gateway_pods().next().is_some(),
                Cause::GatewaySelectsNoPod,
                "Make the Gateway select the pods of a gateway, or deploy one.",
            ),
            OrphanFault::UnknownGateway { namesake } => (
                knows(*kind)
                    || !index.is_withheld(*kind) && namesake.is_some() && key.namespace == object.key.namespace,
                Cause::RouteNotBound,
                "Name an existing Gateway, with its namespace.",
            ),
            OrphanFault::Detached { cause, .. } => (
                *cause != Cause::RouteNotExported || !report.has_assumed_gateway,
                *cause,
                "Change this field, or the route, so that a server of the Gateway takes the route.",
            ),
            OrphanFault::OtherClass(_) => (false, Cause::RouteNotBound, ""),
        };
        if is_sure {
            let finding =
                new_finding(Severity::Error, FindingCheck::Route, chart.describe(&place), format!("{orphan}."), remedy);
            let reason = Some(Reason::GatewayUnknownHost.code().into());
            report.add(Finding { reason, cause: Some(cause.code().into()), ..finding });
        } else {
            foreign.extend(matches!(fault, OrphanFault::OtherClass(_)).then(|| (object.kind, object.key.clone())));
            let about = vec![ObjectName::new(object.kind, &object.key), ObjectName::new(*kind, key)];
            let homes = [&key.namespace, &index.mesh_config(None).root_namespace]
                .map(|name| Subject::Unseen(Some(name.clone())));
            let delegates = index
                .delegates_of(&object.key)
                .iter()
                .map(|key| Subject::Object(ObjectName::new(Kind::VirtualService, key)));
            unchecked.insert(orphan.to_string(), (about, delegates.chain(homes).chain([Subject::Mesh]).collect()));
        }
    }
    let remedy = "if the gateway is Istio's, add its objects with --kube or --facts";
    report.add_listed_gaps(
        &Gap::new(GapKind::Gateway, "calls through gateways are not checked:").with_remedy(remedy),
        unchecked,
    );
    foreign
}

/// Returns whether the client gets what the route is for, such as a redirect.
pub(crate) fn is_intended(rule: &RuleOrigin, outcome: &Outcome) -> bool {
    match outcome.reason {
        Reason::AnsweredByRoute => !outcome.causes.contains(&Cause::FaultInjected),
        Reason::NoRoute | Reason::NoHealthyUpstream => false,
        // Inside the mesh, the rest of the way depends on the real client.
        reason => reason.class() != Class::Rejected || rule.gateway.is_none(),
    }
}

/// Returns whether a derived call fails like this for every client, whatever the manifests leave open.
pub(crate) fn is_sure_failure(index: &Index, rule: &RuleOrigin, outcome: &Outcome, report: &AnalysisReport) -> bool {
    let passage = match (outcome.reason, outcome.gateways.last()) {
        (Reason::NoHealthyUpstream, _) if rule.has_sure_fault => return true,
        (reason, _) if rule.gateway.is_none() => return reason == Reason::NoRoute,
        (reason, None) => return reason == Reason::TimedOut && rule.is_only_port,
        (_, Some(passage)) => passage,
    };
    let is_assumed = passage.pod.name.starts_with(ASSUMED_GATEWAY);
    let gateway = index.known_pod(&passage.pod);
    let is_always_denied = || match passage.hop.as_ref().map(|hop| &hop.to) {
        None => gateway.is_some_and(|pod| !has_open_rules(index, pod)),
        Some(HopTarget::OneOf(endpoints)) => endpoints.first().zip(gateway).is_some_and(|(to, gateway)| {
            let client = (&**gateway, passage.security == Security::MutualTls);
            index.pod_at(to.ip, NOW).is_some_and(|pod| {
                !has_open_rules(index, pod)
                    || !has_address_rules(index, &pod.key.namespace) && denies_every_request(index, client, *to, NOW)
            })
        }),
        Some(HopTarget::OriginalDst(_) | HopTarget::Unknown) => false,
    };
    match (outcome.reason, outcome.causes.first()) {
        _ if is_intended(rule, outcome) => false,
        (Reason::TokenRefused | Reason::AnsweredByRoute, _) | (_, Some(Cause::NoReadyEndpoint)) => false,
        // These depend on the namespace, the labels or the identity of the real gateway.
        (Reason::AuthorizationDenied | Reason::AmbientPolicyDenied | Reason::NetworkPolicyDenied, _)
        | (_, Some(Cause::CertificateMissing))
            if is_assumed =>
        {
            false
        }
        (Reason::AuthorizationDenied, _) => is_always_denied(),
        // Without the facts of the mesh, a backend may come from other manifests.
        (_, Some(Cause::BackendMissing)) => {
            let mut hosts = passage.route.iter().flat_map(|route| &route.backends);
            report.has_mesh || hosts.all(|host| !index.services_named(host).is_empty())
        }
        (reason, cause) => reason != Reason::NoHealthyUpstream || cause.is_some(),
    }
}
