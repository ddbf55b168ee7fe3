//! The cases: what is deployed, which advice is followed, and what must then hold.

use anyhow::{Context, Result, bail, ensure};
use jiff::Timestamp;
use serde_json::json;
use tracer_failure_tests::cluster::wait_seconds;
use tracer_system::clock;

use crate::deployment::{AppDeployment, find_commands};
use crate::{analysis, health};

/// The most rounds of pasted commands that a repair may take.
const MAX_ROUNDS: u32 = 2;
/// The most lines of an answer of `why`, without its commands.
const SCREEN_LINES: usize = 40;
/// The seconds between the last request and the question. The slowest verdict takes 12 s.
const VERDICT_SECONDS: u32 = 13;
/// A proxy keeps connections on a replaced listener for 45 s.
const DRAIN_SECONDS: u32 = 55;
const REDIS_SETTING: &str = "cluster-announce-ip";

pub(crate) struct Case {
    pub(crate) name: &'static str,
    system: System,
    test: fn(&System, &mut AppDeployment<'_>) -> Result<String>,
}

struct System {
    manifest: &'static str,
    /// Texts of the manifest, and their replacements.
    edits: &'static [(&'static str, &'static str)],
    /// The workload that `why` is asked about.
    workload: &'static str,
    /// Whether the pods become ready only when they reach each other.
    needs_quorum: bool,
    check: fn(&AppDeployment<'_>) -> Result<()>,
}

const ETCD_BY_IP: System =
    System { manifest: "etcd-ip", edits: &[], workload: "etcd", needs_quorum: true, check: health::check_etcd };
const ETCD_BY_NAME: System = System { manifest: "etcd-chart", ..ETCD_BY_IP };
const REDIS: System = system("redis-tutorial", "redis-cluster", health::check_redis);
const PROMETHEUS: System = system("prom-sidecar", "prometheus", health::check_prometheus);
const PLAIN_PROMETHEUS: System =
    System { edits: &[("inject: \"true\"", "inject: \"false\"")], check: health::check_plain_prometheus, ..PROMETHEUS };

pub(crate) static CASES: [Case; 14] = [
    Case { name: "kafka", system: system("kafka", "connect", health::check_connect), test: repair },
    Case { name: "etcd-chart", system: ETCD_BY_NAME, test: watch_working_system },
    Case { name: "etcd-ip", system: ETCD_BY_IP, test: repair },
    Case { name: "redis-tutorial", system: REDIS, test: repair_redis },
    Case { name: "prom-sidecar", system: PROMETHEUS, test: repair },
    Case {
        name: "prom-plain",
        system: PLAIN_PROMETHEUS,
        test: |system, app| keep_api_closed(repair(system, app)?, app),
    },
    Case {
        name: "analyze-prom",
        system: PLAIN_PROMETHEUS,
        test: |system, app| keep_api_closed(follow_analysis(system, app, &[2379, 9121])?, app),
    },
    Case {
        name: "analyze-nats",
        system: system("nats", "nats", health::check_nats),
        test: |system, app| follow_analysis(system, app, &[6222]),
    },
    Case {
        name: "analyze-alerts",
        system: system("alertmanager", "alertmanager", health::check_alertmanager),
        test: repair_alertmanager,
    },
    Case { name: "mariadb", system: system("mariadb", "mariadb", health::check_mariadb), test: repair },
    Case { name: "idle-redis", system: REDIS, test: leave_connections_unused },
    Case { name: "strict-etcd", system: ETCD_BY_IP, test: follow_strict },
    Case { name: "strict-prom", system: PROMETHEUS, test: follow_strict },
    Case { name: "change-prom", system: PROMETHEUS, test: follow_change },
];

const fn system(manifest: &'static str, workload: &'static str, check: fn(&AppDeployment<'_>) -> Result<()>) -> System {
    System { manifest, edits: &[], workload, needs_quorum: false, check }
}

impl Case {
    /// Returns a remark on the result.
    pub(crate) fn run(&self, app: &mut AppDeployment<'_>) -> Result<String> {
        (self.test)(&self.system, app)
    }
}

impl System {
    fn start(&self, app: &AppDeployment<'_>, mode: &str) -> Result<()> {
        app.start(self.manifest, self.edits, mode)?;
        self.settle(app)
    }

    fn settle(&self, app: &AppDeployment<'_>) -> Result<()> {
        if !self.needs_quorum {
            app.wait_until_ready()?;
        }
        wait_seconds(15);
        Ok(())
    }

    /// Asks the system up to `attempts` times, because an election or a first scrape takes time.
    fn works(&self, app: &AppDeployment<'_>, attempts: u32) -> Result<()> {
        for _ in 1..attempts {
            if (self.check)(app).is_ok() {
                return Ok(());
            }
            wait_seconds(10);
        }
        (self.check)(app)
    }

    /// Returns the answer of `why` while the system is broken.
    fn ask_what_is_wrong(&self, app: &mut AppDeployment<'_>, moment: &str, since: Timestamp) -> Result<String> {
        wait_seconds(VERDICT_SECONDS);
        let answer = app.ask_why(self.workload, since)?;
        app.cut_tape(moment, self.workload, since)?;
        ensure!(!answer.contains("no problems"), "{moment}: the system is broken, but `why` finds no problems");
        let lines = answer.lines().count() - find_commands(&answer).join("\n").lines().count();
        ensure!(lines <= SCREEN_LINES, "{moment}: `why` has {lines} lines beside its commands");
        Ok(answer)
    }

    fn check_no_alarm(&self, app: &mut AppDeployment<'_>, since: Timestamp) -> Result<()> {
        wait_seconds(VERDICT_SECONDS);
        app.ask_why(self.workload, since)?;
        let subject = format!("{}/{}", app.namespace, self.workload);
        let answer = app.ask_json(&["why", &subject, "--since", &since.to_string()])?;
        app.cut_tape("working", self.workload, since)?;
        let troubles = answer["troubles"].as_array().context("the answer of `why` has no troubles")?;
        let is_alarm = |class: &serde_json::Value| class == "rejected" || class == "undetermined";
        let alarms = troubles.iter().filter(|trouble| is_alarm(&trouble["class"]));
        let reasons: Vec<_> = alarms.map(|trouble| trouble["reason"].to_string()).collect();
        ensure!(reasons.is_empty(), "false alarms for a system that works: {}", reasons.join(", "));
        let gaps = answer["gaps"].as_array().context("the answer of `why` has no gaps")?;
        ensure!(gaps.iter().all(|gap| gap["code"] != "open-outcome"), "doubt about a system that works: {gaps:?}");
        Ok(())
    }

    /// Uses the working system for a while, during which `why` must find nothing.
    fn watch(&self, app: &mut AppDeployment<'_>) -> Result<()> {
        let since = clock::wall();
        wait_seconds(12);
        self.works(app, 2).context("the system stopped working")?;
        self.check_no_alarm(app, since)
    }

    fn start_before_migration(&self, app: &mut AppDeployment<'_>) -> Result<()> {
        self.start(app, "PERMISSIVE")?;
        self.works(app, 4).context("the system does not work under PERMISSIVE")?;
        wait_seconds(VERDICT_SECONDS);
        app.cut_tape("permissive", self.workload, app.started)
    }

    fn check_after_migration(&self, app: &AppDeployment<'_>) -> Result<String> {
        wait_seconds(DRAIN_SECONDS);
        self.works(app, 2).context("the migration broke the system")?;
        let modes = app.kubectl.run(&["get", "peerauthentications", "--output=jsonpath={.items[*].spec}"])?;
        ensure!(modes.contains("STRICT") && !modes.contains("PERMISSIVE"), "not all calls need mutual TLS: {modes}");
        Ok(String::new())
    }
}

fn watch_working_system(system: &System, app: &mut AppDeployment<'_>) -> Result<String> {
    system.start(app, "STRICT")?;
    system.works(app, 4)?;
    system.watch(app).map(|()| String::new())
}

fn repair(system: &System, app: &mut AppDeployment<'_>) -> Result<String> {
    system.start(app, "STRICT")?;
    let Err(mut problem) = system.works(app, 2) else { bail!("not reproduced: the system works") };
    for round in 1..=MAX_ROUNDS {
        let answer = system.ask_what_is_wrong(app, &format!("round-{round}"), app.started)?;
        ensure!(app.follow_advice(&answer)?, "round {round}: `why` prints no command, although {problem:#}");
        system.settle(app)?;
        match system.works(app, 3) {
            Ok(()) => {
                // Connections that the change replaced are no alarm, but they end only after the drain time.
                wait_seconds(DRAIN_SECONDS - 15);
                app.ask_why(system.workload, app.started)?;
                return system.watch(app).map(|()| format!("repaired in round {round}"));
            }
            Err(error) => problem = error,
        }
    }
    app.ask_why(system.workload, app.started)?;
    Err(problem.context("the system is still broken"))
}

/// This check comes last, because `why` reports its denied calls.
fn keep_api_closed(result: String, app: &AppDeployment<'_>) -> Result<String> {
    health::check_closed_api(app).map(|()| result)
}

/// `analyze` must predict that the calls to `ports` fail, and its patches must repair the system.
fn follow_analysis(system: &System, app: &mut AppDeployment<'_>, ports: &[u64]) -> Result<String> {
    system.start(app, "STRICT")?;
    repair_as_analyzed(system, app, ports)
}

fn repair_as_analyzed(system: &System, app: &AppDeployment<'_>, ports: &[u64]) -> Result<String> {
    let errors = analysis::predict(app, ports)?;
    let Err(problem) = system.works(app, 3) else { bail!("not reproduced: the system works") };
    analysis::apply_patches(app, &errors)?;
    system.works(app, 8).context("the patches do not repair the system")?;
    Ok(format!("before the patches: {problem:#}"))
}

/// Both the gossip and the alerts must fail at first.
fn repair_alertmanager(system: &System, app: &mut AppDeployment<'_>) -> Result<String> {
    system.start(app, "STRICT")?;
    ensure!(health::check_alerts(app).is_err(), "not reproduced: the alerts arrive");
    repair_as_analyzed(system, app, &[9093, 9094])
}

/// Only a setting of Redis repairs it. Both answers must name the setting.
fn repair_redis(system: &System, app: &mut AppDeployment<'_>) -> Result<String> {
    system.start(app, "STRICT")?;
    ensure!(system.works(app, 1).is_err(), "not reproduced: the system works");
    let first = system.ask_what_is_wrong(app, "round-1", app.started)?;
    ensure!(app.follow_advice(&first)?, "`why` prints no command");
    system.settle(app)?;
    let since = clock::wall();
    ensure!(system.works(app, 2).is_err(), "not reproduced: Redis works without {REDIS_SETTING}");
    let second = system.ask_what_is_wrong(app, "round-2", since)?;
    ensure!(first.contains(REDIS_SETTING), "the first answer does not name {REDIS_SETTING}");
    ensure!(second.contains("127.0.0.6") && second.contains(REDIS_SETTING), "`why` misses the calls to 127.0.0.6");
    let args = json!([format!("--{REDIS_SETTING}"), "$(POD_IP)"]);
    let patch = json!({ "spec": { "template": { "spec": { "containers": [{ "name": "redis", "args": args }] } } } });
    app.kubectl.run(&["patch", "statefulset", system.workload, "--patch", &patch.to_string()])?;
    system.settle(app)?;
    system.works(app, 3).with_context(|| format!("{REDIS_SETTING} does not repair Redis"))?;
    system.watch(app).map(|()| String::new())
}

/// Opens two connections and sends nothing for 12 s. Then closes one, and uses the other.
fn leave_connections_unused(system: &System, app: &mut AppDeployment<'_>) -> Result<String> {
    system.start(app, "STRICT")?;
    let since = clock::wall();
    let socket = format!("/dev/tcp/redis-cluster.{}/6379", app.namespace);
    let script = format!("exec 3<>{socket} 4<>{socket}; sleep 12; exec 4>&-; echo PING >&3; head -1 <&3");
    ensure!(app.exec("redis-cluster-0", "redis", &["bash", "-c", &script])?.contains("PONG"), "Redis does not answer");
    system.check_no_alarm(app, since).map(|()| String::new())
}

/// Runs the commands of `impact --strict` for the system's namespace.
fn follow_strict(system: &System, app: &mut AppDeployment<'_>) -> Result<String> {
    system.start_before_migration(app)?;
    let text = app.ask(&["impact", "--strict"])?;
    let answer = app.ask_json(&["impact", "--strict"])?;
    let mut namespaces = answer["namespaces"].as_array().context("the answer has no namespaces")?.iter();
    let own = namespaces.find(|one| one["namespace"] == *app.namespace).context("the answer lacks the namespace")?;
    let commands: Vec<_> = own["commands"].as_array().into_iter().flatten().filter_map(|one| one.as_str()).collect();
    ensure!(commands.iter().all(|command| text.contains(command.trim_end())), "the text lacks a command of the JSON");
    ensure!(app.follow_advice(&commands.join("\n"))?, "`impact --strict` prints no command");
    system.check_after_migration(app)
}

/// Runs the commands of `impact -f` for a STRICT policy, and then applies the policy.
fn follow_change(system: &System, app: &mut AppDeployment<'_>) -> Result<String> {
    system.start_before_migration(app)?;
    let policy = app.write_policy("STRICT")?;
    let question = ["impact", "--namespace", &app.namespace, "--filename", &policy];
    ensure!(app.follow_advice(&app.ask(&question)?)?, "`impact` prints no command");
    wait_seconds(VERDICT_SECONDS);
    app.ask(&question)?;
    app.kubectl.apply_file(&policy)?;
    system.check_after_migration(app)
}
