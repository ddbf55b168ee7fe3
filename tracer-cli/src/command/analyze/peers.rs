//! Finds the calls between the pods of one workload, by IP and by the pods' own names.

use super::call::{Client, Dialled, ImpliedCall, WireProtocol, guess_wires, is_metrics_port, pod_ip};
use super::chart::{Chart, ChartWorkload, Place, text};
use super::report::{AnalysisReport, new_finding};
use super::settings::Settings;
use crate::command::facts::NOW;
use std::collections::BTreeMap;
use std::rc::Rc;
use tracer_api::{Finding, Severity};
use tracer_istio::mesh::facts::{ObjectKey, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Endpoint;
use tracer_istio::predict::predict;
use tracer_istio::verdict::Class;

/// A port that stands for any undeclared one.
const ANY_PORT: u16 = 61001;

/// The port at which an Erlang node asks another pod for its distribution port.
const EPMD_PORT: u16 = 4369;

/// Parts of the keys with which a pod passes its address to other pods.
const ADVERTISING_KEYS: [&str; 18] = [
    "node-ip",
    "advertis",
    "announce",
    "broadcast",
    "publish",
    "public",
    "seed",
    "peer",
    "member",
    "cluster",
    "gossip",
    "join",
    "nodename",
    "node-name",
    "release-node",
    "node-addr",
    "instance-addr",
    "canonical-host",
];

/// Parts of the names of the ports on which peers call each other.
const PEER_PORTS: [&str; 20] = [
    "peer",
    "gossip",
    "raft",
    "cluster",
    "transport",
    "election",
    "follower",
    "quorum",
    "intra",
    "internode",
    "interbroker",
    "serf",
    "member",
    "epmd",
    "dist",
    "jgroups",
    "hazelcast",
    "remoting",
    "replication",
    "galera",
];

/// The pod's IP in a setting of a workload.
pub(super) struct Advertised {
    /// The key as it is written.
    pub(super) key: Rc<str>,
    pub(super) place: Place,
    /// Empty if the settings name no port.
    pub(super) ports: Vec<u16>,
    pub(super) wire: Option<WireProtocol>,
    /// Whether the key shows that other pods get the address.
    pub(super) is_certain: bool,
    /// Whether the key shows that the pod only listens on the address, or labels its telemetry with it.
    is_local: bool,
    /// Whether the address is in the name of an Erlang node, such as `app@10.0.0.5`.
    is_erlang_node: bool,
}

/// Returns the settings with the pod's IP, for each workload.
pub(super) fn find_advertised(settings: &[Settings]) -> Vec<Vec<Advertised>> {
    let of_workload = |settings: &Settings| {
        let ports = settings.ports_by_stem();
        let mut all: Vec<Advertised> = Vec::new();
        for (setting, address) in settings.addresses().filter(|(_, address)| address.is_pod_ip()) {
            let is_local = setting.has_key(&["listen", "bind", "k8s-", "otel"]) && !setting.has_key(&["advertis"]);
            let mut own = address.effective_ports();
            if own.is_empty() {
                own.extend(setting.stem().and_then(|stem| ports.get(stem)));
            }
            let is_erlang_node = own.is_empty() && setting.word.contains('@') && address.scheme.is_empty();
            own.extend(is_erlang_node.then_some(EPMD_PORT));
            let is_certain = (is_erlang_node || setting.has_key(&ADVERTISING_KEYS)) && !is_local;
            if all.len() < 64
                && !all
                    .iter()
                    .any(|known| (&known.ports, known.is_certain, known.is_local) == (&own, is_certain, is_local))
            {
                let (key, place, wire) =
                    (setting.written_key.clone(), setting.place.clone(), WireProtocol::of_scheme(&address.scheme));
                all.push(Advertised {
                    key,
                    place,
                    ports: own,
                    wire: wire.or(is_erlang_node.then_some(WireProtocol::Tcp)),
                    is_certain,
                    is_local,
                    is_erlang_node,
                });
            }
        }
        all
    };
    settings.iter().map(of_workload).collect()
}

/// A port on which the pods of a workload may call each other.
struct PeerPort {
    place: Place,
    /// The name, if it shows that the port is for peers.
    peer_name: Option<String>,
}

pub(super) fn find_calls(
    chart: &Chart<'_>,
    index: &Index,
    advertised: &[Vec<Advertised>],
    report: &mut AnalysisReport,
) -> Vec<ImpliedCall> {
    let mut calls = Vec::new();
    for (workload, advertised) in chart.workloads.iter().zip(advertised) {
        if workload.pair().is_some() {
            let ports = find_ports(chart, index, workload);
            if ports.is_empty() && advertised.iter().all(|own| own.ports.is_empty()) {
                report_unknown_port(chart, index, workload, advertised, report);
            }
            let has_distribution =
                ports.values().filter_map(|port| port.peer_name.as_ref()).any(|name| name.contains("dist"));
            if let Some(node) = advertised.iter().find(|own| own.is_erlang_node && own.is_certain && !has_distribution)
            {
                let message = format!(
                    "{} runs Erlang nodes ({}), which call each other on a random port unless it is set.",
                    workload.name, node.key
                );
                let remedy = "Set inet_dist_listen_min and inet_dist_listen_max to one port, and declare it as tcp-dist in a headless Service.";
                report.add(new_finding(Severity::Hint, "peers", chart.describe(&node.place), message, remedy));
            }
            calls.extend(advertised.iter().flat_map(|own| follow_advertised(chart, index, workload, &ports, own)));
            calls.extend(find_possible_calls(chart, index, workload, &ports, advertised));
        }
    }
    calls
}

/// Adds a finding if the pods advertise their IP, and fail on any port because the manifests declare none.
fn report_unknown_port(
    chart: &Chart<'_>,
    index: &Index,
    workload: &ChartWorkload<'_>,
    advertised: &[Advertised],
    report: &mut AnalysisReport,
) {
    let (Some(own), Some((client, server))) = (advertised.iter().find(|own| own.is_certain), workload.pair()) else {
        return;
    };
    let ways = Client::of_pod(client).dial(&Dialled::pod_ip(server, ANY_PORT), &[WireProtocol::Tcp], "");
    let verdict = predict(index, &ways[0].call, NOW);
    if !matches!(verdict.class, Class::Rejected | Class::Undetermined) {
        return;
    }
    let message = format!(
        "{} advertises its pod IP ({}), but the manifests declare no port on which its pods call each other.",
        workload.name, own.key
    );
    // This is a hint, because a policy or an annotation may make an exception for the real port.
    let remedy =
        "Declare that port in the container and in a headless Service that selects the pods, and analyze again.";
    report.add(Finding {
        reason: verdict.reason.map(|reason| reason.code().into()),
        cause: verdict.cause().map(|cause| cause.code().into()),
        explanation: "A call to an undeclared port of these pods fails.".to_owned(),
        ..new_finding(Severity::Hint, "peers", chart.describe(&own.place), message, remedy)
    });
}

/// Returns the ports of the containers and of the Services, without those for monitoring.
fn find_ports(chart: &Chart<'_>, index: &Index, workload: &ChartWorkload<'_>) -> BTreeMap<u16, PeerPort> {
    let of_containers = workload.ports.iter().map(|port| (port.number, port.name, port.place.clone()));
    let mut services: Vec<_> = index.services_with_endpoint(pod_ip(&workload.pods[0])).collect();
    services.sort_by_key(|(service, port, _)| (&service.key, port.number));
    let of_services = services.into_iter().filter(|(_, port, _)| port.transport == Transport::Tcp).take(64);
    let of_services = of_services.map(|(service, port, target)| {
        let object = chart.find("Service", &service.key.namespace, &service.key.name);
        (target, port.name.as_str(), object.map_or_else(|| workload.place(""), |at| Place::new(at, "/spec/ports")))
    });
    let all: Vec<(u16, &str, Place)> = of_containers.chain(of_services).collect();
    let mut ports = BTreeMap::new();
    for (number, _, place) in &all {
        let names = || all.iter().filter(|other| other.0 == *number).map(|other| other.1);
        let peer_name =
            names().find(|name| PEER_PORTS.iter().any(|part| name.contains(part)) && !is_metrics_port(name));
        if peer_name.is_some() || !names().any(is_metrics_port) {
            let peer_name = peer_name.map(|name| tracer_text::phrase(name).into_owned());
            ports.entry(*number).or_insert_with(|| PeerPort { place: place.clone(), peer_name });
        }
    }
    ports
}

/// Returns the calls to an IP that the pods pass to each other.
fn follow_advertised(
    chart: &Chart<'_>,
    index: &Index,
    workload: &ChartWorkload<'_>,
    ports: &BTreeMap<u16, PeerPort>,
    advertised: &Advertised,
) -> Vec<ImpliedCall> {
    let Some((client, server)) = workload.pair().filter(|_| advertised.is_certain) else { return Vec::new() };
    let of_peers: Vec<u16> =
        ports.iter().filter(|(_, port)| port.peer_name.is_some()).map(|(number, _)| *number).collect();
    // Each inner list has the ports of which at least one is called.
    let choices: Vec<Vec<u16>> = match (&advertised.ports[..], &of_peers[..]) {
        ([], []) => vec![ports.keys().copied().collect()],
        ([], known) | (known, _) => known.iter().map(|port| vec![*port]).collect(),
    };
    let is_guess = advertised.ports.is_empty() && of_peers.is_empty();
    let doubt = if is_guess { " The manifests do not say on which port, so the declared ones are tried." } else { "" };
    let consequence =
        if workload.is_scaled { "so its pods call" } else { "so with several replicas its pods will call" };
    let call = |choice: Vec<u16>| {
        let ways = choice.into_iter().flat_map(|port| {
            let wires = advertised.wire.map_or_else(|| guess_wires(chart, index, server, port), |wire| vec![wire]);
            Client::of_pod(client).dial(&Dialled::pod_ip(server, port), &wires, "")
        });
        ImpliedCall {
            check: "peers",
            is_certain: workload.is_scaled,
            place: advertised.place.clone(),
            message: format!(
                "{} advertises its pod IP ({}), {consequence} each other by IP.{doubt}",
                workload.name, advertised.key
            ),
            server: workload.name.clone(),
            ways: ways.collect(),
        }
    };
    choices.into_iter().map(call).collect()
}

/// Returns the calls that the shape of the workload suggests: a StatefulSet, a headless Service, a port for peers, or
/// a pod that is given its IP.
fn find_possible_calls(
    chart: &Chart<'_>,
    index: &Index,
    workload: &ChartWorkload<'_>,
    ports: &BTreeMap<u16, PeerPort>,
    advertised: &[Advertised],
) -> Vec<ImpliedCall> {
    let Some((client, server)) = workload.pair().filter(|_| workload.is_scaled) else { return Vec::new() };
    let services = || index.services_with_endpoint(pod_ip(server));
    let may_advertise = advertised.iter().any(|own| own.is_certain)
        || !advertised.is_empty() && !advertised.iter().any(|own| own.is_local);
    let is_stateful = workload.kind == "StatefulSet";
    let may_have_peers = is_stateful || may_advertise || services().any(|(service, ..)| service.is_headless());
    let subdomain = tracer_text::object_name(text(&chart.objects[workload.object].value["spec"]["serviceName"]));
    let governing = ObjectKey { namespace: workload.namespace().clone(), name: subdomain };
    let governing = services().find(|(service, ..)| service.key == governing && service.is_headless());
    let own_name = governing.map(|(service, ..)| format!("{}.{}", server.key.name, service.hostname));
    let call = |(number, port): (&u16, &PeerPort)| {
        let mut addresses = vec![Dialled::pod_ip(server, *number)];
        addresses.extend(own_name.clone().map(|host| Dialled { host: Some(host), ..Dialled::pod_ip(server, *number) }));
        // Some charts give each pod a Service of its own.
        let own_service = services().find(|(service, _, target)| {
            target == number && !service.selector.selects(&client.labels) && !service.addresses.is_empty()
        });
        addresses.extend(own_service.map(|(service, port, _)| Dialled {
            host: Some(service.hostname.to_string()),
            to: Endpoint::new(service.addresses[0].addr(), port.number),
        }));
        let wires = guess_wires(chart, index, server, *number);
        let (place, message) = match &port.peer_name {
            Some(name) => {
                (port.place.clone(), format!("{} has several pods and a port for peers ({name}).", workload.name))
            }
            None => (workload.place(""), format!("The pods of {} may call each other.", workload.name)),
        };
        ImpliedCall {
            check: "peers",
            is_certain: is_stateful && port.peer_name.is_some(),
            place,
            message,
            server: workload.name.clone(),
            ways: addresses.iter().flat_map(|dialled| Client::of_pod(client).dial(dialled, &wires, "")).collect(),
        }
    };
    ports.iter().filter(|(_, port)| may_have_peers || port.peer_name.is_some()).map(call).collect()
}
