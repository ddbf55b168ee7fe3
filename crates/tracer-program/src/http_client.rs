//! An HTTP client for OpenTelemetry collectors and for the databases of `--store`. The client for the Kubernetes API
//! server is in `tracer-kube`.

use anyhow::{Context, anyhow};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::{Request, Response, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::TokioExecutor;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tracer_text::message;

/// The files for connections with TLS.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct TlsFiles {
    /// A file with the CA certificates to trust. With `None`, the client uses the trust store of this machine.
    pub authority: Option<PathBuf>,
    pub identity: Option<ClientIdentity>,
}

/// The certificate with which the client authenticates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientIdentity {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// An HTTP/1.1 client that keeps its connection open for the next request.
#[derive(Clone, Debug)]
pub struct HttpClient {
    client: Client<HttpsConnector<HttpConnector>, Full<Bytes>>,
}

impl HttpClient {
    /// Returns a client for the server of `url`. The certificates are read only if the URL begins with `https`.
    pub fn new(url: &Uri, files: &TlsFiles) -> anyhow::Result<Self> {
        #[expect(deprecated, reason = "the Kubernetes client uses ring, and a second provider would enlarge the image")]
        let versions = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .context("cannot use TLS")?;
        let is_https = url.scheme_str() == Some("https");
        let roots = if is_https { read_authorities(files.authority.as_deref())? } else { RootCertStore::empty() };
        let builder = versions.with_root_certificates(roots);
        let config = match &files.identity {
            Some(ClientIdentity { certificate, key }) if is_https => {
                let chain = read_certificates(certificate)?;
                let key = PrivateKeyDer::from_pem_file(key)
                    .with_context(|| format!("cannot read the private key {}", key.display()))?;
                builder.with_client_auth_cert(chain, key).context("the certificate and its key do not match")?
            }
            _ => builder.with_no_client_auth(),
        };
        let connector = HttpsConnectorBuilder::new().with_tls_config(config).https_or_http().enable_http1().build();
        Ok(Self { client: Client::builder(TokioExecutor::new()).pool_max_idle_per_host(1).build(connector) })
    }

    /// Unlike an `async fn`, this function is compiled only in this crate, and hyper's client with it.
    #[inline(never)]
    fn start_request(&self, request: Request<Full<Bytes>>) -> ResponseFuture {
        self.client.request(request)
    }

    /// Sends a request, and returns the head of the response. This function has no timeout, so wrap it in one.
    pub async fn send(&self, request: Request<Full<Bytes>>) -> Result<Response<Incoming>, String> {
        let response = self.start_request(request).await;
        response.map_err(|error| message(&format!("{:#}", anyhow::Error::new(error))).into_owned())
    }
}

fn read_authorities(file: Option<&Path>) -> anyhow::Result<RootCertStore> {
    let certificates = match file {
        Some(file) => read_certificates(file)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(anyhow!(
            "cannot verify the server: found no certificate authorities; set SSL_CERT_FILE to a file with them"
        ));
    }
    Ok(roots)
}

fn read_certificates(file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let certificates = CertificateDer::pem_file_iter(file).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let certificates = certificates.with_context(|| format!("cannot read the certificates {}", file.display()))?;
    anyhow::ensure!(!certificates.is_empty(), "{} has no certificates", file.display());
    Ok(certificates)
}
