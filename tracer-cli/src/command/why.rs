//! `mesh-tracer why`: shows what went wrong with the flows of a pod, a workload or a Service.
//!
//! The answer groups the failed flows by cause, and has a remedy for each cause. If the answer may be incomplete, it
//! also lists the reasons.

mod answer_text;
mod flows;
mod journal_search;
mod limitations;

use super::AnswerFormat;
use crate::client::DaemonClient;
use crate::records::{PodName, RecordEndpoint, RecordSource, RecordStream, StreamEnd, StreamItem};
use anyhow::anyhow;
use flows::{SearchResult, TimeRange};
use jiff::Timestamp;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::Write;
use std::str::FromStr;
use tracer_api::{Backlog, FixReport, ObserveRequest, Problem, Record, SearchTexts, VERSION, WhyAnswer};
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

/// Writes the answer to `out`. Returns `CommandAnswer::No` if a flow has a class in `fail_on`.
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
    let unknown = limitations::find_limitations(&result, &name, source, range);
    let (mut problems, hidden) = result.flows.problems(*all);
    add_fixes(source.daemons().await?.as_ref(), &mut problems).await;
    Ok(WhyAnswer {
        version: VERSION.into(),
        subject: name,
        since: *since,
        until: *until,
        nodes: result.flows.nodes(),
        flows: result.flows.count(),
        hidden,
        troubles: problems,
        unknown,
    })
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
    let request = ObserveRequest { backlog: Backlog::All, follow: false, texts, status: true, since: None };
    let full_name = subject.namespace.clone().map(|namespace| PodName { namespace, name: subject.name.clone() });
    let mut stream = RecordStream::open_for(source, request, full_name).await?;
    // With `--all-nodes`, progress messages show rejected flows while some nodes have not answered yet. Limit these
    // messages to the flows of the subject.
    let wanted = subject.clone();
    stream.set_progress_filter(move |record| {
        record.traffic == "app"
            && record.time >= range.since
            && record.time <= range.until
            && wanted.namespaces_in(record).next().is_some()
    });
    let mut result = SearchResult::default();
    loop {
        match stream.next().await? {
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
    // A flow with a symptom, such as an answer that is not HTTP, has reached the application. Its route needs no fix.
    let mut fixable: Vec<_> = problems.iter_mut().filter(|problem| problem.symptom.is_none()).collect();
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
    fn namespaces_in<'r>(&self, record: &'r Record) -> impl Iterator<Item = &'r str> {
        let all_pods = self.is_all_pods().then_some("");
        let service = record.server.service.as_deref().and_then(|service| service.split_once('/'));
        let service = service.filter(|(namespace, name)| *name == self.name && self.is_in_namespace(namespace));
        let endpoints = RecordEndpoint::both(record).into_iter().filter_map(|endpoint| {
            let namespace = endpoint.namespace?;
            let is_named = [endpoint.pod, endpoint.workload].contains(&Some(self.name.as_str()))
                && self.is_in_namespace(namespace);
            let workload = endpoint.workload.unwrap_or_default();
            let is_backing = self.backing_workloads.iter().any(|(of, name)| of == namespace && name == workload);
            if is_named { Some(namespace) } else { is_backing.then_some("") }
        });
        let service = service.map(|(namespace, _)| namespace);
        endpoints.chain(service).chain(all_pods).collect::<BTreeSet<_>>().into_iter()
    }

    /// Returns the server's workload if the subject is a Service and the client called this Service. Returns `None` if
    /// the workload has the same namespace and name as the Service, because the search for the subject already finds
    /// such a workload.
    fn backing_workload(&self, record: &Record) -> Option<(String, String)> {
        let (namespace, name) = record.server.service.as_deref()?.split_once('/')?;
        let (own_namespace, workload) = (record.server.namespace.as_deref()?, record.server.workload.as_deref()?);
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
