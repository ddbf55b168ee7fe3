//! A full conntrack table. The table's size applies to the whole machine, so this test runs only in a virtual machine:
//! `cargo xtask vm --kernel 6.1 -- --ignored conntrack`.

use std::fs;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use tracer_engine::socket::KernelEvent;
use tracer_probes::ConntrackWatch;

use crate::harness::{Namespace, Trace, black_hole, sh};

const TABLE_SIZE: &str = "/proc/sys/net/netfilter/nf_conntrack_max";
/// Each network namespace may have this many entries. That is enough for the tests that run at the same time.
const SIZE: u64 = 200;
const PATIENCE: Duration = Duration::from_millis(500);

/// Returns the events of the segments that were dropped in the test's namespace since the last call.
fn take_drops(trace: &mut Trace) -> Vec<KernelEvent> {
    trace.drain();
    assert!(trace.dropped.iter().any(|dropped| dropped.reason == "NETFILTER_DROP"), "{:?}", trace.dropped);
    trace.dropped.drain(..).map(KernelEvent::Dropped).collect()
}

#[tokio::test]
#[ignore = "full: changes nf_conntrack_max, so it needs a virtual machine"]
async fn distinguishes_a_full_table_from_a_firewall() {
    let is_guest = std::os::unix::process::parent_id() == 1 && Path::new("/plan.json").exists();
    assert!(is_guest, "this test changes a setting of the whole machine; run it with `cargo xtask vm`");
    let node = Namespace::new();
    let mut trace = Trace::of(&node);
    let thread = node.run(|| {
        // The kernel tracks connections only in a namespace with a rule that needs them.
        sh("iptables -A INPUT -m conntrack --ctstate INVALID -j DROP");
        fs::read_link("/proc/thread-self").expect("the thread's folder")
    });
    // As in the DaemonSet, the reader is in another network namespace than the table.
    let mut watch = ConntrackWatch::new(Path::new("/proc").join(thread).join("net/stat/nf_conntrack"));

    node.run(|| TcpStream::connect_timeout(&black_hole(), PATIENCE).expect_err("a firewall"));
    assert_eq!(watch.check_after_drop(&take_drops(&mut trace)), None);

    let original = fs::read_to_string(TABLE_SIZE).expect("the table's size");
    fs::write(TABLE_SIZE, SIZE.to_string()).expect("a smaller table");
    let open = node.run(|| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a listener");
        let to = listener.local_addr().expect("an address");
        let connect = |_| Some((TcpStream::connect_timeout(&to, PATIENCE).ok()?, listener.accept().ok()?));
        (0..=SIZE).map_while(connect).collect::<Vec<_>>()
    });
    let full = watch.check_after_drop(&take_drops(&mut trace));
    fs::write(TABLE_SIZE, original).expect("the original size");
    assert_eq!(full.map(|(_, _, size)| size), Some(SIZE), "after {} connections", open.len());
    assert_eq!(watch.check(), None, "each drop is reported once");
}
