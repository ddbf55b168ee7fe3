# The values of the chart in version 0.1.0. `helm upgrade --reuse-values` renders today's templates with only these.
namespace: mesh-tracer
image:
  repository: mesh-tracer
  tag: ""
imagePullSecrets: []
ambient: false
events: false
istio:
  namespace: istio-system
  revisions: [default]
prometheus:
  namespace: monitoring
  operator: false
resources:
  requests:
    cpu: 50m
    memory: 128Mi
  limits:
    memory: 512Mi
nodeSelector:
  kubernetes.io/os: linux
tolerations:
- operator: Exists
extraArgs: []
extraEnv: []
