//! The objects of gateways, and the names of Secrets.

use crate::{fact, fact_as, facts, read, unread, write_temp_file};
use serde_json::{Value, json};
use tracer_istio::mesh::facts::{
    Delta, Fact, FieldScope, GatewayParent, Kind, ListenerStatus, ObjectKey, RouteNamespaces, ServerTlsMode, TlsDemand,
};
use tracer_objects::{FactFiles, IstioInstallation, ObjectKind, to_fact};

const ISTIO: &str = "networking.istio.io/v1";
const API: &str = "gateway.networking.k8s.io/v1";

fn object(api_version: &str, kind: &str, rest: &str) -> String {
    format!("{{apiVersion: {api_version}, kind: {kind}, metadata: {{name: public, namespace: edge}}, {rest}}}")
}

fn key(namespace: &str, name: &str) -> ObjectKey {
    ObjectKey { namespace: namespace.into(), name: name.into() }
}

/// Returns the path and the scope of each field that is not simulated.
fn marks(text: &str) -> Vec<(String, FieldScope)> {
    let deltas = read(text).expect("readable facts").deltas;
    let fields = deltas.iter().filter_map(Delta::left_out).flat_map(|object| &object.unsimulated);
    fields.map(|field| (field.path.to_string(), field.scope)).collect()
}

#[test]
fn reads_the_servers_of_an_istio_gateway() {
    let spec = "spec: {selector: {istio: ingress}, servers: [
        {port: {number: 80, name: http, protocol: HTTP}, hosts: ['shop/*.example.com'], tls: {httpsRedirect: true}},
        {port: {number: 443, name: https, protocol: HTTPS}, hosts: ['*'],
         tls: {mode: SIMPLE, credentialName: shop, minProtocolVersion: TLSV1_2}}]}";
    let text = object(ISTIO, "Gateway", spec);
    let gateway = fact_as!(IstioGateway, &text);
    let [http, https] = &gateway.servers[..] else { panic!("{gateway:?}") };
    assert_eq!((http.port, &*http.protocol, &*http.hosts[0]), (80, "HTTP", "shop/*.example.com"));
    assert!(http.tls.as_ref().is_some_and(|tls| tls.https_redirect && tls.mode == ServerTlsMode::Passthrough));
    assert!(https.tls.as_ref().is_some_and(|tls| tls.credentials == ["shop"] && tls.mode == ServerTlsMode::Simple));
    assert_eq!(marks(&text), []);
    let strict = text.replace("TLSV1_2", "TLSV1_3");
    assert_eq!(fact_as!(IstioGateway, &strict).servers[1].tls.as_ref().map(|tls| tls.demand), Some(TlsDemand::Tls13));
    let with_file = text.replace("minProtocolVersion", "privateKey");
    assert_eq!(marks(&with_file), [("spec.servers[1].tls.privateKey".to_owned(), FieldScope::Gateway)]);
    assert!(unread(&text.replace("SIMPLE", "NOVEL"))[0].starts_with("Gateway edge/public: spec.servers[1].tls.mode"));
}

#[test]
fn finds_the_services_of_a_gateway() {
    let services = |addresses: &str| {
        let spec = format!("spec: {{gatewayClassName: istio, addresses: [{addresses}]}}");
        let gateway = fact_as!(Gateway, &object(API, "Gateway", &spec));
        (gateway.is_managed, gateway.services.join(" "))
    };
    assert_eq!(services(""), (true, "public-istio".to_owned()));
    assert_eq!(services("{value: 203.0.113.1}"), (true, "public-istio".to_owned()));
    assert_eq!(services("{type: Hostname, value: ingress}"), (false, "ingress".to_owned()));
    assert_eq!(
        services("{type: IPAddress, value: 203.0.113.1}, {type: IPAddress, value: '::1'}"),
        (false, String::new())
    );
    let text = object(API, "Gateway", "spec: {gatewayClassName: istio}");
    let renamed =
        text.replace("namespace: edge", "namespace: edge, annotations: {gateway.istio.io/name-override: door}");
    assert_eq!(fact_as!(Gateway, &renamed).services, ["door"]);
}

#[test]
fn finds_the_tls_mode_of_a_listener() {
    let mode = |tls: &str, frontend: &str| {
        let listener = format!("{{name: a, port: 443, protocol: HTTPS, tls: {{{tls}}}}}");
        let spec =
            format!("spec: {{gatewayClassName: istio, listeners: [{listener}], tls: {{frontend: {{{frontend}}}}}}}");
        let gateway = fact_as!(Gateway, &object(API, "Gateway", &spec));
        let listener = &gateway.listeners[0];
        (gateway.find_tls_mode(listener).expect("TLS"), listener.tls.clone().expect("TLS").certificates)
    };
    let (secret, own) = ("certificateRefs: [{name: shop}]", vec![key("edge", "shop")]);
    let validation = "validation: {caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]}";
    assert_eq!(mode(secret, ""), (ServerTlsMode::Simple, own.clone()));
    assert_eq!(mode(secret, &format!("default: {{{validation}}}")), (ServerTlsMode::Mutual, own.clone()));
    let exempt = format!("default: {{{validation}}}, perPort: [{{port: 443, tls: {{}}}}]");
    assert_eq!(mode(secret, &exempt), (ServerTlsMode::Simple, own));
    assert_eq!(mode("mode: Passthrough", ""), (ServerTlsMode::Passthrough, vec![]));
    let option = "options: {gateway.istio.io/tls-terminate-mode: ISTIO_MUTUAL}";
    assert_eq!(mode(option, ""), (ServerTlsMode::IstioMutual, vec![]));
    assert_eq!(mode("certificateRefs: [{kind: ConfigMap, name: shop}]", ""), (ServerTlsMode::Unknown, vec![]));
}

#[test]
fn believes_only_the_status_of_the_present_generation() {
    let status = |generation: u32, status: &str, reason: &str| {
        let condition = json!({"type": "ResolvedRefs", "status": status, "reason": reason, "observedGeneration": 2});
        let gateway = json!({
            "metadata": {"name": "public", "namespace": "edge", "generation": generation},
            "spec": {"listeners": [{"name": "a", "port": 443}]},
            "status": {"listeners": [{"name": "a", "conditions": [condition]}]},
        });
        // A tape stores the object, so it must keep all that the fact needs.
        let stored = serde_json::to_value(ObjectKind::Gateway.decode(gateway).expect("a Gateway")).expect("JSON");
        match to_fact(&serde_json::from_value(stored).expect("an object"), &IstioInstallation::default()) {
            Some(Fact::Gateway(mut gateway)) => gateway.listeners.remove(0).status,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(status(2, "True", "ResolvedRefs"), ListenerStatus::Resolved);
    assert_eq!(status(2, "False", "RefNotPermitted"), ListenerStatus::BadCertificate("RefNotPermitted".into()));
    assert_eq!(status(3, "True", "ResolvedRefs"), ListenerStatus::Unknown);
    assert_eq!(status(2, "False", "InvalidRouteKinds"), ListenerStatus::Unknown);
}

#[test]
fn keeps_quiet_about_the_defaults_of_the_api_server() {
    let spec = "spec: {gatewayClassName: istio, allowedListeners: {namespaces: {from: None}}, infrastructure: {labels: {a: b}},
        listeners: [{name: a, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: Same}, kinds: [{kind: UDPRoute}]}}]}";
    let text = object(API, "Gateway", spec);
    let listener = fact_as!(Gateway, &text).listeners.remove(0);
    assert_eq!((listener.namespaces, listener.kinds), (RouteNamespaces::Same, Some(vec![])));
    assert_eq!(marks(&text), []);
    let open = text.replace("from: None", "from: All");
    assert_eq!([&text, &open].map(|text| fact_as!(Gateway, text).set_namespaces), [None, Some(RouteNamespaces::All)]);
}

#[test]
fn reads_the_gateways_and_hostnames_of_routes() {
    let spec = "spec: {hostnames: [shop.example.com], rules: [{backendRefs: [{name: web, port: 80}]}], parentRefs: [
        {kind: XListenerSet, name: more}, {name: public, namespace: door, sectionName: https}]}";
    for kind in ["HTTPRoute", "GRPCRoute", "TLSRoute"] {
        let fact = fact(&object(API, kind, spec));
        let (Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TLSRoute(route)) = &fact else {
            panic!("{fact:?}")
        };
        let parent = GatewayParent {
            position: 1,
            kind: Kind::Gateway,
            key: key("door", "public"),
            section: Some("https".into()),
            port: None,
        };
        assert_eq!((&route.gateways[..], &*route.hostnames[0]), (&[parent][..], "shop.example.com"));
        assert!(fact.is_only_for_gateways());
    }
}

#[test]
fn reads_grants_and_ingresses() {
    let spec = "spec: {to: [{group: '', kind: Service, name: web}, {group: '', kind: Secret}, {group: a, kind: Service}], from: [
        {group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: shop}, {group: '', kind: Gateway, namespace: a}]}";
    let grant = fact_as!(ReferenceGrant, &object(API, "ReferenceGrant", spec));
    assert_eq!(grant.from, [(Kind::HTTPRoute, "shop".into())]);
    assert_eq!(grant.to, [(Kind::Service, Some("web".into())), (Kind::Secret, None)]);
    let spec = "spec: {ingressClassName: nginx, defaultBackend: {}, rules: [{host: Shop.example.com}]}";
    let ingress = fact_as!(Ingress, &object("networking.k8s.io/v1", "Ingress", spec));
    assert_eq!((ingress.class.as_deref(), &*ingress.hosts.join(" ")), (Some("nginx"), "* shop.example.com"));
}

#[test]
fn marks_the_settings_that_change_gateways() {
    let istiod = |class: &str| {
        format!(
            "{{apiVersion: apps/v1, kind: Deployment, metadata: {{name: istiod, namespace: istio-system}},
              spec: {{template: {{spec: {{containers: [{{name: discovery, args: [discovery], env: [
                {{name: PILOT_SCOPE_GATEWAY_TO_NAMESPACE, value: 'true'}},
                {{name: PILOT_GATEWAY_API_DEFAULT_GATEWAYCLASS_NAME, value: {class}}}]}}]}}}}}}}}"
        )
    };
    assert!(fact_as!(ControlPlane, &istiod("istio")).scopes_gateways);
    assert_eq!(marks(&istiod("istio")), []);
    assert_eq!(
        marks(&istiod("own")),
        [("PILOT_GATEWAY_API_DEFAULT_GATEWAYCLASS_NAME".to_owned(), FieldScope::Gateway)]
    );
    let service = object("v1", "Service", "status: {loadBalancer: {ingress: [{hostname: Door.example.net}]}}");
    let deltas = read(&service).expect("readable facts").deltas;
    assert_eq!(deltas[0].left_out().expect("a mark").unsimulated[0].subject.as_deref(), Some("door.example.net"));
}

#[test]
fn keeps_one_variable_of_a_proxy_however_large_its_environment_is() {
    let decode = |value: &str| {
        let mut env = vec![json!({"name": "PASSWORD", "value": "hunter2".repeat(1000)}); 100];
        env.push(json!({"name": "ISTIO_META_UNPRIVILEGED_POD", "value": value}));
        let spec = json!({"containers": [{"name": "istio-proxy", "env": env}]});
        let pod =
            ObjectKind::Pod.decode(json!({"metadata": {"name": "a", "namespace": "b"}, "spec": spec})).expect("a pod");
        let stored = serde_json::to_string(&pod).expect("JSON");
        assert!(pod.metadata().unread.is_empty() && !stored.contains("hunter2"), "{stored}");
        let fact = to_fact(&serde_json::from_str(&stored).expect("an object"), &IstioInstallation::default());
        matches!(fact, Some(Fact::Pod(pod)) if pod.template.is_unprivileged)
    };
    assert_eq!([decode("true"), decode("false")], [true, false]);
}

#[test]
fn admits_5000_routes_in_one_object_only_for_gateways() {
    let decode = |gateways: Value| {
        let route =
            |at| json!({"match": [{"uri": {"prefix": format!("/{at}")}}], "route": [{"destination": {"host": "web"}}]});
        let spec = json!({"hosts": ["*"], "gateways": gateways, "http": (0..5000).map(route).collect::<Vec<_>>()});
        let object = json!({"metadata": {"name": "a", "namespace": "b"}, "spec": spec});
        let object = ObjectKind::VirtualService.decode(object).expect("a VirtualService");
        let Some(Fact::VirtualService(service)) = to_fact(&object, &IstioInstallation::default()) else { panic!() };
        (service.http.len(), object.metadata().unread.len())
    };
    assert_eq!(decode(json!(["public"])), (5000, 0));
    assert!(matches!(decode(json!(["public", "mesh"])), (1..500, 1)));
}

#[test]
fn finds_the_secrets_that_objects_announce() {
    let text = [
        object("v1", "Secret", "type: Opaque"),
        object("cert-manager.io/v1", "Certificate", "spec: {secretName: public}"),
        object("external-secrets.io/v1", "ExternalSecret", "spec: {target: {name: vault}}"),
        object("bitnami.com/v1alpha1", "SealedSecret", "spec: {template: {type: kubernetes.io/tls}}")
            .replace("public", "sealed"),
    ];
    let secrets = facts(&text.join("\n---\n")).into_iter().map(|fact| match fact {
        Fact::Secret(secret) => (secret.key.name.to_string(), secret.is_certificate),
        other => panic!("{other:?}"),
    });
    let expected = [("public", true), ("sealed", true), ("vault", false)].map(|(name, is)| (name.to_owned(), is));
    assert_eq!(secrets.collect::<Vec<_>>(), expected);
    assert!(!ObjectKind::ALL.contains(&ObjectKind::Secret), "no watch and no RBAC rule may follow");
}

#[test]
fn keeps_nothing_of_a_secret_but_its_name() {
    let wrapped = "{apiVersion: networking.istio.io/v1, kind: Sidecar, metadata: {name: hunter2}}";
    let secret = |uid: Option<&str>, data: Value| {
        let marks = json!({"istio.io/rev": "hunter2", "sidecar.istio.io/novel": "hunter2", "a": "hunter2"});
        let metadata = json!({"name": "shop", "namespace": "edge", "uid": uid, "labels": marks, "annotations": marks});
        json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "type": "hunter2", "stringData": data})
    };
    let mut texts = Vec::new();
    for (uid, data) in [(None, json!({"a": wrapped})), (Some("1"), json!({"a": "hunter2"})), (None, json!(["hunter2"]))]
    {
        let json = secret(uid, data).to_string();
        texts.extend([format!("---\n{json}"), json]);
    }
    let head = "apiVersion: v1\nkind: Secret\nmetadata: {name: shop}\ndata:\n  a:";
    let broken = [" \"hunter2", " [hunter2", " *hunter2", " !hunter2 a: b", " hunter2: a: b", " a\n hunter2"];
    texts.extend(broken.map(|rest| format!("{head}{rest}\n")));
    for (at, text) in texts.iter().enumerate() {
        let (_dir, file) = write_temp_file(text);
        let mut files = FactFiles::open(&[file], IstioInstallation::default()).expect("a file");
        // A tape has the events.
        let events = files.load().map(|events| serde_json::to_string(&events).expect("JSON"));
        let all = format!("{events:?} {:?} {:?}", files.report(), read(text));
        assert!(!all.contains("hunter2"), "{text}: {all}");
        assert_eq!(all.contains("SecretName"), at < 6, "{text}: {all}");
    }
}

#[test]
fn stores_no_header_value_and_reads_the_routes_of_older_tapes() {
    let store = |route: Value| {
        let object = json!({"metadata": {"name": "a", "namespace": "b"}, "spec": {"http": [route]}});
        serde_json::to_string(&ObjectKind::VirtualService.decode(object).expect("an object")).expect("JSON")
    };
    let read = |stored: &str| {
        let fact = to_fact(&serde_json::from_str(stored).expect("an object"), &IstioInstallation::default());
        let Some(Fact::VirtualService(service)) = fact else { panic!("{fact:?}") };
        service.http[0].effects.clone().expect("effects")
    };
    let stored = store(json!({"headers": {"request": {"set": {"Authorization": "hunter2"}}}}));
    assert!(!stored.contains("hunter2") && !read(&stored).is_opaque, "{stored}");
    assert_eq!(read(&stored).headers, ["authorization"]);
    assert!(read(&store(json!({"rewrite": true}))).is_opaque);
}
