apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system, creationTimestamp: '2026-08-01T00:01:00Z'}
data: {mesh: '{}'}
---
apiVersion: v1
kind: Namespace
metadata: {name: istio-system, creationTimestamp: '2026-08-01T00:02:00Z', labels: {kubernetes.io/metadata.name: istio-system}}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop, creationTimestamp: '2026-08-01T00:03:00Z', labels: {kubernetes.io/metadata.name: shop}}
---
apiVersion: v1
kind: Namespace
metadata: {name: data, creationTimestamp: '2026-08-01T00:04:00Z', labels: {kubernetes.io/metadata.name: data}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: istiod, namespace: istio-system, creationTimestamp: '2026-08-01T00:05:00Z'}
spec: {template: {spec: {containers: [{name: discovery, image: 'istio/pilot:1.32.0'}]}}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system, creationTimestamp: '2026-08-01T00:06:00Z'}
spec: {mtls: {mode: STRICT}}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop, creationTimestamp: '2026-08-01T00:07:00Z', labels: {app: client, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000007}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.10, podIPs: [{ip: 10.1.0.10}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: db-0, namespace: data, creationTimestamp: '2026-08-01T00:08:00Z', labels: {app: db, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000008}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.11, podIPs: [{ip: 10.1.0.11}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: db-1, namespace: data, creationTimestamp: '2026-08-01T00:09:00Z', labels: {app: db, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000009}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.12, podIPs: [{ip: 10.1.0.12}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web-0, namespace: shop, creationTimestamp: '2026-08-01T00:10:00Z', labels: {app: web, version: v1, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000010}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.13, podIPs: [{ip: 10.1.0.13}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: db, namespace: data, creationTimestamp: '2026-08-01T00:11:00Z'}
spec: {hosts: [db.example.com], location: MESH_INTERNAL, resolution: NONE, workloadSelector: {labels: {app: db}}, ports: [{name: tcp, number: 9000, protocol: TCP}]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: all, namespace: data, creationTimestamp: '2026-08-01T00:12:00Z'}
spec: {hosts: [all.example.com], addresses: [203.0.113.1], location: MESH_INTERNAL, resolution: STATIC, workloadSelector: {}, ports: [{name: tcp, number: 9001, protocol: TCP}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop, creationTimestamp: '2026-08-01T00:13:00Z'}
spec: {clusterIP: 10.96.0.11, selector: {app: web}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: shop, creationTimestamp: '2026-08-01T00:14:00Z', labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}]
endpoints: [{addresses: [10.1.0.13], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: web-0}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: detected, namespace: data, creationTimestamp: '2026-08-01T00:15:00Z'}
spec: {hosts: [detected.example.com], resolution: STATIC, endpoints: [{address: 203.0.114.1}], ports: [{name: p, number: 8080}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web, namespace: shop, creationTimestamp: '2026-08-01T00:16:00Z'}
spec: {host: web, trafficPolicy: {tls: {mode: DISABLE}, portLevelSettings: [{port: {number: 8080}, loadBalancer: {simple: RANDOM}}]}, subsets: [{name: v1, labels: {version: v1}}]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web, namespace: shop, creationTimestamp: '2026-08-01T00:17:00Z'}
spec: {hosts: [web], http: [{route: [{destination: {host: web, subset: v1}}]}]}
