//! The addresses for which objects declare HTTP.

use tracer_istio::mesh::index::Index;
use tracer_istio::net::{Endpoint, Ktime};

const OBJECTS: &str = "
apiVersion: v1
kind: Node
metadata: {name: n1}
status: {addresses: [{type: InternalIP, address: 192.168.0.1}]}
---
apiVersion: v1
kind: Service
metadata: {namespace: shop, name: web}
spec:
  type: NodePort
  clusterIP: 10.96.0.5
  ports: [{name: http, port: 80, nodePort: 30080}, {name: tcp, port: 81, nodePort: 30081}, {name: other, port: 82}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {namespace: shop, name: partner}
spec:
  hosts: [partner.example]
  addresses: [203.0.113.9]
  ports: [{name: a, number: 80, protocol: GRPC}, {name: b, number: 81, protocol: TCP}]
";

#[test]
fn http_is_declared_for_cluster_ips_node_ports_and_addresses_of_entries() {
    let mut index = Index::new();
    for delta in crate::read(OBJECTS).expect("readable facts").deltas {
        index.apply(Ktime(1), &delta);
    }
    for (ip, port, is_http) in [
        ("10.96.0.5", 80, true),
        ("10.96.0.5", 81, false),
        ("10.96.0.5", 82, false),
        ("192.168.0.1", 30080, true),
        ("192.168.0.1", 30081, false),
        ("203.0.113.9", 80, true),
        ("203.0.113.9", 81, false),
        ("203.0.113.9", 30080, false),
    ] {
        assert_eq!(index.declares_http(Endpoint::new(ip.parse().expect("an address"), port)), is_http, "{ip}:{port}");
    }
}
