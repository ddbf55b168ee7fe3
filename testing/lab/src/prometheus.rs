//! Runs a real Prometheus (2.42 from Debian 12), which scrapes one target. Dropping [`Prometheus`] stops it.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::clock;

/// The folder in which `cargo xtask setup` installs Prometheus.
const INSTALLED: &str = "../../.setup/prometheus";

/// Nanoseconds between two queries of `wait_for_result`.
const QUERY_INTERVAL: u64 = 50_000_000;
/// Number of queries without a result after which `wait_for_result` fails.
const MAX_QUERIES: u32 = 1200;

/// A running Prometheus.
#[derive(Debug)]
pub struct Prometheus {
    child: Child,
    address: SocketAddr,
}

impl Prometheus {
    /// Starts a Prometheus that scrapes `target` every second. `job` is the name of the scrape job.
    ///
    /// `rules` is a rule file. `folder` holds the configuration and the data.
    pub fn start(job: &str, target: SocketAddr, rules: Option<&Path>, folder: &Path) -> Result<Self> {
        let rules = rules.map_or_default(|file| format!("rule_files: ['{}']\n", file.display()));
        let config = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\n{rules}\
             scrape_configs: [{{job_name: {job}, static_configs: [{{targets: ['{target}']}}]}}]\n"
        );
        fs::write(folder.join("prometheus.yml"), config).context("cannot write Prometheus' configuration")?;
        let mut child = Command::new(locate_program("prometheus")?)
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"])
            .current_dir(folder)
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start Prometheus")?;
        // Prometheus chooses its own port, so read its log until it prints its address. A thread then reads the rest of
        // the log, because Prometheus would block if the pipe were full.
        let mut lines =
            child.stderr.take().into_iter().flat_map(|stderr| BufReader::new(stderr).lines().map_while(Result::ok));
        let mut log = String::new();
        let address = lines.by_ref().find_map(|line| {
            log = log.clone() + &line + "\n";
            let text = line.split_once("msg=\"Listening on\" address=")?.1;
            text.split(' ').next()?.parse().ok()
        });
        let address = address.with_context(|| format!("Prometheus does not print its address:\n{log}"))?;
        std::thread::spawn(move || lines.for_each(drop));
        Ok(Self { child, address })
    }

    /// Waits until a query has a result, and returns it. Prometheus scrapes for the first time about a second after its
    /// start.
    pub fn wait_for_result(&self, query: &str) -> Result<Vec<Value>> {
        wait_for_result(self.address, query)
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Waits until a query has a result in the Prometheus at `address`, and returns it.
pub fn wait_for_result(address: SocketAddr, query: &str) -> Result<Vec<Value>> {
    let start = clock::now();
    for query_number in 0..MAX_QUERIES {
        clock::sleep_until(start + u64::from(query_number) * QUERY_INTERVAL);
        let result = run_query(address, query)?;
        if !result.is_empty() {
            return Ok(result);
        }
    }
    bail!("Prometheus has no result for {query}")
}

/// Returns the current result of a query. It is empty while Prometheus is not ready.
fn run_query(address: SocketAddr, query: &str) -> Result<Vec<Value>> {
    let encoded = query.bytes().fold(String::new(), |text, byte| format!("{text}%{byte:02x}"));
    let mut stream = TcpStream::connect(address).context("Prometheus does not listen any more")?;
    write!(stream, "GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    let response = serde_json::from_str::<Value>(body).unwrap_or_default();
    Ok(response["data"]["result"].as_array().cloned().unwrap_or_default())
}

/// Returns the path of `prometheus`, `promtool` or `prometheus-alertmanager`.
pub fn locate_program(name: &str) -> Result<PathBuf> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(INSTALLED).join(name);
    ensure!(path.is_file(), "cannot find {}; install it with `cargo xtask setup`", path.display());
    Ok(path)
}
