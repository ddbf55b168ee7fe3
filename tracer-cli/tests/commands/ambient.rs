//! Ambient mode from the objects alone: enrolment, waypoints, policies that cannot match, and the move from sidecars.

use crate::impact::shop::{Printed, authorization, namespace, object, run_command, service, workload};
use serde_json::Value;

const AMBIENT: &str = "istio.io/dataplane-mode: ambient";
const WITH_WAYPOINT: &str = "istio.io/dataplane-mode: ambient, istio.io/use-waypoint: way";
const CAPTURED: &str = "ambient.istio.io/redirection: enabled";
const ADDRESS: &str = "{addresses: [{type: IPAddress, value: 10.96.0.9}]}";
const TO_WEB: &str = "--to http://web.shop/";

/// A running pod of `shop` on the node `n1`, whose service account has its name.
struct TestPod<'a> {
    name: &'a str,
    host: u8,
    labels: &'a str,
    annotations: &'a str,
    container: &'a str,
    is_ready: bool,
}

impl<'a> TestPod<'a> {
    fn new(name: &'a str, host: u8, annotations: &'a str) -> Self {
        let container = "{name: app, ports: [{name: http, containerPort: 8080}]}";
        Self { name, host, labels: "", annotations, container, is_ready: true }
    }

    fn write(&self) -> String {
        let Self { name, host, labels, annotations, container, is_ready } = self;
        let ready = if *is_ready { "True" } else { "False" };
        format!(
            "---\napiVersion: v1\nkind: Pod\n\
             metadata: {{name: {name}, namespace: shop, labels: {{app: {name}, {labels}}}, annotations: {{{annotations}}}}}\n\
             spec: {{nodeName: n1, serviceAccountName: {name}, containers: [{container}]}}\n\
             status: {{phase: Running, podIP: 10.1.0.{host}, conditions: [{{type: Ready, status: '{ready}'}}]}}\n"
        )
    }
}

fn agent(name: &str, is_ready: bool) -> String {
    let (host, labels) = if name == "ztunnel" { (1, "") } else { (2, "k8s-app: istio-cni-node") };
    TestPod { labels, is_ready, ..TestPod::new(name, host, "") }.write().replace("shop", "istio-system")
}

fn mesh() -> String {
    let config = r#"{"defaultConfig": {"proxyMetadata": {"ISTIO_META_ENABLE_HBONE": "true"}}}"#;
    format!(
        "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: istio, namespace: istio-system}}\ndata: {{mesh: '{config}'}}\n"
    )
}

/// Returns `cart` and `web` with these annotations, in a namespace with these labels.
fn shop_with(labels: &str, [cart, web]: [&str; 2]) -> String {
    let pods = TestPod::new("cart", 11, cart).write() + &TestPod::new("web", 12, web).write();
    mesh() + &namespace("shop", labels) + &pods + &service("web", "10.96.0.1") + &crate::impact::shop::mtls("STRICT")
}

fn shop(labels: &str) -> String {
    shop_with(labels, [CAPTURED; 2]) + &agent("ztunnel", true)
}

fn waypoint_gateway(labels: &str, routes: &str, status: &str) -> String {
    format!(
        "---\napiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {{name: way, namespace: shop, labels: {{{labels}}}}}\n\
         spec: {{gatewayClassName: istio-waypoint, listeners: [{{name: mesh, port: 15008, protocol: HBONE, {routes}}}]}}\n\
         status: {status}\n"
    )
}

fn waypoint_pod(is_ready: bool) -> String {
    let labels = "gateway.networking.k8s.io/gateway-name: way, gateway.istio.io/managed: istio.io-mesh-controller";
    TestPod {
        labels,
        container: "{name: istio-proxy, args: [proxy, waypoint]}",
        is_ready,
        ..TestPod::new("way", 13, "")
    }
    .write()
}

fn waypoint() -> String {
    waypoint_gateway("", "", ADDRESS) + &waypoint_pod(true)
}

fn ingress() -> String {
    let container = "{name: istio-proxy, args: [proxy, router], env: [{name: ISTIO_META_ENABLE_HBONE, value: 'true'}]}";
    TestPod { container, ..TestPod::new("ingress", 14, "") }.write()
}

fn at_pods(rule: &str) -> String {
    authorization(&format!("{{selector: {{matchLabels: {{app: web}}}}, rules: [{rule}]}}"))
}

fn only_from(account: &str) -> String {
    at_pods(&format!("{{from: [{{source: {{principals: [cluster.local/ns/shop/sa/{account}]}}}}]}}"))
}

fn only_get() -> String {
    at_pods("{to: [{operation: {methods: [GET]}}]}")
}

fn deny_at_waypoint() -> String {
    authorization("{targetRefs: [{group: '', kind: Service, name: web}], action: DENY, rules: [{}]}")
}

fn run(facts: &str, args: &str) -> Printed {
    run_command(&[("facts", facts.as_bytes())], args)
}

fn explain(facts: &str, from: &str, args: &str) -> Value {
    let printed = run(facts, &format!("explain --facts facts --from shop/{from} {args} --output json"));
    serde_json::from_str(&printed.out).unwrap_or_else(|_| panic!("{printed:?}"))
}

fn verdict(answer: &Value) -> String {
    [&answer["reason"], &answer["cause"]].iter().filter_map(|code| code.as_str()).collect::<Vec<_>>().join("/")
}

#[test]
fn tells_the_states_of_enrolment_apart() {
    let pending = "ambient.istio.io/redirection: pending";
    for (annotations, ztunnel_is_ready, expected, text) in [
        ([CAPTURED; 2], true, "ambient-hbone", "HBONE"),
        ([CAPTURED; 2], false, "ztunnel-not-serving/ztunnel-down", "(istio-system/ztunnel) is not ready"),
        ([CAPTURED, pending], true, "ztunnel-not-serving/enrolment-pending", "Pod shop/web has"),
        ([pending, CAPTURED], true, "ztunnel-not-serving/enrolment-pending", "Pod shop/cart has"),
        (["", CAPTURED], true, "ambient-policy-denied/not-captured", "Pod shop/cart lacks the annotation"),
        ([CAPTURED, ""], true, "passthrough/not-captured", "ztunnel does not get the traffic of shop/web"),
    ] {
        let facts = shop_with(AMBIENT, annotations) + &agent("ztunnel", ztunnel_is_ready) + &agent("cni", true);
        let answer = explain(&facts, "cart", TO_WEB);
        assert_eq!(verdict(&answer), expected, "{answer:#}");
        let all = answer.to_string();
        assert!(all.contains(text) && !all.contains("to the mesh"), "{answer:#}");
    }
}

#[test]
fn a_ztunnel_that_may_only_lack_the_cni_agent_is_a_gap() {
    let facts = shop_with(AMBIENT, [CAPTURED; 2]) + &agent("ztunnel", false) + &agent("cni", false);
    run(&facts, &format!("explain --facts facts --from shop/cart {TO_WEB} --fail-on rejected"))
        .assert(1, &["ambient-hbone", "the call fails if ztunnel does not serve its pods"]);
}

#[test]
fn only_a_real_node_can_lack_its_ztunnel() {
    let elsewhere = agent("ztunnel", true).replace("n1", "n2");
    let facts = shop_with(AMBIENT, [CAPTURED; 2]) + &elsewhere;
    assert_eq!(verdict(&explain(&facts, "cart", TO_WEB)), "ztunnel-not-serving/ztunnel-down");
    let planned = shop(AMBIENT) + &workload("Deployment", "new", "new");
    assert_eq!(verdict(&explain(&planned, "new", TO_WEB)), "ambient-hbone");
}

#[test]
fn ztunnel_logs_no_flag_of_envoy() {
    let answer = explain(&(shop(AMBIENT) + &service("none", "10.96.0.2")), "cart", "--to http://none.shop/");
    assert_eq!((&answer["reason"], &answer["reply"]), (&"no-healthy-upstream".into(), &Value::Null));
}

#[test]
fn a_users_pod_is_no_ztunnel() {
    let lookalike = TestPod { is_ready: false, ..TestPod::new("ztunnel", 1, "") }.write();
    assert_eq!(verdict(&explain(&(shop_with(AMBIENT, [CAPTURED; 2]) + &lookalike), "cart", TO_WEB)), "ambient-hbone");
}

#[test]
fn the_gateway_decides_whether_a_waypoint_is_used() {
    let others = "allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {team: other}}}}";
    for (gateway, is_ready, expected, bypass) in [
        (waypoint_gateway("", "", ADDRESS), true, "authorization-denied", None),
        (waypoint_gateway("istio.io/waypoint-for: all", "", ADDRESS), true, "authorization-denied", None),
        (waypoint_gateway("", "", ADDRESS), false, "no-healthy-upstream/waypoint-not-ready", None),
        (waypoint_gateway("", "", "{}"), false, "ambient-hbone", Some("has never had an address")),
        (waypoint_gateway("", others, ADDRESS), true, "ambient-hbone", Some("`allowedRoutes`")),
        (waypoint_gateway("istio.io/waypoint-for: workload", "", ADDRESS), true, "ambient-hbone", Some("waypoint-for")),
    ] {
        let facts = shop(WITH_WAYPOINT) + &gateway + &waypoint_pod(is_ready) + &deny_at_waypoint();
        let answer = explain(&facts, "cart", TO_WEB);
        assert_eq!(verdict(&answer), expected, "{answer:#}");
        assert_eq!(answer["gaps"].to_string(), "[]");
        assert_eq!(answer["symptom"]["code"].as_str(), bypass.and(Some("waypoint-bypassed")));
        let caveats = answer["caveats"].to_string();
        let is_named = |text| caveats.contains("AuthorizationPolicy shop/web does not apply") && caveats.contains(text);
        assert!(bypass.map_or(!caveats.contains("waypoint"), is_named), "{caveats}");
    }
}

#[test]
fn a_call_to_the_pod_bypasses_the_waypoint_of_its_service() {
    let without_policies = service("web", "10.96.0.2").replace("name: web", "name: any");
    let facts = shop(WITH_WAYPOINT) + &waypoint() + &without_policies;
    let ask = |facts: &str| {
        run(facts, "explain --facts facts --from shop/cart --to http://10.1.0.12:8080/ --fail-on rejected")
    };
    ask(&facts).assert(0, &["ambient-hbone"]);
    ask(&(facts + &deny_at_waypoint())).assert(0, &["waypoint-bypassed", "gets no calls to the address of a pod"]);
}

#[test]
fn says_why_a_policy_cannot_match() {
    let with_scheme = only_from("cart").replace("cluster.local", "spiffe://cluster.local");
    let token = at_pods("{from: [{source: {requestPrincipals: ['*']}}]}");
    let for_gateways = format!("{WITH_WAYPOINT}, istio.io/ingress-use-waypoint: 'true'");
    for (labels, objects, from, expected) in [
        (AMBIENT, only_from("cart"), "cart", "ambient-hbone"),
        (AMBIENT, only_from("other"), "cart", "ambient-policy-denied"),
        (AMBIENT, only_get(), "cart", "ambient-policy-denied/http-rule-at-ztunnel"),
        (AMBIENT, token, "cart", "ambient-policy-denied/http-rule-at-ztunnel"),
        (AMBIENT, with_scheme, "cart", "ambient-policy-denied/principal-with-scheme"),
        (AMBIENT, only_from("cart"), "ingress", "ambient-policy-denied/peer-is-gateway"),
        (WITH_WAYPOINT, waypoint() + &only_from("way"), "cart", "service-vip"),
        (WITH_WAYPOINT, waypoint() + &only_from("cart"), "cart", "ambient-policy-denied/peer-is-waypoint"),
        (
            WITH_WAYPOINT,
            waypoint_gateway("", "", "{}") + &waypoint_pod(false) + &only_from("way"),
            "cart",
            "ambient-policy-denied/waypoint-bypassed",
        ),
        (WITH_WAYPOINT, waypoint() + &only_from("way"), "ingress", "ambient-policy-denied/gateway-skips-waypoint"),
        (&for_gateways, waypoint() + &only_from("way"), "ingress", "service-vip"),
    ] {
        let answer = explain(&(shop(labels) + &ingress() + &objects), from, TO_WEB);
        assert_eq!(verdict(&answer), expected, "{objects}\n{answer:#}");
    }
}

/// Returns the objects that the commands create.
fn created_by(commands: &Value) -> String {
    let texts = commands.as_array().unwrap().iter().filter_map(|command| command.as_str()?.split_once("<<'EOF'\n"));
    texts.flat_map(|(_, text)| ["---\n", text.trim_end().trim_end_matches("EOF")]).collect()
}

#[test]
fn the_fix_keeps_the_restriction() {
    let other = TestPod::new("other", 15, CAPTURED).write();
    for (policy, from, args) in [(only_get(), "cart", "--method POST"), (only_from("cart"), "other", "")] {
        let facts = shop(WITH_WAYPOINT) + &waypoint() + &other + &policy;
        let fixed = facts.clone() + &created_by(&explain(&facts, "cart", TO_WEB)["commands"]);
        assert_eq!(verdict(&explain(&fixed, "cart", TO_WEB)), "service-vip", "{fixed}");
        assert_eq!(verdict(&explain(&fixed, from, &format!("{TO_WEB} {args}"))), "authorization-denied");
        let to_pod = explain(&fixed, from, &format!("--to http://10.1.0.12:8080/ {args}"));
        assert_eq!(to_pod["reason"], "ambient-policy-denied");
    }
}

#[test]
fn the_waypoint_gets_its_policy_before_the_pods_admit_it() {
    let commands = explain(&(shop(AMBIENT) + &only_get()), "cart", TO_WEB)["commands"].to_string();
    let steps = ["istio-waypoint", "condition=Programmed", "targetRefs", "sa/waypoint", "istio.io/use-waypoint"];
    let places = steps.map(|step| commands.find(step).unwrap_or_else(|| panic!("no {step} in {commands}")));
    assert!(places.is_sorted(), "{commands}");
}

#[test]
fn the_pods_stay_closed_if_the_waypoints_policy_is_refused() {
    let answer = explain(&(shop(AMBIENT) + &only_get()), "cart", TO_WEB);
    let commands: Vec<_> = answer["commands"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    for is_refused in [false, true] {
        let kubectl = format!("kubectl() {{ case $1 in get) ! {is_refused};; create) cat;; *) echo \"$*\";; esac; }}");
        let mut shell = std::process::Command::new("sh");
        let output = shell.args(["-c", &format!("{kubectl}\n{}", commands.join("\n"))]).output().unwrap();
        let sent = String::from_utf8(output.stdout).unwrap();
        assert_eq!(["sa/waypoint", "use-waypoint"].map(|step| sent.contains(step)), [!is_refused; 2], "{sent}");
    }
}

#[test]
fn there_is_no_patch_if_the_waypoint_would_admit_more() {
    let by_address = at_pods("{from: [{source: {notIpBlocks: [10.9.0.0/16]}}], to: [{operation: {methods: [GET]}}]}");
    let for_all = waypoint_gateway("istio.io/waypoint-for: all", "", ADDRESS) + &waypoint_pod(true);
    for facts in [shop(AMBIENT) + &by_address, shop(WITH_WAYPOINT) + &for_all + &only_get()] {
        let answer = explain(&facts, "cart", TO_WEB);
        assert_eq!(verdict(&answer), "ambient-policy-denied/http-rule-at-ztunnel");
        assert!(answer["patch"].is_null(), "{answer:#}");
    }
}

#[test]
fn analyze_finds_closed_probes_and_ignored_waypoints() {
    let probed = workload("Deployment", "web", "web")
        .replace("image: app", "image: app, readinessProbe: {httpGet: {port: http}}");
    let policy = |peers: &str| {
        let spec = format!("{{podSelector: {{}}, ingress: [{{ports: [{{port: 15008}}]}}, {peers}]}}");
        object("networking.k8s.io/v1", "NetworkPolicy", "tunnel-only", &spec)
    };
    let analyze = |labels: &str, objects: &str| {
        run(&(namespace("shop", labels) + &probed + &service("web", "10.96.0.1") + objects), "analyze -f facts")
    };
    analyze(AMBIENT, &policy("")).assert(0, &["169.254.7.127", "tunnel-only"]);
    assert!(!analyze(AMBIENT, &policy("{from: [{ipBlock: {cidr: 169.254.7.127/32}}]}")).out.contains("169.254"));
    analyze(AMBIENT, &deny_at_waypoint()).assert(0, &["does not apply, because the Service has no waypoint"]);
    let planned = waypoint_gateway("", "", "{}") + &deny_at_waypoint();
    assert!(!analyze(WITH_WAYPOINT, &planned).out.contains("For calls to"));
}

#[test]
fn a_probe_that_the_policies_do_not_admit_is_in_doubt() {
    let spec = "{podSelector: {}, ingress: [{ports: [{port: 15008}]}]}";
    let facts = shop(AMBIENT) + &object("networking.k8s.io/v1", "NetworkPolicy", "tunnel-only", spec);
    run(&facts, "explain --facts facts --from 169.254.7.127 --to http://10.1.0.12:8080/").assert(0, &["probe-address"]);
}

fn migrate(objects: &str, args: &str) -> Printed {
    let workloads = workload("Deployment", "web", "web") + &workload("Deployment", "cart", "cart");
    let facts =
        mesh() + &namespace("shop", "istio-injection: enabled") + &workloads + &service("web", "10.96.0.1") + objects;
    let call = r#"{"from": "shop/cart", "to": "http://web.shop/"}"#;
    run_command(&[("facts", facts.as_bytes()), ("calls", call.as_bytes())], &format!("impact --facts facts {args}"))
}

#[test]
fn names_what_the_move_from_sidecars_loses() {
    let istio = |kind, spec| object("networking.istio.io/v1", kind, "web", spec);
    let deny = "{action: DENY, rules: [{to: [{operation: {ports: ['8080'], paths: [/admin]}}]}]}";
    for (objects, loss, breaks) in [
        (only_from("cart"), None, 0),
        (only_get(), Some(("denies-all", true)), 1),
        (authorization(deny), Some(("denies-more", false)), 1),
        (
            istio("VirtualService", "{hosts: [web], http: [{timeout: 2s, route: [{destination: {host: web}}]}]}"),
            Some(("stops-applying", true)),
            0,
        ),
        (
            istio("DestinationRule", "{host: web, trafficPolicy: {outlierDetection: {consecutive5xxErrors: 1}}}"),
            Some(("stops-applying", true)),
            0,
        ),
        (istio("Sidecar", "{egress: [{hosts: ['./*']}]}"), Some(("stops-applying", false)), 0),
    ] {
        let printed = migrate(&objects, "--ambient shop --output json");
        let answer: Value = serde_json::from_str(&printed.out).unwrap_or_else(|_| panic!("{printed:?}"));
        let losses = answer["migration"]["losses"].as_array().unwrap_or_else(|| panic!("{printed:?}")).iter();
        let losses: Vec<_> =
            losses.map(|own| (own["effect"].as_str().unwrap(), own["kept_by_waypoint"] == true)).collect();
        assert_eq!(losses, Vec::from_iter(loss), "{answer:#}");
        let printed = migrate(&objects, "--calls calls --ambient shop --allow-gaps facts --output json");
        assert_eq!(printed.out.matches(r#""effect":"breaks""#).count(), breaks, "{printed:?}");
        printed.assert(i32::from(loss.is_some()), &Vec::from_iter(answer["migration"]["losses"][0]["says"].as_str()));
    }
}

#[test]
fn a_move_without_calls_or_agents_is_not_all_clear() {
    migrate("", "--ambient shop --allow-gaps facts").assert(1, &["no-evidence"]);
    migrate("", "--calls calls --ambient shop").assert(1, &["No ztunnel of node"]);
    migrate("", "--ambient shop --socket missing.sock").assert(3, &["missing.sock"]);
    migrate("", "--ambient shoq").assert(2, &["did you mean shop?"]);
}
