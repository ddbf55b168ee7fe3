//! Finds the calls that every Service invites: from a client in the mesh, by the Service's name.

use crate::NOW;
use crate::call::{
    Certainty, Client, Dialled, ImpliedCall, MESHED_CLIENT, assumed_client, first_bytes_of, is_metrics_port,
};
use crate::chart::{Chart, Place, describe_object, describe_workload, items, pod_ip, text};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::report::{AnalysisReport, new_finding};
use std::collections::HashMap;
use tracer_api::Severity;
use tracer_apps::FirstBytes;
use tracer_istio::assumed::OUTSIDE_ADDRESS;
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::proxy_scope::ProxyScope;
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::Endpoint;
use tracer_istio::walk::outcome::CallSource;

pub(super) const NAME_THE_PORT: &str = "Give the container's port this name, or change the Service's targetPort.";

/// Returns a sentence if the Service selects a workload of the manifests that lacks the named `targetPort`.
pub(super) fn describe_missing_target(chart: &Chart<'_>, service: &RegistryService, port: u16) -> Option<String> {
    let target = service.port(port)?.target_name.as_ref()?;
    let workload = chart
        .workloads
        .iter()
        .filter(|_| !service.selector.is_empty())
        .find(|own| *own.namespace() == service.key.namespace && service.selector.selects(&own.pods[0].labels))?;
    Some(format!(
        "Port {port} of Service {} has the targetPort {target}, but {} has no port with this name.",
        service.key, workload.name
    ))
}

pub(super) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let Evidence { chart, index, .. } = *evidence;
    let mut calls = Vec::new();
    for (at, object) in chart.objects.iter().enumerate().filter(|(_, object)| object.kind() == "Service") {
        let key = ObjectKey { namespace: object.namespace().into(), name: object.name().into() };
        let Some(service) = index.service(&key).filter(|service| !service.selector.is_empty()) else { continue };
        for port in service.ports.iter().filter(|port| port.transport == Transport::Tcp) {
            let endpoints = index.endpoints(service, port, NOW);
            let Some((server, target)) = endpoints.iter().find_map(|own| Some((own.pod?, own.port))) else {
                if let Some(why) = describe_missing_target(chart, service, port.number) {
                    // Charts often declare the ports of features that are turned off.
                    let is_all = service.ports.iter().all(|own| index.endpoints(service, own, NOW).is_empty());
                    report.add(new_finding(
                        if is_all { Severity::Hint } else { Severity::Guess },
                        FindingCheck::Service,
                        chart.describe(&Place::new(at, "/spec/ports")),
                        why,
                        NAME_THE_PORT,
                    ));
                    continue;
                }
                let sentence = "no pod of the manifests or facts serves these ports of Services";
                report.add_note(sentence, &format!("{key}:{}", port.number));
                continue;
            };
            // Another pod of the server stands for a client in its namespace.
            let client = chart.find_workload(server).and_then(|at| chart.workloads[at].pods.last());
            let is_meshed = matches!(*server.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_));
            let Some(client) = client else { continue };
            let wires = evidence.guess_wires(server, target);
            // Most ports of a headless Service are for peers. One on which the server sends first can stall any client.
            let to = match service.addresses.first() {
                Some(address) => Endpoint::new(address.addr(), port.number),
                None if wires == [FirstBytes::ServerFirst] && client.key != server.key => {
                    Endpoint::new(pod_ip(server), target)
                }
                None => continue,
            };
            if !is_meshed || is_metrics_port(&port.name) {
                continue;
            }
            // A server need not import its own Service.
            let is_visible = ProxyScope::new(index, client, NOW).can_see(service) || service.export_to.is_some();
            let client = Client::in_mesh(CallSource::Pod(if is_visible {
                client.key.clone()
            } else {
                assumed_client(MESHED_CLIENT)
            }));
            // The client is an endpoint too. Its call to itself would hide a policy that closes the tunnel of ambient mode.
            let dialled = match *server.enrolment {
                Enrolment::Ambient(_) => Dialled::pod_ip(server, target),
                _ => Dialled { host: Some(service.hostname.to_string()), to },
            };
            calls.push(
                ImpliedCall::new(
                    (FindingCheck::Service, Certainty::Likely),
                    Place::new(at, "/spec/ports"),
                    format!("Clients will call {}.", describe_object(object)),
                    describe_workload(server),
                    client.dial(&dialled, &wires, ""),
                )
                .about(format!("port {target}")),
            );
        }
    }
    if report.seen.is_some() {
        calls.extend(find_entry_calls(chart, index));
    }
    calls
}

/// Returns a call to each host of a ServiceEntry. It shows whether a change closes this way out of the mesh.
fn find_entry_calls(chart: &Chart<'_>, index: &Index) -> Vec<ImpliedCall> {
    let mut calls = Vec::new();
    let sidecars = chart
        .workloads
        .iter()
        .map(|workload| &workload.pods[0])
        .filter(|pod| matches!(*pod.enrolment, Enrolment::Sidecar(_)));
    let by_namespace: HashMap<_, _> = sidecars.rev().map(|pod| (&pod.key.namespace, pod)).collect();
    for (at, object) in chart.objects.iter().enumerate().filter(|(_, object)| object.kind() == "ServiceEntry") {
        let entries = items(&object.value["spec"]["hosts"]).flat_map(|host| index.services_named(text(host)));
        for entry in entries.filter(|entry| {
            entry.mesh_external && (&*entry.key.namespace, &*entry.key.name) == (object.namespace(), object.name())
        }) {
            let mut clients = by_namespace
                .get(&entry.key.namespace)
                .copied()
                .into_iter()
                .chain(index.known_pod(&assumed_client(MESHED_CLIENT)));
            let Some(client) = clients.find(|pod| ProxyScope::new(index, pod, NOW).can_see(entry)) else { continue };
            let ip = entry.addresses.first().map_or(OUTSIDE_ADDRESS, ipnet::IpNet::addr);
            for port in entry.ports.iter().filter(|port| !port.is_datagram()) {
                let dialled = Dialled {
                    host: Some(entry.hostname.replacen('*', "any-host", 1)),
                    to: Endpoint::new(ip, port.number),
                };
                let wire = first_bytes_of(port.protocol).unwrap_or(FirstBytes::Tcp);
                calls.push(ImpliedCall::new(
                    (FindingCheck::Egress, Certainty::Likely),
                    Place::new(at, "/spec/hosts"),
                    format!("Clients will call the hosts of {}.", describe_object(object)),
                    entry.hostname.to_string(),
                    Client::in_mesh(CallSource::Pod(client.key.clone())).dial(&dialled, &[wire], ""),
                ));
            }
        }
    }
    calls
}
