//! Facts from YAML or JSON files, such as the output of `kubectl get -o yaml`. The files are read again when they
//! change.
//!
//! To find changes, we check the modification time, size and inode of each file twice a second. Unlike an inotify watch
//! on the file, this polling notices when the file is replaced. For example, Kubernetes replaces a symlink to update a
//! mounted ConfigMap, and many editors save by renaming a new file. Polling also works on every file system, and needs
//! none of the node's few inotify instances.

mod document;
mod duplicate;
mod encoding;
mod foreign;
mod hiding;
mod kustomization;
mod location;
mod manifest;
mod mistake;
mod operator;
mod source_object;
mod tool_output;
mod wrapper;

pub use duplicate::Duplicate;
pub use encoding::{ByteStream, open_text, read_text_file};
pub use foreign::ForeignFile;
pub use kustomization::{OverlaySources, RenderedOverlay, find_kustomization};
pub use manifest::*;
pub use mistake::{HidingScope, Mistake};
pub use source_object::{ReadOptions, SourceObject, SourceObjects};
pub use wrapper::{Wrapper, is_controller_source};

use crate::lower::{LowerError, lower};
use crate::object::{ClusterEvent, Object, ObjectKind, ObjectRef, Pod, Secret};
use crate::yaml::AliasBudget;
use crate::{IstioInstallation, derive, schema};
use document::{RawContent, RawObject};
use location::{FileStamp, Input, InputText};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::hash::BuildHasher;
use std::io;
use std::path::PathBuf;
use std::time::Duration;
use tracer_istio::mesh::facts::Delta;
use tracer_istio::net::Name;

/// The time between two checks for changes. A change is reported only after the files have stayed the same for one such
/// interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The number of mistakes that a report lists. Beyond it, a mistake is listed only if it is the first gap for some calls.
const MAX_MISTAKES: usize = 20;

/// The reason why the files cannot be read. After such an error, the facts that were read earlier stay in use.
#[derive(Debug, thiserror::Error)]
pub enum FactsError {
    #[error("cannot read facts from {place}: {error}; try a file, a directory, or - for stdin")]
    Unreadable { place: FactsLocation, error: io::Error },
    #[error("cannot read facts from {}: the directory has no .yaml, .yml or .json file", .0.display())]
    EmptyDirectory(PathBuf),
    #[error("cannot read facts from {place}: it has more than {limit} bytes; try fewer namespaces or kinds")]
    TooLarge { place: FactsLocation, limit: u64 },
    #[error("cannot read facts from {place}: byte {offset} is zero; expected YAML or JSON")]
    NotText { place: FactsLocation, offset: usize },
    #[error(
        "{place}: document {document}, line {line}, column {column}: {why}; correct it, or print the objects again with \
         `kubectl get -o yaml`"
    )]
    Malformed { place: FactsLocation, document: usize, line: usize, column: usize, why: String },
    #[error("`--facts -` can be used only once, because it reads stdin")]
    StdinTwice,
}

/// The files of `--facts`, and the objects that they contained when they were last read.
pub struct FactFiles {
    inputs: Vec<Input>,
    istio: IstioInstallation,
    /// The state of the files when they were last read.
    stamps: Vec<FileStamp>,
    objects: BTreeMap<ObjectRef, Object>,
    synced: bool,
    report: FactsReport,
}

/// Standard input, a file or a directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FactsLocation {
    Stdin,
    Path(PathBuf),
}

/// Collects the objects of files.
struct FactsReader<'r> {
    istio: &'r IstioInstallation,
    /// Whether the objects for `derive` are kept.
    keeps_workloads: bool,
    objects: BTreeMap<ObjectRef, Object>,
    files: Vec<FactsLocation>,
    /// The position in `files` and the line of each object, by the hash of its name.
    places: HashMap<u64, (usize, usize)>,
    workloads: Vec<SourceObject>,
    report: FactsReport,
    mistakes: usize,
    /// The calls for which a listed mistake is a gap: whether it is one for all calls, and otherwise their namespace.
    doubted: HashSet<(bool, Option<HidingScope>)>,
    /// The first IstioOperator, which is expanded after all other objects are known.
    operator: Option<SourceObject>,
}

/// The facts of all files, for a command that reads them once.
#[derive(Debug)]
pub struct Facts {
    pub deltas: Vec<Delta>,
    /// Objects that cannot become facts.
    pub skipped: Vec<LowerError>,
    pub report: FactsReport,
    /// The objects from which `derive` completes the facts.
    pub workloads: Vec<SourceObject>,
}

/// A summary of the objects in the files, with remarks about possible mistakes.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct FactsReport {
    pub objects: usize,
    /// Kinds that the engine does not need, with the number of their objects.
    pub unknown_kinds: BTreeMap<String, usize>,
    pub remarks: Vec<FactsRemark>,
}

/// Something in the files that may be a mistake.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FactsRemark {
    /// The file contains no object.
    Empty(FactsLocation),
    Foreign(ForeignFile),
    /// A subdirectory with manifests was not read.
    SkippedDirectory(PathBuf),
    Mistake(Mistake),
    Duplicate(Duplicate),
    /// No API server has returned this object, so the facts may lack the objects that it stands for.
    Wrapper(Wrapper),
    /// An object becomes no fact, but can affect the calls of this namespace. `None` stands for all namespaces.
    Unsimulated {
        object: String,
        namespace: Option<Name>,
    },
    SharedIp {
        ip: String,
        pods: Vec<ObjectRef>,
    },
    NoPorts(ObjectRef),
    NoIp(ObjectRef),
}

/// Returns whether an object of this kind can route the calls between any two namespaces.
pub fn can_route_anywhere(kind: &str) -> bool {
    matches!(kind, "ServiceEntry" | "VirtualService")
}

/// Reads files, directories and standard input (`-`) once.
pub fn read_facts(paths: &[PathBuf], istio: &IstioInstallation) -> Result<Facts, FactsError> {
    read_facts_with(paths, &ReadOptions::default(), istio)
}

/// Reads files, directories and standard input (`-`) once, with the user's options.
pub fn read_facts_with(
    paths: &[PathBuf],
    options: &ReadOptions,
    istio: &IstioInstallation,
) -> Result<Facts, FactsError> {
    let mut inputs = Input::from_paths(paths, options)?;
    let FactsReader { objects, workloads, report, .. } =
        FactsReader::read(&mut inputs, &options.namespace, istio, true)?;
    let mut facts = Facts { deltas: Vec::new(), skipped: Vec::new(), report, workloads };
    let objects = objects.into_values().map(|object| ClusterEvent::Applied(Box::new(object)));
    for event in objects.chain(ObjectKind::IN_FILES.map(ClusterEvent::Synced)) {
        match lower(&event, istio) {
            Ok(delta) => facts.deltas.extend(delta),
            Err(error) => facts.skipped.push(error),
        }
    }
    Ok(facts)
}

impl FactFiles {
    /// Takes the values of `--facts`: files, directories with their subdirectories, archives and `-`.
    pub fn open(paths: &[PathBuf], istio: IstioInstallation) -> Result<Self, FactsError> {
        Ok(Self {
            inputs: Input::from_paths(paths, &ReadOptions::default())?,
            istio,
            stamps: Vec::new(),
            objects: BTreeMap::new(),
            synced: false,
            report: FactsReport::default(),
        })
    }

    /// Reads the files. The first call returns all objects. Later calls return only the objects that were added,
    /// changed or deleted.
    ///
    /// After an error, the previous facts remain valid, and [`changed`](Self::changed) waits for another change of the
    /// files.
    pub fn load(&mut self) -> Result<Vec<ClusterEvent>, FactsError> {
        // The stamps are taken before the files are read, so that `Self::changed` notices a file that is modified while
        // we read it.
        self.stamps = self.current_stamps();
        let namespace = ReadOptions::default().namespace;
        let FactsReader { objects, report, .. } = FactsReader::read(&mut self.inputs, &namespace, &self.istio, false)?;
        let mut events = self.replace_objects(objects);
        if !self.synced {
            self.synced = true;
            events.extend(ObjectKind::IN_FILES.map(ClusterEvent::Synced));
        }
        self.report = report;
        Ok(events)
    }

    /// Returns the report of the last successful [`load`](Self::load).
    pub fn report(&self) -> &FactsReport {
        &self.report
    }

    /// Waits until the files have changed since the last `load`, and have then stayed the same for `CHECK_INTERVAL`.
    /// Never returns if no file can change, as with standard input.
    pub async fn changed(&mut self) {
        if !self.inputs.iter().any(Input::can_change) {
            return std::future::pending().await;
        }
        let mut previous = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let current = self.current_stamps();
            if current != self.stamps && previous.as_ref() == Some(&current) {
                return;
            }
            previous = Some(current);
        }
    }

    fn current_stamps(&self) -> Vec<FileStamp> {
        self.inputs.iter().flat_map(Input::stamps).collect()
    }

    /// Replaces all objects, and returns the differences.
    ///
    /// Deletions come first, because the address of a deleted pod may now belong to another pod.
    fn replace_objects(&mut self, current: BTreeMap<ObjectRef, Object>) -> Vec<ClusterEvent> {
        let previous = std::mem::take(&mut self.objects);
        let deleted = previous.keys().filter(|reference| !current.contains_key(reference));
        let mut events: Vec<_> = deleted.cloned().map(ClusterEvent::deleted).collect();
        let changed = current.iter().filter(|(reference, object)| previous.get(reference) != Some(object));
        events.extend(changed.map(|(_, object)| ClusterEvent::Applied(Box::new(object.clone()))));
        self.objects = current;
        events
    }
}

impl<'r> FactsReader<'r> {
    /// Reads all objects of the files. `namespace` is the default for objects that have none.
    fn read(
        inputs: &mut [Input],
        namespace: &str,
        istio: &'r IstioInstallation,
        keeps_workloads: bool,
    ) -> Result<Self, FactsError> {
        let (objects, files, places, workloads, report, mistakes, doubted, operator) = Default::default();
        let mut reader =
            Self { istio, keeps_workloads, objects, files, places, workloads, report, mistakes, doubted, operator };
        let mut budget = AliasBudget::default();
        for input in inputs {
            let skipped = input.read(&mut |text| reader.add_text(text, namespace, &mut budget))?;
            reader.report.remarks.extend(skipped.into_iter().map(FactsRemark::SkippedDirectory));
        }
        reader.expand_operator()?;
        source_object::resolve_workload_refs(&mut reader.workloads);
        for rollout in reader.workloads.iter().filter(|own| derive::lacks_referenced_template(&own.value)) {
            let object = format!(
                "{} at {}, whose workloadRef is not among the objects,",
                rollout.describe(),
                rollout.describe_place()
            );
            let remark =
                FactsRemark::Unsimulated { object, namespace: Some(tracer_text::object_name(rollout.namespace())) };
            reader.report.remarks.extend(rollout.value["metadata"]["uid"].is_null().then_some(remark));
        }
        let workloads =
            Duplicate::find_all(reader.workloads.iter().filter(|object| !matches!(object.kind(), "Pod" | "Gateway")));
        reader.report.remarks.extend(workloads.into_iter().map(|(_, duplicate)| FactsRemark::Duplicate(duplicate)));
        add_remarks(&reader.objects, &mut reader.report);
        Ok(reader)
    }

    fn add_text(&mut self, input: &InputText, namespace: &str, budget: &mut AliasBudget) -> Result<(), FactsError> {
        let InputText { place, text, .. } = input;
        self.files.push(place.clone());
        match document::split_objects(place, text, namespace, budget, &mut |raw| self.add_raw(place, raw)) {
            Ok(0) => self.report.remarks.push(FactsRemark::Empty(place.clone())),
            Ok(_) => {}
            // A file that is being written must not replace the facts of a daemon.
            Err(error) if !self.keeps_workloads && !is_not_an_object(&error) => return Err(error),
            Err(error) => self.report.remarks.push(FactsRemark::Foreign(ForeignFile::recognize(input, error)?)),
        }
        Ok(())
    }

    fn add_raw(&mut self, place: &FactsLocation, raw: RawObject<'_>) -> Result<(), FactsError> {
        // Most of a large dump is decoded directly from its JSON.
        if let RawContent::Json { head, text, line } = &raw.content {
            match ObjectKind::from_api(&head.api_version, &head.kind) {
                Some(kind) => {
                    if let Some(object) = decode_created(kind, text) {
                        self.add_object(object, *line);
                        return Ok(());
                    }
                }
                None if may_be_policy(schema::group_of(&head.api_version), &head.kind) => {}
                None if Secret::is_announced_by(schema::group_of(&head.api_version), &head.kind) => {}
                None if schema::is_misspelt_kind(&head.api_version, &head.kind) => {}
                None if text.contains("\"uid\"") && !derive::KINDS.contains(&&*head.kind) => {
                    self.add_unknown(&head.kind);
                    return Ok(());
                }
                None => {}
            }
        }
        let source = SourceObject::new(place, raw, false)?;
        if self.keeps_workloads && self.operator.is_none() && source.kind() == "IstioOperator" {
            self.operator = Some(source);
            return Ok(());
        }
        self.add_source(source)
    }

    /// Adds the objects that the IstioOperator installs, or else the IstioOperator itself.
    fn expand_operator(&mut self) -> Result<(), FactsError> {
        let Some(source) = self.operator.take() else { return Ok(()) };
        let exists = |kind: &str, namespace: &str, name: &str| {
            let is_same = |found: (&str, &str, &str)| found == (kind, namespace, name);
            self.objects.keys().any(|known| is_same((known.kind.api_name(), &known.namespace, &known.name)))
                || self.workloads.iter().any(|known| is_same((known.kind(), known.namespace(), known.name())))
        };
        let made = operator::expand(&source, &exists).unwrap_or_else(|| vec![source]);
        made.into_iter().try_for_each(|source| self.add_source(source))
    }

    fn add_source(&mut self, source: SourceObject) -> Result<(), FactsError> {
        // The API server has checked an object with a uid, and may know newer fields.
        let is_manifest = source.value["metadata"]["uid"].is_null();
        let is_unchecked = is_manifest || schema::is_misspelt_kind(source.api_version(), source.kind());
        let mistakes: Vec<Mistake> = if is_unchecked { source.field_mistakes().collect() } else { Vec::new() };
        let is_misspelt = mistakes.iter().any(Mistake::is_about_kind);
        for mistake in mistakes {
            self.add_mistake(mistake);
        }
        // A wrapper with a status has created its objects, so a dump has them too.
        let is_pending = operator::is_pending(&source);
        self.report.remarks.extend(is_pending.then(|| source.to_wrapper()).flatten().map(FactsRemark::Wrapper));
        // The objects and pods of a dump show the effect of an operator or an admission policy, too.
        let is_policy = may_be_policy(source.group(), source.kind());
        if !source.is_fact() && !is_misspelt && (is_policy || is_pending && acts_on_mesh(&source)) {
            let namespace = Some(source.namespace()).filter(|own| is_policy && !own.is_empty());
            let object = format!("{} at {}", source.describe(), source.describe_place());
            let namespace = namespace.map(tracer_text::object_name);
            self.report.remarks.push(FactsRemark::Unsimulated { object, namespace });
        }
        let uses = [derive::is_needed, derive::is_gateway, derive::lacks_referenced_template];
        let is_workload = self.keeps_workloads && uses.iter().any(|is_used| is_used(&source.value));
        match source.decode(self.istio)? {
            Some(object) => self.add_object(object, source.line),
            None if is_workload || source.kind() == ObjectKind::ConfigMap.name() => {}
            None => self.add_unknown(source.kind()),
        }
        if is_workload {
            self.workloads.push(source.without_tree());
        }
        Ok(())
    }

    fn add_mistake(&mut self, mistake: Mistake) {
        let is_first = self.doubted.insert((mistake.is_about_kind(), mistake.hides_in.clone()));
        if is_first || self.mistakes < MAX_MISTAKES {
            self.mistakes += 1;
            self.report.remarks.push(FactsRemark::Mistake(mistake));
        }
    }

    fn add_unknown(&mut self, kind: &str) {
        *self.report.unknown_kinds.entry(tracer_text::phrase(kind).into_owned()).or_default() += 1;
    }

    fn add_object(&mut self, object: Object, line: usize) {
        self.report.objects += 1;
        // A Deployment that no longer runs istiod must be reported as deleted.
        if object.kind() == ObjectKind::Deployment && self.istio.find_istiod(&object).is_none() {
            return;
        }
        let (reference, place) = (object.reference(), (self.files.len() - 1, line));
        let earlier = self.places.insert(self.places.hasher().hash_one(&reference), place).unwrap_or(place);
        match self.objects.entry(reference) {
            Entry::Vacant(entry) => drop(entry.insert(object)),
            // A dump has both a Secret and the object that announces it, and only one may show its type.
            Entry::Occupied(mut entry) if object.kind() == ObjectKind::Secret => {
                if matches!(object, Object::Secret(Secret { is_certificate: true, .. })) {
                    entry.insert(object);
                }
            }
            Entry::Occupied(mut entry) => {
                if *entry.get() != object {
                    let ObjectRef { kind, namespace, name } = entry.key();
                    let places = [earlier, place].map(|(file, line)| format!("{}:{line}", self.files[file]));
                    let duplicate =
                        Duplicate::new(kind.api_name(), namespace, name, places).compare_clusters(entry.get(), &object);
                    self.report.remarks.push(FactsRemark::Duplicate(duplicate));
                }
                entry.insert(object);
            }
        }
    }
}

fn is_not_an_object(error: &FactsError) -> bool {
    matches!(error, FactsError::Malformed { why, .. } if why.starts_with(document::NOT_AN_OBJECT))
}

/// Decodes an object that the cluster has created. Returns `None` if it needs the defaults and checks of a manifest.
fn decode_created(kind: ObjectKind, json: &str) -> Option<Object> {
    // `derive` needs the labels and annotations that a Gateway passes on to its pods.
    if kind.is_of_control_plane() || kind == ObjectKind::Gateway {
        return None;
    }
    let object = kind.decode_json(json).ok()?;
    let metadata = object.metadata();
    let is_created = match &object {
        Object::Pod(pod) if !pod.status.phase.is_empty() => true,
        _ => !metadata.uid.is_empty(),
    };
    (is_created && kind.is_namespaced() != metadata.namespace.is_empty()).then_some(object)
}

/// Adds a remark for each object that is probably incomplete or outdated.
fn add_remarks(objects: &BTreeMap<ObjectRef, Object>, report: &mut FactsReport) {
    let mut pods_by_ip: Vec<(&str, &ObjectRef)> = Vec::new();
    for (reference, object) in objects {
        match object {
            Object::Service(service) if service.spec.ports.is_empty() && service.spec.r#type != "ExternalName" => {
                report.remarks.push(FactsRemark::NoPorts(reference.clone()));
            }
            Object::Pod(pod) if is_alive(pod) => {
                let ips = pod.status.pod_ips.iter().map(|pod_ip| &*pod_ip.ip).chain([&*pod.status.pod_ip]);
                let mut ips: Vec<_> = ips.filter(|ip| !ip.is_empty()).collect();
                ips.sort_unstable();
                ips.dedup();
                if ips.is_empty() {
                    report.remarks.push(FactsRemark::NoIp(reference.clone()));
                }
                // Pods in the host's network all have the address of their node, so a shared address is normal for
                // them.
                if !pod.spec.host_network {
                    pods_by_ip.extend(ips.into_iter().map(|ip| (ip, reference)));
                }
            }
            _ => {}
        }
    }
    pods_by_ip.sort_unstable();
    for pods in pods_by_ip.chunk_by(|(one, _), (other, _)| one == other).filter(|pods| pods.len() > 1) {
        let ip = pods[0].0.to_owned();
        let pods = pods.iter().map(|(_, pod)| ObjectRef::clone(pod)).collect();
        report.remarks.push(FactsRemark::SharedIp { ip, pods });
    }
}

fn is_alive(pod: &Pod) -> bool {
    !matches!(&*pod.status.phase, "Failed" | "Succeeded")
}

impl FactsReport {
    /// Logs probable mistakes as warnings, and the other remarks at lower levels.
    pub fn log(&self) {
        for remark in &self.remarks {
            match remark {
                FactsRemark::NoPorts(_) | FactsRemark::NoIp(_) => tracing::debug!("{remark}"),
                _ => tracing::warn!("{remark}"),
            }
        }
        if !self.unknown_kinds.is_empty() {
            let kinds: Vec<_> = self.unknown_kinds.iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
            tracing::info!("facts: ignored kinds: {}", kinds.join(", "));
        }
    }
}

impl fmt::Display for FactsLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FactsLocation::Stdin => f.write_str("standard input"),
            // The names of the files in a directory are as untrusted as their content.
            FactsLocation::Path(path) => f.write_str(&tracer_text::message(&path.to_string_lossy())),
        }
    }
}

impl fmt::Display for FactsRemark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FactsRemark::Empty(location) => write!(f, "{location} contains no objects"),
            FactsRemark::Foreign(file) => file.fmt(f),
            FactsRemark::SkippedDirectory(path) => {
                write!(f, "the subdirectory {} is not read; add -R", FactsLocation::Path(path.clone()))
            }
            FactsRemark::Mistake(mistake) => mistake.fmt(f),
            FactsRemark::Duplicate(duplicate) => duplicate.fmt(f),
            FactsRemark::Wrapper(wrapper) => wrapper.fmt(f),
            FactsRemark::Unsimulated { object, .. } => write!(f, "the effect of {object} is not simulated"),
            FactsRemark::SharedIp { ip, pods } => {
                let pods: Vec<_> = pods.iter().map(|pod| format!("{}/{}", pod.namespace, pod.name)).collect();
                write!(
                    f,
                    "pods {} have the same address {ip}; are the facts from different times or clusters?",
                    pods.join(", ")
                )
            }
            FactsRemark::NoPorts(object) => write!(f, "{object} has no ports"),
            FactsRemark::NoIp(object) => write!(f, "{object} has no IP yet"),
        }
    }
}
