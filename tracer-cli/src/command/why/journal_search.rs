//! Searches journals for the records of the subject, which is the pod, workload or Service that the user asks about.

use super::flows::SearchResult;
use super::subject::Subject;
use crate::records::outline::{FlowOutline, RecordNames};
use crate::records::{JournalIndex, SourceLine, SourceState, TimeRange};
use jiff::Timestamp;
use memchr::memmem::Finder;
use std::ops::ControlFlow;
use std::time::Duration;
use tracer_api::{FOLDED_TEXT, Line, SearchTexts};
use tracer_program::exit::CommandError;
use tracer_recording::aggregate::LONGEST_DELAY;
use tracer_recording::lines::SeenLines;

/// The longest time between the flows of one fold. The last flow can come just after the fold is due.
const LONGEST_FOLD: Duration = LONGEST_DELAY.saturating_add(Duration::from_mins(1));

/// Selects lines by their time and by texts, without parsing them.
struct LineFilter {
    /// The range as text, which can be compared with the time in a line.
    since: String,
    until: String,
    /// A line passes if it contains one pattern of each group.
    patterns: Vec<Vec<Finder<'static>>>,
}

/// Returns the flows and failures of the subject.
///
/// It also checks the other lines of the time range, because damage may have removed the subject's name from one.
pub(super) fn search_journals(
    journals: &JournalIndex,
    subject: &Subject,
    range: TimeRange,
) -> Result<SearchResult, CommandError> {
    let filter = LineFilter::new(&subject.search_texts(), range);
    let mut result = SearchResult { state: journals.state.clone(), ..SearchResult::default() };
    // A failure journal repeats the notices of loss.
    let mut notices = SeenLines::default();
    journals.search(range, |bytes| {
        // `from_utf8` is several times faster than `from_utf8_lossy`.
        let text = str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Into::into);
        match FlowOutline::read(&text) {
            Some((outline, time)) if !filter.passes(bytes) && !outline.lacks_pod() => {
                result.state.previous = Some(time);
            }
            Some((outline, time)) if outline.is_plain(&text) => {
                result.add_outline(&outline, &text, time, subject, range);
            }
            _ => {
                let line = SourceLine::new(text.into_owned());
                if !matches!(line.parsed, Ok(Line::Lost(_))) || notices.insert(bytes) {
                    result.state.count_missing(&line, range);
                }
                result.add_line(&line, subject, range);
            }
        }
        ControlFlow::Continue(())
    })?;
    // A fold has the time of its last flow, so a later one can list flows of the range.
    let later =
        TimeRange { since: range.until, until: range.until.checked_add(LONGEST_FOLD).unwrap_or(Timestamp::MAX) };
    let mut texts = subject.search_texts();
    texts.0.push(vec![FOLDED_TEXT.to_owned()]);
    search_lines(journals, &texts, later, |line| {
        if matches!(&line, Line::Record(record) if record.time > range.until && record.is_folded()) {
            result.add_line(&SourceLine { text: String::new(), parsed: Ok(line) }, subject, range);
        }
        ControlFlow::Continue(())
    });
    Ok(result)
}

/// Adds the subject's peers from all times of the journals. Without facts, only these show that a node is missing.
pub(super) fn search_peers(
    journals: &JournalIndex,
    subject: &Subject,
    range: TimeRange,
    state: &mut SourceState,
) -> Result<(), CommandError> {
    let bears = |names: RecordNames<'_>, server: Option<&str>| {
        subject.is_in(&names) && server.is_none_or(|own| subject.includes(own))
    };
    let search = |mut texts: SearchTexts, times: TimeRange, state: &mut SourceState| {
        texts.0.push(vec![r#""app""#.to_owned()]);
        let filter = LineFilter::new(&texts, times);
        journals.search(times, |bytes| {
            let Some(Ok(text)) = filter.passes(bytes).then(|| str::from_utf8(bytes)) else {
                return ControlFlow::Continue(());
            };
            if let Some((outline, time)) = FlowOutline::read(text).filter(|(outline, _)| outline.is_plain(text)) {
                state.peers.add_outline(&outline, text, time, range, |server| bears(outline.names(), server));
            } else if let Ok(Line::Record(record)) = tracer_api::read_line(text) {
                state.peers.add_record(&record, range, |server| bears((&*record).into(), server));
            }
            ControlFlow::Continue(())
        })
    };
    search(subject.search_texts(), TimeRange { until: range.since, ..TimeRange::ALL }, state)?;
    search(subject.search_texts(), TimeRange { since: range.until, ..TimeRange::ALL }, state)?;
    if state.find_unseen_peer().is_some() {
        // The peer's own node may have reported only calls that lack the subject's name.
        search(SearchTexts::default(), TimeRange::ALL, state)?;
    }
    Ok(())
}

/// Passes the lines with these texts to `add`, possibly more than once, until `add` breaks or an error occurs.
pub(super) fn search_lines(
    journals: &JournalIndex,
    texts: &SearchTexts,
    range: TimeRange,
    mut add: impl FnMut(Line) -> ControlFlow<()>,
) {
    let filter = LineFilter::new(texts, range);
    drop(journals.search(range, |line| {
        let parsed = filter.passes(line).then(|| tracer_api::read_line(&String::from_utf8_lossy(line)).ok());
        parsed.flatten().map_or(ControlFlow::Continue(()), &mut add)
    }));
}

impl LineFilter {
    fn new(SearchTexts(groups): &SearchTexts, range: TimeRange) -> Self {
        let finder = |text: &String| Finder::new(text).into_owned();
        Self {
            since: format!("{:.9}", range.since),
            until: format!("{:.9}", range.until),
            patterns: groups.iter().map(|group| group.iter().map(finder).collect()).collect(),
        }
    }

    /// A line that another program has reformatted always passes.
    fn passes(&self, line: &[u8]) -> bool {
        tracer_api::split_time(line).is_none_or(|(time, rest)| {
            (self.since.as_bytes()..=self.until.as_bytes()).contains(&time)
                && self.patterns.iter().all(|group| group.iter().any(|pattern| pattern.find(rest).is_some()))
        })
    }
}
