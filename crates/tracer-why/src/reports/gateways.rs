//! What the records of a subject show about gateways, and which of a gateway's failures they may lack.

use super::subject::Subject;
use crate::records::names::RecordNames;
use crate::records::{TimeRange, UnreadableGateways};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use tracer_api::{Gap, GatewayVisit, PublicCode, Record};
use tracer_engine::record::SeenFrom;
use tracer_istio::gap::GapKind;
use tracer_istio::net::Name;

/// The largest number of entries in each set. A daemon searches for a limited number of names.
pub(crate) const MAX_NAMES: usize = 24;

/// The calls from a gateway to one of its backends. Both are written as `namespace/name`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct BackendLeg {
    pub(crate) gateway: String,
    pub(crate) backend: String,
}

/// The gateways of a search, as `namespace/name`.
#[derive(Debug, Default)]
pub(crate) struct SeenGateways {
    /// The gateways that the subject's records name.
    own: BTreeSet<String>,
    pub(crate) unreadable: UnreadableGateways,
    /// The gateways with failures that may be the subject's, although their records do not name it.
    with_unnamed_failures: BTreeSet<String>,
    /// The gateways with a TLS connection whose server name was not seen.
    with_older_tls: BTreeSet<String>,
    /// Whether a record has the subject as its host.
    pub(crate) has_host: bool,
    /// The legs behind the subject's host that stand in for the answers that cannot be read.
    pub(crate) legs: BTreeSet<BackendLeg>,
    /// The backends of the subject's host.
    pub(crate) backends: BTreeSet<String>,
    /// The hosts with a backend, for which a gateway has ended TLS.
    pub(crate) tls_hosts: BTreeSet<Name>,
    /// The time from the first to the last TLS connection that each gateway has routed.
    pub(crate) in_use: BTreeMap<String, TimeRange>,
    /// The addresses from which the subject has called a gateway that ends TLS.
    pub(crate) clients: BTreeSet<IpAddr>,
    /// The nodes of the gateways.
    pub(crate) nodes: BTreeSet<Name>,
}

impl SeenGateways {
    /// Adds a record of the subject.
    pub(crate) fn add(&mut self, subject: &Subject, names: &RecordNames<'_>, node: &str) {
        let Some(visit) = names.gateway else { return };
        if !visit.backends.is_empty() {
            // Only the node of a gateway knows its backends.
            insert_bounded(&mut self.nodes, || node.into());
            visit
                .host
                .iter()
                .filter(|_| visit.unreadable)
                .for_each(|host| insert_bounded(&mut self.tls_hosts, || host.clone()));
        }
        if visit.unreadable
            && let Some(ip) = subject.find_own_client(names)
        {
            insert_bounded(&mut self.clients, || ip);
        }
        insert_bounded(&mut self.own, || visit.full_name());
        self.unreadable.add(Some(visit));
        self.has_host |= subject.is_host_of(names);
        if subject.is_host_of(names) {
            self.add_backends(visit);
        }
    }

    /// Notes when a gateway was in use. Its access log must have lines of that time.
    pub(crate) fn add_use(&mut self, record: &Record, range: TimeRange) {
        let Some(visit) = record.gateway.as_deref().filter(|own| own.unreadable && !own.backends.is_empty()) else {
            return;
        };
        let first = record.repeated.as_ref().map_or(record.time, |repeated| repeated.since);
        let time = range.intersect(TimeRange { since: first, until: record.time });
        if let Some(time) = time.filter(|_| {
            record.seen_from == SeenFrom::Start.code() && !record.has_problem() && self.in_use.len() <= MAX_NAMES
        }) {
            let known = self.in_use.entry(visit.full_name()).or_insert(time);
            *known = known.join(time);
        }
    }

    /// Adds the backends behind the subject's host.
    pub(crate) fn add_backends(&mut self, visit: &GatewayVisit) {
        for backend in &visit.backends {
            insert_bounded(&mut self.backends, || backend.clone());
            if visit.unreadable {
                insert_bounded(&mut self.legs, || BackendLeg { gateway: visit.full_name(), backend: backend.clone() });
            }
        }
    }

    /// Closes the gaps of gateways whose answers a witness has shown.
    pub(crate) fn close_gaps(&mut self, witnessed: &BTreeSet<String>) {
        self.unreadable.remove(witnessed);
        self.with_older_tls.retain(|name| !witnessed.contains(name));
    }

    /// Adds a failure that is not known to be the subject's, and whose record lacks some of its hosts.
    pub(crate) fn add_unnamed_failure(&mut self, visit: &GatewayVisit) {
        insert_bounded(&mut self.with_unnamed_failures, || visit.full_name());
    }

    pub(crate) fn add_older_tls(&mut self, visit: &GatewayVisit) {
        insert_bounded(&mut self.with_older_tls, || visit.full_name());
    }

    /// Returns the gaps of an answer. `may_be_unseen_host` is set if the subject can be a host, and has no record.
    pub(crate) fn find_gaps(&self, may_be_unseen_host: bool) -> impl Iterator<Item = Gap> {
        let unnamed = self.with_unnamed_failures.iter().find(|name| may_be_unseen_host || self.own.contains(*name));
        let unnamed = unnamed
            .map(|name| (name, format!("calls failed at the gateway {name} whose records do not show each host")));
        let older =
            self.with_older_tls.iter().find(|name| may_be_unseen_host || self.has_host && self.own.contains(*name));
        let older = older.map(|name| {
            (
                name,
                format!("the gateway {name} has connections that are older than the daemon, whose hosts are unknown"),
            )
        });
        let unnamed = unnamed.or(older).map(|(gateway, says)| {
            Gap::new(GapKind::GatewayHost, says)
                .with_remedy(format!("ask `mesh-tracer why {}`", tracer_text::shell_word(gateway)))
        });
        self.unreadable.find_gap().into_iter().chain(unnamed)
    }
}

fn insert_bounded<T: Ord>(set: &mut BTreeSet<T>, value: impl FnOnce() -> T) {
    if set.len() < MAX_NAMES {
        set.insert(value());
    }
}
