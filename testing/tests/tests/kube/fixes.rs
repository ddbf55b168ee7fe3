//! Runs the commands of fixes in a shell, exactly as they are printed. Each fix must repair its call. A fix may change
//! only the fields in its patch, no matter which tool created the object.

use crate::{account, apply_roles, namespace, peer_authentication, start_server, write_kubeconfig};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use tracer_lab::kubernetes::{ApiServer, ApiServerOptions, parse_objects};

/// The tools with which users create objects. Each entry has a name for the tool, and a `kubectl` command that creates
/// objects in the same way. For each tool, the API server records different `managedFields`.
///
/// Helm uses the field manager name `helm`. Helm 3 sends a create request, and Helm 4 uses server-side apply.
const MANAGERS: [(&str, &str); 5] = [
    ("apply", "kubectl apply -f -"),
    ("create", "kubectl create -f -"),
    ("server", "kubectl apply --server-side -f -"),
    ("helm3", "kubectl create --field-manager=helm -f -"),
    ("helm4", "kubectl apply --server-side --field-manager=helm -f -"),
];

/// A call that is rejected because of an existing object. Each scenario has its own namespaces.
struct Scenario {
    /// A name for the change that the fix makes. It is also the prefix of the scenario's namespaces.
    name: &'static str,
    /// The existing objects, as YAML without a namespace. Each tool in `MANAGERS` creates its own copy of them.
    objects: &'static str,
    from: &'static str,
    port: u16,
    send: &'static str,
}

/// One scenario for each way in which a fix changes an existing object.
const SCENARIOS: [Scenario; 9] = [
    Scenario {
        name: "port-added",
        objects: "
apiVersion: v1
kind: Service
metadata: {name: db, labels: {team: data}, annotations: {note: mine}}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: db}, ports: [{name: tcp-a, port: 9000}]}
",
        from: "client",
        port: 7777,
        send: "tcp",
    },
    Scenario {
        name: "protocol-set",
        // Both Services declare port 9000 of the pod, and Istio takes the port's protocol from the older Service. The
        // fix changes the protocol in `db-peers`. For this change to take effect, `db-peers` must be the older Service,
        // so it is created first.
        objects: "
apiVersion: v1
kind: Service
metadata: {name: db-peers}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: http-a, port: 9000}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {sessionAffinity: ClientIP, selector: {app: db}, ports: [{name: http-a, port: 9000}, {name: http-b, port: 9001}]}
",
        from: "client",
        port: 9000,
        send: "tcp",
    },
    Scenario {
        // Two ports have the same number. The fix must change the TCP port.
        name: "tcp-port-changed",
        objects: "
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  clusterIP: None
  selector: {app: db}
  ports: [{name: gossip, port: 9000, protocol: UDP}, {name: http-a, port: 9000}]
",
        from: "client",
        port: 9000,
        send: "tcp",
    },
    Scenario {
        name: "exported",
        objects: "
apiVersion: v1
kind: Service
metadata: {name: db, annotations: {note: mine, networking.istio.io/exportTo: .}}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp-a, port: 9000}]}
",
        from: "elsewhere/client",
        port: 9000,
        send: "tcp",
    },
    Scenario {
        name: "port-mtls",
        objects: "
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: own, labels: {team: data}}
spec: {selector: {matchLabels: {app: db}}, mtls: {mode: STRICT}, portLevelMtls: {'80': {mode: DISABLE}}}
",
        from: "plain",
        port: 9000,
        send: "tcp",
    },
    Scenario {
        name: "host-tls",
        objects: "
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp-a, port: 9000}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: own}
spec:
  host: db
  trafficPolicy: {connectionPool: {tcp: {maxConnections: 7}}, tls: {mode: DISABLE}}
  subsets: [{name: one, labels: {version: one}}]
",
        from: "client",
        port: 9000,
        send: "tcp",
    },
    Scenario {
        name: "port-tls",
        objects: "
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp-a, port: 9000}, {name: tcp-b, port: 9001}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: own}
spec:
  host: db
  trafficPolicy:
    portLevelSettings:
    - {port: {number: 9001}, tls: {mode: DISABLE}}
    - {port: {number: 9000}, connectionPool: {tcp: {maxConnections: 7}}, tls: {mode: DISABLE}}
",
        from: "client",
        port: 9000,
        send: "tcp",
    },
    Scenario {
        name: "egress-added",
        objects: "
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp-a, port: 9000}]}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: own}
spec: {outboundTrafficPolicy: {mode: REGISTRY_ONLY}, egress: [{hosts: [istio-system/*]}]}
",
        from: "client",
        port: 9000,
        send: "tcp",
    },
    Scenario {
        // The pod `bare` has a sidecar, but lacks the label `security.istio.io/tlsMode`. Without this label, the
        // sidecars of clients send plaintext to the pod. The fix adds the label.
        name: "label-added",
        objects: "
apiVersion: v1
kind: Service
metadata: {name: bare}
spec: {clusterIP: None, selector: {app: bare}, ports: [{name: tcp-a, port: 9000}]}
",
        from: "client",
        port: 9000,
        send: "tcp",
    },
];

/// Calls whose fix is a new object. Each tuple has the namespace, client, server, port, and the kind of the object.
const NEW_OBJECTS: [(&str, &str, &str, u16, &str); 4] = [
    ("new-service", "client", "db", 7777, "Service"),
    ("new-policy", "plain", "db", 9000, "PeerAuthentication"),
    ("new-rule", "client", "db", 9000, "DestinationRule"),
    ("new-entry", "client", "203.0.113.7", 443, "ServiceEntry"),
];

/// The existing objects for the calls in `NEW_OBJECTS`. In the namespace `new-rule`, the client's proxy sends
/// plaintext, because the namespace's PeerAuthentication has the mode DISABLE. The server's proxy rejects plaintext,
/// because the workload's own PeerAuthentication has the mode STRICT.
const EXISTING_OBJECTS: &str = "
apiVersion: v1
kind: Node
metadata: {name: n1}
---
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: own, namespace: new-entry}
spec: {outboundTrafficPolicy: {mode: REGISTRY_ONLY}, egress: [{hosts: ['*/*']}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: new-rule}
spec: {clusterIP: None, selector: {app: db}, ports: [{name: tcp-a, port: 9000}]}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: default, namespace: new-rule}
spec: {mtls: {mode: DISABLE}}
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: own, namespace: new-rule}
spec: {selector: {matchLabels: {app: db}}, mtls: {mode: STRICT}}
";

/// A cluster in which each namespace has the same four pods.
struct TestCluster {
    server: ApiServer,
    ips: BTreeMap<String, String>,
}

impl TestCluster {
    async fn new(namespaces: &[String]) -> Self {
        let server = start_server(ApiServerOptions::default()).await;
        apply_roles(&server).await;
        let mut cluster = Self { server, ips: BTreeMap::new() };
        for name in namespaces {
            cluster.apply(&namespace(name)).await;
            cluster.apply(&peer_authentication(name, "STRICT")).await;
            for (pod, injected, labelled) in
                [("client", true, true), ("db", true, true), ("plain", false, false), ("bare", true, false)]
            {
                cluster.create_pod(name, pod, injected, labelled).await;
            }
        }
        cluster
    }

    async fn apply(&self, object: &Value) {
        self.server.admin().apply(object).await.unwrap();
    }

    async fn create_pod(&mut self, namespace: &str, name: &str, injected: bool, labelled: bool) {
        let number = self.ips.len();
        let ip = format!("10.9.{}.{}", number / 250, number % 250 + 1);
        let mut pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": { "name": name, "namespace": namespace, "labels": { "app": name }, "annotations": { "note": "mine" } },
            "spec": { "nodeName": "n1", "containers": [{ "name": "app", "image": "app" }] },
        });
        // A fix opens only ports that the pod declares.
        pod["spec"]["containers"][0]["ports"] = json!([{ "containerPort": 7777 }, { "containerPort": 9000 }]);
        if injected {
            pod["metadata"]["annotations"]["sidecar.istio.io/status"] = json!(r#"{"revision":"default"}"#);
            pod["spec"]["initContainers"] = json!([{ "name": "istio-init", "image": "proxyv2:1.30.3" }]);
            let proxy = json!({ "name": "istio-proxy", "image": "proxyv2:1.30.3" });
            pod["spec"]["containers"].as_array_mut().unwrap().push(proxy);
        }
        if labelled {
            pod["metadata"]["labels"]["security.istio.io/tlsMode"] = json!("istio");
        }
        self.apply(&pod).await;
        let ready = json!([{ "type": "Ready", "status": "True" }]);
        let status =
            json!({ "status": { "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }], "conditions": ready } });
        self.server.admin().patch(&pod, "/status", &status).await.unwrap();
        self.ips.insert(format!("{namespace}/{name}"), ip);
    }

    /// Runs a script and returns its output. Panics if it fails.
    fn shell(&self, script: &str, input: &str) -> String {
        let mut shell = self.server.shell(script).unwrap();
        let mut child = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{script}\n{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns all objects that a fix may change. Leaves out the fields that the API server sets at every update.
    fn objects(&self) -> BTreeMap<String, Value> {
        let kinds = "services,pods,peerauthentications,destinationrules,sidecars,serviceentries";
        let list: Value = serde_json::from_str(&self.shell(&format!("kubectl get {kinds} -A -o json"), "")).unwrap();
        let mut objects = BTreeMap::new();
        for object in list["items"].as_array().unwrap() {
            let mut object = object.clone();
            let metadata = object["metadata"].as_object_mut().unwrap();
            for managed in ["managedFields", "resourceVersion", "generation"] {
                metadata.remove(managed);
            }
            // This label only makes istiod push a Service again.
            let labels = metadata.entry("labels").or_insert(json!({}));
            labels.as_object_mut().unwrap().remove("mesh-tracer/pushed");
            if let Some(ports) = object["spec"]["ports"].as_array() {
                // Turn the list of ports into a map. A strategic merge patch inserts a new port at the start of the
                // list, so a comparison by index would show all other ports as changed.
                let by_number =
                    ports.iter().map(|port| (format!("{}{}", port["protocol"], port["port"]), port.clone()));
                object["spec"]["ports"] = by_number.collect();
            }
            objects.insert(key(&object), object);
        }
        objects
    }

    /// Creates the EndpointSlices, because this cluster has no endpoint controller.
    async fn create_endpoint_slices(&self) {
        for (_, service) in self.objects().into_iter().filter(|(_, object)| object["kind"] == "Service") {
            let namespace = service["metadata"]["namespace"].as_str().unwrap();
            let Some(app) = service["spec"]["selector"]["app"].as_str() else { continue };
            let name = service["metadata"]["name"].as_str().unwrap();
            let ports = service["spec"]["ports"].as_object().unwrap().values();
            let ports = ports
                .map(|port| json!({ "name": port["name"], "port": port["targetPort"], "protocol": port["protocol"] }));
            self.apply(&json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
                "metadata": { "name": name, "namespace": namespace, "labels": { "kubernetes.io/service-name": name } },
                "endpoints": [{
                    "addresses": [self.ips[&format!("{namespace}/{app}")]], "conditions": { "ready": true },
                    "targetRef": { "kind": "Pod", "name": app, "namespace": namespace },
                }],
                "ports": ports.collect::<Vec<_>>(),
            }))
            .await;
        }
    }

    /// Returns the answer of `explain` to each question.
    async fn explain(&self, questions: &[Value]) -> Vec<Value> {
        let kubeconfig = write_kubeconfig(&self.server, &account(), &self.server.url()).await;
        let lines = questions.iter().map(Value::to_string).collect::<Vec<_>>().join("\n") + "\n";
        let answers = tokio::task::spawn_blocking(move || explain_batch(&kubeconfig, &lines)).await.unwrap();
        answers.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }
}

fn explain_batch(kubeconfig: &Path, questions: &str) -> String {
    let mut explain = Command::new(tracer_tests::mesh_tracer());
    explain
        .args(["explain", "--kube", "--batch", "-", "-o", "json"])
        .env("KUBECONFIG", kubeconfig)
        .env_remove("RUST_LOG");
    explain.env_remove("KUBERNETES_SERVICE_HOST").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = explain.spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(questions.as_bytes()).unwrap());
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    })
}

/// Returns `namespace Kind/name`.
fn key(object: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let metadata = &object["metadata"];
    format!("{} {}/{}", text(&metadata["namespace"]), text(&object["kind"]), text(&metadata["name"]))
}

/// Returns whether the patch contains the field at this JSON pointer. List indexes in the pointer are ignored: it is
/// enough that any item of the list has the field.
fn is_named(patch: &Value, pointer: &[&str]) -> bool {
    match (patch, pointer) {
        (Value::Null, _) => false,
        (Value::Array(items), [_, rest @ ..]) => items.iter().any(|item| is_named(item, rest)),
        (Value::Object(fields), [name, rest @ ..]) => {
            fields.get(&name.replace("~1", "/").replace("~0", "~")).is_some_and(|field| is_named(field, rest))
        }
        _ => true,
    }
}

/// Finds the fields that differ between `before` and `after`. Adds the JSON pointer and the new value of each such
/// field to `found`.
fn differences(path: &str, before: &Value, after: &Value, found: &mut Vec<(String, Value)>) {
    let field = |name: &str| format!("{path}/{}", name.replace('~', "~0").replace('/', "~1"));
    match (before, after) {
        (Value::Object(a), Value::Object(b)) => {
            let names: std::collections::BTreeSet<&String> = a.keys().chain(b.keys()).collect();
            for name in names {
                match (a.get(name), b.get(name)) {
                    (Some(a), Some(b)) => differences(&field(name), a, b, found),
                    (_, after) => found.push((field(name), after.cloned().unwrap_or_default())),
                }
            }
        }
        (Value::Array(a), Value::Array(b)) if a.len() <= b.len() => {
            a.iter().zip(b).enumerate().for_each(|(at, (a, b))| differences(&field(&at.to_string()), a, b, found));
            found.extend(b.iter().enumerate().skip(a.len()).map(|(at, b)| (field(&at.to_string()), b.clone())));
        }
        (a, b) if a != b => found.push((path.to_owned(), b.clone())),
        _ => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fix_changes_only_the_fields_that_it_names() {
    let cases: Vec<(String, &Scenario, &str)> = SCENARIOS
        .iter()
        .flat_map(|scenario| {
            MANAGERS.iter().map(move |(manager, command)| (format!("{}-{manager}", scenario.name), scenario, *command))
        })
        .collect();
    let mut namespaces: Vec<String> = cases.iter().map(|(namespace, ..)| namespace.clone()).collect();
    namespaces.extend(["elsewhere".to_owned()]);
    let cluster = TestCluster::new(&namespaces).await;
    for (_, command) in MANAGERS {
        let managed = cases.iter().filter(|case| case.2 == command);
        let objects = managed.flat_map(|(namespace, scenario, _)| {
            parse_objects(scenario.objects).unwrap().into_iter().map(move |mut object| {
                object["metadata"]["namespace"] = json!(namespace);
                object
            })
        });
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects.collect::<Vec<_>>() });
        cluster.shell(command, &list.to_string());
    }
    cluster.create_endpoint_slices().await;
    let questions: Vec<Value> = cases
        .iter()
        .map(|(namespace, scenario, _)| {
            let Scenario { name, from, port, send, .. } = scenario;
            let from = if from.contains('/') { (*from).to_owned() } else { format!("{namespace}/{from}") };
            let server = if *name == "label-added" { "bare" } else { "db" };
            let ip = &cluster.ips[&format!("{namespace}/{server}")];
            json!({ "from": from, "to": format!("{ip}:{port}"), "send": send })
        })
        .collect();
    let answers = cluster.explain(&questions).await;
    let before = cluster.objects();
    let mut patches = BTreeMap::new();
    for ((namespace, ..), answer) in cases.iter().zip(&answers) {
        let patch = answer["patch"].as_str().unwrap_or_else(|| panic!("{namespace}: no fix in {answer}"));
        let objects = parse_objects(patch).unwrap().into_iter();
        patches.insert(namespace.as_str(), objects.map(|object| (key(&object), object)).collect::<BTreeMap<_, _>>());
        let commands = answer["commands"].as_array().unwrap();
        assert!(!commands.is_empty(), "{namespace}: {answer}");
        // Run all commands at once, like a user who pastes them.
        cluster.shell(&commands.iter().map(|command| command.as_str().unwrap()).collect::<Vec<_>>().join("\n"), "");
    }
    let after = cluster.objects();
    let mut changed = 0;
    for (key, after) in &after {
        let mut found = Vec::new();
        differences("", before.get(key).unwrap_or(&Value::Null), after, &mut found);
        let (namespace, _) = key.split_once(' ').unwrap();
        let named = patches.get(namespace).and_then(|patch| patch.get(key)).unwrap_or(&Value::Null);
        for (path, value) in &found {
            let pointer: Vec<&str> = path.split('/').skip(1).collect();
            assert!(is_named(named, &pointer), "{key}{path} is {value} now, and the fix does not name it: {named}");
        }
        changed += usize::from(!found.is_empty());
    }
    assert!(changed >= cases.len(), "each fix changes an object: {changed}");
    assert!(before.keys().all(|key| after.contains_key(key)), "no fix deletes an object");

    cluster.create_endpoint_slices().await;
    for ((question, answer), again) in questions.iter().zip(&answers).zip(cluster.explain(&questions).await) {
        for field in ["class", "reason", "security"] {
            assert_eq!(again[field], answer["patched"][field], "{question}: {answer}\n{again}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fix_creates_new_objects_and_changes_no_others() {
    let cluster = TestCluster::new(&NEW_OBJECTS.map(|(name, ..)| name.to_owned())).await;
    for object in parse_objects(EXISTING_OBJECTS).unwrap() {
        cluster.apply(&object).await;
    }
    cluster.create_endpoint_slices().await;
    let question = |(namespace, from, to, port, _): &(&str, &str, &str, u16, &str)| {
        let to = cluster.ips.get(&format!("{namespace}/{to}")).map_or(*to, |ip| ip);
        json!({ "from": format!("{namespace}/{from}"), "to": format!("{to}:{port}"), "send": "tcp" })
    };
    let questions: Vec<Value> = NEW_OBJECTS.iter().map(question).collect();
    let answers = cluster.explain(&questions).await;
    let before = cluster.objects();
    for answer in &answers {
        let commands = answer["commands"].as_array().unwrap();
        cluster.shell(&commands.iter().map(|command| command.as_str().unwrap()).collect::<Vec<_>>().join("\n"), "");
    }
    let mut after = cluster.objects();
    after.retain(|key, object| before.get(key) != Some(object));
    let created: Vec<(String, &Value)> =
        after.iter().map(|(key, object)| (key.split('/').next().unwrap().to_owned(), &object["kind"])).collect();
    let mut expected: Vec<(String, Value)> =
        NEW_OBJECTS.iter().map(|(namespace, .., kind)| (format!("{namespace} {kind}"), json!(kind))).collect();
    expected.sort_by(|a, b| a.0.cmp(&b.0));
    assert_eq!(created, expected.iter().map(|(key, kind)| (key.clone(), kind)).collect::<Vec<_>>());
    cluster.create_endpoint_slices().await;
    for (answer, again) in answers.iter().zip(cluster.explain(&questions).await) {
        assert_eq!(again["class"], answer["patched"]["class"], "{answer}\n{again}");
    }
}
