apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system, creationTimestamp: '2026-08-01T00:01:00Z'}
data: {mesh: '{outboundTrafficPolicy: {mode: REGISTRY_ONLY}}'}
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
metadata: {name: db-0, namespace: data, creationTimestamp: '2026-08-01T00:06:00Z', labels: {app: db, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000006}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.10, podIPs: [{ip: 10.1.0.10}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: cache-0, namespace: data, creationTimestamp: '2026-08-01T00:07:00Z', labels: {app: cache, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000007}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.11, podIPs: [{ip: 10.1.0.11}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web-0, namespace: shop, creationTimestamp: '2026-08-01T00:08:00Z', labels: {app: web, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000008}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.12, podIPs: [{ip: 10.1.0.12}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: data, creationTimestamp: '2026-08-01T00:09:00Z'}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-1, namespace: data, creationTimestamp: '2026-08-01T00:10:00Z', labels: {kubernetes.io/service-name: db}}
addressType: IPv4
ports: [{name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.10], conditions: {ready: true}, targetRef: {kind: Pod, namespace: data, name: db-0}}]
---
apiVersion: v1
kind: Service
metadata: {name: cache, namespace: data, creationTimestamp: '2026-08-01T00:11:00Z'}
spec: {clusterIP: 10.96.0.12, selector: {app: cache}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: cache-1, namespace: data, creationTimestamp: '2026-08-01T00:12:00Z', labels: {kubernetes.io/service-name: cache}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}]
endpoints: [{addresses: [10.1.0.11], conditions: {ready: true}, targetRef: {kind: Pod, namespace: data, name: cache-0}}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop, creationTimestamp: '2026-08-01T00:13:00Z'}
spec: {clusterIP: 10.96.0.13, selector: {app: web}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: shop, creationTimestamp: '2026-08-01T00:14:00Z', labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}]
endpoints: [{addresses: [10.1.0.12], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: web-0}}]
---
apiVersion: v1
kind: Service
metadata: {name: front, namespace: shop, creationTimestamp: '2026-08-01T00:15:00Z'}
spec: {clusterIP: 10.96.0.14, selector: {app: front}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: front-1, namespace: shop, creationTimestamp: '2026-08-01T00:16:00Z', labels: {kubernetes.io/service-name: front}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}]
endpoints: []
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: front, namespace: data, creationTimestamp: '2026-08-01T00:17:00Z'}
spec: {hosts: [front.shop.svc.cluster.local], http: [{route: [{destination: {host: cache.data.svc.cluster.local}}]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client0, namespace: shop, creationTimestamp: '2026-08-01T00:18:00Z', labels: {app: client0, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000018}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.13, podIPs: [{ip: 10.1.0.13}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client0, namespace: shop, creationTimestamp: '2026-08-01T00:19:00Z'}
spec: {workloadSelector: {labels: {app: client0}}, egress: [{hosts: ['*/*', ~data/*]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client1, namespace: shop, creationTimestamp: '2026-08-01T00:20:00Z', labels: {app: client1, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000020}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.14, podIPs: [{ip: 10.1.0.14}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client1, namespace: shop, creationTimestamp: '2026-08-01T00:21:00Z'}
spec: {workloadSelector: {labels: {app: client1}}, egress: [{hosts: ['*/*', ~data/db.data.svc.cluster.local]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client2, namespace: shop, creationTimestamp: '2026-08-01T00:22:00Z', labels: {app: client2, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000022}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.15, podIPs: [{ip: 10.1.0.15}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client2, namespace: shop, creationTimestamp: '2026-08-01T00:23:00Z'}
spec: {workloadSelector: {labels: {app: client2}}, egress: [{hosts: ['*/*', ~/*.data.svc.cluster.local]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client3, namespace: shop, creationTimestamp: '2026-08-01T00:24:00Z', labels: {app: client3, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000024}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.16, podIPs: [{ip: 10.1.0.16}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client3, namespace: shop, creationTimestamp: '2026-08-01T00:25:00Z'}
spec: {workloadSelector: {labels: {app: client3}}, egress: [{hosts: ['*/*', ~./*]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client4, namespace: shop, creationTimestamp: '2026-08-01T00:26:00Z', labels: {app: client4, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000026}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.17, podIPs: [{ip: 10.1.0.17}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client4, namespace: shop, creationTimestamp: '2026-08-01T00:27:00Z'}
spec: {workloadSelector: {labels: {app: client4}}, egress: [{hosts: ['*/*', ~*/web.shop.svc.cluster.local]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client5, namespace: shop, creationTimestamp: '2026-08-01T00:28:00Z', labels: {app: client5, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000028}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.18, podIPs: [{ip: 10.1.0.18}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client5, namespace: shop, creationTimestamp: '2026-08-01T00:29:00Z'}
spec: {workloadSelector: {labels: {app: client5}}, egress: [{hosts: [data/db.data.svc.cluster.local, ./*, ~data/*]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client6, namespace: shop, creationTimestamp: '2026-08-01T00:30:00Z', labels: {app: client6, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000030}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.19, podIPs: [{ip: 10.1.0.19}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client6, namespace: shop, creationTimestamp: '2026-08-01T00:31:00Z'}
spec: {workloadSelector: {labels: {app: client6}}, egress: [{hosts: [~data/*]}]}
---
apiVersion: v1
kind: Pod
metadata: {name: client7, namespace: shop, creationTimestamp: '2026-08-01T00:32:00Z', labels: {app: client7, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000032}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.30.3'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.20, podIPs: [{ip: 10.1.0.20}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: client7, namespace: shop, creationTimestamp: '2026-08-01T00:33:00Z'}
spec: {workloadSelector: {labels: {app: client7}}, egress: [{hosts: [~/*]}]}
