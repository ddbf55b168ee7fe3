apiVersion: v1
kind: Namespace
metadata:
  name: mesh-tracer
  labels:
    app.kubernetes.io/name: mesh-tracer
    # The daemon needs hostPath volumes and the capabilities BPF and PERFMON. Only the level `privileged` allows them.
    pod-security.kubernetes.io/enforce: privileged
    # The daemon must not be part of the mesh that it traces.
    istio-injection: disabled
