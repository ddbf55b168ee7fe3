//! The texts for each reason and cause.

use super::texts::{FixGoal, VerdictText};
use super::{Cause, Reason};

/// Builds a table from rows of the form `Reason / Cause: "explanation" "remedy" FixGoal,`. The cause and the goal are
/// optional. The goal is what a proposed fix must achieve: the call is delivered (`Delivered`), or it is delivered with
/// mutual TLS (`MutualTls`).
macro_rules! reason_texts {
    ($($reason:ident $(/ $cause:ident)?: $explanation:literal $remedy:literal $($goal:ident)?,)*) => {
        &[$((
            Reason::$reason,
            reason_texts!(@cause $($cause)?),
            VerdictText { explanation: $explanation, remedy: $remedy, fix_goal: reason_texts!(@goal $($goal)?) },
        ),)*]
    };
    (@goal) => { FixGoal::Nothing };
    (@goal $goal:ident) => { FixGoal::$goal };
    (@cause) => { None };
    (@cause $cause:ident) => { Some(Cause::$cause) };
}

pub(super) const REASON_TEXTS: &[(Reason, Option<Cause>, VerdictText)] = reason_texts! {
    AnyHost:
        "A headless Service declares this port without a protocol, so its `*` route accepts any Host for exactly this pod."
        "Nothing, but note that policies by host have no effect on this port.",
    HostMatched:
        "The Host header names a Service whose route keeps the destination IP, and the proxy used that Service's TLS settings."
        "Nothing, but note that the IP decides which pod answers, and not the Host.",
    HostBalanced:
        "The Host header names a Service with load balancing, so the proxy chose an endpoint and ignored the destination IP."
        "Nothing, unless you need exactly this pod: then use a headless Service.",
    ServiceVip:
        "The client connected to the Service's own address, and the proxy routed the request."
        "Nothing: this is the normal route through the mesh.",
    ServiceEntryTakeover:
        "A ServiceEntry claims this port or address, so the proxy connected to an endpoint of the ServiceEntry instead of the destination IP."
        "If this is not intended, give the ServiceEntry an address of its own, or restrict its `exportTo`.",
    ToGateway:
        "The client connected to a gateway of the mesh, whose routes decide where each request goes."
        "Nothing; the gateway's connection to the pod has a record of its own.",
    FromGateway:
        "A gateway or waypoint of the mesh chose this pod by its own routes."
        "Nothing: this is the normal route into or out of the mesh.",
    HeadlessTcp:
        "A headless Service declares the port, and the proxy forwarded the bytes as TCP to exactly this pod."
        "Nothing; name the port after its protocol only if you need L7 routing.",
    HeadlessTcpBalanced:
        "A headless Service declares the port, but istiod lets the client's proxy choose the pod, so the connection may have reached another pod than the client wanted."
        "Nothing, if every pod of the Service can answer; otherwise set `trafficPolicy.loadBalancer.simple: PASSTHROUGH` in a DestinationRule for the Service, or unset PILOT_ENABLE_EDS_FOR_HEADLESS_SERVICES in istiod.",
    ServiceVipTcp:
        "The client connected to the Service's own address, and the proxy forwarded the bytes as TCP to one of its endpoints."
        "Nothing; name the port after its protocol only if you need L7 routing.",
    VirtualServiceTcp:
        "A `tcp` route of a VirtualService sent the connection to a different Service."
        "If this is not intended, check the `tcp` routes of the VirtualService for this host.",
    AmbientHbone:
        "Both pods are in ambient mode, and ztunnel carried the connection over HBONE."
        "Nothing; you need a waypoint only for L7 policies.",
    DnsProxy:
        "The client sent a DNS query over TCP, and the mesh's own DNS server in its pod answered."
        "Nothing; with the annotation `ambient.istio.io/dns-capture: \"false\"`, an ambient pod asks the cluster's DNS itself.",
    PlaintextToStrict:
        "The connection reached the destination's proxy in plaintext, but the destination requires mutual TLS."
        "Connect through the client's sidecar on a port that a Service declares, or set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
    PlaintextToStrict / ProxyUid:
        "The client has the proxy's user ID, so its sidecar did not capture the connection, but the destination requires mutual TLS."
        "Run the application with another user ID (`runAsUser`), or set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
    PlaintextToStrict / SourcePortExcluded:
        "The client's pod excludes this port from capture, so the connection left in plaintext, but the destination requires mutual TLS."
        "Remove the port from the client's annotation `traffic.sidecar.istio.io/excludeOutboundPorts`, or set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
    PlaintextToStrict / SourceRangeExcluded:
        "The client's pod does not capture connections to this IP range, so the connection left in plaintext, but the destination requires mutual TLS."
        "Remove the range from the client's `excludeOutboundIPRanges` (or add it to `includeOutboundIPRanges`), or set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
    PlaintextToStrict / InitContainer:
        "An init container made the call before the pod's sidecar had started, so the connection left in plaintext, but the destination requires mutual TLS."
        "Use a native sidecar, which starts before the init containers (annotation `sidecar.istio.io/nativeSidecar: \"true\"` in the pod template), or move the call into the application's container.",
    PlaintextToStrict / SourceNotInMesh:
        "The client has no sidecar and sent plaintext, but the destination requires mutual TLS."
        "Inject a sidecar into the client, or set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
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
        "Name the Service port after its real protocol (`tcp-...`, `tls-...`), or set its `appProtocol`." MutualTls,
    PlaintextToStrict / HttpNamedHeadlessPort:
        "The headless Service names this port as HTTP, and no route matches this Host, so the proxy sent plaintext to a destination that requires mutual TLS."
        "Name the port `tcp-...` or without a protocol, so that pod IPs get routes of their own, or connect by the Service's name." MutualTls,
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
        "Enable HBONE in the destination's sidecar (`ISTIO_META_ENABLE_HBONE`) or move the pod to ambient mode; until then, set `portLevelMtls` to PERMISSIVE for this port." Delivered,
    PlaintextToStrict / EndpointTooNew:
        "The pod became ready after the client's proxy got its last configuration, so the proxy had no route yet and sent plaintext."
        "Retry; if it continues, check istiod's push times and the proxy's sync state (`istioctl proxy-status`).",
    PlaintextToStrict / ConnectionTooOld:
        "The configuration now lets new connections through, but the client still uses a connection from before the change, and its proxy keeps that connection on the old route in plaintext."
        "Restart the client, or make it open new connections.",
    PlaintextToStrict / MtlsNotPushed:
        "A headless Service calls for mutual TLS, but the client's proxy sent plaintext, as it does if istiod pushed the Service before it had endpoints."
        "Change a label of the Service, so that istiod pushes it again, or restart the client; if it continues, check the proxy's sync state (`istioctl proxy-status`).",
    TlsWithoutMeshCertificate:
        "The destination's proxy requires a mesh certificate, and the client's TLS had none."
        "Let the client send plaintext to its own sidecar, or set `portLevelMtls` to PERMISSIVE for this port of the destination.",
    TlsWithoutMeshCertificate / AppTls:
        "The application uses TLS itself, on a port where the destination's proxy requires a mesh certificate."
        "Declare the port as `tcp-...` in a headless Service, so that the application's TLS runs inside the mesh's mutual TLS, or set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
    TlsWithoutMeshCertificate / DestinationRule:
        "A DestinationRule, or `outboundTrafficPolicy.tls` in the mesh configuration, makes the client's proxy use TLS without a mesh certificate, but the destination requires one."
        "If the cause is a DestinationRule, set `trafficPolicy.tls.mode: ISTIO_MUTUAL` in it; if the cause is the mesh configuration, send a Host that has a route." MutualTls,
    TlsToHttpPort:
        "The application sent TLS to a port that the Service declares as HTTP, so no filter chain of the destination's proxy matched."
        "Name the Service port `https-...` or `tls-...`, or let the client send plain HTTP." Delivered,
    NotHttpOnHttpPort:
        "The Service declares the port as HTTP, but the proxy received something else, so it answered 400 and closed the connection."
        "Name the Service port after its real protocol (`tcp-...`), or set its `appProtocol`." Delivered,
    NotHttpOnHttpPort / InvalidRequest:
        "Envoy does not accept the Host, the method or the headers of this HTTP request, so a proxy answered 400 or 431."
        "Send exactly one Host header, with a name or an address and at most a port, and check the request's method and headers.",
    IdentityMismatch:
        "The Host header names a Service, but the destination pod runs as a different service account than all endpoints of that Service, so the client's proxy closed the connection."
        "Connect to a pod of that Service, or send the name of the pod's own Service as Host.",
    MtlsNotTerminated:
        "The client's proxy used mutual TLS on a port where no proxy terminates it."
        "Capture the port at the destination, or disable TLS for it in a DestinationRule.",
    MtlsNotTerminated / WorkloadPolicyIgnoredByClient:
        "A policy for the workload or port disables mutual TLS, but clients follow the mode of the namespace and still use mutual TLS."
        "Set `portLevelMtls` to PERMISSIVE for this port in that policy, or add a DestinationRule with `tls.mode: DISABLE` for this host and port." MutualTls,
    MtlsNotTerminated / InboundPortExcluded:
        "The destination excludes this port from capture, so the application itself received the mesh's mutual TLS."
        "Disable TLS for this host and port in a DestinationRule, or remove the port from `excludeInboundPorts` (or add it to `includeInboundPorts`)." Delivered,
    MtlsNotTerminated / LabelWithoutSidecar:
        "The pod has the label `security.istio.io/tlsMode: istio` but no sidecar, so clients use mutual TLS that no proxy terminates."
        "Remove the label from the pod and its template, or inject the sidecar." Delivered,
    MtlsNotTerminated / DestinationRule:
        "A DestinationRule requires ISTIO_MUTUAL for a pod that cannot terminate it."
        "Set `tls.mode: DISABLE` in that DestinationRule for this port, or inject a sidecar at the destination." Delivered,
    NoVirtualHost:
        "The outbound policy is REGISTRY_ONLY and no route matches the request's Host, so the client's proxy answered 502."
        "Send the Service's name as Host, or add a ServiceEntry for this Host.",
    NoVirtualHost / HttpNamedHeadlessPort:
        "The headless Service names this port as HTTP, so only its own names have routes, and under REGISTRY_ONLY the client's proxy answers 502 to any other Host."
        "Name the port `tcp-...` or without a protocol, so that pod IPs get routes of their own, or send the Service's name as Host." Delivered,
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
    NoRoute:
        "A VirtualService, HTTPRoute or GRPCRoute matches this Host, but none of its routes matches the request, so the client's proxy or a waypoint answered 404."
        "Add a route without a match at the end, or correct the matches.",
    AnsweredByRoute:
        "The client's proxy or a waypoint answered the request itself, because the matching route has a redirect, a fixed response, or no destination with a weight above 0."
        "If that is not intended, correct that route of the VirtualService or HTTPRoute.",
    NoHealthyUpstream:
        "The Service that the proxy chose lacks this port or has no ready endpoint for it, so the client's proxy or a waypoint answered 503 or closed the connection."
        "Check the Service's ports, and its EndpointSlices: whether its selector matches pods, and why they are not ready.",
    NoHealthyUpstream / HostUnknown:
        "The client's proxy had to look up the request's Host in DNS, as under ALLOW_ANY_DYNAMIC_DNS, and got no address, so it answered 503."
        "Send a Host that DNS can resolve in the client's pod, and check that the cluster's DNS works.",
    NoHealthyUpstream / OutliersEjected:
        "The Service has ready endpoints, but the client's proxy has ejected all of them after errors, so it answered 503."
        "Repair the errors that came first; to keep some endpoints in use, lower `outlierDetection.maxEjectionPercent` in the DestinationRule.",
    NoHealthyUpstream / BackendMissing:
        "A route leads to a Service, port or subset that does not exist, so the client's proxy or a waypoint rejected the call."
        "Correct the destination of that route, or create the Service, port or subset.",
    NoHealthyUpstream / WaypointNotReady:
        "The destination has a waypoint, but the waypoint has no ready pod, so the client's ztunnel closed the connection."
        "Check the pods of the waypoint that the label `istio.io/use-waypoint` names, and why they are not ready.",
    Blackhole:
        "The client's proxy closed the connection, either because no route matches this address under REGISTRY_ONLY, or because the client called the proxy's own port 15001."
        "Declare the destination in a Service or ServiceEntry that the client can see, or set ALLOW_ANY in the client's `Sidecar`; if the port is 15001, use another port." Delivered,
    Blackhole / NonHttpOnHttpNamedPort:
        "The port is named as HTTP, but the client sent something else, so the client's proxy closes the connection under REGISTRY_ONLY."
        "Name the Service port after its real protocol (`tcp-...`, `tls-...`), or set its `appProtocol`." Delivered,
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
    NoPayload:
        "The connection was closed without any data, so its route is unknown."
        "Nothing: port checks and unused pooled connections look like this.",
    ServerFirstStall:
        "The client waits for the server to send first, while a proxy waits for the client's first bytes to detect the protocol."
        "Name the Service port `tcp-...` and connect from within the mesh, so that no proxy waits for the client's bytes.",
    ServerFirstStall / SourceSniffs:
        "The server sends first, but the client's proxy waits for the client's first bytes, because the Service port names no protocol or the outbound policy is ALLOW_ANY_DYNAMIC_DNS."
        "Name the Service port `tcp-...` or after its protocol (`mysql`, `mongo`), or declare it so in a headless Service that selects the pod; under ALLOW_ANY_DYNAMIC_DNS, also set ALLOW_ANY in the client's `Sidecar`." Delivered,
    ServerFirstStall / DestinationSniffs:
        "The server sends first, but the connection arrived in plaintext, so the destination's proxy waits for the client's first bytes."
        "Declare the port as `tcp-...` and set its `portLevelMtls` to DISABLE, or use mutual TLS, which needs a client in the mesh and, for a call by pod IP, a `tcp-...` port in a headless Service." Delivered,
    ServerFirstStall / WaypointSniffs:
        "The server sends first, but the waypoint waits for the client's first bytes to detect the protocol."
        "Give each port with this number a name like `tcp-...` in all Services that use the waypoint, and use a waypoint that serves only Services; calls to pod IPs then bypass the waypoint's policies.",
    ServerFirstStall / HttpCodec:
        "The server sends first, but the port is declared as HTTP, so a proxy waits for a request."
        "Name the Service port `tcp-...` or after its protocol, or set its `appProtocol` to `tcp`." Delivered,
    AmbientPolicyDenied:
        "The destination's ztunnel closed the connection, because an AuthorizationPolicy denies the client, or a PeerAuthentication requires mutual TLS."
        "In an AuthorizationPolicy, allow the client and the port by a rule without HTTP conditions; for a PeerAuthentication, use mutual TLS, or set `portLevelMtls` to PERMISSIVE for this port." Delivered,
    AmbientPolicyDenied / SourceNotInMesh:
        "The destination's ztunnel closed the connection: a policy requires mutual TLS or a client identity, and the client is not in the mesh."
        "Add the client to the mesh; or, if a PeerAuthentication denies the call, set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
    AmbientPolicyDenied / SidecarToAmbient:
        "The client's sidecar sends plaintext to pods of this headless Service, but the destination's ztunnel requires mutual TLS."
        "Connect to a ClusterIP Service, for which sidecars use HBONE, or set `portLevelMtls` to PERMISSIVE for this port of the destination." Delivered,
    AmbientPolicyDenied / EndpointTooNew:
        "The destination joined ambient mode after the client's ztunnel got its last configuration, so the client's ztunnel sent plaintext, but the destination requires mutual TLS."
        "Retry; if it continues, check what the client's ztunnel knows of the pod (`istioctl ztunnel-config workloads`).",
    AuthorizationDenied:
        "An AuthorizationPolicy at the destination or its waypoint denied the client."
        "Allow the call in that AuthorizationPolicy; a rule for a principal or a namespace matches only calls with mutual TLS, because plaintext has no identity." MutualTls,
    TokenRefused:
        "A RequestAuthentication of the destination does not accept the token of the request, or requires a token that is missing, so the destination's proxy answered 401."
        "Send a valid token with the right audience, from an issuer that the RequestAuthentication names; a request without a token passes unless a rule has `presence: REQUIRED`.",
    AppNotListening:
        "The connection reached the pod, but no process listens on this port."
        "Check the port number, and whether the application has started and listens on the pod IP instead of 127.0.0.1.",
    Refused:
        "The destination answered the SYN with a reset: no process listens at this address and port."
        "Check the address and the port, whether the Service has ready endpoints, and whether the destination's proxy is running.",
    Refused / InitContainer:
        "An init container made the call before the pod's sidecar had started, so the connection was redirected to a closed port and never left the pod."
        "Use a native sidecar, which starts before the init containers (annotation `sidecar.istio.io/nativeSidecar: \"true\"` in the pod template), or move the call into the application's container; `holdApplicationUntilProxyStarts` does not help an init container.",
    Refused / SidecarNotReady:
        "The client's own sidecar was not listening, so the connection never left the pod: the application started before its sidecar, or outlived it."
        "Use native sidecars (`ENABLE_NATIVE_SIDECARS`), or set `holdApplicationUntilProxyStarts: true` in the client's proxy configuration.",
    Refused / NoReadyEndpoint:
        "The Service has no ready endpoint, so kube-proxy refused the connection."
        "Check the Service's EndpointSlices: whether its selector matches pods, and why they are not ready.",
    Refused / IcmpPortUnreachable:
        "The SYN was answered with an ICMP error (port unreachable), not with a reset; firewalls send such errors."
        "Look for a NetworkPolicy or firewall rule with `reject` on the way to this address and port.",
    TimedOut:
        "The kernel or the proxy gave up, because no SYN was answered."
        "Look for a NetworkPolicy, a firewall or a routing problem on the way, and check whether the address still exists; if the call ended at the application, check whether its accept queue is full.",
    Unreachable:
        "The network reported that the address is unreachable."
        "Check the route to this address: its node may be down, or the IP may be unused.",
    Abandoned:
        "The client gave up before its SYN was answered."
        "Look for a NetworkPolicy or a routing problem on the way, or for a full accept queue if the call ended at the application.",
    Abandoned / NoLocalPort:
        "The client's pod had no free local port for another connection to this address."
        "Reuse connections instead of opening one per request, or widen `net.ipv4.ip_local_port_range` in the pod.",
    Dropped:
        "The kernel dropped packets of this connection, and the record has the drop reason."
        "Look up the drop reason: NETFILTER_DROP is a NetworkPolicy or firewall rule, TCP_LISTEN_OVERFLOW a full accept queue.",
    Dropped / ConntrackFull:
        "The node's conntrack table was full, so the kernel dropped the first packet of a new connection."
        "Raise `net.netfilter.nf_conntrack_max` on the node (kube-proxy's `conntrack.maxPerCore`), or reuse connections instead of opening one per request.",
    NetworkPolicyDenied:
        "NetworkPolicies isolate one of the pods and none of their rules admits this connection, so the network plugin drops it."
        "If the call is intended, add a NetworkPolicy that admits it on the port that is on the wire: the target port, or 15008 in ambient mode." Admitted,
    NetworkPolicyDenied / PolicyEgress:
        "NetworkPolicies isolate the client, or a waypoint on the way, for egress and none of their rules admits this connection, so the network plugin drops it."
        "If the call is intended, add an egress rule for the destination and the port that is on the wire: the target port, or 15008 in ambient mode." Admitted,
    NetworkPolicyDenied / PolicyIngress:
        "NetworkPolicies isolate the destination, or its waypoint, for ingress and none of their rules admits this connection, so the network plugin drops it."
        "If the call is intended, add an ingress rule for the client and the port that is on the wire: the target port, or 15008 in ambient mode." Admitted,
    StalePodIp:
        "The destination IP belonged to a pod that no longer exists."
        "Make the client resolve the address again: refresh its cached peers or DNS entries, and connect by name instead of IP.",
    StalePodIp / WaypointNotReady:
        "The client's ztunnel tried to reach the destination's waypoint at a pod that no longer exists."
        "Retry; if it continues, check the pods of the waypoint, and what the client's ztunnel knows of them (`istioctl ztunnel-config workloads`).",
    StalePodIp / ProxyOutOfDate:
        "The client called the Service, but its proxy's endpoints are old, so the proxy connected to a pod that no longer exists."
        "Check whether the client's proxy reaches istiod on port 15012 (`istioctl proxy-status`); the client's application needs no change.",
    SidecarAddressDialled:
        "The application called 127.0.0.6 or ::6, the address under which a server behind a sidecar sees all its clients, and such a call never leaves the pod."
        "Make each peer announce its own pod IP or DNS name (look for a setting named announce, advertise or broadcast), and then let the peers register again.",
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
    KeepAliveRace:
        "The application closed an idle connection just when the next request was sent on it, so it never read that request."
        "Make the sender give up idle connections first: set `connectionPool.http.idleTimeout` in a DestinationRule (or, without a sidecar, the client's own idle timeout) below the application's idle time, or raise that time.",
    ServerTerminating:
        "The server's pod was being deleted, and stopped before the request was answered."
        "Let the pod finish its open requests: add a `preStop` sleep, handle SIGTERM gracefully, and keep the sidecar running until the application has finished.",
    ServerTerminating / AppExitedFirst:
        "The server's pod was being deleted, and its application stopped while it still had requests to answer."
        "Add a `preStop` sleep of a few seconds to the application's container, so that clients stop sending first, and make the application finish its open requests after SIGTERM.",
    ServerTerminating / SidecarExitedFirst:
        "The server's pod was being deleted, and its sidecar stopped while the application still had requests to answer."
        "Use native sidecars, or raise `terminationDrainDuration` in the pod's `proxy.istio.io/config` above the longest request, with `terminationGracePeriodSeconds` above that.",
    ServerCrashed:
        "A container of the server's pod exited, although the pod was not being deleted."
        "Read the container's last output (`kubectl logs --previous`) and the pod's events, which also show a failed liveness probe.",
    ServerCrashed / OomKilled:
        "The kernel killed a container of the server's pod, because memory ran out."
        "Raise the container's memory limit, or find out what uses the memory.",
    ListenerDrained:
        "A change of the configuration replaced a proxy's listener, and after the drain time the proxy closed this connection although it was in use."
        "Make the client reconnect and retry, or change the object when interruptions are acceptable; a longer `drainDuration` only delays the close.",
    CircuitBreakerOpen:
        "A proxy's connection pool for this destination was at its limit, so the proxy answered 503 without sending the request."
        "Check why the destination is slow; if the load is normal, raise the limits in `trafficPolicy.connectionPool` of the DestinationRule.",
    RouteTimeout:
        "The answer took longer than the route's timeout, so the proxy ended the request."
        "Check why the application is slow, or raise the route's timeout; give streams a route without a timeout.",
    ProxyIdleTimeout:
        "A proxy closed the connection after its idle timeout, and the client still needed it."
        "Make the client send heartbeats or renew idle connections earlier, or raise `connectionPool.tcp.idleTimeout` in a DestinationRule; TCP keep-alive probes do not count as activity.",
    MeshHandshakeFailed:
        "The mutual TLS handshake between the two proxies failed, because one of them did not accept the other's certificate."
        "Check the validity and the root of both certificates (`istioctl proxy-config secret`), and whether both proxies reach istiod on port 15012.",
    ConnectionStateLost:
        "Conntrack forgot the connection, so its packets left without the usual address translation and the peer reset it."
        "Check what removes conntrack entries: a flush, a full table, or `nf_conntrack_tcp_timeout_established` below the connection's idle time; for packets that conntrack considers invalid, set `nf_conntrack_tcp_be_liberal` to 1.",
    PacketsLost:
        "An established connection hung for seconds, because the peer acknowledged none of the retransmissions."
        "Look for packet loss between the two pods: a NetworkPolicy or firewall rule that is newer than the connection, a route, or the MTU.",
    PacketsLost / LargePacketsOnly:
        "The peer is alive, but a large segment never reached it, so the MTU of the path is the suspect."
        "Compare the pods' MTU with that of the path, minus the overhead of tunnels and encryption, and let ICMP `fragmentation needed` pass.",
    PacketsLost / PeerSilent:
        "The peer stopped answering without a FIN or a reset: its pod or node is gone, or something drops all packets."
        "Check the peer's pod and node, and the NetworkPolicies and firewalls on the way; `connectionPool.tcp.tcpKeepalive` in a DestinationRule finds dead peers of idle connections.",
    Passthrough:
        "The client's proxy has no route for this address and forwarded the bytes unchanged."
        "If the call needs mutual TLS, declare the port in a headless Service that selects the pod.",
    Passthrough / ServiceEntryNone:
        "A ServiceEntry with resolution NONE matched, so the proxy connected to the destination IP in plaintext."
        "If the call needs mutual TLS, declare the port in a headless Service that selects the pod, or narrow the ServiceEntry so that it does not cover pods." MutualTls,
    Passthrough / NonHttpOnHttpNamedPort:
        "The port is named as HTTP, and the client sent something else, so the client's proxy forwarded the bytes unchanged."
        "Name the Service port after its real protocol (`tcp-...`, `tls-...`), or set its `appProtocol`." MutualTls,
    Passthrough / HttpNamedHeadlessPort:
        "The headless Service names this port as HTTP, and no route matches this Host, so the proxy forwarded the request without mutual TLS."
        "Name the port `tcp-...` or without a protocol, so that pod IPs get routes of their own, or connect by the Service's name." MutualTls,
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
    SourceUncaptured:
        "No proxy captured the client's connection, so no route of the mesh applied to it."
        "If the call should use the mesh, inject a sidecar into the client, or let its sidecar capture this connection.",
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
    AppMtls:
        "The application itself presented a mesh certificate, and the destination's proxy accepted it."
        "Nothing; if the application does not need the certificate itself, its sidecar can do the mutual TLS instead.",
    SelfCall:
        "The pod connected to its own IP, so the connection never left it and no proxy captured it."
        "Nothing; 127.0.0.1 is the usual address for this.",
    NotInMesh:
        "Neither the client nor the destination is in the mesh."
        "Nothing; to add one of them to the mesh, inject a sidecar.",
    FactsContradictEvidence:
        "The evidence from the kernel fits no route that the configuration allows: the facts are stale, or mesh-tracer has a bug."
        "Check with `mesh-tracer status` whether the facts are in sync, and report a bug if they are.",
    FactsMissing:
        "The API server did not deliver the pods and endpoints of a namespace in time, so the verdict is not certain."
        "Check with `mesh-tracer status` whether the API server answers; the next connection gets a complete verdict.",
};
