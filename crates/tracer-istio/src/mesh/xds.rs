//! The part of a proxy's configuration that concerns one connection, as istiod would push it: listeners (LDS), routes
//! (RDS), clusters and their endpoints (CDS, EDS).
//!
//! | module | step of `docs/classification.md` |
//! |---|---|
//! | [`listener`] | S2: the outbound listener that accepts a connection |
//! | [`routes`] | S4: the virtual host and route of a request |
//! | [`cluster`] | S5: the cluster, and the endpoints from which the proxy chooses |
//! | [`client_tls`] | S6: how the proxy secures the connection to an endpoint |
//! | [`inbound`] | D2: the ports that a destination's proxy has filter chains for |

pub(crate) mod client_tls;
pub mod cluster;
pub(crate) mod inbound;
pub(crate) mod listener;
pub(crate) mod routes;

pub use routes::normalize_host;
