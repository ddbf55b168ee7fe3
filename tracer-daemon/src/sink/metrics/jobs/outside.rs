//! Tells a Job's servers outside the cluster apart. Their series have the same labels.

use std::net::IpAddr;
use tracer_engine::record::{Attribution, FlowRecord};
use tracer_istio::net::{Ktime, Name};
use tracer_istio::walk::outcome::{ClientBytes, MaybeKnown};

/// The number of calls in each list of a run.
const MAX_CALLS: usize = 16;

/// The latest calls of a Job to each server. Their verdicts can come in any order.
#[derive(Debug, Default)]
pub(super) struct OutsideRun {
    failed: Vec<OutsideCall>,
    worked: Vec<OutsideCall>,
}

/// The address is left out, because a retry can take another one of the same name.
#[derive(Debug)]
pub(super) struct OutsideCall {
    at: Ktime,
    /// The Unix time of the call. `at` is that of its verdict.
    time: f64,
    pod: Name,
    port: u16,
    host: Option<Name>,
}

impl OutsideRun {
    /// Returns whether the failure remains, because no known retry has worked.
    pub(super) fn add_failure(&mut self, call: OutsideCall) -> bool {
        let may_lack_retry = self.worked.len() == MAX_CALLS && self.worked.iter().all(|own| own.time > call.time);
        let remains = !may_lack_retry && self.worked.iter().all(|own| own.time <= call.time || call.outlasts(own));
        if remains {
            self.failed.retain(|own| own.pod == call.pod || own.time > call.time);
            call.add_to(&mut self.failed);
        }
        remains
    }

    /// Returns the time of the latest success, if all failures have ended.
    pub(super) fn add_success(&mut self, call: OutsideCall) -> Option<f64> {
        self.failed.retain(|own| own.time > call.time || own.outlasts(&call));
        call.add_to(&mut self.worked);
        self.worked.iter().map(|own| own.time).reduce(f64::max).filter(|_| self.failed.is_empty())
    }

    /// Returns whether a call is left.
    pub(super) fn keep_since(&mut self, since: Ktime) -> bool {
        self.failed.retain(|own| own.at >= since);
        self.worked.retain(|own| own.at >= since);
        !self.failed.is_empty() || !self.worked.is_empty()
    }
}

impl OutsideCall {
    pub(super) fn of(record: &FlowRecord, pod: &Name, time: f64) -> Self {
        let host = match &record.simulation.calls[..] {
            [call] => match &call.sends {
                ClientBytes::Http { host: MaybeKnown::Known(name), .. }
                | ClientBytes::Tls { sni: MaybeKnown::Known(name), .. } => name.clone(),
                _ => None,
            },
            _ => None,
        };
        Self { at: record.at, time, pod: pod.clone(), port: record.server.port, host }
    }

    /// `calls` has the newest first.
    fn add_to(mut self, calls: &mut Vec<Self>) {
        if let Some(same) =
            calls.iter().position(|own| (&own.pod, own.port, &own.host) == (&self.pod, self.port, &self.host))
        {
            self.time = self.time.max(calls.remove(same).time);
        }
        calls.insert(calls.partition_point(|own| own.time > self.time), self);
        calls.truncate(MAX_CALLS);
    }

    /// Returns whether this failure remains, because the same run has only reached another server.
    fn outlasts(&self, success: &Self) -> bool {
        let is_other_host = self.host.is_some() && success.host.is_some() && self.host != success.host;
        self.pod == success.pod && (self.port != success.port || is_other_host)
    }
}

/// Leaves out link-local addresses, at which libraries only look for a cloud's metadata service.
pub(super) fn is_outside_server(FlowRecord { server, .. }: &FlowRecord) -> bool {
    let is_link_local = matches!(server.ip.to_canonical(), IpAddr::V4(ip) if ip.is_link_local());
    server.identity == Attribution::External && server.service.is_none() && !is_link_local
}
