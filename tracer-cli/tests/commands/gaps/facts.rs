//! Damages random parts of the objects of a mesh. No guard may pass for a failing call, or with an unknown field on its path.
//!
//! Files that lack a whole policy describe another mesh, in which the call works. So the object at fault is made
//! unreadable, and only the others are removed.

use super::evidence::Random;
use super::injector::{calling, istiod};
use super::{guard, impact, istio, shop};
use crate::impact::shop::{Printed, object, run_command};
use serde_json::{Value, json};

const SEEDS: std::ops::Range<u64> = 0..120;

/// Maps whose keys the user chooses.
const FREE_MAPS: [&str; 3] = ["labels", "matchLabels", "selector"];

fn parse(text: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(text).unwrap()
}

fn write(objects: &[Value]) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": objects}).to_string()
}

/// Returns an object on the call's path: a form with which the call fails, and one with which it works.
fn choose_object(random: &mut Random) -> [Value; 2] {
    let route = "route: [{destination: {host: web}}]";
    let choices = [
        (
            istio(
                "AuthorizationPolicy",
                "a",
                "{selector: {matchLabels: {app: web}}, action: DENY, rules: [{to: [{operation: {ports: ['8080']}}]}]}",
            ),
            "8080",
            "81",
        ),
        (istio("AuthorizationPolicy", "a", "{rules: [{from: [{source: {namespaces: [other]}}]}]}"), "other", "shop"),
        (
            istio("DestinationRule", "a", "{host: web, trafficPolicy: {tls: {mode: DISABLE}}}"),
            "DISABLE",
            "ISTIO_MUTUAL",
        ),
        (
            istio(
                "VirtualService",
                "a",
                &format!(
                    "{{hosts: [web], http: [{{fault: {{abort: {{httpStatus: 503, percentage: {{value: 100}}}}}}, {route}}}]}}"
                ),
            ),
            "100",
            "0",
        ),
        (istio("Sidecar", "a", "{egress: [{hosts: ['other/*']}]}"), "other", "shop"),
        (
            object("networking.k8s.io/v1", "NetworkPolicy", "a", "{podSelector: {}, ingress: [{ports: [{port: 81}]}]}"),
            "81",
            "8080",
        ),
        (
            object(
                "gateway.networking.k8s.io/v1",
                "HTTPRoute",
                "a",
                "{parentRefs: [{group: '', kind: Service, name: web}], rules: [{backendRefs: [{name: gone, port: 80}]}]}",
            ),
            "gone",
            "web",
        ),
    ];
    let (text, wrong, right) = &choices[random.below(choices.len())];
    [text, &text.replace(wrong, right)].map(|text| parse(text).remove(0))
}

/// Returns the JSON pointers of the structs in and below a value.
fn find_structs(value: &Value, pointer: &str) -> Vec<String> {
    let below = |key: &str, value| find_structs(value, &format!("{pointer}/{key}"));
    match value {
        Value::Array(items) => items.iter().enumerate().flat_map(|(at, item)| below(&at.to_string(), item)).collect(),
        Value::Object(fields) if !fields.is_empty() => {
            let fields = fields.iter().filter(|(key, _)| !FREE_MAPS.contains(&key.as_str()));
            fields.flat_map(|(key, value)| below(key, value)).chain([pointer.to_owned()]).collect()
        }
        _ => Vec::new(),
    }
}

fn choose_struct<'o>(random: &mut Random, object: &'o mut Value) -> &'o mut serde_json::Map<String, Value> {
    let pointers = find_structs(&object["spec"], "/spec");
    object.pointer_mut(&pointers[random.below(pointers.len())]).unwrap().as_object_mut().unwrap()
}

/// Asks `explain` and `analyze` about a mesh with the added objects, and `impact` about adding them.
fn ask_all(mesh: &[Value], added: &[Value]) -> [Printed; 3] {
    let (facts, chart) = (write(&[mesh, added].concat()), calling("containers"));
    [
        guard(&facts, "--to http://web.shop/"),
        run_command(
            &[("facts.yaml", facts.as_bytes()), ("chart.yaml", chart.as_bytes())],
            "analyze --facts facts.yaml -f chart.yaml",
        ),
        impact(&write(mesh), &write(added), ""),
    ]
}

#[track_caller]
fn assert_no_guard_passes(seed: u64, answers: &[Printed], added: &[Value]) {
    for printed in answers {
        let is_reassured = printed.out.contains("To do: Nothing");
        assert!(matches!(printed.status, 1 | 2) && !is_reassured, "seed {seed}: {}: {printed:?}", write(added));
    }
}

#[test]
fn no_unknown_field_on_the_path_lets_a_guard_pass() {
    let mesh = parse(&shop());
    for seed in SEEDS {
        let random = &mut Random(seed);
        let is_working = seed % 4 > 0;
        let mut added = [choose_object(random)[usize::from(is_working)].clone()];
        if random.below(2) == 0 {
            // An object from an API server is not checked as a manifest.
            added[0]["metadata"]["uid"] = "1".into();
        }
        for printed in ask_all(&mesh, &added) {
            printed.assert((!is_working).into(), &[]);
        }
        let values = [json!(true), json!(0), json!("a"), json!({}), json!([]), json!({"a": [1]})];
        let value = values[random.below(values.len())].clone();
        choose_struct(random, &mut added[0]).insert("novel".to_owned(), value);
        assert_no_guard_passes(seed, &ask_all(&mesh, &added), &added);
    }
}

#[test]
fn no_unreadable_part_of_the_object_at_fault_lets_a_guard_pass() {
    let mesh = parse(&shop());
    for seed in SEEDS {
        let random = &mut Random(seed);
        let [mut failing, working] = choose_object(random);
        let fields = choose_struct(random, &mut failing);
        let key = fields.keys().nth(random.below(fields.len())).unwrap().clone();
        let mut duplicate = None;
        match random.below(8) {
            0 | 1 => drop(fields.remove(&key).map(|value| fields.insert(key + "x", value))),
            2 | 3 => fields[&key] = json!([[1]]),
            4 => failing["spce"] = failing["spec"].take(),
            5 => failing["kind"] = format!("{}s", failing["kind"].as_str().unwrap()).into(),
            6 => duplicate = Some(working),
            _ => {
                failing = json!({"apiVersion": "template.openshift.io/v1", "kind": "Template", "metadata": {"name": "a"}, "objects": [failing]});
            }
        }
        let added: Vec<Value> = [failing].into_iter().chain(duplicate).collect();
        assert_no_guard_passes(seed, &ask_all(&mesh, &added), &added);
    }
}

#[test]
fn no_removal_of_other_objects_lets_a_guard_pass() {
    for seed in SEEDS {
        let random = &mut Random(seed);
        let [failing, _] = choose_object(random);
        let mut facts = parse(&(shop() + &istiod("1.30.3", "")));
        facts.retain(|object| object["kind"] == "PeerAuthentication" || random.below(4) > 0);
        facts.push(failing);
        assert_no_guard_passes(seed, &[guard(&write(&facts), "--to http://web.shop/")], &facts);
    }
}
