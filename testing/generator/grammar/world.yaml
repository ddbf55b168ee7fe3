# The objects that stay the same in all cases. They are created in this order, after the rule `partner`.

partner:
- {$each: [gen-edge, gen-egress, gen-out], $as: name, $do: {apiVersion: v1, kind: Namespace, metadata: {name: $name}}}
- $each: [shop, pay]
  $as: team
  $do: {apiVersion: v1, kind: Namespace, metadata: {name: "gen-${team}", labels: {istio-injection: enabled, team: $team}}}
# The outside host. No Service selects it, and the proxies find its address in their /etc/hosts.
- $let: [{name: partner}, {namespace: gen-out}, {labels: {app: partner}}, {listen: ["80", "443"]}, {aliases: null}]
  $in: $application

world:
- $let:
  - aliases: [{ip: "@pod:gen-out/partner@", hostnames: [api.partner.example, files.partner.example]}]
  - listen: ["8080", "7070", "8443", "9000"]
  $in:
  - $each:
    - {name: web-v1, namespace: gen-shop, labels: {app: web, version: v1}}
    - {name: web-v2, namespace: gen-shop, labels: {app: web, version: v2}}
    - {name: cart, namespace: gen-shop, labels: {app: cart}}
    - {name: api, namespace: gen-pay, labels: {app: api, version: v1}}
    - {name: legacy, namespace: gen-out, labels: {app: legacy, version: v1}}
    - {name: visitor, namespace: gen-out, labels: {app: visitor}}
    $as: pod
    $do: {$let: [{name: $pod.name}, {namespace: $pod.namespace}, {labels: $pod.labels}], $in: $application}
  - {$let: [{name: ingress}, {namespace: gen-edge}], $in: $gateway-pod}
  - {$let: [{name: egress}, {namespace: gen-egress}], $in: $gateway-pod}
- $each:
  - name: web
    namespace: gen-shop
    ports:
    - {name: http, port: 80, targetPort: 8080}
    - {name: grpc, port: 7070}
    - {name: tls, port: 443, targetPort: 8443}
    - {name: tcp, port: 9000}
  - {name: idle, namespace: gen-shop, ports: [{name: http, port: 80, targetPort: 8080}]}
  - {name: api, namespace: gen-pay, ports: [{name: http, port: 8080}]}
  - name: legacy
    namespace: gen-out
    ports:
    - {name: http, port: 80, targetPort: 8080}
    - {name: grpc, port: 7070}
    - {name: tls, port: 443, targetPort: 8443}
    - {name: tcp, port: 9000}
  - name: ingress
    namespace: gen-edge
    type: LoadBalancer
    status: {loadBalancer: {ingress: [{ip: 203.0.113.80}]}}
    ports:
    - {name: http2, port: 80, targetPort: 8080, nodePort: 30980}
    - {name: https, port: 443, targetPort: 8443, nodePort: 30943}
    - {name: http-other, port: 8081}
    - {name: tls, port: 9443}
    - {name: tcp, port: 9000}
  - name: egress
    namespace: gen-egress
    ports: [{name: http2, port: 80, targetPort: 8080}, {name: https, port: 443, targetPort: 8443}]
  $as: service
  $do:
    apiVersion: v1
    kind: Service
    metadata: {name: $service.name, namespace: $service.namespace}
    spec: {type: $service.type, selector: {app: $service.name}, ports: $service.ports}
    status: $service.status
- $each: [{name: site-cert, namespace: gen-edge}, {name: other-cert, namespace: gen-edge}, {name: shop-cert, namespace: gen-shop}]
  $as: metadata
  $do:
    apiVersion: v1
    kind: Secret
    metadata: $metadata
    type: kubernetes.io/tls
    stringData: {tls.crt: "@certificate@", ca.crt: "@certificate@", tls.key: "@key@"}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: backend-ca, namespace: gen-out}, data: {ca.crt: "@certificate@"}}
- $deployed-gateway

deployed-gateway:
# istiod deploys the pod of the Gateway `public` with this patch.
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: public, namespace: gen-edge}
  data:
    deployment: |
      spec:
        template:
          metadata:
            annotations: {proxy.istio.io/config: '${proxy-config}'}
          spec:
            dnsPolicy: None
            dnsConfig: {nameservers: [10.96.0.10], searches: [svc.cluster.local, cluster.local]}
- $idle-gateway
# The lab has no controller for load balancers. This entry only sets the status of the Service that istiod creates.
- apiVersion: v1
  kind: Service
  metadata: {name: public-istio, namespace: gen-edge}
  status: {loadBalancer: {ingress: [{ip: 203.0.113.81}]}}

# Cases add listeners to this Gateway. It is never deleted, so its pod stays.
idle-gateway:
  apiVersion: gateway.networking.k8s.io/v1
  kind: Gateway
  metadata: {name: public, namespace: gen-edge}
  spec:
    gatewayClassName: istio
    infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: public}}
    listeners: [{name: idle, port: 7080, protocol: HTTP}]

# A proxy has the cluster of this host once it has got the push that follows the objects of a case.
marker:
  apiVersion: networking.istio.io/v1
  kind: ServiceEntry
  metadata: {name: marker, namespace: gen-out}
  spec:
    hosts: ["${number}.marker.example"]
    exportTo: [gen-edge, gen-egress, gen-shop, gen-pay]
    resolution: STATIC
    ports: [{name: http, number: 7999, protocol: HTTP}]

# Connections from an earlier case end after a second. The runner reads the statistics.
proxy-config: '{"drainDuration": "1s", "concurrency": 1, "proxyStatsMatcher": {"inclusionPrefixes": ["filesystem", "http.admin.downstream_rq_total", "http.admin.downstream_rq_active"], "inclusionSuffixes": ["config_reload", "update_rejected"]}}'

application:
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: $labels.app, namespace: $namespace}}
- apiVersion: v1
  kind: Pod
  metadata: {name: $name, namespace: $namespace, labels: $labels, annotations: {proxy.istio.io/config: $proxy-config}}
  spec:
    serviceAccountName: $labels.app
    hostAliases: $aliases
    terminationGracePeriodSeconds: 1
    dnsPolicy: None
    dnsConfig: {nameservers: [10.96.0.10], searches: [svc.cluster.local, cluster.local]}
    securityContext: {sysctls: [{name: net.ipv4.ip_unprivileged_port_start, value: "0"}]}
    volumes: [{name: programs, hostPath: {path: "@programs@"}}]
    containers:
    - name: app
      image: localhost/app:1
      command: [/programs/app, serve, $listen]
      env: [{name: POD, value: "${namespace}/${name}"}]
      volumeMounts: [{name: programs, mountPath: /programs, readOnly: true}]

gateway-pod:
- {apiVersion: v1, kind: ServiceAccount, metadata: {name: $name, namespace: $namespace}}
- apiVersion: rbac.authorization.k8s.io/v1
  kind: Role
  metadata: {name: $name, namespace: $namespace}
  rules: [{apiGroups: [""], resources: [secrets], verbs: [get, list, watch]}]
- apiVersion: rbac.authorization.k8s.io/v1
  kind: RoleBinding
  metadata: {name: $name, namespace: $namespace}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: $name}
  subjects: [{kind: ServiceAccount, name: $name, namespace: $namespace}]
- apiVersion: v1
  kind: Pod
  metadata:
    name: $name
    namespace: $namespace
    annotations: {inject.istio.io/templates: "gateway,dns", proxy.istio.io/config: $proxy-config}
    labels: {app: $name, istio: "gen-${name}", sidecar.istio.io/inject: "true"}
  spec:
    serviceAccountName: $name
    hostAliases: $aliases
    terminationGracePeriodSeconds: 1
    containers: [{name: istio-proxy, image: auto, imagePullPolicy: IfNotPresent}]
