# etcd as the common charts lay it out: ports client and peer, and members that know each other by DNS name.
apiVersion: v1
kind: Service
metadata: {name: etcd-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: etcd}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: v1
kind: Service
metadata: {name: etcd}
spec:
  selector: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: etcd}
  ports: [{name: client, port: 2379}, {name: peer, port: 2380}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: etcd}
spec:
  replicas: 3
  serviceName: etcd-headless
  podManagementPolicy: Parallel
  selector: {matchLabels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: etcd}}
  template:
    metadata: {labels: {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: etcd}}
    spec:
      terminationGracePeriodSeconds: 3
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      volumes: [{name: data, emptyDir: {}}]
      containers:
      - name: etcd
        image: localhost/apps:1
        env:
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: NS, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        command:
        - bash
        - -c
        - |
          for m in etcd-0 etcd-1 etcd-2; do
            name=$m.etcd-headless.$NS.svc.cluster.local
            until ip=$(nslookup -type=a $name | awk '/^Name/ {getline; print $2}'); [ -n "$ip" ]; do sleep 1; done
            members+=,$m=http://$name:2380
            [ $m != $POD ] || self=$name
          done
          exec etcd --name $POD --data-dir /data/etcd --logger zap --initial-cluster ${members#,} --initial-cluster-state new \
            --listen-peer-urls http://0.0.0.0:2380 --initial-advertise-peer-urls http://$self:2380 \
            --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://$self:2379 \
            --heartbeat-interval 250 --election-timeout 2500
        ports: [{name: client, containerPort: 2379}, {name: peer, containerPort: 2380}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {httpGet: {path: /health, port: 2379}, periodSeconds: 5, timeoutSeconds: 5}
        livenessProbe: {tcpSocket: {port: 2379}, initialDelaySeconds: 60, periodSeconds: 10, timeoutSeconds: 5}
