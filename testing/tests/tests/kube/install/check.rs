//! `check --kube`: obstacles before the installation, and the state of each node afterwards.

use super::{EmptyCluster, assert_contains, run_script};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tracer_lab::kubernetes::{SimulatedDaemons, SimulatedFleet, render_kubeconfig};
use tracer_objects::ObjectKind;

const CHECK: &str = "mesh-tracer check --kube";

#[tokio::test]
async fn names_what_would_keep_the_pods_from_starting() {
    let cluster = EmptyCluster::start(&[]).await;
    cluster.add_node("a", json!({}), json!({}), json!({})).await;
    cluster.wait_for(
        CHECK,
        0,
        &["OK manifests", "OK pod", "is not installed in namespace mesh-tracer, so no node is traced"],
    );
    cluster.wait_for(&format!("{CHECK} --istio-namespace=missing"), 1, &["FAIL manifests Role mesh-tracer is refused"]);

    let visitor = cluster.log_in("visitor");
    let text = cluster.wait_for(&format!("{visitor} {CHECK}"), 1, &["? platform", "It is unknown whether"]);
    assert!(!text.contains("OK"), "{text}");
    let guessed = run_script(&cluster.0, &format!("{visitor} mesh-tracer install"));
    assert!(guessed.status == 1 && guessed.stdout.contains("kind: DaemonSet"), "{guessed:?}");
    assert_contains(&guessed.stderr, &["UNKNOWN: cannot list the nodes", "--istio-namespace"]);
    cluster.run(
        "kubectl create clusterrole reader --verb=get,list --resource='*.*'
         kubectl create clusterrolebinding reader --clusterrole=reader --serviceaccount=default:visitor",
    );
    cluster.wait_for(&format!("{visitor} {CHECK}"), 1, &["FAIL rights you may not create ClusterRole", "? pod"]);

    cluster.add_node("old", json!({}), json!({}), json!({ "kernelVersion": "5.10.240" })).await;
    cluster.wait_for(CHECK, 1, &["FAIL node old Linux 5.10.240 is too old"]);
    cluster.run("kubectl delete node old");

    cluster.run(
        "kubectl create namespace tools
         kubectl label namespace tools pod-security.kubernetes.io/enforce=baseline",
    );
    cluster.wait_for(&format!("{CHECK} --namespace=tools"), 1, &["FAIL pod", "PodSecurity", "enforce=privileged"]);

    cluster.apply(
        "apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: volumes}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]}
  validations: [{expression: 'object.spec.?volumes.orValue([]).all(v, !has(v.hostPath))', message: no hostPath here}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: volumes}
spec: {policyName: volumes, validationActions: [Deny]}
",
    );
    cluster.wait_for(CHECK, 1, &["WARN pod it is refused in namespace default", "no hostPath here"]);
}

#[tokio::test]
async fn names_the_settings_of_a_network_plugin_that_break_istio() {
    let cluster = EmptyCluster::start(&[]).await;
    cluster.add_node("a", json!({}), json!({}), json!({})).await;
    let check_as_visitor = format!("{} {CHECK}", cluster.log_in("visitor"));
    for (script, status) in [(CHECK, 0), (&check_as_visitor, 1)] {
        let text = cluster.wait_for(script, status, &["platform"]);
        assert!(!text.contains("network plugin"), "{text}");
    }

    let cilium = |data: Value| {
        let metadata = json!({ "name": "cilium-config", "namespace": "kube-system" });
        json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data })
    };
    let felix = |spec: Value| {
        let metadata = json!({ "name": "default" });
        json!({ "apiVersion": "crd.projectcalico.org/v1", "kind": "FelixConfiguration", "metadata": metadata, "spec": spec })
    };
    for (kind, breaking, repair, repaired) in [
        (
            ObjectKind::CiliumNetworkPolicy,
            cilium(json!({ "kube-proxy-replacement": "true" })),
            "set `bpf-lb-sock-hostns-only: \"true\"`",
            cilium(json!({ "kube-proxy-replacement": "true", "bpf-lb-sock-hostns-only": "true" })),
        ),
        (
            ObjectKind::FelixConfiguration,
            felix(json!({ "bpfEnabled": true })),
            "set `bpfConnectTimeLoadBalancing: Disabled`",
            felix(json!({ "bpfEnabled": true, "bpfConnectTimeLoadBalancing": "Disabled" })),
        ),
    ] {
        cluster.0.install(vec![crate::plugin_crd(kind)]).await.unwrap();
        cluster.wait_for(&format!("kubectl get {}.{}", kind.plural(), kind.group()), 0, &[]);
        let found = format!("network plugin {}", breaking["kind"].as_str().unwrap());
        cluster.apply(&breaking.to_string());
        cluster.wait_for(CHECK, 1, &[&format!("WARN {found}"), repair]);
        cluster.apply(&repaired.to_string());
        let text = cluster.wait_for(CHECK, 0, &[&format!("OK {found}")]);
        assert!(!text.contains("WARN network plugin"), "{text}");
    }
    let text = cluster.wait_for(&check_as_visitor, 1, &[]);
    assert_eq!(text.matches("? network plugin cannot read its settings").count(), 2, "{text}");
}

/// The API server is real, and simulated daemons answer the exec requests.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shows_for_each_node_whether_it_is_traced() {
    let cluster = EmptyCluster::start(&[]).await;
    cluster.install("");
    let plain_api = PlainApi::start(&cluster);
    let check = format!("KUBECONFIG={} {CHECK}", start_cluster_with_daemons(&cluster, plain_api.address.clone()).await);
    cluster.wait_for(&check, 1, &["FAIL nodes the DaemonSet runs on no node"]);

    let add_daemon = async |number: u8, status: Value| {
        let node = format!("node-{number}");
        cluster.add_node(&node, json!({}), json!({}), json!({})).await;
        let labels = json!({ "app.kubernetes.io/name": "mesh-tracer" });
        let pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": format!("mesh-tracer-{number}"), "namespace": "mesh-tracer", "labels": labels },
            "spec": { "nodeName": node, "containers": [{ "name": "mesh-tracer", "image": "mesh-tracer" }] },
        });
        cluster.0.admin().apply(&pod).await.unwrap();
        cluster.0.admin().patch(&pod, "/status", &json!({ "status": status })).await.unwrap();
    };
    add_daemon(0, json!({ "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] })).await;
    cluster.add_node("windows", json!({ "kubernetes.io/os": "windows" }), json!({}), json!({})).await;
    cluster.add_node("virtual", json!({ "type": "virtual-kubelet" }), json!({}), json!({})).await;
    cluster.wait_for(
        &check,
        0,
        &["OK node node-0 traced", "- node windows", "- node virtual", "Traced nodes: 1 of 3."],
    );
    // Without the simulated daemons, the ready pod does not answer.
    cluster.wait_for(CHECK, 1, &["? node node-0", "Traced nodes: 0 of 3. The state of 1 is unknown."]);
    cluster.wait_for(
        &format!("{check} --namespace=other"),
        1,
        &["WARN namespace the ClusterRole is bound to mesh-tracer"],
    );

    let waiting = |phase: &str, reason: &str, last: Value| {
        let state = json!({ "waiting": { "reason": reason, "message": "a\u{1b}[2J\nOK" } });
        json!({ "phase": phase, "containerStatuses": [{ "name": "mesh-tracer", "state": state, "lastState": last }] })
    };
    add_daemon(1, waiting("Pending", "ImagePullBackOff", json!({}))).await;
    add_daemon(2, waiting("Running", "CrashLoopBackOff", json!({ "terminated": { "exitCode": 3 } }))).await;
    cluster.add_node("new", json!({}), json!({}), json!({})).await;
    let expected = [
        "FAIL node node-1 not traced: pod mesh-tracer-1 is Pending (ImagePullBackOff",
        "FAIL node node-2 not traced: pod mesh-tracer-2 is failing (CrashLoopBackOff",
        "`kubectl logs --namespace=mesh-tracer mesh-tracer-2`",
        "FAIL node new not traced: it has no pod",
        "Traced nodes: 1 of 6.",
    ];
    let text = cluster.wait_for(&check, 1, &expected);
    assert!(!text.contains('\u{1b}'), "{text:?}");

    // The DaemonSet of version 0.1.0 has no affinity.
    cluster.run(
        r#"kubectl patch -n mesh-tracer daemonset mesh-tracer -p '{"spec":{"template":{"spec":{"affinity":null}}}}'"#,
    );
    cluster.wait_for(&check, 1, &["WARN node virtual not traced", "blocks each rollout"]);
}

/// A running `kubectl proxy`, which serves the API without TLS. Dropping it ends the process.
struct PlainApi {
    process: Child,
    address: String,
}

impl PlainApi {
    fn start(cluster: &EmptyCluster) -> Self {
        let mut shell = cluster.0.shell("exec kubectl proxy --address=127.0.0.1 --port=0").unwrap();
        let mut process = shell.stdout(Stdio::piped()).spawn().unwrap();
        let line = BufReader::new(process.stdout.take().unwrap()).lines().next().unwrap().unwrap();
        Self { process, address: line.rsplit(' ').next().unwrap().to_owned() }
    }
}

impl Drop for PlainApi {
    fn drop(&mut self) {
        let _killed = self.process.kill();
        let _reaped = self.process.wait();
    }
}

/// Starts a proxy that passes exec requests to simulated daemons, and all others to the API server. Returns the path of
/// a kubeconfig for it.
async fn start_cluster_with_daemons(cluster: &EmptyCluster, api: String) -> String {
    let daemons = SimulatedDaemons { nodes: 0, records: Vec::new(), exec_time: Duration::ZERO };
    let fleet = SimulatedFleet::start(daemons).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(route_requests(client, api.clone(), fleet.url().replace("http://", "")));
        }
    });
    crate::write_file(&cluster.0, &render_kubeconfig(&url, None, "{token: admin-token}")).display().to_string()
}

async fn route_requests(mut client: TcpStream, api: String, fleet: String) -> std::io::Result<()> {
    let mut api = TcpStream::connect(api).await?;
    let (mut request, mut response) = (vec![0; 1 << 16], vec![0; 1 << 16]);
    loop {
        tokio::select! {
            length = client.read(&mut request) => match &request[..length?] {
                [] => return Ok(()),
                bytes if bytes.windows(6).any(|word| word == b"/exec?") => {
                    let mut fleet = TcpStream::connect(fleet).await?;
                    fleet.write_all(bytes).await?;
                    return copy_bidirectional(&mut client, &mut fleet).await.map(drop);
                }
                bytes => api.write_all(bytes).await?,
            },
            length = api.read(&mut response) => match &response[..length?] {
                [] => return Ok(()),
                bytes => client.write_all(bytes).await?,
            },
        }
    }
}
