//! The line of a tape for what the probes counted instead of describing it.

use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use tracer_engine::socket::{ShedCounts, ShedEvent};
use tracer_istio::net::{CgroupId, Ktime, NetNs};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(in crate::tape) struct ShedLine {
    at: u64,
    netns: u32,
    cgroup: u64,
    ip: IpAddr,
    #[serde(default, skip_serializing_if = "is_zero")]
    connects: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    accepts: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    failed_connects: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    error_answers: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    other_failures: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    unread: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    untracked: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    doubt: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    hides_peers: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl From<&ShedEvent> for ShedLine {
    fn from(&ShedEvent { at, netns, cgroup, ip, counts, casts_doubt, hides_peers }: &ShedEvent) -> Self {
        let ShedCounts { connects, accepts, failed_connects, error_answers, other_failures, unread, untracked } =
            counts;
        Self {
            at: at.0,
            netns: netns.0,
            cgroup: cgroup.0,
            ip,
            connects,
            accepts,
            failed_connects,
            error_answers,
            other_failures,
            unread,
            untracked,
            doubt: casts_doubt,
            hides_peers,
        }
    }
}

impl From<ShedLine> for ShedEvent {
    fn from(line: ShedLine) -> Self {
        let ShedLine {
            at,
            netns,
            cgroup,
            ip,
            connects,
            accepts,
            failed_connects,
            error_answers,
            other_failures,
            unread,
            untracked,
            doubt,
            hides_peers,
        } = line;
        Self {
            at: Ktime(at),
            netns: NetNs(netns),
            cgroup: CgroupId(cgroup),
            ip,
            counts: ShedCounts { connects, accepts, failed_connects, error_answers, other_failures, unread, untracked },
            casts_doubt: doubt,
            hides_peers,
        }
    }
}
