//! The state of the cluster, and the rules by which Istio turns this state into the configuration of one proxy.
//!
//! `crate::walk` simulates a call with the rules below. In the table, S1 to S6 (at the source) and D1 and D2 (at the
//! destination) are steps in `docs/classification.md`.
//!
//! | module | rule |
//! |---|---|
//! | `facts`, `index` | the cluster's objects as plain values, and an index of them |
//! | `hosts` | host names with wildcards |
//! | `dns` | the addresses of a DNS name |
//! | `capture` | S1 and D1: iptables rules that redirect connections to a sidecar |
//! | `protocol` | the protocol of a port, from `appProtocol` or its name |
//! | `port_hints` | what the number and the names of a port suggest about its application |
//! | `registry` | Services and ServiceEntries as one kind of service |
//! | `proxy_scope` | what one proxy can see: `exportTo`, `Sidecar`, discovery selectors |
//! | `gateway_api` | routes of the Gateway API, in the form of VirtualServices |
//! | `gateway` | the listeners and routes of ingress and egress gateways |
//! | `push` | how long a change takes to reach the proxies |
//! | `release` | rules that differ between releases of Istio |
//! | `request` | the head of a request, and how routes and policies match it |
//! | `path` | how proxies normalize the path of a request |
//! | `peer_authentication` | which mTLS mode a workload enforces |
//! | `request_authentication`, `authorization` | which requests a workload accepts |
//! | `network_policy` | N: which connections the network plugin admits |
//! | `extensions` | the EnvoyFilters and WasmPlugins that change the configuration of a call |
//! | `destination_rule` | the traffic policy that a client's proxy applies to a destination |
//! | `connection_pool` | the limits that a sidecar applies to its own application |
//! | `endpoint_controller` | the EndpointSlices that Kubernetes writes for a Service |
//! | `waypoint` | the waypoint in front of a pod or Service in ambient mode, and its routes and policies |
//! | `xds` | listeners, routes and clusters that istiod pushes to a proxy (S2 to S6, D2) |
//!
//! Many comments in these modules end with a name in parentheses, such as `buildDestination`. This is the function or
//! file in Istio's source code that implements the described rule.

pub mod authorization;
pub mod capture;
pub(crate) mod connection_pool;
pub(crate) mod destination_rule;
pub mod dns;
pub(crate) mod endpoint_controller;
pub mod enrolment;
pub(crate) mod extensions;
pub mod facts;
pub mod gateway;
pub(crate) mod gateway_api;
pub mod hosts;
pub mod index;
pub mod network_policy;
pub mod plugin;
pub(crate) mod path;
pub mod peer_authentication;
pub(crate) mod port_hints;
pub mod protocol;
pub mod proxy_scope;
pub mod push;
pub mod registry;
pub(crate) mod release;
pub mod request;
pub mod request_authentication;
pub mod waypoint;
pub mod xds;
