//! Finds the calls to Services and pods that a workload's configuration names.

use super::address::{Address, UNKNOWN};
use super::call::{Client, Dialled, ImpliedCall, WireProtocol, describe_workload, guess_wires, pod_ip};
use super::chart::{Chart, ChartWorkload};
use super::peers::Advertised;
use super::report::{AnalysisReport, new_finding};
use super::services::{NAME_THE_PORT, describe_missing_target};
use super::settings::{Setting, Settings};
use crate::command::facts::NOW;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tracer_api::Severity;
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Pod, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::Endpoint;

/// Parts of the keys whose addresses are not called.
const PASSIVE_KEYS: [&str; 13] = [
    "listen",
    "bind",
    "cors",
    "origin",
    "allow",
    "whitelist",
    "issuer",
    "audience",
    "server-name",
    "servername",
    "external-url",
    "root-url",
    "no-proxy",
];

/// A Service that a host name stands for.
struct NamedService<'i> {
    service: &'i Arc<RegistryService>,
    /// The first label of a pod's own name.
    pod: Option<String>,
    /// The host without unknown parts.
    host: String,
}

impl NamedService<'_> {
    /// Returns whether the name resolves to a pod's IP. CoreDNS also answers for the pods of a Service with a cluster IP.
    fn is_of_pods(&self) -> bool {
        self.service.is_headless() || self.pod.is_some()
    }
}

/// A pod behind a name, and the port at which a call arrives.
type ServerPort = (Arc<Pod>, u16);

/// The search for the calls of one workload.
struct NameSearch<'s, 'o> {
    chart: &'s Chart<'o>,
    index: &'s Index,
    workload: &'s ChartWorkload<'o>,
    advertised: &'s [Vec<Advertised>],
    ports: HashMap<&'s str, u16>,
    /// The number of workloads that read each field with an address.
    readers: &'s HashMap<(usize, &'s str), usize>,
    calls: &'s mut Vec<ImpliedCall>,
}

pub(super) fn find_calls(
    chart: &Chart<'_>,
    index: &Index,
    settings: &[Settings],
    advertised: &[Vec<Advertised>],
    report: &mut AnalysisReport,
) -> Vec<ImpliedCall> {
    let (mut calls, mut readers) = (Vec::new(), HashMap::new());
    for own in settings {
        let fields: HashSet<(usize, &str)> =
            own.addresses().map(|(setting, _)| (setting.place.object, &*setting.place.pointer)).collect();
        for field in fields {
            *readers.entry(field).or_insert(0) += 1;
        }
    }
    for (workload, settings) in chart.workloads.iter().zip(settings) {
        let ports = settings.ports_by_stem();
        let mut search = NameSearch { chart, index, workload, advertised, ports, readers: &readers, calls: &mut calls };
        let (mut seen, mut unresolved) = (HashSet::new(), HashSet::new());
        for (setting, address) in settings.addresses() {
            let is_passive = setting.has_key(&PASSIVE_KEYS) && !setting.has_key(&["advertis"]);
            if is_passive
                || !seen.insert((
                    &address.scheme,
                    &address.host,
                    &address.ports,
                    setting.is_of_init_container,
                    setting.uid,
                ))
            {
                continue;
            }
            let in_release = || {
                let (name, named) = service_labels(&address.host)?;
                let own = workload.namespace();
                chart.find("Service", own, name).filter(|_| chart.is_release_namespace(named, own))?;
                report.assume_release_namespace(named);
                resolve(index, &address.host.replacen(&format!(".{named}.svc"), &format!(".{own}.svc"), 1), own)
            };
            match resolve(index, &address.host, workload.namespace()).or_else(in_release) {
                Some(named) => search.add_calls(setting, address, &named, report),
                None if unresolved.insert(service_labels(&address.host)) => {
                    search.report_unresolved(setting, address, report);
                }
                None => {}
            }
        }
    }
    calls
}

/// Returns the Service and the namespace in a name of the form `[POD.]SERVICE.NAMESPACE.svc[.DOMAIN]`.
fn service_labels(host: &str) -> Option<(&str, &str)> {
    let labels: Vec<&str> = host.split('.').collect();
    let end = labels.iter().skip(2).position(|label| *label == "svc")? + 2;
    Some((labels[end - 2], labels[end - 1]))
}

/// Resolves a host as the search list of a pod in `namespace` does.
fn resolve<'i>(index: &'i Index, host: &str, namespace: &str) -> Option<NamedService<'i>> {
    let all: Vec<&str> = host.split('.').collect();
    let end = all.iter().skip(2).position(|label| *label == "svc").map(|at| at + 2);
    let readings = match (&all[..end.unwrap_or(all.len())], end.is_some()) {
        ([service], _) => vec![(None, *service, namespace)],
        ([first, second], false) => vec![(Some(*first), *second, namespace), (None, *first, *second)],
        ([service, own], true) => vec![(None, *service, *own)],
        ([pod, service, own], _) => vec![(Some(*pod), *service, *own)],
        _ => Vec::new(),
    };
    readings.into_iter().find_map(|(pod, name, own)| {
        let key = ObjectKey { namespace: if own == UNKNOWN { namespace } else { own }.into(), name: name.into() };
        let is_pod = |name: &str| index.known_pod(&ObjectKey { name: name.into(), ..key.clone() }).is_some();
        let service = index
            .service(&key)
            .filter(|own| own.alias_of.is_none() && (own.is_headless() || pod.is_none_or(is_pod)))?;
        // `hostname -f` ends at `svc`, because the domain is unknown while the words are read.
        let is_complete = !host.contains(UNKNOWN) && (end.is_none() || pod.is_none() || all.last() != Some(&"svc"));
        let written = if pod.is_some() { host.split_once('.')?.1 } else { host };
        let host = if is_complete { written.to_owned() } else { service.hostname.to_string() };
        Some(NamedService { service, pod: pod.map(str::to_owned), host })
    })
}

impl NameSearch<'_, '_> {
    fn report_unresolved(&self, setting: &Setting, address: &Address, report: &mut AnalysisReport) {
        let Some((name, namespace)) = service_labels(&address.host) else { return };
        let own = self.workload.namespace();
        if namespace != *own && self.chart.find("Service", own, name).is_some() {
            let message = format!(
                "{} names the Service {name} in namespace {namespace}, but the manifests put it in {own}. These calls are not checked.",
                self.workload.name
            );
            let remedy = format!("If the manifests are meant for namespace {namespace}, pass -n {namespace}.");
            report.add(new_finding(Severity::Hint, "address", self.chart.describe(&setting.place), message, &remedy));
        } else if name != "kubernetes" {
            let service = format!("{namespace}/{name}").replace(UNKNOWN, "*");
            report.add_note("calls are not checked to Services that are not among the manifests or facts", &service);
        }
    }

    fn add_calls(
        &mut self,
        setting: &Setting,
        address: &Address,
        named: &NamedService<'_>,
        report: &mut AnalysisReport,
    ) {
        let service = named.service;
        let pod = named
            .pod
            .as_ref()
            .and_then(|name| self.index.known_pod(&ObjectKey { name: name.as_str().into(), ..service.key.clone() }));
        if let Some(pod) = pod.filter(|pod| pod.template.subdomain.as_ref().is_some_and(|own| *own != service.key.name))
        {
            let message = format!(
                "{} has the host {}.{} in its configuration, but the serviceName of {} is not {}, so this name does not resolve.",
                self.workload.name,
                pod.key.name,
                named.host,
                describe_workload(pod),
                service.key.name
            );
            let remedy = "Use the same Service in the name and in serviceName.";
            report.add(new_finding(Severity::Error, "address", self.chart.describe(&setting.place), message, remedy));
            return;
        }
        let mut ports = address.effective_ports();
        // Servers such as MinIO add their own default port to the URL of a peer.
        if address.ports.is_empty() && named.is_of_pods() {
            ports.retain(|port| service.port(*port).is_some());
        }
        if ports.is_empty() {
            let sibling = setting.stem().and_then(|stem| self.ports.get(stem));
            ports.extend(sibling.filter(|port| service.is_headless() || service.port(**port).is_some()));
        }
        // A word such as `redis:7` is an image, unless the Service has this port.
        let is_bare = address.scheme.is_empty() && !address.host.contains('.');
        if is_bare && !setting.has_key(&["host", "addr", "url", "server", "endpoint"]) {
            ports.retain(|port| service.port(*port).is_some());
            if ports.is_empty() && !address.ports.is_empty() {
                return;
            }
        }
        let is_only_udp = |port: &u16| service.port(*port).is_some_and(|own| own.transport != Transport::Tcp);
        if address.scheme == "udp" || !ports.is_empty() && ports.iter().all(is_only_udp) {
            return;
        }
        if ports.is_empty() {
            let declared = service.ports.iter().filter(|port| port.transport == Transport::Tcp);
            let declared = declared.filter(|port| !super::call::is_metrics_port(&port.name));
            // A client that resolves a headless Service dials the pod's own port.
            let numbers = declared.map(|port| port.target.filter(|_| service.is_headless()).unwrap_or(port.number));
            let is_shown = address.is_unmistakable() || setting.has_key(&["host", "addr", "url", "seed"]);
            self.add_call(setting, address, named, &numbers.take(16).collect::<Vec<_>>(), is_shown);
        }
        for port in ports {
            let has_no_endpoint =
                service.port(port).is_some_and(|own| self.index.endpoints(service, own, NOW).is_empty());
            if has_no_endpoint && let Some(why) = describe_missing_target(self.chart, service, port) {
                let message = format!("{} calls {}:{port}. {why}", self.workload.name, named.host);
                report.add(new_finding(
                    Severity::Error,
                    "address",
                    self.chart.describe(&setting.place),
                    message,
                    NAME_THE_PORT,
                ));
                continue;
            }
            if named.is_of_pods() || service.port(port).is_some() {
                self.add_call(setting, address, named, &[port], true);
                continue;
            }
            let message = format!(
                "{} has the address {}:{port} in its configuration, but Service {} has no such port.",
                self.workload.name, named.host, service.key
            );
            let remedy = "Call a port of the Service, and not its target port, or add this port to the Service.";
            let is_own = service.key.namespace == *self.workload.namespace()
                && service.selector.selects(&self.workload.pods[0].labels);
            let severity = if is_own || address.ports.is_empty() { Severity::Hint } else { Severity::Error };
            report.add(new_finding(severity, "address", self.chart.describe(&setting.place), message, remedy));
        }
    }

    /// Adds the call to one of `ports`.
    fn add_call(
        &mut self,
        setting: &Setting,
        address: &Address,
        named: &NamedService<'_>,
        ports: &[u16],
        is_shown: bool,
    ) {
        let NamedService { service, .. } = named;
        let (mut ways, mut servers) = (Vec::new(), Vec::new());
        for port in ports {
            let Some((dialled, server)) = self.find_server(named, *port) else { continue };
            let is_self =
                |pod: &&Arc<Pod>| named.is_of_pods() && server.as_ref().is_some_and(|own| own.0.key == pod.key);
            let Some(client) = self.workload.pods.iter().find(|pod| !is_self(pod)) else { continue };
            let wires = match (WireProtocol::of_scheme(&address.scheme), &server) {
                (Some(wire), _) => vec![wire],
                (None, Some((pod, target))) => guess_wires(self.chart, self.index, pod, *target),
                (None, None) => vec![WireProtocol::Tcp, WireProtocol::Http],
            };
            // Of the workloads that share a configuration, some may never use this address.
            let is_assumed =
                self.readers.get(&(setting.place.object, &*setting.place.pointer)).is_some_and(|count| *count > 1);
            ways.extend(Client { is_assumed, ..Client::of_pod(client) }.dial(&dialled, &wires, &address.path));
            servers.extend(server);
        }
        for way in &mut ways {
            way.call.uid = setting.uid;
        }
        let Some(first) = ways.first() else { return };
        let client = &self.workload.pods[0];
        let is_own = servers
            .first()
            .is_some_and(|(pod, _)| pod.workload == client.workload && pod.key.namespace == client.key.namespace);
        let is_peer = is_own && named.is_of_pods();
        if is_peer && !self.workload.is_scaled {
            return;
        }
        let mut message = format!("{} has the host {} in its configuration.", self.workload.name, first.host);
        if named.pod.is_some() && !service.is_headless() {
            message = format!(
                "{message} Service {} is not headless (clusterIP: None), and only some DNS servers resolve such a name.",
                service.key
            );
        }
        if matches!(*client.enrolment, Enrolment::Sidecar(_))
            && setting.is_of_init_container
            && !client.template.shutdown.native_sidecar
        {
            for way in &mut ways {
                way.call.circumstances.before_capture = true;
            }
            message.push_str(" The init container runs before the sidecar; a native sidecar would start first.");
        }
        let server =
            servers.first().map_or_else(|| format!("Service {}", service.key), |(pod, _)| describe_workload(pod));
        // A workload that knows the name of its own Service may only pass it on.
        let is_certain = is_shown && (is_peer || !is_own);
        let check = if is_peer { "peers" } else { "address" };
        self.calls.push(ImpliedCall { check, is_certain, place: setting.place.clone(), message, server, ways });
        if let [(server, port)] = &servers[..]
            && !is_own
        {
            self.follow_advertised(server, *port);
        }
    }

    /// Adds the calls to the IP that a server returns to its clients, as a broker of Kafka does.
    fn follow_advertised(&mut self, server: &Pod, port: u16) {
        let Some(at) = self.chart.find_workload(server) else { return };
        for advertised in self.advertised[at].iter().filter(|own| own.is_certain && own.ports == [port]) {
            let wires =
                advertised.wire.map_or_else(|| guess_wires(self.chart, self.index, server, port), |wire| vec![wire]);
            let (server_name, client) = (&self.chart.workloads[at].name, &self.workload.name);
            self.calls.push(ImpliedCall {
                check: "address",
                // Most systems advertise an address only to their peers.
                is_certain: advertised.key.to_ascii_lowercase().contains("listeners"),
                place: advertised.place.clone(),
                message: format!(
                    "{server_name} advertises its pod IP ({}) on the port that {client} calls.",
                    advertised.key
                ),
                server: server_name.clone(),
                ways: Client::of_pod(&self.workload.pods[0]).dial(&Dialled::pod_ip(server, port), &wires, ""),
            });
        }
    }

    /// Returns the address that the name resolves to, and a pod behind it with its port.
    fn find_server(&self, named: &NamedService<'_>, port: u16) -> Option<(Dialled, Option<ServerPort>)> {
        let NamedService { service, pod: label, host } = named;
        let declared = service.port(port);
        let endpoints = self.index.endpoints(service, declared.or(service.ports.first())?, NOW);
        if let Some(address) = service.addresses.first().filter(|_| label.is_none()) {
            let server =
                endpoints.iter().find_map(|own| Some((Arc::clone(own.pod?), own.port))).filter(|_| declared.is_some());
            return Some((Dialled { host: Some(host.clone()), to: Endpoint::new(address.addr(), port) }, server));
        }
        let pods = || endpoints.iter().filter_map(|endpoint| endpoint.pod);
        let pod = pods().find(|pod| label.as_deref() == Some(&pod.key.name)).or_else(|| pods().next())?;
        let host = if label.is_some() { format!("{}.{host}", pod.key.name) } else { host.clone() };
        Some((Dialled { host: Some(host), to: Endpoint::new(pod_ip(pod), port) }, Some((Arc::clone(pod), port))))
    }
}
