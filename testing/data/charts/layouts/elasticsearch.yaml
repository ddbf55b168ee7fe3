# The nodes find each other through the headless Service, and speak their own protocol.
apiVersion: v1
kind: Service
metadata: {name: es}
spec:
  selector: {app: es}
  ports: [{name: http, port: 9200}, {name: transport, port: 9300}]
---
apiVersion: v1
kind: Service
metadata: {name: es-headless}
spec:
  clusterIP: None
  selector: {app: es}
  ports: [{name: http, port: 9200}, {name: transport, port: 9300}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: es}
spec:
  replicas: 3
  serviceName: es-headless
  selector: {matchLabels: {app: es}}
  template:
    metadata: {labels: {app: es}}
    spec:
      containers:
      - name: es
        image: es:1
        ports: [{name: http, containerPort: 9200}, {name: transport, containerPort: 9300}]
        env:
        - {name: discovery.seed_hosts, value: "es-headless"}
        - {name: network.host, value: "0.0.0.0"}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: kibana}
spec:
  replicas: 1
  selector: {matchLabels: {app: kibana}}
  template:
    metadata: {labels: {app: kibana}}
    spec:
      containers:
      - name: kibana
        image: kibana:1
        ports: [{name: http, containerPort: 5601}]
        env:
        - {name: ELASTICSEARCH_HOSTS, value: "http://es:9200"}
