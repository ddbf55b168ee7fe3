//! The patches of routes, and new ReferenceGrants. Each operation is preceded by a test of the value that it replaces.

use super::patch::{ObjectPatch, export_patch, set_operation, test_operation};
use serde_json::{Value, json};
use tracer_istio::mesh::facts::{
    BackendHost, GatewayRoute, GatewayRouteRules, ReferenceGrant, RouteBackend, RouteDestination, VirtualService,
};
use tracer_istio::net::Name;

pub(super) fn diff_virtual_services(before: &VirtualService, after: &VirtualService) -> ObjectPatch {
    let mut patch = export_patch(before.export_to.as_ref(), after.export_to.as_ref());
    for (at, (old, new)) in before.gateways.iter().zip(&after.gateways).enumerate().filter(|(_, (old, new))| old != new)
    {
        let path = format!("/spec/gateways/{at}");
        patch.operations.extend([test_operation(&path, &old.as_str().into()), replace_operation(&path, new.as_str())]);
        patch.fields["spec"]["gateways"] = after.gateways.iter().map(Name::as_str).collect();
    }
    for ((list, at, position, old), (.., new)) in list_destinations(before).zip(list_destinations(after)) {
        let (Some(old_port), Some(port), true) = (old.port, new.port, old.port != new.port) else { continue };
        let path = format!("/spec/{list}/{at}/route/{position}/destination");
        patch.operations.extend([
            test_operation(&format!("{path}/host"), &old.host.as_str().into()),
            test_operation(&format!("{path}/port/number"), &old_port.into()),
            replace_operation(&format!("{path}/port/number"), port),
        ]);
        let destination = json!({"host": &*new.host, "port": {"number": port}});
        patch.fields["spec"][list] = json!([{"route": [{"destination": destination}]}]);
    }
    patch
}

/// Returns each destination with its list, the position of its route, and its position in the route.
fn list_destinations(service: &VirtualService) -> impl Iterator<Item = (&str, usize, usize, &RouteDestination)> {
    let http = service.http.iter().enumerate().map(|(at, route)| ("http", at, &route.route));
    let tcp = service.tcp.iter().enumerate().map(|(at, route)| ("tcp", at, &route.route));
    let tls = service.tls.iter().enumerate().map(|(at, route)| ("tls", at, &route.route));
    let routes = http.chain(tcp).chain(tls);
    routes.flat_map(|(list, at, route)| route.iter().enumerate().map(move |(position, own)| (list, at, position, own)))
}

pub(super) fn diff_routes(before: &GatewayRoute, after: &GatewayRoute) -> ObjectPatch {
    let mut patch = ObjectPatch::default();
    for (old, new) in before.gateways.iter().zip(&after.gateways).filter(|(old, new)| old != new) {
        let (path, name, namespace) =
            (format!("/spec/parentRefs/{}", new.position), &*new.key.name, &*new.key.namespace);
        patch.operations.extend([
            test_operation(&format!("{path}/name"), &old.key.name.as_str().into()),
            replace_operation(&format!("{path}/name"), name),
            set_operation(&format!("{path}/namespace"), &namespace.into()),
        ]);
        patch.fields["spec"]["parentRefs"] = json!([{"name": name, "namespace": namespace}]);
    }
    for ((at, position, old), (.., new)) in list_backends(before).zip(list_backends(after)) {
        let (BackendHost::Service(service), true) = (&new.host, old.port != new.port) else { continue };
        let path = format!("/spec/rules/{at}/backendRefs/{position}");
        patch.operations.extend([
            test_operation(&format!("{path}/name"), &service.name.as_str().into()),
            test_operation(&format!("{path}/port"), &old.port.into()),
            replace_operation(&format!("{path}/port"), new.port),
        ]);
        patch.fields["spec"]["rules"] = json!([{"backendRefs": [{"name": &*service.name, "port": new.port}]}]);
    }
    patch
}

fn list_backends(route: &GatewayRoute) -> impl Iterator<Item = (usize, usize, &RouteBackend)> {
    let rules = if let GatewayRouteRules::Http(rules) = &route.rules { &rules[..] } else { &[] };
    let rules = rules.iter().enumerate();
    rules.flat_map(|(at, rule)| rule.backends.iter().enumerate().map(move |(position, own)| (at, position, own)))
}

fn replace_operation(path: &str, value: impl Into<Value>) -> Value {
    json!({"op": "replace", "path": path, "value": value.into()})
}

pub(super) fn new_reference_grant(ReferenceGrant { key: _, from, to }: &ReferenceGrant) -> Value {
    let from = from.iter().map(|(kind, namespace)| json!({"group": "gateway.networking.k8s.io", "kind": kind.name(), "namespace": &**namespace}));
    let to = to.iter().map(|(kind, name)| json!({"group": "", "kind": kind.name(), "name": name.as_deref()}));
    json!({"spec": {"from": from.collect::<Value>(), "to": to.collect::<Value>()}})
}
