//! Decides whether a configured name without an address is an error, a hint or a note (`docs/dns.md#names`).

use super::{CALLED_KEYS, NameSearch};
use crate::address::UNKNOWN;
use crate::call::Certainty;
use crate::chart::{ChartWorkload, items};
use crate::check::FindingCheck;
use crate::evidence::{CLUSTER_SET, NamedService, complete_host};
use crate::report::{AnalysisReport, new_finding};
use tracer_api::Severity;
use tracer_istio::dns::count_typing_errors;
use tracer_istio::mesh::dns::{NameAnswer, NameFault, NameResolution, ServiceName, cluster_domain, resolve};
use tracer_istio::mesh::facts::{ObjectKey, Pod};
use tracer_istio::mesh::registry::RegistryService;

/// The largest number of `hostAliases`, and of names in one of them, that are read.
const MAX_HOST_ALIASES: usize = 64;

const CORRECT_POD: &str = "Correct the pod's name in the host, or the name and the replicas of the StatefulSet.";
const CORRECT_SERVICE: &str = "Correct the name, or add that Service to the input.";

impl<'s> NameSearch<'s> {
    /// Returns the host as the client dials it, and its meaning.
    pub(super) fn resolve(&self, report: &mut AnalysisReport) -> (String, NameResolution<'s>) {
        let (chart, index, namespace) = (self.evidence.chart, self.evidence.index, self.workload.namespace());
        let mut host = complete_host(index, &self.address.host, namespace);
        let mut entries = items(&self.workload.template["spec"]["hostAliases"]).take(MAX_HOST_ALIASES);
        if entries.any(|entry| items(&entry["hostnames"]).take(MAX_HOST_ALIASES).any(|name| *name == *host)) {
            return (host, NameAnswer::Outside.into());
        }
        if let Some(ServiceName { key, .. }) = ServiceName::parse(&host)
            && index.service(&key).is_none()
            && chart.is_release_namespace(&key.namespace, namespace)
            && chart.find("Service", namespace, &key.name).is_some()
        {
            report.assume_release_namespace(&key.namespace);
            host = host.replacen(&format!(".{}.svc", key.namespace), &format!(".{namespace}.svc"), 1);
        }
        let mut resolution = resolve(index, &host, Some(namespace));
        // The analysis adds a second pod to a workload with one replica.
        if let NameAnswer::Pod(service, record) = &resolution.answer
            && let Some(pod) = record.pod
            && let Some(server) = chart.find_workload(pod).map(|at| &chart.workloads[at])
            && !server.is_scaled
            && server.pods[0].key != pod.key
            && !(report.has_mesh && chart.objects[server.object].value["spec"]["replicas"].is_null())
        {
            resolution.answer = NameAnswer::NoAddress(service, NameFault::NoSuchPod(pod.key.name.clone()));
        }
        (host, resolution)
    }

    /// Reports a name without an address. Returns the Service whose calls are to be checked. `has_alternative` is
    /// whether another host of the same setting resolves, as in a list of seeds.
    pub(super) fn check_name(
        &self,
        (host, resolution): &(String, NameResolution<'s>),
        has_alternative: bool,
        report: &mut AnalysisReport,
    ) -> Option<NamedService<'s>> {
        let (index, client) = (self.evidence.index, &self.workload.name);
        let named = NamedService::new(host, resolution);
        let was_called = report.had_host(client, &self.address.host);
        let has_worked = was_called || report.had_host(client, &self.name_setting());
        let (certainty, remedy) = match &resolution.answer {
            NameAnswer::Service(..) | NameAnswer::Pod(..) | NameAnswer::Address(_) => return named,
            NameAnswer::Entry(_) | NameAnswer::Outside => {
                if !resolution.aliases.is_empty() && self.is_used() {
                    report.remember_host(client, &self.address.host);
                    report.remember_host(client, &self.name_setting());
                }
                return None;
            }
            NameAnswer::NoAddress(service, fault) => match self.weigh_fault(service, fault, was_called, report) {
                Some((_, remedy)) if has_alternative && matches!(fault, NameFault::NoSuchPod(_)) => {
                    (Certainty::Likely, remedy)
                }
                Some(weighed) => weighed,
                None => return named,
            },
            NameAnswer::NoService(key) if !resolution.aliases.is_empty() => {
                let is_sure = report.has_mesh || was_called || self.evidence.namespaces.contains(&*key.namespace);
                if !is_sure && !has_worked && key.namespace != *self.workload.namespace() || key.name == "kubernetes" {
                    note_missing(key, report);
                    return None;
                }
                (Certainty::sure_if(is_sure), CORRECT_SERVICE)
            }
            NameAnswer::Unknown if !resolution.aliases.is_empty() => {
                (Certainty::Likely, "Write the full name in `externalName`.")
            }
            NameAnswer::NoService(_) | NameAnswer::Unknown => {
                self.report_missing(host, (was_called, has_worked && !has_alternative), report);
                return None;
            }
        };
        let why = resolution.describe_failure(index)?;
        let message =
            format!("{client} has the host {host} in its configuration, but this name does not resolve: {why}.");
        let certainty = certainty.max(Certainty::sure_if(was_called || self.is_used()));
        let topic: &str = match &resolution.answer {
            NameAnswer::NoAddress(_, NameFault::OtherDomain(domain)) => domain,
            NameAnswer::NoAddress(service, _) => &service.hostname,
            _ => host.as_str(),
        };
        let finding = self.describe_dead_end(certainty.severity(), (host, None), message, remedy);
        report.add_about(&format!("{topic} {remedy}"), finding);
        // The cluster's domain may only be assumed, so the call can still be made and fail for another reason.
        let has_other_domain = matches!(resolution.answer, NameAnswer::NoAddress(_, NameFault::OtherDomain(_)));
        named.filter(|_| has_other_domain && certainty != Certainty::Sure && !report.has_mesh)
    }

    /// Returns whether the name is surely dialled. A script may only print it.
    fn is_used(&self) -> bool {
        self.address.has_scheme_or_port() || self.setting.has_key(&CALLED_KEYS) || self.setting.has_key(&["advertis"])
    }

    /// Returns how sure it is that the name has no address, and the remedy. Returns `None` if it probably gets one.
    fn weigh_fault(
        &self,
        service: &RegistryService,
        fault: &NameFault<'_>,
        was_called: bool,
        report: &mut AnalysisReport,
    ) -> Option<(Certainty, &'static str)> {
        let has_subdomain = |pod: &Pod| pod.template.subdomain.as_ref().is_none_or(|name| *name == service.key.name);
        Some(match fault {
            NameFault::NoPods if was_called => (Certainty::Sure, "Correct the Service's selector, or keep its pods."),
            // An operator can create the pods, and a pod can become ready.
            NameFault::NoPods | NameFault::NoReadyPod | NameFault::PodNotReady(_) | NameFault::UnknownHostname(_) => {
                return None;
            }
            NameFault::GeneratedName(pod) | NameFault::OtherSubdomain(pod) => {
                if has_subdomain(pod) || self.is_own(pod) && !self.workload.is_scaled {
                    return None;
                }
                (Certainty::Sure, "Use the same Service in the name and in serviceName.")
            }
            NameFault::NoSuchPod(label) => (self.weigh_missing_pod(service, label, was_called)?, CORRECT_POD),
            NameFault::OtherDomain(domain) if domain == CLUSTER_SET => {
                report.add_note("calls are not checked to the Services of a cluster set", &service.key.to_string());
                return None;
            }
            NameFault::OtherDomain(domain) => {
                let expected = cluster_domain(self.evidence.index);
                // A domain such as `cluster2.local` is that of another cluster.
                let is_misspelt = expected.starts_with(domain.as_str())
                    || count_typing_errors(domain, expected) == Some(1)
                        && !domain.contains(|c: char| c.is_ascii_digit());
                let remedy = if is_misspelt || report.has_mesh {
                    "Correct the domain, unless your DNS serves it too."
                } else {
                    "Correct the domain. If it is that of your cluster, use --kube or --facts."
                };
                (Certainty::sure_if(is_misspelt), remedy)
            }
            NameFault::AliasLoop => (Certainty::Sure, "Correct `externalName`."),
        })
    }

    /// Returns `None` if the label is a pattern for the names of pods, or if its StatefulSet can have such a pod.
    fn weigh_missing_pod(&self, service: &RegistryService, label: &str, was_called: bool) -> Option<Certainty> {
        let (chart, namespace) = (self.evidence.chart, &*service.key.namespace);
        let (name, ordinal) = label.rsplit_once('-').filter(|_| !label.contains(UNKNOWN))?;
        let ordinal: u64 = ordinal.parse().ok()?;
        let Some(set) = chart.find("StatefulSet", namespace, name) else {
            // `redis-1.cache` can also be a Service of the namespace `cache`, and other manifests can add pods.
            let is_pod_name = service.is_headless() || ServiceName::parse(&self.address.host).is_some();
            return (is_pod_name || was_called).then(|| Certainty::sure_if(was_called));
        };
        let spec = &chart.objects[set].value["spec"];
        let position = ordinal.checked_sub(spec["ordinals"]["start"].as_u64().unwrap_or(0));
        let is_in_range = position.is_some_and(|position| position < spec["replicas"].as_u64().unwrap_or(1));
        let is_derived = || self.evidence.index.known_pod(&ObjectKey { name: label.into(), ..service.key.clone() });
        let ChartWorkload { object, is_scaled, .. } = *self.workload;
        // Only the first pods of a large StatefulSet are derived, and a single member calls no peer.
        if is_in_range && is_derived().is_none()
            || !is_in_range && self.evidence.autoscaled.contains(&(namespace, name))
            || object == set && !is_scaled
        {
            return None;
        }
        Some(Certainty::sure_if(object != set))
    }

    /// Reports a name that no Service has. Other manifests may have it, so it is a finding only if the earlier render
    /// called this host, or if its setting had a host that worked.
    fn report_missing(&self, host: &str, (was_called, has_worked): (bool, bool), report: &mut AnalysisReport) {
        let (chart, client, namespace) = (self.evidence.chart, &self.workload.name, self.workload.namespace());
        if was_called {
            let host = &self.address.host;
            let message = format!(
                "{client} still has the host {host} in its configuration, but that name no longer leads to a Service."
            );
            let remedy = "Keep the Service, or change the host.";
            return self.report_dead_end(Severity::Error, (host, None), message, remedy, report);
        }
        let full = ServiceName::parse(host).map(|name| name.key).filter(|key| key.name != "kubernetes");
        let is_created = |key: &ObjectKey| self.evidence.namespaces.contains(&*key.namespace);
        let meant = ServiceName::search(self.evidence.index, host, Some(namespace)).pop().map(|name| name.key);
        let meant = meant.filter(|key| full.is_some() || key.namespace == *namespace || is_created(key));
        if let Some(key) = meant.filter(|_| has_worked && host != "localhost" && !host.contains(UNKNOWN)) {
            let message =
                format!("{client} now has the host {host} in its configuration, but there is no Service {key}.");
            let severity = Certainty::sure_if(report.has_mesh || is_created(&key)).severity();
            return self.report_dead_end(severity, (host, None), message, CORRECT_SERVICE, report);
        }
        let Some(key @ ObjectKey { namespace: named, name }) = &full else { return };
        if named == namespace || chart.find("Service", namespace, name).is_none() {
            return note_missing(key, report);
        }
        let message = format!(
            "{client} names the Service {name} in namespace {named}, but the manifests put it in {namespace}. These calls are not checked."
        );
        let remedy = format!("If the manifests are meant for namespace {named}, pass -n {named}.");
        let place = chart.describe(&self.setting.place);
        report.add_about(&remedy, new_finding(Severity::Hint, FindingCheck::Address, place, message, &remedy));
    }

    /// Returns the entry that stands for all hosts of this setting among the hosts of a render.
    pub(super) fn name_setting(&self) -> String {
        format!("${}", self.setting.key.path)
    }
}

fn note_missing(key: &ObjectKey, report: &mut AnalysisReport) {
    let service = key.to_string().replace(UNKNOWN, "*");
    report.add_note("calls are not checked to Services that are not among the manifests or facts", &service);
}
