//! Repairs a scrape with the metrics that a sidecar merges, which leaves the scraped port STRICT.
//!
//! This repair changes the call itself. Only `analyze` knows the scraper's configuration, so only it can write a whole
//! patch. The other commands give the same steps as advice.

use super::network_policy::{WorkloadSelector, find_policy_key};
use super::scrapes::{MERGED_METRICS_PATH, MERGED_METRICS_PORT, has_merged_metrics};
use super::side_effects::find_side_effects;
use super::{ObjectChange, Weakening};
use crate::mesh::facts::{
    Fact, Kind, NetworkPolicy, NetworkPort, NetworkRule, ObjectKey, Pod, PolicyDirection, PortSelection, RuleAction,
    Transport,
};
use crate::mesh::index::Index;
use crate::mesh::network_policy::surely_selects;
use crate::mesh::request::RequestHead;
use crate::net::{Endpoint, Ktime};
use crate::predict::predict;
use crate::verdict::{Cause, FixGoal, Verdict};
use crate::walk::outcome::{Call, ClientBytes, MaybeKnown};
use crate::walk::walk_mesh;
use std::sync::Arc;

/// The scrape of a port, moved to the sidecar of its pod.
#[derive(Clone, Copy, Debug)]
pub struct MergedScrape<'a> {
    pub pod: &'a Pod,
    /// The application's own port.
    pub port: u16,
    pub as_of: Ktime,
    /// Whether the pods that scrape only stand for an unknown scraper, which may have other labels.
    pub is_scraper_assumed: bool,
}

/// What a merged scrape needs besides the annotations.
#[derive(Debug)]
pub struct MergedRepair {
    pub policy: Option<ObjectChange>,
    /// The verdict of the first scraper. `None` if `policy` does not admit the pod that stands for it.
    pub then: Option<Verdict>,
}

impl MergedScrape<'_> {
    /// Returns the annotations of the pod template with which the sidecar merges this path.
    pub fn list_annotations(&self, path: Option<&str>) -> Vec<(&'static str, String)> {
        let always = [("prometheus.io/scrape", "true".to_owned()), ("prometheus.io/port", self.port.to_string())];
        always.into_iter().chain(path.map(|path| ("prometheus.io/path", path.to_owned()))).collect()
    }

    /// Returns what the annotations open.
    pub fn weakening(&self) -> Weakening {
        Weakening::ExposesMetrics(self.workload())
    }

    /// Simulates the scrape for each possible scraper, the most likely one first. `may_admit` allows a new
    /// NetworkPolicy. The error is a clause with the obstacle. Leaves the index unchanged.
    pub fn repair(&self, index: &mut Index, scrapes: &[&Call], may_admit: bool) -> Result<MergedRepair, &'static str> {
        let first = scrapes.first().filter(|_| has_merged_metrics(self.pod));
        let first = first.ok_or("a pod has no sidecar that merges metrics")?;
        let (mut trial, mut policy) = (index.trial(), None);
        if self.is_closed(&trial, first) {
            let after = may_admit.then(|| self.admit_scrapers(&trial)).flatten();
            let (after, call) = (after.ok_or("a NetworkPolicy closes that port")?, self.redirect(first));
            let opens = Weakening::AdmitsToMergedPort { workload: self.workload(), port: self.port };
            let outcomes = walk_mesh(&trial, &call, self.as_of);
            let effects = outcomes.first().map(|outcome| {
                find_side_effects(&mut trial, (&call, outcome, self.as_of), &[&after], &[&opens], usize::MAX)
            });
            let weakens = [opens].into_iter().chain(effects.into_iter().flatten().map(Weakening::SideEffect)).collect();
            trial.apply(self.as_of, &after);
            policy = Some(ObjectChange { before: None, after, weakens });
        }
        let verdicts: Vec<_> = scrapes.iter().map(|call| predict(&trial, &self.redirect(call), self.as_of)).collect();
        let is_delivered = |verdict: &Verdict| FixGoal::Delivered.is_met_by(verdict);
        let is_other_client = |verdict: &Verdict| {
            self.is_scraper_assumed && policy.is_some() && verdict.cause() == Some(Cause::PolicyIngress)
        };
        if !verdicts.iter().all(|verdict| is_delivered(verdict) || is_other_client(verdict)) {
            return Err("the scraper cannot reach that port");
        }
        Ok(MergedRepair { policy, then: verdicts.into_iter().next().filter(is_delivered) })
    }

    /// Returns the steps of the repair as sentences.
    pub(super) fn describe(&self, index: &Index, scrape: &Call) -> String {
        let annotations: Vec<_> =
            self.list_annotations(None).iter().map(|(key, value)| format!("`{key}: \"{value}\"`")).collect();
        let policy = if self.is_closed(index, scrape) {
            " A NetworkPolicy closes the sidecar's port, so also admit the scraper to it."
        } else {
            ""
        };
        format!(
            "Scrape `{MERGED_METRICS_PATH}` on port {MERGED_METRICS_PORT}, which needs no mutual TLS. The sidecar merges the \
             application's metrics into it if the pod template has the annotations {}.{policy}",
            annotations.join(" and ")
        )
    }

    fn is_closed(&self, index: &Index, scrape: &Call) -> bool {
        predict(index, &self.redirect(scrape), self.as_of).cause() == Some(Cause::PolicyIngress)
    }

    fn redirect(&self, scrape: &Call) -> Call {
        let ip = self.pod.ips.iter().find(|ip| ip.is_ipv4() == scrape.to.ip.is_ipv4());
        let to = Endpoint::new(ip.copied().unwrap_or(scrape.to.ip), MERGED_METRICS_PORT);
        let sends = ClientBytes::Http { http2: false, host: MaybeKnown::Known(Some(to.to_string().into())) };
        let request = Some(Arc::new(RequestHead { path: MERGED_METRICS_PATH.into(), ..RequestHead::default() }));
        Call { to, sends, request, ..scrape.clone() }
    }

    /// Returns a NetworkPolicy that admits to the sidecar's port the peers for which a rule names the application's port.
    fn admit_scrapers(&self, index: &Index) -> Option<Fact> {
        let Self { pod, port, .. } = *self;
        let is_port = |named: &NetworkPort| match &named.ports {
            _ if named.transport != Transport::Tcp => false,
            PortSelection::All => false,
            PortSelection::Range(first, last) => (*first..=*last).contains(&port),
            PortSelection::Named(name) => {
                pod.template.named_ports.iter().any(|one| one.name == *name && one.number == port)
            }
        };
        let policies = index.selecting_policies(pod, PolicyDirection::Ingress);
        // The copy of a rule would also admit the peers that another rule denies.
        let may_deny = |policy: &&NetworkPolicy| {
            policy.is_partial && policy.terms.kind != Kind::NetworkPolicy
                || policy.ingress.iter().flatten().any(|rule| rule.terms.action != RuleAction::Allow)
        };
        if policies.iter().any(may_deny) {
            return None;
        }
        let enforced = policies.iter().filter(|policy| surely_selects(index, policy, pod));
        let rules = enforced.flat_map(|policy| policy.ingress.iter().flatten()).filter(|rule| rule.is_plain());
        let redirect = |rule: &NetworkRule| {
            NetworkRule::new(rule.peers.clone(), vec![NetworkPort::single(Transport::Tcp, MERGED_METRICS_PORT)])
        };
        let rules: Vec<NetworkRule> = rules.filter(|rule| rule.ports.iter().any(is_port)).map(redirect).collect();
        let pods =
            WorkloadSelector::find(index, pod)?.narrow_to_isolated(index, pod, &policies, PolicyDirection::Ingress)?;
        let key = find_policy_key(index, &pod.key.namespace, &pod.workload.name, "merged-metrics")?;
        (!rules.is_empty()).then_some(Fact::NetworkPolicy(NetworkPolicy::new(key, pods, Some(rules), None)))
    }

    fn workload(&self) -> ObjectKey {
        ObjectKey { namespace: self.pod.key.namespace.clone(), name: self.pod.workload.name.clone() }
    }
}
