//! Boots a virtual machine (a guest), parses its output, and stops it if it hangs.
//!
//! A guest has two serial ports. The first is the console of its kernel. The second carries the guest's *report*: the
//! output of the guest's programs, mixed with status lines. The status lines begin with `guest: `, and come from the
//! guest's init process (`testing/lab/src/bin/guest-init.rs`).

use std::fs::{self, File};
use std::io::{BufRead, BufReader, ErrorKind, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::Machine;
use crate::processes::{ChildProcess, command_with_death_signal};
use crate::test_programs::{self, Tally, TestOutcome};

/// A guest that prints nothing for this long counts as hung. The slowest test takes a few minutes. There is no limit on
/// a guest's total run time, because that time depends too much on the host.
const MAX_SILENCE: Duration = Duration::from_mins(15);

/// The command line of the guest's kernel. It turns off the kernel's lockup and RCU stall detectors. These detectors
/// measure real time, so they would raise false alarms when a busy host slows down the emulated processor.
const KERNEL_ARGUMENTS: &str =
    "console=ttyS0 loglevel=5 panic=-1 oops=panic nowatchdog rcupdate.rcu_cpu_stall_suppress=1";

/// The number of console lines that are shown if a guest never came up.
const SHOWN_CONSOLE_LINES: usize = 10;

/// The file in the guest's folder that gets the output of its programs.
pub(super) const REPORT_FILE: &str = "report.log";

/// A virtual machine to boot.
pub(super) struct Guest<'a> {
    /// The prefix of the guest's output lines.
    pub(super) label: &'a str,
    pub(super) machine: Machine,
    pub(super) image: &'a Path,
    /// Arguments of the kernel, after `KERNEL_ARGUMENTS`.
    pub(super) boot_args: &'a str,
    /// The folder for the guest's initramfs and logs.
    pub(super) folder: &'a Path,
    /// Whether the guest's programs are test programs.
    pub(super) are_tests: bool,
}

impl Guest<'_> {
    /// Boots the guest and prints the output of its programs line by line.
    pub(super) fn run(&self, initramfs: &[u8], programs: usize) -> Result<TestOutcome> {
        let archive = self.folder.join("initramfs.cpio");
        fs::write(&archive, initramfs).with_context(|| format!("cannot write {}", archive.display()))?;
        self.run_machine(MAX_SILENCE, &self.qemu(&archive), programs)
    }

    /// Runs the command `machine`, which is QEMU or, in unit tests, a script. The command must write the kernel's
    /// console to the file `self.console()`, and the report to stdout. `programs` is the number of programs that the
    /// guest must run.
    fn run_machine(&self, max_silence: Duration, machine: &Command, programs: usize) -> Result<TestOutcome> {
        // Unlike a pipe, a socket can have a time limit for reading.
        let (output, stdout) = UnixStream::pair().context("cannot create a socket for the output of the guest")?;
        output.set_read_timeout(Some(max_silence)).context("cannot set a time limit for the guest")?;
        let mut command = command_with_death_signal(Path::new(machine.get_program()));
        command.args(machine.get_args()).stdin(Stdio::null()).stdout(OwnedFd::from(stdout));
        let mut report = GuestReport::new(self.are_tests);
        let status = self.read_report(ChildProcess::start(command)?, output, &mut report)?;

        let console_file = self.console();
        let console_text =
            fs::read(&console_file).with_context(|| format!("cannot read {}", console_file.display()))?;
        let console_text = String::from_utf8_lossy(&console_text);
        if let Some(lines) = find_kernel_failure(&console_text) {
            bail!("its kernel crashed:\n  {}\nfull log: {}", lines.join("\n  "), console_file.display());
        }
        let Some(status) = status else {
            let seconds = max_silence.as_secs();
            bail!("it printed nothing for {seconds} s and was stopped; its last line: {:?}", report.last_line());
        };
        if report.kernel().is_none() {
            let lines: Vec<_> = console_text.lines().map(str::trim_end).collect();
            let last = lines[lines.len().saturating_sub(SHOWN_CONSOLE_LINES)..].join("\n  ");
            bail!("it did not start ({status}); its console ends with:\n  {last}");
        }
        report.into_outcome(programs)
    }

    fn qemu(&self, archive: &Path) -> Command {
        let mut qemu = self.machine.qemu();
        qemu.args(["-nodefaults", "-no-user-config", "-display", "none", "-no-reboot"]);
        qemu.arg("-kernel").arg(self.image).arg("-initrd").arg(archive);
        qemu.arg("-append").arg(format!("{KERNEL_ARGUMENTS} {}", self.boot_args));
        qemu.arg("-chardev").arg(format!("file,id=console,path={}", self.console().display()));
        qemu.args(["-chardev", "stdio,id=report"]);
        qemu
    }

    fn console(&self) -> PathBuf {
        self.folder.join("console.log")
    }

    /// Parses the report and copies it to a file. Returns the machine's exit status. If the machine hangs, stops it and
    /// returns `None`.
    fn read_report(
        &self,
        mut machine: ChildProcess,
        output: UnixStream,
        report: &mut GuestReport,
    ) -> Result<Option<ExitStatus>> {
        let copy = self.folder.join(REPORT_FILE);
        let mut copy = File::create(&copy).with_context(|| format!("cannot create {}", copy.display()))?;
        let mut line = Vec::new();
        let mut output = BufReader::new(output);
        loop {
            let hangs = match output.read_until(b'\n', &mut line) {
                Ok(0) => return machine.child.wait().map(Some).context("cannot read the exit status of the guest"),
                Ok(_) => false,
                // The read timed out. `line` contains the unfinished line, which names the test that hangs.
                Err(error) if error.kind() == ErrorKind::WouldBlock => true,
                Err(error) => return Err(error).context("cannot read the output of the guest"),
            };
            copy.write_all(&line).context("cannot write the guest's report")?;
            let text = String::from_utf8_lossy(&line);
            let text = text.trim_end_matches(['\r', '\n']);
            if report.parse_line(text) {
                println!("{} | {text}", self.label);
            }
            if hangs {
                return Ok(None);
            }
            line.clear();
        }
    }
}

/// The beginnings of kernel messages that report a failure. On the console, a timestamp may precede them.
const FAILURE_PREFIXES: [&str; 9] = [
    "Kernel panic",
    "Oops",
    "BUG: ",
    "kernel BUG at",
    "WARNING: ",
    "general protection fault",
    "Out of memory",
    "Unable to handle kernel",
    "Internal error: ",
];

/// The number of console lines that are shown for a kernel failure: its message, the registers and the call trace.
const SHOWN_FAILURE_LINES: usize = 30;

/// Returns the first failure message and the lines after it, or `None` if the kernel reported no failure.
fn find_kernel_failure(console: &str) -> Option<Vec<&str>> {
    let lines: Vec<_> = console.lines().map(str::trim_end).collect();
    let first = lines.iter().position(|line| is_failure(line))?;
    Some(lines[first..].iter().take(SHOWN_FAILURE_LINES).copied().collect())
}

fn is_failure(line: &str) -> bool {
    let text = line.split_once("] ").map_or(line, |(_, text)| text);
    FAILURE_PREFIXES.iter().any(|prefix| text.starts_with(prefix))
}

const GUEST_PREFIX: &str = "guest: ";

/// The report of a guest on its second serial port.
#[derive(Debug)]
struct GuestReport {
    /// Whether the programs are test programs, which end with a result line.
    are_tests: bool,
    /// The kernel release (`uname -r`). It is known as soon as the guest is up.
    kernel: Option<String>,
    /// The name of the running program, and its test results once it has printed them.
    running: Option<(String, Option<TestOutcome>)>,
    outcome: TestOutcome,
    /// The number of programs that ended with a valid result, even if tests failed.
    finished_programs: usize,
    last_line: String,
    done: bool,
    failed: Option<String>,
}

impl GuestReport {
    fn new(are_tests: bool) -> Self {
        Self {
            are_tests,
            kernel: None,
            running: None,
            outcome: TestOutcome::default(),
            finished_programs: 0,
            last_line: String::new(),
            done: false,
            failed: None,
        }
    }

    /// Parses a line. Returns `true` if the line contains output of a program, and so should be printed.
    fn parse_line(&mut self, line: &str) -> bool {
        if let Some((output, end)) = self.split_unfinished_line(line) {
            self.parse_line(output);
            self.parse_line(end);
            return true;
        }
        let Some(message) = line.strip_prefix(GUEST_PREFIX) else {
            if let (Some((_, outcome)), Some(result)) = (&mut self.running, test_programs::parse_result_line(line)) {
                *outcome = Some(result);
            }
            if !line.trim().is_empty() {
                line.trim_end().clone_into(&mut self.last_line);
            }
            return true;
        };
        message.clone_into(&mut self.last_line);
        match message.split_once(' ').unwrap_or((message, "")) {
            ("up", kernel) => self.kernel = Some(kernel.to_owned()),
            ("begin", name) => self.running = Some((name.to_owned(), None)),
            ("end", text) => self.end_program(text),
            ("done", _) => self.done = true,
            _ => self.fail(message.strip_prefix("failed ").unwrap_or(message)),
        }
        false
    }

    /// Splits a line such as `test x ... guest: end NAME: signal: 11` into the running program's last output and the
    /// status line `guest: end`. The two share a line if the output lacks its final newline, for example after a crash.
    fn split_unfinished_line<'l>(&self, line: &'l str) -> Option<(&'l str, &'l str)> {
        let (name, _) = self.running.as_ref()?;
        let at = line.rfind(&format!("{GUEST_PREFIX}end {name}: "))?;
        (at > 0).then(|| line.split_at(at))
    }

    /// Handles the status line `guest: end`. `text` is the rest of that line, such as `NAME: exit status: 0`.
    fn end_program(&mut self, text: &str) {
        let Some((name, outcome)) = self.running.take() else { return self.fail("a program ended that never began") };
        let status = text.strip_prefix(&name).and_then(|rest| rest.strip_prefix(": ")).unwrap_or(text);
        let succeeded = status == "exit status: 0";
        match outcome {
            Some(TestOutcome { tally, .. }) if tally == Tally::default() => self.fail(&format!("{name} ran no test")),
            Some(TestOutcome { tally, ignored }) => {
                if succeeded != (tally.failed == 0) {
                    return self
                        .fail(&format!("{name} reported {} failed tests and ended with {status}", tally.failed));
                }
                self.outcome.tally += tally;
                self.outcome.ignored += ignored;
                self.finished_programs += 1;
            }
            None if self.are_tests => self.fail(&format!("{name} ended with {status} and no result")),
            None if succeeded => self.finished_programs += 1,
            None => self.fail(&format!("{name} ended with {status}")),
        }
    }

    fn fail(&mut self, reason: &str) {
        self.failed.get_or_insert_with(|| reason.to_owned());
    }

    fn kernel(&self) -> Option<&str> {
        self.kernel.as_deref()
    }

    /// Returns the test results. Fails if the guest ended early, or if a program has no valid result.
    fn into_outcome(self, programs: usize) -> Result<TestOutcome> {
        if let Some(reason) = self.failed {
            bail!("{reason}");
        }
        if !self.done || self.finished_programs != programs {
            bail!("it stopped before all its programs had finished; its last line: {:?}", self.last_line);
        }
        Ok(self.outcome)
    }

    fn last_line(&self) -> &str {
        &self.last_line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the shell script `report` instead of a virtual machine. Returns the error or the test results as text.
    fn run_script(test: &str, console: &str, report: &str) -> String {
        let folder = std::env::temp_dir().join(format!("xtask-guest-{}-{test}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join("console.log"), console).unwrap();
        let guest = Guest {
            label: "x",
            machine: Machine::Amd64,
            image: Path::new("/"),
            boot_args: "",
            folder: &folder,
            are_tests: true,
        };
        let mut script = Command::new("sh");
        script.args(["-c", report]);
        let outcome = guest.run_machine(Duration::from_secs(1), &script, 1);
        fs::remove_dir_all(&folder).unwrap();
        outcome.map_or_else(|error| error.to_string(), |outcome| format!("{outcome:?}"))
    }

    #[test]
    fn ends_a_guest_that_hangs_and_names_the_test() {
        let report = "printf 'guest: up 6.1\\r\\nguest: begin t\\r\\ntest trap_02 ... '; exec tail -f /dev/null";
        assert_eq!(
            run_script("hangs", "", report),
            "it printed nothing for 1 s and was stopped; its last line: \"test trap_02 ...\""
        );
    }

    #[test]
    fn a_kernel_failure_outweighs_the_tests() {
        let report = "echo 'guest: up 6.1'; echo 'guest: done'";
        let message =
            run_script("oops", "[    3.1] BUG: kernel NULL pointer dereference\n[    3.1] Call Trace:\n", report);
        assert!(message.starts_with("its kernel crashed:\n  [    3.1] BUG: kernel NULL"), "{message}");
    }

    #[test]
    fn shows_the_console_of_a_guest_that_never_came_up() {
        let message = run_script("never", "[    1.0] No working init found.\n", "exit 3");
        assert!(message.contains("exit status: 3") && message.contains("No working init"), "{message}");
    }

    #[test]
    fn finds_an_oops_with_its_trace() {
        let console = "[    1.2] Run /init as init process\r\n\
                       [    4.5] BUG: kernel NULL pointer dereference, address: 0000000000000008\r\n\
                       [    4.5] #PF: supervisor read access in kernel mode\r\n\
                       [    4.5] Oops: 0000 [#1] PREEMPT SMP\r\n";
        let failure = find_kernel_failure(console).unwrap();
        assert_eq!(failure.len(), 3);
        assert!(failure[0].ends_with("0000000000000008"), "{failure:?}");
    }

    #[test]
    fn finds_a_panic_without_a_time() {
        assert!(find_kernel_failure("Kernel panic - not syncing: Attempted to kill init!\n").is_some());
    }

    #[test]
    fn ignores_harmless_messages() {
        assert_eq!(
            find_kernel_failure("[    0.1] Spectre V2 : WARNING: Unprivileged eBPF is enabled\n[  0.2] x86/BUG: no\n"),
            None
        );
        assert_eq!(find_kernel_failure(""), None);
    }

    const RESULT: &str =
        "test result: FAILED. 35 passed; 2 failed; 1 ignored; 0 measured; 0 filtered out; finished in 9s";

    fn parse_lines(lines: &[&str]) -> GuestReport {
        let mut report = GuestReport::new(true);
        for line in lines {
            report.parse_line(line);
        }
        report
    }

    fn failure_of(lines: &[&str]) -> String {
        parse_lines(lines).into_outcome(1).unwrap_err().to_string()
    }

    #[test]
    fn counts_the_tests_of_a_guest() {
        let lines =
            ["guest: up 6.1.0", "guest: begin a b", "test x ... FAILED", RESULT, "guest: end a b: exit status: 101"];
        let report = parse_lines(&[&lines[..], &["guest: done"]].concat());
        assert_eq!(report.kernel(), Some("6.1.0"));
        let outcome = report.into_outcome(1).unwrap();
        assert_eq!((outcome.tally, outcome.ignored), (Tally { passed: 35, failed: 2 }, 1));
        assert!(failure_of(&lines).contains("stopped before"), "a report must end with `guest: done`");
    }

    #[test]
    fn finds_the_end_of_a_program_after_an_unfinished_line() {
        let crash = "test trap_02 ... guest: end t: signal: 11 (SIGSEGV)";
        assert_eq!(
            failure_of(&["guest: begin t", crash, "guest: done"]),
            "t ended with signal: 11 (SIGSEGV) and no result"
        );
        assert!(parse_lines(&["guest: begin t"]).parse_line(crash), "the line names the test, so it must be printed");
    }

    #[test]
    fn a_program_without_result_fails() {
        let begin = "guest: begin t";
        assert_eq!(
            failure_of(&[begin, "guest: end t: signal: 11 (SIGSEGV)"]),
            "t ended with signal: 11 (SIGSEGV) and no result"
        );
        assert_eq!(
            failure_of(&[begin, RESULT, "guest: end t: exit status: 0"]),
            "t reported 2 failed tests and ended with exit status: 0"
        );
        assert!(failure_of(&["guest: up 6.1", "guest: done"]).contains("stopped before"), "a program must run");
        let none = "test result: ok. 0 passed; 0 failed; 0 ignored; 0 measured; 51 filtered out; finished in 0.00s";
        assert_eq!(failure_of(&[begin, none, "guest: end t: exit status: 0"]), "t ran no test");
        assert_eq!(failure_of(&["guest: failed no module veth"]), "no module veth");
        assert!(failure_of(&[begin, "test trap_02 ... "]).contains("trap_02"), "the hanging test must be named");
    }
}
