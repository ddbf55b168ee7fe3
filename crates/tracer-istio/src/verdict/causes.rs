//! The causes that each reason can have, with their texts.

use super::texts::{VerdictText, verdict_text};
use super::{Cause, Reason};

/// Builds a table from rows of the form `Reason | ... / Cause: "explanation" "remedy" FixGoal,`. The goal is optional.
macro_rules! cause_texts {
    ($($($reason:ident)|+ / $cause:ident: $explanation:literal $remedy:literal $($goal:ident)?,)*) => {
        &[$((&[$(Reason::$reason),+], Cause::$cause, verdict_text!($explanation $remedy $($goal)?)),)*]
    };
}

pub(super) const CAUSE_TEXTS: &[(&[Reason], Cause, VerdictText)] = cause_texts! {
    PlaintextToStrict | TlsNotAdded / CredentialIgnored:
        "The DestinationRule has a `credentialName` but no `workloadSelector`, so sidecars ignore its `tls` and send plaintext."
        "Add a `workloadSelector` for the client, and put the DestinationRule and the Secret into the client's namespace, where the client's service account must be allowed to list Secrets.",
    NotHttpOnHttpPort / Http10:
        "The client sent HTTP/1.0, so the first proxy that reads HTTP answered 426."
        "Let the client send HTTP/1.1 (in nginx, `proxy_http_version 1.1`), or set `ISTIO_META_HTTP10: \"1\"` in the `proxyMetadata` of that proxy.",
    PlaintextToStrict | Blackhole / Http10:
        "The client sent HTTP/1.0, which its proxy does not route as HTTP, so the connection found no route with mutual TLS and was closed."
        "Let the client send HTTP/1.1 (in nginx, `proxy_http_version 1.1`), or set `ISTIO_META_HTTP10: \"1\"` in the `proxyMetadata` of the client's pod.",
    RequestTooLarge / HeadersTooLarge:
        "The request's headers are too large or too many for a proxy on the way, so it answered 431; by default, Envoy allows 60 KiB with the path, and 100 headers."
        "Find the header that has grown, often a cookie or a token, or raise `max_request_headers_kb` or `max_headers_count` with an EnvoyFilter on every proxy of the way.",
    RequestTooLarge / BodyTooLarge:
        "A proxy on the way must buffer the request's body for a filter or a retry, and the body is too large for that buffer."
        "Send a smaller body, or raise the limit: `max_request_bytes` of a buffer filter, `includeRequestBodyInCheck` of an authorization provider, or the listener's `per_connection_buffer_limit_bytes`.",
    TokenRefused / TokenExpired:
        "The request's token (JWT) has expired, so the proxy that checks it answered 401."
        "Make the client renew its token before it expires; if new tokens are refused too, compare the clocks of the issuer and of the proxy's node.",
    TokenRefused / TokenNotYetValid:
        "The request's token (JWT) is not valid yet, so the proxy that checks it answered 401."
        "Compare the clocks of the issuer and of the proxy's node with the token's claim `nbf`.",
    TokenRefused / TokenMissing:
        "The request has no token (JWT) although one is required, so the proxy that checks it answered 401."
        "Send the token in the header, parameter or cookie that the RequestAuthentication names.",
    TokenRefused / TokenMalformed:
        "The request's token is not a well-formed JWT, so the proxy that checks it answered 401."
        "Send a signed JWT; an opaque token or an API key needs another header than the one that the RequestAuthentication reads.",
    TokenRefused / IssuerUnknown:
        "No RequestAuthentication has the issuer of the request's token (JWT), so the proxy that checks it answered 401."
        "Compare the token's claim `iss` with `issuer` in the `jwtRules`, including a trailing slash.",
    TokenRefused / AudienceRefused:
        "The request's token (JWT) is meant for another audience, so the proxy that checks it answered 403."
        "Request the token for one of the `audiences` in the `jwtRules`.",
    TokenRefused / SignatureUnverified:
        "The proxy has no key that verifies the request's token (JWT), so it answered 401."
        "Check whether the issuer has changed its keys, and in istiod's log whether it can fetch the `jwksUri`; until it can, all tokens are refused.",
    AuthorizationDenied / ExternalService:
        "An AuthorizationPolicy with the action CUSTOM asks an external authorization service, which denied the request or did not answer."
        "Check whether that service runs and the proxy reaches it, and read its decision in its log.",
    RateLimited / LocalLimit:
        "A proxy's own rate limit had no tokens left, so that proxy answered the request itself."
        "Make the client send fewer requests and back off, or raise the `token_bucket` in the EnvoyFilter; it counts for each proxy alone.",
    RateLimited / GlobalLimit:
        "The rate limit service reported the request as over its limit, so the proxy that asked it answered the request itself."
        "Make the client send fewer requests and back off, or raise the limit in the configuration of the rate limit service.",
    CircuitBreakerOpen / LoadShed:
        "A proxy on the way shed load, and answered 503 without sending the request."
        "Check the proxy's memory and connections, and whether an EnvoyFilter or a runtime value makes it drop requests.",
    RouteTimeout / StreamDuration:
        "The request lasted longer than the deadline of its gRPC client, or than a proxy allows for a whole stream, so that proxy ended it."
        "Check why the application is slow, or raise the client's deadline, `httpMaxStreamDuration` in the proxy's `connectionSettings`, or the `max_stream_duration` of an EnvoyFilter.",
    RouteTimeout / RequestUnfinished:
        "The client did not finish sending its request in time, so a proxy on the way answered 408."
        "Check why the client sends slowly, or raise `httpRequestTimeout` or `httpRequestHeadersTimeout` in the proxy's `connectionSettings`.",
    TlsToPlaintextPort / DestinationRule:
        "A DestinationRule makes the client's proxy add TLS, but the server does not speak TLS on this port and answered in plaintext."
        "If the server speaks TLS on another port, lead the call there with `targetPort`; otherwise limit the `tls` of the DestinationRule with `portLevelSettings` to the ports that speak it, so that this one gets plaintext.",
    TlsToPlaintextPort / AppTls:
        "The application began TLS, but the server does not speak TLS on this port and answered in plaintext."
        "Correct the scheme or the port in the client: call the port on which the server speaks TLS, or send plaintext to this one.",
    TlsOriginationFailed / CertificateRefused:
        "The client's proxy adds TLS, and did not accept the server's certificate."
        "Compare the certificate's issuer, names and validity with `caCertificates`, `subjectAltNames` and `sni` in the `tls` of the DestinationRule.",
    AnsweredByRoute / FaultInjected:
        "The route has a `fault.abort`, so a proxy on the way answered the request itself."
        "If the fault is left over from a test, remove it from the VirtualService.",
    PlaintextToStrict / ProxyUid:
        "The client has the proxy's user ID, so its sidecar did not capture the connection, but the destination requires mutual TLS."
        "Run the application with another user ID (`runAsUser`), or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity." Delivered,
    PlaintextToStrict / SourcePortExcluded:
        "The client's pod excludes this port from capture, so the connection left in plaintext, but the destination requires mutual TLS."
        "Remove the port from the client's annotation `traffic.sidecar.istio.io/excludeOutboundPorts`, or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity." Delivered,
    PlaintextToStrict / SourceRangeExcluded:
        "The client's pod does not capture connections to this IP range, so the connection left in plaintext, but the destination requires mutual TLS."
        "Remove the range from the client's `excludeOutboundIPRanges` (or add it to `includeOutboundIPRanges`), or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity." Delivered,
    PlaintextToStrict / InitContainer:
        "An init container made the call before the pod's sidecar had started, so the connection left in plaintext, but the destination requires mutual TLS."
        "Use a native sidecar, which starts before the init containers (annotation `sidecar.istio.io/nativeSidecar: \"true\"` in the pod template), or move the call into the application's container.",
    PlaintextToStrict / SourceNotInMesh:
        "The client has no sidecar and sent plaintext, but the destination requires mutual TLS."
        "Inject a sidecar into the client, or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity." Delivered,
    PlaintextToStrict / WorkloadPolicyIgnoredByClient:
        "The mTLS mode of the Service's namespace made the client's proxy send plaintext, but a different policy applies to the destination pod and requires mutual TLS."
        "Add a DestinationRule with ISTIO_MUTUAL for the Service's host and port, or set the mode for the whole namespace of the Service." MutualTls,
    PlaintextToStrict / DestinationRuleDisable:
        "A DestinationRule disables TLS to this host, but the destination requires mutual TLS."
        "Set `trafficPolicy.tls.mode: ISTIO_MUTUAL` in that DestinationRule, or remove its `tls` block; also check its `portLevelSettings`." MutualTls,
    PlaintextToStrict / AutoMtlsOff:
        "The mesh has `enableAutoMtls: false`, so the client's proxy sent plaintext, but the destination requires mutual TLS."
        "Add a DestinationRule with ISTIO_MUTUAL for the host, or enable automatic mutual TLS." MutualTls,
    PlaintextToStrict / ServiceEntryNone:
        "A ServiceEntry with resolution NONE matched, so the proxy connected to the destination IP in plaintext, but the destination requires mutual TLS."
        "Narrow the ServiceEntry so that it does not cover pods, or declare the port in a headless Service that selects the pod: the Service has priority." MutualTls,
    PlaintextToStrict / MixedHeadlessEndpoints:
        "One endpoint of this headless port lacks the label `security.istio.io/tlsMode: istio`, so clients send plaintext to all endpoints, but the destination requires mutual TLS."
        "Inject the sidecar into every pod of the Service, set the label on pods that have one, or exclude pods without a sidecar from the selector." MutualTls,
    PlaintextToStrict / EndpointWithoutLabel:
        "The chosen endpoint lacks the label `security.istio.io/tlsMode: istio`, so the client's proxy sent plaintext, but the endpoint requires mutual TLS."
        "Set the label on the pod and in its template, or restart the pod so that the injector sets it." MutualTls,
    PlaintextToStrict / NonHttpOnHttpNamedPort:
        "The port is named as HTTP, and the client sent something else, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Name the Service port after its real protocol (`tcp-...`, `tls-...`), or set its `appProtocol`; a TCP port has no token checks, and no routes or policy conditions for HTTP." MutualTls,
    PlaintextToStrict / HttpNamedHeadlessPort:
        "The headless Service names this port as HTTP, and no route matches this Host, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Name the port `tcp-...` or without a protocol, so that pod IPs get routes of their own, or connect by the Service's name; a TCP port has no token checks, and no routes or policy conditions for HTTP." MutualTls,
    PlaintextToStrict / TargetPortDialled:
        "The client connected to the container's port, which has no route because the Service declares another number, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Connect to the Service's port, or use the same number for `port` and `targetPort` in a headless Service." MutualTls,
    PlaintextToStrict / NodePortDialled:
        "The client connected to a port of a node, which has no route, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Connect by the name of the Service.",
    PlaintextToStrict / ServiceNotVisible:
        "A headless Service declares this port, but `exportTo` or a `Sidecar` hides it from the client, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Add the client's namespace to `exportTo` of the Service, or the Service's host to `egress` of the client's `Sidecar`." MutualTls,
    PlaintextToStrict / HostIsPodIp:
        "The request's Host is the pod IP, which has no route, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Send the Service's name as Host, or declare the port in a headless Service with a port name that is not HTTP." MutualTls,
    PlaintextToStrict / HostUnknown:
        "No route matches the request's Host, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Send the Service's name as Host, or declare the port in a headless Service with a port name that is not HTTP: such a port accepts any Host." MutualTls,
    PlaintextToStrict / PortUndeclared:
        "No headless Service of the pod declares this port, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Add the port to a headless Service that selects the pod; connections to the pod IP then use mutual TLS." MutualTls,
    PlaintextToStrict / AmbientToSidecar:
        "The client is in ambient mode and the destination's sidecar does not accept HBONE, so plaintext reached a proxy that requires mutual TLS."
        "Enable HBONE in the destination's sidecar (`ISTIO_META_ENABLE_HBONE`) or move the pod to ambient mode; until then, set `portLevelMtls` to PERMISSIVE for this port, which then accepts plaintext without an identity." Delivered,
    PlaintextToStrict / EndpointTooNew:
        "The pod became ready after the client's proxy got its last configuration, so the proxy had no route yet and sent plaintext."
        "Retry; if it continues, check istiod's push times and the proxy's sync state (`istioctl proxy-status`).",
    PlaintextToStrict / ConnectionTooOld:
        "The configuration now lets new connections through, but the client still uses a connection from before the change, and its proxy keeps that connection on the old route in plaintext."
        "Restart the client, or make it open new connections.",
    PlaintextToStrict / MtlsNotPushed:
        "A headless Service calls for mutual TLS, but the client's proxy sent plaintext, as it does if istiod pushed the Service before it had endpoints."
        "Change a label of the Service, so that istiod pushes it again, or restart the client; if it continues, check the proxy's sync state (`istioctl proxy-status`).",
    TlsWithoutMeshCertificate / AppTls:
        "The application uses TLS itself, on a port where the destination's proxy requires a mesh certificate."
        "Declare the port as `tcp-...` in a headless Service, so that the application's TLS runs inside the mesh's mutual TLS, or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity; a TCP port has no token checks, and no routes or policy conditions for HTTP." Delivered,
    TlsWithoutMeshCertificate / DestinationRule:
        "A DestinationRule, or `outboundTrafficPolicy.tls` in the mesh configuration, makes the client's proxy use TLS without a mesh certificate, but the destination requires one."
        "If the cause is a DestinationRule, set `trafficPolicy.tls.mode: ISTIO_MUTUAL` in it; if the cause is the mesh configuration, send a Host that has a route." MutualTls,
    NotHttpOnHttpPort / InvalidRequest:
        "Envoy does not accept the Host, the method, the path or the headers of this HTTP request, so a proxy answered it itself."
        "Send exactly one Host header, with a name or an address and at most a port, and check the request's method, path and headers.",
    MtlsNotTerminated / WorkloadPolicyIgnoredByClient:
        "A policy for the workload or port disables mutual TLS, but clients follow the mode of the namespace and still use mutual TLS."
        "Set `portLevelMtls` to PERMISSIVE for this port in that policy, or add a DestinationRule with `tls.mode: DISABLE` for this host and port, so that clients send plaintext." MutualTls,
    MtlsNotTerminated / InboundPortExcluded:
        "The destination excludes this port from capture, so the application itself received the mesh's mutual TLS."
        "Disable TLS for this host and port in a DestinationRule, so that clients send plaintext, or remove the port from `excludeInboundPorts` (or add it to `includeInboundPorts`)." Delivered,
    MtlsNotTerminated / LabelWithoutSidecar:
        "The pod has the label `security.istio.io/tlsMode: istio` but no sidecar, so clients use mutual TLS that no proxy terminates."
        "Remove the label from the pod and its template, or inject the sidecar." Delivered,
    MtlsNotTerminated / DestinationRule:
        "A DestinationRule requires ISTIO_MUTUAL for a pod that cannot terminate it."
        "Set `tls.mode: DISABLE` in that DestinationRule for this port, so that clients send plaintext, or inject a sidecar at the destination." Delivered,
    NoVirtualHost / HttpNamedHeadlessPort:
        "The headless Service names this port as HTTP, so only its own names have routes, and under REGISTRY_ONLY the client's proxy answers 502 to any other Host."
        "Name the port `tcp-...` or without a protocol, so that pod IPs get routes of their own, or send the Service's name as Host; a TCP port has no token checks, and no routes or policy conditions for HTTP." Delivered,
    NoVirtualHost / TargetPortDialled:
        "The client connected to the container's port, but the Service declares another number, and under REGISTRY_ONLY the client's proxy answers 502."
        "Connect to the Service's port, or use the same number for `port` and `targetPort` in a headless Service." Delivered,
    NoVirtualHost / NodePortDialled:
        "The client connected to a port of a node, which has no route, and under REGISTRY_ONLY the client's proxy answers 502."
        "Connect by the name of the Service.",
    NoVirtualHost / ServiceNotVisible:
        "A headless Service declares this port, but `exportTo` or a `Sidecar` hides it from the client, and under REGISTRY_ONLY the client's proxy answers 502."
        "Add the client's namespace to `exportTo` of the Service, or the Service's host to `egress` of the client's `Sidecar`." Delivered,
    NoVirtualHost / HostIsPodIp:
        "The request's Host is the pod IP, which has no route, and under REGISTRY_ONLY the client's proxy answers 502."
        "Send the Service's name as Host, or declare the port in a headless Service with a port name that is not HTTP." Delivered,
    NoVirtualHost / HostUnknown:
        "No route matches the request's Host, and under REGISTRY_ONLY the client's proxy answers 502."
        "Send the Service's name as Host, or declare the port in a headless Service with a port name that is not HTTP: such a port accepts any Host." Delivered,
    NoVirtualHost / EndpointTooNew:
        "The pod became ready after the client's proxy got its last configuration, so the proxy has no route yet and answers 502 under REGISTRY_ONLY."
        "Retry; if it continues, check istiod's push times and the proxy's sync state (`istioctl proxy-status`).",
    NoVirtualHost / ConnectionTooOld:
        "The configuration now lets new connections through, but the client still uses a connection from before the change, and its proxy keeps that connection on the old route and answers 502."
        "Restart the client, or make it open new connections.",
    NoHealthyUpstream / HostUnknown:
        "The client's proxy had to look up the request's Host in DNS, as under ALLOW_ANY_DYNAMIC_DNS, and got no address, so it answered 503."
        "Send a Host that DNS can resolve in the client's pod, and check that the cluster's DNS works.",
    NoHealthyUpstream / EndpointUnresolved:
        "The proxy looks up the endpoints of a ServiceEntry in DNS and has no address for them, so it answered 503 or closed the connection."
        "Correct the names in the ServiceEntry's `endpoints`, or in its `hosts` if it has no endpoints, and check that DNS resolves them in the proxy's pod.",
    NoHealthyUpstream / OutliersEjected:
        "The Service has ready endpoints, but the client's proxy has ejected all of them after errors, so it answered 503."
        "Repair the errors that came first; to keep some endpoints in use, lower `outlierDetection.maxEjectionPercent` in the DestinationRule.",
    NoHealthyUpstream / BackendMissing:
        "A route leads to a Service, port or subset that does not exist or is hidden from the proxy, so a proxy on the way rejected the call."
        "Correct the destination of that route, or create or export the Service, port or subset." Delivered,
    NoHealthyUpstream / WaypointNotReady:
        "The destination has a waypoint, but the waypoint has no ready pod, so the client's ztunnel or gateway ended the call."
        "Check the pods of the waypoint that the label `istio.io/use-waypoint` names, and why they are not ready.",
    Blackhole / NonHttpOnHttpNamedPort:
        "The port is named as HTTP, but the client sent something else, so the client's proxy closes the connection under REGISTRY_ONLY."
        "Name the Service port after its real protocol (`tcp-...`, `tls-...`), or set its `appProtocol`; a TCP port has no token checks, and no routes or policy conditions for HTTP." Delivered,
    Blackhole / TargetPortDialled:
        "The client connected to the container's port, but the Service declares another number, and under REGISTRY_ONLY the client's proxy closes the connection."
        "Connect to the Service's port, or use the same number for `port` and `targetPort` in a headless Service." Delivered,
    Blackhole / NodePortDialled:
        "The client connected to a port of a node, which has no route, and under REGISTRY_ONLY the client's proxy closes the connection."
        "Connect by the name of the Service.",
    Blackhole / ServiceNotVisible:
        "A headless Service declares this port, but `exportTo` or a `Sidecar` hides it from the client, and under REGISTRY_ONLY the client's proxy closes the connection."
        "Add the client's namespace to `exportTo` of the Service, or the Service's host to `egress` of the client's `Sidecar`." Delivered,
    Blackhole / PortUndeclared:
        "No headless Service of the pod declares this port, and under REGISTRY_ONLY the client's proxy closes connections without a route."
        "Add the port to a headless Service that selects the pod, or to a ServiceEntry if the address is not a pod's." Delivered,
    Blackhole / EndpointTooNew:
        "The pod became ready after the client's proxy got its last configuration, so the proxy has no route yet and closes the connection under REGISTRY_ONLY."
        "Retry; if it continues, check istiod's push times and the proxy's sync state (`istioctl proxy-status`).",
    ServerFirstStall / SourceSniffs:
        "The server sends first, but the client's proxy waits for the client's first bytes, because the Service port names no protocol or the outbound policy is ALLOW_ANY_DYNAMIC_DNS."
        "Name the Service port `tcp-...` or after its protocol (`mysql`, `mongo`), or declare it so in a headless Service that selects the pod; under ALLOW_ANY_DYNAMIC_DNS, also set ALLOW_ANY in the client's `Sidecar`; a TCP port has no token checks, and no routes or policy conditions for HTTP." Delivered,
    ServerFirstStall / DestinationSniffs:
        "The server sends first, but the connection arrived in plaintext, so the destination's proxy waits for the client's first bytes."
        "Declare the port as `tcp-...` and set its `portLevelMtls` to DISABLE, which makes all its calls plaintext, or use mutual TLS, which needs a client in the mesh and, for a call by pod IP, a `tcp-...` port in a headless Service; a TCP port has no token checks, and no routes or policy conditions for HTTP." Delivered,
    ServerFirstStall / WaypointSniffs:
        "The server sends first, but the waypoint waits for the client's first bytes to detect the protocol."
        "Give each port with this number a name like `tcp-...` in all Services that use the waypoint, and use a waypoint that serves only Services; calls to pod IPs then bypass the waypoint's policies; a TCP port has no token checks, and no routes or policy conditions for HTTP.",
    ServerFirstStall / HttpCodec:
        "The server sends first, but the port is declared as HTTP, so a proxy waits for a request."
        "Name the Service port `tcp-...` or after its protocol, or set its `appProtocol` to `tcp`; a TCP port has no token checks, and no routes or policy conditions for HTTP." Delivered,
    AmbientPolicyDenied / SourceNotInMesh:
        "The destination's ztunnel closed the connection: a policy requires mutual TLS or a client identity, and the client is not in the mesh."
        "Add the client to the mesh; or, if a PeerAuthentication denies the call, set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity." Delivered,
    AmbientPolicyDenied / SidecarToAmbient:
        "The client's sidecar sends plaintext to pods of this headless Service, but the destination's ztunnel requires mutual TLS."
        "Connect to a ClusterIP Service, for which sidecars use HBONE, or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity." Delivered,
    AmbientPolicyDenied / EndpointTooNew:
        "The destination joined ambient mode after the client's ztunnel got its last configuration, so the client's ztunnel sent plaintext, but the destination requires mutual TLS."
        "Retry; if it continues, check what the client's ztunnel knows of the pod (`istioctl ztunnel-config workloads`).",
    AmbientPolicyDenied / HttpRuleAtZtunnel:
        "A policy of the destination has a condition on HTTP or a token, which ztunnel cannot check, so it drops such an ALLOW rule, and applies such a DENY rule without that condition."
        "Give the Service a waypoint, attach the policy to it with `targetRefs`, and admit the waypoint's principal to the pods; without the condition, a rule would admit all requests, also those without a token." Delivered,
    AmbientPolicyDenied / PrincipalWithScheme:
        "A policy of the destination names the client's principal with `spiffe://` in front, so the rule never matches."
        "Write the principal as `TRUST-DOMAIN/ns/NAMESPACE/sa/ACCOUNT`." Delivered,
    AmbientPolicyDenied / PeerIsWaypoint:
        "The call passed a waypoint, so the destination's ztunnel sees the waypoint's identity instead of the client's, and its policies do not admit the waypoint."
        "Attach the rules for clients to the waypoint with `targetRefs`, and then admit the waypoint's principal to the pods; admitting it alone would let every client in." Delivered,
    AmbientPolicyDenied / PeerIsGateway:
        "The call passed a gateway, so the destination's ztunnel sees the gateway's identity instead of the client's, and its policies do not admit the gateway."
        "If the gateway may reach these pods, admit its principal, and check its clients in a policy for the gateway.",
    AmbientPolicyDenied / WaypointBypassed:
        "The destination's policies admit its waypoint, but the call bypassed the waypoint, so ztunnel denied the client."
        "Check the waypoint's Gateway: its address, `allowedRoutes` and `istio.io/waypoint-for`; a client with a sidecar or without a proxy never uses a waypoint.",
    AmbientPolicyDenied / GatewaySkipsWaypoint:
        "The destination's policies admit its waypoint, but a gateway connects to the pods directly, so ztunnel denied it."
        "Set the label `istio.io/ingress-use-waypoint` to `true` on the Service or its namespace." Delivered,
    PlaintextToStrict | AmbientPolicyDenied / NotCaptured:
        "The client is labelled for ambient mode, but Istio's CNI agent has not captured it, so it sent plaintext to a destination that requires an identity."
        "Repair the CNI agent (istio-cni) on the client's node, which then captures the pod; if the agent is ready, read its log and check its `excludeNamespaces` and `enablementSelectors`.",
    SourceUncaptured / NotCaptured:
        "The client is labelled for ambient mode, but Istio's CNI agent has not captured it, so it sent plaintext."
        "Repair the CNI agent (istio-cni) on the client's node, which then captures the pod.",
    Passthrough / NotCaptured:
        "The destination is labelled for ambient mode, but Istio's CNI agent has not captured it, so the call used plaintext, and none of its policies applied."
        "Repair the CNI agent (istio-cni) on the destination's node, which then captures the pod.",
    PlaintextToStrict | AmbientPolicyDenied | SourceUncaptured / RedirectionLost:
        "The client is annotated as in ambient mode, but its connection was not redirected to ztunnel and left in plaintext, as after a start of the pod without Istio's CNI plugin."
        "Restart the client's pod once the CNI agent (istio-cni) on its node is ready; `cni.istioOwnedCNIConfig` keeps pods from starting without it.",
    ZtunnelNotServing / RedirectionLost:
        "A pod of the call is annotated as in ambient mode and the ztunnel of its node runs, but does not listen in that pod, as after one of them has started without Istio's CNI agent."
        "Repair the CNI agent (istio-cni) on that pod's node, and restart the pod if its calls still fail; `cni.istioOwnedCNIConfig` keeps pods from starting without it.",
    ZtunnelNotServing | DnsNoAnswer / ZtunnelDown:
        "The ztunnel on the node of a pod of the call is not running, and that pod's traffic is still redirected to it."
        "Repair that ztunnel: read its last log (`kubectl logs --previous`), and check its memory limit and whether it reaches istiod; the pods need no restart.",
    ZtunnelNotServing | DnsNoAnswer / EnrolmentPending:
        "The enrolment of a pod of the call is pending: its traffic is redirected, but no ztunnel has accepted the pod."
        "Repair the ztunnel on that pod's node; if it is ready, read the log of Istio's CNI agent (istio-cni) there, which retries.",
    Refused / InitContainer:
        "An init container made the call before the pod's sidecar had started, so the connection was redirected to a closed port and never left the pod."
        "Use a native sidecar, which starts before the init containers (annotation `sidecar.istio.io/nativeSidecar: \"true\"` in the pod template), or move the call into the application's container; `holdApplicationUntilProxyStarts` does not help an init container.",
    Refused / SidecarNotReady:
        "The client's own sidecar was not listening, so the connection never left the pod: the application started before its sidecar, or outlived it."
        "Use native sidecars (`ENABLE_NATIVE_SIDECARS`), or set `holdApplicationUntilProxyStarts: true` in the client's proxy configuration.",
    Refused / NoReadyEndpoint:
        "The Service has no ready endpoint, so kube-proxy or the network plugin refused the connection."
        "Check the Service's EndpointSlices: whether its selector matches pods, and why they are not ready.",
    Refused / IcmpPortUnreachable:
        "The SYN was answered with an ICMP error (port unreachable), not with a reset; firewalls send such errors."
        "Look for a NetworkPolicy or firewall rule with `reject` on the way to this address and port.",
    Abandoned / NoLocalPort:
        "The client's pod had no free local port for another connection to this address."
        "Reuse connections instead of opening one per request, or widen `net.ipv4.ip_local_port_range` in the pod.",
    Dropped / ConntrackFull:
        "The node's conntrack table was full, so the kernel dropped the first packet of a new connection."
        "Raise `net.netfilter.nf_conntrack_max` on the node (kube-proxy's `conntrack.maxPerCore`), or reuse connections instead of opening one per request.",
    NetworkPolicyDenied / PolicyEgress:
        "The egress policies of the client, or of a waypoint on the way, do not admit this connection, so the network plugin drops it."
        "If the call is intended, narrow any rule that denies it, or else add an egress rule for the destination and the port that is on the wire: the target port, or 15008 in ambient mode." Admitted,
    NetworkPolicyDenied / PolicyIngress:
        "The ingress policies of the destination, or of its waypoint, do not admit this connection, so the network plugin drops it."
        "If the call is intended, narrow any rule that denies it, or else add an ingress rule for the client and the port that is on the wire: the target port, or 15008 in ambient mode." Admitted,
    NetworkPolicyDenied / PolicyHttpRule:
        "A policy of Cilium has HTTP rules for this port, so Cilium's own proxy reads the connection, and refuses TLS, other protocols and each request that no rule admits."
        "Between pods of the mesh, move the HTTP rules into an AuthorizationPolicy and keep only the port in Cilium's policy; for a client outside the mesh, add a rule for its request.",
    Refused | Dropped / PortNotInService:
        "The called Service does not have this port, so the node did not forward the connection."
        "Call one of the Service's ports, which may differ from those of its containers, or add this port to the Service.",
    PlaintextToStrict / SocketLoadBalancing:
        "The network plugin replaced the Service's address in `connect()`, so the client's proxy found no route and sent plaintext to a destination that requires mutual TLS."
        "Turn off socket load balancing in pods: set `socketLB.hostNamespaceOnly: true` for Cilium, or `bpfConnectTimeLoadBalancing: Disabled` for Calico.",
    Passthrough / SocketLoadBalancing:
        "The network plugin replaced the Service's address in `connect()`, so the client's proxy found no route and forwarded the bytes without mutual TLS."
        "Turn off socket load balancing in pods: set `socketLB.hostNamespaceOnly: true` for Cilium, or `bpfConnectTimeLoadBalancing: Disabled` for Calico.",
    Blackhole | NoVirtualHost / SocketLoadBalancing:
        "The network plugin replaced the Service's address in `connect()`, so the client's proxy found no route, and under REGISTRY_ONLY it refuses such calls."
        "Turn off socket load balancing in pods: set `socketLB.hostNamespaceOnly: true` for Cilium, or `bpfConnectTimeLoadBalancing: Disabled` for Calico.",
    AuthorizationDenied | AmbientPolicyDenied / SocketLoadBalancing:
        "The network plugin replaced the Service's address in `connect()`, so the call lacked the mutual TLS or the waypoint that an AuthorizationPolicy requires."
        "Turn off socket load balancing in pods: set `socketLB.hostNamespaceOnly: true` for Cilium, or `bpfConnectTimeLoadBalancing: Disabled` for Calico.",
    Refused / SocketLoadBalancing:
        "The Service has no ready endpoint of its own, so the network plugin refused `connect()` before the client's proxy could route the call elsewhere."
        "Turn off socket load balancing in pods: set `socketLB.hostNamespaceOnly: true` for Cilium, or `bpfConnectTimeLoadBalancing: Disabled` for Calico.",
    NetworkPolicyDenied / ProbeAddress:
        "In ambient mode, the kubelet's probes come from 169.254.7.127 or fd16:9254:7127:1337:ffff:ffff:ffff:ffff, and the NetworkPolicies of the pod do not admit these addresses."
        "Add an ingress rule with an `ipBlock` for each of the two addresses." Admitted,
    DnsNameNotFound / ServiceMissing:
        "The client looked up a Service that does not exist, so it made no connection."
        "Correct the name in the client's settings, or create the Service.",
    DnsNameNotFound / ServiceInOtherNamespace:
        "The client looked up a Service in the wrong namespace, so it made no connection."
        "Call the Service as `NAME.NAMESPACE`; a name without a namespace means that of the client.",
    DnsNameNotFound / NoReadyPod:
        "The client looked up a headless Service or one of its pods, and DNS lists only the pods that are ready."
        "Check the Service's selector and why its pods are not ready; if they need each other in order to become ready, set `publishNotReadyAddresses: true`.",
    DnsNameNotFound / PodNameMissing:
        "The client looked up a pod of a Service, and DNS has no such name."
        "Check the pod's name and the number of replicas; a pod has a DNS name only under the headless Service that its `subdomain`, or the `serviceName` of its StatefulSet, names.",
    DnsNameNotFound / ExternalName:
        "The client looked up a Service of type ExternalName, and DNS gave no address for it."
        "Check that the Service's `externalName` is a full DNS name that resolves.",
    DnsNameNotFound / ServiceExists:
        "DNS gave no address for a Service that should have one now."
        "If the Service or its pod is new, retry once DNS has forgotten its denial, by default after 30 s; otherwise check the client's `dnsPolicy` and the log of the cluster's DNS.",
    DnsNameNotFound / ServiceEntryHost:
        "The client looked up the host of a ServiceEntry, which only Istio's DNS proxy can resolve unless DNS has it too."
        "Add a DNS record, or set `ISTIO_META_DNS_CAPTURE: \"true\"` in the client's `proxyMetadata`, and check that the ServiceEntry has an address and is exported to the client's namespace.",
    DnsNameNotFound / OutsideName:
        "The client looked up a name that is no Service of this cluster, and DNS has no address for it."
        "Check the name's spelling; for a private zone, check that the cluster's DNS forwards it to a server that has it.",
    DnsNameNotFound / SearchEndedEarly:
        "A domain of the client's search path gave an answer without an address instead of NXDOMAIN, so the resolver stopped there, as musl does on Alpine, and never asked for the name itself."
        "End the name with a dot, or set `ndots` in the pod's `dnsConfig` to the number of dots in the name, with which musl searches only for names with fewer dots; or let that domain's server answer NXDOMAIN.",
    DnsNoAnswer / PolicyEgress:
        "The client's DNS questions got no answer, and the NetworkPolicies that isolate it for egress do not admit them."
        "Add an egress rule for the DNS server, on UDP and TCP.",
    DnsNoAnswer / PolicyIngress:
        "The client's DNS questions got no answer, and the NetworkPolicies that isolate the DNS server do not admit them."
        "Add an ingress rule for the client to the DNS server, on UDP and TCP.",
    DnsNoAnswer / NoReadyEndpoint:
        "The client's DNS questions got no answer, and the DNS server's Service has no ready endpoint."
        "Check why the pods of the DNS server are not ready.",
    DnsNoAnswer / OtherNamesAnswered:
        "The DNS server denied some names of the client's search path, and then gave no answer for another one."
        "Check whether the DNS server reaches the servers to which it forwards this name, and whether the network loses packets.",
    DnsServerError / Servfail:
        "The DNS server answered SERVFAIL, so the client made no connection."
        "Read the log of the DNS server, which usually could not get a valid answer from the servers to which it forwards this name.",
    DnsServerError / QueryRefused:
        "The DNS server refused the client's question, so the client made no connection."
        "Check the client's `dnsPolicy` and `dnsConfig`, and whether the server has a zone or a forwarder for this name and admits the client.",
    StalePodIp / WaypointNotReady:
        "The client's ztunnel tried to reach the destination's waypoint at a pod that no longer exists."
        "Retry; if it continues, check the pods of the waypoint, and what the client's ztunnel knows of them (`istioctl ztunnel-config workloads`).",
    StalePodIp / ProxyOutOfDate:
        "The client called the Service, but its proxy's endpoints are old, so the proxy connected to a pod that no longer exists."
        "Check whether the client's proxy reaches istiod on port 15012 (`istioctl proxy-status`); the client's application needs no change.",
    SidecarAddressDialled / RedisPort:
        "Behind a sidecar, Redis sees its peers as 127.0.0.6 or ::6 and passes that address on, but a call to it never leaves the pod."
        "Start each node with `--cluster-announce-ip $POD_IP` (from `status.podIP`), then repeat `CLUSTER MEET` with the pod IPs; without cluster mode, start each replica with `--replica-announce-ip $POD_IP`.",
    SidecarAddressDialled / SentinelPort:
        "Behind a sidecar, Redis Sentinel learned 127.0.0.6 or ::6 as the address of a peer, but a call to it never leaves the pod."
        "Set `sentinel announce-ip` in each Sentinel and `replica-announce-ip` in each Redis to the pod's own IP, then run `SENTINEL RESET *` on one Sentinel after the other.",
    SidecarAddressDialled / NatsPort:
        "Behind a sidecar, NATS sees the servers of its cluster as 127.0.0.6 or ::6 and passes that address on, but a call to it never leaves the pod."
        "Make each server announce its own address with `--cluster_advertise $POD_IP:6222` (from `status.podIP`), and restart the servers.",
    SidecarAddressDialled / HdfsPort:
        "Behind a sidecar, the NameNode of HDFS registers its DataNodes as 127.0.0.6 or ::6, but a call to that address never leaves the pod."
        "Make each DataNode announce its own DNS name (`dfs.datanode.hostname`), and set `dfs.client.use.datanode.hostname` and `dfs.datanode.use.datanode.hostname` to true.",
    ServerTerminating / AppExitedFirst:
        "The server's pod was being deleted, and its application stopped while it still had requests to answer."
        "Add a `preStop` sleep of a few seconds to the application's container, so that clients stop sending first, and make the application finish its open requests after SIGTERM.",
    ServerTerminating / SidecarExitedFirst:
        "The server's pod was being deleted, and its sidecar stopped while the application still had requests to answer."
        "Use native sidecars, or raise `terminationDrainDuration` in the pod's `proxy.istio.io/config` above the longest request, with `terminationGracePeriodSeconds` above that.",
    ServerCrashed / OomKilled:
        "The kernel killed a container of the server's pod, because memory ran out."
        "Raise the container's memory limit, or find out what uses the memory.",
    PacketsLost / LargePacketsOnly:
        "The peer is alive, but a large segment never reached it, so the MTU of the path is the suspect."
        "Compare the pods' MTU with that of the path, minus the overhead of tunnels and encryption, and let ICMP `fragmentation needed` pass.",
    PacketsLost / PeerSilent:
        "The peer stopped answering without a FIN or a reset: its pod or node is gone, or something drops all packets."
        "Check the peer's pod and node, and the NetworkPolicies and firewalls on the way; `connectionPool.tcp.tcpKeepalive` in a DestinationRule finds dead peers of idle connections.",
    NoAnswer / RequestUnread:
        "The requests reached the application's socket, but the application did not read them."
        "Check whether the process is stopped, throttled or out of workers; a liveness probe that needs an answer from it restarts such a process.",
    NoAnswer / RequestRead:
        "The application had read the requests, but its caller gave up before an answer began."
        "Find out what the handler waits for, such as a lock or a call of its own, or raise the caller's timeout if it needs that long.",
    AnswerCut / AppEndedAnswer:
        "The application ended its response before the body was complete, and its container did not exit."
        "Read the application's log for that time: an error in a handler, a write timeout or a wrong `Content-Length` has this effect.",
    TlsHandshakeFailed / ClientAlert:
        "The client ended its own TLS handshake with an alert right after the server's part, as it does if it refuses the server's certificate."
        "Check whether the server's certificate has expired, whether it has the name that the client calls, and whether the client trusts its issuer.",
    TlsHandshakeFailed / ClosedByClient:
        "The client left its own TLS handshakes right after the server's part, without an alert, as Node does if it refuses the server's certificate."
        "Check whether the server's certificate has expired, whether it has the name that the client calls, and whether the client trusts its issuer.",
    TlsHandshakeFailed / ServerAlert:
        "The server ended the application's TLS handshake with an alert, before it had sent any data."
        "Check whether the server needs a client certificate and trusts the client's, whether it serves this server name, and whether both sides share a TLS version and a cipher.",
    TlsHandshakeFailed / ClosedByServer:
        "The server's side closed the connection in place of an answer to the application's TLS handshake."
        "Check whether the server speaks TLS on this port and serves this server name, and whether a firewall or a load balancer before it admits the client.",
    SessionRefused / TooManyConnections:
        "The server's application refused the session, because it has too many connections."
        "Find the client that leaks connections or has too large a pool, or raise the limit: `max_connections` in PostgreSQL and MySQL, `maxclients` in Redis.",
    SessionRefused / HostBlocked:
        "The MySQL server's application refused the session, because it does not admit the client's address, or has blocked it after too many broken connections."
        "Give the user a host pattern that matches the address, which is 127.0.0.6 behind a sidecar; for a blocked host, flush the host cache and stop the port checks that count for `max_connect_errors`.",
    SessionRefused / ProtectedMode:
        "The Redis server's application refused the session, because it runs in protected mode and has no password."
        "Set a password for the default user, and give it to the clients.",
    SessionRefused / LoginRefused:
        "The server's application refused the session, because it does not accept the client's user, password, address or database."
        "Read the refusal in the log of the client or the server, and compare the client's settings with the server's users, databases and `pg_hba.conf`.",
    SessionRefused / ServerNotReady:
        "The server's application refused the session, because it is starting, recovering or shutting down."
        "Read the server's log, and give its pod a readiness probe that fails in this state, which a port check does not.",
    IdleStreamCut / ClosedByServer:
        "The server's side closes quiet streams, always after the same idle time."
        "Send heartbeats more often than that time, or raise the idle timeout of the server or of a proxy before it, such as nginx's `proxy_read_timeout` or HAProxy's `timeout tunnel`.",
    IdleStreamCut / ClosedByClient:
        "The client closes quiet streams without a farewell, always after the same idle time."
        "Send heartbeats more often than that time, or raise the client's idle timeout, such as nginx's `proxy_read_timeout`; a proxy can also pass on the close of its own client.",
    Passthrough / ServiceEntryNone:
        "A ServiceEntry with resolution NONE matched, so the proxy connected to the destination IP in plaintext."
        "If the call needs mutual TLS, declare the port in a headless Service that selects the pod, or narrow the ServiceEntry so that it does not cover pods." MutualTls,
    Passthrough / NonHttpOnHttpNamedPort:
        "The port is named as HTTP, and the client sent something else, so the client's proxy forwarded the bytes unchanged."
        "Name the Service port after its real protocol (`tcp-...`, `tls-...`), or set its `appProtocol`; a TCP port has no token checks, and no routes or policy conditions for HTTP." MutualTls,
    Passthrough / HttpNamedHeadlessPort:
        "The headless Service names this port as HTTP, and no route matches this Host, so the proxy forwarded the request without mutual TLS."
        "Name the port `tcp-...` or without a protocol, so that pod IPs get routes of their own, or connect by the Service's name; a TCP port has no token checks, and no routes or policy conditions for HTTP." MutualTls,
    Passthrough / TargetPortDialled:
        "The client connected to the container's port, which has no route because the Service declares another number, so the proxy forwarded the bytes unchanged."
        "Connect to the Service's port, or use the same number for `port` and `targetPort` in a headless Service." MutualTls,
    Passthrough / NodePortDialled:
        "The client connected to a port of a node, which has no route, so the proxy forwarded the bytes unchanged."
        "If the call needs mutual TLS, connect by the name of the Service.",
    Passthrough / ServiceNotVisible:
        "A headless Service declares this port, but `exportTo` or a `Sidecar` hides it from the client, so the proxy forwarded the bytes unchanged."
        "Add the client's namespace to `exportTo` of the Service, or the Service's host to `egress` of the client's `Sidecar`." MutualTls,
    Passthrough / HostIsPodIp:
        "The request's Host is the pod IP, which has no route, so the proxy forwarded the request without mutual TLS."
        "Send the Service's name as Host, or declare the port in a headless Service with a port name that is not HTTP." MutualTls,
    Passthrough / HostUnknown:
        "No route matches the request's Host, so the proxy forwarded the request without mutual TLS."
        "Send the Service's name as Host, or declare the port in a headless Service with a port name that is not HTTP: such a port accepts any Host." MutualTls,
    Passthrough / PortUndeclared:
        "No headless Service of the pod declares this port, so the proxy forwarded the bytes unchanged."
        "If the call needs mutual TLS, declare the port in a headless Service that selects the pod." MutualTls,
    Passthrough / AmbientToSidecar:
        "The client is in ambient mode and the destination's sidecar does not accept HBONE, so the call used plaintext."
        "Enable HBONE in the destination's sidecar (`ISTIO_META_ENABLE_HBONE`), or move the pod to ambient mode.",
    Passthrough / EndpointTooNew:
        "The pod became ready or joined ambient mode after the client's proxy got its last configuration, so the proxy had no route yet."
        "Nothing if it happened once; if it continues, check the proxy's sync state (`istioctl proxy-status`).",
    SourceUncaptured / ProxyUid:
        "The client has the proxy's user ID, so its sidecar did not capture the connection."
        "If the call should use the mesh, run the application with another user ID (`runAsUser`).",
    SourceUncaptured / SourcePortExcluded:
        "The client's pod excludes this port from capture."
        "If the call should use the mesh, remove the port from the client's annotation `traffic.sidecar.istio.io/excludeOutboundPorts`.",
    SourceUncaptured / SourceRangeExcluded:
        "The client's pod does not capture connections to this IP range."
        "If the call should use the mesh, remove the range from the client's `excludeOutboundIPRanges` (or add it to `includeOutboundIPRanges`).",
    SourceUncaptured / InitContainer:
        "An init container made the call before the pod's sidecar had started, so the connection left in plaintext."
        "Before you set the destination to STRICT, use a native sidecar, which starts before the init containers (annotation `sidecar.istio.io/nativeSidecar: \"true\"` in the pod template).",
    SourceUncaptured / SourceNotInMesh:
        "The client has no sidecar, and the destination accepts plaintext."
        "Inject a sidecar into the client before you set the destination to STRICT.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / GatewaySelectsNoPod:
        "No Gateway for this call selects the gateway's pod, so the pod has no server for it."
        "Make the `selector` of the Gateway match the labels of the gateway's pods.",
    GatewayNotListening / PortWithoutServer:
        "No server of the gateway leads to this port of its pod, so the pod refused the connection."
        "Add a server with the port of the gateway's Service, or call a port that has one.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / ServerWithoutRoute:
        "The server forwards TCP or TLS, but no such route attaches to it, so the gateway has no filter chain for it."
        "Attach a `tcp` or `tls` route, a TCPRoute or a TLSRoute; `http` routes need a server with the protocol HTTP or HTTPS that ends the TLS.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / ServerRefused:
        "istiod or Envoy refuses the server for this call, because it is not valid or conflicts with another server of the port."
        "Correct that server: a port has one plaintext protocol, and each host with TLS belongs to one server.",
    GatewayHandshakeFailed / ServerNameUnknown:
        "No server of this port has the server name that the client sent, so the gateway reset the connection."
        "Connect with a name that the gateway serves, or add this name to the hosts of a server that has a certificate for it.",
    GatewayHandshakeFailed / ServerNameMissing:
        "The client sent no server name, but every server of this port needs one, so the gateway reset the connection."
        "Make the client or the load balancer send a server name (SNI); a Host header is not enough.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / CertificateMissing:
        "The gateway has no certificate for this server, so it cannot accept TLS for it."
        "Create the server's Secret with a valid certificate: in the namespace of the gateway's pod for Istio's Gateway, and beside the Gateway or with a ReferenceGrant for the Gateway API.",
    GatewayHandshakeFailed / ClientCertificateMissing:
        "The server requires a client certificate, and the client had none that it accepts."
        "Give the client a certificate; for a server with ISTIO_MUTUAL, add a DestinationRule with ISTIO_MUTUAL and the server's host as `sni`.",
    GatewayWrongProtocol / NotHttp:
        "The gateway's server reads HTTP, but got TLS or another protocol, so the gateway answered 400."
        "Call the port that has the client's protocol, or correct the `protocol` of the server or the `targetPort` of the gateway's Service; for the PROXY protocol, set `gatewayTopology.proxyProtocol`.",
    GatewayUnknownHost / HostNotServed:
        "No server on this port of the gateway has the request's Host, so the gateway answered 404."
        "Send a Host that the gateway serves, or add this one to a server and to a route.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / RouteMissing:
        "A server of the gateway has this host, but no valid route has it."
        "Add a route for this host that names the Gateway.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / RouteNotBound:
        "A route has this host, but it is not bound to this server of the gateway."
        "If the host should be public, name the Gateway with its namespace in the route's `gateways` or `parentRefs`, and check the ports and listeners to which the route is limited." Delivered,
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / RouteNotAllowed:
        "A route for this host names the Gateway, but the server does not take routes of its namespace or kind."
        "If the namespace may serve this host, admit it in the server's `hosts` or the listener's `allowedRoutes`.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / RouteNotExported:
        "A route for this host names the Gateway, but is hidden from the namespace of the gateway's pod."
        "Add that namespace to the route's `exportTo`." Delivered,
    GatewayUnknownHost / ConnectionReused:
        "The request came on a TLS connection for another host, whose server lacks this Host; browsers reuse connections like this if two servers share a certificate."
        "Put all hosts of the certificate into one server, or give each server a certificate of its own.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / RouteInvalid:
        "A route has this host and names the Gateway, but istiod ignores it because of an invalid rule."
        "Correct that rule; a backend needs a `port`, and the `name` of its Service without dots, with `namespace` as a field of its own.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost / ListenerSetRefused:
        "A ListenerSet has this host, but its Gateway does not admit it."
        "If that namespace may add listeners to the gateway, admit it in `allowedListeners` of the Gateway.",
    GatewayNotListening | GatewayHandshakeFailed | GatewayUnknownHost | NoHealthyUpstream / AuthorityMissing:
        "istiod cannot use the authority's certificate in `caCertificateRefs`, so the proxy makes no TLS connection that needs it."
        "Name one ConfigMap with the key `ca.crt`; a Gateway needs a ReferenceGrant for one in another namespace.",
    GatewayHandshakeFailed / TlsVersionRefused:
        "The server offers no version of TLS that current clients use."
        "Remove the server's `maxProtocolVersion`.",
    AnsweredByRoute / CorsPreflight:
        "The route's CORS policy allows this origin, so the proxy answered the preflight with 200, and the backend never got it."
        "Check that the policy lists the method and the headers of the request that follows, because the browser compares them.",
    AnsweredByRoute / OriginNotAllowed:
        "The route's CORS policy lacks this origin, so the proxy answered the preflight without allowing it, and a browser sends no request."
        "If pages of this origin may call the route, add the origin to `allowOrigins`.",
    AnsweredByRoute / HttpsRedirect:
        "The gateway's server has `httpsRedirect`, so the gateway answered plain HTTP with 301."
        "Call the HTTPS port; if a load balancer ends the TLS and sends plain HTTP to this server, the redirect is a loop, and belongs on the load balancer.",
    NoHealthyUpstream / BackendNotGranted:
        "A gateway's route leads to a Service of another namespace, and no ReferenceGrant allows that, so the gateway answered 500 or closed the connection."
        "If the route may use the Service, add a ReferenceGrant in the Service's namespace." Delivered,
    NoHealthyUpstream / EgressWithoutAddress:
        "The gateway's route leads to a host that has no address of its own, so the gateway answered 503 or closed the connection."
        "Give the ServiceEntry `resolution: DNS` and a host without a wildcard, or endpoints, and route to that host.",
    // All other reasons keep their general text, because it is true for the previous configuration too.
    PlaintextToStrict | TlsWithoutMeshCertificate | MtlsNotTerminated | NoVirtualHost | NoRoute | AnsweredByRoute
    | NoHealthyUpstream | Blackhole | AmbientPolicyDenied | AuthorizationDenied | TokenRefused / ConfigurationTooNew:
        "The configuration changed shortly before, and a proxy still used the previous one."
        "Retry; if it continues, check istiod's push times and the proxy's sync state (`istioctl proxy-status`).",
};
