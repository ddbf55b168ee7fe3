apiVersion: v1
kind: Namespace
metadata:
  name: istio-system
  uid: f668436c-0942-4ffa-56ab-84ca479094eb
  labels:
    kubernetes.io/metadata.name: istio-system
---
apiVersion: v1
kind: Namespace
metadata:
  name: monitoring
  uid: 03ff1cd5-e88d-edde-e1e4-1291999d7ead
  labels:
    kubernetes.io/metadata.name: monitoring
---
apiVersion: v1
kind: Namespace
metadata:
  name: search
  uid: 03320bcd-65a4-2efc-9b20-a14486d59fdb
  labels:
    kubernetes.io/metadata.name: search
---
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  uid: 159e1f8c-463e-cdcf-adcf-5b6de0ea975f
  labels:
    kubernetes.io/metadata.name: shop
---
apiVersion: v1
kind: Namespace
metadata:
  name: amb
  uid: 5f0f7a52-91f7-4d0c-8ad5-0c5f7b1d4b01
  labels:
    kubernetes.io/metadata.name: amb
---
apiVersion: v1
kind: Node
metadata:
  name: node-1
  uid: b3682839-8e51-3ae8-08e0-c63582fb5dba
status:
  addresses:
  - type: InternalIP
    address: 192.0.2.1
---
apiVersion: v1
kind: Pod
metadata:
  name: prometheus-0
  namespace: monitoring
  uid: a52e4f28-5618-3270-8e81-f108942b5b6b
  labels:
    app: prometheus
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
  ownerReferences:
  - apiVersion: apps/v1
    kind: StatefulSet
    name: prometheus
    uid: c3495c61-2cb6-791e-7632-7d46171e6e65
    controller: true
    blockOwnerDeletion: true
spec:
  nodeName: node-1
  serviceAccountName: prometheus
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 9090
      name: web
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.10
  podIPs:
  - ip: 10.244.1.10
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: es-0
  namespace: search
  uid: b5d86805-7a1f-4856-eaa5-28d910664cce
  labels:
    app: es
    security.istio.io/tlsMode: istio
    service.istio.io/canonical-name: es
    service.istio.io/canonical-revision: latest
  annotations:
    sidecar.istio.io/status: '{"initContainers": ["istio-init"], "containers": ["istio-proxy"],
      "revision": "default"}'
  creationTimestamp: '2026-08-01T00:00:00Z'
  ownerReferences:
  - apiVersion: apps/v1
    kind: StatefulSet
    name: es
    uid: c4836094-8965-09a8-b142-1c5e566e9185
    controller: true
    blockOwnerDeletion: true
spec:
  nodeName: node-1
  serviceAccountName: es
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 9200
      name: http
      protocol: TCP
    - containerPort: 9300
      name: transport
      protocol: TCP
    - containerPort: 9114
      name: metrics
      protocol: TCP
    - containerPort: 9999
      name: debug
      protocol: TCP
  - name: istio-proxy
    image: istio/proxyv2:1.30.3
    ports:
    - containerPort: 15090
      name: http-envoy-prom
      protocol: TCP
    securityContext:
      runAsUser: 1337
      runAsGroup: 1337
  initContainers:
  - name: istio-init
    image: istio/proxyv2:1.30.3
    args:
    - istio-iptables
    - -p
    - '15001'
    - -z
    - '15006'
    - -u
    - '1337'
    - -m
    - REDIRECT
    - -i
    - '*'
    - -x
    - ''
    - -b
    - '*'
    - -d
    - 15090,15021,15020
    - --log_output_level=default:info
  hostname: es-0
  subdomain: es
status:
  phase: Running
  podIP: 10.244.1.20
  podIPs:
  - ip: 10.244.1.20
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: cart-0
  namespace: shop
  uid: 14d88b55-92a3-15d2-64db-3949cb8b2f36
  labels:
    app: cart
    security.istio.io/tlsMode: istio
    service.istio.io/canonical-name: cart
    service.istio.io/canonical-revision: latest
  annotations:
    sidecar.istio.io/status: '{"initContainers": ["istio-init"], "containers": ["istio-proxy"],
      "revision": "default"}'
  creationTimestamp: '2026-08-01T00:00:00Z'
  ownerReferences:
  - apiVersion: apps/v1
    kind: StatefulSet
    name: cart
    uid: 68b38d92-a393-3861-b07f-e4b5e49b1db0
    controller: true
    blockOwnerDeletion: true
spec:
  nodeName: node-1
  serviceAccountName: cart
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      name: http
      protocol: TCP
  - name: istio-proxy
    image: istio/proxyv2:1.30.3
    ports:
    - containerPort: 15090
      name: http-envoy-prom
      protocol: TCP
    securityContext:
      runAsUser: 1337
      runAsGroup: 1337
  initContainers:
  - name: istio-init
    image: istio/proxyv2:1.30.3
    args:
    - istio-iptables
    - -p
    - '15001'
    - -z
    - '15006'
    - -u
    - '1337'
    - -m
    - REDIRECT
    - -i
    - '*'
    - -x
    - ''
    - -b
    - '*'
    - -d
    - 15090,15021,15020
    - --log_output_level=default:info
status:
  phase: Running
  podIP: 10.244.1.72
  podIPs:
  - ip: 10.244.1.72
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Service
metadata:
  name: es
  namespace: search
  uid: a4c19986-a422-280f-06cf-44f7b1ea0094
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: None
  clusterIPs:
  - None
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: es
  ports:
  - name: http
    port: 9200
    targetPort: 9200
    protocol: TCP
  - name: metrics
    port: 9114
    targetPort: 9114
    protocol: TCP
  - name: debug
    port: 9999
    targetPort: 9999
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: es-f6ba9
  namespace: search
  labels:
    kubernetes.io/service-name: es
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
    service.kubernetes.io/headless: ''
  uid: 1de65357-9902-21b4-0d20-6ff08eb6e616
  ownerReferences:
  - apiVersion: v1
    kind: Service
    name: es
    uid: a4c19986-a422-280f-06cf-44f7b1ea0094
    controller: true
endpoints:
- addresses:
  - 10.244.1.20
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: search
    name: es-0
    uid: b5d86805-7a1f-4856-eaa5-28d910664cce
  hostname: es-0
ports:
- name: http
  port: 9200
  protocol: TCP
- name: metrics
  port: 9114
  protocol: TCP
- name: debug
  port: 9999
  protocol: TCP
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: default
  namespace: istio-system
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  mtls:
    mode: STRICT
---
apiVersion: v1
kind: Pod
metadata:
  name: ztunnel-7xk2p
  namespace: istio-system
  uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e01
  labels:
    app: ztunnel
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: ztunnel
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 15020
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.90
  podIPs:
  - ip: 10.244.1.90
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: api-0
  namespace: amb
  uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e02
  labels:
    app: api
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: api
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.80
  podIPs:
  - ip: 10.244.1.80
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: db-0
  namespace: amb
  uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e03
  labels:
    app: db
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: db
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
    - containerPort: 9000
      protocol: TCP
    - containerPort: 2525
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.81
  podIPs:
  - ip: 10.244.1.81
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: open-0
  namespace: amb
  uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e04
  labels:
    app: open
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: open
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
    - containerPort: 9000
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.82
  podIPs:
  - ip: 10.244.1.82
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Service
metadata:
  name: db
  namespace: amb
  uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e05
  creationTimestamp: '2026-08-01T00:00:00Z'
  annotations:
    networking.istio.io/exportTo: .
spec:
  clusterIP: 10.96.0.81
  clusterIPs:
  - 10.96.0.81
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: db
  ports:
  - name: tcp
    port: 9000
    targetPort: 9000
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: db-k2m8x
  namespace: amb
  labels:
    kubernetes.io/service-name: db
  uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e06
endpoints:
- addresses:
  - 10.244.1.81
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: amb
    name: db-0
    uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e03
ports:
- name: tcp
  port: 9000
  protocol: TCP
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: open
  namespace: amb
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  selector:
    matchLabels:
      app: open
  mtls:
    mode: PERMISSIVE
---
apiVersion: v1
kind: Pod
metadata:
  name: deny-0
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2100
  labels:
    app: deny
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: deny
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
    - containerPort: 9000
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.83
  podIPs:
  - ip: 10.244.1.83
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: db-1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2101
  labels:
    app: db
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: db
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
    - containerPort: 9000
      protocol: TCP
    - containerPort: 2525
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.84
  podIPs:
  - ip: 10.244.1.84
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: port-0
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2102
  labels:
    app: port
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: port
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
    - containerPort: 9000
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.85
  podIPs:
  - ip: 10.244.1.85
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: gone-0
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2103
  labels:
    app: gone
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: gone
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
status:
  phase: Failed
  podIP: 10.244.1.98
  podIPs:
  - ip: 10.244.1.98
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'False'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: gone-1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2104
  labels:
    app: gone
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: gone
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
status:
  phase: Failed
  podIP: 10.244.1.99
  podIPs:
  - ip: 10.244.1.99
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'False'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Namespace
metadata:
  name: kube-system
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2107
  labels:
    kubernetes.io/metadata.name: kube-system
---
apiVersion: v1
kind: Pod
metadata:
  name: coredns-0
  namespace: kube-system
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2108
  labels:
    app: coredns
    k8s-app: kube-dns
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: coredns
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 53
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.92
  podIPs:
  - ip: 10.244.1.92
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Service
metadata:
  name: web
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2109
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.82
  clusterIPs:
  - 10.96.0.82
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: db
  ports:
  - name: http
    port: 80
    targetPort: 8080
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: web-x1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2110
  labels:
    kubernetes.io/service-name: web
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints:
- addresses:
  - 10.244.1.81
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: amb
    name: db-0
    uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e03
- addresses:
  - 10.244.1.84
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: amb
    name: db-1
    uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2101
ports:
- name: http
  port: 8080
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: dbh
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2111
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: None
  clusterIPs:
  - None
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: db
  ports:
  - name: tcp
    port: 9000
    targetPort: 9000
    protocol: TCP
  - name: http
    port: 8080
    targetPort: 8080
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: dbh-x1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2112
  labels:
    kubernetes.io/service-name: dbh
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
    service.kubernetes.io/headless: ''
endpoints:
- addresses:
  - 10.244.1.81
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: amb
    name: db-0
    uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e03
- addresses:
  - 10.244.1.84
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: amb
    name: db-1
    uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2101
ports:
- name: tcp
  port: 9000
  protocol: TCP
- name: http
  port: 8080
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: empty
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2113
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.83
  clusterIPs:
  - 10.96.0.83
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: nobody
  ports:
  - name: http
    port: 80
    targetPort: 8080
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: empty-x1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2114
  labels:
    kubernetes.io/service-name: empty
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints: []
ports:
- name: http
  port: 8080
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: prom
  namespace: monitoring
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2115
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.84
  clusterIPs:
  - 10.96.0.84
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: prometheus
  ports:
  - name: http-web
    port: 9090
    targetPort: 9090
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: prom-x1
  namespace: monitoring
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2116
  labels:
    kubernetes.io/service-name: prom
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints:
- addresses:
  - 10.244.1.10
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: monitoring
    name: prometheus-0
    uid: a52e4f28-5618-3270-8e81-f108942b5b6b
ports:
- name: http-web
  port: 9090
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: promoff
  namespace: monitoring
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2117
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.85
  clusterIPs:
  - 10.96.0.85
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: prometheus
  ports:
  - name: tcp
    port: 9999
    targetPort: 9999
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: promoff-x1
  namespace: monitoring
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2118
  labels:
    kubernetes.io/service-name: promoff
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints:
- addresses:
  - 10.244.1.10
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: monitoring
    name: prometheus-0
    uid: a52e4f28-5618-3270-8e81-f108942b5b6b
ports:
- name: tcp
  port: 9999
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: esv
  namespace: search
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2119
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.86
  clusterIPs:
  - 10.96.0.86
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: es
  ports:
  - name: http
    port: 80
    targetPort: 9200
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: esv-x1
  namespace: search
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2120
  labels:
    kubernetes.io/service-name: esv
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints:
- addresses:
  - 10.244.1.20
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: search
    name: es-0
    uid: b5d86805-7a1f-4856-eaa5-28d910664cce
ports:
- name: http
  port: 9200
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: openv
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2121
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.88
  clusterIPs:
  - 10.96.0.88
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: open
  ports:
  - name: http
    port: 80
    targetPort: 8080
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: openv-x1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2122
  labels:
    kubernetes.io/service-name: openv
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints:
- addresses:
  - 10.244.1.82
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: amb
    name: open-0
    uid: 6a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2e04
ports:
- name: http
  port: 8080
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: one
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2123
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.87
  clusterIPs:
  - 10.96.0.87
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: db
  ports:
  - name: http
    port: 80
    targetPort: 8080
    protocol: TCP
  - name: tcp-off
    port: 81
    targetPort: 9999
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: one-x1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2124
  labels:
    kubernetes.io/service-name: one
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints:
- addresses:
  - 10.244.1.84
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: amb
    name: db-1
    uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2101
ports:
- name: http
  port: 8080
  protocol: TCP
- name: tcp-off
  port: 9999
  protocol: TCP
---
apiVersion: v1
kind: Service
metadata:
  name: kube-dns
  namespace: kube-system
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2127
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.10
  clusterIPs:
  - 10.96.0.10
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: coredns
  ports:
  - name: dns-tcp
    port: 53
    targetPort: 53
    protocol: TCP
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
addressType: IPv4
metadata:
  name: kube-dns-x1
  namespace: kube-system
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2128
  labels:
    kubernetes.io/service-name: kube-dns
    endpointslice.kubernetes.io/managed-by: endpointslice-controller.k8s.io
endpoints:
- addresses:
  - 10.244.1.92
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: kube-system
    name: coredns-0
    uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2108
ports:
- name: dns-tcp
  port: 53
  protocol: TCP
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: deny
  namespace: amb
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  selector:
    matchLabels:
      app: deny
  mtls:
    mode: PERMISSIVE
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata:
  name: port
  namespace: amb
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  selector:
    matchLabels:
      app: port
  mtls:
    mode: STRICT
  portLevelMtls:
    9000:
      mode: PERMISSIVE
---
apiVersion: v1
kind: Pod
metadata:
  name: late-0
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2201
  labels:
    app: late
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: late
  containers:
  - name: app
    image: lab/app:1
status:
  phase: Running
  podIP: 10.244.1.86
  podIPs:
  - ip: 10.244.1.86
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: late-1
  namespace: amb
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2202
  labels:
    app: open
  annotations:
    ambient.istio.io/redirection: enabled
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: open
  containers:
  - name: app
    image: lab/app:1
status:
  phase: Running
  podIP: 10.244.1.87
  podIPs:
  - ip: 10.244.1.87
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: node-agent-0
  namespace: kube-system
  uid: 7a1c2f0e-3a38-4f7a-9d39-3a0c6f5d2203
  labels:
    app: node-agent
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  hostNetwork: true
  nodeName: node-1
  serviceAccountName: node-agent
  containers:
  - name: app
    image: lab/app:1
status:
  phase: Running
  podIP: 192.0.2.1
  podIPs:
  - ip: 192.0.2.1
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'True'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: deny-api
  namespace: amb
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  selector:
    matchLabels:
      app: deny
  action: DENY
  rules:
  - from:
    - source:
        principals:
        - cluster.local/ns/amb/sa/api
    to:
    - operation:
        ports:
        - '9000'
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata:
  name: deny-open
  namespace: amb
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  selector:
    matchLabels:
      app: deny
  action: DENY
  rules:
  - from:
    - source:
        serviceAccounts:
        - open
    to:
    - operation:
        ports:
        - '9000'
        methods:
        - POST
