//! Finds the memory limit of this process's container, in cgroup v2 or v1.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// cgroup v1 shows the lack of a limit as a number close to 2^63.
const UNLIMITED: u64 = 1 << 60;

/// Returns the smallest memory limit of this process's cgroup and of its visible ancestors, in bytes.
pub fn find_memory_limit() -> Option<u64> {
    let [cgroups, mounts] =
        ["/proc/self/cgroup", "/proc/self/mountinfo"].map(|path| fs::read(path).unwrap_or_default());
    read_smallest(&list_limit_files(&String::from_utf8_lossy(&cgroups), &String::from_utf8_lossy(&mounts)))
}

/// Returns the files that can have a limit. The arguments are the texts of `/proc/self/cgroup` and `/proc/self/mountinfo`.
pub fn list_limit_files(cgroups: &str, mountinfo: &str) -> Vec<PathBuf> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let find_own = |is_v1: bool| {
        cgroups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            (if is_v1 { has_memory(controllers) } else { controllers.is_empty() }).then_some(Path::new(path))
        })
    };
    let files_of_mount = |line: &str| {
        let (mount, source) = line.split_once(" - ")?;
        let (mut mount, mut source) = (mount.split(' ').skip(3), source.split(' '));
        let (root, point) = (mount.next()?, Path::new(mount.next()?));
        let (own, names) = match (source.next()?, source.nth(1)?) {
            ("cgroup2", _) => (find_own(false)?, &["memory.max", "memory.high"][..]),
            ("cgroup", options) if has_memory(options) => (find_own(true)?, &["memory.limit_in_bytes"][..]),
            _ => return None,
        };
        // A mount of the host's cgroups has a root such as `/../..` in a cgroup namespace, and does not show the way.
        let below = own.strip_prefix(root).ok()?;
        let is_plain = below.components().all(|part| matches!(part, Component::Normal(_)));
        let folders = below.ancestors().filter(|_| is_plain).map(|folder| point.join(folder));
        Some(folders.flat_map(|folder| names.iter().map(move |name| folder.join(name))).collect::<Vec<_>>())
    };
    mountinfo.lines().filter_map(files_of_mount).flatten().collect()
}

fn read_smallest(files: &[PathBuf]) -> Option<u64> {
    let limits = files.iter().filter_map(|file| fs::read_to_string(file).ok()?.trim().parse::<u64>().ok());
    limits.filter(|limit| *limit < UNLIMITED).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "46 36 0:42 / /sys/fs/cgroup rw,relatime shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn list(cgroups: &str, mountinfo: &str) -> Vec<String> {
        list_limit_files(cgroups, mountinfo).iter().map(|file| file.display().to_string()).collect()
    }

    #[test]
    fn finds_the_container_in_a_cgroup_namespace_beside_the_hosts_mount() {
        let host = "47 36 0:42 /../../.. /host/cgroup ro - cgroup2 cgroup2 rw\n";
        assert_eq!(list("0::/\n", &format!("{host}{V2}")), ["/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory.high"]);
    }

    #[test]
    fn includes_the_ancestors() {
        let files = list("0::/kubepods/pod1\n", V2);
        let limits: Vec<_> = files.iter().filter_map(|file| file.strip_suffix("/memory.max")).collect();
        assert_eq!(limits, ["/sys/fs/cgroup/kubepods/pod1", "/sys/fs/cgroup/kubepods", "/sys/fs/cgroup"]);
    }

    #[test]
    fn finds_the_memory_controller_of_cgroup_v1() {
        let cgroups = "5:cpu,cpuacct:/other\n4:memory:/kubepods/pod1/c\n";
        let mounts = "1 0 0:1 /other /sys/fs/cgroup/cpu ro - cgroup cgroup rw,cpu,cpuacct\n\
                      2 0 0:2 /kubepods/pod1/c /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n";
        assert_eq!(list(cgroups, mounts), ["/sys/fs/cgroup/memory/memory.limit_in_bytes"]);
    }

    #[test]
    fn ignores_a_cgroup_outside_the_mount() {
        assert_eq!(list("0::/../other\n", V2), [""; 0]);
        assert_eq!(list("nonsense", "more - nonsense"), [""; 0]);
    }

    #[test]
    fn takes_the_smallest_real_limit() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["max\n", "9223372036854771712\n", "1073741824\n", "536870912\n"].map(|text| {
            let file = folder.path().join(text.trim());
            fs::write(&file, text).unwrap();
            file
        });
        assert_eq!(read_smallest(&files), Some(512 << 20));
        assert_eq!(read_smallest(&[&files[..2], &[folder.path().join("missing")]].concat()), None);
    }
}
