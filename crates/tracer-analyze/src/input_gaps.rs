//! The parts of the files of `--facts` that were not used.

use tracer_api::Gap;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;
use tracer_objects::{FactsRemark, FactsReport, HidingScope, Mistake};

/// Gaps, each with the namespace of the calls on which it bears. `None` stands for all calls.
#[derive(Clone, Debug, Default)]
pub struct InputGaps(Vec<(Option<Name>, Gap)>);

impl InputGaps {
    pub fn new(report: &FactsReport) -> Self {
        let to_gap = |remark: &FactsRemark| {
            let gap = |kind| Gap::new(kind, remark.to_string());
            match remark {
                FactsRemark::Duplicate(duplicate) => Some((duplicate.find_namespace(), gap(GapKind::Duplicate))),
                FactsRemark::Wrapper(wrapper) => Some((wrapper.namespace.clone(), gap(GapKind::Wrapped))),
                FactsRemark::Unsimulated { namespace, .. } => Some((namespace.clone(), gap(GapKind::Change))),
                // With such a mistake, the whole object is not read. The simulation reports unknown fields itself.
                FactsRemark::Mistake(mistake) if mistake.is_about_kind() => {
                    Some((None, gap_of(mistake, GapKind::Facts, "may not have been read")))
                }
                FactsRemark::Mistake(mistake @ Mistake { hides_in: Some(scope), .. }) => {
                    let namespace = match scope {
                        HidingScope::Namespace(name) => Some(name.clone()),
                        HidingScope::Anywhere => None,
                    };
                    Some((namespace, gap_of(mistake, GapKind::UnknownField, "may be meant for this call")))
                }
                FactsRemark::Foreign(file) if file.is_doubtful() => Some((None, gap(GapKind::Facts))),
                FactsRemark::SkippedDirectory(_) => Some((None, gap(GapKind::Facts))),
                FactsRemark::Mistake(_)
                | FactsRemark::Empty(_)
                | FactsRemark::Foreign(_)
                | FactsRemark::SharedIp { .. }
                | FactsRemark::NoPorts(_)
                | FactsRemark::NoIp(_) => None,
            }
        };
        Self(report.remarks.iter().filter_map(to_gap).collect())
    }

    /// Returns the gaps for the calls from or to these namespaces.
    pub fn bearing_on(&self, index: &Index, namespaces: &[&str]) -> Vec<Gap> {
        let root = &index.mesh_config(None).root_namespace;
        self.select(|namespace| namespace == root || namespaces.contains(&namespace.as_str())).collect()
    }

    /// Returns the gaps for all calls, and those for the namespaces that `bears` accepts.
    pub fn select(&self, bears: impl Fn(&Name) -> bool) -> impl Iterator<Item = Gap> {
        self.0.iter().filter(move |(namespace, _)| namespace.as_ref().is_none_or(&bears)).map(|(_, gap)| gap.clone())
    }
}

fn gap_of(Mistake { place, line, object, why, fix, .. }: &Mistake, kind: GapKind, consequence: &str) -> Gap {
    Gap::new(kind, format!("{place}:{line}: {object}: {why}, so the object {consequence}")).with_remedy(fix)
}
