//! Applies a change, evaluates calls with it, and lists what these calls cannot show about the change.

use super::groups::name_some;
use super::restarts::find_partial_restarts;
use super::routes::{RouteReview, find_blind_spots};
use crate::command::facts::KnownNamespaces;
use crate::names::{ObjectName, did_you_mean, near_matches};
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::{Coverage, Gap, ObjectImpact};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{
    BorderState, CallChange, ChangedFacts, ChangedObject, Effect, EffectDoubt, GatewayState, LostIstiod, ObjectAction,
    TrackedCall, TrackedRoutes, UsedIstiod,
};
use tracer_istio::mesh::facts::{Delta, Fact, Kind, ObjectKey, Pod, SecretName};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::network_policy::{
    describe_closed_dns_cache, find_all_cut_lifelines, find_all_cut_off_from_dns_cache, find_closed_probes,
};
use tracer_istio::mesh::plugin::find_all_conflicts;
use tracer_istio::net::{Ktime, Name};
use tracer_istio::verdict::Class;
use tracer_istio::walk::outcome::{CallSource, Caveat};
use tracer_objects::{AppliedChange, ChangeGap, ChangedWorkload, GapScope, Manifests, can_route_anywhere};
use tracer_program::exit::CommandError;

/// The label by which a namespace joins the mesh in ambient mode.
const DATAPLANE_MODE: &str = "istio.io/dataplane-mode";

/// What a change does, apart from its effect on each call.
#[derive(Debug)]
pub(super) struct ChangeReview {
    pub(super) objects: Vec<ObjectImpact>,
    /// Remarks that leave the exit status alone.
    notes: Vec<String>,
    pub(super) gaps: Vec<ChangeGap>,
    /// The workloads that the change cuts off from istiod or DNS, as sentences.
    pub(super) cut_off: Vec<String>,
    /// For each namespace, the first of `gaps` that concerns its calls. `None` stands for all namespaces.
    gap_by_namespace: HashMap<Option<Name>, usize>,
    /// The namespaces in which an object changes. `None` stands for all namespaces.
    namespaces: HashSet<Option<Name>>,
    /// The pods that change with their next restart.
    restarted: Vec<Pod>,
    /// The calls that are derived from the routes of gateways. `evaluate` turns them into `routes`.
    derived: Option<TrackedRoutes>,
    pub(super) routes: RouteReview,
    /// The border before the change. `evaluate` compares it, because restarts can change it too.
    border: Option<(BorderState, Ktime)>,
}

/// The effect of a change on a call.
#[derive(Clone, Debug)]
pub(super) struct ReviewedCall {
    pub(super) change: CallChange,
    /// Whether the call breaks only until the pods with a new sidecar have restarted.
    pub(super) awaits_restart: bool,
}

impl ChangeReview {
    /// Applies the change until the returned facts are dropped.
    pub(super) fn new<'i>(
        index: &'i mut Index,
        manifests: &Manifests,
        as_of: Ktime,
    ) -> Result<(Self, ChangedFacts<'i>), CommandError> {
        let root = index.mesh_config(None).root_namespace.clone();
        let was_cut: HashSet<_> =
            find_all_cut_lifelines(index).into_iter().map(|cut| (cut.pod, cut.lifeline)).collect();
        let (lacked_dns_cache, istiods) = (find_all_cut_off_from_dns_cache(index), UsedIstiod::find_all(index, as_of));
        let (conflicts, closed_probes) = (find_all_conflicts(index, &[]), find_closed_probes(index, &[]));
        let border = BorderState::new(index, as_of);
        let applied_facts = || manifests.deltas.iter().filter_map(Delta::fact);
        let declared = applied_facts().filter(|fact| fact.kind() == Kind::Namespace).map(|fact| fact.key().name);
        let known_namespaces = KnownNamespaces::new(index, declared);
        let mut gaps: Vec<ChangeGap> =
            manifests.gaps.iter().cloned().chain(find_kept_labels(index, manifests)).collect();
        let may_lack_namespace =
            manifests.is_namespace_assumed && index.keys(Kind::Pod).iter().all(|key| key.namespace != "default");
        let mut crowded = find_crowded_routes(index, manifests);
        // The calls of new routes need their predictions before the change, so the change is applied twice.
        let before = GatewayState::new(index, as_of);
        let after = GatewayState::new(manifests.apply(index, as_of).map_err(CommandError::input)?.facts.index(), as_of);
        let derived = Some(TrackedRoutes::new(index, &before, &after, as_of));
        let applied = manifests.apply(index, as_of).map_err(CommandError::input)?;
        let AppliedChange { facts, workloads, gaps: workload_gaps, mut notes, restarted } = applied;
        let (gateway_gaps, gateway_notes) = find_blind_spots(&facts, manifests, [&before, &after]);
        gaps.extend(workload_gaps.into_iter().chain(gateway_gaps));
        notes.extend(gateway_notes);
        crowded.extend(find_crowded_routes(facts.index(), manifests));
        gaps.extend(crowded.into_iter().map(|(kind, key)| {
            let text = format!("{} {key} belongs to a Service that has more routes than are simulated", kind.name());
            ChangeGap::unread(text, GapScope::Namespace(key.namespace))
        }));
        // A new pod is among the workloads. Its fact has no address.
        let is_listed = |object: &&ChangedObject| {
            object.kind != Kind::Secret && (object.kind != Kind::Pod || object.action != ObjectAction::NotEvaluated)
        };
        let facts_objects = facts.objects().iter().filter(is_listed);
        let all = facts_objects.clone().map(|ChangedObject { kind, key, action, .. }| (kind.api_name(), key, *action));
        let all =
            all.chain(workloads.iter().map(|ChangedWorkload { kind, key, action }| (kind.as_str(), key, *action)));
        let to_scope = |namespace: &Name| (*namespace != root && !namespace.is_empty()).then(|| namespace.clone());
        let (mut objects, mut namespaces) = (Vec::new(), HashSet::new());
        for (kind, key, action) in all {
            let object = format!("{kind} {key}");
            match action {
                ObjectAction::NotFound if workloads.iter().any(|own| own.kind == kind && own.key == *key) => {
                    notes.push(format!("{object} has no pod among the facts, so no pod is deleted"));
                }
                ObjectAction::NotFound => notes.push(format!("{object} does not exist, so nothing is deleted")),
                ObjectAction::NotEvaluated => {
                    notes.push(format!("{object} is not evaluated, because it is new and has no address yet"));
                }
                ObjectAction::Unchanged => {}
                _ if can_route_anywhere(kind) => drop(namespaces.insert(None)),
                _ => drop(namespaces.insert(to_scope(if kind == "Namespace" { &key.name } else { &key.namespace }))),
            }
            objects.push(ObjectImpact { object, action: action.code().into() });
        }
        for object in facts_objects.filter(|object| object.is_unsimulated) {
            let text = format!("the effect of {} {} is not simulated", object.kind.name(), object.key);
            gaps.push(ChangeGap::unsimulated(text, GapScope::Marked));
        }
        for (key, setting) in
            find_all_conflicts(facts.index(), &restarted).iter().filter(|(key, _)| !conflicts.contains_key(key))
        {
            let text = format!("for the pods of namespace {}, {}", key.1, setting.describe());
            gaps.push(ChangeGap { text, kind: GapKind::NetworkPlugin, scope: GapScope::Marked });
        }
        let probes = find_closed_probes(facts.index(), &restarted).into_iter();
        gaps.extend(probes.filter(|(workload, _)| !closed_probes.contains_key(workload)).map(|(_, text)| ChangeGap {
            text,
            kind: GapKind::NetworkPolicy,
            scope: GapScope::Marked,
        }));
        let deleted = manifests.deleted_secrets.iter().filter(|key| !key.name.starts_with(SecretName::CONFIG_MAP));
        let written = manifests.secrets.values().filter(|own| !own.is_config_map());
        let secrets = written.map(|own| (&own.key, own.is_certificate)).chain(deleted.map(|key| (key, false)));
        let secrets = secrets.filter_map(|(key, is_certificate)| border.describe_secret(key, is_certificate));
        gaps.extend(secrets.map(to_border_gap));
        gaps.extend(find_typos(&facts, &workloads, &known_namespaces));
        gaps.extend(find_unknown_namespaces(applied_facts(), &workloads, &known_namespaces));
        gaps.extend(find_all_cut_off_from_dns_cache(facts.index()).difference(&lacked_dns_cache).map(|pod| {
            ChangeGap { text: describe_closed_dns_cache(pod), kind: GapKind::Lifeline, scope: GapScope::Marked }
        }));
        if may_lack_namespace && namespaces.contains(&Some(Name::from("default"))) {
            let text = "objects without a namespace were put into namespace default, which has no pod among the facts; \
                        choose theirs with -n";
            gaps.push(ChangeGap::unsimulated(text.to_owned(), GapScope::Cluster));
        }
        notes.extend(describe_ignored(manifests));
        notes.extend(manifests.foreign.iter().map(ToString::to_string));
        notes.extend(manifests.ignored_routes.iter().map(ToString::to_string));
        let mut gap_by_namespace = HashMap::new();
        for (position, gap) in gaps.iter().enumerate() {
            let scope = match &gap.scope {
                GapScope::Marked => continue,
                GapScope::Namespace(namespace) => to_scope(namespace),
                GapScope::Cluster => None,
            };
            gap_by_namespace.entry(scope).or_insert(position);
        }
        let cuts = find_all_cut_lifelines(facts.index()).into_iter();
        let cut_off = cuts.filter(|cut| !was_cut.contains(&(cut.pod.clone(), cut.lifeline))).map(|cut| cut.to_string());
        let lost = istiods.iter().filter_map(|istiod| istiod.find_loss(&facts, |key| manifests.stops_deployment(key)));
        let cut_off = cut_off.chain(lost.map(|lost| describe_lost_istiod(&lost))).collect();
        Ok((
            Self {
                objects,
                notes,
                gaps,
                cut_off,
                gap_by_namespace,
                namespaces,
                restarted,
                derived,
                routes: RouteReview::default(),
                border: Some((border, as_of)),
            },
            facts,
        ))
    }

    /// Evaluates the calls, and those that are derived from the routes of gateways.
    pub(super) fn evaluate(&mut self, facts: &mut ChangedFacts<'_>, calls: &[&TrackedCall]) -> Vec<ReviewedCall> {
        let Some(derived) = self.derived.take() else { return self.evaluate_calls(facts, calls) };
        let all: Vec<&TrackedCall> = calls.iter().copied().chain(derived.calls()).collect();
        let mut reviewed = self.evaluate_calls(facts, &all);
        self.routes =
            RouteReview(derived.judge(facts, reviewed.split_off(calls.len()).into_iter().map(|own| own.change)));
        if let Some((before, as_of)) = self.border.take() {
            let changes = before.describe_changes(&BorderState::new(facts.index(), as_of));
            self.gaps.extend(changes.into_iter().map(to_border_gap));
        }
        for (call, own) in calls.iter().zip(&mut reviewed).filter(|(call, _)| call.call.request.is_none()) {
            call.leave_to_derived_calls(&mut own.change);
        }
        reviewed
    }

    /// Evaluates the calls. If pods change with their next restart, `facts` then has these pods, and each call gets
    /// the worst of its effects before, between and after the restarts.
    fn evaluate_calls(&mut self, facts: &mut ChangedFacts<'_>, calls: &[&TrackedCall]) -> Vec<ReviewedCall> {
        let at_once = |call: &&TrackedCall| ReviewedCall { change: call.evaluate(facts), awaits_restart: false };
        let mut reviewed: Vec<ReviewedCall> = calls.iter().map(at_once).collect();
        if !self.restarted.is_empty() {
            self.evaluate_partial_restarts(facts, calls, &mut reviewed);
            facts.replace_pods(std::mem::take(&mut self.restarted), &[]);
            for (call, reviewed) in calls.iter().zip(&mut reviewed) {
                let later = call.evaluate(facts);
                if rank(&later) <= rank(&reviewed.change) {
                    reviewed.change = later.with_doubts_of(reviewed.change.clone());
                } else {
                    reviewed.awaits_restart = reviewed.change.effect == Effect::Breaks;
                    reviewed.change = reviewed.change.clone().with_doubts_of(later);
                }
            }
        }
        for (call, ReviewedCall { change, .. }) in calls.iter().zip(&mut reviewed) {
            let seems_safe = change.after.verdict.class != Class::Rejected
                && !matches!(change.effect, Effect::Unknown | Effect::Decrypts);
            if let Some(gap) = self.find_gap(call, change).filter(|_| seems_safe) {
                change.add_doubt(EffectDoubt::Caveat(Caveat::Gap(gap.kind, gap.text.clone())));
            }
        }
        reviewed
    }

    /// Keeps in `reviewed` the failures that a call has while only some of the pods have restarted.
    fn evaluate_partial_restarts(
        &self,
        facts: &mut ChangedFacts<'_>,
        calls: &[&TrackedCall],
        reviewed: &mut [ReviewedCall],
    ) {
        let find_old = |new: &Pod| facts.index().known_pod(&new.key).map_or_else(|| new.clone(), |old| Pod::clone(old));
        let old_pods: Vec<Pod> = self.restarted.iter().map(find_old).collect();
        let namespaces: HashSet<&Name> = old_pods.iter().map(|pod| &pod.key.namespace).collect();
        for subset in find_partial_restarts(&self.restarted) {
            let pods = subset.iter().zip(self.restarted.iter().zip(&old_pods));
            let pods = pods.map(|(has_restarted, (new, old))| if *has_restarted { new } else { old });
            facts.replace_pods(pods.cloned().collect(), &[]);
            for (call, reviewed) in calls.iter().zip(&mut *reviewed) {
                let is_concerned = call.before.namespaces().iter().any(|namespace| namespaces.contains(namespace));
                if is_concerned && reviewed.change.effect != Effect::Breaks {
                    let between = call.evaluate(facts);
                    // Endpoints with and without a sidecar leave the verdict undetermined, even if all of them work.
                    let may_fail =
                        between.after.verdict.candidates.iter().any(|own| own.reason.class() == Class::Rejected);
                    if (between.effect == Effect::Breaks || between.effect == Effect::Unknown && may_fail)
                        && rank(&between) < rank(&reviewed.change)
                    {
                        reviewed.change = between;
                    }
                }
            }
        }
    }

    fn find_gap(&self, call: &TrackedCall, change: &CallChange) -> Option<&ChangeGap> {
        if self.gap_by_namespace.is_empty() {
            return None;
        }
        let mut scopes = find_namespaces(call, change).cloned().map(Some).chain([None]);
        scopes.find_map(|scope| self.gap_by_namespace.get(&scope)).map(|position| &self.gaps[*position])
    }

    /// Returns whether the change has an object in this namespace, or one for the whole mesh.
    pub(super) fn concerns(&self, namespace: &Name) -> bool {
        self.namespaces.contains(&None) || self.namespaces.contains(&Some(namespace.clone()))
    }

    /// Returns the namespaces of the change, as a test. They include both ends of each call that it concerns.
    pub(super) fn find_scope<'c>(
        &self,
        calls: impl Iterator<Item = (&'c TrackedCall, &'c CallChange)>,
    ) -> impl Fn(&Name) -> bool {
        let calls = calls.filter(|(call, change)| find_namespaces(call, change).any(|own| self.concerns(own)));
        let namespaces: HashSet<&Name> = calls.flat_map(|(call, change)| find_namespaces(call, change)).collect();
        move |namespace| self.concerns(namespace) || namespaces.contains(namespace)
    }

    /// Adds the gaps and the notes of the change itself.
    pub(super) fn cover(&self, coverage: &mut Coverage) {
        coverage.extend(self.gaps.iter().map(|gap| Gap::new(gap.kind, &gap.text)));
        self.routes.cover(coverage);
        self.notes.iter().for_each(|note| coverage.add_note(GapKind::Change, note));
    }
}

/// Returns the namespaces of the client, and of what the call may reach before or after the change.
fn find_namespaces<'c>(call: &'c TrackedCall, change: &'c CallChange) -> impl Iterator<Item = &'c Name> {
    let client = match &call.call.from {
        CallSource::Pod(key) => Some(&key.namespace),
        CallSource::Ip(_) => None,
    };
    call.before.namespaces().iter().chain(change.after.namespaces()).chain(client)
}

fn to_border_gap(text: String) -> ChangeGap {
    ChangeGap::unsimulated(text, GapScope::Marked)
}

fn describe_lost_istiod(LostIstiod { cause, workloads }: &LostIstiod) -> String {
    format!(
        "{cause}, so these workloads are cut off from istiod: {}; their proxies get no new configuration, their \
         certificates expire within a day, and their new pods cannot start",
        name_some(workloads).unwrap_or_default()
    )
}

/// Returns a gap for each namespace of the applied objects that is probably misspelt.
fn find_unknown_namespaces<'f>(
    applied: impl Iterator<Item = &'f Fact>,
    workloads: &[ChangedWorkload],
    known: &KnownNamespaces,
) -> Vec<ChangeGap> {
    let describe = |kind: &str, key: &ObjectKey, has_pods| (key.namespace.clone(), format!("{kind} {key}"), has_pods);
    let created = workloads.iter().filter(|own| own.action == ObjectAction::Created);
    let objects = created.map(|own| describe(&own.kind, &own.key, true));
    let objects = objects.chain(applied.map(|fact| describe(fact.kind().api_name(), &fact.key(), false)));
    let unknown = known.find_unknown(objects).into_iter();
    let gaps = unknown.map(|namespace| ChangeGap {
        text: namespace.to_string(),
        kind: GapKind::UnknownName,
        scope: namespace.similar.map_or(GapScope::Marked, GapScope::Namespace),
    });
    gaps.collect()
}

/// Returns a lower value for a worse effect.
pub(super) fn rank(change: &CallChange) -> (bool, bool, bool, Effect) {
    let effect = change.effect;
    (effect != Effect::Breaks, effect != Effect::Unknown, change.diversion.is_none(), effect)
}

/// Returns whether a manifest or a deletion can change the listeners of a sidecar. Policies cannot.
pub(super) fn can_change_listeners(manifests: &Manifests) -> bool {
    let is_policy = |delta: &Delta| {
        matches!(delta.fact().map(Fact::kind), Some(Kind::PeerAuthentication | Kind::AuthorizationPolicy))
    };
    manifests.has_workloads() || !manifests.deltas.iter().all(is_policy)
}

/// Returns a gap for each deletion that finds nothing, while an object of its kind has a similar name.
fn find_typos(facts: &ChangedFacts<'_>, workloads: &[ChangedWorkload], namespaces: &KnownNamespaces) -> Vec<ChangeGap> {
    let index = facts.index();
    let describe = |kind: &str, key: &ObjectKey, known: Vec<ObjectKey>| {
        let wanted: ObjectName = key.to_string().parse().ok()?;
        let matches = near_matches(&wanted, known.iter().map(|own| (own.namespace.as_str(), own.name.as_str())));
        let text = format!("{kind} {key} is not among the facts; {}", did_you_mean(&matches)?);
        Some(ChangeGap::unsimulated(text, GapScope::Cluster))
    };
    let list_workloads = |kind: &Name| -> Vec<ObjectKey> {
        let keys = index.keys(Kind::Pod);
        let pods = keys.iter().filter_map(|key| index.known_pod(key)).filter(|pod| pod.workload.kind == *kind);
        pods.map(|pod| ObjectKey { namespace: pod.key.namespace.clone(), name: pod.workload.name.clone() }).collect()
    };
    let objects = facts.objects().iter().filter(|own| own.action == ObjectAction::NotFound);
    let objects = objects.filter_map(|ChangedObject { kind, key, .. }| {
        if *kind != Kind::Namespace {
            return describe(kind.api_name(), key, index.keys(*kind));
        }
        let similar = namespaces.find_similar(&key.name)?;
        let text = format!("Namespace {key} is not among the facts (did you mean {similar}?)");
        Some(ChangeGap { text, kind: GapKind::UnknownName, scope: GapScope::Namespace(similar.clone()) })
    });
    let workloads = workloads.iter().filter(|own| own.action == ObjectAction::NotFound);
    objects
        .chain(workloads.filter_map(|own| describe(own.kind.as_str(), &own.key, list_workloads(&own.kind))))
        .collect()
}

/// Returns the routes of the change whose parent has too many routes.
fn find_crowded_routes(index: &Index, manifests: &Manifests) -> BTreeSet<(Kind, ObjectKey)> {
    let objects = manifests.deltas.iter().filter_map(|delta| match delta {
        Delta::Remove(kind, key) => Some((*kind, key.clone())),
        _ => delta.fact().map(|fact| (fact.kind(), fact.key())),
    });
    objects.filter(|(kind, key)| kind.is_route() && index.is_route_past_limit(*kind, key)).collect()
}

/// Returns a gap for each namespace in ambient mode whose manifest lacks the label for it.
fn find_kept_labels(index: &Index, manifests: &Manifests) -> Vec<ChangeGap> {
    let find = |delta: &Delta| {
        let Fact::Namespace(namespace) = delta.fact()? else { return None };
        let is_ambient = index.namespace(&namespace.name)?.labels.get(DATAPLANE_MODE)? == "ambient";
        let text = format!(
            "the manifest of Namespace {} lacks {DATAPLANE_MODE}; the answer assumes that the label stays, but \
             `kubectl apply` removes it if an earlier manifest has set it",
            namespace.name
        );
        let is_missing = is_ambient && namespace.labels.get(DATAPLANE_MODE).is_none();
        is_missing.then(|| ChangeGap::unsimulated(text, GapScope::Namespace(namespace.name.clone())))
    };
    manifests.deltas.iter().filter_map(find).collect()
}

fn describe_ignored(manifests: &Manifests) -> Option<String> {
    let kinds: Vec<_> = manifests.ignored.iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
    (!kinds.is_empty()).then(|| {
        format!("these objects are not evaluated, nor are their pods if they create any: {}", kinds.join(", "))
    })
}

/// Describes possible effects of the change that the evaluated connections cannot show.
pub(super) fn describe_blind_spots(objects: &[ChangedObject], manifests: &Manifests) -> Vec<String> {
    let mut texts = vec!["a route may depend on the path or the headers of a request, which are not kept".to_owned()];
    if objects.iter().any(|object| matches!(object.action, ObjectAction::Created | ObjectAction::Configured)) {
        texts.push("a webhook of the API server may change the objects before it stores them".to_owned());
    }
    if manifests.has_workloads() {
        texts.push("workloads are evaluated after their rollouts, not while old and new pods run together".to_owned());
    }
    let is_deleted = |object: &&ChangedObject| object.kind == Kind::Service && object.action == ObjectAction::Deleted;
    let deleted: BTreeSet<&ObjectKey> = objects.iter().filter(is_deleted).map(|object| &object.key).collect();
    texts.extend(deleted.into_iter().map(|ObjectKey { namespace, name }| {
        format!("clients that find their destination by the DNS name {name}.{namespace} no longer find it")
    }));
    texts
}
