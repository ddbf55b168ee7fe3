//! `mesh-tracer why`: shows what went wrong with the flows of a pod, a workload or a Service.
//!
//! The answer groups the failed flows and requests by cause, and has a remedy for each cause. If the answer may be
//! incomplete, it also lists the reasons.

mod answer_text;
mod flows;
mod journal_search;
mod limitations;
mod outline;
mod problems;
mod reconcile;
mod series;

use super::AnswerFormat;
use crate::client::DaemonClient;
use crate::records::{PodName, RecordSource, RecordStream, StreamEnd, StreamItem};
use anyhow::anyhow;
use flows::{SearchResult, SubjectFlows, TimeRange};
use jiff::Timestamp;
use outline::RecordNames;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::Write;
use std::str::FromStr;
use tracer_api::{Backlog, FixReport, Line, ObserveRequest, Problem, SearchTexts, VERSION, WhyAnswer};
use tracer_istio::verdict::{Cause, Reason};
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_text::shell_word;

/// The name that the answer shows if the user named no pod, workload or Service. No object can have this name, because
/// it contains a space.
const ALL_PODS: &str = "all pods";

#[derive(Debug)]
pub struct WhyOptions {
    pub subject: Subject,
    pub source: RecordSource,
    pub since: Timestamp,
    pub until: Timestamp,
    /// Whether to include the kubelet's probes, metric scrapes and control plane traffic.
    pub all: bool,
    pub format: AnswerFormat,
    /// The maximum width of text output.
    pub columns: usize,
    /// The verdict classes, such as `rejected`, that make the command return `CommandAnswer::No`.
    pub fail_on: Vec<String>,
}

/// The pod, the workload or the Service that the user asks about. The default is every pod.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Subject {
    /// `None` if the user gave no namespace. In that case, `why` fails if it finds the name in several namespaces.
    namespace: Option<String>,
    /// Empty if the user asks about every pod.
    name: String,
    /// If `name` is a Service: the workloads behind it, each as namespace and workload name.
    backing_workloads: BTreeSet<(String, String)>,
}

/// Writes the answer to `out`. Returns `CommandAnswer::No` if a flow or a failure has a class in `fail_on`.
pub async fn why(options: WhyOptions, out: &mut (impl Write + ?Sized)) -> Result<CommandAnswer, CommandError> {
    let answer = find_answer(&options).await?;
    match options.format {
        AnswerFormat::Json => out.write_all(answer.to_line().as_bytes()),
        AnswerFormat::Text => out.write_all(answer_text::full_text(&answer, options.columns).as_bytes()),
    }
    .and_then(|()| out.flush())
    .map_err(CommandError::output)?;
    let has_failed = answer.troubles.iter().any(|problem| options.fail_on.iter().any(|class| *class == problem.class));
    Ok(if has_failed { CommandAnswer::No } else { CommandAnswer::Yes })
}

async fn find_answer(options: &WhyOptions) -> Result<WhyAnswer, CommandError> {
    let WhyOptions { subject, source, since, until, all, .. } = options;
    let range = TimeRange { since: *since, until: *until };
    let mut subject = subject.clone();
    let mut result = read_records(source, &subject, range).await?;
    if subject.add_backing_workloads(result.flows.backing_workloads()) {
        // The subject is a Service, and the first search has found workloads behind it. That search missed calls that
        // went directly to a pod IP, because the record of such a call does not name the Service. Search again, now
        // also for these workloads.
        result = read_records(source, &subject, range).await?;
    }
    let name = subject.full_name(result.flows.namespaces())?;
    read_related(source, &subject, range, &mut result.flows).await?;
    let (troubles, hidden): (Vec<_>, Vec<_>) =
        result.flows.problems().into_iter().partition(|problem| *all || problem.traffic == "app");
    let (flows, application_flows) = result.flows.count();
    let covered = limitations::covered_range(&result, source, range);
    let mut answer = WhyAnswer {
        version: VERSION.into(),
        subject: name,
        since: *since,
        until: *until,
        covered_since: covered.map(|covered| covered.since),
        covered_until: covered.map(|covered| covered.until),
        nodes: result.flows.nodes(),
        flows,
        application_flows,
        failed_requests: sum_counts(&troubles, true),
        hidden: sum_counts(&hidden, false),
        hidden_requests: sum_counts(&hidden, true),
        troubles,
        unknown: Vec::new(),
        unseen: limitations::blind_spots(),
    };
    answer.unknown = limitations::find_limitations(&result, &answer, source, range);
    add_fixes(source.daemons().await?.as_ref(), &mut answer.troubles).await;
    Ok(answer)
}

/// Returns the number of the requests in these problems, or of the flows if `of_requests` is `false`.
fn sum_counts(problems: &[Problem], of_requests: bool) -> u64 {
    let problems = problems.iter().filter(|problem| problem.counts_requests() == of_requests);
    problems.map(|problem| problem.count).fold(0, u64::saturating_add)
}

/// Asks the servers' nodes about the failures that the client's node cannot explain. Behind a sidecar, the server's
/// node often knows the reason but not the client, so a search for the client misses its record.
async fn read_related(
    source: &RecordSource,
    subject: &Subject,
    range: TimeRange,
    flows: &mut SubjectFlows,
) -> Result<(), CommandError> {
    let Some((servers, first)) = flows.unexplained_servers(subject) else { return Ok(()) };
    let since = first.checked_sub(reconcile::MAX_DISTANCE).unwrap_or(first);
    let names = servers.into_iter().map(|name| format!("{}\"", name.rsplit('/').next().unwrap_or(name)));
    let texts = SearchTexts(vec![
        vec![r#""reporter":"destination""#.to_owned()],
        vec![r#""class":"rejected""#.to_owned(), r#""scope":"failure""#.to_owned()],
        names.collect(),
    ]);
    let range = TimeRange { since, ..range };
    let mut add = |line: Line| match line {
        Line::Record(record) if record.time >= since && record.time <= range.until => {
            flows.add_related(subject, &record);
        }
        Line::Record(_) | Line::Lost(_) => {}
    };
    match source {
        RecordSource::Journal(path) => journal_search::search_lines(path, &texts, range, &mut add),
        RecordSource::Socket(_) | RecordSource::Tape(_) | RecordSource::AllNodes(..) | RecordSource::Store(_) => {
            let request =
                ObserveRequest { backlog: Backlog::All, texts, since: Some(since), ..ObserveRequest::default() };
            // The answer is valid without these records: the failures then keep their candidates.
            let Ok(mut stream) = RecordStream::open(source, request).await else { return Ok(()) };
            loop {
                match stream.next().await {
                    Ok(StreamItem::Line(line)) => line.parsed.into_iter().for_each(&mut add),
                    Ok(StreamItem::Status(_) | StreamItem::BacklogEnd) => {}
                    Ok(StreamItem::End(_)) | Err(_) => return Ok(()),
                }
            }
        }
    }
}

async fn read_records(
    source: &RecordSource,
    subject: &Subject,
    range: TimeRange,
) -> Result<SearchResult, CommandError> {
    if let RecordSource::Journal(path) = source {
        return journal_search::search_journal(path, subject, range);
    }
    let texts = subject.search_texts();
    let request =
        ObserveRequest { backlog: Backlog::All, follow: false, texts, status: true, since: Some(range.since) };
    let full_name = subject.namespace.clone().map(|namespace| PodName { namespace, name: subject.name.clone() });
    let mut stream = RecordStream::open_for(source, request, full_name).await?;
    // With `--all-nodes`, progress messages show rejected flows while some nodes have not answered yet. Limit these
    // messages to the flows of the subject.
    let wanted = subject.clone();
    stream.set_progress_filter(move |record| {
        record.traffic == "app"
            && record.time >= range.since
            && record.time <= range.until
            && wanted.namespaces_in(record.into()).next().is_some()
    });
    let mut result = SearchResult::default();
    loop {
        match stream.next_unless(|line| result.add_outline(line, subject, range)).await? {
            StreamItem::Status(Some(status)) => result.statuses.push(*status),
            StreamItem::Status(None) => result.without_status += 1,
            StreamItem::Line(line) => result.add_line(&line.text, line.parsed, subject, range),
            StreamItem::BacklogEnd => {}
            StreamItem::End(StreamEnd::Complete) => break,
            StreamItem::End(end @ (StreamEnd::MissingNodes(_) | StreamEnd::TapeCut(_) | StreamEnd::TapeDamaged(_))) => {
                result.early_end = Some(end.to_string());
                break;
            }
            StreamItem::End(StreamEnd::Disconnected) => {
                return Err(CommandError::unavailable(anyhow!("{}", StreamEnd::Disconnected)));
            }
        }
    }
    Ok(result)
}

/// Adds a fix to each problem. The daemons compute the fixes, because that requires the facts of the cluster. `daemons`
/// is `None` if the records come from a recording (a journal, a tape or a store).
async fn add_fixes(daemons: Option<&DaemonClient>, problems: &mut [Problem]) {
    let mut fixable: Vec<_> = problems.iter_mut().filter(|problem| needs_simulated_fix(problem)).collect();
    let Some(daemons) = daemons else {
        let why =
            "a recording has no facts; ask the running daemon, or use `mesh-tracer explain` with --facts or --kube";
        for problem in fixable {
            problem.patch_unknown = Some(why.to_owned());
        }
        return;
    };
    let groups: Vec<_> = fixable.iter().map(|problem| newest_first(problem)).collect();
    let reports = daemons.fix_flows(&groups).await;
    for (problem, FixReport { fix, caveats, unknown }) in fixable.iter_mut().zip(reports) {
        (problem.fix, problem.caveats, problem.patch_unknown) = (fix, caveats, unknown);
    }
}

/// Returns whether a daemon may find a fix for the problem by simulating its calls.
fn needs_simulated_fix(problem: &Problem) -> bool {
    use Reason as R;
    // These failures happen on a route that works, so a simulation cannot show them. If a patch helps, their record has
    // it.
    let has_working_route = matches!(
        problem.reason.as_deref().and_then(Reason::from_code),
        Some(
            R::KeepAliveRace
                | R::ServerTerminating
                | R::ServerCrashed
                | R::ListenerDrained
                | R::CircuitBreakerOpen
                | R::RouteTimeout
                | R::ProxyIdleTimeout
                | R::MeshHandshakeFailed
                | R::ConnectionStateLost
                | R::PacketsLost
        )
    ) || matches!(
        problem.cause.as_deref().and_then(Cause::from_code),
        Some(Cause::OutliersEjected | Cause::ProxyOutOfDate | Cause::ConntrackFull)
    );
    let is_unexplained = problem.counts_requests() && problem.reason.is_none();
    // A flow with a symptom, such as an answer that is not HTTP, has reached the application.
    problem.symptom.is_none() && problem.fix.commands.is_empty() && !has_working_route && !is_unexplained
}

/// Returns the ids of the problem's example flows, the newest first.
fn newest_first(problem: &Problem) -> Vec<String> {
    let mut examples: Vec<_> = problem.examples.iter().collect();
    examples.sort_by_key(|example| Reverse(example.last));
    examples.into_iter().map(|example| example.id.clone()).collect()
}

impl Subject {
    /// Returns the namespaces in which the subject appears in this record. For example, if the subject is `web`, a call
    /// from `shop/web` to `blog/web` gives `blog` and `shop`. The result is empty if the record is not about the
    /// subject.
    ///
    /// The item `""` means that the record is about the subject, but does not show the subject's namespace. This
    /// happens in two cases. Either the subject is every pod, or the subject is a Service and the record names only a
    /// workload behind it. The namespace of that workload may differ from the namespace of the Service.
    fn namespaces_in<'r>(&self, names: RecordNames<'r>) -> impl Iterator<Item = &'r str> + use<'r> {
        let RecordNames { client, server, failed_server } = names;
        let all_pods = self.is_all_pods().then_some("");
        let service = server.service.and_then(|service| service.split_once('/'));
        let service = service.filter(|(namespace, name)| *name == self.name && self.is_in_namespace(namespace));
        let endpoints = [client, server, failed_server].map(|endpoint| {
            let namespace = endpoint.namespace?;
            let is_named = [endpoint.pod, endpoint.workload].contains(&Some(self.name.as_str()))
                && self.is_in_namespace(namespace);
            let is_backing = self.is_backed_by(namespace, endpoint.workload.unwrap_or_default());
            if is_named { Some(namespace) } else { is_backing.then_some("") }
        });
        endpoints.into_iter().flatten().chain(service.map(|(namespace, _)| namespace)).chain(all_pods)
    }

    fn is_backed_by(&self, namespace: &str, workload: &str) -> bool {
        self.backing_workloads.iter().any(|(of, name)| of == namespace && name == workload)
    }

    /// Returns whether the subject includes the workload or the Service `namespace/name`.
    fn includes(&self, full_name: &str) -> bool {
        let is_named = |(namespace, name): (&str, &str)| {
            (name == self.name && self.is_in_namespace(namespace)) || self.is_backed_by(namespace, name)
        };
        self.is_all_pods() || full_name.split_once('/').is_some_and(is_named)
    }

    /// Returns the server's workload if the subject is a Service and the client called this Service. Returns `None` if
    /// the workload has the same namespace and name as the Service, because the search for the subject already finds
    /// such a workload.
    fn backing_workload(&self, RecordNames { server, failed_server, .. }: RecordNames<'_>) -> Option<(String, String)> {
        let (namespace, name) = server.service?.split_once('/')?;
        let pod = [failed_server, server].into_iter().find(|names| names.workload.is_some())?;
        let (own_namespace, workload) = (pod.namespace?, pod.workload?);
        let has_other_name = workload != self.name || own_namespace != namespace;
        (has_other_name && name == self.name && self.is_in_namespace(namespace))
            .then(|| (own_namespace.to_owned(), workload.to_owned()))
    }

    /// Adds workloads behind the Service. Returns whether one of them is new.
    fn add_backing_workloads(&mut self, workloads: BTreeSet<(String, String)>) -> bool {
        let has_new = !workloads.is_subset(&self.backing_workloads);
        self.backing_workloads.extend(workloads);
        has_new
    }

    fn is_all_pods(&self) -> bool {
        self.name.is_empty()
    }

    /// Returns substrings for skipping irrelevant lines without parsing them. Every record of the subject contains at
    /// least one of these substrings in its JSON.
    fn search_texts(&self) -> SearchTexts {
        if self.is_all_pods() {
            return SearchTexts(vec![vec![r#""reporter":"#.to_owned()]]);
        }
        // In the JSON, each name is at the end of a string, such as `"pod":"web-0"` or `"service":"shop/web"`, so the
        // closing quote is part of the substring.
        let names = self.backing_workloads.iter().map(|(_, workload)| workload).chain([&self.name]);
        SearchTexts(vec![names.map(|name| format!("{name}\"")).collect()])
    }

    /// Returns the name, with its namespace if that is known. Fails if the user gave no namespace and the name was seen
    /// in several.
    fn full_name(&self, seen_namespaces: &BTreeSet<String>) -> Result<String, CommandError> {
        let Self { namespace, name, backing_workloads: _ } = self;
        match (namespace, seen_namespaces.first()) {
            _ if self.is_all_pods() => Ok(ALL_PODS.to_owned()),
            (Some(namespace), _) => Ok(format!("{namespace}/{name}")),
            (None, None) => Ok(name.clone()),
            (None, Some(namespace)) if seen_namespaces.len() == 1 => Ok(format!("{namespace}/{name}")),
            (None, Some(first)) => {
                let all: Vec<_> = seen_namespaces.iter().map(String::as_str).collect();
                Err(CommandError::input(anyhow!(
                    "{name} exists in {} namespaces ({}); choose one, such as `mesh-tracer why {}`",
                    all.len(),
                    all.join(", "),
                    shell_word(&format!("{first}/{name}"))
                )))
            }
        }
    }

    fn is_in_namespace(&self, namespace: &str) -> bool {
        self.namespace.as_deref().is_none_or(|own| own == namespace)
    }
}

impl FromStr for Subject {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // `observe` shows a Service as `svc/namespace/name`.
        let full_name = text.strip_prefix("svc/").filter(|rest| rest.contains('/')).unwrap_or(text);
        let (namespace, name) = match full_name.split_once('/') {
            Some((namespace, name)) => (Some(namespace), name),
            None => (None, full_name),
        };
        let is_name = |name: &str| {
            !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.')
        };
        if namespace.is_none_or(is_name) && is_name(name) {
            return Ok(Self {
                namespace: namespace.map(str::to_owned),
                name: name.to_owned(),
                backing_workloads: BTreeSet::new(),
            });
        }
        Err("expected a pod, a workload or a Service, such as shop/web-0 or shop/web".to_owned())
    }
}
