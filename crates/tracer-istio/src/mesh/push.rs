//! How long a change of the cluster takes to reach the proxies.

use std::time::Duration;

/// The longest time that istiod waits before it pushes a change (`PILOT_DEBOUNCE_MAX`). A proxy that still uses the old
/// configuration after this time is out of date.
pub const MAX_PUSH_DELAY: Duration = Duration::from_secs(10);

/// The longest time from the start of a pod's deletion until the proxies drop its endpoint. Before istiod can push, the
/// controller of EndpointSlices must mark the endpoint as terminating.
pub const MAX_REMOVAL_DELAY: Duration = MAX_PUSH_DELAY.saturating_add(Duration::from_secs(5));
