# What the families of cases share: hosts, backends, policies and calls.

# The name of the rule that writes a case.
family:
  $one: [istio-ingress, istio-ingress, istio-ingress, istio-ingress, istio-ingress, istio-ingress, istio-ingress, istio-ingress,
    gateway-api, gateway-api, gateway-api, gateway-api, gateway-api, gateway-api, gateway-api,
    egress, egress, egress, egress, sidecars, listener-sets, listener-sets]

sites:
- {id: shop, host: shop.example.com, wildcard: "*.example.com"}
- {id: pay, host: pay.example.com, wildcard: "*.example.com"}
- {id: api, host: api.shop.example.com, wildcard: "*.shop.example.com"}
- {id: blog, host: blog.example.org, wildcard: "*.example.org"}

# Usually each site has its own host. Sometimes two teams configure the same one.
some-sites: [{$pick: [2, 4], $from: $sites}, {40%: {$one: $sites}}]

web: {name: web, namespace: gen-shop, http: 80, subsets: [v1, v2]}
api: {name: api, namespace: gen-pay, http: 8080, subsets: [v1]}
legacy: {name: legacy, namespace: gen-out, http: 80, subsets: [v1]}
http-backend: {$one: [$web, $web, $api, $legacy]}
# These backends also have ports for gRPC, TLS and TCP.
full-backend: {$one: [$web, $web, $legacy]}
backend-host: "${backend.name}.${backend.namespace}.svc.cluster.local"

# The ports of the ingress gateway's pod and node, for $port of its Service.
ingress-ports: {$switch: $port, $cases: {"80": {pod: 8080, node: 30980}, "443": {pod: 8443, node: 30943}, else: {pod: $port}}}

# Policies that let the usual calls of the gateway with the identity $principal through.
backend-policies:
- $each: [gen-shop, gen-pay]
  $as: namespace
  $do:
    apiVersion: security.istio.io/v1
    kind: PeerAuthentication
    metadata: {name: default, namespace: $namespace}
    spec: {mtls: {mode: {$one: [STRICT, STRICT, PERMISSIVE]}}}
- 10%:
    apiVersion: security.istio.io/v1
    kind: PeerAuthentication
    metadata: {name: web, namespace: gen-shop}
    spec: {selector: {matchLabels: {app: web}}, portLevelMtls: {"8080": {mode: {$one: [STRICT, PERMISSIVE, DISABLE]}}}}
- 25%:
    $let: [{backend: {$one: [$web, $api]}}]
    $in:
      apiVersion: security.istio.io/v1
      kind: AuthorizationPolicy
      metadata: {name: behind, namespace: $backend.namespace}
      spec:
        selector: {60%: {matchLabels: {app: $backend.name}}}
        rules:
        - from: [{source: {$one: [{principals: [$principal]}, {principals: [$principal]}, {namespaces: [gen-edge, gen-shop]}]}}]
          to: {40%: [{operation: {$one: [{methods: [GET]}, {notPaths: [/v2*, /admin]}, {ports: ["8080", "9000"]}, {hosts: ["*.example.com", "*.cluster.local"]}]}}]}

# The action and the rules of a policy at a gateway.
gateway-policy:
  $let: [{site: {$one: $sites}}]
  $in:
    $one:
    - {action: DENY, rules: [{to: [{operation: {paths: ["/admin*"], ports: ["80", "8080", "443", "8443"]}}]}]}
    - {action: DENY, rules: [{to: [{operation: {methods: [POST]}}]}]}
    - {action: DENY, rules: [{to: [{operation: {hosts: [$site.host, "${site.host}:*"], ports: ["80", "8080"]}}]}]}
    - {action: DENY, rules: [{when: [{key: connection.sni, values: [$site.host]}]}]}
    - {action: DENY, rules: [{from: [{source: {ipBlocks: [198.51.100.0/24]}}]}]}
    - {action: ALLOW, rules: [{to: [{operation: {hosts: ["*.example.com"]}}]}, {to: [{operation: {ports: ["9000", "9443"]}}]}]}
    - {action: ALLOW, rules: [{to: [{operation: {ports: {$pick: [3, 5], $from: ["80", "8080", "443", "8443", "9000", "9443"]}}}]}]}
    - {action: ALLOW, rules: [{}]}
    - {action: ALLOW, rules: [{when: [{key: "request.headers[x-user]", notValues: [guest]}]}]}
    - {action: DENY, rules: [{from: [{source: {notRequestPrincipals: ["*"]}}], to: [{operation: {paths: ["/api/*"], ports: ["80", "8080"]}}]}]}

# Objects in the namespace of the ingress gateways. A rule there has priority over that of the Service's namespace.
edge-objects:
- {70%: $partner-entry}
- 12%:
    apiVersion: networking.istio.io/v1
    kind: DestinationRule
    metadata: {name: edge, namespace: gen-edge}
    spec:
      host: {$one: [web.gen-shop.svc.cluster.local, "*.gen-shop.svc.cluster.local", "*.gen-pay.svc.cluster.local"]}
      exportTo: {50%: ["."]}
      trafficPolicy: {$one: [{loadBalancer: {simple: ROUND_ROBIN}}, {tls: {mode: ISTIO_MUTUAL}}]}
      subsets: {60%: [{name: v1, labels: {version: v2}}]}
- 8%:
    apiVersion: networking.istio.io/v1
    kind: Sidecar
    metadata: {name: default, namespace: gen-edge}
    spec: {egress: [{hosts: [./*, gen-out/*]}], outboundTrafficPolicy: {mode: REGISTRY_ONLY}}

# An outside host that the ingress gateways can route to.
partner-entry:
  apiVersion: networking.istio.io/v1
  kind: ServiceEntry
  metadata: {name: partner, namespace: gen-edge}
  spec:
    hosts: [api.partner.example]
    exportTo: [gen-edge, gen-shop]
    ports: [{name: http, number: 80, protocol: HTTP}]
    resolution: STATIC
    endpoints: [{address: "@pod:gen-out/partner@"}]

request:
  $if: {3%: true}
  $then: {path: /slow, headers: {x-delay: 700ms}}
  $else:
    $merge:
    - path: {$one: [/, /, /cart, /cart/items, /cartoon, /Cart, /api/v1/orders, /api/v2, /admin, /old, "/cart?debug=1", {$one: [/cart/, /cart/../admin, //admin, /%61dmin, /api]}]}
    - $if: {12%: true}
      $then: {method: OPTIONS, headers: {origin: {$one: ["https://app.example.com", "https://app.example.net"]}, access-control-request-method: {85%: POST}}}
      $else: {method: {15%: POST}, headers: {$one: [null, null, null, null, null, {x-user: beta}, {x-user: guest}]}}

# The destination of a call to $port of the gateway $entry.
entry-address:
  $switch: $entry
  $cases:
    ingress:
      $let: [{ports: $ingress-ports}]
      $in:
        $one:
        - "@service:gen-edge/ingress@:${port}"
        - "ingress.gen-edge.svc.cluster.local:${port}"
        - "203.0.113.80:${port}"
        - "@pod:gen-edge/ingress@:${ports.pod}"
        - {$if: $ports.node, $then: "@node@:${ports.node}", $else: "203.0.113.80:${port}"}
    public: {$one: ["@service:gen-edge/public-istio@:${port}", "203.0.113.81:${port}", "@pod:gen-edge/public-istio@:${port}"]}

# A call of a visitor to $port, which sends $send for $site.
visit:
  $let:
  - other: {$one: $sites}
  - name: {$if: {88%: true}, $then: $site.host, $else: {$one: [$other.host, www.example.com, example.com, unknown.example]}}
  - host: {$if: {86%: true}, $then: $name, $else: {$one: ["${name}:${port}", "${name}:${port}", "${name}:8888", Shop.Example.com]}}
  - target: {kind: Call, from: gen-out/visitor, to: $entry-address, send: $send}
  $in:
    $switch: $send
    $cases:
      tcp: $target
      grpc: {$merge: [$target, {host: $host, method: POST, path: {$one: [/shop.Cart/Add, /shop.Cart/List, /shop.Pay/Charge]}}]}
      tls:
        $merge:
        - $target
        - $request
        - {sni: $name, host: $host}
        - {6%: {$one: [{sni: ""}, {host: $other.host}, {host: $other.host}]}}
      else:
        $merge:
        - $target
        - $request
        - {host: $host}
        - {8%: {send: http2}}
        - {6%: {from: gen-shop/cart, to: {$switch: $entry, $cases: {ingress: "@service:gen-edge/ingress@:${port}", public: "@service:gen-edge/public-istio@:${port}"}}}}

# The calls for one server: several that fit it, and sometimes one with another protocol.
visits:
- {$times: {$switch: $send, $cases: {tcp: [1, 2], else: [4, 7]}}, $do: $visit}
- {25%: {$let: [{send: {$one: [http, tls, tcp]}}], $in: $visit}}

sidecars:
  $let: [{principal: cluster.local/ns/gen-shop/sa/cart}, {namespace: gen-shop}]
  $in:
  - $backend-policies
  - $edge-objects
  - $each: {$pick: [2, 3], $from: [$web, $api, $legacy]}
    $as: called
    $do:
      $let: [{backend: $called}, {host: $backend-host}]
      $in:
      - 80%:
        - $subsets
        - apiVersion: networking.istio.io/v1
          kind: VirtualService
          metadata: {name: $backend.name, namespace: $backend.namespace}
          spec: {hosts: [$host], http: {$let: [{namespace: $backend.namespace}, {port: $backend.http}], $in: $http-routes}}
      - $times: [5, 7]
        $do:
          $merge:
          - {kind: Call, from: {$one: [gen-shop/cart, gen-shop/cart, gen-shop/cart, gen-out/visitor]}, send: http}
          - {to: "${host}:${backend.http}", host: {$one: [$host, "${backend.name}.${backend.namespace}"]}}
          - $request
  - $each: {$pick: [1, 2], $from: [web.gen-shop, legacy.gen-out]}
    $as: service
    $do: {kind: Call, from: gen-shop/cart, to: "${service}.svc.cluster.local:9000", send: tcp}
