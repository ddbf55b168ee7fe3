# The scenarios of ambient mode. README.md describes the fields and the steps.

# New connections of HTTP and TCP, look-ups and probes, while ztunnel, istio-cni and the server are replaced. A ztunnel
# that stops ends the connections that are still open, so these clients renew theirs.
- name: ambient-healthy-rollouts
  alone: true
  server:
    args: [serve, -drain]
    readinessProbe: &readiness {httpGet: {path: /, port: 7480}, periodSeconds: 2, timeoutSeconds: 1, failureThreshold: 2}
    lifecycle: {preStop: {sleep: {seconds: 10}}}
    pod: {terminationGracePeriodSeconds: 60}
  steps:
  - start call -fresh -gap=1s -limit=@HEALTHY@ 1000000x/?sleep=100ms
  - start talk -renew=3s -gap=500ms -limit=@HEALTHY@ 1000000xquery
  - start call -dns=server -fresh -gap=2s -limit=@HEALTHY@ 1000000x/
  - start lookup -with=glibc -gap=2s -limit=@HEALTHY@ 1000000xserver
  - roll-out ztunnel
  - roll-out istio-cni
  - replace-server
  - roll-out ztunnel

- name: ambient-control
  server: {readinessProbe: *readiness}
  steps: [call 5x/, call -fresh 5x/, talk 5xquery, rpc 5x/Get]

- name: waypoint-control
  objects:
  - {kind: AuthorizationPolicy, spec: &only-waypoint {selector: {matchLabels: {app: server}}, rules: [{from: [{source: {principals: [cluster.local/ns/@NAMESPACE@/sa/waypoint]}}]}]}}
  steps: [waypoint server, call 5x/, call -fresh 5x/, talk 5xquery, rpc 5x/Get]

# The pod's connections are still redirected to ztunnel's port, where nothing listens.
- name: ztunnel-killed-at-client
  alone: true
  steps: [call -fresh 2x/, kill ztunnel client, call -fresh 5x/]
  reproduced: connection refused
  expect: ztunnel-not-serving/ztunnel-down

- name: ztunnel-killed-at-server
  alone: true
  steps: [call -fresh 2x/, kill ztunnel server, call -fresh 5x/]
  reproduced: failed=5
  expect: ztunnel-not-serving/ztunnel-down

# ztunnel also answers the pod's look-ups, so a client that calls by name makes no connection.
- name: ztunnel-missing-for-dns
  alone: true
  steps: [call -fresh -dns=server 2x/, remove ztunnel client, lookup -with=go 3xserver.@NAMESPACE@.svc.cluster.local.]
  reproduced: failed=3
  expect: dns-no-answer/ztunnel-down

# The pod joins while its node has no ztunnel. istio-cni redirects its connections, and nobody takes them.
- name: enrolment-pending
  alone: true
  server: &outside {labels: {istio.io/dataplane-mode: none}}
  steps:
  - call -fresh 2x/
  - remove ztunnel server
  - kubectl label pod --selector=app=server istio.io/dataplane-mode-
  - sleep 5
  - call -fresh 5x/
  reproduced: 'redirection": "pending"'
  expect: ztunnel-not-serving/enrolment-pending

# The pod joins while its node has no istio-cni, so it stays outside the mesh.
- name: labelled-but-not-captured
  alone: true
  client: *outside
  steps: [remove istio-cni client, kubectl label pod --selector=app=client istio.io/dataplane-mode-, sleep 2, call -fresh 5x/]
  reproduced: failed=5
  expect: ambient-policy-denied/not-captured

# The pod keeps its annotation, but its new network namespace has neither the capture rules nor ztunnel's listeners.
- name: redirection-lost-at-server
  alone: true
  steps: [call -fresh 2x/, restart-without-cni server, call -fresh 5x/]
  reproduced: failed=5
  expect: ztunnel-not-serving/redirection-lost

- name: redirection-lost-at-client
  alone: true
  steps: [call -fresh 2x/, restart-without-cni client, call -fresh 5x/]
  reproduced: failed=5
  expect: ambient-policy-denied/redirection-lost

# The Gateway keeps its address, so ztunnel does not bypass the waypoint.
- name: waypoint-without-pods
  steps: [waypoint server, call -fresh 2x/, kubectl scale deployment/waypoint --replicas=0, sleep 8, call -fresh 5x/]
  reproduced: failed=5
  expect: no-healthy-upstream/waypoint-not-ready

# The Gateway has no address, so the calls bypass the waypoint and succeed, although its policy denies them.
- name: waypoint-never-ready
  objects:
  - {kind: AuthorizationPolicy, spec: &deny-at-waypoint {targetRefs: [{kind: Service, group: "", name: server}], action: DENY, rules: [{to: [{operation: {paths: [/admin*], ports: ["7481"]}}]}]}}
  steps: [waypoint nowhere, call -fresh 5x/admin]
  succeeds: true
  expect: waypoint-bypassed

- name: waypoint-denies
  objects: [{kind: AuthorizationPolicy, spec: *deny-at-waypoint}]
  steps: [waypoint client, call 2x/ 5x/admin]
  reproduced: " 403 "
  expect: authorization-denied
  written_by: waypoint

- name: waypoint-refuses-namespace
  objects: [{kind: AuthorizationPolicy, spec: *only-waypoint}]
  steps:
  - waypoint server
  - call -fresh 2x/
  - 'kubectl patch gateways.gateway.networking.k8s.io waypoint --type=json --patch=[{"op":"add","path":"/spec/listeners/0/allowedRoutes","value":{"namespaces":{"from":"Selector","selector":{"matchLabels":{"team":"other"}}}}}]'
  - sleep 8
  - call -fresh 5x/
  reproduced: failed=5
  expect: ambient-policy-denied/waypoint-bypassed

# istiod leaves the rule out of ztunnel's policy, which then allows nothing.
- name: http-rule-at-ztunnel
  objects:
  - {kind: AuthorizationPolicy, spec: &only-post {selector: {matchLabels: {app: server}}, rules: [{to: [{operation: {methods: [POST]}}]}]}}
  steps: [call -fresh 5x/, paste-fix client, call -fresh 5x/]
  reproduced: failed=5
  expect: ambient-policy-denied/http-rule-at-ztunnel

- name: principal-with-scheme
  objects:
  - {kind: AuthorizationPolicy, spec: {selector: {matchLabels: {app: server}}, rules: [{from: [{source: {principals: ["spiffe://cluster.local/ns/@NAMESPACE@/sa/default"]}}]}]}}
  steps: [call -fresh 5x/]
  reproduced: failed=5
  expect: ambient-policy-denied/principal-with-scheme

- name: policy-sees-waypoint
  objects:
  - {kind: AuthorizationPolicy, spec: &only-client {selector: {matchLabels: {app: server}}, rules: [{from: [{source: {principals: [cluster.local/ns/@NAMESPACE@/sa/default]}}]}]}}
  steps: [waypoint server, call -fresh 5x/, paste-fix client, call -fresh 5x/]
  reproduced: " 503 "
  expect: ambient-policy-denied/peer-is-waypoint
  written_by: waypoint

- name: ingress-bypasses-waypoint
  gateway: {named_for: [client, gateway]}
  objects:
  - {kind: AuthorizationPolicy, spec: *only-waypoint}
  - {kind: VirtualService, spec: {http: [{route: [{destination: {host: server, port: {number: 7481}}}]}]}}
  steps: [waypoint server, call -host=@HOST@ -fresh 5x/, paste-fix client, call -host=@HOST@ -fresh 5x/]
  reproduced: " 503 "
  expect: ambient-policy-denied/gateway-skips-waypoint
  written_by: gateway

# The gateway forwards the waypoint's 503.
- name: ingress-through-waypoint
  gateway: {named_for: [client, gateway]}
  objects:
  - {kind: AuthorizationPolicy, spec: *only-client}
  - {kind: VirtualService, spec: {http: [{route: [{destination: {host: server, port: {number: 7481}}}]}]}}
  steps: [kubectl label service server istio.io/ingress-use-waypoint=true, waypoint server, call -host=@HOST@ -fresh 5x/]
  reproduced: " 503 "
  expect: ambient-policy-denied/peer-is-waypoint
  written_by: waypoint

# The gateway marks the waypoint's own answer as forwarded.
- name: waypoint-answers-ingress
  gateway: {named_for: [client, gateway]}
  objects:
  - {kind: VirtualService, spec: {http: [{route: [{destination: {host: server, port: {number: 7481}}}]}]}}
  - {kind: VirtualService, name: inside, spec: {hosts: [server], gateways: [mesh], exportTo: ["*"], http: [{directResponse: {status: 410}}]}}
  steps: [kubectl label service server istio.io/ingress-use-waypoint=true, waypoint server, call -host=@HOST@ -fresh 5x/]
  reproduced: " 410 "
  expect: answered-by-route
  written_by: waypoint

# The policy admits the application's port, but the wire has port 15008. The lab has no network plugin that enforces
# policies, so a rule in the pod drops what the policy denies.
- name: tunnel-port-closed
  objects:
  - {kind: NetworkPolicy, spec: {podSelector: {matchLabels: {app: server}}, ingress: [{ports: [{port: 7481}]}]}}
  steps: [iptables server -A INPUT -p tcp --dport 15008 -j DROP, call -fresh 2x/]
  reproduced: failed=2
  expect: network-policy-denied/policy-ingress

- name: probes-dropped
  server: {readinessProbe: *readiness}
  objects:
  - {kind: NetworkPolicy, spec: {podSelector: {matchLabels: {app: server}}, ingress: [{ports: [{port: 15008}]}]}}
  steps: [call -fresh 2x/, iptables server -A INPUT -s 169.254.7.127 -j REJECT, sleep 10]
  reproduced: '"ready": false'
  succeeds: true
  named_for: [server]
  expect: network-policy-denied/probe-address

# `impact` judges the move from sidecars. The steps then make it, and the calls must end as `impact` said.
- name: migration-safe
  sidecars: true
  objects: [{kind: AuthorizationPolicy, spec: *only-client}]
  steps: [call -fresh 3x/, talk 3xquery, migrate safe, call -fresh 5x/, talk 3xquery]

- name: migration-breaking
  sidecars: true
  objects: [{kind: AuthorizationPolicy, spec: *only-post}]
  steps: [call -fresh 3x/, migrate breaking, call -fresh 5x/]
  reproduced: failed=5
  expect: ambient-policy-denied/http-rule-at-ztunnel

# The same move with the commands that `impact` prints. Only the route makes this path work.
- name: migration-with-waypoint
  sidecars: true
  objects:
  - {kind: AuthorizationPolicy, spec: *only-post}
  - {kind: VirtualService, spec: {exportTo: ["*"], http: [{match: [{uri: {exact: /malformed}}], rewrite: {uri: /}, timeout: 5s, route: [{destination: {host: server}}]}]}}
  steps: [call -fresh 3x/malformed, migrate by-commands, call -fresh 5x/malformed]
