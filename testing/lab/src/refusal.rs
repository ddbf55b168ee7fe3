//! Simulates a kernel that refuses calls of bpf(2), so that tests can check how mesh-tracer reacts.
//!
//! A seccomp filter pauses each call and notifies this process. This process either lets the call continue, or makes it
//! fail with an error number. To the tested code, such a failure looks like a refusal by the kernel.

use std::fs::File;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::{io, thread};

/// The calls of bpf(2) that are refused, and the error number that they get.
#[derive(Clone, Copy, Debug)]
pub struct BpfRefusal {
    pub command: BpfCommand,
    pub errno: i32,
}

/// A command of bpf(2).
#[derive(Clone, Copy, Debug)]
pub enum BpfCommand {
    /// `BPF_PROG_LOAD` of programs whose name starts with this text. Use at most 15 bytes, because the kernel gets only
    /// the first 15 bytes of a program's name.
    LoadProgram(&'static str),
    /// Same as `LoadProgram`, for several programs.
    LoadPrograms(&'static [&'static str]),
    /// Every `BPF_LINK_CREATE`.
    CreateLink,
}

const PROG_LOAD: u64 = 5;
const LINK_CREATE: u64 = 28;
/// The offset of the program's name in `union bpf_attr`.
const PROG_NAME: u64 = 48;

impl BpfRefusal {
    /// Runs `job` on a new thread. The refusal applies to the new thread and to every process that it starts.
    pub fn during<T: Send>(self, job: impl FnOnce() -> T + Send) -> T {
        thread::scope(|threads| {
            let job = threads.spawn(move || {
                let listener = install_filter()
                    .unwrap_or_else(|error| panic!("cannot install a seccomp filter: {error}; run this test as root"));
                thread::spawn(move || self.answer_notifications(&listener));
                job()
            });
            job.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn answer_notifications(self, listener: &OwnedFd) {
        let fd = listener.as_raw_fd();
        loop {
            let mut poll = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
            // SAFETY: the pointer refers to one structure, which lives during the call.
            let ready = unsafe { libc::poll(&raw mut poll, 1, -1) };
            if ready < 0 || poll.revents & libc::POLLIN == 0 {
                return;
            }
            // SAFETY: the structure consists of integers, for which zero is valid. The kernel requires it to be zeroed.
            let mut notification: libc::seccomp_notif = unsafe { std::mem::zeroed() };
            // SAFETY: this is the structure that this ioctl expects, and it lives during the call.
            if unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut notification) } < 0 {
                continue;
            }
            let refused = self.applies_to(&notification);
            let mut response = libc::seccomp_notif_resp {
                id: notification.id,
                val: 0,
                error: if refused { -self.errno } else { 0 },
                flags: if refused { 0 } else { libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32 },
            };
            // SAFETY: this is the structure that this ioctl expects, and it lives during the call. An error can be
            // ignored: it means that the thread that called bpf(2) was killed meanwhile.
            unsafe { libc::ioctl(fd, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        }
    }

    fn applies_to(self, notification: &libc::seccomp_notif) -> bool {
        let [number, attributes, ..] = notification.data.args;
        let loads_one_of = |prefixes: &[&str]| {
            let mut name = [0; 16];
            let memory = File::open(format!("/proc/{}/mem", notification.pid));
            let read = memory.and_then(|memory| memory.read_exact_at(&mut name, attributes + PROG_NAME));
            number == PROG_LOAD && read.is_ok() && prefixes.iter().any(|prefix| name.starts_with(prefix.as_bytes()))
        };
        match self.command {
            BpfCommand::CreateLink => number == LINK_CREATE,
            BpfCommand::LoadProgram(prefix) => loads_one_of(&[prefix]),
            BpfCommand::LoadPrograms(prefixes) => loads_one_of(prefixes),
        }
    }
}

/// Installs the seccomp filter for the calling thread, and for all threads and processes that this thread starts. Each
/// call of bpf(2) then waits for an answer on the returned descriptor.
fn install_filter() -> io::Result<OwnedFd> {
    let load_syscall = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    let if_equal = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    let return_action = libc::BPF_RET | libc::BPF_K;
    let instruction = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut filter = [
        instruction(load_syscall, 0, 0),
        instruction(if_equal, 1, libc::SYS_bpf as u32),
        instruction(return_action, 0, libc::SECCOMP_RET_USER_NOTIF),
        instruction(return_action, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the arguments are numbers and a program that lives during the calls.
    let fd = unsafe {
        if libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0 {
            return Err(io::Error::last_os_error());
        }
        let (mode, flags) = (libc::SECCOMP_SET_MODE_FILTER, libc::SECCOMP_FILTER_FLAG_NEW_LISTENER);
        libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program)
    };
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor was just created, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}
