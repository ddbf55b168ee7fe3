- name: Search
  source: https://wiki.example.com/search/ports
  images: [search]
  ports:
  - {number: 7100, sends: tcp, by: ip}
