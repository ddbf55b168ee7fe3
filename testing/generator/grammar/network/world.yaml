# The pods that all cases of network policies share, and the calls between them. No pod has a sidecar.
namespaces:
- {name: np-shop, labels: {team: sales, stage: prod}}
- {name: np-bank, labels: {team: money, stage: prod}}
- {name: np-test, labels: {team: sales}}

# Every pod listens on all `ports`. `admin` is the number of its port with that name.
pods:
- {namespace: np-shop, name: web, node: node1, account: front, admin: 9090, labels: {app: web, tier: front}}
- {namespace: np-shop, name: api, node: node2, account: back, admin: 9090, labels: {app: api, tier: back}}
- {namespace: np-shop, name: db, node: node1, account: back, admin: 8081, labels: {app: db}}
- {namespace: np-bank, name: web, node: node2, account: front, labels: {app: web}}
- {namespace: np-bank, name: api, node: node1, account: front, admin: 9090, labels: {app: api, tier: back}}
- {namespace: np-bank, name: db, node: node2, account: back, admin: 8081, labels: {app: db, tier: back}}
- {namespace: np-test, name: web, node: node2, account: back, admin: 9090, labels: {app: web, tier: front}}

ports: [5432, 8080, 8081, 9090]
# The machine's address in the network of the nodes. The runner itself listens and calls there.
outside: 10.88.0.1

container:
  name: app
  image: localhost/busybox:1
  command: [sh, -c, 'for port; do httpd -p $port -h /tmp; done; exec sleep 2147483647', sh, {$each: $ports, $as: port, $do: "${port}"}]

world:
- $each: $namespaces
  $as: namespace
  $do:
  - {apiVersion: v1, kind: Namespace, metadata: $namespace}
  - {$each: [front, back], $as: name, $do: {apiVersion: v1, kind: ServiceAccount, metadata: {name: $name, namespace: $namespace.name}}}
- $each: $pods
  $as: pod
  $do:
  - apiVersion: v1
    kind: Pod
    metadata: {name: $pod.name, namespace: $pod.namespace, labels: $pod.labels}
    spec:
      nodeName: $pod.node
      serviceAccountName: $pod.account
      terminationGracePeriodSeconds: 1
      containers:
      - $merge:
        - $container
        - ports: [{name: http, containerPort: 8080}, {$if: $pod.admin, $then: {name: admin, containerPort: $pod.admin}}]
  - apiVersion: v1
    kind: Service
    metadata: {name: $pod.name, namespace: $pod.namespace, labels: {serves: $pod.name}}
    spec:
      selector: {app: $pod.name}
      ports: [{name: tcp-a, port: 80, targetPort: http}, {name: tcp-b, port: 8080, targetPort: 9090}, {name: tcp-c, port: 5432}]
- $each: [node1, node2]
  $as: node
  $do:
    apiVersion: v1
    kind: Pod
    metadata: {name: $node, namespace: np-test, labels: {app: agent, tier: back}}
    spec: {nodeName: $node, hostNetwork: true, serviceAccountName: back, terminationGracePeriodSeconds: 1, containers: [$container]}
- apiVersion: v1
  kind: Service
  metadata: {name: outside, namespace: np-shop, labels: {serves: outside}}
  spec: {ports: [{name: tcp-a, port: 80, targetPort: 8080}]}
- apiVersion: discovery.k8s.io/v1
  kind: EndpointSlice
  metadata: {name: outside, namespace: np-shop, labels: {kubernetes.io/service-name: outside}}
  addressType: IPv4
  ports: [{name: tcp-a, port: 8080}]
  endpoints: [{addresses: [$outside], conditions: {ready: true}}]

any-pod: {$one: $pods}
any-port: {$one: $ports}
service-port: {$one: [80, 8080, 5432]}
pod-name: {$let: [{pod: $any-pod}], $in: "${pod.namespace}/${pod.name}"}
node-pod-name: {$one: [np-test/node1, np-test/node2]}

# Most policies of a case select the pod `focus`, so most calls begin or end there.
calls:
  $let: [{own: "${focus.namespace}/${focus.name}"}]
  $in:
  - $times: [8, 8]
    $do:
    - {from: $own, to: "@Pod:${pod-name}@:${any-port}"}
    - {from: $pod-name, to: "@Pod:${own}@:${any-port}"}
  - $times: [3, 3]
    $do:
    - {from: $own, to: "@Service:${pod-name}@:${service-port}"}
    - {from: $pod-name, to: "@Service:${own}@:${service-port}"}
    - {from: $pod-name, to: "@Pod:${pod-name}@:${any-port}"}
  - {from: $own, to: "${outside}:${any-port}"}
  - {from: $own, to: "@Service:np-shop/outside@:80"}
  - {from: $outside, to: "@Pod:${own}@:${any-port}"}
  - {from: $own, to: "@Pod:${node-pod-name}@:${any-port}"}
  - {from: $node-pod-name, to: "@Pod:${own}@:${any-port}"}
