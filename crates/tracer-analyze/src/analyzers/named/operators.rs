//! Finds the workloads that create other workloads or routes. They often only write an address into these objects.

use crate::chart::{Chart, items, text};
use serde_json::Value;
use std::collections::HashSet;

const CREATED: [&str; 4] = ["deployments", "httproutes", "statefulsets", "virtualservices"];

/// Returns the namespace and the name of each service account whose role names such a kind, and may create it.
pub(super) fn find_operator_accounts<'o>(chart: &Chart<'o>) -> HashSet<(&'o str, &'o str)> {
    let can_create = |rule: &Value| {
        items(&rule["verbs"]).any(|verb| verb == "create" || verb == "*")
            && items(&rule["resources"]).any(|resource| CREATED.contains(&text(resource)))
    };
    let scope = |kind: &str, namespace: &'o str| (kind == "Role").then_some(namespace);
    let of_rbac = || chart.objects.iter().filter(|object| object.group() == "rbac.authorization.k8s.io");
    let roles = of_rbac().filter(|role| items(&role.value["rules"]).any(can_create));
    let roles: HashSet<_> = roles.map(|role| (scope(role.kind(), role.namespace()), role.name())).collect();
    let mut accounts = HashSet::new();
    for binding in of_rbac() {
        let role = &binding.value["roleRef"];
        if roles.contains(&(scope(text(&role["kind"]), binding.namespace()), text(&role["name"]))) {
            for subject in items(&binding.value["subjects"]).filter(|subject| subject["kind"] == "ServiceAccount") {
                accounts.insert((subject["namespace"].as_str().unwrap_or(binding.namespace()), text(&subject["name"])));
            }
        }
    }
    accounts
}
