//! Test support: a network namespace, sockets in it, and the events that they cause.

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::os::linux::fs::MetadataExt;
use std::process::Command;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;

use socket2::{Domain, Socket, Type};
use tracer_engine::socket::{
    CgroupOwner, Close, ConnectError, DialEvent, Direction, DroppedSegment, Handshake, KernelEvent, Payload, ShedEvent,
    SocketChange, SocketEvent,
};
use tracer_istio::net::{Cookie, NetNs};
use tracer_probes::{EventCounts, EventKind, HookState, KindCount, ProbeConfig, Probes};

/// The maximum time to wait for expected events. Only a failing test waits that long.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);
const SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// A network namespace whose loopback interface is up. One thread is in the namespace, and runs the jobs of the test.
pub(crate) struct Namespace {
    pub(crate) id: NetNs,
    jobs: Option<SyncSender<Job>>,
    thread: Option<JoinHandle<()>>,
}

type Job = Box<dyn FnOnce() + Send>;

impl Namespace {
    pub(crate) fn new() -> Self {
        allow_files(20_000);
        let (jobs, received) = sync_channel::<Job>(0);
        let (send_id, receive_id) = sync_channel(1);
        let thread = std::thread::spawn(move || {
            // SAFETY: the call moves only this thread to a new namespace.
            let status = unsafe { libc::unshare(libc::CLONE_NEWNET) };
            assert_eq!(status, 0, "unshare: {}: these tests need root", std::io::Error::last_os_error());
            sh("ip link set lo up");
            let netns = fs::metadata("/proc/thread-self/ns/net").expect("a namespace").st_ino();
            send_id.send(NetNs(u32::try_from(netns).expect("a namespace's number"))).expect("a waiting test");
            for job in received {
                job();
            }
        });
        let id = receive_id.recv().expect("a network namespace: these tests need root");
        Self { id, jobs: Some(jobs), thread: Some(thread) }
    }

    /// Runs `job` in the namespace and returns its result.
    pub(crate) fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (send_result, receive_result) = sync_channel(1);
        let jobs = self.jobs.as_ref().expect("a namespace that lives");
        jobs.send(Box::new(move || drop(send_result.send(job())))).expect("the namespace's thread");
        receive_result.recv().expect("the job failed: see above")
    }

    /// Waits until the segments that were sent have arrived, and the kernel's answers to them too.
    ///
    /// While ksoftirqd is runnable, Linux 6.1 delivers a packet only after its sender has gone on. Each CPU keeps their
    /// order, so each datagram follows one more answer.
    pub(crate) fn flush_loopback(&self) {
        let socket = self.run(|| UdpSocket::bind("127.0.0.1:0").expect("a socket"));
        socket.connect(socket.local_addr().expect("an address")).expect("a peer");
        let flush_each_cpu = move || {
            for _ in aya::util::online_cpus().expect("CPUs").into_iter().filter(|cpu| move_to_cpu(*cpu)) {
                for _ in 0..4 {
                    socket.send(&[0]).and_then(|_| socket.recv(&mut [0])).expect("a datagram");
                }
            }
        };
        std::thread::spawn(flush_each_cpu).join().expect("a flush");
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // If a job panicked, `run` has already failed the test.
            let _ = thread.join();
        }
    }
}

/// The probes and the events that they reported.
pub(crate) struct Trace {
    pub(crate) probes: Probes,
    netns: NetNs,
    /// Socket events of the test's namespace.
    pub(crate) events: Vec<SocketEvent>,
    /// Socket events of all other namespaces.
    pub(crate) events_elsewhere: Vec<SocketEvent>,
    pub(crate) dropped: Vec<DroppedSegment>,
    pub(crate) dials: Vec<DialEvent>,
    /// The markers of all namespaces that are past their budget.
    pub(crate) markers: Vec<ShedEvent>,
    /// Owners of cgroups on the whole machine.
    pub(crate) owners: Vec<CgroupOwner>,
}

impl Trace {
    pub(crate) fn of(namespace: &Namespace) -> Self {
        Self::with(namespace, &ProbeConfig::default())
    }

    /// Loads the probes. A hook that is not available fails the test.
    pub(crate) fn with(namespace: &Namespace, config: &ProbeConfig) -> Self {
        // Without a scope, the ring also gets the floods of other tests.
        let config =
            &ProbeConfig { sheds_on_backlog: config.sheds_on_backlog && !config.scope.is_empty(), ..config.clone() };
        let probes = Probes::load(config).unwrap_or_else(|error| panic!("{error}"));
        for hook in probes.hooks() {
            assert!(!matches!(hook.state, HookState::Absent { .. }), "{}: {:?}", hook.name, hook.state);
        }
        Self {
            probes,
            netns: namespace.id,
            events: Vec::new(),
            events_elsewhere: Vec::new(),
            dropped: Vec::new(),
            dials: Vec::new(),
            markers: Vec::new(),
            owners: Vec::new(),
        }
    }

    /// Reads events until they satisfy `is_enough`.
    pub(crate) async fn wait_for(&mut self, what: &str, is_enough: impl Fn(&[SocketEvent]) -> bool) {
        let mut scans = tokio::time::interval(SCAN_INTERVAL);
        scans.reset();
        let reading = async {
            while !is_enough(&self.events) {
                let mut batch = Vec::new();
                // Like the daemon, look for the closes that the kernel did not report.
                tokio::select! {
                    read = self.probes.read(&mut batch) => read.expect("the ring"),
                    _ = scans.tick() => self.probes.find_waiting_requests().expect("a scan"),
                }
                self.add(batch);
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, reading).await;
        if waited.is_err() {
            let counts = self.probes.read_counts();
            let closes = self.filter(|change| matches!(change, SocketChange::Closed(_))).len();
            let all = self.events.len();
            panic!("never saw {what}, but {all} events, {closes} of them closes; {counts:?}:{}", self.list());
        }
    }

    /// Reads events until enough connections have ended. `closed` is the number of socket closes to wait for, and
    /// `failed` is the number of failed connects.
    pub(crate) async fn wait_for_ends(&mut self, closed: usize, failed: usize) {
        let what = format!("{closed} closes and {failed} failed connects");
        self.wait_for(&what, |events| {
            let count = |wanted: fn(&SocketChange) -> bool| events.iter().filter(|e| wanted(&e.change)).count();
            count(|change| matches!(change, SocketChange::Closed(_))) >= closed
                && count(|change| matches!(change, SocketChange::ConnectFailed { .. })) >= failed
        })
        .await;
    }

    /// Detaches the probes and reads the remaining events from the ring buffer.
    pub(crate) fn detach(&mut self) {
        self.probes.detach();
        self.drain();
    }

    /// Checks once for each tracked socket whether it still exists, and reads the resulting events.
    pub(crate) fn scan_for_gone_sockets(&mut self) {
        for slice in 0.. {
            if self.probes.find_gone_sockets(slice).expect("a scan of the tracked sockets").is_none() {
                assert!(slice > 1, "the scan runs in several slices");
                break;
            }
        }
        self.drain();
    }

    /// Runs the daemon's scan for late closes and waiting requests, and reads the resulting events.
    pub(crate) fn scan_for_late_events(&mut self) {
        self.probes.find_waiting_requests().expect("a scan of the tracked sockets");
        self.drain();
    }

    /// Reads all available events.
    pub(crate) fn drain(&mut self) {
        let mut batch = Vec::new();
        self.probes.drain(&mut batch);
        self.add(batch);
    }

    /// Adds each event to the list for its kind and namespace. Ignores an event for which `Trace` has no list.
    pub(crate) fn add(&mut self, batch: Vec<KernelEvent>) {
        for event in batch {
            match event {
                KernelEvent::Socket(event) if event.socket.owner.netns == self.netns => self.events.push(event),
                KernelEvent::Socket(event) => self.events_elsewhere.push(event),
                KernelEvent::Dropped(dropped) if dropped.netns == self.netns => self.dropped.push(dropped),
                KernelEvent::Dial(dial) if dial.owner.netns == self.netns => self.dials.push(dial),
                KernelEvent::Shed(marker) => self.markers.push(marker),
                KernelEvent::CgroupOwner(owner) => self.owners.push(owner),
                _ => {}
            }
        }
    }

    pub(crate) fn filter(&self, wanted: impl Fn(&SocketChange) -> bool) -> Vec<&SocketEvent> {
        self.events.iter().filter(|event| wanted(&event.change)).collect()
    }

    pub(crate) fn connected(&self) -> Vec<&SocketEvent> {
        self.filter(|change| matches!(change, SocketChange::Connected { .. }))
    }

    pub(crate) fn accepted(&self) -> Vec<&SocketEvent> {
        self.filter(|change| matches!(change, SocketChange::Accepted { .. }))
    }

    /// Returns the `Connected` and the `Accepted` event of the only connection.
    pub(crate) fn only_connection(&self) -> (&SocketEvent, &SocketEvent) {
        match (self.connected().as_slice(), self.accepted().as_slice()) {
            ([client], [server]) => (client, server),
            _ => panic!("not exactly one connection:{}", self.list()),
        }
    }

    pub(crate) fn connect_errors(&self) -> Vec<ConnectError> {
        let error = |event: &SocketEvent| match event.change {
            SocketChange::ConnectFailed { error, .. } => Some(error),
            _ => None,
        };
        self.events.iter().filter_map(error).collect()
    }

    /// Returns the initial sequence number of the only failed connect.
    pub(crate) fn isn_of_failed_connect(&self) -> Option<u32> {
        let isn = |event: &SocketEvent| match event.change {
            SocketChange::ConnectFailed { client_isn, .. } => Some(client_isn),
            _ => None,
        };
        let mut all = self.events.iter().filter_map(isn);
        let only = all.next().expect("a failed connect");
        assert_eq!(all.next(), None, "more than one failed:{}", self.list());
        only
    }

    /// Returns the only close of a socket.
    pub(crate) fn close_of(&self, cookie: Cookie) -> Close {
        let closes = self.filter(|change| matches!(change, SocketChange::Closed(_)));
        let mut closes = closes.into_iter().filter(|event| event.socket.cookie == cookie);
        match (closes.next().map(|event| &event.change), closes.next()) {
            (Some(SocketChange::Closed(close)), None) => *close,
            _ => panic!("not exactly one close of {cookie:?}:{}", self.list()),
        }
    }

    /// Returns the first payloads of a socket in one direction.
    pub(crate) fn payloads(&self, cookie: Cookie, wanted: Direction) -> Vec<&Payload> {
        let of_socket = self.events.iter().filter(|event| event.socket.cookie == cookie);
        let payloads = of_socket.filter_map(|event| match &event.change {
            SocketChange::FirstBytes { direction, payload } if *direction == wanted => Some(payload),
            _ => None,
        });
        payloads.collect()
    }

    /// Returns the first events as text, for the message of a failed test.
    pub(crate) fn list(&self) -> String {
        let lines = self.events.iter().map(|event| {
            let SocketEvent { at: _, socket, change } = event;
            format!("\n  {} {} -> {} {change:?}", socket.cookie.0, socket.local, socket.remote)
        });
        lines.take(40).collect()
    }
}

/// Returns a namespace, and probes that trace only `127.8.<net>.0/24`. `max_sockets` sets the size of the probes'
/// socket maps. With a wider scope, the sockets of other tests would fill small maps.
pub(crate) fn isolated_trace(net: u8, max_sockets: u32) -> (Namespace, Trace) {
    let namespace = Namespace::new();
    let max_slots = if ProbeConfig::default().max_slots == 0 { 0 } else { max_sockets };
    let scope = vec![format!("127.8.{net}.0/24").parse().expect("a network")];
    let trace = Trace::with(&namespace, &ProbeConfig { max_sockets, max_slots, scope, ..ProbeConfig::default() });
    (namespace, trace)
}

/// Returns the initial sequence numbers of an opened connection, if the event has them.
pub(crate) fn handshake(event: &SocketEvent) -> Option<Handshake> {
    match event.change {
        SocketChange::Connected { handshake, .. } | SocketChange::Accepted { handshake } => handshake,
        _ => None,
    }
}

/// Returns the first two numbers of the running kernel's version.
pub(crate) fn kernel_version() -> (u32, u32) {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").expect("a release");
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse().ok());
    numbers.next().zip(numbers.next()).expect("two numbers")
}

/// Asserts that the argument `holds` is true if the running kernel is at least `version`, and false if it is older. The
/// test therefore also fails if a feature works on kernels before `version`.
pub(crate) fn assert_since(version: (u32, u32), holds: bool, what: &str) {
    let running = kernel_version();
    assert_eq!(holds, running >= version, "{what}: since {version:?}, this is {running:?}");
}

/// Asserts that emitted = decoded + malformed + lost, for every kind of event.
pub(crate) fn assert_conserved(counts: &EventCounts) {
    for kind in EventKind::ALL {
        let KindCount { emitted, decoded, malformed, lost } = counts.of(kind);
        assert_eq!(emitted, decoded + malformed + lost, "{}: {counts:?}", kind.name());
    }
}

/// Runs shell commands in this thread's namespace.
pub(crate) fn sh(script: &str) {
    let status = Command::new("sh").args(["-ec", script]).status().expect("sh");
    assert!(status.success(), "{script}: {status}");
}

/// Returns an address that never answers, because a firewall rule drops all packets to it.
pub(crate) fn black_hole() -> SocketAddr {
    sh("iptables -A INPUT -p tcp --dport 9 -j DROP");
    address("127.0.0.1:9")
}

/// Raises the limit of open files, which is 1024 in a login shell.
fn allow_files(count: u64) {
    let limit = libc::rlimit { rlim_cur: count, rlim_max: count };
    // SAFETY: the structure lives during the call.
    let status = unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    assert_eq!(status, 0, "setrlimit: {}", std::io::Error::last_os_error());
}

/// Pins this thread to a CPU. Returns `false` if its cgroup excludes that CPU.
pub(crate) fn move_to_cpu(cpu: u32) -> bool {
    // SAFETY: the set consists of integers, and lives during the calls.
    unsafe {
        let mut cpus: libc::cpu_set_t = std::mem::zeroed();
        libc::CPU_SET(cpu as usize, &mut cpus);
        libc::sched_setaffinity(0, size_of_val(&cpus), &raw const cpus) == 0
    }
}

pub(crate) fn tcp4() -> Socket {
    Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket")
}

/// Sets a socket option that socket2 does not support.
pub(crate) fn set_option(socket: &impl AsRawFd, level: i32, option: i32, value: i32) {
    let size = libc::socklen_t::try_from(size_of_val(&value)).expect("a size");
    // SAFETY: the value lives during the call and its size is right.
    let status = unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const value).cast(), size) };
    assert_eq!(status, 0, "setsockopt {option}: {}", std::io::Error::last_os_error());
}

pub(crate) fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}
