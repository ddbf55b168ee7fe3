//! Tests NetworkPolicies on real packets: the verdict of a drop, its fix, the policies that `impact` proposes, and a
//! network plugin that enforces nothing.

mod enforcer;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tracer_harness::cilium;
use tracer_harness::kubectl::join_commands;
use tracer_harness::processes::pause;

use super::{Addresses, ExpectedCall, MAX_POLLS, is_success, list_addresses, make_calls, read_records, verdict_of};
use crate::mesh::IstioMesh;
use enforcer::Enforcer;

const NAMESPACE: &str = "netpol-lab";
/// The policy of `network-policy.yaml`, which denies all calls to `web`.
const POLICY: &str = "web-ingress";
/// Calls in the format of `calls.txt`. The second differs from the first in its port, and the third in its client. The
/// last is not made before `impact` runs.
const CALLS: &str = "
mesh-http   netpol-lab/client  web.netpol-lab:80           http  503             rejected network-policy-denied policy-ingress
mesh-tcp    netpol-lab/client  web.netpol-lab:9000         tcp   timeout|closed  rejected network-policy-denied policy-ingress
plain-http  netpol-lab/plain   service:netpol-lab/web:80   http  timeout         rejected network-policy-denied policy-ingress
unseen      netpol-lab/web     netpol-lab/plain:8080       http  503             rejected network-policy-denied policy-egress
";

struct PolicyTest<'m> {
    mesh: &'m IstioMesh<'m>,
    enforcer: Enforcer<'m>,
    /// The agents of Cilium. If the cluster has any, they enforce the policies instead of `enforcer`.
    agents: Vec<String>,
    addresses: Addresses,
}

/// Runs the test in a namespace of its own, which it deletes afterwards.
pub(crate) fn check_network_policies(mesh: &IstioMesh<'_>) -> Result<String> {
    mesh.kubectl.apply_file("network-policy.yaml")?;
    let agents = cilium::list_agents(&mesh.kubectl)?;
    let remark = if agents.is_empty() { "enforced with the lab's own drop rules" } else { "enforced by Cilium" };
    let mut test = PolicyTest { mesh, enforcer: Enforcer::new(mesh, NAMESPACE), agents, addresses: Addresses::new() };
    let result = test.run();
    test.enforcer.stop()?;
    mesh.kubectl.run(&["delete", "namespace", NAMESPACE])?;
    result.map(|()| remark.to_owned())
}

impl PolicyTest<'_> {
    fn run(&mut self) -> Result<()> {
        self.mesh.kubectl.run(&["rollout", "status", "deployments", "-n", NAMESPACE, "--timeout=180s"])?;
        self.addresses = list_addresses(self.mesh)?;
        let calls: Vec<ExpectedCall> = CALLS.lines().filter_map(ExpectedCall::parse).collect();
        let [fixed, other_port, other_client, unseen] = &calls[..] else { bail!("CALLS lacks a call") };
        let denied = [fixed, other_port, other_client];
        if !self.agents.is_empty() {
            self.mesh.kubectl.run(&["delete", "networkpolicy", POLICY, "-n", NAMESPACE])?;
        }
        self.wait_until_working(&denied).context("without enforcement")?;

        self.mesh.kubectl.apply_file("network-policy.yaml")?;
        self.enforce()?;
        let flow = self.check_drops(&denied, POLICY)?;
        self.apply_policies(&self.mesh.ask(&["explain", "--kube", &flow, "-o=json"])?)?;
        self.wait_until_working(&[fixed]).context("after the printed fix")?;
        self.check_drops(&[other_port, other_client], POLICY).context("after the fix for another call")?;

        self.mesh.kubectl.run(&["delete", "networkpolicies", "--all", "-n", NAMESPACE])?;
        self.enforce()?;
        self.wait_until_working(&denied).context("without policies")?;
        self.apply_policies(&self.mesh.ask(&["impact", "-A", "--network-policies", NAMESPACE, "-o=json"])?)?;
        ensure!(self.find_failing(&denied)?.is_empty(), "the proposed policies deny a call that was seen");
        self.check_drops(&[unseen], "default-deny").context("with the proposed policies")?;

        if !self.agents.is_empty() {
            return Ok(());
        }
        self.enforcer.stop()?;
        self.mesh.kubectl.run(&["delete", "networkpolicy", "plain-allow", "-n", NAMESPACE])?;
        self.check_without_enforcement(other_client)
    }

    /// Checks that each call is dropped, and that its record and `explain` name the policy. Returns the first flow's ID.
    fn check_drops(&self, calls: &[&ExpectedCall], policy: &str) -> Result<String> {
        let answers = make_calls(self.mesh, calls, &self.addresses)?;
        let records = read_records(self.mesh, &answers)?;
        let mut flows = Vec::new();
        for call in calls {
            let answer = answers.get(&call.id).with_context(|| format!("the client has no result for {}", call.id))?;
            let record = records.get(&answer.local);
            let mismatches = call.mismatches(answer, record, None);
            ensure!(mismatches.is_empty(), "{}: {}", call.id, mismatches.join("; "));
            let flow = record.and_then(|record| record["id"].as_str()).context("a record has no ID")?;
            let explanation = self.mesh.ask(&["explain", "--kube", flow, "-o=json"])?.to_string();
            ensure!(explanation.contains(policy), "the explanation of {} lacks the policy: {explanation}", call.id);
            flows.push(flow.to_owned());
        }
        flows.into_iter().next().context("no call was made")
    }

    /// Checks that a denied call that works keeps its verdict, and that `status` reports the call.
    fn check_without_enforcement(&self, call: &ExpectedCall) -> Result<()> {
        for _ in 0..MAX_POLLS {
            let answers = make_calls(self.mesh, &[call], &self.addresses)?;
            let records = read_records(self.mesh, &answers)?;
            let answer = answers.get(&call.id).context("the client has no result")?;
            let record = records.get(&answer.local).context("mesh-tracer has no record of the call")?;
            let verdict = verdict_of(record);
            ensure!(is_success(&answer.got) && verdict[0] != "rejected", "the client got {}: {verdict:?}", answer.got);
            let status = self.mesh.client()?.args(["status", "-A"]).output()?;
            let status = String::from_utf8_lossy(&status.stdout).split_whitespace().collect::<Vec<_>>().join(" ");
            if status.contains("seems not to enforce") && status.contains("default-deny") {
                return Ok(());
            }
            pause();
        }
        bail!("`status` does not say that the policies have no effect")
    }

    fn find_failing(&self, calls: &[&ExpectedCall]) -> Result<Vec<String>> {
        let answers = make_calls(self.mesh, calls, &self.addresses)?;
        let works = |id: &String| answers.get(id).is_some_and(|answer| is_success(&answer.got));
        let failing: Vec<String> = calls.iter().map(|call| call.id.clone()).filter(|id| !works(id)).collect();
        if failing.is_empty() {
            read_records(self.mesh, &answers)?;
        }
        Ok(failing)
    }

    /// Waits until the calls work, and mesh-tracer has their records.
    fn wait_until_working(&self, calls: &[&ExpectedCall]) -> Result<()> {
        let mut failing = Vec::new();
        for _ in 0..10 {
            failing = self.find_failing(calls)?;
            if failing.is_empty() {
                return Ok(());
            }
            pause();
        }
        bail!("these calls fail: {}", failing.join(", "))
    }

    fn enforce(&mut self) -> Result<()> {
        if self.agents.is_empty() {
            self.enforcer.enforce()
        } else {
            cilium::wait_for_policies(&self.mesh.kubectl, &self.agents).map(drop)
        }
    }

    /// Runs the commands of an answer, and enforces the resulting policies.
    fn apply_policies(&mut self, answer: &Value) -> Result<()> {
        self.mesh.kubectl.paste(&join_commands(answer)?)?;
        self.enforce()
    }
}
