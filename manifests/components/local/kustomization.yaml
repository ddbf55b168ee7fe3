# Uses the image that `cargo xtask image` builds. The image must already be on every node.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
images:
- name: mesh-tracer
  newName: localhost/mesh-tracer
  newTag: 0.2.0
