//! The answer of `impact --network-policies`.

use crate::line::json_line;
use crate::{Code, Gap, ImpactBasis, JsonLine, Limitation};
use serde::Serialize;
use tracer_istio::net::Name;

/// NetworkPolicies that deny by default in a namespace, and admit the connections that were seen.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct NetworkPolicyAnswer {
    pub version: Code,
    pub basis: ImpactBasis,
    pub namespace: Name,
    /// The number of distinct working connections from or to the namespace.
    pub connections: u64,
    /// The connections that the policies deny, as `CLIENT -> SERVER:PORT`.
    pub unsolved: Vec<String>,
    /// The connections that the policies may deny.
    pub undecided: Vec<String>,
    /// The policies as YAML. Null if no connection was seen.
    pub patch: Option<String>,
    /// The commands that create the policies, in the order in which they must run.
    pub commands: Vec<String>,
    /// What to know before running the commands.
    pub warnings: Vec<String>,
    pub unknown: Vec<Limitation>,
    /// What bears on the question, and was not read, not seen, not simulated or lost.
    pub gaps: Vec<Gap>,
    /// `problems` if the policies deny a connection, else `incomplete` with a gap, else `clear`.
    pub conclusion: Code,
}

impl NetworkPolicyAnswer {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}
