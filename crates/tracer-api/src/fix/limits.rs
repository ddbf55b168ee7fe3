//! The limits of the simulation behind a fix.

use crate::Gap;
use serde::{Deserialize, Serialize};
use tracer_istio::walk::outcome::Caveat;

/// What the simulation behind a fix does not cover.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct FixLimits {
    /// Reasons why the patch may be wrong.
    pub caveats: Vec<String>,
    /// Those of `caveats` that can hide a failure of the patched call. Absent if no patch was simulated, or if an older
    /// daemon simulated it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gaps: Option<Vec<Gap>>,
    /// The one of `caveats` which states that the simulation of the call does not end with the recorded reason. That is
    /// also the case if the client's pod is gone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_facts: Option<String>,
}

impl FixLimits {
    pub(crate) fn new(caveats: &[Caveat]) -> Self {
        let gaps = caveats.iter().filter(|caveat| caveat.can_hide_failure());
        Self {
            caveats: caveats.iter().map(ToString::to_string).collect(),
            gaps: Some(gaps.map(|caveat| Gap::new(caveat.kind(), caveat.to_string())).collect()),
            changed_facts: caveats.iter().find(|caveat| **caveat == Caveat::ChangedFacts).map(ToString::to_string),
        }
    }

    /// Sets `changed_facts` from the texts of a daemon that sends neither this key nor `gaps`.
    pub(crate) fn complete_older_answer(&mut self) {
        if self.gaps.is_none() {
            self.changed_facts = self.caveats.iter().find(|text| text.starts_with("the facts have changed")).cloned();
        }
    }
}
