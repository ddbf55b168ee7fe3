//! What a change takes from the clients that the manifests do not show: a Service's pods or ports, or their access.

use super::changes::ChangeReach;
use crate::NOW;
use crate::call::is_metrics_port;
use crate::chart::{Chart, ChartWorkload, Place, describe_workload};
use crate::report::list_names;
use crate::subject::{Subject, name_workload};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use tracer_api::{Gap, ManifestPlace, ObjectName};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{AccessLoss, Effect, ServerComparison};
use tracer_istio::mesh::facts::{Enrolment, Kind, ObjectKey, Pod, PolicyDirection, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::{RegistryPort, RegistryService};
use tracer_istio::net::Name;

/// A port of a Service that has worked, and whose calls fail or may fail after the change.
pub(super) struct LostPort {
    pub(super) host: Name,
    pub(super) port: u16,
    pub(super) effect: Effect,
    pub(super) why: String,
    pub(super) is_gone: bool,
    pub(super) server: Arc<Pod>,
    /// The place and the name of the Service, or of its workload.
    pub(super) place: Option<(ManifestPlace, String)>,
    pub(super) subjects: Vec<Subject>,
}

pub(super) struct ServiceJudge<'j> {
    pub(super) indexes: [&'j Index; 2],
    pub(super) charts: [&'j Chart<'j>; 2],
    pub(super) reach: &'j ChangeReach,
    pub(super) servers: ServerComparison<'j>,
}

/// A pod behind a port of a Service, and its own port.
type PortServer<'i> = (&'i Arc<Pod>, u16);

fn list_servers<'i>(index: &'i Index, service: &'i RegistryService, port: &'i RegistryPort) -> Vec<PortServer<'i>> {
    index.endpoints(service, port, NOW).iter().filter_map(|endpoint| Some((endpoint.pod?, endpoint.port))).collect()
}

fn is_declared((pod, port): &PortServer<'_>) -> bool {
    pod.template.container_ports.as_ref().is_some_and(|ports| ports.contains(port))
}

fn mentions_port(workload: &ChartWorkload<'_>, port: u16) -> bool {
    workload.template.to_string().split(|c: char| !c.is_ascii_digit()).any(|number| number.parse() == Ok(port))
}

pub(super) fn describe_policies(loss: &AccessLoss) -> String {
    let names: Vec<String> = loss.policies.iter().map(|(kind, key)| format!("{} {key}", kind.api_name())).collect();
    list_names(names.iter())
}

fn describe_loss(loss: &AccessLoss, place: &str) -> String {
    let [calls, end] = if loss.is_total { ["no call", " any more"] } else { ["fewer calls", ""] };
    format!("the policies of {} admit {calls}{place}{end} ({})", loss.workload, describe_policies(loss))
}

pub(super) fn name_policies(loss: &AccessLoss) -> impl Iterator<Item = ObjectName> {
    loss.policies.iter().map(|(kind, key)| ObjectName::new(*kind, key))
}

impl<'j> ServiceJudge<'j> {
    pub(super) fn find_lost_ports(&self, losses: &[AccessLoss]) -> Vec<LostPort> {
        let mut by_server = HashMap::new();
        for loss in losses.iter().filter(|loss| loss.direction == PolicyDirection::Ingress) {
            let known = by_server.entry(&loss.workload).or_insert(loss);
            *known = if loss.is_total { loss } else { known };
        }
        let (mut keys, mut lost) = (self.indexes[0].keys(Kind::Service), Vec::new());
        keys.sort_unstable();
        for service in keys.iter().filter_map(|key| self.indexes[0].service(key)) {
            for port in service.ports.iter().filter(|port| port.transport == Transport::Tcp) {
                lost.extend(self.judge_port(service, port, &by_server));
            }
        }
        lost
    }

    /// Returns a gap for each other Service that loses a port or its endpoints. No call stands for a port of UDP, nor for
    /// one whose servers are outside the manifests.
    pub(super) fn find_unjudged_losses(&self, judged: &[LostPort]) -> Vec<Gap> {
        let ([before, after], mut keys) = (self.indexes, self.indexes[0].keys(Kind::Service));
        let judged: HashSet<&Name> = judged.iter().filter(|lost| lost.is_gone).map(|lost| &lost.host).collect();
        keys.sort_unstable();
        let describe = |old: &RegistryService| {
            let new = after.service(&old.key);
            let is_lost = |port: &&RegistryPort| {
                let is_same = |own: &&RegistryPort| (own.number, own.transport) == (port.number, port.transport);
                let had_none = before.endpoints(old, port, NOW).is_empty();
                let is_kept = new.is_some_and(|new| {
                    let mut same = new.ports.iter().filter(is_same);
                    old.alias_of.is_some() && new.alias_of.is_some()
                        || same.any(|own| had_none || !after.endpoints(new, own, NOW).is_empty())
                });
                // Clients push their metrics to a port of UDP.
                let is_judged = is_metrics_port(&port.name) || !list_servers(before, old, port).is_empty();
                !(is_kept || is_judged && port.transport == Transport::Tcp)
            };
            let lost = match old.ports.iter().find(is_lost) {
                Some(port) => format!("{} port {} of Service", port.transport, port.number),
                None if new.is_none() && old.alias_of.is_some() => "Service".to_owned(),
                None => return None,
            };
            let says =
                format!("the change takes {lost} {} from its clients, which the manifests may not show", old.key);
            Some(Gap::new(GapKind::Change, says).about([ObjectName::new(Kind::Service, &old.key)]))
        };
        let services = keys.iter().filter_map(|key| before.service(key));
        services.filter(|own| !judged.contains(&own.hostname)).filter_map(|own| describe(own)).collect()
    }

    fn judge_port(
        &self,
        service: &'j RegistryService,
        port: &'j RegistryPort,
        losses: &HashMap<&ObjectKey, &AccessLoss>,
    ) -> Option<LostPort> {
        let servers = list_servers(self.indexes[0], service, port);
        let server = servers.first().filter(|(pod, _)| !pod.is_waypoint())?.0;
        let workloads: HashSet<ObjectKey> = servers.iter().map(|(pod, _)| name_workload(pod)).collect();
        let of_policies = workloads.iter().filter_map(|workload| losses.get(workload));
        let of_policies = of_policies.min_by_key(|loss| (!loss.is_total, &loss.workload));
        let of_port = self.find_loss(service, port, &servers);
        let is_gone = of_port.is_some();
        let of_access = || {
            let loss = of_policies?;
            Some((if loss.is_total { Effect::Breaks } else { Effect::Unknown }, describe_loss(loss, "")))
        };
        let (effect, why) = of_port
            .into_iter()
            .chain(of_access())
            .chain(self.find_closed_port(service, port, &servers))
            .min_by_key(|(effect, _)| *effect)?;
        let ObjectKey { namespace, name } = &service.key;
        let place = self.charts.iter().rev().find_map(|chart| {
            let of_service = chart.find("Service", namespace, name).map(|at| Place::new(at, "/spec"));
            Some(chart.describe(&of_service.or_else(|| Some(chart.workloads[chart.find_workload(server)?].place("")))?))
        });
        let objects = of_policies.filter(|_| !is_gone).into_iter().flat_map(|loss| name_policies(loss));
        let objects = objects.chain([ObjectName::new(Kind::Service, &service.key)]).map(Subject::Object);
        let subjects = objects.chain(servers.iter().map(|(pod, _)| Subject::Workload(name_workload(pod)))).collect();
        Some(LostPort {
            host: service.hostname.clone(),
            port: port.number,
            effect,
            why,
            is_gone,
            server: Arc::clone(server),
            place,
            subjects,
        })
    }

    /// Compares each workload behind a port with its former self, or else with the former workloads.
    fn find_closed_port(
        &self,
        service: &RegistryService,
        port: &RegistryPort,
        servers: &[PortServer<'j>],
    ) -> Option<(Effect, String)> {
        let after = self.indexes[1];
        let service = after.service(&service.key)?;
        let [old, new] = [servers, &list_servers(after, service, service.port(port.number)?)].map(|all| {
            all.iter().map(|(pod, port)| (name_workload(pod), (&***pod, *port))).collect::<BTreeMap<_, _>>()
        });
        let former: Vec<_> = old.values().copied().collect();
        let has_former = new.keys().any(|workload| old.contains_key(workload));
        let closed = new.iter().filter_map(|(workload, server)| {
            let same = old.get(workload).map(std::slice::from_ref);
            let loss = self.servers.compare_ports(&service.hostname, same.unwrap_or(&former), *server)?;
            // A scraper may use the merged metrics, and routes may keep all calls from a further workload.
            let is_sure = loss.is_total && !is_metrics_port(&port.name) && (same.is_some() || !has_former);
            let why = describe_loss(&loss, &format!(" to its port {}", server.1));
            Some((if is_sure { Effect::Breaks } else { Effect::Unknown }, why))
        });
        closed.min_by_key(|(effect, _)| *effect)
    }

    /// Returns the new port of a server's probes, if they have left the called port and no setting names that any more.
    fn find_moved_listener(&self, (pod, called): &PortServer<'_>) -> Option<u16> {
        let [old, new] = self.charts.map(|chart| Some(&chart.workloads[chart.find_workload(pod)?]));
        let (old, new) = old.zip(new)?;
        old.list_probed_ports().find(|port| port == called)?;
        let moved = new.list_probed_ports().find(|port| !mentions_port(old, *port))?;
        let is_dropped = !mentions_port(new, *called) && new.ports.iter().any(|declared| declared.number == moved);
        let is_replaced = old.list_probed_ports().all(|port| port == *called) && old.ports.len() == new.ports.len();
        (is_dropped && is_replaced).then_some(moved)
    }

    /// `servers` has those of the earlier render, and is not empty.
    fn find_loss(
        &self,
        old: &RegistryService,
        port: &RegistryPort,
        servers: &[PortServer<'_>],
    ) -> Option<(Effect, String)> {
        let (after, (server, target)) = (self.indexes[1], servers[0]);
        let remaining: Vec<PortServer<'_>> =
            servers.iter().filter_map(|(pod, port)| Some((after.known_pod(&pod.key)?, *port))).collect();
        let sure_if = |is_sure| if is_sure { Effect::Breaks } else { Effect::Unknown };
        let is_sure = !self.reach.may_replace_pods(&old.key.namespace);
        // Scrapers discover their targets, so they follow a port that moves or goes.
        let is_found_again = is_metrics_port(&port.name) && !remaining.iter().any(is_declared);
        let Some(new) = after.service(&old.key) else {
            let why = if remaining.is_empty() { "the Service and its pods are gone" } else { "the Service is gone" };
            return (!is_found_again).then(|| (sure_if(is_sure && !remaining.is_empty()), why.to_owned()));
        };
        if new.alias_of.is_some() {
            return Some((Effect::Unknown, "the Service is now another name of a host".to_owned()));
        }
        let Some(port) = new.ports.iter().find(|new| (new.number, new.transport) == (port.number, Transport::Tcp))
        else {
            // The clients of a headless Service dial the port of the pod, but sidecars need its declaration.
            let is_needed =
                !is_found_again && (!new.is_headless() || matches!(*server.enrolment, Enrolment::Sidecar(_)));
            return is_needed.then(|| (sure_if(!new.is_headless()), "the Service no longer has this port".to_owned()));
        };
        if after.endpoints(new, port, NOW).is_empty() {
            let why = format!(
                "this port of the Service no longer leads to {}, nor to another pod",
                describe_workload(server)
            );
            return Some((sure_if(is_sure && !self.charts[1].is_autoscaled(server)), why));
        }
        let now = list_servers(after, new, port);
        if let Some(probed) = now.iter().map(|server| self.find_moved_listener(server)).collect::<Option<Vec<_>>>()
            && let (Some(probed), Some((pod, target))) = (probed.first(), now.first())
        {
            let why =
                format!("{} now listens on port {probed}, but the Service leads to {target}", describe_workload(pod));
            return Some((Effect::Breaks, why));
        }
        let moved = now.first().filter(|(pod, port)| *port != target && !pod.is_gateway() && !new.is_headless());
        let (pod, port) = moved.filter(|_| !now.iter().any(is_declared))?;
        // The same pods with the same configuration listen on the same ports.
        let chart = self.charts[1];
        let is_mentioned = chart.find_workload(pod).is_none_or(|at| mentions_port(&chart.workloads[at], *port));
        let why =
            format!("the Service now leads to port {port} of {}, which no container declares", describe_workload(pod));
        Some((sure_if(is_declared(&(pod, target)) && !is_mentioned), why))
    }
}
