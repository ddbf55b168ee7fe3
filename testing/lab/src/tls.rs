//! Certificates and TLS configurations, for the mesh and for applications that use TLS themselves.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, SanType,
};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, ServerConfig, SignatureScheme,
};

/// The certificate authority of one run of the lab. If the lab runs a mesh, the authority signs the certificates of the
/// workloads, as istiod would. If the lab runs a Kubernetes cluster, it signs the certificates of the API server.
pub(crate) struct CertificateAuthority {
    certificate: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its private key, as PEM.
pub(crate) struct SignedCertificate {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl CertificateAuthority {
    pub(crate) fn new() -> Result<CertificateAuthority> {
        let key = KeyPair::generate().context("cannot make the authority's key")?;
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.distinguished_name = distinguished_name("tracer-lab");
        let certificate = params.self_signed(&key).context("cannot sign the authority's certificate")?;
        Ok(CertificateAuthority { certificate: certificate.pem(), issuer: Issuer::new(params, key) })
    }

    /// Returns the authority's own certificate, as PEM.
    pub(crate) fn certificate(&self) -> &str {
        &self.certificate
    }

    /// Signs a certificate with these parameters and a new key.
    pub(crate) fn sign(&self, params: &CertificateParams) -> Result<SignedCertificate> {
        let key = KeyPair::generate().context("cannot make a key")?;
        let certificate = params.signed_by(&key, &self.issuer).context("cannot sign the certificate")?;
        Ok(SignedCertificate { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Issues a workload's certificate: writes `cert.pem`, `key.pem` and `ca.pem` into `folder`.
    ///
    /// Every uid may read the files, because proxies and applications need them. Nothing outside the run trusts these
    /// certificates.
    pub(crate) fn issue_identity(&self, namespace: &str, service_account: &str, folder: &Path) -> Result<()> {
        let identity = format!("spiffe://cluster.local/ns/{namespace}/sa/{service_account}");
        let mut params = CertificateParams::default();
        params.distinguished_name = distinguished_name(service_account);
        params.subject_alt_names = vec![SanType::URI(identity.as_str().try_into().context("invalid URI")?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let SignedCertificate { certificate, key } =
            self.sign(&params).with_context(|| format!("cannot sign for {identity}"))?;
        fs::create_dir_all(folder).with_context(|| format!("cannot create {}", folder.display()))?;
        let files = [("cert.pem", certificate), ("key.pem", key), ("ca.pem", self.certificate.clone())];
        for (file, text) in files {
            let path = folder.join(file);
            fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }
}

pub(crate) fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, common_name);
    name
}

/// A verifier that accepts every server, because the lab's applications use self-signed certificates.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

#[expect(deprecated, reason = "the workspace builds no other provider")]
pub(crate) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Returns the TLS configuration of a client application. If `certificates` is set, the application presents the
/// certificate in that folder.
pub(crate) fn app_client_config(alpn: &[String], certificates: Option<&Path>) -> Result<ClientConfig> {
    let provider = crypto_provider();
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)));
    let mut config = match certificates {
        Some(folder) => {
            let [certificate, key] = ["cert.pem", "key.pem"].map(|file| folder.join(file));
            let certificate =
                fs::read(&certificate).with_context(|| format!("cannot read {}", certificate.display()))?;
            let key = fs::read(&key).with_context(|| format!("cannot read {}", key.display()))?;
            let chain = CertificateDer::pem_slice_iter(&certificate).collect::<Result<Vec<_>, _>>()?;
            builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(&key)?)?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = alpn.iter().map(|protocol| protocol.clone().into_bytes()).collect();
    Ok(config)
}

/// Returns the TLS configuration of a server application, with a self-signed certificate.
pub(crate) fn app_server_config() -> Result<ServerConfig> {
    let generated = rcgen::generate_simple_self_signed(["app.internal".to_owned()])?;
    let key = PrivateKeyDer::try_from(generated.signing_key.serialize_der()).map_err(anyhow::Error::msg)?;
    Ok(ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![generated.cert.der().clone()], key)?)
}

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// The ALPN protocol of HBONE tunnels, which are HTTP/2 connections inside TLS.
const ALPN: &[u8] = b"h2";

/// A workload's certificate and key, together with the root certificate of the mesh.
struct WorkloadIdentity {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
}

/// Returns the TLS configuration for HBONE tunnels to other pods.
pub(crate) fn mesh_client_config(folder: &Path) -> Result<ClientConfig> {
    let WorkloadIdentity { chain, key, roots } = WorkloadIdentity::read(folder)?;
    let provider = crypto_provider();
    let mut config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(MeshCertificateVerifier { provider, roots }))
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(config)
}

/// Returns the TLS configuration for HBONE tunnels from other pods. Clients must present a certificate of the mesh.
pub(crate) fn mesh_server_config(folder: &Path) -> Result<ServerConfig> {
    let WorkloadIdentity { chain, key, roots } = WorkloadIdentity::read(folder)?;
    let provider = crypto_provider();
    let clients = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider)).build()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(config)
}

impl WorkloadIdentity {
    fn read(folder: &Path) -> Result<WorkloadIdentity> {
        let [cert, key, authority] = ["cert.pem", "key.pem", "ca.pem"].map(|file| {
            let path = folder.join(file);
            fs::read(&path).with_context(|| format!("cannot read {}", path.display()))
        });
        let chain = CertificateDer::pem_slice_iter(&cert?).collect::<Result<_, _>>()?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(&authority?)?)?;
        Ok(WorkloadIdentity { chain, key: PrivateKeyDer::from_pem_slice(&key?)?, roots: Arc::new(roots) })
    }
}

/// A verifier that accepts every certificate that the mesh's authority has signed.
///
/// It does not check the server's name, because the certificates contain a SPIFFE identity instead of a host name. The
/// signature is enough, because the lab's authority signs certificates for only one mesh.
#[derive(Debug)]
struct MeshCertificateVerifier {
    provider: Arc<CryptoProvider>,
    roots: Arc<RootCertStore>,
}

impl ServerCertVerifier for MeshCertificateVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate =
            ParsedCertificate::try_from(end_entity).map_err(|_| Error::from(CertificateError::BadEncoding))?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&certificate, &self.roots, intermediates, now, algorithms)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
