# Redis Cluster as most tutorials lay it out: one ClusterIP Service, and no cluster-announce-ip.
apiVersion: v1
kind: Service
metadata: {name: redis-cluster}
spec:
  selector: {app: redis-cluster}
  ports: [{name: client, port: 6379}, {name: gossip, port: 16379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis-cluster}
spec:
  replicas: 3
  serviceName: redis-cluster
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: redis-cluster}}
  template:
    metadata: {labels: {app: redis-cluster}}
    spec:
      terminationGracePeriodSeconds: 3
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      volumes: [{name: data, emptyDir: {}}]
      containers:
      - name: redis
        image: localhost/apps:1
        env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        command: [redis-server, --dir, /data, --protected-mode, "no", --cluster-enabled, "yes", --cluster-node-timeout, "15000"]
        ports: [{name: client, containerPort: 6379}, {name: gossip, containerPort: 16379}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {exec: {command: [sh, -c, "redis-cli ping"]}, periodSeconds: 5, timeoutSeconds: 5}
        livenessProbe: {tcpSocket: {port: 6379}, initialDelaySeconds: 20, periodSeconds: 10, timeoutSeconds: 5}
