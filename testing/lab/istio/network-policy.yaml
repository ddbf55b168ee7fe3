# The objects of the test of NetworkPolicies, which creates and deletes them.
apiVersion: v1
kind: Namespace
metadata: {name: netpol-lab, labels: {istio-injection: enabled}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: netpol-lab}
spec: {mtls: {mode: PERMISSIVE}}
---
# Policies apply only to new connections, so the client's proxy must keep none. With the short timeout, it answers
# before the client gives up.
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: web, namespace: netpol-lab}
spec:
  host: web
  exportTo: [.]
  trafficPolicy:
    portLevelSettings:
    - port: {number: 80}
      connectionPool: {http: {maxRequestsPerConnection: 1}, tcp: {connectTimeout: 2s}}
---
# A frequent mistake: the rule has the port of the Service, but packets carry the target port.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: web-ingress, namespace: netpol-lab}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress:
  - from: [{podSelector: {}}]
    ports: [{port: 80}]
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: netpol-lab}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 9000}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: netpol-lab}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
      - {name: app, image: "localhost/app:1", args: [serve, "http:8080", "tcp:9000"]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client, namespace: netpol-lab}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      containers:
      - {name: app, image: "localhost/app:1", args: [serve]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: plain, namespace: netpol-lab}
spec:
  selector: {matchLabels: {app: plain}}
  template:
    metadata: {labels: {app: plain, sidecar.istio.io/inject: "false"}}
    spec:
      containers:
      - {name: app, image: "localhost/app:1", args: [serve, "http:8080"]}
