//! An API server for unit tests. It has no socket, so it works with tokio's paused clock.

use hyper::header::RETRY_AFTER;
use hyper::{Request, Response};
use kube::Client;
use kube::client::Body;
use std::sync::{Arc, Mutex};

/// The status, the header `Retry-After` and the body of a response.
pub(super) type MockReply = (u16, Option<&'static str>, &'static str);

pub(super) struct MockServer {
    requests: Arc<Mutex<Vec<String>>>,
}

impl MockServer {
    /// Returns a server and its client. The server sends `replies` in order, and then repeats the last one.
    pub(super) fn start(replies: &[MockReply]) -> (Self, Client) {
        let requests = Arc::new(Mutex::new(Vec::<String>::new()));
        let (log, replies) = (Arc::clone(&requests), replies.to_vec());
        let service = tower::service_fn(move |request: Request<Body>| {
            let (log, replies) = (Arc::clone(&log), replies.clone());
            async move {
                let (head, content) = request.into_parts();
                let content = content.collect_bytes().await.unwrap();
                let mut log = log.lock().unwrap();
                let (status, retry_after, body) = replies[log.len().min(replies.len() - 1)];
                log.push(format!("{} {} {}", head.method, head.uri, String::from_utf8_lossy(&content)));
                let mut response = Response::builder().status(status);
                if let Some(value) = retry_after {
                    response = response.header(RETRY_AFTER, value);
                }
                response.body(Body::from(body.as_bytes().to_vec()))
            }
        });
        (Self { requests }, Client::new(service, "default"))
    }

    /// Returns each request as `METHOD URI BODY`.
    pub(super) fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}
