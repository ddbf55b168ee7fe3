//! Loads the eBPF object into the kernel and attaches its programs. If the kernel refuses the program of an optional
//! hook, the other hooks still work.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io;

use aya::maps::{Array, Map, MapData, PerCpuArray, ProgramArray, RingBuf};
use aya::programs::iter::Iter;
use aya::programs::{BtfTracePoint, CgroupSkb, CgroupSockAddr, Program, ProgramError, ProgramFd, RawTracePoint};
use aya::{Btf, Ebpf, EbpfLoader, Endianness, RawTracePointRunOptions, TestRun, include_bytes_aligned};
use aya_log::EbpfLogger;
use tracer_common::counter::Counters;
use tracer_common::{ABSENT, KERNEL_FIELDS, KernelField, NO_SOCKET_ARRAY};

use super::btf::KernelTypes;
use super::budgets::{BudgetMap, LagLimit};
use super::connect_hooks::ConnectHook;
use super::dns::{self, DnsMaps};
use super::drops::{DropMaps, DropReasons};
use super::hooks::{self, AttachPoint, HOOKS, Hook};
use super::packet_hooks::PacketHooks;
use super::ring::RingMaps;
use super::run_stats::{RunStats, read_run_stats};
use super::scope::TraceScope;
use super::scope_caches::ScopeCaches;
use super::traced_cgroups::SharedCgroups;
use super::{FieldStatus, HookState, HookStatus, ProbeConfig, ProbeError, cgroups, requirements};

/// The object file with the eBPF programs. `cargo xtask generate` compiles it from `tracer-ebpf`.
static OBJECT: &[u8] = include_bytes_aligned!("../object/tracer-ebpf.o");

/// The number of slices into which the tracked sockets are split. One run of the program `gone_sockets` scans one slice
/// for sockets whose close was not reported. The number must be a power of two. While 65,536 sockets are tracked, one
/// slice takes 2 to 4 ms. A scan of all sockets at once would occupy a CPU for 30 ms.
const SLICES: u32 = 16;
/// The arguments for a test run of the program `gone_sockets`. The run checks no socket, and only shows whether the
/// kernel allows the program.
///
/// The arguments are a number and a mask. The program checks a socket if `cookie & mask == number`, where the cookie is
/// the socket's id. With the number 1 and the mask 0, this is never true.
const EMPTY_SLICE: [u64; 2] = [1, 0];

/// A larger budget would overflow the probes' sums.
const MAX_POD_BUDGET: u32 = 10_000_000;

const VMLINUX: &str = "/sys/kernel/btf/vmlinux";

const KFREE_SKB: &str = "kfree_skb";
/// The global of `tracer-ebpf` with the number of arguments that `kfree_skb` has.
const KFREE_SKB_ARGUMENTS: &str = "KFREE_SKB__ARGUMENTS";
/// `kfree_skb` passes a drop reason if it has at least this many arguments. The reason is the third argument, after
/// the packet and the code location.
const KFREE_SKB_WITH_REASON: u32 = 3;

/// Everything that the loader needs from the kernel's BTF.
///
/// The probes read fields of kernel structures, and the offsets of these fields differ between kernels. The loader
/// looks the offsets up in the BTF, and writes them into the probes' read-only globals. If the kernel lacks an optional
/// field, the probes run without the features that need this field. `Probes::missing_fields` lists such fields.
pub(super) struct KernelLayout {
    /// Values of the probes' globals, by name.
    offsets: Vec<(&'static str, u32)>,
    /// Optional fields that this kernel lacks.
    pub missing: Vec<FieldStatus>,
    /// A copy of the kernel's BTF, reduced to the types that describe the hooks. The types keep their ids, which aya
    /// needs to load the programs.
    hook_types: Btf,
    pub reasons: DropReasons,
}

/// The loaded programs and the status of their hooks.
pub(super) struct HookSet {
    /// `None` after `detach`.
    object: Option<Ebpf>,
    /// The probes' map `ACTIVE`, which starts and stops all programs at the same moment.
    active: Array<MapData, u32>,
    cgroups: SharedCgroups,
    statuses: Vec<HookStatus>,
}

pub(super) struct LoadedProbes {
    pub hooks: HookSet,
    pub maps: RingMaps,
    pub drops: DropMaps,
    pub dns: DnsMaps,
    pub budgets: BudgetMap,
    pub lag_limit: LagLimit,
    pub scope: TraceScope,
    /// Output of the iterator over open sockets, if it could be attached.
    pub open_sockets: Option<File>,
}

/// Reads what the hooks need from the running kernel's BTF.
pub(super) fn read_kernel_layout() -> Result<KernelLayout, ProbeError> {
    let names = |name_of: fn(AttachPoint) -> Option<&'static str>| -> Vec<&'static str> {
        HOOKS.iter().filter_map(|hook| name_of(hook.point)).collect()
    };
    let tracepoints = names(|point| if let AttachPoint::Tracepoint(name) = point { Some(name) } else { None });
    let iterators = names(|point| if let AttachPoint::Iterator(name) = point { Some(name) } else { None });
    KernelLayout::read(&tracepoints, &iterators)
}

impl KernelLayout {
    /// Reads the running kernel's BTF. `tracepoints` and `iterators` are the names of the hooks.
    fn read(tracepoints: &[&str], iterators: &[&str]) -> Result<Self, ProbeError> {
        let no_btf = |why: String| ProbeError::NoBtf(why);
        let types = KernelTypes::parse(fs::read(VMLINUX).map_err(|error| no_btf(error.to_string()))?)
            .map_err(|error| no_btf(error.to_string()))?;
        let mut offsets = Vec::with_capacity(KERNEL_FIELDS.len());
        let mut missing = Vec::new();
        let mut structures = BTreeMap::new();
        for &KernelField { global, structure, path, without } in KERNEL_FIELDS {
            let found = structures.entry(structure).or_insert_with(|| types.find_structure(structure));
            let offset = found.and_then(|found| types.field_offset(found, path));
            offsets.push((global, offset.unwrap_or(ABSENT)));
            match (offset, without) {
                (Some(_), _) => {}
                (None, Some(without)) => missing.push(FieldStatus { structure, path, without }),
                (None, None) => return Err(ProbeError::required_field(structure, path)),
            }
        }
        let transparent = find_transparent_bit(&types);
        offsets.push(("TRANSPARENT_BYTE", transparent.map_or(ABSENT, |bit| bit / 8)));
        offsets.push(("TRANSPARENT_MASK", transparent.map_or(0, |bit| 1 << (bit % 8))));
        if transparent.is_none() {
            let without = "which sockets belong to a sidecar in the interception mode TPROXY";
            missing.push(FieldStatus { structure: "inet_sock", path: "inet_flags", without });
        }
        let reasons = DropReasons::read(&types);
        offsets.push((KFREE_SKB_ARGUMENTS, types.tracepoint_arguments(KFREE_SKB).unwrap_or(ABSENT)));
        let typedefs: Vec<String> = tracepoints.iter().map(|name| format!("btf_trace_{name}")).collect();
        let functions: Vec<String> = iterators.iter().map(|name| format!("bpf_iter_{name}")).collect();
        let reduced = types.reduce_to(&typedefs, &functions);
        let hook_types = Btf::parse(&reduced, Endianness::default()).map_err(|error| no_btf(error.to_string()))?;
        Ok(Self { offsets, missing, hook_types, reasons })
    }

    /// Returns whether the probes can find the ancestors of a socket's cgroup.
    fn has_cgroup_fields(&self) -> bool {
        const GLOBALS: [&str; 5] = ["SOCK__CGROUP", "CGROUP__KN", "KERNFS_NODE__ID", "CGROUP__PARENT", "CSS__CGROUP"];
        self.offsets.iter().all(|(global, offset)| *offset != ABSENT || !GLOBALS.contains(global))
    }

    /// Returns why a tracepoint would be useless on this kernel, although it exists.
    fn why_useless(&self, tracepoint: &str) -> Option<&'static str> {
        let arguments = self.offsets.iter().find(|(global, _)| *global == KFREE_SKB_ARGUMENTS)?.1;
        let lacks_reason = tracepoint == KFREE_SKB && arguments != ABSENT && arguments < KFREE_SKB_WITH_REASON;
        lacks_reason.then_some("this kernel has no drop reasons (Linux 5.17 and later have them)")
    }
}

/// Returns the offset in bits of the option `IP_TRANSPARENT` in `struct inet_sock`. Linux 6.6 has moved the option from a
/// bit field to `inet_flags`.
fn find_transparent_bit(types: &KernelTypes) -> Option<u32> {
    let socket = types.find_structure("inet_sock")?;
    match types.field_offset(socket, "inet_flags") {
        Some(flags) => Some(flags * 8 + types.constant("INET_FLAGS_TRANSPARENT")?),
        None => types.flag_offset(socket, "transparent"),
    }
}

impl HookSet {
    /// Loads the object and attaches all hooks. Fails if a required hook is not available.
    pub(super) fn load(config: &ProbeConfig, layout: &KernelLayout) -> Result<LoadedProbes, ProbeError> {
        if !config.ring_bytes.is_power_of_two() || !(4096..=1 << 30).contains(&config.ring_bytes) {
            return Err(ProbeError::RingSize(config.ring_bytes));
        }
        let mut object = load_object(config, layout)?;
        let maps = take_ring_maps(&mut object)?;
        let drops = DropMaps { pairs: take_map(&mut object, "DROPS")?, reasons: take_map(&mut object, "REASONS")? };
        let dns = take_dns_maps(&mut object)?;
        let mut active: Array<MapData, u32> = take_map(&mut object, "ACTIVE")?;
        let budgets = take_map(&mut object, "BUDGETS")?;
        let lag_limit = LagLimit::new(take_map(&mut object, "LAG_LIMIT")?);
        let cgroup = if !config.first_bytes {
            Err(HookState::Off)
        } else if requirements::can_attach_to_cgroups() {
            cgroups::find_cgroup2(config.cgroup2.as_deref()).map_err(|why| HookState::Absent { why })
        } else {
            Err(HookState::Absent {
                why: "capability NET_ADMIN is missing, add it to securityContext.capabilities".to_owned(),
            })
        };
        let mut statuses = Vec::with_capacity(HOOKS.len());
        let (mut open_sockets, mut packets, mut connects) = (None, PacketHooks::default(), Vec::new());
        for hook in &HOOKS {
            let state = match (hook.point, &cgroup) {
                (AttachPoint::Tracepoint(name), _) => match layout.why_useless(name) {
                    Some(why) => HookState::Absent { why: why.to_owned() },
                    None => attach_tracepoint(&mut object, hook, name, &layout.hook_types)?,
                },
                (AttachPoint::Iterator(name), _) => {
                    let (state, file) = attach_iterator(&mut object, hook, name, &layout.hook_types)?;
                    open_sockets = file;
                    state
                }
                (AttachPoint::OnDemand, _) => load_on_demand(&mut object, hook)?,
                (AttachPoint::Cgroup(_), _) if !config.dns && hooks::DNS.contains(&hook.name) => HookState::Off,
                (AttachPoint::Cgroup(direction), Ok(cgroup)) => {
                    let is_attached = |name| statuses.iter().any(|hook: &HookStatus| hook.is_attached(name));
                    let jump = hooks::JUMPS.iter().find(|jump| jump.to == hook.name && is_attached(jump.from));
                    let map = jump.filter(|_| jumps_to_dns(config)).map(|jump| jump.map);
                    match load_for_packets(&mut object, hook)? {
                        Err(error) => hook_state::<()>(hook, Err(error)),
                        Ok(program) => match map {
                            Some(map) => set_jump(&mut object, map, &program)?,
                            None => io_state(packets.add(program, direction, cgroup)),
                        },
                    }
                }
                (AttachPoint::Connect(attach_type), Ok(_)) => {
                    let program: &mut CgroupSockAddr = find_program(&mut object, hook)?;
                    let loaded = program.load().and_then(|()| Ok(program.fd()?.try_clone()?));
                    hook_state(hook, loaded.map(|fd| connects.push(ConnectHook::new(hook.name, fd, attach_type))))
                }
                (AttachPoint::Cgroup(_) | AttachPoint::Connect(_), Err(state)) => state.clone(),
            };
            statuses.push(hook.status(state)?);
        }
        // Set the scope before the programs start, so that nothing outside of it is ever reported.
        let places = layout.has_cgroup_fields().then_some(take_map(&mut object, "CGROUPS")?);
        let caches = ScopeCaches {
            version: take_map(&mut object, "SCOPE_VERSION")?,
            skipped: take_map(&mut object, "SKIPPED")?,
        };
        let cgroups = SharedCgroups::new(places, caches, packets, connects, cgroup.ok());
        let scope = TraceScope::open(take_map(&mut object, "SCOPE")?, cgroups.clone(), config)
            .map_err(|error| ProbeError::failed("set the addresses to trace")(error.to_string()))?;
        active.set(0, &1, 0).map_err(|error| ProbeError::failed("start the probes")(error.to_string()))?;
        let mut hooks = Self { object: Some(object), active, cgroups, statuses };
        hooks.update_connect_hooks();
        Ok(LoadedProbes { hooks, maps, drops, dns, budgets, lag_limit, scope, open_sockets })
    }

    pub(super) fn update_connect_hooks(&mut self) {
        for hook in self.cgroups.lock().update_connect_hooks() {
            if let Some(status) = self.statuses.iter_mut().find(|status| status.name == hook.name) {
                status.state = hook.state.clone();
            }
        }
    }

    /// Scans one slice of the tracked sockets and returns how many were gone. Returns `None` if there is no such slice
    /// or the hook is not attached.
    pub(super) fn find_gone_sockets(&self, slice: u32) -> Option<Result<u32, ProgramError>> {
        (slice < SLICES).then(|| self.run_on_demand(hooks::GONE_SOCKET_SCAN, [slice.into(), (SLICES - 1).into()]))?
    }

    /// Runs the program of an `AttachPoint::OnDemand`, and returns its result. Returns `None` if it is not loaded.
    pub(super) fn run_on_demand(&self, name: &str, arguments: [u64; 2]) -> Option<Result<u32, ProgramError>> {
        let program = self.object.as_ref().filter(|_| self.is_attached(name))?.program(name)?;
        let Program::RawTracePoint(program) = program else { return None };
        Some(run_program(program, arguments))
    }

    pub(super) fn cgroups(&self) -> &SharedCgroups {
        &self.cgroups
    }

    pub(super) fn is_attached(&self, name: &str) -> bool {
        self.statuses.iter().any(|hook| hook.is_attached(name))
    }

    pub(super) fn statuses(&self) -> &[HookStatus] {
        &self.statuses
    }

    /// Updates the run time and the missed runs of all hooks. A run is missed if the kernel skipped it and no other
    /// hook reports its event instead. Returns the sum of the missed runs of all hooks except `hooks::DROPS`.
    pub(super) fn update_run_stats(&mut self) -> u64 {
        let recovers_states = hooks::STATE_RECOVERY.iter().all(|name| self.is_attached(name));
        if let Some(object) = &self.object {
            for (hook, status) in HOOKS.iter().zip(&mut self.statuses) {
                if let Some(RunStats { skipped, time }) = object.program(hook.program).and_then(read_run_stats) {
                    status.run_time = time;
                    status.missed = match hook.program {
                        // Nothing is missed: if the kernel skips this hook, the hooks in `STATE_RECOVERY` report the
                        // state change instead.
                        hooks::STATE_CHANGES if recovers_states => 0,
                        hooks::ERRORS => 0,
                        _ => skipped,
                    };
                }
            }
        }
        let socket_hooks = self.statuses.iter().filter(|hook| hook.name != hooks::DROPS);
        socket_hooks.map(|hook| hook.missed).sum()
    }

    pub(super) fn detach(&mut self) {
        if let Err(error) = self.active.set(0, &0, 0) {
            tracing::warn!("cannot stop all probes at once: {error}; the last flows may lack events");
        }
        self.update_run_stats();
        self.cgroups.lock().detach();
        self.object = None;
    }
}

impl std::fmt::Debug for HookSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HookSet").field("statuses", &self.statuses).finish_non_exhaustive()
    }
}

/// Sets map sizes and globals, and creates the maps. The names of maps and globals, such as `EVENTS`, refer to statics
/// in `tracer-ebpf`. Loading fails if the object lacks one of the globals.
fn load_object(config: &ProbeConfig, layout: &KernelLayout) -> Result<Ebpf, ProbeError> {
    let mut loader = EbpfLoader::new();
    let sockets = config.max_sockets.max(1);
    // The probes keep the tracked sockets in the array `LIVE`. The low bits of a socket's cookie (its ID) select its
    // slot, so the length of the array must be a power of two. If this slot is taken, the socket goes to the map
    // `OVERFLOW`.
    //
    // One network namespace can use four fifths of `OVERFLOW` (`live_sockets.rs` in tracer-ebpf), and may have all sockets.
    let overflow = sockets.saturating_add(sockets / 4);
    let slots = sockets.min(config.max_slots).next_power_of_two();
    let mask = if config.max_slots > 0 { slots - 1 } else { NO_SOCKET_ARRAY };
    loader.map_max_entries("EVENTS", config.ring_bytes);
    // The probes log one line for each CPU at most.
    loader.map_max_entries("AYA_LOGS", 32 << 10);
    loader.map_max_entries("LIVE", slots);
    loader.map_max_entries("OVERFLOW", overflow);
    for (name, entries) in crate::lru::MAPS {
        loader.map_max_entries(name, crate::lru::size_lru_map(entries));
    }
    for (name, with_dns, without) in dns::list_map_sizes() {
        loader.map_max_entries(name, if config.dns && config.first_bytes { with_dns } else { without });
    }
    loader.override_global("LIVE_MASK", &mask, true);
    loader.override_global("MAX_OVERFLOW", &overflow, true);
    let budget = config.pod_budget.map_or(0, |budget| budget.clamp(1, MAX_POD_BUDGET));
    let step = if config.sheds_on_backlog { config.ring_bytes / 16 } else { u32::MAX };
    let jumps = u32::from(jumps_to_dns(config));
    loader.override_global("POD_BUDGET", &budget, true).override_global("BACKLOG_STEP", &step, true);
    loader.override_global("JUMPS_TO_DNS", &jumps, true);
    let idle = u32::from(config.idle);
    loader.override_global("IDLE", &idle, true);
    let harmless = layout.reasons.harmless_bits();
    loader.override_global("HARMLESS_REASONS", &harmless, true);
    let no_socket = layout.reasons.no_socket();
    loader.override_global("NO_SOCKET_REASON", &no_socket, true);
    for (name, offset) in &layout.offsets {
        loader.override_global(name, offset, true);
    }
    let why = |error: &aya::EbpfError| describe_errno(error).unwrap_or_else(|| error.to_string());
    loader.load(OBJECT).map_err(|error| ProbeError::maps(why(&error)))
}

fn take_ring_maps(object: &mut Ebpf) -> Result<RingMaps, ProbeError> {
    let events: RingBuf<_> = take_map(object, "EVENTS")?;
    let counters: PerCpuArray<_, Counters> = take_map(object, "COUNTERS")?;
    let logger = EbpfLogger::init(object)
        .inspect_err(|error| tracing::warn!(%error, "cannot read the log messages of the eBPF programs"))
        .ok();
    Ok(RingMaps { events, counters, logger })
}

fn take_dns_maps(object: &mut Ebpf) -> Result<DnsMaps, ProbeError> {
    Ok(DnsMaps {
        tries: take_map(object, "DNS_TRIES")?,
        questions: take_map(object, "DNS_QUESTIONS")?,
        clients: take_map(object, "DNS_CLIENTS")?,
        names: take_map(object, "DNS_NAMES")?,
        labels: take_map(object, "DNS_LABELS")?,
        harmless: take_map(object, "DNS_HARMLESS")?,
        totals: take_map(object, "DNS_TOTALS")?,
        name_counts: std::collections::VecDeque::new(),
    })
}

fn take_map<M: TryFrom<Map>>(object: &mut Ebpf, name: &str) -> Result<M, ProbeError>
where
    M::Error: std::fmt::Display,
{
    let failed = ProbeError::failed("open the probes' maps");
    let map = object.take_map(name).ok_or_else(|| failed(format!("the object has no map {name}")))?;
    M::try_from(map).map_err(|error| failed(format!("{name}: {error}")))
}

fn attach_tracepoint(object: &mut Ebpf, hook: &Hook, name: &str, hook_types: &Btf) -> Result<HookState, ProbeError> {
    let program: &mut BtfTracePoint = find_program(object, hook)?;
    Ok(hook_state(hook, program.load(name, hook_types).and_then(|()| program.attach())))
}

fn jumps_to_dns(config: &ProbeConfig) -> bool {
    config.dns && requirements::has_tail_calls()
}

fn load_for_packets(object: &mut Ebpf, hook: &Hook) -> Result<Result<ProgramFd, ProgramError>, ProbeError> {
    let program: &mut CgroupSkb = find_program(object, hook)?;
    Ok(program.load().and_then(|()| Ok(program.fd()?.try_clone()?)))
}

/// Lets the program on TCP's packets jump to this one. The kernel empties `map` when its descriptor is closed, so it stays
/// in the object.
fn set_jump(object: &mut Ebpf, map: &str, program: &ProgramFd) -> Result<HookState, ProbeError> {
    let failed = ProbeError::failed("open the probes' maps");
    let map = object.map_mut(map).ok_or_else(|| failed(format!("the object has no map {map}")))?;
    Ok(io_state(ProgramArray::try_from(map).and_then(|mut map| map.set(0, program, 0))))
}

fn io_state(attached: Result<(), impl Error + 'static>) -> HookState {
    let Err(error) = attached else { return HookState::Attached };
    HookState::Absent { why: describe_errno(&error).unwrap_or_else(|| error.to_string()) }
}

/// Attaches an iterator. Reading the returned file runs the iterator once.
fn attach_iterator(
    object: &mut Ebpf,
    hook: &Hook,
    name: &str,
    hook_types: &Btf,
) -> Result<(HookState, Option<File>), ProbeError> {
    let program: &mut Iter = find_program(object, hook)?;
    let attached = program.load(name, hook_types).and_then(|()| program.attach());
    let link = match attached.and_then(|link| program.take_link(link)) {
        Ok(link) => link,
        Err(error) => return Ok((hook_state::<()>(hook, Err(error)), None)),
    };
    Ok(match link.into_file() {
        Ok(file) => (HookState::Attached, Some(file)),
        Err(error) => (io_state(Err(error)), None),
    })
}

/// Loads a program that the daemon runs itself, instead of attaching it to a hook. Also runs the program once as a
/// test, because a kernel may load it and still refuse to run it.
fn load_on_demand(object: &mut Ebpf, hook: &Hook) -> Result<HookState, ProbeError> {
    let program: &mut RawTracePoint = find_program(object, hook)?;
    Ok(hook_state(hook, program.load().and_then(|()| run_program(program, EMPTY_SLICE))))
}

/// Runs a program by a system call and returns its result.
fn run_program(program: &RawTracePoint, [first, second]: [u64; 2]) -> Result<u32, ProgramError> {
    let mut options = RawTracePointRunOptions::new();
    options.args[..2].copy_from_slice(&[first, second]);
    program.test_run(options).map(|result| result.return_value)
}

fn find_program<'a, P>(object: &'a mut Ebpf, hook: &Hook) -> Result<&'a mut P, ProbeError>
where
    &'a mut P: TryFrom<&'a mut Program, Error = ProgramError>,
{
    let failed = ProbeError::failed("find the probes' programs");
    let program = object
        .program_mut(hook.program)
        .ok_or_else(|| failed(format!("the object has no program {}", hook.program)))?;
    program.try_into().map_err(|error: ProgramError| failed(format!("{}: {error}", hook.program)))
}

fn hook_state<L>(hook: &Hook, attached: Result<L, ProgramError>) -> HookState {
    let Err(error) = attached else { return HookState::Attached };
    let why = describe_refusal(&error);
    let details = if let ProgramError::LoadError { verifier_log, .. } = &error {
        verifier_log.to_string()
    } else {
        String::new()
    };
    tracing::debug!("hook {} is off: {why}: {error}\n{details}", hook.name);
    HookState::Absent { why }
}

/// Returns one line with the errno and, if the verifier gave a reason, that reason.
fn describe_refusal(error: &ProgramError) -> String {
    if let ProgramError::Btf(_) = error {
        return "this kernel has no such hook".to_owned();
    }
    let Some(errno) = describe_errno(error) else { return error.to_string() };
    match error {
        ProgramError::LoadError { verifier_log, .. } => match verifier_reason(&verifier_log.to_string()) {
            Some(reason) => format!("{errno}; verifier: {reason}"),
            None => errno,
        },
        _ => errno,
    }
}

/// Returns the name and the text of the errno behind an error, because aya's own message lacks them. Returns `None` if
/// there is no errno.
fn describe_errno(error: &(dyn Error + 'static)) -> Option<String> {
    let errno = match error.downcast_ref::<io::Error>() {
        Some(error) => error.raw_os_error()?,
        None => return describe_errno(error.source()?),
    };
    let name = match errno {
        libc::EPERM => "EPERM",
        libc::EACCES => "EACCES",
        libc::EINVAL => "EINVAL",
        libc::E2BIG => "E2BIG",
        libc::ENOMEM => "ENOMEM",
        libc::ENOSPC => "ENOSPC",
        libc::ENOSYS => "ENOSYS",
        libc::EOPNOTSUPP => "EOPNOTSUPP",
        _ => return Some(io::Error::from_raw_os_error(errno).to_string()),
    };
    let text = io::Error::from_raw_os_error(errno).to_string();
    Some(format!("{name} ({})", text.split(" (os error").next().unwrap_or_default()))
}

/// Returns the last line of the verifier's log that is not a statistic, or `None` if there is no such line.
fn verifier_reason(log: &str) -> Option<String> {
    const STATISTICS: [&str; 4] = ["processed ", "verification time", "stack depth", "mark_precise"];
    const MAX_LENGTH: usize = 200;
    let lines = log.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_statistic = |line: &str| {
        // Linux 7.3 adds a line for each function.
        STATISTICS.iter().any(|statistic| line.starts_with(statistic)) || line.contains(" insns_self ")
    };
    // Linux 7.3 also adds advice after the reason. The name of a refused helper is needed to recognize a lockdown.
    let refused_helper = lines.clone().find(|line| line.contains("cannot use helper "));
    let reason = refused_helper.or_else(|| lines.rev().find(|line| !is_statistic(line)))?;
    Some(reason.chars().take(MAX_LENGTH).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_section(section: &str) -> bool {
        OBJECT.windows(section.len()).any(|bytes| bytes == section.as_bytes())
    }

    /// A classic tracepoint passes an IP address as an array of bytes. The verifier refuses a program that reads such
    /// an argument at a variable index (trap 10 in `docs/kernel.md`). So the probes use BTF tracepoints instead. These
    /// pass a pointer to the socket, from which the probes read the address. The probes use neither kprobes nor fentry,
    /// which some kernels lack.
    #[test]
    fn trap_10_no_program_uses_a_classic_tracepoint() {
        assert!(has_section("\0tp_btf/inet_sock_set_state\0"), "the search must find a section that exists");
        for classic in ["\0tracepoint/", "\0tp/", "\0raw_tp/", "\0kprobe/", "\0fentry/"] {
            assert!(!has_section(classic), "{classic}");
        }
    }

    #[test]
    fn the_verifiers_reason_is_its_last_line_without_statistics() {
        let log = "0: R1=ctx()\n1: (79) r6 = *(u64 *)(r1 +0)\n2: (61) r1 = *(u32 *)(r6 +9000)\n\
                   access beyond struct sock at off 9000 size 4\nverification time 12 usec\nstack depth 0\n\
                   subprog 2 (close) static insns_self 0 insns_total 0 stack 0\n\
                   processed 3 insns (limit 1000000)\n";
        assert_eq!(verifier_reason(log).as_deref(), Some("access beyond struct sock at off 9000 size 4"));
        let advised =
            "program of this type cannot use helper bpf_probe_read#4\nUse a helper allowed for this program type\n";
        assert_eq!(verifier_reason(advised).as_deref(), advised.lines().next());
        assert_eq!(verifier_reason("\nprocessed 0 insns (limit 1000000)\n"), None);
    }

    #[test]
    fn describes_a_refusal_by_its_errno() {
        let refused = |errno| describe_errno(&io::Error::from_raw_os_error(errno));
        assert_eq!(refused(libc::EPERM).as_deref(), Some("EPERM (Operation not permitted)"));
        assert_eq!(refused(libc::EBUSY).as_deref(), Some("Device or resource busy (os error 16)"));
    }
}
