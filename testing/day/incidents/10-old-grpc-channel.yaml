# A gRPC channel is older than the daemon. Then a policy denies its calls.
old: true
ask: client
truth: [failed .*PERMISSION_DENIED, server 200 - rbac]
named: authorization-denied
gap: grpc-status
expect: named
alert: [day-10@RUN@, authorization-denied]
tape: true
objects:
- {workload: server, run: exec python3 /apps/stock.py, ports: {grpc: 9000}, probe: tcp}
- {workload: client, client: "exec python3 /apps/client.py rpc,3,server:9000"}
break:
- {kind: AuthorizationPolicy, name: server, spec: {selector: {matchLabels: {app: server}}, rules: [{to: [{operation: {paths: [/shop.Stock/List]}}]}]}}
