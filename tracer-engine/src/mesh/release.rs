//! Rules that differ between releases of Istio.

/// The version of an istiod. Later versions are greater. An unknown version is greater than all others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct IstioRelease([u32; 3]);

impl IstioRelease {
    /// Parses an image tag such as `1.30.3`.
    pub(crate) fn parse(tag: Option<&str>) -> Self {
        let mut parts = tag.unwrap_or_default().splitn(3, '.').map(|part| {
            let digits = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
            part[..digits].parse().unwrap_or(u32::MAX)
        });
        Self(std::array::from_fn(|_| parts.next().unwrap_or(u32::MAX)))
    }

    /// Returns whether an empty `workloadSelector` of a ServiceEntry selects all workloads of the namespace. From Istio
    /// 1.30.5 on, it selects none.
    pub(crate) fn selects_all_if_empty(self) -> bool {
        self < Self([1, 30, 5])
    }

    /// Returns whether a `Sidecar` can exclude hosts with an `egress` entry of the form `~namespace/host` (Istio's
    /// release note 60139).
    pub(crate) fn excludes_egress_hosts(self) -> bool {
        self >= Self([1, 31, 0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compares_versions_by_number() {
        let tags = ["1.9.9", "1.30.3", "1.30.4-distroless", "1.30.5", "1.31-alpha.7f3a", "latest"];
        let releases = tags.map(|tag| IstioRelease::parse(Some(tag)));
        assert!(releases.is_sorted(), "{releases:?}");
        assert_eq!(releases.map(IstioRelease::selects_all_if_empty), [true, true, true, false, false, false]);
        assert_eq!(releases.map(IstioRelease::excludes_egress_hosts), [false, false, false, false, true, true]);
        assert!(IstioRelease::parse(None).excludes_egress_hosts());
    }
}
