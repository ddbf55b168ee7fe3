//! Tests how `impact` applies a change to the facts, and which effect it finds for a call.

use crate::mesh::{Mesh, TestPort, addr, app_label, call, http, key};
use tracer_istio::impact::{
    CallPrediction, ChangedFacts, DistinctConnection, Effect, ObjectAction, Peer, StrictPlan, TrackedCall,
    UnresolvedPeer, WorkloadPods, find_strict_plan, restore_ended_pods,
};
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::index::DataplaneMode;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::{Class, Reason};
use tracer_istio::walk::outcome::{Call, CallSource, ClientBytes};

const AT: Ktime = Ktime(2);

fn policy(name: &str, mode: MtlsMode) -> Fact {
    let (created, selector, port_level) = (Timestamp::default(), None, Vec::new());
    Fact::PeerAuthentication(PeerAuthentication { key: key(name), created, selector, mode, port_level, manager: None })
}

fn service(name: &str, kind: ServiceKind, port: &str, app: &str) -> Fact {
    Fact::Service(Service {
        key: key(name),
        created: Timestamp::default(),
        kind,
        ports: vec![ServicePort {
            name: port.into(),
            port: 9300,
            target: TargetPort::Number(9300),
            node_port: None,
            transport: Transport::Tcp,
            app_protocol: None,
        }],
        selector: app_label(app),
        export_to: None,
        waypoint: None,
        publish_not_ready: false,
        prefers_near_endpoints: false,
        manager: None,
    })
}

/// Returns a mesh with the headless Service `data/db` and two clients. `shop/web-0` has a sidecar, and `shop/job-0` has
/// none.
fn mesh() -> Mesh {
    let mut mesh = Mesh::new();
    mesh.pod("shop/web-0", "10.0.0.1").pod("data/db-0", "10.0.0.2").plain_pod("shop/job-0", "10.0.0.3");
    mesh.service("data/db", ServiceKind::Headless, &[("port", 9300)], &["data/db-0"], |service| {
        service.selector = app_label("db");
    });
    mesh
}

fn apply(fact: Fact) -> Delta {
    Delta::Upsert(Box::new(fact))
}

/// Evaluates a change for one call. Returns the effect on the call, the reason in the call's verdict after the change,
/// and the action for each object in the change, such as `ObjectAction::Created`.
#[track_caller]
fn impact(mesh: &mut Mesh, change: &[Delta], call: &Call) -> (Effect, Option<Reason>, Vec<ObjectAction>) {
    let before = CallPrediction::new(&mesh.index, call, AT);
    let changed = ChangedFacts::new(&mut mesh.index, change, AT).expect("a valid change");
    let after = changed.predict(call);
    let actions = changed.objects().iter().map(|object| object.action).collect();
    drop(changed);
    assert_eq!(CallPrediction::new(&mesh.index, call, AT), before, "the facts are restored");
    (Effect::between(&before, &after), after.verdict.reason, actions)
}

/// Returns the plan that makes the namespace `data` STRICT, and keeps these calls working.
fn plan_strict(mesh: &mut Mesh, calls: &[Call]) -> StrictPlan {
    let track = |call: &Call| {
        let mut tracked = TrackedCall::new(&mesh.index, call.clone(), AT);
        tracked.works = true;
        tracked
    };
    let calls: Vec<TrackedCall> = calls.iter().map(track).collect();
    find_strict_plan(&mut mesh.index, &"data".into(), &calls.iter().collect::<Vec<_>>(), AT)
}

#[test]
fn compares_calls_before_and_after_a_policy() {
    let mut mesh = mesh();
    let strict = [apply(policy("data/default", MtlsMode::Strict))];
    let by_job = call("shop/job-0", "10.0.0.2:9300", http("db.data"));
    assert_eq!(
        impact(&mut mesh, &strict, &by_job),
        (Effect::Breaks, Some(Reason::PlaintextToStrict), vec![ObjectAction::Created])
    );
    let by_web = call("shop/web-0", "10.0.0.2:9300", http("db.data"));
    assert_eq!(impact(&mut mesh, &strict, &by_web).0, Effect::None);
    mesh.mtls_mode("data", MtlsMode::Disable);
    assert_eq!(impact(&mut mesh, &strict, &by_web).0, Effect::Encrypts);
}

/// As soon as a label of a pod or of its namespace requests ambient mode, istio-cni redirects the pod's traffic to
/// ztunnel. The pod needs no restart.
#[test]
fn labels_enrol_running_pods_in_ambient_mode() {
    let mode = |mode: &str| [("istio.io/dataplane-mode".into(), mode.into())].into_iter().collect::<Labels>();
    let namespace = |labels| apply(Fact::Namespace(Namespace { name: "legacy".into(), labels }));
    let mut mesh = Mesh::new();
    mesh.plain_pod("legacy/client-0", "10.0.0.8").plain_pod("legacy/server-0", "10.0.0.9");
    mesh.pod_with("legacy/outside-0", "10.0.0.10", |pod| {
        (pod.enrolment, pod.labels) = (Enrolment::None.into(), mode("none"));
    });
    let to_server = call("legacy/client-0", "10.0.0.9:8080", ClientBytes::Other);
    let from_outside = call("legacy/outside-0", "10.0.0.9:8080", ClientBytes::Other);
    let ambient = [namespace(mode("ambient"))];
    assert_eq!(impact(&mut mesh, &ambient, &to_server).0, Effect::Encrypts);
    assert_ne!(impact(&mut mesh, &ambient, &from_outside).0, Effect::Encrypts, "the pod's own label has priority");
    let strict = [namespace(mode("ambient")), apply(policy("legacy/strict", MtlsMode::Strict))];
    assert_eq!(impact(&mut mesh, &strict, &from_outside).0, Effect::Breaks);
    mesh.upsert(Fact::Namespace(Namespace { name: "legacy".into(), labels: mode("ambient") }));
    mesh.ambient_pod("legacy/client-0", "10.0.0.8").ambient_pod("legacy/server-0", "10.0.0.9");
    assert_eq!(impact(&mut mesh, &[namespace(mode("none"))], &to_server).0, Effect::Decrypts);
    let without_label = impact(&mut mesh, &[namespace(Labels::default())], &to_server).0;
    assert_eq!(without_label, Effect::None, "`kubectl apply` keeps a label that `kubectl label` has set");
}

#[test]
fn ignores_a_second_policy_because_the_older_one_applies() {
    let mut mesh = mesh();
    mesh.mtls_mode("data", MtlsMode::Permissive);
    let by_job = call("shop/job-0", "10.0.0.2:9300", http("db.data"));
    let younger = [apply(policy("data/a-younger-one", MtlsMode::Strict))];
    assert_eq!(impact(&mut mesh, &younger, &by_job).0, Effect::None);
    let same = [apply(policy("data/default", MtlsMode::Strict))];
    assert_eq!(impact(&mut mesh, &same, &by_job).2, [ObjectAction::Configured]);
    assert_eq!(
        impact(&mut mesh, &same, &by_job).0,
        Effect::Breaks,
        "the changed policy keeps its creation time, so it still applies"
    );
}

#[test]
fn computes_the_endpoint_slices_of_changed_services() {
    let mut mesh = mesh();
    let by_ip = call("shop/web-0", "10.0.0.2:9300", http("10.0.0.2"));
    let renamed = [apply(service("data/db", ServiceKind::ClusterIp([].into_iter().collect()), "http-es", "db"))];
    let (effect, reason, _) = impact(&mut mesh, &renamed, &by_ip);
    assert_eq!(
        (effect, reason),
        (Effect::Decrypts, Some(Reason::Passthrough)),
        "the manifest has no clusterIP, so the Service stays headless"
    );
    // The new Service has no EndpointSlice yet. `impact` finds the pods by the Service's selector.
    mesh.pod("data/cache-0", "10.0.0.4");
    let to_cache = call("shop/web-0", "10.0.0.4:9300", ClientBytes::Other);
    let new = [apply(service("data/cache", ServiceKind::Headless, "tcp", "cache"))];
    let (effect, reason, _) = impact(&mut mesh, &new, &to_cache);
    assert_eq!((effect, reason), (Effect::Encrypts, Some(Reason::HeadlessTcp)));
}

#[test]
fn resolves_named_target_ports_of_pods() {
    let mut mesh = mesh();
    let port = NamedPort { name: "transport".into(), number: 9300, transport: Transport::Tcp };
    mesh.pod_with("data/cache-0", "10.0.0.4", |pod| {
        pod.template = std::sync::Arc::new(PodTemplate { named_ports: [port].into(), ..PodTemplate::default() });
    });
    let Fact::Service(mut by_name) = service("data/cache", ServiceKind::Headless, "tcp", "cache") else {
        panic!("a Service")
    };
    by_name.ports[0].target = TargetPort::Name("transport".into());
    let to_cache = call("shop/web-0", "10.0.0.4:9300", ClientBytes::Other);
    let (effect, ..) = impact(&mut mesh, &[apply(Fact::Service(by_name.clone()))], &to_cache);
    assert_eq!(effect, Effect::Encrypts);
    by_name.ports[0].target = TargetPort::Name("other".into());
    let (effect, ..) = impact(&mut mesh, &[apply(Fact::Service(by_name))], &to_cache);
    assert_eq!(effect, Effect::None, "no pod has a port of that name");
}

#[test]
fn rejects_another_cluster_ip() {
    let mut mesh = mesh();
    mesh.cluster_ip("data/web", "10.96.0.1", &[("http", 80)], &["data/db-0"]);
    let headless = [apply(service("data/web", ServiceKind::Headless, "http", "db"))];
    let error = ChangedFacts::new(&mut mesh.index, &headless, AT).expect_err("clusterIP is immutable").to_string();
    assert_eq!(
        error,
        "Service data/web: spec.clusterIP is 10.96.0.1 and cannot become None: delete the Service first, with --delete"
    );
}

#[test]
fn breaks_calls_to_deleted_objects() {
    let mut mesh = mesh();
    mesh.cluster_ip("data/web", "10.96.0.1", &[("http", 80)], &["data/db-0"]);
    for from in ["shop/web-0", "shop/job-0"] {
        let to_service = call(from, "10.96.0.1:80", http("web.data"));
        let (effect, reason, actions) =
            impact(&mut mesh, &[Delta::Remove(Kind::Service, key("data/web"))], &to_service);
        assert_eq!((effect, reason, actions), (Effect::Breaks, None, vec![ObjectAction::Deleted]), "{from}");
        let to_pod = call(from, "10.0.0.2:9300", http("db.data"));
        let namespace = ObjectKey { namespace: "".into(), name: "data".into() };
        mesh.upsert(Fact::Namespace(Namespace { name: "data".into(), labels: Labels::default() }));
        let (effect, reason, _) = impact(&mut mesh, &[Delta::Remove(Kind::Namespace, namespace)], &to_pod);
        assert_eq!((effect, reason), (Effect::Breaks, Some(Reason::StalePodIp)), "{from}");
    }
    let missing = [Delta::Remove(Kind::Sidecar, key("data/none"))];
    let to_pod = call("shop/web-0", "10.0.0.2:9300", http("db.data"));
    assert_eq!(
        impact(&mut mesh, &missing, &to_pod),
        (Effect::None, Some(Reason::AnyHost), vec![ObjectAction::NotFound])
    );
}

#[test]
fn restores_a_changed_service_entry() {
    let mut mesh = mesh();
    mesh.registry_only();
    let entry = |port: u16| {
        Fact::ServiceEntry(ServiceEntry {
            allocated: None,
            key: key("shop/api"),
            created: Timestamp(7),
            hosts: vec!["api.example.com".into()],
            addresses: vec!["203.0.113.7/32".parse().expect("a range")],
            ports: vec![IstioPort { number: port, protocol: "TCP".into(), name: "tcp".into(), target: None }],
            resolution: ServiceEntryResolution::None,
            location: ServiceEntryLocation::MeshExternal,
            endpoints: Vec::new(),
            workload_selector: None,
            export_to: None,
            subject_alt_names: Vec::new(),
            waypoint: None,
        })
    };
    mesh.upsert(entry(443));
    for kind in [Kind::Pod, Kind::Service, Kind::Node] {
        mesh.index.apply(Ktime(1), &Delta::Synced(kind));
    }
    let to_api = call("shop/web-0", "203.0.113.7:443", ClientBytes::Other);
    let (effect, reason, _) = impact(&mut mesh, &[apply(entry(8443))], &to_api);
    assert_eq!((effect, reason), (Effect::Breaks, Some(Reason::Blackhole)));
    let (effect, ..) = impact(&mut mesh, &[Delta::Remove(Kind::ServiceEntry, key("shop/api"))], &to_api);
    assert_eq!(effect, Effect::Breaks);
    // The following route sends calls for the ServiceEntry to a Service that does not exist. `impact` deletes the
    // ServiceEntry for its simulation, and restores it afterwards. The route must also apply to the restored
    // ServiceEntry.
    let parent = RouteParent { kind: RouteParentKind::ServiceEntry, key: key("shop/api"), port: None };
    let backend = RouteBackend { host: BackendHost::Service(key("shop/none")), port: 443, weight: 1 };
    let rules = GatewayRouteRules::Tcp(vec![vec![backend]]);
    let route = GatewayRoute {
        key: key("shop/route"),
        created: Timestamp(8),
        parents: vec![parent],
        gateways: Vec::new(),
        hostnames: Vec::new(),
        manager: None,
        rules,
    };
    let direct = CallPrediction::new(&mesh.index, &to_api, AT).verdict;
    mesh.upsert(Fact::TCPRoute(route));
    let routed = CallPrediction::new(&mesh.index, &to_api, AT).verdict;
    assert_ne!(routed, direct);
    impact(&mut mesh, &[Delta::Remove(Kind::ServiceEntry, key("shop/api"))], &to_api);
    assert_eq!(CallPrediction::new(&mesh.index, &to_api, AT).verdict, routed);
    // The unread values of the ServiceEntry must be restored too.
    let unread = UnreadObject {
        object: "ServiceEntry shop/api".into(),
        values: vec![UnreadValue { field: "spec".into(), value: "".into(), why: "is odd".into() }],
        ..UnreadObject::default()
    };
    mesh.index.apply(Ktime(1), &Delta::UpsertPartly(Box::new(entry(443)), unread));
    impact(&mut mesh, &[apply(entry(8443))], &to_api);
    assert_eq!(mesh.index.unread_objects(Kind::ServiceEntry).len(), 1);
}

#[test]
fn finds_a_strict_policy_and_exceptions_for_the_calls_that_it_would_break() {
    let mut mesh = mesh();
    let calls = [
        call("shop/job-0", "10.0.0.2:9300", http("db.data")),
        call("shop/web-0", "10.0.0.2:9300", http("db.data")),
        call("shop/job-0", "10.0.0.2:9400", ClientBytes::Other),
    ];
    let plan = plan_strict(&mut mesh, &calls);
    let blockers: Vec<usize> = plan.blockers.iter().map(|(position, _)| *position).collect();
    assert_eq!((blockers, plan.repairs.unsolved, plan.repairs.undecided), (vec![0, 2], vec![], vec![]));
    let [exception] = &plan.repairs.changes[..] else { panic!("{:?}", plan.repairs.changes) };
    let Fact::PeerAuthentication(exception) = &exception.after else { panic!("{exception:?}") };
    assert_eq!(exception.port_level, [(9300, MtlsMode::Permissive), (9400, MtlsMode::Permissive)]);
    // The STRICT policy and its exception together break nothing.
    let policies = plan.policy.iter().chain(&plan.repairs.changes).map(|change| apply(change.after.clone()));
    let policies: Vec<Delta> = policies.collect();
    let changed = ChangedFacts::new(&mut mesh.index, &policies, AT).expect("valid policies");
    assert!(calls.iter().all(|call| changed.predict(call).verdict.class != Class::Rejected));
    drop(changed);
    mesh.mtls_mode("data", MtlsMode::Strict);
    assert_eq!(find_strict_plan(&mut mesh.index, &"data".into(), &[], AT).policy, None, "the mode is STRICT already");
    mesh.mtls_mode("istio-system", MtlsMode::Strict);
    let shop = find_strict_plan(&mut mesh.index, &"shop".into(), &[], AT);
    assert_eq!(shop.policy, None, "the whole mesh is STRICT");
}

#[test]
fn evaluates_a_job_whose_pods_are_gone() {
    let mut mesh = mesh();
    let workload = Workload { kind: "CronJob".into(), name: "backup".into() };
    let mut job = Pod::clone(mesh.index.pod(&key("shop/job-0")).expect("a pod"));
    (job.key, job.workload) = (key("shop/backup-29312345-x7k2p"), workload.clone());
    let client = Peer::Workload { namespace: "shop".into(), workload, mesh: DataplaneMode::None };
    let server = Peer::new(addr("10.0.0.2"), &mesh.index.resolve(addr("10.0.0.2"), AT));
    let to = tracer_istio::net::Endpoint::new(addr("10.0.0.2"), 9300);
    let connection = DistinctConnection::new(client.clone(), server, to, &http("10.0.0.2:9300"), None);
    let find_call = |mesh: &Mesh| connection.to_call(&mesh.index, &WorkloadPods::new(&mesh.index), None);
    assert!(find_call(&mesh).is_err());
    restore_ended_pods(&mut mesh.index, [&std::sync::Arc::new(job)], AT);
    let call = find_call(&mesh).expect("the pod is remembered");
    assert_eq!(
        (&call.from, &call.sends),
        (&CallSource::Pod(key("shop/backup-29312345-x7k2p")), &http("10.0.0.2:9300"))
    );
    let strict = [apply(policy("data/default", MtlsMode::Strict))];
    assert_eq!(impact(&mut mesh, &strict, &call).0, Effect::Breaks);
}

#[test]
fn evaluates_a_call_between_replicas_with_two_pods() {
    let workload = Workload { kind: "StatefulSet".into(), name: "db".into() };
    let db = Peer::Workload { namespace: "data".into(), workload: workload.clone(), mesh: DataplaneMode::Sidecar };
    let to = |ip: &str| tracer_istio::net::Endpoint::new(addr(ip), 9300);
    let connection = DistinctConnection::new(db.clone(), db.clone(), to("10.0.0.2"), &ClientBytes::Other, None);
    let find_call = |mesh: &Mesh, last_address: &str| {
        let call = connection.to_call(&mesh.index, &WorkloadPods::new(&mesh.index), Some(addr(last_address)));
        call.map(|call| (call.from, call.to))
    };
    let mut mesh = Mesh::new();
    mesh.pod_with("data/db-0", "10.0.0.1", |pod| pod.workload = workload.clone());
    assert_eq!(find_call(&mesh, "10.0.0.1"), Err(UnresolvedPeer::Replica(db)));
    mesh.pod_with("data/db-1", "10.0.0.2", |pod| pod.workload = workload.clone());
    mesh.pod("data/cache-0", "10.0.0.3");
    for (last_address, client, server) in [
        ("10.0.0.1", "data/db-1", "10.0.0.1"),
        ("10.0.0.2", "data/db-0", "10.0.0.2"),
        // A pod of another workload has this address now.
        ("10.0.0.3", "data/db-1", "10.0.0.1"),
    ] {
        assert_eq!(find_call(&mesh, last_address), Ok((CallSource::Pod(key(client)), to(server))), "{last_address}");
    }
}

#[test]
fn keeps_a_running_pod_that_has_the_name_of_an_ended_pod() {
    let mut mesh = mesh();
    let ended = Pod::clone(mesh.index.pod(&key("data/db-0")).expect("a pod"));
    let running = Pod { workload: Workload { kind: "StatefulSet".into(), name: "db".into() }, ..ended.clone() };
    mesh.upsert(Fact::Pod(running.clone()));
    restore_ended_pods(&mut mesh.index, [&std::sync::Arc::new(ended)], AT);
    let pod = mesh.index.pod(&key("data/db-0")).expect("a pod");
    assert_eq!((&pod.workload, pod.gone), (&running.workload, false));
}

/// The call works now, but its first bytes are unknown. Under STRICT, the simulation finds several ways in which the
/// call can fail. For example, the destination may reject the call's plaintext. Or the call may stall, because the
/// client waits for the server to send first.
///
/// A client that waits would stall even without STRICT. But this call works, so its client does not wait. Only the
/// rejection is a real risk. The plan prevents it with one exception to STRICT: a policy that accepts plaintext on the
/// call's port.
#[test]
fn makes_an_exception_for_a_working_call_with_unknown_first_bytes() {
    let mut mesh = mesh();
    let call = call("shop/web-0", "10.0.0.2:7777", ClientBytes::Unknown);
    let plan = plan_strict(&mut mesh, &[call]);
    assert_eq!(
        (plan.blockers.len(), &plan.repairs.unsolved[..], plan.repairs.changes.len()),
        (1, &[][..], 1),
        "{plan:?}"
    );
}

/// A client without a sidecar calls the address of a Service whose pods belong to two workloads.
#[test]
fn makes_an_exception_for_every_workload_behind_a_service() {
    let mut mesh = mesh();
    for (version, ip) in [("v1", "10.0.0.5"), ("v2", "10.0.0.6")] {
        mesh.pod_with(&format!("data/web-{version}"), ip, |pod| {
            let labels = [("app", "web"), ("version", version)];
            pod.labels = labels.map(|(key, value)| (Name::from(key), Name::from(value))).into_iter().collect();
        });
    }
    let vip = ServiceKind::ClusterIp([addr("10.96.0.1")].into_iter().collect());
    mesh.service("data/web", vip, &[("http", 80)], &["data/web-v1", "data/web-v2"], |service| {
        service.selector = app_label("web");
    });
    let call = call("shop/job-0", "10.96.0.1:80", http("web.data"));
    let before = CallPrediction::new(&mesh.index, &call, AT);
    let plan = plan_strict(&mut mesh, std::slice::from_ref(&call));
    assert_eq!((plan.blockers.len(), &plan.repairs.unsolved, &plan.repairs.undecided), (1, &vec![], &vec![]));
    let policies = plan.policy.iter().chain(&plan.repairs.changes).map(|change| apply(change.after.clone()));
    let policies: Vec<Delta> = policies.collect();
    let changed = ChangedFacts::new(&mut mesh.index, &policies, AT).expect("valid policies");
    assert_eq!(changed.predict(&call).verdict.reason, before.verdict.reason, "{policies:#?}");
}

/// No Service declares the port of this call. The client's proxy belongs to the Istio revision `canary`, whose mesh
/// configuration is missing from the facts. So the proxy's `outboundTrafficPolicy` is unknown: the proxy may either
/// block the call or forward it in plaintext.
///
/// But `find_strict_plan` gets only calls that are known to work now. So it must assume that the proxy does not block
/// this call, and forwards it in plaintext. STRICT would break such a call.
#[test]
fn a_working_call_by_a_proxy_with_unknown_settings_can_break() {
    let mut mesh = mesh();
    mesh.pod_with("shop/canary-0", "10.0.0.8", |pod| {
        if let Enrolment::Sidecar(proxy) = std::sync::Arc::make_mut(&mut pod.enrolment) {
            proxy.revision = Some("canary".into());
        }
    });
    let call = call("shop/canary-0", "10.0.0.2:9400", ClientBytes::Other);
    let before = CallPrediction::new(&mesh.index, &call, AT);
    assert_eq!(before.verdict.class, Class::Undetermined);
    let plan = plan_strict(&mut mesh, std::slice::from_ref(&call));
    assert_eq!((plan.blockers.len(), plan.repairs.unsolved), (1, vec![]));
}

/// Manifests usually have no `nodePort`. If such a manifest is applied to an existing Service, the API server keeps the
/// node port that it chose earlier.
#[test]
fn keeps_the_node_port_of_a_service() {
    let mut mesh = mesh();
    mesh.upsert(Fact::Node(Node {
        name: "node".into(),
        addresses: [addr("192.0.2.1")].into_iter().collect(),
        pod_cidrs: [].into_iter().collect(),
        kubelet_minor: None,
        locality: None,
    }));
    let Fact::Service(manifest) = service("data/web", ServiceKind::ClusterIp([].into_iter().collect()), "tcp", "db")
    else {
        panic!("a Service")
    };
    let mut current = manifest.clone();
    current.kind = ServiceKind::ClusterIp([addr("10.96.0.1")].into_iter().collect());
    current.ports[0].node_port = Some(30080);
    mesh.upsert(Fact::Service(current));
    let endpoint = mesh.endpoint("data/db-0");
    mesh.endpoint_slice("data/web", vec![endpoint], &[TestPort("tcp", 9300, 9300)]);
    let call = call("shop/job-0", "192.0.2.1:30080", ClientBytes::Other);
    let (effect, _, actions) = impact(&mut mesh, &[apply(Fact::Service(manifest))], &call);
    assert_eq!((effect, actions), (Effect::None, vec![ObjectAction::Unchanged]));
}

#[test]
fn ends_the_probes_of_a_deleted_pod_with_it() {
    let mut mesh = mesh();
    let node = mesh.index.pod(&key("data/db-0")).expect("the pod").node.clone();
    let addresses = [addr("192.0.2.1")].into_iter().collect();
    mesh.upsert(Fact::Node(Node {
        name: node,
        addresses,
        pod_cidrs: [].into_iter().collect(),
        kubelet_minor: None,
        locality: None,
    }));
    let by_job = call("shop/job-0", "10.0.0.2:9300", ClientBytes::Other);
    let probe = Call { from: CallSource::Ip(addr("192.0.2.1")), ..by_job.clone() };
    let calls = [by_job, probe].map(|call| TrackedCall::new(&mesh.index, call, AT));
    let deletion = [Delta::Remove(Kind::Pod, key("data/db-0"))];
    let changed = ChangedFacts::new(&mut mesh.index, &deletion, AT).expect("a valid change");
    assert_eq!(calls.map(|call| call.evaluate(&changed).effect), [Effect::Breaks, Effect::None]);
}
