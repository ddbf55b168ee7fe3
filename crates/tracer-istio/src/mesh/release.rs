//! Rules that differ between releases of Istio, and the releases against which the simulation was checked.
//!
//! istiod generates the configuration of every proxy, so istiod's release decides each of these rules. The version of
//! the proxy does not matter: Istio's code for these rules never calls `Proxy.VersionGreaterOrEqual`. For example, a
//! proxy of version 1.30 follows the rules of 1.31 as soon as istiod is upgraded to 1.31.
//!
//! The module `differences` has the table of these rules. If a cluster uses a newer setting without a row, such as
//! `ALLOW_ANY_DYNAMIC_DNS`, the simulation assumes that istiod supports it.

mod differences;

pub(crate) use differences::{DifferenceEffect, ReleaseDifference};

use super::facts::{ControlPlane, Enrolment, NativeSidecars, Pod};
use crate::net::Name;

/// The oldest and the newest minor release against which our tests check the simulation.
pub(crate) const OLDEST_CHECKED: MinorRelease = MinorRelease(1, 30);
pub(crate) const NEWEST_CHECKED: MinorRelease = MinorRelease(1, 32);
/// The oldest minor release whose differences are in the table.
pub(crate) const OLDEST_KNOWN: MinorRelease = MinorRelease(1, 24);

/// The first two numbers of a version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct MinorRelease(u32, u32);

/// The version of an istiod. Later versions are greater. An unknown version is greater than all others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct IstioRelease([u32; 3]);

impl ControlPlane {
    /// Returns whether an image tag or a label names a release of Istio, unlike `latest` or a vendor's `3.0.1`.
    pub fn is_release(tag: &str) -> bool {
        IstioRelease::parse(tag) != IstioRelease::UNKNOWN
    }

    /// Returns whether new sidecars are native ones (`DetectNativeSidecar`), or `None` if the facts leave that open.
    pub fn injects_native_sidecars(&self, oldest_kubelet: Option<u16>) -> Option<bool> {
        let is_supported = oldest_kubelet.map(|minor| minor >= 33);
        match self.native_sidecars {
            NativeSidecars::Always => Some(true),
            NativeSidecars::Never => Some(false),
            NativeSidecars::Unset if ReleaseDifference::NoNativeSidecars.is_in(IstioRelease::of(self, [])) => {
                Some(false)
            }
            NativeSidecars::Auto | NativeSidecars::Unset => is_supported,
            NativeSidecars::Unknown => is_supported.filter(|is_supported| !is_supported),
        }
    }
}

impl IstioRelease {
    const UNKNOWN: Self = Self([u32::MAX; 3]);

    /// Returns the release of `istiod`. If its version is unknown, returns the newest version among the sidecars of
    /// `pods`, because istiod is at least as new as the sidecars that it injected.
    pub(crate) fn of<'p>(istiod: &ControlPlane, pods: impl IntoIterator<Item = &'p Pod>) -> Self {
        let of_sidecars = || pods.into_iter().filter_map(proxy_version).map(|tag| Self::parse(tag)).max();
        let version = istiod.version.as_deref().filter(|_| !istiod.hides_release);
        version.map(Self::parse).or_else(of_sidecars).unwrap_or(Self::UNKNOWN)
    }

    /// Returns whether this release of `istiod` is only the assumed newest one, and may really be any.
    pub(crate) fn is_hidden(self, istiod: &ControlPlane) -> bool {
        istiod.hides_release && self == Self::UNKNOWN
    }

    /// Parses an image tag such as `1.30.3`.
    fn parse(tag: &str) -> Self {
        let mut parts = tag.trim_start_matches('v').splitn(3, '.').map(|part| {
            let digits = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
            part[..digits].parse().unwrap_or(u32::MAX)
        });
        match std::array::from_fn(|_| parts.next().unwrap_or(u32::MAX)) {
            // The charts in Istio's repository and in istioctl have the placeholder 1.0.0.
            version @ [1, 1..1000, _] => Self(version),
            _ => Self::UNKNOWN,
        }
    }

    fn minor(self) -> MinorRelease {
        MinorRelease(self.0[0], self.0[1])
    }

    /// Returns whether this release has a bug fix that Istio published in several minor releases. For each of these
    /// minor releases, `first` lists the first version with the bug fix, in ascending order. For example, if `first` is
    /// `[1.30.5, 1.31.1]`, then 1.30.6 and all versions from 1.31.1 on have the bug fix, but 1.31.0 lacks it.
    fn has_fix(self, first: &[[u32; 3]]) -> bool {
        let is_in_own_minor = |version: &[u32; 3]| Self(*version).minor() == self.minor() && self.0 >= *version;
        first.iter().any(is_in_own_minor) || first.last().is_some_and(|newest| self.0 >= *newest)
    }

    /// Returns whether an empty `workloadSelector` of a ServiceEntry selects all workloads of the namespace. In newer
    /// releases, it selects none (`serviceentry/conversion.go services`).
    pub(crate) fn selects_all_if_empty(self) -> bool {
        ReleaseDifference::EmptySelectorSelectsAll.is_in(self)
    }

    /// Returns whether the `workloadSelector` of a ServiceEntry also selects pods that are not ready
    /// (`PodCache.onEvent`).
    pub(crate) fn selects_unready_pods(self, istiod: &ControlPlane) -> bool {
        !ReleaseDifference::OnlyReadyPodsSelected.is_in(self)
            && (istiod.sends_unready_by_default || istiod.always_sends_unready)
    }

    /// Returns whether a subset without a TLS mode inherits the top-level mode of its DestinationRule. This rule
    /// affects only istiod's decision whether an endpoint gets mutual TLS (`tlsModeForDestinationRule`).
    pub(crate) fn inherits_tls_mode_in_subsets(self) -> bool {
        !ReleaseDifference::SubsetLacksTlsMode.is_in(self)
    }

    /// Returns whether several Service ports with protocol detection can add their TCP filter chains to the same
    /// listener. Older releases ignore such a port if the listener already detects the protocol
    /// (`buildSidecarOutboundListener`).
    pub(crate) fn merges_detected_ports(self) -> bool {
        !ReleaseDifference::OneDetectedPort.is_in(self)
    }

    /// Returns whether an AuthorizationPolicy compares methods without regard to case (`matcher.MethodMatcher`).
    pub(crate) fn ignores_case_of_methods(self) -> bool {
        !ReleaseDifference::MethodsHaveCase.is_in(self)
    }
}

/// Returns whether istiod supports exclusions in the `hosts` of a `Sidecar`. An exclusion is an entry that starts with
/// `~`, such as `~shop/*`. `entries` are the `hosts` of one egress listener in the `Sidecar` of `pod`.
///
/// Exclusions exist since Istio 1.31 (`convertIstioListenerToWrapper`). Older releases refuse an entry with a namespace
/// after the `~`, so `~shop/*` proves that istiod is at least 1.31. In contrast, `~/*` proves nothing: in older
/// releases, it is the documented way to import no hosts.
pub(crate) fn excludes_egress_hosts(istiod: &ControlPlane, pod: &Pod, entries: &[Name]) -> bool {
    let exclusions = || entries.iter().filter_map(|entry| entry.strip_prefix('~'));
    // If istiod's version is unknown, `IstioRelease::of` returns the sidecar's version, but istiod may be newer. An
    // entry such as `~/example.com` is a hint that istiod is at least 1.31: in older releases, it has no effect, so a
    // user would have no reason to write it.
    let suggests_newer_istiod =
        || (istiod.version.is_none() || istiod.hides_release) && exclusions().any(|rest| rest != "/*");
    !ReleaseDifference::NoEgressExclusions.is_in(IstioRelease::of(istiod, [pod]))
        || exclusions().any(|rest| !rest.starts_with('/'))
        || suggests_newer_istiod()
}

/// Returns whether the simulation was checked against the release with this image tag.
pub(crate) fn is_checked(tag: &str) -> bool {
    (OLDEST_CHECKED..=NEWEST_CHECKED).contains(&IstioRelease::parse(tag).minor())
}

/// Returns whether the release with this image tag is older than the table of differences.
pub(crate) fn is_too_old(tag: &str) -> bool {
    IstioRelease::parse(tag).minor() < OLDEST_KNOWN
}

/// Returns the image tag of the pod's sidecar, or the version with which Istio's chart has labelled a gateway.
pub(crate) fn proxy_version(pod: &Pod) -> Option<&Name> {
    match &*pod.enrolment {
        Enrolment::Sidecar(sidecar) => sidecar.version.as_ref(),
        Enrolment::Gateway if pod.labels.get("app.kubernetes.io/part-of")? == "istio" => {
            pod.labels.get("app.kubernetes.io/version").filter(|label| ControlPlane::is_release(label))
        }
        _ => None,
    }
}

impl std::fmt::Display for MinorRelease {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_versions_by_number() {
        let tags = ["1.9.9", "1.30.3", "1.30.4-distroless", "1.30.5", "1.31-alpha.7f3a", "latest"];
        let releases = tags.map(IstioRelease::parse);
        assert!(releases.is_sorted(), "{releases:?}");
        assert_eq!(tags.map(is_checked), [false, true, true, true, true, false]);
    }

    #[test]
    fn finds_a_fix_in_each_minor_release() {
        let tags = ["1.29.12", "1.30.4", "1.30.5", "1.31.0", "1.31.1", "1.32.0", "latest"];
        let selects_all = tags.map(|tag| IstioRelease::parse(tag).selects_all_if_empty());
        assert_eq!(selects_all, [true, true, false, true, false, false, false]);
    }
}
