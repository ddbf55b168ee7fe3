//! PeerAuthentication: the mTLS mode that a workload enforces, and the mode that clients assume for a whole namespace.

use super::facts::{Enrolment, Labels, MeshConfig, MtlsMode, ObjectKey, PeerAuthentication, Pod};
use super::index::Index;
use super::proxy_scope::is_discovered;
use smallvec::SmallVec;
use std::fmt;

/// An mTLS mode and the policy that sets it.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct EffectiveMtlsMode<'a> {
    /// Never `Unset`.
    pub mode: MtlsMode,
    pub source: MtlsModeSource<'a>,
}

/// The policy that sets a mode.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum MtlsModeSource<'a> {
    /// `portLevelMtls` of this policy.
    Port(&'a ObjectKey),
    Workload(&'a ObjectKey),
    Namespace(&'a ObjectKey),
    Mesh(&'a ObjectKey),
    /// No policy: the mode is PERMISSIVE.
    Default,
}

impl EffectiveMtlsMode<'_> {
    /// Returns the modes that may be in effect, normally just `self`. If the policy has a mode that mesh-tracer cannot
    /// read (`Unknown`), returns three guesses: STRICT, PERMISSIVE and DISABLE.
    pub(crate) fn possible_modes(self) -> SmallVec<Self, 1> {
        if self.mode != MtlsMode::Unknown {
            return [self].into();
        }
        let modes = [MtlsMode::Strict, MtlsMode::Permissive, MtlsMode::Disable];
        modes.into_iter().map(|mode| Self { mode, ..self }).collect()
    }

    /// Returns whether a simulation can assume both modes at once. For example, one policy cannot set both STRICT and
    /// DISABLE, although `possible_modes` may return both as guesses.
    pub(crate) fn is_consistent_with(self, other: EffectiveMtlsMode<'_>) -> bool {
        self.source != other.source || self.mode == other.mode
    }
}

/// Returns the mode of a namespace, which clients assume for all its workloads (`model/authentication.go
/// GetNamespaceMutualTLSMode`).
pub fn namespace_mtls_mode<'a>(index: &'a Index, mesh: &MeshConfig, namespace: &str) -> EffectiveMtlsMode<'a> {
    let mesh_mode = match find_namespace_policy(index, mesh, &mesh.root_namespace) {
        Some(policy) => {
            let mode = if policy.mode == MtlsMode::Unset { MtlsMode::Permissive } else { policy.mode };
            EffectiveMtlsMode { mode, source: MtlsModeSource::Mesh(&policy.key) }
        }
        None => EffectiveMtlsMode { mode: MtlsMode::Permissive, source: MtlsModeSource::Default },
    };
    match find_namespace_policy(index, mesh, namespace) {
        Some(policy) if namespace != &*mesh.root_namespace && policy.mode != MtlsMode::Unset => {
            EffectiveMtlsMode { mode: policy.mode, source: MtlsModeSource::Namespace(&policy.key) }
        }
        _ => mesh_mode,
    }
}

/// Returns the mode that a workload enforces on a port (`authn/policy_applier.go ComposePeerAuthentication`).
///
/// The oldest policy that selects the workload applies. Policies in the root namespace cannot select workloads.
pub fn port_mtls_mode<'a>(
    index: &'a Index,
    mesh: &MeshConfig,
    namespace: &str,
    labels: &Labels,
    port: u16,
) -> EffectiveMtlsMode<'a> {
    let inherited = namespace_mtls_mode(index, mesh, namespace);
    if namespace == &*mesh.root_namespace {
        return inherited;
    }
    let selects = |policy: &&PeerAuthentication| {
        policy.selector.as_ref().is_some_and(|selector| !selector.is_empty() && selector.selects(labels))
    };
    let Some(policy) = discovered_policies(index, mesh, namespace, labels).find(selects) else { return inherited };
    let workload_mode = match policy.mode {
        MtlsMode::Unset => inherited,
        mode => EffectiveMtlsMode { mode, source: MtlsModeSource::Workload(&policy.key) },
    };
    match policy.port_level.iter().find(|(number, _)| *number == port) {
        Some((_, mode)) if *mode != MtlsMode::Unset => {
            EffectiveMtlsMode { mode: *mode, source: MtlsModeSource::Port(&policy.key) }
        }
        _ => workload_mode,
    }
}

/// Returns the mode that the pod's proxy enforces on a port. Returns `None` if the pod has no sidecar and is not in
/// ambient mode.
pub fn pod_mtls_mode<'a>(index: &'a Index, pod: &Pod, port: u16) -> Option<EffectiveMtlsMode<'a>> {
    let has_proxy = matches!(*pod.enrolment, Enrolment::Sidecar(_) | Enrolment::Ambient(_));
    has_proxy.then(|| port_mtls_mode(index, index.mesh_config_of(pod), &pod.key.namespace, &pod.labels, port))
}

/// Returns the oldest policy without a selector.
fn find_namespace_policy<'a>(index: &'a Index, mesh: &MeshConfig, namespace: &str) -> Option<&'a PeerAuthentication> {
    let has_no_selector = |policy: &&PeerAuthentication| policy.selector.as_ref().is_none_or(Labels::is_empty);
    discovered_policies(index, mesh, namespace, &Labels::default()).find(has_no_selector)
}

fn discovered_policies<'a>(
    index: &'a Index,
    mesh: &MeshConfig,
    namespace: &str,
    labels: &Labels,
) -> impl Iterator<Item = &'a PeerAuthentication> + use<'a> {
    let is_read = is_discovered(index, mesh, namespace);
    index.peer_authentications_for(namespace, labels).into_iter().filter(move |_| is_read)
}

impl fmt::Display for MtlsModeSource<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MtlsModeSource::Port(key) => write!(f, "portLevelMtls of PeerAuthentication {key}"),
            MtlsModeSource::Workload(key) | MtlsModeSource::Namespace(key) | MtlsModeSource::Mesh(key) => {
                write!(f, "PeerAuthentication {key}")
            }
            MtlsModeSource::Default => f.write_str("no PeerAuthentication: PERMISSIVE"),
        }
    }
}

/// Returns the mode as Istio writes it.
pub fn mode_name(mode: MtlsMode) -> &'static str {
    match mode {
        MtlsMode::Unset => "UNSET",
        MtlsMode::Disable => "DISABLE",
        MtlsMode::Permissive => "PERMISSIVE",
        MtlsMode::Strict => "STRICT",
        MtlsMode::Unknown => "unknown mode",
    }
}
