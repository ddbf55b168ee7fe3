# Grouping and inhibition for mesh-tracer's alerts. Merge `routes`, `receivers` and `inhibit_rules` into your
# Alertmanager's configuration. Warnings go to your default receiver. `cluster` is an optional external label.
route:
  receiver: default
  routes:
  - matchers: ['alertname=~"MeshTracer.*"', 'severity="info"']
    receiver: mesh-tracer-info
  # One page for a server, with all its clients and reasons. The wait covers the scrapes of the other nodes.
  - matchers: ['alertname=~"MeshTracer.*"', 'subject!=""']
    group_by: [cluster, subject]
    group_wait: 1m
  # One page for a fault of the daemons, with all its nodes.
  - matchers: ['alertname=~"MeshTracer.*"']
    group_by: [cluster, alertname]
    group_wait: 1m
receivers:
- name: default
- name: mesh-tracer-info
inhibit_rules:
# Without istiod, proxies keep the addresses of deleted pods.
- source_matchers: ['alertname="MeshTracerIstiodUnreachable"']
  target_matchers: ['alertname=~"MeshTracer.*"', 'cause="proxy-out-of-date"']
  equal: [cluster]
# Drops have no Service, and the server's node may know none. The alert with the Service covers the same two workloads.
- source_matchers: ['alertname=~"MeshTracer.*"', 'severity="warning"', 'traffic="app"', 'destination_service_name!~"unknown|other|"', 'destination_workload!~"unknown|other|"']
  target_matchers: ['alertname=~"MeshTracer.*"', 'destination_service_name=~"unknown|"']
  equal: [cluster, source_workload, source_workload_namespace, destination_workload, destination_workload_namespace]
# The scrapes of a missing daemon fail.
- source_matchers: ['alertname="MeshTracerDaemonMissing"']
  target_matchers: ['alertname=~"MeshTracer.*"', 'destination_workload="mesh-tracer"', 'traffic="scrape"']
  equal: [cluster]
# A daemon that is behind loses events.
- source_matchers: ['alertname="MeshTracerDaemonBehind"']
  target_matchers: ['alertname="MeshTracerEventsLost"']
  equal: [cluster, instance]
