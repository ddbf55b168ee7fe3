//! Parses the name of a pod, a workload or a Service.

use std::fmt;
use std::str::FromStr;

/// The longest name that is parsed: a kind with its group, a namespace, and a name of 253 characters.
const MAX_LENGTH: usize = 400;

/// The kinds that a name can begin with, each with its API group and its short name in kubectl.
const KINDS: [(NameKind, &str, &str); 12] = [
    (NameKind::Pod, "", "po"),
    (NameKind::Service, "", "svc"),
    (NameKind::Workload("Deployment"), "apps", "deploy"),
    (NameKind::Workload("StatefulSet"), "apps", "sts"),
    (NameKind::Workload("DaemonSet"), "apps", "ds"),
    (NameKind::Workload("ReplicaSet"), "apps", "rs"),
    (NameKind::Workload("ReplicationController"), "", "rc"),
    (NameKind::Workload("Job"), "batch", "job"),
    (NameKind::Workload("CronJob"), "batch", "cj"),
    (NameKind::Workload("Rollout"), "argoproj.io", "ro"),
    (NameKind::Workload("CloneSet"), "apps.kruise.io", "clone"),
    (NameKind::Workload("DeploymentConfig"), "apps.openshift.io", "dc"),
];

/// The name of a pod, a workload or a Service, as a user types it.
///
/// | form | examples |
/// |---|---|
/// | ours | `shop/web`, `svc/shop/web` |
/// | kubectl | `web`, `deploy/web`, `deployment.apps/web` |
/// | istioctl | `web-0.shop`, `deploy/web.shop` |
/// | DNS | `web.shop.svc.cluster.local`, `web-0.web.shop.svc` |
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectName {
    text: String,
    readings: Vec<NameReading>,
}

/// One way to read an [`ObjectName`]. For example, `jobs/mail` is the Job `mail`, or `mail` in the namespace `jobs`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NameReading {
    /// `None` stands for a pod, a workload or a Service.
    pub kind: Option<NameKind>,
    /// `None` stands for any namespace.
    pub namespace: Option<String>,
    pub name: String,
}

/// `namespace/pod`
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PodName {
    pub namespace: String,
    pub name: String,
}

/// The kind of object that a name stands for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NameKind {
    Pod,
    Service,
    /// A workload of this kind, such as `Deployment`.
    Workload(&'static str),
}

impl ObjectName {
    /// Returns at least one reading. The most literal one comes first.
    pub fn readings(&self) -> &[NameReading] {
        &self.readings
    }

    /// Applies `-n`: sets the namespace of the readings that have none.
    #[must_use]
    pub fn in_namespace(mut self, namespace: Option<&str>) -> Self {
        for reading in self.readings.iter_mut().filter(|reading| reading.namespace.is_none()) {
            reading.namespace = namespace.map(str::to_owned);
        }
        self
    }
}

impl NameReading {
    pub fn is_pod(&self, namespace: &str, name: &str) -> bool {
        self.kind.is_none_or(|kind| kind == NameKind::Pod) && self.has_name(namespace, name)
    }

    pub fn is_service(&self, namespace: &str, name: &str) -> bool {
        self.kind.is_none_or(|kind| kind == NameKind::Service) && self.has_name(namespace, name)
    }

    /// Returns whether the reading names this workload. A workload of unknown `kind` may be of any kind.
    pub fn is_workload(&self, namespace: &str, kind: Option<&str>, name: &str) -> bool {
        let has_kind = match self.kind {
            None => true,
            Some(NameKind::Workload(own)) => kind.is_none_or(|kind| kind == own),
            Some(NameKind::Pod | NameKind::Service) => false,
        };
        has_kind && self.has_name(namespace, name)
    }

    fn has_name(&self, namespace: &str, name: &str) -> bool {
        self.name == name && self.namespace.as_deref().is_none_or(|own| own == namespace)
    }
}

impl NameKind {
    /// Parses a kind as kubectl does: singular, plural or short, in any case, and with an optional version and group.
    pub fn parse(text: &str) -> Option<Self> {
        let (resource, suffix) = text.split_once('.').unwrap_or((text, ""));
        let group = suffix.strip_prefix("v1").map_or(suffix, |rest| rest.trim_start_matches('.'));
        let singular = resource.strip_suffix(['s', 'S']).unwrap_or(resource);
        let found = KINDS.iter().find(|(kind, own_group, short)| {
            let is_named = short.eq_ignore_ascii_case(resource) || kind.name().eq_ignore_ascii_case(singular);
            is_named && (group.is_empty() || group == *own_group)
        });
        found.map(|(kind, ..)| *kind)
    }

    /// Returns the kind as Kubernetes spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pod => "Pod",
            Self::Service => "Service",
            Self::Workload(kind) => kind,
        }
    }

    /// Returns the short name in kubectl, such as `deploy`.
    pub fn short_name(self) -> &'static str {
        let short = KINDS.iter().find(|(kind, ..)| *kind == self && self != Self::Pod);
        short.map_or("pod", |(.., short)| short)
    }
}

impl FromStr for ObjectName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let readings = if text.len() <= MAX_LENGTH { read_name(text) } else { Vec::new() };
        if readings.is_empty() {
            return Err("expected a pod, a workload or a Service, such as shop/web-0, deploy/web or web.shop".into());
        }
        Ok(Self { text: text.to_owned(), readings })
    }
}

/// Prints the name as it was typed. It has only letters, digits, and the characters `-._/`.
impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Prints the reading as `[kind/][namespace/]name`.
impl fmt::Display for NameReading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for part in self.kind.map(NameKind::short_name).into_iter().chain(self.namespace.as_deref()) {
            write!(f, "{part}/")?;
        }
        f.write_str(&self.name)
    }
}

fn read_name(text: &str) -> Vec<NameReading> {
    let parts: Vec<&str> = text.split('/').collect();
    let is_name = |part: &&str| {
        !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
    };
    if !parts.iter().all(is_name) {
        return Vec::new();
    }
    match parts[..] {
        [name] => read_dotted(None, name),
        [first, name] => {
            let with_kind = NameKind::parse(first).map_or_default(|kind| read_dotted(Some(kind), name));
            // A namespace has no dots, so `deployment.apps` is only a kind.
            let is_namespace = with_kind.is_empty() || !first.contains('.');
            is_namespace.then(|| reading(None, Some(first), name)).into_iter().chain(with_kind).collect()
        }
        [first, second, name] => [(first, second), (second, first)]
            .into_iter()
            .filter_map(|(kind, namespace)| Some(reading(Some(NameKind::parse(kind)?), Some(namespace), name)))
            .collect(),
        _ => Vec::new(),
    }
}

/// Reads a name without a slash. The name of a pod may itself contain dots.
fn read_dotted(kind: Option<NameKind>, text: &str) -> Vec<NameReading> {
    let host = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let labels: Vec<&str> = host.split('.').collect();
    let as_kind = |own: NameKind, namespace: &str, name: &str| {
        kind.is_none_or(|kind| kind == own).then(|| reading(Some(own), Some(namespace), name))
    };
    let dns = match labels[..] {
        [service, namespace, "svc", ..] => as_kind(NameKind::Service, namespace, service),
        [pod, _, namespace] | [pod, _, namespace, "svc", ..] => as_kind(NameKind::Pod, namespace, pod),
        _ => None,
    };
    // istioctl takes the text after the last dot as the namespace (`handlers.InferPodInfo`).
    let istioctl = host.rsplit_once('.').map(|(name, namespace)| reading(kind, Some(namespace), name));
    let others = dns.into_iter().chain(istioctl);
    let others = others.filter(|other| !other.name.is_empty() && other.namespace.as_deref() != Some(""));
    std::iter::once(reading(kind, None, text)).chain(others).collect()
}

fn reading(kind: Option<NameKind>, namespace: Option<&str>, name: &str) -> NameReading {
    NameReading { kind, namespace: namespace.map(str::to_owned), name: name.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(text: &str, namespace: Option<&str>) -> Vec<String> {
        let name = text.parse::<ObjectName>().unwrap_or_else(|error| panic!("{text}: {error}")).in_namespace(namespace);
        let describe = |NameReading { kind, namespace, name }: &NameReading| {
            format!("{} {} {name}", kind.map_or("*", NameKind::name), namespace.as_deref().unwrap_or("*"))
        };
        name.readings().iter().map(describe).collect()
    }

    #[test]
    fn finds_every_reading() {
        let table: [(&str, &[&str]); 9] = [
            ("web", &["* * web"]),
            ("shop/web", &["* shop web"]),
            ("jobs/mail", &["* jobs mail", "Job * mail"]),
            ("deployments.v1.apps/web", &["Deployment * web"]),
            ("svc/shop/web", &["Service shop web"]),
            ("shop/sts/db", &["StatefulSet shop db"]),
            ("web-0.shop", &["* * web-0.shop", "* shop web-0"]),
            ("Deployment.apps/web.shop", &["Deployment * web.shop", "Deployment shop web"]),
            ("db-0.db.shop", &["* * db-0.db.shop", "Pod shop db-0", "* shop db-0.db"]),
        ];
        for (text, expected) in table {
            assert_eq!(readings(text, None), expected, "{text}");
        }
        assert_eq!(readings("Web.shop.svc.corp.example.", None)[1], "Service shop web");
        assert_eq!(readings("db-0.db.shop.svc.cluster.local", None)[1], "Pod shop db-0");
    }

    #[test]
    fn a_namespace_in_the_name_wins_over_the_flag() {
        assert_eq!(readings("web.blog", Some("shop")), ["* shop web.blog", "* blog web"]);
        assert_eq!(readings("blog/web", Some("shop")), ["* blog web"]);
    }

    #[test]
    fn refuses_what_is_no_name() {
        for text in ["", "/", "shop/", "/web", "a/b/c", "svc/a/b/c", "a b", "a\u{1b}", "a:80", &"a".repeat(401)] {
            assert!(text.parse::<ObjectName>().is_err(), "{text}");
        }
    }
}
