//! The tool or controller that writes an object, and can revert a manual change of it.

use crate::net::Name;

/// The manager of an object, from its owner references, labels and annotations.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Manager {
    /// Helm, with the name of the release if the object has it.
    Helm(Option<Name>),
    ArgoCd,
    Flux,
    /// The controller of the object's owner, such as `Kafka events`.
    Owner(Name),
    /// Any other value of the label `app.kubernetes.io/managed-by`.
    Other(Name),
}
