//! Checks the invariants of simulated calls on random meshes. Also checks that a hostile `Host` header cannot cause
//! many allocations.

use crate::mesh::{Mesh, TestPort, addr, app_label, call, client_hello, destination, http, key, route};
use proptest::prelude::*;
use proptest::test_runner::TestCaseError;
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;
use tracer_istio::mesh::facts::*;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Class, Reason, Security};
use tracer_istio::walk::outcome::{ArrivalEnd, ClientBytes, HopBytes, Outcome};
use tracer_istio::walk::{explain, walk};

const NAMESPACES: [&str; 3] = ["a", "b", "legacy"];
const NAMES: [&str; 9] = ["http", "grpc", "tcp", "tls", "mongo", "udp-x", "", "metrics", "https"];
const PORTS: [u16; 4] = [80, 3306, 9000, 9001];
const MODES: [MtlsMode; 4] = [MtlsMode::Unset, MtlsMode::Disable, MtlsMode::Permissive, MtlsMode::Strict];
const CLIENT_MODES: [ClientTlsMode; 4] =
    [ClientTlsMode::Disable, ClientTlsMode::Simple, ClientTlsMode::Mutual, ClientTlsMode::IstioMutual];

/// Builds a mesh from random numbers, one for each choice.
fn build_mesh(choices: &[u8]) -> Mesh {
    let mut choices = choices.iter().copied().cycle();
    let mut pick = move |of: usize| usize::from(choices.next().unwrap_or_default()) % of;
    let mut mesh = Mesh::new();
    let mut pods = Vec::new();
    for n in 0..7 {
        let name = format!("{}/{}-{n}", NAMESPACES[pick(3)], ["x", "y"][n % 2]);
        let (kind, label, account) = (pick(6), pick(5) > 0, ["default", "other"][pick(2)]);
        mesh.pod_with(&name, &format!("10.0.0.{}", n + 1), |pod| {
            pod.enrolment = match kind {
                0 => Enrolment::None.into(),
                1 => Enrolment::Ambient(AmbientCapture::default()).into(),
                _ => pod.enrolment.clone(),
            };
            pod.tls_mode_istio = label && kind > 1;
            Arc::make_mut(&mut pod.template).service_account = account.into();
        });
        pods.push(name);
    }
    for n in 0..5_u8 {
        let name = format!("{}/s{n}", NAMESPACES[pick(2)]);
        let kind = match pick(5) {
            0 => ServiceKind::ExternalName("s0.a.svc.cluster.local".into()),
            1 | 2 => ServiceKind::ClusterIp([addr(&format!("10.96.0.{n}"))].into()),
            _ => ServiceKind::Headless,
        };
        let first = pick(4);
        let ports: Vec<TestPort> =
            (0..2).map(|p| TestPort(NAMES[pick(9)], PORTS[(first + p) % 4], PORTS[pick(4)])).collect();
        let of: Vec<&str> = pods.iter().filter(|_| pick(3) > 0).map(String::as_str).collect();
        let hidden = pick(6) == 0;
        mesh.service(&name, kind, &ports, &of, |service| {
            service.export_to = hidden.then_some(ExportTo::OwnNamespace);
        });
    }
    mesh.mtls_mode("istio-system", MODES[pick(4)]).mtls_mode("a", MODES[pick(4)]);
    mesh.peer_authentication("a/w", Some("x"), MODES[pick(4)], &[(PORTS[pick(4)], MODES[pick(4)])]);
    if pick(2) == 0 {
        mesh.registry_only();
    }
    if pick(2) == 0 {
        mesh.destination_rule("a/r", ["*.local", "s1.a.svc.cluster.local"][pick(2)], CLIENT_MODES[pick(4)]);
    }
    if pick(2) == 0 {
        let (resolution, protocol) =
            ([ServiceEntryResolution::None, ServiceEntryResolution::Static][pick(2)], ["TCP", "HTTP", "TLS"][pick(3)]);
        mesh.service_entry("a/e", (PORTS[pick(4)], protocol), |entry| entry.resolution = resolution);
    }
    if pick(3) == 0 {
        let hosts = [["./*"], ["b/*"]][pick(2)].iter().map(|host| (*host).into()).collect();
        mesh.sidecar("a/sc", |sidecar| {
            sidecar.workload_selector = Some(app_label("x"));
            sidecar.egress = vec![EgressListener { port: None, bind: None, hosts }];
        });
    }
    if pick(2) == 0 {
        let (host, target) = (format!("s{}", pick(5)), format!("s{}", pick(5)));
        let port = [None, Some(PORTS[pick(4)])][pick(2)];
        mesh.virtual_service("a/v", &[&host, "v.example.com"], |service| {
            service.http = vec![route(destination(&target, port))];
            service.tcp = vec![L4Route { matches: Vec::new(), route: vec![destination(&target, port)] }];
        });
    }
    mesh
}

fn possible_first_bytes() -> Vec<ClientBytes> {
    let hosts =
        ["10.0.0.3", "s0.a", "s1.b.svc.cluster.local", "v.example.com", "x.s2.a", "nobody.org", "e.ext", "10.96.0.1"];
    let other = [ClientBytes::Nothing, ClientBytes::Other, client_hello("e.ext"), client_hello("nobody.org")];
    hosts.iter().map(|host| http(host)).chain(other).collect()
}

fn reasons(outcomes: &[Outcome]) -> BTreeSet<Reason> {
    outcomes.iter().map(|outcome| outcome.reason).collect()
}

/// Checks that the parts of an outcome agree with each other.
fn check_consistency(outcome: &Outcome) -> Result<(), TestCaseError> {
    let path = &outcome.path;
    let is_unreachable = matches!(outcome.reason, Reason::StalePodIp | Reason::Refused | Reason::TimedOut);
    prop_assert_eq!(path.arrival.is_none(), path.hop.is_none() || is_unreachable, "{:?}", outcome);
    let delivered = path.arrival.is_some_and(|arrival| arrival.end == ArrivalEnd::Delivered);
    let is_unreadable = matches!(outcome.reason, Reason::TlsInTls | Reason::TlsNotAdded | Reason::GrpcOverHttp1);
    prop_assert_eq!(delivered, outcome.reason.class() != Class::Rejected || is_unreadable, "{:?}", outcome);
    let mesh_tls =
        path.hop.as_ref().is_some_and(|hop| matches!(hop.begins, HopBytes::MeshTls { .. } | HopBytes::Hbone));
    // A connect that fails has no security, whatever the proxy would have sent.
    prop_assert_eq!(mesh_tls && path.arrival.is_some(), outcome.security == Security::MutualTls, "{:?}", outcome);
    let needs_cause =
        matches!(outcome.reason, Reason::PlaintextToStrict | Reason::Blackhole | Reason::ServerFirstStall);
    let routed = path.hop.as_ref().is_some_and(|hop| hop.cluster.is_some());
    prop_assert!(!needs_cause || routed || !outcome.causes.is_empty(), "{:?}", outcome);
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 120, rng_seed: proptest::test_runner::RngSeed::Fixed(45), failure_persistence: None, ..ProptestConfig::default() })]

    /// Unknown first bytes could be any bytes. So if some known first bytes lead to a reason, the simulation must also
    /// return this reason for `ClientBytes::Unknown`.
    #[test]
    fn unknown_first_bytes_allow_every_reason_of_known_first_bytes(choices in prop::collection::vec(any::<u8>(), 160), from in 0..7_usize) {
        let mesh = build_mesh(&choices);
        let from = NAMESPACES.iter().find_map(|namespace| {
            let name = format!("{namespace}/{}-{from}", ["x", "y"][from % 2]);
            mesh.index.pod(&key(&name)).map(|_| name)
        }).expect("one namespace has the pod");
        for ip in ["10.0.0.1", "10.0.0.3", "10.0.0.4", "10.96.0.1", "10.7.7.7"] {
            for port in PORTS.into_iter().chain([7777]) {
                let address = format!("{ip}:{port}");
                let possible = reasons(&mesh.walk(&from, &address, ClientBytes::Unknown));
                for sends in possible_first_bytes() {
                    let call_with_bytes = call(&from, &address, sends.clone());
                    let outcomes = walk(&mesh.index, &call_with_bytes, Ktime(2));
                    prop_assert!(!outcomes.is_empty());
                    outcomes.iter().try_for_each(check_consistency)?;
                    let explained: Vec<Reason> = explain(&mesh.index, &call_with_bytes, Ktime(2)).iter().map(|o| o.reason).collect();
                    prop_assert_eq!(explained, outcomes.iter().map(|o| o.reason).collect::<Vec<_>>());
                    let actual = reasons(&outcomes);
                    prop_assert!(actual.is_subset(&possible), "{} -> {} {:?}: {:?} is not in {:?}", from, address, sends, actual, possible);
                }
            }
        }
    }
}

/// The system's allocator with a count of allocations. Each thread has its own count, because other tests allocate at
/// the same time.
struct CountingAllocator;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // `try_with` fails only while the thread exits. At that point, no test needs the count.
        let _ = ALLOCATIONS.try_with(|count| count.set(count.get() + 1));
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn count_allocations(run: impl FnOnce()) -> u64 {
    let before = ALLOCATIONS.get();
    run();
    ALLOCATIONS.get() - before
}

#[test]
fn does_not_allocate_per_dot_of_a_host() {
    let mut mesh = Mesh::strict();
    mesh.headless("app/es", &[("http", 9200)], &["app/db-0"]);
    mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9200)], &["app/db-0"]);
    mesh.virtual_service("app/web", &["web", "*.wild.org"], |service| {
        service.http = vec![route(destination("web", None))];
    });
    let cost = |host: &str| {
        let call = call("app/client", "10.0.0.2:9200", http(host));
        count_allocations(|| drop(walk(&mesh.index, &call, Ktime(2))))
    };
    for end in ["", "es.app", "wild.org"] {
        let (few, many) = (cost(&format!("a.a.a.a.{end}")), cost(&format!("{}{end}", "a.".repeat(120))));
        assert!(many <= few, "{end:?}: {many} allocations for 120 dots, {few} for 4");
    }
}
