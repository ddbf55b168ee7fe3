//! Runs the search against a simulated cluster, with simulated time.

use super::*;
use serde_json::json;
use std::collections::BTreeMap;
use tracer_objects::object::{Object, ObjectKind};

const SCRAPER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
const TICK: Duration = Duration::from_millis(50);

/// A cluster in which pod N has the addresses `first(N)` and `second(N)`, and is in the namespace N / 3.
struct Simulation {
    search: AddressSearch,
    pods: u32,
    now: Ktime,
    /// The running search, with its end.
    running: Option<(Ktime, Search)>,
    /// The addresses that a watch has reported, or that have an answer.
    known: BTreeSet<IpAddr>,
    searches: Vec<Search>,
    server_time: Duration,
}

fn first(pod: u32) -> IpAddr {
    (0x0a40_0000 + pod).to_be_bytes().into()
}

fn second(pod: u32) -> IpAddr {
    ((0x2001_0db8_u128 << 96) + u128::from(pod)).to_be_bytes().into()
}

fn outside(number: u32) -> IpAddr {
    (0xac10_0000 + number).to_be_bytes().into()
}

fn pod(number: u32, phase: &str) -> Pod {
    let status = json!({ "phase": phase, "podIPs": [{ "ip": first(number) }, { "ip": second(number) }] });
    let Ok(Object::Pod(pod)) = ObjectKind::Pod.decode(json!({ "status": status })) else { panic!("not a pod") };
    pod
}

impl Simulation {
    fn new(pods: u32) -> Self {
        let sightings = PodSightings::default();
        sightings.add(&pod(pods, "Running"));
        Self {
            search: AddressSearch::new(sightings),
            pods,
            now: Ktime::default() + Duration::from_hours(1),
            running: None,
            known: BTreeSet::new(),
            searches: Vec::new(),
            server_time: Duration::ZERO,
        }
    }

    fn load_namespaces(&mut self, namespaces: BTreeSet<String>) {
        for namespace in namespaces.into_iter().map(|name| name.parse::<u32>().unwrap()) {
            for number in namespace * 3..namespace * 3 + 3 {
                self.search.sightings.add(&pod(number, "Running"));
                self.known.extend([first(number), second(number)]);
            }
        }
    }

    fn request(&mut self, ip: IpAddr, urgency: Urgency) {
        self.search.drop_seen();
        let suggested = self.search.suggest_namespaces(ip);
        if self.search.is_absent(ip, self.now) {
            self.known.insert(ip);
        } else if suggested.is_empty() {
            self.search.add(ip, SCRAPER, urgency, self.now);
        }
        self.load_namespaces(suggested);
    }

    fn list(&self, is_wanted: impl Fn(IpAddr) -> bool) -> SearchResult {
        let pods = (0..self.pods).filter(|number| is_wanted(first(*number)));
        let addresses = |number| [first(number), second(number)].map(|ip| (ip, (number / 3).to_string().into()));
        SearchResult::Pods(FoundPods::new(pods.flat_map(addresses)))
    }

    fn tick(&mut self) {
        self.now = self.now + TICK;
        if let Some((_, search)) = self.running.take_if(|(end, _)| *end <= self.now) {
            let result = match search {
                Search::Address { ip, .. } => self.list(|other| other == ip),
                Search::Count => SearchResult::Count(self.pods as usize),
                Search::Survey => self.list(|_| true),
            };
            for AddressAnswer { ip, namespaces, .. } in self.search.finish(result, self.now) {
                self.known.insert(ip);
                self.load_namespaces(namespaces);
            }
        }
        if let Some(search) = self.search.start(self.now) {
            let per_pod = if search == Search::Survey { 78 } else { 2 };
            let time = Duration::from_micros(2500 + per_pod * u64::from(self.pods));
            self.server_time += time;
            self.searches.push(search);
            self.running = Some((self.now + time, search));
        }
    }

    /// Calls all addresses in a round of 15 seconds, one after each `pause`. Like the engine, a call repeats its request
    /// every two seconds. Returns the number of calls that have no answer after five seconds.
    fn scrape(&mut self, addresses: &[IpAddr], pause: Duration) -> usize {
        let start = self.now;
        let mut calls: BTreeMap<_, _> = (0..).zip(addresses).map(|(n, ip)| ((start + pause * n, n), *ip)).collect();
        let mut missing = 0;
        while self.now.since(start) < Duration::from_secs(15) {
            calls.retain(|_, ip| !self.known.contains(ip));
            missing += calls.extract_if(.., |(at, _), _| self.now.since(*at) >= Duration::from_secs(5)).count();
            for ((at, _), ip) in &calls {
                if *at <= self.now && self.now.since(*at).as_millis() % 2000 < TICK.as_millis() {
                    self.request(*ip, Urgency::Needed);
                }
            }
            self.tick();
        }
        missing + calls.len()
    }

    fn count(&self, wanted: Search) -> usize {
        self.searches.iter().filter(|search| **search == wanted).count()
    }
}

#[test]
fn a_scraper_lacks_nothing_after_its_second_round_in_a_cluster_of_any_size() {
    let in_order: Vec<_> = (0..120).map(first).chain((0..30).map(outside)).collect();
    let mixed: Vec<_> = (0..150).map(|number| in_order[number * 37 % 150]).collect();
    for pods in [120, 2000, 20_000, 100_000] {
        for (addresses, pause) in [(&in_order, 0), (&in_order, 60), (&mixed, 0), (&mixed, 60)] {
            let mut cluster = Simulation::new(pods);
            let missing = [(); 3].map(|()| cluster.scrape(addresses, Duration::from_millis(pause)));
            assert_eq!(missing[2], 0, "{pods} pods, {pause} ms: {missing:?}");
            assert!(pods > 20_000 || missing == [0; 3], "{pods} pods, {pause} ms: {missing:?}");
            // One look-up for each namespace and each other address, and one request to count the pods.
            let one_by_one = Duration::from_micros(2500 + 2 * u64::from(pods)) * 71;
            assert!(cluster.server_time <= one_by_one.mul_f64(if pods > 20_000 { 1.0 } else { 1.6 }), "{pods} pods");
            assert_eq!(cluster.count(Search::Survey) == 0, pods > 20_000);
        }
    }
}

#[test]
fn a_scan_costs_no_more_than_the_rate_limits_allow() {
    for (pods, limits) in [(2000, &[LOOKUPS, SURVEYS][..]), (100_000, &[LOOKUPS])] {
        let mut cluster = Simulation::new(pods);
        for number in 0..12_000 {
            cluster.request(outside(number), Urgency::Needed);
            cluster.tick();
        }
        let lookups: u32 = limits.iter().map(|rate| rate.burst + 600 / 5 + 1).sum();
        assert!(cluster.server_time <= Duration::from_micros(2500 + 2 * u64::from(pods)) * lookups, "{pods} pods");
    }
}

#[test]
fn a_few_addresses_cause_no_survey() {
    let mut cluster = Simulation::new(120);
    assert_eq!(cluster.scrape(&[first(1), first(50), outside(1)], Duration::ZERO), 0);
    assert_eq!((cluster.searches.len(), cluster.count(Search::Count)), (3, 0));
}

#[test]
fn many_clients_of_one_address_cause_one_lookup() {
    let mut cluster = Simulation::new(120);
    for client in 0..50 {
        cluster.search.add(outside(1), first(client), Urgency::Needed, cluster.now);
    }
    (0..100).for_each(|_| cluster.tick());
    assert!(matches!(cluster.searches[..], [Search::Address { .. }]), "{:?}", cluster.searches);
}

#[test]
fn rechecks_leave_room_for_the_addresses_that_flows_wait_for() {
    let mut cluster = Simulation::new(100_000);
    for number in 0..2000 {
        cluster.request(outside(number), Urgency::Recheck);
        cluster.tick();
    }
    let new_pods: Vec<_> = (0..35).map(|namespace| first(namespace * 3)).collect();
    assert_eq!(cluster.scrape(&new_pods, Duration::from_millis(250)), 0);
}

#[test]
fn a_second_address_needs_a_survey_and_gets_no_answer_without_one() {
    let mut cluster = Simulation::new(2000);
    assert_eq!(cluster.scrape(&[second(7), second(700)], Duration::from_secs(9)), 0);
    assert_eq!(cluster.searches, [Search::Count, Search::Survey]);
    assert!(cluster.known.contains(&first(700)));

    let mut cluster = Simulation::new(100_000);
    assert_eq!(cluster.scrape(&[second(7)], Duration::ZERO), 1);
    assert_eq!(cluster.searches, [Search::Count]);
}

#[test]
fn an_address_of_another_provider_causes_no_survey() {
    let mut cluster = Simulation::new(2000);
    assert_eq!(cluster.scrape(&["3fff::1".parse().unwrap()], Duration::ZERO), 0);
    assert_eq!(cluster.count(Search::Survey), 0);
}

#[test]
fn a_finished_pod_does_not_answer_for_its_address() {
    let mut cluster = Simulation::new(120);
    cluster.request(first(7), Urgency::Needed);
    cluster.search.sightings.add(&pod(7, "Succeeded"));
    cluster.tick();
    assert_eq!(cluster.searches.len(), 1);
}
