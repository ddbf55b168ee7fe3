//! The locations that `--facts` or `-f` names, and stamps that show whether their files have changed.

use super::FactsError;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Maximum size of one file. A limit is needed because a device file such as `/dev/zero` is endless. The dump of a
/// whole cluster fits within this limit.
const MAX_BYTES: u64 = 1 << 30;

/// Standard input, a file or a directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FactsLocation {
    Stdin,
    Path(PathBuf),
}

/// The path of a file or directory, with its device, inode, size and modification time. `None` instead of these values
/// means that the path does not exist.
pub(super) type FileStamp = (PathBuf, Option<(u64, u64, u64, i64, i64)>);

/// All locations of `--facts` or `-f`.
pub(super) struct FactsLocations {
    inputs: Vec<FactsInput>,
}

struct FactsInput {
    location: FactsLocation,
    /// The text of an input that can be read only once: standard input or a pipe.
    text: Option<String>,
}

impl FactsLocations {
    pub(super) fn new(paths: &[PathBuf]) -> Result<Self, FactsError> {
        if paths.iter().filter(|path| is_stdin(path)).count() > 1 {
            return Err(FactsError::StdinTwice);
        }
        let location =
            |path: &PathBuf| if is_stdin(path) { FactsLocation::Stdin } else { FactsLocation::Path(path.clone()) };
        Ok(Self { inputs: paths.iter().map(|path| FactsInput { location: location(path), text: None }).collect() })
    }

    pub(super) fn can_change(&self) -> bool {
        self.inputs.iter().any(|input| input.text.is_none() && input.location != FactsLocation::Stdin)
    }

    /// Returns the stamps of all files that can change.
    pub(super) fn stamps(&self) -> Vec<FileStamp> {
        let mut stamps = Vec::new();
        for FactsInput { location, text } in &self.inputs {
            if let (FactsLocation::Path(path), None) = (location, text) {
                stamps.push(file_stamp(path.clone()));
                stamps.extend(files_in(path).unwrap_or_default().into_iter().map(file_stamp));
            }
        }
        stamps
    }

    /// Calls `handle` with the text of each file or of standard input, in the order of the locations. The files of a
    /// directory are sorted by name.
    pub(super) fn read(
        &mut self,
        mut handle: impl FnMut(&FactsLocation, &str) -> Result<(), FactsError>,
    ) -> Result<(), FactsError> {
        for FactsInput { location, text: stored } in &mut self.inputs {
            if let Some(text) = stored {
                handle(location, text)?;
                continue;
            }
            let path = match &*location {
                FactsLocation::Stdin => {
                    let text = read_text(location, io::stdin().lock())?;
                    handle(location, stored.insert(text))?;
                    continue;
                }
                FactsLocation::Path(path) => path,
            };
            let unreadable = |error| FactsError::Unreadable { place: location.clone(), error };
            let metadata = fs::metadata(path).map_err(unreadable)?;
            if metadata.is_dir() {
                let files = files_in(path).map_err(unreadable)?;
                if files.is_empty() {
                    return Err(FactsError::EmptyDirectory(path.clone()));
                }
                for file in files {
                    let location = FactsLocation::Path(file.clone());
                    handle(&location, &read_file(&location, &file)?)?;
                }
                continue;
            }
            let text = read_file(location, path)?;
            handle(location, &text)?;
            if !metadata.is_file() {
                *stored = Some(text);
            }
        }
        Ok(())
    }
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Returns the YAML and JSON files of a directory, sorted by name.
///
/// Hidden files are ignored, because they may be temporary files of an editor.
fn files_in(path: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let is_hidden = file.file_name().is_none_or(|name| name.as_encoded_bytes().starts_with(b"."));
        let has_facts =
            file.extension().is_some_and(|extension| ["yaml", "yml", "json"].iter().any(|e| extension == *e));
        if has_facts && !is_hidden && !file.is_dir() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

fn file_stamp(path: PathBuf) -> FileStamp {
    let stamp =
        fs::metadata(&path).ok().map(|file| (file.dev(), file.ino(), file.len(), file.mtime(), file.mtime_nsec()));
    (path, stamp)
}

fn read_file(location: &FactsLocation, path: &Path) -> Result<String, FactsError> {
    let file = File::open(path).map_err(|error| FactsError::Unreadable { place: location.clone(), error })?;
    read_text(location, file)
}

fn read_text(location: &FactsLocation, from: impl Read) -> Result<String, FactsError> {
    let mut bytes = Vec::new();
    let read = from.take(MAX_BYTES + 1).read_to_end(&mut bytes);
    read.map_err(|error| FactsError::Unreadable { place: location.clone(), error })?;
    if bytes.len() as u64 > MAX_BYTES {
        return Err(FactsError::TooLarge { place: location.clone(), limit: MAX_BYTES });
    }
    String::from_utf8(bytes)
        .map_err(|error| FactsError::NotText { place: location.clone(), offset: error.utf8_error().valid_up_to() })
}

impl fmt::Display for FactsLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FactsLocation::Stdin => f.write_str("standard input"),
            FactsLocation::Path(path) => path.display().fmt(f),
        }
    }
}
