//! The cluster's API server, through `kubectl proxy`. A run makes thousands of requests, which would each cost a start of
//! kubectl. The proxy listens on a socket in a private folder.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tracer_generator::case::{items, text};
use tracer_harness::kubectl::Kubectl;
use tracer_harness::processes::ChildProcess;
use tracer_harness::shell;
use tracer_harness::workspace::Workspace;

/// The longest wait for one state of the cluster.
const MAX_WAIT_SECONDS: f64 = 120.0;

pub(crate) struct ApiServer {
    _proxy: ChildProcess,
    folder: TempDir,
    pub(crate) kubectl: Kubectl,
}

impl ApiServer {
    pub(crate) fn connect(workspace: &Workspace, kubeconfig: &Path) -> Result<Self> {
        let (kubectl, folder) = (Kubectl::new(workspace, kubeconfig)?, tempfile::tempdir()?);
        let mut proxy = kubectl.background_command(&["proxy", "--unix-socket"]);
        proxy.arg(folder.path().join("api"));
        proxy.stdout(Stdio::null()).stderr(Stdio::null());
        let api = Self { _proxy: ChildProcess::start(proxy)?, folder, kubectl };
        wait_for("`kubectl proxy`", || Ok(UnixStream::connect(api.folder.path().join("api")).ok()))?;
        api.get("/version")?;
        Ok(api)
    }

    /// Sends a request, and returns the status and the stream of the body.
    pub(crate) fn open(&self, method: &str, path: &str, body: &str) -> Result<(u16, BufReader<UnixStream>)> {
        send_request(UnixStream::connect(self.folder.path().join("api"))?, method, path, body)
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<(u16, Value)> {
        let (status, reader) = self.open(method, path, body)?;
        Ok((status, serde_json::from_reader(reader).with_context(|| format!("{method} {path} returned {status}"))?))
    }

    pub(crate) fn get(&self, path: &str) -> Result<Value> {
        let (status, body) = self.request("GET", path, "")?;
        ensure!(status == 200, "cannot get {path}: {}", body["message"]);
        Ok(body)
    }

    /// Returns the objects of a kind in all namespaces. `query` is empty or begins with `?`.
    pub(crate) fn list(&self, (version, kind): (&str, &str), query: &str) -> Result<Vec<Value>> {
        let mut objects =
            items(&self.get(&format!("{}{query}", collection_path(version, kind, "")))?["items"]).to_vec();
        for object in &mut objects {
            (object["apiVersion"], object["kind"]) = (version.into(), kind.into());
        }
        Ok(objects)
    }

    /// Creates or changes an object. The inner error is the reason why the API server finds the object invalid.
    pub(crate) fn try_apply(&self, object: &Value, subresource: &str) -> Result<Result<(), String>> {
        let path = format!("{}{subresource}?fieldManager=generator&force=true", object_path(object));
        let (status, body) = self.request("PATCH", &path, &object.to_string())?;
        match status {
            200 | 201 => Ok(Ok(())),
            400 | 422 => Ok(Err(text(&body["message"]).to_owned())),
            _ if text(&body["message"]).contains("duplicate entries") => Ok(Err(text(&body["message"]).to_owned())),
            _ => bail!("cannot apply {}: {}", object_path(object), body["message"]),
        }
    }

    pub(crate) fn apply(&self, object: &Value, subresource: &str) -> Result<()> {
        self.try_apply(object, subresource)?.map_err(anyhow::Error::msg)
    }

    pub(crate) fn delete(&self, object: &Value) -> Result<()> {
        let (status, body) = self.request("DELETE", &object_path(object), "")?;
        ensure!(matches!(status, 200 | 202 | 404), "cannot delete {}: {}", object_path(object), body["message"]);
        Ok(())
    }
}

/// Sends a request in HTTP/1.0, whose answer has no chunks and ends with the connection.
fn send_request<S: Read + Write>(mut stream: S, method: &str, path: &str, body: &str) -> Result<(u16, BufReader<S>)> {
    let format = if body.is_empty() { "application/json" } else { "application/apply-patch+yaml" };
    let headers = format!("Host: localhost\r\nContent-Type: {format}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    let mut reader = BufReader::new(stream);
    let head = (&mut reader).lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
    let head = head.collect::<Result<Vec<_>, _>>()?;
    let status = head.first().and_then(|line| line.split(' ').nth(1)?.parse().ok());
    Ok((status.with_context(|| format!("the answer to {method} {path} is not HTTP"))?, reader))
}

fn collection_path(version: &str, kind: &str, namespace: &str) -> String {
    let root = if version.contains('/') { "apis" } else { "api" };
    let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
    let singular = kind.to_lowercase();
    let plural = match singular.strip_suffix('y') {
        Some(stem) if !stem.ends_with('a') => format!("{stem}ies"),
        _ if singular.ends_with('s') => format!("{singular}es"),
        _ => format!("{singular}s"),
    };
    format!("/{root}/{version}{scope}/{plural}")
}

pub(crate) fn object_path(object: &Value) -> String {
    let [namespace, name] = ["namespace", "name"].map(|key| text(&object["metadata"][key]));
    format!("{}/{name}", collection_path(text(&object["apiVersion"]), text(&object["kind"]), namespace))
}

/// Polls until `read` returns a value.
pub(crate) fn wait_for<T>(what: &str, mut read: impl FnMut() -> Result<Option<T>>) -> Result<T> {
    let elapsed = shell::start_stopwatch();
    loop {
        if let Some(value) = read()? {
            return Ok(value);
        }
        ensure!(elapsed() < MAX_WAIT_SECONDS, "gave up waiting for {what} after {MAX_WAIT_SECONDS} s");
        #[expect(clippy::disallowed_methods, reason = "polls, because Envoy has no notification")]
        thread::sleep(Duration::from_secs_f64((elapsed() / 5.0).clamp(0.1, 0.5)));
    }
}
