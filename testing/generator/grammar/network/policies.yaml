# A case: network policies of one kind or of several, and calls. The runner gives each policy its name.
case:
  $let: [{focus: $any-pod}]
  $in:
    calls: $calls
    policies:
      $one:
      - {$times: [1, 2], $do: $network-policy}
      - {$times: [1, 2], $do: $cilium-policy}
      - {$times: [1, 2], $do: $clusterwide-policy}
      - {$times: [1, 3], $do: $cluster-policy}
      - {$times: [2, 3], $do: {$one: [$network-policy, $cilium-policy, $clusterwide-policy]}}
      - [$cluster-policy, {$times: [1, 3], $do: {$one: [$network-policy, $cilium-policy, $clusterwide-policy, $cluster-policy]}}]

app: {$one: [web, api, db]}
home: {$one: [$focus.namespace, $focus.namespace, $focus.namespace, $any-pod.namespace]}
subject: {$one: [{}, {matchLabels: {app: $focus.name}}, {matchLabels: $focus.labels}, $pod-selector]}
rule-count: {$one: [[0, 1], [1, 2], [1, 3], [2, 3]]}
pod-selector:
  $one:
  - {}
  - matchLabels: {app: $app}
  - matchLabels: {tier: {$one: [front, back]}}
  - matchExpressions: [{key: app, operator: {$one: [In, NotIn]}, values: {$pick: [1, 2], $from: [web, api, db]}}]
  - matchExpressions: [{$one: [{key: tier, operator: {$one: [Exists, DoesNotExist]}}, {key: tier, operator: NotIn, values: [front]}]}]
namespace-selector:
  $one:
  - {}
  - matchLabels: {team: {$one: [sales, money]}}
  - matchLabels: {kubernetes.io/metadata.name: $any-pod.namespace}
  - matchExpressions: [{key: stage, operator: {$one: [Exists, DoesNotExist]}}]
cidr: {$one: [0.0.0.0/0, 10.0.0.0/8, 10.88.0.0/24, "${outside}/32", 10.244.0.0/16, 10.96.0.0/16]}
block: {$one: [{cidr: $cidr}, {cidr: {$one: [0.0.0.0/0, 10.0.0.0/8]}, except: [{$one: [10.88.0.0/24, 10.244.1.0/24]}]}]}
port-name: {$one: [http, admin]}
port-range: {$one: [{start: 8080, end: 8081}, {start: 8081, end: 9090}, {start: 80, end: 8079}]}

network-policy:
  apiVersion: networking.k8s.io/v1
  kind: NetworkPolicy
  metadata: {namespace: $home}
  spec:
    podSelector: $subject
    policyTypes: {60%: {$pick: [1, 2], $from: [Ingress, Egress]}}
    ingress: {80%: {$times: $rule-count, $do: {from: $peers, ports: $policy-ports}}}
    egress: {70%: {$times: $rule-count, $do: {to: $peers, ports: $policy-ports}}}
peers:
  85%:
    $times: $rule-count
    $do: {$one: [{podSelector: $pod-selector}, {namespaceSelector: $namespace-selector}, $namespaced-pods, {ipBlock: $block}]}
namespaced-pods: {namespaceSelector: $namespace-selector, podSelector: $pod-selector}
policy-ports:
  60%:
    $times: [0, 2]
    $do:
      $merge:
      - {protocol: {$one: [null, TCP, TCP, UDP]}}
      - $one: [{}, {port: $any-port}, {port: $service-port}, {port: $port-name}, {$let: [{range: $port-range}], $in: {port: $range.start, endPort: $range.end}}]

cilium-policy: {$merge: [{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {namespace: $home}}, $cilium-specs]}
clusterwide-policy: {$merge: [{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy}, $cilium-specs]}
cilium-specs: {$one: [{spec: $cilium-spec}, {spec: $cilium-spec}, {spec: {30%: $cilium-spec}, specs: {$times: [1, 2], $do: $cilium-spec}}]}
cilium-spec:
  $merge:
  - endpointSelector: {$one: [$subject, $subject, $subject, $endpoints]}
    enableDefaultDeny: {25%: {ingress: {$one: [null, true, false, false]}, egress: {$one: [null, true, false, false]}}}
  - $one: [$cilium-ingress, $cilium-egress, [$cilium-ingress, $cilium-egress]]
cilium-ingress:
  $one:
  - ingress: {$times: $rule-count, $do: $ingress-rule}
  - ingress: {$times: $rule-count, $do: $ingress-rule}
  - {ingress: {80%: [{$one: [$ingress-rule, {fromEntities: [all]}]}]}, ingressDeny: {$times: [0, 2], $do: $ingress-rule}}
cilium-egress:
  $one:
  - egress: {$times: $rule-count, $do: $egress-rule}
  - egress: {$times: $rule-count, $do: $egress-rule}
  - {egress: {80%: [{$one: [$egress-rule, {toEntities: [all]}]}]}, egressDeny: {$times: [0, 2], $do: $egress-rule}}
ingress-rule:
  $merge:
  - toPorts: $cilium-ports
  - $one:
    - {}
    - fromEndpoints: $endpoint-list
    - fromEndpoints: $endpoint-list
    - fromEntities: $entities
    - $one: [{fromCIDR: [{90%: $cidr}]}, {fromCIDRSet: [{90%: $block}]}]
egress-rule:
  $merge:
  - toPorts: $cilium-ports
  - $one:
    - {}
    - toEndpoints: $endpoint-list
    - toEndpoints: $endpoint-list
    - toEntities: $entities
    - $one: [{toCIDR: [{90%: $cidr}]}, {toCIDRSet: [{90%: $block}]}]
    - toServices: {$times: $rule-count, $do: $service}
entities: {$pick: $rule-count, $from: [all, cluster, world, cluster-mesh, host, remote-node, kube-apiserver, health, unmanaged, none]}
service:
  $let: [{name: {$one: [web, api, db, outside]}}, {namespace: {80%: $any-pod.namespace}}]
  $in:
    $one:
    - k8sService: {serviceName: $name, namespace: $namespace}
    - k8sServiceSelector: {selector: {matchLabels: {serves: $name}}, namespace: $namespace}
endpoint-list: {$times: $rule-count, $do: $endpoints}
endpoints:
  $merge:
  - $one:
    - $pod-selector
    - $pod-selector
    - matchLabels: {$one: [{"k8s:app": $app}, {"any:app": $app}]}
    - matchLabels: {io.cilium.k8s.policy.serviceaccount: {$one: [front, back]}}
  - 60%:
      $one:
      - matchLabels: {$one: [{"k8s:io.kubernetes.pod.namespace": $any-pod.namespace}, {io.kubernetes.pod.namespace: $any-pod.namespace}]}
      - matchLabels: {$one: [{"k8s:io.cilium.k8s.namespace.labels.team": sales}, {io.cilium.k8s.namespace.labels.stage: prod}]}
      - matchExpressions: [{key: "k8s:io.kubernetes.pod.namespace", operator: Exists}]
      - matchExpressions: [{key: io.kubernetes.pod.namespace, operator: {$one: [In, NotIn]}, values: [$any-pod.namespace]}]
  - 10%: {matchLabels: {io.cilium.k8s.policy.cluster: {$one: [default, other]}}}
cilium-ports: {55%: [{92%: {ports: {$times: $rule-count, $do: $cilium-port}}}]}
cilium-port:
  $merge:
  - {protocol: {$one: [null, TCP, TCP, ANY, UDP]}}
  - $one:
    - port: "${any-port}"
    - port: {$one: ["0", "${service-port}", "${service-port}"]}
    - port: $port-name
    - {$let: [{range: $port-range}], $in: {port: "${range.start}", endPort: $range.end}}

# Kubernetes leaves the order of equal priorities open, so the runner adds the policy's position in its case.
cluster-policy:
  apiVersion: policy.networking.k8s.io/v1alpha2
  kind: ClusterNetworkPolicy
  spec:
    $merge:
    - tier: {$one: [Admin, Baseline]}
      priority: {$one: [10, 20, 30]}
      subject: {$one: [{namespaces: $namespace-selector}, {pods: {namespaceSelector: {}, podSelector: $subject}}]}
    - $pick: [1, 2]
      $from:
      - ingress: {$times: [1, 3], $do: {action: $action, protocols: $protocols, from: {$times: [1, 2], $do: $cluster-peer}}}
      - egress:
          $times: [1, 3]
          $do:
            $one:
            - {action: $action, protocols: $protocols, to: {$times: [1, 2], $do: $cluster-peer}}
            - {action: $action, protocols: $protocols, to: [$cluster-peer]}
            - {action: $action, protocols: {40%: [$numbered-protocol]}, to: [{$one: [{networks: [$cidr]}, {nodes: $node-selector}]}]}
node-selector: {$one: [{}, {matchLabels: {kubernetes.io/hostname: node1}}]}
action: {$one: [Accept, Deny, Deny, Pass]}
cluster-peer: {$one: [{namespaces: $namespace-selector}, {pods: $namespaced-pods}]}
protocols: {50%: {$times: [1, 2], $do: {$one: [$numbered-protocol, $numbered-protocol, {destinationNamedPort: $port-name}]}}}
numbered-protocol:
  $one:
  - tcp: {destinationPort: {number: $any-port}}
  - tcp: {destinationPort: {range: $port-range}}
  - udp: {destinationPort: {number: $any-port}}
