apiVersion: v1
kind: Namespace
metadata:
  name: shop
  uid: 159e1f8c-463e-cdcf-adcf-5b6de0ea975f
  labels:
    kubernetes.io/metadata.name: shop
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
  name: client
  namespace: shop
  uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f01
  labels:
    app: client
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: default
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
  securityContext:
    sysctls:
    - name: net.ipv4.tcp_syn_retries
      value: '1'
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
  name: server
  namespace: shop
  uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f02
  labels:
    app: server
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: default
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
status:
  phase: Running
  podIP: 10.244.1.11
  podIPs:
  - ip: 10.244.1.11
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
  name: old-0
  namespace: shop
  uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f03
  labels:
    app: old
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: default
  containers:
  - name: app
    image: lab/app:1
    ports:
    - containerPort: 8080
      protocol: TCP
status:
  phase: Failed
  podIP: 10.244.1.97
  podIPs:
  - ip: 10.244.1.97
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions:
  - type: Ready
    status: 'False'
    lastTransitionTime: '2026-08-01T00:00:05Z'
  - type: ContainersReady
    status: 'False'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: old-1
  namespace: shop
  uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f04
  labels:
    app: old
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: default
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
  - type: ContainersReady
    status: 'False'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Pod
metadata:
  name: old-2
  namespace: shop
  uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f05
  labels:
    app: old
  annotations: {}
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  nodeName: node-1
  serviceAccountName: default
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
  - type: ContainersReady
    status: 'False'
    lastTransitionTime: '2026-08-01T00:00:05Z'
---
apiVersion: v1
kind: Service
metadata:
  name: server
  namespace: shop
  uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f06
  creationTimestamp: '2026-08-01T00:00:00Z'
spec:
  clusterIP: 10.96.0.11
  clusterIPs:
  - 10.96.0.11
  type: ClusterIP
  ipFamilies:
  - IPv4
  selector:
    app: server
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
  name: server-p4d7w
  namespace: shop
  labels:
    kubernetes.io/service-name: server
  uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f07
endpoints:
- addresses:
  - 10.244.1.11
  conditions:
    ready: true
    serving: true
    terminating: false
  nodeName: node-1
  targetRef:
    kind: Pod
    namespace: shop
    name: server
    uid: 7b2d3f1e-4b49-4a8b-8e4a-4b1d7a6e3f02
ports:
- name: http
  port: 8080
  protocol: TCP
