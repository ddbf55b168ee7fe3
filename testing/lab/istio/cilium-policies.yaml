# Each of these policies denies all calls to the pod `web` or `near` of cilium-objects.yaml. The tests apply one at a time.
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: wrong-port, namespace: cilium-lab, labels: {case: wrong-port}}
spec:
  endpointSelector: {matchLabels: {app: web}}
  ingress: [{fromEndpoints: [{}], toPorts: [{ports: [{port: "80", protocol: TCP}]}]}]
---
apiVersion: cilium.io/v2
kind: CiliumClusterwideNetworkPolicy
metadata: {name: deny-web, labels: {case: deny-web}}
spec:
  endpointSelector: {matchLabels: {io.kubernetes.pod.namespace: cilium-lab}}
  enableDefaultDeny: {egress: false}
  egressDeny: [{toEndpoints: [{matchLabels: {app: web}}]}]
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: admin-denial, labels: {case: admin-denial}}
spec:
  tier: Admin
  priority: 10
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: cilium-lab}}}
  ingress: [{action: Deny, from: [{namespaces: {}}]}]
---
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: cut-near, namespace: cilium-lab, labels: {case: cut-near}}
spec:
  endpointSelector: {matchLabels: {app: near}}
  ingress: [{}]
