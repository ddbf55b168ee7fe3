//! The processors for which programs, images and virtual machines are built.

use std::process::Command;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(crate) const HERE: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::Amd64 };

    pub(crate) fn oci_name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns Rust's name for the target.
    ///
    /// The targets use glibc instead of musl, because the figures in `docs/performance.md` were measured with glibc's
    /// allocator. Since version 2.34, glibc needs no shared libraries for DNS lookups, so even the static program can
    /// resolve names, such as the name of an OpenTelemetry collector.
    pub(crate) fn rust_target(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64-unknown-linux-gnu",
            Self::Arm64 => "aarch64-unknown-linux-gnu",
        }
    }

    /// Makes `cargo` build for this architecture.
    pub(crate) fn select_target(self, cargo: &mut Command) {
        cargo.args(["--target", self.rust_target()]);
        if self == Self::Arm64 && self != Self::HERE {
            cargo.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
        }
    }
}
