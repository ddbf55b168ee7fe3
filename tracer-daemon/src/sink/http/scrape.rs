//! Renders the metrics for `/metrics`: content negotiation, compression, and a limit for the processor time.
//!
//! The text repeats the same names very often, so gzip reduces it to a sixteenth of its length. Prometheus accepts
//! compressed responses (RFC 9110, section 12.5.3). The text is kept only in compressed form. For a client that does
//! not accept gzip, it is decompressed while the client reads it.

use super::super::metrics::{Exposition, ExpositionFormat};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use hyper::body::{Body, Bytes, Frame, SizeHint};
use std::fmt;
use std::io::{self, BufWriter, Cursor, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Mutex;
use tracer_engine::net::Ktime;
use tracer_system::clock;

/// The processor time that rendering may use in one burst. When this budget is used up, rendering is limited to
/// 1/`SHARE` of one processor.
const AT_ONCE: Duration = Duration::from_secs(2);
const SHARE: u32 = 20;
/// The number of bytes that are compressed or decompressed at once.
const CHUNK: usize = 16 << 10;

/// A renderer of the metrics. Concurrent scrapes share one rendered text.
///
/// Because the text is shared, a client that never reads its response costs only a pointer, not a copy of the text.
/// Rendering is also rate-limited, so clients that scrape constantly use only a bounded share of the processor.
#[derive(Debug)]
pub(super) struct ScrapeRenderer {
    metrics: Arc<Exposition>,
    state: Mutex<RenderState>,
}

#[derive(Debug, Default)]
struct RenderState {
    open_metrics: Option<RenderedScrape>,
    classic: Option<RenderedScrape>,
    /// The time at which the budget of processor time is back at `AT_ONCE`. Each second of rendering delays this time
    /// by `SHARE` seconds.
    refilled: Ktime,
}

#[derive(Debug)]
struct RenderedScrape {
    started: Ktime,
    text: GzipText,
}

impl ScrapeRenderer {
    pub(super) fn new(metrics: Arc<Exposition>) -> Self {
        Self { metrics, state: Mutex::default() }
    }

    /// Returns fresh metrics: their rendering began after this function was called.
    pub(super) async fn render(self: &Arc<Self>, format: ExpositionFormat) -> Result<GzipText, String> {
        let renderer = Arc::clone(self);
        let requested = clock::ktime();
        // Render in a separate task, which continues if the client disconnects. If a disconnect could cancel
        // `render_since`, the processor time that it has used would never be charged to the budget.
        let rendering = tokio::spawn(async move { renderer.render_since(format, requested).await });
        rendering.await.map_err(|error| error.to_string())?
    }

    /// Returns the latest text if its rendering began after the time `requested`. Otherwise renders a new text.
    async fn render_since(&self, format: ExpositionFormat, requested: Ktime) -> Result<GzipText, String> {
        let mut state = self.state.lock().await;
        if let Some(scrape) = state.latest(format).as_ref().filter(|scrape| scrape.started >= requested) {
            return Ok(scrape.text.clone());
        }
        tokio::time::sleep(state.refilled.since(clock::ktime()).saturating_sub(AT_ONCE * SHARE)).await;
        let started = clock::ktime();
        let metrics = Arc::clone(&self.metrics);
        // Render on a blocking thread. Tokio's worker threads also read the probes' ring buffer, and rendering ten
        // thousand series would keep them from reading it for too long.
        let rendering = tokio::task::spawn_blocking(move || compress(|text| metrics.write(format, text)));
        let text = rendering.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        let ended = clock::ktime();
        state.refilled = state.refilled.max(started) + ended.since(started) * SHARE;
        *state.latest(format) = Some(RenderedScrape { started, text: text.clone() });
        Ok(text)
    }
}

impl RenderState {
    fn latest(&mut self, format: ExpositionFormat) -> &mut Option<RenderedScrape> {
        match format {
            ExpositionFormat::OpenMetrics => &mut self.open_metrics,
            ExpositionFormat::Classic => &mut self.classic,
        }
    }
}

/// A text compressed with gzip.
#[derive(Clone, Debug)]
pub(super) struct GzipText {
    pub(super) gzip: Bytes,
    /// The length of the uncompressed text.
    length: u64,
}

/// A response body that decompresses the text while the client reads it.
#[derive(Debug)]
pub(super) struct GunzipBody {
    text: GzDecoder<Cursor<Bytes>>,
    left: u64,
}

/// A writer that compresses text, and counts the uncompressed bytes.
struct GzipWriter {
    to: BufWriter<GzEncoder<Vec<u8>>>,
    length: u64,
}

/// Compresses the text that `write` writes.
fn compress(write: impl FnOnce(&mut dyn fmt::Write) -> fmt::Result) -> io::Result<GzipText> {
    let to = BufWriter::with_capacity(CHUNK, GzEncoder::new(Vec::new(), Compression::fast()));
    let mut writer = GzipWriter { to, length: 0 };
    write(&mut writer).map_err(io::Error::other)?;
    let gzip = writer.to.into_inner()?.finish()?;
    Ok(GzipText { gzip: gzip.into(), length: writer.length })
}

impl GzipText {
    pub(super) fn decompress(self) -> GunzipBody {
        GunzipBody { text: GzDecoder::new(Cursor::new(self.gzip)), left: self.length }
    }
}

impl fmt::Write for GzipWriter {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.length += text.len() as u64;
        self.to.write_all(text.as_bytes()).map_err(|_| fmt::Error)
    }
}

impl Body for GunzipBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if self.left == 0 {
            return Poll::Ready(None);
        }
        let mut chunk = vec![0; CHUNK.min(usize::try_from(self.left).unwrap_or(CHUNK))];
        let read = self.text.read_exact(&mut chunk);
        self.left -= chunk.len() as u64;
        Poll::Ready(Some(read.map(|()| Frame::data(chunk.into()))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left)
    }
}

/// Returns whether an `Accept-Encoding` header lists gzip. `gzip;q=0` is a refusal and does not count.
pub(super) fn accepts_gzip<'a>(accept: impl Iterator<Item = &'a str>) -> bool {
    accept.flat_map(|value| value.split(',')).any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip"));
        let is_refused = parts.any(|parameter| {
            parameter.strip_prefix("q=").is_some_and(|quality| quality.parse::<f32>().unwrap_or(0.0) <= 0.0)
        });
        is_gzip && !is_refused
    })
}

/// Returns the format that an `Accept` header asks for (RFC 9110, section 12.5.1). Returns OpenMetrics only if the
/// header lists it and does not give plain text a higher quality (`q`). In all other cases returns the classic
/// Prometheus text format, which every client understands.
pub(super) fn preferred_format<'a>(accept: impl Iterator<Item = &'a str>) -> ExpositionFormat {
    let mut open = 0.0_f32;
    let mut classic = 0.0_f32;
    for range in accept.flat_map(|value| value.split(',')) {
        let mut parts = range.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let quality = parts
            .find_map(|parameter| parameter.strip_prefix("q="))
            .map_or(1.0, |quality| quality.parse().unwrap_or(0.0));
        match name {
            "application/openmetrics-text" => open = open.max(quality),
            "text/plain" | "text/*" => classic = classic.max(quality),
            _ => {}
        }
    }
    if open > 0.0 && open >= classic { ExpositionFormat::OpenMetrics } else { ExpositionFormat::Classic }
}

#[cfg(test)]
mod tests {
    use super::super::super::metrics::{self, MetricsOptions};
    use super::*;

    fn renderer() -> Arc<ScrapeRenderer> {
        let options =
            MetricsOptions { max_series: 100, started: clock::wall(), kernel: String::new(), node: "n1".into() };
        let (_, _, exposition) = metrics::register(&options);
        Arc::new(ScrapeRenderer::new(exposition))
    }

    #[tokio::test]
    async fn concurrent_scrapes_share_one_rendering() {
        let renderer = renderer();
        let get = || async { renderer.render(ExpositionFormat::Classic).await.unwrap().gzip.as_ptr() };
        let (one, other) = tokio::join!(get(), get());
        assert_eq!(one, other);
        assert_ne!(get().await, one, "a later request must get a new rendering");
    }

    #[tokio::test(start_paused = true)]
    async fn slows_down_clients_that_ask_all_the_time() {
        let renderer = renderer();
        renderer.state.lock().await.refilled = clock::ktime() + AT_ONCE * SHARE + Duration::from_secs(3);
        // Rendering must wait three seconds. The first client gives up after two seconds, but the wait goes on, so the
        // second client waits only one second.
        let two_seconds = Duration::from_secs(2);
        assert!(tokio::time::timeout(two_seconds, renderer.render(ExpositionFormat::Classic)).await.is_err());
        assert!(tokio::time::timeout(two_seconds, renderer.render(ExpositionFormat::Classic)).await.is_ok());
    }

    #[test]
    fn uses_gzip_only_on_request() {
        let table = [
            ("", false),
            ("identity", false),
            ("gzip", true),
            ("br;q=1.0, gzip;q=0.8, *;q=0.1", true),
            ("GZIP", true),
            ("gzip;q=0", false),
            ("gzip; q=oops", false),
            ("gzipped", false),
        ];
        for (accept, expected) in table {
            assert_eq!(accepts_gzip([accept].into_iter()), expected, "{accept}");
        }
    }

    #[test]
    fn prefers_the_requested_format() {
        let table = [
            ("", ExpositionFormat::Classic),
            ("*/*", ExpositionFormat::Classic),
            ("text/plain;version=0.0.4", ExpositionFormat::Classic),
            ("application/openmetrics-text; version=1.0.0", ExpositionFormat::OpenMetrics),
            (
                "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
                 application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;q=0.4,*/*;q=0.2",
                ExpositionFormat::OpenMetrics,
            ),
            ("text/plain;q=0.9, application/openmetrics-text;q=0.1", ExpositionFormat::Classic),
            ("application/openmetrics-text;q=0", ExpositionFormat::Classic),
            ("application/openmetrics-text;q=oops", ExpositionFormat::Classic),
        ];
        for (accept, format) in table {
            assert_eq!(preferred_format([accept].into_iter()), format, "{accept}");
        }
    }
}
