# istioctl install -f istio.yaml -f ambient.yaml
apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
spec:
  profile: ambient
  values:
    global:
      variant: ""
      waypoint: {resources: {requests: {cpu: 5m, memory: 40Mi}}}
    pilot:
      # The listeners for other networks need Istio's own build of Envoy.
      env: {AMBIENT_ENABLE_MULTI_NETWORK_WAYPOINT: "false"}
    cni:
      cniConfDir: /opt/cni/net.d  # The lab's nodes share /etc with the machine.
      resources: {requests: {cpu: 5m, memory: 40Mi}}
      affinity:  # A label takes the agent off one node.
        nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: without-istio-cni, operator: DoesNotExist}]}]}}
    ztunnel:
      variant: ""
      resources: {requests: {cpu: 5m, memory: 40Mi}}
      affinity:  # A label takes the agent off one node.
        nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: without-ztunnel, operator: DoesNotExist}]}]}}
