//! The edits after which a call fails that worked before.

use serde_json::{Value, json};
use tracer_generator::case::{items, text};

use crate::edit::{Edit, EditKind, UNUSED_PORT, add, create_object, delete, set};
use crate::platform::{Manifest, Platform, has_labels, target_of};
use crate::usage::{LiveBackend, LiveService, Usage, UsedPort};

pub(crate) const KINDS: &[EditKind] = &[
    ("selector-typo", |usage| {
        usage.services.iter().filter_map(|live| misspell_label(live.service, "/spec/selector")).collect()
    }),
    ("pods-relabelled", |usage| edit_only_workloads(usage, relabel_pods)),
    ("workload-deleted", |usage| edit_only_workloads(usage, |_, workload| Some(delete(workload)))),
    ("scaled-to-zero", |usage| {
        edit_only_workloads(usage, |_, workload| {
            (workload["kind"] != "DaemonSet").then(|| set(workload, "/spec/replicas", 0))
        })
    }),
    ("service-deleted", |usage| usage.ports().map(|port| delete(port.service)).collect()),
    ("service-renamed", |usage| usage.ports().map(|port| misspell(port.service, "/metadata/name")).collect()),
    ("port-changed", |usage| usage.ports().filter_map(change_port).collect()),
    ("target-port-changed", |usage| usage.ports().filter_map(|port| change_target(port, UNUSED_PORT.into())).collect()),
    ("target-port-typo", |usage| usage.ports().filter_map(|port| change_target(port, "htpp".into())).collect()),
    ("backend-typo", |usage| {
        edit_backends(usage, |route, backend| {
            Some(misspell(route, &format!("{}/{}", backend.pointer, route.by_api("host", "name"))))
        })
    }),
    ("backend-port-wrong", |usage| {
        edit_backends(usage, |route, backend| {
            Some(set(route, &format!("{}/{}", backend.pointer, route.by_api("port/number", "port")), UNUSED_PORT))
        })
    }),
    ("subset-missing", |usage| {
        edit_backends(usage, |route, backend| {
            route.is_of_istio().then(|| set(route, &format!("{}/subset", backend.pointer), "missing"))
        })
    }),
    ("subset-renamed", |usage| edit_subsets(usage, |rule, subset| Some(misspell(rule, &format!("{subset}/name"))))),
    ("subset-label-typo", |usage| {
        edit_subsets(usage, |rule, subset| misspell_label(rule, &format!("{subset}/labels")))
    }),
    ("subsets-deleted", |usage| edit_subsets(usage, |rule, _| Some(delete(rule)))),
    ("subset-workload-deleted", |usage| {
        edit_backends(usage, |_, LiveBackend { subset, port, .. }| {
            (subset.is_some() && port.pods.len() == 1).then(|| delete(port.pods[0]))
        })
    }),
    ("route-aborts-all", |usage| {
        edit_backends(usage, |route, backend| {
            let fault = json!({"abort": {"httpStatus": 503, "percentage": {"value": 100}}});
            (route.is_of_istio() && !route.mentions("fault:"))
                .then(|| set(route, &format!("{}/fault", backend.rule.pointer), fault))
        })
    }),
    ("gateway-name-typo", |usage| {
        edit_attachments(usage, |route, _| {
            Some(misspell(route, route.by_api("/spec/gateways/0", "/spec/parentRefs/0/name")))
        })
    }),
    ("gateway-deleted", |usage| edit_attachments(usage, |_, gateway| Some(delete(gateway)))),
    ("gateway-selector-typo", |usage| {
        edit_attachments(usage, |_, gateway| {
            let has_pods =
                usage.platform.objects.iter().any(|pod| has_labels(pod.pod_labels(), gateway.at("/spec/selector")));
            misspell_label(gateway, "/spec/selector").filter(|_| has_pods)
        })
    }),
    ("gateway-host-changed", |usage| edit_attachments(usage, change_gateway_hosts)),
    ("listener-closed", |usage| edit_attachments(usage, close_listeners)),
    ("grant-deleted", |usage| edit_backends(usage, |_, backend| delete_grant(usage.platform, backend))),
    ("deny-all", |usage| usage.ports().filter_map(|port| deny_requests(usage.platform, port, true)).collect()),
    ("allow-nothing", |usage| usage.ports().filter_map(|port| deny_requests(usage.platform, port, false)).collect()),
    ("network-deny-all", |usage| usage.ports().filter_map(|port| deny_packets(usage.platform, port)).collect()),
    ("tls-off-under-strict", |usage| usage.ports().filter_map(|port| disable_tls(usage.platform, port)).collect()),
    ("client-loses-sidecar", |usage| edit_clients(usage, remove_sidecar)),
    ("principal-typo", |usage| {
        edit_clients(usage, |platform, client, port| {
            find_admission(platform, client, port).map(|(policy, at)| misspell(policy, &at))
        })
    }),
    ("service-account-changed", |usage| edit_clients(usage, change_account)),
];

/// Adds two letters to the name in a string such as `web`, `web.shop.svc` or `edge/public`.
fn misspell(object: &Manifest, pointer: &str) -> Edit {
    let mut name = text(object.at(pointer)).to_owned();
    name.insert_str(name.find('.').filter(|_| !name.contains('/')).unwrap_or(name.len()), "zx");
    set(object, pointer, name)
}

fn find_first_key(labels: &Value) -> Option<String> {
    Some(labels.as_object()?.keys().next()?.replace('/', "~1"))
}

fn misspell_label(object: &Manifest, labels: &str) -> Option<Edit> {
    Some(misspell(object, &format!("{labels}/{}", find_first_key(object.at(labels))?)))
}

/// Passes each Service that has one workload, and that workload.
fn edit_only_workloads(usage: &Usage<'_>, edit: fn(&Manifest, &Manifest) -> Option<Edit>) -> Vec<Edit> {
    let single = usage.services.iter().filter(|live| live.pods.len() == 1);
    single.filter_map(|LiveService { service, pods }| edit(service, pods[0])).collect()
}

fn edit_backends(usage: &Usage<'_>, edit: impl Fn(&Manifest, &LiveBackend<'_>) -> Option<Edit>) -> Vec<Edit> {
    usage.backends.iter().filter_map(|backend| edit(backend.rule.route, backend)).collect()
}

fn edit_subsets(usage: &Usage<'_>, edit: fn(&Manifest, &str) -> Option<Edit>) -> Vec<Edit> {
    edit_backends(usage, |_, backend| backend.subset.as_ref().and_then(|(rule, subset)| edit(rule, subset)))
}

/// Passes each route with its only Gateway, unless another route would take over its requests.
fn edit_attachments(usage: &Usage<'_>, edit: impl Fn(&Manifest, &Manifest) -> Option<Edit>) -> Vec<Edit> {
    edit_backends(usage, |route, LiveBackend { rule, .. }| {
        edit(route, rule.gateway.filter(|_| route.parents().len() == 1 && !rule.has_fallback)?)
    })
}

/// Passes each call between two sidecars.
fn edit_clients(usage: &Usage<'_>, edit: fn(&Platform, &Manifest, &UsedPort<'_>) -> Option<Edit>) -> Vec<Edit> {
    let meshed = usage
        .clients
        .iter()
        .filter(|(client, port)| port.pods.iter().chain([client]).all(|pod| usage.platform.has_sidecar(pod)));
    meshed.filter_map(|(client, port)| edit(usage.platform, client, port)).collect()
}

fn relabel_pods(service: &Manifest, workload: &Manifest) -> Option<Edit> {
    let key = find_first_key(service.at("/spec/selector"))?;
    let edit = set(workload, &format!("/spec/template/metadata/labels/{key}"), "renamed");
    Some(edit.and_set(workload, &format!("/spec/selector/matchLabels/{key}"), "renamed"))
}

/// The clients of a headless Service dial the pods, so its ports need not matter.
fn change_port(UsedPort { service, pointer, is_numbered, .. }: &UsedPort<'_>) -> Option<Edit> {
    let edit = set(service, &format!("{pointer}/port"), UNUSED_PORT);
    let edit = edit.and_set(service, &format!("{pointer}/targetPort"), target_of(service.at(pointer)).clone());
    (*is_numbered && service.has_cluster_ip()).then_some(edit)
}

/// Only a declared port shows where the application listens.
fn change_target(UsedPort { service, pods, pointer, .. }: &UsedPort<'_>, target: Value) -> Option<Edit> {
    let is_lost =
        |pod: &&Manifest| pod.find_port(target_of(service.at(pointer))).is_some() && pod.find_port(&target).is_none();
    (service.has_cluster_ip() && pods.iter().all(is_lost))
        .then(|| set(service, &format!("{pointer}/targetPort"), target))
}

fn change_gateway_hosts(route: &Manifest, gateway: &Manifest) -> Option<Edit> {
    let (list, field) = gateway.by_api(("/spec/servers", "hosts"), ("/spec/listeners", "hostname"));
    let mut edit = Edit::default();
    for (index, _) in
        gateway.list(list).iter().enumerate().filter(|(_, server)| !matches!(text(&server["protocol"]), "TCP" | "UDP"))
    {
        let host = format!("www{index}.moved.example");
        edit = edit.and_set(gateway, &format!("{list}/{index}/{field}"), gateway.by_api(json!([host]), json!(host)));
    }
    (!route.hosts().contains(&"*")).then_some(edit)
}

fn close_listeners(route: &Manifest, gateway: &Manifest) -> Option<Edit> {
    let close = |edit: Edit, index| {
        edit.and_set(gateway, &format!("/spec/listeners/{index}/allowedRoutes/namespaces"), json!({"from": "Same"}))
    };
    (!gateway.is_of_istio() && gateway.namespace() != route.namespace())
        .then(|| (0..gateway.list("/spec/listeners").len()).fold(Edit::default(), close))
}

fn delete_grant(platform: &Platform, LiveBackend { rule, port, .. }: &LiveBackend<'_>) -> Option<Edit> {
    let namespace = port.service.namespace();
    let grants: Vec<_> = platform.all("ReferenceGrant").filter(|grant| grant.namespace() == namespace).collect();
    (!rule.gateway?.is_of_istio() && rule.route.namespace() != namespace && grants.len() == 1)
        .then(|| delete(grants[0]))
}

/// Adds a DENY for all requests, or an ALLOW without rules, which denies only if it is the first ALLOW.
fn deny_requests(
    platform: &Platform,
    UsedPort { service, pods, .. }: &UsedPort<'_>,
    is_explicit: bool,
) -> Option<Edit> {
    let selector = json!({"matchLabels": service["spec"]["selector"]});
    let spec = if is_explicit {
        json!({"selector": selector, "action": "DENY", "rules": [{}]})
    } else {
        json!({"selector": selector})
    };
    let is_denied = |pod: &&Manifest| {
        (platform.has_sidecar(pod)
            || platform.find_namespace_label(pod, "istio.io/dataplane-mode") == "ambient" && !pod.mentions("istio.io/"))
            && (is_explicit
                || !platform.find_policies("AuthorizationPolicy", pod).iter().any(|policy| policy.is_allowing()))
    };
    pods.iter().all(is_denied).then(|| add(create_object("AuthorizationPolicy", service, spec)))
}

fn deny_packets(platform: &Platform, UsedPort { service, pods, .. }: &UsedPort<'_>) -> Option<Edit> {
    let is_first = platform.all("NetworkPolicy").all(|policy| policy.namespace() != service.namespace());
    let spec = json!({"podSelector": {"matchLabels": service["spec"]["selector"]}, "policyTypes": ["Ingress"]});
    (is_first && !pods.iter().any(|pod| pod.mentions("hostNetwork: true")))
        .then(|| add(create_object("NetworkPolicy", service, spec)))
}

fn disable_tls(platform: &Platform, UsedPort { service, pods, .. }: &UsedPort<'_>) -> Option<Edit> {
    // A rule with a wildcard in the client's namespace would come first.
    let has_wildcard = platform.all("DestinationRule").any(|rule| text(&rule["spec"]["host"]).starts_with('*'));
    let (tls, host) =
        (json!({"mode": "DISABLE"}), format!("{}.{}.svc.cluster.local", service.name(), service.namespace()));
    let is_plain = |rule: &Manifest| {
        rule.namespace() == service.namespace()
            && !["portLevelSettings", "exportTo", "workloadSelector"].iter().any(|word| rule.mentions(word))
            && rule.list("/spec/subsets").iter().all(|subset| subset["trafficPolicy"].is_null())
    };
    match platform.find_rules(service)[..] {
        _ if has_wildcard || !pods.iter().all(|pod| platform.is_strict(pod)) => None,
        [] => {
            Some(add(create_object("DestinationRule", service, json!({"host": host, "trafficPolicy": {"tls": tls}}))))
        }
        [rule] if is_plain(rule) => Some(set(rule, "/spec/trafficPolicy/tls", tls)),
        _ => None,
    }
}

fn remove_sidecar(platform: &Platform, client: &Manifest, port: &UsedPort<'_>) -> Option<Edit> {
    let label = "/spec/template/metadata/labels/sidecar.istio.io~1inject";
    port.pods.iter().all(|pod| platform.is_strict(pod)).then(|| set(client, label, "false"))
}

/// Returns the policy and the pointer of the principal, if that principal alone admits the client.
fn find_admission<'p>(
    platform: &'p Platform,
    client: &Manifest,
    port: &UsedPort<'_>,
) -> Option<(&'p Manifest, String)> {
    let account = client.at("/spec/template/spec/serviceAccountName").as_str()?;
    let identity = format!("cluster.local/ns/{}/sa/{account}", client.namespace());
    let mut found = Vec::new();
    for policy in
        platform.find_policies("AuthorizationPolicy", port.pods[0]).into_iter().filter(|policy| policy.is_allowing())
    {
        for (index, rule) in policy.list("/spec/rules").iter().enumerate() {
            let [from] = items(&rule["from"]) else { return None };
            let principals = items(&from["source"]["principals"]);
            if principals.is_empty() || principals.iter().any(|principal| text(principal).contains('*')) {
                return None;
            }
            let places = (0..principals.len()).filter(|at| principals[*at] == identity);
            found.extend(places.map(|at| (policy, format!("/spec/rules/{index}/from/0/source/principals/{at}"))));
        }
    }
    found.pop().filter(|_| found.is_empty())
}

fn change_account(platform: &Platform, client: &Manifest, port: &UsedPort<'_>) -> Option<Edit> {
    find_admission(platform, client, port)?;
    let account = create_object("ServiceAccount", client, Value::Null);
    Some(set(client, "/spec/template/spec/serviceAccountName", text(&account["metadata"]["name"])).and_add(account))
}
