# What a person needs for `mesh-tracer --all-nodes` and for `kubectl exec` into the daemons. It gives access to the flows
# of all nodes, so it is not bound to anyone: see docs/install.md.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: mesh-tracer-client
  namespace: mesh-tracer
rules:
- {apiGroups: [""], resources: [pods], verbs: [get, list]}
# An exec over a WebSocket is a GET request. Since Kubernetes 1.35, it needs `create` as well.
- {apiGroups: [""], resources: [pods/exec], verbs: [get, create]}
# For `kubectl exec daemonset/mesh-tracer`.
- {apiGroups: ["apps"], resources: [daemonsets], verbs: [get]}
