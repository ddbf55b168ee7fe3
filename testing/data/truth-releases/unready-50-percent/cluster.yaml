apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system, creationTimestamp: '2026-08-01T00:01:00Z'}
data: {mesh: '{defaultTrafficPolicy: {outlierDetection: {minHealthPercent: 50}}}'}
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
spec: {template: {spec: {containers: [{name: discovery, image: 'istio/pilot:1.31.0'}]}}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: istio-system, creationTimestamp: '2026-08-01T00:06:00Z'}
spec: {mtls: {mode: STRICT}}
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop, creationTimestamp: '2026-08-01T00:07:00Z', labels: {app: client, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000007}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.10, podIPs: [{ip: 10.1.0.10}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: down-0, namespace: shop, creationTimestamp: '2026-08-01T00:08:00Z', labels: {app: down, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000008}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.11, podIPs: [{ip: 10.1.0.11}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: down, namespace: shop, creationTimestamp: '2026-08-01T00:09:00Z'}
spec: {clusterIP: 10.96.0.11, selector: {app: down}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: down-1, namespace: shop, creationTimestamp: '2026-08-01T00:10:00Z', labels: {kubernetes.io/service-name: down}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.11], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: down-0}}]
---
apiVersion: v1
kind: Pod
metadata: {name: leaving-0, namespace: shop, creationTimestamp: '2026-08-01T00:11:00Z', labels: {app: leaving}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000011}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.12, podIPs: [{ip: 10.1.0.12}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: leaving-1, namespace: shop, creationTimestamp: '2026-08-01T00:12:00Z', labels: {app: leaving}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000012}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.13, podIPs: [{ip: 10.1.0.13}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: leaving, namespace: shop, creationTimestamp: '2026-08-01T00:13:00Z'}
spec: {clusterIP: 10.96.0.12, selector: {app: leaving}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: leaving-1, namespace: shop, creationTimestamp: '2026-08-01T00:14:00Z', labels: {kubernetes.io/service-name: leaving}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.12], conditions: {ready: false, terminating: true}, targetRef: {kind: Pod, namespace: shop, name: leaving-0}}, {addresses: [10.1.0.13], conditions: {ready: false}, targetRef: {kind: Pod, namespace: shop, name: leaving-1}}]
---
apiVersion: v1
kind: Pod
metadata: {name: half-0, namespace: shop, creationTimestamp: '2026-08-01T00:15:00Z', labels: {app: half, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000015}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.14, podIPs: [{ip: 10.1.0.14}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: half-1, namespace: shop, creationTimestamp: '2026-08-01T00:16:00Z', labels: {app: half}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000016}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.15, podIPs: [{ip: 10.1.0.15}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: half, namespace: shop, creationTimestamp: '2026-08-01T00:17:00Z'}
spec: {clusterIP: 10.96.0.13, selector: {app: half}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: half-1, namespace: shop, creationTimestamp: '2026-08-01T00:18:00Z', labels: {kubernetes.io/service-name: half}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.14], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: half-0}}, {addresses: [10.1.0.15], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: half-1}}]
---
apiVersion: v1
kind: Pod
metadata: {name: third-0, namespace: shop, creationTimestamp: '2026-08-01T00:19:00Z', labels: {app: third, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000019}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.16, podIPs: [{ip: 10.1.0.16}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: third-1, namespace: shop, creationTimestamp: '2026-08-01T00:20:00Z', labels: {app: third}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000020}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.17, podIPs: [{ip: 10.1.0.17}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: third-2, namespace: shop, creationTimestamp: '2026-08-01T00:21:00Z', labels: {app: third}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000021}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.18, podIPs: [{ip: 10.1.0.18}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: third, namespace: shop, creationTimestamp: '2026-08-01T00:22:00Z'}
spec: {clusterIP: 10.96.0.14, selector: {app: third}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: third-1, namespace: shop, creationTimestamp: '2026-08-01T00:23:00Z', labels: {kubernetes.io/service-name: third}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.16], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: third-0}}, {addresses: [10.1.0.17], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: third-1}}, {addresses: [10.1.0.18], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: third-2}}]
---
apiVersion: v1
kind: Pod
metadata: {name: most-0, namespace: shop, creationTimestamp: '2026-08-01T00:24:00Z', labels: {app: most, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000024}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.19, podIPs: [{ip: 10.1.0.19}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: most-1, namespace: shop, creationTimestamp: '2026-08-01T00:25:00Z', labels: {app: most, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000025}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.20, podIPs: [{ip: 10.1.0.20}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: most-2, namespace: shop, creationTimestamp: '2026-08-01T00:26:00Z', labels: {app: most, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000026}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.21, podIPs: [{ip: 10.1.0.21}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: most-3, namespace: shop, creationTimestamp: '2026-08-01T00:27:00Z', labels: {app: most}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000027}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.22, podIPs: [{ip: 10.1.0.22}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: most, namespace: shop, creationTimestamp: '2026-08-01T00:28:00Z'}
spec: {clusterIP: 10.96.0.15, selector: {app: most}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: most-1, namespace: shop, creationTimestamp: '2026-08-01T00:29:00Z', labels: {kubernetes.io/service-name: most}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.19], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: most-0}}, {addresses: [10.1.0.20], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: most-1}}, {addresses: [10.1.0.21], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: most-2}}, {addresses: [10.1.0.22], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: most-3}}]
---
apiVersion: v1
kind: Pod
metadata: {name: replaced-0, namespace: shop, creationTimestamp: '2026-08-01T00:30:00Z', labels: {app: replaced, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000030}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.23, podIPs: [{ip: 10.1.0.23}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: replaced-1, namespace: shop, creationTimestamp: '2026-08-01T00:31:00Z', labels: {app: replaced}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000031}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.24, podIPs: [{ip: 10.1.0.24}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Pod
metadata: {name: replaced-2, namespace: shop, creationTimestamp: '2026-08-01T00:32:00Z', labels: {app: replaced}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000032}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.25, podIPs: [{ip: 10.1.0.25}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: replaced, namespace: shop, creationTimestamp: '2026-08-01T00:33:00Z'}
spec: {clusterIP: 10.96.0.16, selector: {app: replaced}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: replaced-1, namespace: shop, creationTimestamp: '2026-08-01T00:34:00Z', labels: {kubernetes.io/service-name: replaced}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.23], conditions: {ready: true}, targetRef: {kind: Pod, namespace: shop, name: replaced-0}}, {addresses: [10.1.0.24], conditions: {ready: false, terminating: true}, targetRef: {kind: Pod, namespace: shop, name: replaced-1}}, {addresses: [10.1.0.25], conditions: {ready: false, terminating: true}, targetRef: {kind: Pod, namespace: shop, name: replaced-2}}]
---
apiVersion: v1
kind: Pod
metadata: {name: ruled-0, namespace: shop, creationTimestamp: '2026-08-01T00:35:00Z', labels: {app: ruled, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000035}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.26, podIPs: [{ip: 10.1.0.26}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: ruled, namespace: shop, creationTimestamp: '2026-08-01T00:36:00Z'}
spec: {clusterIP: 10.96.0.17, selector: {app: ruled}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: ruled-1, namespace: shop, creationTimestamp: '2026-08-01T00:37:00Z', labels: {kubernetes.io/service-name: ruled}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.26], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: ruled-0}}]
---
apiVersion: v1
kind: Pod
metadata: {name: near-0, namespace: shop, creationTimestamp: '2026-08-01T00:38:00Z', labels: {app: near, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000038}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.27, podIPs: [{ip: 10.1.0.27}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: near, namespace: shop, creationTimestamp: '2026-08-01T00:39:00Z'}
spec: {clusterIP: 10.96.0.18, selector: {app: near}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}], trafficDistribution: PreferClose}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: near-1, namespace: shop, creationTimestamp: '2026-08-01T00:40:00Z', labels: {kubernetes.io/service-name: near}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.27], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: near-0}}]
---
apiVersion: v1
kind: Pod
metadata: {name: annotated-0, namespace: shop, creationTimestamp: '2026-08-01T00:41:00Z', labels: {app: annotated, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000041}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.28, podIPs: [{ip: 10.1.0.28}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: annotated, namespace: shop, creationTimestamp: '2026-08-01T00:42:00Z', annotations: {networking.istio.io/traffic-distribution: preferSameZone}}
spec: {clusterIP: 10.96.0.19, selector: {app: annotated}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: annotated-1, namespace: shop, creationTimestamp: '2026-08-01T00:43:00Z', labels: {kubernetes.io/service-name: annotated}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.28], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: annotated-0}}]
---
apiVersion: v1
kind: Pod
metadata: {name: portrule-0, namespace: shop, creationTimestamp: '2026-08-01T00:44:00Z', labels: {app: portrule, security.istio.io/tlsMode: istio}, annotations: {sidecar.istio.io/status: '{"containers":["istio-proxy"]}'}, uid: 00000000-0000-0000-0000-000000000044}
spec: {serviceAccountName: default, nodeName: node-a, containers: [{name: app}, {name: istio-proxy, image: 'istio/proxyv2:1.31.0'}], initContainers: [{name: istio-init, args: [istio-iptables, -p, '15001', -z, '15006', -u, '1337', -i, '*', -b, '*']}]}
status: {phase: Running, podIP: 10.1.0.29, podIPs: [{ip: 10.1.0.29}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: portrule, namespace: shop, creationTimestamp: '2026-08-01T00:45:00Z'}
spec: {clusterIP: 10.96.0.20, selector: {app: portrule}, ports: [{name: http, port: 8080, targetPort: 8080, protocol: TCP}, {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: portrule-1, namespace: shop, creationTimestamp: '2026-08-01T00:46:00Z', labels: {kubernetes.io/service-name: portrule}}
addressType: IPv4
ports: [{name: http, port: 8080, protocol: TCP}, {name: tcp, port: 9000, protocol: TCP}]
endpoints: [{addresses: [10.1.0.29], conditions: {ready: false, terminating: false}, targetRef: {kind: Pod, namespace: shop, name: portrule-0}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: ruled, namespace: shop, creationTimestamp: '2026-08-01T00:47:00Z'}
spec: {host: ruled, trafficPolicy: {outlierDetection: {minHealthPercent: 50}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: portrule, namespace: shop, creationTimestamp: '2026-08-01T00:48:00Z'}
spec: {host: portrule, trafficPolicy: {portLevelSettings: [{port: {number: 8080}, outlierDetection: {consecutive5xxErrors: 3}}]}}
