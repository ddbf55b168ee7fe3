//! Prints the pods, the reports and the changes behind some names, in the cluster of `KUBECONFIG`:
//!
//! ```text
//! cargo run -p tracer-kube --example read_proxy -- shop/gateway shop/web host=shop.example \
//!     service=web.shop.svc.cluster.local change=Deployment/shop/web
//! ```

use jiff::{SignedDuration, Timestamp};
use std::time::Duration;
use tracer_kube::proxies::{ChangedObject, ProxyReader};
use tracer_kube::watch::{ApiTarget, ConnectError};
use tracer_proxy::{ProxyPod, ProxyQuestion, ProxyReport};

const PATIENCE: Duration = Duration::from_secs(2);
const SHOWN_ENTRIES: usize = 3;

#[tokio::main]
async fn main() -> Result<(), ConnectError> {
    #[expect(clippy::disallowed_methods, reason = "an example has no `cli`")]
    let args: Vec<String> = std::env::args().skip(1).collect();
    let values = |key: &'static str| args.iter().filter_map(move |arg| arg.strip_prefix(key));
    let names: Vec<_> = args.iter().filter(|arg| !arg.contains('=')).filter_map(|arg| arg.split_once('/')).collect();
    let reader = ProxyReader::open(&ApiTarget::Kubeconfig { file: None, context: None }).await?;

    let start = Timestamp::now();
    let found = reader.list_proxy_pods(&names, PATIENCE).await;
    println!("pods: {found:?}");
    let ask = |(namespace, pod, program): (&str, &str, _)| ProxyQuestion {
        namespace: namespace.to_owned(),
        pod: pod.to_owned(),
        program,
        since: start - SignedDuration::from_mins(15),
        until: None,
        reads_log: true,
        reads_counters: true,
        hosts: values("host=").map(str::to_owned).collect(),
        scheme: None,
        services: values("service=").map(str::to_owned).collect(),
    };
    let questions: Vec<_> = found.iter().flatten().flatten().filter_map(ProxyPod::proxy).map(ask).collect();
    let reports = reader.read(&questions, PATIENCE).await;
    println!("time: {:#}", Timestamp::now().duration_since(start));
    reports.into_iter().for_each(print_report);

    for object in values("change=") {
        if let [kind, namespace, name] = object.split('/').collect::<Vec<_>>()[..] {
            println!("{object}: {:?}", reader.read_changes(&[ChangedObject { kind, namespace, name }], PATIENCE).await);
        }
    }
    Ok(())
}

fn print_report(ProxyReport { namespace, pod, started, log, counters, state }: ProxyReport) {
    println!("\n{namespace}/{pod}, started {started:?}");
    match log {
        Some(Ok(log)) => {
            let (entries, since, unread) = (log.entries.len(), log.covered_since, log.unread_lines);
            println!("  log: {entries} entries, covered since {since:?}, {unread} unread lines");
            for entry in &log.entries[entries.saturating_sub(SHOWN_ENTRIES)..] {
                println!("  entry: {entry:?}");
            }
        }
        log => println!("  log: {log:?}"),
    }
    println!("  counters: {counters:?}");
    match state {
        Ok(state) => {
            println!("  istiod: {:?}, last update {:?}", state.control_plane, state.last_update);
            println!("  refused: {:?}\n  refused earlier: {:?}", state.refused, state.refused_earlier);
            println!("  warming: {:?}, incomplete: {:?}", state.warming, state.incomplete);
            println!("  services: {:?}\n  hosts: {:?}", state.services, state.hosts);
            println!("  certificates: {:?}", state.certificates);
        }
        Err(error) => println!("  state: {error:?}"),
    }
}
