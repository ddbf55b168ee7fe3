# One gateway of each API.
apiVersion: v1
kind: Namespace
metadata: {name: mart-edge}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: ingress, namespace: mart-edge}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ingress, namespace: mart-edge}
spec:
  selector: {matchLabels: {app: ingress}}
  template:
    metadata:
      labels: {app: ingress, istio: mart-ingress, sidecar.istio.io/inject: "true"}
      annotations: {inject.istio.io/templates: gateway}
    spec:
      serviceAccountName: ingress
      containers: [{name: istio-proxy, image: auto, imagePullPolicy: IfNotPresent}]
---
apiVersion: v1
kind: Service
metadata: {name: ingress, namespace: mart-edge}
spec:
  type: LoadBalancer
  selector: {app: ingress}
  ports:
  - {name: http, port: 80, targetPort: 8080}
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: site, namespace: mart-edge}
spec:
  selector: {istio: mart-ingress}
  servers:
  - port: {name: http, number: 80, protocol: HTTP}
    hosts: ["*.mart.example"]
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: partners, namespace: mart-edge}
spec:
  gatewayClassName: istio
  listeners:
  - name: http
    port: 80
    protocol: HTTP
    hostname: "*.partners.example"
    allowedRoutes: {namespaces: {from: All}}
