//! Runs one scenario in a namespace of its own, and collects its logs and the answers of `why`.

use std::cell::OnceCell;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use regex::Regex;
use serde_json::Value;
use tracer_failure_tests::client_log::{CLIENT_OUTPUT, ClientLog};
use tracer_failure_tests::cluster::{TestCluster, create_empty_folder, wait_seconds};
use tracer_failure_tests::scenario::{GatewayCase, Scenario};
use tracer_failure_tests::tapes::TapePart;
use tracer_harness::processes::{ChildProcess, pause};
use tracer_harness::shell;
use tracer_system::clock;

/// The seconds between the last request and the question. The slowest verdict takes 12 s.
const VERDICT_SECONDS: u32 = 13;
/// The seconds in which istiod pushes a change to the proxies.
const PUSH_SECONDS: u32 = 5;
/// The seconds between two rollouts of `keep-replacing-server`.
const ROLLOUT_GAP_SECONDS: u32 = 20;

/// One run of a scenario. Dropping it deletes the namespace.
pub(crate) struct Trial<'a> {
    cluster: &'a TestCluster<'a>,
    scenario: &'a Scenario,
    namespace: String,
    folder: PathBuf,
    healthy_seconds: u32,
    since: Timestamp,
    /// The end of the scenario. A busy machine may ask `why` much later.
    until: OnceCell<Timestamp>,
}

impl<'a> Trial<'a> {
    pub(crate) fn new(cluster: &'a TestCluster<'a>, scenario: &'a Scenario, healthy_seconds: u32) -> Result<Self> {
        let folder = cluster.out.join(&scenario.name);
        create_empty_folder(&folder)?;
        let namespace = format!("{}{}", scenario.name, cluster.suffix);
        Ok(Self { cluster, scenario, namespace, folder, healthy_seconds, since: clock::wall(), until: OnceCell::new() })
    }

    /// Starts the pods and follows the steps. Fails if the scenario's failure did not happen. Returns the scenario's part
    /// of the tapes, and what the clients saw.
    pub(crate) fn run(&self) -> Result<(TapePart, ClientLog)> {
        let start = clock::ktime().0;
        self.apply("objects", &self.scenario.shared_objects()?)?;
        let mut logs = Vec::new();
        // The server starts first, so that the first configuration of the client's sidecar has its endpoint.
        for (side, node) in [("server", &self.cluster.server_node), ("client", &self.cluster.client_node)] {
            self.apply(side, &self.scenario.deployment(side, node)?)?;
            self.wait_until_ready(side)?;
            let follow = ["logs", &format!("deployment/{side}"), "--follow", "--all-containers"];
            logs.push(self.start_writing(&format!("{side}.log"), &follow)?);
            // The client gets the address of the gateway's Service when it starts.
            if let Some(gateway) = self.scenario.gateway.as_ref().filter(|_| side == "server") {
                logs.push(self.start_gateway(gateway)?);
            }
        }
        wait_seconds(2);
        let mut clients = Vec::new();
        for step in &self.scenario.steps {
            let step = self.fill_in(&step.replace("@HEALTHY@", &format!("{}s", self.healthy_seconds)));
            let words: Vec<_> = step.split_whitespace().collect();
            self.run_step(&words, &mut clients).with_context(|| format!("the step `{step}` failed"))?;
        }
        clients.iter_mut().try_for_each(wait_for_client)?;
        wait_seconds(VERDICT_SECONDS);
        self.until.get_or_init(clock::wall);
        self.write("pods.json", &self.kubectl(&["get", "pods", "--output=json"])?)?;
        let time = start..=clock::ktime().0;
        Ok((
            TapePart { name: self.scenario.name.clone(), namespace: self.namespace.clone(), time },
            self.check_reproduced()?,
        ))
    }

    /// Returns the answer of `why`, and saves it.
    pub(crate) fn ask_about(&self, subject: &str) -> Result<Value> {
        let name = self.fill_in(subject);
        let full_name = self.scenario.full_name(subject, &self.namespace);
        let why = |format: &str| {
            let mut why = self.cluster.mesh_tracer();
            why.args(["why", "--all-nodes", &full_name, "--details", "--output", format]);
            why.args(self.until.get().map(|until| format!("--until={until}")));
            shell::read_output(why.args(["--since", &self.since.to_string()]))
        };
        self.write(&format!("why-{name}.txt"), &why("text")?)?;
        let answer = why("json")?;
        self.write(&format!("why-{name}.json"), &answer)?;
        serde_json::from_str(&answer).context("the answer of `why` is not JSON")
    }

    /// Runs the commands that `why` prints for the first problem of the subject.
    fn paste_fix(&self, subject: &str) -> Result<()> {
        wait_seconds(PUSH_SECONDS);
        let answer = self.ask_about(subject)?;
        let commands = answer["troubles"][0]["commands"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let script = commands.collect::<Vec<_>>().join("\n");
        ensure!(!script.is_empty(), "`why` has no commands for {subject}");
        self.write("fix.sh", &script)?;
        shell::read_output(self.cluster.shell()?.args(["-e", "-c", &script]))?;
        wait_seconds(PUSH_SECONDS);
        Ok(())
    }

    /// Starts the gateway, and follows its log.
    fn start_gateway(&self, gateway: &GatewayCase) -> Result<ChildProcess> {
        shell::run(Command::new(self.cluster.programs().join("app")).arg("certificate").arg(&self.folder))?;
        let mut create = self.command(&["create", "secret", "tls", "shop", "--cert=tls.crt", "--key=tls.key"]);
        shell::read_output(create.current_dir(&self.folder))?;
        let node = if gateway.beside_client { &self.cluster.client_node } else { &self.cluster.server_node };
        self.apply("gateway", &gateway.objects(node)?)?;
        self.wait_until_ready("gateway")?;
        self.start_writing("gateway.log", &["logs", "deployment/gateway", "--follow"])
    }

    fn fill_in(&self, text: &str) -> String {
        text.replace("@NAMESPACE@", &self.namespace).replace("@HOST@", &self.scenario.host())
    }

    fn run_step(&self, words: &[&str], clients: &mut Vec<ChildProcess>) -> Result<()> {
        match *words {
            ["call" | "talk" | "rpc" | "lookup", ..] => wait_for_client(&mut self.start_client(words)?)?,
            ["start", ref args @ ..] => {
                let successes = || self.read(CLIENT_OUTPUT).matches("first success").count();
                let before = successes();
                clients.push(self.start_client(args)?);
                poll("the client's first success", || Ok(successes() > before))?;
            }
            ["in", side, ref args @ ..] => self.run_in_tap(side, "/programs/app", args)?,
            ["cut-off-istiod", side] => {
                for (chain, port) in [("OUTPUT", "--dport"), ("INPUT", "--sport")] {
                    let rule = ["-A", chain, "-p", "tcp", port, "15012", "-j", "DROP"];
                    self.run_in_tap(side, "/usr/sbin/iptables-nft", &rule)?;
                }
            }
            ["iptables", side, ref args @ ..] => self.run_in_tap(side, "/usr/sbin/iptables-nft", args)?,
            ["replace-server"] => self.replace_server()?,
            ["keep-replacing-server"] => {
                while clients.iter_mut().any(|client| matches!(client.child.try_wait(), Ok(None))) {
                    self.replace_server()?;
                    wait_seconds(ROLLOUT_GAP_SECONDS);
                }
            }
            ["read-client-log"] => poll("the client's summary", || {
                let log = self.kubectl(&["logs", "deployment/client", "--container=app"])?;
                wait_seconds(2);
                self.write(CLIENT_OUTPUT, &log).map(|()| log.contains(" failed="))
            })?,
            ["paste-fix", subject] => self.paste_fix(subject)?,
            ["kubectl", ref args @ ..] => drop(self.kubectl(args)?),
            ["sleep", seconds] => wait_seconds(seconds.parse()?),
            _ => bail!("README.md has no such step"),
        }
        Ok(())
    }

    fn check_reproduced(&self) -> Result<ClientLog> {
        let output = self.read(CLIENT_OUTPUT);
        let log @ ClientLog { failed, .. } = ClientLog::parse(&output)?;
        if self.scenario.reproduced.is_none() || self.scenario.hidden {
            ensure!(failed == 0, "not reproduced: {failed} requests failed, but all must succeed");
        } else {
            ensure!(failed > 0, "not reproduced: no request failed");
        }
        if let Some(pattern) = &self.scenario.reproduced {
            let logs = [CLIENT_OUTPUT, "client.log", "server.log", "gateway.log", "pods.json"];
            let logs = logs.map(|file| self.read(file));
            ensure!(Regex::new(pattern)?.is_match(&logs.concat()), "not reproduced: no log has `{pattern}`");
        }
        if self.scenario.has_fix() {
            let summary = output.lines().next_back().unwrap_or_default();
            ensure!(summary.contains(" failed=0 "), "not repaired: the last client printed `{summary}`");
        }
        Ok(log)
    }

    fn apply(&self, name: &str, object: &Value) -> Result<()> {
        let programs = self.cluster.programs().display().to_string();
        let file = format!("{name}.json");
        let text = self.fill_in(&object.to_string()).replace("@PROGRAMS@", &programs);
        self.write(&file, &text)?;
        shell::read_output(self.command(&["create", "--validate=false", "--filename"]).arg(self.folder.join(file)))
            .map(drop)
    }

    fn replace_server(&self) -> Result<()> {
        self.kubectl(&["rollout", "restart", "deployment/server"])?;
        self.wait_until_ready("server")
    }

    fn wait_until_ready(&self, side: &str) -> Result<()> {
        self.kubectl(&["rollout", "status", "deployment", side, "--timeout=240s"]).map(drop)
    }

    fn start_client(&self, args: &[&str]) -> Result<ChildProcess> {
        let exec = ["exec", "deployment/client", "--container=app", "--", "/programs/app"];
        self.start_writing(CLIENT_OUTPUT, &[&exec, args].concat())
    }

    fn run_in_tap(&self, side: &str, program: &str, args: &[&str]) -> Result<()> {
        let exec = ["exec", &format!("deployment/{side}"), "--container=tap", "--", program];
        self.kubectl(&[&exec, args].concat()).map(drop)
    }

    /// Starts kubectl, which appends its output to a file.
    fn start_writing(&self, file: &str, args: &[&str]) -> Result<ChildProcess> {
        let output = File::options().create(true).append(true).open(self.folder.join(file));
        let output = output.with_context(|| format!("cannot open {file}"))?;
        let mut kubectl = self.command(args);
        kubectl.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        ChildProcess::start(kubectl)
    }

    fn kubectl(&self, args: &[&str]) -> Result<String> {
        shell::read_output(&mut self.command(args))
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut kubectl = self.cluster.kubectl(&self.namespace);
        kubectl.args(args);
        kubectl
    }

    fn read(&self, file: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.join(file)).unwrap_or_default()).into_owned()
    }

    fn write(&self, file: &str, text: &str) -> Result<()> {
        fs::write(self.folder.join(file), text).with_context(|| format!("cannot write {file}"))
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.kubectl(&["delete", "namespace", &self.namespace, "--wait=false"]) {
            eprintln!("warning: the namespace {} remains: {error:#}", self.namespace);
        }
    }
}

/// Waits for the end of a client. Every client has a time limit of its own.
fn wait_for_client(client: &mut ChildProcess) -> Result<()> {
    let status = client.child.wait().context("cannot read the exit status of a client")?;
    ensure!(status.success(), "a client ended with {status}; see {CLIENT_OUTPUT}");
    Ok(())
}

fn poll(what: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    for _ in 0..60 {
        if is_done()? {
            return Ok(());
        }
        pause();
    }
    bail!("gave up waiting for {what}")
}
