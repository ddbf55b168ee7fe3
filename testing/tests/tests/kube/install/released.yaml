# The objects of manifests/base in version 0.1.0, without their comments. Tests upgrade from them.
---
apiVersion: v1
kind: Namespace
metadata:
  name: mesh-tracer
  labels:
    pod-security.kubernetes.io/enforce: privileged
    istio-injection: disabled
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: mesh-tracer
  namespace: mesh-tracer
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: mesh-tracer
rules:
- {apiGroups: [""], resources: [namespaces, nodes, services, pods], verbs: [list, watch]}
- {apiGroups: ["discovery.k8s.io"], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: ["extensions.istio.io"], resources: [wasmplugins], verbs: [list, watch]}
- {apiGroups: ["gateway.networking.k8s.io"], resources: [httproutes, grpcroutes, tcproutes, tlsroutes], verbs: [list, watch]}
- {apiGroups: ["networking.istio.io"], resources: [destinationrules, serviceentries, workloadentries, sidecars, virtualservices, envoyfilters], verbs: [list, watch]}
- {apiGroups: ["security.istio.io"], resources: [peerauthentications, requestauthentications, authorizationpolicies], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: mesh-tracer
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: mesh-tracer
subjects:
- kind: ServiceAccount
  name: mesh-tracer
  namespace: mesh-tracer
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: mesh-tracer
  namespace: istio-system
rules:
- {apiGroups: [""], resources: [configmaps], resourceNames: [istio], verbs: [list, watch]}
- {apiGroups: ["apps"], resources: [deployments], resourceNames: [istiod], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: mesh-tracer
  namespace: istio-system
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: mesh-tracer
subjects:
- kind: ServiceAccount
  name: mesh-tracer
  namespace: mesh-tracer
---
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
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 10
      nodeSelector:
        kubernetes.io/os: linux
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
        - --inventory=/var/log/mesh-tracer/connections.zst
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
        resources:
          requests:
            cpu: 50m
            memory: 128Mi
          limits:
            memory: 512Mi
        securityContext:
          runAsUser: 0
          runAsGroup: 0
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities:
            drop: [ALL]
            add:
            - BPF
            - PERFMON
            - NET_ADMIN
        volumeMounts:
        - name: cgroup
          mountPath: /host/cgroup
          readOnly: true
        - name: run
          mountPath: /run/mesh-tracer
        - name: journal
          mountPath: /var/log/mesh-tracer
      volumes:
      - name: cgroup
        hostPath:
          path: /sys/fs/cgroup
          type: Directory
      - name: run
        emptyDir:
          medium: Memory
          sizeLimit: 1Mi
      - name: journal
        hostPath:
          path: /var/log/mesh-tracer
          type: DirectoryOrCreate
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: mesh-tracer
  namespace: mesh-tracer
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: mesh-tracer
  policyTypes: [Ingress]
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
    ports:
    - port: metrics
