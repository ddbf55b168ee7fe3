//! `cargo xtask bench gateway`: what a busy ingress gateway costs the daemon.
//!
//! `tracer-lab keep-alive` stands in for the clients, the gateway and its backend, so that one core can carry the load.
//! The daemon sees both sockets of each connection, which is more than it sees of a client outside the cluster.

use std::fmt::Write;
use std::path::PathBuf;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow};
use serde_json::Value;
use tracer_harness::processes::{Daemon, pause};
use tracer_harness::workspace::{Profile, Workspace};

use crate::cpu_time::{ProgramStatistics, read_cpu_time, read_packet_time};
use crate::environment::{BenchEnvironment, FIRST_POD, read_seconds};
use crate::report::{BenchReport, Bound, Figure};

const GATEWAY: &str = "10.177.0.99";
/// The first of the clients' addresses, and their number. No pod has one of them.
const CLIENTS: [&str; 2] = ["10.177.0.100", "150"];
const RATE: u32 = 5000;
const CONNECTIONS: u32 = 10_000;
/// The number of processes for the clients' connections. Each connection takes two files of its process.
const PROCESSES: u32 = 2;
/// The number of hosts with a VirtualService.
const HOSTS: u32 = 100;
/// The number of half seconds in which the daemon reports a failure.
const REPORT_PAUSES: u32 = 20;

#[derive(clap::Args)]
pub(crate) struct GatewayBenchArgs {
    /// Send the requests of each case for this many seconds
    #[arg(long, default_value_t = 20)]
    seconds: u32,
    /// Use the debug build, to test the benchmark itself
    #[arg(long)]
    debug: bool,
    /// Write all values to this file
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// One kind of traffic at the gateway.
struct GatewayLoad {
    name: &'static str,
    /// The number of different hosts that the clients ask for.
    hosts: u32,
    /// The status of all requests but the first of each connection.
    status: u16,
}

const LOADS: [GatewayLoad; 3] = [
    GatewayLoad { name: "all requests work", hosts: HOSTS, status: 200 },
    GatewayLoad { name: "the gateway answers 503", hosts: HOSTS, status: 503 },
    GatewayLoad { name: "404, with a made-up host on each connection", hosts: CONNECTIONS, status: 404 },
];

/// Runs the benchmark. Returns whether every figure meets its bound.
pub(crate) fn run_gateway_bench(workspace: &Workspace, args: &GatewayBenchArgs) -> Result<bool> {
    let profile = if args.debug { Profile::Dev } else { Profile::Release };
    let environment = BenchEnvironment::build(workspace, "bench-gateway", profile)?.with_pods()?;
    let pods = fs::read_to_string(&environment.facts).context("cannot read the pods")?;
    fs::write(&environment.facts, pods + &gateway_manifests()).context("cannot write the gateway")?;
    let _statistics = ProgramStatistics::enable()?;
    let mut report = BenchReport::default();
    for load in &LOADS {
        eprintln!("{}", load.name);
        measure_load(&environment, load, args.seconds, &mut report)?;
    }
    println!("\n{}", report.markdown());
    if let Some(file) = &args.json {
        report.write_json(file)?;
    }
    Ok(report.meets_bounds())
}

/// Measures a new daemon. Its time includes the opening and the closing of the connections.
fn measure_load(
    environment: &BenchEnvironment,
    load: &GatewayLoad,
    seconds: u32,
    report: &mut BenchReport,
) -> Result<()> {
    let journal = environment.folder.join("flows.jsonl");
    let daemon = environment.start_daemon(&["--scope", "all"])?;
    let before = read_cpu_time(daemon.pid())?;
    let wall = send_requests(environment, load, seconds)?;
    (0..REPORT_PAUSES).for_each(|_| pause());
    let share = |time: f64| Figure::new([time / wall * 100.0]);
    let cpu = read_cpu_time(daemon.pid())?.saturating_sub(before).as_secs_f64();
    let (name, sent) = (load.name, f64::from(RATE * seconds));
    let rate = Bound::AtLeast(0.99 * f64::from(RATE));
    report.add_with_bound(format!("{name}: rate"), "requests/s", Figure::new([sent / wall]), rate);
    report.add_with_bound("load of the daemon", "% of a core", share(cpu), Bound::AtMost(10.0));
    report.add("load of its programs on packets", "% of a core", share(read_packet_time(daemon.pid())? as f64 / 1e9));
    report.add("memory of the daemon", "MB", Figure::new([daemon.rss_anon()? as f64 / 1e6]));
    let failed = if load.status < 400 { 0.0 } else { sent };
    let error = Figure::new([(count_gateway_failures(&daemon)? - failed).abs()]);
    report.add_with_bound("error of the count of the gateway's failures", "requests", error, Bound::AtMost(0.0));
    drop(daemon);
    let size = fs::metadata(&journal).context("the daemon wrote no journal")?.len();
    report.add("size of the journal", "MB", Figure::new([size as f64 / 1e6]));
    Ok(())
}

/// Sends the clients' requests, and the gateway's own ones if it forwards them. Returns the seconds that they took.
fn send_requests(environment: &BenchEnvironment, load: &GatewayLoad, seconds: u32) -> Result<f64> {
    let [first_client, clients] = CLIENTS;
    let paced = |rate: u32| format!("keep-alive --rate {rate} --requests {}", rate * seconds);
    let to_gateway = format!(
        "{} --client {first_client} --clients {clients} --server {GATEWAY} --port 8080 --connections {} --gateway-hosts {} \
         --status {}",
        paced(RATE / PROCESSES),
        CONNECTIONS / PROCESSES,
        load.hosts,
        load.status,
    );
    let to_backend = format!("{} --client {GATEWAY} --server {FIRST_POD} --port 8080 --connections 100", paced(RATE));
    let commands = (0..PROCESSES).map(|_| &to_gateway).chain((load.status < 400).then_some(&to_backend));
    thread::scope(|scope| {
        let run = |command: &String| environment.run_lab(&command.split_whitespace().collect::<Vec<_>>());
        let running: Vec<_> = commands.map(|command| scope.spawn(move || run(command))).collect();
        running.into_iter().try_fold(0.0, |longest: f64, thread| {
            let output: Value = thread.join().map_err(|_| anyhow!("the thread of the requests panicked"))??;
            Ok(longest.max(read_seconds(&output, "wall")?))
        })
    })
}

/// Returns the number of failed requests that the metrics have with a flag of Envoy.
fn count_gateway_failures(daemon: &Daemon) -> Result<f64> {
    let metrics = daemon.metrics()?;
    let series = metrics.lines().filter(|line| line.starts_with("meshtracer_failures_total"));
    let flagged = series.filter(|line| line.contains(r#""UH""#) || line.contains(r#""NR""#));
    Ok(flagged.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

/// Returns the gateway's pod, its Gateway, a backend, and a VirtualService with ten routes for each host.
fn gateway_manifests() -> String {
    let mut text = format!(
        "---\napiVersion: v1\nkind: Pod\nmetadata: {{name: gateway, namespace: bench, uid: gateway, labels: {{istio: bench}}}}\n\
         spec: {{nodeName: node-1, containers: [{{name: istio-proxy, args: [proxy, router]}}]}}\n\
         status: {{phase: Running, podIP: {GATEWAY}, podIPs: [{{ip: {GATEWAY}}}]}}\n\
         ---\napiVersion: networking.istio.io/v1\nkind: Gateway\nmetadata: {{name: public, namespace: bench}}\n\
         spec: {{selector: {{istio: bench}}, servers: [{{port: {{number: 8080, name: http, protocol: HTTP}}, hosts: ['*']}}]}}\n\
         ---\napiVersion: v1\nkind: Service\nmetadata: {{name: web, namespace: bench}}\n\
         spec: {{clusterIP: 10.96.0.1, ports: [{{name: http, port: 8080}}]}}\n\
         ---\napiVersion: discovery.k8s.io/v1\nkind: EndpointSlice\naddressType: IPv4\n\
         metadata: {{name: web, namespace: bench, labels: {{kubernetes.io/service-name: web}}}}\n\
         ports: [{{name: http, port: 8080}}]\nendpoints: [{{addresses: [{FIRST_POD}], conditions: {{ready: true}}}}]\n"
    );
    let route =
        |number| format!("{{match: [{{uri: {{prefix: /{number}}}}}], route: [{{destination: {{host: web}}}}]}}");
    let routes = (0..10).map(route).collect::<Vec<_>>().join(", ");
    for host in 0..HOSTS {
        // Writing into a String cannot fail.
        let _ = writeln!(
            text,
            "---\napiVersion: networking.istio.io/v1\nkind: VirtualService\nmetadata: {{name: site-{host}, namespace: bench}}\n\
             spec: {{hosts: [site-{host}.example], gateways: [public], http: [{routes}]}}"
        );
    }
    text
}
