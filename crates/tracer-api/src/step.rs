//! A step on the path of a call, in answers and records.

use crate::Code;
use serde::{Deserialize, Serialize};
use tracer_istio::mesh::facts::RouteDestination;
use tracer_istio::net::Name;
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
    /// What a route does with a possible call, if it splits, redirects or rewrites it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<Box<StepRoute>>,
}

/// A split, a redirect or a rewrite.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StepRoute {
    /// The backends of a split, at most 32. The later steps follow one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backends: Vec<SplitBackend>,
    /// The URL to which a redirect leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    /// The Host after a rewrite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<Name>,
    /// The path after a rewrite.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<Name>,
}

/// A backend that gets a share of a route's calls.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SplitBackend {
    /// The host, as the route names it.
    pub host: Name,
    /// Null if the route names no port.
    pub port: Option<u16>,
    /// The subset of a DestinationRule.
    pub subset: Option<Name>,
    /// The share, relative to the sum of all weights.
    pub weight: u32,
}

impl From<&outcome::Step> for Step {
    fn from(outcome::Step { at, decision, because, object: _, route }: &outcome::Step) -> Self {
        let route = route.as_deref().map(|result| Box::new(result.clone().into()));
        Self { at: at.code().into(), says: decision.clone(), because: because.clone(), route }
    }
}

impl From<outcome::RouteResult> for StepRoute {
    fn from(result: outcome::RouteResult) -> Self {
        let to_backend = |RouteDestination { host, port, subset, weight }| SplitBackend { host, port, subset, weight };
        match result {
            outcome::RouteResult::Split(all) => {
                Self { backends: all.into_iter().map(to_backend).collect(), ..Self::default() }
            }
            outcome::RouteResult::Redirect(url) => Self { location: Some(url), ..Self::default() },
            outcome::RouteResult::Rewrite { host, path } => Self { host, path, ..Self::default() },
        }
    }
}
