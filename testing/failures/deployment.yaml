# The client or the server of a scenario. The runner replaces the words between two @, and adds the scenario's settings.
apiVersion: apps/v1
kind: Deployment
metadata: {name: "@SIDE@"}
spec:
  selector: {matchLabels: {app: "@SIDE@"}}
  template:
    metadata:
      labels: {app: "@SIDE@"}
      annotations: {inject.istio.io/templates: sidecar}
    spec:
      # The lab's kubelets configure no DNS. These are the settings that a kubelet usually writes.
      dnsPolicy: None
      dnsConfig:
        nameservers: [10.96.0.10]
        searches: ["@NAMESPACE@.svc.cluster.local", svc.cluster.local, cluster.local]
        options: [{name: ndots, value: "5"}]
      nodeName: "@NODE@"
      volumes:
      - {name: programs, hostPath: {path: "@PROGRAMS@"}}
      containers:
      - name: app
        image: localhost/app:1
        command: [/programs/app]
        volumeMounts: [{name: programs, mountPath: /programs, readOnly: true}]
      # Logs the pod's packets, and runs the steps that change its network. The sidecar's image has iptables.
      - name: tap
        image: localhost/proxyv2:1.32.0
        command: [/programs/app, tap]
        env: [{name: IN_SCENARIO_POD, value: "1"}]
        securityContext: {runAsUser: 0, capabilities: {add: [NET_RAW, NET_ADMIN]}}
        volumeMounts: [{name: programs, mountPath: /programs, readOnly: true}]
