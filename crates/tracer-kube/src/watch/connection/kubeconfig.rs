//! Reads kubeconfigs as kubectl does (client-go, `tools/clientcmd`).
//!
//! kube's own loader fails for a missing file in `KUBECONFIG` and for some values of `NO_PROXY`, and it chooses other
//! proxies than kubectl.

use super::ApiTargetError;
use super::proxy::{ProxyVariables, parse_proxy};
use hyper::Uri;
use kube::Config;
use kube::config::{Cluster, Context, ExecAuthCluster, Kubeconfig, KubeconfigError};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use tracer_text::describe_yaml_error;

/// The files of a kubeconfig. For each name, the first file that has it decides.
pub(super) struct Kubeconfigs {
    files: Vec<(PathBuf, Kubeconfig)>,
}

impl Kubeconfigs {
    /// Reads `file`, or else the files in `KUBECONFIG` that exist, or else the default file.
    pub(super) fn read(file: Option<&Path>) -> Result<Self, ApiTargetError> {
        #[expect(clippy::disallowed_methods, reason = "the help of --kubeconfig names this variable")]
        let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let mut paths: Vec<_> = match file {
            Some(file) => vec![file.to_owned()],
            None => std::env::split_paths(&variable).filter(|path| !path.as_os_str().is_empty()).collect(),
        };
        if paths.is_empty() {
            paths.extend(default_path());
        }
        let (mut files, mut missing) = (Vec::new(), None);
        for path in paths {
            let malformed = |why| ApiTargetError::Malformed { place: path.display().to_string(), why };
            match Kubeconfig::read_from(&path) {
                Ok(config) => files.push((path, config)),
                Err(KubeconfigError::ReadConfig(error, path)) if error.kind() == ErrorKind::NotFound => {
                    missing.get_or_insert((path, error));
                }
                Err(KubeconfigError::ReadConfig(error, path)) => {
                    return Err(ApiTargetError::Unreadable { path, error });
                }
                Err(KubeconfigError::Parse(error)) => return Err(malformed(describe_yaml_error(&error))),
                Err(other) => return Err(malformed(other.to_string())),
            }
        }
        if files.is_empty() {
            let (path, error) =
                missing.unwrap_or_else(|| ("~/.kube/config".into(), io::Error::other("no home directory")));
            return Err(ApiTargetError::Unreadable { path, error });
        }
        Ok(Self { files })
    }

    /// Returns the context with this name, or the current one.
    pub(super) fn find_context(&self, name: Option<&str>) -> Result<&Context, ApiTargetError> {
        let configs = || self.files.iter().map(|(_, config)| config);
        let contexts = || configs().flat_map(|config| &config.contexts);
        let known = || {
            let names: Vec<_> = contexts().map(|context| context.name.as_str()).collect();
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        let current = || configs().filter_map(|config| config.current_context.as_deref()).find(|name| !name.is_empty());
        let Some(name) = name.or_else(current) else {
            return Err(ApiTargetError::NoCurrentContext { place: self.place(), known: known() });
        };
        let context = contexts().find(|context| context.name == name).and_then(|named| named.context.as_ref());
        context.ok_or_else(|| ApiTargetError::NoContext {
            place: self.place(),
            wanted: name.to_owned(),
            known: known(),
        })
    }

    /// Returns the configuration of a context, and the file that has its user.
    pub(super) fn to_config(&self, context: Option<&str>) -> Result<(Config, Option<&Path>), ApiTargetError> {
        let context = self.find_context(context)?;
        let incomplete = |why| ApiTargetError::Incomplete { place: self.place(), why };
        let mut clusters = self.files.iter().flat_map(|(_, config)| &config.clusters);
        let cluster = clusters.find(|named| named.name == context.cluster).and_then(|named| named.cluster.as_ref());
        let cluster = cluster.ok_or_else(|| incomplete(format!("it has no cluster {:?}", context.cluster)))?;
        let mut config = cluster_config(cluster).map_err(incomplete)?;
        let user = self.files.iter().find_map(|(path, config)| {
            let named = config.auth_infos.iter().find(|named| Some(&named.name) == context.user.as_ref())?;
            Some((path.as_path(), named.auth_info.clone().unwrap_or_default()))
        });
        let (user_file, auth_info) = user.unzip();
        config.auth_info = auth_info.unwrap_or_default();
        if let Some(exec) = config.auth_info.exec.as_mut().filter(|exec| exec.provide_cluster_info) {
            exec.cluster = Some(ExecAuthCluster::try_from(cluster).map_err(|error| incomplete(error.to_string()))?);
        }
        config.default_namespace = context.namespace.clone().unwrap_or(config.default_namespace);
        Ok((config, user_file))
    }

    fn place(&self) -> String {
        self.files.iter().map(|(path, _)| path.display().to_string()).collect::<Vec<_>>().join(", ")
    }
}

pub(super) fn default_path() -> Option<PathBuf> {
    std::env::home_dir().map(|home| home.join(".kube").join("config"))
}

/// Returns the configuration of a server without credentials: its address, its authority and its proxy.
pub(super) fn cluster_config(cluster: &Cluster) -> Result<Config, String> {
    let authority = ExecAuthCluster::try_from(cluster).map_err(|error| error.to_string())?.certificate_authority_data;
    let is_insecure = cluster.insecure_skip_tls_verify == Some(true);
    let server = cluster.server.as_deref().filter(|url| !url.is_empty()).ok_or("the cluster has no server")?;
    let scheme = match () {
        () if server.contains("://") => "",
        () if authority.is_some() || is_insecure => "https://",
        () => "http://",
    };
    let url: Uri = format!("{scheme}{server}").parse().map_err(|error| format!("invalid server: {error}"))?;
    let proxy = match cluster.proxy_url.as_deref().filter(|url| !url.is_empty()) {
        Some(proxy) => Some(parse_proxy(proxy).ok_or("invalid proxy-url; expected http, https or socks5://HOST:PORT")?),
        None => ProxyVariables::from_env().proxy_for(&url),
    };
    let read_certificates =
        |pem: Vec<u8>| CertificateDer::pem_slice_iter(&pem).map(|der| der.map(|der| der.to_vec())).collect();
    let certificates: Option<Result<Vec<_>, _>> = authority.map(read_certificates);
    let mut config = Config::new(url);
    config.root_cert = certificates.transpose().map_err(|error| format!("invalid certificate-authority: {error}"))?;
    config.accept_invalid_certs = is_insecure;
    config.disable_compression = cluster.disable_compression == Some(true);
    config.tls_server_name = cluster.tls_server_name.clone().filter(|name| !name.is_empty());
    config.proxy_url = proxy;
    Ok(config)
}
