//! Reads the input as the manifests of a change, and as the spec of known kinds. Messages must stay printable.
#![no_main]

use libfuzzer_sys::fuzz_target;
use tracer_objects::{FactsLocation, IstioInstallation, SourceObjects, to_fact};

const HEADS: [&str; 11] = [
    "",
    "apiVersion: apps/v1\nkind: Deployment\nspec:\n  template:\n    spec: ",
    "apiVersion: networking.istio.io/v1\nkind: VirtualService\nspec: ",
    "apiVersion: networking.istio.io/v1\nkind: Gateway\nmetadata: {name: a}\nspec:\n  servers: ",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: Gateway\nmetadata: {name: a}\nspec:\n  listeners: ",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {name: a}\nspec:\n  parentRefs: ",
    "apiVersion: gateway.networking.k8s.io/v1\nkind: ReferenceGrant\nmetadata: {name: a}\nspec: ",
    "apiVersion: networking.k8s.io/v1\nkind: Ingress\nmetadata: {name: a}\nspec: ",
    "apiVersion: cert-manager.io/v1\nkind: Certificate\nmetadata: {name: a}\nspec: ",
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: istio}\ndata:\n  mesh: ",
    "apiVersion: example.com/v1\nkind: Bundle\nspec: ",
];

#[expect(clippy::needless_pass_by_value, reason = "`map_err` passes the error itself")]
fn check_message(message: impl ToString) {
    assert!(!message.to_string().contains(char::is_control));
}

fuzz_target!(|text: &str| {
    for head in HEADS {
        let parsed = SourceObjects::parse(&FactsLocation::Stdin, &format!("{head}{text}"), "istio-system");
        for object in parsed.map_err(check_message).unwrap_or_default().objects {
            object.mistakes().iter().for_each(check_message);
            object.to_wrapper().iter().for_each(check_message);
            let istio = IstioInstallation::default();
            let _fact = object.decode(&istio).map_err(check_message).ok().flatten().map(|own| to_fact(&own, &istio));
            assert!(object.line_of("/spec/template") > 0);
        }
    }
});
