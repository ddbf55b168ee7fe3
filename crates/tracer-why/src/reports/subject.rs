//! The subject of a question: what the user asks about, and which records belong to it.

use super::gateways::{BackendLeg, SeenGateways};
use crate::names::{NameKind, NameReading, ObjectName, PodName, list_choices};
use crate::records::names::RecordNames;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::str::FromStr;
use tracer_api::{NameQuery, OTHER_HOSTS_TEXT, PathSurvey, PodPlaces, SearchTexts};
use tracer_proxy::ProxyPod;
use tracer_text::shell_word;

/// The name that the answer shows if the user named nothing. No object can have this name, because it contains a space.
pub const ALL_PODS: &str = "all pods";

/// The pod, the workload, the Service, the address or the namespace that the user asks about. The default is every pod.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Subject {
    scope: SubjectScope,
    /// The ways to read the name that are still possible, the most literal one first. Empty unless `scope` is `Name`.
    readings: Vec<NameReading>,
    /// If the name is that of a Service: the workloads behind it, each as namespace and workload name.
    backing_workloads: BTreeSet<(String, String)>,
    /// If the name is a host for which a gateway terminates TLS: the gateway's calls to the backends of that host.
    backend_legs: BTreeSet<BackendLeg>,
    /// If the name is a host of a gateway: its backends as `namespace/name`. Their own calls belong to the subject.
    site_backends: BTreeSet<String>,
    /// The routes of that host. `None` until the facts were asked.
    pub(crate) site: Option<Box<PathSurvey>>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum SubjectScope {
    #[default]
    AllPods,
    Namespace(String),
    Address(IpAddr),
    /// The calls of these workloads on a path, and with `as_servers` also the calls to them.
    Workloads {
        names: BTreeSet<String>,
        as_servers: bool,
    },
    /// `host` is the name if it can be a DNS name. Calls with this Host or server name also belong to the subject.
    Name {
        name: ObjectName,
        host: Option<String>,
    },
}

/// The reason why a name stands for no single subject.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SubjectError(String);

/// The places where records had the subject's name: the index of the reading, and the namespace.
pub(crate) type NameMatches = BTreeSet<(usize, String)>;

/// Returns whether records had the subject's name in no other namespace than that of `namespace/name`.
pub(crate) fn is_in_matched_namespace(full_name: &str, matches: &NameMatches) -> bool {
    matches.iter().all(|(_, matched)| full_name.split('/').next() == Some(matched))
}

impl Subject {
    /// Applies `--namespace`. It has no effect on an address, or on a name that has its own namespace.
    pub fn in_namespace(self, namespace: Option<&str>) -> Result<Self, SubjectError> {
        let Some(namespace) = namespace else { return Ok(self) };
        if namespace.is_empty() || !namespace.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err(SubjectError(format!("cannot use {namespace:?} as a namespace; try a name such as shop")));
        }
        Ok(match self.scope {
            SubjectScope::AllPods => Self { scope: SubjectScope::Namespace(namespace.to_owned()), ..self },
            SubjectScope::Name { name, host } => Self::named(name.in_namespace(Some(namespace)), host),
            SubjectScope::Namespace(_) | SubjectScope::Address(_) | SubjectScope::Workloads { .. } => self,
        })
    }

    /// Returns the calls of workloads, each named as `namespace/name`.
    pub(crate) fn of_workloads(names: BTreeSet<String>, as_servers: bool) -> Self {
        Self { scope: SubjectScope::Workloads { names, as_servers }, ..Self::default() }
    }

    fn named(name: ObjectName, host: Option<String>) -> Self {
        Self { readings: name.readings().to_vec(), scope: SubjectScope::Name { name, host }, ..Self::default() }
    }

    /// Returns the name that the user typed, unless the subject is an address or has many pods.
    pub(crate) fn name(&self) -> Option<&ObjectName> {
        if let SubjectScope::Name { name, .. } = &self.scope { Some(name) } else { None }
    }

    /// Returns whether the record is about the subject.
    pub fn is_in(&self, names: &RecordNames<'_>) -> bool {
        let ends = names.ends();
        match &self.scope {
            SubjectScope::AllPods => true,
            SubjectScope::Namespace(own) => {
                ends.iter().any(|end| end.namespace == Some(own)) || names.backends().any(|(of, _)| of == own)
            }
            SubjectScope::Address(own) => ends.iter().any(|end| end.ip == Some(*own)),
            SubjectScope::Workloads { names: own, as_servers } => {
                let mut servers = ends.iter().filter_map(|end| end.namespace.zip(end.workload)).chain(names.service());
                is_client_among(own, names) || *as_servers && servers.any(|server| has_name(own, server))
            }
            SubjectScope::Name { .. } => {
                let workloads = ends.iter().filter_map(|end| end.namespace.zip(end.workload));
                self.matches_in(names).next().is_some()
                    || self.is_host_of(names)
                    || workloads.chain(names.backends()).any(|it| self.is_backed_by(it))
                    || self.is_backend_leg(names)
                    || is_client_among(&self.site_backends, names)
            }
        }
    }

    /// Returns the namespace, if the subject is a whole one.
    pub(crate) fn namespace(&self) -> Option<&str> {
        if let SubjectScope::Namespace(own) = &self.scope { Some(own) } else { None }
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        if let SubjectScope::Address(own) = self.scope { Some(own) } else { None }
    }

    pub(crate) fn is_address(&self, address: IpAddr) -> bool {
        self.scope == SubjectScope::Address(address)
    }

    pub(crate) fn is_pod(&self, pod: &ProxyPod) -> bool {
        pod.ip.is_some_and(|ip| self.is_address(ip))
            || self.readings.iter().any(|reading| reading.is_pod(&pod.namespace, &pod.name))
    }

    /// Returns the address of a record's client, if the subject is that pod, its workload or its address.
    pub(crate) fn find_own_client(&self, names: &RecordNames<'_>) -> Option<IpAddr> {
        let [client, ..] = names.ends();
        let is_pod = |(namespace, pod)| self.readings.iter().any(|reading| reading.is_pod(namespace, pod));
        let is_named = client.namespace.zip(client.pod).is_some_and(is_pod)
            || client.namespace.zip(client.workload).is_some_and(|name| self.names_group(name));
        client.ip.filter(|ip| is_named || self.is_address(*ip))
    }

    pub(crate) fn is_host(&self, host: &str) -> bool {
        matches!(&self.scope, SubjectScope::Name { host: Some(own), .. } if own == host)
    }

    /// Returns the name, if it can be a host.
    pub(crate) fn host(&self) -> Option<&str> {
        if let SubjectScope::Name { host, .. } = &self.scope { host.as_deref() } else { None }
    }

    /// Returns whether the subject is a namespace or the cluster.
    pub(crate) fn is_wide(&self) -> bool {
        matches!(self.scope, SubjectScope::AllPods | SubjectScope::Namespace(_))
    }

    pub(crate) fn site_backends(&self) -> &BTreeSet<String> {
        &self.site_backends
    }

    /// Returns whether the search for the subject finds all calls of this workload.
    pub(crate) fn has_calls_of(&self, workload: &str) -> bool {
        self.includes(workload) || self.site_backends.contains(workload)
    }

    pub(crate) fn can_be_host(&self) -> bool {
        matches!(self.scope, SubjectScope::Name { host: Some(_), .. })
    }

    /// Returns whether the subject is the Host or the server name of the record.
    pub(crate) fn is_host_of(&self, names: &RecordNames<'_>) -> bool {
        let SubjectScope::Name { host: Some(own), .. } = &self.scope else { return false };
        [names.host, names.gateway_host()].into_iter().flatten().any(|host| strip_port(host).eq_ignore_ascii_case(own))
    }

    fn is_backend_leg(&self, names: &RecordNames<'_>) -> bool {
        let servers = [names.server.namespace.zip(names.server.workload), names.service()];
        self.backend_legs.iter().any(|BackendLeg { gateway, backend }| {
            // A backend's node cannot name the client if the backend has several.
            let is_unknown = names.client.ip.is_some_and(|ip| ip.is_unspecified());
            (is_unknown || gateway.split_once('/') == names.client.namespace.zip(names.client.workload))
                && servers.contains(&backend.split_once('/'))
        })
    }

    /// Adds the backends and the legs behind the subject's host. Returns whether one of them is new.
    pub(crate) fn add_site(&mut self, SeenGateways { legs, backends, .. }: &SeenGateways) -> bool {
        let has_new = !legs.is_subset(&self.backend_legs) || !backends.is_subset(&self.site_backends);
        self.site_backends.extend(backends.iter().cloned());
        self.backend_legs.extend(legs.iter().cloned());
        has_new
    }

    /// Returns each reading that names an endpoint of this record, with the namespace of that endpoint. For example, if
    /// the subject is `web`, a call from `shop/web` to `blog/web` gives both `shop` and `blog`.
    pub(crate) fn matches_in<'r>(&self, names: &RecordNames<'r>) -> impl Iterator<Item = (usize, &'r str)> {
        self.readings.iter().enumerate().flat_map(move |(index, reading)| {
            let pods = names.ends().into_iter().filter_map(move |end| {
                let namespace = end.namespace?;
                let is_named = end.pod.is_some_and(|pod| reading.is_pod(namespace, pod))
                    || end.workload.is_some_and(|workload| is_group(reading, (namespace, workload)));
                is_named.then_some(namespace)
            });
            let services = names.service().into_iter().chain(names.backends()).filter(|it| is_group(reading, *it));
            pods.chain(services.map(|(namespace, _)| namespace)).map(move |namespace| (index, namespace))
        })
    }

    fn is_backed_by(&self, (namespace, workload): (&str, &str)) -> bool {
        self.backing_workloads.iter().any(|(of, name)| of == namespace && name == workload)
    }

    /// Returns whether the subject includes this address, or this workload or Service as `namespace/name`.
    pub fn includes(&self, full_name: &str) -> bool {
        let name = full_name.split_once('/');
        match &self.scope {
            SubjectScope::AllPods => true,
            SubjectScope::Namespace(own) => name.is_some_and(|(namespace, _)| namespace == own),
            SubjectScope::Workloads { names, .. } => names.contains(full_name),
            SubjectScope::Address(own) => full_name.parse() == Ok(*own),
            SubjectScope::Name { .. } => name.is_some_and(|name| self.names_group(name) || self.is_backed_by(name)),
        }
    }

    fn names_group(&self, name: (&str, &str)) -> bool {
        self.readings.iter().any(|reading| is_group(reading, name))
    }

    /// Returns the server's workload if the subject is a Service and the client called this Service. Returns `None` if
    /// the workload has the same namespace and name as the Service, because the search for the subject already finds
    /// such a workload.
    pub(crate) fn backing_workload(&self, names: &RecordNames<'_>) -> Option<(String, String)> {
        let service = names.service().filter(|service| self.names_group(*service))?;
        let pod = [names.failed_server, names.server].into_iter().find(|names| names.workload.is_some())?;
        let (namespace, workload) = (pod.namespace?, pod.workload?);
        ((namespace, workload) != service).then(|| (namespace.to_owned(), workload.to_owned()))
    }

    /// Adds workloads behind the Service. Returns whether one of them is new.
    pub(crate) fn add_backing_workloads(&mut self, workloads: BTreeSet<(String, String)>) -> bool {
        let has_new = !workloads.is_subset(&self.backing_workloads);
        self.backing_workloads.extend(workloads);
        has_new
    }

    /// Adds the workloads that the facts have behind the Service, in the namespace where records had its name. Returns
    /// whether one of them is new.
    pub(crate) fn add_selected_workloads(&mut self, places: &PodPlaces, matches: &NameMatches) -> bool {
        let workloads = places.selected_workloads.iter().filter(|name| is_in_matched_namespace(name, matches));
        let own = workloads.filter_map(|name| name.split_once('/'));
        self.add_backing_workloads(own.map(|(namespace, name)| (namespace.to_owned(), name.to_owned())).collect())
    }

    pub(crate) fn can_be_service(&self) -> bool {
        self.readings.iter().any(|reading| reading.kind != Some(NameKind::Pod))
    }

    /// Keeps only the first reading that matched, if several did. Returns whether it has removed readings.
    pub(crate) fn choose_reading(&mut self, matches: &NameMatches) -> bool {
        match (matches.first(), matches.last()) {
            (Some((first, _)), Some((last, _))) if first != last => {
                self.readings = vec![self.readings.swap_remove(*first)];
                true
            }
            _ => false,
        }
    }

    /// Returns substrings for skipping irrelevant lines without parsing them. Every record of the subject contains at
    /// least one of these substrings in its JSON.
    pub fn search_texts(&self) -> SearchTexts {
        SearchTexts(vec![match &self.scope {
            SubjectScope::AllPods => vec![r#""reporter":"#.to_owned()],
            SubjectScope::Namespace(namespace) => vec![format!("\"{namespace}\""), format!("\"{namespace}/")],
            SubjectScope::Workloads { names, .. } => {
                names.iter().filter_map(|name| Some(format!("{}\"", name.rsplit('/').next()?))).collect()
            }
            SubjectScope::Address(address) => vec![format!("\"{address}\"")],
            SubjectScope::Name { host, .. } => {
                // In the JSON, each name is at the end of a string, such as `"pod":"web-0"` or `"service":"shop/web"`,
                // so the closing quote is part of the substring.
                let workloads = self.backing_workloads.iter().map(|(_, workload)| workload);
                let names = workloads.chain(self.readings.iter().map(|reading| &reading.name)).map(String::as_str);
                let backends = self.backend_legs.iter().map(|leg| &leg.backend).chain(&self.site_backends);
                let backends = backends.filter_map(|backend| backend.rsplit('/').next());
                let names: BTreeSet<_> = names.chain(backends).collect();
                let names = names.into_iter().map(|name| format!("{name}\""));
                // A gateway's record that lacks some of its hosts may be about the subject too.
                names.chain(host.clone()).chain([OTHER_HOSTS_TEXT.to_owned()]).collect()
            }
        }])
    }

    /// Returns the names under which the facts can have the subject's pods. An address has none.
    pub fn to_queries(&self) -> Vec<NameQuery> {
        let to_query = |NameReading { kind, namespace, name }: &NameReading| NameQuery {
            namespace: namespace.as_deref().map(Into::into),
            name: Some(name.as_str().into()),
            only_pod: *kind == Some(NameKind::Pod),
            only_group: kind.is_some_and(|kind| kind != NameKind::Pod),
        };
        match &self.scope {
            SubjectScope::AllPods => vec![NameQuery::default()],
            SubjectScope::Namespace(own) => {
                vec![NameQuery { namespace: Some(own.as_str().into()), ..NameQuery::default() }]
            }
            SubjectScope::Address(_) | SubjectScope::Workloads { .. } => Vec::new(),
            SubjectScope::Name { .. } => self.readings.iter().map(to_query).collect(),
        }
    }

    /// Returns whether a record can belong to the subject only by the name of a pod.
    pub(crate) fn needs_pod_names(&self) -> bool {
        matches!(self.scope, SubjectScope::Namespace(_) | SubjectScope::Name { .. })
    }

    /// Returns the likely namespace and name of the subject's pods.
    pub fn likely_pods(&self) -> Option<PodName> {
        let full_name =
            |reading: &NameReading| Some(PodName { namespace: reading.namespace.clone()?, name: reading.name.clone() });
        self.readings.iter().rev().find_map(full_name)
    }

    /// Returns the name, with its namespace if that is known. Fails if the user gave no namespace and the name was seen
    /// in several.
    pub(crate) fn full_name(&self, matches: &NameMatches) -> Result<String, SubjectError> {
        let typed = match &self.scope {
            SubjectScope::AllPods | SubjectScope::Workloads { .. } => return Ok(ALL_PODS.to_owned()),
            SubjectScope::Namespace(namespace) => return Ok(format!("namespace {namespace}")),
            SubjectScope::Address(address) => return Ok(address.to_string()),
            SubjectScope::Name { name, .. } => name,
        };
        let Some((index, first)) = matches.first() else {
            return Ok(match &self.readings[..] {
                [NameReading { kind: _, namespace: Some(namespace), name }] => format!("{namespace}/{name}"),
                _ => typed.to_string(),
            });
        };
        let full_name = format!("{first}/{}", self.readings[*index].name);
        if matches.len() == 1 {
            return Ok(full_name);
        }
        let namespaces: Vec<_> = matches.iter().map(|(_, namespace)| namespace.clone()).collect();
        Err(SubjectError(format!(
            "{typed} exists in {} namespaces ({}); choose one, such as `mesh-tracer why {}`",
            namespaces.len(),
            list_choices(&namespaces),
            shell_word(&full_name)
        )))
    }
}

/// Returns whether a reading names this workload or Service. A workload and a Service of the same name belong together,
/// whichever kind the user typed: the record of a call names often only one of the two.
fn is_group(reading: &NameReading, (namespace, name): (&str, &str)) -> bool {
    reading.kind != Some(NameKind::Pod)
        && reading.name == name
        && reading.namespace.as_deref().is_none_or(|own| own == namespace)
}

fn is_client_among(workloads: &BTreeSet<String>, names: &RecordNames<'_>) -> bool {
    names.client.namespace.zip(names.client.workload).is_some_and(|client| has_name(workloads, client))
}

fn has_name(full_names: &BTreeSet<String>, name: (&str, &str)) -> bool {
    full_names.iter().any(|own| own.split_once('/') == Some(name))
}

fn strip_port(text: &str) -> &str {
    text.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok()).map_or(text, |(name, _)| name)
}

impl FromStr for Subject {
    type Err = String;

    /// Parses a name or an address. It may have a port, or be the host of a URL.
    fn from_str(text: &str) -> Result<Self, String> {
        let authority = match (text.split_once("://"), text.split_once('/')) {
            (Some((_, rest)), _) => rest.split(['/', '?', '#']).next().and_then(|it| it.rsplit('@').next()),
            (None, Some((first, _))) if first.contains(':') => Some(first),
            _ => None,
        };
        let text = authority.unwrap_or(text);
        let name = strip_port(text);
        let unbracketed = name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name);
        if let Ok(address) = text.parse::<IpAddr>().or_else(|_| unbracketed.parse()) {
            return Ok(Self { scope: SubjectScope::Address(address.to_canonical()), ..Self::default() });
        }
        let host = name.trim_end_matches('.');
        let host = (host.contains('.') && !host.contains('/')).then(|| host.to_ascii_lowercase());
        Ok(Self::named(name.parse()?, host))
    }
}
