# kubectl apply -k manifests/base
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
- namespace.yaml
- rbac.yaml
- client-role.yaml
- daemonset.yaml
- networkpolicy.yaml
images:
# No image is published yet. Set your own with `kustomize edit set image mesh-tracer=REGISTRY/mesh-tracer:TAG`.
- name: mesh-tracer
  newName: mesh-tracer
  newTag: 0.2.0
