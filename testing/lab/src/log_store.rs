//! A real OpenTelemetry Collector that exports logs to a real VictoriaLogs. Both run until their `LogStore` is dropped.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::kubernetes::wait_until;

/// The folder in which `cargo xtask test --full` installs both programs.
const INSTALLED: &str = "../../.setup/store";

#[derive(Debug)]
pub struct LogStore {
    /// The address at which the collector receives OTLP over HTTP.
    pub collector: SocketAddr,
    /// The address of VictoriaLogs.
    pub store: SocketAddr,
    _processes: [LoggingProcess; 2],
}

/// A program that is killed when this value is dropped.
#[derive(Debug)]
struct LoggingProcess(Child);

impl LogStore {
    /// Starts both programs at free ports of `ip`, with `config` as the collector's configuration. `folder` holds the
    /// data.
    ///
    /// This function replaces two addresses in `config`: `0.0.0.0:4318` becomes the collector's actual address, and
    /// `victoria-logs:9428` becomes the actual address of VictoriaLogs.
    pub fn start(config: &str, folder: &Path, ip: IpAddr) -> Result<Self> {
        let (collector, store) = (find_free_address(ip)?, find_free_address(ip)?);
        let config = config.replace("0.0.0.0:4318", &collector.to_string());
        let config = config.replace("victoria-logs:9428", &store.to_string());
        fs::write(folder.join("collector.yaml"), config).context("cannot write the collector's configuration")?;
        let listen = format!("-httpListenAddr={store}");
        // The tests' records have old timestamps. With a usual retention period, VictoriaLogs would drop them.
        let args = ["-storageDataPath=data", "-retentionPeriod=100y", &listen];
        let victoria_logs = LoggingProcess::start("victoria-logs", &args, folder, "started server at")?;
        let args = ["--config", "collector.yaml"];
        let otel_collector = LoggingProcess::start("collector", &args, folder, "Everything is ready")?;
        Ok(Self { collector, store, _processes: [victoria_logs, otel_collector] })
    }
}

impl LogStore {
    /// Repeats a query until `is_complete` accepts the matching messages, and returns these messages. A single query
    /// may miss some: messages arrive in batches, and become searchable only after a second.
    pub async fn wait_for(&self, query: &str, is_complete: impl Fn(&[String]) -> bool) -> Result<Vec<String>> {
        wait_until("the store has the messages", async || Ok(is_complete(&self.query(query)?))).await?;
        self.query(query)
    }

    /// Returns the messages that match a query in LogsQL.
    pub fn query(&self, query: &str) -> Result<Vec<String>> {
        let encoded = query.bytes().fold(String::new(), |text, byte| format!("{text}%{byte:02x}"));
        let mut stream = TcpStream::connect(self.store).context("VictoriaLogs does not listen any more")?;
        write!(stream, "GET /select/logsql/query?query={encoded} HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        let message = |line: &str| {
            let message = serde_json::from_str::<Value>(line).unwrap_or_default();
            message["_msg"].as_str().map(str::to_owned).with_context(|| format!("not a log message: {line}"))
        };
        body.lines().map(message).collect()
    }
}

impl LoggingProcess {
    /// Starts a program and waits until a line of its stderr contains the text in the parameter `ready`.
    fn start(program: &str, args: &[&str], folder: &Path, ready: &str) -> Result<Self> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(INSTALLED).join(program);
        ensure!(path.is_file(), "cannot find {}; `cargo xtask test --full` installs it", path.display());
        let mut command = Command::new(&path);
        command.args(args).current_dir(folder).stderr(Stdio::piped());
        let mut process = Self(command.spawn().with_context(|| format!("cannot start {program}"))?);
        let stderr = process.0.stderr.take().context("the program has no stderr pipe")?;
        let mut lines = BufReader::new(stderr).lines().map_while(Result::ok);
        let mut log = String::new();
        let is_ready = lines.by_ref().any(|line| {
            log = log.clone() + &line + "\n";
            line.contains(ready)
        });
        ensure!(is_ready, "{program} has ended:\n{log}");
        // Keep reading stderr, because the program would block if the pipe were full.
        std::thread::spawn(move || lines.for_each(drop));
        Ok(process)
    }
}

impl Drop for LoggingProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn find_free_address(ip: IpAddr) -> Result<SocketAddr> {
    let listener = TcpListener::bind((ip, 0)).context("no free port")?;
    listener.local_addr().context("cannot read the address of a listener")
}
