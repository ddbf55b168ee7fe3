//! Istio's objects.

use super::kubernetes::{LabelSelector, Metadata, api_structs};
use super::limits::{ConnectionPool, HttpRetry};
use super::route_effects::{CorsPolicy, HeaderChanges, HttpRedirect, HttpRewrite, MaybeKept};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;

api_structs! {
    DestinationRule {
        metadata: Metadata,
        spec: DestinationRuleSpec,
    }
    DestinationRuleSpec {
        host: String,
        export_to: Vec<String>,
        workload_selector: Option<WorkloadSelectorLabels>,
        traffic_policy: Option<TrafficPolicy>,
        subsets: Vec<Subset>,
    }
    /// The `workloadSelector` of a DestinationRule. It has its labels in the field `matchLabels`. In all other kinds,
    /// `workloadSelector` has them in the field `labels`.
    WorkloadSelectorLabels {
        match_labels: BTreeMap<String, String>,
    }
    TrafficPolicy {
        tls: Option<ClientTlsSettings>,
        load_balancer: Option<LoadBalancerSettings>,
        outlier_detection: Option<OutlierDetection>,
        connection_pool: Option<Box<ConnectionPool>>,
        port_level_settings: Vec<PortTrafficPolicy>,
    }
    PortTrafficPolicy {
        port: PortSelector,
        tls: Option<ClientTlsSettings>,
        load_balancer: Option<LoadBalancerSettings>,
        outlier_detection: Option<OutlierDetection>,
        connection_pool: Option<Box<ConnectionPool>>,
    }
    OutlierDetection {
        min_health_percent: i64,
    }
    PortSelector {
        number: i64,
    }
    ClientTlsSettings {
        mode: String,
        sni: String,
        subject_alt_names: Vec<String>,
        credential_name: String,
    }
    LoadBalancerSettings {
        simple: String,
    }
    Subset {
        name: String,
        labels: BTreeMap<String, String>,
        traffic_policy: Option<TrafficPolicy>,
    }

    ServiceEntry {
        metadata: Metadata,
        spec: ServiceEntrySpec,
        status: ServiceEntryStatus,
    }
    ServiceEntryStatus {
        addresses: Vec<AllocatedAddress>,
    }
    AllocatedAddress {
        host: String,
        value: String,
    }
    ServiceEntrySpec {
        hosts: Vec<String>,
        addresses: Vec<String>,
        ports: Vec<ServiceEntryPort>,
        resolution: String,
        location: String,
        endpoints: Vec<WorkloadEntrySpec>,
        workload_selector: Option<WorkloadSelector>,
        export_to: Vec<String>,
        subject_alt_names: Vec<String>,
    }
    /// A port of a ServiceEntry, or of a listener in a Sidecar.
    ServiceEntryPort {
        number: i64,
        protocol: String,
        name: String,
        target_port: i64,
    }
    /// The spec of a WorkloadEntry, or an endpoint in a ServiceEntry. Both have the same fields.
    WorkloadEntrySpec {
        address: String,
        ports: BTreeMap<String, i64>,
        labels: BTreeMap<String, String>,
        service_account: String,
    }
    WorkloadSelector {
        labels: BTreeMap<String, String>,
    }

    Sidecar {
        metadata: Metadata,
        spec: SidecarSpec,
    }
    SidecarSpec {
        workload_selector: Option<WorkloadSelector>,
        ingress: Vec<IngressListener>,
        inbound_connection_pool: Option<Box<ConnectionPool>>,
        egress: Vec<EgressListener>,
        outbound_traffic_policy: Option<OutboundTrafficPolicy>,
    }
    IngressListener {
        port: ServiceEntryPort,
        bind: String,
        default_endpoint: String,
        connection_pool: Option<Box<ConnectionPool>>,
    }
    EgressListener {
        port: Option<ServiceEntryPort>,
        bind: String,
        hosts: Vec<String>,
    }
    OutboundTrafficPolicy {
        mode: String,
        /// Only the mesh configuration has this field.
        tls: Option<ClientTlsSettings>,
    }

    VirtualService {
        metadata: Metadata,
        spec: VirtualServiceSpec,
    }
    VirtualServiceSpec {
        hosts: Vec<String>,
        gateways: Vec<String>,
        export_to: Vec<String>,
        http: Vec<VirtualServiceHttpRoute>,
        tls: Vec<L4Route>,
        tcp: Vec<L4Route>,
    }
    /// An entry of `http` in a VirtualService.
    VirtualServiceHttpRoute {
        name: String,
        r#match: Vec<HttpMatch>,
        route: Vec<RouteDestination>,
        redirect: Option<Box<HttpRedirect>>,
        direct_response: Option<DirectResponse>,
        rewrite: Option<MaybeKept<HttpRewrite>>,
        cors_policy: Option<Box<CorsPolicy>>,
        headers: Option<MaybeKept<HeaderChanges>>,
        delegate: Option<Delegate>,
        timeout: String,
        retries: HttpRetry,
        fault: HttpFault,
    }
    HttpFault {
        abort: Option<FaultAbort>,
    }
    FaultAbort {
        http_status: i64,
        grpc_status: String,
        percentage: Percentage,
    }
    Percentage {
        value: f64,
    }
    DirectResponse {
        status: i64,
    }
    Delegate {
        name: String,
        namespace: String,
    }
    HttpMatch {
        uri: Option<StringMatch>,
        ignore_uri_case: bool,
        authority: Option<StringMatch>,
        scheme: Option<StringMatch>,
        method: Option<StringMatch>,
        headers: BTreeMap<String, Option<StringMatch>>,
        without_headers: BTreeMap<String, Option<StringMatch>>,
        query_params: BTreeMap<String, Option<StringMatch>>,
        port: Option<i64>,
        source_labels: BTreeMap<String, String>,
        source_namespace: String,
        gateways: Vec<String>,
    }
    StringMatch {
        exact: Option<String>,
        prefix: Option<String>,
        regex: Option<String>,
    }
    /// An entry of `tls` or `tcp` in a VirtualService.
    L4Route {
        r#match: Vec<L4Match>,
        route: Vec<RouteDestination>,
    }
    L4Match {
        port: Option<i64>,
        sni_hosts: Vec<String>,
        destination_subnets: Vec<String>,
        source_labels: BTreeMap<String, String>,
        source_namespace: String,
        gateways: Vec<String>,
    }
    RouteDestination {
        destination: Destination,
        weight: Option<i64>,
        headers: Option<MaybeKept<HeaderChanges>>,
    }
    Destination {
        host: String,
        subset: String,
        port: Option<PortSelector>,
    }

    PeerAuthentication {
        metadata: Metadata,
        spec: PeerAuthenticationSpec,
    }
    PeerAuthenticationSpec {
        selector: Option<LabelSelector>,
        mtls: MutualTls,
        port_level_mtls: BTreeMap<String, MutualTls>,
    }
    MutualTls {
        mode: String,
    }

    AuthorizationPolicy {
        metadata: Metadata,
        spec: AuthorizationPolicySpec,
    }
    AuthorizationPolicySpec {
        selector: Option<LabelSelector>,
        target_ref: Option<PolicyTargetReference>,
        target_refs: Vec<PolicyTargetReference>,
        action: String,
        provider: AuthorizationProvider,
        rules: Vec<AuthorizationRule>,
    }
    AuthorizationProvider {
        name: String,
    }
    AuthorizationRule {
        from: Vec<RuleFrom>,
        to: Vec<RuleTo>,
        when: Vec<RuleCondition>,
    }
    RuleFrom {
        source: RuleSource,
    }
    RuleSource {
        principals: Vec<String>,
        not_principals: Vec<String>,
        request_principals: Vec<String>,
        not_request_principals: Vec<String>,
        namespaces: Vec<String>,
        not_namespaces: Vec<String>,
        service_accounts: Vec<String>,
        not_service_accounts: Vec<String>,
        trust_domains: Vec<String>,
        not_trust_domains: Vec<String>,
        ip_blocks: Vec<String>,
        not_ip_blocks: Vec<String>,
        remote_ip_blocks: Vec<String>,
        not_remote_ip_blocks: Vec<String>,
    }
    RuleTo {
        operation: RuleOperation,
    }
    RuleOperation {
        hosts: Vec<String>,
        not_hosts: Vec<String>,
        ports: Vec<String>,
        not_ports: Vec<String>,
        methods: Vec<String>,
        not_methods: Vec<String>,
        paths: Vec<String>,
        not_paths: Vec<String>,
    }
    RuleCondition {
        key: String,
        values: Vec<String>,
        not_values: Vec<String>,
    }
    PolicyTargetReference {
        group: String,
        kind: String,
        name: String,
    }

    RequestAuthentication {
        metadata: Metadata,
        spec: RequestAuthenticationSpec,
    }
    RequestAuthenticationSpec {
        selector: Option<LabelSelector>,
        target_ref: Option<PolicyTargetReference>,
        target_refs: Vec<PolicyTargetReference>,
        jwt_rules: Vec<JwtRule>,
    }
    JwtRule {
        issuer: String,
        audiences: Vec<String>,
        /// The public keys, if the rule contains them.
        jwks: String,
        from_headers: Vec<JwtHeader>,
        from_params: Vec<String>,
        from_cookies: Vec<String>,
        space_delimited_claims: Vec<String>,
        presence: String,
    }
    JwtHeader {
        name: String,
        prefix: String,
    }

    WorkloadEntry {
        metadata: Metadata,
        spec: WorkloadEntrySpec,
    }

    EnvoyFilter {
        metadata: Metadata,
        spec: EnvoyFilterSpec,
    }
    EnvoyFilterSpec {
        workload_selector: Option<WorkloadSelector>,
        target_refs: Vec<PolicyTargetReference>,
        config_patches: Vec<EnvoyPatch>,
    }
    EnvoyPatch {
        apply_to: String,
        r#match: EnvoyMatch,
        patch: PatchOperation,
    }
    /// How a patch changes its target.
    PatchOperation {
        operation: String,
        value: super::PatchValue,
    }
    EnvoyMatch {
        context: String,
        proxy: ProxyMatch,
        listener: ListenerMatch,
        route_configuration: RouteConfigurationMatch,
        cluster: ClusterMatch,
    }
    ProxyMatch {
        proxy_version: String,
    }
    ListenerMatch {
        name: String,
        port_number: i64,
        filter_chain: FilterChainMatch,
    }
    FilterChainMatch {
        sni: String,
        destination_port: i64,
        filter: FilterMatch,
    }
    FilterMatch {
        sub_filter: NameMatch,
    }
    RouteConfigurationMatch {
        name: String,
        port_number: i64,
        vhost: NameMatch,
    }
    NameMatch {
        name: String,
    }
    ClusterMatch {
        name: String,
        port_number: i64,
        service: String,
        subset: String,
    }

    WasmPlugin {
        metadata: Metadata,
        spec: WasmPluginSpec,
    }
    WasmPluginSpec {
        selector: Option<LabelSelector>,
        target_ref: Option<PolicyTargetReference>,
        target_refs: Vec<PolicyTargetReference>,
        r#type: String,
        phase: String,
        r#match: Vec<WasmTraffic>,
    }
    ProxyConfig {
        metadata: Metadata,
        spec: ProxyConfigSpec,
    }
    ProxyConfigSpec {
        selector: Option<LabelSelector>,
    }
    TrafficExtension {
        metadata: Metadata,
        spec: TrafficExtensionSpec,
    }
    TrafficExtensionSpec {
        selector: Option<LabelSelector>,
        target_refs: Vec<PolicyTargetReference>,
        wasm: WasmFilter,
        phase: String,
        r#match: Vec<WasmTraffic>,
    }
    WasmFilter {
        r#type: String,
    }
    WasmTraffic {
        mode: String,
        ports: Vec<PortSelector>,
    }

}

/// A marker for a field whose value is dropped. The engine only needs to know that the field is present.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Present;

impl Serialize for Present {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bool(true)
    }
}

impl<'de> Deserialize<'de> for Present {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        serde::de::IgnoredAny::deserialize(from).map(|_| Present)
    }
}
