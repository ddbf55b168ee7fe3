//! Kubernetes' own objects, and the metadata that every object has.
//!
//! As in Kubernetes, a missing field is the same as a null field. Decoding does not check values such as IP addresses.
//! The module `lower` checks them later, because it can report which object has an invalid value.
//!
//! A new field of a Pod, Service, EndpointSlice, Node or Namespace also needs an entry in the tables of `protobuf.rs`.

use super::environment::ContainerEnvironment;
use super::istio::Present;
use super::limits::{EmbeddedProxyConfig, ProxyConfigAnnotation};
use crate::fields::{FieldMark, is_marked_annotation, reduce_annotation};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// Declares structs in the JSON format of the API server: camelCase, every field is optional, and defaults are not
/// written.
macro_rules! api_structs {
    ($($(#[$of_struct:meta])* $name:ident { $($(#[$of_field:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$of_struct])*
        #[derive(Clone, PartialEq, Debug, Default, serde::Serialize)]
        #[serde(rename_all = "camelCase")]
        pub struct $name {$(
            $(#[$of_field])*
            #[serde(skip_serializing_if = "crate::object::kubernetes::is_default")]
            pub $field: $type,
        )*}

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                // This copy of the struct accepts null for every field. The attribute `deserialize_with` could do the
                // same, but it generates two types for each field, which makes the build much slower.
                #[allow(clippy::struct_field_names, reason = "the API defines the names")]
                #[derive(serde::Deserialize)]
                #[serde(rename_all = "camelCase")]
                struct $name {$(
                    $(#[$of_field])*
                    #[serde(default)]
                    $field: Option<$type>,
                )*}

                let $name { $($field),* } = serde::Deserialize::deserialize(from)?;
                Ok(Self { $($field: $field.unwrap_or_default()),* })
            }
        }
    )*};
}
pub(super) use api_structs;

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

api_structs! {
    Metadata {
        name: String,
        namespace: String,
        uid: String,
        generation: i64,
        creation_timestamp: String,
        deletion_timestamp: String,
        labels: BTreeMap<String, String>,
        annotations: Annotations,
        owner_references: Vec<OwnerReference>,
        /// The values that the decoder skipped anywhere in the object. mesh-tracer adds this field and writes it to
        /// tapes. The API has no such field.
        unread: Vec<SkippedValue>,
        /// The fields of `spec` that are unknown or not simulated. Like `unread`, it is only in tapes.
        unsimulated: Vec<FieldMark>,
    }
    OwnerReference {
        kind: String,
        name: String,
        controller: bool,
    }
    /// A value that was skipped because of its type or size. The value itself may be private, so it is not kept.
    SkippedValue {
        field: String,
        why: String,
    }
    LabelSelector {
        match_labels: BTreeMap<String, String>,
        match_expressions: Vec<LabelSelectorRequirement>,
    }
    LabelSelectorRequirement {
        key: String,
        operator: String,
        values: Vec<String>,
    }

    Namespace {
        metadata: Metadata,
    }

    Node {
        metadata: Metadata,
        spec: NodeSpec,
        status: NodeStatus,
    }
    NodeSpec {
        #[serde(rename = "podCIDR")]
        pod_cidr: String,
        #[serde(rename = "podCIDRs")]
        pod_cidrs: Vec<String>,
    }
    NodeStatus {
        addresses: Vec<NodeAddress>,
        node_info: NodeInfo,
    }
    NodeInfo {
        kubelet_version: String,
    }
    NodeAddress {
        r#type: String,
        address: String,
    }

    Pod {
        metadata: Metadata,
        spec: PodSpec,
        status: PodStatus,
    }
    PodSpec {
        node_name: String,
        host_network: bool,
        service_account_name: String,
        #[serde(deserialize_with = "without_private_names")]
        containers: Vec<Container>,
        init_containers: Vec<Container>,
        termination_grace_period_seconds: Option<i64>,
        security_context: SecurityContext,
    }
    PodStatus {
        phase: String,
        #[serde(rename = "podIP")]
        pod_ip: String,
        #[serde(rename = "podIPs")]
        pod_ips: Vec<PodIp>,
        conditions: Vec<PodCondition>,
        container_statuses: ExitedContainers,
        init_container_statuses: ExitedContainers,
    }
    ContainerStatus {
        name: String,
        restart_count: i64,
        state: ContainerState,
        last_state: ContainerState,
    }
    ContainerState {
        terminated: Option<ContainerTermination>,
    }
    ContainerTermination {
        exit_code: i64,
        reason: String,
        finished_at: String,
    }
    PodIp {
        ip: String,
    }
    PodCondition {
        r#type: String,
        status: String,
    }

    Service {
        metadata: Metadata,
        spec: ServiceSpec,
        status: ServiceStatus,
    }
    ServiceStatus {
        load_balancer: LoadBalancerStatus,
    }
    LoadBalancerStatus {
        ingress: Vec<LoadBalancerIngress>,
    }
    LoadBalancerIngress {
        ip: String,
        hostname: String,
        ip_mode: String,
    }
    ServiceSpec {
        r#type: String,
        #[serde(rename = "clusterIP")]
        cluster_ip: String,
        #[serde(rename = "clusterIPs")]
        cluster_ips: Vec<String>,
        #[serde(rename = "externalIPs")]
        external_ips: Vec<String>,
        #[serde(rename = "loadBalancerIP")]
        load_balancer_ip: String,
        load_balancer_source_ranges: Vec<String>,
        external_name: String,
        ports: Vec<ServicePort>,
        selector: BTreeMap<String, String>,
        publish_not_ready_addresses: bool,
        traffic_distribution: String,
    }
    ServicePort {
        name: String,
        port: i64,
        target_port: Option<IntOrString>,
        node_port: Option<i64>,
        protocol: String,
        app_protocol: Option<String>,
    }

    EndpointSlice {
        metadata: Metadata,
        address_type: String,
        endpoints: Vec<Endpoint>,
        ports: Vec<EndpointPort>,
    }
    Endpoint {
        addresses: Vec<String>,
        conditions: EndpointConditions,
        target_ref: Option<TargetRef>,
    }
    EndpointConditions {
        ready: Option<bool>,
        serving: Option<bool>,
        terminating: Option<bool>,
    }
    TargetRef {
        kind: String,
        namespace: String,
        name: String,
    }
    EndpointPort {
        name: String,
        port: Option<i64>,
        protocol: String,
    }
}

/// The annotations that the engine needs, and a digest of those of Istio that are unknown or not simulated. All others
/// are skipped while the object is decoded.
#[derive(Clone, PartialEq, Debug, Default, Serialize)]
#[serde(transparent)]
pub struct Annotations(BTreeMap<String, String>);

/// The statuses of the containers that have exited at least once. All others are dropped after decoding.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<ContainerStatus>")]
pub struct ExitedContainers(pub Vec<ContainerStatus>);

impl From<Vec<ContainerStatus>> for ExitedContainers {
    fn from(mut statuses: Vec<ContainerStatus>) -> Self {
        statuses.retain(|status| status.state.terminated.is_some() || status.last_state.terminated.is_some());
        Self(statuses)
    }
}

/// A field that is a number or a name, such as `targetPort`.
#[derive(Clone, PartialEq, Debug, Serialize)]
#[serde(untagged)]
pub enum IntOrString {
    Int(i64),
    String(String),
}

/// A container without private data.
///
/// The ports, the user and group IDs and the presence of a `preStop` hook are kept for every container. The name is kept for init
/// containers and Istio's own. The image, the subcommand and one variable are kept for the proxy's container. The arguments are kept for
/// the containers in [`Container::CAPTURE`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "FullContainer")]
pub struct Container {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// Whether `args` is incomplete, because the arguments are larger than [`Container::MAX_ARGUMENTS`].
    #[serde(rename = "lacksArguments", skip_serializing_if = "is_default")]
    pub lacks_arguments: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<ContainerPort>,
    #[serde(skip_serializing_if = "is_default")]
    pub lifecycle: ContainerLifecycle,
    #[serde(rename = "restartPolicy", skip_serializing_if = "String::is_empty")]
    pub restart_policy: String,
    #[serde(rename = "securityContext", skip_serializing_if = "is_default")]
    pub security_context: SecurityContext,
    #[serde(skip_serializing_if = "is_default")]
    pub env: ContainerEnvironment,
}

api_structs! {
    /// A container as the API server sends it.
    FullContainer {
        name: String,
        image: Option<String>,
        args: Vec<Argument>,
        /// The API server never sends this field. Only tapes have it, because they contain a serialized [`Container`].
        lacks_arguments: bool,
        ports: Vec<ContainerPort>,
        lifecycle: ContainerLifecycle,
        restart_policy: String,
        security_context: SecurityContext,
        env: ContainerEnvironment,
    }
    SecurityContext {
        run_as_user: Option<i64>,
        run_as_group: Option<i64>,
    }
    ContainerLifecycle {
        pre_stop: Option<Present>,
    }
    ContainerPort {
        name: String,
        container_port: i64,
        protocol: String,
    }
}

/// An argument of a container.
///
/// The decoder limits the memory of each field of a pod (`field_kib` in `object.rs`). The text of an argument is exempt
/// from this limit: an application's arguments can be long scripts, and they are dropped right after decoding anyway.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Argument(#[serde(deserialize_with = "tracer_text::uncounted_text")] String);

impl Argument {
    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

impl Container {
    pub const PROXY: &str = "istio-proxy";
    /// The arguments after `proxy` with which Istio's agent starts a gateway, a waypoint or a sidecar.
    const ROLES: [&str; 3] = ["router", "waypoint", "sidecar"];
    /// Containers whose arguments define which traffic the sidecar captures. `istio-init` sets the iptables rules. If
    /// Istio's CNI plugin sets the rules instead, `istio-validation` checks them.
    pub const CAPTURE: [&str; 2] = ["istio-init", "istio-validation"];
    /// The maximum total size of the arguments of a container in [`Container::CAPTURE`], in bytes.
    const MAX_ARGUMENTS: usize = 16 << 10;

    /// Returns one of `ROLES` for the proxy's container.
    pub(crate) fn proxy_role(&self) -> Option<&str> {
        self.args.get(1).map(String::as_str)
    }

    /// Returns whether the kubelet restarts this init container, which makes it a native sidecar.
    pub(crate) fn is_restarted(&self) -> bool {
        self.restart_policy == "Always"
    }
}

/// Decodes `spec.containers`, and names each container of the application `app`. In the tapes of older versions, these
/// containers have no name, which shows that their ports are incomplete.
fn without_private_names<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<Container>>, D::Error> {
    let mut containers: Option<Vec<Container>> = Deserialize::deserialize(from)?;
    for Container { name, .. } in containers.iter_mut().flatten() {
        if !name.is_empty() && name != Container::PROXY && !Container::CAPTURE.contains(&name.as_str()) {
            "app".clone_into(name);
        }
    }
    Ok(containers)
}

impl From<FullContainer> for Container {
    fn from(container: FullContainer) -> Self {
        let FullContainer {
            name,
            image,
            args,
            lacks_arguments,
            ports,
            lifecycle,
            restart_policy,
            security_context,
            env,
        } = container;
        let common = Self { ports, lifecycle, restart_policy, security_context, ..Self::default() };
        if name == Self::PROXY {
            let role =
                args.iter().skip_while(|word| word.0 != "proxy").nth(1).filter(|role| Self::ROLES.contains(&&*role.0));
            let args = role.map_or_default(|role| vec!["proxy".to_owned(), role.0.clone()]);
            Self { name, image, args, env, ..common }
        } else if Self::CAPTURE.contains(&&*name) {
            let (all, mut size) = (args.len(), 0);
            let fits = |text: &String| {
                size += text.len();
                size <= Self::MAX_ARGUMENTS
            };
            let args: Vec<_> = args.into_iter().map(|Argument(text)| text).take_while(fits).collect();
            let lacks_arguments = lacks_arguments || args.len() < all;
            Self { name, args, lacks_arguments, ..common }
        } else {
            Self { name, ..common }
        }
    }
}

impl Annotations {
    const KEPT: [&str; 25] = [
        "ambient.istio.io/bypass-inbound-capture",
        "ambient.istio.io/dns-capture",
        "ambient.istio.io/redirection",
        "argocd.argoproj.io/tracking-id",
        "gateway.istio.io/name-override",
        "inject.istio.io/templates",
        "istio.io/dry-run",
        "istio.io/rev",
        "kubernetes.io/config.mirror",
        "kubernetes.io/ingress.class",
        "meta.helm.sh/release-name",
        "networking.istio.io/exportTo",
        "networking.istio.io/traffic-distribution",
        "prometheus.io/port",
        "prometheus.io/scrape",
        EmbeddedProxyConfig::ANNOTATION,
        "service.cilium.io/global",
        "sidecar.istio.io/interceptionMode",
        "sidecar.istio.io/status",
        "traffic.sidecar.istio.io/excludeInboundPorts",
        "traffic.sidecar.istio.io/excludeOutboundIPRanges",
        "traffic.sidecar.istio.io/excludeOutboundPorts",
        "traffic.sidecar.istio.io/includeInboundPorts",
        "traffic.sidecar.istio.io/includeOutboundIPRanges",
        "traffic.sidecar.istio.io/includeOutboundPorts",
    ];

    /// Keeps only what the decoder would keep.
    pub(crate) fn new(annotations: BTreeMap<String, String>) -> Self {
        let reduce = |(key, value): (String, String)| {
            let value = if Self::KEPT.contains(&&*key) { value } else { reduce_annotation(&key, &value)? };
            Some((key, value))
        };
        Self(annotations.into_iter().filter_map(reduce).collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &String)> {
        self.0.iter()
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        debug_assert!(Self::KEPT.contains(&key), "annotation {key} is read but not kept");
        self.0.get(key).map(String::as_str)
    }
}

impl<'de> Deserialize<'de> for Annotations {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct AnnotationsVisitor;

        impl<'de> serde::de::Visitor<'de> for AnnotationsVisitor {
            type Value = Annotations;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a map of annotations")
            }

            fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<Annotations, A::Error> {
                let mut kept = BTreeMap::new();
                while let Some(key) = map.next_key::<String>()? {
                    if key == EmbeddedProxyConfig::ANNOTATION {
                        kept.extend(map.next_value_seed(ProxyConfigAnnotation)?.map(|config| (key, config)));
                    } else if Annotations::KEPT.contains(&&*key) {
                        kept.insert(key, map.next_value()?);
                    } else if is_marked_annotation(&key) {
                        let value = map.next_value::<Option<String>>()?.unwrap_or_default();
                        kept.extend(reduce_annotation(&key, &value).map(|digest| (key, digest)));
                    } else {
                        map.next_value::<serde::de::IgnoredAny>()?;
                    }
                }
                Ok(Annotations(kept))
            }
        }

        from.deserialize_map(AnnotationsVisitor)
    }
}

impl<'de> Deserialize<'de> for IntOrString {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct IntOrStringVisitor;

        impl serde::de::Visitor<'_> for IntOrStringVisitor {
            type Value = IntOrString;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number or a name")
            }

            fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<IntOrString, E> {
                Ok(IntOrString::Int(number))
            }

            fn visit_u64<E: serde::de::Error>(self, number: u64) -> Result<IntOrString, E> {
                i64::try_from(number).map(IntOrString::Int).map_err(|_| E::custom("the number is too large"))
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<IntOrString, E> {
                Ok(IntOrString::String(text.to_owned()))
            }
        }

        from.deserialize_any(IntOrStringVisitor)
    }
}
