//! The texts for one case. Unlike the general texts of a verdict, they name the object at fault, and only the causes
//! and remedies that the facts allow. The remedy for a repaired call describes its patch.

mod ambient;
mod backends;
mod changes;
mod clusters;
mod denials;
mod gateways;
mod plaintext;
mod policies;
mod routes;

pub(super) use denials::explain_denial;

use super::context::{FixContext, find_source};
use super::gateway::find_last_leg;
use super::obstacles::{Obstacle, needs_http};
use super::phrases::name_some;
use super::side_effects::{name_opaque_losses, name_plaintext_losses};
use super::{Advice, ObjectChange, RejectedCall, Repair, Weakening, choose_outcome};
use crate::explain::traps::find_server_first_stall;
use crate::mesh::facts::{Enrolment, InterceptionMode, Kind, PluginSetting, Pod};
use crate::mesh::index::Index;
use crate::mesh::port_hints::PodPort;
use crate::verdict::sidecar_address::cause_of;
use crate::verdict::{Cause, Class, Reason, reason_text};
use crate::walk::outcome::{Call, Outcome};
use crate::walk::{find_probe_conflict, walk};
use tracer_apps::{Application, ApplicationPort, Applications};

/// The texts that follow from the facts before the fix. `None` keeps the general text.
#[derive(Default)]
pub(super) struct CaseTexts {
    explanation: Option<String>,
    /// The remedy if no patch repairs the call.
    remedy: Option<String>,
    /// The remedy that is safer than a patch which lowers the protection, as whole sentences.
    safer: Option<String>,
    /// The goal of any other patch, without a full stop.
    goal: Option<&'static str>,
    /// What the application needs in addition, as whole sentences.
    setting: Option<String>,
}

/// Returns whether a route can give this verdict to only a part of the calls, by its weights or a percentage.
pub(super) fn is_dead_end(reason: Reason, cause: Option<Cause>) -> bool {
    matches!(
        (reason, cause),
        (_, Some(Cause::BackendMissing | Cause::FaultInjected)) | (Reason::NoHealthyUpstream, None)
    )
}

/// Describes a case. `outcomes` is `None` if the simulation does not reproduce the verdict. `knows_request` is
/// whether the call has the head of the real request.
pub(super) fn describe_case(
    index: &Index,
    rejected: &RejectedCall<'_>,
    outcomes: Option<&[Outcome]>,
    knows_request: bool,
) -> CaseTexts {
    use Cause as C;
    use Reason as R;
    let RejectedCall { call, reason, cause, as_of, evidence } = *rejected;
    if cause == Some(C::InitContainer) {
        return find_source(index, call, as_of)
            .and_then(|pod| describe_init_container(pod, reason))
            .unwrap_or_default();
    }
    if !knows_request && cause.is_some_and(Cause::needs_request) {
        return CaseTexts::default();
    }
    if let Some(setting) = find_plugin_setting(index, rejected) {
        return CaseTexts { remedy: Some(format!("{}.", setting.describe())), ..CaseTexts::default() };
    }
    if matches!(cause, Some(C::SocketLoadBalancing | C::PolicyHttpRule)) {
        return CaseTexts::default();
    }
    if let Some(texts) = clusters::describe(index, rejected) {
        return texts;
    }
    if reason == R::NetworkPolicyDenied {
        let (explanation, remedy) = super::network_policy::describe_plugin_denial(index, call, as_of).unzip();
        if let remedy @ Some(_) = remedy.or_else(|| super::network_policy::describe_unknown_peer(index, call, as_of)) {
            let setting = find_source(index, call, as_of)
                .and_then(|pod| super::network_policy::describe_cut_lifelines(index, pod));
            return CaseTexts { explanation, remedy, setting, ..CaseTexts::default() };
        }
    }
    if let Some((call, outcome)) = find_gateway_leg(index, rejected, outcomes) {
        let context = FixContext::new(index, &call, &outcome, as_of);
        return gateways::describe_at_gateway(&context, cause, knows_request).unwrap_or_default();
    }
    // The route that leads nowhere may be one of several that the call can take.
    if is_dead_end(reason, cause) {
        let is_fault = cause == Some(C::FaultInjected);
        let describe = if is_fault { backends::describe_fault } else { backends::describe_missing_backend };
        let outcomes = walk(index, call, as_of);
        let mut alike = outcomes.iter().filter(|outcome| outcome.reason == reason);
        let texts = alike.find_map(|outcome| describe(&FixContext::new(index, call, outcome, as_of)));
        if texts.is_some() || cause.is_some() {
            return texts.unwrap_or_default();
        }
    }
    // A plain request may pass where the observed one was denied.
    if reason == R::AuthorizationDenied && outcomes.is_none() && !knows_request {
        let describe = |outcome| denials::describe_denial(&FixContext::new(index, call, outcome, as_of), false);
        return walk(index, call, as_of).iter().find_map(describe).unwrap_or_default();
    }
    let stall = (reason.class() != Class::Rejected).then(|| find_server_first_stall(index, call, as_of)).flatten();
    let stall = stall.map(|name| {
        format!("If this is {name}, repeat the question with `--send none`, which shows the stall and its fix.")
    });
    let Some(outcome) = outcomes.and_then(<[Outcome]>::first) else {
        return CaseTexts { remedy: stall, ..CaseTexts::default() };
    };
    let context = FixContext { evidence, ..FixContext::new(index, call, outcome, as_of) };
    if let Some(texts) = cause.and_then(|cause| ambient::describe(&context, reason, cause)) {
        return texts;
    }
    let texts = match (reason, cause) {
        (
            _,
            Some(
                C::EndpointTooNew
                | C::ConfigurationTooNew
                | C::ConnectionTooOld
                | C::NodePortDialled
                | C::InvalidRequest,
            ),
        ) => None,
        // The waypoint that denies a call is a gateway.
        (R::AuthorizationDenied, _) if outcome.path.ends_at_waypoint() => {
            denials::describe_denial(&context, knows_request)
        }
        (R::NoHealthyUpstream, None) => routes::describe_missing_endpoints(&context),
        (R::GrpcOverHttp1, _) => routes::describe_grpc_port(&context),
        _ if context.has_gateway() => None,
        (_, Some(C::ServiceNotVisible)) => routes::describe_hidden_service(&context),
        (_, Some(C::DestinationRuleDisable | C::DestinationRule)) => policies::describe_destination_rule(&context),
        (_, Some(C::MixedHeadlessEndpoints | C::EndpointWithoutLabel)) => policies::describe_unlabelled_pods(&context),
        (R::MtlsNotTerminated | R::IdentityMismatch | R::StalePodIp, None) => routes::describe_old_address(&context),
        (R::TimedOut, None) | (_, Some(C::PortNotInService)) => routes::describe_closed_port(&context),
        (R::AuthorizationDenied, _) | (R::AmbientPolicyDenied, None) => {
            denials::describe_denial(&context, knows_request)
        }
        (R::ServerFirstStall, Some(C::SourceSniffs)) => routes::describe_source_stall(&context),
        (R::TlsToHttpPort, _) if context.sends_http() => policies::describe_destination_rule(&context),
        (R::TlsToHttpPort | R::NotHttpOnHttpPort, _) | (_, Some(C::HttpCodec)) => routes::describe_http_port(&context),
        (R::SourceUncaptured, _) => plaintext::describe_uncaptured(&context),
        (
            _,
            Some(
                C::ProxyUid
                | C::SourcePortExcluded
                | C::SourceRangeExcluded
                | C::SourceNotInMesh
                | C::AmbientToSidecar
                | C::AppTls
                | C::DestinationSniffs,
            ),
        ) if reason.class() == Class::Rejected => plaintext::describe_rejection(&context),
        (R::Blackhole, None) => Some(routes::describe_blackhole(&context)),
        (
            _,
            Some(
                cause @ (C::PortUndeclared
                | C::TargetPortDialled
                | C::HostIsPodIp
                | C::HostUnknown
                | C::HttpNamedHeadlessPort
                | C::NonHttpOnHttpNamedPort),
            ),
        ) => routes::describe_missing_route(&context, cause),
        _ => None,
    };
    let mut texts = texts.unwrap_or_default();
    let is_about_protocol = matches!(reason, R::TlsToHttpPort | R::NotHttpOnHttpPort) && !context.sends_http()
        || matches!(cause, Some(C::NonHttpOnHttpNamedPort | C::SourceSniffs | C::HttpCodec));
    if let Some(port) = context.server_port().filter(|_| is_about_protocol && needs_http(&context)) {
        texts.remedy = Some(plaintext::describe_obstacle(&context, &port, Obstacle::HttpRoutes));
    }
    if let Some(caution) = describe_cost_of_remedy(&context, reason, cause) {
        let remedy = texts.remedy.as_deref().unwrap_or(reason_text(reason, cause).remedy);
        texts.remedy = Some(format!("{remedy} {caution}"));
    }
    texts.remedy = stall.or(texts.remedy);
    texts.setting = context
        .server_port()
        .filter(|_| context.called_pod.is_some())
        .and_then(|port| find_announce_setting(index, &port))
        .or_else(|| super::network_policy::describe_cut_lifelines(index, context.source?));
    if texts.setting.is_some() {
        texts.remedy.get_or_insert_with(|| reason_text(reason, cause).remedy.to_owned());
    }
    texts
}

/// Returns the setting of the network plugin that leads to such a verdict.
fn find_plugin_setting<'i>(index: &'i Index, rejected: &RejectedCall<'_>) -> Option<&'i PluginSetting> {
    match (rejected.reason, rejected.cause) {
        (_, Some(Cause::SocketLoadBalancing)) => index.socket_balancer(),
        (Reason::TimedOut | Reason::Abandoned, None) => find_probe_conflict(index, rejected.call, rejected.as_of),
        _ => None,
    }
}

/// Returns the call and the outcome of the last gateway, if the call passes one and ends with its reason.
fn find_gateway_leg(
    index: &Index,
    rejected: &RejectedCall<'_>,
    outcomes: Option<&[Outcome]>,
) -> Option<(Call, Outcome)> {
    let RejectedCall { call, reason, as_of, .. } = *rejected;
    let has_gateways = index.count_objects(Kind::IstioGateway) + index.count_objects(Kind::Gateway) > 0;
    let simulated = (has_gateways && outcomes.is_none()).then(|| walk(index, call, as_of));
    let outcome = choose_outcome(outcomes.or(simulated.as_deref())?, reason)?;
    find_last_leg(index, call, outcome).filter(|_| outcome.reason == reason)
}

impl CaseTexts {
    /// Extends the remedy for a call without a patch by the denial that the call would meet next.
    pub(super) fn add_denial(&mut self, rejected: &RejectedCall<'_>, denial: &str) {
        let remedy = self.remedy.as_deref().unwrap_or(reason_text(rejected.reason, rejected.cause).remedy);
        self.remedy = Some(format!("{remedy} No patch is offered, because the call would then be denied. {denial}"));
    }

    pub(super) fn into_advice(self, changes: &[ObjectChange], repair: Option<&Repair>) -> Advice {
        let Self { explanation, remedy, safer, goal, setting } = self;
        let changes: Vec<&ObjectChange> =
            repair.iter().flat_map(|repair| &repair.by).map(|change| &changes[*change]).collect();
        let weakens =
            changes.iter().flat_map(|change| &change.weakens).any(|own| !matches!(own, Weakening::SideEffect(_)));
        let without_patch = safer.clone().or_else(|| remedy.clone());
        let remedy = match (changes::describe(&changes), safer, goal) {
            (None, ..) => remedy,
            (Some(patch), Some(safer), _) if weakens => {
                Some(format!("{safer} Otherwise, apply the patch: it {patch}."))
            }
            (Some(patch), _, Some(goal)) if !weakens => Some(format!("{goal}: the patch {patch}.")),
            (Some(patch), ..) => Some(format!("Apply the patch: it {patch}.")),
        };
        let remedy = remedy.map(|remedy| [remedy].into_iter().chain(setting).collect::<Vec<_>>().join(" "));
        Advice { explanation, remedy, without_patch }
    }
}

/// Returns what ends if the user makes the usual change by hand: declares the port as TCP, or lets it accept plaintext.
fn describe_cost_of_remedy(context: &FixContext<'_>, reason: Reason, cause: Option<Cause>) -> Option<String> {
    use Reason as R;
    let needs_mtls = matches!(reason, R::PlaintextToStrict | R::TlsWithoutMeshCertificate | R::AmbientPolicyDenied);
    let needs_route = matches!(reason, R::Passthrough | R::Blackhole | R::NoVirtualHost | R::AuthorizationDenied);
    let needs_protocol = matches!(reason, R::TlsToHttpPort | R::NotHttpOnHttpPort | R::ServerFirstStall);
    let may_become_opaque = cause == Some(Cause::HttpNamedHeadlessPort)
        || reason == R::UpgradeRefused
        || !context.sends_http() && (needs_protocol || context.outcome.path.captured && (needs_mtls || needs_route));
    let opaque = if may_become_opaque { name_opaque_losses(context) } else { Vec::new() };
    let plaintext =
        if needs_mtls || reason == R::ServerFirstStall { name_plaintext_losses(context) } else { Vec::new() };
    let costs = [
        ("Declaring the port as TCP or TLS turns off", opaque),
        ("If the port accepts plaintext, which has no identity, any client can evade", plaintext),
    ];
    let costs = costs.into_iter().filter(|(_, names)| !names.is_empty());
    let sentences: Vec<String> = costs.map(|(text, names)| format!("{text} {}.", name_some(&names))).collect();
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

fn describe_init_container(pod: &Pod, reason: Reason) -> Option<CaseTexts> {
    let name = &pod.running_early_init_container()?.name;
    let general = reason_text(reason, Some(Cause::InitContainer)).explanation;
    let explanation = Some(format!("{general} The pod waits for the init container {name}."));
    Some(CaseTexts { explanation, ..CaseTexts::default() })
}

/// Returns the setting that a clustered system needs once its route works, because it takes the address of a peer from
/// the connection. The facts do not show whether the application has this setting.
fn find_announce_setting(index: &Index, port: &PodPort<'_>) -> Option<String> {
    let PodPort { pod, number, .. } = port;
    let hides_clients =
        matches!(&*pod.enrolment, Enrolment::Sidecar(proxy) if proxy.capture.mode == InterceptionMode::Redirect);
    if !hides_clients {
        return None;
    }
    let is_called =
        |own: &&ApplicationPort| own.default_number() == Some(*number) && (own.by.is_some() || !own.to.is_empty());
    let has_ports = |entry: &&Application| {
        let is_default = entry.ports.iter().any(|own| is_called(&own));
        let is_named = || entry.ports.iter().flat_map(|own| &own.words).any(|word| pod.workload.name.contains(word));
        entry.peer_ports().filter(|own| !own.clients).any(|own| {
            let has = |other: Option<u16>| other.is_some_and(|other| port.has_sibling(index, other));
            is_called(&own)
                || is_default && has(own.default_number())
                || has(own.offset.and_then(|offset| number.checked_add(offset))) && is_named()
        })
    };
    let has_name = |entry: &&Application| {
        entry.has_workload_name(&pod.workload.name) && entry.ports.iter().any(|own| is_called(&own))
    };
    let entries = || Applications::built_in().entries().iter().filter(|entry| entry.announce.cause.is_some());
    let entry = entries().find(has_ports).or_else(|| entries().find(has_name))?;
    let (system, setting) = (&entry.name, reason_text(Reason::SidecarAddressDialled, cause_of(entry)).remedy);
    Some(format!(
        "{system} also needs a setting of its own, because behind a sidecar it sees its peers as 127.0.0.6. {setting}"
    ))
}

/// Returns a name such as `Deployment shop/web`.
fn describe_workload(pod: &Pod) -> String {
    match &*pod.workload.kind {
        "Pod" => format!("pod {}", pod.key),
        kind => format!("{kind} {}/{}", pod.key.namespace, pod.workload.name),
    }
}

/// Returns the end of an explanation: what the client's proxy does without a route.
fn describe_consequence(reason: Reason) -> &'static str {
    match reason {
        Reason::Blackhole => "so under REGISTRY_ONLY the client's proxy closes the connection",
        Reason::NoVirtualHost => "so under REGISTRY_ONLY the client's proxy answers 502",
        Reason::Passthrough => "so the proxy forwarded the bytes without mutual TLS",
        _ => "so the proxy sent plaintext to a destination that requires mutual TLS",
    }
}
