//! The parts that the daemon and the client share. All of them build on Linux, macOS and Windows.

pub mod exit;
pub mod values;
pub mod socket;
pub mod source;
pub mod otlp_args;
pub mod daemon_args;
pub mod http_client;
pub mod http_listener;
