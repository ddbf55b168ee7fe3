//! Every object of the manifests is used, or is a gap: in a change, in a chart, and in the facts.

use super::analyze::{analyze, chart};
use super::{guard, impact, istio, shop};
use crate::impact::shop::{authorization, mtls, namespace, object, run_command, workload};
use serde_json::json;

const WEB: &str = "--to http://web.shop/";
const HEAD: &str = "apiVersion: security.istio.io/v1, kind: AuthorizationPolicy";

/// Returns the policy that denies all calls, in one line.
fn deny() -> String {
    format!("{{{HEAD}, metadata: {{name: deny, namespace: shop}}, spec: {{}}}}")
}

fn config_map(text: &str) -> String {
    object("v1", "ConfigMap", "extra", &format!("{{key: {text:?}}}")).replace("spec: {key", "data: {key")
}

/// Checks the result of `impact` and of `analyze` for these further manifests.
#[track_caller]
fn check(more: &str, status: i32, texts: &[&str]) {
    impact(&shop(), more, "").assert(status, texts);
    analyze(&(chart("http://web:80") + more), "").assert(status, texts);
}

#[test]
fn names_wrapped_objects() {
    let foreign = |spec: String| object("example.com/v1", "Bundle", "all", &spec);
    let template =
        "{{- range .Values.teams }}\nkind: AuthorizationPolicy\napiVersion: security.istio.io/v1\n{{- end }}";
    let values = format!("replicas: 2\nextraObjects:\n- {}\n", deny());
    for (wrapper, text) in [
        (foreign(format!("{{templates: [{{definition: {}}}]}}", deny())), "contains AuthorizationPolicy shop/deny"),
        (
            foreign(format!("{{generate: {{{HEAD}, name: deny, data: {{spec: {{}}}}}}}}")),
            "contains AuthorizationPolicy deny",
        ),
        (foreign(format!("{{helm: {{values: {values:?}}}}}")), "contains AuthorizationPolicy shop/deny"),
        (foreign(format!("{{raw: {template:?}}}")), "contains AuthorizationPolicy,"),
        (config_map(&format!("a: b\n---\n{}", deny())), "contains AuthorizationPolicy shop/deny"),
        (object("argoproj.io/v1alpha1", "Application", "web", "{}"), "deploys other objects"),
    ] {
        check(&wrapper, 1, &["gap (wrapped): ", text]);
        guard(&(shop() + &wrapper), WEB).assert(1, &["gap (wrapped): ", text]);
    }
}

#[test]
fn references_and_the_templates_of_applications_are_not_wrapped() {
    let reference = "{scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}";
    let pod = config_map("apiVersion: v1\nkind: Pod\nmetadata: {name: worker}");
    let secret =
        object("example.com/v1", "Bundle", "key", "{inner: {apiVersion: v1, kind: Secret, metadata: {name: a}}}");
    check(&(object("keda.sh/v1alpha1", "ScaledObject", "web", reference) + &pod + &secret), 0, &[]);
    // A cluster has the objects that its own Application deploys. The other one concerns no call of `shop`.
    let application = |target: &str| {
        object("argoproj.io/v1alpha1", "Application", target, &format!("{{destination: {{namespace: {target}}}}}"))
    };
    let of_cluster = application("shop").replace("metadata: {", "metadata: {uid: a, ");
    guard(&(shop() + &of_cluster + &application("blog")), WEB).assert(0, &["To do: Nothing"]);
}

#[test]
fn names_both_places_of_a_duplicate() {
    let twice = authorization("{}") + &authorization("{rules: [{}]}");
    impact(&shop(), &twice, "").assert(1, &["AuthorizationPolicy shop/web is at change.yaml:2 and at change.yaml:7"]);
    analyze(&(twice + &chart("")), "").assert(1, &["gap (duplicate)", "is at chart.yaml:2 and at chart.yaml:7"]);
    let other_cart = workload("Deployment", "cart", "other");
    guard(&(other_cart + &shop()), WEB).assert(1, &["gap (duplicate): Deployment shop/cart is at facts.yaml:2 and at"]);
    let hook = mtls("STRICT").replace("metadata: {", "metadata: {annotations: {helm.sh/hook: pre-install}, ");
    let budgets = ["1", "2"]
        .map(|count| object("policy/v1", "PodDisruptionBudget", "web", &format!("{{minAvailable: {count}}}")));
    check(&(mtls("STRICT") + &hook + &budgets.concat()), 0, &[]);
}

#[test]
fn names_a_misspelt_namespace() {
    let moved = |objects: &str, name: &str| objects.replace("namespace: shop", &format!("namespace: {name}"));
    let misspelt = ["gap (unknown-name): ", "in namespace shpo", "did you mean shop?"];
    check(&moved(&authorization("{}"), "shpo"), 1, &misspelt);
    check(
        &(moved(&authorization("{}"), "shpo")
            + &namespace("shpo", "")
            + &namespace("shop", "istio-injection: enabled")),
        0,
        &[],
    );
    impact(&shop(), &moved(&authorization("{}"), "billing"), "").assert(1, &["gap (unknown-name): "]);
    impact(&shop(), &mtls("STRICT"), "--delete ns/shpo").assert(1, &["did you mean shop?"]);
    for (name, status, texts) in [("shpo", 1, &misspelt[..]), ("billing", 0, &[]), ("shop2", 0, &[])] {
        impact(&shop(), &moved(&chart(""), name).replace("10.96.0.7", "10.96.0.9"), "").assert(status, texts);
        analyze(&moved(&chart(""), name).replace("10.96.0.7", "10.96.0.9"), "--facts mesh.yaml").assert(status, texts);
    }
}

#[test]
fn reads_lines_that_end_with_a_carriage_return() {
    let change = format!("# the policies\n{}{}", mtls("STRICT"), authorization("{}"));
    impact(&shop().replace('\n', "\r"), &change.replace('\n', "\r"), "").assert(1, &["breaks", "authorization-denied"]);
    analyze(&(chart("http://web:80") + &change).replace('\n', "\r"), "").assert(1, &["chart.yaml:5: error"]);
}

#[test]
fn many_mistakes_elsewhere_hide_no_unread_object() {
    let rule = |number| istio("DestinationRule", &format!("rule-{number}"), "{host: stock, novel: 1}");
    let facts = shop() + &(0..30).map(rule).collect::<String>();
    guard(&facts, WEB).assert(0, &[]);
    let misspelt_kind = authorization("{}").replace("AuthorizationPolicy", "AuthorizationPolcy");
    guard(&(facts.clone() + &misspelt_kind), WEB).assert(1, &["gap (facts): ", "AuthorizationPolcy"]);
    let misspelt_host = istio("DestinationRule", "web", "{hots: web}");
    guard(&(facts + &misspelt_host), WEB).assert(1, &["gap (unknown-field): ", "hots"]);
}

#[test]
fn a_policy_of_an_unread_kind_is_a_gap_in_all_commands() {
    for (api_version, kind) in [
        ("crd.antrea.io/v1beta1", "NetworkPolicy"),
        ("networking.k8s.aws/v1alpha1", "ApplicationNetworkPolicy"),
        ("k8s.ovn.org/v1", "EgressFirewall"),
        ("security.istio.io/v1", "QuotaRule"),
        ("gateway.networking.k8s.io/v1", "CachePolicy"),
    ] {
        let policy = object(api_version, kind, "rule", "{}");
        let texts = ["gap (change): ", &format!("{kind} shop/rule")];
        check(&policy, 1, &texts);
        guard(&(shop() + &policy), WEB).assert(1, &texts);
        guard(&(shop() + &policy.replace("namespace: shop", "namespace: blog")), WEB).assert(0, &[]);
        let metadata = json!({"name": "rule", "namespace": "shop", "uid": "a"});
        let dumped = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata}).to_string();
        let args = format!("explain --facts a.yaml --facts b.json --fail-on rejected --from shop/deploy/cart {WEB}");
        run_command(&[("a.yaml", shop().as_bytes()), ("b.json", dumped.as_bytes())], &args).assert(1, &texts);
    }
    let telemetry = object("telemetry.istio.io/v1", "Telemetry", "logs", "{}");
    check(&telemetry, 0, &[]);
    guard(&(shop() + &telemetry), WEB).assert(0, &[]);
}

#[test]
fn the_source_of_a_controller_wraps_no_object() {
    let rule = r#"rule = {"apiVersion": "networking.istio.io/v1", "kind": "DestinationRule",
    "metadata": {"namespace": home}, "spec": {"host": host}}"#;
    for (name, more, status) in [("sync.py", "", 0), ("sync.py", "run('kubectl apply')", 1), ("sync.sh", "", 1)] {
        let source =
            config_map(&format!("def sync(host):\n  {rule}\n  {more}")).replace("{key:", &format!("{{{name}:"));
        guard(&(shop() + &source), WEB).assert(status, &[]);
    }
}

#[test]
fn the_settings_of_an_operator_are_a_gap_until_it_has_applied_them() {
    let settings =
        object("install.istio.io/v1alpha1", "IstioOperator", "mesh", "{meshConfig: {enableAutoMtls: false}}")
            .replace("namespace: shop", "namespace: operators");
    guard(&(shop() + &settings), WEB).assert(1, &["gap (change): the effect of IstioOperator operators/mesh"]);
    guard(&(shop() + &settings.replace("metadata: {", "metadata: {uid: a, ")), WEB).assert(0, &[]);
}
