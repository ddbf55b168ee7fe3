# The objects that stay the same in all cases of ambient mode. These rules replace those of the folder above.

partner:
- {$each: [gen-edge, gen-out], $as: name, $do: {apiVersion: v1, kind: Namespace, metadata: {name: $name}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: gen-side, labels: {istio-injection: enabled}}}
- {apiVersion: v1, kind: Namespace, metadata: {name: gen-shop, labels: {istio.io/dataplane-mode: ambient, team: shop}}}
# The waypoint that this namespace requests does not admit it.
- apiVersion: v1
  kind: Namespace
  metadata:
    name: gen-pay
    labels: {istio.io/dataplane-mode: ambient, team: pay, istio.io/use-waypoint: services, istio.io/use-waypoint-namespace: gen-shop}
- $let: [{name: partner}, {namespace: gen-out}, {labels: {app: partner}}, {listen: ["80"]}, {aliases: null}]
  $in: $application

world:
- $each:
  - {name: services, replicas: 1}
  - {name: all, replicas: 1, for: all, routes: {namespaces: {from: Selector, selector: {matchExpressions: [{key: team, operator: Exists}]}}}}
  - {name: podless, replicas: 0}
  - {name: workloads, replicas: 0, for: workload}
  $as: waypoint
  $do:
  - apiVersion: v1
    kind: ConfigMap
    metadata: {name: $waypoint.name, namespace: gen-shop}
    data:
      deployment: |
        spec:
          replicas: ${waypoint.replicas}
          template: {metadata: {annotations: {proxy.istio.io/config: '${proxy-config}'}}}
  - apiVersion: gateway.networking.k8s.io/v1
    kind: Gateway
    metadata: {name: $waypoint.name, namespace: gen-shop, labels: {istio.io/waypoint-for: $waypoint.for}}
    spec:
      gatewayClassName: istio-waypoint
      infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: $waypoint.name}}
      listeners: [{name: mesh, port: 15008, protocol: HBONE, allowedRoutes: $waypoint.routes}]
- $let: [{aliases: null}, {listen: ["8080", "9000"]}]
  $in:
    $each:
    - {name: web-v1, namespace: gen-shop, labels: {app: web, version: v1}}
    - {name: web-v2, namespace: gen-shop, labels: {app: web, version: v2}}
    - {name: cart, namespace: gen-shop, labels: {app: cart}}
    - {name: api, namespace: gen-pay, labels: {app: api, istio.io/use-waypoint: all, istio.io/use-waypoint-namespace: gen-shop}}
    - {name: teller, namespace: gen-pay, labels: {app: teller}}
    - {name: old, namespace: gen-side, labels: {app: old}}
    $as: pod
    $do: {$let: [{name: $pod.name}, {namespace: $pod.namespace}, {labels: $pod.labels}], $in: $application}
- $deployed-gateway

# A waypoint has only the clusters of its own Services.
marker:
  $each: [{name: services, address: 198.51.100.1}, {name: all, address: 198.51.100.2}]
  $as: waypoint
  $do:
    apiVersion: networking.istio.io/v1
    kind: ServiceEntry
    metadata: {name: "marker-${waypoint.name}", namespace: gen-shop, labels: {istio.io/use-waypoint: $waypoint.name}}
    spec:
      hosts: ["${number}.marker.${waypoint.name}.example"]
      addresses: [$waypoint.address]
      resolution: STATIC
      ports: [{name: http, number: 7999, protocol: HTTP}]
