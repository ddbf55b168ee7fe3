//! Routes and policies of the Gateway API.

use super::gateway::{ListenerStatus, ObjectReference};
use super::istio::Present;
use super::kubernetes::{Metadata, api_structs};
use super::route_effects::{CorsFilter, HeaderFilter, UrlFilter};

api_structs! {
    HTTPRoute {
        metadata: Metadata,
        spec: HttpRouteSpec,
    }
    HttpRouteSpec {
        parent_refs: Vec<ParentReference>,
        hostnames: Vec<String>,
        rules: Vec<HttpRouteRule>,
    }
    /// The gateway, Service or ServiceEntry to which a route applies.
    ParentReference {
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: String,
        section_name: String,
        port: Option<i64>,
    }
    HttpRouteRule {
        matches: Vec<HttpRouteMatch>,
        filters: Vec<RouteFilter>,
        backend_refs: Vec<BackendReference>,
        timeouts: HttpRouteTimeouts,
        retry: Option<Present>,
    }
    HttpRouteTimeouts {
        request: String,
        backend_request: String,
    }
    HttpRouteMatch {
        path: Option<ValueMatch>,
        headers: Vec<ValueMatch>,
        query_params: Vec<ValueMatch>,
        method: Option<String>,
    }
    /// A condition on a path, header or query parameter.
    ValueMatch {
        r#type: Option<String>,
        name: String,
        value: Option<String>,
    }
    RouteFilter {
        r#type: String,
        request_redirect: Option<Box<UrlFilter>>,
        url_rewrite: Option<Box<UrlFilter>>,
        request_header_modifier: Option<Box<HeaderFilter>>,
        cors: Option<CorsFilter>,
    }
    BackendReference {
        group: Option<String>,
        kind: Option<String>,
        namespace: Option<String>,
        name: String,
        port: Option<i64>,
        weight: Option<i64>,
        filters: Vec<RouteFilter>,
    }

    GRPCRoute {
        metadata: Metadata,
        spec: GrpcRouteSpec,
    }
    GrpcRouteSpec {
        parent_refs: Vec<ParentReference>,
        hostnames: Vec<String>,
        rules: Vec<GrpcRouteRule>,
    }
    GrpcRouteRule {
        matches: Vec<GrpcRouteMatch>,
        filters: Vec<RouteFilter>,
        backend_refs: Vec<BackendReference>,
    }
    GrpcRouteMatch {
        method: Option<GrpcMethodMatch>,
        headers: Vec<ValueMatch>,
    }
    GrpcMethodMatch {
        r#type: Option<String>,
        service: Option<String>,
        method: Option<String>,
    }

    BackendTLSPolicy {
        metadata: Metadata,
        spec: BackendTlsPolicySpec,
        status: PolicyStatus,
    }
    PolicyStatus {
        /// Each has conditions, as a listener does.
        ancestors: Vec<ListenerStatus>,
    }
    BackendTlsPolicySpec {
        target_refs: Vec<BackendTlsTarget>,
        validation: BackendValidation,
    }
    BackendValidation {
        hostname: String,
        subject_alt_names: Vec<SubjectAltName>,
        ca_certificate_refs: Vec<ObjectReference>,
    }
    SubjectAltName {
        hostname: String,
        uri: String,
    }
    BackendTlsTarget {
        kind: String,
        name: String,
        section_name: String,
    }

    TCPRoute {
        metadata: Metadata,
        spec: StreamRouteSpec,
    }
    TLSRoute {
        metadata: Metadata,
        spec: StreamRouteSpec,
    }
    /// The spec of a TCPRoute or TLSRoute. Only a TLSRoute has hostnames.
    StreamRouteSpec {
        parent_refs: Vec<ParentReference>,
        hostnames: Vec<String>,
        rules: Vec<StreamRule>,
    }
    StreamRule {
        backend_refs: Vec<BackendReference>,
    }
}
