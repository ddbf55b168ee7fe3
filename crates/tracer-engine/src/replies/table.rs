//! The rows. The statuses, phrases, flags and details are those of Envoy 1.40.

use super::Feature::{Extension, Gateway, Policy, Pool, Provider, Routes, TokenRule};
use super::Naming::{Elsewhere, Harmless, Named, Suspected, Traced, Unseen};
use super::{HeadSign, Inquiry, LocalReply, ResponseBody};
use tracer_istio::verdict::{Cause as C, Reason as R};

/// Envoy's `CoreResponseFlag`s in their order, each with its short and its long name.
pub const RESPONSE_FLAGS: [(&str, &str); 30] = [
    ("LH", "FailedLocalHealthCheck"),
    ("UH", "NoHealthyUpstream"),
    ("UT", "UpstreamRequestTimeout"),
    ("LR", "LocalReset"),
    ("UR", "UpstreamRemoteReset"),
    ("UF", "UpstreamConnectionFailure"),
    ("UC", "UpstreamConnectionTermination"),
    ("UO", "UpstreamOverflow"),
    ("NR", "NoRouteFound"),
    ("DI", "DelayInjected"),
    ("FI", "FaultInjected"),
    ("RL", "RateLimited"),
    ("UAEX", "UnauthorizedExternalService"),
    ("RLSE", "RateLimitServiceError"),
    ("DC", "DownstreamConnectionTermination"),
    ("URX", "UpstreamRetryLimitExceeded"),
    ("SI", "StreamIdleTimeout"),
    ("IH", "InvalidEnvoyRequestHeaders"),
    ("DPE", "DownstreamProtocolError"),
    ("UMSDR", "UpstreamMaxStreamDurationReached"),
    ("RFCF", "ResponseFromCacheFilter"),
    ("NFCF", "NoFilterConfigFound"),
    ("DT", "DurationTimeout"),
    ("UPE", "UpstreamProtocolError"),
    ("NC", "NoClusterFound"),
    ("OM", "OverloadManagerTerminated"),
    ("DF", "DnsResolutionFailed"),
    ("DO", "DropOverload"),
    ("DR", "DownstreamRemoteReset"),
    ("UDO", "UnconditionalDropOverload"),
];

/// Builds the table from groups of the form `"source" { row; ... }`. In a row, the parts with a keyword are optional:
///
/// ```text
/// "details" [status, ...] flag "FLAG", phrase ResponseBody, head HeadSign, needs Feature | ..., => Naming;
/// ```
macro_rules! replies {
    (@or $default:expr) => { $default };
    (@or $default:expr, $value:expr) => { $value };
    ($($source:literal { $(
        $details:literal [$($status:literal),*]
        $(flag $flag:literal,)? $(phrase $phrase:ident,)? $(head $head:ident,)? $(needs $($need:ident)|+,)? => $naming:expr;
    )* })*) => {
        &[$($(LocalReply {
            source: $source,
            details: $details,
            statuses: &[$($status),*],
            flag: replies!(@or None $(, Some($flag))?),
            phrase: replies!(@or None $(, Some(ResponseBody::$phrase))?),
            head: replies!(@or HeadSign::Never $(, HeadSign::$head)?),
            needs: &[$($($need),+)?],
            naming: $naming,
        },)*)*]
    };
}

/// The order decides only the order of candidates, and which row stands for a phrase or a flag that several have.
pub const REPLIES: &[LocalReply] = replies! {
    "listener" {
        "filter_chain_not_found" [] flag "NR", => Elsewhere("the client gets a reset, and the simulation names it: `plaintext-to-strict`, `tls-to-http-port` or `gateway-handshake-failed`");
        "duration_timeout" [] flag "DT", => Unseen("a connection that reaches its `maxConnectionDuration` ends like any other; a request that is cut off by it has no reason");
    }
    "connection manager" {
        "http1.codec_error" [400] flag "DPE", head Status, => Named(R::NotHttpOnHttpPort, Some(C::InvalidRequest));
        "missing_host_header, invalid_authority, path_normalization_failed" [400] head Status, => Named(R::NotHttpOnHttpPort, Some(C::InvalidRequest));
        "http1.invalid_transfer_encoding" [501] flag "DPE", head Status, => Named(R::NotHttpOnHttpPort, Some(C::InvalidRequest));
        "low_version" [426] flag "DPE", head Status, => Named(R::NotHttpOnHttpPort, Some(C::Http10));
        "http1.headers_too_large, http1.too_many_headers" [431] flag "DPE", phrase HeadersTooLarge, head Status, => Named(R::RequestTooLarge, Some(C::HeadersTooLarge));
        "http2.too_many_headers, http2.invalid.header.field" [] flag "DPE", => Unseen("in HTTP/2, Envoy resets the stream or the connection, and the error code does not show why");
        "upgrade_failed" [403] head Closing, => Named(R::UpgradeRefused, None);
        "request_payload_too_large" [413] head Status, => Named(R::RequestTooLarge, Some(C::BodyTooLarge));
        "response_payload_too_large" [500] => Elsewhere("only an added filter buffers responses, so it has the candidate `answered-by-filter`");
        "absolute_path_rejected, missing_path_rejected" [404] => Elsewhere("it looks like `route_not_found`, and has its candidates");
        "request_overall_timeout, request_header_timeout" [408] head Status, => Named(R::RouteTimeout, Some(C::RequestUnfinished));
        "stream_idle_timeout" [408, 504] flag "SI", phrase StreamTimeout, => Traced(Inquiry::IdleTimeout);
        "max_duration_timeout" [408, 504] phrase DownstreamDuration, => Named(R::RouteTimeout, Some(C::StreamDuration));
        "overload" [503] flag "OM", phrase Overloaded, => Named(R::CircuitBreakerOpen, Some(C::LoadShed));
        "downstream_remote_disconnect" [] flag "DC", => Elsewhere("the client has left and gets no answer; the rules for requests without an answer judge it");
        "http2.remote_reset" [] flag "DR", => Elsewhere("the client has reset the stream; the rules for requests without an answer judge it");
    }
    "router" {
        "route_not_found" [404] flag "NR", head Empty, needs Gateway, => Suspected(R::GatewayUnknownHost, None);
        "route_not_found" [404] flag "NR", head Empty, needs Routes, => Suspected(R::NoRoute, None);
        "cluster_not_found" [500, 503] flag "NC", head Empty, needs Routes, => Suspected(R::NoHealthyUpstream, Some(C::BackendMissing));
        "direct_response" [] => Elsewhere("a simulated route has its status: `answered-by-route` or `no-virtual-host`");
        "no_healthy_upstream" [503] flag "UH", phrase NoHealthyUpstream, needs Routes, => Traced(Inquiry::Endpoints);
        "response_timeout, upstream_per_try_timeout" [504] flag "UT", phrase RequestTimeout, needs Routes, => Traced(Inquiry::Timeout);
        "upstream_max_stream_duration_reached" [408, 504] flag "UMSDR", phrase UpstreamDuration, => Named(R::RouteTimeout, Some(C::StreamDuration));
        "upstream_reset_before_response_started{overflow}" [503] flag "UO", phrase Overflow, needs Pool, => Traced(Inquiry::Pool);
        "upstream_reset_before_response_started{remote_connection_failure}" [503] flag "UF", phrase UpstreamConnectionFailure, => Traced(Inquiry::Connect);
        "upstream_reset_before_response_started{connection_timeout}" [503] flag "UF", phrase ConnectTimeout, => Traced(Inquiry::Connect);
        "upstream_reset_before_response_started{connection_termination}" [503] flag "UC", phrase UpstreamConnectError, => Traced(Inquiry::Cut);
        "upstream_reset_before_response_started{remote_reset}" [503] flag "UR", phrase UpstreamConnectError, => Traced(Inquiry::Cut);
        "upstream_reset_before_response_started{local_reset}" [503] flag "LR", phrase UpstreamConnectError, => Traced(Inquiry::Cut);
        "upstream_reset_before_response_started{protocol_error}" [502] flag "UPE", phrase UpstreamConnectError, => Traced(Inquiry::Protocol);
        "upstream_reset_after_response_started" [] => Elsewhere("the status has already left; the rules for reset streams and cut answers judge it");
        "" [] flag "URX", => Elsewhere("the client gets the answer of the last attempt, which has its own row");
        "request_payload_exceeded_retry_buffer_limit" [507] phrase RetryBufferFull, => Named(R::RequestTooLarge, Some(C::BodyTooLarge));
        "drop_overload" [503] flag "DO", phrase DropOverload, needs Routes, => Named(R::CircuitBreakerOpen, Some(C::LoadShed));
        "unconditional_drop_overload" [503] flag "UDO", phrase UnconditionalDrop, needs Routes, => Named(R::CircuitBreakerOpen, Some(C::LoadShed));
        "maintenance_mode" [503] flag "UO", => Unseen("only a runtime value of Envoy turns it on, and applications send the same words, so the failure has no reason");
        "request_headers_failed_strict_check" [400] flag "IH", => Elsewhere("it looks like `http1.codec_error`, and has its reason");
        "websocket_handshake_unsuccessful" [] => Elsewhere("the client gets the application's own status");
    }
    "fault" {
        "fault_filter_abort" [] flag "FI", phrase FaultAbort, needs Routes, => Named(R::AnsweredByRoute, Some(C::FaultInjected));
        "fault_filter_abort" [200] flag "FI", => Unseen("an abort with a status below 400, or with `grpcStatus` for a call that is not gRPC, looks like a success");
        "" [] flag "DI", => Unseen("a delay leaves no mark in the answer; a client that gives up during it counts as unanswered");
    }
    "jwt_authn" {
        "jwt_authn_access_denied{Jwt_is_expired}" [401] phrase TokenExpired, needs TokenRule, => Named(R::TokenRefused, Some(C::TokenExpired));
        "jwt_authn_access_denied{Jwt_not_yet_valid}" [401] phrase TokenNotYetValid, needs TokenRule, => Named(R::TokenRefused, Some(C::TokenNotYetValid));
        "jwt_authn_access_denied{Jwt_is_missing}" [401] phrase TokenMissing, needs TokenRule, => Named(R::TokenRefused, Some(C::TokenMissing));
        "jwt_authn_access_denied{Jwt_is_not_in_the_form…}, jwt_authn_access_denied{Jwt_header_…}" [401] phrase TokenMalformed, needs TokenRule, => Named(R::TokenRefused, Some(C::TokenMalformed));
        "jwt_authn_access_denied{Jwt_issuer_is_not_configured}" [401] phrase IssuerUnknown, needs TokenRule, => Named(R::TokenRefused, Some(C::IssuerUnknown));
        "jwt_authn_access_denied{Audiences_in_Jwt_are_not_allowed}" [403] phrase AudienceRefused, needs TokenRule, => Named(R::TokenRefused, Some(C::AudienceRefused));
        "jwt_authn_access_denied{Jwt_verification_fails}, jwt_authn_access_denied{Jwks_…}" [401] phrase SignatureUnverified, needs TokenRule, => Named(R::TokenRefused, Some(C::SignatureUnverified));
        "jwt_authn_access_denied{…}" [401] head Status, needs TokenRule, => Named(R::TokenRefused, None);
    }
    "rbac" {
        "rbac_access_denied_matched_policy[…]" [403] phrase AccessDenied, needs Policy, => Named(R::AuthorizationDenied, None);
    }
    "ext_authz" {
        "ext_authz_denied, ext_authz_error" [401, 403] flag "UAEX", head Relayed, needs Provider, => Named(R::AuthorizationDenied, Some(C::ExternalService));
        "ext_authz_denied, ext_authz_error" [] flag "UAEX", => Unseen("with another status, such as a redirect to a login or a `statusOnError`, nothing tells it from the application's answer");
    }
    "local_ratelimit" {
        "local_rate_limited" [429] flag "RL", phrase LocalRateLimited, needs Extension, => Named(R::RateLimited, Some(C::LocalLimit));
    }
    "ratelimit" {
        "request_rate_limited" [429] flag "RL", phrase RateLimited, needs Extension, => Named(R::RateLimited, Some(C::GlobalLimit));
        "request_rate_limited" [429] flag "RL", head Status, needs Extension, => Named(R::RateLimited, None);
        "rate_limiter_error" [500] flag "RLSE", => Elsewhere("it has no body, so it has the candidate `answered-by-filter`");
    }
    "buffer" {
        "request_payload_too_large" [413] phrase PayloadTooLarge, needs Extension | Provider, => Named(R::RequestTooLarge, Some(C::BodyTooLarge));
    }
    "csrf" {
        "csrf_origin_mismatch" [403] phrase InvalidOrigin, needs Extension, => Named(R::AnsweredByFilter, None);
    }
    "cors" {
        "cors_response" [200] => Harmless("it answers a preflight; only the browser refuses an origin that is not allowed");
    }
    "grpc_web" {
        "grpc_base_64_decode_failed" [400] => Elsewhere("it looks like `http1.codec_error`, and has its reason");
    }
    "dynamic_forward_proxy" {
        "dns_resolution_failure" [503] flag "DF", phrase DnsFailure, needs Routes, => Named(R::NoHealthyUpstream, Some(C::HostUnknown));
        "dns_cache_overflow, dynamic_forward_proxy_pending_request_overflow" [503] phrase DnsOverflow, needs Routes, => Named(R::CircuitBreakerOpen, Some(C::LoadShed));
    }
    "health_check" {
        "health_check_failed" [503] flag "LH", => Elsewhere("only an EnvoyFilter adds this filter, so it has the candidate `answered-by-filter`");
    }
    "cache" {
        "cache.response_from_cache_filter" [] flag "RFCF", => Harmless("the client gets a stored answer of the application");
    }
    "wasm, lua, ext_proc and others" {
        "" [500] flag "NFCF", => Elsewhere("a plugin that has not loaded answers without a body, so it has the candidate `answered-by-filter`");
        "lua_response, wasm_fail_stream and others" [] head Any, needs Extension, => Suspected(R::AnsweredByFilter, None);
        "lua_response, wasm_fail_stream and others" [] => Unseen("behind another proxy, an answer without a known phrase looks like the application's");
    }
};
