//! The effect of a change on one call.

use super::changes::{ChangeReach, ChangeRole};
use crate::NOW;
use crate::baseline::{CallKey, SeenCall, SeenWay};
use crate::call::{ASSUMED_GATEWAY, BY_IP, MESH_CLIENTS, is_denial};
use crate::subject::{Subject, identify_caveat, name_workload};
use std::collections::HashSet;
use tracer_api::{ObjectName, Severity};
use tracer_istio::assumed::is_assumed;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{CallPrediction, Effect, ServerComparison, find_caveat_object};
use tracer_istio::mesh::facts::{Kind, ObjectKey};
use tracer_istio::mesh::hosts::list_patterns;
use tracer_istio::mesh::index::{AddressOwner, Index};
use tracer_istio::net::Endpoint;
use tracer_istio::verdict::{Cause, Class, Reason, Security, Verdict};
use tracer_istio::walk::outcome::{Call, CallSource, Caveat};

const NOT_SHOWN: &str = "it can fail, but the manifests do not show that it is made like this";
const OPEN: &str = "the verdict depends on the request, or on something that is not simulated";

/// The facts of both renders, and what differs between them.
pub(super) struct CallJudge<'j> {
    pub(super) indexes: [&'j Index; 2],
    pub(super) reach: &'j ChangeReach,
    /// The policies by which a workload may lose calls.
    pub(super) narrowing: &'j HashSet<(Kind, ObjectKey)>,
}

/// One call in both renders. At least one of them has it.
#[derive(Clone, Copy)]
pub(super) struct CallPair<'c> {
    pub(super) key: &'c CallKey,
    pub(super) old: Option<&'c SeenCall>,
    pub(super) new: Option<&'c SeenCall>,
    /// The newest version.
    pub(super) call: &'c SeenCall,
    /// Whether another gateway has a new route for the same request.
    pub(super) has_moved: bool,
}

pub(super) struct JudgedCall {
    pub(super) effect: Effect,
    pub(super) why: &'static str,
    pub(super) verdicts: [Option<CallPrediction>; 2],
    /// The caveats that the change adds, removes or alters.
    pub(super) doubts: Vec<Caveat>,
    /// The most specific one first.
    pub(super) subjects: Vec<Subject>,
}

/// Returns the possible ends of a call.
fn list_ends(verdict: &Verdict) -> impl Iterator<Item = (Reason, Option<Cause>)> {
    let candidates = verdict.candidates.iter().map(|candidate| (candidate.reason, candidate.cause));
    verdict.reason.map(|reason| (reason, verdict.cause())).into_iter().chain(candidates)
}

/// Returns the ends at which a call fails. A redirect or a fixed response is what its route is for.
fn list_failures(verdict: &Verdict) -> impl Iterator<Item = (Reason, Option<Cause>)> {
    list_ends(verdict).filter(|&(reason, cause)| {
        reason.class() == Class::Rejected && (reason != Reason::AnsweredByRoute || cause == Some(Cause::FaultInjected))
    })
}

fn always_fails(verdict: &Verdict) -> bool {
    verdict.class == Class::Rejected && list_failures(verdict).count() == list_ends(verdict).count()
}

pub(super) fn is_denied(prediction: &CallPrediction) -> bool {
    list_ends(&prediction.verdict).any(|(reason, _)| is_denial(reason))
}

impl CallPair<'_> {
    /// A new route inside the mesh takes the calls of its host. At a gateway, it has no clients yet.
    fn has_other_rewrite(&self) -> bool {
        let [old, new] = [self.old, self.new].map(|call| call.map_or(&[][..], |own| &own.rewrites));
        old != new && (self.old.is_some() || self.key.gateway.is_empty())
    }
}

impl JudgedCall {
    /// Adds to a call that was judged without policies what they mean for its new way.
    pub(super) fn add_policies(&mut self, servers: &ServerComparison<'_>, pair: CallPair<'_>) {
        if self.effect > Effect::Unknown
            && pair.has_other_rewrite()
            && self.verdicts[1].as_ref().is_some_and(|after| servers.checks_address(after))
        {
            (self.effect, self.why) =
                (Effect::Unknown, "its route rewrites it in another way, and its backend admits by path or host");
        }
        let [Some(before), Some(after)] = &self.verdicts else { return };
        let is_decrypted = self.effect == Effect::Decrypts;
        if matches!(self.effect, Effect::Breaks | Effect::Mends) || always_fails(&before.verdict) {
            return;
        }
        let (called, is_sure) = ((pair.key.from == MESH_CLIENTS).then_some(&*pair.key.to), pair.call.is_sure);
        let Some(loss) = servers.compare_ways([before, after], called, is_decrypted) else { return };
        self.effect =
            if loss.is_total && is_sure && self.effect != Effect::Unknown { Effect::Breaks } else { Effect::Unknown };
        self.why = match (is_decrypted, loss.is_total) {
            (true, _) => "it loses mutual TLS, and the policies of its backend need the client's identity",
            (false, true) => "it leads to another backend, which admits no call",
            (false, false) => "it leads to another backend, which admits only certain clients",
        };
    }
}

impl CallJudge<'_> {
    pub(super) fn judge(&self, pair: CallPair<'_>) -> JudgedCall {
        let CallPair { old, new, call, .. } = pair;
        let [before, after] = self.indexes;
        let mut judged = old.and_then(|old| self.compare_ways(pair, old)).unwrap_or_else(|| {
            let [old, new] = [(old, before), (new, after)].map(|(call, index)| {
                let predictions = call?.ways.iter().map(|way| CallPrediction::new(index, &way.call, NOW));
                predictions.min_by_key(|prediction| prediction.verdict.class != Class::Rejected)
            });
            JudgedCall { effect: Effect::None, why: "", verdicts: [old, new], doubts: Vec::new(), subjects: Vec::new() }
        });
        judged.subjects = self.find_subjects(pair, &judged.verdicts);
        let is_kept_out = call.has_unknown_clients && judged.verdicts[1].as_ref().is_some_and(is_denied);
        let fails = judged.verdicts.each_ref().map(|own| own.as_ref().map(|own| always_fails(&own.verdict)));
        let was_served = |way: &SeenWay| {
            repeat_call([after, before], &way.call)
                .is_some_and(|call| !always_fails(&CallPrediction::new(before, &call, NOW).verdict))
        };
        (judged.effect, judged.why) = match (old.and_then(|old| old.severity), new.and_then(|new| new.severity)) {
            (Some(Severity::Error), Some(Severity::Error)) if fails == [Some(false), Some(true)] => {
                (judged.effect.min(Effect::Unknown), "some of its requests failed before, and now all do")
            }
            (Some(Severity::Error), Some(Severity::Error)) => (Effect::None, ""),
            (Some(Severity::Error), None) => (if new.is_some() { Effect::Mends } else { Effect::None }, ""),
            (_, Some(Severity::Error)) if call.ways.is_empty() => (Effect::Breaks, "the address leads to no pod"),
            (_, Some(Severity::Error)) => (Effect::Breaks, if old.is_none() { "the call is new" } else { "" }),
            // A new route behind a policy is for the clients that it admits.
            (None, Some(_))
                if judged.effect > Effect::Unknown
                    && !(old.is_none() && is_kept_out && !call.ways.iter().any(was_served)) =>
            {
                (Effect::Unknown, NOT_SHOWN)
            }
            _ => (judged.effect, judged.why),
        };
        judged
    }

    /// Returns the worst effect on the ways of the earlier render.
    fn compare_ways(&self, pair: CallPair<'_>, old: &SeenCall) -> Option<JudgedCall> {
        let [before, after] = self.indexes;
        let new_ways = pair.new.map_or(&[][..], |new| &new.ways);
        // The clients of a Service remain if its pods leave the mesh.
        let (mut all, is_withdrawn) = (Vec::new(), old.has_unknown_clients && pair.new.is_none());
        for way in &old.ways {
            let same = new_ways.iter().find(|new| (&new.route, new.wire) == (&way.route, way.wire));
            let call = match same {
                Some(same) => Some(same.call.clone()),
                None if old.outlives_evidence || is_withdrawn && way.route.1 != BY_IP => {
                    repeat_call(self.indexes, &way.call)
                }
                None => continue,
            };
            let wider = old.wider.iter().map(|head| Some(head.clone()));
            for request in [None].into_iter().chain(wider) {
                let predict = |index, call: &Call| {
                    CallPrediction::new(
                        index,
                        &Call { request: request.clone().or(call.request.clone()), ..call.clone() },
                        NOW,
                    )
                };
                let verdicts = (predict(before, &way.call), call.as_ref().map(|call| predict(after, call)));
                all.push(self.compare(pair, way, verdicts));
            }
        }
        let doubts = all.iter_mut().flat_map(|judged| std::mem::take(&mut judged.doubts)).collect();
        let mut worst = JudgedCall { doubts, ..all.into_iter().min_by_key(|judged| judged.effect)? };
        let works = |way: &SeenWay| !always_fails(&CallPrediction::new(after, &way.call, NOW).verdict);
        let loses_expression = pair.new.map_or(!pair.key.gateway.is_empty(), |new| new.expressions != old.expressions)
            && !old.expressions.is_empty();
        if worst.effect == Effect::Breaks
            && (!old.is_sure || !old.outlives_evidence && (is_withdrawn || new_ways.iter().any(works)))
        {
            (worst.effect, worst.why) = (Effect::Unknown, NOT_SHOWN);
        } else if worst.effect > Effect::Unknown && loses_expression {
            (worst.effect, worst.why) =
                (Effect::Unknown, "its route loses a regular expression, whose other requests are not checked");
        }
        Some(worst)
    }

    fn compare(
        &self,
        pair: CallPair<'_>,
        way: &SeenWay,
        (before, after): (CallPrediction, Option<CallPrediction>),
    ) -> JudgedCall {
        let (mut effect, mut why) = match &after {
            // The simulation takes facts without any Gateway for incomplete.
            Some(after)
                if pair.new.is_none()
                    && !pair.key.gateway.is_empty()
                    && !always_fails(&before.verdict)
                    && self.indexes[1].istio_gateways().next().is_none()
                    && after.gateway_decision().is_none()
                    && after.verdict.class != Class::Rejected =>
            {
                (Effect::Breaks, "its Gateway is gone")
            }
            Some(after) => self.compare_verdicts(pair, way, &before, after),
            // The comparison of the Services has the calls inside the mesh.
            None if always_fails(&before.verdict) || pair.key.gateway.is_empty() => (Effect::None, ""),
            None => (Effect::Breaks, "its gateway is gone"),
        };
        if effect == Effect::Breaks && pair.has_moved {
            (effect, why) =
                (Effect::Unknown, "the route moves to another gateway, so its clients need another address");
        }
        let served = after.as_ref().filter(|after| !always_fails(&after.verdict) && !always_fails(&before.verdict));
        let doubts = served.map_or_else(Vec::new, |after| self.find_doubts(pair, &before, after));
        if effect > Effect::Unknown && served.is_some_and(|after| after.has_lost_port(&before)) {
            (effect, why) = (Effect::Unknown, "it reaches a port that no container declares");
        } else if effect > Effect::Unknown && !doubts.is_empty() {
            (effect, why) = (Effect::Unknown, OPEN);
        }
        JudgedCall { effect, why, verdicts: [Some(before), after], doubts, subjects: Vec::new() }
    }

    fn compare_verdicts(
        &self,
        pair: CallPair<'_>,
        way: &SeenWay,
        before: &CallPrediction,
        after: &CallPrediction,
    ) -> (Effect, &'static str) {
        let (old, new) = (&before.verdict, &after.verdict);
        let is_new = |end: &(Reason, _)| list_failures(old).all(|former| former.0 != end.0);
        let has_new_failure = |reason| list_failures(new).filter(is_new).any(|end| end.0 == reason);
        let lacks_pods = has_new_failure(Reason::NoHealthyUpstream) || has_new_failure(Reason::Refused);
        let is_open = after.caveats().iter().any(Caveat::can_prevent_rejection);
        let is_diverted = !before.hosts().is_empty()
            && !after.hosts().iter().any(|host| before.hosts().contains(host))
            && !after.workloads().iter().any(|workload| before.workloads().contains(workload));
        let may_fail_more = || {
            list_failures(new).any(|(reason, _)| matches!(reason, Reason::NoHealthyUpstream | Reason::AnsweredByRoute))
                && pair.call.outlives_evidence
                && pair.old.zip(pair.new).is_some_and(|(old, new)| old.rule != new.rule)
        };
        match () {
            () if always_fails(old) => (if new.class == Class::Rejected { Effect::None } else { Effect::Mends }, ""),
            () if lacks_pods && before.namespaces().iter().any(|name| self.reach.may_replace_pods(name)) => {
                (Effect::Unknown, "it loses its pods, unless an operator makes them from an object of the change")
            }
            // The judge of findings knows whether a denial is sure.
            () if always_fails(new) && is_denied(after) => (Effect::Unknown, NOT_SHOWN),
            () if (always_fails(new) || lacks_pods && way.has_known_request) && !is_open => (Effect::Breaks, ""),
            () if list_failures(new).any(|end| is_new(&end)) || may_fail_more() => (Effect::Unknown, OPEN),
            () if new.class == Class::Rejected && old.class != Class::Rejected => {
                (Effect::Unknown, "a proxy now answers it in place of the backend")
            }
            () if is_diverted && pair.new.is_none() && way.has_known_request => {
                (Effect::Unknown, "its rule is gone, and it now leads to another backend")
            }
            () if old.class == Class::Undetermined || new.class == Class::Undetermined => {
                let is_same = (old.security == new.security
                    || new.security == Security::MutualTls
                    || list_failures(old).next().is_some())
                    && new.candidates.iter().all(|end| end.reason.class() != Class::Undetermined);
                if is_same || old == new { (Effect::None, "") } else { (Effect::Unknown, OPEN) }
            }
            () => (
                Effect::between_meshes(before, after).min(if is_diverted { Effect::Reroutes } else { Effect::None }),
                "",
            ),
        }
    }

    /// Returns the caveats by which the change may break a call that is predicted to work.
    fn find_doubts(&self, pair: CallPair<'_>, before: &CallPrediction, after: &CallPrediction) -> Vec<Caveat> {
        let [known, kept] =
            [before, after].map(|side| side.caveats().iter().map(identify_caveat).collect::<HashSet<_>>());
        let has_changed = |(kind, key): (Kind, &ObjectKey)| self.reach.has_changed(ObjectName::new(kind, key));
        let narrows = |(kind, key): (Kind, &ObjectKey)| self.narrowing.contains(&(kind, key.clone()));
        let is_added = |caveat: &&Caveat| match (caveat.kind(), find_caveat_object(caveat)) {
            (GapKind::Policies, Some(policy)) if has_changed(policy) => narrows(policy),
            (_, Some(object)) if has_changed(object) => true,
            _ if !known.contains(&identify_caveat(caveat)) => true,
            (GapKind::NetworkPolicy, _) => {
                self.reach.reaches(&[ChangeRole::PluginPolicy], &self.find_subjects(pair, &[None, Some(after.clone())]))
            }
            _ => false,
        };
        // The simulation cannot decide whether a call needs an extension, a field, or one of several policies.
        let is_removed = |caveat: &&Caveat| {
            let may_be_needed = match caveat.kind() {
                GapKind::Policies => find_caveat_object(caveat).is_some_and(narrows),
                GapKind::Extension | GapKind::UnsimulatedField | GapKind::UnreadValue => true,
                _ => false,
            };
            may_be_needed && !kept.contains(&identify_caveat(caveat))
        };
        after.caveats().iter().filter(is_added).chain(before.caveats().iter().filter(is_removed)).cloned().collect()
    }

    fn find_subjects(&self, pair: CallPair<'_>, verdicts: &[Option<CallPrediction>; 2]) -> Vec<Subject> {
        let predictions = || verdicts.iter().flatten();
        let mut hosts: Vec<_> = predictions().flat_map(CallPrediction::hosts).cloned().collect();
        let mut workloads: Vec<_> = predictions().flat_map(CallPrediction::workloads).cloned().collect();
        let mut namespaces: Vec<_> = predictions().flat_map(CallPrediction::namespaces).cloned().collect();
        let mut subjects = Vec::new();
        for (call, index) in
            [pair.old, pair.new].into_iter().zip(self.indexes).filter_map(|(call, index)| Some((call?, index)))
        {
            subjects.extend(call.subjects.iter().cloned());
            let Some(Call { from, to, .. }) = call.ways.first().map(|way| &way.call) else { continue };
            hosts.extend(index.address_owner(to.ip, NOW).kubernetes_service().map(|service| service.hostname.clone()));
            if let CallSource::Pod(key) = from {
                workloads.extend(index.known_pod(key).map(|pod| name_workload(pod)));
                namespaces.push(key.namespace.clone());
            }
        }
        hosts.push(pair.key.to.as_str().into());
        subjects.extend(hosts.iter().flat_map(list_patterns).map(Subject::Host));
        subjects.extend(workloads.into_iter().map(Subject::Workload));
        subjects.extend(namespaces.into_iter().map(Subject::Namespace).chain([Subject::Mesh]));
        subjects
    }
}

/// Returns a call of one render with the addresses of the other, or `None` if its destination is gone.
fn repeat_call([before, after]: [&Index; 2], call: &Call) -> Option<Call> {
    let ip = match before.address_owner(call.to.ip, NOW) {
        AddressOwner::Service(service) if service.entry.is_none() => {
            let address = after.service(&service.key)?.addresses.first()?.addr();
            if is_assumed(call.to.ip) { address } else { call.to.ip }
        }
        // Assumed gateways are numbered.
        AddressOwner::Pod(pod) if pod.key.name.starts_with(ASSUMED_GATEWAY) => {
            *after.gateway_pods().find(|new| new.labels == pod.labels)?.ips.first()?
        }
        AddressOwner::Pod(pod) => *after.known_pod(&pod.key)?.ips.first()?,
        _ => call.to.ip,
    };
    let has_client = !matches!(&call.from, CallSource::Pod(key) if after.known_pod(key).is_none());
    has_client.then(|| Call { to: Endpoint::new(ip, call.to.port), ..call.clone() })
}
