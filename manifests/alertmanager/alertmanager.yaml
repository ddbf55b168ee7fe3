# Grouping and inhibition for mesh-tracer's alerts. In your Alertmanager's configuration:
# 1. Nest `routes` under the route that gets these alerts today, such as your route for severity="warning", after its
#    other children. Warnings inherit its receiver. If it matches alerts by name, add MeshTracerIstiodUnreachable,
#    MeshTracerJobCallsFailed, MeshTracerDaemonMissing and MeshTracerDaemonBehind, because they inhibit other alerts.
# 2. Add the receiver `mesh-tracer-info` and the `inhibit_rules`. Leave out `your-receiver`, which is a placeholder.
# `cluster` is an optional external label.
route:
  receiver: your-receiver
  routes:
  - matchers: ['alertname=~"MeshTracer.*"', 'severity="info"']
    receiver: mesh-tracer-info
  # The labels of a call to a cluster IP can lack its server. One page for a reason, instead of one for each client.
  - matchers: ['alertname=~"MeshTracer.*"', 'destination_workload="unknown"', 'destination_service_name=""']
    group_by: [cluster, reason]
    group_wait: 1m
  # One page for a server, with all its clients and reasons. The wait covers the scrapes of the other nodes.
  - matchers: ['alertname=~"MeshTracer.*"', 'subject!=""']
    group_by: [cluster, subject]
    group_wait: 1m
  # One page for a fault of the daemons, with all its nodes.
  - matchers: ['alertname=~"MeshTracer.*"']
    group_by: [cluster, alertname]
    group_wait: 1m
receivers:
- name: your-receiver
- name: mesh-tracer-info
inhibit_rules:
# One page for istiod, instead of one for each proxy. This alert has `traffic` only for calls to istiod.
- source_matchers: ['alertname="MeshTracerIstiodUnreachable"']
  target_matchers: ['alertname="MeshTracerFlowsUnanswered"', 'traffic="control-plane"']
  equal: [cluster, subject]
# Without istiod, proxies keep the addresses of deleted pods.
- source_matchers: ['alertname="MeshTracerIstiodUnreachable"']
  target_matchers: ['alertname=~"MeshTracer.*"', 'cause="proxy-out-of-date"']
  equal: [cluster]
# Both nodes report a failure, and only one of them may know its cause.
- source_matchers: ['alertname=~"MeshTracer.*"', 'cause!~"unknown|other|"', 'destination_workload!~"unknown|other|"']
  target_matchers: ['alertname=~"MeshTracer.*"', 'cause="unknown"']
  equal: [cluster, source_workload, source_workload_namespace, destination_workload, destination_workload_namespace, reason, alertname]
# The server's node sees a route's timeout as a request without an answer.
- source_matchers: ['alertname="MeshTracerRequestsFailed"', 'reason="route-timeout"', 'destination_workload!~"unknown|other|"']
  target_matchers: ['alertname="MeshTracerRequestsFailed"', 'reason="no-answer"']
  equal: [cluster, source_workload, source_workload_namespace, destination_workload, destination_workload_namespace]
# The calls of a Job can also fail for long enough to have a rate.
- source_matchers: ['alertname="MeshTracerJobCallsFailed"']
  target_matchers: ['alertname=~"MeshTracer(FlowsRejected|FlowsUnanswered|RequestsFailed)"']
  equal: [cluster, source_workload, source_workload_namespace, reason]
# A NetworkPolicy drops packets. The alert on drops has no client.
- source_matchers: ['alertname="MeshTracerFlowsRejected"', 'reason="network-policy-denied"', 'destination_workload!~"unknown|other|"']
  target_matchers: ['alertname="MeshTracerPacketsDropped"', 'reason="NETFILTER_DROP"']
  equal: [cluster, destination_workload, destination_workload_namespace]
# The scrapes of a missing daemon fail.
- source_matchers: ['alertname="MeshTracerDaemonMissing"']
  target_matchers: ['alertname="MeshTracerFlowsUnanswered"', 'destination_workload="mesh-tracer"']
  equal: [cluster]
# A daemon that is behind loses events.
- source_matchers: ['alertname="MeshTracerDaemonBehind"']
  target_matchers: ['alertname="MeshTracerEventsLost"']
  equal: [cluster, instance]
