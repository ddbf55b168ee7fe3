//! Manifests that the API server would refuse, or that do not mean what their author intended.

use tracer_objects::{FactsLocation, SourceObjects};

const PEER: &str = "apiVersion: security.istio.io/v1\nkind: PeerAuthentication\nmetadata:\n  name: a\nspec:\n  mtls:\n    mode: STRICT\n";
const DEPLOYMENT: &str = "\
apiVersion: apps/v1
kind: Deployment
metadata:
  name: a
spec:
  strategy: {type: Recreate}
  template:
    metadata:
      labels:
        app: a
      annotations:
        vault: '{{ with secret }}'
        proxy.istio.io/config: 'hold_application_until_proxy_starts: true'
    spec:
      containers:
      - name: a
        securityContext: {runAsUser: 1}
        resources:
          limits:
            cpu: 1
        ports:
        - containerPort: 80
";
const MESH: &str =
    "{apiVersion: v1, kind: ConfigMap, metadata: {name: istio}, data: {mesh: 'enable_auto_mtls: false'}}";
const NETWORK: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: a}, \
                       spec: {podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {a: b}}}]}]}}";
const RULE: &str = "{apiVersion: networking.istio.io/v1alpha3, kind: DestinationRule, metadata: {name: a}, \
                    spec: {host: web, trafficPolicy: {tls: {mode: SIMPLE, insecureSkipVerify: true}}}}";

fn mistakes(text: &str) -> Vec<String> {
    let objects = SourceObjects::parse(&FactsLocation::Stdin, text, "shop").expect(text).objects;
    let mistakes = objects.iter().flat_map(tracer_objects::SourceObject::mistakes);
    mistakes.map(|mistake| format!("{}: {}; {}", mistake.line, mistake.why, mistake.fix)).collect()
}

#[test]
fn names_the_field_its_line_and_the_correction() {
    let container = "spec.template.spec.containers[0]";
    for (object, valid, invalid, expected) in [
        (
            PEER,
            "name: a",
            "namespace: Shop",
            "4: metadata.namespace is not a valid name; use only lower-case letters, digits and hyphens",
        ),
        (PEER, "mtls", "mTLS", "6: unknown field spec.mTLS; write mtls"),
        (PEER, "    mode", "  mode", "7: unknown field spec.mode; indent it under mtls"),
        (PEER, "  mtls:\n  ", "mtls:\n", "6: unknown field mtls; indent it under spec"),
        (
            PEER,
            "spec:\n  mtls:\n    mode: STRICT",
            "  spec: {}",
            "5: unknown field metadata.spec; move it to the top level",
        ),
        (
            PEER,
            "    mode",
            "  - mode",
            "6: spec.mtls has the wrong type; expected a map; check its indentation and its dashes",
        ),
        (
            PEER,
            "security.",
            "networking.",
            "1: apiVersion networking.istio.io/v1 has no kind PeerAuthentication; write apiVersion: security.istio.io/v1",
        ),
        (
            PEER,
            "istio.io",
            "isito.io",
            "1: apiVersion security.isito.io/v1 has no kind PeerAuthentication; write apiVersion: security.istio.io/v1",
        ),
        (
            PEER,
            "/v1",
            "/v2",
            "1: apiVersion security.istio.io/v2 has no kind PeerAuthentication; write apiVersion: security.istio.io/v1",
        ),
        (PEER, "apiVersion", "apiversion", "1: apiVersion is missing; write apiVersion: security.istio.io/v1"),
        (PEER, "Authentication", "Authentification", "2: unknown kind PeerAuthentification; write PeerAuthentication"),
        (RULE, "trafficPolicy", "traffic_policy", "1: unknown field spec.traffic_policy; write trafficPolicy"),
        (
            RULE,
            "web",
            "'${HOST}'",
            "1: spec.host is an unrendered template; render it first, for example with `helm template` or envsubst",
        ),
        (
            NETWORK,
            "matchLabels",
            "matchLabel",
            "1: unknown field spec.ingress[0].from[0].podSelector.matchLabel; write matchLabels",
        ),
        (MESH, "enable_auto_mtls", "enableAutoMTLS", "1: unknown field data.mesh.enableAutoMTLS; write enableAutoMtls"),
        (MESH, "enable_auto_mtls", "default_config", "1: unknown field data.mesh.default_config; write defaultConfig"),
        (DEPLOYMENT, "apps/v1", "v1", "1: apiVersion v1 has no kind Deployment; write apiVersion: apps/v1"),
        (
            DEPLOYMENT,
            "        app: a",
            "      app: a",
            "10: unknown field spec.template.metadata.app; indent it under labels",
        ),
        (
            DEPLOYMENT,
            "containerPort",
            "containerport",
            "22: unknown field C.ports[0].containerport; write containerPort",
        ),
        (
            DEPLOYMENT,
            ": 80",
            ": http",
            "22: C.ports[0].containerPort has the wrong type; expected a number; correct the value",
        ),
        (DEPLOYMENT, "runAsUser", "runAsuser", "17: unknown field C.securityContext.runAsuser; write runAsUser"),
        (
            DEPLOYMENT,
            "        ports:\n",
            "          ports:\n  ",
            "21: unknown field C.resources.ports; move it out to C",
        ),
        (
            DEPLOYMENT,
            "        ports:\n",
            "            ports:\n    ",
            "21: C.resources.limits.ports is misplaced; move it out to C",
        ),
    ] {
        assert_eq!(mistakes(object), [""; 0]);
        assert!(object.contains(valid), "{valid}");
        let expected = expected.replace(" C", &format!(" {container}"));
        assert_eq!(mistakes(&object.replacen(valid, invalid, 1)), [expected]);
    }
}

#[test]
fn accepts_what_cannot_affect_a_call() {
    for text in [
        &DEPLOYMENT.replace("limits", "limts").replace("type: Recreate", "typ: Recreate"),
        &DEPLOYMENT.replace("runAsUser", "fsGroup"),
        &format!("x-common: &a 1\n{PEER}status: {{any: thing}}\n"),
        &MESH.replace("enable_auto_mtls", "disablePolicyChecks"),
        &MESH.replace("name: istio", "name: app").replace("enable_auto_mtls", "enableAutoMTLS"),
        "{apiVersion: serving.knative.dev/v1, kind: Service, spec: {template: {}}}",
        "{apiVersion: projectcalico.org/v3, kind: NetworkPolicy, spec: {order: 1}}",
        "{apiVersion: gateway.networking.k8s.io/v1alpha2, kind: UDPRoute}",
        "{apiVersion: v1, kind: Secret, dta: {}}",
        "{apiVersion: v1, kind: ServiceAccount}",
    ] {
        assert_eq!(mistakes(text), [""; 0], "{text}");
    }
}

#[test]
fn reports_objects_that_kubectl_would_not_apply() {
    let appended = "8: its document has other objects before it, which kubectl drops; separate them with a line ---";
    assert_eq!(mistakes(&format!("{PEER}{PEER}")), [appended]);
    assert_eq!(mistakes(&format!("{PEER}kind: PeerAuthentication\n")), [""; 0]);
    assert!(
        mistakes("{apiVersion: kustomize.config.k8s.io/v1beta1, kind: Kustomization}")[0].contains("kubectl kustomize")
    );
}

#[test]
fn warns_about_mistakes_in_facts_that_no_api_server_has_checked() {
    let remarks = |text: &str| crate::read(text).expect("facts").report.remarks;
    let misspelt = PEER.replace("mtls", "mTLS");
    let [remark] = &remarks(&misspelt)[..] else { panic!("one remark") };
    assert!(remark.to_string().ends_with(":6: PeerAuthentication default/a: unknown field spec.mTLS; write mtls"));
    assert_eq!(remarks(&misspelt.replace("name: a", "name: a\n  uid: u")), []);
}

#[test]
fn limits_and_cleans_the_findings() {
    let fields: Vec<_> = (0..1000).map(|number| format!("  \"\\e{number}{}\": 1\n", "x".repeat(500))).collect();
    let found = mistakes(&format!("{PEER}{}", fields.concat()));
    assert_eq!(found.len(), 16);
    assert!(found.iter().all(|text| text.len() < 300 && !text.contains('\u{1b}')));
}
