//! Runs the manual's commands in a shell, with the names of real pods and flows.

use std::fmt::Write;
use std::fs;
use std::process::Command;

use crate::crate_path;
use crate::kubectl::{Kubectl, Pod};
use crate::pages::documented_commands;

/// The real pods that replace the example pods in the documented commands.
pub(crate) struct ReplacementPods<'a> {
    pub(crate) first: &'a Pod,
    pub(crate) second: &'a Pod,
}

/// The start of the script that runs the documented commands. It mounts an empty file system over `/run/mesh-tracer`,
/// which may contain the socket of another daemon.
/// After a failure, it stops the background processes. A daemon's probes would make the next run of the test fail.
const PRELUDE: &str = r#"
mount --make-rprivate /
mkdir -p /run/mesh-tracer
mount -t tmpfs tmpfs /run/mesh-tracer
trap '[ $? = 0 ] || kill ${D-} ${P-} 2>/dev/null || true' EXIT
step() { echo "== $*" >&2; }
wait_for() {
    for _ in $(seq 600); do grep -q "$1" "$2" && return; sleep 0.1; done
    cat "$2" >&2; exit 1
}
"#;

/// Runs the commands of `docs/oncall.md`. They need an installation that has seen a rejected flow.
pub(crate) fn commands_for_on_call_work(kubectl: &Kubectl<'_>, pods: &ReplacementPods<'_>) {
    let commands = ["Ask about the site", "More detail"].map(|heading| documented_commands("docs/oncall.md", heading));
    run_script(kubectl, &commands.iter().flatten().map(|command| pods.script_for(command)).collect::<String>());
}

/// Runs the commands for a single node, in a cluster without an installation. Afterwards, removes what they created.
pub(crate) fn commands_without_a_daemonset_work(kubectl: &Kubectl<'_>, pods: &ReplacementPods<'_>) {
    let commands = documented_commands("docs/install.md", "Without a DaemonSet");
    let (daemons, clients): (Vec<_>, Vec<_>) = commands.iter().partition(|line| line.contains("mesh-tracer run "));
    let mut script = String::new();
    for daemon in &daemons {
        // Delete the log of the previous daemon. Otherwise, `wait_for` could find `INFO ready` in the old log.
        write!(
            script,
            "step '{daemon}'\nrm -f log\n{daemon} >out 2>log & P=$!\nwait_for 'INFO ready' log\nkill $P\nwait $P\n"
        )
        .unwrap();
    }
    // The other commands need a running daemon with a rejected flow.
    let daemon = daemons[0];
    writeln!(script, "rm -f log\n{daemon} >flows 2>log & D=$!\nwait_for 'INFO ready' log").unwrap();
    script += &pods.rejected_call();
    writeln!(script, "wait_for '\"pod\":\"{}\"' flows", pods.second.name).unwrap();
    script.extend(clients.iter().map(|command| pods.script_for(command)));
    script += "kill $D\nwait $D\n";
    // `mesh-tracer rbac` prints a Role in this namespace.
    kubectl.run(&["create", "namespace", "istio-system"]);
    run_script(kubectl, &script);
    kubectl.run_shell("mesh-tracer rbac | kubectl delete -f -");
    kubectl.run(&["delete", "namespace", "istio-system", "mesh-tracer"]);
}

/// Runs `script` after `PRELUDE`, in a folder with the files that the commands name.
fn run_script(kubectl: &Kubectl<'_>, script: &str) {
    let folder = kubectl.folder().join("pages");
    fs::create_dir_all(&folder).unwrap();
    let facts = crate_path("../lab/meshes/demo/cluster.yaml");
    fs::copy(facts, folder.join("cluster.yaml")).unwrap();
    // The input for the documented `impact` command. The pods in the namespace `demo` are not in a mesh, so this change
    // breaks nothing.
    let change = "apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata: {name: default, namespace: demo}\n\
                  spec: {mtls: {mode: STRICT}}\n";
    fs::write(folder.join("change.yaml"), change).unwrap();
    fs::write(folder.join("script"), [PRELUDE, script].concat()).unwrap();
    let mut shell = Command::new("unshare");
    shell.args(["--mount", "timeout", "300", "sh", "-eu", "script"]);
    let output = kubectl.add_to_path(&mut shell).current_dir(&folder).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{errors}", output.status);
}

impl ReplacementPods<'_> {
    /// Returns a command that calls a port on which nothing listens.
    fn rejected_call(&self) -> String {
        let Pod { namespace, name, .. } = self.first;
        let url = format!("http://{}:9999/", self.second.ip);
        format!("kubectl exec --namespace={namespace} {name} -- sh -c 'wget -q -O - {url} || true'\n")
    }

    /// Returns the script for one command of the documentation.
    fn script_for(&self, line: &str) -> String {
        let line = line.replace("shop/web-0", &format!("demo/{}", self.second.name)).replace("shop/web", "demo/web");
        let mut script = format!("step '{}'\n", line.replace('\'', ""));
        if line.contains("FLOW_ID") {
            script += "ID=$(mesh-tracer observe -A --rejected -o json --last 1 | ";
            script += "sed -n '$s/.*\"id\":\"\\([^\"]*\\)\".*/\\1/p')\n";
            script += &line.replace("FLOW_ID", "$ID");
        } else if line.contains(" observe ") && line.contains(" -f") {
            // `observe -f` shows only new flows, so the script makes calls until a flow appears.
            writeln!(script, "{line} >out & P=$!").unwrap();
            let call = self.rejected_call();
            writeln!(script, "for _ in $(seq 100); do\n{call}[ -s out ] && break\ndone").unwrap();
            script += "wait_for REJECTED out\nkill -INT $P\nwait $P";
        } else if line.contains("mesh-tracer page") {
            writeln!(script, "{line} >out & P=$!\nwait_for http://127.0.0.1 out").unwrap();
            // A background job ignores SIGINT until it catches that signal, which is the second bit of this mask.
            script += "wait_for '^SigCgt:.*[2367abef]$' /proc/$P/status\nkill -INT $P\nwait $P";
        } else if line.contains(" check") || line.contains(" status") {
            // The exit status is 1, because the cluster has no Istio.
            write!(script, "{{ {line}; }} || [ $? = 1 ]").unwrap();
        } else {
            script += &line;
        }
        script + "\n"
    }
}
