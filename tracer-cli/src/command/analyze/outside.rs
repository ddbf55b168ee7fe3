//! Finds the calls of clients outside the mesh: the API server's to webhooks and aggregated APIs, and those through an
//! Ingress, a load balancer or a node port.

use super::call::{Client, Dialled, ImpliedCall, WireProtocol, describe_workload, guess_wires};
use super::chart::{Chart, Place, describe_object, items, port_number, text};
use super::deploy::{PLAIN_CLIENT, assumed_client};
use super::report::Report;
use crate::command::facts::NOW;
use serde_json::Value;
use tracer_istio::assumed::API_SERVER_ADDRESS;
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::RegistryPort;
use tracer_istio::net::Endpoint;
use tracer_istio::walk::outcome::CallSource;

pub(super) fn find_calls(chart: &Chart<'_>, index: &Index, report: &mut Report) -> Vec<ImpliedCall> {
    let mut calls = Vec::new();
    for (at, object) in chart.objects.iter().enumerate() {
        let value = &object.value;
        let references: Vec<String> = match object.kind() {
            "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => {
                (0..items(&value["webhooks"]).len()).map(|at| format!("/webhooks/{at}/clientConfig/service")).collect()
            }
            "CustomResourceDefinition" => vec!["/spec/conversion/webhook/clientConfig/service".to_owned()],
            "APIService" => vec!["/spec/service".to_owned()],
            "Ingress" => {
                calls.extend(follow_ingress(chart, index, at));
                continue;
            }
            "Service" if matches!(text(&value["spec"]["type"]), "LoadBalancer" | "NodePort") => {
                let key = ObjectKey { namespace: object.namespace().into(), name: object.name().into() };
                let message = format!("{} lets in clients from outside the cluster.", describe_object(object));
                let client = plain_client("a client outside the mesh");
                calls.extend(call_ports(
                    chart,
                    index,
                    (&key, &|_| true),
                    &client,
                    (&Place::new(at, "/spec/type"), &message),
                ));
                continue;
            }
            _ => continue,
        };
        calls.extend(
            references.iter().filter_map(|pointer| call_webhook(chart, index, Place::new(at, pointer), report)),
        );
    }
    calls
}

fn call_webhook(chart: &Chart<'_>, index: &Index, place: Place, report: &mut Report) -> Option<ImpliedCall> {
    let object = &chart.objects[place.object];
    let reference = object.value.pointer(&place.pointer).filter(|reference| reference.is_object())?;
    let name = |field: &str| tracer_text::object_name(text(&reference[field]));
    let mut key = ObjectKey { namespace: name("namespace"), name: name("name") };
    if chart.is_release_namespace(&key.namespace, "default") && chart.find("Service", "default", &key.name).is_some() {
        report.assume_release_namespace(&key.namespace);
        key.namespace = "default".into();
    }
    let number = port_number(&reference["port"]).unwrap_or(443);
    let host = Some(format!("{}.{}.svc", key.name, key.namespace));
    let service = index.service(&key);
    let endpoints =
        service.and_then(|service| Some(index.endpoints(service, service.port(number)?, NOW))).unwrap_or_default();
    let cluster_ip =
        service.and_then(|service| service.addresses.first()).map(|address| Endpoint::new(address.addr(), number));
    let Some(to) = cluster_ip.or_else(|| endpoints.first().map(|endpoint| Endpoint::new(endpoint.ip, number))) else {
        report.add_gap("calls are not checked to Services that are not among the manifests or facts", &key.to_string());
        return None;
    };
    let client =
        Client { source: CallSource::Ip(API_SERVER_ADDRESS), name: "the API server".to_owned(), is_assumed: true };
    let server = endpoints.iter().find_map(|endpoint| endpoint.pod);
    Some(ImpliedCall {
        check: "webhook",
        is_certain: true,
        message: format!(
            "{} makes the API server, which is outside the mesh, call Service {key}.",
            describe_object(object)
        ),
        place,
        server: server.map_or_else(|| format!("Service {key}"), |pod| describe_workload(pod)),
        ways: client.dial(&Dialled { host, to }, &[WireProtocol::Tls], ""),
    })
}

fn plain_client(name: &str) -> Client {
    Client { source: CallSource::Pod(assumed_client(PLAIN_CLIENT)), name: name.to_owned(), is_assumed: true }
}

fn follow_ingress(chart: &Chart<'_>, index: &Index, at: usize) -> Vec<ImpliedCall> {
    let object = &chart.objects[at];
    let (metadata, spec) = (&object.value["metadata"], &object.value["spec"]);
    if spec["ingressClassName"] == "istio" || metadata["annotations"]["kubernetes.io/ingress.class"] == "istio" {
        return Vec::new();
    }
    let paths = items(&spec["rules"]).flat_map(|rule| items(&rule["http"]["paths"]));
    let backends = paths.map(|path| &path["backend"]).chain([&spec["defaultBackend"]]);
    let message =
        format!("The controller of {} calls its backends, and may be outside the mesh.", describe_object(object));
    let (client, place) = (plain_client("an ingress controller without a sidecar"), Place::new(at, "/spec/rules"));
    let call = |backend: &Value| {
        let (name, port) = (text(&backend["service"]["name"]), &backend["service"]["port"]);
        let key = ObjectKey { namespace: object.namespace().into(), name: name.into() };
        let is_named =
            |own: &RegistryPort| port_number(&port["number"]) == Some(own.number) || port["name"] == *own.name;
        call_ports(chart, index, (&key, &is_named), &client, (&place, &message))
    };
    backends.flat_map(call).collect()
}

/// Returns the possible calls to the chosen ports of a Service, as they arrive at its pods.
fn call_ports(
    chart: &Chart<'_>,
    index: &Index,
    (key, is_chosen): (&ObjectKey, &dyn Fn(&RegistryPort) -> bool),
    client: &Client,
    (place, message): (&Place, &str),
) -> Vec<ImpliedCall> {
    let Some(service) = index.service(key) else { return Vec::new() };
    let call = |port: &RegistryPort| {
        let (pod, target) = index.endpoints(service, port, NOW).iter().find_map(|own| Some((own.pod?, own.port)))?;
        (*pod.enrolment != Enrolment::Gateway).then(|| ImpliedCall {
            check: "ingress",
            is_certain: false,
            place: place.clone(),
            message: message.to_owned(),
            server: describe_workload(pod),
            ways: client.dial(&Dialled::pod_ip(pod, target), &guess_wires(chart, index, pod, target), ""),
        })
    };
    service.ports.iter().filter(|port| port.transport == Transport::Tcp && is_chosen(port)).filter_map(call).collect()
}
