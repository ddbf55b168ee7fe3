# The custom installation, on top of istio.yaml: Istio's default profile with its ingress gateway, which is not injected.
apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
spec:
  profile: default
  namespace: mesh-control
  revision: 1-32
  values:
    global:
      istioNamespace: mesh-control
      proxy: {clusterDomain: corp.example}
  components:
    ingressGateways:
    - name: istio-ingressgateway
      enabled: true
      k8s:
        resources: {requests: {cpu: 5m, memory: 40Mi}}
        overlays:  # The kubelets of the lab configure no DNS server for pods.
        - kind: Deployment
          name: istio-ingressgateway
          patches:
          - {path: spec.template.spec.dnsPolicy, value: None}
          - path: spec.template.spec.dnsConfig
            value: {nameservers: [10.96.0.10], searches: [svc.corp.example, corp.example]}
