//! Network namespaces and cgroups, which isolate the pods and nodes of the lab's meshes and clusters.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::mount::{UnmountFlags, unmount};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use crate::user_namespace::UserNamespace;

/// The folder in which `ip netns` keeps named network namespaces.
pub(crate) const NETNS_FOLDER: &str = "/run/netns";

/// A named network namespace, as `ip netns` creates it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Netns {
    name: String,
    /// The user namespace that owns it, unless that is the machine's.
    pub(crate) users: Option<UserNamespace>,
}

impl Netns {
    /// Creates a namespace for each name. A single call of `ip` creates all of them, because starting `ip` takes longer
    /// than creating a namespace.
    pub(crate) fn create_all(names: &[String]) -> Result<Vec<Netns>> {
        let batch: Vec<_> = names.iter().map(|name| format!("netns add {name}")).collect();
        run_with_input(Command::new("ip").args(["-batch", "-"]), &batch).context("cannot create network namespaces")?;
        Ok(names.iter().map(|name| Netns { name: name.clone(), users: None }).collect())
    }

    /// Creates the namespace of a pod with `hostUsers: false`. The arguments are those of [`UserNamespace::create`].
    pub(crate) fn create_with_users(folder: &Path, name: String, number: u32) -> Result<Netns> {
        Ok(Netns { users: Some(UserNamespace::create(folder, &name, number)?), name })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from(NETNS_FOLDER).join(&self.name)
    }

    /// Returns the inode that `/proc/PID/ns/net` shows. The kernel's socket events carry the same number.
    pub(crate) fn inode(&self) -> Result<u64> {
        let path = self.path();
        Ok(fs::metadata(&path).with_context(|| format!("no network namespace {}", path.display()))?.ino())
    }

    /// Runs `work` on a thread inside this namespace. Processes that `work` starts are inside too.
    pub(crate) fn run_inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let enter_and_work = || {
            enter_netns(&self.path())?;
            work()
        };
        let result = thread::scope(|scope| scope.spawn(enter_and_work).join());
        result.unwrap_or_else(|_| Err(anyhow!("panic"))).with_context(|| format!("in network namespace {}", self.name))
    }
}

/// Moves only the calling thread into the namespace at `path`.
pub(crate) fn enter_netns(path: &Path) -> Result<()> {
    let path_text = path.display();
    let file = File::open(path).with_context(|| format!("no network namespace {path_text}"))?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))
        .with_context(|| format!("cannot enter network namespace {path_text}"))
}

/// Removes the namespace's name. The kernel frees the namespace itself only when no process is left in it, so kill its
/// processes first.
pub(crate) fn remove_netns(name: &str) -> Result<()> {
    let path = PathBuf::from(NETNS_FOLDER).join(name);
    let path_text = path.display();
    match unmount(&path, UnmountFlags::DETACH) {
        // `EINVAL` means that nothing is mounted on the file. An interrupted `ip netns add` leaves such a file.
        Ok(()) | Err(rustix::io::Errno::INVAL) => {}
        Err(error) => return Err(error).with_context(|| format!("cannot unmount {path_text}")),
    }
    fs::remove_file(&path).with_context(|| format!("cannot remove {path_text}"))
}

/// Runs a program with `lines` on its stdin. An error contains what the program printed to stderr.
pub(crate) fn run_with_input(command: &mut Command, lines: &[String]) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    let mut text = lines.join("\n");
    text.push('\n');
    let stdin = child.stdin.take();
    // A program that fails may close its stdin early, and then this write fails too. So report the program's own error
    // first, because it explains more than a broken pipe.
    let written = stdin.map_or(Ok(()), |mut stdin| stdin.write_all(text.as_bytes()));
    let output = child.wait_with_output().with_context(|| format!("cannot wait for {program}"))?;
    if !output.status.success() {
        bail!("{program}: {}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    written.with_context(|| format!("cannot write to {program}"))
}

/// Returns where cgroup2 is mounted: `/sys/fs/cgroup`, or a folder beside the v1 controllers on a hybrid system.
pub(crate) fn cgroup2_mount() -> Result<PathBuf> {
    let table = fs::read_to_string("/proc/self/mountinfo").context("cannot read /proc/self/mountinfo")?;
    find_cgroup2(&table)
        .context("no cgroup2 mount in /proc/self/mountinfo: mount one (mount -t cgroup2 none /sys/fs/cgroup)")
}

/// Finds the mount point of cgroup2. It is the fifth field of a line; the file system's type follows the separator `-`.
fn find_cgroup2(mountinfo: &str) -> Option<PathBuf> {
    mountinfo.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let mount_point = mount.split(' ').nth(4)?;
        source.starts_with("cgroup2 ").then(|| PathBuf::from(mount_point))
    })
}

/// Creates a cgroup and its parents.
pub(crate) fn create_cgroup(folder: &Path) -> Result<()> {
    fs::create_dir_all(folder).with_context(|| format!("cannot create cgroup {}", folder.display()))
}

/// Kills every process below `folder`, waits until the last one has ended, and removes the folders.
pub(crate) fn remove_cgroup(folder: &Path, timeout: Duration) -> Result<()> {
    if !folder.exists() {
        return Ok(());
    }
    let path = folder.display();
    fs::write(folder.join("cgroup.kill"), "1")
        .with_context(|| format!("cannot kill the processes of cgroup {path}"))?;
    wait_until_empty(folder, timeout)?;
    remove_folders(folder).with_context(|| format!("cannot remove cgroup {path}"))
}

/// Waits until the cgroup has no process. The file `cgroup.events` shows this state, and `poll` reports each change of
/// that file as `POLLPRI`.
fn wait_until_empty(folder: &Path, timeout: Duration) -> Result<()> {
    let path = folder.join("cgroup.events");
    let file = fs::File::open(&path).with_context(|| format!("cannot open {}", path.display()))?;
    let timeout = Timespec { tv_sec: timeout.as_secs().cast_signed(), tv_nsec: i64::from(timeout.subsec_nanos()) };
    loop {
        // Read the state through a new descriptor. The descriptor `file` is used only to wait for the next change.
        let events = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        if events.lines().any(|line| line == "populated 0") {
            return Ok(());
        }
        let mut poll_fds = [PollFd::new(&file, PollFlags::PRI)];
        if poll(&mut poll_fds, Some(&timeout)).context("cannot wait for the cgroup to empty")? == 0 {
            bail!("processes of cgroup {} do not end; see its cgroup.procs", folder.display());
        }
        // Until `file` is read, `poll` keeps reporting the same change. So read `file` here, and ignore the text.
        io::Read::read(&mut &file, &mut [0; 256]).with_context(|| format!("cannot read {}", path.display()))?;
        io::Seek::rewind(&mut &file).with_context(|| format!("cannot rewind {}", path.display()))?;
    }
}

fn remove_folders(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_folders(&entry.path())?;
        }
    }
    fs::remove_dir(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_cgroup2_beside_v1_controllers() {
        let hybrid = "31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755\n\
                      32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime shared:9 - cgroup cgroup rw,cpu\n\
                      41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";
        assert_eq!(find_cgroup2(hybrid), Some(PathBuf::from("/sys/fs/cgroup/unified")));
        assert_eq!(find_cgroup2("23 1 0:21 / /sys rw - sysfs sysfs rw\n"), None);
    }
}
