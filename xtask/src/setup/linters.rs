//! The linters for Go, JavaScript and shell scripts.
