//! What an answer of `impact` covers: the gaps of its facts, and those of the calls with an unknown effect.

use super::groups::name_some;
use crate::command::facts::InputGaps;
use crate::command::text::count;
use std::collections::{BTreeMap, BTreeSet};
use tracer_api::{Coverage, Gap};
use tracer_istio::gap::GapKind;
use tracer_istio::impact::EffectDoubt;
use tracer_istio::mesh::facts::Kind;
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;
use tracer_istio::verdict::Cause;
use tracer_objects::derive::Assumptions;
use tracer_recording::inventory::{ConnectionStats, Inventory};

/// What the facts lack before the change.
#[derive(Debug)]
pub(super) struct FactsLimits {
    mesh: Vec<String>,
    /// Whether the facts show a control plane. Otherwise, they may be only the manifests of an application, for which
    /// Istio's defaults are the best guess.
    has_control_plane: bool,
    root: Name,
    unread: Vec<Gap>,
    input: InputGaps,
    assumed: Vec<String>,
}

/// Collects the reasons for unknown effects, so that many calls with one reason are one gap.
#[derive(Default)]
pub(super) struct UnknownEffects(BTreeMap<(GapKind, String), BTreeSet<String>>);

impl FactsLimits {
    /// `left_out` has the objects that could not be read.
    pub(super) fn new(index: &Index, left_out: &[String], input: InputGaps, assumed: &Assumptions) -> Self {
        let revisions = index.missing_revisions().map(|revision| revision.to_string());
        let unread = left_out.iter().map(|object| Gap::new(GapKind::Facts, format!("left out of the facts: {object}")));
        let withheld = index.withheld_network_policies().map(|kind| {
            let says = format!("objects of the kind {} may deny calls, but may not be read", kind.name());
            Gap::new(GapKind::Policies, says).with_remedy(GapKind::Permission.remedy())
        });
        Self {
            mesh: index.mesh_doubts().into_iter().chain(revisions).collect(),
            has_control_plane: index.has_control_plane(),
            root: index.mesh_config(None).root_namespace.clone(),
            unread: unread.chain(withheld).collect(),
            input,
            assumed: assumed.summarize(),
        }
    }

    /// Adds a gap if a network plugin has translated a connection, and the facts lack the settings of every plugin.
    pub(super) fn with_translations(mut self, index: &Index, inventory: &Inventory) -> Self {
        let is_translated =
            |own: &ConnectionStats| own.is_translated || own.verdict.cause == Some(Cause::SocketLoadBalancing);
        if Kind::PLUGIN_SETTINGS.iter().all(|kind| index.keys(*kind).is_empty())
            && inventory.iter().any(|(_, _, stats)| is_translated(stats))
        {
            let gap = Gap::new(
                GapKind::NetworkPlugin,
                "a network plugin has translated calls in connect(), but the facts lack its settings",
            );
            self.unread.push(gap.with_remedy("add ConfigMap cilium-config or FelixConfiguration default to the facts"));
        }
        self
    }

    /// Starts the coverage of a question about the calls of the namespaces that `bears` accepts.
    pub(super) fn cover(&self, lack: Option<Gap>, bears: impl Fn(&Name) -> bool) -> Coverage {
        let mut coverage = Coverage::new(lack);
        self.mesh.iter().for_each(|says| coverage.add_if(self.has_control_plane, Gap::new(GapKind::MeshConfig, says)));
        coverage.extend(self.unread.iter().cloned());
        coverage.extend(self.input.select(|namespace| *namespace == self.root || bears(namespace)));
        self.assumed.iter().for_each(|says| coverage.add_note(GapKind::Facts, says));
        coverage
    }

    /// Returns whether a control plane exists whose settings are unknown.
    pub(super) fn lacks_mesh_config(&self) -> bool {
        self.has_control_plane && self.is_mesh_assumed()
    }

    pub(super) fn is_mesh_assumed(&self) -> bool {
        !self.mesh.is_empty()
    }
}

/// Adds to the headline of an answer what it rests on.
pub(super) fn qualify_summary(summary: &str, is_mesh_assumed: bool, gaps: usize) -> String {
    let assumption = if is_mesh_assumed { ", if the assumed mesh configuration is right" } else { "" };
    let gaps = if gaps == 0 { String::new() } else { format!("; the answer has {}", count(gaps as u64, "gap")) };
    format!("{summary}{assumption}{gaps}")
}

impl UnknownEffects {
    /// `call` describes the call, as in `shop/cart -> shop/web:80`.
    pub(super) fn add(&mut self, kind: GapKind, why: String, call: &str) {
        self.0.entry((kind, why)).or_default().extend((!call.is_empty()).then(|| call.to_owned()));
    }

    pub(super) fn add_doubts(&mut self, doubts: &[EffectDoubt], call: &str) {
        for doubt in doubts {
            let (kind, call) = match doubt {
                // A gap of the change has the same text, and so is listed only once.
                EffectDoubt::Caveat(caveat) => (caveat.kind(), ""),
                EffectDoubt::OtherPeers(caveat) => (caveat.kind(), call),
                EffectDoubt::UndeclaredPort(..) => (GapKind::Server, ""),
                EffectDoubt::OpenOutcome => (GapKind::OpenOutcome, call),
                EffectDoubt::OpenConnection => (GapKind::OpenConnections, call),
            };
            self.add(kind, doubt.to_string(), call);
        }
    }

    pub(super) fn into_gaps(self) -> impl Iterator<Item = Gap> {
        self.0.into_iter().map(|((kind, why), calls)| {
            let gap = Gap::new(kind, name_some(&calls).map_or(why.clone(), |calls| format!("{why} ({calls})")));
            match kind {
                GapKind::OpenOutcome => gap.with_remedy("describe such a call closely, to `explain` or in --calls"),
                _ => gap,
            }
        })
    }
}
