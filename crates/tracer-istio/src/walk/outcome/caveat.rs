//! The reasons why a simulated outcome may be wrong, and the kind of gap that each of them is.

use crate::gap::GapKind;
use crate::mesh::authorization::AccessDoubt;
use crate::mesh::facts::{Kind, ObjectKey, UnreadValue, UnsimulatedField};
use crate::mesh::network_policy::CutLifeline;
use crate::mesh::release::{
    DifferenceEffect, NEWEST_CHECKED, OLDEST_CHECKED, OLDEST_KNOWN, ReleaseDifference, is_too_old,
};
use crate::net::Name;
use crate::verdict::Symptom;
use std::fmt;

/// A reason why an answer may be wrong or incomplete.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Caveat {
    /// An AuthorizationPolicy selects the destination. It is unknown whether the policy denies the call.
    AuthorizationPolicy { policy: ObjectKey, pod: Name, doubt: AccessDoubt },
    /// It is unknown whether the destination accepts the token of the request.
    UnknownToken { policy: ObjectKey, pod: Name },
    /// An EnvoyFilter or WasmPlugin changes configuration that the call uses.
    Extension { kind: Kind, key: ObjectKey, pod: Name },
    /// The simulation's rules were not checked against this version of a proxy or of its istiod. It is a gap only for a
    /// release that is older than the table of differences.
    UncheckedVersion(Name),
    /// The release of istiod treats this object in its own way, or may do so if the release `is_hidden`.
    Release { difference: ReleaseDifference, kind: Kind, key: ObjectKey, is_hidden: bool },
    /// The call is delivered, but lacks a protection that was meant for it.
    Finding(Symptom, String),
    /// An EnvoyFilter or WasmPlugin is attached to the waypoint that the call passes.
    WaypointExtension { kind: Kind, key: ObjectKey },
    /// Wraps a caveat about a policy that applies to the waypoint, and not to the destination.
    WaypointPolicy(Box<Caveat>),
    /// The answer depends on a value that mesh-tracer cannot read. For some fields, such as an mTLS mode, the
    /// simulation tries every valid value in place of the unreadable one.
    Unread { object: Name, value: UnreadValue },
    /// An object that the call touches sets a field that is unknown or not simulated.
    Field { object: Name, field: UnsimulatedField },
    /// The injector may make another pod of a manifest than the assumed one.
    Injection(GapKind, String),
    /// A part of the mesh that is not simulated can change the result, even from a rejection to a delivery.
    Unsimulated(String),
    /// It is unknown whether a network policy denies the call.
    NetworkPolicy(String),
    /// NetworkPolicies cut a pod of the call off from istiod or DNS.
    CutLifeline(CutLifeline),
    /// The simulation needed a fact that is missing.
    Missing(String),
    /// Something else leaves open whether the call works.
    Gap(GapKind, String),
    /// An assumption or a remark that leaves the outcome as it is.
    Note(GapKind, String),
    /// The simulation of an observed call no longer ends with the recorded reason.
    ChangedFacts,
    /// A route depends on an unknown part of the request, such as the path or a header. `routes` names the object with
    /// that route.
    UnseenMatch { routes: Name },
}

impl Caveat {
    /// The beginning of every caveat about the other clusters of the mesh.
    pub const OTHER_CLUSTERS: &str = "Istio is set up for several clusters, but only this one is read";
    /// The way to close such a gap for good.
    pub const SINGLE_CLUSTER: &str = "without other clusters, set `clusterLocal` for the host `*` in `serviceSettings`";

    pub fn is_about_other_clusters(&self) -> bool {
        matches!(self, Self::Unsimulated(text) | Self::Gap(_, text) if text.starts_with(Self::OTHER_CLUSTERS))
    }

    /// Returns the caveat that `WaypointPolicy` wraps, or else this one.
    pub fn without_waypoint(&self) -> &Self {
        if let Self::WaypointPolicy(caveat) = self { caveat } else { self }
    }

    pub fn as_finding(&self) -> Option<(Symptom, &str)> {
        if let Self::Finding(symptom, text) = self { Some((*symptom, text)) } else { None }
    }

    pub fn kind(&self) -> GapKind {
        match self {
            Self::AuthorizationPolicy { .. } | Self::UnknownToken { .. } => GapKind::Policies,
            Self::WaypointPolicy(caveat) => caveat.kind(),
            Self::Extension { .. } | Self::WaypointExtension { .. } => GapKind::Extension,
            Self::UncheckedVersion(_) | Self::Release { .. } => GapKind::Version,
            Self::Finding(Symptom::WaypointBypassed, _) => GapKind::Waypoint,
            Self::Unread { .. } => GapKind::UnreadValue,
            Self::Field { field, .. } if field.is_known => GapKind::UnsimulatedField,
            Self::Field { .. } => GapKind::UnknownField,
            Self::Unsimulated(_) => GapKind::Unsimulated,
            Self::NetworkPolicy(_) => GapKind::NetworkPolicy,
            Self::CutLifeline(_) => GapKind::Lifeline,
            Self::Missing(_) | Self::ChangedFacts | Self::Finding(..) => GapKind::Facts,
            Self::UnseenMatch { .. } => GapKind::OpenOutcome,
            Self::Gap(kind, _) | Self::Injection(kind, _) | Self::Note(kind, _) => *kind,
        }
    }

    /// Returns whether a call that the simulation delivers may fail for this reason. Otherwise, the caveat is a note.
    pub fn can_hide_failure(&self) -> bool {
        match self {
            // The outcomes contain every route that the request may take.
            Self::UnseenMatch { .. } | Self::Finding(..) | Self::Note(..) | Self::ChangedFacts => false,
            Self::UncheckedVersion(version) => is_too_old(version),
            Self::Release { difference, .. } => difference.effect() != DifferenceEffect::Verdict,
            // Only the question shows whether the client dials a name.
            Self::CutLifeline(cut) => cut.is_of_istiod(),
            Self::AuthorizationPolicy { .. }
            | Self::UnknownToken { .. }
            | Self::WaypointPolicy(_)
            | Self::Extension { .. }
            | Self::WaypointExtension { .. }
            | Self::Unread { .. }
            | Self::Field { .. }
            | Self::Unsimulated(_)
            | Self::NetworkPolicy(_)
            | Self::Injection(..)
            | Self::Missing(_)
            | Self::Gap(..) => true,
        }
    }

    /// Returns whether a call that the simulation rejects may work for this reason.
    pub fn can_prevent_rejection(&self) -> bool {
        match self.without_waypoint() {
            Self::Release { difference, .. } => difference.effect() == DifferenceEffect::Open,
            caveat => matches!(caveat, Self::Unsimulated(_)),
        }
    }

    /// Returns whether the caveat is only that a load balancer admits some clients and not others.
    pub fn is_about_source_ranges(&self) -> bool {
        matches!(self, Self::Field { field, .. } if field.path == "spec.loadBalancerSourceRanges")
    }

    /// Returns what the caveat is about, if each pod of a call can have one about the same thing.
    pub fn shared_subject(&self) -> Option<String> {
        match self {
            Self::Extension { kind, key, .. } | Self::WaypointExtension { kind, key } => {
                Some(format!("{} {key}", kind.name()))
            }
            Self::Field { field, .. } => field.path.starts_with("metadata.").then(|| field.path.to_string()),
            Self::AuthorizationPolicy { policy, doubt, .. } => Some(format!("{policy} {doubt:?}")),
            Self::UnknownToken { policy, .. } => Some(format!("{policy} token")),
            _ => None,
        }
    }

    /// Returns whether `self` adds nothing to an answer that already has the caveat `other`.
    pub(crate) fn repeats(&self, other: &Self) -> bool {
        self == other
            || matches!((self, other), (Self::UncheckedVersion(new), Self::UncheckedVersion(old)) if is_too_old(old) || !is_too_old(new))
    }

    pub(crate) fn missing_revision(pod: &ObjectKey, revision: &str) -> Self {
        Self::Gap(
            GapKind::MeshConfig,
            format!(
                "{pod} has Istio revision {revision}, but ConfigMap istio-{revision} is not among the facts; the default \
             ConfigMap is used instead, and the outbound policy is unknown"
            ),
        )
    }
}

impl fmt::Display for Caveat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caveat::AuthorizationPolicy { policy, pod, doubt } => {
                write!(f, "AuthorizationPolicy {policy} selects {pod} and ")?;
                match doubt {
                    AccessDoubt::AsksProvider(provider) => {
                        write!(f, "asks the external service {provider}, which may deny the call")
                    }
                    AccessDoubt::DependsOn(what) => write!(f, "may deny the call: that depends on {what}"),
                    AccessDoubt::NotEvaluated => f.write_str("is not evaluated"),
                    AccessDoubt::WaitsForClient => f.write_str("denies the call as soon as the client sends a byte"),
                }
            }
            Caveat::UnknownToken { policy, pod } => {
                write!(f, "RequestAuthentication {policy} selects {pod} and may reject the token")
            }
            Caveat::Extension { kind, key, pod } => {
                write!(f, "{} {key} changes the configuration of {pod} for this call and is not simulated", kind.name())
            }
            Caveat::UncheckedVersion(version) if is_too_old(version) => {
                write!(f, "this call uses Istio {version}, and the rules of releases before {OLDEST_KNOWN} are unknown")
            }
            Caveat::Release { difference, kind, key, is_hidden } => {
                let doubt = "; neither istiod's image nor its label app.kubernetes.io/version names its release";
                write!(f, "{} {key}: {difference}{}", kind.api_name(), if *is_hidden { doubt } else { "" })
            }
            Caveat::UncheckedVersion(version) => write!(
                f,
                "this call uses Istio {version}, but the rules were checked only with {OLDEST_CHECKED} to {NEWEST_CHECKED}"
            ),
            Caveat::WaypointExtension { kind, key } => {
                write!(f, "{} {key} may change the configuration of the waypoint and is not simulated", kind.name())
            }
            Caveat::WaypointPolicy(caveat) => caveat.fmt(f),
            Caveat::Unread { object, value } => {
                write!(f, "{object}: {value}; this answer depends on it")
            }
            Caveat::Field { object, field } => write!(f, "{object} {field}"),
            Caveat::Missing(what)
            | Caveat::Unsimulated(what)
            | Caveat::NetworkPolicy(what)
            | Caveat::Injection(_, what)
            | Caveat::Note(_, what)
            | Caveat::Finding(_, what)
            | Caveat::Gap(_, what) => f.write_str(what),
            Caveat::ChangedFacts => {
                f.write_str("the facts have changed since this flow, and the same call would now have another result")
            }
            Caveat::CutLifeline(cut) => cut.fmt(f),
            Caveat::UnseenMatch { routes } => {
                write!(
                    f,
                    "a route of {routes} has a condition that cannot be evaluated, for example on the path, a header or the Host"
                )
            }
        }
    }
}
