//! Steps S2 and S3 of `docs/classification.md` for a connection that is already open: the HTTP filter chains that all
//! destinations share. `crate::open_connection` explains why they matter.

use super::context::CallContext;
use super::first_bytes::ChosenChain;
use super::outcome::{Call, SharedChain};
use crate::mesh::capture;
use crate::mesh::facts::Enrolment;
use crate::mesh::index::Index;
use crate::mesh::proxy_scope::ProxyScope;
use crate::mesh::xds::listener::{self, ListenerBind, OutboundListener};
use crate::net::{Endpoint, Ktime, OUTBOUND_PORT};

/// Returns the shared chain that accepts a new connection with an HTTP request, if any does.
pub(crate) fn find_accepting_chain(index: &Index, call: &Call, as_of: Ktime) -> Option<SharedChain> {
    let scope = find_sidecar(index, call, as_of)?;
    let Some(listener) = listener::find_listener(&scope, call.to) else {
        return exists(&scope, call.to, SharedChain::CatchAll).then_some(SharedChain::CatchAll);
    };
    let is_http = matches!(listener.choose_chain(&scope, call.to, &call.sends), ChosenChain::Http(_));
    (is_http && listener.bind == ListenerBind::Wildcard).then_some(SharedChain::Wildcard)
}

/// Returns a shared chain for the call's port that new connections bypass.
pub(crate) fn find_bypassed_chain(index: &Index, call: &Call, as_of: Ktime) -> Option<SharedChain> {
    let scope = find_sidecar(index, call, as_of)?;
    let accepting = find_accepting_chain(index, call, as_of);
    let mut chains = [SharedChain::Wildcard, SharedChain::CatchAll].into_iter();
    chains.find(|chain| accepting != Some(*chain) && exists(&scope, call.to, *chain))
}

/// Returns whether the client's sidecar has this chain for the call's port.
pub(crate) fn has_chain(index: &Index, call: &Call, chain: SharedChain, as_of: Ktime) -> bool {
    find_sidecar(index, call, as_of).is_some_and(|scope| exists(&scope, call.to, chain))
}

pub(super) fn exists(scope: &ProxyScope<'_>, to: Endpoint, chain: SharedChain) -> bool {
    match chain {
        SharedChain::Wildcard => build_listener(scope, to, chain).is_some(),
        SharedChain::CatchAll => scope.uses_dynamic_dns() && to.port != OUTBOUND_PORT,
    }
}

/// Returns the listener of the chain, without its other chains. `None` stands for `virtualOutbound`.
pub(super) fn build_listener<'a>(
    scope: &ProxyScope<'a>,
    to: Endpoint,
    chain: SharedChain,
) -> Option<OutboundListener<'a>> {
    if chain == SharedChain::CatchAll {
        return None;
    }
    let mut listener = listener::find_listener_without_endpoint(scope, to)?;
    listener.tcp_chains.clear();
    listener.http_chain.is_some().then_some(listener)
}

/// Returns the configuration of the sidecar that captures the call (S1).
fn find_sidecar<'a>(index: &'a Index, call: &'a Call, as_of: Ktime) -> Option<ProxyScope<'a>> {
    let CallContext { source, to, .. } = CallContext::new(index, call, as_of, super::context::PolicyUse::Ignore);
    let pod = source.filter(|pod| !pod.host_network && !capture::is_own_address(pod, to.ip))?;
    let Enrolment::Sidecar(proxy) = &*pod.enrolment else { return None };
    capture::check_outbound(pod, &proxy.capture, call.uid, to).ok()?;
    Some(ProxyScope::new(index, pod, as_of).for_call_to(to.ip))
}
