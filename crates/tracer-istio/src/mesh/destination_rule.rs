//! DestinationRule: the traffic policy that a client's proxy applies to an Envoy cluster.

pub(crate) mod backend_tls;

use super::facts::{ClientTls, ClientTlsMode, DestinationRule, ExportTo, Labels, ObjectKey, Subset, TrafficPolicy};
use super::proxy_scope::{ProxyScope, is_discovered};
use super::registry::RegistryService;
use crate::net::Name;
use std::sync::Arc;

/// All DestinationRules for one host, merged (`model/destination_rule.go mergeDestinationRule`).
#[derive(Clone, Debug)]
pub(crate) struct MergedDestinationRule<'a> {
    rules: Vec<&'a DestinationRule>,
}

/// The traffic policy of one Envoy cluster, `outbound|port|subset|host`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ClusterPolicy<'a> {
    pub(crate) tls: Option<&'a ClientTls>,
    /// The cluster has type ORIGINAL_DST (`loadBalancer.simple: PASSTHROUGH`).
    pub(crate) passthrough: bool,
    /// Whether the traffic policy for the whole host sets PASSTHROUGH. Policies for a subset or a port do not affect
    /// this field. If this field is `true`, the client uses automatic mTLS only if all endpoints have the label
    /// `security.istio.io/tlsMode: istio`.
    pub(crate) host_passthrough: bool,
    pub(crate) has_outlier_detection: bool,
    /// The TLS mode that istiod uses to choose the endpoints that get automatic mTLS (`trafficPolicyTLSModeForPort`).
    ///
    /// This mode is usually the one in `tls`. The two can differ, for example if the port's entry in
    /// `portLevelSettings` has no TLS mode. Then `tls` is `None`, and this field has the policy's top-level mode.
    pub(crate) endpoint_mode: Option<ClientTlsMode>,
}

impl<'a> MergedDestinationRule<'a> {
    /// Finds the rules for a service. Searches the client's namespace first, then the service's namespace, then the
    /// root namespace. Within one namespace, the rules with the most specific host are used
    /// (`push_context.go destinationRule`).
    pub(crate) fn find(scope: &ProxyScope<'a>, service: &RegistryService) -> Option<Self> {
        let client = &scope.proxy.key.namespace;
        let root = &scope.mesh.root_namespace;
        // A rule with a `workloadSelector` applies only in its own namespace, whatever its `exportTo` is
        // (`setDestinationRules`).
        let export = |rule: &DestinationRule| match &rule.export_to {
            _ if rule.workload_selector.is_some() => ExportTo::OwnNamespace,
            Some(export) => export.clone(),
            None => scope.mesh.default_destination_rule_export_to.clone(),
        };
        let is_private = |rule: &DestinationRule| is_private(&export(rule), &rule.key.namespace);
        // `is_local` decides which rules count in the search of the client's namespace. If the client is in the root
        // namespace, only private rules count (rules that are exported only to their own namespace). The root
        // namespace's other rules are mesh-wide defaults. They are searched last, so that they do not override the
        // rules in the service's namespace.
        let is_local = |rule: &DestinationRule| match &rule.export_to {
            _ if client == root || rule.workload_selector.is_some() => is_private(rule),
            Some(ExportTo::Namespaces(named)) => named.iter().any(|name| &**name == "." || *name == rule.key.namespace),
            Some(ExportTo::NoNamespace) => false,
            _ => true,
        };
        let exported = |rules: Vec<&'a DestinationRule>| -> Vec<&'a DestinationRule> {
            let is_exported = |rule: &&DestinationRule| export(rule).rank(&rule.key.namespace, client).is_some();
            rules.into_iter().filter(is_exported).collect()
        };

        let rules = find_most_specific(scope, client, service, is_local);
        let is_of_client = rules.is_some() && *client != service.key.namespace;
        let rules = rules.or_else(|| {
            find_most_specific(scope, &service.key.namespace, service, |rule| !is_private(rule)).map(exported)
        });
        let rules = rules.filter(|rules| !rules.is_empty());
        let rules =
            rules.or_else(|| find_most_specific(scope, root, service, |rule| !is_private(rule)).map(exported))?;

        // istiod makes a rule for the exact host of a BackendTLSPolicy, which hides all wider rules.
        let is_wider =
            |rule: &&DestinationRule| rule.key.namespace != service.key.namespace || rule.host.starts_with('*');
        if !is_of_client
            && rules.first().is_some_and(is_wider)
            && backend_tls::list_targets(scope, service).next().is_some()
        {
            return None;
        }

        // If a rule is in the client's namespace and its `workloadSelector` selects the client, this rule replaces all
        // other rules (`SidecarScope.DestinationRule`).
        let selecting = rules.iter().find(|rule| {
            let selector = rule.workload_selector.as_ref();
            rule.key.namespace == *client && selector.is_some_and(|labels| labels.selects(&scope.proxy.labels))
        });
        let rules = match selecting {
            Some(rule) => vec![*rule],
            None => rules.into_iter().filter(|rule| rule.workload_selector.is_none()).collect(),
        };
        (!rules.is_empty()).then_some(Self { rules })
    }

    /// Returns the rule whose traffic policy applies to the whole host. If no rule has such a policy, returns the
    /// oldest rule.
    pub(crate) fn host_rule(&self) -> Option<&'a DestinationRule> {
        let with_policy = self.rules.iter().find(|rule| rule.traffic_policy.is_some());
        with_policy.or(self.rules.first()).copied()
    }

    pub(crate) fn rules(&self) -> impl Iterator<Item = &'a DestinationRule> {
        self.rules.iter().copied()
    }

    pub(crate) fn key(&self) -> &'a ObjectKey {
        &self.rules[0].key
    }

    /// Returns the policy for one Envoy cluster (`MergeSubsetTrafficPolicy`, `GetPortLevelTrafficPolicy`).
    ///
    /// A rule can have a traffic policy for the whole host, and one for each subset. If such a policy has an entry for
    /// `port` in `portLevelSettings`, this entry replaces the policy's top-level settings.
    ///
    /// The subset's policy has priority, and the host's policy fills in the values that the subset's policy does not
    /// set. But if the subset's policy has an entry for `port`, the host's policy is not used.
    pub(crate) fn policy(&self, scope: &ProxyScope<'_>, port: u16, subset: Option<&str>) -> ClusterPolicy<'a> {
        let host = self.rules.iter().find_map(|rule| rule.traffic_policy.as_ref());
        let of_subset = subset.and_then(|name| self.subset(name)).and_then(|subset| subset.traffic_policy.as_ref());
        let replaces_host = of_subset.is_some_and(|policy| policy.port_level.iter().any(|(number, _)| *number == port));
        let base = host.filter(|_| !replaces_host).map(|policy| port_policy(policy, port));
        let over = of_subset.map(|policy| port_policy(policy, port));
        let tls_mode = |policy: &TrafficPolicy| {
            let port = policy.port_level.iter().find(|(number, _)| *number == port);
            port.and_then(|(_, policy)| policy.tls.as_ref()).or(policy.tls.as_ref()).map(|tls| tls.mode)
        };
        let inherited_mode =
            || host.and_then(tls_mode).filter(|_| subset.is_none() || scope.release().inherits_tls_mode_in_subsets());
        ClusterPolicy {
            tls: over.and_then(|policy| policy.tls.as_ref()).or_else(|| base.and_then(|policy| policy.tls.as_ref())),
            passthrough: [over, base].into_iter().flatten().find_map(|policy| policy.passthrough) == Some(true),
            host_passthrough: host.is_some_and(|policy| policy.passthrough == Some(true)),
            has_outlier_detection: [over, base].into_iter().flatten().any(|policy| policy.has_outlier_detection),
            endpoint_mode: of_subset.and_then(tls_mode).or_else(inherited_mode),
        }
    }

    /// Returns a setting of one Envoy cluster, and the rule that has it. `get` reads the setting from a policy. The
    /// policies have the same priorities as in [`policy`](Self::policy).
    pub(crate) fn find_setting<T>(
        &self,
        port: u16,
        subset: Option<&str>,
        get: impl Fn(&'a TrafficPolicy) -> Option<T>,
    ) -> Option<(&'a ObjectKey, T)> {
        let mut subsets = self.rules.iter().flat_map(|&rule| rule.subsets.iter().map(move |own| (rule, own)));
        if let Some((rule, subset)) = subsets.find(|(_, own)| Some(&*own.name) == subset)
            && let Some(policy) = &subset.traffic_policy
        {
            let setting = get(port_policy(policy, port));
            if setting.is_some() || policy.port_level.iter().any(|(number, _)| *number == port) {
                return setting.map(|setting| (&rule.key, setting));
            }
        }
        let rule = self.host_rule()?;
        Some((&rule.key, get(port_policy(rule.traffic_policy.as_ref()?, port))?))
    }

    /// Returns the labels of the endpoints in a subset. Returns `None` if no rule declares the subset. Then Envoy has
    /// no cluster for the subset.
    pub(crate) fn subset_labels(&self, name: &str) -> Option<&'a Labels> {
        self.subset(name).map(|subset| &subset.labels)
    }

    fn subset(&self, name: &str) -> Option<&'a Subset> {
        self.rules.iter().flat_map(|rule| &rule.subsets).find(|subset| &*subset.name == name)
    }
}

/// Returns the rules in a namespace that pass `is_eligible` and whose host matches the service. If several hosts match,
/// returns only the rules for the most specific host.
fn find_most_specific<'a>(
    scope: &ProxyScope<'a>,
    namespace: &Name,
    service: &RegistryService,
    is_eligible: impl Fn(&DestinationRule) -> bool,
) -> Option<Vec<&'a DestinationRule>> {
    if !is_discovered(scope.index, scope.mesh, namespace) {
        return None;
    }
    let hosts = scope.index.destination_rules(namespace)?;
    let eligible = |rules: &'a [Arc<DestinationRule>]| {
        rules.iter().map(AsRef::as_ref).filter(|rule| is_eligible(rule)).collect::<Vec<_>>()
    };
    hosts.matching(&service.hostname).map(eligible).find(|rules| !rules.is_empty())
}

fn port_policy(policy: &TrafficPolicy, port: u16) -> &TrafficPolicy {
    policy.port_level.iter().find(|(number, _)| *number == port).map_or(policy, |(_, policy)| policy)
}

fn is_private(export: &ExportTo, owner: &Name) -> bool {
    match export {
        ExportTo::OwnNamespace => true,
        ExportTo::Namespaces(named) => named.len() == 1 && (&*named[0] == "." || named[0] == *owner),
        ExportTo::All | ExportTo::NoNamespace => false,
    }
}
