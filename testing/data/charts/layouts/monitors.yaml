# A ServiceMonitor, a PodMonitor, and a Service with annotations.
apiVersion: v1
kind: Service
metadata: {name: db-metrics, labels: {app: db}}
spec:
  selector: {app: db}
  ports: [{name: http-metrics, port: 9187}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  replicas: 1
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      containers:
      - name: db
        image: db:1
        ports: [{name: http-metrics, containerPort: 9187}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  endpoints: [{port: http-metrics}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  replicas: 1
  selector: {matchLabels: {app: worker}}
  template:
    metadata: {labels: {app: worker}}
    spec:
      containers:
      - name: worker
        image: worker:1
        ports: [{name: metrics, containerPort: 9100}]
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: worker}
spec:
  selector: {matchLabels: {app: worker}}
  podMetricsEndpoints: [{port: metrics}]
---
apiVersion: v1
kind: Service
metadata: {name: api, annotations: {prometheus.io/scrape: "true"}}
spec:
  selector: {app: api}
  ports: [{name: http, port: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  replicas: 1
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      containers:
      - name: api
        image: api:1
        ports: [{name: http, containerPort: 8080}]
