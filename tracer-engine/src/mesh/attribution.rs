//! The owner of an address: as the index finds it ([`AddressOwner`]), and as records show it ([`Attribution`]).

use super::facts::{Enrolment, ObjectKey, Pod, Workload};
use super::registry::RegistryService;
use crate::net::Name;
use std::sync::Arc;

/// The owner of an address at a point in time, without references to the index.
#[derive(Clone, PartialEq, Debug)]
pub enum Attribution {
    Pod(PodIdentity),
    /// The last pod that had the address. The pod was deleted or has finished.
    Tombstone(PodIdentity),
    Service(ObjectKey),
    Node(Name),
    /// An address outside the cluster: the facts are complete and do not contain it.
    External,
    Unknown(UnknownReason),
}

/// The reason why the owner of an address is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum UnknownReason {
    FactsNotSynced,
    /// The address may belong to a pod that is not among the facts yet. For example, a pod CIDR contains the address.
    PodNotSeenYet,
    /// According to the facts, several pods have the address.
    AddressNotUnique,
}

/// The identity of a pod.
#[derive(Clone, PartialEq, Debug)]
pub struct PodIdentity {
    pub pod: ObjectKey,
    pub workload: Workload,
    pub mesh: DataplaneMode,
    pub node: Name,
}

/// The way in which a pod takes part in the mesh.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum DataplaneMode {
    Sidecar,
    Ambient,
    /// A gateway or waypoint.
    Gateway,
    None,
    Unknown,
}

impl PodIdentity {
    pub fn of(pod: &Pod) -> Self {
        let mesh = match *pod.enrolment {
            Enrolment::Sidecar(_) => DataplaneMode::Sidecar,
            Enrolment::Ambient(_) => DataplaneMode::Ambient,
            Enrolment::Gateway => DataplaneMode::Gateway,
            Enrolment::None => DataplaneMode::None,
        };
        Self { pod: pod.key.clone(), workload: pod.workload.clone(), mesh, node: pod.node.clone() }
    }
}

/// The owner of an address at a point in time.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum AddressOwner<'a> {
    Pod(&'a Arc<Pod>),
    /// The last pod that had the address. The pod was deleted or has finished.
    Tombstone(&'a Arc<Pod>),
    Service(&'a Arc<RegistryService>),
    /// A node, or any of the pods that use the node's network.
    Node(&'a Name),
    External,
    Unknown(UnknownReason),
}

impl AddressOwner<'_> {
    pub fn attribution(&self) -> Attribution {
        match self {
            AddressOwner::Pod(pod) => Attribution::Pod(PodIdentity::of(pod)),
            AddressOwner::Tombstone(pod) => Attribution::Tombstone(PodIdentity::of(pod)),
            AddressOwner::Service(service) => Attribution::Service(service.key.clone()),
            AddressOwner::Node(name) => Attribution::Node((*name).clone()),
            AddressOwner::External => Attribution::External,
            AddressOwner::Unknown(reason) => Attribution::Unknown(*reason),
        }
    }
}
