# For GKE, and other clusters that admit the daemon's priority class only in a namespace with a quota for it.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- quota.yaml
