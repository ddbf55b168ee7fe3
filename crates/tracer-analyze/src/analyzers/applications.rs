//! Finds the calls between the members of the applications that the table knows.

use crate::NOW;
use crate::address::{Address, UNKNOWN};
use crate::call::{ANY_PORT, CallDetail, Certainty, Client, Dialled, ImpliedCall};
use crate::chart::ChartWorkload;
use crate::check::FindingCheck;
use crate::evidence::{Evidence, resolve};
use crate::members::{Member, MemberPort};
use crate::report::{AnalysisReport, new_finding};
use std::collections::BTreeMap;
use tracer_api::Finding;
use tracer_apps::{ApplicationPort, Dial, FirstBytes};
use tracer_istio::mesh::capture::captures_inbound;
use tracer_istio::mesh::facts::{Enrolment, InterceptionMode, Pod};
use tracer_istio::net::Endpoint;
use tracer_istio::predict::predict;
use tracer_istio::verdict::sidecar_address::cause_of;
use tracer_istio::verdict::{Class, Reason, reason_text};

/// The largest number of workloads whose calls to one member are simulated.
const MAX_CLIENTS: usize = 16;

pub(super) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let mut clusters: BTreeMap<_, Vec<&Member<'_>>> = BTreeMap::new();
    for member in evidence.members.iter().flatten().filter(|own| !own.meets(&own.entry.unless)) {
        let workload = &evidence.chart.workloads[member.workload];
        clusters
            .entry((workload.namespace(), &member.entry.name, name_cluster(member, workload)))
            .or_default()
            .push(member);
    }
    let mut calls = Vec::new();
    for mut members in clusters.into_values() {
        // A tool can mount the configuration of the servers.
        if members.iter().any(|own| own.has_chosen_roles()) {
            members.retain(|own| own.has_chosen_roles() || own.has_image || own.is_seed);
        }
        let mut learned = BTreeMap::new();
        for port in members[0].entry.peer_ports() {
            let clients: Vec<_> = members.iter().copied().filter(|own| own.takes_part(port, &port.from)).collect();
            for (at, server) in members.iter().enumerate().filter(|(_, own)| own.takes_part(port, &port.to)) {
                let callers = choose_clients(evidence, &clients, (at, server));
                let roles = &server.entry.announce.roles;
                let is_learned = port.learned && (roles.is_empty() || port.to.iter().any(|role| roles.contains(role)));
                if let Some((_, certainty)) = callers.first().filter(|_| is_learned) {
                    learned.insert(at, (port, *certainty));
                }
                calls.extend(
                    callers.into_iter().filter_map(|client| call_member(evidence, client, (server, port), report)),
                );
            }
        }
        for (at, (port, certainty)) in learned {
            report_missing_address(evidence, (members[at], port), certainty, report);
        }
    }
    calls
}

/// Returns a text that is the same for the members of one cluster.
fn name_cluster(member: &Member<'_>, workload: &ChartWorkload<'_>) -> String {
    let seed = member.find_address(&member.entry.seeds).filter(|own| !own.is_pod_ip() && own.host != UNKNOWN);
    let release = || ["app.kubernetes.io/instance", "release"].iter().find_map(|key| workload.pods[0].labels.get(key));
    match seed {
        Some(seed) => format!("seed {}", seed.host),
        None if member.entry.roles.is_empty() => workload.name.clone(),
        None => format!("release {}", release().map_or("", |name| name.as_str())),
    }
}

/// Returns a pod of each workload that calls the server, the surest first. A single pod has no peer until it is scaled.
fn choose_clients<'e>(
    evidence: &Evidence<'e>,
    clients: &[&Member<'_>],
    (at, server): (usize, &Member<'_>),
) -> Vec<(&'e Pod, Certainty)> {
    let rotated = clients.iter().cycle().skip(at % clients.len().max(1)).take(clients.len().min(MAX_CLIENTS));
    let find_pod = |client: &&Member<'_>| {
        let workload = &evidence.chart.workloads[client.workload];
        if client.workload != server.workload {
            return Some((&*workload.pods[0], Certainty::Sure));
        }
        Some((&**workload.pair()?.0, if workload.is_scaled { Certainty::Sure } else { Certainty::Guess }))
    };
    let mut pods: Vec<_> = rotated.filter_map(find_pod).collect();
    pods.sort_by_key(|(_, certainty)| *certainty);
    let has_peers = pods.first().is_some_and(|(_, certainty)| *certainty == Certainty::Sure);
    pods.retain(|(_, certainty)| *certainty == Certainty::Sure || !has_peers);
    pods
}

fn call_member(
    evidence: &Evidence<'_>,
    (client, certainty): (&Pod, Certainty),
    (server, port): (&Member<'_>, &ApplicationPort),
    report: &mut AnalysisReport,
) -> Option<ImpliedCall> {
    let (workload, name) = (&evidence.chart.workloads[server.workload], &server.entry.name);
    let (pod, found) = (&workload.pods[0], server.find_port(port));
    let number = found.number().unwrap_or(ANY_PORT);
    let addresses = find_addresses(evidence, (server, port), number);
    let is_open = !server.is_surely_called(port) || addresses.len() > 1 || matches!(found, MemberPort::Unsure(_));
    let certainty = certainty.max(Certainty::sure_if(!is_open));
    let setting = if let MemberPort::Known(_, setting) = found { setting } else { None };
    let scheme = setting.and_then(|own| Address::parse(&own.word)?.first_bytes(evidence.table));
    let wire = match port.sends? {
        FirstBytes::Http | FirstBytes::Grpc
            if scheme.or_else(|| evidence.find_probed_wire(pod, number)) == Some(FirstBytes::Tls) =>
        {
            FirstBytes::Tls
        }
        wire => wire,
    };
    let ways: Vec<_> = addresses.iter().flat_map(|dialled| Client::of_pod(client).dial(dialled, &[wire], "")).collect();
    let subject = format!("{} runs {name} ({})", workload.name, server.sign);
    let when = if certainty == Certainty::Guess { "with several replicas, " } else { "" };
    let how = if addresses.first()?.host.is_some() { "name" } else { "IP" };
    let doubt = if port.unchecked { " This call is not checked against the application's documentation." } else { "" };
    if matches!(found, MemberPort::Random) {
        let verdict = predict(evidence.index, &ways[0].call, NOW);
        let key = &port.keys.first()?.written;
        let message = format!(
            "{subject}, and {when}other members call its pods by {how}, on a port that is random without {key}.{doubt}"
        );
        let remedy =
            format!("Choose the port with `{key}`, and declare it as TCP in a headless Service that selects the pods.");
        let severity = certainty.max(Certainty::sure_if(!server.container.is_partial)).severity();
        let finding =
            new_finding(severity, FindingCheck::Peers, evidence.chart.describe(&server.place), message, &remedy);
        if verdict.class == Class::Rejected {
            let explanation = "No Service can declare a random port, so a call to it fails.".to_owned();
            let (reason, cause) =
                (verdict.reason.map(|own| own.code().into()), verdict.cause().map(|own| own.code().into()));
            report.add_about(&remedy, Finding { reason, cause, explanation, ..finding });
        }
        return None;
    }
    let place = server
        .values_of(server.entry.announce_keys(port))
        .next()
        .or(setting)
        .map_or(&server.place, |own| &own.place)
        .clone();
    let message = format!("{subject}, and {when}other members call its pods by {how}.{doubt}");
    let call =
        ImpliedCall::new((FindingCheck::Peers, certainty), place, message, workload.name.clone(), ways).about(name);
    Some(ImpliedCall { detail: CallDetail::KnownPort, ..call })
}

/// Returns the addresses by which peers may know the server's first pod. There is none if it announces the loopback.
fn find_addresses(
    evidence: &Evidence<'_>,
    (server, port): (&Member<'_>, &ApplicationPort),
    number: u16,
) -> Vec<Dialled> {
    let pod = &evidence.chart.workloads[server.workload].pods[0];
    let by_ip = Dialled::pod_ip(pod, number);
    let by_name = |host: String| Dialled { host: Some(host), ..by_ip.clone() };
    let announced = server.find_address(server.entry.announce_keys(port));
    let named = announced.as_ref().and_then(|own| resolve(evidence.index, &own.host, &pod.key.namespace));
    match (announced, named) {
        (Some(address), _) if address.is_pod_ip() => vec![by_ip],
        (Some(address), _) if address.host == "localhost" || address.host.starts_with("127.") => Vec::new(),
        (_, Some(named)) if named.is_of_pods() => vec![by_name(format!("{}.{}", pod.key.name, named.host))],
        (_, Some(named)) => {
            let addresses = named.service.addresses.first().filter(|_| named.service.port(number).is_some());
            Vec::from_iter(
                addresses.map(|own| Dialled { host: Some(named.host), to: Endpoint::new(own.addr(), number) }),
            )
        }
        (Some(address), _) if address.host.contains(UNKNOWN) => {
            evidence.find_own_name(pod).map(by_name).into_iter().chain([by_ip.clone()]).collect()
        }
        _ if port.by == Some(Dial::Ip) => vec![by_ip],
        _ => Vec::from_iter(evidence.find_own_name(pod).map(by_name)),
    }
}

/// Adds a finding if peers take the member's address from a connection, where they see that of the sidecar.
fn report_missing_address(
    evidence: &Evidence<'_>,
    (member, port): (&Member<'_>, &ApplicationPort),
    certainty: Certainty,
    report: &mut AnalysisReport,
) {
    let (entry, workload) = (member.entry, &evidence.chart.workloads[member.workload]);
    let (Some(flag), Enrolment::Sidecar(proxy)) = (&entry.announce.needs, &*workload.pods[0].enrolment) else { return };
    let is_captured = member.find_port(port).number().is_some_and(|number| captures_inbound(&proxy.capture, number));
    if proxy.capture.mode != InterceptionMode::Redirect
        || !is_captured
        || member.values_of(&entry.announce.keys).next().is_some()
    {
        return;
    }
    let (reason, cause) = (Reason::SidecarAddressDialled, cause_of(entry));
    let message = format!("{} runs {} ({}), and announces no address.", workload.name, entry.name, member.sign);
    let remedy =
        format!("Set the variable POD_IP from the field status.podIP, and start the server with `{flag} $(POD_IP)`.");
    let severity = certainty.max(Certainty::sure_if(!member.container.is_partial && !port.unchecked)).severity();
    let finding = Finding {
        reason: Some(reason.code().into()),
        cause: cause.map(|cause| cause.code().into()),
        explanation: reason_text(reason, cause).explanation.to_owned(),
        ..new_finding(severity, FindingCheck::Peers, evidence.chart.describe(&member.place), message, &remedy)
    };
    report.add_about(&entry.name, finding);
}
