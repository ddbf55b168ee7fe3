apps:
  shop/web-0: {8080: http, 9000: tcp, 2525: banner}
  shop/next-0: {8080: http}
  shop/solo-0: {8080: http, 9000: tcp, 2525: banner}
  shop/plain-0: {8080: http}
routes:
  10.244.1.34: blackhole
ambient:
  strict: {shop/web-0: [], shop/next-0: [], shop/solo-0: []}
  waypoints:
    10.96.0.40: [10.244.1.30] # web
    10.96.0.41: [10.244.1.30] # empty
    10.96.0.42: [10.244.1.30] # guarded
    10.96.0.43: [10.244.1.30] # routed
    10.96.0.44: [10.244.1.30] # plain
    10.96.0.47: [] # behind-idle
    10.96.0.49: [10.244.1.34] # behind-gone; outdated, because this pod has failed
    10.244.1.22: [10.244.1.31] # the pod solo-0
