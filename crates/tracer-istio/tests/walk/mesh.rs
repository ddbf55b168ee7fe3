//! A builder for small meshes, and functions that simulate calls in them. Names have the form `namespace/name`.

use smallvec::SmallVec;
use std::collections::BTreeMap;
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Endpoint, Ktime, Name};
use tracer_istio::verdict::{Cause, Reason, Security};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown, Outcome};
use tracer_istio::walk::walk;

/// A mesh of a few pods and Services.
pub(crate) struct Mesh {
    pub(crate) index: Index,
    /// All applied objects, in order.
    pub(crate) facts: Vec<Fact>,
    pods: BTreeMap<String, Pod>,
    created: u32,
}

/// A Service port: its name, port and target port. In a pair like `("http", 80)`, the target port is also 80.
#[derive(Clone, Copy)]
pub(crate) struct TestPort(pub(crate) &'static str, pub(crate) u16, pub(crate) u16);

impl From<(&'static str, u16)> for TestPort {
    fn from((name, port): (&'static str, u16)) -> Self {
        TestPort(name, port, port)
    }
}

impl From<(&'static str, u16, u16)> for TestPort {
    fn from((name, port, target): (&'static str, u16, u16)) -> Self {
        TestPort(name, port, target)
    }
}

impl Mesh {
    pub(crate) fn new() -> Self {
        Self { index: Index::new(), facts: Vec::new(), pods: BTreeMap::new(), created: 1 }
    }

    /// Returns the mesh of most tests, with STRICT mTLS. `app/client` (10.0.0.1) and `app/db-0` (10.0.0.2) have
    /// sidecars, and `legacy/plain` (10.0.0.9) has none.
    pub(crate) fn strict() -> Self {
        let mut mesh = Self::new();
        mesh.mtls_mode("istio-system", MtlsMode::Strict);
        mesh.pod("app/client", "10.0.0.1").pod("app/db-0", "10.0.0.2").plain_pod("legacy/plain", "10.0.0.9");
        mesh
    }

    pub(crate) fn upsert(&mut self, fact: Fact) -> &mut Self {
        self.index.apply(Ktime(1), &Delta::Upsert(Box::new(fact.clone())));
        self.facts.push(fact);
        self
    }

    /// Adds a ready pod with a sidecar and the `tlsMode` label.
    pub(crate) fn pod(&mut self, name: &str, ip: &str) -> &mut Self {
        self.pod_with(name, ip, |_| {})
    }

    /// Adds a pod without a sidecar and without the `tlsMode` label.
    pub(crate) fn plain_pod(&mut self, name: &str, ip: &str) -> &mut Self {
        self.pod_with(name, ip, |pod| {
            pod.enrolment = Enrolment::None.into();
            pod.tls_mode_istio = false;
        })
    }

    pub(crate) fn ambient_pod(&mut self, name: &str, ip: &str) -> &mut Self {
        self.pod_with(name, ip, |pod| {
            pod.enrolment = Enrolment::Ambient(AmbientCapture::default()).into();
            pod.tls_mode_istio = false;
        })
    }

    pub(crate) fn pod_with(&mut self, name: &str, ip: &str, change: impl FnOnce(&mut Pod)) -> &mut Self {
        let mut pod = pod(name, ip, self.next_creation_time());
        change(&mut pod);
        self.pods.insert(name.to_owned(), pod.clone());
        self.upsert(Fact::Pod(pod))
    }

    /// Changes the capture rules of an existing pod.
    pub(crate) fn change_capture(&mut self, name: &str, change: impl FnOnce(&mut CaptureRules)) -> &mut Self {
        let mut pod = self.pods[name].clone();
        if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
            change(&mut proxy.capture);
        }
        self.pods.insert(name.to_owned(), pod.clone());
        self.upsert(Fact::Pod(pod))
    }

    pub(crate) fn headless<P: Into<TestPort> + Copy>(&mut self, name: &str, ports: &[P], pods: &[&str]) -> &mut Self {
        self.service(name, ServiceKind::Headless, ports, pods, |_| {})
    }

    pub(crate) fn cluster_ip<P: Into<TestPort> + Copy>(
        &mut self,
        name: &str,
        ip: &str,
        ports: &[P],
        pods: &[&str],
    ) -> &mut Self {
        self.service(name, ServiceKind::ClusterIp([addr(ip)].into()), ports, pods, |_| {})
    }

    pub(crate) fn service<P: Into<TestPort> + Copy>(
        &mut self,
        name: &str,
        kind: ServiceKind,
        ports: &[P],
        pods: &[&str],
        change: impl FnOnce(&mut Service),
    ) -> &mut Self {
        let ports: Vec<TestPort> = ports.iter().map(|port| (*port).into()).collect();
        let mut service = Service {
            key: key(name),
            created: self.next_creation_time(),
            kind,
            ports: ports.iter().map(service_port).collect(),
            selector: Labels::default(),
            export_to: None,
            waypoint: None,
            publish_not_ready: false,
            prefers_near_endpoints: false,
            manager: None,
        };
        change(&mut service);
        self.upsert(Fact::Service(service));
        let endpoints = pods.iter().map(|pod| endpoint(&self.pods[*pod])).collect();
        self.endpoint_slice(name, endpoints, &ports)
    }

    pub(crate) fn endpoint_slice(
        &mut self,
        service: &str,
        endpoints: Vec<SliceEndpoint>,
        ports: &[TestPort],
    ) -> &mut Self {
        let service = key(service);
        let ports =
            ports.iter().map(|port| SlicePort { name: port.0.into(), port: Some(port.2), transport: Transport::Tcp });
        self.upsert(Fact::EndpointSlice(EndpointSlice {
            key: ObjectKey { namespace: service.namespace.clone(), name: format!("{}-slice", service.name).into() },
            service: Some(service.name),
            endpoints: endpoints
                .into_iter()
                .map(|endpoint| with_short_pod_name(endpoint, &service.namespace))
                .collect(),
            ports: ports.collect(),
        }))
    }

    pub(crate) fn endpoint(&self, pod: &str) -> SliceEndpoint {
        endpoint(&self.pods[pod])
    }

    /// Sets the mTLS mode of a namespace.
    pub(crate) fn mtls_mode(&mut self, namespace: &str, mode: MtlsMode) -> &mut Self {
        self.peer_authentication(&format!("{namespace}/default"), None, mode, &[])
    }

    /// Adds a PeerAuthentication for the pods with this `app` label. If `app` is `None`, the policy applies to all pods
    /// of the namespace.
    pub(crate) fn peer_authentication(
        &mut self,
        name: &str,
        app: Option<&str>,
        mode: MtlsMode,
        ports: &[(u16, MtlsMode)],
    ) -> &mut Self {
        let created = self.next_creation_time();
        self.upsert(Fact::PeerAuthentication(PeerAuthentication {
            key: key(name),
            manager: None,
            created,
            selector: app.map(app_label),
            mode,
            port_level: ports.to_vec(),
        }))
    }

    pub(crate) fn change_config(&mut self, change: impl FnOnce(&mut MeshConfig)) -> &mut Self {
        let mut config = MeshConfig::default();
        change(&mut config);
        self.upsert(config_map("default", config))
    }

    pub(crate) fn registry_only(&mut self) -> &mut Self {
        self.change_config(|config| config.outbound = OutboundPolicy::RegistryOnly)
    }

    pub(crate) fn destination_rule(&mut self, name: &str, host: &str, mode: ClientTlsMode) -> &mut Self {
        self.destination_rule_with(name, host, |rule| {
            rule.traffic_policy = Some(TrafficPolicy { tls: Some(tls(mode)), ..TrafficPolicy::default() });
        })
    }

    pub(crate) fn destination_rule_with(
        &mut self,
        name: &str,
        host: &str,
        change: impl FnOnce(&mut DestinationRule),
    ) -> &mut Self {
        let mut rule = DestinationRule {
            key: key(name),
            manager: None,
            created: self.next_creation_time(),
            host: host.into(),
            export_to: None,
            workload_selector: None,
            traffic_policy: None,
            subsets: Vec::new(),
        };
        change(&mut rule);
        self.upsert(Fact::DestinationRule(rule))
    }

    pub(crate) fn service_entry(
        &mut self,
        name: &str,
        port: (u16, &str),
        change: impl FnOnce(&mut ServiceEntry),
    ) -> &mut Self {
        let mut entry = ServiceEntry {
            allocated: None,
            key: key(name),
            created: self.next_creation_time(),
            hosts: vec![format!("{}.ext", key(name).name).into()],
            addresses: Vec::new(),
            ports: vec![IstioPort { number: port.0, protocol: port.1.into(), name: "p".into(), target: None }],
            resolution: ServiceEntryResolution::Static,
            location: ServiceEntryLocation::MeshExternal,
            endpoints: vec![WorkloadEntry {
                address: "10.9.9.9".into(),
                ports: Vec::new(),
                labels: Labels::default(),
                service_account: None,
            }],
            workload_selector: None,
            export_to: None,
            subject_alt_names: Vec::new(),
            waypoint: None,
        };
        change(&mut entry);
        self.upsert(Fact::ServiceEntry(entry))
    }

    pub(crate) fn sidecar(&mut self, name: &str, change: impl FnOnce(&mut Sidecar)) -> &mut Self {
        let mut sidecar = Sidecar {
            key: key(name),
            manager: None,
            created: self.next_creation_time(),
            workload_selector: None,
            ingress: Vec::new(),
            inbound_pools: Vec::new(),
            egress: Vec::new(),
            outbound: None,
        };
        change(&mut sidecar);
        self.upsert(Fact::Sidecar(sidecar))
    }

    pub(crate) fn virtual_service(
        &mut self,
        name: &str,
        hosts: &[&str],
        change: impl FnOnce(&mut VirtualService),
    ) -> &mut Self {
        let mut service = VirtualService {
            manager: None,
            key: key(name),
            created: self.next_creation_time(),
            hosts: hosts.iter().map(|host| Name::from(*host)).collect(),
            gateways: Vec::new(),
            export_to: None,
            http: Vec::new(),
            tls: Vec::new(),
            tcp: Vec::new(),
        };
        change(&mut service);
        self.upsert(Fact::VirtualService(service))
    }

    pub(crate) fn walk(&self, from: &str, to: &str, sends: ClientBytes) -> Vec<Outcome> {
        walk(&self.index, &call(from, to, sends), Ktime(2))
    }

    /// Returns the only outcome of a call.
    #[track_caller]
    pub(crate) fn walk_one(&self, from: &str, to: &str, sends: ClientBytes) -> Outcome {
        let mut outcomes = self.walk(from, to, sends);
        assert_eq!(outcomes.len(), 1, "{outcomes:#?}");
        outcomes.remove(0)
    }

    #[track_caller]
    pub(crate) fn reason(&self, from: &str, to: &str, sends: ClientBytes) -> Reason {
        self.walk_one(from, to, sends).reason
    }

    #[track_caller]
    pub(crate) fn causes(&self, from: &str, to: &str, sends: ClientBytes) -> (Reason, Vec<Cause>) {
        let outcome = self.walk_one(from, to, sends);
        (outcome.reason, outcome.causes.to_vec())
    }

    #[track_caller]
    pub(crate) fn security(&self, from: &str, to: &str, sends: ClientBytes) -> (Reason, Security) {
        let outcome = self.walk_one(from, to, sends);
        (outcome.reason, outcome.security)
    }

    fn next_creation_time(&mut self) -> Timestamp {
        self.created += 1;
        Timestamp(self.created)
    }
}

pub(crate) fn call(from: &str, to: &str, sends: ClientBytes) -> Call {
    let from = from.parse().map_or_else(|_| CallSource::Pod(key(from)), CallSource::Ip);
    let to: std::net::SocketAddr = to.parse().expect("`to` is ip:port");
    Call {
        from,
        to: Endpoint::new(to.ip(), to.port()),
        sends,
        uid: None,
        request: Some(std::sync::Arc::default()),
        circumstances: Circumstances::default(),
    }
}

pub(crate) fn http(host: &str) -> ClientBytes {
    ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(host.into())) }
}

pub(crate) fn client_hello(sni: &str) -> ClientBytes {
    ClientBytes::Tls { sni: MaybeKnown::Known(Some(sni.into())), alpn: SmallVec::new() }
}

pub(crate) fn key(name: &str) -> ObjectKey {
    let (namespace, name) = name.split_once('/').expect("a name is namespace/name");
    ObjectKey { namespace: namespace.into(), name: name.into() }
}

pub(crate) fn addr(ip: &str) -> std::net::IpAddr {
    ip.parse().expect("an ip")
}

pub(crate) fn app_label(app: &str) -> Labels {
    [(Name::from("app"), Name::from(app))].into_iter().collect()
}

pub(crate) fn tls(mode: ClientTlsMode) -> ClientTls {
    ClientTls { needs_secret: false, mode, sni: None, subject_alt_names: Vec::new() }
}

pub(crate) fn destination(host: &str, port: Option<u16>) -> RouteDestination {
    RouteDestination { host: host.into(), port, subset: None, weight: 0 }
}

pub(crate) fn route(destination: RouteDestination) -> HttpRoute {
    HttpRoute {
        abort: None,
        name: "".into(),
        matches: Vec::new(),
        route: vec![destination],
        response: None,
        effects: None,
        timeouts: RouteTimeouts::default(),
        delegate: None,
    }
}

pub(crate) fn config_map(revision: &str, config: MeshConfig) -> Fact {
    Fact::MeshConfig(MeshConfigMap::of_revision(revision, config))
}

/// Returns an AuthorizationPolicy with one rule, which matches the clients in `client_namespace`. If `client_namespace`
/// is `None`, the rule matches all clients.
pub(crate) fn authorization(name: &str, action: AuthorizationAction, client_namespace: Option<&str>) -> Fact {
    let condition = |namespace: &str| AttributeMatch {
        attribute: Attribute::SourceNamespace,
        values: vec![namespace.into()],
        not_values: Vec::new(),
    };
    let from = client_namespace.into_iter().map(|namespace| vec![condition(namespace)]).collect();
    Fact::AuthorizationPolicy(AuthorizationPolicy {
        key: key(name),
        selector: None,
        targets: Vec::new(),
        action,
        dry_run: false,
        rules: vec![AuthorizationRule { from, ..AuthorizationRule::default() }],
    })
}

fn pod(name: &str, ip: &str, created: Timestamp) -> Pod {
    let key = key(name);
    let app = key.name.split('-').next().unwrap_or_default().to_owned();
    Pod {
        uid: PodUid::from(&*format!("{name}@{ip}")),
        created,
        gone: false,
        ready: true,
        lifecycle: None,
        ips: [addr(ip)].into_iter().collect(),
        node: "node".into(),
        host_network: false,
        labels: app_label(&app),
        workload: Workload { kind: "Pod".into(), name: key.name.clone() },
        enrolment: std::sync::Arc::new(Enrolment::Sidecar(SidecarProxy {
            version: Some("1.30.3".into()),
            revision: Some("default".into()),
            capture: CaptureRules {
                mode: InterceptionMode::Redirect,
                outbound_port: 15001,
                inbound_port: 15006,
                proxy_uids: [1337].into(),
                include_outbound_ranges: Selection::All,
                exclude_outbound_ranges: Vec::new(),
                include_outbound_ports: Vec::new(),
                exclude_outbound_ports: Vec::new(),
                include_inbound_ports: Selection::All,
                exclude_inbound_ports: vec![15090, 15021, 15020],
            },
        })),
        tls_mode_istio: true,
        template: std::sync::Arc::default(),
        key,
    }
}

fn service_port(port: &TestPort) -> ServicePort {
    ServicePort {
        name: port.0.into(),
        port: port.1,
        target: TargetPort::Number(port.2),
        node_port: None,
        transport: Transport::Tcp,
        app_protocol: None,
    }
}

fn endpoint(pod: &Pod) -> SliceEndpoint {
    SliceEndpoint {
        address: pod.ips[0],
        ready: true,
        terminating: false,
        is_draining: false,
        pod: Some(pod.key.to_string().into()),
    }
}

/// Shortens the pod's name from `namespace/name` to `name` if the pod is in the namespace of the EndpointSlice.
/// tracer-kube does the same.
fn with_short_pod_name(endpoint: SliceEndpoint, namespace: &str) -> SliceEndpoint {
    let shorten = |pod: Name| match pod.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('/')) {
        Some(name) => name.into(),
        None => pod,
    };
    SliceEndpoint { pod: endpoint.pod.map(shorten), ..endpoint }
}
