//! A proxy between a client and the API server. It injects faults, records the requests and counts the bytes.
//!
//! The proxy accepts plain HTTP, so a kubeconfig with its address needs no certificate.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use http_body_util::channel::Channel;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1 as upstream;
use hyper::server::conn::http1 as downstream;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::api::ApiClient;

/// The fault that the proxy injects into its answers to new requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    None,
    /// Answers with the status `code`, and with the header `Retry-After` if `retry_after` is set.
    Status {
        code: u16,
        retry_after: Option<u32>,
    },
    /// Accepts the request and never answers.
    Hang,
    /// Closes the connection after this many bytes of each response body.
    Cut {
        after: usize,
    },
    /// Ends each response body immediately, as if it were complete.
    EmptyBody,
    /// Limits each response to this many bytes a second.
    Throttle {
        bytes: usize,
    },
    /// Refuses streaming lists (watches with `sendInitialEvents`), like a server that does not support them.
    NoStreamingLists,
    /// Accepts streaming lists, but sends only an error event with the status 500, like a server with an old etcd.
    FailingStreamingLists,
    /// Answers with 404 when a client requests objects outside of the core API group. Discovery still lists the kinds
    /// of these objects.
    MissingKinds,
    /// Serves only the first page of each list. Later pages get status 410, as if the continue token had expired.
    ExpiredLists,
    /// Answers with 500 if a request is for the pods or EndpointSlices of a single namespace.
    FailingNamespaces,
}

/// A running proxy. Dropping it closes all its connections.
pub struct FaultProxy {
    address: String,
    shared: Arc<ProxyShared>,
    server: AbortHandle,
    close: watch::Sender<u64>,
}

struct ProxyShared {
    upstream: ApiClient,
    state: Mutex<ProxyState>,
}

struct ProxyState {
    fault: Fault,
    requests: Vec<String>,
    bytes: u64,
}

type ProxyResponse = Response<BoxBody<Bytes, std::io::Error>>;

impl FaultProxy {
    /// Starts a proxy in front of the API server that `api` connects to. The proxy forwards each request with the
    /// credentials of its sender, and ignores the token of `api`.
    pub async fn start(api: ApiClient) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("no free port on 127.0.0.1")?;
        let address = listener.local_addr()?.to_string();
        let state = Mutex::new(ProxyState { fault: Fault::None, requests: Vec::new(), bytes: 0 });
        let shared = Arc::new(ProxyShared { upstream: api, state });
        let (close, closed) = watch::channel(0);
        let server = tokio::spawn(accept_connections(listener, Arc::clone(&shared), closed)).abort_handle();
        Ok(Self { address, shared, server, close })
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sets the fault for new requests. Responses in progress are not affected.
    pub fn set_fault(&self, fault: Fault) {
        self.shared.with_state(|state| state.fault = fault);
    }

    /// Closes all open connections.
    pub fn close_connections(&self) {
        self.close.send_modify(|count| *count += 1);
    }

    /// Returns the path and query of all requests so far.
    pub fn requests(&self) -> Vec<String> {
        self.shared.with_state(|state| state.requests.clone())
    }

    /// Returns how many bytes of response bodies the proxy has forwarded so far.
    pub fn bytes(&self) -> u64 {
        self.shared.with_state(|state| state.bytes)
    }
}

impl Drop for FaultProxy {
    fn drop(&mut self) {
        self.server.abort();
        self.close_connections();
    }
}

async fn accept_connections(listener: TcpListener, shared: Arc<ProxyShared>, closed: watch::Receiver<u64>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (shared, mut closed) = (Arc::clone(&shared), closed.clone());
        closed.mark_unchanged();
        tokio::spawn(async move {
            let service = service_fn(move |request| Arc::clone(&shared).handle_request(request));
            let connection = downstream::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::select! {
                // An error is ignored, because many tests break connections on purpose.
                _ = connection => {}
                _ = closed.changed() => {}
            }
        });
    }
}

impl ProxyShared {
    fn with_state<T>(&self, access: impl FnOnce(&mut ProxyState) -> T) -> T {
        access(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn handle_request(self: Arc<Self>, request: Request<Incoming>) -> Result<ProxyResponse> {
        let path = request.uri().to_string();
        let fault = self.with_state(|state| {
            state.requests.push(path.clone());
            state.fault
        });
        match fault {
            Fault::Hang => std::future::pending().await,
            Fault::Status { code, retry_after } => status_response(code, retry_after),
            Fault::NoStreamingLists if path.contains("sendInitialEvents") => status_response(422, None),
            Fault::FailingStreamingLists if path.contains("sendInitialEvents") => error_event_response(),
            Fault::ExpiredLists if path.contains("continue=") => status_response(410, None),
            Fault::FailingNamespaces if path.contains("/namespaces/") && !path.contains("fieldSelector") => {
                status_response(500, None)
            }
            // Fail only requests for objects, and let discovery succeed. The path of a request for objects is longer
            // than `/apis/GROUP/VERSION`, the longest path of discovery.
            Fault::MissingKinds if path.starts_with("/apis/") && path.split('/').count() > 4 => {
                status_response(404, None)
            }
            _ => {
                let response = self.forward(request).await?;
                Ok(response.map(|body| forward_body(self, body, fault)))
            }
        }
    }

    async fn forward(&self, request: Request<Incoming>) -> Result<Response<Incoming>> {
        let stream = self.upstream.connect().await?;
        let (mut http, connection) = upstream::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let (parts, _) = request.into_parts();
        Ok(http.send_request(Request::from_parts(parts, Empty::<Bytes>::new())).await?)
    }
}

/// Returns an error response in the format of the API server. Like API Priority and Fairness, a response with
/// `retry_after` is plain text, and has the delay only in its header.
fn status_response(code: u16, retry_after: Option<u32>) -> Result<ProxyResponse> {
    let response = Response::builder().status(code);
    let (response, content) = match retry_after {
        Some(seconds) => (
            response.header("content-type", "text/plain").header("retry-after", seconds),
            "Too many requests, please try again later.\n".to_owned(),
        ),
        None => (
            response.header("content-type", "application/json"),
            format!(
                r#"{{"kind":"Status","apiVersion":"v1","metadata":{{}},"status":"Failure","message":"by the proxy","reason":"Unknown","code":{code}}}"#
            ),
        ),
    };
    Ok(response.body(Full::new(Bytes::from(content)).map_err(|never| match never {}).boxed())?)
}

/// Returns a response to a watch request. Its only event is an error with the status 500.
fn error_event_response() -> Result<ProxyResponse> {
    let event = concat!(
        r#"{"type":"ERROR","object":{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","#,
        r#""message":"by the proxy","reason":"InternalError","code":500}}"#,
        "\n"
    );
    let response = Response::builder().header("content-type", "application/json");
    Ok(response.body(Full::new(Bytes::from(event)).map_err(|never| match never {}).boxed())?)
}

fn forward_body(shared: Arc<ProxyShared>, mut server_body: Incoming, fault: Fault) -> BoxBody<Bytes, std::io::Error> {
    let (mut client, body_to_client) = Channel::new(1);
    if fault == Fault::EmptyBody {
        return body_to_client.boxed();
    }
    tokio::spawn(async move {
        let mut forwarded = 0;
        while let Some(Ok(frame)) = server_body.frame().await {
            let Ok(mut data) = frame.into_data() else { continue };
            while !data.is_empty() {
                let chunk = match fault {
                    Fault::Throttle { bytes } => {
                        tokio::time::sleep(Duration::from_millis(100)).await;
                        data.split_to(data.len().min((bytes / 10).max(1)))
                    }
                    Fault::Cut { after } => data.split_to(data.len().min(after.saturating_sub(forwarded))),
                    _ => std::mem::take(&mut data),
                };
                forwarded += chunk.len();
                shared.with_state(|state| state.bytes += chunk.len() as u64);
                if client.send_data(chunk).await.is_err() {
                    return;
                }
                if matches!(fault, Fault::Cut { after } if forwarded >= after) {
                    return client.abort(std::io::Error::other("cut"));
                }
            }
        }
    });
    body_to_client.boxed()
}
