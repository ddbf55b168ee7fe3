//! Runs the real kubectl, and looks at the processes and probes of all nodes. The nodes share the kernel of this
//! machine, so the test can see their processes and probes directly.

use aya::programs::loaded_programs;
use rustix::process::Pid;
use serde_json::Value;
use std::ffi::OsStr;
use std::fs;
use std::io::{BufRead, BufReader, Lines, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tracer_harness::workspace::Workspace;
use tracer_lab::cluster::{Cluster, REGISTRY_ADDRESS};

use crate::pages::documented_commands;

/// The tag of the pushed image. It differs from the version, so that a command fails if it drops the tag.
const PUSHED_TAG: &str = "pushed";

/// The clients of a cluster, with assertions instead of errors.
pub(crate) struct Kubectl<'c> {
    cluster: &'c Cluster,
    client: tracer_harness::kubectl::Kubectl,
}

#[derive(Clone, Debug)]
pub(crate) struct Pod {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) ip: String,
}

/// A running kubectl. Dropping it ends the process.
pub(crate) struct KubectlProcess(Child);

impl<'c> Kubectl<'c> {
    pub(crate) fn new(cluster: &'c Cluster) -> Self {
        let client = tracer_harness::kubectl::Kubectl::new(&Workspace::current(), &cluster.kubeconfig()).unwrap();
        Self { cluster, client }
    }

    /// Returns the output. Panics if the command fails.
    pub(crate) fn run(&self, args: &[&str]) -> String {
        self.client.run(args).unwrap()
    }

    /// Returns whether the command succeeds, and its output. If it fails, the output includes the errors.
    pub(crate) fn try_run(&self, args: &[&str]) -> (bool, String) {
        let output = self.client.command(args).output().unwrap();
        let text = [&output.stdout[..], if output.status.success() { &[] } else { &output.stderr }].concat();
        (output.status.success(), String::from_utf8(text).unwrap())
    }

    /// Returns the pod of this application on this node.
    pub(crate) fn pod(&self, namespace: &str, app: &str, node: u8) -> Pod {
        // The condition `namespace == app` identifies the pods of mesh-tracer, which use a different label.
        let label = if namespace == app { "app.kubernetes.io/name" } else { "app" };
        let pods = self.run(&[
            "get",
            "pods",
            "--namespace",
            namespace,
            "--selector",
            &format!("{label}={app}"),
            "--output=json",
        ]);
        let pods: Value = serde_json::from_str(&pods).unwrap();
        let is_on_node = |pod: &&Value| {
            pod["spec"]["nodeName"] == format!("node{node}") && pod["metadata"]["deletionTimestamp"].is_null()
        };
        let pod = pods["items"].as_array().unwrap().iter().find(is_on_node).unwrap_or_else(|| panic!("{app}: {pods}"));
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        Pod { namespace: namespace.to_owned(), name: text(&pod["metadata"]["name"]), ip: text(&pod["status"]["podIP"]) }
    }

    pub(crate) fn exec(&self, pod: &Pod, command: &[&str]) -> String {
        let args = ["exec", "--namespace", &pod.namespace, &pod.name, "--"];
        self.run(&[&args, command].concat())
    }

    /// Sends a request from a pod. Ignores the status of the response.
    pub(crate) fn call(&self, from: &Pod, url: &str) {
        self.exec(from, &["sh", "-c", &format!("wget -q -O - {url} || true")]);
    }

    /// Sends one request after another until the returned `KubectlProcess` is dropped.
    pub(crate) fn call_repeatedly(&self, from: &Pod, url: &str) -> KubectlProcess {
        // When kubectl ends, the shell in the container keeps running, and only its stdin is closed. To stop the loop
        // at that moment, the script waits for the end of stdin with `cat`, and then runs `kill`.
        let script = format!("while wget -q -O - {url}; true; do :; done & cat; kill $!");
        self.spawn(&["exec", "--stdin", "--namespace", &from.namespace, &from.name, "--", "sh", "-c", &script])
    }

    /// Runs `kubectl mesh-tracer`. Returns the exit status, stdout and stderr.
    pub(crate) fn run_plugin(&self, args: &[&str]) -> (Option<i32>, String, String) {
        let output = self.plugin_command(args).output().unwrap();
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (output.status.code(), text(output.stdout), text(output.stderr))
    }

    /// Starts `kubectl mesh-tracer` with a command that does not end by itself.
    pub(crate) fn spawn_plugin(&self, args: &[&str]) -> KubectlProcess {
        KubectlProcess(self.plugin_command(args).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap())
    }

    /// Runs a line in a shell, in the root of the repository. Returns its stdout. Panics if any program of a pipeline
    /// fails, or after five minutes.
    pub(crate) fn run_shell(&self, line: &str) -> String {
        let mut shell = Command::new("timeout");
        shell.args(["300", "bash", "-o", "pipefail", "-ec", line]);
        shell.env("IMAGE", pushed_image()).current_dir(crate::crate_path("../.."));
        let output = self.add_to_path(&mut shell).output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        let pods = || self.try_run(&["describe", "pods", "--namespace=mesh-tracer"]).1;
        assert!(output.status.success(), "{line}: {}\n{stdout}{stderr}\n{}", output.status, pods());
        stdout
    }

    /// Adds kubectl, its plugin, helm and mesh-tracer to the PATH of a shell, and sets the variables for this cluster.
    pub(crate) fn add_to_path<'s>(&self, shell: &'s mut Command) -> &'s mut Command {
        let kubectl = self.plugin_command(&[]);
        for (name, value) in kubectl.get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        let folder = |program: &OsStr| Path::new(program).parent().unwrap().display().to_string();
        let [kubectl, mesh_tracer] = [kubectl.get_program(), tracer_tests::mesh_tracer().as_os_str()].map(folder);
        shell.env(
            "PATH",
            format!(
                "{kubectl}:{mesh_tracer}:{}:{}:/usr/sbin:/usr/bin:/sbin:/bin",
                self.plugin_folder().display(),
                crate::crate_path("../../.setup/bin").display()
            ),
        )
    }

    /// Returns a folder that is deleted with the cluster.
    pub(crate) fn folder(&self) -> &Path {
        self.cluster.folder()
    }

    /// Creates a kustomization that installs `manifests/overlays/{name}`, but uses the pushed image. Returns the
    /// folder of the kustomization.
    pub(crate) fn create_overlay(&self, name: &str) -> PathBuf {
        let folder = self.cluster.folder().join(name);
        fs::create_dir_all(&folder).unwrap();
        let path_to_root = "../".repeat(folder.canonicalize().unwrap().components().count() - 1);
        let overlays = crate::crate_path("../../manifests/overlays").canonicalize().unwrap();
        let text = format!(
            "resources: [{path_to_root}{}/{name}]\nimages: [{{name: mesh-tracer, newName: '{REGISTRY_ADDRESS}/mesh-tracer', newTag: {PUSHED_TAG}}}]\n",
            overlays.display().to_string().trim_start_matches('/')
        );
        fs::write(folder.join("kustomization.yaml"), text).unwrap();
        folder
    }

    fn plugin_folder(&self) -> PathBuf {
        self.cluster.folder().join("plugins")
    }

    fn plugin_command(&self, args: &[&str]) -> Command {
        let folder = self.plugin_folder();
        fs::create_dir_all(&folder).unwrap();
        let plugin = folder.join("kubectl-mesh_tracer");
        if !plugin.exists() {
            symlink(tracer_tests::mesh_tracer(), plugin).unwrap();
        }
        let mut kubectl = self.cluster.kubectl();
        kubectl.env("PATH", &folder).env_remove("RUST_LOG").arg("mesh-tracer").args(args);
        kubectl
    }

    /// Starts a command without waiting for its end.
    pub(crate) fn spawn(&self, args: &[&str]) -> KubectlProcess {
        let mut kubectl = self.client.command(args);
        kubectl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        KubectlProcess(kubectl.spawn().unwrap())
    }
}

impl KubectlProcess {
    /// Returns the first line and ends the process.
    pub(crate) fn first_line(mut self) -> String {
        self.read_line()
    }

    /// Returns the first line. The process continues.
    pub(crate) fn read_line(&mut self) -> String {
        BufReader::new(self.0.stdout.take().unwrap()).lines().next().unwrap().unwrap()
    }

    /// Waits for the end of the process. Returns its output.
    pub(crate) fn wait_for_output(mut self) -> String {
        let mut output = String::new();
        self.0.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        output
    }
}

impl Drop for KubectlProcess {
    fn drop(&mut self) {
        let _killed = self.0.kill();
        let _reaped = self.0.wait();
    }
}

/// An installation of mesh-tracer on every node.
pub(crate) struct Installation<'k> {
    kubectl: &'k Kubectl<'k>,
    pub(crate) why_command: String,
    uninstall_command: String,
}

/// The maximum number of attempts to find a record in a journal. Each attempt takes about a quarter of a second.
const MAX_READS: u32 = 80;

impl<'k> Installation<'k> {
    /// Runs the commands with which the README installs mesh-tracer. The debug program and its image replace the two
    /// release builds.
    pub(crate) fn follow_readme(kubectl: &'k Kubectl<'k>) -> Self {
        let commands = documented_commands("README.md", "Installation");
        let [client, image, push, install @ .., why, uninstall] = &commands[..] else { panic!("{commands:?}") };
        assert_eq!([client, image], ["cargo install --locked --path tracer-cli", "cargo xtask image"]);
        // `cargo xtask` has started this test, so its program is beside mesh-tracer.
        let push = push.strip_prefix("cargo ").unwrap();
        kubectl.run_shell(&format!("{push} --archive '{}'", image_path().display()));
        for command in install {
            kubectl.run_shell(command);
        }
        Self { kubectl, why_command: why.clone(), uninstall_command: uninstall.clone() }
    }

    pub(crate) fn uninstall(self) {
        self.kubectl.run_shell(&self.uninstall_command);
    }

    /// Waits until the journal of this node has a record that `matches` accepts. Returns the first such record.
    pub(crate) fn wait_for_record(&self, node: u8, matches: impl Fn(&Value) -> bool) -> Value {
        let pod = self.kubectl.pod("mesh-tracer", "mesh-tracer", node);
        let mut output = String::new();
        for _ in 0..MAX_READS {
            let journal =
                ["/mesh-tracer", "observe", "--all", "--journal", "/var/log/mesh-tracer/flows.jsonl", "-o", "json"];
            output = self.kubectl.exec(&pod, &journal);
            let mut records = output.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            if let Some(record) = records.find(|record| matches(record)) {
                return record;
            }
        }
        panic!("node{node} has no such flow:\n{output}")
    }
}

/// Returns the path of the image with the debug program, unless the part `image` names the release image.
fn image_path() -> PathBuf {
    let image = tracer_harness::shell::read_path_variable("MESH_TRACER_TEST_IMAGE")
        .unwrap_or_else(|| tracer_tests::mesh_tracer().with_file_name("../image/mesh-tracer-test.tar"));
    assert!(image.is_file(), "no {}: run this test with `cargo xtask cluster test`", image.display());
    image
}

/// Returns the name of that image in the cluster's registry.
pub(crate) fn pushed_image() -> String {
    format!("{REGISTRY_ADDRESS}/mesh-tracer:{PUSHED_TAG}")
}

/// Returns the process ids of all daemons on this machine.
pub(crate) fn daemon_pids() -> Vec<u32> {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    let ids = processes.filter_map(|entry| entry.file_name().to_string_lossy().parse::<u32>().ok());
    let is_daemon =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "mesh-tracer");
    let is_in_pod = |pid: &u32| {
        fs::read_to_string(format!("/proc/{pid}/environ")).is_ok_and(|all| all.contains("KUBERNETES_PORT="))
    };
    ids.filter(is_daemon).filter(is_in_pod).collect()
}

/// Returns the process id of this node's daemon.
pub(crate) fn daemon_pid(node: &str) -> Pid {
    let variable = format!("NODE_NAME={node}\0");
    let is_on_node =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/environ")).is_ok_and(|all| all.contains(&variable));
    let pid = daemon_pids().into_iter().find(is_on_node).unwrap();
    Pid::from_raw(pid.cast_signed()).unwrap()
}

/// Returns the names of the loaded probes for socket states and first bytes.
pub(crate) fn loaded_probes() -> Vec<String> {
    let names = loaded_programs().map(|program| program.unwrap().name_as_str().unwrap_or_default().to_owned());
    names.filter(|name| ["first_bytes", "inet_sock_set"].iter().any(|probe| name.starts_with(probe))).collect()
}

/// Sends a request. Returns the whole response.
pub(crate) fn get(address: &str, path: &str) -> String {
    let mut response = String::new();
    send_request(address, path).read_to_string(&mut response).unwrap();
    response
}

/// Sends a request. Returns an iterator over the lines of a streaming response.
pub(crate) fn get_lines(address: &str, path: &str) -> Lines<BufReader<TcpStream>> {
    BufReader::new(send_request(address, path)).lines()
}

fn send_request(address: &str, path: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    // The timeout is long, because `mesh-tracer page` can be slow to send data. It must first exec into the pod of each
    // daemon, and then wait until a daemon has flows to send.
    stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n").unwrap();
    stream
}
