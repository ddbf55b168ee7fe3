//! The answers of a gateway that ends TLS, from its access log and its counters.

use crate::world::{NOW, SITE, World, address, app_error, at, gaps, list, rejected, route};
use serde_json::json;
use std::ops::Range;
use std::sync::Arc;
use tracer_api::{Fix, PathChange, PathObject, ProblemState, RouteFault, Witness};
use tracer_proxy::{
    AccessEntry, ClusterName, ObjectChanges, ObjectWrite, RequestCount, ResponseFlags, TrafficDirection, WitnessError,
    WitnessErrorKind,
};

/// Parses `PATH STATUS FLAGS DETAILS BACKEND`, with `-` for an empty field.
pub(crate) fn entry(line: &str) -> AccessEntry {
    let fields: Vec<_> = line.split(' ').map(|field| Some(field).filter(|own| *own != "-")).collect();
    let cluster =
        fields[4].map(|name| Arc::new(ClusterName::parse(&format!("outbound|80||{name}.shop.svc.cluster.local"))));
    AccessEntry {
        is_http: true,
        path_prefix: fields[0].map(Into::into),
        status: fields[1].map(|status| status.parse().unwrap()),
        flags: ResponseFlags(fields[2].unwrap_or_default().into()),
        details: fields[3].map(Into::into),
        upstream: fields[4].map(|name| (address(name), 80).into()),
        direction: cluster.as_ref().map(|_| TrafficDirection::Outbound),
        cluster,
        authority: Some(SITE.into()),
        server_name: Some(SITE.into()),
        ..AccessEntry::default()
    }
}

impl World {
    pub(crate) fn log(
        &mut self,
        workload: &str,
        (seconds, step): (Range<i64>, usize),
        entry: &AccessEntry,
    ) -> &mut Self {
        let log = self.report(workload).log.as_mut().unwrap().as_mut().unwrap();
        log.entries.extend(seconds.step_by(step).map(|second| AccessEntry { time: at(second), ..entry.clone() }));
        log.entries.sort_by_key(|entry| entry.time);
        log.covered_since.get_or_insert(at(-900));
        self
    }

    fn count(&mut self, status: u16, flag: &str, (total, increase): (u64, u64)) {
        let requests = &mut self.report("gateway").counters.as_mut().unwrap().requests;
        let service = Some("front.shop.svc.cluster.local".into());
        let count = RequestCount {
            service,
            status: Some(status),
            flags: ResponseFlags(flag.into()),
            total,
            increase: Some(increase),
            ..RequestCount::default()
        };
        *requests = Ok(requests.clone().unwrap_or_default().into_iter().chain([count]).collect());
    }

    fn break_cart(&mut self) {
        let (explanation, remedy) =
            ("Service shop/cart selects no pod.".to_owned(), "Correct its selector.".to_owned());
        let fault = RouteFault {
            reason: "no-healthy-upstream".into(),
            cause: None,
            ended_at: None,
            explanation,
            remedy,
            fix: Fix::default(),
        };
        self.survey.routes.push(tracer_api::HostRoute { fault: Some(fault.into()), ..route("/cart", "cart") });
    }
}

pub(crate) fn healthy_site() -> World {
    let mut world = World::with_site();
    world.log("gateway", (-900..NOW, 2), &entry("/home 200 - via_upstream front"));
    world
}

#[test]
fn a_log_that_covers_the_time_makes_a_healthy_site_all_clear() {
    let mut world = healthy_site();
    world.log("gateway", (0..NOW, 9), &entry("/old 404 - via_upstream front"));
    world.log("gateway", (-900..-10, 9), &entry("/home 503 UH no_healthy_upstream front"));
    world.log(
        "gateway",
        (0..NOW, 1),
        &AccessEntry { authority: Some("blog.example".into()), ..entry("/a 503 UH no_healthy_upstream blog") },
    );
    let answer = world.ask(SITE);
    assert_eq!((&*answer.conclusion, answer.gaps.len()), ("clear", 0), "{answer:#?}");
    assert!(
        answer
            .witnesses
            .iter()
            .any(|note| note.says == "the answers of the gateway shop/gateway were read from the access log")
    );

    world.asked.take();
    let answer = world.ask_with(SITE, |question| question.asks_proxies = false);
    assert_eq!((gaps(&answer), world.asked.take().len()), (vec!["gateway-tls"], 0));
}

#[test]
fn the_gap_stays_unless_every_pod_is_covered_for_the_whole_time() {
    let forbidden = WitnessError::new(
        WitnessErrorKind::Forbidden { verb: "get", resource: "pods/log" },
        "you may not get pods/log",
    );
    let probe = |pod: &str| {
        let server = json!({ "ip": "10.0.0.1", "port": 15021, "namespace": "shop", "pod": pod, "workload": "gateway", "mesh": "gateway" });
        json!({ "traffic": "probe", "server": server })
    };
    type Change<'c> = &'c dyn Fn(&mut World);
    let cases: [(Change<'_>, &str); 7] = [
        (&|world| world.report("gateway").started = Some(at(500)), "its oldest proxy started only at"),
        (
            &|world| world.report("gateway").log.as_mut().unwrap().as_mut().unwrap().covered_since = Some(at(300)),
            "--since 2026-11-23T10:05:01Z",
        ),
        (&|world| world.report("gateway").log = Some(Err(forbidden.clone())), "you may not get pods/log"),
        (&|world| _ = world.add_proxy("gateway", "gateway-1"), "shop/gateway-1 has no access lines"),
        (&|world| _ = world.calls(("kubelet", "gateway"), (5..6, 1), &probe("gateway-old")), "gateway-old has ended"),
        (
            &|world| {
                world.calls(("kubelet", "gateway"), (5..6, 1), &probe("gateway-0")).report("gateway").started =
                    Some(at(500));
            },
            "has restarted",
        ),
        (
            &|world| _ = world.log("gateway", (0..9, 1), &entry("/home 403 - via_upstream front")),
            "no log shows whether a proxy",
        ),
    ];
    for (change, text) in cases {
        let mut world = healthy_site();
        change(&mut world);
        let answer = world.ask(SITE);
        assert_eq!((&*answer.conclusion, gaps(&answer)), ("incomplete", vec!["gateway-tls"]), "{text}");
        assert!(
            answer.witnesses.iter().any(|note| !note.heard && note.says.contains(text)),
            "{text}: {:#?}",
            answer.witnesses
        );
    }
}

#[test]
fn a_log_that_was_off_for_a_time_covers_nothing() {
    for (logged, connected, updated, expected) in [
        (0..400, 0..400, -9, "clear"),
        (0..400, 0..NOW, -9, "incomplete"),
        (400..NOW, 0..NOW, -9, "incomplete"),
        (0..400, 0..0, 405, "incomplete"),
        (400..NOW, 0..0, 399, "incomplete"),
        (400..NOW, 0..0, -9, "clear"),
        (0..NOW, 0..NOW, NOW, "clear"),
    ] {
        let mut world = World::with_site();
        world.log("gateway", (logged.clone(), 5), &entry("/home 200 - via_upstream front"));
        world.calls(("user", "gateway"), (connected.clone(), 5), &json!({ "gateway": route("/", "front").gateway }));
        world.report("gateway").state.as_mut().unwrap().last_update = Some(at(updated));
        assert_eq!(world.ask(SITE).conclusion, expected, "{logged:?} {connected:?}");
    }
}

#[test]
fn a_lost_route_is_a_problem_and_a_scanner_is_none() {
    let mut world = healthy_site();
    for (second, path) in (0..).zip(["/admin", "/cgi-bin", "-", "-", "-", "/vendor"]) {
        world.log("gateway", (100 + second..NOW, 200), &entry(&format!("{path} 404 NR route_not_found -")));
    }
    let answer = world.ask(SITE);
    assert_eq!((&*answer.conclusion, list(&answer.stray)), ("clear", vec!["24 no-route".to_owned()]));
    assert_eq!(list(&world.ask_with(SITE, |question| question.all = true).troubles), ["24 no-route"]);

    // A rare path that has worked, and a frequent one that is new.
    for (path, worked, step, expected) in [("/cart", 0..600, 30, "10 no-route"), ("/new", 0..0, 3, "100 no-route")] {
        let mut world = healthy_site();
        world.log("gateway", (worked, step), &entry(&format!("{path} 200 - via_upstream front")));
        world.log("gateway", (600..NOW, step), &entry(&format!("{path} 404 NR route_not_found -")));
        let answer = world.ask(SITE);
        assert_eq!(list(&answer.troubles), [expected]);
        let problem = &answer.troubles[0];
        assert_eq!((problem.state, &problem.witnesses), (ProblemState::Failing, &[Witness::AccessLog].into()));
        assert!(
            problem.explanation.contains(&format!("`route_not_found` for shop.example{path}")),
            "{}",
            problem.explanation
        );
        assert_eq!((answer.causes[0].began, answer.gaps.len()), (Some(at(600)), 0));
    }
}

#[test]
fn a_logged_failure_has_stopped_once_its_requests_work() {
    let mut world = healthy_site();
    world.log("gateway", (100..200, 5), &entry("/home 503 UH no_healthy_upstream front"));
    world.log("gateway", (100..200, 5), &entry("/cart 504 UT response_timeout front"));
    let states: Vec<_> = world.ask(SITE).troubles.iter().map(|own| (own.state, own.works_since)).collect();
    assert_eq!(states, [(ProblemState::Stopped, None), (ProblemState::Stopped, Some(at(196)))]);
}

#[test]
fn a_request_that_the_kernel_and_the_log_have_seen_counts_once() {
    let mut timeout = rejected("route-timeout");
    timeout["failure"] = json!({ "status": 504, "response_flag": "UT" });
    for (record, line, expected) in [
        (app_error(), "/home 500 - via_upstream front", "60 application-error"),
        (timeout, "/home 504 UT response_timeout front", "60 route-timeout"),
        (
            rejected("refused"),
            "/home 503 UF upstream_reset_before_response_started{remote_connection_failure} front",
            "60 refused",
        ),
    ] {
        let mut world = healthy_site();
        world.calls(("gateway", "front"), (600..NOW, 10), &record).log("gateway", (600..NOW, 5), &entry(line));
        let answer = world.ask(SITE);
        assert_eq!((list(&answer.troubles), answer.failed_requests), (vec![expected.to_owned()], 60));
        assert_eq!(answer.troubles[0].witnesses, [Witness::Kernel, Witness::AccessLog].into());
    }
}

#[test]
fn the_sidecar_of_the_backend_shows_who_refused_a_request() {
    for (status, details, expected) in [
        (403, "rbac_access_denied_matched_policy[none]", &["60 authorization-denied"][..]),
        (200, "rbac_access_denied_matched_policy[none]", &["60 authorization-denied"]),
        (403, "via_upstream", &[]),
    ] {
        let mut world = healthy_site();
        world.log("gateway", (600..NOW, 5), &entry(&format!("/pay {status} - via_upstream front")));
        world.log(
            "front",
            (600..NOW, 5),
            &AccessEntry {
                direction: Some(TrafficDirection::Inbound),
                ..entry(&format!("/pay {status} - {details} -"))
            },
        );
        let answer = world.ask(SITE);
        assert_eq!(list(&answer.troubles), expected, "{status} {details}");
        assert!(
            answer.gaps.is_empty()
                && answer.troubles.iter().all(|own| own.written_by.as_deref() == Some("destination-proxy"))
        );
        assert!(
            answer.troubles.iter().all(|own| own.explanation.contains("The access log of shop/front-0 has `rbac_"))
        );
    }
}

#[test]
fn the_log_of_a_sidecar_chooses_among_candidates_and_adds_no_count() {
    let candidate = |reason| json!({ "class": "rejected", "reason": reason });
    let open = json!({ "class": "rejected", "reason": null, "scope": "connection", "candidates": [candidate("app-not-listening"), candidate("authorization-denied")] });
    let denial = AccessEntry {
        termination_details: Some("rbac_access_denied_matched_policy[none]".into()),
        ..AccessEntry::default()
    };
    for (logged, expected) in [(600..NOW, "30 authorization-denied"), (0..100, "30 ?")] {
        let mut world = World::default();
        world.add_proxy("db", "db-0");
        world.calls(("front", "db"), (600..NOW, 10), &open).log("db", (logged, 1), &denial);
        assert_eq!(list(&world.ask("shop/front").troubles), [expected]);
    }
}

#[test]
fn a_denial_that_outlasts_its_policy_still_fails() {
    let mut denied = rejected("authorization-denied");
    denied["failure"]["status"] = 403.into();
    for (client, until, expected) in [
        ("user", NOW, (60, ProblemState::Failing)),
        ("user", 640, (6, ProblemState::Stopped)),
        ("another", NOW, (6, ProblemState::Stopped)),
    ] {
        let mut world = World::default();
        world.fix.limits.changed_facts = Some("the facts have changed".to_owned());
        world.add_proxy("user", "user-0");
        world.add_proxy("front", "front-0");
        let line = AccessEntry {
            downstream_ip: Some(address(client)),
            ..entry("/ 403 - rbac_access_denied_matched_policy[none] -")
        };
        world.calls(("user", "front"), (600..630, 5), &denied).log("front", (600..until, 5), &line);
        let answer = world.ask("shop/user");
        assert_eq!((answer.failed_requests, answer.troubles[0].state), expected, "{client} {until}");
    }
}

#[test]
fn counters_clear_a_site_only_at_zero_and_accuse_it_only_when_they_rise() {
    let mut world = World::with_site();
    world.count(200, "", (5000, 3));
    world.count(404, "", (7, 1));
    assert_eq!(world.ask(SITE).conclusion, "clear");

    world.count(503, "UH", (139, 0));
    let answer = world.ask(SITE);
    assert_eq!((answer.troubles.len(), gaps(&answer)), (0, vec!["gateway-tls"]));
    assert!(
        answer
            .witnesses
            .iter()
            .any(|note| note.says.contains("139 times 503 UH since its start, but a counter does not show when"))
    );

    world.count(504, "UT", (900, 2));
    let answer = world.ask(SITE);
    assert_eq!((list(&answer.troubles), answer.troubles[0].sampled), (vec!["2 route-timeout".to_owned()], true));
    assert!(
        world.ask_with(SITE, |question| question.time.until = Some(at(NOW))).troubles.is_empty(),
        "the rise is of now"
    );
}

#[test]
fn a_route_that_cannot_work_is_predicted_without_a_witness_and_explains_the_log_with_one() {
    let mut world = World::with_site();
    world.break_cart();
    let answer = world.ask_with(SITE, |question| question.asks_proxies = false);
    assert_eq!(answer.summary, "1 route cannot work (predicted); no failure was seen");
    assert!(answer.troubles[0].is_only_predicted() && answer.troubles[0].state == ProblemState::Failing);
    assert!(
        world.ask_with(SITE, |question| question.time.until = Some(at(100))).troubles.is_empty(),
        "a prediction is about now"
    );

    world.log("gateway", (600..NOW, 5), &entry("/cart 503 UH no_healthy_upstream cart"));
    let answer = world.ask(SITE);
    assert_eq!(list(&answer.troubles), ["60 no-healthy-upstream"]);
    assert_eq!(
        (&*answer.troubles[0].remedy, &answer.troubles[0].witnesses),
        ("Correct its selector.", &[Witness::AccessLog, Witness::Prediction].into())
    );
}

#[test]
fn an_unused_broken_route_is_no_problem_of_the_cluster_if_the_log_covers_it() {
    let mut world = healthy_site();
    world.break_cart();
    let mut visit = route("/", "front").gateway;
    visit.backends.push("shop/cart".to_owned());
    world.calls(("user", "gateway"), (0..9, 1), &json!({ "gateway": visit }));
    assert_eq!(world.ask("").conclusion, "clear");
    assert_eq!(list(&world.ask(SITE).troubles), ["0 no-healthy-upstream"]);
    for (subject, problems) in [("", 1), ("shop/cart", 1), ("shop/front", 0)] {
        assert_eq!(
            world.ask_with(subject, |question| question.asks_proxies = false).troubles.len(),
            problems,
            "{subject}"
        );
    }
}

#[test]
fn a_failure_that_may_concern_the_subject_never_closes_the_gap() {
    let of_blog = AccessEntry {
        authority: Some("blog.example".into()),
        cluster: Some(Arc::new(ClusterName::parse("outbound|80||web.blog.svc.cluster.local"))),
        ..entry("/home 503 UH no_healthy_upstream web")
    };
    for (subject, line, expected) in [
        ("shop/user", entry("/home 200 - via_upstream front"), "clear"),
        ("shop/user", entry("/home 503 UH no_healthy_upstream front"), "incomplete"),
        ("shop/user", entry("/home 404 NR route_not_found -"), "incomplete"),
        ("shop/user", of_blog, "clear"),
        ("shop/gateway-0", entry("/home 503 UH no_healthy_upstream front"), "problems"),
    ] {
        let mut world = healthy_site();
        world.calls(("user", "gateway"), (0..1, 1), &json!({ "gateway": route("/", "front").gateway }));
        world.log("gateway", (600..NOW, 1), &line);
        assert_eq!(world.ask(subject).conclusion, expected, "{subject} {line:?}");
    }
}

#[test]
fn a_route_for_every_host_makes_no_site_of_an_unknown_name() {
    let mut world = healthy_site();
    world.survey.routes[0].any_host = true;
    world.calls(("front", "db"), (0..9, 1), &json!({}));
    assert_eq!(world.ask(SITE).conclusion, "incomplete");
    world.calls(("user", "gateway"), (0..1, 1), &json!({ "gateway": route("/", "front").gateway }));
    assert_eq!(world.ask(SITE).conclusion, "clear");
}

#[test]
fn calls_of_grpc_and_calls_without_an_answer_are_judged_or_leave_the_gap() {
    let grpc = |status| AccessEntry { grpc_status: Some(status), ..entry("- 200 - via_upstream front") };
    for (line, problems, expected) in [
        (grpc(0), &[][..], "clear"),
        (grpc(5), &[], "clear"),
        (grpc(7), &[], "incomplete"),
        (grpc(14), &["300 application-error"], "problems"),
        (AccessEntry { grpc_status: Some(2), ..entry("- 200 DR http2.remote_reset front") }, &[], "clear"),
        (entry("- 200 NR route_not_found -"), &["300 no-route"], "problems"),
        (entry("/pay - DC downstream_remote_disconnect pay"), &[], "incomplete"),
        (entry("/home - DC downstream_remote_disconnect front"), &[], "clear"),
    ] {
        let mut world = healthy_site();
        let answer = world.log("gateway", (600..NOW, 1), &line).ask(SITE);
        assert_eq!(list(&answer.troubles), problems, "{line:?}");
        assert_eq!(answer.conclusion, expected, "{line:?}");
    }
    let mut world = healthy_site();
    world.count(200, "", (5, 0));
    world.report("gateway").counters.as_mut().unwrap().requests.as_mut().unwrap()[0].grpc_status = Some(7);
    assert_eq!(gaps(&world.ask(SITE)), ["gateway-tls"]);
}

#[test]
fn another_backend_does_not_show_that_a_call_works_again() {
    for (backend, works) in [("front", false), ("pay", true)] {
        let mut world = healthy_site();
        world.log("gateway", (100..200, 5), &entry("/api 504 UT response_timeout pay"));
        world.log("gateway", (300..NOW, 5), &entry(&format!("/api 200 - via_upstream {backend}")));
        assert_eq!(world.ask(SITE).troubles[0].works_since.is_some(), works, "{backend}");
    }
}

#[test]
fn each_pod_of_a_gateway_and_of_its_canary_counts_once() {
    let mut world = healthy_site();
    world.add_proxy("gateway-canary", "gateway-canary-0");
    world.proxies.last_mut().unwrap().0.role = tracer_proxy::ProxyRole::Gateway;
    let mut canary = route("/", "front");
    canary.gateway.workload = "gateway-canary".into();
    world.survey.routes.push(canary);
    world.log("gateway-canary", (-900..NOW, 2), &entry("/home 200 - via_upstream front"));
    assert_eq!(world.ask(SITE).conclusion, "clear");
    world.log("gateway-canary", (600..NOW, 5), &entry("/home 503 UH no_healthy_upstream front"));
    assert_eq!(world.ask(SITE).failed_requests, 60);
}

#[test]
fn counters_accuse_only_the_site_itself_and_clear_it_only_if_they_are_whole() {
    for (service, more_routes, evicts, expected) in [
        ("web.blog.svc.cluster.local", 0, false, "clear"),
        ("web.blog.svc.cluster.local", 1, false, "incomplete"),
        ("web.blog.svc.cluster.local", 0, true, "incomplete"),
        ("api.partner.example", 0, false, "incomplete"),
    ] {
        let mut world = World::with_site();
        world.count(503, "UH", (50, 3));
        world.count(200, "", (5000, 3));
        world.report("gateway").counters.as_mut().unwrap().requests.as_mut().unwrap()[0].service = Some(service.into());
        (world.survey.more_routes, world.proxies[0].0.evicts_counters) = (more_routes, evicts);
        assert_eq!(world.ask(SITE).conclusion, expected, "{service} {more_routes} {evicts}");
    }
}

#[test]
fn a_backends_own_call_without_a_route_is_not_taken_for_its_answer() {
    let mut world = healthy_site();
    let passed = AccessEntry {
        downstream_local: Some((address("db"), 80).into()),
        ..entry("/a 503 UC upstream_reset_before_response_started{connection_termination} -")
    };
    world.log("front", (600..NOW, 5), &passed).log("gateway", (600..NOW, 5), &entry("/a 503 - via_upstream front"));
    let answer = world.calls(("gateway", "front"), (600..NOW, 5), &app_error()).ask(SITE);
    assert_eq!(list(&answer.troubles), ["60 application-error"]);
}

#[test]
fn a_predicted_route_names_the_latest_change() {
    let mut world = World::with_site();
    world.break_cart();
    for (name, second) in [("cart", 100), ("older", 10), ("long-ago", -900)] {
        let object = PathObject { kind: "Service".into(), namespace: "shop".into(), name: name.into() };
        let (action, concerns) = ("changed".into(), ["shop/cart".to_owned()].into());
        world.survey.changes.push(PathChange { object, action, time: at(second), manager: None, concerns });
    }
    let answer = world.ask(SITE);
    assert_eq!(answer.causes[0].changes.iter().map(|own| &*own.object.name).collect::<Vec<_>>(), ["cart"]);
}

#[test]
fn the_mistakes_of_single_clients_hide_no_later_outage() {
    let refused = entry("/api 401 - jwt_authn_access_denied{Jwt_is_expired} -");
    for (mistakes, outage, expected) in [
        (50..51, 780..NOW, "problems"),
        (50..51, 500..560, "problems"),
        (0..NOW, 780..NOW, "problems"),
        (0..NOW, NOW..NOW, "clear"),
        (880..881, -800..-740, "clear"),
    ] {
        let mut world = healthy_site();
        for worked in [-900..outage.start, outage.end..NOW] {
            world.log("gateway", (worked, 1), &entry("/api 200 - via_upstream front"));
        }
        world.log("gateway", (mistakes.clone(), 20), &refused).log("gateway", (outage.clone(), 1), &refused);
        assert_eq!(world.ask(SITE).conclusion, expected, "{mistakes:?} {outage:?}");
    }
}

#[test]
fn a_backend_that_the_present_routes_lack_may_have_been_the_subjects() {
    let cluster = Some(Arc::new(ClusterName::parse("outbound|80||web.blog.svc.cluster.local")));
    let mut world = healthy_site();
    world.calls(("user", "gateway"), (0..1, 1), &json!({ "gateway": route("/", "front").gateway }));
    world.log("gateway", (300..600, 1), &AccessEntry { cluster, ..entry("/blog 503 UH no_healthy_upstream -") });
    assert_eq!(gaps(&world.ask("shop/user")), ["gateway-tls"]);

    for (changed, expected) in [(600, "incomplete"), (-600, "clear")] {
        let mut world = World::with_site();
        world.count(503, "UH", (50, 0));
        world.count(200, "", (5000, 3));
        world.report("gateway").counters.as_mut().unwrap().requests.as_mut().unwrap()[0].service =
            Some("cart-v2.shop.svc.cluster.local".into());
        let (object, action, concerns) = (route("/", "front").object, "changed".into(), [SITE.to_owned()].into());
        world.survey.changes.push(PathChange { object, action, time: at(changed), manager: None, concerns });
        assert_eq!(world.ask(SITE).conclusion, expected, "{changed}");
    }
}

#[test]
fn old_lines_do_not_show_that_a_log_is_on() {
    let (mut world, line) = (World::with_site(), entry("/home 200 - via_upstream front"));
    world.log("gateway", (-900..-800, 5), &line).count(504, "UT", (900, 2));
    assert_eq!(list(&world.ask(SITE).troubles), ["2 route-timeout"]);

    world.log("gateway", (800..NOW, 5), &line).report("gateway").state.as_mut().unwrap().last_update = Some(at(799));
    assert_eq!(gaps(&world.ask(SITE)), ["gateway-tls"]);
}

#[test]
fn a_failure_that_has_stopped_hides_no_prediction() {
    let mut world = World::with_site();
    world.break_cart();
    world.calls(
        ("gateway", "cart"),
        (100..101, 1),
        &json!({ "scope": "failure", "class": "rejected", "reason": null, "failure": {} }),
    );
    assert_eq!(list(&world.ask(SITE).troubles), ["0 no-healthy-upstream", "1 ?"]);
}

#[test]
fn only_unready_pods_lead_from_a_predicted_route_to_calls_that_have_begun_to_fail() {
    for (pods, ready, failed, expected) in [
        (1, 0, 600..NOW, ("60 authorization-denied", 1, 60)),
        (1, 0, -900..NOW, ("0 no-healthy-upstream", 2, 180)),
        (1, 0, 895..NOW, ("0 no-healthy-upstream", 2, 1)),
        (0, 0, 600..NOW, ("0 no-healthy-upstream", 2, 60)),
        (1, 1, 600..NOW, ("0 no-healthy-upstream", 2, 60)),
    ] {
        let mut world = World::with_site();
        world.break_cart();
        world.survey.services.push(tracer_api::SurveyedService {
            name: "shop/cart".to_owned(),
            host: "cart.shop.svc.cluster.local".into(),
            workloads: (0..pods).map(|_| "shop/cart".to_owned()).collect(),
            is_ready: ready > 0,
            endpoints: (0..ready).map(|_| address("cart")).collect(),
        });
        let answer = world.calls(("cart", "db"), (failed, 5), &rejected("authorization-denied")).ask(SITE);
        assert_eq!((&*list(&answer.troubles)[0], answer.causes.len(), answer.failed_requests), expected);
    }
}

#[test]
fn a_predicted_route_names_the_change_of_its_deployment() {
    let mut world = World::with_site();
    world.break_cart();
    let writes = vec![ObjectWrite { manager: "helm".into(), time: at(700) }];
    world.metadata.insert("Deployment shop/cart".to_owned(), ObjectChanges { created: None, writes });
    assert_eq!(world.ask(SITE).causes[0].changes[0].manager.as_deref(), Some("helm"));
}

#[test]
fn a_single_failure_at_the_subjects_own_address_leaves_the_gap() {
    for (subject, client, expected) in
        [("shop/user", "user", "incomplete"), ("shop/user", "scanner", "clear"), ("shop/front", "user", "clear")]
    {
        let mut world = healthy_site();
        world.calls(("user", "gateway"), (0..1, 1), &json!({ "gateway": route("/", "front").gateway }));
        let line = AccessEntry { downstream_ip: Some(address(client)), ..entry("/new 404 NR route_not_found -") };
        assert_eq!(world.log("gateway", (600..601, 1), &line).ask(subject).conclusion, expected, "{subject} {client}");
    }
}

#[test]
fn a_log_that_begins_within_an_outage_gives_a_lower_bound() {
    for (begins, expected) in [(800, "100 requests failed, and more may have failed"), (700, "100 requests failed")] {
        let mut world = World::with_site();
        world.log("gateway", (800..NOW, 1), &entry("/home 503 UH no_healthy_upstream front"));
        world.report("gateway").log.as_mut().unwrap().as_mut().unwrap().covered_since = Some(at(begins));
        assert_eq!(world.ask(SITE).summary, expected);
        world.report("gateway").started = Some(at(begins));
        assert_eq!(world.ask(SITE).summary, "100 requests failed", "the log of a new pod is whole");
    }
}

#[test]
fn a_counter_continues_the_failures_of_a_log_that_has_ended() {
    let mut world = World::with_site();
    world.log("gateway", (800..860, 6), &entry("/home 504 UT response_timeout front")).count(504, "UT", (900, 2));
    assert_eq!(list(&world.ask(SITE).troubles), ["12 route-timeout"]);
}

#[test]
fn calls_that_work_again_explain_no_predicted_route() {
    for (repaired, causes) in [(400, 2), (NOW, 1)] {
        let mut world = World::with_site();
        world.break_cart();
        world.calls(("cart", "db"), (300..repaired, 5), &rejected("refused"));
        world.calls(("cart", "db"), (repaired..NOW, 5), &json!({}));
        world.calls(("front", "db"), (300..NOW, 5), &rejected("refused"));
        assert_eq!(world.ask(SITE).causes.len(), causes, "{repaired}");
    }
}

#[test]
fn a_failed_connection_of_a_tcp_route_leaves_the_gap_open() {
    for (line, host, second, is_open) in [
        ("- - UH - front", SITE, 800, true),
        ("- - UH - front", SITE, -100, false),
        ("- - - - front", SITE, 800, false),
        ("- - NR filter_chain_not_found -", SITE, 800, false),
        ("- - UF,URX - blog", "blog.example", 800, false),
    ] {
        let stream = AccessEntry { is_http: false, authority: None, server_name: Some(host.into()), ..entry(line) };
        let answer = healthy_site().log("gateway", (second..second + 1, 1), &stream).ask(SITE);
        assert_eq!(gaps(&answer), is_open.then_some("gateway-tls").as_slice(), "{line}");
    }
}

#[test]
fn the_log_adds_the_status_to_a_flag_that_the_kernel_has_inferred() {
    let (mut world, mut timeout) = (healthy_site(), rejected("route-timeout"));
    (timeout["scope"], timeout["failure"]) = (json!("failure"), json!({ "count": 1, "response_flag": "UT" }));
    world.calls(("gateway", "front"), (800..NOW, 10), &timeout);
    let answer = world.log("gateway", (800..NOW, 10), &entry("/home 504 UT response_timeout front")).ask(SITE);
    assert_eq!(answer.troubles.iter().flat_map(|own| &own.responses).collect::<Vec<_>>(), ["504 UT"]);
}

#[test]
fn a_refusal_in_a_log_without_details_leaves_the_gap() {
    for (at_gateway, at_sidecar, has_gap) in
        [("-", "-", true), ("via_upstream", "-", true), ("via_upstream", "via_upstream", false)]
    {
        let mut world = healthy_site();
        world.log("gateway", (600..NOW, 5), &entry(&format!("/pay 403 - {at_gateway} front")));
        let line = entry(&format!("/pay 403 - {at_sidecar} -"));
        world.log("front", (600..NOW, 5), &AccessEntry { direction: Some(TrafficDirection::Inbound), ..line });
        assert_eq!(gaps(&world.ask(SITE)) == ["gateway-tls"], has_gap, "{at_gateway} {at_sidecar}");
    }
}

#[test]
fn the_line_of_another_client_explains_no_problem() {
    let denied = "30 authorization-denied";
    // Only a client without a proxy that may send HTTP can forward the requests of others.
    for (client, mesh, [first, send], expected) in [
        ("front", "sidecar", ["tcp", "tcp"], denied),
        ("another", "sidecar", ["http", "http"], "30 ?"),
        ("another", "ambient", ["http", "http"], "30 ?"),
        ("another", "none", ["tcp", "tcp"], "30 ?"),
        ("another", "none", ["unknown", "tcp"], "30 ?"),
        ("another", "none", ["unknown", "unknown"], denied),
        ("another", "none", ["none", "http"], denied),
        ("another", "none", ["http", "none"], denied),
    ] {
        let front = json!({ "ip": address("front"), "port": 80, "namespace": "shop", "pod": "front-0", "workload": "front", "mesh": mesh });
        let open = json!({ "class": "rejected", "reason": null, "scope": "connection", "client": front, "first_bytes": { "send": send } });
        let denial = AccessEntry {
            is_http: true,
            termination_details: Some("rbac_access_denied_matched_policy[none]".into()),
            downstream_ip: Some(address(client)),
            ..AccessEntry::default()
        };
        // A second replica has a series of its own. Only HTTP has the address of a forwarder's client.
        for (pod, is_http) in [("front-0", true), ("front-1", true), ("front-0", false)] {
            let mut earlier = open.clone();
            earlier["first_bytes"]["send"] = json!(first);
            earlier["client"]["pod"] = json!(pod);
            let mut world = World::default();
            world.add_proxy("db", "db-0");
            world.calls(("front", "db"), (600..610, 10), &earlier).calls(("front", "db"), (610..NOW, 10), &open);
            world.log("db", (600..NOW, 1), &AccessEntry { is_http, ..denial.clone() });
            let expected = if is_http || client == "front" { expected } else { "30 ?" };
            assert_eq!(list(&world.ask("shop/front").troubles), [expected], "{mesh} {first} {send} {pod} {is_http}");
        }
    }
}

#[test]
fn a_few_strays_of_the_kernel_hide_no_outage_without_a_server_name() {
    let mut stray = rejected("no-route");
    stray["failure"] = json!({ "status": 404, "response_flag": "NR" });
    stray["evidence"] = json!([{ "kind": "stray-client", "leg": "app", "says": "" }]);
    stray["gateway"] = json!(route("/", "front").gateway);
    stray["gateway"]["backends"] = json!([]);
    for (step, expected) in [(100, &["100 no-route"][..]), (3, &[])] {
        let mut world = healthy_site();
        let line = AccessEntry { server_name: None, ..entry("/new 404 NR route_not_found -") };
        world.calls(("scanner", "gateway"), (600..NOW, step), &stray).log("gateway", (600..NOW, 3), &line);
        assert_eq!(list(&world.ask("shop/gateway").troubles), expected);
    }
}
