# Ordinary mistakes of ambient mode, in the form of the file above.

- name: waypoint-is-ignored
  in: Service
  at: /metadata/labels
  to: {$merge: [$old, {istio.io/use-waypoint: {$one: [podless, workloads, absent]}, istio.io/use-waypoint-namespace: gen-shop}]}
- {name: principal-with-scheme, in: AuthorizationPolicy, at: /spec/rules/*/from/*/source/principals/*, to: "spiffe://${old}"}
- {name: service-selects-no-pod, in: Service, at: /spec/selector/app, to: "${old}s"}
- {name: policy-allows-nothing, in: AuthorizationPolicy, at: /spec, to: {}}
