//! The metrics: their names, types and labels, the limit on the number of series, and both formats of a scrape.

use crate::sample::{application_error, failure, healthy, key, pod, rejected};
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};
use tracer_daemon::sink::metrics::{
    self, DaemonMetrics, EventStage, Exposition, ExpositionFormat, FlowMetrics, MetricsOptions,
};
use tracer_engine::record::{
    Attribution, DropsRecord, EvidenceKind, EvidenceLine, FlowEnd, FlowId, FlowOutcome, FlowRecord, LegKind, Record,
    ShedRecord, VerdictScope,
};
use tracer_engine::socket::{Lookup, LookupResult, ShedCounts};
use tracer_istio::mesh::facts::Kind;
use tracer_istio::net::Ktime;
use tracer_istio::verdict::{Cause, Class, Reason, Security};

/// Name, type and labels of each metric. In this string, "F" is short for the labels that identify a flow's endpoints.
/// The next constant lists them.
pub(crate) const CONTRACT: &str = "
meshtracer_flows_total counter F class reason connection_security_policy traffic
meshtracer_flow_rejections_total counter F reason cause traffic noise
meshtracer_failures_total counter F reason cause traffic noise response_flags
meshtracer_job_last_failure_timestamp_seconds gauge F reason cause traffic noise
meshtracer_job_last_success_timestamp_seconds gauge F
meshtracer_connect_duration_seconds histogram reporter class
meshtracer_flow_bytes_total counter reporter class direction
meshtracer_open_flows gauge reporter class
meshtracer_drops_total counter reason F
meshtracer_listen_overflows_total counter destination_workload destination_workload_namespace
meshtracer_resets_total counter direction leg reason
meshtracer_syn_retransmits_total counter F
meshtracer_shed_sockets_total counter workload workload_namespace kind
meshtracer_shed_failures_total counter workload workload_namespace kind
meshtracer_events_total counter stage kind
meshtracer_late_events_total counter
meshtracer_limited_drop_events_total counter
meshtracer_cgroup_blind gauge
meshtracer_probe_attached gauge probe
meshtracer_probe_off gauge probe without
meshtracer_probe_missed_total counter probe
meshtracer_probe_run_seconds_total counter probe
meshtracer_facts_objects gauge kind
meshtracer_facts_synced gauge kind
meshtracer_facts_last_event_timestamp_seconds gauge kind
meshtracer_facts_unreadable_total counter kind
meshtracer_facts_partly_read gauge kind
meshtracer_facts_received_bytes_total counter kind
meshtracer_records_lost_total counter sink
meshtracer_attributions_total counter end result
meshtracer_series_limited_total counter metric
meshtracer_contradictions_total counter reason
meshtracer_verdicts_revised_total counter from to
meshtracer_behind_seconds gauge
meshtracer_build_info gauge version revision kernel
";
const F: &str = "reporter source_workload source_workload_namespace destination_workload \
                 destination_workload_namespace destination_service_name destination_service_namespace";

fn register(max_series: usize) -> (FlowMetrics, DaemonMetrics, Arc<Exposition>) {
    metrics::register(&MetricsOptions {
        max_series,
        started: "2026-11-23T09:00:00Z".parse().unwrap(),
        kernel: "6.18.0".to_owned(),
        node: "n1".into(),
    })
}

/// Returns metrics with at least one sample in every family.
pub(crate) fn filled() -> Arc<Exposition> {
    let (mut flow_metrics, daemon_metrics, exposition) = register(10_000);
    let mut flow = rejected();
    flow.syn_retransmits = 2;
    flow_metrics.record(&Record::Flow(Box::new(flow.clone())));
    let mut fallback = flow.clone();
    fallback.id = FlowId(2);
    fallback.verdict.class = Class::HeadlessFallback;
    fallback.verdict.reason = Some(Reason::AnyHost);
    flow_metrics.record(&Record::Flow(Box::new(fallback)));
    flow.id = FlowId(1);
    flow.outcome = FlowOutcome::Established;
    flow.verdict.class = Class::Undetermined;
    flow.verdict.reason = Some(Reason::FactsContradictEvidence);
    flow_metrics.record(&Record::Flow(Box::new(flow.clone())));
    flow.revises = Some((Class::Rejected, Some(Reason::ServerFirstStall)));
    flow_metrics.record(&Record::Flow(Box::new(flow)));
    flow_metrics.record(&Record::Failure(Box::new(failure(2))));
    flow_metrics.record(&Record::Failure(Box::new(application_error(1))));
    for call in [healthy(), failure(1)] {
        flow_metrics.record(&of_job("billing", 1, FlowRecord { scope: VerdictScope::Connection, ..call }));
    }
    flow_metrics.record(&Record::End(end(7)));
    flow_metrics.record(&Record::Drops(drops("TCP_LISTEN_OVERFLOW", "web", 3)));
    flow_metrics.record(&shed("web", ShedCounts { connects: 9, error_answers: 2, ..ShedCounts::default() }));
    daemon_metrics.set_events("connect", EventStage::Emitted, 5);
    daemon_metrics.set_events("connect", EventStage::Lost, 1);
    daemon_metrics.set_probe("inet_sock_set_state", true, "everything");
    daemon_metrics.set_probe("kfree_skb", false, "dropped packets");
    daemon_metrics.set_probe_missed("inet_sock_set_state", 1);
    daemon_metrics.set_probe_run_time("inet_sock_set_state", Duration::from_millis(3));
    daemon_metrics.set_late_and_limited(2, 70);
    let time = "2026-11-23T10:00:00Z".parse().unwrap();
    daemon_metrics.set_facts(Kind::Pod, 3, true, time);
    daemon_metrics.set_received(Kind::Pod, time, 4096);
    daemon_metrics.set_unreadable(Kind::Pod, 1);
    daemon_metrics.set_partly_read(Kind::Pod, 1);
    daemon_metrics.set_records_lost("journal", 1);
    // A scrape omits families without samples, so the tests would not check them. The assertion below fails if a family
    // has no sample.
    let registered = format!("{exposition:?}").matches("Descriptor {").count();
    let shown = exposition.encode(ExpositionFormat::Classic).unwrap().matches("# TYPE meshtracer_").count();
    assert_eq!(shown, registered, "a family without a sample");
    exposition
}

fn shed(workload: &str, counts: ShedCounts) -> Record {
    let (at, ip, owner) = (Ktime(0), [10, 244, 0, 5].into(), pod("shop", "noisy-0", workload));
    Record::Shed(Box::new(ShedRecord { at, since: at, ip, owner, counts, hides_peers: false }))
}

#[test]
fn keeps_the_sum_of_each_kind_that_was_shed_beyond_the_limit_of_series() {
    let (mut flow_metrics, _, exposition) = register(100);
    for number in 0..1000 {
        let counts = ShedCounts { connects: 7, failed_connects: 2, ..ShedCounts::default() };
        flow_metrics.record(&shed(&format!("job-{number}"), counts));
    }
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let series = || text.lines().filter(|line| line.starts_with("meshtracer_shed_"));
    let sum = |kind: &str| -> u64 {
        let own = series().filter(|line| line.contains(&format!("kind=\"{kind}\"")));
        own.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
    };
    assert_eq!((sum("connect"), sum("failed-connect"), sum("accept")), (7000, 2000, 0));
    assert!(series().count() <= 100, "{text}");
}

fn drops(reason: &str, source: &str, count: u64) -> DropsRecord {
    let between = Some((pod("shop", &format!("{source}-0"), source), pod("search", "es-2", "es")));
    DropsRecord { at: Ktime(0), reason: reason.into(), between, count }
}

fn end(id: u64) -> FlowEnd {
    FlowEnd {
        at: Ktime(0),
        id: FlowId(id),
        reporter: tracer_engine::record::Reporter::Source,
        class: Class::Rejected,
        reason: None,
        outcome: FlowOutcome::Closed,
        bytes_sent: 100,
        bytes_received: 7,
        duration: Duration::from_secs(1),
    }
}

/// Returns the type and the label names of each family in a scrape of the classic format.
fn families(text: &str) -> BTreeMap<String, (String, BTreeSet<String>)> {
    let mut families = BTreeMap::new();
    let mut current = (String::new(), String::new());
    for line in text.lines() {
        if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            current = (name.to_owned(), kind.to_owned());
        } else if !line.starts_with('#') {
            assert!(line.starts_with(&current.0), "a sample outside of its family: {line}");
            let labels = line.split_once('{').map_or("", |(_, rest)| rest.rsplit_once('}').unwrap().0);
            let names = labels.split("\",").filter_map(|label| label.split_once('=')).map(|(name, _)| name.to_owned());
            let entry = families.entry(current.0.clone()).or_insert((current.1.clone(), BTreeSet::new()));
            entry.1.extend(names.filter(|name| name != "le"));
        }
    }
    families
}

fn sample(text: &str, name: &str, labels: &[&str]) -> Option<f64> {
    let line = text.lines().find(|line| {
        line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' ']))
            && labels.iter().all(|label| line.contains(label))
    })?;
    line.rsplit_once(' ')?.1.parse().ok()
}

#[test]
fn every_family_has_its_type_and_labels() {
    let families = families(&filled().encode(ExpositionFormat::Classic).unwrap());
    for row in CONTRACT.lines().filter(|row| !row.is_empty()) {
        let mut words = row.split(' ');
        let (name, kind) = (words.next().unwrap(), words.next().unwrap());
        let labels: BTreeSet<String> =
            words.flat_map(|word| if word == "F" { F } else { word }.split_whitespace()).map(str::to_owned).collect();
        assert_eq!(families.get(name), Some(&(kind.to_owned(), labels)), "{name}");
    }
    for process in
        ["process_cpu_seconds_total", "process_resident_memory_bytes", "process_open_fds", "process_start_time_seconds"]
    {
        assert!(families.contains_key(process), "{process}");
    }
    assert!(
        families.keys().all(|name| name.starts_with("meshtracer_") || name.starts_with("process_")),
        "{families:?}"
    );
}

/// Returns the table of `docs/metrics.md`, with a row for each family in a scrape of the classic format.
fn table_of_metrics(scrape: &str) -> String {
    let endpoints: BTreeSet<String> = F.split_whitespace().map(str::to_owned).collect();
    let mut table = "| metric | type | labels | description |\n|---|---|---|---|\n".to_owned();
    for (name, (kind, labels)) in &families(scrape) {
        let help = scrape.lines().find_map(|line| line.strip_prefix(&format!("# HELP {name} "))).unwrap();
        let help = help.trim_end_matches('.');
        let has_endpoints = labels.is_superset(&endpoints);
        let others = labels.iter().filter(|label| !(has_endpoints && endpoints.contains(*label)));
        let labels = has_endpoints.then(|| "*endpoints*".to_owned()).into_iter();
        let labels: Vec<_> = labels.chain(others.map(|label| format!("`{label}`"))).collect();
        writeln!(table, "| `{name}` | {kind} | {} | {help} |", labels.join(", ")).unwrap();
    }
    table
}

/// A scrape omits families without samples. So this test generates the table, because it has a sample for each family.
#[test]
#[expect(clippy::disallowed_methods, reason = "a switch of this test, not of the product")]
fn documents_exactly_the_exported_families() {
    const START: &str =
        "<!-- Generated from the daemon's registry: see CONTRIBUTING.md#golden-files. Do not edit. -->\n\n";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/metrics.md");
    let page = fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(START).expect("the start of the table");
    let (documented, after) = rest.split_once("\n\n").expect("the end of the table");
    let table = table_of_metrics(&filled().encode(ExpositionFormat::Classic).unwrap());
    if env::var_os("MESH_TRACER_KEEP_METRICS").is_some() {
        fs::write(&path, format!("{before}{START}{table}\n{after}")).unwrap();
    } else {
        assert_eq!(documented, table.trim_end(), "docs/metrics.md is stale; run with MESH_TRACER_KEEP_METRICS=1");
    }
}

#[test]
fn no_label_names_an_address_or_a_pod() {
    let text = filled().encode(ExpositionFormat::Classic).unwrap();
    for word in ["10.244", "57282", "web-0", "es-2"] {
        assert!(!text.contains(word), "{word} in {text}");
    }
}

#[test]
fn counts_a_flow_once_with_its_client_and_server() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    let mut flow = rejected();
    flow.server.service = Some(key("search", "es-headless"));
    flow_metrics.record(&Record::Connecting(Box::new(flow.clone())));
    flow_metrics.record(&Record::Flow(Box::new(flow.clone())));
    flow.revises = Some((Class::Rejected, Some(Reason::ServerFirstStall)));
    flow.verdict.class = Class::OpaqueTcp;
    flow.verdict.reason = Some(Reason::HeadlessTcp);
    flow_metrics.record(&Record::Flow(Box::new(flow)));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let labels = [
        r#"source_workload="web""#,
        r#"source_workload_namespace="shop""#,
        r#"destination_workload="es""#,
        r#"destination_service_name="es-headless""#,
        r#"class="rejected""#,
        r#"connection_security_policy="none""#,
    ];
    assert_eq!(sample(&text, "meshtracer_flows_total", &labels), Some(1.0), "{text}");
    assert_eq!(sample(&text, "meshtracer_flows_total", &[r#"class="opaque-tcp""#]), None);
    let revised = [r#"from="server-first-stall""#, r#"to="headless-tcp""#];
    assert_eq!(sample(&text, "meshtracer_verdicts_revised_total", &revised), Some(1.0));
    assert_eq!(sample(&text, "meshtracer_flow_rejections_total", &[r#"cause="port-undeclared""#]), Some(1.0));
    assert_eq!(sample(&text, "meshtracer_resets_total", &[r#"direction="server""#, r#"leg="upstream""#]), Some(1.0));
}

#[test]
fn uses_the_security_values_of_istio() {
    for (security, policy) in [
        (Security::MutualTls, "mutual_tls"),
        (Security::Tls, "none"),
        (Security::AppTls, "none"),
        (Security::None, "none"),
        (Security::Unknown, "unknown"),
    ] {
        let (mut flow_metrics, _, exposition) = register(10_000);
        let mut flow = rejected();
        flow.verdict.security = security;
        flow_metrics.record(&Record::Flow(Box::new(flow)));
        let label = format!("connection_security_policy=\"{policy}\"");
        let text = exposition.encode(ExpositionFormat::Classic).unwrap();
        assert_eq!(sample(&text, "meshtracer_flows_total", &[&label]), Some(1.0), "{security}");
    }
}

#[test]
fn counts_open_flows_and_the_bytes_of_ended_ones() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    let open = |exposition: &Exposition| {
        sample(
            &exposition.encode(ExpositionFormat::Classic).unwrap(),
            "meshtracer_open_flows",
            &[r#"class="rejected""#],
        )
    };
    for id in [1, 2] {
        let mut flow = rejected();
        flow.id = FlowId(id);
        flow.outcome = FlowOutcome::Established;
        flow_metrics.record(&Record::Flow(Box::new(flow)));
    }
    assert_eq!(open(&exposition), Some(2.0));
    flow_metrics.record(&Record::End(end(1)));
    flow_metrics.record(&Record::End(end(2)));
    assert_eq!(open(&exposition), Some(0.0));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    assert_eq!(sample(&text, "meshtracer_flow_bytes_total", &[r#"direction="sent""#]), Some(200.0));
    assert_eq!(sample(&text, "meshtracer_flow_bytes_total", &[r#"direction="received""#]), Some(14.0));
}

#[test]
fn counts_workloads_beyond_the_limit_under_other() {
    let (mut flow_metrics, _, exposition) = register(MetricsOptions::MAX_SERIES);
    let flows = 50_000;
    for number in 0..flows {
        let mut flow: FlowRecord = rejected();
        let name = format!("client-{number}");
        flow.client.identity = pod("shop", &name, &name);
        flow_metrics.record(&Record::Flow(Box::new(flow)));
        flow_metrics.record(&Record::Drops(drops("NETFILTER_DROP", &name, 1)));
    }
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let named = ["meshtracer_flows_total", "meshtracer_flow_rejections_total", "meshtracer_drops_total"];
    let series: Vec<&str> =
        text.lines().filter(|line| named.iter().any(|name| line.starts_with(&format!("{name}{{")))).collect();
    assert!(series.len() <= 10_000, "{} series", series.len());
    let count = |name: &str| -> f64 {
        let lines = series.iter().filter(|line| line.starts_with(name));
        lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum()
    };
    for name in named {
        assert!((count(name) - f64::from(flows)).abs() < 0.5, "{name} lost counts: {}", count(name));
    }
    let other = [r#"source_workload="other""#, r#"class="rejected""#, r#"reason="plaintext-to-strict""#];
    assert!(sample(&text, "meshtracer_flows_total", &other).is_some(), "`other` keeps the class and the reason");
    let limited = [r#"metric="meshtracer_flows_total""#];
    assert!(sample(&text, "meshtracer_series_limited_total", &limited).is_some_and(|count| count > 0.0));
}

/// A scanner connects to so many workloads that it reaches the limit on series. When the workload `web` connects, its
/// new series replace series of the scanner. The counts of the replaced series move to a series with the label value
/// `other`.
#[test]
fn a_scan_of_all_workloads_leaves_series_for_other_pods() {
    let (mut flow_metrics, _, exposition) = register(MetricsOptions::MAX_SERIES);
    let to = |number: u32| {
        let mut flow: FlowRecord = rejected();
        let name = format!("server-{number}");
        flow.client.identity = pod("shop", "scanner-0", "scanner");
        flow.server.identity = pod("search", &name, &name);
        Record::Flow(Box::new(flow))
    };
    (0..12_000).for_each(|number| flow_metrics.record(&to(number)));
    flow_metrics.record(&Record::Flow(Box::new(rejected())));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    for name in ["meshtracer_flows_total", "meshtracer_flow_rejections_total"] {
        assert_eq!(sample(&text, name, &[r#"source_workload="web""#]), Some(1.0));
        let lines = text.lines().filter(|line| line.starts_with(&format!("{name}{{")));
        let sum: f64 = lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).sum();
        assert!((sum - 12_001.0).abs() < 0.5, "{name}: {sum}");
    }
}

#[test]
fn counts_codes_beyond_the_limit_in_one_series_per_family() {
    let (mut flow_metrics, _, exposition) = register(10);
    for reason in Reason::ALL {
        for cause in Cause::ALL {
            let mut flow = rejected();
            flow.verdict.reason = Some(*reason);
            flow.verdict.causes = [*cause].into();
            flow_metrics.record(&Record::Flow(Box::new(flow)));
        }
    }
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let series = text.lines().filter(|line| line.contains("source_workload=")).count();
    assert!(series <= 10 + 4, "{series} series, but the limit allows 10, and one more for each of the 4 families");
}

#[test]
fn removes_idle_series() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    let minute = Duration::from_mins(1);
    let mut at = Ktime(0);
    flow_metrics.record(&Record::Flow(Box::new(rejected())));
    for _ in 0..20 {
        at = at + minute;
        flow_metrics.tick(at);
    }
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    assert_eq!(sample(&text, "meshtracer_flows_total", &[]), None, "{text}");
}

#[test]
fn both_formats_have_the_same_samples() {
    let exposition = filled();
    let (open, classic) = (
        exposition.encode(ExpositionFormat::OpenMetrics).unwrap(),
        exposition.encode(ExpositionFormat::Classic).unwrap(),
    );
    assert!(open.ends_with("# EOF\n") && !classic.contains("# EOF") && !classic.contains("# UNIT"));
    // The metrics of the process, such as its memory, may change between the two scrapes.
    let samples = |text: &str| -> BTreeSet<String> {
        text.lines().filter(|line| !line.starts_with('#') && !line.starts_with("process_")).map(str::to_owned).collect()
    };
    assert_eq!(samples(&open), samples(&classic));
    assert!(open.contains("# TYPE meshtracer_flows counter\n"));
    assert!(classic.contains("# TYPE meshtracer_flows_total counter\n"));
    let help = classic.lines().filter(|line| line.starts_with("# HELP ")).count();
    assert_eq!(help, classic.lines().filter(|line| line.starts_with("# TYPE ")).count());
}

#[test]
fn help_texts_need_no_escapes() {
    // The two formats escape quotes and backslashes in HELP differently, so the help texts must not contain them.
    let text = filled().encode(ExpositionFormat::OpenMetrics).unwrap();
    let odd = text.lines().find(|line| line.starts_with("# HELP ") && line.contains(['"', '\\']));
    assert_eq!(odd, None);
}

#[test]
fn escapes_label_values() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    let mut flow = rejected();
    flow.client.identity = pod("shop", "odd", "a\"b\\c\nd");
    flow_metrics.record(&Record::Flow(Box::new(flow)));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    assert!(text.contains(r#"source_workload="a\"b\\c\nd""#), "{text}");
}

#[test]
fn counts_drops_by_sender_and_overflows_by_listener() {
    let (mut flow_metrics, _, exposition) = register(1000);
    flow_metrics.record(&Record::Drops(drops("NETFILTER_DROP", "web", 7)));
    flow_metrics.record(&Record::Drops(drops("TCP_LISTEN_OVERFLOW", "web", 2)));
    flow_metrics.record(&Record::Drops(DropsRecord { between: None, ..drops("NETFILTER_DROP", "web", 5) }));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let count = |labels: &[&str]| sample(&text, "meshtracer_drops_total", labels);
    let netfilter = r#"reason="NETFILTER_DROP""#;
    let here = [netfilter, r#"reporter="source""#, r#"source_workload="web""#, r#"destination_workload="es""#];
    assert_eq!(count(&here), Some(7.0));
    assert_eq!(count(&[netfilter, r#"reporter="unknown""#, r#"source_workload="unknown""#]), Some(5.0));
    let queue = [r#"destination_workload="es""#, r#"destination_workload_namespace="search""#];
    assert_eq!(sample(&text, "meshtracer_listen_overflows_total", &queue), Some(2.0));
}

/// The name of a workload comes from an ownerReference of its pod, and Kubernetes does not validate this name.
#[test]
fn keeps_a_hostile_label_value_within_its_line() {
    let (mut flow_metrics, _, exposition) = register(100);
    let mut flow = rejected();
    flow.client.identity = pod("shop", "odd-0", "o\"dd\nmeshtracer_flows_total{} 7\\");
    flow_metrics.record(&Record::Flow(Box::new(flow)));
    for format in [ExpositionFormat::Classic, ExpositionFormat::OpenMetrics] {
        let text = exposition.encode(format).unwrap();
        let lines: Vec<_> = text.lines().filter(|line| line.starts_with("meshtracer_flows_total")).collect();
        let [line] = &lines[..] else { panic!("{lines:?}") };
        assert!(line.contains(r#"source_workload="o\"dd\nmeshtracer_flows_total{} 7\\""#), "{line}");
    }
}

/// A client is unconfirmed if it completed no handshake. Such a client may have forged its address, so the workload
/// that owns the address may be innocent.
#[test]
fn does_not_name_the_workload_of_an_unconfirmed_client() {
    let (mut flow_metrics, _, exposition) = register(100);
    flow_metrics.record(&Record::Flow(Box::new(FlowRecord { client_unconfirmed: true, ..rejected() })));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let labels = [r#"source_workload="unknown""#, r#"destination_workload="es""#];
    assert_eq!(sample(&text, "meshtracer_flow_rejections_total", &labels), Some(1.0), "{text}");
}

#[test]
fn counts_each_failed_request_once_and_never_as_a_flow() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    let first_request = FlowRecord { failure: failure(1).failure, ..rejected() };
    let revised = FlowRecord { revises: Some((Class::Rejected, None)), ..first_request.clone() };
    for flow in [healthy(), first_request, revised] {
        flow_metrics.record(&Record::Flow(Box::new(flow)));
    }
    for record in [failure(20_000), failure(1), application_error(5)] {
        flow_metrics.record(&Record::Failure(Box::new(record)));
    }
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let failures = |labels| sample(&text, "meshtracer_failures_total", labels);
    assert_eq!(failures(&[r#"reason="keep-alive-race""#, r#"response_flags="UC""#]), Some(20_001.0));
    assert_eq!(failures(&[r#"reason="application-error""#, r#"response_flags="-""#]), Some(5.0));
    assert_eq!(failures(&[r#"reason="plaintext-to-strict""#, r#"cause="port-undeclared""#]), Some(1.0));
    let flows: Vec<_> = text.lines().filter(|line| line.starts_with("meshtracer_flow")).collect();
    assert!(flows.len() == 3 && flows.iter().all(|line| line.ends_with(" 1")), "{flows:?}");
}

#[test]
fn failures_beyond_the_limit_of_series_keep_their_reason() {
    let (mut flow_metrics, _, exposition) = register(100);
    for number in 0..1000 {
        let mut record = application_error(2);
        record.server.identity = pod("search", "es-0", &format!("es-{number}"));
        flow_metrics.record(&Record::Failure(Box::new(record)));
    }
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let series: Vec<_> = text.lines().filter(|line| line.starts_with("meshtracer_failures_total")).collect();
    assert!(series.len() <= 100 && series.iter().all(|line| line.contains("application-error")), "{series:?}");
    assert_eq!(series.iter().map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum::<u64>(), 2000);
}

pub(crate) fn mark(mut record: FlowRecord, kind: EvidenceKind) -> FlowRecord {
    record.evidence.push(EvidenceLine { kind, leg: LegKind::App, text: "".into() });
    record
}

/// Returns the record as that of a CronJob's call, which began at this second.
fn of_job(name: &str, second: u64, mut record: FlowRecord) -> Record {
    let Attribution::Pod(mut job) = pod("shop", name, name) else { unreachable!() };
    job.workload.kind = "CronJob".into();
    (record.client.identity, record.simulation.as_of) = (Attribution::Pod(job), Ktime(0) + Duration::from_secs(second));
    if record.scope == VerdictScope::Failure {
        Record::Failure(Box::new(record))
    } else {
        Record::Flow(Box::new(record))
    }
}

#[test]
fn keeps_the_order_of_a_jobs_calls_within_a_limit_and_for_a_while() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    let count = |name| {
        let text = exposition.encode(ExpositionFormat::Classic).unwrap();
        text.matches(&format!("\nmeshtracer_job_last_{name}")).count()
    };
    for record in [Record::Flow(Box::new(rejected())), of_job("a", 1, application_error(1)), of_job("a", 1, failure(1))]
    {
        flow_metrics.record(&record);
    }
    flow_metrics.record(&of_job("a", 1, mark(rejected(), EvidenceKind::OptionalName)));
    flow_metrics.record(&of_job("a", 2, mark(healthy(), EvidenceKind::NoSuccess)));
    assert_eq!(count(""), 0);
    flow_metrics.record(&of_job("billing", 7, healthy()));
    flow_metrics.record(&of_job("billing", 5, rejected()));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let time = |name| sample(&text, &format!("meshtracer_job_last_{name}_timestamp_seconds"), &[]).unwrap();
    assert!((time("success") - time("failure") - 2.0).abs() < 0.001, "{text}");
    (0..1000).for_each(|number| flow_metrics.record(&of_job(&format!("job-{number}"), 9, healthy())));
    assert_eq!((count("failure"), count("success")), (1, 256));
    flow_metrics.tick(Ktime(0) + Duration::from_mins(17));
    assert_eq!(count(""), 0);
}

#[test]
fn a_jobs_check_of_a_port_ends_only_its_failed_connects() {
    use tracer_engine::record::{DataplaneMode, Traffic};
    for (reason, mesh, has_ended) in [
        (Reason::Refused, DataplaneMode::None, true),
        (Reason::Abandoned, DataplaneMode::None, true),
        (Reason::Refused, DataplaneMode::Sidecar, false),
        (Reason::PlaintextToStrict, DataplaneMode::None, false),
    ] {
        let (mut flow_metrics, _, exposition) = register(10_000);
        let (mut failed, mut check) = (rejected(), FlowRecord { traffic: Traffic::Probe, ..rejected() });
        failed.verdict.reason = Some(reason);
        (check.verdict.class, check.verdict.reason) = (Class::Undetermined, Some(Reason::NoPayload));
        for (second, record) in [(1, failed), (3, check)] {
            let Record::Flow(mut flow) = of_job("hook", second, record) else { unreachable!() };
            let Attribution::Pod(job) = &mut flow.client.identity else { unreachable!() };
            job.mesh = mesh;
            flow_metrics.record(&Record::Flow(flow));
        }
        let text = exposition.encode(ExpositionFormat::Classic).unwrap();
        assert_eq!(text.contains("\nmeshtracer_job_last_success"), has_ended, "{reason:?} {mesh:?}");
    }
}

#[test]
fn a_jobs_failed_lookup_ends_when_it_resolves_the_same_name() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    let resolved = || FlowRecord { scope: VerdictScope::Lookup, ..healthy() };
    for (job, name, result, mut record, has_ended) in [
        ("billing", "db", LookupResult::NoSuchName, rejected(), false),
        ("billing", "pushgateway", LookupResult::Resolved, resolved(), false),
        ("backup", "db", LookupResult::Resolved, resolved(), false),
        ("billing", "db", LookupResult::Resolved, resolved(), true),
    ] {
        record.lookup =
            Some(Box::new(Lookup { name: name.into(), result, other_names: false, is_tcp: false, has_worked: false }));
        flow_metrics.record(&of_job(job, 1, record));
        let text = exposition.encode(ExpositionFormat::Classic).unwrap();
        assert_eq!(text.contains("\nmeshtracer_job_last_success"), has_ended, "{job} {name}");
    }
}

fn has_job_success(exposition: &Exposition) -> bool {
    exposition.encode(ExpositionFormat::Classic).unwrap().contains("\nmeshtracer_job_last_success")
}

fn call_outside(mut record: FlowRecord, (port, host): (u16, Option<&str>), second: u64) -> Record {
    use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
    (record.server.identity, record.server.service, record.server.port) = (Attribution::External, None, port);
    let sends = ClientBytes::Tls { sni: MaybeKnown::Known(host.map(Into::into)), alpn: SmallVec::new() };
    let (from, to) = (CallSource::Ip(record.client.ip), tracer_istio::net::Endpoint::new(record.server.ip, port));
    record.simulation.calls =
        [Call { from, to, sends, uid: None, request: None, circumstances: Circumstances::default() }].into();
    of_job("backup", second, record)
}

#[test]
fn a_jobs_outside_calls_count_in_any_order_of_their_verdicts() {
    for (store_worked, has_ended) in [(1, false), (3, true)] {
        let calls = [
            call_outside(healthy(), (443, Some("store.example")), store_worked),
            call_outside(rejected(), (443, Some("store.example")), 2),
            call_outside(rejected(), (443, Some("chat.example")), 4),
            call_outside(healthy(), (443, Some("chat.example")), 5),
        ];
        let orders = (0..256).map(|digits: usize| [0, 2, 4, 6].map(|shift| (digits >> shift) & 3));
        for order in orders.filter(|order| (0..4).all(|at| order.contains(&at))) {
            let (mut flow_metrics, _, exposition) = register(10_000);
            for at in order {
                flow_metrics.record(&calls[at]);
            }
            let text = exposition.encode(ExpositionFormat::Classic).unwrap();
            let time = |name| sample(&text, &format!("meshtracer_job_last_{name}_timestamp_seconds"), &[]);
            assert_eq!(time("success") > time("failure"), has_ended, "{order:?}: {text}");
        }
    }
}

#[test]
fn a_late_failure_takes_no_success_back_if_its_retry_may_be_forgotten() {
    let (mut flow_metrics, _, exposition) = register(10_000);
    for (port, second) in [(443, 3)].into_iter().chain((1..=20).map(|port| (port, 4))).chain([(80, 1)]) {
        flow_metrics.record(&call_outside(healthy(), (port, None), second));
    }
    flow_metrics.record(&call_outside(rejected(), (443, None), 2));
    let text = exposition.encode(ExpositionFormat::Classic).unwrap();
    let time = |name| sample(&text, &format!("meshtracer_job_last_{name}_timestamp_seconds"), &[]).unwrap();
    assert!(time("success") > time("failure"), "{text}");
}

#[test]
fn another_outside_server_does_not_end_a_jobs_failure() {
    let call = |record, server| call_outside(record, server, 1);
    let (store, chat) = ((443, Some("store.example")), (443, Some("chat.example")));
    for (failed, worked, has_ended) in
        [(store, store, true), ((443, None), store, true), (store, chat, false), ((22, None), chat, false)]
    {
        let (mut flow_metrics, _, exposition) = register(10_000);
        flow_metrics.record(&call(rejected(), failed));
        flow_metrics.record(&call(rejected(), worked));
        flow_metrics.record(&call(healthy(), worked));
        assert_eq!(has_job_success(&exposition), has_ended, "{failed:?} {worked:?}");
    }
    for (ip, minute, has_ended) in [("203.0.113.9", 1, false), ("203.0.113.9", 17, true), ("169.254.0.9", 1, true)] {
        let ((mut flow_metrics, _, exposition), mut failed) = (register(10_000), rejected());
        (failed.at, failed.server.ip) = (Ktime(1), ip.parse().unwrap());
        flow_metrics.record(&call(failed, store));
        flow_metrics.tick(Ktime(0) + Duration::from_mins(minute));
        flow_metrics.record(&call(healthy(), chat));
        assert_eq!(has_job_success(&exposition), has_ended, "{ip} {minute}");
    }
}

#[test]
fn a_job_must_resolve_each_name_that_it_has_missed_recently() {
    let look_up = |number: u8, result, record: FlowRecord| {
        let name = format!("db-{number}").into();
        let lookup = Lookup { name, result, other_names: false, is_tcp: false, has_worked: false };
        let at = Ktime(0) + Duration::from_mins(10 * u64::from(number));
        of_job("billing", 1, FlowRecord { at, lookup: Some(Box::new(lookup)), ..record })
    };
    for (missed, resolved, minute, has_ended) in [
        (2, 1..2, 11, false),
        (2, 0..1, 11, false),
        (2, 0..2, 11, true),
        (2, 1..2, 16, true),
        (16, 0..16, 0, true),
        (17, 0..16, 0, false),
    ] {
        let (mut flow_metrics, _, exposition) = register(10_000);
        (0..missed).for_each(|number| flow_metrics.record(&look_up(number, LookupResult::NoSuchName, rejected())));
        flow_metrics.tick(Ktime(0) + Duration::from_mins(minute));
        for number in resolved.clone() {
            let record = FlowRecord { scope: VerdictScope::Lookup, ..healthy() };
            flow_metrics.record(&look_up(number, LookupResult::Resolved, record));
        }
        assert_eq!(has_job_success(&exposition), has_ended, "{missed} {resolved:?} {minute}");
    }
}

#[test]
fn healthy_series_neither_evict_nor_hide_those_of_failures() {
    let (mut flow_metrics, _, exposition) = register(200);
    let fail = |metrics: &mut FlowMetrics, numbers: std::ops::Range<u32>| {
        for number in numbers {
            let mut record = failure(1);
            record.server.identity = pod("search", "es-0", &format!("failing-{number}"));
            metrics.record(&Record::Failure(Box::new(record)));
        }
    };
    let count = |text| exposition.encode(ExpositionFormat::Classic).unwrap().matches(text).count();
    fail(&mut flow_metrics, 0..40);
    for number in 0..300 {
        let name = format!("client-{number}");
        for mut record in [healthy(), application_error(1), mark(rejected(), EvidenceKind::StrayClient)] {
            record.client.identity = pod("shop", &name, &name);
            record.verdict.reason = Some(Reason::ALL[number % Reason::ALL.len()]);
            flow_metrics.record(&Record::Flow(Box::new(record)));
        }
        flow_metrics.record(&Record::Drops(drops("TCP_CLOSE", &name, 1)));
    }
    fail(&mut flow_metrics, 40..100);
    assert_eq!(
        (count("failing-"), count(r#"reason="keep-alive-race",cause="unknown",traffic="app",noise="none""#)),
        (90, 91)
    );
    assert_eq!(count(r#"traffic="other",noise="none""#), 0, "harmless counts must not look like failures");
    flow_metrics.tick(Ktime(0) + Duration::from_mins(17));
    assert_eq!(count("failing-"), 0);
    fail(&mut flow_metrics, 100..190);
    assert_eq!(count("failing-"), 90, "expired series free their room");
}
