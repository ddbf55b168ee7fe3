//! Searches tapes for the subject's records, and their facts for its pods and its path.

use crate::records::{StreamEnd, open_tapes};
use jiff::{SignedDuration, Timestamp};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use tracer_api::{Line, PathSurvey, PodPlaces, Record, SearchTexts, SurveyQuery};
use tracer_istio::mesh::facts::Kind;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Ktime;
use tracer_program::exit::CommandError;
use tracer_recording::answers::locate_pods;
use tracer_recording::record_cache::RecordCache;
use tracer_recording::replay::{PlayedTape, ReplayItem};
use tracer_recording::survey::survey_path;
use tracer_why::records::{SourceLine, TimeRange};
use tracer_why::reports::{SearchResult, Subject};

/// The largest size of the records, and the largest number of tapes, that are kept for the next search.
const MAX_KEPT_BYTES: usize = 64 << 20;
const MAX_KEPT_TAPES: usize = 8;
/// The facts of a tape that ends this long before another one with the same gateway predict nothing.
const MAX_AGE_OF_FACTS: SignedDuration = SignedDuration::from_mins(5);

/// Tapes that are searched several times. Small ones are replayed only once.
#[derive(Debug)]
pub(super) struct SearchedTapes<'s> {
    paths: &'s [PathBuf],
    kept: RefCell<Option<Vec<TapeItem>>>,
}

#[derive(Debug)]
enum TapeItem {
    Line(String),
    End(Arc<PlayedTape>, Box<Index>, Ktime),
}

impl<'s> SearchedTapes<'s> {
    pub(super) fn new(paths: &'s [PathBuf]) -> Self {
        Self { paths, kept: RefCell::default() }
    }

    fn play(&self, mut visit: impl FnMut(&mut TapeItem) -> ControlFlow<()>) -> Result<(), CommandError> {
        if let Some(items) = self.kept.borrow_mut().as_mut() {
            let _ = items.iter_mut().try_for_each(visit);
            return Ok(());
        }
        let (mut kept, mut bytes, mut tapes) = (Some(Vec::new()), 0, 0);
        for item in open_tapes(self.paths)? {
            let mut item = match item {
                ReplayItem::Record(record) => TapeItem::Line(record.line().trim_end().to_owned()),
                ReplayItem::End(tape, facts, as_of) => TapeItem::End(tape.into(), facts, as_of),
            };
            if visit(&mut item).is_break() {
                return Ok(());
            }
            match &item {
                TapeItem::Line(text) => bytes += text.len(),
                TapeItem::End(..) => tapes += 1,
            }
            kept.take_if(|_| bytes > MAX_KEPT_BYTES || tapes > MAX_KEPT_TAPES);
            if let Some(kept) = &mut kept {
                kept.push(item);
            }
        }
        self.kept.replace(kept);
        Ok(())
    }

    /// Returns the time from the start of the first tape to the end of the last one.
    pub(super) fn find_span(&self) -> Result<Option<TimeRange>, CommandError> {
        let mut spans = Vec::new();
        self.play(|item| {
            if let TapeItem::End(tape, ..) = item {
                spans.extend(tape.span.map(|(since, until)| TimeRange { since, until }));
            }
            ControlFlow::Continue(())
        })?;
        Ok(spans.into_iter().reduce(TimeRange::join))
    }

    /// Returns the flows and failures of the subject, and the places of its pods at the end of the tapes.
    pub(super) fn search(&self, subject: &Subject, range: TimeRange) -> Result<SearchResult, CommandError> {
        let (mut result, mut tapes, names) = (SearchResult::default(), Vec::new(), subject.to_queries());
        let (mut places, mut nodes) = (None::<PodPlaces>, BTreeSet::new());
        let mut cache = RecordCache::default();
        self.play(|item| {
            match item {
                TapeItem::Line(text) => {
                    let add = |record: &Record, shape| {
                        result.state.pass_record(record, range);
                        result.add_record(record, Some(shape), subject, range);
                    };
                    if cache.read(text.as_bytes(), add).is_none() {
                        let line = SourceLine::new(text.clone());
                        result.state.count_missing(&line, range);
                        result.add_line(&line, subject, range);
                    }
                }
                TapeItem::End(tape, facts, _) => {
                    // The facts of another time show neither that a pod existed, nor where it ran.
                    if range.has_part_of(tape) {
                        let (own, places) = (locate_pods(facts, &names), places.get_or_insert_default());
                        places.namespaces.extend(own.namespaces);
                        places.nodes.extend(own.nodes);
                        places.client_nodes.extend(own.client_nodes);
                        places.has_services |= own.has_services;
                        places.selected_workloads.extend(own.selected_workloads);
                        places.tls_gateways.extend(own.tls_gateways);
                        nodes.extend(facts.keys(Kind::Node));
                    }
                    tapes.push(Arc::clone(tape));
                }
            }
            ControlFlow::Continue(())
        })?;
        result.state.add_end(&StreamEnd::Tapes(tapes));
        (result.places, result.tape_nodes) = (places.filter(|_| !names.is_empty()), Some(nodes.len() as u64));
        Ok(result)
    }

    /// Passes the records with these texts to `visit`, until it breaks or an error occurs.
    pub(super) fn visit_records(&self, texts: &SearchTexts, mut visit: impl FnMut(&Record) -> ControlFlow<()>) {
        drop(self.play(|item| match item {
            TapeItem::Line(text) if texts.may_match(text) => match tracer_api::read_line(text) {
                Ok(Line::Record(record)) => visit(&record),
                _ => ControlFlow::Continue(()),
            },
            _ => ControlFlow::Continue(()),
        }));
    }

    /// Returns what the facts at the end of each node's newest tape show, with the changes of all tapes.
    pub(super) fn survey(&self, query: &SurveyQuery) -> Option<PathSurvey> {
        let (mut all, mut newest) = (PathSurvey::default(), BTreeMap::new());
        let played = self.play(|item| {
            if let TapeItem::End(tape, facts, as_of) = item {
                let ((log, epoch), end) = (&tape.changes, tape.span.map(|(_, end)| end));
                let mut survey = survey_path(facts, (log, *epoch), query, *as_of);
                all.merge(PathSurvey { changes: std::mem::take(&mut survey.changes), ..PathSurvey::default() });
                if newest.get(&tape.header.node).is_none_or(|known: &TapeSurvey| known.end < end) {
                    let pods = facts.gateway_pods().filter(|_| !facts.lacks_gateway_routes());
                    let gateways = pods.map(|pod| format!("{}/{}", pod.key.namespace, pod.workload.name)).collect();
                    newest.insert(tape.header.node.clone(), TapeSurvey { end, gateways, survey });
                }
            }
            ControlFlow::Continue(())
        });
        all.merge(merge_by_age(newest.into_values().collect()));
        played.ok().map(|()| all)
    }
}

struct TapeSurvey {
    end: Option<Timestamp>,
    /// The gateways whose routes the tape knows, as `namespace/workload`.
    gateways: BTreeSet<String>,
    survey: PathSurvey,
}

/// A gateway's faults come from the last tapes that know its routes.
fn merge_by_age(mut surveys: Vec<TapeSurvey>) -> PathSurvey {
    surveys.sort_by_key(|tape| std::cmp::Reverse(tape.end));
    let (mut all, mut last_ends) = (PathSurvey::default(), BTreeMap::new());
    for TapeSurvey { end, gateways, mut survey } in surveys {
        for gateway in gateways {
            last_ends.entry(gateway).or_insert(end);
        }
        for route in &mut survey.routes {
            let last_end = last_ends.get(&route.gateway.full_name()).copied().flatten();
            route.fault.take_if(|_| end < last_end.and_then(|last| last.checked_sub(MAX_AGE_OF_FACTS).ok()));
        }
        all.merge(survey);
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_api::{Fix, GatewayVisit, HostRoute, PathObject, RouteFault};

    fn survey(end: i64, gateway: &str, has_route: bool) -> TapeSurvey {
        let fault = RouteFault {
            reason: "no-healthy-upstream".into(),
            cause: None,
            ended_at: None,
            explanation: String::new(),
            remedy: String::new(),
            fix: Fix::default(),
        };
        let route = HostRoute {
            url: "https://shop.example/".into(),
            gateway: GatewayVisit { workload: gateway.into(), ..GatewayVisit::default() },
            object: PathObject { kind: "HTTPRoute".into(), namespace: "shop".into(), name: "shop".into() },
            clusters: Vec::new(),
            any_host: false,
            fault: Some(fault.into()),
        };
        let gateways = [route.gateway.full_name()].into();
        let survey = PathSurvey { routes: Vec::from_iter(has_route.then_some(route)), ..PathSurvey::default() };
        TapeSurvey { end: Timestamp::from_second(end).ok(), gateways, survey }
    }

    #[test]
    fn only_a_much_later_tape_of_the_same_gateway_outdates_a_fault() {
        for (end, gateway, has_fault) in [(7200, "edge", false), (100, "edge", true), (7200, "other", true)] {
            let merged = merge_by_age(vec![survey(0, "edge", true), survey(end, gateway, false)]);
            assert_eq!(merged.routes.iter().any(|route| route.fault.is_some()), has_fault, "{end} {gateway}");
        }
    }
}
