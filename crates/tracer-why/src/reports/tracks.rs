//! Splits the failures of a problem by their client. The module `chain` compares these tracks.

use super::problems::count;
use super::series::{Report, Series};
use super::state::Successes;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use tracer_api::FailureTrack;

pub(super) fn find_tracks(
    series: &[Series],
    reports: &[&Report],
    successes: &Successes,
    watched_since: Timestamp,
) -> Vec<FailureTrack> {
    let mut by_client: BTreeMap<&str, Vec<&Report>> = BTreeMap::new();
    for report in reports {
        by_client.entry(&series[report.series].client).or_default().push(report);
    }
    let to_track = |(client, reports): (&str, Vec<&Report>)| {
        let related =
            reports.iter().flat_map(|own| [Some(own.series), Some(own.explained_by), own.paired_with, own.served_by]);
        let related: BTreeSet<usize> = related.flatten().collect();
        let mut track = FailureTrack {
            client: client.to_owned(),
            addresses: reports.iter().map(|own| series[own.series].client_ip).collect(),
            may_forward: reports.iter().filter_map(|own| series[own.series].may_forward).max().unwrap_or(true),
            count: count(series, &reports),
            watched_since,
            ..FailureTrack::default()
        };
        for own in related.into_iter().map(|index| &series[index]) {
            let backends = own.newest.gateway.iter().flat_map(|visit| &visit.backends);
            track
                .servers
                .extend(own.server_names.iter().filter(|name| name.contains('/')).chain(backends.clone()).cloned());
            track.has_workload |= own.server_pod.is_some() || backends.count() > 0;
            track.is_from_gateway |= own.has_gateway_client;
        }
        for report in &reports {
            // A record for many failures has the times of the first one and of the last one.
            let first = u64::from(report.since < report.time && report.count > 1);
            let parts = [(report.since, first), (report.time, report.count - first)];
            track.times.extend(parts.into_iter().filter(|(time, count)| *count > 0 || *time == report.time));
        }
        track.times.sort_unstable();
        if let Some(((first, _), (last, _))) = track.times.first().zip(track.times.last()) {
            let calls = || reports.chunk_by(|one, next| one.call == next.call).map(|equal| equal[0].call);
            track.last_worked = calls().filter_map(|call| successes.find_last_before(call, *first, *last)).max();
            track.has_recovered = calls().any(|call| successes.has_worked_after(call, *last));
        }
        track
    };
    by_client.into_iter().map(to_track).collect()
}
