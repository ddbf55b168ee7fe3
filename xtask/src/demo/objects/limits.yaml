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
# All other settings are Istio's defaults. Without this object, they would be unknown, which is a gap.
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: "rootNamespace: istio-system"
