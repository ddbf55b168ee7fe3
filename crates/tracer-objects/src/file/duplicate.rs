//! Objects that the input has twice, with different contents. The order of the files then decides which one counts.

use super::SourceObject;
use super::source_object::describe_object;
use crate::object::{IstiodContainer, Namespace, Object};
use serde_json::Value;
use std::collections::HashMap;
use std::fmt;
use tracer_istio::net::Name;
use tracer_text::{object_name, phrase};

/// Two versions of one object. All texts are clean.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Duplicate {
    kind: String,
    namespace: Name,
    name: Name,
    /// The file and the line of each version. The second one counts.
    places: [String; 2],
    is_of_two_clusters: bool,
}

impl Duplicate {
    pub(super) fn new(kind: &str, namespace: &str, name: &str, places: [String; 2]) -> Self {
        Self {
            kind: phrase(kind).into_owned(),
            namespace: object_name(namespace),
            name: object_name(name),
            places,
            is_of_two_clusters: false,
        }
    }

    /// Notes whether the two versions show that the input mixes clusters.
    pub(super) fn compare_clusters(self, one: &Object, other: &Object) -> Self {
        let mut pairs = identify_cluster(one).into_iter().zip(identify_cluster(other));
        Self { is_of_two_clusters: pairs.any(|pair| matches!(pair, (Some(one), Some(other)) if one != other)), ..self }
    }

    /// Returns the namespace whose calls the object can affect. `None` stands for all namespaces.
    pub fn find_namespace(&self) -> Option<Name> {
        // A node belongs to no namespace, and its object decides nothing about the calls between pods.
        let namespace = if matches!(&*self.kind, "Namespace" | "Node") { &self.name } else { &self.namespace };
        (!self.is_of_two_clusters && !namespace.is_empty() && !super::can_route_anywhere(&self.kind))
            .then(|| namespace.clone())
    }

    /// Returns each object that replaces a different version of itself, with its position in `objects`.
    pub fn find_all<'o>(objects: impl IntoIterator<Item = &'o SourceObject>) -> Vec<(usize, Self)> {
        let mut latest = HashMap::new();
        let named = objects.into_iter().enumerate().filter(|(_, object)| !object.name().is_empty());
        let find = |(position, object): (usize, &'o SourceObject)| {
            let (kind, namespace, name) = (object.kind(), object.namespace(), object.name());
            let earlier = latest.insert((object.group(), kind, namespace, name), object)?;
            let places = || [earlier, object].map(SourceObject::describe_place);
            (!has_same_content(&earlier.value, &object.value))
                .then(|| (position, Self::new(kind, namespace, name, places())))
        };
        named.filter_map(find).collect()
    }
}

/// Returns the values of an object that differ from one cluster to the next.
fn identify_cluster(object: &Object) -> [Option<&str>; 2] {
    match object {
        Object::Deployment(own) => {
            [own.istiod_container().and_then(|own| own.variable(IstiodContainer::CLUSTER_ID)), None]
        }
        Object::Namespace(Namespace { metadata }) => [
            metadata.labels.get("topology.istio.io/network").map(String::as_str),
            Some(&*metadata.uid).filter(|uid| metadata.name == "kube-system" && !uid.is_empty()),
        ],
        _ => [None; 2],
    }
}

/// Compares what the authors have written. A chart may repeat an object as a hook, and a dump may be from another time.
fn has_same_content(one: &Value, other: &Value) -> bool {
    fn entries(map: &Value, is_compared: fn(&str) -> bool) -> HashMap<&String, &Value> {
        map.as_object().into_iter().flatten().filter(|(key, _)| is_compared(key)).collect()
    }
    let [one, other] = [one, other].map(|object| {
        [
            entries(object, |key| !matches!(key, "apiVersion" | "metadata" | "status")),
            entries(&object["metadata"]["labels"], |_| true),
            entries(&object["metadata"]["annotations"], |key| !key.starts_with("helm.sh/")),
        ]
    });
    one == other
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { kind, namespace, name, places: [first, last], is_of_two_clusters } = self;
        let object = describe_object(kind, namespace, name);
        write!(f, "{object} is at {first} and at {last} with different contents, and only the last one is used")?;
        if *is_of_two_clusters {
            f.write_str("; these files seem to be of two clusters, so ask about each with its own files")?;
        }
        Ok(())
    }
}
