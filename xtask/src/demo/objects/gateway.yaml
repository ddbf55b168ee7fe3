apiVersion: v1
kind: Pod
metadata:
  name: ingress
  namespace: shop
  uid: ingress-pod
  creationTimestamp: '2026-08-01T00:00:00Z'
  labels: {istio: ingress}
spec:
  nodeName: node-1
  serviceAccountName: ingress
  containers: [{name: istio-proxy, image: 'istio/proxyv2:1.30.3', args: [proxy, router]}]
status:
  phase: Running
  podIP: 10.244.1.80
  podIPs: [{ip: 10.244.1.80}]
  hostIP: 192.0.2.1
  startTime: '2026-08-01T00:00:00Z'
  conditions: [{type: Ready, status: 'True'}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: public, namespace: shop, uid: public-gateway, creationTimestamp: '2026-08-01T00:00:00Z'}
spec:
  selector: {istio: ingress}
  servers: [{port: {number: 8080, name: http, protocol: HTTP}, hosts: [shop.example.com]}]
---
# The mistake: `gateways` has the name of the gateway's pod, instead of the name of the Gateway.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: site, namespace: shop, uid: site-routes, creationTimestamp: '2026-08-01T00:00:00Z'}
spec:
  hosts: [shop.example.com]
  gateways: [ingress]
  http: [{route: [{destination: {host: web.shop.svc.cluster.local, port: {number: 8080}}}]}]
