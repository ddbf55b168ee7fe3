//! Tests of the engine. Each test passes generated kernel events to the engine, and checks the records that come out.
//! The tests need no clock, no sleep and no kernel.

mod allocator;
mod ambient;
mod answers;
mod bursts;
mod correlation;
mod demo;
mod dials;
mod drain;
mod dynamic_dns;
mod evidence;
mod facts;
mod failures;
mod gateways;
mod identity;
mod lab;
mod late_facts;
mod lifecycle;
mod lookups;
mod loads;
mod memory;
mod meshes;
mod network_policy;
mod new_pods;
mod partial_view;
mod properties;
mod requests;
mod shed;
mod shifted_users;
mod silence;
mod translation;
mod waypoint;
mod wire;
