//! Simulates `kubectl create`, `kubectl patch` and the controller of EndpointSlices, so that fixes can be tried without
//! a cluster.

use serde_json::{Value, json};

/// The objects of a cluster, as `kubectl get -o yaml` prints them.
#[derive(Clone)]
pub(crate) struct ClusterObjects(Vec<Value>);

impl ClusterObjects {
    pub(crate) fn parse(text: &str) -> Self {
        let mut objects = Vec::new();
        for document in documents(text) {
            match document["items"].as_array() {
                Some(items) => objects.extend(items.iter().cloned()),
                None => objects.push(document),
            }
        }
        Self(objects)
    }

    /// Returns these objects with the EndpointSlices of their Services.
    pub(crate) fn with_endpoints(objects: Vec<Value>) -> Self {
        let services: Vec<Value> = objects.iter().filter(|object| object["kind"] == "Service").cloned().collect();
        let mut all = Self(objects);
        for service in &services {
            all.update_endpoints(service);
        }
        all
    }

    pub(crate) fn to_json(&self) -> String {
        json!({"apiVersion": "v1", "kind": "List", "items": self.0}).to_string()
    }

    /// Returns whether the address is an endpoint of the Service `namespace/name`.
    pub(crate) fn has_endpoint(&self, service: &str, ip: &str) -> bool {
        let is_of_service = |slice: &&Value| {
            let (namespace, name) =
                (&slice["metadata"]["namespace"], &slice["metadata"]["labels"]["kubernetes.io/service-name"]);
            slice["kind"] == "EndpointSlice"
                && service.split_once('/').is_some_and(|(a, b)| namespace == a && name == b)
        };
        let endpoints =
            self.0.iter().filter(is_of_service).flat_map(|slice| slice["endpoints"].as_array().into_iter().flatten());
        endpoints.flat_map(|endpoint| endpoint["addresses"].as_array().into_iter().flatten()).any(|known| known == ip)
    }

    /// Returns the objects that exist after these shell commands.
    pub(crate) fn run(&self, commands: &[&str]) -> Self {
        let mut after = self.clone();
        // Waits, restarts and the label that repeats a push do not change the simulation.
        let others = ["sleep ", "kubectl rollout ", "kubectl get endpointslices ", "kubectl label service "];
        for command in commands.iter().filter(|command| !others.iter().any(|start| command.starts_with(start))) {
            let object = match command.strip_prefix("kubectl create -f - <<'EOF'\n") {
                Some(manifest) => after.create(manifest.strip_suffix("EOF").expect("the end of the here-document")),
                None => after.patch(&split_words(command)),
            };
            if object["kind"] == "Service" {
                after.update_endpoints(&object);
            }
        }
        after
    }

    fn create(&mut self, manifest: &str) -> Value {
        let [object] = &documents(manifest)[..] else { panic!("not one object: {manifest}") };
        assert!(!self.0.iter().any(|known| is_same_object(known, object)), "AlreadyExists: {manifest}");
        let mut created = object.clone();
        created["metadata"]["creationTimestamp"] = json!("2099-01-01T00:00:00Z");
        created["metadata"]["uid"] = json!(object.to_string());
        self.0.push(created);
        object.clone()
    }

    fn patch(&mut self, words: &[String]) -> Value {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let ["kubectl", "patch", kind, name, "--namespace", namespace, "--type", patch_type, "--patch", patch] =
            words[..]
        else {
            panic!("unsupported command: {words:?}")
        };
        let is_target = |object: &&mut Value| {
            let metadata = &object["metadata"];
            let of_kind = object["kind"].as_str().is_some_and(|known| known.eq_ignore_ascii_case(kind));
            of_kind && metadata["name"] == name && metadata["namespace"] == namespace
        };
        let object = self.0.iter_mut().find(is_target).unwrap_or_else(|| panic!("NotFound: {words:?}"));
        let patch: Value = serde_json::from_str(patch).expect("a patch is JSON");
        match patch_type {
            "strategic" => merge(object, &patch, true),
            "merge" => merge(object, &patch, false),
            "json" => {
                patch.as_array().expect("operations").iter().for_each(|operation| apply_operation(object, operation));
            }
            other => panic!("unsupported type of patch: {other}"),
        }
        object.clone()
    }

    /// Replaces the EndpointSlices of a Service, if the Service has a selector.
    fn update_endpoints(&mut self, changed: &Value) {
        let service = self.0.iter().find(|known| is_same_object(known, changed)).expect("the Service exists").clone();
        let Some(selector) = service["spec"]["selector"].as_object().filter(|selector| !selector.is_empty()) else {
            return;
        };
        let (namespace, name) = (&service["metadata"]["namespace"], &service["metadata"]["name"]);
        self.0.retain(|object| {
            let of_service = &object["metadata"]["labels"]["kubernetes.io/service-name"] == name;
            !(object["kind"] == "EndpointSlice" && &object["metadata"]["namespace"] == namespace && of_service)
        });
        let selects = |pod: &&Value| {
            let labels = &pod["metadata"]["labels"];
            let gone = ["Failed", "Succeeded"].contains(&pod["status"]["phase"].as_str().unwrap_or_default());
            pod["kind"] == "Pod"
                && &pod["metadata"]["namespace"] == namespace
                && !gone
                && pod["status"]["podIP"].is_string()
                && selector.iter().all(|(key, value)| &labels[key] == value)
        };
        let slices: Vec<Value> = self.0.iter().filter(selects).map(|pod| endpoint_slice(&service, pod)).collect();
        self.0.extend(slices);
    }
}

/// Returns an EndpointSlice with this pod as its only endpoint. Each pod gets its own slice, because all endpoints of a
/// slice share their port numbers, but a named `targetPort` can have a different number in each pod.
fn endpoint_slice(service: &Value, pod: &Value) -> Value {
    let ready = pod["status"]["conditions"].as_array().into_iter().flatten();
    let ready = ready.clone().any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    let ports = service["spec"]["ports"].as_array().into_iter().flatten().filter_map(|port| {
        let protocol = port["protocol"].as_str().unwrap_or("TCP");
        let number = match &port["targetPort"] {
            Value::Null => port["port"].clone(),
            Value::String(name) => container_port(pod, name)?,
            number => number.clone(),
        };
        Some(json!({"name": port["name"].as_str().unwrap_or_default(), "port": number, "protocol": protocol}))
    });
    let ip = &pod["status"]["podIP"];
    let (pod, namespace) = (&pod["metadata"]["name"], &pod["metadata"]["namespace"]);
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {
            "name": format!("{}-{}", service["metadata"]["name"].as_str().expect("a name"), pod.as_str().expect("a name")),
            "namespace": namespace, "labels": {"kubernetes.io/service-name": service["metadata"]["name"]},
        },
        "endpoints": [{
            "addresses": [ip], "conditions": {"ready": ready},
            "targetRef": {"kind": "Pod", "name": pod, "namespace": namespace},
        }],
        "ports": ports.collect::<Vec<_>>(),
    })
}

fn container_port(pod: &Value, name: &str) -> Option<Value> {
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let mut ports = containers.flat_map(|container| container["ports"].as_array().into_iter().flatten());
    ports.find(|port| port["name"] == name).map(|port| port["containerPort"].clone())
}

fn is_same_object(a: &Value, b: &Value) -> bool {
    let key = |object: &Value| {
        let metadata = &object["metadata"];
        (object["kind"].clone(), metadata["namespace"].clone(), metadata["name"].clone())
    };
    key(a) == key(b)
}

/// Splits a command into words like a shell. Only single quotes and backslashes are supported.
fn split_words(command: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let (mut chars, mut quoted) = (command.chars(), false);
    while let Some(c) = chars.next() {
        let word = words.last_mut().expect("there is a first word");
        match c {
            '\'' => quoted = !quoted,
            '\\' if !quoted => word.extend(chars.next()),
            ' ' if !quoted => words.push(String::new()),
            c => word.push(c),
        }
    }
    assert!(!quoted, "a quote is open: {command}");
    words
}

/// Applies a patch of the type `merge` or `strategic`. The value `null` removes a field. A strategic patch merges the
/// ports of a Service by their number. All other lists are replaced.
fn merge(into: &mut Value, from: &Value, strategic: bool) {
    let Value::Object(fields) = from else { return *into = from.clone() };
    if !into.is_object() {
        *into = json!({});
    }
    for (key, value) in fields {
        match (value, into[key].as_array_mut()) {
            (Value::Null, _) => drop(into.as_object_mut().and_then(|fields| fields.remove(key))),
            (Value::Array(ports), Some(known)) if strategic && key == "ports" => {
                for port in ports {
                    match known.iter_mut().find(|known| known["port"] == port["port"]) {
                        Some(known) => merge(known, port, strategic),
                        None => known.push(port.clone()),
                    }
                }
            }
            _ => merge(&mut into[key], value, strategic),
        }
    }
}

/// Applies one operation of a JSON patch.
fn apply_operation(object: &mut Value, operation: &Value) {
    let path = operation["path"].as_str().expect("a path");
    if let Some(kind @ ("test" | "replace")) = operation["op"].as_str() {
        let value = object.pointer_mut(path).unwrap_or_else(|| panic!("nothing at {path}"));
        assert!(kind == "replace" || *value == operation["value"], "{path}: {value}");
        return *value = operation["value"].clone();
    }
    let (parent, last) = path.rsplit_once('/').expect("a path begins with a slash");
    let parent = object.pointer_mut(parent).unwrap_or_else(|| panic!("nothing at {path}"));
    match (operation["op"].as_str(), parent) {
        (Some("add"), Value::Object(fields)) => drop(fields.insert(last.to_owned(), operation["value"].clone())),
        (Some("remove"), Value::Object(fields)) => drop(fields.remove(last).expect("the field exists")),
        (Some("add"), Value::Array(items)) if last == "-" => items.push(operation["value"].clone()),
        _ => panic!("unsupported operation: {operation}"),
    }
}

fn documents(text: &str) -> Vec<Value> {
    let mut documents = vec![String::new()];
    for line in text.lines() {
        if line == "---" {
            documents.push(String::new());
        } else if let Some(last) = documents.last_mut() {
            last.push_str(line);
            last.push('\n');
        }
    }
    let parse = |text: &String| serde_saphyr::from_str::<Value>(text).unwrap_or_else(|error| panic!("{error}: {text}"));
    documents.iter().filter(|text| !text.trim().is_empty()).map(parse).collect()
}
