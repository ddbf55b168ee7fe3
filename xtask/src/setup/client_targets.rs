//! The compilers for the client on macOS and Windows, and Wine.
