//! Starts a daemon with the settings of the DaemonSet.

use std::fs::{self, File};
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};

use super::container::{Container, find_mount};
use super::manifest::ContainerSettings;
use super::{Daemon, LOG_FILE};
use crate::shell;

/// The source of the daemon's facts. It takes the place of the manifest's `--kube`.
#[derive(Clone, Copy)]
pub enum FactsSource<'a> {
    /// The daemon reads a copy, `Daemon::FACTS`. Without CAP_DAC_OVERRIDE, it may be unable to enter the checkout.
    File(&'a Path),
    /// The text of `Daemon::FACTS`.
    Text(&'a str),
    /// The API server of this kubeconfig.
    Kube(&'a Path),
    /// The files of a ServiceAccount in this folder, which the daemon finds by itself, as in a pod.
    ServiceAccount(&'a Path),
}

/// A difference from the DaemonSet.
#[derive(Clone, Copy)]
pub enum Deviation<'a> {
    /// Another value for one of its flags, as `--name=value`.
    Flag(&'a str),
    HostPid,
    /// Leaves out the manifest's flags that the program lacks.
    OlderProgram,
}

/// The settings of a daemon that is not started yet. Its flags, capabilities, memory limit and PID namespace are those
/// of `manifests/base/daemonset.yaml`. It shares the network namespace of the thread that starts it.
#[must_use]
pub struct DaemonBuilder<'a> {
    program: PathBuf,
    facts: FactsSource<'a>,
    folder: Option<PathBuf>,
    node_cgroup: Option<&'a Path>,
    args: Vec<&'a str>,
    variables: Vec<(&'a str, &'a str)>,
    deviations: Vec<(Deviation<'a>, &'a str)>,
}

impl<'a> DaemonBuilder<'a> {
    pub fn new(program: &Path, facts: FactsSource<'a>) -> Self {
        let (program, variables) = (program.to_owned(), vec![("NODE_NAME", "node-1")]);
        Self { program, facts, folder: None, node_cgroup: None, args: Vec::new(), variables, deviations: Vec::new() }
    }

    /// Sets the folder that stands for the pod's volumes. The default is a new one, which is removed with the daemon.
    pub fn folder(self, folder: &Path) -> Self {
        Self { folder: Some(folder.to_owned()), ..self }
    }

    /// Sets the cgroup that the node has as its root, as a node of kind does. The default is the machine's root.
    pub fn node_cgroup(self, cgroup: &'a Path) -> Self {
        Self { node_cgroup: Some(cgroup), ..self }
    }

    /// Adds flags that the manifest does not set.
    pub fn args(mut self, args: &[&'a str]) -> Self {
        self.args.extend(args);
        self
    }

    /// Sets an environment variable. The daemon inherits only PATH. `NODE_NAME` is `node-1` by default.
    pub fn env(mut self, name: &'a str, value: &'a str) -> Self {
        self.variables.push((name, value));
        self
    }

    /// Departs from the manifest. The daemon's log begins with the reason.
    pub fn deviate(mut self, deviation: Deviation<'a>, reason: &'a str) -> Self {
        self.deviations.push((deviation, reason));
        self
    }

    /// Starts the daemon, and waits until it is ready.
    pub fn start(self) -> Result<Daemon> {
        let daemon = self.start_unready()?;
        daemon.wait_for_log("INFO ready")?;
        Ok(daemon)
    }

    /// Starts the daemon, and waits only until its probes are attached.
    pub fn start_unready(self) -> Result<Daemon> {
        static STARTS: AtomicU32 = AtomicU32::new(0);
        let name = format!("mesh-tracer-{}-{}", std::process::id(), STARTS.fetch_add(1, Ordering::Relaxed));
        let node = self.node_cgroup.map(Path::to_owned).or_else(|| find_mount("cgroup2", "rw"));
        let node = node.context("cannot find a writable cgroup2; try `mount -t cgroup2 none /sys/fs/cgroup`")?;
        let (program, listen) = (std::path::absolute(&self.program)?, find_free_address()?);
        let mut settings = self.read_settings(&node, listen)?;
        let container = Container::create(&node, &name, &settings)?;
        if let Err(error) = container.limit_memory(settings.memory_limit_mib) {
            eprintln!("warning: {error:#}; the kernel does not enforce the daemon's memory limit");
            settings.args.insert(1, format!("--memory-limit={}MiB", settings.memory_limit_mib));
        }

        let folder = self.folder.clone().unwrap_or_else(|| std::env::temp_dir().join(name));
        let log = fs::create_dir_all(&folder).and_then(|()| File::create(folder.join(LOG_FILE)));
        let mut log = log.with_context(|| format!("cannot create a log in {}", folder.display()))?;
        for (_, reason) in &self.deviations {
            writeln!(log, "This daemon differs from the DaemonSet: {reason}")?;
        }
        let is_in_pod = matches!(self.facts, FactsSource::ServiceAccount(_));
        let mut command = container.command(&settings, if is_in_pod { MOUNT_ACCOUNT } else { "" });
        command.arg(&program).args(&settings.args).args(&self.args).current_dir(&folder);
        command.env_clear().env("PATH", std::env::join_paths(shell::search_path())?).envs(self.variables);
        self.facts.pass_to(&mut command, &folder).context("cannot pass the facts to the daemon")?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log);
        let mut process = command.spawn().context("cannot start unshare; install Debian's package util-linux")?;
        let (stdout, is_temporary) = (process.stdout.take(), self.folder.is_none());
        let mut daemon =
            Daemon { program, folder, listen, stdout, pid: 0, process: process.into(), container, is_temporary };
        daemon.wait_for_log("tracing node")?;
        daemon.pid = daemon.container.find_pid()?;
        Ok(daemon)
    }

    /// Returns the manifest's settings with the paths of this machine, and with the deviations.
    fn read_settings(&self, node: &Path, listen: SocketAddr) -> Result<ContainerSettings> {
        let mut settings = ContainerSettings::read()?;
        for name in self.args.iter().map(|arg| flag_name(arg)) {
            let is_shipped = settings.args.iter().any(|shipped| flag_name(shipped) == name);
            ensure!(!is_shipped, "the DaemonSet sets {name}; to change it, use `deviate` and give the reason");
        }
        let shipped = settings.args.iter().filter(|arg| *arg != "--kube");
        settings.args = shipped.map(|arg| localize_flag(arg, node, listen)).collect::<Result<_>>()?;
        for (deviation, _) in &self.deviations {
            match *deviation {
                // The last value of a flag counts.
                Deviation::Flag(flag) => settings.args.push(flag.to_owned()),
                Deviation::HostPid => settings.has_host_pid = true,
                Deviation::OlderProgram => {
                    let help = shell::read_output(Command::new(&self.program).args(["run", "--help"]))?;
                    settings.args.retain(|arg| help.contains(flag_name(arg)));
                }
            }
        }
        Ok(settings)
    }
}

/// Puts the folder `$ACCOUNT` where a kubelet mounts the files of the ServiceAccount.
const MOUNT_ACCOUNT: &str = r#"mount -t tmpfs tmpfs /var/run
mkdir -p /var/run/secrets/kubernetes.io
ln -s "$ACCOUNT" /var/run/secrets/kubernetes.io/serviceaccount"#;

impl FactsSource<'_> {
    fn pass_to(self, command: &mut Command, folder: &Path) -> Result<()> {
        let write = |text: &[u8]| fs::write(folder.join(Daemon::FACTS), text).map(|()| ["--facts", Daemon::FACTS]);
        match self {
            Self::File(file) => command.args(write(&fs::read(file)?)?),
            Self::Text(text) => command.args(write(text.as_bytes())?),
            Self::Kube(kubeconfig) => command.arg("--kube").env("KUBECONFIG", kubeconfig),
            Self::ServiceAccount(account) => command.env("ACCOUNT", account),
        };
        Ok(())
    }
}

fn flag_name(arg: &str) -> &str {
    arg.split_once('=').map_or(arg, |(name, _)| name)
}

/// Replaces the pod's address and volumes in a flag. The daemon's own files get relative paths, because the path of a
/// Unix socket has at most 108 bytes.
fn localize_flag(arg: &str, node: &Path, listen: SocketAddr) -> Result<String> {
    let Some((name, value)) = arg.split_once('=').filter(|(_, value)| value.starts_with(['/', '$'])) else {
        return Ok(arg.to_owned());
    };
    let places = [
        ("$(POD_IP):9464", &*listen.to_string()),
        ("/run/mesh-tracer/", ""),
        ("/var/log/mesh-tracer/", ""),
        ("/host/net-stat", "/proc/net/stat"),
        ("/host/cgroup", &*node.to_string_lossy()),
    ];
    let local = places.iter().find_map(|(inside, here)| Some(format!("{name}={here}{}", value.strip_prefix(inside)?)));
    local.with_context(|| format!("the harness has no place for the DaemonSet's {arg}"))
}

/// Returns a free port on a loopback address that contains this process's ID, so that no other test takes the port.
fn find_free_address() -> Result<SocketAddr> {
    let ip = Ipv4Addr::from_bits(Ipv4Addr::new(127, 64, 0, 0).to_bits() + std::process::id());
    TcpListener::bind((ip, 0)).and_then(|free| free.local_addr()).with_context(|| format!("no free port on {ip}"))
}
