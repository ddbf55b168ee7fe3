//! What the answers show of routes, listeners and TLS settings. The expected values follow the source of Istio and
//! Envoy, and are model-labelled.

use super::{GuardRun, run};

const SHOP: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {istio-injection: enabled}}}
---
{apiVersion: v1, kind: Pod, metadata: {name: cart, namespace: shop, labels: {app: cart}}, spec: {containers: [{name: a}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: shop, labels: {app: web}}, spec: {containers: [{name: a}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {selector: {app: web}, ports: [{name: http, port: 80}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: cart, namespace: shop}, spec: {selector: {app: cart}, ports: [{name: http, port: 80}]}}
";
const ISTIO: &str = "networking.istio.io";
const API: &str = "gateway.networking.k8s.io";
const TO_WEB: &str = "route: [{destination: {host: web}}]";
const CALL: &str = "--from shop/cart --to http://web.shop/api/items?a=1";

fn object(group: &str, kind: &str, spec: &str) -> String {
    format!(
        "---\n{{apiVersion: {group}/v1, kind: {kind}, metadata: {{name: site, namespace: shop}}, spec: {{{spec}}}}}\n"
    )
}

fn virtual_service(route: &str) -> String {
    object(ISTIO, "VirtualService", &format!("hosts: [web], http: [{{{route}}}]"))
}

fn explain(objects: &str, args: &str) -> GuardRun {
    let args: Vec<_> = ["explain", "--facts", "a.yaml"].into_iter().chain(args.split(' ')).collect();
    run(&[("a.yaml", &format!("{SHOP}{objects}"))], &args)
}

#[test]
fn shows_the_target_of_a_rewrite_or_redirect() {
    let istio = |uri: &str, effect: &str| {
        virtual_service(&format!("match: [{{uri: {{exact: /}}}}, {{uri: {{{uri}}}}}], {effect}"))
    };
    let rewrite = |uri, rewrite: &str| istio(uri, &format!("rewrite: {{{rewrite}}}, {TO_WEB}"));
    let api = |filter: &str| {
        let rule = format!(
            "matches: [{{path: {{value: /api/}}}}], filters: [{{{filter}}}], backendRefs: [{{name: web, port: 80}}]"
        );
        object(API, "HTTPRoute", &format!("parentRefs: [{{group: '', kind: Service, name: web}}], rules: [{{{rule}}}]"))
    };
    let prefix = |new: &str| {
        api(&format!("type: URLRewrite, urlRewrite: {{path: {{type: ReplacePrefixMatch, replacePrefixMatch: {new}}}}}"))
    };
    for (objects, key, target) in [
        (rewrite("prefix: /api", "uri: /"), "path", "//items?a=1"),
        (rewrite("regex: /api.*", "uri: /all"), "path", "/all?a=1"),
        (
            rewrite("prefix: /", r"uriRegexRewrite: {match: '^/(.*)/(.*)$', rewrite: '/\2/\1'}"),
            "path",
            "/items/api?a=1",
        ),
        (rewrite("prefix: /", "authority: inner.example"), "host", "inner.example"),
        (prefix("/"), "path", "/items?a=1"),
        (prefix("/v2/"), "path", "/v2/items?a=1"),
        (istio("prefix: /", "redirect: {uri: /new, port: 81}"), "location", "http://web.shop:81/new?a=1"),
        (
            api("type: RequestRedirect, requestRedirect: {scheme: https, hostname: b.example, port: 443}"),
            "location",
            "https://b.example/api/items?a=1",
        ),
    ] {
        explain(&objects, CALL).expect(0, &[&format!("to {target} [")], &[]);
        explain(&objects, &format!("{CALL} -o json")).expect(0, &[&format!(r#""route":{{"{key}":"{target}"}}"#)], &[]);
    }
    explain(&virtual_service(TO_WEB), CALL).expect(0, &["shop/site, spec.http[0].route"], &["rewrites", "splits"]);
}

#[test]
fn shows_every_backend_of_a_split() {
    let shares = [("web", 3), ("gone", 0), ("cart", 1)]
        .map(|(host, weight)| format!("{{destination: {{host: {host}}}, weight: {weight}}}"));
    let split = virtual_service(&format!("route: [{}]", shares.join(", ")));
    explain(&split, CALL).expect(0, &["75% to web; 25% to cart"], &["gone"]);
    explain(&split, &format!("{CALL} -o json")).expect(
        0,
        &[r#"{"host":"cart","port":null,"subset":null,"weight":1}"#, r#""cluster":"outbound|80||web.shop"#],
        &[],
    );
}

#[test]
fn shows_the_timeouts_of_a_route() {
    let with =
        |limits: &str| explain(&virtual_service(&format!("{TO_WEB}, {limits}")), &format!("{CALL} --fail-on rejected"));
    with("timeout: 0.5s").expect(0, &["waits at most 500ms for the answer, and then answers 504"], &[]);
    with("timeout: 0s, retries: {attempts: 2, perTryTimeout: 2s}").expect(0, &["at most 2s for each try,"], &[]);
    with("timeout: 0s").expect(0, &[], &["waits at most"]);
}

fn analyze(objects: &str) -> GuardRun {
    run(&[("a.yaml", &format!("{SHOP}{objects}"))], &["analyze", "-f", "a.yaml"])
}

#[test]
fn names_a_rule_whose_requests_an_earlier_one_sends_elsewhere() {
    let rules = |first: &str, second: &str, host: &str| {
        let second = format!("match: [{second}], route: [{{destination: {{host: {host}}}}}]");
        virtual_service(&format!("match: [{first}], {TO_WEB}}}, {{{second}"))
    };
    let (api, cart, beta) =
        ("{uri: {prefix: /api}}", "{uri: {exact: /api/cart}}", "{headers: {x-user: {exact: beta}}}");
    for (first, second, host, is_shadowed) in [
        ("", cart, "cart", true),
        ("{uri: {prefix: /}}", "", "cart", true),
        (api, cart, "cart", true),
        (beta, beta, "cart", true),
        (api, cart, "web", false),
        (cart, api, "cart", false),
        (beta, cart, "cart", false),
        (api, &format!("{cart}, {beta}"), "cart", false),
        (api, "{uri: {prefix: /api/cart}, ignoreUriCase: true}", "cart", false),
        ("{uri: {prefix: /}, port: 81}", cart, "cart", false),
    ] {
        let answer = analyze(&rules(first, second, host));
        let says =
            ["of VirtualService shop/site gets no request, because an earlier one takes them and sends them to web"];
        if is_shadowed { answer.expect(0, &says, &[]) } else { answer.expect(0, &[], &["gets no request"]) }
    }
}

#[test]
fn names_the_failing_share_of_a_split() {
    let shares = ["web", "web, subset: next"].map(|host| format!("{{destination: {{host: {host}}}, weight: 50}}"));
    let answer = analyze(&virtual_service(&format!("route: [{}]", shares.join(", "))));
    answer.expect(1, &["error: no-healthy-upstream (backend-missing)"], &["error: undetermined"]);
}

/// Writes a workload `name` in the namespace shop.
fn workload(name: &str, spec: &str) -> String {
    format!(
        "---\n{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, namespace: shop, labels: {{app: {name}}}}}, spec: {{{spec}}}}}\n"
    )
}

#[test]
fn no_patch_takes_http_from_the_backend_of_a_gateway() {
    let client = workload("job", "containers: [{name: a, env: [{name: WEB_URL, value: 'https://web:80'}]}]");
    let site = object(API, "Gateway", "gatewayClassName: istio, listeners: [{name: http, port: 80, protocol: HTTP}]")
        + &object(API, "HTTPRoute", "parentRefs: [{name: site}], rules: [{backendRefs: [{name: web, port: 80}]}]");
    analyze(&client).expect(1, &["appProtocol: tls"], &[]);
    analyze(&(client + &site)).expect(1, &["Correct the port or the protocol in the client"], &["appProtocol: tls"]);
}

#[test]
fn a_shared_address_is_sure_if_all_its_readers_are_denied() {
    let readers = ["one", "two"].map(|name| {
        workload(
            name,
            &format!(
                "serviceAccountName: {name}, containers: [{{name: a, envFrom: [{{configMapRef: {{name: all}}}}]}}]"
            ),
        )
    });
    let shared = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {name: all, namespace: shop}, data: {WEB_URL: 'http://web:80'}}\n";
    for (denied, status) in [("'*'", 1), ("cluster.local/ns/shop/sa/one", 0)] {
        let spec = format!("action: DENY, rules: [{{from: [{{source: {{principals: [{denied}]}}}}]}}]");
        let policy = object("security.istio.io", "AuthorizationPolicy", &spec);
        analyze(&[&readers.concat(), shared, &policy].concat()).expect(status, &["authorization-denied"], &[]);
    }
}

#[test]
fn the_source_of_a_controller_names_no_call() {
    let spec = "volumes: [{name: a, configMap: {name: hooks}}], containers: [{name: a, volumeMounts: [{name: a, mountPath: /a}]}]";
    for (start, status) in [("apiVersion, kind, metadata, namespace = read()", 0), ("apiVersion = 1", 1)] {
        let text = format!("{start}\nurl = http://web.shop.svc.cluster.local:81\n");
        let hooks = format!(
            "---\n{{apiVersion: v1, kind: ConfigMap, metadata: {{name: hooks, namespace: shop}}, data: {{sync.py: {text:?}}}}}\n"
        );
        analyze(&(workload("hooks", spec) + &hooks)).expect(status, &[], &[]);
    }
}

#[test]
fn reports_a_rule_with_actions_that_exclude_each_other() {
    let (redirect, says) = ("redirect: {uri: /new}", "Istio's webhook refuses");
    analyze(&virtual_service(&format!("{redirect}, {TO_WEB}"))).expect(1, &["both redirect and route", says], &[]);
    analyze(&virtual_service("directResponse: {status: 200}, rewrite: {uri: /a}")).expect(1, &[says], &[]);
    analyze(&virtual_service(&format!("{redirect}, route: []"))).expect(0, &[], &[says]);
}

#[test]
fn notes_that_http1_loses_trailers() {
    let call = "--from shop/cart --to web.shop:80 -H TE:trailers --fail-on rejected";
    explain("", call).expect(0, &["note: the proxy drops trailers"], &[]);
    explain("", CALL).expect(0, &[], &["trailers"]);
}

#[test]
fn names_the_gateway_that_lacks_a_pod() {
    let server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: [shop.example]}";
    let gateway = object(ISTIO, "Gateway", &format!("selector: {{istio: ingress}}, servers: [{server}]"));
    explain(&gateway, "--to http://shop.example/").expect(0, &["Gateway shop/site selects no"], &["check the name"]);
    explain(&gateway, "--to http://other.example/").expect(0, &["check the name"], &["shop/site"]);
}

#[test]
fn guards_the_routes_of_a_listener_set_on_its_own_port() {
    let listeners =
        |port: u16| format!("listeners: [{{name: http, port: {port}, protocol: HTTP, hostname: shop.example}}]");
    let gateway = |from: &str| {
        object(
            API,
            "Gateway",
            &format!("gatewayClassName: istio, allowedListeners: {{namespaces: {{from: {from}}}}}, {}", listeners(80)),
        )
    };
    let set = object(API, "ListenerSet", &format!("parentRef: {{name: site}}, {}", listeners(81)))
        + &object(
            API,
            "HTTPRoute",
            "parentRefs: [{kind: ListenerSet, name: site}], rules: [{backendRefs: [{name: web, port: 80}]}]",
        );
    explain(&(gateway("Same") + &set), "--to http://shop.example:81/ --fail-on rejected").expect(
        0,
        &["ListenerSet shop/site"],
        &[],
    );
    let [same, all, none] = ["Same", "All", "None"].map(|from| format!("{SHOP}{}{set}", gateway(from)));
    let files = [("same.yaml", &*same), ("all.yaml", &*all), ("none.yaml", &*none)];
    run(&files, &["analyze", "-f", "same.yaml"]).expect(0, &[], &["not simulated"]);
    run(&files, &["analyze", "-f", "none.yaml"]).expect(1, &["spec.allowedListeners"], &[]);
    run(&files, &["impact", "--base", "same.yaml", "-f", "all.yaml"]).expect(0, &[], &[]);
    run(&files, &["impact", "--base", "same.yaml", "-f", "none.yaml"]).expect(1, &["shop.example:81"], &[]);
}

#[test]
fn only_a_further_shadowed_rule_fails_a_change() {
    let dead = |value| {
        format!("{{match: [{{headers: {{a: {{exact: {value}}}}}}}], route: [{{destination: {{host: cart}}}}]}}")
    };
    let render =
        |rules: &str| SHOP.to_owned() + &object(ISTIO, "VirtualService", &format!("hosts: [web], http: [{rules}]"));
    let old = format!("{{{TO_WEB}}}, {}", dead("a"));
    let first = format!("{{match: [{{uri: {{exact: /new}}}}], {TO_WEB}}}");
    for (new, status) in [(format!("{first}, {old}"), 0), (format!("{old}, {}", dead("b")), 1)] {
        compare(&render(&old), &render(&new)).expect(status, &[], &[]);
    }
}

fn compare(old: &str, new: &str) -> GuardRun {
    run(&[("old.yaml", old), ("new.yaml", new)], &["impact", "--base", "old.yaml", "-f", "new.yaml"])
}

#[test]
fn the_revision_of_a_namespace_is_assumed_until_a_change_replaces_it() {
    let old = SHOP.replace("istio-injection: enabled", "istio.io/rev: blue");
    run(&[("a.yaml", &old)], &["analyze", "-f", "a.yaml"]).expect(0, &["the revision blue"], &["gap"]);
    compare(&old, &(old.clone() + &virtual_service(TO_WEB))).expect(0, &[], &["gap"]);
    compare(&old, &old.replace("blue", "bleu")).expect(1, &["gap (mesh-config)"], &[]);
    let of_pods = SHOP.replace("labels: {app:", "labels: {istio.io/rev: blue, app:");
    let of_pods = of_pods.replace("istio-injection: enabled", "");
    run(&[("a.yaml", &of_pods)], &["analyze", "-f", "a.yaml"]).expect(0, &["the revision blue"], &["gap"]);
}

#[test]
fn a_policy_of_one_assumed_revision_does_not_count_for_another() {
    let others = ["blue", "green"].map(|name| {
        format!(
            "---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}, labels: {{istio.io/rev: {name}}}}}}}\n"
        )
    });
    let policy = "---\n{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, \
        metadata: {name: all, namespace: shop, labels: {istio.io/rev: blue}}, spec: {rules: [{}]}}\n";
    let [blue, green] = ["blue", "green"]
        .map(|name| SHOP.replace("istio-injection: enabled", &format!("istio.io/rev: {name}")) + &others.concat());
    compare(&blue, &green).expect(0, &[], &["gap"]);
    compare(&(blue + policy), &(green + policy)).expect(1, &["gap (unsimulated-field)"], &[]);
    let default = SHOP.to_owned() + policy;
    let blue = default.replace("istio-injection: enabled", "istio.io/rev: blue");
    compare(&blue, &default).expect(1, &["gap (unsimulated-field)"], &[]);
    let tools = "---\n{apiVersion: v1, kind: Namespace, metadata: {name: tools, labels: {istio-injection: enabled}}}\n";
    let routes =
        blue.clone() + &virtual_service(TO_WEB).replace("metadata: {", "metadata: {labels: {istio.io/rev: blue}, ");
    compare(&routes, &(routes.clone() + tools)).expect(0, &[], &["gap"]);
    let plain = default.replace("istio-injection: enabled", "");
    let of_pods = plain.replace("labels: {app:", "labels: {istio.io/rev: blue, app:");
    compare(&of_pods, &default).expect(1, &["gap (unsimulated-field)"], &[]);
    compare(&(plain + &others[0]), &(default + &others[0])).expect(1, &["gap (unsimulated-field)"], &[]);
    let of_default = SHOP.to_owned() + &policy.replace("blue", "default") + &others[0];
    let moved = of_default.replace("istio-injection: enabled", "istio.io/rev: blue");
    compare(&of_default, &moved).expect(1, &["gap (unsimulated-field)"], &[]);
}

#[test]
fn the_policies_of_a_called_service_stay_with_its_waypoint() {
    let mesh = "istio.io/dataplane-mode: ambient, istio.io/use-waypoint: edge";
    let waypoint = "---\n{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: shop}, \
        spec: {gatewayClassName: istio-waypoint, listeners: [{name: mesh, port: 15008, protocol: HBONE}]}}\n";
    let web = "[{group: '', kind: Service, name: web}]";
    let tokens = format!("targetRefs: {web}, jwtRules: [{{issuer: me, jwksUri: 'https://me.example'}}]");
    let render = |backend: &str| {
        let route = format!("parentRefs: {web}, rules: [{{backendRefs: [{{name: {backend}, port: 80}}]}}]");
        SHOP.replace("istio-injection: enabled", mesh)
            + waypoint
            + &object("security.istio.io", "RequestAuthentication", &tokens)
            + &object(API, "HTTPRoute", &route)
    };
    compare(&render("web"), &render("cart")).expect(0, &[], &["unknown"]);
}

#[test]
fn a_route_that_needs_a_token_breaks_with_its_gateway() {
    let pod = "---\n{apiVersion: v1, kind: Pod, metadata: {name: edge, namespace: shop, labels: {istio: edge, sidecar.istio.io/inject: 'false'}}, \
        spec: {containers: [{name: istio-proxy, args: [proxy, router]}]}}\n";
    let rule = "action: DENY, rules: [{from: [{source: {notRequestPrincipals: ['*']}}]}]";
    let policy = object(
        "security.istio.io",
        "AuthorizationPolicy",
        &format!("selector: {{matchLabels: {{istio: edge}}}}, {rule}"),
    );
    let rest = [
        SHOP,
        pod,
        &policy,
        &object(ISTIO, "VirtualService", &format!("hosts: [shop.example], gateways: [site], http: [{{{TO_WEB}}}]")),
    ]
    .concat();
    let server = "port: {number: 8080, name: http, protocol: HTTP}, hosts: [shop.example]";
    let gateway = object(ISTIO, "Gateway", &format!("selector: {{istio: edge}}, servers: [{{{server}}}]"));
    compare(&(rest.clone() + &gateway), &rest).expect(1, &["breaks"], &["mends"]);
    let old = rest
        + &gateway
        + "---\n{apiVersion: v1, kind: Service, metadata: {name: odd, namespace: shop}, \
        spec: {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 7}]}}\n";
    let open = old.replace(&policy, "");
    compare(&old, &open).expect(0, &["mends"], &[]);
    compare(&old, &open.replace("{host: web", "{host: odd")).expect(1, &["unknown"], &["mends"]);
}
