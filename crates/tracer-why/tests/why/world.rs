//! A source that has everything in memory. All pods are in the namespace `shop`, and times are seconds.

use futures_util::FutureExt;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::{ControlFlow, Range};
use tracer_api::{
    FixReport, GatewayVisit, HostRoute, NameQuery, PathObject, PathSurvey, PodPlaces, Record, SearchTexts, SurveyQuery,
    SurveyedService, WhyAnswer,
};
use tracer_istio::net::Name;
use tracer_proxy::{
    AccessLog, ControlPlaneLink, ObjectChanges, ProxyPod, ProxyQuestion, ProxyReport, ProxyRole, ProxyState,
    RequestCounters, WitnessError, WitnessErrorKind,
};
use tracer_why::answer::{AskedTime, WhyQuestion, find_answer};
use tracer_why::records::{JournalFiles, Outages, RecordOrigin, SourceKind, SourceState, TimeRange};
use tracer_why::reports::{SearchResult, Subject, SubjectError};
use tracer_why::source::{SourceLapses, WhySource};

/// The time of the question. Its range begins at 0.
pub(crate) const NOW: i64 = 900;
pub(crate) const SITE: &str = "shop.example";

#[derive(Default)]
pub(crate) struct World {
    pub(crate) records: Vec<Record>,
    pub(crate) survey: PathSurvey,
    pub(crate) proxies: Vec<(ProxyPod, ProxyReport)>,
    pub(crate) metadata: BTreeMap<String, ObjectChanges>,
    /// What a daemon's simulation says about each problem.
    pub(crate) fix: FixReport,
    pub(crate) lapses: SourceLapses,
    pub(crate) asked: RefCell<Vec<ProxyQuestion>>,
}

pub(crate) fn at(second: i64) -> Timestamp {
    "2026-11-23T10:00:00Z".parse::<Timestamp>().unwrap() + SignedDuration::from_secs(second)
}

pub(crate) fn address(workload: &str) -> std::net::IpAddr {
    let mut hasher = DefaultHasher::new();
    workload.hash(&mut hasher);
    let [a, b, c, ..] = hasher.finish().to_le_bytes();
    [10, a, b, c].into()
}

pub(crate) fn absent() -> WitnessError {
    WitnessError::new(WitnessErrorKind::Absent, "it has none")
}

/// The fields of a record that differ from those of a working call.
pub(crate) fn app_error() -> Value {
    let symptom = json!({ "code": "application-error", "explanation": "", "remedy": "" });
    json!({ "scope": "failure", "symptom": symptom, "failure": { "status": 500 }, "remedy": "Read the application's log." })
}

pub(crate) fn rejected(reason: &str) -> Value {
    json!({ "scope": "failure", "class": "rejected", "reason": reason, "failure": {}, "remedy": format!("Repair {reason}.") })
}

impl World {
    /// Adds a record of the client's node for every `step` seconds.
    pub(crate) fn calls(
        &mut self,
        (from, to): (&str, &str),
        (seconds, step): (Range<i64>, usize),
        fields: &Value,
    ) -> &mut Self {
        let end = |name: &str| {
            let mesh = if name == "gateway" { "gateway" } else { "sidecar" };
            json!({ "ip": address(name), "port": 80, "namespace": "shop", "pod": format!("{name}-0"), "workload": name, "mesh": mesh })
        };
        for second in seconds.step_by(step) {
            let mut record = json!({
                "version": "v1", "time": at(second), "node": "n1", "id": format!("n1-1-{}", self.records.len()), "reporter": "source",
                "client": end(from), "server": end(to), "class": "mesh-routed", "reason": "service-http", "security": "mutual-tls",
                "basis": "observed", "candidates": [], "scope": "first-request", "seen_from": "start", "traffic": "app",
                "legs_ambiguous": false, "outcome": "established", "bytes_sent": 1, "bytes_received": 1, "legs": [], "evidence": [],
                "drops": [], "explanation": "", "remedy": "", "events_lost": 0, "reads_dns": true,
            });
            record.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
            self.records.push(serde_json::from_value(record).unwrap());
        }
        self
    }

    /// Returns a site behind a gateway that ends TLS, with a route to `front`. Both proxies are well, and log nothing.
    pub(crate) fn with_site() -> Self {
        let mut world = Self::default();
        world.survey.routes.push(route("/", "front"));
        world.survey.services.push(SurveyedService {
            name: "shop/front".to_owned(),
            host: "front.shop.svc.cluster.local".into(),
            workloads: ["shop/front".to_owned()].into(),
            is_ready: true,
            endpoints: [address("front")].into(),
        });
        world.add_proxy("gateway", "gateway-0");
        world.add_proxy("front", "front-0");
        world
    }

    pub(crate) fn add_proxy(&mut self, workload: &str, name: &str) -> &mut ProxyReport {
        let (role, started) =
            (if workload == "gateway" { ProxyRole::Gateway } else { ProxyRole::Sidecar }, Some(at(-3600)));
        let pod = ProxyPod {
            namespace: "shop".into(),
            name: name.into(),
            workload: workload.into(),
            ip: Some(address(workload)),
            started,
            role,
            ..ProxyPod::default()
        };
        let report = ProxyReport {
            namespace: "shop".to_owned(),
            pod: name.to_owned(),
            started,
            log: Some(Ok(AccessLog::default())),
            counters: Ok(RequestCounters { requests: Err(absent()) }),
            state: Ok(ProxyState {
                control_plane: ControlPlaneLink::Connected,
                refused: Vec::new(),
                refused_earlier: Vec::new(),
                last_update: None,
                warming: Vec::new(),
                incomplete: None,
                services: Ok(Vec::new()),
                hosts: Ok(Vec::new()),
                certificates: Ok(Vec::new()),
            }),
        };
        self.proxies.push((pod, report));
        &mut self.proxies.last_mut().unwrap().1
    }

    pub(crate) fn report(&mut self, workload: &str) -> &mut ProxyReport {
        &mut self.proxies.iter_mut().find(|(pod, _)| pod.workload == workload).unwrap().1
    }

    /// `subject` is empty for the cluster.
    pub(crate) fn ask(&self, subject: &str) -> WhyAnswer {
        self.ask_with(subject, |_| ())
    }

    pub(crate) fn ask_with(&self, subject: &str, change: impl FnOnce(&mut WhyQuestion)) -> WhyAnswer {
        let subject = if subject.is_empty() { Subject::default() } else { subject.parse().unwrap() };
        let mut question =
            WhyQuestion { subject, time: AskedTime::default(), asks_proxies: true, ..WhyQuestion::default() };
        change(&mut question);
        find_answer(&question, self, at(NOW)).now_or_never().unwrap().unwrap().answer
    }
}

pub(crate) fn route(path: &str, backend: &str) -> HostRoute {
    let gateway = GatewayVisit {
        namespace: "shop".into(),
        workload: "gateway".into(),
        host: Some(SITE.into()),
        unreadable: true,
        backends: vec![format!("shop/{backend}")],
        ..GatewayVisit::default()
    };
    let object = PathObject { kind: "VirtualService".into(), namespace: "shop".into(), name: "site".into() };
    let clusters = vec![format!("{backend}.shop.svc.cluster.local").into()];
    HostRoute { url: format!("https://{SITE}{path}"), gateway, object, clusters, any_host: false, fault: None }
}

/// Returns `COUNT VERDICT` for each problem.
pub(crate) fn list(problems: &[tracer_api::Problem]) -> Vec<String> {
    let name = |own: &tracer_api::Problem| own.symptom.clone().or(own.reason.clone()).unwrap_or("?".into());
    problems.iter().map(|own| format!("{} {}", own.count, name(own))).collect()
}

pub(crate) fn gaps(answer: &WhyAnswer) -> Vec<&str> {
    answer.gaps.iter().map(|gap| &*gap.code).collect()
}

impl RecordOrigin for Store {
    fn kind(&self) -> SourceKind {
        SourceKind::Store
    }

    fn inspect_journals(&self, _: &Outages) -> JournalFiles {
        JournalFiles::default()
    }
}

struct Store;

#[expect(clippy::unused_async_trait_impl, reason = "the world is in memory")]
impl WhySource for World {
    type Error = SubjectError;

    fn refuse(error: SubjectError) -> SubjectError {
        error
    }

    fn origin(&self) -> &dyn RecordOrigin {
        &Store
    }

    fn find_end(&self) -> Result<Option<Timestamp>, SubjectError> {
        Ok(None)
    }

    async fn read_records(&self, subject: &Subject, range: TimeRange) -> Result<SearchResult, SubjectError> {
        let (mut result, texts) = (SearchResult::default(), subject.search_texts());
        let found = self.records.iter().filter(|record| texts.may_match(&record.to_line()));
        found.for_each(|record| result.add_record(record, None, subject, range));
        Ok(result)
    }

    async fn visit_records(
        &self,
        texts: SearchTexts,
        range: TimeRange,
        visit: &mut dyn FnMut(&Record) -> ControlFlow<()>,
    ) {
        let _ = self
            .records
            .iter()
            .filter(|own| range.contains(own.time) && texts.may_match(&own.to_line()))
            .try_for_each(visit);
    }

    fn search_peers(&self, _: &Subject, _: TimeRange, _: &mut SourceState) -> Result<(), SubjectError> {
        Ok(())
    }

    async fn fix_flows(&self, groups: &[Vec<String>]) -> Result<Vec<FixReport>, SubjectError> {
        Ok(vec![self.fix.clone(); groups.len()])
    }

    async fn locate_pods(&self, _: Vec<NameQuery>) -> Result<Option<PodPlaces>, String> {
        Ok(None)
    }

    async fn find_deleted_namespaces(&self, _: BTreeSet<Name>) -> BTreeSet<Name> {
        BTreeSet::new()
    }

    async fn survey(&self, query: &SurveyQuery, _: &BTreeSet<Name>) -> Option<PathSurvey> {
        let mut survey = self.survey.clone();
        survey
            .routes
            .retain(|route| query.paths.is_empty() && query.hosts.contains(route.gateway.host.as_ref().unwrap()));
        Some(survey)
    }

    fn lapses(&self) -> SourceLapses {
        self.lapses.clone()
    }

    fn has_cluster(&self) -> bool {
        true
    }

    async fn list_proxies(&self, names: &[String]) -> Vec<Result<Vec<ProxyPod>, WitnessError>> {
        let of_name = |name: &String| {
            self.proxies
                .iter()
                .map(|(pod, _)| pod)
                .filter(|pod| format!("shop/{}", pod.workload).starts_with(name))
                .cloned()
                .collect()
        };
        names.iter().map(|name| Ok(of_name(name))).collect()
    }

    async fn read_proxies(&self, questions: &[ProxyQuestion]) -> Vec<ProxyReport> {
        self.asked.borrow_mut().extend_from_slice(questions);
        let report =
            |question: &ProxyQuestion| self.proxies.iter().find(|(pod, _)| pod.name == question.pod).unwrap().1.clone();
        questions.iter().map(report).collect()
    }

    async fn read_changes(&self, objects: &[PathObject]) -> Vec<Result<ObjectChanges, WitnessError>> {
        let find = |object: &PathObject| self.metadata.get(&object.to_string()).cloned();
        objects
            .iter()
            .map(|object| find(object).ok_or(WitnessError::new(WitnessErrorKind::Gone, "not found")))
            .collect()
    }
}
