//! Generates the objects of a large cluster, up to 100,000 pods with sidecars. The same parameters always give the same
//! objects.

use serde_json::{Value, json};

/// The size of a generated cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SyntheticCluster {
    pub pods: u32,
    /// The number of Services. Each has an `EndpointSlice`. The pods are distributed evenly among the Services.
    pub services: u32,
    /// How many of the `services` are headless. Their pods belong to a `StatefulSet`, all others to a Deployment.
    pub headless: u32,
    pub nodes: u32,
    pub namespaces: u32,
}

const CREATED: &str = "2026-08-01T00:00:00Z";

impl SyntheticCluster {
    /// Returns all objects of the cluster.
    pub fn objects(self) -> impl Iterator<Item = Value> {
        let namespaces = (0..self.namespaces).map(namespace);
        let nodes = (0..self.nodes).map(node);
        let services = (0..self.services).flat_map(move |number| [self.service(number), self.slice(number)]);
        let addresses = (self.headless..self.services).map(move |number| self.cluster_ip_object(number));
        let policies = (0..self.namespaces).flat_map(policies);
        namespaces
            .chain(nodes)
            .chain(policies)
            .chain(services)
            .chain(addresses)
            .chain((0..self.pods).map(move |number| self.pod(number)))
    }

    /// Returns the pod with this number. The pod belongs to the Service with the number `number % services`.
    pub fn pod(self, number: u32) -> Value {
        let service = number % self.services;
        let (namespace, app) = (self.namespace_of(service), app_name(service));
        let ordinal = number / self.services;
        let name = self.pod_name(number);
        let mut labels = json!({
            "app": app, "app.kubernetes.io/part-of": "shop", "security.istio.io/tlsMode": "istio",
            "service.istio.io/canonical-name": app, "service.istio.io/canonical-revision": "v1", "version": "v1",
        });
        let owner = if service < self.headless {
            labels["statefulset.kubernetes.io/pod-name"] = json!(name);
            labels["apps.kubernetes.io/pod-index"] = json!(ordinal.to_string());
            labels["controller-revision-hash"] = json!(format!("{app}-{}", hash_letters(service)));
            json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": app, "uid": object_uid(8, service), "controller": true })
        } else {
            labels["pod-template-hash"] = json!(hash_letters(service));
            let name = format!("{app}-{}", hash_letters(service));
            json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": name, "uid": object_uid(8, service), "controller": true })
        };
        let ip = self.pod_ip(number);
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {
                "name": name, "namespace": namespace, "uid": object_uid(1, number), "creationTimestamp": CREATED, "labels": labels,
                "annotations": {
                    "prometheus.io/path": "/stats/prometheus", "prometheus.io/port": "15020", "prometheus.io/scrape": "true",
                    "sidecar.istio.io/status": SIDECAR_STATUS,
                },
                "ownerReferences": [owner],
                "managedFields": managed_fields(),
            },
            "spec": {
                "nodeName": node_name(self.node_of(number)), "serviceAccountName": app,
                "initContainers": [{ "name": "istio-init", "image": PROXY_IMAGE, "args": ISTIO_INIT_ARGS }],
                "containers": [
                    {
                        "name": "app", "image": format!("registry.example/{app}:1.2.3"),
                        "env": [{ "name": "LOG_LEVEL", "value": "info" }],
                        "ports": [{ "name": "http", "containerPort": 8080, "protocol": "TCP" }],
                    },
                    {
                        "name": "istio-proxy", "image": PROXY_IMAGE, "args": ["proxy", "sidecar"],
                        "ports": [{ "name": "http-envoy-prom", "containerPort": 15090, "protocol": "TCP" }],
                    },
                ],
            },
            "status": {
                "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }], "hostIP": node_ip(self.node_of(number)),
                "startTime": CREATED,
                "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": CREATED }],
            },
        })
    }

    pub fn service(self, number: u32) -> Value {
        let app = app_name(number);
        let spec = if number < self.headless {
            json!({ "clusterIP": "None", "clusterIPs": ["None"], "type": "ClusterIP", "selector": { "app": app }, "ports": service_ports() })
        } else {
            let ip = cluster_ip(number);
            json!({ "clusterIP": ip, "clusterIPs": [ip], "type": "ClusterIP", "selector": { "app": app }, "ports": service_ports() })
        };
        json!({
            "apiVersion": "v1", "kind": "Service",
            "metadata": {
                "name": app, "namespace": self.namespace_of(number), "uid": object_uid(2, number), "creationTimestamp": CREATED,
                "labels": { "app": app },
            },
            "spec": spec, "status": { "loadBalancer": {} },
        })
    }

    /// Returns the `IPAddress` object that reserves the cluster IP of a Service. If these objects were missing, the API
    /// server would create them itself, in a check that runs every three minutes. In a large cluster, this work would
    /// keep the API server busy.
    fn cluster_ip_object(self, service: u32) -> Value {
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
            "metadata": {
                "name": cluster_ip(service), "uid": object_uid(9, service), "creationTimestamp": CREATED,
                "labels": {
                    "ipaddress.kubernetes.io/ip-family": "IPv4", "ipaddress.kubernetes.io/managed-by": "ipallocator.k8s.io",
                },
            },
            "spec": { "parentRef": { "resource": "services", "namespace": self.namespace_of(service), "name": app_name(service) } },
        })
    }

    /// Returns the `EndpointSlice` of a Service.
    pub fn slice(self, number: u32) -> Value {
        let (app, namespace) = (app_name(number), self.namespace_of(number));
        let endpoints: Vec<Value> = (number..self.pods)
            .step_by(self.services as usize)
            .map(|pod| {
                json!({
                    "addresses": [self.pod_ip(pod)], "conditions": { "ready": true, "serving": true, "terminating": false },
                    "nodeName": node_name(self.node_of(pod)),
                    "targetRef": { "kind": "Pod", "namespace": namespace, "name": self.pod_name(pod), "uid": object_uid(1, pod) },
                })
            })
            .collect();
        json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
            "metadata": {
                "name": format!("{app}-{}", &hash_letters(number)[..5]), "namespace": namespace, "uid": object_uid(3, number),
                "creationTimestamp": CREATED,
                "labels": {
                    "app": app, "endpointslice.kubernetes.io/managed-by": "endpointslice-controller.k8s.io",
                    "kubernetes.io/service-name": app,
                },
            },
            "addressType": "IPv4", "endpoints": endpoints,
            "ports": [
                { "name": "http", "port": 8080, "protocol": "TCP" }, { "name": "tcp-peer", "port": 9300, "protocol": "TCP" },
            ],
        })
    }

    fn pod_name(self, number: u32) -> String {
        let (service, ordinal) = (number % self.services, number / self.services);
        if service < self.headless {
            format!("{}-{ordinal}", app_name(service))
        } else {
            format!("{}-{}-{}", app_name(service), hash_letters(service), &hash_letters(number)[..5])
        }
    }

    fn namespace_of(self, service: u32) -> String {
        format!("team-{}", service % self.namespaces)
    }

    fn node_of(self, pod: u32) -> u32 {
        pod % self.nodes
    }

    /// Returns a pod's address, from the range of its node.
    fn pod_ip(self, pod: u32) -> String {
        let (node, number) = (self.node_of(pod), pod / self.nodes);
        format!("10.{}.{}.{}", 64 + (node >> 8) + (number >> 8) * 4, node & 255, number & 255)
    }
}

fn namespace(number: u32) -> Value {
    let name = format!("team-{number}");
    json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": {
            "name": name, "uid": object_uid(4, number), "creationTimestamp": CREATED,
            "labels": { "istio-injection": "enabled", "kubernetes.io/metadata.name": name },
        },
        "spec": { "finalizers": ["kubernetes"] }, "status": { "phase": "Active" },
    })
}

fn node(number: u32) -> Value {
    let range = format!("10.{}.{}.0/24", 64 + (number >> 8), number & 255);
    json!({
        "apiVersion": "v1", "kind": "Node",
        "metadata": { "name": node_name(number), "uid": object_uid(5, number), "creationTimestamp": CREATED },
        "spec": { "podCIDR": range, "podCIDRs": [range] },
        "status": { "addresses": [{ "type": "InternalIP", "address": node_ip(number) }] },
    })
}

/// Returns the Istio objects of a namespace: a PeerAuthentication, five DestinationRules and a VirtualService.
fn policies(number: u32) -> Vec<Value> {
    let namespace = format!("team-{number}");
    let metadata = |kind: u32, name: &str| json!({ "name": name, "namespace": namespace, "uid": object_uid(6 + kind, number), "creationTimestamp": CREATED });
    let mut policies = vec![json!({
        "apiVersion": "security.istio.io/v1", "kind": "PeerAuthentication",
        "metadata": metadata(0, "default"), "spec": { "mtls": { "mode": "STRICT" } },
    })];
    // The factor 200 below is chosen for the largest generated cluster, which has 200 namespaces. In that cluster,
    // namespace 3 contains the Services 3, 203, 403 and so on. So each rule is for a different Service of this
    // namespace.
    for rule in 0..5 {
        let host = format!("{}.{namespace}.svc.cluster.local", app_name(number + rule * 200));
        policies.push(json!({
            "apiVersion": "networking.istio.io/v1", "kind": "DestinationRule",
            "metadata": metadata(10 + rule, &format!("rule-{rule}")),
            "spec": { "host": host, "trafficPolicy": { "tls": { "mode": "ISTIO_MUTUAL" } } },
        }));
    }
    let host = format!("{}.{namespace}.svc.cluster.local", app_name(number));
    policies.push(json!({
        "apiVersion": "networking.istio.io/v1", "kind": "VirtualService", "metadata": metadata(20, "route"),
        "spec": { "hosts": [host], "http": [{ "route": [{ "destination": { "host": host } }] }] },
    }));
    policies
}

/// Returns the cluster IP of a Service. The first 256 addresses of the range stay free, because the lab's API server
/// uses one of them itself.
fn cluster_ip(service: u32) -> String {
    let number = service + 256;
    format!("10.96.{}.{}", number >> 8 & 255, number & 255)
}

fn service_ports() -> Value {
    json!([
        { "name": "http", "port": 80, "targetPort": "http", "protocol": "TCP" },
        { "name": "tcp-peer", "port": 9300, "targetPort": 9300, "protocol": "TCP" },
    ])
}

fn app_name(service: u32) -> String {
    format!("service-{service}")
}

fn node_name(number: u32) -> String {
    format!("node-{number}")
}

fn node_ip(number: u32) -> String {
    format!("172.16.{}.{}", number >> 8, number & 255)
}

/// Returns ten letters that look like the hash of a pod template.
fn hash_letters(number: u32) -> String {
    const LETTERS: &[u8; 16] = b"bcdfghjklmnpqrst";
    let mixed = u64::from(number).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (0..10).map(|at| char::from(LETTERS[(mixed >> (at * 4 + 8) & 15) as usize])).collect()
}

fn object_uid(kind: u32, number: u32) -> String {
    let mixed = u64::from(number).wrapping_add(u64::from(kind) << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    format!("{:08x}-{:04x}-4{:03x}-8{:03x}-{:012x}", mixed >> 32, mixed >> 16 & 0xffff, mixed & 0xfff, kind, number)
}

const PROXY_IMAGE: &str = "registry.example/istio/proxyv2:1.30.3";
const SIDECAR_STATUS: &str = r#"{"initContainers":["istio-init"],"containers":["istio-proxy"],"volumes":["workload-socket","istio-envoy","istio-data"],"imagePullSecrets":null,"revision":"default"}"#;
const ISTIO_INIT_ARGS: [&str; 17] = [
    "istio-iptables",
    "-p",
    "15001",
    "-z",
    "15006",
    "-u",
    "1337",
    "-m",
    "REDIRECT",
    "-i",
    "*",
    "-x",
    "",
    "-b",
    "*",
    "-d",
    "15090,15021,15020",
];

/// Returns `managedFields` like those of a Deployment's pod. They make up a large part of each generated pod's JSON.
fn managed_fields() -> Value {
    json!([
        {
            "manager": "kube-controller-manager", "operation": "Update", "apiVersion": "v1", "time": CREATED, "fieldsType": "FieldsV1",
            "fieldsV1": {
                "f:metadata": {
                    "f:annotations": { ".": {}, "f:prometheus.io/scrape": {} }, "f:generateName": {},
                    "f:labels": { ".": {}, "f:app": {}, "f:version": {}, "f:pod-template-hash": {} },
                    "f:ownerReferences": { ".": {}, "k:{\"uid\":\"8f2c1f43-6d0e-4bb7-9f5e-0b6a2a1c7e11\"}": {} },
                },
                "f:spec": {
                    "f:containers": { "k:{\"name\":\"app\"}": {
                        ".": {}, "f:env": { ".": {}, "k:{\"name\":\"LOG_LEVEL\"}": { ".": {}, "f:name": {}, "f:value": {} } },
                        "f:image": {}, "f:imagePullPolicy": {}, "f:name": {}, "f:ports": { ".": {} }, "f:resources": {},
                    } },
                    "f:dnsPolicy": {}, "f:enableServiceLinks": {}, "f:restartPolicy": {}, "f:schedulerName": {},
                    "f:securityContext": {}, "f:terminationGracePeriodSeconds": {},
                },
            },
        },
        {
            "manager": "kubelet", "operation": "Update", "apiVersion": "v1", "time": CREATED, "fieldsType": "FieldsV1",
            "subresource": "status",
            "fieldsV1": { "f:status": {
                "f:conditions": { "k:{\"type\":\"Ready\"}": { ".": {}, "f:lastProbeTime": {}, "f:lastTransitionTime": {}, "f:status": {}, "f:type": {} } },
                "f:containerStatuses": {}, "f:hostIP": {}, "f:phase": {}, "f:podIP": {}, "f:podIPs": {}, "f:startTime": {},
            } },
        },
    ])
}
