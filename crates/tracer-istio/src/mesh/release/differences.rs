//! The table of the differences between the releases of Istio from 1.24 on (`docs/classification.md#releases`).
//!
//! Each row describes the releases that deviate from the simulation's usual rule. `walk::caveats::releases` finds the
//! calls that a row touches.

use super::IstioRelease;
use crate::mesh::facts::ControlPlane;
use std::fmt;

/// What the answer does with a call that a difference touches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DifferenceEffect {
    /// The verdict is right for the release.
    Verdict,
    /// A delivered call may fail.
    Gap,
    /// A rejected call may work, too.
    Open,
}

struct DifferenceRow {
    /// The first affected version. Empty if 1.24.0 is affected.
    from: &'static [[u32; 3]],
    /// The first version without the difference, for each minor release that got the change.
    until: &'static [[u32; 3]],
    /// A variable of istiod. The value `true` ends the difference early, and `false` brings it back.
    switch: Option<(&'static str, bool)>,
    effect: DifferenceEffect,
    says: &'static str,
    /// A file in Istio's `releasenotes/notes`, or a name in its source.
    source: &'static str,
}

macro_rules! declare_differences {
    ($($name:ident: $from:tt .. $until:tt, $switch:expr, $effect:ident, $source:literal, $says:literal;)+) => {
        /// A behaviour that only some releases of Istio have.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum ReleaseDifference {
            $(#[doc = concat!("`", $source, "`")] $name,)+
        }

        impl ReleaseDifference {
            pub(crate) const ALL: &[Self] = &[$(Self::$name),+];
        }

        static ROWS: &[DifferenceRow] = &[$(DifferenceRow {
            from: &$from, until: &$until, switch: $switch, effect: DifferenceEffect::$effect, says: $says, source: $source,
        }),+];
    };
}

const ALPHA: Option<(&str, bool)> = Some(("PILOT_ENABLE_ALPHA_GATEWAY_API", true));

declare_differences! {
    NoAmbientDns: []..[[1, 25, 0]], None, Gap, "ambient-dns-on",
        "pods in ambient mode have no DNS capture by default, so the hosts of ServiceEntries need records in DNS";
    NoAllocatedAddress: []..[[1, 25, 0]], Some(("PILOT_ENABLE_IP_AUTOALLOCATE", false)), Gap, "ip-allocation-v2-default",
        "istiod allocates no address for a ServiceEntry by default";
    NoClassTarget: []..[[1, 25, 0]], None, Open, "54780", "a policy cannot target a GatewayClass";
    NoServiceAccounts: []..[[1, 25, 0]], None, Open, "crd-all.gen.yaml",
        "an AuthorizationPolicy has no serviceAccounts and notServiceAccounts";
    NoIngressLabelOnNamespace: []..[[1, 25, 0]], None, Open, "ingress-use-waypoint-namespace",
        "the label istio.io/ingress-use-waypoint has no effect on a namespace";
    WaypointDowngradesHttp2: []..[[1, 25, 1]], None, Gap, "waypoint-auto-http2",
        "a waypoint forwards HTTP/2 as HTTP/1.1 to a port without a protocol";
    NoWaypointTcpRoutes: []..[[1, 26, 0]], None, Open, "waypoint-tcproute", "a waypoint ignores routes for TCP and TLS";
    NoCorsFilter: []..[[1, 26, 0]], None, Open, "convertHTTPRoute", "istiod does not support the CORS filter of an HTTPRoute";
    NoNativeSidecars: []..[[1, 27, 0]], None, Verdict, "ENABLE_NATIVE_SIDECARS", "sidecars are not native by default";
    NoFinalDot: []..[[1, 27, 0]], Some(("PILOT_ENABLE_ABSOLUTE_FQDN_VHOST_DOMAIN", false)), Verdict,
        "fix-enable-absolute-fqdn-domain-vhost", "a Host with a final dot matches no Service";
    NoCapitalsInHosts: []..[[1, 27, 0]], None, Open, "56090",
        "a sidecar can ignore a VirtualService whose host has capital letters";
    UnlabelledGateway: [[1, 24, 3]]..[[1, 25, 5], [1, 26, 4], [1, 27, 1]], None, Gap, "56767",
        "a named revision without the tag default gives no listeners to a Gateway without the label istio.io/rev";
    NoAmbientPassthrough: []..[[1, 28, 0]], None, Gap, "57656",
        "ztunnel finds no endpoint for the address of a ServiceEntry with resolution NONE";
    NoBackendTls: []..[[1, 28, 0]], None, Open, "pilotStableGatewayAPI", "istiod reads no BackendTLSPolicy by default";
    OneWaypointRouteObject: []..[[1, 28, 6], [1, 29, 2]], None, Open, "59484",
        "a waypoint uses only the first VirtualService of a host";
    LastGrantedName: [[1, 26, 0]]..[[1, 30, 0]], None, Gap, "reference-grant-to-or-semantics",
        "only the last entry of each kind in spec.to of a ReferenceGrant counts";
    HttpBesideGrpc: [[1, 26, 0]]..[[1, 30, 0]], None, Gap, "http-grpc-same-hostname",
        "an HTTPRoute and a GRPCRoute for the same host conflict";
    NoListenerSets: []..[[1, 30, 0]], None, Open, "pilotStableGatewayAPI", "istiod reads no ListenerSet";
    NoTlsRoutes: []..[[1, 30, 0]], ALPHA, Open, "tls-protocol-gateway-no-alpha-gate",
        "istiod reads no TLSRoute, and serves no listener with the protocol TLS";
    FirstNamespaceWins: []..[[1, 30, 0]], Some(("PILOT_SIDECAR_PICK_BEST_SERVICE_NAMESPACE", false)), Verdict,
        "sidecar-pick-best-service-namespace",
        "a route to a host that the sidecar does not import uses the first namespace with that host, by name";
    NoTrustDomains: []..[[1, 30, 2]], None, Open, "add-trust-domains-to-authz-policy",
        "istiod does not evaluate trustDomains and notTrustDomains of an AuthorizationPolicy";
    NarrowDefaultExport: []..[[1, 30, 3]], None, Verdict, "60560",
        "istiod ignores the names of namespaces in defaultServiceExportTo and defaultVirtualServiceExportTo";
    NotFoundWithoutBackends: [[1, 30, 0]]..[[1, 31, 0]], None, Verdict, "59356, 60787",
        "a rule of an HTTPRoute without backendRefs answers 404, not 500";
    ZtunnelRanges: [[1, 30, 0]]..[], None, Open, "59797",
        "ztunnel also matches the address ranges of ServiceEntries, which is not simulated";
    NoTcpRoutes: []..[[1, 31, 0]], ALPHA, Open, "listenerProtocolToIstio",
        "istiod reads no TCPRoute, and serves no listener with the protocol TCP";
    MergesForeignGateways: []..[[1, 31, 0]], Some(("PILOT_ENABLE_STRICT_GATEWAY_MERGING", false)), Open,
        "strict-gateway-merging", "a gateway that istiod deploys also serves Istio's Gateways of other namespaces";
    NoEgressExclusions: []..[[1, 31, 0]], None, Verdict, "convertIstioListenerToWrapper",
        "an egress host of a Sidecar that begins with ~ excludes nothing";
    SubsetLacksTlsMode: []..[[1, 31, 0]], None, Verdict, "tlsModeForDestinationRule",
        "a subset does not inherit the top-level TLS mode when istiod marks endpoints for mutual TLS";
    EmptySelectorSelectsAll: []..[[1, 30, 5], [1, 31, 1]], None, Verdict, "serviceentry/conversion.go",
        "an empty workloadSelector of a ServiceEntry selects the whole namespace";
    MethodsHaveCase: []..[[1, 29, 9], [1, 30, 6], [1, 31, 2]], None, Verdict, "MethodMatcher",
        "an AuthorizationPolicy compares methods with regard to case";
    OnlyReadyPodsSelected: []..[[1, 31, 3]], None, Verdict, "PodCache.onEvent", "a ServiceEntry selects only ready pods";
    OneDetectedPort: []..[[1, 32, 0]], None, Verdict, "buildSidecarOutboundListener",
        "only one Service port with protocol detection adds its TCP filter chain to a listener";
}

impl ControlPlane {
    /// Returns the variables of istiod that turn a difference between releases on or off. A name can occur twice.
    pub fn release_variables() -> impl Iterator<Item = &'static str> {
        ROWS.iter().filter_map(|row| Some(row.switch?.0))
    }
}

impl ReleaseDifference {
    fn row(self) -> &'static DifferenceRow {
        &ROWS[self as usize]
    }

    pub(crate) fn effect(self) -> DifferenceEffect {
        self.row().effect
    }

    /// Returns whether a release has this behaviour by default.
    pub(super) fn is_in(self, release: IstioRelease) -> bool {
        let DifferenceRow { from, until, .. } = self.row();
        (from.is_empty() || release.has_fix(from)) && !release.has_fix(until)
    }

    /// Returns whether an istiod of this release has this behaviour.
    pub(crate) fn applies(self, istiod: &ControlPlane, release: IstioRelease) -> bool {
        self.find_switch(istiod).unwrap_or_else(|| self.is_in(release))
    }

    /// Returns whether an answer must name this behaviour for the calls that it touches.
    pub(crate) fn may_apply(self, istiod: &ControlPlane, release: IstioRelease) -> bool {
        let is_possible = release.is_hidden(istiod) && self.effect() != DifferenceEffect::Verdict;
        self.find_switch(istiod).unwrap_or_else(|| is_possible || self.is_in(release))
    }

    /// Returns whether a variable of istiod turns this behaviour on, if one decides it.
    fn find_switch(self, istiod: &ControlPlane) -> Option<bool> {
        self.row().switch.filter(|switch| istiod.release_switches.contains(switch)).map(|(_, value)| !value)
    }

    /// Returns the affected releases, as in `before 1.27.0`.
    fn describe_releases(self) -> String {
        let DifferenceRow { from, until, switch, .. } = self.row();
        let list = |word: &str, versions: &[[u32; 3]]| {
            let names: Vec<_> =
                versions.iter().map(|[major, minor, patch]| format!("{major}.{minor}.{patch}")).collect();
            (!names.is_empty()).then(|| format!("{word} {}", names.join("/")))
        };
        let switch =
            switch.map(|(name, value)| format!("{} {name}={value}", if value { "without" } else { "or with" }));
        let until = list(if from.is_empty() { "before" } else { "and before" }, until);
        [list("from", from), until, switch].into_iter().flatten().collect::<Vec<_>>().join(" ")
    }
}

impl fmt::Display for ReleaseDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DifferenceRow { says, source, .. } = self.row();
        write!(f, "in Istio {}, {says} (source: {source})", self.describe_releases())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_docs_have_every_row() {
        let rows = ReleaseDifference::ALL.iter().map(|difference| {
            let DifferenceRow { effect, says, source, .. } = difference.row();
            let effect = format!("{effect:?}").to_lowercase();
            format!("| {} | {says} | {effect} | `{source}` |", difference.describe_releases())
        });
        let table = rows.collect::<Vec<_>>().join("\n");
        assert!(include_str!("../../../../../docs/classification.md").contains(&table), "the docs need:\n{table}");
    }
}
