# Clients with sidecars call a headless Service, and its pod is replaced. README.md explains the outcomes.
objects:
- {workload: server, run: python3 /apps/stock.py 9000 9001 & api, ports: {grpc: 9000, tcp: 9001, http: 8000}, probe: tcp, stateful: true}
- {kind: Service, name: stable, spec: {selector: {app: server}, ports: [{name: grpc, port: 9000}, {name: http, port: 8000}]}}

variants:
# nginx resolves the name of a plain proxy_pass once.
- expect: stays-broken
  client: {workload: nginx, client: &nginx "call_through_nginx 'proxy_pass http://server:8000;'"}
- expect: repaired
  client: {workload: nginx-reload, client: *nginx}
  remedy: exec deployment/nginx-reload --container=app -- /usr/sbin/nginx -e stderr -c /tmp/nginx.conf -s reload
- expect: recovers
  client:
    workload: nginx-resolver
    client: >-
      call_through_nginx 'resolver 10.96.0.10; set $server server.day-remedies@RUN@.svc.cluster.local; proxy_pass http://$server:8000;'
- expect: recovers
  client: {workload: nginx-cluster-ip, client: "call_through_nginx 'proxy_pass http://stable:8000;'"}

# The channel's connection to the sidecar stays open.
- expect: stays-broken
  client: {workload: grpc, client: &grpc "exec python3 /apps/client.py rpc,2,server:9000"}
# The usual advice without a mesh: keepalive pings, round robin and a short pause between look-ups.
- expect: stays-broken
  client: {workload: grpc-keepalive, client: "exec python3 /apps/client.py pinging_rpc,2,server:9000"}
- expect: repaired
  client: {workload: grpc-restart, client: *grpc}
  remedy: delete pod --selector=app=grpc-restart
# The client replaces its channel after an error.
- expect: recovers
  client: {workload: grpc-new-channel, client: "exec python3 /apps/client.py renewing_rpc,2,server:9000"}
# The Service declares this port as TCP, so the sidecar passes the server's close on.
- expect: recovers
  client: {workload: grpc-tcp-port, client: "exec python3 /apps/client.py rpc,2,server:9001"}
- expect: recovers
  client: {workload: grpc-cluster-ip, client: "exec python3 /apps/client.py rpc,2,stable:9000"}
