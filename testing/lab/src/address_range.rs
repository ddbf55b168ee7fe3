//! Addresses that only one test on this machine has at a time.
//!
//! Network namespaces keep the traffic of two meshes apart. But a tracer sees the whole kernel, and can often tell only
//! by the addresses whether a packet belongs to its mesh.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, Result, bail};

use crate::run::RUNS_FOLDER;

/// The values of N in 10.N.0.0/16. No Service, cluster or benchmark of the lab has them.
const NUMBERS: Range<u8> = 100..170;

/// The addresses 10.N.0.0/16 for pods and 198.18.N.0/24 for nodes. They are reserved until this value is dropped.
#[derive(Debug)]
pub struct AddressRange {
    number: u8,
    _lock: File,
}

impl AddressRange {
    pub fn reserve() -> Result<Self> {
        let folder = Path::new(RUNS_FOLDER).join("ranges");
        fs::create_dir_all(&folder).with_context(|| format!("cannot create {}; run as root", folder.display()))?;
        // Take the range that was reserved longest ago, because the sockets of a finished test may still send packets.
        let mut ranges: Vec<_> = NUMBERS.map(|number| (number, folder.join(number.to_string()))).collect();
        ranges.sort_by_cached_key(|(_, file)| file.metadata().and_then(|metadata| metadata.modified()).ok());
        for (number, file) in ranges {
            let lock = File::create(&file).with_context(|| format!("cannot create {}", file.display()))?;
            if lock.try_lock().is_ok() {
                return Ok(Self { number, _lock: lock });
            }
        }
        bail!("cannot reserve addresses: all {} ranges are in use; try fewer tests at once", NUMBERS.len())
    }

    pub fn pod_ip(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.number, 1, host)
    }
}

/// Moves the addresses of pods and nodes, as the files of a mesh have them, into the range.
pub(crate) fn translate(range: Option<&AddressRange>, text: &str) -> String {
    let Some(AddressRange { number, .. }) = range else { return text.to_owned() };
    text.replace("10.244.", &format!("10.{number}.")).replace("192.0.2.", &format!("198.18.{number}."))
}
