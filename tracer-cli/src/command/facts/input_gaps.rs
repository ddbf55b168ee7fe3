//! The parts of the files of `--facts` that were not used.

use tracer_api::Gap;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::index::Index;
use tracer_objects::{FactsRemark, FactsReport, ObjectKind};

/// Gaps, each with the namespace of the calls on which it bears. `None` stands for all calls.
#[derive(Debug, Default)]
pub struct InputGaps(Vec<(Option<String>, Gap)>);

impl InputGaps {
    pub(super) fn new(report: &FactsReport) -> Self {
        let to_gap = |remark: &FactsRemark| {
            let gap = |kind| Gap::new(kind, remark.to_string());
            match remark {
                FactsRemark::Conflict(object) => {
                    let namespace = match object.kind {
                        ObjectKind::Node => return None,
                        ObjectKind::Namespace => Some(object.name.clone()),
                        // These can route the calls between any two namespaces.
                        ObjectKind::ServiceEntry | ObjectKind::VirtualService => None,
                        kind => kind.is_namespaced().then(|| object.namespace.clone()),
                    };
                    Some((namespace, gap(GapKind::Duplicate)))
                }
                // With such a mistake, the whole object is not read. The simulation reports unknown fields itself.
                FactsRemark::Mistake(mistake) if matches!(&*mistake.field, "kind" | "apiVersion") => {
                    Some((None, gap(GapKind::Facts).with_remedy("the object may not have been read")))
                }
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
    pub(in crate::command) fn bearing_on(&self, index: &Index, namespaces: &[&str]) -> Vec<Gap> {
        let root = &index.mesh_config(None).root_namespace;
        let bears = |namespace: &String| **namespace == **root || namespaces.contains(&namespace.as_str());
        self.0
            .iter()
            .filter(|(namespace, _)| namespace.as_ref().is_none_or(bears))
            .map(|(_, gap)| gap.clone())
            .collect()
    }
}
