//! If a patch of an EnvoyFilter may affect a call, the call gets a caveat. These tests check which patches cause one.

use crate::mesh::{Mesh, http, key};
use tracer_istio::mesh::facts::*;

/// An undeclared port of `legacy/plain`, a pod outside the mesh.
const OUTSIDE: &str = "10.0.0.9:9000";
/// An undeclared port of a pod with a sidecar.
const POD: &str = "10.0.0.2:9000";

fn patch(target: PatchTarget, context: PatchContext, port: Option<u16>, name: Option<&str>) -> EnvoyPatch {
    EnvoyPatch {
        target,
        context,
        proxy_version: None,
        port,
        name: name.map(Into::into),
        chain_port: None,
        chain_sni: None,
        virtual_host: None,
        service: None,
        subset: None,
    }
}

/// Returns whether an HTTP call to `to` gets a caveat for an EnvoyFilter with this patch.
fn has_caveat(mut mesh: Mesh, to: &str, patch: EnvoyPatch) -> bool {
    let filter = EnvoyFilter { key: key("app/f"), selector: None, targets: Vec::new(), patches: vec![patch] };
    mesh.upsert(Fact::EnvoyFilter(filter));
    let caveats = mesh.walk_one("app/client", to, http(to)).caveats;
    caveats.iter().any(|caveat| caveat.to_string().starts_with("EnvoyFilter app/f"))
}

fn permissive_mesh() -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.mtls_mode("istio-system", MtlsMode::Permissive);
    mesh
}

#[test]
fn names_the_patches_that_affect_dynamic_dns() {
    for (target, name, is_named) in [
        (PatchTarget::HttpFilter, None, true),
        (PatchTarget::Route, None, false),
        (PatchTarget::Cluster, Some("AllowAnyDynamicDNSCluster"), true),
        (PatchTarget::Cluster, Some("PassthroughCluster"), false),
    ] {
        let mut mesh = Mesh::strict();
        mesh.change_config(|config| config.outbound = OutboundPolicy::AllowAnyDynamicDns);
        let patch = patch(target, PatchContext::SidecarOutbound, None, name);
        assert_eq!(has_caveat(mesh, OUTSIDE, patch), is_named, "{target:?} {name:?}");
    }
}

#[test]
fn names_a_patch_for_the_port_of_a_virtual_listener() {
    for (target, context, port, is_named) in [
        (PatchTarget::Listener, PatchContext::SidecarInbound, 15006, true),
        (PatchTarget::Listener, PatchContext::SidecarOutbound, 15001, true),
        (PatchTarget::Listener, PatchContext::SidecarInbound, 15001, false),
        (PatchTarget::NetworkFilter, PatchContext::SidecarInbound, 15006, false),
    ] {
        let patch = patch(target, context, Some(port), None);
        assert_eq!(has_caveat(permissive_mesh(), POD, patch), is_named, "{target:?} {context:?} {port}");
    }
}

#[test]
fn names_a_patch_for_the_inbound_passthrough_cluster() {
    for (name, is_named) in [("InboundPassthroughCluster", true), ("inbound|9000||", false)] {
        let patch = patch(PatchTarget::Cluster, PatchContext::SidecarInbound, None, Some(name));
        assert_eq!(has_caveat(permissive_mesh(), POD, patch), is_named, "{name}");
    }
}

#[test]
fn names_a_patch_for_the_catch_all_virtual_host() {
    let names = [
        (OutboundPolicy::AllowAny, "allow_any"),
        (OutboundPolicy::RegistryOnly, "block_all"),
        (OutboundPolicy::AllowAnyDynamicDns, "allow_any_dynamic_dns"),
    ];
    for (policy, used) in names {
        for (_, name) in names {
            let mut mesh = Mesh::strict();
            mesh.change_config(|config| config.outbound = policy);
            // Without an HTTP Service on port 9000, the sidecar would have no virtual hosts for this port.
            mesh.cluster_ip("app/web", "10.96.0.1", &[("http", 9000)], &["app/db-0"]);
            let any_route = patch(PatchTarget::Route, PatchContext::SidecarOutbound, None, None);
            let patch = EnvoyPatch { virtual_host: Some(name.into()), ..any_route };
            assert_eq!(has_caveat(mesh, OUTSIDE, patch), name == used, "{policy:?} {name}");
        }
    }
}
