//! `impact --calls`: the impact of a change on a list of calls.

use super::answer_text;
use super::doubts::MeshDoubts;
use super::fail_on::FailOn;
use super::groups::describe_old_route;
use super::review::{ChangeReview, rank};
use crate::command::AnswerFormat;
use crate::command::batch::{QuestionReader, error_line};
use crate::command::explain::CallQuestion;
use crate::command::facts::{ClusterSnapshot, NOW};
use anyhow::anyhow;
use serde_json::Value;
use std::io::{BufWriter, Read, Write};
use std::ops::Range;
use tracer_api::{BatchError, CallImpact};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::impact::{Effect, OldRoute, TrackedCall};
use tracer_istio::mesh::index::Index;
use tracer_istio::walk::outcome::{Call, CallSource};
use tracer_objects::Manifests;
use tracer_program::exit::{CommandAnswer, CommandError};
use tracing::warn;

#[derive(Clone, Debug)]
pub struct CallsOptions {
    pub format: AnswerFormat,
    pub fail_on: FailOn,
    /// The namespace of names without one.
    pub namespace: Option<String>,
}

/// A valid line. Its names can stand for several calls.
struct Question {
    id: Value,
    /// Indexes into the list of all calls.
    calls: Range<usize>,
    ignored: Vec<String>,
}

/// Answers the lines of `questions` in their order. Returns `No` if the change fails the guard.
///
/// An invalid line gets an error as its answer. The command then fails, but only after the last line.
pub fn impact_on_calls(
    facts: &mut ClusterSnapshot,
    manifests: &Manifests,
    questions: impl Read,
    options: &CallsOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let ClusterSnapshot { index, missing_pod_hint, left_out, assumed, .. } = facts;
    let CallsOptions { format, fail_on, namespace: _ } = options;
    let doubts = MeshDoubts::new(index);
    let mut questions = QuestionReader::new(questions);
    let (mut lines, mut calls) = (Vec::new(), Vec::new());
    while let Some(line) = questions.next() {
        let line = line?.and_then(|question| {
            let (id, start) = (question.id.clone(), calls.len());
            let question = CallQuestion::from(question);
            match question.to_call(index).and_then(|call| require_client(index, call, missing_pod_hint)) {
                Ok(call) => calls.push(track(index, call)),
                Err(error) => return Err(BatchError { id, error }),
            }
            Ok(Question { id, calls: start..calls.len(), ignored: question.ignored_fields() })
        });
        if line.is_err() {
            questions.count_invalid();
        }
        lines.push(line);
    }
    if lines.is_empty() {
        return Err(CommandError::input(anyhow!("cannot evaluate the change: the file of --calls has no call")));
    }
    let (mut review, mut changed) = ChangeReview::new(index, manifests, NOW)?;
    let reviewed = review.evaluate(&mut changed, &calls.iter().collect::<Vec<_>>());
    // The answers have no field for what concerns the whole change, so log it.
    let gaps = review.gaps.iter().map(|gap| gap.text.clone()).chain(review.cut_off.iter().cloned());
    let notes = doubts.limitations().map(|doubt| doubt.says).chain(assumed.summarize()).chain(review.notes.clone());
    notes.chain(gaps).for_each(|text| warn!("{text}"));
    let mut fails = doubts.hides_effects() || review.fails(fail_on);
    fails |= fail_on.includes_unknown() && !left_out.is_empty();
    fails |= reviewed.iter().any(|own| fail_on.includes(own.change.effect, own.change.diversion.is_some()));
    let (mut out, mut answered) = (BufWriter::new(out), 0);
    for line in lines {
        let text = match (line, format) {
            (Ok(Question { id, calls: own, ignored }), _) => {
                answered += 1;
                let Some(worst) = own.min_by_key(|call| rank(&reviewed[*call].change)) else { continue };
                let change = &reviewed[worst].change;
                let mut impact = CallImpact::new(id, &calls[worst].before, change, ignored);
                if change.old_route == Some(OldRoute::Fails) {
                    impact.why = Some(describe_old_route(change));
                } else if change.effect == Effect::None && doubts.hides_effects() {
                    impact.effect = Effect::Unknown.code().into();
                }
                match format {
                    AnswerFormat::Json => impact.to_line().to_string(),
                    AnswerFormat::Text => hide_placeholders(&answer_text::call_line(&impact)).into_owned(),
                }
            }
            (Err(error), AnswerFormat::Json) => error.to_line().to_string(),
            (Err(error), AnswerFormat::Text) => hide_placeholders(&error_line(&error)).into_owned(),
        };
        out.write_all(text.as_bytes()).map_err(CommandError::output)?;
    }
    out.flush().map_err(CommandError::output)?;
    questions.finish(answered)?;
    Ok(if fails { CommandAnswer::No } else { CommandAnswer::Yes })
}

fn track(index: &Index, call: Call) -> TrackedCall {
    let mut tracked = TrackedCall::new(index, call, NOW);
    tracked.open_connection(index, false, NOW);
    tracked
}

fn require_client(index: &Index, call: Call, hint: &str) -> Result<Call, String> {
    match &call.from {
        CallSource::Pod(key) if index.pod(key).is_none() => Err(format!("pod {key} is not among the facts: {hint}")),
        _ => Ok(call),
    }
}
