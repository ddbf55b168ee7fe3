# For nodes that enforce SELinux with container-selinux. Its default type may neither load eBPF programs nor write the
# node's /var/log.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
- target:
    kind: DaemonSet
    name: mesh-tracer
  patch: |-
    - op: add
      path: /spec/template/spec/containers/0/securityContext/seLinuxOptions
      value: {type: spc_t}
