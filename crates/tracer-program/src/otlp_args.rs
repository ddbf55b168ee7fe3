//! The flags and environment variables that configure the export of records to an OpenTelemetry collector.
//! `OtlpConfig::new` combines their values.

use crate::values::{SizeArg, parse_duration};
use clap::Args;
use clap::builder::PossibleValuesParser;
use std::time::Duration;
use tracer_istio::verdict::Class;

#[derive(Clone, Debug, Args)]
pub struct OtlpArgs {
    /// Export records as OTLP logs to the OpenTelemetry collector at this address, such as http://collector:4318. All
    /// other settings are in variables such as OTEL_EXPORTER_OTLP_HEADERS (see docs/export.md) [default: the value of
    /// OTEL_EXPORTER_OTLP_ENDPOINT, or no export]
    #[arg(long, value_name = "URL")]
    pub otlp_endpoint: Option<String>,
    /// Export the flows of these classes one by one, not in summaries. Separate the classes by commas; `all` stands for
    /// every class
    #[arg(long, value_name = "CLASS", value_delimiter = ',', default_value = "rejected,undetermined", value_parser = class_parser())]
    pub otlp_full: Vec<String>,
    /// Export all other flows in summaries, at this interval (see docs/export.md)
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = parse_duration)]
    pub otlp_summary: Duration,
    /// Keep at most this much compressed data in memory while the collector is unavailable
    #[arg(long, value_name = "SIZE", default_value = "32MiB")]
    pub otlp_queue: SizeArg,
    /// The variables that all OpenTelemetry programs read.
    #[arg(skip)]
    pub variables: OtelVariables,
}

/// The value of an environment variable, with the variable's name for error messages.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct OtelVariable {
    pub name: String,
    pub value: String,
}

/// Values of `OTEL_*` variables. An empty variable counts as unset. A list has the variables of one setting, in the
/// order of their priority.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct OtelVariables {
    pub disabled: Option<OtelVariable>,
    pub logs_exporter: Option<OtelVariable>,
    pub endpoint: Option<String>,
    pub logs_endpoint: Option<String>,
    pub protocol: Vec<OtelVariable>,
    pub headers: Option<OtelVariable>,
    pub compression: Vec<OtelVariable>,
    pub timeout: Vec<OtelVariable>,
    pub certificate: Option<String>,
    pub client_certificate: Option<String>,
    pub client_key: Option<String>,
    pub resource_attributes: Option<String>,
    pub service_name: Option<String>,
}

impl OtelVariables {
    /// Reads the variables. The function `find` looks up one variable by its name. A variable for logs, such as
    /// `OTEL_EXPORTER_OTLP_LOGS_HEADERS`, has priority over the general one, `OTEL_EXPORTER_OTLP_HEADERS`.
    pub fn read(find: impl Fn(&str) -> Option<String>) -> Self {
        let find = |name: &str| find(name).filter(|value| !value.is_empty());
        let variable = |name: String| find(&name).map(|value| OtelVariable { name, value });
        let settings = |name: &str| -> Vec<OtelVariable> {
            let names = [format!("OTEL_EXPORTER_OTLP_LOGS_{name}"), format!("OTEL_EXPORTER_OTLP_{name}")];
            names.into_iter().filter_map(variable).collect()
        };
        let setting = |name: &str| settings(name).into_iter().next();
        let setting_value = |name: &str| setting(name).map(|variable| variable.value);
        Self {
            disabled: variable("OTEL_SDK_DISABLED".to_owned()),
            logs_exporter: variable("OTEL_LOGS_EXPORTER".to_owned()),
            endpoint: find("OTEL_EXPORTER_OTLP_ENDPOINT"),
            logs_endpoint: find("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT"),
            protocol: settings("PROTOCOL"),
            headers: setting("HEADERS"),
            compression: settings("COMPRESSION"),
            timeout: settings("TIMEOUT"),
            certificate: setting_value("CERTIFICATE"),
            client_certificate: setting_value("CLIENT_CERTIFICATE"),
            client_key: setting_value("CLIENT_KEY"),
            resource_attributes: find("OTEL_RESOURCE_ATTRIBUTES"),
            service_name: find("OTEL_SERVICE_NAME"),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "most of these variables have no flag, so clap cannot read them")]
    pub fn from_env() -> Self {
        Self::read(|name| std::env::var(name).ok())
    }
}

fn class_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(Class::ALL.iter().map(|class| class.code()).chain(["all"]))
}
