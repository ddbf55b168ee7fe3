//! The Helm chart: it renders the same objects as kustomize and `mesh-tracer install`, and a real Helm installs and removes all of them.

use crate::install::run_script;
use crate::{shared_server, start_server};
use clap::ValueEnum;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use tracer_cli::command::install::Platform;
use tracer_kube::watch::Rbac;
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, parse_objects};
use tracer_objects::IstioInstallation;

type Objects = BTreeMap<[String; 3], Value>;

/// Runs a script in the folder of the manifests. Returns the standard output, or the error output if the script fails.
fn run(server: &ApiServer, script: &str) -> Result<String, String> {
    let output = run_script(server, &format!("cd manifests\n{script}"));
    if output.status == 0 { Ok(output.stdout) } else { Err(output.stderr) }
}

/// Returns the objects that a script prints, by kind, namespace and name.
fn objects(server: &ApiServer, script: &str) -> Objects {
    let text = run(server, script).unwrap_or_else(|error| panic!("{script}: {error}"));
    let key = |object: &Value| {
        let metadata = &object["metadata"];
        [&object["kind"], &metadata["namespace"], &metadata["name"]].map(|part| part.as_str().unwrap_or("").to_owned())
    };
    parse_objects(&text).unwrap().into_iter().map(|object| (key(&object), object)).collect()
}

#[track_caller]
fn assert_same(actual: &Objects, expected: &Objects, case: &str) {
    assert!(expected.len() >= 7, "{expected:#?}");
    assert_eq!(actual.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>(), "{case}");
    for (key, object) in expected {
        assert_eq!(actual[key], *object, "{case}");
    }
}

#[tokio::test]
async fn helm_kustomize_and_install_render_the_same_objects() {
    let server = shared_server().await;
    let istio_role = objects(server, "cat components/istio-system/role.yaml");
    for (values, flags, overlay) in [
        ("platform=generic", "", "base"),
        ("platform=generic", "", "overlays/istio-system"),
        ("events=true", "--events", "overlays/events"),
        ("ambient=true", "--ambient", "overlays/ambient"),
        ("prometheus.operator=true", "--prometheus-operator", "overlays/prometheus-operator"),
        (
            "image.repository=localhost/mesh-tracer",
            concat!("--image=localhost/mesh-tracer:", env!("CARGO_PKG_VERSION")),
            "overlays/local",
        ),
        ("securityContext.seLinuxOptions.type=spc_t", "--selinux-type=spc_t", "overlays/selinux"),
        ("platform=eks", "--platform=eks", "overlays/eks"),
        ("platform=gke", "--platform=gke", "overlays/gke"),
        ("platform=aks", "--platform=aks", "overlays/aks"),
        ("platform=openshift", "--platform=openshift", "overlays/openshift"),
        ("platform=kind", "--platform=kind", "overlays/kind"),
    ] {
        let mut expected = objects(server, &format!("kubectl kustomize {overlay}"));
        // An overlay must apply without `istio-system`, so the Role there is a component of its own.
        if !["overlays/aks", "overlays/istio-system"].contains(&overlay) {
            assert!(expected.keys().all(|[_, namespace, _]| namespace != "istio-system"), "{overlay}");
            expected.extend(istio_role.clone());
        }
        assert_same(&objects(server, &format!("helm template mesh-tracer chart --set {values}")), &expected, values);
        assert_same(&objects(server, &format!("mesh-tracer install --offline {flags}")), &expected, flags);
    }
}

#[tokio::test]
async fn helm_and_install_agree_on_every_platform_and_setting() {
    let server = shared_server().await;
    let schema: Value = serde_json::from_str(&run(server, "cat chart/values.schema.json").unwrap()).unwrap();
    let in_schema = schema["properties"]["platform"]["enum"].as_array().unwrap().iter().skip(1);
    let platforms: Vec<_> = Platform::value_variants().iter().map(ToString::to_string).collect();
    assert_eq!(in_schema.map(|name| name.as_str().unwrap()).collect::<Vec<_>>(), platforms);
    for platform in platforms {
        let helm = format!(
            "helm template mesh-tracer chart --set-string platform={platform},namespace=123,istio.namespace=no \
             --set-string 'prometheus.namespace=1e3,priorityClassName=on,istio.revisions={{default,1-30}}' \
             --set 'prometheus.operator=true,imagePullSecrets[0].name=registry'"
        );
        let install = format!(
            "mesh-tracer install --offline --platform={platform} --namespace=123 --istio-namespace=no \
             --prometheus-namespace=1e3 --priority-class=on --revisions=default,1-30 --prometheus-operator \
             --image-pull-secret=registry"
        );
        if ["gke-autopilot", "aks-automatic"].contains(&&*platform) {
            for script in [helm, install] {
                assert!(run(server, &script).unwrap_err().contains("refuses the daemon's hostPath"), "{script}");
            }
        } else {
            assert_same(&objects(server, &helm), &objects(server, &install), &platform);
        }
    }
    for (values, flags) in [
        ("platform=gke,priorityClassName=", "--platform=gke --priority-class="),
        ("priorityClassQuota=true", "--priority-class-quota"),
    ] {
        let helm = objects(server, &format!("helm template mesh-tracer chart --set {values}"));
        assert_same(&helm, &objects(server, &format!("mesh-tracer install --offline {flags}")), values);
    }
}

#[tokio::test]
async fn values_add_to_the_defaults_and_cannot_break_the_selector() {
    let server = shared_server().await;
    let affinity = json!({ "podAntiAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [] } });
    let (volume, mount) =
        (json!({ "name": "ca", "configMap": { "name": "ca" } }), json!({ "name": "ca", "mountPath": "/ca" }));
    let values = json!({
        "platform": "openshift", "priorityClassQuota": true, "affinity": affinity,
        "labels": { "team": "007" }, "namespaceLabels": { "alerts": "on" },
        "podLabels": { "app.kubernetes.io/name": "other", "tier": "node" }, "podAnnotations": { "a": "b: c" },
        "podSecurityContext": { "fsGroup": 5 },
        "securityContext": { "readOnlyRootFilesystem": false, "seLinuxOptions": { "level": "s0" } },
        "extraVolumes": [volume], "extraVolumeMounts": [mount],
        "istio": { "extraNamespaces": ["second"] },
        "prometheus": {
            "operator": true, "podMonitorLabels": { "release": "a" }, "ruleLabels": { "release": "b" },
            "podMonitorNamespace": "metrics", "ruleNamespace": "alerts",
        },
    });
    let file = crate::write_file(server, &values.to_string());
    let rendered = objects(server, &format!("helm template mesh-tracer chart --values={}", file.display()));
    assert!(rendered.values().all(|object| object["metadata"]["labels"]["team"] == "007"), "{rendered:#?}");
    let get = |kind: &str, namespace: &str| &rendered[&[kind, namespace, "mesh-tracer"].map(str::to_owned)];
    assert_eq!(get("Namespace", "")["metadata"]["labels"]["alerts"], "on");
    assert_eq!(get("RoleBinding", "second")["subjects"], get("RoleBinding", "istio-system")["subjects"]);
    assert_eq!(get("PodMonitor", "metrics")["metadata"]["labels"]["release"], "a");
    assert_eq!(get("PodMonitor", "metrics")["spec"]["namespaceSelector"]["matchNames"], json!(["mesh-tracer"]));
    assert_eq!(get("PrometheusRule", "alerts")["metadata"]["labels"]["release"], "b");

    let template = &get("DaemonSet", "mesh-tracer")["spec"]["template"];
    let (metadata, pod) = (&template["metadata"], &template["spec"]);
    assert_eq!([&metadata["labels"]["app.kubernetes.io/name"], &metadata["labels"]["tier"]], ["mesh-tracer", "node"]);
    assert_eq!(metadata["annotations"]["a"], "b: c");
    assert_eq!(pod["affinity"], affinity);
    assert_eq!(pod["securityContext"], json!({ "fsGroup": 5, "seccompProfile": { "type": "RuntimeDefault" } }));
    let context = &pod["containers"][0]["securityContext"];
    assert_eq!(context["seLinuxOptions"], json!({ "type": "spc_t", "level": "s0" }));
    assert_eq!(
        [&context["readOnlyRootFilesystem"], &context["capabilities"]["add"][0]],
        [&json!(false), &json!("BPF")]
    );
    assert_eq!([&pod["volumes"][4], &pod["containers"][0]["volumeMounts"][4]], [&volume, &mount]);

    let without_roles = objects(server, "helm template mesh-tracer chart --set istio.roles=false");
    assert_same(&without_roles, &objects(server, "kubectl kustomize base"), "istio.roles=false");
}

/// The chart renders the daemon's roles from a template. The rendered roles must be equal to the output of
/// `mesh-tracer rbac`.
#[tokio::test]
async fn the_chart_supports_another_namespace_and_revisions_of_istio() {
    let server = shared_server().await;
    let istio =
        IstioInstallation { namespace: "mesh".to_owned(), revisions: vec!["default".to_owned(), "canary".to_owned()] };
    let rbac = Rbac { namespace: "tracing".to_owned(), istio, events: true };
    let values = "--set namespace=tracing,istio.namespace=mesh,events=true --set 'istio.revisions={default,canary}'";
    let rendered = objects(server, &format!("helm template mesh-tracer chart {values}"));
    for object in parse_objects(&rbac.manifest()).unwrap() {
        assert!(rendered.values().any(|rendered| *rendered == object), "{object:#} is not in {rendered:#?}");
    }
    let set = &rendered[&["DaemonSet", "tracing", "mesh-tracer"].map(str::to_owned)];
    let args = set["spec"]["template"]["spec"]["containers"][0]["args"].to_string();
    assert!(args.contains("--istio-namespace=mesh") && args.contains("--revisions=default,canary"), "{args}");

    // The flag hides the control planes of all other namespaces.
    for (extra, has_flag) in [("second", false), ("mesh", true)] {
        let values = format!("--set 'istio.namespace=mesh,istio.extraNamespaces={{{extra}}}'");
        let rendered = objects(server, &format!("helm template mesh-tracer chart {values}"));
        let set = rendered[&["DaemonSet", "mesh-tracer", "mesh-tracer"].map(str::to_owned)].to_string();
        assert_eq!(set.contains("--istio-namespace"), has_flag, "{set}");
    }
}

#[tokio::test]
async fn the_schema_names_an_invalid_value() {
    let server = shared_server().await;
    for (value, error) in [
        ("events=1", "at '/events': got number, want boolean"),
        ("image.tag=5", "at '/image/tag': got number, want string"),
        ("extraArgs=--pods", "at '/extraArgs': got string, want array"),
        ("istio.revisions=canary", "at '/istio/revisions': got string, want array"),
        ("prometheus.operator=yes", "at '/prometheus/operator': got string, want boolean"),
        ("resources=1", "at '/resources': got number, want object"),
        ("namespace=A", "at '/namespace': 'A' does not match"),
        ("event=true", "additional properties 'event' not allowed"),
    ] {
        let message = run(server, &format!("helm template mesh-tracer chart --set {value}")).unwrap_err();
        assert!(message.contains(error), "{value}: {message}");
    }
}

/// The test server has no controllers, so no pod starts. `tests/cluster` installs the chart in a whole cluster.
#[tokio::test]
async fn helm_installs_upgrades_rolls_back_and_uninstalls() {
    let server = start_server(ApiServerOptions::default()).await;
    let run = |script: &str| run(&server, script).unwrap_or_else(|error| panic!("{script}: {error}"));
    // The test server already has the roles of the daemon. Delete them, because the chart must create them.
    run("kubectl delete clusterrole,clusterrolebinding mesh-tracer
         kubectl delete --namespace=istio-system role,rolebinding mesh-tracer
         kubectl delete --namespace=mesh-tracer serviceaccount mesh-tracer");
    let everything = "kubectl get --all-namespaces --output=name clusterroles,clusterrolebindings,roles,rolebindings,\
                      serviceaccounts,daemonsets,networkpolicies,secrets,configmaps,controllerrevisions";
    let before = run(everything);
    let daemon_set = || {
        let set = run("kubectl get --namespace=mesh-tracer daemonset mesh-tracer --output=json");
        serde_json::from_str::<Value>(&set).unwrap()["spec"]["template"]["spec"]["containers"][0].clone()
    };

    // Install the chart with an older version number, and without `--events`.
    let older = server.folder().join("older");
    fs::create_dir_all(&older).unwrap();
    run(&format!("helm package chart --version=0.0.1 --app-version=0.0.1 --destination={}", older.display()));
    run(&format!("helm install mesh-tracer {}/mesh-tracer-0.0.1.tgz --namespace=mesh-tracer", older.display()));
    assert_eq!(daemon_set()["image"], "mesh-tracer:0.0.1");

    run("helm upgrade mesh-tracer chart --namespace=mesh-tracer --set events=true");
    let upgraded = daemon_set();
    assert_eq!(upgraded["image"], json!(concat!("mesh-tracer:", env!("CARGO_PKG_VERSION"))));
    assert!(upgraded["args"].as_array().unwrap().contains(&json!("--events")), "{upgraded}");

    run("helm rollback mesh-tracer 1 --namespace=mesh-tracer");
    let restored = daemon_set();
    assert_eq!(restored["image"], "mesh-tracer:0.0.1");
    assert!(!restored["args"].as_array().unwrap().contains(&json!("--events")), "{restored}");

    run("helm uninstall mesh-tracer --namespace=mesh-tracer");
    assert_eq!(run(everything), before);
}
