//! Unary gRPC calls on one connection, and the lab application's answer to them.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::clock;

const GRPC: &str = "application/grpc";
const EMPTY_MESSAGE: &[u8] = &[0; 5];
const STATUS: &str = "grpc-status";
/// The header by which a call chooses its status.
const WANTED_STATUS: &str = "x-lab-status";

/// Returns the answer if the request is a gRPC call.
pub(crate) fn answer(request: &HeaderMap) -> Option<Response<BoxBody<Bytes, Infallible>>> {
    let mut trailers = HeaderMap::new();
    trailers.insert(STATUS, request.get(WANTED_STATUS)?.clone());
    let mut response = Response::new(Full::from(EMPTY_MESSAGE).with_trailers(async { Some(Ok(trailers)) }).boxed());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
    Some(response)
}

#[derive(Args)]
pub struct GrpcArgs {
    #[arg(long)]
    to: SocketAddr,
    #[arg(long)]
    authority: String,
    /// Make this many calls, of which every hundredth fails
    #[arg(long)]
    calls: u32,
    /// Let no call fail
    #[arg(long)]
    healthy: bool,
    /// Begin this many calls per second, in bursts of all streams [default: as many as possible]
    #[arg(long)]
    rate: Option<u32>,
    /// Have this many calls open at a time
    #[arg(long, default_value_t = 100)]
    streams: u32,
}

impl GrpcArgs {
    /// Prints the number of failed calls and the time as JSON.
    pub fn run(self) -> Result<()> {
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(Arc::new(self).call_all())
    }

    async fn call_all(self: Arc<Self>) -> Result<()> {
        let stream = TcpStream::connect(self.to).await.with_context(|| format!("cannot connect to {}", self.to))?;
        stream.set_nodelay(true)?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (began, next) = (clock::now(), Arc::new(AtomicU32::new(0)));
        let mut streams = JoinSet::new();
        for _ in 0..self.streams {
            streams.spawn(Arc::clone(&self).call_in_turn(sender.clone(), began, Arc::clone(&next)));
        }
        let failed = streams.join_all().await.into_iter().sum::<Result<u32>>()?;
        println!("{}", json!({ "failed": failed, "wall": Duration::from_nanos(clock::now() - began) }));
        Ok(())
    }

    /// Makes calls until none is left, and returns how many of them failed.
    async fn call_in_turn(
        self: Arc<Self>,
        mut sender: SendRequest<Full<Bytes>>,
        began: u64,
        next: Arc<AtomicU32>,
    ) -> Result<u32> {
        let (uri, mut failed) = (format!("http://{}/lab.Calls/Get", self.authority), 0);
        loop {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= self.calls {
                return Ok(failed);
            }
            if let Some(rate) = self.rate {
                let due = Duration::from_secs(1) * (number - number % self.streams) / rate;
                if let Some(early) = due.checked_sub(Duration::from_nanos(clock::now() - began)) {
                    tokio::time::sleep(early).await;
                }
            }
            let wanted = if number % 100 == 99 && !self.healthy { "13" } else { "0" };
            let request = Request::post(&uri).header(CONTENT_TYPE, GRPC).header("te", "trailers");
            let request = request.header(WANTED_STATUS, wanted).body(Full::from(EMPTY_MESSAGE))?;
            let body = sender.send_request(request).await?.into_body().collect().await?;
            let status = body.trailers().and_then(|trailers| trailers.get(STATUS));
            ensure!(status.is_some_and(|status| status == wanted), "call {number} got the status {status:?}");
            failed += u32::from(wanted != "0");
        }
    }
}
