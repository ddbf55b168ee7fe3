//! The daemon's servers: the socket for commands, and the HTTP port for Prometheus and the kubelet.

pub mod socket;
pub mod http;
