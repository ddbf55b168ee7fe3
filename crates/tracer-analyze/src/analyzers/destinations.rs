//! Decides whether the destination of a route surely fails, and reports those of the rules that get no call.

use crate::NOW;
use crate::chart::{Chart, Place, describe_object};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::namespaces::find_similar;
use crate::report::{AnalysisReport, new_finding};
use std::collections::{HashMap, HashSet};
use tracer_api::{Finding, Severity};
use tracer_istio::gateway_calls::{DestinationCheck, DestinationFault};
use tracer_istio::mesh::facts::{Kind, ObjectKey, RouteDestination};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;
use tracer_istio::verdict::{Cause, Reason};

/// The largest number of Services whose names are compared with that of a missing one.
const MAX_COMPARED: usize = 256;

pub(super) struct DestinationJudge<'j> {
    chart: &'j Chart<'j>,
    index: &'j Index,
    check: DestinationCheck<'j>,
    /// The names of the manifests' Services, by their namespace.
    services: HashMap<&'j str, Vec<Name>>,
    /// The namespaces of which the manifests have all Services.
    whole: &'j HashSet<&'j str>,
    /// The hosts to which the routes of the manifests lead.
    routed: HashSet<Name>,
    has_mesh: bool,
}

impl<'j> DestinationJudge<'j> {
    pub(super) fn new(evidence: &'j Evidence<'j>, has_mesh: bool) -> Self {
        let (chart, index, mut services) = (evidence.chart, evidence.index, HashMap::<_, Vec<_>>::new());
        let (check, mut routed) = (DestinationCheck::new(index, NOW), HashSet::new());
        for object in chart.objects {
            if let Some(kind) = object.fact_kind().filter(|kind| kind.is_route()) {
                let key = ObjectKey { namespace: object.namespace().into(), name: object.name().into() };
                routed.extend(check.list_destinations(kind, &key).into_iter().map(|to| to.host));
            } else if object.fact_kind() == Some(Kind::Service) {
                services.entry(object.namespace()).or_default().push(tracer_text::object_name(object.name()));
            }
        }
        Self { chart, index, check, services, whole: &evidence.namespaces, routed, has_mesh }
    }

    /// Returns whether one of the destinations fails, whatever other manifests have.
    pub(super) fn has_sure_fault(&self, destinations: &[RouteDestination]) -> bool {
        destinations.iter().filter_map(|to| self.check.find_fault(to)).any(|fault| self.is_sure(&fault))
    }

    fn is_sure(&self, fault: &DestinationFault) -> bool {
        let (DestinationFault::Service(host) | DestinationFault::PodsOfSubset(host, _)) = fault else { return true };
        let [name, namespace, ..] = host.split('.').collect::<Vec<_>>()[..] else { return false };
        let names = self.services.get(namespace).map_or(&[][..], Vec::as_slice);
        let is_whole =
            || self.whole.contains(namespace) && *host == self.index.domain().resolve_short_name(name, namespace);
        let is_unrouted =
            |name: &&Name| !self.routed.contains(&self.index.domain().resolve_short_name(name, namespace));
        let is_misspelt = || {
            matches!(fault, DestinationFault::Service(_))
                && find_similar(name, names.iter().take(MAX_COMPARED).filter(is_unrouted)).is_some()
        };
        self.has_mesh || is_whole() || is_misspelt()
    }

    /// Adds a finding for each failing destination of a route.
    pub(super) fn report_faults(&self, kind: Kind, key: &ObjectKey, place: &Place, report: &mut AnalysisReport) {
        let (object, mut seen) = (describe_object(&self.chart.objects[place.object]), HashSet::new());
        for destination in self.check.list_destinations(kind, key) {
            let Some(fault) = self.check.find_fault(&destination) else {
                report.remember_host(&object, &destination.host);
                continue;
            };
            if (self.is_sure(&fault) || report.had_host(&object, &destination.host)) && seen.insert(fault.clone()) {
                let message = format!("A rule of {object} leads to {fault}, so each call that takes this way fails.");
                let remedy = "Correct the destination, or add what it lacks.";
                report.add(Finding {
                    reason: Some(Reason::NoHealthyUpstream.code().into()),
                    cause: (!matches!(fault, DestinationFault::PodsOfSubset(..)))
                        .then(|| Cause::BackendMissing.code().into()),
                    ..new_finding(Severity::Error, FindingCheck::Route, self.chart.describe(place), message, remedy)
                });
            }
        }
    }
}
