//! The impact of a change on the routes of gateways, and the parts of it that their derived calls cannot show.

use super::coverage::UnknownEffects;
use super::groups::name_some;
use super::guard::ImpactGuard;
use crate::command::text::count;
use std::collections::{BTreeSet, HashMap, HashSet};
use tracer_api::{Coverage, RouteImpact};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{ChangedFacts, ChangedObject, Effect, GatewayState, ObjectAction, RouteChange};
use tracer_istio::mesh::facts::{Kind, ObjectKey, SecretName};
use tracer_istio::mesh::gateway::find_gateways;
use tracer_istio::mesh::gateway::orphans::OrphanFault;
use tracer_istio::mesh::index::Index;
use tracer_istio::verdict::{Cause, Reason};
use tracer_objects::{ChangeGap, GapScope, Manifests};

/// The results for all derived calls.
#[derive(Debug, Default)]
pub(super) struct RouteReview(pub(super) Vec<RouteChange>);

impl RouteReview {
    pub(super) fn has_problems(&self, guard: &ImpactGuard) -> bool {
        self.0.iter().any(|own| guard.is_problem(own.change.effect, &own.change))
    }

    /// Returns the calls that the change affects, the worst effect first.
    pub(super) fn list_affected(&self) -> Vec<RouteImpact> {
        let mut affected: Vec<_> = self.0.iter().filter(|own| own.change.effect != Effect::None).collect();
        affected.sort_by_key(|own| own.change.effect);
        affected.into_iter().map(RouteImpact::from).collect()
    }

    /// Adds the gaps of the unknown effects, and a note about the new routes that fail.
    pub(super) fn cover(&self, coverage: &mut Coverage) {
        let mut unknown = UnknownEffects::default();
        for own in &self.0 {
            unknown.add_doubts(&own.change.doubts, &own.url);
        }
        coverage.extend(unknown.into_gaps());
        let describe = |own: &RouteChange| {
            let verdict = &own.change.after.verdict;
            let why = verdict.cause().map(Cause::code).or(verdict.reason.map(Reason::code));
            format!("{} ({})", own.url, why.unwrap_or("rejected"))
        };
        if let Some(calls) = name_some(&self.0.iter().filter(|own| own.is_new_failure()).map(describe).collect()) {
            coverage.add_note(
                GapKind::Change,
                format!("these calls to new routes fail before and after the change: {calls}"),
            );
        }
    }

    /// Returns the part of the answer's headline that is about routes.
    pub(super) fn summarize(&self) -> Option<String> {
        let find = |effect| self.0.iter().filter(|own| own.change.effect == effect).count();
        let all = format!("{} to the routes of gateways", count(self.0.len() as u64, "call"));
        match (self.0.len(), find(Effect::Breaks), find(Effect::Unknown), self.0.len() - find(Effect::None)) {
            (0, ..) => None,
            (_, 0, 0, 0) => Some(format!("no effect is known on {all}")),
            (_, 0, 0, affected) => Some(format!("{affected} of {all} would change")),
            (_, 0, unknown, _) => Some(format!("{unknown} of {all} cannot be predicted")),
            (_, broken, ..) => Some(format!("{broken} of {all} would break")),
        }
    }
}

/// Returns the gaps and the notes about the gateways' objects of a change that no derived call shows.
pub(super) fn find_blind_spots(
    facts: &ChangedFacts<'_>,
    manifests: &Manifests,
    [before, after]: [&GatewayState; 2],
) -> (Vec<ChangeGap>, Vec<String>) {
    let is_changed = |own: &&ChangedObject| !matches!(own.action, ObjectAction::Unchanged | ObjectAction::NotEvaluated);
    let changed: HashMap<_, _> =
        facts.objects().iter().filter(is_changed).map(|own| ((own.kind, &own.key), own.action)).collect();
    let (mut gaps, mut notes) = (BTreeSet::new(), BTreeSet::new());
    for (state, is_before) in [(before, true), (after, false)] {
        for orphan in &state.orphans {
            let action = changed.get(&(orphan.object.kind, &orphan.object.key));
            match (action.map(|own| (*own == ObjectAction::Deleted) == is_before), &orphan.fault) {
                (Some(true), OrphanFault::Detached { .. }) if !is_before => drop(notes.insert(orphan.to_string())),
                (None | Some(false), _) | (_, OrphanFault::Detached { .. }) => {}
                (Some(true), _) => drop(gaps.insert(format!("{orphan}, so its calls are not checked"))),
            }
        }
    }
    let index = facts.index();
    for ((kind, key), action) in &changed {
        let is_unsimulated =
            *kind == Kind::Ingress && matches!(action, ObjectAction::Configured | ObjectAction::Deleted);
        gaps.extend(is_unsimulated.then(|| format!("the effect of {} {key} is not simulated", kind.api_name())));
    }
    for object in facts.objects().iter().filter(|own| own.kind == Kind::Ingress && own.action != ObjectAction::Deleted)
    {
        notes.insert(format!("the routes of Ingress {} are neither compared nor simulated", object.key));
    }
    for key in &manifests.internal_services {
        let mut balancers = index.left_out_of(Kind::Service, key).into_iter().flat_map(|own| &own.unsimulated);
        let selects_gateway = || {
            let selector = index.service(key).map(|service| &service.selector).filter(|own| !own.is_empty());
            index
                .pods_in(&key.namespace)
                .any(|pod| pod.is_gateway() && selector.is_some_and(|own| own.selects(&pod.labels)))
        };
        if balancers.any(|field| field.path.starts_with("status.loadBalancer")) && selects_gateway() {
            gaps.insert(format!("Service {key} loses the load balancer of a gateway, which is not simulated"));
        }
    }
    gaps.extend(find_doubtful_certificates(index, manifests, before, after));
    let mut gaps: Vec<_> =
        gaps.into_iter().map(|text| ChangeGap { text, kind: GapKind::Gateway, scope: GapScope::Marked }).collect();
    let has_gateway_objects = changed.keys().any(|(kind, _)| matches!(kind, tracer_istio::gateway_kind!(Kind)));
    gaps.extend(
        find_missing_facts(index, has_gateway_objects).filter(|_| !changed.is_empty() || manifests.has_workloads()),
    );
    (gaps, name_some(&notes).into_iter().collect())
}

/// Returns a sentence for each certificate that the change deletes, or replaces by one that may not exist.
fn find_doubtful_certificates(
    index: &Index,
    manifests: &Manifests,
    before: &GatewayState,
    after: &GatewayState,
) -> Vec<String> {
    let [old, new] = [before, after].map(|state| state.certificates.iter().collect::<HashSet<_>>());
    let losers: HashSet<_> = old.difference(&new).map(|(gateway, _)| gateway).collect();
    let known: HashSet<&ObjectKey> =
        index.secrets().map(|own| &own.key).chain(old.iter().map(|(_, key)| key)).collect();
    let describe = |(gateway, secret): &&(_, ObjectKey)| match () {
        () if manifests.secrets.contains_key(secret) => None,
        () if manifests.deleted_secrets.contains(secret) => {
            let (kind, name) = secret
                .name
                .strip_prefix(SecretName::CONFIG_MAP)
                .map_or(("Secret", &*secret.name), |name| ("ConfigMap", name));
            let namespace = &secret.namespace;
            Some(format!("the change deletes the {kind} {namespace}/{name}, which is a certificate of {gateway}"))
        }
        () if losers.contains(gateway) && !known.contains(secret) => Some(format!(
            "{gateway} changes to the certificate {secret}, which may not exist, because Secrets are not read"
        )),
        () => None,
    };
    new.iter().filter_map(describe).collect()
}

/// Returns a gap if the facts lack the Gateways or routes that the change may affect.
fn find_missing_facts(index: &Index, has_gateway_objects: bool) -> Option<ChangeGap> {
    let kinds = [Kind::IstioGateway, Kind::Gateway, Kind::GatewayClass, Kind::ReferenceGrant];
    let has_gateways =
        has_gateway_objects || index.istio_gateways().next().is_some() || index.gateways().next().is_some();
    let (kind, why) = match () {
        () if kinds.iter().any(|kind| index.is_withheld(*kind))
            && (has_gateways || !find_gateways(index).is_empty()) =>
        {
            (GapKind::Permission, "Gateways or their grants may not be read")
        }
        () if index.lacks_gateway_routes() && has_gateways => {
            (GapKind::Gateway, "only the daemons on the nodes of gateways keep them; take the facts from --kube")
        }
        () if has_gateway_objects && !index.is_synced(Kind::IstioGateway) => {
            (GapKind::Gateway, "the facts were recorded without Gateways; take the facts from --kube")
        }
        () if (index.is_withheld(Kind::ListenerSet) || !index.is_synced(Kind::ListenerSet))
            && index.gateways().any(|gateway| gateway.set_namespaces.is_some()) =>
        {
            (GapKind::Permission, "ListenerSets were not read")
        }
        () => return None,
    };
    let text = format!("the routes of gateways are not checked, because {why}");
    Some(ChangeGap { text, kind, scope: GapScope::Marked })
}
