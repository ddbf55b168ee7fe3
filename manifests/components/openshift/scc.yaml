# No other built-in SCC allows hostPath volumes together with the daemon's capabilities. The pod itself is not privileged.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: mesh-tracer-scc
  namespace: mesh-tracer
rules:
- {apiGroups: ["security.openshift.io"], resources: [securitycontextconstraints], resourceNames: [privileged], verbs: [use]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: mesh-tracer-scc
  namespace: mesh-tracer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: mesh-tracer-scc
subjects:
- kind: ServiceAccount
  name: mesh-tracer
  namespace: mesh-tracer
