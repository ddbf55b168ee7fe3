//! The tape's copies of the engine's plain enums.

use serde::{Deserialize, Serialize};
use tracer_engine::socket;

/// Defines enums with the same names and variants as in the engine.
macro_rules! mirror_enums {
    ($($name:ident { $($variant:ident),* $(,)? })*) => {$(
        #[derive(Clone, Copy, Serialize, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub(super) enum $name { $($variant),* }

        impl From<socket::$name> for $name {
            fn from(from: socket::$name) -> Self {
                match from { $(socket::$name::$variant => Self::$variant),* }
            }
        }

        impl From<$name> for socket::$name {
            fn from(from: $name) -> Self {
                match from { $($name::$variant => Self::$variant),* }
            }
        }
    )*};
}

mirror_enums! {
    Direction { Sent, Received }
    Unreachable { Host, Network, Protocol, Prohibited, Other }
    Reset { Received, Sent }
    FinSender { This, Peer }
    Protocol { Opaque, Tls, Http1, Http2 }
    Crossing { Unacknowledged, AfterFin }
    Greeting {
        PostgresStartup, PostgresCheck, PostgresTls, MysqlHandshake, TooManyConnections, HostBlocked, ProtectedMode,
        LoginRefused, NotReady,
    }
    ResponseBody {
        UpstreamConnectionFailure, UpstreamConnectError, Overflow, RequestTimeout, StreamTimeout, NoHealthyUpstream,
        DnsFailure, AccessDenied, FaultAbort, TokenExpired, TokenNotYetValid, TokenMissing,
        TokenMalformed, IssuerUnknown, AudienceRefused, SignatureUnverified, HeadersTooLarge, PayloadTooLarge,
        RetryBufferFull, LocalRateLimited, RateLimited, InvalidOrigin, UpstreamDuration, DownstreamDuration,
        Overloaded, DropOverload, UnconditionalDrop, DnsOverflow, EmptyThenClose, ConnectTimeout, PluginDenied, Other,
    }
}
