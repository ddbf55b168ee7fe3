//! The checks that findings name (`docs/analyze-rules.md#checks`).

/// The kind of evidence behind a call or a finding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FindingCheck {
    Peers,
    Address,
    Alerts,
    Scrape,
    Webhook,
    Probe,
    Service,
    Ingress,
    Route,
    Injection,
    Egress,
    NetworkPolicy,
    Waypoint,
    Input,
}

impl FindingCheck {
    /// Returns the value of `Finding::check`.
    pub(crate) const fn code(self) -> &'static str {
        match self {
            Self::Peers => "peers",
            Self::Address => "address",
            Self::Alerts => "alerts",
            Self::Scrape => "scrape",
            Self::Webhook => "webhook",
            Self::Probe => "probe",
            Self::Service => "service",
            Self::Ingress => "ingress",
            Self::Route => "route",
            Self::Injection => "injection",
            Self::Egress => "egress",
            Self::NetworkPolicy => "network-policy",
            Self::Waypoint => "waypoint",
            Self::Input => "input",
        }
    }
}
