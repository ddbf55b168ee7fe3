# The scenarios. README.md describes the fields and the steps. The slowest ones come first, so that a run ends early.

# Pools of HTTP, gRPC and TCP connections, long polls, idle streams, one cancelled request and ordinary look-ups, while
# the server is replaced gracefully again and again.
- name: healthy-rollouts
  has_old_status: true
  server:
    args: [serve, -drain]
    readinessProbe: &readiness {httpGet: {path: /, port: 7480}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 2}
    lifecycle: {preStop: {sleep: {seconds: 10}}}
    pod: {terminationGracePeriodSeconds: 60}
  steps:
  - start call -workers=2 -limit=@HEALTHY@ 1000000x/?sleep=100ms
  - start call -grpc -limit=@HEALTHY@ 1000000x/stream?count=3
  - start talk -renew=3s -limit=@HEALTHY@ 1000000xquery
  - start rpc -workers=3 -gap=500ms -limit=@HEALTHY@ 1000000x/Get?sleep=50ms
  - start rpc -timeout=40s -limit=@HEALTHY@ 1x/Get 1000000x/Watch?count=2&gap=18s
  - start call -timeout=40s -limit=@HEALTHY@ 1x/ 1000000x/?sleep=18s
  - start call -dns=server -fresh -gap=2s -limit=@HEALTHY@ 1000000x/
  - start lookup -with=glibc -gap=2s -limit=@HEALTHY@ 5xserver 1000000xserver.@NAMESPACE@.svc.cluster.local
  - start lookup -with=musl -gap=2s -limit=@HEALTHY@ 5xserver 1000000xserver.@NAMESPACE@
  - start lookup -with=go -gap=2s -limit=@HEALTHY@ 5xserver 1000000xserver.@NAMESPACE@.svc
  - call 2x/ 1x/?sleep=1s#cancel=300ms 2x/
  - keep-replacing-server

# Pools of HTTP, gRPC and TCP connections. Some are in use for a minute, some are idle, and some wait for an answer.
- name: healthy-pools
  steps:
  - start call -workers=4 -gap=500ms 100x/?sleep=100ms
  - start rpc -workers=2 -gap=500ms 100x/Get
  - start talk -gap=500ms 100xquery
  - start call -workers=2 -limit=90s 2x/ 50s 2x/
  - start rpc -limit=90s 2x/Get 50s 2x/Get
  - start talk -limit=90s 2xquery 50s 2xquery
  - start call -timeout=70s 1x/ 1x/?sleep=50s
  - start rpc -timeout=70s 2x/Get 1x/Watch?count=2&gap=50s

# A gRPC stream ends well. Late daemons see no unary call on its channel, which would show the status of a success.
- name: healthy-stream
  has_old_status: true
  steps: [rpc 1x/Get 1x/Watch?count=2&gap=1s]

# The server's process stops (SIGSTOP). Its kernel and sidecar still accept requests, and the client gives up after 8 s.
# The first process of a PID namespace cannot stop itself, so the server shares the pod's.
- name: frozen-server
  server: {pod: {shareProcessNamespace: true, terminationGracePeriodSeconds: 5}}
  steps: [call -timeout=8s 5x/ 1x/freeze 1s 4x/]
  reproduced: " 0 DC "
  expect: no-answer/request-unread

# The same for a gRPC channel, and for a protocol without HTTP.
- name: frozen-grpc-server
  server: {pod: {shareProcessNamespace: true, terminationGracePeriodSeconds: 5}}
  steps: [start call -grpc -timeout=3s 1x/stream?count=1 5s 4x/stream?count=1, call 1x/freeze]
  reproduced: " 0 DR "
  expect: no-answer/request-unread

- name: frozen-tcp-server
  no_old_connection: the failing client opens a new connection
  server: {pod: {shareProcessNamespace: true, terminationGracePeriodSeconds: 5}}
  steps: [call 1x/freeze, sleep 1, talk -timeout=3s 3xquery]
  reproduced: failed=3
  expect: no-answer/request-unread

# The application reads the requests, and needs longer than the client's timeout.
- name: slow-handler
  steps: ["call -timeout=2s 3x/ 4x/?sleep=20s"]
  reproduced: " 0 DC "
  expect: no-answer/request-read

# The client's sidecar has lost istiod, and the server is replaced. The sidecar keeps calling the old pod's address.
- name: stale-endpoints
  server: {args: [serve, -drain], readinessProbe: *readiness}
  steps: [cut-off-istiod client, start call -gap=500ms -limit=55s -timeout=35s 110x/, replace-server]
  written_by: source-proxy|destination-proxy
  reproduced: " 503 [A-Z,]*UF"
  expect: stale-pod-ip/proxy-out-of-date
  also: [server-terminating]

# A harmless edit of an AuthorizationPolicy replaces the server's filter chain. After drainDuration (45 s by default),
# Envoy closes a TCP connection that is in use.
- name: listener-drain
  objects:
  - kind: AuthorizationPolicy
    spec: {selector: {matchLabels: {app: server}}, rules: [{from: [{source: {namespaces: ["@NAMESPACE@"]}}]}]}
  steps:
  - start talk -gap=500ms -limit=60s 120xquery
  - kubectl patch authorizationpolicy server --type=json --patch=[{"op":"add","path":"/spec/rules/0/from/0/source/namespaces/-","value":"other"}]
  reproduced: on_later_request=[1-9]
  expect: listener-drained

# The server's sidecar cannot reach istiod, so its certificate expires. The certificate lives 45 s instead of 24 hours.
- name: certificate-expired
  fails_at_once: true
  server: {annotations: {proxy.istio.io/config: "proxyMetadata: {SECRET_TTL: 45s}"}}
  steps: [cut-off-istiod server, sleep 50, call 10x/]
  written_by: source-proxy
  reproduced: certificate_has_expired
  expect: mesh-handshake-failed

# The application closes an idle connection just when its sidecar sends the next request on it. The idle time is 50 ms
# instead of the usual 5 s, and the client's pauses are about as long, so that the race happens often.
- name: keep-alive-race
  server: {args: [serve, -idle=50ms]}
  steps: [call -gap=45ms -jitter=5ms -limit=30s 400x/]
  written_by: destination-proxy
  reproduced: " 503 UC "
  expect: keep-alive-race

# The same race with a real nginx.
- name: keep-alive-race-nginx
  server:
    command: [/programs/nginx/ld.so, --library-path, /programs/nginx, /programs/nginx/nginx]
    args: [-e, stderr, -c, /programs/nginx.conf]
  steps: [call -gap=45ms -jitter=5ms -limit=30s 400x/]
  written_by: destination-proxy
  reproduced: " 503 UC "
  expect: keep-alive-race

# A rolling update under traffic. The application exits at once on SIGTERM, with requests in flight.
- name: rollout
  server: {readinessProbe: *readiness}
  steps:
  - start call -workers=4 -gap=20ms -limit=45s 200x/?sleep=300ms
  # On a busy machine, the endpoint may be removed long before SIGTERM. Only slow requests are then still in flight.
  - start call -gap=1ms -limit=45s 1x/ 5x/?sleep=9s
  - replace-server
  written_by: destination-proxy
  reproduced: " 503 (UC|UF|URX)"
  expect: server-terminating/app-exited-first

# The application finishes its gRPC stream after SIGTERM, but its classic sidecar exits after 5 s.
- name: sidecar-exits-first
  server: {args: [serve, -drain], annotations: {sidecar.istio.io/nativeSidecar: "false"}}
  steps:
  - start call -grpc -timeout=40s 1x/stream?count=1 1x/stream?count=50
  - sleep 1
  - kubectl delete pod --selector=app=server --wait=false
  reproduced: " 200 UC "
  expect: server-terminating/sidecar-exited-first

# The server's pod loses the conntrack entry that redirects a connection to the sidecar, while a response is streamed.
# Packets then pass without NAT, as do those that conntrack considers INVALID.
- name: conntrack-lost
  steps: [start call -timeout=20s 1x/ 1x/stream?count=24 3x/, sleep 2, in server forget]
  reproduced: deadline exceeded
  expect: connection-state-lost

# The path to the client stops carrying large packets, and no ICMP error reports it. Small responses still arrive.
- name: mtu-black-hole
  steps: [start call -timeout=10s 3x/ 8s 1x/?size=900 2x/, in client mtu 1000]
  reproduced: deadline exceeded
  expect: packets-lost/large-packets-only

# The server's pod loses its network between two requests.
- name: peer-silent
  steps: [start call -timeout=15s 3x/ 8s 1x/, sleep 1, in server unplug]
  reproduced: deadline exceeded
  expect: packets-lost/peer-silent

# The server becomes slow, and the client's sidecar reaches the limits of its connection pool.
- name: overflow
  objects:
  - kind: DestinationRule
    spec: {trafficPolicy: {connectionPool: {tcp: {maxConnections: 2}, http: {http1MaxPendingRequests: 1}}}}
  steps: [call -workers=6 -stagger=400ms -gap=400ms 8x/ 8x/?sleep=1s]
  written_by: source-proxy
  reproduced: " 503 UO "
  expect: circuit-breaker-open

# Some requests take longer than the VirtualService's timeout.
- name: route-timeout
  objects:
  - kind: VirtualService
    spec: {http: [{timeout: 2s, match: [{port: 7481}], route: [{destination: {host: server, port: {number: 7481}}}]}]}
  steps: [call 5x/ 3x/?sleep=4s 5x/]
  written_by: source-proxy
  reproduced: " 504 UT "
  expect: route-timeout

# Some gRPC streams last longer than the VirtualService's timeout. No TCP socket changes its state.
- name: grpc-stream-timeout
  objects:
  - kind: VirtualService
    spec: {http: [{timeout: 3s, match: [{port: 7482}], route: [{destination: {host: server, port: {number: 7482}}}]}]}
  steps: [call -grpc 2x/stream?count=2 3x/stream?count=12]
  written_by: source-proxy
  reproduced: " 200 U[TR] "
  expect: route-timeout

# Envoy closes an idle TCP connection, and the application finds out with its next query. The timeout is 5 s instead of
# the default of one hour.
- name: proxy-idle-timeout
  no_old_connection: the timeout ends the connection while the daemons restart
  objects: [{kind: DestinationRule, spec: {trafficPolicy: {connectionPool: {tcp: {idleTimeout: 5s}}}}}]
  steps: [talk 3xquery 8s 3xquery 8s 3xquery]
  reproduced: on_later_request=[1-9]
  expect: proxy-idle-timeout

# The application exits with status 137 during a request, and the kubelet restarts it.
- name: crash
  steps: [call -gap=500ms 5x/ 1x/crash 20x/]
  written_by: destination-proxy
  reproduced: " 503 UC "
  expect: server-crashed
  also: [no-healthy-upstream]

# The application exceeds its memory limit during a request.
- name: oom-kill
  server: {resources: {limits: {memory: 64Mi}}}
  steps: [call -gap=500ms 5x/ 1x/grow 20x/]
  written_by: destination-proxy
  reproduced: OOMKilled
  expect: server-crashed/oom-killed
  also: [no-healthy-upstream]

# The only server fails its readiness probe under traffic.
- name: endpoints-gone
  server: {readinessProbe: *readiness}
  steps: [call -gap=500ms 5x/ 1x/unready 30x/]
  written_by: source-proxy
  reproduced: " 503 UH "
  expect: no-healthy-upstream

# After three errors of the application, the client's sidecar ejects the only endpoint.
- name: outlier-ejection
  objects:
  - kind: DestinationRule
    spec:
      trafficPolicy:
        outlierDetection: {consecutive5xxErrors: 3, interval: 1s, baseEjectionTime: 30s, maxEjectionPercent: 100}
  steps: [call 5x/ 3x/?status=500 15x/]
  written_by: source-proxy
  reproduced: " 503 UH "
  expect: no-healthy-upstream/outliers-ejected
  also: [application-error]

# The application listens on 127.0.0.1 only.
- name: bound-to-localhost
  fails_at_once: true
  server: {args: [serve, -bind=127.0.0.1]}
  steps: [call 10x/]
  written_by: destination-proxy
  reproduced: " 503 [A-Z,]*UF"
  expect: app-not-listening

# The client calls as soon as it starts, before its classic sidecar listens.
- name: sidecar-not-ready
  no_old_connection: the failing client opens a new connection
  client: {args: [call, -stay, -gap=500ms, 20x/], annotations: {sidecar.istio.io/nativeSidecar: "false"}}
  steps: [read-client-log]
  reproduced: connection refused
  expect: refused/sidecar-not-ready

# A DestinationRule disables TLS for a STRICT server.
- name: mtls-mismatch
  fails_at_once: true
  objects: [{kind: DestinationRule, spec: {trafficPolicy: {tls: {mode: DISABLE}}}}]
  steps: [call 10x/]
  written_by: source-proxy
  reproduced: " 503 UC "
  expect: plaintext-to-strict

# The application itself answers 500.
- name: application-500
  steps: [call 3x/ 4x/?status=500 3x/]
  written_by: application
  reproduced: "saw 4 times: 500"
  expect: application-error

# The application itself answers 404, which is no problem.
- name: application-404
  steps: [call 3x/ 4x/?status=404 3x/]
  reproduced: "saw 4 times: 404"

# The application closes idle connections long before the next request, and the client cancels slow requests.
- name: healthy-endings
  server: {args: [serve, -idle=1s]}
  steps: [call 2x/ 3s 2x/, call -timeout=1s 2x/ 2x/?sleep=3s 2x/, call -grpc -timeout=2s 1x/stream?count=1 2x/stream?count=12]
  reproduced: deadline exceeded

# The application answers some requests with 404, and the client cancels one request.
- name: healthy-cancel
  steps: ["call 2x/?status=404#expect=404 10x/ 5x/?status=404#expect=404 1x/?sleep=1s#cancel=300ms 10x/", "rpc 2x/Get 1x/Get?sleep=1s#cancel=300ms 2x/Get"]

# The application answers every second try with 503. The client's sidecar repeats these tries, so the client sees no error.
- name: retries-hide-errors
  objects:
  - kind: VirtualService
    spec: {http: [{retries: {attempts: 2, retryOn: 5xx}, match: [{port: 7481}], route: [{destination: {host: server, port: {number: 7481}}}]}]}
  steps: [call 3x/ 20x/flaky]
  written_by: application
  reproduced: " 503 - via_upstream"
  hidden: true
  expect: application-error

# The only server fails its readiness probe. A gRPC channel that has worked then gets UNAVAILABLE from its sidecar.
- name: grpc-unavailable
  server: {readinessProbe: *readiness}
  steps: [start rpc -gap=500ms 40x/Get, sleep 3, call 1x/unready]
  written_by: source-proxy
  reproduced: " 200 UH "
  expect: no-healthy-upstream

# After some successes on one gRPC channel, the application answers INTERNAL.
- name: grpc-internal
  steps: ["rpc 5x/Get 8x/Get?code=13 3x/Get"]
  written_by: application
  reproduced: 'saw 8 times: grpc-status "13"'
  expect: application-error

# Some streams of gRPC's library last longer than the VirtualService's timeout.
- name: grpc-library-timeout
  objects:
  - kind: VirtualService
    spec: {http: [{timeout: 3s, match: [{port: 7485}], route: [{destination: {host: server, port: {number: 7485}}}]}]}
  steps: ["rpc 2x/Watch?count=2 3x/Watch?count=12"]
  written_by: source-proxy
  reproduced: " 200 U[TR] "
  expect: route-timeout

# The application closes the connection in the middle of a response's body.
- name: download-cut
  steps: ["call 2x/download 5x/download?parts=4"]
  reproduced: 200, then unexpected EOF
  expect: answer-cut/app-ended-answer

# The same with a chunked body.
- name: download-cut-chunked
  steps: ["call 2x/download?chunked 5x/download?chunked&parts=4"]
  reproduced: 200, then unexpected EOF
  expect: answer-cut/app-ended-answer

# A download takes longer than the VirtualService's timeout.
- name: download-timeout
  objects:
  - kind: VirtualService
    spec: {http: [{timeout: 0.5s, match: [{port: 7481}], route: [{destination: {host: server, port: {number: 7481}}}]}]}
  steps: [call 2x/ 3x/download]
  reproduced: 200, then unexpected EOF
  expect: route-timeout
  written_by: source-proxy

# The application sends a 103 and an error in one segment.
- name: error-after-hints
  steps: ["call 3x/hints 4x/hints?status=500 3x/hints"]
  written_by: application
  reproduced: "saw 4 times: 500"
  expect: application-error

# The client calls one Service by its right name, and then by a misspelt name.
- name: dns-misspelt
  no_old_connection: a failed look-up precedes its connection
  steps: [call -dns=server 3x/, call -dns=sevrer -gap=500ms 10x/]
  reproduced: "lookup sevrer.* no such host"
  expect: dns-name-not-found/service-missing

# The sidecar's DNS proxy forwards the misspelt name. Each look-up must count once, whichever resolver makes it.
- name: dns-proxy
  no_old_connection: a failed look-up precedes its connection
  client: &dns-proxy {annotations: {proxy.istio.io/config: 'proxyMetadata: {ISTIO_META_DNS_CAPTURE: "true"}'}}
  steps:
  - lookup -with=go 2xserver 2xkube-dns.kube-system 3xsevrer
  - lookup -with=glibc 2xserver 2xkube-dns.kube-system 3xsevrer
  - lookup -with=musl 2xserver 2xkube-dns.kube-system 3xsevrer
  reproduced: "lookup sevrer.* no such host"
  expect: dns-name-not-found/service-missing

# The DNS proxy cannot send to its own server.
- name: dns-servfail
  no_old_connection: a failed look-up precedes its connection
  client: *dns-proxy
  steps:
  - iptables client -A OUTPUT -p udp --dport 53 -m owner --uid-owner 1337 -j DROP
  - lookup -with=go -gap=500ms 2xserver 3xapi.example.test
  - lookup -with=glibc -gap=500ms 3xapi.example.test
  - lookup -with=musl -gap=500ms 2xapi.example.test
  reproduced: server misbehaving
  expect: dns-server-error/servfail

# The client leaves out the namespace. It asks over TCP, which its sidecar forwards.
- name: dns-other-namespace
  no_old_connection: a failed look-up precedes its connection
  client:
    pod:
      dnsConfig:
        nameservers: [10.96.0.10]
        searches: ["@NAMESPACE@.svc.cluster.local", svc.cluster.local, cluster.local]
        options: [{name: ndots, value: "5"}, {name: use-vc}]
  steps: [lookup -with=glibc 2xkube-dns.kube-system 4xkube-dns, lookup -with=go 2xserver 4xkube-dns]
  reproduced: "lookup kube-dns.* no such host"
  expect: dns-name-not-found/service-in-other-namespace

# A headless Service selects no pod, until its selector is corrected.
- name: dns-headless
  no_old_connection: a failed look-up precedes its connection
  objects: [{kind: Service, name: peers, spec: {clusterIP: None, selector: {app: nothing}, ports: [{name: tcp, port: 7483}]}}]
  steps:
  - lookup -with=musl 5xpeers
  - sleep 3
  - kubectl patch service peers --patch={"spec":{"selector":{"app":"server"}}}
  - sleep 3
  - lookup -with=musl 3xpeers
  reproduced: lookup peers
  expect: dns-name-not-found/no-ready-pod

- name: dns-outside-name
  no_old_connection: a failed look-up precedes its connection
  steps:
  - lookup -with=go 3xapi.example.test
  - lookup -with=glibc 3xapi.example.test
  - lookup -with=musl 3xapi.example.test.
  reproduced: "lookup api.example.test.* no such host"
  expect: dns-name-not-found/outside-name

# A NetworkPolicy admits only TCP, once the sidecar has found istiod. The lab's plain network enforces no policy, so a
# rule in the pod drops the answers.
- name: dns-denied
  no_old_connection: a failed look-up precedes its connection
  objects:
  - kind: NetworkPolicy
    spec: {podSelector: {matchLabels: {app: client}}, policyTypes: [Egress], egress: [{}]}
  steps:
  - 'kubectl patch networkpolicy server --type=merge -p={"spec":{"egress":[{"ports":[{"protocol":"TCP"}]}]}}'
  - sleep 3
  - iptables client -A INPUT -p udp --sport 53 -j DROP
  - lookup -with=go -timeout=3s 1xserver
  # A question that comes 5 s after an unanswered one counts as its repetition. The pauses keep them further apart.
  - sleep 3
  - lookup -with=musl 1xserver
  - sleep 3
  - lookup -with=glibc 1xserver
  reproduced: lookup server
  expect: dns-no-answer/policy-egress

# A DestinationRule makes the client's sidecar use TLS, but the server has no sidecar and speaks plain HTTP.
- name: tls-to-plaintext-port
  fails_at_once: true
  server: &without-sidecar {labels: {sidecar.istio.io/inject: "false"}}
  objects: &originating [{kind: DestinationRule, spec: {trafficPolicy: {tls: {mode: SIMPLE, insecureSkipVerify: true}}}}]
  steps: [call 10x/]
  written_by: source-proxy
  reproduced: WRONG_VERSION_NUMBER
  expect: tls-to-plaintext-port/destination-rule

# The client uses TLS, and a DestinationRule makes its sidecar add TLS again.
- name: tls-in-tls
  no_old_connection: the failing client opens a new connection
  server: *without-sidecar
  objects: *originating
  steps: [call -tls 10x/]
  reproduced: does not look like a TLS handshake
  expect: tls-in-tls

# The client asks for an upgrade to another protocol than WebSocket, which its sidecar refuses.
- name: upgrade-refused
  steps: ["call 3x/ 5x/#upgrade=SPDY/3.1"]
  written_by: source-proxy
  reproduced: " 403 - upgrade_failed"
  expect: upgrade-refused

# An AuthorizationPolicy denies one path. The connection has worked for other paths.
- name: path-denied
  objects:
  - kind: AuthorizationPolicy
    spec: {selector: {matchLabels: {app: server}}, action: DENY, rules: [{to: [{operation: {ports: ["7481"], paths: ["/admin*"]}}]}]}
  steps: [call 5x/ 5x/admin 5x/]
  written_by: destination-proxy
  reproduced: " 403 - rbac_access_denied"
  expect: authorization-denied

# The client's JWT expires while its connection stays open.
- name: token-expired
  objects:
  - kind: RequestAuthentication
    spec:
      selector: {matchLabels: {app: server}}
      jwtRules: [{issuer: login.example, jwks: '{"keys": [{"kty": "oct", "alg": "HS256", "k": "YS1rZXktb25seS1mb3ItdGhlLWp3dC1zY2VuYXJpbyE"}]}'}]
  steps: ["call 5x/#token=1h 8x/#token=-1h"]
  written_by: destination-proxy
  reproduced: "saw 8 times: 401 Jwt is expired"
  expect: token-refused/token-expired

# A cookie grows beyond Envoy's limit of 60 KiB for a request's headers.
- name: headers-too-large
  steps: ["call 5x/#cookie=1000 5x/#cookie=70000"]
  written_by: source-proxy
  reproduced: " 431 DPE "
  expect: request-too-large/headers-too-large

# A forgotten fault injection aborts half of the requests.
- name: fault-abort
  objects:
  - kind: VirtualService
    spec:
      http:
      - match: [{port: 7481}]
        fault: {abort: {httpStatus: 503, percentage: {value: 50}}}
        route: [{destination: {host: server, port: {number: 7481}}}]
  steps: [call 30x/]
  written_by: source-proxy
  reproduced: " 503 FI "
  expect: answered-by-route/fault-injected

# The same for a channel of gRPC's library, with a status of gRPC.
- name: fault-abort-grpc
  has_old_status: true
  objects:
  - kind: VirtualService
    spec:
      http:
      - match: [{port: 7485}]
        fault: {abort: {grpcStatus: RESOURCE_EXHAUSTED, percentage: {value: 50}}}
        route: [{destination: {host: server, port: {number: 7485}}}]
  steps: [rpc 30x/Get]
  reproduced: " 200 FI "
  written_by: source-proxy
  expect: answered-by-route/fault-injected

# The server's sidecar admits five requests in ten minutes.
- name: rate-limited
  objects:
  - kind: EnvoyFilter
    spec:
      workloadSelector: {labels: {app: server}}
      configPatches:
      - applyTo: HTTP_FILTER
        match: {context: SIDECAR_INBOUND, listener: &http-filters {filterChain: {filter: {name: envoy.filters.network.http_connection_manager}}}}
        patch:
          operation: INSERT_BEFORE
          value:
            name: envoy.filters.http.local_ratelimit
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.local_ratelimit.v3.LocalRateLimit
              stat_prefix: limit
              token_bucket: {max_tokens: 5, fill_interval: 600s}
              filter_enabled: &always {runtime_key: limit, default_value: {numerator: 100}}
              filter_enforced: *always
  steps: [call 10x/, call -fresh 3x/]
  reproduced: " 429 RL "
  written_by: destination-proxy
  expect: rate-limited/local-limit

# The client's sidecar buffers bodies of up to three bytes.
- name: body-too-large
  no_old_connection: Envoy closes the connection after its reply
  objects:
  - kind: EnvoyFilter
    spec:
      workloadSelector: {labels: {app: client}}
      configPatches:
      - applyTo: HTTP_FILTER
        match: {context: SIDECAR_OUTBOUND, listener: *http-filters}
        patch:
          operation: INSERT_BEFORE
          value:
            name: envoy.filters.http.buffer
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.buffer.v3.Buffer
              max_request_bytes: 3
  steps: [call 5x/]
  reproduced: " 413 - request_payload_too_large"
  written_by: source-proxy
  expect: request-too-large/body-too-large

# A filter of the client's sidecar refuses requests without an Origin.
- name: filter-answers
  fails_at_once: true
  objects:
  - kind: EnvoyFilter
    spec:
      workloadSelector: {labels: {app: client}}
      configPatches:
      - applyTo: HTTP_FILTER
        match: {context: SIDECAR_OUTBOUND, listener: *http-filters}
        patch:
          operation: INSERT_BEFORE
          value:
            name: envoy.filters.http.csrf
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.csrf.v3.CsrfPolicy
              filter_enabled: *always
  steps: ["call 5x/#empty"]
  reproduced: " 403 - csrf_origin_mismatch"
  written_by: source-proxy
  expect: answered-by-filter

# Some answers of the application have a length that is no number.
- name: invalid-response
  steps: [call 3x/ 4x/malformed 3x/]
  reproduced: " 502 UPE "
  written_by: destination-proxy
  expect: invalid-response

# A client with a sidecar speaks HTTP/1.0. Its sidecar passes that on in plaintext, and the server is STRICT.
- name: http-1-0
  no_old_connection: the failing client opens a new connection
  steps: [call -http10 5x/]
  reproduced: filter_chain_not_found
  expect: plaintext-to-strict/http-1-0

# A DestinationRule adds TLS for only the plaintext port. The commands of `why` repair that.
- name: tls-to-one-plaintext-port
  fails_at_once: true
  server: *without-sidecar
  objects: [{kind: DestinationRule, spec: {trafficPolicy: {portLevelSettings: [{port: {number: 7481}, tls: {mode: SIMPLE, insecureSkipVerify: true}}]}}}]
  steps: [call -gap=1200ms 5x/, paste-fix client, call 5x/]
  reproduced: WRONG_VERSION_NUMBER
  written_by: source-proxy
  expect: tls-to-plaintext-port/destination-rule

# The application itself sends TLS, and the Service leads it to the server's plaintext port.
- name: own-tls-to-plaintext-port
  no_old_connection: the failing client opens a new connection
  server: *without-sidecar
  steps:
  - 'kubectl patch service server --type=json --patch=[{"op":"replace","path":"/spec/ports/3/targetPort","value":7481}]'
  - sleep 8
  - call -tls 5x/
  reproduced: does not look like a TLS handshake
  expect: tls-to-plaintext-port/app-tls

# The client's sidecar adds TLS, and trusts only the mesh's root. The server's certificate is self-signed.
- name: server-certificate-refused
  fails_at_once: true
  server: *without-sidecar
  objects: [{kind: DestinationRule, spec: {trafficPolicy: {tls: {mode: SIMPLE, caCertificates: /var/run/secrets/istio/root-cert.pem}}}}]
  steps:
  - 'kubectl patch service server --type=json --patch=[{"op":"replace","path":"/spec/ports/0/targetPort","value":7484}]'
  - sleep 8
  - call 5x/
  reproduced: CERTIFICATE_VERIFY_FAILED
  written_by: source-proxy
  expect: tls-origination-failed/certificate-refused

# The only server behind a gateway fails its readiness probe.
- name: gateway-no-endpoint
  server: {readinessProbe: *readiness}
  gateway: {named_for: &everywhere ["@HOST@", client, gateway, server], response: 503 UH, path: server}
  objects: &routed [{kind: VirtualService, spec: {http: [{route: &to-server [{destination: {host: server, port: {number: 7481}}}]}]}}]
  steps: [call -host=@HOST@ -gap=500ms 5x/ 1x/unready 30x/]
  written_by: gateway
  reproduced: " 503 UH "
  expect: no-healthy-upstream

# Some requests take longer than the timeout of the gateway's route.
- name: gateway-timeout
  gateway: {named_for: *everywhere, response: 504 UT, path: timeout}
  objects: &hurried [{kind: VirtualService, spec: {http: [{timeout: 2s, route: *to-server}]}}]
  steps: [call -host=@HOST@ 5x/ 4x/?sleep=4s 3x/]
  written_by: gateway
  reproduced: " 504 UT "
  expect: route-timeout

# The same within TLS. Only the gateway's connection to the server shows the timeout.
- name: gateway-tls-timeout
  gateway: {named_for: ["@HOST@", gateway, server], path: timeout}
  objects: *hurried
  steps: [call -host=@HOST@ -tls 5x/ 4x/?sleep=4s 3x/]
  reproduced: " 504 UT "
  expect: route-timeout

# The client sends a Host that no VirtualService of the gateway has.
- name: gateway-unknown-host
  no_old_connection: the failing client opens a new connection
  gateway: {named_for: [www.@HOST@, client, gateway], response: 404 NR}
  objects: *routed
  steps: [call -host=@HOST@ 3x/, call -host=www.@HOST@ 10x/]
  written_by: gateway
  reproduced: " 404 NR "
  expect: gateway-unknown-host

# The VirtualService misspells the name of its Gateway. The commands of `why` repair that.
- name: gateway-route-not-bound
  fails_at_once: true
  gateway: {named_for: *everywhere, response: 404 NR, path: VirtualService}
  objects: [{kind: VirtualService, spec: {gateways: [shopp], http: [{route: *to-server}]}}]
  steps: ["call -host=@HOST@ -fresh -gap=1200ms 5x/#empty", paste-fix @HOST@, call -host=@HOST@ -fresh 5x/]
  written_by: gateway
  reproduced: " 404 NR "
  expect: gateway-unknown-host/route-not-bound

# The route names the pod's port instead of the Service's. The commands of `why` repair that.
- name: gateway-backend-missing
  fails_at_once: true
  gateway: {named_for: *everywhere, response: 503 NC, path: VirtualService}
  objects: *routed
  steps:
  - 'kubectl patch service server --type=json --patch=[{"op":"replace","path":"/spec/ports/0/port","value":80}]'
  - sleep 8
  - call -host=@HOST@ -fresh -gap=1200ms 5x/#empty
  - paste-fix @HOST@
  - call -host=@HOST@ -fresh 5x/
  written_by: gateway
  reproduced: " 503 NC "
  expect: no-healthy-upstream/backend-missing

# The route names a subset that no DestinationRule has. The client uses TLS, so the answers cannot be read.
- name: gateway-tls-backend-missing
  no_old_connection: only a new connection's handshake leads to the routes, and the answers are inside TLS
  gateway: {named_for: *everywhere, path: VirtualService}
  objects: [{kind: VirtualService, spec: {http: [{route: [{destination: {host: server, port: {number: 7481}, subset: v1}}]}]}}]
  steps: [call -host=@HOST@ -tls -fresh 5x/]
  written_by: gateway
  reproduced: " 503 NC "
  expect: no-healthy-upstream/backend-missing

# The server behind a gateway listens on 127.0.0.1 only.
- name: gateway-server-refuses
  fails_at_once: true
  server: {args: [serve, -bind=127.0.0.1]}
  gateway: {named_for: *everywhere, response: 503 UF}
  objects: *routed
  steps: [call -host=@HOST@ 5x/]
  written_by: destination-proxy
  reproduced: " 503 "
  expect: app-not-listening

# The application behind a gateway on another node answers 500. Both nodes see these errors.
- name: gateway-application-500
  gateway: {named_for: *everywhere, beside_client: true}
  objects: *routed
  steps: [call -host=@HOST@ 3x/ 4x/?status=500]
  written_by: application
  reproduced: "saw 4 times: 500"
  expect: application-error

# A policy of the gateway denies one path.
- name: gateway-denied
  gateway: {named_for: *everywhere, response: "403", path: AuthorizationPolicy}
  objects:
  - {kind: VirtualService, spec: {http: [{route: *to-server}]}}
  - kind: AuthorizationPolicy
    spec: {selector: {matchLabels: {app: gateway}}, action: DENY, rules: [{to: [{operation: {ports: ["8080"], paths: [/admin]}}]}]}
  steps: [call -host=@HOST@ 3x/ 5x/admin 3x/]
  written_by: gateway
  reproduced: " 403 - rbac_access_denied"
  expect: authorization-denied

# The credentialName of one host names no Secret. The gateway's other host works.
- name: gateway-missing-secret
  no_old_connection: the failing client opens a new connection
  gateway:
    servers: [{port: {number: 443, name: https-pay, protocol: HTTPS}, hosts: [./pay.@HOST@], tls: {mode: SIMPLE, credentialName: pay}}]
    named_for: [pay.@HOST@, client, gateway, server]
    path: credentialName
  objects: [{kind: VirtualService, spec: {hosts: ["@HOST@", pay.@HOST@], http: [{route: *to-server}]}}]
  steps: [call -host=@HOST@ -tls 3x/, call -host=pay.@HOST@ -tls 10x/]
  reproduced: "times: .*(connection reset|EOF)"
  expect: gateway-handshake-failed/certificate-missing

# No server of the gateway has the client's server name.
- name: gateway-unknown-server-name
  no_old_connection: the failing client opens a new connection
  gateway: {named_for: [www.@HOST@, client, gateway]}
  objects: *routed
  steps: [call -host=@HOST@ -tls 3x/, call -host=www.@HOST@ -tls 10x/]
  reproduced: "times: .*(connection reset|EOF)"
  expect: gateway-handshake-failed/server-name-unknown

# The gateway's Service has a port for which no Gateway has a server.
- name: gateway-refused-port
  no_old_connection: the failing client opens a new connection
  gateway: {named_for: [client, gateway]}
  objects: *routed
  steps: [call -host=@HOST@ 3x/, call -host=@HOST@ -port=81 5x/]
  reproduced: connection refused
  expect: gateway-not-listening/port-without-server

# A client of the gateway speaks HTTP/1.0, which Envoy refuses by default.
- name: gateway-http-1-0
  no_old_connection: the failing client opens a new connection
  gateway: {named_for: *everywhere, response: 426 DPE}
  objects: *routed
  steps: [call -host=@HOST@ 3x/, call -host=@HOST@ -http10 10x/, call -host=@HOST@ 3x/]
  written_by: gateway
  reproduced: "times: 426"
  expect: not-http-on-http-port/http-1-0

# The control for gateways: HTTP and HTTPS work, on kept-alive and on new connections.
- name: gateway-control
  gateway: {named_for: *everywhere}
  objects: *routed
  steps: [call -host=@HOST@ -workers=3 20x/, call -host=@HOST@ -fresh 10x/, call -host=@HOST@ -tls 5x/, call -host=@HOST@ -tls -fresh 5x/]

# The control: HTTP, gRPC and TCP all work.
- name: control
  steps: [call 10x/, call -grpc 2x/stream?count=2, talk 5xping]
