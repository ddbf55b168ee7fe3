//! Keeps Cilium inside the lab's nodes, and checks that it has stayed there.
//!
//! A node has its own network namespace, cgroup and BPF file system, but shares the kernel and most folders with the
//! machine. With the chart's own volumes, the agent would set `kernel.unprivileged_bpf_disabled` to 1, which only a
//! reboot undoes.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::shell;

/// The folders of which each node has its own.
const NODE_FOLDERS: [&str; 6] = ["/run", "/var/run", "/opt", "/sys/fs/bpf", "/sys/fs/cgroup", "/proc/sys/net"];

/// Settings that the agent writes (Cilium's `pkg/datapath/loader/base.go`). The kernel has the first four only once.
const SYSCTLS: [&str; 6] = [
    "kernel/unprivileged_bpf_disabled",
    "kernel/timer_migration",
    "net/core/bpf_jit_enable",
    "net/core/fb_tunnels_only_for_init_net",
    "net/ipv4/conf/all/rp_filter",
    "net/ipv4/fib_multipath_use_neigh",
];

/// Paths that Cilium or the volumes of its chart create on a node.
const PATHS: [&str; 7] = [
    "/sys/fs/bpf/cilium",
    "/sys/fs/bpf/tc",
    "/run/cilium",
    "/opt/cni/bin/cilium-cni",
    "/etc/cni/net.d",
    "/etc/sysctl.d/99-zzz-override_cilium.conf",
    "/lib/modules",
];

/// Commands that list the devices of the machine's network namespace, and the firewall's chains. The agent creates
/// `cilium_host` in its network namespace before it attaches a program to any device there.
const NETWORK_LISTS: [(&str, &[&str]); 2] = [("ip", &["-brief", "link"]), ("iptables", &["--list-rules"])];

/// Replaces each volume from the machine with an empty folder. Refuses a container that could change the kernel without one.
pub(super) fn confine_pod(pod: &mut Value) -> Result<()> {
    for container in list_items(&pod["containers"]).chain(list_items(&pod["initContainers"])) {
        let context = &container["securityContext"];
        // The chart's init containers need SYS_CHROOT for nsenter.
        let can_leave =
            list_items(&context["capabilities"]["add"]).any(|name| name == "SYS_MODULE" || name == "SYS_CHROOT");
        ensure!(
            context["privileged"] != true && !can_leave,
            "cannot run Cilium's container {}: it could change this machine; turn it off in values.yaml",
            container["name"]
        );
    }
    for volume in pod["volumes"].as_array_mut().into_iter().flatten() {
        let path = volume["hostPath"]["path"].as_str().map(Path::new);
        if path.is_some_and(|path| !NODE_FOLDERS.iter().any(|folder| path.starts_with(folder))) {
            *volume = json!({ "name": volume["name"], "emptyDir": {} });
        }
    }
    Ok(())
}

/// The parts of the machine that an unconfined Cilium would change.
pub(super) struct MachineState {
    /// One line for each setting, path, device, rule and cgroup.
    lines: Vec<String>,
    /// Whether the cgroup of a lab's node has programs of Cilium.
    has_programs_on_node: bool,
}

impl MachineState {
    pub(super) fn read() -> Result<Self> {
        let read_sysctl = |name| format!("{name} is {:?}", fs::read_to_string(Path::new("/proc/sys").join(name)).ok());
        let mut lines = SYSCTLS.map(read_sysctl).to_vec();
        lines.extend(PATHS.map(|path| format!("{path} exists: {}", Path::new(path).exists())));
        for (program, args) in NETWORK_LISTS {
            let list = shell::read_output(Command::new(program).args(args))?.to_lowercase();
            lines.extend(list.lines().filter(|line| line.contains("cilium")).map(str::to_owned));
        }
        let tree = shell::read_output(Command::new("bpftool").args(["--json", "cgroup", "tree"]))?;
        let (nodes, others) = find_cgroups(&serde_json::from_str(&tree).context("the output of bpftool is not JSON")?);
        lines.extend(others.iter().map(|cgroup| format!("the cgroup {cgroup} has programs of Cilium")));
        Ok(Self { lines, has_programs_on_node: !nodes.is_empty() })
    }

    /// Compares the machine with this earlier state. With socket load balancing, the nodes' cgroups must have Cilium's
    /// programs, which shows that the check would also find them elsewhere.
    pub(super) fn check_untouched(&self, has_socket_balancing: bool) -> Result<()> {
        let now = Self::read()?;
        let changes: Vec<_> = now.lines.iter().filter(|line| !self.lines.contains(line)).collect();
        ensure!(changes.is_empty(), "Cilium has changed this machine: {changes:?}; run `cargo xtask cluster down`");
        ensure!(now.has_programs_on_node || !has_socket_balancing, "cannot find Cilium's programs on a node's cgroup");
        Ok(())
    }
}

/// Returns the cgroups in the output of `bpftool cgroup tree` that have programs of Cilium: the lab's nodes, and all others.
fn find_cgroups(tree: &Value) -> (Vec<String>, Vec<String>) {
    let is_of_cilium = |program: &Value| program["name"].as_str().is_some_and(|name| name.starts_with("cil_"));
    let cgroups = list_items(tree).filter(|cgroup| list_items(&cgroup["programs"]).any(is_of_cilium));
    let paths = cgroups.map(|cgroup| cgroup["cgroup"].as_str().unwrap_or_default().to_owned());
    paths.partition(|path| path.rsplit_once("/node").is_some_and(|(_, number)| number.parse::<u8>().is_ok()))
}

fn list_items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_the_volumes_of_the_node() {
        for (path, is_kept) in [
            ("/proc/sys/net", true),
            ("/var/run/cilium", true),
            ("/proc/sys/kernel", false),
            ("/proc", false),
            ("/lib/modules", false),
            ("/running", false),
        ] {
            let mut pod = json!({ "volumes": [{ "name": "v", "hostPath": { "path": path } }] });
            confine_pod(&mut pod).unwrap();
            assert_eq!(pod["volumes"][0]["hostPath"].is_object(), is_kept, "{path}");
        }
    }

    #[test]
    fn refuses_containers_that_can_change_the_kernel() {
        let confine = |context: Value| confine_pod(&mut json!({ "initContainers": [{ "securityContext": context }] }));
        assert!(confine(json!({ "privileged": true })).is_err());
        assert!(confine(json!({ "capabilities": { "add": ["SYS_MODULE"] } })).is_err());
        assert!(confine(json!({ "capabilities": { "add": ["NET_ADMIN"] } })).is_ok());
    }

    #[test]
    fn finds_programs_outside_the_nodes() {
        let cgroup = |path: &str, name: &str| json!({ "cgroup": path, "programs": [{ "name": name }] });
        let tree = json!([
            cgroup("/c", "cil_sock4_connect"),
            cgroup("/c/lab/node2", "cil_sock4_connect"),
            cgroup("/c/other", "sd_devices")
        ]);
        assert_eq!(find_cgroups(&tree), (vec!["/c/lab/node2".to_owned()], vec!["/c".to_owned()]));
    }
}
