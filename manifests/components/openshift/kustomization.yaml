# For OpenShift: the right to use the SCC `privileged`, and the SELinux type that may load eBPF programs.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- scc.yaml
components:
- ../selinux
patches:
# Without this annotation, the cluster's default node selector would keep the daemon from some nodes.
- target:
    kind: Namespace
    name: mesh-tracer
  patch: |-
    apiVersion: v1
    kind: Namespace
    metadata:
      name: mesh-tracer
      annotations:
        openshift.io/node-selector: ""
