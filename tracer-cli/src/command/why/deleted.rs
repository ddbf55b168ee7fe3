//! Leaves out the problems whose clients were deleted with their namespace.

use super::subject::Subject;
use crate::client::DaemonClient;
use crate::records::{RecordSource, open_tapes};
use std::collections::BTreeSet;
use tracer_api::{NameQuery, Problem, WhyAnswer};
use tracer_istio::net::Name;
use tracer_program::exit::CommandError;
use tracer_recording::answers::{MAX_NAMES, locate_pods};
use tracer_recording::replay::ReplayItem;

/// The largest number of namespaces that are checked.
const MAX_CHECKED: usize = 4 * MAX_NAMES;

/// Removes these problems from the answer, and names their namespaces in it. A question about such a client still gets
/// the failures of its time range.
pub(super) async fn remove_problems(
    source: &RecordSource,
    daemons: Option<&DaemonClient>,
    subject: &Subject,
    answer: &mut WhyAnswer,
) -> Result<(), CommandError> {
    let own = answer.subject.split_once('/').map(|(namespace, _)| namespace).or(subject.namespace());
    let is_other = |problem: &Problem| list_namespaces(problem).iter().all(|name| Some(name.as_str()) != own);
    let checked = answer.earlier.iter().chain(answer.troubles.iter().filter(|problem| is_other(problem)));
    let namespaces: BTreeSet<Name> = checked.flat_map(list_namespaces).collect();
    let to_query = |namespace| NameQuery { namespace: Some(namespace), ..NameQuery::default() };
    let queries: Vec<_> = namespaces.into_iter().take(MAX_CHECKED).map(to_query).collect();
    let mut missing = BTreeSet::new();
    for queries in queries.chunks(MAX_NAMES) {
        missing.extend(find_missing(source, daemons, queries).await?.unwrap_or_default());
    }
    let is_deleted = |problem: &Problem| {
        let own = list_namespaces(problem);
        !own.is_empty() && own.is_subset(&missing)
    };
    let earlier = answer.earlier.extract_if(.., |problem| is_deleted(problem));
    let removed = earlier.chain(answer.troubles.extract_if(.., |problem| is_other(problem) && is_deleted(problem)));
    let mut deleted: BTreeSet<Name> = removed.flat_map(|problem| list_namespaces(&problem)).collect();
    deleted.extend(answer.deleted_namespaces.iter().cloned());
    answer.deleted_namespaces = deleted.into_iter().collect();
    Ok(())
}

/// Returns the namespaces of a problem's clients, or none if that of one client is unknown.
fn list_namespaces(problem: &Problem) -> BTreeSet<Name> {
    let is_complete = problem.from.len() < super::problems::MAX_EXAMPLES;
    let find_namespace = |client: &String| {
        let (namespace, _) = client.split_once('/')?;
        (is_complete && !matches!(namespace, "node" | "svc")).then(|| Name::from(namespace))
    };
    problem.from.iter().map(find_namespace).collect::<Option<_>>().unwrap_or_default()
}

/// Asks the newest facts. Returns `None` if the source has none.
async fn find_missing(
    source: &RecordSource,
    daemons: Option<&DaemonClient>,
    queries: &[NameQuery],
) -> Result<Option<BTreeSet<Name>>, CommandError> {
    let places = match (daemons, source) {
        (Some(daemons), _) => daemons.locate_pods(queries.to_vec()).await,
        (None, RecordSource::Tape(paths)) => {
            let ends = open_tapes(paths)?.filter_map(|item| match item {
                ReplayItem::End(tape, facts, _) => Some((tape.span?.1, locate_pods(&facts, queries))),
                ReplayItem::Record(_) => None,
            });
            ends.max_by_key(|(end, _)| *end).map(|(_, places)| places)
        }
        (None, _) => None,
    };
    Ok(places.map(|places| places.missing_namespaces))
}
