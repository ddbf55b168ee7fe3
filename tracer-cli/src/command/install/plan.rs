//! Decides the settings of an installation. A flag has priority over the cluster, and the cluster over the default.

use super::flags::InstallFlags;
use super::objects::default_namespace_labels;
use super::platform::{Platform, find_selinux_system};
use super::prometheus::{MonitorPlacement, MonitoringPlan, TracerNamespace, choose_prometheus, describe_labels};
use super::selector::Labels;
use super::survey::{ClusterNode, ClusterSurvey, NAME, items};
use std::collections::BTreeSet;
use tracer_kube::watch::FoundControlPlane;
use tracer_program::daemon_args::Switch;

pub(super) const ISTIO_NAMESPACE: &str = "istio-system";
const AKS_ISTIO_NAMESPACE: &str = "aks-istio-system";
const AMBIENT_LABEL: &str = "istio.io/dataplane-mode";
/// The repository of the published image. Only the build of a release sets it.
const PUBLISHED_IMAGE: Option<&str> = option_env!("MESH_TRACER_IMAGE_REPOSITORY");

/// The settings of an installation.
#[derive(Clone, Debug)]
pub(crate) struct InstallPlan {
    pub(crate) flags: InstallFlags,
    pub(crate) platform: Platform,
    pub(crate) namespace: String,
    /// Whether the manifests contain the Namespace.
    pub(crate) owns_namespace: bool,
    pub(crate) namespace_labels: Labels,
    pub(crate) image: String,
    pub(crate) image_pull_secrets: Vec<String>,
    /// The namespaces whose ConfigMaps the daemon may read.
    pub(crate) istio_namespaces: BTreeSet<String>,
    /// Empty for none.
    pub(crate) priority_class: String,
    pub(crate) has_quota: bool,
    /// Empty for none.
    pub(crate) selinux_type: String,
    pub(crate) prometheus_namespace: String,
    pub(super) pod_monitor: Option<MonitorPlacement>,
    pub(super) rules: Option<MonitorPlacement>,
    pub(crate) notes: Vec<PlanNote>,
}

/// A setting and its reason, for the user.
#[derive(Clone, Debug)]
pub(crate) struct PlanNote {
    pub(crate) topic: &'static str,
    pub(crate) text: String,
    /// Whether the setting is only a default, because the deciding part of the cluster is unreadable.
    pub(crate) is_guess: bool,
}

impl InstallPlan {
    pub(crate) fn new(flags: &InstallFlags, survey: Option<&ClusterSurvey>) -> Self {
        let namespace = flags.namespace.as_deref().or(survey.map(|survey| &*survey.namespace));
        let mut plan = Self {
            flags: flags.clone(),
            platform: Platform::Generic,
            namespace: namespace.unwrap_or(NAME).to_owned(),
            owns_namespace: true,
            namespace_labels: default_namespace_labels(),
            image: String::new(),
            image_pull_secrets: flags.image_pull_secret.clone(),
            istio_namespaces: BTreeSet::new(),
            priority_class: flags.priority_class.clone().unwrap_or_else(|| "system-node-critical".to_owned()),
            has_quota: false,
            selinux_type: String::new(),
            prometheus_namespace: flags.prometheus_namespace.clone().unwrap_or_else(|| "monitoring".to_owned()),
            pod_monitor: None,
            rules: None,
            notes: Vec::new(),
        };
        plan.choose_platform(survey);
        plan.choose_admission(survey);
        plan.choose_istio(survey);
        plan.choose_ambient(survey);
        plan.choose_namespace(survey);
        plan.choose_monitoring(survey);
        plan.choose_image(survey);
        if let Some(survey) = survey {
            plan.describe_nodes(survey);
        }
        plan
    }

    fn note(&mut self, topic: &'static str, text: impl Into<String>) {
        self.notes.push(PlanNote { topic, text: text.into(), is_guess: false });
    }

    fn note_guess(&mut self, topic: &'static str, text: String) {
        self.notes.push(PlanNote { topic, text, is_guess: true });
    }

    fn choose_platform(&mut self, survey: Option<&ClusterSurvey>) {
        let detected = survey.and_then(Platform::detect);
        self.platform = self.flags.platform.or(detected.as_ref().map(|(found, _)| *found)).unwrap_or(Platform::Generic);
        let platform = self.platform;
        match (detected, survey.map(|survey| &survey.nodes)) {
            (Some((found, mark)), _) if found == platform => {
                self.note("platform", format!("{platform}, found by {mark}"));
            }
            (Some((found, _)), _) => {
                self.note("platform", format!("{platform}, by flag; the cluster looks like {found}"));
            }
            _ if self.flags.platform.is_some() => self.note("platform", format!("{platform}, by flag")),
            (None, None) => self.note("platform", "generic, because no cluster was read; set another with --platform"),
            (None, Some(Ok(_))) => self.note("platform", "generic: the cluster has no mark of a known platform"),
            (None, Some(Err(why))) => self.note_guess("platform", format!("{why}; assuming generic, try --platform")),
        }
    }

    /// Chooses what the platform needs to admit the pods, and to let them load the probes.
    fn choose_admission(&mut self, survey: Option<&ClusterSurvey>) {
        let wants_quota = self.flags.priority_class_quota.map_or(self.platform == Platform::Gke, is_on);
        self.has_quota = wants_quota && !self.priority_class.is_empty();
        if self.has_quota {
            self.note("admission", format!("a ResourceQuota admits the priority class {}", self.priority_class));
        }
        match self.platform {
            Platform::Openshift => self.note("admission", "the daemon's ServiceAccount may use the SCC privileged"),
            Platform::Aks => {
                self.note("admission", "AKS Automatic refuses the daemon, unless it excludes its namespace");
            }
            _ => {}
        }
        let system = survey.and_then(|survey| find_selinux_system(survey.known_nodes()));
        let default = if self.platform == Platform::Openshift || system.is_some() { "spc_t" } else { "" };
        self.selinux_type = self.flags.selinux_type.clone().unwrap_or_else(|| default.to_owned());
        if !self.selinux_type.is_empty() {
            let reason = system.map_or_default(|system| format!(", for nodes with {system}"));
            self.note("selinux", format!("the container has the type {}{reason}", self.selinux_type));
        }
    }

    fn choose_istio(&mut self, survey: Option<&ClusterSurvey>) {
        match survey.map(|survey| (survey, &survey.control_planes)) {
            None => {
                let default = if self.platform == Platform::Aks { AKS_ISTIO_NAMESPACE } else { ISTIO_NAMESPACE };
                self.istio_namespaces.insert(default.to_owned());
            }
            Some((_, Ok(found))) if !found.is_empty() => {
                let describe = |FoundControlPlane { namespace, revision, is_managed }: &FoundControlPlane| {
                    format!("revision {revision} in {namespace}{}", if *is_managed { " (managed)" } else { "" })
                };
                self.note("istio", found.iter().map(describe).collect::<Vec<_>>().join(", "));
                self.istio_namespaces = found.iter().map(|plane| plane.namespace.clone()).collect();
            }
            Some((survey, found)) => {
                match found {
                    Ok(_) => self.note("istio", "no control plane was found; after you install one, install again"),
                    Err(_) if self.flags.istio_namespace.is_some() => {}
                    Err(why) => self.note_guess("istio", format!("{why}; try --istio-namespace")),
                }
                let usual = [ISTIO_NAMESPACE, AKS_ISTIO_NAMESPACE].into_iter();
                self.istio_namespaces =
                    usual.filter(|name| survey.namespace_labels(name).is_some()).map(str::to_owned).collect();
            }
        }
        if let Some(namespace) = &self.flags.istio_namespace {
            self.istio_namespaces = BTreeSet::from([namespace.clone()]);
        }
        // Any user can create a Deployment that looks like istiod, so the administrator must see this list.
        if !self.istio_namespaces.is_empty() {
            let names = self.istio_namespaces.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            self.note(
                "roles",
                format!("the daemon may read all ConfigMaps in {names}; --istio-namespace changes this"),
            );
        }
    }

    fn choose_ambient(&mut self, survey: Option<&ClusterSurvey>) {
        let is_enrolled = |labels: &Labels| labels.get(AMBIENT_LABEL).is_some_and(|mode| mode == "ambient");
        let is_ambient = match (self.flags.ambient, survey) {
            (Some(switch), _) => is_on(switch),
            (None, None) => false,
            (None, Some(survey)) if survey.namespaces.iter().flat_map(|all| all.values()).any(is_enrolled) => true,
            (None, Some(survey)) => survey.has_ztunnel.clone().unwrap_or_else(|why| {
                self.note_guess("ambient", format!("{why}; assuming off, try --ambient"));
                false
            }),
        };
        if is_ambient {
            self.namespace_labels.insert(AMBIENT_LABEL.to_owned(), "none".to_owned());
            self.note("ambient", "on; the daemon stays out of the mesh");
        }
    }

    /// Leaves out a Namespace that has other uses. Its labels would stop the injection of sidecars and lift Pod
    /// Security for other pods, and `kubectl delete -f` would delete them all.
    fn choose_namespace(&mut self, survey: Option<&ClusterSurvey>) {
        let name = self.namespace.clone();
        let is_well_known = name == "default"
            || ["kube-", "openshift", "istio-"].iter().any(|start| name.starts_with(start))
            || self.istio_namespaces.contains(&name);
        let is_ours = |labels: &Labels| labels.get("app.kubernetes.io/name").is_some_and(|app| app == NAME);
        self.owns_namespace = match survey.map(|survey| &survey.namespaces) {
            _ if name == NAME => true,
            None => !is_well_known,
            Some(Ok(all)) => all.get(&name).is_none_or(is_ours),
            Some(Err(why)) => {
                self.note_guess("namespace", format!("{why}; assuming that {name} exists"));
                false
            }
        };
        if self.owns_namespace {
            self.note("namespace", name.clone());
        } else {
            let text = "has other uses, so the manifests leave it as it is; its Pod Security level must be privileged";
            self.note("namespace", format!("{name} {text}"));
        }
        if let Some(bound) = survey.and_then(|survey| survey.bound_namespace.as_ref()).filter(|bound| **bound != name) {
            self.note("namespace", format!("these manifests take the ClusterRole from the installation in {bound}"));
        }
    }

    fn choose_monitoring(&mut self, survey: Option<&ClusterSurvey>) {
        let wants = |kind: &str| {
            let is_served = survey.is_some_and(|survey| survey.monitoring_kinds.contains(kind));
            self.flags.prometheus_operator.map_or(is_served, is_on).then(MonitorPlacement::default)
        };
        (self.pod_monitor, self.rules) = (wants("PodMonitor"), wants("PrometheusRule"));
        if self.pod_monitor.is_some() || self.rules.is_some() {
            match survey {
                Some(survey) => self.follow_prometheus(survey),
                None => self.note("prometheus", "the PodMonitor and the PrometheusRule have no labels"),
            }
        }
        let namespace = &self.prometheus_namespace;
        let text = format!("only pods in {namespace} may read the metrics; --prometheus-namespace changes this");
        self.note("metrics", text);
    }

    fn follow_prometheus(&mut self, survey: &ClusterSurvey) {
        let mut labels = survey.namespace_labels(&self.namespace).cloned().unwrap_or_default();
        if self.owns_namespace {
            // A label that an earlier installation added must stay in the manifests, or `kubectl apply` would remove
            // it.
            labels.clone_from(&self.namespace_labels);
        }
        labels.insert("kubernetes.io/metadata.name".to_owned(), self.namespace.clone());
        let own = TracerNamespace { name: &self.namespace, labels, is_owned: self.owns_namespace };
        let Some((prometheus, plan)) = choose_prometheus(survey, &own, self.flags.prometheus_namespace.as_deref())
        else {
            let unlabelled = "the PodMonitor and the PrometheusRule have no labels";
            return match &survey.prometheuses {
                Ok(_) => self.note("prometheus", format!("no Prometheus for workloads was found, so {unlabelled}")),
                Err(why) => self.note_guess("prometheus", format!("{why}; {unlabelled}")),
            };
        };
        let MonitoringPlan { pod_monitor, rules, namespace_labels } = plan;
        let name = format!("{}/{}", prometheus.metadata.namespace, prometheus.metadata.name);
        for (placement, kind, loss) in [(&pod_monitor, "PodMonitor", "metrics"), (&rules, "PrometheusRule", "alerts")] {
            let text = match placement {
                Some(placement) => format!("{name} selects {}", placement.describe(kind)),
                None => format!("{name} CANNOT select the {kind}, so it has no {loss}; widen its selectors"),
            };
            self.note("prometheus", text);
        }
        if !namespace_labels.is_empty() {
            self.note("prometheus", format!("the namespace gets the labels {}", describe_labels(&namespace_labels)));
        }
        self.namespace_labels.extend(namespace_labels);
        self.prometheus_namespace.clone_from(&prometheus.metadata.namespace);
        self.pod_monitor = self.pod_monitor.take().map(|default| pod_monitor.unwrap_or(default));
        self.rules = self.rules.take().map(|default| rules.unwrap_or(default));
    }

    fn choose_image(&mut self, survey: Option<&ClusterSurvey>) {
        let installed = survey.and_then(|survey| survey.daemon_set.as_ref().ok()?.as_ref());
        let pod = installed.map(|set| &set["spec"]["template"]["spec"]);
        let version = env!("CARGO_PKG_VERSION");
        let (image, remark) = match (&self.flags.image, pod.and_then(|pod| pod["containers"][0]["image"].as_str())) {
            (Some(image), _) => (image.clone(), ""),
            (None, Some(image)) => (image.to_owned(), ", as installed; --image sets another"),
            (None, None) => match PUBLISHED_IMAGE {
                Some(repository) => (format!("{repository}:{version}"), ""),
                None => (format!("{NAME}:{version}"), ", which no registry has; set yours with --image"),
            },
        };
        self.note("image", format!("{image}{remark}"));
        self.image = image;
        if let Some(pod) = pod.filter(|_| self.image_pull_secrets.is_empty()) {
            let names = items(&pod["imagePullSecrets"]).filter_map(|secret| secret["name"].as_str());
            self.image_pull_secrets = names.map(str::to_owned).collect();
        }
        if installed.is_some_and(|set| set["metadata"]["labels"]["app.kubernetes.io/managed-by"] == "Helm") {
            self.note("upgrade", "Helm manages this installation; upgrade it with Helm, not with these manifests");
        }
    }

    /// Describes properties that change no manifest.
    fn describe_nodes(&mut self, survey: &ClusterSurvey) {
        let nodes = survey.known_nodes();
        let mut ranges: Vec<&String> = nodes.iter().flat_map(|node| &node.spec.pod_cidrs).collect();
        if ranges.is_empty() {
            ranges.extend(&survey.service_address);
        }
        let has_family = |is_ipv6| ranges.iter().any(|range| range.contains(':') == is_ipv6);
        let family = match (has_family(false), has_family(true)) {
            (true, true) => "IPv4 and IPv6",
            (true, false) => "IPv4",
            (false, true) => "IPv6",
            (false, false) => "not found",
        };
        self.note("addresses", format!("{family}; the daemon listens on its pod's first address, of either family"));
        let excluded: Vec<String> = nodes.iter().filter_map(ClusterNode::find_exclusion).collect();
        for reason in excluded.iter().collect::<BTreeSet<_>>() {
            let count = excluded.iter().filter(|other| *other == reason).count();
            self.note("nodes", format!("{count} of {} will not be traced: {reason}", nodes.len()));
        }
    }
}

fn is_on(switch: Switch) -> bool {
    switch == Switch::On
}
