//! Removes everything that belongs to a run of the lab.
//!
//! The owner of a run is the process that created it. When the run ends, the owner removes everything. If the owner was
//! killed, the next run or `tracer-lab clean` removes what is left. The names of network namespaces, cgroups and
//! folders begin with the name of their run, so the cleanup finds them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{LOCK, RUNS_FOLDER, lock_runs};
use crate::isolation;

/// How long to wait for killed processes to end. A process that is blocked in disk I/O does not end at once.
const TIMEOUT: Duration = Duration::from_secs(10);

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
pub(crate) fn remove_run(run: &str) -> Result<RemovedRun> {
    isolation::remove_cgroup(&isolation::cgroup2_mount()?.join(run), TIMEOUT)?;
    let mut namespaces = 0;
    for name in list_folder(Path::new(isolation::NETNS_FOLDER))? {
        if run_prefix(&name) == Some(run) {
            isolation::remove_netns(&name)?;
            namespaces += 1;
        }
    }
    let folder = Path::new(RUNS_FOLDER).join(run);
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

/// Returns whether the owner of a run is alive. A living owner holds the lock. If the lock file is gone, the owner
/// counts as alive if a process with the ID in the run's name exists.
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
    names.collect::<std::io::Result<_>>().with_context(|| format!("cannot list {path}"))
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
