//! Generates cases, and compares the answers of mesh-tracer with what a real Istio did in them. `README.md` describes
//! the method.
//!
//! This library needs no cluster. The programs in `bin` add the parts that do. All use mesh-tracer only through
//! its command line and its JSON, so they cannot repeat its mistakes.

pub mod random;
pub mod grammar;
pub mod case;
pub mod truth;
pub mod recording;
pub mod judge;
pub mod explain;
pub mod why;
pub mod shrink;
pub mod enforcement;
