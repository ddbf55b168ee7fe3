# The ingress gateway of a scenario that has the field `gateway`. The runner adds the servers, and the Secret `shop`.
apiVersion: v1
kind: List
items:
- apiVersion: networking.istio.io/v1
  kind: Gateway
  metadata: {name: shop}
  spec:
    # A Gateway selects pods of all namespaces, so the label is unique.
    selector: {istio: "@NAMESPACE@"}
    servers:
    - {port: {number: 80, name: http, protocol: HTTP}, hosts: ["./@HOST@", "./*.@HOST@"]}
    - {port: {number: 443, name: https, protocol: HTTPS}, hosts: ["./@HOST@"], tls: {mode: SIMPLE, credentialName: shop}}
- apiVersion: v1
  kind: ServiceAccount
  metadata: {name: gateway}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: {name: gateway}
  rules: [{apiGroups: [""], resources: [secrets], verbs: [get, list, watch]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: gateway}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: gateway}
  subjects: [{kind: ServiceAccount, name: gateway, namespace: "@NAMESPACE@"}]
- apiVersion: v1
  kind: Service
  metadata: {name: gateway, annotations: {networking.istio.io/exportTo: "."}}
  spec:
    selector: {app: gateway}
    ports:
    - {name: http, port: 80, targetPort: 8080}
    - {name: https, port: 443, targetPort: 8443}
    - {name: http-unused, port: 81, targetPort: 8081}
- apiVersion: apps/v1
  kind: Deployment
  metadata: {name: gateway}
  spec:
    selector: {matchLabels: {app: gateway}}
    template:
      metadata:
        annotations: {inject.istio.io/templates: "gateway,dns"}
        labels: {app: gateway, istio: "@NAMESPACE@", sidecar.istio.io/inject: "true"}
      spec:
        nodeName: "@NODE@"
        serviceAccountName: gateway
        containers: [{name: istio-proxy, image: auto, imagePullPolicy: IfNotPresent}]
