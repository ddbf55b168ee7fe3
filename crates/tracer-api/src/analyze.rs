//! The answers of `analyze`, and of `impact --base`, which compares two analyses.

use crate::line::json_line;
use crate::{Code, Gap, ImpactVerdict, JsonLine, ManifestPatch, ObjectImpact, ObjectName, PatchedVerdict};
use serde::{Deserialize, Serialize};

/// The findings about a set of manifests.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct AnalyzeAnswer {
    pub version: Code,
    pub errors: usize,
    pub hints: usize,
    /// The number of guesses. `findings` has them only with `--guesses`.
    #[serde(default)]
    pub guesses: usize,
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
    /// The call or its failure is likely.
    Hint,
    /// The call or its failure is only possible.
    Guess,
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
    /// Further evidence with the same cause. `calls` and `changes` cover it too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<FindingPlace>,
    /// With `impact --base`, the first changed objects that bear on the finding.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub about: Vec<ObjectName>,
}

/// A further place of a finding.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FindingPlace {
    #[serde(flatten)]
    pub place: ManifestPlace,
    pub object: String,
    pub message: String,
}

/// A line of the manifests.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ManifestPlace {
    /// `-` for standard input.
    pub file: String,
    pub line: usize,
    /// The template that Helm names in the comment `# Source:`.
    pub template: Option<String>,
}

/// A simulated call of a finding.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct FindingCall {
    /// The client, as in `Deployment shop/web` or `the API server`.
    pub from: String,
    /// The host as the client dials it, or `<pod-ip>`.
    pub host: String,
    /// For a call by IP, the workload of the called pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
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
    /// `add`, `change`, or `append` for rules to add to a job within a configuration file.
    pub action: Code,
    /// The place of the object to change. Null for a new object, and for one that only the mesh has.
    pub place: Option<ManifestPlace>,
    /// YAML: a new object in full, or the changed fields of an existing one.
    pub patch: String,
    /// One sentence for each thing that the change makes less secure.
    pub lowers_protection: Vec<String>,
}

/// What replacing one render of the manifests by another does to the calls that they imply.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct RenderImpact {
    pub version: Code,
    /// The objects that differ.
    pub change: Vec<ObjectImpact>,
    /// The number of calls that either render implies, without guesses.
    pub compared: usize,
    /// Those of these calls that the change affects, `breaks` first.
    pub calls: Vec<DerivedCallImpact>,
    /// The errors and hints that only the new render has, as for `analyze`.
    pub findings: Vec<Finding>,
    /// The number of calls and objects with an error in both renders.
    pub old_errors: usize,
    /// One sentence for each thing that was assumed.
    pub assumptions: Vec<String>,
    /// One sentence for each thing that was not checked, or that can change a verdict.
    pub caveats: Vec<String>,
    /// What bears on the change, and was not read or not simulated. `caveats` has these texts too.
    pub gaps: Vec<Gap>,
    /// `problems` with a new error or another effect of `--fail-on`, else `incomplete` with a gap, else `clear`.
    pub conclusion: Code,
}

/// The effect of a new render on one call.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DerivedCallImpact {
    /// As for a connection.
    pub effect: Code,
    /// The client, as in `Deployment shop/web` or `the API server`.
    pub from: String,
    /// The host as the client dials it, or the workload whose pods it calls by IP.
    pub to: String,
    pub port: u16,
    /// The path of a request that is derived from the route of a gateway.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The check that derived the call.
    pub check: Code,
    /// The place of the evidence. It is in the earlier render if only that has the call.
    #[serde(flatten)]
    pub place: ManifestPlace,
    /// Null for a new call, and for a lost port whose call was not simulated.
    pub before: Option<ImpactVerdict>,
    /// Null if the destination is gone.
    pub after: Option<ImpactVerdict>,
    /// The reason for the effect, where the verdicts do not show it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
    /// The first changed objects that bear on the call.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub about: Vec<ObjectName>,
}

impl DerivedCallImpact {
    /// Returns a text such as `Deployment shop/cart -> web.shop:80`.
    pub fn describe(&self) -> String {
        format!("{} -> {}:{}{}", self.from, self.to, self.port, self.path.as_deref().unwrap_or_default())
    }
}

impl ManifestPatch {
    pub fn into_change(self, object: String, action: &'static str, place: Option<ManifestPlace>) -> ManifestChange {
        let (patch, lowers_protection) = self.into_texts();
        ManifestChange { object, action: action.into(), place, patch, lowers_protection }
    }
}

impl RenderImpact {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}

impl AnalyzeAnswer {
    pub fn to_line(&self) -> JsonLine {
        json_line(self)
    }
}
