//! Checks whether this process and this kernel have what the probes need, and describes what is missing. Every error is
//! a single line. If a fix is known, the line ends with it.

use std::fs;

use thiserror::Error;
use tracer_system::process::kernel_release;

/// The reason why the probes cannot run.
#[derive(Debug, Error)]
pub enum ProbeError {
    #[error(
        "cannot load the probes: capability {0} is missing; run as root, or add it to securityContext.capabilities"
    )]
    MissingCapability(&'static str),
    #[error("cannot create the probes' maps: {why}; {fix}")]
    Maps { why: String, fix: String },
    #[error(
        "cannot read the kernel's types (/sys/kernel/btf/vmlinux): {0}; boot a kernel with CONFIG_DEBUG_INFO_BTF=y"
    )]
    NoBtf(String),
    #[error("cannot attach the required hook {hook}: {why}; {fix}")]
    RequiredHook { hook: &'static str, why: String, fix: String },
    #[error("cannot load the probes: the kernel's struct {structure} has no field {path}; {fix}")]
    RequiredField { structure: &'static str, path: &'static str, fix: String },
    #[error("cannot create a ring buffer of {0} bytes: the size must be a power of two between 4096 and 1073741824")]
    RingSize(u32),
    #[error("cannot {what}: {why}")]
    Failed { what: &'static str, why: String },
}

impl ProbeError {
    pub(super) fn maps(why: String) -> Self {
        let fix = suggest_fix(&why, &find_restrictions(), &kernel_release());
        Self::Maps { why, fix }
    }

    pub(super) fn required_hook(hook: &'static str, why: String) -> Self {
        let fix = suggest_fix(&why, &find_restrictions(), &kernel_release());
        Self::RequiredHook { hook, why, fix }
    }

    pub(super) fn required_field(structure: &'static str, path: &'static str) -> Self {
        Self::RequiredField { structure, path, fix: suggest_upgrade_or(&kernel_release(), "report a bug") }
    }

    pub(super) fn failed(what: &'static str) -> impl Fn(String) -> Self {
        move |why| Self::Failed { what, why }
    }
}

/// Chooses a fix from the kernel's own message, the known restrictions of this process and the kernel's release.
///
/// With lockdown=confidentiality, eBPF programs cannot call the helpers that read the kernel's memory. The verifier
/// then reports that the program cannot use such a helper. Before Linux 6.9, it calls the helper unknown. A kernel
/// without lockdown has `bpf_probe_read`, and since Linux 5.5 also `bpf_probe_read_kernel`.
fn suggest_fix(why: &str, restrictions: &[&str], release: &str) -> String {
    let is_helper_hidden = why.contains("cannot use helper bpf_probe_read")
        || why.contains("unknown func bpf_probe_read#")
        || (why.contains("unknown func bpf_probe_read_kernel") && parse_version(release) >= (5, 5));
    if is_helper_hidden || restrictions.contains(&LOCKDOWN) {
        return "boot with lockdown=integrity or none, because lockdown=confidentiality hides the kernel's memory"
            .to_owned();
    }
    if why.starts_with("ENOMEM") {
        return "give mesh-tracer more memory, for example with a higher limit in its DaemonSet".to_owned();
    }
    if why.starts_with("EPERM") {
        return match restrictions {
            [] => "look in the kernel's log (dmesg) for the security module that forbids it".to_owned(),
            found => format!("run mesh-tracer without these restrictions ({})", found.join(", ")),
        };
    }
    // EACCES can come from a security module or from the verifier. If it comes from the verifier, `why` also contains
    // the verifier's reason.
    if why.starts_with("EACCES") && !why.contains("verifier: ") {
        return "look in the audit log or dmesg for the security module that forbids it, such as SELinux".to_owned();
    }
    suggest_upgrade_or(release, "check its eBPF options (CONFIG_BPF_EVENTS=y) or report a bug")
}

/// Suggests a newer kernel if `release` is too old. For a supported release, suggests `other_fix`.
fn suggest_upgrade_or(release: &str, other_fix: &str) -> String {
    if parse_version(release) < (5, 15) {
        // RHEL 9 keeps the number 5.14, and gets newer eBPF features with each minor release.
        if release.contains(".el9") {
            return format!("update to the latest minor release of RHEL 9; if {release} is the latest, {other_fix}");
        }
        return "use Linux 5.15 or later".to_owned();
    }
    format!("Linux {release} is new enough, so {other_fix}")
}

const LOCKDOWN: &str = "lockdown=confidentiality";

const NET_ADMIN: (u32, &str) = (12, "NET_ADMIN");
const SYS_ADMIN: (u32, &str) = (21, "SYS_ADMIN");
const PERFMON: (u32, &str) = (38, "PERFMON");
const BPF: (u32, &str) = (39, "BPF");

/// Checks the capabilities that the probes need. Without them, the kernel refuses the probes with EPERM, which does not
/// show which capability is missing (trap 12 in `docs/kernel.md`).
pub(super) fn check_capabilities() -> Result<(), ProbeError> {
    match [BPF, PERFMON].into_iter().find(|capability| !has_capability(*capability)) {
        Some((_, name)) => Err(ProbeError::MissingCapability(name)),
        None => Ok(()),
    }
}

pub(super) fn can_attach_to_cgroups() -> bool {
    has_capability(NET_ADMIN)
}

fn has_capability((bit, _): (u32, &str)) -> bool {
    // Without /proc, the capabilities are unknown. Assume that the process has the capability: if it does not, the
    // kernel will refuse the probes later.
    let status = fs::read_to_string("/proc/thread-self/status").ok();
    let Some(effective) = status.and_then(|status| effective_capabilities(&status)) else { return true };
    effective >> bit & 1 == 1 || effective >> SYS_ADMIN.0 & 1 == 1
}

fn effective_capabilities(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:"))?;
    u64::from_str_radix(line.trim(), 16).ok()
}

/// Returns the restrictions of this process that can cause EPERM. Missing capabilities are left to
/// `check_capabilities`.
fn find_restrictions() -> Vec<&'static str> {
    let uid_map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    let mut found = Vec::new();
    if !uid_map.is_empty() && !is_initial_user_namespace(&uid_map) {
        found.push("a user namespace");
    }
    if has_seccomp_filter(&status) {
        found.push("a seccomp filter");
    }
    // A container usually lacks this file. The verifier's message shows the lockdown there.
    if fs::read_to_string("/sys/kernel/security/lockdown").is_ok_and(|modes| modes.contains("[confidentiality]")) {
        found.push(LOCKDOWN);
    }
    found
}

/// Returns whether every uid is mapped to itself, as in the initial user namespace.
fn is_initial_user_namespace(uid_map: &str) -> bool {
    uid_map.split_whitespace().eq(["0", "0", "4294967295"])
}

fn has_seccomp_filter(status: &str) -> bool {
    status.lines().any(|line| line.strip_prefix("Seccomp:").is_some_and(|mode| mode.trim() == "2"))
}

/// Returns whether the kernel's JIT supports compare-and-swap. On arm64, this requires Linux 5.18. On amd64, every
/// supported kernel has it.
pub(super) fn has_compare_and_swap() -> bool {
    if cfg!(target_arch = "aarch64") { parse_version(&kernel_release()) >= (5, 18) } else { true }
}

/// Returns whether a program with functions may jump to another program. On arm64, that needs Linux 6.0.
pub(super) fn has_tail_calls() -> bool {
    !cfg!(target_arch = "aarch64") || parse_version(&kernel_release()) >= (6, 0)
}

/// Returns the first two numbers of a kernel release. A missing number is 0, so an unknown release counts as old.
fn parse_version(release: &str) -> (u32, u32) {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse().ok());
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first message is from Linux 6.12, booted with lockdown=confidentiality.
    #[test]
    fn suggests_a_fix_for_each_kind_of_refusal() {
        let locked = "EINVAL (Invalid argument); verifier: program of this type cannot use helper bpf_probe_read#4";
        assert!(suggest_fix(locked, &[], "6.12.0").contains("lockdown=integrity"));
        let locked = "EINVAL (Invalid argument); verifier: unknown func bpf_probe_read#4";
        assert!(suggest_fix(locked, &[], "6.1.0").contains("lockdown=integrity"));
        assert!(suggest_fix("EPERM (Operation not permitted)", &[LOCKDOWN], "6.1.0").contains("lockdown=integrity"));
        let old = "EINVAL (Invalid argument); verifier: unknown func bpf_get_socket_cookie#46";
        assert_eq!(suggest_fix(old, &["a seccomp filter"], "5.10.0"), "use Linux 5.15 or later");
        let forbidden = "EPERM (Operation not permitted)";
        assert!(suggest_fix(forbidden, &[], "6.12.0").contains("dmesg"));
        assert!(suggest_fix(forbidden, &["a user namespace"], "6.12.0").ends_with("(a user namespace)"));
    }

    #[test]
    fn suggests_a_newer_kernel_only_on_an_old_one() {
        let denied = "EACCES (Permission denied)";
        assert!(suggest_fix(denied, &[], "6.12.0").contains("SELinux"));
        assert!(suggest_fix(denied, &[], "5.14.0").contains("SELinux"));
        let rejected = "EACCES (Permission denied); verifier: R1 invalid mem access 'scalar'";
        assert!(suggest_fix(rejected, &[], "5.15.0").starts_with("Linux 5.15.0 is new enough"));
        assert!(suggest_fix(rejected, &[], "5.14.0-70.el9_0.x86_64").starts_with("update to the latest minor release"));
        assert_eq!(suggest_fix(rejected, &[], "5.14.21"), "use Linux 5.15 or later");
    }

    #[test]
    fn reads_only_the_effective_capabilities() {
        let status = "CapInh:\t0000000000000000\nCapPrm:\t000001ffffffffff\nCapEff:\t000000c000001000\n";
        assert_eq!(effective_capabilities(status), Some(0xc0_0000_1000));
    }

    #[test]
    fn detects_user_namespaces_and_seccomp_filters() {
        assert!(is_initial_user_namespace("         0          0 4294967295\n"));
        assert!(!is_initial_user_namespace("         0       1000          1\n"));
        assert!(has_seccomp_filter("NoNewPrivs:\t1\nSeccomp:\t2\nSeccomp_filters:\t1\n"));
        assert!(!has_seccomp_filter("Seccomp:\t0\nSeccomp_filters:\t2\n"));
    }

    #[test]
    fn parses_the_first_two_numbers_of_a_release() {
        assert_eq!(parse_version("5.15.0-1060-aws"), (5, 15));
        assert_eq!(parse_version("6.1.0-50-cloud-arm64"), (6, 1));
        assert!(parse_version("") < (5, 18));
        assert!(parse_version("5.4") < (5, 18) && parse_version("6.1.0") >= (5, 18));
    }
}
