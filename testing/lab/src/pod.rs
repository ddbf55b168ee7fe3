//! The pods of a running mesh, and `tracer-lab pod-exec`, which runs a program inside a pod.

use std::convert::Infallible;
use std::ffi::OsString;
use std::fmt;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

use anyhow::{Context, Result, bail};
use clap::Args;
use rustix::process::{Gid, Pid, Signal, Uid, getppid, set_parent_process_death_signal};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use serde::{Deserialize, Serialize};

use crate::isolation::{self, Netns};
use crate::run::{RUNS_FOLDER, is_run_alive, list_folder};
use crate::user_namespace;

/// The name of a pod with its namespace, written as `namespace/pod`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct PodName {
    namespace: String,
    pod: String,
}

impl PodName {
    pub fn new(namespace: &str, pod: &str) -> PodName {
        PodName { namespace: namespace.to_owned(), pod: pod.to_owned() }
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    pub fn pod(&self) -> &str {
        &self.pod
    }

    /// Returns `namespace.pod`, for the names of files. The result is unique, because a namespace's name never contains
    /// a dot.
    pub(crate) fn dotted(&self) -> String {
        format!("{}.{}", self.namespace, self.pod)
    }
}

impl FromStr for PodName {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<PodName> {
        match text.split_once('/') {
            Some((namespace, pod)) if !namespace.is_empty() && !pod.is_empty() => Ok(PodName::new(namespace, pod)),
            _ => bail!("{text:?} is not a pod; expected namespace/pod"),
        }
    }
}

impl TryFrom<String> for PodName {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<PodName> {
        text.parse()
    }
}

impl From<PodName> for String {
    fn from(name: PodName) -> String {
        name.to_string()
    }
}

impl fmt::Display for PodName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(&format!("{}/{}", self.namespace, self.pod))
    }
}

/// A pod of a running mesh.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pod {
    pub(crate) name: PodName,
    pub(crate) uid: String,
    pub(crate) ip: IpAddr,
    pub(crate) node: String,
    pub(crate) sidecar: bool,
    pub(crate) host_network: bool,
    pub(crate) netns: Netns,
    pub(crate) netns_inode: u64,
    pub(crate) cgroup: PathBuf,
    /// The folder with the pod's files, inside the folder of the mesh.
    pub(crate) folder: PathBuf,
    /// The `tracer-lab` program, whose subcommand `pod-exec` starts programs in the pod.
    pub(crate) program: PathBuf,
}

impl Pod {
    pub fn name(&self) -> &PodName {
        &self.name
    }

    /// Returns the pod's `metadata.uid`.
    pub fn uid(&self) -> &str {
        &self.uid
    }

    pub fn ip(&self) -> IpAddr {
        self.ip
    }

    /// Returns the name of the pod's node.
    pub fn node(&self) -> &str {
        &self.node
    }

    pub fn has_sidecar(&self) -> bool {
        self.sidecar
    }

    pub fn has_host_network(&self) -> bool {
        self.host_network
    }

    /// Returns the name of the pod's network namespace, as `ip netns` lists it.
    pub fn netns_name(&self) -> &str {
        self.netns.name()
    }

    /// Returns the inode of the pod's network namespace, which identifies it in the kernel's events.
    pub fn netns_inode(&self) -> u64 {
        self.netns_inode
    }

    pub fn cgroup(&self) -> &Path {
        &self.cgroup
    }

    /// Builds a command that runs `program` in the pod, with `uid` as uid and gid.
    pub fn command(&self, uid: u32, program: impl AsRef<Path>) -> Command {
        let mut command = self.pod_exec(uid);
        command.arg("--").arg(program.as_ref());
        command
    }

    /// Builds a command like `Self::command`, except that the kernel kills the program when the current process ends.
    /// Use it for programs that belong to the mesh, such as a sidecar.
    pub(crate) fn child_command(&self, uid: u32, program: &Path) -> Command {
        self.child_command_in_group(uid, uid, program)
    }

    pub(crate) fn child_command_in_group(&self, uid: u32, gid: u32, program: &Path) -> Command {
        let mut command = self.pod_exec(uid);
        command.arg("--gid").arg(gid.to_string());
        command.arg("--parent").arg(std::process::id().to_string()).arg("--").arg(program);
        command
    }

    fn pod_exec(&self, uid: u32) -> Command {
        let mut command = Command::new(&self.program);
        command.arg("pod-exec").arg("--netns").arg(self.netns.path()).arg("--cgroup").arg(&self.cgroup);
        command.arg("--uid").arg(uid.to_string());
        if let Some(users) = &self.netns.users {
            command.arg("--userns").arg(users.path());
        }
        command
    }
}

/// The file in a pod's folder that describes the pod to other processes.
pub(crate) const POD_FILE: &str = "pod.json";

impl Pod {
    /// Finds a pod of a running mesh, which another process may have started.
    ///
    /// `run` selects the mesh by the name that `Mesh::run` returns, such as `mt1f3a-0`. If `run` is `None`, exactly one
    /// running mesh must have a pod with this name.
    pub fn find(name: &PodName, run: Option<&str>) -> Result<Pod> {
        let mut matches = Vec::new();
        for candidate in list_folder(Path::new(RUNS_FOLDER))? {
            let path = Path::new(RUNS_FOLDER).join(&candidate).join(name.dotted()).join(POD_FILE);
            if run.is_none_or(|run| run == candidate) && path.is_file() && is_run_alive(&candidate)? {
                matches.push((candidate, path));
            }
        }
        match matches.as_slice() {
            [(_, path)] => {
                let text = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
                serde_json::from_str(&text).with_context(|| format!("cannot parse {}", path.display()))
            }
            [] => bail!("no running mesh has a pod {name}; start one with `tracer-lab up NAME`"),
            several => {
                let runs: Vec<_> = several.iter().map(|(run, _)| run.as_str()).collect();
                bail!("several running meshes have a pod {name}; choose one with --run: {}", runs.join(", "))
            }
        }
    }
}

#[derive(Args)]
pub struct PodExecArgs {
    #[arg(long)]
    netns: PathBuf,
    #[arg(long)]
    cgroup: PathBuf,
    /// The user namespace in which the uid and the gid count [default: the machine's]
    #[arg(long)]
    userns: Option<PathBuf>,
    /// The uid of the program.
    #[arg(long, default_value_t = 0)]
    uid: u32,
    /// The gid of the program [default: the uid]
    #[arg(long)]
    gid: Option<u32>,
    /// Kill the program when the process with this ID ends.
    #[arg(long)]
    parent: Option<u32>,
    #[arg(last = true, required = true)]
    program: Vec<OsString>,
}

impl PodExecArgs {
    /// Replaces this process with the program, inside the pod. Returns only if that fails.
    pub fn run(&self) -> Result<Infallible> {
        let [program, args @ ..] = self.program.as_slice() else { bail!("no program to run") };
        let procs_file = self.cgroup.join("cgroup.procs");
        fs::write(&procs_file, "0").with_context(|| format!("cannot join {}", procs_file.display()))?;
        isolation::enter_netns(&self.netns)?;
        // The program may be in a folder that only root may enter, such as /root. So open it while this process is
        // still root. If the new uid cannot execute the program by its path, the code below uses this descriptor.
        let opened = File::open(program);
        self.userns.as_deref().map(user_namespace::enter).transpose()?;
        switch_user(self.uid, self.gid.unwrap_or(self.uid))
            .with_context(|| format!("cannot become uid {}", self.uid))?;
        if let Some(parent) = self.parent {
            // Set the parent-death signal after `switch_user`, because a change of uid clears this setting.
            set_parent_process_death_signal(Some(Signal::KILL))
                .context("cannot request a signal for the end of the parent process")?;
            if getppid().map(Pid::as_raw_pid) != Some(parent.cast_signed()) {
                bail!("the parent process {parent} has ended");
            }
        }
        let error = Command::new(program).args(args).exec();
        let error = match opened {
            Ok(opened) if error.kind() == ErrorKind::PermissionDenied => {
                let descriptor = Path::new("/proc/self/fd").join(opened.as_raw_fd().to_string());
                Command::new(descriptor).arg0(program).args(args).exec()
            }
            _ => error,
        };
        Err(error).with_context(|| format!("cannot run {}", program.display()))
    }
}

fn switch_user(uid: u32, gid: u32) -> rustix::io::Result<()> {
    let (user, group) = (Uid::from_raw(uid), Gid::from_raw(gid));
    set_thread_groups(&[])?;
    set_thread_res_gid(group, group, group)?;
    set_thread_res_uid(user, user, user)
}
