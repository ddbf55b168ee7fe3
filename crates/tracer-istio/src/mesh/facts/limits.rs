//! Timeouts and limits of proxies. They end or reject requests, but never decide where a call goes.

use crate::net::Name;
use std::sync::Arc;
use std::time::Duration;

/// A `connectionPool` block. A field is `None` if the block leaves it unset.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ConnectionPool {
    /// `tcp.maxConnections`
    pub max_connections: Option<u32>,
    /// `http.http1MaxPendingRequests`
    pub max_pending_requests: Option<u32>,
    /// `http.http2MaxRequests`
    pub max_requests: Option<u32>,
    /// `http.maxRetries`
    pub max_retries: Option<u32>,
    /// `tcp.idleTimeout`. Zero turns the timeout off.
    pub tcp_idle_timeout: Option<Duration>,
    /// `http.idleTimeout`. Zero turns the timeout off.
    pub http_idle_timeout: Option<Duration>,
    /// `http.useClientProtocol` and `http.h2UpgradePolicy`
    pub http_version: Option<UpstreamVersion>,
}

/// The version of HTTP in which a proxy forwards the requests for a port that is declared as `http`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpstreamVersion {
    /// HTTP/1.1
    AsDeclared,
    AsClient,
    Http2,
}

/// The settings of Istio's `ProxyConfig`, from the mesh's `defaultConfig` or the annotation `proxy.istio.io/config`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct ProxySettings {
    /// `drainDuration`
    pub drain: Option<Duration>,
    /// `terminationDrainDuration`
    pub termination_drain: Option<Duration>,
    /// `proxyMetadata.ISTIO_META_IDLE_TIMEOUT`. Zero turns the timeout off.
    pub idle_timeout: Option<Duration>,
    /// `proxyMetadata.ISTIO_META_DNS_CAPTURE`
    pub captures_dns: Option<bool>,
    /// `proxyMetadata.ISTIO_META_HTTP10`
    pub accepts_http10: Option<bool>,
    /// `proxyMetadata.ISTIO_META_ENABLE_HBONE`. For a running pod, its label `networking.istio.io/tunnel` decides.
    pub enables_hbone: Option<bool>,
    /// Whether `proxyHeaders.server` removes the header `server`, or gives it a value other than Envoy's.
    pub hides_server: Option<bool>,
    /// Whether `proxyHeaders.envoyDebugHeaders` removes `x-envoy-upstream-service-time`.
    pub hides_service_time: Option<bool>,
}

/// The limits that the mesh configuration sets for all proxies.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MeshLimits {
    /// `defaultConfig`
    pub proxy: ProxySettings,
    /// `defaultTrafficPolicy.connectionPool`
    pub pool: Option<ConnectionPool>,
    /// Whether `defaultTrafficPolicy` has an `outlierDetection`.
    pub has_outlier_detection: bool,
    /// Whether `accessLogFile` or `defaultProviders.accessLogging` is set. A Telemetry can override both.
    pub has_access_log: bool,
}

/// The timeouts of an HTTP route.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RouteTimeouts {
    /// The timeout of a request with all its retries.
    pub request: Option<Arc<RouteTimeout>>,
    /// The timeout of each attempt.
    pub per_try: Option<Arc<RouteTimeout>>,
}

/// A timeout, and the route that sets it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteTimeout {
    /// Zero turns the timeout off.
    pub duration: Duration,
    /// A text such as `route 2 (checkout) of VirtualService shop/web`. Routes are counted from 1.
    pub route: Name,
}

impl ProxySettings {
    /// Returns these settings, with those of `fallback` in place of the missing ones.
    pub(crate) fn or(self, fallback: Self) -> Self {
        Self {
            drain: self.drain.or(fallback.drain),
            termination_drain: self.termination_drain.or(fallback.termination_drain),
            idle_timeout: self.idle_timeout.or(fallback.idle_timeout),
            captures_dns: self.captures_dns.or(fallback.captures_dns),
            accepts_http10: self.accepts_http10.or(fallback.accepts_http10),
            enables_hbone: self.enables_hbone.or(fallback.enables_hbone),
            hides_server: self.hides_server.or(fallback.hides_server),
            hides_service_time: self.hides_service_time.or(fallback.hides_service_time),
        }
    }
}

impl ConnectionPool {
    /// Returns the idle timeout of pooled HTTP connections (`applyConnectionPool`).
    pub(crate) fn pooled_idle_timeout(&self) -> Option<Duration> {
        self.http_idle_timeout.or(self.tcp_idle_timeout)
    }
}

impl RouteTimeouts {
    /// Returns these timeouts, with those of `fallback` in place of the missing ones.
    pub(crate) fn or(&self, fallback: &Self) -> Self {
        Self {
            request: self.request.as_ref().or(fallback.request.as_ref()).cloned(),
            per_try: self.per_try.as_ref().or(fallback.per_try.as_ref()).cloned(),
        }
    }
}
