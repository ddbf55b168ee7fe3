//! The objects that `istioctl install` makes of an IstioOperator (Istio's `operator/pkg/render` and `manifests/`).
//!
//! An IstioOperator with any setting that this file does not list is not expanded, and stays a gap.

use super::SourceObject;
use serde_json::Value;

/// The settings that are translated, or that decide no call. `*` stands for any item, and `|` separates keys.
const KNOWN: [(&str, &str); 11] = [
    ("", "hub tag profile meshConfig"),
    ("components.base|pilot|cni|ztunnel.", "enabled"),
    ("components.pilot|cni|ztunnel.k8s.", SCHEDULING),
    ("components.pilot.k8s.", "env podAnnotations"),
    ("components.ingressGateways|egressGateways.*.", "name namespace enabled label"),
    ("components.ingressGateways|egressGateways.*.k8s.", SCHEDULING),
    ("components.ingressGateways|egressGateways.*.k8s.service.", "type ports"),
    ("values.", "telemetry"),
    (
        "values.global.",
        "hub tag variant imagePullPolicy imagePullSecrets priorityClassName logAsJson logging proxy_init",
    ),
    ("values.global.proxy.", "resources logLevel componentLogLevel"),
    ("values.pilot.", "resources autoscaleEnabled autoscaleMin autoscaleMax traceSampling"),
];
const SCHEDULING: &str = "affinity hpaSpec imagePullPolicy nodeSelector podDisruptionBudget priorityClassName \
    replicaCount resources securityContext serviceAnnotations strategy tolerations";
const MAX_DEPTH: usize = 8;

/// The namespace of Istio, unless a value that is not translated names another.
const HOME: &str = "istio-system";

const CONFIG_MAP: &str = r#"{"apiVersion": "v1", "kind": "ConfigMap"}"#;
const SERVICE: &str = r#"{"apiVersion": "v1", "kind": "Service"}"#;
const ISTIOD: &str = r#"{"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"selector": {"matchLabels": {"app": "istiod"}},
    "template": {"metadata": {"labels": {"app": "istiod", "istio": "pilot", "sidecar.istio.io/inject": "false"}},
    "spec": {"containers": [{"name": "discovery"}]}}}}"#;
const GATEWAY: &str = r#"{"apiVersion": "apps/v1", "kind": "Deployment",
    "spec": {"template": {"spec": {"containers": [{"name": "istio-proxy", "args": ["proxy", "router"],
    "env": [{"name": "ISTIO_META_UNPRIVILEGED_POD", "value": "true"}]}]}}}}"#;
/// The labels of every gateway's pods, and those that the pods have only in `istio-system`.
const POD_LABELS: [&str; 2] = [
    "app.kubernetes.io/part-of=istio istio.io/dataplane-mode=none istio.io/rev=default sidecar.istio.io/inject=false",
    "chart=gateways heritage=Tiller release=istio",
];
/// The ports of an ingress gateway. An egress gateway has the second and third, and only `demo` has the last two.
const PORTS: &str = r#"[{"name": "status-port", "port": 15021, "targetPort": 15021},
    {"name": "http2", "port": 80, "targetPort": 8080}, {"name": "https", "port": 443, "targetPort": 8443},
    {"name": "tcp", "port": 31400, "targetPort": 31400}, {"name": "tls", "port": 15443, "targetPort": 15443}]"#;

/// Returns the objects for an IstioOperator that has not been applied, or `None` for any other object. `exists` returns
/// whether the input has an object of this kind, namespace and name.
pub(super) fn expand(object: &SourceObject, exists: &dyn Fn(&str, &str, &str) -> bool) -> Option<Vec<SourceObject>> {
    let spec = (is_pending(object) && object.kind() == "IstioOperator").then_some(&object.value["spec"])?;
    let profile = spec["profile"].as_str().unwrap_or("default");
    let components = &spec["components"];
    let needed = &["base", "pilot", "cni", "ztunnel"][..if profile == "ambient" { 4 } else { 2 }];
    let tag = Some(&spec["values"]["global"]["tag"]).filter(|tag| !tag.is_null()).unwrap_or(&spec["tag"]);
    let is_known = matches!(profile, "default" | "demo" | "minimal" | "ambient")
        && needed
            .iter()
            .all(|name| components[name]["enabled"] != false && components[name]["k8s"]["replicaCount"] != 0)
        && (tag.is_null() || tag.is_string())
        && has_only_known(spec, &mut Vec::new());
    // The operator would change the mesh that the input describes.
    if !is_known || exists("ConfigMap", HOME, "istio") || exists("Deployment", HOME, "istiod") {
        return None;
    }
    let mut all = write_control_plane(spec, profile, tag);
    for (side, is_default) in [("ingress", matches!(profile, "default" | "demo")), ("egress", profile == "demo")] {
        let usual = [Value::Null];
        let listed = spec["components"][format!("{side}Gateways")].as_array();
        let gateways = listed.map_or(&usual[..usize::from(is_default)], Vec::as_slice);
        for gateway in gateways.iter().filter(|gateway| gateway["enabled"] != false) {
            all.extend(write_gateway(gateway, side, profile, tag)?);
        }
    }
    let all = all.iter().map(|value| object.derive_object(value));
    Some(all.filter(|made| !exists(made.kind(), made.namespace(), made.name())).collect())
}

/// Returns whether an object is a manifest for which no controller has reported anything.
pub(super) fn is_pending(object: &SourceObject) -> bool {
    object.value["metadata"]["uid"].is_null()
        && object.value["status"].as_object().is_none_or(serde_json::Map::is_empty)
}

fn has_only_known<'v>(value: &'v Value, path: &mut Vec<&'v str>) -> bool {
    let is_listed = |(parents, keys): &(&str, &str)| {
        path.split_last().is_some_and(|(key, outer)| {
            parents.matches('.').count() == outer.len()
                && parents
                    .split('.')
                    .zip(outer)
                    .all(|(pattern, step)| pattern == "*" || pattern.split('|').any(|key| key == *step))
                && keys.split_whitespace().any(|known| known == *key)
        })
    };
    if value.is_null() || KNOWN.iter().any(is_listed) {
        return true;
    }
    let fields = value.as_object().into_iter().flatten().map(|(key, inner)| (key.as_str(), inner));
    let mut children = fields.chain(value.as_array().into_iter().flatten().map(|item| ("", item)));
    (value.is_object() || value.is_array())
        && path.len() < MAX_DEPTH
        && children.all(|(key, inner)| {
            path.push(key);
            let is_known = has_only_known(inner, path);
            path.pop();
            is_known
        })
}

fn write_control_plane(spec: &Value, profile: &str, tag: &Value) -> Vec<Value> {
    let (mut settings, mut istiod) = (spec["meshConfig"].clone(), write_object(ISTIOD, HOME, "istiod"));
    if profile == "ambient" {
        set_default(&mut settings, &["defaultConfig", "proxyMetadata", "ISTIO_META_ENABLE_HBONE"], "true".into());
    }
    let container = &mut istiod["spec"]["template"]["spec"]["containers"][0];
    container["image"] = name_image("pilot", tag);
    container["env"] = spec["components"]["pilot"]["k8s"]["env"].clone();
    let [mut mesh, mut injector] = ["istio", "istio-sidecar-injector"].map(|name| write_object(CONFIG_MAP, HOME, name));
    mesh["data"]["mesh"] = if settings.is_null() { "{}".to_owned() } else { settings.to_string() }.into();
    injector["data"]["config"] = "policy: enabled".into();
    injector["data"]["values"] = "{}".into();
    vec![mesh, injector, istiod]
}

/// Returns `None` if the labels are no map, or if only an autoscaler may start a pod.
fn write_gateway(gateway: &Value, side: &str, profile: &str, tag: &Value) -> Option<[Value; 2]> {
    (gateway["k8s"]["replicaCount"] != 0).then_some(())?;
    let usual = format!("istio-{side}gateway");
    let (name, namespace) = (gateway["name"].as_str().unwrap_or(&usual), gateway["namespace"].as_str().unwrap_or(HOME));
    let mut labels = Some(gateway["label"].clone()).filter(|labels| labels.is_null() || labels.is_object())?;
    set_default(&mut labels, &["app"], usual.as_str().into());
    set_default(&mut labels, &["istio"], format!("{side}gateway").into());
    let [mut deployment, mut service] = [GATEWAY, SERVICE].map(|text| write_object(text, namespace, name));
    let chosen = &gateway["k8s"]["service"];
    let (range, kind) = match (side, profile) {
        ("egress", _) => (1..3, "ClusterIP"),
        (_, "demo") => (0..5, "LoadBalancer"),
        _ => (0..3, "LoadBalancer"),
    };
    let ports = parse(PORTS).as_array()?[range].into();
    service["spec"]["ports"] = if chosen["ports"][0].is_null() { ports } else { chosen["ports"].clone() };
    service["spec"]["type"] = chosen["type"].as_str().unwrap_or(kind).into();
    service["spec"]["selector"] = labels.clone();
    deployment["spec"]["selector"]["matchLabels"] = labels.clone();
    let fixed = POD_LABELS[..=usize::from(namespace == HOME)].iter().flat_map(|all| all.split(' '));
    let own = [
        ("app.kubernetes.io/name", &*usual),
        ("operator.istio.io/component", if side == "egress" { "EgressGateways" } else { "IngressGateways" }),
        ("service.istio.io/canonical-name", name),
    ];
    for (key, value) in fixed.filter_map(|label| label.split_once('=')).chain(own) {
        labels[key] = value.into();
    }
    let template = &mut deployment["spec"]["template"];
    template["metadata"]["labels"] = labels;
    template["spec"]["serviceAccountName"] = format!("{name}-service-account").into();
    template["spec"]["containers"][0]["image"] = name_image("proxyv2", tag);
    Some([deployment, service])
}

/// Without a tag, the release is that of the user's istioctl.
fn name_image(name: &str, tag: &Value) -> Value {
    tag.as_str().map_or_else(|| name.to_owned(), |tag| format!("{name}:{tag}")).into()
}

/// Sets a nested field unless it has a value. A parent of another type is left for the decoder to report.
fn set_default(value: &mut Value, path: &[&str], default: Value) {
    match path.split_first() {
        None if value.is_null() => *value = default,
        Some((key, rest)) if value.is_null() || value.is_object() => set_default(&mut value[key], rest, default),
        _ => {}
    }
}

fn write_object(text: &str, namespace: &str, name: &str) -> Value {
    let mut object = parse(text);
    object["metadata"]["namespace"] = namespace.into();
    object["metadata"]["name"] = name.into();
    object
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_default()
}
