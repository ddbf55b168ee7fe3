//! The file with the cases of one run and their real results. It is JSON, compressed with gzip.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::case::{Call, Origin};
use crate::truth::{ProxyRole, Truth};

/// A case after it has run.
#[derive(Clone, Serialize, Deserialize)]
pub struct RecordedCase {
    pub origin: Origin,
    /// The objects that differ between cases, as the API server returned them.
    pub objects: Vec<Value>,
    pub calls: Vec<(Call, Truth)>,
    /// Whether an Envoy rejected a part of its configuration. It then kept what it had without the objects of this case.
    #[serde(default)]
    pub has_rejected_update: bool,
}

impl RecordedCase {
    /// Returns this case with the calls that a user can name by a URL alone, without a client and an address. These are
    /// the calls of a client outside the mesh to a default port, for which the gateway had a route.
    #[must_use]
    pub fn ask_by_url(&self) -> Self {
        let by_url = |(call, truth): &(Call, Truth)| {
            let line = truth.log.first().filter(|line| line.role == ProxyRole::Gateway)?;
            let has_route =
                !line.has_flag("NR") && !line.has_flag("DPE") && (line.upstream.is_some() || line.status / 100 == 3);
            let host = call.host.as_ref().filter(|host| !host.contains(':'))?;
            let scheme = match (&*call.send, call.to.rsplit(':').next()?) {
                ("http", "80") => "http",
                ("tls", "443") if call.sni == call.host => "https",
                _ => return None,
            };
            let to = format!("{scheme}://{host}{}", call.path.as_deref().unwrap_or("/"));
            let call = Call { from: String::new(), to, host: None, sni: None, path: None, ..call.clone() };
            has_route.then(|| (call, truth.clone()))
        };
        // An egress gateway is no entry for clients outside the cluster.
        let calls = self.calls.iter().filter(|_| self.origin.family != "egress").filter_map(by_url).collect();
        Self { calls, ..self.clone() }
    }
}

/// The cases of one run.
#[derive(Serialize, Deserialize)]
pub struct Recording<Case = RecordedCase> {
    /// The objects that all cases share.
    pub world: Vec<Value>,
    pub cases: Vec<Case>,
}

impl<Case: Serialize + DeserializeOwned> Recording<Case> {
    pub fn read(file: &Path) -> Result<Self> {
        let mut json = Vec::new();
        let read = File::open(file).and_then(|file| GzDecoder::new(file).read_to_end(&mut json));
        read.with_context(|| format!("cannot read {}", file.display()))?;
        serde_json::from_slice(&json).with_context(|| format!("{} is not a recording", file.display()))
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&serde_json::to_vec(self)?)?;
        fs::write(file, encoder.finish()?).with_context(|| format!("cannot write {}", file.display()))
    }
}
