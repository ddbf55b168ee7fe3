//! The settings of the OpenTelemetry export, from flags and from the `OTEL_*` variables.
//!
//! A platform may inject these variables into every pod, so no value of them stops the daemon. The rules are those of
//! <https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/>.

use hyper::Uri;
use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use std::fmt;
use std::time::Duration;
use tracer_istio::verdict::Class;
use tracer_program::http_client::{ClientIdentity, TlsFiles};
use tracer_program::otlp_args::{OtelVariable, OtelVariables, OtlpArgs};
use tracing::warn;

/// The default time limit for a collector's answer, from the OpenTelemetry specification.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// The path for logs, relative to the address of a collector.
const LOGS_PATH: &str = "v1/logs";
const ENDPOINT_FLAG: &str = "--otlp-endpoint";

#[derive(Clone, Debug)]
pub enum ExportConfig {
    Off,
    /// The variables name a collector, but no record can be sent with them.
    Invalid(OtlpConfigError),
    On(Box<OtlpConfig>),
}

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
    /// `Duration::MAX` means no limit.
    pub timeout: Duration,
    pub tls: TlsFiles,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OtlpConfigError {
    #[error(
        "{variable} is not the address of a collector; use an address such as http://collector:4318, and set credentials in OTEL_EXPORTER_OTLP_HEADERS"
    )]
    Endpoint { variable: &'static str },
    #[error("{variable} is invalid; expected {expected}")]
    Value { variable: String, expected: &'static str },
    #[error(
        "only one of OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY is set; set both or none"
    )]
    ClientIdentity,
}

impl ExportConfig {
    /// Fails only if a flag is wrong.
    pub fn new(args: OtlpArgs) -> Result<Self, OtlpConfigError> {
        match OtlpConfig::new(args) {
            Ok(config) => Ok(config.map_or(Self::Off, |config| Self::On(Box::new(config)))),
            Err(error @ OtlpConfigError::Endpoint { variable: ENDPOINT_FLAG }) => Err(error),
            Err(error) => Ok(Self::Invalid(error)),
        }
    }
}

impl OtlpConfig {
    /// Returns `None` if no collector is given, or if a variable turns the export off.
    pub fn new(args: OtlpArgs) -> Result<Option<Self>, OtlpConfigError> {
        let OtlpArgs { otlp_endpoint, otlp_full, otlp_summary, otlp_queue, variables } = args;
        let has_flag = otlp_endpoint.is_some();
        let Some(url) = find_endpoint(otlp_endpoint, &variables).transpose() else { return Ok(None) };
        let OtelVariables {
            disabled,
            logs_exporter,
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
        if first_valid(disabled.as_slice(), "true or false", |value| value.parse().ok()) == Some(true) {
            warn!("no records are exported, because OTEL_SDK_DISABLED is true");
            return Ok(None);
        }
        if !has_flag && first_valid(logs_exporter.as_slice(), "otlp or none", names_otlp_exporter) == Some(false) {
            warn!("no records are exported, because OTEL_LOGS_EXPORTER does not list otlp");
            return Ok(None);
        }
        let url = url?;
        let only_protocol =
            "http/protobuf, the only protocol of mesh-tracer (a collector usually serves it on port 4318)";
        first_valid(&protocol, only_protocol, |value| (value == "http/protobuf").then_some(()));
        let gzip = first_valid(&compression, "gzip or none", |value| match value {
            "gzip" => Some(true),
            "none" => Some(false),
            _ => None,
        });
        let timeout = first_valid(&timeout, "a number of milliseconds", |value| match value.parse().ok()? {
            0 => Some(Duration::MAX),
            milliseconds => Some(Duration::from_millis(milliseconds)),
        });
        let (gzip, timeout) = (gzip.unwrap_or(true), timeout.unwrap_or(DEFAULT_TIMEOUT));
        let identity = match (client_certificate, client_key) {
            (Some(certificate), Some(key)) => Some(ClientIdentity { certificate: certificate.into(), key: key.into() }),
            (None, None) => None,
            _ => return Err(OtlpConfigError::ClientIdentity),
        };
        let headers = headers.map(|headers| parse_headers(&headers)).transpose()?.unwrap_or_default();
        let resource = resource_attributes.map(|text| parse_pairs(&text, "OTEL_RESOURCE_ATTRIBUTES")).transpose();
        let resource = resource.inspect_err(|error| warn!("{error}; the variable is ignored"));
        let mut resource = resource.ok().flatten().unwrap_or_default();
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

/// Returns the first value that `parse` accepts in lower case. Warns about each variable before it.
fn first_valid<T>(variables: &[OtelVariable], expected: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
    variables.iter().find_map(|OtelVariable { name, value }| {
        let parsed = parse(&value.trim().to_ascii_lowercase());
        if parsed.is_none() {
            warn!("{name} is ignored; expected {expected}");
        }
        parsed
    })
}

/// Returns whether a list of exporters has `otlp`, or `None` if it has no exporter of the specification.
fn names_otlp_exporter(list: &str) -> Option<bool> {
    let has = |wanted: &str| list.split(',').any(|name| name.trim() == wanted);
    ["otlp", "none", "console", "logging", "otlp/stdout"].into_iter().any(has).then(|| has("otlp"))
}

/// Returns the URL for logs. It comes from the first of these that is set: `--otlp-endpoint`,
/// `OTEL_EXPORTER_OTLP_LOGS_ENDPOINT`, `OTEL_EXPORTER_OTLP_ENDPOINT`. The second is already the complete URL. The other
/// two are base URLs, to which `LOGS_PATH` is appended.
fn find_endpoint(flag: Option<String>, variables: &OtelVariables) -> Result<Option<Uri>, OtlpConfigError> {
    let OtelVariables { endpoint, logs_endpoint, .. } = variables;
    let below = |base: &str| format!("{}/{LOGS_PATH}", base.trim_end_matches('/'));
    let (url, variable) = match (flag, logs_endpoint, endpoint) {
        (Some(base), _, _) => (below(&base), ENDPOINT_FLAG),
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

    fn parse_args(args: &[&str], variables: &[(&str, &str)]) -> OtlpArgs {
        let matches = OtlpArgs::augment_args(clap::Command::new("run")).get_matches_from(["run"].iter().chain(args));
        let find =
            |name: &str| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
        OtlpArgs { variables: OtelVariables::read(find), ..OtlpArgs::from_arg_matches(&matches).unwrap() }
    }

    fn config(args: &[&str], variables: &[(&str, &str)]) -> Result<Option<OtlpConfig>, OtlpConfigError> {
        OtlpConfig::new(parse_args(args, variables))
    }

    fn url(args: &[&str], variables: &[(&str, &str)]) -> String {
        config(args, variables).unwrap().map_or_default(|config| config.collector.url.to_string())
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

    const ENDPOINT: (&str, &str) = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://c");

    #[test]
    fn an_unusable_variable_stops_only_the_export_and_is_named_without_its_value() {
        for (variable, value) in [
            ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "secret:4317"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "secret"),
            ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "/key"),
        ] {
            let export = ExportConfig::new(parse_args(&[], &[ENDPOINT, (variable, value)])).unwrap();
            let ExportConfig::Invalid(error) = export else { panic!("{variable}: {export:?}") };
            assert!(error.to_string().contains(variable) && !error.to_string().contains(value), "{error}");
        }
        assert!(config(&[], &[("OTEL_EXPORTER_OTLP_HEADERS", "secret")]).unwrap().is_none());
        assert!(ExportConfig::new(parse_args(&["--otlp-endpoint", "c:4317"], &[])).is_err());
    }

    #[test]
    fn an_unknown_value_counts_as_unset() {
        for variable in [
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "brotli"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "soon"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "-1"),
            ("OTEL_RESOURCE_ATTRIBUTES", "a=b,c"),
            ("OTEL_SDK_DISABLED", "1"),
            ("OTEL_LOGS_EXPORTER", "carrier-pigeon"),
        ] {
            let OtlpConfig { collector, resource, .. } = config(&[], &[ENDPOINT, variable]).unwrap().unwrap();
            assert_eq!((collector.gzip, collector.timeout, resource), (true, DEFAULT_TIMEOUT, vec![]), "{variable:?}");
        }
        let variables = [
            ENDPOINT,
            ("OTEL_EXPORTER_OTLP_LOGS_COMPRESSION", "brotli"),
            ("OTEL_EXPORTER_OTLP_COMPRESSION", "NONE"),
            ("OTEL_EXPORTER_OTLP_TIMEOUT", "0"),
        ];
        let collector = config(&[], &variables).unwrap().unwrap().collector;
        assert_eq!((collector.gzip, collector.timeout), (false, Duration::MAX));
    }

    #[test]
    fn variables_turn_the_export_off() {
        let flag = ["--otlp-endpoint", "http://flag"];
        let disabled = ("OTEL_SDK_DISABLED", "TRUE");
        assert_eq!(url(&flag, &[disabled]), "");
        assert_eq!(url(&[], &[("OTEL_EXPORTER_OTLP_ENDPOINT", "c:4317"), disabled]), "");
        assert_eq!(url(&[], &[ENDPOINT, ("OTEL_SDK_DISABLED", "false")]), "http://c/v1/logs");
        assert_eq!(url(&[], &[ENDPOINT, ("OTEL_LOGS_EXPORTER", "none")]), "");
        assert_eq!(url(&[], &[ENDPOINT, ("OTEL_LOGS_EXPORTER", "console, OTLP")]), "http://c/v1/logs");
        assert_eq!(url(&flag, &[("OTEL_LOGS_EXPORTER", "none")]), "http://flag/v1/logs");
    }
}
