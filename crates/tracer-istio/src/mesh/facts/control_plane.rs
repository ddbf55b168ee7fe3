//! Istio's control plane: the Deployments of istiod, and the ConfigMaps with the mesh configuration.

use super::{
    ClientTlsMode, ExportTo, InjectorSettings, LabelSelector, MeshLimits, NativeSidecars, ObjectKey, Timestamp,
};
use crate::mesh::hosts::ClusterDomain;
use crate::net::Name;
use std::time::Duration;

/// The name of the revision of an istiod that was installed without one.
pub const DEFAULT_REVISION: &str = "default";

/// The namespaces in which Istio's installers and the add-on of AKS put the control plane. Only administrators can
/// write to them.
pub const USUAL_ISTIO_NAMESPACES: [&str; 2] = ["istio-system", "aks-istio-system"];

/// A ConfigMap with the key `mesh`, or that of an injector. Its settings count only if an istiod reads it, which the index decides.
#[derive(Clone, PartialEq, Debug)]
pub struct MeshConfigMap {
    pub key: ObjectKey,
    /// The revision that the name stands for: `default` for `istio`, and `canary` for `istio-canary`. `None` for any
    /// other name, and for a revision that the user has excluded.
    pub revision: Option<Name>,
    /// Whether the namespace is a usual one of Istio, or the one that the user has chosen. There, the ConfigMap counts
    /// even without an istiod.
    pub is_trusted: bool,
    /// The settings, with Istio's defaults for those that the ConfigMap lacks.
    pub config: MeshConfig,
    /// The settings that the ConfigMap has. They replace those of the shared ConfigMap.
    pub written: Vec<MeshSetting>,
    /// The reason why the whole ConfigMap is unreadable, such as a missing permission.
    pub unreadable: Option<Name>,
    pub injector: Option<Box<InjectorSettings>>,
}

/// A top-level setting of the mesh configuration that istiod replaces as a whole when it merges two ConfigMaps.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MeshSetting {
    RootNamespace,
    OutboundTrafficPolicy,
    EnableAutoMtls,
    EnablePrometheusMerge,
    TrustDomain,
    DefaultServiceExportTo,
    DefaultVirtualServiceExportTo,
    DefaultDestinationRuleExportTo,
    DiscoverySelectors,
    ProtocolDetectionTimeout,
    H2UpgradePolicy,
    PathNormalization,
    ServiceEntryVisibility,
    DefaultTrafficPolicy,
    ServiceSettings,
}

/// The settings of the mesh configuration.
#[derive(Clone, PartialEq, Debug)]
pub struct MeshConfig {
    pub root_namespace: Name,
    pub outbound: OutboundPolicy,
    /// `outboundTrafficPolicy.tls`: the TLS mode for requests that a sidecar forwards by resolving their Host header in
    /// DNS (see [`OutboundPolicy::AllowAnyDynamicDns`]).
    pub outbound_tls: Option<ClientTlsMode>,
    pub auto_mtls: bool,
    /// `enablePrometheusMerge`
    pub merges_metrics: bool,
    pub trust_domain: Name,
    pub trust_domain_aliases: Vec<Name>,
    pub default_service_export_to: ExportTo,
    pub default_virtual_service_export_to: ExportTo,
    pub default_destination_rule_export_to: ExportTo,
    /// istiod watches a namespace if one of these selectors matches. If empty, istiod watches all namespaces.
    pub discovery_selectors: Vec<LabelSelector>,
    /// Zero, the default, means no timeout.
    pub protocol_detection_timeout: Duration,
    pub service_entry_visibility: Option<ServiceEntryVisibility>,
    /// Whether `h2UpgradePolicy` is UPGRADE.
    pub upgrades_to_http2: bool,
    pub path_normalization: PathNormalization,
    /// `defaultTrafficPolicy.outlierDetection.minHealthPercent`, from 0 to 100.
    pub min_health_percent: u8,
    /// The hosts of `serviceSettings` in their order, each with its `clusterLocal`.
    pub cluster_local: Vec<(Name, bool)>,
    pub limits: Box<MeshLimits>,
    /// The external authorization services that an AuthorizationPolicy with the action CUSTOM can name as its provider.
    pub authorization_providers: Vec<AuthorizationProvider>,
}

/// What proxies do to the path of a request before routes and policies see it. Each level includes the earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum PathNormalization {
    None,
    #[default]
    Base,
    MergeSlashes,
    DecodeAndMergeSlashes,
}

/// The setting `serviceEntryVisibility`. It limits which clients can see a ServiceEntry, even if the ServiceEntry's
/// `exportTo` allows more.
#[derive(Clone, PartialEq, Debug)]
pub struct ServiceEntryVisibility {
    /// The visibility of a ServiceEntry that matches no policy.
    pub default: Visibility,
    /// The first policy that matches decides.
    pub policies: Vec<VisibilityPolicy>,
    /// Whether sidecars obey the limit. ztunnel always does.
    pub applies_to_sidecars: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub struct VisibilityPolicy {
    pub visibility: Visibility,
    /// The policy matches a ServiceEntry if all these selectors select the ServiceEntry's namespace.
    pub namespace_selectors: Vec<LabelSelector>,
}

/// The clients that may see a ServiceEntry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Visibility {
    Public,
    /// Only the clients in the ServiceEntry's own namespace.
    Namespace,
    None,
}

/// An external authorization service that the mesh configuration declares.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthorizationProvider {
    pub name: Name,
    /// A host, or `namespace/host`.
    pub service: Name,
    /// The service checks HTTP requests, but not TCP connections (`envoyExtAuthzHttp`).
    pub http_only: bool,
    /// The headers that the service can set in a request that it allows. A name can begin or end with `*`.
    pub sets_headers: Vec<Name>,
}

/// The policy for connections to unknown destinations.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum OutboundPolicy {
    AllowAny,
    /// Like `AllowAny`, but the proxy resolves the Host header of an HTTP request in DNS, and sends the request to that
    /// address. Only the mesh configuration can set this policy.
    AllowAnyDynamicDns,
    RegistryOnly,
    /// The policy is not known, for example because this version of mesh-tracer cannot read the value.
    Unknown,
}

/// The settings of istiod that change the configuration of sidecars. They come from istiod's Deployment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ControlPlane {
    pub key: ObjectKey,
    pub created: Timestamp,
    /// The Istio revision, such as `default`.
    pub revision: Name,
    /// `SHARED_MESH_CONFIG`: a second ConfigMap with mesh settings, in istiod's namespace.
    pub shared_config: Option<Name>,
    /// The argument `--domain`.
    pub domain: ClusterDomain,
    /// Whether `CLUSTER_ID` or `EXTERNAL_ISTIOD` is set as for a mesh of several clusters.
    pub may_span_clusters: bool,
    /// `CLUSTER_ID`, or its default. `None` if the facts do not show it.
    pub cluster_id: Option<Name>,
    /// The release as the image tag or a label has it, such as `1.30.3`.
    pub version: Option<Name>,
    /// Whether istiod's image has only a digest, or a tag with a vendor's own version, and no label names the release.
    pub hides_release: bool,
    /// The values of those [`Self::release_variables`] that are set.
    pub release_switches: Vec<(&'static str, bool)>,
    /// `PILOT_ENABLE_EDS_FOR_HEADLESS_SERVICES`: for a headless Service, the client's proxy chooses a pod instead of
    /// keeping the destination address.
    pub balances_headless: bool,
    /// `PILOT_ENABLE_GATEWAY_API`: routes of the Gateway API are read.
    pub reads_gateway_api: bool,
    /// `PILOT_ENABLE_K8S_SELECT_WORKLOAD_ENTRIES`: Services select WorkloadEntries too.
    pub selects_workload_entries: bool,
    /// `PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS`: the CUSTOM AuthorizationPolicies of one workload may name
    /// different providers.
    pub allows_several_providers: bool,
    /// `PILOT_AUTO_SEND_UNHEALTHY_ENDPOINTS`: proxies also get the endpoints that are not ready, unless a
    /// DestinationRule sets `minHealthPercent`.
    pub sends_unready_by_default: bool,
    /// `PILOT_SEND_UNHEALTHY_ENDPOINTS`: proxies get the endpoints that are not ready, even if a DestinationRule sets
    /// `minHealthPercent`. Proxies never send traffic to them, because this setting also turns off panic mode.
    pub always_sends_unready: bool,
    /// `PILOT_ENABLE_HEADLESS_FILTER_CHAIN_LISTENER`: for a TCP port of a headless Service, each endpoint has a filter
    /// chain in the listener `0.0.0.0:port` instead of a listener of its own.
    pub shares_headless_listeners: bool,
    /// `PILOT_HTTP10`: all proxies accept HTTP/1.0.
    pub accepts_http10: bool,
    /// `PILOT_SCOPE_GATEWAY_TO_NAMESPACE`: a Gateway selects only pods of its own namespace.
    pub scopes_gateways: bool,
    pub native_sidecars: NativeSidecars,
}

impl ControlPlane {
    /// Returns the settings of an istiod in `istio-system` whose Deployment sets none of them.
    pub fn with_defaults(revision: Name) -> Self {
        Self {
            key: ObjectKey {
                namespace: USUAL_ISTIO_NAMESPACES[0].into(),
                name: name_for_revision("istiod", &revision),
            },
            created: Timestamp::default(),
            revision,
            shared_config: None,
            domain: ClusterDomain::default(),
            may_span_clusters: false,
            cluster_id: None,
            version: None,
            hides_release: false,
            release_switches: Vec::new(),
            balances_headless: false,
            reads_gateway_api: true,
            selects_workload_entries: true,
            allows_several_providers: false,
            sends_unready_by_default: true,
            always_sends_unready: false,
            shares_headless_listeners: false,
            accepts_http10: false,
            scopes_gateways: false,
            native_sidecars: NativeSidecars::Unknown,
        }
    }
}

impl MeshConfigMap {
    /// Returns the ConfigMap of a revision in `istio-system`.
    pub fn of_revision(revision: &str, config: MeshConfig) -> Self {
        let key = ObjectKey { namespace: USUAL_ISTIO_NAMESPACES[0].into(), name: name_for_revision("istio", revision) };
        Self {
            key,
            revision: Some(revision.into()),
            is_trusted: true,
            config,
            written: Vec::new(),
            unreadable: None,
            injector: None,
        }
    }

    /// Returns the settings of this ConfigMap on top of those of the shared one (`ApplyMeshConfig`).
    pub(crate) fn merge_over(&self, shared: &MeshConfig) -> MeshConfig {
        let (own, mut merged) = (self.config.clone(), shared.clone());
        let MeshConfig {
            root_namespace,
            outbound,
            outbound_tls,
            auto_mtls,
            merges_metrics,
            trust_domain,
            trust_domain_aliases,
            default_service_export_to,
            default_virtual_service_export_to,
            default_destination_rule_export_to,
            discovery_selectors,
            protocol_detection_timeout,
            service_entry_visibility,
            upgrades_to_http2,
            path_normalization,
            min_health_percent,
            cluster_local,
            limits,
            authorization_providers,
        } = own;
        let MeshLimits { proxy, pool, has_outlier_detection, has_access_log } = *limits;
        let has = |setting| self.written.contains(&setting);
        if has(MeshSetting::RootNamespace) {
            merged.root_namespace = root_namespace;
        }
        if has(MeshSetting::OutboundTrafficPolicy) {
            (merged.outbound, merged.outbound_tls) = (outbound, outbound_tls);
        }
        if has(MeshSetting::EnableAutoMtls) {
            merged.auto_mtls = auto_mtls;
        }
        if has(MeshSetting::EnablePrometheusMerge) {
            merged.merges_metrics = merges_metrics;
        }
        if has(MeshSetting::TrustDomain) {
            merged.trust_domain = trust_domain;
        }
        if has(MeshSetting::DefaultServiceExportTo) {
            merged.default_service_export_to = default_service_export_to;
        }
        if has(MeshSetting::DefaultVirtualServiceExportTo) {
            merged.default_virtual_service_export_to = default_virtual_service_export_to;
        }
        if has(MeshSetting::DefaultDestinationRuleExportTo) {
            merged.default_destination_rule_export_to = default_destination_rule_export_to;
        }
        if has(MeshSetting::DiscoverySelectors) {
            merged.discovery_selectors = discovery_selectors;
        }
        if has(MeshSetting::ProtocolDetectionTimeout) {
            merged.protocol_detection_timeout = protocol_detection_timeout;
        }
        if has(MeshSetting::H2UpgradePolicy) {
            merged.upgrades_to_http2 = upgrades_to_http2;
        }
        if has(MeshSetting::PathNormalization) {
            merged.path_normalization = path_normalization;
        }
        if has(MeshSetting::ServiceEntryVisibility) {
            merged.service_entry_visibility = service_entry_visibility;
        }
        if has(MeshSetting::ServiceSettings) {
            merged.cluster_local = cluster_local;
        }
        if has(MeshSetting::DefaultTrafficPolicy) {
            merged.min_health_percent = min_health_percent;
            (merged.limits.pool, merged.limits.has_outlier_detection) = (pool, has_outlier_detection);
        }
        // istiod merges the remaining settings: `defaultConfig` by field, and the providers by name.
        merged.limits.has_access_log |= has_access_log;
        merged.limits.proxy = proxy.or(shared.limits.proxy);
        merged.trust_domain_aliases.retain(|alias| !trust_domain_aliases.contains(alias));
        merged.trust_domain_aliases.extend(trust_domain_aliases);
        merged.authorization_providers.retain(|old| authorization_providers.iter().all(|new| new.name != old.name));
        merged.authorization_providers.extend(authorization_providers);
        merged
    }
}

/// Returns the name that Istio's charts give to an object of a revision: `istio` for the revision `default`, and
/// `istio-canary` for the revision `canary`.
pub fn name_for_revision(prefix: &str, revision: &str) -> Name {
    if revision == DEFAULT_REVISION { prefix.into() } else { format!("{prefix}-{revision}").into() }
}

/// Istio's defaults (`pkg/config/mesh DefaultMeshConfig`).
impl Default for MeshConfig {
    fn default() -> Self {
        Self {
            root_namespace: "istio-system".into(),
            outbound: OutboundPolicy::AllowAny,
            outbound_tls: None,
            auto_mtls: true,
            merges_metrics: true,
            trust_domain: "cluster.local".into(),
            trust_domain_aliases: Vec::new(),
            default_service_export_to: ExportTo::All,
            default_virtual_service_export_to: ExportTo::All,
            default_destination_rule_export_to: ExportTo::All,
            discovery_selectors: Vec::new(),
            protocol_detection_timeout: Duration::ZERO,
            service_entry_visibility: None,
            upgrades_to_http2: false,
            path_normalization: PathNormalization::Base,
            min_health_percent: 0,
            cluster_local: Vec::new(),
            limits: Box::default(),
            authorization_providers: Vec::new(),
        }
    }
}
