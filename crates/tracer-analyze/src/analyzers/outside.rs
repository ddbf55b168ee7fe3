//! Finds the calls of clients outside the mesh: the API server's to webhooks and aggregated APIs, the kubelet's, and those through an
//! Ingress, a load balancer or a node port.

use crate::NOW;
use crate::call::{CallDetail, Certainty, Client, Dialled, ImpliedCall, PLAIN_CLIENT, assumed_client};
use crate::chart::{
    Chart, ChartWorkload, Place, describe_object, describe_workload, items, port_number, running_containers, text,
};
use crate::check::FindingCheck;
use crate::evidence::Evidence;
use crate::report::{AnalysisReport, new_finding};
use serde_json::Value;
use tracer_apps::FirstBytes;
use tracer_istio::assumed::{API_SERVER_ADDRESS, ASSUMED_NODES, AssumedAddresses};
use tracer_istio::mesh::facts::{Enrolment, ObjectKey, Transport};
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::registry::RegistryPort;
use tracer_istio::net::Endpoint;
use tracer_istio::walk::outcome::CallSource;

const USE_GATEWAY: &str = "Let these clients in through a gateway of Istio, which calls the pods with mutual TLS.";

pub(super) fn find_calls(evidence: &Evidence<'_>, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let Evidence { chart, index, .. } = *evidence;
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
                calls.extend(follow_ingress(evidence, at, report));
                continue;
            }
            "Service" if matches!(text(&value["spec"]["type"]), "LoadBalancer" | "NodePort") => {
                let key = ObjectKey { namespace: object.namespace().into(), name: object.name().into() };
                let message = format!("{} lets in clients from outside the cluster.", describe_object(object));
                let client = plain_client("a client outside the mesh");
                calls.extend(call_ports(
                    evidence,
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
    calls.extend(chart.workloads.iter().flat_map(|workload| find_probes(workload, index)));
    calls
}

/// Returns the kubelet's probes of a pod whose sidecar does not answer them in its place.
fn find_probes(workload: &ChartWorkload<'_>, index: &Index) -> Vec<ImpliedCall> {
    const REWRITE: &str = "sidecar.istio.io/rewriteAppHTTPProbers";
    let pod = &workload.pods[0];
    let injector = index.injector_config_map(index.revision_of(pod)).and_then(|own| own.injector.as_ref());
    let (cause, remedy) =
        match tracer_objects::parse_go_bool(text(&workload.template["metadata"]["annotations"][REWRITE])) {
            _ if !matches!(*pod.enrolment, Enrolment::Sidecar(_)) => return Vec::new(),
            Some(false) => (format!("sets {REWRITE} to false"), "Without this annotation".to_owned()),
            None if injector.is_some_and(|own| own.keeps_probes) => {
                ("is injected without rewriteAppHTTPProbe".to_owned(), format!("With the annotation {REWRITE}=true"))
            }
            _ => return Vec::new(),
        };
    // No NetworkPolicy applies to the pod's own node. The first pod of a workload is on the first assumed node.
    let node = AssumedAddresses::default().next_node_address().filter(|_| pod.node == ASSUMED_NODES[0]);
    let source = CallSource::Ip(node.unwrap_or(API_SERVER_ADDRESS));
    let client = Client { source, name: "the kubelet".to_owned(), is_assumed: true };
    let mut calls = Vec::new();
    for (pointer, container) in running_containers(workload.template).filter(|(_, own)| own["name"] != "istio-proxy") {
        for field in ["startupProbe", "readinessProbe", "livenessProbe"] {
            let (get, grpc) = (&container[field]["httpGet"], &container[field]["grpc"]);
            let (port, wire) = match text(&get["scheme"]) {
                _ if get.is_null() => (&grpc["port"], FirstBytes::Grpc),
                "HTTPS" => (&get["port"], FirstBytes::Tls),
                _ => (&get["port"], FirstBytes::Http),
            };
            let named = || workload.ports.iter().find(|own| Some(own.name) == port.as_str()).map(|own| own.number);
            let Some(number) = port_number(port).or_else(named) else { continue };
            calls.push(
                ImpliedCall::new(
                    (FindingCheck::Probe, Certainty::Sure),
                    workload.place(&format!("{pointer}/{field}")),
                    format!(
                        "{} {cause}, so the kubelet calls its {field} directly. {remedy}, the probe needs no fix.",
                        workload.name
                    ),
                    workload.name.clone(),
                    client.dial(&Dialled::pod_ip(pod, number), &[wire], text(&get["path"])),
                )
                .about("probes"),
            );
        }
    }
    calls
}

fn call_webhook(chart: &Chart<'_>, index: &Index, place: Place, report: &mut AnalysisReport) -> Option<ImpliedCall> {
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
    compare_backend(chart, &place, (&key, &number.to_string()), service.map(|_| true), report);
    let endpoints =
        service.and_then(|service| Some(index.endpoints(service, service.port(number)?, NOW))).unwrap_or_default();
    let cluster_ip =
        service.and_then(|service| service.addresses.first()).map(|address| Endpoint::new(address.addr(), number));
    let Some(to) = cluster_ip.or_else(|| endpoints.first().map(|endpoint| Endpoint::new(endpoint.ip, number))) else {
        report
            .add_note("calls are not checked to Services that are not among the manifests or facts", &key.to_string());
        return None;
    };
    let client =
        Client { source: CallSource::Ip(API_SERVER_ADDRESS), name: "the API server".to_owned(), is_assumed: true };
    let server = endpoints.iter().find_map(|endpoint| endpoint.pod);
    Some(
        ImpliedCall::new(
            (FindingCheck::Webhook, Certainty::Sure),
            place,
            format!("{} makes the API server, which is outside the mesh, call Service {key}.", describe_object(object)),
            server.map_or_else(|| format!("Service {key}"), |pod| describe_workload(pod)),
            client.dial(&Dialled { host, to }, &[FirstBytes::Tls], ""),
        )
        .about(key.to_string()),
    )
}

/// Reports a backend that leads nowhere, if that is new and the object had one that worked in the earlier render.
/// `has_port` is `None` without the Service, which other manifests may have.
fn compare_backend(
    chart: &Chart<'_>,
    place: &Place,
    (key, port): (&ObjectKey, &str),
    has_port: Option<bool>,
    report: &mut AnalysisReport,
) {
    const ANY: &str = "$backend";
    let (object, backend) = (describe_object(&chart.objects[place.object]), format!("port {port} of Service {key}"));
    let missing = format!("no {backend}");
    if has_port == Some(true) {
        return [ANY, &backend].iter().for_each(|name| report.remember_host(&object, name));
    }
    report.remember_host(&object, &missing);
    // The comparison of the Services judges one that is deleted.
    let is_deleted = has_port.is_none() && report.had_host(&object, &backend);
    if report.had_host(&object, ANY) && !report.had_host(&object, &missing) && !is_deleted {
        let message = format!("{object} leads to {backend}, which the manifests do not have.");
        let severity = Certainty::sure_if(has_port.is_some() || report.has_mesh).severity();
        let check =
            if chart.objects[place.object].kind() == "Ingress" { FindingCheck::Ingress } else { FindingCheck::Webhook };
        let remedy = "Correct the backend, or add what it lacks.";
        report.add_about(&message.clone(), new_finding(severity, check, chart.describe(place), message, remedy));
    }
}

fn plain_client(name: &str) -> Client {
    Client { source: CallSource::Pod(assumed_client(PLAIN_CLIENT)), name: name.to_owned(), is_assumed: true }
}

fn follow_ingress(evidence: &Evidence<'_>, at: usize, report: &mut AnalysisReport) -> Vec<ImpliedCall> {
    let object = &evidence.chart.objects[at];
    let spec = &object.value["spec"];
    if tracer_objects::extends_gateway(object) {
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
        // AWS's controller takes the backend of this port from an annotation.
        if !name.is_empty() && port["name"] != "use-annotation" {
            let service = evidence.index.service(&key);
            let has_port = service.map(|own| own.alias_of.is_some() || own.ports.iter().any(is_named));
            let port = port["name"].as_str().map_or_else(|| port["number"].to_string(), str::to_owned);
            compare_backend(evidence.chart, &place, (&key, &tracer_text::object_name(&port)), has_port, report);
        }
        call_ports(evidence, (&key, &is_named), &client, (&place, &message))
    };
    backends.flat_map(call).collect()
}

/// Returns the possible calls to the chosen ports of a Service, as they arrive at its pods.
fn call_ports(
    evidence: &Evidence<'_>,
    (key, is_chosen): (&ObjectKey, &dyn Fn(&RegistryPort) -> bool),
    client: &Client,
    (place, message): (&Place, &str),
) -> Vec<ImpliedCall> {
    let index = evidence.index;
    let Some(service) = index.service(key) else { return Vec::new() };
    let call = |port: &RegistryPort| {
        let (pod, target) = index.endpoints(service, port, NOW).iter().find_map(|own| Some((own.pod?, own.port)))?;
        (*pod.enrolment != Enrolment::Gateway).then(|| {
            let call = ImpliedCall::new(
                (FindingCheck::Ingress, Certainty::Likely),
                place.clone(),
                message.to_owned(),
                describe_workload(pod),
                client.dial(&Dialled::pod_ip(pod, target), &evidence.guess_wires(pod, target), ""),
            )
            .about(&client.name);
            ImpliedCall { detail: CallDetail::WayIntoMesh(USE_GATEWAY), ..call }
        })
    };
    service.ports.iter().filter(|port| port.transport == Transport::Tcp && is_chosen(port)).filter_map(call).collect()
}
