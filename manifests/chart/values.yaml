# Settings of the chart, with their defaults. With the defaults, the chart installs the objects of manifests/base, and a
# Role in Istio's namespace.

# generic, eks, gke, aks, openshift, kind, k3s, rke2, talos, minikube or docker-desktop. `mesh-tracer install` shows the
# platform of a cluster.
#   gke        adds a ResourceQuota for the priority class
#   openshift  adds the right to use the SCC `privileged`, and the SELinux type spc_t
#   aks        expects Istio in aks-istio-system, if Helm cannot read the cluster
platform: generic

# The namespace of mesh-tracer. The chart creates this namespace if the release itself is in another one.
namespace: mesh-tracer

image:
  repository: mesh-tracer
  # The default is the version of the chart. To pin a digest: "0.2.0@sha256:..."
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

# Read the DNS questions of pods, to report look-ups that fail. Only the names of failed look-ups are kept.
dns: true

# The new sockets a second that are described for each container, or "off". Further healthy connections are only counted.
podBudget: 2000

istio:
  # The namespace of istiod, where the daemon may read all ConfigMaps. The default is each of istio-system and
  # aks-istio-system that exists. If Helm cannot read the cluster, as in `helm template`, it is istio-system.
  namespace: ""
  # The namespaces of more control planes. Without them, a `namespace` other than istio-system hides all others.
  extraNamespaces: []
  # Set this to false to create no Role in these namespaces. The daemon can then read only ConfigMaps named `istio`.
  roles: true
  # With [default], the daemon finds all revisions itself, also later ones. Any other list, such as [default, canary],
  # limits it to these revisions.
  revisions: [default]

prometheus:
  # Only pods of this namespace may read the metrics.
  namespace: monitoring
  # Create a PodMonitor, recording rules and alerts. This needs the Prometheus operator.
  operator: false
  # The labels that your Prometheus selects. For kube-prometheus-stack, both are {release: NAME_OF_ITS_RELEASE}.
  podMonitorLabels: {}
  ruleLabels: {}
  # Set these if your Prometheus selects such objects only in some namespaces. The default is the namespace of mesh-tracer.
  podMonitorNamespace: ""
  ruleNamespace: ""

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
# Replaces the default affinity, which excludes Fargate and virtual nodes.
affinity: {}

# With "", the pods have no priority class, and a full node is not traced.
priorityClassName: system-node-critical
# Create a ResourceQuota for the priority class, as the platform gke does.
priorityClassQuota: false

# These fields override those of the pod's and the container's security context. For nodes that enforce SELinux:
# securityContext: {seLinuxOptions: {type: spc_t}}
podSecurityContext: {}
securityContext: {}

# More labels for all objects, only for the namespace, and for the pods.
labels: {}
namespaceLabels: {}
podLabels: {}
podAnnotations: {}

# More flags of `mesh-tracer run`, such as [--journal-size=1GiB, --journal-fold=off]. They override the chart's own flags.
extraArgs: []

# More environment variables: [{name: RUST_LOG, value: debug}]
extraEnv: []

# More volumes, such as the certificate authority of a collector:
#   extraVolumes: [{name: ca, configMap: {name: collector-ca}}]
#   extraVolumeMounts: [{name: ca, mountPath: /etc/collector, readOnly: true}]
#   extraEnv: [{name: OTEL_EXPORTER_OTLP_CERTIFICATE, value: /etc/collector/ca.crt}]
extraVolumes: []
extraVolumeMounts: []
