//! An API server with port-forwards, for unit tests. It has no socket, so it works with tokio's paused clock.

use super::ProxyReader;
use futures_util::{SinkExt, StreamExt};
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use kube::Client;
use kube::client::Body;
use std::sync::{Arc, Mutex};
use tokio::io::DuplexStream;
use tokio_tungstenite::tungstenite::{Message, handshake::server};
use tower::BoxError;

pub(super) enum MockAnswer {
    Body(String),
    Status(u16, String),
    Never,
}

/// The answers by request. A request through a port-forward has the form `PORT PATH`.
type MockAnswers = dyn Fn(&str) -> MockAnswer + Send + Sync;

#[derive(Clone)]
pub(super) struct MockCluster {
    answers: Arc<MockAnswers>,
    requests: Arc<Mutex<Vec<String>>>,
}

impl MockCluster {
    /// Starts a server that opens a port-forward if its answer to that request is a `Body`.
    pub(super) fn start(answers: impl Fn(&str) -> MockAnswer + Send + Sync + 'static) -> (Self, ProxyReader) {
        let cluster = Self { answers: Arc::new(answers), requests: Arc::default() };
        let server = cluster.clone();
        let service = tower::service_fn(move |request| server.clone().serve(request));
        (cluster, ProxyReader::new(Client::new(service, "default")))
    }

    /// Returns the requests that contain a text.
    pub(super) fn requests(&self, text: &str) -> Vec<String> {
        self.requests.lock().unwrap().iter().filter(|request| request.contains(text)).cloned().collect()
    }

    async fn answer(&self, request: String) -> (u16, String) {
        let answer = (self.answers)(&request);
        self.requests.lock().unwrap().push(request);
        match answer {
            MockAnswer::Body(body) => (200, body),
            MockAnswer::Status(status, body) => (status, body),
            MockAnswer::Never => std::future::pending().await,
        }
    }

    async fn serve(self, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        assert_eq!(request.method(), Method::GET);
        let uri = request.uri().to_string();
        let (status, body) = self.answer(uri.clone()).await;
        let Some((_, port)) = uri.split_once("ports=").filter(|_| status == 200) else {
            return Ok(Response::builder().status(status).body(Body::from(body.into_bytes()))?);
        };
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::spawn(self.forward(far, port.parse()?));
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(near)).await?;
        tokio::spawn(connection.with_upgrades());
        Ok(sender.send_request(request).await?.map(|_| Body::empty()))
    }

    async fn forward(self, stream: DuplexStream, port: u16) -> Result<(), BoxError> {
        let choose_protocol = |_: &server::Request, mut response: server::Response| {
            response.headers_mut().insert("sec-websocket-protocol", "v4.channel.k8s.io".parse().unwrap());
            Ok(response)
        };
        let mut socket = tokio_tungstenite::accept_hdr_async(stream, choose_protocol).await?;
        for channel in [0, 1] {
            socket.send(Message::binary([&[channel], &port.to_le_bytes()[..]].concat())).await?;
        }
        while let Some(Ok(Message::Binary(request))) = socket.next().await {
            let path = str::from_utf8(&request)?.strip_prefix("\0GET ").unwrap().split(' ').next().unwrap();
            let (status, body) = self.answer(format!("{port} {path}")).await;
            let head = format!("HTTP/1.1 {status} X\r\ntransfer-encoding: chunked\r\n\r\n");
            let chunk = if body.is_empty() { body } else { format!("{:x}\r\n{body}\r\n", body.len()) };
            for part in format!("{head}{chunk}0\r\n\r\n").as_bytes().chunks(32 << 10) {
                socket.send(Message::binary([&[0], part].concat())).await?;
            }
        }
        Ok(())
    }
}
