//! Finds the files that a program of this machine needs in an image or in a virtual machine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Without this file, the loader finds no library outside its default folders, such as those of a second GCC.
const LOADER_CACHE: &str = "/etc/ld.so.cache";

/// Returns the libraries in the output of `ldd`, and the loader's cache. Each must keep its path.
pub(crate) fn list_needed_files(ldd: &str) -> BTreeSet<PathBuf> {
    // A heading is the path of a program, followed by a colon.
    let libraries = ldd.split_whitespace().filter(|word| word.starts_with('/') && !word.ends_with(':'));
    let mut files: BTreeSet<_> = libraries.map(PathBuf::from).collect();
    if !files.is_empty() && Path::new(LOADER_CACHE).exists() {
        files.insert(LOADER_CACHE.into());
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dynamic_program_needs_its_libraries_and_the_cache() {
        let ldd = "/usr/sbin/ip:\n\tlinux-vdso.so.1 (0x00007ffd)\n\tlibgcc_s.so.1 => /opt/lib/libgcc_s.so.1 (0x7f1)\n\
                   \t/lib64/ld-linux-x86-64.so.2 (0x7f2)\n";
        let mut files = list_needed_files(ldd);
        assert_eq!(files.remove(Path::new(LOADER_CACHE)), Path::new(LOADER_CACHE).exists());
        assert_eq!(files, ["/lib64/ld-linux-x86-64.so.2", "/opt/lib/libgcc_s.so.1"].map(PathBuf::from).into());
        assert_eq!(list_needed_files("\tstatically linked\n"), BTreeSet::new());
    }
}
