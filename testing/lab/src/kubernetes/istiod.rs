//! A real istiod as a plain process on loopback, and Envoys that only fetch their endpoints from it.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::{ADMIN_TOKEN, ApiServer, READY_TIMEOUT, ServerProcess, TempFolder, command_with_death_signal, free_port};
use crate::programs::locate_envoy;

/// A running istiod. Dropping this value kills it.
pub struct Istiod {
    _process: ServerProcess,
    xds_port: u16,
}

/// An Envoy without listeners. It connects to nothing but istiod.
pub struct XdsClient {
    _process: ServerProcess,
    _folder: TempFolder,
    admin_port: u16,
}

impl Istiod {
    /// Starts `program` for the first cluster, with a remote secret for the second. Each comes with its ID.
    pub async fn start(program: &Path, [(id, own), (remote_id, remote)]: [(&str, &ApiServer); 2]) -> Result<Self> {
        let cluster =
            json!({"server": remote.url(), "certificate-authority-data": STANDARD.encode(fs::read(remote.ca())?)});
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "remote",
            "clusters": [{"name": "remote", "cluster": cluster}],
            "users": [{"name": "remote", "user": {"token": ADMIN_TOKEN}}],
            "contexts": [{"name": "remote", "context": {"cluster": "remote", "user": "remote"}}],
        });
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "stringData": {remote_id: config.to_string()},
            "metadata": {"name": "remote", "namespace": "istio-system", "labels": {"istio/multiCluster": "true"}},
        });
        own.admin().apply(&secret).await?;
        let (http_port, xds_port) = (free_port()?, free_port()?);
        let mut command = command_with_death_signal(program);
        command.current_dir(own.folder()).env_clear().envs([("CLUSTER_ID", id), ("POD_NAMESPACE", "istio-system")]);
        command.args(["discovery", "--kubeconfig=admin.conf", "--ctrlz_port=0", "--log_target=stderr"]);
        command.args(["--httpsAddr=", "--secureGRPCAddr=", "--monitoringAddr="]);
        command.args([format!("--httpAddr=127.0.0.1:{http_port}"), format!("--grpcAddr=127.0.0.1:{xds_port}")]);
        let mut process = ServerProcess::start(command, own.folder(), "istiod")?;
        process.wait_until(async || get(http_port, "/ready").is_ok()).await?;
        Ok(Self { _process: process, xds_port })
    }

    /// Connects as this xDS `node`, and waits for the endpoints of these Envoy clusters.
    pub async fn connect(&self, node: &Value, clusters: &[String]) -> Result<XdsClient> {
        let (folder, admin_port) = (TempFolder::create()?, free_port()?);
        let address = |port| json!({"address": {"socket_address": {"address": "127.0.0.1", "port_value": port}}});
        let istiod = json!({
            "name": "istiod", "http2_protocol_options": {},
            "load_assignment": {"cluster_name": "istiod", "endpoints": [{"lb_endpoints": [{"endpoint": address(self.xds_port)}]}]},
        });
        let source = json!({"eds_config": {"ads": {}, "initial_fetch_timeout": "0s"}});
        let clusters = clusters.iter().map(|name| json!({"name": name, "type": "EDS", "eds_cluster_config": source}));
        let bootstrap = json!({
            "node": node, "admin": address(admin_port),
            "dynamic_resources": {"ads_config": {"api_type": "GRPC", "grpc_services": [{"envoy_grpc": {"cluster_name": "istiod"}}]}},
            "static_resources": {"clusters": clusters.chain([istiod]).collect::<Vec<_>>()},
        });
        let mut command = command_with_death_signal(&locate_envoy(None)?);
        command.args(["--disable-hot-restart", "--concurrency", "1", "--config-yaml", &bootstrap.to_string()]);
        let mut process = ServerProcess::start(command, folder.path(), "envoy")?;
        process.wait_until(async || get(admin_port, "/ready").is_ok()).await?;
        Ok(XdsClient { _process: process, _folder: folder, admin_port })
    }
}

impl XdsClient {
    /// Returns the endpoints of an Envoy cluster as `IP:PORT`, in ascending order.
    pub fn read_endpoints(&self, cluster: &str) -> Result<Vec<String>> {
        let (text, prefix) = (get(self.admin_port, "/clusters")?, format!("{cluster}::"));
        let lines = text.lines().filter_map(|line| line.strip_prefix(&prefix)?.strip_suffix("::health_flags::healthy"));
        let mut endpoints: Vec<_> = lines.map(str::to_owned).collect();
        endpoints.sort();
        Ok(endpoints)
    }
}

/// Returns the body of a successful answer from a port on loopback.
fn get(port: u16, path: &str) -> Result<String> {
    let (mut stream, mut answer) = (TcpStream::connect((Ipv4Addr::LOCALHOST, port))?, String::new());
    stream.set_read_timeout(Some(READY_TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nConnection: close\r\nHost: localhost\r\n\r\n")?;
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").context("an answer without a head")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "GET {path}: {head}");
    // The texts have no CR, so the sizes and the chunks alternate.
    Ok(if head.contains("chunked") { body.split("\r\n").skip(1).step_by(2).collect() } else { body.to_owned() })
}
