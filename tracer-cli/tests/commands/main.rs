//! Tests the commands of the client. The tests need no root. Only the ignored tests of the page need a browser.

#![expect(clippy::unwrap_used, reason = "in a test an unwrap is an assertion with a line number")]

mod ambient;
mod analyze;
mod apps;
mod cli;
mod derived;
mod explain;
mod gaps;
mod generated;
mod gateway_guards;
mod guard;
mod hostile;
mod impact;
mod input_files;
mod observe;
mod page;
mod passwords;
mod replay;
mod repositories;
mod setup;
mod truth;
mod why;
