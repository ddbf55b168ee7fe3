//! The faults that a proxy reports of itself, and its disagreements with the objects (`docs/proxies.md#faults`).

use super::Inquiry;
use super::hearing::{AskedProxy, Hearing};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;
use std::net::IpAddr;
use tracer_api::{Gap, Problem, SurveyedService, WhyAnswer, Witness, WitnessNote};
use tracer_istio::gap::GapKind;
use tracer_istio::net::Name;
use tracer_proxy::{CertificateRole, ConfigKind, ControlPlaneLink, ProxyRole, ProxyState};

/// The time that istiod may take to send a change to a proxy.
const PUSH_DELAY: SignedDuration = SignedDuration::from_secs(15);
/// The time by which the user's clock may be behind that of a certificate's issuer.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// A kind of fault. The codes are public, like those of reasons.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FaultKind {
    code: &'static str,
    remedy: &'static str,
}

const CUT_OFF: FaultKind = FaultKind {
    code: "proxy-cut-off",
    remedy: "Check that istiod runs, and that the pod can reach its port 15012. The proxy needs no restart, and a new one would get no configuration.",
};
const REFUSED: FaultKind = FaultKind {
    code: "proxy-config-refused",
    remedy: "Correct or remove the object that causes this error, which is often an EnvoyFilter. Do not restart the proxy before: a new one lacks what this one has kept.",
};
const EXPIRED: FaultKind = FaultKind {
    code: "proxy-certificate-expired",
    remedy: "Renew the certificate: a server's in its Secret, and a workload's by repairing the proxy's connection to istiod.",
};
const DIFFERS: FaultKind = FaultKind {
    code: "proxy-config-differs",
    remedy: "Ask again in a few seconds. If it stays, compare with `istioctl proxy-status`, and read istiod's log.",
};

struct ProxyFault {
    kind: FaultKind,
    /// The thing at fault, such as `istiod` or `listener 0.0.0.0_8443`.
    object: String,
    /// A sentence without its subject, which is the proxy.
    says: String,
    since: Option<Timestamp>,
    /// The hosts of a server's certificate. Such a fault explains no answer of the gateway.
    hosts: Vec<Name>,
}

/// Adds a problem for each fault, and returns the gaps that follow from them.
pub(super) fn add_faults(inquiry: Inquiry<'_>, hearing: &Hearing, answer: &mut WhyAnswer) -> Vec<Gap> {
    let Some(now) = inquiry.present else { return Vec::new() };
    let mut problems: Vec<Problem> = Vec::new();
    for proxy in &hearing.proxies {
        let Ok(state) = &proxy.report.state else { continue };
        let mut faults = find_own_faults(inquiry, proxy, state, now);
        let notes = describe_doubts(state, now).map(|says| format!("{} {says}", proxy.name()));
        answer.witnesses.extend(notes.map(|says| WitnessNote { witness: Witness::ProxyState, heard: false, says }));
        if let Some((object, says)) = find_disagreement(inquiry, (hearing, &answer.troubles), proxy, state, now) {
            // A fault explains the disagreement.
            match faults.iter_mut().find(|fault| fault.kind != EXPIRED) {
                Some(fault) => fault.says = format!("{} It {says}", fault.says),
                None => faults.push(ProxyFault { kind: DIFFERS, object, says, since: None, hosts: Vec::new() }),
            }
        }
        for fault in faults {
            match problems
                .iter_mut()
                .find(|own| own.reason.as_deref() == Some(fault.kind.code) && own.to == fault.object)
            {
                Some(known) => {
                    known.from.extend((!known.from.contains(&proxy.workload)).then(|| proxy.workload.clone()));
                }
                None => problems.push(to_problem(fault, proxy, now)),
            }
        }
    }
    let names: BTreeSet<&str> = problems.iter().flat_map(|own| &own.from).map(String::as_str).collect();
    let says = format!(
        "the objects do not describe what the proxy of {} does",
        names.into_iter().collect::<Vec<_>>().join(", ")
    );
    let gaps = (!problems.is_empty()).then(|| Gap::new(GapKind::Proxy, says));
    answer.troubles.extend(problems);
    gaps.into_iter().collect()
}

/// Describes the states that may be faults, in sentences without their subject.
fn describe_doubts(state: &ProxyState, now: Timestamp) -> impl Iterator<Item = String> {
    let earlier =
        state.refused_earlier.iter().max_by_key(|own| own.error.is_some()).filter(|_| state.refused.is_empty());
    let earlier = earlier.map(|own| {
        format!(
            "has refused an earlier update of a {}, which may be repaired{}",
            name_kind(own.kind),
            quote(own.error.as_deref())
        )
    });
    let waiting = state
        .warming
        .iter()
        .filter_map(|own| Some((own, own.since.filter(|since| now.duration_since(*since) > PUSH_DELAY)?)));
    let waiting = waiting.max_by_key(|(own, _)| own.kind).map(|(own, since)| {
        format!("has waited for its {} {} since {since:.0}, and does not use it yet", name_kind(own.kind), own.name)
    });
    let is_unknown = state.control_plane == ControlPlaneLink::Unknown;
    earlier.into_iter().chain(waiting).chain(is_unknown.then(|| "does not show that istiod answers it".to_owned()))
}

fn name_kind(kind: ConfigKind) -> &'static str {
    match kind {
        ConfigKind::Listener => "listener",
        ConfigKind::Cluster => "cluster",
        ConfigKind::Route => "route",
        ConfigKind::Secret => "secret",
    }
}

fn quote(error: Option<&str>) -> String {
    error.map_or_default(|error| format!(": `{error}`"))
}

fn find_own_faults(inquiry: Inquiry<'_>, proxy: &AskedProxy, state: &ProxyState, now: Timestamp) -> Vec<ProxyFault> {
    let mut faults = Vec::new();
    if let ControlPlaneLink::Disconnected { since, error } = &state.control_plane {
        let says = format!(
            "is cut off from istiod, so it gets no new endpoints, routes or certificates{}.",
            quote(error.as_deref())
        );
        faults.push(ProxyFault { kind: CUT_OFF, object: "istiod".to_owned(), says, since: *since, hosts: Vec::new() });
    }
    if let Some(refused) = state.refused.first() {
        let kind = name_kind(refused.kind);
        let object = refused.name.as_ref().map_or_else(|| format!("a {kind}"), |name| format!("{kind} {name}"));
        let says = format!(
            "has refused its configuration for {object}, and keeps the older one, if any{}.",
            quote(refused.error.as_deref())
        );
        faults.push(ProxyFault { kind: REFUSED, object, says, since: refused.time, hosts: Vec::new() });
    }
    for certificate in state.certificates.iter().flatten() {
        let (since, lack) = match certificate.valid_from.filter(|from| from.duration_since(now) > MAX_SKEW) {
            // A bundle may have its next authority in advance.
            Some(_) if certificate.role == CertificateRole::Root => continue,
            Some(from) => (None, format!("is valid only from {from:.0}")),
            None if certificate.expires < now => {
                (Some(certificate.expires), format!("expired at {:.0}", certificate.expires))
            }
            None => continue,
        };
        // A gateway also has the certificates of other sites, and the authorities of their clients.
        let secret = certificate
            .secret
            .strip_suffix("-cacert")
            .filter(|_| certificate.role == CertificateRole::Root && inquiry.tls_gateways.contains(&proxy.workload));
        let mut all = state.certificates.iter().flatten();
        let of_site = secret.and_then(|secret| all.find(|own| own.secret == secret)).unwrap_or(certificate);
        let has_host = |host: &str| {
            let wildcard = host.split_once('.').map(|(_, domain)| format!("*.{domain}"));
            of_site.names.iter().any(|name| name == host || wildcard.as_deref() == Some(name))
        };
        let is_asked = inquiry.subject.includes(&proxy.workload) || inquiry.subject.host().is_some_and(has_host);
        if of_site.role != CertificateRole::Server || is_asked {
            let object = format!("certificate {}", certificate.secret);
            let says = format!("uses the {object}, which {lack}.");
            let hosts = certificate.names.iter().filter(|_| certificate.role == CertificateRole::Server).take(3);
            faults.push(ProxyFault { kind: EXPIRED, object, says, since, hosts: hosts.cloned().collect() });
        }
    }
    faults
}

/// Returns the first route or Service that the proxy has otherwise than the objects, with a sentence.
fn find_disagreement(
    inquiry: Inquiry<'_>,
    (hearing, problems): (&Hearing, &[Problem]),
    proxy: &AskedProxy,
    state: &ProxyState,
    now: Timestamp,
) -> Option<(String, String)> {
    let survey = inquiry.survey;
    if survey.changes.iter().any(|change| now.duration_since(change.time) < PUSH_DELAY) {
        return None;
    }
    let routes = survey
        .routes
        .iter()
        .filter(|route| route.gateway.full_name() == proxy.workload && route.url.starts_with("http"));
    for route in routes.filter(|route| route.fault.is_none() && proxy.pod.role == ProxyRole::Gateway) {
        let mut hosts = state.hosts.iter().flatten();
        let Some(loaded) = hosts.find(|own| route.gateway.host.as_deref() == Some(&own.host)) else { continue };
        let clusters =
            || loaded.virtual_hosts.iter().flat_map(|own| &own.clusters).filter_map(|own| own.service.as_ref());
        if let Some(missing) = route.clusters.iter().find(|wanted| clusters().all(|own| own != *wanted)) {
            let says = format!("has no route from {} to {missing}, which {} describes.", loaded.host, route.object);
            return Some((format!("route {}", loaded.host), says));
        }
    }
    // A proxy that never calls a Service may lack its endpoints on purpose, as with `internalTrafficPolicy: Local`.
    let is_called = |service: &SurveyedService| {
        let mut routes = survey.routes.iter().filter(|route| route.gateway.full_name() == proxy.workload);
        let mut tracks = problems.iter().flat_map(|problem| &problem.tracks);
        routes.any(|route| route.clusters.contains(&service.host))
            || tracks.any(|track| track.client == proxy.workload && track.servers.contains(&service.name))
    };
    survey.services.iter().filter(|service| !service.endpoints.is_empty() && is_called(service)).find_map(|service| {
        // The pods were listed later, and one may have become ready meanwhile.
        let pods = hearing.pods.get(&service.name).into_iter().flatten();
        let is_ready =
            |ip: &IpAddr| service.endpoints.contains(ip) || pods.clone().any(|pod| pod.is_ready && pod.ip == Some(*ip));
        let loaded = state.services.as_ref().ok()?.iter().find(|own| own.host == service.host)?;
        let whole = || loaded.clusters.iter().filter(|cluster| cluster.name.subset.is_none());
        // An endpoint without an address is a tunnel. A proxy without the cluster may be meant to lack it.
        let addresses: Option<Vec<_>> =
            whole().flat_map(|own| &own.endpoints).map(|own| Some(own.address?.ip())).collect();
        let addresses = addresses.filter(|all| whole().next().is_some() && !all.iter().any(is_ready))?;
        let own = addresses.first().map_or_else(|| "no endpoint".to_owned(), |ip| format!("the endpoint {ip}"));
        let says = format!(
            "has {own} for {}, and none of its ready ones, such as {}.",
            service.name,
            service.endpoints.first()?
        );
        Some((format!("svc/{}", service.name), says))
    })
}

fn to_problem(
    ProxyFault { kind, object, says, since, hosts }: ProxyFault,
    proxy: &AskedProxy,
    now: Timestamp,
) -> Problem {
    Problem {
        witnesses: [Witness::ProxyState].into(),
        hidden_by_retries: Some(false),
        class: "undetermined".into(),
        reason: Some(kind.code.into()),
        scope: Problem::PROXY_SCOPE.into(),
        traffic: "app".into(),
        from: vec![proxy.workload.clone()],
        to: object,
        hosts,
        first: since.unwrap_or(now).min(now),
        last: now,
        explanation: format!("The proxy of {} {says}", proxy.name()),
        remedy: kind.remedy.to_owned(),
        ..Problem::default()
    }
}
