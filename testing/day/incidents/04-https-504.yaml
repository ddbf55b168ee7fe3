# Behind the HTTPS gateway, a new timeout is too short for one path.
ask: day-04.day.example
truth: [failed .* 504, gateway 504 UT]
named: route-timeout
gap: gateway-tls
expect: named
alert: [day-04@RUN@, route-timeout]
objects:
- {workload: server, run: api --threads 4 --keep-alive 3700, ports: {http: 8000}}
- {workload: client, node: 2, sidecar: false, client: "visit https://day-04.day.example/home https://day-04.day.example/slow"}
- {kind: VirtualService, name: site, spec: {hosts: [day-04.day.example], gateways: [day-edge@RUN@/public], http: [{route: [{destination: {host: server}}]}]}}
break:
- {kind: VirtualService, name: site, spec: {hosts: [day-04.day.example], gateways: [day-edge@RUN@/public], http: [{timeout: 2s, route: [{destination: {host: server}}]}]}}
