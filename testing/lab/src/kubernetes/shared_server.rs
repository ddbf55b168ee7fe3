//! One API server for tests that each have a process of their own. A start costs several seconds of CPU time.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use serde::Deserialize;

use super::{ApiServer, ApiServerOptions, ServiceAccount};
use crate::programs::{self, ApiServerPrograms};

/// Runs `$@` with a stdin that closes when the process `$OWNER` ends. Then removes the file `$0`.
const KEEPER_SCRIPT: &str = r#"tail --pid="$OWNER" -f /dev/null | { "$@" 2>&1; rm -f "$0"; }"#;

/// The first line that `tracer-lab api-server` prints.
#[derive(Deserialize)]
struct StartedServer {
    folder: PathBuf,
    port: u16,
}

impl ApiServer {
    /// Returns the server of all processes that pass the same `note`, a file in which the first one describes it. The
    /// server has Istio's CRDs and the objects in `roles`, which create `account`. It ends with the process `owner`.
    ///
    /// Only a server from `start` can be killed, frozen or restarted.
    pub fn share(note: &Path, owner: u32, roles: &Path, account: &ServiceAccount) -> Result<Self> {
        let file = File::options().create(true).append(true).open(note);
        let mut file = file.with_context(|| format!("cannot create {}", note.display()))?;
        file.lock()?;
        let mut line = fs::read_to_string(note)?;
        if line.is_empty() {
            let keeper = Command::new("sh")
                .args(["-c", KEEPER_SCRIPT])
                .args([note, &programs::locate_tracer_lab()?])
                .args(["api-server", "--account", &format!("{}/{}", account.namespace, account.name), "--apply"])
                .arg(roles)
                .env("OWNER", owner.to_string())
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .process_group(0)
                .spawn()
                .context("cannot start sh")?;
            BufReader::new(keeper.stdout.context("a process without its pipe")?).read_line(&mut line)?;
            file.write_all(line.as_bytes())?;
        }
        let StartedServer { folder, port } =
            serde_json::from_str(&line).with_context(|| format!("cannot start the shared API server: {line}"))?;
        let (programs, options) = (ApiServerPrograms::locate()?, ApiServerOptions::default());
        Ok(Self { programs, options, port, etcd: None, process: None, folder, _cleanup: None })
    }
}
