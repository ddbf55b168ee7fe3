//! A test with more sockets than a machine usually has. It is a separate program, because the probes of most other
//! kernel tests trace the whole machine. If this test ran in parallel with them, its sockets would fill the maps of
//! those probes.

#[expect(dead_code, reason = "this is the kernel tests' harness, and one test needs little of it")]
#[path = "kernel/harness.rs"]
mod harness;

use std::collections::HashSet;
use std::net::{TcpListener, TcpStream};
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use harness::{Namespace, Trace, assert_conserved};
use tracer_engine::socket::SocketChange;
use tracer_probes::ProbeConfig;

#[tokio::test]
#[ignore = "full: 5 s, and 100,000 sockets of this machine"]
async fn reports_all_connections_with_more_sockets_than_fit_into_the_maps() {
    const THREADS: usize = 8;
    const EACH: usize = 6_250;
    const PAIRS: usize = THREADS * EACH;
    // The kernel does not report the close of some client sockets (trap 20 in `docs/kernel.md`). The probes are not the
    // cause: perf does not see these closes either.
    const UNREPORTED_CLOSES: usize = 4;
    const MAX_SOCKETS: u32 = 32_768;
    const EXTRA_TIME: Duration = Duration::from_secs(1);
    let namespace = Namespace::new();
    // The probes' array holds `MAX_SOCKETS` sockets, and their overflow map as many of one network namespace.
    const CAPACITY: usize = 2 * MAX_SOCKETS as usize;
    let config =
        ProbeConfig { ring_bytes: 64 << 20, pod_budget: None, max_sockets: MAX_SOCKETS, ..ProbeConfig::default() };
    let mut trace = Trace::with(&namespace, &config);
    namespace.run(|| {
        let all_open = Barrier::new(THREADS);
        let hold_connections = || {
            // The test needs more sockets than the limit of open files allows. That limit applies to each descriptor
            // table separately, so each thread gets a table of its own.
            // SAFETY: the call concerns only this thread.
            let status = unsafe { libc::unshare(libc::CLONE_FILES) };
            assert_eq!(status, 0, "unshare: {}", std::io::Error::last_os_error());
            let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
            let to = listener.local_addr().expect("an address");
            let pair = |_| (TcpStream::connect(to).expect("a connection"), listener.accept().expect("a connection"));
            let pairs: Vec<_> = (0..EACH).map(pair).collect();
            all_open.wait();
            drop(pairs);
        };
        thread::scope(|threads| (0..THREADS).for_each(|_| drop(threads.spawn(hold_connections))));
    });
    trace.wait_for_ends(2 * PAIRS - UNREPORTED_CLOSES, 0).await;
    // Usually all closes arrive. If some do not, the assertions below check that only client sockets lack a close
    // event.
    let _ = tokio::time::timeout(EXTRA_TIME, trace.wait_for_ends(2 * PAIRS, 0)).await;
    // The probes report a socket as gone only after two scans have not found it.
    trace.scan_for_gone_sockets();
    trace.scan_for_gone_sockets();
    trace.detach();
    assert_eq!((trace.connected().len(), trace.accepted().len()), (PAIRS, PAIRS));
    let counts = trace.probes.read_counts().expect("counts");
    assert_conserved(&counts);
    assert_eq!(counts.missed, 0, "the kernel skipped runs of the probes");
    let closed = trace.filter(|change| matches!(change, SocketChange::Closed(_)));
    let closed: HashSet<_> = closed.into_iter().map(|event| event.socket.cookie).collect();
    let gone = trace.filter(|change| *change == SocketChange::Gone);
    assert!(
        gone.iter().all(|event| !closed.contains(&event.socket.cookie)),
        "a socket with a close event was also reported as gone: {gone:?}"
    );
    let unreported: Vec<_> =
        trace.accepted().into_iter().filter(|event| !closed.contains(&event.socket.cookie)).collect();
    assert!(unreported.is_empty(), "only clients may lack a close event: {unreported:?}");
    assert_eq!(counts.lost(), 0, "{counts:?}");
    assert!(counts.untracked >= (2 * PAIRS - CAPACITY) as u64, "{counts:?}");
}
