//! Finds the gaps of an answer of `why` that concern its subject. `SourceState` finds those of the source.

use crate::guard::ClassGuard;
use crate::phrases::count;
use crate::records::{RecordOrigin, SourceKind, TimeQuestion, find_complete_since, list_nodes};
use crate::reports::flows::SearchResult;
use crate::reports::subject::{ALL_PODS, Subject};
use crate::reports::tries::ClientWatch;
use jiff::Timestamp;
use tracer_api::{Coverage, Gap, Limitation, PodPlaces, ProblemState, WhyAnswer, Witness, WitnessNote};
use tracer_istio::gap::GapKind;
use tracer_istio::net::Name;
use tracer_istio::verdict::Class;

pub(super) fn find_coverage(
    result: &SearchResult,
    answer: &WhyAnswer,
    source: &dyn RecordOrigin,
    mut question: TimeQuestion,
    is_site: bool,
) -> Coverage {
    let state = &result.state;
    let has_records = answer.flows > 0 || answer.hidden_requests > 0 || !answer.troubles.is_empty();
    let exists = is_site || result.places.as_ref().is_some_and(|places| !places.namespaces.is_empty());
    // The subject is not idle if its flows wait in a fold.
    let folding = state.check_folds(source, &question).into_iter().map(|(_, gap)| gap).next();
    let lack = (!has_records && !exists)
        .then(|| folding.unwrap_or_else(|| describe_lack(answer, result.places.as_ref(), source)));
    let mut coverage = Coverage::new(state.find_lack(source).or(lack));
    if answer.application_flows == 0 && answer.problems().next().is_none() && !answer.more_flows {
        let others = if answer.flows > 0 { ", but for health checks, scrapes or the control plane's" } else { "" };
        let says =
            format!("no connection was opened{others}; an older connection gets a record only if a request fails");
        coverage.add_note(GapKind::NeverSeen, says);
        // Silence proves something only if a daemon has watched for the whole time.
        question.is_since_given |= !source.is_recording();
    }
    let mut seen = answer.troubles.iter().filter(|own| !own.is_only_predicted());
    let is_failing = seen.any(|own| own.state == ProblemState::Failing && own.class == Class::Rejected.code());
    state.cover(source, &question, is_failing, &mut coverage);
    check_nodes(result, source, &mut coverage);
    for gap in result.unread_lookups.find_gaps(state, source, question.range) {
        coverage.add_if(!is_failing, gap);
    }
    if result.unnamed_problems > 0 {
        let records = count(result.unnamed_problems, "record");
        let says = format!("{records} of a problem may be about {}, because a pod was not known", answer.subject);
        coverage.add(Gap::new(GapKind::Facts, says).with_remedy("ask without a name"));
    }
    if result.flow_losses > 0 && state.lost.events == 0 {
        let says = format!("kernel events were lost during {}", count(result.flow_losses, "flow"));
        coverage.add(Gap::new(GapKind::EventsLost, says));
    }
    coverage.extend(result.gaps.find_gaps());
    result.assumptions.iter().for_each(|assumption| coverage.add_note(GapKind::MeshConfig, assumption));
    coverage
}

/// Returns how far the silence of a client's node shows that no request failed there.
pub(super) fn watch_clients<'s>(
    result: &'s SearchResult,
    subject: &'s Subject,
    source: &dyn RecordOrigin,
    question: TimeQuestion,
    now: Timestamp,
) -> ClientWatch<'s> {
    ClientWatch {
        subject,
        sampled: result.state.shed.failing(),
        complete_since: find_complete_since(&result.state, &result.gaps, source, &question)
            .filter(|_| result.flow_losses == 0),
        has_all_nodes: result.state.has_all_nodes(result.tape_nodes),
        asked_since: question.range.since,
        watched_since: result.state.reach(source, question.range).unwrap_or(question.range).since,
        now,
    }
}

/// Returns a gap if the guard would pass undetermined flows that may have a class for which it fails.
pub(super) fn find_open_outcome(answer: &WhyAnswer, guard: &ClassGuard) -> Option<Gap> {
    let mut open = answer
        .troubles
        .iter()
        .filter(|problem| problem.class == Class::Undetermined.code() && !problem.is_proxy_fault());
    let is_failed = answer.troubles.iter().any(|problem| guard.fails_on(&problem.class));
    open.find_map(|own| guard.find_open_outcome(own.reason.as_deref(), &own.candidates, own.symptom.is_some()))
        .filter(|_| !is_failed)
}

/// Returns the gap of a failed question for the subject's pods. Its answer shows the workloads behind a Service, the nodes
/// that must be read, and the gateways that end TLS.
pub(super) fn describe_unlocated(error: &str) -> Gap {
    Gap::new(GapKind::Facts, format!("cannot find the subject's pods: {error}")).with_remedy("ask again")
}

pub(super) fn describe_lapse(error: &str) -> Gap {
    Gap::new(GapKind::Node, format!("cannot follow the whole path: {error}")).with_remedy("ask again")
}

pub(super) fn describe_old_daemon() -> WitnessNote {
    let says = "a daemon is too old to predict routes and to name changes; upgrade the DaemonSet".to_owned();
    WitnessNote { witness: Witness::Prediction, heard: false, says }
}

/// Returns the failures that the probes cannot see.
pub(super) fn blind_spots(reads_dns: bool) -> Vec<Limitation> {
    let dns = if reads_dns { "encrypted DNS, and look-ups of other records than addresses" } else { "DNS look-ups" };
    let limitation = |kind: GapKind, says: &str| Limitation { code: kind.code().into(), says: says.to_owned() };
    // Every daemon that reads DNS also follows HPACK's table.
    let older = "with a daemon of an older release: repeated gRPC statuses, hangs and cut answers";
    let always = [
        (GapKind::ApplicationTls, "answers inside the application's own TLS, or in other protocols than HTTP"),
        (GapKind::DnsLookups, dns),
    ];
    let all = always.into_iter().chain((!reads_dns).then_some((GapKind::GrpcStatus, older)));
    all.map(|(kind, says)| limitation(kind, says)).collect()
}

/// Returns the gap of a subject that has no record, and no pod that facts confirm. `places` is `None` without facts.
fn describe_lack(answer: &WhyAnswer, places: Option<&PodPlaces>, source: &dyn RecordOrigin) -> Gap {
    let subject = &answer.subject;
    let elsewhere = match source.kind() {
        SourceKind::AllNodes | SourceKind::Store => "",
        SourceKind::Socket => ", or ask all nodes with -A",
        SourceKind::Journal | SourceKind::Tape => ", or add the recording of its node",
    };
    let check_name = format!("check the name and the kind with `mesh-tracer observe`{elsewhere}");
    match places {
        _ if subject == ALL_PODS || !answer.earlier.is_empty() => {
            Gap::new(GapKind::NeverSeen, "no connection was seen in this time range")
        }
        Some(PodPlaces { has_services: true, .. }) => {
            Gap::new(GapKind::NeverSeen, format!("{subject} has no record, and its Service selects no running pod"))
                .with_remedy("check the Service's selector and its pods")
        }
        Some(_) => Gap::new(GapKind::UnknownName, format!("{subject} matches no record and no running pod"))
            .with_remedy(check_name),
        None if !answer.similar_names.is_empty() => {
            Gap::new(GapKind::UnknownName, format!("{subject} matches no record")).with_remedy(check_name)
        }
        None => Gap::new(GapKind::NeverSeen, format!("{subject} has no record: it is idle, or it has another name"))
            .with_remedy(check_name),
    }
}

/// Checks for nodes that were not read. A call that fails on its client's node has a record only there.
fn check_nodes(result: &SearchResult, source: &dyn RecordOrigin, coverage: &mut Coverage) {
    let read = result.state.nodes();
    let remedy = match source.kind() {
        SourceKind::Store => return,
        SourceKind::Socket => "ask all nodes with -A",
        SourceKind::AllNodes => "run a daemon there",
        SourceKind::Journal | SourceKind::Tape => "add the recordings of the other nodes",
    };
    let gap = |says: String| Gap::new(GapKind::Node, says).with_remedy(remedy);
    let places = result.places.iter().flat_map(|places| places.nodes.union(&places.client_nodes));
    let missing: Vec<&str> = places.map(Name::as_str).filter(|node| !read.contains(node)).collect();
    if matches!(source.kind(), SourceKind::AllNodes) && (missing.is_empty() || !result.state.missing_nodes.is_empty()) {
        return;
    }
    let lacks_nodes = result.count_cluster_nodes().map(|nodes| nodes > read.len() as u64);
    if !missing.is_empty() {
        coverage.add(gap(format!(
            "the records of {} are missing, where the subject or its likely clients run",
            list_nodes(&missing)
        )));
    } else if let Some(unseen) = result.state.find_unseen_peer().filter(|_| lacks_nodes != Some(false)) {
        coverage.add(unseen.with_remedy(remedy));
    } else if lacks_nodes == Some(true) {
        // An older daemon cannot tell where the subject runs.
        let is_unknown = result.places.is_none() && !source.is_recording();
        coverage.add_if(is_unknown, gap("the cluster has further nodes, which were not read".to_owned()));
    }
}
