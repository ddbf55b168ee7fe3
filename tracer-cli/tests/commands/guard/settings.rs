//! Settings that are understood and no gaps, the releases of Istio, and misspelt kinds.

mod filters;
mod operator;
mod releases;

use super::{GuardRun, run};

const GATEWAY_API: &str = "gateway.networking.k8s.io/v1";
const NETWORKING: &str = "networking.istio.io/v1";
const SECURITY: &str = "security.istio.io/v1";
const SIDECARS: &str = "istio-injection: enabled";
const AMBIENT: &str = "istio.io/dataplane-mode: ambient";
const BY_WAYPOINT: &str = "istio.io/dataplane-mode: ambient, istio.io/use-waypoint: waypoint";
const TO_WEB: &str = "--from shop/cart --to http://web.store/";
const TO_EDGE: &str = "--to http://shop.example.com/";

/// Writes an object. `key` is `namespace/name`, which further fields of the metadata can follow.
fn object(api_version: &str, kind: &str, key: &str, spec: &str) -> String {
    let (namespace, name) = key.split_once('/').unwrap();
    format!(
        "---\napiVersion: {api_version}\nkind: {kind}\nmetadata: {{namespace: {namespace}, name: {name}}}\nspec: {{{spec}}}\n"
    )
}

fn workload(key: &str, app: &str, container: &str) -> String {
    let template = format!("metadata: {{labels: {{app: {app}}}}}, spec: {{containers: [{{{container}}}]}}");
    object(
        "apps/v1",
        "Deployment",
        key,
        &format!("selector: {{matchLabels: {{app: {app}}}}}, template: {{{template}}}"),
    )
}

/// Writes a STRICT mesh. `release` is a tag, which a space and `VARIABLE=value` can follow.
fn istio(release: &str, settings: &str) -> String {
    let (tag, variable) = release.split_once(' ').unwrap_or((release, "A=b"));
    let (name, value) = variable.split_once('=').unwrap();
    let container = format!("name: discovery, image: 'pilot:{tag}', env: [{{name: {name}, value: '{value}'}}]");
    [
        config_map("istio", &format!("mesh: '{{{settings}}}'")),
        config_map("istio-sidecar-injector", "values: '{}', config: 'policy: enabled'"),
        workload("istio-system/istiod", "istiod", &container),
        object(SECURITY, "PeerAuthentication", "istio-system/default", "mtls: {mode: STRICT}"),
    ]
    .concat()
}

fn config_map(name: &str, data: &str) -> String {
    object("v1", "ConfigMap", &format!("istio-system/{name}"), data).replace("spec:", "data:")
}

/// Writes the client `shop/cart` and the server `store/web`, in namespaces with these labels.
fn apps(labels: &str) -> String {
    let namespace = |name, labels| {
        format!("---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}, labels: {{{labels}}}}}}}\n")
    };
    let ports = "selector: {app: web}, ports: [{name: http, port: 80}, {name: tcp, port: 70}, {name: any, port: 90}]";
    [
        namespace("shop", labels.split(',').next().unwrap()),
        namespace("store", labels),
        workload("shop/cart", "cart", "name: app, image: cart, env: [{name: WEB_URL, value: 'http://web.store:80/'}]"),
        workload("store/web", "web", "name: app, image: web"),
        object("v1", "Service", "store/web", ports),
        if labels == BY_WAYPOINT { waypoint() } else { String::new() },
    ]
    .concat()
}

fn waypoint() -> String {
    let spec = "gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]";
    object(GATEWAY_API, "Gateway", "store/waypoint", spec)
}

/// Writes a gateway of a namespace, with a route to `store/web`.
fn edge(namespace: &str) -> String {
    let listeners = "{name: http, port: 80, protocol: HTTP}, {name: tcp, port: 70, protocol: TCP}, \
                     {name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}}";
    let spec = format!("gatewayClassName: istio, listeners: [{listeners}]");
    object(GATEWAY_API, "Gateway", &format!("{namespace}/edge"), &spec) + &edge_route("HTTPRoute", namespace, 80)
}

fn edge_route(kind: &str, namespace: &str, port: u16) -> String {
    let hosts = if kind == "TCPRoute" { "" } else { "hostnames: [shop.example.com]," };
    let rules = format!("rules: [{{backendRefs: [{{name: web, namespace: store, port: {port}}}]}}]");
    object(GATEWAY_API, kind, &format!("{namespace}/web"), &format!("parentRefs: [{{name: edge}}], {hosts} {rules}"))
}

fn explain(facts: &[&str], question: &str) -> GuardRun {
    let args = format!("explain --facts mesh.yaml --fail-on rejected {question}");
    run(&[("mesh.yaml", &facts.concat())], &args.split(' ').collect::<Vec<_>>())
}

fn analyze(manifests: &[&str]) -> GuardRun {
    run(&[("app.yaml", &manifests.concat())], &["analyze", "-f", "app.yaml"])
}

#[test]
fn a_sidecar_closes_calls_to_its_inbound_port() {
    let facts = istio("1.31.0", "").replace("STRICT", "PERMISSIVE") + &apps(SIDECARS);
    let call = |port| explain(&[&facts], &format!("--from shop/cart --to store/web:{port} --send tcp"));
    call(15006).expect(1, &["blackhole", "BlackHoleCluster"], &["delivered to"]);
    call(15007).expect(0, &["delivered to"], &[]);
}

#[test]
fn knows_the_values_that_the_profiles_give_to_the_injector() {
    let with = |values: &str| {
        let mesh =
            istio("1.31.0", "").replace("values: '{}'", &format!(r#"values: '{{"pilot": {{"cni": {{{values}}}}}}}'"#));
        analyze(&[&mesh, &apps(SIDECARS)])
    };
    with(r#""ambient": {"enabled": true}, "cniBinDir": "/a", "resources": {}, "resourceQuotas": {}"#).expect(
        0,
        &[],
        &[],
    );
    with(r#""novelty": true"#).expect(1, &["values.pilot.cni.novelty"], &[]);
}

#[test]
fn trusted_proxies_matter_only_if_a_forwarded_header_can_decide() {
    let mesh =
        istio("1.31.0", "defaultConfig: {gatewayTopology: {numTrustedProxies: 2}}") + &apps(SIDECARS) + &edge("store");
    let target = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: edge}]";
    let spec = format!("{target}, action: DENY, rules: [{{from: [{{source: {{remoteIpBlocks: [192.0.2.0/24]}}}}]}}]");
    explain(&[&mesh], TO_EDGE).expect(0, &[], &["numTrustedProxies"]);
    explain(&[&mesh], &format!("{TO_EDGE} -H X-Forwarded-Proto:https")).expect(1, &["numTrustedProxies"], &[]);
    explain(&[&mesh, &object(SECURITY, "AuthorizationPolicy", "store/closed", &spec)], TO_EDGE).expect(
        1,
        &["numTrustedProxies"],
        &[],
    );
}

#[test]
fn a_manifest_keeps_the_status_of_a_running_waypoint() {
    let running = waypoint().replace("name: waypoint", "name: waypoint, uid: a")
        + "status: {addresses: [{type: IPAddress, value: 10.96.0.9}]}\n"
        + &object(
            "v1",
            "Pod",
            "store/waypoint-0, uid: b, labels: {gateway.networking.k8s.io/gateway-name: waypoint, \
             gateway.istio.io/managed: istio.io-mesh-controller}",
            "serviceAccountName: waypoint, containers: [{name: istio-proxy, args: [proxy, waypoint]}]",
        )
        + "status: {phase: Running, podIP: 10.1.0.9, conditions: [{type: Ready, status: 'True'}]}\n";
    let old = apps(BY_WAYPOINT);
    let mesh = istio("1.31.0", "") + &old.replace(&waypoint(), &running);
    let closed = "targetRefs: [{kind: Service, group: '', name: web}], rules: [{from: [{source: {namespaces: [a]}}]}]";
    let new = old.clone() + &object(SECURITY, "AuthorizationPolicy", "store/closed", closed);
    let files = [("mesh.yaml", &*mesh), ("old.yaml", &old), ("new.yaml", &new)];
    for command in [&["analyze"][..], &["impact", "--base", "old.yaml"]] {
        let check = |file| run(&files, &[command, &["--facts", "mesh.yaml", "-f", file]].concat());
        check("old.yaml").expect(0, &[], &["never had an address"]);
        check("new.yaml").expect(1, &["authorization-denied"], &["never had an address"]);
    }
}

#[test]
fn a_manifest_keeps_the_status_of_a_backend_policy_until_its_authority_changes() {
    let validation = "hostname: example.com, caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]";
    let spec = format!("targetRefs: [{{group: '', kind: Service, name: web}}], validation: {{{validation}}}");
    let policy = object(GATEWAY_API, "BackendTLSPolicy", "store/web", &spec);
    let status = "status: {ancestors: [{conditions: [{type: ResolvedRefs, status: 'False', reason: InvalidCACertificateRef}]}]}\n";
    let site = apps("").replace("name: http,", "name: https, targetPort: 443,") + &edge("store");
    let mesh = istio("1.31.0", "") + &site + &policy + status;
    let authority =
        "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: ca, namespace: store}, data: {ca.crt: a}}\n";
    for (name, more, is_broken) in [("name: ca", "", true), ("name: other", "", false), ("name: ca", authority, false)]
    {
        let app = site.clone() + &policy.replace("name: ca", name) + more;
        let answer =
            run(&[("mesh.yaml", &mesh), ("app.yaml", &app)], &["analyze", "--facts", "mesh.yaml", "-f", "app.yaml"]);
        assert_eq!(answer.stdout.contains("authority-missing"), is_broken, "{answer:?}");
    }
}

#[test]
fn a_listener_set_without_its_gateway_is_judged_like_a_route_without_one() {
    let spec = "parentRef: {name: shared, namespace: edge}, listeners: [{name: a, port: 80, protocol: HTTP}]";
    let set = object(GATEWAY_API, "ListenerSet", "store/more", spec)
        + &edge_route("HTTPRoute", "store", 80).replace("[{name: edge}]", "[{kind: ListenerSet, name: more}]");
    let other = edge("shop").replace(&edge_route("HTTPRoute", "shop", 80), "");
    let (mesh, says) = (istio("1.31.0", "") + &apps(SIDECARS) + &other, "Gateway edge/shared");
    analyze(&[&mesh, &set]).expect(1, &["calls through gateways are not checked", says], &["error"]);
    let files = [("mesh.yaml", &*mesh), ("app.yaml", &set)];
    run(&files, &["analyze", "--facts", "mesh.yaml", "-f", "app.yaml"]).expect(
        1,
        &["error", says],
        &["are not checked"],
    );
}

#[test]
fn reports_a_kind_that_is_nearly_a_known_one() {
    let mesh = istio("1.31.0", "") + &apps(SIDECARS);
    for (api_version, kind, fix) in [
        ("v1", "Ｓｅｒｖｉｃｅ", "write Service"),
        ("ｓｅｃｕｒｉｔｙ．ｉｓｔｉｏ．ｉｏ／ｖ１", "AuthorizationPolicy", "write apiVersion: security.istio.io/v1"),
        ("SECURITY.ISTIO.IO/V1", "AUTHORIZATIONPOLICY", "write AuthorizationPolicy"),
        ("security.isito.io/v1", "AuthorisationPolicy", "write AuthorizationPolicy"),
        ("networking.k8s.io/v1", "NetworkPolicies", "write NetworkPolicy"),
        ("cilium.io/v2", "CiliumNetworkPolcy", "write CiliumNetworkPolicy"),
        ("argoproj.io/v1alpha1", "rollout", "write Rollout"),
        ("v1", "Ѕеrvісе", "use only ASCII"),
    ] {
        let wrong = object(api_version, kind, "store/a", "");
        analyze(&[&mesh, &wrong]).expect(1, &[fix], &[]);
        explain(&[&mesh, &wrong], TO_WEB).expect(1, &[fix], &[]);
        let dumped =
            serde_json::json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": "a", "uid": "a"}});
        explain(&[&mesh, "---\n", &dumped.to_string()], TO_WEB).expect(1, &[fix], &[]);
        let files = [("old.yaml", &*mesh), ("new.yaml", &(mesh.clone() + &wrong))];
        run(&files, &["impact", "--base", "old.yaml", "-f", "new.yaml"]).expect(1, &[fix], &[]);
    }
}

#[test]
fn takes_no_kind_of_another_project_for_a_mistake() {
    let kinds = [
        ("serving.knative.dev/v1", "Service"),
        ("azmonitoring.coreos.com/v1", "ServiceMonitor"),
        ("gateway.networking.x-k8s.io/v1alpha1", "XListenerSet"),
        ("gateway.networking.k8s.io/v1alpha2", "BackendLBPolicy"),
        ("gateway.solo.io/v1", "VirtualService"),
        ("config.openshift.io/v1", "Ingress"),
        ("rbac.authorization.k8s.io/v1", "Role"),
        ("storage.k8s.io/v1", "CSINode"),
    ];
    let others = kinds.map(|(api_version, kind)| object(api_version, kind, "elsewhere/a", "")).concat();
    explain(&[&istio("1.31.0", ""), &apps(SIDECARS), &others], TO_WEB).expect(0, &[], &["; write"]);
}
