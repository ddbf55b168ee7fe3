//! Invalid input: syntax errors, wrong types and unknown values. If possible, the valid parts of the input are still
//! read.

use crate::{facts, facts_and_unread, read, skipped};
use proptest::prelude::*;
use std::slice;
use tracer_objects::{FactsError, FactsRemark, IstioInstallation, ObjectKind, read_facts};

/// Returns the number of the YAML document with the syntax error, the line number, and the reason.
fn syntax_error(text: &str) -> (usize, usize, String) {
    match read(text).expect_err("malformed facts") {
        FactsError::Malformed { place: _, document, line, column: _, why } => (document, line, why),
        other => panic!("expected malformed facts, got {other}"),
    }
}

fn remarks(text: &str) -> Vec<String> {
    let report = read(text).expect("readable facts").report;
    report.remarks.iter().map(ToString::to_string).collect()
}

#[test]
fn reports_the_line_of_a_syntax_error() {
    let fine = "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: a\n";
    let no_kind = "not a Kubernetes object: it has no kind";
    let cases = [
        ("not yaml at all", 1, 1, "expected a map"),
        ("- a\n- b\n", 1, 1, "expected a map"),
        ("\n\n# nothing\nmetadata: {name: a}\n", 1, 4, no_kind),
        ("a: b: c\n", 1, 1, "mapping values are not allowed in this context"),
        ("kind: Pod\nmetadata: {name: a, namespace: b\nspec: {}\n", 1, 3, "did not find expected ',' or '}'"),
        ("kind: Pod\nmetadata: {name: a, namespace: b\n", 1, 2, "unclosed bracket '{'"),
        ("kind: Pod\nspec:\n  nodeName: \"n1\n", 1, 3, ""),
        ("apiVersion: networking.istio.io/v1\nkind: DestinationRule\nspec:\n  host: [a]\n", 1, 4, ""),
        ("kind: List\nitems:\n- metadata:\n    name: a\n", 1, 3, no_kind),
    ];
    for (text, document, line, why) in cases {
        let after = format!("# first\n---\n{fine}---\n{text}---\n{fine}");
        let found = syntax_error(&after);
        assert_eq!((found.0, found.1), (document + 1, line + 7), "{text:?}: {}", found.2);
        assert!(found.2.contains(why), "{text:?}: {:?}", found.2);
        let alone = syntax_error(text);
        assert_eq!((alone.0, alone.1), (document, line), "{text:?}: {}", alone.2);
    }
}

#[test]
fn the_message_of_a_syntax_error_has_the_place_and_the_remedy() {
    let (_dir, file) = crate::write_temp_file("apiVersion: v1\nkind: Service\nspec: a: b\n");
    let error = read_facts(slice::from_ref(&file), &IstioInstallation::default()).expect_err("malformed");
    let expected = format!(
        "{}: document 1, line 3, column 8: mapping values are not allowed in this context; correct it, or print the objects \
         again with `kubectl get -o yaml`",
        file.display()
    );
    assert_eq!(error.to_string(), expected);
}

#[test]
fn does_not_panic_on_a_truncated_document() {
    let text = "apiVersion: v1\nkind: List\nitems:\n- apiVersion: v1\n  kind: Pod\n  metadata:\n    name: \"web-0\"\n    \
                namespace: shop\n    annotations: {\"a\": \"b\"}\n  status:\n    podIP: 10.0.0.1\n    podIPs: [{ip: 10.0.0.1}]\n";
    let mut readable = 0;
    for end in 0..=text.len() {
        readable += usize::from(read(&text[..end]).is_ok());
    }
    assert!(readable > 1 && readable < text.len(), "{readable} of {} are readable", text.len());
}

#[test]
fn reports_a_syntax_error_in_the_mesh_configuration() {
    let text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio, namespace: istio-system}\ndata:\n  mesh: |\n    a: b: c\n";
    let (document, _, why) = syntax_error(text);
    assert_eq!(document, 1);
    assert!(why.contains("in key mesh") && why.contains("mapping values are not allowed"), "{why}");
}

#[test]
fn reads_the_other_objects_beside_an_invalid_one() {
    let text = "{apiVersion: v1, kind: Namespace, metadata: {name: a}}\n---\n\
                {apiVersion: v1, kind: Pod, metadata: {name: b, namespace: a}, status: {podIP: nowhere}}\n---\n\
                {apiVersion: v1, kind: Namespace, metadata: {}}\n";
    assert_eq!(skipped(text), ["Namespace without a name: metadata.name is missing"]);
    let upserts = read(text).expect("readable facts").deltas.len() - ObjectKind::IN_FILES.len();
    assert_eq!(upserts, 2);
}

#[test]
fn reports_probable_mistakes() {
    let pod = |name: &str, rest: &str| {
        format!("{{apiVersion: v1, kind: Pod, metadata: {{name: {name}, namespace: a}}, {rest}}}")
    };
    let service = "{apiVersion: v1, kind: Service, metadata: {name: s, namespace: a}, spec: {clusterIP: None}}";
    let with_ip = "status: {phase: Running, podIPs: [{ip: 10.0.0.1}], podIP: 10.0.0.1}";
    let host_network = "spec: {hostNetwork: true}, status: {phase: Running, podIP: 192.0.2.1}";
    let failed = "status: {phase: Failed, podIP: 10.0.0.1}";
    let text = [
        service.to_owned(),
        pod("waiting", "status: {phase: Pending}"),
        pod("p", with_ip),
        pod("q", with_ip),
        pod("old", failed),
        pod("h1", host_network),
        pod("h2", host_network),
    ]
    .join("\n---\n");
    assert_eq!(facts(&text).len(), 7, "none of it is an error");
    assert_eq!(
        remarks(&text),
        [
            "Service a/s has no ports",
            "Pod a/waiting has no IP yet",
            "pods a/p, a/q have the same address 10.0.0.1; are the facts from different times or clusters?",
        ]
    );
}

#[test]
fn uses_the_last_of_two_versions_of_an_object() {
    let namespace =
        |label| format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: a, labels: {{v: '{label}'}}}}}}");
    let same = format!("{}\n---\n{}", namespace("1"), namespace("1"));
    assert_eq!(remarks(&same), Vec::<String>::new());
    let differs = format!("{}\n---\n{}", namespace("1"), namespace("2"));
    let [remark] = &remarks(&differs)[..] else { panic!("expected one remark") };
    assert!(
        remark.starts_with("Namespace a is at ") && remark.contains(":1 and at ") && remark.contains(":3 with"),
        "{remark}"
    );
    assert_eq!(facts(&differs).len(), 1);
}

#[test]
fn accepts_an_empty_file_with_a_remark() {
    for text in ["", "# nothing\n", "---\n---\n"] {
        let facts = read(text).expect("readable facts");
        assert!(matches!(&*facts.report.remarks, [FactsRemark::Empty(_)]), "{text:?}");
        assert_eq!(facts.deltas.len(), ObjectKind::IN_FILES.len(), "{text:?}");
    }
}

#[test]
fn reports_the_line_of_an_error_in_truncated_json() {
    let half = "{\"apiVersion\": \"v1\",\n \"kind\": \"List\",\n \"items\": [\n  {\"kind\": \"Pod\",\n";
    let (document, line, why) = syntax_error(half);
    assert_eq!((document, line), (1, 4), "{why}");
}

#[test]
fn accepts_deep_objects_of_unknown_kinds() {
    let deep = (0..200).fold("1".to_owned(), |inner, _| format!("{{a: {inner}}}"));
    assert_eq!(facts(&format!("{{apiVersion: x/v1, kind: Deep, spec: {deep}}}")).len(), 0);
    let too_deep = (0..100_000).fold(String::new(), |inner, _| inner + "{a: ");
    let (_, _, why) = syntax_error(&too_deep);
    assert_ne!(why, "");
}

/// A test case that replaces the text `valid` in `object` with the text `invalid`. `unread` is the name by which the
/// error message must refer to the unreadable value.
struct Replacement {
    object: &'static str,
    valid: &'static str,
    invalid: &'static str,
    unread: &'static str,
}

const fn replace(
    object: &'static str,
    valid: &'static str,
    invalid: &'static str,
    unread: &'static str,
) -> Replacement {
    Replacement { object, valid, invalid, unread }
}

const POD: &str = "{apiVersion: v1, kind: Pod, metadata: {name: x, namespace: shop, labels: {app: web}}, \
                   spec: {nodeName: n1, hostNetwork: false}, status: {phase: Running, podIP: 10.0.0.1}}";
const SLICE: &str = "{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: x, namespace: shop}, \
                     addressType: IPv4, endpoints: [{addresses: [10.0.0.1]}], ports: [{port: 80, protocol: TCP}]}";
const SERVICE: &str = "{apiVersion: v1, kind: Service, metadata: {name: x, namespace: shop}, \
                       spec: {type: ClusterIP, clusterIP: 10.96.0.1, ports: [{port: 80}, {port: 81}], selector: {app: web}}}";
const NODE: &str = "{apiVersion: v1, kind: Node, metadata: {name: n1}, spec: {podCIDR: 10.0.0.0/24}, \
                    status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}}";
const NAMESPACE: &str = "{apiVersion: v1, kind: Namespace, metadata: {name: shop, labels: {a: b}, annotations: {}}}";
const MESH: &str = "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: \
                    '{enableAutoMtls: false, trustDomain: a, outboundTrafficPolicy: {mode: REGISTRY_ONLY}, rootNamespace: r}'}}";
const PEER: &str = "{apiVersion: security.istio.io/v1, kind: PeerAuthentication, metadata: {name: x, namespace: shop}, \
                    spec: {selector: {matchLabels: {a: b}}, mtls: {mode: STRICT}, portLevelMtls: {80: {mode: DISABLE}}}}";
const AUTHORIZATION: &str = "{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: x, \
                             namespace: shop, labels: {a: b}}, spec: {selector: {matchLabels: {a: b}}, action: DENY}}";
const RULE: &str = "{apiVersion: networking.istio.io/v1, kind: DestinationRule, metadata: {name: x, namespace: shop}, spec: \
                    {host: a, trafficPolicy: {tls: {mode: SIMPLE, sni: s}, loadBalancer: {simple: RANDOM}}, exportTo: [b]}}";
const ENTRY: &str = "{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: x, namespace: shop}, spec: \
                     {hosts: [a], ports: [{number: 80, name: p}], resolution: DNS, location: MESH_EXTERNAL, exportTo: [b]}}";
const SIDECAR: &str = "{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {name: x, namespace: shop}, spec: \
                       {outboundTrafficPolicy: {mode: ALLOW_ANY}, egress: [{hosts: [./*], bind: 10.0.0.1}]}}";
const ROUTES: &str = "{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: x, namespace: shop}, spec: \
                      {hosts: [a], http: [{match: [{port: 80, uri: {exact: /a}}], route: [{destination: {host: b}}]}]}}";

#[test]
fn ignores_unknown_fields() {
    for object in [POD, SLICE, SERVICE, NODE, NAMESPACE, MESH, PEER, AUTHORIZATION, RULE, ENTRY, SIDECAR, ROUTES] {
        let expected = facts_and_unread(object);
        assert_eq!((expected.0.len(), expected.1.len()), (1, 0), "{object}: {:?}", expected.1);
        let newer = object
            .replace("spec: {", "spec: {newField: {of: [a, 1]}, ")
            .replace("metadata: {", "newField: [1], metadata: {newField: 1, ")
            .replace("'{enable", "'{newField: {mode: 1}, enable");
        assert_ne!(newer, object);
        assert_eq!(facts_and_unread(&newer), expected, "{newer}");
    }
}

/// A value of the wrong type is left out, and the other values are still read. In these test cases, the value that is
/// left out has no effect on the fact. So the invalid object must become the same fact as the valid object.
#[test]
fn skips_only_the_values_of_the_wrong_type() {
    let cases = [
        replace(POD, "hostNetwork: false", "hostNetwork: [1]", "spec.hostNetwork"),
        replace(SLICE, "addressType: IPv4", "addressType: {a: 1}", "addressType"),
        replace(SERVICE, ", {port: 81}]", ", {port: 81}], externalName: []", "spec.externalName"),
        replace(NODE, "podCIDR: 10.0.0.0/24", "podCIDR: 10.0.0.0/24, podCIDRs: a", "spec.podCIDRs"),
        replace(NAMESPACE, "annotations: {}", "annotations: a", "metadata.annotations"),
        replace(MESH, "rootNamespace: r", "rootNamespace: r, trustDomainAliases: a", "trustDomainAliases"),
        replace(PEER, "shop}", "shop, labels: [a]}", "metadata.labels"),
        replace(AUTHORIZATION, "labels: {a: b}}", "labels: [a]}", "metadata.labels"),
        replace(RULE, "exportTo: [b]", "exportTo: [b, {c: d}]", "spec.exportTo[1]"),
        replace(ENTRY, "location: MESH_EXTERNAL", "location: []", "spec.location"),
        replace(SIDECAR, "egress: [", "ingress: 7, egress: [", "spec.ingress"),
        replace(ROUTES, "hosts: [a]", "hosts: [a], tcp: 7", "spec.tcp"),
    ];
    for Replacement { object, valid, invalid, unread } in cases {
        assert!(object.contains(valid), "{object}: {valid}");
        let (facts, errors) = facts_and_unread(&object.replace(valid, invalid));
        assert_eq!(facts, facts_and_unread(object).0, "{invalid}");
        let [error] = &errors[..] else { panic!("{invalid}: {errors:?}") };
        assert!(error.contains(&format!(": {unread} has the wrong type; ")), "{invalid}: {error}");
    }
}

#[test]
fn reports_a_mesh_setting_that_is_too_large() {
    let selectors = "{matchLabels: {team: shop}}, ".repeat(10_000);
    let unread = crate::unread(&MESH.replace("trustDomain: a", &format!("discoverySelectors: [{selectors}]")));
    assert!(
        unread.len() == 1 && unread[0].contains("discoverySelectors") && unread[0].contains("too large"),
        "{unread:?}"
    );
}

/// In the fact, an unknown value of an enumeration becomes `Unknown` or a default. For example, the mode `QUANTUM`
/// becomes `Unknown`.
#[test]
fn reports_an_unknown_value_and_reads_the_rest_of_the_object() {
    let cases = [
        (replace(POD, "10.0.0.1", "everywhere", "status.podIP \"everywhere\""), "node: \"n1\""),
        (replace(SLICE, "TCP", "QUIC", "ports[0].protocol \"QUIC\""), "10.0.0.1"),
        (replace(SERVICE, "type: ClusterIP", "type: Global", "spec.type \"Global\""), "10.96.0.1"),
        (replace(NODE, "10.0.0.0/24", "ten", "spec.podCIDR \"ten\""), "192.0.2.1"),
        (replace(MESH, "REGISTRY_ONLY", "ALLOW_SOME", "outboundTrafficPolicy.mode"), "auto_mtls: false"),
        (replace(MESH, "REGISTRY_ONLY", "ALLOW_SOME", "outboundTrafficPolicy.mode"), "outbound: Unknown"),
        (
            replace(PEER, "STRICT", "QUANTUM", "spec.mtls.mode \"QUANTUM\""),
            "mode: Unknown, port_level: [(80, Disable)]",
        ),
        (
            replace(PEER, "DISABLE", "QUANTUM", "spec.portLevelMtls[80].mode"),
            "mode: Strict, port_level: [(80, Unknown)]",
        ),
        (replace(RULE, "SIMPLE", "QUANTUM", "spec.trafficPolicy.tls.mode"), "mode: Unknown, sni: Some(\"s\")"),
        (replace(RULE, "RANDOM", "NEAREST", "spec.trafficPolicy.loadBalancer.simple"), "mode: Simple"),
        (replace(ENTRY, "DNS", "GOSSIP", "spec.resolution \"GOSSIP\""), "number: 80"),
        (replace(ENTRY, "MESH_EXTERNAL", "MOON", "spec.location \"MOON\""), "resolution: Dns"),
        (replace(SIDECAR, "ALLOW_ANY", "ASK", "spec.outboundTrafficPolicy.mode"), "outbound: Some(Unknown)"),
        (replace(ROUTES, "exact: /a", "template: /a", "spec.http[0].match[].uri"), "port: Some(80)"),
        (replace(ROUTES, "exact: /a", "template: /a", "spec.http[0].match[].uri"), "has_unread_condition: true"),
    ];
    for (Replacement { object, valid, invalid, unread }, remaining) in cases {
        assert!(object.contains(valid), "{object}: {valid}");
        let (facts, errors) = facts_and_unread(&object.replace(valid, invalid));
        let [error] = &errors[..] else { panic!("{invalid}: {errors:?}") };
        assert!(error.contains(&format!(": {unread} ")), "{invalid}: {error}");
        let fact = format!("{facts:?}");
        assert!(fact.contains(remaining), "{invalid}: no {remaining} in {fact}");
    }
}

#[test]
fn descriptions_of_unreadable_values_are_short_and_printable() {
    let long = "x".repeat(10_000);
    let ports: Vec<_> = (70_000..71_000).map(|port| format!("{{port: {port}}}")).collect();
    for (valid, invalid) in [
        ("type: ClusterIP", format!("type: {long}")),
        ("type: ClusterIP", "type: \"a\\u001b[2J\\u202eb\"".to_owned()),
        ("{port: 80}", ports.join(", ")),
    ] {
        let (facts, errors) = facts_and_unread(&SERVICE.replace(valid, &invalid));
        assert_eq!((facts.len(), errors.len()), (1, 1));
        assert!(errors[0].len() < 2000 && !errors[0].contains(['\u{1b}', '\u{202e}']), "{}", errors[0]);
    }
}

proptest! {
    #[test]
    fn does_not_panic_on_any_text(
        parts in prop::collection::vec(prop_oneof![
            Just("kind: Pod\n"), Just("apiVersion: v1\n"), Just("---\n"), Just("...\n"), Just("metadata:\n"), Just("  name: a\n"),
            Just("  namespace: b\n"), Just("items:\n"), Just("- "), Just("{"), Just("}"), Just("["), Just("]"), Just("*a"), Just("&a "),
            Just("<<: "), Just("!!str "), Just("\""), Just("'"), Just("|\n"), Just("? "), Just(": "), Just("#"), Just("%YAML 1.2\n"),
            Just("\t"), Just("\u{feff}"), Just("\0"), Just("é"), Just("kind: List\n"), Just("status: {podIP: 10.0.0.1}\n"), Just(","),
        ], 0..40),
    ) {
        let text = parts.concat();
        if let Err(error) = read(&text) {
            prop_assert!(!error.to_string().contains('\n'), "{}", error);
        }
    }

    #[test]
    fn does_not_panic_on_any_value(value in "[-a-z0-9*.,:/~]{0,12}", number in any::<i64>()) {
        for object in [
            "kind: Pod, status: {podIPs: [{ip: 'V'}], startTime: 'V'}, metadata: {creationTimestamp: 'V', ownerReferences: [{kind: Job, \
             name: 'V', controller: true}], annotations: {sidecar.istio.io/status: 'V'}}, spec: {containers: [{name: istio-proxy, \
             image: 'V', ports: [{containerPort: N}]}], initContainers: [{name: istio-init, args: [-p, 'V', -b, 'V', 'V', -i]}]}",
            "kind: Service, metadata: {annotations: {networking.istio.io/exportTo: 'V'}}, spec: {clusterIP: 'V', ports: [{port: N, \
             targetPort: 'V'}, {port: 1, targetPort: N}]}",
            "kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: \"protocolDetectionTimeout: 'V'\"}",
        ] {
            let text = object.replace('V', &value).replace('N', &number.to_string());
            let _result = read(&format!("{{apiVersion: v1, {text}}}"));
        }
    }
}
