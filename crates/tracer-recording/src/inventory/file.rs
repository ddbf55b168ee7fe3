//! The inventory as lines of JSON. The daemon sends these lines over its socket, and saves them in a compressed file
//! that survives a restart. The inventory has the distinct connections of the last 30 days, which `mesh-tracer impact`
//! evaluates.

use super::{ConnectionKey, ConnectionStats, Inventory, InventoryClient, LastVerdict, SharedInventory};
use crate::joined::is_broken_end;
use crate::lines::{read_line, trim_line};
use crate::unpacked::unpack_file;
use jiff::Timestamp;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::vec;
use tracer_api::{
    ClientConnections, InventoryEnd, InventoryHeader, InventoryLine, JsonLine, PublicCode, SeenConnection, VERSION,
};
use tracer_engine::record::Reporter;
use tracer_istio::impact::{DistinctConnection, Peer, SentBytes};
use tracer_istio::mesh::facts::{Fact, Pod};
use tracer_istio::net::Name;
use tracer_istio::verdict::{Cause, Class, Reason, Security};
use tracer_objects::{ClusterEvent, IstioInstallation, Object, lower, raise_ended_pod};
use tracer_system::{clock, private_file};
use tracer_text::describe_json_error;
use tracing::warn;

/// The maximum number of connections in one line.
const CONNECTIONS_PER_LINE: usize = 128;
/// The interval at which the file is written. A daemon that is killed loses the connections since the last write.
const SAVE_INTERVAL: Duration = Duration::from_mins(5);
/// The length of the longest line that is read, in bytes.
const MAX_LINE: usize = 1 << 20;

/// Reads the lines of an inventory, and adds their connections to an [`Inventory`].
#[derive(Debug, Default)]
pub struct InventoryReader {
    pub header: Option<InventoryHeader>,
    connections: u64,
    has_end: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum InventoryError {
    #[error("cannot read the inventory: {0}")]
    Io(#[from] io::Error),
    #[error("cannot read line {line} of the inventory: {why}; try a file written by `run --inventory FILE`")]
    Invalid { line: u64, why: String },
    #[error("the inventory has version {0:?}, and this program reads {VERSION:?}")]
    Version(String),
    #[error("the inventory is incomplete: {0} connections were read")]
    Cut(u64),
}

/// Writes the inventory of a daemon to its file, every `SAVE_INTERVAL` and at shutdown.
#[derive(Debug)]
pub struct InventoryWriter {
    /// Dropping this sender ends the thread.
    _stop: SyncSender<()>,
    thread: JoinHandle<()>,
}

/// The client that `InventoryLines` is currently writing. The tuple holds the client, its pod, and its connections that
/// are not written yet.
type RemainingClient = (Peer, Option<Arc<Pod>>, Vec<(ConnectionKey, ConnectionStats)>);

/// The lines of an inventory. The engine can add connections while the lines are written.
#[derive(Debug)]
pub struct InventoryLines {
    inventory: SharedInventory,
    header: Option<InventoryHeader>,
    clients: vec::IntoIter<Peer>,
    client: Option<RemainingClient>,
    written: u64,
    has_end: bool,
}

impl InventoryLines {
    pub fn new(inventory: &SharedInventory, node: Name, now: Timestamp) -> Self {
        let mut locked = inventory.lock();
        locked.expire(now);
        let header = InventoryHeader::new(node, locked.since(), now, locked.evicted());
        let header = InventoryHeader { blind: locked.is_blind, shed: locked.shed.pods().to_vec(), ..header };
        let clients: Vec<Peer> = locked.clients.keys().cloned().collect();
        drop(locked);
        let (header, clients) = (Some(header), clients.into_iter());
        Self { inventory: inventory.clone(), header, clients, client: None, written: 0, has_end: false }
    }

    /// Returns the connections for the next line. They all belong to one client.
    fn next_connections(&mut self) -> Option<ClientConnections> {
        loop {
            if let Some((client, pod, connections)) = &mut self.client
                && !connections.is_empty()
            {
                let part = connections.split_off(connections.len().saturating_sub(CONNECTIONS_PER_LINE));
                let pod = pod.take().and_then(|pod| write_pod(&pod));
                let connections = part.iter().map(|(key, stats)| to_public(key, stats)).collect();
                return Some(ClientConnections { from: (&*client).into(), pod, connections });
            }
            let client = self.clients.next()?;
            // The lock is held only while this one client is copied.
            let copy = self.inventory.lock().clients.get(&client).cloned();
            self.client =
                copy.map(|InventoryClient { connections, pod }| (client, pod, connections.into_iter().collect()));
        }
    }
}

impl Iterator for InventoryLines {
    type Item = JsonLine;

    fn next(&mut self) -> Option<JsonLine> {
        let line = match (self.header.take(), self.has_end) {
            (Some(header), _) => InventoryLine::Inventory(header),
            (None, true) => return None,
            (None, false) => {
                if let Some(client) = self.next_connections() {
                    self.written += client.connections.len() as u64;
                    InventoryLine::Client(Box::new(client))
                } else {
                    self.has_end = true;
                    InventoryLine::End(InventoryEnd { connections: self.written })
                }
            }
        };
        Some(line.to_line())
    }
}

fn to_public(key: &ConnectionKey, stats: &ConnectionStats) -> SeenConnection {
    let LastVerdict { class, reason, cause, security } = stats.verdict;
    SeenConnection {
        to: (&*key.server.0).into(),
        address: stats.address(),
        port: key.port,
        sent: (&*key.sends.0).into(),
        uid: key.uid,
        reporter: key.reporter.code().into(),
        count: stats.count.into(),
        first: stats.first(),
        last: stats.last(),
        last_plaintext: stats.last_plaintext().filter(|_| security == Security::MutualTls),
        class: class.code().into(),
        reason: reason.map(|reason| reason.code().into()),
        cause: cause.map(|cause| cause.code().into()),
        security: security.code().into(),
        translated: stats.is_translated,
    }
}

/// Returns `None` if `class` or `security` has a value that this version of mesh-tracer does not know.
fn from_public(client: Peer, seen: SeenConnection) -> Option<(DistinctConnection, Reporter, ConnectionStats)> {
    let SeenConnection { to, address, port, sent, uid, reporter, count, first, last, .. } = seen;
    let verdict = LastVerdict {
        class: Class::from_code(&seen.class)?,
        reason: seen.reason.and_then(|reason| Reason::from_code(&reason)),
        cause: seen.cause.and_then(|cause| Cause::from_code(&cause)),
        security: Security::from_code(&seen.security)?,
    };
    let reporter = if reporter == Reporter::Source.code() { Reporter::Source } else { Reporter::Destination };
    let mut stats = ConnectionStats::new(address, count.try_into().unwrap_or(u32::MAX), first, last, verdict);
    stats.last_plaintext = seen.last_plaintext.map_or(stats.last_plaintext, super::seconds);
    stats.is_translated = seen.translated;
    let connection = DistinctConnection { client, server: to.into(), port, sends: SentBytes::from(sent), uid };
    Some((connection, reporter, stats))
}

impl InventoryReader {
    /// Adds the connections of a line. The error describes what is wrong with the line.
    pub fn add_line(&mut self, line: &[u8], to: &mut Inventory) -> Result<(), String> {
        match InventoryLine::from_line(line).map_err(|error| describe_json_error(&error))? {
            InventoryLine::Inventory(_) if self.header.is_some() => {
                return Err("the inventory before it is incomplete".to_owned());
            }
            InventoryLine::Inventory(header) => {
                to.shed.extend(header.shed.iter().cloned());
                self.header = Some(header);
            }
            InventoryLine::End(InventoryEnd { connections }) => self.has_end = connections == self.connections,
            InventoryLine::Client(client) => {
                let ClientConnections { from, pod, connections } = *client;
                self.connections += connections.len() as u64;
                let client = Peer::from(from);
                for seen in connections {
                    if let Some((connection, reporter, stats)) = from_public(client.clone(), seen) {
                        to.add(connection, reporter, stats);
                    }
                }
                if let Some(pod) = pod.and_then(|pod| read_pod(&pod)) {
                    to.set_client_pod(&client, &Arc::new(pod));
                }
            }
        }
        Ok(())
    }

    /// Returns the header, or an error if lines are missing or the format has another version.
    pub fn finish(self) -> Result<InventoryHeader, InventoryError> {
        let header = self.header.filter(|_| self.has_end).ok_or(InventoryError::Cut(self.connections))?;
        if header.version == VERSION { Ok(header) } else { Err(InventoryError::Version(header.version.into_owned())) }
    }
}

/// Returns the JSON of an [`Object::Pod`]. To serialize the `Object` would compile a second encoder for every kind.
fn write_pod(pod: &Pod) -> Option<serde_json::Value> {
    let mut object = serde_json::to_value(raise_ended_pod(pod)).ok()?;
    object["kind"] = "Pod".into();
    Some(object)
}

fn read_pod(pod: &serde_json::Value) -> Option<Pod> {
    let object: Object = tracer_text::read_json(pod.to_string().as_bytes()).ok()?;
    let delta = lower(&ClusterEvent::Applied(Box::new(object)), &IstioInstallation::default()).ok()??;
    match delta.fact()? {
        Fact::Pod(pod) => Some(pod.clone()),
        _ => None,
    }
}

/// Adds the connections of a plain or compressed file to the inventory `to`. After an error, the inventory keeps the
/// connections that were read so far.
pub fn read_file(path: &Path, to: &mut Inventory) -> Result<InventoryHeader, InventoryError> {
    read_part(&mut unpack_file(File::open(path)?), &mut 0, to)?.ok_or(InventoryError::Cut(0))
}

/// Returns each inventory of a file that may join several.
pub fn read_joined_file(path: &Path) -> Result<Vec<(InventoryHeader, Inventory)>, InventoryError> {
    let (mut lines, mut number, mut parts) = (unpack_file(File::open(path)?), 0, Vec::new());
    loop {
        let mut part = Inventory::new(usize::MAX, Timestamp::MAX);
        match read_part(&mut lines, &mut number, &mut part)? {
            Some(header) => parts.push((header, part)),
            None if parts.is_empty() => return Err(InventoryError::Cut(0)),
            None => return Ok(parts),
        }
    }
}

/// Reads the next inventory, or returns `None` at the end of the file. `number` counts the lines that are not blank.
fn read_part(
    lines: &mut impl BufRead,
    number: &mut u64,
    to: &mut Inventory,
) -> Result<Option<InventoryHeader>, InventoryError> {
    let (mut reader, mut line, first) = (InventoryReader::default(), Vec::new(), *number);
    while !reader.has_end {
        line.clear();
        // A line of `MAX_LINE` bytes is too long, and `add_line` rejects it.
        let is_whole = read_line(lines, MAX_LINE, &mut line)? || line.len() == MAX_LINE;
        let text = trim_line(&line);
        if !is_whole && text.is_empty() && *number == first {
            return Ok(None);
        }
        if !is_whole || is_broken_end(text) {
            break;
        }
        if !text.is_empty() {
            *number += 1;
            reader.add_line(text, to).map_err(|why| InventoryError::Invalid { line: *number, why })?;
        }
    }
    reader.finish().map(Some)
}

/// Replaces the file atomically, so that a crash during the write leaves the old file intact.
pub fn write_file(path: &Path, lines: InventoryLines) -> io::Result<()> {
    let mut new_path = OsString::from(path);
    new_path.push(".new");
    let new_path = PathBuf::from(new_path);
    let options = &mut OpenOptions::new();
    let file = private_file::open(&new_path, private_file::MODE, options.create(true).write(true).truncate(true))?;
    let mut encoder = zstd::Encoder::new(BufWriter::new(file), zstd::DEFAULT_COMPRESSION_LEVEL)?;
    for line in lines {
        encoder.write_all(line.as_bytes())?;
    }
    encoder.finish()?.into_inner().map_err(io::IntoInnerError::into_error)?.sync_all()?;
    fs::rename(&new_path, path)
}

impl InventoryWriter {
    pub fn start(path: PathBuf, inventory: SharedInventory, node: Name) -> io::Result<Self> {
        let (stop, stopped) = sync_channel(0);
        let thread = thread::Builder::new()
            .name("inventory".to_owned())
            .spawn(move || save_regularly(&path, &inventory, &node, &stopped))?;
        Ok(Self { _stop: stop, thread })
    }

    /// Stops the thread, which first writes the file one last time. Returns the thread, so that the caller can wait for
    /// it.
    pub fn stop(self) -> JoinHandle<()> {
        self.thread
    }
}

fn save_regularly(path: &Path, inventory: &SharedInventory, node: &Name, stopped: &Receiver<()>) {
    let mut is_failing = false;
    loop {
        let has_ended = stopped.recv_timeout(SAVE_INTERVAL) != Err(RecvTimeoutError::Timeout);
        match write_file(path, InventoryLines::new(inventory, node.clone(), clock::wall())) {
            Ok(()) => is_failing = false,
            Err(error) if !is_failing => {
                is_failing = true;
                warn!(
                    "cannot write the inventory {}: {error}; if the daemon stops, `impact` loses the connections \
                     since the last write",
                    path.display()
                );
            }
            Err(_) => {}
        }
        if has_ended {
            return;
        }
    }
}
