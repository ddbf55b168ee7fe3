//! No patch lowers the protection in silence. The oracle tries every call of a small random mesh with concrete requests,
//! before and after each patch. It shares only the simulation with the search for side effects.

use crate::mesh::{Mesh, addr, app_label, call, client_hello, destination, http, key, route};
use crate::network_policy::deny;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use tracer_istio::fix::{ObjectChange, RejectedCall, Weakening, find_fix};
use tracer_istio::mesh::facts::*;
use tracer_istio::mesh::request::{RequestHead, Token};
use tracer_istio::net::{Endpoint, Ktime, Name};
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Cause, Reason, Security};
use tracer_istio::walk::outcome::{ArrivalEnd, Call, CallSource, ClientBytes, HopTarget};
use tracer_istio::walk::walk;

const PATCHES_OF_MESH: usize = 4;
const SERVER: &str = "shop/web-0";
const CLIENTS: [&str; 6] = ["shop/cart-0", "shop/pay-0", "far/job-0", "far/bot-0", "far/lean-0", "old/plain-0"];
const PORTS: [u16; 3] = [8080, 9000, 3306];
const HOSTS: [&str; 4] = ["web.shop.svc.cluster.local", "peers.shop.svc.cluster.local", "10.0.1.1", "10.96.0.1"];

/// A seeded source of choices (`SplitMix64`).
struct Choices(u64);

impl Choices {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from(mixed >> 40).expect("24 bits") % limit
    }

    fn one_in(&mut self, limit: usize) -> bool {
        self.below(limit) == 0
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())].clone()
    }
}

fn build_rule(choices: &mut Choices) -> AuthorizationRule {
    let mut condition = |options: &[(Attribute, &str)]| {
        let (attribute, value) = choices.pick(options);
        let (values, not_values) = (vec![Name::from(value)], Vec::new());
        let (values, not_values) = if choices.one_in(4) { (not_values, values) } else { (values, not_values) };
        Vec::from_iter(choices.one_in(2).then_some(AttributeMatch { attribute, values, not_values }))
    };
    let from = condition(&[
        (Attribute::SourceNamespace, "shop"),
        (Attribute::SourceNamespace, "far"),
        (Attribute::SourcePrincipal, "cluster.local/ns/far/sa/bot"),
        (Attribute::SourcePrincipal, "cluster.local/ns/shop/sa/pay"),
        (Attribute::SourcePrincipal, "*"),
        (Attribute::RequestPrincipal, "*"),
    ]);
    let request = condition(&[(Attribute::Path, "/admin*"), (Attribute::Method, "POST"), (Attribute::Host, "web.*")]);
    let when = condition(&[(Attribute::DestinationPort, "8080"), (Attribute::DestinationPort, "9000")]);
    AuthorizationRule { from: vec![from], to: vec![request], when }
}

fn build_mesh(seed: u64) -> Mesh {
    let (mut choices, mut mesh) = (Choices(seed), Mesh::new());
    let outbound = if choices.one_in(4) { OutboundPolicy::RegistryOnly } else { OutboundPolicy::AllowAny };
    mesh.change_config(|config| {
        config.outbound = outbound;
        let provider = AuthorizationProvider {
            name: "opa".into(),
            service: HOSTS[0].into(),
            http_only: true,
            sets_headers: Vec::new(),
        };
        config.authorization_providers = vec![provider];
    });
    mesh.mtls_mode("istio-system", choices.pick(&[MtlsMode::Strict, MtlsMode::Permissive]));
    for (host, name) in (1..).zip([SERVER].into_iter().chain(CLIENTS)) {
        mesh.pod_with(name, &format!("10.0.1.{host}"), |pod| {
            let template = Arc::make_mut(&mut pod.template);
            template.service_account = pod.labels.get("app").expect("a label").clone();
            template.container_ports = Some(PORTS.into());
            match name {
                "far/lean-0" => pod.enrolment = Enrolment::Ambient(AmbientCapture::default()).into(),
                "old/plain-0" => pod.enrolment = Enrolment::None.into(),
                _ => {}
            }
            pod.tls_mode_istio = matches!(*pod.enrolment, Enrolment::Sidecar(_));
        });
    }
    if choices.one_in(6) {
        mesh.change_capture(SERVER, |capture| capture.exclude_inbound_ports.push(9000));
    }
    let mut services =
        [("shop/web", ServiceKind::ClusterIp([addr("10.96.0.1")].into())), ("shop/peers", ServiceKind::Headless)];
    services.rotate_left(choices.below(2));
    for (name, kind) in services {
        let names = [["http-a", "tcp-a", "a"], ["http-b", "tcp-b", "b"], ["http-c", "tcp-c", "c"]];
        let ports =
            names.into_iter().zip(PORTS).filter_map(|(names, port)| Some((*names.get(choices.below(5))?, port)));
        let (ports, export_to): (Vec<_>, _) = (ports.collect(), choices.one_in(6).then_some(ExportTo::OwnNamespace));
        mesh.service(name, kind, &ports, &[SERVER], |service| {
            (service.selector, service.export_to) = (app_label("web"), export_to);
        });
    }
    let custom = AuthorizationAction::Custom { provider: "opa".into() };
    for (name, action) in
        [("shop/allow", AuthorizationAction::Allow), ("shop/deny", AuthorizationAction::Deny), ("shop/ask", custom)]
    {
        let count = choices.pick(if name == "shop/allow" { &[0, 2, 3] } else { &[0, 0, 1] });
        let rules: Vec<_> = (0..count).map(|_| build_rule(&mut choices)).collect();
        if !rules.is_empty() {
            let (key, selector) = (key(name), Some(app_label("web")));
            let policy = AuthorizationPolicy { key, selector, targets: Vec::new(), action, dry_run: false, rules };
            mesh.upsert(Fact::AuthorizationPolicy(policy));
        }
    }
    if choices.one_in(3) {
        let rules = vec![JwtRule { issuer: "id".into(), keys: Some("keys".into()), ..JwtRule::default() }];
        let policy = RequestAuthentication { key: key("shop/sign-in"), selector: None, targets: Vec::new(), rules };
        mesh.upsert(Fact::RequestAuthentication(policy));
    }
    if choices.one_in(4) {
        let (hosts, outbound) =
            (vec![choices.pick(&["./*", "*/*"]).into()], choices.pick(&[None, Some(OutboundPolicy::RegistryOnly)]));
        let egress = vec![EgressListener { port: None, bind: None, hosts }];
        mesh.sidecar("far/default", |sidecar| (sidecar.egress, sidecar.outbound) = (egress, outbound));
    }
    if choices.one_in(5) {
        let mode = choices.pick(&[ClientTlsMode::Disable, ClientTlsMode::IstioMutual]);
        mesh.destination_rule("shop/tls", choices.pick(&HOSTS[..2]), mode);
    }
    if choices.one_in(5) {
        let host = choices.pick(&HOSTS[..2]);
        let admin = HttpMatch { uri: Some(StringMatch::Prefix("/admin".into())), ..HttpMatch::default() };
        let blocked = HttpRoute { matches: vec![admin], response: Some(403), ..route(destination(host, None)) };
        mesh.virtual_service("shop/routes", &[host], |routes| {
            routes.http = vec![blocked, route(destination(host, None))];
        });
    }
    if choices.one_in(10) {
        mesh.upsert(deny("shop/closed", PolicyDirection::Ingress));
    }
    mesh
}

/// Returns every call to the server: from each client, by each address, to each port, with each request.
fn list_calls() -> Vec<Call> {
    let with_token = |text: &str| RequestHead {
        headers: vec![("authorization".into(), format!("Bearer {text}").into())],
        tokens: vec![Token {
            text: "valid".into(),
            issuer: "id".into(),
            subject: "me".into(),
            signed_by: vec!["keys".into()],
            ..Token::default()
        }],
        ..RequestHead::default()
    };
    let heads = [
        RequestHead::default(),
        RequestHead { path: "/admin/keys".into(), ..RequestHead::default() },
        RequestHead { method: "POST".into(), ..RequestHead::default() },
        with_token("valid"),
        with_token("forged"),
    ];
    let requests = HOSTS.iter().flat_map(|host| heads.iter().map(|head| (http(host), Arc::new(head.clone()))));
    let others = [ClientBytes::Other, ClientBytes::Nothing, client_hello("web")].map(|sends| (sends, Arc::default()));
    let payloads: Vec<_> = others.into_iter().chain(requests).collect();
    let mut calls = Vec::new();
    for (client, ip) in CLIENTS.iter().flat_map(|client| [(client, "10.0.1.1"), (client, "10.96.0.1")]) {
        for (port, (sends, head)) in PORTS.iter().flat_map(|port| payloads.iter().map(move |payload| (port, payload))) {
            calls
                .push(Call { request: Some(Arc::clone(head)), ..call(client, &format!("{ip}:{port}"), sends.clone()) });
        }
    }
    calls
}

/// How a call ends.
#[derive(Clone, Copy, PartialEq, Debug)]
enum CallEnd {
    /// The application gets it. The flag is whether an external service has decided on it.
    Admitted(Security, bool),
    /// A policy or a route denies this request.
    Denied(Reason),
    /// The client's proxy has no way to the port, because of `REGISTRY_ONLY` or because it cannot see the Service.
    Blocked,
    /// The port is STRICT, and the call lacks mutual TLS.
    Unencrypted,
    Failed,
}

fn find_end(mesh: &Mesh, call: &Call) -> CallEnd {
    let [outcome] = &walk(&mesh.index, call, Ktime(2))[..] else { return CallEnd::Failed };
    let has_caveat = |text| outcome.caveats.iter().any(|caveat| caveat.to_string().contains(text));
    let is_at_server = |to: &Endpoint| to.ip == addr("10.0.1.1") || to.ip == addr("10.96.0.1");
    let reaches_server = outcome.path.hop.as_ref().is_some_and(|hop| match &hop.to {
        HopTarget::OriginalDst(to) => is_at_server(to),
        HopTarget::OneOf(all) => all.iter().all(is_at_server),
        HopTarget::Unknown => false,
    });
    match outcome.reason {
        _ if has_caveat("as soon as the client sends") => CallEnd::Failed,
        _ if reaches_server && outcome.path.arrival.is_some_and(|arrival| arrival.end == ArrivalEnd::Delivered) => {
            CallEnd::Admitted(outcome.security, has_caveat("asks the external service"))
        }
        Reason::AuthorizationDenied | Reason::TokenRefused | Reason::NetworkPolicyDenied | Reason::AnsweredByRoute => {
            CallEnd::Denied(outcome.reason)
        }
        Reason::Blackhole | Reason::NoVirtualHost => CallEnd::Blocked,
        _ if outcome.causes.contains(&Cause::ServiceNotVisible) => CallEnd::Blocked,
        Reason::PlaintextToStrict | Reason::TlsWithoutMeshCertificate => CallEnd::Unencrypted,
        _ => CallEnd::Failed,
    }
}

/// Applies the changes, and writes the EndpointSlices of their Services.
fn apply(mesh: &mut Mesh, changes: &[ObjectChange]) {
    for ObjectChange { after, .. } in changes {
        mesh.upsert(after.clone());
        if let Fact::Service(service) = after {
            let to_port = |port: &ServicePort| SlicePort {
                name: port.name.clone(),
                port: Some(port.port),
                transport: port.transport,
            };
            mesh.upsert(Fact::EndpointSlice(EndpointSlice {
                key: key(&format!("{}-slice", service.key)),
                service: Some(service.key.name.clone()),
                endpoints: [SliceEndpoint { pod: Some("web-0".into()), ..mesh.endpoint(SERVER) }].into(),
                ports: service.ports.iter().map(to_port).collect(),
            }));
        }
    }
}

/// Returns the kind of loss if a patch for `asked` changes the end of `call` from `before` to `after`. `earlier` has the
/// calls of the same client to the same port that were admitted without the patch.
fn find_loss(
    asked: &Call,
    call: &Call,
    (before, after): (CallEnd, CallEnd),
    earlier: &[(&Call, CallEnd)],
) -> Option<&'static str> {
    let CallEnd::Admitted(security, is_checked) = after else { return None };
    let is_asked = (&call.from, call.to.port) == (&asked.from, asked.to.port);
    let is_http = |call: &Call| matches!(call.sends, ClientBytes::Http { .. });
    // The address and the Host choose the route. A client with another way for the same request gains nothing.
    let same = || earlier.iter().filter(|(other, _)| other.request == call.request && is_http(other) == is_http(call));
    let had_request = same().next().is_some();
    let is_by_service = call.to.ip == addr("10.96.0.1") && (!is_http(call) || call.sends == http(HOSTS[0]));
    match before {
        CallEnd::Denied(Reason::TokenRefused) => Some("token"),
        CallEnd::Denied(Reason::AnsweredByRoute) if !is_asked && !had_request => Some("route"),
        CallEnd::Denied(_) if !is_asked && !had_request => Some("policy"),
        CallEnd::Blocked if !is_asked && earlier.is_empty() => Some("blocked"),
        CallEnd::Unencrypted if security != Security::MutualTls => Some("plaintext"),
        // A policy may exempt the identity that a client gains.
        CallEnd::Admitted(old, true)
            if !is_checked && (old == security || !is_asked && same().all(|(_, end)| *end != after)) =>
        {
            Some("provider")
        }
        CallEnd::Admitted(Security::MutualTls, _) if security == Security::None && is_by_service => Some("encryption"),
        _ => None,
    }
}

#[test]
fn no_patch_admits_a_denied_call_or_breaks_a_request_in_silence() {
    check_meshes(0..150);
}

#[test]
#[ignore = "full: 2 minutes"]
fn no_patch_of_many_more_meshes_is_silent() {
    check_meshes(150..2000);
}

fn check_meshes(seeds: Range<u64>) {
    let calls = list_calls();
    let (mut losses, mut patches, mut harmless) = (BTreeMap::<&str, usize>::new(), 0, 0);
    let mut silent = BTreeMap::new();
    for seed in seeds {
        let (mut mesh, mut choices) = (build_mesh(seed), Choices(!seed));
        let before: Vec<CallEnd> = calls.iter().map(|call| find_end(&mesh, call)).collect();
        let mut admitted: BTreeMap<(String, u16), Vec<(&Call, CallEnd)>> = BTreeMap::new();
        let name = |call: &Call| match &call.from {
            CallSource::Pod(pod) => (pod.to_string(), call.to.port),
            CallSource::Ip(ip) => (ip.to_string(), call.to.port),
        };
        for (call, end) in calls.iter().zip(&before).filter(|(_, end)| matches!(end, CallEnd::Admitted(..))) {
            admitted.entry(name(call)).or_default().push((call, *end));
        }
        let questions: Vec<&Call> = calls.iter().filter(|call| call.request == Some(Arc::default())).collect();
        let propose = |_| {
            let asked = choices.pick(&questions);
            let rejected = RejectedCall::new(asked, &predict(&mesh.index, asked, Ktime(2)), Ktime(2))?;
            Some((asked, find_fix(&mut mesh.index, &[rejected]).changes)).filter(|(_, changes)| !changes.is_empty())
        };
        let proposed: Vec<_> = (0..40).filter_map(propose).take(PATCHES_OF_MESH).collect();
        for (asked, changes) in proposed {
            let mut patched = build_mesh(seed);
            apply(&mut patched, &changes);
            let named: Vec<&Weakening> = changes.iter().flat_map(|change| &change.weakens).collect();
            let mut kinds = BTreeSet::new();
            for (call, before) in calls.iter().zip(&before) {
                let after = find_end(&patched, call);
                let earlier = admitted.get(&name(call)).map_or(&[][..], Vec::as_slice);
                let is_request = call.to.ip == addr("10.96.0.1") && call.sends == http(HOSTS[0]);
                let breaks = is_request && matches!((before, after), (CallEnd::Admitted(..), CallEnd::Denied(_)));
                let Some(kind) = find_loss(asked, call, (*before, after), earlier).or(breaks.then_some("break")) else {
                    continue;
                };
                let names_port = |own: &&Weakening| {
                    let text = own.to_string();
                    own.is_break() == breaks
                        && [call.to.port, 15008].iter().any(|port| text.contains(&port.to_string()))
                };
                if !named.iter().any(names_port) {
                    let describe = || {
                        let objects: Vec<&Fact> = mesh.facts.iter().filter(|fact| fact.kind() != Kind::Pod).collect();
                        format!("{before:?} to {after:?}\n{call:?}\nasked {asked:?}\n{changes:?}\n{objects:?}")
                    };
                    silent.entry((seed, kind)).or_insert_with(describe);
                }
                kinds.insert(kind);
            }
            patches += 1;
            harmless += usize::from(named.is_empty());
            for kind in kinds {
                *losses.entry(kind).or_default() += 1;
            }
        }
    }
    println!("{patches} patches, {harmless} harmless, losses: {losses:?}");
    let describe = |((seed, kind), case)| format!("seed {seed}, {kind}: {case}\n");
    assert!(silent.is_empty(), "{}", silent.into_iter().map(describe).collect::<Vec<_>>().concat());
    for kind in ["blocked", "break", "plaintext", "policy", "provider", "route", "token"] {
        assert!(losses.contains_key(kind), "no mesh provokes a loss of the kind {kind}");
    }
    assert!(harmless * 4 > patches, "only {harmless} of {patches} patches have no warning");
}
