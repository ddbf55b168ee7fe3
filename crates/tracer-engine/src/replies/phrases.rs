//! The bodies that Envoy writes itself. The probes keep only which of them a response has, and no text.

/// Declares [`ResponseBody`] from rows of the form `Variant "short form" ["beginning of the body", ...]`.
macro_rules! phrases {
    ($($(#[$meta:meta])* $variant:ident $short:literal [$($beginning:literal),*])*) => {
        /// The beginning of a response's body, or of its `grpc-message`. Only the body shows whether an error comes from
        /// the application or from the destination's proxy.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum ResponseBody { $($(#[$meta])* $variant,)* }

        impl ResponseBody {
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the texts with which such a body begins. Without any, the probes have a rule of their own for it.
            pub const fn beginnings(self) -> &'static [&'static str] {
                match self { $(Self::$variant => &[$($beginning),*],)* }
            }

            /// Returns the phrase as a record quotes it. It is empty if the body is no phrase.
            pub const fn short_form(self) -> &'static str {
                match self { $(Self::$variant => $short,)* }
            }
        }
    };
}

phrases! {
    /// `upstream connect error or disconnect/reset before headers` with a reset reason that ends in
    /// `connection failure`: the proxy could not connect to the next hop.
    UpstreamConnectionFailure "upstream connection failure" []
    /// The same text with the reset reason `connection timeout`.
    ConnectTimeout "upstream connection timeout" []
    /// The same text with any other reset reason, or with one that was cut off: the next hop may have accepted the
    /// request and then failed.
    UpstreamConnectError "upstream connect error" []
    /// The same text with the reset reason `overflow`.
    Overflow "overflow" []
    RequestTimeout "upstream request timeout" ["upstream request timeout"]
    StreamTimeout "stream timeout" ["stream timeout"]
    NoHealthyUpstream "no healthy upstream" ["no healthy upstream"]
    DnsFailure "DNS resolution failure" ["DNS resolution failure"]
    AccessDenied "RBAC: access denied" ["RBAC: access denied"]
    FaultAbort "fault filter abort" ["fault filter abort"]
    TokenExpired "Jwt is expired" ["Jwt is expired"]
    TokenNotYetValid "Jwt not yet valid" ["Jwt not yet valid"]
    TokenMissing "Jwt is missing" ["Jwt is missing"]
    TokenMalformed "the Jwt is malformed" ["Jwt is not in the form", "Jwt header ", "Jwt payload ", "Jwt signature ", "Jwt ED25519 "]
    IssuerUnknown "Jwt issuer is not configured" ["Jwt issuer is not configured"]
    AudienceRefused "Audiences in Jwt are not allowed" ["Audiences in Jwt are not allowed"]
    SignatureUnverified "no key verifies the Jwt" ["Jwt verification fails", "Jwks "]
    HeadersTooLarge "Request Header Fields Too Large" ["Request Header Fields Too Large"]
    /// The name of the status 413, which many applications send too.
    PayloadTooLarge "Payload Too Large" ["Payload Too Large"]
    RetryBufferFull "exceeded request buffer limit" ["exceeded request buffer limit"]
    LocalRateLimited "local_rate_limited" ["local_rate_limited"]
    /// No text, but the header `x-envoy-ratelimited`.
    RateLimited "x-envoy-ratelimited" []
    /// Applications with a CSRF check of their own can send this too.
    InvalidOrigin "Invalid origin" ["Invalid origin"]
    UpstreamDuration "upstream max stream duration reached" ["upstream max stream duration reached"]
    DownstreamDuration "downstream duration timeout" ["downstream duration timeout"]
    Overloaded "envoy overloaded" ["envoy overloaded"]
    DropOverload "drop overload" ["drop overload"]
    UnconditionalDrop "unconditional drop overload" ["unconditional drop overload"]
    DnsOverflow "DNS cache overflow" ["DNS cache overflow", "Dynamic forward proxy pending request overflow"]
    /// No body, with the status 403 and `connection: close`. An application can answer so too.
    EmptyThenClose "" []
    /// The refusal of Cilium's proxy, which is no proxy of the mesh. An application can answer so too.
    PluginDenied "" ["Access denied\r\n"]
    /// None of Envoy's own messages.
    Other "" []
}

impl ResponseBody {
    /// Returns whether this is one of Envoy's own messages.
    pub fn is_phrase(self) -> bool {
        !self.short_form().is_empty()
    }

    /// Returns whether an application sends this phrase only if it imitates Envoy, or passes on an answer of Envoy.
    pub fn is_only_of_envoy(self) -> bool {
        self.is_phrase() && !matches!(self, Self::PayloadTooLarge | Self::InvalidOrigin)
    }
}
