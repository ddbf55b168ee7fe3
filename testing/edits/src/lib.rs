//! Makes harmless and breaking edits to manifests, and checks how `impact --base` judges them. `README.md` describes the
//! method.
//!
//! The labels follow from conditions on the YAML. This crate uses mesh-tracer only through its command line and its JSON.

pub mod platform;
mod routes;
mod usage;
pub mod edit;
mod harmless;
mod breaking;
pub mod sample;
pub mod judge;
