//! Tests the index of the facts. The index must know which pod owned an address at a given time, and its content must
//! not depend on the order of changes.

use crate::mesh::{Mesh, addr, app_label, authorization, call, config_map, destination, http, key, route, tls};
use smallvec::SmallVec;
use std::net::IpAddr;
use std::time::Duration;
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::index::{AddressOwner, FactRequest, Index};
use tracer_istio::mesh::index::{Attribution, UnknownReason};
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::Reason;
use tracer_istio::walk::outcome::ClientBytes;

fn at(seconds: u64) -> Ktime {
    Ktime(0) + Duration::from_secs(seconds)
}

/// Returns the pod `app/a` with the address 10.0.0.5.
fn pod(uid: &str, created: u32, gone: bool) -> Pod {
    let mut mesh = Mesh::new();
    mesh.pod_with("app/a", "10.0.0.5", |pod| {
        (pod.uid, pod.created, pod.gone) = (uid.into(), Timestamp(created), gone);
    });
    mesh.index.pod(&key("app/a")).map(|pod| (**pod).clone()).expect("app/a is there")
}

fn named(name: &str, pod: Pod) -> Pod {
    Pod { key: key(name), ..pod }
}

fn upsert(index: &mut Index, time: Ktime, pod: Pod) {
    index.apply(time, &Delta::Upsert(Box::new(Fact::Pod(pod))));
}

fn resolve_owner(index: &Index, time: Ktime) -> String {
    match index.resolve(addr("10.0.0.5"), time) {
        Attribution::Pod(identity) => format!("pod {}", identity.pod),
        Attribution::Tombstone(identity) => format!("tombstone {}", identity.pod),
        other => format!("{other:?}"),
    }
}

fn synced() -> Index {
    let mut index = Index::new();
    for kind in [Kind::Pod, Kind::Service, Kind::Node] {
        index.apply(at(0), &Delta::Synced(kind));
    }
    index
}

#[test]
fn finds_the_owner_of_an_address_at_a_given_time() {
    let mut index = synced();
    upsert(&mut index, at(10), named("app/a", pod("1", 10, false)));
    index.apply(at(20), &Delta::Remove(Kind::Pod, key("app/a")));
    upsert(&mut index, at(30), named("app/b", pod("2", 30, false)));
    for (seconds, expected) in [(15, "pod app/a"), (25, "tombstone app/a"), (29, "tombstone app/a"), (31, "pod app/b")]
    {
        assert_eq!(resolve_owner(&index, at(seconds)), expected, "{seconds} s");
    }
}

#[test]
fn a_pod_already_owned_its_address_shortly_before_it_was_reported() {
    let mut index = synced();
    upsert(&mut index, at(10), pod("1", 10, false));
    assert_eq!(resolve_owner(&index, at(9)), "pod app/a");
}

#[test]
fn keeps_a_tombstone_for_five_minutes() {
    let mut index = synced();
    upsert(&mut index, at(10), pod("1", 10, false));
    index.apply(at(20), &Delta::Remove(Kind::Pod, key("app/a")));
    assert_eq!(resolve_owner(&index, at(319)), "tombstone app/a");
    assert_eq!(resolve_owner(&index, at(321)), "External");
    index.expire(at(321));
    assert_eq!(resolve_owner(&index, at(25)), "External");
}

#[test]
fn keeps_a_limited_number_of_former_owners_of_a_reused_address() {
    for (successors, is_kept) in [(1, true), (16, false)] {
        let mut index = synced();
        upsert(&mut index, at(10), pod("first", 10, false));
        index.apply(at(20), &Delta::Remove(Kind::Pod, key("app/a")));
        for n in 0..successors {
            upsert(&mut index, at(1000 + n), named("app/b", pod(&n.to_string(), 1000, false)));
        }
        assert_eq!(resolve_owner(&index, at(15)) == "pod app/a", is_kept, "{successors}");
    }
}

/// Two watches can report the same pod: the watch of its node and the watch of its namespace. If one watch lags behind,
/// the index can get an old version of the pod, without an address, and then the current version again.
#[test]
fn only_a_live_pod_gets_its_address_back() {
    for (is_deleted, expected) in [(false, "pod app/a"), (true, "tombstone app/a")] {
        let mut index = synced();
        upsert(&mut index, at(10), pod("1", 10, false));
        if is_deleted {
            index.apply(at(11), &Delta::Remove(Kind::Pod, key("app/a")));
        }
        upsert(&mut index, at(12), Pod { ips: std::iter::empty::<IpAddr>().collect(), ..pod("1", 10, false) });
        upsert(&mut index, at(13), pod("1", 10, false));
        assert_eq!(resolve_owner(&index, at(14)), expected);
    }
}

#[test]
fn removes_the_unread_values_of_a_namespace_that_is_no_longer_watched() {
    let mut index = synced();
    index.read_on_demand("n1".into());
    let slice = EndpointSlice { key: key("app/web-1"), service: None, endpoints: [].into(), ports: [].into() };
    let own = Pod { node: "n1".into(), ..pod("1", 1, false) };
    let foreign = Pod { node: "n2".into(), ..named("app/b", pod("2", 2, false)) };
    for fact in [Fact::EndpointSlice(slice), Fact::Pod(own), Fact::Pod(foreign)] {
        let unread = UnreadObject {
            object: "object".into(),
            values: vec![UnreadValue { field: "spec".into(), value: "".into(), why: "is odd".into() }],
            ..UnreadObject::default()
        };
        index.apply(at(1), &Delta::UpsertPartly(Box::new(fact), unread));
    }
    index.apply(at(2), &Delta::OnDemand(OnDemandChange::NamespaceForgotten("app".into())));
    assert_eq!([Kind::EndpointSlice, Kind::Pod].map(|kind| index.unread_objects(kind).len()), [0, 1]);
}

#[test]
fn prefers_a_live_pod_to_a_failed_one() {
    let mut index = synced();
    upsert(&mut index, at(0), pod("1", 10, true));
    assert_eq!(resolve_owner(&index, at(1)), "tombstone app/a");
    upsert(&mut index, at(0), named("app/b", pod("2", 5, false)));
    assert_eq!(resolve_owner(&index, at(1)), "pod app/b");
}

#[test]
fn distinguishes_pods_with_the_same_name() {
    let mut index = synced();
    upsert(&mut index, at(10), pod("1", 10, false));
    upsert(&mut index, at(20), Pod { ips: [addr("10.0.0.6")].into_iter().collect(), ..pod("2", 20, false) });
    assert_eq!(resolve_owner(&index, at(25)), "tombstone app/a");
    assert!(matches!(index.address_owner(addr("10.0.0.6"), at(25)), AddressOwner::Pod(_)));
}

#[test]
fn prefers_the_younger_of_two_pods_with_one_address() {
    let mut index = Index::new();
    upsert(&mut index, at(0), named("app/a", pod("1", 10, false)));
    upsert(&mut index, at(0), named("app/b", pod("2", 20, false)));
    assert_eq!(resolve_owner(&index, at(1)), "pod app/b");
    upsert(&mut index, at(0), named("app/c", pod("3", 20, false)));
    assert_eq!(resolve_owner(&index, at(1)), format!("{:?}", Attribution::Unknown(UnknownReason::AddressNotUnique)));
}

#[test]
fn explains_why_an_address_has_no_pod() {
    let unknown = |reason| format!("{:?}", Attribution::Unknown(reason));
    let mut index = Index::new();
    assert_eq!(resolve_owner(&index, at(1)), unknown(UnknownReason::FactsNotSynced));
    index = synced();
    assert_eq!(resolve_owner(&index, at(1)), "External");
    let node = Node {
        name: "n1".into(),
        addresses: [addr("192.168.0.1")].into(),
        pod_cidrs: ["10.0.0.0/24".parse().unwrap()].into(),
        kubelet_minor: None,
        locality: None,
    };
    index.apply(at(1), &Delta::Upsert(Box::new(Fact::Node(node.clone()))));
    assert_eq!(resolve_owner(&index, at(1)), unknown(UnknownReason::PodNotSeenYet));
    assert_eq!(index.resolve(addr("192.168.0.1"), at(1)), Attribution::Node("n1".into()));
    index.apply(at(2), &Delta::Remove(Kind::Node, ObjectKey { namespace: "".into(), name: "n1".into() }));
    assert_eq!(resolve_owner(&index, at(2)), "External");
    assert_eq!(index.resolve(addr("192.168.0.1"), at(2)), Attribution::External);
}

/// If the owner of an address is unknown, the index requests the pod with this address. Usually, the pod runs on the
/// node whose pod CIDR contains the address, so the request names this node.
///
/// But some CNI plugins, such as Calico, ignore the pod CIDRs. In the second case of this test, a pod on `n1` has an
/// address in the pod CIDR of `n2`. Once the index knows such a pod, it no longer trusts the pod CIDRs, and its
/// requests name no node.
#[test]
fn looks_a_pod_up_by_its_address_if_the_cluster_ignores_pod_cidrs() {
    for (own_pod, node) in [("10.0.1.7", Some("n2")), ("10.0.2.7", None)] {
        let mut index = synced();
        index.read_on_demand("n1".into());
        for (name, cidr) in [("n1", "10.0.1.0/24"), ("n2", "10.0.2.0/24")] {
            let node = Node {
                name: name.into(),
                addresses: SmallVec::new(),
                pod_cidrs: [cidr.parse().unwrap()].into(),
                kubelet_minor: None,
                locality: None,
            };
            index.apply(at(1), &Delta::Upsert(Box::new(Fact::Node(node))));
        }
        upsert(
            &mut index,
            at(1),
            Pod { node: "n1".into(), ips: [addr(own_pod)].into_iter().collect(), ..pod("1", 1, false) },
        );
        index.resolve(addr("10.0.2.9"), at(2));
        let request = FactRequest::Address { ip: addr("10.0.2.9"), node: node.map(Name::from) };
        assert_eq!(index.take_requests(), [request].into(), "{own_pod}");
    }
}

/// A relist reports a new node before it reports the deletion of the old node. If both nodes have the same addresses,
/// the deletion must not remove these addresses from the index.
#[test]
fn a_new_node_keeps_the_addresses_of_its_predecessor() {
    let mut index = synced();
    for name in ["old", "new"] {
        let (addresses, pod_cidrs) = ([addr("192.168.0.1")].into(), ["10.0.0.0/24".parse().unwrap()].into());
        let node = Node { name: name.into(), addresses, pod_cidrs, kubelet_minor: None, locality: None };
        index.apply(at(1), &Delta::Upsert(Box::new(Fact::Node(node))));
    }
    index.apply(at(2), &Delta::Remove(Kind::Node, ObjectKey { namespace: "".into(), name: "old".into() }));
    assert_eq!(index.resolve(addr("192.168.0.1"), at(2)), Attribution::Node("new".into()));
    assert_eq!(resolve_owner(&index, at(2)), format!("{:?}", Attribution::Unknown(UnknownReason::PodNotSeenYet)));
}

#[test]
fn attributes_cluster_ips_to_services_and_node_addresses_to_nodes() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &[]);
    mesh.pod_with("app/on-node", "192.168.0.7", |pod| (pod.host_network, pod.node) = (true, "n7".into()));
    assert_eq!(mesh.index.resolve(addr("10.96.0.1"), at(1)), Attribution::Service(key("app/web")));
    assert_eq!(mesh.index.resolve(addr("192.168.0.7"), at(1)), Attribution::Node("n7".into()));
}

#[test]
fn reports_a_call_to_a_tombstone_as_stale_pod_ip() {
    let mut mesh = Mesh::strict();
    mesh.pod_with("app/gone-0", "10.0.0.8", |pod| pod.gone = true);
    for from in ["app/client", "legacy/plain"] {
        assert_eq!(mesh.reason(from, "10.0.0.8:9000", ClientBytes::Other), Reason::StalePodIp, "{from}");
    }
    mesh.registry_only();
    assert_eq!(mesh.reason("app/client", "10.0.0.8:9000", ClientBytes::Other), Reason::Blackhole);
}

#[test]
fn changes_the_generation_only_with_the_facts() {
    let mut mesh = Mesh::strict();
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 80)], &["app/db-0"]).destination_rule(
        "app/web",
        "web",
        ClientTlsMode::Disable,
    );
    let generation = mesh.index.generation();
    let pod = mesh.index.pod(&key("app/db-0")).map(|pod| (**pod).clone()).expect("it is there");
    mesh.upsert(Fact::Pod(pod.clone()));
    assert_eq!(mesh.index.generation(), generation, "the fact has not changed");
    mesh.upsert(Fact::Pod(Pod { tls_mode_istio: false, ..pod }));
    assert_ne!(mesh.index.generation(), generation);
    let generation = mesh.index.generation();
    mesh.index.apply(at(1), &Delta::Remove(Kind::Pod, key("app/nobody")));
    assert_eq!(mesh.index.generation(), generation, "there is no such pod");
}

#[test]
fn does_not_depend_on_the_order_of_changes() {
    let deltas = every_kind();
    let explain_call = |index: &Index| {
        let call = call("app/client", "10.0.0.2:9200", http("web.example.com"));
        tracer_istio::walk::explain(index, &call, at(9))
    };
    let apply = |order: &[usize]| {
        let mut index = Index::new();
        for n in order {
            index.apply(at(1), &deltas[*n]);
        }
        index
    };
    let forward: Vec<usize> = (0..deltas.len()).collect();
    let expected = explain_call(&apply(&forward));
    assert_eq!(expected[0].reason, Reason::HostBalanced, "{expected:#?}");
    for turn in 1..deltas.len() {
        let mut order = forward.clone();
        order.rotate_left(turn);
        assert_eq!(explain_call(&apply(&order)), expected, "rotated by {turn}");
        order.reverse();
        assert_eq!(explain_call(&apply(&order)), expected, "rotated by {turn}, reversed");
    }
}

#[test]
fn is_empty_after_all_objects_are_removed() {
    let mut index = Index::new();
    let deltas = every_kind();
    for delta in &deltas {
        index.apply(at(1), delta);
    }
    for delta in &deltas {
        let Delta::Upsert(fact) = delta else { continue };
        assert!(index.count_objects(fact.kind()) > 0, "{:?}", fact.kind());
        index.apply(at(2), &Delta::Remove(fact.kind(), fact.key()));
    }
    for delta in &deltas {
        let Delta::Upsert(fact) = delta else { continue };
        assert_eq!(index.count_objects(fact.kind()), 0, "{:?}", fact.kind());
    }
    let outcomes = tracer_istio::walk::walk(&index, &call("app/client", "10.96.0.1:9200", http("web")), at(3));
    assert_eq!(outcomes[0].reason, Reason::NotInMesh);
}

/// Returns at least one object of every kind. With these objects, `app/client` can call the Service `app/web`.
fn every_kind() -> Vec<Delta> {
    let mut mesh = Mesh::new();
    let base = |name: &str, ip: &str| {
        let mut mesh = Mesh::new();
        mesh.pod(name, ip);
        mesh.index.pod(&key(name)).map(|pod| (**pod).clone()).expect("it is there")
    };
    mesh.pod("app/db-0", "10.0.0.2");
    let endpoint = mesh.endpoint("app/db-0");
    let port = ServicePort {
        name: "http".into(),
        port: 9200,
        target: TargetPort::Number(9200),
        node_port: None,
        transport: Transport::Tcp,
        app_protocol: None,
    };
    let facts = vec![
        Fact::Namespace(Namespace { name: "app".into(), labels: Labels::default() }),
        Fact::Node(Node {
            name: "n1".into(),
            addresses: [addr("192.168.0.1")].into(),
            pod_cidrs: SmallVec::new(),
            kubelet_minor: None,
            locality: None,
        }),
        Fact::Pod(base("app/client", "10.0.0.1")),
        Fact::Pod(base("app/db-0", "10.0.0.2")),
        Fact::Service(Service {
            key: key("app/web"),
            created: Timestamp(3),
            kind: ServiceKind::ClusterIp([addr("10.96.0.1")].into()),
            ports: vec![port],
            selector: Labels::default(),
            export_to: None,
            waypoint: None,
            publish_not_ready: false,
            prefers_near_endpoints: false,
            manager: None,
        }),
        Fact::EndpointSlice(EndpointSlice {
            key: key("app/web-1"),
            service: Some("web".into()),
            endpoints: [endpoint].into(),
            ports: [SlicePort { name: "http".into(), port: Some(9200), transport: Transport::Tcp }].into(),
        }),
        config_map("default", MeshConfig::default()),
        Fact::PeerAuthentication(PeerAuthentication {
            key: key("app/default"),
            manager: None,
            created: Timestamp(4),
            selector: None,
            mode: MtlsMode::Strict,
            port_level: Vec::new(),
        }),
        Fact::DestinationRule(DestinationRule {
            key: key("app/web"),
            manager: None,
            created: Timestamp(5),
            host: "web".into(),
            export_to: None,
            workload_selector: None,
            traffic_policy: Some(TrafficPolicy {
                tls: Some(tls(ClientTlsMode::IstioMutual)),
                ..TrafficPolicy::default()
            }),
            subsets: Vec::new(),
        }),
        Fact::ServiceEntry(ServiceEntry {
            allocated: None,
            key: key("app/ext"),
            created: Timestamp(6),
            hosts: vec!["ext.org".into()],
            addresses: vec!["10.50.0.1/32".parse().expect("a range")],
            ports: vec![IstioPort { number: 9200, protocol: "HTTP".into(), name: "http".into(), target: None }],
            resolution: ServiceEntryResolution::Static,
            location: ServiceEntryLocation::MeshExternal,
            endpoints: vec![WorkloadEntry {
                address: "10.50.0.2".into(),
                ports: Vec::new(),
                labels: Labels::default(),
                service_account: None,
            }],
            workload_selector: Some(app_label("x")),
            export_to: None,
            subject_alt_names: Vec::new(),
            waypoint: None,
        }),
        Fact::Sidecar(Sidecar {
            key: key("app/default"),
            manager: None,
            created: Timestamp(7),
            workload_selector: None,
            ingress: Vec::new(),
            inbound_pools: Vec::new(),
            egress: Vec::new(),
            outbound: None,
        }),
        Fact::VirtualService(VirtualService {
            manager: None,
            key: key("app/web"),
            created: Timestamp(8),
            hosts: vec!["web".into(), "web.example.com".into(), "*.wild.org".into()],
            gateways: Vec::new(),
            export_to: None,
            http: vec![route(destination("web", None))],
            tls: Vec::new(),
            tcp: Vec::new(),
        }),
        authorization("app/allow", AuthorizationAction::Allow, None),
        Fact::ControlPlane(ControlPlane::with_defaults("canary".into())),
        Fact::WorkloadEntry(ExternalWorkload {
            key: key("app/vm"),
            entry: WorkloadEntry {
                address: "10.9.0.1".into(),
                ports: Vec::new(),
                labels: app_label("x"),
                service_account: None,
            },
        }),
        Fact::HTTPRoute(gateway_route("app/http", GatewayRouteRules::Http(vec![GatewayHttpRule::default()]))),
        Fact::GRPCRoute(gateway_route("app/grpc", GatewayRouteRules::Http(vec![GatewayHttpRule::default()]))),
        Fact::TCPRoute(gateway_route("app/tcp", GatewayRouteRules::Tcp(vec![Vec::new()]))),
        Fact::TLSRoute(gateway_route("app/tls", GatewayRouteRules::Tls(Vec::new()))),
        Fact::RequestAuthentication(RequestAuthentication {
            key: key("app/jwt"),
            selector: None,
            targets: Vec::new(),
            rules: Vec::new(),
        }),
        Fact::EnvoyFilter(EnvoyFilter {
            key: key("app/filter"),
            selector: None,
            targets: Vec::new(),
            patches: Vec::new(),
        }),
        Fact::WasmPlugin(WasmPlugin {
            key: key("app/wasm"),
            selector: None,
            targets: Vec::new(),
            is_network_filter: false,
            is_before_policies: false,
            traffic: Vec::new(),
        }),
        Fact::TrafficExtension(WasmPlugin {
            key: key("app/lua"),
            selector: None,
            targets: Vec::new(),
            is_network_filter: false,
            is_before_policies: false,
            traffic: Vec::new(),
        }),
        Fact::BackendTLSPolicy(BackendTlsPolicy {
            key: key("app/tls"),
            created: Timestamp::default(),
            targets: Vec::new(),
            tls: ClientTls {
                mode: ClientTlsMode::Simple,
                sni: None,
                subject_alt_names: Vec::new(),
                needs_secret: false,
            },
            authority: None,
            is_unresolved: false,
        }),
        Fact::ProxyConfig(ProxyConfig { key: key("app/proxies"), selector: None }),
        Fact::RevisionTag(InjectionWebhook {
            name: "tag".into(),
            tag: Some("prod".into()),
            revision: "canary".into(),
            selectors: Vec::new(),
        }),
    ];
    facts
        .into_iter()
        .chain(crate::network_policy::one_of_each_kind())
        .chain(crate::network_policy::one_config_of_each_kind())
        .map(|fact| Delta::Upsert(Box::new(fact)))
        .collect()
}

/// Returns a route for the Service `app/web`.
fn gateway_route(name: &str, rules: GatewayRouteRules) -> GatewayRoute {
    let parent = RouteParent { kind: RouteParentKind::Service, key: key("app/web"), port: None };
    GatewayRoute {
        key: key(name),
        created: Timestamp(9),
        parents: vec![parent],
        gateways: Vec::new(),
        hostnames: Vec::new(),
        manager: None,
        rules,
    }
}

#[test]
fn the_name_of_a_pod_and_its_pod_name_label_share_one_copy() {
    const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
    let mut mesh = Mesh::new();
    mesh.pod_with("app/db-0", "10.0.0.5", |pod| {
        pod.labels = [(POD_NAME.into(), "db-0".into())].into_iter().collect();
    });
    let pod = mesh.index.pod(&key("app/db-0")).expect("app/db-0 is there");
    assert!(Name::ptr_eq(&pod.key.name, pod.labels.get(POD_NAME).expect("its label")));
}

#[test]
fn a_process_of_the_node_is_the_node_even_without_pod_cidrs() {
    use tracer_istio::net::{CgroupId, CgroupOwner, SocketOrigin};
    let mut index = Index::default();
    index.read_on_demand("n1".into());
    for kind in [Kind::Node, Kind::Pod, Kind::Service] {
        index.apply(at(1), &Delta::Synced(kind));
    }
    index.set_cgroup_owner(&CgroupOwner { at: at(1), cgroup: CgroupId(7), pod: None });
    // The first address waits for a look-up, and the second one is public.
    for ip in [addr("10.128.0.2"), addr("203.0.114.1")] {
        let owner = |cgroup| index.socket_owner(SocketOrigin { ip, mark: 0, cgroup: CgroupId(cgroup) }, at(2));
        assert!(matches!(owner(7), AddressOwner::Node(node) if *node == "n1"), "{ip}");
        assert!(!matches!(owner(8), AddressOwner::Node(_)), "{ip}");
    }
}
