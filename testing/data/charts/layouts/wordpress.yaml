# An application with a database, behind a load balancer.
apiVersion: v1
kind: Service
metadata: {name: mariadb}
spec:
  selector: {app: mariadb}
  ports: [{name: mysql, port: 3306}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: mariadb}
spec:
  replicas: 1
  serviceName: mariadb
  selector: {matchLabels: {app: mariadb}}
  template:
    metadata: {labels: {app: mariadb}}
    spec:
      containers:
      - name: mariadb
        image: mariadb:1
        ports: [{name: mysql, containerPort: 3306}]
---
apiVersion: v1
kind: Service
metadata: {name: wordpress}
spec:
  type: LoadBalancer
  selector: {app: wordpress}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: wordpress}
spec:
  replicas: 2
  selector: {matchLabels: {app: wordpress}}
  template:
    metadata: {labels: {app: wordpress}}
    spec:
      containers:
      - name: wordpress
        image: wordpress:1
        ports: [{name: http, containerPort: 8080}]
        env:
        - {name: MARIADB_HOST, value: "mariadb"}
        - {name: MARIADB_PORT_NUMBER, value: "3306"}
