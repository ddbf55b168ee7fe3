# The servers advertise their IPs, and the headless Service has their ports.
apiVersion: v1
kind: Service
metadata: {name: consul}
spec:
  clusterIP: None
  selector: {app: consul}
  ports: [{name: http, port: 8500}, {name: serflan-tcp, port: 8301}, {name: server, port: 8300}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: consul}
spec:
  replicas: 3
  serviceName: consul
  selector: {matchLabels: {app: consul}}
  template:
    metadata: {labels: {app: consul}}
    spec:
      containers:
      - name: consul
        image: consul:1
        ports: [{name: http, containerPort: 8500}, {name: serflan-tcp, containerPort: 8301}, {name: server, containerPort: 8300}]
        env:
        - {name: ADVERTISE_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        command: [sh, -ec, 'exec consul agent -advertise="${ADVERTISE_IP}" -retry-join=consul.data.svc:8301']
