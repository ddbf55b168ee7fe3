//! Whether a server has its certificate. Secrets are never read from a cluster, so the answer comes from the status of
//! a Gateway or from the names of the Secrets in manifests.

use super::ObjectField;
use super::attachment::is_granted;
use super::server::{AnyServer, find_gateways, find_servers, find_service_targets};
use crate::mesh::facts::{Kind, ListenerStatus, ObjectKey, Pod};
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::net::Ktime;

/// What the facts show about the certificate of a server.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Certificate {
    /// It exists, or the server needs no Secret.
    Present,
    /// The text says why.
    Missing(String),
    /// The facts have certificates, but none of this Secret's namespace.
    Doubtful(ObjectKey),
    /// The facts have no certificates at all.
    Unread(ObjectKey),
}

/// Returns the field that names the Secrets of a server.
pub(crate) fn certificate_field(server: AnyServer<'_>) -> ObjectField {
    server.field(".tls.credentialName", ".tls.certificateRefs")
}

pub(crate) fn check_certificate(scope: &ProxyScope<'_>, server: AnyServer<'_>) -> Certificate {
    if !server.ends_tls() {
        return Certificate::Present;
    }
    let Some(listener) = server.as_listener() else {
        // The gateway needs every one of them.
        let states = list_credentials(scope.proxy, server).map(|key| find_secret(scope, &key));
        return states.max_by_key(rank_trouble).unwrap_or(Certificate::Present);
    };
    let from = (Kind::Gateway, &*server.gateway().1.namespace);
    let check = |key: &ObjectKey| match &listener.status {
        _ if !is_granted(scope.index, from, (Kind::Secret, key)) => Certificate::Missing(format!(
            "no ReferenceGrant in {} lets the Gateway use the Secret {key}",
            key.namespace
        )),
        ListenerStatus::Resolved => Certificate::Present,
        ListenerStatus::BadCertificate(reason) => Certificate::Missing(format!(
            "the Gateway's status has ResolvedRefs: False ({reason}) for the Secret {key}"
        )),
        ListenerStatus::Unknown => find_secret(scope, key),
    };
    // One valid certificate is enough for a listener (`buildTLS`).
    let states = listener.tls.iter().flat_map(|tls| &tls.certificates).map(check);
    states.min_by_key(rank_trouble).unwrap_or(Certificate::Present)
}

/// Returns the Secrets that the gateways need, each with its Gateway.
pub(crate) fn list_certificates(index: &Index, as_of: Ktime) -> Vec<(ObjectField, ObjectKey)> {
    let mut all = Vec::new();
    for pod in find_gateways(index) {
        let servers = find_servers(&ProxyScope::new(index, pod, as_of), &find_service_targets(index, pod));
        for server in servers.into_iter().filter(|server| server.ends_tls()) {
            let ((kind, key), tls) = (server.gateway(), server.as_listener().and_then(|own| own.tls.as_ref()));
            let secrets = list_credentials(pod, server).chain(tls.into_iter().flat_map(|tls| tls.certificates.clone()));
            all.extend(secrets.map(|secret| (ObjectField::new(kind, key, ""), secret)));
        }
    }
    all
}

/// Returns the Secrets of a server of Istio's Gateway. The gateway looks for them beside its pod, not beside the Gateway.
fn list_credentials(pod: &Pod, server: AnyServer<'_>) -> impl Iterator<Item = ObjectKey> {
    let names = server.as_istio().and_then(|own| own.tls.as_ref()).into_iter().flat_map(|tls| &tls.credentials);
    names
        .filter(|name| !name.contains('/'))
        .map(|name| ObjectKey { namespace: pod.key.namespace.clone(), name: name.clone() })
}

fn rank_trouble(certificate: &Certificate) -> u8 {
    match certificate {
        Certificate::Present => 0,
        Certificate::Unread(_) => 1,
        Certificate::Doubtful(_) => 2,
        Certificate::Missing(_) => 3,
    }
}

fn find_secret(scope: &ProxyScope<'_>, key: &ObjectKey) -> Certificate {
    if scope.index.has_secret(key) {
        return Certificate::Present;
    }
    let certificates = || scope.index.secrets().filter(|secret| secret.is_certificate).map(|secret| &secret.key);
    if let Some(other) = certificates().filter(|other| other.name == key.name).min() {
        Certificate::Missing(format!("the Secret {key} is not among the manifests; {other} is in another namespace"))
    } else if certificates().any(|other| other.namespace == key.namespace) {
        Certificate::Missing(format!("the Secret {key} is not among the certificates in the manifests"))
    } else if certificates().next().is_some() {
        Certificate::Doubtful(key.clone())
    } else {
        Certificate::Unread(key.clone())
    }
}
