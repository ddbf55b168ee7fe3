//! `mesh-tracer page`: serves a page that shows the answer of `why` and the flows in a browser.
//!
//! The server listens on loopback only. Other users of the machine can connect to loopback too, so the URL of the page
//! contains a secret.

mod answer_words;
mod answers;
mod findings;
mod flow_feed;

pub use answers::AnswerSettings;

use super::impact::{ImpactSource, impact_of_text};
use crate::client::{self, DaemonClient};
use crate::records::{RecordSource, tape_answers};
use answers::AnswerFinder;
use anyhow::anyhow;
use flow_feed::{RecordBody, stream_records};
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderName, HeaderValue};
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use jiff::Timestamp;
use ring::rand::{SecureRandom, SystemRandom};
use std::convert::Infallible;
use std::fmt::{self, Write as _};
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tracer_api::Refusal;
use tracer_program::exit::{CommandAnswer, CommandError};
use tracer_program::http_listener::{ConnectionSlot, HttpListener, limited_http1};
use tracer_why::answer::AskedTime;
use tracer_why::records::{TimeQuestion, TimeRange};
use tracing::debug;

/// The files of the page, each with its path, media type and content. The browser loads them without a build step.
const ASSETS: [(&str, &str, &str); 15] = [
    ("", "text/html; charset=utf-8", include_str!("page/www/index.html")),
    ("page.css", "text/css; charset=utf-8", include_str!("page/www/page.css")),
    ("icon.svg", "image/svg+xml", include_str!("page/www/icon.svg")),
    ("main.js", SCRIPT, include_str!("page/www/main.js")),
    ("answer.js", SCRIPT, include_str!("page/www/answer.js")),
    ("classes.js", SCRIPT, include_str!("page/www/classes.js")),
    ("detail.js", SCRIPT, include_str!("page/www/detail.js")),
    ("explanation.js", SCRIPT, include_str!("page/www/explanation.js")),
    ("filter.js", SCRIPT, include_str!("page/www/filter.js")),
    ("flows.js", SCRIPT, include_str!("page/www/flows.js")),
    ("graph.js", SCRIPT, include_str!("page/www/graph.js")),
    ("impact.js", SCRIPT, include_str!("page/www/impact.js")),
    ("list.js", SCRIPT, include_str!("page/www/list.js")),
    ("timeline.js", SCRIPT, include_str!("page/www/timeline.js")),
    ("why.js", SCRIPT, include_str!("page/www/why.js")),
];

const SCRIPT: &str = "text/javascript; charset=utf-8";
const PLAIN_TEXT: &str = "text/plain; charset=utf-8";
const JSON: &str = "application/json";
const JSON_LINES: &str = "application/x-ndjson";

/// Headers of every response. They keep the browser from loading anything from another server.
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

/// The maximum size of the manifests that the page evaluates.
const MAX_MANIFESTS: usize = 16 << 20;

#[derive(Debug)]
pub struct PageOptions {
    pub source: RecordSource,
    /// The time range of all views, and the settings of the view Why.
    pub answers: AnswerSettings,
    /// The place from which the page's Impact tab reads connections and facts.
    pub impact: ImpactSource,
    /// Port 0 means any free port.
    pub listen: SocketAddr,
    /// The namespace that the page shows first.
    pub namespace: Option<String>,
}

#[derive(Debug)]
struct PageServer {
    source: RecordSource,
    question: TimeQuestion,
    /// `None` if `source` is a recording, which has no running daemon.
    daemons: Option<Arc<DaemonClient>>,
    /// Evaluating a change needs a lot of memory in a large cluster. The lock allows only one evaluation at a time.
    impact: Arc<Mutex<ImpactSource>>,
    answers: AnswerFinder,
    guard: PageGuard,
}

type PageBody = Either<Full<Bytes>, RecordBody>;

/// Writes the URL of the page to `out`, and serves the page until the future `interrupted` completes.
pub async fn page(
    options: PageOptions,
    out: &mut (impl Write + ?Sized),
    interrupted: impl Future<Output = ()>,
) -> Result<CommandAnswer, CommandError> {
    let PageOptions { source, answers, impact, listen, namespace } = options;
    let AskedTime { since, until, ends_now: _ } = answers.time;
    if !listen.ip().is_loopback() {
        return Err(CommandError::input(anyhow!(
            "--listen {listen} is not a loopback address, so other users could read the flows; to open the page on another \
             machine, use `ssh -L` or `kubectl port-forward`"
        )));
    }
    let daemons = source.daemons().await?;
    // If the daemon does not run, fail here and not in the browser.
    if let Some(daemons @ DaemonClient::Local(_)) = &daemons {
        daemons.statuses().await.into_iter().try_for_each(|status| status.map(drop))?;
    }
    let listener = HttpListener::bind(listen).await.map_err(CommandError::unavailable)?;
    let address = listener.address().map_err(CommandError::unavailable)?;
    let guard = PageGuard::new().map_err(CommandError::unavailable)?;
    let encode =
        |name: &String| percent_encoding::utf8_percent_encode(name, percent_encoding::NON_ALPHANUMERIC).to_string();
    let filter = namespace.as_ref().map(encode).map_or_default(|name| format!("#q=ns:{name}&namespace={name}"));
    writeln!(out, "http://{address}/{}/{filter}", guard.secret())
        .and_then(|()| out.flush())
        .map_err(CommandError::output)?;
    let question = TimeQuestion {
        range: TimeRange { since: since.unwrap_or(Timestamp::MIN), until: until.unwrap_or(Timestamp::MAX) },
        is_since_given: since.is_some(),
        is_until_given: until.is_some(),
        needs_all_records: false,
    };
    let server = Arc::new(PageServer {
        answers: AnswerFinder::new(source.clone(), answers),
        source,
        question,
        daemons: daemons.map(Arc::new),
        impact: Arc::new(Mutex::new(impact)),
        guard,
    });
    tokio::select! {
        () = interrupted => Ok(CommandAnswer::Yes),
        never = listener.accept_each(|stream, slot| serve_connection(stream, slot, Arc::clone(&server))) => match never {},
    }
}

/// Serves one connection until the browser closes it.
async fn serve_connection(stream: TcpStream, slot: ConnectionSlot, server: Arc<PageServer>) {
    let service = service_fn(|request| {
        // The listener may close connections to make room for new ones. If the request has the correct secret, `exempt`
        // keeps the listener from closing this connection.
        if server.guard.admit(&request).is_ok() {
            slot.exempt();
        }
        let server = Arc::clone(&server);
        async move { Ok::<_, Infallible>(server.respond(request).await) }
    });
    if let Err(error) = limited_http1().serve_connection(TokioIo::new(stream), service).await {
        debug!("a connection of the page ended: {error}");
    }
}

impl PageServer {
    async fn respond(&self, request: Request<Incoming>) -> Response<PageBody> {
        let path = match self.guard.admit(&request) {
            Ok(path) => path,
            Err((status, text)) => return full_response(status, PLAIN_TEXT, text.to_owned()),
        };
        if let Some(namespace) = path.strip_prefix("impact/") {
            let namespace = namespace.to_owned();
            return self.evaluate(namespace, request.into_body()).await;
        }
        if let Some((_, media_type, content)) = ASSETS.iter().find(|(asset, ..)| *asset == path) {
            return full_response(StatusCode::OK, media_type, *content);
        }
        if let Some(groups) = path.strip_prefix("fixes/").and_then(parse_groups) {
            return self.fixes(groups).await;
        }
        match (path, path.strip_prefix("explain/")) {
            ("flows" | "feed", _) => {
                match stream_records(&self.source, self.question, self.daemons.clone(), path == "feed").await {
                    Ok(records) => response(StatusCode::OK, JSON_LINES, Either::Right(records)),
                    Err(error) => error_response(&error),
                }
            }
            ("why", _) => json_response(self.answers.answer(request.uri().query().unwrap_or_default()).await),
            ("status", _) => self.status().await,
            (_, Some(id)) if is_flow_id(id) => self.explain(id.to_owned()).await,
            _ => full_response(StatusCode::NOT_FOUND, PLAIN_TEXT, "not found\n"),
        }
    }

    /// Returns one line for each daemon: its status, or an error.
    async fn status(&self) -> Response<PageBody> {
        let Some(daemons) = &self.daemons else { return full_response(StatusCode::OK, JSON_LINES, "") };
        let lines = daemons.statuses().await.into_iter().map(|status| match status {
            Ok(line) => line + "\n",
            Err(error) => error_line(&error),
        });
        full_response(StatusCode::OK, JSON_LINES, lines.collect::<String>())
    }

    /// Returns one line for each group of flow ids, with the fix for that group. The fixes of all groups can be applied
    /// together.
    async fn fixes(&self, groups: Vec<Vec<String>>) -> Response<PageBody> {
        let reports = match &self.daemons {
            Some(daemons) => Ok(daemons.fix_flows(&groups, &self.source.cluster_flags()).await),
            None => self.ask_tapes(move |paths| tape_answers::fix_flows(paths, &groups)).await,
        };
        match reports {
            Ok(reports) => {
                let lines = reports.iter().map(|report| report.to_line().to_string());
                full_response(StatusCode::OK, JSON_LINES, lines.collect::<String>())
            }
            Err(error) => error_response(&error),
        }
    }

    /// Replays the tapes on another thread, for one question at a time. Fails for recordings without facts.
    async fn ask_tapes<T: Send + 'static>(
        &self,
        ask: impl FnOnce(&[PathBuf]) -> Result<T, CommandError> + Send + 'static,
    ) -> Result<T, CommandError> {
        let RecordSource::Tape(paths) = self.source.clone() else { return Err(client::no_daemon()) };
        let turn = Arc::clone(&self.impact).lock_owned().await;
        let answer = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            ask(&paths)
        });
        answer.await.map_err(CommandError::unavailable).flatten()
    }

    /// Returns the impact of the manifests in a request. Objects without a namespace belong to `namespace`.
    async fn evaluate(&self, namespace: String, manifests: Incoming) -> Response<PageBody> {
        let Ok(manifests) = Limited::new(manifests, MAX_MANIFESTS).collect().await else {
            return full_response(StatusCode::PAYLOAD_TOO_LARGE, PLAIN_TEXT, "the manifests are too large\n");
        };
        let manifests = manifests.to_bytes();
        // The evaluation continues even if the browser closes the connection. To hold the lock until the evaluation
        // ends, the mutex guard `source` is moved into the blocking task.
        let (source, runtime) = (Arc::clone(&self.impact).lock_owned().await, Handle::current());
        // The evaluation takes seconds for a large cluster. It must not block this thread, which also serves the flows.
        let answer = tokio::task::spawn_blocking(move || {
            runtime.block_on(impact_of_text(&String::from_utf8_lossy(&manifests), &namespace, &source))
        });
        json_response(
            answer.await.map_err(CommandError::unavailable).flatten().map(|answer| answer.to_line().to_string()),
        )
    }

    async fn explain(&self, id: String) -> Response<PageBody> {
        let answer = match &self.daemons {
            Some(daemons) => daemons.explain_flow(&id).await,
            None => self.ask_tapes(move |paths| tape_answers::explain_flow(paths, &id)).await,
        };
        match answer {
            Ok(mut answer) => {
                answer.commands = answer.plan.commands(&self.source.cluster_flags());
                full_response(StatusCode::OK, JSON, answer.to_line().to_string())
            }
            Err(error) => error_response(&error),
        }
    }
}

/// Parses groups of flow ids, such as `n1-1-1+n1-1-7,n1-1-3`. Commas separate the groups, and `+` separates the ids in
/// a group.
fn parse_groups(path: &str) -> Option<Vec<Vec<String>>> {
    let parse_group = |group: &str| group.split('+').map(|id| is_flow_id(id).then(|| id.to_owned())).collect();
    path.split(',').map(parse_group).collect()
}

/// Returns whether the text can be the id of a flow. Such an id needs no escaping in a path.
fn is_flow_id(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// Returns the response to a question that the user has typed.
fn json_response(answer: Result<String, CommandError>) -> Response<PageBody> {
    match answer {
        Ok(answer) => full_response(StatusCode::OK, JSON, answer),
        Err(error @ CommandError::Input(_)) => full_response(StatusCode::BAD_REQUEST, JSON, error_line(&error)),
        Err(error) => error_response(&error),
    }
}

fn error_response(error: &CommandError) -> Response<PageBody> {
    full_response(StatusCode::BAD_GATEWAY, JSON, error_line(error))
}

fn error_line(error: &CommandError) -> String {
    Refusal { error: error.to_string() }.to_line().to_string()
}

fn full_response(status: StatusCode, media_type: &'static str, content: impl Into<Bytes>) -> Response<PageBody> {
    response(status, media_type, Either::Left(Full::new(content.into())))
}

fn response(status: StatusCode, media_type: &'static str, body: PageBody) -> Response<PageBody> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    // Without this header, the browser could show cached flows of an earlier daemon.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    for (name, value) in SECURITY_HEADERS {
        headers.insert(HeaderName::from_static(name), HeaderValue::from_static(value));
    }
    response
}

/// The length of the secret: 128 bits.
const SECRET_BYTES: usize = 16;

/// The check that decides which requests may read the page.
///
/// The path of the URL must begin with a secret, so that another user who finds the port cannot read the page. The Host
/// header must be `localhost` or a loopback address, so that no website can reach the page through a DNS name of its
/// own (DNS rebinding).
struct PageGuard {
    secret: String,
}

impl PageGuard {
    fn new() -> anyhow::Result<Self> {
        let mut bytes = [0; SECRET_BYTES];
        SystemRandom::new().fill(&mut bytes).map_err(|_| anyhow!("cannot get random numbers from the system"))?;
        let secret = bytes.iter().fold(String::new(), |mut text, byte| {
            // Writing into a String cannot fail.
            let _ = write!(text, "{byte:02x}");
            text
        });
        Ok(Self { secret })
    }

    fn secret(&self) -> &str {
        &self.secret
    }

    /// Returns the part of the path after the secret. If the request is refused, returns the status and the text of the
    /// response.
    fn admit<'r, B>(&self, request: &'r Request<B>) -> Result<&'r str, (StatusCode, &'static str)> {
        let mut hosts = request.headers().get_all(HOST).iter();
        let host = hosts.next().and_then(|host| host.to_str().ok()).unwrap_or_default();
        if hosts.next().is_some() || !is_loopback(host) {
            return Err((StatusCode::MISDIRECTED_REQUEST, "use the address 127.0.0.1, [::1] or localhost\n"));
        }
        let path = request.uri().path().strip_prefix('/').unwrap_or_default();
        let (secret, rest) = path.split_once('/').unwrap_or((path, ""));
        if !is_equal_in_constant_time(secret.as_bytes(), self.secret.as_bytes()) {
            return Err((StatusCode::FORBIDDEN, "open the complete address that `mesh-tracer page` printed\n"));
        }
        // Only `impact/` accepts a request body. The body has manifests, which are evaluated but not stored.
        let method = if rest.starts_with("impact/") { Method::POST } else { Method::GET };
        if request.method() != method {
            return Err((StatusCode::METHOD_NOT_ALLOWED, "only GET, and POST for impact/\n"));
        }
        Ok(rest)
    }
}

/// Returns whether a Host header names this machine. Any port is accepted, because the browser may connect through a
/// forwarded port with another number.
fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.parse::<u16>().is_ok() => name,
        _ => host,
    };
    matches!(name, "127.0.0.1" | "[::1]" | "localhost")
}

/// Compares all bytes, even after a mismatch, so that the response time does not reveal how many of them are correct.
fn is_equal_in_constant_time(given: &[u8], secret: &[u8]) -> bool {
    given.len() == secret.len() && given.iter().zip(secret).fold(0, |differs, (a, b)| differs | (a ^ b)) == 0
}

impl fmt::Debug for PageGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { secret: _ } = self;
        f.debug_struct("PageGuard").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(guard: &PageGuard, method: &str, host: &str, path: &str) -> Result<String, u16> {
        let request = Request::builder().method(method).header(HOST, host).uri(path).body(()).unwrap();
        guard.admit(&request).map(str::to_owned).map_err(|(status, _)| status.as_u16())
    }

    #[test]
    fn requires_the_secret_and_a_loopback_host() {
        let guard = PageGuard { secret: "5ec7e7".to_owned() };
        for (method, host, path, expected) in [
            ("GET", "127.0.0.1:8080", "/5ec7e7/flows", Ok("flows")),
            ("GET", "localhost:9", "/5ec7e7/", Ok("")),
            ("GET", "[::1]:8080", "/5ec7e7/explain/n1-1-2", Ok("explain/n1-1-2")),
            ("GET", "127.0.0.1", "/5ec7e7", Ok("")),
            ("POST", "127.0.0.1:8080", "/5ec7e7/flows", Err(405)),
            ("POST", "127.0.0.1:8080", "/5ec7e7/impact/shop", Ok("impact/shop")),
            ("GET", "127.0.0.1:8080", "/5ec7e7/impact/shop", Err(405)),
            ("POST", "127.0.0.1:8080", "/5ec7e8/impact/shop", Err(403)),
            ("GET", "127.0.0.1:8080", "/", Err(403)),
            ("GET", "127.0.0.1:8080", "/flows", Err(403)),
            ("GET", "127.0.0.1:8080", "/5ec7e/flows", Err(403)),
            ("GET", "127.0.0.1:8080", "/5ec7e8/flows", Err(403)),
            ("GET", "127.0.0.1:8080", "//5ec7e7/flows", Err(403)),
            ("GET", "rebound.example:8080", "/5ec7e7/flows", Err(421)),
            ("GET", "127.0.0.1.example", "/5ec7e7/flows", Err(421)),
            ("GET", "10.0.0.1:8080", "/5ec7e7/flows", Err(421)),
            ("GET", "", "/5ec7e7/flows", Err(421)),
        ] {
            assert_eq!(admit(&guard, method, host, path), expected.map(str::to_owned), "{method} {host} {path}");
        }
    }

    #[test]
    fn creates_a_new_secret_for_every_page() {
        let (one, other) = (PageGuard::new().unwrap(), PageGuard::new().unwrap());
        assert_eq!(one.secret().len(), 2 * SECRET_BYTES);
        assert_ne!(one.secret(), other.secret());
        assert!(!format!("{one:?}").contains(one.secret()));
    }
}
