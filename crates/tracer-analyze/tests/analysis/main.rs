//! Tests the derived calls, the findings and the comparison of renders, on small manifests.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod applications;
mod changes;
mod configuration;
mod manifests;
mod nginx;
mod renders;
mod scrapes;
mod workloads;
