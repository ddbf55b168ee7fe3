//! The path of the daemon's socket.

use std::path::Path;

pub const DEFAULT_SOCKET: &str = "/run/mesh-tracer/flows.sock";

/// Returns whether `socket` is the default path and does not exist. In that case, probably no daemon runs on this
/// machine.
pub fn has_no_daemon(socket: &Path) -> bool {
    socket == Path::new(DEFAULT_SOCKET) && !socket.exists()
}
