# The waypoint that the step `waypoint` creates.
apiVersion: v1
kind: List
items:
- apiVersion: v1
  kind: ConfigMap
  metadata: {name: waypoint}
  data:
    deployment: "spec: {template: {spec: {nodeSelector: {kubernetes.io/hostname: @NODE@}}}}"
- apiVersion: gateway.networking.k8s.io/v1
  kind: Gateway
  metadata: {name: waypoint}
  spec:
    gatewayClassName: istio-waypoint
    infrastructure: {parametersRef: {group: "", kind: ConfigMap, name: waypoint}}
    listeners: [{name: mesh, port: 15008, protocol: HBONE}]
