//! The parts of a mesh that a gap or a call depends on. A change counts for them only if it reaches one of these.

use tracer_api::ObjectName;
use tracer_istio::assumed::hide_placeholders;
use tracer_istio::mesh::facts::{ObjectKey, Pod};
use tracer_istio::net::Name;
use tracer_istio::walk::outcome::Caveat;
use tracer_objects::SourceObject;
use tracer_text::object_name;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Subject {
    Object(ObjectName),
    /// A full host name, or a wildcard.
    Host(Name),
    /// By its namespace and its name.
    Workload(ObjectKey),
    /// Every call from or to a namespace.
    Namespace(Name),
    Mesh,
    /// The pods and Services that neither the manifests nor the facts have, in one namespace or in any.
    Unseen(Option<Name>),
    /// Any change of a route, a policy or another rule reaches this.
    AnyRule,
    AnyChange,
}

/// What makes a gap bear on a change, besides the objects in `Gap::about`.
#[derive(Clone, Debug)]
pub(crate) struct GapReach {
    /// Stays the same in two renders, although the sentence may name another line or another pod.
    pub(crate) id: String,
    pub(crate) subjects: Vec<Subject>,
}

pub(crate) fn name_object(object: &SourceObject) -> ObjectName {
    let [kind, namespace, name] = [object.kind(), object.namespace(), object.name()].map(object_name);
    ObjectName { kind, namespace, name }
}

pub(crate) fn name_workload(pod: &Pod) -> ObjectKey {
    ObjectKey { namespace: pod.key.namespace.clone(), name: pod.workload.name.clone() }
}

/// Returns the value of `GapReach::id` for a caveat.
pub(crate) fn identify_caveat(caveat: &Caveat) -> String {
    match caveat {
        // A new rule shifts the positions of the others.
        Caveat::Field { object, field } => {
            let subject = caveat.shared_subject().unwrap_or_else(|| object.to_string());
            format!("{subject} {} {}", field.path.replace(|c: char| c.is_ascii_digit(), ""), field.digest)
        }
        _ => caveat.shared_subject().unwrap_or_else(|| hide_placeholders(&caveat.to_string()).into_owned()),
    }
}
