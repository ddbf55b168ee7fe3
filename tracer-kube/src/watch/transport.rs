//! The HTTP client behind the watches. With HTTP/2, many watches share a connection. With HTTP/1, each watch needs a
//! connection of its own, which costs the API server memory and a TLS handshake.

use hyper::Request;
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::{Body, ConfigExt};
use kube::{Client, Config};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tower::{BoxError, ServiceBuilder};

/// The number of connections with HTTP/2. One is not enough: an API server accepts 100 concurrent requests on a
/// connection, and a daemon has up to 550 watches.
const CONNECTIONS: usize = 8;
/// The interval of pings on a connection. If the server does not answer a ping, all requests of the connection fail.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Returns a client with the credentials of `config`.
pub(super) fn build_client(config: Config) -> kube::Result<Client> {
    if config.proxy_url.is_some() {
        return Client::try_from(config);
    }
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
    builder.timer(TokioTimer::new()).http2_keep_alive_interval(CHECK_INTERVAL);
    // The pool counts a connection as idle if it gets no new requests, even if watches still use it. With an idle
    // timeout, the pool would drop such a connection.
    builder.pool_idle_timeout(None);
    let clients: [legacy::Client<_, Body>; CONNECTIONS] = std::array::from_fn(|_| builder.build(connector.clone()));
    let request_count = Arc::new(AtomicUsize::new(0));
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .layer(config.extra_headers_layer()?)
        .map_err(BoxError::from)
        .service_fn(move |request: Request<Body>| {
            clients[request_count.fetch_add(1, Relaxed) % CONNECTIONS].request(request)
        });
    Ok(Client::new(service, config.default_namespace))
}
