//! The flags that `install` and `check --kube` share. Their doc comments are the text of `--help`.

use super::platform::Platform;
use clap::Args;
use tracer_program::daemon_args::Switch;

// Each flag overrides what is found in the cluster.
#[derive(Clone, Default, Debug, Args)]
pub struct InstallFlags {
    /// Set the platform [default: detected]
    #[arg(long, value_name = "PLATFORM", help_heading = "Installation")]
    pub platform: Option<Platform>,
    /// Set the namespace of mesh-tracer [default: that of an existing installation, or mesh-tracer]
    #[arg(short, long, alias = "tracer-namespace", value_name = "NAMESPACE", value_parser = parse_label, help_heading = "Installation")]
    pub namespace: Option<String>,
    /// Set the image, with its registry and tag [default: that of an existing installation, or this version's]
    #[arg(long, value_name = "IMAGE", value_parser = parse_image, help_heading = "Installation")]
    pub image: Option<String>,
    /// Pull the image with this Secret of mesh-tracer's namespace. May be repeated
    #[arg(long, value_name = "NAME", value_parser = parse_name, help_heading = "Installation")]
    pub image_pull_secret: Vec<String>,
    /// Let the daemon read the ConfigMaps of only this namespace [default: each namespace with an istiod]
    #[arg(long, value_name = "NAMESPACE", value_parser = parse_label, help_heading = "Installation")]
    pub istio_namespace: Option<String>,
    /// Limit the daemon to these Istio revisions, separated by commas [default: all, also later ones]
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_label, help_heading = "Installation")]
    pub revisions: Vec<String>,
    /// Label the namespace so that it stays out of an ambient mesh [default: detected]
    #[arg(long, value_name = "ON|OFF", num_args = 0..=1, default_missing_value = "on", help_heading = "Installation")]
    pub ambient: Option<Switch>,
    /// Write Kubernetes Events for repeated rejections
    #[arg(long, help_heading = "Installation")]
    pub events: bool,
    /// Set the priority class of the pods, or none with '' [default: system-node-critical]
    #[arg(long, value_name = "NAME", value_parser = parse_optional_name, help_heading = "Installation")]
    pub priority_class: Option<String>,
    /// Add a ResourceQuota for the priority class [default: on for GKE]
    #[arg(long, value_name = "ON|OFF", num_args = 0..=1, default_missing_value = "on", help_heading = "Installation")]
    pub priority_class_quota: Option<Switch>,
    /// Set the SELinux type of the container, or none with '' [default: spc_t for OpenShift and for nodes like RHEL]
    #[arg(long, value_name = "TYPE", value_parser = parse_selinux_type, help_heading = "Installation")]
    pub selinux_type: Option<String>,
    /// Let only pods of this namespace read the metrics [default: that of the operator's Prometheus, or monitoring]
    #[arg(long, value_name = "NAMESPACE", value_parser = parse_label, help_heading = "Installation")]
    pub prometheus_namespace: Option<String>,
    /// Add a PodMonitor and the alerts [default: on if the cluster has the Prometheus operator]
    #[arg(long, value_name = "ON|OFF", num_args = 0..=1, default_missing_value = "on", help_heading = "Installation")]
    pub prometheus_operator: Option<Switch>,
}

/// Returns whether the text is a DNS label, as the name of a namespace must be.
pub(super) fn is_dns_label(text: &str) -> bool {
    let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=63).contains(&text.len()) && text.chars().all(is_valid) && !text.starts_with('-') && !text.ends_with('-')
}

fn accept_if(is_valid: bool, text: &str, expected: &str) -> Result<String, String> {
    if is_valid { Ok(text.to_owned()) } else { Err(format!("expected {expected}")) }
}

fn parse_label(text: &str) -> Result<String, String> {
    accept_if(is_dns_label(text), text, "at most 63 lower-case letters, digits and hyphens")
}

fn parse_name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= 253 && text.split('.').all(is_dns_label);
    accept_if(is_valid, text, "lower-case letters, digits, hyphens and dots")
}

fn parse_optional_name(text: &str) -> Result<String, String> {
    if text.is_empty() { Ok(String::new()) } else { parse_name(text) }
}

fn parse_image(text: &str) -> Result<String, String> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic());
    accept_if(is_valid, text, "an image such as registry.example.com/mesh-tracer:0.2.0")
}

fn parse_selinux_type(text: &str) -> Result<String, String> {
    accept_if(text.chars().all(|c| c.is_ascii_alphanumeric() || "_.".contains(c)), text, "a type such as spc_t")
}
