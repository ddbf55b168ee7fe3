//! DNS look-ups in the answers of `why`.

use super::flow_records::*;
use serde_json::{Value, json};

/// Returns a record of `shop/cart-0` about a name.
fn lookup(second: u32, name: &str, result: &str) -> String {
    let is_failure = result == "nxdomain";
    let verdict = if is_failure {
        Flow { reason: Some("dns-name-not-found"), cause: Some("service-missing"), ..REJECTED }
    } else {
        Flow { class: "unmeshed", reason: None, cause: None, traffic: "control-plane", ..REJECTED }
    };
    let mut value: Value =
        serde_json::from_str(&record(&Flow { second, id: second, server: "kube-system/dns-0", ..verdict })).unwrap();
    value["scope"] = json!(if is_failure { "failure" } else { "lookup" });
    value["lookup"] = json!({"name": name, "result": result, "transport": "udp"});
    value.to_string()
}

fn ask(lines: &[String]) -> Value {
    answer(&why_at_end(journal(lines).path(), &["shop/cart", "-o", "json"]))
}

fn gaps(answer: &Value) -> Vec<&str> {
    let gaps = answer["gaps"].as_array().into_iter().flatten().filter(|gap| gap["code"] == "dns-lookups");
    gaps.filter_map(|gap| gap["says"].as_str()).collect()
}

#[test]
fn only_a_later_success_of_the_same_name_ends_a_problem() {
    let state = |last: &[(u32, &str, &str)]| {
        let lines = last.iter().map(|(second, name, result)| lookup(*second, name, result));
        let others = [lookup(1, "db", "nxdomain"), record(&Flow { second: 200, id: 200, ..ROUTED })];
        let answer = ask(&others.into_iter().chain(lines).collect::<Vec<_>>());
        assert_eq!((&answer["troubles"][0]["to"], &answer["flows"]), (&json!("dns/db"), &json!(1)));
        answer["troubles"][0]["works_since"].as_str().map(str::to_owned)
    };
    assert_eq!(state(&[]), None);
    assert_eq!(state(&[(5, "cache", "resolved")]), None);
    assert_eq!(state(&[(5, "db", "resolved"), (6, "db", "nxdomain")]), None);
    assert_eq!(state(&[(5, "db", "resolved")]).as_deref(), Some("2026-11-23T10:00:05Z"));
}

#[test]
fn lookups_that_were_not_read_are_a_gap() {
    let healthy = record(&ROUTED);
    assert_eq!(ask(std::slice::from_ref(&healthy))["conclusion"], "clear");
    let without_dns = ask(&[healthy.replace(r#""reads_dns":true"#, r#""reads_dns":false"#)]);
    assert_eq!(gaps(&without_dns), ["DNS was not read on node n1, so look-ups may have failed"]);
    let flooded = ask(&[healthy, lookup(2, "", "unread")]);
    assert_eq!(
        gaps(&flooded),
        ["shop/cart-0 has exceeded its limit of DNS questions, or a table that all pods of its node share was full"]
    );
    assert_eq!([&without_dns["conclusion"], &flooded["conclusion"]], ["incomplete"; 2]);
}
