//! The settings of the daemon. `tracer-cli` reads them from the command line and the config file. This module
//! validates them before the daemon opens any file or socket.

use hyper::Uri;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use ipnet::IpNet;
use percent_encoding::percent_decode_str;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracer_engine::EngineConfig;
use tracer_istio::net::Name;
use tracer_istio::verdict::Class;
use tracer_kube::watch::{ApiTarget, ApiTiming, ClusterWatch, PodScope};
use tracer_objects::IstioInstallation;
use tracer_probes::ProbeConfig;
use tracer_program::daemon_args::{RunArgs, Switch, TracedConnections, WatchedPods};
use tracer_program::http_client::{ClientIdentity, TlsFiles};
use tracer_program::otlp_args::{OtelVariable, OtelVariables, OtlpArgs};
use tracer_program::source::{FactsSource, SourceError};
use tracer_system::process;

#[derive(Clone, Debug)]
pub struct DaemonConfig {
    pub node: Name,
    pub facts: FactsConfig,
    pub istio: IstioInstallation,
    pub probes: ProbeConfig,
    /// The node's `/proc/net/stat/nf_conntrack`.
    pub conntrack_stats: PathBuf,
    pub engine: EngineConfig,
    pub scope: ScopeConfig,
    pub journal: Option<JournalConfig>,
    /// The file of the inventory, which has the connections that `impact` evaluates. Without a file, the inventory is
    /// lost when the daemon stops.
    pub inventory: Option<PathBuf>,
    pub tape: Option<PathBuf>,
    pub listen: SocketAddr,
    pub socket: PathBuf,
    /// Whether to write Kubernetes Events. They go to the API server that the facts come from.
    pub events: bool,
    /// The settings of the OpenTelemetry export. `None` if no collector is configured.
    pub otlp: Option<OtlpConfig>,
}

/// The source of the daemon's facts. For a cluster, it includes the settings for watching the API server.
#[derive(Clone, Debug)]
pub enum FactsConfig {
    Files(Vec<PathBuf>),
    Cluster { target: ApiTarget, watch: Box<ClusterWatch> },
}

/// The destination of a journal.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JournalTarget {
    /// Written as `-` on the command line.
    Stdout,
    File(PathBuf),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalConfig {
    pub target: JournalTarget,
    pub size: u64,
}

/// The connections that are traced.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScopeConfig {
    All,
    /// Connections with an endpoint in these ranges. An empty list means all pods of this node: the podCIDRs of its
    /// Node object, and the addresses of its pods.
    Pods(Vec<IpNet>),
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConfigError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error("--pods=node requires --kube")]
    NodePodsWithoutKube,
    #[error("--events requires --kube")]
    EventsWithoutKube,
    #[error("--pod-cidr cannot be used with --scope all, which traces every address")]
    CidrWithScopeAll,
    #[error("--verdict-deadline {verdict:?} must not be longer than --stall-deadline {stall:?}")]
    Deadlines { verdict: Duration, stall: Duration },
    #[error("--node-name is empty; omit it to use the host's name")]
    EmptyNodeName,
    #[error(transparent)]
    Otlp(#[from] OtlpConfigError),
}

impl TryFrom<RunArgs> for DaemonConfig {
    type Error = ConfigError;

    fn try_from(args: RunArgs) -> Result<Self, ConfigError> {
        let RunArgs {
            facts,
            kube,
            pods,
            journal,
            journal_size,
            inventory,
            tape,
            listen,
            socket,
            node_name,
            pod_cidr,
            scope,
            cgroup,
            conntrack_stats,
            first_bytes,
            events,
            idle_probes,
            verdict_deadline,
            stall_deadline,
            istio_namespace,
            revisions,
            otlp,
            config: _,
        } = args;
        if verdict_deadline > stall_deadline {
            return Err(ConfigError::Deadlines { verdict: verdict_deadline, stall: stall_deadline });
        }
        let scope = match scope {
            TracedConnections::All if !pod_cidr.is_empty() => return Err(ConfigError::CidrWithScopeAll),
            TracedConnections::All => ScopeConfig::All,
            TracedConnections::Pods => ScopeConfig::Pods(pod_cidr),
        };
        let first_bytes = first_bytes == Switch::On;
        let events = events == Switch::On;
        let node = match node_name {
            Some(name) if name.trim().is_empty() => return Err(ConfigError::EmptyNodeName),
            Some(name) => name,
            None => process::host_name(),
        };
        let istio = IstioInstallation { namespace: istio_namespace, revisions };
        let facts = match FactsSource::new(facts, kube)? {
            FactsSource::Files(_) if pods == WatchedPods::Node => return Err(ConfigError::NodePodsWithoutKube),
            FactsSource::Files(_) if events => return Err(ConfigError::EventsWithoutKube),
            FactsSource::Files(paths) => FactsConfig::Files(paths),
            FactsSource::Cluster(target) => {
                let pods = match pods {
                    WatchedPods::All => PodScope::All,
                    WatchedPods::OnDemand => PodScope::OnDemand(node.clone()),
                    WatchedPods::Node => PodScope::Node(node.clone()),
                };
                // With facts on demand, most data from the API server arrives in list responses, so compression pays
                // off. The API server compresses ordinary lists but not streaming lists, so turn streaming off in this
                // mode.
                let streaming = !matches!(pods, PodScope::OnDemand(_));
                let watch = ClusterWatch { istio: istio.clone(), pods, timing: ApiTiming::default(), streaming };
                FactsConfig::Cluster { target, watch: Box::new(watch) }
            }
        };
        Ok(Self {
            node: node.into(),
            facts,
            istio,
            probes: ProbeConfig { first_bytes, cgroup2: cgroup, idle: idle_probes, ..ProbeConfig::default() },
            conntrack_stats,
            engine: EngineConfig {
                verdict_deadline,
                stall_deadline,
                first_bytes,
                pods_of_all_nodes: pods != WatchedPods::Node,
                ..EngineConfig::default()
            },
            scope,
            journal: journal.map(|path| JournalConfig { target: journal_target(&path), size: journal_size.0 }),
            inventory,
            tape,
            listen,
            socket,
            events,
            otlp: OtlpConfig::new(otlp)?,
        })
    }
}

impl FactsConfig {
    /// Returns whether facts about other nodes are read only when a connection needs them.
    pub fn is_on_demand(&self) -> bool {
        matches!(self, Self::Cluster { watch, .. } if matches!(watch.pods, PodScope::OnDemand(_)))
    }
}

fn journal_target(path: &Path) -> JournalTarget {
    if path.as_os_str() == "-" { JournalTarget::Stdout } else { JournalTarget::File(path.to_owned()) }
}

/// The default time limit for a collector's answer, from the OpenTelemetry specification.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The path for logs, relative to the address of a collector.
const LOGS_PATH: &str = "v1/logs";

/// The settings of the OpenTelemetry export. They come from flags, and from the environment variables that all
/// OpenTelemetry programs read (<https://opentelemetry.io/docs/specs/otel/protocol/exporter/>).
#[derive(Clone, Debug)]
pub struct OtlpConfig {
    pub collector: Collector,
    /// Attributes of every record, as key and value.
    pub resource: Vec<(String, String)>,
    /// The verdict classes, such as `rejected`, whose flows are exported one by one.
    pub full: Vec<Class>,
    /// The time that one summary covers. A summary is one record for all flows of a distinct connection in this time.
    /// Flows that are exported one by one are not in a summary.
    pub summary_interval: Duration,
    /// The size limit of the queue for the collector, in bytes after compression.
    pub queue_size: usize,
}

/// The receiver of the records.
#[derive(Clone)]
pub struct Collector {
    pub url: Uri,
    /// The headers of each request. They may contain credentials.
    pub headers: HeaderMap,
    pub gzip: bool,
    pub timeout: Duration,
    pub tls: TlsFiles,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum OtlpConfigError {
    #[error(
        "{variable} is not the address of a collector; use an address such as http://collector:4318, and set credentials in OTEL_EXPORTER_OTLP_HEADERS"
    )]
    Endpoint { variable: &'static str },
    #[error(
        "{variable} is not http/protobuf, the only protocol of mesh-tracer; set \
         OTEL_EXPORTER_OTLP_LOGS_PROTOCOL=http/protobuf, and use the collector's HTTP port, usually 4318"
    )]
    Protocol { variable: String },
    #[error("{variable} is invalid; expected {expected}")]
    Value { variable: String, expected: &'static str },
    #[error(
        "only one of OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY is set; set both or none"
    )]
    ClientIdentity,
}

impl OtlpConfig {
    /// Returns `None` if no collector is given.
    pub fn new(args: OtlpArgs) -> Result<Option<Self>, OtlpConfigError> {
        let OtlpArgs { otlp_endpoint, otlp_full, otlp_summary, otlp_queue, variables } = args;
        let Some(url) = find_endpoint(otlp_endpoint, &variables)? else { return Ok(None) };
        let OtelVariables {
            endpoint: _,
            logs_endpoint: _,
            protocol,
            headers,
            compression,
            timeout,
            certificate,
            client_certificate,
            client_key,
            resource_attributes,
            service_name,
        } = variables;
        if let Some(protocol) = protocol.filter(|protocol| protocol.value != "http/protobuf") {
            return Err(OtlpConfigError::Protocol { variable: protocol.name });
        }
        let gzip = match &compression {
            None => true,
            Some(compression) => match compression.value.as_str() {
                "gzip" => true,
                "none" => false,
                _ => return Err(invalid(&compression.name, "gzip or none")),
            },
        };
        let timeout = match &timeout {
            None => DEFAULT_TIMEOUT,
            Some(timeout) => match timeout.value.parse() {
                Ok(milliseconds @ 1..) => Duration::from_millis(milliseconds),
                _ => return Err(invalid(&timeout.name, "a number of milliseconds")),
            },
        };
        let identity = match (client_certificate, client_key) {
            (Some(certificate), Some(key)) => Some(ClientIdentity { certificate: certificate.into(), key: key.into() }),
            (None, None) => None,
            _ => return Err(OtlpConfigError::ClientIdentity),
        };
        let headers = headers.map(|headers| parse_headers(&headers)).transpose()?.unwrap_or_default();
        let resource = resource_attributes.map(|text| parse_pairs(&text, "OTEL_RESOURCE_ATTRIBUTES")).transpose()?;
        let mut resource = resource.unwrap_or_default();
        if let Some(name) = service_name {
            resource.retain(|(key, _)| key != "service.name");
            resource.push(("service.name".to_owned(), name));
        }
        let tls = TlsFiles { authority: certificate.map(Into::into), identity };
        let is_full = |class: &Class| otlp_full.iter().any(|code| code == "all" || code == class.code());
        Ok(Some(Self {
            collector: Collector { url, headers, gzip, timeout, tls },
            resource,
            full: Class::ALL.iter().copied().filter(is_full).collect(),
            summary_interval: otlp_summary,
            queue_size: otlp_queue.0.try_into().unwrap_or(usize::MAX),
        }))
    }
}

/// Returns the URL for logs. It comes from the first of these that is set: `--otlp-endpoint`,
/// `OTEL_EXPORTER_OTLP_LOGS_ENDPOINT`, `OTEL_EXPORTER_OTLP_ENDPOINT`. The second is already the complete URL. The other
/// two are base URLs, to which `LOGS_PATH` is appended.
fn find_endpoint(flag: Option<String>, variables: &OtelVariables) -> Result<Option<Uri>, OtlpConfigError> {
    let OtelVariables { endpoint, logs_endpoint, .. } = variables;
    let below = |base: &str| format!("{}/{LOGS_PATH}", base.trim_end_matches('/'));
    let (url, variable) = match (flag, logs_endpoint, endpoint) {
        (Some(base), _, _) => (below(&base), "--otlp-endpoint"),
        (None, Some(url), _) => (url.clone(), "OTEL_EXPORTER_OTLP_LOGS_ENDPOINT"),
        (None, None, Some(base)) => (below(base), "OTEL_EXPORTER_OTLP_ENDPOINT"),
        (None, None, None) => return Ok(None),
    };
    // Reject credentials in the URL, because `mesh-tracer status` shows the URL.
    let is_http = |url: &Uri| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.authority().is_some_and(|authority| !authority.as_str().contains('@'))
    };
    url.parse().ok().filter(is_http).map(Some).ok_or(OtlpConfigError::Endpoint { variable })
}

fn parse_headers(variable: &OtelVariable) -> Result<HeaderMap, OtlpConfigError> {
    let mut headers = HeaderMap::new();
    for (name, value) in parse_pairs(&variable.value, &variable.name)? {
        let (Ok(name), Ok(mut value)) = (name.parse::<HeaderName>(), HeaderValue::try_from(value)) else {
            return Err(invalid(&variable.name, "names and values of HTTP headers"));
        };
        value.set_sensitive(true);
        headers.insert(name, value);
    }
    Ok(headers)
}

/// Parses `key=value,key=value`. Special characters in values are percent-encoded.
fn parse_pairs(text: &str, variable: &str) -> Result<Vec<(String, String)>, OtlpConfigError> {
    let parse_pair = |pair: &str| {
        let (key, value) = pair.split_once('=').filter(|(key, _)| !key.trim().is_empty())?;
        let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
        Some((key.trim().to_owned(), value.into_owned()))
    };
    let pairs = text.split(',').filter(|pair| !pair.trim().is_empty()).map(parse_pair);
    pairs.collect::<Option<_>>().ok_or_else(|| invalid(variable, "key=value pairs, separated by commas"))
}

fn invalid(variable: &str, expected: &'static str) -> OtlpConfigError {
    OtlpConfigError::Value { variable: variable.to_owned(), expected }
}

impl fmt::Debug for Collector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { url, headers: _, gzip, timeout, tls } = self;
        let mut collector = f.debug_struct("Collector");
        collector.field("url", url).field("gzip", gzip).field("timeout", timeout).field("tls", tls);
        collector.finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Args, FromArgMatches};

    fn config(args: &[&str], variables: &[(&str, &str)]) -> Result<Option<OtlpConfig>, OtlpConfigError> {
        let matches = RunArgs::augment_args(clap::Command::new("run")).get_matches_from(["run"].iter().chain(args));
        let run = RunArgs::from_arg_matches(&matches).unwrap();
        let find =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        OtlpConfig::new(OtlpArgs { variables: OtelVariables::read(find), ..run.otlp })
    }

    fn url(args: &[&str], variables: &[(&str, &str)]) -> String {
        config(args, variables).unwrap().map(|config| config.collector.url.to_string()).unwrap_or_default()
    }

    #[test]
    fn finds_the_collector_as_other_opentelemetry_programs_do() {
        let base = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://base:4318/");
        let logs = ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "https://logs/ingest");
        assert_eq!(url(&[], &[]), "");
        assert_eq!(url(&[], &[("OTEL_EXPORTER_OTLP_ENDPOINT", "")]), "", "an empty variable counts as unset");
        assert_eq!(url(&[], &[base]), "http://base:4318/v1/logs");
        assert_eq!(url(&[], &[base, logs]), "https://logs/ingest");
        assert_eq!(url(&["--otlp-endpoint", "http://flag:4318"], &[base, logs]), "http://flag:4318/v1/logs");
        let wrong = config(&[], &[("OTEL_EXPORTER_OTLP_ENDPOINT", "collector:4317")]);
        assert_eq!(wrong.unwrap_err(), OtlpConfigError::Endpoint { variable: "OTEL_EXPORTER_OTLP_ENDPOINT" });
    }

    #[test]
    fn prefers_the_variables_for_logs_and_decodes_values() {
        let OtlpConfig { collector, resource, full, summary_interval, queue_size } = config(
            &["--otlp-endpoint", "http://c", "--otlp-full", "rejected", "--otlp-summary", "5m", "--otlp-queue", "1MiB"],
            &[
                ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic%20abc%3D,x-scope=shop"),
                ("OTEL_EXPORTER_OTLP_TIMEOUT", "3000"),
                ("OTEL_EXPORTER_OTLP_LOGS_TIMEOUT", "500"),
                ("OTEL_EXPORTER_OTLP_COMPRESSION", "none"),
                ("OTEL_RESOURCE_ATTRIBUTES", "k8s.cluster.name=a%2Cb, service.name=x"),
                ("OTEL_SERVICE_NAME", "tracer"),
            ],
        )
        .unwrap()
        .unwrap();
        assert_eq!(collector.headers["authorization"], "Basic abc=");
        assert_eq!(collector.headers["x-scope"], "shop");
        assert_eq!((collector.timeout, collector.gzip), (Duration::from_millis(500), false));
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(resource, [pair("k8s.cluster.name", "a,b"), pair("service.name", "tracer")]);
        assert_eq!((full, summary_interval), (vec![Class::Rejected], Duration::from_mins(5)));
        assert_eq!(queue_size, 1 << 20);
    }

    #[test]
    fn errors_name_the_invalid_variable_but_not_its_value() {
        let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c");
        for (variable, value) in [
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "secret"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "brotli"),
            ("OTEL_EXPORTER_OTLP_LOGS_COMPRESSION", "brotli"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "soon"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "/key"),
            ("OTEL_RESOURCE_ATTRIBUTES", "secret"),
        ] {
            let error = config(&[], &[endpoint, (variable, value)]).unwrap_err().to_string();
            assert!(error.contains(variable) && !error.contains(value), "{error}");
            assert!(config(&[], &[(variable, value)]).unwrap().is_none(), "without a collector, {variable} is ignored");
        }
    }
}
