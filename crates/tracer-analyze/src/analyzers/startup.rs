//! Reports the pods that cannot start, and the certificates that a gateway cannot load.

use crate::NOW;
use crate::call::ImpliedCall;
use crate::chart::{Chart, Place, all_containers, text};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::report::{AnalysisReport, new_finding};
use std::collections::BTreeMap;
use tracer_api::{Finding, Severity};
use tracer_istio::gateway_calls::find_certificates;
use tracer_istio::mesh::index::Index;
use tracer_istio::verdict::{Cause, Reason};
use tracer_objects::derive::{Injector, WorkloadManifest, has_mesh_label};

/// The keys of a Secret from which istiod takes a certificate (`ExtractCertInfo`).
const KEY_PAIRS: [[&str; 2]; 2] = [["tls.crt", "tls.key"], ["cert", "key"]];

pub(super) fn report_findings(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    report_missing_images(evidence.chart, evidence.index, report);
    report_unreadable_certificates(evidence.chart, evidence.index, report);
    Vec::new()
}

/// Only the injector replaces the image `auto`.
fn report_missing_images(chart: &Chart<'_>, index: &Index, report: &mut AnalysisReport) {
    let mut injector = None;
    for workload in &chart.workloads {
        let Some((pointer, _)) = all_containers(workload.template).find(|(_, container)| container["image"] == "auto")
        else {
            continue;
        };
        let Ok(Some(manifest)) = WorkloadManifest::read(&chart.objects[workload.object].value) else { continue };
        let labels = index.namespace(workload.namespace()).map(|namespace| &namespace.labels);
        let pod =
            injector.get_or_insert_with(|| Injector::new(index)).create_pod(&manifest, &manifest.key.name, labels);
        let Some(why) = pod.refusal else { continue };
        let is_known = report.has_mesh
            || labels.is_some_and(has_mesh_label)
            || chart.find("Namespace", "", workload.namespace()).is_some();
        let is_sure = is_known && pod.unread.is_none_or(|unread| unread.injection.is_empty());
        report.add(new_finding(
            if is_sure { Severity::Error } else { Severity::Hint },
            FindingCheck::Injection,
            chart.describe(&workload.place(&format!("{pointer}/image"))),
            format!("{} has the image auto, but is not injected, because {why}. Its pods cannot start, so all calls to them fail.", workload.name),
            "Turn on injection for these pods, or name the image of the proxy.",
        ));
    }
}

fn report_unreadable_certificates(chart: &Chart<'_>, index: &Index, report: &mut AnalysisReport) {
    let users: BTreeMap<_, _> =
        find_certificates(index, NOW).into_iter().map(|(gateway, secret)| (secret, gateway)).collect();
    for (secret, gateway) in users {
        let Some(at) = chart.find("Secret", &secret.namespace, &secret.name) else { continue };
        let fields = ["data", "stringData"].map(|field| chart.objects[at].value[field].as_object());
        let entries = || fields.iter().flatten().copied().flatten();
        let has_pair = KEY_PAIRS.iter().any(|pair| pair.iter().all(|key| entries().any(|(name, _)| name == key)));
        // A controller may fill an empty Secret.
        if !has_pair && entries().any(|(_, value)| !text(value).is_empty()) {
            let message = format!(
                "{gateway} uses the Secret {secret}, in which istiod finds no certificate, so each TLS handshake with it fails."
            );
            let remedy = "Name the keys of the Secret tls.crt and tls.key, or cert and key.";
            report.add(Finding {
                reason: Some(Reason::GatewayHandshakeFailed.code().into()),
                cause: Some(Cause::CertificateMissing.code().into()),
                ..new_finding(
                    Severity::Error,
                    FindingCheck::Route,
                    chart.describe(&Place::new(at, "")),
                    message,
                    remedy,
                )
            });
        }
    }
}
