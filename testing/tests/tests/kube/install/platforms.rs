//! `install` finds each platform, and the API server admits its output together with the DaemonSet's pod.

use super::{EmptyCluster, assert_contains, checkout, find_kind, list_names, run_script};
use serde_json::{Value, json};
use tracer_lab::kubernetes::parse_objects;

const CHECK: &str = "mesh-tracer check --kube";

fn container_of(objects: &[Value]) -> &Value {
    &find_kind(objects, "DaemonSet")["spec"]["template"]["spec"]["containers"][0]
}

#[tokio::test]
async fn gke_admits_the_pod_only_with_the_quota() {
    let rule = checkout().join("testing/lab/platforms/gke-admission.yaml");
    let cluster = EmptyCluster::start(&[&format!("--admission-control-config-file={}", rule.display())]).await;
    // The rule also exists on clusters that do not look like GKE.
    cluster.wait_for(CHECK, 1, &["FAIL priority class", "insufficient quota", "--priority-class-quota"]);
    cluster.wait_for(&format!("{CHECK} --priority-class-quota"), 0, &["needs a ResourceQuota"]);
    cluster.wait_for(&format!("{CHECK} --priority-class=''"), 0, &["is not installed"]);
    cluster.wait_for(&format!("{CHECK} --priority-class=missing"), 1, &["FAIL priority class", "no PriorityClass"]);

    cluster.add_node("gk3-a", json!({ "cloud.google.com/gke-nodepool": "a" }), json!({}), json!({})).await;
    let refused = run_script(&cluster.0, "mesh-tracer install");
    assert_eq!((refused.status, &*refused.stdout), (1, ""));
    assert_contains(&refused.stderr, &["cannot install on GKE Autopilot", "--platform=gke"]);
    cluster.wait_for(CHECK, 1, &["FAIL platform cannot install on GKE Autopilot"]);
    cluster.run("kubectl delete node gk3-a");

    cluster.add_node("a", json!({ "cloud.google.com/gke-nodepool": "a" }), json!({}), json!({})).await;
    cluster.wait_for(CHECK, 0, &["OK platform gke", "needs a ResourceQuota"]);
    cluster.run("kubectl apply -k manifests/base");
    let create_pod = cluster.create_pod_script().await;
    cluster.wait_for(&create_pod, 1, &["insufficient quota"]);
    cluster.wait_for(CHECK, 1, &["FAIL pod", "insufficient quota", "overlays/gke", "FAIL node a not traced"]);

    let (objects, notes) = cluster.install("");
    assert_contains(&notes, &["gke, found by node labels", "ResourceQuota"]);
    // This server has no controller that would count the quota's pods.
    let status =
        json!({ "status": { "hard": find_kind(&objects, "ResourceQuota")["spec"]["hard"], "used": { "pods": "0" } } });
    cluster.run(&format!(
        "kubectl patch -n mesh-tracer quota mesh-tracer --subresource=status --type=merge -p '{status}'"
    ));
    cluster.wait_for(&create_pod, 0, &[]);
    cluster.wait_for(CHECK, 1, &["OK pod", "FAIL node a not traced: it has no pod"]);
}

#[tokio::test]
async fn openshift_admits_the_pod_only_with_the_scc() {
    let cluster = EmptyCluster::start(&[]).await;
    let system =
        json!({ "kernelVersion": "5.14.0-570.19.1.el9_6.x86_64", "osImage": "Red Hat Enterprise Linux CoreOS 9.6" });
    cluster.add_node("a", json!({}), json!({}), system).await;
    let generic = parse_objects(&cluster.run("mesh-tracer install").stdout).unwrap();
    assert_eq!(container_of(&generic)["securityContext"]["seLinuxOptions"]["type"], "spc_t");

    cluster.run("kubectl apply -f testing/lab/platforms/openshift.yaml");
    cluster.wait_for(CHECK, 0, &["OK platform openshift", "OK scc", "- node a Linux 5.14.0"]);
    cluster.wait_for(&format!("{CHECK} --platform=generic"), 1, &["FAIL scc"]);
    cluster.run("kubectl apply -k manifests/base");
    let create_pod = cluster.create_pod_script().await;
    cluster.wait_for(&create_pod, 1, &["security context constraint"]);
    cluster.wait_for(CHECK, 1, &["FAIL pod", "FAIL scc the daemon may not use"]);

    let (objects, _) = cluster.install("");
    assert_eq!(container_of(&objects)["securityContext"]["seLinuxOptions"]["type"], "spc_t");
    cluster.wait_for(&cluster.create_pod_script().await, 0, &[]);
    cluster.wait_for(CHECK, 1, &["OK pod", "OK scc"]);
}

#[tokio::test]
async fn finds_the_istio_add_on_of_aks_and_allows_its_next_revision() {
    let cluster = EmptyCluster::start(&[]).await;
    cluster.add_node("a", json!({ "kubernetes.azure.com/cluster": "a" }), json!({}), json!({})).await;
    cluster.add_istiod("aks-istio-system", "asm-1-30");
    cluster.run("kubectl apply -k manifests/base");
    cluster.wait_for(
        CHECK,
        1,
        &["WARN daemon's rights it may not watch the ConfigMap aks-istio-system/istio-asm-1-30"],
    );

    let (objects, notes) = cluster.install("");
    assert_contains(
        &notes,
        &["aks, found by", "revision asm-1-30 in aks-istio-system", "all ConfigMaps in aks-istio-system"],
    );
    let args = container_of(&objects)["args"].to_string();
    assert!(
        !args.contains("--revisions") && !args.contains("--istio-namespace"),
        "these flags would hide a canary: {args}"
    );
    cluster.wait_for(&cluster.create_pod_script().await, 0, &[]);
    cluster.wait_for(CHECK, 1, &["OK daemon's rights"]);
    let can_watch = "kubectl auth can-i watch --as=system:serviceaccount:mesh-tracer:mesh-tracer";
    for name in ["istio-asm-1-31", "istio-shared-configmap-asm-1-30"] {
        cluster.wait_for(&format!("{can_watch} --namespace=aks-istio-system configmaps/{name}"), 0, &["yes"]);
    }
    for other in
        ["configmaps --all-namespaces", "configmaps --namespace=kube-system", "secrets --namespace=aks-istio-system"]
    {
        cluster.wait_for(&format!("{can_watch} {other}"), 1, &["no"]);
    }
    cluster.run("kubectl apply -k manifests/overlays/aks");

    // Helm finds the namespace of the add-on too.
    let rendered = cluster.run("helm template --dry-run=server --take-ownership mesh-tracer manifests/chart").stdout;
    assert!(
        rendered.contains("namespace: \"aks-istio-system\"") && !rendered.contains("\"istio-system\""),
        "{rendered}"
    );
}

#[tokio::test]
async fn installs_on_eks_with_ipv6_and_fargate_and_without_istio() {
    let cluster = EmptyCluster::start(&[]).await;
    let ipv6 = json!({ "podCIDR": "fd00:1::/64", "podCIDRs": ["fd00:1::/64"] });
    cluster.add_node("a", json!({ "eks.amazonaws.com/nodegroup": "a" }), ipv6, json!({})).await;
    let fargate = json!({ "eks.amazonaws.com/compute-type": "fargate" });
    cluster.add_node("fargate-a", fargate, json!({}), json!({ "kernelVersion": "4.14.355" })).await;
    // `default` is where the dry runs of `check` go. The label of mesh-tracer's namespace lifts such a level.
    cluster.run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted");

    let everything = "kubectl get --all-namespaces --output=name namespaces,pods,daemonsets,clusterroles,roles";
    let before = cluster.run(everything).stdout;
    let expected = [
        "OK platform eks",
        "- pod not checked",
        "OK priority class",
        "OK node a",
        "- node fargate-a will not be traced",
    ];
    cluster.wait_for(CHECK, 0, &expected);
    cluster.run("mesh-tracer install");
    assert_eq!(cluster.run(everything).stdout, before);

    let (objects, notes) =
        cluster.install("--image=registry.example/mesh-tracer:1 --image-pull-secret=registry --events");
    assert_contains(&notes, &["eks, found by", "no control plane", " IPv6;", "1 of 2 will not be traced: Fargate"]);
    assert!(list_names(&objects).iter().all(|name| !name.contains("istio-system")), "{objects:?}");
    cluster.wait_for(&cluster.create_pod_script().await, 0, &[]);
    cluster.wait_for(CHECK, 1, &["OK pod", "- node fargate-a not traced: Fargate"]);

    // A second installation keeps the image, and names the flags that it drops.
    assert_eq!(parse_objects(&cluster.run("mesh-tracer install --events").stdout).unwrap(), objects);
    assert_contains(&cluster.run("mesh-tracer install").stderr, &["the installed daemon has --events, which"]);
    cluster.run("mesh-tracer install | kubectl delete --wait=false -f -");
}

/// Each of these names is a number, a boolean or a date if YAML does not quote it.
#[tokio::test]
async fn follows_the_selectors_of_prometheus_and_keeps_names_as_text() {
    let cluster = EmptyCluster::start(&[]).await;
    let definition = |kind: &str, plural: &str| {
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.monitoring.coreos.com") },
            "spec": {
                "group": "monitoring.coreos.com", "scope": "Namespaced", "names": { "kind": kind, "plural": plural },
                "versions": [{
                    "name": "v1", "served": true, "storage": true,
                    "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
                }],
            },
        })
    };
    let kinds = [("Prometheus", "prometheuses"), ("PodMonitor", "podmonitors"), ("PrometheusRule", "prometheusrules")];
    cluster.0.install(kinds.map(|(kind, plural)| definition(kind, plural)).to_vec()).await.unwrap();
    cluster.add_istiod("no", "1e3");
    cluster.add_istiod("007", "default");
    let labels =
        json!({ "release": "true", "on": "0x1f", "y": "1_000", "1e3": "2026-01-01", "null": "null", "empty": "" });
    let prometheus = json!({
        "apiVersion": "monitoring.coreos.com/v1", "kind": "Prometheus", "metadata": { "name": "main", "namespace": "123" },
        "spec": {
            "podMonitorSelector": { "matchLabels": labels },
            "ruleSelector": { "matchExpressions": [{ "key": "role", "operator": "In", "values": ["off"] }] },
            "ruleNamespaceSelector": { "matchLabels": { "alerts": "yes" } },
        },
    });
    let mut enrolled = crate::namespace("123");
    enrolled["metadata"]["labels"] = json!({ "istio.io/dataplane-mode": "ambient" });
    cluster.apply(&format!("{enrolled}\n{prometheus}"));

    // The second installation finds the namespace of the first, and must keep the labels that the first one added.
    for flags in ["--namespace=0123", ""] {
        let (_, notes) = cluster.install(flags);
        assert_contains(&notes, &["123/main selects the PodMonitor", "all ConfigMaps in 007, no", "only pods in 123"]);
        let get = |object: &str| -> Value {
            serde_json::from_str(&cluster.run(&format!("kubectl get --output=json {object}")).stdout).unwrap()
        };
        let monitor = get("--namespace=123 podmonitor mesh-tracer");
        assert_eq!(monitor["metadata"]["labels"], labels);
        assert_eq!(monitor["spec"]["namespaceSelector"], json!({ "matchNames": ["0123"] }));
        assert_eq!(get("--namespace=0123 prometheusrule mesh-tracer")["metadata"]["labels"], json!({ "role": "off" }));
        let namespace = &get("namespace 0123")["metadata"]["labels"];
        assert_eq!([&namespace["alerts"], &namespace["istio.io/dataplane-mode"]], ["yes", "none"]);
        let policy = get("--namespace=0123 networkpolicy mesh-tracer");
        assert_eq!(
            policy["spec"]["ingress"][0]["from"][0]["namespaceSelector"]["matchLabels"]["kubernetes.io/metadata.name"],
            "123"
        );
        assert_eq!(get("--namespace=no rolebinding mesh-tracer")["subjects"][0]["namespace"], "0123");
    }

    // A namespace with other uses is neither labelled nor, with `kubectl delete -f`, deleted.
    for flags in ["--namespace=123", "--namespace=kube-system", "--offline --namespace=kube-system"] {
        let output = cluster.run(&format!("mesh-tracer install {flags}"));
        assert!(!output.stdout.contains("kind: Namespace") && output.stderr.contains("has other uses"), "{output:?}");
    }
}
