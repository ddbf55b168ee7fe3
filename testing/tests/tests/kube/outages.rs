//! Outages of the API server. The tests kill or freeze the server, or put a proxy with faults in front of it. The
//! watcher must keep the known facts.

use crate::{TestWatcher, account, cluster_watch, connect, pod, shared_server, start_server, timing, write_kubeconfig};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;
use tracer_istio::mesh::facts::{Delta, Kind};
use tracer_kube::watch::{ApiConnection, ApiTarget, ApiTiming, ClusterWatch, WatchState};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, Fault, FaultProxy};
use tracer_objects::ObjectKind;

fn is_down(watcher: &TestWatcher) -> bool {
    watcher.states.values().all(|state| matches!(state, WatchState::Failing { .. }))
}

#[tokio::test]
async fn reports_only_real_changes_after_an_outage() {
    let mut server = start_server(ApiServerOptions::default()).await;
    let pods: Vec<_> = (0..50).map(|n| pod("outage", &format!("web-{n}"), &format!("10.4.0.{n}"))).collect();
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    let connection = connect(write_kubeconfig(&server, &account(), &server.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    assert_eq!(watcher.index.count_objects(Kind::Pod), 50);
    watcher.changes.clear();
    let last_received = |w: &TestWatcher| w.activity.values().filter_map(|kind| kind.last_received()).max();
    let before_outage = last_received(&watcher);

    server.kill();
    watcher.wait_until("the outage is noticed", is_down).await;
    let why = watcher.states["Pod"].to_string();
    assert!(why.contains("known objects may be stale"), "{why}");
    // Wait for ten times the maximum backoff. No data arrives, but the watcher keeps the known facts.
    let _nothing = tokio::time::timeout(timing().max_backoff * 10, watcher.wait_until("never", |_| false)).await;
    assert_eq!(watcher.index.count_objects(Kind::Pod), 50);
    assert_eq!(last_received(&watcher), before_outage);

    // The cluster changes during the outage, and etcd compacts its history. The watches cannot resume from their old
    // resource versions, so each gets the status 410 and relists.
    server.etcd().delete(&pods[7]).await.unwrap();
    server.etcd().put(&pod("outage", "web-50", "10.4.0.50")).await.unwrap();
    let mut moved = pods[8].clone();
    moved["metadata"]["labels"]["app"] = json!("moved");
    server.etcd().put(&moved).await.unwrap();
    server.etcd().compact().await.unwrap();
    server.restart().await.unwrap();
    watcher.wait_until("the server is back", |w| w.is_watching() && w.relists > 0).await;
    assert_eq!(watcher.index.count_objects(Kind::Pod), 50);
    let pod_changes: Vec<_> = watcher.changes.iter().filter(|delta| format!("{delta:?}").contains("outage")).collect();
    let [Delta::Upsert(_), Delta::Upsert(_), Delta::Remove(Kind::Pod, gone)] = &*pod_changes else {
        panic!("expected two upserts and one removal, got {pod_changes:#?}")
    };
    assert_eq!(gone.to_string(), "outage/web-7");
    assert!(last_received(&watcher) > before_outage);
    watcher.stop().await;
}

#[tokio::test]
async fn continues_after_a_short_outage() {
    let mut server = start_server(ApiServerOptions::default()).await;
    server.etcd().put(&pod("outage", "web-0", "10.4.0.1")).await.unwrap();
    let connection = connect(write_kubeconfig(&server, &account(), &server.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    // A frozen server keeps its connections open, but sends no data.
    server.freeze(true).unwrap();
    server.etcd().put(&pod("outage", "web-1", "10.4.0.2")).await.unwrap();
    server.freeze(false).unwrap();
    watcher.wait_until("the pod that was created meanwhile", |w| w.pods().len() == 2).await;
    assert_eq!(watcher.relists, 0);

    // A restarted API server may demand a relist, so the rest of the test does not check `relists`.
    server.kill();
    watcher.wait_until("the outage is noticed", is_down).await;
    server.restart().await.unwrap();
    server.etcd().put(&pod("outage", "web-2", "10.4.0.3")).await.unwrap();
    watcher.wait_until("the watches continue", |w| w.pods().len() == 3 && w.is_watching()).await;
    watcher.stop().await;
}

/// Starts a watcher that reaches the server through a proxy.
async fn watch_through_proxy(server: &ApiServer) -> (FaultProxy, TestWatcher) {
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    watcher.changes.clear();
    (proxy, watcher)
}

/// Returns the states of all failing watches.
fn failing(watcher: &TestWatcher) -> Vec<String> {
    watcher
        .states
        .values()
        .filter(|state| matches!(state, WatchState::Failing { .. }))
        .map(ToString::to_string)
        .collect()
}

/// Checks that the watcher notices a new pod and its deletion.
async fn check_watch(server: &ApiServer, watcher: &mut TestWatcher, name: &str) {
    server.etcd().put(&pod("trouble", name, "10.2.0.1")).await.unwrap();
    watcher.wait_until(name, |w| w.pods().contains(&format!("trouble/{name}"))).await;
    server.etcd().delete(&pod("trouble", name, "10.2.0.1")).await.unwrap();
    watcher.wait_until("the pod is gone", |w| !w.pods().contains(&format!("trouble/{name}"))).await;
}

#[tokio::test]
async fn continues_after_server_errors_without_a_relist() {
    let server = shared_server().await;
    let (proxy, mut watcher) = watch_through_proxy(server).await;
    for (code, retry_after) in [(429, Some(1)), (500, None), (503, None), (504, None)] {
        proxy.set_fault(Fault::Status { code, retry_after });
        proxy.close_connections();
        let word = code.to_string();
        watcher.wait_until(&word, |w| failing(w).iter().any(|why| why.contains(&word))).await;
        let before = proxy.requests().len();
        proxy.set_fault(Fault::None);
        check_watch(server, &mut watcher, &format!("after-{code}")).await;
        // The watches continue from their last resource version, without a new list.
        let after = proxy.requests().split_off(before);
        assert!(!after.iter().any(|path| path.contains("sendInitialEvents") && path.contains("/pods")), "{after:?}");
    }
    assert_eq!(watcher.relists, 0);
    watcher.stop().await;
}

#[tokio::test]
async fn waits_as_long_as_retry_after_demands() {
    let server = shared_server().await;
    let (proxy, mut watcher) = watch_through_proxy(server).await;
    proxy.set_fault(Fault::Status { code: 429, retry_after: Some(3600) });
    proxy.close_connections();
    let delayed = |w: &TestWatcher| failing(w).iter().filter(|why| why.contains("429")).count();
    watcher.wait_until("all watches are delayed", |w| delayed(w) == w.states.len()).await;
    let requests = proxy.requests().len();
    // Wait for five times the maximum backoff. No watch may send a request in this time.
    let _nothing = tokio::time::timeout(timing().max_backoff * 5, watcher.wait_until("never", |_| false)).await;
    assert_eq!(proxy.requests().len(), requests);
    watcher.stop().await;
}

#[tokio::test]
async fn discovery_waits_as_long_as_retry_after_demands() {
    let server = shared_server().await;
    for code in [429, 503] {
        let proxy = FaultProxy::start(server.admin()).await.unwrap();
        proxy.set_fault(Fault::Status { code, retry_after: Some(3600) });
        let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
        let mut watcher = TestWatcher::start(cluster_watch(), connection);
        let custom = ObjectKind::ALL.into_iter().filter(|kind| kind.group().ends_with(".istio.io"));
        let is_delayed = |w: &TestWatcher| custom.clone().all(|kind| w.states.contains_key(kind.name()));
        watcher.wait_until("all of Istio's kinds are delayed", is_delayed).await;
        let _nothing = tokio::time::timeout(timing().max_backoff * 5, watcher.wait_until("never", |_| false)).await;
        assert_eq!(proxy.requests().iter().filter(|path| *path == "/apis").count(), 1, "{code}");
        watcher.stop().await;
    }
}

#[tokio::test]
async fn continues_after_a_connection_lost_within_an_object() {
    let server = shared_server().await;
    let (proxy, mut watcher) = watch_through_proxy(server).await;
    for after in [1, 100, 333, 1000] {
        proxy.set_fault(Fault::Cut { after });
        proxy.close_connections();
        // The proxy cuts a response after `after` bytes, so a shorter response is not cut. The watch event about this
        // pod may be the only data in the response. Pad the pod to make the response long enough.
        let mut large = pod("trouble", &format!("cut-{after}"), "10.2.0.2");
        large["metadata"]["annotations"] = serde_json::json!({ "padding": "x".repeat(after) });
        server.etcd().put(&large).await.unwrap();
        watcher.wait_until("a cut", |w| !failing(w).is_empty()).await;
        proxy.set_fault(Fault::None);
        watcher.wait_until("the pod", |w| w.pods().contains(&format!("trouble/cut-{after}"))).await;
        server.etcd().delete(&large).await.unwrap();
    }
    assert!(watcher.malformed.is_empty(), "{:?}", watcher.malformed);
    watcher.stop().await;
}

#[tokio::test]
async fn delays_the_next_watch_after_an_immediate_close() {
    let server = shared_server().await;
    let (proxy, mut watcher) = watch_through_proxy(server).await;
    proxy.set_fault(Fault::EmptyBody);
    proxy.close_connections();
    watcher
        .wait_until("the early close", |w| failing(w).iter().any(|why| why.contains("closed the watch immediately")))
        .await;
    let requests = proxy.requests().len();
    let window = Duration::from_secs(2);
    let _nothing = tokio::time::timeout(window, watcher.wait_until("never", |_| false)).await;
    let (more, kinds) = (proxy.requests().len() - requests, ObjectKind::ALL.len() as u128);
    // In the long run, each watch sends at most one request per maximum backoff. The first delays are shorter, so the
    // limit allows two more requests per watch.
    let most = kinds * (window.as_millis() / timing().max_backoff.as_millis() + 2);
    assert!((more as u128) < most, "{more} requests in {window:?}, at most {most}");
    proxy.set_fault(Fault::None);
    check_watch(server, &mut watcher, "after-ends").await;
    watcher.stop().await;
}

#[tokio::test]
async fn requests_a_missing_kind_once_although_discovery_lists_it() {
    let server = shared_server().await;
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    proxy.set_fault(Fault::MissingKinds);
    let timing = ApiTiming { min_backoff: Duration::from_mins(1), max_backoff: Duration::from_mins(1), ..timing() };
    let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
    let mut watcher = TestWatcher::start(ClusterWatch { timing, ..cluster_watch() }, connection);
    let lists = || {
        let of_istio = proxy.requests().into_iter().filter(|path| path.contains("istio.io/v1/"));
        of_istio.map(|path| path.split('?').next().unwrap_or_default().to_owned()).collect::<Vec<_>>()
    };
    // The watcher finds Istio's kinds through API discovery, one after another. It then requests the objects of each
    // kind, and the proxy answers with 404. If the watcher retried without a delay, it would request the first kind
    // repeatedly meanwhile.
    watcher.poll_until("the requests for Istio's kinds", || BTreeSet::from_iter(lists()).len() > 5).await;
    let _nothing = tokio::time::timeout(Duration::from_secs(2), watcher.wait_until("never", |_| false)).await;
    let (all, distinct) = (lists(), BTreeSet::from_iter(lists()));
    assert!(distinct.len() > 5 && all.len() == distinct.len(), "{all:?}");
    watcher.stop().await;
}

/// After an error, the next event about an object normally shows that the watch works again. But if no object of a kind
/// changes, no such event arrives. Then only two signs show the recovery: a bookmark arrives, or the server ends the
/// watch normally at its timeout.
#[tokio::test]
async fn kinds_without_changes_recover_from_an_error() {
    // No other test changes objects on this server.
    let server = &start_server(ApiServerOptions::default()).await;
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let timing = ApiTiming { watch_duration: Duration::from_secs(2), ..timing() };
    let kubeconfig = write_kubeconfig(server, &account(), &proxy.url()).await;
    let target = ApiTarget::Kubeconfig { file: Some(kubeconfig), context: None };
    let connection = ApiConnection::open(target, timing.clone()).await.unwrap();
    let mut watcher = TestWatcher::start(ClusterWatch { timing, ..cluster_watch() }, connection);
    watcher.wait_until_synced().await;
    proxy.set_fault(Fault::Status { code: 500, retry_after: None });
    proxy.close_connections();
    watcher.wait_until("the errors", |w| failing(w).len() > 5).await;
    proxy.set_fault(Fault::None);
    watcher.wait_until("the end of the errors", |w| failing(w).is_empty()).await;
    assert_eq!(watcher.relists, 0);
    watcher.stop().await;
}

#[tokio::test]
async fn repeats_a_request_without_an_answer() {
    let server = shared_server().await;
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let kubeconfig = write_kubeconfig(server, &account(), &proxy.url()).await;
    let timing = ApiTiming { idle_timeout: Duration::from_millis(500), ..timing() };
    let connection =
        ApiConnection::open(ApiTarget::Kubeconfig { file: Some(kubeconfig), context: None }, timing.clone());
    let mut watcher = TestWatcher::start(ClusterWatch { timing, ..cluster_watch() }, connection.await.unwrap());
    watcher.wait_until_synced().await;
    proxy.set_fault(Fault::Hang);
    proxy.close_connections();
    watcher.wait_until("a missing answer", |w| failing(w).iter().any(|why| why.contains("no answer within"))).await;
    proxy.set_fault(Fault::None);
    check_watch(server, &mut watcher, "after-silence").await;
    watcher.stop().await;
}

#[tokio::test]
async fn waits_for_a_slow_server_while_data_arrives() {
    // In a streaming list, each object must arrive within the idle timeout. Through the slow proxy, a large object of
    // another test could exceed this timeout, so this test has its own server.
    let server = &start_server(ApiServerOptions::default()).await;
    let pods: Vec<_> = (0..200).map(|n| pod("slow", &format!("pod-{n}"), &format!("10.3.0.{n}"))).collect();
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    for streaming in [true, false] {
        let proxy = FaultProxy::start(server.admin()).await.unwrap();
        // At this rate, the list of pods takes several times as long as the idle timeout.
        proxy.set_fault(Fault::Throttle { bytes: 40_000 });
        let timing = ApiTiming { idle_timeout: Duration::from_millis(700), ..timing() };
        let kubeconfig = write_kubeconfig(server, &account(), &proxy.url()).await;
        let target = ApiTarget::Kubeconfig { file: Some(kubeconfig), context: None };
        let connection = ApiConnection::open(target, timing.clone()).await.unwrap();
        let mut watcher = TestWatcher::start(ClusterWatch { timing, streaming, ..cluster_watch() }, connection);
        watcher.wait_until_synced().await;
        let slow = watcher.pods().iter().filter(|pod| pod.starts_with("slow/")).count();
        assert_eq!(slow, 200);
        watcher.stop().await;
    }
}

#[tokio::test]
async fn requests_pages_if_the_server_has_no_streaming_lists() {
    let server = shared_server().await;
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    proxy.set_fault(Fault::NoStreamingLists);
    let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    let requests = proxy.requests();
    assert!(requests.iter().any(|path| path.contains("/pods?") && path.contains("limit=500")), "{requests:?}");
    check_watch(server, &mut watcher, "in-pages").await;
    watcher.stop().await;
}

/// If a streaming list fails, the watcher falls back to an ordinary list. The failure may be temporary, so the next
/// relist must use streaming again.
#[tokio::test]
async fn falls_back_to_an_ordinary_list_and_returns_to_streaming() {
    let server = shared_server().await;
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    proxy.set_fault(Fault::FailingStreamingLists);
    let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connection);
    watcher.wait_until_synced().await;
    check_watch(server, &mut watcher, "after-error-event").await;
    let before = proxy.requests().len();
    // The proxy answers every request with the status 410. When a watch gets this status, the watcher relists without
    // reporting an error. The relist gets the status 410 too, and the watcher reports this second error.
    proxy.set_fault(Fault::Status { code: 410, retry_after: None });
    proxy.close_connections();
    watcher.wait_until("the relist fails", |w| w.states["Pod"].to_string().contains("410 by the proxy")).await;
    proxy.set_fault(Fault::None);
    watcher.wait_until("the relist is complete", |w| w.states["Pod"] == WatchState::Watching).await;
    let after = proxy.requests().split_off(before);
    assert!(after.iter().any(|path| path.contains("/pods?") && path.contains("sendInitialEvents")), "{after:?}");
    watcher.stop().await;
}

#[tokio::test]
async fn restarts_a_list_if_its_next_page_has_expired() {
    let server = shared_server().await;
    // A page has at most 500 objects, so the list needs a second page.
    let address = |n: u32| format!("10.10.{}.{}", n / 250, n % 250);
    let pods: Vec<_> = (0..600).map(|n| pod("expired-page", &format!("pod-{n}"), &address(n))).collect();
    server.etcd().seed(pods.iter().cloned()).await.unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    proxy.set_fault(Fault::ExpiredLists);
    let connection = connect(write_kubeconfig(server, &account(), &proxy.url()).await).await;
    let mut watcher = TestWatcher::start(ClusterWatch { streaming: false, ..cluster_watch() }, connection);
    watcher.wait_until("the expired page is reported", |w| failing(w).iter().any(|why| why.contains("410"))).await;
    assert!(!watcher.index.is_synced(Kind::Pod), "an incomplete list does not count as synced");
    proxy.set_fault(Fault::None);
    watcher.wait_until_synced().await;
    let count = watcher.pods().iter().filter(|pod| pod.starts_with("expired-page/")).count();
    assert_eq!(count, 600);
    let changes = watcher.changes.iter().filter(|change| format!("{change:?}").contains("expired-page")).count();
    assert_eq!(changes, 600, "no object is reported twice");
    watcher.stop().await;
    for pod in &pods {
        server.etcd().delete(pod).await.unwrap();
    }
}
