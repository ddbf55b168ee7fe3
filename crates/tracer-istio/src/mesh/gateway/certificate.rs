//! Whether a server has its certificate. Secrets are never read from a cluster, so the answer comes from the status of
//! a Gateway or from the names of the Secrets in manifests.

use super::ObjectField;
use super::attachment::is_granted;
use super::server::{AnyServer, find_gateways, find_servers, find_service_targets};
use crate::mesh::facts::{AuthorityRef, Kind, ListenerStatus, ObjectKey, Pod, SecretName};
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
    let from = (server.gateway().0, &*server.gateway().1.namespace);
    let check = |key: &ObjectKey| match &listener.status {
        _ if !is_granted(scope.index, from, (Kind::Secret, key)) => Certificate::Missing(format!(
            "no ReferenceGrant in {} lets the {} use the Secret {key}",
            key.namespace,
            from.0.name()
        )),
        ListenerStatus::Resolved => Certificate::Present,
        ListenerStatus::BadCertificate(reason) => Certificate::Missing(format!(
            "the {}'s status has ResolvedRefs: False ({reason}) for the Secret {key}",
            from.0.name()
        )),
        ListenerStatus::Unknown => find_secret(scope, key),
    };
    // One valid certificate is enough for a listener (`buildTLS`).
    let states = listener.tls.iter().flat_map(|tls| &tls.certificates).map(check);
    states.min_by_key(rank_trouble).unwrap_or(Certificate::Present)
}

/// Checks the authority by which a listener verifies its clients. Without it, istiod builds no server (`buildTLS`).
pub(crate) fn check_client_authority(index: &Index, server: AnyServer<'_>) -> Certificate {
    let Some((gateway, listener)) = server.parent().zip(server.as_listener()) else { return Certificate::Present };
    let authority = gateway.find_client_check(listener).and_then(|check| check.authority.as_ref());
    authority.map_or(Certificate::Present, |authority| check_authority(index, server.gateway(), authority))
}

/// Checks the reference of an object to the certificate of an authority.
pub(crate) fn check_authority(
    index: &Index,
    (kind, owner): (Kind, &ObjectKey),
    authority: &AuthorityRef,
) -> Certificate {
    let (to_kind, key, listed) = match locate_authority(owner, authority) {
        Ok(found) => found,
        Err(why) => return Certificate::Missing(why.to_string()),
    };
    let (what, namespace) = (if to_kind == Kind::Secret { "Secret" } else { "ConfigMap" }, &key.namespace);
    let is_generated = || {
        key.name == "kube-root-ca.crt"
            || index.has_secret(&ObjectKey { namespace: SecretName::ANY_NAMESPACE.into(), ..listed.clone() })
    };
    if !is_granted(index, (kind, &owner.namespace), (to_kind, &key)) {
        Certificate::Missing(format!("no ReferenceGrant in {namespace} lets the {} use the {what} {key}", kind.name()))
    } else if index.has_secret(&listed) {
        Certificate::Present
    } else if to_kind != Kind::Secret && index.lists_authorities(namespace) && !is_generated() {
        Certificate::Missing(format!("the ConfigMap {key} is not among those with a ca.crt in the manifests"))
    } else {
        Certificate::Unread(key)
    }
}

/// Returns the kind and the key of an authority's object, and its key among the names of Secrets.
fn locate_authority<'r>(
    owner: &ObjectKey,
    authority: &'r AuthorityRef,
) -> Result<(Kind, ObjectKey, ObjectKey), &'r str> {
    let (kind, prefix, key) = match authority {
        AuthorityRef::Invalid(why) => return Err(why.as_str()),
        AuthorityRef::ConfigMap(key) => (Kind::MeshConfig, SecretName::CONFIG_MAP, key),
        AuthorityRef::Secret(key) => (Kind::Secret, "", key),
    };
    let namespace = if key.namespace.is_empty() { &owner.namespace } else { &key.namespace };
    let named = |prefix: &str| ObjectKey { namespace: namespace.clone(), name: format!("{prefix}{}", key.name).into() };
    Ok((kind, named(""), named(prefix)))
}

/// Returns whether two servers present the certificate of the same Secret.
pub(crate) fn share_certificate(pod: &Pod, one: AnyServer<'_>, other: AnyServer<'_>) -> bool {
    list_secrets(pod, one).any(|secret| list_secrets(pod, other).any(|known| known == secret))
}

fn list_secrets(pod: &Pod, server: AnyServer<'_>) -> impl Iterator<Item = ObjectKey> {
    let tls = server.as_listener().and_then(|listener| listener.tls.as_ref());
    list_credentials(pod, server).chain(tls.into_iter().flat_map(|tls| &tls.certificates).cloned())
}

/// Returns the certificates that the gateways and the BackendTLSPolicies need, each with the object that names it.
pub(crate) fn list_certificates(index: &Index, as_of: Ktime) -> Vec<(ObjectField, ObjectKey)> {
    let mut all = Vec::new();
    for pod in find_gateways(index) {
        let servers = find_servers(&ProxyScope::new(index, pod, as_of), &find_service_targets(index, pod));
        for server in servers.into_iter().filter(|server| server.ends_tls()) {
            let (kind, key) = server.gateway();
            let check = server
                .parent()
                .zip(server.as_listener())
                .and_then(|(gateway, listener)| gateway.find_client_check(listener));
            let authority = check.and_then(|check| Some(locate_authority(key, check.authority.as_ref()?).ok()?.2));
            all.extend(
                list_secrets(pod, server).chain(authority).map(|secret| (ObjectField::new(kind, key, ""), secret)),
            );
        }
    }
    for policy in index.all_backend_tls_policies() {
        let authority = policy.authority.as_ref().and_then(|authority| locate_authority(&policy.key, authority).ok());
        all.extend(authority.map(|(.., listed)| (ObjectField::new(Kind::BackendTLSPolicy, &policy.key, ""), listed)));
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
