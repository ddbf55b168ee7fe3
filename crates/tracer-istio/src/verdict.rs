//! The verdict on a flow: class, reason, causes and security.
//!
//! Each of these values has a code, such as `plaintext-to-strict`. The codes appear in records, metrics and `explain`,
//! so they are a public contract. Codes can be added, but not renamed or removed.
//!
//! A new reason needs:
//! - a row in `verdict/reasons.rs`. `cargo xtask generate` derives `docs/reasons.md`, the alerts and the page's lists.
//! - a test case that ends with this reason, in `tests/walk/reasons.rs` if the facts alone lead to it, and otherwise in
//!   the `tests/flow` of `tracer-engine`. Two tests fail until they know the reason: the one that demands a case for
//!   each reason, and the one that keeps the published codes (`codes.txt` in `tracer-recording`).
//!
//! A new cause needs a variant of [`Cause`], a row in `verdict/causes.rs` for each of its reasons, and such a test case.

mod causes;
pub mod naming;
mod reasons;
pub mod sidecar_address;
mod texts;

pub use reasons::{Diagnosis, Origin, Reason, ReasonTrait};
pub use texts::{
    FixGoal, VerdictText, cause_rows, drop_reason_text, drop_reasons, reason_rows, reason_text, reason_text_outside,
    rejected_text, still_connecting_text, undetermined_text,
};

use crate::net::Name;
use smallvec::SmallVec;

/// Declares an enum whose variants each have one public code.
macro_rules! codes {
    ($(#[$meta:meta])* $name:ident { $($(#[$vmeta:meta])* $variant:ident = $code:literal,)* }) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
        pub enum $name { $($(#[$vmeta])* $variant,)* }

        impl $name {
            pub const ALL: &'static [$name] = &[$($name::$variant,)*];

            /// Returns the public code, as in `docs/reasons.md`.
            pub const fn code(self) -> &'static str {
                match self { $($name::$variant => $code,)* }
            }

            pub fn from_code(code: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|v| v.code() == code)
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.code())
            }
        }
    };
}
use codes;

codes! {
    /// How a connection was routed and whether it got through (`docs/classification.md#classes`).
    Class {
        MeshRouted = "mesh-routed",
        HeadlessFallback = "headless-fallback",
        OpaqueTcp = "opaque-tcp",
        Rejected = "rejected",
        Unmeshed = "unmeshed",
        Undetermined = "undetermined",
    }
}

codes! {
    /// An alert that reports flows by their reason. Its code is its name in Prometheus.
    Alert {
        Rejected = "MeshTracerFlowsRejected",
        Unanswered = "MeshTracerFlowsUnanswered",
        Failed = "MeshTracerRequestsFailed",
        Dropped = "MeshTracerPacketsDropped",
        Plaintext = "MeshTracerPlaintextInMesh",
        Contradictions = "MeshTracerFactsContradictEvidence",
    }
}

codes! {
    /// The detail behind a [`Reason`]: why a call failed, why no route of the mesh applied, or why the call had no
    /// mutual TLS. The more specific causes come first.
    Cause {
        /// The connection is older than a change that repaired new connections, and keeps its old route.
        ConnectionTooOld = "connection-too-old",
        /// istiod has not pushed the mutual TLS of a headless Service whose endpoints appeared after it.
        MtlsNotPushed = "mtls-not-pushed",
        /// The network plugin replaced the address of a Service in `connect()`.
        SocketLoadBalancing = "socket-load-balancing",
        ProxyUid = "proxy-uid",
        SourcePortExcluded = "source-port-excluded",
        SourceRangeExcluded = "source-range-excluded",
        SourceNotInMesh = "source-not-in-mesh",
        /// This cause and the next three are states of a pod in ambient mode.
        NotCaptured = "not-captured",
        EnrolmentPending = "enrolment-pending",
        ZtunnelDown = "ztunnel-down",
        RedirectionLost = "redirection-lost",
        /// For `ambient-policy-denied`, like the next five: why the policy cannot match.
        PrincipalWithScheme = "principal-with-scheme",
        WaypointBypassed = "waypoint-bypassed",
        GatewaySkipsWaypoint = "gateway-skips-waypoint",
        HttpRuleAtZtunnel = "http-rule-at-ztunnel",
        PeerIsWaypoint = "peer-is-waypoint",
        PeerIsGateway = "peer-is-gateway",
        WorkloadPolicyIgnoredByClient = "workload-policy-ignored-by-client",
        DestinationRuleDisable = "destination-rule-disable",
        AutoMtlsOff = "auto-mtls-off",
        ServiceEntryNone = "service-entry-none",
        MixedHeadlessEndpoints = "mixed-headless-endpoints",
        EndpointWithoutLabel = "endpoint-without-label",
        NonHttpOnHttpNamedPort = "non-http-on-http-named-port",
        HttpNamedHeadlessPort = "http-named-headless-port",
        TargetPortDialled = "target-port-dialled",
        NodePortDialled = "node-port-dialled",
        ServiceNotVisible = "service-not-visible",
        HostIsPodIp = "host-is-pod-ip",
        HostUnknown = "host-unknown",
        PortUndeclared = "port-undeclared",
        AmbientToSidecar = "ambient-to-sidecar",
        SidecarToAmbient = "sidecar-to-ambient",
        EndpointTooNew = "endpoint-too-new",
        /// The proxy did not have the latest configuration yet.
        ConfigurationTooNew = "configuration-too-new",
        InboundPortExcluded = "inbound-port-excluded",
        LabelWithoutSidecar = "label-without-sidecar",
        DestinationRule = "destination-rule",
        AppTls = "app-tls",
        SourceSniffs = "source-sniffs",
        DestinationSniffs = "destination-sniffs",
        WaypointSniffs = "waypoint-sniffs",
        HttpCodec = "http-codec",
        /// For `not-http-on-http-port`: HTTP that Envoy's codec rejects.
        InvalidRequest = "invalid-request",
        /// For `not-http-on-http-port`: HTTP/1.0, which Envoy refuses by default.
        Http10 = "http-1-0",
        /// For `answered-by-route`: the route's `fault.abort`.
        FaultInjected = "fault-injected",
        HeadersTooLarge = "headers-too-large",
        BodyTooLarge = "body-too-large",
        /// For `token-refused`, like the next six: what is wrong with the token.
        TokenExpired = "token-expired",
        TokenNotYetValid = "token-not-yet-valid",
        TokenMissing = "token-missing",
        TokenMalformed = "token-malformed",
        IssuerUnknown = "issuer-unknown",
        AudienceRefused = "audience-refused",
        SignatureUnverified = "signature-unverified",
        /// For `authorization-denied`: the service behind a policy with the action CUSTOM.
        ExternalService = "external-service",
        LocalLimit = "local-limit",
        GlobalLimit = "global-limit",
        /// For `circuit-breaker-open`: a limit of the proxy itself, and not of a connection pool.
        LoadShed = "load-shed",
        /// For `route-timeout`: a limit on the length of a whole stream.
        StreamDuration = "stream-duration",
        /// For `route-timeout`: the client did not finish its request in time.
        RequestUnfinished = "request-unfinished",
        /// For `tls-origination-failed`: the client's proxy did not accept the server's certificate.
        CertificateRefused = "certificate-refused",
        /// A sidecar ignores the `tls` of a DestinationRule that has a `credentialName` but no `workloadSelector`.
        CredentialIgnored = "credential-ignored",
        NoLocalPort = "no-local-port",
        /// For `no-healthy-upstream`: a route leads to a Service, port or subset that does not exist.
        BackendMissing = "backend-missing",
        /// For `no-healthy-upstream`: the destination's waypoint has no ready pod. For `stale-pod-ip`: the client's
        /// ztunnel connected to a deleted pod of the waypoint.
        WaypointNotReady = "waypoint-not-ready",
        /// For `refused`: an init container called before the pod's proxy started.
        InitContainer = "init-container",
        /// For `refused`: the client's own proxy did not listen.
        SidecarNotReady = "sidecar-not-ready",
        /// For `refused`: kube-proxy rejected the connection.
        NoReadyEndpoint = "no-ready-endpoint",
        /// For `refused`: the SYN was answered with an ICMP error instead of a RST.
        IcmpPortUnreachable = "icmp-port-unreachable",
        AppExitedFirst = "app-exited-first",
        SidecarExitedFirst = "sidecar-exited-first",
        OomKilled = "oom-killed",
        OutliersEjected = "outliers-ejected",
        EndpointUnresolved = "endpoint-unresolved",
        /// For `stale-pod-ip`: the client called a Service, and its proxy chose a pod that no longer exists.
        ProxyOutOfDate = "proxy-out-of-date",
        /// For `sidecar-address-dialled`, like the next three: the system whose default port was called.
        RedisPort = "redis-port",
        SentinelPort = "sentinel-port",
        NatsPort = "nats-port",
        HdfsPort = "hdfs-port",
        LargePacketsOnly = "large-packets-only",
        PeerSilent = "peer-silent",
        ConntrackFull = "conntrack-full",
        RequestUnread = "request-unread",
        RequestRead = "request-read",
        AppEndedAnswer = "app-ended-answer",
        /// For `tls-handshake-failed`, like the next three. The last two also fit `idle-stream-cut`.
        ClientAlert = "client-alert",
        ServerAlert = "server-alert",
        ClosedByClient = "closed-by-client",
        ClosedByServer = "closed-by-server",
        /// For `session-refused`, like the next four: the refusal in the server's first bytes.
        TooManyConnections = "too-many-connections",
        HostBlocked = "host-blocked",
        ProtectedMode = "protected-mode",
        LoginRefused = "login-refused",
        ServerNotReady = "server-not-ready",
        /// For `network-policy-denied`: the policies that select the client admit no such connection.
        PolicyEgress = "policy-egress",
        /// For `network-policy-denied`: the policies that select the destination admit no such connection.
        PolicyIngress = "policy-ingress",
        /// For `network-policy-denied`: the policies of a pod in ambient mode do not admit its node's probes.
        ProbeAddress = "probe-address",
        /// For `network-policy-denied`: the proxy of the network plugin reads the connection as HTTP.
        PolicyHttpRule = "policy-http-rule",
        /// For `refused` and `dropped`: the called Service lacks the port.
        PortNotInService = "port-not-in-service",
        /// For `dns-name-not-found`, like the next eight.
        ServiceMissing = "service-missing",
        ServiceInOtherNamespace = "service-in-other-namespace",
        NoReadyPod = "no-ready-pod",
        PodNameMissing = "pod-name-missing",
        ExternalName = "external-name",
        ServiceExists = "service-exists",
        ServiceEntryHost = "service-entry-host",
        OutsideName = "outside-name",
        SearchEndedEarly = "search-ended-early",
        /// For `dns-no-answer`: the server has answered other questions of the same look-up.
        OtherNamesAnswered = "other-names-answered",
        /// For `dns-server-error`, like the next one.
        Servfail = "servfail",
        QueryRefused = "query-refused",
        /// This cause and the following ones arise at a gateway.
        GatewaySelectsNoPod = "gateway-selects-no-pod",
        PortWithoutServer = "port-without-server",
        ServerWithoutRoute = "server-without-route",
        ServerRefused = "server-refused",
        ServerNameUnknown = "server-name-unknown",
        ServerNameMissing = "server-name-missing",
        CertificateMissing = "certificate-missing",
        ClientCertificateMissing = "client-certificate-missing",
        NotHttp = "not-http",
        HostNotServed = "host-not-served",
        RouteMissing = "route-missing",
        RouteNotBound = "route-not-bound",
        RouteNotAllowed = "route-not-allowed",
        RouteNotExported = "route-not-exported",
        ConnectionReused = "connection-reused",
        HttpsRedirect = "https-redirect",
        ListenerSetRefused = "listener-set-refused",
        AuthorityMissing = "authority-missing",
        TlsVersionRefused = "tls-version-refused",
        RouteInvalid = "route-invalid",
        CorsPreflight = "cors-preflight",
        OriginNotAllowed = "origin-not-allowed",
        BackendNotGranted = "backend-not-granted",
        EgressWithoutAddress = "egress-without-address",
    }
}

codes! {
    /// The encryption between the pods.
    Security {
        MutualTls = "mutual-tls",
        Tls = "tls",
        AppTls = "app-tls",
        None = "none",
        Unknown = "unknown",
    }
}

codes! {
    /// The origin of a verdict: kernel events, or a simulation on the facts.
    Basis {
        Observed = "observed",
        Predicted = "predicted",
    }
}

codes! {
    /// A problem of a call that was delivered. It does not change the verdict.
    Symptom {
        AnswerNotHttp = "answer-not-http",
        ApplicationError = "application-error",
        WaypointBypassed = "waypoint-bypassed",
        ZtunnelBypassed = "ztunnel-bypassed",
    }
}

/// Causes, the most specific first.
pub type Causes = SmallVec<Cause, 3>;

/// The result of a flow or of a simulated call.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Verdict {
    pub class: Class,
    /// `None` if the reason is uncertain.
    pub reason: Option<Reason>,
    pub causes: Causes,
    /// The kernel's reason for a failed connection: a drop reason or an errno. The record lists it before the causes.
    pub kernel: Option<Name>,
    pub security: Security,
    pub basis: Basis,
    /// The reasons that are still possible. If the class is `rejected`, all of them are rejections.
    pub candidates: Vec<CandidateReason>,
}

/// A reason that is still possible, with its most specific cause.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct CandidateReason {
    pub reason: Reason,
    pub cause: Option<Cause>,
}

impl Verdict {
    /// Returns the most specific cause.
    pub fn cause(&self) -> Option<Cause> {
        self.causes.first().copied()
    }

    /// Returns the kernel's reason, if there is one, and then the public codes of all causes, the most specific first.
    pub fn cause_codes(&self) -> impl Iterator<Item = &str> {
        self.kernel.as_deref().into_iter().chain(self.causes.iter().map(|cause| cause.code()))
    }

    /// Returns the text for users. `is_outside` means that no pod, node or Service has the destination address.
    pub fn text(&self, is_outside: bool) -> VerdictText {
        match (self.reason, self.kernel.as_deref()) {
            (Some(Reason::Dropped), Some(kernel)) if self.cause() != Some(Cause::PortNotInService) => {
                drop_reason_text(kernel)
            }
            (Some(reason), _) if is_outside => reason_text_outside(reason, self.cause()),
            (Some(reason), _) => reason_text(reason, self.cause()),
            (None, _) if self.class == Class::Rejected && self.candidates.is_empty() => texts::UNEXPLAINED,
            (None, _) if self.class == Class::Rejected => rejected_text(),
            (None, _) => undetermined_text(),
        }
    }
}

impl Cause {
    /// Returns whether the facts alone can lead to this cause, if they can lead to its reason.
    pub const fn is_predictable(self) -> bool {
        use Cause as C;
        !matches!(
            self,
            C::OutliersEjected
                | C::EndpointUnresolved
                | C::HostUnknown
                | C::ConnectionTooOld
                | C::MtlsNotPushed
                | C::InitContainer
                | C::SocketLoadBalancing
                | C::RedirectionLost
        ) && !self.needs_request()
    }

    /// Returns whether this cause lies in a part of the request that no record has. The simulation of an observed call
    /// cannot repeat it, and no change of a route repairs it.
    pub const fn needs_request(self) -> bool {
        use Cause as C;
        matches!(
            self,
            C::InvalidRequest
                | C::Http10
                | C::TokenExpired
                | C::TokenNotYetValid
                | C::TokenMissing
                | C::TokenMalformed
                | C::IssuerUnknown
                | C::AudienceRefused
                | C::SignatureUnverified
                | C::ExternalService
        )
    }

    /// Returns whether a call with this cause fails although no route of the mesh is at fault.
    pub const fn has_working_route(self) -> bool {
        matches!(
            self,
            Cause::OutliersEjected | Cause::EndpointUnresolved | Cause::ProxyOutOfDate | Cause::ConntrackFull
        )
    }
}
