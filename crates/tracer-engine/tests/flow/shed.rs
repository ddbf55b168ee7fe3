//! Pods that are past their budget. The probes leave out any of their sockets, and report counts instead.

use crate::lab::missing_sockets::{marker, run_without};
use crate::lab::{Cluster, Lab, flows, ip};
use crate::wire::{Sender, payloads};
use std::collections::BTreeSet;
use std::time::Duration;
use tracer_engine::record::{Attribution, Record, ShedRecord};
use tracer_engine::socket::{ShedCounts, ShedEvent};
use tracer_istio::mesh::facts::MtlsMode;
use tracer_istio::verdict::Class;

fn shop() -> Lab {
    let pods = [("shop/noisy-0", "10.244.1.10"), ("shop/calm-0", "10.244.1.11"), ("shop/web-0", "10.244.1.20")];
    let cluster = Cluster::new(&["istio-system", "shop"]).mtls(MtlsMode::Strict);
    let mut lab = Lab::new(pods.iter().fold(cluster, |cluster, (pod, address)| cluster.sidecar(pod, address)));
    lab.wire.advance(Duration::from_mins(1));
    lab
}

#[test]
fn doubts_only_the_flows_of_that_pod_and_that_time() {
    let mut lab = shop();
    let (noisy, began) = (lab.connect("shop/noisy-0", "10.244.1.20:1").client, lab.wire.now);
    lab.wire.events.clear();
    for (client, pause) in [("shop/noisy-0", 0), ("shop/calm-0", 0), ("shop/noisy-0", 1)] {
        lab.wire.advance(Duration::from_secs(pause));
        let mut app = lab.connect_captured(client, "10.244.1.20:9999");
        let mut upstream = lab.connect_upstream(client, "10.244.1.20:9999", "shop/web-0");
        lab.relay(&mut [&mut app, &mut upstream], Sender::Client, &payloads::OTHER);
        lab.wire.reset(&upstream, Sender::Server);
        lab.wire.reset(&app, Sender::Server);
    }
    let [whole, shed] = [&[][..], &[marker(&noisy, began)]].map(|more| run_without(&lab, &BTreeSet::new(), more));
    let (whole, shed) = (flows(&whole), flows(&shed));
    assert_eq!(whole[1..], shed[1..]);
    assert!(shed.len() == 3 && shed[0].legs_ambiguous && !whole[0].legs_ambiguous, "{shed:#?}");
    assert_eq!(shed[0].verdict.class, Class::Rejected, "the application's own socket shows the failure");
}

#[test]
fn names_the_pod_and_sums_its_counts_into_few_records() {
    let mut lab = shop();
    lab.connect_captured("shop/noisy-0", "10.244.1.20:9999");
    let (socket, began) = (lab.connect_local("shop/noisy-0", 80).client, lab.wire.now);
    assert_eq!(socket.local.ip, ip("127.0.0.6"));
    let count = |tenth: u32| ShedEvent {
        counts: ShedCounts { connects: 100, error_answers: 1, ..ShedCounts::default() },
        hides_peers: tenth == 100,
        ..marker(&socket, began + Duration::from_millis(100) * tenth)
    };
    let records = run_without(&lab, &BTreeSet::new(), &(0..600).map(count).collect::<Vec<_>>());
    let shed = records.iter().filter_map(|record| if let Record::Shed(shed) = record { Some(&**shed) } else { None });
    let shed: Vec<&ShedRecord> = shed.collect();
    assert!((12..=14).contains(&shed.len()) && shed[0].at == began, "one at once, then one in five seconds: {shed:#?}");
    assert_eq!(shed.iter().map(|own| own.counts.connects).sum::<u64>(), 60_000);
    assert_eq!(shed.iter().map(|own| own.counts.failures()).sum::<u64>(), 600);
    assert_eq!(shed.iter().filter(|own| own.hides_peers).count(), 1);
    let is_named = |own: &&ShedRecord| matches!(&own.owner, Attribution::Pod(pod) if pod.pod.name == "noisy-0");
    assert!(shed.iter().all(|own| is_named(own) && own.ip == ip("10.244.1.10")), "{shed:#?}");
}

#[test]
fn counts_that_come_late_begin_at_their_first_marker() {
    let mut lab = shop();
    let (socket, began) = (lab.connect("shop/noisy-0", "10.244.1.20:1").client, lab.wire.now);
    let (counts, at) = (ShedCounts { connects: 7, ..ShedCounts::default() }, began + Duration::from_mins(2));
    let events = [
        marker(&socket, began),
        marker(&socket, began + Duration::from_mins(1)),
        ShedEvent { counts, casts_doubt: false, ..marker(&socket, at) },
    ];
    let times = |record| if let Record::Shed(shed) = record { Some((shed.since, shed.at)) } else { None };
    assert_eq!(
        run_without(&shop(), &BTreeSet::new(), &events).into_iter().filter_map(times).collect::<Vec<_>>(),
        [(began, at)]
    );
}

#[test]
fn keeps_the_counts_of_more_containers_than_it_remembers() {
    let mut lab = shop();
    let (mut socket, at) = (lab.connect("shop/noisy-0", "10.244.1.20:1").client, lab.wire.now);
    let events = (0..10_000).map(|number| {
        socket.owner.netns.0 = number % 5000;
        ShedEvent { counts: ShedCounts { accepts: 1, ..ShedCounts::default() }, ..marker(&socket, at) }
    });
    let records = run_without(&shop(), &BTreeSet::new(), &events.collect::<Vec<_>>());
    let count = |record: &Record| if let Record::Shed(shed) = record { shed.counts.accepts } else { 0 };
    assert_eq!(records.iter().map(count).sum::<u64>(), 10_000);
}
