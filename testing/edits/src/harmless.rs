//! The edits after which every call still works.

use serde_json::{Value, json};
use tracer_generator::case::{items, text};

use crate::edit::{Edit, EditKind, UNUSED_PORT, add, create_object, set};
use crate::platform::{Manifest, target_of};
use crate::routes::LiveRule;
use crate::usage::{LiveService, Usage};

const LABEL: &str = "/metadata/labels/example.com~1cost-centre";
const ANNOTATION: &str = "/metadata/annotations/example.com~1owner";
const CONTAINER: &str = "/spec/template/spec/containers/0";
/// The identity of no workload.
const STRANGER: &str = "cluster.local/ns/added-team/sa/reports";

pub(crate) const KINDS: &[EditKind] = &[
    ("image-tag", |usage| usage.platform.applications().filter_map(change_image).collect()),
    ("workload-label", |usage| mark(usage.platform.applications(), LABEL)),
    ("pod-label", |usage| mark(usage.platform.applications(), &format!("/spec/template{LABEL}"))),
    ("pod-annotation", |usage| mark(usage.platform.all("Deployment"), &format!("/spec/template{ANNOTATION}"))),
    ("service-label", |usage| mark(usage.platform.all("Service"), LABEL)),
    ("service-annotation", |usage| mark(usage.platform.all("Service"), ANNOTATION)),
    ("namespace-label", |usage| mark(usage.platform.all("Namespace"), LABEL)),
    ("istio-annotation", |usage| mark(usage.platform.objects.iter().filter(|object| object.is_of_istio()), ANNOTATION)),
    ("label-on-everything", |usage| {
        vec![usage.platform.objects.iter().fold(Edit::default(), |edit, object| edit.and_set(object, LABEL, "a"))]
    }),
    ("more-replicas", |usage| usage.platform.applications().filter_map(add_replica).collect()),
    ("resources", |usage| set_in_containers(usage, "resources/requests/cpu", &json!("1m"))),
    ("new-variable", |usage| set_in_containers(usage, "env/-", &json!({"name": "ADDED_BANNER", "value": "winter"}))),
    ("new-config-map", |usage| add_beside_applications(usage, "ConfigMap", &json!({"banner": "winter"}))),
    ("new-service-entry", |usage| {
        let ports = json!([{"name": "tls", "number": 443, "protocol": "TLS"}]);
        add_beside_applications(usage, "ServiceEntry", &json!({"hosts": ["api.added.example"], "ports": ports}))
    }),
    ("new-application", |usage| {
        // A policy for the egress of a whole namespace would cut the new pods off from istiod.
        let isolates = |policy: &&Manifest| {
            (policy.mentions("Egress") || !policy.list("/spec/egress").is_empty())
                && policy["spec"]["podSelector"]["matchLabels"].is_null()
        };
        let closed: Vec<&str> = usage.platform.all("NetworkPolicy").filter(isolates).map(Manifest::namespace).collect();
        usage
            .platform
            .applications()
            .filter(|beside| !closed.contains(&beside.namespace()))
            .map(add_application)
            .collect()
    }),
    ("new-service", |usage| usage.services.iter().filter_map(copy_service).collect()),
    ("new-port", |usage| usage.services.iter().filter_map(|live| add_port(usage, live)).collect()),
    ("target-port-by-name", |usage| usage.services.iter().filter_map(name_target_port).collect()),
    ("reordered-ports", |usage| reverse(usage.platform.all("Service"), "/spec/ports")),
    ("reordered-subsets", |usage| reverse(usage.platform.all("DestinationRule"), "/spec/subsets")),
    ("reordered-policy", |usage| reverse(usage.platform.all("AuthorizationPolicy"), "/spec/rules")),
    ("reordered-objects", |usage| {
        let swap =
            |one: &Manifest, other: &Manifest| set(one, "", other.value.clone()).and_set(other, "", one.value.clone());
        usage.services.iter().map(|live| swap(live.service, live.pods[0])).collect()
    }),
    ("policy-of-no-pod", |usage| {
        add_beside_applications(usage, "AuthorizationPolicy", &json!({"selector": {"matchLabels": {"added": "later"}}}))
    }),
    ("stranger-denied", |usage| {
        let rule = json!({"from": [{"source": {"principals": [STRANGER]}}]});
        add_beside_applications(usage, "AuthorizationPolicy", &json!({"action": "DENY", "rules": [rule]}))
    }),
    ("policy-gains-rule", |usage| {
        let policies = usage.platform.all("AuthorizationPolicy").filter(|policy| policy.is_allowing());
        append(policies, "/spec/rules", &json!({"from": [{"source": {"principals": [STRANGER]}}]}))
    }),
    ("policy-gains-principal", |usage| {
        let policies = usage.platform.all("AuthorizationPolicy").filter(|policy| policy.is_allowing());
        append(policies, "/spec/rules/0/from/0/source/principals", &json!(STRANGER))
    }),
    ("network-policy-gains-rule", |usage| {
        let rule = json!({"from": [{"podSelector": {"matchLabels": {"added": "later"}}}]});
        append(usage.platform.all("NetworkPolicy"), "/spec/ingress", &rule)
    }),
    ("sidecar-gains-host", |usage| {
        append(usage.platform.all("Sidecar"), "/spec/egress/0/hosts", &json!("added-team/*"))
    }),
    ("gateway-gains-host", |usage| {
        append(usage.platform.all("Gateway"), "/spec/servers/0/hosts", &json!("www.added.example"))
    }),
    ("new-subset", |usage| {
        append(
            usage.platform.all("DestinationRule"),
            "/spec/subsets",
            &json!({"name": "added", "labels": {"added": "later"}}),
        )
    }),
    ("connection-pool", |usage| {
        let pointer = "/spec/trafficPolicy/connectionPool/tcp/maxConnections";
        usage.platform.all("DestinationRule").map(|rule| set(rule, pointer, 100_000)).collect()
    }),
    ("route-timeout", |usage| {
        set_in_rules(usage, ("timeout", json!("3600s")), Some(("timeouts", json!({"request": "3600s"}))))
    }),
    ("route-retries", |usage| {
        set_in_rules(usage, ("retries", json!({"attempts": 3, "retryOn": "connect-failure"})), None)
    }),
    ("response-header", |usage| {
        let header = json!({"set": [{"name": "x-added", "value": "a"}]});
        let filters = json!([{"type": "ResponseHeaderModifier", "responseHeaderModifier": header}]);
        set_in_rules(usage, ("headers/response", json!({"set": {"x-added": "a"}})), Some(("filters", filters)))
    }),
    ("shifted-weights", shift_weights),
    ("new-route-rule", |usage| usage.backends.iter().filter_map(|backend| add_rule(&backend.rule)).collect()),
    ("new-route-host", |usage| usage.backends.iter().filter_map(|backend| add_host(usage, &backend.rule)).collect()),
];

fn mark<'p>(objects: impl Iterator<Item = &'p Manifest>, pointer: &str) -> Vec<Edit> {
    objects.map(|object| set(object, pointer, "team-a")).collect()
}

/// Extends only lists that have items, because an empty list often means "all".
fn append<'p>(objects: impl Iterator<Item = &'p Manifest>, list: &str, item: &Value) -> Vec<Edit> {
    objects
        .filter(|object| !object.list(list).is_empty())
        .map(|object| set(object, &format!("{list}/-"), item.clone()))
        .collect()
}

fn reverse<'p>(objects: impl Iterator<Item = &'p Manifest>, list: &str) -> Vec<Edit> {
    let objects = objects.filter(|object| object.list(list).len() > 1);
    objects.map(|object| set(object, list, object.list(list).iter().rev().cloned().collect::<Value>())).collect()
}

fn set_in_containers(usage: &Usage<'_>, field: &str, value: &Value) -> Vec<Edit> {
    usage
        .platform
        .applications()
        .map(|workload| set(workload, &format!("{CONTAINER}/{field}"), value.clone()))
        .collect()
}

fn add_beside_applications(usage: &Usage<'_>, kind: &str, spec: &Value) -> Vec<Edit> {
    usage.platform.applications().map(|workload| add(create_object(kind, workload, spec.clone()))).collect()
}

/// Sets a field that a rule lacks.
#[expect(clippy::needless_pass_by_value, reason = "the rows of the table write the values in place")]
fn set_in_rules(usage: &Usage<'_>, istio: (&str, Value), gateway_api: Option<(&str, Value)>) -> Vec<Edit> {
    let edit = |LiveRule { route, pointer, .. }: &LiveRule<'_>| {
        let (field, value) = route.by_api(Some(&istio), gateway_api.as_ref())?;
        let pointer = format!("{pointer}/{field}");
        route.at(&pointer).is_null().then(|| set(route, &pointer, value.clone()))
    };
    usage.backends.iter().filter_map(|backend| edit(&backend.rule)).collect()
}

fn change_image(workload: &Manifest) -> Option<Edit> {
    let pointer = format!("{CONTAINER}/image");
    let image = text(workload.at(&pointer)).split('@').next()?;
    let end = if image.rsplit('/').next()?.contains(':') { "-r2" } else { ":r2" };
    Some(set(workload, &pointer, format!("{image}{end}")))
}

/// A second pod can start calls between peers, so a single pod must show no sign of state or of peers.
fn add_replica(workload: &Manifest) -> Option<Edit> {
    let replicas = workload["spec"]["replicas"].as_u64().unwrap_or(1);
    let is_plain = replicas > 1 || !["status.podIP", "volumes:", "hostPort"].iter().any(|word| workload.mentions(word));
    (workload["kind"] == "Deployment" && is_plain).then(|| set(workload, "/spec/replicas", replicas + 1))
}

fn add_application(beside: &Manifest) -> Edit {
    let labels = json!({"added": "application"});
    let container = json!({"name": "app", "image": "localhost/added:1", "imagePullPolicy": "Never", "ports": [{"containerPort": 8080}]});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [container]}});
    let service = json!({"selector": labels, "ports": [{"name": "http", "port": UNUSED_PORT, "targetPort": 8080}]});
    add(create_object("Deployment", beside, json!({"selector": {"matchLabels": labels}, "template": template})))
        .and_add(create_object("Service", beside, service))
}

fn copy_service(LiveService { service, .. }: &LiveService<'_>) -> Option<Edit> {
    let spec = json!({"selector": service["spec"]["selector"], "ports": service["spec"]["ports"]});
    (service.has_cluster_ip() && !service.mentions("nodePort")).then(|| add(create_object("Service", service, spec)))
}

/// A route without a port's number needs a Service with only one port.
fn add_port(usage: &Usage<'_>, LiveService { service, pods }: &LiveService<'_>) -> Option<Edit> {
    let routes = usage.platform.all("VirtualService");
    let rules =
        routes.flat_map(|route| ["/spec/http", "/spec/tcp", "/spec/tls"].map(|list| route.list(list))).flatten();
    let mut destinations = rules.flat_map(|rule| items(&rule["route"])).map(|share| &share["destination"]);
    let is_implied =
        destinations.any(|to| to["port"].is_null() && text(&to["host"]).split('.').next() == Some(service.name()));
    (!is_implied && service.list("/spec/ports").iter().all(|port| port["name"].is_string())).then(|| {
        let edit = set(service, "/spec/ports/-", json!({"name": "http-added", "port": UNUSED_PORT}));
        pods.iter().fold(edit, |edit, pod| {
            edit.and_set(pod, &format!("{CONTAINER}/ports/-"), json!({"containerPort": UNUSED_PORT}))
        })
    })
}

fn name_target_port(LiveService { service, pods }: &LiveService<'_>) -> Option<Edit> {
    let ([pod], target) = (&pods[..], target_of(service.at("/spec/ports/0"))) else { return None };
    let name = pod.find_port(target)?["name"].as_str()?;
    (target.is_number() && service.has_cluster_ip()).then(|| set(service, "/spec/ports/0/targetPort", name))
}

fn shift_weights(usage: &Usage<'_>) -> Vec<Edit> {
    let splits = usage
        .backends
        .chunk_by(|a, b| (a.rule.route.position, &a.rule.pointer) == (b.rule.route.position, &b.rule.pointer));
    let edits = splits.filter(|split| split.len() == 2).map(|split| {
        split.iter().zip([35, 65]).fold(Edit::default(), |edit, (backend, weight)| {
            edit.and_set(
                backend.rule.route,
                &format!("{}/weight", backend.pointer.trim_end_matches("/destination")),
                weight,
            )
        })
    });
    edits.collect()
}

/// Puts a copy of a rule before it, for those of its requests that have a header.
fn add_rule(LiveRule { route, pointer, .. }: &LiveRule<'_>) -> Option<Edit> {
    let (list, index) = pointer.rsplit_once('/')?;
    let (mut rules, mut rule, key) =
        (route.list(list).to_vec(), route.at(pointer).clone(), route.by_api("match", "matches"));
    let mut condition = route.at(pointer)[key][0].clone();
    condition["headers"] = route.by_api(json!({"x-added": {"exact": "a"}}), json!([{"name": "x-added", "value": "a"}]));
    rule[key] = json!([condition]);
    rule.as_object_mut()?.remove("name");
    rules.insert(index.parse().ok()?, rule);
    Some(set(route, list, rules))
}

/// Copies a rule into a new route, for another host that a wildcard of the gateway covers.
fn add_host(usage: &Usage<'_>, LiveRule { route, pointer, gateway, .. }: &LiveRule<'_>) -> Option<Edit> {
    let (gateway, (_, domain)) = ((*gateway)?, route.hosts()[0].split_once('.')?);
    let is_open = |host: &Value| host.is_null() || host == "*" || text(host).strip_prefix("*.") == Some(domain);
    let is_covered = gateway.list("/spec/servers").iter().all(|server| items(&server["hosts"]).iter().any(is_open))
        && gateway.list("/spec/listeners").iter().all(|listener| is_open(&listener["hostname"]));
    let is_guarded = usage
        .platform
        .all("AuthorizationPolicy")
        .any(|policy| policy.mentions("hosts:") || policy.mentions("notHosts:"));
    let [parents, hosts, rules] = route.by_api(["gateways", "hosts", "http"], ["parentRefs", "hostnames", "rules"]);
    let spec = json!({parents: [route.parents()[0]], hosts: [format!("added.{domain}")], rules: [route.at(pointer)]});
    (is_covered && !is_guarded && !route.hosts()[0].starts_with('*'))
        .then(|| add(create_object(text(&route["kind"]), route, spec)))
}
