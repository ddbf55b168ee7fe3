apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system, creationTimestamp: '2026-08-01T00:01:00Z'}
data: {mesh: '{outboundTrafficPolicy: {mode: ALLOW_ANY_DYNAMIC_DNS, tls: {mode: SIMPLE}}, protocolDetectionTimeout: 0s}'}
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
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system, creationTimestamp: '2026-08-01T00:05:00Z'}
spec: {mtls: {mode: STRICT}}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop, creationTimestamp: '2026-08-01T00:06:00Z', labels: {app: client, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000006}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.10, podIPs: [{ip: 10.1.0.10}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: own, namespace: data, creationTimestamp: '2026-08-01T00:07:00Z', labels: {app: own, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000007}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.11, podIPs: [{ip: 10.1.0.11}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: locked, namespace: data, creationTimestamp: '2026-08-01T00:08:00Z', labels: {app: locked, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000008}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.12, podIPs: [{ip: 10.1.0.12}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: inherits, namespace: data, creationTimestamp: '2026-08-01T00:09:00Z', labels: {app: inherits, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000009}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.13, podIPs: [{ip: 10.1.0.13}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: db-0, namespace: data, creationTimestamp: '2026-08-01T00:10:00Z', labels: {app: db, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000010}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.14, podIPs: [{ip: 10.1.0.14}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: db-1, namespace: data, creationTimestamp: '2026-08-01T00:11:00Z', labels: {app: db, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000011}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.15, podIPs: [{ip: 10.1.0.15}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web-0, namespace: shop, creationTimestamp: '2026-08-01T00:12:00Z', labels: {app: web, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000012}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.16, podIPs: [{ip: 10.1.0.16}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: plain-0, namespace: shop, creationTimestamp: '2026-08-01T00:13:00Z', labels: {app: plain}, uid: 00000000-0000-0000-0000-000000000013}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}]}
status: {phase: Running, podIP: 10.1.0.17, podIPs: [{ip: 10.1.0.17}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: data, creationTimestamp: '2026-08-01T00:14:00Z'}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 3306, targetPort: 3306, protocol: TCP}, {name: auto, port: 9300, targetPort: 9300, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-1, namespace: data, creationTimestamp: '2026-08-01T00:15:00Z', labels: {kubernetes.io/service-name: db}}
addressType: IPv4
ports: [{name: tcp, port: 3306, protocol: TCP}, {name: auto, port: 9300, protocol: TCP}]
endpoints: [{addresses: [10.1.0.14], conditions: {ready: true}, targetRef: {kind: Pod, namespace: data, name: db-0}}, {addresses: [10.1.0.15], conditions: {ready: true}, targetRef: {kind: Pod, namespace: data, name: db-1}}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop, creationTimestamp: '2026-08-01T00:16:00Z'}
spec: {clusterIP: 10.96.0.12, selector: {app: web}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: shop, creationTimestamp: '2026-08-01T00:17:00Z', labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}]
endpoints: [{addresses: [10.1.0.16], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: web-0}}]
---
apiVersion: v1
kind: Service
metadata: {name: plain, namespace: shop, creationTimestamp: '2026-08-01T00:18:00Z'}
spec: {clusterIP: 10.96.0.13, selector: {app: plain}, ports: [{name: http, port: 7000, targetPort: 7001, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: plain-1, namespace: shop, creationTimestamp: '2026-08-01T00:19:00Z', labels: {kubernetes.io/service-name: plain}}
addressType: IPv4
ports: [{name: http, port: 7001, protocol: TCP}]
endpoints: [{addresses: [10.1.0.17], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: plain-0}}]
---
apiVersion: v1
kind: Service
metadata: {name: empty, namespace: data, creationTimestamp: '2026-08-01T00:20:00Z'}
spec: {clusterIP: None, selector: {app: empty}, ports: [{name: tcp, port: 3306, targetPort: 3306, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: empty-1, namespace: data, creationTimestamp: '2026-08-01T00:21:00Z', labels: {kubernetes.io/service-name: empty}}
addressType: IPv4
ports: [{name: tcp, port: 3306, protocol: TCP}]
endpoints: []
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: own, namespace: data, creationTimestamp: '2026-08-01T00:22:00Z'}
spec: {workloadSelector: {labels: {app: own}}, outboundTrafficPolicy: {mode: ALLOW_ANY}}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: locked, namespace: data, creationTimestamp: '2026-08-01T00:23:00Z'}
spec: {workloadSelector: {labels: {app: locked}}, outboundTrafficPolicy: {mode: REGISTRY_ONLY}}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: inherits, namespace: data, creationTimestamp: '2026-08-01T00:24:00Z'}
spec: {workloadSelector: {labels: {app: inherits}}, egress: [{hosts: [./*]}]}
