//! Compares how the proxies handle each port before and after a proposal, and names the checks that depend on that.

use super::report::{EffectKind, EffectReport};
use super::{Server, name_workload};
use crate::fix::context::FixContext;
use crate::fix::guards::{Guard, PolicyRule, name_http_routes};
use crate::fix::routes::service_at_called_address;
use crate::mesh::capture::captures_inbound;
use crate::mesh::facts::{Enrolment, Fact, MtlsMode, ObjectKey, Pod};
use crate::mesh::index::Index;
use crate::mesh::peer_authentication::pod_mtls_mode;
use crate::mesh::port_hints::PodPort;
use crate::mesh::protocol::ListenerProtocol;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::registry::{RegistryPort, RegistryService};
use crate::mesh::xds::inbound::find_inbound_port;
use crate::net::Ktime;
use std::sync::Arc;

/// The ports that a proposal concerns, as they are without it.
pub(super) struct PortStates {
    pods: Vec<(Arc<Pod>, u16, PortHandling)>,
    services: Vec<(ObjectKey, u16, PortHandling)>,
    /// The pod whose mesh configuration applies to a waypoint without a known pod.
    stand_in: Option<Arc<Pod>>,
    as_of: Ktime,
}

/// How a proxy handles the connections to one port.
#[derive(Clone, Copy, PartialEq)]
struct PortHandling {
    protocol: ListenerProtocol,
    /// The number of Service ports through which sidecars send HTTP as TCP. On a port whose protocol is detected, such a
    /// connection takes the TCP filter chain.
    opaque_routes: usize,
    is_strict: bool,
    /// Whether clients can send requests. An undeclared port gets only plaintext, which STRICT rejects.
    has_requests: bool,
}

impl PortHandling {
    fn of_pod(index: &Index, pod: &Pod, port: u16, as_of: Ktime) -> Self {
        let is_strict = pod_mtls_mode(index, pod, port).is_some_and(|own| own.mode == MtlsMode::Strict);
        if !matches!(&*pod.enrolment, Enrolment::Sidecar(proxy) if captures_inbound(&proxy.capture, port)) {
            return Self { protocol: ListenerProtocol::Tcp, opaque_routes: 0, is_strict, has_requests: false };
        }
        let declared = find_inbound_port(&ProxyScope::new(index, pod, as_of), port).map(|own| own.protocol);
        let protocol = declared.unwrap_or(ListenerProtocol::Auto);
        let is_opaque = |(_, own): &&(_, &RegistryPort)| !own.protocol.is_http_or_sniffed();
        let opaque_routes = match protocol {
            ListenerProtocol::Auto => PodPort::new(index, pod, port).services.iter().filter(is_opaque).count(),
            ListenerProtocol::Http | ListenerProtocol::Tcp => 0,
        };
        Self { protocol, opaque_routes, is_strict, has_requests: declared.is_some() || !is_strict }
    }

    fn of_service(port: &RegistryPort) -> Self {
        Self { protocol: port.protocol.inbound_listener(), opaque_routes: 0, is_strict: false, has_requests: true }
    }

    /// Returns whether requests that this handling reads as HTTP are opaque with the other one.
    fn ends_http_in(self, after: Self) -> bool {
        self.protocol != ListenerProtocol::Tcp
            && (after.protocol == ListenerProtocol::Tcp || after.opaque_routes > self.opaque_routes)
    }

    /// Returns the rules with HTTP conditions that decide on requests today.
    fn find_http_rules<'a>(self, guard: &Guard<'a>, port: u16) -> Vec<PolicyRule<'a>> {
        if self.has_requests { guard.find_http_rules(port) } else { Vec::new() }
    }

    /// Names the checks that end if the port becomes opaque.
    fn name_http_checks(self, guard: &Guard<'_>, port: u16) -> Vec<String> {
        let rules = self.find_http_rules(guard, port);
        let conditions =
            rules.iter().map(|rule| format!("the HTTP conditions of AuthorizationPolicy {}", rule.policy.key));
        let mut names: Vec<String> = guard.name_request_checks(port).into_iter().chain(conditions).collect();
        names.dedup();
        names
    }

    /// Reports what the policies of `guard` do differently with the handling `after`.
    fn compare(self, after: Self, guard: &Guard<'_>, server: &str, port: u16, report: &mut EffectReport) {
        let mut add = |kind, objects: Vec<String>| {
            if !objects.is_empty() {
                report.add(kind, server.to_owned(), objects, Some(port), None);
            }
        };
        if self.ends_http_in(after) {
            add(EffectKind::EndsHttpChecks, self.name_http_checks(guard, port));
            let (allow, deny) = self.find_http_rules(guard, port).into_iter().partition(|rule| rule.is_allow());
            add(EffectKind::DropsAllowRules, name_rules(allow));
            add(EffectKind::WidensDenyRules, name_rules(deny));
        } else if (self.protocol, after.protocol) == (ListenerProtocol::Http, ListenerProtocol::Auto) {
            add(EffectKind::AdmitsOpaque, guard.name_request_checks(port));
        } else if after.ends_http_in(self) {
            add(EffectKind::ReadsHttp, name_rules(guard.find_http_rules(port)));
            add(EffectKind::StartsHttpChecks, guard.name_request_checks(port));
        }
        if self.is_strict && !after.is_strict {
            add(EffectKind::HidesIdentity, name_rules(guard.find_rules_that_need_identity(port)));
        }
    }
}

impl PortStates {
    pub(super) fn read(context: &FixContext<'_>, servers: &[Server], facts: &[&Fact]) -> Self {
        let FixContext { index, as_of, .. } = *context;
        let mut pods = Vec::new();
        for Server { pod, ports } in servers.iter().filter(|own| !Guard::of_pod(index, &own.pod, as_of).is_empty()) {
            let read = |port: &u16| (Arc::clone(pod), *port, PortHandling::of_pod(index, pod, *port, as_of));
            pods.extend(ports.iter().map(read));
        }
        let mut services = Vec::new();
        for fact in facts {
            let Fact::Service(new) = fact else { continue };
            let ports = index.service(&new.key).into_iter().flat_map(|old| old.ports.iter());
            let ports = ports.filter(|port| !port.is_datagram());
            services.extend(ports.map(|port| (new.key.clone(), port.number, PortHandling::of_service(port))));
        }
        let stand_in = servers.first().map(|server| &server.pod).or(context.source).cloned();
        Self { pods, services, stand_in, as_of }
    }

    /// Reports the differences to `index`, which has the proposal.
    pub(super) fn compare(self, index: &Index, report: &mut EffectReport) {
        let Self { pods, services, stand_in, as_of } = self;
        for (pod, port, before) in pods {
            let after = PortHandling::of_pod(index, &pod, port, as_of);
            if after != before {
                before.compare(after, &Guard::of_pod(index, &pod, as_of), &name_workload(&pod), port, report);
            }
        }
        for (key, port, before) in services {
            let Some(service) = index.service(&key) else { continue };
            let Some(after) = service.port(port).map(PortHandling::of_service).filter(|after| *after != before) else {
                continue;
            };
            let name = service.display_name();
            if let Some(guard) =
                stand_in.as_ref().and_then(|pod| Guard::of_service(service, ProxyScope::new(index, pod, as_of)))
            {
                before.compare(after, &guard, &name, port, report);
            }
            let routes = name_http_routes(index, service, port);
            if before.ends_http_in(after) && !routes.is_empty() {
                report.add(EffectKind::EndsHttpChecks, name, routes, Some(port), None);
            }
        }
    }
}

fn name_rules(rules: Vec<PolicyRule<'_>>) -> Vec<String> {
    rules.into_iter().map(|rule| rule.to_string()).collect()
}

/// Names the checks and routes that end if the called port is declared as TCP or TLS.
pub(in crate::fix) fn name_opaque_losses(context: &FixContext<'_>) -> Vec<String> {
    let FixContext { index, as_of, .. } = *context;
    let called = service_at_called_address(context).and_then(|own| Some((own, own.port(context.call.to.port)?)));
    let (mut names, mut services) = (Vec::new(), Vec::from_iter(called));
    if let Some(PodPort { pod, number, services: own }) = context.server_port() {
        let handling = PortHandling::of_pod(index, pod, number, as_of);
        if handling.protocol != ListenerProtocol::Tcp {
            names = handling.name_http_checks(&Guard::of_pod(index, pod, as_of), number);
        }
        services.extend(own);
    }
    let name_for_service = |(service, port): (&Arc<RegistryService>, &RegistryPort)| {
        let guard = context.client_scope().and_then(|scope| Guard::of_service(service, scope));
        let checks = guard.map(|guard| PortHandling::of_service(port).name_http_checks(&guard, port.number));
        checks.into_iter().flatten().chain(name_http_routes(index, service, port.number)).collect::<Vec<_>>()
    };
    services.retain(|(_, port)| port.protocol.is_http_or_sniffed());
    names.extend(services.into_iter().flat_map(name_for_service));
    names.sort();
    names.dedup();
    names
}

/// Names the rules that clients can evade if the called port, which is STRICT, accepts plaintext.
pub(in crate::fix) fn name_plaintext_losses(context: &FixContext<'_>) -> Vec<String> {
    let FixContext { index, as_of, .. } = *context;
    let port = context.server_port().filter(|own| PortHandling::of_pod(index, own.pod, own.number, as_of).is_strict);
    let find = |port: PodPort<'_>| {
        name_rules(Guard::of_pod(index, port.pod, as_of).find_rules_that_need_identity(port.number))
    };
    port.map_or_default(find)
}
