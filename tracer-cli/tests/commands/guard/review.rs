//! Tests what a reviewer sees: SARIF, and the summary of a long answer.

mod edits;

use super::{GuardRun, run};
use serde_json::Value;

const SHOP: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  template:
    metadata: {labels: {app: cart}}
    spec:
      containers:
      - name: app
        image: cart:1
        env:
        - {name: WEB_URL, value: 'http://web.shop:80'}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec: {template: {metadata: {labels: {app: web}}, spec: {containers: [{name: app, ports: [{containerPort: 8080}]}]}}}
---
# Source: shop/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  labels: {release: one}
  name: web # of the Service
  namespace: shop
spec:
  selector: {app: web}
  ports:
  - name: http
    targetPort: 8080
    port: 80
";
const FILTER: &str = "---
{apiVersion: networking.istio.io/v1alpha3, kind: EnvoyFilter, metadata: {name: odd, namespace: shop},
 spec: {configPatches: [{applyTo: CLUSTER, patch: {operation: REMOVE}}]}}
";

fn compare(new: &str, flags: &[&str]) -> GuardRun {
    run(
        &[("old.yaml", SHOP), ("new.yaml", new)],
        &[&["impact", "--base", "old.yaml", "-f", "new.yaml"], flags].concat(),
    )
}

fn parse_log(run: &GuardRun) -> Value {
    serde_json::from_str::<Value>(&run.stdout).unwrap_or_else(|_| panic!("{run:?}"))["runs"][0].take()
}

/// Returns the distinct places below one key of the results.
fn list_places(run: &GuardRun, key: &str) -> Vec<String> {
    let log = parse_log(run);
    let places = log["results"].as_array().unwrap().iter().filter_map(|result| {
        let place = &result[key][0]["physicalLocation"];
        Some(format!(
            "{}:{}",
            place["artifactLocation"]["uri"].as_str()?.rsplit('/').next()?,
            place["region"]["startLine"]
        ))
    });
    places.collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

fn find_line(text: &str, part: &str) -> String {
    format!("new.yaml:{}", text.lines().position(|line| line.contains(part)).unwrap() + 1)
}

#[test]
fn results_are_on_the_changed_line() {
    for (old, written, part) in [
        ("port: 80\n", "port: 81\n", "port: 81"),
        ("selector: {app: web}", "selector: {app: wbe}", "wbe"),
        ("web # of", "www # of", "www"),
        ("web.shop:80", "web.shop:81", "shop:81"),
    ] {
        // The label changes too, in an earlier line.
        let new = SHOP.replace(old, written).replace("release: one", "release: two");
        assert_eq!(list_places(&compare(&new, &["-osarif"]), "locations"), [find_line(&new, part)], "{written}");
    }
}

#[test]
fn the_evidence_is_a_related_location() {
    let run = compare(&SHOP.replace("port: 80\n", "port: 81\n"), &["-osarif"]);
    assert!(list_places(&run, "relatedLocations").contains(&find_line(SHOP, "WEB_URL")), "{run:?}");
}

#[test]
fn a_deletion_never_points_into_the_base() {
    let run = compare(SHOP.split("# Source").next().unwrap(), &["-osarif"]);
    run.expect(1, &[r#""uri":"new.yaml""#], &[r#""uri":"old.yaml""#]);
}

#[test]
fn results_are_on_the_line_of_the_chart_that_writes_the_field() {
    let chart = tempfile::tempdir().unwrap();
    std::fs::write(chart.path().join("Chart.yaml"), "").unwrap();
    std::fs::create_dir(chart.path().join("templates")).unwrap();
    for (field, values, expected) in [
        ("port: 81", "port: 81", "service.yaml:4"),
        ("port: {{ .Values.web.number }}", "db:\n  number: 81\nweb:\n  # a: b\n  number: 81", "values.yaml:5"),
        ("{{ toYaml .Values.more }}", "more:\n  port: 81", "values.yaml:2"),
        ("port: {{ .Values.web.number }}", "web:\n  number: 8181", "service.yaml:4"),
        ("{{ toYaml .Values.more }}", "", "service.yaml:1"),
    ] {
        let template = format!("kind: Service\nports:\n- export: 81\n  {field}\n");
        std::fs::write(chart.path().join("templates/service.yaml"), template).unwrap();
        std::fs::write(chart.path().join("values.yaml"), values).unwrap();
        let run =
            compare(&SHOP.replace("port: 80\n", "port: 81\n"), &["-osarif", "--chart", chart.path().to_str().unwrap()]);
        assert_eq!(list_places(&run, "locations"), [expected], "{field}");
    }
}

#[test]
fn a_gap_is_at_its_object() {
    let new = format!("{SHOP}{FILTER}");
    let run = run(&[("new.yaml", &new)], &["analyze", "-f", "new.yaml", "-osarif"]);
    assert_eq!(list_places(&run, "locations"), [find_line(&new, "EnvoyFilter")], "{run:?}");
}

#[test]
fn each_rule_has_its_texts() {
    for new in
        [SHOP.replace("port: 80\n", "port: 81\n"), format!("{SHOP}{FILTER}"), SHOP.replace("selector", "selecter")]
    {
        let log = parse_log(&compare(&new, &["-osarif"]));
        let rules = log["tool"]["driver"]["rules"].as_array().unwrap();
        assert_ne!(rules.as_slice(), [] as [Value; 0]);
        for rule in rules {
            let lengths =
                ["shortDescription", "fullDescription", "help"].map(|key| rule[key]["text"].as_str().unwrap().len());
            assert!(lengths.iter().all(|length| (20..1000).contains(length)), "{rule}");
        }
    }
}

/// Returns shops with one error each.
fn write_denied_shops(number: usize) -> String {
    let policy = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: none, namespace: shop}, spec: {}}";
    (0..number).map(|shop| format!("{SHOP}---\n{policy}\n---\n").replace("shop", &format!("shop{shop}"))).collect()
}

#[test]
fn a_long_answer_begins_with_a_summary_and_stays_short() {
    let analyze = |shops| run(&[("new.yaml", &write_denied_shops(shops))], &["analyze", "-f", "new.yaml"]);
    analyze(1).expect(1, &["error: authorization-denied"], &["Summary"]);
    analyze(8).expect(
        1,
        &["Summary by cause: 8 error: authorization-denied", "--X web.shop7:80"],
        &["with this cause"],
    );
    for run in [analyze(100), compare(&(write_denied_shops(100) + SHOP), &[])] {
        run.expect(1, &["100 error: authorization-denied", "99 more findings with this cause", "and 89 more"], &[]);
        assert!(run.stdout.starts_with("Summary by cause:") && run.stdout.lines().count() < 200, "{}", run.stdout);
    }
}

#[test]
fn a_shortened_answer_has_no_part_of_a_fix() {
    let member = "---\n{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db#}, spec: {replicas: 3, template: {\
        metadata: {labels: {app: db#}}, spec: {containers: [{name: db, args: ['--advertise=$(IP):7946'], \
        env: [{name: IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]}]}}}}\n";
    let all: String = (0..30).map(|number| member.replace('#', &number.to_string())).collect();
    run(&[("new.yaml", &all)], &["analyze", "-f", "new.yaml"]).expect(1, &["30 patches, from"], &["apiVersion"]);
}
