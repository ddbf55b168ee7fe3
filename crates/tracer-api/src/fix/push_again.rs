//! The commands that make istiod push a headless Service again.
//!
//! istiod chooses plaintext for a headless port without endpoints, and does not revise that when the endpoints appear
//! (`BestEffortInferServiceMTLSMode`, `cdsNeedsPush`). It often pushes a new port before Kubernetes has written the
//! EndpointSlice. So a fix that adds a port waits for the slice, and then changes a label of the Service.

use serde::{Deserialize, Serialize};
use tracer_istio::fix::ObjectChange;
use tracer_istio::mesh::facts::{Fact, ObjectKey, ServiceKind};
use tracer_istio::net::Name;
use tracer_text::shell_word;

/// A headless Service that gets new ports.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct ExtendedService {
    namespace: Name,
    name: Name,
}

impl ExtendedService {
    pub(super) fn new(ObjectChange { before, after, .. }: &ObjectChange) -> Option<Self> {
        let Fact::Service(new) = after else { return None };
        let old_ports = if let Some(Fact::Service(old)) = before { old.ports.len() } else { 0 };
        let ObjectKey { namespace, name } = new.key.clone();
        (new.kind == ServiceKind::Headless && new.ports.len() > old_ports).then_some(Self { namespace, name })
    }
}

/// Returns the commands that follow all changes of objects. The first one shows the slices of the last Service for three
/// seconds. `kubectl wait` would fail as long as the slice does not exist.
pub(super) fn push_again(services: &[&ExtendedService]) -> Vec<String> {
    let watch = services.last().map(|ExtendedService { namespace, name }| {
        let selector = format!("kubernetes.io/service-name={name}");
        let (namespace, selector) = (shell_word(namespace), shell_word(&selector));
        format!("kubectl get endpointslices --namespace {namespace} --selector {selector} --watch --request-timeout 3s")
    });
    watch.into_iter().chain(services.iter().map(|service| relabel_command(&service.namespace, &service.name))).collect()
}

/// Returns the command that makes istiod push a Service again. Only a new value of the label has this effect.
pub(crate) fn relabel_command(namespace: &str, name: &str) -> String {
    let (name, namespace) = (shell_word(name), shell_word(namespace));
    format!("kubectl label service {name} --namespace {namespace} --overwrite mesh-tracer/pushed=\"$(date +%s)\"")
}
