//! What the analyzers read, and the questions that several of them ask.

use crate::NOW;
use crate::address::UNKNOWN;
use crate::call::{first_bytes_of, is_metrics_port};
use crate::chart::{Chart, pod_ip, port_number, split_image, text};
use crate::input::find_operated_namespace;
use crate::members::{Member, find_members};
use crate::settings::Settings;
use std::collections::HashSet;
use tracer_apps::{Applications, FirstBytes};
use tracer_istio::explain::find_server_first_protocol;
use tracer_istio::mesh::dns::{self, NameAnswer, NameFault, NameResolution, ServiceName, cluster_domain};
use tracer_istio::mesh::facts::{Kind, ObjectKey, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::protocol::Protocol;
use tracer_istio::mesh::registry::RegistryService;
use tracer_istio::net::Endpoint;

/// The domain of Kubernetes' multi-cluster Services.
pub(crate) const CLUSTER_SET: &str = "clusterset.local";

pub(crate) struct Evidence<'e> {
    pub(crate) chart: &'e Chart<'e>,
    /// The facts after the rollout.
    pub(crate) index: &'e Index,
    pub(crate) table: &'e Applications,
    /// For each workload of `chart`.
    pub(crate) settings: &'e [Settings<'e>],
    /// For each workload of `chart`.
    pub(crate) members: Vec<Vec<Member<'e>>>,
    /// The namespaces that the manifests create, with Services and without an operator's object. The manifests have all
    /// of their Services.
    pub(crate) namespaces: HashSet<&'e str>,
    /// The namespace and the name of each workload whose replicas an autoscaler sets.
    pub(crate) autoscaled: HashSet<(&'e str, &'e str)>,
}

/// A Service that a host name stands for.
pub(crate) struct NamedService<'i> {
    pub(crate) service: &'i RegistryService,
    /// The first label of a pod's own name.
    pub(crate) pod: Option<String>,
    /// The host without unknown parts.
    pub(crate) host: String,
    /// Whether `host` is that of an ExternalName, which the client dials without `pod`.
    pub(crate) is_alias: bool,
}

impl<'i> NamedService<'i> {
    /// Returns the Service that a host means, even if the name has no address now.
    pub(crate) fn new(host: &str, NameResolution { aliases, answer }: &NameResolution<'i>) -> Option<Self> {
        let (service, has_other_domain) = match answer {
            NameAnswer::Service(service, _) | NameAnswer::Pod(service, _) => (*service, false),
            NameAnswer::NoAddress(service, NameFault::OtherDomain(domain)) if domain != CLUSTER_SET => (*service, true),
            NameAnswer::NoAddress(_, NameFault::OtherDomain(_)) => return None,
            NameAnswer::NoAddress(service, _) if service.is_headless() => (*service, false),
            _ => return None,
        };
        let target = aliases.last().and_then(|alias| alias.alias_of.as_deref());
        let (first, rest) = target.unwrap_or(host).split_once('.').unwrap_or((host, ""));
        let is_pod = matches!(answer, NameAnswer::Pod(..)) || service.key.name != first;
        let host: &str = match target {
            None if has_other_domain => &service.hostname,
            None if is_pod => rest,
            _ => host,
        };
        let named =
            Self { service, pod: is_pod.then(|| first.to_owned()), host: host.to_owned(), is_alias: target.is_some() };
        service.alias_of.is_none().then_some(named)
    }

    /// Returns whether the name resolves to a pod's IP. CoreDNS also answers for the pods of a Service with a cluster IP.
    pub(crate) fn is_of_pods(&self) -> bool {
        self.service.is_headless() || self.pod.is_some()
    }
}

impl<'e> Evidence<'e> {
    pub(crate) fn new(
        chart: &'e Chart<'e>,
        index: &'e Index,
        settings: &'e [Settings<'e>],
        table: &'e Applications,
    ) -> Self {
        let workloads = chart.workloads.iter().enumerate().zip(settings);
        let mut members: Vec<Vec<Member<'e>>> =
            workloads.map(|(own, settings)| find_members(own, settings, table)).collect();
        for member in members.iter_mut().flatten() {
            let pod = &chart.workloads[member.workload].pods[0];
            let seed =
                member.find_address(&member.entry.seeds).and_then(|own| resolve(index, &own.host, &pod.key.namespace));
            member.is_seed =
                seed.is_some_and(|own| !own.service.selector.is_empty() && own.service.selector.selects(&pod.labels));
        }
        let (mut namespaces, mut autoscaled) = (HashSet::new(), HashSet::new());
        for object in chart.objects {
            let is_service = object.fact_kind() == Some(Kind::Service);
            let namespace =
                Some(object.namespace()).filter(|name| is_service && chart.find("Namespace", "", name).is_some());
            namespaces.extend(namespace);
            let scaled = object.value["spec"]["scaleTargetRef"]["name"].as_str();
            autoscaled.extend(scaled.map(|name| (object.namespace(), name)));
        }
        for namespace in chart.objects.iter().filter_map(find_operated_namespace) {
            namespaces.remove(namespace.as_str());
        }
        Self { chart, index, table, settings, members, namespaces, autoscaled }
    }

    /// Returns whether the table has all calls between the peers of this container, so that no other needs a guess.
    pub(crate) fn has_known_peers(&self, workload: usize, container: usize) -> bool {
        let is_own =
            |own: &Member<'_>| own.position == container || self.settings[workload].containers[container].is_init;
        self.members[workload].iter().any(|own| is_own(own) && own.entry.peer_ports().next().is_some())
    }

    /// Returns the protocols that clients may speak to a port of a pod. The evidence is, in this order: a probe, the
    /// table of applications, the Service's declaration, and the name of the container's port.
    pub(crate) fn guess_wires(&self, pod: &Pod, port: u16) -> Vec<FirstBytes> {
        let Self { chart, index, table, .. } = *self;
        let workload = chart.find_workload(pod).map(|at| &chart.workloads[at]);
        let name = workload.and_then(|own| own.ports.iter().find(|own| own.number == port)).map_or("", |own| own.name);
        let usual = table.find_usual(port, FirstBytes::ServerFirst);
        let by_both = || {
            let mut words = usual?.ports.iter().filter(|row| !row.unchecked).flat_map(|row| &row.words);
            words.any(|word| name.contains(word)).then_some(FirstBytes::ServerFirst)
        };
        let by_image = || {
            let declared = workload?.ports.iter().find(|declared| declared.number == port)?;
            let image = split_image(declared.container).0.rsplit('/').next()?;
            let mut rows = table.ports_with(port).map(|(_, row)| row).filter(|row| !row.unchecked);
            rows.find(|row| row.words.iter().any(|word| word == image))?.sends.filter(|wire| *wire == FirstBytes::Tcp)
        };
        let by_service = || {
            let ports = index.services_with_endpoint(pod_ip(pod)).filter(|(_, _, target)| *target == port);
            let declared = ports.filter_map(|(service, own, _)| Some((&service.key, first_bytes_of(own.protocol)?)));
            declared.min_by_key(|own| own.0).map(|(_, wire)| wire)
        };
        let by_name = || first_bytes_of(Protocol::parse(name.split('-').next()?));
        let is_suspect = || find_server_first_protocol(index, Endpoint::new(pod_ip(pod), port), NOW).is_some();
        // The table does not know whether a server of HTTP or gRPC has TLS, but its Service may.
        let with_tls = |wire| match wire {
            FirstBytes::Http | FirstBytes::Grpc if by_service().or_else(by_name) == Some(FirstBytes::Tls) => {
                FirstBytes::Tls
            }
            _ => wire,
        };
        let known = self.find_probed_wire(pod, port).or_else(|| self.find_member_wire(pod, port).map(with_tls));
        if let Some(wire) =
            known.or_else(by_both).or_else(|| by_image().filter(|_| by_service() != Some(FirstBytes::Tls)))
        {
            return vec![wire];
        }
        // The default port of a scheme such as `postgres` casts doubt on a declaration as HTTP.
        let by_scheme = table.ports_with(port).find(|(_, own)| !own.schemes.is_empty()).and_then(|(_, own)| own.sends);
        let opaque = by_scheme.filter(|own| matches!(own, FirstBytes::Tcp | FirstBytes::ServerFirst));
        match by_service().or_else(by_name) {
            Some(wire @ (FirstBytes::Http | FirstBytes::Http2)) => opaque.into_iter().chain([wire]).collect(),
            Some(wire) => vec![wire],
            None if usual.is_some() || is_suspect() => vec![FirstBytes::ServerFirst, FirstBytes::Tcp],
            None if is_metrics_port(name) => vec![FirstBytes::Http],
            None => vec![FirstBytes::Tcp, FirstBytes::Http],
        }
    }

    /// Returns what the table says about this port of the pod's application.
    pub(crate) fn find_member_wire(&self, pod: &Pod, port: u16) -> Option<FirstBytes> {
        self.members[self.chart.find_workload(pod)?].iter().find_map(|member| {
            let mut rows = member.entry.ports.iter().filter(|row| member.takes_part(row, &row.to));
            rows.find_map(|row| row.sends.filter(|_| member.find_port(row).number() == Some(port)))
        })
    }

    pub(crate) fn find_probed_wire(&self, pod: &Pod, port: u16) -> Option<FirstBytes> {
        let workload = &self.chart.workloads[self.chart.find_workload(pod)?];
        let name = workload.ports.iter().find(|own| own.number == port).map_or("", |own| own.name);
        let is_port =
            |value: &serde_json::Value| port_number(value) == Some(port) || !name.is_empty() && text(value) == name;
        workload.list_probes().find_map(|probe| match &probe["httpGet"] {
            get if is_port(&get["port"]) && get["scheme"] == "HTTPS" => Some(FirstBytes::Tls),
            get if is_port(&get["port"]) => Some(FirstBytes::Http),
            _ => is_port(&probe["grpc"]["port"]).then_some(FirstBytes::Grpc),
        })
    }

    /// Returns the DNS name that a pod has under the headless Service of its `serviceName`.
    pub(crate) fn find_own_name(&self, pod: &Pod) -> Option<String> {
        let key = ObjectKey { namespace: pod.key.namespace.clone(), name: pod.template.subdomain.clone()? };
        let service = self.index.service(&key).filter(|own| own.is_headless() && own.selector.selects(&pod.labels))?;
        Some(format!("{}.{}", pod.key.name, service.hostname))
    }
}

/// Returns the Service that a configured host means for a pod in `namespace`.
pub(crate) fn resolve<'i>(index: &'i Index, host: &str, namespace: &str) -> Option<NamedService<'i>> {
    let host = complete_host(index, host, namespace);
    NamedService::new(&host, &dns::resolve(index, &host, Some(namespace)))
}

/// Replaces an unknown namespace in a host by that of the client, and an unknown domain by that of the cluster.
pub(crate) fn complete_host(index: &Index, host: &str, namespace: &str) -> String {
    let name = ServiceName::parse(host)
        .or_else(|| ServiceName::search(index, host, None).pop().filter(|name| name.key.namespace == UNKNOWN));
    let Some(ServiceName { pod, key, domain }) = name else { return host.to_owned() };
    // `hostname -f` ends at `svc`, because the domain is unknown while the words are read.
    let lacks_domain = domain.contains(UNKNOWN) || domain.is_empty() && (pod.is_some() || host.contains(UNKNOWN));
    let domain = if lacks_domain { cluster_domain(index) } else { &domain };
    let namespace = if key.namespace == UNKNOWN { namespace } else { &key.namespace };
    let labels = [pod.as_deref().unwrap_or_default(), &key.name, namespace, "svc", domain];
    labels.join(".").trim_matches('.').to_owned()
}
