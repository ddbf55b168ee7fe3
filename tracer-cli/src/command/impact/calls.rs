//! `impact --calls`: the impact of a change on a list of calls.

use super::answer_text;
use super::doubts::MeshDoubts;
use super::fail_on::FailOn;
use super::groups::{UNTIL_RESTART, describe_old_route};
use super::review::{ChangeReview, ReviewedCall, can_change_listeners, rank};
use crate::command::AnswerFormat;
use crate::command::batch::{QuestionReader, error_line};
use crate::command::explain::{CallQuestion, NamedCalls, find_cut_dns};
use crate::command::facts::{ClusterSnapshot, NOW};
use crate::names::{NameScope, OUTSIDE_ADDRESS, PodDirectory};
use anyhow::anyhow;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::io::{BufWriter, Read, Write};
use tracer_api::{BatchError, CallImpact};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::impact::{Effect, OldRoute, TrackedCall};
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::registry::ServiceRegistry;
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::{Call, CallSource};
use tracer_objects::Manifests;
use tracer_program::exit::{CommandAnswer, CommandError};
use tracing::warn;

#[derive(Debug)]
pub struct CallsOptions {
    pub format: AnswerFormat,
    pub fail_on: FailOn,
    pub scope: NameScope,
}

/// A valid line.
struct Question {
    id: Value,
    asked: CallQuestion,
    /// The calls that its names stand for. There is at least one.
    calls: Vec<TrackedCall>,
    /// Whether its destination is a pod or a Service.
    is_in_cluster: bool,
    /// Whether the change takes the destination's name out of the cluster's DNS.
    is_name_gone: bool,
    /// Whether the client dials a name, and can reach the cluster's DNS before the change.
    uses_dns: bool,
    /// Whether the change cuts such a client off from the cluster's DNS.
    is_dns_cut: bool,
}

/// Answers the lines of `questions` in their order. Returns `No` if the change fails the guard.
///
/// An invalid line gets an error as its answer. The command then fails, but only after the last line.
pub fn impact_on_calls(
    facts: &mut ClusterSnapshot,
    manifests: &Manifests,
    questions: impl Read,
    options: CallsOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let ClusterSnapshot { index, missing_pod_hint, left_out, assumed, .. } = facts;
    let CallsOptions { format, fail_on, mut scope } = options;
    scope.missing_pod_hint = *missing_pod_hint;
    let doubts = MeshDoubts::new(index);
    let mut questions = QuestionReader::new(questions);
    let (mut lines, mut name_notes) = (Vec::new(), BTreeSet::new());
    while let Some(line) = questions.next() {
        let line = line?.and_then(|question| {
            let id = question.id.clone();
            let question = Question::new(id.clone(), question.into(), index, &scope, &mut name_notes);
            question.map_err(|error| BatchError { id, error })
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
    if can_change_listeners(manifests) {
        let scope = NameScope { directory: PodDirectory::default(), ..scope };
        for question in lines.iter_mut().flatten() {
            question.resolve_again(changed.index(), &scope);
            question.is_name_gone |= question.has_other_subdomain(changed.index(), manifests);
            let calls = question.calls.iter().map(|own| &own.call);
            question.is_dns_cut = question.uses_dns && find_cut_dns(changed.index(), calls).is_some();
        }
    }
    let calls: Vec<&TrackedCall> = lines.iter().flatten().flat_map(|question| &question.calls).collect();
    let mut reviewed = review.evaluate(&mut changed, &calls).into_iter();
    // The answers have no field for what concerns the whole change, so log it.
    let gaps = review.gaps.iter().map(|gap| gap.text.clone()).chain(review.cut_off.iter().cloned());
    let notes = doubts.limitations().map(|doubt| doubt.says).chain(assumed.summarize()).chain(name_notes);
    notes.chain(review.notes.clone()).chain(gaps).for_each(|text| warn!("{text}"));
    let mut fails = doubts.hides_effects() || review.fails(&fail_on);
    fails |= fail_on.includes_unknown() && !left_out.is_empty();
    let (mut out, mut answered) = (BufWriter::new(out), 0);
    for line in lines {
        let text = match (line, format) {
            (Ok(question), _) => {
                answered += 1;
                let own: Vec<ReviewedCall> = reviewed.by_ref().take(question.calls.len()).collect();
                let Some(mut impact) = question.answer(&own) else { continue };
                fails |= impact.effect == Effect::Breaks.code()
                    || own.iter().any(|own| fail_on.includes(own.change.effect, own.change.diversion.is_some()));
                if impact.effect == Effect::None.code() && doubts.hides_effects() {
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

impl Question {
    /// Resolves the names with the facts before the change. Adds to `notes` how they were understood.
    fn new(
        id: Value,
        question: CallQuestion,
        index: &Index,
        scope: &NameScope,
        notes: &mut BTreeSet<String>,
    ) -> Result<Self, String> {
        question.refuse_misspelt_fields()?;
        let NamedCalls { calls, notes: own_notes, dials_name } = question.to_calls(index, scope)?;
        notes.extend(own_notes);
        let is_in_cluster = calls.iter().any(|call| match index.address_owner(call.to.ip, NOW) {
            AddressOwner::Service(service) => service.registry == ServiceRegistry::Kubernetes,
            owner => matches!(owner, AddressOwner::Pod(_)),
        });
        let track = |call: Call| {
            let mut tracked = TrackedCall::new(index, call, NOW);
            tracked.open_connection(index, false, NOW);
            tracked
        };
        Ok(Self {
            id,
            asked: question,
            uses_dns: dials_name && find_cut_dns(index, calls.iter()).is_none(),
            is_dns_cut: false,
            calls: calls.into_iter().map(track).collect(),
            is_in_cluster,
            is_name_gone: false,
        })
    }

    /// Resolves the names with the facts after the change, where they can stand for other pods and addresses.
    fn resolve_again(&mut self, index: &Index, scope: &NameScope) {
        let leaves_cluster =
            |calls: &[Call]| self.is_in_cluster && calls.iter().any(|call| call.to.ip == OUTSIDE_ADDRESS);
        let calls = self.asked.to_calls(index, scope).ok().map(|named| named.calls);
        let Some(calls) = calls.filter(|calls| !leaves_cluster(calls)) else {
            let has_client = |own: &TrackedCall| match &own.call.from {
                CallSource::Pod(key) => index.pod(key).is_some(),
                CallSource::Ip(_) => true,
            };
            self.is_name_gone = self.is_in_cluster && self.calls.iter().any(has_client);
            return;
        };
        let by_call: HashMap<&Call, &TrackedCall> = self.calls.iter().map(|own| (&own.call, own)).collect();
        let by_client: HashMap<&CallSource, &TrackedCall> =
            self.calls.iter().map(|own| (&own.call.from, own)).collect();
        let track = |call: Call| {
            let similar = by_call.get(&call).or_else(|| by_client.get(&call.from));
            let mut tracked = similar.copied().unwrap_or(&self.calls[0]).clone();
            tracked.call = call;
            tracked
        };
        let calls = calls.into_iter().map(track).collect();
        self.calls = calls;
    }

    /// Returns whether the destination is `POD.SERVICE`, and the change gives the pod's StatefulSet another Service.
    fn has_other_subdomain(&self, index: &Index, manifests: &Manifests) -> bool {
        let host = self.asked.to.split_once("://").map_or(self.asked.to.as_str(), |(_, rest)| rest);
        let mut labels = host.split(['.', ':', '/']);
        let is_dns_name = host.split([':', '/']).next().is_some_and(|name| name.contains('.'));
        let (true, Some(name), Some(service)) = (is_dns_name, labels.next(), labels.next()) else { return false };
        let mut pods = self.calls.iter().filter_map(|own| index.pod_at(own.call.to.ip, NOW));
        pods.any(|pod| {
            let workload = ObjectKey { namespace: pod.key.namespace.clone(), name: pod.workload.name.clone() };
            // `POD.NAMESPACE` names a pod without DNS.
            pod.key.name == name
                && pod.key.namespace != service
                && manifests.service_names.get(&workload).is_some_and(|own| own.as_str() != service)
        })
    }

    /// Returns the worst effect on the question's calls. `reviewed` has the effect on each of them.
    fn answer(self, reviewed: &[ReviewedCall]) -> Option<CallImpact> {
        let (tracked, ReviewedCall { change, awaits_restart }) =
            self.calls.iter().zip(reviewed).min_by_key(|(_, own)| rank(&own.change))?;
        let mut impact = CallImpact::new(self.id, &tracked.before, change, self.asked.ignored_fields());
        let seems_to_work = change.effect != Effect::Breaks && tracked.before.verdict.class != Class::Rejected;
        if seems_to_work && (self.is_name_gone || self.is_dns_cut) {
            impact.effect = Effect::Breaks.code().into();
            let why = if self.is_name_gone {
                "the name of the destination no longer leads to a pod or Service"
            } else {
                "NetworkPolicies cut the client off from the cluster's DNS, so it cannot resolve the name"
            };
            impact.why = Some(why.to_owned());
        } else if change.old_route == Some(OldRoute::Fails) {
            impact.why = Some(describe_old_route(change));
        } else if *awaits_restart {
            impact.why = Some(UNTIL_RESTART.to_owned());
        }
        Some(impact)
    }
}
