//! Istio's security kinds.

use super::{Labels, Manager, ObjectKey, Timestamp};
use crate::net::Name;

/// The Istio kind `PeerAuthentication`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAuthentication {
    pub key: ObjectKey,
    pub created: Timestamp,
    /// If `None` or empty, the policy applies to its whole namespace, or to the whole mesh if it is in the root
    /// namespace.
    pub selector: Option<Labels>,
    pub mode: MtlsMode,
    /// `portLevelMtls`: modes for individual container ports.
    pub port_level: Vec<(u16, MtlsMode)>,
    pub manager: Option<Manager>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum MtlsMode {
    /// The mode is inherited. A port inherits it from the workload, a workload from the namespace, and a namespace from
    /// the mesh.
    Unset,
    Disable,
    Permissive,
    Strict,
    /// A value that this version of mesh-tracer does not know. It may stand for any of the known modes.
    Unknown,
}

/// The Istio kind `AuthorizationPolicy`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthorizationPolicy {
    pub key: ObjectKey,
    /// If `None` or empty, the policy applies to its whole namespace, or to the whole mesh if it is in the root
    /// namespace.
    pub selector: Option<Labels>,
    /// `targetRefs`. If not empty, the policy applies only to waypoints and gateways, and `selector` is ignored.
    pub targets: Vec<PolicyTarget>,
    pub action: AuthorizationAction,
    /// The annotation `istio.io/dry-run: "true"`: the policy is not enforced.
    pub dry_run: bool,
    /// One of these must match. If empty, the policy matches nothing.
    pub rules: Vec<AuthorizationRule>,
}

/// An item of a policy's `targetRefs`: the kind and name of an object. Except for a GatewayClass, the object is in the
/// policy's namespace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PolicyTarget {
    Service(Name),
    ServiceEntry(Name),
    Gateway(Name),
    GatewayClass(Name),
    /// An object of any other kind. Istio does not apply policies to such an object.
    Other,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AuthorizationAction {
    Allow,
    Deny,
    Audit,
    /// An external service decides.
    Custom {
        provider: Name,
    },
    /// A value that this version of mesh-tracer does not know.
    Unknown,
}

/// A rule of an AuthorizationPolicy. The rule matches if at least one item of `from`, at least one item of `to`, and
/// all items of `when` match. An item of `from` or `to` is itself a list of conditions, which must all be met. An empty
/// `from` matches every source, and an empty `to` every operation. An item without conditions always matches.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AuthorizationRule {
    pub from: Vec<Vec<AttributeMatch>>,
    pub to: Vec<Vec<AttributeMatch>>,
    pub when: Vec<AttributeMatch>,
}

/// A condition on one attribute of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AttributeMatch {
    pub attribute: Attribute,
    /// One of these must match. If empty, any value matches.
    pub values: Vec<Name>,
    /// If one of these matches, the condition is not met.
    pub not_values: Vec<Name>,
}

/// An attribute of a call in an AuthorizationPolicy.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Attribute {
    SourceIp,
    RemoteIp,
    SourceNamespace,
    SourceTrustDomain,
    SourceServiceAccount,
    SourcePrincipal,
    RequestPrincipal,
    RequestAudiences,
    RequestPresenter,
    /// A header by its name in lower case.
    RequestHeader(Name),
    /// A claim of the request's JSON Web Token, such as `groups`. The names of nested claims are joined by `][`. For
    /// example, `request.auth.claims[realm_access][roles]` is stored as `realm_access][roles`.
    RequestClaim(Name),
    DestinationIp,
    DestinationPort,
    Sni,
    Host,
    Path,
    Method,
    /// Metadata of an Envoy filter (`experimental.envoy.filters.`).
    FilterMetadata(Name),
    /// An attribute that Istio does not know. Istio ignores the whole rule that contains such an attribute.
    Invalid(Name),
}

/// The Istio kind `RequestAuthentication`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestAuthentication {
    pub key: ObjectKey,
    /// If `None` or empty, the policy applies to its whole namespace, or to the whole mesh if it is in the root
    /// namespace.
    pub selector: Option<Labels>,
    /// `targetRefs`. If not empty, the policy applies only to waypoints and gateways, and `selector` is ignored.
    pub targets: Vec<PolicyTarget>,
    pub rules: Vec<JwtRule>,
}

/// An item of a RequestAuthentication's `jwtRules`. It defines which JSON Web Tokens a workload accepts.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct JwtRule {
    /// Empty: any issuer.
    pub issuer: Name,
    /// Empty: any audience.
    pub audiences: Vec<Name>,
    /// The public keys as a JSON Web Key Set. `None`: Istio fetches the keys at run time. mesh-tracer does not have
    /// them, so it cannot check a token's signature.
    pub keys: Option<Name>,
    /// The headers that can contain the token. Each pair has the header's name and the prefix before the token, such as
    /// `Bearer `.
    pub from_headers: Vec<(Name, Name)>,
    pub from_params: Vec<Name>,
    pub from_cookies: Vec<Name>,
    /// The claims whose text is a list of words, separated by spaces. The claims `scope` and `permission` always count
    /// as such lists, even if this field does not name them.
    pub space_delimited_claims: Vec<Name>,
    /// `presence: REQUIRED` (Istio 1.32 and later): the proxy refuses a request that has no token for this rule.
    pub is_required: bool,
}

impl AuthorizationPolicy {
    /// Returns whether a rule has a condition on the identity in the client's certificate.
    pub(crate) fn depends_on_peer(&self) -> bool {
        use Attribute as A;
        let mut conditions = self.rules.iter().flat_map(|rule| rule.from.iter().flatten().chain(&rule.when));
        conditions.any(|own| {
            matches!(
                own.attribute,
                A::SourcePrincipal | A::SourceNamespace | A::SourceServiceAccount | A::SourceTrustDomain
            )
        })
    }
}
