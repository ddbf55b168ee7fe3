//! `impact --ambient`: the move of a namespace from sidecars to ambient mode, as a change like any other, and what no
//! single call shows of it.

use super::review::ChangeReview;
use crate::command::facts::KnownNamespaces;
use crate::command::text::count;
use anyhow::anyhow;
use std::borrow::Cow;
use tracer_api::{ClusterFlags, Fix, ImpactMigration, MigrationLoss};
use tracer_istio::fix::ObjectChange;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::{Effect, Migration, TrackedCall, label_for_ambient, review_migration};
use tracer_istio::mesh::enrolment::{AgentState, NodeAgent};
use tracer_istio::mesh::facts::{Enrolment, Fact};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Ktime, Name};
use tracer_objects::{ChangeGap, FactsLocation, GapScope, IstioInstallation, Manifests};
use tracer_program::exit::CommandError;

/// The change that `impact` evaluates.
#[derive(Clone, Copy, Debug)]
pub struct Change<'a> {
    pub manifests: &'a Manifests,
    /// The namespace that also moves to ambient mode.
    pub ambient: Option<&'a str>,
}

impl<'a> Change<'a> {
    /// Returns the manifests, and with them the new labels of the namespace that moves.
    pub(super) fn resolve(self, index: &Index) -> Result<Cow<'a, Manifests>, CommandError> {
        let Some(label) = self.relabel(index)? else { return Ok(Cow::Borrowed(self.manifests)) };
        let (mut manifests, namespace) = (self.manifests.clone(), label.after.key().name);
        manifests.gaps.extend(find_missing_agent(index, &namespace));
        manifests.deltas.push(index.keep_unread(label.after));
        Ok(Cow::Owned(manifests))
    }

    fn relabel(self, index: &Index) -> Result<Option<ObjectChange>, CommandError> {
        let Some(name) = self.ambient.map(tracer_text::object_name) else { return Ok(None) };
        let Some(old) = index.namespace(&name) else {
            let known = KnownNamespaces::new(index, std::iter::empty());
            let hint = known.find_similar(&name).map_or_default(|own| format!(" (did you mean {own}?)"));
            return Err(CommandError::input(anyhow!("cannot move Namespace {name}: it is not among the facts{hint}")));
        };
        let after = Fact::Namespace(label_for_ambient(old));
        Ok(Some(ObjectChange { before: Some(Fact::Namespace(old.clone())), after, weakens: Vec::new() }))
    }

    /// Returns what the move loses, and the commands that make it. The calls are then evaluated with these commands.
    pub(super) fn review(
        self,
        index: &mut Index,
        calls: &[&TrackedCall],
        cluster: &ClusterFlags,
        as_of: Ktime,
    ) -> Result<Option<ImpactMigration>, CommandError> {
        let Some(label) = self.relabel(index)? else { return Ok(None) };
        let (namespace, mut manifests) = (label.after.key().name, self.resolve(index)?.into_owned());
        let plain: Vec<_> = calls.iter().map(|tracked| &tracked.call).collect();
        let mut applied = manifests.apply(index, as_of).map_err(CommandError::input)?;
        let Migration { losses, mut changes, mut restarts } = review_migration(&mut applied.facts, &namespace, &plain);
        let is_restarted = |workload| applied.restarted.iter().any(|pod| pod.workload == workload);
        let keeping = restarts.extract_if(.., |own| !is_restarted(own.workload.clone()));
        let keeping: Vec<String> = keeping.map(|own| format!("{} {}", own.workload.kind, own.workload.name)).collect();
        for change in &changes {
            // istiod's pods for a Gateway are derived from its manifest.
            if let (Fact::Gateway(_), Some(text)) =
                (&change.after, Fix::for_changes(std::slice::from_ref(change)).patch)
            {
                let istio = IstioInstallation::default();
                manifests.add_text(&FactsLocation::Stdin, &text, &namespace, &istio).map_err(CommandError::input)?;
            } else {
                manifests.deltas.push(applied.facts.index().keep_unread(change.after.clone()));
            }
        }
        drop(applied);
        let (mut review, mut changed) = ChangeReview::new(index, &manifests, as_of)?;
        let reviewed = review.evaluate(&mut changed, calls);
        let tally = |effect, is_passing| {
            reviewed.iter().filter(|own| own.change.effect == effect && own.awaits_restart == is_passing).count() as u64
        };
        changes.extend((label.before.as_ref() != Some(&label.after)).then_some(label));
        let mut fix = Fix::for_migration(&changes, &restarts, cluster);
        let keeps = |name| format!("{name} keeps its sidecar, because its own labels or annotations ask for one.");
        fix.warnings.extend(keeping.iter().map(keeps));
        Ok(Some(ImpactMigration {
            namespace,
            losses: losses.iter().map(MigrationLoss::from).collect(),
            breaks: tally(Effect::Breaks, false),
            breaks_until_restart: tally(Effect::Breaks, true),
            undecided: tally(Effect::Unknown, false),
            fix,
        }))
    }
}

/// Returns a gap unless each node with a sidecar of the namespace has a ready ztunnel and a ready istio-cni.
fn find_missing_agent(index: &Index, namespace: &Name) -> Option<ChangeGap> {
    let pods = index.pods_in(namespace).filter(|pod| !pod.gone && matches!(*pod.enrolment, Enrolment::Sidecar(_)));
    let agents = pods.flat_map(|pod| [NodeAgent::Ztunnel, NodeAgent::Cni].map(|agent| (agent, &pod.node)));
    let lacking = agents.filter(|(agent, node)| !matches!(index.find_agent(*agent, node), AgentState::Ready(_)));
    let (agent, node) = lacking.min_by_key(|(_, node)| *node)?;
    let state = agent.describe(index, node).unwrap_or_else(|| format!("No {agent} of node {node} is among the facts."));
    let text = format!("the answer assumes that ambient mode runs on each node. {}", state.trim_end_matches('.'));
    Some(ChangeGap { text, kind: GapKind::Facts, scope: GapScope::Marked })
}

/// Returns the part of the summary about the objects.
pub(super) fn summarize(migration: &ImpactMigration) -> Option<String> {
    (!migration.losses.is_empty())
        .then(|| format!("{} would stop working", count(migration.losses.len() as u64, "object")))
}
