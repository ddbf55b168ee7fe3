//! Answers with a CNAME.

use super::{A, AAAA, DnsPod, EMPTY, FOUND, NONE, NXDOMAIN, answer, bind, describe, question, take_events};
use crate::harness::address;

const CNAME: u8 = 5;
/// A compression pointer to the question's name.
const ASKED: &[u8] = &[0xc0, 12];
const TARGET: &[u8] = b"\x04Gone\x07example\0";

fn record(owner: &[u8], kind: u8, data: &[u8]) -> Vec<u8> {
    [owner, &[0, kind, 0, 1, 0, 0, 0, 5, 0, data.len() as u8], data].concat()
}

fn ask(pod: &DnsPod, name: &str, kind: u8, records: &[&[u8]]) {
    let asked = question(7, name, kind);
    let mut message = [answer(&asked, EMPTY), records.concat()].concat();
    message[7] = records.len() as u8;
    pod.reply(&pod.server, &message, pod.send(&asked));
}

#[tokio::test]
async fn a_cname_is_a_success_only_with_an_address() {
    let pod = DnsPod::new("127.9.0.20");
    let mut trace = pod.trace();
    let (alias, next) = (record(ASKED, CNAME, TARGET), record(TARGET, CNAME, b"\x01z\0"));
    let (ipv4, ipv6) = (record(TARGET, A, &[10; 4]), record(TARGET, AAAA, &[32; 16]));
    ask(&pod, "a.example", AAAA, &[&alias]);
    ask(&pod, "a.example", A, &[&alias, &ipv4]);
    ask(&pod, "a.example", AAAA, &[&alias]);
    ask(&pod, "long.example", A, &[vec![&*alias; 60], vec![&*ipv4]].concat());
    for length in 0..ipv4.len() {
        ask(&pod, "cut.example", A, &[&alias, &ipv4[..length]]);
    }
    assert_eq!((take_events(&mut trace), trace.probes.count_dns_answers()), (Vec::new(), 0));
    ask(&pod, "six.example", A, &[&alias]);
    ask(&pod, "six.example", AAAA, &[&alias, &ipv6]);
    assert_eq!(describe(&take_events(&mut trace)), NONE);
    for kind in [A, AAAA, A, AAAA] {
        ask(&pod, "b.example", kind, &[&alias]);
        ask(&pod, "c.example", kind, &[&record(b"\x01c\x07example\0", CNAME, TARGET), &next]);
    }
    assert_eq!(describe(&take_events(&mut trace)), ["2 no-address b.example", "2 no-address c.example"]);
    ask(&pod, "b.example", A, &[&alias, &ipv4]);
    assert_eq!(describe(&take_events(&mut trace)), ["1 resolved b.example"]);
}

#[tokio::test]
async fn a_resolver_that_follows_a_cname_has_the_result_of_its_target() {
    let mut pod = DnsPod::new("127.9.0.21");
    let mut trace = pod.trace();
    // The target is a pointer to the second label of the question.
    ask(&pod, "www.a.example", A, &[&record(ASKED, CNAME, &[0xc0, 16])]);
    pod.ask("a.example", A, FOUND);
    assert_eq!(describe(&take_events(&mut trace)), NONE);
    let alias = record(ASKED, CNAME, TARGET);
    ask(&pod, "db.shop.svc.cluster.local", A, &[&alias]);
    for name in ["gone.example", "db.svc.cluster.local", "db.cluster.local", "db"] {
        pod.ask(name, A, NXDOMAIN);
    }
    assert_eq!(describe(&take_events(&mut trace)), ["1 nxdomain db"]);
    ask(&pod, "b.example", A, &[&alias]);
    pod.ask("other.example", A, FOUND);
    pod.client = bind(&pod.namespace, address("127.9.0.21:0"));
    pod.ask("gone.other.example", A, FOUND);
    assert_eq!(describe(&take_events(&mut trace)), ["1 no-address b.example"]);
}
