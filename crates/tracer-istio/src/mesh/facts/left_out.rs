//! The parts of objects that the facts lack: values that cannot be read, and fields that are not simulated.

use crate::gap::GapKind;
use crate::net::Name;
use std::fmt;

/// The parts of an object that its fact lacks. The fact is used without them, and answers that depend on them have a gap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UnreadObject {
    /// The kind, namespace and name, such as `ConfigMap istio-system/istio`.
    pub object: Name,
    /// The values that cannot be read. They come from a newer Kubernetes or Istio, or have a wrong type.
    pub values: Vec<UnreadValue>,
    pub unsimulated: Vec<UnsimulatedField>,
    /// For a pod that follows from a manifest, the reasons why the injector may make another pod of it.
    pub injection: Vec<(GapKind, String)>,
}

/// A value that this version cannot read.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct UnreadValue {
    /// The path in the object, such as `spec.mtls.mode`.
    pub field: Name,
    /// The value as text. Empty if the problem is that the value is missing.
    pub value: Name,
    /// The reason, such as `is not one of STRICT, PERMISSIVE`.
    pub why: Name,
}

/// A field that an object sets, and that can change the fate of a call.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct UnsimulatedField {
    /// The path in the object, such as `spec.subsets[0].trafficPolicy.tunnel`. An empty path stands for fields that are
    /// too many to list.
    pub path: Name,
    /// Whether the table of fields has it.
    pub is_known: bool,
    pub scope: FieldScope,
    /// A hash of the value.
    pub digest: u32,
    /// The address or the revision to which `scope` refers.
    pub subject: Option<Name>,
}

/// The calls for which a field can matter, among those that its object touches.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum FieldScope {
    All,
    /// Those that the configured proxy sends.
    Client,
    /// Those that the configured proxy receives.
    Server,
    Http,
    /// Those to which the client's proxy adds TLS without a mesh certificate.
    Tls,
    /// Requests that may have a token.
    Token,
    /// Those of a client in ambient mode.
    Ambient,
    /// Those to an address that no pod, node or Service has.
    Outside,
    NodePort,
    /// Those to the address that the field has.
    Address,
    /// Those of a proxy with another revision than the field names.
    OtherRevision,
    /// Those of a pod that counts as outside the mesh.
    Unenrolled,
    /// Those that a gateway routes.
    Gateway,
    /// The same, if a policy of the gateway has a condition on the original client's address.
    ClientAddress,
    /// Those whose endpoint the network plugin chooses.
    PluginBalancer,
    /// Those between clusters. Only a change of the field is a gap.
    Border,
}

impl FieldScope {
    const CODES: [(&str, Self); 13] = [
        ("border", Self::Border),
        ("client-address", Self::ClientAddress),
        ("gateway", Self::Gateway),
        ("other-revision", Self::OtherRevision),
        ("unenrolled", Self::Unenrolled),
        ("client", Self::Client),
        ("server", Self::Server),
        ("http", Self::Http),
        ("tls", Self::Tls),
        ("token", Self::Token),
        ("ambient", Self::Ambient),
        ("outside", Self::Outside),
        ("node-port", Self::NodePort),
    ];

    /// Parses the name of a scope in the table of fields.
    pub fn from_code(code: &str) -> Option<Self> {
        Self::CODES.into_iter().find_map(|(known, scope)| (known == code).then_some(scope))
    }
}

impl UnsimulatedField {
    pub(crate) fn address(&self) -> Option<std::net::IpAddr> {
        self.subject.as_ref().filter(|_| self.scope == FieldScope::Address)?.parse().ok()
    }
}

impl fmt::Display for UnsimulatedField {
    /// Writes what follows the name of the object.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&*self.path, self.is_known) {
            ("", _) => f.write_str("has further fields that are unknown or not simulated"),
            (path, true) => write!(f, "sets {path}, which is not simulated"),
            (path, false) => write!(f, "sets {path}, which this version does not know"),
        }
    }
}

impl fmt::Display for UnreadObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.object)?;
        for (position, value) in self.values.iter().enumerate() {
            let separator = if position == 0 { "" } else { "; " };
            write!(f, "{separator}{value}")?;
        }
        Ok(())
    }
}

impl fmt::Display for UnreadValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.value {
            "" => write!(f, "{} {}", self.field, self.why),
            value => write!(f, "{} {value:?} {}", self.field, self.why),
        }
    }
}
