# Every port of the peers is in the headless Service.
apiVersion: v1
kind: Service
metadata: {name: rabbitmq-headless}
spec:
  clusterIP: None
  selector: {app: rabbitmq}
  ports: [{name: epmd, port: 4369}, {name: amqp, port: 5672}, {name: dist, port: 25672}, {name: http-stats, port: 15672}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: rabbitmq}
spec:
  replicas: 3
  serviceName: rabbitmq-headless
  selector: {matchLabels: {app: rabbitmq}}
  template:
    metadata: {labels: {app: rabbitmq}}
    spec:
      containers:
      - name: rabbitmq
        image: rabbitmq:1
        ports: [{name: amqp, containerPort: 5672}, {name: dist, containerPort: 25672}, {name: stats, containerPort: 15672}, {name: epmd, containerPort: 4369}]
        env:
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: NS, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: RABBITMQ_NODE_NAME, value: "rabbit@$(POD_NAME).rabbitmq-headless.$(NS).svc.cluster.local"}
