//! Kubernetes Events, written with the role that `rbac --events` prints.

use crate::{account, namespace, pod, shared_server, write_kubeconfig};
use serde_json::{Value, json};
use std::path::PathBuf;
use tracer_kube::event::{EventError, EventWriter, RegardingKind, WarningEvent};
use tracer_kube::watch::{ApiTarget, Rbac};
use tracer_lab::kubernetes::{ApiServer, ServiceAccount, parse_objects};
use tracer_objects::IstioInstallation;

const STARTED: &str = "2026-11-26T04:00:00Z";

/// Creates a writer of Events with its own account, in a new namespace.
async fn create_writer(server: &ApiServer, name: &str) -> EventWriter {
    server.admin().apply(&namespace(name)).await.unwrap();
    let rbac = Rbac { namespace: name.to_owned(), istio: IstioInstallation::default(), events: true };
    for mut object in parse_objects(&rbac.manifest()).unwrap() {
        // Rename the ClusterRole and its binding. Otherwise they would overwrite the objects named `mesh-tracer`, which
        // the other tests on this server use.
        if object["kind"] == "ClusterRole" || object["kind"] == "ClusterRoleBinding" {
            object["metadata"]["name"] = json!(name);
            if object["kind"] == "ClusterRoleBinding" {
                object["roleRef"]["name"] = json!(name);
            }
            server.admin().apply(&object).await.unwrap();
        }
    }
    let account = json!({
        "apiVersion": "v1", "kind": "ServiceAccount", "metadata": { "name": "mesh-tracer", "namespace": name },
    });
    server.admin().apply(&account).await.unwrap();
    EventWriter::new(
        target(write_kubeconfig(server, &ServiceAccount::new(name, "mesh-tracer"), &server.url()).await),
        "n1".to_owned(),
    )
}

fn target(file: PathBuf) -> ApiTarget {
    ApiTarget::Kubeconfig { file: Some(file), context: None }
}

fn warning(namespace: &str, kind: RegardingKind, count: u64) -> WarningEvent {
    WarningEvent {
        kind,
        namespace: namespace.to_owned(),
        name: "web-0".to_owned(),
        series: "cart calls 8080".to_owned(),
        reason: "PlaintextToStrict".to_owned(),
        note: "shop/cart-0 -> web-0:8080 plaintext-to-strict: why, and what to do.".to_owned(),
        first: STARTED.parse().unwrap(),
        last: "2026-11-26T04:10:00.5Z".parse().unwrap(),
        count,
    }
}

/// Returns the Events that mesh-tracer wrote about the object with this uid. Leaves out all other Events, because the
/// API server sometimes writes its own Events about a new Service.
async fn list_events(server: &ApiServer, namespace: &str, uid: &str) -> Vec<Value> {
    let path = format!("/api/v1/namespaces/{namespace}/events?fieldSelector=involvedObject.uid%3D{uid}");
    let list = server.admin().get(&path).await.unwrap().object().unwrap();
    let events = list["items"].as_array().unwrap().iter();
    events.filter(|event| event["reportingComponent"] == "mesh-tracer").cloned().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_warnings_are_one_event_of_the_pod() {
    let server = shared_server().await;
    let mut writer = create_writer(server, "warn").await;
    let web = server.admin().post("/api/v1/namespaces/warn/pods", &pod("warn", "web-0", "10.8.0.1")).await.unwrap();
    writer.write(&warning("warn", RegardingKind::Pod, 3)).await.unwrap();
    writer.write(&warning("warn", RegardingKind::Pod, 40)).await.unwrap();
    let events = list_events(server, "warn", web["metadata"]["uid"].as_str().unwrap()).await;
    let [event] = &events[..] else { panic!("{events:?}") };
    assert_eq!([&event["type"], &event["reason"]], ["Warning", "PlaintextToStrict"], "{event}");
    assert_eq!([&event["reportingComponent"], &event["reportingInstance"]], ["mesh-tracer", "n1"], "{event}");
    assert_eq!(event["series"]["count"], 40, "{event}");
    assert_eq!(event["series"]["lastObservedTime"], "2026-11-26T04:10:00.500000Z", "{event}");
    assert!(event["message"].as_str().unwrap().ends_with("and what to do."), "{event}");

    // A restarted daemon counts from zero, and continues the Event.
    let mut writer = create_writer(server, "warn").await;
    let later = "2026-11-26T04:11:00Z".parse().unwrap();
    for (count, total) in [(3, 43), (10, 50)] {
        let again = WarningEvent { first: later, last: later, ..warning("warn", RegardingKind::Pod, count) };
        writer.write(&again).await.unwrap();
        let events = list_events(server, "warn", web["metadata"]["uid"].as_str().unwrap()).await;
        assert!(events.len() == 1 && events[0]["series"]["count"] == total, "{events:?}");
    }

    // A new pod with the same name has another uid, so it gets its own Event.
    server.admin().delete(&pod("warn", "web-0", "10.8.0.1")).await.unwrap();
    let again = server.admin().post("/api/v1/namespaces/warn/pods", &pod("warn", "web-0", "10.8.0.3")).await.unwrap();
    writer.write(&warning("warn", RegardingKind::Pod, 41)).await.unwrap();
    let uid = again["metadata"]["uid"].as_str().unwrap();
    let events = list_events(server, "warn", uid).await;
    let [event] = &events[..] else { panic!("{events:?}") };

    // The API server deletes each Event after an hour. The test simulates this by deleting the Event now. The next
    // warning must create a new Event.
    let name = event["metadata"]["name"].as_str().unwrap();
    let event = json!({ "apiVersion": "v1", "kind": "Event", "metadata": { "name": name, "namespace": "warn" } });
    server.admin().delete(&event).await.unwrap();
    writer.write(&warning("warn", RegardingKind::Pod, 42)).await.unwrap();
    let events = list_events(server, "warn", uid).await;
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0]["series"]["count"], 42);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_has_events_and_a_deleted_object_has_none() {
    let server = shared_server().await;
    let mut writer = create_writer(server, "warn-service").await;
    let gone = writer.write(&warning("warn-service", RegardingKind::Service, 3)).await;
    assert!(matches!(&gone, Err(EventError::Gone(what)) if what == "Service warn-service/web-0"), "{gone:?}");
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": { "name": "web-0", "namespace": "warn-service" },
        "spec": { "ports": [{ "port": 8080 }] },
    });
    let service = server.admin().apply(&service).await.unwrap();
    writer.write(&warning("warn-service", RegardingKind::Service, 3)).await.unwrap();
    let events = list_events(server, "warn-service", service["metadata"]["uid"].as_str().unwrap()).await;
    assert_eq!(events.len(), 1, "{events:?}");
    assert_eq!(events[0]["involvedObject"]["kind"], "Service");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn names_the_missing_rule_if_the_role_does_not_allow_events() {
    let server = shared_server().await;
    server.admin().apply(&namespace("denied")).await.unwrap();
    server.admin().post("/api/v1/namespaces/denied/pods", &pod("denied", "web-0", "10.8.0.2")).await.unwrap();
    let file = write_kubeconfig(server, &account(), &server.url()).await;
    let mut writer = EventWriter::new(target(file), "n1".to_owned());
    let refused = writer.write(&warning("denied", RegardingKind::Pod, 3)).await.unwrap_err().to_string();
    let rule =
        "add this rule to the role: {apiGroups: [\"events.k8s.io\"], resources: [events], verbs: [create, patch]}";
    assert!(refused.contains("403") && refused.contains(rule), "{refused}");
}
