//! The revisions of Istio in the cluster, and which of them configures a pod.
//!
//! A revision is an istiod with its one or two ConfigMaps. Any user can create objects that look like these, so one
//! namespace is chosen as that of the control plane. An istiod in another namespace configures only the pods that name
//! its revision, and only if the chosen namespace lacks this revision.

use super::Index;
use crate::mesh::enrolment::{AgentState, NodeAgent};
use crate::mesh::facts::{
    ControlPlane, DEFAULT_REVISION, Enrolment, INJECTOR_NAME, InjectionWebhook, MeshConfig, MeshConfigMap, MeshSetting,
    ObjectKey, OutboundPolicy, Pod, Timestamp, USUAL_ISTIO_NAMESPACES, name_for_revision,
};
use crate::mesh::hosts::ClusterDomain;
use crate::net::Name;
use rustc_hash::FxHashMap as HashMap;
use std::collections::{BTreeMap, BTreeSet};

/// The label by which a pod or namespace names a revision or a tag.
const REVISION_LABEL: &str = "istio.io/rev";
/// The start of the name of a tag's Service.
const TAG_SERVICE: &str = "istiod-revision-tag-";
/// The start of the name of the shared ConfigMap on AKS. The revision follows.
const AKS_SHARED_CONFIG: &str = "istio-shared-configmap-";
/// The namespaces in which ztunnel and istio-cni run on some platforms, instead of istiod's.
const AGENT_NAMESPACES: [&str; 3] = ["kube-system", "ztunnel", "istio-cni"];
/// The largest number of revisions. A real mesh has two or three.
const MAX_REVISIONS: usize = 16;

/// An istiod with the mesh configuration that it uses.
#[derive(Clone, PartialEq, Debug)]
pub struct Revision {
    /// istiod's defaults if the Deployment is unknown, as in a managed mesh.
    pub istiod: ControlPlane,
    pub mesh: MeshConfig,
    /// The ConfigMaps that istiod reads, including missing ones.
    pub(crate) config_maps: Vec<ObjectKey>,
    pub(super) has_deployment: bool,
    /// A sentence for each of `config_maps` that is missing or unreadable.
    pub(super) gaps: Vec<String>,
}

/// The objects of the control plane, and the revisions that follow from them.
#[derive(Debug)]
pub(super) struct Revisions {
    pub(super) config_maps: BTreeMap<ObjectKey, MeshConfigMap>,
    pub(super) deployments: BTreeMap<ObjectKey, ControlPlane>,
    pub(super) webhooks: HashMap<Name, InjectionWebhook>,
    /// The keys of the Services whose names begin with `istiod`.
    pub(super) services: BTreeSet<ObjectKey>,
    /// The pods of each node that look like an agent of ambient mode.
    agents: HashMap<Name, Vec<AgentPod>>,
    /// The main revision comes first. It configures the proxies that name no revision.
    known: Vec<Revision>,
    /// The position in `known` of each tag's revision.
    tags: BTreeMap<Name, usize>,
    /// The Service by which the proxies reach an istiod in another cluster.
    pub(super) remote_istiod: Option<ObjectKey>,
    /// Whether another revision with other settings could be the main one as well.
    is_main_guessed: bool,
    /// Istio's defaults, for a cluster without a known control plane.
    fallback: Revision,
}

/// A pod of ztunnel or istio-cni, with the revision or tag that it names.
type AgentPod = (NodeAgent, ObjectKey, Option<Name>);

impl Default for Revisions {
    fn default() -> Self {
        let fallback = Revision {
            istiod: ControlPlane::with_defaults(DEFAULT_REVISION.into()),
            mesh: MeshConfig::default(),
            config_maps: Vec::new(),
            has_deployment: false,
            gaps: vec![
                "the mesh configuration (ConfigMap istio) is not among the facts; Istio's defaults are assumed".into(),
            ],
        };
        Self {
            config_maps: BTreeMap::new(),
            deployments: BTreeMap::new(),
            webhooks: HashMap::default(),
            services: BTreeSet::new(),
            agents: HashMap::default(),
            known: Vec::new(),
            tags: BTreeMap::new(),
            remote_istiod: None,
            is_main_guessed: false,
            fallback,
        }
    }
}

impl Revisions {
    fn position(&self, revision: &str) -> Option<usize> {
        self.known.iter().position(|known| known.istiod.revision == revision)
    }

    /// Finds the revision with which a proxy was created. The injector writes the revision, even if a tag selected it.
    pub(super) fn find_injected(&self, name: &str) -> Option<&Revision> {
        self.known.get(self.position(name).or_else(|| self.tags.get(name).copied())?)
    }

    /// Finds the revision that a label names.
    fn find_labelled(&self, name: &str) -> Option<&Revision> {
        self.known.get(self.tags.get(name).copied().or_else(|| self.position(name))?)
    }

    /// Records a pod that looks like an agent.
    pub(super) fn add_pod(&mut self, pod: &Pod) {
        let named = || pod.template.revision.as_ref().or(pod.labels.get(REVISION_LABEL));
        if let Some(agent) = NodeAgent::of(pod).filter(|_| !pod.gone) {
            self.agents.entry(pod.node.clone()).or_default().push((agent, pod.key.clone(), named().cloned()));
        }
    }

    pub(super) fn remove_pod(&mut self, pod: &Pod) {
        if NodeAgent::of(pod).is_some()
            && let Some(on_node) = self.agents.get_mut(&pod.node)
        {
            on_node.retain(|(_, key, _)| *key != pod.key);
            if on_node.is_empty() {
                self.agents.remove(&pod.node);
            }
        }
    }

    /// Merges the ConfigMaps of an istiod (`getConfigurationSources`).
    fn join(&self, istiod: ControlPlane, has_deployment: bool) -> Revision {
        let key = |name: Name| ObjectKey { namespace: istiod.key.namespace.clone(), name };
        let own_key = key(name_for_revision("istio", &istiod.revision));
        let shared_key = istiod.shared_config.clone().map(key);
        let mut gaps = Vec::new();
        let mut read = |key: &ObjectKey, what: &str, consequence: &str| {
            let problem = match self.config_maps.get(key) {
                Some(MeshConfigMap { unreadable: Some(why), .. }) => format!("cannot be read: {why}"),
                Some(config_map) => return Some(config_map),
                None => "is not among the facts".to_owned(),
            };
            gaps.push(format!("the {what} (ConfigMap {key}) {problem}; {consequence}"));
            None
        };
        let own = read(&own_key, "mesh configuration", "Istio's defaults are assumed");
        let shared =
            shared_key.as_ref().and_then(|key| read(key, "shared mesh configuration", "its settings are unknown"));
        let mut mesh = match (own, shared) {
            (Some(own), Some(shared)) => own.merge_over(&shared.config),
            (Some(only), None) | (None, Some(only)) => only.config.clone(),
            // Istio's charts make istiod's namespace the root namespace.
            (None, None) => MeshConfig { root_namespace: istiod.key.namespace.clone(), ..MeshConfig::default() },
        };
        if !gaps.is_empty() && !own.is_some_and(|own| own.written.contains(&MeshSetting::OutboundTrafficPolicy)) {
            mesh.outbound = OutboundPolicy::Unknown;
        }
        let config_maps = [own_key].into_iter().chain(shared_key).collect();
        Revision { istiod, mesh, config_maps, has_deployment, gaps }
    }
}

impl Index {
    /// Returns the revision that configures proxies without a revision of their own.
    pub fn main_revision(&self) -> &Revision {
        self.revisions.known.first().unwrap_or(&self.revisions.fallback)
    }

    /// Returns the known revisions, the main one first.
    pub fn revisions(&self) -> &[Revision] {
        &self.revisions.known
    }

    /// Returns the revision that configures the pod's sidecar, gateway or ztunnel. Falls back to the main revision.
    pub fn revision_of(&self, pod: &Pod) -> &Revision {
        let has_choice = self.revisions.known.len() > 1;
        has_choice.then(|| self.find_named_revision(pod)).flatten().unwrap_or_else(|| self.main_revision())
    }

    /// Returns whether this is the name or a tag of the pod's revision, or without a pod, of the main one.
    pub(crate) fn has_revision(&self, pod: Option<&Pod>, name: &str) -> bool {
        let own = &pod.map_or(self.main_revision(), |pod| self.revision_of(pod)).istiod.revision;
        own == name || self.revisions.find_labelled(name).is_some_and(|tagged| tagged.istiod.revision == *own)
    }

    /// Returns whether a pod that looks like this agent is in a namespace in which users cannot create one.
    fn is_agent(&self, agent: NodeAgent, (own, key, _): &AgentPod) -> bool {
        let home = &self.main_revision().istiod.key.namespace;
        *own == agent && (key.namespace == *home || AGENT_NAMESPACES.contains(&&*key.namespace))
    }

    fn agents_on(&self, agent: NodeAgent, node: &str) -> impl DoubleEndedIterator<Item = &AgentPod> + use<'_> {
        self.revisions.agents.get(node).into_iter().flatten().filter(move |own| self.is_agent(agent, own))
    }

    /// Returns the state of an agent on a node. Facts without any pod of the agent say nothing about it, unless they
    /// come from a cluster and the node is this one.
    pub fn find_agent(&self, agent: NodeAgent, node: &str) -> AgentState<'_> {
        let pods = self.agents_on(agent, node).filter_map(|(_, key, _)| self.known_pod(key));
        match pods.max_by_key(|pod| (pod.ready, &pod.key)) {
            _ if node.is_empty() => return AgentState::Unknown,
            Some(pod) => return if pod.ready { AgentState::Ready(pod) } else { AgentState::Unready(pod) },
            None if crate::assumed::ASSUMED_NODES.contains(&node) => return AgentState::Unknown,
            None if self.own_node().is_some_and(|own| own == node) => return AgentState::Absent,
            None => {}
        }
        let placed = self.revisions.agents.iter().filter(|(node, _)| !node.is_empty()).flat_map(|(_, pods)| pods);
        let Some((_, other, _)) = placed.into_iter().find(|own| self.is_agent(agent, own)) else {
            return AgentState::Unknown;
        };
        self.need_namespace(&other.namespace);
        if self.is_namespace_known(&other.namespace) { AgentState::Absent } else { AgentState::Unknown }
    }

    /// Returns whether a pod of istio-cni is known.
    pub(crate) fn has_istio_cni(&self) -> bool {
        self.revisions.agents.values().flatten().any(|own| self.is_agent(NodeAgent::Cni, own))
    }

    fn find_named_revision(&self, pod: &Pod) -> Option<&Revision> {
        if let Some(injected) = pod.revision() {
            return self.revisions.find_injected(injected);
        }
        let named = || self.agents_on(NodeAgent::Ztunnel, &pod.node).rev().find_map(|(.., name)| name.as_ref());
        let of_ztunnel = || self.revisions.find_injected(named()?);
        let by_label = || {
            let of_namespace = || self.namespace(&pod.key.namespace)?.labels.get(REVISION_LABEL);
            self.revisions.find_labelled(pod.labels.get(REVISION_LABEL).or_else(of_namespace)?)
        };
        matches!(*pod.enrolment, Enrolment::Ambient(_)).then(of_ztunnel).flatten().or_else(by_label)
    }

    /// Returns whether the pod's proxy names no revision, and several revisions with different settings could be its
    /// own.
    pub(crate) fn is_revision_guessed(&self, pod: &Pod) -> bool {
        self.revisions.is_main_guessed && *pod.enrolment != Enrolment::None && self.find_named_revision(pod).is_none()
    }

    /// Returns the mesh configuration of the pod's revision.
    pub fn mesh_config_of(&self, pod: &Pod) -> &MeshConfig {
        &self.revision_of(pod).mesh
    }

    /// Returns the mesh configuration of an Istio revision or tag. Falls back to that of the main revision.
    pub fn mesh_config(&self, revision: Option<&str>) -> &MeshConfig {
        &revision.and_then(|name| self.revisions.find_injected(name)).unwrap_or_else(|| self.main_revision()).mesh
    }

    /// Returns the settings of the istiod of each revision whose Deployment is known.
    pub fn control_planes(&self) -> impl Iterator<Item = &ControlPlane> {
        self.revisions.known.iter().filter(|revision| revision.has_deployment).map(|revision| &revision.istiod)
    }

    /// Returns the tags that stand for a known revision, each with the name of that revision.
    pub fn revision_tags(&self) -> impl Iterator<Item = (&Name, &Name)> {
        self.revisions.tags.iter().map(|(tag, position)| (tag, &self.revisions.known[*position].istiod.revision))
    }

    /// Returns the webhooks in the order in which the API server calls them.
    pub fn injection_webhooks(&self) -> Vec<&InjectionWebhook> {
        let mut webhooks: Vec<_> = self.revisions.webhooks.values().collect();
        webhooks.sort_by_key(|webhook| &webhook.name);
        webhooks
    }

    /// Returns the ConfigMap with the settings of a revision's injector.
    pub fn injector_config_map(&self, Revision { istiod, .. }: &Revision) -> Option<&MeshConfigMap> {
        let name = name_for_revision(INJECTOR_NAME, &istiod.revision);
        self.revisions.config_maps.get(&ObjectKey { namespace: istiod.key.namespace.clone(), name })
    }

    /// Returns the domain of the main revision. All revisions use the domain of the cluster's DNS.
    pub fn domain(&self) -> &ClusterDomain {
        &self.domain
    }

    /// Updates the revisions after a Service was added, changed or removed.
    pub(super) fn note_service(&mut self, key: &ObjectKey) {
        if key.name.starts_with("istiod") {
            if self.service(key).is_some() {
                self.revisions.services.insert(key.clone());
            } else {
                self.revisions.services.remove(key);
            }
            self.resolve_revisions();
        }
    }

    /// Derives the revisions from the objects of the control plane, and updates what depends on them.
    pub(super) fn resolve_revisions(&mut self) {
        let mut known = self.find_revisions();
        let tags = self.find_tags(&known);
        let home = known.first().map(|first| first.istiod.key.namespace.clone());
        let is_home = |revision: &Revision| Some(&revision.istiod.key.namespace) == home.as_ref();
        // The revision `default` has the Service `istiod`, to which a proxy without a revision connects.
        let find = |name: &str| known.iter().position(|known| is_home(known) && known.istiod.revision == name);
        let default = find(DEFAULT_REVISION).filter(|own| known[*own].has_deployment || !known[0].has_deployment);
        let main = default.or_else(|| find(tags.get(DEFAULT_REVISION)?));
        if let Some(main) = main {
            known[..=main].rotate_right(1);
        }
        let is_rival = |other: &Revision| {
            is_home(other) && other.has_deployment == known[0].has_deployment && other.mesh != known[0].mesh
        };
        let is_main_guessed = main.is_none() && known.iter().any(is_rival);
        let position = |name: &Name| known.iter().position(|known| known.istiod.revision == *name);
        let tags = tags.into_iter().filter_map(|(tag, revision)| Some((tag, position(&revision)?))).collect();
        self.revisions.is_main_guessed = is_main_guessed;
        self.revisions.remote_istiod = self.find_remote_istiod(known.first());
        if self.revisions.known != known || self.revisions.tags != tags {
            (self.revisions.known, self.revisions.tags) = (known, tags);
            self.follow_revisions();
        }
    }

    /// Returns the revisions. Those in the namespace of the control plane come first.
    fn find_revisions(&self) -> Vec<Revision> {
        let revisions = &self.revisions;
        let deployed = revisions.deployments.values().map(|istiod| (istiod.clone(), true));
        let managed = revisions.config_maps.values().filter_map(|config_map| self.assume_istiod(config_map));
        let mut candidates: Vec<_> = deployed.chain(managed.map(|istiod| (istiod, false))).collect();
        // A user can create an istiod neither in a usual namespace nor before the real one.
        candidates.sort_by_key(|(istiod, has_deployment)| {
            (!USUAL_ISTIO_NAMESPACES.contains(&&*istiod.key.namespace), !has_deployment, istiod.created)
        });
        let Some(home) = candidates.first().map(|(first, _)| first.key.namespace.clone()) else { return Vec::new() };
        candidates.sort_by_key(|(istiod, _)| istiod.key.namespace != home);
        let mut known: Vec<Revision> = Vec::new();
        for (istiod, has_deployment) in candidates {
            let is_home = istiod.key.namespace == home;
            let is_taken = known.iter().any(|known| known.istiod.revision == istiod.revision);
            // Many pods name the revision `default` without having chosen it.
            if is_taken || known.len() == MAX_REVISIONS || !is_home && istiod.revision == DEFAULT_REVISION {
                continue;
            }
            let revision = revisions.join(istiod, has_deployment);
            known.extend((is_home || revision.gaps.is_empty()).then_some(revision));
        }
        known
    }

    /// Returns the istiod that reads this ConfigMap if no Deployment is known, as in a managed mesh or a remote
    /// cluster. Returns `None` if the ConfigMap may be an application's, or is a shared one.
    fn assume_istiod(&self, config_map: &MeshConfigMap) -> Option<ControlPlane> {
        let MeshConfigMap { key, revision, is_trusted, .. } = config_map;
        let revision = revision.as_ref().filter(|_| !key.name.starts_with(AKS_SHARED_CONFIG))?;
        let beside = |name: Name| ObjectKey { namespace: key.namespace.clone(), name };
        let istiod = beside(name_for_revision("istiod", revision));
        let is_shared = |istiod: &ControlPlane| {
            istiod.key.namespace == key.namespace && istiod.shared_config.as_ref() == Some(&key.name)
        };
        let service = self.service(&istiod);
        if !is_trusted && service.is_none() || self.revisions.deployments.values().any(is_shared) {
            return None;
        }
        let shared = beside(format!("{AKS_SHARED_CONFIG}{revision}").into());
        Some(ControlPlane {
            key: istiod,
            created: service.map_or(Timestamp(u32::MAX), |service| service.created),
            shared_config: self.revisions.config_maps.contains_key(&shared).then_some(shared.name),
            ..ControlPlane::with_defaults(revision.clone())
        })
    }

    /// Returns the Service `istiod` of a remote cluster. It selects no pods, because it leads to another cluster.
    fn find_remote_istiod(&self, main: Option<&Revision>) -> Option<ObjectKey> {
        let is_remote = |key: &&ObjectKey| {
            let is_home = match main {
                Some(main) => !main.has_deployment && main.istiod.key.namespace == key.namespace,
                None => USUAL_ISTIO_NAMESPACES.contains(&&*key.namespace),
            };
            is_home && self.service(key).is_some_and(|service| service.selector.is_empty())
        };
        self.revisions.services.iter().filter(|key| !key.name.starts_with(TAG_SERVICE)).find(is_remote).cloned()
    }

    /// Returns the revision of each tag. A tag has a webhook, a Service that selects the revision's istiod, or both.
    fn find_tags(&self, known: &[Revision]) -> BTreeMap<Name, Name> {
        let mut tags = BTreeMap::new();
        // The revisions of the control plane's namespace come last here, so their tags replace all others.
        for Revision { istiod, .. } in known.iter().rev() {
            let services = self.revisions.services.iter().filter(|key| key.namespace == istiod.key.namespace);
            for service in services.filter_map(|key| self.service(key)) {
                let revision = service.selector.get(REVISION_LABEL).map_or(DEFAULT_REVISION, Name::as_str);
                if let Some(tag) = service.key.name.strip_prefix(TAG_SERVICE)
                    && !service.selector.is_empty()
                    && istiod.revision == revision
                {
                    tags.insert(tag.into(), istiod.revision.clone());
                }
            }
        }
        let home = known.first().map(|first| &first.istiod.key.namespace);
        let is_home =
            |name: &str| known.iter().any(|own| own.istiod.revision == name && Some(&own.istiod.key.namespace) == home);
        // A tag must not move the pods of the control plane's revisions to an istiod in another namespace.
        tags.retain(|tag: &Name, revision| is_home(revision) || !is_home(tag) && *tag != DEFAULT_REVISION);
        // Only an administrator can create a webhook.
        let webhooks = self.injection_webhooks().into_iter();
        tags.extend(webhooks.filter_map(|webhook| Some((webhook.tag.clone()?, webhook.revision.clone()))));
        tags
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::facts::{Delta, Fact, Kind, Timestamp};
    use crate::net::Ktime;

    #[test]
    fn the_youngest_revision_beyond_the_limit_waits_for_room() {
        let istiod = |number: usize| ControlPlane {
            created: Timestamp(number as u32),
            ..ControlPlane::with_defaults(format!("r{number}").into())
        };
        let mut index = Index::new();
        for number in (0..=MAX_REVISIONS).rev() {
            index.apply(Ktime(0), &Delta::Upsert(Box::new(Fact::ControlPlane(istiod(number)))));
        }
        let youngest = istiod(MAX_REVISIONS).revision;
        let has_youngest = |index: &Index| index.revisions().iter().any(|known| known.istiod.revision == youngest);
        assert_eq!((index.revisions().len(), has_youngest(&index)), (MAX_REVISIONS, false));
        index.apply(Ktime(0), &Delta::Remove(Kind::ControlPlane, istiod(0).key));
        assert_eq!((index.revisions().len(), has_youngest(&index)), (MAX_REVISIONS, true));
    }
}
