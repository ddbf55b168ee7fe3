//! Makes the whole mesh STRICT with the policies that `mesh-tracer impact --strict` proposes. Meanwhile, clients repeat
//! all calls that worked before. None of these calls may fail even once.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::{Context, Result, anyhow, bail};
use serde_json::Value;
use tracer_harness::processes::pause;
use tracer_harness::shell;

use super::{Addresses, ExpectedCall, find_access_log, is_success, make_calls, read_records};
use crate::mesh::IstioMesh;

/// A plaintext call, in the format of `calls.txt`, that shows when the new policies have reached the proxies. `impact`
/// proposes exceptions from STRICT only for calls that mesh-tracer has seen. The test makes this call only after
/// `impact` has run, so the call gets no exception. It therefore fails as soon as the policies are in effect.
const UNSEEN_CALL: &str = "strict  monitoring/prometheus  search/es-0:9300  tcp  reset  rejected";
/// The maximum number of polls until istiod has updated every proxy. The pause between two polls is half a second.
const MAX_POLLS: u32 = 40;
/// The drain time of a proxy (Envoy's `--drain-time-s`). After a change of its configuration, a proxy drains its old
/// connections: within this time, it closes those that were open before the change.
const REPLACEMENT_SECONDS: f64 = 45.0;
/// How often a client repeats its calls in one `kubectl exec`, which takes seconds to start on a busy machine. A proxy
/// has a pool for each worker and endpoint, and each pool must be used during a drain.
const REPEATS: usize = 8;

/// Makes the mesh PERMISSIVE, and then applies the policies that `impact --strict` proposes. Returns the number of
/// calls that work both before and after the policies are applied. Returns `Ok(Err(message))` if some calls failed, or
/// if `impact` proposes no policies.
pub(super) fn check_strict_plan(
    mesh: &IstioMesh<'_>,
    calls: &[ExpectedCall],
    addresses: &Addresses,
) -> Result<Result<usize, String>> {
    let permissive = r#"{"spec":{"mtls":{"mode":"PERMISSIVE"}}}"#;
    let root = mesh.installation.namespace();
    mesh.kubectl.run(&["patch", "peerauthentication/default", "-n", root, "--type=merge", "-p", permissive])?;
    let working = wait_for_plaintext(mesh, calls, addresses)?;
    // Ignore the exit status: it is 1 if the policies need exceptions.
    let output = mesh.client()?.args(["impact", "-A", "--strict", "-o", "json"]).output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let answer: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("`impact` has no answer: {errors}"))?;
    let commands = answer["mesh"]["commands"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let commands: Vec<&str> = commands.collect();
    if commands.is_empty() {
        return Ok(Err(format!("impact proposes no policies: {}", answer["mesh"])));
    }
    let working: Vec<&ExpectedCall> = calls.iter().filter(|call| working.contains(&call.id)).collect();
    // Envoy 1.40 may lose a request that arrives on an idle connection during the last second of a drain (see
    // `REPLACEMENT_SECONDS`). The proxies may be draining now, because the earlier tests changed the configuration.
    // These tests also left idle connections. So the first `call_during` below only waits until that drain is over, and
    // its failed calls are ignored.
    //
    // The second `call_during` applies the policies and counts failures. The policies start another drain, but no
    // connection is idle this time, because the clients call without a pause.
    let repeated = working.repeat(REPEATS);
    call_during(mesh, &repeated, addresses, || {
        wait_for_replacement();
        Ok(())
    })?;
    let failed = call_during(mesh, &repeated, addresses, || {
        // Each call opens a new connection, so the test keeps the clients' pods.
        for command in commands.iter().filter(|command| !command.starts_with("kubectl rollout restart ")) {
            mesh.kubectl.paste(command).with_context(|| format!("cannot apply a proposed policy: {command}"))?;
        }
        wait_for_strict(mesh, addresses).with_context(|| format!("after these policies: {commands:?}"))?;
        wait_for_replacement();
        Ok(())
    })?;
    Ok(if failed.is_empty() { Ok(working.len()) } else { Err(format!("these calls failed: {}", failed.join(", "))) })
}

/// Repeats the calls until `action` returns, with one thread for each client. Returns a description of each failed
/// call.
pub(super) fn call_during(
    mesh: &IstioMesh<'_>,
    calls: &[&ExpectedCall],
    addresses: &Addresses,
    action: impl FnOnce() -> Result<()>,
) -> Result<Vec<String>> {
    let has_ended = AtomicBool::new(false);
    let clients: BTreeSet<&str> = calls.iter().map(|call| &*call.from).collect();
    thread::scope(|threads| {
        let repeat_calls = |client| {
            let calls: Vec<&ExpectedCall> = calls.iter().copied().filter(|call| call.from == client).collect();
            let mut failed = Vec::new();
            while !has_ended.load(Ordering::Relaxed) {
                failed.extend(find_failed(mesh, &calls, addresses)?);
            }
            Ok::<_, anyhow::Error>(failed)
        };
        let clients: Vec<_> = clients.iter().map(|client| threads.spawn(move || repeat_calls(*client))).collect();
        let result = action();
        has_ended.store(true, Ordering::Relaxed);
        let mut failed = Vec::new();
        for client in clients {
            failed.extend(client.join().map_err(|_| anyhow!("the thread of a client panicked"))??);
        }
        result.map(|()| failed)
    })
}

/// Makes the calls once. Returns a description of each failed call, with its line in the access log.
fn find_failed(mesh: &IstioMesh<'_>, calls: &[&ExpectedCall], addresses: &Addresses) -> Result<Vec<String>> {
    let answers = make_calls(mesh, calls, addresses)?;
    let (mut failed, mut seen) = (Vec::new(), BTreeSet::new());
    for call in calls.iter().filter(|call| seen.insert(&call.id)) {
        let answer = answers.get(&call.id).with_context(|| format!("the client has no result for {}", call.id))?;
        if !is_success(&answer.got) {
            let log = find_access_log(mesh, call, answer, addresses)?;
            failed.push(format!("{} got {} ({})", call.id, answer.got, log.as_deref().unwrap_or("no access log")));
        }
    }
    Ok(failed)
}

fn wait_for_replacement() {
    let elapsed = shell::start_stopwatch();
    while elapsed() < REPLACEMENT_SECONDS {
        pause();
    }
}

/// Waits until the proxies accept plaintext, and mesh-tracer has a record of each call. Returns the IDs of the calls
/// that work.
fn wait_for_plaintext(mesh: &IstioMesh<'_>, calls: &[ExpectedCall], addresses: &Addresses) -> Result<BTreeSet<String>> {
    let calls: Vec<&ExpectedCall> = calls.iter().collect();
    let refused = calls.iter().filter(|call| call.sends.starts_with("http") && call.is_plaintext_to_strict());
    let refused: BTreeSet<String> = refused.map(|call| call.id.clone()).collect();
    for _ in 0..MAX_POLLS {
        let answers = make_calls(mesh, &calls, addresses)?;
        let is_working = |id: &String| answers.get(id).is_some_and(|answer| is_success(&answer.got));
        if refused.iter().all(is_working) {
            read_records(mesh, &answers)?;
            return Ok(answers.keys().filter(|id| is_working(id)).cloned().collect());
        }
        pause();
    }
    bail!("plaintext is still refused in PERMISSIVE mode")
}

/// Waits until `UNSEEN_CALL` fails. That failure shows that the new policies have reached the proxies.
fn wait_for_strict(mesh: &IstioMesh<'_>, addresses: &Addresses) -> Result<()> {
    let unseen = ExpectedCall::parse(UNSEEN_CALL).context("UNSEEN_CALL lacks a column")?;
    for _ in 0..MAX_POLLS {
        if !find_failed(mesh, &[&unseen], addresses)?.is_empty() {
            return Ok(());
        }
        pause();
    }
    bail!("the mesh still accepts plaintext")
}
