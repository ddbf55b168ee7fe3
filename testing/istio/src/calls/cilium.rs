//! Tests mesh-tracer beside a real Cilium: restarts of both, Cilium's kinds of policies, the policies that `impact`
//! proposes, a blocked tunnel, and socket load balancing in pods.

use std::collections::BTreeSet;
use std::io::Read;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tracer_harness::cilium::{POLICY_KINDS, list_agents, wait_for_policies};
use tracer_harness::kubectl::join_commands;
use tracer_harness::processes::{ChildProcess, poll};
use tracer_harness::tally::Tally;

use super::strict::call_during;
use super::{Addresses, ExpectedCall, is_success, list_addresses, make_calls, read_records};
use crate::mesh::IstioMesh;

/// The namespace and the name of a DaemonSet.
type DaemonSet = (&'static str, &'static str);
const AGENTS: DaemonSet = ("kube-system", "cilium");
const DAEMONS: DaemonSet = ("mesh-tracer", "mesh-tracer");

/// Calls in the format of `calls.txt`, between the pods of `cilium-objects.yaml`. The first comes from the server's
/// node, and the others from another one.
const DENIED_CALLS: &str = "
near  cilium-lab/near    cilium-lab/web:8080        http  timeout         rejected network-policy-denied
far   cilium-lab/far     service:cilium-lab/web:80  http  timeout         rejected network-policy-denied
mesh  cilium-lab/client  web.cilium-lab:9000        tcp   timeout|closed  rejected network-policy-denied
";
/// A call to a Service whose port differs from its target port.
const SERVICE_CALL: &str = "vip  cilium-lab/client  web.cilium-lab:80  http  200 mTLS  mesh-routed service-vip";
/// A call that no other test makes.
const UNSEEN_CALL: &str = "unseen  cilium-lab/far  cilium-lab/near:8080  http  timeout  rejected network-policy-denied";
/// Calls from the second node to the first.
const TUNNEL_CALLS: &str = "
plain  cilium-lab/far     cilium-lab/near:8080         http  timeout         rejected abandoned
mesh   cilium-lab/client  service:cilium-lab/web:9000  tcp   timeout|closed  rejected timed-out
";
/// The number of connects to a Service without a backend.
const EMPTY_CONNECTS: u64 = 20;
/// The names of the policies in `cilium-policies.yaml`, each with the cause of its drops.
const POLICIES: [(&str, &str); 3] =
    [("wrong-port", "policy-ingress"), ("deny-web", "policy-egress"), ("admin-denial", "policy-ingress")];

struct CiliumTest<'m> {
    mesh: &'m IstioMesh<'m>,
    addresses: Addresses,
    /// The calls of `calls.txt` that work, and `SERVICE_CALL`.
    working: Vec<&'m ExpectedCall>,
}

/// Runs the tests on a cluster of two nodes with Cilium and the workloads, and restores the cluster.
pub(crate) fn check_cilium(mesh: &IstioMesh<'_>) -> Result<Tally> {
    mesh.kubectl.apply_file("cilium-objects.yaml")?;
    mesh.kubectl.run(&["wait", "pods", "--all", "-n=cilium-lab", "--for=condition=Ready", "--timeout=300s"])?;
    let calls = parse_calls(&(mesh.read_file("calls.txt")? + SERVICE_CALL));
    let working = calls.iter().filter(|call| is_success(&call.client_gets)).collect();
    let test = CiliumTest { mesh, addresses: list_addresses(mesh)?, working };
    poll(|| test.check_verdicts(&parse_calls(SERVICE_CALL)).ok()).context("the new pods cannot call each other")?;
    let mut tally = Tally::default();
    tally.run_item("no call fails while mesh-tracer restarts", || test.check_restart(DAEMONS));
    tally.run_item("no call fails while Cilium restarts", || test.check_restart(AGENTS));
    tally.run_item("every call still works with the policies of `impact`", || test.check_proposed_policies());
    test.delete_policies()?;
    for (policy, cause) in POLICIES {
        tally.run_item(&format!("a drop names the policy {policy}"), || test.check_policy(policy, cause));
        test.delete_policies()?;
    }
    tally.run_item("a policy that cuts an open connection is named", || test.check_cut_connections());
    test.delete_policies()?;
    tally.run_item("a blocked tunnel names its nodes", || test.check_blocked_tunnel());
    tally.run_item("a call that socket load balancing breaks names the setting", || test.check_socket_balancing());
    mesh.kubectl.run(&["delete", "namespace", "cilium-lab"])?;
    Ok(tally)
}

impl CiliumTest<'_> {
    /// Checks the traffic during a restart, and the verdicts after it.
    fn check_restart(&self, daemons: DaemonSet) -> Result<String> {
        let failed = call_during(self.mesh, &self.working, &self.addresses, || self.restart(daemons))?;
        ensure!(failed.is_empty(), "these calls failed: {}", failed.join(", "));
        Ok(format!("{} calls keep their verdicts", self.check_verdicts(self.working.iter().copied())?.len()))
    }

    fn check_proposed_policies(&self) -> Result<String> {
        let clients = self.working.iter().filter_map(|call| call.from.split('/').next());
        let namespaces: BTreeSet<_> = clients.chain(["search", "legacy"]).collect();
        let mut impact = vec!["impact", "-A", "-o=json"];
        impact.extend(namespaces.iter().flat_map(|&namespace| ["--network-policies", namespace]));
        for answer in self.mesh.kubectl.read_output(self.mesh.client()?.args(impact), &[0, 1])?.lines() {
            self.mesh.kubectl.paste(&join_commands(&serde_json::from_str(answer)?)?)?;
        }
        let policies = self.wait_for_policies()?;
        self.check_verdicts(&parse_calls(UNSEEN_CALL))?;
        Ok(format!("{} calls, {policies} policies", self.check_verdicts(self.working.iter().copied())?.len()))
    }

    fn check_policy(&self, policy: &str, cause: &str) -> Result<String> {
        self.mesh.kubectl.run(&["apply", "-f=cilium-policies.yaml", &format!("-l=case={policy}")])?;
        self.wait_for_policies()?;
        for record in self.check_verdicts(&parse_calls(DENIED_CALLS))? {
            ensure!(record["cause"] == cause, "the cause is not {cause}: {record}");
            self.check_answer(&["explain", "--kube", record["id"].as_str().context("a record has no ID")?], policy)?;
        }
        Ok(String::new())
    }

    /// Denies the connections of two clients that keep sending requests, one of them from the server's node.
    fn check_cut_connections(&self) -> Result<String> {
        let (_, server) = self.addresses.get("cilium-lab/near").context("no pod near")?;
        let script = format!(
            r"while printf 'GET / HTTP/1.1\r\nHost: near\r\n\r\n'; do sleep 1; done | timeout 90 nc {server} 8080"
        );
        let mut clients = Vec::new();
        for pod in ["near-shell", "far-shell"] {
            let mut exec = self.mesh.kubectl.command(&["exec", "-n=cilium-lab", pod, "--", "sh", "-c", &script]);
            exec.stdout(Stdio::piped());
            let mut client = ChildProcess::start(exec)?;
            client.child.stdout.as_mut().context("no pipe")?.read_exact(&mut [0]).context("the call got no answer")?;
            clients.push((pod, client));
        }
        self.mesh.kubectl.run(&["apply", "-f=cilium-policies.yaml", "-l=case=cut-near"])?;
        for (pod, _) in &clients {
            self.wait_for_problem(pod, |problem| {
                problem["reason"] == "network-policy-denied" && problem["explanation"].to_string().contains("cut-near")
            })?;
        }
        Ok(String::new())
    }

    /// Drops the packets of VXLAN on the second node.
    fn check_blocked_tunnel(&self) -> Result<String> {
        let agents =
            ["get", "pods", "-n=kube-system", "-l=k8s-app=cilium", "--field-selector=spec.nodeName=node2", "-o=name"];
        let agent = self.mesh.kubectl.run(&agents)?;
        let change_rule = |action| {
            let rule = ["iptables", action, "INPUT", "-p", "udp", "--dport", "8472", "-j", "DROP"];
            self.mesh.kubectl.run(&[&["exec", "-n=kube-system", agent.trim(), "--"][..], &rule].concat())
        };
        change_rule("-I")?;
        let result = self.check_verdicts(&parse_calls(TUNNEL_CALLS));
        change_rule("-D")?;
        result?;
        self.check_answer(
            &["why", "-A", "-n=cilium-lab", "-o=json"],
            "on their way between the nodes node1 and node2",
        )?;
        // The proxies of the second node have lost istiod and DNS meanwhile.
        poll(|| self.check_verdicts(&parse_calls(SERVICE_CALL)).ok()).context("the tunnel does not work again")?;
        Ok(String::new())
    }

    /// Waits until `why` has such a problem for a pod.
    fn wait_for_problem(&self, pod: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<()> {
        let mut answer = Value::Null;
        let found = poll(|| {
            answer = self.mesh.ask(&["why", "-A", &format!("cilium-lab/{pod}"), "-o=json"]).ok()?;
            answer["troubles"].as_array()?.iter().any(&is_wanted).then_some(())
        });
        found.with_context(|| format!("`why` lacks the problem of {pod}: {answer}"))
    }

    /// Turns socket load balancing on for pods, and off again. On a cluster with kube-proxy, Cilium attaches its first
    /// programs to the cgroup only now, after those of mesh-tracer.
    fn check_socket_balancing(&self) -> Result<String> {
        let before =
            self.mesh.kubectl.run(&["get", "configmap/cilium-config", "-n=kube-system", "-o=jsonpath={.data}"])?;
        let before: Value = serde_json::from_str(&before)?;
        self.configure_balancing(&json!("true"), &json!("false"))?;
        let result = self.check_translated_call();
        self.configure_balancing(&before["bpf-lb-sock"], &before["bpf-lb-sock-hostns-only"])?;
        self.check_verdicts(&parse_calls(SERVICE_CALL)).context("with the earlier settings").and(result)
    }

    fn check_translated_call(&self) -> Result<String> {
        let call = "lb  cilium-lab/client  web.cilium-lab:81  http  reset|closed|503  rejected plaintext-to-strict socket-load-balancing";
        self.check_verdicts(&parse_calls(call))?;
        let explain = ["explain", "--kube", "--from=cilium-lab/client", "--to=web.cilium-lab:81"];
        for question in [&explain[..], &["why", "-A", "--details", "cilium-lab/client"]] {
            self.check_answer(question, "bpf-lb-sock-hostns-only")?;
        }
        let (_, empty) = self.addresses.get("service:cilium-lab/empty").context("no Service empty")?;
        let script = format!("for _ in $(seq {EMPTY_CONNECTS}); do ! nc {empty} 80 -e true || exit 1; done");
        self.mesh.kubectl.run(&["exec", "-n=cilium-lab", "far-shell", "--", "sh", "-c", &script])?;
        self.wait_for_problem("far-shell", |problem| {
            problem["cause"] == "no-ready-endpoint"
                && problem["ended_at"] == "source"
                && problem["count"] == EMPTY_CONNECTS
        })?;
        Ok(String::new())
    }

    fn configure_balancing(&self, is_on: &Value, is_host_only: &Value) -> Result<()> {
        let patch = json!({ "data": { "bpf-lb-sock": is_on, "bpf-lb-sock-hostns-only": is_host_only } }).to_string();
        self.mesh.kubectl.run(&["patch", "configmap/cilium-config", "-n=kube-system", "--patch", &patch])?;
        self.restart(AGENTS)
    }

    /// Makes the calls, compares their results and verdicts with the expected ones, and returns their records.
    fn check_verdicts<'c>(&self, calls: impl IntoIterator<Item = &'c ExpectedCall>) -> Result<Vec<Value>> {
        let calls = Vec::from_iter(calls);
        let answers = make_calls(self.mesh, &calls, &self.addresses)?;
        let records = read_records(self.mesh, &answers)?;
        let (mut found, mut mismatches) = (Vec::new(), Vec::new());
        for call in calls {
            let answer = answers.get(&call.id).with_context(|| format!("the client has no result for {}", call.id))?;
            let record = records.get(&answer.local);
            mismatches.extend(call.mismatches(answer, record, None).iter().map(|text| format!("{}: {text}", call.id)));
            found.extend(record.cloned());
        }
        ensure!(mismatches.is_empty(), mismatches.join("; "));
        Ok(found)
    }

    fn check_answer(&self, question: &[&str], expected: &str) -> Result<()> {
        let answer = self.mesh.kubectl.read_output(self.mesh.client()?.args(question), &[0, 1])?;
        ensure!(answer.contains(expected), "the answer to {question:?} lacks {expected}:\n{answer}");
        Ok(())
    }

    fn restart(&self, (namespace, name): DaemonSet) -> Result<()> {
        let kubectl = self.mesh.kubectl.in_namespace(namespace);
        kubectl.run(&["rollout", "restart", "daemonset", name])?;
        kubectl.run(&["rollout", "status", "daemonset", name, "--timeout=300s"])?;
        // An agent is ready before it has replaced the programs of its pods.
        self.wait_for_policies().map(drop)
    }

    fn delete_policies(&self) -> Result<()> {
        self.mesh.kubectl.run(&["delete", POLICY_KINDS, "--all", "-A", "--wait=false"])?;
        self.wait_for_policies().map(drop)
    }

    /// Returns the number of policies.
    fn wait_for_policies(&self) -> Result<usize> {
        Ok(wait_for_policies(&self.mesh.kubectl, &list_agents(&self.mesh.kubectl)?)?.len())
    }
}

fn parse_calls(text: &str) -> Vec<ExpectedCall> {
    text.lines().filter_map(ExpectedCall::parse).collect()
}
