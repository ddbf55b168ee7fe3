//! The client and the server of a call, with the objects that they belong to.

use crate::mesh::facts::ObjectKey;
use crate::mesh::index::{AddressOwner, Attribution, Index};
use crate::net::Endpoint;
use crate::walk::outcome::Outcome;
use std::net::IpAddr;

/// The client or server of a flow: an address and the object that has it.
#[derive(Clone, PartialEq, Hash, Debug)]
pub struct Party {
    pub ip: IpAddr,
    pub port: u16,
    pub identity: Attribution,
    /// The Service to which the client's proxy routed the flow. If no proxy chose a Service, this is the Service that
    /// has this address or node port.
    pub service: Option<ObjectKey>,
}

impl Party {
    /// Returns whether no pod, node or Service has this address.
    pub fn is_outside(&self) -> bool {
        self.identity == Attribution::External
    }
}

/// Returns the client or server with this endpoint. `service` is the Service that a proxy chose.
pub fn party(endpoint: Endpoint, owner: AddressOwner<'_>, service: Option<ObjectKey>) -> Party {
    let vip_service = match &owner {
        AddressOwner::Service(service) => Some(service.key.clone()),
        _ => None,
    };
    Party { ip: endpoint.ip, port: endpoint.port, identity: owner.attribution(), service: service.or(vip_service) }
}

/// Returns the server of a record. `service` is the Service that a proxy chose. If `service` is `None` and the client
/// called the address or node port of a Service, the result names the called Service.
pub fn called_party(index: &Index, endpoint: Endpoint, owner: AddressOwner<'_>, service: Option<ObjectKey>) -> Party {
    let forwarded = || index.forwarded_port(owner, endpoint.port).map(|(service, _)| service.key.clone());
    party(endpoint, owner, service.or_else(forwarded))
}

/// Returns the Service to which the proxy routes the call, if it is the same in all of these outcomes.
pub fn chosen_service<'a>(index: &Index, outcomes: impl Iterator<Item = &'a Outcome>) -> Option<ObjectKey> {
    let mut clusters = outcomes.map(|outcome| outcome.path.hop.as_ref()?.cluster.as_ref());
    let first = clusters.next()??;
    if !clusters.all(|other| other.is_some_and(|cluster| cluster.host == first.host)) {
        return None;
    }
    let (name, namespace) = first.host.strip_suffix(index.domain().suffix())?.split_once('.')?;
    Some(ObjectKey { namespace: namespace.into(), name: name.into() })
}
