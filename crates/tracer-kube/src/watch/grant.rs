//! The commands that let the daemon read the objects of a control plane, or an optional kind.

use super::control_planes::is_dns_label;
use super::{WatchScope, WatchState, WatchedCollection};
use tracer_objects::ObjectKind;

impl WatchedCollection {
    /// Returns the `kubectl` commands that allow this forbidden watch. Returns none for a required kind, or if the
    /// API server has refused a user, and not a ServiceAccount.
    ///
    /// The commands create roles of their own, so that the next `kubectl apply` or `helm upgrade` does not undo them.
    pub fn grant_commands(&self, state: &WatchState) -> Vec<String> {
        let (WatchState::Forbidden { why, .. } | WatchState::Withheld { why, .. }) = state else { return Vec::new() };
        let policy_role = format!("mesh-tracer-{}", self.kind.name().to_ascii_lowercase());
        let policies = format!("{}.{}", self.kind.plural(), self.kind.group());
        let (scope, role, name, resource) = match (self.kind, &self.scope) {
            (ObjectKind::Deployment, _) => (String::new(), "clusterrole", "mesh-tracer-istiod", "deployments.apps"),
            (ObjectKind::ConfigMap, WatchScope::Object { namespace, .. }) if is_dns_label(namespace) => {
                (format!(" -n {namespace}"), "role", "mesh-tracer-mesh-config", "configmaps")
            }
            (kind, _) if kind.is_missed_if_withheld() => {
                (String::new(), "clusterrole", &*policy_role, policies.trim_end_matches('.'))
            }
            _ => return Vec::new(),
        };
        let Some(account) = find_account(why) else { return Vec::new() };
        let only = self.kind.only_name().map_or_default(|name| format!(" --resource-name={name}"));
        vec![
            format!("kubectl{scope} create {role} {name} --verb=list,watch --resource={resource}{only}"),
            format!("kubectl{scope} create {role}binding {name} --{role}={name} --serviceaccount={account}"),
        ]
    }
}

/// Returns the ServiceAccount that a refusal of the API server names, as `NAMESPACE:NAME`.
fn find_account(refusal: &str) -> Option<&str> {
    let (account, _) = refusal.split_once("User \"system:serviceaccount:")?.1.split_once('"')?;
    let (namespace, name) = account.split_once(':')?;
    (is_dns_label(namespace) && name.split('.').all(is_dns_label)).then_some(account)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_the_name_of_a_service_account() {
        let refusal =
            |user: &str| format!("403 configmaps \"istio\" is forbidden: User \"{user}\" cannot list resource");
        assert_eq!(find_account(&refusal("system:serviceaccount:tools:tracer")), Some("tools:tracer"));
        for user in
            ["jane", "system:serviceaccount:tools", "system:serviceaccount:tools:a;b", "system:serviceaccount::"]
        {
            assert_eq!(find_account(&refusal(user)), None, "{user}");
        }
    }
}
