//! The response headers by which an Envoy shows what it did, and the setting `proxyHeaders` that hides them.
//!
//! The mesh's `defaultConfig` and the annotation `proxy.istio.io/config` have this setting. The resource `ProxyConfig`
//! lacks it (`toMeshConfigProxyConfig`).

use crate::mesh::facts::{Enrolment, Pod};
use crate::mesh::index::Index;
use crate::net::Ktime;
use crate::walk::outcome::{HopTarget, Outcome};
use std::ops::BitOr;

/// The largest number of endpoints that are checked for one outcome. The pods of a Service have the same settings.
const MAX_ENDPOINTS: usize = 8;

/// The headers that a proxy leaves out.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HiddenHeaders {
    /// `server: envoy`, which shows that an Envoy handled the response.
    pub server: bool,
    /// `x-envoy-upstream-service-time`, which shows that the Envoy forwarded the response.
    pub service_time: bool,
}

impl HiddenHeaders {
    pub const ALL: Self = Self { server: true, service_time: true };

    /// Returns what the pod's Envoy hides (`GetProxyHeaders`).
    pub fn of_pod(index: &Index, pod: &Pod) -> Self {
        if !matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Gateway) {
            return Self::default();
        }
        let settings = pod.template.proxy.or(index.mesh_config_of(pod).limits.proxy);
        Self { server: settings.hides_server == Some(true), service_time: settings.hides_service_time == Some(true) }
    }

    /// Returns what the first Envoy that reads the request may hide. `client` is the pod whose sidecar captured the
    /// call, if the response was seen there.
    pub fn of_call<'o>(
        index: &Index,
        client: Option<&Pod>,
        outcomes: impl IntoIterator<Item = &'o Outcome>,
        as_of: Ktime,
    ) -> Self {
        let of_outcome = |Outcome { path, .. }: &Outcome| match (client, &path.hop) {
            (Some(client), _) if path.http_chain && !path.enters_waypoint() => Self::of_pod(index, client),
            (_, None) => Self::default(),
            (_, Some(hop)) => {
                let endpoints = match &hop.to {
                    HopTarget::OriginalDst(address) => std::slice::from_ref(address),
                    HopTarget::OneOf(endpoints) => endpoints,
                    HopTarget::Unknown => &[],
                };
                let addresses = if path.enters_waypoint() { &hop.via[..] } else { endpoints };
                let pods = addresses.iter().take(MAX_ENDPOINTS).filter_map(|to| index.pod_at(to.ip, as_of));
                let hidden = pods.map(|pod| Self::of_pod(index, pod)).reduce(Self::bitor);
                // kube-proxy chooses the pod behind a Service's address, so only the mesh's setting is known.
                hidden.unwrap_or_else(|| if path.reaches_envoy() { Self::of_mesh(index) } else { Self::default() })
            }
        };
        outcomes.into_iter().map(of_outcome).fold(Self::default(), Self::bitor)
    }

    fn of_mesh(index: &Index) -> Self {
        let settings = index.mesh_config(None).limits.proxy;
        Self { server: settings.hides_server == Some(true), service_time: settings.hides_service_time == Some(true) }
    }
}

impl BitOr for HiddenHeaders {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self { server: self.server || other.server, service_time: self.service_time || other.service_time }
    }
}
