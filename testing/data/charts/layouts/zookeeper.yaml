# The headless Service lacks the election port.
apiVersion: v1
kind: Service
metadata: {name: zk-headless}
spec:
  clusterIP: None
  selector: {app: zk}
  ports: [{name: tcp-client, port: 2181}, {name: tcp-follower, port: 2888}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: zk}
spec:
  replicas: 3
  serviceName: zk-headless
  selector: {matchLabels: {app: zk}}
  template:
    metadata: {labels: {app: zk}}
    spec:
      containers:
      - name: zk
        image: zk:1
        ports: [{name: client, containerPort: 2181}, {name: follower, containerPort: 2888}, {name: election, containerPort: 3888}]
        env:
        - {name: ZOO_SERVERS, value: "zk-0.zk-headless.data.svc.cluster.local:2888:3888::1 zk-1.zk-headless.data.svc.cluster.local:2888:3888::2"}
