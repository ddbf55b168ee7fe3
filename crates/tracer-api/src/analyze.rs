//! The answer of `analyze`.

use crate::line::json_line;
use crate::{Code, Gap, JsonLine, PatchedVerdict};
use serde::{Deserialize, Serialize};

/// The findings about a set of manifests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct AnalyzeAnswer {
    pub version: Code,
    pub errors: usize,
    pub hints: usize,
    /// The number of workloads with at least one pod.
    pub workloads: usize,
    /// The number of calls that were derived and simulated.
    pub calls: usize,
    /// The errors first, and then in the order of the files.
    pub findings: Vec<Finding>,
    /// One sentence for each thing that was assumed.
    pub assumptions: Vec<String>,
    /// One sentence for each thing that was not checked, or that can change a verdict.
    pub caveats: Vec<String>,
    /// What bears on the question, and was not read, not seen, not simulated or lost. `caveats` has these texts too.
    pub gaps: Vec<Gap>,
    /// `problems` with an error, else `incomplete` with a gap, else `clear`.
    pub conclusion: Code,
}

/// How sure it is that a finding breaks the application.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// The manifests show that the call is made and fails, or a part of them cannot be read.
    Error,
    /// The call or its failure is only possible.
    Hint,
}

/// Calls that fail for one reason, or a part of the manifests that cannot be read.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Finding {
    pub severity: Severity,
    /// The check that made the finding, such as `peers` or `scrape`.
    pub check: Code,
    /// The place of the evidence.
    #[serde(flatten)]
    pub place: ManifestPlace,
    /// The object with the evidence, as in `StatefulSet data/etcd`.
    pub object: String,
    /// What the manifests show.
    pub message: String,
    /// The calls that fail, or whose verdict is unknown.
    pub calls: Vec<FindingCall>,
    pub reason: Option<Code>,
    pub cause: Option<Code>,
    pub explanation: String,
    pub remedy: String,
    /// The changes that repair all of `calls`. Empty if no change of objects is known to repair them.
    pub changes: Vec<ManifestChange>,
    /// The verdict of the first call after the changes.
    pub patched: Option<PatchedVerdict>,
}

/// A line of the manifests.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ManifestPlace {
    /// `-` for standard input.
    pub file: String,
    pub line: usize,
    /// The template that Helm names in the comment `# Source:`.
    pub template: Option<String>,
}

/// A simulated call of a finding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FindingCall {
    /// The client, as in `Deployment shop/web` or `the API server`.
    pub from: String,
    /// The host as the client dials it, or `<pod-ip>`.
    pub host: String,
    pub port: u16,
    /// The path of a request that is derived from the route of a gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The first bytes, as for `explain --send`.
    pub send: Code,
    pub class: Code,
}

/// An object to add to the manifests, or the fields to change in one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ManifestChange {
    pub object: String,
    /// `add` or `change`.
    pub action: Code,
    /// The place of the object to change. Null for a new object, and for one that only the mesh has.
    pub place: Option<ManifestPlace>,
    /// YAML: a new object in full, or the changed fields of an existing one.
    pub patch: String,
    /// One sentence for each thing that the change makes less secure.
    pub lowers_protection: Vec<String>,
}

impl AnalyzeAnswer {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}
