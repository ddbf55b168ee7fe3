//! Access to the probes' map of tracked sockets. The kernel sometimes does not run a probe, or does not report a close
//! (see `recovery.rs`). A test cannot provoke these failures, so it imitates their effect by editing the map.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::sync::Mutex;

use aya::maps::{HashMap, Map, MapData, MapInfo};
use aya::programs::{loaded_links, loaded_programs};

/// Opens the hash map with this name of all probes of this process. `N` is the size of a value.
pub(crate) fn open_hash_maps<K: aya::Pod, const N: usize>(name: &str) -> Vec<HashMap<MapData, K, [u8; N]>> {
    open_maps(name).into_iter().map(|map| Map::HashMap(map).try_into().expect("the map's sizes")).collect()
}

/// Opens the map with this name of all probes of this process.
pub(crate) fn open_maps(name: &str) -> Vec<MapData> {
    let open = |file: fs::DirEntry| {
        let info = fs::read_to_string(file.path()).ok()?;
        let map =
            MapData::from_id(info.lines().find_map(|line| line.strip_prefix("map_id:")?.trim().parse().ok())?).ok()?;
        (map.info().ok()?.name_as_str() == Some(name)).then_some(map)
    };
    let files: Vec<_> = fs::read_dir("/proc/self/fdinfo").expect("descriptors").flatten().collect();
    files.into_iter().filter_map(open).collect()
}

/// Detaches the program on state changes, as if the kernel skipped each of its runs. Tests run in parallel, and their
/// probes are recognized only by the size of the ring. So each test must use a different size.
pub(crate) fn skip_state_changes(ring_bytes: u32) {
    // Listing the links opens a second descriptor for each, which another test must not take for its own.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();
    let is_ring = |id: &u32| MapInfo::from_id(*id).is_ok_and(|map| map.max_entries() == ring_bytes);
    let link = fs::read_dir("/proc/self/fdinfo").expect("descriptors").flatten().find_map(|file| {
        let info = fs::read_to_string(file.path()).ok().filter(|info| info.contains("inet_sock_set_state"))?;
        let number = |key: &str| info.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<u32>().ok());
        let id = number("prog_id:")?;
        let program = loaded_programs().flatten().find(|program| program.id() == id)?;
        let link = (file.file_name().to_str()?.parse().ok()?, number("link_id:")?);
        program.map_ids().ok()??.iter().any(is_ring).then_some(link)
    });
    let ((descriptor, id), nothing) = (link.expect("the program's link"), File::open("/dev/null").expect("a file"));
    // SAFETY: the descriptor stays open, and its owner only closes it.
    assert_eq!(unsafe { libc::dup3(nothing.as_raw_fd(), descriptor, libc::O_CLOEXEC) }, descriptor);
    // The child of another test has a copy of the descriptor until it starts its program.
    while loaded_links().flatten().any(|link| link.id() == id) {
        std::thread::yield_now();
    }
}

/// A copy of one entry of `LIVE`, the array in which the probes track sockets. Also holds the array's file descriptor.
pub(crate) struct SocketMapEntry {
    fd: i32,
    slots: u32,
    value: Vec<u8>,
}

/// `union bpf_attr` for the commands on a map's elements.
#[repr(C)]
struct MapElementAttr {
    map: i32,
    padding: u32,
    key: *const u32,
    value: *mut u8,
    flags: u64,
}

impl SocketMapEntry {
    const LOOKUP: i32 = 1;
    const UPDATE: i32 = 2;
    /// Offset of `opened` in the `TrackedSocket` of `tracer-ebpf`.
    const OPENED: usize = 8;
    /// Offsets of `reset_received` and `address` in the same structure.
    const RESET_RECEIVED: usize = 18;
    const ADDRESS: usize = 264;

    /// Opens the array `LIVE` of a test's probes. Tests run in parallel, and the array is recognized only by its number
    /// of slots. So each test must use a different number.
    pub(crate) fn open(slots: u32) -> Self {
        const ARRAY: usize = 2;
        let found = fs::read_dir("/proc/self/fdinfo").expect("descriptors").find_map(|file| {
            let file = file.ok()?;
            let info = fs::read_to_string(file.path()).ok()?;
            let number = |key: &str| info.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<usize>().ok());
            (number("max_entries:")? == slots as usize && number("map_type:")? == ARRAY).then_some(())?;
            // The other arrays have words.
            let value = vec![0; number("value_size:").filter(|size| *size > Self::ADDRESS)?];
            Some(Self { fd: file.file_name().to_str()?.parse().ok()?, slots, value })
        });
        found.expect("the map of live sockets")
    }

    /// Loads the slot for `cookie`, the kernel's ID of a socket. Returns whether the slot contains the entry of this
    /// socket.
    pub(crate) fn load(&mut self, cookie: u64) -> bool {
        self.run_command(Self::LOOKUP, cookie);
        self.value[..8] == cookie.to_ne_bytes()
    }

    /// Clears the opening time in the loaded entry, as if the kernel had skipped the program that records this time.
    pub(crate) fn clear_opened(&mut self) {
        self.value[Self::OPENED..][..8].fill(0);
    }

    /// Frees the slot of this cookie, as if the kernel had skipped the program that starts to track the socket.
    pub(crate) fn remove(&mut self, cookie: u64) {
        self.value.fill(0);
        self.run_command(Self::UPDATE, cookie);
    }

    /// Sets the mark of a received RST in the loaded entry, as the program on packets does.
    pub(crate) fn mark_reset(&mut self) {
        self.value[Self::RESET_RECEIVED] = 1;
    }

    /// Changes the socket's memory address in the loaded entry, so that the entry seems to belong to another socket.
    pub(crate) fn change_address(&mut self) {
        self.value[Self::ADDRESS] ^= 8;
    }

    /// Stores the loaded entry under this cookie.
    pub(crate) fn store(&mut self, cookie: u64) {
        self.value[..8].copy_from_slice(&cookie.to_ne_bytes());
        self.run_command(Self::UPDATE, cookie);
    }

    fn run_command(&mut self, command: i32, cookie: u64) {
        let key = cookie as u32 & (self.slots - 1);
        let value = self.value.as_mut_ptr();
        let element = MapElementAttr { map: self.fd, padding: 0, key: &raw const key, value, flags: 0 };
        // SAFETY: `key` and `value` have the sizes that the map expects, and stay valid during the call.
        let status = unsafe { libc::syscall(libc::SYS_bpf, command, &raw const element, size_of::<MapElementAttr>()) };
        assert_eq!(status, 0, "{}", std::io::Error::last_os_error());
    }
}
