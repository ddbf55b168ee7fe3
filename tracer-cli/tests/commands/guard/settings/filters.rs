//! EnvoyFilters that cannot change an outcome, and login services.

use super::*;

const MANAGER: &str = "'@type': a/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager";
const MUTATION: &str = "'@type': a/envoy.extensions.filters.http.header_mutation.v3.HeaderMutation";
const AT_WEB: &str = "selector: {matchLabels: {app: web}}";
const AT_EDGE: &str = "targetRefs: [{kind: Gateway, group: gateway.networking.k8s.io, name: edge}]";
const AT_WAYPOINT: &str = "targetRefs: [{kind: Service, group: '', name: web}]";
const TOKEN: &str = "from: [{source: {requestPrincipals: ['*']}}]";
const USER: &str = "when: [{key: 'request.headers[X-User]', values: ['*']}]";

/// `patch` has `applyTo`, the operation, and perhaps the filter that it matches.
fn filter(at: &str, patch: &str, value: &str) -> String {
    let mut words = patch.split(' ');
    let [apply_to, operation, neighbour] = std::array::from_fn(|_| words.next().unwrap_or_default());
    let at = at.replace("selector: {matchLabels", "workloadSelector: {labels");
    let matched = format!("listener: {{filterChain: {{filter: {{subFilter: {{name: '{neighbour}'}}}}}}}}");
    let patch =
        format!("applyTo: {apply_to}, match: {{{matched}}}, patch: {{operation: {operation}, value: {{{value}}}}}");
    object("networking.istio.io/v1alpha3", "EnvoyFilter", "store/patch", &format!("{at}, configPatches: [{{{patch}}}]"))
}

fn typed(kind: &str, fields: &str) -> String {
    format!("name: a, typed_config: {{{fields}, {kind}}}")
}

#[test]
fn only_a_filter_that_can_change_the_outcome_is_a_gap() {
    let stats =
        typed("'@type': a/udpa.type.v1.TypedStruct", "value: {metrics: [{name: a}]}, type_url: a/stats.PluginConfig");
    for (patch, value, is_gap) in [
        ("NETWORK_FILTER MERGE", &*typed(MANAGER, "access_log: [{name: a}], tracing: {verbose: true}"), false),
        ("NETWORK_FILTER MERGE", &typed(MANAGER, "serverHeaderTransformation: PASS_THROUGH"), false),
        ("NETWORK_FILTER MERGE", &typed(MANAGER, "access_log: [], max_request_headers_kb: 1"), true),
        ("NETWORK_FILTER REPLACE", &typed(MANAGER, "access_log: []"), true),
        ("NETWORK_FILTER INSERT_FIRST", &typed(MANAGER, "stat_prefix: a"), true),
        ("VIRTUAL_HOST MERGE", "response_headers_to_add: [{header: {key: x-a, value: b}, append: false}]", false),
        ("VIRTUAL_HOST MERGE", "response_headers_to_add: [{header: {key: Content-Length, value: '0'}}]", true),
        ("VIRTUAL_HOST MERGE", "request_headers_to_remove: [authorization]", true),
        ("VIRTUAL_HOST REMOVE", "", true),
        ("CLUSTER MERGE", "track_cluster_stats: {timeout_budgets: true}", false),
        ("CLUSTER MERGE", "name: other", true),
        ("HTTP_FILTER INSERT_BEFORE envoy.filters.http.router", &stats, false),
        ("HTTP_FILTER INSERT_AFTER envoy.filters.http.router", &stats, true),
        ("HTTP_FILTER INSERT_FIRST", &typed(MUTATION, "mutations: {response_mutations: [{remove: a}]}"), false),
        ("NETWORK_FILTER INSERT_FIRST", &typed(MUTATION, "mutations: {response_mutations: [{remove: a}]}"), true),
        ("NETWORK_FILTER INSERT_FIRST", &stats, false),
        ("HTTP_FILTER INSERT_FIRST", &typed(MUTATION, "mutations: {request_mutations: [{remove: a}]}"), true),
        ("HTTP_FILTER INSERT_FIRST", &typed("'@type': a/v3.Compressor", "compressor_library: {name: gzip}"), false),
        ("HTTP_FILTER INSERT_FIRST", &typed("'@type': a/v3.Compressor", "request_direction_config: {}"), true),
        ("HTTP_FILTER INSERT_FIRST", "name: istio.stats, typed_config: {'@type': a/v3.Wasm, config: {}}", false),
        ("HTTP_FILTER INSERT_FIRST", "name: istio.stats, typed_config: {'@type': a/v3.Lua}", true),
        ("HTTP_FILTER INSERT_FIRST", &typed("'@type': a/v3.Wasm", "config: {}"), true),
        ("HTTP_FILTER INSERT_FIRST", &typed("'@type': a/v3.LocalRateLimit", "stat_prefix: a"), true),
        ("HTTP_FILTER INSERT_FIRST", &typed("'@type': a/v3.Lua", "inline_code: a"), true),
    ] {
        for (labels, at) in [(SIDECARS, AT_WEB), (BY_WAYPOINT, AT_WAYPOINT)] {
            let answer = explain(&[&istio("1.31.0", ""), &apps(labels), &filter(at, patch, value)], TO_WEB);
            let found = (answer.status == 1, answer.stdout.contains("EnvoyFilter store/patch"));
            assert_eq!(found, (is_gap, is_gap), "{patch} {value}\n{}{}", answer.stdout, answer.stderr);
        }
    }
}

#[test]
fn a_change_of_a_filter_passes_if_both_versions_are_passive() {
    let [log, limit] = ["access_log: []", "max_request_headers_kb: 1"]
        .map(|field| filter(AT_WEB, "NETWORK_FILTER MERGE", &typed(MANAGER, field)));
    for (old, new, is_gap) in [("", &*log, false), (&log, &limit, true), (&limit, &log, true)] {
        let [old, all] = [old, new].map(|filter| istio("1.31.0", "") + &apps(SIDECARS) + filter);
        let files = [("old.yaml", &*old), ("all.yaml", &all), ("new.yaml", new), ("flows.jsonl", "")];
        run(&files, &["impact", "--base", "old.yaml", "-f", "all.yaml"]).expect(is_gap.into(), &[], &[]);
        let answer = run(&files, &["impact", "--facts", "old.yaml", "-f", "new.yaml", "--journal", "flows.jsonl"]);
        assert_eq!(answer.stdout.contains("the effect of EnvoyFilter"), is_gap, "{answer:?}");
    }
}

fn demand(at: &str, rule: &str) -> String {
    let tokens = format!("{at}, jwtRules: [{{issuer: a, jwksUri: 'https://example.com/keys'}}]");
    object(SECURITY, "RequestAuthentication", "store/tokens", &tokens)
        + &object(SECURITY, "AuthorizationPolicy", "store/users", &format!("{at}, rules: [{{{rule}}}]"))
}

/// The labels of the namespaces, the proxy of the login service, the proxy of the policy, and the question.
const PLACES: [(&str, &str, &str, &str); 4] = [
    (SIDECARS, AT_WEB, AT_WEB, TO_WEB),
    (SIDECARS, AT_EDGE, AT_EDGE, TO_EDGE),
    (SIDECARS, AT_EDGE, AT_WEB, TO_EDGE),
    (BY_WAYPOINT, AT_WAYPOINT, AT_WAYPOINT, TO_WEB),
];

#[track_caller]
fn expect_denial(answer: &GuardRun, is_sure: bool) {
    let (sure, open) = (["its policies deny the call"], ["may deny the call: that depends"]);
    if is_sure { answer.expect(1, &sure, &open) } else { answer.expect(1, &open, &sure) }
}

#[test]
fn a_custom_policy_opens_the_denials_that_its_headers_can_prevent() {
    for (labels, login_at, policy_at, question) in PLACES {
        for (provider, rule, path, is_sure) in [
            ("Http: {headersToUpstreamOnAllow: [Authorization],", TOKEN, "", false),
            ("Http: {headersToUpstreamOnAllow: [x-*],", TOKEN, "", true),
            ("Http: {headersToUpstreamOnAllow: [x-*],", USER, "", false),
            ("Grpc: {", TOKEN, "", false),
            ("Grpc: {", TOKEN, "public", true),
            ("Grpc: {", "to: [{operation: {methods: [PUT]}}]", "", true),
        ] {
            let provider =
                format!("name: login, envoyExtAuthz{provider} service: web.store.svc.cluster.local, port: 80}}");
            let mesh = istio("1.31.0", &format!("extensionProviders: [{{{provider}}}]"));
            let custom = "action: CUSTOM, provider: {name: login}, rules: [{to: [{operation: {notPaths: [/public]}}]}]";
            let login = object(SECURITY, "AuthorizationPolicy", "store/login", &format!("{login_at}, {custom}"));
            let facts = [&*mesh, &apps(labels), &edge("store"), &login, &demand(policy_at, rule)];
            expect_denial(&explain(&facts, &format!("{question}{path}")), is_sure);
        }
    }
}

#[test]
fn a_login_filter_opens_the_denials_of_later_policies() {
    for (labels, login_at, policy_at, question) in PLACES {
        for (place, kind, is_sure) in [
            ("INSERT_BEFORE envoy.filters.http.jwt_authn", "ExtAuthz", false),
            ("INSERT_BEFORE envoy.filters.http.router", "ExtAuthz", login_at == policy_at),
            ("INSERT_FIRST", "LocalRateLimit", true),
        ] {
            let login =
                filter(login_at, &format!("HTTP_FILTER {place}"), &typed(&format!("'@type': a/v3.{kind}"), "a: b"));
            let facts = [&*istio("1.31.0", ""), &apps(labels), &edge("store"), &login, &demand(policy_at, TOKEN)];
            expect_denial(&explain(&facts, question), is_sure);
        }
    }
}

#[test]
fn a_plugin_opens_the_denials_of_later_policies() {
    for (labels, login_at, policy_at, question) in PLACES {
        for (kind, spec, is_sure) in [
            ("WasmPlugin", "url: 'oci://a', phase: AUTHN", false),
            ("TrafficExtension", "lua: {inlineCode: a}, phase: AUTHZ", false),
            ("WasmPlugin", "url: 'oci://a', phase: STATS", login_at == policy_at),
            ("WasmPlugin", "url: 'oci://a', phase: AUTHN, type: NETWORK", true),
            ("WasmPlugin", "url: 'oci://a', phase: AUTHN, match: [{ports: [{number: 1}]}]", labels != BY_WAYPOINT),
        ] {
            let login = object("extensions.istio.io/v1alpha1", kind, "store/login", &format!("{login_at}, {spec}"));
            let facts = [&*istio("1.31.0", ""), &apps(labels), &edge("store"), &login, &demand(policy_at, TOKEN)];
            expect_denial(&explain(&facts, question), is_sure);
        }
    }
}

#[test]
fn a_filter_for_one_release_may_apply_to_a_proxy_of_an_unknown_one() {
    let limit = filter(AT_EDGE, "NETWORK_FILTER MERGE", &typed(MANAGER, "max_request_headers_kb: 1"))
        .replace("match: {", r"match: {proxy: {proxyVersion: '^1\.30'}, ");
    for (image, is_gap) in [(":1.30.3", true), (":1.31.0", false), (":3.0.1", true), ("@sha256:ab", true)] {
        let mesh = istio("TAG", "").replace(":TAG", image);
        let answer = explain(&[&mesh, &apps(SIDECARS), &edge("store"), &limit], TO_EDGE);
        assert_eq!(answer.stdout.contains("EnvoyFilter store/patch"), is_gap, "{image}: {answer:?}");
    }
}
