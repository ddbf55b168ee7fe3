//! The limit on the series with names of workloads.
//!
//! A cluster can have any number of workloads, but the number of series in a scrape must be bounded. All metric
//! families with workload names in their labels therefore have one common limit. Each series is charged to the pod
//! whose flow created it. When the limit is reached, pod A gets a new series only if some pod B has far more series
//! than A. To make room, one of B's series is evicted. A flow that gets no series of its own is counted in a *shared
//! series*, in which all workload names are replaced by `other`. Idle series expire.
//!
//! The series that can raise a warning have one half of the limit to themselves, so healthy traffic cannot evict them.

use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use std::any::Any;
use std::collections::HashMap;
use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tracer_istio::net::Ktime;
use tracer_recording::fair::{FairStore, RecordOwner, Ticket};

/// The precision of `KnownSeries::used`, the time at which a series was last used. `used` is updated at most this
/// often, so most flows only have to increment the counter of their series.
pub(super) const USED_PRECISION: Duration = Duration::from_secs(10);

/// Labels with the names of workloads. The number of series with such labels is bounded.
pub(super) trait BoundedLabels: Clone + Eq + Hash + Debug + EncodeLabelSet + Send + Sync + 'static {
    /// Returns the labels of the shared series that is used if these labels get no series of their own. Names become
    /// `other`. Codes, such as the class and the reason, stay.
    fn without_names(&self) -> Self;

    /// Returns labels whose values are all `other`. The series with these labels is the last resort. It is used when
    /// there is no room for another shared series. Harmless counts keep a value by which the alerts leave them out.
    fn all_other(&self) -> Self;

    /// Returns whether the series counts failures that can raise a warning.
    fn can_warn(&self) -> bool {
        false
    }
}

/// The labels of a series, whichever family it belongs to.
pub(super) type AnyLabels = Arc<dyn Any + Send + Sync>;

/// The common limit for the series of all families with workload names. Each series is charged to the pod whose flow
/// created it.
#[derive(Debug)]
pub(super) struct SeriesBudget {
    /// The index is the result of `BoundedLabels::can_warn`.
    halves: [BudgetHalf; 2],
    /// Evicted series that are not yet removed from their families.
    pub(super) evicted: Vec<AnyLabels>,
    /// Time of the last scrape.
    scraped: Arc<AtomicU64>,
}

#[derive(Debug)]
struct BudgetHalf {
    series: FairStore<RecordOwner, AnyLabels>,
    /// The number of shared series that can still be created. Few are needed, because they have no workload names and
    /// differ only in codes such as the class and the reason.
    shared: usize,
}

/// A family of counters. The series of all such families count towards one `SeriesBudget`.
#[derive(Debug)]
pub(super) struct BoundedFamily<L: BoundedLabels> {
    family: Family<L, Counter>,
    pub(super) known: HashMap<Arc<L>, KnownSeries>,
    /// The number of updates that were counted in a shared series.
    limited: Counter,
}

#[derive(Debug)]
pub(super) struct KnownSeries {
    pub(super) counter: Counter,
    created: Ktime,
    pub(super) used: Ktime,
    /// The entry of this series in `BudgetHalf::series`, or `None` for a shared series. Shared series are never
    /// removed, so that their counts never decrease.
    ticket: Option<Ticket>,
}

impl SeriesBudget {
    pub(super) fn new(limit: usize, scraped: Arc<AtomicU64>) -> Self {
        let shared = (limit / 20).min(250);
        let halves = [(); 2].map(|()| BudgetHalf { series: FairStore::new(limit / 2 - shared), shared });
        Self { halves, evicted: Vec::new(), scraped }
    }

    fn choose_half(&mut self, labels: &impl BoundedLabels) -> &mut BudgetHalf {
        &mut self.halves[usize::from(labels.can_warn())]
    }

    /// Takes the evicted series. The caller removes them from their families.
    pub(super) fn take_evicted(&mut self) -> Vec<AnyLabels> {
        std::mem::take(&mut self.evicted)
    }

    /// Reserves a series, or returns `None` if there is no room for this owner.
    fn reserve(&mut self, owner: &RecordOwner, labels: Arc<impl BoundedLabels>) -> Option<Ticket> {
        let series = &mut self.choose_half(&*labels).series;
        let (ticket, evicted) = series.has_room(owner).then(|| series.push(owner.clone(), labels))?;
        self.evicted.extend(evicted);
        Some(ticket)
    }
}

impl BudgetHalf {
    fn reserve_shared(&mut self) -> bool {
        let has_room = self.shared > 0;
        self.shared -= usize::from(has_room);
        has_room
    }
}

impl<L: BoundedLabels> BoundedFamily<L> {
    pub(super) fn register(registry: &mut Registry, name: &'static str, help: &'static str, limited: Counter) -> Self
    where
        Family<L, Counter>: EncodeMetric + TypedMetric,
    {
        let family = Family::default();
        registry.register(name, help, family.clone());
        Self { family, known: HashMap::new(), limited }
    }

    pub(super) fn add(&mut self, labels: L, by: u64, at: Ktime, owner: &RecordOwner, budget: &mut SeriesBudget) {
        if let Some(known) = self.known.get_mut(&labels) {
            known.counter.inc_by(by);
            if at.since(known.used) >= USED_PRECISION {
                known.used = at;
                known.ticket = known.ticket.and_then(|ticket| budget.choose_half(&labels).series.renew(ticket));
            }
            return;
        }
        let labels = Arc::new(labels);
        match budget.reserve(owner, Arc::clone(&labels)) {
            Some(ticket) => self.create(labels, by, at, Some(ticket)),
            None => self.count_in_shared(&labels, by, at, budget),
        }
    }

    /// Removes the series whose last update is older than `before`. A removed series that comes back starts at zero.
    /// Prometheus treats this as a counter reset.
    pub(super) fn expire(&mut self, before: Ktime, budget: &mut SeriesBudget) {
        let family = &self.family;
        self.known.retain(|labels, known| {
            let Some(ticket) = known.ticket.filter(|_| known.used < before) else { return true };
            family.remove(labels);
            budget.choose_half(&**labels).series.remove(ticket);
            false
        });
    }

    /// Removes an evicted series if it belongs to this family. If no scrape has read the series yet, its count moves to
    /// a shared series, so that the count is not lost.
    pub(super) fn evict(&mut self, evicted: &AnyLabels, at: Ktime, budget: &mut SeriesBudget) {
        let Some(labels) = evicted.downcast_ref::<L>() else { return };
        let Some(known) = self.known.remove(labels) else { return };
        self.family.remove(labels);
        if known.created.0 >= budget.scraped.load(Ordering::Relaxed) {
            self.count_in_shared(labels, known.counter.get(), at, budget);
        }
    }

    fn count_in_shared(&mut self, labels: &L, by: u64, at: Ktime, budget: &mut SeriesBudget) {
        self.limited.inc();
        let shared = labels.without_names();
        let shared = if self.known.contains_key(&shared) || budget.choose_half(labels).reserve_shared() {
            shared
        } else {
            labels.all_other()
        };
        match self.known.get_mut(&shared) {
            Some(known) => drop(known.counter.inc_by(by)),
            None => self.create(Arc::new(shared), by, at, None),
        }
    }

    fn create(&mut self, labels: Arc<L>, by: u64, at: Ktime, ticket: Option<Ticket>) {
        let counter = self.family.get_or_create_owned(&labels);
        counter.inc_by(by);
        self.known.insert(labels, KnownSeries { counter, created: at, used: at, ticket });
    }
}
