//! A run of the lab is one started mesh or cluster. This module manages a run's name, files and processes, and ends the
//! run.
//!
//! Everything that a run creates has a name that begins with the run's name. So a cleanup can find all of it.
//! When the run ends, the process that created it removes everything. If that process was killed, the next run or
//! `tracer-lab clean` removes what is left.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Pid, setpriority_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::{isolation, user_namespace};

/// The folder with the files of all runs: sockets, certificates, configurations and logs.
pub(crate) const RUNS_FOLDER: &str = "/run/tracer-lab";

/// The lock file in a run's folder. The run's owner, which is the process that created the run, holds the lock. The
/// kernel releases the lock when the owner ends, for whatever reason.
const LOCK: &str = "lock";

pub(crate) struct Run {
    name: String,
    folder: PathBuf,
    cgroup: PathBuf,
    state: Mutex<RunState>,
    _lock: File,
}

/// A child process of a run. The run kills and reaps it.
pub(crate) type ChildProcess = Arc<Mutex<Child>>;

#[derive(Default)]
struct RunState {
    ended: bool,
    processes: Vec<ChildProcess>,
}

impl Run {
    /// Creates the run's folder and takes its lock.
    pub(crate) fn begin() -> Result<Arc<Run>> {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let cgroups = isolation::cgroup2_mount()?;
        let _runs_lock = lock_runs()?;
        let name = format!("mt{:x}-{}", std::process::id(), RUNS.fetch_add(1, Ordering::Relaxed));
        let folder = Path::new(RUNS_FOLDER).join(&name);
        fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let path = folder.join(LOCK);
        let lock = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive)
            .with_context(|| format!("cannot lock {}", path.display()))?;
        let cgroup = cgroups.join(&name);
        Ok(Arc::new(Run { name, folder, cgroup, state: Mutex::default(), _lock: lock }))
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the name of the network namespace for one part of the run.
    pub(crate) fn netns_name(&self, part: &str) -> String {
        format!("{}-{part}", self.name)
    }

    pub(crate) fn cgroup(&self) -> &Path {
        &self.cgroup
    }

    /// Returns the name of the node's end of a pod's veth pair. A link's name has at most 15 characters, so the result
    /// contains the pod's number instead of the pod's name.
    pub(crate) fn link_name(&self, pod: usize) -> String {
        format!("{}v{pod}", self.name)
    }

    /// Returns the cgroup of a pod. The path follows the kubelet's layout, so that a tracer can read the pod's UID from
    /// the path.
    pub(crate) fn pod_cgroup(&self, node: &str, uid: &str) -> PathBuf {
        self.node_cgroup(node).join("kubepods").join(format!("pod{uid}"))
    }

    /// Returns the cgroup that contains all processes of a node.
    pub(crate) fn node_cgroup(&self, node: &str) -> PathBuf {
        self.cgroup.join(node)
    }

    /// Runs `create`, which creates a resource of the run, such as a network namespace. The run cannot end meanwhile,
    /// so its cleanup cannot miss the new resource. Fails if the run has already ended.
    pub(crate) fn create_resource<T>(&self, create: impl FnOnce() -> Result<T>) -> Result<T> {
        let _state = self.lock_state()?;
        create()
    }

    /// Starts a process, which is killed when the run ends.
    pub(crate) fn spawn(&self, command: Command) -> Result<ChildProcess> {
        let mut state = self.lock_state()?;
        let program = command.get_program().to_string_lossy().into_owned();
        let child = spawn_child(command).with_context(|| format!("cannot start {program}"))?;
        let process = Arc::new(Mutex::new(child));
        state.processes.push(Arc::clone(&process));
        Ok(process)
    }

    /// Calls `prioritize_thread` for all threads of the run's processes.
    pub(crate) fn prioritize(&self) -> Result<()> {
        for process in &self.lock_state()?.processes {
            let pid = process.lock().unwrap_or_else(PoisonError::into_inner).id();
            let threads = list_folder(Path::new(&format!("/proc/{pid}/task")))?;
            threads.iter().filter_map(|id| Pid::from_raw(id.parse().ok()?)).for_each(prioritize_thread);
        }
        Ok(())
    }

    /// Kills every process and removes everything with the run's name. A second call does nothing.
    fn end(&self) -> Result<()> {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.ended {
            return Ok(());
        }
        state.ended = true;
        // Kill the processes one by one first. `remove_run` kills only the processes in the cgroup, and a process that
        // has just started may still be outside of the cgroup.
        for process in &state.processes {
            let mut child = process.lock().unwrap_or_else(PoisonError::into_inner);
            // Both calls fail only if the child was reaped before.
            let _killed = child.kill();
            let _reaped = child.wait();
        }
        remove_run(&self.name)?;
        Ok(())
    }

    /// Ends the run. Prints a warning if something could not be removed.
    pub(crate) fn end_or_warn(&self) {
        if let Err(error) = self.end() {
            eprintln!("warning: cannot remove all of run {}: {error:#}; try `tracer-lab clean`", self.name);
        }
    }

    /// Locks the state. Fails if the run has ended.
    fn lock_state(&self) -> Result<MutexGuard<'_, RunState>> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.ended {
            bail!("run {} has ended", self.name);
        }
        Ok(state)
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        self.end_or_warn();
    }
}

/// Lets a thread run before the ordinary work of the machine.
pub(crate) fn prioritize_thread(thread: Pid) {
    const NICENESS: i32 = -15;
    // The thread may have ended. Without CAP_SYS_NICE, the mesh still works, and is only slower on a busy machine.
    let _refused = setpriority_process(Some(thread), NICENESS);
}

/// Locks the folder of all runs, so that a cleanup never finds a run that is only half created.
fn lock_runs() -> Result<File> {
    fs::create_dir_all(RUNS_FOLDER).with_context(|| format!("cannot create {RUNS_FOLDER}"))?;
    let folder = File::open(RUNS_FOLDER).with_context(|| format!("cannot open {RUNS_FOLDER}"))?;
    flock(&folder, FlockOperation::LockExclusive).with_context(|| format!("cannot lock {RUNS_FOLDER}"))?;
    Ok(folder)
}

/// The runs of this process. The signal thread (`end_runs_on_signals`) ends them on SIGHUP, SIGINT or SIGTERM.
static RUNS: Mutex<Vec<Weak<Run>>> = Mutex::new(Vec::new());
/// Whether one of these signals has arrived. If so, the signal thread is ending all runs, and will end this process
/// afterwards.
static ENDING: AtomicBool = AtomicBool::new(false);

/// A guard that ends its run when the guard is dropped. If a signal ends the process, the run is ended first.
pub(crate) struct RunGuard(Arc<Run>);

/// Returns a guard for the run. The first call also starts the thread that ends all runs when a signal arrives.
pub(crate) fn guard(run: Arc<Run>) -> Result<RunGuard> {
    static SIGNAL_THREAD: OnceLock<()> = OnceLock::new();
    let mut runs = RUNS.lock().unwrap_or_else(PoisonError::into_inner);
    if SIGNAL_THREAD.get().is_none() {
        let signals = Signals::new([SIGHUP, SIGINT, SIGTERM]).context("cannot watch for signals")?;
        thread::spawn(|| end_runs_on_signals(signals));
        SIGNAL_THREAD.get_or_init(|| ());
    }
    runs.retain(|run| run.strong_count() > 0);
    runs.push(Arc::downgrade(&run));
    Ok(RunGuard(run))
}

fn end_runs_on_signals(mut signals: Signals) {
    for signal in signals.forever() {
        ENDING.store(true, Ordering::SeqCst);
        let runs = RUNS.lock().unwrap_or_else(PoisonError::into_inner);
        runs.iter().filter_map(Weak::upgrade).for_each(|run| run.end_or_warn());
        if let Err(error) = emulate_default_handler(signal) {
            eprintln!("warning: signal {signal} did not end this process: {error}");
        }
    }
}

impl Deref for RunGuard {
    type Target = Run;

    fn deref(&self) -> &Run {
        &self.0
    }
}

impl Drop for RunGuard {
    fn drop(&mut self) {
        self.0.end_or_warn();
        // After a signal, block until the signal thread ends the process. The signal thread kills the proxies of all
        // runs. If the current thread continued, it would report the killed proxies as a failure.
        while ENDING.load(Ordering::SeqCst) {
            thread::park();
        }
    }
}

/// A command to start, and the channel for the result.
type SpawnRequest = (Command, SyncSender<io::Result<Child>>);

/// Starts a child process from a thread that lives as long as the calling process.
///
/// Many of the lab's children ask the kernel to kill them when their parent ends (the parent-death signal). The kernel
/// sends this signal when the *thread* that started the child ends, even if the thread's process lives on. A test may
/// start a mesh on a short-lived thread and use it on another. If the short-lived thread started the children itself,
/// they would be killed when it ends.
pub(crate) fn spawn_child(command: Command) -> io::Result<Child> {
    static SPAWNER: OnceLock<SyncSender<SpawnRequest>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (requests, queue) = sync_channel::<SpawnRequest>(16);
        thread::spawn(move || {
            for (mut command, reply) in queue {
                // Sending fails if the requesting thread has panicked meanwhile. The cleanup of the run then kills the
                // child.
                let _gone = reply.send(command.spawn());
            }
        });
        requests
    });
    let (reply, spawned) = sync_channel(1);
    let ended = || io::Error::other("the thread that starts processes has ended");
    spawner.send((command, reply)).map_err(|_| ended())?;
    spawned.recv().map_err(|_| ended())?
}

/// How long to wait for killed processes to end. A process that is blocked in disk I/O does not end at once.
const KILL_TIMEOUT: Duration = Duration::from_mins(1);

/// A run that was removed because its owner had died.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemovedRun {
    pub run: String,
    pub namespaces: usize,
}

/// Removes everything that is left of runs whose owner has died.
pub fn remove_dead_runs() -> Result<Vec<RemovedRun>> {
    let _runs_lock = lock_runs()?;
    let mut runs = BTreeSet::new();
    for folder in [Path::new(isolation::NETNS_FOLDER), &isolation::cgroup2_mount()?, Path::new(RUNS_FOLDER)] {
        runs.extend(list_folder(folder)?.iter().filter_map(|name| run_prefix(name)).map(str::to_owned));
    }
    let mut removed = Vec::new();
    for run in runs {
        if !is_run_alive(&run)? {
            removed.push(remove_run(&run)?);
        }
    }
    Ok(removed)
}

/// Removes everything that belongs to a run.
///
/// The cgroup is removed first, because this step kills the processes, and a namespace exists as long as it has a
/// process. The folder is removed last, so that the run's lock file remains if an earlier step fails. After the owner
/// has ended, the next cleanup finds this file unlocked, counts the run as dead and removes the rest.
fn remove_run(run: &str) -> Result<RemovedRun> {
    isolation::remove_cgroup(&isolation::cgroup2_mount()?.join(run), KILL_TIMEOUT)?;
    let mut namespaces = 0;
    for name in list_folder(Path::new(isolation::NETNS_FOLDER))? {
        if run_prefix(&name) == Some(run) {
            isolation::remove_netns(&name)?;
            namespaces += 1;
        }
    }
    let folder = Path::new(RUNS_FOLDER).join(run);
    user_namespace::remove_all(&folder);
    match fs::remove_dir_all(&folder) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", folder.display()))
        }
        _ => Ok(RemovedRun { run: run.to_owned(), namespaces }),
    }
}

/// Returns the run's name at the start of `name`, such as `mt1f3a-12` in `mt1f3a-12-search.es-0`. A run's name consists
/// of `mt`, the owner's process ID in hexadecimal, `-` and a number.
fn run_prefix(name: &str) -> Option<&str> {
    let (pid, rest) = name.strip_prefix("mt")?.split_once('-')?;
    let number = rest.split('-').next()?;
    u32::from_str_radix(pid, 16).ok()?;
    number.parse::<u32>().ok()?;
    Some(&name[.."mt".len() + pid.len() + "-".len() + number.len()])
}

/// Returns whether the owner of a run is alive. A living owner holds the lock. If the lock file is gone, this function
/// takes the process ID from the run's name, and checks whether that process exists.
pub(crate) fn is_run_alive(run: &str) -> Result<bool> {
    let path = Path::new(RUNS_FOLDER).join(run).join(LOCK);
    match File::open(&path) {
        Ok(lock) => match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(false),
            Err(Errno::WOULDBLOCK) => Ok(true),
            Err(error) => Err(error).with_context(|| format!("cannot try the lock {}", path.display())),
        },
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(owner_pid(run).is_some_and(process_exists)),
        Err(error) => Err(error).with_context(|| format!("cannot open {}", path.display())),
    }
}

fn owner_pid(run: &str) -> Option<u32> {
    u32::from_str_radix(run.strip_prefix("mt")?.split('-').next()?, 16).ok()
}

fn process_exists(pid: u32) -> bool {
    Path::new("/proc").join(pid.to_string()).exists()
}

/// Returns the names of the entries of a folder, or none if the folder does not exist.
pub(crate) fn list_folder(folder: &Path) -> Result<Vec<String>> {
    let path = folder.display();
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        // For example, `/run/netns` does not exist before the first namespace is created.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("cannot list {path}")),
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect::<io::Result<_>>().with_context(|| format!("cannot list {path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_run_in_the_names_of_its_parts() {
        assert_eq!(run_prefix("mt1f3a-0"), Some("mt1f3a-0"));
        assert_eq!(run_prefix("mt1f3a-12-search.es-0"), Some("mt1f3a-12"));
        assert_eq!(run_prefix("mt1f3a-1-node"), Some("mt1f3a-1"));
        for other_name in ["cni-1f3a-0", "mt1f3a", "mtu-0", "mt-0", "mt1f3a-x", "my-mt1f3a-0"] {
            assert_eq!(run_prefix(other_name), None, "{other_name}");
        }
        assert_eq!(owner_pid("mt1f3a-12"), Some(0x1f3a));
    }
}
