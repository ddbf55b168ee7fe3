# The revision `canary` of the custom installation names this ConfigMap in SHARED_MESH_CONFIG.
apiVersion: v1
kind: ConfigMap
metadata: {name: shared-canary, namespace: mesh-control}
data:
  mesh: |
    outboundTrafficPolicy: {mode: REGISTRY_ONLY}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: public, namespace: mesh-control}
spec:
  selector: {istio: ingressgateway}
  servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: [public.example]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: public, namespace: mesh-control}
spec:
  hosts: [public.example]
  gateways: [public]
  http: [{route: [{destination: {host: web.shop.svc.corp.example}}]}]
