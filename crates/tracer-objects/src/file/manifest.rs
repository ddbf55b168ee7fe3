//! A change that `impact` evaluates without applying it: manifests as for `kubectl apply`, and deletions as for
//! `kubectl delete`.

mod kinds;
mod rollout;

pub(super) use kinds::{acts_on_mesh, is_unsimulated_group, may_be_policy};
pub use kinds::{can_change_proxies_or_network, extends_gateway};
pub use rollout::{AppliedChange, ChangedWorkload};

use super::source_object::describe_object;
use super::{Duplicate, FactsError, FactsLocation, ForeignFile, Mistake, ReadOptions, SourceObject, SourceObjects};
use crate::IstioInstallation;
use crate::derive::{GatewayDeployment, InvalidWorkload, WorkloadManifest};
use crate::lower::{LowerError, ROUTE_IGNORED, lower};
use crate::object::{ClusterEvent, ObjectKind, ObjectRef, TOO_LARGE, is_injector};
use kinds::NamedKind;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use tracer_istio::gap::GapKind;
use tracer_istio::mesh::facts::{Delta, Fact, Kind, ObjectKey, SecretName, UnreadObject, UnreadValue, Workload};
use tracer_istio::net::Name;
use tracer_text::{object_name, phrase};

/// The largest number of mistakes or directories that an error names.
const MAX_NAMED: usize = 10;

/// The objects of a change.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Manifests {
    pub deltas: Vec<Delta>,
    /// The number of objects that are not evaluated, by kind.
    pub ignored: BTreeMap<String, usize>,
    /// The routes of the Gateway API that istiod ignores, because one of their rules uses an unsupported feature.
    pub ignored_routes: Vec<UnreadObject>,
    pub gaps: Vec<ChangeGap>,
    /// The files beside the manifests that were skipped, and surely have no objects.
    pub foreign: Vec<ForeignFile>,
    pub places: Vec<ObjectPlace>,
    /// The last manifest of each workload, by its namespace and the workload of its pods.
    workloads: BTreeMap<(Name, Workload), WorkloadManifest>,
    deleted_workloads: Vec<(Name, Workload)>,
    gateways: BTreeMap<ObjectKey, GatewayDeployment>,
    /// The deletions that name the kind `Gateway` without its group.
    ambiguous_gateways: BTreeSet<ObjectKey>,
    /// The Secrets that the change applies or announces.
    pub secrets: BTreeMap<ObjectKey, SecretName>,
    pub deleted_secrets: BTreeSet<ObjectKey>,
    /// The workloads whose containers all have the proxy's user or group ID.
    proxy_users: BTreeSet<(Name, Workload)>,
    /// The applied ConfigMaps without a mesh configuration. Each removes the one that it had before, if any.
    plain_config_maps: BTreeSet<ObjectKey>,
    /// The Services whose type has no node ports.
    pub internal_services: Vec<ObjectKey>,
    /// The `serviceName` of each StatefulSet that has one.
    pub service_names: BTreeMap<ObjectKey, Name>,
    /// Whether `default` is the namespace of objects without one only because the user has chosen none.
    pub is_namespace_assumed: bool,
}

/// Where an applied object is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObjectPlace {
    /// As in `Service shop/web`.
    pub object: String,
    pub file: FactsLocation,
    pub line: usize,
    /// The template from which Helm rendered the object.
    pub template: Option<String>,
}

/// A part of a change that can affect calls, and that the simulation leaves out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeGap {
    pub text: String,
    pub kind: GapKind,
    pub scope: GapScope,
}

/// The calls whose effect a gap makes unknown.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GapScope {
    /// None: the simulation marks the concerned calls itself.
    Marked,
    /// Those from or to this namespace. The root namespace stands for all.
    Namespace(Name),
    Cluster,
}

/// The reason why a manifest cannot be evaluated.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("cannot read the manifest {place}: {error}; -f takes a file, a directory or -")]
    Unreadable { place: FactsLocation, error: io::Error },
    #[error("cannot read manifests from directory {}: it has no .yaml, .yml or .json file", .0.display())]
    EmptyDirectory(PathBuf),
    #[error("the manifest {place} is larger than {limit} bytes")]
    TooLarge { place: FactsLocation, limit: u64 },
    #[error("the manifest {place} is not text: byte {offset} is not UTF-8")]
    NotText { place: FactsLocation, offset: usize },
    #[error("{place}: document {document}, line {line}, column {column}: {why}")]
    Malformed { place: FactsLocation, document: usize, line: usize, column: usize, why: String },
    #[error("-f - is given twice: standard input can be read only once")]
    StdinTwice,
    #[error("{place}: cannot evaluate {object}; correct the manifest")]
    InvalidValue { place: FactsLocation, object: UnreadObject },
    #[error("{place}: {error}")]
    Unnamed { place: FactsLocation, error: LowerError },
    #[error("{place}:{line}: cannot evaluate {error}; correct the manifest")]
    InvalidWorkload { place: FactsLocation, line: usize, error: Box<InvalidWorkload> },
    #[error("cannot evaluate the change, because the API server would refuse or drop a part of it:\n{}", list(.0, "\n"))]
    Mistakes(Vec<Mistake>),
    #[error("cannot evaluate the manifest {0}: it has no object; check the command that wrote it")]
    NoObject(FactsLocation),
    #[error("cannot evaluate the change: subdirectories have manifests too ({}); add -R, or name the files", list(.0, ", "))]
    Subdirectories(Vec<String>),
    #[error("cannot evaluate the deletion of {0}: it names no object; write --delete KIND NAMESPACE/NAME or KIND/NAME")]
    NothingToDelete(String),
}

impl ChangeGap {
    pub fn unread(text: String, scope: GapScope) -> Self {
        Self { text, kind: GapKind::UnreadChange, scope }
    }

    pub fn unsimulated(text: String, scope: GapScope) -> Self {
        Self { text, kind: GapKind::Change, scope }
    }
}

impl GapScope {
    fn of(namespace: &str) -> Self {
        if namespace.is_empty() { Self::Cluster } else { Self::Namespace(object_name(namespace)) }
    }
}

impl Manifests {
    /// Adds the objects of files, directories and standard input (`-`).
    pub fn read(
        &mut self,
        paths: &[PathBuf],
        options: &ReadOptions,
        istio: &IstioInstallation,
    ) -> Result<(), ManifestError> {
        if paths.is_empty() { Ok(()) } else { self.add_objects(&SourceObjects::read(paths, options)?, istio) }
    }

    /// Adds the objects of a YAML or JSON text. `location` is used only in error messages.
    pub fn add_text(
        &mut self,
        location: &FactsLocation,
        text: &str,
        namespace: &str,
        istio: &IstioInstallation,
    ) -> Result<(), ManifestError> {
        self.add_objects(&SourceObjects::parse(location, text, namespace)?, istio)
    }

    /// Returns whether the change applies or deletes a workload.
    pub fn has_workloads(&self) -> bool {
        !self.workloads.is_empty() || !self.deleted_workloads.is_empty()
    }

    /// Returns whether the change sets the replicas of this Deployment to 0.
    pub fn stops_deployment(&self, ObjectKey { namespace, name }: &ObjectKey) -> bool {
        let id = (namespace.clone(), Workload { kind: "Deployment".into(), name: name.clone() });
        self.workloads.get(&id).is_some_and(|manifest| manifest.replicas == Some(0))
    }

    fn add_objects(&mut self, source: &SourceObjects, istio: &IstioInstallation) -> Result<(), ManifestError> {
        if !source.skipped_directories.is_empty() {
            let names = source.skipped_directories.iter().map(|path| phrase(&path.to_string_lossy()).into_owned());
            return Err(ManifestError::Subdirectories(names.collect()));
        }
        if let Some(place) = source.empty.first() {
            return Err(ManifestError::NoObject(place.clone()));
        }
        let mistakes: Vec<Mistake> = source.objects.iter().flat_map(SourceObject::mistakes).collect();
        if !mistakes.is_empty() {
            return Err(ManifestError::Mistakes(mistakes));
        }
        let (doubtful, foreign): (Vec<_>, Vec<_>) = source.foreign.iter().cloned().partition(ForeignFile::is_doubtful);
        self.gaps.extend(doubtful.iter().map(|file| ChangeGap::unread(file.to_string(), GapScope::Cluster)));
        self.foreign.extend(foreign);
        self.places.extend(source.objects.iter().map(|own| ObjectPlace {
            object: own.describe(),
            file: own.place.clone(),
            line: own.line,
            template: own.template().map(str::to_owned),
        }));
        let evaluated = source.objects.iter().map(|object| self.add_object(object, istio));
        let evaluated = evaluated.collect::<Result<Vec<bool>, _>>()?;
        for (_, duplicate) in Duplicate::find_all(&source.objects).into_iter().filter(|(at, _)| evaluated[*at]) {
            let scope = duplicate.find_namespace().map_or(GapScope::Cluster, GapScope::Namespace);
            self.gaps.push(ChangeGap { text: duplicate.to_string(), kind: GapKind::Duplicate, scope });
        }
        Ok(())
    }

    /// Returns whether the object is evaluated.
    fn add_object(&mut self, source: &SourceObject, istio: &IstioInstallation) -> Result<bool, ManifestError> {
        let place = || source.place.clone();
        let workload = WorkloadManifest::read(&source.value).map_err(|error| ManifestError::InvalidWorkload {
            place: place(),
            line: source.line,
            error: Box::new(error),
        })?;
        // A pod with `generateName` is always new.
        let object = if workload.is_some() && source.name().is_empty() { None } else { source.decode(istio)? };
        let delta = object.map(|object| lower(&ClusterEvent::Applied(Box::new(object)), istio)).transpose();
        let delta = delta.map_err(|error| ManifestError::Unnamed { place: place(), error })?.flatten();
        let delta = match delta.as_ref().and_then(Delta::fact) {
            Some(Fact::Secret(secret)) => {
                self.secrets.insert(secret.key.clone(), secret.clone());
                None
            }
            _ => delta,
        };
        self.gateways.extend(GatewayDeployment::read(&source.value).map(|own| (own.gateway.clone(), own)));
        let (kind, namespace) = (phrase(source.kind()), source.namespace());
        let name = || source.describe();
        if let Some(unread) = delta.as_ref().and_then(Delta::unread) {
            // A newer plugin may accept the value.
            if source.fact_kind().is_some_and(Kind::is_of_plugin) {
                self.gaps.push(ChangeGap::unsimulated(unread.to_string(), GapScope::Marked));
            } else if unread.values.iter().any(is_invalid) {
                return Err(ManifestError::InvalidValue { place: place(), object: unread.clone() });
            } else if unread.values.iter().any(|value| *value.why == *TOO_LARGE) {
                self.gaps.push(ChangeGap::unread(unread.to_string(), GapScope::of(namespace)));
            } else {
                self.ignored_routes.push(unread.clone());
            }
        }
        let service =
            delta.as_ref().and_then(Delta::fact).filter(|fact| matches!(fact, Fact::Service(_))).map(Fact::key);
        let has_node_ports = matches!(source.value["spec"]["type"].as_str(), Some("NodePort" | "LoadBalancer"));
        self.internal_services.extend(service.filter(|_| !has_node_ports));
        let plain_config_map = match &delta {
            Some(Delta::Remove(Kind::MeshConfig, key)) => Some(key.clone()),
            _ => None,
        };
        let wrapper = source.to_wrapper();
        self.gaps.extend(wrapper.iter().map(|wrapper| {
            let scope = wrapper.namespace.clone().map_or(GapScope::Cluster, GapScope::Namespace);
            ChangeGap { text: wrapper.to_string(), kind: GapKind::Wrapped, scope }
        }));
        let is_ignored = (delta.is_none() || plain_config_map.is_some()) && workload.is_none();
        if is_ignored {
            self.plain_config_maps.extend(plain_config_map);
            *self.ignored.entry(kind.to_string()).or_default() += 1;
            if wrapper.is_none() && kinds::can_affect_calls(source) {
                let scope = if kinds::configures_mesh(source) { GapScope::Cluster } else { GapScope::of(namespace) };
                self.add_unsimulated(&name(), scope);
            }
        } else if source.is_fact() && kinds::configures_mesh(source) {
            // The facts lack the injector's templates, and the address of a webhook.
            self.add_unsimulated(&name(), GapScope::Cluster);
        } else if extends_gateway(source) {
            self.add_unsimulated(&name(), GapScope::of(namespace));
        }
        self.deltas.extend(delta);
        // The pods of a ReplicaSet or Job belong to its owner, which reverts a change.
        if let Some(manifest) = workload.filter(|own| own.kind == "Pod" || own.workload().kind == own.kind) {
            let id = (manifest.key.namespace.clone(), manifest.workload());
            match kinds::count_proxy_users(source) {
                (0, _) => {}
                (users, all) if users == all => drop(self.proxy_users.insert(id.clone())),
                _ => {
                    let text = format!(
                        "a sidecar does not capture the calls of some containers of {}, which have its user or group ID",
                        name()
                    );
                    self.gaps.push(ChangeGap::unsimulated(text, GapScope::of(namespace)));
                }
            }
            if let Some(service) = source.value["spec"]["serviceName"].as_str() {
                self.service_names.insert(manifest.key.clone(), object_name(service));
            }
            self.workloads.insert(id, manifest);
        }
        Ok(!is_ignored)
    }

    fn add_unsimulated(&mut self, object: &str, scope: GapScope) {
        self.gaps.push(ChangeGap::unsimulated(format!("the effect of {object} is not simulated"), scope));
    }

    /// Adds the deletions in the values of `--delete`. Each is a kind and an object, or one word such as `svc/web`.
    pub fn delete_all(
        &mut self,
        words: &[String],
        namespace: &str,
        istio: &IstioInstallation,
    ) -> Result<(), ManifestError> {
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let (kind, object) =
                word.split_once('/').unwrap_or_else(|| (word, words.next().map_or("", String::as_str)));
            if object.split('/').any(str::is_empty) || object.matches('/').count() > 1 {
                return Err(ManifestError::NothingToDelete(phrase(&format!("{kind} {object}")).trim().to_owned()));
            }
            self.delete(kind, object, namespace, istio);
        }
        Ok(())
    }

    /// Adds a deletion. `kind` is written as for kubectl: `Service`, `services`, `svc` or `deployment.apps`. `object` is
    /// written as `shop/web` or `web`. In the second form, the parameter `namespace` supplies the namespace.
    pub fn delete(&mut self, kind: &str, object: &str, namespace: &str, istio: &IstioInstallation) {
        let (namespace, name) = object.split_once('/').unwrap_or((namespace, object));
        let deletion = || format!("deleting {}", describe_object(kind, namespace, name));
        let ignored = match kinds::parse_kind(kind) {
            NamedKind::Workload(known) => {
                if known == "Deployment" {
                    self.delete_fact(ObjectKind::Deployment, namespace, name, istio);
                } else if kinds::is_node_agent(known, name) {
                    self.add_unsimulated(&deletion(), GapScope::Cluster);
                }
                let workload = Workload { kind: known.into(), name: object_name(name) };
                return self.deleted_workloads.push((object_name(namespace), workload));
            }
            NamedKind::Read(known) => {
                if is_injector(name) {
                    self.add_unsimulated(&deletion(), GapScope::Marked);
                }
                // The bare name can mean either API, so the one that has such a Gateway counts.
                if known == ObjectKind::IstioGateway && kind.trim_end_matches('s').eq_ignore_ascii_case("gateway") {
                    self.ambiguous_gateways
                        .insert(ObjectKey { namespace: object_name(namespace), name: object_name(name) });
                }
                if known == ObjectKind::ConfigMap {
                    let name =
                        format!("{}{}", tracer_istio::mesh::facts::SecretName::CONFIG_MAP, object_name(name)).into();
                    self.deleted_secrets.insert(ObjectKey { namespace: object_name(namespace), name });
                }
                if self.delete_fact(known, namespace, name, istio) {
                    return;
                }
                known.name().into()
            }
            NamedKind::Harmless(known) => {
                let key = ObjectKey { namespace: object_name(namespace), name: object_name(name) };
                self.deleted_secrets.extend((known == "Secret").then_some(key));
                known.into()
            }
            NamedKind::Unsimulated => {
                self.add_unsimulated(&deletion(), GapScope::of(namespace));
                phrase(kind)
            }
            NamedKind::Unknown => {
                let text =
                    format!("the effect of {} is unknown, because this version does not know the kind", deletion());
                self.gaps.push(ChangeGap { text, kind: GapKind::UnknownName, scope: GapScope::of(namespace) });
                phrase(kind)
            }
        };
        *self.ignored.entry(ignored.into_owned()).or_default() += 1;
    }

    /// Returns whether the facts can have such an object.
    fn delete_fact(&mut self, kind: ObjectKind, namespace: &str, name: &str, istio: &IstioInstallation) -> bool {
        let namespace = if kind.is_namespaced() { namespace.to_owned() } else { String::new() };
        let object = ObjectRef { kind, namespace, name: name.to_owned() };
        // The facts lack the ConfigMaps and Deployments of applications, so their deletion would count as not found.
        let is_foreign =
            kind.is_of_control_plane() && !name.starts_with("istio") && !istio.trusts_namespace(&object.namespace);
        let delta = lower(&ClusterEvent::deleted(object), istio).ok().flatten().filter(|_| !is_foreign);
        let is_fact = delta.is_some();
        self.deltas.extend(delta);
        is_fact
    }
}

/// Joins the first `MAX_NAMED` items, and counts the others.
fn list(items: &[impl ToString], separator: &str) -> String {
    let more = (items.len() > MAX_NAMED).then(|| format!("and {} more", items.len() - MAX_NAMED));
    items.iter().take(MAX_NAMED).map(ToString::to_string).chain(more).collect::<Vec<_>>().join(separator)
}

/// Returns whether an unreadable value is a mistake in the manifest. Two cases are not mistakes, because the API server
/// may accept them. One is a value that exceeds mesh-tracer's size limits. The other is a Gateway API route that istiod
/// ignores, for example because the route has an `ExtensionRef` filter.
fn is_invalid(value: &UnreadValue) -> bool {
    *value.why != *TOO_LARGE && *value.why != *ROUTE_IGNORED
}

impl From<FactsError> for ManifestError {
    fn from(error: FactsError) -> Self {
        match error {
            FactsError::Unreadable { place, error } => Self::Unreadable { place, error },
            FactsError::EmptyDirectory(path) => Self::EmptyDirectory(path),
            FactsError::TooLarge { place, limit } => Self::TooLarge { place, limit },
            FactsError::NotText { place, offset } => Self::NotText { place, offset },
            FactsError::Malformed { place, document, line, column, why } => {
                Self::Malformed { place, document, line, column, why }
            }
            FactsError::StdinTwice => Self::StdinTwice,
        }
    }
}
