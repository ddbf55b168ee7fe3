//! Finds the scrapes of metrics: by a scraper's own configuration, by PodMonitors and ServiceMonitors, and by the
//! annotations `prometheus.io/*`. Also finds the alerts that Prometheus sends. All of them call the IP of a pod.

mod targets;

use super::relabel::Relabeling;
use crate::call::{
    CallDetail, Certainty, Client, Dialled, ImpliedCall, MESHED_CLIENT, PLAIN_CLIENT, Scrape, ScrapeSource,
    assumed_client,
};
use crate::chart::{
    Chart, ChartWorkload, Place, describe_object, describe_workload, is_monitor, items, pod_ip, port_number, text,
};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::report::AnalysisReport;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;
use targets::{ScrapeTarget, ScrapeTargets};
use tracer_apps::{Applications, FirstBytes};
use tracer_istio::fix::{MERGED_METRICS_PORT, SCRAPE_HEADER};
use tracer_istio::mesh::facts::{Kind, Pod};
use tracer_istio::mesh::index::Index;
use tracer_istio::walk::outcome::CallSource;

/// The fields of a job or of a monitor's endpoint with credentials or parameters.
const EXTRAS: [&str; 9] = [
    "authorization",
    "basic_auth",
    "basicAuth",
    "bearer_token",
    "bearer_token_file",
    "bearerTokenFile",
    "bearerTokenSecret",
    "oauth2",
    "params",
];

/// How the targets of a job or a monitor are called.
struct ScrapeJob<'j> {
    config: &'j Value,
    relabeling: Relabeling,
    clients: &'j [Client],
    place: Place,
    /// The start of the finding's message.
    subject: String,
    /// `None` for the discovery of Alertmanagers.
    source: Option<ScrapeSource>,
}

pub(super) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let Evidence { chart, index, settings, table, .. } = *evidence;
    let annotation = |metadata: &Value| metadata["annotations"]["prometheus.io/scrape"] == "true";
    let has_annotations = chart.objects.iter().any(|object| annotation(&object.value["metadata"]))
        || chart.workloads.iter().any(|workload| annotation(&workload.template["metadata"]));
    let has_configs = settings.iter().any(|own| !own.scrape_configs.is_empty());
    if !has_annotations && !has_configs && !chart.objects.iter().any(is_monitor) {
        return Vec::new();
    }
    let (pods, endpoints) = targets::discover(chart, index);
    let (mut calls, mut reads_annotations) = (Vec::new(), false);
    for (workload, settings) in chart.workloads.iter().zip(settings) {
        for (place, config) in &settings.scrape_configs {
            reads_annotations |= config.contains("annotation_prometheus_io_scrape");
            calls.extend(follow_config(chart, workload, (place, config), (&pods, &endpoints), report));
        }
    }
    let (clients, own) = (find_scrapers(index, table), calls.len());
    for (at, monitor) in chart.objects.iter().enumerate().filter(|(_, object)| is_monitor(object)) {
        let targets = if monitor.kind().contains("Pod") { &pods } else { &endpoints };
        calls.extend(follow_monitor(chart, at, targets, &clients, report));
    }
    if has_annotations && !reads_annotations {
        calls.extend(follow_annotations(chart, "pod", &pods, &clients));
        calls.extend(follow_annotations(chart, "service", &endpoints, &clients));
    }
    if calls.len() > own {
        match &clients[..] {
            [client] => {
                report.assume(&format!("{} does the scrapes that monitors and annotations ask for", client.name));
            }
            _ => report.assume("the scraper is unknown, so each scrape is tried without and with a sidecar"),
        }
    }
    calls
}

/// Returns the only scraper among the pods. If there is none or several, returns two assumed ones.
fn find_scrapers(index: &Index, table: &Applications) -> Vec<Client> {
    let names: Vec<&str> =
        table.entries().iter().flat_map(|entry| entry.scraper.iter().flatten()).map(String::as_str).collect();
    let is_scraper = |pod: &&Arc<Pod>| {
        let name = pod.labels.get("app.kubernetes.io/name").or_else(|| pod.labels.get("app"));
        !pod.gone && name.is_some_and(|name| names.contains(&name.as_str()))
    };
    let mut keys = index.keys(Kind::Pod);
    keys.sort();
    let scrapers: Vec<_> = keys.iter().filter_map(|key| index.known_pod(key)).filter(is_scraper).collect();
    if scrapers.iter().map(|pod| describe_workload(pod)).collect::<HashSet<_>>().len() == 1 {
        return vec![Client::of_pod(scrapers[0])];
    }
    let assumed = |(pod, name): (&str, &str)| Client {
        source: CallSource::Pod(assumed_client(pod)),
        name: name.to_owned(),
        is_assumed: true,
    };
    [(PLAIN_CLIENT, "a scraper without a sidecar"), (MESHED_CLIENT, "a scraper with a sidecar")].map(assumed).into()
}

impl ScrapeJob<'_> {
    /// Returns the scrape of a target at `port`, unless the job drops the target or calls another address.
    fn scrape(&self, target: &ScrapeTarget<'_>, port: Option<u16>) -> Option<ImpliedCall> {
        let ip = pod_ip(&target.pod);
        let field = |keys: [&str; 2], default| keys.iter().find_map(|key| self.config[key].as_str()).unwrap_or(default);
        let initial = [
            ("__address__", port.map_or_else(|| ip.to_string(), |port| SocketAddr::new(ip, port).to_string())),
            ("__scheme__", field(["scheme", "scheme"], "http").to_ascii_lowercase()),
            ("__metrics_path__", field(["metrics_path", "path"], "/metrics").to_owned()),
        ];
        let labels = self
            .relabeling
            .apply(|name| target.label(name), initial.map(|(key, value)| (key.to_owned(), value)).into())?;
        let to = labels["__address__"].parse::<SocketAddr>().ok().filter(|to| to.ip() == ip && to.port() != 0)?;
        let wire = if labels["__scheme__"] == "https" { FirstBytes::Tls } else { FirstBytes::Http };
        let dialled = Dialled::pod_ip(&target.pod, to.port());
        // Prometheus adds a missing slash, but the sidecar that merges metrics does not.
        let scraped = format!("/{}", labels["__metrics_path__"].trim_start_matches('/'));
        let path = if self.source.is_some() { &scraped } else { "/api/v2/alerts" };
        let mut ways: Vec<_> = self.clients.iter().flat_map(|client| client.dial(&dialled, &[wire], path)).collect();
        for way in &mut ways {
            way.has_known_request = true;
            way.edit_request(|head| match self.source {
                Some(_) => head.headers.push((SCRAPE_HEADER.into(), "10".into())),
                None => head.method = "POST".into(),
            });
        }
        let (subject, server) = (&self.subject, describe_workload(&target.pod));
        let (check, verb) = if self.source.is_some() {
            (FindingCheck::Scrape, "scrapes")
        } else {
            (FindingCheck::Alerts, "sends its alerts to")
        };
        let message = format!("{subject} {verb} the pods of {server} by IP.");
        let has_extras = EXTRAS.iter().any(|key| !self.config[key].is_null());
        let scrape = |source| Scrape { source, pod: Arc::clone(&target.pod), path: path.to_owned(), has_extras };
        let certainty = Certainty::sure_if(!self.relabeling.is_partial);
        let call = ImpliedCall::new((check, certainty), self.place.clone(), message, server, ways)
            .about(&self.clients[0].name);
        Some(ImpliedCall { detail: self.source.map(scrape).map_or(CallDetail::None, CallDetail::Scrape), ..call })
    }
}

/// Returns the namespaces in which a scraper or monitor of the namespace `own` looks for targets.
fn read_namespaces<'n>(chart: &Chart<'_>, names: &'n Value, own: &'n str, report: &mut AnalysisReport) -> Vec<&'n str> {
    match items(names).map(text).collect::<Vec<_>>()[..] {
        // Charts for monitoring name this namespace to reach the cluster's own components.
        [only] if only != "kube-system" && chart.is_release_namespace(only, own) => {
            report.assume_release_namespace(only);
            vec![own]
        }
        ref several => several.to_vec(),
    }
}

/// Returns whether the scraper presents a certificate of the mesh itself, which the simulation cannot follow.
fn has_mesh_certificate(config: &Value) -> bool {
    let paths = [&config["tls_config"]["cert_file"], &config["tlsConfig"]["certFile"]];
    paths.iter().any(|path| text(path).ends_with("cert-chain.pem"))
}

const OWN_CERTIFICATE: &str = "scrapes are not checked where the scraper itself presents Istio's certificate";

/// Returns the scrapes of the jobs in a configuration of Prometheus or of a collector.
fn follow_config<'c>(
    chart: &Chart<'_>,
    workload: &ChartWorkload<'_>,
    (place, content): (&Place, &str),
    (pods, endpoints): (&ScrapeTargets<'c>, &ScrapeTargets<'c>),
    report: &mut AnalysisReport,
) -> Vec<ImpliedCall> {
    let Ok(document) = serde_saphyr::from_str::<Value>(content) else {
        report.add_note("scrapes are not checked where the scrape configuration is not YAML", &workload.name);
        return Vec::new();
    };
    let (mut open, mut calls) = (vec![&document], Vec::new());
    let clients = [Client::of_pod(&workload.pods[0])];
    let mut lines = content.lines().enumerate().filter(|(_, line)| line.contains("job_name"));
    let alerting_line = content.lines().position(|line| line.contains("alertmanagers"));
    while let Some(node) = open.pop() {
        open.extend(node.as_object().into_iter().flat_map(|fields| fields.values()));
        // The collector of OpenTelemetry has its jobs in a receiver.
        let source = ScrapeSource::Job { doubles_dollars: !document["receivers"].is_null() };
        let jobs = items(&node["scrape_configs"]).map(|config| (config, Some(source)));
        for (config, source) in jobs.chain(items(&node["alertmanagers"]).map(|config| (config, None))) {
            let name = tracer_text::phrase(text(&config["job_name"]));
            let (text_line, subject) = match source {
                Some(_) => (lines.next().map(|(number, _)| number), format!("The job {name} of {}", workload.name)),
                None => (alerting_line, format!("The Prometheus of {}", workload.name)),
            };
            let place = Place { text_line, ..place.clone() };
            if has_mesh_certificate(config) {
                report.add_note(
                    OWN_CERTIFICATE,
                    &if source.is_some() { format!("job {name}") } else { "alerts".to_owned() },
                );
                continue;
            }
            let mut job = ScrapeJob {
                config,
                relabeling: Relabeling::new(&config["relabel_configs"]),
                clients: &clients,
                place,
                subject,
                source,
            };
            for discovery in items(&config["kubernetes_sd_configs"]) {
                let targets = match &*text(&discovery["role"]).to_ascii_lowercase() {
                    "pod" => &pods.all,
                    "endpoints" | "endpointslice" => &endpoints.all,
                    _ => continue,
                };
                job.relabeling.is_partial |= !discovery["selectors"].is_null();
                let mut namespaces =
                    read_namespaces(chart, &discovery["namespaces"]["names"], workload.namespace(), report);
                namespaces.extend(
                    (discovery["namespaces"]["own_namespace"] == true).then_some(workload.namespace().as_str()),
                );
                let is_watched = |target: &&ScrapeTarget<'_>| {
                    namespaces.is_empty() || namespaces.contains(&&*target.pod.key.namespace)
                };
                calls.extend(targets.iter().filter(is_watched).filter_map(|target| job.scrape(target, target.port)));
            }
        }
    }
    calls
}

fn follow_monitor<'c>(
    chart: &Chart<'c>,
    object: usize,
    targets: &ScrapeTargets<'c>,
    clients: &[Client],
    report: &mut AnalysisReport,
) -> Vec<ImpliedCall> {
    let monitor = &chart.objects[object];
    let (spec, name) = (&monitor.value["spec"], describe_object(monitor));
    let is_of_pods = monitor.kind().contains("Pod");
    let mut selected = targets.select(&spec["selector"]);
    let mut namespaces = read_namespaces(chart, &spec["namespaceSelector"]["matchNames"], monitor.namespace(), report);
    namespaces.extend(namespaces.is_empty().then_some(monitor.namespace()));
    selected
        .retain(|target| spec["namespaceSelector"]["any"] == true || namespaces.contains(&&*target.pod.key.namespace));
    let field = if spec["podMetricsEndpoints"].is_null() { "endpoints" } else { "podMetricsEndpoints" };
    let mut calls = Vec::new();
    for (at, config) in items(&spec[field]).enumerate() {
        if has_mesh_certificate(config) {
            report.add_note(OWN_CERTIFICATE, &name);
            continue;
        }
        let rules = if config["relabelings"].is_null() { &config["relabelConfigs"] } else { &config["relabelings"] };
        let place = Place::new(object, &format!("/spec/{field}/{at}"));
        let job = ScrapeJob {
            config,
            relabeling: Relabeling::new(rules),
            clients,
            place,
            subject: name.clone(),
            source: Some(ScrapeSource::Endpoint(field, at)),
        };
        let number = ["port", "portNumber", "targetPort"].iter().find_map(|key| port_number(&config[key]));
        let has_port = |target: &&&ScrapeTarget<'_>| {
            let is_named = |key: &str, name: &str| target.label(key).is_some_and(|own| own == name);
            match (config["port"].as_str(), config["targetPort"].as_str()) {
                _ if number.is_some() => number == target.port || is_of_pods,
                (Some(name), _) if !is_of_pods => is_named("endpoint_port_name", name),
                (Some(name), _) | (None, Some(name)) => is_named("pod_container_port_name", name),
                (None, None) => true,
            }
        };
        let before = calls.len();
        calls.extend(selected.iter().filter(has_port).filter_map(|target| job.scrape(target, number.or(target.port))));
        if calls.len() == before {
            report
                .add_note("scrapes are not checked where a monitor's endpoint selects no port of the manifests", &name);
        }
    }
    calls
}

/// Returns the scrapes that the annotations of pods or of Services ask for, with the usual configuration.
fn follow_annotations(
    chart: &Chart<'_>,
    role: &str,
    targets: &ScrapeTargets<'_>,
    clients: &[Client],
) -> Vec<ImpliedCall> {
    let scrape = |target: &ScrapeTarget<'_>| {
        let annotation = |key: &str| target.label(&format!("{role}_annotation_prometheus_io_{key}"));
        let source = &chart.objects[target.object];
        let template = tracer_objects::derive::find_template_pointer(&source.value).unwrap_or_default();
        let pointer = format!("{template}/metadata/annotations/prometheus.io~1scrape");
        source.value.pointer(&pointer).filter(|value| *value == "true")?;
        let config = json!({"scheme": annotation("scheme"), "path": annotation("path")});
        let port = annotation("port").and_then(|port| port.parse().ok());
        // The agent serves the merged metrics only as HTTP.
        let config = if port == Some(MERGED_METRICS_PORT) { Value::Null } else { config };
        let (place, subject) =
            (Place::new(target.object, &pointer), "By the annotation prometheus.io/scrape, Prometheus".to_owned());
        let source = Some(if role == "pod" { ScrapeSource::PodAnnotation } else { ScrapeSource::ServiceAnnotation });
        ScrapeJob { config: &config, relabeling: Relabeling::new(&Value::Null), clients, place, subject, source }
            .scrape(target, port.or(target.port))
    };
    targets.all.iter().filter_map(scrape).collect()
}
