# One KRaft broker, and two Kafka Connect workers that advertise their pod IPs, behind a ClusterIP Service.
apiVersion: v1
kind: ConfigMap
metadata: {name: kafka}
data:
  log4j.properties: |
    log4j.rootLogger=INFO, out
    log4j.appender.out=org.apache.log4j.ConsoleAppender
    log4j.appender.out.layout=org.apache.log4j.PatternLayout
    log4j.appender.out.layout.ConversionPattern=[%d] %p %m (%c{1})%n
  server.properties: |
    process.roles=broker,controller
    node.id=0
    controller.quorum.voters=0@kafka-0.kafka-headless.@NAMESPACE@.svc.cluster.local:9093
    listeners=CLIENT://:9092,CONTROLLER://:9093,INTERNAL://:9094
    advertised.listeners=CLIENT://kafka-0.kafka-headless.@NAMESPACE@.svc.cluster.local:9092,INTERNAL://kafka-0.kafka-headless.@NAMESPACE@.svc.cluster.local:9094
    listener.security.protocol.map=CLIENT:PLAINTEXT,CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT
    controller.listener.names=CONTROLLER
    inter.broker.listener.name=INTERNAL
    log.dirs=/data/kafka
    log.cleaner.dedupe.buffer.size=8388608
    offsets.topic.replication.factor=1
    offsets.topic.num.partitions=1
  connect.properties: |
    bootstrap.servers=kafka.@NAMESPACE@:9092
    group.id=connect
    key.converter=org.apache.kafka.connect.storage.StringConverter
    value.converter=org.apache.kafka.connect.storage.StringConverter
    config.storage.topic=connect-config
    offset.storage.topic=connect-offset
    status.storage.topic=connect-status
    config.storage.replication.factor=1
    offset.storage.replication.factor=1
    status.storage.replication.factor=1
    offset.storage.partitions=1
    status.storage.partitions=1
    plugin.discovery=service_load
    enable.metrics.push=false
    listeners=http://0.0.0.0:8083
---
apiVersion: v1
kind: Service
metadata: {name: kafka-headless}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: kafka}
  ports: [{name: tcp-client, port: 9092}, {name: tcp-controller, port: 9093}, {name: tcp-interbroker, port: 9094}]
---
apiVersion: v1
kind: Service
metadata: {name: kafka}
spec: {selector: {app: kafka}, ports: [{name: tcp-client, port: 9092}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: kafka}
spec:
  serviceName: kafka-headless
  selector: {matchLabels: {app: kafka}}
  template:
    metadata: {labels: {app: kafka}}
    spec:
      terminationGracePeriodSeconds: 3
      securityContext: {runAsUser: 1001, fsGroup: 1001}
      volumes: [{name: data, emptyDir: {}}, {name: config, configMap: {name: kafka}}]
      containers:
      - name: kafka
        image: localhost/apps:1
        command:
        - bash
        - -c
        - |
          run=(java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j.configuration=file:/config/log4j.properties -cp '/opt/kafka/*')
          "${run[@]}" kafka.tools.StorageTool format -g -t MkU3OEVBNTcwNTJENDM2Qk -c /config/server.properties
          exec "${run[@]}" kafka.Kafka /config/server.properties
        ports: [{name: client, containerPort: 9092}, {name: controller, containerPort: 9093}, {name: interbroker, containerPort: 9094}]
        volumeMounts: [{name: data, mountPath: /data}, {name: data, mountPath: /tmp}, {name: config, mountPath: /config}]
        readinessProbe: {tcpSocket: {port: client}, periodSeconds: 5, timeoutSeconds: 4}
---
apiVersion: v1
kind: Service
metadata: {name: connect}
spec: {selector: {app: connect}, ports: [{name: kafka-connect, port: 8083}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: connect}
spec:
  replicas: 2
  selector: {matchLabels: {app: connect}}
  template:
    metadata: {labels: {app: connect}}
    spec:
      terminationGracePeriodSeconds: 3
      securityContext: {runAsUser: 1001}
      volumes: [{name: tmp, emptyDir: {}}, {name: config, configMap: {name: kafka}}]
      containers:
      - name: connect
        image: localhost/apps:1
        env: [{name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}]
        command:
        - bash
        - -c
        - |
          { cat /config/connect.properties; echo rest.advertised.host.name=$POD_IP; } > /tmp/connect.properties
          exec java -Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Dlog4j.configuration=file:/config/log4j.properties -cp '/opt/kafka/*' \
            org.apache.kafka.connect.cli.ConnectDistributed /tmp/connect.properties
        ports: [{name: kafka-connect, containerPort: 8083}]
        volumeMounts: [{name: tmp, mountPath: /tmp}, {name: config, mountPath: /config}]
        readinessProbe: {httpGet: {path: /connectors, port: 8083}, periodSeconds: 5, timeoutSeconds: 4}
