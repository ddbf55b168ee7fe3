//! Finds the calls to Services and pods that a workload's configuration names.

mod operators;
mod unresolved;

use super::peers::{Advertised, find_advertised};
use super::services::{NAME_THE_PORT, describe_missing_target};
use crate::NOW;
use crate::address::{Address, UNKNOWN};
use crate::call::{BY_IP, CallDetail, CallWay, Certainty, Client, Dialled, ImpliedCall, is_metrics_port};
use crate::chart::{ChartWorkload, describe_workload, pod_ip};
use crate::check::FindingCheck;
use crate::evidence::{Evidence, NamedService};
use crate::members::Member;
use crate::report::{AnalysisReport, new_finding};
use crate::settings::{HOST_KEYS, ProxiedHost, ProxiedRequest, Setting, SettingOrigin};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use tracer_api::{Finding, FindingCall, Severity};
use tracer_apps::{Application, FirstBytes, KeyPattern};
use tracer_istio::mesh::dns::NameAnswer;
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Pod, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::protocol::Protocol;
use tracer_istio::net::Endpoint;
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Class, Reason};
use tracer_istio::walk::outcome::{ClientBytes, MaybeKnown};

const SWITCHED_OFF: &str = "Its section has `enabled: false`.";

/// Parts of the keys whose addresses are not called.
const PASSIVE_KEYS: [&str; 20] = [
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
    "noproxy",
    "nonproxy",
    "runbook",
    "redirect-ur",
    "redirectur",
    "common-name",
    "dns-names",
];

/// Parts of the keys whose value is called, even if it is only a name.
const CALLED_KEYS: [&str; 7] = ["host", "addr", "url", "seed", "join", "peers", "members"];

/// Parts of the keys and sections under which the full name of a Service is called, besides `HOST_KEYS`.
const CALLED_SECTIONS: [&str; 6] = ["backend", "connect", "contact", "database", "target", "upstream"];

/// The Host that stands for that of a proxy's client.
const HOST_OF_CLIENT: &str = "host-of-the-client.invalid";

/// A pod behind a name, and the port at which a call arrives.
type ServerPort = (Arc<Pod>, u16);

/// The search for the calls to one address of a workload.
struct NameSearch<'s> {
    evidence: &'s Evidence<'s>,
    /// The position of `workload`.
    at: usize,
    workload: &'s ChartWorkload<'s>,
    advertised: &'s [Vec<Advertised<'s>>],
    setting: &'s Setting,
    address: &'s Address,
    /// Whether other workloads read the same field. Some of them may never use the address.
    is_shared: bool,
}

pub(super) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let Evidence { chart, index, settings, .. } = *evidence;
    let advertised: Vec<_> = (0..settings.len()).map(|at| find_advertised(evidence, at)).collect();
    let mut readers = HashMap::new();
    for settings in settings {
        for field in settings.addresses().map(|(setting, _)| setting.field()).collect::<HashSet<_>>() {
            *readers.entry(field).or_insert(0) += 1;
        }
    }
    let operators = operators::find_operator_accounts(chart);
    let (mut calls, mut shared) = (Vec::new(), HashMap::<_, Vec<usize>>::new());
    for (at, (workload, settings)) in chart.workloads.iter().zip(settings).enumerate() {
        let mut searches = Vec::new();
        for (setting, address) in settings.addresses() {
            if !setting.has_key(&PASSIVE_KEYS) || setting.has_key(&["advertis"]) {
                let is_shared = setting.origin != SettingOrigin::Container && readers[&setting.field()] > 1;
                searches.push(NameSearch {
                    evidence,
                    at,
                    workload,
                    advertised: &advertised,
                    setting,
                    address,
                    is_shared,
                });
            }
        }
        // The surest mention of an address stands for the others.
        searches.sort_by_key(|search| (search.setting.is_switched_off, search.is_shared, search.weigh_mention()));
        let is_operator = operators.contains(&(&**workload.namespace(), &*workload.pods[0].template.service_account));
        for (search, mut call) in follow_names(&searches, report) {
            if is_operator && call.server != workload.name && always_fails(index, &call) {
                add_doubt(&mut call, "It can create workloads or routes, so it may only pass the host on to them.");
            }
            if search.setting.is_switched_off {
                add_doubt(&mut call, SWITCHED_OFF);
            }
            if search.is_shared && !search.is_known_use() {
                let NameSearch { setting, address, .. } = *search;
                shared.entry((setting.field(), &address.host, &address.ports)).or_default().push(calls.len());
            }
            calls.push(call);
        }
    }
    for positions in shared.values() {
        weigh_shared(index, &mut calls, positions);
    }
    calls
}

/// Returns the calls to the addresses of one workload, and reports the names that do not resolve.
fn follow_names<'l, 's>(
    searches: &'l [NameSearch<'s>],
    report: &mut AnalysisReport,
) -> Vec<(&'l NameSearch<'s>, ImpliedCall)> {
    let (mut names, mut resolving, mut failing) = (HashMap::new(), HashSet::new(), HashSet::new());
    for search in searches {
        let (_, resolution) = names.entry(&search.address.host).or_insert_with(|| search.resolve(report));
        let has_address = matches!(resolution.answer, NameAnswer::Service(..) | NameAnswer::Pod(..));
        if has_address { &mut resolving } else { &mut failing }.insert(&search.setting.key.path);
    }
    let (mut calls, mut seen) = (Vec::new(), HashSet::new());
    for search @ NameSearch { evidence, at, workload, setting, address, .. } in searches {
        let container = &evidence.settings[*at].containers[setting.container];
        let target = (&address.scheme, &address.host, &address.ports, &address.port_name, setting.port);
        if !seen.insert((target, &setting.request, container.is_init, container.uid, search.is_shared)) {
            continue;
        }
        let has_alternative = resolving.contains(&setting.key.path);
        let Some(named) = search.check_name(&names[&address.host], has_alternative, report) else { continue };
        let found = search.find_calls(&named, report);
        if found.iter().any(ImpliedCall::is_sure) {
            search.note_lasting_channel(&named, &found[0], report);
            if matches!(names[&address.host].1.answer, NameAnswer::Service(..) | NameAnswer::Pod(..))
                || address.host.contains(UNKNOWN)
            {
                report.remember_host(&workload.name, &address.host);
            }
            if !failing.contains(&setting.key.path) {
                report.remember_host(&workload.name, &search.name_setting());
            }
        }
        calls.extend(found.into_iter().map(|call| (search, call)));
    }
    calls
}

/// Weighs the calls of all workloads to one address in a field that they share. If the address works for one of them,
/// the others may never use it. If it works for none, it fails whichever of them uses it.
fn weigh_shared(index: &Index, calls: &mut [ImpliedCall], positions: &[usize]) {
    let failing: Vec<usize> = positions.iter().copied().filter(|at| always_fails(index, &calls[*at])).collect();
    if failing.len() < positions.len() {
        for at in failing {
            add_doubt(&mut calls[at], "Other workloads share that configuration, so this one may not use the host.");
        }
    } else if positions.iter().flat_map(|at| &calls[*at].ways).all(|way| is_denied(index, way)) {
        for at in failing {
            calls[at].ways.iter_mut().for_each(|way| way.client.is_assumed = false);
        }
    }
}

fn is_denied(index: &Index, way: &CallWay) -> bool {
    predict(index, &way.call, NOW).reason == Some(Reason::AuthorizationDenied)
}

fn always_fails(index: &Index, call: &ImpliedCall) -> bool {
    call.ways.iter().all(|way| predict(index, &way.call, NOW).class == Class::Rejected)
}

/// Makes a sure call a likely one, for the reason in `sentence`.
fn add_doubt(call: &mut ImpliedCall, sentence: &str) {
    if call.is_sure() {
        call.certainty = Certainty::Likely;
        call.message.extend([" ", sentence]);
    }
}

impl<'s> NameSearch<'s> {
    /// Returns whether the table of applications knows the setting, and so which workloads use it.
    fn is_known_use(&self) -> bool {
        self.find_member(|entry| &entry.resolves.keys).or_else(|| self.find_member(|entry| &entry.seeds)).is_some()
    }

    /// Returns how well the form and the key of the value show that it is called.
    fn weigh_mention(&self) -> Certainty {
        let Self { setting, address, .. } = *self;
        if address.has_scheme_or_port() || setting.has_key(&CALLED_KEYS) {
            Certainty::Sure
        } else if address.is_unmistakable() {
            // In a document, the full name of a Service is often only an identifier.
            Certainty::sure_if(
                setting.origin != SettingOrigin::Document
                    || setting.has_path(&CALLED_SECTIONS)
                    || setting.has_path(&HOST_KEYS),
            )
        } else {
            Certainty::Guess
        }
    }

    /// Notes a channel of gRPC that ends at the client's sidecar, and so outlives the pod whose address it has.
    fn note_lasting_channel(&self, named: &NamedService<'_>, call: &ImpliedCall, report: &mut AnalysisReport) {
        let (service, way) = (named.service, &call.ways[0]);
        let is_read = service.port(way.call.to.port).is_some_and(|port| port.protocol == Protocol::Http2);
        let has_sidecar = matches!(*self.workload.pods[0].enrolment, Enrolment::Sidecar(_));
        if service.is_headless() && is_read && has_sidecar && way.host != BY_IP {
            let sentence = "a gRPC channel ends at the client's sidecar, so it can keep the address of a replaced pod; \
                            use a cluster IP, or declare the port as TCP, for these headless Services";
            report.add_note(sentence, &service.key.to_string());
        }
    }

    /// Adds a finding about an address that leads to no pod.
    fn report_dead_end(
        &self,
        severity: Severity,
        (host, port): (&str, Option<u16>),
        message: String,
        remedy: &str,
        report: &mut AnalysisReport,
    ) {
        report.add_about(&format!("{host} {remedy}"), self.describe_dead_end(severity, (host, port), message, remedy));
    }

    fn describe_dead_end(
        &self,
        severity: Severity,
        (host, port): (&str, Option<u16>),
        message: String,
        remedy: &str,
    ) -> Finding {
        let port =
            port.or_else(|| self.address.effective_ports(self.evidence.table).first().copied()).or(self.setting.port);
        let call = |port| FindingCall {
            from: self.workload.name.clone(),
            host: host.to_owned(),
            server: None,
            port,
            path: None,
            send: self.address.first_bytes(self.evidence.table).unwrap_or(FirstBytes::Tcp).code().into(),
            class: Class::Rejected.code().into(),
        };
        let (severity, message) = if severity == Severity::Error && self.setting.is_switched_off {
            (Severity::Hint, format!("{message} {SWITCHED_OFF}"))
        } else {
            (severity, message)
        };
        let finding = new_finding(
            severity,
            FindingCheck::Address,
            self.evidence.chart.describe(&self.setting.place),
            message,
            remedy,
        );
        Finding { calls: Vec::from_iter(port.map(call)), ..finding }
    }

    /// Returns the application of the client, if the setting has one of its `keys`.
    fn find_member(&self, keys: fn(&Application) -> &[KeyPattern]) -> Option<&'s Member<'s>> {
        let has_key = |member: &&Member<'_>| keys(member.entry).iter().any(|key| key.matches(&self.setting.key.path));
        self.evidence.members[self.at].iter().find(has_key)
    }

    fn is_own(&self, pod: &Pod) -> bool {
        self.evidence.chart.find_workload(pod) == Some(self.at)
    }

    /// Returns the ports that the address surely has, and none if the manifests leave them open.
    fn find_ports(&self, named: &NamedService<'_>) -> Vec<u16> {
        let (service, address) = (named.service, self.address);
        if let Some(name) = &address.port_name {
            let port = service.ports.iter().find(|own| own.name == *name);
            return Vec::from_iter(port.map(|own| own.target.filter(|_| service.is_headless()).unwrap_or(own.number)));
        }
        let mut ports = address.effective_ports(self.evidence.table);
        if !address.ports.is_empty() || address.has_unknown_port {
            return ports;
        }
        let is_served = |port: &u16| service.is_headless() || service.port(*port).is_some();
        let of_seeds = || {
            let member = self.find_member(|entry| &entry.seeds)?;
            member.find_port(member.entry.peer_ports().next()?).number()
        };
        // Servers such as MinIO add their own default port to the URL of a peer.
        let has_default = ports.iter().any(|port| service.port(*port).is_some());
        if !has_default && (named.is_of_pods() || !address.scheme.starts_with("http") || self.setting.port.is_some()) {
            ports.clear();
        }
        // In an environment, `PORT` beside `HOST` can be the workload's own port.
        let has_stem = || !matches!(&*self.setting.key.path, "host" | "hostname");
        let paired = self.setting.port.filter(|port| ports.is_empty() && (is_served(port) || has_stem()));
        of_seeds().filter(is_served).or(paired).map_or(ports, |port| vec![port])
    }

    fn find_calls(&self, named: &NamedService<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
        let Self { evidence: Evidence { chart, index, .. }, setting, address, workload, .. } = *self;
        let service = named.service;
        let pod = named
            .pod
            .as_ref()
            .and_then(|name| index.known_pod(&ObjectKey { name: name.as_str().into(), ..service.key.clone() }));
        if pod.is_some_and(|pod| self.is_own(pod)) && !workload.is_scaled {
            return Vec::new();
        }
        let mut ports = self.find_ports(named);
        // A word such as `redis:7` is an image, unless the Service has this port.
        let is_bare = address.scheme.is_empty() && !address.host.contains('.') && !address.ports.is_empty();
        if is_bare && !setting.has_key(&["host", "addr", "url", "server", "endpoint"]) {
            ports.retain(|port| service.port(*port).is_some());
            if ports.is_empty() {
                return Vec::new();
            }
        }
        let is_only_udp = |port: &u16| service.port(*port).is_some_and(|own| own.transport != Transport::Tcp);
        if address.scheme == "udp" || !ports.is_empty() && ports.iter().all(is_only_udp) {
            return Vec::new();
        }
        let selects_client =
            service.key.namespace == *workload.namespace() && service.selector.selects(&workload.pods[0].labels);
        if ports.is_empty() {
            let declared =
                service.ports.iter().filter(|port| port.transport == Transport::Tcp && !is_metrics_port(&port.name));
            // A client that resolves a headless Service dials the pod's own port.
            let numbers = declared.map(|port| port.target.filter(|_| service.is_headless()).unwrap_or(port.number));
            if selects_client && self.evidence.has_known_peers(self.at, setting.container) {
                return Vec::new();
            }
            return self.call_one_of(named, &numbers.take(16).collect::<Vec<_>>(), self.weigh_mention());
        }
        let mut calls = Vec::new();
        for port in ports {
            let has_no_endpoint = service.port(port).is_some_and(|own| index.endpoints(service, own, NOW).is_empty());
            // A workload that knows the name of its own Service may only pass it on.
            let is_passed_on = selects_client && !(named.is_of_pods() && workload.is_scaled);
            let severity =
                |is_sure| if is_passed_on { Severity::Guess } else { Certainty::sure_if(is_sure).severity() };
            if has_no_endpoint && let Some(why) = describe_missing_target(chart, service, port) {
                let message = format!("{} calls {}:{port}. {why}", workload.name, named.host);
                self.report_dead_end(severity(true), (&named.host, Some(port)), message, NAME_THE_PORT, report);
            } else if named.is_of_pods() || service.port(port).is_some() {
                calls.extend(self.call_one_of(named, &[port], Certainty::Sure));
            } else {
                let message = format!(
                    "{} has the address {}:{port} in its configuration, but Service {} has no such port.",
                    workload.name, named.host, service.key
                );
                let remedy = "Call a port of the Service, and not its target port, or add this port to the Service.";
                // Charts write the address for TLS even if TLS is off.
                let is_sure = !address.ports.is_empty() && !setting.has_key(&["tls", "ssl"])
                    || setting.request.is_some()
                    || report.had_host(&workload.name, &address.host);
                self.report_dead_end(severity(is_sure), (&named.host, Some(port)), message, remedy, report);
            }
        }
        calls
    }

    /// Returns the call to one of `ports`, and those to the addresses that its server returns.
    fn call_one_of(&self, named: &NamedService<'_>, ports: &[u16], certainty: Certainty) -> Vec<ImpliedCall> {
        let Self { evidence, setting, address, workload, .. } = *self;
        let (service, container) = (named.service, &evidence.settings[self.at].containers[setting.container]);
        let resolver = self.find_member(|entry| &entry.resolves.keys);
        let seeded = self.find_member(|entry| &entry.seeds).and_then(|own| Some((own, own.entry.peer_ports().next()?)));
        // All components of a system can share a configuration, although only some of them use an address in it.
        let is_unused = resolver.is_some_and(|own| !own.has_role(&own.entry.resolves.roles))
            || seeded.is_some_and(|(own, port)| {
                !own.has_role(&port.from) || !own.has_image && self.is_shared && !own.has_chosen_roles() && !own.is_seed
            });
        if is_unused {
            return Vec::new();
        }
        let is_resolved = address.is_resolved || resolver.is_some() && address.scheme.is_empty();
        let (mut ways, mut servers) = (Vec::new(), Vec::new());
        for port in ports {
            let Some((mut dialled, server)) = self.find_server(named, *port) else { continue };
            let is_self =
                |pod: &&Arc<Pod>| named.is_of_pods() && server.as_ref().is_some_and(|own| own.0.key == pod.key);
            let Some(client) = workload.pods.iter().find(|pod| !is_self(pod)) else { continue };
            let wires = match (address.first_bytes(evidence.table), &server) {
                // Members can use the scheme of the clients for a protocol of their own.
                (Some(wire @ FirstBytes::ServerFirst), Some((pod, target))) => {
                    vec![evidence.find_member_wire(pod, *target).unwrap_or(wire)]
                }
                (Some(wire), _) => vec![wire],
                (None, Some((pod, target))) => evidence.guess_wires(pod, *target),
                (None, None) => vec![FirstBytes::Tcp, FirstBytes::Http],
            };
            dialled.host = dialled.host.filter(|_| !is_resolved || !named.is_of_pods());
            ways.extend(Client { is_assumed: self.is_shared, ..Client::of_pod(client) }.dial(
                &dialled,
                &wires,
                &address.path,
            ));
            servers.extend(server);
        }
        let client = &workload.pods[0];
        let is_early = matches!(*client.enrolment, Enrolment::Sidecar(_))
            && container.is_init
            && !client.template.shutdown.native_sidecar;
        for way in &mut ways {
            (way.call.uid, way.call.circumstances.before_capture) = (container.uid, is_early);
        }
        let is_own = servers.first().is_some_and(|(pod, _)| self.is_own(pod));
        let is_peer = is_own && named.is_of_pods();
        let Some(first) = ways.first().filter(|_| !is_peer || workload.is_scaled) else { return Vec::new() };
        let mut message = if is_resolved && named.is_of_pods() {
            format!(
                "{} resolves the host {} itself ({}), and calls the IPs.",
                workload.name, named.host, setting.key.written
            )
        } else {
            format!("{} has the host {} in its configuration.", workload.name, first.host)
        };
        if named.pod.is_some() && !service.is_headless() {
            message = format!(
                "{message} Service {} is not headless (clusterIP: None), and only some DNS servers resolve such a name.",
                service.key
            );
        }
        if is_early {
            message.push_str(" The init container runs before the sidecar; a native sidecar would start first.");
        }
        let server =
            servers.first().map_or_else(|| format!("Service {}", service.key), |(pod, _)| describe_workload(pod));
        // A workload that knows the name of its own Service may only pass it on.
        let certainty = if is_peer || !is_own { certainty } else { Certainty::Guess };
        let (check, topic) =
            (if is_peer { FindingCheck::Peers } else { FindingCheck::Address }, format!("{} {ports:?}", service.key));
        let mut call = ImpliedCall::new((check, certainty), setting.place.clone(), message, server, ways).about(topic);
        if let Some(request) = &setting.request {
            send_as_proxy(&mut call, request, &workload.name);
        }
        let returned = servers
            .iter()
            .filter(|_| servers.len() == 1 && !is_own)
            .flat_map(|(pod, port)| self.follow_advertised(pod, *port));
        [call].into_iter().chain(returned).collect()
    }

    /// Returns the calls to the IP that a server returns to its clients, as a broker of Kafka does.
    fn follow_advertised(&self, server: &Pod, port: u16) -> Vec<ImpliedCall> {
        let Some(at) = self.evidence.chart.find_workload(server) else { return Vec::new() };
        let (server_name, client) = (&self.evidence.chart.workloads[at].name, &self.workload.name);
        let call = |advertised: &Advertised<'_>| {
            let wires = advertised.wire.map_or_else(|| self.evidence.guess_wires(server, port), |wire| vec![wire]);
            // Most systems advertise an address only to their peers.
            let certainty = if advertised.key.to_ascii_lowercase().contains("listeners") {
                Certainty::Sure
            } else {
                Certainty::Guess
            };
            let message =
                format!("{server_name} advertises its pod IP ({}) on the port that {client} calls.", advertised.key);
            let ways = Client::of_pod(&self.workload.pods[0]).dial(&Dialled::pod_ip(server, port), &wires, "");
            ImpliedCall::new(
                (FindingCheck::Address, certainty),
                advertised.place.clone(),
                message,
                server_name.clone(),
                ways,
            )
            .about(server_name)
        };
        self.advertised[at].iter().filter(|own| own.is_certain && own.ports == [port]).map(call).collect()
    }

    /// Returns the address that the name resolves to, and a pod behind it with its port.
    fn find_server(&self, named: &NamedService<'_>, port: u16) -> Option<(Dialled, Option<ServerPort>)> {
        let NamedService { service, pod: label, host, is_alias } = named;
        let declared = service.port(port);
        let endpoints = self.evidence.index.endpoints(service, declared.or(service.ports.first())?, NOW);
        if let Some(address) = service.addresses.first().filter(|_| label.is_none()) {
            let server =
                endpoints.iter().find_map(|own| Some((Arc::clone(own.pod?), own.port))).filter(|_| declared.is_some());
            return Some((Dialled { host: Some(host.clone()), to: Endpoint::new(address.addr(), port) }, server));
        }
        let pods = || endpoints.iter().filter_map(|endpoint| endpoint.pod);
        // A single pod has peers only in other workloads.
        let peer = || pods().find(|pod| label.is_none() && !self.workload.is_scaled && !self.is_own(pod));
        let pod = pods().find(|pod| label.as_deref() == Some(&pod.key.name)).or_else(peer).or_else(|| pods().next())?;
        let host = if label.is_some() && !is_alias { format!("{}.{host}", pod.key.name) } else { host.clone() };
        Some((Dialled { host: Some(host), to: Endpoint::new(pod_ip(pod), port) }, Some((Arc::clone(pod), port))))
    }
}

/// Gives a call the HTTP version and the Host that nginx sends, and the directives with which it would send the usual ones.
fn send_as_proxy(call: &mut ImpliedCall, ProxiedRequest { is_http10, host }: &ProxiedRequest, client: &str) {
    let usual = call.ways[0].clone();
    let (mut sent, mut directives) = (Vec::new(), Vec::new());
    if *is_http10 != Some(false) {
        sent.push(
            if is_http10.is_some() {
                "HTTP/1.0"
            } else {
                "HTTP/1.0, unless an included file or a version from 1.29.7 on changes that"
            }
            .to_owned(),
        );
        directives.push("`proxy_http_version 1.1;`".to_owned());
    }
    let host = match host {
        ProxiedHost::Dialled => None,
        ProxiedHost::Fixed(host) => Some(tracer_text::host(host)),
        ProxiedHost::OfClient => Some(HOST_OF_CLIENT.into()),
    };
    let mut way: CallWay = usual.clone();
    if let (Some(host), ClientBytes::Http { host: header, http2 }) = (host, &mut way.call.sends) {
        sent.push(if host == HOST_OF_CLIENT {
            "the Host of its own client".to_owned()
        } else {
            format!("the Host {host}")
        });
        directives.push(format!("`{}_set_header Host {};`", if *http2 { "grpc" } else { "proxy" }, usual.host));
        *header = MaybeKnown::Known(Some(host));
    }
    if sent.is_empty() {
        return;
    }
    let with_version = |is_old: bool| {
        let mut way = way.clone();
        way.edit_request(|head| head.is_http10 = is_old);
        way
    };
    call.ways =
        is_http10.map_or_else(|| vec![true, false], |known| vec![known]).into_iter().map(with_version).collect();
    call.message = format!("The nginx of {client} proxies to {}, and sends {}.", usual.host, sent.join(" and "));
    call.topic = format!("nginx {}", directives.len());
    let remedy = format!("Set {} in this location of nginx.", directives.join(" and "));
    call.detail = CallDetail::Correction(Box::new(usual.call), remedy);
}
