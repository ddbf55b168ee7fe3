# Apply this with `kubectl apply -k manifests/overlays/kind`. To combine components, see docs/install.md.
# kind needs nothing but the base.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../base
