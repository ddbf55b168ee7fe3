//! `guest-init`: the first process of a virtual machine that `cargo xtask vm` boots.
//!
//! It mounts the file systems, runs the programs of `/plan.json` one after the other, and powers off. All output goes
//! to the second serial port, because the kernel writes to the first. `guest-init` begins its own lines with the prefix
//! `guest: `, and `xtask/src/vm/guest.rs` parses these lines.

use std::ffi::CStr;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, mount};
use rustix::system::{RebootCommand, finit_module, reboot, uname};
use serde::Deserialize;

const SERIAL_PORT: &str = "/dev/ttyS1";

/// The PATH of the programs.
const SEARCH_PATH: &str = "/bin:/sbin:/usr/bin:/usr/sbin";

fn main() {
    if let Err(error) = mount_all().and_then(|()| run_and_report()) {
        // The second serial port may be missing, so print to stderr. The kernel has connected stderr to the first
        // serial port.
        eprintln!("guest: failed {error:#}");
    }
    if let Err(error) = reboot(RebootCommand::PowerOff) {
        eprintln!("guest: cannot power off: {error}; is this process number 1 of a virtual machine?");
    }
}

/// Runs the plan and reports the result to the second serial port. Closing the port waits until everything is sent, so
/// the power-off loses no output.
fn run_and_report() -> Result<()> {
    let mut port =
        File::options().write(true).open(SERIAL_PORT).with_context(|| format!("cannot open {SERIAL_PORT}"))?;
    match run_plan(&mut port) {
        Ok(()) => writeln!(port, "guest: done"),
        Err(error) => writeln!(port, "guest: failed {error:#}"),
    }
    .context("cannot write to the serial port")
}

fn run_plan(port: &mut File) -> Result<()> {
    let GuestPlan { cpus, modules, programs } = GuestPlan::read()?;
    let usable = std::thread::available_parallelism().context("cannot count the CPUs")?.get();
    ensure!(usable == cpus, "the kernel runs on {usable} of {cpus} CPUs");
    for module in &modules {
        load_module(module)?;
    }
    enable_loopback(SEARCH_PATH)?;
    writeln!(port, "guest: up {}", kernel_release())?;
    for program in programs {
        run_program(port, &program)?;
    }
    Ok(())
}

fn run_program(port: &mut File, GuestProgram { name, argv }: &GuestProgram) -> Result<()> {
    let (path, args) = argv.split_first().with_context(|| format!("{name} has no program"))?;
    writeln!(port, "guest: begin {name}")?;
    let mut command = Command::new(path);
    // The programs start in /tmp, so that tests can write files into their current folder.
    command.args(args).current_dir("/tmp").env_clear().env("PATH", SEARCH_PATH);
    command.stdin(Stdio::null()).stdout(port.try_clone()?).stderr(port.try_clone()?);
    let status = command.status().with_context(|| format!("cannot start {path}"))?;
    writeln!(port, "guest: end {name}: {status}")?;
    Ok(())
}

/// The file systems to mount, as pairs of type and mount point. These file systems have no device, so `mount_all`
/// passes the type in place of a device name.
const MOUNTS: [(&str, &str); 8] = [
    ("proc", "/proc"),
    ("sysfs", "/sys"),
    ("devtmpfs", "/dev"),
    ("tmpfs", "/tmp"),
    ("tmpfs", "/run"),
    ("cgroup2", "/sys/fs/cgroup"),
    ("bpf", "/sys/fs/bpf"),
    ("tracefs", "/sys/kernel/tracing"),
];

fn mount_all() -> Result<()> {
    for (fs_type, target) in MOUNTS {
        // The kernel itself creates the folders below /sys.
        if !target.starts_with("/sys/") {
            fs::create_dir_all(target).with_context(|| format!("cannot create {target}"))?;
        }
        mount(fs_type, target, fs_type, MountFlags::empty(), None::<&CStr>)
            .with_context(|| format!("cannot mount {fs_type} on {target}"))?;
    }
    Ok(())
}

fn load_module(module: &Path) -> Result<()> {
    let path = module.display();
    let file = File::open(module).with_context(|| format!("cannot open module {path}"))?;
    finit_module(&file, c"", 0).with_context(|| format!("cannot load module {path}"))
}

fn enable_loopback(path: &str) -> Result<()> {
    let status = Command::new("ip").args(["link", "set", "lo", "up"]).env("PATH", path).status();
    let status = status.context("cannot start ip")?;
    ensure!(status.success(), "ip link set lo up: {status}");
    Ok(())
}

fn kernel_release() -> String {
    uname().release().to_string_lossy().into_owned()
}

const PLAN_FILE: &str = "/plan.json";

/// The modules to load and the programs to run. `cargo xtask vm` writes this plan into the machine's initramfs.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GuestPlan {
    /// The number of CPUs that must be online.
    cpus: usize,
    /// The kernel modules, in the order in which they can be loaded.
    modules: Vec<PathBuf>,
    programs: Vec<GuestProgram>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GuestProgram {
    /// The name of the program in messages.
    name: String,
    argv: Vec<String>,
}

impl GuestPlan {
    fn read() -> Result<Self> {
        let text = fs::read_to_string(PLAN_FILE).with_context(|| format!("cannot read {PLAN_FILE}"))?;
        serde_json::from_str(&text).with_context(|| format!("{PLAN_FILE} is not a valid plan"))
    }
}
