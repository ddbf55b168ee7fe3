//! Facts from YAML or JSON files, such as the output of `kubectl get -o yaml`. The files are read again when they
//! change.
//!
//! To find changes, we check the modification time, size and inode of each file twice a second. Unlike an inotify watch
//! on the file, this polling notices when the file is replaced. For example, Kubernetes replaces a symlink to update a
//! mounted ConfigMap, and many editors save by renaming a new file. Polling also works on every file system, and needs
//! none of the node's few inotify instances.

mod document;
mod manifest;
mod mistake;
mod source_object;

pub use manifest::*;
pub use mistake::Mistake;
pub use source_object::{ReadOptions, SourceObject, SourceObjects};

use crate::IstioInstallation;
use crate::lower::{LowerError, lower};
use crate::object::{ClusterEvent, Object, ObjectKind, ObjectRef, Pod};
use document::Document;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::time::SystemTime;
use tracer_istio::mesh::facts::Delta;
use tracer_system::file_id::FileId;

/// The time between two checks for changes. A change is reported only after the files have stayed the same for one such
/// interval.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum size of one file. A limit is needed because a device file such as `/dev/zero` is endless. The dump of a
/// whole cluster fits within this limit.
const MAX_BYTES: u64 = 1 << 30;

/// The reason why the files cannot be read. After such an error, the facts that were read earlier stay in use.
#[derive(Debug, thiserror::Error)]
pub enum FactsError {
    #[error("cannot read facts from {place}: {error}; try --facts with a file, a directory, or - for stdin")]
    Unreadable { place: FactsLocation, error: io::Error },
    #[error("cannot read facts from {}: the directory has no .yaml, .yml or .json file", .0.display())]
    EmptyDirectory(PathBuf),
    #[error("cannot read facts from {place}: it has more than {limit} bytes; try fewer namespaces or kinds")]
    TooLarge { place: FactsLocation, limit: u64 },
    #[error("cannot read facts from {place}: byte {offset} is not UTF-8; expected YAML or JSON")]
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
    locations: FactsLocations,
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

/// The path of a file or directory, with its device, inode, size and modification time (seconds and nanoseconds). The
/// second element is `None` if the path does not exist.
type FileStamp = (PathBuf, Option<(FileId, u64, Option<SystemTime>)>);

/// The locations that the user passed with `--facts`, or with the option `-f` of `impact`.
struct FactsLocations {
    inputs: Vec<FactsInput>,
}

struct FactsInput {
    location: FactsLocation,
    /// The text of an input that can be read only once: standard input or a pipe.
    text: Option<String>,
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
    /// Two documents contain different versions of the same object.
    Conflict(ObjectRef),
    SharedIp {
        ip: String,
        pods: Vec<ObjectRef>,
    },
    NoPorts(ObjectRef),
    NoIp(ObjectRef),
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
    let mut locations = FactsLocations::new(paths)?;
    let (objects, report) = read_objects(&mut locations, istio)?;
    let mut facts = Facts { deltas: Vec::new(), skipped: Vec::new(), report, workloads: Vec::new() };
    locations.read(|place, text| {
        let all = SourceObjects::parse(place, text, &options.namespace).unwrap_or_default();
        facts.workloads.extend(all.objects.into_iter().filter(|object| crate::derive::is_needed(&object.value)));
        Ok(())
    })?;
    let objects = objects.into_values().map(|object| ClusterEvent::Applied(Box::new(object)));
    for event in objects.chain(ObjectKind::ALL.map(ClusterEvent::Synced)) {
        match lower(&event, istio) {
            Ok(delta) => facts.deltas.extend(delta),
            Err(error) => facts.skipped.push(error),
        }
    }
    Ok(facts)
}

impl FactFiles {
    /// Takes the values of `--facts`: files, directories and `-`. In a directory, only the .yaml, .yml and .json files
    /// are read, and no subdirectories.
    pub fn open(paths: &[PathBuf], istio: IstioInstallation) -> Result<Self, FactsError> {
        Ok(Self {
            locations: FactsLocations::new(paths)?,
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
        self.stamps = self.locations.stamps();
        let (objects, report) = read_objects(&mut self.locations, &self.istio)?;
        let mut events = self.replace_objects(objects);
        if !self.synced {
            self.synced = true;
            events.extend(ObjectKind::ALL.map(ClusterEvent::Synced));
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
        if !self.locations.can_change() {
            return std::future::pending().await;
        }
        let mut previous = None;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let current = self.locations.stamps();
            if current != self.stamps && previous.as_ref() == Some(&current) {
                return;
            }
            previous = Some(current);
        }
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

/// Reads all objects of the files.
fn read_objects(
    locations: &mut FactsLocations,
    istio: &IstioInstallation,
) -> Result<(BTreeMap<ObjectRef, Object>, FactsReport), FactsError> {
    let (mut objects, mut report) = (BTreeMap::new(), FactsReport::default());
    locations.read(|location, text| {
        let sections = document::split_documents(text);
        if sections.is_empty() {
            report.remarks.push(FactsRemark::Empty(location.clone()));
        }
        for section in sections {
            let Document { objects: decoded, unknown_kinds } =
                document::decode(&section, "", istio).map_err(|error| error.at(location.clone(), &section))?;
            report.objects += decoded.len();
            for kind in unknown_kinds {
                *report.unknown_kinds.entry(kind).or_default() += 1;
            }
            // A Deployment that no longer runs istiod must be reported as deleted.
            let is_needed =
                |object: &Object| object.kind() != ObjectKind::Deployment || istio.find_istiod(object).is_some();
            for object in decoded.into_iter().filter(is_needed) {
                match objects.entry(object.reference()) {
                    Entry::Vacant(entry) => drop(entry.insert(object)),
                    Entry::Occupied(mut entry) => {
                        if *entry.get() != object {
                            report.remarks.push(FactsRemark::Conflict(entry.key().clone()));
                        }
                        entry.insert(object);
                    }
                }
            }
        }
        Ok(())
    })?;
    add_remarks(&objects, &mut report);
    Ok((objects, report))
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

impl FactsLocations {
    fn new(paths: &[PathBuf]) -> Result<Self, FactsError> {
        if paths.iter().filter(|path| is_stdin(path)).count() > 1 {
            return Err(FactsError::StdinTwice);
        }
        let location =
            |path: &PathBuf| if is_stdin(path) { FactsLocation::Stdin } else { FactsLocation::Path(path.clone()) };
        Ok(Self { inputs: paths.iter().map(|path| FactsInput { location: location(path), text: None }).collect() })
    }

    fn can_change(&self) -> bool {
        self.inputs.iter().any(|input| input.text.is_none() && input.location != FactsLocation::Stdin)
    }

    /// Returns the stamps of all files that can change.
    fn stamps(&self) -> Vec<FileStamp> {
        let mut stamps = Vec::new();
        for FactsInput { location, text } in &self.inputs {
            if let (FactsLocation::Path(path), None) = (location, text) {
                stamps.push(file_stamp(path.clone()));
                stamps.extend(files_in(path).unwrap_or_default().into_iter().map(file_stamp));
            }
        }
        stamps
    }

    /// Calls `handle` with the text of each file or of standard input, in the order of the locations. The files of a
    /// directory are sorted by name.
    fn read(
        &mut self,
        mut handle: impl FnMut(&FactsLocation, &str) -> Result<(), FactsError>,
    ) -> Result<(), FactsError> {
        for FactsInput { location, text: stored } in &mut self.inputs {
            if let Some(text) = stored {
                handle(location, text)?;
                continue;
            }
            let path = match &*location {
                FactsLocation::Stdin => {
                    let text = read_text(location, io::stdin().lock())?;
                    handle(location, stored.insert(text))?;
                    continue;
                }
                FactsLocation::Path(path) => path,
            };
            let unreadable = |error| FactsError::Unreadable { place: location.clone(), error };
            let metadata = fs::metadata(path).map_err(unreadable)?;
            if metadata.is_dir() {
                let files = files_in(path).map_err(unreadable)?;
                if files.is_empty() {
                    return Err(FactsError::EmptyDirectory(path.clone()));
                }
                for file in files {
                    let location = FactsLocation::Path(file.clone());
                    handle(&location, &read_file(&location, &file)?)?;
                }
                continue;
            }
            let text = read_file(location, path)?;
            handle(location, &text)?;
            if !metadata.is_file() {
                *stored = Some(text);
            }
        }
        Ok(())
    }
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns the YAML and JSON files of a directory, sorted by name.
///
/// Hidden files are ignored, because they may be temporary files of an editor.
fn files_in(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let is_hidden = file.file_name().is_none_or(|name| name.as_encoded_bytes().starts_with(b"."));
        let has_facts =
            file.extension().is_some_and(|extension| ["yaml", "yml", "json"].iter().any(|e| extension == *e));
        if has_facts && !is_hidden && !file.is_dir() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

fn file_stamp(path: PathBuf) -> FileStamp {
    let read = || io::Result::Ok((FileId::at(&path)?, fs::metadata(&path)?));
    let stamp = read().ok().map(|(id, file)| (id, file.len(), file.modified().ok()));
    (path, stamp)
}

fn read_file(location: &FactsLocation, path: &Path) -> Result<String, FactsError> {
    let file = File::open(path).map_err(|error| FactsError::Unreadable { place: location.clone(), error })?;
    read_text(location, file)
}

fn read_text(location: &FactsLocation, from: impl Read) -> Result<String, FactsError> {
    let mut bytes = Vec::new();
    let read = from.take(MAX_BYTES + 1).read_to_end(&mut bytes);
    read.map_err(|error| FactsError::Unreadable { place: location.clone(), error })?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(FactsError::TooLarge { place: location.clone(), limit: MAX_BYTES });
    }
    String::from_utf8(bytes)
        .map_err(|error| FactsError::NotText { place: location.clone(), offset: error.utf8_error().valid_up_to() })
}

impl FactsReport {
    /// Logs probable mistakes as warnings, and the other remarks at lower levels.
    pub fn log(&self) {
        for remark in &self.remarks {
            match remark {
                FactsRemark::Empty(_) | FactsRemark::Conflict(_) | FactsRemark::SharedIp { .. } => {
                    tracing::warn!("{remark}");
                }
                FactsRemark::NoPorts(_) | FactsRemark::NoIp(_) => tracing::debug!("{remark}"),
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
            FactsLocation::Path(path) => path.display().fmt(f),
        }
    }
}

impl fmt::Display for FactsRemark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FactsRemark::Empty(location) => write!(f, "{location} contains no objects"),
            FactsRemark::Conflict(object) => {
                write!(f, "{object} occurs twice with different content; the last one is used")
            }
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

/// Reads a text file, or standard input for `-`. Fails if it has more than `limit` bytes.
pub fn read_text_file(path: &Path, limit: u64) -> io::Result<String> {
    let from: Box<dyn Read> = if is_stdin(path) { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let text = io::read_to_string(from.take(limit + 1))?;
    if text.len() as u64 > limit {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("it has more than {limit} bytes")));
    }
    Ok(text)
}
