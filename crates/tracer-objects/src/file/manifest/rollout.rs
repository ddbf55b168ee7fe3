//! Applies a change to the facts, with its workloads as they will be after their rollouts.

use super::{ChangeGap, GapScope, Manifests};
use crate::derive::{
    DerivedPod, GatewayDeployment, Injector, MAX_STATEFUL_PODS, WorkloadManifest, is_deployed_by_istiod,
};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use tracer_istio::assumed::AssumedAddresses;
use tracer_istio::impact::{ChangedFacts, InvalidChange, ObjectAction};
use tracer_istio::mesh::facts::{
    Delta, Enrolment, Fact, Kind, Labels, ObjectKey, Pod, SidecarProxy, UnreadObject, Workload,
};
use tracer_istio::mesh::index::{Index, PodIdentity};
use tracer_istio::net::{Ktime, Name};

/// The labels that the injector adds to a pod.
const INJECTED_LABELS: [&str; 3] = ["networking.istio.io/tunnel", "security.istio.io/tlsMode", "service.istio.io/"];

/// The facts after a change, and what happened to its workloads.
#[derive(Debug)]
pub struct AppliedChange<'i> {
    pub facts: ChangedFacts<'i>,
    pub workloads: Vec<ChangedWorkload>,
    /// The parts of the workloads that are not evaluated.
    pub gaps: Vec<ChangeGap>,
    /// Sentences about pods that join or leave the mesh.
    pub notes: Vec<String>,
    /// The pods that the injector treats differently after the change, as they will be after their next restart.
    /// `facts` has them as they are now.
    pub restarted: Vec<Pod>,
}

/// A workload of a change, and what happened to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedWorkload {
    pub kind: Name,
    pub key: ObjectKey,
    pub action: ObjectAction,
}

/// The pods of each workload, by namespace and workload.
type PodsByWorkload = BTreeMap<(Name, Workload), Vec<Arc<Pod>>>;

/// The pods that the controllers create, replace and delete.
struct Rollouts<'a> {
    index: &'a Index,
    changed: &'a BTreeMap<(Name, Workload), WorkloadManifest>,
    old_injector: &'a Injector,
    injector: &'a Injector,
    addresses: AssumedAddresses,
    pods: Vec<Pod>,
    /// The parts of their templates that `pods` lack.
    left_out: Vec<(ObjectKey, Option<UnreadObject>)>,
    deleted: Vec<ObjectKey>,
    gaps: Vec<ChangeGap>,
    notes: Vec<String>,
}

impl Manifests {
    /// Applies the change until the result is dropped. Fails for an object that the API server would reject.
    pub fn apply<'i>(&self, index: &'i mut Index, as_of: Ktime) -> Result<AppliedChange<'i>, InvalidChange> {
        let old_labels = |fact: &Fact| match fact {
            Fact::Namespace(own) => Some((own.name.clone(), index.namespace(&own.name).map(|old| old.labels.clone()))),
            _ => None,
        };
        let namespaces: BTreeMap<Name, Option<Labels>> =
            self.deltas.iter().filter_map(|delta| old_labels(delta.fact()?)).collect();
        let old_injector = Injector::new(index);
        let configured: HashSet<ObjectKey> = index.keys(Kind::MeshConfig).into_iter().collect();
        let is_harmless = |delta: &&Delta| match delta {
            Delta::Remove(Kind::MeshConfig, key) => self.plain_config_maps.contains(key) && !configured.contains(key),
            _ => false,
        };
        let deltas = self.deltas.iter().filter(|delta| !is_harmless(delta)).map(|delta| match delta {
            Delta::Remove(Kind::IstioGateway, key)
                if self.ambiguous_gateways.contains(key) && index.gateway(key).is_some() =>
            {
                Delta::Remove(Kind::Gateway, key.clone())
            }
            other => other.clone(),
        });
        // One certificate would make all others of its namespace count as missing, unless the facts have those too.
        let known: HashSet<&Name> =
            index.secrets().filter(|own| own.is_certificate).map(|own| &own.key.namespace).collect();
        let secrets = self.secrets.values().filter(|secret| {
            let namespace = &secret.key.namespace;
            if secret.is_config_map() { index.lists_authorities(namespace) } else { known.contains(namespace) }
        });
        let deltas: Vec<Delta> =
            deltas.chain(secrets.map(|own| Delta::Upsert(Box::new(Fact::Secret(own.clone()))))).collect();
        let deployed = find_deployed_gateways(index);
        let mut facts = ChangedFacts::new(index, &deltas, as_of)?;
        let gateways: Vec<_> = self.gateways.values().filter(|own| own.is_deployed(facts.index())).collect();
        let remaining = find_deployed_gateways(facts.index());
        let undeployed: Vec<&ObjectKey> = deployed.difference(&remaining).collect();
        let services = undeployed.iter().map(|key| Delta::Remove(Kind::Service, ObjectKey::clone(key)));
        let services: Vec<Delta> =
            services.chain(gateways.iter().filter_map(|own| own.update_service(facts.index()))).collect();
        facts.apply(&services)?;
        facts.apply(&GatewayDeployment::update_services_for_sets(facts.index()))?;
        for service in &self.internal_services {
            facts.drop_node_ports(service);
        }
        let new_injector = old_injector.follow_change(facts.index());
        let concerns_gateways = !gateways.is_empty() || !undeployed.is_empty();
        let concerns_pods =
            self.has_workloads() || concerns_gateways || !namespaces.is_empty() || new_injector.is_some();
        let mut pods = if concerns_pods { group_pods(facts.index()) } else { PodsByWorkload::new() };
        let mut rollouts = Rollouts {
            index: facts.index(),
            changed: &self.workloads,
            old_injector: &old_injector,
            injector: new_injector.as_ref().unwrap_or(&old_injector),
            addresses: AssumedAddresses::for_change(),
            pods: Vec::new(),
            left_out: Vec::new(),
            deleted: Vec::new(),
            gaps: Vec::new(),
            notes: Vec::new(),
        };
        let mut workloads = Vec::new();
        for (namespace, workload) in &self.deleted_workloads {
            let id = (namespace.clone(), workload.clone());
            // A workload that is deleted and applied again keeps the clients of its pods.
            let own =
                if self.workloads.contains_key(&id) { pods.get(&id).cloned() } else { rollouts.delete(&id, &mut pods) };
            let action = if own.is_some() { ObjectAction::Deleted } else { ObjectAction::NotFound };
            let key = ObjectKey { namespace: namespace.clone(), name: workload.name.clone() };
            workloads.push(ChangedWorkload { kind: workload.kind.clone(), key, action });
        }
        for (id, manifest) in &self.workloads {
            // A pod that exists keeps all but its labels, which `self.deltas` have changed.
            if manifest.kind == "Pod" && rollouts.index.known_pod(&manifest.key).is_some() {
                continue;
            }
            let action = rollouts.roll_out(manifest, &pods.remove(id).unwrap_or_default());
            workloads.push(ChangedWorkload { kind: manifest.kind.into(), key: manifest.key.clone(), action });
        }
        for ObjectKey { namespace, name } in undeployed {
            rollouts
                .delete(&(namespace.clone(), Workload { kind: "Deployment".into(), name: name.clone() }), &mut pods);
        }
        workloads.extend(gateways.into_iter().filter_map(|deployment| rollouts.deploy_gateway(deployment)));
        let restarted = rollouts.find_restarted(&namespaces, new_injector.is_some(), &pods);
        if let Some(setting) = old_injector.find_lost_setting(rollouts.injector) {
            let text = format!("the change turns off {setting}, and the effect on restarted pods is not simulated");
            rollouts.gaps.push(ChangeGap::unsimulated(text, GapScope::Cluster));
        }
        let Rollouts { pods, left_out, deleted, gaps, notes, .. } = rollouts;
        let is_proxy_user = |pod: &&Pod| {
            matches!(*pod.enrolment, Enrolment::Sidecar(_))
                && self.proxy_users.contains(&(pod.key.namespace.clone(), pod.workload.clone()))
        };
        facts.run_as_proxy(pods.iter().filter(is_proxy_user).map(|pod| pod.key.clone()).collect());
        facts.replace_pods(pods, &deleted);
        facts.set_left_out_of_pods(&left_out);
        Ok(AppliedChange { facts, workloads, gaps, notes, restarted })
    }
}

/// Returns the names of the Deployments and Services that istiod creates for Gateways.
fn find_deployed_gateways(index: &Index) -> BTreeSet<ObjectKey> {
    let gateways = index.gateways().filter(|gateway| is_deployed_by_istiod(index, gateway));
    let names = gateways.flat_map(|gateway| gateway.services.iter().map(|name| (&gateway.key.namespace, name)));
    names.map(|(namespace, name)| ObjectKey { namespace: namespace.clone(), name: name.clone() }).collect()
}

fn group_pods(index: &Index) -> PodsByWorkload {
    let mut keys = index.keys(Kind::Pod);
    keys.sort_unstable();
    let mut pods = PodsByWorkload::new();
    for pod in keys.iter().filter_map(|key| index.known_pod(key)) {
        pods.entry((pod.key.namespace.clone(), pod.workload.clone())).or_default().push(Arc::clone(pod));
    }
    pods
}

impl Rollouts<'_> {
    /// Deletes the pods of a workload, and returns them.
    fn delete(&mut self, id: &(Name, Workload), pods: &mut PodsByWorkload) -> Option<Vec<Arc<Pod>>> {
        let own = pods.remove(id)?;
        self.deleted.extend(own.iter().map(|pod| pod.key.clone()));
        Some(own)
    }

    /// Creates or updates the pods of a Gateway. Returns `None` if they stay the same.
    fn deploy_gateway(&mut self, deployment: &GatewayDeployment) -> Option<ChangedWorkload> {
        let GatewayDeployment { gateway, workload, .. } = deployment;
        let is_own = |pod: &&Arc<Pod>| pod.gateway_name() == Some(&gateway.name) && !self.deleted.contains(&pod.key);
        let running: Vec<_> = self.index.pods_in(&gateway.namespace).filter(is_own).collect();
        let action = if running.is_empty() {
            self.roll_out(workload, &[])
        } else {
            let updated = running.into_iter().map(|pod| (deployment.update_pod(pod), pod));
            let before = self.pods.len();
            self.pods.extend(updated.filter(|(new, old)| new != &***old).map(|(new, _)| new));
            (self.pods.len() > before).then_some(ObjectAction::Configured)?
        };
        Some(ChangedWorkload { kind: workload.kind.into(), key: workload.key.clone(), action })
    }

    fn roll_out(&mut self, manifest: &WorkloadManifest, current: &[Arc<Pod>]) -> ObjectAction {
        let name = format!("{} {}", manifest.kind, manifest.key);
        let labels = self.index.namespace(&manifest.key.namespace).map(|namespace| &namespace.labels);
        let example = self.injector.create_pod(manifest, &manifest.key.name, labels);
        let scope = || GapScope::Namespace(manifest.key.namespace.clone());
        if let Some(unread) = example.unread.as_ref().filter(|unread| !unread.values.is_empty()) {
            self.gaps.push(ChangeGap::unread(format!("{name}: {unread}"), scope()));
        }
        for (kind, text) in example.unread.iter().flat_map(|unread| unread.injection.clone()) {
            self.gaps.push(ChangeGap { text, kind, scope: GapScope::Marked });
        }
        self.notes.extend(example.assumed.iter().map(ToString::to_string));
        if let Some(rollout) = self.find_referring_rollout(manifest, &example.pod).filter(|_| current.is_empty()) {
            let text = format!("Rollout {rollout} may take its pods from {name}; add that Rollout to the change");
            self.gaps.push(ChangeGap::unsimulated(text, scope()));
        }
        let mut names: HashSet<Name> = manifest.name_pods().into_iter().collect();
        let is_scaled_away = |pod: &Pod| match manifest.replicas {
            Some(0) => true,
            Some(1..=MAX_STATEFUL_PODS) if manifest.kind == "StatefulSet" => !names.contains(&pod.key.name),
            _ => false,
        };
        let (deleted, kept): (Vec<_>, Vec<_>) = current.iter().partition(|pod| is_scaled_away(pod));
        self.deleted.extend(deleted.iter().map(|pod| pod.key.clone()));
        let own_labels = find_own_labels(current);
        for running in &kept {
            let DerivedPod { mut pod, unread, .. } = self.injector.roll_out(manifest, running, labels);
            self.left_out.push((pod.key.clone(), unread));
            let is_own = |(key, _): &&(Name, Name)| own_labels.contains(key) && pod.labels.get(key).is_none();
            pod.labels = pod.labels.iter().chain(running.labels.iter().filter(is_own)).cloned().collect();
            pod.host_network = running.host_network;
            keep_proxy_port(&mut pod, running);
            self.pods.push(pod);
        }
        if kept.iter().any(|pod| pod.host_network != example.pod.host_network) {
            let text = format!("{name} changes hostNetwork, and the new addresses of its pods are not simulated");
            self.gaps.push(ChangeGap::unsimulated(text, scope()));
        }
        if kept.iter().any(|pod| PodIdentity::of(pod).mesh != PodIdentity::of(&example.pod).mesh) {
            self.notes.push(format!("after the rollout, {name} runs with {}", example.enrolment));
        }
        // One pod shows what its equals do. Only the pods of a StatefulSet have names that matter.
        if manifest.kind != "StatefulSet" && kept.iter().any(|pod| !pod.gone) {
            names.clear();
        }
        let mut names: Vec<Name> = names.into_iter().collect();
        names.sort_unstable();
        for name in names {
            let DerivedPod { mut pod, unread, .. } = self.injector.create_pod(manifest, &name, labels);
            if self.index.known_pod(&pod.key).is_none() {
                self.left_out.push((pod.key.clone(), unread));
                pod.ips = self.addresses.next_pod_ip().into_iter().collect();
                self.pods.push(pod);
            }
        }
        if current.is_empty() { ObjectAction::Created } else { ObjectAction::Configured }
    }

    /// Returns a Rollout outside the change whose pods resemble those of a Deployment without replicas.
    fn find_referring_rollout(&self, manifest: &WorkloadManifest, example: &Pod) -> Option<&Name> {
        let is_stopped = manifest.kind == "Deployment" && manifest.replicas == Some(0);
        let pods = is_stopped.then(|| self.index.pods_in(&manifest.key.namespace)).into_iter().flatten();
        let is_changed = |pod: &Pod| self.changed.contains_key(&(pod.key.namespace.clone(), pod.workload.clone()));
        let has_name = |pod: &Pod, key| example.labels.get(key).is_some_and(|own| pod.labels.get(key) == Some(own));
        let is_similar = |pod: &Pod| {
            pod.workload.name == manifest.key.name || has_name(pod, "app") || has_name(pod, "app.kubernetes.io/name")
        };
        let rollouts = pods.filter(|pod| pod.workload.kind == "Rollout" && !is_changed(pod) && is_similar(pod));
        rollouts.map(|pod| &pod.workload.name).min()
    }

    /// Returns the pods that get, lose or change their sidecar when they restart. `namespaces` has the labels before the
    /// change.
    fn find_restarted(
        &mut self,
        namespaces: &BTreeMap<Name, Option<Labels>>,
        has_new_injector: bool,
        pods: &PodsByWorkload,
    ) -> Vec<Pod> {
        let mut restarted = Vec::new();
        let mut counts: BTreeMap<&Name, usize> = BTreeMap::new();
        for ((namespace, _), pods) in pods {
            let Some(new) = self.index.namespace(namespace).map(|own| &own.labels) else { continue };
            let old = namespaces.get(namespace).map_or(Some(new), Option::as_ref);
            if old == Some(new) && !has_new_injector {
                continue;
            }
            for pod in pods.iter().filter_map(|pod| self.inject_again(pod, old, new)) {
                *counts.entry(namespace).or_default() += 1;
                restarted.push(pod);
            }
        }
        self.notes.extend(counts.into_iter().map(|(namespace, count)| {
            let cause = if namespaces.contains_key(namespace) {
                format!("the labels of Namespace {namespace} change")
            } else {
                format!("in namespace {namespace}, the injector changes")
            };
            format!(
                "{cause} the sidecar of {count} of its pods at their next restart; \
                 each call counts with the worst of its effects before, between and after these restarts"
            )
        }));
        restarted
    }

    /// Returns the pod after a restart, if the injector then treats it differently.
    fn inject_again(&mut self, pod: &Pod, old: Option<&Labels>, new: &Labels) -> Option<Pod> {
        let find_sidecar = |pod: &Pod| match &*pod.enrolment {
            Enrolment::Sidecar(proxy) => Some(proxy.clone()),
            _ => None,
        };
        let running = find_sidecar(pod);
        let is_injected = |key: &str| running.is_some() && INJECTED_LABELS.iter().any(|own| key.starts_with(own));
        let labels = pod.labels.iter().filter(|(key, _)| !is_injected(key));
        let labels: BTreeMap<&str, &str> = labels.map(|(key, value)| (key.as_str(), value.as_str())).collect();
        let mut template = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": pod.key.name.as_str(), "namespace": pod.key.namespace.as_str(), "labels": labels},
            "spec": {"hostNetwork": pod.host_network, "containers": [{"name": "application"}]},
        });
        let mut manifest = WorkloadManifest::read(&template).ok()??;
        // The facts lack this annotation, by which a pod gets its sidecar against the injector's policy.
        if running.is_some() && find_sidecar(&self.old_injector.create_pod(&manifest, &pod.key.name, old).pod).is_none()
        {
            template["metadata"]["annotations"] = json!({"sidecar.istio.io/inject": "true"});
            manifest = WorkloadManifest::read(&template).ok()??;
        }
        let [(before, old_doubts), (after, doubts)] =
            [(self.old_injector, old), (self.injector, Some(new))].map(|(injector, labels)| {
                let DerivedPod { pod, unread, .. } = injector.create_pod(&manifest, &pod.key.name, labels);
                (pod, unread.unwrap_or_default().injection)
            });
        for (kind, text) in doubts.into_iter().filter(|doubt| !old_doubts.contains(doubt)) {
            self.gaps.push(ChangeGap { text, kind, scope: GapScope::Namespace(pod.key.namespace.clone()) });
        }
        // If the old labels do not explain the pod, something else decides, such as an annotation.
        let is_explained = find_sidecar(&before).is_some() == running.is_some() && *pod.enrolment != Enrolment::Gateway;
        if !is_explained || find_sidecar(&before) == find_sidecar(&after) {
            return None;
        }
        Some(match (running, find_sidecar(&after)) {
            (Some(proxy), Some(SidecarProxy { revision, capture, .. })) => {
                let has_new_capture = find_sidecar(&before).is_some_and(|old| old.capture != capture);
                let capture = if has_new_capture { capture } else { proxy.capture };
                Pod {
                    enrolment: Arc::new(Enrolment::Sidecar(SidecarProxy { revision, capture, ..proxy })),
                    ..pod.clone()
                }
            }
            _ => Pod {
                labels: after.labels,
                enrolment: after.enrolment,
                tls_mode_istio: after.tls_mode_istio,
                ..pod.clone()
            },
        })
    }
}

/// Gives a pod with a sidecar the port that the injector declares, if its predecessor has it. A Service can name it.
fn keep_proxy_port(pod: &mut Pod, running: &Pod) {
    let find = |pod: &Pod| pod.template.named_ports.iter().find(|port| port.name == "http-envoy-prom").cloned();
    if matches!(*pod.enrolment, Enrolment::Sidecar(_))
        && find(pod).is_none()
        && let Some(port) = find(running)
    {
        let named_ports = pod.template.named_ports.iter().cloned().chain([port]).collect();
        Arc::make_mut(&mut pod.template).named_ports = named_ports;
    }
}

/// Returns the keys of the labels that differ between the live pods of a workload, such as `role`. They come from the
/// application or its operator, which sets them on new pods too.
fn find_own_labels(pods: &[Arc<Pod>]) -> HashSet<Name> {
    let live = || pods.iter().filter(|pod| !pod.gone);
    let mut counts: HashMap<&(Name, Name), usize> = HashMap::new();
    for label in live().flat_map(|pod| pod.labels.iter()) {
        *counts.entry(label).or_default() += 1;
    }
    // During a rollout, the labels of two templates differ too.
    let revisions = ["pod-template-hash", "controller-revision-hash"];
    let all = live().count();
    let keys = counts.into_iter().filter(|(_, count)| *count < all).map(|((key, _), _)| key.clone());
    let keys: HashSet<Name> = keys.filter(|key| !INJECTED_LABELS.iter().any(|own| key.starts_with(own))).collect();
    if revisions.iter().any(|key| keys.contains(*key)) { HashSet::new() } else { keys }
}
