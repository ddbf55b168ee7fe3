//! Marks the failures that a healthy cluster has too. Alerts, Events, `why` and the page only read these marks.

mod optional_names;
mod stray_clients;

pub(crate) use optional_names::mark_optional_name;
pub(crate) use stray_clients::StrayClients;
