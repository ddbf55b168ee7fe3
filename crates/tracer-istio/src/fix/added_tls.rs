//! The DestinationRule that makes a proxy add TLS, and the fix for a server that does not speak it.

use super::context::FixContext;
use super::mutual_tls::{affected_ports, set_client_tls_mode};
use super::{Fix, ObjectChange, ProposedObject};
use crate::mesh::destination_rule::MergedDestinationRule;
use crate::mesh::facts::{ClientTlsMode, Fact, Kind, ObjectKey};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryService, ServiceRegistry};
use crate::net::Ktime;
use crate::walk::outcome::{Call, EnvoyCluster, Outcome};
use std::sync::Arc;

/// Returns the DestinationRule whose `tls` applies to the connection that leaves the client's proxy.
pub fn find_tls_rule(index: &Index, call: &Call, outcome: &Outcome, as_of: Ktime) -> Option<ObjectKey> {
    let (scope, service, cluster) = find_cluster(&FixContext::new(index, call, outcome, as_of))?;
    let rule = MergedDestinationRule::find(&scope, service)?;
    let setting = rule.find_setting(cluster.port, cluster.subset.as_deref(), |policy| policy.tls.as_ref());
    Some(setting.map_or(rule.key(), |(key, _)| key).clone())
}

/// Returns the change that ends the added TLS, for a server that has answered it in plaintext. It prefers mutual TLS.
///
/// There is no change for a host outside the cluster, where a missing `targetPort` is the likelier mistake. There is
/// none either if it would reach another port, or another subset, whose server may speak TLS.
pub fn remove_added_tls(index: &Index, call: &Call, outcome: &Outcome, as_of: Ktime) -> Option<Fix> {
    let context = FixContext::new(index, call, outcome, as_of);
    let (scope, service, cluster) = find_cluster(&context).filter(|_| context.destination.is_some())?;
    let rule = MergedDestinationRule::find(&scope, service)?.host_rule()?;
    let is_narrow = service.registry == ServiceRegistry::Kubernetes
        && rule.subsets.is_empty()
        && affected_ports(&scope, rule, service, service.port(cluster.port)?).len() == 1;
    if !is_narrow || index.unread_of(Kind::DestinationRule, &rule.key).is_some() {
        return None;
    }
    // The last proposal of each mode lacks the names of the certificate that the server does not have.
    let modes = [ClientTlsMode::IstioMutual, ClientTlsMode::Disable];
    let ProposedObject { fact, weakens } =
        modes.into_iter().find_map(|mode| set_client_tls_mode(&context, mode).pop()?.pop())?;
    let before = Some(Fact::DestinationRule(rule.clone()));
    let change = ObjectChange { before, after: fact, weakens: weakens.into_iter().collect() };
    Some(Fix { changes: vec![change], ..Fix::default() })
}

fn find_cluster<'a>(context: &FixContext<'a>) -> Option<(ProxyScope<'a>, &'a Arc<RegistryService>, &'a EnvoyCluster)> {
    let (scope, hop) = context.last_hop()?;
    let cluster = hop.cluster.as_ref()?;
    let service = context.index.services_named(&cluster.host).iter().find(|service| scope.can_see(service))?;
    Some((scope, service, cluster))
}
