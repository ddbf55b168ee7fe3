platform: openshift
conntrack: true
istio: {namespace: "", extraNamespaces: [istio-canary], roles: true}
prometheus:
  operator: true
  podMonitorLabels: {monitor: selected}
  ruleLabels: {rules: selected}
  podMonitorNamespace: monitors
  ruleNamespace: rules
affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: traced, operator: Exists}]}]}}}
priorityClassName: tracing
priorityClassQuota: true
podSecurityContext: {fsGroup: 7}
securityContext: {runAsGroup: 8}
labels: {team: mesh}
namespaceLabels: {tier: system}
podLabels: {role: tracer}
podAnnotations: {owner: mesh}
extraVolumes: [{name: ca, configMap: {name: collector-ca}}]
extraVolumeMounts: [{name: ca, mountPath: /etc/collector, readOnly: true}]
