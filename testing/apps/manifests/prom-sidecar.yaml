# Prometheus with an ordinary sidecar scrapes meshed pods by IP.
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: prometheus}
rules: [{apiGroups: [""], resources: [pods, services, endpoints], verbs: [get, list, watch]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: prometheus}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: prometheus}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: "@NAMESPACE@"}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus}
data:
  prometheus.yml: |
    global: {scrape_interval: 5s, scrape_timeout: 4s}
    scrape_configs:
    - job_name: pods   # what a PodMonitor makes
      kubernetes_sd_configs: [{role: pod, namespaces: {names: ["@NAMESPACE@"]}}]
      relabel_configs:
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: metrics|client|http-envoy-prom, action: keep}
      - {source_labels: [__meta_kubernetes_pod_phase], regex: Running, action: keep}
      - {source_labels: [__meta_kubernetes_pod_container_port_name], regex: http-envoy-prom, target_label: __metrics_path__, replacement: /stats/prometheus}
      - {source_labels: [__meta_kubernetes_pod_name], target_label: pod}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: prometheus}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata: {labels: {app: prometheus, sidecar.istio.io/inject: "true"}}
    spec:
      terminationGracePeriodSeconds: 3
      serviceAccountName: prometheus
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      volumes: [{name: data, emptyDir: {}}, {name: config, configMap: {name: prometheus}}]
      containers:
      - name: prometheus
        image: localhost/apps:1
        command: [prometheus, --config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/data]
        ports: [{name: web, containerPort: 9090}]
        volumeMounts: [{name: data, mountPath: /data}, {name: config, mountPath: /etc/prometheus}]
        readinessProbe: {httpGet: {path: /-/ready, port: web}, periodSeconds: 5, timeoutSeconds: 4}
---
# First target: Redis with its exporter, and a ClusterIP Service for the metrics.
apiVersion: v1
kind: Service
metadata: {name: redis-metrics}
spec: {selector: {app.kubernetes.io/name: redis}, ports: [{name: http-metrics, port: 9121, targetPort: metrics}]}
---
apiVersion: v1
kind: Service
metadata: {name: redis-headless}
spec: {clusterIP: None, selector: {app.kubernetes.io/name: redis}, ports: [{name: tcp-redis, port: 6379, targetPort: redis}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  replicas: 2
  serviceName: redis-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {app.kubernetes.io/name: redis}}
  template:
    metadata: {labels: {app.kubernetes.io/name: redis}}
    spec:
      terminationGracePeriodSeconds: 3
      securityContext: {runAsUser: 1001}
      containers:
      - name: redis
        image: localhost/apps:1
        command: [redis-server, --dir, /dev/shm, --protected-mode, "no"]
        ports: [{name: redis, containerPort: 6379}]
      - name: metrics
        image: localhost/apps:1
        command: [prometheus-redis-exporter]
        ports: [{name: metrics, containerPort: 9121}]
        readinessProbe: {httpGet: {path: /, port: metrics}, periodSeconds: 5, timeoutSeconds: 4}
---
# Second target: etcd, which serves its metrics on the port of its API.
apiVersion: v1
kind: Service
metadata: {name: etcd}
spec: {selector: {app.kubernetes.io/name: etcd}, ports: [{name: client, port: 2379}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: etcd}
spec:
  selector: {matchLabels: {app.kubernetes.io/name: etcd}}
  template:
    metadata: {labels: {app.kubernetes.io/name: etcd}}
    spec:
      terminationGracePeriodSeconds: 3
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      volumes: [{name: data, emptyDir: {}}]
      containers:
      - name: etcd
        image: localhost/apps:1
        command: [etcd, --data-dir, /data/etcd, --listen-client-urls, "http://0.0.0.0:2379", --advertise-client-urls, "http://etcd.@NAMESPACE@:2379"]
        ports: [{name: client, containerPort: 2379}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 5, timeoutSeconds: 4}
