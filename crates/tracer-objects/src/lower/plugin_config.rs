//! Lowers the settings of Cilium and Calico (`docs/plugins.md`).

use super::values::{ValueParser, parse_go_bool, to_name, to_object_key};
use crate::object::{self, PluginValues};
use tracer_istio::mesh::facts::{
    CiliumEnforcement, Enforcement, Kind, LabelSelector, NetworkPolicy, ObjectKey, PluginConfig, PluginConflict,
    PluginSetting, PolicyOrder, PolicyTerms,
};
use tracer_istio::net::Name;

/// Each kind of policy that Cilium can enforce, with its switch and the default.
const POLICY_SWITCHES: [(Kind, &str, bool); 4] = [
    (Kind::NetworkPolicy, "enable-k8s-networkpolicy", true),
    (Kind::ClusterNetworkPolicy, "enable-k8s-cluster-network-policy", false),
    (Kind::CiliumNetworkPolicy, "enable-cilium-network-policy", true),
    (Kind::CiliumClusterwideNetworkPolicy, "enable-cilium-clusterwide-network-policy", true),
];

const BALANCER_SWITCHES: [&str; 2] = ["kube-proxy-replacement", "bpf-lb-sock"];
const BALANCER_EXCEPTION: &str = "bpf-lb-sock-hostns-only";

/// The beginnings of the labels that Cilium keeps beside those that its key `labels` includes.
const KEPT_LABELS: [&str; 1] = ["app.kubernetes.io"];

/// Returns `None` if the value is missing or unreadable.
fn read_switch(settings: &PluginValues, (map, key): (&str, &str), values: &mut ValueParser) -> Option<bool> {
    let switch = match (key, settings.get(key)) {
        (_, "") => return None,
        // Older releases have modes.
        ("kube-proxy-replacement", "strict") => Some(true),
        ("kube-proxy-replacement", "disabled" | "partial") => Some(false),
        (_, text) => parse_go_bool(text),
    };
    if switch.is_none() {
        values.add_unread(format_args!("{map}.{key}"), settings.get(key), "is neither true nor false");
    }
    switch
}

pub(super) fn lower_cilium(config: &object::PluginConfig, values: &mut ValueParser) -> PluginConfig {
    let (key, data) = (to_object_key(&config.metadata), &config.data);
    let mut read = |name| read_switch(data, ("data", name), values);
    let mut conflicts = Vec::new();
    for (conflict, switches, exception, repair) in [
        (
            PluginConflict::SocketBalancing,
            &BALANCER_SWITCHES[..],
            Some(BALANCER_EXCEPTION),
            "`bpf-lb-sock-hostns-only: \"true\"` (in Helm, `socketLB.hostNamespaceOnly=true`), and restart Cilium's agents",
        ),
        (
            PluginConflict::ExclusiveCni,
            &["cni-exclusive"],
            None,
            "`cni-exclusive: \"false\"` (in Helm, `cni.exclusive=false`), and restart Cilium's agents and then istio-cni",
        ),
        (
            PluginConflict::BpfMasquerade,
            &["enable-bpf-masquerade"],
            Some("enable-host-legacy-routing"),
            "`enable-bpf-masquerade: \"false\"` (in Helm, `bpf.masquerade=false`), and restart Cilium's agents",
        ),
    ] {
        if exception.is_none_or(|name| data.get(name).is_empty() || read(name) == Some(false))
            && let Some(switch) = switches.iter().find(|name| read(name) == Some(true))
        {
            let found = format!("ConfigMap {key} has {switch}: {}", data.get(switch)).into();
            conflicts.push(PluginSetting { conflict, found, repair });
        }
    }
    PluginConfig { enforcement: Enforcement::Cilium(Box::new(read_enforcement(&key, data, values))), key, conflicts }
}

fn read_enforcement(key: &ObjectKey, data: &PluginValues, values: &mut ValueParser) -> CiliumEnforcement {
    let modes = [("", None), ("default", None), ("always", Some(true)), ("never", Some(false))];
    let mode =
        values.parse_enum("data.enable-policy", &data.get("enable-policy").to_ascii_lowercase(), &modes).flatten();
    if read_switch(data, ("data", "enable-non-default-deny-policies"), values) == Some(false) {
        values.add_unread(format_args!("data.enable-non-default-deny-policies"), "false", "is not simulated");
    }
    let mut read = |name| read_switch(data, ("data", name), values);
    let drops = mode != Some(false) && read("policy-audit-mode") != Some(true);
    let mut ignored_kinds = vec![
        Kind::AdminNetworkPolicy,
        Kind::BaselineAdminNetworkPolicy,
        Kind::CalicoNetworkPolicy,
        Kind::CalicoGlobalNetworkPolicy,
    ];
    for (kind, switch, default) in POLICY_SWITCHES {
        ignored_kinds.extend((!drops || !read(switch).unwrap_or(default)).then_some(kind));
    }
    let default_deny = (drops && mode == Some(true)).then(|| NetworkPolicy {
        terms: PolicyTerms::of_kind(Kind::CiliumConfig),
        ..NetworkPolicy::new(key.clone(), LabelSelector::default(), Some(Vec::new()), Some(Vec::new()))
    });
    let (hidden_labels, kept_labels) = read_label_filter(data.get("labels"));
    CiliumEnforcement {
        cluster: to_name(Some(data.get("cluster-name")).filter(|name| !name.is_empty()).unwrap_or("default")),
        is_alone: data.get("cluster-id") == "0",
        ignored_kinds,
        default_deny,
        selects_nodes: read("enable-node-selector-labels") == Some(true),
        has_proxy: read("enable-l7-proxy") != Some(false),
        balances_only_nodes: read(BALANCER_EXCEPTION) == Some(true)
            && BALANCER_SWITCHES.iter().any(|name| read(name) == Some(true)),
        replaces_kube_proxy: read("kube-proxy-replacement") == Some(true),
        ranges_match_pods: data.get("policy-cidr-match-mode").contains("pods"),
        ranges_match_nodes: data.get("policy-cidr-match-mode").contains("nodes"),
        guards_own_node: data.get("allow-localhost") == "policy",
        hidden_labels,
        kept_labels,
    }
}

/// Reduces the regular expressions of the key `labels` to texts. In doubt, a label counts as hidden.
fn read_label_filter(patterns: &str) -> (Vec<Name>, Vec<Name>) {
    let (mut hidden, mut kept) = (Vec::new(), Vec::new());
    for pattern in patterns.split([' ', ',']).filter(|pattern| !pattern.is_empty()) {
        let pattern = pattern.trim_start_matches("k8s:").replace("\\.", ".");
        match pattern.strip_prefix('!') {
            Some(excluded) if excluded.contains(['|', '[', '(', '?', '{', '\\']) => hidden.push(Name::default()),
            Some(excluded) => {
                hidden.extend(excluded.split(['.', '*', '+', '^', '$']).max_by_key(|part| part.len()).map(to_name));
            }
            None => kept.push(to_name(pattern.trim_end_matches(".*"))),
        }
    }
    if !kept.is_empty() {
        kept.extend(KEPT_LABELS.map(Name::from));
    }
    (hidden, kept)
}

pub(super) fn lower_felix(config: &object::PluginConfig, values: &mut ValueParser) -> PluginConfig {
    const OLD_SWITCH: &str = "bpfConnectTimeLoadBalancingEnabled";
    let (spec, mut conflicts) = (&config.spec, Vec::new());
    if read_switch(spec, ("spec", "bpfEnabled"), values) == Some(true) {
        let (mode, modes) = (
            spec.get("bpfConnectTimeLoadBalancing"),
            [("", true), ("TCP", true), ("Enabled", true), ("Disabled", false)],
        );
        if mode.is_empty() && spec.get(OLD_SWITCH) == "false" {
            let why = "is ignored by newer releases, which need bpfConnectTimeLoadBalancing: Disabled";
            values.add_unread(format_args!("spec.{OLD_SWITCH}"), "", why);
        } else if values.parse_enum("spec.bpfConnectTimeLoadBalancing", mode, &modes) == Some(true) {
            conflicts.push(PluginSetting {
                conflict: PluginConflict::SocketBalancing,
                found: "FelixConfiguration default has bpfEnabled: true with connect-time load balancing".into(),
                repair: "`bpfConnectTimeLoadBalancing: Disabled`, and keep `bpfHostNetworkedNATWithoutCTLB: Enabled`",
            });
        }
    }
    PluginConfig { key: to_object_key(&config.metadata), conflicts, enforcement: Enforcement::Usual }
}

/// Lowers a Tier. An unreadable one gives no fact, so that its policies are a gap.
pub(super) fn lower_tier(tier: &object::PluginConfig, values: &mut ValueParser) -> Option<PluginConfig> {
    let order = match tier.spec.get("order") {
        "" => PolicyOrder::LAST,
        text => PolicyOrder::new(text.parse().ok()?),
    };
    let actions = [("", false), ("Deny", false), ("Pass", true)];
    let passes = values.parse_enum("spec.defaultAction", tier.spec.get("defaultAction"), &actions)?;
    let (key, enforcement) = (to_object_key(&tier.metadata), Enforcement::Tier { order, passes });
    tier.metadata.unread.is_empty().then_some(PluginConfig { key, conflicts: Vec::new(), enforcement })
}
