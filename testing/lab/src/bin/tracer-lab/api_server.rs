//! `tracer-lab api-server`: runs a Kubernetes API until stdin closes. It reads a command from each line of stdin, and
//! answers with a JSON object on a line of stdout.

use std::fs;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tracer_lab::kubernetes::{
    ApiServer, ApiServerOptions, FaultProxy, ServiceAccount, SyntheticCluster, parse_objects, read_istio_crds,
    render_kubeconfig,
};

#[derive(Args)]
pub(super) struct ApiServerArgs {
    /// Apply these objects as an administrator
    #[arg(long, value_name = "FILE")]
    apply: Vec<PathBuf>,
    /// Write these objects directly to etcd
    #[arg(long, value_name = "FILE")]
    seed: Vec<PathBuf>,
    /// Write a kubeconfig for this ServiceAccount, and print its path
    #[arg(long, value_name = "NAMESPACE/NAME")]
    account: String,
    /// Create this many pods, and one Service for every five pods
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    pods: u32,
}

impl ApiServerArgs {
    pub(super) fn run(self) -> Result<bool> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(self.serve())
    }

    async fn serve(self) -> Result<bool> {
        let Self { apply, seed, account, pods } = self;
        let (namespace, name) = account.split_once('/').context("--account: expected NAMESPACE/NAME")?;
        let account = ServiceAccount::new(namespace, name);
        let synthetic = synthetic_cluster(pods);
        let mut server = ApiServer::start(ApiServerOptions::default()).await?;
        server.install(read_istio_crds()?).await?;
        for file in &apply {
            for object in read_objects(file)? {
                if let Some(namespace) = object["metadata"]["namespace"].as_str() {
                    let namespace =
                        json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": namespace } });
                    server.admin().apply(&namespace).await?;
                }
                server.admin().apply(&object).await?;
            }
        }
        let mut seeded = 0;
        for file in &seed {
            seeded += server.etcd().seed(read_objects(file)?).await?;
        }
        if pods > 0 {
            seeded += server.etcd().seed(synthetic.objects()).await?;
        }
        let proxy = FaultProxy::start(server.admin()).await?;
        let token = account.token(&server).await?;
        let file = |name: &str, url: &str, ca: bool| {
            let ca = ca.then(|| server.ca());
            let file = server.folder().join(name);
            let text = render_kubeconfig(url, ca.as_deref(), &format!("{{token: {token}}}"));
            fs::write(&file, text).with_context(|| format!("cannot write {}", file.display())).map(|()| file)
        };
        // Write two kubeconfigs. A client that uses the file `kubeconfig` connects directly to the API server. With the
        // file `counted`, it connects through `proxy`, which counts the client's requests and the bytes of the
        // responses.
        let (direct_file, counted_file) =
            (file("kubeconfig", &server.url(), true)?, file("counted", &proxy.url(), false)?);
        print_line(&json!({
            "kubeconfig": direct_file, "counted": counted_file, "seeded": seeded, "pids": server.pids(),
            "folder": server.folder(), "port": server.port(),
        }))?;
        let mut rounds = 0;
        let mut commands = BufReader::new(tokio::io::stdin()).lines();
        while let Some(line) = commands.next_line().await? {
            let words: Vec<&str> = line.split(' ').collect();
            let reply = match *words {
                ["bytes"] => json!({ "bytes": proxy.bytes(), "requests": proxy.requests().len() }),
                ["kill"] => {
                    server.kill();
                    json!({})
                }
                ["restart"] => {
                    server.restart().await?;
                    json!({})
                }
                ["catch-up"] => {
                    server.catch_up().await?;
                    json!({})
                }
                ["churn", rate, count] => {
                    rounds += 1;
                    churn_pods(&server, synthetic, rounds, rate.parse()?, count.parse()?).await?
                }
                ["put", file] => json!({ "put": server.etcd().seed(read_objects(&PathBuf::from(file))?).await? }),
                ["delete", file] => {
                    for object in read_objects(&PathBuf::from(file))? {
                        server.etcd().delete(&object).await?;
                    }
                    json!({})
                }
                _ => bail!(
                    "{line:?}: expected bytes, kill, restart, catch-up, churn RATE COUNT, put FILE or delete FILE"
                ),
            };
            print_line(&reply)?;
        }
        Ok(true)
    }
}

/// Chooses how many Services, nodes and namespaces a cluster with this many pods has.
fn synthetic_cluster(pods: u32) -> SyntheticCluster {
    let services = (pods / 5).max(1);
    SyntheticCluster {
        pods,
        services,
        headless: services / 4,
        nodes: (pods / 100).max(1),
        namespaces: (pods / 500).clamp(1, 200),
    }
}

/// Changes `count` pods, about `rate` of them per second. A `rate` below 20 counts as 20. Each change sets the label
/// `version` of a pod. The label's value contains `round`, so it differs from the values that earlier rounds have set.
async fn churn_pods(
    server: &ApiServer,
    synthetic: SyntheticCluster,
    round: u32,
    rate: u32,
    count: u32,
) -> Result<Value> {
    ensure!(synthetic.pods > 0, "cannot change pods, because the cluster has none; start api-server with --pods");
    // Each second is divided into slices of 50 ms, and one batch of changes is written in each slice. 50 ms is short
    // enough for an even rate, and long enough for the timer's resolution.
    let slices = 20;
    let mut ticks = tokio::time::interval(Duration::from_secs(1) / slices);
    for (slice, first) in (0..count).step_by((rate / slices).max(1) as usize).enumerate() {
        ticks.tick().await;
        let last = (first + (rate / slices).max(1)).min(count);
        let changed = (first..last).map(|number| {
            let mut pod = synthetic.pod(number % synthetic.pods);
            pod["metadata"]["labels"]["version"] = json!(format!("v{round}.{slice}"));
            pod
        });
        server.etcd().seed(changed).await?;
    }
    Ok(json!({ "changed": count }))
}

fn read_objects(file: &PathBuf) -> Result<Vec<Value>> {
    let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    parse_objects(&text).with_context(|| format!("{} is not YAML", file.display()))
}

fn print_line(line: &Value) -> Result<()> {
    let mut stdout = io::stdout().lock();
    writeln!(stdout, "{line}")?;
    Ok(stdout.flush()?)
}
