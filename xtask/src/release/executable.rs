//! Reads the headers of a client for macOS or Windows, to check that the system would load it.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::setup::client_targets::{self, ClientTarget};
use crate::shell;

const MACH_O_MAGIC: u32 = 0xfeed_facf;
const MACH_O_HEADER_SIZE: usize = 32;
const CPU_AMD64: u32 = 0x0100_0007;
const CPU_ARM64: u32 = 0x0100_000c;
const MH_EXECUTE: u32 = 2;
/// The flags which say that each imported symbol belongs to a named library: `MH_NOUNDEFS` and `MH_TWOLEVEL`.
const BOUND_SYMBOLS: u32 = 0x81;
const LC_LOAD_DYLIB: u32 = 0xc;
const LC_CODE_SIGNATURE: u32 = 0x1d;
const SIGNATURE_MAGIC: [u8; 4] = [0xfa, 0xde, 0x0c, 0xc0];

/// Fails if `program` is not for `target`, or if it needs a library that the system lacks.
pub(super) fn check_format(program: &Path, target: ClientTarget) -> Result<()> {
    let read = || fs::read(program).context("cannot read the file");
    let checked = match target {
        ClientTarget::Windows => check_windows(program),
        ClientTarget::MacArm64 => check_mac(&read()?, CPU_ARM64),
        ClientTarget::MacAmd64 => check_mac(&read()?, CPU_AMD64),
    };
    checked.with_context(|| format!("{} would not start on {}", program.display(), target.rust_target()))
}

fn check_windows(program: &Path) -> Result<()> {
    let headers = shell::read_output(Command::new("x86_64-w64-mingw32-objdump").arg("-p").arg(program))?;
    ensure!(headers.contains("pei-x86-64") && headers.contains("(Windows CUI)"), "it is no console program");
    // The names of MinGW's own libraries, such as libwinpthread-1.dll, start with `lib`.
    ensure!(!headers.contains("DLL Name: lib"), "it needs a library of MinGW");
    Ok(())
}

fn check_mac(bytes: &[u8], cpu: u32) -> Result<()> {
    let rest = |offset: usize| bytes.get(offset..).context("the file is cut off");
    let word = |offset| rest(offset)?.first_chunk().copied().map(u32::from_le_bytes).context("the file is cut off");
    ensure!([word(0)?, word(4)?, word(12)?] == [MACH_O_MAGIC, cpu, MH_EXECUTE], "it is no program for this processor");
    ensure!(word(24)? & BOUND_SYMBOLS == BOUND_SYMBOLS, "it has symbols that belong to no library");
    let mut libraries = Vec::new();
    let mut is_signed = false;
    let mut command = MACH_O_HEADER_SIZE;
    for _ in 0..word(16)? {
        match word(command)? {
            LC_LOAD_DYLIB => {
                let name = rest(command + word(command + 8)? as usize)?.split(|byte| *byte == 0).next();
                libraries.push(String::from_utf8_lossy(name.unwrap_or_default()).into_owned());
            }
            LC_CODE_SIGNATURE => is_signed = rest(word(command + 8)? as usize)?.starts_with(&SIGNATURE_MAGIC),
            _ => {}
        }
        command += word(command + 4)? as usize;
    }
    ensure!(is_signed || cpu != CPU_ARM64, "it has no signature, which macOS requires on arm64");
    let mut expected = client_targets::FRAMEWORKS.map(|(name, _)| client_targets::framework_path(name)).to_vec();
    expected.extend(["/usr/lib/libSystem.B.dylib", "/usr/lib/libiconv.2.dylib"].map(str::to_owned));
    libraries.sort();
    ensure!(libraries == expected, "it loads {libraries:?} instead of {expected:?}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_of(words: &[u32], cpu: u32) -> String {
        let bytes: Vec<_> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        check_mac(&bytes, cpu).unwrap_err().to_string()
    }

    #[test]
    fn refuses_programs_that_a_mac_would_not_start() {
        let header = |cpu| [MACH_O_MAGIC, cpu, 0, MH_EXECUTE, 0, 0, BOUND_SYMBOLS, 0];
        assert!(error_of(&[MACH_O_MAGIC], CPU_ARM64).contains("cut off"));
        assert!(error_of(&header(CPU_AMD64), CPU_ARM64).contains("processor"));
        assert!(error_of(&header(CPU_ARM64), CPU_ARM64).contains("no signature"));
        assert!(error_of(&header(CPU_AMD64), CPU_AMD64).contains("Security.framework"));
    }
}
