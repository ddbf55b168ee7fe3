# Istio's Gateways and VirtualServices at the ingress gateway.

istio-ingress:
  $let: [{entry: ingress}, {principal: cluster.local/ns/gen-edge/sa/ingress}]
  $in:
  - {$each: $some-sites, $as: site, $do: $istio-site}
  - $backend-policies
  - $edge-objects
  - 25%:
      apiVersion: security.istio.io/v1
      kind: AuthorizationPolicy
      metadata: {name: gen-entry, namespace: {$one: [gen-edge, gen-edge, istio-system]}}
      spec: {$merge: [{selector: {matchLabels: {istio: gen-ingress}}}, $gateway-policy]}
  - {50%: {$let: [{site: {$one: $sites}}, {port: {$one: [80, 443, 8081]}}, {send: {$one: [http, tls]}}], $in: $visit}}

istio-site:
  $let:
  - style: {$one: [http, http, http, http, https, https, https, both, both, redirect, redirect, passthrough, passthrough, tcp, terminated, grpc, {$one: [mutual, https]}]}
  - backend: {$switch: $style, $cases: {passthrough: $full-backend, tcp: $full-backend, terminated: $full-backend, grpc: $full-backend, else: $http-backend}}
  - namespace: {$one: [$backend.namespace, $backend.namespace, gen-edge]}
  # Sites that choose the same name share a Gateway.
  - gateway: {$one: [{name: shared, namespace: gen-edge}, {name: "${word}-${site.id}", namespace: gen-edge}, {name: "${word}-${site.id}", namespace: $namespace}]}
  - reference: {$switch: $namespace, $cases: {"${gateway.namespace}": {$one: [$gateway.name, "${gateway.namespace}/${gateway.name}"]}, else: "${gateway.namespace}/${gateway.name}"}}
  - http-port: {$one: [80, 80, 80, 80, 80, 8081]}
  - tls-port: {$one: [443, 443, 443, 443, 9443]}
  - secret: {$one: [site-cert, site-cert, other-cert]}
  - servers:
      $switch: $style
      $cases:
        http: [{port: $http-port, protocol: {$one: [HTTP, HTTP, HTTP, HTTP2]}, send: http}]
        grpc: [{port: $http-port, protocol: {$one: [GRPC, HTTP2, HTTP]}, send: grpc}]
        https: [{port: $tls-port, protocol: HTTPS, send: tls, tls: {$merge: [{mode: SIMPLE, credentialName: $secret}, {30%: $tls-limits}]}}]
        mutual: [{port: $tls-port, protocol: HTTPS, send: tls, tls: {mode: {$one: [MUTUAL, OPTIONAL_MUTUAL]}, credentialName: $secret}}]
        both:
        - {port: $http-port, protocol: HTTP, send: http}
        - {port: $tls-port, protocol: HTTPS, send: tls, tls: {mode: SIMPLE, credentialName: $secret}}
        redirect:
        - {port: $http-port, protocol: HTTP, send: http, tls: {httpsRedirect: true}}
        - {port: $tls-port, protocol: HTTPS, send: tls, tls: {mode: SIMPLE, credentialName: $secret}}
        passthrough: [{port: $tls-port, protocol: {$one: [TLS, HTTPS]}, send: tls, tls: {mode: PASSTHROUGH}}]
        terminated: [{port: $tls-port, protocol: TLS, send: tls, tls: {mode: SIMPLE, credentialName: $secret}}]
        tcp: [{port: 9000, protocol: TCP, send: tcp}]
  - server-name: {$one: [$site.host, $site.host, $site.host, $site.wildcard]}
  - first: {$one: $servers}
  - port: $first.port
  - delegate: {$switch: $style, $cases: {http: {25%: "${word}-inner"}, both: {25%: "${word}-inner"}}}
  $in:
  - apiVersion: networking.istio.io/v1
    kind: Gateway
    metadata: $gateway
    spec:
      selector: {istio: gen-ingress}
      servers: {$each: $servers, $as: server, $do: $istio-server}
  - apiVersion: networking.istio.io/v1
    kind: VirtualService
    metadata: {name: "${word}-${site.id}", namespace: $namespace}
    spec:
      $merge:
      - hosts: {$switch: $style, $cases: {passthrough: [$server-name], else: $route-hosts}}
        gateways: [$reference, {10%: {$switch: $style, $cases: {http: gen-edge/shared}}}]
        exportTo: {15%: {$one: [["*"], [gen-edge], [gen-edge, gen-egress]]}}
      - $switch: $style
        $cases:
          passthrough: {tls: [{match: [{sniHosts: [$server-name], port: {50%: $port}}], route: [{destination: {$let: [{number: 443}], $in: $destination}}]}]}
          terminated: {tcp: [{match: {50%: [{port: $port}]}, route: [{destination: {$let: [{number: 9000}], $in: $destination}}]}]}
          tcp: {tcp: [{match: {60%: [{port: $port}]}, route: [{destination: {$let: [{number: 9000}], $in: $destination}}]}]}
          grpc: {http: [{match: {50%: [{uri: {prefix: /shop.Cart/}}]}, route: [{destination: {$let: [{number: 7070}], $in: $destination}}]}]}
          else: {http: [{$if: $delegate, $then: {match: [{uri: {prefix: /api}}], delegate: {name: $delegate, namespace: $backend.namespace}}}, $http-routes]}
  - $subsets
  - {$if: $delegate, $then: $delegate-routes}
  - {$each: $servers, $as: server, $do: {$let: [{port: $server.port}, {send: $server.send}], $in: $visits}}

delegate-routes:
  apiVersion: networking.istio.io/v1
  kind: VirtualService
  metadata: {name: $delegate, namespace: $backend.namespace}
  spec:
    http:
      $let: [{namespace: $backend.namespace}]
      $in:
      - match: [{$one: [{uri: {prefix: /api/v1}}, {uri: {exact: /api/v2}}, {headers: {x-user: {exact: beta}}}, {uri: {prefix: /cart}}]}]
        route: $http-destinations
      - {50%: {route: $http-destinations}}

route-hosts: {$one: [[$site.host], [$site.host], [$site.host], [$site.host], [$site.host], [$site.host, www.example.com], [$site.wildcard], ["*"]]}

istio-server:
  $let:
  - port: $server.port
  - ports: $ingress-ports
  - host: {$one: [$site.host, $site.host, $site.host, $site.host, $site.host, $site.wildcard, $site.wildcard, "*"]}
  $in:
    port:
      # A server may name the port of the Service or that of the pod.
      number: {$one: [$port, $port, $port, $port, $port, $ports.pod]}
      name: "${word}-${site.id}"
      protocol: $server.protocol
    hosts: [{$one: [$host, $host, $host, $host, "*/${host}", "${namespace}/${host}"]}, {10%: www.example.com}]
    tls: $server.tls

# The port $number of $backend, as an object in $namespace names it.
destination:
  host: {$switch: $namespace, $cases: {"${backend.namespace}": {$one: [$backend.name, $backend-host]}, else: $backend-host}}
  port: {$switch: $backend.name, $cases: {api: {50%: {number: $number}}, else: {number: $number}}}
  subset: {35%: {$one: $backend.subsets}}

subsets:
  apiVersion: networking.istio.io/v1
  kind: DestinationRule
  metadata: {name: $backend.name, namespace: $backend.namespace}
  spec:
    $merge:
    - {15%: {$one: [{exportTo: ["*"]}, {exportTo: ["*"]}, {workloadSelector: {matchLabels: {app: cart}}}]}}
    - host: {$one: [$backend.name, $backend-host]}
      trafficPolicy: {15%: {tls: {mode: {$switch: $backend.name, $cases: {legacy: DISABLE, else: ISTIO_MUTUAL}}}}}
      subsets: {$each: $backend.subsets, $as: version, $do: {name: $version, labels: {version: $version}}}

http-destinations:
  $let: [{number: $backend.http}]
  $in:
    $if: {8%: true}
    $then: [{destination: {host: idle.gen-shop.svc.cluster.local}, weight: 0}, {destination: $destination, weight: 100}]
    $else: [{destination: $destination}]

http-routes:
- {30%: {match: [{uri: {exact: /slow}}], route: $http-destinations, timeout: 0.4s}}
- $times: [0, 3]
  $do:
    $merge:
    - match: {$times: {$one: [[1, 1], [1, 1], [2, 2]]}, $do: $http-match}
    - $one:
      - {route: $http-destinations}
      - {route: $http-destinations}
      - {route: $http-destinations, rewrite: {$one: [{uri: /v2}, {uri: /}, {uriRegexRewrite: {match: "^/[a-z]+(.*)", rewrite: '/admin\1'}}]}}
      - {route: $http-destinations, headers: {request: {set: {x-site: gateway}}}, mirror: {10%: {host: idle.gen-shop.svc.cluster.local}}}
      - {route: $http-destinations, timeout: 5s, retries: {50%: {attempts: 2}}}
      - {route: [{destination: {host: api.gen-pay.svc.cluster.local}}]}
      - {route: [{destination: {host: legacy.gen-out.svc.cluster.local, port: {number: 80}}}]}
      - {route: $http-destinations, rewrite: {authority: inner.example.net}}
      - {route: [{destination: {host: api.partner.example}}]}
      - {redirect: {uri: /new, redirectCode: {40%: {$one: [302, 308]}}}}
      - {directResponse: {status: {$one: [200, 403, 404, 503]}, body: {50%: {string: closed}}}}
- 85%:
    route: $http-destinations
    corsPolicy: {30%: {allowOrigins: [{$one: [{exact: "https://app.example.com"}, {exact: "*"}, {regex: ".*[.]net"}]}], unmatchedPreflights: {40%: IGNORE}}}
- {10%: {match: [$http-match], route: $http-destinations}}
- {route: $http-destinations, match: [{uri: {exact: /}}]}

http-match:
  $one:
  - {uri: {prefix: /cart}}
  - {uri: {prefix: /cart/}}
  - {uri: {prefix: /cart}, ignoreUriCase: true}
  - {uri: {exact: {$one: [/cart, /old, /admin]}}}
  - {uri: {regex: {$one: ["/api/v[0-9]+", "/api/v[0-9]+/.*"]}}}
  - {uri: {prefix: /}, method: {exact: POST}}
  - {headers: {x-user: {$one: [{exact: beta}, {prefix: g}]}}}
  - {withoutHeaders: {x-user: {exact: beta}}, uri: {prefix: /api}}
  - {queryParams: {debug: {exact: "1"}}}
  - {port: {$one: [$port, 80, 443, 8080]}, uri: {50%: {prefix: /api}}}
  - {gateways: [{$one: [gen-edge/shared, mesh]}], uri: {prefix: /a}}
  - {scheme: {exact: {$one: [http, https]}}, uri: {prefix: /cart}}
  - {sourceLabels: {app: {$one: [ingress, cart]}}, uri: {prefix: /api}}
  - {sourceNamespace: {$one: [gen-edge, gen-shop]}, uri: {prefix: /cart}}
  - {authority: {prefix: shop}, uri: {prefix: /cart}}

# A current client meets each of these.
tls-limits:
  $one:
  - {minProtocolVersion: TLSV1_3}
  - {cipherSuites: [AES128-SHA]}
  - {maxProtocolVersion: TLSV1_2, cipherSuites: [ECDHE-ECDSA-AES128-GCM-SHA256, ECDHE-RSA-AES128-GCM-SHA256]}
