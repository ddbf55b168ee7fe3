# The built-in table of applications. docs/applications.md describes the fields.
# Where several entries have one port or scheme, the first one names it.
# A row that the project's documentation or source does not confirm has `unchecked: true`.

# Rings

- name: memberlist
  source: https://grafana.com/docs/mimir/latest/references/architecture/memberlist-and-the-gossip-protocol/
  keys: ["*memberlist.join_members", "*memberlist.join"]
  roles:
    member: [is-seed, target=distributor|ingester|querier|store-gateway|compactor|ruler|metrics-generator|live-store|read|write|backend|all|scalable-single-binary]
  seeds: ["*memberlist.join_members", "*memberlist.join"]
  announce: {keys: ["*memberlist.advertise_addr"]}
  ports:
  - {number: 7946, keys: &gossip-port ["*memberlist.advertise_port", "*memberlist.bind_port"], sends: tcp, by: ip, from: [member], to: [member]}

- name: Loki
  source: https://grafana.com/docs/loki/latest/get-started/hash-rings/
  images: [loki, grafana-loki, enterprise-logs]
  unless: &single-process [common.ring.kvstore.store=inmemory, ingester.lifecycler.ring.kvstore.store=inmemory, ingester.ring.kvstore.store=inmemory]
  roles:
    distributor: [target=distributor|write|all]
    ingester: [target=ingester|write|all]
    querier: [target=querier|read|all]
    frontend: [target=query-frontend|read|all]
    scheduler: [target=query-scheduler|backend|all]
    index: [target=index-gateway|backend]
    patterns: [target=pattern-ingester]
  seeds: &ring-seeds ["*memberlist.join_members", "*memberlist.join"]
  resolves: &frontends {keys: ["*frontend_worker.frontend_address", querier.frontend-address, "*scheduler_address", "*store_gateway_addresses"], roles: [querier]}
  announce: &ring-address {keys: [ingester.lifecycler.addr, ingester.lifecycler.address, ingester.ring.instance_addr, common.ring.instance_addr, common.instance_addr]}
  ports:
  - number: 9095
    keys: &grpc-port ["*server.grpc_listen_port"]
    sends: grpc
    by: ip
    from: [distributor, querier]
    to: [ingester]
    when: &shared-ring ["*kvstore.store=memberlist|consul|etcd|multi", "*memberlist.join_members", "*memberlist.join", target=distributor|ingester|querier|read|write]
  # With a scheduler, a querier sends each result to the frontend that asked.
  - &results
    number: 9095
    keys: *grpc-port
    announce: &frontend-address ["*frontend.instance-addr", frontend.address, common.instance_addr]
    sends: grpc
    by: ip
    from: [querier]
    to: [frontend]
    when: ["*scheduler_address", &scheduler-ring query-scheduler.service-discovery-mode=ring]
  # Without any of these addresses, Loki finds its schedulers in a ring.
  - number: 9095
    keys: *grpc-port
    announce: [query_scheduler.scheduler_ring.instance_addr, common.ring.instance_addr, common.instance_addr]
    sends: grpc
    by: ip
    from: [querier, frontend]
    to: [scheduler]
    when: *ring-seeds
    unless: &query-addresses ["*scheduler_address", frontend_worker.frontend_address, querier.frontend-address, frontend.downstream_url]
  - {number: 9095, keys: *grpc-port, announce: *frontend-address, sends: grpc, by: ip, from: [querier], to: [frontend], when: *ring-seeds, unless: *query-addresses, likely: true, sure: [target=read|all]}
  - {number: 9095, keys: *grpc-port, sends: grpc, by: ip, from: [querier], to: [index], when: [index_gateway.mode=ring]}
  - {number: 9095, keys: *grpc-port, sends: grpc, by: ip, from: [distributor], to: [patterns], when: [pattern_ingester.enabled]}

- name: Mimir
  source: https://grafana.com/docs/mimir/latest/references/architecture/hash-ring/
  images: [mimir, grafana-mimir, enterprise-metrics]
  unless: *single-process
  roles: &metrics-roles
    # A ruler writes the results of its rules as a distributor does.
    distributor: [target=distributor|ruler|write|all]
    ingester: [target=ingester|write|all]
    querier: [target=querier|read|all]
    store: [target=store-gateway|backend]
    frontend: [target=query-frontend|read|all]
    scheduler: [target=query-scheduler|backend]
    alertmanager: [target=alertmanager]
  seeds: *ring-seeds
  resolves: *frontends
  announce: *ring-address
  ports:
  - {number: 9095, keys: *grpc-port, sends: grpc, by: ip, from: [distributor], to: [ingester], when: *shared-ring, unless: ["*ingest_storage.enabled"]}
  - {number: 9095, keys: *grpc-port, sends: grpc, by: ip, from: [querier], to: [ingester], when: *shared-ring}
  - {number: 9095, keys: *grpc-port, announce: &store-address [store_gateway.sharding_ring.instance_addr], sends: grpc, by: ip, from: [querier], to: [store], when: [target]}
  - *results
  - {number: 9095, keys: *grpc-port, announce: [query_scheduler.ring.instance_addr], sends: grpc, by: ip, from: [querier, frontend], to: [scheduler], when: [*scheduler-ring]}
  - {number: 9095, keys: *grpc-port, announce: &alerts-address [alertmanager.sharding_ring.instance_addr], sends: grpc, by: ip, from: [alertmanager], to: [alertmanager], when: [target]}
  # A frontend joins the gossip once it reads a ring, which depends on the release. Its queries can work without these calls.
  - {number: 7946, keys: *gossip-port, announce: ["*memberlist.advertise_addr"], sends: tcp, by: ip, from: [ingester], to: [frontend], when: *ring-seeds, likely: true}

- name: Cortex
  source: https://cortexmetrics.io/docs/architecture/#the-hash-ring
  images: [cortexproject/cortex]
  unless: *single-process
  roles: *metrics-roles
  seeds: *ring-seeds
  resolves: *frontends
  announce: *ring-address
  ports:
  - {number: 9095, keys: *grpc-port, sends: grpc, by: ip, from: [distributor, querier], to: [ingester], when: *shared-ring}
  - {number: 9095, keys: *grpc-port, announce: *store-address, sends: grpc, by: ip, from: [querier], to: [store], when: ["*store_gateway.sharding_enabled"]}
  - *results
  - {number: 9095, keys: *grpc-port, announce: *alerts-address, sends: grpc, by: ip, from: [alertmanager], to: [alertmanager], when: [alertmanager.sharding_enabled]}

- name: Tempo
  source: https://grafana.com/docs/tempo/latest/operations/manage-advanced-systems/consistent_hash_ring/
  images: [tempo, grafana-tempo, enterprise-traces]
  roles:
    distributor: [target=distributor|scalable-single-binary]
    ingester: [target=ingester|scalable-single-binary]
    querier: [target=querier|scalable-single-binary]
    generator: [target=metrics-generator]
    live: [target=live-store]
  seeds: *ring-seeds
  resolves: *frontends
  announce: *ring-address
  ports:
  - {number: 9095, keys: *grpc-port, sends: grpc, by: ip, from: [distributor, querier], to: [ingester], when: [target]}
  - {number: 9095, keys: *grpc-port, announce: [live_store.ring.instance_addr], sends: grpc, by: ip, from: [querier], to: [live], when: [target]}
  # A generator gets the spans of the tenants that have a processor, unless it reads them from Kafka.
  - number: 9095
    keys: *grpc-port
    announce: [metrics_generator.ring.instance_addr]
    sends: grpc
    by: ip
    from: [distributor, querier]
    to: [generator]
    when: [target]
    unless: [ingest.kafka.address]
    likely: true
    sure: ["*metrics_generator.processors"]

- name: Pyroscope
  source: https://github.com/grafana/pyroscope/blob/main/pkg/pyroscope/modules.go
  images: [grafana/pyroscope, grafana-pyroscope]
  roles:
    distributor: [target=distributor|all]
    ingester: [target=ingester|all]
    querier: [target=querier|all]
    store: [target=store-gateway]
    frontend: [target=query-frontend]
    scheduler: [target=query-scheduler]
    writer: [target=segment-writer]
  seeds: *ring-seeds
  announce: *ring-address
  ports:
  # The rings of the first architecture have the port for HTTP.
  - {number: 4040, keys: &http-port ["*server.http_listen_port"], sends: http2, by: ip, from: [distributor, querier], to: [ingester], when: *ring-seeds, unless: &segments [architecture.storage=v2], shared: true}
  - {number: 4040, keys: *http-port, announce: *store-address, sends: http2, by: ip, from: [querier], to: [store], when: *ring-seeds, unless: *segments, shared: true}
  - {number: 4040, keys: *http-port, announce: *frontend-address, sends: grpc, by: ip, from: [querier], to: [frontend, scheduler], when: *ring-seeds, unless: *segments, shared: true}
  - {number: 9095, keys: *grpc-port, sends: grpc, by: ip, from: [distributor], to: [writer], when: [target]}

- name: Alloy
  source: https://github.com/grafana/alloy/blob/main/docs/sources/reference/cli/run.md
  images: [alloy, grafana-alloy, grafana/agent]
  keys: [cluster.join-addresses, cluster.discover-peers]
  seeds: [cluster.join-addresses]
  announce: {keys: [cluster.advertise-address]}
  ports:
  - number: 12345
    keys: &alloy-port [cluster.advertise-address, server.http.listen-addr]
    sends: http2
    by: ip
    when: [cluster.enabled, argument=--cluster.enabled]
    unless: &alloy-tls [cluster.enable-tls, argument=--cluster.enable-tls]
    shared: true
  - {number: 12345, keys: *alloy-port, sends: tls, by: ip, when: *alloy-tls, unless: [cluster.enabled=false], shared: true}

- name: OpenTelemetry Collector
  source: https://github.com/open-telemetry/opentelemetry-collector-contrib/blob/main/exporter/loadbalancingexporter/resolver_dns.go
  keys: &balanced ["*resolver.dns.hostname"]
  resolves: {keys: *balanced}

- name: Alertmanager
  source: https://prometheus.io/docs/alerting/latest/high_availability/
  images: [alertmanager]
  keys: [program=alertmanager|prometheus-alertmanager]
  seeds: [cluster.peer]
  announce: {keys: [cluster.advertise-address]}
  ports:
  - {number: 9094, keys: [cluster.advertise-address, cluster.listen-address], sends: tcp, by: ip, when: [cluster.peer]}
  - {number: 9093, keys: [web.listen-address], sends: http}

- name: Grafana
  source: https://github.com/grafana/grafana/blob/main/conf/sample.ini
  keys: ["*unified_alerting.ha_peers=*:*"]
  seeds: ["*unified_alerting.ha_peers"]
  announce: {keys: ["*unified_alerting.ha_advertise_address"]}
  ports:
  - {number: 9094, keys: ["*unified_alerting.ha_advertise_address", "*unified_alerting.ha_listen_address"], sends: tcp, by: ip}

- name: Mattermost
  source: https://github.com/mattermost/mattermost-helm
  keys: ["*ClusterSettings.Enable"]
  announce: {keys: ["*ClusterSettings.AdvertiseAddress"]}
  ports:
  # The settings give the port and the use of IPs, but not the protocol.
  - {number: 8074, keys: ["*ClusterSettings.GossipPort"], sends: tcp, by: ip, shared: true, unchecked: true}

- name: Temporal
  source: https://docs.temporal.io/references/configuration
  images: [temporalio/server, temporalio/auto-setup]
  keys: ["*rpc.membershipPort"]
  roles:
    frontend: ["services=frontend*|*:frontend*", "temporal_services=frontend", service=frontend]
    internal: ["services=*internal-frontend*", temporal_services=internal-frontend, service=internal-frontend]
    history: ["services=*history*", "temporal_services=history", service=history]
    matching: ["services=*matching*", "temporal_services=matching", service=matching]
    worker: ["services=*worker*", "temporal_services=worker", service=worker]
  announce: {keys: ["*membership.broadcastAddress", temporal_broadcast_address]}
  ports:
  - {number: 6933, keys: [services.frontend.rpc.membershipPort, frontend_membership_port], sends: tcp, by: ip, to: [frontend]}
  - {number: 6934, keys: [services.history.rpc.membershipPort, history_membership_port], sends: tcp, by: ip, to: [history]}
  - {number: 6935, keys: [services.matching.rpc.membershipPort, matching_membership_port], sends: tcp, by: ip, to: [matching]}
  - {number: 6936, keys: [services.internal-frontend.rpc.membershipPort, internal_frontend_membership_port], sends: tcp, by: ip, to: [internal], when: &services [services, temporal_services, service]}
  - {number: 6939, keys: [services.worker.rpc.membershipPort, worker_membership_port], sends: tcp, by: ip, to: [worker]}
  - {number: 7234, keys: [services.history.rpc.grpcPort, history_grpc_port], sends: grpc, by: ip, from: [frontend, internal, history, matching], to: [history]}
  - {number: 7235, keys: [services.matching.rpc.grpcPort, matching_grpc_port], sends: grpc, by: ip, from: [frontend, internal, history], to: [matching]}
  - {number: 7236, keys: [services.internal-frontend.rpc.grpcPort, internal_frontend_grpc_port], sends: grpc, by: ip, from: [worker], to: [internal], when: *services, unless: [publicClient.hostPort]}
  - {number: 7233, keys: [services.frontend.rpc.grpcPort, frontend_grpc_port], sends: grpc, to: [frontend]}

- name: Consul
  source: https://developer.hashicorp.com/consul/docs/reference/architecture/ports
  images: [consul, consul-enterprise]
  keys: [program=consul]
  roles:
    server: [server=true, argument=-server, "*bootstrap_expect", consul_agent_mode=server]
    agent: ["*retry_join"]
  seeds: ["*retry_join"]
  announce: {keys: [advertise, advertise_addr]}
  ports:
  - {number: 8301, keys: [serf-lan-port, ports.serf_lan, consul_serf_lan_port_number], sends: tcp, by: ip, when: ["*retry_join"]}
  - {number: 8300, keys: [server-port, ports.server], sends: tcp, by: ip, to: [server], when: ["*retry_join"]}
  - {number: 8500, sends: http}

- name: Nomad
  source: https://developer.hashicorp.com/nomad/docs/deploy/production/requirements#ports-used
  images: [hashicorp/nomad]
  seeds: ["*retry_join"]
  announce: {keys: [advertise.rpc]}
  ports:
  - {number: 4648, keys: [ports.serf], sends: tcp, by: ip, when: [server.enabled, argument=-server]}
  - {number: 4647, keys: [ports.rpc], sends: tcp, by: ip, when: [server.enabled, argument=-server]}

- name: Weaviate
  source: https://docs.weaviate.io/deploy/configuration/horizontal-scaling
  images: [weaviate]
  keys: [cluster_gossip_bind_port]
  seeds: [cluster_join]
  announce: {keys: [cluster_advertise_addr]}
  ports:
  - {number: 7946, keys: [cluster_advertise_port, cluster_gossip_bind_port], sends: tcp, by: ip, when: [cluster_join]}
  - {offset: 1, keys: [cluster_data_bind_port], sends: http, by: ip, when: [cluster_join]}
  - {number: 8300, keys: [raft_port], sends: tcp, by: ip, when: &raft [raft_join, raft_bootstrap_expect]}
  - {number: 8301, keys: [raft_internal_rpc_port], sends: grpc, by: ip, when: *raft}

- name: Milvus
  source: https://milvus.io/docs/system_configuration.md
  images: [milvus]
  unless: [argument=standalone]
  roles:
    coordinator: [argument=mixcoord|mixture|querycoord|datacoord]
    proxy: [argument=proxy]
    query: [argument=querynode]
    data: [argument=datanode]
    streaming: [argument=streamingnode]
    index: [argument=indexnode]
    root: [argument=mixcoord|mixture|rootcoord]
    other: [argument=indexcoord|cdc]
  ports:
  - {number: 21123, keys: [queryNode.port], sends: grpc, by: ip, from: [coordinator, proxy], to: [query], when: [argument=run]}
  - {number: 21124, keys: [dataNode.port], sends: grpc, by: ip, from: [coordinator], to: [data], when: [argument=run]}
  - {number: 22222, keys: [streamingNode.port], sends: grpc, by: ip, from: [coordinator, proxy], to: [streaming], when: [argument=run]}
  - {number: 19529, keys: [proxy.internalPort], sends: grpc, by: ip, from: [coordinator], to: [proxy], when: [argument=run]}
  - {number: 21121, keys: [indexNode.port], sends: grpc, by: ip, from: [coordinator], to: [index], when: [argument=run]}
  # The chart also gives the coordinator the name of a Service.
  - {keys: [rootCoord.port], sends: grpc, by: ip, from: [proxy], to: [root], when: [rootCoord.port], unchecked: true}

- name: Quickwit
  source: https://github.com/quickwit-oss/quickwit/blob/main/docs/configuration/ports-config.md
  images: [quickwit]
  roles:
    metastore: [service=metastore, "*enabled_services=metastore"]
    searcher: [service=searcher, "*enabled_services=searcher"]
    indexer: [service=indexer, "*enabled_services=indexer"]
    control: [service=control_plane, "*enabled_services=control_plane"]
  # The gossip is UDP, which no proxy captures.
  ports:
  - {number: 7280, keys: ["*rest.listen_port"], sends: http}
  - {offset: 1, keys: &quickwit-port ["*grpc_listen_port"], sends: grpc, by: ip, from: [searcher, indexer, control], to: [metastore], when: &quickwit-seeds ["*peer_seeds"]}
  - {offset: 1, keys: *quickwit-port, sends: grpc, by: ip, from: [searcher], to: [searcher], when: *quickwit-seeds}
  - {offset: 1, keys: *quickwit-port, sends: grpc, by: ip, from: [control], to: [indexer], when: *quickwit-seeds}

- name: OpenObserve
  source: https://github.com/openobserve/openobserve-docs
  keys: [zo_local_mode=false]
  # The chart sets the role `all` for every pod, and then overrides it.
  roles:
    router: [zo_node_role=router]
    ingester: [zo_node_role=ingester]
    querier: [zo_node_role=querier]
  ports:
  - {number: 5081, keys: [zo_grpc_port], announce: [zo_grpc_addr], sends: grpc, by: ip, from: [querier], to: [querier], shared: true}
  - {number: 5081, keys: [zo_grpc_port], announce: [zo_grpc_addr], sends: grpc, by: ip, from: [querier], to: [ingester], shared: true, unchecked: true}
  - {number: 5080, keys: [zo_http_port], announce: [zo_http_addr], sends: http, by: ip, from: [router], to: [ingester, querier], when: [zo_node_role], shared: true}

- name: Typesense
  source: https://github.com/typesense/typesense/blob/master/src/raft_server.cpp
  images: [typesense]
  # A member resolves the names in its list of nodes. A follower passes each write on to the leader's IP.
  ports:
  - {number: 8107, keys: ["*peering-port"], sends: tcp, by: ip, when: &typesense-nodes [nodes, server.nodes, typesense_nodes]}
  - {number: 8108, keys: ["*api-port"], sends: http, by: ip, when: *typesense-nodes, shared: true}

# Python

- name: Dask
  source: https://github.com/dask/distributed/blob/main/distributed/cli/dask_worker.py
  keys: [argument=dask-worker|dask-scheduler, program=dask]
  images: [dask/dask]
  roles:
    scheduler: [argument=dask-scheduler|scheduler]
    worker: [argument=dask-worker|worker]
  announce: {keys: [contact-address]}
  workloads: [dask]
  ports:
  - {keys: [worker-port, contact-address, listen-address], sends: tcp, by: ip, to: [worker], when: [argument=dask-scheduler|scheduler|dask-worker|worker]}

- name: Ray
  source: https://github.com/ray-project/ray/blob/master/doc/source/cluster/kubernetes/k8s-ecosystem/istio.md
  images: [rayproject/ray]
  roles:
    head: [argument=--head]
    worker: [argument=--address*]
  announce: {keys: [node-ip-address]}
  ports:
  - {keys: [node-manager-port], sends: grpc, by: ip, to: [worker], when: &ray-node [argument=--head|--address*]}
  - {keys: [object-manager-port], sends: grpc, by: ip, from: [worker], when: *ray-node}

- name: Airflow
  source: https://github.com/apache/airflow/blob/main/airflow/utils/net.py
  # By default, a worker registers its name.
  keys: ["*core.hostname_callable=*get_host_ip_address"]
  roles:
    web: [argument=webserver|api-server]
    worker: [argument=worker]
  ports:
  # Only the logs of tasks need this call, and they can be in a shared store.
  - {number: 8793, keys: ["*worker_log_server_port"], sends: http, by: ip, from: [web], to: [worker], when: [argument=webserver|api-server|worker], likely: true}

# Java

- name: Keycloak
  source: https://www.keycloak.org/server/caching#network-ports
  images: [keycloak/keycloak, bitnami/keycloak, bitnamilegacy/keycloak, keycloak-rhel9]
  keys: [kc_cache_stack, kc_cache]
  unless: [kc_cache=local, cache=local, argument=start-dev, kc_cache_stack=udp|jdbc-ping-udp, cache-stack=udp|jdbc-ping-udp, "*jgroups_discovery_protocol"]
  announce: {keys: ["*cache-embedded-network-external-address", "*jgroups.external_addr"]}
  ports:
  # Older releases default to a stack with UDP, and to TCP without TLS.
  - number: 7800
    keys: &keycloak-port ["*cache-embedded-network-external-port", "*cache-embedded-network-bind-port", "*jgroups.bind.port", "*jgroups.tcp.port"]
    sends: tls
    by: ip
    unless: &plain-cache ["*cache-embedded-mtls-enabled=false"]
    likely: true
    sure: &tcp-stack [kc_cache_stack, cache-stack, "*jgroups.dns.query"]
  - {number: 7800, keys: *keycloak-port, sends: tcp, by: ip, when: *plain-cache, likely: true, sure: *tcp-stack}
  # Heartbeats on the first port also detect a failed member.
  - &failure-detection {number: 57800, offset: 50000, sends: tcp, by: ip, unless: ["*jgroups.fd.port-offset"], likely: true}

- name: Infinispan
  source: https://infinispan.org/docs/stable/titles/server/server.html#jgroups-ports_server
  images: [infinispan/server, datagrid-8-rhel8, datagrid-8-rhel9]
  announce: &jgroups-address {keys: ["*jgroups.external_addr", "*tcp.external_addr"]}
  ports:
  - {number: 7800, keys: &jgroups-port ["*jgroups.bind.port", "*jgroups.tcp.port", "*tcp.bind_port"], sends: tcp, by: ip}
  - *failure-detection

- name: WildFly
  source: https://docs.wildfly.org/35/High_Availability_Guide.html
  keys: ["*jgroups_ping_protocol", "*jgroups_discovery_protocol"]
  ports:
  - {number: 7600, sends: tcp, by: ip}
  - {number: 57600, sends: tcp, by: ip, likely: true}

- name: JGroups
  source: https://www.jgroups.org/manual5/index.html#TCP
  keys: ["*jgroups.dns.query", "*jgroups.dns.dns_query", "*dns_ping.dns_query", "*kube_ping.namespace", "*tcpping.initial_hosts", "*jgroups.bind.port", "*jgroups.tcp.port"]
  unless: ["*jgroups_ping_protocol", "*jgroups_discovery_protocol", kc_cache, kc_cache_stack, cache=local, argument=start-dev]
  announce: *jgroups-address
  ports:
  - {number: 7800, keys: *jgroups-port, sends: tcp, by: ip}

- name: Hazelcast
  source: https://docs.hazelcast.com/hazelcast/latest/clusters/network-configuration
  images: [hazelcast/hazelcast, hazelcast-enterprise]
  keys: ["*network.join.kubernetes.enabled", "*network.join.tcp-ip.enabled"]
  announce: {keys: ["*network.public-address"]}
  ports:
  - {number: 5701, keys: ["*network.port.port", "*hazelcast.network.port"], sends: tcp, by: ip, schemes: [hazelcast]}

- name: Ignite
  source: https://ignite.apache.org/docs/ignite2/latest/clustering/network-configuration
  images: [apacheignite/ignite, gridgain/community]
  # Ignite 3 has one port for its members.
  unless: [ignite_node_name, "*nodeFinder.netClusterNodes"]
  ports:
  - {number: 47500, sends: tcp, by: ip, likely: true}
  - {number: 47100, sends: none, by: ip, likely: true}

- name: Akka
  source: https://doc.akka.io/libraries/akka-core/current/remoting-artery.html
  keys: ["*akka.actor.provider=cluster", "*akka.cluster.seed-nodes", "*akka_cluster_bootstrap_service_name"]
  announce: {keys: ["*artery.canonical.hostname"]}
  ports:
  - {number: 25520, keys: ["*artery.canonical.port"], sends: tcp, by: ip, likely: true, sure: ["*artery.canonical.port"], schemes: [akka]}
  - {number: 8558, keys: ["*management.http.port"], sends: http, by: ip, when: ["*akka_cluster_bootstrap_service_name"], likely: true}

- name: Pekko
  source: https://pekko.apache.org/docs/pekko/current/remoting-artery.html
  keys: ["*pekko.actor.provider=cluster", "*pekko.cluster.seed-nodes", "*pekko_cluster_bootstrap_service_name"]
  announce: {keys: ["*artery.canonical.hostname"]}
  ports:
  - {number: 17355, keys: ["*artery.canonical.port"], sends: tcp, by: ip, likely: true, sure: ["*artery.canonical.port"], schemes: [pekko]}
  - {number: 7626, keys: ["*management.http.port"], sends: http, by: ip, when: ["*pekko_cluster_bootstrap_service_name"], likely: true}

- name: ZooKeeper
  source: https://zookeeper.apache.org/doc/current/zookeeperAdmin.html#sc_zkMulitServerSetup
  images: [zookeeper, cp-zookeeper]
  keys: [zoo_servers, zookeeper_servers, server.1]
  ports:
  - {number: 2888, keys: &ensemble [server.1, zoo_servers, zookeeper_servers], sends: tcp, by: name}
  - {number: 3888, keys: *ensemble, skip: 1, sends: tcp, by: name}
  - {number: 2181, sends: tcp}

- name: Kafka
  source: https://kafka.apache.org/documentation/#brokerconfigs_advertised.listeners
  keys: ["*advertised.listeners", "*controller.quorum.voters", "*controller.quorum.bootstrap.servers"]
  seeds: ["*controller.quorum.voters", "*controller.quorum.bootstrap.servers"]
  announce: {keys: ["*advertised.listeners"]}
  ports:
  - {number: 9093, keys: ["*controller.quorum.voters", "*controller.quorum.bootstrap.servers"], sends: tcp}
  # A broker can have several listeners, and replicates on one of them.
  - {number: 9092, keys: ["*advertised.listeners"], sends: tcp, by: name, unless: ["*process.roles=controller"], likely: true, clients: true}
  - {schemes: [plaintext, sasl_plaintext], sends: tcp}
  - {schemes: [sasl_ssl], sends: tls}

- name: Kafka Connect
  source: https://kafka.apache.org/documentation/#connect_rest
  images: [cp-kafka-connect, cp-server-connect, debezium/connect]
  keys: ["*rest.advertised.host.name"]
  announce: {keys: ["*rest.advertised.host.name"]}
  ports:
  - {number: 8083, keys: ["*rest.advertised.port", "*rest.port", connect_listeners, listeners], sends: http, by: ip, clients: true}

- name: Schema Registry
  source: https://docs.confluent.io/platform/current/schema-registry/installation/config.html
  images: [cp-schema-registry, bitnami/schema-registry]
  announce: {keys: [schema_registry_host_name, schema_registry_advertised_hostname, host.name]}
  ports:
  - {number: 8081, keys: [schema_registry_listeners, listeners], sends: http, by: name, clients: true}

- name: Cassandra
  source: https://cassandra.apache.org/doc/latest/cassandra/managing/configuration/cass_yaml_file.html
  images: [cassandra, cass-management-api]
  keys: [cassandra_broadcast_address, cassandra_listen_address]
  seeds: [cassandra_seeds, "*parameters.seeds"]
  announce: {keys: ["*broadcast_address"]}
  ports:
  - {number: 7000, keys: &storage-port [storage_port, cassandra_transport_port_number], sends: tcp, by: ip, unless: &encrypted ["*internode_encryption=all"]}
  # Before version 4, TLS has a port of its own.
  - {number: 7000, keys: *storage-port, sends: tls, by: ip, when: *encrypted, likely: true, sure: ["*legacy_ssl_storage_port_enabled=false"]}
  - {number: 7001, keys: [ssl_storage_port], sends: tls, by: ip, when: ["*legacy_ssl_storage_port_enabled"], likely: true}
  - {number: 9042, sends: tcp}

- name: ScyllaDB
  source: https://docs.scylladb.com/manual/stable/operating-scylla/admin.html#networking
  images: [scylladb/scylla, bitnami/scylladb]
  # Under its operator, each member has a Service of its own.
  unless: [nodes-broadcast-address-type=ServiceClusterIP|ServiceLoadBalancerIngress]
  seeds: [seeds, scylladb_seeds]
  announce: {keys: ["*broadcast_address", "*db_broadcast_address"]}
  ports:
  - {number: 7000, keys: [storage_port, scylladb_transport_port_number], sends: tcp, by: ip, unless: *encrypted}
  - {number: 7001, keys: [ssl_storage_port], sends: tls, by: ip, when: *encrypted}

- name: Elasticsearch
  source: https://www.elastic.co/docs/reference/elasticsearch/configuration-reference/networking-settings
  images: [elasticsearch, elasticsearch-oss]
  unless: &single-node [discovery.type=single-node]
  seeds: [discovery.seed_hosts, discovery.zen.ping.unicast.hosts, elasticsearch_cluster_hosts]
  announce: {keys: [transport.publish_host, network.publish_host, elasticsearch_advertised_hostname]}
  ports:
  - {number: 9300, keys: [transport.publish_port, transport.port, transport.tcp.port, elasticsearch_transport_port_number], sends: tcp, by: ip}
  - {number: 9200, sends: http}

- name: OpenSearch
  source: https://docs.opensearch.org/latest/install-and-configure/configuring-opensearch/network-settings/
  images: [opensearch]
  unless: *single-node
  seeds: [discovery.seed_hosts, opensearch_cluster_hosts]
  announce: {keys: [transport.publish_host, network.publish_host, opensearch_advertised_hostname]}
  ports:
  - number: 9300
    keys: &opensearch-port [transport.publish_port, transport.port, opensearch_transport_port_number]
    sends: tls
    by: ip
    unless: &no-security [plugins.security.disabled, disable_security_plugin]
  - {number: 9300, keys: *opensearch-port, sends: tcp, by: ip, when: *no-security}

- name: Solr
  source: https://solr.apache.org/guide/solr/latest/deployment-guide/taking-solr-to-production.html#solr-hostname
  images: [solr]
  announce: {keys: [solr_host_advertise, solr_host]}
  ports:
  - {number: 8983, keys: [solr_port_listen, solr_port, solr_port_number], sends: http, by: ip, when: [zk_host, solr_zk_hosts], clients: true}

- name: Trino
  source: https://github.com/trinodb/trino/blob/master/docs/src/main/sphinx/security/internal-communication.md
  images: [trino]
  roles: &query-roles
    coordinator: [coordinator=true]
    worker: [coordinator=false, node-scheduler.include-coordinator=true]
  announce: &node-address {keys: [node.internal-address]}
  ports: &query-ports
  - number: 8080
    keys: [http-server.http.port]
    sends: http
    by: ip
    to: [worker]
    when: [discovery.uri, coordinator=true|false]
    unless: [&internal-tls internal-communication.https.required, &own-name node.internal-address-source=fqdn, &given-name node.internal-address=*.svc*]
    shared: true
  - {number: 8080, keys: [http-server.http.port], sends: http, by: name, to: [worker], when: [*own-name, *given-name], unless: [*internal-tls], shared: true}
  - {number: 8443, keys: [http-server.https.port], sends: tls, by: ip, to: [worker], when: [*internal-tls], shared: true}

- name: Presto
  source: https://github.com/prestodb/presto-helm-charts
  images: [presto]
  roles: *query-roles
  announce: *node-address
  ports: *query-ports

- name: Druid
  source: https://github.com/apache/druid/blob/master/distribution/docker/druid.sh
  images: [apache/druid]
  roles:
    coordinator: [argument=coordinator]
    broker: [argument=broker]
    historical: [argument=historical]
    router: [argument=router]
    tasks: [argument=middleManager]
    other: [argument=overlord|indexer]
  announce: {keys: [druid.host]}
  # The image announces the pod's IP up to version 32, and its canonical name from then on.
  ports:
  - number: 8083
    keys: &druid-port [druid.plaintextPort]
    sends: http
    by: ip
    from: [broker]
    to: [historical]
    when: &druid-role [argument=coordinator|broker|historical|router|middleManager]
    likely: true
    sure: &druid-ip [druid.host=pod-ip, druid_set_host_ip=1]
    shared: true
  - {number: 8082, keys: *druid-port, sends: http, by: ip, from: [router], to: [broker], when: *druid-role, likely: true, sure: *druid-ip, shared: true}
  - {number: 8081, keys: *druid-port, sends: http, by: ip, from: [router, broker], to: [coordinator], when: *druid-role, shared: true, unchecked: true}
  - {number: 8091, keys: *druid-port, sends: http, by: ip, from: [coordinator], to: [tasks], when: *druid-role, shared: true, unchecked: true}

- name: Spark
  source: https://spark.apache.org/docs/latest/security.html#configuring-ports-for-network-security
  images: [spark]
  keys: [spark_mode, "argument=org.apache.spark.deploy.*", "*spark.driver.host"]
  roles:
    master: [spark_mode=master, argument=*deploy.master.master|*start-master.sh]
    worker: [spark_mode=worker, argument=*deploy.worker.worker|*start-worker.sh]
    driver: ["*spark.driver.host"]
  announce: {keys: [spark_local_hostname, "*spark.driver.host"]}
  workloads: [spark]
  ports:
  - {keys: [SPARK_WORKER_PORT, port], sends: tcp, by: ip, from: [master], to: [worker], when: [spark_mode, "argument=org.apache.spark.deploy.*|*start-master.sh|*start-worker.sh"]}
  - {keys: ["*spark.driver.port"], sends: tcp, by: ip, from: [worker], to: [driver], likely: true}
  - {keys: ["*spark.blockManager.port"], sends: tcp, by: ip, from: [worker], to: [worker], likely: true}
  # spark-submit sets these two for a driver on Kubernetes.
  - {number: 7078, sends: tcp, by: ip, when: ["*spark.kubernetes.submitInDriver"], from: [worker], to: [driver]}
  - {number: 7079, sends: tcp, by: ip, when: ["*spark.kubernetes.submitInDriver"], from: [worker], to: [driver]}
  - {number: 7077, sends: tcp, schemes: [spark], to: [master]}

- name: Flink
  source: https://nightlies.apache.org/flink/flink-docs-stable/docs/deployment/config/#hosts-and-ports
  images: [flink]
  keys: ["*jobmanager.rpc.address"]
  roles:
    jobmanager: [flink_mode=jobmanager, argument=jobmanager|standalone-job|*jobmanager.sh|*standalone-job.sh]
    taskmanager: [flink_mode=taskmanager, argument=taskmanager|*taskmanager.sh]
  announce: {keys: ["*taskmanager.host"]}
  workloads: [flink]
  ports:
  - {keys: ["*taskmanager.rpc.port", "*taskmanager.rpc.bind-port"], sends: tcp, by: ip, from: [jobmanager], to: [taskmanager], when: &flink-role [flink_mode, argument=*manager|*manager.sh|*standalone-job*]}
  - {keys: ["*taskmanager.data.port", "*taskmanager.data.bind-port"], sends: tcp, by: ip, from: [taskmanager], to: [taskmanager], when: *flink-role, likely: true}

- name: HDFS
  source: https://hadoop.apache.org/docs/stable/hadoop-project-dist/hadoop-hdfs/hdfs-default.xml
  keys: [argument=hdfs|*/hdfs]
  roles:
    namenode: [argument=namenode]
    datanode: [argument=datanode]
  announce: {cause: hdfs-port}
  workloads: [namenode]
  ports:
  - {number: 9866, keys: ["*dfs.datanode.address"], sends: tcp, by: ip, from: [datanode], to: [datanode], when: [argument=datanode], learned: true, likely: true}
  - {number: 9864, learned: true}
  - {number: 9865, learned: true}
  - {number: 9867, learned: true}
  - {number: 50010, learned: true}
  - {number: 50020, learned: true}
  - {number: 50075, learned: true}
  - {number: 50070}
  - {number: 8020, to: [namenode], clients: true}
  - {number: 9000, to: [namenode], clients: true}
  - {number: 9820, to: [namenode], clients: true}

# Erlang

- name: RabbitMQ
  source: https://www.rabbitmq.com/docs/networking#ports
  images: [rabbitmq]
  keys: [rabbitmq_nodename, "*cluster_formation.peer_discovery_backend"]
  announce: {keys: [rabbitmq_nodename]}
  ports:
  - {number: 5672, keys: [rabbitmq_node_port], sends: tcp, schemes: [amqp]}
  - {number: 4369, keys: [erl_epmd_port], sends: tcp, by: name, when: &formation ["*cluster_formation.peer_discovery_backend", rabbitmq_use_longname, rabbitmq_cluster_node_name]}
  - {number: 25672, offset: 20000, keys: [rabbitmq_dist_port, "*distribution.listener.port_range.min"], sends: tcp, by: name, when: *formation}
  - {number: 5671, sends: tls, schemes: [amqps]}
  - {number: 15672, sends: http}

- name: EMQX
  source: https://docs.emqx.com/en/emqx/latest/deploy/cluster/security.html
  images: [emqx, emqx-enterprise]
  announce: {keys: [emqx_host, emqx_node.name]}
  ports:
  - number: 4370
    sends: tcp
    by: ip
    when: &discovery ["*cluster.discovery_strategy=dns|k8s|static|etcd", "*cluster.discovery=dns|k8s|static|etcd"]
    unless: &by-name ["*cluster.k8s.address_type=hostname", "*cluster.dns.type=srv", "*cluster.dns.record_type=srv"]
  - {number: 4370, sends: tcp, by: name, when: *by-name}
  # The image turns off the mode in which this port follows from the node's name.
  - {number: 5369, keys: ["*rpc.tcp_server_port", "*rpc.server_port"], sends: tcp, by: ip, when: *discovery, unless: &stateless ["*rpc.port_discovery=stateless"]}
  - {number: 5370, sends: tcp, by: ip, when: *stateless, likely: true}

- name: VerneMQ
  source: https://docs.vernemq.com/vernemq-clustering/communication
  images: [vernemq]
  ports:
  - {number: 4369, sends: tcp, by: name, when: [&vernemq-names "*vernemq_discovery_kubernetes"]}
  - {number: 4369, sends: tcp, by: ip, when: [&vernemq-seed "*vernemq_discovery_node"]}
  # The image's start script sets the range of ports for Erlang.
  - {number: 9100, keys: &vernemq-port ["*erlang.distribution.port_range.minimum"], sends: tcp, by: name, when: [*vernemq-names], shared: true}
  - {number: 9100, keys: *vernemq-port, sends: tcp, by: ip, when: [*vernemq-seed], shared: true}
  - {number: 44053, keys: ["*listener.vmq.clustering"], sends: tcp, by: ip, when: [*vernemq-names, *vernemq-seed]}

- name: CouchDB
  source: https://docs.couchdb.org/en/stable/setup/cluster.html#ports-and-firewalls
  images: [couchdb]
  ports:
  - {number: 4369, sends: tcp, by: name, likely: true, sure: [cluster.seedlist]}
  # The image's vm.args sets this port.
  - {number: 9100, keys: ["*inet_dist_listen_min"], sends: tcp, by: name, likely: true, sure: [cluster.seedlist, "*inet_dist_listen_min"], shared: true}

- name: Erlang
  source: https://www.erlang.org/doc/apps/erts/erl_dist_protocol.html
  keys: [release_node=*@*, "name=*@pod-ip", "*node=*@pod-ip", "*node_name=*@pod-ip"]
  unless: [release_distribution=none, rabbitmq_nodename, "*emqx_node.name"]
  announce: {keys: [release_node]}
  ports:
  - {number: 4369, sends: tcp, by: ip, unless: ["*start_epmd=false", "*erl_epmd_port", erl_dist_port]}
  # With this variable, the start script of rebar3 runs no epmd. Other scripts may.
  - {number: 4369, sends: tcp, by: ip, when: [erl_dist_port], unless: ["*start_epmd=false", "*erl_epmd_port"], likely: true}
  - {keys: ["*inet_dist_listen_min", "*erl_dist_port", "*erl_epmd_node_listen_port", "*erl_epmd_port"], sends: tcp, by: ip, when: &fixed ["*inet_dist_listen_min", "*erl_dist_port", "*erl_epmd_node_listen_port", "*erl_epmd_port"]}
  # The image's vm.args can set the port too.
  - {keys: ["*inet_dist_listen_min"], words: [dist], sends: tcp, by: ip, unless: *fixed, likely: true}

# Databases and brokers

- name: MySQL
  source: https://dev.mysql.com/doc/mysql-port-reference/en/mysql-port-reference-tables.html
  images: [mysql, mariadb, percona-server, mariadb-galera, percona-xtradb-cluster, proxysql]
  keys: [program=mysqld|mariadbd]
  announce: {keys: ["*group_replication_local_address"]}
  ports:
  - {number: 3306, sends: none, schemes: [mysql, mariadb], words: [mysql, mariadb]}
  - {number: 3307, sends: none}
  - {number: 6033, sends: none}
  - {number: 33060}
  - {number: 33061, keys: ["*group_replication_local_address"], sends: tcp, by: name, when: ["*group_replication_group_seeds"], unless: &classic ["*group_replication_communication_stack=mysql"]}
  - {number: 3306, keys: ["*group_replication_local_address"], sends: none, by: name, when: *classic, shared: true}
  - {number: 33062}

- name: Galera
  source: https://galeracluster.com/library/documentation/firewall-settings.html
  images: [mariadb-galera, percona-xtradb-cluster]
  keys: ["*wsrep_cluster_address=gcomm*", "*galera_cluster_address=gcomm*"]
  unless: ["*wsrep_on=off|0|false"]
  seeds: ["*galera_cluster_address", "*wsrep_cluster_address"]
  announce: {keys: ["*wsrep_node_address", "*galera_node_address"]}
  ports:
  - {number: 4567, keys: &galera-port ["*gmcast.listen_addr", base_port, mysqld.base_port, galera.base_port, "*wsrep_node_address"], sends: none, by: ip, unless: &galera-tls ["*socket.ssl_key"], schemes: [gcomm]}
  - {number: 4568, offset: 1, keys: ["*ist.recv_addr"], sends: none, by: ip, unless: *galera-tls}
  - {number: 4567, keys: *galera-port, sends: tls, by: ip, when: *galera-tls, shared: true}
  - {offset: 1, keys: ["*ist.recv_addr"], sends: tls, by: ip, when: *galera-tls}
  - {number: 4444, keys: ["*wsrep_sst_receive_address"], sends: tcp, by: ip, unless: ["*wsrep_sst_method=mysqldump"]}

- name: Patroni
  source: https://patroni.readthedocs.io/en/latest/yaml_configuration.html
  images: [patroni, spilo-14, spilo-15, spilo-16, spilo-17, spilo-18]
  keys: [patroni_scope, patroni_kubernetes_pod_ip, "*restapi.connect_address", program=patroni]
  announce: {keys: ["*restapi.connect_address"]}
  ports:
  - {number: 8008, keys: ["*restapi.connect_address", "*restapi.listen"], sends: http, by: ip}
  - {number: 5432, keys: ["*postgresql.connect_address", "*postgresql.listen"], announce: ["*postgresql.connect_address"], sends: tcp, by: ip, clients: true, schemes: [postgres, postgresql]}

- name: MongoDB
  source: https://www.mongodb.com/docs/manual/reference/default-mongodb-port/
  images: [mongo, mongodb, mongodb-sharded, percona-server-mongodb, mongodb-community-server]
  keys: [program=mongod]
  announce: {keys: [mongodb_advertised_hostname]}
  ports:
  # An option of the URL decides whether a client uses TLS.
  - {number: 27017, schemes: [mongodb]}
  - number: 27017
    keys: &mongod-port [port, net.port, mongodb_port_number]
    sends: tcp
    by: name
    when: [replSet, "*replication.replSetName", mongodb_replica_set_name]
    unless: [argument=--shardsvr|--configsvr, sharding.clusterRole]
    clients: true
  - {number: 27018, keys: *mongod-port, sends: tcp, by: name, when: [argument=--shardsvr, sharding.clusterRole=shardsvr]}
  - {number: 27019, keys: *mongod-port, sends: tcp, by: name, when: [argument=--configsvr, sharding.clusterRole=configsvr]}

- name: CockroachDB
  source: https://www.cockroachlabs.com/docs/stable/cockroach-start#networking
  images: [cockroach]
  unless: [argument=start-single-node]
  seeds: [join]
  announce: {keys: [advertise-addr, advertise-host]}
  ports:
  - {number: 26257, keys: [advertise-addr, listen-addr, port], sends: tls, by: name, when: [join], unless: &insecure [argument=--insecure|--insecure=true], clients: true}
  - {number: 26257, keys: [advertise-addr, listen-addr, port], sends: grpc, by: name, when: *insecure, clients: true}

- name: ClickHouse
  source: https://clickhouse.com/docs/guides/sre/network-ports
  images: [clickhouse, clickhouse-server]
  announce: {keys: ["*interserver_http_host"]}
  ports:
  - {number: 9009, keys: ["*interserver_http_port"], sends: http, by: name, when: ["*zookeeper.node.host"], unless: ["*interserver_https_port"], likely: true}
  # Only distributed queries make this call.
  - {number: 9000, keys: ["*shard.replica.port", clickhouse.tcp_port], announce: &shards ["*shard.replica.host"], sends: tcp, by: name, when: *shards, likely: true, clients: true}
  - {number: 9000, sends: tcp}

- name: ClickHouse Keeper
  source: https://clickhouse.com/docs/guides/sre/network-ports
  images: [clickhouse-keeper]
  keys: &keepers ["*raft_configuration.server.hostname"]
  announce: {keys: *keepers}
  ports:
  # The number is only recommended.
  - {number: 9234, keys: &keeper-port ["*raft_configuration.server.port", clickhouse_keeper_raft_port], sends: tcp, by: name, likely: true, sure: *keeper-port}
  - {number: 9181, sends: tcp}

- name: etcd
  source: https://etcd.io/docs/latest/op-guide/clustering/
  images: [etcd]
  keys: ["*initial-advertise-peer-urls"]
  announce: {keys: ["*initial-advertise-peer-urls"]}
  ports:
  - {number: 2380, keys: ["*initial-advertise-peer-urls", "*listen-peer-urls"], sends: http, by: name, when: ["*initial-advertise-peer-urls"]}
  - {number: 2379, sends: http}

- name: Vault
  source: https://developer.hashicorp.com/vault/docs/concepts/ha#server-to-server-communication
  images: [vault, vault-enterprise, openbao]
  announce: {keys: [vault_cluster_addr, bao_cluster_addr, cluster_addr]}
  ports:
  - {number: 8201, keys: [vault_cluster_addr, bao_cluster_addr, cluster_addr], sends: tls, by: ip, when: [vault_cluster_addr, bao_cluster_addr, cluster_addr]}

- name: Redis Cluster
  source: https://redis.io/docs/latest/operate/oss_and_stack/management/scaling/
  # The script of Bitnami's images turns on the cluster mode, and announces the pod's IP.
  keys: ["*cluster-enabled=yes", redis_nodes, valkey_nodes]
  announce: {keys: ["*cluster-announce-ip", redis_nodes, valkey_nodes], cause: redis-port, needs: --cluster-announce-ip}
  workloads: [cluster]
  ports:
  - {number: 6379, keys: [port, redis_port, redis_port_number, valkey_port_number, tls-port, redis_tls_port_number], sends: tcp, by: ip, clients: true, learned: true, schemes: [redis], words: [redis, valkey]}
  - {number: 16379, offset: 10000, keys: [cluster-announce-bus-port, cluster-port], sends: tcp, by: ip, learned: true}
  - {number: 6379, sends: tls, schemes: [rediss]}

- name: Redis Sentinel
  source: https://redis.io/docs/latest/operate/oss_and_stack/management/sentinel/#sentinel-docker-nat-and-possible-issues
  keys: [replicaof, slaveof, sentinel=monitor]
  roles:
    replica: [replicaof, slaveof]
    sentinel: [sentinel=monitor]
  announce: {keys: [replica-announce-ip, slave-announce-ip], cause: sentinel-port, needs: --replica-announce-ip, roles: [replica]}
  ports:
  - {number: 6379, keys: [redis_port, valkey_port, port, tls-port], sends: tcp, by: ip, from: [sentinel], to: [replica], clients: true, learned: true}
  - {number: 26379, keys: ["*sentinel_port_number", "*sentinel_port", port, tls-port], sends: tcp, by: ip, from: [sentinel], to: [sentinel], learned: true}

- name: NATS
  source: https://docs.nats.io/running-a-nats-service/configuration/clustering
  images: [nats]
  keys: [program=nats-server]
  seeds: [routes, cluster.routes]
  announce: {keys: [cluster_advertise, cluster.advertise], cause: nats-port}
  ports:
  # A server that opens a route sends first, unlike a client or a leaf node.
  - {number: 6222, keys: [cluster.port, cluster.listen, cluster], sends: tcp, by: ip, when: [routes, cluster.routes], learned: true}
  - {number: 4222, keys: [port, listen], sends: none, schemes: [nats], words: [nats]}
  - {number: 7422, keys: [leafnodes.port, leafnodes.listen], sends: none, schemes: [nats-leaf]}

- name: Qdrant
  source: https://qdrant.tech/documentation/guides/distributed_deployment/
  images: [qdrant]
  announce: {keys: [uri, qdrant_uri]}
  ports:
  - {number: 6335, keys: ["*cluster.p2p.port"], sends: grpc, by: name, when: ["*cluster.enabled"], unless: &peer-tls ["*cluster.p2p.enable_tls"]}
  - {number: 6335, keys: ["*cluster.p2p.port"], sends: tls, by: name, when: *peer-tls, unless: ["*cluster.enabled=false"]}

- name: Prometheus
  source: https://prometheus.io/docs/prometheus/latest/configuration/configuration/#kubernetes_sd_config
  scraper: [prometheus, prometheus-agent, prometheus-server, vmagent]
  workloads: [prometheus, scrape, vmagent, grafana-agent, alloy, otel, opentelemetry, telegraf]
  ports: [{number: 9090, sends: http}, {number: 9100, sends: http}, {number: 9121, sends: http}, {number: 15020, sends: http}]

- name: Jenkins
  source: https://www.jenkins.io/doc/book/security/services/
  images: [jenkins/jenkins]
  ports: [{number: 50000, sends: tcp}]

# Protocols

- name: HTTP
  source: &iana https://www.iana.org/assignments/service-names-port-numbers/
  ports:
  - {number: 80, sends: http, schemes: [http, ws]}
  - {number: 3000, sends: http}
  - {number: 8000, sends: http}
  - {number: 8080, sends: http}
  - {number: 8888, sends: http}

- name: HTTP/2
  source: https://www.rfc-editor.org/rfc/rfc9113
  ports: [{number: 80, sends: http2, schemes: [h2c]}, {sends: grpc, schemes: [grpc, dns]}, {number: 50051}]

- name: TLS
  source: *iana
  ports:
  - {number: 443, sends: tls, schemes: [https, wss, grpcs]}
  - {number: 6443, sends: tls}
  - {number: 8443, sends: tls}
  - {number: 9443, sends: tls}
  - {sends: tls, schemes: [tls, ssl, ldaps]}

- {name: TCP, source: *iana, ports: [{sends: tcp, schemes: [tcp, ldap]}]}
- {name: SMTP, source: *iana, ports: [{number: 25, sends: none, schemes: [smtp], words: [smtp]}, {number: 587, sends: none}, {number: 2525, sends: none}]}
- {name: FTP, source: *iana, ports: [{number: 21, sends: none, schemes: [ftp], words: [ftp]}]}
# Only some clients of SSH wait for the server. That of OpenSSH does not.
- {name: SSH, source: *iana, ports: [{number: 22, sends: none, words: [ssh, sftp], unchecked: true}]}
- {name: Telnet, source: *iana, ports: [{number: 23, sends: none, words: [telnet], unchecked: true}]}
- {name: POP3, source: *iana, ports: [{number: 110, sends: none, words: [pop3]}]}
- {name: IMAP, source: *iana, ports: [{number: 143, sends: none, words: [imap]}]}
- {name: VNC, source: *iana, ports: [{number: 5900, sends: none, words: [vnc]}]}
