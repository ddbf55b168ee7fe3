//! Which edits of a small platform pass, which break it, and which findings about it are errors.

use crate::manifests::{analyze, config, object, service, with_options, workload};
use tracer_api::{RenderImpact, Severity};
use tracer_objects::{FactsLocation, SourceObjects};

/// One object in each line: its kind, its namespace and name, and its spec. No manifest names a client of `stock`.
const PLATFORM: &str = "
Deployment shop/cart {image: cart, env: [{name: WEB, value: 'http://web'}]}
Deployment shop/web {image: 'web:1', ports: [{containerPort: 8080}]}
Deployment shop/stock {image: stock, ports: [{containerPort: 9000}]}
Service shop/web {selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}
Service shop/stock {selector: {app: stock}, ports: [{name: http, port: 90, targetPort: 9000}]}
PeerAuthentication shop/strict {mtls: {mode: STRICT}}
DestinationRule shop/stock {host: stock, subsets: [{name: one, labels: {version: v1}}]}
VirtualService shop/stock {hosts: [stock], http: [{match: [{uri: {prefix: /items}}], route: [{destination: {host: stock, subset: one}}]}]}
Gateway shop/public {selector: {app: edge}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}]}
VirtualService shop/site {hosts: [shop.example], gateways: [public], http: [{match: [{uri: {prefix: /shop}}], route: [{destination: {host: web}}]}]}
AuthorizationPolicy shop/stock {selector: {matchLabels: {app: stock}}, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/web, cluster.local/ns/batch/sa/job]}}]}]}
NetworkPolicy shop/stock {podSelector: {matchLabels: {app: stock}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
";

/// Objects that are gaps of `analyze`.
const UNKNOWNS: &str = "
EnvoyFilter shop/script {configPatches: [{applyTo: HTTP_FILTER, patch: {operation: INSERT_FIRST, value: {name: script-1}}}]}
VirtualService shop/partner {hosts: [partner.example], gateways: [edge/shared], http: [{route: [{destination: {host: web.shop.svc.cluster.local}}]}]}
HelmRelease tools/a {chartRef: {kind: OCIRepository, name: a}}
HelmRelease tools/b {values: {size: 1}}
OCIRepository tools/a {ref: {tag: '1.0'}}
";

fn render(lines: &str, label: &str) -> SourceObjects {
    let write = |line: &str| {
        let [kind, key, spec] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let (namespace, name) = key.split_once('/').unwrap();
        let api = match kind {
            "Deployment" => "apps/v1",
            "Service" | "Secret" | "Namespace" => "v1",
            "NetworkPolicy" => "networking.k8s.io/v1",
            "HTTPRoute" | "BackendTLSPolicy" => "gateway.networking.k8s.io/v1",
            "HelmRelease" => "helm.toolkit.fluxcd.io/v2",
            "OCIRepository" | "Database" => "example.com/v1",
            _ if kind.contains("Auth") => "security.istio.io/v1",
            _ => "networking.istio.io/v1alpha3",
        };
        let body = match kind {
            "Deployment" => {
                let (container, labels) = spec[1..].split_once(" + ").unwrap_or((&spec[1..], ""));
                let account = if labels.contains("renamed") { "renamed" } else { name };
                let pod = format!("{{serviceAccountName: {account}, containers: [{{name: main, {container}]}}");
                let metadata = format!("{{labels: {{app: {name}, version: v1, chart: {label}, {labels}}}}}");
                format!(
                    "spec: {{selector: {{matchLabels: {{app: {name}}}}}, template: {{metadata: {metadata}, spec: {pod}}}}}"
                )
            }
            "Secret" => format!("stringData: {spec}"),
            _ => format!("spec: {spec}"),
        };
        format!(
            "---\napiVersion: {api}\nkind: {kind}\nmetadata: {{name: {name}, namespace: '{namespace}', labels: {{chart: {label}}}}}\n{body}\n"
        )
    };
    let text: String = lines.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(write).collect();
    SourceObjects::parse(&FactsLocation::Stdin, &text, "shop").unwrap()
}

/// Applies edits of the forms `OLD => NEW`, `-KIND NAME` and `+LINE`, which `; ` separates.
fn edit(base: &str, edits: &str) -> String {
    edits.split("; ").fold(base.to_owned(), |text, edit| {
        let (old, new) = match edit.split_at(1) {
            ("+", line) => return format!("{text}{line}\n"),
            ("-", start) => (format!("\n{start}"), "\n#"),
            _ => edit.split_once(" => ").map(|(old, new)| (old.to_owned(), new)).unwrap(),
        };
        assert_eq!(text.matches(&old).count(), 1, "{edit}");
        text.replace(&old, new)
    })
}

/// Each object gets another label too, as in a new version of a chart.
fn compare(base: &str, edits: &str) -> RenderImpact {
    let (old, new) = (render(base, "old"), render(&edit(base, edits), "new"));
    with_options(None, |options| tracer_analyze::compare(&old, &new, options)).unwrap().answer
}

fn assert_conclusion(base: &str, expected: &str, edits: &[&str]) {
    let wrong = edits.iter().filter_map(|edits| {
        let RenderImpact { conclusion, calls, findings, gaps, .. } = compare(base, edits);
        let signs = [
            calls.iter().any(|call| call.effect == "breaks"),
            findings.iter().any(|found| found.severity == Severity::Error),
        ];
        let calls: Vec<_> = calls.iter().map(|call| (&call.effect, call.describe(), &call.why)).collect();
        let findings: Vec<_> = findings.iter().map(|found| &found.message).collect();
        (conclusion != expected || signs != [expected == "problems"; 2])
            .then(|| format!("{edits}: {conclusion} {calls:?} {findings:?} {gaps:?}\n"))
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn a_harmless_edit_passes_also_beside_unknown_objects() {
    for base in [PLATFORM.to_owned(), [PLATFORM, UNKNOWNS].concat()] {
        assert_conclusion(
            &base,
            "clear",
            &[
                "web:1 => web:2",
                "sa/job] => sa/job, cluster.local/ns/batch/sa/other]",
                "principals: [cluster.local/ns/shop/sa/web, cluster.local/ns/batch/sa/job] => namespaces: [shop, batch]",
                "AuthorizationPolicy shop/stock => AuthorizationPolicy shop/renamed",
                "+AuthorizationPolicy shop/more {selector: {matchLabels: {app: stock}}, rules: [{to: [{operation: {paths: [/ping]}}]}]}",
                "+AuthorizationPolicy shop/not {selector: {matchLabels: {app: stock}}, action: DENY, rules: [{from: [{source: {namespaces: [guests]}}]}]}",
                "+AuthorizationPolicy elsewhere/none {}",
                "+NetworkPolicy shop/cart {podSelector: {matchLabels: {app: cart}}}",
                "ingress: [ => ingress: [{ports: [{port: 1234}]}, ",
                "-NetworkPolicy shop/stock; -AuthorizationPolicy shop/stock",
                "subsets: [ => subsets: [{name: two, labels: {version: v2}}, ",
                "/items}}], => /items}}], timeout: 5s,",
                "prefix: /shop}} => prefix: /shop}}, {uri: {prefix: /store}}",
                "prefix: /shop}} => prefix: /}}",
                "[public], http: [ => [public], http: [{match: [{method: {exact: OPTIONS}}], directResponse: {status: 204}}, ",
                "VirtualService shop/site => VirtualService shop/renamed",
                "-VirtualService shop/stock",
                "+Service shop/more {selector: {app: stock}, ports: [{name: http, port: 9000}]}",
                "containerPort: 9000 => containerPort: 9001; targetPort: 9000 => targetPort: 9001",
            ],
        );
    }
}

#[test]
fn a_sure_break_needs_no_known_client() {
    assert_conclusion(
        &[PLATFORM, UNKNOWNS].concat(),
        "problems",
        &[
            "{selector: {app: stock} => {selector: {app: stokc}",
            "-Service shop/stock",
            "-Deployment shop/stock",
            "{selector: {app: stock} => {selector: {app: stokc}; +Database shop/other {}",
            "mode: STRICT => mode: DISABLE",
            "port: 90, => port: 91,",
            "targetPort: 9000 => targetPort: 9001",
            "targetPort: 9000 => targetPort: missing",
            "subset: one => subset: two",
            "-DestinationRule shop/stock",
            "labels: {version: v1} => labels: {version: v2}",
            "host: stock, subset: one => host: depot",
            "subset: one}} => subset: one}, weight: 90}, {destination: {host: depot}, weight: 10}",
            "host: stock, subsets => host: stock, trafficPolicy: {tls: {mode: DISABLE}}, subsets",
            "prefix: /items => prefix: /things",
            "prefix: /shop => exact: /shop",
            "[shop.example] => [shpo.example]",
            "[public] => [pulbic]",
            "-VirtualService shop/site",
            "-Gateway shop/public",
            "{host: web} => {host: front}",
            "+AuthorizationPolicy shop/all {selector: {matchLabels: {app: stock}}, action: DENY, rules: [{}]}",
            "ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}] => ingress: []",
        ],
    );
}

#[test]
fn a_break_is_sure_beside_rules_on_requests() {
    let base = edit(
        PLATFORM,
        "containerPort: 9000}] => containerPort: 9000}], readinessProbe: {tcpSocket: {port: 9000}}; \
         +Deployment shop/edge {image: tool}, {name: istio-proxy, args: [proxy, router]} + sidecar.istio.io/inject: 'false'; \
         +AuthorizationPolicy shop/web {selector: {matchLabels: {app: web}}, rules: [{from: [{source: {principals: [cluster.local/ns/shop/sa/cart, cluster.local/ns/shop/sa/edge]}}], to: [{operation: {methods: [GET, POST]}}]}]}; \
         +Deployment shop/cache {image: 'redis:7', ports: [{containerPort: 6379}]}; \
         +Service shop/cache {selector: {app: cache}, ports: [{name: tcp-redis, port: 6379}]}; \
         +Deployment shop/worker {image: worker, env: [{name: CACHE_ADDR, value: 'cache:6379'}]}; \
         +Deployment shop/api {image: api, ports: [{containerPort: 81}]}; \
         +Service shop/api {selector: {app: api}, ports: [{name: http, port: 81}]}; \
         +RequestAuthentication shop/api {selector: {matchLabels: {app: api}}, jwtRules: [{issuer: me}]}; \
         +AuthorizationPolicy shop/api {selector: {matchLabels: {app: api}}, rules: [{from: [{source: {requestPrincipals: ['*']}}]}]}",
    );
    let moves = "containerPort: 9000}], readinessProbe: {tcpSocket: {port: 9000 => containerPort: 9001}], readinessProbe: {tcpSocket: {port: 9001";
    assert_conclusion(
        &base,
        "problems",
        &[
            ", cluster.local/ns/shop/sa/edge => ",
            "name: tcp-redis => name: http",
            "-RequestAuthentication shop/api",
            moves,
        ],
    );
    assert_conclusion(&base, "incomplete", &["[GET, POST] => [POST]", "issuer: me => issuer: you"]);
    assert_conclusion(
        &base,
        "clear",
        &["name: tcp-redis => name: tcp", &format!("{moves}; targetPort: 9000 => targetPort: 9001")],
    );
}

#[test]
fn an_edit_that_may_break_unknown_clients_is_a_gap() {
    assert_conclusion(
        PLATFORM,
        "incomplete",
        &[
            ", cluster.local/ns/batch/sa/job => ",
            "matchLabels: {app: web} => matchLabels: {app: web, tier: front}",
            "containerPort: 8080}]} => containerPort: 8080}]} + account: renamed",
            "+RequestAuthentication shop/token {selector: {matchLabels: {app: stock}}, jwtRules: [{issuer: me}]}",
            "-Deployment shop/stock; +Database shop/stock {}",
            "-Deployment shop/stock; -Service shop/stock; -VirtualService shop/stock",
            "+AuthorizationPolicy shop/not {selector: {matchLabels: {app: stock}}, action: DENY, rules: [{from: [{source: {namespaces: [batch]}}]}]}",
            "app: edge => app: other",
        ],
    );
}

#[test]
fn a_gap_fails_only_the_change_that_reaches_its_subject() {
    let base = [PLATFORM, UNKNOWNS].concat();
    for (edits, expected) in [
        ("size: 1 => size: 2", "wrapped b"),
        ("-HelmRelease tools/b", "wrapped b"),
        ("tag: '1.0' => tag: '1.1'", "wrapped a"),
        ("+AuthorizationPolicy tools/none {}", "wrapped a, wrapped b"),
        ("partner.example => other.example", "gateway partner"),
        ("script-1 => script-2", "extension script, open-outcome script"),
        ("-EnvoyFilter shop/script", "extension script, open-outcome script"),
    ] {
        let gaps = compare(&base, edits).gaps;
        let gaps = gaps.iter().map(|gap| {
            format!("{} {}", gap.code, gap.about.iter().find(|object| object.kind != "Deployment").unwrap().name)
        });
        assert_eq!(gaps.collect::<Vec<_>>().join(", "), expected, "{edits}");
    }
}

#[test]
fn a_policy_must_follow_a_port_that_moves() {
    let moved = "containerPort: 9000 => containerPort: 9001; targetPort: 9000 => targetPort: 9001";
    for (policy, follow) in [
        ("ingress: [{ => ingress: [{ports: [{port: 9000}], ", "{port: 9000 => {port: 9001"),
        ("rules: [{ => rules: [{to: [{operation: {ports: ['9000']}}], ", "'9000' => '9001'"),
    ] {
        let base = edit(PLATFORM, policy);
        assert_conclusion(&base, "problems", &[moved]);
        assert_conclusion(&base, "incomplete", &[&format!("{moved}; {follow}")]);
    }
}

#[test]
fn other_keys_for_tokens_are_a_gap_and_a_further_audience_is_none() {
    let base = edit(
        PLATFORM,
        "+RequestAuthentication shop/token {jwtRules: [{issuer: me, audiences: [a], jwksUri: 'https://me.example/keys'}]}",
    );
    let renamed = "shop/token => shop/other";
    assert_conclusion(&base, "clear", &["[a] => [a, b]", renamed]);
    assert_conclusion(&base, "incomplete", &["[a] => [b]", "/keys => /kyes", &format!("{renamed}; /keys => /kyes")]);
    let unused = edit(&base, "{jwtRules => {selector: {matchLabels: {app: elsewhere}}, jwtRules");
    assert_conclusion(&unused, "incomplete", &["issuer: me => issuer: you"]);
}

#[test]
fn what_no_call_can_try_is_a_gap() {
    let policy = "+BackendTLSPolicy shop/tls {targetRefs: [{group: '', kind: Service, name: web}], validation: {hostname: a.example, wellKnownCACertificates: System}}";
    let is_gap =
        |base: &str, edits: &str| compare(base, edits).gaps.iter().any(|gap| gap.says.starts_with("the change of"));
    let (base, open) = (edit(PLATFORM, policy), "Service shop/web { => Service shop/web {type: LoadBalancer, ");
    assert!(is_gap(PLATFORM, policy) && is_gap(&base, "shop/tls => shop/new; a.example => b.example"));
    assert!(!is_gap(&base, "shop/tls => shop/new") && !is_gap(PLATFORM, open));
    let both = edit(&base, "name: web}] => name: web}, {group: '', kind: Service, name: stock}]");
    let [web, stock] = ["web", "stock"].map(|name| format!("{{group: '', kind: Service, name: {name}}}"));
    assert!(!is_gap(&both, &format!("{web}, {stock} => {stock}, {web}")));
    assert!(is_gap(&both, &format!("{web},  => ")) && is_gap(&base, "-BackendTLSPolicy shop/tls"));
    assert!(!is_gap(&base, "-BackendTLSPolicy shop/tls; -Service shop/web"));
    let (one_port, new_port) =
        ("name: web}] => name: web, sectionName: http}]", "8080}]}\nService => 8080}, {name: b, port: 81}]}\nService");
    let second_port = "sectionName: http} => sectionName: http}, {group: '', kind: Service, name: web, sectionName: b}";
    assert!(is_gap(&edit(&base, &format!("{one_port}; {new_port}")), second_port));
    assert!(is_gap(&edit(&base, new_port), one_port));
    assert!(!is_gap(&edit(&base, one_port), &format!("{new_port}; {second_port}")));
    let secured = format!(
        "name: http, port: 80, => name: https, port: 80,; {}",
        policy.replace("web}", "web, sectionName: https}")
    );
    assert!(is_gap(PLATFORM, &secured));
    assert!(is_gap(&edit(PLATFORM, &secured), "name: https, => name: http,; -BackendTLSPolicy shop/tls"));
    let own = policy.replace("shop/tls", "shop/own").replace("web}", "web, sectionName: http}");
    assert!(is_gap(&edit(&base, &own.replace("a.example", "b.example")), "-BackendTLSPolicy shop/own"));
    assert!(is_gap(&edit(PLATFORM, open), "LoadBalancer => ClusterIP"));
}

#[test]
fn the_tls_of_a_port_is_followed_through_renames() {
    let policy = |port: &str| {
        let target = format!("{{group: '', kind: Service, name: web, sectionName: {port}}}");
        let validation = "{hostname: a.example, wellKnownCACertificates: System}";
        format!("+BackendTLSPolicy shop/tls {{targetRefs: [{target}], validation: {validation}}}")
    };
    let [http, web] = ["http", "http-web"].map(|port| edit(PLATFORM, &policy(port)));
    let (rename, follow) = ("name: http, port: 80, => name: http-web, port: 80,", "Name: http} => Name: http-web}");
    let add = "8080}]}\nService => 8080}, {name: https, port: 443, targetPort: 8080}]}\nService";
    let (elsewhere, of_service) =
        (edit(&http, "name: web, sec => name: far, sec"), "a port's name in Service shop/web");
    let far = "+Service shop/far {selector: {app: web}, ports: [{name: http, port: 80}]}";
    let alias = "+Service shop/far {type: ExternalName, externalName: far.test}";
    let move_far = "shop/far => shop/next; name: far => name: next";
    let (own, for_far) = (edit(&elsewhere, far), policy("http").replace("name: web", "name: far"));
    let leftover = for_far.replace("shop/tls", "shop/legacy");
    let entry = "+ServiceEntry shop/api {hosts: [api.test], resolution: DNS, \
                 ports: [{name: http, number: 80, protocol: HTTP, targetPort: 9443}]}";
    let for_entry =
        policy("http").replace("'', kind: Service, name: web", "networking.istio.io, kind: ServiceEntry, name: api");
    let (plain, move_entry) = (edit(PLATFORM, entry), "shop/api => shop/next");
    let (secured, follow_entry) = (edit(&plain, &for_entry), format!("{move_entry}; name: api => name: next"));
    let twin = entry.replace("shop/api", "shop/again");
    let (shared, merge) = (edit(&secured, &twin), "-ServiceEntry shop/again");
    let [of_targets, of_validation] =
        ["targetRefs", "validation"].map(|own| format!("{own} in BackendTLSPolicy shop/tls"));
    for (base, edits, expected) in [
        (&*http, rename.to_owned(), of_service),
        (&web, rename.to_owned(), of_service),
        (&http, format!("{rename}; {follow}"), ""),
        (&http, format!("{rename}; {follow}; a.example => b.example"), &of_validation),
        (&http, follow.to_owned(), &of_targets),
        (&http, "name: http, port: 80, => name: http-web, port: 81,".to_owned(), of_service),
        (&http, ", sectionName: http => ".to_owned(), ""),
        (PLATFORM, format!("{add}; {}", policy("https")), ""),
        (&elsewhere, "shop/tls => shop/new".to_owned(), ""),
        (&elsewhere, follow.to_owned(), &of_targets),
        (&elsewhere, far.to_owned(), ""),
        (&elsewhere, format!("{far}; {follow}"), &of_targets),
        (
            &elsewhere,
            format!("{far}; shop/tls => shop/new; a.example => b.example"),
            &of_validation.replace("/tls", "/new"),
        ),
        (&own, format!("-Service shop/far; {alias}; -BackendTLSPolicy shop/tls"), &of_targets),
        (&elsewhere, format!("{far}; a.example => b.example"), &of_validation),
        (&elsewhere, format!("{far}; -BackendTLSPolicy shop/tls"), &of_targets),
        (&edit(PLATFORM, far), format!("-Service shop/far; {for_far}"), &of_targets),
        (PLATFORM, format!("{far}; {for_far}"), ""),
        (&own, "-Service shop/far; -BackendTLSPolicy shop/tls".to_owned(), ""),
        (&own, move_far.to_owned(), ""),
        (&elsewhere, format!("{far}; name: far, => name: next,; a.example => b.example; {leftover}"), &of_targets),
        (&secured, move_entry.to_owned(), "the TLS of a host in ServiceEntry shop/next"),
        (&secured, format!("{move_entry}; -BackendTLSPolicy shop/tls"), &of_targets),
        (&secured, follow_entry.clone(), ""),
        (&secured, format!("{follow_entry}; shop/tls => shop/new"), ""),
        (
            &secured,
            format!("{follow_entry}; shop/tls => shop/new; a.example => b.example"),
            &of_validation.replace("/tls", "/new"),
        ),
        (&secured, twin.clone(), ""),
        (&shared, merge.to_owned(), ""),
        (&shared, format!("{merge}; {follow_entry}"), ""),
        (&shared, format!("{merge}; {move_entry}"), "the TLS of a host in ServiceEntry shop/next"),
        (&shared, format!("{merge}; {move_entry}; -BackendTLSPolicy shop/tls"), &of_targets),
        (&shared, "-ServiceEntry shop/api".to_owned(), "the TLS of a host in ServiceEntry shop/again"),
        (&secured, format!("{follow_entry}; {twin}"), ""),
        (&edit(PLATFORM, &twin), format!("{entry}; {for_entry}"), &of_targets),
        (&plain, format!("{for_entry}; {follow_entry}"), &of_targets),
        (&own, format!("{move_far}; {leftover}"), ""),
        (&own, format!("{move_far}; a.example => b.example"), &of_validation),
        (&own, format!("{move_far}; a.example => b.example; {leftover}"), &of_validation),
        (&edit(&elsewhere, alias), "a.example => b.example".to_owned(), &of_validation),
    ] {
        let gaps = compare(base, &edits).gaps;
        let changed = gaps.iter().filter_map(|gap| gap.says.strip_prefix("the change of ")?.split(" is not").next());
        assert_eq!(changed.collect::<String>(), expected, "{edits}");
    }
}

#[test]
fn a_forwarded_token_is_followed_through_renames_splits_and_merges() {
    let policy = |name: &str, app: &str, forwards: bool| {
        let selector =
            if app.is_empty() { String::new() } else { format!("selector: {{matchLabels: {{app: {app}}}}}, ") };
        let rule = format!("issuer: me, jwksUri: 'https://me.example', forwardOriginalToken: {forwards}");
        format!("+RequestAuthentication shop/{name} {{{selector}jwtRules: [{{{rule}}}]}}")
    };
    let two = edit(PLATFORM, &[policy("a", "cart", true), policy("b", "web", false)].join("; "));
    let all = edit(PLATFORM, &policy("a", "", true));
    let split = |name, forwards| {
        format!("-RequestAuthentication shop/a; {}; {}", policy(name, "web", true), policy("c", "cart", forwards))
    };
    let merge = |forwards| {
        format!("-RequestAuthentication shop/a; -RequestAuthentication shop/b; {}", policy("b", "", forwards))
    };
    for (base, edits, is_lost) in [
        (&two, "shop/a => shop/xa; shop/b => shop/xb".to_owned(), false),
        (
            &two,
            "{app: cart}}, jwt => {app: cart, version: v1}}, jwt; {app: web}}, jwt => {app: web, version: v1}}, jwt"
                .into(),
            false,
        ),
        (&two, "-RequestAuthentication shop/a".into(), false),
        (&two, merge(true), false),
        (&two, merge(false), true),
        (&all, split("a", true), false),
        (&all, split("a", false), true),
        (&all, split("b", false), true),
    ] {
        let has_gap = compare(base, &edits).gaps.iter().any(|gap| gap.says.contains("forwardOriginalToken"));
        assert_eq!(has_gap, is_lost, "{edits}");
    }
}

#[test]
fn an_application_keeps_what_it_read_from_a_policy_that_no_longer_applies() {
    let policy = |key: &str, labels: &str, more: &str| {
        let rule = format!("issuer: me, jwksUri: 'https://me.example', {more}");
        format!("+RequestAuthentication {key} {{selector: {{matchLabels: {{{labels}}}}}, jwtRules: [{{{rule}}}]}}")
    };
    let (token, header) = ("forwardOriginalToken: true", "outputPayloadToHeader: x-user");
    let [one_claim, two_claims] = ["", "{header: x-a, claim: a}, "]
        .map(|more| format!("outputClaimToHeaders: [{more}{{header: x-b, claim: b}}]"));
    let (delete, relabel) = ("-RequestAuthentication shop/a", "} + tier: api => } + tier: back");
    for (labels, output, other, edits, is_lost) in [
        ("tier: api", token, Some(("shop/b", "")), delete, true),
        ("tier: api", token, Some(("istio-system/b", "")), delete, true),
        ("tier: api", token, Some(("shop/b", "")), relabel, true),
        ("tier: api", token, Some(("shop/b", token)), delete, false),
        ("tier: api", token, None, delete, false),
        ("tier: none", token, Some(("shop/b", "")), delete, false),
        ("tier: api", header, None, delete, true),
        ("tier: api", header, None, relabel, true),
        ("tier: api", header, Some(("shop/b", header)), delete, false),
        ("tier: api", header, None, "shop/a { => shop/c {", false),
        ("tier: api", "", Some(("shop/b", "")), delete, false),
        ("tier: api", &one_claim, Some(("shop/b", &two_claims)), delete, false),
        ("tier: api", &two_claims, Some(("shop/b", &one_claim)), delete, true),
        ("app: cart", header, None, delete, false),
        (
            "tier: api",
            header,
            None,
            "} + tier: api => } + tier: api, istio.io/dataplane-mode: ambient, sidecar.istio.io/inject: 'false'",
            true,
        ),
    ] {
        let other = other.map_or_default(|(key, more)| format!("; {}", policy(key, "", more)));
        let workload = "+Deployment shop/api {image: api, ports: [{containerPort: 8080}]} + tier: api";
        let base = edit(PLATFORM, &format!("{workload}; {}{other}", policy("shop/a", labels, output)));
        let gaps = compare(&base, edits).gaps;
        let field = output.split(':').next().unwrap();
        let expected = format!("the change of {field} in RequestAuthentication shop/a is not simulated");
        let says: Vec<_> = gaps.into_iter().map(|gap| gap.says).filter(|says| says.starts_with("the change")).collect();
        assert_eq!(says, Vec::from_iter(is_lost.then_some(expected)), "{labels}, {output}{other}: {edits}");
    }
}

/// A Service without known clients, and a second one.
const SERVERS: &str = "
Deployment shop/api {image: api, ports: [{name: http, containerPort: 8080}, {name: admin, containerPort: 9090}]} + tier: api
Deployment shop/other {image: other, ports: [{name: http, containerPort: 7070}]}
Service shop/api {selector: {tier: api}, ports: [{name: http, port: 80, targetPort: http}]}
Service shop/other {selector: {app: other}, ports: [{name: http, port: 80, targetPort: 7070}]}
VirtualService shop/api {hosts: [api], http: [{route: [{destination: {host: api}}]}]}
PeerAuthentication shop/open {mtls: {mode: PERMISSIVE}}
";

#[test]
fn the_policies_count_at_the_port_and_workload_that_calls_reach() {
    let policy = |name: &str, spec: &str| format!("+AuthorizationPolicy shop/{name} {{{spec}}}");
    let of_api = |spec: &str| policy("api", &format!("selector: {{matchLabels: {{app: api}}}}, {spec}"));
    let (front, moved) =
        ("rules: [{from: [{source: {namespaces: [front]}}]}]", "containerPort: 8080 => containerPort: 8081");
    let ports = |action, ports| of_api(&format!("action: {action}, rules: [{{to: [{{operation: {{{ports}}}}}]}}]"));
    let two = "rules: [{from: [{source: {namespaces: [a]}}], to: [{operation: {ports: ['8080']}}]}, {from: [{source: {namespaces: [b]}}]}]";
    let (all, only_api) = (policy("all", front), format!("{}; {}", policy("none", ""), of_api(front)));
    let rename = "Deployment shop/api => Deployment shop/next";
    let canary = "+Deployment shop/next {image: api, ports: [{name: http, containerPort: 8080}]} + tier: api";
    let split = "{host: api}} => {host: api}, weight: 10}, {destination: {host: other}, weight: 90}";
    let plain = "+DestinationRule shop/api {host: api, trafficPolicy: {tls: {mode: DISABLE}}}";
    let strangers = of_api("action: DENY, rules: [{from: [{source: {notNamespaces: [front]}}]}]");
    let needs_token = of_api("rules: [{from: [{source: {requestPrincipals: ['*']}}]}]");
    for (base, edits, expected) in [
        (&ports("DENY", "notPorts: ['8080']"), moved, "problems"),
        (&ports("DENY", "ports: ['8081']"), moved, "problems"),
        (&ports("DENY", "ports: ['8082']"), moved, "clear"),
        (&ports("ALLOW", "notPorts: ['8081']"), moved, "problems"),
        (&of_api(two), "targetPort: http => targetPort: admin", "incomplete"),
        (&only_api, rename, "problems"),
        (&all, rename, "clear"),
        (&all, &format!("{rename}; front => frnot"), "incomplete"),
        (&only_api, canary, "problems"),
        (&all, canary, "clear"),
        (&only_api, split, "problems"),
        (&policy("other", &format!("selector: {{matchLabels: {{app: other}}}}, {front}")), split, "incomplete"),
        (&all, split, "clear"),
        (&policy("all", "rules: [{to: [{operation: {ports: ['8080']}}]}]"), split, "problems"),
        (&policy("all", "rules: [{to: [{operation: {ports: ['8080', '7070']}}]}]"), split, "clear"),
        (
            &"+NetworkPolicy shop/all {podSelector: {}, ingress: [{ports: [{port: 8080}]}]}".to_owned(),
            split,
            "problems",
        ),
        (&all, plain, "problems"),
        (&ports("ALLOW", "ports: ['8080']"), plain, "clear"),
        (&strangers, "PERMISSIVE => DISABLE", "problems"),
        (&policy("unused", "selector: {matchLabels: {app: none}}"), &needs_token, "incomplete"),
    ] {
        assert_conclusion(&edit(SERVERS, base), expected, &[edits]);
    }
}

#[test]
fn the_loss_of_a_service_entry_breaks_only_a_closed_mesh() {
    let open = edit(
        PLATFORM,
        "+ServiceEntry shop/pay {hosts: [pay.example], resolution: DNS, ports: [{number: 443, name: tls, protocol: TLS}]}",
    );
    assert_conclusion(&open, "clear", &["-ServiceEntry shop/pay"]);
    let closed = edit(&open, "+Sidecar shop/default {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}");
    assert_conclusion(&closed, "problems", &["-ServiceEntry shop/pay"]);
}

#[test]
fn an_error_needs_a_sure_call_and_a_sure_failure() {
    let plain = "'http://web'}]} => 'http://web'}]} + sidecar.istio.io/inject: 'false'";
    let policy = |client: &str| {
        let rule =
            format!("{{from: [{{source: {{namespaces: [{client}]}}}}], to: [{{operation: {{paths: [/price]}}}}]}}");
        format!(
            "-VirtualService shop/site; +AuthorizationPolicy shop/web {{selector: {{matchLabels: {{app: web}}}}, rules: [{rule}]}}"
        )
    };
    let secret = |keys: &str| {
        format!(
            "protocol: HTTP}} => protocol: HTTPS}}, tls: {{mode: SIMPLE, credentialName: site}}; +Secret shop/site {{{keys}}}"
        )
    };
    let http_route = |port: u16| {
        format!(
            "+HTTPRoute shop/web {{parentRefs: [{{group: '', kind: Service, name: web}}], rules: [{{matches: [{{path: {{value: /next}}}}], backendRefs: [{{name: web, port: {port}}}]}}]}}"
        )
    };
    let cases = [
        ("web:1 => web:2", None),
        ("-DestinationRule shop/stock", Some(Severity::Error)),
        ("labels: {version: v1} => labels: {version: v2}", Some(Severity::Hint)),
        ("labels: {version: v1} => labels: {version: v2}; +Namespace /shop {}", Some(Severity::Error)),
        ("{host: web} => {host: wbe}", Some(Severity::Error)),
        ("{host: web} => {host: elsewhere}", Some(Severity::Hint)),
        ("{host: web} => {host: elsewhere}; +Namespace /shop {}", Some(Severity::Error)),
        ("{host: web} => {host: elsewhere}; +Namespace /shop {}; +Database shop/db {}", Some(Severity::Hint)),
        ("[public] => [edge/shared]", None),
        ("[public] => [edge/shared]; {host: web} => {host: web, subset: none}", Some(Severity::Error)),
        (
            "+VirtualService shop/third {hosts: [stock], http: [{match: [{uri: {exact: /b}}], route: [{destination: {host: stock}}]}]}",
            Some(Severity::Error),
        ),
        (&http_route(80), None),
        (&http_route(8080), Some(Severity::Error)),
        (plain, Some(Severity::Error)),
        (&format!("{plain}; -PeerAuthentication shop/strict"), Some(Severity::Hint)),
        (&policy("shop"), None),
        (&policy("other"), Some(Severity::Error)),
        (&secret("cert: a, key: b"), None),
        (&secret("chain.pem: a, key.pem: b"), Some(Severity::Error)),
        ("+Namespace /shop {}; +Deployment shop/proxy {image: auto}", None),
        (
            "+Namespace /shop {}; +Deployment shop/proxy {image: auto} + sidecar.istio.io/inject: 'false'",
            Some(Severity::Error),
        ),
    ];
    let wrong = cases.iter().filter_map(|(edits, expected)| {
        let manifests = render(&edit(PLATFORM, edits), "new");
        let answer = with_options(None, |options| tracer_analyze::analyze(&manifests, options)).unwrap().answer;
        let worst = answer.findings.first().filter(|finding| finding.severity != Severity::Guess);
        (worst.map(|finding| finding.severity) != *expected).then(|| format!("{edits}: {worst:?}\n"))
    });
    let wrong: String = wrong.collect();
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn an_address_of_a_feature_that_is_off_is_a_hint() {
    for (name, file, expected) in [
        ("a.yaml", "{board: {enabled: true, url: 'http://web:80'}, other: {enabled: false}}", Severity::Error),
        ("a.yaml", "{board: {url: 'http://web:80', tls: {enabled: false}}}", Severity::Error),
        ("a.yaml", "{boards: [{enabled: false}, {enabled: true, url: 'http://web:80'}]}", Severity::Error),
        ("a.yaml", "{board: {enabled: false, url: 'http://web:80'}}", Severity::Hint),
        ("a.yaml", "{board: {enabled: false, url: 'http://web:81'}}", Severity::Hint),
        ("a.yaml", "{board: {enabled: false, client: {url: 'http://web:80'}}}", Severity::Hint),
        ("a.yaml", "{boardEnabled: false, boardUrl: 'http://web:81'}", Severity::Hint),
        ("a.yaml", "{logEnabled: false, loginUrl: 'http://web:81'}", Severity::Error),
        ("a.yaml", "{auth: {enabled: false}, authService: {url: 'http://web:81'}}", Severity::Error),
        ("a.yaml", "{myBoardEnabled: false, myBoard: {url: 'http://web:81'}}", Severity::Hint),
        ("a.properties", "log.enabled=false\nlogin.url=http://web:80", Severity::Error),
        ("a.properties", "board.enabled=false\nboard.url=http://web:80", Severity::Hint),
    ] {
        let mut web = workload("web", 1, "image: web");
        web["spec"]["template"]["spec"]["containers"][0]["volumeMounts"] = serde_json::json!([]);
        let policy = object("security.istio.io/v1", "AuthorizationPolicy", "none", "{}");
        let objects = [
            workload("cart", 1, "image: cart"),
            web,
            service("web", "{name: http, port: 80}"),
            config(&[(name, file)]),
            policy,
        ];
        assert_eq!(analyze(&objects).findings[0].severity, expected, "{file}");
    }
}
