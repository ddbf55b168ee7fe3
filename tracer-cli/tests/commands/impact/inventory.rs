//! The inventory of distinct connections: what it keeps, how much room it takes, and its file.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use tracer_engine::record::{DataplaneMode, Reporter};
use tracer_istio::impact::{DistinctConnection, Peer};
use tracer_istio::mesh::facts::{ObjectKey, Pod, Workload};
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::verdict::{Class, Reason, Security};
use tracer_istio::walk::outcome::{ClientBytes, MaybeKnown};
use tracer_objects::{IstioInstallation, read_facts};
use tracer_recording::inventory::file::{InventoryError, InventoryLines, read_file, read_joined_file, write_file};
use tracer_recording::inventory::{ConnectionStats, Inventory, LastVerdict, MAX_CONNECTIONS, SharedInventory};

/// A wrapper around the system's allocator that counts the allocated bytes. Each thread has its own count, because
/// other tests run at the same time.
struct CountingAllocator;

thread_local! {
    static HELD_BYTES: Cell<isize> = const { Cell::new(0) };
}

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // `try_with` fails only while the thread exits. At that time, no test needs the count.
        let _ = HELD_BYTES.try_with(|bytes| bytes.set(bytes.get() + layout.size().cast_signed()));
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        let _ = HELD_BYTES.try_with(|bytes| bytes.set(bytes.get() - layout.size().cast_signed()));
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const DAY: SignedDuration = SignedDuration::from_hours(24);

fn begin() -> Timestamp {
    "2026-11-01T00:00:00Z".parse().expect("a time")
}

fn workload(namespace: &str, name: &str) -> Peer {
    let workload = Workload { kind: "Deployment".into(), name: name.into() };
    Peer::Workload { namespace: namespace.into(), workload, mesh: DataplaneMode::Sidecar }
}

/// Adds an HTTP connection whose server is the workload `data/db`.
fn add(inventory: &mut Inventory, client: &Peer, port: u16, host: &str, at: Timestamp) {
    add_to(inventory, client, workload("data", "db"), port, host, at);
}

fn add_to(inventory: &mut Inventory, client: &Peer, server: Peer, port: u16, host: &str, at: Timestamp) {
    let to = Endpoint::new([10, 0, 0, 2].into(), port);
    let sends = ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(host.into())) };
    let verdict = LastVerdict {
        class: Class::HeadlessFallback,
        reason: Some(Reason::AnyHost),
        cause: None,
        security: Security::MutualTls,
    };
    let connection = DistinctConnection::new(client.clone(), server, to, &sends, None);
    inventory.add(connection, Reporter::Source, ConnectionStats::new(to.ip, 1, at, at, verdict));
}

fn find_port(inventory: &Inventory, client: &Peer, port: u16) -> Option<ConnectionStats> {
    let mut connections = inventory.iter();
    connections.find(|(known, ..)| known.client == *client && known.port == port).map(|(.., stats)| *stats)
}

#[test]
fn keeps_rare_connections_when_it_is_full() {
    let (job, web) = (workload("shop", "weekly-report"), workload("shop", "web"));
    let mut inventory = Inventory::new(1000, begin());
    add(&mut inventory, &job, 1, "db.data", begin());
    for day in [0, 7, 14] {
        add(&mut inventory, &web, 2, "db.data", begin() + DAY * day);
    }
    // Two scans overfill the inventory. In the first, `web` tries about 60,000 ports, each twice, a minute apart. In
    // the second, 60,000 unknown addresses try one port.
    for port in 10..60_000 {
        let at = begin() + DAY * 14 + SignedDuration::from_secs(port.into());
        add(&mut inventory, &web, port, "db.data", at);
        add(&mut inventory, &web, port, "db.data", at + SignedDuration::from_secs(60));
    }
    for number in 0..60_000_u32 {
        let unknown = Peer::Address(std::net::Ipv4Addr::from_bits(0x0A10_0000 + number).into());
        add(&mut inventory, &unknown, 9, "db.data", begin() + DAY * 15);
    }
    assert!(inventory.len() <= 1000);
    assert_eq!(inventory.evicted(), 2 + 59_990 + 60_000 - inventory.len() as u64);
    assert!(find_port(&inventory, &job, 1).is_some(), "one client cannot evict the connections of another one");
    assert_eq!(find_port(&inventory, &web, 2).expect("the connection with the longest history stays").count, 3);
}

#[test]
fn evicts_a_new_connection_to_keep_older_ones() {
    let (web, mut inventory) = (workload("shop", "web"), Inventory::new(1000, begin()));
    for port in 1..1000 {
        add(&mut inventory, &web, port, "db.data", begin());
    }
    add(&mut inventory, &web, 1000, "db.data", begin() + DAY);
    add(&mut inventory, &web, 1001, "db.data", begin() + DAY);
    assert!(inventory.evicted() > 1 && find_port(&inventory, &web, 1000).is_none());
}

#[test]
fn keeps_a_new_connection_of_a_workload_in_a_flood_of_addresses() {
    let (web, mut inventory) = (workload("shop", "web"), Inventory::new(1000, begin()));
    let unknown = |number: u32| Peer::Address(std::net::Ipv4Addr::from_bits(0x0A10_0000 + number).into());
    for number in 0..999 {
        add(&mut inventory, &unknown(number), 9, "db.data", begin());
    }
    add(&mut inventory, &web, 1, "db.data", begin() + DAY);
    add(&mut inventory, &unknown(999), 9, "db.data", begin() + DAY);
    assert!(inventory.evicted() > 0 && find_port(&inventory, &web, 1).is_some());
}

#[test]
fn limits_the_memory_of_long_names() {
    let mut inventory = Inventory::new(1000, begin());
    for port in 0..1000 {
        add(&mut inventory, &workload("shop", "web"), port, &format!("{port:0640}"), begin());
    }
    assert!((80..=100).contains(&inventory.len()), "{}", inventory.len());
}

#[test]
fn removes_connections_after_30_days() {
    let (web, mut inventory) = (workload("shop", "web"), Inventory::new(2, begin()));
    for port in 1..=3 {
        add(&mut inventory, &web, port, "db.data", begin() + SignedDuration::from_secs(port.into()));
    }
    add(&mut inventory, &web, 1, "db.data", begin() + DAY * 2);
    assert_eq!((inventory.len(), inventory.evicted()), (2, 1));
    inventory.expire(begin() + DAY * 30);
    assert_eq!((inventory.len(), inventory.since()), (2, begin()));
    inventory.expire(begin() + DAY * 31);
    assert_eq!((inventory.len(), inventory.since()), (1, begin() + DAY));
    inventory.expire(begin() + DAY * 33);
    assert_eq!((inventory.len(), inventory.evicted()), (0, 0), "the count is 0 again 30 days after the last eviction");
}

type Connections = HashMap<(DistinctConnection, Reporter), ConnectionStats>;

fn connections(inventory: &Inventory) -> Connections {
    inventory.iter().map(|(connection, reporter, stats)| ((connection, reporter), *stats)).collect()
}

fn save(path: &Path, inventory: Inventory, node: &str) {
    let lines = InventoryLines::new(&SharedInventory::new(inventory), node.into(), begin() + DAY);
    write_file(path, lines).expect("a new file");
}

/// Runs `impact` for one call from `shop/gone` to a NodePort, and returns the rows of the answer's `namespaces`. The
/// call's destination is a node, which has no namespace. But the node forwards the call to a Service in the namespace
/// `data`, which is in the file `service.yaml`.
fn namespaces_of_node_port_call(args: &[&str]) -> Vec<Value> {
    let folder = tempfile::tempdir().expect("a folder");
    let (file, service) = (folder.path().join("inventory"), folder.path().join("service.yaml"));
    let mut inventory = Inventory::new(10, begin());
    add_to(&mut inventory, &workload("shop", "gone"), Peer::Node("node-1".into()), 30080, "node-1", begin());
    save(&file, inventory, "node-1");
    let manifest = "
apiVersion: v1
kind: Service
metadata: {name: public, namespace: data}
spec: {type: NodePort, clusterIP: 10.96.9.9, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
";
    fs::write(&service, manifest).expect("a new file");
    let cluster = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/lab/meshes/basic/cluster.yaml");
    let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
    command.current_dir(&folder).arg("impact").args(args).args(["-o", "json", "--inventory"]).arg(file);
    let output = command.arg("--facts").arg(cluster).arg("--facts").arg(service).output().expect("mesh-tracer runs");
    let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    answer["namespaces"].as_array().expect("a list").clone()
}

/// The client is missing from the facts, so its call cannot be simulated.
#[test]
fn strict_counts_an_unresolved_call_to_a_node_port_for_the_namespace_of_its_service() {
    let rows = namespaces_of_node_port_call(&["--strict"]);
    let undecided: Vec<_> = rows.iter().map(|row| json!([row["namespace"], row["undecided"]])).collect();
    assert_eq!(undecided, [json!(["data", 1]), json!(["shop", 0])]);
}

#[test]
fn counts_a_call_to_a_node_port_for_the_namespace_of_its_service() {
    let rows = namespaces_of_node_port_call(&["-f", "service.yaml"]);
    let pairs: Vec<_> = rows.iter().map(|row| json!([row["from"], row["to"]])).collect();
    assert_eq!(pairs, [json!(["shop", "data"])]);
}

/// Returns a pod from the facts of a cluster.
fn known_pod() -> Arc<Pod> {
    let cluster = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/changes/mesh-strict/cluster.yaml");
    let facts = read_facts(&[cluster], &IstioInstallation::default()).expect("the facts");
    let facts = tracer_cli::command::facts::ClusterSnapshot::new(facts.deltas, Vec::new(), "");
    let keys = facts.index.keys(tracer_istio::mesh::facts::Kind::Pod);
    Arc::clone(facts.index.pod(&keys[0]).expect("a pod"))
}

#[test]
fn merges_the_files_of_several_nodes() {
    let folder = tempfile::tempdir().expect("a folder");
    let (first, second) = (folder.path().join("n1"), folder.path().join("n2"));
    let pod = known_pod();
    let web = Peer::Workload {
        namespace: pod.key.namespace.clone(),
        workload: pod.workload.clone(),
        mesh: DataplaneMode::Sidecar,
    };
    let mut inventory = Inventory::new(1000, begin());
    for port in 1..=300 {
        add(&mut inventory, &web, port, "10.0.0.2:80", begin());
    }
    for server in [
        Peer::Outside,
        Peer::Node("n1".into()),
        Peer::Address([10, 9, 9, 9].into()),
        Peer::Service(ObjectKey { namespace: "data".into(), name: "db".into() }),
    ] {
        add_to(&mut inventory, &Peer::Outside, server, 443, "api.example.com", begin());
    }
    inventory.set_client_pod(&web, &pod);
    let expected = connections(&inventory);
    assert_eq!(expected.len(), 304);
    save(&first, inventory, "n1");
    let mut same = Inventory::new(1000, begin());
    add(&mut same, &web, 1, "10.0.0.2:80", begin() + DAY);
    save(&second, same, "n2");

    let mut merged = Inventory::new(1000, begin());
    let header = read_file(&first, &mut merged).expect("a complete file");
    assert_eq!((&*header.node, header.since, header.until, header.evicted), ("n1", begin(), begin() + DAY, 0));
    assert_eq!(connections(&merged), expected);
    let [read] = merged.client_pods().collect::<Vec<_>>()[..] else { panic!("expected one pod") };
    assert_eq!((&read.key, &read.labels, &read.workload), (&pod.key, &pod.labels, &pod.workload));
    read_file(&second, &mut merged).expect("a complete file");
    let known = find_port(&merged, &web, 1).expect("the connection of both nodes");
    assert_eq!((known.count, known.first(), known.last(), merged.len()), (2, begin(), begin() + DAY, 304));
}

#[test]
fn names_what_is_wrong_with_a_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("inventory");
    let mut inventory = Inventory::new(1000, begin());
    (0..1000).for_each(|port| add(&mut inventory, &workload("shop", "web"), port, "db.data", begin()));
    save(&path, inventory, "n1");
    let complete = fs::read(&path).expect("the file");
    let read = || read_file(&path, &mut Inventory::new(1000, begin())).expect_err("a damaged file");

    fs::write(&path, &complete[..complete.len() / 2]).expect("the file");
    assert!(matches!(read(), InventoryError::Cut(_)), "{}", read());
    fs::write(&path, b"").expect("the file");
    assert!(matches!(read(), InventoryError::Cut(0)), "{}", read());
    fs::write(&path, b"{\"flow\": 1}\n").expect("the file");
    assert!(read().to_string().starts_with("cannot read line 1 of the inventory: "), "{}", read());
}

#[test]
fn gives_up_on_a_file_that_expands_past_the_limit() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("inventory");
    let mut inventory = Inventory::new(1000, begin());
    add(&mut inventory, &workload("shop", "web"), 80, "db.data", begin());
    save(&path, inventory, "n1");
    let complete = fs::read(&path).expect("the file");
    let blank_line = " ".repeat((1 << 19) - 1) + "\n";
    let mebibyte = zstd::encode_all(blank_line.repeat(2).as_bytes(), 1).expect("a frame");
    let expected = "cannot read the inventory: it expands to more than 1000 times its size; decompress it first";

    for (mebibytes, expected) in [(3, Ok(1)), (8, Err(expected.to_owned()))] {
        fs::write(&path, [&mebibyte.repeat(mebibytes)[..], &complete].concat()).expect("the file");
        let mut single = Inventory::new(1000, begin());
        let alone = read_file(&path, &mut single).map(|_| single.len());
        let joined = read_joined_file(&path).map(|parts| parts.iter().map(|(_, part)| part.len()).sum());
        for connections in [alone, joined] {
            assert_eq!(connections.map_err(|error| error.to_string()), expected, "{mebibytes} MiB of blank lines");
        }
    }
}

#[test]
fn fits_in_10_mb_of_memory_and_5_mb_on_disk() {
    let names = |prefix: &str, count: usize| -> Vec<Name> {
        (0..count).map(|number| format!("{prefix}-{number:03}").into()).collect()
    };
    let (namespaces, workloads) = (names("team", 50), names("workload", 1000));
    let peer = |number: usize| workload(&namespaces[number % 50], &workloads[number % 1000]);
    let before = HELD_BYTES.get();
    let mut inventory = Inventory::new(MAX_CONNECTIONS, begin());
    for number in 0..MAX_CONNECTIONS {
        let (client, server) = (number % 200, number / 200);
        let host = format!("{}.{}.svc.cluster.local:8080", workloads[server], namespaces[server % 50]);
        let at = begin() + SignedDuration::from_secs((number * 7919 % 86_400).try_into().unwrap());
        add_to(&mut inventory, &peer(client), peer(server), 8080, &host, at);
    }
    let memory = HELD_BYTES.get() - before;
    assert_eq!((inventory.len(), inventory.evicted()), (MAX_CONNECTIONS, 0));
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("inventory");
    save(&path, inventory, "n1");
    let disk = fs::metadata(&path).expect("the file").len();
    println!("{MAX_CONNECTIONS} connections: {memory} bytes of memory, {disk} bytes on disk");
    assert!(memory < 10 << 20, "{memory} bytes of memory");
    assert!(disk < 5 << 20, "{disk} bytes on disk");
}
