# The headless Service lacks the port between the nodes.
apiVersion: v1
kind: Service
metadata: {name: cassandra}
spec:
  clusterIP: None
  selector: {app: cassandra}
  ports: [{name: cql, port: 9042}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: cassandra}
spec:
  replicas: 3
  serviceName: cassandra
  selector: {matchLabels: {app: cassandra}}
  template:
    metadata: {labels: {app: cassandra}}
    spec:
      containers:
      - name: cassandra
        image: cassandra:1
        ports: [{name: intra, containerPort: 7000}, {name: jmx, containerPort: 7199}, {name: cql, containerPort: 9042}]
        env:
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: CASSANDRA_SEEDS, value: "cassandra-0.cassandra.data.svc.cluster.local"}
