# A Prometheus without the operator, and without rights. Its configuration is in the ConfigMap `prometheus`.
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus, namespace: monitoring}
---
apiVersion: v1
kind: Pod
metadata:
  name: prometheus
  namespace: monitoring
  labels: {app: prometheus, sidecar.istio.io/inject: "false"}
spec:
  nodeName: node1
  serviceAccountName: prometheus
  containers:
  - name: prometheus
    image: localhost/prometheus:1
    args: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/tmp/data]
    startupProbe: {httpGet: {path: /-/ready, port: 9090}, periodSeconds: 1, timeoutSeconds: 10, failureThreshold: 300}
    volumeMounts: [{name: config, mountPath: /etc/prometheus}]
  volumes: [{name: config, configMap: {name: prometheus}}]
