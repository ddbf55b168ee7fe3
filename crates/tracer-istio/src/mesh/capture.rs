//! Steps S1 and D1 of `docs/classification.md`: the iptables rules that redirect a pod's connections to its sidecar.
//! This module checks the rules in the order in which `istio-iptables` installs them
//! (`tools/istio-iptables/pkg/rules/run.go`).

use super::facts::{CaptureRules, InterceptionMode, Pod, Selection};
use crate::assumed::is_assumed;
use crate::net::Endpoint;
use crate::verdict::Cause;
use std::net::IpAddr;

/// Ports of the sidecar itself, which are never captured inbound: Prometheus, health, merged metrics, HBONE.
const NEVER_INBOUND: [u16; 4] = [15090, 15021, 15020, 15008];

/// The reason why the source's proxy does not capture a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CaptureBypass {
    /// The pod connects to its own address. Such a connection stays on the loopback interface.
    OwnAddress,
    /// The capture rules exclude the connection, or the client has no capture rules.
    Excluded(Cause),
}

impl std::fmt::Display for CaptureBypass {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CaptureBypass::OwnAddress => f.write_str("its own IP is never captured"),
            CaptureBypass::Excluded(Cause::SourcePortExcluded) => f.write_str("excludeOutboundPorts (istio-init -o)"),
            CaptureBypass::Excluded(Cause::SourceRangeExcluded) => {
                f.write_str("outbound IP ranges (istio-init -i, -x)")
            }
            CaptureBypass::Excluded(Cause::ProxyUid) => {
                f.write_str("the proxy's user ID is never captured (istio-init -u)")
            }
            CaptureBypass::Excluded(Cause::NotCaptured) => {
                f.write_str("labelled for ambient mode, but without ambient.istio.io/redirection")
            }
            CaptureBypass::Excluded(Cause::RedirectionLost) => f.write_str("the pod has lost its redirection"),
            CaptureBypass::Excluded(_) => f.write_str("no capture rules"),
        }
    }
}

/// Applies the rules of the chain OUTPUT in their order: the pod's own addresses, excluded ports (`-o`), the proxy's
/// user (`-u`), loopback, excluded ranges (`-x`), included ports (`-q`), included ranges (`-i`). The flags are
/// arguments of `istio-iptables`.
pub fn check_outbound(pod: &Pod, rules: &CaptureRules, uid: Option<u32>, to: Endpoint) -> Result<(), CaptureBypass> {
    if is_own_address(pod, to.ip) {
        return Err(CaptureBypass::OwnAddress);
    }
    if rules.mode == InterceptionMode::None {
        return Err(CaptureBypass::Excluded(Cause::SourceNotInMesh));
    }
    if rules.exclude_outbound_ports.contains(&to.port) {
        return Err(CaptureBypass::Excluded(Cause::SourcePortExcluded));
    }
    // `istio-iptables` exempts the group with the same ID too (`-g` defaults to `-u`).
    if [uid.or(pod.template.user), pod.template.group].iter().flatten().any(|id| rules.proxy_uids.contains(id)) {
        return Err(CaptureBypass::Excluded(Cause::ProxyUid));
    }
    if to.ip.is_loopback() || rules.exclude_outbound_ranges.iter().any(|range| range.contains(&to.ip)) {
        return Err(CaptureBypass::Excluded(Cause::SourceRangeExcluded));
    }
    if rules.include_outbound_ports.contains(&to.port) {
        return Ok(());
    }
    match &rules.include_outbound_ranges {
        Selection::All => Ok(()),
        Selection::Only(ranges) if ranges.iter().any(|range| range.contains(&to.ip)) => Ok(()),
        // The ranges of a sidecar are meant to contain the cluster's addresses.
        Selection::Only(ranges) if !ranges.is_empty() && is_assumed(to.ip) => Ok(()),
        Selection::Only(_) => Err(CaptureBypass::Excluded(Cause::SourceRangeExcluded)),
    }
}

/// Applies the rules of the chain PREROUTING. Excluded ports (`-d`) matter only if all ports are included (`-b *`).
pub fn captures_inbound(rules: &CaptureRules, port: u16) -> bool {
    if rules.mode == InterceptionMode::None || NEVER_INBOUND.contains(&port) {
        return false;
    }
    match &rules.include_inbound_ports {
        Selection::All => !rules.exclude_inbound_ports.contains(&port),
        Selection::Only(ports) => ports.contains(&port),
    }
}

pub fn is_own_address(pod: &Pod, ip: IpAddr) -> bool {
    pod.ips.iter().any(|own| own.to_canonical() == ip)
}
