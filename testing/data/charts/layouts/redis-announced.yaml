# Redis Cluster with a headless Service, and with announced addresses.
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  clusterIP: None
  selector: {app: redis}
  ports: [{name: tcp-redis, port: 6379}, {name: tcp-bus, port: 16379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  replicas: 6
  serviceName: redis
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      containers:
      - name: redis
        image: redis:1
        ports: [{name: redis, containerPort: 6379}, {name: bus, containerPort: 16379}]
        env:
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        args: [--cluster-enabled, "yes", --cluster-announce-ip, $(POD_IP)]
