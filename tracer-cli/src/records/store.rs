//! Reads records from a VictoriaLogs database, in which an OpenTelemetry collector has stored them.
//!
//! The query contains a time range and `SearchTexts` (substrings of the wanted records), and the store sends only the
//! lines that match. Log messages of other programs can match too. They are skipped and counted as invalid lines.

use super::merge::ReportMerger;
use super::{StreamEnd, StreamItem};
use anyhow::anyhow;
use http_body_util::{BodyExt, Collected, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{Request, Uri};
use jiff::{SignedDuration, Timestamp};
use memchr::memchr;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use tracer_api::{Outage, SearchTexts};
use tracer_program::exit::CommandError;
use tracer_program::http_client::{HttpClient, TlsFiles};
use tracer_text::{message, read_json};
use tracer_why::records::SourceLine;

/// The time to wait for the store. It is longer than the query timeout of VictoriaLogs itself, which is 30 s.
const TIMEOUT: Duration = Duration::from_secs(40);
/// The longest time between the two reports of a connection: one from the client's node and one from the server's node.
const REPORT_DELAY: SignedDuration = SignedDuration::from_secs(10);
/// How long after a time range the end of an export's outage is searched. Its notice has the time of that end.
const LONGEST_OUTAGE: SignedDuration = SignedDuration::from_hours(30 * 24);
/// How long after a time range the records are searched that may have begun in it.
const LONGEST_REPEAT: SignedDuration = SignedDuration::from_mins(5);
/// The maximum length of a line, in bytes. VictoriaLogs stores only shorter lines.
const MAX_LINE: usize = 4 << 20;
const LONGEST_ERROR: usize = 64 << 10;

/// A VictoriaLogs database, and the time range to read from it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordStore {
    pub url: StoreUrl,
    /// Headers of each request, such as credentials and a tenant.
    pub headers: Vec<(String, String)>,
    pub since: Timestamp,
    pub until: Timestamp,
}

/// The address of a VictoriaLogs server, such as `http://victoria-logs:9428`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreUrl(Uri);

/// The records of a store, sorted by time. If both the client's node and the server's node reported a connection, the
/// stream has only one of the two records.
#[derive(Debug)]
pub(crate) struct StoreStream {
    url: StoreUrl,
    until: Timestamp,
    body: Option<Incoming>,
    /// The beginning of a line whose end has not arrived.
    partial: Vec<u8>,
    pub(super) merger: ReportMerger,
    ready: VecDeque<SourceLine>,
    is_backlog_returned: bool,
}

/// A line of the response from VictoriaLogs.
#[derive(Deserialize)]
struct LogMessage {
    #[serde(rename = "_msg", default, deserialize_with = "tracer_text::embedded_document")]
    text: String,
}

impl RecordStore {
    /// Returns a query in LogsQL.
    fn query(&self, SearchTexts(groups): &SearchTexts) -> String {
        let Self { since, until, .. } = self;
        // Quote each text as a JSON string. The texts are only names and codes, and for these, JSON and LogsQL use the
        // same quoting.
        let phrase = |text: &String| format!("_msg:{}", serde_json::Value::from(text.as_str()));
        let any = |texts: &Vec<String>| format!("({})", texts.iter().map(phrase).collect::<Vec<_>>().join(" or "));
        let is_record = vec![r#""reporter":"#.to_owned()];
        let groups = [&is_record].into_iter().chain(groups).map(any).collect::<Vec<_>>().join(" ");
        let loss = phrase(&r#""lost":{"events":"#.to_owned());
        let (later, outage) = (until.checked_add(LONGEST_OUTAGE).unwrap_or(*until), phrase(&"unexported".to_owned()));
        let outages = format!("_time:[{until:.9}, {later:.9}] {outage} {loss}");
        // A record for many failures has the time of the last one.
        let (later, many) =
            (until.checked_add(LONGEST_REPEAT).unwrap_or(*until), phrase(&r#""repeated":{"#.to_owned()));
        let repeated = format!("_time:[{until:.9}, {later:.9}] {many} {groups}");
        let asked = format!("_time:[{since:.9}, {until:.9}] (({groups}) or {loss})");
        format!("({asked}) or ({outages}) or ({repeated}) | sort by (_time) | fields _msg")
    }
}

impl StoreStream {
    pub(super) async fn open(store: &RecordStore, texts: &SearchTexts) -> Result<Self, CommandError> {
        let url = &store.url;
        let client = HttpClient::new(&url.0, &TlsFiles::default()).map_err(CommandError::unavailable)?;
        let form = format!("query={}", utf8_percent_encode(&store.query(texts), NON_ALPHANUMERIC));
        let mut request = Request::post(format!("{}/select/logsql/query", url.to_string().trim_end_matches('/')))
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        for (name, value) in &store.headers {
            let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), HeaderValue::try_from(value)) else {
                return Err(CommandError::input(anyhow!("--store-header {name:?} is not a valid HTTP header")));
            };
            request = request.header(name, value);
        }
        let request = request.body(Full::new(Bytes::from(form))).map_err(CommandError::input)?;
        let unavailable = |why: String| CommandError::unavailable(anyhow!("cannot read the store {url}: {why}"));
        let response = tokio::time::timeout(TIMEOUT, client.send(request)).await;
        let response = response.unwrap_or_else(|_| Err(describe_timeout())).map_err(unavailable)?;
        let status = response.status();
        if !status.is_success() {
            let answer =
                tokio::time::timeout(TIMEOUT, Limited::new(response.into_body(), LONGEST_ERROR).collect()).await;
            let answer = answer.ok().and_then(Result::ok).map_or_default(Collected::to_bytes);
            let answer = String::from_utf8_lossy(&answer);
            return Err(unavailable(format!("it answered {status}: {}", message(answer.trim()))));
        }
        Ok(Self {
            url: url.clone(),
            until: store.until,
            body: Some(response.into_body()),
            partial: Vec::new(),
            merger: ReportMerger::default(),
            ready: VecDeque::new(),
            is_backlog_returned: false,
        })
    }

    /// Returns the next item. This is cancel safe: data is consumed only after the `await` has completed.
    pub(super) async fn next(&mut self) -> Result<StreamItem, CommandError> {
        loop {
            if let Some(line) = self.ready.pop_front() {
                return Ok(StreamItem::Line(line));
            }
            let Some(body) = &mut self.body else {
                if let Some(line) = self.merger.pop_first() {
                    return Ok(StreamItem::Line(line));
                }
                let is_end = std::mem::replace(&mut self.is_backlog_returned, true);
                return Ok(if is_end { StreamItem::End(StreamEnd::Complete) } else { StreamItem::BacklogEnd });
            };
            let frame = tokio::time::timeout(TIMEOUT, body.frame()).await;
            let why = match frame {
                Ok(Some(Ok(frame))) => {
                    if let Ok(data) = frame.into_data() {
                        self.add_data(&data);
                    }
                    continue;
                }
                Ok(None) => {
                    self.body = None;
                    let last = std::mem::take(&mut self.partial);
                    self.add_line(&last);
                    continue;
                }
                Ok(Some(Err(error))) => format!("the answer is incomplete: {error}; try a shorter time range"),
                Err(_) => describe_timeout(),
            };
            return Err(CommandError::unavailable(anyhow!("cannot read the store {}: {why}", self.url)));
        }
    }

    fn add_data(&mut self, mut data: &[u8]) {
        while let Some(end) = memchr(b'\n', data) {
            let mut line = std::mem::take(&mut self.partial);
            line.extend_from_slice(&data[..end]);
            self.add_line(&line);
            data = &data[end + 1..];
        }
        // A line that is too long is split. Its parts count as invalid lines.
        if self.partial.len() + data.len() > MAX_LINE {
            let line = std::mem::take(&mut self.partial);
            self.add_line(&line);
        }
        self.partial.extend_from_slice(data);
    }

    fn add_line(&mut self, line: &[u8]) {
        if line.is_empty() {
            return;
        }
        let text = match read_json(line) {
            Ok(LogMessage { text }) => text,
            Err(_) => String::from_utf8_lossy(line).into_owned(),
        };
        let line = SourceLine::new(text);
        // A record waits in `self.merger` for the other node's report of the same connection, which is at most
        // `REPORT_DELAY` later. `complete` is the time of the current line minus this delay. The lines arrive sorted by
        // time, so a record that is older than `complete` will get no further report, and can stop waiting.
        let complete = line.record().and_then(|record| record.time.checked_sub(REPORT_DELAY).ok());
        if line.record().is_some() {
            self.merger.add(line);
        } else if Outage::from_line(line.text.as_bytes()).is_none_or(|outage| outage.since <= self.until) {
            self.ready.push_back(line);
        }
        if let Some(complete) = complete {
            self.ready.extend(self.merger.pop_before(complete));
        }
        self.ready.extend(self.merger.pop_excess());
    }
}

fn describe_timeout() -> String {
    format!("no answer within {} s; try a shorter time range", TIMEOUT.as_secs())
}

impl FromStr for StoreUrl {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_base = |url: &Uri| {
            matches!(url.scheme_str(), Some("http" | "https"))
                && url.query().is_none()
                && url.authority().is_some_and(|authority| !authority.as_str().contains('@'))
        };
        let url = text.parse().ok().filter(is_base);
        url.map(Self).ok_or_else(|| {
            "expected the address of a VictoriaLogs server, such as http://victoria-logs:9428".to_owned()
        })
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(url: &str) -> RecordStore {
        RecordStore {
            url: url.parse().unwrap(),
            headers: Vec::new(),
            since: "2026-11-23T02:30:00Z".parse().unwrap(),
            until: "2026-11-23T03:00:00Z".parse().unwrap(),
        }
    }

    /// The test does not take 40 seconds: tokio's paused clock jumps to the timeout when no task can continue.
    #[tokio::test(start_paused = true)]
    async fn a_store_that_never_answers_ends_the_command() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", silent.local_addr().unwrap());
        let error = StoreStream::open(&store(&url), &SearchTexts::default()).await.unwrap_err();
        assert!(error.to_string().ends_with("no answer within 40 s; try a shorter time range"), "{error}");
    }

    #[test]
    fn query_has_the_time_range_and_the_texts() {
        let store = store("http://logs:9428");
        let texts = SearchTexts(vec![vec![r#"web""#.to_owned(), r#"web-v2""#.to_owned()]]);
        assert_eq!(
            store.query(&texts),
            r#"(_time:[2026-11-23T02:30:00.000000000Z, 2026-11-23T03:00:00.000000000Z] (((_msg:"\"reporter\":") (_msg:"web\"" or _msg:"web-v2\"")) or _msg:"\"lost\":{\"events\":")) or (_time:[2026-11-23T03:00:00.000000000Z, 2026-12-23T03:00:00.000000000Z] _msg:"unexported" _msg:"\"lost\":{\"events\":") or (_time:[2026-11-23T03:00:00.000000000Z, 2026-11-23T03:05:00.000000000Z] _msg:"\"repeated\":{" (_msg:"\"reporter\":") (_msg:"web\"" or _msg:"web-v2\"")) | sort by (_time) | fields _msg"#
        );
    }

    #[test]
    fn rejects_urls_that_are_no_address_of_a_store() {
        for text in ["logs:9428", "ftp://logs", "http://user:secret@logs", "http://logs/?query=x", "http://"] {
            assert!(text.parse::<StoreUrl>().is_err(), "{text}");
        }
    }
}
