//! The two subcommands that run inside a node. `tracer-lab cluster-node` is the node's first process, and
//! `tracer-lab cluster-runc` is a wrapper around runc.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ffi::OsString;
use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
use clap::Args;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change};
use rustix::process::{WaitOptions, wait};
use rustix::system::sethostname;
use serde_json::Value;

use super::config::{self, KubernetesProgram, NodeSettings};
use super::{PodNetwork, run_program};
use crate::kubernetes::{etcd_flags, wait_until};

#[derive(Args)]
pub struct NodeArgs {
    /// Read the node's settings from this file
    settings: PathBuf,
}

/// Folders that are private to each node. All other folders are shared with the machine.
const PRIVATE_FOLDERS: [&str; 4] = ["/run", "/var/lib", "/var/log", "/opt"];

/// Kernel settings that kubelet requires. Changing them would affect the whole machine. So the lab leaves them
/// unchanged, and only fakes them for kubelet: it mounts a file with the required value over each setting in
/// `/proc/sys`.
const FAKE_SYSCTLS: [(&str, &str); 6] = [
    ("vm/overcommit_memory", "1"),
    ("vm/panic_on_oom", "0"),
    ("kernel/panic", "10"),
    ("kernel/panic_on_oops", "1"),
    ("kernel/keys/root_maxkeys", "1000000"),
    ("kernel/keys/root_maxbytes", "25000000"),
];

const CGROUP_FOLDER: &str = "/sys/fs/cgroup";
const CONTAINERD_SOCKET: &str = "/run/containerd/containerd.sock";

impl NodeArgs {
    /// Runs the node until one of its main programs ends.
    pub fn run(self) -> Result<bool> {
        let node = config::read_node_settings(&self.settings)?;
        set_up_mounts(&node)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let running = runtime.block_on(start_programs(&node))?;
        loop {
            let Some((pid, status)) = wait(WaitOptions::empty()).context("cannot wait for child processes")? else {
                continue;
            };
            if let Some(name) = running.get(&pid.as_raw_nonzero().get().cast_unsigned()) {
                bail!("{name} ended with {status:?}; see its log");
            }
        }
    }
}

/// Gives the node its own mounts, host name and cgroup file system.
fn set_up_mounts(node: &NodeSettings) -> Result<()> {
    let flags = MountPropagationFlags::SHARED | MountPropagationFlags::REC;
    mount_change("/", flags).context("cannot share mounts with pods")?;
    for folder in PRIVATE_FOLDERS {
        mount("tmpfs", folder, "tmpfs", MountFlags::empty(), c"mode=755")
            .with_context(|| format!("cannot mount a tmpfs on {folder}"))?;
    }
    let node_folder = node.node_folder();
    // `/var/lib` is now a tmpfs, in which containerd's images would use up memory. So bind folders from the machine's
    // disk into it.
    for (what, target) in [
        ("kubelet", "/var/lib/kubelet"),
        ("containerd", "/var/lib/containerd"),
        ("networks", "/var/lib/cni"),
        ("cni", config::CNI_CONFIG),
    ] {
        fs::create_dir_all(target).with_context(|| format!("cannot create {target}"))?;
        mount_bind(node_folder.join(what), target).with_context(|| format!("cannot bind {target}"))?;
    }
    fs::create_dir_all(config::CNI_PROGRAMS).context("cannot create the folder of the network plugins")?;
    for plugin in fs::read_dir(node.programs.cni_folder()).context("cannot list the network plugins")? {
        let plugin = plugin?;
        symlink(plugin.path(), Path::new(config::CNI_PROGRAMS).join(plugin.file_name()))
            .context("cannot link a network plugin")?;
    }
    fs::create_dir_all("/run/tunables").context("cannot create /run/tunables")?;
    for (name, value) in FAKE_SYSCTLS {
        let file = Path::new("/run/tunables").join(name.replace('/', "_"));
        fs::write(&file, format!("{value}\n")).with_context(|| format!("cannot write {}", file.display()))?;
        let target = Path::new("/proc/sys").join(name);
        mount_bind(&file, &target).with_context(|| format!("cannot bind {}", target.display()))?;
    }
    sethostname(format!("node{}", node.number).as_bytes()).context("cannot name the node")?;
    mount("cgroup2", CGROUP_FOLDER, "cgroup2", MountFlags::empty(), None).context("cannot mount cgroup2")?;
    if node.network != PodNetwork::Bridge {
        // Each mount of this type is a new, empty file system. So the objects that a plugin pins end with the node.
        mount("bpf", "/sys/fs/bpf", "bpf", MountFlags::empty(), None).context("cannot mount a BPF file system")?;
    }
    delegate_controllers()
}

/// Makes the cgroup controllers available to pods. The kernel allows this only if the node's root cgroup contains no
/// processes. So this function first moves all processes to the cgroup `init`.
fn delegate_controllers() -> Result<()> {
    let at = |file: &str| Path::new(CGROUP_FOLDER).join(file);
    let read = |file: &str| fs::read_to_string(at(file)).with_context(|| format!("cannot read {file}"));
    fs::create_dir(at("init")).context("cannot create a cgroup")?;
    for process in read("cgroup.procs")?.lines() {
        fs::write(at("init/cgroup.procs"), process).context("cannot move into a cgroup")?;
    }
    for controller in read("cgroup.controllers")?.split_whitespace() {
        let enabled = format!("+{controller}");
        fs::write(at("cgroup.subtree_control"), enabled).with_context(|| format!("cannot delegate {controller}"))?;
    }
    Ok(())
}

/// Starts the programs of the node. Returns their names by process id.
async fn start_programs(node: &NodeSettings) -> Result<BTreeMap<u32, &'static str>> {
    let NodeSettings { number, folder, programs, images, .. } = node;
    let mut running = BTreeMap::new();
    let mut start = |name: &'static str, command: Command| -> Result<()> {
        running.insert(spawn_program(node, name, command)?, name);
        Ok(())
    };
    let kubernetes = |KubernetesProgram { program, flags }: KubernetesProgram| {
        let mut command = Command::new(programs.kubernetes(program));
        command.args(flags);
        (program, command)
    };
    let mut containerd = Command::new(programs.runtime("containerd"));
    containerd.arg("--config").arg(node.node_folder().join("containerd.toml"));
    start("containerd", containerd)?;
    let is_control_plane = *number == 1;
    if is_control_plane {
        start("etcd", kubernetes(KubernetesProgram { program: "etcd", flags: etcd_flags(folder) }).1)?;
        let (program, command) = kubernetes(config::api_server_program(folder));
        start(program, command)?;
    }
    let ctr = || {
        let mut ctr = Command::new(programs.runtime("ctr"));
        ctr.args(["--address", CONTAINERD_SOCKET, "--namespace", "k8s.io"]);
        ctr
    };
    wait_until("containerd answers", async || Ok(run_program(ctr().arg("version")).is_ok())).await?;
    for image in std::iter::once(programs.busybox_image()).chain(images.iter().map(PathBuf::as_path)) {
        run_program(ctr().args(["images", "import"]).arg(image))?;
    }
    let api = config::admin_client(folder);
    wait_until("the API server is ready", async || {
        Ok(api.get("/readyz").await.is_ok_and(|answer| answer.status == 200))
    })
    .await?;
    let control = if is_control_plane { config::controller_programs(folder).into_iter().collect() } else { Vec::new() };
    for program in control.into_iter().chain(config::node_programs(node)) {
        let (name, command) = kubernetes(program);
        start(name, command)?;
    }
    Ok(running)
}

fn spawn_program(node: &NodeSettings, program: &str, mut command: Command) -> Result<u32> {
    let log = node.node_folder().join("log").join(format!("{program}.log"));
    let output = File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
    let mut path = vec![node.programs.runtime_folder().to_path_buf()];
    path.extend(["/usr/sbin", "/usr/bin", "/sbin", "/bin"].map(PathBuf::from));
    let path = std::env::join_paths(path).context("cannot set PATH: a folder has a colon in its name")?;
    command.env("PATH", path).stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
    Ok(command.spawn().with_context(|| format!("cannot start {program}"))?.id())
}

/// The limits in a container's configuration. runc refuses to set them if the machine's cgroup2 has no controllers.
const LIMITS: [&str; 6] = ["blockIO", "cpu", "hugepageLimits", "memory", "pids", "unified"];

#[derive(Args)]
pub struct RuncArgs {
    /// The path of the real runc
    runc: PathBuf,
    #[arg(last = true)]
    args: Vec<OsString>,
}

impl RuncArgs {
    /// Removes the limits from the container's configuration, and replaces this process with the real runc.
    /// `runc update` only changes limits, so for that subcommand this function skips runc and returns `None`.
    pub fn run(self) -> Result<Option<Infallible>> {
        let Self { runc, args } = self;
        if args.iter().any(|arg| arg == "update") {
            return Ok(None);
        }
        if let Some(bundle) = find_bundle(&args) {
            remove_limits(&bundle.join("config.json"))?;
        }
        let error = Command::new(&runc).args(args).exec();
        Err(error).with_context(|| format!("cannot run {}", runc.display()))
    }
}

fn find_bundle(args: &[OsString]) -> Option<PathBuf> {
    let separate_value =
        args.windows(2).find(|pair| pair[0] == "--bundle" || pair[0] == "-b").map(|pair| PathBuf::from(&pair[1]));
    separate_value.or_else(|| args.iter().find_map(|arg| arg.to_str()?.strip_prefix("--bundle=").map(PathBuf::from)))
}

fn remove_limits(file: &Path) -> Result<()> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    let mut spec: Value = serde_json::from_str(&text).with_context(|| format!("{} is not JSON", file.display()))?;
    if let Some(resources) = spec["linux"]["resources"].as_object_mut() {
        for limit in LIMITS {
            resources.remove(limit);
        }
    }
    fs::write(file, spec.to_string()).with_context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_bundle_in_each_notation() {
        let args = |words: &[&str]| words.iter().map(OsString::from).collect::<Vec<_>>();
        for words in
            [&["--root", "/r", "create", "--bundle", "/b", "id"][..], &["create", "--bundle=/b"], &["-b", "/b"]]
        {
            assert_eq!(find_bundle(&args(words)), Some(PathBuf::from("/b")), "{words:?}");
        }
        assert_eq!(find_bundle(&args(&["delete", "id"])), None);
    }
}
