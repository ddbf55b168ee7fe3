//! `mesh-tracer explain`: shows the steps and the verdict of a call, and how to repair it.
//!
//! The user can describe a possible call, or name an observed flow. For a possible call, the command computes the
//! verdict from the facts alone. For an observed flow, it asks the daemon that reported the flow, or reads
//! the flow's record from a journal.

mod answer_text;
mod named_calls;
mod question;
mod spread;
mod tokens;

pub use named_calls::NamedCalls;
pub(super) use named_calls::find_cut_dns;
pub use question::CallQuestion;

use super::AnswerFormat;
use super::batch::{QuestionReader, error_line};
use super::facts::{ClusterSnapshot, NOW, add_assumptions, drop_assumed_changes};
use crate::client;
use crate::names::{NameScope, OUTSIDE_ADDRESS};
use crate::records::{RecordSource, RecordStream, StreamItem};
use anyhow::anyhow;
use spread::VerdictSpread;
use std::io::{self, BufWriter, Read, Write};
use tracer_api::{Backlog, BatchError, BatchQuestion, ClusterFlags, ExplainAnswer, Line, ObserveRequest, Record};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::explain::{explain, find_likely_bytes};
use tracer_istio::fix::{RejectedCall, find_fix};
use tracer_istio::verdict::Class;
use tracer_program::exit::{CommandAnswer, CommandError};

/// The largest number of the calls of one question for which the fix is simulated.
const MAX_FIXED_CALLS: usize = 8;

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
    /// The classes of the calls with another verdict. The first caveat of `answer` describes them.
    other_classes: Vec<Class>,
}

/// Explains one possible call. Returns `No` if its class is in `fail_on`.
pub fn explain_call(
    explainer: &mut Explainer,
    question: &CallQuestion,
    format: AnswerFormat,
    fail_on: &[String],
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let spread = explainer.answer_all(question).map_err(|error| CommandError::input(anyhow!(error)))?;
    write_answer(&spread.answer, format, out).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(spread.judge(fail_on))
}

/// Explains the observed flow with this id. Returns `No` if its class is in `fail_on`.
pub async fn explain_flow(
    source: &RecordSource,
    id: &str,
    format: AnswerFormat,
    fail_on: &[String],
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let mut answer = match source.daemons().await? {
        None => explain_records(read_records(source, id).await?).ok_or_else(|| {
            CommandError::input(anyhow!("cannot find flow {id} in the journal; `observe -o json` shows all ids"))
        })?,
        Some(daemons) => match daemons.explain_flow(id).await {
            // The flow may have left the daemon's backlog, and still be in its journal.
            Err(error) if client::is_refusal(&error) => explain_records(daemons.find_records(id).await).ok_or(error)?,
            answer => answer?,
        },
    };
    answer.commands = answer.plan.commands(&source.cluster_flags());
    write_answer(&answer, format, out).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(judge(&answer, fail_on))
}

/// Returns the records with this id from a recording.
async fn read_records(source: &RecordSource, id: &str) -> Result<Vec<Record>, CommandError> {
    let request = ObserveRequest { backlog: Backlog::All, since: source.default_since(), ..ObserveRequest::default() };
    let mut stream = RecordStream::open(source, request).await?;
    let mut records = Vec::new();
    loop {
        match stream.next().await? {
            StreamItem::Line(line) => match line.parsed {
                Ok(Line::Record(record)) if record.id == id => records.push(*record),
                _ => {}
            },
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
    fail_on: &[String],
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let mut questions = QuestionReader::new(questions);
    let mut out = BufWriter::new(out);
    let (mut answered, mut answer) = (0, CommandAnswer::Yes);
    while let Some(question) = questions.next() {
        match question?.and_then(|question| answer_question(explainer, question)) {
            Ok(line) => {
                answered += 1;
                if line.judge(fail_on) == CommandAnswer::No {
                    answer = CommandAnswer::No;
                }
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
        }
        .map_err(CommandError::output)?;
        if questions.is_drained() {
            out.flush().map_err(CommandError::output)?;
        }
    }
    out.flush().map_err(CommandError::output)?;
    questions.finish(answered)?;
    Ok(answer)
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

fn judge(answer: &ExplainAnswer, fail_on: &[String]) -> CommandAnswer {
    if fail_on.iter().any(|class| *class == answer.class) { CommandAnswer::No } else { CommandAnswer::Yes }
}

impl SpreadAnswer {
    fn judge(&self, fail_on: &[String]) -> CommandAnswer {
        let has_failed = self.other_classes.iter().any(|class| fail_on.iter().any(|code| code == class.code()));
        if has_failed { CommandAnswer::No } else { judge(&self.answer, fail_on) }
    }

    fn batch_line(&self) -> String {
        let line = answer_text::batch_line(&self.answer);
        match self.answer.caveats.first().filter(|_| !self.other_classes.is_empty()) {
            Some(difference) => format!("{}  [{difference}]\n", line.trim_end()),
            None => line,
        }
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
        let ClusterSnapshot { index, left_out, missing_pod_hint, assumed } = &mut self.facts;
        let NamedCalls { mut calls, mut notes, dials_name } = question.to_calls(index, &self.scope)?;
        if let Some((declared, note)) = question.with_declared_protocol(index, &calls[0]) {
            calls = declared.to_calls(index, &self.scope)?.calls;
            notes.push(note);
        }
        let spread = VerdictSpread::new(index, &calls);
        let worst = spread.as_ref().map_or_else(|| vec![&calls[0]], |spread| spread.worst_calls().to_vec());
        let explanation = explain(index, worst[0], NOW).map_err(|unknown| format!("{unknown}; {missing_pod_hint}"))?;
        let fixed = worst.iter().take(MAX_FIXED_CALLS);
        let mut rejected: Vec<_> =
            fixed.filter_map(|call| RejectedCall::new(call, &explanation.verdict, NOW)).collect();
        // A patch for a stand-in address would not repair the real call.
        if worst[0].to.ip == OUTSIDE_ADDRESS && !question.to.contains(&OUTSIDE_ADDRESS.to_string()) {
            let answer = ExplainAnswer::new(&explanation).with_fix(&find_fix(index, &rejected));
            rejected
                .retain(|_| answer.patch.as_ref().is_none_or(|patch| !patch.contains(&OUTSIDE_ADDRESS.to_string())));
        }
        let fix = drop_assumed_changes(assumed, find_fix(index, rejected.as_slice()));
        let mut answer = ExplainAnswer::new(&explanation).with_fix(&fix);
        // The remedy of a rejected call mentions DNS already.
        let is_unresolved = dials_name && explanation.verdict.class != Class::Rejected;
        if let Some(cut) = is_unresolved.then(|| find_cut_dns(index, calls.iter())).flatten() {
            answer.remedy = format!(
                "This call fails before it connects, because the client cannot resolve the name. Admit {} to port {} of \
                 the cluster's DNS: {}. For the route: {}",
                cut.pod, cut.port, cut.policies, answer.remedy
            );
        }
        add_assumptions(assumed, &mut answer);
        answer.caveats.extend(left_out.iter().map(|object| format!("not considered: {object}")));
        answer.caveats.splice(..0, spread.iter().map(|spread| spread.describe(index)).chain(notes));
        answer.commands = answer.plan.commands(&self.cluster);
        answer.ignored = question.ignored_fields();
        let other_classes = spread.map(|spread| spread.other_classes()).unwrap_or_default();
        let is_open = !answer.candidates.is_empty() || answer.cause.is_some();
        if let Some(likely) = find_likely_bytes(index, worst[0], NOW).filter(|_| is_open) {
            let case = self.answer(&CallQuestion { send: Some(likely.send.to_owned()), ..question.clone() })?;
            answer = answer.with_likely(likely, case);
        }
        Ok(SpreadAnswer { answer, other_classes })
    }
}
