# Settings of the chart, with their defaults. With the defaults, the chart installs the same objects as manifests/base.

# The namespace of mesh-tracer. The chart creates this namespace if the release itself is in another one.
namespace: mesh-tracer

image:
  repository: mesh-tracer
  # The default is the version of the chart. To pin a digest: "0.1.0@sha256:..."
  tag: ""

# For a private registry: [{name: registry-credentials}]
imagePullSecrets: []

# Set this to true in a cluster with ambient mode. It keeps the daemon itself out of the mesh.
ambient: false

# Write Kubernetes Events for repeated rejections. `kubectl describe` shows them on the called pod or Service.
events: false

# Mount the node's /proc/1/net/stat read-only, to recognize a full conntrack table. Set this to false if a policy forbids
# that hostPath.
conntrack: true

istio:
  # The namespace of istiod.
  namespace: istio-system
  # The revisions of the control plane, such as [default, canary].
  revisions: [default]

prometheus:
  # Only pods of this namespace may read the metrics.
  namespace: monitoring
  # Create a PodMonitor, recording rules and alerts. This needs the Prometheus operator.
  operator: false

# See docs/performance.md. Small clusters need much less.
resources:
  requests:
    cpu: 50m
    memory: 128Mi
  limits:
    memory: 512Mi

nodeSelector:
  kubernetes.io/os: linux
# All nodes are traced, tainted ones too.
tolerations:
- operator: Exists

# More flags of `mesh-tracer run`, such as [--journal-size=1GiB, --pods=node]. They override the chart's own flags.
extraArgs: []

# More environment variables: [{name: RUST_LOG, value: debug}]
extraEnv: []
