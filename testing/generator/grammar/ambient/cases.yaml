# The cases of ambient mode: Services with and without waypoints, policies at pods and at waypoints, and clients of all kinds.

family: ambient

backends:
- {name: web, namespace: gen-shop, ip: 10.96.200.1, pods: [web-v1, web-v2]}
- {name: api, namespace: gen-pay, ip: 10.96.200.2, pods: [api]}

principals:
- cluster.local/ns/gen-shop/sa/cart
- cluster.local/ns/gen-pay/sa/teller
- cluster.local/ns/gen-side/sa/old
- cluster.local/ns/gen-edge/sa/public-istio
- cluster.local/ns/gen-shop/sa/services
- cluster.local/ns/gen-shop/sa/all

some-sources:
  $one:
  - {principals: {$pick: [2, 5], $from: $principals}}
  - {principals: {$pick: [2, 5], $from: $principals}}
  - {namespaces: {$pick: [1, 3], $from: [gen-shop, gen-pay, gen-side, gen-edge]}}
  - {notPrincipals: {$pick: [1, 2], $from: $principals}}

some-operations:
  $one:
  - {ports: {$pick: [1, 2], $from: ["80", "8080", "9000"]}}
  - {methods: [GET]}
  - {methods: [POST], ports: [{$one: ["80", "8080"]}]}
  - {notPaths: [/admin*], ports: ["80", "8080"]}

some-rules:
  action: {$one: [ALLOW, ALLOW, ALLOW, DENY]}
  rules:
    $times: [1, 2]
    $do: {$one: [{from: [{source: $some-sources}]}, {from: [{source: $some-sources}]}, {to: [{operation: $some-operations}]}, {from: [{source: $some-sources}], to: [{operation: $some-operations}]}]}

service:
  apiVersion: v1
  kind: Service
  metadata:
    name: $backend.name
    namespace: $backend.namespace
    labels:
      $merge:
      - {80%: {istio.io/use-waypoint: {$one: [services, services, all, all, all, none]}, istio.io/use-waypoint-namespace: gen-shop}}
      - {50%: {istio.io/ingress-use-waypoint: {$one: ["true", "true", "false"]}}}
      - {app: $backend.name}
  spec:
    clusterIP: $backend.ip
    selector: {app: $backend.name}
    ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 9000}]

policies:
- apiVersion: security.istio.io/v1
  kind: PeerAuthentication
  metadata: {name: default, namespace: $backend.namespace}
  spec: {mtls: {mode: {$one: [STRICT, PERMISSIVE]}}}
- 55%:
    apiVersion: security.istio.io/v1
    kind: AuthorizationPolicy
    metadata: {name: at-pods, namespace: $backend.namespace}
    spec: {$merge: [{selector: {matchLabels: {app: $backend.name}}}, $some-rules]}
- 55%:
    apiVersion: security.istio.io/v1
    kind: AuthorizationPolicy
    metadata: {name: at-waypoint, namespace: $backend.namespace}
    spec:
      $merge:
      - $some-rules
      - targetRefs: [{$one: [{group: "", kind: Service, name: $backend.name}, {group: "", kind: Service, name: $backend.name}, {group: gateway.networking.k8s.io, kind: Gateway, name: all}]}]

routes:
  apiVersion: networking.istio.io/v1
  kind: VirtualService
  metadata: {name: $backend.name, namespace: $backend.namespace}
  spec:
    hosts: [$backend-host]
    http:
    - {50%: {match: [{uri: {prefix: /admin}}], directResponse: {status: 410}}}
    - {match: {40%: [{method: {exact: GET}}]}, route: [{destination: {host: $backend-host, port: {number: 80}}}]}

ambient-request: {method: {$one: [GET, GET, POST]}, path: {$one: [/, /cart, /admin]}}

ambient-call:
  $let:
  - from: {$one: [gen-shop/cart, gen-shop/cart, gen-shop/cart, gen-pay/teller, gen-pay/teller, gen-side/old, gen-out/partner]}
  - pod: {$one: $backend.pods}
  - by-pod: {address: "@pod:${backend.namespace}/${pod}@", http: 8080}
  # kube-proxy may not know the new Service yet.
  - to: {$switch: $from, $cases: {gen-out/partner: $by-pod, else: {$if: {25%: true}, $then: $by-pod, $else: {address: $backend.ip, http: 80}}}}
  $in:
    $if: {25%: true}
    $then: {kind: Call, from: $from, to: "${to.address}:9000", send: tcp}
    $else: {$merge: [{kind: Call, from: $from, to: "${to.address}:${to.http}", send: http, host: $backend-host}, $ambient-request]}

ambient:
- {$merge: [$idle-gateway, {spec: {listeners: [{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}]}}]}
- $each: $backends
  $as: backend
  $do:
  - $service
  - $policies
  - {35%: $routes}
  - apiVersion: gateway.networking.k8s.io/v1
    kind: HTTPRoute
    metadata: {name: $backend.name, namespace: $backend.namespace}
    spec:
      parentRefs: [{name: public, namespace: gen-edge, sectionName: http}]
      hostnames: ["${backend.name}.example.com"]
      rules: [{backendRefs: [{name: $backend.name, port: 80}]}]
  - {$times: [7, 9], $do: $ambient-call}
  - $times: [1, 2]
    $do: {$merge: [{kind: Call, from: gen-out/partner, to: "@pod:gen-edge/public-istio@:80", send: http, host: "${backend.name}.example.com"}, $ambient-request]}
