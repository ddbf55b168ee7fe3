//! Simulated calls on small meshes. Each rule of `docs/classification.md` has a test.

mod ambient;
mod clusters;
mod destination;
mod extensions;
mod fix;
mod impact;
mod index;
mod invariants;
mod limits;
mod listeners;
mod mesh;
mod open_connection;
mod network_policy;
mod protection;
mod reasons;
mod timeline;
mod unknown;
mod virtual_hosts;
mod visibility;
mod waypoint;
