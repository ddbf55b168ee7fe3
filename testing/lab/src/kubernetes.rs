//! A real Kubernetes API on this machine. etcd and kube-apiserver are two processes, so a test can kill kube-apiserver
//! while etcd keeps running.
//!
//! There is no controller and no kubelet. So apart from the API server's own objects, the cluster contains only what a
//! test created.

mod api;
mod etcd;
mod istiod;
mod fault_proxy;
mod shared_server;
mod simulated_fleet;
mod synthetic_cluster;

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rcgen::{KeyPair, PublicKeyData};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::programs::{self, ApiServerPrograms};
use crate::run;
pub use api::{ApiClient, parse_objects, read_istio_crds};
pub use etcd::Etcd;
pub use fault_proxy::{Fault, FaultProxy};
pub use istiod::{Istiod, XdsClient};
pub use simulated_fleet::{RequestLog, SimulatedDaemons, SimulatedFleet};
pub use synthetic_cluster::SyntheticCluster;

/// The token of the cluster's administrator.
const ADMIN_TOKEN: &str = "admin-token";

/// Settings for a new API server.
#[derive(Clone, Default, Debug)]
pub struct ApiServerOptions {
    /// Additional flags for kube-apiserver.
    pub flags: Vec<String>,
}

/// A running Kubernetes API. Its processes end when this value is dropped, or when the current process ends.
pub struct ApiServer {
    programs: ApiServerPrograms,
    options: ApiServerOptions,
    port: u16,
    /// `None` if another process owns the server.
    etcd: Option<ServerProcess>,
    process: Option<ServerProcess>,
    folder: PathBuf,
    /// The folder is removed last, because the processes write into it.
    _cleanup: Option<TempFolder>,
}

impl ApiServer {
    /// Starts etcd and kube-apiserver, and waits until the API is ready.
    pub async fn start(options: ApiServerOptions) -> Result<Self> {
        let programs = ApiServerPrograms::locate()?;
        let folder = TempFolder::create()?;
        write_server_files(folder.path())?;
        let mut etcd = start_etcd(&programs, folder.path())?;
        let socket = etcd_socket(folder.path());
        etcd.wait_until(async || UnixStream::connect(&socket).is_ok()).await?;
        let mut server = Self {
            programs,
            options,
            port: free_port()?,
            etcd: Some(etcd),
            process: None,
            folder: folder.path().to_owned(),
            _cleanup: Some(folder),
        };
        let admin = render_kubeconfig(&server.url(), Some(&server.ca()), &format!("{{token: {ADMIN_TOKEN}}}"));
        fs::write(server.folder.join("admin.conf"), admin).context("cannot write admin.conf")?;
        server.restart().await?;
        Ok(server)
    }

    /// Kills kube-apiserver with SIGKILL, so that its clients get no notice. etcd keeps running.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Starts kube-apiserver again with the same data and address, and waits until it is ready.
    pub async fn restart(&mut self) -> Result<()> {
        self.kill();
        let mut process = self.start_api_server()?;
        let api = self.admin();
        process.wait_until(async || api.get("/readyz").await.is_ok_and(|answer| answer.status == 200)).await?;
        self.process = Some(process);
        Ok(())
    }

    /// Stops or continues kube-apiserver with a signal. While it is stopped, the kernel still accepts connections for
    /// it, but no request gets an answer.
    pub fn freeze(&self, frozen: bool) -> Result<()> {
        let process = self.process.as_ref().context("kube-apiserver is not running")?;
        process.signal(if frozen { Signal::STOP } else { Signal::CONT })
    }

    /// Creates CustomResourceDefinitions and waits until the API serves each of their versions.
    pub async fn install(&self, definitions: Vec<Value>) -> Result<()> {
        install_definitions(&self.admin(), &definitions).await
    }

    /// Waits until the API refuses a revoked token. After the revocation, the API still accepts the token for up to ten
    /// seconds, because it caches successful authentications.
    pub async fn wait_until_refused(&self, token: &str) -> Result<()> {
        let api = self.api_with(token);
        wait_until("the API refuses the token", async || Ok(api.get("/api").await?.status == 401)).await
    }

    /// Waits until kube-apiserver has received all changes of pods, Services and EndpointSlices from etcd.
    ///
    /// After many changes, the cache of kube-apiserver lags behind etcd. Until the cache has caught up, a request to
    /// list the current objects fails with `504 Too large resource version`.
    pub async fn catch_up(&self) -> Result<()> {
        let admin = self.admin();
        for path in ["/api/v1/pods", "/api/v1/services", "/apis/discovery.k8s.io/v1/endpointslices"] {
            let newest = admin.get(&format!("{path}?limit=1")).await?.object()?;
            let version = newest["metadata"]["resourceVersion"].as_str();
            let version = version.with_context(|| format!("{path}: a list without a resourceVersion"))?;
            // The next request succeeds only when the cache has reached `version`. The request must have no `limit`:
            // with a `limit`, kube-apiserver would answer from etcd instead of its cache.
            let empty_list = format!(
                "{path}?labelSelector=nothing=at-all&resourceVersion={version}&resourceVersionMatch=NotOlderThan"
            );
            let description = format!("the cache of {path} has reached version {version}");
            wait_until(&description, async || Ok(admin.get(&empty_list).await?.status == 200)).await?;
        }
        Ok(())
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn url(&self) -> String {
        format!("https://{}", self.address())
    }

    /// Returns the PEM file with the certificate that verifies the server.
    pub fn ca(&self) -> PathBuf {
        self.folder.join("certificates/apiserver.crt")
    }

    /// Returns a folder that is removed with the server.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the audit log: a JSON object on each line (`audit.k8s.io/v1 Event`, level Metadata).
    pub fn audit_log(&self) -> PathBuf {
        self.folder.join("audit.log")
    }

    fn kubectl(&self) -> &Path {
        &self.programs.kubectl
    }

    /// Returns a client with the administrator's token.
    pub fn admin(&self) -> ApiClient {
        self.api_with(ADMIN_TOKEN)
    }

    /// Returns a client with this token.
    pub fn api_with(&self, token: &str) -> ApiClient {
        ApiClient::new(self.address(), self.ca(), token)
    }

    pub fn etcd(&self) -> Etcd {
        Etcd::new(etcd_socket(&self.folder))
    }

    /// Returns the process ids of etcd and, if it runs, of kube-apiserver.
    pub fn pids(&self) -> Vec<u32> {
        [self.etcd.as_ref(), self.process.as_ref()].into_iter().flatten().map(ServerProcess::id).collect()
    }

    fn start_api_server(&self) -> Result<ServerProcess> {
        let folder = &self.folder;
        let path_of = |file: &str| folder.join(file).display().to_string();
        let mut command = command_with_death_signal(&self.programs.api_server);
        command.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1"]);
        command.arg(format!("--secure-port={}", self.port));
        command.arg(format!("--cert-dir={}", path_of("certificates")));
        command.arg(format!("--etcd-servers=unix://{}", etcd_socket(folder).display()));
        command.arg(format!("--token-auth-file={}", path_of("tokens.csv"))).arg("--authorization-mode=RBAC");
        command.arg("--service-account-issuer=https://kubernetes.default.svc");
        command.arg(format!("--service-account-key-file={}", path_of("service-account.pub")));
        command.arg(format!("--service-account-signing-key-file={}", path_of("service-account.key")));
        command.args(["--service-cluster-ip-range=10.96.0.0/16", "--endpoint-reconciler-type=none"]);
        // The admission plugin `ServiceAccount` is off, so that tests can create a pod whose ServiceAccount does not
        // exist.
        command.args(["--disable-admission-plugins=ServiceAccount", "--enable-priority-and-fairness=false"]);
        command.arg(format!("--audit-policy-file={}", path_of("audit.yaml")));
        command.arg(format!("--audit-log-path={}", path_of("audit.log"))).args(&self.options.flags);
        ServerProcess::start(command, folder, "kube-apiserver")
    }
}

fn start_etcd(programs: &ApiServerPrograms, folder: &Path) -> Result<ServerProcess> {
    let mut command = command_with_death_signal(&programs.etcd);
    command.args(etcd_flags(folder));
    ServerProcess::start(command, folder, "etcd")
}

/// Returns the flags that run etcd as a single member, with its sockets in `folder`.
pub(crate) fn etcd_flags(folder: &Path) -> Vec<String> {
    let socket = |name: &str| format!("unix://{}", folder.join(name).display());
    // With `--unsafe-no-fsync`, etcd does not sync its data to the disk. The data is needed only during the test.
    let fixed = [
        "--advertise-client-urls=http://127.0.0.1:0",
        "--unsafe-no-fsync",
        "--quota-backend-bytes=8589934592",
        "--log-level=error",
        "--heartbeat-interval=20",
        "--election-timeout=200",
    ];
    let mut flags = fixed.map(str::to_owned).to_vec();
    flags.push(format!("--data-dir={}", folder.join("etcd").display()));
    flags.push(format!("--listen-client-urls={}", socket("etcd.sock")));
    flags.push(format!("--listen-peer-urls={}", socket("peer.sock")));
    flags
}

fn etcd_socket(folder: &Path) -> PathBuf {
    folder.join("etcd.sock")
}

fn write_server_files(folder: &Path) -> Result<()> {
    let [private, public] = service_account_keys()?;
    let files = [
        ("service-account.key", private),
        ("service-account.pub", public),
        ("tokens.csv", format!("{ADMIN_TOKEN},admin,admin,\"system:masters\"\n")),
        ("audit.yaml", AUDIT_POLICY.to_owned()),
    ];
    for (file, text) in files {
        fs::write(folder.join(file), text).with_context(|| format!("cannot write {file}"))?;
    }
    Ok(())
}

/// The audit policy. It logs only the requests of ServiceAccounts.
const AUDIT_POLICY: &str = "\
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [ResponseStarted, ResponseComplete, Panic]
rules:
- level: Metadata
  userGroups: [system:serviceaccounts]
- level: None
";

/// Returns the key pair that signs and verifies the tokens of ServiceAccounts.
pub(crate) fn service_account_keys() -> Result<[String; 2]> {
    let key = KeyPair::generate().context("cannot make a key")?;
    Ok([key.serialize_pem(), pem("PUBLIC KEY", &key.subject_public_key_info())])
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

/// Returns a free port. kube-apiserver cannot choose one itself, because it does not accept port 0.
fn free_port() -> Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no free port on 127.0.0.1")?;
    Ok(listener.local_addr().context("cannot read the address of a socket")?.port())
}

/// A ServiceAccount of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceAccount {
    pub namespace: String,
    pub name: String,
}

impl ServiceAccount {
    pub fn new(namespace: &str, name: &str) -> Self {
        Self { namespace: namespace.to_owned(), name: name.to_owned() }
    }

    /// Returns the account's user name in role bindings and in the audit log.
    pub fn user(&self) -> String {
        format!("system:serviceaccount:{}:{}", self.namespace, self.name)
    }

    /// Requests a new token for the ServiceAccount, which must exist.
    pub async fn token(&self, server: &ApiServer) -> Result<String> {
        let Self { namespace, name } = self;
        let request = json!({ "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {} });
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token");
        let response = server.admin().post(&path, &request).await?;
        Ok(response["status"]["token"].as_str().context("the API granted no token")?.to_owned())
    }
}

/// Returns a kubeconfig with one context, `test`, which connects to `url`.
///
/// `user` is a YAML flow mapping such as `{token: abc}`. Without `ca`, the machine's own certificate authorities verify
/// the server.
pub fn render_kubeconfig(url: &str, ca: Option<&Path>, user: &str) -> String {
    let ca = ca.map_or_default(|ca| format!(", certificate-authority: {:?}", ca.display().to_string()));
    format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: test\n\
         clusters: [{{name: test, cluster: {{server: {url:?}{ca}}}}}]\n\
         users: [{{name: test, user: {user}}}]\n\
         contexts: [{{name: test, context: {{cluster: test, user: test}}}}]\n"
    )
}

impl ApiServer {
    /// Builds a command that runs `script` in a shell, with kubectl and helm on its PATH and the administrator's
    /// kubeconfig.
    pub fn shell(&self, script: &str) -> Result<Command> {
        let config = self.folder().join("admin.conf");
        let programs = self.kubectl().parent().context("the path of kubectl has no parent folder")?;
        let mut shell = Command::new("sh");
        // kubectl keeps its discovery cache in HOME.
        shell.args(["-ec", script]).env("KUBECONFIG", config).env("HOME", self.folder());
        shell.env("PATH", format!("{}:{}:/usr/bin:/bin", programs.display(), programs::tools_folder().display()));
        Ok(shell)
    }
}

/// The maximum time to wait until a program is ready. The start takes 3 s on an idle machine, and 10 s on a busy one.
/// With 100,000 pods in etcd, the start takes 20 s.
const READY_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running etcd or kube-apiserver. Dropping this value kills the process.
struct ServerProcess {
    child: Child,
    name: &'static str,
    log: PathBuf,
}

/// Builds a command that runs `program`. The kernel kills the program as soon as the thread that started it ends. So
/// start the command with `run::spawn_child`, which uses a thread that lives as long as this process.
fn command_with_death_signal(program: &Path) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

impl ServerProcess {
    /// Starts a process. Its stderr is appended to `NAME.log` in `folder`.
    fn start(mut command: Command, folder: &Path, name: &'static str) -> Result<Self> {
        let log = folder.join(format!("{name}.log"));
        let output = File::options().create(true).append(true).open(&log);
        let output = output.with_context(|| format!("cannot create {}", log.display()))?;
        command.current_dir(folder).stdin(Stdio::null()).stdout(Stdio::null()).stderr(output).process_group(0);
        let child = run::spawn_child(command).with_context(|| format!("cannot start {name}"))?;
        Ok(Self { child, name, log })
    }

    fn id(&self) -> u32 {
        self.child.id()
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(Pid::from_child(&self.child), signal).with_context(|| format!("cannot signal {}", self.name))
    }

    /// Polls until the process is ready. Fails if it ends or takes too long.
    async fn wait_until(&mut self, is_ready: impl AsyncFn() -> bool) -> Result<()> {
        let name = self.name;
        let ready = async {
            while !is_ready().await {
                if let Some(status) = self.child.try_wait().with_context(|| format!("cannot watch {name}"))? {
                    bail!("{name} ended with {status}");
                }
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        let ready =
            timeout(READY_TIMEOUT, ready).await.with_context(|| format!("{name} is not ready after {READY_TIMEOUT:?}"));
        ready.flatten().with_context(|| self.last_log_lines())
    }

    fn last_log_lines(&self) -> String {
        let log = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(10)..].join("\n")
    }
}

/// Polls until `condition` is true. To wait until a `ServerProcess` is ready, use `ServerProcess::wait_until`, which
/// also fails as soon as the process ends.
pub(crate) async fn wait_until(description: &str, condition: impl AsyncFn() -> Result<bool>) -> Result<()> {
    let done = async {
        while !condition().await? {
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    };
    timeout(READY_TIMEOUT, done)
        .await
        .with_context(|| format!("timed out after {READY_TIMEOUT:?} waiting until {description}"))
        .flatten()
}

/// Does the work of `ApiServer::install` on any API server.
pub(crate) async fn install_definitions(api: &ApiClient, definitions: &[Value]) -> Result<()> {
    for definition in definitions {
        api.apply(definition).await?;
    }
    for definition in definitions {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let (group, plural) = (text(&definition["spec"]["group"]), text(&definition["spec"]["names"]["plural"]));
        let versions = definition["spec"]["versions"].as_array().into_iter().flatten();
        for version in versions.filter(|version| version["served"] == true) {
            let path = format!("/apis/{group}/{}/{plural}?limit=1", text(&version["name"]));
            let description = format!("the API serves {path}");
            wait_until(&description, async || Ok(api.get(&path).await?.status == 200)).await?;
        }
    }
    Ok(())
}

impl Drop for ServerProcess {
    fn drop(&mut self) {
        // Both calls fail only if the child was reaped before.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// A shell script that waits until its stdin closes, and then removes the folder `$0`. It retries, because processes
/// that are being killed may still write to this folder.
const CLEANUP_SCRIPT: &str = r#"cat; until rm -rf -- "$0" 2>/dev/null; do :; done"#;

/// A temporary folder that is removed when this value is dropped, or when this process ends.
///
/// Tests keep their API server in a `static`, which Rust never drops. So `Drop` alone cannot remove the folder.
/// Instead, a shell runs `CLEANUP_SCRIPT`, with a pipe from this process as its stdin. When this process ends, the
/// kernel closes the pipe, and the shell removes the folder.
pub(crate) struct TempFolder {
    path: PathBuf,
    cleaner: Child,
    cleaner_stdin: Option<ChildStdin>,
}

impl TempFolder {
    /// Creates the folder in the machine's temporary directory, such as `/tmp`. The path must be short, because the
    /// folder will contain Unix sockets, whose paths are limited to 108 characters.
    pub(crate) fn create() -> Result<Self> {
        static FOLDERS: AtomicU32 = AtomicU32::new(0);
        let number = FOLDERS.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("tracer-lab-{}-{number}", std::process::id()));
        // The folder contains keys and tokens, so only its owner may enter it.
        fs::DirBuilder::new().mode(0o700).create(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let mut cleaner = Command::new("sh");
        cleaner
            .args(["-c", CLEANUP_SCRIPT])
            .arg(&path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        // The shell gets its own process group, so that Ctrl-C ends only the test and the cleanup still runs.
        let mut cleaner = cleaner.process_group(0).spawn().context("cannot start sh")?;
        let cleaner_stdin = cleaner.stdin.take();
        Ok(Self { path, cleaner, cleaner_stdin })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempFolder {
    fn drop(&mut self) {
        drop(self.cleaner_stdin.take());
        let _removed = self.cleaner.wait();
    }
}
