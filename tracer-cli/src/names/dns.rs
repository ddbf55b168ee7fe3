//! Turns a DNS name of a question into the servers to call, or into an error with advice.

use super::{NameScope, Target, did_you_mean, near_matches};
use tracer_istio::assumed::OUTSIDE_ADDRESS;
use tracer_istio::gateway_calls::list_hosts;
use tracer_istio::mesh::dns::{self, DnsRecord, NameAnswer, NameFault, NameResolution, has_cluster_label};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::Ktime;

/// The endings that mark an unknown name as a host outside the cluster. Any other unknown name is more likely a
/// mistyped `service.namespace`, and an answer about an outside host would hide this mistake.
const OUTSIDE_DOMAINS: [&str; 10] = ["com", "net", "org", "io", "gov", "edu", "ai", "cloud", "internal", "example"];

/// The DNS as the pods of one namespace see it.
pub(super) struct ClusterDns<'a, 's> {
    pub(super) index: &'a Index,
    pub(super) scope: &'s NameScope,
    /// The first entry of the search path. `None` for a client that is not a pod.
    pub(super) namespace: Option<&'s str>,
    pub(super) as_of: Ktime,
}

/// The addresses of a name.
pub(super) struct DnsAnswer<'a> {
    pub(super) targets: Vec<Target<'a>>,
    /// The Service or ServiceEntry whose ports a client can name.
    pub(super) service: Option<&'a RegistryService>,
    /// The rest of a sentence that begins with the name, if the answer does not show how the name was resolved.
    pub(super) note: Option<String>,
}

impl<'a> ClusterDns<'a, '_> {
    /// Returns `None` if the name is unknown, and an error if it is known but has no address.
    pub(super) fn resolve(&self, name: &str) -> Result<Option<DnsAnswer<'a>>, String> {
        let name = name.to_ascii_lowercase();
        let resolution = dns::resolve(self.index, &name, self.namespace);
        if self.is_in_cluster(&name, &resolution) {
            return self.to_answer(&name, resolution).map(Some);
        }
        if let Some(service) = self.index.find_service_by_balancer_name(&name) {
            let note = Some(format!(
                "is the load balancer of {}, which is assumed to forward TCP unchanged",
                service.display_name()
            ));
            return Ok(Some(DnsAnswer { note, ..self.resolve_service(service)? }));
        }
        match resolution.answer {
            NameAnswer::Entry(_) | NameAnswer::Outside => self.to_answer(&name, resolution).map(Some),
            _ => Ok(self.is_outside(&name).then(outside)),
        }
    }

    pub(super) fn is_public(&self, name: &str) -> bool {
        let is_served = || list_hosts(self.index).contains(name);
        let is_foreign = name.rsplit_once('.').is_some_and(|(_, last)| !self.scope.has_namespace(self.index, last));
        !self.is_in_cluster(name, &dns::resolve(self.index, name, self.namespace))
            && self.index.find_service_by_balancer_name(name).is_none()
            && (is_foreign && !has_cluster_label(name) || is_served())
    }

    /// Returns whether the user means a Service of the facts, or one of its pods.
    fn is_in_cluster(&self, name: &str, resolution: &NameResolution<'_>) -> bool {
        match &resolution.answer {
            _ if !resolution.aliases.is_empty() => true,
            NameAnswer::Service(..) | NameAnswer::Pod(..) | NameAnswer::Address(_) => true,
            NameAnswer::NoAddress(service, fault) if !matches!(fault, NameFault::OtherDomain(_)) => {
                // In `web.shop` and `example.com`, the last label may be the name of a Service only by chance.
                let is_short =
                    name.split_once('.').is_some_and(|(first, last)| service.key.name == last && first != last);
                let has_other_meaning =
                    self.is_outside(name) || self.scope.has_namespace(self.index, &service.key.name);
                !(is_short && has_other_meaning) || name_pod(fault).is_some()
            }
            _ => false,
        }
    }

    /// Returns the error for a name that [`resolve`](Self::resolve) does not know.
    pub(super) fn describe_unknown(&self, name: &str) -> String {
        let suffix = self.index.domain().suffix();
        let known = name.parse().map(|name| near_matches(&name, self.scope.service_names(self.index)));
        let to_host = |key: &String| key.split_once('/').map(|(namespace, name)| format!("{name}.{namespace}"));
        let hosts: Vec<_> = known.iter().flatten().filter_map(to_host).collect();
        let advice = did_you_mean(&hosts).unwrap_or_else(|| {
            "name a pod or a workload as NAMESPACE/NAME:PORT, and end a name outside the cluster with a dot".to_owned()
        });
        let has_other_domain = name.contains(".svc.") && !name.trim_end_matches('.').ends_with(suffix);
        let why = match self.namespace {
            _ if has_other_domain => format!("the names of Services end with {suffix}"),
            Some(namespace) if !name.contains('.') => format!("the client's namespace {namespace} has no such Service"),
            _ => "no Service or ServiceEntry among the facts has this name".to_owned(),
        };
        format!("cannot resolve {name}: {why}; {advice}")
    }

    pub(super) fn resolve_service(&self, service: &'a RegistryService) -> Result<DnsAnswer<'a>, String> {
        self.to_answer(&service.hostname, dns::resolve_service(self.index, service))
    }

    fn to_answer(&self, name: &str, resolution: NameResolution<'a>) -> Result<DnsAnswer<'a>, String> {
        let error = format!("cannot resolve {name}: {}", resolution.describe_failure(self.index).unwrap_or_default());
        let to_target = |DnsRecord { ips, pod, .. }: DnsRecord<'a>| Target {
            pod: pod.or_else(|| self.index.pod_at(*ips.first()?, self.as_of)),
            ..Target::at(ips)
        };
        let mut answer = match resolution.answer {
            NameAnswer::Service(service, records) => {
                let key = &service.key;
                if records.iter().any(|record| record.ips.is_empty()) {
                    return Err(format!("Service {key} has no cluster IP among the facts"));
                }
                let note = service
                    .is_headless()
                    .then(|| format!("resolves to the ready endpoints of the headless Service {key}"));
                DnsAnswer { targets: records.into_iter().map(to_target).collect(), service: Some(service), note }
            }
            NameAnswer::Pod(service, record) => {
                let pod = record.pod.filter(|pod| record.pod_name.is_some() && pod.template.subdomain.is_none());
                let note = pod.map(|pod| {
                    format!(
                        "resolves to pod {} if its subdomain (a StatefulSet's serviceName) is {}",
                        pod.key, service.key.name
                    )
                });
                DnsAnswer { targets: vec![to_target(record)], service: Some(service), note }
            }
            NameAnswer::Address(ip) => {
                let target = Target { pod: self.index.pod_at(ip, self.as_of), ..Target::at(vec![ip]) };
                DnsAnswer { targets: vec![target], service: None, note: None }
            }
            NameAnswer::Entry(entry) => answer_for_entry(entry),
            NameAnswer::Outside => outside(),
            NameAnswer::NoAddress(service, fault) => {
                let by_ip = name_pod(&fault)
                    .map(|pod| format!("; to call it by its IP, use {}/{pod}:PORT", service.key.namespace));
                return Err(error + &by_ip.unwrap_or_default());
            }
            NameAnswer::NoService(_) | NameAnswer::Unknown => return Err(error),
        };
        for alias in resolution.aliases.iter().rev().filter_map(|service| service.alias_of.as_ref()) {
            let rest = answer.note.map_or_default(|note| format!(", which {note}"));
            answer.note = Some(format!("is an alias of {alias}{rest}"));
        }
        Ok(answer)
    }

    fn is_outside(&self, host: &str) -> bool {
        let Some((rest, last)) = host.rsplit_once('.') else { return false };
        let is_country = last.len() == 2 && rest.contains('.') && last.bytes().all(|byte| byte.is_ascii_alphabetic());
        (is_country || OUTSIDE_DOMAINS.contains(&last))
            && !has_cluster_label(host)
            && !self.scope.has_namespace(self.index, last)
    }
}

fn outside<'a>() -> DnsAnswer<'a> {
    DnsAnswer { targets: vec![Target::at(vec![OUTSIDE_ADDRESS])], service: None, note: None }
}

fn answer_for_entry(entry: &RegistryService) -> DnsAnswer<'_> {
    let mut answer = DnsAnswer { service: Some(entry), ..outside() };
    if entry.hostname.starts_with('*') {
        return answer;
    }
    if entry.addresses.is_empty() {
        let allocated = entry.entry.iter().flat_map(|details| &details.allocated);
        answer.targets[0].captured_ips = allocated.map(ipnet::IpNet::addr).collect();
    } else {
        answer.targets[0].ips = entry.addresses.iter().map(ipnet::IpNet::addr).collect();
        answer.note = Some(format!("is assumed to resolve to the address of {}", entry.display_name()));
    }
    answer
}

/// Returns the pod that exists, but has no DNS name.
fn name_pod<'f>(fault: &'f NameFault<'_>) -> Option<&'f str> {
    match fault {
        NameFault::PodNotReady(name) => Some(name),
        NameFault::GeneratedName(pod) | NameFault::OtherSubdomain(pod) => Some(&pod.key.name),
        _ => None,
    }
}
