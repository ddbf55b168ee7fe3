//! The calls and findings of one render, in a form that those of another can be compared with.

use crate::NOW;
use crate::call::{
    ASSUMED_GATEWAY, BY_IP, CallWay, Certainty, Dialled, ImpliedCall, MESH_CLIENTS, MESHED_CLIENT, assumed_client,
};
use crate::chart::{Chart, describe_workload, items};
use crate::check::FindingCheck;
use crate::subject::{GapReach, Subject, name_object, name_workload};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use tracer_api::{Code, Finding, Gap, ManifestPlace, ObjectName, Severity};
use tracer_apps::FirstBytes;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::Name;
use tracer_istio::predict::predict;
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::{Call, CallSource};

#[derive(Default)]
pub(crate) struct Baseline {
    pub(crate) calls: BTreeMap<CallKey, SeenCall>,
    /// The severity of each finding without a simulated call, by its message.
    pub(crate) findings: HashMap<String, Severity>,
    /// Each workload with the hosts that it surely calls.
    pub(crate) hosts: HashSet<(String, String)>,
    /// Each assumed revision of Istio, after a namespace that asks for it or whose pods do.
    pub(crate) revisions: BTreeSet<(Name, Name)>,
    pub(crate) gaps: Vec<(Gap, GapReach)>,
    /// The kind and the id of each gap of the call that is being simulated.
    pub(crate) gaps_of_call: Vec<(GapKind, String)>,
}

/// What stays the same for a call in both renders.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) struct CallKey {
    pub(crate) from: String,
    /// The host, or the workload for a call by IP.
    pub(crate) to: String,
    pub(crate) port: u16,
    pub(crate) path: Option<String>,
    /// The method and the headers of a request that is derived from a route.
    pub(crate) request: Vec<(Name, Name)>,
    /// The workload of the gateway whose route it is, or else empty.
    pub(crate) gateway: String,
}

pub(crate) struct SeenCall {
    pub(crate) check: Code,
    /// The place of the evidence, and its object.
    pub(crate) place: (ManifestPlace, String),
    /// That of its finding.
    pub(crate) severity: Option<Severity>,
    /// Empty if the address leads nowhere.
    pub(crate) ways: Vec<SeenWay>,
    /// Whether it is a break if all ways begin to fail.
    pub(crate) is_sure: bool,
    pub(crate) has_unknown_clients: bool,
    /// Whether its clients go on calling after its evidence is gone, as those of a route do.
    pub(crate) outlives_evidence: bool,
    /// The objects from which it is derived, and its gateway.
    pub(crate) subjects: Vec<Subject>,
    pub(crate) gaps: Vec<(GapKind, String)>,
    /// As in `RuleOrigin`.
    pub(crate) wider: Option<Arc<RequestHead>>,
    pub(crate) expressions: Vec<Name>,
    /// The fields of its rule that decide which share of the requests fails.
    pub(crate) rule: Vec<Value>,
    /// The fields of its rule that rewrite the path or the host.
    pub(crate) rewrites: Vec<Value>,
}

pub(crate) struct SeenWay {
    /// The client, the host and the port.
    pub(crate) route: (String, String, u16),
    pub(crate) wire: FirstBytes,
    pub(crate) call: Call,
    pub(crate) has_known_request: bool,
}

impl CallKey {
    fn new(index: &Index, call: &ImpliedCall) -> Self {
        let way = &call.ways[0];
        let to = if way.host == BY_IP { &call.server } else { &way.host };
        let head = way.call.request.iter().filter(|_| call.rule().is_some());
        let request =
            head.flat_map(|head| head.headers.iter().cloned().chain([(head.method.clone(), way.wire.code().into())]));
        let gateway = call.rule().and_then(|rule| index.known_pod(&rule.gateway.as_ref()?.0)).map(|pod| {
            // Assumed gateways are numbered.
            if pod.key.name.starts_with(ASSUMED_GATEWAY) { format!("{:?}", pod.labels) } else { describe_workload(pod) }
        });
        let (from, port, path) = (way.client.name.clone(), way.call.to.port, way.path.clone());
        Self { from, to: to.clone(), port, path, request: request.collect(), gateway: gateway.unwrap_or_default() }
    }
}

impl SeenCall {
    fn without_ways(check: Code, place: (ManifestPlace, String), severity: Option<Severity>) -> Self {
        let (ways, subjects, gaps, wider, expressions, rule, rewrites) = Default::default();
        let (is_sure, has_unknown_clients, outlives_evidence) = Default::default();
        Self {
            check,
            place,
            severity,
            ways,
            is_sure,
            has_unknown_clients,
            outlives_evidence,
            subjects,
            gaps,
            wider,
            expressions,
            rule,
            rewrites,
        }
    }

    fn new(chart: &Chart<'_>, index: &Index, call: &ImpliedCall) -> Self {
        let (client, object) = (&call.ways[0].client, &chart.objects[call.place.object]);
        let mut seen = Self::without_ways(call.check.code().into(), chart.describe(&call.place), None);
        seen.has_unknown_clients = client.name == MESH_CLIENTS || call.rule().is_some();
        seen.is_sure = seen.has_unknown_clients || call.is_sure() && !client.is_assumed;
        seen.outlives_evidence = call.rule().is_some() || object.kind() == "ServiceEntry";
        if let Some(rule) = call.rule() {
            (seen.wider, seen.expressions) = (rule.wider.clone(), rule.expressions.clone());
            if let Some(written) = object.value.pointer(&call.place.pointer) {
                seen.rule.extend(["route", "backendRefs", "fault"].map(|key| written[key].clone()));
                let rewrites = items(&written["filters"]).map(|own| &own["urlRewrite"]).chain([&written["rewrite"]]);
                seen.rewrites.extend(rewrites.filter(|own| !own.is_null()).cloned());
            }
            let fields = [&rule.route].into_iter().chain(rule.gateway.iter().map(|(_, server)| server));
            seen.subjects.extend(fields.map(|field| Subject::Object(ObjectName::new(field.kind, &field.key))));
            let pod = rule.gateway.as_ref().and_then(|(pod, _)| index.known_pod(pod));
            seen.subjects.extend(pod.map(|pod| Subject::Workload(name_workload(pod))));
        }
        seen.subjects.push(Subject::Object(name_object(object)));
        seen
    }
}

impl Baseline {
    pub(crate) fn add_finding(&mut self, finding: &Finding) {
        let known = self.findings.entry(finding.message.clone()).or_insert(finding.severity);
        *known = finding.severity.min(*known);
        for call in finding.calls.iter().filter(|_| finding.severity != Severity::Guess) {
            let (path, request, gateway) = Default::default();
            let key =
                CallKey { from: call.from.clone(), to: call.host.clone(), port: call.port, path, request, gateway };
            let place = (finding.place.clone(), finding.object.clone());
            self.calls.insert(key, SeenCall::without_ways(finding.check.clone(), place, Some(finding.severity)));
        }
    }

    /// Returns whether this render has the finding too. Input that cannot be read may have changed, so `compare` judges it.
    pub(crate) fn has_finding(&self, finding: &Finding) -> bool {
        finding.check != FindingCheck::Input.code()
            && self.findings.get(&finding.message).is_some_and(|own| *own <= finding.severity)
    }

    pub(crate) fn add_call(
        &mut self,
        chart: &Chart<'_>,
        index: &Index,
        call: &ImpliedCall,
        severity: Option<Severity>,
    ) {
        let gaps = std::mem::take(&mut self.gaps_of_call);
        if call.certainty == Certainty::Guess {
            return;
        }
        let seen = self.calls.entry(CallKey::new(index, call)).or_insert_with(|| SeenCall::new(chart, index, call));
        seen.gaps.extend(gaps);
        seen.severity = seen.severity.into_iter().chain(severity.filter(|own| *own != Severity::Guess)).min();
        for way in &call.ways {
            let mut add = |client: &str, call: Call| {
                let route = (client.to_owned(), way.host.clone(), call.to.port);
                seen.ways.push(SeenWay { route, wire: way.wire, call, has_known_request: way.has_known_request });
            };
            // The clients of a Service may be in another namespace than its pods.
            if call.check == FindingCheck::Service {
                add(
                    MESHED_CLIENT,
                    Call { from: CallSource::Pod(assumed_client(MESHED_CLIENT)), ..way.with_any_request() },
                );
            }
            add(&way.client.name, way.with_any_request());
        }
    }

    /// Returns the number of calls and objects that have an error in both renders.
    pub(crate) fn count_common_errors(&self, base: &Self) -> usize {
        let fails = |call: &SeenCall| call.severity == Some(Severity::Error);
        let calls = self
            .calls
            .iter()
            .filter(|(key, call)| !call.ways.is_empty() && fails(call) && base.calls.get(key).is_some_and(fails));
        let others = self.findings.iter().filter(|(message, severity)| {
            **severity == Severity::Error && base.findings.get(*message) == Some(severity)
        });
        calls.count() + others.count()
    }

    pub(crate) fn is_worse(&self, index: &Index, call: &ImpliedCall, severity: Severity) -> bool {
        self.calls.get(&CallKey::new(index, call)).and_then(|own| own.severity).is_none_or(|own| severity < own)
    }

    /// Adds the protocol that a call had in this render as a further way. A new name of a port changes the guess of the
    /// protocol, but not the client.
    pub(crate) fn add_former_wire(&self, index: &Index, call: &mut ImpliedCall) {
        let ways = self.calls.get(&CallKey::new(index, call)).map_or(&[][..], |seen| &seen.ways);
        let Some(former) =
            ways.first().filter(|first| ways.iter().all(|way| (way.wire, way.route.2) == (first.wire, first.route.2)))
        else {
            return;
        };
        let way = &call.ways[0];
        let is_other =
            |own: &CallWay| own.wire != former.wire && predict(index, &own.call, NOW).class != Class::Rejected;
        if call.ways.iter().all(is_other) && way.path.is_none() && call.check != FindingCheck::Scrape {
            let dialled = Dialled { host: (way.host != BY_IP).then(|| way.host.clone()), to: way.call.to };
            call.ways.extend(way.client.dial(&dialled, &[former.wire], ""));
        }
    }
}
