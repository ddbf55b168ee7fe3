//! The public JSON of records.

use crate::sample::{epoch, ip, key, origin, pod, rejected};
use serde_json::{Value, json};
use tracer_api::{Line, Loss, Record};
use tracer_engine::record::{
    Attribution, DataplaneMode, EvidenceKind, FlowOutcome, FlowRecord, LegKind, PodIdentity, Reporter, ResetBy,
    SeenFrom, Traffic, UnknownReason, VerdictScope,
};
use tracer_istio::verdict::{Basis, CandidateReason, Cause, Class, Reason, Security, Symptom};
use tracer_istio::walk::outcome::Component;

fn to_json(record: &FlowRecord) -> Value {
    serde_json::from_str(&Record::new(record, &origin(), epoch()).to_line()).unwrap()
}

/// The first 64 bits of the SHA-256 of the sample's initial sequence numbers, 00000001 and 00000002.
const HANDSHAKE: &str = "0f585dd518ed0644";

#[test]
fn a_record_has_exactly_this_json() {
    let line = Record::new(&rejected(), &origin(), epoch()).to_line();
    let json: Value = serde_json::from_str(&line).unwrap();
    let (explanation, remedy) = (json["explanation"].as_str().unwrap(), json["remedy"].as_str().unwrap());
    assert!(!explanation.is_empty() && !remedy.is_empty(), "the record has the engine's texts: {line}");
    let expected = include_str!("record.json")
        .lines()
        .map(str::trim)
        .collect::<String>()
        .replace("HANDSHAKE", HANDSHAKE)
        .replace("EXPLANATION", &serde_json::to_string(explanation).unwrap())
        .replace("REMEDY", &serde_json::to_string(remedy).unwrap());
    assert_eq!(line.trim_end(), expected);
    assert!(line.ends_with('\n'));
}

#[test]
fn unknown_values_are_null_with_a_reason() {
    let mut record = rejected();
    record.client.identity = Attribution::Unknown(UnknownReason::PodNotSeenYet);
    record.server.identity = Attribution::External;
    record.handshake = None;
    record.connect = None;
    record.outcome = FlowOutcome::TimedOut;
    let json = to_json(&record);
    assert_eq!(json["client"]["pod"], Value::Null);
    assert_eq!(json["client"]["pod_unknown"], "pod-not-seen-yet");
    assert_eq!(json["client"]["mesh"], "unknown");
    assert_eq!(json["server"]["pod_unknown"], "external");
    assert_eq!(json["server"]["mesh"], "none");
    assert_eq!(json["handshake"], Value::Null);
    assert_eq!(json["handshake_unknown"], "not-established");
    assert_eq!(json["connect_us_unknown"], "not-established");

    record.outcome = FlowOutcome::Closed;
    record.seen_from = SeenFrom::Middle;
    let json = to_json(&record);
    assert_eq!(json["handshake_unknown"], "opened-before-the-tracer");
    assert_eq!(json["connect_us_unknown"], "opened-before-the-tracer");
}

#[test]
fn names_the_owner_of_an_address() {
    let mut record = rejected();
    record.server.identity = Attribution::Service(key("search", "es"));
    let json = to_json(&record)["server"].clone();
    assert_eq!(
        (&json["service"], &json["namespace"], &json["pod"]),
        (&json!("search/es"), &json!("search"), &Value::Null)
    );
    assert_eq!(json["pod_unknown"], "service");

    record.server.identity = Attribution::Node("n2".into());
    let json = to_json(&record)["server"].clone();
    assert_eq!((&json["workload"], &json["workload_kind"]), (&json!("n2"), &json!("Node")));

    let Attribution::Pod(identity) = pod("search", "es-1", "es") else { unreachable!("`pod` returns a pod") };
    record.server.identity = Attribution::Tombstone(PodIdentity { mesh: DataplaneMode::None, ..identity });
    record.server.service = Some(key("search", "es-headless"));
    let json = to_json(&record)["server"].clone();
    assert_eq!((&json["pod"], &json["pod_gone"]), (&json!("es-1"), &json!(true)));
    assert_eq!(json["service"], "search/es-headless");
}

#[test]
fn an_undetermined_record_lists_its_candidates() {
    let mut record = rejected();
    record.verdict.class = Class::Undetermined;
    record.verdict.reason = None;
    record.verdict.causes.clear();
    record.verdict.candidates = vec![
        CandidateReason { reason: Reason::Blackhole, cause: Some(Cause::PortUndeclared) },
        CandidateReason { reason: Reason::HeadlessTcp, cause: None },
    ];
    record.revises = Some((Class::Rejected, Some(Reason::ServerFirstStall)));
    let json = to_json(&record);
    assert_eq!((&json["reason"], &json["cause"], &json["causes"]), (&Value::Null, &Value::Null, &json!([])));
    assert_eq!(
        json["candidates"],
        json!([
            {"class": "rejected", "reason": "blackhole", "cause": "port-undeclared"},
            {"class": "opaque-tcp", "reason": "headless-tcp", "cause": null}
        ])
    );
    assert_eq!(json["revises"], json!({"class": "rejected", "reason": "server-first-stall"}));
}

/// Changing a published code breaks the queries of users.
#[test]
fn all_codes_are_as_published() {
    let mut record = rejected();
    let mut codes = Vec::new();
    let mut take = |record: &FlowRecord, pointer: &str| codes.push(to_json(record).pointer(pointer).unwrap().clone());
    for reporter in [Reporter::Source, Reporter::Destination] {
        record.reporter = reporter;
        take(&record, "/reporter");
    }
    for class in Class::ALL {
        record.verdict.class = *class;
        take(&record, "/class");
    }
    for reason in Reason::ALL {
        record.verdict.reason = Some(*reason);
        take(&record, "/reason");
    }
    for cause in Cause::ALL {
        record.verdict.causes = [*cause].into();
        take(&record, "/cause");
    }
    for security in Security::ALL {
        record.verdict.security = *security;
        take(&record, "/security");
    }
    for basis in Basis::ALL {
        record.verdict.basis = *basis;
        take(&record, "/basis");
    }
    let places = [
        Component::Source,
        Component::SourceProxy,
        Component::Network,
        Component::Waypoint,
        Component::Gateway,
        Component::DestinationProxy,
        Component::Application,
    ];
    for place in places {
        record.ended_at = Some(place);
        take(&record, "/ended_at");
    }
    for symptom in Symptom::ALL {
        record.symptom = Some(*symptom);
        take(&record, "/symptom/code");
    }
    for scope in [VerdictScope::Connection, VerdictScope::FirstRequest, VerdictScope::Failure] {
        record.scope = scope;
        take(&record, "/scope");
    }
    for seen_from in [SeenFrom::Start, SeenFrom::Middle] {
        record.seen_from = seen_from;
        take(&record, "/seen_from");
    }
    for traffic in [Traffic::App, Traffic::Probe, Traffic::Scrape, Traffic::ControlPlane] {
        record.traffic = traffic;
        take(&record, "/traffic");
    }
    for outcome in [
        FlowOutcome::Established,
        FlowOutcome::Refused,
        FlowOutcome::Reset,
        FlowOutcome::TimedOut,
        FlowOutcome::Unreachable,
        FlowOutcome::Abandoned,
        FlowOutcome::Dropped,
        FlowOutcome::StillConnecting,
        FlowOutcome::Closed,
    ] {
        record.outcome = outcome;
        take(&record, "/outcome");
    }
    for kind in [LegKind::App, LegKind::Capture, LegKind::Upstream, LegKind::Inbound, LegKind::Local] {
        record.legs[0].kind = kind;
        take(&record, "/legs/0/kind");
    }
    for by in [ResetBy::Client, ResetBy::Server] {
        record.legs[0].reset_by = Some(by);
        take(&record, "/legs/0/reset_by");
    }
    for kind in EVIDENCE {
        record.evidence[0].kind = kind;
        take(&record, "/evidence/0/kind");
    }
    for mesh in [
        DataplaneMode::Sidecar,
        DataplaneMode::Ambient,
        DataplaneMode::Gateway,
        DataplaneMode::None,
        DataplaneMode::Unknown,
    ] {
        let Attribution::Pod(identity) = pod("shop", "web-0", "web") else { unreachable!("`pod` returns a pod") };
        record.client.identity = Attribution::Pod(PodIdentity { mesh, ..identity });
        take(&record, "/client/mesh");
    }
    for why in [UnknownReason::FactsNotSynced, UnknownReason::PodNotSeenYet, UnknownReason::AddressNotUnique] {
        record.client.identity = Attribution::Unknown(why);
        take(&record, "/client/pod_unknown");
    }
    let json: Vec<&str> = codes.iter().map(|code| code.as_str().unwrap()).collect();
    let published: Vec<&str> = include_str!("codes.txt").split_whitespace().collect();
    assert_eq!(json, published);
}

const EVIDENCE: [EvidenceKind; 20] = [
    EvidenceKind::Captured,
    EvidenceKind::UpstreamConnect,
    EvidenceKind::FirstBytes,
    EvidenceKind::InboundCaptured,
    EvidenceKind::LocalLeg,
    EvidenceKind::LocalRefused,
    EvidenceKind::Reset,
    EvidenceKind::ClosedUnread,
    EvidenceKind::Hbone,
    EvidenceKind::Dropped,
    EvidenceKind::SynRetransmit,
    EvidenceKind::TimedOut,
    EvidenceKind::Unreachable,
    EvidenceKind::Abandoned,
    EvidenceKind::Refused,
    EvidenceKind::Silent,
    EvidenceKind::Answer,
    EvidenceKind::Closed,
    EvidenceKind::Retransmit,
    EvidenceKind::Unconfirmed,
];

#[test]
fn reads_the_lines_that_it_writes() {
    let record = Record::new(&rejected(), &origin(), epoch());
    assert_eq!(tracer_api::read_line(&record.to_line()).unwrap(), Line::Record(Box::new(record)));

    let loss = Loss { events: 3, records: 1 };
    let line = loss.to_line("2026-11-23T10:00:00Z".parse().unwrap(), &"n1".into());
    assert_eq!(tracer_api::read_line(&line).unwrap(), Line::Lost(loss));
}

#[test]
fn ignores_new_fields_and_detects_other_versions() {
    let record = Record::new(&rejected(), &origin(), epoch());
    let mut value: Value = serde_json::from_str(&record.to_line()).unwrap();
    value["invented_later"] = json!({"a": [1]});
    value["client"]["zone"] = json!("eu-1a");
    value["evidence"][0]["kind"] = json!("a-kind-of-tomorrow");
    let Ok(Line::Record(read)) = tracer_api::read_line(&value.to_string()) else {
        panic!("a record with new fields is refused")
    };
    assert_eq!(read.evidence[0].kind, "a-kind-of-tomorrow");

    value["version"] = json!("v2");
    assert!(
        matches!(tracer_api::read_line(&value.to_string()), Err(tracer_api::InvalidLine::Version(version)) if version == "v2")
    );
    for garbage in ["", "{", "null", "[]", "{}", "flow", r#"{"version":"v1"}"#, "\u{0}\u{1}"] {
        assert!(matches!(tracer_api::read_line(garbage), Err(tracer_api::InvalidLine::Json(_))), "{garbage:?}");
    }
}

#[test]
fn reads_older_records_without_newer_fields() {
    let record = Record::new(&rejected(), &origin(), epoch());
    let mut value: Value = serde_json::from_str(&record.to_line()).unwrap();
    for later in ["ended_at", "symptom"] {
        value.as_object_mut().unwrap().remove(later).unwrap();
    }
    let Ok(Line::Record(read)) = tracer_api::read_line(&value.to_string()) else {
        panic!("an older record is refused")
    };
    assert_eq!(*read, Record { ended_at: None, symptom: None, ..record });
}

#[test]
fn a_symptom_has_its_own_explanation_and_remedy() {
    let json = to_json(&FlowRecord { symptom: Some(Symptom::AnswerNotHttp), ..rejected() })["symptom"].clone();
    assert!(json["explanation"].as_str().unwrap().contains("answer was not valid HTTP"), "{json}");
    assert!(json["remedy"].as_str().unwrap().ends_with('.'), "{json}");
}

#[test]
fn ids_differ_between_flows_and_after_a_restart() {
    let id = |record: &FlowRecord, origin: &tracer_api::Origin| Record::new(record, origin, epoch()).id;
    let one = rejected();
    let mut two = rejected();
    two.id = tracer_engine::record::FlowId(43);
    let mut restarted = (*origin()).clone();
    restarted.started = "2026-11-23T09:00:00.001Z".parse().unwrap();
    let ids = [id(&one, &origin()), id(&two, &origin()), id(&one, &restarted)];
    assert!(ids[0] != ids[1] && ids[0] != ids[2], "{ids:?}");
    assert_eq!(id(&one, &origin()), ids[0]);
}

#[test]
fn writes_ipv6_endpoints_with_brackets() {
    let mut record = rejected();
    record.legs[0].server = tracer_istio::net::Endpoint::new("fd00::7".parse().unwrap(), 9300);
    record.client.ip = ip(9);
    assert_eq!(to_json(&record)["legs"][0]["server"], "[fd00::7]:9300");
}

#[test]
fn documents_every_field_of_a_record() {
    let page = include_str!("../../../../docs/json.md");
    let value = serde_json::to_value(Record::new(&rejected(), &origin(), epoch())).unwrap();
    for part in [&value, &value["client"], &value["server"]] {
        for field in
            part.as_object().unwrap().keys().filter(|field| !field.ends_with("_unknown") || *field == "pod_unknown")
        {
            assert!(page.contains(&format!("| `{field}` |")), "docs/json.md lacks {field}");
        }
    }
}
