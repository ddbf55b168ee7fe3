# The objects of the tests with Cilium, which create and delete them. The mesh is STRICT.
apiVersion: v1
kind: Namespace
metadata: {name: cilium-lab, labels: {istio-injection: enabled}}
---
# Kubernetes creates the account `default` only some time after the namespace.
apiVersion: v1
kind: ServiceAccount
metadata: {name: app, namespace: cilium-lab}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: cilium-lab}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: 8080}, {name: http-other, port: 81, targetPort: 8181}, {name: tcp, port: 9000}]
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: cilium-lab, labels: {app: web}}
spec:
  nodeName: node1
  serviceAccountName: app
  containers: [{name: app, image: "localhost/app:1", args: [serve, "http:8080", "http:8181", "tcp:9000"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: cilium-lab, labels: {app: client}}
spec:
  nodeName: node2
  serviceAccountName: app
  containers: [{name: app, image: "localhost/app:1", args: [serve]}]
---
apiVersion: v1
kind: Pod
metadata: {name: near, namespace: cilium-lab, labels: {app: near, sidecar.istio.io/inject: "false"}}
spec:
  nodeName: node1
  serviceAccountName: app
  containers: [{name: app, image: "localhost/app:1", args: [serve, "http:8080"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: far, namespace: cilium-lab, labels: {app: far, sidecar.istio.io/inject: "false"}}
spec:
  nodeName: node2
  serviceAccountName: app
  containers: [{name: app, image: "localhost/app:1", args: [serve]}]
---
apiVersion: v1
kind: Pod
metadata: {name: near-shell, namespace: cilium-lab, labels: {app: near-shell, sidecar.istio.io/inject: "false"}}
spec:
  nodeName: node1
  serviceAccountName: app
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "localhost/busybox:1", command: [sleep, "2147483647"]}]
---
apiVersion: v1
kind: Pod
metadata: {name: far-shell, namespace: cilium-lab, labels: {app: far-shell, sidecar.istio.io/inject: "false"}}
spec:
  nodeName: node2
  serviceAccountName: app
  terminationGracePeriodSeconds: 1
  containers: [{name: app, image: "localhost/busybox:1", command: [sleep, "2147483647"]}]
---
apiVersion: v1
kind: Service
metadata: {name: empty, namespace: cilium-lab}
spec:
  selector: {app: empty}
  ports: [{name: http, port: 80}]
