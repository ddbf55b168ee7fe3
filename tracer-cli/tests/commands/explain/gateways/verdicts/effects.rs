//! Preflights, invalid rules, and the policies behind a route that changes the request.

use super::*;

pub(super) fn rows() -> Vec<Row> {
    let with = |effect: &str| gateway(HTTP) + &routes(&format!("http: [{{{effect}, {TO_WEB}}}]"));
    let api =
        |rule: &str| api_gateway(LISTENER) + &api_route("HTTPRoute", "shop/store", &format!("rules: [{{{rule}}}]"));
    let preflight =
        |origin: &str| format!("{WEB} -X OPTIONS -H Access-Control-Request-Method:PUT -H Origin:https://{origin}");
    let cors = |rest: &str| with(&format!("corsPolicy: {{allowOrigins: [{{exact: 'https://a.example'}}], {rest}}}"));
    let filter =
        || api(&format!("filters: [{{type: CORS, cors: {{allowOrigins: ['https://*.example']}}}}], {WEB_REF}"));
    let allow = |rule: &str| object("AuthorizationPolicy", "shop/only", &format!("rules: [{{{rule}}}]"));
    let only_v2 = || allow("to: [{operation: {paths: ['/v2/*']}}]");
    let set_user = || with("headers: {request: {set: {X-User: a}}}");
    vec![
        row([cors(""), only_v2()], &preflight("a.example"), "answered-by-route cors-preflight 200"),
        row(
            [cors(""), object("AuthorizationPolicy", "edge/none", "")],
            &preflight("a.example"),
            "authorization-denied 403",
        ),
        row([cors("")], &preflight("b.example"), "to-gateway"),
        row([cors("")], &format!("{WEB} -X OPTIONS -H Origin:https://a.example"), "to-gateway"),
        row([cors("unmatchedPreflights: IGNORE")], &preflight("b.example"), "answered-by-route origin-not-allowed"),
        row([with("corsPolicy: {allowOrigin: ['*']}")], &preflight("b.example"), "answered-by-route cors-preflight"),
        row([filter()], &preflight("b.example"), "answered-by-route cors-preflight"),
        row([filter()], &preflight("b-example"), "answered-by-route origin-not-allowed"),
        row([with("rewrite: {uri: /v2/}"), only_v2()], WEB, "to-gateway"),
        row([with("rewrite: {uri: /v3/}"), only_v2()], &format!("{WEB} --path /v2/a"), "authorization-denied"),
        row([with("rewrite: {authority: inner}"), allow("to: [{operation: {hosts: [inner]}}]")], WEB, "to-gateway"),
        row([set_user(), only_v2()], &format!("{WEB} --path /v2/a"), "to-gateway"),
        row(
            [set_user(), allow("when: [{key: 'request.headers[x-user]', values: [b]}]")],
            &format!("{WEB} -H x-user:b"),
            "gap:policies",
        ),
        row([api("backendRefs: [{name: web.shop, port: 80}]")], WEB, "gateway-unknown-host route-invalid 404"),
        row(
            [api("backendRefs: [{group: inference.networking.k8s.io, kind: InferencePool, name: a}]")],
            WEB,
            "gap:unsimulated",
        ),
        row(
            [api("backendRefs: [{group: example.com, kind: Bucket, name: a}]")],
            WEB,
            "no-healthy-upstream backend-missing 500",
        ),
    ]
}
