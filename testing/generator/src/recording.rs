//! The file with the cases of one run and their real results. It is JSON, compressed with gzip.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;

use anyhow::{Context, Result};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::case::{Call, Origin};
use crate::truth::Truth;

/// A case after it has run.
#[derive(Clone, Serialize, Deserialize)]
pub struct RecordedCase {
    pub origin: Origin,
    /// The objects that differ between cases, as the API server returned them.
    pub objects: Vec<Value>,
    pub calls: Vec<(Call, Truth)>,
}

/// The cases of one run.
#[derive(Serialize, Deserialize)]
pub struct Recording {
    /// The objects that all cases share.
    pub world: Vec<Value>,
    pub cases: Vec<RecordedCase>,
}

impl Recording {
    pub fn read(file: &Path) -> Result<Self> {
        let mut json = Vec::new();
        let read = File::open(file).and_then(|file| GzDecoder::new(file).read_to_end(&mut json));
        read.with_context(|| format!("cannot read {}", file.display()))?;
        serde_json::from_slice(&json).with_context(|| format!("{} is not a recording", file.display()))
    }

    pub fn write(&self, file: &Path) -> Result<()> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&serde_json::to_vec(self)?)?;
        fs::write(file, encoder.finish()?).with_context(|| format!("cannot write {}", file.display()))
    }
}
