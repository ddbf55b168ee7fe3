//! Finds out whether the mounted part of cgroup2 holds the pods of this node.
//!
//! A `cgroup_skb` program runs only for the sockets in or below its cgroup. It can be attached to any cgroup, so a wrong
//! mount causes no error: the probes just see no payload (trap 29 in `docs/kernel.md`).

use std::collections::HashSet;
use std::fmt;
use std::path::{Path, PathBuf};

use tracer_istio::mesh::facts::PodUid;

use super::{cgroups, node_cgroups};

/// What the facts show of this node's pods.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExpectedPods {
    /// The facts are missing, or they have pods but do not know this node.
    Unknown,
    /// The pods that run on this node. Each must have a cgroup.
    Running(Vec<PodUid>),
}

/// Whether the probes see the payload of all pods.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MountCoverage {
    /// They do, also for every later pod. Without cgroup2, the state of the hooks already shows what is missing.
    Whole,
    /// No pod is known to be missing so far.
    Provisional,
    Blind(BlindMount),
}

/// A mount that lacks pods of this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlindMount {
    path: PathBuf,
    /// The numbers of missing and of running pods. `None` for [`ExpectedPods::Unknown`].
    counts: Option<(usize, usize)>,
}

impl MountCoverage {
    /// Examines cgroup2 at `mount`, or by default as in /proc/self/mountinfo.
    pub fn find(mount: Option<&Path>, expected: &ExpectedPods) -> Self {
        let Ok(path) = cgroups::find_cgroup2(mount) else { return Self::Whole };
        // Only the kernel's own root lacks this file. The root of a cgroup namespace has it.
        if !path.join("cgroup.type").exists() {
            return Self::Whole;
        }
        let has_kubelet = node_cgroups::holds_kubepods(&path);
        let ExpectedPods::Running(running) = expected else {
            return if has_kubelet { Self::Provisional } else { Self::Blind(BlindMount { path, counts: None }) };
        };
        let found: HashSet<_> =
            cgroups::scan(&path).into_iter().filter_map(|(_, uid)| Some(PodUid::from(&*uid?))).collect();
        match running.iter().filter(|uid| !found.contains(uid)).count() {
            // A kubelet keeps all its pods below one cgroup.
            0 if has_kubelet && !running.is_empty() => Self::Whole,
            0 => Self::Provisional,
            missing => Self::Blind(BlindMount { path, counts: Some((missing, running.len())) }),
        }
    }
}

impl fmt::Display for BlindMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the cgroup mount {} lacks ", self.path.display())?;
        match self.counts {
            Some((missing, running)) => write!(f, "{missing} of the {running} running pods of this node")?,
            None => f.write_str("the cgroup `kubepods`, which holds the pods of a node")?,
        }
        f.write_str(", so their payload and their failed requests are not seen")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    const ONE: &str = "0c8a1d1e-3b7e-4d5a-9c8f-6b1f0a2d3e4f";
    const TWO: &str = "1c8a1d1e-3b7e-4d5a-9c8f-6b1f0a2d3e4f";

    #[test]
    fn judges_each_part_of_a_nodes_cgroups() {
        let root = tempfile::tempdir().expect("a folder");
        let (one, two) = (format!("node/kubepods/burstable/pod{ONE}"), format!("node/kubepods/besteffort/pod{TWO}"));
        let container = format!("{one}/5f1c");
        for folder in [&container, &two, "empty", "new/kubepods"] {
            fs::create_dir_all(root.path().join(folder)).expect("folders");
        }
        let running = |uids: &[&str]| ExpectedPods::Running(uids.iter().map(|uid| PodUid::from(*uid)).collect());
        let judge = |mount: &str, expected: &ExpectedPods| {
            let path = root.path().join(mount);
            for file in ["cgroup.controllers"].into_iter().chain((!mount.is_empty()).then_some("cgroup.type")) {
                fs::write(path.join(file), "").expect("a file");
            }
            match MountCoverage::find(Some(&path), expected) {
                MountCoverage::Whole => "whole".to_owned(),
                MountCoverage::Provisional => "so far".to_owned(),
                MountCoverage::Blind(BlindMount { counts: Some((missing, _)), .. }) => format!("lacks {missing}"),
                MountCoverage::Blind(_) => "blind".to_owned(),
            }
        };
        // The columns: no facts, no pods yet, the first pod, both pods, a pod without a cgroup.
        let facts = [ExpectedPods::Unknown, running(&[]), running(&[ONE]), running(&[ONE, TWO]), running(&[ONE, "x"])];
        for (mount, expected) in [
            ("", ["whole"; 5]),
            ("node", ["so far", "so far", "whole", "whole", "lacks 1"]),
            ("node/kubepods", ["so far", "so far", "whole", "whole", "lacks 1"]),
            ("node/kubepods/burstable", ["blind", "so far", "so far", "lacks 1", "lacks 1"]),
            (&container, ["blind", "so far", "lacks 1", "lacks 2", "lacks 2"]),
            ("empty", ["blind", "so far", "lacks 1", "lacks 2", "lacks 2"]),
            ("new", ["so far", "so far", "lacks 1", "lacks 2", "lacks 2"]),
        ] {
            assert_eq!(facts.each_ref().map(|facts| judge(mount, facts)), expected, "{mount}");
        }
    }
}
