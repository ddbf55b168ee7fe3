//! The settings of the network plugin that can keep a workload from starting, or from being captured.

use crate::call::ImpliedCall;
use crate::evidence::Evidence;
use crate::report::AnalysisReport;
use std::collections::BTreeSet;
use tracer_api::Gap;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::plugin::find_pod_conflicts;

/// Adds a gap for each such setting and namespace. Its effect depends on the node, so it is no certain error.
pub(super) fn report_gaps(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let mut seen = BTreeSet::new();
    for pod in evidence.chart.workloads.iter().map(|workload| &workload.pods[0]) {
        for setting in
            find_pod_conflicts(evidence.index, pod).filter(|own| seen.insert((own.conflict, &pod.key.namespace)))
        {
            let says = format!("for the pods of namespace {}, {}", pod.key.namespace, setting.describe_effect());
            let remedy = format!("set {}", setting.repair);
            report.add_gap_for(Vec::new(), Gap::new(GapKind::NetworkPlugin, says).with_remedy(&remedy));
        }
    }
    Vec::new()
}
