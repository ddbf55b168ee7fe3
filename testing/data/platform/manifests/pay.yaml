# Payments are routed with the Gateway API, and deny by default.
apiVersion: v1
kind: Namespace
metadata: {name: mart-pay, labels: {istio-injection: enabled}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: mart-pay}
spec:
  mtls: {mode: STRICT}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: orders, namespace: mart-pay}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: orders, namespace: mart-pay}
spec:
  selector: {matchLabels: {app: orders}}
  template:
    metadata: {labels: {app: orders}}
    spec:
      serviceAccountName: orders
      containers:
      - name: app
        image: localhost/app:1
        ports: [{name: http, containerPort: 8080}, {name: grpc, containerPort: 7070}]
        env:
        - {name: LEDGER_ADDR, value: "ledger.mart-data:9000"}
---
apiVersion: v1
kind: Service
metadata: {name: orders, namespace: mart-pay}
spec:
  selector: {app: orders}
  ports:
  - {name: http, port: 80, targetPort: 8080}
  - {name: grpc, port: 7070, targetPort: 7070}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: api, namespace: mart-pay}
spec:
  parentRefs: [{name: partners, namespace: mart-edge}]
  hostnames: [api.partners.example]
  rules:
  - matches: [{path: {type: PathPrefix, value: /orders}}]
    backendRefs: [{name: orders, port: 80}]
  - matches: [{path: {type: PathPrefix, value: /catalog}}]
    backendRefs: [{name: catalog, namespace: mart-shop, port: 80}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: allow-nothing, namespace: mart-pay}
spec: {}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: orders, namespace: mart-pay}
spec:
  selector: {matchLabels: {app: orders}}
  rules:
  - from: [{source: {principals: [cluster.local/ns/mart-shop/sa/web]}}]
    to: [{operation: {ports: ["7070"], methods: [POST], paths: [/mart.Orders/Place]}}]
  - from: [{source: {principals: [cluster.local/ns/mart-edge/sa/partners-istio]}}]
    to: [{operation: {ports: ["8080"]}}]
