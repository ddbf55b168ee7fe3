//! The routes of a host as a daemon surveys them for `why`: which cannot work, and which only refuse some requests.

use super::{BASE, HTTPS, TO_WEB, gateway, object, routes, secret};
use tracer_api::{PathSurvey, SurveyQuery};
use tracer_cli::command::facts::ClusterSnapshot;
use tracer_istio::net::Ktime;
use tracer_istio::timeline::ChangeLog;
use tracer_objects::{IstioInstallation, read_facts};
use tracer_recording::survey::survey_path;
use tracer_system::clock::Epoch;

fn survey(objects: &[String], paths: &[&str]) -> PathSurvey {
    let file = tempfile::NamedTempFile::with_suffix(".yaml").unwrap();
    std::fs::write(&file, [BASE, &gateway(HTTPS), &secret("edge", "cert"), &objects.concat()].concat()).unwrap();
    let mut snapshot =
        ClusterSnapshot::from_files(read_facts(&[file.path().into()], &IstioInstallation::default()).unwrap());
    let paths = paths.iter().map(|path| (*path).into()).collect();
    survey_path(
        &mut snapshot.index,
        (&ChangeLog::default(), Epoch::now()),
        &SurveyQuery { hosts: vec!["shop.example.com".into()], paths, names: Vec::new() },
        Ktime(1),
    )
}

fn list_faults(survey: &PathSurvey) -> Vec<String> {
    let faults = survey.routes.iter().filter_map(|route| Some((&route.url, route.fault.as_ref()?)));
    faults
        .map(|(url, fault)| format!("{} {}", url.trim_start_matches("https://shop.example.com"), fault.reason))
        .collect()
}

fn with_cart(rule: &str) -> String {
    routes(&format!("http: [{{match: [{{uri: {{prefix: /cart}}}}], {rule}}}, {{{TO_WEB}}}]"))
}

#[test]
fn predicts_only_the_routes_that_fail_for_every_client() {
    let deny = |namespace: &str, rest: &str| object("AuthorizationPolicy", &format!("{namespace}/deny"), rest);
    let empty = object(
        "Service",
        "shop/empty",
        "clusterIP: 10.96.0.99, selector: {app: none}, ports: [{name: http, port: 80}]",
    );
    let plain = super::plain_routes;
    for (objects, expected) in [
        (vec![plain()], None),
        (vec![with_cart("route: [{destination: {host: empty}}]"), empty], Some("/cart no-healthy-upstream")),
        (vec![with_cart("route: [{destination: {host: missing}}]")], Some("/cart no-healthy-upstream")),
        (vec![with_cart("route: [{destination: {host: web, subset: v9}}]")], Some("/cart no-healthy-upstream")),
        (vec![], Some("/ gateway-unknown-host")),
        (vec![plain(), deny("shop", "")], Some("/ authorization-denied")),
        (vec![plain(), deny("shop", "rules: [{to: [{operation: {paths: [/api]}}]}]")], None),
        (vec![plain(), deny("shop", "rules: [{from: [{source: {requestPrincipals: ['*']}}]}]")], None),
        (vec![plain(), deny("edge", "rules: [{from: [{source: {remoteIpBlocks: [10.0.0.0/8]}}]}]")], None),
        (vec![with_cart("directResponse: {status: 403}")], None),
        (vec![with_cart("redirect: {uri: /}")], None),
    ] {
        assert_eq!(list_faults(&survey(&objects, &[])), expected.as_slice(), "{objects:?}");
    }
}

#[test]
fn names_the_backends_and_the_object_that_lacks_a_path() {
    let objects = [routes(&format!("http: [{{match: [{{uri: {{prefix: /home}}}}], {TO_WEB}}}]"))];
    let whole = survey(&objects, &[]);
    assert_eq!((&whole.routes[0].gateway.backends[..], whole.tls_gateways.len()), (&["shop/web".to_owned()][..], 1));
    assert_eq!(
        whole.services.iter().map(|own| (&*own.host, own.is_ready, own.endpoints.len())).collect::<Vec<_>>(),
        [("web.shop.svc.cluster.local", true, 1)]
    );
    let of_paths = survey(&objects, &["/home", "/cart"]);
    assert_eq!(list_faults(&of_paths), ["/cart no-route"]);
    assert!(
        of_paths.routes[1].gateway.ended_by.as_ref().is_some_and(|own| own.starts_with("VirtualService shop/store"))
    );
}

#[test]
fn finds_the_broken_route_among_more_than_it_simulates() {
    let route = |number: usize, host: &str| {
        format!(
            "{{match: [{{uri: {{exact: /p{number}}}}}], route: [{{destination: {{host: {host}, port: {{number: {}}}}}}}]}}",
            80 + number
        )
    };
    let all: Vec<_> = (0..100).map(|number| route(number, if number == 99 { "missing" } else { "web" })).collect();
    let survey = survey(&[routes(&format!("http: [{}]", all.join(", ")))], &[]);
    assert_eq!(
        (survey.routes.len(), survey.more_routes, &*list_faults(&survey)[0]),
        (48, 52, "/p99 no-healthy-upstream")
    );
}

#[test]
fn a_merge_keeps_the_routes_that_differ_only_in_a_header() {
    let canary = format!("{{match: [{{headers: {{x-canary: {{exact: a}}}}}}], {TO_WEB}}}");
    let own =
        survey(&[routes(&format!("http: [{canary}, {{route: [{{destination: {{host: web, subset: v9}}}}]}}]"))], &[]);
    let mut merged = PathSurvey::default();
    merged.merge(own.clone());
    merged.merge(own.clone());
    assert_eq!((merged.routes.len(), list_faults(&merged)), (2, vec!["/ no-healthy-upstream".to_owned()]));
    assert!(merged.routes.iter().all(|route| !route.any_host));
}

#[test]
fn a_refused_first_route_hides_no_fault_of_its_backend() {
    let to = "route: [{destination: {host: missing}}]";
    let objects = [
        routes(&format!("http: [{{match: [{{uri: {{prefix: /admin}}}}], {to}}}, {{{to}}}]")),
        object("AuthorizationPolicy", "edge/deny", "action: DENY, rules: [{to: [{operation: {paths: ['/admin*']}}]}]"),
    ];
    assert_eq!(list_faults(&survey(&objects, &[])), ["/ no-healthy-upstream"]);
}
