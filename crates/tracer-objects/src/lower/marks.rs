//! Lowers the fields, labels and annotations of an object that are unknown or not simulated.

use super::values::to_name;
use crate::fields::{digest, lower_marks, mark_metadata, mark_variables};
use crate::object::{ConfigMap, EmbeddedProxyConfig, Metadata, Object, Service};
use std::net::IpAddr;
use tracer_istio::mesh::facts::{FieldScope, UnsimulatedField};

pub(super) fn find_unsimulated(object: &Object) -> Vec<UnsimulatedField> {
    let Metadata { labels, annotations, unsimulated, .. } = object.metadata();
    let embedded = match object {
        Object::ConfigMap(ConfigMap { data, .. }) => {
            let of_injector = data.injector.as_ref().map(|injector| &injector.unsimulated);
            data.mesh.as_ref().map(|mesh| &mesh.0.unsimulated).or(of_injector).cloned()
        }
        Object::Pod(_) => EmbeddedProxyConfig::of(annotations).map(|config| config.unsimulated),
        Object::Deployment(istiod) => istiod.istiod_container().map(|container| {
            mark_variables(
                container.env.iter().map(|own| (&*own.name, own.value_from.is_none().then_some(&*own.value))),
            )
        }),
        _ => None,
    };
    let of_metadata = mark_metadata(object.kind().name(), labels.iter(), annotations.iter());
    let lists = [unsimulated, &embedded.unwrap_or_default(), &of_metadata];
    let mut fields: Vec<_> = lists.into_iter().flat_map(|marks| lower_marks(marks)).collect();
    for field in fields.iter_mut().filter(|field| field.scope == FieldScope::OtherRevision) {
        field.subject = labels.get("istio.io/rev").map(|revision| to_name(revision));
    }
    if let Object::Service(service) = object {
        fields.extend(find_external_addresses(service).chain(find_source_ranges(service)));
        fields.extend(find_global_mark(service).into_iter().chain(find_network_mark(service)));
    }
    fields
}

/// Returns the mark for a Service that Cilium's Cluster Mesh shares between clusters.
fn find_global_mark(service: &Service) -> Option<UnsimulatedField> {
    service.metadata.annotations.get("service.cilium.io/global")?.eq_ignore_ascii_case("true").then(|| {
        let (path, scope) = ("metadata.annotations[service.cilium.io/global]".into(), FieldScope::PluginBalancer);
        UnsimulatedField { path, is_known: true, scope, digest: 0, subject: None }
    })
}

/// Returns the mark for a Service that istiod takes for the east-west gateway of a network.
fn find_network_mark(service: &Service) -> Option<UnsimulatedField> {
    let digest = digest(service.metadata.labels.get("topology.istio.io/network")?);
    let path = "metadata.labels[topology.istio.io/network]".into();
    Some(UnsimulatedField { path, is_known: true, scope: FieldScope::Border, digest, subject: None })
}

/// Returns the mark for a load balancer that does not admit all clients.
fn find_source_ranges(service: &Service) -> Option<UnsimulatedField> {
    let ranges = &service.spec.load_balancer_source_ranges;
    (!ranges.is_empty() && ranges.iter().all(|range| range.trim() != "0.0.0.0/0")).then(|| UnsimulatedField {
        path: "spec.loadBalancerSourceRanges".into(),
        is_known: true,
        scope: FieldScope::Address,
        digest: digest(&ranges.join(",")),
        subject: None,
    })
}

fn find_external_addresses(Service { spec, status, .. }: &Service) -> impl Iterator<Item = UnsimulatedField> {
    let written = spec.external_ips.iter().map(|ip| ("spec.externalIPs", ip));
    let assigned = status.load_balancer.ingress.iter().map(|own| match &*own.ip_mode {
        "Proxy" => ("status.loadBalancer.ingress", &own.ip),
        _ => ("status.loadBalancer", &own.ip),
    });
    let ips = written.chain([("spec.loadBalancerIP", &spec.load_balancer_ip)]).chain(assigned);
    let ips = ips.filter_map(|(path, ip)| Some((path, ip.parse::<IpAddr>().ok()?.to_string())));
    let names = status.load_balancer.ingress.iter().filter(|own| !own.hostname.is_empty());
    ips.chain(names.map(|own| ("status.loadBalancer", own.hostname.to_ascii_lowercase()))).map(|(path, address)| {
        let subject = Some(to_name(&address));
        UnsimulatedField { path: path.into(), is_known: true, scope: FieldScope::Address, digest: 0, subject }
    })
}
