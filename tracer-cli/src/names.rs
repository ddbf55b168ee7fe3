//! Names as kubectl, istioctl and curl take them.
//!
//! Parsing needs no facts, and yields every way to read a name. The facts or the records then decide which reading
//! applies.

mod object_name;
mod suggest;

pub use object_name::{NameKind, NameReading, ObjectName};
pub use suggest::{did_you_mean, list_choices, near_matches};
