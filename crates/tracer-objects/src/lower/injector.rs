//! Lowers the webhooks and the settings of Istio's injector.

use super::values::{ValueParser, to_name, to_names};
use crate::object::{
    InjectorData, InjectorValues, LabelSelector, MutatingWebhook, MutatingWebhookConfiguration, is_injector,
};
use tracer_istio::mesh::facts::{InjectionPolicy, InjectionWebhook, InjectorSettings, WebhookSelectors};

/// The label that a webhook selects after istioctl has replaced it by that of the tag `default`.
const DEACTIVATED: &str = "istio.io/deactivated";

/// Returns `None` for a webhook that is not Istio's.
pub(super) fn lower_webhook(
    MutatingWebhookConfiguration { metadata, webhooks }: &MutatingWebhookConfiguration,
    values: &mut ValueParser,
) -> Option<InjectionWebhook> {
    let label = |key: &str| metadata.labels.get(key).map(|value| to_name(value));
    let (tag, revision) =
        (label(MutatingWebhookConfiguration::TAG_LABEL), label(MutatingWebhookConfiguration::REVISION_LABEL)?);
    if tag.is_none() && !is_injector(&metadata.name) && label("app").is_none_or(|app| app != "sidecar-injector") {
        return None;
    }
    let lower = |MutatingWebhook { namespace_selector, object_selector, match_conditions }: &MutatingWebhook| {
        let [namespace, pod] =
            [("webhooks[].namespaceSelector", namespace_selector), ("webhooks[].objectSelector", object_selector)]
                .map(|(field, selector)| values.parse_selector(field, selector));
        let is_active = namespace.match_labels.get(DEACTIVATED).is_none();
        is_active.then_some(WebhookSelectors { namespace, pod, has_conditions: !match_conditions.is_empty() })
    };
    Some(InjectionWebhook {
        name: to_name(&metadata.name),
        tag,
        revision,
        selectors: webhooks.iter().filter_map(lower).collect(),
    })
}

pub(super) fn lower_settings(data: &InjectorData, values: &mut ValueParser) -> InjectorSettings {
    let InjectorData { config, values: chart, custom_templates, unread, unsimulated: _ } = data;
    let InjectorValues { global, sidecar_injector_webhook: webhook, pilot, istio_cni } = chart;
    values.add_skipped(unread);
    let policy = match config.as_ref().map(|config| &*config.policy) {
        None | Some("enabled") => InjectionPolicy::Enabled,
        Some("disabled") => InjectionPolicy::Disabled,
        Some(_) => InjectionPolicy::Invalid,
    };
    let config = config.clone().unwrap_or_default();
    // Here, an empty selector selects nothing (`injectRequired`).
    let mut lower_selectors = |field, selectors: &[LabelSelector]| {
        selectors.iter().map(|selector| values.parse_selector(field, selector)).filter(|own| !own.is_empty()).collect()
    };
    let capture = [
        ("includeOutboundIPRanges", &global.proxy.include_ip_ranges),
        ("excludeOutboundIPRanges", &global.proxy.exclude_ip_ranges),
        ("includeOutboundPorts", &global.proxy.include_outbound_ports),
        ("excludeOutboundPorts", &global.proxy.exclude_outbound_ports),
        ("includeInboundPorts", &global.proxy.include_inbound_ports),
        ("excludeInboundPorts", &global.proxy.exclude_inbound_ports),
    ];
    InjectorSettings {
        policy,
        never: lower_selectors("config.neverInjectSelector[]", &config.never_inject_selector),
        always: lower_selectors("config.alwaysInjectSelector[]", &config.always_inject_selector),
        selects_all_namespaces: webhook.enable_namespaces_by_default,
        default_templates: to_names(&config.default_templates),
        aliases: config.aliases.iter().map(|(alias, names)| (to_name(alias), to_names(names))).collect(),
        custom_templates: custom_templates.iter().map(|(name, can_matter)| (to_name(name), *can_matter)).collect(),
        capture: capture.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect(),
        uses_cni: pilot.cni.enabled || istio_cni.enabled,
        keeps_probes: webhook.rewrite_app_http_probe == Some(false),
    }
}
