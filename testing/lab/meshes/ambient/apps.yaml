apps:
  amb/api-0:
    8080: http
  amb/db-0:
    2525: banner
    8080: http
    9000: tcp
    9998: close
  amb/db-1:
    2525: banner
    8080: http
    9000: tcp
  amb/deny-0:
    8080: http
    9000: tcp
  amb/late-0:
    9000: tcp
  amb/late-1:
    9000: tcp
  amb/open-0:
    8080: http
    9000: tcp
  amb/port-0:
    8080: http
    9000: tcp
  monitoring/prometheus-0:
    9090: http
  search/es-0:
    9114: http
    9200: http
  shop/cart-0:
    8080: http
routes:
  10.244.1.97: unreachable
  10.244.1.98: unreachable
  10.244.1.99: blackhole
  198.51.100.8: unreachable
  198.51.100.9: blackhole
ambient:
  strict:
    amb/api-0: []
    amb/db-0: []
    amb/db-1: []
    amb/late-0: []
    amb/port-0: [9000]
  denied:
    amb/deny-0:
      9000: [amb/api-0, amb/late-1, amb/open-0]
  outdated:
    10.244.1.86: plain
    10.244.1.87: plain
    10.244.1.99: ambient
