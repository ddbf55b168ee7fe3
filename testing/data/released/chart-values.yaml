namespace: tracing
image: {repository: registry.example/mesh-tracer, tag: "9.9.9"}
imagePullSecrets: [{name: credentials}]
ambient: true
events: true
istio: {namespace: istio, revisions: [default, canary]}
prometheus: {namespace: metrics, operator: true}
resources: {requests: {cpu: 70m, memory: 70Mi}, limits: {memory: 700Mi}}
nodeSelector: {pool: traced}
tolerations: [{key: traced, operator: Exists}]
extraArgs: [--pods=node]
extraEnv: [{name: RUST_LOG, value: debug}]
global: {shared: true}
