//! Tests how the probes load if the kernel or the process lacks something, or if the kernel refuses a system call.
//!
//! A test with `trap_12` in its name checks trap 12 of `docs/kernel.md#traps`.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::mpsc::{TryRecvError, sync_channel};

use tracer_engine::socket::SocketChange;
use tracer_lab::refusal::{BpfCommand, BpfRefusal};
use tracer_probes::{HookState, ProbeConfig, ProbeError, Probes};

use crate::harness::{Namespace, Trace, kernel_version, sh};

/// Removes all capabilities of this thread.
fn drop_capabilities() {
    /// The first argument of capset(2).
    #[repr(C)]
    struct CapabilityHeader {
        version: u32,
        pid: i32,
    }
    let mut header = CapabilityHeader { version: 0x2008_0522, pid: 0 };
    let none = [[0_u32; 3]; 2];
    // SAFETY: the structures of capset(2), alive during the call.
    let status = unsafe { libc::syscall(libc::SYS_capset, &raw mut header, none.as_ptr()) };
    assert_eq!(status, 0, "capset: {}", std::io::Error::last_os_error());
}

#[test]
fn trap_12_the_error_names_a_missing_capability() {
    let loading = std::thread::spawn(|| {
        drop_capabilities();
        Probes::load(&ProbeConfig::default())
    });
    let error = loading.join().expect("a result").expect_err("no capability");
    assert!(matches!(error, ProbeError::MissingCapability("BPF")), "{error}");
}

/// While only some hooks were attached, the probes adopted each socket that sent a request, and missed the answer.
#[tokio::test]
async fn trap_27_all_hooks_begin_at_the_same_moment() {
    let namespace = Namespace::new();
    let (keep_calling, stop) = sync_channel::<()>(0);
    let call_until_stopped = move || {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let call = || {
            let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
            let (mut server, _) = listener.accept().expect("a connection");
            client.write_all(b"ping").and_then(|()| server.read_exact(&mut [0; 4])).expect("a request");
            server.write_all(b"pong").and_then(|()| client.read_exact(&mut [0; 4])).expect("an answer");
        };
        while stop.try_recv() == Err(TryRecvError::Empty) {
            call();
        }
        call();
    };
    let calling = namespace.run(|| std::thread::spawn(call_until_stopped));
    let mut trace = Trace::of(&namespace);
    drop(keep_calling);
    calling.join().expect("every call works");
    trace.drain();
    let adopted = trace.filter(|change| matches!(change, SocketChange::Found(_))).len();
    assert!(adopted <= 2, "only the two sockets of one call can be older than the probes, but {adopted} were");
    assert!(!trace.connected().is_empty(), "the last call is newer than the probes");
}

/// The only required hook.
const REQUIRED_HOOK: &str = "inet_sock_set_state";

/// The first kernel version on which each hook can be attached and is useful. Most of the programs call
/// `bpf_get_socket_cookie`. Tracing programs can use this helper only on Linux 5.12 and later.
const FIRST_KERNELS: [(&str, (u32, u32)); 14] = [
    ("tcp_retransmit_skb", (5, 12)),
    ("inet_sk_error_report", (5, 14)),
    ("cgroup_skb/egress", (5, 13)),
    ("cgroup_skb/ingress", (5, 13)),
    (REQUIRED_HOOK, (5, 12)),
    ("kfree_skb", (5, 17)),
    ("iter/task_file", (5, 12)),
    ("gone_sockets", (5, 13)),
    ("waiting_requests", (5, 13)),
    ("dns/ingress", (5, 8)),
    ("dns/egress", (5, 8)),
    ("cgroup/connect4", (5, 12)),
    ("cgroup/connect6", (5, 12)),
    ("failed_dials", (5, 13)),
];

#[tokio::test]
async fn attaches_each_hook_from_its_first_kernel_on() {
    let probes = match Probes::load(&ProbeConfig::default()) {
        Ok(probes) => probes,
        // The required hook needs Linux 5.12.
        Err(error) => return assert!(kernel_version() < (5, 12), "{error}"),
    };
    let names: Vec<&str> = probes.hooks().iter().map(|hook| hook.name).collect();
    assert_eq!(names, FIRST_KERNELS.map(|(name, _)| name), "FIRST_KERNELS does not list the same hooks");
    for (hook, (name, since)) in probes.hooks().iter().zip(FIRST_KERNELS) {
        match &hook.state {
            // This hook needs the drop reasons of Linux 5.17, but some distributions have backported them to 5.15.
            HookState::Attached if name == "kfree_skb" => {}
            HookState::Attached => assert!(kernel_version() >= since, "{name} also works before {since:?}"),
            HookState::Absent { why } => assert!(kernel_version() < since && !why.is_empty(), "{name}: {why}"),
            HookState::Off => panic!("{name} is off"),
        }
    }
}

/// A verifier gives up after a million instructions, and that of another kernel may need several times as many as this one.
#[tokio::test]
async fn each_program_stays_far_below_the_verifiers_limit() {
    let _probes = Probes::load(&ProbeConfig::default()).unwrap_or_else(|error| panic!("{error}"));
    let read_count = |file: std::fs::DirEntry| {
        let info = std::fs::read_to_string(file.path()).ok()?;
        info.lines().find_map(|line| line.strip_prefix("verified_insns:")?.trim().parse::<u32>().ok())
    };
    let counts: Vec<_> =
        std::fs::read_dir("/proc/self/fdinfo").expect("descriptors").flatten().filter_map(read_count).collect();
    match counts.iter().max() {
        Some(&count) => assert!(count < 400_000, "the verifier needs {counts:?} instructions"),
        None => assert!(kernel_version() < (6, 1), "the kernel shows no count"),
    }
}

/// `cargo xtask vm --kernel 5.10` selects this test by its name, and runs it on a kernel that is too old for the
/// probes. On newer kernels, the test checks that the probes load.
#[tokio::test]
async fn a_kernel_below_5_12_is_refused_with_the_verifiers_reason() {
    match Probes::load(&ProbeConfig::default()) {
        Ok(_) => assert!(kernel_version() >= (5, 12)),
        Err(ProbeError::RequiredHook { hook, why, .. }) => {
            assert!(kernel_version() < (5, 12), "{hook}: {why}");
            assert_eq!(hook, REQUIRED_HOOK);
            assert!(why.contains("verifier: "), "{why}");
            assert!(why.contains("unknown func bpf_get_socket_cookie"), "{why}");
        }
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn without_cgroup2_only_the_first_bytes_are_missing() {
    let namespace = Namespace::new();
    let config = ProbeConfig { cgroup2: Some(PathBuf::from("/proc")), ..ProbeConfig::default() };
    let probes = Probes::load(&config).unwrap_or_else(|error| panic!("{error}"));
    for hook in probes.hooks() {
        match (&hook.state, hook.name.ends_with("gress") || hook.name.starts_with("cgroup/")) {
            (HookState::Attached, false) => {}
            (HookState::Absent { why }, true) => assert!(why.starts_with("/proc is not a cgroup2"), "{why}"),
            other => panic!("{}: {other:?}", hook.name),
        }
    }
    drop((probes, namespace));
}

#[tokio::test]
async fn rejects_an_invalid_ring_size() {
    for bytes in [0, 100, 5000, 1 << 31] {
        let error = Probes::load(&ProbeConfig { ring_bytes: bytes, ..ProbeConfig::default() }).expect_err("no ring");
        assert!(matches!(error, ProbeError::RingSize(refused) if refused == bytes), "{error}");
    }
}

#[tokio::test]
async fn this_kernel_has_all_fields_and_skips_no_probe() {
    let namespace = Namespace::new();
    let mut trace = Trace::of(&namespace);
    assert_eq!(trace.probes.missing_fields(), []);
    trace.probes.read_counts().expect("counts");
    assert!(trace.probes.hooks().iter().all(|hook| hook.missed == 0));
}

/// A mounted tracefs. Dropping this unmounts it.
struct TracefsMount(tempfile::TempDir);

impl TracefsMount {
    fn mount() -> Self {
        let place = tempfile::tempdir().expect("a folder");
        sh(&format!("mount -t tracefs tracefs {}", place.path().display()));
        Self(place)
    }
}

impl Drop for TracefsMount {
    fn drop(&mut self) {
        sh(&format!("umount {}", self.0.path().display()));
    }
}

/// Parses the drop reasons in the `format` file of a tracepoint, such as `{ 12, "NETFILTER_DROP" }`.
fn parse_symbols(format: &str) -> Vec<(u32, String)> {
    let symbolic = format.split("__print_symbolic(REC->reason,").nth(1).expect("the kernel's own table");
    let pair = |entry: &str| {
        let (number, name) = entry.split_once('}')?.0.split_once(',')?;
        Some((number.trim().parse().ok()?, name.trim().trim_matches('"').to_owned()))
    };
    symbolic.split('{').filter_map(pair).collect()
}

#[tokio::test]
async fn trap_04_drop_reasons_have_the_same_names_as_in_tracefs() {
    let namespace = Namespace::new();
    let trace = Trace::of(&namespace);
    let tracefs = TracefsMount::mount();
    let format = std::fs::read_to_string(tracefs.0.path().join("events/skb/kfree_skb/format")).expect("the format");
    let symbols = parse_symbols(&format);
    assert!(symbols.len() > 10, "{format}");
    for (number, name) in symbols {
        assert_eq!(*trace.probes.reasons().name(number), *name);
    }
}

const ERRNOS: [(i32, &str); 3] = [(libc::EPERM, "EPERM"), (libc::EACCES, "EACCES"), (libc::EINVAL, "EINVAL")];

/// Pairs of hook name and program name, for the hooks where the two differ. The kernel keeps only the first 15
/// characters of a program's name.
const PROGRAM_NAMES: [(&str, &str); 7] = [
    ("cgroup/connect4", "dial4"),
    ("cgroup/connect6", "dial6"),
    ("dns/ingress", "dns_received"),
    ("dns/egress", "dns_sent"),
    ("cgroup_skb/egress", "first_bytes_sen"),
    ("cgroup_skb/ingress", "first_bytes_rec"),
    ("iter/task_file", "open_sockets"),
];

fn program_name(hook: &'static str) -> &'static str {
    let named = PROGRAM_NAMES.iter().find(|(name, _)| *name == hook);
    named.map_or(&hook[..hook.len().min(15)], |(_, program)| program)
}

/// Loads the probes while the kernel refuses the bpf(2) calls that `refusal` describes. Returns the name and the state
/// of every hook.
fn load_with(refusal: BpfRefusal) -> Result<Vec<(&'static str, HookState)>, ProbeError> {
    refusal.during(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let _entered = runtime.enter();
        let probes = Probes::load(&ProbeConfig::default())?;
        Ok(probes.hooks().iter().map(|hook| (hook.name, hook.state.clone())).collect())
    })
}

#[test]
fn a_hook_refused_with_eperm_does_not_affect_the_others() {
    refuse_each_hook(ERRNOS[0]);
}

#[test]
fn a_hook_refused_with_eacces_does_not_affect_the_others() {
    refuse_each_hook(ERRNOS[1]);
}

#[test]
fn a_hook_refused_with_einval_does_not_affect_the_others() {
    refuse_each_hook(ERRNOS[2]);
}

/// Each errno has its own test, because a virtual machine that is silent for long counts as hung.
fn refuse_each_hook((errno, name): (i32, &str)) {
    // No program has this name, so nothing is refused.
    let attached: Vec<&str> =
        load_with(BpfRefusal { command: BpfCommand::LoadProgram("no such program"), errno: libc::EPERM })
            .expect("the probes")
            .into_iter()
            .filter_map(|(name, state)| (state == HookState::Attached).then_some(name))
            .collect();
    for (hook, _) in FIRST_KERNELS.iter().filter(|(hook, _)| attached.contains(hook) && *hook != REQUIRED_HOOK) {
        let hooks = load_with(BpfRefusal { command: BpfCommand::LoadProgram(program_name(hook)), errno })
            .unwrap_or_else(|error| panic!("{hook} refused with {name}: {error}"));
        for (other, state) in hooks.iter().filter(|(other, _)| attached.contains(other)) {
            match state {
                HookState::Absent { why } if other == hook => {
                    assert!(why.starts_with(name) && !why.contains('\n'), "{hook}: {why}");
                }
                state => assert!(other != hook && *state == HookState::Attached, "{hook}: {other}: {state:?}"),
            }
        }
    }
}

#[test]
fn the_error_names_the_required_hook_and_the_errno() {
    for (errno, name) in ERRNOS {
        let refused = load_with(BpfRefusal { command: BpfCommand::LoadProgram(program_name(REQUIRED_HOOK)), errno });
        let error = refused.expect_err("the required hook is refused").to_string();
        assert!(error.starts_with(&format!("cannot attach the required hook {REQUIRED_HOOK}: {name}")), "{error}");
        // For EPERM, the error ends with a list of this thread's restrictions. The only restriction here is the seccomp
        // filter that this test installs to make the call fail.
        let names_filter = error.ends_with("(a seccomp filter)");
        assert_eq!(names_filter, errno == libc::EPERM, "{error}");
    }
}

#[test]
fn a_hook_that_loads_but_cannot_be_attached_is_unavailable() {
    let hooks = load_with(BpfRefusal { command: BpfCommand::CreateLink, errno: libc::EPERM }).expect("the probes");
    let off = hooks.iter().filter(|(_, state)| matches!(state, HookState::Absent { why } if why.starts_with("EPERM")));
    let off: Vec<&str> = off.map(|(name, _)| *name).collect();
    assert!(off.contains(&"cgroup_skb/egress") && off.contains(&"iter/task_file"), "{hooks:?}");
    // The required hook is a tracepoint. Tracepoints are attached by a bpf(2) command other than `CreateLink`, so the
    // refusal does not affect them.
    assert!(hooks.contains(&(REQUIRED_HOOK, HookState::Attached)), "{hooks:?}");
}
