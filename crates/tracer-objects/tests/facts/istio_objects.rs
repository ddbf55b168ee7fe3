//! Tests that Istio's objects and its mesh configuration become the right facts.

use crate::{fact_as, facts, facts_and_unread, read, unread};
use std::time::Duration;
use tracer_istio::mesh::facts::{
    ClientTls, ClientTlsMode, ControlPlane, Delta, ExportTo, Fact, GatewayRouteRules, HttpMatch, HttpRoute, IstioPort,
    Kind, L4Match, LabelOperator, Labels, MeshConfig, MtlsMode, NativeSidecars, OutboundPolicy, RouteDestination,
    ServiceEntryLocation, ServiceEntryResolution, StringMatch, TrafficPolicy,
};
use tracer_istio::net::Name;
use tracer_objects::{IstioInstallation, read_facts};

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect()
}

fn object(group: &str, kind: &str, spec: &str) -> String {
    format!("{{apiVersion: {group}/v1, kind: {kind}, metadata: {{name: x, namespace: shop}}, spec: {{{spec}}}}}")
}

fn config_map(name: &str, config: &str) -> String {
    let config = config.replace('\n', "\n    ");
    format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, namespace: istio-system}}\ndata:\n  mesh: |\n    {config}\n"
    )
}

fn mesh_config(config: &str) -> MeshConfig {
    fact_as!(MeshConfig, &config_map("istio", config)).config
}

#[test]
fn uses_the_defaults_of_istio_for_missing_settings() {
    let expected = MeshConfig {
        merges_metrics: true,
        upgrades_to_http2: false,
        path_normalization: tracer_istio::mesh::facts::PathNormalization::Base,
        root_namespace: "istio-system".into(),
        outbound: OutboundPolicy::AllowAny,
        outbound_tls: None,
        auto_mtls: true,
        trust_domain: "cluster.local".into(),
        trust_domain_aliases: Vec::new(),
        default_service_export_to: ExportTo::All,
        default_virtual_service_export_to: ExportTo::All,
        default_destination_rule_export_to: ExportTo::All,
        discovery_selectors: Vec::new(),
        protocol_detection_timeout: Duration::ZERO,
        service_entry_visibility: None,
        min_health_percent: 0,
        cluster_local: Vec::new(),
        limits: Box::default(),
        authorization_providers: Vec::new(),
    };
    for config in ["accessLogEncoding: JSON", "outboundTrafficPolicy:", "# nothing", ""] {
        assert_eq!(mesh_config(config), expected, "{config}");
    }
}

/// The function `mesh.ApplyMeshConfig` of Istio 1.32 reads a policy without a mode as REGISTRY_ONLY.
#[test]
fn an_outbound_policy_without_a_mode_is_registry_only() {
    assert_eq!(mesh_config("outboundTrafficPolicy: {}").outbound, OutboundPolicy::RegistryOnly);
}

#[test]
fn reads_the_mesh_configuration() {
    let config = mesh_config(
        "rootNamespace: mesh-root\noutboundTrafficPolicy:\n  mode: REGISTRY_ONLY\nenableAutoMtls: false\n\
         trustDomain: example.org\ntrustDomainAliases: [old.example.org]\ndefaultServiceExportTo: ['.']\n\
         defaultVirtualServiceExportTo: ['~']\ndefaultDestinationRuleExportTo: [a, b]\nprotocolDetectionTimeout: 1.5s\n\
         discoverySelectors:\n- matchLabels: {mesh: 'on'}\n- matchExpressions:\n  - {key: env, operator: In, values: [a, b]}",
    );
    assert_eq!((&*config.root_namespace, &*config.trust_domain), ("mesh-root", "example.org"));
    assert_eq!(config.outbound, OutboundPolicy::RegistryOnly);
    assert!(!config.auto_mtls);
    assert_eq!(config.trust_domain_aliases, [Name::from("old.example.org")]);
    assert_eq!(config.default_service_export_to, ExportTo::OwnNamespace);
    assert_eq!(config.default_virtual_service_export_to, ExportTo::NoNamespace);
    assert_eq!(config.default_destination_rule_export_to, ExportTo::Namespaces(vec!["a".into(), "b".into()]));
    assert_eq!(config.protocol_detection_timeout, Duration::from_millis(1500));
    let [by_label, by_expression] = &*config.discovery_selectors else { panic!("expected two selectors") };
    assert_eq!(by_label.match_labels, labels(&[("mesh", "on")]));
    let [expression] = &*by_expression.match_expressions else { panic!("expected one expression") };
    assert_eq!((&*expression.key, expression.operator, expression.values.len()), ("env", LabelOperator::In, 2));
}

#[test]
fn reads_every_format_of_a_duration() {
    for (text, expected) in [("0s", 0), ("5s", 5000), ("100ms", 100), ("0.1s", 100), ("1m30s", 90_000)] {
        let config = mesh_config(&format!("protocolDetectionTimeout: {text}"));
        assert_eq!(config.protocol_detection_timeout, Duration::from_millis(expected), "{text}");
    }
}

#[test]
fn reads_the_config_map_of_each_revision() {
    let all = [
        config_map("istio", "trustDomain: a"),
        config_map("istio-canary", "trustDomain: b"),
        config_map("other", "a: b"),
    ]
    .join("---\n");
    let revisions = |facts: &[Fact]| {
        let revisions = facts.iter().map(|fact| match fact {
            Fact::MeshConfig(config_map) => config_map.revision.as_deref().unwrap_or("none").to_owned(),
            other => panic!("expected mesh configuration, got {other:?}"),
        });
        revisions.collect::<Vec<_>>()
    };
    assert_eq!(revisions(&facts(&all)), ["default", "canary", "none"]);

    let (_dir, file) = crate::write_temp_file(&all);
    let istio = IstioInstallation { revisions: vec!["canary".to_owned()], ..IstioInstallation::default() };
    let canary = read_facts(&[file], &istio).expect("readable facts");
    let facts: Vec<_> = canary.deltas.iter().filter_map(Delta::fact).cloned().collect();
    assert_eq!(revisions(&facts), ["none", "canary", "none"]);
}

#[test]
fn skips_other_config_maps() {
    let text = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: shop}, data: {a: [1]}}\n---\n\
                {apiVersion: v1, kind: ConfigMap, metadata: {name: istio-ca-root-cert, namespace: istio-system}, data: {a: b}}";
    let read = read(text).expect("readable facts");
    let changes: Vec<_> = read.deltas.iter().filter(|delta| !matches!(delta, Delta::Synced(_))).collect();
    assert!(matches!(&*changes, [Delta::Remove(Kind::MeshConfig, _)]), "{changes:?}");
    assert!(read.report.unknown_kinds.is_empty());
}

#[test]
fn reads_a_peer_authentication() {
    let spec = "selector: {matchLabels: {app: web}}, mtls: {mode: STRICT}, portLevelMtls: {8080: {mode: DISABLE}, '9000': {mode: \
                UNSET}, 80: {}}";
    let policy = fact_as!(PeerAuthentication, &object("security.istio.io", "PeerAuthentication", spec));
    assert_eq!(policy.selector, Some(labels(&[("app", "web")])));
    assert_eq!(policy.mode, MtlsMode::Strict);
    let mut port_level = policy.port_level;
    port_level.sort_unstable_by_key(|(port, _)| *port);
    assert_eq!(port_level, [(80, MtlsMode::Unset), (8080, MtlsMode::Disable), (9000, MtlsMode::Unset)]);

    for (spec, mode) in
        [("", MtlsMode::Unset), ("mtls: {}", MtlsMode::Unset), ("mtls: {mode: PERMISSIVE}", MtlsMode::Permissive)]
    {
        let policy = fact_as!(PeerAuthentication, &object("security.istio.io", "PeerAuthentication", spec));
        assert_eq!((policy.mode, policy.selector), (mode, None), "{spec}");
    }
}

#[test]
fn reads_every_version_of_a_group() {
    for version in ["v1", "v1beta1", "v1alpha3"] {
        let text = format!(
            "{{apiVersion: networking.istio.io/{version}, kind: Sidecar, metadata: {{name: x, namespace: y}}}}"
        );
        assert_eq!(facts(&text).len(), 1, "{version}");
    }
}

#[test]
fn reads_the_settings_of_istiod() {
    let deployment = |name: &str, container: &str| {
        format!(
            "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: {name}, namespace: istio-system}}, \
             spec: {{template: {{spec: {{containers: [{{name: discovery, {container}}}]}}}}}}}}"
        )
    };
    let eds = "image: 'istio/pilot:1.30.3', env: [{name: PILOT_ENABLE_EDS_FOR_HEADLESS_SERVICES, value: 'true'}]";
    let expected = ControlPlane {
        version: Some("1.30.3".into()),
        balances_headless: true,
        cluster_id: Some("Kubernetes".into()),
        native_sidecars: NativeSidecars::Unset,
        ..ControlPlane::with_defaults("canary".into())
    };
    assert_eq!(fact_as!(ControlPlane, &deployment("istiod-canary", eds)), expected);
    let bare = fact_as!(ControlPlane, &deployment("istiod", "env: [{name: A, valueFrom: {}}]"));
    assert_eq!(
        bare,
        ControlPlane {
            native_sidecars: NativeSidecars::Unset,
            cluster_id: expected.cluster_id,
            ..ControlPlane::with_defaults("default".into())
        }
    );
    assert!(facts(&deployment("web", "image: web")).is_empty(), "another Deployment became a fact");
}

#[test]
fn ignores_routes_for_other_parents_and_invalid_routes() {
    let route = |parent: &str, filter: &str| {
        object(
            "gateway.networking.k8s.io",
            "HTTPRoute",
            &format!(
                "parentRefs: [{{{parent}}}], rules: [{{filters: [{{type: {filter}}}], backendRefs: [{{name: a, port: 80}}]}}]"
            ),
        )
    };
    let to_service = "group: '', kind: Service, name: web";
    let valid = fact_as!(HTTPRoute, &route(to_service, "URLRewrite"));
    assert_eq!(valid.parents.len(), 1);
    let for_set = read(&route("kind: XListenerSet, name: ingress", "URLRewrite")).expect("readable facts");
    assert!(for_set.deltas.iter().any(|delta| matches!(delta, Delta::Remove(Kind::HTTPRoute, _))));
    let invalid = route(to_service, "ExtensionRef");
    let (facts, unread) = facts_and_unread(&invalid);
    assert!(matches!(&facts[..], [Fact::HTTPRoute(route)] if route.rules == GatewayRouteRules::Http(Vec::new())));
    assert_eq!(unread.len(), 1, "{unread:?}");
}

/// The API server adds defaults to each HTTPRoute. For example, a redirect gets the status 302. Manifests lack these
/// defaults, so mesh-tracer adds them.
#[test]
fn routes_in_manifests_get_the_defaults_of_the_api_server() {
    let rule = |rule: &str| {
        let spec = format!("parentRefs: [{{group: '', kind: Service, name: web}}], rules: [{{{rule}}}]");
        fact_as!(HTTPRoute, &object("gateway.networking.k8s.io", "HTTPRoute", &spec)).rules
    };
    let without_rules =
        object("gateway.networking.k8s.io", "HTTPRoute", "parentRefs: [{group: '', kind: Service, name: web}]");
    assert_eq!(fact_as!(HTTPRoute, &without_rules).rules, rule("matches: [{path: {type: PathPrefix, value: /}}]"));
    let redirect = "filters: [{type: RequestRedirect, requestRedirect: {";
    assert_eq!(
        rule(&format!("{redirect}hostname: a}}}}]")),
        rule(&format!(
            "matches: [{{path: {{type: PathPrefix, value: /}}}}], {redirect}hostname: a, statusCode: 302}}}}]"
        ))
    );
}

/// When mesh-tracer decodes an object, it replaces each line break in a string with U+FFFD. A key set (`jwks`) is JSON
/// inside a string, and U+FFFD would make this JSON invalid. So in a key set, each U+FFFD is replaced with a space.
#[test]
fn reads_keys_with_line_breaks() {
    let spec = r#"jwtRules: [{issuer: a, jwks: "{\"keys\":\n[]}\n"}]"#;
    let policy = fact_as!(RequestAuthentication, &object("security.istio.io", "RequestAuthentication", spec));
    assert_eq!(policy.rules[0].keys.as_deref(), Some(r#"{"keys": []} "#));
}

#[test]
fn reads_the_selector_or_the_targets_of_a_policy() {
    use tracer_istio::mesh::facts::PolicyTarget;
    let policy = |spec| object("security.istio.io", "AuthorizationPolicy", spec);
    let parsed = fact_as!(AuthorizationPolicy, &policy("selector: {matchLabels: {app: es}}, rules: [{from: [{}]}]"));
    assert_eq!((parsed.selector, parsed.targets), (Some(labels(&[("app", "es")])), vec![]));
    // If `targetRefs` is set, `targetRef` is ignored. The second Gateway lacks its API group, so it becomes `Other`.
    let spec = "targetRef: {kind: Service, name: old}, targetRefs: [{kind: Service, name: web}, {group: \
                gateway.networking.k8s.io, kind: Gateway, name: way}, {kind: Gateway, name: way}]";
    let expected = [PolicyTarget::Service("web".into()), PolicyTarget::Gateway("way".into()), PolicyTarget::Other];
    assert_eq!(fact_as!(AuthorizationPolicy, &policy(spec)).targets, expected);
    let spec = "targetRef: {group: networking.istio.io, kind: ServiceEntry, name: api}";
    let parsed = fact_as!(RequestAuthentication, &object("security.istio.io", "RequestAuthentication", spec));
    assert_eq!(parsed.targets, [PolicyTarget::ServiceEntry("api".into())]);
}

#[test]
fn reads_the_waypoint_of_a_service_entry() {
    let entry = "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, spec: {hosts: [a.example]}, metadata: {name: \
                 a, namespace: shop, labels: {istio.io/use-waypoint: way, istio.io/use-waypoint-namespace: egress}}}";
    assert_eq!(fact_as!(ServiceEntry, entry).waypoint, Some("egress/way".into()));
}

#[test]
fn reads_a_destination_rule() {
    let spec = "host: es.search.svc.cluster.local, exportTo: ['.', other], workloadSelector: {matchLabels: {app: a}}, \
                trafficPolicy: {tls: {mode: SIMPLE, sni: es, subjectAltNames: [spiffe://a]}, loadBalancer: {simple: PASSTHROUGH}, \
                portLevelSettings: [{port: {number: 9200}, tls: {mode: ISTIO_MUTUAL}}, {port: {number: 9300}}]}, \
                subsets: [{name: v1, labels: {version: v1}, trafficPolicy: {tls: {}}}]";
    let rule = fact_as!(DestinationRule, &object("networking.istio.io", "DestinationRule", spec));
    let tls = |mode| ClientTls { needs_secret: false, mode, sni: None, subject_alt_names: Vec::new() };
    assert_eq!(&*rule.host, "es.search.svc.cluster.local");
    assert_eq!(rule.export_to, Some(ExportTo::Namespaces(vec!["shop".into(), "other".into()])));
    assert_eq!(rule.workload_selector, Some(labels(&[("app", "a")])));
    let port_level = vec![
        (9200, TrafficPolicy { tls: Some(tls(ClientTlsMode::IstioMutual)), ..TrafficPolicy::default() }),
        (9300, TrafficPolicy::default()),
    ];
    let host_tls = ClientTls {
        sni: Some("es".into()),
        subject_alt_names: vec!["spiffe://a".into()],
        ..tls(ClientTlsMode::Simple)
    };
    assert_eq!(
        rule.traffic_policy,
        Some(TrafficPolicy { tls: Some(host_tls), passthrough: Some(true), port_level, ..TrafficPolicy::default() })
    );
    let [subset] = &*rule.subsets else { panic!("expected one subset") };
    assert_eq!(subset.labels, labels(&[("version", "v1")]));
    let policy = subset.traffic_policy.as_ref().expect("a policy");
    assert_eq!(policy.tls, Some(tls(ClientTlsMode::Disable)), "a missing mode is 0, which means DISABLE");
}

#[test]
fn reads_a_service_entry() {
    let spec = "hosts: [ext.example.com], addresses: [10.0.1.10, 10.0.2.0/24], ports: [{number: 80, protocol: HTTP, name: \
                http, targetPort: 8080}, {number: 9000, protocol: TCP, name: tcp}], resolution: STATIC, location: MESH_INTERNAL, \
                endpoints: [{address: 10.0.5.5, ports: {tcp: 9001}, labels: {a: b}, serviceAccount: sa}], exportTo: ['*'], \
                subjectAltNames: [spiffe://x]";
    let entry = fact_as!(ServiceEntry, &object("networking.istio.io", "ServiceEntry", spec));
    assert_eq!(entry.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.0.1.10/32", "10.0.2.0/24"]);
    let port = |number, protocol: &str, name: &str, target| IstioPort {
        number,
        protocol: protocol.into(),
        name: name.into(),
        target,
    };
    assert_eq!(entry.ports, [port(80, "HTTP", "http", Some(8080)), port(9000, "TCP", "tcp", None)]);
    assert_eq!(
        (entry.resolution, entry.location),
        (ServiceEntryResolution::Static, ServiceEntryLocation::MeshInternal)
    );
    let [endpoint] = &*entry.endpoints else { panic!("expected one endpoint") };
    assert_eq!((&*endpoint.address, endpoint.ports.as_slice()), ("10.0.5.5", &[("tcp".into(), 9001)][..]));
    assert_eq!(endpoint.service_account.as_deref(), Some("sa"));
    assert_eq!((entry.export_to, entry.subject_alt_names), (Some(ExportTo::All), vec!["spiffe://x".into()]));

    let bare = fact_as!(ServiceEntry, &object("networking.istio.io", "ServiceEntry", "hosts: [a]"));
    assert_eq!(
        (bare.resolution, bare.location, bare.export_to),
        (ServiceEntryResolution::None, ServiceEntryLocation::MeshExternal, None)
    );
}

#[test]
fn reads_a_sidecar() {
    let spec = "workloadSelector: {labels: {app: web}}, ingress: [{port: {number: 9080, protocol: HTTP, name: http}, \
                defaultEndpoint: '127.0.0.1:8080', bind: 0.0.0.0}], egress: [{hosts: [./*]}, {port: {number: 9001, protocol: TCP, name: \
                t}, bind: 127.0.0.1, hosts: ['data/*']}], outboundTrafficPolicy: {mode: REGISTRY_ONLY}";
    let sidecar = fact_as!(Sidecar, &object("networking.istio.io", "Sidecar", spec));
    assert_eq!(sidecar.workload_selector, Some(labels(&[("app", "web")])));
    let [ingress] = &*sidecar.ingress else { panic!("expected one ingress listener") };
    assert_eq!((ingress.port.number, ingress.default_endpoint.as_deref()), (9080, Some("127.0.0.1:8080")));
    assert_eq!(ingress.bind.map(|ip| ip.to_string()).as_deref(), Some("0.0.0.0"));
    let [all, one] = &*sidecar.egress else { panic!("expected two egress listeners") };
    assert_eq!((all.port.as_ref(), &*all.hosts), (None, &["./*".into()][..]));
    assert_eq!(one.port.as_ref().map(|port| port.number), Some(9001));
    assert_eq!(sidecar.outbound, Some(OutboundPolicy::RegistryOnly));

    let policy = |spec| fact_as!(Sidecar, &object("networking.istio.io", "Sidecar", spec)).outbound;
    assert_eq!(policy(""), None);
    assert_eq!(policy("outboundTrafficPolicy: {mode: ALLOW_ANY}"), Some(OutboundPolicy::AllowAny));
    assert_eq!(
        policy("outboundTrafficPolicy: {}"),
        Some(OutboundPolicy::RegistryOnly),
        "a missing mode is 0, which means REGISTRY_ONLY"
    );
}

#[test]
fn keeps_the_port_of_an_egress_listener_on_a_unix_socket() {
    let spec = "egress: [{port: {number: 0, protocol: HTTP, name: uds}, bind: 'unix:///run/a.sock', hosts: [./*]}, \
                {hosts: ['*/*']}]";
    let sidecar = fact_as!(Sidecar, &object("networking.istio.io", "Sidecar", spec));
    let [socket, all] = &*sidecar.egress else { panic!("expected two egress listeners") };
    assert_eq!((socket.port.as_ref().map(|port| port.number), all.port.as_ref()), (Some(0), None));
}

#[test]
fn merges_the_labels_of_a_workload_entry() {
    let text = "{apiVersion: networking.istio.io/v1, kind: WorkloadEntry, metadata: {name: x, namespace: shop, \
                labels: {app: db, zone: a}}, spec: {address: 10.9.0.1, labels: {app: old, version: v1}}}";
    let workload = fact_as!(WorkloadEntry, text);
    assert_eq!(workload.entry.labels, labels(&[("app", "db"), ("version", "v1"), ("zone", "a")]));
}

#[test]
fn reads_dry_run_as_istiod_does() {
    for (value, expected) in [("true", true), ("True", true), ("1", true), ("t", true), ("0", false), ("yes", false)] {
        let text = format!(
            "{{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {{name: x, namespace: shop, \
             annotations: {{istio.io/dry-run: '{value}'}}}}, spec: {{}}}}"
        );
        assert_eq!(fact_as!(AuthorizationPolicy, &text).dry_run, expected, "{value}");
    }
}

#[test]
fn reads_a_virtual_service() {
    let spec = "hosts: [web, 10.0.1.20], gateways: [mesh], exportTo: ['.'], \
                http: [{name: r, match: [{uri: {prefix: /a}, authority: {exact: h}, port: 80, sourceLabels: {a: b}, sourceNamespace: \
                n}, {headers: {x: {exact: y}}}, {headers: {}}, {method: {exact: GET}}], route: [{destination: {host: a, subset: v1, \
                port: {number: 8090}}, weight: 25}, {destination: {host: b}, weight: 75}]}, {redirect: {uri: /x}}, \
                {delegate: {name: d}}, {delegate: {name: d, namespace: e}}], tcp: [{match: [{port: 9000, destinationSubnets: [10.0.0.0/8]}], route: [{destination: {host: c}}]}], \
                tls: [{match: [{sniHosts: [d], gateways: [mesh]}], route: [{destination: {host: d}}]}]";
    let service = fact_as!(VirtualService, &object("networking.istio.io", "VirtualService", spec));
    assert_eq!(service.hosts, ["web", "10.0.1.20"].map(Name::from));
    assert_eq!(service.export_to, Some(ExportTo::OwnNamespace));
    let [routed, answered, own, other] = &*service.http else { panic!("expected four http routes") };
    let delegate = |route: &HttpRoute| route.delegate.as_ref().map(ToString::to_string);
    assert_eq!([own, other].map(delegate), [Some("shop/d".to_owned()), Some("e/d".to_owned())]);
    let matches = [
        HttpMatch {
            uri: Some(StringMatch::Prefix("/a".into())),
            authority: Some(StringMatch::Exact("h".into())),
            port: Some(80),
            source_labels: labels(&[("a", "b")]),
            source_namespace: Some("n".into()),
            ..HttpMatch::default()
        },
        HttpMatch { headers: vec![("x".into(), StringMatch::Exact("y".into()))], ..HttpMatch::default() },
        HttpMatch::default(),
        HttpMatch { method: Some(StringMatch::Exact("GET".into())), ..HttpMatch::default() },
    ];
    assert_eq!(routed.matches, matches);
    let to = |host: &str, port, subset: Option<&str>, weight| RouteDestination {
        host: host.into(),
        port,
        subset: subset.map(Into::into),
        weight,
    };
    assert_eq!(routed.route, [to("a", Some(8090), Some("v1"), 25), to("b", None, None, 75)]);
    assert_eq!((routed.response, answered.response), (None, Some(301)));
    let [tcp] = &*service.tcp else { panic!("expected one tcp route") };
    let subnet = L4Match {
        port: Some(9000),
        destination_subnets: vec!["10.0.0.0/8".parse().expect("a range")],
        ..L4Match::default()
    };
    assert_eq!((&*tcp.matches, &*tcp.route), (&[subnet][..], &[to("c", None, None, 100)][..]));
    let [tls] = &*service.tls else { panic!("expected one tls route") };
    let sni = L4Match { sni_hosts: vec!["d".into()], gateways: vec!["mesh".into()], ..L4Match::default() };
    assert_eq!(tls.matches, [sni]);
}

#[test]
fn names_every_unreadable_value() {
    let networking = |kind, spec| object("networking.istio.io", kind, spec);
    let cases = [
        (
            object(
                "security.istio.io",
                "PeerAuthentication",
                "mtls: {mode: strict}, portLevelMtls: {http: {mode: STRICT}}",
            ),
            "PeerAuthentication shop/x: spec.portLevelMtls \"http\" is not a port (1 to 65535); spec.mtls.mode \
             \"strict\" is not one of UNSET, DISABLE, PERMISSIVE, STRICT",
        ),
        (
            networking("DestinationRule", "host: a, trafficPolicy: {tls: {mode: mtls}}"),
            "DestinationRule shop/x: spec.trafficPolicy.tls.mode \"mtls\" is not one of DISABLE, SIMPLE, MUTUAL, \
             ISTIO_MUTUAL",
        ),
        (
            networking("ServiceEntry", "hosts: [a], addresses: [a], ports: [{number: 99999}], resolution: ANY"),
            "ServiceEntry shop/x: spec.ports[0].number \"99999\" is not a port (1 to 65535); spec.addresses[0] \"a\" \
             is not an IP address or a range such as 10.0.0.0/8; spec.resolution \"ANY\" is not one of NONE, STATIC, \
             DNS, DNS_ROUND_ROBIN, DYNAMIC_DNS",
        ),
        (
            networking("Sidecar", "outboundTrafficPolicy: {mode: DENY}, ingress: [{port: {number: 0}}]"),
            "Sidecar shop/x: spec.ingress[0].port.number \"0\" is not a port (1 to 65535); \
             spec.outboundTrafficPolicy.mode \"DENY\" is not one of REGISTRY_ONLY, ALLOW_ANY",
        ),
        (
            networking(
                "VirtualService",
                "tcp: [{match: [{destinationSubnets: [x]}], route: [{destination: {host: a}, weight: -1}, {weight: 1}]}]",
            ),
            "VirtualService shop/x: spec.tcp[0].match[].destinationSubnets[0] \"x\" is not an IP address or a range such as 10.0.0.0/8; spec.tcp[0].route[].weight \"-1\" is not a weight",
        ),
        (
            config_map("istio", "outboundTrafficPolicy: {mode: SOME}\nprotocolDetectionTimeout: soon"),
            "ConfigMap istio-system/istio: outboundTrafficPolicy.mode \"SOME\" is not one of REGISTRY_ONLY, \
             ALLOW_ANY, ALLOW_ANY_DYNAMIC_DNS; protocolDetectionTimeout \"soon\" is not a duration such as 5s or 100ms",
        ),
    ];
    for (text, expected) in cases {
        assert_eq!(unread(&text), [expected]);
    }
}
