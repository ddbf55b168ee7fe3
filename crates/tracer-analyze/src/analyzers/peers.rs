//! Finds the calls between the pods of applications that the table does not know, from the addresses that they
//! advertise and from the names of their ports.

use crate::NOW;
use crate::call::{ANY_PORT, Certainty, Client, Dialled, ImpliedCall, is_metrics_port};
use crate::chart::{ChartWorkload, Place, items, pod_ip, port_number, split_image};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::report::{AnalysisReport, new_finding};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tracer_api::{Finding, Severity};
use tracer_apps::FirstBytes;
use tracer_istio::mesh::facts::{Pod, Transport};
use tracer_istio::net::Endpoint;
use tracer_istio::predict::predict;
use tracer_istio::verdict::Class;

/// The largest number of addresses and of ports of one workload that are followed.
const MAX_FOLLOWED: usize = 64;

/// Parts of the keys with which a pod passes its address to other pods.
const ADVERTISING_KEYS: [&str; 17] = [
    "nodeip",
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
    "releasenode",
    "nodeaddr",
    "instanceaddr",
    "canonicalhost",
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
pub(super) struct Advertised<'e> {
    /// The key as it is written.
    pub(super) key: &'e str,
    pub(super) place: &'e Place,
    /// Empty if the settings name no port.
    pub(super) ports: Vec<u16>,
    pub(super) wire: Option<FirstBytes>,
    /// Whether the key shows that other pods get the address.
    pub(super) is_certain: bool,
    /// Whether the key shows that the pod only listens on the address, or labels its telemetry with it.
    is_local: bool,
}

/// A port on which the pods of a workload may call each other.
struct PeerPort {
    place: Place,
    /// The name or the key, if it shows that the port is for peers.
    peer_name: Option<String>,
}

/// A workload, and the pods that may be its peers.
struct PeerSearch<'s> {
    evidence: &'s Evidence<'s>,
    workload: &'s ChartWorkload<'s>,
    advertised: &'s [Advertised<'s>],
    ports: BTreeMap<u16, PeerPort>,
    clients: Vec<&'s Pod>,
    /// Whether the manifests run these clients. Otherwise, they are the replicas that scaling would add.
    has_peers: bool,
}

/// Returns the settings with the pod's IP in the workload at position `at`.
pub(super) fn find_advertised<'e>(evidence: &Evidence<'e>, at: usize) -> Vec<Advertised<'e>> {
    let mut all: Vec<Advertised<'e>> = Vec::new();
    for (setting, address) in evidence.settings[at].addresses().filter(|(_, address)| address.is_pod_ip()) {
        let is_local = setting.has_key(&["listen", "bind", "k8s-", "otel"]) && !setting.has_key(&["advertis"]);
        let mut ports = address.effective_ports(evidence.table);
        ports.extend(setting.port.filter(|_| ports.is_empty()));
        let is_certain = setting.has_path(&ADVERTISING_KEYS) && !is_local;
        let is_new = all.iter().all(|own| (&own.ports, own.is_certain, own.is_local) != (&ports, is_certain, is_local));
        if all.len() < MAX_FOLLOWED && is_new && !(ports.is_empty() && evidence.has_known_peers(at, setting.container))
        {
            let (key, place, wire) = (&setting.key.written, &setting.place, address.first_bytes(evidence.table));
            all.push(Advertised { key, place, ports, wire, is_certain, is_local });
        }
    }
    all
}

pub(super) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let workloads = &evidence.chart.workloads;
    let advertised: Vec<_> = (0..workloads.len()).map(|at| find_advertised(evidence, at)).collect();
    let (partners, mut calls) = (find_partners(evidence, &advertised), Vec::new());
    for (at, (workload, advertised)) in workloads.iter().zip(&advertised).enumerate() {
        let partner = partners.get(&at).map(|other| &*workloads[*other].pods[0]);
        let replica = workload.pair().filter(|_| workload.is_scaled || partner.is_none()).map(|(client, _)| &**client);
        let (clients, has_peers) =
            (replica.into_iter().chain(partner).collect(), workload.is_scaled || partner.is_some());
        let search = PeerSearch { evidence, workload, advertised, ports: find_ports(evidence, at), clients, has_peers };
        search.report_unknown_port(report);
        calls.extend(advertised.iter().filter(|own| own.is_certain).flat_map(|own| search.follow_advertised(own)));
        calls.extend(search.find_possible_calls());
    }
    calls
}

/// Returns another workload for each one that shares its image, and either its advertised address or a headless Service.
fn find_partners(evidence: &Evidence<'_>, advertised: &[Vec<Advertised<'_>>]) -> HashMap<usize, usize> {
    let mut groups: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (at, workload) in evidence.chart.workloads.iter().enumerate().filter(|(_, own)| !own.kind.ends_with("Job")) {
        let image = split_image(&workload.template["spec"]["containers"][0]).0;
        let files = advertised[at].iter().filter(|own| own.is_certain).map(|own| (Some(own.place.object), None));
        let services = evidence.index.services_with_endpoint(pod_ip(&workload.pods[0]));
        let headless = services.filter(|(own, ..)| own.is_headless()).map(|(own, ..)| (None, Some(&own.key)));
        for shared in files.chain(headless).filter(|_| !image.is_empty()) {
            let group = groups.entry((image, shared)).or_default();
            group.extend((group.last() != Some(&at)).then_some(at));
        }
    }
    let groups = groups.values().filter(|group| group.len() > 1);
    groups.flat_map(|group| group.iter().copied().zip(group.iter().copied().cycle().skip(1))).collect()
}

/// Returns the ports of the containers, of the Services and of keys for peers. Those for monitoring are left out, and
/// so are those of applications that the table knows.
fn find_ports(evidence: &Evidence<'_>, at: usize) -> BTreeMap<u16, PeerPort> {
    let (chart, settings) = (evidence.chart, &evidence.settings[at]);
    let (workload, is_peer) = (&chart.workloads[at], |name: &str| PEER_PORTS.iter().any(|part| name.contains(part)));
    let of_containers = workload.ports.iter().map(|port| (port.number, port.name, port.place.clone()));
    let mut services: Vec<_> = evidence.index.services_with_endpoint(pod_ip(&workload.pods[0])).collect();
    services.sort_by_key(|(service, port, _)| (&service.key, port.number));
    let of_services = services.into_iter().filter(|(_, port, _)| port.transport == Transport::Tcp).take(MAX_FOLLOWED);
    let of_services = of_services.map(|(service, port, target)| {
        let object = chart.find("Service", &service.key.namespace, &service.key.name);
        (target, port.name.as_str(), object.map_or_else(|| workload.place(""), |at| Place::new(at, "/spec/ports")))
    });
    let of_keys =
        settings.values.iter().filter(|own| is_peer(&own.key.path) && !evidence.has_known_peers(at, own.container));
    // A key can set the port for gossip over UDP, which no proxy captures.
    let declared = settings.containers.iter().flat_map(|container| items(&container.value["ports"]));
    let datagrams: BTreeSet<u16> = declared
        .filter(|port| port["protocol"] == "UDP")
        .filter_map(|port| port_number(&port["containerPort"]))
        .collect();
    let is_stream =
        |number: u16| !datagrams.contains(&number) || workload.ports.iter().any(|port| port.number == number);
    let of_keys = of_keys.filter_map(|own| {
        let (stem, number) = own.as_port().filter(|(_, number)| is_stream(*number))?;
        let name = if is_peer(stem) { &own.key.name } else { &own.key.path };
        (is_peer(stem) || matches!(stem, "" | "bind" | "listen")).then(|| (number, &**name, own.place.clone()))
    });
    let all: Vec<(u16, &str, Place)> = of_containers.chain(of_services).chain(of_keys.take(MAX_FOLLOWED)).collect();
    let is_known = |number: u16| {
        let declaring = workload.ports.iter().find(|own| own.number == number);
        let position = declaring
            .and_then(|port| settings.containers.iter().position(|own| std::ptr::eq(own.value, port.container)));
        !settings.containers.is_empty() && evidence.has_known_peers(at, position.unwrap_or(0))
    };
    let mut ports = BTreeMap::new();
    for (number, _, place) in all.iter().filter(|own| !is_known(own.0)) {
        let names = || all.iter().filter(|other| other.0 == *number).map(|other| other.1);
        let peer_name = names().find(|name| is_peer(name) && !is_metrics_port(name));
        if peer_name.is_some() || !names().any(is_metrics_port) {
            let peer_name = peer_name.map(|name| tracer_text::phrase(name).into_owned());
            ports.entry(*number).or_insert_with(|| PeerPort { place: place.clone(), peer_name });
        }
    }
    ports
}

impl PeerSearch<'_> {
    /// Adds a finding if the pods advertise their IP, and fail on any port because the manifests declare none.
    fn report_unknown_port(&self, report: &mut AnalysisReport) {
        let has_port = !self.ports.is_empty() || self.advertised.iter().any(|own| !own.ports.is_empty());
        let own = self.advertised.iter().find(|own| own.is_certain && !has_port);
        let (Some(own), Some(client)) = (own, self.clients.first()) else { return };
        let ways =
            Client::of_pod(client).dial(&Dialled::pod_ip(&self.workload.pods[0], ANY_PORT), &[FirstBytes::Tcp], "");
        let verdict = predict(self.evidence.index, &ways[0].call, NOW);
        if !matches!(verdict.class, Class::Rejected | Class::Undetermined) {
            return;
        }
        let message = format!(
            "{} advertises its pod IP ({}), but the manifests declare no port on which its pods call each other.",
            self.workload.name, own.key
        );
        // This is no error, because a policy or an annotation may make an exception for the real port.
        let severity = if self.has_peers { Severity::Hint } else { Severity::Guess };
        let remedy =
            "Declare that port in the container and in a headless Service that selects the pods, and analyze again.";
        let finding = Finding {
            reason: verdict.reason.map(|reason| reason.code().into()),
            cause: verdict.cause().map(|cause| cause.code().into()),
            explanation: "A call to an undeclared port of these pods fails.".to_owned(),
            ..new_finding(severity, FindingCheck::Peers, self.evidence.chart.describe(own.place), message, remedy)
        };
        report.add_about(own.key, finding);
    }

    /// Returns the calls to an IP that the pods pass to each other.
    fn follow_advertised(&self, advertised: &Advertised<'_>) -> Vec<ImpliedCall> {
        let (workload, server) = (self.workload, &self.workload.pods[0]);
        let of_peers: Vec<u16> =
            self.ports.iter().filter(|(_, own)| own.peer_name.is_some()).map(|(number, _)| *number).collect();
        // Each inner list has the ports of which at least one is called.
        let (choices, doubt): (Vec<Vec<u16>>, _) = match &advertised.ports[..] {
            [] if of_peers.is_empty() => (
                vec![self.ports.keys().copied().collect()],
                " The manifests do not say on which port, so the declared ones are tried.",
            ),
            [] => (vec![of_peers], ""),
            known => (known.iter().map(|port| vec![*port]).collect(), ""),
        };
        let (certainty, when) =
            if self.has_peers { (Certainty::Sure, "") } else { (Certainty::Guess, "with several replicas, ") };
        let message = format!(
            "{} advertises its pod IP ({}), so {when}its peers call it by IP.{doubt}",
            workload.name, advertised.key
        );
        let call = |(client, choice): (&Pod, &Vec<u16>)| {
            let ways = choice.iter().flat_map(|port| {
                let wires = advertised.wire.map_or_else(|| self.evidence.guess_wires(server, *port), |wire| vec![wire]);
                Client::of_pod(client).dial(&Dialled::pod_ip(server, *port), &wires, "")
            });
            ImpliedCall::new(
                (FindingCheck::Peers, certainty),
                advertised.place.clone(),
                message.clone(),
                workload.name.clone(),
                ways.collect(),
            )
            .about(format!("{} {choice:?}", advertised.key))
        };
        self.clients.iter().flat_map(|client| choices.iter().map(move |choice| (*client, choice))).map(call).collect()
    }

    /// Returns the calls that the shape of the workload suggests. One on a port for peers is likely. One on another port
    /// of a StatefulSet, behind a headless Service, or of a pod that is given its IP, is a guess.
    fn find_possible_calls(&self) -> Vec<ImpliedCall> {
        let (workload, server) = (self.workload, &self.workload.pods[0]);
        let Some(client) = self.clients.first().filter(|_| self.has_peers) else { return Vec::new() };
        let services = || self.evidence.index.services_with_endpoint(pod_ip(server));
        let may_advertise = self.advertised.iter().any(|own| own.is_certain)
            || !self.advertised.is_empty() && !self.advertised.iter().any(|own| own.is_local);
        let may_have_peers =
            workload.kind == "StatefulSet" || may_advertise || services().any(|(service, ..)| service.is_headless());
        let call = |(number, port): (&u16, &PeerPort)| {
            let by_ip = Dialled::pod_ip(server, *number);
            let mut addresses = Vec::from_iter(
                self.evidence.find_own_name(server).map(|host| Dialled { host: Some(host), ..by_ip.clone() }),
            );
            addresses.insert(0, by_ip);
            // Some charts give each pod a Service of its own.
            let own_service = services().find(|(service, _, target)| {
                target == number
                    && !service.selector.selects(&client.labels)
                    && !service.addresses.is_empty()
                    && client.workload == server.workload
            });
            addresses.extend(own_service.map(|(service, port, _)| Dialled {
                host: Some(service.hostname.to_string()),
                to: Endpoint::new(service.addresses[0].addr(), port.number),
            }));
            let wires = self.evidence.guess_wires(server, *number);
            let (certainty, place, message) = match &port.peer_name {
                Some(name) => (
                    if may_have_peers { Certainty::Likely } else { Certainty::Guess },
                    port.place.clone(),
                    format!("{} has peers, and a port that is named for them ({name}).", workload.name),
                ),
                None => (
                    Certainty::Guess,
                    workload.place(""),
                    format!("The pods of {} may call each other.", workload.name),
                ),
            };
            let ways = addresses.iter().flat_map(|dialled| Client::of_pod(client).dial(dialled, &wires, "")).collect();
            ImpliedCall::new((FindingCheck::Peers, certainty), place, message, workload.name.clone(), ways)
                .about(format!("port {number}"))
        };
        self.ports.iter().filter(|(_, port)| may_have_peers || port.peer_name.is_some()).map(call).collect()
    }
}
