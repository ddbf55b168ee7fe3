# Ordinary mistakes. Each one replaces the value `at` a place of an object, which the template `to` knows as $old.
# `in` is a kind, with `api:` in front for the Gateway API. A `*` stands for any item of a list. A last key that ends in
# `?` may be absent. A `to` of null removes the value.

- {name: selector-matches-no-pod, in: Gateway, at: /spec/selector/istio, to: "${old}gateway"}
- {name: gateway-missing, in: Gateway, at: "", to: null}
- {name: server-on-other-port, in: Gateway, at: /spec/servers/*/port/number, to: {$one: [8000, 80, 443]}}
- {name: server-has-other-host, in: Gateway, at: /spec/servers/*/hosts, to: [{$one: [example.com, "*.example.net", www.example.com]}]}
- {name: server-admits-other-namespace, in: Gateway, at: /spec/servers/*/hosts, to: [{$one: ["./*", "gen-pay/*", "gen-egress/*"]}]}
- {name: secret-missing, in: Gateway, at: /spec/servers/*/tls/credentialName, to: {$one: [site-certs, shop-cert]}}
- name: second-gateway-for-the-host
  in: Gateway
  at: ""
  to: [$old, {$merge: [$old, {metadata: {name: "${word}-copy"}}]}]
- name: tcp-server-on-the-same-port
  in: Gateway
  at: /spec/servers/*
  to: {$pick: [2, 2], $from: [$old, {port: {number: $old.port.number, name: raw, protocol: TCP}, hosts: ["*"]}]}
- name: one-server-name-for-two-namespaces
  in: Gateway
  at: /spec/servers/*
  to:
    $if: $old.tls.credentialName
    $then: {$each: [gen-shop, gen-pay], $as: team, $do: {port: {$merge: [$old.port, {name: $team}]}, hosts: ["${team}/*.example.com"], tls: $old.tls}}
    $else: $old
- {name: redirect-on-every-server, in: Gateway, at: "/spec/servers/*/tls/httpsRedirect?", to: true}
- {name: route-without-gateways, in: VirtualService, at: /spec/gateways, to: {$one: [null, [mesh]]}}
- {name: route-names-other-gateway, in: VirtualService, at: /spec/gateways/*, to: {$one: [shared, gen-edge/entry, istio-system/shared]}}
- {name: route-has-other-host, in: VirtualService, at: /spec/hosts, to: [{$one: [www.example.com, shop.example.net]}]}
- {name: route-not-exported, in: VirtualService, at: "/spec/exportTo?", to: ["."]}
- {name: route-missing, in: VirtualService, at: "", to: null}
- {name: route-matches-other-port, in: VirtualService, at: "/spec/*/*/match/*/port?", to: {$one: [8080, 8443, 81]}}
- {name: delegate-missing, in: VirtualService, at: /spec/http/*/delegate/namespace, to: {$one: [null, gen-egress]}}
- {name: backend-missing, in: VirtualService, at: /spec/*/*/route/*/destination/host, to: {$one: [web, webb.gen-shop.svc.cluster.local, web.gen-shop]}}
- {name: backend-without-pods, in: VirtualService, at: /spec/http/*/route/*/destination, to: {host: idle.gen-shop.svc.cluster.local}}
- {name: backend-port-wrong, in: VirtualService, at: /spec/*/*/route/*/destination/port, to: {$one: [null, {number: 8080}, {number: 81}]}}
- {name: subset-missing, in: VirtualService, at: "/spec/*/*/route/*/destination/subset?", to: v3}
- {name: fault-left-behind, in: VirtualService, at: /spec/http/*, to: {match: $old.match, route: [{destination: {host: api.gen-pay.svc.cluster.local}}], fault: {abort: {httpStatus: 503, percentage: {value: 100}}}}}
- {name: rule-missing, in: DestinationRule, at: "", to: null}
- {name: rule-not-exported, in: DestinationRule, at: "/spec/exportTo?", to: ["."]}
- {name: subset-matches-no-pod, in: DestinationRule, at: "/spec/subsets/*/labels?", to: {version: v9}}
- {name: rule-has-other-tls-mode, in: DestinationRule, at: "/spec/trafficPolicy?", to: {tls: {mode: {$one: [DISABLE, DISABLE, ISTIO_MUTUAL]}}}}
- {name: subset-without-mutual-tls, in: DestinationRule, at: /spec/subsets/*/trafficPolicy, to: null}
- {name: outside-host-has-no-address, in: ServiceEntry, at: /spec, to: {hosts: $old.hosts, ports: $old.ports, exportTo: $old.exportTo, resolution: NONE}}
- {name: outside-host-not-exported, in: ServiceEntry, at: /spec/exportTo, to: ["."]}
- {name: policy-names-other-client, in: AuthorizationPolicy, at: /spec/rules/*/from/*/source, to: {principals: [cluster.local/ns/istio-system/sa/istio-ingressgateway-service-account]}}
- name: policy-allows-nothing
  in: PeerAuthentication
  at: ""
  to:
  - $old
  - $merge:
    - {apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: gen-allow-nothing}}
    - $one:
      - {metadata: {namespace: $old.metadata.namespace}, spec: {}}
      - {metadata: {namespace: gen-edge}, spec: {}}
      - {metadata: {namespace: istio-system}, spec: {selector: {matchLabels: {istio: gen-ingress}}}}
- {name: namespace-not-allowed, in: "api:Gateway", at: /spec/listeners/*/allowedRoutes, to: {$one: [null, {namespaces: {from: Selector, selector: {matchLabels: {team: blog}}}}]}}
- {name: kind-not-allowed, in: "api:Gateway", at: "/spec/listeners/*/allowedRoutes/kinds?", to: [{kind: GRPCRoute}]}
- {name: listener-has-other-host, in: "api:Gateway", at: /spec/listeners/*/hostname, to: {$one: [example.com, "*.example.net"]}}
- {name: certificate-missing, in: "api:Gateway", at: /spec/listeners/*/tls/certificateRefs/*, to: {$one: [{name: site-certs}, {name: shop-cert}, {name: shop-cert, namespace: gen-shop}]}}
- {name: address-names-no-service, in: "api:Gateway", at: /spec/addresses/*/value, to: ingressgateway.gen-edge.svc.cluster.local}
- {name: parent-without-namespace, in: "api:*Route", at: /spec/parentRefs/*/namespace, to: null}
- {name: parent-has-no-such-section, in: "api:*Route", at: "/spec/parentRefs/*/sectionName?", to: {$one: [web, idle]}}
- {name: route-has-other-hostname, in: "api:*Route", at: /spec/hostnames, to: [{$one: [www.example.com, shop.example.net]}]}
- {name: backend-ref-missing, in: "api:*Route", at: /spec/rules/*/backendRefs/*/name, to: {$one: [webb, idle]}}
- {name: backend-ref-port-wrong, in: "api:*Route", at: /spec/rules/*/backendRefs/*/port, to: {$one: [8080, 81]}}
- {name: backend-ref-without-grant, in: "api:*Route", at: /spec/rules/*/backendRefs/*, to: {name: api, namespace: gen-pay, port: 8080}}
- {name: rule-without-backends, in: "api:HTTPRoute", at: /spec/rules/*/backendRefs, to: null}
- {name: grant-missing, in: "api:ReferenceGrant", at: "", to: null}
- {name: grant-for-other-kind, in: "api:ReferenceGrant", at: /spec/from/*/kind, to: {$one: [Gateway, HTTPRoute, TCPRoute]}}
- {name: grant-for-other-name, in: "api:ReferenceGrant", at: "/spec/to/*/name?", to: other}
- {name: listener-set-not-allowed, in: "api:Gateway", at: /spec/allowedListeners, to: {$one: [null, {namespaces: {from: Selector, selector: {matchLabels: {team: shop}}}}]}}
- {name: parent-without-kind, in: "api:*Route", at: /spec/parentRefs/*/kind, to: null}
- {name: backend-ref-is-a-host, in: "api:HTTPRoute", at: /spec/rules/*/backendRefs/*, to: {name: web.gen-shop.svc.cluster.local, port: 80}}
- {name: tls-version-too-old, in: Gateway, at: /spec/servers/*/tls/maxProtocolVersion, to: TLSV1_1}
