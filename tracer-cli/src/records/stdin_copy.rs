//! A copy of stdin or of another pipe, for commands that read their source several times.

use super::journal_text::MAX_BYTES;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

/// A copy of stdin in a temporary file that only this user can read. Dropping the value deletes the file.
#[derive(Debug)]
pub struct StdinCopy {
    _file: TemporaryFile,
}

impl StdinCopy {
    /// Returns whether a path is `-` or a pipe, such as the shell's `<(zcat FILE)`.
    pub fn is_needed(source: &Path) -> bool {
        source.as_os_str() == "-" || fs::metadata(source).is_ok_and(|file| !file.is_file() && !file.is_dir())
    }

    /// Copies a pipe, or stdin for `-`. Returns the `StdinCopy` and the path of its file.
    pub fn create(source: &Path) -> io::Result<(Self, PathBuf)> {
        let from: Box<dyn Read> =
            if source.as_os_str() == "-" { Box::new(io::stdin()) } else { Box::new(open_pipe(source)?) };
        let (mut file, path) = create_file()?;
        if io::copy(&mut from.take(MAX_BYTES + 1), &mut file)? > MAX_BYTES {
            return Err(io::Error::other(format!("it has more than {MAX_BYTES} bytes")));
        }
        Ok((Self { _file: file }, path))
    }
}

fn open_pipe(path: &Path) -> io::Result<impl Read + use<>> {
    let file = File::open(path)?;
    // A device such as /dev/zero is endless. /dev/null is empty.
    #[cfg(unix)]
    if std::os::unix::fs::FileTypeExt::is_char_device(&file.metadata()?.file_type()) {
        return Ok(file.take(1 << 20));
    }
    Ok(file.take(u64::MAX))
}

#[cfg(target_os = "linux")]
type TemporaryFile = File;

/// Creates a file without a name, which disappears even if the process is killed.
#[cfg(target_os = "linux")]
fn create_file() -> io::Result<(TemporaryFile, PathBuf)> {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::PermissionsExt;
    let file = tempfile::tempfile()?;
    file.set_permissions(fs::Permissions::from_mode(tracer_system::private_file::MODE))?;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd()).into();
    Ok((file, path))
}

#[cfg(not(target_os = "linux"))]
type TemporaryFile = tempfile::NamedTempFile;

/// Creates a file with a name, because these systems cannot open a file again without one.
#[cfg(not(target_os = "linux"))]
fn create_file() -> io::Result<(TemporaryFile, PathBuf)> {
    let file = TemporaryFile::new()?;
    let path = file.path().to_owned();
    Ok((file, path))
}
