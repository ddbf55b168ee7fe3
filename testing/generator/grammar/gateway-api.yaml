# Gateways and routes of the Gateway API. istiod deploys the pod of `public`. `manual` names the ingress gateway's Service.

gateway-api:
  $let:
  - entry: {$one: [public, public, ingress]}
  - gateway: {$switch: $entry, $cases: {public: public, ingress: manual}}
  - principal: {$switch: $entry, $cases: {public: cluster.local/ns/gen-edge/sa/public-istio, ingress: cluster.local/ns/gen-edge/sa/ingress}}
  $in:
  - {$each: $some-sites, $as: site, $do: $api-site}
  - $backend-policies
  - $edge-objects
  - 25%:
      apiVersion: security.istio.io/v1
      kind: AuthorizationPolicy
      metadata: {name: gen-entry, namespace: gen-edge}
      spec:
        $merge:
        - $one:
          - {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: $gateway}]}
          - {targetRefs: [{group: gateway.networking.k8s.io, kind: Gateway, name: $gateway}]}
          - {selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: $gateway}}}
          - {}
        - $gateway-policy
  # A cluster in the middle of a migration has both APIs on one pod.
  - {$switch: $entry, $cases: {ingress: {20%: {$let: [{site: {$one: $sites}}], $in: $istio-site}}}}

api-site:
  $let:
  - style: {$one: [http, http, http, http, https, https, both, both, grpc, passthrough, tcp, {$one: [terminated, http]}]}
  - backend: {$switch: $style, $cases: {passthrough: $full-backend, terminated: $full-backend, tcp: $full-backend, grpc: $full-backend, else: $http-backend}}
  - namespace: {$one: [$backend.namespace, $backend.namespace, gen-edge]}
  - kind: {$switch: $style, $cases: {grpc: GRPCRoute, passthrough: TLSRoute, terminated: {$one: [TCPRoute, TLSRoute]}, tcp: TCPRoute, else: HTTPRoute}}
  - name: {$one: [{id: $site.id, host: $site.host}, {id: $site.id, host: $site.host}, {id: any}, {$switch: $site.id, $cases: {pay: {id: all-shop, host: $site.wildcard}, else: {id: "all-${site.id}", host: $site.wildcard}}}]}
  - secret: {$one: [{name: site-cert}, {name: site-cert}, {name: other-cert, namespace: gen-edge}, {name: shop-cert, namespace: gen-shop}]}
  - http: {name: "http-${name.id}", port: 80, protocol: HTTP, hostname: $name.host, send: http}
  - https: {name: "https-${name.id}", port: 443, protocol: HTTPS, hostname: $name.host, send: tls, tls: {certificateRefs: [$secret]}}
  - listeners:
      $switch: $style
      $cases:
        http: [{$merge: [$http, {15%: {name: "other-${name.id}", port: 8081}}]}]
        https: [$https]
        both: [$http, $https]
        grpc: [{$merge: [$http, {send: grpc}]}]
        passthrough:
        - $merge:
          - {protocol: TLS, hostname: $name.host, send: tls, tls: {mode: Passthrough}}
          - {$one: [{name: "tls-${name.id}", port: 9443}, {name: "tls-443-${name.id}", port: 443}]}
        terminated: [{name: "end-${name.id}", port: 9443, protocol: TLS, hostname: $name.host, send: tls, tls: {mode: Terminate, certificateRefs: [{name: site-cert}]}}]
        tcp: [{name: tcp, port: 9000, protocol: TCP, send: tcp}]
  - first: {$one: $listeners}
  $in:
  - $merge:
    - $switch: $entry
      $cases:
        public: $idle-gateway
        ingress:
          apiVersion: gateway.networking.k8s.io/v1
          kind: Gateway
          metadata: {name: manual, namespace: gen-edge}
          spec: {gatewayClassName: istio, addresses: [{type: Hostname, value: ingress.gen-edge.svc.cluster.local}]}
    - spec:
        listeners:
          $each: $listeners
          $as: listener
          $do: {name: $listener.name, port: $listener.port, protocol: $listener.protocol, hostname: $listener.hostname, tls: $listener.tls, allowedRoutes: $allowed-routes}
  - apiVersion: gateway.networking.k8s.io/v1
    kind: $kind
    metadata: {name: "${word}-${site.id}", namespace: $namespace}
    spec:
      parentRefs:
      - $merge:
        - {name: $gateway, namespace: {$switch: $namespace, $cases: {gen-edge: {30%: gen-edge}, else: gen-edge}}}
        - {$one: [null, null, null, {sectionName: $first.name}, {sectionName: $first.name}, {port: $first.port}]}
      - {10%: {name: retired, namespace: gen-edge}}
      hostnames:
        $switch: $kind
        $cases:
          TCPRoute: null
          TLSRoute: {$one: [[$site.host], [$site.host], [$site.wildcard]]}
          else: {$one: [[$site.host], [$site.host], [$site.host], [$site.host, www.example.com], [$site.wildcard], null]}
      rules:
        $switch: $kind
        $cases:
          HTTPRoute: $api-rules
          GRPCRoute:
          - matches: {60%: [{method: {service: shop.Cart, method: {50%: Add}}}]}
            backendRefs: {$let: [{number: 7070}], $in: [$backend-ref]}
          TLSRoute: [{backendRefs: {$let: [{number: {$switch: $style, $cases: {terminated: 9000, else: 443}}}], $in: [$backend-ref]}}]
          TCPRoute: [{backendRefs: {$let: [{number: 9000}], $in: [$backend-ref]}}]
  - $switch: $namespace
    $cases:
      gen-edge:
        apiVersion: gateway.networking.k8s.io/v1
        kind: ReferenceGrant
        metadata: {name: "${word}-${site.id}", namespace: $backend.namespace}
        spec:
          from: [{group: gateway.networking.k8s.io, kind: $kind, namespace: gen-edge}]
          to: [{group: "", kind: Service, name: {50%: $backend.name}}]
  - $switch: "${first.protocol} ${secret.name}"
    $cases: {HTTPS shop-cert: $secret-grant, HTTP shop-cert: {$switch: $style, $cases: {both: $secret-grant}}}
  - {20%: $subsets}
  - {$each: $listeners, $as: listener, $do: {$let: [{port: $listener.port}, {send: $listener.send}], $in: $visits}}

secret-grant:
  apiVersion: gateway.networking.k8s.io/v1
  kind: ReferenceGrant
  metadata: {name: certificates, namespace: gen-shop}
  spec:
    from: [{group: gateway.networking.k8s.io, kind: Gateway, namespace: gen-edge}]
    to: [{group: "", kind: Secret, name: {50%: shop-cert}}]

allowed-routes:
  $one:
  - {namespaces: {from: All}}
  - {namespaces: {from: All}}
  - {namespaces: {from: All}, kinds: [{kind: $kind}]}
  - {namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: $namespace}}}}
  - $switch: $namespace
    $cases:
      gen-edge: {50%: {namespaces: {from: Same}}}
      gen-out: {namespaces: {from: All}}
      else: {namespaces: {from: Selector, selector: {matchExpressions: [{key: team, operator: In, values: [shop, pay]}]}}}

backend-ref:
  name: $backend.name
  namespace: {$switch: $namespace, $cases: {"${backend.namespace}": {20%: $namespace}, else: $backend.namespace}}
  port: $number

api-rules:
  $let: [{number: $backend.http}]
  $in:
  # The order of the rules must not matter, because the most specific match wins.
  - {45%: {backendRefs: [$backend-ref]}}
  - {30%: {matches: [{path: {type: Exact, value: /slow}}], backendRefs: [$backend-ref], timeouts: {request: 400ms}}}
  - $times: [1, 3]
    $do:
      $merge:
      - matches: {$times: {$one: [[1, 1], [1, 1], [2, 2]]}, $do: $api-match}
      - $one:
        - {backendRefs: [$backend-ref]}
        - {backendRefs: [$backend-ref]}
        - {backendRefs: [$backend-ref], timeouts: {request: 5s}}
        - {backendRefs: [$backend-ref], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /v2}}}]}
        - {backendRefs: [$backend-ref], filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: x-site, value: $site.id}]}}]}
        - {backendRefs: [{name: idle, port: 80, weight: 0}, $backend-ref]}
        - {backendRefs: [$backend-ref], filters: [{type: URLRewrite, urlRewrite: {hostname: inner.example.net}}]}
        - {backendRefs: [{group: networking.istio.io, kind: Hostname, name: api.partner.example, port: 80}]}
        - {filters: [{type: RequestRedirect, requestRedirect: {scheme: https, statusCode: {50%: 301}}}]}
  - 15%:
      matches: [{path: {type: PathPrefix, value: /api}}]
      filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /}}}]
      backendRefs: [$backend-ref]
  - {60%: {matches: [{path: {type: PathPrefix, value: /}}], backendRefs: [$backend-ref], filters: {30%: [$cors-filter]}}}

api-match:
  $one:
  - {path: {type: PathPrefix, value: {$one: [/cart, /cart/, /api, /api/v1]}}}
  - {path: {type: PathPrefix, value: {$one: [/cart, /admin]}}}
  - {path: {type: Exact, value: {$one: [/, /cart, /old]}}}
  - {path: {type: RegularExpression, value: {$one: ["/api/v[0-9]+", "/cart.*"]}}}
  - {method: POST}
  - {headers: [{name: x-user, value: beta}], path: {50%: {type: PathPrefix, value: /cart}}}
  - {headers: [{name: x-user, type: RegularExpression, value: "g.*"}]}
  - {queryParams: [{name: debug, value: "1"}]}

cors-filter: {type: CORS, cors: {allowOrigins: [{$one: ["https://app.example.com", "https://*.example.net", "*"]}]}}

# Teams add their hosts to the ports of `public`. Two of them can claim the same host.
listener-sets:
  $let: [{entry: public}, {principal: cluster.local/ns/gen-edge/sa/public-istio}]
  $in:
  - $merge:
    - $idle-gateway
    - spec:
        allowedListeners: {namespaces: {from: All}}
        listeners:
        - {name: http, port: 80, protocol: HTTP, hostname: {$one: [www.example.com, www.example.com, pay.example.com, "*.example.com"]}}
        - {name: https, port: 443, protocol: HTTPS, hostname: www.example.com, tls: {certificateRefs: [{name: site-cert}]}}
  - {$each: $some-sites, $as: site, $do: $set-site}
  - $backend-policies
  - apiVersion: gateway.networking.k8s.io/v1
    kind: BackendTLSPolicy
    metadata: {name: legacy, namespace: gen-out}
    spec:
      targetRefs: [{group: "", kind: Service, name: legacy, sectionName: tls}]
      validation: {hostname: legacy.example.com, caCertificateRefs: [{group: "", kind: ConfigMap, name: backend-ca}]}

set-site:
  $let:
  - backend: {$one: [$web, $web, $api, {$merge: [$legacy, {http: 443}]}]}
  - namespace: $backend.namespace
  - name: "${word}-${site.id}"
  - send: {$switch: $namespace, $cases: {gen-shop: {$one: [http, tls]}, else: http}}
  - port: {$switch: $send, $cases: {tls: 443, else: 80}}
  $in:
  - apiVersion: gateway.networking.k8s.io/v1
    kind: ListenerSet
    metadata: {name: $name, namespace: $namespace}
    spec:
      parentRef: {name: public, namespace: gen-edge}
      listeners:
      - $merge:
        - {name: site, port: $port, hostname: {$one: [$site.host, $site.host, $site.wildcard]}}
        - {$switch: $send, $cases: {tls: {protocol: HTTPS, tls: {certificateRefs: [{name: shop-cert}]}}, else: {protocol: HTTP}}}
  - apiVersion: gateway.networking.k8s.io/v1
    kind: HTTPRoute
    metadata: {name: $name, namespace: $namespace}
    spec:
      parentRefs: [{kind: ListenerSet, name: $name, sectionName: {30%: site}}]
      hostnames: {60%: [$site.host]}
      rules: $api-rules
  - $visits
