//! Which istiod and which ConfigMaps configure a pod.

use super::{REGISTRY_ONLY, SHARED, config_map, explain, has_caveat, istiod, object, pod, sidecar_pod};
use serde_json::{Value, json};

const TO_OUTSIDE: &str = "--to 203.0.113.9:5432 --send tcp";

fn call_outside(objects: &[Value], flags: &str) -> Value {
    explain("demo", objects, format!("--from shop/cart-0 {TO_OUTSIDE} {flags}").trim_end())
}

#[test]
fn finds_the_mesh_configuration_without_flags() {
    let by_variable = istiod("mesh/control-plane", "env: [{name: REVISION, value: blue}]");
    let service = object("v1", "Service", "mesh/istiod", "spec: {selector: {app: istiod}, ports: [{port: 15012}]}");
    let installations = [
        vec![config_map("mesh/istio", REGISTRY_ONLY), istiod("mesh/istiod", "")],
        vec![config_map("mesh/istio", REGISTRY_ONLY), service],
        vec![config_map("mesh/istio-blue", REGISTRY_ONLY), by_variable.clone()],
        vec![config_map("mesh/istio-blue", REGISTRY_ONLY), by_variable, config_map("mesh/istio", "")],
        vec![config_map("istio-system/istio-asm-managed", REGISTRY_ONLY)],
        vec![
            config_map("aks-istio-system/istio-asm-1-30", ""),
            config_map("aks-istio-system/istio-shared-configmap-asm-1-30", REGISTRY_ONLY),
        ],
    ];
    for objects in installations {
        let answer = call_outside(&objects, "");
        assert_eq!((&answer["reason"], &answer["caveats"]), (&json!("blackhole"), &json!([])), "{objects:?}");
    }
}

#[test]
fn ignores_the_objects_of_a_tenant() {
    let tenant = config_map("shop/istio", REGISTRY_ONLY);
    let alone = call_outside(std::slice::from_ref(&tenant), "");
    assert!(alone["reason"] == "passthrough" && has_caveat(&alone, "is not among the facts"), "{alone}");

    let created = |mut object: Value, time: &str| {
        object["metadata"]["creationTimestamp"] = json!(time);
        object
    };
    let imitation = created(istiod("shop/istiod", "args: [--domain=evil.example]"), "2026-02-01T00:00:00Z");
    let installations = [
        vec![config_map("istio-system/istio-asm-managed", "")],
        vec![config_map("mesh/istio-blue", ""), created(istiod("mesh/istiod-blue", ""), "2026-01-01T00:00:00Z")],
    ];
    for mut objects in installations {
        objects.extend([tenant.clone(), imitation.clone(), istiod("data/istiod-x", ""), config_map("data/istio", "{")]);
        let latest = objects.len() - 2;
        objects[latest]["metadata"]["creationTimestamp"] = json!("2026-03-01T00:00:00Z");
        let answer = call_outside(&objects, "");
        assert_eq!((&answer["reason"], &answer["caveats"]), (&json!("passthrough"), &json!([])), "{objects:?}");
    }
}

#[test]
fn obeys_the_flags() {
    let objects = [
        config_map("istio-system/istio", ""),
        config_map("istio-system/istio-blue", REGISTRY_ONLY),
        config_map("mesh/istio", REGISTRY_ONLY),
    ];
    for (flags, reason) in
        [("", "passthrough"), ("--istio-namespace mesh", "blackhole"), ("--revisions blue", "blackhole")]
    {
        assert_eq!(call_outside(&objects, flags)["reason"], reason, "{flags}");
    }
}

#[test]
fn puts_the_own_config_map_over_the_shared_one() {
    for (own, reason) in [("trustDomain: a", "blackhole"), ("outboundTrafficPolicy: {mode: ALLOW_ANY}", "passthrough")]
    {
        let objects = [
            config_map("istio-system/istio", own),
            config_map("istio-system/shared", REGISTRY_ONLY),
            istiod("istio-system/istiod", SHARED),
        ];
        assert_eq!(call_outside(&objects, "")["reason"], reason, "{own}");
    }
}

#[test]
fn names_a_config_map_that_is_missing_or_unreadable() {
    let own = config_map("istio-system/istio", "");
    let with_shared = istiod("istio-system/istiod", SHARED);
    for (objects, caveat) in [
        (vec![istiod("mesh/istiod-blue", "")], "(ConfigMap mesh/istio-blue) is not among the facts"),
        (vec![own.clone(), with_shared.clone()], "(ConfigMap istio-system/shared) is not among the facts"),
        (vec![own.clone(), with_shared, config_map("istio-system/shared", "{")], "istio-system/shared) cannot be read"),
    ] {
        let answer = call_outside(&objects, "");
        assert!(answer["class"] == "undetermined" && has_caveat(&answer, caveat), "{answer}");
    }
    let indirect = istiod("istio-system/istiod", "env: [{name: SHARED_MESH_CONFIG, valueFrom: {}}]");
    assert!(has_caveat(&call_outside(&[own, indirect], ""), "SHARED_MESH_CONFIG"));
}

#[test]
fn uses_the_revision_of_each_pod_during_a_canary_upgrade() {
    let objects = [
        config_map("istio-system/istio-old", ""),
        config_map("istio-system/istio-new", REGISTRY_ONLY),
        object("v1", "Service", "istio-system/istiod-revision-tag-prod", "spec: {selector: {istio.io/rev: new}}"),
        sidecar_pod("shop/old-0", "10.244.1.201", "old", ""),
        sidecar_pod("shop/new-0", "10.244.1.202", "new", ""),
        sidecar_pod("shop/prod-0", "10.244.1.203", "prod", ""),
    ];
    for (client, reason) in [("old-0", "passthrough"), ("new-0", "blackhole"), ("prod-0", "blackhole")] {
        let answer = explain("demo", &objects, &format!("--from shop/{client} {TO_OUTSIDE}"));
        assert_eq!((&answer["reason"], &answer["caveats"]), (&json!(reason), &json!([])), "{client}");
    }
}

/// The policy of the destination allows the client only if the trust domain is `corp.example`.
#[test]
fn finds_the_revision_of_an_ambient_pod() {
    let call = |objects: &[Value]| explain("ambient", objects, "--from amb/api-0 --to 10.244.1.83:9000 --send tcp");
    let new = config_map("istio-system/istio-new", "trustDomain: corp.example");
    assert_eq!(call(std::slice::from_ref(&new))["reason"], "ambient-hbone");

    let both = [config_map("istio-system/istio-a-old", ""), new];
    assert!(has_caveat(&call(&both), "names no revision of Istio"));
    let webhook = |tag: &str| {
        let labels = format!("metadata: {{labels: {{istio.io/tag: {tag}, istio.io/rev: new}}}}");
        object("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "istio-revision-tag", &labels)
    };
    let hints = [
        vec![webhook("default")],
        vec![object(
            "v1",
            "Service",
            "istio-system/istiod-revision-tag-default",
            "spec: {selector: {istio.io/rev: new}}",
        )],
        vec![webhook("prod"), object("v1", "Namespace", "amb", "metadata: {labels: {istio.io/rev: prod}}")],
        vec![pod(
            "kube-system/ztunnel-x",
            "10.244.1.204",
            "labels: {app: ztunnel}, annotations: {istio.io/rev: new}",
            "",
        )],
    ];
    for hint in hints {
        let answer = call(&[&both[..], &hint].concat());
        // The Namespace of a hint replaces the one in the mesh's file.
        let gaps = answer["gaps"].as_array().unwrap();
        assert!(gaps.iter().all(|gap| gap["code"] == "duplicate"), "{answer}");
        let caveats = answer["caveats"].as_array().unwrap().len();
        assert_eq!((&answer["reason"], caveats), (&json!("ambient-hbone"), gaps.len()), "{hint:?}");
    }
}

#[test]
fn builds_hosts_from_the_domain_of_istiod() {
    let objects =
        [config_map("istio-system/istio", ""), istiod("istio-system/istiod", "args: [--domain, corp.example]")];
    for (domain, reason) in [("corp.example", "host-balanced"), ("cluster.local", "plaintext-to-strict")] {
        let call = format!("--from shop/cart-0 --to 10.244.1.70:8080 --send http --host web.shop.svc.{domain}");
        assert_eq!(explain("demo", &objects, &call)["reason"], reason);
    }
}

#[test]
fn rejects_nothing_for_certain_that_another_cluster_may_serve() {
    let service = object("v1", "Service", "shop/far", "spec: {clusterIP: 10.96.0.99, ports: [{name: http, port: 80}]}");
    let call = |more: &[Value]| {
        let objects = [&[service.clone(), config_map("istio-system/istio", "")], more].concat();
        explain("demo", &objects, "--from shop/cart-0 --to 10.96.0.99:80 --send http --host far")
    };
    let cluster_id = |id: &str| istiod("istio-system/istiod", &format!("env: [{{name: CLUSTER_ID, value: {id}}}]"));
    assert_eq!(call(&[cluster_id("Kubernetes")])["reason"], "no-healthy-upstream");
    let network = object("v1", "Namespace", "istio-system", "metadata: {labels: {topology.istio.io/network: east}}");
    let remote =
        object("v1", "Service", "istio-system/istiod", "spec: {type: ExternalName, externalName: primary.example}");
    for sign in [cluster_id("east"), network, remote.clone()] {
        let answer = call(&[sign]);
        assert!(answer["class"] == "undetermined" && has_caveat(&answer, "endpoints in other clusters"), "{answer}");
    }
    let local =
        explain("demo", &[cluster_id("east")], "--from shop/cart-0 --to 10.96.0.70:8080 --send http --host web");
    assert_eq!(local["reason"], "service-vip", "{local}");
    let plaintext = explain("demo", &[remote], "--from data/legacy-0 --to 10.244.1.70:8080 --send http");
    assert!(plaintext["class"] == "undetermined" && has_caveat(&plaintext, "istiod runs outside"), "{plaintext}");
}
