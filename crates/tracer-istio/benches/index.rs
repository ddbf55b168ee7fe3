//! Measures the engine's index with 100,000 pods: the memory per kind of object, and the time to find the owner of an
//! address. Each connection needs that lookup.

use std::alloc::{GlobalAlloc, Layout, System};
use std::hint::black_box;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Instant;
use tracer_istio::mesh::facts::{
    CaptureRules, Delta, EndpointSlice, Enrolment, Fact, InterceptionMode, Kind, Labels, NamedPort, Namespace, Node,
    ObjectKey, Pod, PodTemplate, PodUid, Selection, Service, ServiceKind, ServicePort, SidecarProxy, SliceEndpoint,
    SlicePort, TargetPort, Timestamp, Transport, Workload,
};
use tracer_istio::mesh::index::Attribution;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Ktime, Name};

const PODS: u32 = 100_000;
const SERVICES: u32 = 20_000;
const HEADLESS_SERVICES: u32 = 5_000;
const NAMESPACES: u32 = 200;
const NODES: u32 = 1_000;
/// The size of the header that glibc's allocator adds to each allocation.
const HEADER_SIZE: usize = 8;
/// The unit to which glibc's allocator rounds allocations up.
const ALIGNMENT: usize = 16;

/// The system's allocator with a count of the allocated bytes.
struct CountingAllocator;

static ALLOCATED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns the memory that an allocation takes with glibc's allocator. The minimum is twice `ALIGNMENT`.
fn allocation_size(layout: Layout) -> usize {
    (layout.size() + HEADER_SIZE).next_multiple_of(ALIGNMENT).max(2 * ALIGNMENT)
}

// SAFETY: each call is forwarded unchanged to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED_BYTES.fetch_add(allocation_size(layout), Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`, and `System` requires nothing else.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED_BYTES.fetch_sub(allocation_size(layout), Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc`, and `System` requires nothing else.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn main() {
    let mut index = Index::new();
    println!("{PODS} pods, {SERVICES} Services and EndpointSlices, {HEADLESS_SERVICES} of them headless");
    let initial_bytes = ALLOCATED_BYTES.load(Relaxed);
    for (kind, facts) in facts_by_kind() {
        let before = ALLOCATED_BYTES.load(Relaxed);
        let mut count = 0;
        let start = now();
        for fact in facts {
            index.apply(Ktime(1), &Delta::Upsert(Box::new(fact)));
            count += 1;
        }
        let duration = start.elapsed();
        index.apply(Ktime(1), &Delta::Synced(kind));
        let bytes = ALLOCATED_BYTES.load(Relaxed) - before;
        let each = bytes / count;
        println!(
            "{kind:?}: {count} objects take {:.1} MB; each takes {each} bytes, and {:?} to apply",
            megabytes(bytes),
            duration / count as u32
        );
    }
    println!("all facts: {:.1} MB", megabytes(ALLOCATED_BYTES.load(Relaxed) - initial_bytes));
    measure_lookups(&index);
}

fn measure_lookups(index: &Index) {
    const ROUNDS: u32 = 20;
    let ips: Vec<IpAddr> = (0..PODS).map(|pod| ip(pod * 7919 % PODS)).collect();
    let at = Ktime(2);
    let measure = |what: &str, lookup: &dyn Fn(IpAddr) -> bool| {
        let start = now();
        let mut found = 0_u32;
        for _ in 0..ROUNDS {
            found += ips.iter().filter(|ip| black_box(lookup(black_box(**ip)))).count() as u32;
        }
        assert_eq!(found, PODS * ROUNDS, "{what}");
        println!("{what}: {:?}", start.elapsed() / found);
    };
    measure("look-up of a pod by its address", &|ip| index.pod_at(ip, at).is_some());
    measure("look-up of the owner of an address", &|ip| {
        index.address_owner(ip, at).attribution() != Attribution::External
    });
}

fn facts_by_kind() -> [(Kind, Box<dyn Iterator<Item = Fact>>); 5] {
    [
        (Kind::Namespace, Box::new((0..NAMESPACES).map(namespace))),
        (Kind::Node, Box::new((0..NODES).map(node))),
        (Kind::Service, Box::new((0..SERVICES).map(service))),
        (Kind::EndpointSlice, Box::new((0..SERVICES).map(slice))),
        (Kind::Pod, Box::new((0..PODS).map(pod))),
    ]
}

fn namespace(number: u32) -> Fact {
    let name = namespace_name(number);
    Fact::Namespace(Namespace { labels: labels(&[("kubernetes.io/metadata.name", &name)]), name: name.into() })
}

fn node(number: u32) -> Fact {
    let pod_cidr = format!("10.{}.{}.0/24", 64 + (number >> 8), number & 255);
    Fact::Node(Node {
        name: node_name(number),
        addresses: [IpAddr::from(Ipv4Addr::new(172, 16, (number >> 8) as u8, number as u8))].into_iter().collect(),
        pod_cidrs: [pod_cidr.parse().expect("a range")].into_iter().collect(),
        kubelet_minor: None,
        locality: None,
    })
}

fn service(number: u32) -> Fact {
    let port = |name: &str, port: u16, target: TargetPort| ServicePort {
        name: name.into(),
        port,
        target,
        node_port: None,
        transport: Transport::Tcp,
        app_protocol: None,
    };
    let vip = Ipv4Addr::new(10, 200, (number >> 8) as u8, number as u8);
    Fact::Service(Service {
        key: ObjectKey { namespace: namespace_name(number).into(), name: app_name(number).into() },
        created: Timestamp(1),
        kind: if number < HEADLESS_SERVICES {
            ServiceKind::Headless
        } else {
            ServiceKind::ClusterIp([IpAddr::from(vip)].into_iter().collect())
        },
        ports: vec![
            port("http", 80, TargetPort::Name("http".into())),
            port("tcp-peer", 9300, TargetPort::Number(9300)),
        ],
        selector: labels(&[("app", &app_name(number))]),
        export_to: None,
        waypoint: None,
        publish_not_ready: false,
        prefers_near_endpoints: false,
        manager: None,
    })
}

fn slice(number: u32) -> Fact {
    let endpoints = (number..PODS).step_by(SERVICES as usize).map(|pod| SliceEndpoint {
        address: ip(pod),
        ready: true,
        terminating: false,
        is_draining: false,
        pod: Some(pod_name(pod).into()),
    });
    let port = |name: &str, port: u16| SlicePort { name: name.into(), port: Some(port), transport: Transport::Tcp };
    Fact::EndpointSlice(EndpointSlice {
        key: ObjectKey {
            namespace: namespace_name(number).into(),
            name: format!("{}-{:05x}", app_name(number), number).into(),
        },
        service: Some(app_name(number).into()),
        endpoints: endpoints.collect(),
        ports: [port("http", 8080), port("tcp-peer", 9300)].into(),
    })
}

fn pod(number: u32) -> Fact {
    let service = number % SERVICES;
    let (app, name) = (app_name(service), pod_name(number));
    let hash = format!("{service:010x}");
    let ordinal = (number / SERVICES).to_string();
    let mut pod_labels = vec![
        ("app", &*app),
        ("app.kubernetes.io/part-of", "shop"),
        ("security.istio.io/tlsMode", "istio"),
        ("service.istio.io/canonical-name", &app),
        ("service.istio.io/canonical-revision", "v1"),
        ("version", "v1"),
    ];
    if service < HEADLESS_SERVICES {
        pod_labels.extend([
            ("statefulset.kubernetes.io/pod-name", &*name),
            ("apps.kubernetes.io/pod-index", &ordinal),
            ("controller-revision-hash", &hash),
        ]);
    } else {
        pod_labels.push(("pod-template-hash", &hash));
    }
    let named_ports = [("http", 8080), ("http-envoy-prom", 15090)]
        .map(|(name, number)| NamedPort { name: name.into(), number, transport: Transport::Tcp })
        .into();
    Fact::Pod(Pod {
        key: ObjectKey { namespace: namespace_name(service).into(), name: name.as_str().into() },
        uid: PodUid::from(&*format!("{number:08x}-0000-4000-8000-{number:012x}")),
        created: Timestamp(1),
        gone: false,
        ready: true,
        lifecycle: None,
        ips: [ip(number)].into_iter().collect(),
        node: node_name(number % NODES),
        host_network: false,
        labels: labels(&pod_labels),
        workload: Workload { kind: "Deployment".into(), name: app.as_str().into() },
        enrolment: Arc::new(Enrolment::Sidecar(sidecar())),
        tls_mode_istio: true,
        template: Arc::new(PodTemplate { service_account: app.as_str().into(), named_ports, ..PodTemplate::default() }),
    })
}

fn sidecar() -> SidecarProxy {
    SidecarProxy {
        version: Some("1.30.3".into()),
        revision: Some("default".into()),
        capture: CaptureRules {
            mode: InterceptionMode::Redirect,
            outbound_port: 15001,
            inbound_port: 15006,
            proxy_uids: [1337].into_iter().collect(),
            include_outbound_ranges: Selection::All,
            exclude_outbound_ranges: Vec::new(),
            include_outbound_ports: Vec::new(),
            exclude_outbound_ports: Vec::new(),
            include_inbound_ports: Selection::All,
            exclude_inbound_ports: vec![15090, 15021, 15020],
        },
    }
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| (Name::from(*key), Name::from(*value))).collect()
}

fn namespace_name(number: u32) -> String {
    format!("team-{}", number % NAMESPACES)
}

fn app_name(service: u32) -> String {
    format!("service-{service}")
}

fn pod_name(pod: u32) -> String {
    format!("{}-{:010x}-{:05x}", app_name(pod % SERVICES), pod % SERVICES, pod)
}

fn node_name(number: u32) -> Name {
    format!("node-{number}.example.internal").into()
}

fn ip(pod: u32) -> IpAddr {
    let (node, number) = (pod % NODES, pod / NODES);
    Ipv4Addr::new(10, (64 + (node >> 8)) as u8, node as u8, number as u8).into()
}

fn megabytes(bytes: usize) -> f64 {
    bytes as f64 / 1e6
}

#[expect(clippy::disallowed_methods, reason = "the benchmark measures durations")]
fn now() -> Instant {
    Instant::now()
}
