//! The faults that proxies report of themselves.

use crate::logs::{entry, healthy_site};
use crate::world::{NOW, SITE, World, address, app_error, at, gaps, list, rejected, route};
use tracer_api::{PathChange, PathObject};
use tracer_proxy::{
    CertificateRole, ClusterName, ConfigKind, ControlPlaneLink, LoadedCertificate, LoadedCluster, LoadedEndpoint,
    LoadedHost, LoadedService, LoadedVirtualHost, ProxyRole, ProxyState, RefusedConfig, WarmingConfig, WitnessError,
    WitnessErrorKind,
};

const FRONT: &str = "front.shop.svc.cluster.local";

fn state<'w>(world: &'w mut World, workload: &str) -> &'w mut ProxyState {
    world.report(workload).state.as_mut().unwrap()
}

fn refusal() -> RefusedConfig {
    RefusedConfig {
        kind: ConfigKind::Listener,
        name: Some("0.0.0.0_8443".into()),
        error: Some("no such filter".into()),
        time: Some(at(500)),
    }
}

fn load_endpoint(state: &mut ProxyState, workload: &str) {
    let endpoints = vec![LoadedEndpoint { address: Some((address(workload), 80).into()) }];
    let clusters = vec![LoadedCluster { name: ClusterName::parse(&format!("outbound|80||{FRONT}")), endpoints }];
    state.services = Ok(vec![LoadedService { host: FRONT.into(), clusters }]);
}

fn load_route(state: &mut ProxyState, backend: &str) {
    let clusters = vec![ClusterName::parse(&format!("outbound|80||{backend}"))];
    state.hosts = Ok(vec![LoadedHost {
        host: SITE.into(),
        virtual_hosts: vec![LoadedVirtualHost { clusters, ..LoadedVirtualHost::default() }],
    }]);
}

fn load_certificate(state: &mut ProxyState, name: &str, expires: i64) {
    let (secret, names) = ("kubernetes://public".into(), vec![name.into()]);
    state.certificates = Ok(vec![LoadedCertificate {
        role: CertificateRole::Server,
        secret,
        names,
        valid_from: None,
        expires: at(expires),
    }]);
}

#[test]
fn names_each_fault_and_nothing_that_only_looks_like_one() {
    type Change = fn(&mut ProxyState);
    let cases: [(Change, Option<&str>); 12] = [
        (
            |state| state.control_plane = ControlPlaneLink::Disconnected { since: None, error: None },
            Some("proxy-cut-off"),
        ),
        (|state| state.control_plane = ControlPlaneLink::Unknown, None),
        (|state| state.refused.push(refusal()), Some("proxy-config-refused")),
        (|state| state.refused_earlier.push(refusal()), None),
        (|state| load_certificate(state, "*.example", 800), Some("proxy-certificate-expired")),
        (|state| load_certificate(state, "*.example", 1000), None),
        (|state| load_certificate(state, "blog.example", 800), None),
        (|state| load_endpoint(state, "an old pod"), Some("proxy-config-differs")),
        (|state| load_endpoint(state, "front"), None),
        (|state| load_route(state, "blog.shop.svc.cluster.local"), Some("proxy-config-differs")),
        (|state| load_route(state, FRONT), None),
        (|state| state.last_update = Some(at(-99_999)), None),
    ];
    for (number, (change, expected)) in cases.into_iter().enumerate() {
        let mut world = healthy_site();
        change(state(&mut world, "gateway"));
        let answer = world.ask(SITE);
        assert_eq!(answer.troubles.first().and_then(|own| own.reason.as_deref()), expected, "case {number}");
        assert_eq!(gaps(&answer), expected.map(|_| "proxy").as_slice(), "case {number}");
        assert!(
            world.ask_with(SITE, |question| question.time.until = Some(at(NOW))).troubles.is_empty(),
            "a state is of now"
        );
    }
}

#[test]
fn a_proxy_may_differ_just_after_a_change() {
    let mut world = healthy_site();
    load_route(state(&mut world, "gateway"), "blog.shop.svc.cluster.local");
    let object = PathObject { kind: "VirtualService".into(), namespace: "shop".into(), name: "site".into() };
    world.survey.changes.push(PathChange {
        object,
        action: "changed".into(),
        time: at(NOW - 2),
        manager: None,
        concerns: [].into(),
    });
    assert_eq!(world.ask(SITE).conclusion, "clear");
}

#[test]
fn a_fault_leads_only_the_failures_that_it_can_explain() {
    let mut stale = rejected("stale-pod-ip");
    stale["cause"] = "proxy-out-of-date".into();
    for (record, expected) in
        [(stale, ["0 proxy-cut-off", "60 stale-pod-ip"]), (app_error(), ["60 application-error", "0 proxy-cut-off"])]
    {
        let mut world = World::default();
        world.add_proxy("user", "user-0");
        state(&mut world, "user").control_plane = ControlPlaneLink::Disconnected { since: Some(at(500)), error: None };
        world.calls(("user", "front"), (600..NOW, 5), &record);
        let answer = world.ask("shop/user");
        assert_eq!(list(&answer.troubles), expected);
        assert_eq!(answer.summary, "60 requests failed; proxies report 1 fault");
    }
}

#[test]
fn slow_proxies_cost_one_line_and_their_number_is_bounded() {
    let mut world = World::default();
    for number in 0..40 {
        let name = format!("w{number}");
        let (report, slow) =
            (world.add_proxy(&name, &name), WitnessError::new(WitnessErrorKind::Slow, "no answer in time"));
        (report.state, report.log) = (Err(slow.clone()), Some(Err(slow)));
        world.calls((&name, "db"), (800..NOW, 10), &rejected("refused"));
    }
    let answer = world.ask("");
    assert_eq!((list(&answer.troubles), world.asked.take().len()), (vec!["400 refused".to_owned()], 16));
    assert_eq!(
        answer.witnesses.iter().map(|note| &*note.says).collect::<Vec<_>>(),
        ["no whole answer from shop/w0, shop/w1 and 14 more: no answer in time"]
    );
}

#[test]
fn a_later_fault_and_a_servers_certificate_explain_no_logged_failure() {
    type Change = fn(&mut ProxyState);
    let cases: [(Change, usize); 3] = [
        (|state| state.refused.push(refusal()), 1),
        (|state| state.refused.push(RefusedConfig { time: Some(at(800)), ..refusal() }), 2),
        (|state| load_certificate(state, "*.example", 500), 2),
    ];
    for (number, (change, causes)) in cases.into_iter().enumerate() {
        let mut world = healthy_site();
        change(state(&mut world, "gateway"));
        world.log("gateway", (600..NOW, 5), &entry("/home 503 UH no_healthy_upstream front"));
        assert_eq!(world.ask(SITE).causes.len(), causes, "case {number}");
    }
}

#[test]
fn a_state_that_may_be_a_fault_is_a_note() {
    let mut world = healthy_site();
    let own = state(&mut world, "gateway");
    own.refused_earlier.push(RefusedConfig { kind: ConfigKind::Cluster, name: None, error: None, time: None });
    let waiting =
        |name: &str, since| WarmingConfig { kind: ConfigKind::Secret, name: name.into(), since: Some(at(since)) };
    own.warming = vec![waiting("old", 0), waiting("new", NOW - 1)];
    let answer = world.ask(SITE);
    let notes: Vec<_> = answer.witnesses.iter().filter(|note| !note.heard).map(|note| &*note.says).collect();
    assert_eq!(
        notes,
        [
            "shop/gateway-0 has refused an earlier update of a cluster, which may be repaired",
            "shop/gateway-0 has waited for its secret old since 2026-11-23T10:00:00Z, and does not use it yet"
        ]
    );
}

#[test]
fn a_proxy_may_lack_the_endpoints_of_a_service_that_it_does_not_call() {
    let mut world = healthy_site();
    load_endpoint(state(&mut world, "front"), "an old pod");
    assert_eq!(world.ask(SITE).conclusion, "clear");
}

#[test]
fn each_witness_that_was_not_heard_costs_a_line() {
    type Change = fn(&mut World);
    let cases: [(Change, &str); 3] = [
        (|world| state(world, "front").control_plane = ControlPlaneLink::Unknown, "does not show that istiod answers"),
        (|world| world.proxies[1].0.role = ProxyRole::Ambient { ztunnel: None }, "their ztunnel"),
        (|world| world.lapses.has_old_daemon = true, "too old"),
    ];
    for (change, text) in cases {
        let mut world = healthy_site();
        change(&mut world);
        let notes: Vec<_> = world.ask(SITE).witnesses.into_iter().filter(|note| !note.heard).collect();
        assert!(notes.len() == 1 && notes[0].says.contains(text), "{text}: {notes:?}");
    }
}

#[test]
fn a_later_search_that_fails_is_a_gap() {
    let mut world = healthy_site();
    world.lapses.first_error = Some("node n2 is missing".to_owned());
    assert_eq!(gaps(&world.ask(SITE)), ["node"]);
}

#[test]
fn a_certificate_of_the_future_is_a_fault() {
    for (valid_from, faults) in [(NOW + 60, 0), (NOW + 3600, 1)] {
        let mut world = healthy_site();
        let own = state(&mut world, "gateway");
        load_certificate(own, SITE, 99_999);
        own.certificates.as_mut().unwrap()[0].valid_from = Some(at(valid_from));
        assert_eq!(world.ask(SITE).troubles.len(), faults);
    }
}

#[test]
fn a_gateway_is_asked_only_for_the_routes_that_are_compared() {
    for (schemes, expected) in [(["https"; 2], Some("https")), (["http"; 2], Some("http")), (["https", "http"], None)] {
        let mut world = healthy_site();
        world.survey.routes.push(route("/cart", "cart"));
        for (own, scheme) in world.survey.routes.iter_mut().zip(schemes) {
            own.url = own.url.replace("https", scheme);
        }
        let mut redirect = route("/", "front");
        (redirect.url, redirect.clusters) = (format!("http://{SITE}/old"), Vec::new());
        world.survey.routes.push(redirect);
        world.ask(SITE);
        assert_eq!(world.asked.take()[0].scheme, expected);
    }
}

#[test]
fn the_authority_of_another_sites_clients_is_no_fault() {
    // A sidecar has such a pair of secrets for the TLS that it originates.
    for (proxy, site, faults) in [("gateway", SITE, 1), ("gateway", "blog.example", 0), ("front", "blog.example", 1)] {
        let mut world = healthy_site();
        let own = state(&mut world, proxy);
        load_certificate(own, site, 99_999);
        let (role, secret) = (CertificateRole::Root, "kubernetes://public-cacert".into());
        let authority = LoadedCertificate { role, secret, names: Vec::new(), valid_from: None, expires: at(800) };
        own.certificates.as_mut().unwrap().push(authority);
        assert_eq!(world.ask(SITE).troubles.len(), faults, "{site}");
    }
}
