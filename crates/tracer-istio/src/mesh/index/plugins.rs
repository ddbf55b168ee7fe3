//! The configuration of the network plugin.

use super::Index;
use crate::mesh::facts::{
    CiliumEnforcement, Enforcement, Fact, Kind, ObjectKey, PluginConfig, PluginConflict, PluginSetting,
};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct PluginConfigs([BTreeMap<ObjectKey, PluginConfig>; 3]);

fn find_slot(kind: Kind) -> usize {
    match kind {
        Kind::CiliumConfig => 0,
        Kind::FelixConfiguration => 1,
        _ => 2,
    }
}

impl PluginConfigs {
    pub(super) fn of_kind(&self, kind: Kind) -> &BTreeMap<ObjectKey, PluginConfig> {
        &self.0[find_slot(kind)]
    }

    /// Adds or replaces an object. Returns whether anything changed.
    pub(super) fn upsert(&mut self, kind: Kind, config: &PluginConfig) -> bool {
        self.0[find_slot(kind)].insert(config.key.clone(), config.clone()).as_ref() != Some(config)
    }

    pub(super) fn remove(&mut self, kind: Kind, key: &ObjectKey) -> bool {
        self.0[find_slot(kind)].remove(key).is_some()
    }

    pub(super) fn to_fact(&self, kind: Kind, key: &ObjectKey) -> Option<Fact> {
        let to_fact = [Fact::CiliumConfig, Fact::FelixConfiguration, Fact::CalicoTier][find_slot(kind)];
        self.of_kind(kind).get(key).cloned().map(to_fact)
    }
}

impl Index {
    /// Returns the one object of a kind that counts. Among Cilium's usual namespaces, `kube-system` sorts last.
    fn plugin_config(&self, kind: Kind) -> Option<&PluginConfig> {
        self.plugins.of_kind(kind).values().next_back()
    }

    /// Returns the settings of the network plugin that conflict with Istio.
    pub fn plugin_conflicts(&self) -> impl Iterator<Item = &PluginSetting> {
        Kind::PLUGIN_SETTINGS.into_iter().filter_map(|kind| self.plugin_config(kind)).flat_map(|own| &own.conflicts)
    }

    /// Returns the setting by which `connect()` in a pod replaces the address of a Service.
    pub fn socket_balancer(&self) -> Option<&PluginSetting> {
        self.plugin_conflicts().find(|setting| setting.conflict == PluginConflict::SocketBalancing)
    }

    /// Returns whether the plugin has a hook on `connect()` that leaves the pods alone.
    pub fn balances_only_nodes(&self) -> bool {
        self.cilium().is_some_and(|cilium| cilium.balances_only_nodes) && self.socket_balancer().is_none()
    }

    pub(crate) fn cilium(&self) -> Option<&CiliumEnforcement> {
        match &self.plugin_config(Kind::CiliumConfig)?.enforcement {
            Enforcement::Cilium(cilium) => Some(cilium),
            _ => None,
        }
    }

    pub(crate) fn calico_tier(&self, key: &ObjectKey) -> Option<&Enforcement> {
        self.plugins.of_kind(Kind::CalicoTier).get(key).map(|tier| &tier.enforcement)
    }
}
