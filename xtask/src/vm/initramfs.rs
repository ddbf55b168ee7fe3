//! The root file system of a guest (a virtual machine): init, kernel modules, the programs to run, and the system
//! programs that they call.
//!
//! The kernel unpacks this file system from a cpio archive in the format `newc`
//! (`Documentation/driver-api/early-userspace/buffer-format.rst` of the kernel).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::json;

use crate::libraries::list_needed_files;
use crate::setup::kernel::KernelPackage;
use crate::shell;

/// The system programs that the kernel tests call.
const SYSTEM_PROGRAMS: [&str; 8] = ["sh", "bash", "timeout", "mount", "umount", "ip", "iptables", "ip6tables"];

/// The folder of this project's programs in a guest.
pub(super) const PROGRAM_FOLDER: &str = "/programs";

/// A program that a guest runs.
pub(super) struct GuestProgram<'a> {
    /// The program's name in messages.
    pub(super) name: &'a str,
    pub(super) path: &'a Path,
    pub(super) args: &'a [String],
}

/// The files of a guest that are the same for every kernel.
pub(super) struct Userland {
    files: CpioArchive,
    /// The `strip` for the guest's architecture.
    strip: &'static str,
}

impl Userland {
    /// Copies the system programs from this machine, with their shared libraries and those of `programs`. So the guests
    /// run exactly the same test program as this machine.
    pub(super) fn copy_from_host(programs: &[&Path]) -> Result<Self> {
        let mut files = CpioArchive::default();
        let mut programs_with_libraries: Vec<_> = programs.iter().map(PathBuf::from).collect();
        for name in SYSTEM_PROGRAMS {
            let path = shell::find_program(name).with_context(|| format!("{name} is not in the PATH"))?;
            files.add_file(&format!("/bin/{name}"), &read_file(&path)?);
            programs_with_libraries.push(path);
        }
        // iptables loads an extension library for each match (`-m owner`) and each target (`-j REDIRECT`) in a rule.
        let extensions = iptables_extensions(&programs_with_libraries)?;
        programs_with_libraries.extend(extensions.iter().cloned());
        for library in shared_libraries(&programs_with_libraries)?.into_iter().chain(extensions) {
            files.add_file(&library.to_string_lossy(), &read_file(&library)?);
        }
        Ok(Self { files, strip: "strip" })
    }

    /// Takes the system programs from a folder with unpacked packages for arm64.
    pub(super) fn copy_from_arm64_root(root: &Path) -> Result<Self> {
        let mut userland = Self { files: CpioArchive::default(), strip: "aarch64-linux-gnu-strip" };
        userland.add_tree(root, Path::new("/"))?;
        Ok(userland)
    }

    /// Adds a program without its debug information, which would fill the guest's memory.
    pub(super) fn add_program(&mut self, program: &Path, to: &str, work_folder: &Path) -> Result<()> {
        let stripped = work_folder.join("stripped");
        shell::read_output(Command::new(self.strip).arg("--strip-debug").arg("-o").arg(&stripped).arg(program))?;
        self.add_tree(&stripped, Path::new(to))
    }

    /// Adds a file, a symbolic link, or all of these in a folder.
    pub(super) fn add_tree(&mut self, from: &Path, to: &Path) -> Result<()> {
        if let Ok(target) = fs::read_link(from) {
            self.files.add_link(&to.to_string_lossy(), &target.to_string_lossy());
        } else if from.is_dir() {
            for entry in fs::read_dir(from).with_context(|| format!("cannot read {}", from.display()))? {
                let name = entry?.file_name();
                self.add_tree(&from.join(&name), &to.join(&name))?;
            }
        } else {
            self.files.add_file(&to.to_string_lossy(), &read_file(from)?);
        }
        Ok(())
    }

    /// Returns the archive for one kernel.
    pub(super) fn archive(
        &self,
        kernel: &KernelPackage,
        cpus: usize,
        programs: &[GuestProgram<'_>],
    ) -> Result<Vec<u8>> {
        let mut archive = self.files.clone();
        // The kernel opens this device as stdin, stdout and stderr of init, before init can mount anything.
        archive.add_character_device("/dev/console", (5, 1));
        let mut modules = Vec::new();
        for module in required_modules(&kernel.modules())? {
            let path = format!("/modules/{}.ko", module.name);
            archive.add_file(&path, &module.content);
            modules.push(path);
        }
        let programs: Vec<_> = programs
            .iter()
            .map(|GuestProgram { name, path, args }| {
                let argv: Vec<_> = std::iter::once(guest_path(path)).chain(args.iter().cloned()).collect();
                json!({ "name": name, "argv": argv })
            })
            .collect();
        // The guest's `/init` reads `/plan.json`, loads the listed modules, and then runs the listed programs.
        let plan = json!({ "cpus": cpus, "modules": modules, "programs": programs });
        archive.add_file("/plan.json", plan.to_string().as_bytes());
        Ok(archive.finish())
    }
}

pub(super) fn guest_path(program: &Path) -> String {
    format!("{PROGRAM_FOLDER}/{}", program.file_name().unwrap_or_default().display())
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Returns the shared libraries of programs, with the paths at which the dynamic linker finds them.
fn shared_libraries(programs: &[PathBuf]) -> Result<BTreeSet<PathBuf>> {
    Ok(list_needed_files(&shell::read_output(Command::new("ldd").args(programs))?))
}

/// Returns iptables' extension libraries. They are in the folder `xtables` beside `libxtables.so`.
fn iptables_extensions(programs: &[PathBuf]) -> Result<Vec<PathBuf>> {
    let libraries = shared_libraries(programs)?;
    let loader = libraries.iter().find(|path| path.display().to_string().contains("/libxtables.so"));
    let loader = loader.context("iptables uses no libxtables")?;
    let loader = loader.canonicalize().with_context(|| format!("no {}", loader.display()))?;
    let folder = loader.with_file_name("xtables");
    let entries = fs::read_dir(&folder).with_context(|| format!("no iptables extensions in {}", folder.display()))?;
    let mut extensions: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    extensions.retain(|path| path.extension().is_some_and(|end| end == "so"));
    extensions.sort();
    Ok(extensions)
}

/// The kernel modules for the network interfaces of pods, and for the iptables rules that the tests and Istio use.
///
/// If a kernel has no file for one of these modules, we skip the module: it may be compiled into the kernel or merged
/// into another module. If the kernel really lacks the feature, the test that needs the feature fails.
const WANTED_MODULES: [&str; 30] = [
    "veth",
    "nf_tables",
    "nft_compat",
    "nft_chain_nat",
    "nft_counter",
    "nft_ct",
    "nft_limit",
    "nft_masq",
    "nft_nat",
    "nft_redir",
    "nft_reject_inet",
    "nft_reject_ipv4",
    "nft_reject_ipv6",
    "xt_tcpudp",
    "xt_addrtype",
    "xt_comment",
    "xt_conntrack",
    "xt_length",
    "xt_limit",
    "xt_mark",
    "xt_multiport",
    "xt_owner",
    "xt_statistic",
    "xt_string",
    "ts_bm",
    "xt_MASQUERADE",
    "xt_nat",
    "xt_REDIRECT",
    "ipt_REJECT",
    "ip6t_REJECT",
];

/// An uncompressed kernel module.
struct KernelModule {
    name: String,
    content: Vec<u8>,
}

/// Returns the modules of `WANTED_MODULES` that have a file in `folder`, together with their dependencies. Each module
/// comes after its dependencies.
fn required_modules(folder: &Path) -> Result<Vec<KernelModule>> {
    let mut files = BTreeMap::new();
    find_modules(folder, &mut files)?;
    let mut loader = ModuleLoader { files, done: BTreeSet::new(), loaded: Vec::new() };
    for name in WANTED_MODULES {
        loader.load(name)?;
    }
    Ok(loader.loaded)
}

struct ModuleLoader {
    files: BTreeMap<String, PathBuf>,
    done: BTreeSet<String>,
    loaded: Vec<KernelModule>,
}

impl ModuleLoader {
    fn load(&mut self, name: &str) -> Result<()> {
        let Some(file) = self.files.get(name) else { return Ok(()) };
        if !self.done.insert(name.to_owned()) {
            return Ok(());
        }
        let content = read_module(file)?;
        for dependency in dependencies_of(&content) {
            self.load(&dependency)?;
        }
        self.loaded.push(KernelModule { name: name.to_owned(), content });
        Ok(())
    }
}

/// Adds the file of each module to `files`, with the module's name as the key. Dashes in a file name become
/// underscores: `nf-log.ko` contains the module `nf_log`.
fn find_modules(folder: &Path, files: &mut BTreeMap<String, PathBuf>) -> Result<()> {
    let entries = fs::read_dir(folder).with_context(|| format!("no modules in {}", folder.display()))?;
    for path in entries.flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            find_modules(&path, files)?;
        } else if let Some((name, ".ko" | ".ko.xz")) = split_file_name(&path) {
            files.insert(name, path);
        }
    }
    Ok(())
}

fn split_file_name(path: &Path) -> Option<(String, &str)> {
    let name = path.file_name()?.to_str()?;
    let (stem, extension) = name.split_at(name.find(".ko")?);
    Some((stem.replace('-', "_"), extension))
}

fn read_module(file: &Path) -> Result<Vec<u8>> {
    let path = file.display();
    if file.extension().is_some_and(|end| end == "ko") {
        return fs::read(file).with_context(|| format!("cannot read {path}"));
    }
    // Decompress the module on this machine, because some kernels cannot load compressed modules.
    let output = Command::new("xz").arg("-dc").arg(file).output().context("cannot start xz")?;
    anyhow::ensure!(output.status.success(), "xz -dc {path}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}

/// Returns the dependencies of a module. The module's ELF section `.modinfo` consists of NUL-terminated strings. One of
/// these strings lists the dependencies, such as `depends=a,b`.
fn dependencies_of(module: &[u8]) -> Vec<String> {
    let strings = module.split(|byte| *byte == 0);
    let list = strings.into_iter().find_map(|string| string.strip_prefix(b"depends="));
    let list = String::from_utf8_lossy(list.unwrap_or_default()).into_owned();
    list.split(',').filter(|name| !name.is_empty()).map(|name| name.replace('-', "_")).collect()
}

/// A cpio archive. It is not compressed, because decompressing it would be slow on the guest's emulated processor.
#[derive(Clone, Default)]
struct CpioArchive {
    bytes: Vec<u8>,
    folders: BTreeSet<String>,
    entries: u32,
}

const FOLDER_MODE: u32 = 0o04_0755;
const PROGRAM_MODE: u32 = 0o10_0755;
const LINK_MODE: u32 = 0o12_0777;
const DEVICE_MODE: u32 = 0o02_0600;

impl CpioArchive {
    /// Adds a file at an absolute path. Every file is executable.
    fn add_file(&mut self, path: &str, content: &[u8]) {
        self.add_folders_of(path);
        self.add_entry(path, PROGRAM_MODE, (0, 0), content);
    }

    fn add_link(&mut self, path: &str, target: &str) {
        self.add_folders_of(path);
        self.add_entry(path, LINK_MODE, (0, 0), target.as_bytes());
    }

    fn add_character_device(&mut self, path: &str, number: (u32, u32)) {
        self.add_folders_of(path);
        self.add_entry(path, DEVICE_MODE, number, &[]);
    }

    fn finish(mut self) -> Vec<u8> {
        self.add_entry("TRAILER!!!", 0, (0, 0), &[]);
        self.bytes
    }

    /// Adds the folders above `path`, because the kernel does not create missing folders.
    fn add_folders_of(&mut self, path: &str) {
        let folders: Vec<_> = Path::new(path).ancestors().skip(1).map(|folder| folder.display().to_string()).collect();
        for folder in folders.into_iter().rev().filter(|folder| folder != "/") {
            if self.folders.insert(folder.clone()) {
                self.add_entry(&folder, FOLDER_MODE, (0, 0), &[]);
            }
        }
    }

    fn add_entry(&mut self, path: &str, mode: u32, (major, minor): (u32, u32), content: &[u8]) {
        let name = path.trim_start_matches('/');
        let size = u32::try_from(content.len()).expect("a file of less than 4 GB");
        let name_size = u32::try_from(name.len() + 1).expect("a path");
        self.entries += 1;
        // The fields are: inode, mode, uid, gid, links, time, size, device of the file system (major, minor), device
        // number (major, minor), length of the name, checksum.
        let fields = [self.entries, mode, 0, 0, 1, 0, size, 0, 0, major, minor, name_size, 0];
        self.bytes.extend(b"070701");
        for field in fields {
            self.bytes.extend(format!("{field:08x}").bytes());
        }
        self.bytes.extend(name.bytes());
        self.bytes.push(0);
        self.pad_to_four();
        self.bytes.extend(content);
        self.pad_to_four();
    }

    fn pad_to_four(&mut self) {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_dependencies_of_a_module() {
        assert_eq!(
            dependencies_of(b"\x7fELF\0\0license=GPL\0depends=nf_tables,x_tables\0name=nft_compat\0"),
            ["nf_tables", "x_tables"]
        );
        assert_eq!(dependencies_of(b"\x7fELF\0depends=\0retpoline=Y\0"), [""; 0]);
        assert_eq!(dependencies_of(b"\x7fELF"), [""; 0]);
    }

    #[test]
    fn derives_a_modules_name_from_its_file() {
        let name = |file: &str| split_file_name(Path::new(file)).map(|(name, _)| name);
        assert_eq!(name("/m/net/nf-log.ko").as_deref(), Some("nf_log"));
        assert_eq!(name("/m/veth.ko.xz").as_deref(), Some("veth"));
        assert_eq!(name("/m/modules.order"), None);
    }

    #[test]
    fn dependencies_are_loaded_first() {
        let folder = std::env::temp_dir().join(format!("xtask-modules-{}", std::process::id()));
        fs::create_dir_all(folder.join("net")).unwrap();
        fs::write(folder.join("net/veth.ko"), b"\0depends=b\0").unwrap();
        fs::write(folder.join("b.ko"), b"\0depends=c-d,gone\0").unwrap();
        fs::write(folder.join("c-d.ko"), b"\0depends=\0").unwrap();
        fs::write(folder.join("unwanted.ko"), b"\0depends=\0").unwrap();
        let loaded: Vec<_> = required_modules(&folder).unwrap().into_iter().map(|module| module.name).collect();
        fs::remove_dir_all(&folder).unwrap();
        assert_eq!(loaded, ["c_d", "b", "veth"]);
    }

    /// Returns name, mode and content of each entry, parsed as the kernel does.
    fn entries(mut bytes: &[u8]) -> Vec<(String, u32, Vec<u8>)> {
        let mut entries = Vec::new();
        while !bytes.is_empty() {
            let (header, rest) = bytes.split_at(110);
            let field = |index: usize| {
                let digits = str::from_utf8(&header[6 + 8 * index..][..8]).unwrap();
                usize::from_str_radix(digits, 16).unwrap()
            };
            assert_eq!(&header[..6], b"070701");
            let (size, name_size) = (field(6), field(11));
            let name = String::from_utf8(rest[..name_size - 1].to_vec()).unwrap();
            let content = (110 + name_size).next_multiple_of(4) - 110;
            entries.push((name, field(1) as u32, rest[content..content + size].to_vec()));
            bytes = &rest[(110 + content + size).next_multiple_of(4) - 110..];
        }
        entries
    }

    #[test]
    fn folders_precede_their_files() {
        let mut archive = CpioArchive::default();
        archive.add_file("/init", b"program");
        archive.add_file("/a/b/c", b"12345");
        archive.add_file("/a/d", b"");
        archive.add_character_device("/dev/console", (5, 1));
        let bytes = archive.finish();
        assert_eq!(bytes.len() % 4, 0);
        let found = entries(&bytes);
        let names: Vec<_> = found.iter().map(|(name, mode, _)| (name.as_str(), mode >> 12)).collect();
        let (folder, file, device) = (0o4, 0o10, 0o2);
        let expected = [
            ("init", file),
            ("a", folder),
            ("a/b", folder),
            ("a/b/c", file),
            ("a/d", file),
            ("dev", folder),
            ("dev/console", device),
            ("TRAILER!!!", 0),
        ];
        assert_eq!(names, expected);
        assert_eq!((found[0].2.as_slice(), found[3].2.as_slice()), (&b"program"[..], &b"12345"[..]));
    }
}
