//! The connection to the API server, which all watches share: its address, credentials, HTTP client and errors.

mod kubeconfig;
mod oidc;
mod proxy;
mod retry;

pub(crate) use retry::follow_retry_after;

use super::WatchActivity;
use super::response::ApiResponse;
use super::timing::{ApiTiming, add_jitter};
use futures_util::future::BoxFuture;
use http_body_util::BodyExt;
use hyper::body::Buf;
use hyper::header::RETRY_AFTER;
use hyper::{Request, Response, StatusCode};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::middleware::AuthLayer;
use kube::client::{Body, ClientBuilder, ConfigExt};
use kube::config::InClusterError;
use kube::core::Status;
use kube::{Client, Config};
use kubeconfig::Kubeconfigs;
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tower::{BoxError, ServiceBuilder, ServiceExt};
use tracer_istio::net::Ktime;
use tracer_system::clock;
use tracer_text::message;
use tracing::{info, warn};

/// The upper limit for the delay in a `Retry-After` header. Without it, a faulty proxy in front of the API server could
/// stop a watch for days.
const MAX_RETRY_AFTER: Duration = Duration::from_mins(5);
/// The number of HTTP/2 connections to the API server. One is not enough: an API server accepts 100 concurrent requests
/// on a connection, and a daemon has up to 550 watches.
const CONNECTIONS: usize = 8;
/// The interval of pings on a connection. If the server does not answer a ping, all requests of the connection fail.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The source of the API server's address and of the credentials.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ApiTarget {
    /// The ServiceAccount of the pod that this program runs in.
    InCluster,
    /// A context of a kubeconfig. If `file` is `None`, the environment variable `KUBECONFIG` names the files to read.
    /// The default is `~/.kube/config`.
    Kubeconfig { file: Option<PathBuf>, context: Option<String> },
}

#[derive(Debug, thiserror::Error)]
pub enum ApiTargetError {
    #[error("cannot read kubeconfig {}: {error}; name another with --kubeconfig or KUBECONFIG", .path.display())]
    Unreadable { path: PathBuf, error: std::io::Error },
    #[error("cannot parse kubeconfig {place}: {why}")]
    Malformed { place: String, why: String },
    #[error("kubeconfig {place} has no context {wanted:?}; available: {known}")]
    NoContext { place: String, wanted: String, known: String },
    #[error("kubeconfig {place} has no current context; choose one with --kube=CONTEXT (available: {known})")]
    NoCurrentContext { place: String, known: String },
    #[error("cannot use kubeconfig {place}: {why}")]
    Incomplete { place: String, why: String },
    #[error("cannot find a cluster: this is not a pod ({0}); choose a context with --kube=CONTEXT")]
    NoPod(InClusterError),
}

/// The reason why the API server cannot be watched.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error(transparent)]
    Target(#[from] ApiTargetError),
    #[error("cannot use the credentials: {0}; correct the kubeconfig")]
    Credentials(String),
    #[error("cannot renew the expired OIDC token: {0}; log in again")]
    Oidc(String),
    #[error("cannot run the credential plugin {plugin}: {why}; install it in the PATH, or correct the kubeconfig")]
    Plugin { plugin: String, why: String },
    #[error(
        "cannot verify the certificate of the API server at {url}: {why}; correct certificate-authority in the kubeconfig"
    )]
    Certificate { url: String, why: String },
    #[error(
        "the API server at {url} rejected the credentials: {why}; log in again, or choose another context with \
         --kube=CONTEXT"
    )]
    Unauthorized { url: String, why: String },
    #[error("cannot reach the API server at {url}: {why}")]
    Unreachable { url: String, why: String },
}

/// A connection that renews its credentials.
///
/// If the API server refuses the credentials, they are read again and the request is repeated. So the rotation of a
/// token does not interrupt the watches.
pub struct ApiConnection {
    target: ApiTarget,
    timing: ApiTiming,
    current: Mutex<CurrentClient>,
    /// Locked while a task reads credentials, so that no other task reads them too.
    renewal: tokio::sync::Mutex<()>,
}

#[derive(Clone)]
struct CurrentClient {
    client: Client,
    created: Ktime,
}

/// An error of a request. Its `ApiErrorKind` decides what to do next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ApiError {
    pub(crate) kind: ApiErrorKind,
    pub(crate) why: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ApiErrorKind {
    /// The connection failed or was lost.
    Unreachable,
    /// The server's certificate is invalid, for example because the configured authority did not sign it.
    Certificate,
    /// The server does not accept the credentials (401).
    Unauthorized,
    /// The account lacks a permission.
    Forbidden,
    NotFound,
    /// The watch cannot continue, because its resource version is too old (410).
    Gone,
    /// The server limits the rate of requests, or is unavailable for a known time. The duration is its `Retry-After`,
    /// if it sent one.
    TooManyRequests(Option<Duration>),
    /// Any other 4xx status. It usually means that the server does not support the request.
    Unsupported,
    /// A 5xx status, or an invalid response.
    Server,
}

/// A refusal with the header `Retry-After`.
///
/// API Priority and Fairness puts the delay only into this header, and kube's own error for a response has no headers.
#[derive(Debug, thiserror::Error)]
#[error("{status}")]
struct RetryLater {
    status: StatusCode,
    delay: Duration,
}

impl RetryLater {
    /// Like client-go, accepts the header with the status 429 and with any 5xx status.
    fn from_response<B>(response: &Response<B>) -> Option<Self> {
        let status = Some(response.status());
        let status = status.filter(|status| *status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error())?;
        let value = response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
        let until_date = || {
            let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(value).ok()?;
            date.duration_since(clock::wall()).try_into().ok()
        };
        Some(Self { status, delay: value.parse().ok().map(Duration::from_secs).or_else(until_date)? })
    }
}

impl ApiTarget {
    /// Returns whether `~/.kube/config` exists.
    pub fn has_default_kubeconfig() -> bool {
        kubeconfig::default_path().is_some_and(|path| path.exists())
    }

    /// Returns the namespace that the context sets. An unusable kubeconfig gives `None`: connecting reports its error.
    pub fn context_namespace(&self) -> Option<String> {
        let Self::Kubeconfig { file, context } = self else { return None };
        let files = Kubeconfigs::read(file.as_deref()).ok()?;
        files.find_context(context.as_deref()).ok()?.namespace.clone().filter(|namespace| !namespace.is_empty())
    }

    /// Reads the configuration. Each call may return new credentials.
    async fn read_config(&self) -> Result<Config, ConnectError> {
        let mut config = match self {
            ApiTarget::InCluster => Config::incluster().map_err(ApiTargetError::NoPod)?,
            ApiTarget::Kubeconfig { file, context } => {
                // A refresh token may be valid only once, so no other task may read it before it is replaced.
                static REFRESH: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
                let _lock = REFRESH.lock().await;
                let files = Kubeconfigs::read(file.as_deref())?;
                let (mut config, user_file) = files.to_config(context.as_deref())?;
                if let Some((provider, file)) = config.auth_info.auth_provider.as_mut().zip(user_file) {
                    oidc::refresh_if_expired(provider, file).await.map_err(ConnectError::Oidc)?;
                }
                config
            }
        };
        // The client itself must not retry: each watch has its own backoff and reports each failure.
        config.default_retry = false;
        Ok(config)
    }
}

/// Returns a client with the credentials of the target. If the kubeconfig names a credential plugin, this function runs
/// the plugin, which can be slow.
pub(crate) async fn create_client(target: &ApiTarget) -> Result<Client, ConnectError> {
    create_client_with(target, build_http1_client).await
}

async fn create_client_with(
    target: &ApiTarget,
    build: fn(Config) -> kube::Result<Client>,
) -> Result<Client, ConnectError> {
    let config = target.read_config().await?;
    let plugin = config.auth_info.exec.as_ref().and_then(|exec| exec.command.clone());
    let why = match tokio::task::spawn_blocking(move || build(config)).await {
        Ok(Ok(client)) => return Ok(client),
        Ok(Err(error)) => describe_with_causes(&error),
        Err(panicked) => panicked.to_string(),
    };
    Err(match plugin {
        Some(plugin) => ConnectError::Plugin { plugin, why },
        None => ConnectError::Credentials(why),
    })
}

/// Returns the layer that adds a token or a password to each request.
///
/// kube runs a credential plugin again whenever it looks for a client certificate. So a plugin that has returned a
/// token is removed from `config`. The layer keeps its own copy, and runs it again when the token expires.
fn take_auth_layer(config: &mut Config) -> kube::Result<Option<AuthLayer>> {
    let layer = config.auth_layer()?;
    if layer.is_some() {
        let info = &mut config.auth_info;
        (info.exec, info.auth_provider, info.token, info.token_file, info.password) = (None, None, None, None, None);
    }
    Ok(layer)
}

/// Returns kube's own client, which supports proxies and the WebSocket of an exec.
fn build_http1_client(mut config: Config) -> kube::Result<Client> {
    let auth = take_auth_layer(&mut config)?;
    let client = ClientBuilder::try_from(config)?.build();
    let namespace = client.default_namespace().to_owned();
    let service = ServiceBuilder::new().option_layer(auth).service_fn(move |request: Request<Body>| {
        let client = client.clone();
        async move {
            // `Client` wraps the errors of its service again, so take them out of their wrapper.
            client.send(request).await.map_err(|error| match error {
                kube::Error::Service(error) => error,
                other => BoxError::from(other),
            })
        }
    });
    Ok(Client::new(service, namespace))
}

/// Returns a client with the credentials of `config`. Unless `config` names a proxy, the client uses HTTP/2 if the
/// server supports it.
///
/// With HTTP/2, many watches share a connection. With HTTP/1, each watch needs a connection of its own, which costs the
/// API server memory and a TLS handshake.
fn build_client(mut config: Config) -> kube::Result<Client> {
    if config.proxy_url.is_some() {
        return build_http1_client(config);
    }
    let auth = take_auth_layer(&mut config)?;
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_connect_timeout(config.connect_timeout);
    // HTTP/2 sends many small frames. Without this option, the kernel holds a frame back until the server has
    // acknowledged the previous one, which can take 40 ms.
    connector.set_nodelay(true);
    let mut https = HttpsConnectorBuilder::new().with_tls_config(config.rustls_client_config()?).https_or_http();
    if let Some(name) = &config.tls_server_name {
        let name = name.clone().try_into().map_err(|error| kube::Error::Service(BoxError::from(error)))?;
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name));
    }
    let connector = https.enable_all_versions().wrap_connector(connector);
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder.timer(TokioTimer::new()).http2_keep_alive_interval(PING_INTERVAL);
    // hyper's connection pool counts a connection as idle if it gets no new requests, even if watches still use it.
    // With an idle timeout, the pool would drop such a connection.
    builder.pool_idle_timeout(None);
    let clients: [legacy::Client<_, Body>; CONNECTIONS] = std::array::from_fn(|_| builder.build(connector.clone()));
    let request_count = Arc::new(AtomicUsize::new(0));
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(auth)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service_fn(move |request: Request<Body>| {
            clients[request_count.fetch_add(1, Relaxed) % CONNECTIONS].request(request)
        });
    Ok(Client::new(service, config.default_namespace))
}

impl ApiConnection {
    /// Reads the credentials, but sends no request yet.
    pub fn open(target: ApiTarget, timing: ApiTiming) -> BoxFuture<'static, Result<Arc<Self>, ConnectError>> {
        Box::pin(async move {
            let client = create_client_with(&target, build_client).await?;
            let current = Mutex::new(CurrentClient { client, created: clock::ktime() });
            Ok(Arc::new(Self { target, timing, current, renewal: tokio::sync::Mutex::default() }))
        })
    }

    /// Checks that the API server answers and accepts the credentials.
    ///
    /// `ConnectError::Unreachable` may be temporary. All other errors last until the configuration is changed.
    pub fn check_access(self: &Arc<Self>) -> BoxFuture<'_, Result<(), ConnectError>> {
        Box::pin(async move {
            let client = follow_retry_after(self.client(Arc::default()));
            let response = ApiResponse::get(&client, "/version", self.timing.idle_timeout).await;
            let Err(ApiError { kind, why }) = response else { return Ok(()) };
            let url = self.target.read_config().await?.cluster_url.to_string();
            Err(match kind {
                ApiErrorKind::Certificate => ConnectError::Certificate { url, why },
                ApiErrorKind::Unauthorized => ConnectError::Unauthorized { url, why },
                // A 403 or 404 shows that the server has accepted the credentials, which is all that this check needs.
                ApiErrorKind::Forbidden | ApiErrorKind::NotFound => return Ok(()),
                _ => ConnectError::Unreachable { url, why },
            })
        })
    }

    pub(super) fn timing(&self) -> &ApiTiming {
        &self.timing
    }

    /// Returns a client that counts the bytes of its responses in `activity`.
    pub(crate) fn client(self: &Arc<Self>, activity: Arc<WatchActivity>) -> Client {
        let connection = Arc::clone(self);
        let service = tower::service_fn(move |request: Request<Body>| {
            let (connection, activity) = (Arc::clone(&connection), Arc::clone(&activity));
            async move {
                let response = connection.send(request).await?;
                if let Some(refusal) = RetryLater::from_response(&response) {
                    return Err(BoxError::from(refusal));
                }
                Ok(response.map(|body| {
                    body.map_frame(move |frame| {
                        activity.add(frame.data_ref().map_or(0, Buf::remaining));
                        frame
                    })
                }))
            }
        });
        Client::new(service.boxed_clone(), "default")
    }

    /// Sends a request. If the server refuses the credentials, tries to renew them and repeats the request once.
    async fn send(&self, request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let repeated = copy_request(&request)?;
        let CurrentClient { client, created } = self.current();
        let response = self.send_once(&client, request).await?;
        if response.status() != StatusCode::UNAUTHORIZED || !self.renew_credentials(created).await {
            return Ok(response);
        }
        self.send_once(&self.current().client, repeated).await
    }

    /// Sends a request and waits for the head of the response. The timeout covers only the head: the code that reads
    /// the body has its own timeout.
    async fn send_once(&self, client: &Client, request: Request<Body>) -> Result<Response<Body>, kube::Error> {
        let timeout = || kube::Error::Service(format!("no answer within {:?}", self.timing.idle_timeout).into());
        tokio::time::timeout(self.timing.idle_timeout, client.send(request)).await.map_err(|_| timeout())?
    }

    /// Reads the credentials again, and returns whether to repeat the request. `refused` is the time at which the
    /// refused credentials were read (`CurrentClient::created`).
    ///
    /// If another task has already replaced these credentials, returns `true` without reading. If the refused
    /// credentials were read less than `ApiTiming::credentials_reload` ago, returns `false`.
    async fn renew_credentials(&self, refused: Ktime) -> bool {
        let _lock = self.renewal.lock().await;
        let created = self.current().created;
        if created != refused {
            return true;
        }
        if clock::ktime().since(created) < self.timing.credentials_reload {
            return false;
        }
        match create_client_with(&self.target, build_client).await {
            Ok(client) => {
                info!("the API server rejected the credentials; they were read again");
                self.set_current(client);
                true
            }
            Err(error) => {
                warn!("the API server rejected the credentials, and they cannot be read again: {error}");
                false
            }
        }
    }

    fn current(&self) -> CurrentClient {
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_current(&self, client: Client) {
        let current = CurrentClient { client, created: clock::ktime() };
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = current;
    }
}

/// Copies the method, URI, headers and body of a request.
fn copy_request(request: &Request<Body>) -> Result<Request<Body>, kube::Error> {
    let mut copy = Request::builder().method(request.method()).uri(request.uri());
    for (name, value) in request.headers() {
        copy = copy.header(name, value);
    }
    let body = request.body().try_clone().ok_or_else(|| kube::Error::Service("cannot copy a streamed body".into()))?;
    copy.body(body).map_err(kube::Error::HttpError)
}

impl ApiError {
    pub(super) fn new(kind: ApiErrorKind, why: impl Into<String>) -> Self {
        Self { kind, why: message(&why.into()).into_owned() }
    }

    /// Returns the delay that the server demands with `Retry-After`, or zero. A random part is added, so that the
    /// daemons on different nodes retry at different times.
    pub(super) fn retry_after(&self) -> Duration {
        match self.kind {
            ApiErrorKind::TooManyRequests(Some(delay)) => add_jitter(delay.min(MAX_RETRY_AFTER)),
            _ => Duration::ZERO,
        }
    }

    pub(super) fn invalid_protobuf(error: impl Display) -> Self {
        Self::new(ApiErrorKind::Server, format!("invalid protobuf: {error}"))
    }

    pub(super) fn from_status(status: &Status) -> Self {
        let retry_after =
            status.details.as_ref().map(|details| details.retry_after_seconds).filter(|seconds| *seconds > 0);
        let kind = match status.code {
            401 => ApiErrorKind::Unauthorized,
            403 => ApiErrorKind::Forbidden,
            404 => ApiErrorKind::NotFound,
            410 => ApiErrorKind::Gone,
            429 => ApiErrorKind::TooManyRequests(retry_after.map(|seconds| Duration::from_secs(u64::from(seconds)))),
            400..500 => ApiErrorKind::Unsupported,
            _ => ApiErrorKind::Server,
        };
        Self::new(kind, format!("{} {}", status.code, status.message.trim()))
    }
}

impl From<kube::Error> for ApiError {
    fn from(error: kube::Error) -> Self {
        if let kube::Error::Service(error) = &error
            && let Some(refusal) = error.downcast_ref::<RetryLater>()
        {
            return Self::new(ApiErrorKind::TooManyRequests(Some(refusal.delay)), refusal.to_string());
        }
        match &error {
            kube::Error::Api(status) => Self::from_status(status),
            // The server is reachable, although its answer is invalid.
            kube::Error::SerdeError(error) => Self::new(ApiErrorKind::Server, format!("not JSON: {error}")),
            kube::Error::Auth(_) => Self::new(ApiErrorKind::Unauthorized, describe_with_causes(&error)),
            _ => {
                let why = describe_with_causes(&error);
                let is_certificate = why.contains("invalid peer certificate");
                Self::new(if is_certificate { ApiErrorKind::Certificate } else { ApiErrorKind::Unreachable }, why)
            }
        }
    }
}

/// Returns an error together with its causes. The outer errors of hyper contain too little information.
fn describe_with_causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut parts: Vec<String> = Vec::new();
    let mut next = Some(error);
    while let Some(error) = next {
        let text = error.to_string();
        // Some errors already contain the text of their cause.
        match parts.last_mut() {
            Some(last) if last.contains(&text) => {}
            _ => parts.push(text),
        }
        next = error.source();
    }
    parts.join(": ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_both_forms_of_retry_after() {
        let delay = |status: u16, value: &str| {
            let response = Response::builder().status(status).header(RETRY_AFTER, value).body(()).unwrap();
            RetryLater::from_response(&response).map(|refusal| refusal.delay)
        };
        assert_eq!(delay(429, "20"), Some(Duration::from_secs(20)));
        assert_eq!(delay(503, "1"), Some(Duration::from_secs(1)));
        assert!(delay(429, "Fri, 01 Jan 2100 00:00:00 GMT") > Some(MAX_RETRY_AFTER));
        for (status, value) in [(200, "20"), (403, "20"), (429, "-1"), (429, "Sat, 01 Jan 2000 00:00:00 GMT")] {
            assert_eq!(delay(status, value), None, "{status} {value}");
        }
    }
}
