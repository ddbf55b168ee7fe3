# Apply this with `kubectl apply -k manifests/overlays/aks`. To combine components, see docs/install.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- ../../base
components:
- ../../components/aks
