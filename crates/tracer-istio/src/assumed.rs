//! Placeholders for the addresses of pods, Services and nodes that exist only as manifests.
//!
//! They come from 0.0.0.0/8, which no cluster uses. The reserved range 240.0.0.0/4 does not serve: GKE gives it to pods,
//! and istiod to ServiceEntries.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};

/// The range of all placeholders.
pub const PLACEHOLDERS: &str = "0.240.0.0/12";

/// The nodes of derived pods. The pods of a workload alternate between them.
pub const ASSUMED_NODES: [&str; 2] = ["assumed-node-1", "assumed-node-2"];

/// The first address and the size of a part of [`PLACEHOLDERS`], and the text that stands for its addresses.
struct PlaceholderRange(Ipv4Addr, u32, &'static str);

const PODS: PlaceholderRange = PlaceholderRange(Ipv4Addr::new(0, 240, 0, 0), 1 << 19, "<pod-ip>");
const SERVICES: PlaceholderRange = PlaceholderRange(Ipv4Addr::new(0, 248, 0, 0), 1 << 18, "<cluster-ip>");
const NODES: PlaceholderRange = PlaceholderRange(Ipv4Addr::new(0, 252, 0, 0), 1 << 18, "<node-ip>");

/// A placeholder for the address from which the API server connects.
pub const API_SERVER_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(0, 255, 255, 254));

/// The address that stands for a host outside the cluster, whose real address the facts do not have (RFC 5737).
pub const OUTSIDE_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 254));

/// A source of unused placeholders. Its methods return `None` when their range is used up.
#[derive(Clone, Debug, Default)]
pub struct AssumedAddresses {
    pods: u32,
    services: u32,
    nodes: u32,
}

impl AssumedAddresses {
    /// Returns a source for a change of facts that may have placeholders already. It begins in the middle of each range.
    pub fn for_change() -> Self {
        Self { pods: PODS.1 / 2, services: SERVICES.1 / 2, nodes: NODES.1 / 2 }
    }

    pub fn next_pod_ip(&mut self) -> Option<IpAddr> {
        PODS.take(&mut self.pods)
    }

    pub fn next_cluster_ip(&mut self) -> Option<IpAddr> {
        SERVICES.take(&mut self.services)
    }

    pub fn next_node_address(&mut self) -> Option<IpAddr> {
        NODES.take(&mut self.nodes)
    }
}

impl PlaceholderRange {
    fn take(&self, used: &mut u32) -> Option<IpAddr> {
        *used = used.saturating_add(1);
        (*used < self.1).then(|| Ipv4Addr::from_bits(self.0.to_bits() + *used).into())
    }
}

fn find_stand_in(ip: Ipv4Addr) -> Option<&'static str> {
    let contains = |range: &PlaceholderRange| (1..range.1).contains(&ip.to_bits().wrapping_sub(range.0.to_bits()));
    [PODS, SERVICES, NODES].into_iter().find(contains).map(|range| range.2)
}

/// Returns whether the address is a placeholder.
pub fn is_assumed(ip: IpAddr) -> bool {
    matches!(ip, IpAddr::V4(ip) if find_stand_in(ip).is_some())
}

/// Returns whether the address stands for an unknown one: a placeholder, an outside host or an outside client. A patch
/// with such an address would not apply to the real call.
pub(crate) fn is_stand_in(ip: IpAddr) -> bool {
    is_assumed(ip) || ip == OUTSIDE_ADDRESS || ip.is_unspecified()
}

/// Replaces each placeholder in a text by `<pod-ip>`, `<cluster-ip>` or `<node-ip>`. Borrows a text without any.
pub fn hide_placeholders(text: &str) -> Cow<'_, str> {
    let is_of_address = |c: char| c.is_ascii_digit() || c == '.';
    let (mut hidden, mut copied) = (String::new(), 0);
    for (start, _) in text.match_indices("0.2") {
        if start < copied || text[..start].ends_with(is_of_address) {
            continue;
        }
        let rest = &text[start..];
        let word = rest[..rest.find(|c| !is_of_address(c)).unwrap_or(rest.len())].trim_end_matches('.');
        if let Some(stand_in) = word.parse().ok().and_then(find_stand_in) {
            hidden.extend([&text[copied..start], stand_in]);
            copied = start + word.len();
        }
    }
    if copied == 0 { text.into() } else { (hidden + &text[copied..]).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hides_only_placeholders() {
        let mut addresses = AssumedAddresses::default();
        let [pod, service] = [addresses.next_pod_ip(), addresses.next_cluster_ip()].map(Option::unwrap);
        let text = format!("{pod}:80, listener {service}_80 and {API_SERVER_ADDRESS}.");
        assert_eq!(hide_placeholders(&text), "<pod-ip>:80, listener <cluster-ip>_80 and <node-ip>.");
        for real in ["10.240.0.1:80", "0.0.0.0_80", "1.0.240.0.1", "0.2", "0.240.0.1.5", PLACEHOLDERS] {
            assert!(matches!(hide_placeholders(real), Cow::Borrowed(_)), "{real}");
        }
    }
}
