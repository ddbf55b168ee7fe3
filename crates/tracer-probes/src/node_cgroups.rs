//! Finds the cgroups of this node's pods.
//!
//! A kubelet keeps all its pods below one cgroup, `kubepods`. If nodes share a kernel, each node usually mounts only
//! its own part of cgroup2, as in kind. If a node sees the `kubepods` of other nodes too, the pods' UIDs show which one
//! is its own.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use tracer_common::cgroup_scope;

use super::cgroups;

/// The cgroups that show whether a socket belongs to this node, and to one of its pods.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeCgroups {
    /// The id of the mounted root. Cgroups outside of it belong to other nodes.
    root: u64,
    /// The id of each `kubepods`, whether it is this node's, and its path.
    pods: Vec<(u64, bool, PathBuf)>,
}

/// The largest number of `kubepods`. The probes' map has room for the old and the new ones during a change, and
/// for the callers.
const MAX_KUBELETS: usize = cgroup_scope::MAX_ENTRIES as usize / 4 - 2;

impl NodeCgroups {
    /// Searches cgroup2 at `mount`, or by default as in /proc/self/mountinfo. `is_own_pod` gets the UID of a pod.
    /// Returns `None` if there is no cgroup2, or if it has no pod of this node.
    pub fn find(mount: Option<&Path>, is_own_pod: impl Fn(&str) -> bool) -> Option<Self> {
        let root = cgroups::find_cgroup2(mount).ok()?;
        let mut folders = Vec::new();
        find_kubepods(&root, cgroups::MAX_DEPTH, &mut folders);
        let has_own_pod =
            |folder: &Path| cgroups::scan(folder).iter().any(|(_, pod)| pod.as_deref().is_some_and(&is_own_pod));
        let id = |folder: &Path| fs::metadata(folder).ok().map(|folder| folder.ino());
        let mut pods: Vec<_> =
            folders.iter().filter_map(|folder| Some((id(folder)?, has_own_pod(folder), folder.clone()))).collect();
        pods.sort_by_key(|(id, is_own, _)| (!is_own, *id));
        pods.truncate(MAX_KUBELETS);
        let root = id(&root)?;
        pods.first().is_some_and(|(_, is_own, _)| *is_own).then_some(Self { root, pods })
    }

    /// Returns the path and the id of this node's `kubepods`.
    pub(super) fn own_kubepods(&self) -> impl Iterator<Item = (PathBuf, u64)> {
        self.pods.iter().filter(|(_, is_own, _)| *is_own).map(|(id, _, path)| (path.clone(), *id))
    }

    pub(super) fn is_kubepods(&self, cgroup: u64) -> bool {
        self.pods.iter().any(|(id, ..)| *id == cgroup)
    }

    /// Returns the entries of the probes' map `CGROUPS`.
    pub(super) fn entries(&self) -> impl Iterator<Item = (u64, u8)> {
        let place = |is_own| if is_own { cgroup_scope::PODS } else { cgroup_scope::OTHER_NODE };
        let pods = self.pods.iter().map(move |(id, is_own, _)| (*id, place(*is_own)));
        [(self.root, cgroup_scope::NODE)].into_iter().chain(pods)
    }
}

/// Returns whether `root` is a `kubepods`, or has one below it. A mount point hides the name of its cgroup, but a
/// `kubepods` always has a child for the pods without requests and limits.
pub(super) fn holds_kubepods(root: &Path) -> bool {
    let mut found = Vec::new();
    find_kubepods(root, cgroups::MAX_DEPTH, &mut found);
    let is_best_effort = |name: &str| name == "besteffort" || name.ends_with("kubepods-besteffort.slice");
    let mut children = fs::read_dir(root).into_iter().flatten().flatten();
    !found.is_empty() || children.any(|child| is_best_effort(&child.file_name().to_string_lossy()))
}

/// Finds the outermost `kubepods`. A cluster that runs inside a pod counts as that pod.
fn find_kubepods(folder: &Path, depth: usize, found: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.flatten().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        if is_kubepods(&entry.file_name().to_string_lossy()) {
            found.push(entry.path());
        } else if depth > 0 {
            find_kubepods(&entry.path(), depth - 1, found);
        }
    }
}

/// The name is `kubepods` with the cgroup driver `cgroupfs`, and `kubepods.slice` with `systemd`. A slice has the
/// kubelet's `cgroupRoot` as a prefix, as in kind's `kubelet-kubepods.slice`.
fn is_kubepods(name: &str) -> bool {
    name == "kubepods" || name.strip_suffix(".slice").is_some_and(|slice| slice.rsplit('-').next() == Some("kubepods"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cgroup_scope::{NODE, OTHER_NODE, PODS};

    const OWN: &str = "0c8a1d1e-3b7e-4d5a-9c8f-6b1f0a2d3e4f";
    const OTHER: &str = "1c8a1d1e-3b7e-4d5a-9c8f-6b1f0a2d3e4f";

    /// Creates these folders, and checks the entries that are found in them.
    fn check(folders: &[String], expected: Option<&[(&str, u8)]>) {
        let root = tempfile::tempdir().expect("a folder");
        fs::write(root.path().join("cgroup.controllers"), "").expect("a file");
        for folder in folders {
            fs::create_dir_all(root.path().join(folder)).expect("folders");
        }
        let found = NodeCgroups::find(Some(root.path()), |uid| uid == OWN);
        let entry = |(path, place): &(&str, u8)| (fs::metadata(root.path().join(path)).expect("a path").ino(), *place);
        let expected = expected.map(|entries| entries.iter().map(entry).collect::<Vec<_>>());
        assert_eq!(found.map(|found| found.entries().collect()), expected, "{folders:?}");
    }

    #[test]
    fn finds_the_pods_of_both_cgroup_drivers() {
        let uid = OWN.replace('-', "_");
        for (kubepods, pod) in [
            ("kubepods", format!("burstable/pod{OWN}")),
            ("kubepods.slice", format!("kubepods-pod{uid}.slice")),
            (
                "kubelet.slice/kubelet-kubepods.slice",
                format!("kubelet-kubepods-besteffort.slice/kubelet-kubepods-besteffort-pod{uid}.slice"),
            ),
        ] {
            let folders = [format!("{kubepods}/{pod}"), "system.slice/kubelet.service".to_owned()];
            check(&folders, Some(&[("", NODE), (kubepods, PODS)]));
        }
    }

    #[test]
    fn the_uids_show_which_kubelet_is_this_nodes() {
        let [other, own] = [format!("a/kubepods/pod{OTHER}"), format!("b/kubepods/pod{OWN}")];
        let nested = format!("{other}/kubepods/pod{OWN}");
        check(&[nested, own], Some(&[("", NODE), ("b/kubepods", PODS), ("a/kubepods", OTHER_NODE)]));
        check(&[other], None);
        check(&["system.slice".to_owned()], None);
    }
}
