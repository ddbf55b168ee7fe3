//! What is stored of the objects of network plugins.

use serde_json::{Value, json};
use tracer_istio::mesh::facts::{Fact, NetworkPolicy};
use tracer_objects::object::Object;
use tracer_objects::{ClusterEvent, IstioInstallation, ObjectKind, lower};

fn policy(ingress: &Value) -> Value {
    let spec = json!({"endpointSelector": {"matchLabels": {"log": "on"}}, "ingress": ingress});
    json!({"kind": "CiliumNetworkPolicy", "metadata": {"namespace": "shop", "name": "web"}, "spec": spec})
}

fn lower_part(object: Object) -> NetworkPolicy {
    let delta =
        lower(&ClusterEvent::Applied(Box::new(object)), &IstioInstallation::default()).expect("valid").expect("a fact");
    let Some(Fact::CiliumNetworkPolicy(policy)) = delta.fact() else { panic!("{delta:?}") };
    policy.parts[0].clone()
}

#[test]
fn a_stored_policy_has_its_rules_but_no_header() {
    let ports =
        json!([{"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": [{"headers": ["Token: s3cret"]}]}}]);
    let object = ObjectKind::CiliumNetworkPolicy.decode(policy(&json!([{"toPorts": ports}]))).unwrap();
    let (stored, part) = (serde_json::to_string(&object).unwrap(), lower_part(object));
    assert!(!stored.contains("s3cret") && !part.is_partial && !part.pods.is_empty(), "{stored}");
    assert_eq!(lower_part(serde_json::from_str(&stored).unwrap()), part);
}

#[test]
fn an_older_recording_does_not_show_that_a_policy_lacks_rules() {
    let stored =
        json!({"kind": "CalicoGlobalNetworkPolicy", "metadata": {"name": "g"}, "spec": {"selector": "app == 'db'"}});
    let event = ClusterEvent::Applied(Box::new(serde_json::from_value(stored).unwrap()));
    let delta = lower(&event, &IstioInstallation::default()).unwrap().unwrap();
    let Some(Fact::CalicoGlobalNetworkPolicy(policy)) = delta.fact() else { panic!("{delta:?}") };
    assert!(policy.parts[0].is_partial && !policy.parts[0].pods.is_empty());
}

#[test]
fn a_policy_past_a_limit_is_partial() {
    let ranges = |count| json!([{"fromCIDR": vec!["10.0.0.0/8"; count]}]);
    let deep = (0..50).fold(Value::Null, |inner, _| json!([inner]));
    for (ingress, is_partial) in [(ranges(2_000), false), (ranges(50_000), true), (deep, true)] {
        assert_eq!(
            lower_part(ObjectKind::CiliumNetworkPolicy.decode(policy(&ingress)).unwrap()).is_partial,
            is_partial
        );
    }
}

#[test]
fn only_the_settings_that_are_read_are_stored() {
    let object =
        ObjectKind::CiliumConfig.decode(json!({"data": {"bpf-lb-sock": "true", "etcd-config": "s3cret"}})).unwrap();
    assert_eq!(serde_json::to_value(object).unwrap()["data"], json!({"bpf-lb-sock": "true"}));
}

#[test]
fn an_unreadable_value_is_named_once() {
    let object = ObjectKind::CiliumNetworkPolicy.decode(policy(&json!(5))).unwrap();
    let delta = lower(&ClusterEvent::Applied(Box::new(object)), &IstioInstallation::default()).unwrap().unwrap();
    let unread = delta.unread().expect("an unreadable value").to_string();
    assert_eq!(unread.matches("spec.ingress is not a list").count(), 1, "{unread}");
}
