apiVersion: v1
kind: ResourceQuota
metadata:
  name: mesh-tracer
  namespace: mesh-tracer
spec:
  # The quota only has to exist. Its limit is above the number of nodes of any cluster.
  hard:
    pods: 100k
  scopeSelector:
    matchExpressions:
    - scopeName: PriorityClass
      operator: In
      values: [system-node-critical]
