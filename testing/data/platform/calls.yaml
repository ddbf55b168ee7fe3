# The calls of each Deployment, as input of the generator's application. Together they use every Service and route.
mart-edge/visitor:
- {to: "ingress.mart-edge:80", host: www.mart.example, path: /}
- {to: "ingress.mart-edge:80", host: www.mart.example, path: /catalog}
- {to: "partners-istio.mart-edge:80", host: api.partners.example, path: /orders}
- {to: "partners-istio.mart-edge:80", host: api.partners.example, path: /catalog}
mart-shop/web:
# The repeats reach both halves of the split.
- {to: "catalog.mart-shop:80", path: /, times: 16}
- {to: "search.mart-shop:80", path: /find}
- {to: "orders.mart-pay:7070", send: grpc, method: POST, path: /mart.Orders/Place}
mart-pay/orders:
- {to: "ledger.mart-data:9000", send: tcp}
