//! The table of reasons: one row has all that mesh-tracer knows about a reason.
//!
//! ```text
//! Variant = "code": Class, Origin, Basis, alerts [Alert, ...], traits [ReasonTrait, ...]
//!     "explanation"
//!     "remedy"
//!     log "the lines in the proxies' access logs, in Markdown",
//!     confirm ["a command that confirms the reason without mesh-tracer", ...], fix FixGoal;
//! ```
//!
//! The basis is `Predicted` if the facts alone can lead to the reason, and `Observed` if it needs evidence from the
//! kernel. Only `fix` is optional: a remedy without it has no patch.

use super::texts::{VerdictText, verdict_text};
use super::{Alert, Basis, Cause, Class, codes};

/// What decides whether a call fails for a reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    /// The configuration alone. If the same call works later, the configuration has changed.
    Configuration,
    /// The configuration, and parts of the request that no record has, such as the path.
    Request,
    /// The state of a pod or of the network. Only this can make a call fail whose route delivers it.
    Runtime,
}

/// A property that few reasons have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReasonTrait {
    /// The call fails although no route of the mesh is at fault, so a simulation cannot show the problem.
    WorkingRoute,
    /// The server's pod is gone or going, so the problem ends when the call works with another pod.
    DepartedPod,
    /// The user can do little about the problem, and it mostly passes by itself.
    Passing,
    /// The problem stays until a setting changes, although its origin is `Runtime`.
    Lasting,
    /// Istio did not decide the outcome, so such a flow says nothing about its routes.
    OutsideIstio,
    /// Users write a policy or a route in order to get this result for some clients.
    Filter,
}

/// The columns of a reason that decide behaviour.
struct ReasonRow {
    class: Class,
    origin: Origin,
    basis: Basis,
    alerts: &'static [Alert],
    traits: &'static [ReasonTrait],
    text: VerdictText,
}

/// How to confirm a reason without mesh-tracer. Only `docs/reasons.md` needs this, so the program does not contain it.
#[derive(Clone, Copy, Debug)]
pub struct Diagnosis {
    pub log: &'static str,
    pub confirm: &'static [&'static str],
}

macro_rules! reasons {
    ($(
        $variant:ident = $code:literal: $class:ident, $origin:ident, $basis:ident,
        alerts [$($alert:ident),*], traits [$($property:ident),*]
        $explanation:literal $remedy:literal log $log:expr, confirm [$($confirm:expr),+] $(, fix $goal:ident)?;
    )*) => {
        codes! {
            /// The route that a call took, or the error that ended it. Each reason belongs to one class.
            Reason { $($variant = $code,)* }
        }

        /// The rows, in the order of the variants.
        const ROWS: &[ReasonRow] = &[$(ReasonRow {
            class: Class::$class,
            origin: Origin::$origin,
            basis: Basis::$basis,
            alerts: &[$(Alert::$alert),*],
            traits: &[$(ReasonTrait::$property),*],
            text: verdict_text!($explanation $remedy $($goal)?),
        },)*];
        const DIAGNOSES: &[Diagnosis] = &[$(Diagnosis { log: $log, confirm: &[$($confirm),+] },)*];
    };
}

impl Reason {
    pub const fn class(self) -> Class {
        ROWS[self as usize].class
    }

    pub const fn origin(self) -> Origin {
        ROWS[self as usize].origin
    }

    /// Returns the origin of a verdict with this cause. The form of a request is the client's choice each time.
    pub const fn origin_with(self, cause: Option<Cause>) -> Origin {
        match cause {
            Some(Cause::Http10 | Cause::InvalidRequest) => Origin::Request,
            _ => self.origin(),
        }
    }

    /// Returns whether the facts alone can lead to this reason. The other reasons need evidence from the kernel.
    pub fn is_predictable(self) -> bool {
        ROWS[self as usize].basis == Basis::Predicted
    }

    /// Returns the alerts that report flows with this reason.
    pub const fn alerts(self) -> &'static [Alert] {
        ROWS[self as usize].alerts
    }

    pub fn has_trait(self, property: ReasonTrait) -> bool {
        ROWS[self as usize].traits.contains(&property)
    }

    /// Returns the text for a verdict whose cause has none of its own.
    pub(super) const fn general_text(self) -> VerdictText {
        ROWS[self as usize].text
    }

    /// Returns the response flag in the access log of the proxy that ends a call with this reason, if it sets one.
    pub const fn response_flag(self, cause: Option<Cause>) -> Option<&'static str> {
        use Cause as C;
        Some(match (self, cause) {
            (
                Self::GatewayHandshakeFailed,
                Some(C::CertificateMissing | C::ClientCertificateMissing | C::TlsVersionRefused),
            )
            | (Self::NoHealthyUpstream, Some(C::AuthorityMissing)) => return None,
            (Self::NoRoute | Self::GatewayUnknownHost | Self::GatewayHandshakeFailed, _) => "NR",
            (Self::NoHealthyUpstream, Some(C::BackendMissing | C::BackendNotGranted)) => "NC",
            (Self::NoHealthyUpstream | Self::Blackhole, _) => "UH",
            (Self::RouteTimeout, _) => "UT",
            (Self::CircuitBreakerOpen, _) => "UO",
            (Self::AnsweredByRoute, Some(C::FaultInjected)) => "FI",
            (Self::NotHttpOnHttpPort, _) | (Self::GatewayWrongProtocol, Some(C::NotHttp)) => "DPE",
            _ => return None,
        })
    }

    pub const fn diagnosis(self) -> Diagnosis {
        DIAGNOSES[self as usize]
    }
}

const LISTENER: &str =
    "istioctl proxy-config listeners CLIENT --address IP --port PORT   # no output: the proxy has no listener for it";
const SHARED_LISTENER: &str = "istioctl proxy-config listeners CLIENT --address 0.0.0.0 --port PORT";
const ROUTES: &str = "istioctl proxy-config routes CLIENT --name PORT -o json   # the domains of each virtual host";
const CLUSTERS: &str =
    "istioctl proxy-config clusters CLIENT --fqdn SERVICE --port PORT -o json   # type, transportSocket";
const GATEWAYS: &str = "kubectl get gateways.networking.istio.io,virtualservices -A   # the gateway's configuration";
const GATEWAY_LISTENERS: &str = "istioctl proxy-config listeners SERVER   # the ports and server names of the gateway";
const ENDPOINTS: &str = "istioctl proxy-config endpoints CLIENT --cluster 'outbound|PORT||SERVICE'";
const INBOUND: &str = "istioctl proxy-config listeners SERVER --port 15006   # the filter chains of PORT";
const DESCRIBE: &str = "istioctl experimental describe pod SERVER   # Services, ports, PeerAuthentication";
const RESOLVE: &str = "kubectl exec CLIENT -- getent ahosts NAME   # no output: the name has no address";
const RESOLVER: &str = "kubectl exec CLIENT -- cat /etc/resolv.conf   # the servers and the search path";
const POLICIES: &str = "kubectl get peerauthentication -A";
const IP_OWNER: &str = "kubectl get pods -A -o wide --field-selector status.podIP=IP   # the owner of the address";
const SLICES: &str = "kubectl get endpointslices -A -o wide | grep IP   # its Services and ports";
const CLIENT_LOG: &str = "kubectl logs CLIENT -c istio-proxy --since=10m | grep IP:PORT";
const SERVER_LOG: &str = "kubectl logs SERVER -c istio-proxy --since=10m | grep PORT";
const APP_LOG: &str = "kubectl logs SERVER --since=10m";
const CAPTURE: &str =
    "kubectl get pod CLIENT -o yaml | grep -A16 -E 'istio-init|traffic.sidecar.istio.io'   # its capture rules";
const SOCKETS: &str = "kubectl exec SERVER -- ss -ltn   # the listening sockets";
const ZTUNNEL: &str = "istioctl ztunnel-config workloads | grep IP   # PROTOCOL: HBONE or TCP";
const OUTBOUND_POLICY: &str =
    "kubectl get configmap istio -n istio-system -o yaml | grep -A2 outboundTrafficPolicy; kubectl get sidecar -A";
const RULES: &str = "kubectl get destinationrule -A -o yaml";
const ENVOY_FILTERS: &str = "kubectl get envoyfilter,wasmplugin -A -o yaml";
const PROXY_STATUS: &str = "istioctl proxy-status   # whether the proxies have the latest configuration";
const STOPPED_PODS: &str = "kubectl get events -A --field-selector reason=Killing";

const DELIVERED_HTTP: &str = "Source: `200 - via_upstream` on `outbound|PORT||SERVICE` with the destination IP as upstream host; destination: `200 - via_upstream` on `inbound|PORT||`.";
const PASSED_ON: &str = "No flag: each proxy logs `0 -` (TCP), as for a connection that worked.";
const DELIVERED_TCP: &str = "Source: `0 -` (TCP) on `outbound|PORT||SERVICE`; destination: `0 -` on `inbound|PORT||`.";

reasons! {
    AnyHost = "any-host": HeadlessFallback, Runtime, Predicted, alerts [], traits []
        "A headless Service declares this port without a protocol, so its `*` route accepts any Host for exactly this pod."
        "Nothing, but note that policies by host have no effect on this port."
        log DELIVERED_HTTP,
        confirm [LISTENER, CLUSTERS, CLIENT_LOG];
    HostMatched = "host-matched": MeshRouted, Runtime, Predicted, alerts [], traits []
        "The Host header names a Service whose route keeps the destination IP, and the proxy used that Service's TLS settings."
        "Nothing, but note that the IP decides which pod answers, and not the Host."
        log DELIVERED_HTTP,
        confirm [SHARED_LISTENER, ROUTES, CLUSTERS];
    HostBalanced = "host-balanced": MeshRouted, Runtime, Predicted, alerts [], traits []
        "The Host header names a Service with load balancing, so the proxy chose an endpoint and ignored the destination IP."
        "Nothing, unless you need exactly this pod: then use a headless Service."
        log "Source: `200 - via_upstream` on `outbound|PORT||SERVICE`, with an endpoint of the Service as upstream host. The downstream local address is the destination IP.",
        confirm [ROUTES, ENDPOINTS, CLIENT_LOG];
    ServiceVip = "service-vip": MeshRouted, Runtime, Predicted, alerts [], traits []
        "The client connected to the Service's own address, and the proxy routed the request."
        "Nothing: this is the normal route through the mesh."
        log "Source: `200 - via_upstream` on `outbound|PORT||SERVICE`; the downstream local address is the Service's IP.",
        confirm [ROUTES, ENDPOINTS];
    ServiceEntryTakeover = "service-entry-takeover": MeshRouted, Runtime, Predicted, alerts [], traits []
        "A ServiceEntry claims this port or address, so the proxy connected to an endpoint of the ServiceEntry instead of the destination IP."
        "If this is not intended, give the ServiceEntry an address of its own, or restrict its `exportTo`."
        log "Source: `0 -` or `200 -` on `outbound|PORT||HOST` of the ServiceEntry; the upstream host is an endpoint of the ServiceEntry.",
        confirm [LISTENER, SHARED_LISTENER, "kubectl get serviceentry -A -o yaml"];
    ToGateway = "to-gateway": MeshRouted, Runtime, Predicted, alerts [], traits []
        "The client connected to a gateway of the mesh, whose routes decide where each request goes."
        "Nothing; the gateway's connection to the pod has a record of its own."
        log "The gateway's own log has a line for each request, with its route and the pod as upstream host.",
        confirm [GATEWAYS, "istioctl proxy-config routes SERVER   # the hosts of the gateway"];
    FromGateway = "from-gateway": MeshRouted, Runtime, Predicted, alerts [], traits []
        "A gateway or waypoint of the mesh chose this pod by its own routes."
        "Nothing: this is the normal route into or out of the mesh."
        log "Gateway: `200 - via_upstream` on `outbound|PORT||SERVICE`, with the pod as upstream host; destination: `200 - via_upstream` on `inbound|PORT||`.",
        confirm [GATEWAYS, "istioctl proxy-config routes CLIENT   # the Service of each host"];
    FromOutsideProxy = "from-outside-proxy": MeshRouted, Runtime, Observed, alerts [], traits []
        "A proxy of the mesh connected with mutual TLS from an address that no pod has: from another cluster, a virtual machine, or a node that masquerades pods."
        "Nothing: this is a normal route through the mesh."
        log "Destination: `200 - via_upstream` or `0 -` on `inbound|PORT||`, with the client's identity as `%DOWNSTREAM_PEER_URI_SAN%`.",
        confirm [SERVER_LOG];
    HeadlessTcp = "headless-tcp": OpaqueTcp, Runtime, Predicted, alerts [], traits []
        "A headless Service declares the port, and the proxy forwarded the bytes as TCP to exactly this pod."
        "Nothing; name the port after its protocol only if you need L7 routing."
        log DELIVERED_TCP,
        confirm [LISTENER, CLUSTERS, CLIENT_LOG];
    HeadlessTcpBalanced = "headless-tcp-balanced": OpaqueTcp, Runtime, Predicted, alerts [], traits []
        "A headless Service declares the port, but istiod lets the client's proxy choose the pod, so the connection may have reached another pod than the client wanted."
        "Nothing, if every pod of the Service can answer; otherwise set `trafficPolicy.loadBalancer.simple: PASSTHROUGH` in a DestinationRule for the Service, or unset PILOT_ENABLE_EDS_FOR_HEADLESS_SERVICES in istiod."
        log "Source: `0 -` (TCP) on `outbound|PORT||SERVICE`; the upstream host is any endpoint of the Service.",
        confirm [ENDPOINTS, "kubectl get deployment istiod -n istio-system -o yaml | grep -A1 PILOT_ENABLE_EDS_FOR_HEADLESS"];
    ServiceVipTcp = "service-vip-tcp": OpaqueTcp, Runtime, Predicted, alerts [], traits []
        "The client connected to the Service's own address, and the proxy forwarded the bytes as TCP to one of its endpoints."
        "Nothing; name the port after its protocol only if you need L7 routing."
        log "Source: `0 -` (TCP) on `outbound|PORT||SERVICE`; the downstream local address is the Service's IP, and the upstream host is one of its endpoints.",
        confirm [LISTENER, ENDPOINTS];
    VirtualServiceTcp = "virtual-service-tcp": OpaqueTcp, Runtime, Predicted, alerts [], traits []
        "A `tcp` route of a VirtualService sent the connection to a different Service."
        "If this is not intended, check the `tcp` routes of the VirtualService for this host."
        log "Source: `0 -` (TCP) on the `outbound|PORT||HOST` that the route names, with one of its endpoints as upstream host.",
        confirm [LISTENER, "kubectl get virtualservice -A -o yaml"];
    AmbientHbone = "ambient-hbone": OpaqueTcp, Runtime, Predicted, alerts [], traits []
        "Both pods are in ambient mode, and ztunnel carried the connection over HBONE."
        "Nothing; you need a waypoint only for L7 policies."
        log "There are no sidecars. ztunnel: `connection complete` with `dst.hbone_addr`, `src.identity` and `dst.identity`.",
        confirm [ZTUNNEL, "istioctl ztunnel-config connections | grep IP", "kubectl logs -n istio-system daemonset/ztunnel | grep IP:PORT"];
    DnsProxy = "dns-proxy": MeshRouted, Runtime, Predicted, alerts [], traits []
        "The client sent a DNS query over TCP, and the mesh's own DNS server in its pod answered."
        "Nothing; with the annotation `ambient.istio.io/dns-capture: \"false\"`, an ambient pod asks the cluster's DNS itself."
        log "None: the query passes no Envoy.",
        confirm ["kubectl get configmap -n istio-system istio-cni-config -o yaml | grep DNS_CAPTURE"];
    PlaintextToStrict = "plaintext-to-strict": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The connection reached the destination's proxy in plaintext, but the destination requires mutual TLS."
        "Connect through the client's sidecar on a port that a Service declares, or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity."
        log "Destination: the listener logs `0 NR filter_chain_not_found` with downstream transport failure `TLS_error…HTTP_REQUEST` (received HTTP) or `…WRONG_VERSION_NUMBER` (other bytes). Source: `503 UC upstream_reset_before_response_started{connection_termination}` (HTTP chain) or `0 UR` (TCP chain), on `PassthroughCluster` or on the `outbound|PORT||SERVICE` of a Service without mutual TLS.",
        confirm [DESCRIBE, POLICIES, LISTENER, SLICES, CLIENT_LOG], fix Delivered;
    TlsWithoutMeshCertificate = "tls-without-mesh-certificate": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The destination's proxy requires a mesh certificate, and the client's TLS had none."
        "Let the client send plaintext to its own sidecar, or set `portLevelMtls` to PERMISSIVE for this port of the destination, which then accepts plaintext without an identity."
        log "Destination: `0 -` with downstream transport failure `TLS_error…PEER_DID_NOT_RETURN_A_CERTIFICATE`. Source: `0 -` (TCP) with bytes in both directions, so it looks like a success. But these bytes are only the TLS handshake and a TLS alert.",
        confirm [DESCRIBE, POLICIES, RULES, SERVER_LOG];
    TlsToHttpPort = "tls-to-http-port": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The application sent TLS to a port that the Service declares as HTTP, so no filter chain of the destination's proxy matched."
        "Name the Service port `https-...` or `tls-...`, or let the client send plain HTTP."
        log "Destination: the listener logs `0 NR filter_chain_not_found` without a transport failure. Source: `0 UR` (TCP) on `PassthroughCluster`.",
        confirm [INBOUND, SLICES, SERVER_LOG], fix Delivered;
    NotHttpOnHttpPort = "not-http-on-http-port": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The Service declares the port as HTTP, but the proxy received something else, so it answered 400 and closed the connection."
        "Name the Service port after its real protocol (`tcp-...`), or set its `appProtocol`; a TCP port has no token checks, and no routes or policy conditions for HTTP."
        log "The proxy that answered: `400 DPE http1.codec_error`, and `0 DPE` on its listener. An invalid Host gives `400`, and the log's field for details refers to the header. If only the destination's proxy parses HTTP, the source logs `0 -` (TCP) on `PassthroughCluster`.",
        confirm [SHARED_LISTENER, INBOUND, SLICES, SERVER_LOG], fix Delivered;
    UpgradeRefused = "upgrade-refused": Rejected, Request, Predicted, alerts [Rejected], traits []
        "The request has an `Upgrade` header for another protocol than WebSocket, so the first proxy that reads HTTP answered 403, without any policy."
        "Let the client send no `Upgrade` (in Apache HttpClient 5.4 and later, call `setProtocolUpgradeEnabled(false)`); an application that needs the upgrade needs a port that is declared as `tcp`, which has no token checks, and no routes or policy conditions for HTTP."
        log "The proxy that answered: `403 - upgrade_failed`.",
        confirm [CLIENT_LOG, SERVER_LOG];
    GrpcOverHttp1 = "grpc-over-http1": Rejected, Request, Predicted, alerts [Rejected], traits []
        "The port is not declared as gRPC or HTTP/2, so a proxy forwards the gRPC call as HTTP/1.1, but a gRPC server needs HTTP/2."
        "Set the port's `appProtocol` to `grpc`, which has priority over the port's name; if the port also serves HTTP/1.1, set `connectionPool.http.useClientProtocol` in a DestinationRule instead."
        log "The last proxy before the server: `502 UPE upstream_reset_before_response_started{protocol_error}`, or `503 UC`.",
        confirm [CLUSTERS, DESCRIBE];
    TlsInTls = "tls-in-tls": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The application sends TLS, and its proxy wraps it in a second TLS, so the server finds a handshake in place of a request."
        "Let only one of them add TLS: either limit the DestinationRule's `tls` with `portLevelSettings` to the port on which clients send plaintext, or let the application send plain HTTP to that port."
        log "Source: a TCP line without a flag. The client reports `wrong version number`.",
        confirm [CLUSTERS];
    TlsNotAdded = "tls-not-added": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "A DestinationRule asks for TLS, but the client's sidecar sends plaintext, which a server that expects TLS refuses."
        "Check the `tls` of the DestinationRule."
        log "Source: `400 - via_upstream` (`The plain HTTP request was sent to HTTPS port`), or `503 UC`.",
        confirm [CLUSTERS];
    TlsToPlaintextPort = "tls-to-plaintext-port": Rejected, Configuration, Observed, alerts [Rejected], traits [WorkingRoute]
        "The client's side began TLS, but the server does not speak TLS on this port and answered in plaintext."
        "Call the port on which the server speaks TLS, or let the client's side send plaintext to this one."
        log "Source, if its proxy adds the TLS: `503 URX,UF` (HTTP) or `0 UF,URX` (TCP) with `TLS_error…WRONG_VERSION_NUMBER`. Otherwise no flag, and the client reports `wrong version number`.",
        confirm [CLUSTERS, RULES, CLIENT_LOG];
    TlsOriginationFailed = "tls-origination-failed": Rejected, Configuration, Observed, alerts [Rejected], traits [WorkingRoute]
        "The client's proxy adds TLS, and the server ended the handshake."
        "Check whether the server speaks TLS on this port, and whether it needs another `sni` or a client certificate in the `tls` of the DestinationRule."
        log "Source: `503 URX,UF` (HTTP) or `0 UF,URX` (TCP), with an upstream transport failure `TLS_error…` if the server sent an alert.",
        confirm [CLUSTERS, RULES, CLIENT_LOG];
    RequestTooLarge = "request-too-large": Rejected, Request, Observed, alerts [Failed], traits [WorkingRoute]
        "The request exceeds a size limit of a proxy on the way, so that proxy answered it itself."
        "Send a smaller request, or raise the limit with an EnvoyFilter."
        log "The proxy that answered: `431 DPE http1.headers_too_large`, `431 DPE http1.too_many_headers` or `413 - request_payload_too_large`.",
        confirm [CLIENT_LOG, SERVER_LOG];
    RateLimited = "rate-limited": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The client exceeded a rate limit, so a proxy on the way answered the request itself."
        "Make the client send fewer requests and back off, or raise the limit if its rate is normal."
        log "The proxy that answered: `429 RL local_rate_limited` or `429 RL request_rate_limited`.",
        confirm [ENVOY_FILTERS, CLIENT_LOG, SERVER_LOG];
    AnsweredByFilter = "answered-by-filter": Rejected, Request, Observed, alerts [Failed], traits [WorkingRoute]
        "A filter that an EnvoyFilter or a plugin has added to a proxy answered the request itself."
        "Read the proxy's access log, whose field for details names the filter, and check that filter's settings and the services that it calls."
        log "The proxy that answered: details such as `csrf_origin_mismatch`, `lua_response` or `rate_limiter_error`.",
        confirm [ENVOY_FILTERS, CLIENT_LOG, SERVER_LOG];
    InvalidResponse = "invalid-response": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The server's answer was not valid HTTP, so the proxy that read it answered 502."
        "Check the server's answer for a malformed status line, illegal or too many headers and a wrong length, and whether the Service declares the protocol that the server speaks."
        log "The last proxy before the server: `502 UPE upstream_reset_before_response_started{protocol_error}`.",
        confirm [SERVER_LOG, CLIENT_LOG];
    IdentityMismatch = "identity-mismatch": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The Host header names a Service, but the destination pod runs as a different service account than all endpoints of that Service, so the client's proxy closed the connection."
        "Connect to a pod of that Service, or send the name of the pod's own Service as Host."
        log "Source: `503 UF,URX upstream_reset_before_response_started{…}` with upstream transport failure `TLS_error…CERTIFICATE_VERIFY_FAILED…verify_SAN`; TCP chain: `0 UF,URX` with the same transport failure.",
        confirm [CLUSTERS, "istioctl proxy-config secret SERVER -o json   # its identity", SLICES];
    MtlsNotTerminated = "mtls-not-terminated": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The client's proxy used mutual TLS on a port where no proxy terminates it."
        "Capture the port at the destination, or disable TLS for it in a DestinationRule, so that clients send plaintext."
        log "Source: `503 UF,URX upstream_reset_before_response_started{remote_connection_failure|TLS_error…WRONG_VERSION_NUMBER}`; TCP chain: `0 UF,URX` with the same transport failure. Destination, if its proxy parses HTTP: `400 DPE http1.codec_error`.",
        confirm [CLUSTERS, DESCRIBE, RULES, "kubectl get pod SERVER -o yaml | grep -A16 -E 'istio-init|traffic.sidecar.istio.io'"];
    NoVirtualHost = "no-virtual-host": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The outbound policy is REGISTRY_ONLY and no route matches the request's Host, so the client's proxy answered 502."
        "Send the Service's name as Host, or add a ServiceEntry for this Host."
        log "Source: `502 - direct_response` without a cluster: the route `block_all`.",
        confirm [ROUTES, OUTBOUND_POLICY];
    NoRoute = "no-route": Rejected, Request, Predicted, alerts [Rejected], traits [Filter]
        "A VirtualService, HTTPRoute or GRPCRoute matches this Host, but none of its routes matches the request, so a proxy on the way answered 404."
        "Correct the matches, or add a route without a match at the end, which forwards every other request too."
        log "Source: `404 NR route_not_found` without a cluster.",
        confirm [ROUTES, "kubectl get virtualservice,httproute,grpcroute -A -o yaml"];
    AnsweredByRoute = "answered-by-route": Rejected, Request, Predicted, alerts [Rejected], traits [Filter]
        "A proxy on the way answered the request itself, because the matching route has a redirect, a fixed response, or no destination with a weight above 0."
        "If that is not intended, correct that route of the VirtualService or HTTPRoute."
        log "Source: a line without a cluster, with the status that the route sets: `301 -` for a redirect, `500 - direct_response` for a rule whose backends have no weight.",
        confirm [ROUTES, "kubectl get virtualservice,httproute -A -o yaml"];
    NoHealthyUpstream = "no-healthy-upstream": Rejected, Runtime, Predicted, alerts [Rejected], traits []
        "The Service that the proxy chose lacks this port or has no ready endpoint for it, so a proxy on the way answered 503 or closed the connection."
        "Check the Service's ports, and its EndpointSlices: whether its selector matches pods, and why they are not ready."
        log "Source: `503 UH no_healthy_upstream` on `outbound|PORT||SERVICE`; TCP chain: `0 UH`. If the Service, port or subset does not exist: `503 NC cluster_not_found`, or 500 if the route is an HTTPRoute or GRPCRoute.",
        confirm [ENDPOINTS, "kubectl get endpointslices -n NAMESPACE -l kubernetes.io/service-name=SERVICE"];
    GatewayNotListening = "gateway-not-listening": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The gateway has no listener on this port, so its pod refused the connection."
        "Give a Gateway that selects the pod a valid server for this port."
        log "No line in any access log. The client sees `connection refused`.",
        confirm [GATEWAY_LISTENERS, GATEWAYS];
    GatewayHandshakeFailed = "gateway-handshake-failed": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The TLS handshake between the client and the gateway failed."
        "Check the server name against the hosts of the Gateway's servers, and whether the gateway has their certificates."
        log "Gateway: `0 NR filter_chain_not_found` for a server name that it lacks. A missing certificate leaves no line.",
        confirm [GATEWAY_LISTENERS, "istioctl proxy-config secret SERVER   # a missing certificate is WARMING"];
    GatewayWrongProtocol = "gateway-wrong-protocol": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The client and the gateway's server use different protocols on this port, such as plaintext and TLS."
        "Call the port that has the client's protocol, or correct the `protocol` and `tls` of the server, or the `targetPort` of the gateway's Service."
        log "Gateway: `400 DPE http1.codec_error` on a port for HTTP; `0 NR filter_chain_not_found` or no line on a port for TLS.",
        confirm [GATEWAY_LISTENERS, GATEWAYS];
    GatewayUnknownHost = "gateway-unknown-host": Rejected, Configuration, Predicted, alerts [Rejected], traits [Filter]
        "No route for the request's Host is attached to this port of the gateway, so the gateway answered 404."
        "Put the host into a server of the Gateway, and into a route that names this Gateway."
        log "Gateway: `404 NR route_not_found` without a cluster.",
        confirm ["istioctl proxy-config routes SERVER   # the hosts of the gateway", GATEWAYS];
    GatewayLoop = "gateway-loop": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "A route of the gateway leads back to the gateway, so the call goes round until a limit ends it."
        "Give the gateway's own route the backend as its destination; in a VirtualService for `mesh` and a gateway, separate the two routes with `match.gateways`."
        log "Gateway: many lines for one request, on the cluster of the gateway's own Service.",
        confirm ["istioctl proxy-config routes SERVER -o json   # the cluster of the host's route"];
    Blackhole = "blackhole": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The client's proxy closed the connection, either because no route matches this address under REGISTRY_ONLY, or because the client called the proxy's own port 15001; the server's proxy does the same for its port 15006."
        "Declare the destination in a Service or ServiceEntry that the client can see, or set ALLOW_ANY in the client's `Sidecar`, which lets its pods call every address; if the port is 15001 or 15006, use another port."
        log "Source: `0 UH` (TCP) on `BlackHoleCluster`.",
        confirm [LISTENER, OUTBOUND_POLICY, SLICES], fix Delivered;
    NoPayload = "no-payload": Undetermined, Runtime, Observed, alerts [], traits [OutsideIstio]
        "The connection was closed without any data, so its route is unknown."
        "Nothing: port checks and unused pooled connections look like this."
        log "Source: `0 -` (TCP) with no bytes in either direction, or no line at all.",
        confirm [CLIENT_LOG, "kubectl get pod CLIENT -o yaml | grep -A6 -E 'tcpSocket|Probe'"];
    ServerFirstStall = "server-first-stall": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The client waits for the server to send first, while a proxy waits for the client's first bytes to detect the protocol."
        "Name the Service port `tcp-...` and connect from within the mesh, so that no proxy waits for the client's bytes; a TCP port has no token checks, and no routes or policy conditions for HTTP."
        log "None while the connection stalls. If the destination's proxy waited, both proxies log a line without bytes when the connection ends. Source: `0 -` (TCP) on `PassthroughCluster`. Destination: `0 -` on its listener.",
        confirm [LISTENER, INBOUND, SLICES];
    AmbientPolicyDenied = "ambient-policy-denied": Rejected, Configuration, Predicted, alerts [Rejected], traits []
        "The destination's ztunnel closed the connection, because an AuthorizationPolicy denies the client, or a PeerAuthentication requires mutual TLS."
        "In an AuthorizationPolicy, allow the client and the port by a rule without HTTP conditions, which admits all its requests; for a PeerAuthentication, use mutual TLS, or set `portLevelMtls` to PERMISSIVE for this port, which then accepts plaintext without an identity."
        log "Source, if it has a sidecar: `0 UR` (TCP) or `503 UC` on `PassthroughCluster`. The destination's ztunnel: `connection complete` with `error=\"connection closed due to policy rejection…\"`; a plaintext client has no `src.identity`. For a call in a tunnel, the source's ztunnel logs `http status: 401 Unauthorized`.",
        confirm [ZTUNNEL, POLICIES, "istioctl ztunnel-config policies", "kubectl logs -n istio-system daemonset/ztunnel | grep IP:PORT"], fix Delivered;
    ZtunnelNotServing = "ztunnel-not-serving": Rejected, Runtime, Predicted, alerts [Unanswered], traits [WorkingRoute]
        "A pod of the call is in ambient mode, but no ztunnel listens in it, so the connection was refused."
        "Check ztunnel and Istio's CNI agent (istio-cni) on that pod's node; if both are ready, restart the pod."
        log "None in that pod. If it is the destination, the source's ztunnel logs `io error: Connection refused` for its port 15008.",
        confirm ["kubectl get pods -A -o wide -l app=ztunnel", "kubectl get pods -A -o wide -l k8s-app=istio-cni-node", ZTUNNEL];
    AuthorizationDenied = "authorization-denied": Rejected, Request, Predicted, alerts [Rejected], traits [Filter]
        "An AuthorizationPolicy at the destination, its waypoint or a gateway denied the client."
        "Send a token if that AuthorizationPolicy asks for one, and otherwise allow the call in it; a rule for a principal or a namespace matches only calls with mutual TLS, because plaintext has no identity."
        log "Destination: `403 - rbac_access_denied_matched_policy[ns[NAMESPACE]-policy[POLICY]-rule[N]]`; on a TCP chain `0 -` with the same text as connection termination details. Source: `403 - via_upstream`.",
        confirm ["istioctl experimental authz check SERVER", "kubectl get authorizationpolicy -A", SERVER_LOG], fix MutualTls;
    TokenRefused = "token-refused": Rejected, Request, Predicted, alerts [Rejected], traits [Filter]
        "A RequestAuthentication of the destination or of a gateway does not accept the token of the request, or requires a token that is missing, so its proxy answered 401."
        "Send a valid token with the right audience, from an issuer that the RequestAuthentication names; a request without a token passes unless a rule has `presence: REQUIRED`."
        log "Destination: `401 - jwt_authn_access_denied{...}`, which names what is wrong with the token. Source: `401 - via_upstream`.",
        confirm ["kubectl get requestauthentication -A -o yaml", SERVER_LOG];
    AppNotListening = "app-not-listening": Rejected, Runtime, Observed, alerts [Unanswered], traits [OutsideIstio]
        "The connection reached the pod, but no process listens on this port."
        "Check the port number, and whether the application has started and listens on the pod IP instead of 127.0.0.1."
        log "Destination: `503 URX,UF upstream_reset_before_response_started{remote_connection_failure|delayed_connect_error:_Connection_refused}` (HTTP) or `0 UF,URX` with transport failure `delayed_connect_error:_Connection_refused` (TCP). Source: `503 - via_upstream`, or `0 -` or `0 UR` (TCP).",
        confirm [SOCKETS, SERVER_LOG];
    Refused = "refused": Rejected, Runtime, Observed, alerts [Unanswered], traits [OutsideIstio]
        "The destination answered the SYN with a reset: no process listens at this address and port."
        "Check the address and the port, whether the Service has ready endpoints, and whether the destination's proxy is running."
        log "Source: `503 UF,URX …delayed_connect_error:_Connection_refused` (HTTP) or `0 UF,URX` (TCP) on the cluster that the proxy chose.",
        confirm [IP_OWNER, "kubectl exec CLIENT -- nc -vz IP PORT"];
    TimedOut = "timed-out": Rejected, Runtime, Observed, alerts [Unanswered], traits [OutsideIstio]
        "The kernel or the proxy gave up, because no SYN was answered."
        "Look for a NetworkPolicy, a firewall or a routing problem on the way, and check whether the address still exists; if the call ended at the application, check whether its accept queue is full."
        log "Source: `503 UF,URX upstream_reset_before_response_started{connection_timeout}` (HTTP) or `0 UF,URX` (TCP) after 10 s, Envoy's connect timeout.",
        confirm [IP_OWNER, "kubectl get networkpolicy -A", "kubectl exec CLIENT -- nc -vz -w 3 IP PORT"];
    Unreachable = "unreachable": Rejected, Runtime, Observed, alerts [Unanswered], traits [OutsideIstio]
        "The network reported that the address is unreachable."
        "Check the route to this address: its node may be down, or the IP may be unused."
        log "Source: `503 UF upstream_reset_before_response_started{remote_connection_failure|delayed_connect_error:_No_route_to_host}` (HTTP) or `0 UF,URX` with that transport failure (TCP).",
        confirm [IP_OWNER, "ip route get IP   # on the client's node", "kubectl get nodes -o wide"];
    Abandoned = "abandoned": Rejected, Runtime, Observed, alerts [Unanswered], traits [OutsideIstio]
        "The client gave up before its SYN was answered."
        "Look for a NetworkPolicy or a routing problem on the way, or for a full accept queue if the call ended at the application."
        log "None: the client closed the connection before its SYN was answered.",
        confirm [IP_OWNER, "kubectl get networkpolicy -A", "sysctl net.ipv4.ip_local_port_range   # in the client's pod"];
    Dropped = "dropped": Rejected, Runtime, Observed, alerts [Dropped], traits [OutsideIstio]
        "The kernel dropped packets of this connection, and the record has the drop reason."
        "Look up the drop reason: NETFILTER_DROP is a NetworkPolicy or firewall rule, TCP_LISTEN_OVERFLOW a full accept queue."
        log "As for `timed-out`: the proxy only notices that there is no answer.",
        confirm ["kubectl get networkpolicy -A", "nft list ruleset   # in the pod and on its node", "nstat -az | grep -i drop"];
    NetworkPolicyDenied = "network-policy-denied": Rejected, Configuration, Predicted, alerts [Rejected, Dropped], traits [Filter]
        "The network policies of one of the pods do not admit this connection, so the network plugin drops it."
        "If the call is intended, narrow any rule that denies it, or else add a NetworkPolicy that admits it on the port that is on the wire: the target port, or 15008 in ambient mode."
        log "As for `timed-out`: the proxy only notices that there is no answer. ztunnel logs `connection timed out, maybe a NetworkPolicy is blocking HBONE port 15008`.",
        confirm ["kubectl get networkpolicy -A", "kubectl get pods -A --show-labels", "kubectl get namespaces --show-labels"], fix Admitted;
    StalePodIp = "stale-pod-ip": Rejected, Runtime, Observed, alerts [Unanswered], traits [DepartedPod, OutsideIstio]
        "The destination IP belonged to a pod that no longer exists."
        "Restart the client, so that it resolves the name again; to prevent this, call a Service with a cluster IP, or give nginx a `resolver` and a variable in `proxy_pass`."
        log "Source: as for `unreachable`, `timed-out` or `refused`, on `PassthroughCluster`. If the proxy is out of date: `503 URX,UF` on `outbound|PORT||SERVICE`, with the deleted pod as upstream host.",
        confirm [IP_OWNER, SLICES, STOPPED_PODS, PROXY_STATUS];
    SidecarAddressDialled = "sidecar-address-dialled": Rejected, Runtime, Predicted, alerts [Rejected], traits [WorkingRoute, Lasting, OutsideIstio]
        "The application called 127.0.0.6 or ::6, the address under which a server behind a sidecar sees all its clients, and such a call never leaves the pod."
        "Make each peer announce its own pod IP or DNS name (look for a setting named announce, advertise or broadcast), and then let the peers register again."
        log "None: the connection never leaves the pod's loopback interface.",
        confirm ["kubectl logs CLIENT | grep -F 127.0.0.6"];
    KeepAliveRace = "keep-alive-race": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The application closed an idle connection just when the next request was sent on it, so it never read that request."
        "Make the sender give up idle connections first: set `connectionPool.http.idleTimeout` in a DestinationRule (or, without a sidecar, the client's own idle timeout) below the application's idle time, or raise that time."
        log "Destination: `503 UC upstream_reset_before_response_started{connection_termination}` on `inbound|PORT||`. Source: `503 - via_upstream`, or `503 UC` if the server has no sidecar.",
        confirm [SERVER_LOG, "istioctl proxy-config clusters SERVER --direction inbound -o json | grep idleTimeout", RULES];
    ServerTerminating = "server-terminating": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute, DepartedPod, Passing]
        "The server's pod was being deleted, and stopped before the request was answered."
        "Let the pod finish its open requests: add a `preStop` sleep, handle SIGTERM gracefully, and keep the sidecar running until the application has finished."
        log "If the application exits first, the destination logs `503 UC` or `503 URX,UF`, and the source `503 - via_upstream`. If the sidecar exits first, the destination logs nothing, and the source `503 UC`, or `200 UC` for a stream whose response had begun.",
        confirm [STOPPED_PODS, "kubectl get pod SERVER -o yaml | grep -A4 -E 'preStop|terminationGracePeriod|terminationDrainDuration'   # on a pod that replaced it", CLIENT_LOG];
    ServerCrashed = "server-crashed": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "A container of the server's pod exited, although the pod was not being deleted."
        "Read the container's last output (`kubectl logs --previous`) and the pod's events, which also show a failed liveness probe."
        log "Destination: `503 UC` for the open requests, then `503 URX,UF` until the restart. Source: `503 - via_upstream`, then `503 UH` while no endpoint is ready.",
        confirm ["kubectl describe pod SERVER | grep -A5 'Last State'   # the reason and the exit status", "kubectl logs SERVER --previous", SERVER_LOG];
    ListenerDrained = "listener-drained": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute, Passing]
        "A change of the configuration replaced a proxy's listener, and after the drain time the proxy closed this connection although it was in use."
        "Make the client reconnect and retry, or change the object when interruptions are acceptable; a longer `drainDuration` only delays the close."
        log "No flag: both proxies log `0 -` (TCP). The connection ends one drain time, by default 45 s, after the change.",
        confirm ["kubectl exec SERVER -c istio-proxy -- pilot-agent request GET 'config_dump?resource=dynamic_listeners' | grep last_updated", "kubectl logs -n istio-system deployment/istiod --since=10m | grep 'Push debounce stable'   # the changed objects"];
    CircuitBreakerOpen = "circuit-breaker-open": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "A proxy's connection pool for this destination was at its limit, so the proxy answered 503 without sending the request."
        "Check why the destination is slow; if the load is normal, raise the limits in `trafficPolicy.connectionPool` of the DestinationRule."
        log "The proxy whose pool is full, usually the source: `503 UO upstream_reset_before_response_started{overflow}`; TCP chain: `0 UO`.",
        confirm ["istioctl proxy-config clusters CLIENT --fqdn SERVICE --port PORT -o json | grep -A10 circuitBreakers", RULES, CLIENT_LOG];
    RouteTimeout = "route-timeout": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The answer took longer than the route's timeout, so the proxy ended the request."
        "Check why the application is slow, or raise the route's timeout; give streams a route without a timeout."
        log "Source: `504 UT response_timeout`; destination: `0 DC`. For a gRPC stream whose response had begun, the source logs `200 UT` or `200 UR`, and the destination `200 DR` or `200 -`.",
        confirm ["istioctl proxy-config routes CLIENT --name PORT -o json | grep -i timeout", "kubectl get virtualservice,httproute -A -o yaml", CLIENT_LOG];
    ProxyIdleTimeout = "proxy-idle-timeout": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "A proxy closed the connection after its idle timeout, and the client still needed it."
        "Make the client send heartbeats or renew idle connections earlier, or raise `connectionPool.tcp.idleTimeout` in a DestinationRule; TCP keep-alive probes do not count as activity."
        log "No flag: both proxies log `0 -` (TCP). The connection ends one idle timeout, by default 1 h, after its last byte.",
        confirm ["istioctl proxy-config listeners CLIENT --port PORT -o json | grep idleTimeout   # no output: the default", RULES];
    MeshHandshakeFailed = "mesh-handshake-failed": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The mutual TLS handshake between the two proxies failed, because one of them did not accept the other's certificate."
        "Check the validity and the root of both certificates (`istioctl proxy-config secret`), and whether both proxies reach istiod on port 15012."
        log "Source: `503 URX,UF` (HTTP) or `0 UF,URX` (TCP), with an upstream transport failure such as `TLS_error…CERTIFICATE_VERIFY_FAILED…certificate_has_expired`. Destination: no line for the request.",
        confirm ["istioctl proxy-config secret SERVER   # VALID CERT and NOT AFTER", "istioctl proxy-config secret CLIENT", PROXY_STATUS, CLIENT_LOG];
    ConnectionStateLost = "connection-state-lost": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "Conntrack forgot the connection, so its packets left without the usual address translation and the peer reset it."
        "Check what removes conntrack entries: a flush, a full table, or `nf_conntrack_tcp_timeout_established` below the connection's idle time; for packets that conntrack considers invalid, set `nf_conntrack_tcp_be_liberal` to 1."
        log "Both proxies: `DC`, as if the client had disconnected. The status is 200 if the response had begun.",
        confirm ["conntrack -S   # invalid, drop and early_drop; in the pod and on its node", "sysctl net.netfilter.nf_conntrack_tcp_timeout_established net.netfilter.nf_conntrack_tcp_be_liberal"];
    PacketsLost = "packets-lost": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "An established connection hung for seconds, because the peer acknowledged none of the retransmissions."
        "Look for packet loss between the two pods: a NetworkPolicy or firewall rule that is newer than the connection, a route, or the MTU."
        log "None while the connection hangs. Source: `0 DC` when the client gives up. The destination can log `200 -` for a response that never arrived.",
        confirm ["kubectl exec SERVER -- ss -tin   # retrans, backoff and pmtu; also in the client's pod", "kubectl exec CLIENT -- cat /sys/class/net/eth0/mtu", IP_OWNER, "kubectl get nodes -o wide"];
    NoAnswer = "no-answer": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "Requests were sent, and no answer began while their client waited."
        "Find out why the server is slow or stuck, or raise the client's timeout if it needs that long."
        log "None while the request hangs. Both proxies: `0 DC downstream_remote_disconnect` when the client gives up.",
        confirm [SERVER_LOG, "kubectl exec SERVER -- ss -tn   # Recv-Q has the unread bytes", "kubectl top pod SERVER --containers"];
    AnswerCut = "answer-cut": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "A response began with a success, but its connection or stream ended before the body was complete."
        "Read the server's log for that time: an error in a handler, or a write timeout, ends a response after its status is sent."
        log "Both proxies: the response's own status, such as `200`, with `UPE`, `UC` or `UR` and `upstream_reset_after_response_started`.",
        confirm [SERVER_LOG, APP_LOG];
    AppClosedConnection = "app-closed-connection": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The application closed the connection without an answer, and its container did not exit."
        "Read the application's log for that time: a worker process that is killed for its memory or by a timeout, or a handler that aborts, has this effect."
        log "Destination: `503 UC upstream_reset_before_response_started{connection_termination}` on `inbound|PORT||`. Source: `503 - via_upstream`, or `503 UC` if the server has no sidecar.",
        confirm [SERVER_LOG, APP_LOG];
    TlsHandshakeFailed = "tls-handshake-failed": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The application's own TLS handshake with the server failed, so the connection carried no data."
        "Read the TLS error in the client's log, and check the server's certificate with `openssl s_client`."
        log PASSED_ON,
        confirm ["kubectl exec CLIENT -- openssl s_client -connect IP:PORT -servername NAME   # the certificates and `Verify return code`", "kubectl logs CLIENT --since=10m"];
    SessionRefused = "session-refused": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The route works, but the server's application refused the session: new connections ended right after their first messages."
        "Read the refusal in the log of the client or the server, and compare the server's open connections with its limit."
        log PASSED_ON,
        confirm [APP_LOG, "kubectl logs CLIENT --since=10m"];
    IdleStreamCut = "idle-stream-cut": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "One side closes quiet streams, always after the same idle time."
        "Send heartbeats more often than that time, or raise the idle timeout of that side."
        log "For a WebSocket, `101 UC` if the server's side closes, and `101 DC` if the client does. Otherwise no flag: `0 -` (TCP).",
        confirm [CLIENT_LOG, APP_LOG];
    DnsNameNotFound = "dns-name-not-found": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute, Lasting]
        "DNS has no address for the name that the client looked up, so the client made no connection."
        "Correct the name in the client's settings, or create the Service or the DNS record."
        log "None: the request never reaches a proxy. The application logs `no such host`, `Name or service not known` or `UnknownHostException`.",
        confirm [RESOLVE, RESOLVER, "kubectl get services -A"];
    DnsNoAnswer = "dns-no-answer": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The client's DNS questions got no answer, so the client made no connection."
        "Check that the DNS server runs and is not overloaded, and that no firewall drops port 53 on the way to it."
        log "None: the request never reaches a proxy. The application logs `i/o timeout` or `Temporary failure in name resolution`.",
        confirm [RESOLVE, RESOLVER, "kubectl get pods -n kube-system -l k8s-app=kube-dns -o wide", "kubectl get networkpolicy -A"];
    DnsServerError = "dns-server-error": Rejected, Runtime, Observed, alerts [Failed], traits [WorkingRoute]
        "The DNS server answered the client's look-up with an error, so the client made no connection."
        "Read the log of the DNS server."
        log "None: the request never reaches a proxy. The application logs `server misbehaving` or `Temporary failure in name resolution`.",
        confirm [RESOLVE, "kubectl logs -n kube-system -l k8s-app=kube-dns --since=10m"];
    Passthrough = "passthrough": Unmeshed, Runtime, Predicted, alerts [Plaintext], traits []
        "The client's proxy has no route for this address and forwarded the bytes unchanged."
        "If the call needs mutual TLS, declare the port in a headless Service that selects the pod."
        log "Source: `0 -` or `200 - via_upstream` on `PassthroughCluster`. Destination: on `inbound|PORT||` if a Service declares the port, and otherwise on `InboundPassthroughCluster`. The destination's listener also logs a line with a TLS error, which comes from protocol detection and is harmless.",
        confirm [LISTENER, ROUTES, SLICES, OUTBOUND_POLICY];
    SourceUncaptured = "source-uncaptured": Unmeshed, Runtime, Predicted, alerts [Plaintext], traits []
        "No proxy captured the client's connection, so no route of the mesh applied to it."
        "If the call should use the mesh, inject a sidecar into the client, or let its sidecar capture this connection."
        log "Source: none. Destination: `200 - via_upstream` or `0 -` without a peer certificate (`%DOWNSTREAM_PEER_URI_SAN%` is `-`).",
        confirm [CAPTURE, DESCRIBE];
    AppMtls = "app-mtls": Unmeshed, Runtime, Observed, alerts [], traits []
        "The application itself presented a mesh certificate, and the destination's proxy accepted it."
        "Nothing; if the application does not need the certificate itself, its sidecar can do the mutual TLS instead."
        log "Source: none. Destination: `200 - via_upstream` or `0 -` with the application's identity as `%DOWNSTREAM_PEER_URI_SAN%`.",
        confirm [CAPTURE, SERVER_LOG];
    SelfCall = "self": Unmeshed, Runtime, Predicted, alerts [], traits [OutsideIstio]
        "The pod connected to its own IP, so the connection never left it and no proxy captured it."
        "Nothing; 127.0.0.1 is the usual address for this."
        log "None: the connection never leaves the pod's loopback interface.",
        confirm [IP_OWNER];
    NotInMesh = "not-in-mesh": Unmeshed, Runtime, Predicted, alerts [], traits []
        "Neither the client nor the destination is in the mesh."
        "Nothing; to add one of them to the mesh, inject a sidecar."
        log "None: neither pod has a proxy.",
        confirm [IP_OWNER, "kubectl get namespaces -L istio-injection,istio.io/rev,istio.io/dataplane-mode"];
    FactsContradictEvidence = "facts-contradict-evidence": Undetermined, Runtime, Observed, alerts [Contradictions], traits []
        "The evidence from the kernel fits no route that the configuration allows: the facts are stale, or mesh-tracer has a bug."
        "Check with `mesh-tracer status` whether the facts are in sync, and report a bug if they are."
        log "Compare the lines of both proxies for this connection. Their upstream cluster and response flags show whether the facts or the evidence are right.",
        confirm ["mesh-tracer status   # the age of the facts, and lost events", CLIENT_LOG, SERVER_LOG, PROXY_STATUS];
    FactsMissing = "facts-missing": Undetermined, Runtime, Observed, alerts [], traits []
        "The API server did not deliver the pods and endpoints of a namespace in time, so the verdict is not certain."
        "Check with `mesh-tracer status` whether the API server answers; the next connection gets a complete verdict."
        log "See the reasons that the record lists as candidates.",
        confirm ["mesh-tracer status   # whether the API server answers", CLIENT_LOG];
}
