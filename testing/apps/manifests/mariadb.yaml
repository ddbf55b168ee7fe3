# MariaDB, which speaks first, behind a Service port whose name declares no protocol. A client also calls its pod IP.
apiVersion: v1
kind: Service
metadata: {name: mariadb}
spec: {selector: {app: mariadb}, ports: [{name: db, port: 3307, targetPort: 3306}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: mariadb}
spec:
  selector: {matchLabels: {app: mariadb}}
  template:
    metadata: {labels: {app: mariadb}}
    spec:
      terminationGracePeriodSeconds: 3
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      volumes: [{name: data, emptyDir: {}}]
      containers:
      - name: mariadb
        image: localhost/apps:1
        # A stored query needs the system tables, but `select 1` does not.
        command: [mariadbd, --no-defaults, --datadir=/data, --socket=/data/socket, --tmpdir=/data, --skip-grant-tables,
          --skip-name-resolve, --skip-innodb, --default-storage-engine=Aria]
        ports: [{name: db, containerPort: 3306}]
        volumeMounts: [{name: data, mountPath: /data}]
        readinessProbe: {exec: {command: [mariadb, --no-defaults, --socket=/data/socket, -e, select 1]}, periodSeconds: 5, timeoutSeconds: 5}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: client}
spec:
  selector: {matchLabels: {app: client}}
  template:
    metadata: {labels: {app: client}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: client, image: "localhost/apps:1", command: [sleep, "86400"]}
