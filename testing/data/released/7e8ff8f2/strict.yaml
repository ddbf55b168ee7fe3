apiVersion: v1
kind: Service
metadata: {name: db, namespace: data}
spec:
  clusterIP: None
  selector: {app: db}
  ports: [{name: transport, port: 9300}, {name: api, port: 9200}]
---
apiVersion: v1
kind: Service
metadata: {name: api, namespace: data}
spec:
  selector: {app: web}
  ports: [{name: http, port: 9200, targetPort: 8080}]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: data}
spec: {mtls: {mode: STRICT}}
