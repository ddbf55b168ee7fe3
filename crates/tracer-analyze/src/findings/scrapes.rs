//! Repairs the scrapes of a scraper without mutual TLS, and leaves the scraped ports STRICT: with the metrics that a
//! sidecar merges, or else with Istio's certificates. `MergedScrape` plans the server's side, and this module edits the
//! scraper's configuration.

use super::FailureGroup;
use super::fixes::describe_change;
use crate::NOW;
use crate::call::{CallDetail, ImpliedCall, Scrape, ScrapeSource};
use crate::chart::{Chart, ChartWorkload, Place, items, port_number};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap, HashSet};
use tracer_api::{Applicability, ManifestChange, ManifestPatch, PatchedVerdict};
use tracer_apps::FirstBytes;
use tracer_istio::fix::{MERGED_METRICS_PATH, MERGED_METRICS_PORT, MergedRepair, MergedScrape, Weakening};
use tracer_istio::mesh::facts::Enrolment;
use tracer_istio::mesh::index::Index;
use tracer_istio::verdict::{Cause, Reason};

const USE_MERGED: &str = "Scrape the metrics that each sidecar merges on port 15020, as the patches do. That works with or \
    without a sidecar in the scraper, and the application's own port keeps requiring mutual TLS. The series of the proxy \
    come with them, and `up` no longer shows whether the application answered.";
pub(super) const ADVISE_MERGED: &str = "Scrape the metrics that each sidecar merges on port 15020: name the application's \
    port in the pod's annotation `prometheus.io/port`, and admit the scraper to port 15020 in any NetworkPolicy.";
const USE_CERTIFICATES: &str = "Let the scraper present Istio's certificate, as the patch does. First give it a sidecar that \
    captures nothing and writes its certificates to /etc/prom-certs (https://istio.io/latest/docs/ops/integrations/prometheus/#tls-settings).";
const USE_SIDECAR: &str = "To keep mutual TLS, give the scraper a sidecar, and declare the port without the protocol HTTP \
    in a headless Service that selects the pods.";
const ADMIT_MERGED: &str = "Istio points these annotations at port 15020 of the sidecar, so admit the scraper to that port in \
    a NetworkPolicy.";

#[derive(Clone)]
pub(super) struct ScrapeFix {
    pub(super) remedy: &'static str,
    pub(super) changes: Vec<ManifestChange>,
    pub(super) patched: Option<PatchedVerdict>,
}

#[derive(Default)]
pub(super) struct ScrapePlans<'c> {
    /// The fix of each scrape by its place and server, or else the advice without a patch.
    fixes: HashMap<(&'c Place, &'c str), Result<ScrapeFix, String>>,
    /// For each changed monitor or Service, the changes that keep its other scrapes working. Those have no finding.
    of_working: HashMap<usize, Vec<ManifestChange>>,
}

/// A scrape, and whether it fails for each possible scraper.
type Target<'c> = (&'c ImpliedCall, &'c Scrape, bool);

struct ScrapePlanner<'p, 'c> {
    chart: &'p Chart<'p>,
    index: &'p mut Index,
    /// The port and the path that the sidecars of each workload merge.
    merged: HashMap<usize, (u16, String)>,
    /// The changed endpoints of each monitor, with the name of their field.
    monitors: HashMap<usize, (&'static str, Value, Applicability)>,
    plans: ScrapePlans<'c>,
}

impl ScrapePlans<'_> {
    pub(super) fn find<'s>(&'s self, group: &FailureGroup<'s>) -> Option<&'s Result<ScrapeFix, String>> {
        let plans: &HashMap<(&Place, &str), _> = &self.fixes;
        plans
            .get(&(&group.call.place, &*group.call.server))
            .filter(|_| lacks_mutual_tls(group) || is_merged_port_closed(group))
    }

    /// Returns the changes that belong to the fix of this group, because it moves scrapes that work.
    pub(super) fn find_companions(&self, group: &FailureGroup<'_>) -> &[ManifestChange] {
        let is_fixed = matches!(self.find(group), Some(Ok(_)));
        self.of_working.get(&group.call.place.object).filter(|_| is_fixed).map_or(&[], Vec::as_slice)
    }
}

fn lacks_mutual_tls(group: &FailureGroup<'_>) -> bool {
    let verdict = &group.ways[0].verdict;
    let is_uncaptured = matches!(
        verdict.cause(),
        Some(Cause::SourceNotInMesh | Cause::SourcePortExcluded | Cause::SourceRangeExcluded)
    );
    matches!(verdict.reason, Some(Reason::PlaintextToStrict)) && is_uncaptured
}

fn is_merged_port_closed(group: &FailureGroup<'_>) -> bool {
    let first = &group.ways[0];
    first.verdict.reason == Some(Reason::NetworkPolicyDenied)
        && first.way.call.to.port == MERGED_METRICS_PORT
        && first.way.client.is_assumed
}

/// Plans all scrapes of one endpoint, job or annotation together, because a change of it affects each of its targets.
pub(super) fn plan_scrapes<'c: 'g, 'g>(
    chart: &Chart<'_>,
    index: &mut Index,
    calls: &'c [ImpliedCall],
    failures: impl Iterator<Item = &'g FailureGroup<'c>>,
) -> ScrapePlans<'c> {
    let mut planner =
        ScrapePlanner { chart, index, merged: HashMap::new(), monitors: HashMap::new(), plans: ScrapePlans::default() };
    let mut failing: HashMap<(&Place, &str), bool> = HashMap::new();
    // The servers whose merged port a fix admits. Their other scrapes use that port too.
    let mut admitted: HashSet<&str> = HashSet::new();
    for group in failures.filter(|group| matches!(group.call.detail, CallDetail::Scrape(_))) {
        let key = (&group.call.place, &*group.call.server);
        if lacks_mutual_tls(group) {
            failing.insert(key, group.ways.len() >= group.call.ways.len());
        } else if is_merged_port_closed(group) {
            planner.plans.fixes.insert(key, Err(ADMIT_MERGED.to_owned()));
        }
    }
    let mut by_source: BTreeMap<_, (Vec<Target<'c>>, bool)> = BTreeMap::new();
    for call in calls {
        let CallDetail::Scrape(scrape) = &call.detail else { continue };
        let (place, failure) = (&call.place, failing.get(&(&call.place, &*call.server)));
        // The rules for a job name their targets, so they leave the others alone.
        let own = matches!(scrape.source, ScrapeSource::Job { .. }).then_some(&call.server);
        let is_monitor = matches!(scrape.source, ScrapeSource::Endpoint(..));
        let (targets, has_failure) =
            by_source.entry((is_monitor, place.object, &place.pointer, place.text_line, own)).or_default();
        targets.push((call, scrape, failure == Some(&true)));
        *has_failure |= failure.is_some();
    }
    for (mut targets, _) in by_source.into_values().filter(|(_, has_failure)| *has_failure) {
        targets.retain(|(call, ..)| call.ways[0].call.to.port != MERGED_METRICS_PORT);
        let servers = || targets.iter().map(|(call, ..)| &*call.server);
        let plan = planner.merge_metrics(&targets, servers().all(|own| admitted.contains(own)));
        let plan = plan.or_else(|why| planner.use_certificates(&targets).ok_or(why));
        let plan = plan.or_else(|_| planner.merge_metrics(&targets, true).inspect(|_| admitted.extend(servers())));
        let plan = plan.map_err(|why| {
            format!("The merged metrics on port {MERGED_METRICS_PORT} do not help here, because {why}. {USE_SIDECAR}")
        });
        for (position, (call, ..)) in targets.iter().enumerate() {
            let (key, own) = ((&call.place, &*call.server), plan.as_ref().map(|fixes| fixes[position].clone()));
            if let Ok(fix) = &own
                && !failing.contains_key(&key)
            {
                planner.plans.of_working.entry(call.place.object).or_default().extend_from_slice(&fix.changes);
            }
            planner.plans.fixes.insert(key, own.map_err(String::clone));
        }
    }
    planner.finish()
}

impl<'c> ScrapePlanner<'_, 'c> {
    /// Returns the fix of each target, or the reason why the metrics of one of them cannot be merged.
    fn merge_metrics(&mut self, targets: &[Target<'c>], may_admit: bool) -> Result<Vec<ScrapeFix>, &'static str> {
        let (mut merged, mut fixes) = (HashMap::new(), Vec::new());
        for (call, scrape, _) in targets {
            let at = self.chart.find_workload(&scrape.pod).ok_or("the manifests lack the pod template")?;
            let (workload, wanted) = (&self.chart.workloads[at], (call.ways[0].call.to.port, scrape.path.clone()));
            let annotated = read_annotations(workload);
            let is_scraper_assumed = call.ways[0].client.is_assumed;
            let moved = MergedScrape { pod: &scrape.pod, port: wanted.0, as_of: NOW, is_scraper_assumed };
            if call.ways[0].wire == FirstBytes::Tls || scrape.has_extras {
                return Err("the scrape has TLS, credentials or parameters");
            }
            let scrapes: Vec<_> = call.ways.iter().map(|way| &way.call).collect();
            let MergedRepair { policy, then } = moved.repair(self.index, &scrapes, may_admit)?;
            if annotated.as_ref().or(self.merged.get(&at)).or(merged.get(&at)).is_some_and(|taken| *taken != wanted) {
                return Err("a sidecar merges only one port and path");
            }
            let applicability = if then.is_some() { Applicability::Simulated } else { Applicability::Unsimulated };
            let policy = policy.and_then(|policy| describe_change(self.chart, &policy, applicability));
            let changes = annotated
                .is_none()
                .then(|| self.annotate(workload, &moved, &wanted.1))
                .into_iter()
                .chain(policy)
                .collect();
            fixes.push(ScrapeFix { remedy: USE_MERGED, changes, patched: then.as_ref().map(Into::into) });
            merged.insert(at, wanted);
        }
        let (call, scrape, _) = targets.first().ok_or("the scrape already uses it")?;
        let object = &self.chart.objects[call.place.object];
        let change = match scrape.source {
            ScrapeSource::Endpoint(field, at) => {
                let endpoint = self.edit_endpoint(&call.place, field, at).ok_or("the monitor cannot be changed")?;
                point_endpoint(endpoint, object.kind());
                None
            }
            ScrapeSource::Job { doubles_dollars } => Some(self.add_rules(call, scrape, doubles_dollars)),
            ScrapeSource::ServiceAnnotation | ScrapeSource::PodAnnotation => {
                let annotations = json!({"prometheus.io/port": MERGED_METRICS_PORT.to_string(), "prometheus.io/path": MERGED_METRICS_PATH});
                Some(self.change_object(
                    &call.place,
                    json!({"metadata": {"annotations": annotations}}),
                    None,
                    Applicability::Simulated,
                ))
            }
        };
        for fix in &mut fixes {
            fix.changes.extend(change.clone());
        }
        self.merged.extend(merged);
        Ok(fixes)
    }

    /// Returns `None` unless the scrapes are those of a monitor that can name files, and all of them fail today.
    fn use_certificates(&mut self, targets: &[Target<'c>]) -> Option<Vec<ScrapeFix>> {
        let (call, Scrape { source: ScrapeSource::Endpoint(field, at), .. }, _) = targets.first()? else { return None };
        let can_use = |(call, scrape, fails): &Target<'_>| {
            *fails && call.ways[0].wire == FirstBytes::Http && matches!(*scrape.pod.enrolment, Enrolment::Sidecar(_))
        };
        if !targets.iter().all(can_use) || self.chart.objects[call.place.object].kind().starts_with("Pod") {
            return None;
        }
        let endpoint = self.edit_endpoint(&call.place, field, *at)?;
        endpoint["scheme"] = "https".into();
        // A sidecar agrees to HTTP/2, and on a port that is not declared as HTTP passes it on to the application.
        endpoint["enableHttp2"] = false.into();
        // The certificate of a sidecar has no IP or host name that Prometheus could verify.
        endpoint["tlsConfig"] = json!({
            "caFile": "/etc/prom-certs/root-cert.pem",
            "certFile": "/etc/prom-certs/cert-chain.pem",
            "keyFile": "/etc/prom-certs/key.pem",
            "insecureSkipVerify": true,
        });
        self.monitors.get_mut(&call.place.object)?.2 = Applicability::Unsimulated;
        Some(vec![ScrapeFix { remedy: USE_CERTIFICATES, changes: Vec::new(), patched: None }; targets.len()])
    }

    fn edit_endpoint(&mut self, place: &Place, field: &'static str, at: usize) -> Option<&mut Value> {
        let written = &self.chart.objects[place.object].value["spec"][field];
        written.get(at).filter(|own| own.is_object())?;
        self.monitors
            .entry(place.object)
            .or_insert_with(|| (field, written.clone(), Applicability::Simulated))
            .1
            .get_mut(at)
    }

    fn annotate(&self, workload: &ChartWorkload<'_>, scrape: &MergedScrape<'_>, path: &str) -> ManifestChange {
        let annotations: Value = scrape.list_annotations(Some(path)).into_iter().collect();
        let fields = workload.patch_template(json!({"metadata": {"annotations": annotations}}));
        self.change_object(
            &workload.place("/metadata/annotations"),
            fields,
            Some(scrape.weakening()),
            Applicability::Simulated,
        )
    }

    /// Returns the rules that point the job at the sidecars of this one workload.
    fn add_rules(&self, call: &ImpliedCall, Scrape { pod, .. }: &Scrape, doubles_dollars: bool) -> ManifestChange {
        let suffix = match &*pod.workload.kind {
            "Pod" => "",
            "StatefulSet" => "-[0-9]+",
            "Deployment" | "DeploymentConfig" | "Rollout" | "CronJob" => "-[a-z0-9]+-[a-z0-9]{5}",
            _ => "-[a-z0-9]{5}",
        };
        let name = pod.workload.name.replace('.', "[.]");
        let regex = format!("{};{name}{suffix};(.+):{}", pod.key.namespace, call.ways[0].call.to.port);
        let address = format!("{}{{1}}:{MERGED_METRICS_PORT}", if doubles_dollars { "$$" } else { "$" });
        let rules =
            [("__metrics_path__", MERGED_METRICS_PATH), ("__address__", &address)].map(|(target, replacement)| {
                let sources = ["__meta_kubernetes_namespace", "__meta_kubernetes_pod_name", "__address__"];
                json!({"source_labels": sources, "regex": regex, "target_label": target, "replacement": replacement})
            });
        let (place, object) = self.chart.describe(&call.place);
        let patch = ManifestPatch {
            fields: json!({"relabel_configs": rules}),
            weakens: Vec::new(),
            applicability: Applicability::Simulated,
        };
        patch.into_change(object, "append", Some(place))
    }

    fn change_object(
        &self,
        place: &Place,
        mut fields: Value,
        weakens: Option<Weakening>,
        applicability: Applicability,
    ) -> ManifestChange {
        let (source, (place, object)) = (&self.chart.objects[place.object], self.chart.describe(place));
        fields["apiVersion"] = source.api_version().into();
        fields["kind"] = source.kind().into();
        fields["metadata"]["name"] = source.name().into();
        fields["metadata"]["namespace"] = source.namespace().into();
        self.chart.omit_implied_namespace(&mut fields, None);
        ManifestPatch { fields, weakens: Vec::from_iter(weakens), applicability }.into_change(
            object,
            "change",
            Some(place),
        )
    }

    /// Adds the change of each monitor to the fixes of its scrapes. A merge replaces a list, so it has all endpoints.
    fn finish(mut self) -> ScrapePlans<'c> {
        let describe = |(object, (field, endpoints, applicability)): (&usize, &(&str, Value, Applicability))| {
            let place = Place::new(*object, &format!("/spec/{field}"));
            (*object, self.change_object(&place, json!({"spec": {*field: endpoints}}), None, *applicability))
        };
        let changes: HashMap<usize, ManifestChange> = self.monitors.iter().map(describe).collect();
        for ((place, _), plan) in &mut self.plans.fixes {
            if let Ok(fix) = plan {
                fix.changes.extend(changes.get(&place.object).cloned());
            }
        }
        self.plans
    }
}

/// Returns the port and the path that the annotations of the pod template name.
fn read_annotations(workload: &ChartWorkload<'_>) -> Option<(u16, String)> {
    let annotations = &workload.template["metadata"]["annotations"];
    let path = annotations["prometheus.io/path"].as_str().unwrap_or("/metrics");
    Some((port_number(&annotations["prometheus.io/port"])?, format!("/{}", path.trim_start_matches('/'))))
}

/// Points an endpoint of a monitor at the sidecars of its targets.
fn point_endpoint(endpoint: &mut Value, kind: &str) {
    endpoint["path"] = MERGED_METRICS_PATH.into();
    if kind == "PodMonitoring" {
        endpoint["port"] = MERGED_METRICS_PORT.into();
        return;
    }
    let field = if kind.starts_with("VM") { "relabelConfigs" } else { "relabelings" };
    let replacement = format!("${{1}}:{MERGED_METRICS_PORT}");
    let rule = json!({"sourceLabels": ["__address__"], "regex": "(.+):[0-9]+", "targetLabel": "__address__", "replacement": replacement});
    endpoint[field] = items(&endpoint[field]).cloned().chain([rule]).collect();
}
