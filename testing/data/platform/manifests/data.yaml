# A server of plain TCP behind both kinds of policy.
apiVersion: v1
kind: Namespace
metadata: {name: mart-data, labels: {istio-injection: enabled}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: mart-data}
spec:
  mtls: {mode: STRICT}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: ledger, namespace: mart-data}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ledger, namespace: mart-data}
spec:
  selector: {matchLabels: {app: ledger}}
  template:
    metadata: {labels: {app: ledger}}
    spec:
      serviceAccountName: ledger
      containers:
      - name: app
        image: localhost/app:1
        ports: [{name: tcp, containerPort: 9000}]
---
apiVersion: v1
kind: Service
metadata: {name: ledger, namespace: mart-data}
spec:
  selector: {app: ledger}
  ports:
  - {name: tcp, port: 9000, targetPort: 9000}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: ledger, namespace: mart-data}
spec:
  selector: {matchLabels: {app: ledger}}
  rules:
  - from: [{source: {principals: [cluster.local/ns/mart-pay/sa/orders]}}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: ledger, namespace: mart-data}
spec:
  podSelector: {matchLabels: {app: ledger}}
  ingress:
  - from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: mart-pay}}}]
    ports: [{port: 9000}]
