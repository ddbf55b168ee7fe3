//! Opens files that contain flows, such as journals and tapes. These files show which workloads call each other, so
//! only their owner may read them.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

/// The permissions of a new file: its owner may read and write it.
pub const MODE: u32 = 0o600;

/// Opens a file with `options`. A new file gets the permissions `mode`.
///
/// Symbolic links are refused, because another user could create one to choose which file is opened. Links to file
/// descriptors are allowed, because shells pass pipes that way, such as `/dev/fd/63`.
#[cfg(unix)]
pub fn open(path: &Path, mode: u32, options: &mut OpenOptions) -> io::Result<File> {
    use rustix::fs::OFlags;
    use rustix::io::Errno;
    use std::os::unix::fs::OpenOptionsExt;
    let follow_links = is_descriptor_link(path);
    let flags = if follow_links { OFlags::empty() } else { OFlags::NOFOLLOW };
    options.mode(mode).custom_flags(flags.bits().cast_signed()).open(path).map_err(|error| {
        if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) && !follow_links {
            return io::Error::new(io::ErrorKind::InvalidInput, "symbolic links are not allowed here");
        }
        error
    })
}

/// Fails, because Windows has no file modes. Only the daemon writes such files.
#[cfg(not(unix))]
pub fn open(_path: &Path, _mode: u32, _options: &mut OpenOptions) -> io::Result<File> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "this system has no file modes"))
}

/// Returns whether the path is one of the system's names for a file descriptor. The prefix `/dev` is not enough,
/// because every user can create links in `/dev/shm`.
#[cfg(unix)]
fn is_descriptor_link(path: &Path) -> bool {
    let parts: Vec<&str> = path.to_str().unwrap_or_default().split('/').collect();
    matches!(parts[..], ["", "dev", "stdin" | "stdout" | "stderr"] | ["", "dev", "fd", _] | ["", "proc", _, "fd", _])
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn creates_private_files_and_refuses_symbolic_links() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("flows");
        open(&path, MODE, OpenOptions::new().create(true).append(true)).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let link = dir.path().join("link");
        symlink(dir.path().join("target"), &link).unwrap();
        let error = open(&link, MODE, OpenOptions::new().create(true).append(true)).unwrap_err();
        assert!(error.to_string().contains("symbolic link"), "{error}");
        assert!(!dir.path().join("target").exists());
        open(Path::new("/dev/stdin"), MODE, OpenOptions::new().read(true)).unwrap();
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn refuses_a_link_in_shared_memory_but_follows_a_link_to_a_pipe() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let link = dir.path().join("link");
        symlink(dir.path().join("target"), &link).unwrap();
        let error = open(&link, MODE, OpenOptions::new().create(true).append(true)).unwrap_err();
        assert!(error.to_string().contains("symbolic link"), "{error}");
        let (_reader, writer) = io::pipe().unwrap();
        for folder in ["/dev/fd", "/proc/self/fd"] {
            let path = format!("{folder}/{}", writer.as_raw_fd());
            open(Path::new(&path), MODE, OpenOptions::new().append(true)).unwrap();
        }
    }
}
