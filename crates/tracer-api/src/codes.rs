//! The public codes of the engine's enums.

use tracer_engine::record::{
    DataplaneMode, EvidenceKind, FlowOutcome, LegKind, Reporter, ResetBy, SeenFrom, Traffic, UnknownReason,
    VerdictScope,
};
use tracer_istio::mesh::facts::Kind;

/// The text that stands for a value in the public JSON, such as `timed-out`. This trait is for engine types that have
/// no `code` method of their own. Each `match` is exhaustive, so a new value without a code breaks the build.
pub trait PublicCode {
    fn code(self) -> &'static str;
}

/// The owner of an address that is no pod's, as a value of `pod_unknown`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnerKind {
    Service,
    Node,
    External,
}

impl PublicCode for OwnerKind {
    fn code(self) -> &'static str {
        match self {
            Self::Service => "service",
            Self::Node => "node",
            Self::External => "external",
        }
    }
}

impl PublicCode for Reporter {
    fn code(self) -> &'static str {
        match self {
            Self::Source => "source",
            Self::Destination => "destination",
        }
    }
}

impl PublicCode for UnknownReason {
    fn code(self) -> &'static str {
        match self {
            Self::FactsNotSynced => "facts-not-synced",
            Self::PodNotSeenYet => "pod-not-seen-yet",
            Self::AddressNotUnique => "address-not-unique",
        }
    }
}

impl PublicCode for DataplaneMode {
    fn code(self) -> &'static str {
        match self {
            Self::Sidecar => "sidecar",
            Self::Ambient => "ambient",
            Self::Gateway => "gateway",
            Self::None => "none",
            Self::Unknown => "unknown",
        }
    }
}

impl PublicCode for VerdictScope {
    fn code(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::FirstRequest => "first-request",
            Self::Failure => "failure",
            Self::Lookup => "lookup",
        }
    }
}

impl PublicCode for SeenFrom {
    fn code(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Middle => "middle",
        }
    }
}

impl PublicCode for Traffic {
    fn code(self) -> &'static str {
        match self {
            Self::App => "app",
            Self::Probe => "probe",
            Self::Scrape => "scrape",
            Self::ControlPlane => "control-plane",
        }
    }
}

impl PublicCode for FlowOutcome {
    fn code(self) -> &'static str {
        match self {
            Self::Established => "established",
            Self::Refused => "refused",
            Self::Reset => "reset",
            Self::TimedOut => "timed-out",
            Self::Unreachable => "unreachable",
            Self::Abandoned => "abandoned",
            Self::Dropped => "dropped",
            Self::StillConnecting => "still-connecting",
            Self::Closed => "closed",
        }
    }
}

impl PublicCode for LegKind {
    fn code(self) -> &'static str {
        match self {
            Self::App => "app",
            Self::Capture => "capture",
            Self::Upstream => "upstream",
            Self::Inbound => "inbound",
            Self::Local => "local",
        }
    }
}

impl PublicCode for ResetBy {
    fn code(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Server => "server",
        }
    }
}

impl PublicCode for EvidenceKind {
    fn code(self) -> &'static str {
        match self {
            Self::Captured => "captured",
            Self::UpstreamConnect => "upstream-connect",
            Self::FirstBytes => "first-bytes",
            Self::InboundCaptured => "inbound-captured",
            Self::LocalLeg => "local-leg",
            Self::LocalRefused => "local-refused",
            Self::Reset => "reset",
            Self::ClosedUnread => "closed-unread",
            Self::Hbone => "hbone",
            Self::Dropped => "dropped",
            Self::SynRetransmit => "syn-retransmit",
            Self::TimedOut => "timed-out",
            Self::Unreachable => "unreachable",
            Self::Abandoned => "abandoned",
            Self::Refused => "refused",
            Self::Silent => "silent",
            Self::Answer => "answer",
            Self::Closed => "closed",
            Self::Retransmit => "retransmit",
            Self::Unconfirmed => "unconfirmed",
            Self::Assumed => "assumed",
            Self::ServiceTranslated => "service-translated",
            Self::PluginSetting => "plugin-setting",
            Self::NoSuccess => "no-success",
            Self::Masqueraded => "masqueraded",
            Self::Blind => "blind",
            Self::StrayClient => "stray-client",
            Self::OptionalName => "optional-name",
            Self::Bypass => "bypass",
            Self::NetworkPolicy => "network-policy",
        }
    }
}

/// The code of a kind is its name in Kubernetes or Istio, such as `PeerAuthentication`.
impl PublicCode for Kind {
    fn code(self) -> &'static str {
        self.name()
    }
}
