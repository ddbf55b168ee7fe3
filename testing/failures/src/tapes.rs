//! Cuts a small tape for each scenario out of the tapes of the nodes.
//!
//! The cut selects whole lines and never changes one, so it also keeps kinds of input that this program does not know.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::{TestCluster, create_empty_folder};

const ZSTD_LEVEL: i32 = 12;
/// The maximum size in bytes of a tape in the repository.
const MAX_KEPT_SIZE: u64 = 150_000;

/// The part of the nodes' tapes that concerns some namespaces during some time.
pub struct TapePart {
    /// The folder for the cut tapes, below the output folder.
    pub name: String,
    pub namespaces: Vec<String>,
    /// The number of the daemons' life, as in `TestCluster::restart_daemons`.
    pub life: usize,
    /// The time on the kernel's clock, in nanoseconds.
    pub time: RangeInclusive<u64>,
}

/// One input of a tape.
struct InputLine<'t> {
    text: &'t str,
    kind: &'t str,
    /// The time on the kernel's clock. An input without a time has that of the input before it.
    at: u64,
}

/// Returns the nodes of the scenarios, each with the file name of its cut tapes.
fn nodes_and_files<'c>(cluster: &'c TestCluster<'_>) -> Vec<(&'c str, &'static str)> {
    if cluster.client_node == cluster.server_node {
        vec![(&cluster.client_node, "node.tape")]
    } else {
        vec![(&cluster.client_node, "client-node.tape"), (&cluster.server_node, "server-node.tape")]
    }
}

/// Writes the cut tapes to the folders of the scenarios.
pub fn cut_tapes(cluster: &TestCluster<'_>, parts: &[TapePart]) -> Result<()> {
    let lives: BTreeSet<_> = parts.iter().map(|part| part.life).collect();
    lives.into_iter().try_for_each(|life| cut_life(cluster, parts, life))
}

fn cut_life(cluster: &TestCluster<'_>, parts: &[TapePart], life: usize) -> Result<()> {
    for (node, file) in nodes_and_files(cluster) {
        let tape = read_tape(&cluster.tapes().join(format!("{node}-{life}.tape")))?;
        let (header, inputs) = tape.split_once('\n').context("a tape has no header")?;
        let inputs = parse_inputs(inputs);
        for part in parts.iter().filter(|part| part.life == life) {
            let mut kept = select_inputs(&inputs, part, &cluster.suffix);
            remove_other_nodes(&mut kept, node);
            let end = json!({ "end": { "inputs": kept.len() } });
            let text = format!("{header}\n{}\n{end}\n", kept.join("\n"));
            let path = cluster.out.join(&part.name).join(file);
            fs::write(&path, zstd::encode_all(text.as_bytes(), ZSTD_LEVEL)?)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
    }
    Ok(())
}

/// Copies the cut tapes, and the file `extra` beside them, to the folder `data` of the repository.
pub fn keep_tapes(cluster: &TestCluster<'_>, parts: &[TapePart], data: &str, extra: &str) -> Result<()> {
    let files: Vec<_> = nodes_and_files(cluster).into_iter().map(|(_, file)| file).collect();
    let mut too_large = Vec::new();
    for TapePart { name, .. } in parts {
        let folder = cluster.workspace.root().join(data).join(name);
        create_empty_folder(&folder)?;
        for file in files.iter().chain([&extra]) {
            let size = fs::copy(cluster.out.join(name).join(file), folder.join(file));
            if size.with_context(|| format!("cannot copy {name}/{file}"))? > MAX_KEPT_SIZE {
                too_large.push(format!("{name}/{file}"));
            }
        }
    }
    ensure!(too_large.is_empty(), "{too_large:?} exceed {MAX_KEPT_SIZE} bytes; try a shorter run");
    Ok(())
}

fn read_tape(path: &Path) -> Result<String> {
    let mut text = String::new();
    let read = File::open(path).and_then(zstd::Decoder::new).and_then(|mut tape| tape.read_to_string(&mut text));
    read.map(|_| text).with_context(|| format!("cannot read {}", path.display()))
}

fn parse_inputs(inputs: &str) -> Vec<InputLine<'_>> {
    let mut at = 0;
    let parse = |text| {
        let (kind, rest) = str::strip_prefix(text, "{\"")?.split_once("\":")?;
        let digits = rest.trim_start_matches("{\"at\":").split([',', '}']).next()?;
        at = digits.parse().unwrap_or(at);
        (kind != "end").then_some(InputLine { text, kind, at })
    };
    inputs.lines().filter_map(parse).collect()
}

/// Returns the inputs of one scenario: the kernel's events of its pods, the ticks of its time, and the objects of its
/// namespace and of the installation. The namespaces of all scenarios end with `suffix`.
fn select_inputs<'t>(inputs: &[InputLine<'t>], part: &TapePart, suffix: &str) -> Vec<&'t str> {
    let namespaces: Vec<_> = part.namespaces.iter().map(|namespace| format!("\"{namespace}\"")).collect();
    let has_namespace = |text: &str| namespaces.iter().any(|namespace| text.contains(namespace));
    let so_far = || inputs.iter().filter(|input| input.at <= *part.time.end());
    let own_objects = so_far().filter(|input| input.kind == "cluster" && has_namespace(input.text));
    let addresses: BTreeSet<_> = own_objects.filter_map(|input| pod_address(input.text)).collect();
    let is_kept = |input: &&InputLine<'_>| match input.kind {
        "cluster" => has_namespace(input.text) || !input.text.contains(suffix) && is_shared(input.text),
        "clock" => true,
        // A daemon names each cgroup only once. Without the node's own, the kubelet's health checks would have no owner.
        "cgroup-owner" if !input.text.contains("\"pod\":\"") => true,
        _ if !part.time.contains(&input.at) => false,
        _ => {
            // All addresses of the lab are in 10.0.0.0/8. An input without one, such as a tick, concerns all scenarios.
            let strings = input.text.split('"').map(|text| text.trim_start_matches("[::ffff:"));
            let mut named = strings.filter(|text| text.starts_with("10.")).peekable();
            let is_own = |text: &str| text.split([':', ']']).next().is_some_and(|ip| addresses.contains(ip));
            if named.peek().is_some() { named.any(is_own) } else { !is_loopback(input.text) }
        }
    };
    so_far().filter(is_kept).map(|input| input.text).collect()
}

/// Returns whether an input about the cluster concerns no namespace, or one of the installation.
fn is_shared(line: &str) -> bool {
    const SHARED: [&str; 4] = ["default", "istio-system", "kube-system", "mesh-tracer"];
    let namespace = read_field(line, "\"namespace\":");
    namespace.is_none_or(|namespace| SHARED.contains(&namespace.trim_matches('"')))
}

/// Returns whether an input concerns a connection within a pod. Applications call 127.0.0.6 when they mean a peer.
fn is_loopback(line: &str) -> bool {
    line.contains("\"remote\":\"127.") && !line.contains("\"remote\":\"127.0.0.6:")
}

/// Removes the events that happened in the pods of other nodes. The lab's nodes share a kernel, so a daemon also sees the
/// far end of a connection between two nodes. On a real cluster, it does not.
fn remove_other_nodes(lines: &mut Vec<&str>, node: &str) {
    let own_range = format!("10.244.{}.", node.trim_start_matches("node"));
    let is_foreign = |line: &&&str| {
        let local = read_field(line, "\"local\":").unwrap_or_default();
        local.contains("10.244.") && !local.contains(&own_range)
    };
    let netns = |line: &str| read_field(line, "\"netns\":").map(str::to_owned);
    let foreign: BTreeSet<_> = lines.iter().filter(is_foreign).filter_map(|line| netns(line)).collect();
    lines.retain(|line| netns(line).is_none_or(|netns| !foreign.contains(&netns)));
}

/// Returns the JSON text of the number or string that follows `key`.
fn read_field<'t>(line: &'t str, key: &str) -> Option<&'t str> {
    line.split_once(key)?.1.split([',', '}']).next()
}

fn pod_address(line: &str) -> Option<String> {
    let line: Value = serde_json::from_str(line).ok()?;
    let status = &line["cluster"]["event"]["applied"]["status"];
    status["podIP"].as_str().or(status["podIPs"][0]["ip"].as_str()).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_the_far_end_of_a_connection() {
        let near = r#"{"socket":{"local":"10.244.1.2:4000","remote":"10.244.2.2:80","netns":1}}"#;
        let far = r#"{"socket":{"local":"10.244.2.2:80","remote":"10.244.1.2:4000","netns":2}}"#;
        let mut lines = vec![near, far, r#"{"dropped":{"netns":2}}"#, r#"{"tick":2}"#];
        remove_other_nodes(&mut lines, "node1");
        assert_eq!(lines, [near, r#"{"tick":2}"#]);
    }

    #[test]
    fn keeps_only_the_inputs_of_one_scenario() {
        let pod = |namespace: &str, ip: &str| {
            let pod = json!({ "metadata": { "namespace": namespace }, "status": { "podIP": ip } });
            json!({ "cluster": { "at": 20, "event": { "applied": pod } } }).to_string()
        };
        let socket = |at: u64, local: &str| json!({ "socket": { "at": at, "local": local } }).to_string();
        let lines = [
            (true, r#"{"cluster":{"at":1,"event":{"synced":"Pod"}}}"#.to_owned()),
            (false, r#"{"tick":2}"#.to_owned()),
            (true, pod("race-run1", "10.244.1.2")),
            (false, pod("other-race-run1", "10.244.1.23")),
            (true, socket(21, "10.244.1.2:80")),
            (false, socket(22, "10.244.1.23:80")),
            (true, r#"{"tick":23}"#.to_owned()),
            (false, socket(31, "10.244.1.2:80")),
            (false, r#"{"end":{"inputs":8}}"#.to_owned()),
        ];
        let tape = lines.iter().map(|(_, line)| &**line).collect::<Vec<_>>().join("\n");
        let part = TapePart { name: "race".into(), namespaces: vec!["race-run1".into()], life: 0, time: 10..=30 };
        let expected: Vec<_> = lines.iter().filter(|(is_kept, _)| *is_kept).map(|(_, line)| &**line).collect();
        assert_eq!(select_inputs(&parse_inputs(&tape), &part, "-run1"), expected);
    }
}
