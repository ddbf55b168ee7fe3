//! A copy of stdin, for commands that search backwards or read their source several times.

use std::io;
use std::path::PathBuf;

/// A copy of stdin in a temporary file that only this user can read. Dropping the value deletes the file.
#[derive(Debug)]
pub struct StdinCopy {
    _file: TemporaryFile,
}

impl StdinCopy {
    /// Copies stdin. Returns the `StdinCopy` and the path of its file.
    pub fn create() -> io::Result<(Self, PathBuf)> {
        let (mut file, path) = create_file()?;
        io::copy(&mut io::stdin().lock(), &mut file)?;
        Ok((Self { _file: file }, path))
    }
}

#[cfg(target_os = "linux")]
type TemporaryFile = std::fs::File;

/// Creates a file without a name, which disappears even if the process is killed.
#[cfg(target_os = "linux")]
fn create_file() -> io::Result<(TemporaryFile, PathBuf)> {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::PermissionsExt;
    let file = tempfile::tempfile()?;
    file.set_permissions(std::fs::Permissions::from_mode(tracer_system::private_file::MODE))?;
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
