# Lets the daemon read the ConfigMaps of istio-system. It needs them if Istio has named revisions or a shared mesh
# configuration. The namespace must exist.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- role.yaml
