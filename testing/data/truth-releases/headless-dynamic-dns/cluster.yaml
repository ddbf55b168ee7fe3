apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system, creationTimestamp: '2026-08-01T00:01:00Z'}
data: {mesh: '{outboundTrafficPolicy: {mode: ALLOW_ANY_DYNAMIC_DNS}}'}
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
spec: {template: {spec: {containers: [{name: discovery, image: 'istio/pilot:1.32.0', env: [{name: PILOT_ENABLE_HEADLESS_FILTER_CHAIN_LISTENER, value: 'true'}]}]}}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system, creationTimestamp: '2026-08-01T00:06:00Z'}
spec: {mtls: {mode: STRICT}}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop, creationTimestamp: '2026-08-01T00:07:00Z', labels: {app: client, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000007}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.32.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.10, podIPs: [{ip: 10.1.0.10}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: db-0, namespace: data, creationTimestamp: '2026-08-01T00:08:00Z', labels: {app: db, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000008}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.32.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.11, podIPs: [{ip: 10.1.0.11}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web-0, namespace: shop, creationTimestamp: '2026-08-01T00:09:00Z', labels: {app: web, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000009}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.32.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.12, podIPs: [{ip: 10.1.0.12}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: plain-0, namespace: shop, creationTimestamp: '2026-08-01T00:10:00Z', labels: {app: plain}, uid: 00000000-0000-0000-0000-000000000010}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}]}
status: {phase: Running, podIP: 10.1.0.13, podIPs: [{ip: 10.1.0.13}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: data, creationTimestamp: '2026-08-01T00:11:00Z'}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-1, namespace: data, creationTimestamp: '2026-08-01T00:12:00Z', labels: {kubernetes.io/service-name: db}}
addressType: IPv4
ports: [{name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.11], conditions: {ready: true}, targetRef: {kind: Pod, namespace: data, name: db-0}}]
---
apiVersion: v1
kind: Service
metadata: {name: empty, namespace: data, creationTimestamp: '2026-08-01T00:13:00Z'}
spec: {clusterIP: None, selector: {app: empty}, ports: [{name: tcp, port: 9001, targetPort: 9001, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: empty-1, namespace: data, creationTimestamp: '2026-08-01T00:14:00Z', labels: {kubernetes.io/service-name: empty}}
addressType: IPv4
ports: [{name: tcp, port: 9001, protocol: TCP}]
endpoints: []
