//! Istio's sidecar injector: its webhooks, and the settings in its ConfigMap.

use super::LabelSelector;
use crate::net::Name;
use std::collections::BTreeMap;

/// The name of the injector's ConfigMap and MutatingWebhookConfiguration, without the revision.
pub const INJECTOR_NAME: &str = "istio-sidecar-injector";

/// The MutatingWebhookConfiguration of a revision, or of a tag, which is another name for a revision.
#[derive(Clone, PartialEq, Debug)]
pub struct InjectionWebhook {
    pub name: Name,
    pub tag: Option<Name>,
    pub revision: Name,
    /// Empty if they are unknown, as in the tapes of older versions, or if istioctl has deactivated all of them.
    pub selectors: Vec<WebhookSelectors>,
}

/// The pods that one webhook gets.
#[derive(Clone, PartialEq, Debug)]
pub struct WebhookSelectors {
    pub namespace: LabelSelector,
    pub pod: LabelSelector,
    /// Whether `matchConditions` may exclude some of these pods.
    pub has_conditions: bool,
}

/// The settings in the ConfigMap `istio-sidecar-injector`. The default is that of Istio's chart.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct InjectorSettings {
    pub policy: InjectionPolicy,
    pub never: Vec<LabelSelector>,
    pub always: Vec<LabelSelector>,
    /// `enableNamespacesByDefault`
    pub selects_all_namespaces: bool,
    /// Empty stands for the template `sidecar`.
    pub default_templates: Vec<Name>,
    pub aliases: BTreeMap<Name, Vec<Name>>,
    /// The user's own templates, and whether each can change a call.
    pub custom_templates: BTreeMap<Name, bool>,
    /// The capture rules, as the defaults of the annotations `traffic.sidecar.istio.io/NAME`.
    pub capture: Vec<(&'static str, String)>,
    /// Whether Istio's CNI plugin writes the capture rules.
    pub uses_cni: bool,
    /// Whether `rewriteAppHTTPProbe` is off.
    pub keeps_probes: bool,
}

/// What happens to a pod that a webhook has selected, if neither the pod nor a selector decides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum InjectionPolicy {
    #[default]
    Enabled,
    Disabled,
    /// istiod injects no pod at all.
    Invalid,
}

/// istiod's variable `ENABLE_NATIVE_SIDECARS`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NativeSidecars {
    Always,
    Never,
    /// If all kubelets support them.
    Auto,
    Unset,
    Unknown,
}
