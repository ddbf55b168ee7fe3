//! Tests the names and addresses that `why` takes.

use super::flow_records::*;
use super::{join_lines, serve, status};
use serde_json::{Value, json};

fn records() -> Vec<String> {
    let change = |flow: &Flow, change: &dyn Fn(&mut Value)| {
        let mut value: Value = serde_json::from_str(&record(flow)).unwrap();
        change(&mut value);
        value.to_string()
    };
    vec![
        change(&Flow { service: Some("shop/front"), ..REJECTED }, &|value| value["server"]["ip"] = json!("fd00::7")),
        record(&Flow { id: 2, client: "jobs/mail-0", server: "data/db-0", ..REJECTED }),
        change(&Flow { id: 3, client: "data/mail-0", ..REJECTED }, &|value| {
            value["server"] = json!({"ip": "203.0.113.9", "port": 443, "mesh": "none"});
            value["first_bytes"] = json!({"send": "tls", "sni": "api.example.com"});
        }),
    ]
}

#[test]
fn takes_names_as_kubectl_istioctl_and_curl_do() {
    let file = journal(&records());
    for (args, subject, flows) in [
        ("web -n shop", "shop/web", 1),
        ("web -n data", "data/web", 0),
        ("shop/web -n data", "shop/web", 1),
        ("deploy/web --namespace shop", "shop/web", 1),
        ("sts/web", "shop/web", 1),
        ("pod/web-0", "shop/web-0", 1),
        ("pod/web", "pod/web", 0),
        ("web-0.shop", "shop/web-0", 1),
        ("svc/front", "shop/front", 1),
        ("shop/web:8080", "shop/web", 1),
        ("front.shop.svc.cluster.local", "shop/front", 1),
        ("web-0.front.shop.svc", "shop/web-0", 1),
        ("http://user@front.shop:80/cart?id=1", "shop/front", 1),
        ("https://api.example.com/v1", "api.example.com", 1),
        ("203.0.113.9", "203.0.113.9", 1),
        ("203.0.113.9:443/v1", "203.0.113.9", 1),
        ("fd00:0::7", "fd00::7", 1),
        ("http://[fd00::7]:8080/", "fd00::7", 1),
        ("-n data", "namespace data", 2),
        // The namespace `jobs` takes precedence over the kind.
        ("jobs/mail", "jobs/mail", 1),
    ] {
        let words: Vec<_> = args.split(' ').chain(["-o", "json"]).collect();
        let answer = answer(&why(file.path(), &words));
        assert_eq!((&answer["subject"], &answer["flows"]), (&json!(subject), &json!(flows)), "{args}");
    }
    assert_eq!(why(file.path(), &["web", "-n", "a\"b"]).status.code(), Some(2));
}

#[test]
fn suggests_similar_names() {
    let file = journal(&[record(&REJECTED)]);
    for (typed, meant) in [("shop/wbe", "shop/web"), ("shpo/cart", "shop/cart"), ("deploy/carts", "shop/cart")] {
        let text = stdout(&why(file.path(), &[typed]));
        assert!(text.contains(&format!("Did you mean {meant}")), "{typed}: {text}");
    }
    assert!(!stdout(&why(file.path(), &["shop/database"])).contains("Did you mean"));
}

#[test]
fn an_idle_workload_is_all_clear_if_a_daemon_knows_it_and_has_watched_it() {
    let found =
        |nodes: &[&str]| json!({"namespaces": ["shop"], "has_services": false, "nodes": nodes, "client_nodes": []});
    let nothing = json!({"namespaces": [], "has_services": false, "nodes": [], "client_nodes": []});
    let later = "2026-11-23T10:00:01Z";
    for (places, since, gap) in [
        (found(&["n1"]), later, None),
        (found(&["n1"]), "2026-11-23T09:00:00Z", Some("window")),
        (found(&["n1", "n2"]), later, Some("node")),
        (nothing, later, Some("unknown-name")),
        (json!({"error": "invalid request"}), later, Some("never-seen")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows.sock");
        // If the daemon covers the beginning of the range, `why` also asks for earlier rejections.
        let mut answers = vec![join_lines(&[status().to_string(), lost(9, 0, 0)])];
        answers.extend((since == later).then(|| join_lines(&[lost(9, 0, 0)])));
        answers.push(format!("{places}\n"));
        let server = serve(&path, answers);
        let args = ["shop/web", "-o", "json", "--fail-on", "rejected", "--since", since, "--socket"];
        let output = command(&args).arg(&path).output().unwrap();
        assert_eq!(server.join().unwrap().pop().unwrap(), r#"{"locate":[{"namespace":"shop","name":"web"}]}"#);
        let answer = answer(&output);
        assert_eq!((answer["gaps"][0]["code"].as_str(), output.status.success()), (gap, gap.is_none()), "{answer}");
    }
}

#[test]
fn working_flows_are_all_clear_only_if_the_daemon_has_answered_about_their_pods() {
    let places = |tls_gateways: &[&str]| {
        json!({"namespaces": ["shop"], "has_services": false, "nodes": ["n1"], "client_nodes": [],
               "tls_gateways": tls_gateways})
    };
    for (located, gap) in [
        (join_lines(&[places(&[]).to_string()]), None),
        (join_lines(&[places(&["shop/web"]).to_string()]), Some("gateway-tls")),
        (join_lines(&[json!({"error": "invalid request: unknown variant `locate`"}).to_string()]), None),
        (join_lines(&[json!({"error": "the daemon is stopping"}).to_string()]), Some("facts")),
        ("{\"nodes\":\n".to_owned(), Some("facts")),
        (String::new(), Some("facts")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows.sock");
        let records = join_lines(&[status().to_string(), record(&Flow { second: 5, ..ROUTED }), lost(9, 0, 0)]);
        let server = serve(&path, vec![records, join_lines(&[lost(9, 0, 0)]), located]);
        let args = ["shop/web", "-o", "json", "--fail-on", "rejected", "--since", "2026-11-23T10:00:01Z", "--socket"];
        let output = command(&args).arg(&path).output().unwrap();
        assert!(server.join().unwrap()[2].contains("locate"));
        let answer = answer(&output);
        assert_eq!((answer["gaps"][0]["code"].as_str(), output.status.success()), (gap, gap.is_none()), "{answer}");
    }
}

#[test]
fn searches_again_for_the_workloads_that_a_daemon_has_behind_a_service() {
    let places = json!({"namespaces": ["shop"], "has_services": true, "selected_workloads": ["shop/web"],
                        "nodes": ["n1"], "client_nodes": []});
    let records = join_lines(&[status().to_string(), record(&REJECTED), lost(9, 0, 0)]);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("flows.sock");
    let server = serve(&path, vec![records.clone(), format!("{places}\n"), records]);
    let args = ["svc/shop/front", "-o", "json", "--since", "2026-11-23T09:00:00Z", "--socket"];
    let output = command(&args).arg(&path).output().unwrap();
    assert_eq!(problems(&answer(&output)), ["rejected plaintext-to-strict shop/web:8080 1"]);
    assert!(server.join().unwrap()[2].contains("web"));
}
