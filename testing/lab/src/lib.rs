//! A service mesh on one machine. Each pod is a network namespace with a cgroup. Each sidecar is a real Envoy with the
//! configuration that Istio generated. The same iptables rules as in Istio redirect traffic to the sidecars.
//!
//! The demo and the tests trace this mesh with mesh-tracer. This crate uses no code of mesh-tracer, so a bug in
//! mesh-tracer cannot also distort the results that the tests expect.

mod clock;
mod isolation;
mod programs;
mod run;
mod address_range;
mod tls;
mod call;
mod capture;
mod platform;
mod definition;
mod network;
mod pod;
mod sidecar;
mod mesh;
pub mod apps;
mod user_namespace;
pub mod ztunnel;
pub mod cluster;
pub mod kubernetes;
pub mod log_store;
pub mod prometheus;
pub mod refusal;
pub mod socket_balancer;
pub mod stored_mesh;
pub mod traffic;

pub use address_range::AddressRange;
pub use call::{BlockAction, Call, CallEnding, CallOrigin, CallRequest, CallResult, ClientProtocol, ExpectedVerdict};
pub use definition::mesh_names;
pub use mesh::{Mesh, MeshNode, MeshOptions};
pub use platform::Platform;
pub use pod::{Pod, PodExecArgs, PodName};
pub use run::{RemovedRun, remove_dead_runs};
