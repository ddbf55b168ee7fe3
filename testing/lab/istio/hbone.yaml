# Adapts the HBONE listeners of waypoints and sidecars to the standard Envoy. It lacks the filters that collect labels for
# metrics, and Istio's name for a string in the filter state. Routes and policies stay as they are.
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: hbone-of-waypoints, namespace: istio-system}
spec:
  targetRefs: [{group: gateway.networking.k8s.io, kind: GatewayClass, name: istio-waypoint}]
  configPatches:
  - applyTo: HTTP_FILTER
    match: {listener: {filterChain: {filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: waypoint_upstream_peer_metadata}}}}}
    patch: {operation: REMOVE}
  - applyTo: HTTP_FILTER
    match: {listener: {name: connect_terminate, filterChain: {filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: waypoint_downstream_peer_metadata}}}}}
    patch: {operation: REMOVE}
  - applyTo: HTTP_FILTER
    match: {listener: {name: connect_terminate, filterChain: {filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: connect_authority}}}}}
    patch:
      operation: REPLACE
      value:
        name: connect_authority
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
          on_request_headers:
          - {object_key: envoy.filters.listener.original_dst.local_ip, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%REQ(:AUTHORITY)%"}}}
          - {object_key: envoy.filters.listener.original_dst.remote_ip, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%DOWNSTREAM_REMOTE_ADDRESS%"}}}
          - {object_key: io.istio.connect_authority, factory_key: envoy.hashable_string, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%REQ(:AUTHORITY)%"}}}
          - {object_key: io.istio.peer_principal, factory_key: envoy.hashable_string, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%DOWNSTREAM_PEER_URI_SAN%"}}}
          - {object_key: io.istio.local_principal, factory_key: envoy.hashable_string, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%DOWNSTREAM_LOCAL_URI_SAN%"}}}
---
apiVersion: networking.istio.io/v1alpha3
kind: EnvoyFilter
metadata: {name: hbone-of-sidecars, namespace: istio-system}
spec:
  configPatches:
  - applyTo: HTTP_FILTER
    match: {listener: {name: connect_terminate, filterChain: {filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: waypoint_downstream_peer_metadata}}}}}
    patch: {operation: REMOVE}
  - applyTo: HTTP_FILTER
    match: {listener: {name: connect_terminate, filterChain: {filter: {name: envoy.filters.network.http_connection_manager, subFilter: {name: connect_authority}}}}}
    patch:
      operation: REPLACE
      value:
        name: connect_authority
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.http.set_filter_state.v3.Config
          on_request_headers:
          - {object_key: envoy.filters.listener.original_dst.local_ip, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%REQ(:AUTHORITY)%"}}}
          - {object_key: envoy.filters.listener.original_dst.remote_ip, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%DOWNSTREAM_REMOTE_ADDRESS%"}}}
          - {object_key: io.istio.connect_authority, factory_key: envoy.hashable_string, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%REQ(:AUTHORITY)%"}}}
          - {object_key: io.istio.peer_principal, factory_key: envoy.hashable_string, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%DOWNSTREAM_PEER_URI_SAN%"}}}
          - {object_key: io.istio.local_principal, factory_key: envoy.hashable_string, shared_with_upstream: ONCE, format_string: {text_format_source: {inline_string: "%DOWNSTREAM_LOCAL_URI_SAN%"}}}
