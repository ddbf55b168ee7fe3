//! Decodes the cluster's objects and turns them into facts. The bytes come from YAML files, or through `tracer-kube`
//! from the API server.
//!
//! When an object is decoded, only the fields that the engine needs are kept. For example, most annotations are
//! dropped, and so are the environment variables and arguments of applications. Dropped values do not stay in memory,
//! and `run --tape` does not record them.

pub mod derive;
pub mod fields;
pub mod object;

mod any_format;
mod config_text;
mod file;
mod installation;
mod lower;
mod schema;
mod yaml;

pub use config_text::{ConfigValue, visit_config_values};
pub use file::*;
pub use installation::{IstioInstallation, Istiod};
pub use lower::{ClusterChange, KeySet, LowerError, Relist, lower, parse_go_bool, raise_ended_pod, to_fact};
pub use object::{ClusterEvent, Object, ObjectKind, ObjectRef};
