# For the Istio add-on of AKS: lets the daemon read the ConfigMaps of aks-istio-system. The namespace must exist.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
- role.yaml
