//! Loads the eBPF programs, reads their events and decodes them into `tracer_engine::socket::KernelEvent`.
//!
//! No other crate depends on aya, on the kernel's BTF or on the wire format of the events.

mod btf;
mod budgets;
mod cgroup_mount;
mod cgroups;
mod connect_hooks;
mod conntrack;
pub mod decode;
pub mod dns;
mod drops;
mod event_kind;
mod hooks;
mod loader;
mod lru;
mod node_cgroups;
mod packet_hooks;
pub mod payload;
mod requirements;
mod ring;
mod run_stats;
mod scope;
mod scope_caches;
mod traced_cgroups;

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use ipnet::IpNet;
use tracer_engine::socket::{DropCount, KernelEvent, SocketChange};
use tracer_istio::net::Ktime;
use tracer_system::clock;
use tracer_system::memory;

use budgets::BudgetReader;
pub use budgets::LagLimit;
pub use cgroup_mount::{BlindMount, ExpectedPods, MountCoverage};
use cgroups::CgroupOwners;
pub use conntrack::ConntrackWatch;
use decode::Decoder;
use dns::DnsReader;
use drops::DropCounter;
pub use drops::DropReasons;
pub use event_kind::EventKind;
use loader::{HookSet, LoadedProbes};
pub use node_cgroups::NodeCgroups;
pub use requirements::ProbeError;
use ring::EventRing;
pub use ring::{BATCH_PERIOD, EventCounts, KindCount, RingBacklog};
pub use scope::TraceScope;

/// Settings of the probes. `Default` is what the daemon uses without any flags.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent switches")]
pub struct ProbeConfig {
    /// Whether to read the first payload bytes of every connection. If false, the `cgroup_skb` programs are not
    /// attached.
    pub first_bytes: bool,
    /// Whether to read the DNS look-ups of pods. It needs `first_bytes`.
    pub dns: bool,
    /// Mount point of cgroup2. `None`: read it from /proc/self/mountinfo.
    pub cgroup2: Option<PathBuf>,
    /// Size of the ring buffer in bytes: a power of two from 4096 to 1 GiB.
    pub ring_bytes: u32,
    /// Whether busy containers get fewer events while the ring has a backlog. Tests of lost events turn it off.
    pub sheds_on_backlog: bool,
    /// Number of open sockets that can always be tracked. The probes' maps often have room for more sockets, but this
    /// is not guaranteed. `EventCounts::untracked` counts the sockets that do not fit.
    pub max_sockets: u32,
    /// The connections a second that the probes describe for one container. They only count further healthy ones.
    /// `None`: they do so only while the ring buffer has a backlog.
    pub pod_budget: Option<u32>,
    /// The largest length of the array of tracked sockets, which takes its memory at the start. A socket whose slot is in use
    /// goes to a hash map, which costs more processor time. It must be 0 if the kernel's JIT lacks compare-and-swap.
    pub max_slots: u32,
    /// Address ranges to trace from the start. `Probes::take_scope` allows later changes.
    pub scope: Vec<IpNet>,
    /// The cgroups to trace from the start. Without cgroups and without address ranges, everything is traced.
    pub node_cgroups: Option<NodeCgroups>,
    /// Whether the attached programs return at once, without doing any work. Benchmarks use this to measure what an
    /// empty program costs.
    pub idle: bool,
}

/// The attached probes. Dropping this detaches them.
#[derive(Debug)]
pub struct Probes {
    hooks: HookSet,
    ring: EventRing,
    cgroups: CgroupOwners,
    drops: DropCounter,
    dns: DnsReader,
    budgets: BudgetReader,
    lag_limit: Option<LagLimit>,
    /// Value of `EventRing::dropped_segments` when the drops were last counted.
    dropped_segments: u64,
    reasons: DropReasons,
    scope: Option<TraceScope>,
    open_sockets: Option<File>,
    /// Kernel time at which `load` began, before any hook was attached. `read_open_sockets` uses it as the timestamp of
    /// its events.
    started: Ktime,
    missing_fields: Vec<FieldStatus>,
}

/// A place in the kernel at which a probe runs, and whether it is attached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HookStatus {
    /// The kernel's own name, such as `inet_sock_set_state`.
    pub name: &'static str,
    /// Whether the daemon needs this hook to start.
    pub required: bool,
    pub state: HookState,
    /// What the probes cannot report while the hook is not attached.
    pub without: &'static str,
    /// Runs that the kernel skipped, because the program was already running on the same CPU. Each skipped run may mean
    /// a missing event.
    ///
    /// For `inet_sock_set_state`, this count is 0 while all hooks of `hooks::STATE_RECOVERY` are attached, because
    /// those hooks report the missing events later. It is always 0 for `hooks::ERRORS`.
    pub missed: u64,
    /// Time spent in the program; zero unless kernel.bpf_stats_enabled is 1.
    pub run_time: Duration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HookState {
    /// Also a hook on connect(2) that is ready, and waits for a load balancer there.
    Attached,
    /// Turned off by configuration.
    Off,
    /// Not available here. `why` is one line, with the kernel's own message if there is one. The full messages are
    /// logged at level debug.
    Absent { why: String },
}

/// A field that is missing from a structure of this kernel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FieldStatus {
    pub structure: &'static str,
    pub path: &'static str,
    /// What the probes cannot report without it.
    pub without: &'static str,
}

impl Default for ProbeConfig {
    fn default() -> Self {
        Self {
            first_bytes: true,
            dns: true,
            cgroup2: None,
            ring_bytes: 8 << 20,
            sheds_on_backlog: true,
            max_sockets: 65_536,
            pod_budget: Some(2000),
            max_slots: if requirements::has_compare_and_swap() { 8192 } else { 0 },
            scope: Vec::new(),
            node_cgroups: None,
            idle: false,
        }
    }
}

impl Probes {
    /// Loads and attaches the probes. Must be called within a tokio runtime.
    ///
    /// A missing optional hook or field is not an error. The methods `hooks` and `missing_fields` show what is missing.
    pub fn load(config: &ProbeConfig) -> Result<Self, ProbeError> {
        requirements::check_capabilities()?;
        let started = clock::ktime();
        let probes = {
            let layout = loader::read_kernel_layout()?;
            let LoadedProbes { hooks, maps, drops, dns, budgets, lag_limit, scope, open_sockets } =
                HookSet::load(config, &layout)?;
            let decoder = Decoder { reasons: layout.reasons.clone(), ..Decoder::default() };
            Self {
                hooks,
                ring: EventRing::open(maps, decoder)?,
                cgroups: CgroupOwners::new(cgroups::find_cgroup2(config.cgroup2.as_deref()).ok()),
                drops: DropCounter::new(drops),
                dns: DnsReader::new(dns),
                budgets: BudgetReader::new(budgets),
                lag_limit: Some(lag_limit),
                dropped_segments: 0,
                reasons: layout.reasons,
                scope: Some(scope),
                open_sockets,
                started,
                missing_fields: layout.missing,
            }
        };
        // Loading needed a lot of memory for a short time. The allocator does not return this memory to the operating
        // system by itself (trap 9 in `docs/kernel.md`).
        memory::release_free();
        Ok(probes)
    }

    /// Returns the status of every hook, attached or not.
    pub fn hooks(&self) -> &[HookStatus] {
        self.hooks.statuses()
    }

    /// Returns whether the probes read the first bytes in both directions. If not, a connection without a `FirstBytes`
    /// event may still have had payload.
    pub fn reads_first_bytes(&self) -> bool {
        hooks::FIRST_BYTES.iter().all(|name| self.hooks.is_attached(name))
    }

    /// Returns whether the probes read DNS questions and their answers.
    pub fn reads_dns(&self) -> bool {
        hooks::DNS.iter().all(|name| self.hooks.is_attached(name))
    }

    /// Returns the DNS look-ups that have failed by `now`, or that work again. Call this about once a second.
    pub fn take_lookups(&mut self, now: Ktime) -> Vec<KernelEvent> {
        let lookups = if self.reads_dns() { self.dns.take_events(now) } else { Vec::new() };
        let mut events = lookups.into_iter().map(KernelEvent::Lookup).collect();
        self.cgroups.add_owner_events(&mut events);
        events
    }

    /// Returns the counts of what the probes have left out since the last call. Call this about once a second.
    pub fn take_shed_counts(&mut self, now: Ktime) -> Result<Vec<KernelEvent>, ProbeError> {
        let counts = self.budgets.take_events(now, self.ring.shed_changes()?);
        let mut events = counts.into_iter().map(KernelEvent::Shed).collect();
        self.cgroups.add_owner_events(&mut events);
        Ok(events)
    }

    /// Returns how many DNS answers have left the kernel so far.
    pub fn count_dns_answers(&self) -> u64 {
        self.dns.count_records()
    }

    pub fn missing_fields(&self) -> &[FieldStatus] {
        &self.missing_fields
    }

    /// Takes the handle that changes which addresses and cgroups are traced. Returns `None` after the first call.
    pub fn take_scope(&mut self) -> Option<TraceScope> {
        self.scope.take()
    }

    pub fn watch_backlog(&self) -> RingBacklog {
        self.ring.watch_backlog()
    }

    /// Takes the handle that lowers the budgets. Returns `None` after the first call.
    pub fn take_lag_limit(&mut self) -> Option<LagLimit> {
        self.lag_limit.take()
    }

    /// Appends events for the sockets that were open before the probes were attached, listeners first. Does nothing
    /// after the first call.
    ///
    /// This takes a few milliseconds for 10,000 open files. The comment of `hooks::OPEN_SOCKETS` lists the sockets that
    /// this scan misses.
    pub fn read_open_sockets(&mut self, out: &mut Vec<KernelEvent>) -> Result<(), ProbeError> {
        let Some(mut file) = self.open_sockets.take() else { return Ok(()) };
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).map_err(|error| ProbeError::failed("read the open sockets")(error.to_string()))?;
        let first_new = out.len();
        self.ring.decode_written(EventKind::Open, &bytes, out);
        out[first_new..].sort_by_key(|event| !is_listener(event));
        for event in &mut out[first_new..] {
            if let KernelEvent::Socket(event) = event {
                // The ring buffer may hold events from before this scan, and the caller will read them after the scan's
                // events. To keep the timestamps in order, backdate the scan's events to `self.started`, which is
                // earlier than all events in the ring buffer.
                event.at = self.started;
            }
        }
        self.look_up_cgroups(out);
        Ok(())
    }

    /// Scans for tracked sockets that are gone, although no close was reported (trap 20 in `docs/kernel.md`). The
    /// tracked sockets are split into slices, numbered from 0, and each call scans one slice.
    ///
    /// A socket counts as gone if two scans in a row do not find it in the kernel's memory. Returns the number of gone
    /// sockets. Their events arrive through `Probes::read`. Returns `None` if `slice` is past the last slice, or if the
    /// program for this scan is not available.
    pub fn find_gone_sockets(&mut self, slice: u32) -> Result<Option<u32>, ProbeError> {
        self.ring.expect_late_events();
        let gone = self.hooks.find_gone_sockets(slice).transpose();
        gone.map_err(|error| ProbeError::failed("look for closed sockets")(error.to_string()))
    }

    /// Scans the tracked sockets for requests that hang, and for closes that are late. Their events arrive through `Probes::read`.
    pub fn find_waiting_requests(&mut self) -> Result<(), ProbeError> {
        self.ring.expect_late_events();
        let run = self.hooks.run_on_demand(hooks::WAIT_SCAN, [0, 0]).transpose();
        run.map(drop).map_err(|error| ProbeError::failed("look for requests that hang")(error.to_string()))
    }

    /// Follows the other programs on connect(2), and scans for connects that have failed before their SYN. Their events
    /// arrive through `Probes::read`. Call this about once a second. It can change the states of `hooks`.
    pub fn watch_dials(&mut self) -> Result<(), ProbeError> {
        self.hooks.update_connect_hooks();
        self.find_failed_dials()
    }

    fn find_failed_dials(&mut self) -> Result<(), ProbeError> {
        self.ring.expect_late_events();
        let run = self.hooks.run_on_demand(hooks::DIAL_SCAN, [0, 0]).transpose();
        run.map(drop).map_err(|error| ProbeError::failed("look for refused connects")(error.to_string()))
    }

    /// Reports the late closes and failed connects at once, as is needed before `detach`.
    pub fn flush_late_events(&mut self) -> Result<(), ProbeError> {
        self.find_failed_dials()?;
        // A connect that has ended without a packet must look gone in two scans.
        self.find_waiting_requests()?;
        #[expect(clippy::disallowed_methods, reason = "a connect that is just beginning looks gone for a moment")]
        std::thread::sleep(Duration::from_millis(20));
        self.find_waiting_requests()
    }

    /// Returns the names of this kernel's drop reasons.
    pub fn reasons(&self) -> &DropReasons {
        &self.reasons
    }

    /// Counts the segments that the kernel dropped since the last call.
    pub fn take_drop_counts(&mut self, at: Ktime) -> Result<Vec<DropCount>, ProbeError> {
        let dropped_segments = self.ring.dropped_segments()?;
        if dropped_segments == self.dropped_segments && !self.drops.has_unassigned() {
            return Ok(Vec::new());
        }
        self.dropped_segments = dropped_segments;
        let counts = self.drops.take_counts(at, &self.reasons);
        counts.map_err(|error| ProbeError::failed("read the drop counters")(error.to_string()))
    }

    /// Waits for events and appends a bounded batch of them in the kernel's order. Cancel safe: dropping the future
    /// loses nothing.
    pub async fn read(&mut self, out: &mut Vec<KernelEvent>) -> Result<(), ProbeError> {
        self.ring.read(out).await?;
        self.look_up_cgroups(out);
        Ok(())
    }

    /// Returns whether the last batch has emptied the ring buffer, so that the next `read` waits.
    pub fn is_drained(&self) -> bool {
        self.ring.is_drained()
    }

    /// Appends the events up to now without waiting. After `detach`, no further events follow.
    pub fn drain(&mut self, out: &mut Vec<KernelEvent>) {
        self.ring.drain(out);
        self.look_up_cgroups(out);
    }

    /// Adds the owners of new cgroups to the events, and starts to read the packets of the node's new callers.
    fn look_up_cgroups(&mut self, events: &mut Vec<KernelEvent>) {
        self.cgroups.add_owner_events(events);
        let unread = self.ring.unread_cgroups();
        if !unread.is_empty()
            && let Err(error) = self.hooks.cgroups().lock().add_callers(unread, clock::ktime())
        {
            tracing::warn!("cannot read the packets of a process of the node: {error}; its flows may be undetermined");
        }
    }

    /// Returns how many events were emitted, decoded and lost. This costs a system call for each hook, and one more.
    pub fn read_counts(&mut self) -> Result<EventCounts, ProbeError> {
        let missed = self.hooks.update_run_stats();
        self.ring.read_counts(missed)
    }

    /// Detaches all probes. `drain` still returns the events emitted so far.
    pub fn detach(&mut self) {
        self.hooks.detach();
    }
}

fn is_listener(event: &KernelEvent) -> bool {
    matches!(event, KernelEvent::Socket(event) if event.change == SocketChange::Listening)
}
