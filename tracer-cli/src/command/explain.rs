//! `mesh-tracer explain`: shows the steps and the verdict of a call, and how to repair it.
//!
//! The user can describe a possible call, or name an observed flow. For a possible call, the command computes the
//! verdict from the facts alone. For an observed flow, it asks the daemon that reported the flow, or reads
//! the flow's record from a journal.

mod answer_text;
mod named_calls;
mod outside_calls;
mod question;
mod spread;
mod tokens;

pub use named_calls::NamedCalls;
pub(super) use named_calls::find_cut_dns;
pub use question::CallQuestion;

use super::AnswerFormat;
use super::ClassGuard;
use super::batch::{QuestionReader, error_line};
use super::facts::{ClusterSnapshot, NOW, add_assumptions, drop_assumed_changes};
use crate::client;
use crate::names::NameScope;
use crate::records::{RecordSource, RecordStream, StreamItem};
use anyhow::anyhow;
use spread::VerdictSpread;
use std::io::{self, BufWriter, Read, Write};
use tracer_api::{
    Backlog, BatchError, BatchQuestion, ClusterFlags, Coverage, ExplainAnswer, Gap, GuardStatus, Line, ObserveRequest,
    Record,
};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::explain::{Explanation, explain, find_likely_bytes};
use tracer_istio::fix::{RejectedCall, find_fix};
use tracer_istio::gap::GapKind;
use tracer_istio::net::Name;
use tracer_istio::net::OUTSIDE_CLIENT;
use tracer_istio::verdict::naming::undetermined;
use tracer_istio::verdict::{Class, Verdict};
use tracer_istio::walk::outcome::Caveat;
use tracer_istio::walk::walk;
use tracer_program::exit::{CommandError, keep_result};
use tracer_why::records::{SourceLine, SourceState, TimeRange};

/// The largest number of the calls of one question for which the fix is simulated.
const MAX_FIXED_CALLS: usize = 8;
/// The largest number of remarks in a line of text that answers a question of a batch.
const MAX_BATCH_REMARKS: usize = 2;

/// Answers questions about calls from the facts of a cluster.
#[derive(Debug)]
pub struct Explainer {
    facts: ClusterSnapshot,
    scope: NameScope,
    cluster: ClusterFlags,
}

/// The answer for the worst call of a question, and how the other calls differ.
struct SpreadAnswer {
    answer: ExplainAnswer,
    coverage: Coverage,
    /// The verdicts of the other calls, and the note that describes them.
    others: Option<(Vec<Verdict>, String)>,
}

/// Explains one possible call. The guard fails for its class or for a gap.
pub fn explain_call(
    explainer: &mut Explainer,
    question: &CallQuestion,
    format: AnswerFormat,
    guard: &ClassGuard,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let mut spread = explainer.answer_all(question).map_err(|error| CommandError::input(anyhow!(error)))?;
    explainer.facts.warnings.remove_shown(&spread.answer.gaps);
    keep_result(spread.judge(guard), write_answer(&spread.answer, format, out).and_then(|()| out.flush()))
}

/// Explains the observed flow with this id. The guard fails for its class or for a gap.
pub async fn explain_flow(
    source: &RecordSource,
    id: &str,
    format: AnswerFormat,
    guard: &ClassGuard,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let (mut state, mut afterwards) = (SourceState::default(), TimeRange::ALL);
    let mut answer = match source.daemons().await? {
        None => {
            let records = read_records(source, id, &mut state).await?;
            afterwards.since = records.first().map_or(afterwards.since, |first| first.time);
            explain_records(records).ok_or_else(|| {
                CommandError::input(anyhow!("cannot find flow {id} in the journal; `observe -o json` shows all ids"))
            })?
        }
        Some(daemons) => match daemons.explain_flow(id).await {
            // The flow may have left the daemon's backlog, and still be in its journal.
            Err(error) if client::is_refusal(&error) => explain_records(daemons.find_records(id).await).ok_or(error)?,
            answer => answer?,
        },
    };
    answer.commands = answer.plan.commands(&source.cluster_flags());
    let mut spread = SpreadAnswer { coverage: answer.coverage(), answer, others: None };
    spread.coverage.extend(state.find_losses().chain(state.find_outages(afterwards)));
    keep_result(spread.judge(guard), write_answer(&spread.answer, format, out).and_then(|()| out.flush()))
}

/// Returns the records with this id from a recording. `state` gets what is missing after the first of them, because a
/// later record can revise the verdict.
async fn read_records(source: &RecordSource, id: &str, state: &mut SourceState) -> Result<Vec<Record>, CommandError> {
    let request = ObserveRequest { backlog: Backlog::All, since: source.default_since(), ..ObserveRequest::default() };
    let mut stream = RecordStream::open(source, request).await?;
    let mut records: Vec<Record> = Vec::new();
    loop {
        match stream.next().await? {
            StreamItem::Line(SourceLine { parsed: Ok(Line::Record(record)), .. }) => {
                if record.id == id {
                    state.lost.events = state.lost.events.max(record.events_lost);
                    records.push(*record);
                }
            }
            StreamItem::Line(line) => {
                if let Some(first) = records.first() {
                    state.count_missing(&line, TimeRange { since: first.time, ..TimeRange::ALL });
                }
            }
            StreamItem::Status(_) | StreamItem::BacklogEnd => {}
            StreamItem::End(_) => return Ok(records),
        }
    }
}

/// Explains the newest failure among the records of one flow, or else its newest record.
fn explain_records(records: Vec<Record>) -> Option<ExplainAnswer> {
    records.into_iter().max_by_key(|record| (record.is_failure(), record.time)).map(ExplainAnswer::for_record)
}

/// Answers the lines of `questions` in their order.
///
/// An invalid line gets an error as its answer. The command still answers the other lines, but fails at the end.
pub fn explain_batch(
    explainer: &mut Explainer,
    questions: impl Read,
    format: AnswerFormat,
    guard: &ClassGuard,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let mut questions = QuestionReader::new(questions);
    let mut out = BufWriter::new(out);
    let (mut answered, mut status) = (0, None);
    while let Some(question) = questions.next() {
        let written = match question?.and_then(|question| answer_question(explainer, question)) {
            Ok(mut line) => {
                answered += 1;
                let own = line.judge(guard);
                status = Some(status.map_or(own, |all| own.and(all)));
                explainer.facts.warnings.remove_shown(line.batch_gaps(format));
                match format {
                    AnswerFormat::Json => write_answer(&line.answer, format, &mut out),
                    AnswerFormat::Text => out.write_all(hide_placeholders(&line.batch_line()).as_bytes()),
                }
            }
            Err(error) => {
                questions.count_invalid();
                match format {
                    AnswerFormat::Json => out.write_all(error.to_line().as_bytes()),
                    AnswerFormat::Text => out.write_all(error_line(&error).as_bytes()),
                }
            }
        };
        let written = written.and_then(|()| if questions.is_drained() { out.flush() } else { Ok(()) });
        match written.map_err(CommandError::output) {
            // The remaining questions could still fail a guard, and only a guard needs their answers.
            Err(CommandError::ClosedPipe) if guard.fail_on.is_empty() || status == Some(GuardStatus::FAILED) => break,
            Ok(()) | Err(CommandError::ClosedPipe) => {}
            Err(error) => return Err(error),
        }
    }
    let written = out.flush();
    questions.finish(answered)?;
    let status = status.unwrap_or_else(|| {
        let gap = Gap::new(GapKind::NoEvidence, "the batch has no question");
        tracing::warn!("{gap}");
        guard.judge(&Coverage::new(Some(gap)), [])
    });
    keep_result(status, written)
}

fn answer_question(explainer: &mut Explainer, question: BatchQuestion) -> Result<SpreadAnswer, BatchError> {
    let id = question.id.clone();
    match explainer.answer_all(&CallQuestion::from(question)) {
        Ok(spread) => Ok(SpreadAnswer { answer: ExplainAnswer { id, ..spread.answer }, ..spread }),
        Err(error) => Err(BatchError { id, error }),
    }
}

fn write_answer(answer: &ExplainAnswer, format: AnswerFormat, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    match format {
        AnswerFormat::Json => out.write_all(answer.to_line().as_bytes()),
        AnswerFormat::Text => out.write_all(hide_placeholders(&answer_text::full_text(answer)).as_bytes()),
    }
}

impl SpreadAnswer {
    /// Returns the answer for a name that no simulated gateway serves. Its gaps say what is known about the name.
    fn without_gateway(explanation: &Explanation, coverage: Coverage) -> Self {
        let verdict = undetermined(std::iter::empty());
        let explanation =
            Explanation { verdict, ended_at: None, steps: Vec::new(), outcomes: Vec::new(), ..explanation.clone() };
        let mut answer = ExplainAnswer::new(&explanation);
        answer.conclude(&coverage);
        answer.from.ip.take_if(|ip| *ip == OUTSIDE_CLIENT);
        "No gateway or pod that mesh-tracer simulates serves this host, so the call's way is unknown."
            .clone_into(&mut answer.explanation);
        answer.remedy = answer.gaps.first().map_or_default(|gap| format!("Close the gap: {}.", gap.remedy));
        Self { answer, coverage, others: None }
    }

    /// Returns the status of the guard. If an open outcome fails it, the answer gets a gap.
    fn judge(&mut self, guard: &ClassGuard) -> GuardStatus {
        let Self { answer, coverage, others } = self;
        let others = others.iter().flat_map(|(verdicts, _)| verdicts);
        let classes: Vec<&str> = others.clone().map(|verdict| verdict.class.code()).chain([&*answer.class]).collect();
        let candidates =
            others.flat_map(|verdict| &verdict.candidates).map(|own| (own.reason.class().code(), own.reason.code()));
        let mut candidates = candidates.chain(answer.candidates.iter().map(|own| (&*own.class, &*own.reason)));
        let is_undetermined = classes.contains(&Class::Undetermined.code());
        let open = match candidates.find(|(class, _)| guard.fails_on(class)) {
            _ if !is_undetermined || classes.iter().any(|class| guard.fails_on(class)) => None,
            Some((class, reason)) => Some(format!("the call may be {class} ({reason})")),
            None => {
                (answer.candidates.len() < 2 && !guard.fail_on.is_empty()).then(|| "the call has no verdict".to_owned())
            }
        };
        coverage.extend(open.map(|says| Gap::new(GapKind::OpenOutcome, says)));
        let status = guard.judge(coverage, classes);
        answer.conclude(coverage);
        status
    }

    /// Returns the gaps that the answer shows in a batch.
    fn batch_gaps(&self, format: AnswerFormat) -> impl Iterator<Item = &Gap> {
        self.answer.gaps.iter().take(match format {
            AnswerFormat::Json => usize::MAX,
            AnswerFormat::Text => MAX_BATCH_REMARKS - usize::from(self.others.is_some()),
        })
    }

    fn batch_line(&self) -> String {
        let line = answer_text::batch_line(&self.answer);
        let remarks = self
            .others
            .iter()
            .map(|(_, note)| note.clone())
            .chain(self.batch_gaps(AnswerFormat::Text).map(ToString::to_string));
        let remarks: Vec<_> = remarks.map(|remark| format!("  [{remark}]")).collect();
        format!("{}{}\n", line.trim_end(), remarks.concat())
    }
}

impl Explainer {
    pub fn new(facts: ClusterSnapshot) -> Self {
        Self::with_scope(facts, NameScope::default(), ClusterFlags::default())
    }

    pub fn with_scope(facts: ClusterSnapshot, scope: NameScope, cluster: ClusterFlags) -> Self {
        Self { scope: NameScope { missing_pod_hint: facts.missing_pod_hint, ..scope }, facts, cluster }
    }

    /// Answers one question. The error describes what is wrong with the question, and what to do.
    ///
    /// If the question stands for several calls, the answer is that of the worst call, with a note about the others.
    pub fn answer(&mut self, question: &CallQuestion) -> Result<ExplainAnswer, String> {
        self.answer_all(question).map(|spread| spread.answer)
    }

    fn answer_all(&mut self, question: &CallQuestion) -> Result<SpreadAnswer, String> {
        let ClusterSnapshot { index, left_out, input_gaps, missing_pod_hint, assumed, warnings: _ } = &mut self.facts;
        let NamedCalls { mut calls, mut notes, dials_name, gaps, is_unserved } =
            question.to_calls(index, &self.scope)?;
        if let Some((declared, note)) = question.with_declared_protocol(index, &calls[0]) {
            calls = declared.to_calls(index, &self.scope)?.calls;
            notes.push(note);
        }
        let spread = VerdictSpread::new(index, &calls);
        let worst = spread.as_ref().map_or_else(|| vec![&calls[0]], |spread| spread.worst_calls().to_vec());
        let explanation = explain(index, worst[0], NOW).map_err(|unknown| format!("{unknown}; {missing_pod_hint}"))?;
        let mut coverage = Coverage::new(None);
        coverage.extend(gaps);
        if is_unserved {
            return Ok(SpreadAnswer::without_gateway(&explanation, coverage));
        }
        let difference = spread.as_ref().map(|spread| spread.describe(index));
        difference.iter().chain(&notes).for_each(|note| coverage.add_note(GapKind::Facts, note));
        explanation.caveats.iter().for_each(|caveat| coverage.add_caveat(caveat));
        let others = calls.iter().filter(|call| *call != worst[0]).flat_map(|call| walk(index, call, NOW));
        let gaps = others.flat_map(|outcome| outcome.caveats).filter(Caveat::can_hide_failure);
        gaps.for_each(|caveat| coverage.add_caveat(&caveat));
        let fixed = worst.iter().take(MAX_FIXED_CALLS);
        let rejected: Vec<_> = fixed.filter_map(|call| RejectedCall::new(call, &explanation.verdict, NOW)).collect();
        let fix = drop_assumed_changes(assumed, find_fix(index, rejected.as_slice()));
        let mut answer = ExplainAnswer::new(&explanation).with_fix(&fix);
        // The remedy of a rejected call mentions DNS already.
        let is_unresolved = dials_name && explanation.verdict.class != Class::Rejected;
        if let Some(cut) = is_unresolved.then(|| find_cut_dns(index, calls.iter())).flatten() {
            let remedy = format!("admit {} to port {} of the cluster's DNS: {}", cut.pod, cut.port, cut.policies);
            let says = "this call fails before it connects, because the client cannot resolve the name";
            coverage.add(Gap::new(GapKind::Lifeline, says).with_remedy(remedy));
        }
        add_assumptions(assumed, &mut answer, &mut coverage);
        coverage.extend(left_out.iter().map(|object| Gap::new(GapKind::Facts, format!("not considered: {object}"))));
        let namespaces = [&answer.from.namespace, &answer.to.server.namespace].into_iter().flatten().map(Name::as_str);
        let passages = explanation.outcomes.iter().flat_map(|outcome| &outcome.gateways);
        let namespaces = namespaces.chain(passages.flat_map(|(passage, hop)| {
            let objects =
                passage.server.iter().chain(passage.route.iter().map(|route| &route.object)).map(|own| &own.key);
            let backends = hop.iter().flat_map(|hop| &hop.to).filter_map(|(_, pod)| pod.as_ref());
            objects.chain(backends).chain([&passage.pod]).map(|key| key.namespace.as_str())
        }));
        let service = answer.to.server.service.as_deref().and_then(|service| Some(service.split_once('/')?.0));
        coverage.extend(input_gaps.bearing_on(index, &namespaces.chain(service).collect::<Vec<_>>()));
        answer.conclude(&coverage);
        answer.commands = answer.plan.commands(&self.cluster);
        let has_gateway = answer.all_gateways().next().is_some();
        answer.ignored = question.ignored_fields(has_gateway);
        answer.from.ip.take_if(|ip| *ip == OUTSIDE_CLIENT);
        let others = spread.map(|spread| spread.other_verdicts()).filter(|others| !others.is_empty()).zip(difference);
        let is_open = !answer.candidates.is_empty() || answer.cause.is_some();
        if let Some(likely) = find_likely_bytes(index, worst[0], NOW).filter(|_| is_open) {
            let case = self.answer(&CallQuestion { send: Some(likely.send.to_owned()), ..question.clone() })?;
            answer = answer.with_likely(likely, case);
        }
        Ok(SpreadAnswer { answer, coverage, others })
    }
}
