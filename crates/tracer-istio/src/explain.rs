//! The answer of `explain`: the verdict on a call with the steps that lead to it, every outcome that is still possible,
//! and the caveats. Plain data, which `tracer-api` encodes.

mod likely;
pub(crate) mod traps;

pub use traps::find_server_first_protocol;

pub use likely::{LikelyBytes, find_likely_bytes};

use crate::gap::GapKind;
use crate::mesh::authorization::AccessDoubt;
use crate::mesh::facts::{MtlsMode, ObjectKey, Pod};
use crate::mesh::index::{AddressOwner, Index};
use crate::mesh::index::{Attribution, PodIdentity, UnknownReason};
use crate::mesh::peer_authentication::pod_mtls_mode;
use crate::net::{Endpoint, Ktime, Name};
use crate::party::Party;
use crate::party::{called_party, chosen_service};
use crate::predict::{predict_from, predicted_end};
use crate::verdict::naming::{PossibleEnd, name_verdict};
use crate::verdict::{Basis, CandidateReason, Cause, Causes, Class, Reason, Security, Symptom, Verdict};
use crate::walk;
use crate::walk::outcome::{
    Call, CallSource, Caveat, ClientBytes, Component, EnvoyCluster, GatewayPassage, Hop, HopBytes, HopTarget,
    MaybeKnown, Outcome, RouteResult, Step,
};
use std::net::IpAddr;

/// The verdict on a call, with the decisions of Istio that lead to it.
#[derive(Clone, PartialEq, Debug)]
pub struct Explanation {
    pub from: Caller,
    pub to: Party,
    /// The mTLS mode of the destination port. `None` if no proxy enforces one, or if the mode is uncertain.
    pub mtls: Option<MtlsMode>,
    pub verdict: Verdict,
    /// The component at which the call ends, as in a record.
    pub ended_at: Option<Component>,
    /// The steps to the outcome. If the verdict is uncertain, only the steps that all outcomes share.
    pub steps: Vec<Step>,
    /// The possible outcomes. Outcomes with the same reason and causes are merged.
    pub outcomes: Vec<PossibleOutcome>,
    pub caveats: Vec<Caveat>,
}

/// The client of a call.
#[derive(Clone, PartialEq, Debug)]
pub struct Caller {
    /// `None` for a pod without an address.
    pub ip: Option<IpAddr>,
    pub identity: Attribution,
}

/// An outcome that the call may have.
#[derive(Clone, PartialEq, Debug)]
pub struct PossibleOutcome {
    pub reason: Reason,
    pub causes: Causes,
    pub security: Security,
    /// The conditions that lead to this outcome, such as `the client sends TLS`. Any one of them is enough. Empty if
    /// the facts allow no other outcome, or if the condition is unknown.
    pub when: Vec<String>,
    /// The steps that follow [`Explanation::steps`].
    pub steps: Vec<Step>,
    /// The connection that leaves the source. `None` if there is none.
    pub hop: Option<NextHop>,
    /// The HTTP status, if the client's proxy, a waypoint or a gateway answers the request itself.
    pub status: Option<u16>,
    /// The gateways on the way, each with the connection that leaves it.
    pub gateways: Vec<(GatewayPassage, Option<NextHop>)>,
}

/// The connection that leaves the source, and the pods to which it may lead.
#[derive(Clone, PartialEq, Debug)]
pub struct NextHop {
    /// The proxy chooses one of these addresses. Empty if the address is unknown, for example because the proxy
    /// resolves a DNS name.
    pub to: Vec<(Endpoint, Option<ObjectKey>)>,
    pub cluster: Option<EnvoyCluster>,
    /// The SNI of mesh mTLS.
    pub sni: Option<Name>,
}

/// The reason why a call cannot be explained.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExplainError {
    UnknownPod(ObjectKey),
}

/// The largest number of conditions that are listed for one outcome. A port may have routes for thousands of Hosts, and
/// each Host can be a condition.
const MAX_CONDITIONS: usize = 8;

/// Explains what Istio would do with this call, from the facts alone.
pub fn explain(index: &Index, call: &Call, as_of: Ktime) -> Result<Explanation, ExplainError> {
    let from = find_caller(index, &call.from, as_of)?;
    if let Some(end) = traps::find_local_end(index, call, as_of) {
        return Ok(explain_local_end(index, from, call, end, as_of));
    }
    let outcomes = traps::simulate(index, call, as_of);
    let verdict = doubt_rejection(index, predict_from(index, call, as_of, &outcomes), &outcomes);
    let mut caveats = find_fact_caveats(index, call, as_of);
    caveats.extend(traps::find_server_first_stall(index, call, as_of).map(|protocol| {
        Caveat::Gap(GapKind::ServerFirst, format!(
            "this port usually carries {protocol}, whose server sends first; such a call stalls here (server-first-stall)"
        ))
    }));
    let (steps, possible_outcomes) = merge_outcomes(index, &verdict, &[(call, &outcomes)], as_of, &mut caveats);
    Ok(Explanation {
        from,
        to: called_party(
            index,
            call.to,
            index.address_owner(call.to.ip, as_of),
            chosen_service(index, outcomes.iter()),
        ),
        mtls: destination_mtls_mode(index, call.to, as_of),
        ended_at: predicted_end(&verdict, &outcomes),
        verdict,
        steps,
        outcomes: possible_outcomes,
        caveats,
    })
}

fn explain_local_end(index: &Index, from: Caller, call: &Call, end: traps::LocalEnd, as_of: Ktime) -> Explanation {
    let traps::LocalEnd { reason, cause, step } = end;
    let end = PossibleEnd { reason, causes: cause.into_iter().collect(), security: Security::Unknown };
    Explanation {
        from,
        to: called_party(index, call.to, index.address_owner(call.to.ip, as_of), None),
        mtls: destination_mtls_mode(index, call.to, as_of),
        verdict: name_verdict([end].into_iter(), Basis::Predicted),
        ended_at: Some(Component::Source),
        steps: vec![step],
        outcomes: Vec::new(),
        caveats: Vec::new(),
    }
}

/// Makes a predicted rejection one possibility, if something that is not simulated can prevent it.
fn doubt_rejection(index: &Index, verdict: Verdict, outcomes: &[Outcome]) -> Verdict {
    let mut caveats = outcomes.iter().flat_map(|outcome| &outcome.caveats);
    let is_doubtful = index.is_remote_cluster() || caveats.any(Caveat::can_prevent_rejection);
    if verdict.class != Class::Rejected || !is_doubtful {
        return verdict;
    }
    let rejection = verdict.reason.map(|reason| CandidateReason { reason, cause: verdict.cause() });
    Verdict {
        class: Class::Undetermined,
        reason: None,
        causes: Causes::new(),
        kernel: None,
        security: Security::Unknown,
        basis: Basis::Predicted,
        candidates: verdict.candidates.into_iter().chain(rejection).collect(),
    }
}

/// Returns the caveats for an observed call, according to the current facts. `reason` is the reason in its record.
pub fn find_caveats(index: &Index, call: &Call, reason: Reason, as_of: Ktime) -> Vec<Caveat> {
    let outcomes = walk::walk(index, call, as_of);
    let mut caveats = find_fact_caveats(index, call, as_of);
    // The flow has passed a policy if the network plugin does not enforce it.
    let has_reason = |outcomes: &[Outcome]| outcomes.iter().any(|outcome| can_end_with(outcome, reason));
    // The daemon that has seen the call may have had the routes.
    let lacks_routes = index.lacks_gateway_routes() && outcomes.iter().any(|own| own.reason == Reason::ToGateway);
    if !lacks_routes && !has_reason(&outcomes) && !has_reason(&walk::walk_mesh(index, call, as_of)) {
        caveats.insert(0, Caveat::ChangedFacts);
    }
    add_new(&mut caveats, outcomes.into_iter().flat_map(|outcome| outcome.caveats));
    remove_answered_doubts(&mut caveats, Some(reason));
    caveats
}

/// Removes the caveats that a policy is not evaluated, if the observed call was denied. They state that a policy may
/// deny the call, which is then known.
pub fn remove_answered_doubts(caveats: &mut Vec<Caveat>, observed: Option<Reason>) {
    if observed == Some(Reason::AuthorizationDenied) {
        caveats.retain(|caveat| {
            !matches!(caveat.without_waypoint(), Caveat::AuthorizationPolicy { doubt: AccessDoubt::NotEvaluated, .. })
        });
    }
}

/// Returns whether an observed call can end with this reason on the outcome's path. Its request is unknown, so the
/// simulation delivers it past the checks that need one.
fn can_end_with(outcome: &Outcome, reason: Reason) -> bool {
    let mut caveats = outcome.caveats.iter().map(Caveat::without_waypoint);
    let hops = outcome.gateways.iter().map(|passage| &passage.hop).chain([&outcome.path.hop]);
    outcome.reason == reason
        || match reason {
            Reason::AuthorizationDenied => caveats.any(|own| matches!(own, Caveat::AuthorizationPolicy { .. })),
            Reason::TokenRefused => caveats.any(|own| matches!(own, Caveat::UnknownToken { .. })),
            // The facts do not show whether DNS has an address for an endpoint.
            Reason::NoHealthyUpstream => {
                outcome.gateways.is_empty() && hops.flatten().any(|hop| hop.to == HopTarget::Unknown)
            }
            Reason::TlsInTls => hops.flatten().any(|hop| hop.begins == HopBytes::Tls),
            Reason::UpgradeRefused | Reason::GrpcOverHttp1 => {
                outcome.path.http_chain || outcome.path.reaches_envoy() || !outcome.gateways.is_empty()
            }
            _ => false,
        }
}

/// Adds the caveats that are not in the list yet.
pub fn add_new(caveats: &mut Vec<Caveat>, more: impl IntoIterator<Item = Caveat>) {
    let mut listed: rustc_hash::FxHashSet<Caveat> = caveats.iter().cloned().collect();
    for caveat in more {
        // Each of thousands of EnvoyFilters can have a caveat.
        let is_new = match caveat {
            Caveat::Extension { .. } | Caveat::WaypointExtension { .. } => listed.insert(caveat.clone()),
            _ => !caveats.iter().any(|known| caveat.repeats(known)),
        };
        if is_new {
            caveats.push(caveat);
        }
    }
}

/// Returns the steps and the possible outcomes for an [`Explanation`]. Also adds the caveats of the outcomes to
/// `caveats`.
///
/// If the verdict is certain, the returned steps are all steps of the first outcome. Otherwise, they are only the steps
/// that all outcomes share. Outcomes with the same reason and causes are merged into one [`PossibleOutcome`].
///
/// If the client's sockets were not seen, `calls` has every call that the client may have made.
pub fn merge_outcomes(
    index: &Index,
    verdict: &Verdict,
    calls: &[(&Call, &[Outcome])],
    as_of: Ktime,
    caveats: &mut Vec<Caveat>,
) -> (Vec<Step>, Vec<PossibleOutcome>) {
    let all = || calls.iter().flat_map(|(_, outcomes)| *outcomes);
    let first = all().next().map_or(&[][..], |outcome| &outcome.steps);
    let shared = if verdict.candidates.is_empty() { first.len() } else { count_shared_steps(all()) };
    let mut merged: Vec<PossibleOutcome> = Vec::new();
    let next_hop = |passage: &GatewayPassage| passage.hop.as_ref().map(|hop| NextHop::new(index, hop, as_of));
    for (call, outcome, is_only) in
        calls.iter().flat_map(|(call, outcomes)| outcomes.iter().map(|outcome| (*call, outcome, outcomes.len() == 1)))
    {
        add_new(caveats, outcome.caveats.iter().cloned());
        let when = (!is_only).then(|| describe_condition(index, call, outcome, as_of));
        match merged.iter_mut().find(|known| known.reason == outcome.reason && known.causes == outcome.causes) {
            Some(known) => {
                match when {
                    // `call` has only this outcome, so the outcome occurs without any condition.
                    None => known.when.clear(),
                    Some(when) if known.when.is_empty() || known.when.contains(&when) => {}
                    Some(when) if known.when.len() < MAX_CONDITIONS => known.when.push(when),
                    Some(_) => {}
                }
                if known.security != outcome.security {
                    known.security = Security::Unknown;
                }
                known.status = known.status.filter(|_| known.status == outcome.path.proxy_answers);
                let is_split = |step: &Step| matches!(step.route.as_deref(), Some(RouteResult::Split(_)));
                if let (Some(hop), Some(other)) = (&mut known.hop, &outcome.path.hop)
                    && outcome.steps.iter().any(is_split)
                {
                    hop.add_addresses(NextHop::new(index, other, as_of));
                }
                // The routes of a gateway may split the calls among several backends.
                for ((_, hop), other) in known.gateways.iter_mut().zip(&outcome.gateways) {
                    hop.iter_mut().zip(next_hop(other)).for_each(|(hop, other)| hop.merge(other));
                }
            }
            None => merged.push(PossibleOutcome {
                reason: outcome.reason,
                causes: outcome.causes.clone(),
                security: outcome.security,
                when: when.into_iter().collect(),
                steps: outcome.steps.get(shared..).unwrap_or_default().to_vec(),
                hop: outcome.path.hop.as_ref().map(|hop| NextHop::new(index, hop, as_of)),
                status: outcome.path.proxy_answers,
                gateways: outcome.gateways.iter().map(|own| (own.clone(), next_hop(own))).collect(),
            }),
        }
    }
    (first[..shared].to_vec(), merged)
}

fn find_caller(index: &Index, from: &CallSource, as_of: Ktime) -> Result<Caller, ExplainError> {
    match from {
        CallSource::Ip(ip) => Ok(Caller { ip: Some(*ip), identity: index.resolve(ip.to_canonical(), as_of) }),
        CallSource::Pod(key) => {
            let pod = index.pod(key).ok_or_else(|| ExplainError::UnknownPod(key.clone()))?;
            Ok(Caller { ip: pod.ips.first().copied(), identity: Attribution::Pod(PodIdentity::of(pod)) })
        }
    }
}

/// Returns how many steps all outcomes have in common before they differ.
fn count_shared_steps<'o>(mut outcomes: impl Iterator<Item = &'o Outcome>) -> usize {
    let Some(first) = outcomes.next() else { return 0 };
    let count_equal = |other: &Outcome| first.steps.iter().zip(&other.steps).take_while(|(a, b)| a == b).count();
    outcomes.map(count_equal).min().unwrap_or(first.steps.len())
}

impl std::fmt::Display for ExplainError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ExplainError::UnknownPod(key) => write!(f, "pod {key} is not among the facts"),
        }
    }
}

impl Explanation {
    /// Returns the finding about a call that may be delivered.
    pub fn finding(&self) -> Option<(Symptom, &str)> {
        self.caveats.iter().find_map(Caveat::as_finding).filter(|_| self.verdict.class != Class::Rejected)
    }
}

impl NextHop {
    fn merge(&mut self, other: Self) {
        if self.cluster != other.cluster {
            (self.cluster, self.sni) = (None, None);
        }
        self.add_addresses(other);
    }

    fn add_addresses(&mut self, other: Self) {
        self.to.extend(other.to);
        self.to.sort_unstable();
        self.to.dedup();
    }

    fn new(index: &Index, hop: &Hop, as_of: Ktime) -> Self {
        let addresses: &[Endpoint] = match &hop.to {
            HopTarget::OriginalDst(address) => std::slice::from_ref(address),
            HopTarget::OneOf(addresses) => addresses,
            HopTarget::Unknown => &[],
        };
        let sni = match &hop.begins {
            HopBytes::MeshTls { sni, .. } => Some(sni.clone()),
            HopBytes::Tls | HopBytes::Hbone | HopBytes::AsSent => None,
        };
        let with_pod = |address: &Endpoint| (*address, index.pod_at(address.ip, as_of).map(|pod| pod.key.clone()));
        Self { to: addresses.iter().map(with_pod).collect(), cluster: hop.cluster.clone(), sni }
    }
}

/// Describes the condition under which a call has this outcome. If the client's first bytes are unknown, the condition
/// names the bytes that lead to this outcome, such as `the client sends TLS`. If the first bytes are known, the
/// condition names what the proxy does.
fn describe_condition(index: &Index, call: &Call, outcome: &Outcome, as_of: Ktime) -> String {
    if outcome.reason == Reason::NetworkPolicyDenied {
        return "the NetworkPolicies deny the connection to the chosen endpoint".to_owned();
    }
    if has_unknown_bytes(&call.sends) {
        return describe_first_bytes(&outcome.sends);
    }
    if outcome.causes.first() == Some(&Cause::ClientCertificateMissing) {
        return "the client has no certificate that the gateway accepts".to_owned();
    }
    let last = outcome.gateways.last().map_or(outcome.path.hop.as_ref(), |passage| passage.hop.as_ref());
    match last.filter(|_| !outcome.path.ends_at_waypoint()) {
        Some(Hop { to: HopTarget::OneOf(endpoints), .. }) => {
            let names: Vec<String> =
                endpoints.iter().map(|address| describe_endpoint(index, *address, as_of)).collect();
            format!("the proxy chooses {}", names.join(" or "))
        }
        Some(Hop { cluster: Some(cluster), .. }) => format!("the request takes the route to {}", cluster.host),
        Some(_) if outcome.path.enters_waypoint() => "the waypoint forwards the call".to_owned(),
        Some(_) => "the proxy forwards the bytes unchanged".to_owned(),
        None => match (outcome.reason, outcome.path.proxy_answers) {
            (Reason::NoRoute | Reason::NoVirtualHost, _) => "no route matches".to_owned(),
            (_, Some(status)) => format!("the proxy itself answers {status}"),
            (_, None) => "the proxy opens no connection to the destination".to_owned(),
        },
    }
}

fn has_unknown_bytes(sends: &ClientBytes) -> bool {
    matches!(
        sends,
        ClientBytes::Unknown
            | ClientBytes::Http { host: MaybeKnown::Unknown, .. }
            | ClientBytes::Tls { sni: MaybeKnown::Unknown, .. }
    )
}

fn describe_first_bytes(sends: &ClientBytes) -> String {
    match sends {
        ClientBytes::Unknown => "the client sends anything".to_owned(),
        ClientBytes::Nothing => "the client sends nothing first".to_owned(),
        ClientBytes::Other => "the client sends neither HTTP nor TLS".to_owned(),
        ClientBytes::Http { host: MaybeKnown::Known(Some(host)), .. } => {
            format!("the client sends HTTP with Host {host}")
        }
        ClientBytes::Http { .. } => "the client sends HTTP with any other Host".to_owned(),
        ClientBytes::Tls { sni: MaybeKnown::Known(Some(sni)), .. } => format!("the client sends TLS with SNI {sni}"),
        ClientBytes::Tls { .. } => "the client sends TLS".to_owned(),
    }
}

fn describe_endpoint(index: &Index, address: Endpoint, as_of: Ktime) -> String {
    index.pod_at(address.ip, as_of).map_or_else(|| address.to_string(), |pod| format!("{} ({address})", pod.key))
}

/// Returns the mTLS mode of the destination port. Returns `None` for a Service whose endpoints have different modes.
pub fn destination_mtls_mode(index: &Index, to: Endpoint, as_of: Ktime) -> Option<MtlsMode> {
    match index.address_owner(to.ip, as_of) {
        AddressOwner::Pod(pod) => known_mode(index, pod, to.port),
        owner @ (AddressOwner::Service(_) | AddressOwner::Node(_)) => {
            let (service, port) = index.forwarded_port(owner, to.port)?;
            let endpoints = index.endpoints(service, port, as_of);
            let mut modes = endpoints.iter().map(|endpoint| known_mode(index, endpoint.pod?, endpoint.port));
            let first = modes.next()??;
            modes.all(|mode| mode == Some(first)).then_some(first)
        }
        _ => None,
    }
}

/// Returns the mTLS mode of a port, if it is known. An unknown mode is reported separately, in a caveat.
fn known_mode(index: &Index, pod: &Pod, port: u16) -> Option<MtlsMode> {
    pod_mtls_mode(index, pod, port).map(|effective| effective.mode).filter(|mode| *mode != MtlsMode::Unknown)
}

/// Returns a caveat for each unknown part of the mesh configuration.
pub fn find_mesh_caveats(index: &Index) -> Vec<Caveat> {
    // Facts without a control plane may be only the manifests of an application. Istio's defaults are then the best guess.
    let to_caveat = if index.has_control_plane() { Caveat::Gap } else { Caveat::Note };
    index.mesh_doubts().into_iter().map(|text| to_caveat(GapKind::MeshConfig, text)).collect()
}

/// Returns a caveat for each missing fact on which the answer depends.
pub fn find_fact_caveats(index: &Index, call: &Call, as_of: Ktime) -> Vec<Caveat> {
    let mut caveats = find_mesh_caveats(index);
    let source = match &call.from {
        CallSource::Pod(key) => index.pod(key),
        CallSource::Ip(ip) => index.pod_at(ip.to_canonical(), as_of),
    };
    let destination = match index.address_owner(call.to.ip, as_of) {
        AddressOwner::Pod(pod) => Some(pod),
        AddressOwner::Unknown(UnknownReason::AddressNotUnique) => {
            caveats.push(Caveat::Missing(format!("several pods have the address {}", call.to.ip)));
            None
        }
        AddressOwner::Unknown(_) => {
            caveats.push(Caveat::Missing(format!("the pod with the address {} is not among the facts", call.to.ip)));
            None
        }
        _ => None,
    };
    caveats.extend(source.into_iter().chain(destination).filter_map(|pod| find_revision_caveat(index, pod)));
    caveats.dedup();
    caveats
}

/// Returns a caveat if the pod's revision of Istio is unknown.
pub fn find_revision_caveat(index: &Index, pod: &Pod) -> Option<Caveat> {
    if let Some(revision) = index.missing_revision(pod) {
        return Some(Caveat::missing_revision(&pod.key, revision));
    }
    index.is_revision_guessed(pod).then(|| {
        Caveat::Gap(GapKind::MeshConfig, format!(
            "{} names no revision of Istio, and the revisions differ in their mesh configuration; that of {} is assumed",
            pod.key,
            index.main_revision().istiod.revision
        ))
    })
}
