//! Decides which Deployments and ConfigMaps of the control planes are watched by name. This module sends no request.
//!
//! Any user who may create a Deployment can label it as an istiod, and any pod can name a revision. So each set has a
//! limit.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tokio::sync::watch;
use tracer_istio::mesh::facts::{INJECTOR_NAME, name_for_revision};
use tracer_objects::object::{ObjectKind, ObjectRef, Pod};
use tracer_objects::{IstioInstallation, Istiod};

/// The largest number of istiods that are read.
const MAX_ISTIODS: usize = 16;
/// The largest number of revisions that are taken from pods.
const MAX_SEEN_REVISIONS: usize = 16;
/// The revisions of Google's managed control plane, which runs outside the cluster.
const MANAGED_REVISIONS: [&str; 3] = ["asm-managed", "asm-managed-rapid", "asm-managed-stable"];
const DEFAULT_REVISION: &str = "default";

/// The reason why a ConfigMap is watched. If there are several, the last one counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum ConfigMapRole {
    /// It may belong to a control plane without a Deployment.
    Guessed,
    /// An istiod names it in `SHARED_MESH_CONFIG`. istiod also runs without it.
    Shared,
    /// It has the settings of an istiod, or of a revision in `--revisions`.
    Own,
}

/// The Deployments of istiod that the API server has reported.
#[derive(Default)]
pub(super) struct FoundIstiods {
    found: BTreeMap<ObjectRef, FoundIstiod>,
}

pub(super) struct FoundIstiod {
    pub(super) istiod: Istiod,
    /// The creation time in RFC 3339, which sorts as text.
    pub(super) created: String,
    /// Whether the search by label has reported it, and not only a watch by name.
    pub(super) is_labelled: bool,
}

/// The revisions that have injected the sidecars of the watched pods.
#[derive(Clone, Default)]
pub(in crate::watch) struct SeenRevisions {
    /// The oldest first.
    names: VecDeque<String>,
    /// Whether the initial list of pods is complete or forbidden.
    pub(super) is_complete: bool,
}

/// Collects [`SeenRevisions`] from the watches of pods.
#[derive(Clone, Default)]
pub(in crate::watch) struct RevisionSightings(watch::Sender<SeenRevisions>);

#[derive(Deserialize)]
struct SidecarStatus<'t> {
    revision: &'t str,
}

impl RevisionSightings {
    /// Notes the revision of a pod. The injector writes its own revision, also if a revision tag has selected it.
    pub(in crate::watch) fn add(&self, pod: &Pod) {
        let status = pod.metadata.annotations.get("sidecar.istio.io/status");
        let Some(SidecarStatus { revision }) = status.and_then(|status| serde_json::from_str(status).ok()) else {
            return;
        };
        self.0.send_if_modified(|SeenRevisions { names, .. }| {
            let is_new = is_dns_label(revision) && !names.iter().any(|name| name == revision);
            if is_new {
                names.push_back(revision.to_owned());
                names.drain(..names.len().saturating_sub(MAX_SEEN_REVISIONS));
            }
            is_new
        });
    }

    pub(in crate::watch) fn set_complete(&self) {
        self.0.send_if_modified(|seen| !std::mem::replace(&mut seen.is_complete, true));
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<SeenRevisions> {
        self.0.subscribe()
    }
}

/// Returns whether the text is a valid name of a namespace or a revision.
pub(in crate::watch) fn is_dns_label(text: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&text.len()) && text.bytes().all(is_valid) && !text.starts_with('-') && !text.ends_with('-')
}

impl FoundIstiods {
    /// Adds or replaces an istiod. Returns the Deployment that is evicted for it, which can be the new one.
    ///
    /// The istiods in the usual namespaces stay, and otherwise the oldest. A newcomer cannot displace a running mesh.
    pub(super) fn insert(&mut self, deployment: ObjectRef, found: FoundIstiod) -> Option<ObjectRef> {
        self.found.insert(deployment, found);
        if self.found.len() <= MAX_ISTIODS {
            return None;
        }
        let is_unusual = |object: &ObjectRef| !IstioInstallation::USUAL_NAMESPACES.contains(&&*object.namespace);
        let (last, _) = self.found.iter().max_by_key(|(object, found)| (is_unusual(object), &found.created))?;
        let last = last.clone();
        self.found.remove(&last);
        Some(last)
    }

    pub(super) fn is_labelled(&self, deployment: &ObjectRef) -> bool {
        self.found.get(deployment).is_some_and(|found| found.is_labelled)
    }

    /// Removes the istiods that `is_gone` accepts, and returns their Deployments.
    pub(super) fn remove_all(&mut self, is_gone: impl Fn(&ObjectRef, &FoundIstiod) -> bool) -> Vec<ObjectRef> {
        self.found.extract_if(.., |object, found| is_gone(object, found)).map(|(object, _)| object).collect()
    }

    /// Returns the Deployments to watch by name, because the search by label is forbidden or has not found them.
    pub(super) fn plan_deployments(&self, istio: &IstioInstallation, can_search: bool) -> BTreeSet<ObjectRef> {
        let labelled = || self.found.values().filter(|found| can_search && found.is_labelled);
        let default = (istio.revisions.is_empty() && labelled().next().is_none()).then_some(DEFAULT_REVISION);
        let is_missing = |revision: &&str| labelled().all(|found| found.istiod.revision != *revision);
        let deployment = |revision| ObjectRef {
            kind: ObjectKind::Deployment,
            namespace: istio.namespace.clone(),
            name: if revision == DEFAULT_REVISION { "istiod".to_owned() } else { format!("istiod-{revision}") },
        };
        istio.revisions.iter().map(String::as_str).filter(is_missing).chain(default).map(deployment).collect()
    }

    /// Returns the ConfigMaps of the injectors.
    pub(super) fn plan_injectors(&self) -> impl Iterator<Item = (ObjectRef, ConfigMapRole)> {
        self.found.values().map(|FoundIstiod { istiod, .. }| {
            let name = name_for_revision(INJECTOR_NAME, &istiod.revision).to_string();
            (ObjectRef { kind: ObjectKind::ConfigMap, namespace: istiod.namespace.clone(), name }, ConfigMapRole::Own)
        })
    }

    /// Returns the ConfigMaps to watch. `confirmed` are the guessed ones that exist: they stay, even if pods name so many
    /// other revisions that `seen` has lost theirs.
    pub(super) fn plan_config_maps<'c>(
        &self,
        istio: &IstioInstallation,
        seen: &SeenRevisions,
        confirmed: impl Iterator<Item = &'c ObjectRef>,
    ) -> BTreeMap<ObjectRef, ConfigMapRole> {
        let mut planned = BTreeMap::new();
        let mut add = |namespace: &str, name: String, role: ConfigMapRole| {
            let object = ObjectRef { kind: ObjectKind::ConfigMap, namespace: namespace.to_owned(), name };
            planned.entry(object).and_modify(|known| *known = role.max(*known)).or_insert(role);
        };
        let istiods = || self.found.values().map(|found| &found.istiod);
        for Istiod { namespace, config_map, shared_config_map, .. } in istiods() {
            add(namespace, config_map.clone(), ConfigMapRole::Own);
            if let Some(shared) = shared_config_map {
                add(namespace, shared.clone(), ConfigMapRole::Shared);
            }
        }
        // An istiod elsewhere can be any user's, so it does not end the search in the namespace of the flag.
        let is_trusted = |istiod: &&Istiod| {
            istiod.namespace == istio.namespace || IstioInstallation::USUAL_NAMESPACES.contains(&&*istiod.namespace)
        };
        let has_trusted = istiods().any(|istiod| is_trusted(&istiod));
        let usual = [DEFAULT_REVISION].into_iter().chain(MANAGED_REVISIONS).filter(|_| !has_trusted);
        let named = istio.revisions.iter().chain(&seen.names).map(String::as_str);
        for revision in named.chain(usual).filter(|revision| istio.reads_revision(revision)) {
            let mut of_revision = istiods().filter(|istiod| istiod.revision == revision).peekable();
            let is_required = !istio.revisions.is_empty() && of_revision.peek().is_none();
            if of_revision.any(|istiod| is_trusted(&istiod)) {
                continue;
            }
            let role = if is_required { ConfigMapRole::Own } else { ConfigMapRole::Guessed };
            add(&istio.namespace, Istiod::config_map_name(revision), role);
            if is_required && istio.namespace == "aks-istio-system" {
                add(&istio.namespace, format!("istio-shared-configmap-{revision}"), ConfigMapRole::Guessed);
            }
        }
        for object in confirmed.take(MAX_SEEN_REVISIONS) {
            add(&object.namespace, object.name.clone(), ConfigMapRole::Guessed);
        }
        planned
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tracer_objects::Object;

    fn add(istiods: &mut FoundIstiods, namespace: &str, revision: &str, year: u32) -> Option<String> {
        let (namespace, name) = (namespace.to_owned(), format!("istiod-{revision}"));
        let deployment = ObjectRef { kind: ObjectKind::Deployment, namespace: namespace.clone(), name };
        let config_map = Istiod::config_map_name(revision);
        let istiod = Istiod { namespace, revision: revision.to_owned(), config_map, shared_config_map: None };
        let found = FoundIstiod { istiod, created: format!("{year}-01-01T00:00:00Z"), is_labelled: true };
        istiods.insert(deployment, found).map(|evicted| evicted.namespace)
    }

    #[test]
    fn a_flood_of_istiods_displaces_neither_an_older_one_nor_one_in_a_usual_namespace() {
        let mut istiods = FoundIstiods::default();
        add(&mut istiods, "mesh", "old", 2020);
        for number in 0..100 {
            assert!(add(&mut istiods, "tenant", &format!("r{number}"), 2025).is_none_or(|evicted| evicted == "tenant"));
        }
        assert_eq!(add(&mut istiods, "istio-system", "new", 2026).as_deref(), Some("tenant"));
        let planned = istiods.plan_config_maps(&IstioInstallation::default(), &SeenRevisions::default(), [].iter());
        assert_eq!(planned.len(), MAX_ISTIODS);
        assert_eq!(planned.keys().filter(|object| object.namespace != "tenant").count(), 2);
    }

    #[test]
    fn takes_few_revisions_from_pods_and_only_valid_names() {
        let sightings = RevisionSightings::default();
        let valid = (0..100).map(|number| format!("r{number}"));
        for revision in valid.chain(["", "a,b=c", "../secrets", "A", &"a".repeat(64)].map(str::to_owned)) {
            let annotations = json!({ "sidecar.istio.io/status": json!({ "revision": revision }).to_string() });
            let pod = ObjectKind::Pod.decode(json!({ "metadata": { "annotations": annotations } }));
            let Ok(Object::Pod(pod)) = pod else { panic!("not a pod") };
            sightings.add(&pod);
        }
        let expected: Vec<_> = (100 - MAX_SEEN_REVISIONS..100).map(|number| format!("r{number}")).collect();
        assert_eq!(sightings.subscribe().borrow().names, expected);
    }
}
