# The replicas announce no address.
apiVersion: v1
kind: ConfigMap
metadata: {name: redis}
data:
  start.sh: |
    [ "$HOSTNAME" = redis-0 ] || echo "replicaof redis-0.redis 6379" >> /data/redis.conf
    echo "sentinel monitor main redis-0.redis 6379 2" > /data/sentinel.conf
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  clusterIP: None
  selector: {app: redis}
  ports: [{name: tcp-redis, port: 6379}, {name: tcp-sentinel, port: 26379}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: redis}
spec:
  replicas: 3
  serviceName: redis
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      volumes: [{name: config, configMap: {name: redis}}]
      containers:
      - name: redis
        image: redis:1
        ports: [{name: redis, containerPort: 6379}, {name: sentinel, containerPort: 26379}]
        volumeMounts: [{name: config, mountPath: /config}]
        command: [sh, /config/start.sh]
