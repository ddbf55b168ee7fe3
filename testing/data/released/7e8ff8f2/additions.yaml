apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web, namespace: shop, uid: web-timeout, creationTimestamp: '2026-08-01T00:00:00Z'}
spec:
  hosts: [web.shop.svc.cluster.local]
  http: [{timeout: 2s, route: [{destination: {host: web.shop.svc.cluster.local}}]}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web, namespace: shop, uid: web-pool, creationTimestamp: '2026-08-01T00:00:00Z'}
spec:
  host: web.shop.svc.cluster.local
  trafficPolicy: {connectionPool: {tcp: {maxConnections: 2}, http: {http1MaxPendingRequests: 2}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: redis, namespace: data, uid: redis-idle, creationTimestamp: '2026-08-01T00:00:00Z'}
spec:
  host: redis.data.svc.cluster.local
  trafficPolicy: {connectionPool: {tcp: {idleTimeout: 2s}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: istiod, namespace: istio-system, uid: istiod, creationTimestamp: '2026-08-01T00:00:00Z', labels: {app: istiod, istio.io/rev: default}}
spec:
  selector: {matchLabels: {app: istiod}}
  template:
    metadata: {labels: {app: istiod, istio.io/rev: default}}
    spec:
      containers: [{name: discovery, image: 'istio/pilot:1.30.3', env: [{name: REVISION, value: default}]}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system, uid: mesh-config, creationTimestamp: '2026-08-01T00:00:00Z'}
data:
  mesh: |
    rootNamespace: istio-system
    trustDomain: cluster.local
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: legacy, namespace: data, uid: legacy-policy, creationTimestamp: '2026-08-01T00:00:00Z'}
spec:
  podSelector: {matchLabels: {app: legacy}}
  policyTypes: [Ingress]
  ingress: [{ports: [{port: 7000, protocol: TCP}]}]
