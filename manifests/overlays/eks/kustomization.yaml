# Apply this with `kubectl apply -k manifests/overlays/eks`. To combine components, see docs/install.md.
# EKS needs nothing but the base.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../base
