//! The folders of the real Istio. xtask builds it there, and `testing/istio` installs it on a cluster.

use std::path::PathBuf;

use crate::workspace::Workspace;

/// The folder below [`istio_folder`] with the definitions of the Gateway API's resources.
pub const GATEWAY_API_FOLDER: &str = "gateway-api";

/// Returns the folder of the built programs and images.
pub fn istio_folder(workspace: &Workspace) -> PathBuf {
    workspace.tools().join("istio")
}

/// Returns the folder of the Go module, the manifests and the list of calls.
pub fn source_folder(workspace: &Workspace) -> PathBuf {
    workspace.root().join("testing/lab/istio")
}
