apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data: {mesh: '{}'}
---
apiVersion: v1
kind: Node
metadata: {name: node-1}
status: {addresses: [{type: InternalIP, address: 10.9.0.1}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: edge}
---
apiVersion: v1
kind: Namespace
metadata: {name: shop, labels: {istio-injection: enabled}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web, version: v1}}
    spec: {serviceAccountName: web, containers: [{name: app, image: app, ports: [{containerPort: 8080}]}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  template:
    metadata: {labels: {app: cart}}
    spec: {serviceAccountName: cart, containers: [{name: app, image: app, ports: [{containerPort: 8080}]}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {clusterIP: 10.96.0.11, selector: {app: web}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec:
  clusterIP: 10.96.0.13
  selector: {app: cart}
  ports: [{name: main, port: 8080}, {name: tls, port: 8443}]
---
apiVersion: v1
kind: Pod
metadata: {name: ingress-0, namespace: edge, labels: {istio: ingress}}
spec:
  nodeName: node-1
  serviceAccountName: ingress
  containers: [{name: istio-proxy, image: 'istio/proxyv2:1.30.3', args: [proxy, router]}]
status: {phase: Running, podIP: 10.1.0.13, conditions: [{type: Ready, status: 'True'}]}
---
apiVersion: v1
kind: Service
metadata: {name: ingress, namespace: edge}
spec:
  type: LoadBalancer
  clusterIP: 10.96.0.12
  selector: {istio: ingress}
  ports:
  - {name: http2, port: 80, targetPort: 8080, nodePort: 30080}
  - {name: https, port: 443, targetPort: 8443}
  - {name: tcp, port: 9000}
status: {loadBalancer: {ingress: [{ip: 192.0.2.80}, {ip: 192.0.2.81, ipMode: Proxy}, {hostname: lb.example.net}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: ingress-a, namespace: edge, labels: {kubernetes.io/service-name: ingress}}
addressType: IPv4
endpoints: [{addresses: [10.1.0.13], conditions: {ready: true}, targetRef: {kind: Pod, namespace: edge, name: ingress-0}}]
ports: [{name: http2, port: 8080}, {name: https, port: 8443}, {name: tcp, port: 9000}]
