"""The lab's cluster as the daemon reads it, and the configuration of its sidecars."""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from lab import Pod

Json = dict[str, Any]

NODE, NAMESPACE = "load-node", "shop"
NODE_IP, POD_NETWORK, SERVICE_IP = "10.249.255.1", "10.249.0", "10.248.0.10"
SERVICE_HOST = f"web.{NAMESPACE}.svc.cluster.local"
HTTP_PORT, TCP_PORT, HEALTH_PORT = 8080, 9000, 15021
APP_UID, PROXY_UID = 2000, 1337


def describe_cluster(pods: Sequence[Pod]) -> Json:
    """Returns the objects of a cluster with these pods."""
    def describe(api: str, kind: str, name: str, metadata: Json, **rest: object) -> Json:
        return {"apiVersion": api, "kind": kind, "metadata": {"name": name, **metadata}, **rest}

    items = [describe("v1", "Namespace", name, {}) for name in ("istio-system", NAMESPACE)]
    items.append(describe("v1", "Node", NODE, {}, spec={"podCIDRs": [f"{POD_NETWORK}.0/24"]}, status={"addresses": [{"type": "InternalIP", "address": NODE_IP}]}))
    for pod in pods:
        metadata: Json = {"namespace": NAMESPACE, "uid": pod.uid, "labels": {"app": pod.name}}
        containers: list[Json] = [{"name": "app", "image": "app:1"}]
        spec: Json = {"nodeName": NODE, "serviceAccountName": "default", "containers": containers}
        if pod.has_sidecar:
            metadata["labels"]["security.istio.io/tlsMode"] = "istio"
            metadata["annotations"] = {"sidecar.istio.io/status": '{"initContainers":["istio-init"],"containers":["istio-proxy"],"revision":"default"}'}
            containers.append({"name": "istio-proxy", "image": "istio/proxyv2:1.30.3", "securityContext": {"runAsUser": PROXY_UID}})
            arguments = f"istio-iptables -p 15001 -z 15006 -u {PROXY_UID} -m REDIRECT -i * -b * -d 15090,15021,15020".split()
            spec["initContainers"] = [{"name": "istio-init", "image": "istio/proxyv2:1.30.3", "args": arguments}]
        status = {"phase": "Running", "hostIP": NODE_IP, "podIP": pod.ip, "podIPs": [{"ip": pod.ip}], "conditions": [{"type": "Ready", "status": "True"}]}
        items.append(describe("v1", "Pod", pod.name, metadata, spec=spec, status=status))
        if pod.name == "web":
            ports = [{"name": "http", "port": HTTP_PORT}, {"name": "tcp", "port": TCP_PORT}]
            endpoint = {"addresses": [pod.ip], "conditions": {"ready": True}, "targetRef": {"kind": "Pod", "name": "web", "namespace": NAMESPACE}}
            items.append(describe("v1", "Service", "web", {"namespace": NAMESPACE},
                                  spec={"clusterIP": SERVICE_IP, "clusterIPs": [SERVICE_IP], "selector": {"app": "web"}, "ports": ports}))
            items.append(describe("discovery.k8s.io/v1", "EndpointSlice", "web-1", {"namespace": NAMESPACE, "labels": {"kubernetes.io/service-name": "web"}},
                                  addressType="IPv4", ports=ports, endpoints=[endpoint]))
    return {"apiVersion": "v1", "kind": "List", "items": items}


def describe_sidecar(web_ip: str, certificates: Path) -> Json:
    """Returns the configuration of a sidecar that calls and serves the Service `web` with mutual TLS.

    HTTP uses each upstream connection once. So every call has the same six sockets, whatever the calls before it were.
    """
    def extension(kind: str, **config: object) -> Json:
        return {"name": kind, "typed_config": {"@type": f"type.googleapis.com/envoy.extensions.{kind}", **config}}

    def address(ip: str, port: int) -> Json:
        return {"socket_address": {"address": ip, "port_value": port}}

    def tls(direction: str, alpn: list[str], **config: object) -> Json:
        certificate = {"filename": str(certificates / "cert.pem")}
        common = {"tls_params": {"tls_maximum_protocol_version": "TLSv1_3"}, "alpn_protocols": alpn, "validation_context": {"trusted_ca": certificate},
                  "tls_certificates": [{"certificate_chain": certificate, "private_key": {"filename": str(certificates / "key.pem")}}]}
        return extension(f"transport_sockets.tls.v3.{direction}TlsContext", common_tls_context=common, **config)

    def forward(port: int, cluster: str) -> list[Json]:
        if port == TCP_PORT:
            return [extension("filters.network.tcp_proxy.v3.TcpProxy", stat_prefix=cluster, cluster=cluster)]
        host = {"name": "web", "domains": ["*"], "routes": [{"match": {"prefix": "/"}, "route": {"cluster": cluster, "timeout": "0s"}}]}
        return [extension("filters.network.http_connection_manager.v3.HttpConnectionManager", stat_prefix=cluster,
                          route_config={"virtual_hosts": [host]}, http_filters=[extension("filters.http.router.v3.Router")])]

    def cluster(name: str, **config: object) -> Json:
        unlimited = dict.fromkeys(("max_connections", "max_pending_requests", "max_requests"), 2**32 - 1)
        return {"name": name, "connect_timeout": "40s", "max_requests_per_connection": 1, "circuit_breakers": {"thresholds": [unlimited]}, **config}

    alpn = {HTTP_PORT: ["istio-http/1.1", "istio", "http/1.1"], TCP_PORT: ["istio-peer-exchange", "istio"]}
    accept_singly = {"max_connections_to_accept_per_socket_event": 1}  # As Istio sets it.
    listeners = [
        {"name": "virtualOutbound", "address": address("0.0.0.0", 15001), "use_original_dst": True, "filter_chains": [{"filters": []}], **accept_singly},
        *({"name": f"outbound-{port}", "address": address(SERVICE_IP, port), "bind_to_port": False, "filter_chains": [{"filters": forward(port, f"web-{port}")}]}
          for port in alpn),
        {"name": "virtualInbound", "address": address("0.0.0.0", 15006), **accept_singly,
         "listener_filters": [extension("filters.listener.original_dst.v3.OriginalDst")],
         "filter_chains": [{"filter_chain_match": {"destination_port": port}, "filters": forward(port, "inbound"),
                            "transport_socket": tls("Downstream", [], require_client_certificate=True)} for port in alpn]},
    ]
    clusters = [
        cluster("inbound", type="ORIGINAL_DST", lb_policy="CLUSTER_PROVIDED", upstream_bind_config={"source_address": {"address": "127.0.0.6", "port_value": 0}}),
        *(cluster(f"web-{port}", type="STATIC", transport_socket=tls("Upstream", alpn[port], sni=f"outbound_.{port}_._.{SERVICE_HOST}"),
                  load_assignment={"cluster_name": f"web-{port}", "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address(web_ip, port)}}]}]})
          for port in alpn),
    ]
    return {"static_resources": {"listeners": listeners, "clusters": clusters}}
