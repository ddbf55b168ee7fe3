apps:
  shop/nomesh:
    9999: reset
  data/mix-1:
    9999: reset
  data/db-0:
    9200: http
    9600: http
    9800: full
  data/db-1:
    9800: full
