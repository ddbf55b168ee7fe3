apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system, creationTimestamp: '2026-08-01T00:01:00Z'}
data: {mesh: '{outboundTrafficPolicy: {mode: REGISTRY_ONLY}, serviceEntryVisibility: {applyToSidecars: false, defaultVisibility: NAMESPACE, policies: [{matchingRules: [{}], visibility: NONE}, {matchingRules: [{namespaceSelector: {matchLabels: {team: platform}}}, {namespaceSelector: {matchLabels: {frozen: ''yes''}}}], visibility: NONE}, {matchingRules: [{namespaceSelector: {matchLabels: {team: platform}}}], visibility: PUBLIC}]}}'}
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
apiVersion: v1
kind: Namespace
metadata: {name: infra, creationTimestamp: '2026-08-01T00:05:00Z', labels: {kubernetes.io/metadata.name: infra, team: platform}}
---
apiVersion: v1
kind: Namespace
metadata: {name: old, creationTimestamp: '2026-08-01T00:06:00Z', labels: {kubernetes.io/metadata.name: old, team: platform, frozen: 'yes'}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system, creationTimestamp: '2026-08-01T00:07:00Z'}
spec: {mtls: {mode: STRICT}}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop, creationTimestamp: '2026-08-01T00:08:00Z', labels: {app: client, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000008}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.10, podIPs: [{ip: 10.1.0.10}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: data, creationTimestamp: '2026-08-01T00:09:00Z', labels: {app: client, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000009}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.11, podIPs: [{ip: 10.1.0.11}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: old, creationTimestamp: '2026-08-01T00:10:00Z', labels: {app: client, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000010}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.12, podIPs: [{ip: 10.1.0.12}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web-0, namespace: data, creationTimestamp: '2026-08-01T00:11:00Z', labels: {app: web, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000011}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.13, podIPs: [{ip: 10.1.0.13}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: data, creationTimestamp: '2026-08-01T00:12:00Z'}
spec: {clusterIP: 10.96.0.11, selector: {app: web}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: data, creationTimestamp: '2026-08-01T00:13:00Z', labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}]
endpoints: [{addresses: [10.1.0.13], conditions: {ready: true}, targetRef: {kind: Pod, namespace: data, name: web-0}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: own, namespace: data, creationTimestamp: '2026-08-01T00:14:00Z'}
spec: {hosts: [own.example.com], addresses: [203.0.113.10], resolution: STATIC, endpoints: [{address: 203.0.114.10}], ports: [{name: tcp, number: 5432, protocol: TCP}, {name: http, number: 8080, protocol: HTTP}]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: for-shop, namespace: data, creationTimestamp: '2026-08-01T00:15:00Z'}
spec: {hosts: [for-shop.example.com], addresses: [203.0.113.11], resolution: STATIC, endpoints: [{address: 203.0.114.11}], ports: [{name: tcp, number: 5432, protocol: TCP}, {name: http, number: 8080, protocol: HTTP}], exportTo: [shop]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: public, namespace: infra, creationTimestamp: '2026-08-01T00:16:00Z'}
spec: {hosts: [public.example.com], addresses: [203.0.113.12], resolution: STATIC, endpoints: [{address: 203.0.114.12}], ports: [{name: tcp, number: 5432, protocol: TCP}, {name: http, number: 8080, protocol: HTTP}]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: for-data, namespace: infra, creationTimestamp: '2026-08-01T00:17:00Z'}
spec: {hosts: [for-data.example.com], addresses: [203.0.113.13], resolution: STATIC, endpoints: [{address: 203.0.114.13}], ports: [{name: tcp, number: 5432, protocol: TCP}, {name: http, number: 8080, protocol: HTTP}], exportTo: [data]}
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: frozen, namespace: old, creationTimestamp: '2026-08-01T00:18:00Z'}
spec: {hosts: [frozen.example.com], addresses: [203.0.113.14], resolution: STATIC, endpoints: [{address: 203.0.114.14}], ports: [{name: tcp, number: 5432, protocol: TCP}, {name: http, number: 8080, protocol: HTTP}]}
