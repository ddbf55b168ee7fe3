# Requests that make Envoy answer by itself. `replies.rs` runs them. A case has these fields, all but the first optional:
#   expect    the reason with its cause, or the inquiry of the row
#   request   default: `GET / HTTP/1.1`
#   headers   @BIG@ stands for 70,000 bytes
#   filter    an HTTP filter; its `@type` lacks the prefix `type.googleapis.com/envoy.extensions.filters.http.`
#   manager   fields of the connection manager
#   route     fields of the route's action. The cluster `silent` never answers, and `closed` does not listen
# The key of the tokens protects nothing.
- {expect: upgrade-refused, headers: ["Connection: Upgrade", "Upgrade: TLS/1.2"]}
- {expect: not-http-on-http-port/http-1-0, request: GET / HTTP/1.0}
- {expect: not-http-on-http-port/invalid-request, headers: ["a b: c"]}
- {expect: not-http-on-http-port/invalid-request, request: POST / HTTP/1.1, headers: ["transfer-encoding: gzip"]}
- {expect: not-http-on-http-port/invalid-request, request: GET /a%2Fb HTTP/1.1, manager: {path_with_escaped_slashes_action: REJECT_REQUEST}}
- {expect: request-too-large/headers-too-large, headers: ["cookie: @BIG@"]}
- {expect: route-timeout/request-unfinished, request: POST / HTTP/1.1, headers: ["content-length: 200"], manager: {request_timeout: 0.1s}}
- {expect: route-timeout/stream-duration, route: {max_stream_duration: {max_stream_duration: 0.1s}}}
- {expect: route-timeout/stream-duration, route: {cluster: hurried}}
- {expect: IdleTimeout, manager: {stream_idle_timeout: 0.1s}}
- {expect: Timeout, route: {timeout: 0.1s}}
- {expect: Connect, route: {cluster: closed}}
- {expect: Endpoints, route: {cluster: empty}}
- {expect: Pool, route: {cluster: full}}
- {expect: no-route, request: "CONNECT a:80 HTTP/1.1"}
- {expect: no-healthy-upstream/backend-missing, route: {cluster: missing}}
- {expect: circuit-breaker-open/load-shed, route: {cluster: dropping}}
- expect: answered-by-route/fault-injected
  filter: {"@type": fault.v3.HTTPFault, abort: {http_status: 418, percentage: {numerator: 100}}}
- expect: token-refused/token-missing
  filter: &jwt
    "@type": jwt_authn.v3.JwtAuthentication
    providers:
      p: {issuer: i, audiences: [a], local_jwks: {inline_string: '{"keys": [{"kty": "oct", "alg": "HS256", "k": "a2tra2tra2tra2tra2tra2tra2tra2tra2tra2tra2s"}]}'}}
    rules: [{match: {prefix: /}, requires: {provider_name: p}}]
- {expect: token-refused/token-expired, filter: *jwt, headers: ["authorization: Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpIiwiYXVkIjoiYSIsImV4cCI6NX0.dwBSTt6d1DhuXlgeeE4oYqJD8P-qHzDjsTzHN6IPzOo"]}
- {expect: token-refused/token-not-yet-valid, filter: *jwt, headers: ["authorization: Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpIiwiYXVkIjoiYSIsIm5iZiI6OTAwMDAwMDAwMH0.2Q2PFwginLlMpvTa63NeAKD_olMeTmYwrtjidRnftp0"]}
- {expect: token-refused/token-malformed, filter: *jwt, headers: ["authorization: Bearer abc"]}
- {expect: token-refused/token-malformed, filter: *jwt, headers: ["authorization: Bearer a.b.c"]}
- {expect: token-refused/issuer-unknown, filter: *jwt, headers: ["authorization: Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJ4IiwiYXVkIjoiYSJ9.Dl0k_UVTS2R8x-iUvLTUO7Vw8ecki8N7G2fS0Z7ekx8"]}
- {expect: token-refused/audience-refused, filter: *jwt, headers: ["authorization: Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpIiwiYXVkIjoieCJ9.fHQpUGpSJHwu7Qtubsxc3JZ9AibHR3SZPEmySDA35Fk"]}
- {expect: token-refused/signature-unverified, filter: *jwt, headers: ["authorization: Bearer eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJpIiwiYXVkIjoiYSJ9.pgGpvioE7hZwjSFssPpX97U57W2KHfVqR2R32cwGl5k"]}
- {expect: authorization-denied, filter: {"@type": rbac.v3.RBAC, rules: {}}}
- expect: authorization-denied/external-service
  filter: {"@type": ext_authz.v3.ExtAuthz, http_service: {server_uri: {uri: "http://a", cluster: closed, timeout: 5s}}}
- expect: rate-limited/local-limit
  filter:
    "@type": local_ratelimit.v3.LocalRateLimit
    stat_prefix: s
    token_bucket: {max_tokens: 0, fill_interval: 100s}
    filter_enabled: &always {runtime_key: k, default_value: {numerator: 100}}
    filter_enforced: *always
- expect: request-too-large/body-too-large
  request: POST / HTTP/1.1
  headers: ["content-length: 100"]
  filter: {"@type": buffer.v3.Buffer, max_request_bytes: 10}
- {expect: answered-by-filter, request: POST / HTTP/1.1, filter: {"@type": csrf.v3.CsrfPolicy, filter_enabled: *always}}
