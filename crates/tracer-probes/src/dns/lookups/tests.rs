//! The tries of each test are those that glibc, musl or Go make with the kubelet's `resolv.conf`.

use super::*;
use LookupResult::{NoAddress, NoAnswer, NoSuchName, Resolved, ServerFailure};
use std::hash::{DefaultHasher, Hash, Hasher};
use tracer_engine::socket::SocketOwner;
use tracer_istio::net::{Cookie, Endpoint};

const DOMAINS: [&str; 3] = [".shop.svc.cluster.local", ".svc.cluster.local", ".cluster.local"];

#[derive(Default)]
struct FakeTable {
    states: BTreeMap<u64, NameState>,
    harmless: Vec<u64>,
}

impl NameTable for FakeTable {
    fn has_lost_label(&self, _: NameKey, _: Ktime) -> bool {
        false
    }

    fn may_have_lost_answer(&self, _: NameKey, _: Ktime) -> bool {
        false
    }

    fn state(&self, name: NameKey) -> NameState {
        self.states.get(&name.hash).copied().unwrap_or_default()
    }

    fn is_harmless(&self, name: NameKey) -> bool {
        self.harmless.contains(&name.hash)
    }

    fn mark_harmless(&mut self, name: NameKey) {
        self.harmless.push(name.hash);
    }
}

#[derive(Default)]
struct Resolver {
    tracker: LookupTracker,
    table: FakeTable,
    client: u64,
    millis: u64,
    id: u16,
    port: u16,
    is_ipv6: bool,
    target_label: Option<u64>,
    /// The time of all questions. The probes keep that of the first, if a socket repeats a question.
    first_asked: Option<Ktime>,
}

fn hash(text: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish()
}

fn socket() -> Socket {
    let endpoint = Endpoint::new([10, 96, 0, 10].into(), 53);
    Socket { cookie: Cookie(0), local: endpoint, remote: endpoint, owner: SocketOwner::default() }
}

impl Resolver {
    fn now(&self) -> Ktime {
        Ktime(0) + Duration::from_millis(100_000 + self.millis)
    }

    fn wait(&mut self, millis: u64) -> &mut Self {
        self.millis += millis;
        self
    }

    fn ask(&mut self, name: &str, result: LookupResult) -> &mut Self {
        self.id += 1;
        self.repeat(name, result)
    }

    /// Asks with the id of the previous question.
    fn repeat(&mut self, name: &str, result: LookupResult) -> &mut Self {
        let asked = self.first_asked.unwrap_or(self.now());
        let ended = self.wait(u64::from(result != NoAnswer)).now();
        let (key, label) = (NameKey { client: self.client, hash: hash(name) }, hash(name.split('.').next().unwrap()));
        let (name, id, socket, is_ipv6) = (name.to_owned(), self.id, socket(), self.is_ipv6);
        let socket = Socket { local: Endpoint::new([10, 0, 0, 1].into(), self.port), ..socket };
        let next = NameTry {
            name,
            key,
            label,
            target_label: self.target_label.take(),
            target_key: None,
            id,
            result,
            asked,
            ended,
            socket,
            is_tcp: false,
            is_ipv6,
        };
        self.tracker.add(next, &mut self.table);
        self
    }

    /// Asks for a name in each of the kubelet's domains in vain.
    fn search(&mut self, name: &str) -> &mut Self {
        for domain in DOMAINS {
            self.ask(&format!("{name}{domain}"), NoSuchName);
        }
        self
    }

    /// Gets only a CNAME, whose target has this first label.
    fn ask_alias(&mut self, name: &str, label: &str) -> &mut Self {
        self.target_label = Some(hash(label));
        self.ask(name, NoAddress)
    }

    fn fail(&mut self, name: &str) -> &mut Self {
        self.search(name).ask(name, NoSuchName)
    }

    fn events(&mut self) -> Vec<String> {
        let describe = |LookupEvent { lookup, count, stopped_at, .. }| {
            let end = stopped_at.map_or_default(|name| format!(" at {name}"));
            format!("{count} {} {}{end}", lookup.result.code(), if lookup.other_names { "*" } else { &lookup.name })
        };
        self.tracker.conclude(self.now(), &self.table).into_iter().map(describe).collect()
    }

    fn end(&mut self) -> Vec<String> {
        self.wait(20_000).events()
    }
}

const NONE: [&str; 0] = [];

#[test]
fn a_failed_search_counts_once_under_the_name_that_was_asked() {
    for name in ["sevrer", "db.blog", "db.blog.svc", "db.shop.svc.cluster.local", "api.example.com"] {
        let mut resolver = Resolver::default();
        for _ in 0..3 {
            resolver.fail(name);
        }
        assert_eq!(resolver.events(), [format!("3 nxdomain {name}")]);
    }
}

#[test]
fn reports_whether_a_missing_name_has_worked() {
    let mut resolver = Resolver::default();
    resolver.table.states.insert(hash("gone.example"), NameState { worked_at: [1, 0], ..NameState::default() });
    let now = resolver.fail("gone.example").fail("never.example").wait(20_000).now();
    let events = resolver.tracker.conclude(now, &resolver.table);
    assert_eq!(events.iter().map(|event| event.lookup.has_worked).collect::<Vec<_>>(), [true, false]);
}

#[test]
fn counts_searches_that_run_at_the_same_time() {
    let mut resolver = Resolver::default();
    for domain in DOMAINS.into_iter().chain([""]) {
        for name in ["db", "db.blog", "db"] {
            resolver.ask(&format!("{name}{domain}"), NoSuchName);
        }
    }
    let mut events = resolver.end();
    events.sort();
    assert_eq!(events, ["1 nxdomain db.blog", "2 nxdomain db"]);
}

#[test]
fn a_search_that_succeeds_is_no_failure_and_its_misses_become_harmless() {
    let mut resolver = Resolver::default();
    resolver.search("example.com").ask("example.com.ec2.internal", NoSuchName).ask("example.com", Resolved);
    resolver.ask("db.blog.shop.svc.cluster.local", NoSuchName).ask("db.blog.svc.cluster.local", Resolved);
    resolver.search("vault").ask("vault.corp.example", Resolved);
    assert_eq!(resolver.end(), NONE);
    assert_eq!(resolver.table.harmless.len(), 4 + 1 + 3);
}

#[test]
fn a_name_that_is_tried_before_the_search_path_never_becomes_harmless() {
    let mut resolver = Resolver::default();
    resolver.ask("db.blog", NoSuchName).ask("db.blog.shop.svc.cluster.local", NoSuchName);
    assert_eq!(resolver.ask("db.blog.svc.cluster.local", Resolved).end(), NONE);
    assert_eq!(resolver.table.harmless, [hash("db.blog.shop.svc.cluster.local")]);
    assert_eq!(resolver.ask("api.example", NoSuchName).search("api.example").end(), ["1 nxdomain api.example"]);
}

#[test]
fn follows_a_search_path_without_the_kubelets_domains() {
    let mut resolver = Resolver::default();
    assert_eq!(resolver.ask("db.a.example", NoSuchName).ask("db.b.example", Resolved).end(), NONE);
    assert_eq!(resolver.table.harmless, [] as [u64; 0]);
    resolver.ask("bd.a.example", NoSuchName).ask("bd.b.example", NoSuchName).ask("bd", NoSuchName);
    assert_eq!(resolver.end(), ["1 nxdomain bd"]);
}

#[test]
fn the_success_of_a_similar_name_hides_no_failure() {
    let mut resolver = Resolver::default();
    resolver.ask("db.a.svc.cluster.local", NoSuchName).ask("db.b.svc.cluster.local", Resolved);
    assert_eq!(resolver.end(), ["1 nxdomain db.a.svc.cluster.local"]);
    resolver.ask("api.a.example", NoSuchName).ask("api.b.example", Resolved);
    assert_eq!(resolver.end(), ["1 nxdomain api.a.example"]);
    assert_eq!(resolver.fail("web").ask("web.blog.svc.cluster.local", Resolved).end(), ["1 nxdomain web"]);
    assert_eq!(resolver.table.harmless, [] as [u64; 0]);
}

#[test]
fn reports_the_first_success_after_a_failure() {
    let mut resolver = Resolver::default();
    resolver.fail("db").wait(200).ask("db.shop.svc.cluster.local", Resolved);
    assert_eq!(resolver.events(), ["1 nxdomain db", "1 resolved db"]);
    assert_eq!(resolver.ask("db.shop.svc.cluster.local", Resolved).end(), NONE);
    assert_eq!(resolver.ask("api.example.com.shop.svc.cluster.local", NoAnswer).end().len(), 1);
    let events = resolver.ask("api.example.com", Resolved).events();
    assert_eq!(events, ["1 resolved api.example.com.shop.svc.cluster.local"]);
}

#[test]
fn the_repetitions_of_a_resolver_count_once() {
    let name = "api.example.com";
    let mut glibc = Resolver::default();
    let mut go = Resolver::default();
    for _ in 0..2 {
        glibc.search(name).ask(name, ServerFailure).wait(300).repeat(name, ServerFailure).wait(200);
        go.search(name).ask(name, ServerFailure).ask(name, ServerFailure).wait(200);
    }
    assert_eq!([glibc.end(), go.end()], [["2 servfail api.example.com"]; 2]);
}

#[test]
fn counts_the_late_repetitions_of_musl_and_glibc_once() {
    let name = "db.shop.svc.cluster.local";
    let mut musl = Resolver::default();
    musl.first_asked = Some(musl.now());
    assert_eq!(musl.ask(name, ServerFailure).wait(2500).events(), NONE);
    assert_eq!(musl.repeat(name, ServerFailure).end(), [format!("1 servfail {name}")]);
    let mut glibc = Resolver::default();
    assert_eq!(glibc.ask(name, NoAnswer).wait(10_000).events(), [format!("1 no-answer {name}")]);
    assert_eq!(glibc.ask("db", NoAnswer).end(), NONE);
}

#[test]
fn an_error_is_no_failure_if_another_server_or_domain_has_the_name() {
    let mut resolver = Resolver::default();
    resolver.ask("a.example", ServerFailure).repeat("a.example", Resolved);
    resolver.search("b.example").ask("b.example.corp", ServerFailure).ask("b.example", Resolved);
    assert_eq!(resolver.end(), NONE);
}

#[test]
fn waits_for_a_slow_answer_and_for_a_second_try() {
    let mut resolver = Resolver::default();
    assert_eq!(resolver.search("a.example").ask("a.example", NoAnswer).wait(4000).events(), NONE);
    assert_eq!(resolver.wait(1000).ask("a.example", Resolved).end(), NONE);
    // A harmless miss has no record, so only the probes' map shows the answer.
    let name = "b.example.shop.svc.cluster.local";
    let answered_at = resolver.ask(name, NoAnswer).wait(5000).now().0;
    resolver.table.states.insert(hash(name), NameState { answered_at, ..NameState::default() });
    assert_eq!(resolver.end(), NONE);
}

#[test]
fn reports_silence_once_while_the_resolver_goes_on() {
    let mut go = Resolver::default();
    let mut events = Vec::new();
    for domain in DOMAINS.into_iter().chain([""]).flat_map(|domain| [domain; 2]) {
        events.push(go.ask(&format!("db{domain}"), NoAnswer).wait(2000).events());
        go.wait(3000);
    }
    events.push(go.end());
    assert_eq!(events[2], ["1 no-answer db"], "12 s after the first question");
    assert_eq!(events.concat().len(), 1);
}

#[test]
fn a_name_with_only_an_ipv6_address_is_no_failure() {
    let name = "db.shop.svc.cluster.local";
    let mut resolver = Resolver::default();
    let worked_at = [0, resolver.ask(name, NoAddress).now().0];
    resolver.table.states.insert(hash(name), NameState { worked_at, ..NameState::default() });
    resolver.is_ipv6 = true;
    resolver.ask(name, Resolved).is_ipv6 = false;
    // c-ares searches for each family on its own.
    resolver.ask("db.svc.cluster.local", NoSuchName).ask("db.cluster.local", NoSuchName).ask("db", NoSuchName);
    assert_eq!(resolver.end(), NONE);
    assert_eq!(resolver.fail("db").end(), ["1 nxdomain db"]);
}

#[test]
fn a_flood_of_names_is_counted_in_few_events_and_hides_no_other_client() {
    let mut resolver = Resolver::default();
    for number in 0..1000 {
        resolver.fail(&format!("random{number}"));
    }
    resolver.client = 2;
    let events = resolver.fail("sevrer").end();
    assert_eq!(events.len(), MAX_FAILED_NAMES + 2);
    assert_eq!(events[MAX_FAILED_NAMES..], ["984 nxdomain *", "1 nxdomain sevrer"]);
}

#[test]
fn a_search_whose_success_may_be_lost_is_no_failure() {
    let mut resolver = Resolver::default();
    let now = resolver.search("example.com").fail("sevrer").wait(1).now();
    resolver.tracker.add_unread(0, socket(), 5, true, now);
    assert_eq!(resolver.end(), ["1 nxdomain sevrer", "5 unread "]);
}

#[test]
fn names_where_musl_has_stopped() {
    let (name, empty) = ("api.example", "api.example.corp");
    let stopped = ["1 no-address api.example at api.example.corp"];
    let mut resolver = Resolver::default();
    assert_eq!(resolver.search(name).ask(empty, NoAddress).end(), stopped);
    assert_eq!(resolver.search(name).ask(empty, NoAddress).ask(name, NoAddress).end(), ["1 no-address api.example"]);
    assert_eq!(resolver.ask(name, NoSuchName).search(name).ask(empty, NoAddress).end(), ["1 no-address api.example"]);
    assert_eq!(resolver.search(name).ask(empty, NoSuchName).ask(name, Resolved).end(), ["1 resolved api.example"]);
    // The misses in the cluster's domains stay in the kernel from now on.
    assert_eq!(resolver.ask(empty, NoAddress).ask(name, Resolved).end(), NONE);
    assert_eq!(resolver.ask(empty, NoAddress).end(), stopped);
}

#[test]
fn a_search_of_which_only_one_miss_leaves_the_kernel_is_no_failure() {
    let mut resolver = Resolver::default();
    assert_eq!(resolver.search("vault").ask("vault.a", NoAddress).ask("vault.b", Resolved).end(), NONE);
    assert_eq!(resolver.ask("vault.a", NoAddress).ask("vault.b", Resolved).end(), NONE);
    let evicted = resolver.table.harmless.remove(0);
    assert_eq!(resolver.ask("vault.shop.svc.cluster.local", NoSuchName).ask("vault.b", Resolved).end(), NONE);
    assert!(resolver.table.harmless.contains(&evicted));
    assert_eq!(resolver.ask("vault.a", NoAddress).ask("vault.c", Resolved).end(), ["1 no-address vault at vault.a"]);
}

#[test]
fn the_target_of_a_cname_counts_for_its_alias() {
    let alias = "db.shop.svc.cluster.local";
    for (label, target) in [("gone", "gone.example"), ("db", "db.example")] {
        let mut netty = Resolver::default();
        netty.ask_alias(alias, label);
        // The second look-up has the CNAME in its cache.
        for name in [target, "db.svc.cluster.local", "db.cluster.local", "db"].repeat(2) {
            netty.ask(name, NoSuchName);
        }
        assert_eq!(netty.end(), ["2 nxdomain db"]);
        assert_eq!(netty.ask_alias(alias, label).ask(target, Resolved).end(), ["1 resolved db"]);
        let own = [format!("1 nxdomain {target}")];
        assert_eq!(netty.fail(target).end(), own);
        assert_eq!(netty.wait(120_000).ask(target, NoSuchName).end(), own);
    }
}

const PAY: &str = "pay.shop.svc.cluster.local";

#[test]
fn only_an_answer_for_the_target_excuses_its_silence() {
    for (answered, expected) in [(PAY, vec![format!("1 no-answer {PAY}")]), ("api.example", vec![])] {
        let mut netty = Resolver::default();
        let answered_at = netty.ask_alias(PAY, "api").ask("api.example", NoAnswer).wait(3000).now().0;
        netty.table.states.insert(hash(answered), NameState { answered_at, ..NameState::default() });
        assert_eq!(netty.end(), expected);
    }
}

#[test]
fn another_name_with_the_label_of_the_target_hides_no_failure() {
    let failed = [format!("1 no-address {PAY}")];
    let mut netty = Resolver::default();
    assert_eq!(netty.ask_alias(PAY, "api").ask("api.shop.svc.cluster.local", Resolved).end(), failed);
    netty.first_asked = Some(netty.now());
    assert_eq!(netty.ask_alias(PAY, "api").ask("api.other.example", Resolved).end(), failed);
}

#[test]
fn the_other_family_can_follow_its_cname_first() {
    let mut netty = Resolver::default();
    netty.first_asked = Some(netty.now());
    netty.ask_alias(PAY, "api").is_ipv6 = true;
    assert_eq!(netty.ask("api.example", Resolved).end(), NONE);
}

#[test]
fn a_cached_alias_recovers_only_by_its_own_socket() {
    let mut netty = Resolver::default();
    assert_eq!(netty.ask_alias(PAY, "api").ask("api.example", NoSuchName).end(), [format!("1 nxdomain {PAY}")]);
    netty.port = 1;
    assert_eq!(netty.ask("api.example", Resolved).end(), NONE);
    netty.port = 0;
    assert_eq!(netty.ask("api.example", Resolved).end(), [format!("1 resolved {PAY}")]);
}

#[test]
fn one_success_ends_the_searches_of_all_its_aliases() {
    let mut netty = Resolver::default();
    netty.ask_alias(PAY, "api");
    netty.first_asked = Some(netty.now());
    netty.ask_alias("bill.shop.svc.cluster.local", "api").ask_alias("db.shop.svc.cluster.local", "gone");
    assert_eq!(netty.ask("api.example", Resolved).end(), ["1 no-address db.shop.svc.cluster.local"]);
}

#[test]
fn empty_answers_in_two_domains_belong_to_one_search() {
    let name = "api.example";
    for [one, other] in [["api.example.a", "api.example.b"], ["api.example.corp.a", "api.example.corp.b"]] {
        let mut resolver = Resolver::default();
        resolver.search(name);
        for (result, expected) in [(Resolved, None), (Resolved, None), (NoSuchName, Some("1 nxdomain api.example"))] {
            assert_eq!(resolver.ask(one, NoAddress).ask(other, NoAddress).ask(name, result).end(), expected.as_slice());
        }
        assert_eq!(resolver.ask(one, NoAddress).ask(one, NoAddress).end(), [format!("2 no-address {name} at {one}")]);
    }
}

#[test]
fn searches_beyond_the_limit_are_counted_as_unread() {
    let mut resolver = Resolver::default();
    for _ in 0..MAX_SEARCHES + 3 {
        resolver.ask("db", NoSuchName);
    }
    assert_eq!(resolver.end(), [format!("{MAX_SEARCHES} nxdomain db"), "3 unread ".into()]);
}

#[test]
fn forgets_idle_clients_and_names_that_no_longer_fail() {
    let mut resolver = Resolver::default();
    for client in 0..MAX_CLIENTS as u64 + 10 {
        resolver.client = client;
        resolver.ask("db", Resolved);
    }
    assert!(resolver.tracker.clients.keys().copied().eq(10..=resolver.client));
    for number in 0..MAX_FAILED_NAMES {
        resolver.fail(&format!("old{number}")).events();
    }
    assert_eq!(resolver.fail("new").events(), ["1 nxdomain *"]);
    assert_eq!(resolver.wait(121_000).fail("new").events(), ["1 nxdomain new"]);
    assert_eq!(resolver.wait(3_600_000).events(), NONE);
    assert!(resolver.tracker.clients.is_empty());
}
