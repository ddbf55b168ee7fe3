//! Lowers pods to facts: their addresses, their workload, and how the mesh captures their connections.

use super::containers::{lower_container_ports, lower_early_init_containers, lower_scrape_port, lower_shared_id};
use super::limits::{lower_lifecycle, lower_proxy_annotation, lower_shutdown};
use super::values::{ValueParser, to_labels, to_name, to_object_key, to_optional_name};
use crate::object::{self, Annotations, Container, Metadata, OwnerReference, PodSpec, PodStatus, TOO_LARGE};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use tracer_istio::mesh::facts::{
    AmbientCapture, CaptureRules, Enrolment, InterceptionMode, NamedPort, Pod, PodIps, PodTemplate, PodUid, Selection,
    SidecarProxy, Workload,
};
use tracer_istio::net::{INBOUND_PORT, Name, OUTBOUND_PORT};

/// The annotation that Istio's injector adds. Its value is JSON with containers, volumes and the revision.
const INJECTION_STATUS: &str = "sidecar.istio.io/status";
/// The annotation with the uid of a static pod, which is a pod that the kubelet starts from a file. The kubelet names
/// the pod's cgroup after this uid. The API server has only a copy of the pod, called a mirror pod, whose
/// `metadata.uid` is different.
///
/// The annotation `kubernetes.io/config.hash` has the same value, but users can forge it on any pod.
/// `kubernetes.io/config.mirror` is safe: if a user adds this annotation to a normal pod, the kubelet deletes the pod.
const STATIC_POD_UID: &str = "kubernetes.io/config.mirror";

pub(super) fn lower_pod(pod: &object::Pod, values: &mut ValueParser) -> Pod {
    let object::Pod { metadata, spec, status } = pod;
    let label = |key: &str| metadata.labels.get(key).map(String::as_str);
    let enrolment = lower_enrolment(metadata, spec, values);
    Pod {
        key: to_object_key(metadata),
        uid: PodUid::from(metadata.annotations.get(STATIC_POD_UID).unwrap_or(&metadata.uid)),
        created: values.parse_creation_time(metadata),
        gone: matches!(&*status.phase, "Failed" | "Succeeded"),
        ready: status.conditions.iter().any(|condition| condition.r#type == "Ready" && condition.status == "True"),
        lifecycle: lower_lifecycle(pod),
        ips: lower_ips(status, values),
        node: to_name(&spec.node_name),
        host_network: spec.host_network,
        labels: to_labels(&metadata.labels),
        workload: find_workload(metadata),
        tls_mode_istio: label("security.istio.io/tlsMode") == Some("istio"),
        template: Arc::new(lower_template(metadata, spec, &enrolment, values)),
        enrolment: Arc::new(enrolment),
    }
}

fn lower_template(metadata: &Metadata, spec: &PodSpec, enrolment: &Enrolment, values: &mut ValueParser) -> PodTemplate {
    let named_ports = lower_named_ports(spec, values).into();
    let (shutdown, proxy) = (lower_shutdown(spec), lower_proxy_annotation(&metadata.annotations));
    let annotation = |name| metadata.annotations.get(name);
    let revision = match enrolment {
        Enrolment::Sidecar(_) | Enrolment::Ambient(_) => None,
        Enrolment::Gateway | Enrolment::None => annotation(INJECTION_STATUS)
            .and_then(|status| parse_revision(status, &mut ValueParser::default()))
            .or_else(|| to_optional_name(annotation("istio.io/rev")?)),
    };
    PodTemplate {
        subdomain: None,
        service_account: to_optional_name(&spec.service_account_name).unwrap_or_else(|| "default".into()),
        named_ports,
        container_ports: lower_container_ports(spec),
        scrape_port: lower_scrape_port(&metadata.annotations),
        early_init_containers: lower_early_init_containers(spec),
        user: lower_shared_id(spec, |context| context.run_as_user),
        group: lower_shared_id(spec, |context| context.run_as_group),
        shutdown,
        proxy,
        revision,
        is_proxyless_grpc: is_proxyless_grpc(metadata, spec),
        is_unprivileged: spec.containers.iter().any(|container| container.env.is_unprivileged),
    }
}

/// Returns the named ports in the order in which Kubernetes searches them for a port name (`podutil.FindPort`).
fn lower_named_ports(spec: &PodSpec, values: &mut ValueParser) -> Vec<NamedPort> {
    let ports = spec.containers.iter().chain(&spec.init_containers).flat_map(|container| &container.ports);
    let lower = |port: &object::ContainerPort| {
        let object::ContainerPort { name, container_port, protocol } = port;
        let number =
            values.check_port(format_args!("spec.containers[].ports[{name}].containerPort"), *container_port)?;
        let transport = values.parse_transport(format_args!("spec.containers[].ports[{name}].protocol"), protocol);
        Some(NamedPort { name: to_name(name), number, transport })
    };
    ports.filter(|port| !port.name.is_empty()).filter_map(lower).collect()
}

/// Reverses lowering: turns the fact of a pod back into a Kubernetes object. The object looks as if the pod had ended:
/// it has no addresses, node or ports. The inventory stores such objects, so that `impact` can evaluate the calls of a
/// client workload after all its pods are gone.
pub fn raise_ended_pod(pod: &Pod) -> object::Pod {
    let Pod { key, host_network, labels, workload, template, enrolment, .. } = pod;
    let mut annotations = BTreeMap::new();
    let mut annotate = |name: &str, value: String| annotations.insert(name.to_owned(), value);
    let mut containers = Vec::new();
    match &**enrolment {
        Enrolment::None => {}
        Enrolment::Ambient(AmbientCapture { inbound, dns, is_pending: _ }) => {
            annotate("ambient.istio.io/redirection", "enabled".to_owned());
            annotate("ambient.istio.io/bypass-inbound-capture", (!inbound).to_string());
            annotate("ambient.istio.io/dns-capture", dns.to_string());
        }
        Enrolment::Gateway => {
            annotate(INJECTION_STATUS, serde_json::json!({ "revision": template.revision.as_deref() }).to_string());
            annotate("inject.istio.io/templates", "gateway".to_owned());
            containers.push(Container { name: Container::PROXY.to_owned(), ..Container::default() });
        }
        Enrolment::Sidecar(SidecarProxy { version, revision, capture }) => {
            annotate(INJECTION_STATUS, serde_json::json!({ "revision": revision.as_deref() }).to_string());
            let image = version.as_ref().map(|version| format!("proxyv2:{version}"));
            containers.push(Container { name: Container::PROXY.to_owned(), image, ..Container::default() });
            let args = capture_arguments(capture);
            containers.push(Container { name: Container::CAPTURE[0].to_owned(), args, ..Container::default() });
        }
    }
    let owner = OwnerReference { kind: workload.kind.to_string(), name: workload.name.to_string(), controller: true };
    object::Pod {
        metadata: Metadata {
            name: key.name.to_string(),
            namespace: key.namespace.to_string(),
            labels: labels.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
            annotations: Annotations::new(annotations),
            owner_references: if workload.kind == "Pod" { Vec::new() } else { vec![owner] },
            ..Metadata::default()
        },
        spec: PodSpec {
            host_network: *host_network,
            service_account_name: template.service_account.to_string(),
            containers,
            ..PodSpec::default()
        },
        status: PodStatus { phase: "Succeeded".to_owned(), ..PodStatus::default() },
    }
}

/// Returns the arguments of `istio-iptables` for these rules.
fn capture_arguments(rules: &CaptureRules) -> Vec<String> {
    fn join<T: ToString>(items: &[T]) -> String {
        items.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }
    fn join_selection<T: ToString>(selection: &Selection<T>) -> String {
        match selection {
            Selection::All => "*".to_owned(),
            Selection::Only(items) => join(items),
        }
    }
    let mode = match rules.mode {
        InterceptionMode::Redirect => "REDIRECT",
        InterceptionMode::Tproxy => "TPROXY",
        InterceptionMode::None => "NONE",
    };
    let arguments = [
        ("-m", mode.to_owned()),
        ("-p", rules.outbound_port.to_string()),
        ("-z", rules.inbound_port.to_string()),
        ("-u", join(&rules.proxy_uids)),
        ("-i", join_selection(&rules.include_outbound_ranges)),
        ("-x", join(&rules.exclude_outbound_ranges)),
        ("-q", join(&rules.include_outbound_ports)),
        ("-o", join(&rules.exclude_outbound_ports)),
        ("-b", join_selection(&rules.include_inbound_ports)),
        ("-d", join(&rules.exclude_inbound_ports)),
    ];
    arguments.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect()
}

/// Returns the pod's addresses. A new pod may have none yet.
fn lower_ips(status: &PodStatus, values: &mut ValueParser) -> PodIps {
    let pod_ips = status.pod_ips.iter().enumerate();
    if status.pod_ips.is_empty() && !status.pod_ip.is_empty() {
        return values.parse_ip("status.podIP", &status.pod_ip).into_iter().collect();
    }
    pod_ips.filter_map(|(at, pod_ip)| values.parse_ip(format_args!("status.podIPs[{at}].ip"), &pod_ip.ip)).collect()
}

/// Returns how the pod takes part in the mesh. The result depends on the containers, annotations and labels that Istio
/// has added to the pod.
///
/// Labels that only request injection, such as `sidecar.istio.io/inject`, are ignored. Istio injects a sidecar only
/// when a pod is created, so a pod can have such a label but no sidecar.
fn lower_enrolment(metadata: &Metadata, spec: &PodSpec, values: &mut ValueParser) -> Enrolment {
    let containers = || spec.init_containers.iter().chain(&spec.containers);
    let proxy = containers().find(|container| container.name == Container::PROXY);
    let annotations = &metadata.annotations;
    if proxy.is_some_and(|proxy| runs_gateway(metadata, proxy)) {
        return Enrolment::Gateway;
    }
    if spec.host_network {
        return Enrolment::None;
    }
    let proxy = proxy.filter(|_| !is_proxyless_grpc(metadata, spec));
    let (Some(proxy), Some(status)) = (proxy, annotations.get(INJECTION_STATUS)) else {
        return match annotations.get("ambient.istio.io/redirection") {
            Some("enabled" | "pending") => Enrolment::Ambient(lower_ambient_capture(annotations, values)),
            _ => Enrolment::None,
        };
    };
    // An injected proxy that captures nothing and is no agent for gRPC is a gateway with a template of its own.
    if lacks_capture(metadata, spec) {
        return Enrolment::Gateway;
    }
    let capture = containers().find(|container| Container::CAPTURE.contains(&&*container.name));
    if capture.is_some_and(|container| container.lacks_arguments) {
        values.add_unread("capture container: argument list", "", TOO_LARGE);
    }
    let capture_args = capture.map_or_default(|container| &*container.args);
    Enrolment::Sidecar(SidecarProxy {
        version: proxy.image.as_deref().and_then(image_tag),
        revision: parse_revision(status, values),
        capture: lower_capture_rules(capture_args, annotations, values),
    })
}

/// Returns whether the container is a gateway or a waypoint. Only some of them are injected: istiod deploys those of
/// the Gateway API itself, and `istioctl install` writes the whole container.
fn runs_gateway(metadata: &Metadata, proxy: &Container) -> bool {
    let component = metadata.labels.get("operator.istio.io/component").map(String::as_str);
    matches!(proxy.proxy_role(), Some("router" | "waypoint"))
        || metadata.labels.contains_key("gateway.istio.io/managed")
        || matches!(component, Some("IngressGateways" | "EgressGateways"))
        || has_template(metadata, "gateway")
}

/// Returns whether the pod was injected with the template `grpc-agent` or `grpc-simple`. Neither adds an Envoy.
fn is_proxyless_grpc(metadata: &Metadata, spec: &PodSpec) -> bool {
    let is_agent =
        |container: &Container| container.name == Container::PROXY && container.proxy_role() == Some("sidecar");
    let has_agent = || spec.init_containers.iter().chain(&spec.containers).any(is_agent);
    lacks_capture(metadata, spec)
        && (has_template(metadata, "grpc-agent") || has_template(metadata, "grpc-simple") || has_agent())
}

/// Returns whether the pod was injected, but has no container that a sidecar needs (`istio-init` or
/// `istio-validation`). A sidecar whose interception mode is NONE needs none.
fn lacks_capture(metadata: &Metadata, spec: &PodSpec) -> bool {
    let mut containers = spec.init_containers.iter().chain(&spec.containers);
    metadata.annotations.get(INJECTION_STATUS).is_some()
        && metadata.annotations.get("sidecar.istio.io/interceptionMode") != Some("NONE")
        && !containers.any(|container| Container::CAPTURE.contains(&&*container.name))
}

fn has_template(metadata: &Metadata, template: &str) -> bool {
    let is_injected = metadata.annotations.get(INJECTION_STATUS).is_some();
    let templates = metadata.annotations.get("inject.istio.io/templates").filter(|_| is_injected);
    templates.is_some_and(|names| names.split(',').any(|name| name.trim() == template))
}

fn lower_ambient_capture(annotations: &Annotations, values: &mut ValueParser) -> AmbientCapture {
    let mut setting = |name: &str| {
        let known = [("true", true), ("false", false)];
        annotations
            .get(name)
            .and_then(|text| values.parse_enum(format_args!("metadata.annotations[{name}]"), text, &known))
    };
    let defaults = AmbientCapture::default();
    AmbientCapture {
        inbound: setting("ambient.istio.io/bypass-inbound-capture").map_or(defaults.inbound, |bypass| !bypass),
        dns: setting("ambient.istio.io/dns-capture").unwrap_or(defaults.dns),
        is_pending: annotations.get("ambient.istio.io/redirection") == Some("pending"),
    }
}

/// Returns the tag of an image: `1.30.3` for `registry:5000/istio/proxyv2:1.30.3@sha256:...`.
pub(super) fn image_tag(image: &str) -> Option<Name> {
    let (image, _digest) = image.split_once('@').unwrap_or((image, ""));
    let last = image.rsplit_once('/').map_or(image, |(_, last)| last);
    to_optional_name(last.split_once(':')?.1)
}

fn parse_revision(status: &str, values: &mut ValueParser) -> Option<Name> {
    #[derive(serde::Deserialize)]
    struct InjectionStatus {
        revision: Option<String>,
    }

    let Ok(InjectionStatus { revision }) = tracer_text::read_json(status.as_bytes()) else {
        let field = format!("metadata.annotations[{INJECTION_STATUS}]");
        values.add_unread(field, status, "is not the JSON that the injector writes");
        return None;
    };
    revision.as_deref().and_then(to_optional_name)
}

/// Returns the workload that a pod belongs to, such as its Deployment or CronJob. The workload is derived from the
/// pod's labels and from the name of the ReplicaSet or Job that owns the pod. This way, the daemon does not need to
/// watch ReplicaSets and Jobs.
fn find_workload(metadata: &Metadata) -> Workload {
    let Some(owner) = metadata.owner_references.iter().find(|owner| owner.controller) else {
        return workload("Pod", &metadata.name);
    };
    let (kind, owner_name) = (&*owner.kind, &*owner.name);
    let label = |key: &str| metadata.labels.get(key).map(String::as_str);
    if kind == "ReplicaSet" {
        let owner_of_replica_set = |key| label(key).and_then(|hash| strip_hash(owner_name, hash));
        if let Some(deployment) = owner_of_replica_set("pod-template-hash") {
            return workload("Deployment", deployment);
        }
        if let Some(rollout) = owner_of_replica_set("rollouts-pod-template-hash") {
            return workload("Rollout", rollout);
        }
    }
    if kind == "ReplicationController"
        && let Some(config) = label("deploymentconfig").filter(|name| owner_name.starts_with(name))
    {
        return workload("DeploymentConfig", config);
    }
    if kind == "Job"
        && let Some(cron_job) = strip_schedule(owner_name)
    {
        return workload("CronJob", cron_job);
    }
    workload(kind, owner_name)
}

fn workload(kind: &str, name: &str) -> Workload {
    Workload { kind: to_name(kind), name: to_name(name) }
}

/// Returns `web` for the ReplicaSet `web-7f6d8b9c4` with the hash `7f6d8b9c4`.
fn strip_hash<'n>(replica_set: &'n str, hash: &str) -> Option<&'n str> {
    replica_set.strip_suffix(hash)?.strip_suffix('-').filter(|rest| !hash.is_empty() && !rest.is_empty())
}

/// Returns `backup` for the Job `backup-29312345`. The suffix is the scheduled Unix time in minutes (8 digits) or, in
/// older clusters, in seconds (10 digits).
fn strip_schedule(job: &str) -> Option<&str> {
    let (cron_job, schedule) = job.rsplit_once('-')?;
    let is_scheduled = (8..=10).contains(&schedule.len()) && schedule.bytes().all(|byte| byte.is_ascii_digit());
    (is_scheduled && !cron_job.is_empty()).then_some(cron_job)
}

/// The sources of a pod's capture rules: the arguments of `istio-iptables`, and the pod's annotations. An annotation is
/// used only if the corresponding argument is missing.
///
/// The arguments have priority, because `istio-iptables` created the pod's iptables rules from them. Istio's injector
/// derives the arguments from the annotations and from settings of the mesh.
struct CaptureSettings<'t> {
    /// Each one-letter flag with its value. Some of them are never looked up, such as `-k` and `-c`, which name network
    /// interfaces.
    arguments: Vec<(char, &'t str)>,
    annotations: &'t Annotations,
}

/// The text of one setting, and the field that it was read from.
#[derive(Clone, Copy)]
struct CaptureSetting<'t> {
    field: CaptureField,
    text: &'t str,
}

/// The argument or annotation that a setting comes from. `Display` writes the name for messages about an unread value,
/// such as `capture container: argument -p`.
#[derive(Clone, Copy)]
enum CaptureField {
    Argument(char),
    Annotation(&'static str),
}

fn lower_capture_rules(args: &[String], annotations: &Annotations, values: &mut ValueParser) -> CaptureRules {
    let settings = CaptureSettings { arguments: parse_arguments(args), annotations };
    let port = |flag, default, values: &mut ValueParser| {
        let setting = settings.get(flag, None);
        setting.and_then(|CaptureSetting { field, text }| values.parse_port(field, text)).unwrap_or(default)
    };
    let mode = settings.get('m', Some("sidecar.istio.io/interceptionMode"));
    let mode = mode.and_then(|CaptureSetting { field, text }| {
        let known = [
            ("REDIRECT", InterceptionMode::Redirect),
            ("TPROXY", InterceptionMode::Tproxy),
            ("NONE", InterceptionMode::None),
        ];
        values.parse_enum(field, text, &known)
    });
    let uids = settings.get('u', None).map(|CaptureSetting { field, text }| {
        let parse = |uid: &str| uid.parse().map_err(|_| values.add_unread(field, uid, "is not a user ID")).ok();
        list_items(text).filter_map(parse).collect()
    });
    let setting = |flag, annotation| settings.get(flag, Some(annotation));
    let include_ranges = setting('i', "traffic.sidecar.istio.io/includeOutboundIPRanges");
    let exclude_ranges = setting('x', "traffic.sidecar.istio.io/excludeOutboundIPRanges");
    let include_outbound = setting('q', "traffic.sidecar.istio.io/includeOutboundPorts");
    let exclude_outbound = setting('o', "traffic.sidecar.istio.io/excludeOutboundPorts");
    let include_inbound = setting('b', "traffic.sidecar.istio.io/includeInboundPorts");
    let exclude_inbound = setting('d', "traffic.sidecar.istio.io/excludeInboundPorts");
    CaptureRules {
        mode: mode.unwrap_or(InterceptionMode::Redirect),
        outbound_port: port('p', OUTBOUND_PORT, values),
        inbound_port: port('z', INBOUND_PORT, values),
        proxy_uids: uids.unwrap_or_else(|| [1337].into()),
        include_outbound_ranges: parse_selection(include_ranges, |field, text| values.parse_range(field, text)),
        exclude_outbound_ranges: parse_list(exclude_ranges, |field, text| values.parse_range(field, text)),
        include_outbound_ports: parse_list(include_outbound, |field, text| values.parse_port(field, text)),
        exclude_outbound_ports: parse_list(exclude_outbound, |field, text| values.parse_port(field, text)),
        include_inbound_ports: parse_selection(include_inbound, |field, text| values.parse_port(field, text)),
        exclude_inbound_ports: parse_list(exclude_inbound, |field, text| values.parse_port(field, text)),
    }
}

/// Pairs each one-letter flag with the argument after it: `-p 15001 -i *` gives `('p', "15001")` and `('i', "*")`.
///
/// Long flags are ignored. The injector writes them as `--flag=value`, so there is no separate value to skip.
fn parse_arguments(args: &[String]) -> Vec<(char, &str)> {
    let mut flags = Vec::with_capacity(args.len() / 2);
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        let mut chars = arg.chars();
        if let (Some('-'), Some(flag), None) = (chars.next(), chars.next(), chars.next())
            && let Some(value) = args.next()
        {
            flags.push((flag, value.as_str()));
        }
    }
    flags
}

fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn parse_list<T>(
    setting: Option<CaptureSetting<'_>>,
    mut parse: impl FnMut(CaptureField, &str) -> Option<T>,
) -> Vec<T> {
    let Some(CaptureSetting { field, text }) = setting else { return Vec::new() };
    // `*` means "all" only for `-i` and `-b` (see `parse_selection`). Like `istio-iptables`, we ignore `*` for the
    // other flags, for example in `-o *`.
    list_items(text).filter(|item| *item != "*").filter_map(|item| parse(field, item)).collect()
}

/// Parses a list in which `*` selects everything. A missing setting means `*`, and an empty setting selects nothing.
fn parse_selection<T>(
    setting: Option<CaptureSetting<'_>>,
    parse: impl FnMut(CaptureField, &str) -> Option<T>,
) -> Selection<T> {
    match &setting {
        None => Selection::All,
        Some(CaptureSetting { text, .. }) if list_items(text).any(|item| item == "*") => Selection::All,
        Some(_) => Selection::Only(parse_list(setting, parse)),
    }
}

impl<'t> CaptureSettings<'t> {
    fn get(&self, flag: char, annotation: Option<&'static str>) -> Option<CaptureSetting<'t>> {
        // If a flag is repeated, its last value counts.
        if let Some((_, text)) = self.arguments.iter().rfind(|(known, _)| *known == flag) {
            return Some(CaptureSetting { field: CaptureField::Argument(flag), text });
        }
        let annotation = annotation?;
        let text = self.annotations.get(annotation)?;
        Some(CaptureSetting { field: CaptureField::Annotation(annotation), text })
    }
}

impl fmt::Display for CaptureField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Argument(flag) => write!(f, "capture container: argument -{flag}"),
            Self::Annotation(name) => write!(f, "metadata.annotations[{name}]"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(enrolment: Enrolment, kind: &str) -> Pod {
        let key =
            tracer_istio::mesh::facts::ObjectKey { namespace: "shop".into(), name: "backup-29312345-x7k2p".into() };
        Pod {
            key,
            uid: PodUid::from(""),
            created: tracer_istio::mesh::facts::Timestamp::default(),
            gone: true,
            ready: false,
            lifecycle: None,
            ips: PodIps::default(),
            node: "".into(),
            host_network: false,
            labels: [("app".into(), "backup".into())].into_iter().collect(),
            workload: workload(kind, if kind == "Pod" { "backup-29312345-x7k2p" } else { "backup" }),
            enrolment: Arc::new(enrolment),
            tls_mode_istio: false,
            template: Arc::new(PodTemplate { service_account: "backup".into(), ..PodTemplate::default() }),
        }
    }

    #[test]
    fn raises_an_object_that_lowers_to_the_same_pod() {
        let capture = CaptureRules {
            mode: InterceptionMode::Tproxy,
            outbound_port: 15001,
            inbound_port: 15006,
            proxy_uids: [1337, 1338].into(),
            include_outbound_ranges: Selection::Only(vec!["10.0.0.0/8".parse().expect("a range")]),
            exclude_outbound_ranges: vec!["10.1.0.0/16".parse().expect("a range")],
            include_outbound_ports: Vec::new(),
            exclude_outbound_ports: vec![3306, 6379],
            include_inbound_ports: Selection::All,
            exclude_inbound_ports: vec![15020],
        };
        let nothing_inbound = CaptureRules { include_inbound_ports: Selection::Only(Vec::new()), ..capture.clone() };
        let sidecar = |capture| {
            Enrolment::Sidecar(SidecarProxy {
                version: Some("1.30.3".into()),
                revision: Some("canary".into()),
                capture,
            })
        };
        for kind in ["CronJob", "Deployment", "Pod"] {
            let enrolments = [Enrolment::None, Enrolment::Ambient(AmbientCapture::default()), Enrolment::Gateway];
            for enrolment in enrolments.into_iter().chain([sidecar(capture.clone()), sidecar(nothing_inbound.clone())])
            {
                let pod = pod(enrolment, kind);
                let mut values = ValueParser::default();
                assert_eq!(lower_pod(&raise_ended_pod(&pod), &mut values), pod);
                assert_eq!(values.into_unread(), []);
            }
        }
    }
}
