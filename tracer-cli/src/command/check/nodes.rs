//! Judges the nodes before the installation, by what their kubelets report.

use super::finding::FindingState::{Degraded, Met, Skipped, Unknown, Unmet};
use super::finding::{Finding, FindingState};
use crate::command::install::survey::{ClusterNode, ClusterSurvey, NodeSystem};

/// The first kernel with the atomic operations that the required hook uses.
const FIRST_KERNEL: (u32, u32) = (5, 12);
const FIRST_SUPPORTED_KERNEL: (u32, u32) = (5, 15);
/// The first kernel with every optional hook.
const FIRST_COMPLETE_KERNEL: (u32, u32) = (5, 19);

pub(super) fn check_nodes(survey: &ClusterSurvey) -> Vec<Finding> {
    let nodes = match &survey.nodes {
        Ok(nodes) => nodes,
        Err(why) => return vec![Unknown.of("nodes", why)],
    };
    let mut findings: Vec<Finding> = nodes.iter().map(check_node).collect();
    if nodes.is_empty() {
        findings.push(Skipped.of("nodes", "the cluster has none yet"));
    } else if nodes.iter().all(|node| node.find_exclusion().is_some()) {
        findings.push(Unmet.of("nodes", "none can run the daemon; fix: add nodes with Linux"));
    }
    let details = "not checked until the daemons run: BTF, cgroup2, lockdown, SELinux, and the pull of the image";
    findings.push(Skipped.of("on the nodes", details));
    findings
}

fn check_node(node: &ClusterNode) -> Finding {
    let name = format!("node {}", node.metadata.name);
    let NodeSystem { architecture, kernel_version, .. } = &node.status.node_info;
    if let Some(reason) = node.find_exclusion() {
        return Skipped.of(name, format!("will not be traced: {reason}"));
    }
    if !["", "amd64", "arm64"].contains(&&**architecture) {
        return Unmet.of(name, format!("its architecture is {architecture}, and the image is for amd64 and arm64"));
    }
    let (state, details) = judge_kernel(kernel_version);
    state.of(name, details)
}

/// Judges a kernel by its release, such as `6.1.0-59-amd64`. Only a daemon shows what really loads.
pub(super) fn judge_kernel(release: &str) -> (FindingState, String) {
    let mut numbers = release.split(['.', '-', '+']).map_while(|part| part.parse::<u32>().ok());
    let Some(version) = numbers.next().zip(numbers.next()) else {
        return (Unknown, "its kubelet reports no kernel version".to_owned());
    };
    let (state, remark) = match version {
        _ if version >= FIRST_COMPLETE_KERNEL => (Met, "is new enough"),
        _ if release.contains(".el9") => (Skipped, "has eBPF of later versions, so its number shows nothing"),
        _ if version >= FIRST_SUPPORTED_KERNEL => {
            (Degraded, "lacks optional hooks, such as drop reasons before 5.17; fix: use Linux 6.1 or later")
        }
        _ if version >= FIRST_KERNEL || release.contains(".el8") => {
            (Unknown, "works only with backports; run `mesh-tracer check` on the node, or use Linux 6.1 or later")
        }
        _ => (Unmet, "is too old to load the probes; fix: use Linux 6.1 or later"),
    };
    (state, format!("Linux {release} {remark}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn judges_a_kernel_only_if_its_number_allows_it() {
        for (release, state) in [
            ("6.12.40-64.114.amzn2023.x86_64", Met),
            ("6.6+", Met),
            ("5.15.0-1092-azure", Degraded),
            ("5.14.0-570.19.1.el9_6.x86_64", Skipped),
            ("5.14.21-150500.55.65-default", Unknown),
            ("4.18.0-553.el8_10.x86_64", Unknown),
            ("5.10.240-238.959.amzn2.x86_64", Unmet),
            ("3.10.0-1160.el7.x86_64", Unmet),
            ("", Unknown),
        ] {
            assert_eq!(judge_kernel(release).0, state, "{release}");
        }
    }

    #[test]
    fn fails_if_no_node_can_run_the_daemon() {
        let fargate = json!({ "metadata": { "labels": { "eks.amazonaws.com/compute-type": "fargate" } } });
        let windows = json!({ "metadata": { "labels": { "kubernetes.io/os": "windows" } } });
        let linux =
            |machine: &str| json!({ "status": { "nodeInfo": { "kernelVersion": "6.1.0", "architecture": machine } } });
        let states =
            |nodes| check_nodes(&ClusterSurvey::with_nodes(nodes)).iter().map(|line| line.state).collect::<Vec<_>>();
        assert_eq!(states(json!([fargate, windows])), [Skipped, Skipped, Unmet, Skipped]);
        assert_eq!(states(json!([fargate, linux("arm64"), linux("s390x")])), [Skipped, Met, Unmet, Skipped]);
    }
}
