//! Ambient mode: what the ztunnels of the client and of the server do with a connection.

use crate::fix::fix_call;
use crate::mesh::{Mesh, addr, app_label, authorization, call, client_hello, http, key};
use tracer_istio::mesh::facts::*;
use tracer_istio::net::{Endpoint, Ktime};
use tracer_istio::verdict::{Cause, Reason, Security};
use tracer_istio::walk::outcome::{Call, Circumstances, ClientBytes, HopBytes, HopTarget};
use tracer_istio::walk::{explain, walk};

fn mesh() -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.ambient_pod("amb/a-0", "10.0.0.20").ambient_pod("amb/b-0", "10.0.0.21");
    mesh
}

fn addresses(endpoints: &[Endpoint]) -> Vec<String> {
    endpoints.iter().map(ToString::to_string).collect()
}

#[test]
fn uses_hbone_between_ambient_pods_on_any_port() {
    let mesh = mesh();
    for sends in [ClientBytes::Nothing, ClientBytes::Other, http("x"), client_hello("a")] {
        let outcome = mesh.walk_one("amb/a-0", "10.0.0.21:7777", sends);
        assert_eq!((outcome.reason, outcome.security), (Reason::AmbientHbone, Security::MutualTls));
        assert_eq!(outcome.caveats, []);
        let hop = outcome.path.hop.expect("a hop");
        assert_eq!((hop.begins, addresses(&hop.via)), (HopBytes::Hbone, vec!["10.0.0.21:15008".to_owned()]));
        assert!(matches!(&hop.to, HopTarget::OneOf(at) if addresses(at) == ["10.0.0.21:7777"]), "{:?}", hop.to);
    }
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.20:80", http("x")), Reason::SelfCall);
}

#[test]
fn sends_plaintext_to_a_sidecar_without_hbone() {
    let mut mesh = mesh();
    let (reason, causes) = mesh.causes("amb/a-0", "10.0.0.2:9000", ClientBytes::Other);
    assert_eq!((reason, causes), (Reason::PlaintextToStrict, vec![Cause::AmbientToSidecar]));
    mesh.pod_with("app/db-0", "10.0.0.2", |pod| {
        let tunnel = ("networking.istio.io/tunnel".into(), "http".into());
        pod.labels = pod.labels.iter().cloned().chain([tunnel]).collect();
    });
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.2:9000", ClientBytes::Other), Reason::AmbientHbone);
}

#[test]
fn denies_clients_without_identity_if_strict() {
    let mut mesh = mesh();
    for (from, cause) in [("legacy/plain", Cause::SourceNotInMesh), ("app/client", Cause::PortUndeclared)] {
        for sends in [ClientBytes::Nothing, http("x"), client_hello("a")] {
            let (reason, causes) = mesh.causes(from, "10.0.0.21:7777", sends);
            assert_eq!((reason, causes[0]), (Reason::AmbientPolicyDenied, cause), "{from}");
            assert_eq!(causes.contains(&Cause::SidecarToAmbient), from == "app/client");
        }
    }
    mesh.mtls_mode("amb", MtlsMode::Permissive);
    assert_eq!(
        mesh.reason("legacy/plain", "10.0.0.21:7777", ClientBytes::Nothing),
        Reason::SourceUncaptured,
        "ztunnel does not wait for the first bytes"
    );
}

#[test]
fn passes_calls_to_pods_outside_the_mesh_through() {
    let mesh = mesh();
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.9:80", http("x")), Reason::Passthrough);
}

#[test]
fn sends_cluster_ip_calls_to_endpoints() {
    let mut mesh = mesh();
    mesh.cluster_ip("amb/b", "10.96.0.7", &[("http", 80, 8080)], &["amb/b-0"]);
    let outcome = mesh.walk_one("amb/a-0", "10.96.0.7:80", http("b"));
    assert_eq!(outcome.reason, Reason::AmbientHbone);
}

#[test]
fn has_one_reason_for_any_first_bytes() {
    let outcomes = mesh().walk("amb/a-0", "10.0.0.21:7777", ClientBytes::Unknown);
    assert_eq!(outcomes.len(), 4);
    assert!(outcomes.iter().all(|outcome| outcome.reason == Reason::AmbientHbone));
}

#[test]
fn uses_hbone_from_a_sidecar_to_ambient_endpoints_of_a_service() {
    let mut mesh = mesh();
    mesh.cluster_ip("amb/b", "10.96.0.7", &[("http", 80, 8080)], &["amb/b-0"]);
    let outcome = mesh.walk_one("app/client", "10.96.0.7:80", http("b.amb"));
    assert_eq!((outcome.reason, outcome.security), (Reason::ServiceVip, Security::MutualTls));
    let hop = outcome.path.hop.expect("a hop");
    assert_eq!(hop.begins, HopBytes::Hbone);
    assert_eq!(addresses(&hop.via), ["10.0.0.21:15008"]);
    mesh.destination_rule("amb/b", "b.amb.svc.cluster.local", ClientTlsMode::Disable);
    assert_eq!(mesh.reason("app/client", "10.96.0.7:80", http("b.amb")), Reason::AmbientPolicyDenied);
}

/// ztunnel itself chooses an endpoint of the Service. If the Service has no endpoint for the called port, ztunnel
/// closes the connection.
#[test]
fn sends_service_calls_to_endpoints_or_nowhere() {
    let mut mesh = mesh();
    mesh.cluster_ip("legacy/plain", "10.96.0.8", &[("http", 80, 8080)], &["legacy/plain"]);
    mesh.cluster_ip::<(&str, u16)>("amb/empty", "10.96.0.9", &[("http", 80)], &[]);
    let outcome = mesh.walk_one("amb/a-0", "10.96.0.8:80", http("plain"));
    let hop = outcome.path.hop.expect("a hop");
    assert_eq!((outcome.reason, hop.via), (Reason::Passthrough, vec![]));
    assert!(matches!(&hop.to, HopTarget::OneOf(at) if addresses(at) == ["10.0.0.9:8080"]), "{:?}", hop.to);
    for to in ["10.96.0.9:80", "10.96.0.8:81"] {
        assert_eq!(mesh.reason("amb/a-0", to, http("x")), Reason::NoHealthyUpstream, "{to}");
    }
    mesh.service_entry("amb/outside", (443, "TLS"), |entry| {
        entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
    });
    let hop = mesh.walk_one("amb/a-0", "192.0.2.7:443", client_hello("x")).path.hop.expect("a hop");
    assert!(matches!(&hop.to, HopTarget::OneOf(at) if addresses(at) == ["10.9.9.9:443"]), "{:?}", hop.to);
}

#[test]
fn ztunnel_ignores_a_hidden_service_entry() {
    for (entry, default, is_used) in [
        ("app/outside", Visibility::Public, true),
        ("app/outside", Visibility::Namespace, false),
        ("amb/outside", Visibility::Namespace, true),
        ("amb/outside", Visibility::None, false),
    ] {
        let mut mesh = mesh();
        let limit = ServiceEntryVisibility { default, policies: Vec::new(), applies_to_sidecars: false };
        mesh.change_config(|config| config.service_entry_visibility = Some(limit));
        mesh.service_entry(entry, (443, "TLS"), |entry| {
            entry.addresses = vec!["192.0.2.7/32".parse().expect("a network")];
        });
        let hop = mesh.walk_one("amb/a-0", "192.0.2.7:443", client_hello("x")).path.hop.expect("a hop");
        assert_eq!(matches!(hop.to, HopTarget::OneOf(_)), is_used, "{entry} {default:?}");
    }
}

/// The kubelet and pods with `hostNetwork` bypass ztunnel if they call a pod on their own node.
#[test]
fn exempts_clients_on_the_pods_own_node() {
    let mut mesh = mesh();
    for (name, address) in [("node", "192.0.2.1"), ("other", "192.0.2.2")] {
        mesh.upsert(Fact::Node(Node {
            name: name.into(),
            addresses: [addr(address)].into_iter().collect(),
            pod_cidrs: [].into_iter().collect(),
            kubelet_minor: None,
            locality: None,
        }));
        mesh.pod_with(&format!("host/{name}"), address, |pod| {
            (pod.host_network, pod.node, pod.enrolment) = (true, name.into(), Enrolment::None.into());
        });
    }
    mesh.upsert(authorization("amb/deny-all", AuthorizationAction::Deny, None));
    for from in ["192.0.2.1", "host/node"] {
        assert_eq!(mesh.reason(from, "10.0.0.21:80", http("x")), Reason::SourceUncaptured, "{from}");
    }
    for from in ["192.0.2.2", "host/other"] {
        assert_eq!(mesh.reason(from, "10.0.0.21:80", http("x")), Reason::AmbientPolicyDenied, "{from}");
    }
    let forwarded = Circumstances { forwarded_by_node: true, ..Circumstances::default() };
    let call = Call { circumstances: forwarded, ..call("192.0.2.1", "10.0.0.21:80", http("x")) };
    assert_eq!(
        walk(&mesh.index, &call, Ktime(2))[0].reason,
        Reason::AmbientPolicyDenied,
        "a connection that the node only forwards, for a NodePort, does not bypass ztunnel"
    );
}

/// By default, ztunnel captures a pod's DNS queries and its inbound plaintext connections. Annotations of the pod
/// (`AmbientCapture`) can turn off each of the two.
#[test]
fn captures_dns_and_inbound_connections_by_default() {
    let mut mesh = mesh();
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.21:53", ClientBytes::Other), Reason::DnsProxy);
    assert_eq!(mesh.reason("legacy/plain", "10.0.0.20:80", http("x")), Reason::AmbientPolicyDenied);
    let capture = AmbientCapture { inbound: false, dns: false, is_pending: false };
    mesh.pod_with("amb/a-0", "10.0.0.20", |pod| pod.enrolment = Enrolment::Ambient(capture).into());
    assert_eq!(mesh.reason("amb/a-0", "10.0.0.21:53", ClientBytes::Other), Reason::AmbientHbone);
    assert_eq!(mesh.reason("legacy/plain", "10.0.0.20:80", http("x")), Reason::SourceUncaptured);
    assert_eq!(mesh.reason("amb/b-0", "10.0.0.20:80", http("x")), Reason::AmbientHbone);
}

#[test]
fn explains_whether_ztunnel_captures_a_call() {
    let mut mesh = mesh();
    mesh.cluster_ip("amb/b", "10.96.0.7", &[("http", 80, 8080)], &["amb/b-0"]);
    mesh.pod_with("legacy/agent", "192.168.0.1", |pod| {
        pod.enrolment = Enrolment::None.into();
        pod.host_network = true;
    });
    let capture = AmbientCapture { inbound: false, dns: true, is_pending: false };
    mesh.pod_with("amb/c-0", "10.0.0.22", |pod| pod.enrolment = Enrolment::Ambient(capture).into());
    let last_step = |from: &str, to: &str| {
        explain(&mesh.index, &call(from, to, http("b")), Ktime(2))[0].steps.last().expect("a step").clone()
    };
    let captured = last_step("amb/a-0", "10.96.0.7:80");
    assert_eq!(captured.decision, "amb/b-0, port 8080, STRICT: delivered to the application");
    assert_eq!(last_step("legacy/agent", "10.0.0.21:8080").because, "connections from its own node bypass ztunnel");
    assert!(last_step("legacy/plain", "10.0.0.22:8080").because.contains("bypass-inbound-capture"));
}

const TO_B: &str = "10.0.0.21:9000";

fn condition(attribute: Attribute, value: &str) -> AttributeMatch {
    AttributeMatch { attribute, values: vec![value.into()], not_values: Vec::new() }
}

fn negated(attribute: Attribute, value: &str) -> AttributeMatch {
    AttributeMatch { attribute, values: Vec::new(), not_values: vec![value.into()] }
}

fn rule_from(conditions: &[AttributeMatch]) -> AuthorizationRule {
    AuthorizationRule { from: vec![conditions.to_vec()], ..AuthorizationRule::default() }
}

fn rule_to(items: &[&[AttributeMatch]]) -> AuthorizationRule {
    AuthorizationRule { to: items.iter().map(|item| item.to_vec()).collect(), ..AuthorizationRule::default() }
}

fn rule_when(conditions: &[AttributeMatch]) -> AuthorizationRule {
    AuthorizationRule { when: conditions.to_vec(), ..AuthorizationRule::default() }
}

fn policy(action: AuthorizationAction, rule: AuthorizationRule) -> AuthorizationPolicy {
    AuthorizationPolicy {
        key: key("amb/policy"),
        selector: None,
        targets: Vec::new(),
        action,
        dry_run: false,
        rules: vec![rule],
    }
}

/// Returns a PERMISSIVE mesh with this policy. The pod `amb/a-0` has the service account `a`.
fn mesh_with(policy: AuthorizationPolicy) -> Mesh {
    let mut mesh = mesh();
    mesh.mtls_mode("istio-system", MtlsMode::Permissive).upsert(Fact::AuthorizationPolicy(policy));
    mesh.pod_with("amb/a-0", "10.0.0.20", |pod| {
        pod.enrolment = Enrolment::Ambient(AmbientCapture::default()).into();
        std::sync::Arc::make_mut(&mut pod.template).service_account = "a".into();
    });
    mesh
}

#[track_caller]
fn is_denied(mesh: &Mesh, from: &str) -> bool {
    let outcome = mesh.walk_one(from, TO_B, http("x"));
    assert_eq!(outcome.caveats, []);
    outcome.reason == Reason::AmbientPolicyDenied
}

/// The pod `amb/a-0` sends a GET request. Each row has a rule, and two flags for whether the rule matches this request.
/// The first flag is for the rule in an ALLOW policy, and the second is for the rule in a DENY policy.
#[test]
fn matches_rules_as_ztunnel_does() {
    use Attribute as A;
    let port = || condition(A::DestinationPort, "9000");
    let get = || condition(A::Method, "GET");
    let namespace = |value| condition(A::SourceNamespace, value);
    let rows = [
        (AuthorizationRule::default(), true, true),
        (rule_from(&[condition(A::SourcePrincipal, "cluster.local/ns/amb/sa/a")]), true, true),
        (rule_from(&[condition(A::SourcePrincipal, "*/sa/b")]), false, false),
        (rule_from(&[condition(A::SourceServiceAccount, "a")]), true, true),
        (rule_from(&[condition(A::SourceServiceAccount, "app/a")]), false, false),
        (rule_from(&[namespace("am*"), condition(A::SourceIp, "10.0.0.16/28")]), true, true),
        (rule_from(&[namespace("amb"), negated(A::SourceIp, "10.0.0.20")]), false, false),
        (rule_to(&[&[condition(A::DestinationPort, "80")], &[port()]]), true, true),
        (rule_when(&[port(), condition(A::DestinationIp, "10.0.0.21")]), true, true),
        (rule_when(&[port(), namespace("app")]), false, false),
        // In ztunnel, `a*b` does not match the namespace `amb`. Envoy would accept a wildcard in the middle.
        (rule_from(&[namespace("a*b")]), false, false),
        // ztunnel cannot check HTTP conditions, such as the method. So istiod removes an ALLOW rule that has such a
        // condition. From a DENY rule, istiod removes only the condition.
        (rule_to(&[&[port(), condition(A::Method, "POST")]]), false, true),
        (rule_to(&[&[port()], &[get()]]), false, true),
        (rule_from(&[namespace("amb"), condition(A::RemoteIp, "192.0.2.0/24")]), false, true),
        // A rule's `from`, `to` and `when` are lists of items, and each item has conditions. In `when`, each condition
        // is an item of its own. If istiod removes all conditions from an item, this item never matches.
        (rule_to(&[&[get()]]), false, false),
        (rule_from(&[negated(A::RequestPrincipal, "*")]), false, false),
        (rule_to(&[&[negated(A::DestinationPort, "no-number")]]), false, false),
        (rule_when(&[port(), negated(A::Sni, "x")]), false, false),
        (rule_when(&[condition(A::SourceServiceAccount, "a")]), false, false),
        // istiod does not pass trust domains on to ztunnel.
        (rule_from(&[condition(A::SourceTrustDomain, "cluster.local")]), false, false),
        (rule_from(&[namespace("amb"), condition(A::SourceTrustDomain, "other")]), true, true),
    ];
    for (rule, allows, denies) in rows {
        let is_denied = |action| is_denied(&mesh_with(policy(action, rule.clone())), "amb/a-0");
        let found = (!is_denied(AuthorizationAction::Allow), is_denied(AuthorizationAction::Deny));
        assert_eq!(found, (allows, denies), "{rule:?}");
    }
}

#[test]
fn ztunnel_knows_no_aliases_of_the_trust_domain() {
    for (domain, expected) in [("corp.example", false), ("old.example", true), ("cluster.local", true)] {
        let principal = condition(Attribute::SourcePrincipal, &format!("{domain}/ns/amb/sa/a"));
        let mut mesh = mesh_with(policy(AuthorizationAction::Allow, rule_from(&[principal])));
        mesh.change_config(|config| {
            (config.trust_domain, config.trust_domain_aliases) = ("corp.example".into(), vec!["old.example".into()]);
        });
        assert_eq!(is_denied(&mesh, "amb/a-0"), expected, "{domain}");
    }
}

#[test]
fn ztunnel_enforces_only_the_policies_of_the_pod() {
    let deny = || policy(AuthorizationAction::Deny, AuthorizationRule::default());
    let custom = AuthorizationAction::Custom { provider: "missing".into() };
    for (policy, expected) in [
        (AuthorizationPolicy { key: key("istio-system/all"), ..deny() }, true),
        (AuthorizationPolicy { key: key("istio-system/b"), selector: Some(app_label("b")), ..deny() }, true),
        (AuthorizationPolicy { key: key("app/all"), ..deny() }, false),
        (AuthorizationPolicy { selector: Some(app_label("a")), ..deny() }, false),
        (AuthorizationPolicy { dry_run: true, ..deny() }, false),
        (AuthorizationPolicy { action: custom, ..deny() }, false),
        (AuthorizationPolicy { action: AuthorizationAction::Allow, rules: Vec::new(), ..deny() }, true),
    ] {
        assert_eq!(is_denied(&mesh_with(policy.clone()), "amb/a-0"), expected, "{policy:?}");
    }
    let mesh = mesh_with(AuthorizationPolicy { selector: Some(Labels::default()), ..deny() });
    let outcome = mesh.walk_one("amb/a-0", TO_B, http("x"));
    assert_eq!(outcome.reason, Reason::AmbientHbone);
    assert!(outcome.caveats[0].to_string().contains("empty selector"), "{:?}", outcome.caveats);
}

#[test]
fn names_the_rule_that_denies_a_call_in_a_tunnel() {
    let mut mesh =
        mesh_with(policy(AuthorizationAction::Deny, rule_to(&[&[condition(Attribute::DestinationPort, "9000")]])));
    mesh.cluster_ip("amb/b", "10.96.0.7", &[("tcp", 80, 9000), ("tcp-other", 9000, 9001)], &["amb/b-0"]);
    for from in ["amb/a-0", "app/client"] {
        // `request: None` means that the HTTP request is unknown, as for an observed call. The client also sends no
        // first bytes. The simulation can still evaluate the policy, because ztunnel decides before it reads any data.
        let observed = Call { request: None, ..call(from, "10.96.0.7:80", ClientBytes::Nothing) };
        let [outcome] = &explain(&mesh.index, &observed, Ktime(2))[..] else { panic!("several outcomes") };
        assert_eq!((outcome.reason, outcome.security), (Reason::AmbientPolicyDenied, Security::MutualTls), "{from}");
        assert_eq!((&outcome.causes[..], &outcome.caveats[..]), (&[][..], &[][..]));
        assert_eq!(outcome.steps.last().expect("a step").because, "AuthorizationPolicy amb/policy, rule 1");
        let to_other_port = mesh.reason(from, "10.96.0.7:9000", ClientBytes::Other);
        assert_ne!(to_other_port, Reason::AmbientPolicyDenied, "the policy names the pod's port, not the Service's");
    }
}

#[test]
fn a_plaintext_client_has_no_identity_at_ztunnel() {
    let from_legacy = || rule_from(&[condition(Attribute::SourceNamespace, "legacy")]);
    assert!(!is_denied(&mesh_with(policy(AuthorizationAction::Deny, from_legacy())), "legacy/plain"));
    let causes = |mesh: &Mesh| mesh.causes("legacy/plain", TO_B, ClientBytes::Other);
    let mut mesh = mesh_with(policy(AuthorizationAction::Allow, from_legacy()));
    assert_eq!(causes(&mesh), (Reason::AmbientPolicyDenied, vec![Cause::SourceNotInMesh]));
    mesh.mtls_mode("amb", MtlsMode::Strict);
    assert_eq!(fix_call(&mut mesh, "legacy/plain", TO_B, ClientBytes::Other), None, "PERMISSIVE would not be enough");
    let by_address = rule_from(&[condition(Attribute::SourceIp, "10.0.0.9")]);
    let mesh = mesh_with(policy(AuthorizationAction::Deny, by_address));
    assert_eq!(causes(&mesh), (Reason::AmbientPolicyDenied, vec![]), "joining the mesh would not help the client");
}

#[test]
fn a_gateway_has_its_identity_at_ztunnel() {
    for (namespace, expected) in [("edge", Reason::FromGateway), ("amb", Reason::AmbientPolicyDenied)] {
        let rule = rule_from(&[condition(Attribute::SourceNamespace, namespace)]);
        let mut mesh = mesh_with(policy(AuthorizationAction::Allow, rule));
        mesh.pod_with("edge/gateway", "10.0.0.30", |pod| pod.enrolment = Enrolment::Gateway.into());
        assert_eq!(mesh.security("edge/gateway", TO_B, http("x")), (expected, Security::MutualTls));
    }
}

/// A label of the destination names a waypoint that does not exist. So the client's ztunnel connects directly, and the
/// destination sees the client's own identity.
#[test]
fn checks_the_client_itself_if_the_waypoint_is_missing() {
    let from_amb = rule_from(&[condition(Attribute::SourceNamespace, "amb")]);
    let mut mesh = mesh_with(policy(AuthorizationAction::Deny, from_amb));
    mesh.pod_with("amb/b-0", "10.0.0.21", |pod| {
        pod.enrolment = Enrolment::Ambient(AmbientCapture::default()).into();
        pod.labels = [("istio.io/use-waypoint".into(), "way".into())].into_iter().collect();
    });
    assert_eq!(mesh.reason("amb/a-0", TO_B, ClientBytes::Other), Reason::AmbientPolicyDenied);
}
