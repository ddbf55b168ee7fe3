//! Parts of a manifest that the API server would refuse or drop.

use super::FactsLocation;
use std::fmt;

/// A part of a manifest that does not mean what its author intended. All texts are clean.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Mistake {
    pub place: FactsLocation,
    pub line: usize,
    /// The object, as in `PeerAuthentication shop/default`.
    pub object: String,
    /// The field, as in `spec.ports[0].Name` or `apiVersion`.
    pub field: String,
    /// The problem, as in `unknown field spec.mTLS`.
    pub why: String,
    /// The correction, as in `write mtls`.
    pub fix: String,
    /// The calls to which the object may seem not to apply because of this mistake.
    pub hides_in: Option<HidingScope>,
}

/// The calls for which an object with a mistake may be meant.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum HidingScope {
    /// The calls from or to this namespace.
    Namespace(tracer_istio::net::Name),
    Anywhere,
}

impl Mistake {
    /// Returns whether the whole object may be unread because of this mistake.
    pub fn is_about_kind(&self) -> bool {
        matches!(&*self.field, "kind" | "apiVersion")
    }
}

impl fmt::Display for Mistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { place, line, object, field: _, why, fix, hides_in: _ } = self;
        write!(f, "{place}:{line}: {object}: {why}; {fix}")
    }
}
