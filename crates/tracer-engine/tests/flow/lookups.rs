//! The reasons and causes of DNS look-ups that failed.

use crate::lab::{Cluster, Lab, endpoint, key};
use LookupResult::{NoAddress, NoAnswer, NoSuchName, OtherError, Refused, Resolved, ServerFailure};
use std::collections::BTreeSet;
use std::time::Duration;
use tracer_engine::record::{FlowRecord, Record, VerdictScope};
use tracer_engine::socket::{CgroupOwner, Lookup, LookupEvent, LookupResult, Socket, SocketOwner};
use tracer_engine::{Engine, EngineConfig, Input};
use tracer_istio::mesh::facts::{
    AmbientCapture, Delta, Enrolment, Fact, Kind, LabelSelector, NetworkPolicy, NetworkPort, PolicyDirection,
    ServiceKind, Transport,
};
use tracer_istio::mesh::index::Attribution;
use tracer_istio::net::{CgroupId, Cookie, Ktime};
use tracer_istio::verdict::reason_rows;

const DNS: &str = "10.96.0.10:53";

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(&["istio-system", "kube-system", "shop", "data"])
        .sidecar("shop/web-0", "10.244.1.40")
        .plain("kube-system/dns-0", "10.244.1.2")
        .plain("data/db-0", "10.244.1.20")
        .vip("kube-system/kube-dns", "10.96.0.10", &[("dns-0", "10.244.1.2")], &[("dns", 53, 53)])
        .vip("kube-system/down", "10.96.0.11", &[], &[("dns", 53, 53)])
        .vip("shop/server", "10.96.0.5", &[], &[("http", 80, 80)])
        .vip("shop/payments", "10.96.0.6", &[], &[])
        .headless("data/db", &[("db-0", "10.244.1.20")], &[("tcp", 5432, 5432)])
        .headless("data/starting", &[("starting-0", "10.244.1.21")], &[])
        .headless("data/empty", &[], &[]);
    for fact in &mut cluster.facts {
        match fact {
            Fact::Service(service) if service.key == key("shop/payments") => {
                service.kind = ServiceKind::ExternalName("pay.example".into());
            }
            Fact::EndpointSlice(slice) if slice.service.as_deref() == Some("starting") => {
                slice.endpoints[0].ready = false;
            }
            _ => {}
        }
    }
    cluster
}

fn deny(namespace: &str, direction: PolicyDirection) -> Fact {
    let rules = |own| (own == direction).then(Vec::new);
    let (ingress, egress) = (rules(PolicyDirection::Ingress), rules(PolicyDirection::Egress));
    let key = key(&format!("{namespace}/deny"));
    Fact::NetworkPolicy(NetworkPolicy::new(key, LabelSelector::default(), ingress, egress))
}

fn event(name: &str, result: LookupResult, server: &str) -> LookupEvent {
    let owner = SocketOwner { uid: 2000, ..SocketOwner::default() };
    let socket = Socket { cookie: Cookie(0), local: endpoint("10.244.1.40:4000"), remote: endpoint(server), owner };
    let (at, lookup) = (
        Ktime(0) + Duration::from_mins(1),
        Lookup { name: name.into(), result, other_names: false, is_tcp: false, has_worked: false },
    );
    LookupEvent { at, since: at, socket, lookup, count: 3, has_denial: result.is_denial(), stopped_at: None }
}

fn engine(cluster: &Cluster) -> Engine {
    let mut engine = Engine::new(EngineConfig::default());
    for delta in cluster.deltas().into_iter().chain([Delta::Synced(Kind::NetworkPolicy)]) {
        engine.handle(Input::Facts { at: Ktime(1), delta }, &mut |_| {});
    }
    engine
}

/// Returns the record of an event. `source` answers the engine's requests for facts.
fn judge(mut engine: Engine, event: LookupEvent, source: Option<&Cluster>) -> Option<FlowRecord> {
    let (at, mut inputs, mut found) = (event.at, vec![Input::Lookup(event)], Vec::new());
    while let Some(input) = inputs.pop().or_else(|| engine.next_tick().map(Input::Tick)) {
        engine.handle(input, &mut |record| match record {
            Record::Failure(record) => found.push(*record),
            Record::Request { request, .. } => {
                let deltas = source.into_iter().flat_map(|cluster| cluster.answer(&request)).rev();
                inputs.extend(deltas.map(|delta| Input::Facts { at, delta }));
            }
            _ => {}
        });
    }
    assert!(found.len() <= 1, "{found:#?}");
    found.pop()
}

fn verdict(record: &FlowRecord) -> String {
    let reason = record.verdict.reason.map(tracer_istio::verdict::Reason::code);
    reason.into_iter().chain(record.verdict.cause_codes()).collect::<Vec<_>>().join("/")
}

fn details(record: &FlowRecord) -> &str {
    record.failure.as_ref().map_or("", |failure| &failure.details)
}

/// Returns whether the engine takes a name for optional that is missed at this minute.
fn is_optional(engine: &mut Engine, name: &str, minute: u64, has_worked: bool) -> bool {
    let at = Ktime(0) + Duration::from_mins(minute);
    let (mut event, mut found) = (LookupEvent { at, since: at, ..event(name, NoSuchName, DNS) }, None);
    event.lookup.has_worked = has_worked;
    engine.handle(Input::Lookup(event), &mut |record| {
        if let Record::Failure(record) = record {
            found = Some(record.find_noise().is_some());
        }
    });
    found.expect("a record of the look-up")
}

#[test]
fn a_name_is_optional_only_if_libraries_probe_it_and_it_has_never_worked() {
    let mut watching = engine(&cluster());
    for (name, minute, has_worked, expected) in [
        ("db.exmaple.com", 1, false, false),
        ("sevrer", 1, false, false),
        ("metadata.google.internal.example.com", 1, false, false),
        ("metadata.google.internal", 1, false, true),
        ("metadata.google.internal", 300, false, true),
        ("metadata.google.internal", 301, true, false),
    ] {
        assert_eq!(is_optional(&mut watching, name, minute, has_worked), expected, "{name} at {minute}");
    }
}

/// The name, the cause of its NXDOMAIN, and the end of the record's text.
const NAMES: [(&str, &str, &str); 17] = [
    ("sevrer", "service-missing", "There is no Service shop/sevrer. Did you mean server?"),
    ("sevrer.shop.svc.cluster.local", "service-missing", "Did you mean server?"),
    ("bd.data", "service-missing", "There is no Service data/bd. Did you mean db.data?"),
    ("nothing", "service-missing", "There is no Service shop/nothing."),
    ("nothing.nowhere.svc", "service-missing", "There is no namespace nowhere."),
    ("db", "service-in-other-namespace", "There is no Service shop/db. Did you mean db.data?"),
    ("db.dtaa", "service-in-other-namespace", "Did you mean db.data?"),
    ("db-0.db.shop.svc.cluster.local", "service-in-other-namespace", "Did you mean db-0.db.data?"),
    ("starting.data", "no-ready-pod", "No pod of Service data/starting is ready."),
    ("starting-0.starting.data", "no-ready-pod", "Pod starting-0 of Service data/starting is not ready."),
    ("empty.data.svc", "no-ready-pod", "Service data/empty has no pod with an address."),
    ("db-1.db.data", "pod-name-missing", "Service data/db has no pod db-1."),
    ("web-0.server", "pod-name-missing", "Service shop/server is not headless."),
    ("payments", "external-name", "Service shop/payments points to pay.example."),
    ("server", "service-exists", "Service shop/server has an address."),
    ("db.example", "outside-name", "got NXDOMAIN from 10.96.0.10:53."),
    ("api.server.example", "outside-name", "got NXDOMAIN from 10.96.0.10:53."),
];

#[test]
fn explains_each_reason_and_cause() {
    let mut covered = BTreeSet::new();
    let mut check = |fact: Option<Fact>, event: LookupEvent, expected: &str, text: &str| {
        let mut cluster = cluster();
        cluster.facts.extend(fact);
        let record = judge(engine(&cluster), event, None).unwrap();
        assert_eq!(verdict(&record), expected, "{}", details(&record));
        assert!(details(&record).ends_with(text), "{}", details(&record));
        assert_eq!((record.scope, record.failure.as_ref().unwrap().count), (VerdictScope::Failure, 3));
        covered.insert((record.verdict.reason.unwrap(), record.verdict.cause()));
    };
    for (name, cause, text) in NAMES {
        check(None, event(name, NoSuchName, DNS), &format!("dns-name-not-found/{cause}"), text);
    }
    let mut mesh = crate::facts::mesh::Mesh::new();
    mesh.service_entry("shop/legacy", (80, "HTTP"), |_| {});
    let expected = "dns-name-not-found/service-entry-host";
    check(mesh.facts.pop(), event("legacy.ext", NoSuchName, DNS), expected, "shop/legacy declares this host.");
    let mut many = event("sevrer", NoSuchName, DNS);
    many.lookup.other_names = true;
    check(None, many, "dns-name-not-found", "many names, such as \"sevrer\", got NXDOMAIN from 10.96.0.10:53.");

    let stopped = |name, last: &str| LookupEvent { stopped_at: Some(last.into()), ..event(name, NoAddress, DNS) };
    let [early, outside, alias] =
        ["search-ended-early", "outside-name", "external-name"].map(|cause| format!("dns-name-not-found/{cause}"));
    check(None, stopped("a.example", "a.example.corp"), &early, "The search ended at \"a.example.corp\".");
    check(None, event("api.a.example.shop.svc.cluster.local", NoAddress, DNS), &early, ".cluster.local\".");
    check(None, event("a.example", NoAddress, DNS), &outside, "without an address from 10.96.0.10:53.");
    check(None, stopped("sevrer", "sevrer.corp"), "dns-name-not-found/service-missing", "Did you mean server?");
    check(None, stopped("payments.shop", "payments.shop.svc.cluster.local"), &alias, "points to pay.example.");
    check(None, event("payments.shop.svc.cluster.local", NoAddress, DNS), &alias, "points to pay.example.");

    let after_denial = |name, result| LookupEvent { has_denial: true, ..event(name, result, DNS) };
    check(None, after_denial("sevrer", ServerFailure), "dns-name-not-found/service-missing", "Did you mean server?");
    check(None, after_denial("a.example", ServerFailure), "dns-server-error/servfail", "SERVFAIL from 10.96.0.10:53.");
    check(None, after_denial("a.example", NoAnswer), "dns-no-answer/other-names-answered", "from 10.96.0.10:53.");
    check(None, event("server", Refused, "127.0.0.1:15053"), "dns-server-error/query-refused", "the pod's DNS proxy.");
    check(None, event("server", OtherError, DNS), "dns-server-error", "an error from 10.96.0.10:53.");
    check(None, event("server", NoAnswer, DNS), "dns-no-answer", "no answer from 10.96.0.10:53.");
    let first_name = event("a.example.shop.svc.cluster.local", NoAnswer, DNS);
    check(None, first_name, "dns-no-answer", "\"a.example\" got no answer from 10.96.0.10:53.");
    check(None, event("server", NoAnswer, "10.96.0.11:53"), "dns-no-answer/no-ready-endpoint", "has no ready pod.");
    let [egress, ingress] = [deny("shop", PolicyDirection::Egress), deny("kube-system", PolicyDirection::Ingress)];
    let text = "NetworkPolicy shop/deny selects shop/web-0, without any egress rule.";
    for silence in [event("server", NoAnswer, DNS), event("server", ServerFailure, "127.0.0.1:15053")] {
        check(Some(egress.clone()), silence, "dns-no-answer/policy-egress", text);
    }
    check(Some(ingress), event("server", NoAnswer, DNS), "dns-no-answer/policy-ingress", "without any ingress rule.");
    let mut web = cluster().facts.into_iter().find(|fact| fact.key() == crate::lab::key("shop/web-0"));
    let mut ztunnel = Cluster::new(&[]).plain("istio-system/ztunnel-0", "10.244.1.2").facts.pop();
    if let Some(Fact::Pod(pod)) = &mut ztunnel {
        pod.ready = false;
    }
    for (is_pending, cause) in [(true, "enrolment-pending"), (false, "ztunnel-down")] {
        if let Some(Fact::Pod(pod)) = &mut web {
            pod.enrolment = Enrolment::Ambient(AmbientCapture { is_pending, dns: true, inbound: true }).into();
        }
        let mut cluster = cluster();
        cluster.facts.extend(web.iter().chain(&ztunnel).cloned());
        let record = judge(engine(&cluster), event("server", NoAnswer, DNS), None).unwrap();
        assert_eq!(verdict(&record), format!("dns-no-answer/{cause}"), "{}", details(&record));
        covered.insert((record.verdict.reason.unwrap(), record.verdict.cause()));
    }

    let rows = reason_rows().map(|(reason, cause, _)| (reason, cause));
    assert_eq!(
        covered,
        rows.filter(|(reason, _)| reason.code().starts_with("dns-") && reason.code() != "dns-proxy").collect()
    );
}

#[test]
fn the_fix_admits_both_transports_and_removes_the_denial() {
    for server in [DNS, "169.254.20.10:53"] {
        let mut cluster = cluster();
        cluster.facts.push(deny("shop", PolicyDirection::Egress));
        let record = judge(engine(&cluster), event("server", NoAnswer, server), None).unwrap();
        let mut fix = record.failure.unwrap().fix.unwrap();
        let change = fix.changes.pop().unwrap();
        let Fact::NetworkPolicy(policy) = &change.after else { panic!("{change:?}") };
        let ports = [Transport::Udp, Transport::Tcp].map(|transport| NetworkPort::single(transport, 53));
        assert_eq!((&policy.egress.as_ref().unwrap()[0].ports[..], fix.changes.len()), (&ports[..], 0));
        assert_eq!(change.weakens.len(), 1);
        cluster.facts.push(change.after);
        assert_eq!(
            verdict(&judge(engine(&cluster), event("server", NoAnswer, server), None).unwrap()),
            "dns-no-answer"
        );
    }
}

#[test]
fn waits_for_the_endpoints_of_another_namespace_and_claims_nothing_without_them() {
    let lab = Lab::new(cluster());
    let judge =
        |source| judge(lab.engine_on_demand(&["shop/web-0"]), event("db.data", NoSuchName, DNS), source).unwrap();
    assert_eq!(verdict(&judge(Some(&lab.cluster))), "dns-name-not-found/service-exists");
    let record = judge(None);
    assert_eq!((&*verdict(&record), record.server.service), ("dns-name-not-found", Some(key("data/db"))));
}

#[test]
fn a_success_is_no_failure_and_a_sidecars_own_lookup_has_no_record() {
    let record = judge(engine(&cluster()), event("db.data", Resolved, DNS), None).unwrap();
    assert_eq!(
        (record.scope, record.failure, record.server.service),
        (VerdictScope::Lookup, None, Some(key("data/db")))
    );
    let mut of_proxy = event("zipkin.istio-system", NoSuchName, DNS);
    of_proxy.socket.owner.uid = 1337;
    assert_eq!(judge(engine(&cluster()), of_proxy.clone(), None), None);
    of_proxy.lookup.is_tcp = true;
    assert!(judge(engine(&cluster()), of_proxy, None).is_some(), "the sidecar forwards the application's TCP");
}

#[test]
fn more_lookups_than_can_wait_for_facts_are_judged_at_once() {
    let (mut engine, mut records) = (Engine::new(EngineConfig::default()), 0);
    for _ in 0..1100 {
        engine.handle(Input::Lookup(event("db", NoSuchName, DNS)), &mut |_| records += 1);
    }
    assert_eq!(records, 1100 - 1024);
    while let Some(due) = engine.next_tick() {
        engine.handle(Input::Tick(due), &mut |_| records += 1);
    }
    assert_eq!(records, 1100);
}

#[test]
fn a_question_on_the_loopback_interface_has_its_pod_and_blames_no_policy() {
    let mut cluster = cluster();
    cluster.facts.push(deny("shop", PolicyDirection::Egress));
    let ask = |uid, pod: Option<&str>| {
        let (mut engine, cgroup) = (engine(&cluster), CgroupId(77));
        let mut event = event("server", NoAnswer, "127.0.0.1:53");
        event.socket.local = endpoint("127.0.0.1:4000");
        event.socket.owner = SocketOwner { uid, cgroup, ..SocketOwner::default() };
        let (at, mut found) = (event.at, None);
        // The cgroup's pod becomes known only after the look-up.
        let owner = pod.map(|pod| CgroupOwner { at, cgroup, pod: Some(format!("uid-of-{pod}").into()) });
        let end = Input::Tick(at + Duration::from_mins(1));
        for input in [Input::Lookup(event)].into_iter().chain(owner.map(Input::CgroupOwner)).chain([end]) {
            engine.handle(input, &mut |record| {
                if let Record::Failure(record) = record {
                    found = Some(record);
                }
            });
        }
        let record = found?;
        Some((record.client.ip.to_string(), matches!(record.client.identity, Attribution::Pod(_)), verdict(&record)))
    };
    assert_eq!(ask(2000, Some("shop/web-0")), Some(("10.244.1.40".into(), true, "dns-no-answer".into())));
    assert_eq!(ask(2000, None), Some(("127.0.0.1".into(), false, "dns-no-answer".into())));
    assert_eq!(ask(1337, Some("shop/web-0")), None, "the sidecar's own look-ups");
}
