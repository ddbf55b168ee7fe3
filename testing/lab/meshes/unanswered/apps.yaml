apps:
  shop/server:
    8080: http
routes:
  10.244.1.90: late
  10.244.1.91: refused
  10.244.1.92: blackhole
  10.244.1.93: filtered
  10.244.1.94: unreachable
  10.244.1.97: unreachable
  10.244.1.98: refused
  10.244.1.99: blackhole
