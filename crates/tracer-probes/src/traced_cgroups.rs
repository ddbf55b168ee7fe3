//! The cgroups of the scope: what the probes know of each, and where the programs on packets are attached.

use std::collections::HashSet;
use std::fs;
use std::io;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aya::maps::{HashMap, MapData};
use tracer_common::cgroup_scope;
use tracer_istio::net::{CgroupId, Ktime};

use super::connect_hooks::ConnectHook;
use super::packet_hooks::PacketHooks;
use super::scope_caches::ScopeCaches;
use super::{NodeCgroups, cgroups};

/// With more callers, the programs are attached to the whole node.
const MAX_CALLERS: usize = 64;
const SEARCH_INTERVAL: Duration = Duration::from_millis(100);

/// The engine's thread sets the cgroups of the pods, and the reader of the ring adds the callers.
#[derive(Clone)]
pub(super) struct SharedCgroups(Arc<Mutex<TracedCgroups>>);

pub(super) struct TracedCgroups {
    /// `None` if the probes cannot read cgroups on this kernel.
    map: Option<HashMap<MapData, u64, u8>>,
    /// The keys of `map`.
    keys: Vec<u64>,
    caches: ScopeCaches,
    hooks: PacketHooks,
    connect_hooks: Vec<ConnectHook>,
    /// The path and the id of the mounted root, if programs on packets can be attached.
    mount: Option<(PathBuf, u64)>,
    node: Option<NodeCgroups>,
    /// The cgroups outside of the pods whose sockets were traced.
    callers: Vec<(PathBuf, u64)>,
    next_search: Ktime,
}

impl SharedCgroups {
    pub(super) fn new(
        map: Option<HashMap<MapData, u64, u8>>,
        caches: ScopeCaches,
        hooks: PacketHooks,
        connect_hooks: Vec<ConnectHook>,
        mount: Option<PathBuf>,
    ) -> Self {
        let mount = mount.and_then(|path| fs::metadata(&path).ok().map(|folder| (path, folder.ino())));
        let (keys, callers) = (Vec::new(), Vec::new());
        let traced = TracedCgroups {
            map,
            keys,
            caches,
            hooks,
            connect_hooks,
            mount,
            node: None,
            callers,
            next_search: Ktime(0),
        };
        Self(Arc::new(Mutex::new(traced)))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, TracedCgroups> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for SharedCgroups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SharedCgroups").finish_non_exhaustive()
    }
}

impl TracedCgroups {
    /// Returns whether the cgroups decide which sockets are traced.
    pub(super) fn is_enabled(&self) -> bool {
        self.node.is_some()
    }

    pub(super) fn set_node(&mut self, node: Option<&NodeCgroups>) -> io::Result<()> {
        self.node = node.filter(|_| self.map.is_some()).cloned();
        self.update_connect_hooks();
        self.apply()
    }

    /// Attaches the programs on packets to these cgroups too, and empties `unread`. Does neither right after a search.
    pub(super) fn add_callers(&mut self, unread: &mut HashSet<CgroupId>, now: Ktime) -> io::Result<()> {
        unread.retain(|cgroup| self.callers.iter().all(|(_, id)| *id != cgroup.0));
        let Some(mount) = self.mount.as_ref().filter(|_| !unread.is_empty() && now >= self.next_search) else {
            return Ok(());
        };
        self.next_search = now + SEARCH_INTERVAL;
        self.callers.retain(|(path, id)| fs::metadata(path).is_ok_and(|folder| folder.ino() == *id));
        let is_pods = |id| self.node.as_ref().is_some_and(|node| node.is_kubepods(id));
        find_folders(&mount.0, cgroups::MAX_DEPTH, &mut |path, id| {
            if unread.contains(&CgroupId(id)) {
                self.callers.push((path.to_owned(), id));
            }
            !is_pods(id)
        });
        if unread.contains(&CgroupId(mount.1)) || self.callers.len() > MAX_CALLERS {
            self.callers = vec![mount.clone()];
        }
        unread.clear();
        self.apply()
    }

    /// Makes the probes judge each untracked socket again.
    pub(super) fn forget_verdicts(&mut self) -> io::Result<()> {
        self.caches.clear()
    }

    pub(super) fn detach(&mut self) {
        self.hooks = PacketHooks::default();
        self.connect_hooks.clear();
    }

    pub(super) fn update_connect_hooks(&mut self) -> &[ConnectHook] {
        if let Some((mount, _)) = &self.mount {
            self.connect_hooks.iter_mut().for_each(|hook| hook.update(mount, self.node.as_ref()));
        }
        &self.connect_hooks
    }

    fn apply(&mut self) -> io::Result<()> {
        let attached: Vec<_> = match &self.node {
            Some(node) => node.own_kubepods().chain(self.callers.iter().cloned()).collect(),
            None => self.mount.iter().cloned().collect(),
        };
        self.hooks.attach_to(&attached)?;
        // The key `ENABLED` is added last and removed first, so that the probes never use an incomplete map.
        let callers = self.callers.iter().map(|(_, id)| (*id, cgroup_scope::CALLERS));
        let enabled = (cgroup_scope::ENABLED, cgroup_scope::NODE);
        let entries: Vec<_> = match &self.node {
            Some(node) => {
                let is_caller = |id| self.callers.iter().any(|caller| caller.1 == id);
                // Without the programs on packets, the engine knows that no payload is read.
                let reads_nothing = |place| place == cgroup_scope::NODE && self.mount.is_none();
                let mark = |(id, place)| (id, if reads_nothing(place) { cgroup_scope::CALLERS } else { place });
                node.entries().map(mark).filter(|(id, _)| !is_caller(*id)).chain(callers).chain([enabled]).collect()
            }
            None => Vec::new(),
        };
        if let Some(map) = &mut self.map {
            entries.iter().try_for_each(|(id, place)| map.insert(id, place, 0)).map_err(io::Error::other)?;
            let before = std::mem::replace(&mut self.keys, entries.iter().map(|(id, _)| *id).collect());
            let mut gone = before.iter().rev().filter(|id| !self.keys.contains(id));
            gone.try_for_each(|id| map.remove(id)).map_err(io::Error::other)?;
        }
        self.forget_verdicts()
    }
}

/// Calls `visit` with the path and the id of each cgroup below `folder`. It returns whether to look below that one.
fn find_folders(folder: &Path, depth: usize, visit: &mut impl FnMut(&Path, u64) -> bool) {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir())) {
        if visit(&entry.path(), entry.ino()) && depth > 0 {
            find_folders(&entry.path(), depth - 1, visit);
        }
    }
}
