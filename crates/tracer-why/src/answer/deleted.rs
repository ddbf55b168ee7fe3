//! Leaves out the problems whose clients were deleted with their namespace.

use crate::records::find_client_namespace;
use crate::reports::subject::Subject;
use crate::source::WhySource;
use std::collections::BTreeSet;
use tracer_api::{Problem, WhyAnswer};
use tracer_istio::net::Name;

/// Removes these problems from the answer, and names their namespaces in it. A question about such a client still gets
/// the failures of its time range.
pub(super) async fn remove_problems(source: &impl WhySource, subject: &Subject, answer: &mut WhyAnswer) {
    let own = answer.subject.split_once('/').map(|(namespace, _)| namespace).or(subject.namespace());
    let is_other = |problem: &Problem| {
        subject.address().is_none() && list_namespaces(problem).iter().all(|name| Some(name.as_str()) != own)
    };
    let checked = answer.earlier.iter().chain(answer.troubles.iter().filter(|problem| is_other(problem)));
    let namespaces: BTreeSet<Name> = checked.flat_map(list_namespaces).collect();
    let missing = source.find_deleted_namespaces(namespaces).await;
    let is_deleted = |problem: &Problem| {
        let own = list_namespaces(problem);
        !own.is_empty() && own.is_subset(&missing)
    };
    let earlier = answer.earlier.extract_if(.., |problem| is_deleted(problem));
    let removed = earlier.chain(answer.troubles.extract_if(.., |problem| is_other(problem) && is_deleted(problem)));
    let mut deleted: BTreeSet<Name> = removed.flat_map(|problem| list_namespaces(&problem)).collect();
    deleted.extend(answer.deleted_namespaces.iter().cloned());
    answer.deleted_namespaces = deleted.into_iter().collect();
}

/// Returns the namespaces of a problem's clients, or none if that of one client is unknown.
fn list_namespaces(problem: &Problem) -> BTreeSet<Name> {
    let is_complete = problem.from.len() < crate::reports::problems::MAX_EXAMPLES;
    let find_namespace = |client: &String| find_client_namespace(client).filter(|_| is_complete);
    problem.from.iter().map(find_namespace).collect::<Option<_>>().unwrap_or_default()
}
