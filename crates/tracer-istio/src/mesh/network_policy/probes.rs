//! The policies that lack a rule for the kubelet's probes of a pod in ambient mode (`docs/ambient.md#probes`).

use super::{WireConnection, WireEnd};
use crate::mesh::facts::{Enrolment, Kind, Pod, PolicyDirection};
use crate::mesh::index::Index;
use crate::net::{Name, PROBE_ADDRESSES};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Names the policies that keep the probes from this port.
pub fn describe_closed_probe(index: &Index, pod: &Arc<Pod>, port: u16) -> Option<String> {
    let (from, to) = (WireEnd::Outside(PROBE_ADDRESSES[0]), WireEnd::of_pod(pod, None));
    let check = WireConnection::tcp(from, to, port).check(index);
    Some(check.describe_denial(index, check.sides.iter().find(|side| side.misses_probes())?))
}

/// Returns a sentence for each known or `coming` workload whose probes Cilium drops on all declared ports, if it has any.
/// Other plugins may exempt the node.
pub fn find_closed_probes(index: &Index, coming: &[Pod]) -> BTreeMap<(Name, Name), String> {
    let keys = if index.has_network_policies() { index.keys(Kind::Pod) } else { Vec::new() };
    let known = keys.iter().filter_map(|key| index.known_pod(key)).map(AsRef::as_ref);
    let mut workloads = BTreeMap::new();
    for pod in known.chain(coming).filter(|pod| !pod.gone && matches!(*pod.enrolment, Enrolment::Ambient(_))) {
        workloads.insert((pod.key.namespace.clone(), pod.workload.name.clone()), pod);
    }
    let describe = |(workload, pod): ((Name, Name), &Pod)| {
        let policies = index.selecting_policies(pod, PolicyDirection::Ingress);
        (index.cilium().is_some() || policies.iter().any(|own| own.terms.is_of_cilium())).then_some(())?;
        let declared = pod.template.container_ports.iter().flat_map(|ports| ports.iter().copied());
        let mut ports: Vec<u16> = declared.collect();
        ports.extend(ports.is_empty().then_some(u16::MAX));
        let pod = Arc::new(pod.clone());
        let denials: Option<Vec<_>> = ports.into_iter().map(|port| describe_closed_probe(index, &pod, port)).collect();
        let text = format!(
            "Cilium drops any probes of {}/{}, which come from {} in ambient mode: {}",
            workload.0,
            workload.1,
            PROBE_ADDRESSES[0],
            denials?.pop()?
        );
        Some((workload, text))
    };
    workloads.into_iter().filter_map(describe).collect()
}
