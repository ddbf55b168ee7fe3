//! The fix for a keep-alive race: the proxy must close an idle connection before the application does.

use super::context::{PROPOSAL_TIME, find_unused_key};
use super::{Fix, ObjectChange};
use crate::mesh::connection_pool::{SettingOwner, find_inbound_pool, find_service_ports};
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{DestinationRule, Enrolment, ExportTo, Fact, Kind, Pod, TrafficPolicy};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::RegistryService;
use crate::net::{Ktime, Name};
use std::time::Duration;

/// Returns a change that sets `connectionPool.http.idleTimeout` to about half of `app_idle`, the time after which the
/// pod's application closes idle connections on the container port `port`.
///
/// The change is in the DestinationRule that applies to the pod's sidecar, or to the clients' sidecars if the pod has
/// none. Returns `None` if the change would have no effect, or would hide the settings of another object.
pub fn shorten_idle_timeout(index: &Index, pod: &Pod, port: u16, app_idle: Duration) -> Option<Fix> {
    let timeout = choose_timeout(app_idle)?;
    let scope = ProxyScope::new(index, pod, Ktime(u64::MAX));
    let mut ports = find_service_ports(index, pod, port);
    let (service, first_port) = *ports.first()?;
    ports.retain(|(other, _)| other.key == service.key);
    let has_sidecar = matches!(*pod.enrolment, Enrolment::Sidecar(_));
    if !first_port.protocol.is_http_or_sniffed() || has_sidecar && !uses_rule_for_inbound(&scope, service, port) {
        return None;
    }
    let known = MergedDestinationRule::find(&scope, service).and_then(|merged| merged.host_rule());
    let mut rule = match known {
        Some(rule) => is_own_rule(index, rule, service).then(|| rule.clone())?,
        None => new_rule(&scope, service)?,
    };
    let has_port_entry = |policy: &TrafficPolicy| {
        policy.port_level.iter().any(|(number, _)| ports.iter().any(|(_, port)| port.number == *number))
    };
    // Subsets and `exportTo` matter only to the clients.
    let mut subsets = rule.subsets.iter().filter_map(|subset| subset.traffic_policy.as_ref());
    let reaches_clients = rule.workload_selector.is_none()
        && *rule.export_to.as_ref().unwrap_or(&scope.mesh.default_destination_rule_export_to) == ExportTo::All
        && !subsets.any(|policy| policy.pool.is_some() || has_port_entry(policy));
    let policy = rule.traffic_policy.get_or_insert_default();
    let hides_mesh_pool = policy.pool.is_none() && scope.mesh.limits.pool.is_some();
    if has_port_entry(policy) || hides_mesh_pool || !(has_sidecar || reaches_clients) {
        return None;
    }
    let pool = policy.pool.get_or_insert_default();
    if pool.pooled_idle_timeout().is_some_and(|current| !current.is_zero() && current <= timeout) {
        return None;
    }
    pool.http_idle_timeout = Some(timeout);
    let before = known.cloned().map(Fact::DestinationRule);
    let change = ObjectChange { before, after: Fact::DestinationRule(rule), weakens: Vec::new() };
    Some(Fix { changes: vec![change], ..Fix::default() })
}

/// Returns half of `app_idle`, rounded down to a value that a person would write. Istio's minimum is 1 ms.
fn choose_timeout(app_idle: Duration) -> Option<Duration> {
    let half = u64::try_from(app_idle.as_millis() / 2).ok()?;
    let step = match half {
        1000.. => 1000,
        100.. => 50,
        10.. => 5,
        _ => 1,
    };
    Some(Duration::from_millis((half - half % step).max(1))).filter(|timeout| *timeout < app_idle)
}

/// Returns whether the sidecar takes the pool of this port from the Service's DestinationRule.
fn uses_rule_for_inbound(scope: &ProxyScope<'_>, service: &RegistryService, port: u16) -> bool {
    scope.can_see(service)
        && scope.sidecar.is_none_or(|sidecar| sidecar.ingress.is_empty())
        && !matches!(find_inbound_pool(scope, port), Some((SettingOwner::Sidecar(_), _)))
}

/// Returns whether the rule is for this Service alone, is in the Service's namespace, and was read completely.
fn is_own_rule(index: &Index, rule: &DestinationRule, service: &RegistryService) -> bool {
    rule.key.namespace == service.key.namespace
        && index.domain().resolve_short_name(&rule.host, &rule.key.namespace) == service.hostname
        && index.unread_of(Kind::DestinationRule, &rule.key).is_none()
}

/// Returns an empty rule for the Service. Returns `None` if it could take the place of another rule for some client.
fn new_rule(scope: &ProxyScope<'_>, service: &RegistryService) -> Option<DestinationRule> {
    let has_rule = |namespace: &Name| {
        let hosts = scope.index.destination_rules(namespace);
        hosts.is_some_and(|hosts| hosts.matching(&service.hostname).any(|rules| !rules.is_empty()))
    };
    if has_rule(&service.key.namespace) || has_rule(&scope.mesh.root_namespace) {
        return None;
    }
    let (namespace, name) = (&service.key.namespace, &service.key.name);
    Some(DestinationRule {
        key: find_unused_key(scope.index, Kind::DestinationRule, namespace, name, "idle-timeout")?,
        manager: None,
        created: PROPOSAL_TIME,
        host: service.hostname.clone(),
        export_to: None,
        workload_selector: None,
        traffic_policy: None,
        subsets: Vec::new(),
    })
}
