//! Finds the mount point of cgroup2, and the pod of each cgroup.
//!
//! The kubelet names a pod's cgroup directory after the pod's UID. The probes report each socket's cgroup id, which is
//! the inode of a cgroup directory. So a scan of these directories shows which pod a socket belongs to. This works even
//! if several pods share the node's network namespace and IP address (trap 16 in `docs/kernel.md`).

use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tracer_engine::socket::{CgroupOwner, KernelEvent};
use tracer_istio::net::{CgroupId, Ktime, Name};
use tracer_system::clock;

/// A cache of the pod that owns each cgroup. A scan of the cgroup directories fills it.
#[derive(Debug, Default)]
pub(super) struct CgroupOwners {
    /// Mount point of cgroup2.
    root: Option<PathBuf>,
    /// Pod UIDs by cgroup. `None` if the cgroup belongs to no pod, or was removed before it could be read.
    known: HashMap<CgroupId, Option<Name>>,
    /// The time at which the pauses of all scans so far are over. A scan may begin up to `SCAN_BURST` earlier.
    next_scan: Ktime,
}

/// Minimum average time between two scans for unknown cgroups. Until the next scan, a socket of an unknown cgroup is
/// attributed to a pod by the socket's address.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);
/// How far the scans may be ahead of their average rate. Containers often start together, and only the cgroup shows
/// that the first connections of a new pod belong to a pod.
const SCAN_BURST: Duration = Duration::from_secs(4);
/// The pause after a scan lasts at least this many times as long as the scan itself. So scans take at most a twentieth
/// of a core, even with many directories and frequent changes.
const SCAN_PAUSE_FACTOR: u32 = 20;
/// A scan also lasts long if the daemon gets no CPU meanwhile. New pods must not stay unknown for twenty times as long.
const MAX_SCAN_PAUSE: Duration = Duration::from_secs(20);
/// Maximum depth of a scan. A container's cgroup is usually four levels deep:
/// `kubepods.slice/kubepods-burstable.slice/...-pod<uid>.slice/<container>`. The path is longer if the node itself runs
/// in a container.
pub(super) const MAX_DEPTH: usize = 12;
/// Maximum number of entries in `CgroupOwners::known`. Ids of removed cgroups are never reused, so their entries
/// accumulate. Beyond the limit, all entries are discarded and read again.
const MAX_KNOWN: usize = 65_536;

impl CgroupOwners {
    pub(super) fn new(root: Option<PathBuf>) -> Self {
        Self { root, ..Self::default() }
    }

    /// Scans the cgroup directories if `events` has a socket of an unknown cgroup and the rate limit allows it.
    /// Inserts `CgroupOwner` events for the newly found cgroups at the start of `events`.
    pub(super) fn add_owner_events(&mut self, events: &mut Vec<KernelEvent>) {
        let Some(root) = &self.root else { return };
        let Some(at) = events.first().map(KernelEvent::at) else { return };
        // Most events follow one of the same two containers, which spares the look-up.
        let mut latest = [None; 2];
        let is_known = |cgroup: CgroupId| {
            latest.contains(&Some(cgroup)) || {
                latest = [Some(cgroup), latest[0]];
                self.known.contains_key(&cgroup)
            }
        };
        if at + SCAN_BURST < self.next_scan || cgroups_of(events).all(is_known) {
            return;
        }
        let started = clock::ktime();
        let found = scan(root);
        self.next_scan = self.next_scan.max(at) + find_pause(clock::ktime().since(started));
        if self.known.len() >= MAX_KNOWN {
            self.known.clear();
        }
        // A node has many cgroups outside of pods, such as one for each systemd service. Such a cgroup is reported only
        // if one of its sockets appears in `events`.
        let active: HashSet<CgroupId> = cgroups_of(events).collect();
        let mut owners = Vec::new();
        for (cgroup, pod) in found {
            if pod.is_none() && !active.contains(&cgroup) {
                continue;
            }
            if self.known.insert(cgroup, pod.clone()).is_none() {
                owners.push(KernelEvent::CgroupOwner(CgroupOwner { at, cgroup, pod }));
            }
        }
        for cgroup in cgroups_of(events) {
            self.known.entry(cgroup).or_default();
        }
        events.splice(0..0, owners);
    }
}

fn find_pause(scan: Duration) -> Duration {
    (SCAN_PAUSE_FACTOR * scan).clamp(SCAN_INTERVAL, MAX_SCAN_PAUSE)
}

fn cgroups_of(events: &[KernelEvent]) -> impl Iterator<Item = CgroupId> {
    events.iter().filter_map(|event| match event {
        KernelEvent::Socket(event) => Some(event.socket.owner.cgroup),
        KernelEvent::Lookup(event) => Some(event.socket.owner.cgroup),
        KernelEvent::Dial(event) => Some(event.owner.cgroup),
        KernelEvent::Shed(event) => Some(event.cgroup),
        KernelEvent::Dropped(_)
        | KernelEvent::DropCount(_)
        | KernelEvent::CgroupOwner(_)
        | KernelEvent::ConntrackFull(_) => None,
    })
}

/// Returns all cgroups below `root` and the UID of the pod that each belongs to.
pub(super) fn scan(root: &Path) -> Vec<(CgroupId, Option<Name>)> {
    let mut found = Vec::new();
    if let Ok(folder) = fs::metadata(root) {
        found.push((CgroupId(folder.ino()), None));
    }
    scan_folder(root, None, MAX_DEPTH, &mut found);
    found
}

fn scan_folder(folder: &Path, pod: Option<&Name>, depth: usize, found: &mut Vec<(CgroupId, Option<Name>)>) {
    // The cgroup may have been removed since its parent was read. Then there is nothing left to find in it.
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        if !entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            continue;
        }
        // Below its own cgroup, a pod can create cgroups with any name, even with the UID of another pod. So only the
        // outermost UID counts.
        let own = if pod.is_none() { parse_pod_uid(&entry.file_name().to_string_lossy()) } else { None };
        let pod = pod.or(own.as_ref());
        found.push((CgroupId(entry.ino()), pod.cloned()));
        if depth > 0 {
            scan_folder(&entry.path(), pod, depth - 1, found);
        }
    }
}

/// Returns the pod UID in the name of a cgroup.
///
/// With the kubelet's cgroup driver `cgroupfs`, the name is `pod<uid>`. With the driver `systemd`, it is
/// `kubepods-besteffort-pod<uid>.slice`, and the UID has `_` instead of `-`. If the kubelet has a `cgroupRoot`, that
/// root is a prefix of the name, as in `kubelet-kubepods-besteffort-pod<uid>.slice` in a kind cluster. The UID of a
/// static pod is a hash without dashes.
fn parse_pod_uid(name: &str) -> Option<Name> {
    let name = name.strip_suffix(".slice").unwrap_or(name);
    let uid = match name.rfind("-pod") {
        Some(at) if name[..at].split('-').any(|part| part == "kubepods") => &name[at + 4..],
        _ => name.strip_prefix("pod")?,
    };
    let uid = uid.replace('_', "-");
    let plain = uid.len() == 32 && uid.bytes().all(|byte| byte.is_ascii_hexdigit());
    let dashed = uid.len() == 36 && uid.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    (plain || dashed).then(|| uid.into())
}

const MOUNTINFO: &str = "/proc/self/mountinfo";

/// Returns the mount point of cgroup2. The error message gives the cause and, if possible, what to do about it.
pub(super) fn find_cgroup2(configured: Option<&Path>) -> Result<PathBuf, String> {
    let path = configured.map_or_else(find_mount, |path| Ok(path.to_owned()))?;
    // Every directory of cgroup2 has this file, and no other directory does.
    if !path.join("cgroup.controllers").is_file() {
        return Err(format!(
            "{} is not a cgroup2 file system; set the mount point of cgroup2 with --cgroup PATH",
            path.display()
        ));
    }
    Ok(path)
}

fn find_mount() -> Result<PathBuf, String> {
    let mounts = fs::read_to_string(MOUNTINFO).map_err(|error| format!("{MOUNTINFO}: {error}"))?;
    parse_mountinfo(&mounts)
        .ok_or_else(|| "no cgroup2 file system is mounted; mount one, or set --cgroup PATH".to_owned())
}

/// Returns the first mount point of type cgroup2. In each line of mountinfo, the file system's type follows ` - `.
fn parse_mountinfo(mountinfo: &str) -> Option<PathBuf> {
    mountinfo.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let point = mount.split(' ').nth(4)?;
        source.starts_with("cgroup2 ").then(|| unescape(point).into())
    })
}

/// Replaces the octal escapes of mountinfo for spaces, tabs, newlines and backslashes.
fn unescape(text: &str) -> String {
    [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")]
        .iter()
        .fold(text.to_owned(), |text, (escape, plain)| text.replace(escape, plain))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracer_engine::socket::{Socket, SocketChange, SocketEvent, SocketOwner};
    use tracer_istio::net::{Cookie, Endpoint};

    const UID: &str = "0c8a1d1e-3b7e-4d5a-9c8f-6b1f0a2d3e4f";

    fn event(cgroup: CgroupId, at: u64) -> KernelEvent {
        let endpoint = Endpoint::new([127, 0, 0, 1].into(), 1);
        let owner = SocketOwner { cgroup, ..SocketOwner::default() };
        let socket = Socket { cookie: Cookie(1), local: endpoint, remote: endpoint, owner };
        KernelEvent::Socket(SocketEvent { at: Ktime(at), socket, change: SocketChange::Found(None) })
    }

    #[test]
    fn parses_the_pod_uid_in_cgroup_names_of_both_drivers() {
        let systemd = format!("kubepods-burstable-pod{}.slice", UID.replace('-', "_"));
        let on_kind = format!("kubelet-{systemd}");
        for name in [format!("pod{UID}"), systemd.clone(), systemd.replace("burstable-", ""), on_kind] {
            assert_eq!(parse_pod_uid(&name).as_deref(), Some(UID), "{name}");
        }
        let hash = "b1946ac92492d2347c6235b4d2611184";
        assert_eq!(parse_pod_uid(&format!("pod{hash}")).as_deref(), Some(hash));
        for other in
            ["kubepods.slice", "kubepods-besteffort.slice", "podman-1234.scope", "cri-containerd-ab.scope", "pod"]
        {
            assert_eq!(parse_pod_uid(other), None, "{other}");
        }
    }

    #[test]
    fn trap_16_a_containers_cgroup_belongs_to_its_pod() {
        let root = tempfile::tempdir().expect("a folder");
        let container = root.path().join(format!("node1/kubepods/burstable/pod{UID}/5f1c"));
        let other = root.path().join("system.slice/kubelet.service");
        let forged = container.join(format!("pod{}", UID.replace('0', "1")));
        fs::create_dir_all(&forged).and_then(|()| fs::create_dir_all(&other)).expect("folders");
        let id = |path: &Path| CgroupId(fs::metadata(path).expect("a folder").ino());
        let mut cgroups = CgroupOwners::new(Some(root.path().to_owned()));
        let mut events = vec![event(id(&other), 1), event(id(&container), 2)];
        cgroups.add_owner_events(&mut events);
        let owners: Vec<_> = events
            .iter()
            .filter_map(|event| match event {
                KernelEvent::CgroupOwner(owner) => Some((owner.cgroup, owner.pod.as_deref())),
                _ => None,
            })
            .collect();
        assert!(owners.contains(&(id(&container), Some(UID))), "{owners:?}");
        assert!(owners.contains(&(id(&forged), Some(UID))), "a pod cannot take the UID of another: {owners:?}");
        assert!(owners.contains(&(id(&other), None)), "the kubelet belongs to no pod: {owners:?}");
        assert!(matches!(events.last(), Some(KernelEvent::Socket(_))), "the original events follow the owners");
        // The cgroup is known by now, so no second event is added.
        let mut again = vec![event(id(&container), 3)];
        cgroups.add_owner_events(&mut again);
        assert_eq!(again.len(), 1);
    }

    #[test]
    fn limits_how_often_it_scans_for_unknown_cgroups() {
        let root = tempfile::tempdir().expect("a folder");
        let mut cgroups = CgroupOwners::new(Some(root.path().to_owned()));
        cgroups.add_owner_events(&mut vec![event(CgroupId(7), 1)]);
        assert!(cgroups.next_scan >= Ktime(1) + SCAN_INTERVAL, "{cgroups:?}");
        // A slow scan postpones `next_scan`. Overwrite it, so that the test does not depend on the machine's speed.
        cgroups.next_scan = Ktime(1) + SCAN_INTERVAL + SCAN_BURST;
        let pod = root.path().join(format!("pod{UID}"));
        fs::create_dir(&pod).expect("a folder");
        let id = CgroupId(fs::metadata(&pod).expect("a folder").ino());
        let soon = SCAN_INTERVAL.as_nanos() as u64;
        for (at, expected) in [(soon, 1), (soon + 1, 2)] {
            let mut events = vec![event(id, at)];
            cgroups.add_owner_events(&mut events);
            assert_eq!(events.len(), expected, "at {at}");
        }
    }

    #[test]
    fn a_frozen_scan_does_not_stop_the_next_ones_for_long() {
        let pauses = [1, 100, 600_000].map(|millis| find_pause(Duration::from_millis(millis)));
        assert_eq!(pauses, [SCAN_INTERVAL, Duration::from_secs(2), MAX_SCAN_PAUSE]);
    }

    #[test]
    fn a_full_cache_forgets_the_removed_cgroups_and_finds_a_new_pod() {
        let root = tempfile::tempdir().expect("a folder");
        let pod = root.path().join(format!("pod{UID}"));
        fs::create_dir(&pod).expect("a folder");
        let id = CgroupId(fs::metadata(&pod).expect("a folder").ino());
        let mut cgroups = CgroupOwners::new(Some(root.path().to_owned()));
        cgroups.known.extend((1..=MAX_KNOWN as u64).map(|number| (CgroupId(id.0 ^ number), None)));
        cgroups.add_owner_events(&mut vec![event(id, 1)]);
        assert_eq!(cgroups.known, HashMap::from([(id, Some(UID.into()))]));
    }

    const HYBRID: &str = "\
31 23 0:28 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
32 31 0:29 / /sys/fs/cgroup/cpu rw,relatime shared:9 - cgroup cgroup rw,cpu
41 31 0:38 / /sys/fs/cgroup/unified rw,relatime shared:7 master:1 - cgroup2 cgroup2 rw
";

    #[test]
    fn finds_cgroup2_beside_cgroup_v1_hierarchies() {
        assert_eq!(parse_mountinfo(HYBRID).as_deref(), Some(Path::new("/sys/fs/cgroup/unified")));
    }

    #[test]
    fn unescapes_a_mount_point_with_a_space() {
        let mounts = "41 31 0:38 / /mnt/two\\040words rw - cgroup2 none rw\n";
        assert_eq!(parse_mountinfo(mounts).as_deref(), Some(Path::new("/mnt/two words")));
    }

    #[test]
    fn finds_nothing_without_cgroup2() {
        assert_eq!(parse_mountinfo("32 31 0:29 / /sys/fs/cgroup/cpu rw - cgroup cgroup2 rw,cpu\n"), None);
    }
}
