//! The kinds of gaps: the reasons why an answer does not cover its whole question (`docs/gaps.md`).
//!
//! The codes are a public contract, like those of reasons. A new kind needs a row here, and `cargo xtask generate`.

/// What happened to the part that an answer does not cover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GapGroup {
    NotRead,
    NotSeen,
    NotSimulated,
    Lost,
}

/// What a gap means for other conclusions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GapEffect {
    /// A request can have failed without a record, so the silence of a node shows nothing.
    HidesFailures,
}

/// Declares the kinds from rows of the form `Variant = "code": Group [Effect] "meaning" "how to close the gap";`. The
/// effect is optional.
macro_rules! gap_kinds {
    ($($variant:ident = $code:literal: $group:ident $([$effect:ident])? $meaning:literal $remedy:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
        pub enum GapKind { $(#[doc = $meaning] $variant,)* }

        impl GapKind {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub const fn code(self) -> &'static str {
                match self { $(Self::$variant => $code,)* }
            }

            pub const fn group(self) -> GapGroup {
                match self { $(Self::$variant => GapGroup::$group,)* }
            }

            pub fn has_effect(self, effect: GapEffect) -> bool {
                let effects: &[GapEffect] = match self { $(Self::$variant => &[$(GapEffect::$effect)?],)* };
                effects.contains(&effect)
            }

            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$variant => $meaning,)* }
            }

            /// Returns how to close such a gap, if its case has no better advice.
            pub const fn remedy(self) -> &'static str {
                match self { $(Self::$variant => $remedy,)* }
            }
        }
    };
}

gap_kinds! {
    NoEvidence = "no-evidence": NotRead "The input has no record, connection or question." "check the command that wrote the input";
    UnknownName = "unknown-name": NotRead "A name or a namespace matches nothing." "check its spelling";
    Facts = "facts": NotRead "An object that the answer needs is missing, unreadable or out of date." "complete the facts, or use --kube";
    Permission = "permission": NotRead "The API server forbids reading a kind." "grant the permissions of `mesh-tracer rbac`";
    MeshConfig = "mesh-config": NotRead "The settings of istiod or of its injector are unknown." "add istiod's Deployment, ConfigMaps and webhooks to the facts";
    UnreadValue = "unread-value": NotRead "A value is too large, has the wrong type, or is from a newer release." "correct the value, or upgrade mesh-tracer";
    UnreadChange = "unread-change": NotRead "An object of a change is past a size limit, or has an unreadable value." "split or correct that object";
    UnknownField = "unknown-field": NotRead "An object has a field that the table of fields lacks." "correct its name, or upgrade mesh-tracer";
    Duplicate = "duplicate": NotRead "The input has one object twice, with different contents." "keep one of them";
    Wrapped = "wrapped": NotRead "An object contains or deploys other objects." "render them, and pass the result";
    LinesSkipped = "lines-skipped": NotRead [HidesFailures] "A recording has lines that are damaged or of another version." "copy the recording again, or upgrade mesh-tracer";
    Node = "node": NotRead [HidesFailures] "A node of the question is not among the sources, or did not answer." "ask with -A, or add the node's recording";
    Status = "status": NotRead [HidesFailures] "The state of a daemon's probes is unknown." "upgrade the daemon, or ask `mesh-tracer status`";

    Window = "window": NotSeen "The records cover only a part of the time range." "choose a covered time with --since and --until";
    NeverSeen = "never-seen": NotSeen "No connection of the subject was seen." "choose a time in which it has traffic";
    NotReady = "not-ready": NotSeen [HidesFailures] "A daemon has not started to trace." "wait until `mesh-tracer status` passes";
    HookOff = "hook-off": NotSeen [HidesFailures] "A probe is not attached, or the kernel skipped it." "see `mesh-tracer status`";
    Cgroup = "cgroup": NotSeen "A daemon's cgroup mount lacks pods of its node." "mount the node's whole cgroup2, and pass its path with --cgroup";
    FirstBytes = "first-bytes": NotSeen [HidesFailures] "A daemon reads no payload." "run it without `--first-bytes off`";
    LaterRequests = "later-requests": NotSeen [HidesFailures] "A daemon saw only the first request of each connection." "upgrade it, and pass FILE.failures with its journal";
    ApplicationTls = "application-tls": NotSeen "Answers are inside the application's own TLS." "see the application's log";
    GatewayTls = "gateway-tls": NotSeen "A gateway's answers are inside the client's TLS." "turn on the gateway's access log, and ask `mesh-tracer why -A`";
    GatewayHost = "gateway-host": NotSeen "Calls failed at a gateway, and their records do not show each host." "ask `mesh-tracer why` about the gateway";
    GrpcStatus = "grpc-status": NotSeen [HidesFailures] "A status of HTTP/2 or gRPC is in a part of HPACK's table that was not seen, as on a connection that is older than the daemon." "see the client's log, or let it connect again";
    UnreadConnection = "unread-connection": NotSeen [HidesFailures] "A connection to an HTTP port is older than the daemon and in use, but its payload was not recognized." "see the client's log, or let it connect again";
    LongWait = "long-wait": NotSeen "A request has waited for minutes. A long poll and a hang in the application look the same." "check whether the client expects to wait so long";
    DnsLookups = "dns-lookups": NotSeen "A daemon did not read the DNS look-ups of pods, or not all of them." "upgrade it, and run it without `--dns off`";
    OpenConnections = "open-connections": NotSeen "A connection may be older than the records." "restart its client after the change";

    UnsimulatedField = "unsimulated-field": NotSimulated "An object sets a field that is not simulated." "make the call, and ask `mesh-tracer why`";
    Extension = "extension": NotSimulated "An EnvoyFilter, WasmPlugin or TrafficExtension changes a proxy on the way." "make the call, and ask `mesh-tracer why`";
    Unsimulated = "unsimulated": NotSimulated "The call depends on other clusters, a certificate, proxyless gRPC, DNS, the limits of Envoy, or a ztunnel that is not ready." "make the call, and ask `mesh-tracer why`";
    Gateway = "gateway": NotSimulated "The call reaches a gateway that is another vendor's, or whose configuration or request is unknown." "ask `mesh-tracer explain --kube` about the request, or see `istioctl proxy-config routes` for the pod";
    Proxy = "proxy": NotSimulated "A proxy does not have the configuration that the objects describe." "repair that proxy first";
    Waypoint = "waypoint": NotSimulated "The call depends on the Gateway of a waypoint." "check the Gateway's status and its allowedRoutes";
    Policies = "policies": NotSimulated "The decision of a policy is unknown." "describe the request to `mesh-tracer explain`, or make the call";
    NetworkPolicy = "network-policy": NotSimulated "The decision of a network policy is unknown." "read that policy, or make the call";
    NetworkPlugin = "network-plugin": NotSimulated "A setting of the network plugin conflicts with Istio." "change that setting";
    Lifeline = "lifeline": NotSimulated "A pod is cut off from istiod or DNS." "restore that connection";
    Server = "server": NotSimulated "The application probably expects another protocol or port." "check what the server expects";
    ServerFirst = "server-first": NotSimulated "The server of this port usually sends first." "ask with `--send none`";
    OpenOutcome = "open-outcome": NotSimulated "The call has several possible outcomes, and one of them fails the guard." "describe the call more closely, as with --send, or remove that outcome";
    Change = "change": NotSimulated "A part of the manifests is not simulated." "review that part yourself";
    Gone = "gone": NotSimulated "The client or the server of a seen connection no longer exists." "ask again while it runs";
    Limit = "limit": NotSimulated "The question has more calls, or a Service more routes, than are simulated." "ask about fewer pods";
    Version = "version": NotSimulated "The rules were not checked against this release of Istio." "compare with `istioctl proxy-config`";

    EventsLost = "events-lost": Lost [HidesFailures] "The daemon did not keep up with the kernel's events." "give it more CPU";
    RecordsLost = "records-lost": Lost [HidesFailures] "Records did not reach the journal or the client." "see `mesh-tracer status`";
    Evicted = "evicted": Lost "A full inventory has dropped connections." "check the rare calls yourself, as with `impact --calls`";
    OverBudget = "over-budget": Lost "A pod opened or accepted more connections than its budget or the daemon's memory allows, so healthy ones were only counted." "reuse connections, raise the daemon's --pod-budget, or give the daemon more CPU and memory";
    FailuresSampled = "failures-sampled": Lost "A pod had more failures than its budget, so some were only counted." "repair the failures that have a record, and ask again";
    SocketsUntracked = "sockets-untracked": Lost [HidesFailures] "The table of sockets was full." "see `mesh-tracer status`";
}

impl GapKind {
    pub fn from_code(code: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.code() == code)
    }
}
