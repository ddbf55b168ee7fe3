//! `mesh-tracer observe`: shows flows, live or recorded.

mod record_text;

use super::RecordFormat;
use super::text::count;
use crate::exit::CommandError;
use crate::records::{Filters, RecordSource, RecordStream, SourceLine, StreamEnd, StreamItem};
use jiff::Timestamp;
use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Write};
use tracer_api::{Backlog, InvalidLine, Line, Loss, ObserveRequest, Record};

#[derive(Debug)]
pub struct ObserveOptions {
    pub source: RecordSource,
    pub follow: bool,
    /// How many of the newest flows to show from the backlog. `None` means all.
    pub last: Option<usize>,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// Whether to show the kubelet's probes, metric scrapes and control plane traffic too.
    pub all: bool,
    pub filters: Filters,
    pub format: RecordFormat,
    /// The width of compact lines.
    pub columns: usize,
}

/// The counts of what `observe` showed and left out.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObserveSummary {
    pub shown: u64,
    /// The number of additional flows that the shown records stand for. For example, a record that stands for 5
    /// similar flows adds 1 to `shown` and 4 to `folded`.
    pub folded: u64,
    /// The number of flows that were left out, because they are kubelet probes, metric scrapes or control plane
    /// traffic.
    pub hidden: u64,
    pub invalid: u64,
    /// The number of lines in another version of the record format.
    pub other_version: u64,
    pub lost: Loss,
    pub end: StreamEnd,
}

/// Writes records to `out` until the source ends or the future `interrupted` completes. Returns the summary without
/// printing it.
pub async fn observe(
    options: ObserveOptions,
    out: &mut (impl Write + ?Sized),
    interrupted: impl Future<Output = ()>,
) -> Result<ObserveSummary, CommandError> {
    let mut stream = RecordStream::open(&options.source, options.request()).await?;
    let mut interrupted = std::pin::pin!(interrupted);
    let mut summary = ObserveSummary::default();
    let mut pending = VecDeque::new();
    // With `--last N`, the newest N records wait in `pending` until the backlog ends. Records that arrive after the
    // backlog are shown at once.
    let mut limit = options.last;
    loop {
        let item = tokio::select! {
            biased;
            () = &mut interrupted => break,
            item = stream.next() => item?,
        };
        match item {
            StreamItem::Status(_) => {}
            StreamItem::Line(SourceLine { text, parsed }) => {
                let Some(record) = options.select(parsed, &mut summary) else { continue };
                summary.shown += 1;
                summary.folded += record.flow_count() - 1;
                pending.push_back((record, text));
                if limit.is_none() {
                    options.write_all(&mut pending, out)?;
                } else if limit.is_some_and(|limit| pending.len() > limit)
                    && let Some((dropped, _)) = pending.pop_front()
                {
                    summary.shown -= 1;
                    summary.folded -= dropped.flow_count() - 1;
                }
            }
            StreamItem::BacklogEnd => {
                options.write_all(&mut pending, out)?;
                limit = None;
                out.flush().map_err(CommandError::output)?;
            }
            StreamItem::End(end) => {
                summary.end = end;
                break;
            }
        }
    }
    options.write_all(&mut pending, out)?;
    out.flush().map_err(CommandError::output)?;
    Ok(summary)
}

impl ObserveOptions {
    fn request(&self) -> ObserveRequest {
        let needs_backlog = !self.follow || self.last.is_some() || self.since.is_some();
        ObserveRequest {
            backlog: if needs_backlog { Backlog::All } else { Backlog::None },
            follow: self.follow,
            texts: self.filters.search_texts(matches!(self.source, RecordSource::AllNodes(..))),
            status: false,
        }
    }

    /// Returns the record in `line` if the options select it. Adds losses, invalid lines and hidden flows to the
    /// summary.
    fn select(&self, line: Result<Line, InvalidLine>, summary: &mut ObserveSummary) -> Option<Box<Record>> {
        let record = match line {
            Ok(Line::Record(record)) => record,
            Ok(Line::Lost(loss)) => {
                summary.lost += loss;
                return None;
            }
            Err(InvalidLine::Version(_)) => {
                summary.other_version += 1;
                return None;
            }
            Err(InvalidLine::Json(_)) => {
                summary.invalid += 1;
                return None;
            }
        };
        let is_in_time =
            self.since.is_none_or(|since| record.time >= since) && self.until.is_none_or(|until| record.time <= until);
        if !is_in_time || !self.filters.accept(&record) {
            return None;
        }
        if !self.all && record.traffic != "app" {
            summary.hidden += record.flow_count();
            return None;
        }
        Some(record)
    }

    fn write(&self, record: &Record, line: &str, out: &mut (impl Write + ?Sized)) -> io::Result<()> {
        match self.format {
            RecordFormat::Compact => writeln!(out, "{}", record_text::compact_line(record, self.columns)),
            RecordFormat::Wide => out.write_all(record_text::wide_block(record).as_bytes()),
            RecordFormat::Json => writeln!(out, "{}", tracer_text::escape_json(line.trim_end())),
        }
    }

    fn write_all(
        &self,
        pending: &mut VecDeque<(Box<Record>, String)>,
        out: &mut (impl Write + ?Sized),
    ) -> Result<(), CommandError> {
        for (record, line) in pending.drain(..) {
            self.write(&record, &line, out).map_err(CommandError::output)?;
        }
        Ok(())
    }
}

impl fmt::Display for ObserveSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { shown, folded, hidden, invalid, other_version, lost: Loss { events, records }, end: _ } = self;
        write!(f, "{shown} shown")?;
        if *folded > 0 {
            write!(f, " for {} flows", shown + folded)?;
        }
        if *hidden > 0 {
            write!(f, ", {hidden} hidden (probes, scrapes and the control plane; show them with --all)")?;
        }
        if *invalid > 0 {
            write!(f, ", {} skipped", count(*invalid, "invalid line"))?;
        }
        if *other_version > 0 {
            write!(f, ", {} of another version skipped", count(*other_version, "line"))?;
        }
        write!(f, ", {records} lost")?;
        if *events > 0 {
            write!(f, ", {events} kernel events lost (some flows may be missing or undetermined)")?;
        }
        Ok(())
    }
}
