//! Applies the manifests to the user's mesh or to an assumed one, and returns the facts after the rollout.

use crate::NOW;
use crate::call::{ASSUMED_GATEWAY, MESHED_CLIENT, PLAIN_CLIENT};
use crate::chart::{describe_object, locate};
use crate::check::FindingCheck;
use crate::input_gaps::InputGaps;
use crate::report::{AnalysisReport, list_names, new_finding};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use tracer_api::{Gap, ManifestPlace, Severity};
use tracer_istio::assumed::API_SERVER_ADDRESS;
use tracer_istio::gap::GapKind;
use tracer_istio::impact::PolicyVersions;
use tracer_istio::mesh::facts::{
    AuthorityRef, BackendTlsPolicy, ControlPlane, Delta, Fact, INJECTOR_NAME, InjectionWebhook, Kind, Labels,
    MeshConfig, MeshConfigMap, Namespace, Node, ObjectKey, Pod, ServiceKind, Workload, name_for_revision,
};
use tracer_istio::mesh::index::Index;
use tracer_istio::net::Name;
use tracer_objects::derive::{
    self, Assumptions, GatewayDeployment, Injector, STAND_IN_NAMESPACE, WorkloadManifest, has_mesh_label,
};
use tracer_objects::{ClusterEvent, FactsError, IstioInstallation, ObjectKind, SourceObject, lower};

/// The creation time of new objects. In a conflict, Istio prefers the older objects of the mesh.
const CREATED: &str = "2100-01-01T00:00:00Z";

/// The largest number of revisions that are assumed.
const MAX_REVISIONS: usize = 8;

/// The user's mesh, before any pod or address is derived.
#[derive(Debug, Default)]
pub struct MeshFacts {
    pub deltas: Vec<Delta>,
    /// The objects from which pods are derived.
    pub workloads: Vec<SourceObject>,
    /// Objects that could not be read. Each is a gap of all answers.
    pub left_out: Vec<String>,
    pub input_gaps: InputGaps,
}

/// Drops the status of each BackendTLSPolicy whose missing authority is among the manifests.
fn resolve_authorities(index: &mut Index, objects: &[SourceObject]) {
    for object in objects.iter().filter(|own| own.kind() == "ConfigMap" && own.value["data"]["ca.crt"].is_string()) {
        let mut policies = index.backend_tls_policies(object.namespace()).to_vec();
        policies.retain(|policy| {
            policy.is_unresolved
                && matches!(&policy.authority, Some(AuthorityRef::ConfigMap(key)) if key.name == object.name())
        });
        for policy in policies {
            let policy = BackendTlsPolicy { is_unresolved: false, ..BackendTlsPolicy::clone(&policy) };
            index.apply(NOW, &Delta::Upsert(Box::new(Fact::BackendTLSPolicy(policy))));
        }
    }
}

/// Returns the facts after the rollout, in which the objects of `deleted` are gone.
pub(crate) fn deploy(
    objects: &[SourceObject],
    deleted: &[&SourceObject],
    mesh: Option<&MeshFacts>,
    istio: &IstioInstallation,
    report: &mut AnalysisReport,
) -> Result<(Index, Assumptions), FactsError> {
    let (has_mesh, mut facts) = (mesh.is_some(), Index::new());
    report.has_mesh = has_mesh;
    let synced: Vec<Delta> = Kind::ALL.iter().map(|kind| Delta::Synced(*kind)).collect();
    for delta in mesh.map_or(&synced, |mesh| &mesh.deltas) {
        facts.apply(NOW, delta);
    }
    crate::input::report_unused_objects(objects, &facts, report);
    // One certificate makes all others of its namespace count as missing, but those of a cluster are never read.
    let reads_secrets = facts.is_synced(Kind::Secret);
    let mut deltas = Vec::new();
    let mut workloads: Vec<Value> = Vec::new();
    let mut replaced: HashSet<(Name, Workload)> = HashSet::new();
    for object in objects {
        report_mistakes(object, report);
        let is_derived = derive::is_needed(&object.value);
        match WorkloadManifest::read(&object.value) {
            Ok(Some(manifest)) if is_derived => {
                replaced.insert((manifest.key.namespace.clone(), manifest.workload()));
                workloads.push(prepare_workload(object, &manifest, has_mesh));
            }
            Err(invalid) => report.add_unread(object, &invalid.to_string()),
            Ok(_) if is_derived => workloads.push(object.value.clone()),
            Ok(_) if derive::is_gateway(&object.value) => {
                let mut gateway = object.value.clone();
                if has_mesh && gateway["metadata"].is_object() {
                    gateway["metadata"]["uid"] = Value::Null;
                }
                workloads.push(gateway);
            }
            Ok(_) => {}
        }
        // Only the Deployment of istiod is a fact of its own.
        if !is_derived || object.kind() == "Deployment" {
            deltas.extend(lower_object(object, istio, report)?);
        }
    }
    deltas.retain(|delta| reads_secrets || !matches!(delta.fact(), Some(Fact::Secret(_))));
    let index = &mut facts;
    let versions = PolicyVersions::new(index);
    delete_objects(index, deleted);
    remove_replaced(index, &replaced, &deltas);
    for delta in deltas {
        let delta = merge_with_mesh(index, index.keep_status(delta));
        index.apply(NOW, &delta);
    }
    if has_mesh {
        for says in versions.describe_refused_edits(index) {
            report.add_gap_if(true, Gap::new(GapKind::Change, says));
        }
        resolve_authorities(index, objects);
    }
    for deployment in workloads.iter().filter_map(GatewayDeployment::read) {
        let service = deployment.update_service(index).filter(|_| deployment.is_deployed(index));
        if let Some(service) = service.filter(|_| index.service(&deployment.workload.key).is_some()) {
            remove_replaced(index, &HashSet::new(), std::slice::from_ref(&service));
            index.apply(NOW, &service);
        }
    }
    for service in GatewayDeployment::update_services_for_sets(index) {
        remove_replaced(index, &HashSet::new(), std::slice::from_ref(&service));
        index.apply(NOW, &service);
    }
    report.has_control_plane = index.has_control_plane();
    if !has_mesh {
        report.doubts_strict = objects.iter().any(|object| object.fact_kind() == Some(Kind::VirtualService));
        assume_mesh(index, replaced.iter().map(|(namespace, _)| namespace).collect(), objects, istio, report);
        let gateways = assume_gateways(index, &workloads, report);
        workloads.extend(gateways);
    }
    workloads.extend(add_outside_clients(index));
    let gone: HashSet<_> = deleted.iter().map(|own| (own.kind(), own.namespace(), own.name())).collect();
    let kept = mesh
        .iter()
        .flat_map(|mesh| &mesh.workloads)
        .filter(|own| !gone.contains(&(own.kind(), own.namespace(), own.name())));
    let assumed = derive::complete_facts(index, NOW, kept.map(|object| &object.value).chain(&workloads));
    report_unread_pods(objects, index, report);
    Ok((facts, assumed))
}

/// Removes objects from the mesh, and the pods of the workloads among them. A Namespace stays, with all that it has.
fn delete_objects(index: &mut Index, objects: &[&SourceObject]) {
    let manifests = objects.iter().filter_map(|own| WorkloadManifest::read(&own.value).ok()?);
    let workloads: HashSet<_> = manifests.map(|own| (own.key.namespace.clone(), own.workload())).collect();
    if !workloads.is_empty() {
        remove_replaced(index, &workloads, &[]);
    }
    for object in objects {
        let key = ObjectKey { namespace: object.namespace().into(), name: object.name().into() };
        if let Some(kind) = object.fact_kind().filter(|kind| *kind != Kind::Namespace) {
            index.apply(NOW, &Delta::Remove(kind, key));
        }
    }
}

fn report_mistakes(object: &SourceObject, report: &mut AnalysisReport) {
    for mistake in object.mistakes() {
        let place = ManifestPlace { line: mistake.line, ..locate(object, "", None) };
        let (message, remedy) = (format!("{}: {}.", mistake.object, mistake.why), format!("{}.", mistake.fix));
        report.add(new_finding(
            Severity::Error,
            FindingCheck::Input,
            (place, describe_object(object)),
            message,
            &remedy,
        ));
    }
}

/// Reports the values of pod templates that cannot be read.
fn report_unread_pods(objects: &[SourceObject], index: &Index, report: &mut AnalysisReport) {
    let unread: HashMap<&str, _> = index.unread_objects(Kind::Pod).map(|pod| (&*pod.object, &pod.values)).collect();
    if unread.is_empty() {
        return;
    }
    for object in objects.iter().filter(|object| derive::is_needed(&object.value)) {
        let Ok(Some(manifest)) = WorkloadManifest::read(&object.value) else { continue };
        let pod = manifest.name_pods().first().map(|name| format!("Pod {}/{name}", manifest.key.namespace));
        for value in pod.and_then(|pod| unread.get(&*pod).copied()).into_iter().flatten() {
            report.add_unread(object, &format!("the pod template of {}: {value}", describe_object(object)));
        }
    }
}

/// Returns the workload with at least two pods, so that the calls between them can be simulated.
fn prepare_workload(object: &SourceObject, manifest: &WorkloadManifest, has_mesh: bool) -> Value {
    let mut value = object.value.clone();
    let is_scalable =
        matches!(manifest.kind, "CloneSet" | "Deployment" | "DeploymentConfig" | "Rollout" | "StatefulSet");
    if is_scalable && manifest.replicas.is_none_or(|own| own == 1) {
        value["spec"]["replicas"] = 2.into();
    }
    if has_mesh {
        (value["status"], value["metadata"]["uid"]) = (Value::Null, Value::Null);
    }
    value
}

fn lower_object(
    object: &SourceObject,
    istio: &IstioInstallation,
    report: &mut AnalysisReport,
) -> Result<Option<Delta>, FactsError> {
    let mut dated = None;
    if object.is_fact()
        && object.value["metadata"].is_object()
        && object.value["metadata"]["creationTimestamp"].is_null()
        && !matches!(object.kind(), "ConfigMap" | "Deployment")
    {
        dated.insert(object.clone()).value["metadata"]["creationTimestamp"] = CREATED.into();
    }
    let Some(decoded) = dated.as_ref().unwrap_or(object).decode(istio)? else {
        return Ok(None);
    };
    let delta = lower(&ClusterEvent::Applied(Box::new(decoded)), istio).unwrap_or_else(|error| {
        report.add_unread(object, &error.to_string());
        None
    });
    // The extensions of another vendor are no mistake, and `routes` reports such a route for a gateway of Istio.
    let is_ignored_route = |fact: &Fact| match fact {
        Fact::HTTPRoute(route) | Fact::GRPCRoute(route) | Fact::TCPRoute(route) | Fact::TLSRoute(route) => {
            route.parents.is_empty() && route.rules.is_ignored()
        }
        _ => false,
    };
    if let Some(unread) = delta.as_ref().filter(|own| !own.fact().is_some_and(is_ignored_route)).and_then(Delta::unread)
    {
        // A newer plugin may accept the value. The calls that depend on it have a gap.
        if object.fact_kind().is_some_and(Kind::is_of_plugin) {
            report.add_gap_if(false, Gap::new(GapKind::UnreadValue, unread.to_string()));
        } else {
            report.add_unread(object, &unread.to_string());
        }
    }
    Ok(delta)
}

/// Removes the running pods that the rollout replaces, and the EndpointSlices that Kubernetes then writes again.
fn remove_replaced(index: &mut Index, workloads: &HashSet<(Name, Workload)>, deltas: &[Delta]) {
    let services = deltas.iter().filter_map(|delta| match delta.fact()? {
        Fact::Service(service) => Some(&service.key.namespace),
        _ => None,
    });
    let namespaces: HashSet<&Name> = workloads.iter().map(|(namespace, _)| namespace).chain(services).collect();
    for key in index.keys(Kind::Pod) {
        if index.known_pod(&key).is_some_and(|pod| workloads.contains(&(key.namespace.clone(), pod.workload.clone()))) {
            index.apply(NOW, &Delta::Remove(Kind::Pod, key));
        }
    }
    for key in index.keys(Kind::Service) {
        if namespaces.contains(&key.namespace) && index.service(&key).is_some_and(|own| !own.selector.is_empty()) {
            for slice in index.endpoint_slice_keys(&key) {
                index.apply(NOW, &Delta::Remove(Kind::EndpointSlice, slice));
            }
        }
    }
}

/// Keeps what `kubectl apply` keeps of an existing object: the labels of a namespace, and a Service's age and address.
fn merge_with_mesh(index: &Index, mut delta: Delta) -> Delta {
    let (Delta::Upsert(fact) | Delta::UpsertPartly(fact, _)) = &mut delta else { return delta };
    match &mut **fact {
        Fact::Namespace(namespace) => {
            let known = index.namespace(&namespace.name).into_iter().flat_map(|known| known.labels.iter());
            let kept = known.filter(|(key, _)| namespace.labels.get(key).is_none());
            namespace.labels = namespace.labels.iter().chain(kept).cloned().collect();
        }
        Fact::Service(service) => {
            if let Some(known) = index.service(&service.key).and_then(|known| known.to_service()) {
                service.created = known.created;
                if matches!(&service.kind, ServiceKind::ClusterIp(ips) if ips.is_empty())
                    && !matches!(known.kind, ServiceKind::ExternalName(_))
                {
                    service.kind = known.kind;
                }
            }
        }
        _ => {}
    }
    delta
}

/// Adds Istio's default configuration, STRICT and injection, unless the manifests decide them. Manifests that
/// install Istio are the mesh.
fn assume_mesh(
    index: &mut Index,
    namespaces: BTreeSet<&Name>,
    objects: &[SourceObject],
    istio: &IstioInstallation,
    report: &mut AnalysisReport,
) {
    let upsert = |index: &mut Index, fact| index.apply(NOW, &Delta::Upsert(Box::new(fact)));
    let mut assumed = Vec::new();
    if !index.has_control_plane() {
        assume_istiod(index, "default");
        assumed.push("Istio's default settings".to_owned());
        assumed.extend(assume_revisions(index, objects, report));
    }
    let root = index.mesh_config(None).root_namespace.clone();
    let assumes_strict =
        !report.has_control_plane && index.peer_authentications(&root).iter().all(|policy| policy.selector.is_some());
    report.doubts_strict &= assumes_strict;
    if assumes_strict {
        let metadata = json!({"name": "assumed-strict", "namespace": root.as_str()});
        let policy =
            ObjectKind::PeerAuthentication.decode(json!({"metadata": metadata, "spec": {"mtls": {"mode": "STRICT"}}}));
        let delta = policy.ok().and_then(|policy| lower(&ClusterEvent::Applied(Box::new(policy)), istio).ok()?);
        if let Some(delta) = delta {
            index.apply(NOW, &delta);
        }
        assumed.push("STRICT mutual TLS".to_owned());
    }
    // Manifests that label one namespace for the mesh leave the others out on purpose.
    let labels = |index: &Index, name: &str| index.namespace(name).map(|namespace| namespace.labels.clone());
    let has_choice =
        index.keys(Kind::Namespace).iter().filter_map(|key| labels(index, &key.name)).any(|own| has_mesh_label(&own));
    let mut injected = Vec::new();
    for name in namespaces {
        let own = labels(index, name);
        if *name == root {
            // Istio does not label its own namespace.
            upsert(index, Fact::Namespace(Namespace { name: name.clone(), labels: own.unwrap_or_default() }));
        } else if own.is_none() || !has_choice {
            let label = ("istio-injection".into(), "enabled".into());
            let labels = own.unwrap_or_default().iter().cloned().chain([label]).collect();
            upsert(index, Fact::Namespace(Namespace { name: name.clone(), labels }));
            injected.push(name.to_string());
        }
    }
    if !injected.is_empty() {
        assumed.push(format!("sidecar injection in namespace {}", list_names(injected.iter())));
    }
    report.injected_namespaces.extend(injected);
    if !assumed.is_empty() {
        report.assume(&format!("a mesh with {}; --kube or --facts use your own", assumed.join(", ")));
    }
}

/// Adds an istiod with the default settings.
fn assume_istiod(index: &mut Index, revision: &str) {
    let mut injector = MeshConfigMap::of_revision(revision, MeshConfig::default());
    (injector.key.name, injector.revision) = (name_for_revision(INJECTOR_NAME, revision), None);
    let injector = (!index.keys(Kind::MeshConfig).contains(&injector.key)).then_some(injector);
    let config_maps = [MeshConfigMap::of_revision(revision, MeshConfig::default())].into_iter().chain(injector);
    let istiod = Fact::ControlPlane(ControlPlane::with_defaults(revision.into()));
    for fact in config_maps.map(Fact::MeshConfig).chain([istiod]) {
        index.apply(NOW, &Delta::Upsert(Box::new(fact)));
    }
}

/// Adds the revisions that namespaces and pods ask for. If all ask for the same, it is another name of the assumed istiod.
/// A revision that only the new render of a comparison names may be a mistake, so it stays unknown.
fn assume_revisions(index: &mut Index, objects: &[SourceObject], report: &mut AnalysisReport) -> Option<String> {
    let of_namespaces = index.keys(Kind::Namespace).into_iter().filter_map(|key| {
        let labels = &index.namespace(&key.name)?.labels;
        let is_default = labels.get("istio-injection").is_some_and(|value| value == "enabled");
        let revision = if is_default { "default".into() } else { labels.get("istio.io/rev")?.clone() };
        Some((key.name, revision))
    });
    let find_revision = |own: &Value| own["metadata"]["labels"]["istio.io/rev"].as_str().map(Name::from);
    let of_pods = objects.iter().filter_map(|own| {
        Some((own.namespace().into(), find_revision(own.value.pointer(derive::find_template_pointer(&own.value)?)?)?))
    });
    let asked: BTreeSet<(Name, Name)> = of_namespaces.chain(of_pods).filter(|(_, name)| !name.is_empty()).collect();
    let known = report.base.as_ref().map_or(&asked, |base| &base.revisions);
    let mut revisions: BTreeSet<Name> = known.iter().map(|(_, name)| name.clone()).collect();
    // Both renders have the same mesh, unless the default revision gets a namespace that has to do with another.
    let labelled = objects.iter().filter(|own| find_revision(&own.value).is_some()).map(SourceObject::namespace);
    let namespaces: HashSet<_> = known.iter().map(|(namespace, _)| namespace.as_str()).chain(labelled).collect();
    let is_global = namespaces.contains(index.mesh_config(None).root_namespace.as_str());
    let uses_default = revisions.remove("default")
        || asked.iter().any(|(namespace, name)| name == "default" && (is_global || namespaces.contains(&**namespace)));
    for name in revisions.iter().take(MAX_REVISIONS) {
        if uses_default || revisions.len() > 1 {
            assume_istiod(index, name);
        } else {
            let (name, tag) = (name.clone(), Some(name.clone()));
            let tag = InjectionWebhook { name, tag, revision: "default".into(), selectors: Vec::new() };
            index.apply(NOW, &Delta::Upsert(Box::new(Fact::RevisionTag(tag))));
        }
    }
    let names: Vec<String> = revisions.iter().take(MAX_REVISIONS).map(ToString::to_string).collect();
    if let Some(seen) = &mut report.seen {
        seen.revisions = asked;
    }
    (!names.is_empty()).then(|| format!("the revision {}", list_names(names.iter())))
}

/// Returns the manifest of a gateway's pod for each selector of Istio's Gateways, unless the manifests have a gateway.
fn assume_gateways(index: &Index, workloads: &[Value], report: &mut AnalysisReport) -> Vec<Value> {
    if index.istio_gateways().next().is_none() || report.has_control_plane {
        return Vec::new();
    }
    let injector = Injector::new(index);
    let manifests = workloads.iter().filter_map(|own| {
        let deployment = || GatewayDeployment::read(own).filter(|own| own.is_deployed(index));
        WorkloadManifest::read(own).ok()?.or_else(|| Some(deployment()?.workload))
    });
    let derive = |own: WorkloadManifest| {
        injector.create_pod(&own, &own.key.name, index.namespace(&own.key.namespace).map(|own| &own.labels)).pod
    };
    let own: Vec<Pod> =
        manifests.map(derive).chain(index.gateway_pods().map(|pod| Pod::clone(pod))).filter(Pod::is_gateway).collect();
    let unserved =
        index.istio_gateways().filter(|gateway| !own.iter().any(|pod| gateway.selector.selects(&pod.labels)));
    let root = &index.mesh_config(None).root_namespace;
    let secrets: HashSet<(&Name, &Name)> =
        index.secrets().map(|secret| (&secret.key.namespace, &secret.key.name)).collect();
    let mut selectors = BTreeMap::<BTreeMap<&str, &str>, Option<&Name>>::new();
    for gateway in unserved {
        // A gateway finds its certificates only in its own namespace.
        let names = gateway.servers.iter().flat_map(|server| &server.tls).flat_map(|tls| &tls.credentials);
        let home = [root, &gateway.key.namespace]
            .into_iter()
            .find(|home| names.clone().any(|name| secrets.contains(&(*home, name))));
        // Istio's own chart puts the gateway with this label into the root namespace.
        let is_usual = gateway.selector.get("istio").is_some_and(|value| value == "ingressgateway");
        let known = selectors
            .entry(gateway.selector.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect())
            .or_default();
        *known = known.iter().copied().chain(home.filter(|_| !is_usual)).min();
    }
    if selectors.is_empty() || own.iter().any(|pod| pod.gateway_name().is_none()) {
        return Vec::new();
    }
    report.has_assumed_gateway = true;
    let write = |(at, (mut labels, home)): (usize, (BTreeMap<&str, &str>, Option<&Name>))| {
        let namespace = home.unwrap_or(root).as_str();
        report.assume(&format!(
            "a gateway in namespace {namespace} has the labels that the Gateways select, and their ports"
        ));
        labels.insert("sidecar.istio.io/inject", "false");
        let metadata =
            json!({"name": format!("{ASSUMED_GATEWAY}-{}", at + 1), "namespace": namespace, "labels": labels});
        let spec = json!({"containers": [{"name": "istio-proxy", "args": ["proxy", "router"]}]});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    };
    selectors.into_iter().enumerate().map(write).collect()
}

/// Adds the node of the API server. Returns the manifests of the assumed clients.
fn add_outside_clients(index: &mut Index) -> [Value; 2] {
    let (addresses, pod_cidrs) = ([API_SERVER_ADDRESS].into_iter().collect(), [].into_iter().collect());
    let node = Fact::Node(Node {
        name: "assumed-control-plane".into(),
        addresses,
        pod_cidrs,
        kubelet_minor: None,
        locality: None,
    });
    let namespace = Fact::Namespace(Namespace { name: STAND_IN_NAMESPACE.into(), labels: Labels::default() });
    for fact in [node, namespace] {
        index.apply(NOW, &Delta::Upsert(Box::new(fact)));
    }
    [(PLAIN_CLIENT, "false"), (MESHED_CLIENT, "true")].map(|(name, inject)| {
        let metadata =
            json!({"name": name, "namespace": STAND_IN_NAMESPACE, "labels": {"sidecar.istio.io/inject": inject}});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {"containers": [{"name": "client"}]}})
    })
}
