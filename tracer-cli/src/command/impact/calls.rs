//! `impact --calls`: the impact of a change on a list of calls.

use super::answer_text;
use super::calls_summary::CallsSummary;
use super::coverage::{FactsLimits, UnknownEffects};
use super::groups::{UNTIL_RESTART, describe_old_route};
use super::guard::ImpactGuard;
use super::migration::Change;
use super::review::{ChangeReview, ReviewedCall, can_change_listeners, rank};
use super::sarif::ChangeLog;
use crate::command::batch::{QuestionReader, error_line};
use crate::command::explain::{CallQuestion, NamedCalls, find_cut_dns};
use crate::command::facts::{ClusterSnapshot, NOW};
use crate::command::{ReviewFormat, ReviewOutput};
use crate::names::{NameScope, OUTSIDE_ADDRESS, PodDirectory};
use anyhow::anyhow;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::io::{Read, Write};
use tracer_api::{BatchError, CallImpact, ClusterFlags, Coverage, Gap, GuardStatus};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{Effect, OldRoute, TrackedCall, describe_network_cause};
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::mesh::registry::ServiceRegistry;
use tracer_istio::predict::predict;
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::{Call, CallSource};
use tracer_objects::Manifests;
use tracer_program::exit::{CommandError, keep_result};

#[derive(Debug)]
pub struct CallsOptions {
    pub output: ReviewOutput,
    pub guard: ImpactGuard,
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
    /// Whether its destination is a Service of the type ExternalName.
    is_alias: bool,
    /// Whether the change takes the destination's name out of the cluster's DNS.
    is_name_gone: bool,
    /// Whether the client dials a name, and can reach the cluster's DNS before the change.
    uses_dns: bool,
    /// Whether the change cuts such a client off from the cluster's DNS.
    is_dns_cut: bool,
}

/// Answers the lines of `files` in their order. Each file comes with its name.
///
/// An invalid line gets an error as its answer. The command then fails, but only after the last line.
pub fn impact_on_calls<R: Read>(
    facts: ClusterSnapshot,
    change: Change<'_>,
    files: impl IntoIterator<Item = Result<(String, R), CommandError>>,
    options: CallsOptions,
    out: &mut (impl Write + ?Sized),
) -> Result<GuardStatus, CommandError> {
    let ClusterSnapshot { mut index, missing_pod_hint, left_out, input_gaps, assumed, mut warnings } = facts;
    let CallsOptions { output: ReviewOutput { format, chart, columns }, guard, mut scope } = options;
    scope.missing_pod_hint = missing_pod_hint;
    let limits = FactsLimits::new(&index, &left_out, input_gaps, &assumed);
    let (mut lines, mut name_notes, mut empty_files, mut validity) = (Vec::new(), BTreeSet::new(), Vec::new(), Ok(()));
    for file in files {
        let ((name, file), earlier) = (file?, lines.len());
        let (mut questions, mut valid) = (QuestionReader::new(file), 0);
        while let Some(line) = questions.next() {
            let line = line?.and_then(|question| {
                let id = question.id.clone();
                let question = Question::new(id.clone(), question.into(), &index, &scope, &mut name_notes);
                question.map_err(|error| BatchError { id, error })
            });
            match line {
                Ok(_) => valid += 1,
                Err(_) => questions.count_invalid(),
            }
            lines.push(line);
        }
        validity =
            validity.and(questions.finish(valid).map_err(|error| CommandError::input(anyhow!("{name}: {error}"))));
        empty_files
            .extend((lines.len() == earlier).then(|| Gap::new(GapKind::NoEvidence, format!("{name} has no call"))));
    }
    if lines.is_empty() {
        return Err(CommandError::input(anyhow!("cannot evaluate the change: the file of --calls has no call")));
    }
    let manifests = &*change.resolve(&index)?;
    let calls: Vec<&TrackedCall> = lines.iter().flatten().flat_map(|question| &question.calls).collect();
    let migration = change.review(&mut index, &calls, &ClusterFlags::default(), NOW)?;
    let losses = migration.map_or_default(|own| own.losses);
    let (mut review, mut changed) = ChangeReview::new(&mut index, manifests, NOW)?;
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
    let reviewed = review.evaluate(&mut changed, &calls);
    let mut coverage =
        limits.cover(None, review.find_scope(calls.into_iter().zip(reviewed.iter().map(|own| &own.change))));
    coverage.extend(empty_files);
    for note in name_notes {
        coverage.add_note(GapKind::Facts, note);
    }
    review.cover(&mut coverage);
    coverage.extend(review.cut_off.iter().map(|says| Gap::new(GapKind::Lifeline, says)));
    let mut codes = HashSet::new();
    let common: Vec<Gap> = coverage.gaps().into_iter().filter(|gap| codes.insert(gap.code.clone())).collect();
    let (mut text, mut has_problems, mut rest) =
        (String::new(), !review.cut_off.is_empty() || !losses.is_empty(), &reviewed[..]);
    let mut log = ChangeLog::new(manifests, &review.objects, chart.as_deref());
    for text in review.cut_off.iter().chain(losses.iter().map(|own| &own.says)) {
        log.add_problem(text);
    }
    for route in review.routes.list_affected() {
        log.add_effect(&route.effect, (&route.url, &route.route), &route.after, "");
    }
    let mut effects: Vec<String> = losses.into_iter().map(|loss| loss.says).collect();
    if review.routes.has_problems(&guard) {
        has_problems = true;
        let routes = answer_text::list_routes(&review.routes.list_affected());
        effects.extend(routes.iter().map(|line| format!("gateway route: {line}")));
    }
    let mut gaps_of_calls = HashSet::new();
    for line in &lines {
        let line = match (line, format) {
            (Ok(question), _) => {
                let own = rest.split_off(..question.calls.len()).unwrap_or_default();
                let Some((mut impact, is_problem)) = question.answer(changed.index(), own, &common, &guard) else {
                    continue;
                };
                has_problems |= is_problem;
                coverage.extend(impact.gaps.iter().cloned());
                gaps_of_calls.extend(impact.gaps.iter().map(|gap| gap.says.clone()));
                if impact.effect == Effect::None.code() && limits.lacks_mesh_config() {
                    impact.effect = Effect::Unknown.code().into();
                }
                match format {
                    ReviewFormat::Json => impact.to_line().to_string(),
                    ReviewFormat::Text => hide_placeholders(&answer_text::call_line(&impact)).into_owned(),
                    ReviewFormat::Sarif => {
                        let why = impact.why.as_deref().unwrap_or_default();
                        log.add_effect(&impact.effect, (&impact.call, &question.asked.to), &impact.after, why);
                        continue;
                    }
                }
            }
            (Err(error), ReviewFormat::Sarif) => {
                log.add_problem(&hide_placeholders(error_line(error).trim_end()));
                continue;
            }
            (Err(error), ReviewFormat::Json) => error.to_line().to_string(),
            (Err(error), ReviewFormat::Text) => hide_placeholders(&error_line(error)).into_owned(),
        };
        text.push_str(&line);
    }
    warnings.remove_shown(&coverage.gaps());
    let summary = CallsSummary { effects, coverage: &coverage };
    match format {
        ReviewFormat::Text => text.push_str(&summary.to_text(columns)),
        ReviewFormat::Json => summary.warn_beside_json(&gaps_of_calls),
        ReviewFormat::Sarif => {
            summary.warn_about_notes();
            text = log.finish(&coverage.gaps());
        }
    }
    let status = guard.judge(&coverage, has_problems);
    let status = keep_result(status, out.write_all(text.as_bytes()).and_then(|()| out.flush()))?;
    validity.map(|()| status)
}

/// Returns whether the client of this call dials a Service of the type ExternalName.
fn names_alias(index: &Index, asked: &CallQuestion, call: &Call) -> bool {
    let address = asked.to.split_once("://").map_or(asked.to.as_str(), |(_, rest)| rest);
    let host = address.split([':', '/']).next().unwrap_or(address).to_ascii_lowercase();
    let namespace = if let CallSource::Pod(key) = &call.from { Some(key.namespace.as_str()) } else { None };
    !tracer_istio::mesh::dns::resolve(index, &host, namespace).aliases.is_empty()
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
        let NamedCalls { calls, notes: own_notes, dials_name, gaps, is_unserved } = question.to_calls(index, scope)?;
        if let Some(gap) = gaps.first().filter(|_| is_unserved) {
            return Err(gap.says.clone());
        }
        notes.extend(own_notes.into_iter().chain(gaps.into_iter().map(|gap| gap.says)));
        let is_in_cluster = calls.iter().any(|call| match index.address_owner(call.to.ip, NOW) {
            AddressOwner::Service(service) => service.registry == ServiceRegistry::Kubernetes,
            owner => matches!(owner, AddressOwner::Pod(_)),
        });
        // Whatever else the client may send, a call that works with the port's own protocol is one that can break.
        let declared =
            question.with_declared_protocol(index, &calls[0]).and_then(|(own, _)| own.to_calls(index, scope).ok());
        let works = declared.is_some_and(|own| {
            own.calls
                .iter()
                .all(|call| !matches!(predict(index, call, NOW).class, Class::Rejected | Class::Undetermined))
        });
        let track = |call: Call| {
            let mut tracked = TrackedCall::new(index, call, NOW);
            tracked.works = works;
            tracked.open_connection(index, false, NOW);
            tracked
        };
        Ok(Self {
            id,
            is_alias: names_alias(index, &question, &calls[0]),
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
        let loses_alias = |calls: &[Call]| {
            self.is_alias && calls[0].to.ip == OUTSIDE_ADDRESS && !names_alias(index, &self.asked, &calls[0])
        };
        let Some(calls) = calls.filter(|calls| !leaves_cluster(calls) && !loses_alias(calls)) else {
            let has_client = |own: &TrackedCall| match &own.call.from {
                CallSource::Pod(key) => index.pod(key).is_some(),
                CallSource::Ip(_) => true,
            };
            self.is_name_gone = (self.is_in_cluster || self.is_alias) && self.calls.iter().any(has_client);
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

    /// Returns the worst effect on the question's calls, and whether it is a problem. `reviewed` has the effect on each
    /// of them, and `common` the gaps of all questions.
    fn answer(
        &self,
        index: &Index,
        reviewed: &[ReviewedCall],
        common: &[Gap],
        guard: &ImpactGuard,
    ) -> Option<(CallImpact, bool)> {
        let (tracked, ReviewedCall { change, awaits_restart }) =
            self.calls.iter().zip(reviewed).min_by_key(|(_, own)| rank(&own.change))?;
        let from = if self.asked.from.is_empty() { "outside" } else { &self.asked.from };
        let call =
            format!("{} -> {}", tracer_text::phrase(from), tracer_text::phrase(&hide_credentials(&self.asked.to)));
        let mut impact = CallImpact::new(
            (self.id.clone(), call.clone()),
            &tracked.before,
            change,
            self.asked.ignored_fields(self.asked.from.is_empty()),
        );
        let seems_to_work = change.effect != Effect::Breaks && tracked.before.verdict.class != Class::Rejected;
        let is_unresolved = seems_to_work && (self.is_name_gone || self.is_dns_cut);
        if is_unresolved {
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
        } else if matches!(change.effect, Effect::Breaks | Effect::Decrypts) && impact.why.is_none() {
            impact.why = describe_network_cause(index, &tracked.call, &change.after.verdict, NOW);
        }
        let (mut coverage, mut unknown) = (Coverage::new(None), UnknownEffects::default());
        for own in reviewed {
            unknown.add_doubts(&own.change.doubts, &call);
        }
        coverage.extend(common.iter().cloned().chain(unknown.into_gaps()));
        let is_problem = is_unresolved || reviewed.iter().any(|own| guard.is_problem(own.change.effect, &own.change));
        (impact.gaps, impact.conclusion) = (coverage.gaps(), coverage.conclude(is_problem).code());
        Some((impact, is_problem))
    }
}

/// Returns a destination without the user, the password and the query of a URL.
fn hide_credentials(to: &str) -> String {
    let (scheme, rest) = to.split_at(to.find("://").map_or(0, |at| at + 3));
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    [scheme, authority.rsplit('@').next().unwrap_or_default(), path.split(['?', '#']).next().unwrap_or_default()]
        .concat()
}
