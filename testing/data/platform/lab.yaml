# What the lab adds to the platform: a client outside the mesh, and a DNS server for the gateway that istiod deploys.
apiVersion: apps/v1
kind: Deployment
metadata: {name: visitor, namespace: mart-edge}
spec:
  selector: {matchLabels: {app: visitor}}
  template:
    metadata: {labels: {app: visitor}}
    spec: {containers: [{name: app}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: lab, namespace: mart-edge}
data:
  deployment: |
    spec:
      template:
        spec:
          terminationGracePeriodSeconds: 1
          dnsPolicy: None
          dnsConfig: {nameservers: [10.96.0.10], searches: [svc.cluster.local, cluster.local]}
