//! Compares the model with the endpoints that a real istiod sends, in a mesh of two clusters and two networks.
//! The model gets only the objects of the first cluster.

use crate::{TestWatcher, account, apply_roles, cluster_watch, connect, write_kubeconfig};
use serde_json::{Value, json};
use tracer_harness::istio_files::istio_folder;
use tracer_harness::processes::poll;
use tracer_harness::workspace::Workspace;
use tracer_istio::net::Endpoint;
use tracer_istio::walk::find_wire_connections;
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, Istiod, parse_objects, read_istio_crds};

/// A pod of the own cluster, one of the other cluster on the same network, and the gateway of the other network. Each
/// comes with its simulated connection: whether that leads to a known pod, and its port.
const PEERS: [(char, &str, (bool, u16)); 3] = [
    ('L', "10.1.0.2:8080", (true, 8080)),
    ('R', "10.2.0.2:8080", (false, 8080)),
    ('G', "192.0.2.7:15443", (false, 15443)),
];

/// A Service, the fields of its subset, the peers that istiod sends, and those that the model finds possible. It cannot
/// know the labels of the other cluster's pods.
const CASES: [(&str, &str, &str, &str); 14] = [
    ("all", "", "LRG", "LRG"),
    ("plain", "trafficPolicy: {tls: {mode: DISABLE}}", "LR", "LR"),
    ("mutual", "trafficPolicy: {tls: {mode: ISTIO_MUTUAL}}", "LRG", "LRG"),
    ("kept-local", "", "L", "L"),
    ("never-local", "", "LRG", "LRG"),
    ("own-cluster", "labels: {topology.istio.io/cluster: east}", "L", "L"),
    ("other-cluster", "labels: {topology.istio.io/cluster: west}", "RG", "RG"),
    ("own-network", "labels: {topology.istio.io/network: net-east}", "LR", "LR"),
    ("other-network", "labels: {topology.istio.io/network: net-west}", "G", "RG"),
    ("own-zone", "labels: {topology.kubernetes.io/zone: zone-east}", "L", "LRG"),
    ("other-zone", "labels: {topology.kubernetes.io/zone: zone-west}", "RG", "RG"),
    ("region", "labels: {topology.kubernetes.io/region: one}", "LRG", "LRG"),
    ("node", "labels: {kubernetes.io/hostname: node-east}", "L", "LRG"),
    ("remote-only", "", "RG", "RG"),
];

const EAST: &str = "
{apiVersion: v1, kind: ConfigMap, metadata: {name: istio, namespace: istio-system}, data: {mesh: 'serviceSettings: [
  {hosts: [never-local.shop.svc.cluster.local]}, {settings: {clusterLocal: true}, hosts: [\"*-local.shop.svc.cluster.local\"]}]'}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: istiod, namespace: istio-system, labels: {app: istiod}},
  spec: {selector: {matchLabels: {app: istiod}}, template: {metadata: {labels: {app: istiod}},
  spec: {containers: [{name: discovery, image: 'istio/pilot:1.30.3', env: [{name: CLUSTER_ID, value: east}]}]}}}}";
const WEST: &str = "
{apiVersion: v1, kind: Service, metadata: {name: gateway, namespace: istio-system, labels: {topology.istio.io/network: net-west}},
  spec: {clusterIP: 10.96.2.1, externalIPs: [192.0.2.7], ports: [{name: tls, port: 15443}]}}";

fn object(api_version: &str, kind: &str, name: &str, labels: &str, rest: &str) -> Value {
    let namespace = if matches!(kind, "Namespace" | "Node") { "" } else { "namespace: shop," };
    let metadata = format!("{{name: {name}, {namespace} labels: {{{labels}}}}}");
    serde_saphyr::from_str(&format!("{{apiVersion: {api_version}, kind: {kind}, metadata: {metadata}, {rest}}}"))
        .unwrap()
}

/// Returns the objects of a cluster. Each pod has a name, an address and labels.
fn list_objects(id: &str, pods: [(&str, &str, &str); 2], more: &str) -> Vec<Value> {
    let locality = format!("topology.kubernetes.io/region: one, topology.kubernetes.io/zone: zone-{id}");
    let mut objects = vec![
        object("v1", "Namespace", "istio-system", &format!("topology.istio.io/network: net-{id}"), ""),
        object("v1", "Namespace", "shop", "", ""),
        object("v1", "Node", &format!("node-{id}"), &locality, ""),
    ];
    objects.extend(parse_objects(more).unwrap());
    for (name, ip, labels) in pods {
        let rest = format!(
            "spec: {{nodeName: node-{id}, containers: [{{name: istio-proxy, image: proxy}}], \
             initContainers: [{{name: istio-init, image: proxy}}]}}, \
             status: {{phase: Running, podIP: {ip}, conditions: [{{type: Ready, status: 'True'}}]}}"
        );
        let mut pod = object("v1", "Pod", name, &format!("security.istio.io/tlsMode: istio, {labels}"), &rest);
        pod["metadata"]["annotations"] = json!({"sidecar.istio.io/status": "{}"});
        objects.push(pod);
    }
    for (number, (name, subset, ..)) in (1..).zip(CASES) {
        let servers = pods.iter().filter(|pod| pod.0 != "client" && (id, name) != ("east", "remote-only"));
        let endpoints: Value = servers
            .map(|(name, ip, _)| json!({"addresses": [ip], "targetRef": {"kind": "Pod", "namespace": "shop", "name": name}}))
            .collect();
        let service =
            format!("spec: {{clusterIP: 10.96.1.{number}, ports: [{{name: http, port: 80, targetPort: 8080}}]}}");
        let slice = format!("addressType: IPv4, ports: [{{name: http, port: 8080}}], endpoints: {endpoints}");
        let rule = format!("spec: {{host: {name}, subsets: [{{name: one, {subset}}}]}}");
        let routes =
            format!("spec: {{hosts: [{name}], http: [{{route: [{{destination: {{host: {name}, subset: one}}}}]}}]}}");
        objects.extend([
            object("v1", "Service", name, "", &service),
            object(
                "discovery.k8s.io/v1",
                "EndpointSlice",
                name,
                &format!("kubernetes.io/service-name: {name}"),
                &slice,
            ),
            object("networking.istio.io/v1", "DestinationRule", name, "", &rule),
            object("networking.istio.io/v1", "VirtualService", name, "", &routes),
        ]);
    }
    objects
}

async fn start_cluster(objects: Vec<Value>) -> ApiServer {
    let server = ApiServer::start(ApiServerOptions::default()).await.unwrap();
    // The lab's definitions of the Gateway API are only stand-ins.
    let mut definitions = read_istio_crds().unwrap();
    definitions.retain(|own| own["spec"]["group"] == "networking.istio.io");
    server.install(definitions).await.unwrap();
    apply_roles(&server).await;
    for object in objects {
        server.admin().apply(&object).await.unwrap();
        if let Some(status) = object.get("status") {
            server.admin().patch(&object, "/status", &json!({"status": status})).await.unwrap();
        }
    }
    server
}

#[tokio::test]
#[ignore = "full: half a minute, and the build of Istio"]
async fn the_model_has_every_endpoint_that_istiod_sends() {
    let east = start_cluster(list_objects("east", [("client", "10.1.0.1", ""), ("own", "10.1.0.2", "")], EAST)).await;
    let pods = [("near", "10.2.0.2", "topology.istio.io/network: net-east"), ("far", "10.2.0.3", "")];
    let west = start_cluster(list_objects("west", pods, WEST)).await;
    let program = istio_folder(&Workspace::current()).join("bin/pilot-discovery");
    let istiod = Istiod::start(&program, [("east", &east), ("west", &west)]).await.unwrap();
    let node = json!({
        "id": "sidecar~10.1.0.1~client.shop~shop.svc.cluster.local", "cluster": "client",
        "metadata": {"CLUSTER_ID": "east", "NETWORK": "net-east", "NAMESPACE": "shop"},
    });
    let clusters = CASES.map(|(name, ..)| format!("outbound|80|one|{name}.shop.svc.cluster.local"));
    let proxy = istiod.connect(&node, &clusters).await.unwrap();
    let kubeconfig = write_kubeconfig(&east, &account(), &east.url()).await;
    let mut watcher = TestWatcher::start(cluster_watch(), connect(kubeconfig).await);
    watcher.wait_until_synced().await;
    for (number, ((name, _, sent, possible), cluster)) in (1..).zip(CASES.into_iter().zip(clusters)) {
        let expected: Vec<_> = PEERS.iter().filter(|peer| sent.contains(peer.0)).map(|peer| peer.1).collect();
        // The other cluster's endpoints can come with a later push.
        poll(|| (proxy.read_endpoints(&cluster).unwrap() == expected).then_some(()));
        assert_eq!(proxy.read_endpoints(&cluster).unwrap(), expected, "{name}");

        let call = Call {
            from: CallSource::Ip([10, 1, 0, 1].into()),
            to: Endpoint::new([10, 96, 1, number].into(), 80),
            sends: ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(name.into())) },
            uid: None,
            request: None,
            circumstances: Circumstances::default(),
        };
        let connections = find_wire_connections(&watcher.index, &call, watcher.now());
        let found: Vec<_> = connections.iter().map(|own| (own.to.pod().is_some(), own.port)).collect();
        let expected: Vec<_> = PEERS.iter().filter(|peer| possible.contains(peer.0)).map(|peer| peer.2).collect();
        assert!(found == expected && sent.chars().all(|peer| possible.contains(peer)), "{name}: {found:?}");
    }
}
