//! Runs one scenario in a namespace of its own, and collects its logs and the answers of `why`.

use std::cell::{Cell, OnceCell};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::client_log::{CLIENT_OUTPUT, ClientLog};
use crate::cluster::{TestCluster, create_empty_folder, poll, wait_seconds};
use crate::late_daemons::BatchMember;
use crate::scenario::{self, GatewayCase, Scenario};
use crate::tapes::TapePart;
use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use regex::Regex;
use serde_json::Value;
use tracer_harness::kubectl::{Kubectl, join_commands};
use tracer_harness::processes::ChildProcess;
use tracer_harness::shell;
use tracer_system::clock;

use crate::node_agents::{self, NodeAgents};

/// The seconds between the last request and the question. The slowest verdict takes 12 s.
const VERDICT_SECONDS: u32 = 13;
/// The seconds in which istiod pushes a change to the proxies.
const PUSH_SECONDS: u32 = 5;
/// The seconds in which all workers of a client follow the first one.
const CONNECT_SECONDS: u32 = 3;
/// The seconds between two rollouts of `keep-replacing-server`.
const ROLLOUT_GAP_SECONDS: u32 = 20;

/// One run of a scenario. Dropping it deletes the namespace, and repairs the nodes.
pub struct Trial<'a> {
    cluster: &'a TestCluster<'a>,
    scenario: &'a Scenario,
    namespace: String,
    /// Runs in `namespace` and in `folder`.
    kubectl: Kubectl,
    folder: PathBuf,
    healthy_seconds: u32,
    since: Cell<Timestamp>,
    /// The end of the scenario. A busy machine may ask `why` much later.
    until: OnceCell<Timestamp>,
}

impl<'a> Trial<'a> {
    pub fn new(cluster: &'a TestCluster<'a>, scenario: &'a Scenario, healthy_seconds: u32) -> Result<Self> {
        let folder = cluster.out.join(&scenario.name);
        create_empty_folder(&folder)?;
        let namespace = format!("{}{}", scenario.name, cluster.suffix);
        let kubectl = cluster.kubectl.in_namespace(&namespace).in_folder(&folder);
        Ok(Self {
            cluster,
            scenario,
            namespace,
            kubectl,
            folder,
            healthy_seconds,
            since: Cell::new(clock::wall()),
            until: OnceCell::new(),
        })
    }

    /// Starts the pods and follows the steps. Fails if the scenario's failure did not happen. Returns the scenario's part
    /// of the tapes, and what the clients saw. In a `batch`, the daemons restart when the first clients have connected.
    pub fn run(&self, batch: Option<&BatchMember<'_>>) -> Result<(TapePart, ClientLog)> {
        let start = clock::ktime().0;
        let _logs = self.start_pods()?;
        let mut clients = Vec::new();
        let mut held = 0..0;
        if let Some(batch) = batch {
            held = self.scenario.find_held_steps().context("no client connects; add `no_old_connection`")?;
            batch.wait_for_pods();
        }
        for (index, step) in self.scenario.steps.iter().enumerate() {
            let step = self.fill_in(&step.replace("@HEALTHY@", &format!("{}s", self.healthy_seconds)));
            let words: Vec<_> = step.split_whitespace().collect();
            let done = if held.contains(&index) {
                self.run_held_step(&words, &mut clients, batch.filter(|_| index + 1 == held.end))
            } else {
                self.run_step(&words, &mut clients)
            };
            done.with_context(|| format!("the step `{step}` failed"))?;
        }
        clients.iter_mut().try_for_each(wait_for_client)?;
        wait_seconds(VERDICT_SECONDS);
        self.until.get_or_init(clock::wall);
        self.write("pods.json", &self.kubectl.run(&["get", "pods", "--output=json"])?)?;
        let time = start..=clock::ktime().0;
        Ok((
            TapePart { name: self.scenario.name.clone(), namespaces: vec![self.namespace.clone()], life: 0, time },
            self.check_reproduced()?,
        ))
    }

    /// Creates the objects and the pods. Returns the processes that follow their logs.
    pub fn start_pods(&self) -> Result<Vec<ChildProcess>> {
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
        Ok(logs)
    }

    /// Runs the client with these arguments. Fails if one of its requests has ever failed.
    pub fn run_healthy_client(&self, args: &[&str]) -> Result<()> {
        wait_for_client(&mut self.start_client(args)?)?;
        self.check_reproduced().map(drop)
    }

    /// Returns the answer of `why`, and saves it.
    pub fn ask_about(&self, subject: &str) -> Result<Value> {
        let name = self.fill_in(subject);
        let full_name = self.scenario.full_name(subject, &self.namespace);
        let why = |format: &str| {
            let mut why = self.cluster.mesh_tracer();
            why.args(["why", "--all-nodes", &full_name, "--details", "--output", format]);
            why.args(self.until.get().map(|until| format!("--until={until}")));
            shell::read_output(why.args(["--since", &self.since.get().to_string()]))
        };
        self.write(&format!("why-{name}.txt"), &why("text")?)?;
        let answer = why("json")?;
        self.write(&format!("why-{name}.json"), &answer)?;
        serde_json::from_str(&answer).context("the answer of `why` is not JSON")
    }

    /// Runs the commands that `why` prints for the first problem of the subject.
    fn paste_fix(&self, subject: &str) -> Result<()> {
        wait_seconds(PUSH_SECONDS);
        self.follow_advice(&self.ask_about(subject)?["troubles"][0])
    }

    /// Pastes the commands of an answer, and waits until the proxies have the change.
    fn follow_advice(&self, answer: &Value) -> Result<()> {
        let script = join_commands(answer)?;
        self.write("fix.sh", &script)?;
        self.kubectl.paste(&script)?;
        wait_seconds(PUSH_SECONDS);
        Ok(())
    }

    /// Starts the gateway, and follows its log.
    fn start_gateway(&self, gateway: &GatewayCase) -> Result<ChildProcess> {
        shell::run(Command::new(self.cluster.programs().join("app")).arg("certificate").arg(&self.folder))?;
        self.kubectl.run(&["create", "secret", "tls", "shop", "--cert=tls.crt", "--key=tls.key"])?;
        let node = if gateway.beside_client { &self.cluster.client_node } else { &self.cluster.server_node };
        self.apply("gateway", &gateway.objects(node)?)?;
        self.wait_until_ready("gateway")?;
        self.start_writing("gateway.log", &["logs", "deployment/gateway", "--follow"])
    }

    fn agents_of(&self, side: &str) -> NodeAgents<'a> {
        let node = if side == "client" { &self.cluster.client_node } else { &self.cluster.server_node };
        NodeAgents { cluster: self.cluster, node }
    }

    /// Gives the server's Service a waypoint on the node of `side`. With `nowhere`, its pod finds no node.
    fn start_waypoint(&self, side: &str) -> Result<()> {
        let node = if side == "nowhere" { side } else { self.agents_of(side).node };
        self.apply("waypoint", &serde_saphyr::from_str(&include_str!("../waypoint.yaml").replace("@NODE@", node))?)?;
        if side != "nowhere" {
            let programmed = "--for=condition=Programmed";
            self.kubectl.run(&["wait", programmed, "gateways.gateway.networking.k8s.io/waypoint", "--timeout=240s"])?;
            // A Gateway is programmed with its first pod, ready or not. A gateway's proxy needs a ready endpoint.
            let selector = "--selector=kubernetes.io/service-name=waypoint";
            let ready = "--output=jsonpath={.items[*].endpoints[*].conditions.ready}";
            poll("the waypoint's endpoint", || {
                Ok(self.kubectl.run(&["get", "endpointslices", selector, ready])? == "true")
            })?;
        }
        self.kubectl.run(&["label", "service", "server", "istio.io/use-waypoint=waypoint"])?;
        wait_seconds(PUSH_SECONDS);
        Ok(())
    }

    fn restart_without_cni(&self, side: &str) -> Result<()> {
        let read = |field: &str| {
            self.kubectl.run(&[
                "get",
                "pods",
                &format!("--selector=app={side}"),
                &format!("--output=jsonpath={{.items[0].{field}}}"),
            ])
        };
        let address = read("status.podIP")?;
        self.agents_of(side).restart_without_cni(&read("metadata.uid")?)?;
        poll("the pod's new network", || {
            Ok(read("status.podIP")? != address && read("status.containerStatuses[*].ready")? == "true true")
        })?;
        wait_seconds(PUSH_SECONDS);
        Ok(())
    }

    /// Moves the namespace to ambient mode, if `impact` judges that as `way` says. With `by-commands`, the commands that
    /// it prints make the move.
    fn migrate(&self, way: &str) -> Result<()> {
        wait_seconds(PUSH_SECONDS);
        let ask = |format: &str| {
            let mut impact = self.cluster.mesh_tracer();
            impact.args(["impact", "--all-nodes", "--ambient", &self.namespace, "--output", format]);
            // The lab's EnvoyFilters stand in for parts of Istio's own Envoy.
            let output = impact.arg("--allow-gaps=extension").output()?;
            self.write(&format!("impact.{format}"), &String::from_utf8_lossy(&output.stdout))?;
            anyhow::Ok(output)
        };
        let (status, answer) = (ask("text")?.status, serde_json::from_slice::<Value>(&ask("json")?.stdout)?);
        let is_right = if way == "safe" { status.success() } else { answer["effects"]["breaks"].as_u64() > Some(0) };
        ensure!(is_right, "`impact` ended with {status}: {}", answer["summary"]);
        if way == "by-commands" {
            self.follow_advice(&answer["migration"])?;
        } else {
            self.kubectl.run(&[
                "label",
                "namespace",
                &self.namespace,
                "istio-injection-",
                "istio.io/dataplane-mode=ambient",
            ])?;
            self.kubectl.run(&["rollout", "restart", "deployment"])?;
        }
        poll("the end of the sidecars", || {
            Ok(self.kubectl.run(&["get", "pods", "--selector=security.istio.io/tlsMode", "--output=name"])?.is_empty())
        })?;
        wait_seconds(PUSH_SECONDS);
        Ok(())
    }

    fn fill_in(&self, text: &str) -> String {
        text.replace("@NAMESPACE@", &self.namespace).replace("@HOST@", &self.scenario.host())
    }

    /// Starts a client that pauses after its first answer. The last such step has the `batch`: it waits for the new
    /// daemons, and releases all clients.
    fn run_held_step(
        &self,
        words: &[&str],
        clients: &mut Vec<ChildProcess>,
        batch: Option<&BatchMember<'_>>,
    ) -> Result<()> {
        let in_background = words.strip_prefix(&["start"]);
        let (client, args) = in_background.unwrap_or(words).split_first().context("the step has no client")?;
        let hold = format!("-hold=/programs/{}", self.namespace);
        let mut held = [&[*client, hold.as_str()], args].concat();
        if self.scenario.fails_at_once {
            held.retain(|arg| *arg != "-fresh");
            held.insert(1, "-hold-failed");
        }
        self.start_until(&held, "holding", clients)?;
        let Some(batch) = batch else { return Ok(()) };
        wait_seconds(CONNECT_SECONDS);
        batch.wait_for_daemons()?;
        self.since.set(clock::wall());
        fs::write(self.cluster.programs().join(&self.namespace), "").context("cannot release the clients")?;
        if in_background.is_none() {
            clients.drain(..).try_for_each(|mut client| wait_for_client(&mut client))?;
        }
        Ok(())
    }

    /// Starts a client, and waits until it prints this text.
    fn start_until(&self, args: &[&str], text: &str, clients: &mut Vec<ChildProcess>) -> Result<()> {
        let count = || self.read(CLIENT_OUTPUT).matches(text).count();
        let before = count();
        clients.push(self.start_client(args)?);
        poll(&format!("the client's line `{text}`"), || Ok(count() > before))
    }

    fn run_step(&self, words: &[&str], clients: &mut Vec<ChildProcess>) -> Result<()> {
        match *words {
            ["call" | "talk" | "rpc" | "lookup", ..] => wait_for_client(&mut self.start_client(words)?)?,
            ["start", ref args @ ..] => self.start_until(args, "first success", clients)?,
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
                let log = self.kubectl.run(&["logs", "deployment/client", "--container=app"])?;
                wait_seconds(2);
                self.write(CLIENT_OUTPUT, &log).map(|()| log.contains(" failed="))
            })?,
            ["paste-fix", subject] => self.paste_fix(subject)?,
            ["waypoint", side] => self.start_waypoint(side)?,
            ["kill", agent, side] => self.agents_of(side).kill(agent)?,
            ["remove", agent, side] => self.agents_of(side).remove(agent)?,
            ["roll-out", agent] => node_agents::roll_out(self.cluster, agent)?,
            ["restart-without-cni", side] => self.restart_without_cni(side)?,
            ["migrate", way] => self.migrate(way)?,
            ["kubectl", ref args @ ..] => drop(self.kubectl.run(args)?),
            ["sleep", seconds] => wait_seconds(seconds.parse()?),
            _ => bail!("README.md has no such step"),
        }
        Ok(())
    }

    fn check_reproduced(&self) -> Result<ClientLog> {
        let output = self.read(CLIENT_OUTPUT);
        let log @ ClientLog { failed, .. } = ClientLog::parse(&output)?;
        if self.scenario.reproduced.is_none() || self.scenario.hidden || self.scenario.succeeds {
            ensure!(failed == 0, "not reproduced: {failed} requests failed, but all must succeed");
        } else {
            ensure!(failed > 0, "not reproduced: no request failed");
        }
        if let Some(pattern) = &self.scenario.reproduced {
            let logs = [CLIENT_OUTPUT, "client.log", "server.log", "gateway.log", "pods.json"];
            let logs = logs.map(|file| self.read(file));
            ensure!(Regex::new(pattern)?.is_match(&logs.concat()), "not reproduced: no log has `{pattern}`");
        }
        let is_held = self.scenario.is_late && self.scenario.fails_at_once;
        let has_reconnected = output.contains("failure (reused connection: false)");
        ensure!(!is_held || !has_reconnected, "not reproduced: the client has not kept its connection");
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
        self.kubectl.run(&["create", "--validate=false", "--filename", &file]).map(drop)
    }

    fn replace_server(&self) -> Result<()> {
        self.kubectl.run(&["rollout", "restart", "deployment/server"])?;
        self.wait_until_ready("server")
    }

    fn wait_until_ready(&self, side: &str) -> Result<()> {
        self.kubectl.run(&["rollout", "status", "deployment", side, "--timeout=240s"]).map(drop)
    }

    fn start_client(&self, args: &[&str]) -> Result<ChildProcess> {
        let exec = ["exec", "deployment/client", "--container=app", "--", "/programs/app"];
        self.start_writing(CLIENT_OUTPUT, &[&exec, args].concat())
    }

    fn run_in_tap(&self, side: &str, program: &str, args: &[&str]) -> Result<()> {
        let exec = ["exec", &format!("deployment/{side}"), "--container=tap", "--", program];
        self.kubectl.run(&[&exec, args].concat()).map(drop)
    }

    /// Starts kubectl, which appends its output to a file.
    fn start_writing(&self, file: &str, args: &[&str]) -> Result<ChildProcess> {
        let output = File::options().create(true).append(true).open(self.folder.join(file));
        let output = output.with_context(|| format!("cannot open {file}"))?;
        let mut kubectl = self.kubectl.command(args);
        kubectl.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output);
        ChildProcess::start(kubectl)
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
        if let Err(error) = self.kubectl.run(&["delete", "namespace", &self.namespace, "--wait=false"]) {
            eprintln!("warning: the namespace {} remains: {error:#}", self.namespace);
        }
        for side in ["client", "server"].into_iter().filter(|_| self.scenario.alone) {
            if let Err(error) = self.agents_of(side).restore() {
                eprintln!("warning: the node of the {side} stays broken: {error:#}");
            }
        }
    }
}

/// Waits for the end of a client. Every client has a time limit of its own.
fn wait_for_client(client: &mut ChildProcess) -> Result<()> {
    let status = client.child.wait().context("cannot read the exit status of a client")?;
    ensure!(status.success(), "a client ended with {status}; see {CLIENT_OUTPUT}");
    Ok(())
}

/// Puts the programs of the scenarios' pods into the output folder.
pub fn copy_programs(cluster: &TestCluster<'_>) -> Result<()> {
    let (programs, sources) = (cluster.programs(), scenario::source_folder(cluster.workspace));
    let mut go = Command::new("go");
    go.current_dir(sources.join("app")).env("GOWORK", "off").env("CGO_ENABLED", "0");
    shell::run(go.args(["build", "-trimpath", "-buildvcs=false", "-o"]).arg(programs.join("app")))?;
    let compile = |name: &str| {
        let mut compiler = Command::new("cc");
        compiler.args(["-std=gnu2x", "-static", "-o"]).arg(programs.join(name)).arg(sources.join("lookup.c"));
        compiler
    };
    // The linker warns that getaddrinfo may load modules. Those for files and DNS are built in since glibc 2.34.
    shell::read_output(&mut compile("lookup-glibc"))?;
    let musl = cluster.workspace.tools().join("musl");
    let parts = ["crt1.o", "crti.o", "libc.a", "crtn.o"].map(|file| musl.join("lib").join(file));
    shell::run(compile("lookup-musl").args(["-nostdinc", "-nostdlib", "-I"]).arg(musl.join("include")).args(parts))?;
    let nginx = [cluster.workspace.tools().join("nginx"), sources.join("nginx.conf")];
    shell::run(Command::new("cp").arg("-r").args(nginx).arg(&programs))?;
    // The applications do not run as root.
    shell::run(Command::new("chmod").args(["-R", "a+rX"]).arg(&programs))
}
