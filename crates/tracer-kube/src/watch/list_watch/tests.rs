//! Tests of the requests that follow a failed list or watch.

use super::*;
use crate::watch::mock_server::{MockReply, MockServer};
use std::time::Duration;

const FAILURE: MockReply = (500, None, "broken");
const EMPTY: MockReply = (200, None, "");
const ERROR_EVENT: MockReply = (200, None, r#"{"type":"ERROR","object":{"code":504}}"#);
const CHANGE: MockReply = (200, None, r#"{"type":"DELETED","object":{"metadata":{"resourceVersion":"8"}}}"#);
const PAGE: MockReply = (200, None, r#"{"metadata":{"resourceVersion":"7"},"items":[]}"#);
const REFUSALS: [MockReply; 3] = [(429, None, "busy"), (403, None, "forbidden"), (401, None, "unknown")];
/// The monotonic clock may be younger than the default duration, so the tests could not go back that far.
const WATCH_DURATION: Duration = Duration::from_secs(10);

fn start_list(replies: &[MockReply]) -> (MockServer, ListWatch) {
    let (server, client) = MockServer::start(replies);
    let collection = ApiCollection::in_namespace(ObjectKind::Pod, "shop");
    let timing = ApiTiming { watch_duration: WATCH_DURATION, min_backoff: Duration::MAX, ..ApiTiming::default() };
    (server, ListWatch { protobuf: false, ..ListWatch::new(client, &collection, "v1", timing, true) })
}

fn start_watch(replies: &[MockReply]) -> (MockServer, ListWatch) {
    let (server, watch) = start_list(replies);
    (server, ListWatch { state: ListWatchState::Listed { version: "7".to_owned() }, ..watch })
}

/// Reads events until `count` errors have occurred. A real caller waits after each of them.
async fn read_errors(watch: &mut ListWatch, count: usize) {
    for _ in 0..count {
        while watch.next().await.is_ok() {}
    }
}

/// Moves the first failure of the watch into the past.
fn age_failure(watch: &mut ListWatch) {
    if let Some(since) = &mut watch.watch_failing_since {
        since.0 -= WATCH_DURATION.as_nanos() as u64;
    }
}

fn classify_requests(server: &MockServer) -> Vec<&'static str> {
    let classify = |request: &String| match (request.contains("sendInitialEvents"), request.contains("watch=true")) {
        (true, _) => "stream",
        (false, true) => "watch",
        (false, false) => "list",
    };
    server.requests().iter().map(classify).collect()
}

#[tokio::test]
async fn an_ordinary_list_follows_two_failed_streaming_lists() {
    for failure in [FAILURE, EMPTY] {
        let (server, mut watch) = start_list(&[failure, failure, PAGE]);
        read_errors(&mut watch, 2).await;
        assert!(matches!(watch.next().await, Ok(ListWatchEvent::ListStarted)));
        assert!(matches!(watch.next().await, Ok(ListWatchEvent::ListComplete)));
        assert_eq!(classify_requests(&server), ["stream", "stream", "list"]);
        assert!(watch.is_next_list_streaming());
    }
}

#[tokio::test(start_paused = true)]
async fn a_stalled_streaming_list_counts_but_an_unreachable_server_does_not() {
    let (_server, mut watch) = start_list(&[FAILURE]);
    watch.note_failure(ApiErrorKind::Unreachable, false);
    assert_eq!(watch.failed_lists, 0);
    watch.state = ListWatchState::Streaming(Box::pin(futures_util::stream::pending()));
    read_errors(&mut watch, 1).await;
    assert_eq!(watch.failed_lists, 1);
}

#[tokio::test]
async fn a_failing_server_gets_one_request_for_each_delay() {
    let (server, mut watch) = start_list(&[FAILURE]);
    for _ in 0..6 {
        assert!(watch.next().await.is_err());
    }
    assert_eq!(classify_requests(&server), ["stream", "stream", "list", "stream", "stream", "list"]);
}

#[tokio::test]
async fn streaming_lists_follow_an_ordinary_list_that_is_refused_or_times_out() {
    for refusal in REFUSALS {
        let (server, mut watch) = start_list(&[FAILURE, FAILURE, refusal]);
        read_errors(&mut watch, 6).await;
        assert_eq!(classify_requests(&server), ["stream", "stream", "list", "stream", "stream", "stream"]);
    }
    let (_server, mut watch) = start_list(&[FAILURE]);
    read_errors(&mut watch, 2).await;
    watch.note_failure(ApiErrorKind::Unreachable, false);
    assert!(watch.is_next_list_streaming());
}

#[tokio::test]
async fn a_list_replaces_a_watch_only_after_lasting_errors() {
    for failure in [FAILURE, ERROR_EVENT, EMPTY] {
        let (server, mut watch) = start_watch(&[failure, failure, failure, FAILURE, FAILURE, PAGE, failure]);
        read_errors(&mut watch, 2).await;
        age_failure(&mut watch);
        read_errors(&mut watch, 5).await;
        let expected = ["watch", "watch", "watch", "stream", "stream", "list", "watch", "watch"];
        assert_eq!(classify_requests(&server), expected);
        assert!(watch.was_watch_lost(), "the list must not reset the backoff");
    }
}

#[tokio::test]
async fn a_watch_continues_if_it_works_between_errors() {
    let (server, mut watch) = start_watch(&[FAILURE, CHANGE, FAILURE]);
    read_errors(&mut watch, 1).await;
    age_failure(&mut watch);
    read_errors(&mut watch, 3).await;
    assert_eq!(classify_requests(&server), ["watch"; 4]);
}

#[tokio::test]
async fn a_refusal_never_changes_the_kind_of_request() {
    for refusal in REFUSALS {
        for ((server, mut watch), kind) in [(start_list(&[refusal]), "stream"), (start_watch(&[refusal]), "watch")] {
            read_errors(&mut watch, 1).await;
            age_failure(&mut watch);
            read_errors(&mut watch, 3).await;
            assert_eq!(classify_requests(&server), [kind; 4]);
        }
    }
}
