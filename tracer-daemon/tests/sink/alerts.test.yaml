# promtool test rules: each alert fires only for its own problem.
rule_files: [rules.json]
evaluation_interval: 1m
tests:
- interval: 1m
  input_series:
  - series: 'meshtracer_flow_rejections_total{reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="plaintext-to-strict",cause="port-undeclared",traffic="app"}'
    values: 0+60x30
  - series: 'meshtracer_flow_rejections_total{reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="old",destination_workload_namespace="shop",reason="stale-pod-ip",cause="none"}'
    values: 0+60x30
  - series: 'meshtracer_flow_rejections_total{reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="db",destination_workload_namespace="data",reason="blackhole",cause="unknown-destination"}'
    values: 7x30
  - series: 'meshtracer_shed_sockets_total{instance="n1",workload="web",workload_namespace="shop",kind="connect"}'
    values: 0+60x30
  - series: 'meshtracer_shed_failures_total{instance="n1",workload="web",workload_namespace="shop",kind="error-answer"}'
    values: 0+60x30
  - series: 'meshtracer_shed_failures_total{instance="n1",workload="es",workload_namespace="search",kind="error-answer"}'
    values: 7x30
  # Scanners at a public gateway.
  - series: 'meshtracer_flow_rejections_total{reporter="destination",source_workload="unknown",source_workload_namespace="unknown",destination_workload="ingress",destination_workload_namespace="edge",reason="gateway-unknown-host",cause="host-not-served",traffic="app"}'
    values: 0+60x30
  - series: 'meshtracer_flow_rejections_total{reporter="destination",source_workload="unknown",source_workload_namespace="unknown",destination_workload="ingress",destination_workload_namespace="edge",reason="gateway-wrong-protocol",cause="unknown",traffic="app"}'
    values: 0+60x30
  # The kubelet probes a starting sidecar.
  - series: 'meshtracer_flow_rejections_total{reporter="source",source_workload="unknown",source_workload_namespace="unknown",destination_workload="es",destination_workload_namespace="search",reason="app-not-listening",cause="unknown",traffic="probe"}'
    values: 0+60x30
  - series: 'meshtracer_failures_total{reporter="source",source_workload="unknown",source_workload_namespace="unknown",destination_workload="es",destination_workload_namespace="search",reason="app-not-listening",cause="unknown",traffic="probe",response_flags="-"}'
    values: 0+60x30
  - series: 'meshtracer_failures_total{reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="keep-alive-race",cause="unknown",traffic="app",response_flags="UC"}'
    values: 0+60x30
  - series: 'meshtracer_failures_total{reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="application-error",cause="unknown",traffic="app",response_flags="-"}'
    values: 0+60x30
  # Only later requests fail, so no flow is rejected.
  - series: 'meshtracer_failures_total{reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="no-healthy-upstream",cause="outliers-ejected",traffic="app",response_flags="UH"}'
    values: 0+60x30
  # The first requests of the rejected flows above.
  - series: 'meshtracer_failures_total{reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="plaintext-to-strict",cause="port-undeclared",traffic="app",response_flags="UC"}'
    values: 0+60x30
  # Rejected flows with a reason of requests.
  - series: 'meshtracer_flow_rejections_total{reporter="destination",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="mesh-handshake-failed",cause="unknown",traffic="app"}'
    values: 0+60x30
  - series: 'meshtracer_drops_total{reason="NETFILTER_DROP",destination_workload="es",destination_workload_namespace="search"}'
    values: 0+60x30
  - series: 'meshtracer_flows_total{instance="n1",reporter="source",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="passthrough",traffic="app"}'
    values: 0+60x30
  - series: 'meshtracer_flows_total{instance="n2",reporter="destination",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="passthrough",traffic="app"}'
    values: 0+60x30
  - series: 'meshtracer_flows_total{reporter="source",source_workload="prometheus",source_workload_namespace="monitoring",destination_workload="es",destination_workload_namespace="search",reason="passthrough",traffic="scrape"}'
    values: 0+60x30
  # The node of the server has another verdict on the same flows.
  - series: 'meshtracer_flows_total{instance="n2",reporter="destination",source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",class="undetermined",traffic="app"}'
    values: 0+60x30
  - series: 'meshtracer_contradictions_total{reason="host-matched"}'
    values: 0+6x30
  - series: 'meshtracer_events_total{instance="n1",stage="lost",kind="connect"}'
    values: 0+6x30
  - series: 'meshtracer_events_total{instance="n1",stage="emitted",kind="connect"}'
    values: 0+600x30
  - series: 'meshtracer_facts_synced{instance="n1",kind="Pod"}'
    values: 1x30
  - series: 'meshtracer_facts_synced{instance="n1",kind="Sidecar"}'
    values: 0x30
  - series: 'meshtracer_cgroup_blind{instance="n1"}'
    values: 1x30
  - series: 'meshtracer_cgroup_blind{instance="n2"}'
    values: 0x30
  - series: 'meshtracer_probe_attached{instance="n1",probe="kfree_skb"}'
    values: 0x30
  alert_rule_test:
  - alertname: MeshTracerFlowsRejected
    eval_time: 4m
    exp_alerts: []
  - alertname: MeshTracerFlowsRejected
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, source_workload: web, source_workload_namespace: shop, destination_workload: es, destination_workload_namespace: search, reason: plaintext-to-strict, cause: port-undeclared, subject: search/es}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> search/es: plaintext-to-strict (port-undeclared)"
        description: The mesh rejects or stalls connections between two workloads.
        runbook: "docs/reasons.md#plaintext-to-strict"
  - alertname: MeshTracerFlowsUnanswered
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, source_workload: web, source_workload_namespace: shop, destination_workload: old, destination_workload_namespace: shop, reason: stale-pod-ip, subject: shop/old}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> shop/old: stale-pod-ip"
        description: Connections between two workloads are refused or not answered.
        runbook: "docs/reasons.md#stale-pod-ip"
  - alertname: MeshTracerRequestsFailed
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, source_workload: web, source_workload_namespace: shop, destination_workload: es, destination_workload_namespace: search, reason: keep-alive-race, cause: unknown, subject: search/es}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> search/es: keep-alive-race"
        description: Requests between two workloads fail, and not because the application answers with an error.
        runbook: "docs/reasons.md#keep-alive-race"
    - exp_labels: {severity: warning, source_workload: web, source_workload_namespace: shop, destination_workload: es, destination_workload_namespace: search, reason: no-healthy-upstream, cause: outliers-ejected, subject: search/es}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> search/es: no-healthy-upstream (outliers-ejected)"
        description: Requests between two workloads fail, and not because the application answers with an error.
        runbook: "docs/reasons.md#no-healthy-upstream"
    - exp_labels: {severity: warning, source_workload: web, source_workload_namespace: shop, destination_workload: es, destination_workload_namespace: search, reason: mesh-handshake-failed, cause: unknown, subject: search/es}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> search/es: mesh-handshake-failed"
        description: Requests between two workloads fail, and not because the application answers with an error.
        runbook: "docs/reasons.md#mesh-handshake-failed"
  - alertname: MeshTracerPacketsDropped
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, reason: NETFILTER_DROP, destination_workload: es, destination_workload_namespace: search, subject: search/es}
      exp_annotations:
        why: mesh-tracer why -A search/es --all
        summary: "to search/es: NETFILTER_DROP"
        description: The kernel drops packets of connections between pods.
        runbook: "docs/reasons.md#dropped"
  - alertname: MeshTracerPlaintextInMesh
    eval_time: 30m
    exp_alerts:
    - exp_labels: {severity: info, source_workload: web, source_workload_namespace: shop, destination_workload: es, destination_workload_namespace: search, reason: passthrough, subject: search/es}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> search/es: passthrough"
        description: Connections to pods of the mesh use plaintext, and will fail once the destination is STRICT.
        runbook: "docs/reasons.md#passthrough"
  - alertname: MeshTracerFactsContradictEvidence
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: info, reason: host-matched}
      exp_annotations:
        summary: host-matched
        description: "The evidence from the kernel fits no route of the configuration: the facts are stale, or mesh-tracer has a bug."
        runbook: "docs/reasons.md#facts-contradict-evidence"
  - alertname: MeshTracerEventsLost
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, instance: n1, kind: connect}
      exp_annotations:
        summary: "n1: connect"
        description: "A node loses kernel events, so some flows are missing or `undetermined`."
        runbook: "docs/reasons.md#alerts"
  - alertname: MeshTracerFailuresSampled
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, workload: web, workload_namespace: shop}
      exp_annotations:
        summary: shop/web
        description: "A workload has more failures than its budget, so the metrics of failures and rejections are too low for it (see `mesh-tracer why`)."
        runbook: "docs/reasons.md#alerts"
  - alertname: MeshTracerOverBudget
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: info, workload: web, workload_namespace: shop}
      exp_annotations:
        summary: shop/web
        description: "A workload has more connections or HTTP/2 answers than its budget, so its metrics can be too low."
        runbook: "docs/reasons.md#alerts"
  - alertname: MeshTracerFactsMissing
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, instance: n1, kind: Sidecar}
      exp_annotations:
        summary: "n1: Sidecar"
        description: "Objects of one kind are missing: the API server does not answer, or does not allow the request (see `mesh-tracer status`)."
        runbook: "docs/reasons.md#alerts"
  - alertname: MeshTracerBlind
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, instance: n1}
      exp_annotations:
        summary: "n1"
        description: "The cgroup mount of a daemon lacks pods of its node, so their failed requests are not seen (see `mesh-tracer status`)."
        runbook: "docs/reasons.md#alerts"
  - alertname: MeshTracerProbeDetached
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: info, instance: n1, probe: kfree_skb}
      exp_annotations:
        summary: "n1: kfree_skb"
        description: "A probe of a node is off (`mesh-tracer check` prints the reason and the fix)."
        runbook: "docs/reasons.md#alerts"
  promql_expr_test:
  - expr: meshtracer:flows:rate5m
    eval_time: 20m
    exp_samples:
    - labels: 'meshtracer:flows:rate5m{source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="passthrough"}'
      value: 1
  - expr: meshtracer:flow_rejections:rate5m
    eval_time: 20m
    exp_samples:
    - labels: 'meshtracer:flow_rejections:rate5m{source_workload="unknown",source_workload_namespace="unknown",destination_workload="ingress",destination_workload_namespace="edge",reason="gateway-unknown-host",cause="host-not-served"}'
      value: 1
    - labels: 'meshtracer:flow_rejections:rate5m{source_workload="unknown",source_workload_namespace="unknown",destination_workload="ingress",destination_workload_namespace="edge",reason="gateway-wrong-protocol",cause="unknown"}'
      value: 1
    - labels: 'meshtracer:flow_rejections:rate5m{source_workload="web",source_workload_namespace="shop",destination_workload="es",destination_workload_namespace="search",reason="plaintext-to-strict",cause="port-undeclared"}'
      value: 1
    - labels: 'meshtracer:flow_rejections:rate5m{source_workload="web",source_workload_namespace="shop",destination_workload="old",destination_workload_namespace="shop",reason="stale-pod-ip",cause="none"}'
      value: 1
    - labels: 'meshtracer:flow_rejections:rate5m{source_workload="web",source_workload_namespace="shop",destination_workload="db",destination_workload_namespace="data",reason="blackhole",cause="unknown-destination"}'
      value: 0
    - labels: 'meshtracer:flow_rejections:rate5m{source_workload="unknown",source_workload_namespace="unknown",destination_workload="es",destination_workload_namespace="search",reason="app-not-listening",cause="unknown"}'
      value: 1
# The names in the texts and in the command.
- interval: 1m
  input_series:
  - series: 'meshtracer_flow_rejections_total{source_workload_namespace="shop",source_workload="web",destination_workload_namespace="data",destination_workload="pg",destination_service_namespace="data",destination_service_name="db",traffic="app",reason="unknown",cause="unknown"}'
    values: 0+60x30
  - series: 'meshtracer_flow_rejections_total{source_workload_namespace="other",source_workload="web",destination_workload_namespace="unknown",destination_workload="unknown",destination_service_namespace="unknown",destination_service_name="unknown",traffic="scrape",reason="unknown",cause="unknown"}'
    values: 0+60x30
  - series: 'meshtracer_flow_rejections_total{source_workload_namespace="other",source_workload="other",destination_workload_namespace="other",destination_workload="other",destination_service_namespace="other",destination_service_name="other",traffic="app",reason="unknown",cause="unknown"}'
    values: 0+60x30
  - series: 'meshtracer_flow_rejections_total{source_workload_namespace="shop",source_workload="a;id",destination_workload_namespace="data",destination_workload="pg",destination_service_namespace="unknown",destination_service_name="unknown",traffic="app",reason="unknown",cause="unknown"}'
    values: 0+60x30
  alert_rule_test:
  - alertname: MeshTracerFlowsRejected
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, source_workload_namespace: shop, source_workload: web, destination_workload_namespace: data, destination_workload: pg, reason: unknown, cause: unknown, subject: data/pg}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> data/pg: no certain reason"
        description: The mesh rejects or stalls connections between two workloads.
        runbook: "docs/reasons.md#unknown"
    - exp_labels: {severity: warning, source_workload_namespace: other, source_workload: web, destination_workload_namespace: unknown, destination_workload: unknown, reason: unknown, cause: unknown, subject: other/web}
      exp_annotations:
        why: mesh-tracer why -A other/web --all
        summary: "other/web -> an outside or unnamed server: no certain reason"
        description: The mesh rejects or stalls connections between two workloads.
        runbook: "docs/reasons.md#unknown"
    - exp_labels: {severity: warning, source_workload_namespace: other, source_workload: other, destination_workload_namespace: other, destination_workload: other, reason: unknown, cause: unknown, subject: unnamed}
      exp_annotations:
        why: mesh-tracer why -A --all
        summary: "an outside or unnamed client -> an outside or unnamed server: no certain reason"
        description: The mesh rejects or stalls connections between two workloads.
        runbook: "docs/reasons.md#unknown"
    - exp_labels: {severity: warning, source_workload_namespace: shop, source_workload: a;id, destination_workload_namespace: data, destination_workload: pg, reason: unknown, cause: unknown, subject: data/pg}
      exp_annotations:
        why: mesh-tracer why -A data/pg --all
        summary: "an outside or unnamed client -> data/pg: no certain reason"
        description: The mesh rejects or stalls connections between two workloads.
        runbook: "docs/reasons.md#unknown"
# The summary looks up the Services if the server has no workload.
- interval: 1m
  input_series:
  - series: 'meshtracer_flow_rejections_total{source_workload_namespace="shop",source_workload="web",destination_workload_namespace="unknown",destination_workload="unknown",destination_service_namespace="data",destination_service_name="db",traffic="app",reason="refused",cause="no-ready-endpoint"}'
    values: 0+60x30
  - series: 'meshtracer_flow_rejections_total{source_workload_namespace="shop",source_workload="web",destination_workload_namespace="unknown",destination_workload="unknown",destination_service_namespace="data",destination_service_name="cache",traffic="app",reason="refused",cause="no-ready-endpoint"}'
    values: 0+60x30
  alert_rule_test:
  - alertname: MeshTracerFlowsUnanswered
    eval_time: 20m
    exp_alerts:
    - exp_labels: {severity: warning, source_workload_namespace: shop, source_workload: web, destination_workload_namespace: unknown, destination_workload: unknown, reason: refused, subject: shop/web}
      exp_annotations:
        why: mesh-tracer why -A shop/web --all
        summary: "shop/web -> data/cache, data/db: refused"
        description: Connections between two workloads are refused or not answered.
        runbook: "docs/reasons.md#refused"
