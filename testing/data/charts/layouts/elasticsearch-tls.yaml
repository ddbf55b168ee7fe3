# The port is named http, but serves TLS.
apiVersion: v1
kind: Service
metadata: {name: es}
spec:
  selector: {app: es}
  ports: [{name: http, port: 9200}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: es}
spec:
  replicas: 1
  serviceName: es
  selector: {matchLabels: {app: es}}
  template:
    metadata: {labels: {app: es}}
    spec:
      containers:
      - name: es
        image: es:1
        ports: [{name: http, containerPort: 9200}]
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
        - {name: ELASTICSEARCH_HOSTS, value: "https://es:9200"}
