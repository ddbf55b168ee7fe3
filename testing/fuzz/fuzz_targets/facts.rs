//! Reads the input as a file with facts, in YAML or JSON, as the settings of Istio's injector, and as the policy of a
//! network plugin.
#![no_main]

use std::path::PathBuf;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use tracer_objects::{ClusterEvent, IstioInstallation, ObjectKind, lower, read_facts};

static FILE: LazyLock<PathBuf> =
    LazyLock::new(|| std::env::temp_dir().join(format!("mesh-tracer-fuzz-{}.yaml", std::process::id())));

fuzz_target!(|bytes: &[u8]| {
    std::fs::write(&*FILE, bytes).expect("a temporary file");
    let _ = read_facts(std::slice::from_ref(&FILE), &IstioInstallation::default());
    let text = String::from_utf8_lossy(bytes);
    let metadata = serde_json::json!({"name": "istio-sidecar-injector", "namespace": "istio-system"});
    let object = serde_json::json!({"metadata": metadata, "data": {"config": text, "values": text}});
    let object = ObjectKind::ConfigMap.decode(object).expect("no content is an error");
    lower(&ClusterEvent::Applied(Box::new(object)), &IstioInstallation::default()).expect("a named object");
    let spec = serde_json::from_slice(bytes).unwrap_or_else(|_| serde_json::json!({"selector": text}));
    for kind in [ObjectKind::CalicoNetworkPolicy, ObjectKind::CiliumNetworkPolicy, ObjectKind::ClusterNetworkPolicy] {
        if let Ok(object) = kind.decode(serde_json::json!({"metadata": metadata, "spec": spec})) {
            lower(&ClusterEvent::Applied(Box::new(object)), &IstioInstallation::default()).expect("a named object");
        }
    }
});
