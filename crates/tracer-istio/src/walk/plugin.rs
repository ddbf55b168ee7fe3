//! Step S0 of `docs/classification.md`: the settings of the network plugin, which act before any proxy.

use super::context::{CallContext, PolicyUse, SourceCapture, SourcePath, Trace, is_in_mesh};
use super::first_bytes::possible_payload_kinds;
use super::outcome::{Call, CallSource, Caveat, Component, HopTarget, Outcome, Outcomes};
use super::{hop, source};
use crate::gap::GapKind;
use crate::mesh::facts::{FieldScope, Kind};
use crate::mesh::index::Index;
use crate::mesh::network_policy::{SideCheck, WireConnection, WireEnd};
use crate::mesh::plugin::{PluginConflict, PluginSetting, describe_withheld_settings, find_pod_conflicts};
use crate::net::Ktime;
use crate::verdict::{Cause, Causes, Class, Reason, cause_rows};
use rustc_hash::FxHashSet;

/// Simulates a call from the application's `connect()` on. An observed flow already has the translated address.
pub(super) fn simulate<T: Trace>(context: &CallContext<'_>) -> Outcomes {
    let is_predicted = context.is_predicted() && !matches!(context.policies, PolicyUse::Ignore);
    let mut outcomes = Outcomes::new();
    match context.index.socket_balancer().filter(|_| is_predicted && can_be_translated(context)) {
        Some(setting) => outcomes = simulate_translation::<T>(context, setting),
        None => source::simulate(context, T::default(), &mut outcomes),
    }
    if is_predicted {
        add_caveats(context, &mut outcomes);
    }
    outcomes
}

/// Returns whether a translation in `connect()` would hide a Service from the client's proxy.
fn can_be_translated(context: &CallContext<'_>) -> bool {
    context.source.is_some_and(|pod| is_in_mesh(pod))
        && context.destination.kubernetes_service().is_some()
        && context.forwarded_port().is_some()
        && !context.passes_load_balancer()
}

fn simulate_translation<T: Trace>(context: &CallContext<'_>, setting: &PluginSetting) -> Outcomes {
    let mut outcomes = Outcomes::new();
    let mut endpoints = hop::destination_endpoints(context, context.to, None);
    endpoints.sort_unstable_by_key(|endpoint| endpoint.address);
    // One replica stands for its like, because the proxy may choose among all endpoints again.
    let mut seen = FxHashSet::default();
    endpoints.retain(|own| {
        let is_client = own.pod.zip(context.source).is_some_and(|(pod, client)| pod.key == client.key);
        seen.insert((own.address.port, is_client, own.pod.map(|pod| (&pod.labels.shared, is_in_mesh(pod)))))
    });
    for endpoint in &endpoints {
        let (mut trace, to) = (T::default(), endpoint.address);
        if endpoint.unreachable.is_some() {
            trace.add_step(Component::Source, || format!("connect() finds no endpoint for {to}"), || &setting.found);
            for sends in possible_payload_kinds(&context.call.sends) {
                let path =
                    SourcePath::new(context, sends, trace.clone(), SourceCapture::None(Cause::SocketLoadBalancing));
                hop::end_at_destination(context, &path, &mut outcomes);
            }
            continue;
        }
        let decision = || format!("connect() replaces {} with an endpoint such as {to}", context.to);
        trace.add_step(Component::Source, decision, || &setting.found);
        let call = Call { to, ..context.call.clone() };
        source::simulate(
            &CallContext::new(context.index, &call, context.as_of, context.policies),
            trace,
            &mut outcomes,
        );
    }
    if matches!(context.policies, PolicyUse::Collect(_)) {
        return outcomes;
    }
    let mut intended = Outcomes::new();
    source::simulate(context, T::default(), &mut intended);
    let is_among = |own: &Outcome, others: &[Outcome]| {
        others.iter().any(|other| {
            (own.reason, own.security, &own.routing, &own.path.proxies)
                == (other.reason, other.security, &other.routing, &other.path.proxies)
        })
    };
    if outcomes.iter().all(|own| is_among(own, &intended)) && intended.iter().all(|own| is_among(own, &outcomes)) {
        return intended;
    }
    for outcome in &mut outcomes {
        let is_as_intended = |own: &Outcome| own.reason == outcome.reason || own.reason == Reason::NoHealthyUpstream;
        let has_text = cause_rows(outcome.reason).any(|(cause, _)| cause == Cause::SocketLoadBalancing);
        if has_text && !intended.iter().all(is_as_intended) {
            outcome.causes = Causes::from([Cause::SocketLoadBalancing]);
        }
        outcome.caveats.push(Caveat::Note(GapKind::NetworkPlugin, setting.describe()));
    }
    outcomes
}

/// Returns the setting that can leave this call unanswered, if it is a probe of a pod in ambient mode.
pub fn find_probe_conflict<'i>(index: &'i Index, call: &Call, as_of: Ktime) -> Option<&'i PluginSetting> {
    let setting = index.plugin_conflicts().find(|setting| setting.conflict == PluginConflict::BpfMasquerade)?;
    let CallSource::Ip(client) = call.from else { return None };
    let [from, to] = [client, call.to.ip].map(|ip| WireEnd::of_address(ip, index.address_owner(ip, as_of)));
    WireConnection::tcp(from, to, call.to.port).find_probe_address().map(|_| setting)
}

fn add_caveats(context: &CallContext<'_>, outcomes: &mut Outcomes) {
    let (index, mut caveats) = (context.index, Vec::new());
    for unread in Kind::PLUGIN_SETTINGS.into_iter().flat_map(|kind| index.unread_objects(kind)) {
        caveats.extend(
            unread.values.iter().map(|value| Caveat::Unread { object: unread.object.clone(), value: value.clone() }),
        );
    }
    for (text, is_installed) in describe_withheld_settings(index).filter(|_| can_be_translated(context)) {
        caveats.push(if is_installed {
            Caveat::Gap(GapKind::Permission, text)
        } else {
            Caveat::Note(GapKind::Permission, text)
        });
    }
    let of_probe = find_probe_conflict(index, context.call, context.as_of);
    for pod in context.source.into_iter().chain(context.destination_pod()) {
        for setting in find_pod_conflicts(index, pod) {
            let to_caveat = if of_probe == Some(setting) { Caveat::Gap } else { Caveat::Note };
            caveats.push(to_caveat(GapKind::NetworkPlugin, setting.describe()));
        }
    }
    for outcome in outcomes {
        for caveat in caveats.iter().cloned().chain(describe_global_service(context, outcome)) {
            if !outcome.caveats.contains(&caveat) {
                outcome.caveats.push(caveat);
            }
        }
    }
}

/// Returns a caveat if Cilium's Cluster Mesh gives the called Service the backends of other clusters.
fn describe_global_service(context: &CallContext<'_>, outcome: &Outcome) -> Option<Caveat> {
    let service = context.destination.kubernetes_service()?;
    let mut fields = context.index.left_out_of(Kind::Service, &service.key)?.unsimulated.iter();
    let field = fields.find(|field| field.scope == FieldScope::PluginBalancer)?;
    let is_by_plugin = outcome.path.hop.as_ref().is_some_and(|hop| matches!(hop.to, HopTarget::OriginalDst(_)));
    let effect = if is_by_plugin {
        "so Cilium may choose a backend in another cluster"
    } else {
        "but the mesh's proxy chooses only among the endpoints that istiod knows"
    };
    let text = format!("{} sets {}, {effect}", service.display_name(), field.path);
    // A selector for pods matches those of the own cluster.
    let denial = context.source.zip(context.forwarded_port()).filter(|_| is_by_plugin).and_then(|(pod, (_, port))| {
        let check =
            WireConnection::tcp(WireEnd::of_pod(pod, None), WireEnd::Unresolved, port.target?).check(context.index);
        check.possible_denial().map(SideCheck::describe_policies)
    });
    if let Some(policies) = denial {
        return Some(Caveat::NetworkPolicy(format!("{text}, and the client may not be admitted to it: {policies}")));
    }
    let is_open = is_by_plugin && outcome.reason.class() == Class::Rejected;
    Some(if is_open { Caveat::Unsimulated(text) } else { Caveat::Note(GapKind::Unsimulated, text) })
}
