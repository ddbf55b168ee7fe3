# Routes from a sidecar through the egress gateway to an outside host.

egress:
- $each: {$pick: [1, 2], $from: [{id: api, host: api.partner.example}, {id: files, host: files.partner.example}]}
  $as: site
  $do: $egress-site
- 25%:
    apiVersion: security.istio.io/v1
    kind: AuthorizationPolicy
    metadata: {name: exit, namespace: gen-egress}
    spec:
      $one:
      - {rules: [{from: [{source: {namespaces: [gen-shop]}}]}]}
      - {rules: [{from: [{source: {principals: [cluster.local/ns/gen-shop/sa/cart]}}], to: [{operation: {methods: [GET]}}]}]}
      - {action: DENY, rules: [{to: [{operation: {paths: ["/admin*"], ports: ["8080", "8443"]}}]}]}
      - {action: DENY, rules: [{when: [{key: connection.sni, values: [files.partner.example]}]}]}
- 30%:
    apiVersion: networking.istio.io/v1
    kind: Sidecar
    metadata: {name: cart, namespace: gen-shop}
    spec:
      workloadSelector: {labels: {app: cart}}
      outboundTrafficPolicy: {mode: REGISTRY_ONLY}
      # The marker of `world.yaml` is in gen-out.
      egress: [{hosts: [./*, gen-out/*, {85%: gen-egress/*}]}]

egress-host: egress.gen-egress.svc.cluster.local

egress-site:
  $let:
  # `dialled` is the port that the client calls, `at` the gateway's, and `out` the outside host's.
  - way:
      $one:
      - {send: http, dialled: 80, at: 80, out: 80, protocol: HTTP}
      - {send: http, dialled: 80, at: 80, out: 443, protocol: HTTP}
      - {send: http, dialled: 80, at: {$one: [80, 443]}, out: {$one: [80, 443]}, protocol: HTTPS, tls: {mode: ISTIO_MUTUAL}}
      - {send: http, dialled: 80, at: {$one: [80, 443]}, out: {$one: [80, 443]}, protocol: HTTPS, tls: {mode: ISTIO_MUTUAL}}
      - {send: tls, dialled: 443, at: 443, out: 443, protocol: TLS, tls: {mode: PASSTHROUGH}}
  - namespace: {$one: [gen-shop, gen-egress]}
  - name: "${word}-${site.id}"
  - reference: {$one: [$name, "${namespace}/${name}"]}
  - subset: {$switch: $way.protocol, $cases: {HTTPS: $site.id, else: {50%: $site.id}}}
  - to-gateway: [{destination: {host: $egress-host, subset: $subset, port: {number: $way.at}}}]
  - to-outside: [{destination: {host: $site.host, port: {number: $way.out}}}]
  - routes:
      $switch: $way.send
      $cases:
        http:
          mesh: {http: [{match: [{gateways: [mesh], port: {70%: 80}}], route: $to-gateway}]}
          gateway: {http: [{match: [{gateways: [$reference], port: {70%: $way.at}, uri: {20%: {prefix: /cart}}}], route: $to-outside}]}
        tls:
          mesh: {tls: [{match: [{gateways: [mesh], port: 443, sniHosts: [$site.host]}], route: $to-gateway}]}
          gateway: {tls: [{match: [{gateways: [$reference], port: {70%: 443}, sniHosts: [$site.host]}], route: $to-outside}]}
  - route: {apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: $name, namespace: $namespace}, spec: {hosts: [$site.host]}}
  $in:
  - apiVersion: networking.istio.io/v1
    kind: ServiceEntry
    metadata: {name: $name, namespace: $namespace}
    spec:
      $merge:
      - hosts: [$site.host]
        exportTo: [gen-shop, gen-egress]
        ports: [{name: http, number: 80, protocol: HTTP}, {name: tls, number: 443, protocol: {$one: [TLS, HTTPS]}}]
      - {$one: [{resolution: DNS}, {resolution: STATIC, endpoints: [{address: "@pod:gen-out/partner@"}]}]}
  - apiVersion: networking.istio.io/v1
    kind: Gateway
    metadata: {name: $name, namespace: $namespace}
    spec:
      selector: {istio: gen-egress}
      servers: [{port: {number: $way.at, name: $name, protocol: $way.protocol}, hosts: [{$one: [$site.host, $site.host, "*.partner.example"]}], tls: $way.tls}]
  - $if: $subset
    $then:
      apiVersion: networking.istio.io/v1
      kind: DestinationRule
      metadata: {name: $name, namespace: $namespace}
      spec:
        host: $egress-host
        subsets:
        - name: $subset
          trafficPolicy: {$switch: $way.protocol, $cases: {HTTPS: {portLevelSettings: [{port: {number: $way.at}, tls: {mode: ISTIO_MUTUAL, sni: $site.host}}]}}}
  - $one:
    - {$merge: [$route, {spec: {gateways: [mesh, $reference]}}, {spec: $routes.mesh}, {spec: $routes.gateway}]}
    - {$merge: [$route, {spec: {gateways: [mesh, $reference]}}, {spec: $routes.mesh}, {spec: $routes.gateway}]}
    - - {$merge: [$route, {spec: {gateways: [mesh]}}, {spec: $routes.mesh}]}
      - {$merge: [$route, {metadata: {name: "${name}-out"}, spec: {gateways: [$reference]}}, {spec: $routes.gateway}]}
  - $switch: "${way.send} ${way.out}"
    $cases:
      http 443:
        apiVersion: networking.istio.io/v1
        kind: DestinationRule
        metadata: {name: "${name}-tls", namespace: $namespace}
        spec:
          host: $site.host
          trafficPolicy: {portLevelSettings: [{port: {number: 443}, tls: {mode: SIMPLE, sni: $site.host, insecureSkipVerify: true}}]}
  - $times: [5, 8]
    $do:
      $merge:
      - {kind: Call, from: gen-shop/cart, to: "@pod:gen-out/partner@:${way.dialled}", send: $way.send, host: $site.host}
      - {$switch: $way.send, $cases: {tls: {sni: $site.host}}}
      - $request
  # A client without a sidecar calls the gateway itself.
  - 40%:
      $merge:
      - {kind: Call, from: gen-out/visitor, to: "@service:gen-egress/egress@:${way.at}", send: $way.send, host: $site.host}
      - {$switch: $way.send, $cases: {tls: {sni: $site.host}}}
