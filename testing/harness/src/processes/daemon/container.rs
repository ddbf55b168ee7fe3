//! Confines a process as a container runtime does: cgroups with a memory limit, a PID namespace, and few capabilities.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

use super::manifest::ContainerSettings;

/// Waits until its stdin closes. Then ends the processes of the cgroups `$@` as a kubelet does, with a grace period of
/// `$0` seconds, and removes the cgroups. The kernel closes the pipe even if the test is killed.
const CLEANUP_SCRIPT: &str = r#"read -r _
for signal in TERM CONT; do kill -s $signal $(cat "$1/cgroup.procs"); done
for cgroup; do
    for round in $(seq $(($0 * 60))); do
        if rmdir "$cgroup" || ! [ -d "$cgroup" ]; then break; fi
        if [ $round -gt $(($0 * 20)) ]; then kill -s KILL $(cat "$cgroup/cgroup.procs"); fi
        sleep 0.05
    done
done"#;

/// The cgroups of one daemon. Dropping this value ends their processes.
pub(super) struct Container {
    /// The cgroup in cgroup2, and then the one in cgroup v1 if the memory controller is there.
    pub(super) cgroups: Vec<PathBuf>,
    cleaner: Child,
}

impl Container {
    /// Creates the cgroup `name` below the cgroup of a node.
    pub(super) fn create(node: &Path, name: &str, settings: &ContainerSettings) -> Result<Self> {
        let parents = [node.to_owned()].into_iter().chain(find_own_memory_v1());
        let cgroups: Vec<_> = parents.map(|parent| parent.join(name)).collect();
        let mut cleaner = Command::new("sh");
        cleaner.args(["-c", CLEANUP_SCRIPT, &settings.grace_seconds.to_string()]).args(&cgroups);
        cleaner.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let container = Self { cgroups, cleaner: cleaner.spawn().context("cannot start sh")? };
        for cgroup in &container.cgroups {
            fs::create_dir(cgroup).with_context(|| format!("cannot create {}; run as root", cgroup.display()))?;
        }
        Ok(container)
    }

    pub(super) fn limit_memory(&self, mib: u64) -> Result<()> {
        let write = |file: PathBuf, text: &str| {
            fs::write(&file, text).with_context(|| format!("cannot write {text} to {}", file.display()))
        };
        let bytes = (mib << 20).to_string();
        if let Some(version_1) = self.cgroups.get(1) {
            return write(version_1.join("memory.limit_in_bytes"), &bytes);
        }
        let controls = self.cgroups[0].ancestors().skip(1).map(|parent| parent.join("cgroup.subtree_control"));
        let controls: Vec<_> = controls.filter(|file| file.exists()).collect();
        controls.into_iter().rev().try_for_each(|file| write(file, "+memory"))?;
        write(self.cgroups[0].join("memory.max"), &bytes)
    }

    pub(super) fn read_charged_memory(&self) -> Result<u64> {
        let (cgroup, usage, cache) = match self.cgroups.get(1) {
            Some(version_1) => (version_1, "memory.usage_in_bytes", "cache "),
            None => (&self.cgroups[0], "memory.current", "file "),
        };
        let read = |file: &str, key: &str| {
            let text = fs::read_to_string(cgroup.join(file)).unwrap_or_default();
            let bytes = text.lines().find_map(|line| line.strip_prefix(key)?.parse::<u64>().ok());
            bytes.with_context(|| format!("cannot read {file} of {}", cgroup.display()))
        };
        Ok(read(usage, "")?.saturating_sub(read("memory.stat", cache)?))
    }

    /// Returns a command that runs its further arguments in the container. Before that, `setup` runs in the container's
    /// mount namespace, with all privileges. The command's process stays outside, and passes the exit status on.
    pub(super) fn command(&self, settings: &ContainerSettings, setup: &str) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--fork", "--kill-child", "--mount"]).process_group(0);
        if !settings.has_host_pid {
            command.args(["--pid", "--mount-proc"]);
        }
        let join = "echo 0 >\"$1/cgroup.procs\"; shift\n".repeat(self.cgroups.len());
        command.args(["sh", "-ec", &format!("{join}{setup}\nexec \"$@\""), "sh"]).args(&self.cgroups);
        let added: Vec<_> = settings.capabilities.iter().map(|name| format!(",+{}", name.to_lowercase())).collect();
        command.args(["setpriv", "--no-new-privs", "--inh-caps=-all"]);
        command.arg(format!("--bounding-set=-all{}", added.concat())).arg("--");
        command
    }

    /// Returns the ID of the container's only process, as the machine sees it.
    pub(super) fn find_pid(&self) -> Result<u32> {
        let processes = fs::read_to_string(self.cgroups[0].join("cgroup.procs"))?;
        processes.trim().parse().with_context(|| format!("the daemon's cgroup has the processes {processes:?}"))
    }

    pub(super) fn end(&mut self) {
        // `wait` closes the pipe first.
        let _ended = self.cleaner.wait();
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.end();
    }
}

/// Returns the first mount point of a file system that has this option.
pub(super) fn find_mount(kind: &str, option: &str) -> Option<PathBuf> {
    fs::read_to_string("/proc/mounts").ok()?.lines().find_map(|line| {
        let [_, point, found, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
        (found == kind && options.split(',').any(|name| name == option)).then(|| point.into())
    })
}

/// Returns the memory cgroup of this process in cgroup v1. Below it, the daemon stays within the limits of its caller.
fn find_own_memory_v1() -> Option<PathBuf> {
    let mount = find_mount("cgroup", "memory")?;
    let cgroups = fs::read_to_string("/proc/self/cgroup").ok()?;
    let cgroup = mount.join(cgroups.lines().find_map(|line| line.split_once(":memory:/"))?.1);
    // A container has its own cgroup as the mount.
    Some(if cgroup.is_dir() { cgroup } else { mount })
}
