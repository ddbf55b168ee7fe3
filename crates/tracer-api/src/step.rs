//! A step on the path of a call, in answers and records.

use crate::Code;
use serde::{Deserialize, Serialize};
use tracer_istio::walk::outcome;

/// One of Istio's decisions about a call.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Step {
    /// The component that decides.
    pub at: Code,
    /// The decision as text.
    pub says: String,
    /// The object or the rule behind it.
    pub because: String,
}

impl From<&outcome::Step> for Step {
    fn from(outcome::Step { at, decision, because, object: _ }: &outcome::Step) -> Self {
        Self { at: at.code().into(), says: decision.clone(), because: because.clone() }
    }
}
