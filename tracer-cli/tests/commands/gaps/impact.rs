//! `impact` as a guard: which gaps fail it, and what it must not call safe.

use super::{CALL, impact, istio, shop};
use crate::impact::shop::{Printed, authorization, mtls, namespace, object, run_command, service, workload};
use serde_json::Value;
use std::path::Path;
use std::process::{Command, Stdio};
use tracer_recording::inventory::file::{InventoryLines, read_file, write_file};
use tracer_recording::inventory::{Inventory, SharedInventory};

const TUNNEL: &str = "{host: web, trafficPolicy: {proxyProtocol: {}}}";

fn cart() -> String {
    workload("Deployment", "cart", "cart")
}

fn in_namespace(objects: &str, name: &str) -> String {
    objects.replace("namespace: shop", &format!("namespace: {name}"))
}

/// Runs `impact` on the released recording of the demo. `more` has further facts.
fn on_demo(more: &str, args: &str) -> Printed {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/released/7e8ff8f2");
    let read = |name: &str| std::fs::read(folder.join(name)).unwrap();
    let names = ["inventory", "journal.jsonl", "../cluster.yaml", "additions.yaml", "healthy.yaml"];
    let [inventory, journal, cluster, additions, healthy] = names.map(read);
    let facts = [&cluster[..], &additions, more.as_bytes()].join(&b"\n---\n"[..]);
    let damaged = [&journal[..], b"{\"version\": \n", &journal].concat();
    let files = [("inventory", inventory), ("damaged", damaged), ("facts", facts), ("healthy", healthy)];
    let files: Vec<_> = files.iter().map(|(name, bytes)| (*name, &bytes[..])).collect();
    let source = if args.contains("--journal") { "" } else { "--inventory inventory" };
    run_command(&files, &format!("impact --facts facts {source} {args}"))
}

#[test]
fn each_mode_reassures_only_without_a_gap() {
    let field = in_namespace(&istio("DestinationRule", "etcd", "{host: '*.data.svc.cluster.local', novel: 1}"), "data");
    let permissive = in_namespace(&mtls("PERMISSIVE"), "data").replace("name: default", "name: own");
    let twice = in_namespace(&(authorization("{action: AUDIT}") + &authorization("{action: DENY}")), "istio-system");
    for (args, promise) in [
        ("-f healthy", "no change for 16 connections"),
        ("--strict", "the mesh is STRICT"),
        ("--network-policies data", "and admit the 6 connections seen"),
    ] {
        on_demo("", args).assert(0, &[promise]);
        on_demo("", &format!("{args} -o json")).assert(0, &[r#""gaps":[],"conclusion":"clear""#]);
        let doubtful = on_demo(&twice, args);
        doubtful.assert(1, &["gap (duplicate): AuthorizationPolicy istio-system/web", "the answer has 1 gap"]);
        assert!(!doubtful.out.contains(promise), "{}", doubtful.out);
        let allowed = on_demo(&twice, &format!("{args} --allow-gaps duplicate -o json"));
        allowed.assert(0, &[r#""conclusion":"incomplete""#]);
        on_demo("", &format!("{args} --journal damaged --fail-on breaks")).assert(1, &["gap (lines-skipped)"]);
    }
    on_demo(&field, "--network-policies data").assert(1, &["gap (unknown-field)", "may break some"]);
    on_demo(&(field + &permissive), "--strict").assert(1, &["gap (unknown-field)"]);
}

#[test]
fn a_workload_past_its_budget_is_a_gap_for_its_namespace_and_survives_a_restart() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/released/7e8ff8f2");
    let facts = ["../cluster.yaml", "additions.yaml"]
        .map(|name| std::fs::read(folder.join(name)).unwrap())
        .join(&b"\n---\n"[..]);
    for (namespace, status) in [("data", 1), ("monitoring", 0)] {
        let saved = tempfile::tempdir().unwrap();
        let (mut from, to) = (folder.join("inventory"), saved.path().join("inventory"));
        // Each of two daemons reads the file, and adds counts.
        for _ in 0..2 {
            let mut inventory = Inventory::new(1000, jiff::Timestamp::MAX);
            let header = read_file(&from, &mut inventory).unwrap();
            inventory.resume(header.since, 0, header.until);
            let shed = serde_json::json!({"ip": "10.244.1.9", "namespace": namespace, "pod": "job-0", "workload": "job", "since": header.until,
                "until": header.until, "connects": 70, "accepts": 0, "failed_connects": 5, "error_answers": 0, "other_failures": 0, "unread": 0});
            inventory.add_shedding(serde_json::from_value(shed).unwrap());
            write_file(&to, InventoryLines::new(&SharedInventory::new(inventory), header.node, header.until)).unwrap();
            from.clone_from(&to);
        }
        let inventory = std::fs::read(&to).unwrap();
        let files = [("facts", &facts[..]), ("inventory", &inventory[..])];
        let printed = run_command(&files, "impact --facts facts --inventory inventory --network-policies data -o json");
        printed
            .assert(status, if status == 1 { &["over-budget", "data/job", "140 connects"] } else { &[r#""gaps":[]"#] });
        assert!(!printed.out.contains("failures-sampled"), "{}", printed.out);
    }
}

#[test]
fn a_record_that_cannot_be_simulated_is_a_gap_where_the_change_applies() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/released");
    let [journal, facts] =
        ["journal.jsonl", "cluster.yaml"].map(|name| std::fs::read_to_string(folder.join(name)).unwrap());
    let mut records = journal.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let is_model = |own: &Value| {
        own["security"] == "mutual-tls" && own["server"]["namespace"] == "shop" && own["client"]["namespace"] == "shop"
    };
    let mut record = records.find(is_model).unwrap();
    record.as_object_mut().unwrap().remove("first_bytes").unwrap();
    for (client, changed, status) in [("remote", "shop", 1), ("remote", "data", 0), ("", "shop", 0)] {
        let mut record = record.clone();
        if !client.is_empty() {
            record["client"]["workload"] = client.into();
        }
        let (journal, change) =
            (format!("{journal}{record}\n"), in_namespace(&authorization("{rules: [{}]}"), changed));
        let files = [("journal", journal.as_bytes()), ("facts", facts.as_bytes()), ("change", change.as_bytes())];
        let text = if status == 1 { "gap (first-bytes): calls of shop/remote" } else { "no change for" };
        run_command(&files, "impact --journal journal --facts facts -f change").assert(status, &[text]);
    }
}

#[test]
fn proposes_policies_for_each_namespace() {
    let answers = on_demo("", "--network-policies data --network-policies shop -o json").out;
    let namespaces: Vec<Value> =
        answers.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()["namespace"].clone()).collect();
    assert_eq!(namespaces, ["data", "shop"]);
}

#[test]
fn fail_on_breaks_accepts_unknown_effects_but_no_incomplete_question() {
    let release = object("helm.toolkit.fluxcd.io/v2", "HelmRelease", "web", "{}");
    for (change, code, status) in [
        (istio("DestinationRule", "web", TUNNEL), "unsimulated-field", 0),
        (release, "wrapped", 0),
        (mtls("STRICT") + &mtls("PERMISSIVE"), "duplicate", 1),
        (in_namespace(&mtls("STRICT"), "shpo"), "unknown-name", 1),
    ] {
        let gap = format!("gap ({code})");
        impact(&shop(), &change, "").assert(1, &["unknown", &format!("[{gap}]"), &format!("{gap}: ")]);
        impact(&shop(), &change, "--fail-on breaks").assert(status, &[&gap]);
        impact(&shop(), &change, &format!("--allow-gaps {code} -o json")).assert(0, &[r#""conclusion":"incomplete""#]);
    }
}

#[test]
fn an_allowed_gap_hides_no_other_finding() {
    let rule = istio("DestinationRule", "web", TUNNEL);
    let moved = service("web", "10.96.0.7").replace("targetPort: http", "targetPort: 8081");
    impact(&shop(), &(rule.clone() + &moved), "--allow-gaps unsimulated-field").assert(1, &["gap (server)"]);
    let plaintext = rule.replace("proxyProtocol", "tls: {mode: DISABLE}, proxyProtocol") + &mtls("PERMISSIVE");
    impact(&shop(), &plaintext, "--allow-gaps unsimulated-field").assert(0, &[]);
    impact(&shop(), &plaintext, "--allow-gaps unsimulated-field --fail-on unknown,decrypts").assert(1, &[]);
}

#[test]
fn every_file_of_calls_counts() {
    let (facts, change, other) =
        (shop(), service("web", "10.96.0.7").replace("80,", "81,"), CALL.replace("web", "stock"));
    let files = [("facts", &*facts), ("change", &change), ("bad", CALL), ("good", &other), ("empty", ""), ("odd", "{")];
    for (calls, status, text) in [
        ("good --calls good", 0, "none"),
        ("bad --calls good", 1, "breaks"),
        ("good bad", 1, "breaks"),
        ("empty --calls good", 1, "gap (no-evidence): empty has no call"),
        ("odd --calls good", 2, "odd: cannot answer"),
    ] {
        let files = files.map(|(name, text)| (name, text.as_bytes()));
        run_command(&files, &format!("impact --facts facts -f change --calls {calls}")).assert(status, &[text]);
    }
}

#[test]
fn a_closed_pipe_does_not_change_the_status() {
    let folder = tempfile::tempdir().unwrap();
    let misspelt = shop().replace("mtls:", "mTLS:");
    for (name, text) in
        [("shop", shop()), ("misspelt", misspelt), ("deny", authorization("{}")), ("calls", CALL.into())]
    {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let tapes = Path::new(env!("CARGO_MANIFEST_DIR")).join("../testing/data/released/7e8ff8f2");
    for tape in ["format-4.tape", "permissive.tape"] {
        std::fs::copy(tapes.join(tape), folder.path().join(tape)).unwrap();
    }
    for (args, status) in [
        ("impact --facts shop --calls calls -f shop", 0),
        ("impact --facts shop --calls calls -f deny", 1),
        ("impact --tape format-4.tape -f deny", 1),
        ("impact --tape format-4.tape --strict", 0),
        ("impact --tape permissive.tape --strict", 1),
        ("impact --tape format-4.tape --network-policies data", 0),
        ("analyze -f shop", 0),
        ("analyze -f misspelt", 1),
    ] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_mesh-tracer"));
        let ended = command.args(args.split(' ')).current_dir(&folder).stdout(writer).stderr(Stdio::null()).status();
        assert_eq!(ended.unwrap().code(), Some(status), "{args}");
    }
}

#[test]
fn istiod_must_stay_while_proxies_use_it() {
    let istiod = |name: &str| {
        let deployment =
            workload("Deployment", name, "istiod").replace("name: app, image: app", "name: discovery, image: pilot");
        let service =
            object("v1", "Service", name, "{selector: {app: istiod}, ports: [{name: https-dns, port: 15012}]}");
        let deployment = deployment.replace("{labels: {", "{labels: {sidecar.istio.io/inject: 'false', ");
        [deployment, service].map(|object| in_namespace(&object, "istio-system"))
    };
    let ([deployment, service], unused) = (istiod("istiod"), istiod("istiod-green").concat());
    let green = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: istio-green, namespace: istio-system}, data: {mesh: '{}'}}\n";
    let facts = [&shop(), &deployment, &service, &unused, green].concat();
    let harmless = namespace("other", "");
    for (change, args) in [
        (harmless.clone(), "--delete deploy/istiod"),
        (harmless.clone(), "--delete svc/istiod"),
        (harmless.clone(), "--delete ns/istio-system"),
        (deployment.replace("replicas: 2", "replicas: 0"), ""),
        (service.replace("15012", "15010"), ""),
        (service.replace("app: istiod", "app: pilot"), ""),
    ] {
        let args = format!("{args} -n istio-system --fail-on breaks --allow-gaps lifeline,mesh-config");
        impact(&facts, &change, &args).assert(1, &["cut off from istiod: shop/cart, shop/stock, shop/web"]);
    }
    impact(&shop(), &harmless, "--delete svc istio-system/istiod").assert(1, &["cut off from istiod"]);
    impact(&facts, &harmless, "--delete deploy istio-system/istiod-green").assert(0, &["none"]);
    impact(&facts, &(deployment + &service), "").assert(0, &["none"]);
}

#[test]
fn a_policy_of_a_network_plugin_may_need_any_label() {
    let policy = object("cilium.io/v2", "CiliumNetworkPolicy", "web", "{endpointSelector: {matchLabels: {app: web}}}");
    let labelled = |workload: String| workload.replace("{labels: {", "{labels: {tier: a, ");
    for change in [
        labelled(cart()),
        labelled(workload("Deployment", "web", "web")),
        cart().replace("serviceAccountName: cart", "serviceAccountName: other"),
        namespace("shop", "istio-injection: enabled, team: a"),
        workload("Deployment", "web", "web").replace("8080", "9090"),
    ] {
        impact(&(shop() + &policy), &change, "").assert(1, &["unknown", "gap (network-policy)", "CiliumNetworkPolicy"]);
        impact(&shop(), &change, "").assert(0, &[]);
    }
    let unrelated = labelled(workload("Deployment", "stock", "stock")) + &cart().replace("image: app", "image: new");
    impact(&(shop() + &policy), &unrelated, "").assert(0, &["none"]);
}

#[test]
fn pods_ask_the_dns_cache_of_their_node() {
    let server = |name: &str, host_network: bool| {
        let metadata = format!("{{name: {name}, namespace: kube-system, labels: {{k8s-app: {name}}}}}");
        let (spec, last) = (format!("{{hostNetwork: {host_network}, containers: [{{name: dns}}]}}"), name.len());
        format!(
            "---\n{{apiVersion: v1, kind: Pod, metadata: {metadata}, spec: {spec}, status: {{podIP: 10.0.0.{last}}}}}\n"
        )
    };
    let without_cache = shop() + &server("kube-dns", false);
    let with_cache = without_cache.clone() + &server("node-local-dns", true);
    let policy = |peer: &str| {
        let rules =
            format!("[{{to: [{{podSelector: {{}}}}]}}, {{to: [{peer}], ports: [{{port: 53, protocol: UDP}}]}}]");
        object(
            "networking.k8s.io/v1",
            "NetworkPolicy",
            "dns",
            &format!("{{podSelector: {{}}, policyTypes: [Egress], egress: {rules}}}"),
        )
    };
    for address in ["169.254.20.10", "169.254.25.10"] {
        let change = policy(&format!("{{ipBlock: {{cidr: {address}/32}}}}"));
        impact(&with_cache, &change, "").assert(0, &["none"]);
        impact(&without_cache, &change, "").assert(1, &["breaks", "cut off from the cluster's DNS"]);
    }
    impact(&with_cache, &policy("{ipBlock: {cidr: 192.0.2.1/32}}"), "").assert(1, &["breaks"]);
    impact(&with_cache, &policy("{namespaceSelector: {}}"), "").assert(1, &["gap (lifeline)", "NodeLocal DNSCache"]);
    impact(&without_cache, &policy("{namespaceSelector: {}}"), "").assert(0, &["none"]);
    for (peer, status, text) in [("podSelector", 1, "cut off from the cluster's DNS"), ("namespaceSelector", 0, "none")]
    {
        let spec = format!("{{podSelector: {{}}, ingress: [{{from: [{{{peer}: {{}}}}]}}]}}");
        let of_servers = object("networking.k8s.io/v1", "NetworkPolicy", "in", &spec).replace("shop", "kube-system");
        impact(&without_cache, &of_servers, "").assert(status, &[text]);
    }
}

#[test]
fn a_call_ends_at_the_default_endpoint_of_a_sidecar() {
    let sidecar = |endpoint: &str| {
        let listener = format!("{{port: {{number: 8080, name: http, protocol: HTTP}}, defaultEndpoint: '{endpoint}'}}");
        istio("Sidecar", "web", &format!("{{workloadSelector: {{labels: {{app: web}}}}, ingress: [{listener}]}}"))
    };
    impact(&shop(), &sidecar("127.0.0.1:8080"), "").assert(0, &["none"]);
    impact(&shop(), &sidecar("[::1]:9999"), "").assert(1, &["unknown", "port 9999 of shop/web"]);
    impact(&shop(), &sidecar("unix:///run/web"), "").assert(1, &["unknown", "unix:///run/web of shop/web"]);
    let forwarding = shop() + &sidecar("0.0.0.0:9999");
    impact(&forwarding, &sidecar("0.0.0.0:9998"), "").assert(1, &["port 9998 of shop/web"]);
    impact(&forwarding, &cart(), "").assert(0, &["none"]);
}

#[test]
fn a_port_that_is_renamed_to_http_breaks_grpc() {
    let renamed = service("web", "10.96.0.7");
    let facts = shop().replace(&renamed, &renamed.replace("name: http", "name: grpc"));
    for (send, text) in [("grpc", "breaks"), ("http2", "which breaks gRPC")] {
        let call = format!(r#"{{"from": "shop/deploy/cart", "to": "web.shop:80", "send": "{send}"}}"#);
        let files = [("facts", facts.as_bytes()), ("change", renamed.as_bytes()), ("calls", call.as_bytes())];
        run_command(&files, "impact --facts facts --calls calls -f change").assert(1, &[text]);
    }
}
