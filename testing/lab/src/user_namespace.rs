//! The user namespaces of pods with `hostUsers: false`. As with containerd, such a namespace owns the pod's network
//! namespace, and maps the pod's users and groups to a range of the machine's.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::mount::{UnmountFlags, mount_bind, unmount};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};

const IDS_PER_POD: u32 = 65_536;
/// The first ID of the first pod, as usual in /etc/subuid. It is no multiple of `IDS_PER_POD`, so only the map shows
/// which user is the proxy.
const FIRST_ID: u32 = 100_000;
const EXTENSION: &str = "userns";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct UserNamespace {
    /// The file on which the namespace is mounted.
    path: PathBuf,
    /// The machine's ID of the pod's root.
    pub(crate) first_id: u32,
}

impl UserNamespace {
    /// Creates the user namespace of the pod `number`, and the network namespace `netns` in it. `folder` is the run's.
    pub(crate) fn create(folder: &Path, netns: &str, number: u32) -> Result<Self> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--user", "--net", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = unshare.spawn().context("cannot run unshare")?;
        let created = holder.stdin.as_mut().zip(holder.stdout.as_mut()).context("no pipes").and_then(|(to, from)| {
            // `cat` answers only from inside the namespaces.
            to.write_all(b"\n").and_then(|()| from.read_exact(&mut [0])).context("cannot create a user namespace")
        });
        let kept = created.and_then(|()| Self::keep(holder.id(), folder, netns, FIRST_ID + number * IDS_PER_POD));
        // This closes the input of `cat`.
        holder.wait().context("cannot wait for unshare")?;
        kept
    }

    /// Maps the IDs of a process's user namespace, and gives both of its namespaces a name.
    fn keep(process: u32, folder: &Path, netns: &str, first_id: u32) -> Result<Self> {
        for map in ["uid_map", "gid_map"] {
            // Two ranges, so that the proxy's ID is not in the first one.
            let ranges = format!("0 {first_id} 1000\n1000 {} {}\n", first_id + 1000, IDS_PER_POD - 1000);
            fs::write(format!("/proc/{process}/{map}"), ranges).with_context(|| format!("cannot write {map}"))?;
        }
        let attached = Command::new("ip").args(["netns", "attach", netns, &process.to_string()]).status();
        ensure!(attached.context("cannot run ip")?.success(), "cannot name the network namespace {netns}");
        let path = folder.join(format!("{netns}.{EXTENSION}"));
        File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        mount_bind(format!("/proc/{process}/ns/user"), &path).context("cannot mount a user namespace")?;
        Ok(Self { path, first_id })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Builds a command that runs as the pod's root. Only this user can load rules that name a user of the pod.
    pub(crate) fn command(&self, program: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--user={}", self.path.display())).arg(program);
        command
    }
}

/// Moves this process, which must have only one thread, into the namespace at `path`.
pub(crate) fn enter(path: &Path) -> Result<()> {
    let file = File::open(path).with_context(|| format!("no user namespace {}", path.display()))?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::User))
        .with_context(|| format!("cannot enter user namespace {}", path.display()))
}

/// Unmounts the namespaces in a run's folder.
pub(crate) fn remove_all(folder: &Path) {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in paths.filter(|path| path.extension().is_some_and(|own| own == EXTENSION)) {
        // If a mount stays, the removal of the folder fails and reports it.
        let _unmounted = unmount(&path, UnmountFlags::DETACH);
    }
}
