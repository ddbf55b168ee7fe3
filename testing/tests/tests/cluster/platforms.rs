//! The output of `mesh-tracer install` becomes ready on each imitated platform. `tests/kube` has the admission rules
//! that need flags of the API server.

use crate::assert_uninstalled;
use crate::kubectl::Kubectl;
use std::fs;

/// A platform, and the shell commands that give the cluster its properties and remove them again.
struct ImitatedPlatform {
    name: &'static str,
    begin: &'static str,
    end: &'static str,
    /// The number of nodes, including those that run no daemon.
    nodes: usize,
}

const PLATFORMS: [ImitatedPlatform; 5] = [
    // A pod for the Fargate node would never start, so the rollout would not end.
    ImitatedPlatform {
        name: "eks",
        begin: r#"echo '{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "fargate-a", "labels":
                  {"kubernetes.io/os": "linux", "eks.amazonaws.com/compute-type": "fargate"}}}' | kubectl apply -f -"#,
        end: "kubectl delete node fargate-a",
        nodes: 3,
    },
    ImitatedPlatform {
        name: "gke",
        begin: "kubectl label nodes --all cloud.google.com/gke-nodepool=a",
        end: "kubectl label nodes --all cloud.google.com/gke-nodepool-",
        nodes: 2,
    },
    ImitatedPlatform {
        name: "aks",
        begin: "kubectl create namespace aks-istio-system",
        end: "kubectl delete namespace aks-istio-system",
        nodes: 2,
    },
    ImitatedPlatform {
        name: "openshift",
        begin: "kubectl apply -f testing/lab/platforms/openshift.yaml
                kubectl wait --for=condition=Established crd/securitycontextconstraints.security.openshift.io",
        end: "kubectl delete -f testing/lab/platforms/openshift.yaml",
        nodes: 2,
    },
    ImitatedPlatform { name: "kind", begin: "true", end: "true", nodes: 2 },
];

pub(crate) fn install_becomes_ready_on_each_platform(kubectl: &Kubectl<'_>) {
    for ImitatedPlatform { name, begin, end, nodes } in PLATFORMS {
        kubectl.run_shell(begin);
        let file = kubectl.folder().join(format!("{name}.yaml"));
        let file = file.display();
        kubectl.run_shell(&format!("mesh-tracer check --kube --platform={name}"));
        kubectl.run_shell(&format!(
            "mesh-tracer install --platform={name} --image=$IMAGE >{file}; kubectl apply -f {file}"
        ));
        kubectl.run(&["rollout", "status", "--namespace=mesh-tracer", "daemonset/mesh-tracer", "--timeout=180s"]);

        let (status, report, errors) = kubectl.run_plugin(&["check", "--kube"]);
        let is_traced = report.contains(&format!("Traced nodes: 2 of {nodes}.\n"));
        assert!(status == Some(0) && is_traced, "{name}: {status:?}\n{report}{errors}");
        let pod = kubectl.pod("mesh-tracer", "mesh-tracer", 1);
        let status = kubectl.exec(&pod, &["mesh-tracer", "status"]);
        assert!(status.contains("ready    yes"), "{name}: {status}");
        if name == "kind" {
            // In a pod, `check` examines the node, although the pod could reach an API server.
            let report =
                kubectl.try_run(&["exec", "--namespace=mesh-tracer", &pod.name, "--", "mesh-tracer", "check"]).1;
            assert!(report.contains(" hook ") && !report.contains("Traced nodes"), "{report}");
            the_client_role_is_enough(kubectl);
        }

        kubectl.run_shell(&format!("kubectl delete -f {file}\n{end}"));
        assert_uninstalled(kubectl);
    }
}

/// Runs `status -A` and `kubectl exec` as a ServiceAccount that has only the Role `mesh-tracer-client`.
fn the_client_role_is_enough(kubectl: &Kubectl<'_>) {
    let file = kubectl.folder().join("person.conf");
    kubectl.run_shell(&format!(
        r#"kubectl create serviceaccount person -n mesh-tracer
           kubectl create rolebinding person -n mesh-tracer --role=mesh-tracer-client --serviceaccount=mesh-tracer:person
           TOKEN=$(kubectl create token person -n mesh-tracer)
           cp "$KUBECONFIG" {0}
           export KUBECONFIG={0}
           kubectl config set-credentials test --token="$TOKEN"
           for _ in $(seq 100); do kubectl auth can-i list pods -n mesh-tracer && break; done
           test "$(kubectl auth can-i list nodes)" = no
           test "$(mesh-tracer status -A | grep -c '^ready  *yes')" = 2
           kubectl exec -n mesh-tracer daemonset/mesh-tracer -- mesh-tracer status"#,
        file.display()
    ));
    fs::remove_file(file).unwrap();
}
