# Source: queue/templates/broker.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: broker, namespace: queue}
spec:
  replicas: 3
  serviceName: broker
  selector: {matchLabels: {app: broker}}
  template:
    metadata:
      labels: {app: broker}
      annotations: {sidecar.istio.io/rewriteAppHTTPProbers: "false"}
    spec:
      containers:
      - name: broker
        image: broker:1
        args: ["--advertise-peer=$(POD_IP):7000"]
        env:
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: ADMIN_URL, value: "http://admin.queue:81"}
        ports: [{name: peer, containerPort: 7000}, {name: http, containerPort: 8080}]
        readinessProbe: {httpGet: {path: /ready, port: 8080}}
---
# Source: queue/templates/service.yaml
apiVersion: v1
kind: Service
metadata: {name: broker, namespace: queue}
spec:
  clusterIP: None
  selector: {app: broker}
  ports: [{name: http, port: 8080}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: admin, namespace: queue}
spec:
  selector: {matchLabels: {app: admin}}
  template:
    metadata: {labels: {app: admin}}
    spec:
      containers: [{name: admin, image: admin:1, ports: [{containerPort: 8080}, {containerPort: 8443}, {name: metrics, containerPort: 9090}]}]
---
apiVersion: v1
kind: Service
metadata: {name: admin, namespace: queue}
spec:
  type: LoadBalancer
  selector: {app: admin}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: https, port: 443, targetPort: 8443}]
---
apiVersion: v1
kind: Service
metadata: {name: mail, namespace: queue}
spec:
  selector: {app: mail}
  ports: [{name: tcp, port: 25}]
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: admin, namespace: queue}
spec:
  selector: {matchLabels: {app: admin}}
  podMetricsEndpoints: [{port: metrics}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: admin}
webhooks:
- name: admin.queue.example
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig: {service: {namespace: queue, name: admin, port: 443}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: admin, namespace: queue}
spec: {host: admin, trafficPolicies: {}}
