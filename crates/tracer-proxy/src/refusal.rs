//! A refusal of configuration, which both the log and the state can show.

use crate::Name;
use jiff::Timestamp;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ConfigKind {
    Listener,
    Cluster,
    Route,
    Secret,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RefusedConfig {
    pub kind: ConfigKind,
    /// The name of the resource, such as `0.0.0.0_8443`.
    pub name: Option<Name>,
    /// Envoy's error.
    pub error: Option<Name>,
    /// The last attempt.
    pub time: Option<Timestamp>,
}

/// Envoy's words for a resource that violates its schema. The error also quotes the whole resource.
pub(crate) const INVALID_PROTO: &str = "Proto constraint validation failed";

/// Returns one line of an error, without the quoted resource. A resource may hold a key, such as in a route's header.
pub(crate) fn describe_refusal(error: &str) -> Name {
    let error = error.find(INVALID_PROTO).map_or(error, |start| &error[start..]);
    let line = error.lines().next().unwrap_or_default();
    let end = line.find("): ").filter(|_| line.starts_with(INVALID_PROTO)).map_or(line.len(), |end| end + 1);
    tracer_text::message(&remove_script(line[..end].trim())).into()
}

/// Lua's errors have the form `[string "START OF THE SCRIPT"]:LINE: TEXT`, and the text may quote the script too.
fn remove_script(error: &str) -> String {
    let Some((start, rest)) = error.split_once("[string \"") else { return error.to_owned() };
    let line = rest.split("\"]:").skip(1).find_map(|after| after.split_once(':')?.0.parse::<u32>().ok());
    format!("{start}{}a Lua script", line.map_or_default(|line| format!("line {line} of ")))
}
