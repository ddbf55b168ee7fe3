//! `explain` as a guard.

use super::recordings::parse;
use super::{CALL, explain, guard, istio, shop};
use crate::impact::shop::{authorization, mtls, object, run_command, workload};
use std::process::{Command, Stdio};

const WEB: &str = "--to http://web.shop/";

#[test]
fn a_healthy_call_has_no_gap() {
    let answer = guard(&shop(), WEB);
    answer.assert(0, &["To do: Nothing"]);
    assert!(!answer.out.contains("gap"), "{}", answer.out);
}

#[test]
fn a_gap_replaces_the_reassurance_and_fails_the_guard_unless_it_is_allowed() {
    let filter = "{configPatches: [{applyTo: HTTP_FILTER, patch: {operation: MERGE}}]}";
    let gateway = workload("Deployment", "web", "web")
        .replace("{metadata: {labels", "{metadata: {annotations: {inject.istio.io/templates: gateway}, labels");
    let custom = "{action: CUSTOM, provider: {name: a}, rules: [{}]}";
    let provider =
        "{extensionProviders: [{name: a, envoyExtAuthzGrpc: {service: stock.shop.svc.cluster.local, port: 80}}]}";
    for (facts, code) in [
        (
            shop() + &istio("DestinationRule", "web", "{host: web, trafficPolicy: {proxyProtocol: {}}}"),
            "unsimulated-field",
        ),
        (shop() + &istio("DestinationRule", "web", "{host: web, novel: 1}"), "unknown-field"),
        (shop() + &object("networking.istio.io/v1alpha3", "EnvoyFilter", "all", filter), "extension"),
        (shop().replace(&workload("Deployment", "web", "web"), &gateway), "gateway"),
        (super::shop_with(provider) + &authorization(custom), "policies"),
        (shop() + &mtls("PERMISSIVE"), "duplicate"),
        (shop() + &authorization("{}").replace("AuthorizationPolicy", "AuthorisationPolicy"), "facts"),
    ] {
        let answer = guard(&facts, WEB);
        answer.assert(1, &[&format!("gap ({code}): "), "with 1 gap"]);
        assert!(!answer.out.contains("To do: Nothing"), "{}", answer.out);
        guard(&facts, &format!("{WEB} --allow-gaps {code}")).assert(0, &[&format!("gap ({code}): ")]);
        explain(&facts, "").assert(0, &["gap ("]);
    }
}

#[test]
fn an_outcome_that_may_be_rejected_fails_the_guard() {
    let route = "{fault: {abort: {httpStatus: 503, percentage: {value: 1}}}, route: [{destination: {host: web}}]}";
    let facts = shop() + &istio("VirtualService", "web", &format!("{{hosts: [web], http: [{route}]}}"));
    guard(&facts, WEB).assert(1, &["UNDETERMINED", "gap (open-outcome): the call may be rejected (answered-by-route)"]);
}

#[test]
fn every_batch_counts_and_an_empty_one_proves_nothing() {
    let (facts, bad) = (shop(), CALL.replace("web.shop/", "web.shop:81/"));
    let files = [("facts.yaml", &*facts), ("good", CALL), ("bad", &bad), ("empty", "\n")]
        .map(|(name, text)| (name, text.as_bytes()));
    for (batches, status) in
        [("good", 0), ("bad --batch good", 1), ("good --batch bad", 1), ("empty", 1), ("good --batch empty", 1)]
    {
        run_command(&files, &format!("explain --facts facts.yaml --fail-on rejected --batch {batches}"))
            .assert(status, &[]);
    }
    run_command(&files, "explain --facts facts.yaml --batch empty").assert(0, &["gap (no-evidence)"]);
}

#[test]
fn a_closed_pipe_does_not_change_the_status() {
    let folder = tempfile::tempdir().unwrap();
    let (good, bad) = (format!("{CALL}\n").repeat(200), CALL.replace("web.shop/", "web.shop:81/"));
    for (name, text) in [("facts.yaml", shop()), ("good", good.clone()), ("bad", good + &bad)] {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    for (args, status) in [("--batch good", 0), ("--batch bad", 1), ("--from shop/deploy/cart --to web.shop:81", 1)] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        command.args(["explain", "--facts", "facts.yaml", "--fail-on", "rejected"]).args(args.split(' '));
        let ended = command.current_dir(&folder).stdout(writer).stderr(Stdio::null()).status().unwrap();
        assert_eq!(ended.code(), Some(status), "{args}");
    }
}

#[test]
fn the_text_counts_many_gaps_of_one_kind_and_json_has_them_all() {
    let spec = "{configPatches: [{applyTo: CLUSTER, patch: {operation: MERGE}}]}";
    let filter = |number| object("networking.istio.io/v1alpha3", "EnvoyFilter", &format!("filter-{number}"), spec);
    let facts = shop() + &(0..8).map(filter).collect::<String>();
    let gaps = parse(&explain(&facts, "-o json"))["gaps"].as_array().unwrap().len();
    assert!(gaps >= 8, "{gaps}");
    let printed = explain(&facts, "");
    printed.assert(0, &[&format!("gap (extension): {} more; see -o json", gaps - 5)]);
    assert_eq!(printed.out.matches("gap (extension): EnvoyFilter").count(), 5);
}

#[test]
fn a_mode_of_the_wrong_type_is_not_inherited() {
    for (fields, is_unknown) in [
        ("mtls: DISABLE", true),
        ("mtls: [DISABLE]", true),
        ("mtls: {mode: [DISABLE]}", true),
        ("portLevelMtls: [8080]", true),
        ("portLevelMtls: {8080: DISABLE}", true),
        ("portLevelMtls: {8080: {mode: {}}}", true),
        ("portLevelMtls: {http: {mode: DISABLE}}", true),
        ("portLevelMtls: {http: DISABLE}", true),
        ("portLevelMtls: {9999: DISABLE}", false),
        ("mtls: {}", false),
    ] {
        let spec = format!("{{selector: {{matchLabels: {{app: web}}}}, {fields}}}");
        let printed = explain(&(shop() + &istio("PeerAuthentication", "odd", &spec)), "");
        assert_eq!(printed.out.contains("unread-value"), is_unknown, "{fields}: {}{}", printed.out, printed.errors);
    }
}
