# The gossip port is named as HTTP.
apiVersion: v1
kind: ConfigMap
metadata: {name: loki}
data:
  config.yaml: |
    memberlist:
      join_members:
      - loki-memberlist
    server:
      http_listen_port: 3100
---
apiVersion: v1
kind: Service
metadata: {name: loki-memberlist}
spec:
  clusterIP: None
  selector: {app: loki}
  ports: [{name: http, port: 7946}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: loki}
spec:
  replicas: 3
  serviceName: loki-memberlist
  selector: {matchLabels: {app: loki}}
  template:
    metadata: {labels: {app: loki}}
    spec:
      volumes: [{name: config, configMap: {name: loki}}]
      containers:
      - name: loki
        image: loki:1
        ports: [{name: http-metrics, containerPort: 3100}, {name: http-memberlist, containerPort: 7946}]
        volumeMounts: [{name: config, mountPath: /config}]
        env:
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        args: [-config.file=/config/config.yaml, -memberlist.advertise-addr=$(POD_IP), -memberlist.advertise-port=7946]
