//! Writes objects directly to the API server's etcd, through etcd's JSON gateway.
//!
//! The writes bypass the API server's validation and admission. Even the creation time is stored as given.

use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::UnixStream;
use tokio::task::JoinSet;

use super::api::{storage_key, storage_prefixes};

/// The number of parallel writers. More writers are not faster.
const WRITERS: usize = 16;

/// The etcd of an API server.
#[derive(Clone, Debug)]
pub struct Etcd {
    socket: PathBuf,
}

/// A connection to etcd.
struct EtcdSession {
    http: SendRequest<Full<Bytes>>,
}

impl Etcd {
    pub(super) fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    /// Writes the objects, and returns how many it wrote. The API server sends ordinary watch events for these objects.
    pub async fn seed(&self, objects: impl IntoIterator<Item = Value>) -> Result<usize> {
        let mut batches: [Vec<Value>; WRITERS] = Default::default();
        let mut count = 0;
        for object in objects {
            batches[count % WRITERS].push(object);
            count += 1;
        }
        let mut writers = JoinSet::new();
        for batch in batches.into_iter().filter(|batch| !batch.is_empty()) {
            let etcd = self.clone();
            writers.spawn(async move {
                let mut session = etcd.session().await?;
                for object in batch {
                    session.put(&storage_key(&object)?, &serde_json::to_vec(&object)?).await?;
                }
                Ok::<_, anyhow::Error>(())
            });
        }
        while let Some(done) = writers.join_next().await {
            done.context("a writer panicked")??;
        }
        Ok(count)
    }

    /// Writes one object. Use this function if the order of the writes matters, because `seed` writes in parallel.
    pub async fn put(&self, object: &Value) -> Result<()> {
        let value = serde_json::to_vec(object)?;
        self.session().await?.put(&storage_key(object)?, &value).await
    }

    /// Stores `value` under the key of `object`. The bytes need not be a valid object.
    pub async fn put_bytes(&self, object: &Value, value: &[u8]) -> Result<()> {
        self.session().await?.put(&storage_key(object)?, value).await
    }

    /// Removes an object immediately, regardless of its finalizers and grace period.
    pub async fn delete(&self, object: &Value) -> Result<()> {
        let key = storage_key(object)?;
        self.session().await?.call("kv/deleterange", &json!({ "key": STANDARD.encode(key) })).await.map(drop)
    }

    /// Removes all objects, except those of kinds that the API server needs, such as ClusterRoles.
    pub async fn clear(&self) -> Result<()> {
        let mut session = self.session().await?;
        for prefix in storage_prefixes() {
            // etcd deletes from `key` up to, but not including, `range_end`. To cover all keys with the prefix,
            // increment its last byte. For example, the range for `/registry/pods/` ends at `/registry/pods0`.
            let mut end = prefix.clone().into_bytes();
            if let Some(last) = end.last_mut() {
                *last += 1;
            }
            let range = json!({ "key": STANDARD.encode(&prefix), "range_end": STANDARD.encode(end) });
            session.call("kv/deleterange", &range).await?;
        }
        Ok(())
    }

    /// Compacts etcd's history, so that only the current revision remains.
    pub async fn compact(&self) -> Result<()> {
        let mut session = self.session().await?;
        let status = session.call("maintenance/status", &json!({})).await?;
        let revision = status["header"]["revision"].as_str().context("etcd reports no revision")?;
        session.call("kv/compaction", &json!({ "revision": revision, "physical": true })).await.map(drop)
    }

    async fn session(&self) -> Result<EtcdSession> {
        let stream = UnixStream::connect(&self.socket).await;
        let stream = stream.with_context(|| format!("no etcd at {}", self.socket.display()))?;
        let (http, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(EtcdSession { http })
    }
}

impl EtcdSession {
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()> {
        let put = json!({ "key": STANDARD.encode(key), "value": STANDARD.encode(value) });
        self.call("kv/put", &put).await.map(drop)
    }

    async fn call(&mut self, method: &str, body: &Value) -> Result<Value> {
        let body = Full::new(Bytes::from(serde_json::to_vec(body)?));
        let request = Request::post(format!("/v3/{method}")).header("host", "etcd").body(body)?;
        self.http.ready().await.context("etcd has closed the connection")?;
        let answer = self.http.send_request(request).await.context("etcd does not answer")?;
        let status = answer.status();
        let response_body = answer.into_body().collect().await?.to_bytes();
        if !status.is_success() {
            bail!("etcd answers {status} to {method}: {}", String::from_utf8_lossy(&response_body));
        }
        serde_json::from_slice(&response_body).context("etcd's answer is not JSON")
    }
}
