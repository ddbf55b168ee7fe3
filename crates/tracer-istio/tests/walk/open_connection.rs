//! Tests which changes leave an open connection behind.

use crate::mesh::{Mesh, call, http};
use tracer_istio::net::Ktime;
use tracer_istio::open_connection::OpenConnection;
use tracer_istio::predict::predict;
use tracer_istio::verdict::{Reason, Security};
use tracer_istio::walk::outcome::{Call, ClientBytes};

const AT: Ktime = Ktime(u64::MAX / 2);

/// Returns a STRICT mesh in which a Service with a cluster IP declares the port of an exporter with this name.
fn mesh(port_name: &'static str) -> Mesh {
    let mut mesh = Mesh::strict();
    mesh.pod("mon/prometheus-0", "10.0.0.1").pod("data/redis-0", "10.0.0.2").plain_pod("mon/job-0", "10.0.0.3");
    mesh.cluster_ip("data/metrics", "10.96.0.1", &[(port_name, 9121)], &["data/redis-0"]);
    mesh
}

fn scrape() -> Call {
    call("mon/prometheus-0", "10.0.0.2:9121", http("10.0.0.2:9121"))
}

#[test]
fn leaves_a_connection_on_the_wildcard_listener() {
    let mut mesh = mesh("http-metrics");
    let open = OpenConnection::open(&mesh.index, &scrape(), AT).expect("a connection on the shared chain");
    assert!(!open.is_left_behind(&mesh.index, AT));
    assert_eq!(OpenConnection::opened_earlier(&mesh.index, &scrape(), AT), None);
    mesh.headless("data/peers", &[("tcp-metrics", 9121)], &["data/redis-0"]);
    assert!(open.is_left_behind(&mesh.index, AT));
    assert_eq!(predict(&mesh.index, &scrape(), AT).security, Security::MutualTls);
    assert_eq!(predict(&mesh.index, open.requests(), AT).reason, Some(Reason::PlaintextToStrict));
    assert_eq!(OpenConnection::opened_earlier(&mesh.index, &scrape(), AT), Some(open));
}

#[test]
fn drains_a_connection_whose_listener_is_removed() {
    let mut mesh = mesh("http-metrics");
    let open = OpenConnection::open(&mesh.index, &scrape(), AT).expect("a connection on the shared chain");
    mesh.headless("data/peers", &[("tcp-metrics", 9121)], &["data/redis-0"]);
    mesh.cluster_ip("data/metrics", "10.96.0.1", &[("tcp-metrics", 9121)], &["data/redis-0"]);
    assert!(!open.is_left_behind(&mesh.index, AT));
    assert_eq!(predict(&mesh.index, open.requests(), AT).security, Security::MutualTls);
}

#[test]
fn leaves_no_connection_behind_that_closes_with_its_upstream() {
    let by_tcp_proxy = mesh("metrics");
    assert_eq!(OpenConnection::open(&by_tcp_proxy.index, &scrape(), AT), None);
    let mesh = mesh("http-metrics");
    let not_http = Call { sends: ClientBytes::Other, ..scrape() };
    let without_sidecar = call("mon/job-0", "10.0.0.2:9121", http("10.0.0.2:9121"));
    for call in [not_http, without_sidecar] {
        assert_eq!(OpenConnection::open(&mesh.index, &call, AT), None, "{call:?}");
    }
    let unseen = Call { sends: ClientBytes::Unknown, ..scrape() };
    assert!(OpenConnection::open(&mesh.index, &unseen, AT).is_some(), "unknown bytes may be HTTP");
}
