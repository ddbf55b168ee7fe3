//! The path from the subject to the last failing hop, and the order of causes.

use crate::world::{NOW, SITE, World, app_error, at, list, rejected};
use serde_json::json;
use tracer_api::{HopLink, PathChange, PathObject, SurveyedService, WhyAnswer};
use tracer_proxy::{ObjectChanges, ObjectWrite};

const DENIED: &str = "authorization-denied";

/// Returns the first cause's tree as `DEPTH FROM>TO COUNT LINK`.
fn tree(answer: &WhyAnswer) -> Vec<String> {
    let describe = |hop: &tracer_api::PathHop| {
        let link = hop.link.map_or_default(|link| format!(" {link:?}"));
        format!("{} {}>{} {}{link}", hop.depth, hop.from, hop.to, hop.count).replace("shop/", "").replace(":80", "")
    };
    answer.causes[0].path.iter().map(describe).collect()
}

/// Returns a world in which `front` answers `user` with errors from the second 600 on.
fn failing_front() -> World {
    let mut world = World::default();
    world.calls(("user", "front"), (0..600, 60), &json!({})).calls(("user", "front"), (600..NOW, 5), &app_error());
    world
}

#[test]
fn leads_with_the_last_hop_of_five_and_counts_only_the_first() {
    let mut world = failing_front();
    for call in [("front", "a"), ("a", "b"), ("b", "c")] {
        world.calls(call, (600..NOW, 5), &app_error());
    }
    world.calls(("c", "db"), (599..NOW, 10), &rejected(DENIED)).calls(
        ("other", "x"),
        (600..NOW, 1),
        &rejected("refused"),
    );
    let answer = world.ask("shop/front");
    assert_eq!(list(&answer.troubles)[..2], ["31 authorization-denied", "60 application-error"]);
    assert_eq!((answer.troubles.len(), answer.causes.len(), answer.failed_requests), (5, 1, 60));
    assert_eq!(
        tree(&answer),
        ["0 user>front 60", "1 front>a 60 Together", "2 a>b 60 Together", "3 b>c 60 Together", "4 c>db 31 Together"]
    );
    assert_eq!((answer.summary.as_str(), answer.causes[0].began), ("60 requests failed", Some(at(599))));
    assert_eq!(answer.timeline.unwrap().counts.iter().sum::<u64>(), 60);
    assert!(answer.troubles[1..].iter().all(|own| own.remedy.starts_with("Repair problem 1 first")));
    assert_eq!(answer.troubles.iter().map(|own| own.downstream).collect::<Vec<_>>(), [true, true, true, false, false]);
    assert_eq!(world.ask("").failed_requests, 60 + 300);
}

#[test]
fn a_dependency_is_the_cause_only_if_its_times_fit() {
    for (worked, failed, link) in [
        (0..0, 595..NOW, HopLink::Together),
        (0..0, 620..NOW, HopLink::Together),
        (0..400, 400..NOW, HopLink::Earlier),
        // It has never worked, or has failed for longer than the records reach.
        (0..0, 400..NOW, HopLink::Older),
        (0..0, -900..NOW, HopLink::Older),
        (0..NOW, 1..NOW, HopLink::Older),
        (0..700, 700..NOW, HopLink::Later),
        (0..0, 100..200, HopLink::Ended),
        (661..NOW, 600..660, HopLink::Ended),
    ] {
        let mut world = failing_front();
        world.calls(("front", "a"), (600..NOW, 5), &app_error());
        world.calls(("a", "db"), (worked, 20), &json!({})).calls(("a", "db"), (failed.clone(), 10), &rejected(DENIED));
        let answer = world.ask("shop/front");
        assert_eq!(answer.causes[0].path[2].link, Some(link), "{failed:?}");
        let first = &answer.troubles[0];
        assert_eq!(first.reason.as_deref() == Some(DENIED), link.is_causal(), "{failed:?}");
        assert_eq!(answer.troubles.len(), if link.is_causal() { 3 } else { 2 }, "{failed:?}");
        assert!(link.is_causal() || first.remedy == "Read the application's log.");
    }
}

#[test]
fn a_rise_of_the_rate_counts_as_a_start() {
    let mut world = failing_front();
    world.calls(("user", "front"), (50..51, 1), &app_error());
    world.calls(("front", "db"), (0..600, 100), &rejected(DENIED)).calls(
        ("front", "db"),
        (600..NOW, 2),
        &rejected(DENIED),
    );
    let answer = world.ask("shop/user");
    assert_eq!(tree(&answer), ["0 user>front 61", "1 front>db 156 Together"]);
    assert_eq!(answer.causes[0].began, Some(at(600)));
}

#[test]
fn a_relapse_has_its_own_start_but_a_slow_rhythm_has_none() {
    for (earlier, later, began) in [((100..300, 5), (600..NOW, 5), 600), ((100..500, 100), (500..NOW, 100), 100)] {
        let mut world = World::default();
        world.calls(("user", "blog"), (-900..-899, 1), &json!({}));
        world.calls(("user", "db"), earlier, &rejected(DENIED)).calls(("user", "db"), later, &rejected(DENIED));
        assert_eq!(world.ask("shop/user").causes[0].began, Some(at(began)));
    }
}

#[test]
fn the_time_before_the_range_separates_the_cause_from_what_always_failed() {
    let mut world = failing_front();
    world.calls(("front", "db"), (600..NOW, 5), &rejected(DENIED)).calls(
        ("front", "stats"),
        (0..NOW, 1),
        &rejected("refused"),
    );
    let answer = world.ask_with("shop/user", |question| question.time.since = Some(at(800)));
    assert_eq!(tree(&answer), ["0 user>front 20", "1 front>db 20 Together", "1 front>stats 100 Older"]);
    assert_eq!((answer.causes.len(), answer.causes[0].began), (1, Some(at(600))));
}

#[test]
fn calls_that_have_failed_together_from_the_start_are_linked() {
    let mut world = World::default();
    world.calls(("user", "front"), (-900..NOW, 5), &app_error()).calls(
        ("front", "db"),
        (-900..NOW, 5),
        &rejected(DENIED),
    );
    let answer = world.ask("shop/user");
    assert_eq!((tree(&answer)[1].as_str(), answer.causes[0].began), ("1 front>db 180 Throughout", None));
}

#[test]
fn two_causes_at_once_are_both_named_and_the_errors_count_once() {
    let mut world = failing_front();
    world.calls(("front", "db"), (600..NOW, 10), &rejected(DENIED)).calls(
        ("front", "cache"),
        (603..NOW, 20),
        &rejected("refused"),
    );
    let answer = world.ask("shop/user");
    assert_eq!(list(&answer.troubles), ["30 authorization-denied", "60 application-error", "15 refused"]);
    assert_eq!(answer.causes.iter().map(|cause| cause.problems.clone()).collect::<Vec<_>>(), [[1], [3]]);
    assert_eq!((tree(&answer).len(), answer.failed_requests), (3, 60));
}

#[test]
fn a_cycle_ends_and_gives_way_to_a_real_cause() {
    let mut world = failing_front();
    world.calls(("front", "a"), (600..NOW, 5), &app_error()).calls(("a", "front"), (600..NOW, 5), &app_error());
    for subject in ["shop/user", "shop/front", ""] {
        let answer = world.ask(subject);
        assert_eq!((answer.causes.len(), answer.failed_requests), (1, 60), "{subject}");
        assert!(tree(&answer).last().unwrap().ends_with("Cycle"), "{subject}: {:?}", tree(&answer));
    }
    world.calls(("front", "db"), (600..NOW, 5), &rejected(DENIED));
    let answer = world.ask("shop/user");
    assert_eq!((answer.causes.len(), &*list(&answer.troubles)[0]), (1, "60 authorization-denied"));

    let mut closed = World::default();
    closed.calls(("a", "b"), (600..NOW, 5), &app_error()).calls(("b", "a"), (600..NOW, 5), &app_error());
    assert_eq!((closed.ask("").causes.len(), closed.ask("").failed_requests), (1, 60));
}

#[test]
fn a_failure_of_the_mesh_is_not_blamed_on_the_server() {
    let mut world = World::default();
    world.calls(("user", "front"), (600..NOW, 5), &rejected(DENIED)).calls(
        ("front", "db"),
        (600..NOW, 5),
        &rejected("refused"),
    );
    let answer = world.ask("shop/user");
    assert_eq!((list(&answer.troubles), answer.causes[0].path.len()), (vec!["60 authorization-denied".to_owned()], 0));
}

#[test]
fn follows_a_service_to_a_workload_with_another_name() {
    let mut world = World::default();
    let mut error = app_error();
    error["server"] =
        json!({ "ip": "10.96.0.1", "port": 80, "pod_unknown": "service", "service": "shop/api", "mesh": "unknown" });
    world.calls(("user", "api"), (600..NOW, 5), &error).calls(("api-v2", "db"), (600..NOW, 5), &rejected(DENIED));
    let workloads = ["shop/api-v2".to_owned()].into();
    world.survey.services.push(SurveyedService {
        name: "shop/api".to_owned(),
        host: "api".into(),
        workloads,
        is_ready: false,
        endpoints: [].into(),
    });
    assert_eq!(tree(&world.ask("shop/user")), ["0 user>svc/api 60", "1 api-v2>db 60 Together"]);
}

#[test]
fn a_host_covers_the_calls_of_its_backends_but_not_their_other_clients() {
    let mut world = World::with_site();
    world.calls(("gateway", "front"), (600..NOW, 5), &app_error()).calls(
        ("front", "db"),
        (600..NOW, 5),
        &rejected(DENIED),
    );
    world.calls(("front", "stats"), (-900..NOW, 1), &rejected("refused")).calls(
        ("job", "front"),
        (0..NOW, 1),
        &rejected("no-route"),
    );
    world.calls(("gateway", "blog"), (600..NOW, 1), &app_error());
    let answer = world.ask(SITE);
    assert_eq!(list(&answer.troubles), ["60 authorization-denied", "60 application-error", "900 refused"]);
}

#[test]
fn a_cluster_has_its_new_and_harmful_causes_first_and_equal_ones_together() {
    let mut world = World::default();
    world.calls(("old", "a"), (-900..NOW, 5), &rejected("refused"));
    world.calls(("rare", "b"), (-900..NOW, 200), &rejected("timed-out"));
    for server in ["c", "d"] {
        world.calls(("new", server), (700..NOW, 5), &rejected(DENIED));
    }
    let answer = world.ask("");
    assert_eq!(
        list(&answer.troubles),
        ["40 authorization-denied", "40 authorization-denied", "180 refused", "4 timed-out"]
    );
    let causes: Vec<_> =
        answer.causes.iter().map(|own| (own.problems.len(), own.affected, own.began.is_some())).collect();
    assert_eq!(causes, [(2, 80, true), (1, 180, false), (1, 4, false)]);
}

#[test]
fn names_the_change_just_before_the_first_failure_with_its_manager() {
    let mut world = failing_front();
    world.calls(("front", "db"), (600..NOW, 5), &rejected(DENIED));
    for (name, second, concerned) in [
        ("db", 597, "db"),
        ("less-near", 500, "db"),
        ("long-ago", 200, "db"),
        ("after", 700, "db"),
        ("elsewhere", 598, "blog"),
    ] {
        let object = PathObject { kind: "AuthorizationPolicy".into(), namespace: "shop".into(), name: name.into() };
        let concerns = [format!("shop/{concerned}")].into();
        world.survey.changes.push(PathChange {
            object,
            action: "changed".into(),
            time: at(second),
            manager: None,
            concerns,
        });
    }
    let write = |manager: &str, second| ObjectWrite { manager: manager.into(), time: at(second) };
    let written = |writes| ObjectChanges { created: Some(at(-9999)), writes };
    world
        .metadata
        .insert("AuthorizationPolicy shop/db".to_owned(), written(vec![write("argocd", 596), write("helm", 10)]));
    world.metadata.insert("Deployment shop/user".to_owned(), written(vec![write("kubectl", 599)]));
    let answer = world.ask("shop/user");
    let changes: Vec<_> =
        answer.causes[0].changes.iter().map(|own| format!("{} {:?}", own.object, own.manager)).collect();
    assert_eq!(changes, [r#"AuthorizationPolicy shop/db Some("argocd")"#, r#"Deployment shop/user Some("kubectl")"#]);

    world.survey.changes.clear();
    for (created, expected) in [(570, 1), (500, 0)] {
        let new = ObjectChanges { created: Some(at(created)), writes: vec![write("helm", created)] };
        world.metadata.insert("Deployment shop/user".to_owned(), new);
        assert_eq!(world.ask("shop/user").causes[0].changes.len(), expected, "created at {created}");
    }
}

#[test]
fn the_sentence_about_opaque_flows_claims_only_their_connections() {
    let mut world = World::default();
    let opaque = json!({ "class": "opaque-tcp", "scope": "connection", "first_bytes": { "send": "tcp" } });
    world.calls(("user", "db"), (0..3, 1), &opaque);
    assert_eq!(world.ask("shop/user").summary, "the connections work in 3 opaque flows; their answers are not judged");
    world.calls(("user", "front"), (0..2, 1), &json!({}));
    assert_eq!(
        world.ask("shop/user").summary,
        "no problems in 2 application flows, and the connections work in 3 opaque flows"
    );
    assert_eq!(world.ask("shop/front").summary, "no problems in 2 application flows");
}

#[test]
fn a_pause_of_only_the_errors_or_only_the_calls_keeps_their_link_and_their_start() {
    let (steady, bursts) = ([100..500, 500..NOW], [100..300, 800..NOW]);
    for (errors, calls) in [(&steady, &bursts), (&bursts, &steady)] {
        let mut world = World::default();
        for (errors, calls) in errors.iter().zip(calls) {
            world.calls(("user", "front"), (errors.clone(), 2), &app_error());
            world.calls(("front", "db"), (calls.clone(), 2), &rejected(DENIED));
        }
        let answer = world.ask("shop/user");
        assert_eq!((answer.troubles[0].reason.as_deref(), answer.causes[0].began), (Some(DENIED), Some(at(100))));
    }
}

#[test]
fn a_pool_in_back_off_is_the_cause_at_any_time() {
    let denied = json!({ "class": "rejected", "reason": DENIED, "scope": "connection" });
    // The pool of psycopg doubles its pauses, and begins anew after five minutes.
    let tries = [0, 1, 3, 7, 15, 31, 63, 127, 255];
    for start in (100..860).step_by(10) {
        let mut world = World::default();
        world.calls(("front", "db"), (start - 20..start - 19, 1), &json!({ "scope": "connection" }));
        for after in tries {
            world.calls(("front", "db"), (start + after..NOW, 300), &denied);
        }
        let answer = world.calls(("user", "front"), (start + 22..NOW, 9), &app_error()).ask("shop/user");
        assert_eq!(answer.troubles[0].reason.as_deref(), Some(DENIED), "{start}: {:?}", tree(&answer));
    }
}

#[test]
fn the_first_line_adds_up_no_rejected_flows_of_two_hops() {
    let flow = |reason| json!({ "class": "rejected", "reason": reason });
    let mut world = World::default();
    world.calls(("user", "front"), (600..NOW, 5), &flow("no-healthy-upstream"));
    world.calls(("front", "db"), (600..NOW, 10), &flow(DENIED));
    // The pods have just become ready again.
    world.survey.services = World::with_site().survey.services;
    assert_eq!(world.ask("shop/front").summary, "60 of 90 flows rejected");
}

#[test]
fn an_earlier_outage_that_was_repaired_hides_no_cause() {
    for (since, worked, link) in
        [(0, 550..560, HopLink::Earlier), (540, 550..560, HopLink::Earlier), (540, 0..0, HopLink::Older)]
    {
        let mut world = failing_front();
        world.calls(("front", "db"), (-900..100, 5), &rejected(DENIED)).calls(("front", "db"), (worked, 5), &json!({}));
        world.calls(("front", "db"), (570..NOW, 5), &rejected(DENIED));
        let answer = world.ask_with("shop/user", |question| question.time.since = Some(at(since)));
        assert_eq!(answer.causes[0].path[1].link, Some(link), "{since}");
    }
}

#[test]
fn a_pool_that_drains_slowly_is_the_cause() {
    let mut world = failing_front();
    world.calls(("front", "db"), (380..381, 1), &json!({}));
    for failed in [(400..521, 60), (560..NOW, 1)] {
        world.calls(("front", "db"), failed, &rejected(DENIED));
    }
    assert_eq!(world.ask("shop/user").causes[0].path[1].link, Some(HopLink::Earlier));
}

#[test]
fn connections_that_work_again_are_not_in_back_off() {
    let refused = json!({ "class": "rejected", "reason": "refused", "scope": "connection" });
    for (again, link) in [(661..NOW, HopLink::Ended), (0..0, HopLink::Together)] {
        let mut world = failing_front();
        for worked in [580..581, again] {
            world.calls(("front", "db"), (worked, 5), &json!({ "scope": "connection" }));
        }
        world.calls(("front", "db"), (600..660, 5), &refused).calls(("job", "db"), (620..621, 1), &refused);
        assert_eq!(world.ask("").causes[0].path[1].link, Some(link));
    }
}

#[test]
fn an_empty_subset_is_not_blamed_on_calls_that_have_always_failed() {
    for (is_ready, expected) in [(true, "no-healthy-upstream"), (false, "refused")] {
        let mut world = World::with_site();
        world.survey.services[0].endpoints.clear();
        world.survey.services[0].is_ready = is_ready;
        world.calls(("user", "front"), (-900..NOW, 5), &rejected("no-healthy-upstream"));
        world.calls(("front", "stats"), (-900..NOW, 5), &rejected("refused"));
        assert_eq!(world.ask("shop/user").troubles[0].reason.as_deref(), Some(expected));
    }
}

#[test]
fn calls_that_work_again_are_no_cause_although_those_of_another_client_fail() {
    let mut world = failing_front();
    world.calls(("front", "db"), (180..181, 1), &json!({})).calls(("front", "db"), (261..NOW, 5), &json!({}));
    world.calls(("front", "db"), (200..260, 5), &rejected("refused"));
    let answer = world.calls(("job", "db"), (200..NOW, 5), &rejected("refused")).ask("");
    let links: Vec<_> = answer.causes.iter().flat_map(|own| &own.path).filter_map(|hop| hop.link).collect();
    assert_eq!(links, [HopLink::Ended]);
}

/// Returns `fields` for a call of another pod of `front`.
fn from_replica(mut fields: serde_json::Value) -> serde_json::Value {
    fields["client"] = json!({ "ip": "10.9.9.9", "port": 80, "namespace": "shop", "pod": "front-1", "workload": "front", "mesh": "sidecar" });
    fields
}

#[test]
fn calls_that_recover_while_the_errors_go_on_have_ended_also_after_a_rollout() {
    for working in [json!({}), from_replica(json!({}))] {
        let mut world = failing_front();
        world.calls(("front", "db"), (600..660, 5), &rejected("refused")).calls(
            ("front", "db"),
            (661..NOW, 5),
            &working,
        );
        let answer = world.calls(("job", "db"), (600..NOW, 5), &rejected("refused")).ask("");
        let links: Vec<_> = answer.causes.iter().flat_map(|own| &own.path).filter_map(|hop| hop.link).collect();
        assert_eq!(links, [HopLink::Ended]);
    }
}

#[test]
fn calls_that_break_in_one_replica_after_another_are_the_cause() {
    for (second, link) in [(460, HopLink::Earlier), (800, HopLink::Older)] {
        let mut world = failing_front();
        world.calls(("front", "db"), (300..400, 5), &json!({})).calls(
            ("front", "db"),
            (400..NOW, 5),
            &rejected(DENIED),
        );
        world.calls(("front", "db"), (300..second, 5), &from_replica(json!({})));
        world.calls(("front", "db"), (second..NOW, 5), &from_replica(rejected(DENIED)));
        assert_eq!(world.ask("shop/user").causes[0].path[1].link, Some(link));
    }
}

#[test]
fn the_drops_of_two_policies_are_two_problems() {
    for (second, count) in [("b", 2), ("a", 1)] {
        let mut world = World::default();
        for (client, policy) in [("cart", "a"), ("audit", second)] {
            let mut denied = rejected("network-policy-denied");
            denied["failure"]["denied_by"] = json!(format!("NetworkPolicy shop/{policy}, spec.egress"));
            world.calls((client, "db"), (600..NOW, 5), &denied);
        }
        assert_eq!(world.ask("shop/db").troubles.len(), count);
    }
}

#[test]
fn timeouts_name_the_nodes_that_they_share() {
    for (ways, shared) in [
        ([("n1", "n2"), ("n2", "n1")], Some("between the nodes n1 and n2")),
        ([("n1", "n3"), ("n2", "n3")], Some("from or to node n3")),
        ([("n1", "n2"), ("n3", "n4")], None),
    ] {
        let mut world = World::default();
        for (call, (from, to)) in [("cart", "db"), ("audit", "web")].into_iter().zip(ways) {
            let mut lost = rejected("timed-out");
            (lost["node"], lost["failure"]["server_node"]) = (json!(from), json!(to));
            world.calls(call, (600..NOW, 5), &lost);
        }
        let texts: Vec<_> = world.ask("").troubles.into_iter().map(|own| own.explanation.trim().to_owned()).collect();
        let expected = shared.map(|place| format!("The connects of 2 problems time out on their way {place}."));
        assert_eq!(texts, vec![expected.unwrap_or_default(); 2]);
    }
}
