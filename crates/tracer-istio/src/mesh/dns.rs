//! Resolves a DNS name from the facts, as a pod's resolver and the plugin `kubernetes` of CoreDNS would
//! (`docs/dns.md#names`). DNS has every Service, even one that `exportTo` or a `Sidecar` hides from the client.

use super::facts::{ObjectKey, Pod};
use super::index::Index;
use super::registry::{RegistryService, ServiceRegistry};
use crate::net::Name;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

/// The longest chain of ExternalName Services that is followed. The limit also ends a circular chain.
const MAX_ALIASES: usize = 8;

/// The way from a name to its answer.
#[derive(Debug)]
pub struct NameResolution<'a> {
    /// The ExternalName Services that the name passes, in this order.
    pub aliases: Vec<&'a RegistryService>,
    pub answer: NameAnswer<'a>,
}

/// The meaning of a name.
#[derive(Debug)]
pub enum NameAnswer<'a> {
    /// The cluster IPs of a Service as one record, or the ready endpoints of a headless one.
    Service(&'a RegistryService, Vec<DnsRecord<'a>>),
    /// One endpoint. CoreDNS also answers for those of a Service with a cluster IP.
    Pod(&'a RegistryService, DnsRecord<'a>),
    /// A name that contains its address: `10-244-1-7.NAMESPACE.pod`.
    Address(IpAddr),
    /// A ServiceEntry has the name, or a wildcard for it.
    Entry(&'a RegistryService),
    /// The name means this Service or one of its pods, but does not resolve.
    NoAddress(&'a RegistryService, NameFault<'a>),
    /// Only the cluster's DNS can have the name, and the facts lack its Service.
    NoService(ObjectKey),
    /// An absolute name outside the cluster.
    Outside,
    /// Another search domain or a server outside the cluster may know the name.
    Unknown,
}

/// The reason why a name of an existing Service has no address.
#[derive(Clone, Debug)]
pub enum NameFault<'a> {
    NoPods,
    NoReadyPod,
    NoSuchPod(Name),
    /// No pod has this name, but one may have it as its `hostname`, which the facts lack.
    UnknownHostname(Name),
    PodNotReady(Name),
    GeneratedName(&'a Pod),
    OtherSubdomain(&'a Pod),
    /// The name has this domain after `.svc.`, which is not the cluster's.
    OtherDomain(Name),
    AliasLoop,
}

/// The addresses of a Service or of one endpoint.
#[derive(Debug)]
pub struct DnsRecord<'a> {
    pub ips: Vec<IpAddr>,
    pub pod: Option<&'a Arc<Pod>>,
    /// The name of the pod, which an EndpointSlice has even if the facts lack that pod.
    pub pod_name: Option<&'a str>,
    is_ready: bool,
}

/// A name of the form `[POD.]SERVICE.NAMESPACE.svc[.DOMAIN]`.
#[derive(Debug)]
pub struct ServiceName {
    pub pod: Option<Name>,
    pub key: ObjectKey,
    /// Empty if the name ends with `.svc`.
    pub domain: Name,
}

impl ServiceName {
    pub fn parse(name: &str) -> Option<Self> {
        let labels: Vec<&str> = name.split('.').collect();
        let end = labels.iter().rposition(|label| *label == "svc")?;
        let [pod @ .., service, namespace] = &labels[..end] else { return None };
        Some(Self {
            pod: (!pod.is_empty()).then(|| pod.join(".").into()),
            key: ObjectKey { namespace: (*namespace).into(), name: (*service).into() },
            domain: labels[end + 1..].join(".").into(),
        })
    }

    /// Returns the meanings that a name can have in the cluster, in the order of the search path that the kubelet sets.
    pub fn search(index: &Index, name: &str, namespace: Option<&str>) -> Vec<Self> {
        let (suffix, domain) = (index.domain().suffix(), cluster_domain(index));
        let names = if let Some(absolute) = name.strip_suffix('.') {
            vec![absolute.to_owned()]
        } else if Self::parse(name).is_some() {
            vec![format!("{name}.{domain}"), name.to_owned()]
        } else {
            let local = namespace.map(|namespace| format!("{name}.{namespace}{suffix}"));
            local.into_iter().chain([format!("{name}{suffix}")]).collect()
        };
        let is_served = |name: &Self| name.domain == domain && name.pod.as_ref().is_none_or(|pod| !pod.contains('.'));
        names.iter().filter_map(|name| Self::parse(name)).filter(is_served).collect()
    }
}

/// Returns a domain such as `cluster.local`.
pub fn cluster_domain(index: &Index) -> &str {
    &index.domain().suffix()[".svc.".len()..]
}

/// Resolves a name in lower case for a client in `namespace`, which is `None` for a client that is not a pod.
pub fn resolve<'a>(index: &'a Index, name: &str, namespace: Option<&str>) -> NameResolution<'a> {
    resolve_at_depth(index, name, namespace, 0)
}

/// Resolves the full name of a Service.
pub fn resolve_service<'a>(index: &'a Index, service: &'a RegistryService) -> NameResolution<'a> {
    look_up_service(index, service, 0)
}

/// Returns whether the name has the form of a Service's or a pod's name, with any domain.
pub fn has_cluster_label(name: &str) -> bool {
    name.split('.').skip(2).any(|label| label == "svc" || label == "pod")
}

fn resolve_at_depth<'a>(index: &'a Index, name: &str, namespace: Option<&str>, depth: usize) -> NameResolution<'a> {
    let mut failed = None;
    for ServiceName { pod, key, .. } in ServiceName::search(index, name, namespace) {
        let Some(service) = index.service(&key) else { continue };
        match pod.map(|label| look_up_pod(index, service, label)) {
            None => return look_up_service(index, service, depth),
            Some(Ok(record)) => return NameAnswer::Pod(service, record).into(),
            // The resolver goes on to the next domain.
            Some(Err(fault)) => failed = Some(NameAnswer::NoAddress(service, fault)),
        }
    }
    let (host, is_absolute) = (name.trim_end_matches('.'), name.ends_with('.'));
    let is_cluster_domain = |domain: &str| domain == cluster_domain(index) || domain.is_empty() && !is_absolute;
    if let [address, _, "pod", domain @ ..] = &host.split('.').collect::<Vec<_>>()[..]
        && let Some(ip) = parse_dashed(address).filter(|_| is_cluster_domain(&domain.join(".")))
    {
        return NameAnswer::Address(ip).into();
    }
    let by_form = || match ServiceName::parse(host) {
        Some(ServiceName { key, domain, .. }) => match (index.service(&key), is_cluster_domain(&domain)) {
            (None, true) => NameAnswer::NoService(key),
            (Some(service), false) => NameAnswer::NoAddress(service, NameFault::OtherDomain(domain)),
            _ => NameAnswer::Unknown,
        },
        None if is_absolute && host.contains('.') && !has_cluster_label(host) => NameAnswer::Outside,
        None => NameAnswer::Unknown,
    };
    find_entry(index, host, namespace).map(NameAnswer::Entry).or(failed).unwrap_or_else(by_form).into()
}

fn look_up_service<'a>(index: &'a Index, service: &'a RegistryService, depth: usize) -> NameResolution<'a> {
    if let Some(target) = &service.alias_of {
        if depth == MAX_ALIASES {
            return NameAnswer::NoAddress(service, NameFault::AliasLoop).into();
        }
        let target = format!("{}.", target.trim_end_matches('.'));
        let mut resolution = resolve_at_depth(index, &target, Some(&service.key.namespace), depth + 1);
        resolution.aliases.insert(0, service);
        return resolution;
    }
    if !service.is_headless() {
        let ips = service.addresses.iter().map(ipnet::IpNet::addr).collect();
        return NameAnswer::Service(service, vec![DnsRecord { ips, pod: None, pod_name: None, is_ready: true }]).into();
    }
    let mut records = list_endpoints(index, service);
    if let Some(fault) = find_lack_of_pods(&records) {
        return NameAnswer::NoAddress(service, fault).into();
    }
    records.retain(|record| record.is_ready);
    NameAnswer::Service(service, records).into()
}

fn find_lack_of_pods(records: &[DnsRecord<'_>]) -> Option<NameFault<'static>> {
    let fault = if records.is_empty() { NameFault::NoPods } else { NameFault::NoReadyPod };
    records.iter().all(|record| !record.is_ready).then_some(fault)
}

/// Finds one endpoint by the name of its pod, or by its address with dashes.
fn look_up_pod<'a>(index: &'a Index, service: &RegistryService, label: Name) -> Result<DnsRecord<'a>, NameFault<'a>> {
    let (address, mut records) = (parse_dashed(&label), list_endpoints(index, service));
    let has_other_subdomain = |pod: &Pod| pod.template.subdomain.as_ref().is_some_and(|name| *name != service.key.name);
    let is_named =
        |record: &DnsRecord<'_>| address.map_or(record.pod_name == Some(&label), |ip| record.ips.contains(&ip));
    let Some(position) = records.iter().position(is_named) else {
        let is_excluded = |pod: &Arc<Pod>| pod.workload.kind == "StatefulSet" || has_other_subdomain(pod);
        let is_sure = records.iter().all(|record| record.pod.is_some_and(is_excluded));
        let fault = if is_sure { NameFault::NoSuchPod(label) } else { NameFault::UnknownHostname(label) };
        return Err(find_lack_of_pods(&records).unwrap_or(fault));
    };
    let record = records.swap_remove(position);
    match (address, record.pod) {
        _ if !record.is_ready => Err(NameFault::PodNotReady(label)),
        (Some(ip), _) => Ok(DnsRecord { ips: vec![ip], pod_name: None, ..record }),
        (_, Some(pod)) if matches!(&*pod.workload.kind, "Deployment" | "ReplicaSet" | "DaemonSet") => {
            Err(NameFault::GeneratedName(pod))
        }
        (_, Some(pod)) if has_other_subdomain(pod) => Err(NameFault::OtherSubdomain(pod)),
        _ => Ok(record),
    }
}

/// Returns the endpoints in the order of their pods' names. A pod has one record for both address families.
fn list_endpoints<'a>(index: &'a Index, service: &RegistryService) -> Vec<DnsRecord<'a>> {
    let (namespace, slices) = (&service.key.namespace, index.endpoint_slices(&service.key));
    // A headless Service needs no ports.
    let lacks_slices = slices.is_empty() || service.ports.is_empty();
    let mut found = BTreeMap::new();
    for endpoint in slices.into_iter().flat_map(|slice| &slice.endpoints) {
        let (ip, pod_name) = (endpoint.address.to_canonical(), endpoint.pod.as_deref());
        let key = endpoint.pod.clone().map(|name| ObjectKey { namespace: namespace.clone(), name });
        let pod = key.and_then(|key| index.known_pod(&key));
        let new = DnsRecord { ips: Vec::new(), pod, pod_name, is_ready: endpoint.ready };
        let ips = &mut found.entry(pod_name.ok_or(ip)).or_insert(new).ips;
        ips.extend((!ips.contains(&ip)).then_some(ip));
    }
    if found.is_empty() && lacks_slices && !service.selector.is_empty() {
        let pods = index.pods_matching(namespace, &service.selector);
        for pod in pods.into_iter().filter(|pod| !pod.gone && !pod.ips.is_empty()) {
            let (name, is_ready) = (&*pod.key.name, service.publish_not_ready || pod.ready && !pod.is_terminating());
            found.insert(Ok(name), DnsRecord { ips: pod.ips.to_vec(), pod: Some(pod), pod_name: Some(name), is_ready });
        }
    }
    found.into_values().collect()
}

fn find_entry<'a>(index: &'a Index, host: &str, namespace: Option<&str>) -> Option<&'a RegistryService> {
    let find = |host: &str| {
        let entries = index.services_named(host).iter().filter(|one| one.registry == ServiceRegistry::ServiceEntry);
        entries.min_by_key(|entry| Some(&*entry.key.namespace) != namespace).map(Arc::as_ref)
    };
    let by_wildcard = || host.match_indices('.').find_map(|(dot, _)| find(&format!("*{}", &host[dot..])));
    find(host).or_else(|| by_wildcard().filter(|_| !has_cluster_label(host)))
}

/// Parses an address with dashes, such as `10-244-1-7` or `fd00--7`.
fn parse_dashed(label: &str) -> Option<IpAddr> {
    label.replace('-', ".").parse().or_else(|_| label.replace('-', ":").parse()).ok()
}

impl<'a> From<NameAnswer<'a>> for NameResolution<'a> {
    fn from(answer: NameAnswer<'a>) -> Self {
        Self { aliases: Vec::new(), answer }
    }
}

impl NameResolution<'_> {
    /// Returns a clause about the other clusters of the mesh, if one of them may have the name that this one lacks.
    pub fn describe_other_clusters(&self, index: &Index) -> Option<&'static str> {
        match &self.answer {
            NameAnswer::NoAddress(
                service,
                NameFault::NoPods | NameFault::NoSuchPod(_) | NameFault::UnknownHostname(_),
            ) if service.is_headless() && index.may_have_remote_endpoints(index.mesh_config(None), service, None) => {
                Some("a pod of another cluster resolves only with Istio's DNS proxy, and only on the client's network")
            }
            NameAnswer::NoService(_) | NameAnswer::Unknown if index.may_span_clusters() => Some(
                "a Service of another cluster resolves only with a copy of it in this one, or with Istio's DNS proxy",
            ),
            _ => None,
        }
    }

    /// Returns a clause with the reason why the name has no address. Returns `None` if it has one, or may have one.
    pub fn describe_failure(&self, index: &Index) -> Option<String> {
        let alias = self.aliases.first().and_then(|service| Some((&service.key, service.alias_of.as_ref()?)));
        let why = match &self.answer {
            NameAnswer::NoAddress(service, fault) => fault.describe(index, service),
            NameAnswer::NoService(key) => format!("there is no Service {key}"),
            NameAnswer::Unknown if alias.is_some() => "an ExternalName must be a full name".to_owned(),
            _ => return None,
        };
        let alias = alias.map(|(key, target)| format!("Service {key} is an alias of {target}, which has no address: "));
        Some(alias.unwrap_or_default() + &why)
    }
}

impl NameFault<'_> {
    fn describe(&self, index: &Index, service: &RegistryService) -> String {
        let key = &service.key;
        match self {
            Self::NoPods | Self::NoReadyPod => {
                let headless = if service.is_headless() { "the headless " } else { "" };
                format!("{headless}Service {key} has no ready endpoint")
            }
            Self::NoSuchPod(label) | Self::UnknownHostname(label) => format!("Service {key} has no pod {label}"),
            Self::PodNotReady(_) => {
                format!("the pod is not ready, and Service {key} does not set publishNotReadyAddresses")
            }
            Self::GeneratedName(_) => "only a pod with a fixed hostname has a DNS name".to_owned(),
            Self::OtherSubdomain(pod) => {
                let subdomain = pod.template.subdomain.as_deref().unwrap_or_default();
                format!("the pod's subdomain (a StatefulSet's serviceName) is {subdomain:?}")
            }
            Self::OtherDomain(_) => format!("the names of Services end with {}", index.domain().suffix()),
            Self::AliasLoop => format!("the aliases form a circle, or a chain of more than {MAX_ALIASES}"),
        }
    }
}
