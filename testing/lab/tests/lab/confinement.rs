//! Checks that a mesh cannot reach anything beyond the lab. The tests only read settings, and send no packet.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::start_mesh;

/// Returns the list that `ip` prints in the network namespace `netns`.
fn ip_list(netns: &str, command: &[&str]) -> Vec<Value> {
    let output = Command::new("ip").args(["-json", "-netns", netns]).args(command).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns the processes in a cgroup and in the cgroups below it.
fn processes_below(cgroup: &Path) -> Vec<String> {
    let own = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap();
    let children = fs::read_dir(cgroup).unwrap().map(|entry| entry.unwrap().path()).filter(|path| path.is_dir());
    own.lines().map(str::to_owned).chain(children.flat_map(|child| processes_below(&child))).collect()
}

#[test]
fn the_node_has_links_only_to_pods_and_no_default_route() {
    let mesh = start_mesh("demo");
    let node = format!("{}-node-1", mesh.run());
    let routes = ip_list(&node, &["route", "show", "table", "all"]);
    assert!(routes.iter().all(|route| route["dst"] != "default" && route["gateway"].is_null()), "{routes:#?}");

    let namespaces = ip_list(&node, &["netns", "list-id"]);
    let links = ip_list(&node, &["link", "show", "up"]);
    let peers = links.iter().filter(|link| link["ifname"] != "lo").map(|link| {
        let peer = namespaces.iter().find(|netns| netns["nsid"] == link["link_netnsid"]);
        peer.and_then(|peer| peer["name"].as_str()).unwrap_or_else(|| panic!("{link} leads out of the mesh"))
    });
    let mut peers: Vec<_> = peers.collect();
    let mut pods: Vec<_> =
        mesh.pods().iter().filter(|pod| !pod.has_host_network()).map(tracer_lab::Pod::netns_name).collect();
    peers.sort_unstable();
    pods.sort_unstable();
    assert_eq!(peers, pods);
}

#[test]
fn sidecars_look_for_no_cloud() {
    let mesh = start_mesh("demo");
    let with_sidecar: Vec<_> = mesh.pods().iter().filter(|pod| pod.has_sidecar()).collect();
    assert!(!with_sidecar.is_empty());
    for pod in with_sidecar {
        let read = |pid: &String, file: &str| {
            String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}")).unwrap()).into_owned()
        };
        let processes = processes_below(pod.cgroup());
        let proxy = processes.iter().find(|pid| read(pid, "cmdline").contains("--base-id")).unwrap();
        assert!(read(proxy, "environ").split('\0').any(|variable| variable == "CLOUD_PLATFORM=none"), "{}", pod.name());
    }
}
