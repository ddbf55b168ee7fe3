//! Names a proxy's own answer by the table in [`crate::replies`], and the objects that make the proxy give it.

use super::case::{Case, has_sidecar};
use super::configuration::by_configuration;
use super::finding::Finding;
use super::sign::{Sign, Vantage};
use crate::replies::{self, Feature, HeadSign, LocalReply, Naming, REPLIES};
use crate::socket::{AnswerError, HttpResponse, ResponseBody};
use crate::writer::{Marks, Proxy, Writers};
use std::sync::Arc;
use tracer_istio::mesh::facts::{AuthorizationAction, AuthorizationPolicy, Fact, ObjectKey};
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::mesh::{authorization, request_authentication};
use tracer_istio::verdict::{CandidateReason, Cause, Reason};
use tracer_istio::walk::outcome::{Call, Caveat, Component, HopTarget, Outcome};
use tracer_istio::walk::{explain_mesh, walk_mesh};

/// The largest number of objects that a sentence names.
const MAX_NAMED: usize = 3;

/// The settings among all facts so far under which a proxy's 4xx can look like the application's.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Disguises {
    /// Whether some proxy hides the header `server`.
    hides_server: bool,
    /// Whether some proxy asks an external authorization service.
    has_provider: bool,
    /// Whether the mesh has a waypoint, whose own answers a gateway marks as forwarded.
    has_waypoint: bool,
}

impl Disguises {
    pub(super) fn note_fact(&mut self, fact: &Fact) {
        match fact {
            Fact::Pod(pod) => self.hides_server |= pod.template.proxy.hides_server == Some(true),
            Fact::MeshConfig(own) => self.hides_server |= own.config.limits.proxy.hides_server == Some(true),
            Fact::AuthorizationPolicy(policy) => self.has_provider |= describe_provider(policy).is_some(),
            Fact::Gateway(gateway) => self.has_waypoint |= gateway.listeners.iter().any(|own| own.protocol == "HBONE"),
            _ => {}
        }
    }

    /// Returns whether a response needs a judgement. `is_at_client` is set unless a sidecar got it from its application.
    pub(super) fn may_be_failure(self, head: HttpResponse, is_at_client: bool) -> bool {
        let may_be_envoy = head.envoy || self.hides_server && is_at_client;
        head.status >= 500
            || may_be_envoy && head.upstream_service_time == Some(false)
            || head.body.is_some_and(ResponseBody::is_phrase)
            || is_at_client && head.body == Some(ResponseBody::PluginDenied)
            || is_at_client
                && (self.may_be_relayed(head.status) || self.has_waypoint && may_be_envoy && head.status >= 400)
    }

    pub(super) fn may_be_relayed(self, status: u16) -> bool {
        self.has_provider && replies::can_be_relayed(status)
    }
}

/// Returns the finding for a row whose reply the proxy `by` has written.
pub(super) fn name(case: &Case<'_>, row: &LocalReply, by: Component) -> Finding {
    let Some((reason, cause)) = row.verdict() else { return Finding::default() };
    let finding = Finding { response_flag: row.flag, is_decisive: true, ..Finding::new(reason, by).cause(cause) };
    if cause == Some(Cause::FaultInjected) {
        add_fault(case, finding)
    } else {
        finding.say(describe_needs(case, row, by))
    }
}

/// Explains a proxy's answer that has no phrase, and that no simulated route prescribes.
pub(super) fn explain_head(case: &Case<'_>, head: HttpResponse, writer: Option<Component>) -> Finding {
    let by = writer.unwrap_or(Component::DestinationProxy);
    // The status of a gRPC reply is only an equivalent, which shows nothing about the form of the request.
    let fits = |row: &&LocalReply| {
        fits_head(row, head) && if row.needs.is_empty() { !is_grpc(case) } else { has_need(case, row, by) }
    };
    let (named, suspected): (Vec<&LocalReply>, Vec<_>) =
        REPLIES.iter().filter(fits).partition(|row| row.verdict().is_some());
    match named.first() {
        Some(first) if named.iter().all(|row| row.naming == first.naming) => {
            Finding { response_flag: common_flag(&named), ..name(case, first, by) }
        }
        Some(_) => Finding { is_final: true, ..suspect(case, &named, by) },
        None => by_configuration(case).or_else(|| Some(suspect(case, &suspected, writer?))).unwrap_or_default(),
    }
}

/// Explains an answer that looks like the application's, if a proxy on its way has a filter that answers the same.
pub(super) fn explain_lookalike(
    case: &Case<'_>,
    head: HttpResponse,
    proxies: &[Proxy],
    writers: Writers,
) -> Option<Finding> {
    if !writers.application || matches!(writers.marks, Marks::Own | Marks::Absent) {
        return None;
    }
    let is_lookalike = |row: &&LocalReply| match row.phrase {
        Some(phrase) => head.body == Some(phrase) && !phrase.is_only_of_envoy(),
        None => row.head == HeadSign::Relayed && fits_head(row, head),
    };
    let row = REPLIES.iter().find(is_lookalike)?;
    let can_write =
        |at: &Component| row.head == HeadSign::Relayed || [writers.nearest, writers.behind].contains(&Some(*at));
    let by = proxies.iter().map(|proxy| proxy.component).filter(can_write).find(|at| has_need(case, row, *at))?;
    Some(if are_answers_seen(case) {
        let finding = Finding { written_by: Some(by), is_inferred: true, ..name(case, row, by) };
        finding.say("The application runs on this node, and gave no such answer at that time.".to_owned())
    } else {
        let doubt = "The application can give the same answer, and this node does not see which of them did.";
        Finding { response_flag: None, is_final: true, ..suspect(case, &[row], by) }.say(doubt.to_owned())
    })
}

/// Explains a failed gRPC call by a port for which a proxy forwards it as HTTP/1.1.
pub(super) fn explain_grpc_over_http1(case: &Case<'_>) -> Option<Finding> {
    let call = case.call.clone().filter(|_| is_grpc(case) && !case.is_at_gateway)?;
    let headers = vec![("content-type".into(), "application/grpc".into())];
    let request = Some(Arc::new(RequestHead { method: "POST".into(), headers, ..RequestHead::default() }));
    let outcomes = walk_mesh(case.known.index, &Call { request, ..call }, case.seen.at);
    let is_certain = !outcomes.is_empty() && outcomes.iter().all(|outcome| outcome.reason == Reason::GrpcOverHttp1);
    is_certain.then(|| Finding {
        is_inferred: true,
        ..Finding::new(Reason::GrpcOverHttp1, Component::Application).tentative()
    })
}

fn fits_head(row: &LocalReply, head: HttpResponse) -> bool {
    row.fits_head(head.status, head.body, head.empty_body == Some(true))
}

fn is_grpc(case: &Case<'_>) -> bool {
    matches!(case.seen.sign, Sign::Answer(AnswerError::Response { grpc_status: Some(_), .. }))
}

fn common_flag(rows: &[&LocalReply]) -> Option<&'static str> {
    rows.first()?.flag.filter(|flag| rows.iter().all(|row| row.flag == Some(flag)))
}

/// Returns a finding with the reasons of these rows as its candidates.
fn suspect(case: &Case<'_>, rows: &[&LocalReply], by: Component) -> Finding {
    let mut finding = Finding { response_flag: common_flag(rows), ..Finding::default() };
    for row in rows {
        if let Naming::Named(reason, cause) | Naming::Suspected(reason, cause) = row.naming
            && !finding.candidates.contains(&CandidateReason { reason, cause })
        {
            finding.candidates.push(CandidateReason { reason, cause });
            finding.details.extend(describe_needs(case, row, by));
        }
    }
    finding
}

/// Names the route with the fault. At a gateway, the record's path names it.
pub(super) fn add_fault(case: &Case<'_>, finding: Finding) -> Finding {
    let is_fault = |outcome: &Outcome| outcome.causes.contains(&Cause::FaultInjected);
    let is_simulated = case.outcomes.iter().any(is_fault);
    let sentence = match &case.call {
        _ if case.outcomes.is_empty() => None,
        _ if !is_simulated => Some("The current routes of this call have no such fault.".to_owned()),
        Some(call) if !case.is_at_gateway => {
            let outcomes = explain_mesh(case.known.index, call, case.seen.at);
            let routes =
                outcomes.iter().filter(|own| is_fault(own)).filter_map(|own| Some(own.steps.last()?.because.clone()));
            list_some(routes).map(|routes| format!("The fault is in {routes}."))
        }
        _ => None,
    };
    Finding { is_simulated, ..finding }.say(sentence)
}

/// Returns whether this node sees the answers of every application that can have served the call.
pub(super) fn are_answers_seen(case: &Case<'_>) -> bool {
    let (known, at) = (case.known, case.seen.at);
    let Some(own) = known.pod_with(case.seen.own_ip(), at) else { return false };
    let is_here = |ip| known.pod_with(ip, at).is_some_and(|pod| pod.node == own.node && has_sidecar(pod));
    let mut targets =
        case.outcomes.iter().filter_map(|outcome| outcome.path.hop.as_ref()).map(|hop| &hop.to).peekable();
    if targets.peek().is_none() {
        return is_here(case.seen.server.ip);
    }
    targets.all(|target| match target {
        HopTarget::OriginalDst(to) => is_here(to.ip),
        HopTarget::OneOf(all) => all.iter().all(|to| is_here(to.ip)),
        HopTarget::Unknown => false,
    })
}

fn has_need(case: &Case<'_>, row: &LocalReply, at: Component) -> bool {
    row.needs.iter().any(|feature| has_feature(case, at, *feature))
}

/// Returns whether the facts give this feature to the proxy `at`.
pub(super) fn has_feature(case: &Case<'_>, at: Component, feature: Feature) -> bool {
    match feature {
        Feature::Routes => at != Component::DestinationProxy,
        Feature::Gateway => at == Component::SourceProxy && case.is_at_gateway,
        Feature::Pool => case.limits.pool.is_some(),
        Feature::Policy => case.outcomes.iter().any(|outcome| {
            let is_policy = |caveat: &Caveat| matches!(caveat.without_waypoint(), Caveat::AuthorizationPolicy { .. });
            outcome.reason == Reason::AuthorizationDenied || outcome.caveats.iter().any(is_policy)
        }),
        // The server's node does not simulate the call, so any of them may apply.
        Feature::Extension if case.outcomes.is_empty() => case.known.index.has_extensions(),
        Feature::TokenRule | Feature::Provider | Feature::Extension => !find_objects(case, at, feature).is_empty(),
    }
}

fn describe_needs(case: &Case<'_>, row: &LocalReply, at: Component) -> Option<String> {
    let objects = list_some(row.needs.iter().flat_map(|feature| find_objects(case, at, *feature)))?;
    let proxy = match at {
        Component::SourceProxy if case.is_at_gateway => "The gateway",
        Component::SourceProxy => "The client's proxy",
        Component::Waypoint => "The waypoint",
        _ => "The server's proxy",
    };
    Some(format!("{proxy} has {objects}."))
}

/// Names the objects that give this feature to the proxy `at`.
fn find_objects(case: &Case<'_>, at: Component, feature: Feature) -> Vec<String> {
    let index = case.known.index;
    let name_rule = |key: &ObjectKey| format!("RequestAuthentication {key}");
    if let Some(pod) = case.called_pod.filter(|_| case.seen.vantage == Vantage::Destination) {
        let (mesh, namespace) = (index.mesh_config_of(pod), &pod.key.namespace);
        return match feature {
            Feature::Provider => authorization::find_policies(index, mesh, namespace, &pod.labels)
                .filter_map(describe_provider)
                .collect(),
            Feature::TokenRule => {
                let rules = request_authentication::find_policies(index, mesh, namespace, &pod.labels);
                rules.map(|rule| name_rule(&rule.key)).collect()
            }
            _ => Vec::new(),
        };
    }
    let caveats = case.outcomes.iter().flat_map(|outcome| &outcome.caveats);
    let name = |caveat: &Caveat| match (feature, caveat.without_waypoint()) {
        (Feature::TokenRule, Caveat::UnknownToken { policy, .. }) => Some(name_rule(policy)),
        (Feature::Provider, Caveat::AuthorizationPolicy { policy, .. }) => {
            describe_provider(index.authorization_policies(&policy.namespace).iter().find(|own| own.key == *policy)?)
        }
        (Feature::Extension, Caveat::Extension { kind, key, .. } | Caveat::WaypointExtension { kind, key }) => {
            Some(format!("{} {key}", kind.name()))
        }
        _ => None,
    };
    caveats.filter(|caveat| find_owner(case, caveat) == at).filter_map(name).collect()
}

/// Returns the proxy to which the object of a caveat applies.
fn find_owner(case: &Case<'_>, caveat: &Caveat) -> Component {
    let is_client = |name| case.client.is_some_and(|client| client.key.name == name);
    match caveat {
        Caveat::WaypointPolicy(_) | Caveat::WaypointExtension { .. } => Component::Waypoint,
        Caveat::Extension { pod, .. } if is_client(pod.as_str()) => Component::SourceProxy,
        Caveat::AuthorizationPolicy { pod, .. } | Caveat::UnknownToken { pod, .. }
            if case.is_at_gateway && is_client(pod.as_str()) =>
        {
            Component::SourceProxy
        }
        _ => Component::DestinationProxy,
    }
}

fn describe_provider(policy: &AuthorizationPolicy) -> Option<String> {
    let AuthorizationAction::Custom { provider } = &policy.action else { return None };
    Some(format!("AuthorizationPolicy {}, which asks the external authorization service {provider}", policy.key))
}

fn list_some(names: impl Iterator<Item = String>) -> Option<String> {
    let mut distinct: Vec<String> = Vec::new();
    for name in names {
        if distinct.contains(&name) {
            continue;
        }
        if distinct.len() == MAX_NAMED {
            distinct.push("others".to_owned());
            break;
        }
        distinct.push(name);
    }
    (!distinct.is_empty()).then(|| distinct.join(" and "))
}
