//! The hardware that QEMU emulates for a guest.
//!
//! Processors are always emulated, because xtask itself often runs in a virtual machine without hardware virtualisation.

use std::process::Command;

use crate::architecture::Architecture;

/// The hardware of a guest.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub(crate) enum Machine {
    /// One amd64 CPU
    Amd64,
    /// 32 amd64 CPUs
    ManyCpus,
    /// One arm64 CPU
    Arm64,
}

/// On newer models than `qemu64`, the kernel copies memory with `rep movsb`, which QEMU emulates byte by byte.
const PC: &str = "-cpu qemu64 -serial chardev:console -serial chardev:report";

/// The board has only one serial port, so a PCI card adds two that have the same names as on a PC.
const ARM_SERVER: &str = "-machine virt -cpu neoverse-n1 -device pci-serial-2x,chardev1=console,chardev2=report";

/// The guest's clock advances by 1 ns for each instruction, and skips idle time. So the timeouts of proxies and probes
/// hold on a slow or busy host. With 32 CPUs, this clock makes the boot too slow.
const COUNTED_TIME: &str = "-icount shift=0,sleep=off";

impl Machine {
    pub(super) fn architecture(self) -> Architecture {
        match self {
            Self::Amd64 | Self::ManyCpus => Architecture::Amd64,
            Self::Arm64 => Architecture::Arm64,
        }
    }

    pub(super) fn cpus(self) -> usize {
        if self == Self::ManyCpus { 32 } else { 1 }
    }

    /// Returns QEMU's command. The caller defines `console` and `report`, the character devices of the two serial ports.
    pub(super) fn qemu(self) -> Command {
        let (program, options): (_, &[&str]) = match self {
            Self::Amd64 => ("qemu-system-x86_64", &[PC, "-m 768"]),
            Self::ManyCpus => ("qemu-system-x86_64", &[PC, "-m 2048"]),
            Self::Arm64 => ("qemu-system-aarch64", &[ARM_SERVER, COUNTED_TIME, "-m 2048"]),
        };
        let mut qemu = Command::new(program);
        // With a thread for each CPU, those that wait for a spinlock would starve its holder on a small host.
        qemu.args(["-accel", "tcg,thread=single"]).args(options.iter().flat_map(|options| options.split(' ')));
        qemu.arg("-smp").arg(self.cpus().to_string());
        qemu
    }
}
