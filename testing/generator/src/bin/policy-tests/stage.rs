//! The pods of the cases on a cluster with Cilium: applies policies, waits until the agents enforce them, and calls.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::{Value, json};
use tracer_generator::enforcement::{Connect, POLICY_MARK, PolicyCase};
use tracer_generator::grammar::{Grammar, flatten};
use tracer_harness::cilium::{self, POLICY_KINDS};
use tracer_harness::kubectl::Kubectl;

/// The seconds after which a call without an answer counts as denied. The kernel sends a second SYN after one.
const TIMEOUT: u64 = 2;

/// The start of every answer. A connect alone proves no admission: after a pod has called itself through a Service,
/// Cilium 1.20.5 lets the next SYN on that CPU skip the ingress policies (`ct_state->loopback` in `ipv4_policy` is stale).
const ANSWER: &str = "HTTP";

/// The shared pods. Dropping the stage removes them and the policies.
pub(crate) struct PolicyStage {
    kubectl: Kubectl,
    namespaces: Vec<String>,
    /// The pods of Cilium's agents.
    agents: Vec<String>,
    /// The shared objects, as the API server returned them.
    pub(crate) world: Vec<Value>,
}

impl PolicyStage {
    pub(crate) fn create(kubectl: Kubectl, grammar: &Grammar) -> Result<Self> {
        let expand = |rule| grammar.start(0).expand_rule(rule);
        let agents = cilium::list_agents(&kubectl)?;
        ensure!(
            agents.len() >= 2,
            "cannot find two agents of Cilium; try `cargo xtask cluster up --nodes 2 --cni cilium`"
        );
        for port in expand("ports")? {
            let address = format!("{}:{port}", to_text(&expand("outside")?[0]));
            let listener = TcpListener::bind(&address).with_context(|| format!("cannot listen on {address}"))?;
            thread::spawn(move || listener.incoming().flatten().for_each(|mut client| drop(answer(&mut client))));
        }
        let namespaces = expand("namespaces")?.iter().map(|namespace| to_text(&namespace["name"]).to_owned()).collect();
        let mut stage = Self { kubectl, namespaces, agents, world: Vec::new() };
        stage.apply(&expand("world")?)?;
        stage.world = stage.read_world()?;
        Ok(stage)
    }

    fn read_world(&self) -> Result<Vec<Value>> {
        let mut world = self.list(&["nodes,namespaces"])?;
        world.extend(self.list(&["configmaps", "-n=kube-system", "--field-selector=metadata.name=cilium-config"])?);
        world.extend(self.list(&["services,endpointslices", "-n=default"])?);
        for namespace in &self.namespaces {
            let kubectl = self.kubectl.in_namespace(namespace);
            kubectl.run(&["wait", "pods", "--all", "--for=condition=Ready", "--timeout=300s"])?;
            kubectl.run(&[
                "wait",
                "endpointslices",
                "--all",
                "--for=jsonpath={.endpoints[0].conditions.ready}=true",
            ])?;
            world.extend(self.list(&["pods,services,endpointslices", "-n", namespace])?);
        }
        Ok(world)
    }

    /// Checks that every call works without policies, so that a timeout can only be a denial.
    pub(crate) fn check_without_policies(&self, cases: &[PolicyCase]) -> Result<()> {
        self.enforce(&[])?;
        let calls: BTreeSet<_> = cases.iter().flat_map(|case| case.calls.clone()).collect();
        for calls in Vec::from_iter(calls).chunks(30) {
            if let Some(call) = self.make_calls(calls)?.iter().find(|call| call.denied) {
                bail!("the call from {} to {} fails without any policy", call.from, call.to);
            }
        }
        Ok(())
    }

    /// Returns the case with its stored policies, and with the results that two successive rounds of calls had.
    pub(crate) fn run_case(&self, case: &PolicyCase) -> Result<PolicyCase> {
        let policies = self.enforce(&case.policies)?;
        let (mut last, mut changed) = (self.make_calls(&case.calls)?, BTreeSet::new());
        for _ in 0..4 {
            let calls = self.make_calls(&case.calls)?;
            if calls == last {
                return Ok(PolicyCase { seed: case.seed, policies, calls });
            }
            let differing = calls.iter().zip(&last).filter(|(call, earlier)| call != earlier);
            changed.extend(differing.map(|(call, _)| format!("{} to {}", call.from, call.to)));
            last = calls;
        }
        bail!("the results of these calls keep changing: {changed:?}")
    }

    /// Replaces the policies, and waits until all pods have them. Returns them with their status.
    fn enforce(&self, policies: &[Value]) -> Result<Vec<Value>> {
        self.delete_policies()?;
        if !policies.is_empty() {
            self.apply(policies)?;
        }
        cilium::wait_for_policies(&self.kubectl, &self.agents)
    }

    /// Makes all calls at once. Returns them with their addresses and results.
    fn make_calls(&self, calls: &[Connect]) -> Result<Vec<Connect>> {
        let by_client: Vec<_> = calls.chunk_by(|one, next| one.from == next.from).collect();
        let results = in_parallel(&by_client, |calls| {
            let from = &calls[0].from;
            let addresses = calls.iter().map(|call| self.resolve(&call.to)).collect::<Result<Vec<_>>>()?;
            let denials = match from.split_once('/') {
                Some((namespace, pod)) => self.connect_from_pod(namespace, pod, &addresses)?,
                None => in_parallel(&addresses, |address| connect_from_machine(address))?,
            };
            Ok(addresses.into_iter().zip(denials).map(|(to, denied)| Connect { from: from.clone(), to, denied }))
        })?;
        Ok(results.into_iter().flatten().collect())
    }

    /// Returns for each address whether the call timed out.
    fn connect_from_pod(&self, namespace: &str, pod: &str, addresses: &[String]) -> Result<Vec<bool>> {
        let script = format!(
            r#"for to; do echo "$to=$(echo x | timeout {TIMEOUT} nc ${{to%:*}} ${{to#*:}} 2>&1 | head -n 1)" & done; wait"#
        );
        let mut args = vec!["exec", "-n", namespace, pod, "--", "sh", "-c", &script, "sh"];
        args.extend(addresses.iter().map(String::as_str));
        let output = self.kubectl.run(&args)?;
        let is_denied = |to: &String| match output.lines().find_map(|line| line.strip_prefix(&format!("{to}="))) {
            Some(line) if line.starts_with(ANSWER) => Ok(false),
            Some("") => Ok(true),
            other => bail!("the call from {namespace}/{pod} to {to} ended with {other:?}"),
        };
        addresses.iter().map(is_denied).collect()
    }

    /// Replaces `@KIND:NAMESPACE/NAME@` with the object's address.
    fn resolve(&self, to: &str) -> Result<String> {
        let ["", kind, namespace, name, "", port] = to.split(['@', ':', '/']).collect::<Vec<_>>()[..] else {
            return Ok(to.to_owned());
        };
        let is_named = |object: &&Value| {
            object["kind"] == kind && object["metadata"]["namespace"] == namespace && object["metadata"]["name"] == name
        };
        let object = self.world.iter().find(is_named).with_context(|| format!("cannot find {to}"))?;
        let address = object["status"]["podIP"].as_str().or(object["spec"]["clusterIP"].as_str());
        Ok(format!("{}:{port}", address.with_context(|| format!("{to} has no address"))?))
    }

    fn apply(&self, objects: &[Value]) -> Result<()> {
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects }).to_string();
        // A server-side apply refuses unknown fields, so kubectl need not download the schemas.
        self.kubectl.run_with_input(&["apply", "--server-side", "--validate=false", "--filename=-"], &list).map(drop)
    }

    fn list(&self, args: &[&str]) -> Result<Vec<Value>> {
        let mut list: Value = serde_json::from_str(&self.kubectl.run(&[&["get", "-o=json"], args].concat())?)?;
        Ok(flatten([list["items"].take()]))
    }

    fn delete_policies(&self) -> Result<()> {
        self.kubectl.run(&["delete", POLICY_KINDS, "-A", "-l", POLICY_MARK, "--wait=false"]).map(drop)
    }
}

impl Drop for PolicyStage {
    fn drop(&mut self) {
        let mut delete = vec!["delete", "namespaces", "--timeout=120s"];
        delete.extend(self.namespaces.iter().map(String::as_str));
        if let Err(error) = self.delete_policies().and_then(|()| self.kubectl.run(&delete)) {
            eprintln!("cannot remove the policies and pods of the cases: {error:#}");
        }
    }
}

fn answer(client: &mut TcpStream) -> io::Result<()> {
    client.set_read_timeout(Some(Duration::from_secs(TIMEOUT)))?;
    client.read_exact(&mut [0; 2])?;
    client.write_all(ANSWER.as_bytes())
}

/// Returns whether the call timed out.
fn connect_from_machine(address: &str) -> Result<bool> {
    let timeout = Duration::from_secs(TIMEOUT);
    let result = TcpStream::connect_timeout(&address.parse()?, timeout).and_then(|mut server| {
        server.set_read_timeout(Some(timeout))?;
        server.write_all(b"x\n")?;
        server.read_exact(&mut [0; ANSWER.len()])
    });
    match result {
        Ok(()) => Ok(false),
        Err(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => Ok(true),
        Err(error) => bail!("the call from this machine to {address} ended with {error}"),
    }
}

fn in_parallel<'a, T: Sync, R: Send>(items: &'a [T], work: impl Fn(&'a T) -> Result<R> + Sync) -> Result<Vec<R>> {
    thread::scope(|scope| {
        let threads: Vec<_> = items.iter().map(|item| scope.spawn(|| work(item))).collect();
        threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a thread has panicked"))?).collect()
    })
}

fn to_text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
