//! The objects that give gateways their listeners. Their routes are in `virtual_services`.

use super::Index;
use super::maps::{NamespaceMap, ObjectMap};
use crate::mesh::facts::{
    BackendTlsPolicy, DestinationRule, Fact, Gateway, GatewayClass, Ingress, IstioGateway, Kind, ListenerSet,
    ObjectKey, Pod, ReferenceGrant, SecretName,
};
use std::sync::Arc;

/// Declares the table from one row for each kind: its field, its variant of [`Kind`] and [`Fact`], and its type.
macro_rules! gateway_table {
    ($($field:ident: $kind:ident($type:ty),)+) => {
        #[derive(Debug, Default)]
        pub(super) struct GatewayTable {
            $($field: NamespaceMap<$type>,)+
            /// Whether the routes that only gateways use were dropped, because this node has no gateway's pod.
            pub(super) lacks_routes: bool,
        }

        impl GatewayTable {
            pub(super) fn upsert(&mut self, fact: &Fact) -> bool {
                match fact {
                    $(Fact::$kind(object) => self.$field.upsert(object).is_some(),)+
                    _ => false,
                }
            }

            pub(super) fn remove(&mut self, kind: Kind, key: &ObjectKey) -> bool {
                match kind {
                    $(Kind::$kind => self.$field.remove(key).is_some(),)+
                    _ => false,
                }
            }

            pub(super) fn to_fact(&self, kind: Kind, key: &ObjectKey) -> Option<Fact> {
                match kind {
                    $(Kind::$kind => self.$field.get(key).map(|object| Fact::$kind(<$type>::clone(object))),)+
                    _ => None,
                }
            }

            pub(super) fn keys(&self, kind: Kind) -> Vec<ObjectKey> {
                match kind {
                    $(Kind::$kind => self.$field.keys().cloned().collect(),)+
                    _ => Vec::new(),
                }
            }

            pub(super) fn count(&self, kind: Kind) -> usize {
                match kind {
                    $(Kind::$kind => self.$field.len(),)+
                    _ => 0,
                }
            }
        }
    };
}

gateway_table! {
    istio_gateways: IstioGateway(IstioGateway),
    gateways: Gateway(Gateway),
    sets: ListenerSet(ListenerSet),
    classes: GatewayClass(GatewayClass),
    grants: ReferenceGrant(ReferenceGrant),
    ingresses: Ingress(Ingress),
    secrets: Secret(SecretName),
}

/// A pattern for the variants of [`Kind`] or [`Fact`] that only gateways need.
#[macro_export]
macro_rules! gateway_kind {
    ($enum:ident $(($inner:pat))?) => {
        $enum::IstioGateway$(($inner))?
            | $enum::Gateway$(($inner))?
            | $enum::ListenerSet$(($inner))?
            | $enum::GatewayClass$(($inner))?
            | $enum::ReferenceGrant$(($inner))?
            | $enum::Ingress$(($inner))?
            | $enum::Secret$(($inner))?
    };
}

impl Index {
    /// Returns the known pods of ingress and egress gateways. This reads all pods.
    pub fn gateway_pods(&self) -> impl Iterator<Item = &Arc<Pod>> {
        self.pods.values().flat_map(ObjectMap::iter).filter(|pod| pod.is_gateway() && !pod.gone)
    }

    pub(crate) fn all_destination_rules(&self) -> impl Iterator<Item = &DestinationRule> {
        self.destination_rules.iter().map(AsRef::as_ref)
    }

    pub(crate) fn all_backend_tls_policies(&self) -> impl Iterator<Item = &BackendTlsPolicy> {
        self.backend_tls_policies.iter().map(AsRef::as_ref)
    }

    pub fn istio_gateways(&self) -> impl Iterator<Item = &IstioGateway> {
        self.gateways.istio_gateways.iter().map(AsRef::as_ref)
    }

    pub fn istio_gateway(&self, key: &ObjectKey) -> Option<&IstioGateway> {
        self.gateways.istio_gateways.get(key).map(AsRef::as_ref)
    }

    /// Returns the Gateways of the Gateway API, of all classes.
    pub fn gateways(&self) -> impl Iterator<Item = &Gateway> {
        self.gateways.gateways.iter().map(AsRef::as_ref)
    }

    pub fn gateway(&self, key: &ObjectKey) -> Option<&Gateway> {
        self.gateways.gateways.get(key).map(AsRef::as_ref)
    }

    pub fn listener_sets(&self) -> impl Iterator<Item = &ListenerSet> {
        self.gateways.sets.iter().map(AsRef::as_ref)
    }

    pub fn listener_set(&self, key: &ObjectKey) -> Option<&ListenerSet> {
        self.gateways.sets.get(key).map(AsRef::as_ref)
    }

    /// Returns whether the facts list the ConfigMaps with authorities' certificates of a namespace. Only files do.
    pub fn lists_authorities(&self, namespace: &str) -> bool {
        self.gateways.secrets.in_namespace(namespace).iter().any(|secret| secret.is_config_map())
    }

    pub(crate) fn gateways_in(&self, namespace: &str) -> &[Arc<Gateway>] {
        self.gateways.gateways.in_namespace(namespace)
    }

    pub(crate) fn gateway_classes(&self) -> &[Arc<GatewayClass>] {
        self.gateways.classes.in_namespace("")
    }

    pub(crate) fn reference_grants(&self, namespace: &str) -> &[Arc<ReferenceGrant>] {
        self.gateways.grants.in_namespace(namespace)
    }

    pub fn ingresses(&self) -> impl Iterator<Item = &Ingress> {
        self.gateways.ingresses.iter().map(AsRef::as_ref)
    }

    pub fn secrets(&self) -> impl Iterator<Item = &SecretName> {
        self.gateways.secrets.iter().map(AsRef::as_ref)
    }

    pub(crate) fn has_secret(&self, key: &ObjectKey) -> bool {
        self.gateways.secrets.get(key).is_some()
    }

    /// Returns whether the routes that only gateways use are missing from the facts.
    pub fn lacks_gateway_routes(&self) -> bool {
        self.gateways.lacks_routes
    }
}
