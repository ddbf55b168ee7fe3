//! Pods from manifests get the sidecar that the mesh's own injector gives them.

use super::{CALL, guard, impact, shop, shop_with};
use crate::impact::shop::{Printed, namespace, object, run_command, workload};
use serde_json::{Value, json};

const WEB: &str = "--to http://web.shop/";

fn document(object: &Value) -> String {
    format!("---\n{object}\n")
}

fn injector(config: &str, values: &str) -> String {
    let metadata = json!({"name": "istio-sidecar-injector", "namespace": "istio-system"});
    document(
        &json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"config": config, "values": values}}),
    )
}

pub(super) fn istiod(version: &str, variables: &str) -> String {
    let container = format!("{{name: discovery, image: 'pilot:{version}', env: [{variables}]}}");
    let template =
        format!("{{metadata: {{labels: {{sidecar.istio.io/inject: 'false'}}}}, spec: {{containers: [{container}]}}}}");
    object("apps/v1", "Deployment", "istiod", &format!("{{template: {template}}}")).replace("shop", "istio-system")
}

/// Returns a webhook of the revision `blue` for the namespaces with these labels.
fn webhook(tag: Option<&str>, selected: &Value) -> String {
    let mut metadata = json!({"name": "istio-sidecar-injector-blue", "labels": {"istio.io/rev": "blue"}});
    if let Some(tag) = tag {
        (metadata["name"], metadata["labels"]["istio.io/tag"]) =
            (format!("istio-revision-tag-{tag}").into(), tag.into());
    }
    document(&json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration", "metadata": metadata,
        "webhooks": [{"namespaceSelector": {"matchLabels": selected}}],
    }))
}

fn cart(labels: &str) -> String {
    workload("Deployment", "cart", "cart")
        .replace("{labels: {app: cart}}", &format!("{{labels: {{app: cart, {labels}}}}}"))
}

fn analyze(facts: &str, chart: &str) -> Printed {
    run_command(
        &[("facts.yaml", facts.as_bytes()), ("chart.yaml", chart.as_bytes())],
        "analyze --facts facts.yaml -f chart.yaml",
    )
}

#[test]
fn the_policy_and_the_selectors_decide() {
    let never = shop() + &injector("{policy: enabled, neverInjectSelector: [{}, {matchLabels: {tier: batch}}]}", "");
    impact(&never, &cart("tier: batch"), "").assert(1, &["breaks", "neverInjectSelector"]);
    impact(&never, &cart("tier: front"), "").assert(0, &[]);
    impact(&never, &cart("tier: batch, sidecar.istio.io/inject: 'true'"), "").assert(0, &[]);
    let always = "alwaysInjectSelector: [{matchExpressions: [{key: tier, operator: DoesNotExist}]}]";
    let disabled = shop() + &injector(&format!("{{policy: disabled, {always}}}"), "");
    impact(&disabled, &cart("tier: batch"), "").assert(1, &["breaks", "policy: disabled"]);
    impact(&disabled, &cart("zone: a"), "").assert(0, &[]);
    guard(&(shop() + &injector("policy: off", "")), WEB).assert(0, &["UNMESHED", "a policy other than"]);
    let everywhere = injector("", "sidecarInjectorWebhook: {enableNamespacesByDefault: true}");
    guard(&(shop().replace("istio-injection: enabled", "") + &everywhere), WEB).assert(0, &["MESH-ROUTED"]);
    guard(&shop(), WEB).assert(0, &["the injector has its default settings"]);
}

#[test]
fn the_values_set_the_capture_rules() {
    let with = |proxy: &str| injector("policy: enabled", &format!("global: {{proxy: {{{proxy}}}}}"));
    for proxy in [
        "excludeOutboundPorts: 80",
        "excludeIPRanges: 10.96.0.0/12",
        "includeIPRanges: ''",
        "excludeInboundPorts: '8080'",
    ] {
        guard(&(shop() + &with(proxy)), WEB).assert(1, &["REJECTED"]);
        impact(&shop(), &with(proxy), "--fail-on breaks").assert(1, &["breaks"]);
    }
    guard(&(shop() + &with("includeIPRanges: '*', excludeOutboundPorts: '81'")), WEB).assert(0, &["MESH-ROUTED"]);
    let own = shop().replace(
        "{labels: {app: cart}}",
        "{labels: {app: cart}, annotations: {traffic.sidecar.istio.io/excludeOutboundPorts: '81'}}",
    );
    guard(&(own + &with("excludeOutboundPorts: 80")), WEB).assert(0, &["MESH-ROUTED"]);
}

#[test]
fn a_label_needs_a_webhook() {
    let blue =
        shop().replace("name: istio,", "name: istio-blue,").replace("istio-injection: enabled", "istio.io/rev: blue");
    let (own, tag) = (
        webhook(None, &json!({"istio.io/rev": "blue"})),
        webhook(Some("default"), &json!({"istio-injection": "enabled"})),
    );
    let enabled = namespace("shop", "istio-injection: enabled");
    impact(&blue, &enabled, "").assert(1, &["gap (mesh-config)", "no revision or tag default"]);
    let listed = blue.clone() + &own;
    impact(&listed, &enabled, "").assert(1, &["breaks"]);
    impact(&listed, &namespace("shop", "istio.io/rev: bleu"), "").assert(1, &["breaks"]);
    impact(&(listed.clone() + &tag), &enabled, "").assert(0, &[]);
    guard(&(blue + &webhook(None, &json!({"team": "a"}))), WEB).assert(0, &["UNMESHED", "does not select it"]);

    let tagged = listed.replace("istio.io/rev: blue", "istio-injection: enabled") + &tag;
    let args = "impact --facts facts.yaml --calls calls.jsonl --delete mutatingwebhookconfiguration/istio-revision-tag-default";
    run_command(&[("facts.yaml", tagged.as_bytes()), ("calls.jsonl", CALL.as_bytes())], args).assert(1, &["breaks"]);
}

#[test]
fn other_settings_are_gaps() {
    let template =
        |text| format!("{{policy: enabled, defaultTemplates: [sidecar, own], templates: {{own: '{text}'}}}}");
    let annotations = |key| format!("{{policy: enabled, injectedAnnotations: {{{key}: '80'}}}}");
    let uses = |name| format!("{{policy: enabled, templates: {{sidecar: '.Values.global.{name}'}}}}");
    for (config, values, gap) in [
        ("{policy: enabled, novel: 1}".to_owned(), "", Some("config.novel")),
        (String::new(), "global: {proxy: {novel: 1}}", Some("values.global.proxy.novel")),
        (uses("novel"), "global: {novel: 1}", Some("values.global.novel")),
        (uses("hub"), "global: {novel: 1, mountMtlsCerts: false}", None),
        ("[".to_owned(), "", Some("gap (unread-value)")),
        ("{policy: enabled, neverInjectSelector: 7}".to_owned(), "", Some("gap (unread-value)")),
        (template("spec: {hostNetwork: true}"), "", Some("template own")),
        (template("spec: {dnsPolicy: None}"), "", None),
        (String::new(), "sidecarInjectorWebhook: {templates: {sidecar: a}}", Some("template sidecar")),
        (annotations("traffic.sidecar.istio.io/excludeOutboundPorts"), "", Some("injectedAnnotations")),
        (annotations("example.org/team"), "", None),
    ] {
        let facts = shop() + &injector(&config, values);
        guard(&facts, WEB).assert(gap.is_some().into(), gap.as_slice());
        impact(&facts, &cart("tier: batch"), "").assert(gap.is_some().into(), gap.as_slice());
        analyze(&facts, &calling("containers")).assert(gap.is_some().into(), gap.as_slice());
    }
}

/// Returns a workload with a container in this list that calls `web`.
pub(super) fn calling(list: &str) -> String {
    let mut spec = json!({"containers": [{"name": "app"}]});
    spec[list] = json!([{"name": "client", "env": [{"name": "SERVER_URL", "value": "http://web.shop/"}]}]);
    object(
        "apps/v1",
        "Deployment",
        "report",
        &json!({"template": {"metadata": {"labels": {"app": "report"}}, "spec": spec}}).to_string(),
    )
}

#[test]
fn a_sidecar_is_native_if_istiod_and_all_kubelets_agree() {
    let node = |minor: &u8| {
        let status = json!({"nodeInfo": {"kubeletVersion": format!("v1.{minor}.2-eks-1")}});
        document(
            &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("n{minor}")}, "status": status}),
        )
    };
    let variable = |value| format!("{{name: ENABLE_NATIVE_SIDECARS, value: '{value}'}}");
    let chart = calling("initContainers");
    for (version, variables, kubelets, status) in [
        ("1.30.3", String::new(), [33, 34], 0),
        ("1.30.3", String::new(), [32, 34], 1),
        ("1.26.0", String::new(), [33, 34], 1),
        ("1.30.3", variable("false"), [33, 34], 1),
        ("1.30.3", variable("true"), [32, 34], 0),
    ] {
        let facts = shop() + &istiod(version, &variables) + &kubelets.iter().map(node).collect::<String>();
        analyze(&facts, &chart).assert(status, &[&format!("{status} error")]);
    }
    analyze(&shop(), &chart).assert(0, &["sidecars are native"]);
    impact(&(shop() + &istiod("1.30.3", "")), &istiod("1.30.3", &variable("false")), "")
        .assert(1, &["turns off native sidecars"]);
    // The CNI plugin redirects the call to a proxy that has not started.
    let permissive = shop().replace("STRICT", "PERMISSIVE") + &istiod("1.26.0", "");
    analyze(&permissive, &chart).assert(0, &[]);
    analyze(&(permissive + &injector("", "pilot: {cni: {enabled: true}}")), &chart).assert(1, &["init-container"]);
}

#[test]
fn scrapes_and_probes_follow_the_settings_of_the_mesh() {
    let scraped = |more: &str| {
        let annotations = format!("annotations: {{prometheus.io/scrape: 'true', prometheus.io/port: '8080', {more}}}");
        cart("").replace("{labels:", &format!("{{{annotations}, labels:"))
    };
    let unmerged = shop_with("{enablePrometheusMerge: false}");
    analyze(&shop(), &scraped("")).assert(0, &["0 errors, 0 hints"]);
    assert!(analyze(&unmerged, &scraped("")).out.contains("plaintext-to-strict"));
    analyze(&unmerged, &scraped("prometheus.istio.io/merge-metrics: 'True'")).assert(0, &["0 errors, 0 hints"]);

    let probed = cart("").replace("image: app", "readinessProbe: {httpGet: {port: 8080}}");
    analyze(&shop(), &probed).assert(0, &[]);
    let facts = shop() + &injector("", "sidecarInjectorWebhook: {rewriteAppHTTPProbe: false}");
    analyze(&facts, &probed).assert(1, &["rewriteAppHTTPProbe", "plaintext-to-strict"]);
}
