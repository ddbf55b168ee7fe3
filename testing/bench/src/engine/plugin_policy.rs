//! `cargo xtask bench plugin-policy`: the cost of 10,000 policies of a plugin, beside NetworkPolicies with the same rules.

use std::io::Write;
use std::path::PathBuf;

use anyhow::Result;
use serde_json::{Value, json};
use tracer_harness::workspace::{Profile, Workspace};

use super::network_policy::{POLICIES, measure_explain, policy};
use super::{ExplainBench, TCP_PORT};
use crate::report::{BenchReport, Bound, Figure};

#[derive(clap::Args)]
pub(crate) struct PluginBenchArgs {
    /// Measure the mesh-tracer in this folder, such as that of the image [default: a new build]
    #[arg(long, value_name = "FOLDER")]
    programs: Option<PathBuf>,
    /// Repeat each comparison this many times
    #[arg(long, default_value_t = 9)]
    rounds: usize,
}

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_plugin_bench(workspace: &Workspace, args: &PluginBenchArgs) -> Result<bool> {
    let programs = match &args.programs {
        Some(folder) => folder.canonicalize()?,
        None => workspace.build_programs(Profile::Release, &["mesh-tracer"])?,
    };
    let bench = ExplainBench::prepare(&workspace.target_folder()?)?;
    let (names, writers) = (["NetworkPolicies", "Cilium", "Calico"], [policy, cilium_policy, calico_policy]);
    let mut results: [Vec<[f64; 2]>; 3] = Default::default();
    for kind in (0..args.rounds).flat_map(|round| (0..3).map(move |turn| (round + turn) % 3)) {
        bench.write("policies.json", |out| {
            (0..POLICIES).try_for_each(|number| writeln!(out, "{}\n---", writers[kind](number)))
        })?;
        results[kind].push(measure_explain(&bench, &programs)?);
    }
    let mut report = BenchReport::default();
    for (column, (figure, unit)) in [("with reading the facts", "s"), ("for each call", "us")].into_iter().enumerate() {
        let values = results.each_ref().map(|rounds| rounds.iter().map(|round| round[column]).collect::<Vec<_>>());
        report.add(format!("explain --batch, {figure}: {}", names[0]), unit, Figure::new(values[0].clone()));
        for (name, own) in names.iter().zip(&values).skip(1) {
            let ratio = Figure::from_pairs(own, &values[0], |own, plain| own / plain);
            report.add_with_bound(format!("{name}, as a ratio"), "", ratio, Bound::AtMost(1.0));
        }
    }
    println!("\n{}", report.markdown());
    Ok(report.meets_bounds())
}

fn cilium_policy(service: u32) -> Value {
    let app = |service: u32| json!({"matchLabels": {"app": format!("app-{service}")}});
    let all = json!({"matchExpressions": [{"key": "io.kubernetes.pod.namespace", "operator": "Exists"}]});
    let port = |port: &str, protocol: &str| json!({"port": port, "protocol": protocol});
    let http = json!([{"ports": [port("8080", "TCP")]}]);
    let tcp = json!([{"ports": [port("15012", "TCP"), port(&TCP_PORT.to_string(), "TCP")]}]);
    json!({"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": policy(service)["metadata"],
           "spec": {"endpointSelector": app(service),
                    "ingress": [{"fromEndpoints": [app(service + 1)], "toPorts": http},
                                {"fromEndpoints": [all], "toPorts": tcp}],
                    "egress": [{"toPorts": [{"ports": [port("53", "UDP")]}]},
                               {"toEndpoints": [app(service + 1)], "toPorts": http},
                               {"toEndpoints": [all], "toPorts": tcp}]}})
}

fn calico_policy(service: u32) -> Value {
    let app = |service: u32| format!("app == 'app-{service}'");
    let rule = |side: &str, peer: Value, ports: Value| {
        let mut rule = json!({"action": "Allow", "protocol": "TCP", side: peer});
        rule["destination"]["ports"] = ports;
        rule
    };
    let http = |side| rule(side, json!({"selector": app(service + 1)}), json!([8080]));
    let tcp = |side| rule(side, json!({"namespaceSelector": "all()"}), json!([15012, TCP_PORT]));
    let dns = json!({"action": "Allow", "protocol": "UDP", "destination": {"ports": [53]}});
    json!({"apiVersion": "crd.projectcalico.org/v1", "kind": "NetworkPolicy", "metadata": policy(service)["metadata"],
           "spec": {"selector": app(service), "types": ["Ingress", "Egress"], "ingress": [http("source"), tcp("source")],
                    "egress": [dns, http("destination"), tcp("destination")]}})
}
