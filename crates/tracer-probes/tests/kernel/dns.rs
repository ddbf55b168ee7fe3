//! DNS questions and answers. Each test writes the messages of both sides, on the loopback interface of its namespace.

mod aliases;
mod full_tables;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use tracer_engine::socket::{KernelEvent, LookupEvent, LookupResult};
use tracer_probes::{HookState, ProbeConfig};
use tracer_system::clock;

use crate::harness::{Namespace, Trace, address, sh};

const A: u8 = 1;
const AAAA: u8 = 28;
/// The third and fourth byte of an answer, and its number of records.
type Reply = (u8, u8, u8);
const FOUND: Reply = (0x81, 0, 1);
const EMPTY: Reply = (0x81, 0, 0);
const SERVFAIL: Reply = (0x81, 2, 0);
const NXDOMAIN: Reply = (0x81, 3, 0);
const REFUSED: Reply = (0x81, 5, 0);
const TRUNCATED: Reply = (0x83, 0, 0);
const DOMAINS: [&str; 3] = [".shop.svc.cluster.local", ".svc.cluster.local", ".cluster.local"];
const NONE: [&str; 0] = [];

fn question(id: u16, name: &str, kind: u8) -> Vec<u8> {
    let labels = name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
    [&id.to_be_bytes()[..], &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0], &labels.collect::<Vec<_>>(), &[0, 0, kind, 0, 1]].concat()
}

fn answer(question: &[u8], (flags, code, records): Reply) -> Vec<u8> {
    let mut answer = question.to_vec();
    (answer[2], answer[3], answer[7]) = (flags, code, records);
    answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 10, 0, 0, 1].repeat(records.into()));
    answer
}

fn with_length(message: &[u8]) -> Vec<u8> {
    [&(message.len() as u16).to_be_bytes(), message].concat()
}

fn bind(namespace: &Namespace, local: SocketAddr) -> UdpSocket {
    let socket = namespace.run(move || UdpSocket::bind(local)).expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(20))).expect("a timeout");
    socket
}

fn receive(socket: &UdpSocket) -> SocketAddr {
    socket.recv_from(&mut [0; 512]).expect("a datagram").1
}

/// A client and its server.
struct DnsPod {
    namespace: Namespace,
    client: UdpSocket,
    server: UdpSocket,
    called: SocketAddr,
}

impl DnsPod {
    fn new(ip: &str) -> Self {
        let (namespace, called) = (Namespace::new(), address(&format!("{ip}:53")));
        let (client, server) = (bind(&namespace, SocketAddr::new(called.ip(), 0)), bind(&namespace, called));
        Self { namespace, client, server, called }
    }

    /// Returns the client's address as the server sees it.
    fn send(&self, question: &[u8]) -> SocketAddr {
        self.client.send_to(question, self.called).expect("a sent question");
        receive(&self.server)
    }

    fn reply(&self, from: &UdpSocket, message: &[u8], to: SocketAddr) {
        from.send_to(message, to).expect("a sent answer");
        receive(&self.client);
    }

    fn ask(&self, name: &str, kind: u8, reply: Reply) {
        let question = question(7, name, kind);
        self.reply(&self.server, &answer(&question, reply), self.send(&question));
    }

    /// Asks for both families in each domain, and then for the name itself.
    fn search(&self, name: &str, last: Reply) {
        for (domain, reply) in DOMAINS.map(|domain| (domain, NXDOMAIN)).into_iter().chain([("", last)]) {
            self.ask(&format!("{name}{domain}"), A, reply);
            self.ask(&format!("{name}{domain}"), AAAA, if reply == FOUND { EMPTY } else { reply });
        }
    }

    /// Returns probes that trace only this pod's address.
    fn trace(&self) -> Trace {
        Trace::with(&self.namespace, &ProbeConfig { scope: vec![self.called.ip().into()], ..ProbeConfig::default() })
    }
}

/// Returns the events as they are once all resolvers would have given up.
fn take_events(trace: &mut Trace) -> Vec<LookupEvent> {
    let now = clock::ktime() + Duration::from_secs(20);
    let lookup = |event| if let KernelEvent::Lookup(event) = event { Some(event) } else { None };
    trace.probes.take_lookups(now).into_iter().filter_map(lookup).collect()
}

fn describe(events: &[LookupEvent]) -> Vec<String> {
    events.iter().map(|event| format!("{} {} {}", event.count, event.lookup.result.code(), event.lookup.name)).collect()
}

#[tokio::test]
async fn reports_a_failed_search_with_its_socket_over_ipv4_and_ipv6() {
    for ip in ["127.9.0.1", "[::1]"] {
        let pod = DnsPod::new(ip);
        let mut trace = pod.trace();
        pod.search("Sevrer", NXDOMAIN);
        pod.search("Sevrer", NXDOMAIN);
        let events = take_events(&mut trace);
        assert_eq!(describe(&events), ["2 nxdomain sevrer"], "{ip}");
        let socket = events[0].socket;
        assert_eq!((socket.owner.netns, socket.remote.ip, socket.remote.port), (pod.namespace.id, pod.called.ip(), 53));
        assert_eq!(socket.local.port, pod.client.local_addr().unwrap().port());
        assert_ne!(socket.owner.cgroup.0, 0);
    }
}

#[tokio::test]
async fn a_successful_lookup_stays_in_the_kernel() {
    let pod = DnsPod::new("127.9.0.2");
    let mut trace = pod.trace();
    pod.ask("web.shop.svc.cluster.local", A, FOUND);
    pod.ask("web.shop.svc.cluster.local", AAAA, EMPTY);
    assert_eq!((take_events(&mut trace), trace.probes.count_dns_answers()), (Vec::new(), 0));
    for _ in 0..3 {
        pod.search("example.com", FOUND);
        let first_search = DOMAINS.len() as u64 + 1;
        assert_eq!((take_events(&mut trace), trace.probes.count_dns_answers()), (Vec::new(), first_search));
    }
    pod.search("example.com", NXDOMAIN);
    assert_eq!(describe(&take_events(&mut trace)), ["1 nxdomain example.com"]);
    pod.search("example.com", FOUND);
    assert_eq!(describe(&take_events(&mut trace)), ["1 resolved example.com"]);
}

#[tokio::test]
async fn reports_errors_and_silence_but_no_other_types_of_records() {
    let pod = DnsPod::new("127.9.0.3");
    let mut trace = pod.trace();
    let long = format!("{0}.{0}.{0}.example", "l".repeat(63));
    for (name, reply) in [("a.example", SERVFAIL), ("b.example", REFUSED), ("c.example", EMPTY), (&long, NXDOMAIN)] {
        pod.ask(name, A, reply);
    }
    pod.send(&question(1, "d.example", A));
    pod.send(&question(2, "e.example", AAAA));
    pod.ask("_grpclb._tcp.example", 33, NXDOMAIN);
    let long = format!("1 nxdomain {long}");
    let expected =
        ["1 servfail a.example", "1 refused b.example", "1 no-address c.example", &long, "1 no-answer d.example"];
    assert_eq!(describe(&take_events(&mut trace)), expected);
    pod.ask("d.example", A, FOUND);
    assert_eq!(describe(&take_events(&mut trace)), ["1 resolved d.example"]);
}

#[tokio::test]
async fn one_answer_is_enough_for_a_question_to_several_servers() {
    let pod = DnsPod::new("127.9.0.4");
    let mut trace = pod.trace();
    let [second, silent] = ["127.9.1.4:53", "127.9.2.4:53"].map(|local| bind(&pod.namespace, address(local)));
    let question = question(1, "example.com", A);
    let client = pod.send(&question);
    for other in [&silent, &second] {
        pod.client.send_to(&question, other.local_addr().unwrap()).unwrap();
    }
    pod.reply(&pod.server, &answer(&question, SERVFAIL), client);
    pod.reply(&second, &answer(&question, FOUND), client);
    assert_eq!(describe(&take_events(&mut trace)), NONE);
}

#[tokio::test]
async fn an_answer_counts_only_if_it_matches_a_question() {
    let pod = DnsPod::new("127.9.0.5");
    let mut trace = pod.trace();
    let stranger = bind(&pod.namespace, address("127.9.1.5:53"));
    let asked = question(1, "db.example", A);
    let client = pod.send(&asked);
    for reply in [FOUND, NXDOMAIN] {
        let right = answer(&asked, reply);
        pod.reply(&stranger, &right, client);
        let others = [question(2, "db.example", A), question(1, "dc.example", A), question(1, "db.example", AAAA)];
        let pointer_loop = [&right[..12], &[0xc0, 12, 0, 1, 0, 1]].concat();
        let cut = [3, 12, 16, asked.len() - 1].map(|length| right[..length].to_vec());
        for wrong in others.map(|other| answer(&other, reply)).into_iter().chain(cut).chain([pointer_loop]) {
            pod.reply(&pod.server, &wrong, client);
        }
    }
    assert_eq!(describe(&take_events(&mut trace)), ["1 no-answer db.example"]);
}

#[tokio::test]
async fn escapes_control_characters_and_ignores_a_question_with_a_pointer() {
    let pod = DnsPod::new("127.9.0.6");
    let mut trace = pod.trace();
    pod.ask("a\x1b[2J\n.example", A, NXDOMAIN);
    let pointer_loop = [&question(1, "a", A)[..12], &[0xc0, 12, 0, 0, 1, 0, 1]].concat();
    pod.reply(&pod.server, &answer(&pointer_loop, NXDOMAIN), pod.send(&pointer_loop));
    assert_eq!(describe(&take_events(&mut trace)), [r"1 nxdomain a\027[2j\010.example"]);
}

#[tokio::test]
async fn follows_a_truncated_answer_to_tcp() {
    let pod = DnsPod::new("127.9.0.7");
    let mut trace = pod.trace();
    pod.search("large.example", TRUNCATED);
    let called = pod.called;
    let (mut client, mut server) = pod.namespace.run(move || {
        let listener = TcpListener::bind(called).unwrap();
        let client = crate::harness::tcp4();
        client.bind(&SocketAddr::new(called.ip(), 0).into()).unwrap();
        client.connect(&called.into()).unwrap();
        (TcpStream::from(client), listener.accept().unwrap().0)
    });
    let pass = |from: &mut TcpStream, to: &mut TcpStream, bytes: &[u8]| {
        from.write_all(bytes).unwrap();
        to.read_exact(&mut vec![0; bytes.len()]).unwrap();
    };
    // Two messages share a segment.
    let [ipv4, ipv6] = [(1, A), (2, AAAA)].map(|(id, kind)| question(id, "large.example", kind));
    pass(&mut client, &mut server, &[with_length(&ipv6), with_length(&ipv4)].concat());
    pass(&mut server, &mut client, &[with_length(&answer(&ipv6, EMPTY)), with_length(&answer(&ipv4, FOUND))].concat());
    // A length has a segment of its own.
    let missing = question(3, "missing.example", A);
    pass(&mut client, &mut server, &with_length(&missing));
    for part in <[_; 2]>::from(with_length(&answer(&missing, NXDOMAIN)).split_at(2)) {
        pass(&mut server, &mut client, part);
    }
    let events = take_events(&mut trace);
    assert_eq!(describe(&events), ["1 nxdomain missing.example"]);
    assert!(events[0].lookup.is_tcp);
}

#[tokio::test]
async fn the_questions_of_a_dns_server_do_not_count() {
    let pod = DnsPod::new("127.9.0.8");
    let mut trace = pod.trace();
    let proxy = bind(&pod.namespace, address("127.0.0.1:15053"));
    pod.namespace.run(|| sh("iptables -t nat -A OUTPUT -p udp -d 127.9.1.8 --dport 53 -j REDIRECT --to-ports 15053"));
    let asked = question(1, "db.example", A);
    pod.client.send_to(&asked, "127.9.1.8:53").unwrap();
    let client = receive(&proxy);
    // The test's process is also the proxy, which now asks its own server.
    pod.ask("db.example", A, NXDOMAIN);
    pod.reply(&proxy, &answer(&asked, NXDOMAIN), client);
    let events = take_events(&mut trace);
    assert_eq!(describe(&events), ["1 nxdomain db.example"]);
    assert_eq!(events[0].socket.remote.port, 15053);
}

#[tokio::test]
async fn the_questions_of_a_cache_on_the_node_do_not_count() {
    let pod = DnsPod::new("127.9.0.12");
    let mut trace = pod.trace();
    pod.namespace.run(|| sh("ip address add 192.0.2.10/32 dev lo"));
    let cache = bind(&pod.namespace, address("192.0.2.10:53"));
    let asked = question(1, "db.example", A);
    pod.client.send_to(&asked, "192.0.2.10:53").unwrap();
    let client = receive(&cache);
    pod.ask("db.example", A, NXDOMAIN);
    pod.reply(&cache, &answer(&asked, NXDOMAIN), client);
    assert_eq!(describe(&take_events(&mut trace)), ["1 nxdomain db.example"]);
}

#[tokio::test]
async fn a_flood_is_counted_and_hides_no_other_pod() {
    const NAMES: u64 = 10_000;
    let [flooding, other] = ["127.9.0.9"; 2].map(DnsPod::new);
    let mut trace = other.trace();
    other.send(&question(1, "before.example", A));
    for number in 0..NAMES {
        flooding.ask(&format!("denied{number}.example"), A, NXDOMAIN);
    }
    for number in 0..NAMES {
        flooding.send(&question(1, &format!("silent{number}.example"), A));
    }
    other.search("after", NXDOMAIN);
    let (flood, others): (Vec<_>, Vec<_>) =
        take_events(&mut trace).into_iter().partition(|event| event.socket.owner.netns == flooding.namespace.id);
    assert_eq!(describe(&others), ["1 no-answer before.example", "1 nxdomain after"]);
    assert!(flood.len() <= 20 && flood.iter().any(|event| event.lookup.result == LookupResult::Unread), "{flood:?}");
    assert_eq!(flood.iter().map(|event| event.count).sum::<u64>(), 2 * NAMES);
}

#[tokio::test]
async fn reads_nothing_outside_the_scope_or_if_it_is_off() {
    let (pod, traced) = (DnsPod::new("127.9.0.10"), DnsPod::new("127.9.0.11"));
    let off = Trace::with(&pod.namespace, &ProbeConfig { dns: false, ..ProbeConfig::default() });
    let hooks: Vec<_> =
        off.probes.hooks().iter().filter(|hook| hook.state == HookState::Off).map(|hook| hook.name).collect();
    assert_eq!((hooks, off.probes.reads_dns()), (vec!["dns/ingress", "dns/egress"], false));
    let mut trace = traced.trace();
    pod.search("sevrer", NXDOMAIN);
    assert_eq!((take_events(&mut trace), trace.probes.count_dns_answers()), (Vec::new(), 0));
}

#[tokio::test]
async fn follows_a_question_that_the_node_translates() {
    // The second client has an address of the node, which NAT replaces by one of the pods' range. The third has a traced
    // one, as with `--scope all`.
    for (local, is_connected) in [("127.9.0.13:0", true), ("127.9.2.13:0", false), ("127.9.0.13:0", false)] {
        let mut pod = DnsPod::new("127.9.0.13");
        let mut trace = pod.trace();
        pod.namespace.run(|| {
            sh("iptables -t nat -A OUTPUT -p udp -d 127.9.1.13 -j DNAT --to-destination 127.9.0.13");
            sh("iptables -t nat -A POSTROUTING -p udp -s 127.9.2.13 -j SNAT --to-source 127.9.0.13");
        });
        (pod.client, pod.called) = (bind(&pod.namespace, address(local)), address("127.9.1.13:53"));
        if is_connected {
            pod.client.connect(pod.called).unwrap();
        }
        pod.ask("a.example", A, FOUND);
        pod.ask("b.example", A, NXDOMAIN);
        pod.send(&question(1, "c.example", A));
        assert_eq!(describe(&take_events(&mut trace)), ["1 nxdomain b.example", "1 no-answer c.example"], "{local}");
    }
}

#[tokio::test]
async fn a_translated_question_takes_no_answer_from_a_stranger() {
    for (tool, [own, service, other]) in [
        ("iptables", ["10.9.14.1", "10.9.14.2", "10.9.14.3"]),
        ("ip6tables", ["fd09:14::1", "fd09:14::2", "fd09:14::3"]),
    ] {
        let namespace = Namespace::new();
        namespace.run(move || {
            sh(&format!("for ip in {own} {service} {other}; do ip address add $ip dev lo nodad 2>/dev/null; done"));
            sh(&format!("{tool} -t nat -A OUTPUT -p udp -d {service} -j DNAT --to-destination {own}"));
        });
        let at = |ip: &str, port| SocketAddr::new(ip.parse().unwrap(), port);
        let [client, server, stranger] = [at(own, 0), at(own, 53), at(other, 53)].map(|local| bind(&namespace, local));
        let mut pod = DnsPod { namespace, client, server, called: at(own, 53) };
        let mut trace = pod.trace();
        pod.called = at(service, 53);
        pod.ask("a.example", A, FOUND);
        let asked = question(1, "b.example", A);
        pod.reply(&stranger, &answer(&asked, FOUND), pod.send(&asked));
        assert_eq!(describe(&take_events(&mut trace)), ["1 no-answer b.example"], "{tool}");
    }
}
