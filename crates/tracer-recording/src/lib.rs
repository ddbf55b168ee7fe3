//! The recorded formats (tapes, journals, inventories), and the steps from the engine's output to a record's line.
//!
//! The daemon writes these files and the client reads them, on any system. Every release reads the files of all earlier
//! releases (`docs/releases.md`).

pub mod joined;
pub mod lines;
pub mod record_cache;
pub mod answers;
pub mod survey;
pub mod fair;
mod key_hasher;
pub mod retention;
pub mod aggregate;
pub mod output;
pub mod fold;
pub mod journal;
pub mod inventory;
pub mod tape;
mod unpacked;
pub mod replay;
pub mod waiting;
