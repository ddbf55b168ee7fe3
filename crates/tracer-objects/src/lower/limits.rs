//! Lowers timeouts, limits and the ends of containers. These values explain failed requests, but the simulation of a
//! call does not use them. So an unreadable one counts as unset, and is not listed as unread.

use super::containers::find_initializing;
use super::values::{parse_go_bool, parse_time, to_name};
use crate::object::{self, Container, ContainerStatus, ContainerTermination, EmbeddedProxyConfig, PodSpec};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tracer_istio::mesh::facts::{
    ConnectionPool, ContainerExit, PodLifecycle, ProxySettings, RouteTimeout, ShutdownSettings, UpstreamVersion,
};

/// The largest number of exits that are kept for one pod.
const MAX_EXITS: usize = 16;

fn parse_duration(text: &str) -> Option<Duration> {
    if text.is_empty() {
        return None;
    }
    text.parse::<jiff::SignedDuration>().ok()?.try_into().ok()
}

pub(super) fn lower_pool(object::ConnectionPool { tcp, http }: &object::ConnectionPool) -> ConnectionPool {
    // Istio treats 0 as unset.
    let limit = |number: i64| u32::try_from(number).ok().filter(|limit| *limit > 0);
    ConnectionPool {
        max_connections: limit(tcp.max_connections),
        max_pending_requests: limit(http.http1_max_pending_requests),
        max_requests: limit(http.http2_max_requests),
        max_retries: limit(http.max_retries),
        tcp_idle_timeout: parse_duration(&tcp.idle_timeout),
        http_idle_timeout: parse_duration(&http.idle_timeout),
        http_version: match &*http.h2_upgrade_policy {
            _ if http.use_client_protocol => Some(UpstreamVersion::AsClient),
            "UPGRADE" => Some(UpstreamVersion::Http2),
            "DO_NOT_UPGRADE" => Some(UpstreamVersion::AsDeclared),
            _ => None,
        },
    }
}

pub(super) fn lower_proxy_config(config: &EmbeddedProxyConfig) -> ProxySettings {
    let EmbeddedProxyConfig {
        drain_duration,
        termination_drain_duration,
        proxy_metadata,
        proxy_headers,
        unsimulated: _,
    } = config;
    let is_unrecognizable =
        |server: &object::HeaderSetting| server.disabled || !matches!(&*server.value, "" | "envoy" | "istio-envoy");
    ProxySettings {
        drain: parse_duration(drain_duration),
        termination_drain: parse_duration(termination_drain_duration),
        idle_timeout: parse_duration(&proxy_metadata.idle_timeout),
        captures_dns: parse_go_bool(&proxy_metadata.dns_capture),
        accepts_http10: (!proxy_metadata.http10.is_empty()).then_some(proxy_metadata.http10 == "1"),
        enables_hbone: (!proxy_metadata.hbone.is_empty()).then_some(proxy_metadata.hbone == "true"),
        hides_server: proxy_headers.server.as_ref().map(is_unrecognizable),
        hides_service_time: proxy_headers.envoy_debug_headers.as_ref().map(|headers| headers.disabled),
    }
}

/// Lowers a pod's annotation `proxy.istio.io/config`.
pub(super) fn lower_proxy_annotation(annotations: &object::Annotations) -> ProxySettings {
    EmbeddedProxyConfig::of(annotations).as_ref().map_or_default(lower_proxy_config)
}

/// Lowers a timeout. `route` names the route that has it.
pub(super) fn lower_route_timeout(text: &str, route: impl Display) -> Option<Arc<RouteTimeout>> {
    Some(Arc::new(RouteTimeout { duration: parse_duration(text)?, route: route.to_string().into() }))
}

pub(super) fn lower_shutdown(spec: &PodSpec) -> ShutdownSettings {
    let is_proxy = |container: &Container| container.name == Container::PROXY;
    let grace = spec.termination_grace_period_seconds.and_then(|seconds| u64::try_from(seconds).ok());
    ShutdownSettings {
        has_pre_stop: spec.containers.iter().any(|own| !is_proxy(own) && own.lifecycle.pre_stop.is_some()),
        grace: grace.map_or(ShutdownSettings::default().grace, Duration::from_secs),
        native_sidecar: spec.init_containers.iter().any(is_proxy),
    }
}

/// Returns `None` if the pod is not being initialized or deleted, and none of its containers has exited.
pub(super) fn lower_lifecycle(pod: &object::Pod) -> Option<Arc<PodLifecycle>> {
    let object::Pod { metadata, spec, status } = pod;
    let is_sidecar = |status: &&ContainerStatus| {
        spec.init_containers.iter().any(|container| container.name == status.name && container.is_restarted())
    };
    let statuses = status.container_statuses.0.iter().chain(status.init_container_statuses.0.iter().filter(is_sidecar));
    let exits: Vec<_> = statuses.flat_map(lower_exits).take(MAX_EXITS).collect();
    let terminating = !metadata.deletion_timestamp.is_empty();
    let initializing = find_initializing(pod);
    (terminating || !exits.is_empty() || initializing.is_some())
        .then(|| Arc::new(PodLifecycle { terminating, exits, initializing }))
}

fn lower_exits(status: &ContainerStatus) -> impl Iterator<Item = ContainerExit> {
    let ContainerStatus { name, restart_count, state, last_state } = status;
    let restarts = u32::try_from(*restart_count).unwrap_or_default();
    [(last_state, restarts.saturating_sub(1)), (state, restarts)].into_iter().filter_map(|(state, restarts)| {
        let ContainerTermination { exit_code, reason, finished_at } = state.terminated.as_ref()?;
        // The kubelet invents the exit status 137 with this reason for a container that it cannot find.
        (reason != "ContainerStatusUnknown").then(|| ContainerExit {
            container: to_name(name),
            code: i32::try_from(*exit_code).unwrap_or(i32::MAX),
            reason: to_name(reason),
            finished: parse_time(finished_at),
            restarts,
        })
    })
}
