//! Look-ups in a cluster whose nodes have no pod CIDRs, as on EKS and OpenShift.

use crate::{TestWatcher, account, cluster_watch, connect, namespace, pod, start_server, write_kubeconfig};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::time::Duration;
use tracer_engine::record::Attribution;
use tracer_istio::mesh::facts::{Delta, OnDemandChange};
use tracer_kube::watch::{ClusterWatch, FactDemand, PodScope};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, FaultProxy};

const SCRAPER: [u8; 4] = [10, 8, 200, 1];

fn ipv4(number: u8) -> IpAddr {
    [10, 8, 0, number].into()
}

fn ipv6(number: u8) -> IpAddr {
    [0xfd00, 8, 0, 0, 0, 0, 0, u16::from(number)].into()
}

fn pod_with(node: &str, namespace: &str, name: &str, ips: &[IpAddr]) -> Value {
    let mut pod = pod(namespace, name, &ips[0].to_string());
    pod["spec"]["nodeName"] = json!(node);
    pod["status"]["podIPs"] = ips.iter().map(|ip| json!({ "ip": ip })).collect();
    pod
}

/// Starts a cluster with 120 pods in 40 namespaces, and the watcher of another node. `ips` returns the addresses of a
/// pod.
async fn start_cluster(ips: impl Fn(u8) -> Vec<IpAddr>) -> (ApiServer, FaultProxy, TestWatcher) {
    let server = start_server(ApiServerOptions::default()).await;
    let node = |name| json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "uid": name } });
    let namespaces = (0..40).map(|number| namespace(&format!("team-{number}")));
    let pods = (0..120).map(|n| pod_with("far", &format!("team-{}", n / 3), &format!("web-{n}"), &ips(n)));
    let own = [node("own"), node("far"), pod_with("own", "default", "scraper", &ips(200))];
    server.etcd().seed(namespaces.chain(pods).chain(own)).await.unwrap();
    server.catch_up().await.unwrap();
    let proxy = FaultProxy::start(server.admin()).await.unwrap();
    let connection = connect(write_kubeconfig(&server, &account(), &proxy.url()).await).await;
    let pods = PodScope::OnDemand("own".to_owned());
    let mut watcher = TestWatcher::start(ClusterWatch { pods, streaming: false, ..cluster_watch() }, connection);
    watcher.wait_until_synced().await;
    (server, proxy, watcher)
}

impl TestWatcher {
    /// Connects to these addresses at once, and sends the requests of the index. Returns the addresses whose facts are
    /// missing.
    async fn call(&mut self, addresses: &[IpAddr]) -> Vec<IpAddr> {
        let mut missing = Vec::new();
        for ip in addresses {
            let misses = self.index.count_misses();
            self.index.need_destination(*ip, self.now());
            missing.extend((self.index.count_misses() != misses).then_some(*ip));
            for request in self.index.take_requests() {
                self.send_demand(FactDemand::Needed { request, pod: SCRAPER.into() }).await;
            }
        }
        missing
    }

    /// Applies updates meanwhile, because the watches take no demand while their updates wait.
    async fn send_demand(&mut self, demand: FactDemand) {
        let demands = self.demands.clone();
        loop {
            tokio::select! {
                permit = demands.reserve() => return permit.unwrap().send(demand),
                update = self.updates.recv() => self.apply_update(update.unwrap()),
            }
        }
    }

    fn lacks_facts(&self, ip: IpAddr) -> bool {
        let misses = self.index.count_misses();
        self.index.need_destination(ip, self.now());
        self.index.take_requests();
        self.index.count_misses() != misses
    }

    /// Repeats the requests for these addresses, like the engine, until all have their facts. The queue of a pod has
    /// room for 64 addresses.
    async fn call_until_known(&mut self, addresses: &[IpAddr]) {
        loop {
            let missing = self.call(addresses).await;
            if missing.is_empty() {
                return;
            }
            self.wait_until("the facts of the calls", |w| !missing.iter().take(64).any(|ip| w.lacks_facts(*ip))).await;
        }
    }
}

/// Returns the number of requests for which the server reads every pod.
fn count_searches(proxy: &FaultProxy) -> usize {
    proxy.requests().iter().filter(|path| path.starts_with("/api/v1/pods?") && !path.contains("nodeName")).count()
}

#[tokio::test]
async fn a_scraper_gets_its_facts_with_few_requests_and_keeps_them() {
    let (_server, proxy, mut watcher) = start_cluster(|number| vec![ipv4(number)]).await;
    let outside: Vec<IpAddr> = (1..=30).map(|number| [172, 20, 0, number].into()).collect();
    let targets = [(0..120).map(ipv4).collect(), outside.clone()].concat();
    watcher.call_until_known(&targets).await;
    // The 150 addresses need 70 look-ups one by one. Each batch of 64 addresses needs at most 7 and a survey.
    assert!(count_searches(&proxy) <= 3 * 8 + 1, "{:#?}", proxy.requests());
    println!("{} searches, {} requests, {} bytes", count_searches(&proxy), proxy.requests().len(), proxy.bytes());
    assert_eq!(watcher.pods().len(), 121);
    assert!(outside.iter().all(|ip| watcher.index.resolve(*ip, watcher.now()) == Attribution::External));
    for round in 0..40 {
        watcher.advance(Duration::from_secs(15));
        assert_eq!(watcher.call(&targets).await, [] as [IpAddr; 0], "round {round}");
    }
    watcher.stop().await;
}

#[tokio::test]
async fn finds_a_new_pod_at_an_address_that_had_none() {
    let (server, _proxy, mut watcher) = start_cluster(|number| vec![ipv4(number)]).await;
    watcher.call_until_known(&[ipv4(150)]).await;
    server.etcd().put(&pod_with("far", "team-3", "late", &[ipv4(150)])).await.unwrap();
    server.catch_up().await.unwrap();
    watcher.advance(Duration::from_secs(15));
    assert_eq!(watcher.call(&[ipv4(150)]).await, [] as [IpAddr; 0], "a recheck leaves the owner as it is");
    let known = Delta::OnDemand(OnDemandChange::NamespaceKnown("team-3".into()));
    watcher.wait_until("the new pod", |w| w.changes.contains(&known)).await;
    assert!(watcher.index.pod_at(ipv4(150), watcher.now()).is_some());
    watcher.stop().await;
}

#[tokio::test]
async fn finds_a_dual_stack_pod_by_both_addresses() {
    for [first, second] in [[ipv4 as fn(u8) -> IpAddr, ipv6], [ipv6, ipv4]] {
        let (_server, proxy, mut watcher) = start_cluster(|number| vec![first(number), second(number)]).await;
        for (ip, name) in [(first(1), "web-1"), (second(10), "web-10"), (second(100), "web-100")] {
            watcher.call_until_known(&[ip]).await;
            let owner = watcher.index.resolve(ip, watcher.now());
            assert!(matches!(&owner, Attribution::Pod(pod) if *pod.pod.name == *name), "{ip}: {owner:?}");
        }
        assert_eq!(count_searches(&proxy), 3, "a look-up, the count of the pods, and one survey");
        watcher.stop().await;
    }
}
