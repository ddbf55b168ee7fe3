# nginx passes the public Host on to a Service.
ask: front
truth: ["failed .* 50[23]", front 503 UC]
named: plaintext-to-strict.*host
expect: named
alert: [day-06@RUN@, plaintext-to-strict]
objects:
- {workload: server, run: api, ports: {http: 8000}}
- workload: front
  node: 1
  run: web_server
  ports: {http: 8080}
  env: {CONFIG: "server { listen 8080; location / { proxy_http_version 1.1; proxy_set_header Host $host; proxy_pass http://server:8000; } }"}
- {workload: client, node: 2, sidecar: false, client: "visit https://day-06.day.example/"}
- {kind: VirtualService, name: site, spec: {hosts: [day-06.day.example], gateways: [day-edge@RUN@/public], http: [{route: [{destination: {host: front}}]}]}}
