//! The HTTP port (`--listen`): GET of `/metrics`, `/livez` and `/readyz`, and nothing else.
//!
//! The port may be open to the whole cluster. It therefore serves no flows; they are available only through the unix
//! socket.

use crate::lifecycle::{Readiness, StopSignal};
use crate::sink::metrics::{Exposition, ExpositionFormat};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use http_body_util::{Either, Full};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{ACCEPT, ACCEPT_ENCODING, ALLOW, CONTENT_ENCODING, CONTENT_TYPE, HeaderName, HeaderValue, VARY};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt::set_tcp_user_timeout;
use std::convert::Infallible;
use std::fmt;
use std::io::{self, BufWriter, Cursor, Read, Write};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tracer_istio::net::Ktime;
use tracer_program::http_listener::{ConnectionSlot, HttpListener, limited_http1};
use tracer_system::clock;
use tracing::debug;

/// A client is disconnected if it stops reading its response for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time that a connection stays open, idle or not. Prometheus reconnects automatically.
const CONNECTION_TIMEOUT: Duration = Duration::from_mins(2);
/// The state that `/metrics`, `/readyz` and `/livez` report.
#[derive(Clone)]
pub struct HttpState {
    pub metrics: Arc<Exposition>,
    pub ready: Readiness,
    /// Returns whether the engine is running.
    pub live: Arc<dyn Fn() -> bool + Send + Sync>,
}

impl HttpState {
    /// Serves connections until `stop` is set.
    pub async fn serve(self, listener: HttpListener, stop: StopSignal) {
        let renderer = Arc::new(ScrapeRenderer::new(Arc::clone(&self.metrics)));
        let serve = |stream, slot| serve_connection(stream, slot, self.clone(), Arc::clone(&renderer));
        tokio::select! {
            () = stop.wait() => {}
            never = listener.accept_each(serve) => match never {},
        }
    }
}

async fn serve_connection(stream: TcpStream, slot: ConnectionSlot, state: HttpState, renderer: Arc<ScrapeRenderer>) {
    if let Err(error) = set_tcp_user_timeout(&stream, WRITE_TIMEOUT.as_millis() as u32) {
        debug!("cannot set a write timeout for a connection on --listen: {error}");
    }
    let service = service_fn(|request| {
        slot.renew();
        let (state, renderer) = (state.clone(), Arc::clone(&renderer));
        async move { Ok::<_, Infallible>(state.answer(&request, &renderer).await) }
    });
    let serve = limited_http1().serve_connection(TokioIo::new(stream), service);
    match tokio::time::timeout(CONNECTION_TIMEOUT, serve).await {
        Ok(Ok(())) | Err(_) => {}
        Ok(Err(error)) => debug!("a connection on --listen ended: {error}"),
    }
}

type Reply = Response<Either<Full<Bytes>, GunzipBody>>;

impl HttpState {
    async fn answer(&self, request: &Request<Incoming>, renderer: &Arc<ScrapeRenderer>) -> Reply {
        match request.uri().path() {
            "/metrics" | "/livez" | "/readyz" if request.method() != Method::GET => {
                let mut response = text_reply(StatusCode::METHOD_NOT_ALLOWED, "only GET\n");
                response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
                response
            }
            "/metrics" => {
                let values =
                    |name: HeaderName| request.headers().get_all(name).iter().filter_map(|value| value.to_str().ok());
                let (format, use_gzip) = (preferred_format(values(ACCEPT)), accepts_gzip(values(ACCEPT_ENCODING)));
                let scrape = match renderer.render(format).await {
                    Ok(scrape) => scrape,
                    Err(error) => {
                        let error = format!("cannot encode the metrics: {error}\n");
                        return text_reply(StatusCode::INTERNAL_SERVER_ERROR, &error);
                    }
                };
                let body =
                    if use_gzip { Either::Left(Full::new(scrape.gzip)) } else { Either::Right(scrape.decompress()) };
                let mut response = new_reply(StatusCode::OK, format.content_type(), body);
                let headers = response.headers_mut();
                headers.insert(VARY, HeaderValue::from_static("accept, accept-encoding"));
                if use_gzip {
                    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
                }
                response
            }
            "/livez" if (self.live)() => text_reply(StatusCode::OK, "ok\n"),
            "/livez" => text_reply(StatusCode::SERVICE_UNAVAILABLE, "engine stalled\n"),
            "/readyz" => match self.ready.waiting_for().as_slice() {
                [] => text_reply(StatusCode::OK, "ok\n"),
                waiting => {
                    text_reply(StatusCode::SERVICE_UNAVAILABLE, &format!("waiting for {}\n", waiting.join(", ")))
                }
            },
            _ => text_reply(StatusCode::NOT_FOUND, "not found; available: /metrics, /livez, /readyz\n"),
        }
    }
}

impl fmt::Debug for HttpState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { metrics: _, ready, live: _ } = self;
        f.debug_struct("HttpState").field("ready", ready).finish_non_exhaustive()
    }
}

fn text_reply(status: StatusCode, body: &str) -> Reply {
    new_reply(status, "text/plain; charset=utf-8", Either::Left(Full::from(body.to_owned())))
}

fn new_reply(status: StatusCode, content_type: &'static str, body: Either<Full<Bytes>, GunzipBody>) -> Reply {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// The budget of processor time for rendering the metrics as text. All of it may be spent at once. The budget refills
/// slowly (see `SHARE`).
const AT_ONCE: Duration = Duration::from_secs(2);
/// In the long run, rendering gets at most one twentieth of a processor.
const SHARE: u32 = 20;
/// The number of bytes that are compressed or decompressed at once.
const CHUNK: usize = 16 << 10;

/// A renderer of the metrics. Concurrent scrapes share one rendered text.
///
/// Because the text is shared, a client that never reads its response costs only a pointer, not a copy of the text.
/// Rendering is also rate-limited, so clients that scrape constantly use only a bounded share of the processor.
#[derive(Debug)]
struct ScrapeRenderer {
    metrics: Arc<Exposition>,
    state: tokio::sync::Mutex<RenderState>,
}

#[derive(Debug, Default)]
struct RenderState {
    open_metrics: Option<RenderedScrape>,
    classic: Option<RenderedScrape>,
    /// The time at which the budget for rendering (`AT_ONCE` of processor time) is full again.
    refilled: Ktime,
}

#[derive(Debug)]
struct RenderedScrape {
    started: Ktime,
    text: GzipText,
}

impl ScrapeRenderer {
    fn new(metrics: Arc<Exposition>) -> Self {
        Self { metrics, state: tokio::sync::Mutex::default() }
    }

    /// Returns fresh metrics: their rendering began after this function was called.
    async fn render(self: &Arc<Self>, format: ExpositionFormat) -> Result<GzipText, String> {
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
        // Use `spawn_blocking`, because rendering ten thousand series would occupy a worker thread for too long. The
        // worker threads must stay free to read the probes' ring buffer.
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

/// The text of the metrics, compressed with gzip.
///
/// The text repeats the same names very often, so gzip reduces it to a sixteenth of its length. Prometheus accepts
/// compressed responses (RFC 9110, section 12.5.3). The text is kept only in compressed form. For a client that does
/// not accept gzip, it is decompressed while the client reads it.
#[derive(Clone, Debug)]
struct GzipText {
    gzip: Bytes,
    /// The length of the uncompressed text.
    length: u64,
}

/// A response body that decompresses the text while the client reads it.
#[derive(Debug)]
struct GunzipBody {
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
    fn decompress(self) -> GunzipBody {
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
fn accepts_gzip<'a>(accept: impl Iterator<Item = &'a str>) -> bool {
    accept.flat_map(|value| value.split(',')).any(|coding| {
        let mut parts = coding.split(';').map(str::trim);
        let is_gzip = parts.next().is_some_and(|name| name.eq_ignore_ascii_case("gzip"));
        let is_refused = parts.any(|parameter| {
            parameter.strip_prefix("q=").is_some_and(|quality| quality.parse::<f32>().unwrap_or(0.0) <= 0.0)
        });
        is_gzip && !is_refused
    })
}

/// Returns the format that an `Accept` header asks for (RFC 9110, section 12.5.1). Returns OpenMetrics if the header
/// lists it by name, with at least the same quality (`q`) as plain text. In all other cases returns the classic
/// Prometheus text format, which every client understands.
fn preferred_format<'a>(accept: impl Iterator<Item = &'a str>) -> ExpositionFormat {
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
    use super::*;
    use crate::sink::metrics::{self, MetricsOptions};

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
        renderer.state.lock().await.refilled = clock::ktime() + AT_ONCE * SHARE + Duration::from_mins(3);
        // Rendering must wait three minutes. The first client gives up after two minutes, but the task that renders for
        // it keeps waiting. The second client therefore waits only one minute.
        let two_minutes = Duration::from_mins(2);
        assert!(tokio::time::timeout(two_minutes, renderer.render(ExpositionFormat::Classic)).await.is_err());
        assert!(tokio::time::timeout(two_minutes, renderer.render(ExpositionFormat::Classic)).await.is_ok());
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
