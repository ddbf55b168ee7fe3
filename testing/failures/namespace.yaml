# The objects that every scenario has.
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: Namespace
  metadata: {name: "@NAMESPACE@", labels: {istio-injection: enabled}}
- apiVersion: v1
  kind: Service
  metadata: {name: server, annotations: {networking.istio.io/exportTo: "."}}
  spec:
    selector: {app: server}
    ports:
    - {name: http, port: 7481}
    - {name: grpc, port: 7482}
    - {name: tcp, port: 7483}
    - {name: https, port: 7484}
    - {name: grpc-library, port: 7485}
- apiVersion: security.istio.io/v1
  kind: PeerAuthentication
  metadata: {name: default}
  spec: {mtls: {mode: STRICT}}
