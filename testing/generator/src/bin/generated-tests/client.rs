//! The application that makes the calls in a pod. It keeps running between the calls.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{ChildStdin, ChildStdout, Stdio};

use anyhow::{Context, Result};
use serde::Deserialize;
use tracer_generator::case::Call;
use tracer_generator::truth::Truth;
use tracer_harness::processes::ChildProcess;

use crate::api::ApiServer;

pub(crate) struct Client {
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
    _process: ChildProcess,
}

/// A line that `app call` prints. The times have the format of the access log.
#[derive(Deserialize)]
pub(crate) struct CallResult {
    pub(crate) start: String,
    pub(crate) end: String,
    /// The client's own port.
    pub(crate) port: u16,
    #[serde(flatten)]
    pub(crate) truth: Truth,
}

impl Client {
    pub(crate) fn start(api: &ApiServer, pod: &str) -> Result<Self> {
        let (namespace, name) = pod.split_once('/').with_context(|| format!("{pod} is not NAMESPACE/POD"))?;
        let args = ["exec", "--stdin", name, "--container=app", "--", "/programs/app", "call"];
        let mut exec = api.kubectl.in_namespace(namespace).background_command(&args);
        exec.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = ChildProcess::start(exec)?;
        let (stdin, stdout) =
            process.child.stdin.take().zip(process.child.stdout.take()).context("kubectl has no pipes")?;
        Ok(Self { stdin, stdout: BufReader::new(stdout).lines(), _process: process })
    }

    pub(crate) fn call(&mut self, call: &Call) -> Result<CallResult> {
        self.stdin.write_all(format!("{}\n", serde_json::to_string(call)?).as_bytes())?;
        let line = self.stdout.next().with_context(|| format!("the client in {} has ended", call.from))??;
        serde_json::from_str(&line).with_context(|| format!("the client printed {line}"))
    }
}
