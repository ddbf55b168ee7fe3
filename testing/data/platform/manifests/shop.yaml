# The shop is routed with Istio's API. No manifest shows that `web` calls `search`.
apiVersion: v1
kind: Namespace
metadata: {name: mart-shop, labels: {istio-injection: enabled}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: mart-shop}
spec:
  mtls: {mode: STRICT}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: web, namespace: mart-shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: mart-shop}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      containers:
      - name: app
        image: localhost/app:1
        ports: [{name: http, containerPort: 8080}]
        env:
        - {name: CATALOG_URL, value: "http://catalog.mart-shop"}
        - {name: ORDERS_ADDR, value: "orders.mart-pay:7070"}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: mart-shop}
spec:
  selector: {app: web}
  ports:
  - {name: http, port: 80, targetPort: 8080}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: catalog, namespace: mart-shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: catalog-v1, namespace: mart-shop}
spec:
  selector: {matchLabels: {app: catalog, version: v1}}
  template:
    metadata: {labels: {app: catalog, version: v1}}
    spec:
      serviceAccountName: catalog
      containers:
      - name: app
        image: localhost/app:1
        ports: [{name: http, containerPort: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: catalog-v2, namespace: mart-shop}
spec:
  selector: {matchLabels: {app: catalog, version: v2}}
  template:
    metadata: {labels: {app: catalog, version: v2}}
    spec:
      serviceAccountName: catalog
      containers:
      - name: app
        image: localhost/app:1
        ports: [{name: http, containerPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: catalog, namespace: mart-shop}
spec:
  selector: {app: catalog}
  ports:
  - {name: http, port: 80, targetPort: 8080}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: search, namespace: mart-shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: search, namespace: mart-shop}
spec:
  selector: {matchLabels: {app: search}}
  template:
    metadata: {labels: {app: search}}
    spec:
      serviceAccountName: search
      containers:
      - name: app
        image: localhost/app:1
        ports: [{name: http, containerPort: 8080}]
---
apiVersion: v1
kind: Service
metadata: {name: search, namespace: mart-shop}
spec:
  selector: {app: search}
  ports:
  - {name: http, port: 80, targetPort: 8080}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: site, namespace: mart-shop}
spec:
  hosts: [www.mart.example]
  gateways: [mart-edge/site]
  http:
  - match: [{uri: {prefix: /catalog}}]
    route: [{destination: {host: catalog, subset: v1}}]
  - route: [{destination: {host: web.mart-shop.svc.cluster.local, port: {number: 80}}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: catalog, namespace: mart-shop}
spec:
  hosts: [catalog]
  http:
  - route:
    - {destination: {host: catalog, subset: v1}, weight: 50}
    - {destination: {host: catalog, subset: v2}, weight: 50}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: catalog, namespace: mart-shop}
spec:
  host: catalog
  subsets:
  - {name: v1, labels: {version: v1}}
  - {name: v2, labels: {version: v2}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: search, namespace: mart-shop}
spec:
  hosts: [search]
  http:
  - route: [{destination: {host: search}}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: search, namespace: mart-shop}
spec:
  selector: {matchLabels: {app: search}}
  rules:
  - from: [{source: {principals: [cluster.local/ns/mart-shop/sa/web]}}]
    to: [{operation: {methods: [GET], paths: ["/find*"]}}]
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default, namespace: mart-shop}
spec:
  egress:
  - hosts: [./*, mart-pay/*, istio-system/*]
---
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: {name: partners, namespace: mart-shop}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: mart-pay}]
  to: [{group: "", kind: Service, name: catalog}]
