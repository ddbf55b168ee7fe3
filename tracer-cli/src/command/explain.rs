//! `mesh-tracer explain`: shows the steps and the verdict of a call, and how to repair it.
//!
//! The user can describe a possible call, or name an observed flow. For a possible call, the command computes the
//! verdict from the facts alone. For an observed flow, it asks the daemon that reported the flow, or reads
//! the flow's record from a journal.

mod answer_text;
mod tokens;

use super::AnswerFormat;
use super::batch::{QuestionReader, error_line};
use super::facts::{ClusterSnapshot, NOW, add_assumptions, drop_assumed_changes};
use crate::client;
use crate::records::{RecordSource, RecordStream, StreamItem};
use anyhow::{Context, anyhow};
use std::io::{self, BufWriter, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tracer_api::{Backlog, BatchError, BatchQuestion, ExplainAnswer, Line, ObserveRequest, Record};
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::explain::explain;
use tracer_istio::fix::{RejectedCall, find_fix};
use tracer_istio::mesh::facts::ObjectKey;
use tracer_istio::mesh::index::Index;
use tracer_istio::mesh::request::RequestHead;
use tracer_istio::net::{Endpoint, Name};
use tracer_istio::walk::outcome::{Call, CallSource, Circumstances, ClientBytes, MaybeKnown};
use tracer_program::exit::{CommandAnswer, CommandError};

/// Answers questions about calls from the facts of a cluster.
#[derive(Debug)]
pub struct Explainer {
    facts: ClusterSnapshot,
}

/// A call that may happen, as the user describes it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CallQuestion {
    /// `namespace/pod`, or an IP address.
    pub from: String,
    /// `ip:port`, or `[ip6]:port` for IPv6.
    pub to: String,
    /// The first bytes of the client: `http`, `http2`, `tls`, `tcp` or `none`. If this field is not set, the answer
    /// covers all five cases.
    pub send: Option<String>,
    pub host: Option<String>,
    pub sni: Option<String>,
    pub alpn: Vec<String>,
    /// The path of the request, `/` by default.
    pub path: Option<String>,
    /// The method of the request, `GET` by default.
    pub method: Option<String>,
    pub headers: Vec<(String, String)>,
    /// The user id that the client runs with. `None` stands for any user id except the one that the proxy runs with.
    pub uid: Option<u32>,
    pub unknown_fields: Vec<String>,
}

/// Explains one possible call. Returns `No` if its class is in `fail_on`.
pub fn explain_call(
    explainer: &mut Explainer,
    question: &CallQuestion,
    format: AnswerFormat,
    fail_on: &[String],
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let answer = explainer.answer(question).map_err(|error| CommandError::input(anyhow!(error)))?;
    write_answer(&answer, format, out).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(judge(&answer, fail_on))
}

/// Explains the observed flow with this id. Returns `No` if its class is in `fail_on`.
pub async fn explain_flow(
    source: &RecordSource,
    id: &str,
    format: AnswerFormat,
    fail_on: &[String],
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let answer = match source.daemons().await? {
        None => explain_records(read_records(source, id).await?).ok_or_else(|| {
            CommandError::input(anyhow!("cannot find flow {id} in the journal; `observe -o json` shows all ids"))
        })?,
        Some(daemons) => match daemons.explain_flow(id).await {
            Ok(line) => {
                let answer = ExplainAnswer::from_line(&line).context("cannot read the daemon's answer");
                answer.map_err(CommandError::unavailable)?
            }
            // The flow may have left the daemon's backlog, and still be in its journal.
            Err(error) if client::is_refusal(&error) => explain_records(daemons.find_records(id).await).ok_or(error)?,
            Err(error) => return Err(error),
        },
    };
    write_answer(&answer, format, out).and_then(|()| out.flush()).map_err(CommandError::output)?;
    Ok(judge(&answer, fail_on))
}

/// Returns the records with this id from a recording.
async fn read_records(source: &RecordSource, id: &str) -> Result<Vec<Record>, CommandError> {
    let request = ObserveRequest { backlog: Backlog::All, since: source.default_since(), ..ObserveRequest::default() };
    let mut stream = RecordStream::open(source, request).await?;
    let mut records = Vec::new();
    loop {
        match stream.next().await? {
            StreamItem::Line(line) => match line.parsed {
                Ok(Line::Record(record)) if record.id == id => records.push(*record),
                _ => {}
            },
            StreamItem::Status(_) | StreamItem::BacklogEnd => {}
            StreamItem::End(_) => return Ok(records),
        }
    }
}

/// Explains the newest failure among the records of one flow, or else its newest record.
fn explain_records(records: Vec<Record>) -> Option<ExplainAnswer> {
    records.into_iter().max_by_key(|record| (record.is_failure(), record.time)).map(ExplainAnswer::for_record)
}

/// Answers the lines of `questions` in their order.
///
/// An invalid line gets an error as its answer. The command still answers the other lines, but fails at the end.
pub fn explain_batch(
    explainer: &mut Explainer,
    questions: impl Read,
    format: AnswerFormat,
    fail_on: &[String],
    out: &mut (impl Write + ?Sized),
) -> Result<CommandAnswer, CommandError> {
    let mut questions = QuestionReader::new(questions);
    let mut out = BufWriter::new(out);
    let (mut answered, mut answer) = (0, CommandAnswer::Yes);
    while let Some(question) = questions.next() {
        match question?.and_then(|question| answer_question(explainer, question)) {
            Ok(line) => {
                answered += 1;
                if judge(&line, fail_on) == CommandAnswer::No {
                    answer = CommandAnswer::No;
                }
                match format {
                    AnswerFormat::Json => write_answer(&line, format, &mut out),
                    AnswerFormat::Text => out.write_all(hide_placeholders(&answer_text::batch_line(&line)).as_bytes()),
                }
            }
            Err(error) => {
                questions.count_invalid();
                match format {
                    AnswerFormat::Json => out.write_all(error.to_line().as_bytes()),
                    AnswerFormat::Text => out.write_all(error_line(&error).as_bytes()),
                }
            }
        }
        .map_err(CommandError::output)?;
        if questions.is_drained() {
            out.flush().map_err(CommandError::output)?;
        }
    }
    out.flush().map_err(CommandError::output)?;
    questions.finish(answered)?;
    Ok(answer)
}

fn answer_question(explainer: &mut Explainer, question: BatchQuestion) -> Result<ExplainAnswer, BatchError> {
    let id = question.id.clone();
    match explainer.answer(&CallQuestion::from(question)) {
        Ok(answer) => Ok(ExplainAnswer { id, ..answer }),
        Err(error) => Err(BatchError { id, error }),
    }
}

fn write_answer(answer: &ExplainAnswer, format: AnswerFormat, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
    match format {
        AnswerFormat::Json => out.write_all(answer.to_line().as_bytes()),
        AnswerFormat::Text => out.write_all(hide_placeholders(&answer_text::full_text(answer)).as_bytes()),
    }
}

fn judge(answer: &ExplainAnswer, fail_on: &[String]) -> CommandAnswer {
    if fail_on.iter().any(|class| *class == answer.class) { CommandAnswer::No } else { CommandAnswer::Yes }
}

impl Explainer {
    pub fn new(facts: ClusterSnapshot) -> Self {
        Self { facts }
    }

    /// Answers one question. The error describes what is wrong with the question, and what to do.
    pub fn answer(&mut self, question: &CallQuestion) -> Result<ExplainAnswer, String> {
        let ClusterSnapshot { index, left_out, missing_pod_hint, assumed } = &mut self.facts;
        let call = question.to_call(index)?;
        let explanation = explain(index, &call, NOW).map_err(|unknown| format!("{unknown}; {missing_pod_hint}"))?;
        let rejected = RejectedCall::new(&call, &explanation.verdict, NOW);
        let fix = drop_assumed_changes(assumed, find_fix(index, rejected.as_slice()));
        let mut answer = ExplainAnswer::new(&explanation).with_fix(&fix);
        add_assumptions(assumed, &mut answer);
        answer.caveats.extend(left_out.iter().map(|object| format!("not considered: {object}")));
        answer.ignored = question.ignored_fields();
        Ok(answer)
    }
}

impl CallQuestion {
    /// Converts the question to a call. `index` is needed for its RequestAuthentications, which define where to look
    /// for JSON Web Tokens in the request.
    pub fn to_call(&self, index: &Index) -> Result<Call, String> {
        let mut request = RequestHead {
            method: tracer_text::pattern(self.method.as_deref().unwrap_or("GET")),
            path: tracer_text::request_text(self.path.as_deref().unwrap_or("/")),
            headers: self.headers.iter().map(to_header).collect(),
            tokens: Vec::new(),
        };
        request.tokens = tokens::read_tokens(index, &request);
        Ok(Call {
            from: parse_source(&self.from)?,
            to: parse_destination(&self.to)?,
            sends: self.client_bytes()?,
            uid: self.uid,
            request: Some(Arc::new(request)),
            circumstances: Circumstances::default(),
        })
    }

    /// Returns the names of the fields that the user has set, but that have no effect on the answer.
    pub(super) fn ignored_fields(&self) -> Vec<String> {
        let is_http = matches!(self.send.as_deref(), Some("http" | "http2"));
        // If `send` is not set, the answer covers every protocol, including HTTP. The path, the method and the headers
        // are used for the HTTP case. `host` is ignored, because the answer covers every possible Host.
        let may_be_http = is_http || self.send.is_none();
        let is_tls = self.send.as_deref() == Some("tls");
        let mut ignored = self.unknown_fields.clone();
        let fields = [
            ("host", self.host.is_some() && !is_http),
            ("path", self.path.is_some() && !may_be_http),
            ("method", self.method.is_some() && !may_be_http),
            ("headers", !self.headers.is_empty() && !may_be_http),
            ("sni", self.sni.is_some() && !is_tls),
            ("alpn", !self.alpn.is_empty() && !is_tls),
        ];
        ignored.extend(fields.into_iter().filter(|(_, is_ignored)| *is_ignored).map(|(name, _)| name.to_owned()));
        ignored
    }

    fn client_bytes(&self) -> Result<ClientBytes, String> {
        let host_name = |name: &Option<String>| name.as_deref().filter(|name| !name.is_empty()).map(tracer_text::host);
        Ok(match self.send.as_deref() {
            None => ClientBytes::Unknown,
            Some(http @ ("http" | "http2")) => {
                ClientBytes::Http { http2: http == "http2", host: MaybeKnown::Known(host_name(&self.host)) }
            }
            Some("tls") => ClientBytes::Tls {
                sni: MaybeKnown::Known(host_name(&self.sni)),
                alpn: self.alpn.iter().map(|name| Name::from(name.as_str())).collect(),
            },
            Some("tcp") => ClientBytes::Other,
            Some("none") => ClientBytes::Nothing,
            Some(other) => {
                return Err(format!(
                    "send must be http, http2, tls, tcp or none, not {other:?}; omit it to see the answers for all of them"
                ));
            }
        })
    }
}

impl From<BatchQuestion> for CallQuestion {
    fn from(question: BatchQuestion) -> Self {
        let BatchQuestion {
            id: _,
            from,
            to,
            send,
            host,
            sni,
            alpn,
            path,
            method,
            headers,
            uid,
            ignored: unknown_fields,
        } = question;
        Self { from, to, send, host, sni, alpn, path, method, headers, uid, unknown_fields }
    }
}

/// Cleans a header, and converts its name to lower case as Envoy does.
fn to_header((name, value): &(String, String)) -> (Name, Name) {
    (tracer_text::pattern(&name.to_ascii_lowercase()), tracer_text::request_text(value))
}

fn parse_source(text: &str) -> Result<CallSource, String> {
    if let Ok(ip) = text.parse::<IpAddr>() {
        return Ok(CallSource::Ip(ip));
    }
    match text.split_once('/') {
        Some((namespace, pod)) if !namespace.is_empty() && !pod.is_empty() && !pod.contains('/') => {
            Ok(CallSource::Pod(ObjectKey { namespace: namespace.into(), name: pod.into() }))
        }
        _ => Err(format!("from must be namespace/pod, such as shop/web-0, or an IP, not {text:?}")),
    }
}

fn parse_destination(text: &str) -> Result<Endpoint, String> {
    let expected = "expected IP:PORT, such as 10.244.1.7:9300 or [fd00::7]:9300";
    match text.parse::<SocketAddr>() {
        Ok(to) if to.port() == 0 => Err(format!("to {text:?} has the invalid port 0; {expected}")),
        Ok(to) => Ok(Endpoint::new(to.ip(), to.port())),
        Err(_) if text.parse::<IpAddr>().is_ok() => Err(format!("to {text:?} has no port; {expected}")),
        Err(_) => Err(format!("to {text:?} is not an IP address (names are not resolved); {expected}")),
    }
}
