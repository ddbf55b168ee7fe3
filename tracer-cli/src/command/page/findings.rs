//! Keeps the problems and the unproven flows of a feed, because later records or facts can settle them.
//!
//! They decide the released key `conclusion` of the route `feed`. The page takes its problems from the route `why`.

use std::collections::{BTreeMap, BTreeSet};
use tracer_api::{Gap, PublicCode, Record};
use tracer_engine::record::Traffic;
use tracer_istio::net::Name;
use tracer_why::records::{
    ClientCalls, OpenReports, ProxyPool, RecordEndpoint, RecordStanding, describe_unproven, find_client_namespace,
};

/// The largest number of origins that are kept apart. Nothing settles the findings of further ones.
const MAX_ORIGINS: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct FeedFindings {
    /// The findings that another report of their connection can settle.
    pub(super) open: OpenReports<FeedFinding>,
    /// The first of the other findings, by its origin and by whether it is a gap.
    lasting: BTreeMap<(FindingOrigin, bool), FeedFinding>,
    calls: ClientCalls,
    pub(super) deleted_namespaces: BTreeSet<Name>,
}

#[derive(Clone, Debug)]
pub(super) struct FeedFinding {
    origin: FindingOrigin,
    /// `None` for a problem.
    gap: Option<Gap>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct FindingOrigin {
    /// The client's namespace.
    namespace: Option<Name>,
    pool: Option<ProxyPool>,
}

impl FeedFindings {
    /// Adds a record of the time range. `standing` is present if it may have a problem.
    pub(super) fn add(&mut self, record: &Record, standing: Option<RecordStanding>) {
        self.calls.add(record);
        if record.traffic != Traffic::App.code()
            || !matches!(standing, Some(RecordStanding::Failed | RecordStanding::Unproven))
        {
            return;
        }
        let [from, to] = RecordEndpoint::both(record).map(|endpoint| endpoint.short_name());
        let origin = FindingOrigin { namespace: find_client_namespace(&from), pool: ProxyPool::of_open(record) };
        if origin.pool.as_ref().is_some_and(|pool| self.calls.has_judged(pool, false)) {
            return;
        }
        if let Some(namespace) = &origin.namespace {
            // It may have been created again.
            self.deleted_namespaces.remove(namespace);
        }
        let gap = (standing == Some(RecordStanding::Unproven)).then(|| describe_unproven(&from, &to, &record.id));
        let mut finding = FeedFinding { origin, gap };
        if !self.open.try_add(record, &finding) {
            if self.lasting.len() >= MAX_ORIGINS {
                finding.origin = FindingOrigin::default();
            }
            self.lasting.entry((finding.origin.clone(), finding.gap.is_some())).or_insert(finding);
        }
    }

    /// Returns the namespaces of the clients that have a problem.
    pub(super) fn list_namespaces(&self) -> BTreeSet<Name> {
        let problems = self.find_unsettled(false).filter(|own| own.gap.is_none());
        problems.filter_map(|own| own.origin.namespace.clone()).collect()
    }

    pub(super) fn has_problems(&self, is_watched: bool) -> bool {
        let mut problems = self.find_unsettled(is_watched).filter(|own| own.gap.is_none());
        problems.any(|own| own.origin.namespace.as_ref().is_none_or(|name| !self.deleted_namespaces.contains(name)))
    }

    /// Returns the gap of one unproven flow.
    pub(super) fn find_gap(&self, is_watched: bool) -> Option<Gap> {
        self.find_unsettled(is_watched).find_map(|own| own.gap.clone())
    }

    /// `is_watched` means that every failed request of the cluster was read.
    fn find_unsettled(&self, is_watched: bool) -> impl Iterator<Item = &FeedFinding> {
        let all = self.lasting.values().chain(self.open.values());
        all.filter(move |own| own.origin.pool.as_ref().is_none_or(|pool| !self.calls.has_judged(pool, is_watched)))
    }
}
