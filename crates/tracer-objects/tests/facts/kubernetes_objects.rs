//! Tests that Kubernetes' own objects, such as Services and pods, become the right facts.

use crate::{fact_as, facts, unread};
use tracer_istio::mesh::facts::{
    CaptureRules, EndpointSlice, Enrolment, ExportTo, InterceptionMode, Manager, Pod, Selection, Service, ServiceKind,
    ServicePort, SidecarProxy, SliceEndpoint, SlicePort, TargetPort, Transport,
};

fn service(metadata: &str, spec: &str) -> Service {
    let text = format!(
        "{{apiVersion: v1, kind: Service, metadata: {{name: web, namespace: shop{metadata}}}, spec: {{{spec}}}}}"
    );
    fact_as!(Service, &text)
}

fn slice(rest: &str) -> EndpointSlice {
    let text = format!(
        "{{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {{name: web-x, namespace: shop, \
         labels: {{kubernetes.io/service-name: web}}}}, {rest}}}"
    );
    fact_as!(EndpointSlice, &text)
}

#[test]
fn reads_namespaces_and_nodes() {
    let namespace = fact_as!(Namespace, "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {a: b}}}");
    assert_eq!((&*namespace.name, namespace.labels.get("a").map(|v| &**v)), ("shop", Some("b")));

    let node = fact_as!(
        Node,
        "{apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {podCIDR: 10.1.0.0/24, podCIDRs: [10.1.0.0/24, \
         'fd00::/64']}, status: {addresses: [{type: Hostname, address: n1}, {type: InternalIP, address: 192.0.2.1}, \
         {type: ExternalIP, address: 203.0.113.1}]}}"
    );
    assert_eq!(node.pod_cidrs.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.1.0.0/24", "fd00::/64"]);
    assert_eq!(node.addresses.iter().map(ToString::to_string).collect::<Vec<_>>(), ["192.0.2.1", "203.0.113.1"]);
}

#[test]
fn reads_the_kind_of_a_service() {
    let addresses = |ips: &[&str]| ServiceKind::ClusterIp(ips.iter().map(|ip| ip.parse().expect("an ip")).collect());
    let cases = [
        ("clusterIP: None", ServiceKind::Headless),
        ("clusterIP: None, clusterIPs: [None]", ServiceKind::Headless),
        ("type: ClusterIP, clusterIP: 10.96.0.1", addresses(&["10.96.0.1"])),
        ("clusterIP: 10.96.0.1, clusterIPs: [10.96.0.1, 'fd00::1']", addresses(&["10.96.0.1", "fd00::1"])),
        ("type: LoadBalancer, clusterIP: 10.96.0.1", addresses(&["10.96.0.1"])),
        ("type: NodePort", addresses(&[])),
        ("type: ExternalName, externalName: example.com", ServiceKind::ExternalName("example.com".into())),
    ];
    for (spec, expected) in cases {
        assert_eq!(service("", spec).kind, expected, "{spec}");
    }
}

#[test]
fn reads_the_target_of_a_service_port() {
    let port = |name: &str, port, target, transport, app_protocol: Option<&str>| ServicePort {
        name: name.into(),
        port,
        target,
        node_port: (port == 80).then_some(30080),
        transport,
        app_protocol: app_protocol.map(Into::into),
    };
    let service = service(
        "",
        "ports: [{port: 80, nodePort: 30080}, {name: http, port: 81, targetPort: 8080}, {name: q, port: 82, targetPort: web, appProtocol: \
         kubernetes.io/h2c}, {name: dns, port: 53, protocol: UDP, targetPort: '5353'}, {port: 84, targetPort: 0}]",
    );
    let expected = [
        port("", 80, TargetPort::Number(80), Transport::Tcp, None),
        port("http", 81, TargetPort::Number(8080), Transport::Tcp, None),
        port("q", 82, TargetPort::Name("web".into()), Transport::Tcp, Some("kubernetes.io/h2c")),
        port("dns", 53, TargetPort::Number(5353), Transport::Udp, None),
        port("", 84, TargetPort::Number(84), Transport::Tcp, None),
    ];
    assert_eq!(service.ports, expected);
}

#[test]
fn reads_the_export_annotation_of_a_service() {
    let names = |names: &[&str]| Some(ExportTo::Namespaces(names.iter().map(|name| (*name).into()).collect()));
    let cases = [
        ("", None),
        ("'*'", Some(ExportTo::All)),
        ("., *", Some(ExportTo::All)),
        (".", Some(ExportTo::OwnNamespace)),
        ("'~'", Some(ExportTo::NoNamespace)),
        ("beta", names(&["beta"])),
        ("'., beta,gamma'", names(&["shop", "beta", "gamma"])),
    ];
    for (annotation, expected) in cases {
        let annotation = annotation.trim_matches('\'');
        let metadata = format!(", annotations: {{networking.istio.io/exportTo: '{annotation}'}}");
        assert_eq!(service(&metadata, "").export_to, expected, "{annotation}");
    }
    assert_eq!(service("", "").export_to, None);
}

#[test]
fn reads_the_endpoints_of_a_slice() {
    let slice = slice(
        "addressType: IPv4, endpoints: [{addresses: [10.0.0.1], nodeName: n1, targetRef: {kind: Pod, name: web-0, namespace: \
         shop}, conditions: {ready: false, serving: true, terminating: true}}, {addresses: [10.0.0.2, 10.0.1.2], targetRef: {kind: \
         Pod, name: web-1}}, {addresses: [10.0.0.3], targetRef: {kind: Node, name: n1}, conditions: {ready: false}}, \
         {addresses: [10.0.0.4], targetRef: {kind: Pod, name: db-0, namespace: data}}], \
         ports: [{name: http, port: 8080, protocol: TCP}, {port: null}]",
    );
    let endpoint = |ip: &str, ready, pod: Option<&str>| SliceEndpoint {
        is_draining: false,
        address: ip.parse().expect("an ip"),
        ready,
        terminating: !ready,
        pod: pod.map(Into::into),
    };
    assert_eq!(slice.service.as_deref(), Some("web"));
    assert_eq!(
        *slice.endpoints,
        [
            SliceEndpoint { is_draining: true, ..endpoint("10.0.0.1", false, Some("web-0")) },
            endpoint("10.0.0.2", true, Some("web-1")),
            endpoint("10.0.1.2", true, Some("web-1")),
            endpoint("10.0.0.3", false, None),
            endpoint("10.0.0.4", true, Some("data/db-0")),
        ]
    );
    let port = |name: &str, port| SlicePort { name: name.into(), port, transport: Transport::Tcp };
    assert_eq!(*slice.ports, [port("http", Some(8080)), port("", None)]);
}

#[test]
fn a_slice_without_addresses_has_no_endpoints() {
    let empty = slice("addressType: IPv4, endpoints: null, ports: null");
    assert_eq!((empty.endpoints.len(), empty.ports.len()), (0, 0));
    let names = slice("addressType: FQDN, endpoints: [{addresses: [example.com]}], ports: [{port: 80}]");
    assert_eq!(*names.endpoints, []);
}

#[test]
fn identifies_a_kind_by_its_group_in_any_version() {
    let text = "{apiVersion: serving.knative.dev/v1, kind: Service, metadata: {name: a, namespace: b}, spec: {ports: no}}\n\
                ---\n{apiVersion: discovery.k8s.io/v1beta1, kind: EndpointSlice, metadata: {name: a, namespace: b}}";
    assert_eq!(facts(text).len(), 1);
}

#[test]
fn names_the_unreadable_values_of_services_slices_and_nodes() {
    let service = "{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {type: Internal, clusterIP: ten, ports: \
                   [{port: 0}, {port: 80, targetPort: 70000}, {port: 81, protocol: QUIC}]}}";
    let expected = "Service shop/web: spec.ports[0].port \"0\" is not a port (1 to 65535); \
                spec.ports[1].targetPort \"70000\" is not a port (1 to 65535); spec.ports[2].protocol \"QUIC\" is not one of TCP, \
                UDP, SCTP; spec.type \"Internal\" is not one of ClusterIP, NodePort, LoadBalancer, ExternalName; \
                spec.clusterIP \"ten\" is not an IP address";
    assert_eq!(unread(service), [expected]);

    let slice = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: a, namespace: b}, addressType: IPv4, \
                 endpoints: [{addresses: [10.0.0.1]}, {addresses: [example.com]}], ports: [{port: 65536}]}";
    let expected = "EndpointSlice b/a: endpoints[1].addresses \"example.com\" is not an IP address; ports[0].port \
                \"65536\" is not a port (1 to 65535)";
    assert_eq!(unread(slice), [expected]);

    let node = "{apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {podCIDR: 10.0.0.0/33}}";
    let expected = "Node n1: spec.podCIDR \"10.0.0.0/33\" is not an IP address or a range such as 10.0.0.0/8";
    assert_eq!(unread(node), [expected]);
}

const STATUS: &str = r#"sidecar.istio.io/status: '{"containers":["istio-proxy"],"revision":"canary"}'"#;
const INIT: &str = "{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337']}";
const PROXY: &str = "{name: istio-proxy, image: 'registry.example:5000/istio/proxyv2:1.30.3'}";

/// The parts of a pod's manifest that differ between tests, as YAML.
#[derive(Default)]
struct PodParts<'t> {
    labels: &'t str,
    annotations: &'t str,
    metadata: &'t str,
    containers: &'t str,
    init_containers: &'t str,
    spec: &'t str,
    status: &'t str,
}

impl PodParts<'_> {
    fn yaml(&self) -> String {
        let PodParts { labels, annotations, metadata, containers, init_containers, spec, status } = self;
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata:\n  name: web-0\n  namespace: shop\n  labels: {{{labels}}}\n  \
             annotations: {{{annotations}}}\n  {metadata}\nspec:\n  containers: [{containers}]\n  \
             initContainers: [{init_containers}]\n  {spec}\nstatus: {{{status}}}\n"
        )
    }

    fn pod(&self) -> Pod {
        fact_as!(Pod, &self.yaml())
    }
}

fn read_capture_rules(args: &str, annotations: &str) -> CaptureRules {
    let parts = PodParts {
        annotations: &format!("{STATUS}{annotations}"),
        containers: PROXY,
        init_containers: &format!("{{name: istio-validation, args: [istio-iptables, {args}]}}"),
        ..PodParts::default()
    };
    match &*parts.pod().enrolment {
        Enrolment::Sidecar(sidecar) => sidecar.capture.clone(),
        other => panic!("expected a sidecar, got {other:?}"),
    }
}

#[test]
fn recognizes_a_sidecar_by_its_container_and_annotation() {
    let app = "{name: app, image: 'app:1'}";
    let both = format!("{app}, {PROXY}");
    let native = format!("{INIT}, {PROXY}");
    let name = |enrolment: &Enrolment| match enrolment {
        Enrolment::Sidecar(_) => "sidecar",
        Enrolment::Gateway => "gateway",
        Enrolment::Ambient(_) => "ambient",
        Enrolment::None => "none",
    };
    let ambient = "ambient.istio.io/redirection: enabled";
    let gateway = format!("{STATUS}, inject.istio.io/templates: 'sidecar, gateway'");
    let capture_off = format!("{STATUS}, sidecar.istio.io/interceptionMode: NONE");
    let sidecar_in_ambient = format!("{STATUS}, {ambient}");
    // Columns: containers, initContainers, annotations, spec, and the expected enrolment.
    let cases = [
        (&*both, INIT, STATUS, "", "sidecar"),
        (app, &*native, STATUS, "", "sidecar"),
        (&*both, "{name: istio-validation}", STATUS, "", "sidecar"),
        (&*both, INIT, "", "", "none"),
        (app, INIT, STATUS, "", "none"),
        (app, "", "", "", "none"),
        (&*both, INIT, &*gateway, "", "gateway"),
        (PROXY, "", STATUS, "", "gateway"),
        (&*both, "", &*capture_off, "", "sidecar"),
        (app, "", ambient, "", "ambient"),
        (app, "", "ambient.istio.io/redirection: pending", "", "ambient"),
        (&*both, INIT, &*sidecar_in_ambient, "", "sidecar"),
        (&*both, INIT, STATUS, "hostNetwork: true", "none"),
    ];
    for (containers, init_containers, annotations, spec, expected) in cases {
        let pod = PodParts { annotations, containers, init_containers, spec, ..PodParts::default() }.pod();
        assert_eq!(name(&pod.enrolment), expected, "{containers} | {init_containers} | {annotations} | {spec}");
    }
}

#[test]
fn reads_the_version_and_the_revision_of_the_proxy() {
    let cases = [
        ("registry.example:5000/istio/proxyv2:1.30.3", Some("1.30.3")),
        ("istio/proxyv2:1.29.1-distroless@sha256:abcd", Some("1.29.1-distroless")),
        ("registry.example:5000/istio/proxyv2", None),
        ("istio/proxyv2@sha256:abcd", None),
    ];
    for (image, expected) in cases {
        let containers = &format!("{{name: istio-proxy, image: '{image}'}}");
        let pod = PodParts { annotations: STATUS, containers, init_containers: INIT, ..PodParts::default() }.pod();
        let Enrolment::Sidecar(sidecar) = &*pod.enrolment else { panic!("expected a sidecar for {image}") };
        let SidecarProxy { version, revision, capture: _ } = sidecar;
        assert_eq!(version.as_deref(), expected, "{image}");
        assert_eq!(revision.as_deref(), Some("canary"));
    }
}

#[test]
fn reads_the_capture_rules_from_arguments() {
    let rules = read_capture_rules(
        "-p, '15011', -z, '15016', -u, '1338,0', -m, TPROXY, -i, '10.0.0.0/8, fd00::/8', -x, '10.9.0.0/16,10.8.1.1', \
         -b, '80,443', -d, '15090,15021', -q, '3306', -o, '9000,8080', -k, eth1, -c, eth2, '--log_output_level=info'",
        "",
    );
    let expected = CaptureRules {
        mode: InterceptionMode::Tproxy,
        outbound_port: 15011,
        inbound_port: 15016,
        proxy_uids: [1338, 0].into_iter().collect(),
        include_outbound_ranges: Selection::Only(vec![
            "10.0.0.0/8".parse().expect("a range"),
            "fd00::/8".parse().expect("a range"),
        ]),
        exclude_outbound_ranges: vec!["10.9.0.0/16".parse().expect("a range"), "10.8.1.1/32".parse().expect("a range")],
        include_outbound_ports: vec![3306],
        exclude_outbound_ports: vec![9000, 8080],
        include_inbound_ports: Selection::Only(vec![80, 443]),
        exclude_inbound_ports: vec![15090, 15021],
    };
    assert_eq!(rules, expected);
}

#[test]
fn uses_the_defaults_of_istio_for_missing_capture_rules() {
    let expected = CaptureRules {
        mode: InterceptionMode::Redirect,
        outbound_port: 15001,
        inbound_port: 15006,
        proxy_uids: [1337].into_iter().collect(),
        include_outbound_ranges: Selection::All,
        exclude_outbound_ranges: Vec::new(),
        include_outbound_ports: Vec::new(),
        exclude_outbound_ports: Vec::new(),
        include_inbound_ports: Selection::All,
        exclude_inbound_ports: Vec::new(),
    };
    assert_eq!(read_capture_rules("--run-validation", ""), expected);
    let defaults = "-m, REDIRECT, -i, '*', -x, '', -b, '*', -d, ''";
    assert_eq!(read_capture_rules(defaults, ""), expected);
}

#[test]
fn reads_missing_capture_rules_from_annotations() {
    let annotations = ", traffic.sidecar.istio.io/excludeOutboundPorts: '9000', \
                       traffic.sidecar.istio.io/excludeInboundPorts: '9001', \
                       traffic.sidecar.istio.io/includeInboundPorts: '9002', \
                       traffic.sidecar.istio.io/includeOutboundPorts: '9003', \
                       traffic.sidecar.istio.io/includeOutboundIPRanges: '10.1.0.0/16', \
                       traffic.sidecar.istio.io/excludeOutboundIPRanges: '10.2.0.0/16', \
                       sidecar.istio.io/interceptionMode: TPROXY";
    let annotated = read_capture_rules("--run-validation", annotations);
    assert_eq!(annotated.mode, InterceptionMode::Tproxy);
    assert_eq!(annotated.exclude_outbound_ports, [9000]);
    assert_eq!(annotated.exclude_inbound_ports, [9001]);
    assert_eq!(annotated.include_inbound_ports, Selection::Only(vec![9002]));
    assert_eq!(annotated.include_outbound_ports, [9003]);
    assert_eq!(annotated.include_outbound_ranges, Selection::Only(vec!["10.1.0.0/16".parse().expect("a range")]));
    assert_eq!(annotated.exclude_outbound_ranges, ["10.2.0.0/16".parse().expect("a range")]);

    let rules = read_capture_rules("-o, '1', -d, '2', -b, '*', -q, '4', -i, '*', -x, '', -m, REDIRECT", annotations);
    assert_eq!(rules.mode, InterceptionMode::Redirect);
    assert_eq!(rules.exclude_outbound_ports, [1]);
    assert_eq!(rules.exclude_inbound_ports, [2]);
    assert_eq!(rules.include_inbound_ports, Selection::All);
    assert_eq!(rules.include_outbound_ports, [4]);
    assert_eq!(rules.include_outbound_ranges, Selection::All);
    assert_eq!(rules.exclude_outbound_ranges, []);
}

#[test]
fn an_empty_include_list_captures_nothing() {
    let rules = read_capture_rules("-b, '', -i, ''", "");
    assert_eq!(rules.include_inbound_ports, Selection::Only(Vec::new()));
    assert_eq!(rules.include_outbound_ranges, Selection::Only(Vec::new()));
}

#[test]
fn finds_the_workload_by_the_name_of_the_owner() {
    let owner = |kind: &str, name: &str| format!("ownerReferences: [{{kind: {kind}, name: {name}, controller: true}}]");
    // Columns: the pod's labels, its owner, and the expected kind and name of its workload.
    let cases = [
        ("pod-template-hash: 7f6d8b9c4", owner("ReplicaSet", "web-7f6d8b9c4"), "Deployment", "web"),
        ("pod-template-hash: '1'", owner("ReplicaSet", "web-7f6d8b9c4"), "ReplicaSet", "web-7f6d8b9c4"),
        ("", owner("ReplicaSet", "client-5d9c"), "ReplicaSet", "client-5d9c"),
        ("rollouts-pod-template-hash: ab12", owner("ReplicaSet", "web-ab12"), "Rollout", "web"),
        ("", owner("StatefulSet", "db"), "StatefulSet", "db"),
        ("", owner("DaemonSet", "node-exporter"), "DaemonSet", "node-exporter"),
        ("", owner("Job", "backup-29312345"), "CronJob", "backup"),
        ("", owner("Job", "backup-1700000000"), "CronJob", "backup"),
        ("", owner("Job", "migrate-7"), "Job", "migrate-7"),
        ("", owner("Job", "migrate-12345678901"), "Job", "migrate-12345678901"),
        ("", owner("Kafka", "events"), "Kafka", "events"),
        ("", String::new(), "Pod", "web-0"),
        ("", "ownerReferences: [{kind: Node, name: n1}]".to_owned(), "Pod", "web-0"),
    ];
    for (labels, metadata, kind, name) in cases {
        let pod = PodParts { labels, metadata: &metadata, ..PodParts::default() }.pod();
        assert_eq!((&*pod.workload.kind, &*pod.workload.name), (kind, name), "{labels} {metadata}");
    }
}

#[test]
fn a_pod_is_gone_after_it_failed_or_succeeded() {
    for (phase, gone) in [("Running", false), ("Pending", false), ("Failed", true), ("Succeeded", true)] {
        let pod = PodParts { status: &format!("phase: {phase}"), ..PodParts::default() }.pod();
        assert_eq!(pod.gone, gone, "{phase}");
    }
}

#[test]
fn reads_the_status_of_a_pod() {
    let pod = PodParts {
        metadata: "creationTimestamp: '2026-08-01T00:00:00Z'\n  uid: u-1",
        spec: "nodeName: n1\n  serviceAccountName: web",
        containers: "{name: app, ports: [{containerPort: 8080}, {containerPort: 53, protocol: UDP}]}",
        status: "phase: Running, startTime: '2026-08-01T00:00:01Z', podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}, \
                 {ip: 'fd00::1'}], conditions: [{type: ContainersReady, status: 'True', lastTransitionTime: \
                 '2026-08-01T00:00:03Z'}, {type: Ready, status: 'True', lastTransitionTime: '2026-08-01T00:00:05Z'}]",
        ..PodParts::default()
    }
    .pod();
    assert_eq!(pod.created.0, 1_785_542_400);
    assert!(pod.ready);
    assert_eq!(pod.ips.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.0.0.1", "fd00::1"]);
    assert_eq!((&*pod.node, &*pod.template.service_account, pod.uid), ("n1", "web", "u-1".into()));

    let unready = "conditions: [{type: Ready, status: 'False', lastTransitionTime: '2026-08-01T00:00:05Z'}]";
    assert!(!PodParts { status: unready, ..PodParts::default() }.pod().ready);
    assert_eq!(&*PodParts::default().pod().template.service_account, "default");
    let old = PodParts { status: "podIP: 10.0.0.1", ..PodParts::default() }.pod();
    assert_eq!(old.ips.len(), 1, "podIP is read if podIPs is missing");
}

/// mesh-tracer finds the sockets of a pod by the pod's Kubernetes uid, which is in the path of the pod's cgroup. For a
/// static pod, which the kubelet starts from a file, this uid differs from `metadata.uid`. The kubelet writes the
/// cgroup's uid into two annotations: `config.mirror` and `config.hash`.
///
/// A user could set `config.hash` to the uid of another pod, and so claim the sockets of that pod. `config.mirror` is
/// safe: if a user adds this annotation to a normal pod, the kubelet deletes the pod.
#[test]
fn uses_the_uid_of_a_static_pod_only_from_the_mirror_annotation() {
    let uid = |annotations: &str| PodParts { annotations, metadata: "uid: own", ..PodParts::default() }.pod().uid;
    let hash = "b1946ac92492d2347c6235b4d2611184";
    assert_eq!(uid(&format!("kubernetes.io/config.mirror: {hash}")), hash.into());
    assert_eq!(uid(&format!("kubernetes.io/config.hash: {hash}")), "own".into());
}

#[test]
fn reads_the_tls_mode_from_the_label() {
    let plain = PodParts::default().pod();
    assert!(!plain.tls_mode_istio);
    let labelled = PodParts { labels: "security.istio.io/tlsMode: istio", ..PodParts::default() }.pod();
    assert!(labelled.tls_mode_istio);
    let disabled = PodParts { labels: "security.istio.io/tlsMode: disabled", ..PodParts::default() }.pod();
    assert!(!disabled.tls_mode_istio);
}

/// An argument of an application's container can be very long, for example a whole shell script.
#[test]
fn long_arguments_do_not_hide_the_sidecar() {
    let script = "x".repeat(5000);
    let app = format!("{{name: app, args: [{}]}}", [&*script; 10].join(", "));
    let containers = format!("{app}, {PROXY}");
    let parts = PodParts { annotations: STATUS, containers: &containers, init_containers: INIT, ..PodParts::default() };
    assert_eq!(unread(&parts.yaml()), [""; 0]);
    assert!(matches!(&*parts.pod().enrolment, Enrolment::Sidecar(_)), "{:?}", parts.pod().enrolment);
}

#[test]
fn limits_the_arguments_of_a_capture_container() {
    let range = format!("'{}'", ["10.0.0.0/8"; 300].join(","));
    let arguments = [&*range; 10].join(", -x, ");
    let init_containers = format!("{{name: istio-init, args: [-x, {arguments}]}}");
    let parts =
        PodParts { annotations: STATUS, containers: PROXY, init_containers: &init_containers, ..PodParts::default() };
    let [error] = &*unread(&parts.yaml()) else { panic!("expected one object that is read in part") };
    assert!(error.contains("capture container: argument list is too large"), "{error}");
}

#[test]
fn names_the_unreadable_values_of_a_pod() {
    let parts = PodParts {
        annotations: "sidecar.istio.io/status: '{\"revision\"'",
        metadata: "creationTimestamp: yesterday",
        containers: PROXY,
        init_containers: "{name: istio-init, args: [-p, '0', -i, '10.0.0.0/40', -u, root, -m, SOCKS]}",
        status: "podIPs: [{ip: 10.0.0.1}, {ip: 10.0.0.300}]",
        ..PodParts::default()
    };
    let [error] = &*unread(&parts.yaml()) else { panic!("expected one object that is read in part") };
    for expected in [
        "Pod shop/web-0: ",
        "metadata.creationTimestamp \"yesterday\" is not a time",
        "status.podIPs[1].ip \"10.0.0.300\" is not an IP address",
        "metadata.annotations[sidecar.istio.io/status] \"{\\\"revision\\\"\" is not the JSON that the injector writes",
        "capture container: argument -p \"0\" is not a port",
        "capture container: argument -i \"10.0.0.0/40\" is not an IP address or a range",
        "capture container: argument -u \"root\" is not a user ID",
        "capture container: argument -m \"SOCKS\" is not one of REDIRECT, TPROXY, NONE",
    ] {
        assert!(error.contains(expected), "{expected:?} is not in {error:?}");
    }
}

#[test]
fn distinguishes_no_container_ports_from_unrecorded_ones() {
    let ports = |containers: &str| {
        let text = format!(
            "{{apiVersion: v1, kind: Pod, metadata: {{name: a, namespace: b}}, spec: {{containers: [{containers}]}}}}"
        );
        fact_as!(Pod, &text).template.container_ports.as_deref().map(<[u16]>::to_vec)
    };
    let own =
        "{name: app, ports: [{containerPort: 81}, {name: web, containerPort: 80}, {containerPort: 53, protocol: UDP}]}";
    assert_eq!(ports(&format!("{own}, {{name: istio-proxy, ports: [{{containerPort: 15090}}]}}")), Some(vec![80, 81]));
    assert_eq!(ports("{name: app}"), Some(Vec::new()));
    assert_eq!(ports("{ports: [{name: web, containerPort: 80}]}"), None, "the form of older tapes");
}

#[test]
fn finds_the_manager_that_reverts_a_change_first() {
    let helm = "app.kubernetes.io/managed-by: Helm";
    for (metadata, manager) in [
        (String::new(), None),
        (", ownerReferences: [{kind: Pod, name: driver, controller: true}]".to_owned(), None),
        (
            format!(", labels: {{{helm}}}, annotations: {{meta.helm.sh/release-name: a}}"),
            Some(Manager::Helm(Some("a".into()))),
        ),
        (format!(", labels: {{{helm}}}, annotations: {{argocd.argoproj.io/tracking-id: a}}"), Some(Manager::ArgoCd)),
        (format!(", labels: {{{helm}, helm.toolkit.fluxcd.io/name: a}}"), Some(Manager::Flux)),
        (
            format!(", labels: {{{helm}}}, ownerReferences: [{{kind: Kafka, name: a}}]"),
            Some(Manager::Owner("Kafka a".into())),
        ),
        (", labels: {app.kubernetes.io/managed-by: pulumi}".to_owned(), Some(Manager::Other("pulumi".into()))),
    ] {
        assert_eq!(service(&metadata, "").manager, manager, "{metadata}");
    }
}
