//! Opens files that contain flows, such as journals and tapes. These files show which workloads call each other, so
//! only their owner may read them.

use rustix::fs::OFlags;
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The permissions of a new file: its owner may read and write it.
pub const MODE: u32 = 0o600;

/// Opens a file with `options`. A new file gets the permissions `mode`.
///
/// Symbolic links are refused, because another user could create one to choose which file is opened. As an exception,
/// links below `/dev` and `/proc` are allowed, because shells pass pipes as links, such as `/dev/fd/63`. One risk
/// remains: `/dev/shm` is below `/dev` too, and other users can create links there.
pub fn open(path: &Path, mode: u32, options: &mut OpenOptions) -> io::Result<File> {
    let follow_links = ["/dev", "/proc"].iter().any(|folder| path.starts_with(folder));
    let flags = if follow_links { OFlags::empty() } else { OFlags::NOFOLLOW };
    options.mode(mode).custom_flags(flags.bits().cast_signed()).open(path).map_err(|error| {
        if error.raw_os_error() == Some(Errno::LOOP.raw_os_error()) && !follow_links {
            return io::Error::new(io::ErrorKind::InvalidInput, "symbolic links are not allowed here");
        }
        error
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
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
}
