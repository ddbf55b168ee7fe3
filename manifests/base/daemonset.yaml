apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: mesh-tracer
  namespace: mesh-tracer
  labels:
    app.kubernetes.io/name: mesh-tracer
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: mesh-tracer
  updateStrategy:
    # A node is not traced while its daemon is replaced. So only about a tenth of the daemons are replaced at once.
    rollingUpdate:
      maxUnavailable: 10%
  template:
    metadata:
      labels:
        app.kubernetes.io/name: mesh-tracer
        sidecar.istio.io/inject: "false"
        istio.io/dataplane-mode: none
      annotations:
        kubectl.kubernetes.io/default-container: mesh-tracer
    spec:
      serviceAccountName: mesh-tracer
      # The daemon needs neither hostNetwork nor hostPID, because the probes see all network namespaces. But without
      # hostPID, the daemon cannot list the sockets that were open before its start. It finds each of them at the
      # socket's next event.
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 10
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        # Fargate and virtual nodes run no DaemonSets. A pod for such a node would stay Pending, and block each rollout.
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
              - {key: type, operator: NotIn, values: [virtual-kubelet]}
      tolerations:
      - operator: Exists
      securityContext:
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: mesh-tracer
        image: mesh-tracer
        args:
        - run
        - --kube
        - --listen=$(POD_IP):9464
        - --socket=/run/mesh-tracer/flows.sock
        - --journal=/var/log/mesh-tracer/flows.jsonl
        - --journal-size=256MiB
        - --journal-fold=5m
        - --inventory=/var/log/mesh-tracer/connections.zst
        - --conntrack-stats=/host/net-stat/nf_conntrack
        - --cgroup=/host/cgroup
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: POD_IP
          valueFrom:
            fieldRef:
              fieldPath: status.podIP
        ports:
        - name: metrics
          containerPort: 9464
        startupProbe:
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 1
          failureThreshold: 60
        livenessProbe:
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 10
          failureThreshold: 3
        readinessProbe:
          httpGet:
            path: /readyz
            port: metrics
          periodSeconds: 5
        # See docs/performance.md. With less CPU than its load needs, the daemon only counts the connections of busy pods.
        # An idle daemon is charged about 32 MiB, and more at its start. Most of that is eBPF maps, which grow with the
        # limit below. The facts of a cluster with 100,000 pods add less than 30 MB.
        resources:
          requests:
            cpu: 50m
            memory: 128Mi
          limits:
            memory: 512Mi
        securityContext:
          # Only a process with user ID 0 gets the capabilities that are added below. The daemon has no other
          # capabilities.
          runAsUser: 0
          runAsGroup: 0
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
            add:
            # Load the probes, and attach them to tracepoints.
            - BPF
            - PERFMON
            # Attach the probes that read the first bytes of connections and notice full accept queues. All other probes
            # work without this capability.
            - NET_ADMIN
        volumeMounts:
        - name: cgroup
          mountPath: /host/cgroup
          readOnly: true
        - name: net-stat
          mountPath: /host/net-stat
          readOnly: true
        - name: run
          mountPath: /run/mesh-tracer
        - name: journal
          mountPath: /var/log/mesh-tracer
      volumes:
      # The host's cgroup2. Probes that are attached to its root see the first bytes of all pods, and its directories
      # identify the pods.
      - name: cgroup
        hostPath:
          path: /sys/fs/cgroup
          type: Directory
      # Counters of the node's network namespace, without addresses. They show whether the conntrack table is full.
      - name: net-stat
        hostPath:
          path: /proc/1/net/stat
          type: Directory
      - name: run
        emptyDir:
          medium: Memory
          sizeLimit: 1Mi
      # The journal and the inventory of connections remain when the pod is replaced, so the new daemon knows recent
      # flows. `--journal-size` limits the journal, and the failure journal takes up to a quarter of that size in addition.
      # The inventory takes up to 5 MB.
      - name: journal
        hostPath:
          path: /var/log/mesh-tracer
          type: DirectoryOrCreate
