apiVersion: v1
kind: Namespace
metadata: {name: istio-system}
---
apiVersion: v1
kind: Namespace
metadata: {name: front}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: Node
metadata: {name: node-1}
status: {addresses: [{type: InternalIP, address: 192.0.2.1}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: 'rootNamespace: istio-system'}
---
apiVersion: v1
kind: Pod
metadata:
  name: ztunnel-0
  namespace: istio-system
  uid: e677222f-864c-5ca1-9141-993694ce07d7
  labels: {app: ztunnel}
spec: {nodeName: node-1, serviceAccountName: ztunnel, containers: [{name: app, image: "lab/app:1"}]}
status: {phase: Running, podIP: 10.244.1.90, podIPs: [{ip: 10.244.1.90}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: client-0
  namespace: front
  uid: 40c3e174-cff4-5abe-9249-8d971f277314
  labels: {app: client}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {nodeName: node-1, serviceAccountName: client, containers: [{name: app, image: "lab/app:1"}]}
status: {phase: Running, podIP: 10.244.1.10, podIPs: [{ip: 10.244.1.10}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: guest-0
  namespace: front
  uid: 553b522e-b3b9-5d41-b02a-d97d4f62b200
  labels: {app: guest}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {nodeName: node-1, serviceAccountName: guest, containers: [{name: app, image: "lab/app:1"}]}
status: {phase: Running, podIP: 10.244.1.11, podIPs: [{ip: 10.244.1.11}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: web-0
  namespace: shop
  uid: 6dac0cb3-57dc-52b5-8300-cd6b85f93802
  labels: {app: web}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {nodeName: node-1, serviceAccountName: web, containers: [{name: app, image: "lab/app:1"}]}
status: {phase: Running, podIP: 10.244.1.20, podIPs: [{ip: 10.244.1.20}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: next-0
  namespace: shop
  uid: 8a702107-d0c6-501c-8c71-760448185b09
  labels: {app: next}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {nodeName: node-1, serviceAccountName: next, containers: [{name: app, image: "lab/app:1"}]}
status: {phase: Running, podIP: 10.244.1.21, podIPs: [{ip: 10.244.1.21}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: solo-0
  namespace: shop
  uid: 6cffe760-ea76-5912-92ff-06bb2194b26b
  labels: {app: solo, istio.io/use-waypoint: for-pods}
  annotations: {ambient.istio.io/redirection: enabled}
spec: {nodeName: node-1, serviceAccountName: solo, containers: [{name: app, image: "lab/app:1"}]}
status: {phase: Running, podIP: 10.244.1.22, podIPs: [{ip: 10.244.1.22}], conditions: [{type: Ready, status: 'True'}]}
---
# This pod is not in the mesh.
apiVersion: v1
kind: Pod
metadata:
  name: plain-0
  namespace: shop
  uid: f3bf405e-bb40-57d4-b4ee-4ea3b6628f01
  labels: {app: plain}
spec: {nodeName: node-1, serviceAccountName: plain, containers: [{name: app, image: "lab/app:1"}]}
status: {phase: Running, podIP: 10.244.1.23, podIPs: [{ip: 10.244.1.23}], conditions: [{type: Ready, status: 'True'}]}
---
# The waypoint of most Services.
apiVersion: v1
kind: Pod
metadata:
  name: waypoint-0
  namespace: shop
  uid: cb7f212d-7513-5a82-9311-96a9244f374d
  labels:
    gateway.istio.io/managed: istio.io-mesh-controller
    gateway.networking.k8s.io/gateway-name: waypoint
    istio.io/dataplane-mode: none
spec: {nodeName: node-1, serviceAccountName: waypoint, containers: [{name: istio-proxy, image: "istio/proxyv2:1.31.0"}]}
status: {phase: Running, podIP: 10.244.1.30, podIPs: [{ip: 10.244.1.30}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Service
metadata: {name: waypoint, namespace: shop, labels: {gateway.istio.io/managed: istio.io-mesh-controller}}
spec:
  clusterIP: 10.96.0.30
  selector: {gateway.networking.k8s.io/gateway-name: waypoint}
  ports:
  - {name: mesh, port: 15008, targetPort: 15008, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: waypoint-1, namespace: shop, labels: {kubernetes.io/service-name: waypoint}}
addressType: IPv4
ports:
- {name: mesh, port: 15008, protocol: TCP}
endpoints: [{addresses: [10.244.1.30], conditions: {ready: true}, targetRef: {kind: Pod, name: waypoint-0, namespace: shop}}]
---
# The waypoint for calls to the address of the pod solo-0.
apiVersion: v1
kind: Pod
metadata:
  name: for-pods-0
  namespace: shop
  uid: 02a5b43a-7766-5fbe-a4e7-5c5b9da9f2fd
  labels:
    gateway.istio.io/managed: istio.io-mesh-controller
    gateway.networking.k8s.io/gateway-name: for-pods
    istio.io/dataplane-mode: none
    istio.io/waypoint-for: workload
spec: {nodeName: node-1, serviceAccountName: for-pods, containers: [{name: istio-proxy, image: "istio/proxyv2:1.31.0"}]}
status: {phase: Running, podIP: 10.244.1.31, podIPs: [{ip: 10.244.1.31}], conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Service
metadata: {name: for-pods, namespace: shop, labels: {gateway.istio.io/managed: istio.io-mesh-controller}}
spec:
  clusterIP: 10.96.0.31
  selector: {gateway.networking.k8s.io/gateway-name: for-pods}
  ports:
  - {name: mesh, port: 15008, targetPort: 15008, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: for-pods-1, namespace: shop, labels: {kubernetes.io/service-name: for-pods}}
addressType: IPv4
ports:
- {name: mesh, port: 15008, protocol: TCP}
endpoints: [{addresses: [10.244.1.31], conditions: {ready: true}, targetRef: {kind: Pod, name: for-pods-0, namespace: shop}}]
---
# This waypoint was ready once, so its Gateway has an address. It has no pod now.
apiVersion: v1
kind: Service
metadata: {name: idle, namespace: shop, labels: {gateway.istio.io/managed: istio.io-mesh-controller}}
spec:
  clusterIP: 10.96.0.32
  selector: {gateway.networking.k8s.io/gateway-name: idle}
  ports:
  - {name: mesh, port: 15008, targetPort: 15008, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: idle-1, namespace: shop, labels: {kubernetes.io/service-name: idle}}
addressType: IPv4
ports:
- {name: mesh, port: 15008, protocol: TCP}
endpoints: []
---
# This waypoint has never had a pod, so its Gateway has no address.
apiVersion: v1
kind: Service
metadata: {name: unborn, namespace: shop, labels: {gateway.istio.io/managed: istio.io-mesh-controller}}
spec:
  clusterIP: 10.96.0.33
  selector: {gateway.networking.k8s.io/gateway-name: unborn}
  ports:
  - {name: mesh, port: 15008, targetPort: 15008, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: unborn-1, namespace: shop, labels: {kubernetes.io/service-name: unborn}}
addressType: IPv4
ports:
- {name: mesh, port: 15008, protocol: TCP}
endpoints: []
---
# The pod of this waypoint has failed. The ztunnels do not know that yet (see apps.yaml).
apiVersion: v1
kind: Pod
metadata:
  name: gone-0
  namespace: shop
  uid: 2750b6eb-da9a-5d48-b70f-0c05c34427fd
  labels:
    gateway.istio.io/managed: istio.io-mesh-controller
    gateway.networking.k8s.io/gateway-name: gone
    istio.io/dataplane-mode: none
spec: {nodeName: node-1, serviceAccountName: gone, containers: [{name: istio-proxy, image: "istio/proxyv2:1.31.0"}]}
status: {phase: Failed, podIP: 10.244.1.34, podIPs: [{ip: 10.244.1.34}], conditions: [{type: Ready, status: 'False'}]}
---
apiVersion: v1
kind: Service
metadata: {name: gone, namespace: shop, labels: {gateway.istio.io/managed: istio.io-mesh-controller}}
spec:
  clusterIP: 10.96.0.34
  selector: {gateway.networking.k8s.io/gateway-name: gone}
  ports:
  - {name: mesh, port: 15008, targetPort: 15008, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: gone-1, namespace: shop, labels: {kubernetes.io/service-name: gone}}
addressType: IPv4
ports:
- {name: mesh, port: 15008, protocol: TCP}
endpoints: []
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop, labels: {istio.io/use-waypoint: waypoint}}
spec:
  clusterIP: 10.96.0.40
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
  - {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}
  - {name: tcp-banner, port: 2525, targetPort: 2525, protocol: TCP}
  - {name: auto, port: 8000, targetPort: 8080, protocol: TCP}
  - {name: http-off, port: 81, targetPort: 7001, protocol: TCP}
  - {name: tcp-off, port: 7000, targetPort: 7000, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, namespace: shop, labels: {kubernetes.io/service-name: web}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
- {name: tcp, port: 9000, protocol: TCP}
- {name: tcp-banner, port: 2525, protocol: TCP}
- {name: auto, port: 8080, protocol: TCP}
- {name: http-off, port: 7001, protocol: TCP}
- {name: tcp-off, port: 7000, protocol: TCP}
endpoints: [{addresses: [10.244.1.20], conditions: {ready: true}, targetRef: {kind: Pod, name: web-0, namespace: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: empty, namespace: shop, labels: {istio.io/use-waypoint: waypoint}}
spec:
  clusterIP: 10.96.0.41
  selector: {app: empty}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
  - {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: empty-1, namespace: shop, labels: {kubernetes.io/service-name: empty}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
- {name: tcp, port: 9000, protocol: TCP}
endpoints: []
---
apiVersion: v1
kind: Service
metadata: {name: guarded, namespace: shop, labels: {istio.io/use-waypoint: waypoint}}
spec:
  clusterIP: 10.96.0.42
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
  - {name: tcp, port: 9000, targetPort: 9000, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: guarded-1, namespace: shop, labels: {kubernetes.io/service-name: guarded}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
- {name: tcp, port: 9000, protocol: TCP}
endpoints: [{addresses: [10.244.1.20], conditions: {ready: true}, targetRef: {kind: Pod, name: web-0, namespace: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: routed, namespace: shop, labels: {istio.io/use-waypoint: waypoint}}
spec:
  clusterIP: 10.96.0.43
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: routed-1, namespace: shop, labels: {kubernetes.io/service-name: routed}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.20], conditions: {ready: true}, targetRef: {kind: Pod, name: web-0, namespace: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: plain, namespace: shop, labels: {istio.io/use-waypoint: waypoint}}
spec:
  clusterIP: 10.96.0.44
  selector: {app: plain}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: plain-1, namespace: shop, labels: {kubernetes.io/service-name: plain}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.23], conditions: {ready: true}, targetRef: {kind: Pod, name: plain-0, namespace: shop}}]
---
# The Services next and solo have no waypoint.
apiVersion: v1
kind: Service
metadata: {name: next, namespace: shop}
spec:
  clusterIP: 10.96.0.45
  selector: {app: next}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: next-1, namespace: shop, labels: {kubernetes.io/service-name: next}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.21], conditions: {ready: true}, targetRef: {kind: Pod, name: next-0, namespace: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: solo, namespace: shop}
spec:
  clusterIP: 10.96.0.46
  selector: {app: solo}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: solo-1, namespace: shop, labels: {kubernetes.io/service-name: solo}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.22], conditions: {ready: true}, targetRef: {kind: Pod, name: solo-0, namespace: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: behind-idle, namespace: shop, labels: {istio.io/use-waypoint: idle}}
spec:
  clusterIP: 10.96.0.47
  selector: {app: next}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: behind-idle-1, namespace: shop, labels: {kubernetes.io/service-name: behind-idle}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.21], conditions: {ready: true}, targetRef: {kind: Pod, name: next-0, namespace: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: behind-unborn, namespace: shop, labels: {istio.io/use-waypoint: unborn}}
spec:
  clusterIP: 10.96.0.48
  selector: {app: next}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: behind-unborn-1, namespace: shop, labels: {kubernetes.io/service-name: behind-unborn}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.21], conditions: {ready: true}, targetRef: {kind: Pod, name: next-0, namespace: shop}}]
---
apiVersion: v1
kind: Service
metadata: {name: behind-gone, namespace: shop, labels: {istio.io/use-waypoint: gone}}
spec:
  clusterIP: 10.96.0.49
  selector: {app: next}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: behind-gone-1, namespace: shop, labels: {kubernetes.io/service-name: behind-gone}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.21], conditions: {ready: true}, targetRef: {kind: Pod, name: next-0, namespace: shop}}]
---
# No waypoint has the name in this label.
apiVersion: v1
kind: Service
metadata: {name: behind-typo, namespace: shop, labels: {istio.io/use-waypoint: typo}}
spec:
  clusterIP: 10.96.0.50
  selector: {app: next}
  ports:
  - {name: http, port: 80, targetPort: 8080, protocol: TCP}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: behind-typo-1, namespace: shop, labels: {kubernetes.io/service-name: behind-typo}}
addressType: IPv4
ports:
- {name: http, port: 8080, protocol: TCP}
endpoints: [{addresses: [10.244.1.21], conditions: {ready: true}, targetRef: {kind: Pod, name: next-0, namespace: shop}}]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: shop}
spec: {mtls: {mode: STRICT}}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: guarded, namespace: shop}
spec:
  targetRefs: [{group: '', kind: Service, name: guarded}]
  rules:
  - from: [{source: {principals: [cluster.local/ns/front/sa/client]}}]
    to: [{operation: {ports: ['9000']}}]
  - from: [{source: {principals: [cluster.local/ns/front/sa/client]}}]
    to: [{operation: {ports: ['80'], notPaths: [/admin]}}]
  - from: [{source: {ipBlocks: [10.244.1.11]}}]
    to: [{operation: {paths: [/by-ip]}}]
  - from: [{source: {remoteIpBlocks: [10.244.1.11]}}]
    to: [{operation: {paths: [/by-remote-ip]}}]
  - to: [{operation: {paths: [/by-destination]}}]
    when: [{key: destination.ip, values: [10.96.0.42]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: no-guests, namespace: shop}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: for-pods}]
  action: DENY
  rules: [{from: [{source: {serviceAccounts: [front/guest]}}]}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: routed, namespace: shop}
spec:
  parentRefs: [{group: '', kind: Service, name: routed}]
  rules:
  - matches: [{path: {type: PathPrefix, value: /status}}]
    backendRefs: [{name: web, port: 80}]
  - matches: [{path: {type: PathPrefix, value: /next}}]
    backendRefs: [{name: next, port: 80}]
  - matches: [{path: {type: PathPrefix, value: /old}}]
    filters: [{type: RequestRedirect, requestRedirect: {hostname: next.shop, statusCode: 301}}]
  - matches: [{path: {type: PathPrefix, value: /missing}}]
    backendRefs: [{name: missing, port: 80}]
---
# A client with a sidecar would follow this route. The waypoint ignores it, because it is in the client's namespace.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: of-the-client, namespace: front}
spec:
  parentRefs: [{group: '', kind: Service, name: web, namespace: shop}]
  rules: [{backendRefs: [{name: empty, namespace: shop, port: 80}]}]
