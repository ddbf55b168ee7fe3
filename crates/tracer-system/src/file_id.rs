//! The identity of a file, which stays the same when the file is renamed.

use std::fs::File;
use std::io;
use std::path::Path;

/// The file system of a file, and its number there: the inode on Unix, the file index on Windows. A new file can reuse
/// the number of a deleted file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FileId(u64, u64);

#[cfg(unix)]
impl FileId {
    pub fn of(file: &File) -> io::Result<Self> {
        file.metadata().map(|metadata| Self::from_metadata(&metadata))
    }

    /// Returns the identity of the file at `path`. The file is not opened, because opening a named pipe can block.
    pub fn at(path: &Path) -> io::Result<Self> {
        path.metadata().map(|metadata| Self::from_metadata(&metadata))
    }

    fn from_metadata(metadata: &std::fs::Metadata) -> Self {
        use std::os::unix::fs::MetadataExt;
        Self(metadata.dev(), metadata.ino())
    }
}

#[cfg(windows)]
impl FileId {
    pub fn of(file: &File) -> io::Result<Self> {
        winapi_util::file::information(file).map(|file| Self(file.volume_serial_number(), file.file_index()))
    }

    pub fn at(path: &Path) -> io::Result<Self> {
        Self::of(winapi_util::Handle::from_path_any(path)?.as_file())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn follows_a_renamed_file_and_distinguishes_its_successor() {
        let folder = tempfile::tempdir().unwrap();
        let (path, rotated) = (folder.path().join("flows"), folder.path().join("flows.1"));
        let id = FileId::of(&File::create(&path).unwrap()).unwrap();
        fs::rename(&path, &rotated).unwrap();
        File::create(&path).unwrap();
        assert_eq!(FileId::at(&rotated).unwrap(), id);
        assert_ne!(FileId::at(&path).unwrap(), id);
    }
}
