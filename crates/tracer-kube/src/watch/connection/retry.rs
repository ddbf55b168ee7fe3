//! Repeats a single request that the API server has refused with `Retry-After`.
//!
//! kube's `RetryPolicy` does not fit: it also retries without that header, and accepts a delay of any length.

use super::{RetryLater, copy_request};
use crate::watch::timing::add_jitter;
use hyper::{Request, Response};
use kube::Client;
use kube::client::Body;
use std::time::Duration;
use tracing::debug;

/// The maximum number of repetitions of a request, as in client-go.
const MAX_RETRIES: u32 = 10;
/// The delay if the server demands a shorter one, such as zero.
const MIN_DELAY: Duration = Duration::from_secs(1);
/// The limit for the sum of a request's delays. If the server demands more, the request fails at once.
const MAX_TOTAL_DELAY: Duration = Duration::from_secs(20);

/// Returns a client that waits as long as `Retry-After` demands, and then repeats the request.
///
/// Watches and look-ups must not use it, because they have their own backoff and report each failure.
pub(crate) fn follow_retry_after(client: Client) -> Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request: Request<Body>| send_with_retries(client.clone(), request));
    Client::new(service, namespace)
}

async fn send_with_retries(client: Client, request: Request<Body>) -> kube::Result<Response<Body>> {
    let mut remaining = MAX_TOTAL_DELAY;
    for _ in 0..MAX_RETRIES {
        let copy = copy_request(&request)?;
        let answer = client.send(copy).await;
        let delay = match read_delay(&answer).map(|delay| delay.max(MIN_DELAY)) {
            Some(delay) if delay <= remaining => add_jitter(delay).min(remaining),
            _ => return answer,
        };
        // An unread response would occupy its connection during the delay.
        drop(answer);
        debug!("the API server is busy; repeating a request in {delay:?}");
        remaining = remaining.saturating_sub(delay);
        tokio::time::sleep(delay).await;
    }
    client.send(request).await
}

fn read_delay(answer: &kube::Result<Response<Body>>) -> Option<Duration> {
    match answer {
        Ok(response) => RetryLater::from_response(response).map(|refusal| refusal.delay),
        // `ApiConnection::client` has already turned the response into an error.
        Err(kube::Error::Service(error)) => error.downcast_ref::<RetryLater>().map(|refusal| refusal.delay),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::connection::{ApiConnection, ApiError, ApiTarget, CurrentClient};
    use crate::watch::mock_server::{MockReply, MockServer};
    use crate::watch::timing::ApiTiming;
    use std::sync::{Arc, Mutex};
    use tracer_system::clock;

    const SUCCESS: MockReply = (200, None, "done");

    /// Returns the answer or the error, the requests that the server got, and the seconds that have passed.
    #[expect(clippy::disallowed_methods, reason = "the clock is paused")]
    async fn post_review(replies: &[MockReply]) -> (String, Vec<String>, u64) {
        let (server, client) = MockServer::start(replies);
        let start = tokio::time::Instant::now();
        let request = Request::post("/reviews").body(b"review".to_vec()).unwrap();
        let answer = follow_retry_after(client).request_text(request).await;
        (answer.unwrap_or_else(|error| ApiError::from(error).why), server.requests(), start.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn repeats_a_request_with_its_body_after_the_delay() {
        for status in [429, 503] {
            let (answer, requests, seconds) = post_review(&[(status, Some("3"), "busy"), SUCCESS]).await;
            assert_eq!(answer, "done");
            assert_eq!(requests, ["POST /reviews review"; 2]);
            assert!((3..=6).contains(&seconds), "{seconds}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn fails_at_once_without_a_usable_delay() {
        let huge = Some("18446744073709551615");
        for (status, delay) in [(429, None), (503, None), (403, Some("1")), (429, Some("21")), (429, huge)] {
            let (answer, requests, seconds) = post_review(&[(status, delay, "busy"), SUCCESS]).await;
            assert_eq!((answer, requests.len(), seconds), (format!("{status} busy"), 1, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn limits_the_retries_and_their_total_delay() {
        for (delay, count) in [("0", 11), ("1", 11), ("20", 2)] {
            let (answer, requests, seconds) = post_review(&[(429, Some(delay), "busy")]).await;
            assert_eq!((answer.as_str(), requests.len()), ("429 busy", count));
            assert!((10..=20).contains(&seconds), "{seconds}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_access_check_retries_but_the_client_of_watches_does_not() {
        let busy = (429, Some("1"), "busy");
        let (server, client) = MockServer::start(&[busy, busy, SUCCESS]);
        let connection = Arc::new(ApiConnection {
            target: ApiTarget::Kubeconfig { file: Some("/nonexistent".into()), context: None },
            timing: ApiTiming::default(),
            current: Mutex::new(CurrentClient { client, created: clock::ktime() }),
            renewal: tokio::sync::Mutex::default(),
        });
        connection.client(Arc::default()).request_text(Request::new(Vec::new())).await.unwrap_err();
        connection.check_access().await.unwrap();
        assert_eq!(server.requests().len(), 3);
    }
}
