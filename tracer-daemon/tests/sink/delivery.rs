//! Tests what the collector gets, and what happens if it refuses a batch or does not answer.

use crate::collector::{Answer, Batch, FakeCollector, TestExport, attributes, config};
use crate::sample;
use rcgen::generate_simple_self_signed;
use std::fs;
use std::time::Duration;
use tracer_api::{ExportStatus, Line};
use tracer_engine::record::{FlowId, FlowRecord, ShedRecord};
use tracer_engine::socket::ShedCounts;
use tracer_istio::verdict::{Class, Reason};
use tracer_recording::output::OutputRecord;

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_mins(1);

fn export_to(collector: &FakeCollector, args: &[&str], variables: &[(&str, &str)]) -> TestExport {
    let endpoint = format!("http://{}", collector.address);
    TestExport::start(config(&[&["--otlp-endpoint", &endpoint], args].concat(), variables))
}

fn rejected(id: u64) -> FlowRecord {
    FlowRecord { id: FlowId(id), ..sample::rejected() }
}

fn accepted(id: u64) -> FlowRecord {
    let mut flow = rejected(id);
    (flow.verdict.class, flow.verdict.reason) = (Class::HeadlessFallback, Some(Reason::AnyHost));
    flow
}

async fn wait_for_status(export: &TestExport, is_met: impl Fn(&ExportStatus) -> bool) -> ExportStatus {
    let wait = async {
        loop {
            let status = export.tasks.counts().status();
            if is_met(&status) {
                return status;
            }
            tokio::task::yield_now().await;
        }
    };
    let status = tokio::time::timeout(Duration::from_mins(2), wait).await;
    status.unwrap_or_else(|_| panic!("{:?}", export.tasks.counts().status()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_flow_arrives_complete_and_can_be_searched() {
    let collector = FakeCollector::start([]);
    let variables = [
        ("OTEL_RESOURCE_ATTRIBUTES", "k8s.cluster.name=prod"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Bearer%20abc"),
    ];
    let mut export = export_to(&collector, &[], &variables);
    export.add(rejected(42));
    export.pass(SECOND);
    let batch = collector.next_batch();
    assert!(batch.head.starts_with("post /v1/logs http/1.1\r\n"), "{}", batch.head);
    assert!(batch.head.contains("\r\nauthorization: bearer abc\r\n"), "{}", batch.head);
    assert_eq!(batch.resource["service.name"], "mesh-tracer");
    assert_eq!(batch.resource["k8s.node.name"], "n1");
    assert_eq!(batch.resource["k8s.cluster.name"], "prod");
    let expected =
        OutputRecord::from_flow(Box::new(rejected(42)), None, &sample::origin(), sample::epoch()).line().to_string();
    assert_eq!(batch.lines(), [expected.trim_end()]);
    let found = attributes(&batch.records[0].attributes);
    for (name, value) in [
        ("source.address", "10.244.0.5"),
        ("source.port", "57282"),
        ("destination.address", "10.244.0.7"),
        ("destination.port", "9300"),
        ("k8s.namespace.name", "shop"),
        ("k8s.pod.name", "web-0"),
        ("mesh_tracer.destination.workload", "es"),
        ("mesh_tracer.reason", "plaintext-to-strict"),
        ("mesh_tracer.flow.count", "1"),
    ] {
        assert_eq!(found[name], value, "{name}");
    }
    export.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_counts_of_a_pod_arrive_as_a_loss_with_its_name() {
    let collector = FakeCollector::start([]);
    let mut export = export_to(&collector, &[], &[]);
    let FlowRecord { at, client, .. } = rejected(1);
    let counts = ShedCounts { connects: 90, accepts: 10, error_answers: 3, ..ShedCounts::default() };
    let shed = ShedRecord { at, since: at, ip: client.ip, owner: client.identity, counts, hides_peers: false };
    export.push(&OutputRecord::from_shed(Box::new(shed), &sample::origin(), sample::epoch()));
    export.pass(SECOND);
    let batch = collector.next_batch();
    let Ok(Line::Shed(notice)) = tracer_api::read_line(&batch.lines()[0]) else { panic!("{:?}", batch.lines()) };
    assert_eq!((notice.shed.counts(), notice.lost.events), (counts, 103));
    let found = attributes(&batch.records[0].attributes);
    let values =
        ["k8s.pod.name", "mesh_tracer.shed.sockets", "mesh_tracer.shed.failures"].map(|name| found[name].as_str());
    assert_eq!((&*batch.records[0].event_name, values), ("mesh_tracer.loss", ["web-0", "100", "3"]));
    export.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn accepted_flows_share_one_record_a_minute() {
    let collector = FakeCollector::start([]);
    let mut export = export_to(&collector, &[], &[("OTEL_EXPORTER_OTLP_COMPRESSION", "none")]);
    for id in 0..500 {
        export.add(accepted(id));
        if id == 250 {
            export.pass(SECOND * 30);
        }
    }
    // This record revises the verdict of flow 7 from `headless-fallback` to `rejected`.
    export.add(FlowRecord { revises: Some((Class::HeadlessFallback, None)), ..rejected(7) });
    export.pass(MINUTE);
    let batches = [collector.next_batch(), collector.next_batch()];
    let lines: Vec<_> = batches.iter().flat_map(Batch::lines).collect();
    let mut counts = Vec::new();
    for line in &lines {
        let Ok(Line::Record(record)) = tracer_api::read_line(line) else { panic!("{line}") };
        counts.push((record.class.to_string(), record.flow_count()));
    }
    counts.sort();
    assert_eq!(counts, [("headless-fallback".to_owned(), 500), ("rejected".to_owned(), 1)]);
    export.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_collector_gets_the_same_batch_again() {
    let busy = Answer::Status("429 Too Many Requests", "retry-after: 1\r\n");
    let collector = FakeCollector::start([busy, Answer::Status("503 Service Unavailable", "")]);
    let mut export = export_to(&collector, &[], &[]);
    export.add(rejected(1));
    export.pass(SECOND);
    let first = collector.next_batch().lines();
    let status = wait_for_status(&export, |status| status.why.is_some()).await;
    assert!(status.why.unwrap().contains("429 Too Many Requests"));
    assert_eq!([collector.next_batch().lines(), collector.next_batch().lines()], [first.clone(), first]);
    let status = wait_for_status(&export, |status| status.sent > 0).await;
    assert_eq!((status.sent, status.lost, status.waiting), (1, 0, 0));
    export.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_batch_is_lost_and_the_next_one_reports_it() {
    let collector = FakeCollector::start([Answer::Status("400 Bad Request", "")]);
    let mut export = export_to(&collector, &[], &[]);
    export.add(rejected(1));
    export.add(rejected(2));
    export.pass(SECOND);
    collector.next_batch();
    let status = wait_for_status(&export, |status| status.why.is_some()).await;
    assert_eq!((status.sent, status.lost, status.waiting), (0, 2, 0));
    assert!(status.why.unwrap().contains("400 Bad Request; 2 records are lost"));
    export.add(rejected(3));
    export.pass(SECOND);
    let lines = collector.next_batch().lines();
    assert_eq!(lines.len(), 2);
    let Ok(Line::Lost(loss)) = tracer_api::read_line(&lines[1]) else { panic!("{lines:?}") };
    assert_eq!((loss.events, loss.records), (0, 2));
    let status = wait_for_status(&export, |status| status.why.is_none()).await;
    assert_eq!((status.sent, status.lost), (1, 2));
    export.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_queue_for_a_silent_collector_is_bounded_and_every_record_is_counted() {
    const RECORDS: u64 = 20_000;
    let silence = std::iter::repeat_with(|| Answer::Silence).take(100).collect::<Vec<_>>();
    let collector = FakeCollector::start(silence);
    let mut export = export_to(&collector, &["--otlp-queue", "64KiB"], &[("OTEL_EXPORTER_OTLP_TIMEOUT", "200")]);
    for id in 0..RECORDS {
        export.add(rejected(id));
    }
    export.pass(SECOND);
    collector.next_batch();
    let status = wait_for_status(&export, |status| status.why.is_some() && status.lost > 0).await;
    assert!(status.why.unwrap().contains("no answer within 200ms"));
    // The limit below is for the delivery. So first wait until at most one batch is left to encode.
    wait_for_status(&export, |status| status.lost + status.waiting + 256 >= RECORDS).await;
    let counts = export.tasks.counts();
    tokio::time::timeout(Duration::from_secs(10), export.finish()).await.expect("finish must give up soon");
    let ExportStatus { sent, lost, waiting, .. } = counts.status();
    assert_eq!((sent, lost + waiting), (0, RECORDS));
    // The queue of 64 KiB has room for fewer than 5,000 compressed records.
    assert!(waiting < 5000, "{waiting}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_certificate_is_reported_and_no_record_is_lost() {
    let folder = tempfile::tempdir().unwrap();
    let authority = folder.path().join("ca.pem");
    let [right, wrong] = [(); 2].map(|()| generate_simple_self_signed(["localhost".to_owned()]).unwrap());
    fs::write(&authority, right.cert.pem()).unwrap();
    let variables = [("OTEL_EXPORTER_OTLP_CERTIFICATE", authority.to_str().unwrap())];
    for (certificate, is_trusted) in [(right, true), (wrong, false)] {
        let collector = FakeCollector::start_with(Some(&certificate), []);
        let endpoint = format!("https://localhost:{}", collector.address.port());
        let mut export = TestExport::start(config(&["--otlp-endpoint", &endpoint], &variables));
        export.add(rejected(1));
        export.pass(SECOND);
        let status = wait_for_status(&export, |status| status.sent > 0 || status.why.is_some()).await;
        assert_eq!((status.sent, status.lost, status.waiting), if is_trusted { (1, 0, 0) } else { (0, 0, 1) });
        let names_certificate = status.why.as_ref().is_some_and(|why| why.contains("certificate"));
        assert_eq!(names_certificate, !is_trusted, "{:?}", status.why);
        export.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn records_wait_until_the_authority_can_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let authority = folder.path().join("ca.pem");
    let certificate = generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let collector = FakeCollector::start_with(Some(&certificate), []);
    let endpoint = format!("https://localhost:{}", collector.address.port());
    let variables =
        [("OTEL_EXPORTER_OTLP_CERTIFICATE", authority.to_str().unwrap()), ("OTEL_EXPORTER_OTLP_TIMEOUT", "0")];
    let mut export = TestExport::start(config(&["--otlp-endpoint", &endpoint], &variables));
    assert!(export.tasks.counts().status().why.unwrap().contains("ca.pem"));
    export.add(rejected(1));
    export.pass(SECOND);
    wait_for_status(&export, |status| status.waiting == 1).await;
    fs::write(&authority, certificate.cert.pem()).unwrap();
    let status = wait_for_status(&export, |status| status.why.is_none()).await;
    assert_eq!((status.sent, status.lost, status.waiting), (1, 0, 0));
    export.finish().await;
}
