//! Tests that answers state what they do not cover, and that a guard passes only without a gap.

mod analyze;
mod evidence;
mod explain;
mod facts;
mod fields;
mod impact;
mod injector;
mod manifests;
mod mismatches;
mod lost_routes;
mod once;
mod plugins;
mod uncertain_policies;
mod recordings;
mod unfollowed;
mod sources;

use crate::impact::shop::{Printed, mtls, namespace, object, run_command, service, workload};

/// The call that all questions are about.
const CALL: &str = r#"{"from": "shop/deploy/cart", "to": "http://web.shop/"}"#;

/// Returns a healthy mesh with this mesh configuration, in which `cart` calls `web`. No call touches `stock`.
fn shop_with(mesh: &str) -> String {
    let config = format!(
        "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: istio, namespace: istio-system}}\ndata: {{mesh: '{mesh}'}}\n"
    );
    let workloads = ["cart", "web", "stock"].map(|app| workload("Deployment", app, app)).concat();
    let services = service("web", "10.96.0.7") + &service("stock", "10.96.0.8");
    [config, namespace("shop", "istio-injection: enabled"), workloads, services, mtls("STRICT")].concat()
}

fn shop() -> String {
    shop_with("{}")
}

fn istio(kind: &str, name: &str, spec: &str) -> String {
    let group = if kind.contains("Auth") { "security" } else { "networking" };
    object(&format!("{group}.istio.io/v1"), kind, name, spec)
}

/// Runs `explain` for `CALL`.
fn explain(facts: &str, args: &str) -> Printed {
    let call = "--from shop/deploy/cart --to http://web.shop/";
    run_command(&[("facts.yaml", facts.as_bytes())], &format!("explain --facts facts.yaml {call} {args}"))
}

/// Runs `explain` for a call of `cart` as a guard.
fn guard(facts: &str, args: &str) -> Printed {
    let args = format!("explain --facts facts.yaml --fail-on rejected --from shop/deploy/cart {args}");
    run_command(&[("facts.yaml", facts.as_bytes())], &args)
}

/// Runs `impact` for `CALL`.
fn impact(facts: &str, change: &str, args: &str) -> Printed {
    let files = [("facts.yaml", facts), ("change.yaml", change), ("calls.jsonl", CALL)];
    let args = format!("impact --facts facts.yaml --calls calls.jsonl -f change.yaml {args}");
    run_command(&files.map(|(name, text)| (name, text.as_bytes())), &args)
}
