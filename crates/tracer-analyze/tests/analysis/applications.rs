//! The calls between the members of the applications in the table.

use crate::manifests::{analyze, apply_patches, config, errors, headless, list_calls, object, workload};
use serde_json::Value;
use tracer_api::Severity;

mod roles;

const RING: &str = "common: {ring: {kvstore: {store: memberlist}}}\nmemberlist:\n  join_members: [all]\n";

/// A container, its file, and the ports on which three replicas fail without a Service.
const SYSTEMS: &[(&str, (&str, &str), &[u16])] = &[
    ("image: grafana/loki:3", ("loki.yaml", RING), &[7946, 9095]),
    ("image: grafana/loki:3", ("loki.yaml", "common: {ring: {kvstore: {store: inmemory}}}"), &[]),
    (
        "image: grafana/mimir, args: [-server.grpc-listen-port=9000, -memberlist.join=all, -memberlist.bind-port=7000]",
        NONE,
        &[7000, 9000],
    ),
    ("image: grafana/tempo", NONE, &[]),
    ("image: example/ring", ("ring.yaml", RING), &[7946]),
    ("image: prom/alertmanager, args: [--cluster.peer, 'db-0.db:9094']", NONE, &[9094]),
    ("image: prom/alertmanager, args: [--cluster.listen-address=, --log.level=info]", NONE, &[]),
    ("image: temporalio/server, env: [{name: SERVICES, value: history}]", NONE, &[6934, 7234]),
    ("image: keycloak/keycloak, env: [{name: KC_CACHE_STACK, value: kubernetes}]", NONE, &[7800]),
    ("image: keycloak/keycloak, args: [start-dev, --cache-stack=tcp]", NONE, &[]),
    ("image: infinispan/server", NONE, &[7800]),
    (
        "image: app",
        ("a.xml", "<config><TCP bind_port='${port:7900}'/><dns.DNS_PING dns_query='db'/></config>"),
        &[7900],
    ),
    ("image: hazelcast/hazelcast", ("a.yaml", "hazelcast: {network: {port: {port: 5801}}}"), &[5801]),
    (
        "image: app, env: [{name: RELEASE_NODE, value: app@$(POD_IP)}, {name: ERL_FLAGS, value: -kernel inet_dist_listen_min 9100}]",
        NONE,
        &[4369, 9100],
    ),
    ("image: mariadb, args: ['--wsrep-cluster-address=gcomm://db']", NONE, &[4444, 4567, 4568]),
    ("image: mariadb", ("my.cnf", "[galera]\nwsrep_on=OFF\nwsrep_cluster_address=gcomm://\n"), &[]),
    ("image: mariadb", NONE, &[]),
    ("image: zookeeper", ("zoo.cfg", "server.1=$A:2000:3000\n"), &[2000, 3000]),
    ("image: app", ("a.properties", "advertised.listeners=INTERNAL://${POD_IP}:9094\n"), &[9094]),
    ("image: confluentinc/cp-kafka-connect", NONE, &[8083]),
    ("image: cassandra:5", NONE, &[7000]),
    ("image: docker.elastic.co/elasticsearch/elasticsearch:9", NONE, &[9300]),
    ("image: elasticsearch, env: [{name: discovery.type, value: single-node}]", NONE, &[]),
    (
        "image: nats",
        ("nats.conf", "port: 4222\ncluster {\n  port: 6000\n  routes = [\"nats://other:6000\"]\n}\n"),
        &[6000],
    ),
    ("image: nats", ("nats.conf", "port: 4222\n"), &[]),
    ("image: hashicorp/vault, env: [{name: VAULT_CLUSTER_ADDR, value: 'https://$(POD_IP):8201'}]", NONE, &[8201]),
    ("image: hashicorp/consul, args: [agent, -server, -retry-join=db]", NONE, &[8300, 8301]),
    (
        "image: hashicorp/consul",
        ("a.hcl", "server = true\nretry_join = [\"db\"]\nports {\n  serf_lan = 9301\n}\n"),
        &[8300, 9301],
    ),
    ("image: app, env: [{name: PATRONI_SCOPE, value: db}]", NONE, &[5432, 8008]),
    ("image: mongo, args: [--replSet, rs0]", NONE, &[27017]),
    ("image: mongo", NONE, &[]),
    ("image: etcd, args: ['--initial-advertise-peer-urls=http://localhost:2380']", NONE, &[]),
    (
        "image: redis, args: [--cluster-enabled, 'yes', --port, '7000', --cluster-announce-ip, $(POD_IP)]",
        NONE,
        &[7000, 17000],
    ),
    ("image: redis, args: [--cluster-enabled, 'no']", NONE, &[]),
    ("image: rabbitmq, env: [{name: RABBITMQ_USE_LONGNAME, value: 'true'}]", NONE, &[4369, 25672]),
    ("image: solr, env: [{name: ZK_HOST, value: zk}]", NONE, &[8983]),
    ("image: emqx/emqx, env: [{name: EMQX_CLUSTER__DISCOVERY_STRATEGY, value: dns}]", NONE, &[4370, 5369]),
    ("image: couchdb", ("seeds.ini", "[cluster]\nseedlist = a,b\n"), &[4369, 9100]),
    ("image: milvus, args: [run, standalone]", NONE, &[]),
    ("image: app, args: [run, datanode]", NONE, &[]),
    ("image: mariadb-galera, env: [{name: DATABASE_PORT, value: '3306'}]", NONE, &[4444, 4567, 4568]),
    ("image: mongo, args: [--shardsvr, --replSet, one]", NONE, &[27018]),
    ("image: mongo, args: [--shardsvr, --replSet, one, --port, '27017']", NONE, &[27017]),
    ("image: mongo", ("mongod.conf", "sharding: {clusterRole: configsvr}\nreplication: {replSetName: a}"), &[27019]),
    ("image: vernemq, env: [{name: DOCKER_VERNEMQ_DISCOVERY_KUBERNETES, value: '1'}]", NONE, &[4369, 9100, 44053]),
    ("image: app", ("a.env", "RELEASE_NODE=app@$POD_IP\nERL_DIST_PORT=9200"), &[9200]),
    ("image: vernemq", NONE, &[]),
    ("image: rabbitmq", ("a.env", "RABBITMQ_USE_LONGNAME=true\nRABBITMQ_NODE_PORT=5000"), &[4369, 25000]),
    ("image: clickhouse-keeper", ("a.yaml", "raft_configuration: {server: {port: 9444}}"), &[9444]),
    ("image: scylladb/scylla", ("a.yaml", "server_encryption_options: {internode_encryption: all}"), &[7001]),
    ("image: mariadb-galera, args: [--wsrep-sst-method=mysqldump]", NONE, &[4567, 4568]),
    (
        "image: redis",
        ("a.conf", "cluster-enabled yes\nport 0\ntls-port 7000\ncluster-announce-ip $POD_IP"),
        &[7000, 17000],
    ),
    ("image: cockroach, args: [start-single-node, --insecure]", NONE, &[]),
    ("image: temporalio/server, args: [--service, internal-frontend]", NONE, &[6936]),
    ("image: grafana/mimir, args: [-target=alertmanager]", NONE, &[9095]),
    ("image: grafana/pyroscope, args: [-target=all, -memberlist.join=all]", NONE, &[4040, 7946]),
    ("image: grafana/pyroscope", NONE, &[]),
    ("image: grafana/alloy, args: [run, --cluster.enabled, --cluster.join-addresses=db]", NONE, &[12345]),
    ("image: grafana/agent, args: [--cluster.enabled=true, '--server.http.listen-addr=0.0.0.0:80']", NONE, &[80]),
    ("image: grafana/alloy, args: [run, --cluster.enabled=false]", NONE, &[]),
    ("image: grafana/grafana", ("grafana.ini", "[unified_alerting]\nha_peers = other:9094"), &[9094]),
    ("image: grafana/grafana", ("grafana.ini", "[unified_alerting]\nha_peers =\nenabled = true"), &[]),
    ("image: quickwit", ("node.yaml", "peer_seeds: [db]\ngossip_listen_port: 7282"), &[7281]),
    ("image: quickwit", NONE, &[]),
    ("image: app, env: [{name: ZO_LOCAL_MODE, value: 'false'}]", NONE, &[5081]),
    ("image: typesense, args: [--nodes, /config/nodes]", NONE, &[8107, 8108]),
    ("image: typesense", NONE, &[]),
    ("image: dask/dask, args: [dask, worker, --worker-port, '9000']", NONE, &[9000]),
    (
        "image: rayproject/ray, args: [--address=head, --node-manager-port=6380, --object-manager-port=6381]",
        NONE,
        &[6380, 6381],
    ),
    ("image: prestodb/presto", ("config.properties", "coordinator=false"), &[8080]),
    ("image: trino", ("config.properties", "coordinator=false\ninternal-communication.https.required=true"), &[8443]),
    ("image: trino", NONE, &[]),
];
const NONE: (&str, &str) = ("empty", "");

#[test]
fn finds_and_repairs_the_calls_of_each_system() {
    let mut differences = Vec::new();
    for &(container, file, ports) in SYSTEMS {
        let objects =
            |replicas| [workload("db", replicas, container), headless("db", "{name: tcp, port: 1}"), config(&[file])];
        let answer = analyze(&objects(3));
        let mut found: Vec<u16> =
            answer.findings[..answer.errors].iter().flat_map(|own| &own.calls).map(|own| own.port).collect();
        found.sort_unstable();
        found.dedup();
        let (left, alone) = (errors(&apply_patches(&objects(3))), analyze(&objects(1)));
        if found != ports || !left.is_empty() || alone.errors + alone.hints > 0 {
            differences.push(format!(
                "{container} with {file:?}: {found:?}; after the patches: {left}; alone: {}",
                list_calls(&alone, Severity::Error)
            ));
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

fn ring(targets: &[&str], ports: &str) -> Vec<Value> {
    let member = |target: &&str| workload(target, 1, &format!("image: grafana/loki, args: [-target={target}]"));
    targets.iter().map(member).chain([headless("all", ports), config(&[("loki.yaml", RING)])]).collect()
}

#[test]
fn the_members_of_a_ring_call_each_other_by_their_roles() {
    let targets = ["distributor", "ingester", "compactor"];
    assert_eq!(
        errors(&ring(&targets, "{name: tcp, port: 7946}, {name: grpc, port: 9095}")),
        "distributor>ingester:9095"
    );
    assert_eq!(errors(&ring(&targets, "{name: tcp, port: 7946}, {name: tcp-grpc, port: 9095}")), "");
    let broken = ring(&targets, "{name: http, port: 7946}, {name: tcp-grpc, port: 9095}");
    let answer = analyze(&broken);
    assert_eq!(
        (answer.errors, answer.findings[0].calls.len(), answer.findings[0].changes.len()),
        (1, 6, 1),
        "{answer:#?}"
    );
    assert_eq!(errors(&apply_patches(&broken)), "");
}

#[test]
fn a_component_outside_the_ring_does_not_gossip() {
    let mut objects =
        ring(&["ingester", "querier", "query-frontend"], "{name: tcp, port: 7946}, {name: tcp-grpc, port: 9095}");
    objects[2]["spec"]["template"]["metadata"]["labels"]["all"] = "no".into();
    assert_eq!(errors(&objects), "");
}

#[test]
fn only_queriers_call_the_ips_of_the_frontend() {
    let mut objects = ring(&["querier", "compactor", "query-frontend"], "{name: tcp, port: 7946}");
    objects[4] = config(&[("loki.yaml", "frontend_worker: {frontend_address: 'query-frontend:9095'}")]);
    objects.push(headless("query-frontend", "{name: grpc, port: 9095}"));
    assert_eq!(errors(&objects), "querier>query-frontend:9095");
}

#[test]
fn workloads_with_other_seeds_are_other_clusters() {
    let node = |name, seed| {
        workload(name, 1, &format!("image: elasticsearch, env: [{{name: discovery.seed_hosts, value: {seed}}}]"))
    };
    assert_eq!(errors(&[node("a", "one"), node("b", "one"), node("c", "two"), config(&[])]), "a>b:9300 b>a:9300");
}

#[test]
fn a_random_port_names_its_setting() {
    let flink = |properties: &str| {
        let role = |name| workload(name, 1, &format!("image: flink, args: [{name}]"));
        analyze(&[role("jobmanager"), role("taskmanager"), config(&[("config.yaml", properties)])])
    };
    let random = flink("jobmanager: {rpc: {port: 6123}}");
    assert!(random.errors == 1 && random.findings[0].remedy.contains("`taskmanager.rpc.port`"), "{random:#?}");
    assert_eq!(list_calls(&flink("taskmanager.rpc.port: 6122"), Severity::Error), "jobmanager>taskmanager:6122");
}

#[test]
fn a_default_is_only_likely_if_a_file_is_missing() {
    let answer = analyze(&[workload("db", 3, "image: cassandra")]);
    assert_eq!((answer.errors, list_calls(&answer, Severity::Hint)), (0, "db>db:7000".to_owned()));
}

#[test]
fn opens_no_policy_for_a_port_that_no_member_calls() {
    let policy = object(
        "networking.k8s.io/v1",
        "NetworkPolicy",
        "db",
        "{podSelector: {}, ingress: [{ports: [{port: 2888}, {port: 3888}]}]}",
    );
    let ports = "{name: tcp-a, port: 2888}, {name: tcp-b, port: 3888}";
    let analyze_image = |image: &str| {
        let container = format!("image: {image}, ports: [{{name: cluster-admin, containerPort: 8080}}]");
        analyze(&[workload("db", 3, &container), headless("db", ports), config(&[]), policy.clone()])
    };
    assert_eq!(analyze_image("zookeeper").findings, []);
    let unknown = analyze_image("other");
    assert_eq!((unknown.errors, unknown.hints, unknown.guesses, unknown.findings[0].changes.len()), (0, 0, 1, 0));
}

#[test]
fn the_routes_of_nats_do_not_wait_for_the_server() {
    let set = workload("db", 3, "image: nats, args: [--routes, 'nats://db-1.db:6222']");
    let answer = analyze(&[set, headless("db", "{name: tcp-client, port: 4222}")]);
    assert!(answer.errors > 0 && answer.findings.iter().flat_map(|own| &own.calls).all(|own| own.send == "tcp"));
}
