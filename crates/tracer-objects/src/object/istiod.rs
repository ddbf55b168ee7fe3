//! The Deployment of istiod.

use super::istio::Present;
use super::kubernetes::{Argument, Metadata, api_structs};
use crate::fields::is_marked_variable;
use serde::{Deserialize, Serialize};
use tracer_istio::mesh::facts::ControlPlane;

api_structs! {
    Deployment {
        metadata: Metadata,
        spec: DeploymentSpec,
    }
    DeploymentSpec {
        template: PodTemplate,
    }
    PodTemplate {
        spec: IstiodPodSpec,
    }
    IstiodPodSpec {
        containers: Vec<IstiodContainer>,
    }
}

impl Deployment {
    pub(crate) fn istiod_container(&self) -> Option<&IstiodContainer> {
        self.spec.template.spec.containers.iter().find(|container| container.name == IstiodContainer::NAME)
    }
}

/// The container of istiod, with its image and the settings that change the configuration of proxies. Every other
/// container of the pod is decoded to an empty struct.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "FullIstiodContainer")]
pub struct IstiodContainer {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Only the subcommand `discovery`, and the flag `--domain` in the form `--domain=VALUE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<EnvironmentVariable>,
}

api_structs! {
    /// A container as the API server sends it.
    FullIstiodContainer {
        name: String,
        image: Option<String>,
        command: Vec<Argument>,
        args: Vec<Argument>,
        env: Vec<EnvironmentVariable>,
    }
    EnvironmentVariable {
        name: String,
        value: String,
        value_from: Option<Present>,
    }
}

impl IstiodContainer {
    pub const NAME: &str = "discovery";
    pub const BALANCES_HEADLESS: &str = "PILOT_ENABLE_EDS_FOR_HEADLESS_SERVICES";
    pub const READS_GATEWAY_API: &str = "PILOT_ENABLE_GATEWAY_API";
    pub const SELECTS_WORKLOAD_ENTRIES: &str = "PILOT_ENABLE_K8S_SELECT_WORKLOAD_ENTRIES";
    pub const ALLOWS_SEVERAL_PROVIDERS: &str = "PILOT_ENABLE_MULTIPLE_CUSTOM_AUTHZ_PROVIDERS";
    pub const SENDS_UNREADY_BY_DEFAULT: &str = "PILOT_AUTO_SEND_UNHEALTHY_ENDPOINTS";
    pub const ALWAYS_SENDS_UNREADY: &str = "PILOT_SEND_UNHEALTHY_ENDPOINTS";
    pub const SHARES_HEADLESS_LISTENERS: &str = "PILOT_ENABLE_HEADLESS_FILTER_CHAIN_LISTENER";
    pub const ACCEPTS_HTTP10: &str = "PILOT_HTTP10";
    pub const NATIVE_SIDECARS: &str = "ENABLE_NATIVE_SIDECARS";
    pub const SCOPES_GATEWAYS: &str = "PILOT_SCOPE_GATEWAY_TO_NAMESPACE";
    pub const REVISION: &str = "REVISION";
    pub const SHARED_MESH_CONFIG: &str = "SHARED_MESH_CONFIG";
    pub const CLUSTER_ID: &str = "CLUSTER_ID";
    pub const EXTERNAL_ISTIOD: &str = "EXTERNAL_ISTIOD";
    const DOMAIN_FLAG: &str = "--domain=";
    const KEPT: [&str; 14] = [
        Self::SCOPES_GATEWAYS,
        Self::NATIVE_SIDECARS,
        Self::ACCEPTS_HTTP10,
        Self::CLUSTER_ID,
        Self::EXTERNAL_ISTIOD,
        Self::REVISION,
        Self::SHARED_MESH_CONFIG,
        Self::BALANCES_HEADLESS,
        Self::READS_GATEWAY_API,
        Self::SELECTS_WORKLOAD_ENTRIES,
        Self::ALLOWS_SEVERAL_PROVIDERS,
        Self::SENDS_UNREADY_BY_DEFAULT,
        Self::ALWAYS_SENDS_UNREADY,
        Self::SHARES_HEADLESS_LISTENERS,
    ];

    /// Returns the definition of a variable. If there are several, the last one counts.
    pub(crate) fn definition(&self, name: &str) -> Option<&EnvironmentVariable> {
        self.env.iter().rfind(|variable| variable.name == name)
    }

    pub(crate) fn variable(&self, name: &str) -> Option<&str> {
        self.definition(name).map(|variable| &*variable.value)
    }

    pub(crate) fn domain(&self) -> Option<&str> {
        self.args.iter().find_map(|argument| argument.strip_prefix(Self::DOMAIN_FLAG))
    }
}

impl From<FullIstiodContainer> for IstiodContainer {
    fn from(container: FullIstiodContainer) -> Self {
        let FullIstiodContainer { name, image, command, args, mut env } = container;
        if name != Self::NAME {
            return Self::default();
        }
        env.retain(|variable| {
            Self::KEPT.contains(&&*variable.name)
                || is_marked_variable(&variable.name)
                || ControlPlane::release_variables().any(|name| name == variable.name)
        });
        let words: Vec<&str> = command.iter().chain(&args).map(Argument::as_str).collect();
        // If a flag is repeated, its last value counts.
        let domain = words.iter().enumerate().rev().find_map(|(at, word)| match *word {
            "--domain" => words.get(at + 1).copied(),
            word => word.strip_prefix(Self::DOMAIN_FLAG),
        });
        let domain = domain.map(|domain| format!("{}{}", Self::DOMAIN_FLAG, tracer_text::pattern(domain)));
        let subcommand = words.contains(&Self::NAME).then(|| Self::NAME.to_owned());
        Self { name, image, args: subcommand.into_iter().chain(domain).collect(), env }
    }
}
