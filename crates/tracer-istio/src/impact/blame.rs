//! Names the network policy or the plugin's setting behind a verdict, whose codes alone do not lead to the object.

use crate::mesh::index::Index;
use crate::mesh::plugin::PluginSetting;
use crate::net::Ktime;
use crate::verdict::{Cause, Reason, Verdict};
use crate::walk::explain;
use crate::walk::outcome::{Call, Component};

pub fn describe_network_cause(index: &Index, call: &Call, verdict: &Verdict, as_of: Ktime) -> Option<String> {
    if verdict.cause() == Some(Cause::SocketLoadBalancing) {
        return index.socket_balancer().map(PluginSetting::describe);
    }
    let outcomes = (verdict.reason == Some(Reason::NetworkPolicyDenied)).then(|| explain(index, call, as_of))?;
    let mut steps = outcomes.into_iter().flat_map(|outcome| outcome.steps);
    steps.find(|step| step.at == Component::Network && step.object.is_some()).map(|step| step.because)
}
