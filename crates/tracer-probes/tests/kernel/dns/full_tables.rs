//! An entry that a full map evicts causes no false failure.

use tracer_common::dns::DnsClient;
use tracer_system::clock;

use super::{A, DnsPod, FOUND, NONE, NXDOMAIN, answer, describe, question, take_events};
use crate::harness::{Trace, move_to_cpu};
use crate::socket_map::open_hash_maps;

/// Keeps this thread on its CPU, because a new entry of an LRU map ages only while its own CPU adds further ones. Returns how
/// many entries surely replace all those of a map with this size.
fn prepare_flood(size: usize) -> usize {
    // SAFETY: the call has no arguments.
    assert!(move_to_cpu(unsafe { libc::sched_getcpu() }.try_into().expect("a CPU")));
    3 * (size + 128 * aya::util::online_cpus().expect("CPUs").len())
}

fn describe_each<const N: usize>(trace: &mut Trace, pods: [&DnsPod; N]) -> [Vec<String>; N] {
    let mut events = take_events(trace);
    pods.map(|pod| {
        describe(&events.extract_if(.., |one| one.socket.owner.netns == pod.namespace.id).collect::<Vec<_>>())
    })
}

/// The reserves of 32 CPUs are as large as the map of labels on a small node. `cargo xtask test --only cpus` has that many.
#[tokio::test]
async fn the_reserves_of_all_cpus_evict_no_fresh_label() {
    let [healthy, wandering, busy] = ["127.9.0.34"; 3].map(DnsPod::new);
    let (mut trace, start) = (healthy.trace(), clock::ktime());
    for cpu in aya::util::online_cpus().expect("CPUs") {
        if move_to_cpu(cpu) {
            wandering.ask(&format!("cpu{cpu}"), A, NXDOMAIN);
        }
    }
    healthy.ask("db.blog.shop.svc.cluster.local", A, NXDOMAIN);
    (0..600).for_each(|number| busy.ask(&format!("n{number}"), A, NXDOMAIN));
    assert_eq!(trace.probes.take_lookups(start), [], "this only empties the ring");
    let misses = trace.probes.count_dns_answers();
    // The kernel reports a success only while it has the label of a miss.
    healthy.ask("db.blog.svc.cluster.local", A, FOUND);
    healthy.ask("web.blog.svc.cluster.local", A, FOUND);
    take_events(&mut trace);
    assert_eq!(trace.probes.count_dns_answers(), misses + 1);
}

#[tokio::test]
async fn an_evicted_label_is_a_loss_of_its_client() {
    let [healthy, failing] = ["127.9.0.30"; 2].map(DnsPod::new);
    let (mut trace, start) = (healthy.trace(), clock::ktime());
    let floods: Vec<_> = (0..=prepare_flood(4096) / 1000).map(|_| DnsPod::new("127.9.0.30")).collect();
    healthy.ask("db.blog.shop.svc.cluster.local", A, NXDOMAIN);
    failing.search("sevrer", NXDOMAIN);
    for pod in &floods {
        (0..1000).for_each(|number| pod.ask(&format!("n{number}"), A, NXDOMAIN));
        assert_eq!(trace.probes.take_lookups(start), [], "this only empties the ring");
    }
    healthy.ask("db.blog.svc.cluster.local", A, FOUND);
    // This miss adds the label again.
    healthy.ask("db.example", A, NXDOMAIN);
    let expected = [vec!["1 unread ", "1 nxdomain db.example"], vec!["1 nxdomain sevrer"]];
    assert_eq!(describe_each(&mut trace, [&healthy, &failing]), expected);
}

#[tokio::test]
async fn an_evicted_answer_is_a_loss_of_its_client() {
    let [healthy, failing, busy] = ["127.9.0.31"; 3].map(DnsPod::new);
    let (mut trace, names) = (healthy.trace(), prepare_flood(8192));
    for pod in [&healthy, &failing] {
        pod.send(&question(1, "db.example", A));
    }
    healthy.ask("db.example", A, FOUND);
    (0..names).for_each(|number| busy.ask(&format!("n{number}.example"), A, FOUND));
    let expected = [vec!["1 unread "], vec!["1 no-answer db.example"], vec![]];
    assert_eq!(describe_each(&mut trace, [&healthy, &failing, &busy]), expected);
}

/// Thousands of containers would also fill the maps of other tests, so this test removes the entry itself.
#[tokio::test]
async fn the_answers_of_an_evicted_client_count() {
    let pod = DnsPod::new("127.9.0.32");
    let mut trace = pod.trace();
    for (name, reply) in [("a.example", FOUND), ("b.example", NXDOMAIN)] {
        let asked = question(1, name, A);
        let (client, mut removed) = (pod.send(&asked), 0);
        for mut map in open_hash_maps::<u64, { size_of::<DnsClient>() }>("DNS_CLIENTS") {
            let own = map.keys().flatten().find(|id| id >> 32 == u64::from(pod.namespace.id.0));
            removed += usize::from(own.is_some_and(|id| map.remove(&id).is_ok()));
        }
        assert_ne!(removed, 0);
        pod.reply(&pod.server, &answer(&asked, reply), client);
    }
    assert_eq!(describe(&take_events(&mut trace)), ["1 nxdomain b.example"]);
}

#[tokio::test]
async fn a_full_ring_and_a_full_map_of_questions_lose_no_count_and_recover() {
    let (pod, floods) = (DnsPod::new("127.9.0.33"), ["127.9.0.33"; 33].map(DnsPod::new));
    let mut trace = pod.trace();
    pod.ask("db.blog.shop.svc.cluster.local", A, NXDOMAIN);
    for flood in &floods {
        (0..250).for_each(|_| flood.ask("denied", A, NXDOMAIN));
        for id in 0..250 {
            flood.send(&question(id, &format!("silent.n{id}.svc.cluster.local"), A));
        }
    }
    pod.ask("db.blog.svc.cluster.local", A, FOUND);
    let (own, others): (Vec<_>, Vec<_>) =
        take_events(&mut trace).into_iter().partition(|event| event.socket.owner.netns == pod.namespace.id);
    assert_eq!(describe(&own), ["2 unread "], "the question and its answer");
    assert_eq!(others.iter().map(|event| event.count).sum::<u64>(), 33 * 500);
    pod.search("example.com", FOUND);
    assert_eq!(describe(&take_events(&mut trace)), NONE);
}
