//! Reads the records that an answer needs from a source.

use crate::names::{ObjectName, near_matches};
use crate::records::TimeRange;
use crate::records::names::RecordNames;
use crate::reports::flows::{SearchResult, SubjectFlows};
use crate::reports::{Subject, reconcile};
use crate::source::WhySource;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use tracer_api::{Record, SearchTexts, SurveyQuery};
use tracer_istio::verdict::Class;

/// The largest number of records in which similar names are searched.
const MAX_SEARCHED_FOR_NAMES: usize = 20_000;

/// Returns the records of the subject. Narrows or widens `subject` by what the records show about its name.
pub(super) async fn read_subject<S: WhySource>(
    source: &S,
    subject: &mut Subject,
    range: TimeRange,
) -> Result<SearchResult, S::Error> {
    let mut result = source.read_records(subject, range).await?;
    if subject.choose_reading(result.flows.matches()) {
        result = source.read_records(subject, range).await?;
    }
    if let Some(host) = subject.host().filter(|_| subject.site.is_none() && result.flows.matches().is_empty()) {
        // A load balancer keeps its connections for hours, so the time range may have no record with this host.
        let query = SurveyQuery { hosts: vec![host.into()], ..SurveyQuery::default() };
        let mut site = source.survey(&query, &result.flows.gateways.nodes).await.unwrap_or_default();
        // A route for `*` also has each mistyped name, and each host outside the cluster.
        site.routes.retain(|route| !route.any_host || result.flows.gateways.has_host);
        subject.site = Some(site.into());
    }
    for route in subject.site.iter().flat_map(|site| &site.routes) {
        result.flows.gateways.add_backends(&route.gateway);
    }
    let has_new_legs = subject.add_site(&result.flows.gateways);
    if subject.add_backing_workloads(result.flows.backing_workloads()) || has_new_legs {
        // The subject is a Service, and the first search has found workloads behind it. That search missed calls that
        // went directly to a pod IP, because the record of such a call does not name the Service. Search again, now
        // also for these workloads. A gateway's calls to its backends do not name the host either.
        result = source.read_records(subject, range).await?;
    }
    result.flows.merge_reports();
    read_related(source, subject, range, &mut result.flows).await;
    Ok(result)
}

/// Returns whether the subject has a rejected flow or request in `range`. It reads no other records.
pub(super) async fn has_rejection(source: &impl WhySource, subject: &Subject, range: TimeRange) -> bool {
    let mut texts = subject.search_texts();
    texts.0.push(vec![r#""rejected""#.to_owned()]);
    let mut is_found = false;
    let mut check = |record: &Record| {
        is_found |= record.class == Class::Rejected.code() && subject.is_in(&record.into());
        if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    source.visit_records(texts, range, &mut check).await;
    is_found
}

/// Returns the pods, workloads and Services of the records whose names are close to `name`.
pub(super) async fn find_similar_names(source: &impl WhySource, name: &ObjectName, range: TimeRange) -> Vec<String> {
    // A busy cluster has too many records to read them all. A typing error usually leaves the namespace or one end of
    // the name intact.
    let texts = name.readings().iter().flat_map(|reading| {
        let (start, end) = reading.name.split_at(reading.name.len() / 2);
        let namespace = reading.namespace.as_ref().map(|namespace| format!("\"{namespace}\""));
        [format!("\"{start}"), format!("{end}\"")].into_iter().chain(namespace)
    });
    let (mut known, mut count) = (BTreeSet::new(), 0);
    let mut collect = |record: &Record| {
        let names = RecordNames::from(record);
        let pods = names.ends().into_iter().flat_map(|end| [end.pod, end.workload].map(|name| end.namespace.zip(name)));
        known.extend(pods.chain([names.service()]).flatten().map(|(of, name)| (of.to_owned(), name.to_owned())));
        count += 1;
        if count < MAX_SEARCHED_FOR_NAMES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    source.visit_records(SearchTexts(vec![texts.collect()]), range, &mut collect).await;
    near_matches(name, known.iter().map(|(namespace, name)| (&**namespace, &**name)))
}

/// Asks the servers' nodes about the failures that the client's node cannot explain. Behind a sidecar, the server's
/// node often knows the reason but not the client, so a search for the client misses its record.
async fn read_related(source: &impl WhySource, subject: &Subject, range: TimeRange, flows: &mut SubjectFlows) {
    let Some((servers, first)) = flows.unexplained_servers(subject) else { return };
    let since = first.checked_sub(reconcile::MAX_DISTANCE).unwrap_or(first);
    let names = servers.into_iter().map(|name| format!("{}\"", name.rsplit('/').next().unwrap_or(name)));
    let texts = SearchTexts(vec![
        vec![r#""reporter":"destination""#.to_owned()],
        vec![r#""class":"rejected""#.to_owned(), r#""scope":"failure""#.to_owned()],
        names.collect(),
    ]);
    let mut add = |record: &Record| {
        flows.add_related(subject, record);
        ControlFlow::Continue(())
    };
    source.visit_records(texts, TimeRange { since, ..range }, &mut add).await;
}
